#!/usr/bin/env bash
# timing_programs.sh BUILD: runs the timing programs that no experiment starts, at a tiny size.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

shows '^ring  *4 workers .* [1-9][0-9]* ns median' "$build/experiments/bench_progression" ring 4
shows '"passes": 35,' "$build/experiments/bench_matchmaker" ad-psgd 5 7 meetings.txt

export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_rmaps_base_oversubscribe=1
for mpi in openmpi mpich; do
    type "mpicc.$mpi" "mpiexec.$mpi" &>/dev/null || skip "install $mpi and lib$mpi-dev"
    "mpicc.$mpi" -std=c11 -O2 -Wall -Wextra -Werror "$root/experiments/peers/mpi_allreduce.c" -o allreduce
    shows "^$mpi,2,8," "mpiexec.$mpi" -n 2 ./allreduce "$mpi" 8,4100 5 1 1 both
    test "$(grep -Ec "^$mpi,2,(8|4100),(true|false),[0-9.e+]+,0,5$" output)" -eq 4 # No element is wrong.
done

python=$("$root/experiments/python.sh" torch) || skip "install python3-torch"
for workers in 1 2; do
    shows "^32,2,1,$workers,2,[0-9.]*[1-9]" "$python" "$root/experiments/peers/torch_resnet50.py" --image-size=32 --batch=2 \
        --steps=2 --skip=1 --workers=$workers
done
