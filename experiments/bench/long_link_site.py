"""One of the two sites of experiments/long_link.py: long_link_site.py SYSTEM BYTES CONNECTIONS.

Each site sends and receives so many bytes in an exchange. Rank 0 prints the seconds of the second
exchange, because the first one also opens the connections and touches the memory.
"""

from __future__ import annotations

import array
import datetime
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable

from stream import BUFFER_BYTES, connect

from chorale._bindings._sites import Handle
from chorale.lab import site_hosts

TIMEOUT_S = 900
FLOAT_BYTES = 4
FIRST_PORT = 29510
TENSORS = 64  # torchft makes one call for each, and Gloo runs two calls at a time per connection.

Exchange = Callable[[], Any]

servers: list[Any] = []  # torchft's, which stop when they are freed


def plain_tcp(rank: int, size: int, connections: int) -> Exchange:
    ports = range(FIRST_PORT, FIRST_PORT + connections)
    sockets = [connect(rank, (site_hosts.address(0), port)) for port in ports]
    share = bytes(size // connections)

    def receive(connection: socket.socket) -> None:
        buffer = bytearray(BUFFER_BYTES)
        left = len(share)
        while left > 0:
            got = connection.recv_into(buffer, min(left, BUFFER_BYTES))
            if got == 0:
                raise ConnectionError("the other site has ended")
            left -= got

    def exchange() -> None:
        with ThreadPoolExecutor(2 * connections) as pool:
            calls = [pool.submit(each.sendall, share) for each in sockets]
            calls += [pool.submit(receive, each) for each in sockets]
        for call in calls:
            call.result()
        sockets[0].sendall(b".")  # An exchange ends when both directions have.
        sockets[0].recv(1)

    return exchange


def chorale_site(rank: int, size: int, connections: int, method: str) -> Exchange:
    os.environ["CHORALE_CONNECTIONS"] = str(connections)
    model = array.array("f", [1]) * (size // FLOAT_BYTES)
    site = Handle(
        b"",
        method=f"{method}:period=1",
        count=len(model),
        steps=100,
        sites=2,
        site=rank,
        peers=site_hosts.address(1 - rank),
        start=model.buffer_info()[0],
    )

    def exchange() -> None:
        model[rank] += 1
        round_ = site.next(model.buffer_info()[0], b"", TIMEOUT_S)
        if round_ is None or len(round_.living_sites()) != 2:
            raise SystemExit("the exchange has not had both sites")

    exchange()  # This call only receives the model.
    return exchange


def torchft_diloco(rank: int, size: int) -> Exchange:
    import torch
    from torchft import Manager, ProcessGroupGloo
    from torchft.coordination import LighthouseServer
    from torchft.local_sgd import DiLoCo

    timeout = datetime.timedelta(seconds=TIMEOUT_S)
    servers.append(torch.distributed.TCPStore("localhost", FIRST_PORT + 1, is_master=True))
    if rank == 0:
        servers.append(LighthouseServer(f"[::]:{FIRST_PORT}", 2))
    model = torch.nn.ParameterList(torch.ones(size // FLOAT_BYTES).chunk(TENSORS))
    inner = torch.optim.SGD(model.parameters(), lr=0.1)
    outer = torch.optim.SGD(model.parameters(), lr=0.7, momentum=0.9, nesterov=True)
    manager = Manager(
        pg=ProcessGroupGloo(timeout),
        load_state_dict=model.load_state_dict,
        state_dict=model.state_dict,
        min_replica_size=2,
        use_async_quorum=False,
        timeout=timeout,
        quorum_timeout=timeout,
        rank=0,
        world_size=1,
        store_addr=site_hosts.address(rank),
        store_port=FIRST_PORT + 1,
        hostname=site_hosts.address(rank),
        lighthouse_addr=f"http://{site_hosts.address(0)}:{FIRST_PORT}",
        replica_id=f"site{rank}",
        init_sync=False,
    )
    DiLoCo(manager, [model], inner, outer, sync_every=1, pin_memory=False).__enter__()

    def exchange() -> None:
        before = manager.current_step()
        inner.zero_grad()
        inner.step()  # Without a gradient, only the exchange and the outer step remain.
        if manager.current_step() == before:
            raise SystemExit("torchft has not committed the exchange")

    return exchange


def main() -> None:
    system = sys.argv[1]
    size, connections = map(int, sys.argv[2:])
    rank = int(os.environ["RANK"])
    socket.setdefaulttimeout(TIMEOUT_S)
    if system == "tcp":
        exchange = plain_tcp(rank, size, connections)
    elif system == "torchft":
        exchange = torchft_diloco(rank, size)
    else:
        exchange = chorale_site(rank, size, connections, system)
    exchange()
    began = time.monotonic()
    exchange()
    if rank == 0:
        print(time.monotonic() - began, flush=True)
    time.sleep(3)  # The other site must not lose this one within its own exchange.
    os._exit(0)  # torchft's threads would keep the process alive.


if __name__ == "__main__":
    main()
