"""Two workers stream to each other over plain sockets for 2 s. Rank 0 prints the MB/s that it received. link.py runs this."""

import os
import socket
import threading
import time

SETTLE_S, MEASURE_S, PATIENCE_S = 0.2, 2.0, 60.0  # The initial burst is not measured.


def connect(rank: int, address: tuple) -> socket.socket:
    if rank == 0:
        with socket.create_server(address) as server:
            return server.accept()[0]
    for _ in range(int(PATIENCE_S / 0.05)):
        try:
            return socket.create_connection(address)
        except ConnectionRefusedError:
            time.sleep(0.05)
    raise SystemExit(f"stream.py: rank 0 did not listen within {PATIENCE_S:g} s")


def send(link: socket.socket) -> None:
    piece, until = bytes(1 << 20), time.monotonic() + SETTLE_S + MEASURE_S
    while time.monotonic() < until:
        link.sendall(piece)
    link.shutdown(socket.SHUT_WR)


socket.setdefaulttimeout(PATIENCE_S)
rank = int(os.environ["RANK"])
link = connect(rank, (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])))
threading.Thread(target=send, args=[link]).start()
place, arrivals = bytearray(1 << 20), []
while count := link.recv_into(place):
    arrivals.append((time.monotonic(), count))
steady = [arrival for arrival in arrivals if arrival[0] >= arrivals[0][0] + SETTLE_S]
if rank == 0:
    print(sum(count for _, count in steady[1:]) / (steady[-1][0] - steady[0][0]) / 1e6)
