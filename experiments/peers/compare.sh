#!/usr/bin/env bash
# compare.sh - times allreduce on this machine: chorale beside Open MPI, MPICH and PyTorch's Gloo.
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
#   --openmpi=PREFIX, --mpich=PREFIX  an MPI with PREFIX/bin/mpicc and mpiexec (default: installs Debian's)
#   --python=PATH    Python with torch (default: installs Debian's)
#   --program=PATH   chorale to measure (default: builds build/release/chorale)
#   --record         write the tables into docs/results.md; needs a single network
#
# chorale bench times and checks both MPIs and our algorithms with the same loop. For the newest peers:
#   micromamba create -p build/openmpi -c conda-forge openmpi     # --openmpi=build/openmpi; likewise mpich
#   python3 -m venv build/torch && build/torch/bin/pip install torch    # --python=build/torch/bin/python
# Writes every row to results/peers/DATE.csv and medians to results/peers/table.md. Exits with 1 if a run failed.
set -euo pipefail

me=compare.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"

limit=300 # A run that takes more seconds hangs.
rounds='' workers='' sizes='' networks='' calls='' in_place='' quick='' pytorch='' openmpi='' mpich='' python=''

read_options "rounds= workers= sizes= networks= calls= in-place= quick pytorch openmpi= mpich= python= program= record" "$@"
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
for mpi in openmpi mpich; do
    [[ -z ${!mpi} || (-x ${!mpi}/bin/mpicc && -x ${!mpi}/bin/mpiexec) ]] ||
        die "--$mpi=${!mpi}: no bin/mpicc and bin/mpiexec there: name the folder in which that MPI is installed" 2
done
packages=()
[[ $openmpi ]] || packages+=(openmpi-bin libopenmpi-dev)
[[ $mpich ]] || packages+=(mpich libmpich-dev)
[[ $python ]] || packages+=(python3 python3-torch)
[[ ${#packages[@]} -eq 0 ]] || install_packages "${packages[@]}"
: "${python:=$("$root/experiments/python.sh" torch || true)}"
need_program
describe
rows=$results/$started.csv
bare=${program%/*}/experiments/bench_bare_exchange
declare -A version launcher modules
if [[ $pytorch || $networks == *tcp* ]]; then
    version[gloo]="Gloo of PyTorch $("$python" -c 'import torch; print(torch.__version__)' 2>>"$log")" ||
        die "$python needs torch: $(tail -n 1 "$log")"
fi

# use_mpi NAME TITLE: sets the launcher and the version. A given MPI gets its own build of chorale's module, because
# the program's module would load the MPI that it was linked with.
use_mpi() {
    local prefix=${!1} pattern='s/^mpiexec[^ ]* (Open\( MPI\|RTE\)) //p' number
    [[ $1 == openmpi ]] || pattern='s/^ *Version: *//p'
    launcher[$1]=mpiexec.$1
    [[ -z $prefix ]] || prefix=$(realpath "$prefix") launcher[$1]=$prefix/bin/mpiexec
    number=$("${launcher[$1]}" --version 2>>"$log" | sed -n "$pattern") || true
    [[ $number ]] || die "${launcher[$1]} is not the launcher of $2: correct --$1" 2
    version[$1]="$2 $number"
    [[ $prefix ]] || return 0
    modules[$1]=$build
    OMPI_CC=${CC:-cc} MPICH_CC=${CC:-cc} "$prefix/bin/mpicc" -O2 -shared -fPIC -I"$root" "$root/comm/modules/mpi.c" \
        "${program%/*}/base/libchorale_base.a" -lm -Wl,-Bsymbolic,--no-undefined,-rpath,"$prefix/lib" \
        -o "$build/chorale-external-$1.so" >>"$log" 2>&1 ||
        die "$prefix/bin/mpicc cannot build chorale's module from ${program%/*}, which must be a build folder: see $log"
}

use_mpi openmpi "Open MPI"
use_mpi mpich MPICH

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
    # MPICH's workers have their own sessions, so only MPIEXEC_TIMEOUT ends them.
    local start=(env MPIEXEC_TIMEOUT=$((limit - 10)) ${modules[$1]:+"CHORALE_MODULES=${modules[$1]}"})
    local open_mpi=("${launcher[openmpi]}" --oversubscribe) hydra=("${launcher[mpich]}")
    [[ $3 -gt $cores ]] || hydra+=(-bind-to core) # Open MPI and chorale bind by default.
    [[ $(id -u) -ne 0 ]] || open_mpi+=(--allow-run-as-root)
    if [[ $2 == tcp ]]; then
        open_mpi+=(--mca pml ob1 --mca btl "tcp,self" --mca btl_tcp_if_include lo)
        hydra=(MPIR_CVAR_NOLOCAL=1 "UCX_TLS=tcp,self" UCX_NET_DEVICES=lo FI_PROVIDER=tcp FI_TCP_IFACE=lo "${hydra[@]}")
    fi
    [[ $begin -eq $end ]] || factor=:x$((${rest%%,*} / begin))
    local bench=("$program" bench --iters="$5" --warmup="$warmup" --in-place="$in_place" --check --format=csv
                 --sizes="$begin..$end$factor")
    case $1 in
    openmpi) command=("${start[@]}" "${open_mpi[@]}" -n "$3" "${bench[@]}" --allreduce=mpi --memory=ordinary) ;;
    mpich) command=("${start[@]}" "${hydra[@]}" -n "$3" "${bench[@]}" --allreduce=mpi --memory=ordinary) ;;
    bare) command=("$bare" "$2" "$4" "$5" "$warmup") ;;
    gloo | torch-*)
        command=(env PYTHONPATH="$root/python" CHORALE_LIBRARY="${program%/*}/libchorale.so.0" "$python"
                 "$peers/torch_allreduce.py" --system="$1" --workers="$3" --sizes="$4" --calls="$5" --warmup="$warmup"
                 --seconds=0.2)
        [[ -z $pytorch ]] || command+=(--ddp)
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
    if [[ $2 == bare ]]; then
        [[ $4 -eq 2 && ($3 == tcp || ${5##*,} -le 8192) ]] || return 0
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
[[ $networks != *tcp* ]] || systems+=({openmpi,mpich,ordinary}" tcp")
if [[ -x $bare && $in_place != only ]]; then
    for network in ${networks//,/ }; do
        systems+=("bare $network")
    done
fi
torch_systems=()
[[ -z $pytorch && $networks != *tcp* ]] || torch_systems+=("gloo tcp")
[[ -z $pytorch ]] || torch_systems+=(torch-{ordinary,own}" shm")
for ((round = 1; round <= rounds; round++)); do
    for count in ${workers//,/ }; do
        note "round $round of $rounds, $count workers"
        for group in "${groups[@]}"; do
            alternate "$round" "$count" "$group" "${systems[@]}"
        done
        # Importing torch is slow, so one job measures all sizes.
        [[ ${#torch_systems[@]} -eq 0 ]] || alternate "$round" "$count" "$(IFS=,; echo "${vectors[*]}")" "${torch_systems[@]}"
    done
done
section=allreduce-$networks
[[ -z $pytorch ]] || section=pytorch
"$python" "$peers/table.py" "${section%-*}" "$rows" >"$results/table.md" || failures=$((failures > 0 ? failures : 1))
note "rows: $rows, tables: $results/table.md"
publish "$section" "$results/table.md"
