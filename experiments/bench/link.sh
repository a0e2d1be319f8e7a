#!/usr/bin/env bash
# link.sh - measures the share of a slow link that a ring allreduce of 16 MiB reaches, beside plain sockets. Needs root.
#
#   experiments/bench/link.sh [--rate=1gbit] [--mtu=1500] [--rounds=5] [--program=PATH] [--record] [BENCH OPTION...]
#
# Makes two hosts with experiments/hosts.sh and prints MB/s per direction. --record writes docs/results.md.
# A frame of 1514 bytes carries 1448 bytes of payload, so the limit is 95.6 % of the rate.
set -euo pipefail

me=link.sh
# shellcheck source=experiments/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/../common.sh"
hosts=$root/experiments/hosts.sh
rate=1gbit mtu=1500 rounds=5 options=()
for argument in "$@"; do
    case $argument in
    --rate=* | --mtu=* | --rounds=* | --program=* | --record | --help | -h) read_options "rate= mtu= rounds= program= record" "$argument" ;;
    *) options+=("$argument") ;;
    esac
done
need_numbers --rounds "$rounds" 5
make_folders
need_program
if [[ ! $rate =~ ^[1-9][0-9]*[kmg]?bit$ ]]; then
    rate=$("$program" parse rate "$rate")bit
fi
describe

set_name=link-$$
"$hosts" up 2 --set="$set_name" --rate="$rate" --mtu="$mtu"
trap '"$hosts" down --set="$set_name"' EXIT

# Each worker sends to and receives from the other for 2 s; rank 0 prints the MB/s that it received.
stream() {
    "$hosts" run --set="$set_name" -- "${PYTHON:-python3}" -c '
import os, socket, threading, time
rank, port = int(os.environ["RANK"]), int(os.environ["MASTER_PORT"])
if rank == 0:
    with socket.create_server((os.environ["MASTER_ADDR"], port)) as server:
        link, _ = server.accept()
else:
    while True:
        try:
            link = socket.create_connection((os.environ["MASTER_ADDR"], port))
            break
        except ConnectionRefusedError:
            time.sleep(0.05)
def send():
    piece, until = bytes(1 << 20), time.monotonic() + 2.2
    while time.monotonic() < until:
        link.sendall(piece)
    link.shutdown(socket.SHUT_WR)
sender = threading.Thread(target=send)
sender.start()
place, got, began, ended = bytearray(1 << 20), 0, None, None
while n := link.recv_into(place):
    now = time.monotonic()
    if began is None:
        start = began = now
    elif now - start >= 0.2:          # The initial burst is over.
        if began == start:
            began, got = now, 0
            continue
        got, ended = got + n, now
sender.join()
if rank == 0:
    print(got / (ended - began) / 1e6)'
}

ring() {
    "$hosts" run --set="$set_name" -- "$program" bench --allreduce=ring --sizes=16M..16M --iters=8 -w 2 --in-place=only --json \
        "${options[@]}" | "${PYTHON:-python3}" -c 'import json, sys; print(json.load(sys.stdin)["rows"][0]["busbw"] * 1e3)'
}

streams=() rings=()
for ((i = 1; i <= rounds; i++)); do
    streams+=("$(stream)")
    rings+=("$(ring)")
    printf 'round %d: stream %.1f MB/s, ring %.1f MB/s\n' "$i" "${streams[-1]}" "${rings[-1]}"
done
"${PYTHON:-python3}" - "$rate" "${streams[*]}" "${rings[*]}" >"$results/link.md" <<'PYTHON'
import re, statistics, sys
number, unit = re.fullmatch(r"([0-9.]+)([kmg]?)bit", sys.argv[1]).groups()
line = float(number) * {"": 1, "k": 1e3, "m": 1e6, "g": 1e9}[unit] / 8e6
for name, text in ("stream", sys.argv[2]), ("ring", sys.argv[3]):
    values = list(map(float, text.split()))
    median = statistics.median(values)
    print(f"- {name}: median {median:.1f} MB/s ({min(values):.1f}..{max(values):.1f}), {100 * median / line:.1f} % of {line:g} MB/s")
PYTHON
publish link "$results/link.md"
