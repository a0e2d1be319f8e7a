#!/usr/bin/env bash
# ddp.sh - times a DDP step of two workers on Gloo and on chorale: on one host, and between two emulated hosts.
#
#   --links=LIST     "host" for one host, or the rate of a link, which needs root (default host,10gbit,1gbit)
#   --rounds=N       repetitions; the backends alternate, and each round starts with the other one (default 15)
#   --steps=N        steps per backend and round (default 3)
#   --python=PATH    Python with torch (default: the one that experiments/python.sh finds)
#   --program=PATH   chorale, beside the libchorale to measure (default: builds build/release/chorale)
#   --record         write the table into docs/results.md
set -euo pipefail

me=ddp.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"

links=host,10gbit,1gbit rounds=15 steps=3 python=''
read_options "links= rounds= steps= python= program= record" "$@"
[[ $rounds =~ ^[1-9][0-9]{0,3}$ && $steps =~ ^[1-9][0-9]{0,3}$ ]] || die "--rounds and --steps: use a number from 1 to 9999" 2
[[ $links =~ ^[^,]+(,[^,]+)*$ ]] || die "--links=$links: use a list such as host,1gbit" 2
make_folders
: "${python:=$("$root/experiments/python.sh" torch || true)}"
version=$("$python" -c 'from importlib.metadata import version; print(version("torch"))' 2>>"$log") ||
    die "$python has no torch: install it, or pass --python" 2
need_program
describe
warn_when_busy

{
    echo "PyTorch $version. Times are ms per step: medians of $rounds rounds of $steps steps (smallest..largest)."
    echo
    echo "| workers | Gloo | chorale | chorale ÷ Gloo |"
    echo "| --- | ---: | ---: | ---: |"
} >"$results/ddp.md"
for link in ${links//,/ }; do
    if [[ $link == host ]]; then
        title="on one host" launcher=("$program" run -n 2 -- env GLOO_SOCKET_IFNAME=lo)
    else
        title="on two emulated hosts, $link"
        launcher=("$root/experiments/hosts.sh" once 2 --rate="$link" -- env GLOO_SOCKET_IFNAME=eth0)
    fi
    "${launcher[@]}" env "${keep_freed_memory[@]}" PYTHONPATH="$root/python" \
        CHORALE_LIBRARY="${program%/*}/libchorale.so.0" "$python" -B "$peers/torch_ddp.py" --rounds="$rounds" \
        --steps="$steps" --title="$title" 2>>"$log" </dev/null | grep -o '| .*|$' >>"$results/ddp.md" ||
        die "the run $title failed: see the end of $log"
done
publish ddp "$results/ddp.md"
