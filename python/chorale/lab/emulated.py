"""The mode `emulated`: several hosts with limited links on this machine, and the simulator's platform for them.

Workers of one host use shared memory, and the hosts talk through libfabric's tcp. Each host has one full-duplex link.
"""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass
from typing import Callable, Tuple, Union

from chorale._places import EXPERIMENTS

HOSTS_SCRIPT = os.path.join(EXPERIMENTS, "hosts.sh")
WORKERS_PER_HOST = 2
UNLIMITED = 1e12  # bit/s
EXPOSED = 0.05  # Communication that adds less than this share to a step is hidden.
EXPLAINED = 1.10  # The link explains a step time up to this multiple of the prediction.
PROCESSOR_SHARE = 0.70  # The processors are the limit if this share of the exposed time remains without limited links.
Link = Union[
    float, Tuple[float, ...]
]  # bit/s of all hosts, or of each; the last rate then holds for all further hosts
UNITS = {"Tbit/s": 1e12, "Gbit/s": 1e9, "Mbit/s": 1e6, "kbit/s": 1e3, "bit/s": 1.0}

# Only the bandwidth between hosts is calculated. The rest is assumed for a processor of today, and matters little
# while the link is the limit.
PLATFORM = """platform emulated
node workers=1
link intra latency=5us bandwidth=4GB/s
link inter latency=40us bandwidth={payload:.9f}GB/s
reduce cost=0.15ns/B
sharing fair
"""


def link_name(bits_per_s: Link) -> str:
    """Spell a rate for keys and rows, as in 2.5Gbit/s or 500Mbit/s+1Gbit/s."""
    if isinstance(bits_per_s, tuple):
        return "+".join(map(link_name, bits_per_s))
    unit = next((unit for unit, size in UNITS.items() if bits_per_s >= size), "bit/s")
    return f"{bits_per_s / UNITS[unit]:.12g}{unit}"


def processor_limit(
    step_ms: float, base_ms: float, predicted_ms: float | None, unlimited_ms: Callable[[], float]
) -> str:
    """Return why the processors rather than the network set a step time, or an empty string.

    `base_ms` is the step time of one worker. `unlimited_ms` makes a control run without limits on the links, if needed.
    Processor load would not tell the two apart, because waiting workers poll.
    """
    if step_ms - base_ms < EXPOSED * step_ms or (
        predicted_ms is not None and step_ms <= EXPLAINED * predicted_ms
    ):
        return ""
    free_ms = unlimited_ms()
    if free_ms - base_ms < PROCESSOR_SHARE * (step_ms - base_ms):
        return ""
    return f"the processors set this time: without a limit on the links, a step still takes {free_ms:.0f} ms"


@dataclass(frozen=True)
class Hosts:
    """What both ways of emulating have in common."""

    bits_per_s: Link
    per_host: int | None

    name = ""
    payload_share = 1.0  # of the link's rate

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each host. By default two workers get a host each, so that they use a link."""
        size = self.per_host or (WORKERS_PER_HOST if workers > WORKERS_PER_HOST else 1)
        return [min(size, workers - first) for first in range(0, workers, size)]

    def rates(self, hosts: int = 0) -> list[float]:
        """Return the rate of each of so many hosts, or else the given rates."""
        given = list(self.bits_per_s) if isinstance(self.bits_per_s, tuple) else [self.bits_per_s]
        return (given + given[-1:] * hosts)[:hosts] if hosts else given

    def write_platform(self, folder: str) -> str:
        """Write the platform file that describes these hosts, and return its path."""
        path = os.path.join(folder, "platform.txt")
        *own, usual = (rate / 8e9 * self.payload_share for rate in self.rates())
        with open(path, "w", encoding="ascii") as file:
            file.write(PLATFORM.format(payload=usual))
            file.writelines(
                f"link inter node={node} bandwidth={rate:.9f}GB/s\n"
                for node, rate in enumerate(own)
            )
        return path


class Namespaces(Hosts):
    """Each host is a network namespace. The kernel limits the links."""

    name = "namespaces"
    payload_share = (
        1448 / 1514
    )  # The kernel counts 66 bytes of Ethernet, IP and TCP headers in each packet.

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        nodes = self.nodes(workers)
        rates = self.rates(len(nodes) if isinstance(self.bits_per_s, tuple) else 1)
        options = [
            "--rate=" + ",".join(f"{rate:.0f}bit" for rate in rates),
            "--workers=" + ",".join(map(str, nodes)),
        ]
        link = [
            "--interface=eth0"
        ]  # `auto` would otherwise take an RDMA adapter, which has no rate limit.
        return [
            "bash",
            HOSTS_SCRIPT,
            "once",
            str(len(nodes)),
            *options,
            "--",
            program,
            *words,
            *link,
        ]


class Loopback(Hosts):
    """All hosts use the loopback interface. chorale itself holds messages back until the link would have sent them.

    All hosts have one rate.
    """

    name = "loopback"

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        nodes = self.nodes(workers)
        faults = [word.partition("=")[2] for word in words if word.startswith("--inject=")]
        faults += [f"node-bandwidth={self.rates()[0]:.0f}bit/s"] if len(nodes) > 1 else []
        words = [word for word in words if not word.startswith("--inject=")]
        on_its_node = ["sh", "-c", f'CHORALE_NODE=h$((RANK / {nodes[0]} + 1)) exec "$@"', "sh"]
        worker = [program, *words, "--interface=lo", "--inject=" + ",".join(faults)]
        return [program, "run", "-n", str(workers), "--", *on_its_node, *worker]


def choose(wanted: str) -> tuple[type[Namespaces] | type[Loopback], str]:
    """Return the way of emulating for --emulate=WANTED, and why namespaces do not work if that was tried."""
    if wanted == Loopback.name:
        return Loopback, ""
    try:
        done = subprocess.run(
            Namespaces(1e9, 1).command("true", [], 2),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        code, error = done.returncode, done.stderr.strip()
    except OSError as failure:
        code, error = 1, f"bash: {failure.strerror}"
    if code == 0:
        return Namespaces, ""
    return Loopback, (error.splitlines() or [f"exit code {code}"])[-1].replace("hosts.sh: ", "", 1)
