#!/usr/bin/env bash
# sweep.sh - runs experiments/setup.sh, then `chorale sweep`, which compares algorithms over worker counts. Writes
# results/NAME/{runs.csv,verdict.json,efficiency.png,report.html} in the checkout. Run it again to resume. See docs/sweep.md.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
program=$root/build/release/chorale
python=${PYTHON:-python3}
results=--results=$root/results
sweep=("$python" "$root/python/chorale/_start.py" sweep "$results") # This needs no program yet.

setup=true
for argument in "$@"; do
    case $argument in
    --) break ;;
    --no-setup) setup=false ;;
    --help | --help=* | -h | --check-options) ! command -v "$python" >/dev/null || exec "${sweep[@]}" "$@" ;;
    esac
done

if $setup; then
    # Check the options before the slow set-up, if Python is installed already.
    ! command -v "$python" >/dev/null || "${sweep[@]}" --check-options "$@"
    # The last --device counts. A dry run needs no CUDA.
    needs=(--cuda-if-gpu)
    [[ ! " ${*,,}" =~ .*\ --device[=\ ]([a-z]*) || ${BASH_REMATCH[1]} == cpu || " $* " == *' --dry-run '* ]] || needs=(--cuda)
    "$root/experiments/setup.sh" "${needs[@]}"
fi
[[ -x $program ]] || { echo "sweep.sh: $program is missing: run experiments/setup.sh" >&2; exit 1; }
exec "$program" sweep "$results" "$@"
