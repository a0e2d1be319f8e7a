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

from chorale._common import outputs
from chorale._common.emulated import HOSTS_SCRIPT
from chorale.lab import site_hosts
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown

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
TUNED_GLOO = "Gloo, tuned"
MPICH = "MPICH"
TUNED_MPICH = "MPICH, tuned"
OPEN_MPI = "Open MPI"
TUNED_OPEN_MPI = "Open MPI, tuned"
SYSTEMS = (ONE, AUTO, GLOO, TUNED_GLOO, MPICH, TUNED_MPICH, OPEN_MPI, TUNED_OPEN_MPI)

GLOO_DEVICES = 16  # Gloo gives each call to the next device, which has connections of its own.
MPICH_RING = [
    "MPIR_CVAR_DEVICE_COLLECTIVES=none",
    "MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM=nb",
    "MPIR_CVAR_IALLREDUCE_INTRA_ALGORITHM=tsp_ring",
]
OPEN_MPI_LINKS = 16  # Of 8, 16, 24 and 32, this has the least total time under the two limits.
OPEN_MPI_TUNING = {
    "coll_tuned_use_dynamic_rules": 1,
    "coll_tuned_allreduce_algorithm": "ring",
    "btl_tcp_links": OPEN_MPI_LINKS,
    "pml_ob1_max_send_per_range": OPEN_MPI_LINKS,
    "btl_tcp_flags": "send,inplace",  # With "put", one link carries nearly all data.
}

# Its argument is the number of concurrent calls among which it divides the vector.
GLOO_WORKER = f"""
import sys, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
parts = torch.zeros({BYTES // 4}).chunk(int(sys.argv[1]))
def allreduce():
    for work in [dist.all_reduce(part, async_op=True) for part in parts]:
        work.wait()
allreduce()
dist.barrier()
began = time.monotonic()
for _ in range({CALLS}):
    allreduce()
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

    def open_mpi(self, tuning: dict[str, Any]) -> list[Any]:
        """mpiexec runs on a further host, because only the agent applies the limit."""
        agent = self.out / "agent"
        outputs.write(agent, AGENT)
        agent.chmod(0o755)
        settings = {
            "plm_rsh_agent": agent.resolve(),
            "plm_rsh_no_tree_spawn": 1,
            "pml": "ob1",
            "btl": "tcp,self",
            "mpi_yield_when_idle": 1,
            **tuning,
        }
        words: list[Any] = ["nsenter", f"--net=/run/netns/chorale-{SET}-h{HOSTS + 1}"]
        words += ["mpiexec.openmpi", "--allow-run-as-root", "--bind-to", "none"]
        for name, value in settings.items():
            words += ["--mca", name, value]
        return [*words, "--host", ",".join(map(site_hosts.address, range(HOSTS)))]

    def milliseconds(self, system: str) -> float:
        launcher = [*hosts_command("run", "--workers=" + "1," * HOSTS + "0"), "--"]
        if system in (GLOO, TUNED_GLOO):
            devices = ["eth0"] * (GLOO_DEVICES if system == TUNED_GLOO else 1)
            worker = [self.python("torch"), "-c", GLOO_WORKER, len(devices)]
            return float(self.output(*launcher, *worker, GLOO_SOCKET_IFNAME=",".join(devices)))
        if system in (MPICH, TUNED_MPICH):
            variables = MPICH_OVER_TCP + (MPICH_RING if system == TUNED_MPICH else [])
            launcher = [*FIRST_OBJECT, "env", *variables, "mpiexec.mpich", "-n", HOSTS]
            launcher += on_host_of("PMI_RANK")
        elif system in (OPEN_MPI, TUNED_OPEN_MPI):
            launcher = self.open_mpi(OPEN_MPI_TUNING if system == TUNED_OPEN_MPI else {})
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
