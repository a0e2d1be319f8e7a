#!/usr/bin/env bash
# batch_job.sh CHORALE [OPTION...]: lets an installed command submit a sweep into the current folder, and checks its rows.
# Slurm's commands are stand-ins that run the job at once, and without the sweep's environment.
# tests/system/cluster.sh uses a real Slurm.
set -euo pipefail

slurm=$(mktemp -d)
trap 'rm -rf "$slurm"' EXIT
cat >"$slurm/slurm" <<'SLURM'
#!/usr/bin/env bash
for word in "$@"; do
    case $word in
    --output=*) log=${word#*=} ;;
    --ntasks=*) tasks=${word#*=} ;;
    esac
done
case ${0##*/}:$1 in
sinfo:*) echo 'all* 1' ;;
squeue:*) [[ $* != *--jobs=7* ]] || echo 7 ;;
sbatch:*)
    env -i PATH="$PATH" TESTED="$TESTED" ITS_PATH="${PYTHONPATH-}" SLURM_JOB_ID=7 SLURM_JOB_NUM_NODES=1 sh "${@: -1}" >"$log" 2>&1
    echo 7
    ;;
srun:--mpi=list) echo pmi2 ;;
srun:*)
    while [[ $1 == -* ]]; do shift; done
    # The tested command stands in for srun's launcher. A wheel's command may need PYTHONPATH, which the job must not get.
    exec env -u SLURM_JOB_ID PYTHONPATH="${ITS_PATH-${PYTHONPATH-}}" "$TESTED" run -n "$tasks" -- env -u PYTHONPATH "$@"
    ;;
esac
SLURM
chmod +x "$slurm/slurm"
for name in sbatch sinfo squeue srun; do
    ln -s slurm "$slurm/$name"
done

TESTED=$(realpath --no-symlinks "$(command -v "$1")") PATH=$slurm:$PATH "$1" sweep --name=batch --launcher=slurm --wait --allreduce=ring \
    --gpus=2 --gpus-per-node=2 --model=cnn --image-size=8 --data=synthetic --steps=2 --timing-skip=1 --threads=1 --cell-seconds=0 \
    "${@:2}"
grep -q '"state": "done"' results/batch/jobs/*/outcome.json
[[ $(grep ',slurm,' results/batch/runs.csv | grep -c ',ok,') -eq 2 ]] # the baseline, and two workers
