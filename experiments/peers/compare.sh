#!/usr/bin/env bash
# compare.sh - times allreduce on this machine: chorale beside Debian's Open MPI, MPICH and PyTorch's Gloo.
#
#   --rounds=N       repetitions; systems alternate, and each round starts with another one (default 3)
#   --workers=LIST   worker counts (default 2,4)
#   --sizes=LIST     vector sizes in bytes; K and M are powers of 1024 (default 8,64,512,4K,16K,64K,256K,1M,4M,16M,64M)
#   --networks=LIST  shm, tcp or both (default shm,tcp)
#   --calls=N        timed calls per size (default: 8 to 5000 by size, fewer with more workers than cores)
#   --in-place=no|only|both  calls to measure (default no); Gloo's are always in place
#   --quick          one round, 2 workers and five sizes, unless given
#   --pytorch        one table that adds chorale under PyTorch and a DDP step, in place and in shared memory;
#                    5 rounds, 2 workers and sizes up to DDP's bucket of 25M, unless given
#   --program=PATH   chorale to measure (default: builds build/release/chorale)
#   --record         write the tables into docs/results.md; needs a single network
#
# chorale bench times and checks both MPIs and our algorithms with the same loop. Missing packages are installed.
# Writes every row to results/peers/DATE.csv and medians to results/peers/table.md. Exits with 1 if a run failed.
set -euo pipefail

me=compare.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"

limit=300 # A run that takes more seconds hangs.
rounds='' workers='' sizes='' networks='' calls='' in_place='' quick='' pytorch=''

read_options "rounds= workers= sizes= networks= calls= in-place= quick pytorch program= record" "$@"
[[ -z $quick ]] || : "${rounds:=1}" "${workers:=2}" "${sizes:=8,4K,64K,1M,16M}"
if [[ $pytorch ]]; then
    [[ -z $networks$in_place ]] || die "--pytorch measures in place and in shared memory: omit --networks and --in-place" 2
    : "${rounds:=5}" "${workers:=2}" "${sizes:=8,4K,64K,1M,25M}" "${networks:=shm}" "${in_place:=only}"
fi
: "${networks:=shm,tcp}" "${in_place:=no}"
: "${rounds:=3}" "${workers:=2,4}" "${sizes:=8,64,512,4K,16K,64K,256K,1M,4M,16M,64M}"
[[ $networks =~ ^(shm|tcp|shm,tcp|tcp,shm)$ ]] || die "--networks=$networks: use shm, tcp or shm,tcp" 2
[[ $rounds =~ ^[1-9][0-9]{0,3}$ ]] || die "--rounds=$rounds: use a number from 1 to 9999" 2
[[ $calls =~ ^([1-9][0-9]{0,6})?$ ]] || die "--calls=$calls: use a number from 1 to 9999999" 2
[[ $in_place =~ ^(no|only|both)$ ]] || die "--in-place=$in_place: use no, only or both" 2
need_numbers --workers "$workers" 2,4
[[ -z $record || $networks != *,* ]] || die "--record writes one network's section: add --networks=shm or tcp" 2

# "4K" -> 4096
bytes_of() {
    [[ $1 =~ ^([1-9][0-9]{0,11})([KMG]?)$ ]] || die "--sizes: $1: use sizes like 8,4K,1M" 2
    local number=${BASH_REMATCH[1]}
    case ${BASH_REMATCH[2]} in
    K) number=$((number << 10)) ;;
    M) number=$((number << 20)) ;;
    G) number=$((number << 30)) ;;
    esac
    [[ $((number % 4)) -eq 0 ]] || die "--sizes: $1: elements are f32: use a multiple of 4" 2
    echo "$number"
}

