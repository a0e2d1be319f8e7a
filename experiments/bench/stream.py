"""Two workers stream to each other over plain sockets for 2 s. link.py runs this.

Rank 0 prints the MB/s that it received.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from typing import NamedTuple

SETTLE_S = 0.2  # The initial burst is not measured.
MEASURE_S = 2.0
TIMEOUT_S = 60.0
RETRY_S = 0.05
BUFFER_BYTES = 1 << 20


class Arrival(NamedTuple):
    time_s: float
    size: int


def connect(rank: int, address: tuple[str, int]) -> socket.socket:
    """Rank 0 listens. The other rank may start first, so it retries."""
    if rank == 0:
        with socket.create_server(address) as server:
            connection, _ = server.accept()
            return connection
    for _ in range(int(TIMEOUT_S / RETRY_S)):
        try:
            return socket.create_connection(address)
        except ConnectionRefusedError:
            time.sleep(RETRY_S)
    raise SystemExit(f"stream.py: rank 0 did not listen within {TIMEOUT_S:g} s")


def send(connection: socket.socket) -> None:
    zeros = bytes(BUFFER_BYTES)
    end_s = time.monotonic() + SETTLE_S + MEASURE_S
    while time.monotonic() < end_s:
        connection.sendall(zeros)
    connection.shutdown(socket.SHUT_WR)


def receive(connection: socket.socket) -> list[Arrival]:
    """Read until the other worker has finished."""
    buffer = bytearray(BUFFER_BYTES)
    arrivals = []
    while size := connection.recv_into(buffer):
        arrivals.append(Arrival(time.monotonic(), size))
    return arrivals


def steady_mb_per_s(arrivals: list[Arrival]) -> float:
    settled_s = arrivals[0].time_s + SETTLE_S
    steady = [arrival for arrival in arrivals if arrival.time_s >= settled_s]
    # The first of these only starts the clock, because its bytes travelled earlier.
    received = sum(arrival.size for arrival in steady[1:])
    seconds = steady[-1].time_s - steady[0].time_s
    return received / seconds / 1e6


def main() -> None:
    socket.setdefaulttimeout(TIMEOUT_S)
    rank = int(os.environ["RANK"])
    connection = connect(rank, (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])))
    threading.Thread(target=send, args=[connection]).start()
    arrivals = receive(connection)
    if rank == 0:
        print(steady_mb_per_s(arrivals))


if __name__ == "__main__":
    main()
