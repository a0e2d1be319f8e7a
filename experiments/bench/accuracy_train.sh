#!/usr/bin/env bash
# accuracy_train.sh - compares top-1 accuracy with PyTorch's, for the same recipe and several seeds.
#
#   experiments/bench/accuracy_train.sh [--seeds=3] [--data=FOLDER] [--epochs=N] [--threads=1] [--out=FOLDER]
#                                       [--program=PATH] [--record]
#
# Trains the recipe fashion-cnn. With --data=FOLDER (WebDataset shards of 32 x 32 pixels) it also trains cifar-resnet18.
# Each finished run is appended to OUT/accuracy.csv (default results/accuracy) and is not repeated later.
# --record writes the table into docs/results.md.
# Exits with 1 if the means differ by more than one point, and with 77 without PyTorch.
set -euo pipefail

me=accuracy_train.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
python=$("$root/experiments/python.sh" torch torchvision || true)
seeds=3 data='' epochs='' threads=1 out=$root/results/accuracy program=${CHORALE_PROGRAM-}
read_options "seeds= data= epochs= threads= out= program= record" "$@"
need_numbers --seeds "$seeds" 3
need_program
describe
"$python" -c 'import torch, torchvision' 2>/dev/null || {
    printf 'accuracy_train.sh: skipped: no PyTorch (Debian: python3-torch, python3-torchvision)\n'
    exit 77
}
mkdir -p "$out"
rows=$out/accuracy.csv
[[ -f $rows ]] || printf 'recipe,by,seed,epochs,top1,seconds\n' >"$rows"

# run RECIPE BY SEED [DATA]
run() {
    local recipe=$1 by=$2 seed=$3 folder=${4-} began=$SECONDS top1 work
    local file=$root/experiments/recipes/$recipe.txt
    ! grep -q "^$recipe,$by,$seed,$epochs," "$rows" || return 0
    if [[ $by == chorale ]]; then
        work=$(mktemp -d)
        "$program" train -n 1 --recipe="$file" --seed="$seed" --threads="$threads" --eval=end --out="$work/run" --json \
            ${epochs:+--epochs=$epochs} ${folder:+--data=$folder} >"$work/json"
        top1=$("$python" -c 'import json, sys; print(json.load(sys.stdin)["top1"])' <"$work/json")
        rm -rf "$work"
    else
        top1=$("$python" "$root/experiments/bench/torch_train.py" --recipe="$file" --seed="$seed" --threads="$threads" \
            ${epochs:+--epochs=$epochs} ${folder:+--data=$folder} |
            "$python" -c 'import json, sys; print(json.load(sys.stdin)["top1"])')
    fi
    printf '%s,%s,%s,%s,%s,%s\n' "$recipe" "$by" "$seed" "$epochs" "$top1" $((SECONDS - began)) | tee -a "$rows"
}

for ((seed = 1; seed <= seeds; seed++)); do
    for by in chorale pytorch; do
        run fashion-cnn "$by" "$seed"
        [[ -z $data ]] || run cifar-resnet18 "$by" "$seed" "$data"
    done
done
"$python" - "$rows" "$epochs" >"$out/top1.md" <<'PYTHON'
import csv
import statistics
import sys

runs = {}
with open(sys.argv[1], newline="") as file:
    for row in csv.DictReader(file):
        if row["epochs"] == sys.argv[2]:
            runs.setdefault(row["recipe"], {}).setdefault(row["by"], []).append(100 * float(row["top1"]))
print("| recipe | seeds | chorale, top-1 % | PyTorch, top-1 % | difference |\n| --- | ---: | ---: | ---: | ---: |")
for recipe, sides in runs.items():
    if len(sides) == 2:
        ours, theirs = sides["chorale"], sides["pytorch"]
        cells = [f"{statistics.mean(v):.2f}" + (f" ± {statistics.stdev(v):.2f}" if len(v) > 1 else "") for v in (ours, theirs)]
        difference = statistics.mean(ours) - statistics.mean(theirs)
        bold = "**" * (abs(difference) > 1)
        print(f"| {recipe} | {len(ours)} | {' | '.join(cells)} | {bold}{difference:+.2f}{bold} |")
PYTHON
publish accuracy "$out/top1.md"
! grep -qF '**' "$out/top1.md" || die "the means differ by more than one point"