vectors=()
for size in ${sizes//,/ }; do
    vector=$(bytes_of "$size") || exit
    vectors+=("$vector")
done
[[ ${#vectors[@]} -gt 0 ]] || die "--sizes: use sizes like 8,4K,1M" 2

# ---- set-up ----

make_folders
install_packages openmpi-bin libopenmpi-dev mpich libmpich-dev python3 python3-torch
python=$("$root/experiments/python.sh" torch || true)
need_program
describe
rows=$results/$started.csv
declare -A version=([openmpi]="Open MPI $(package_version openmpi-bin)" [mpich]="MPICH $(package_version mpich)"
                    [gloo]="Gloo of PyTorch $(package_version python3-torch)")

# ---- sizes ----

# calls_for BYTES WORKERS
calls_for() {
    local number=$(($1 <= 4096 ? 5000 : $1 <= 1048576 ? 200 : 8))
    echo "${calls:-$(($2 > cores ? number / 5 + 4 : number))}"
}

# Sets `groups` to lists such as "8,64,512,4096". One bench measures a list: its sizes share a factor and a call count.
make_groups() {
    local vector group=() factor=0 many last=0 same
    groups=()
    for vector in "${vectors[@]}"; do
        many=$(calls_for "$vector" 1)
        same=
        if [[ ${#group[@]} -gt 0 && $many -eq $(calls_for "$last" 1) && $vector -gt $last &&
            $((vector % last)) -eq 0 ]]; then
            if [[ ${#group[@]} -eq 1 || $((vector / last)) -eq $factor ]]; then
                same=yes
            fi
        fi
        if [[ $same ]]; then
            factor=$((vector / last))
        else
            [[ ${#group[@]} -eq 0 ]] || groups+=("$(IFS=,; echo "${group[*]}")")
            group=()
        fi
        group+=("$vector")
        last=$vector
    done
    groups+=("$(IFS=,; echo "${group[*]}")")
}

# ---- runs ----

# set_command SYSTEM NETWORK WORKERS SIZES CALLS
set_command() {
    local begin=${4%%,*} end=${4##*,} rest=${4#*,} factor='' warmup=$(($5 / 10 + 1))
    local open_mpi=(mpiexec.openmpi --oversubscribe) mpich=(mpiexec.mpich)
    [[ $(id -u) -ne 0 ]] || open_mpi+=(--allow-run-as-root)
    if [[ $2 == tcp ]]; then
        open_mpi+=(--mca pml ob1 --mca btl "tcp,self" --mca btl_tcp_if_include lo)
        mpich=(env "UCX_TLS=tcp,self" UCX_NET_DEVICES=lo mpiexec.mpich)
    fi
    [[ $begin -eq $end ]] || factor=:x$((${rest%%,*} / begin))
    local bench=("$program" bench --iters="$5" --warmup="$warmup" --in-place="$in_place" --check --format=csv
                 --sizes="$begin..$end$factor")
    case $1 in
    openmpi) command=("${open_mpi[@]}" -n "$3" "${bench[@]}" --allreduce=mpi --memory=ordinary) ;;
    mpich) command=("${mpich[@]}" -n "$3" "${bench[@]}" --allreduce=mpi --memory=ordinary) ;;
    gloo | torch-*)
        command=(env PYTHONPATH="$root/comm/python" CHORALE_LIBRARY="${program%/*}/libchorale.so.0" "$python"
                 "$peers/torch_allreduce.py" --system="$1" --workers="$3" --sizes="$4" --calls="$5" --warmup="$warmup")
        [[ -z $pytorch ]] || command+=(--ddp --seconds=0.2)
        ;;
    *) command=("${bench[@]}" --allreduce=auto --memory="$1" --transport="$2" --workers="$3") ;;
    esac
}

# measure ROUND SYSTEM NETWORK WORKERS SIZES
measure() {
    local code=0 number
    number=$(calls_for "${5%%,*}" "$4")
    if [[ $2 == mpich && $4 -gt $cores ]]; then # MPICH spins, so each call costs time slices. Over tcp it may hang.
        [[ $3 == shm ]] || return 0
        number=${calls:-3}
    fi
    set_command "${@:2}" "$number"
    printf '+ %s\n' "${command[*]}" >>"$log"
    timeout --foreground --kill-after=10 "$limit" env "${keep_freed_memory[@]}" "${command[@]}" >"$build/rows.csv" \
        2>>"$log" </dev/null || code=$?
    add_rows "$code" --sizes="$5" round="$1" system="$2" network="$3" workers="$4" cores="$cores" calls="$number" \
        version="${version[$2]:-chorale $commit}"
}

# alternate ROUND WORKERS SIZES "SYSTEM NETWORK"...
alternate() {
    local k system network turns=("${@:4}")
    for ((k = 0; k < ${#turns[@]}; k++)); do
        read -r system network <<<"${turns[(k + $1 - 1) % ${#turns[@]}]}"
        measure "$1" "$system" "$network" "$2" "$3"
    done
}

warn_when_busy
make_groups
systems=()
[[ $networks != *shm* ]] || systems+=({openmpi,mpich,ordinary,own}" shm")
[[ $networks != *tcp* ]] || systems+=({openmpi,mpich,gloo,ordinary}" tcp")
for ((round = 1; round <= rounds; round++)); do
    for count in ${workers//,/ }; do
        note "round $round of $rounds, $count workers"
        for group in "${groups[@]}"; do
            alternate "$round" "$count" "$group" "${systems[@]}"
        done
        # Importing torch is slow, so one job measures all sizes.
        [[ -z $pytorch ]] || alternate "$round" "$count" "$(IFS=,; echo "${vectors[*]}")" "gloo tcp" torch-{ordinary,own}" shm"
    done
done
section=allreduce-$networks
[[ -z $pytorch ]] || section=pytorch
"$python" "$peers/table.py" "${section%-*}" "$rows" >"$results/table.md" || failures=$((failures > 0 ? failures : 1))
note "rows: $rows, tables: $results/table.md"
publish "$section" "$results/table.md"
