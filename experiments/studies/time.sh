#!/usr/bin/env bash
# time.sh - compares training methods by accuracy against simulated time, on three networks and with a straggler.
#
#   experiments/studies/time.sh [--workers=64] [--steps=300] [--seeds=3] [--only=NAME,...] [--out=FOLDER]
#                               [--program=PATH] [--record]
#
# The tiny lenet learns Fashion-MNIST, while the simulator times ResNet-50 on P100 GPUs. On each network, every method
# gets the exact schedule and bucket that the simulator finds fastest. Its rate and momentum are tuned on a seed of their
# own. Synchronous training always runs, because it sets the second target. time_to_accuracy.py lists the methods.
# The study resumes if restarted; docs/results.md has its cost. It writes table.md, runs.csv, time.png and the one-row
# figure time-short.png to results/time/.
# --record copies the tables into docs/results.md and the figures into plots/.
set -euo pipefail

me=time.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
workers=64 steps=300 seeds=3 only='' out=$root/results/time
read_options "workers= steps= seeds= only= out= program= record" "$@"
run_study time_to_accuracy.py
publish time "$out/table.md" "Simulated ${started%T*} at commit $commit on $machine, by"
[[ -z $record ]] || cp "$out/time.png" "$out/time-short.png" "$root/plots/"
note "the figure is $out/time.png"
