#!/usr/bin/env bash
# hosts.sh - jobs on hosts emulated by experiments/hosts.sh: shared memory within a host, tcp between hosts. Covers
# every exact schedule, --inject, training, doctor, calibrate, a signal, a killed worker, and a lost link with and without --tolerate.
#
#   tests/system/hosts.sh [PROGRAM]        default build/release/chorale
#
# Needs root, iproute2 and namespaces; otherwise the exit code is 77.
set -uo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
program=$(realpath "${1:-$root/build/release/chorale}")
hosts=$root/experiments/hosts.sh
set_name=test-$$
folder=$(mktemp -d /tmp/chorale-hosts.XXXXXX) || exit 1
passed=0 failed=0

finish() {
    "$hosts" down --set="$set_name" 2>/dev/null
    rm -rf "$folder"
}

check() {
    local name=$1 began=$SECONDS
    shift
    if "$@"; then
        passed=$((passed + 1))
        printf 'ok: %s (%d s)\n' "$name" $((SECONDS - began))
    else
        failed=$((failed + 1))
        printf 'FAILED: %s\n' "$name"
        tail -n 20 "$folder/out" 2>/dev/null
    fi
}

cd "$folder" || exit 1
"$hosts" up 4 --set="$set_name" --workers=1,2,2,1 2>up
case $? in
0) trap finish EXIT ;;
77)
    printf 'hosts.sh: skipped: %s\n' "$(sed 's/^hosts.sh: //' up)"
    rm -rf "$folder"
    exit 77
    ;;
*)
    cat up
    exit 1
    ;;
esac

# Run six workers with a time limit. Their output goes to the file `out`.
job() {
    timeout -k 5 100 "$hosts" run --set="$set_name" -- "$program" "$@" >out 2>&1
}

# Invalid options must exit with 2, not 77. Numbers with leading zeros are decimal.
invalid_options() {
    local words
    for words in --rate=fast --rate=0bit --rate=1gbit,1gbit --rate=1gbit, --mtu=67 --mtu=65536; do
        "$hosts" up 1 --set="$set_name-wrong" "$words" 2>out
        [[ $? -eq 2 ]] && grep -q -e "$words" out || return 1
    done
    "$hosts" run 3 --set="$set_name" -- true 2>out
    [[ $? -eq 2 ]] || return 1
    # shellcheck disable=SC2016 # the inner shell expands it
    "$hosts" run --set="$set_name" --workers=010,08,0,0 -- sh -c 'echo "of $WORLD_SIZE"' >out 2>&1 &&
        [[ $(grep -c -x 'of 18' out) -eq 18 ]]
}

# Each host limits what it sends, and its port of the switch what it receives.
own_rates() {
    # shellcheck disable=SC2016 # the inner shell expands these
    "$hosts" once 3 --rate='8mbit, 2MB/s,24mbit' -- sh -c \
        'echo $(hostname) $({ tc qdisc show dev eth0; tc -n chorale-hosts-switch qdisc show dev $(hostname); } | grep -o "rate [^ ]*")' >out 2>&1 &&
        [[ $(sort out | xargs) == "h1 rate 8Mbit rate 8Mbit h2 rate 16Mbit rate 16Mbit h3 rate 24Mbit rate 24Mbit" ]]
}

# bench itself fails if the bytes sent differ from the schedule.
all_schedules() {
    job bench --allreduce=all --sizes=20..20 --iters=1 -w 0 --check --bind=none && grep -q 'node memory .*1+2+2+1' out &&
        job bench --allreduce=all --sizes=300000..300000 --iters=1 -w 0 --check --bind=none --segment=16K
}

# The provider `net` logs each pair whose ends connect at once. That can cost it the connection.
no_crossed_connections() {
    FI_LOG_LEVEL=info FI_LOG_PROV=net FI_LOG_SUBSYS=ep_ctrl job bench --allreduce=one-shot --sizes=20..20 --iters=1 --bind=none ||
        return 1
    grep -q 'between hosts net,' out || return 0 # Other providers connect on demand.
    grep -q ':net:.*connreq' out && ! grep -q ':net:.*simultaneous' out
}

hashes() {
    "${PYTHON:-python3}" - "$1/summary.json" <<'PYTHON'
import json, sys
run = json.load(open(sys.argv[1]))
print(run["transport"], run["nodes"], len(run["parameter_hash"]), len(set(run["parameter_hash"])), run["parameter_hash"][0])
PYTHON
}

train=(train --model=cnn --image-size=28 --batch=8 --threads=1 --eval=never --bind=none)

# Each host must count as a node, and give the same weights as that layout with --nodes on one host.
training() {
    job "${train[@]}" --allreduce=hierarchical --steps=3 --out=over && [[ $(hashes over) == "shm+tcp 1+2+2+1 6 1 "* ]] || return 1
    "$program" "${train[@]}" -n 6 --nodes=1+2+2+1 --allreduce=hierarchical --steps=3 --out=one >out 2>&1 &&
        [[ $(hashes over | cut -d' ' -f5) == "$(hashes one | cut -d' ' -f5)" ]]
}

