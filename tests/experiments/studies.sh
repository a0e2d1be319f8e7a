#!/usr/bin/env bash
# Runs the training studies at a tiny size, and checks their tables against their runs.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
experiments/studies/methods.sh --program=build/release/chorale --out="$folder" --workers=2 --steps=40 --seeds=1 \
    --only=local
for study in time asynchronous links; do
    mkdir "$folder/$study"
    ln -s ../fashion-mnist.pack "$folder/$study/"
done
experiments/studies/time.sh --program=build/release/chorale --out="$folder/time" --workers=2 --steps=2 --seeds=1 \
    --only=synchronous,quorum-diloco
experiments/studies/asynchronous.sh --program=build/release/chorale --out="$folder/asynchronous" --workers=5 --steps=30 --seeds=1
experiments/run.sh three_links --program=build/release/chorale --out="$folder/links" --budget=0.08s --seeds=1 --tune=none
"$(experiments/python.sh matplotlib)" -B tests/experiments/studies.py "$folder"
