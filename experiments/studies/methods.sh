#!/usr/bin/env bash
# methods.sh - compares training methods by accuracy against bytes sent, with equal and with skewed data.
#
#   experiments/studies/methods.sh [--workers=8] [--steps=600] [--seeds=3] [--only=NAME,...] [--out=FOLDER]
#                                  [--program=PATH] [--record]
#
# Real workers train the tiny lenet on Fashion-MNIST. Each method's rate and momentum are tuned on a seed of their own.
# methods.py lists the methods. The study resumes if restarted; docs/results.md has its cost.
# It writes table.md, runs.csv and methods.png to results/methods/.
# --record copies the table into docs/results.md and the figure into plots/.
set -euo pipefail

me=methods.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
workers=8 steps=600 seeds=3 only='' out=$root/results/methods
read_options "workers= steps= seeds= only= out= program= record" "$@"
run_study methods.py
publish methods "$out/table.md"
[[ -z $record ]] || cp "$out/methods.png" "$root/plots/methods.png"
note "the figure is $out/methods.png"
