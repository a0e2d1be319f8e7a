#!/usr/bin/env bash
# cluster.sh - runs the sweep on a private Slurm with four emulated nodes and a login node: by srun, by sbatch and by
# mpirun. Cancels jobs half-way and resumes them, and checks the messages for an unfit cluster. Runs the manual's command for
# ChainerMN's experiment on the fake CUDA device: on 2 nodes of 2 GPUs, or with --full on 4 nodes of 4.
#
#   tests/system/cluster.sh [PROGRAM [--full] [CHECK...]]        default build/release/chorale, and all checks
#
# Needs root, iproute2, slurm-wlm and munge; otherwise exits with 77. mpirun is skipped without Open MPI, and the
# checks named gpus_* without the fake device.
# shellcheck disable=SC2317 # check() calls the functions
set -uo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
program=$(realpath "${1:-$root/build/release/chorale}")
me=cluster.sh
# shellcheck source=tests/system/slurm_rig.sh
source "$root/tests/system/slurm_rig.sh"

start_munge || skip "munged does not start: $(tail -n 1 "$folder/munged.log")"
start_nodes || skip "four nodes do not start: $(tail -qn 1 "$folder/out" "$folder"/slurm*.log 2>/dev/null | tail -n 1)"
cd "$folder" || exit 1
export IPATH_NO_BACKTRACE=1 OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
results="$folder/my 100% results"
login=("$hosts" exec 5 --set="$set_name" --)
sweep=("$program" sweep "--results=$results" --model=cnn --image-size=8 --batch=2 --data=synthetic --steps=2 --timing-skip=1
       --threads=1 --cell-seconds=0 --gpus=1..8:x2 --gpus-per-node=2 --allreduce=ring)

# on_login COMMAND...: the output goes to the file `out`.
on_login() {
    timeout -k 5 600 "${login[@]}" "$@" >out 2>&1
}

# table NAME EXPRESSION: succeeds if a Python expression over the rows of a sweep is true.
table() {
    "${PYTHON:-python3}" - "$results/$1/runs.csv" "$2" <<'PYTHON'
import csv, sys
with open(sys.argv[1], newline="", encoding="utf-8") as file:
    rows = list(csv.DictReader(file))
ring = {int(row["workers"]): row for row in rows if row["allreduce"] == "ring"}
if not eval(f"({sys.argv[2]})"):
    sys.exit(str([[row[name] for name in ("allreduce", "workers", "status", "nodes", "hosts", "reason")] for row in rows]))
PYTHON
}

# complete NAME LAUNCHER: one good row for each of 1, 2, 4 and 8 workers, and one for the baseline.
complete() {
    table "$1" "len(rows) == 5 and all((row['status'], row['launcher']) == ('ok', '$2') for row in rows)
        and [ring[n]['nodes'] for n in (1, 2, 4, 8)] == ['1x1', '1x2', '2x2', '4x2']
        and [len(ring[n]['hosts'].split()) for n in (1, 2, 4)] == [1, 1, 2] and ring[8]['hosts'] == 'h1 h2 h3 h4'
        and ring[8]['transport'] == 'shm+tcp' and ring[8]['provider'] in ('net', 'tcp;ofi_rxm')" &&
        [[ -s $results/$1/report.html ]]
}

# The prefix of each worker in the cancelled sweeps. Until the file `go` exists, a run of 4 workers stops at its start.
cat >gate <<GATE
#!/bin/sh
case "\$SLURM_STEP_NUM_TASKS \$*" in
4*" train "*) [ -e "$folder/go" ] || { touch "$folder/waiting"; sleep 600; } ;;
esac
exec "\$@"
GATE
chmod +x gate
gate=--launcher-options=$folder/gate

patiently() {
    local i
    for ((i = 0; i < 10; i++)); do
        await "$@" && return 0
    done
    return 1
}

queue_has() {
    [[ $("${login[@]}" squeue -h | wc -l) -eq $1 ]]
}

