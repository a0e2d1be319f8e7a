#!/usr/bin/env bash
# advice.sh - checks the advice of chorale plan by running it on emulated hosts.
#
#   experiments/bench/advice.sh [--rates=250Mbit/s,1Gbit/s] [--layouts=4x1,2x2,3x2] [--models=even,top-heavy]
#                               [--buckets=256K,1M] [--steps=7] [--out=FOLDER] [--program=PATH] [--record]
#
# On each rate and layout, chorale calibrate measures the hosts, and chorale plan ranks the ways to train each model.
# Workers with --device=replay then run plan's four leading algorithms, its winner without overlap, and the usual
# algorithms with each of --buckets. The script needs an idle machine, and resumes if restarted.
# Writes platforms, runs.csv and table.md to results/advice/; with --record also docs/results.md.
set -euo pipefail

me=advice.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
rates=250Mbit/s,1Gbit/s layouts=4x1,2x2,3x2 models=even,top-heavy buckets=256K,1M steps=7 out=$root/results/advice
read_options "rates= layouts= models= buckets= steps= out= program= record" "$@"
[[ $layouts =~ ^[1-9][0-9]?x[1-9](,[1-9][0-9]?x[1-9])*$ ]] || die "--layouts=$layouts: use hosts x workers, as in 4x1,2x2" 2
[[ $steps =~ ^[1-9][0-9]{0,3}$ ]] || die "--steps=$steps: use one number from 1 to 9999" 2
need_program
describe
"$("$experiments/python.sh")" -B "$experiments/bench/advice.py" --program="$program" --out="$out" --rates="$rates" \
    --layouts="$layouts" --models="$models" --buckets="$buckets" --steps="$steps"
publish advice "$out/table.md" "Emulated ${started%T*} at commit $commit on $machine, by"
