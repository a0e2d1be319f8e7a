#!/usr/bin/env bash
# slurm.sh - starts a private one-node Slurm and runs chorale under srun --mpi=pmix, pmi2 and none. Checks training
# results, libchorale, a killed worker and a batch script without srun. Then uses four emulated nodes, if possible.
#
#   tests/system/slurm.sh [PROGRAM]        default build/release/chorale
#
# Needs root and Debian's slurm-wlm and munge, which experiments/setup.sh --ci installs; otherwise exits with 77. All
# files go to a temporary folder, and only the daemons started here are stopped.
set -uo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
program=$(realpath "${1:-$root/build/release/chorale}")
me=slurm.sh
# shellcheck source=tests/system/slurm_rig.sh
source "$root/tests/system/slurm_rig.sh"
# shellcheck source=tests/base/sample.sh
source "$root/tests/base/sample.sh"

start_munge || skip "munged does not start: $(tail -n 1 "$folder/munged.log")"
start_slurm || skip "slurmctld or slurmd does not start: $(tail -qn 1 "$folder"/slurm*.log | tail -n 1)"
printf 'Slurm %s is up\n' "$(srun --version)"

# ---- the tests ----

cd "$folder" || exit 1
export IPATH_NO_BACKTRACE=1
train=(train --allreduce=ring --model=cnn --image-size=28 --batch=8 --threads=1 --eval=never --deadline=20)

# Losses and hashes of the run in a folder.
result() {
    "${PYTHON:-python3}" - "$1/summary.json" <<'PYTHON'
import json, sys
run = json.load(open(sys.argv[1]))
print([run[key] for key in ("workers", "loss_first", "loss_last", "parameter_hash")])
PYTHON
}

# step ARGUMENTS...: srun with a time limit, because it waits forever for lost nodes.
step() {
    timeout -k 5 120 srun --overcommit "$@" >out 2>&1
}

# same PLUG-IN [OPTION]: two workers get the bits of our own launcher. Their sum does not depend on the algorithm.
same() {
    step --mpi="$1" -n 2 "$program" "${train[@]}" --steps=3 "${@:2}" --out="run-$1-$#" && [[ $(result "run-$1-$#") == "$ours" ]]
}

# in_shell PLUG-IN: in the shell of srun --pty, both -n 2 and another srun train on two workers.
in_shell() {
    local run="'$program' ${train[*]} --steps=3 -n 2"
    echo "$run --out=typed-$1 && srun --overlap --overcommit --mpi=$1 -n 2 $run --out=nested-$1" >typed
    HISTFILE=$folder/history timeout -k 5 120 script -qec "srun --overcommit --mpi=$1 -n 2 --pty bash --norc" /dev/null \
        <<<'. ./typed; exit' >out 2>&1
    [[ $(result "typed-$1") == "$ours" && $(result "nested-$1") == "$ours" ]]
}

counts() {
    local n
    for n in 1 3 5 7; do
        step --mpi="$1" -n "$n" "$program" bench --allreduce=ring --sizes=1000..1000 --iters=1 -w 0 --check --deadline=60 || return 1
    done
}

