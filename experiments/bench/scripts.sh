#!/usr/bin/env bash
# scripts.sh - compares the step times of chorale.simulate with those of the same DDP script on four emulated hosts.
#
#   experiments/bench/scripts.sh [--rates=200mbit,600mbit] [--methods="SPEC SPEC ..."] [--program=PATH] [--record]
#
# `chorale calibrate` fits each network, and chorale.simulate measures the pass itself. The script is pytorch/paced.py.
# PYTHON selects the interpreter, and thus the torch. --record writes the table into docs/results.md.
set -euo pipefail

me=scripts.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
rates=200mbit,600mbit methods="synchronous gossip diloco:period=5"
read_options "rates= methods= program= record" "$@"
need_program
describe
warn_when_busy
python=$("$experiments/python.sh" torch) || die "no python3 has torch: install python3-torch, or set PYTHON"
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
export PYTHONPATH=$root/python CHORALE_LIBRARY=${program%/*}/libchorale.so.0 OMP_NUM_THREADS=1
read -ra specs <<<"$methods"
script=$experiments/pytorch/paced.py platforms=()

# on_hosts RATE COMMAND...: gloo cannot resolve the hosts' names, so it gets their interface.
on_hosts() {
    GLOO_SOCKET_IFNAME=eth0 "$experiments/hosts.sh" once 4 --rate="$1" -- "${@:2}" >"$folder/output" 2>&1 ||
        die "$2 failed on the emulated hosts: $(tail -n 3 "$folder/output")"
}

for rate in ${rates//,/ }; do
    platforms+=("--platform=$folder/$rate.txt")
    on_hosts "$rate" "$program" calibrate --largest=4M --out="$folder/$rate.txt"
    for spec in "${specs[@]}"; do
        on_hosts "$rate" "$python" -m chorale.launch --method="$spec" "$script"
        printf '%s %s %s\n' "$rate" "$spec" "$(sed -n 's/^seconds per step: //p' "$folder/output")" >>"$folder/measured"
    done
done
"$python" -m chorale.simulate -n 4 "${specs[@]/#/--method=}" "${platforms[@]}" --csv="$folder/simulated.csv" "$script" \
    >"$folder/output" 2>&1 || die "chorale.simulate failed: $(tail -n 3 "$folder/output")"

"$python" - "$folder" >"$folder/table.md" <<'PY'
import csv, sys

folder = sys.argv[1]
rows = list(csv.DictReader(open(f"{folder}/simulated.csv")))
ends = {(row["platform"], row["method"], row["step"]): float(row["simulated_s"]) for row in rows}
print(f"The simulator measured a pass of {1e3 * float(rows[0]['pass_s']):.0f} ms.\n")
print("| link | method | emulated step, ms | simulated step, ms | error, % |\n| --- | --- | ---: | ---: | ---: |")
for rate, spec, seconds in map(str.split, open(f"{folder}/measured")):
    key, emulated = (f"{folder}/{rate}.txt", spec), float(seconds)
    simulated = (ends[(*key, "25")] - ends[(*key, "5")]) / 20
    print(f"| {rate} | `{spec}` | {1e3 * emulated:.1f} | {1e3 * simulated:.1f} | {100 * (simulated / emulated - 1):+.1f} |")
PY
publish scripts "$folder/table.md"
