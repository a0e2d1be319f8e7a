#!/usr/bin/env python3
"""Times an allreduce on four emulated hosts whose TCP connections get only a part of the link.

It compares chorale's ring with Gloo, MPICH and Open MPI. It needs root, torch and Debian's MPIs."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import sys
from statistics import median
from typing import Any, Iterator

from chorale.lab import site_hosts
from chorale.lab.emulated import HOSTS_SCRIPT
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, write

HOSTS = 4
LINK_MBIT = 400
LIMITS_MBIT = (0, LINK_MBIT // 4, LINK_MBIT // 10)  # 0 means no limit.
BYTES = 16 << 20
CALLS = 2
BENCH = f"bench --bytes={BYTES} --iters={CALLS} -w1 --in-place=only --bind=none --json".split()
SET = f"ring{os.getpid()}"

ONE = "chorale"
AUTO = "chorale, `--connections=auto`"
GLOO = "Gloo"
MPICH = "MPICH"
OPEN_MPI_LINKS = {"Open MPI": 1, "Open MPI, `btl_tcp_links` 4": 4}  # With 16, it stalls here.
SYSTEMS = (ONE, AUTO, GLOO, MPICH, *OPEN_MPI_LINKS)

GLOO_WORKER = f"""
import time, torch, torch.distributed as dist
dist.init_process_group("gloo")
vector = torch.zeros({BYTES // 4})
dist.all_reduce(vector)
dist.barrier()
began = time.monotonic()
for _ in range({CALLS}):
    dist.all_reduce(vector)
seconds = torch.tensor(time.monotonic() - began)
dist.all_reduce(seconds)
if dist.get_rank() == 0:
    print(1e3 * seconds.item() / {HOSTS * CALLS})
"""
# This takes the place of ssh for Open MPI. Its first argument is a host's address.
AGENT = f"""#!/bin/sh
host=${{1##*.}}
shift
exec bash {shlex.quote(HOSTS_SCRIPT)} exec "$host" --set={SET} -- sh -c "$*"
"""
# MPICH over UCX's TCP can hang in MPI_Finalize, so this prefix ends it once the result is printed.
FIRST_OBJECT = [
    sys.executable,
    "-c",
    """
import json, subprocess, sys
with subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, text=True) as job:
    text = ""
    for line in job.stdout:
        text += line
        try:
            json.loads(text)
        except ValueError:
            continue
        print(text)
        job.terminate()
        sys.exit(0)
sys.exit(1)
""",
]
MPICH_OVER_TCP = ["MPIR_CVAR_NOLOCAL=1", "UCX_TLS=tcp,self", "UCX_NET_DEVICES=eth0"]


def hosts_command(*words: Any) -> list[Any]:
    return ["bash", HOSTS_SCRIPT, *words, f"--set={SET}"]


def on_host_of(rank_variable: str) -> list[str]:
    """Return the words that move an MPI's process to the host of its rank."""
    script = f'exec bash "$0" exec $(({rank_variable} + 1)) --set={SET} -- "$@"'
    return ["sh", "-c", script, HOSTS_SCRIPT]


class LimitedRing(Experiment):
    options = (Option("rounds", "3", "repetitions", whole(1)),)
    kind = "Emulated"

    def cases(self) -> Iterator[Row]:
        for number, system in alternate(self.args.rounds, SYSTEMS):
            for limit in LIMITS_MBIT:
                yield {"round": number, "system": system, "limit": limit}

    @contextlib.contextmanager
    def hosts(self, limit: int) -> Iterator[None]:
        links = [f"--rate={LINK_MBIT}mbit", *([f"--connection-rate={limit}mbit"] if limit else [])]
        self.output(*hosts_command("up", HOSTS + 1, *links), CHORALE=self.program)
        try:
            yield
        finally:
            self.attempt(*hosts_command("down"))

    def open_mpi(self, links: int) -> list[Any]:
        """mpiexec runs on a further host, because only the agent applies the limit."""
        agent = self.out / "agent"
        write(agent, AGENT)
        agent.chmod(0o755)
        settings = {
            "plm_rsh_agent": agent.resolve(),
            "plm_rsh_no_tree_spawn": 1,
            "pml": "ob1",
            "btl": "tcp,self",
            "btl_tcp_links": links,
            "mpi_yield_when_idle": 1,
        }
        words: list[Any] = ["nsenter", f"--net=/run/netns/chorale-{SET}-h{HOSTS + 1}"]
        words += ["mpiexec.openmpi", "--allow-run-as-root", "--bind-to", "none"]
        for name, value in settings.items():
            words += ["--mca", name, value]
        return [*words, "--host", ",".join(map(site_hosts.address, range(HOSTS)))]

    def milliseconds(self, system: str) -> float:
        launcher = [*hosts_command("run", "--workers=" + "1," * HOSTS + "0"), "--"]
        if system == GLOO:
            worker = [self.python("torch"), "-c", GLOO_WORKER]
            return float(self.output(*launcher, *worker, GLOO_SOCKET_IFNAME="eth0"))
        if system == MPICH:
            launcher = [*FIRST_OBJECT, "env", *MPICH_OVER_TCP, "mpiexec.mpich", "-n", HOSTS]
            launcher += on_host_of("PMI_RANK")
        elif system in OPEN_MPI_LINKS:
            launcher = self.open_mpi(OPEN_MPI_LINKS[system])
        method = "ring" if system in (ONE, AUTO) else "mpi"
        words = [f"--allreduce={method}", f"--connections={'auto' if system == AUTO else 1}"]
        (row,) = json.loads(self.output(*launcher, self.program, *BENCH, *words))["rows"]
        return float(row["time_us"] / 1e3)

    def measure(self, round: int, system: str, limit: int) -> Row:
        with self.hosts(limit):
            return {"ms": self.milliseconds(system)}

    @staticmethod
    def table(rows: Rows) -> str:
        unlimited_ms = median(column(rows, "ms", system=ONE, limit=0))
        lines = []
        for system in SYSTEMS:
            times = [column(rows, "ms", system=system, limit=limit) for limit in LIMITS_MBIT]
            cells = [
                f"{spread(ms, '.0f')}, {100 * unlimited_ms / median(ms):.0f} %" for ms in times
            ]
            lines.append([system, *cells])
        legend = (
            f"Milliseconds for {BYTES >> 20} MiB on {HOSTS} hosts with {LINK_MBIT} Mbit/s, and the "
            f"speed relative to the first cell. {spread_legend(len(groups(rows, 'round')))}"
        )
        head = [f"{limit} Mbit/s per connection" if limit else "no limit" for limit in LIMITS_MBIT]
        return f"{legend}\n\n{markdown(['library', *head], lines)}"


if __name__ == "__main__":
    LimitedRing.main()