# ran_once NAME WORKERS LOG...: the row is what it was before the cancellation, and the logs show one run of its cell.
ran_once() {
    local before
    before=$(grep -h "^ring measured workers=$2 " before.csv) && grep -qxF "$before" "$results/$1/runs.csv" &&
        [[ $(cat "${@:3}" | grep -c "measured ring on $2: .* ms per step") -eq 1 ]]
}

by_srun() {
    rm -f go waiting
    # The first allocation has only the last two nodes, so the second one resumes on others.
    on_login salloc -w h3,h4 --exclusive "${sweep[@]}" --name=srun --launcher=slurm "$gate" --gpus=1,2,4 &
    local allocation=$!
    patiently test -e waiting || return 1
    "${login[@]}" scancel --user=root
    wait "$allocation"
    patiently test ! -s "$results/srun/.lock" || return 1
    cp "$results/srun/runs.csv" before.csv && touch go &&
        table srun "ring[2]['hosts'] in ('h3', 'h4') and ring.get(4, {}).get('status') != 'ok'" &&
        on_login salloc -N4 --exclusive "${sweep[@]}" --name=srun --launcher=slurm "$gate" &&
        complete srun slurm && ran_once srun 2 "$results/srun/progress.log"
}

by_sbatch() {
    local submit=("${sweep[@]}" --name=sbatch --launcher=slurm "$gate" --partition=all --time=20)
    rm -f go waiting
    on_login "${submit[@]}" && [[ $(grep -c 'submitted job' out) -eq 3 ]] || return 1
    [[ $("${login[@]}" squeue -h --states=all --partition=all -o '%D %l' | grep -cx '[124] 20:00') -eq 3 ]] || return 1
    patiently test -e waiting && patiently grep -qs '"done"' "$results"/sbatch/jobs/1-nodes-*/outcome.json || return 1
    on_login env SQUEUE_STATES=PENDING SQUEUE_PARTITION=other "${submit[@]}" && ! grep -q 'submitted job' out &&
        cp "$results/sbatch/runs.csv" before.csv || return 1
    "${login[@]}" scancel --user=root
    patiently queue_has 0 && touch go &&
        on_login "${submit[@]}" --wait && ! grep -q 'submitted job .*(1 node)' out &&
        complete sbatch slurm && ran_once sbatch 2 "$results"/sbatch/jobs/*/progress.log &&
        [[ $(cat "$results"/sbatch/jobs/*/progress.log | grep -c 'measured .* ms per step') -eq 4 ]] &&
        [[ -z $(find "$results/sbatch" -name chorale) ]]
}

# The jobs use the plug-in as it was when they were submitted, and the login node simulates the profile that they measure.
script_and_plug_in() {
    cp "$root/algos/algorithms/ring.c" mine.c
    local submit=("$program" sweep "--results=$results" --name=script --launcher=slurm '--gpus=2,4' --gpus-per-node=2 ./mine.c
                  --steps=2 --timing-skip=1 --threads=1 --cell-seconds=0)
    local script=(-- "$root/examples/pytorch/language_model.py" text.txt '--max_iters={steps}')
    seq 40000 >text.txt
    export XDG_CACHE_HOME=$folder/cache
    on_login "${submit[@]}" "${script[@]}" && mv mine.c submitted.c && rm -r cache/chorale && patiently queue_has 0 || return 1
    mv submitted.c mine.c
    on_login "${submit[@]}" --wait "${script[@]}" && ! grep -q 'submitted job' out &&
        table script "{row['status'] for row in rows} == {'ok'} and {(row['mode'], row['allreduce'][:4], row['library_network'])
            for row in rows if row['workers'] == '4'} == {('measured', 'ddp', 'gloo'), ('measured', 'mine', ''),
            ('simulated', 'ddp', ''), ('simulated', 'mine', '')} and max(len(row['hosts'].split()) for row in rows) == 2"
}

