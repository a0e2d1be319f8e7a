#!/usr/bin/env bash
# time.sh - compares training methods by accuracy against simulated time, on three networks and with a straggler.
#
#   experiments/studies/time.sh [--workers=64] [--steps=300] [--seeds=3] [--only=NAME,...] [--out=FOLDER]
#                               [--program=PATH] [--record]
#
# The tiny lenet learns Fashion-MNIST, while the simulator times ResNet-50 on P100 GPUs. Every method gets three tuning
# trials on a seed of its own; time_to_accuracy.py lists them. The study takes about 7 minutes on 2 cores, and resumes if
# restarted. It writes table.md, runs.csv and time.png to results/time/.
# --record copies the table into docs/results.md and the figure into plots/.
set -euo pipefail

me=time.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
workers=64 steps=300 seeds=3 only='' out=$root/results/time
read_options "workers= steps= seeds= only= out= program= record" "$@"
run_study time_to_accuracy.py
publish time "$out/table.md" "Simulated ${started%T*} at commit $commit on $machine, by"
[[ -z $record ]] || cp "$out/time.png" "$root/plots/time.png"
note "the figure is $out/time.png"
