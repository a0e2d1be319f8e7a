#!/usr/bin/env bash
# foreign.sh - third-party MPI programs must give the same results with and without libchorale-mpi.so.
#
#   tests/system/foreign.sh [BUILD]        default build/release
#
#   mpi4py  foreign.py: latency sweeps, unaligned buffers, communicators, errors, a solver
#   HPCC    the LINPACK residual and every check of its other benchmarks
#   LAMMPS  the thermodynamic output of a melt
#
# Debian builds all three for Open MPI. Missing programs are skipped; the exit code is 77 if all are missing.
set -uo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
library=$(realpath "${1:-$root/build/release}")/libchorale-mpi.so
wrong=0 checks=0 missing=()

skip() {
    printf 'foreign.sh: skipped: %s\n' "$1"
    exit 77
}

[[ -r $library ]] || skip "no $library: install libopenmpi-dev, then experiments/setup.sh"
command -v mpiexec.openmpi >/dev/null || skip "no mpiexec.openmpi: apt-get install openmpi-bin"
folder=$(mktemp -d) || exit 1
trap 'rm -rf "$folder"' EXIT
cd "$folder" || exit 1

# start WORKERS ALGORITHM PROGRAM...: an empty ALGORITHM runs plain MPI.
start() {
    local workers=$1 words=(env OMP_NUM_THREADS=1) root_too=()
    [[ -z $2 ]] || words+=(LD_PRELOAD="$library" CHORALE_ALLREDUCE="$2")
    [[ $(id -u) -ne 0 ]] || root_too=(--allow-run-as-root)
    shift 2
    timeout 600 mpiexec.openmpi "${root_too[@]}" --oversubscribe -n "$workers" "${words[@]}" "$@" 2>err
}

# compare NAME WORKERS ALGORITHM: compare the output of run_NAME with and without the interposer.
compare() {
    checks=$((checks + 1))
    if "run_$1" "$2" '' >alone && "run_$1" "$2" "$3" >under && [[ -s alone ]] && cmp -s alone under &&
        grep -q '^chorale: MPI_Allreduce on .* total calls: [1-9]' err; then
        printf 'ok: %s on %d workers, %s\n' "$1" "$2" "$3"
    else
        wrong=$((wrong + 1))
        printf 'FAILED: %s on %d workers, %s\n' "$1" "$2" "$3"
        diff alone under | head -n 20
        tail -n 20 err
    fi
}

run_mpi4py() {
    start "$1" "$2" "$python" "$root/tests/system/foreign.py"
}

run_hpcc() {
    sed -e '6s/^[0-9]*/200/' -e "12s/^[0-9]*/$1/" -e '11s/^[0-9]*/1/' /usr/share/doc/hpcc/examples/_hpccinf.txt >hpccinf.txt
    rm -f hpccoutf.txt
    start "$1" "$2" hpcc >/dev/null && grep -E '^\|\|Ax-b|errors in|FAILED|^Success=' hpccoutf.txt
}

run_lammps() {
    start "$1" "$2" lmp -log none -in /usr/share/lammps/examples/melt/in.melt | grep -E '^ +[0-9]+( +-?[0-9.]+)+ *$'
}

if python=$("$root/experiments/python.sh" mpi4py numpy); then
    compare mpi4py 2 auto
    compare mpi4py 3 ring
else
    missing+=(python3-mpi4py)
fi
if command -v hpcc >/dev/null && [[ -r /usr/share/doc/hpcc/examples/_hpccinf.txt ]]; then
    compare hpcc 2 rhd
else
    missing+=(hpcc)
fi
if command -v lmp >/dev/null && [[ -r /usr/share/lammps/examples/melt/in.melt ]]; then
    compare lammps 2 ring
    compare lammps 3 rhd
else
    missing+=(lammps lammps-examples)
fi
[[ $checks -gt 0 ]] || skip "no foreign program: apt-get install ${missing[*]}"
[[ ${#missing[@]} -eq 0 ]] || printf 'foreign.sh: skipped: not installed: %s\n' "${missing[*]}"
printf '%d checks, %d failed\n' "$checks" "$wrong"
[[ $wrong -eq 0 ]]
