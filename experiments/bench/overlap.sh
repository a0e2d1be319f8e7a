#!/usr/bin/env bash
# overlap.sh - measures the gain of exchanging during backward: ResNet-50, 64 pixels, batch 16, 1 thread per worker.
#
#   experiments/bench/overlap.sh [--record] [ROUNDS [STEPS [WORKERS]]]      default: 5 rounds, 8 steps, 2 workers
#
# Efficiency refers to 1 worker in the same round. `none` exchanges nothing and shows the ceiling. Prints medians.
# The variables ALLREDUCE (default ring), BUCKET and CHORALE (the program) change the runs.
# --record writes the table into docs/results.md.
set -euo pipefail

me=overlap.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
[[ ${1-} != -* ]] || { read_options record "$1" && shift; }
rounds=${1:-5} steps=${2:-8} workers=${3:-2}
program=${CHORALE-} allreduce=${ALLREDUCE:-ring} bucket=${BUCKET:+--bucket=$BUCKET}
need_program
describe
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

run() { # NAME WORKERS OPTIONS...
    local name=$1 count=$2
    shift 2
    "$program" train -n "$count" --model=resnet50 --image-size=64 --batch=16 --threads=1 --data=synthetic --steps="$steps" \
        --eval=never --checkpoint=never --out="$folder/$name-$round" --json "$@" >"$folder/$name-$round.json"
}

for ((round = 1; round <= rounds; round++)); do
    run single 1 --allreduce=none
    run ceiling "$workers" --allreduce=none
    run whole "$workers" --allreduce="$allreduce" --overlap=none --bucket=all
    run buckets "$workers" --allreduce="$allreduce" --overlap=none ${bucket:---bucket=4M}
    run overlap "$workers" --allreduce="$allreduce" --overlap=bucket $bucket
done

"${PYTHON:-python3}" - "$folder" "$rounds" "$workers" "$allreduce" >"$folder/table.md" <<'PY'
import json, statistics, sys

folder, rounds, workers, allreduce = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
CASES = {
    "single": "1 worker",
    "ceiling": "none: no exchange",
    "whole": f"{allreduce}, all at once after backward",
    "buckets": f"{allreduce}, buckets after backward",
    "overlap": f"{allreduce}, buckets during backward",
}


def load(name):
    return [json.load(open(f"{folder}/{name}-{k + 1}.json")) for k in range(rounds)]


single = [1e3 * run["global_batch"] / run["step_ms_p50"] for run in load("single")]
print("| run | images/s | efficiency | step, ms | compute, ms | in flight, ms | exposed, ms |\n| --- |" + " ---: |" * 6)
for name, words in CASES.items():
    runs = load(name)
    speed = [1e3 * run["global_batch"] / run["step_ms_p50"] for run in runs]
    share = [a / b / runs[0]["workers"] for a, b in zip(speed, single)]
    times = [statistics.median(run[key] for run in runs) for key in ("step_ms_p50", "compute_ms", "comm_ms", "exposed_ms")]
    print(f"| {words} | {statistics.median(speed):.1f} | {statistics.median(share):.2f} ({min(share):.2f}..{max(share):.2f}) |",
          *(f"{value:.1f} |" for value in times))
PY
publish overlap "$folder/table.md"
