"""Emulated hosts on which an experiment starts, kills and restarts the sites of one job.

Site K runs on host K + 1 of experiments/hosts.sh. Creating the hosts needs root.
"""

from __future__ import annotations

import contextlib
import os
import pathlib
import secrets
import signal
import subprocess
import time
from typing import Any, Callable, Iterator, Mapping, Sequence

from chorale._common import program as commands
from chorale._common.emulated import HOSTS_SCRIPT
from chorale._common.errors import FAILED, SKIPPED, Failure

PATIENCE_S = 1800
_POLL_S = 0.05


def address(site: int) -> str:
    return f"10.77.0.{site + 1}"


def site_options(site: int, sites: int) -> list[str]:
    """Return the options of chorale.launch that place a site in its job."""
    peers = ",".join(address(each) for each in range(sites))
    return [f"--sites={sites}", f"--site={site}", f"--peers={peers}"]


class Hosts:
    """Use hosts() to create this. Each start of a site writes its output to a file of its own."""

    def __init__(self, name: str, folder: pathlib.Path, environment: Mapping[str, str]) -> None:
        self._name = name
        self._folder = folder
        self._environment = {
            **environment,
            "CHORALE_JOB_TOKEN": secrets.token_hex(16),
            "GLOO_SOCKET_IFNAME": "eth0",
            "OMP_NUM_THREADS": "1",
        }
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._logs: dict[int, pathlib.Path] = {}
        self._starts = 0

    def namespace(self, site: int) -> str:
        return f"chorale-{self._name}-h{site + 1}"

    def _on_host(self, site: int) -> list[str]:
        return ["bash", str(HOSTS_SCRIPT), "exec", str(site + 1), f"--set={self._name}", "--"]

    def _pids(self, site: int) -> set[int]:
        listed = commands.run(["ip", "netns", "pids", self.namespace(site)])
        return set(map(int, listed.stdout.split()))

    def start(self, site: int, words: Sequence[Any], **variables: Any) -> None:
        self._starts += 1
        self._logs[site] = self._folder / f"{self._starts}-site{site}.log"
        environment = {**self._environment, **{key: str(each) for key, each in variables.items()}}
        with open(self._logs[site], "wb") as log:
            self._processes[site] = subprocess.Popen(
                [*self._on_host(site), *map(str, words)],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self, site: int) -> None:
        """Send SIGKILL to every process of the site's host."""
        for pid in sorted(self._pids(site)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._processes.pop(site).wait()

    def output(self, site: int) -> str:
        return self._logs[site].read_text(errors="replace")

    def have_ended(self) -> bool:
        return all(process.poll() is not None for process in self._processes.values())

    def wait_until(self, condition: Callable[[], Any]) -> None:
        """Raises Failure if a site fails, or if the condition does not come true."""
        due = time.monotonic() + PATIENCE_S
        while True:
            have_ended = self.have_ended()
            for site, process in self._processes.items():
                if process.poll():
                    raise Failure(f"site {site} has failed: see {self._logs[site]}")
            if condition():
                return
            if have_ended or time.monotonic() > due:
                raise Failure(f"the sites do not get any further: see the logs in {self._folder}")
            time.sleep(_POLL_S)


@contextlib.contextmanager
def hosts(
    count: int,
    rate: str,
    folder: pathlib.Path,
    environment: Mapping[str, str],
) -> Iterator[Hosts]:
    """Create hosts with links of a rate such as 1gbit, and kill their processes in the end."""
    name = f"sites{os.getpid()}"
    options = [f"--rate={rate}", f"--set={name}"]
    done = commands.run(["bash", HOSTS_SCRIPT, "up", str(count), *options], environment=environment)
    if done.returncode != 0:
        raise Failure(commands.cause(done), SKIPPED if done.returncode == SKIPPED else FAILED)
    try:
        yield Hosts(name, folder, environment)
    finally:
        commands.run(["bash", HOSTS_SCRIPT, "down", f"--set={name}"])
