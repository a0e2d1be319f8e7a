#!/usr/bin/env bash
# asynchronous.sh - shows how deaths, and outer momentum without synchronisation, affect accuracy.
#
#   experiments/studies/asynchronous.sh [--workers=16] [--steps=300] [--seeds=3] [--only=deaths|momentum]
#                                       [--out=FOLDER] [--program=PATH] [--record]
#
# The workers train the tiny lenet on Fashion-MNIST in one process, and time is simulated.
#   deaths     Three workers die and two of them return, with AD-PSGD and with quorum DiLoCo.
#   momentum   Four unequal workers run DiLoCo together, each alone, or with the delayed update of arXiv:2401.09135.
# The study takes under 2 minutes on 2 cores. It writes table.md to results/asynchronous/.
# --record copies the tables into docs/results.md.
set -euo pipefail

me=asynchronous.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
workers=16 steps=300 seeds=3 only='' out=$root/results/asynchronous
read_options "workers= steps= seeds= only= out= program= record" "$@"
run_study asynchronous.py
publish asynchronous "$out/table.md" "Trained in simulated time ${started%T*} at commit $commit, by"
