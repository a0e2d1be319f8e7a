#!/usr/bin/env bash
# hosts.sh - emulates several hosts on this machine. Each is a network namespace with its own name, address and
# /dev/shm, connected to a bridge. Cores, files and process ids are shared.
#
#   experiments/hosts.sh up N [--rate=R] [--mtu=M] [--workers=W]    create hosts h1 .. hN at 10.77.0.1 .. N
#   experiments/hosts.sh run [--workers=W] [--label] -- COMMAND...  run COMMAND once per worker
#   experiments/hosts.sh exec K -- COMMAND...                       run COMMAND once on host K
#   experiments/hosts.sh down                                       kill their processes and remove the hosts
#   experiments/hosts.sh once N [options] -- COMMAND...             up, run and down, unseen by other processes
#
#   --rate=1gbit     rate of each host's link in each direction, with bursts of 128 KB (default: unlimited)
#                    A list gives each host its own, as in --rate=1gbit,500mbit,1gbit.
#                    Other spellings, such as 10Gbps or 100MB/s, need the program (see docs/values.md).
#   --connection-rate=250mbit
#                    limit on the payload of each TCP connection, for any dynamically linked program
#   --round-trip=80ms
#                    round-trip time between any two hosts. These two options need a built chorale.
#   --mtu=1500       MTU of the links
#   --workers=2,0,2  workers on each host, or one number for all (default 1)
#   --label          prefix each output line with [rank]
#   --set=NAME       name of this set of hosts, so that several can coexist (default: hosts)
#
# Workers get RANK, WORLD_SIZE, LOCAL_RANK, LOCAL_WORLD_SIZE, MASTER_ADDR, MASTER_PORT and CHORALE_JOB_TOKEN. Ranks
# are consecutive on each host. If a worker fails, `run` ends the others after five seconds and returns its exit code.
# It forwards SIGINT, SIGTERM and SIGHUP and then returns 128 + the signal. Workers also exit if `run` is killed.
#
# Needs ip, tc and namespaces. Needs root too, except for `once` where user namespaces are allowed.
# Exit codes: 1 failed, 2 wrong usage, 77 a requirement is missing.
set -uo pipefail
PATH=$PATH:/usr/sbin:/sbin

set_name=hosts
workers=
rate=
connection_rate=
round_trip=
mtu=1500
label=false
folder=

die() {
    printf 'hosts.sh: %s\n' "$1" >&2
    exit "${2:-1}"
}

usage() {
    die "$1: see experiments/hosts.sh --help" 2
}

# ---- helpers ----

space() {
    printf 'chorale-%s-h%d' "$set_name" "$1"
}

switch() {
    printf 'chorale-%s-switch' "$set_name"
}

# on HOST: set `enter` to a command prefix that runs on HOST in the current folder.
enter=()
on() {
    # shellcheck disable=SC2016 # the inner shell expands these
    enter=(nsenter "--net=/run/netns/$(space "$1")" "--uts=$folder/h$1.uts" "--mount=$folder/h$1.mnt" sh -c 'cd "$0" && exec "$@"' "$PWD")
    if [[ -f $folder/pacing ]]; then
        enter+=(env "CHORALE_HOSTS_PACING=$(<"$folder/pacing")" "LD_PRELOAD=${LD_PRELOAD:+$LD_PRELOAD:}$folder/pacing.so")
    fi
}

