"""The mode `emulated`: several hosts with limited links on this machine.

Workers of one host use shared memory, and the hosts talk through libfabric's tcp. Each host has
one full-duplex link. The module also describes these hosts to the simulator, which calls
a host a node.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Callable, NamedTuple, Tuple, Union

from chorale._common import program as commands
from chorale._common.errors import Failure
from chorale._common.nodes import node_sizes
from chorale._places import EXPERIMENTS

HOSTS_SCRIPT = os.path.join(EXPERIMENTS, "hosts.sh")
WORKERS_PER_HOST = 2
UNLIMITED = 1e12  # bit/s
UNITS = {"Tbit/s": 1e12, "Gbit/s": 1e9, "Mbit/s": 1e6, "kbit/s": 1e3, "bit/s": 1.0}
BITS_PER_GIGABYTE = 8e9

EXPOSED = 0.05  # Communication that adds less than this share to a step is hidden.
EXPLAINED = 1.10  # The link explains a step time up to this multiple of the prediction.
# The processors are the limit if this share of the exposed time remains without limited links.
PROCESSOR_SHARE = 0.70

# The bit/s of all hosts, or of each host. The last rate of a tuple holds for all further hosts.
Link = Union[float, Tuple[float, ...]]

# Only the bandwidth between hosts is calculated. The rest is assumed for a processor of today,
# and matters little while the link is the limit.
PLATFORM = """platform emulated
node workers=1
link intra latency=5us bandwidth=4GB/s
link inter latency=40us bandwidth={payload:.9f}GB/s
reduce cost=0.15ns/B
sharing fair
"""
LATENCY_US = 40  # between the hosts of PLATFORM

# A shell script that runs one worker. $1 lists the host of each rank, as in h1,h1,h2, and the
# further arguments are the worker's command.
_ON_ITS_HOST = "; ".join(
    [
        "field=$((RANK + 1))",  # `chorale run` sets RANK. Ranks count from 0, and fields from 1.
        'export CHORALE_NODE="$(echo "$1" | cut -d, -f$field)"',
        "shift",
        'exec "$@"',
    ]
)


def link_name(bits_per_s: Link) -> str:
    """Spell a rate for keys and rows, as in 2.5Gbit/s or 500Mbit/s+1Gbit/s."""
    if isinstance(bits_per_s, tuple):
        return "+".join(link_name(rate) for rate in bits_per_s)
    for unit, size in UNITS.items():
        if bits_per_s >= size:
            return f"{bits_per_s / size:.12g}{unit}"
    return f"{bits_per_s:.12g}bit/s"


def processor_limit(
    step_ms: float, base_ms: float, predicted_ms: float | None, unlimited_ms: Callable[[], float]
) -> str:
    """Return why the processors rather than the network set a step time, or an empty string.

    `base_ms` is the step time of one worker. `unlimited_ms` makes a control run without limits on
    the links, if needed. Processor load would not tell the two apart, because waiting workers poll.
    """
    exposed_ms = step_ms - base_ms
    is_hidden = exposed_ms < EXPOSED * step_ms
    is_explained = predicted_ms is not None and step_ms <= EXPLAINED * predicted_ms
    if is_hidden or is_explained:
        return ""
    control_ms = unlimited_ms()
    if control_ms - base_ms < PROCESSOR_SHARE * exposed_ms:
        return ""
    return (
        "the processors set this time: "
        f"without a limit on the links, a step still takes {control_ms:.0f} ms"
    )


@dataclass(frozen=True)
class Hosts:
    """What both ways of emulating have in common."""

    bits_per_s: Link
    per_host: int | None  # workers; None selects the default
    connection_bits_per_s: float = 0.0  # of each TCP connection's payload; 0 means no limit
    round_trip_s: float = 0.0

    name = ""  # the value of --emulate
    payload_share = 1.0  # of the link's rate

    def nodes(self, workers: int) -> list[int]:
        """Return the number of workers on each host. A host has consecutive ranks."""
        if self.per_host:
            size = self.per_host
        elif workers > WORKERS_PER_HOST:
            size = WORKERS_PER_HOST
        else:
            size = 1  # On a single host, the workers would use no link.
        return node_sizes(workers, size)

    def has_rate_per_host(self) -> bool:
        return isinstance(self.bits_per_s, tuple)

    def given_rates(self) -> list[float]:
        """Return the rates of the first hosts. The last one also holds for all further hosts."""
        if isinstance(self.bits_per_s, tuple):
            return list(self.bits_per_s)
        return [self.bits_per_s]

    def rates(self, host_count: int) -> list[float]:
        """Return the rate of each of so many hosts."""
        given = self.given_rates()
        last = len(given) - 1
        return [given[min(host, last)] for host in range(host_count)]

    def write_platform(self, folder: str) -> str:
        """Write the platform file that describes these hosts, and return its path."""
        path = os.path.join(folder, "platform.txt")
        payloads = [rate / BITS_PER_GIGABYTE * self.payload_share for rate in self.given_rates()]
        with open(path, "w", encoding="ascii") as file:
            text = PLATFORM.format(payload=payloads[-1])
            latency_us = LATENCY_US + 1e6 * self.round_trip_s / 2
            file.write(text.replace(f"latency={LATENCY_US}us", f"latency={latency_us:.12g}us"))
            if self.connection_bits_per_s:
                file.write(f"connection bandwidth={self.connection_bits_per_s:.0f}bit/s\n")
            for node, payload in enumerate(payloads[:-1]):
                file.write(f"link inter node={node} bandwidth={payload:.9f}GB/s\n")
        return path


class Namespaces(Hosts):
    """Each host is a network namespace. The kernel limits the links."""

    name = "namespaces"
    # The kernel counts 66 bytes of Ethernet, IP and TCP headers in each packet.
    payload_share = 1448 / 1514

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        """Return the command that runs `program WORDS` with so many workers on these hosts."""
        nodes = self.nodes(workers)
        # The script takes either a rate for each host, or a single one for all.
        rates = self.rates(len(nodes)) if self.has_rate_per_host() else self.given_rates()
        launcher = [
            "bash",
            HOSTS_SCRIPT,
            "once",
            str(len(nodes)),
            "--rate=" + ",".join(f"{rate:.0f}bit" for rate in rates),
            "--workers=" + ",".join(map(str, nodes)),
        ]
        if self.connection_bits_per_s:
            launcher.append(f"--connection-rate={self.connection_bits_per_s:.0f}bit/s")
        if self.round_trip_s:
            launcher.append(f"--round-trip={self.round_trip_s:.9f}s")
        # Without --interface, chorale would take an RDMA adapter, which has no rate limit.
        return [*launcher, "--", program, *words, "--interface=eth0"]


@dataclass(frozen=True)
class Loopback(Hosts):
    """All hosts use the loopback interface, and have one rate.

    chorale itself holds messages back until the link would have sent them.
    """

    name = "loopback"

    def __post_init__(self) -> None:
        if self.connection_bits_per_s or self.round_trip_s:
            raise Failure("a rate per connection and a round-trip time need network namespaces")
        if self.has_rate_per_host():
            raise Failure(
                f"{link_name(self.bits_per_s)}: hosts with their own rates need network "
                "namespaces: use one rate"
            )

    def _host_of_each_rank(self, workers: int) -> list[str]:
        names = []
        for number, workers_on_host in enumerate(self.nodes(workers), 1):
            names += [f"h{number}"] * workers_on_host
        return names

    def command(self, program: str, words: list[str], workers: int) -> list[str]:
        """Return the command that runs `program WORDS` with so many workers on these hosts."""
        # The limit is an injected fault, so it must share one --inject with the caller's faults.
        faults = [word.partition("=")[2] for word in words if word.startswith("--inject=")]
        others = [word for word in words if not word.startswith("--inject=")]
        if len(self.nodes(workers)) > 1:
            (rate,) = self.given_rates()
            faults.append(f"node-bandwidth={rate:.0f}bit/s")
        worker = [program, *others, "--interface=lo", "--inject=" + ",".join(faults)]

        script_name = "sh"  # The word after the script becomes its $0, which only messages show.
        host_list = ",".join(self._host_of_each_rank(workers))
        on_its_host = ["sh", "-c", _ON_ITS_HOST, script_name, host_list]
        return [program, "run", "-n", str(workers), "--", *on_its_host, *worker]


def _why_namespaces_fail() -> str:
    """Run `true` on two hosts. Return the cause of a failure, or else an empty string."""
    hosts = Namespaces(bits_per_s=1e9, per_host=1)
    try:
        done = commands.run(hosts.command("true", [], workers=2))
    except OSError as error:
        return f"bash: {error.strerror}"
    if done.returncode == 0:
        return ""
    return commands.cause(done).replace("hosts.sh: ", "", 1)


class Emulation(NamedTuple):
    """The result of choose()."""

    kind: type[Namespaces] | type[Loopback]
    why_namespaces_fail: str  # empty unless the choice has fallen back to Loopback


def choose(wanted: str) -> Emulation:
    """Return the way of emulating for --emulate=WANTED.

    Only `auto` falls back to Loopback. Raises Failure if namespaces are wanted and do not work.
    """
    if wanted == Loopback.name:
        return Emulation(Loopback, "")
    cause = _why_namespaces_fail()
    if not cause:
        return Emulation(Namespaces, "")
    if wanted == Namespaces.name:
        raise Failure(f"--emulate=namespaces: {cause}: use --emulate=loopback")
    return Emulation(Loopback, cause)