# has_begun FOLDER PID: wait for the first training step; fails if the process exits first.
has_begun() {
    while [[ -d /proc/$2 ]]; do
        grep -q step "$1/metrics.jsonl" 2>/dev/null && return 0
        sleep 0.1
    done
    return 1
}

# worker HOST RANK: print the worker's pid.
worker() {
    local pid
    for pid in $(ip netns pids "chorale-$set_name-h$1"); do
        tr '\0' '\n' <"/proc/$pid/environ" 2>/dev/null | grep -qxF "RANK=$2" && [[ $(<"/proc/$pid/comm") == chorale ]] && echo "$pid"
    done
}

# Kill rank 3 on h3. The error must name it, and the job must end well before the 30 s deadline.
death() {
    local pid began run ms
    "$hosts" run --set="$set_name" -- "$program" "${train[@]}" --allreduce=ring --steps=1000000 --out=death >out 2>&1 &
    run=$!
    has_begun death "$run" || return 1
    pid=$(worker 3 3)
    began=$(date +%s%N)
    kill -9 "$pid" || return 1
    wait "$run" && return 1
    ms=$((($(date +%s%N) - began) / 1000000))
    printf 'rank 3 on h3 killed: gone after %d ms\n' "$ms"
    [[ $ms -le 20000 ]] && grep -q '^chorale: rank 3 on h3: ' out
}

# Take down the link of h4 (rank 5), which only a timeout can detect. If the deadline expires during startup on a loaded
# machine, retry with a longer one.
lost_link() {
    local began run ms code deadline
    for deadline in 3 12 48; do
        "$hosts" run --set="$set_name" -- "$program" "${train[@]}" --allreduce=ring --steps=1000000 --deadline=$deadline \
            --out=link$deadline >out 2>&1 &
        run=$!
        has_begun link$deadline "$run" && break
        wait "$run"
    done
    [[ -d /proc/$run ]] || return 1
    began=$(date +%s%N)
    "$hosts" exec 4 --set="$set_name" -- ip link set eth0 down
    wait "$run"
    code=$?
    ms=$((($(date +%s%N) - began) / 1000000))
    "$hosts" exec 4 --set="$set_name" -- ip link set eth0 up
    printf 'h4 cut off: ended after %d ms with %d\n' "$ms" "$code"
    tail -n 1 out
    [[ $code -ne 0 && $ms -le $((15000 + 1000 * deadline)) ]] && grep -q '^chorale: rank .*rank 5\|^chorale: rank 5 on h4' out
}

# start_tolerant RANK DEADLINE: start one of three workers, each on its own host. `run` would end all when one fails.
start_tolerant() {
    RANK=$1 WORLD_SIZE=3 MASTER_ADDR=10.77.0.1 MASTER_PORT=9000 CHORALE_JOB_TOKEN=the-secret-of-$set_name TMPDIR=$folder \
        "$hosts" exec $(($1 + 1)) --set="$set_name" -- timeout -k 5 $((60 + 10 * $2)) "$program" "${train[@]}" \
        --allreduce=gossip --tolerate=2 --steps=1000000 --checkpoint=never --deadline="$2" --out="split$2" >>out 2>&1 &
    tolerant[$1]=$!
}

# prints TEXT PID: wait for TEXT in `out`; fails if the process exits first.
prints() {
    while [[ -d /proc/$2 ]] && ! grep -q "$1" out; do
        sleep 0.1
    done
    grep -q "$1" out
}

# Cut off worker 0. It must end while the majority continues, and join again after a restart.
split_with_deadline() {
    local tolerant=() rank code
    : >out
    for rank in 0 1 2; do
        start_tolerant "$rank" "$1"
    done
    has_begun "split$1" "${tolerant[0]}" && "$hosts" exec 1 --set="$set_name" -- ip link set eth0 down &&
        prints 'worker 0 left: 2 of 3' "${tolerant[1]}" && ! wait "${tolerant[0]}" && grep -q 'no majority' out
    code=$?
    "$hosts" exec 1 --set="$set_name" -- ip link set eth0 up
    [[ $code -eq 0 ]] && start_tolerant 0 "$1" && prints 'worker 0 joined.*: 3 of 3' "${tolerant[0]}"
    code=$?
    kill "${tolerant[@]}" 2>/dev/null
    wait "${tolerant[@]}"
    return "$code"
}

# A short deadline can expire on a loaded machine.
split_network() {
    split_with_deadline 4 || split_with_deadline 12 || split_with_deadline 48
}