need_system() {
    local command missing=()
    [[ $(id -u) -eq 0 ]] || die "creating network namespaces needs root" 77
    for command in ip tc ss nsenter unshare setpriv mount; do
        command -v "$command" >/dev/null || missing+=("$command")
    done
    [[ ${#missing[@]} -eq 0 ]] || die "no ${missing[*]}: apt-get install iproute2 util-linux" 77
}

need_set() {
    [[ -r $folder/hosts ]] || die "no hosts are up${set_name:+ as set $set_name}: experiments/hosts.sh up N"
    read -r hosts layout <"$folder/hosts"
}

# Set `program` to chorale, which may be built, installed or on the PATH.
program=
find_program() {
    local here path
    here=$(dirname "${BASH_SOURCE[0]}")
    for path in "${CHORALE:-${CHORALE_PROGRAM:-}}" "$here/../build/release/chorale" "$here/../../lib/chorale/chorale" "$(command -v chorale)"; do
        [[ -f $path && -x $path ]] && program=$(realpath "$path") && return 0
    done
    return 1
}

# Turn `rate` into tc's syntax. The program knows the other spellings.
read_rate() {
    local bits
    [[ ! $rate =~ ^[1-9][0-9]*[kmgt]?bit$ ]] || return 0
    find_program || usage "--rate=$rate: without a built chorale, expected a rate in tc syntax, as in --rate=1gbit"
    bits=$("$program" parse rate "$rate" 2>&1) || usage "--rate=$rate: ${bits#chorale: }"
    [[ $bits =~ ^[1-9][0-9]*(\.[0-9]+)?$ ]] || usage "--rate=$rate: expected 1 bit/s to 100 Tbit/s"
    rate=${bits%.*}bit
}

# Parse --connection-rate into `pacing`, in bytes per second, and --round-trip into the one-way `delay`, in seconds.
pacing='' delay=''
read_limits() {
    local value
    [[ -n $connection_rate$round_trip ]] || return 0
    [[ $action =~ ^(up|once)$ ]] || usage "--connection-rate and --round-trip belong to up or once"
    find_program || die "--connection-rate and --round-trip need a built chorale: run experiments/setup.sh" 77
    if [[ -n $connection_rate ]]; then
        value=$("$program" parse rate "$connection_rate" 2>&1) || usage "--connection-rate: ${value#chorale: }"
        [[ $value =~ ^[1-9][0-9]{3,}(\.[0-9]+)?$ ]] || usage "--connection-rate=$connection_rate: expected 1 kbit/s to 100 Tbit/s"
        pacing=$((${value%.*} / 8))
    fi
    if [[ -n $round_trip ]]; then
        value=$("$program" parse time "$round_trip" 2>&1) || usage "--round-trip: ${value#chorale: }"
        delay=$(LC_ALL=C awk -v seconds="$value" 'BEGIN { if (seconds > 0) print seconds / 2; exit seconds < 0 || seconds >= 1 }') ||
            usage "--round-trip=$round_trip: expected less than a second, with its unit, as in 80ms"
    fi
}

# Parse --rate into the array `rates`, with one entry for all hosts or one for each.
rates=()
read_rates() {
    local text=${rate//, /,} rate
    [[ -n $text ]] || return 0
    [[ ,$text, != *,,* ]] || usage "--rate=$text: a rate is missing between the commas"
    while read -r rate; do
        read_rate
        rates+=("$rate")
    done <<<"${text//,/$'\n'}"
    [[ ${#rates[@]} -eq 1 || ${#rates[@]} == "$hosts" || ! $action =~ ^(up|once)$ ]] ||
        usage "--rate=$text: expected one rate, or one for each of $hosts hosts"
}

# Parse --workers into the array `count`, one entry per host.
read_layout() {
    local text=${1//, /,} n
    [[ $text =~ ^[0-9]{1,4}(,[0-9]{1,4})*$ ]] || usage "--workers=$text: expected numbers, as in --workers=2,1,2"
    IFS=, read -ra count <<<"$text"
    if [[ ${#count[@]} -eq 1 ]]; then
        for ((n = 1; n < hosts; n++)); do
            count[n]=${count[0]}
        done
    fi
    [[ ${#count[@]} -eq $hosts ]] || usage "--workers=$text: expected one number, or one for each of $hosts hosts"
    for ((n = 0; n < hosts; n++)); do
        count[n]=$((10#${count[n]})) # force decimal despite leading zeros
    done
}

# ---- up ----

make_space() {
    echo "$1" >>"$folder/made" # record it first, so that cleanup after an interrupt finds it
    ip netns add "$1" 2>"$folder/error" || die "network namespace $1: $(<"$folder/error")" 77
}

# Connect eth0 of host N with the port hN of the switch. `down` ends a delay line, and so does the end of `once`.
make_cable() {
    local n=$1 answer line=("${program%/*}/chorale-delay-line" "$delay" eth0 "h$1")
    if [[ -z $delay ]]; then
        ip link add eth0 mtu "$mtu" netns "$(space "$n")" type veth peer name "h$n" netns "$(switch)"
        return
    fi
    [[ $action != once ]] || line=(setpriv --pdeathsig=TERM "${line[@]}")
    read -r -t 60 answer < <(exec setsid nsenter "--net=/run/netns/$(switch)" "${line[@]}" </dev/null 2>&1)
    [[ $answer == ready ]] || { echo "$answer" >&2 && return 1; }
    ip -n "$(switch)" link set eth0 mtu "$mtu" netns "$(space "$n")"
}

# make_mount_space FILE COMMAND...: run COMMAND in a new mount namespace, which FILE keeps alive.
# Linux binds such a namespace to a file only if its number is higher than that of ours. Linux 6.18 gives each CPU its
# own range of numbers, so that only the CPU that made our namespace is certain to work. No file names that CPU.
make_mount_space() {
    local cpu cpus create=(unshare "--mount=$1" "${@:2}")
    "${create[@]}" && return 0
    cpus=$(nproc --all)
    for ((cpu = 0; cpu < cpus; cpu++)); do
        taskset --cpu-list "$cpu" "${create[@]}" 2>/dev/null && return 0
    done
    return 1
}

# Give a host its own name, /dev/shm and /etc/hosts. Bind mounts keep the namespaces alive without a process.
make_host() {
    local n=$1 name rate=${rates[$1 - 1]:-${rates[0]:-}}
    name=$(space "$n")
    make_space "$name"
    ip -n "$name" link set lo up &&
        make_cable "$n" &&
        ip -n "$(switch)" link set "h$n" mtu "$mtu" master switch up &&
        ip -n "$name" address add "10.77.0.$n/24" dev eth0 &&
        ip -n "$name" link set eth0 up || return 1
    if [[ -n $rate ]]; then
        tc -n "$name" qdisc add dev eth0 root tbf rate "$rate" burst 128kb latency 50ms &&
            tc -n "$(switch)" qdisc add dev "h$n" root tbf rate "$rate" burst 128kb latency 50ms || return 1
    fi
    : >"$folder/h$n.uts"
    : >"$folder/h$n.mnt"
    unshare "--uts=$folder/h$n.uts" hostname "h$n" || return 1
    # shellcheck disable=SC2016 # the inner shell expands it
    make_mount_space "$folder/h$n.mnt" bash -c \
        'mount -t tmpfs -o size=50%,mode=1777 chorale /dev/shm && mount --bind "$1" /etc/hosts' bash "$folder/names"
}

write_names() {
    local n
    printf '127.0.0.1 localhost\n::1 localhost\n'
    for ((n = 1; n <= hosts; n++)); do
        printf '10.77.0.%d h%d\n' "$n" "$n"
    done
}

up() {
    local n
    need_system
    [[ $hosts =~ ^[1-9][0-9]{0,2}$ && $hosts -le 250 ]] || usage "up $hosts: expected a number of hosts, 1 to 250"
    read_layout "${workers:-1}"
    mkdir -p "${folder%/*}" && mkdir "$folder" 2>/dev/null ||
        die "set $set_name is up already: experiments/hosts.sh down --set=$set_name"
    trap 'take_down >/dev/null 2>&1' EXIT
    trap 'exit 130' INT # bash runs traps after the current command, so cleanup sees its result
    trap 'exit 143' TERM
    trap 'exit 129' HUP
    mount --bind "$folder" "$folder" && mount --make-private "$folder" || die "mount: mount namespaces are unavailable" 77
    write_names >"$folder/names"
    if [[ -n $pacing ]]; then # LD_PRELOAD cannot hold a path with spaces.
        # A job's start sends several kilobytes, and --deadline limits only each single wait.
        ((pacing >= 4000)) || echo "hosts.sh: warning: --connection-rate=$connection_rate also slows a job's" \
            "control messages, so its start can outlast --deadline or fail: use 32kbit or more" >&2
        ln -s "${program%/*}/chorale-connection-rate.so" "$folder/pacing.so"
        [[ -f $folder/pacing.so ]] || die "no chorale-connection-rate.so beside $program: run experiments/setup.sh" 77
        echo "$pacing" >"$folder/pacing"
    fi
    make_space "$(switch)"
    ip -n "$(switch)" link add switch mtu "$mtu" type bridge && ip -n "$(switch)" link set switch up ||
        die "cannot create a bridge (kernel module bridge)" 77
    for ((n = 1; n <= hosts; n++)); do
        make_host "$n" 2>"$folder/error" || die "host h$n: $(tail -n 1 "$folder/error")" 77
    done
    on 1
    [[ $("${enter[@]}" stat -c %d:%i / . 2>&1) == "$(stat -c %d:%i / .)" ]] ||
        die "nsenter cannot reach this folder on the hosts: run outside a chroot" 77
    printf '%s %s\n' "$hosts" "${workers:-1}" >"$folder/hosts"
    trap - EXIT INT TERM HUP
}

# ---- down ----

occupants() {
    local name
    while read -r name; do
        ip netns pids "$name"
    done <"$folder/made"
}

# End all processes on the hosts, with SIGTERM and then SIGKILL.
empty_set() {
    local signal pid i
    for signal in TERM KILL; do
        for pid in $(occupants 2>/dev/null); do
            kill "-$signal" "$pid" 2>/dev/null
        done
        for ((i = 0; i < 20; i++)); do
            [[ -n $(occupants 2>/dev/null) ]] || return
            sleep 0.1
        done
    done
}

take_down() {
    local name file
    [[ -f $folder/made ]] && empty_set
    for file in "$folder"/h*.mnt "$folder"/h*.uts; do
        umount "$file" 2>/dev/null
    done
    while read -r name; do
        [[ ! -e /run/netns/$name ]] || ip netns delete "$name"
    done < <(cat "$folder/made" 2>/dev/null)
    umount -l "$folder" 2>/dev/null # lazy: an interrupted command may still have a file open
    rm -rf "$folder"
    rmdir --ignore-fail-on-non-empty "${folder%/*}" 2>/dev/null
}

down() {
    need_system
    [[ -d $folder ]] || die "no hosts are up as set $set_name"
    take_down
}

# ---- run ----

pids=() ranks=() labels=()
code=0 stage=0 timer=

# Print a port that is free on the first host and below the ephemeral range.
free_port() {
    local port
    on 1
    while :; do
        port=$((10000 + (RANDOM * 32768 + RANDOM) % 20000))
        [[ -z $("${enter[@]}" ss -Hltn "sport = :$port") ]] && break
    done
    echo "$port"
}

start_worker() {
    local host=$1 rank=$2 local_rank=$3 out=1 err=2
    on "$host"
    if $label; then
        exec {out}> >(trap '' INT TERM HUP; exec sed -u "s/^/[$rank] /")
        labels+=($!)
        exec {err}> >(trap '' INT TERM HUP; exec sed -u "s/^/[$rank] /" >&2)
        labels+=($!)
    fi
    RANK=$rank WORLD_SIZE=$world LOCAL_RANK=$local_rank LOCAL_WORLD_SIZE=${count[host - 1]} MASTER_ADDR=10.77.0.$master \
        MASTER_PORT=$port CHORALE_JOB_TOKEN=$token \
        setpriv --pdeathsig=TERM "${enter[@]}" "${command[@]}" </dev/null >&"$out" 2>&"$err" &
    pids+=($!)
    ranks+=("$rank on h$host")
    if $label; then
        exec {out}>&- {err}>&-
    fi
}

signal_all() {
    local pid
    for pid in "${pids[@]}"; do
        kill "-$1" -- "-$pid" 2>/dev/null
    done
}

# Advance the shutdown by one stage: wait, SIGTERM, SIGKILL.
escalate() {
    stage=$((stage + 1))
    case $stage in
    1) ;;
    2) signal_all TERM ;;
    *) signal_all KILL ;;
    esac
    sleep $((stage == 1 ? 5 : 1)) &
    timer=$!
}

interrupted() {
    if [[ $code -lt 128 ]]; then
        code=$2
        signal_all "$1"
        [[ $stage -eq 0 ]] || stage=1
    else
        stage=2
    fi
    escalate
}

# Collect a worker's exit code and kill the rest of its process group.
ended() {
    local i=$1 pid=${pids[$1]} result
    wait "$pid" 2>/dev/null
    result=$?
    kill -KILL -- "-$pid" 2>/dev/null
    if [[ $result -ne 0 && $code -eq 0 ]]; then
        printf 'hosts.sh: rank %s ended with %d\n' "${ranks[i]}" "$result" >&2
        code=$result
        escalate
    fi
    unset "pids[i]" "ranks[i]"
}

# Wait for any event, then check every worker: a signal may have interrupted `wait`.
reap() {
    local i
    wait -n "${pids[@]}" ${timer:+"$timer"} 2>/dev/null
    for i in "${!pids[@]}"; do
        kill -0 "${pids[i]}" 2>/dev/null || ended "$i"
    done
    if [[ -n $timer ]] && ! kill -0 "$timer" 2>/dev/null; then
        escalate
    fi
}

run() {
    local host n rank=0 world=0 master=0 port token command=("$@")
    need_system
    need_set
    read_layout "${workers:-$layout}"
    for ((host = hosts; host >= 1; host--)); do
        world=$((world + count[host - 1]))
        [[ ${count[host - 1]} -eq 0 ]] || master=$host
    done
    [[ $world -gt 0 ]] || usage "--workers=$workers: no workers at all"
    port=$(free_port)
    token=$(od -An -tx1 -N16 /dev/urandom | tr -d ' \n')
    set -m # a process group for each worker
    trap 'interrupted INT 130' INT
    trap 'interrupted TERM 143' TERM
    trap 'interrupted HUP 129' HUP
    for ((host = 1; host <= hosts; host++)); do
        for ((n = 0; n < count[host - 1]; n++)); do
            start_worker "$host" "$rank" "$n"
            rank=$((rank + 1))
        done
    done
    while [[ ${#pids[@]} -gt 0 ]]; do
        reap
    done
    [[ -z $timer ]] || kill "$timer" 2>/dev/null
    [[ ${#labels[@]} -eq 0 ]] || wait "${labels[@]}"
    exit "$code"
}

execute() {
    local host=$1
    shift
    need_system
    need_set
    [[ $host =~ ^[1-9][0-9]*$ && $host -le $hosts ]] || usage "exec $host: expected a host number, 1 to $hosts"
    on "$host"
    exec "${enter[@]}" "$@"
}

# ---- once ----

# Start this script again in namespaces of its own. The kernel removes the hosts when their last process has ended.
once() {
    local error private=(unshare --net --mount)
    if [[ ${CHORALE_HOSTS_PRIVATE:-} != "$$" ]]; then
        "${private[@]}" true 2>/dev/null || private+=(--user --map-root-user)
        error=$("${private[@]}" true 2>&1) || die "namespaces are not allowed here: $error" 77
        CHORALE_HOSTS_PRIVATE=$$ exec "${private[@]}" bash "$0" "${arguments[@]}"
    fi
    mount -t tmpfs chorale /run 2>/dev/null || die "namespaces may not mount file systems here" 77
    up
    run "$@"
}

# ---- arguments ----

arguments=("$@")
action=${1:-}
[[ $# -gt 0 ]] && shift
hosts=
words=()
while [[ $# -gt 0 ]]; do
    case $1 in
    --set=*) set_name=${1#*=} ;;
    --workers=*) workers=${1#*=} ;;
    --rate=*) rate=${1#*=} ;;
    --connection-rate=*) connection_rate=${1#*=} ;;
    --round-trip=*) round_trip=${1#*=} ;;
    --mtu=*) mtu=${1#*=} ;;
    --label) label=true ;;
    --)
        shift
        words=("$@")
        break
        ;;
    -*) usage "$1: unknown option" ;;
    *)
        [[ -z $hosts ]] || usage "$1: unexpected argument"
        hosts=$1
        ;;
    esac
    shift
done
[[ $set_name =~ ^[A-Za-z0-9_-]{1,32}$ ]] || usage "--set=$set_name: use only letters, digits, - and _"
[[ $mtu =~ ^[1-9][0-9]{1,4}$ && $mtu -ge 68 && $mtu -le 65535 ]] || usage "--mtu=$mtu: expected 68 to 65535 bytes"
read_rates
read_limits
folder=/run/chorale-hosts/$set_name
case $action in
up) up ;;
down) down ;;
run | exec | once)
    [[ ${#words[@]} -gt 0 ]] || usage "$action: no command: write it after --"
    [[ $action != once ]] || once "${words[@]}"
    if [[ $action == run ]]; then
        [[ -z $hosts ]] || usage "$hosts: unexpected argument: use --workers="
        run "${words[@]}"
    fi
    execute "$hosts" "${words[@]}"
    ;;
--help | -h) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0" ;;
*) usage "${action:-no action}: expected up, run, exec, down or once" ;;
esac
