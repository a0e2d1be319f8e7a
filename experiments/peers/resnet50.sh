#!/usr/bin/env bash
# resnet50.sh - times ResNet-50 training: chorale beside a tuned PyTorch, in alternating runs.
#
#   --device=cuda|cpu  bf16 on a GPU, or f32 on the processor (default cuda)
#   --rounds=N         repetitions; each round starts with another system (default 5; cpu: 3)
#   --cases=LIST       pixels:batch[:workers]:threads (default 224:64:1,224:256:1;
#                      cpu: 64:16:1,64:16:2,64:16:2:1,224:8:1,224:8:2)
#   --steps=N          steps per run; the first 20 are not timed (default 120; cpu: 12, with 2 not timed)
#   --python=PATH      Python with torch and torchvision (default: the first on PATH; cpu: installs Debian's)
#   --variants=LIST    PyTorch's variants: nchw, nhwc, and compiled, which is nhwc under torch.compile
#                      (default nhwc,compiled; cpu: nchw,nhwc)
#   --program=PATH     chorale to measure (default: builds build/release/chorale)
#   --record           write the table into docs/results.md
#
# The ratio refers to PyTorch's fastest variant. To measure the newest PyTorch:
#   python3 -m venv build/torch && build/torch/bin/pip install torch torchvision    # --python=build/torch/bin/python
# Writes every row to results/peers/train-DEVICE-DATE.csv and medians to results/peers/train-DEVICE.md.
# For cuda, resnet50-DATE.csv and resnet50.md are copies of the two.
set -euo pipefail

me=resnet50.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"

torch=$root/experiments/bench/torch_train.py
device=cuda rounds='' cases='' steps='' python='' variants='' ceilings=() packages=(python3 dataset-fashion-mnist)
read_options "device= rounds= cases= steps= python= variants= program= record" "$@"
case $device in
cuda)
    : "${rounds:=5}" "${cases:=224:64:1,224:256:1}" "${steps:=120}" "${variants:=nhwc,compiled}"
    skip=20 precision=bf16
    ;;
cpu)
    [[ $python ]] || packages+=(python3-torch python3-torchvision libopenblas0-openmp) # The reference BLAS is far slower.
    : "${rounds:=3}" "${cases:=64:16:1,64:16:2,64:16:2:1,224:8:1,224:8:2}" "${steps:=12}"
    : "${variants:=nchw,nhwc}"
    skip=2 precision=f32
    ;;
*) die "--device=$device: use cuda or cpu" 2 ;;
esac
[[ $rounds =~ ^[1-9][0-9]{0,3}$ ]] || die "--rounds=$rounds: use a number from 1 to 9999" 2
[[ $steps =~ ^[1-9][0-9]{0,5}$ && $steps -gt $skip ]] || die "--steps=$steps: use a number above $skip" 2
one='[1-9][0-9]{0,4}(:[1-9][0-9]{0,4}){2,3}'
[[ $cases =~ ^$one(,$one)*$ ]] || die "--cases=$cases: use pixels:batch[:workers]:threads, as in 224:64:1" 2
one='(nchw|nhwc|compiled)'
[[ $variants =~ ^$one(,$one)*$ ]] || die "--variants=$variants: use nchw, nhwc or compiled, as in nhwc,compiled" 2
systems=(chorale)
for one in "PyTorch, NCHW" "PyTorch, NHWC" "PyTorch, compiled"; do
    variant=${one##* }
    [[ $variants != *"${variant,,}"* ]] || systems+=("$one")
done

make_folders
if [[ $python ]]; then # Only the data set may be missing, and chorale data fetch also supplies that.
    (install_packages "${packages[@]}") 2>>"$log" || true
else
    install_packages "${packages[@]}"
fi
: "${python:=$("$root/experiments/python.sh" torch torchvision || true)}"
need_program
describe
torch_version=$("$python" -c 'import torch, torchvision; print(torch.__version__)' 2>>"$log") ||
    die "$python needs torch and torchvision: $(tail -n 1 "$log")"
if [[ $device == cuda ]]; then
    "$python" "$torch" --ceilings >"$build/ceilings.csv" 2>>"$log" || die "cannot measure the GPU: $(tail -n 1 "$log")"
    machine="$(sed -n '2s/,.*//p' "$build/ceilings.csv"), $machine"
    ceilings=("--ceilings=$build/ceilings.csv")
fi
rows=$results/train-$device-$started.csv

# run SYSTEM: prints images/s of the current case as CSV. On the processor, a run gets one core per thread.
run() {
    local start=(timeout --foreground --kill-after=10 3600)
    local options=(--device="$device" --image-size="$pixels" --batch="$batch" --workers="$workers" --threads="$threads"
                   --steps="$steps")
    [[ $device == cuda ]] || start+=(taskset -c "$("$python" -c "import os
print(*sorted(os.sched_getaffinity(0))[:$workers * $threads], sep=',')")")
    case $1 in
    chorale)
        rm -rf "$build/train"
        "${start[@]}" "$program" train --allreduce=ring --model=resnet50 "${options[@]}" --timing-skip="$skip" \
            --precision="$precision" --eval=never --checkpoint=never --json --out="$build/train" |
            "$python" -c 'import json, sys
summary = json.load(sys.stdin)
library = summary["versions"]["backend"].split(",")[0]
print("images_per_s,bytes_moved_per_step,version")
print(summary["images_per_s"], summary.get("bytes_moved_per_step") or "", f"{sys.argv[1]} with {library}", sep=",")' "$version"
        return
        ;;
    *NHWC) options+=(--channels-last) ;;
    *compiled) options+=(--channels-last --compile) ;;
    esac
    # chorale's tensors are in huge pages, so PyTorch's malloc gets them too (glibc 2.35 and later).
    "${start[@]}" env "${keep_freed_memory[@]}" GLIBC_TUNABLES=glibc.malloc.hugetlb=1 OMP_NUM_THREADS="$threads" \
        "$python" "$torch" --speed --skip="$skip" "${options[@]}"
}

warn_when_busy
for ((round = 1; round <= rounds; round++)); do
    for one in ${cases//,/ }; do
        IFS=: read -r pixels batch workers threads <<<"$one"
        [[ $threads ]] || threads=$workers workers=1
        note "round $round of $rounds, $pixels pixels, batch $batch, $workers workers, $threads threads"
        for ((k = 0; k < ${#systems[@]}; k++)); do
            system=${systems[(k + round - 1) % ${#systems[@]}]} version="PyTorch $torch_version" code=0
            [[ $system != chorale ]] || version="chorale $commit"
            run "$system" >"$build/rows.csv" 2>>"$log" </dev/null || code=$?
            add_rows "$code" round="$round" system="$system" image_size="$pixels" batch="$batch" workers="$workers" \
                threads="$threads" steps="$steps" precision="$precision" version="$version"
        done
    done
done
table=$results/train-$device.md
"${PYTHON:-python3}" "$peers/table.py" training "$rows" "${ceilings[@]}" >"$table" || failures=$((failures > 0 ? failures : 1))
if [[ $device == cuda ]]; then
    cp "$rows" "$results/resnet50-$started.csv"
    cp "$table" "$results/resnet50.md"
fi
note "rows: $rows, table: $table"
publish "train-$device" "$table"
