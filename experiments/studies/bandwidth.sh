#!/usr/bin/env bash
# bandwidth.sh - simulates the bandwidth that training methods need for 50, 80, 90, 95 and 99 % compute utilisation.
#
#   experiments/studies/bandwidth.sh [--models=1B,10B,100B] [--workers=8] [--program=PATH] [--record]
#
# The first table repeats table 4 of the Streaming DiLoCo paper. The second explains the deviations by a closed form.
# The third adds gossip and NoLoCo, on --workers workers. The last compares simulated DiLoCo with measurements.
# Writes profiles, platforms and table.md to results/bandwidth/; with --record also docs/results.md.
set -euo pipefail

me=bandwidth.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
models=1B,10B,100B workers=8
read_options "models= workers= program= record" "$@"
[[ $models =~ ^10{0,2}B(,10{0,2}B)*$ ]] || die "--models=$models: unknown model: use some of 1B,10B,100B" 2
[[ $workers =~ ^([2-9]|[1-9][0-9]{1,3})$ ]] || die "--workers=$workers: use one number from 2 to 9999" 2
need_program
describe
folder=$root/results/bandwidth
mkdir -p "$folder"
"$("$experiments/python.sh")" "$experiments/studies/bandwidth.py" "$folder" "$program" "$models" "$workers"
publish bandwidth "$folder/table.md" "Simulated ${started%T*} at commit $commit, by"
