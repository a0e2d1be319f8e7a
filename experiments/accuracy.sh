#!/usr/bin/env bash
# accuracy.sh - measures the simulator's error on this machine.
#
#   experiments/accuracy.sh [--workers=2] [--allreduce=SPECS] [--transport=shm] [--iters=50] [--program=PATH] [--record]
#
# Fits a platform to every second vector size, and compares predictions with measurements at the other sizes.
# Writes results/accuracy/{measured.json,fit.json,platform.txt,table.md}; with --record also docs/results.md.
set -euo pipefail

me=accuracy.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
python=${PYTHON:-python3}
workers=2 allreduce="ring rd rhd binomial naive" transport=shm iters=50
read_options "workers= allreduce= transport= iters= program= record" "$@"
need_program
describe
folder=$root/results/accuracy
mkdir -p "$folder"

"$program" bench -n "$workers" --allreduce="$allreduce" --transport="$transport" --sizes=1K..64M:x2 --in-place=only \
    --iters="$iters" --check --json >"$folder/measured.json.part"
mv "$folder/measured.json.part" "$folder/measured.json"

"$python" - "$folder" "$program" "$workers" "$transport" <<'PYTHON'
import json, os, statistics, subprocess, sys

folder, program, workers, transport = sys.argv[1:]
platform = os.path.join(folder, "platform.txt")


def write(name, text):
    with open(os.path.join(folder, name), "w", encoding="utf-8") as file:
        file.write(text)


def simulated_us(row):
    command = [program, "sim", "allreduce", "--allreduce=" + row["allreduce"], "-n", workers, "--platform=" + platform,
               f"--bytes={row['bytes']}", f"--nodes=1x{workers}", "--json"]
    return json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout)["time_us"]


rows = [row for row in json.load(open(os.path.join(folder, "measured.json"), encoding="utf-8"))["rows"] if row["time_us"]]
sizes = sorted({row["bytes"] for row in rows})
held_out = set(sizes[1::2])  # every second size, of the same run
write("fit.json", json.dumps({"rows": [row for row in rows if row["bytes"] not in held_out]}))
subprocess.run([program, "calibrate", f"--from={folder}/fit.json", f"--out={platform}", f"--name={transport}"], check=True)

names = list(dict.fromkeys(row["allreduce"] for row in rows))
error = {(row["allreduce"], row["bytes"]): simulated_us(row) / row["time_us"] - 1 for row in rows if row["bytes"] in held_out}
table = [f"Simulated / measured - 1, {workers} workers, {transport}, at sizes that the platform was not fitted to:", "",
         "| bytes | " + " | ".join(names) + " |", "|---:|" + "---:|" * len(names)]
for size in sorted(held_out):
    table.append(f"| {size} | " + " | ".join(f"{error[name, size]:+.0%}" for name in names) + " |")
spread = sorted(abs(value) for value in error.values())
fitted = [line.strip() for line in open(platform, encoding="utf-8") if line.startswith(("link intra", "reduce"))]
table += ["", f"Median error {statistics.median(spread):.0%}, 95th percentile {spread[int(len(spread) * 0.95) - 1]:.0%}, "
          f"{len(spread)} points. Fitted, besides the pieces: {'; '.join(fitted)}."]
write("table.md", "\n".join(table) + "\n")
PYTHON
publish simulator "$folder/table.md"