# --inject must disable shared memory on all hosts. Rank 0 must report that, although it is alone on its host.
impaired() {
    job bench --allreduce=ring --sizes=64K --iters=1 -w 0 --check --bind=none --inject=delay=1ms --format=json &&
        grep -q '"transport": "tcp"' out && grep -q 'switches node memory off' out
}

on_host() {
    "$hosts" exec "$1" --set="$set_name" -- "${@:2}"
}

# megabytes PAIR: print the bandwidth of that link in doctor's report, in MB/s.
megabytes() {
    sed -n "s/.* $1  *\(slow link: \)\?latency [^,]*, bandwidth \([^ ]* [MG]\).*/\2/p" out | awk '{ print $1 * ($2 == "G" ? 1000 : 1) }'
}

# h3 sends 2 MB/s at most, so its round trips cannot exceed twice that. Only a loaded machine can hide it.
slow_host() {
    local code
    on_host 3 tc qdisc add dev eth0 root tbf rate 16mbit burst 16kb latency 500ms || return 1
    timeout -k 5 900 "$hosts" run --set="$set_name" -- "$program" doctor --deadline=200 >out 2>&1
    code=$?
    on_host 3 tc qdisc delete dev eth0 root
    grep ' job ' out
    [[ $code -eq 0 && $(grep -c ' job  *h.,h. .*latency' out) -eq 6 ]] && awk "BEGIN { exit !($(megabytes h2,h3) < 4.2) }" &&
        { grep -q '^note  job  *h3  *slow host' out || awk "BEGIN { exit !($(megabytes h1,h2) < 8) }"; }
}

# h3 has 2 MB/s, and the other hosts have no limit. Load can slow a link further, and make others seem slow too.
calibration() {
    "$hosts" once 3 --rate=100gbit,100gbit,16mbit --workers=2,1,1 -- "$program" calibrate --largest=256K --smallest=16K --force \
        --deadline=200 --out=mine.txt >out 2>&1 || return 1
    cat out
    grep -q '^slow node 2 (h3)' out && grep -q '^the fit is .*stable after [3-7] repetitions' out &&
        awk -F 'bandwidth=' '/^link inter node=2 / { found = $2 + 0 > 0 && $2 + 0 < 0.0022 } END { exit !found }' mine.txt &&
        "$program" plan --platform=mine.txt --parameters=1M --step=0.1s --nodes=2+1+1 >out 2>&1
}

# h3 reaches the control server and nothing else, as behind a firewall.
unreachable_with_deadline() {
    # shellcheck disable=SC2016 # the inner shell expands these
    timeout -k 5 $((600 + 10 * $1)) "$hosts" run --set="$set_name" --workers=1 -- sh -c '
        [ "$RANK" != 2 ] || { ip rule add pref 1 ipproto tcp dport "$MASTER_PORT" table main &&
            ip rule add pref 2 ipproto tcp to 10.77.0.0/24 blackhole; }; exec "$@"' sh "$program" doctor --deadline="$1" >out 2>&1
    local code=$?
    on_host 3 sh -c 'ip rule delete pref 1; ip rule delete pref 2'
    grep ' job ' out
    [[ $code -eq 1 && $(grep -c ' job  *h.  *unreachable' out) -eq 1 ]] && grep -q '^bad   job  *h3  *unreachable: 3 of 3' out
}

unreachable_host() {
    unreachable_with_deadline 4 || unreachable_with_deadline 16 || unreachable_with_deadline 64
}

# Workers must get time to clean up after a signal. SIGHUP is reset in case the test runs under nohup.
interruption() {
    local run i
    # shellcheck disable=SC2016 # the inner shell expands it
    env --default-signal=HUP "$hosts" run --set="$set_name" -- bash -c \
        'trap "sleep 1; touch ended-$RANK; exit 0" HUP; touch up-$RANK; while :; do sleep 0.1; done' >out 2>&1 &
    run=$!
    for ((i = 0; i < 300; i++)); do
        [[ $(compgen -G 'up-*' | wc -l) -lt 6 ]] || break
        sleep 0.1
    done
    kill -HUP "$run"
    wait "$run"
    [[ $? -eq 129 && $(compgen -G 'ended-*' | wc -l) -eq 6 ]]
}

check "invalid options" invalid_options
CHORALE=$program check "a rate for each host" own_rates
check "an interruption" interruption
check "every exact schedule" all_schedules
check "no two workers connect to each other at once" no_crossed_connections
check "impairments" impaired
check "training" training
check "doctor names a slow host" slow_host
check "calibrate names a slow host" calibration
check "doctor names an unreachable host" unreachable_host
check "a worker killed on another host" death
check "a link that goes down" lost_link
check "--tolerate on a split network" split_network

"$hosts" down --set="$set_name"
check "nothing is left" bash -c "! ip netns list | grep -q 'chorale-$set_name-' && [[ ! -e /run/chorale-hosts/$set_name ]]"
printf '%d passed, %d failed\n' "$passed" "$failed"
[[ $failed -eq 0 ]]
