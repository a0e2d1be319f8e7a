#!/usr/bin/env bash
# timing_programs.sh BUILD: runs PyTorch's side of the comparison of ResNet-50's speed, at a tiny size.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

python=$("$root/experiments/python.sh" torch torchvision) || skip "install python3-torch and python3-torchvision"
for workers in 1 2; do
    shows '^[0-9.]*[1-9]' "$python" "$root/experiments/bench/torch_train.py" --speed --image-size=32 --batch=2 \
        --steps=2 --skip=1 --workers=$workers
done
shows '^[0-9.]*[1-9]' "$python" "$root/experiments/bench/torch_train.py" --speed --image-size=32 --batch=2 \
    --steps=2 --skip=1 --workers=2 --fp16-hook