has_open_mpi() {
    [[ $(mpirun --version 2>&1) == *'Open MPI'* && -r ${program%/*}/chorale-bootstrap-pmix.so &&
        -r ${program%/*}/chorale-external-openmpi.so ]]
}

by_mpirun() {
    # mpirun starts its daemons through this stand-in for ssh. The hosts can be entered only from this script's mounts.
    cat >remote <<REMOTE
#!/bin/sh
host=\${1#h}
shift
exec nsenter --mount=/proc/$$/ns/mnt "$hosts" exec "\$host" --set="$set_name" -- \\
    env TMPDIR="$folder/tmp/h\$host" sh -c "\$*"
REMOTE
    chmod +x remote
    printf 'h%d slots=2\n' 1 2 3 4 >hostfile
    local -x OMPI_MCA_plm_rsh_agent=$folder/remote OMPI_MCA_plm_rsh_no_tree_spawn=1 OMPI_MCA_rtc=^hwloc
    on_login "${sweep[@]}" --name=mpirun --launcher=mpirun --hostfile=hostfile && complete mpirun mpirun &&
        on_login "${sweep[@]}" --name=mpi --launcher=mpirun --hostfile=hostfile --allreduce=mpi --gpus=3 &&
        table mpi "[(row['allreduce'], row['status'], row['nodes'], row['overlap'], row['wire']) for row in rows[1:]]
            == [(spec, 'ok', '2+1', 'none', 'f32') for spec in ('ring', 'mpi')]"
}

# Slurm ends a job when one of its nodes goes down.
lost_node() {
    local submit=("${sweep[@]}" --name=lost --launcher=slurm "$gate" --gpus=4 --wait --sbatch-options=--no-requeue)
    rm -f go waiting
    on_login "${submit[@]}" &
    local waiting=$! node
    patiently test -e waiting && patiently grep -qs '"done"' "$results"/lost/jobs/1-nodes-*/outcome.json || return 1
    node=$("${login[@]}" scontrol show hostnames "$("${login[@]}" squeue -h -o '%D %N' | sed -n 's/^2 //p')" | tail -n 1)
    "${login[@]}" scontrol update "nodename=$node" state=drain reason=test # Otherwise it would return at once.
    "${login[@]}" scontrol update "nodename=$node" state=down reason=test
    ! wait "$waiting" && grep -q 'lost a node; its finished rows are kept' out && touch go && on_login "${submit[@]}" &&
        table lost "[row['status'] for row in rows] == ['ok', 'ok'] and '$node' not in ring[4]['hosts']"
}

# refused PATTERN COMMAND...: the command fails, and the sweep prints one line, which matches.
refused() {
    ! on_login "${@:2}" && [[ $(grep -cv '^salloc: \|^sweep: submitted job\|^sweep: waiting' out) -eq 1 ]] && grep -q "^sweep: .*$1" out
}

no_launcher() {
    refused 'nonesuch: not found: ' "${sweep[@]}" '--launcher=nonesuch -n {workers}'
}

too_few_nodes() {
    refused 'needs 8 nodes .* partition all has 4: use ' "${sweep[@]}" --launcher=slurm --gpus=16 && queue_has 0 &&
        refused 'need 4 nodes, but job [0-9]* has 2: allocate more' salloc -N2 "${sweep[@]}" --launcher=slurm
}

# Each host has its own /dev/shm.
not_shared() {
    refused 'not visible on h1 and 3 other nodes: use --out' salloc -N4 --exclusive "${sweep[@]}" --launcher=slurm --results=/dev/shm &&
        refused 'not visible on the nodes: use --out' "${sweep[@]}" --launcher=slurm --results=/dev/shm --gpus=2 --wait
}

# no_large_job NAME: the job on two nodes has left the queue, and never started.
no_large_job() {
    patiently queue_has 0 && compgen -G "$results/$1/jobs/2-nodes-*/job.json" >/dev/null &&
        ! compgen -G "$results/$1/jobs/2-nodes-*/log" >/dev/null
}

held_back() {
    cat >fault <<FAULT
#!/bin/sh
case "\$SLURM_STEP_NUM_TASKS \$*" in
2*" train "*) [ -e "$folder/repaired" ] || { echo 'chorale: a planted fault' >&2; exit 1; } ;;
esac
exec "\$@"
FAULT
    chmod +x fault
    local submit=("${sweep[@]}" --name=held --launcher=slurm "--launcher-options=$folder/fault" "--gpus=2,4,8")
    on_login "${submit[@]}" && no_large_job held && ! on_login "${submit[@]}" && queue_has 0 &&
        grep -q '(4 nodes) did not start, because the job on one node' out &&
        grep -q 'ring on 2 failed: a planted fault: larger jobs' out &&
        touch repaired && on_login "${submit[@]}" --wait && table held "[row['status'] for row in rows] == ['ok'] * 4"
}

# The workers get an adapter that fails the transport's probe, so they fall back to tcp. No cell has two nodes.
slow_network() {
    local submit=(env "LD_LIBRARY_PATH=${program%/*}/tests/limited${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}" LIMITED_ADAPTERS=efa0
                  LIMITED_GARBLES=efa0 CHORALE_DEADLINE=20 "${sweep[@]}" --name=slow --launcher=slurm "--gpus=2,8" --wait)
    ! on_login "${submit[@]}" && grep -q 'the network test on two nodes used a slow fallback' out &&
        grep -q '(4 nodes) did not start, because the job on two nodes' out && queue_has 0 &&
        ! compgen -G "$results/slow/jobs/4-nodes-*/log" >/dev/null
}

# ---- GPUs ----

checks=("${@:2}") nodes=2 gpus=2
[[ ${2-} != --full ]] || checks=("${@:3}") nodes=4 gpus=4
fake=${program%/*}/fake

# The manual's first command, without --gpus-per-node. The fake device computes with plain loops, so the model is small.
# shellcheck disable=SC2016 # the backticks end a block of Markdown
read -ra documented < <(sed -n '/^experiments\/sweep.sh /,/^```/{/^```/q;s/^experiments.sweep.sh//;s/--gpus-per-node=4//;s/\\$//;p}' \
    "$root/docs/cluster.md" | tr '\n' ' ')
chainermn=(env "CHORALE_MODULES=$fake" CHORALE_FAKE=clobber=0 "$program" sweep "${documented[@]}" "--results=$results" --partition=all
           "--data=$folder/imagenet" "--gpus=1..$((nodes * gpus)):x2" --model=cnn --image-size=8 --steps=2 --timing-skip=1 --cell-seconds=0)

# ImageNet as it is downloaded: a tar file of one tar file per class.
make_imagenet() {
    local class i
    rm -rf imagenet classes
    for class in n01 n02; do
        mkdir -p imagenet "classes/$class"
        for ((i = 0; i < 16 * nodes * gpus; i++)); do
            ln -s "$root/tests/stored/81d4c50/data/folder/train/a/1.jpg" "classes/$class/${class}_$i.JPEG"
        done
        (cd "classes/$class" && tar -c --dereference --hard-dereference -f "../$class.tar" -- *.JPEG) || return 1
    done
    tar -C classes -cf imagenet/ILSVRC2012_img_train.tar n01.tar n02.tar
}

# experiment NAME COMMAND...: the command measures all cells. Its second call runs nothing, and reads no image.
experiment() {
    local tar=imagenet/ILSVRC2012_img_train.tar
    make_imagenet && on_login "${@:2}" "--name=$1" && [[ -s $tar.list ]] && cp "$results/$1/runs.csv" before.csv || return 1
    table "$1" "len(rows) == 1 + 2 * ($nodes * $gpus).bit_length()
        and {(row['status'], row['precision'], row['batch'], row['data']) for row in rows} == {('ok', 'f32', '32', 'imagenet')}
        and [(row['kind'], row['nodes'], row['overlap'], row['reason']) for row in rows if row['workers'] == '$((nodes * gpus))']
            == [(kind, '${nodes}x$gpus', 'none', '') for kind in ('schedule', 'external')]" || return 1
    # Zeros of the same size and time would give another checksum, and fail every run.
    head -c "$(stat -c %s $tar)" /dev/zero >zeros && touch -r $tar zeros && cp -p zeros $tar &&
        on_login "${@:2}" "--name=$1" && ! grep -q 'submitted job\|^sweep: \[' out && cmp before.csv "$results/$1/runs.csv"
}

gpus_by_sbatch() {
    experiment gpu-sbatch "${chainermn[@]}" "--gpus-per-node=$gpus" --wait
}

# Slurm spreads a total unevenly, unless it is all GPUs of the nodes.
gpus_in_total() {
    local fewer=()
    [[ $gpus -eq 4 ]] || fewer=("--gpus-per-node=$gpus")
    experiment gpu-total salloc "-N$nodes" "--gpus=$((nodes * 4))" --exclusive "${chainermn[@]}" "${fewer[@]}"
}

gpus_per_node() {
    experiment gpu-node salloc "-N$nodes" "--gpus-per-node=a100:$gpus" --cpus-per-gpu=1 "${chainermn[@]}"
}

# Such an allocation has one core per node.
gpus_by_gres() {
    experiment gpu-gres salloc "-N$nodes" "--gres=gpu:$gpus" "${chainermn[@]}" && grep -q "$gpus workers on a node have 1 core, but" out
}

gpus_unfit() {
    local submit=("${chainermn[@]:2}" --gpus-per-node=2 --gpus=4 --overlap=none --wait)
    make_imagenet && mkdir -p empty || return 1
    refused '--device=cuda: this build has no module' env CHORALE_MODULES=empty "${submit[@]}" --name=none &&
        [[ ! -e $results/none/jobs ]] && queue_has 0 || return 1
    ! on_login env "CHORALE_MODULES=$fake" "${submit[@]}" --name=few --sbatch-options='--gres=gpu:1 -c 2' &&
        grep -q 'a node has fewer GPUs than its 2 workers: ' out && no_large_job few || return 1
    ! on_login env "CHORALE_MODULES=$fake" CHORALE_FAKE=capability=70 "${submit[@]:1}" --name=v100 &&
        grep -q 'a test step on 2 GPUs failed: .* has compute capability 7.0' out && no_large_job v100 || return 1
    # Only the second node lacks a GPU.
    # shellcheck disable=SC2016 # the worker's shell expands these
    printf '#!/bin/sh\n[ "$SLURM_NODEID" = 0 ] || CHORALE_FAKE="$CHORALE_FAKE gpus=1"\nexec "$@"\n' >dead && chmod +x dead
    submit=(salloc -N2 --exclusive --gres=gpu:2 env "CHORALE_MODULES=$fake" "${submit[@]}" "--launcher-options=$folder/dead" --name=dead)
    ! on_login "${submit[@]}" && grep -q 'a node has fewer GPUs than its 2 workers: ' out
}

[[ ${#checks[@]} -gt 0 ]] || checks=(no_launcher too_few_nodes not_shared by_srun by_sbatch by_mpirun held_back slow_network script_and_plug_in
                                     gpus_unfit gpus_by_sbatch gpus_in_total gpus_per_node gpus_by_gres lost_node)
for name in "${checks[@]}"; do
    if [[ $name == gpus_* && ! -r $fake/chorale-external-nccl.so ]]; then
        printf 'skipped: %s: the fake device needs the CUDA toolkit and NCCL\n' "${name//_/ }"
        continue
    fi
    if [[ $name == slow_network && ! -d ${program%/*}/tests/limited ]]; then
        printf 'skipped: slow network: the mock of libfabric is not built\n'
        continue
    fi
    if [[ $name == script_and_plug_in ]] && ! "$root/experiments/python.sh" torch >/dev/null; then
        printf 'skipped: script and plug in: no Python has torch\n'
        continue
    fi
    if [[ $name == by_mpirun ]] && ! has_open_mpi; then
        printf 'skipped: by mpirun: no Open MPI or no module for it (Debian: libopenmpi-dev, libpmix-dev)\n'
        continue
    fi
    check "${name//_/ }" "$name"
    "${login[@]}" scancel --user=root
done

printf '%d passed, %d failed\n' "$passed" "$failed"
[[ $failed -eq 0 ]]