# Python loads libchorale, and all workers sum one bit each.
library=(env "CHORALE_LIBRARY=$(dirname "$program")/libchorale.so.0" "PYTHONPATH=$root/python" "${PYTHON:-python3}" -Bc '
import array, chorale
with chorale.open(deadline=60) as group:
    print("sum", *set(group.allreduce(array.array("i", [1 << group.rank] * 70001))))')

# sums WORKERS LAUNCHER...
sums() {
    "${@:2}" "${library[@]}" && [[ $(grep -cx "sum $(((1 << $1) - 1))" out) == "$1" ]]
}

# find_worker RUN RANK: print the worker's pid. Workers are children of slurmd, so search by environment.
find_worker() {
    local pid
    for pid in $(pgrep -x chorale); do
        tr '\0' '\n' <"/proc/$pid/environ" 2>/dev/null | grep -qxF "SLURM_PROCID=$2" || continue
        tr '\0' '\n' <"/proc/$pid/environ" 2>/dev/null | grep -qxF "CHORALE_TEST_RUN=$1" && echo "$pid"
    done
}

all_gone() {
    local rank
    for rank in 0 1 2; do
        [[ -z $(find_worker "$1" "$rank") ]] || return 1
    done
}

has_begun() {
    grep -q step "$1/metrics.jsonl"
}

# The error must name the killed worker, and the job must end before the deadline.
death() {
    local mpi=$1 victim=$2 run=$$-$1-$2 srun pid began code
    CHORALE_TEST_RUN=$run timeout -k 5 120 srun --overcommit --mpi="$mpi" -n 3 "$program" "${train[@]}" --steps=1000000 \
        --out="death-$mpi-$victim" >out 2>&1 &
    srun=$!
    await has_begun "death-$mpi-$victim" || return 1
    pid=$(find_worker "$run" "$victim")
    began=$(date +%s%N)
    kill -9 "$pid" || return 1
    await all_gone "$run" || return 1
    local ms=$((($(date +%s%N) - began) / 1000000))
    wait "$srun"
    code=$?
    printf '%s: rank %d killed: gone after %d ms, srun ends with %d\n' "$mpi" "$victim" "$ms" "$code"
    [[ $ms -le 15000 && $code -ne 0 ]] && grep -q "chorale: rank $victim on " out
}

# chorale must refuse to train alone in a batch script with two tasks.
alone() {
    timeout -k 5 60 sbatch --wait -n 2 --overcommit -o "$folder/batch" --wrap "'$program' ${train[*]} --steps=1 --out=alone" >out 2>&1
    grep -q 'SLURM_NTASKS=2 is set' "$folder/batch" && [[ ! -e alone ]]
}

"$program" "${train[@]}" --steps=3 --out=ours -n 2 >out 2>&1
check "under chorale itself" test $? -eq 0
ours=$(result ours)
row=0
for mpi in pmix pmi2 none; do
    row=$((row + 1))
    if [[ $mpi == pmix && ! -r $(dirname "$program")/chorale-bootstrap-pmix.so ]]; then
        printf 'skipped: pmix: no module (Debian: libpmix-dev)\n'
        continue
    fi
    check "$mpi: the same training" same "$mpi"
    ! sampled $row 0 3 || check "$mpi: 1, 3, 5 and 7 workers" counts "$mpi"
    check "$mpi: an interactive shell" in_shell "$mpi"
    check "$mpi: the library" sums 3 step --mpi="$mpi" -n 3
    for victim in 0 2; do
        ! sampled $row $((victim / 2 + 1)) 3 || check "$mpi: rank $victim killed" death "$mpi" "$victim"
    done
done
check "a batch script without srun is refused" alone
if [[ -r $(dirname "$program")/chorale-bootstrap-pmix.so && -r $(dirname "$program")/chorale-external-openmpi.so ]]; then
    check "pmix: Open MPI's allreduce" same pmix --allreduce=mpi
else
    printf 'skipped: --allreduce=mpi: no module (Debian: libopenmpi-dev, libpmix-dev)\n'
fi

# ---- four nodes ----

over_nodes() {
    CHORALE_JOB_TOKEN=$token timeout -k 5 120 "$hosts" exec 1 --set="$set_name" -- \
        srun -N4 --ntasks-per-node=2 --overcommit --mpi="$1" "${@:2}" >out 2>&1
}

same_over_nodes() {
    over_nodes "$1" "$program" "${train[@]}" --bind=none --steps=3 --out="nodes-$1" && [[ $(result "nodes-$1") == "$ours" ]] &&
        grep -q '"nodes": *"4x2"' "nodes-$1/summary.json" && grep -q '"transport": *"shm+tcp"' "nodes-$1/summary.json"
}

if [[ -r $(dirname "$program")/chorale-bootstrap-pmix.so ]]; then
    methods=(pmix pmi2 none)
else
    methods=(pmi2 none)
fi
kill "${started[@]:1}" 2>/dev/null # munged stays
wait "${started[@]:1}" 2>/dev/null
started=("${started[0]}")
if start_nodes; then
    printf 'four nodes are up\n'
    token=$(od -An -tx1 -N16 /dev/urandom | tr -d ' \n')
    "$program" "${train[@]}" --bind=none --steps=3 --out=ours8 -n 8 >out 2>&1
    check "8 workers under chorale itself" test $? -eq 0
    ours=$(result ours8)
    for mpi in "${methods[@]}"; do
        row=$((row + 1))
        ! sampled $row 0 2 || check "$mpi: the same training over four nodes" same_over_nodes "$mpi"
        ! sampled $row 1 2 || check "$mpi: the library over four nodes" sums 8 over_nodes "$mpi"
    done
else
    printf 'skipped: four nodes: %s\n' "$(tail -qn 1 out "$folder"/slurm*.log | tail -n 1)"
fi

printf '%d passed, %d failed\n' "$passed" "$failed"
[[ $failed -eq 0 ]]
