#!/usr/bin/env python3
"""Measures the throughput of PyTorch sites with a straggler, or with --kills while sites die.

Each site is one rank on an emulated host. A step sleeps for 100 ms, and the model has 1 MB. The
experiment needs root, and with --kills also the package torchft."""

from __future__ import annotations

import contextlib
import pathlib
import tempfile
import time
from statistics import median
from typing import Iterator, NamedTuple

from harness import site_hosts
from harness.recordable import Recordable

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import alternate
from chorale.lab.options import Option, whole
from chorale.lab.stats import spread, spread_legend
from chorale.lab.tables import Row, Rows, column, groups, markdown, where

SCRIPT = EXPERIMENTS / "bench/paced_site.py"
LINK = "1gbit"
STEP_S = 0.1
PERIOD = 10
ENDLESS_STEPS = 1_000_000
DILOCO = f"diloco:period={PERIOD}"
SITES = 4
SLOW_SITE = 1
SLOWDOWN = 4
TIMED_S = 13  # This holds at least two rounds of the slow site.
KILL_EVERY_S = 60
SETTING = f"A step sleeps for {1e3 * STEP_S:.0f} ms, and DiLoCo's period is {PERIOD} steps."


class Cell(NamedTuple):
    name: str
    method: str = DILOCO
    sites: int = SITES
    slowdown: int = 1
    is_one_job: bool = False  # The hosts are the ranks of an ordinary job.
    heartbeat_ms: int = 0  # With torchft, a site that is silent for so long counts as dead,
    join_ms: int = 0  # and a living one is awaited for so long.


ONE_JOB = Cell("one job without fault tolerance", is_one_job=True)
PLAIN = Cell("sites")
SLOW = Cell("sites, one of them slow", slowdown=SLOWDOWN)
QUORUM = Cell("sites, one of them slow, with a quorum", f"{DILOCO},inner=quorum", slowdown=SLOWDOWN)
HASTY = QUORUM._replace(
    name="the same with a grace period of 20 ms", method=f"{DILOCO},inner=[quorum:grace=20ms]"
)
FEWER = Cell("sites, without the slow one", sites=SITES - 1)
WITHOUT_KILLS = [ONE_JOB, PLAIN, SLOW, QUORUM, HASTY, FEWER]
WITH_KILLS = [
    Cell("chorale"),
    Cell("torchft, as in its README", heartbeat_ms=5000, join_ms=10_000),
    Cell("torchft, with short timeouts", heartbeat_ms=300, join_ms=2000),
]
CELLS = {cell.name: cell for cell in [*WITHOUT_KILLS, *WITH_KILLS]}

# The lighthouse has a host of its own, which is never killed. Its arguments are the two timeouts.
LIGHTHOUSE_HOST = SITES
LIGHTHOUSE_PORT = 29510
LIGHTHOUSE = f"""
import signal, sys
from torchft.coordination import LighthouseServer
server = LighthouseServer(
    "[::]:{LIGHTHOUSE_PORT}", {SITES - 1}, join_timeout_ms=int(sys.argv[2]), quorum_tick_ms=100,
    heartbeat_timeout_ms=int(sys.argv[1]),
)
signal.pause()
"""


class Job:
    """The sites of one cell, and the times of the steps of their present processes."""

    def __init__(self, cell: Cell, hosts: site_hosts.Hosts, python: str, folder: pathlib.Path):
        self.cell = cell
        self.hosts = hosts
        self._python = python
        self._folder = folder

    def _file(self, site: int) -> pathlib.Path:
        return self._folder / f"times{site}"

    def _launcher(self, site: int) -> list[str]:
        if self.cell.heartbeat_ms:
            return []
        words = ["-m", "chorale.launch", f"--method={self.cell.method}", f"--steps={ENDLESS_STEPS}"]
        if not self.cell.is_one_job:
            words += site_hosts.site_options(site, self.cell.sites)
        return words

    def start(self, site: int) -> None:
        cell = self.cell
        sleep_s = STEP_S * (cell.slowdown if site == SLOW_SITE else 1)
        script = [SCRIPT, self._file(site), f"--sleep={sleep_s}", f"--seed={site}"]
        if cell.heartbeat_ms:
            lighthouse = f"http://{site_hosts.address(LIGHTHOUSE_HOST)}:{LIGHTHOUSE_PORT}"
            script += [f"--lighthouse={lighthouse}", f"--period={PERIOD}"]
            script.append(f"--majority={SITES - 1}")
        self._file(site).write_text("")
        self.hosts.start(
            site,
            [self._python, *self._launcher(site), *script],
            RANK=site if cell.is_one_job else 0,
            WORLD_SIZE=cell.sites if cell.is_one_job else 1,
            MASTER_ADDR=site_hosts.address(0 if cell.is_one_job else site),
            MASTER_PORT=29500,
        )

    def begin(self) -> None:
        """Start all sites, and wait until each has made two rounds."""
        cell = self.cell
        if cell.heartbeat_ms:
            words = [self._python, "-c", LIGHTHOUSE, cell.heartbeat_ms, cell.join_ms]
            self.hosts.start(LIGHTHOUSE_HOST, words)
        for site in range(cell.sites):
            self.start(site)
        self.hosts.wait_until(
            lambda: all(len(self.times(site)) > 2 * PERIOD for site in range(cell.sites))
        )

    def times(self, site: int) -> list[float]:
        return [float(line) for line in self._file(site).read_text().split()]

    def run_for(self, seconds: float) -> float:
        """Return the time at which that span began."""
        began = time.monotonic()
        self.hosts.wait_until(lambda: time.monotonic() > began + seconds)
        return began

    def steps_per_s(self, site: int, since: float) -> float:
        """Count whole rounds only, because a site waits once in each."""
        times = [each for each in self.times(site) if each > since]
        steps = (len(times) - 1) // PERIOD * PERIOD
        return steps / (times[steps] - times[0])


def after_kill(job: Job, victim: int, undisturbed: float) -> Row:
    """Kill and restart one site. `undisturbed` is the steps per second of a site before that."""
    killed = time.monotonic()
    job.hosts.kill(victim)
    job.start(victim)
    job.run_for(KILL_EVERY_S)
    steps = 0
    longest_s = 0.0
    for site in set(range(SITES)) - {victim}:
        times = job.times(site)
        steps += sum(killed < each <= killed + KILL_EVERY_S for each in times)
        gaps = [end - begin for begin, end in zip(times, times[1:]) if end > killed]
        longest_s = max(longest_s, *gaps)
    return {
        "victim": victim,
        "kept": steps / ((SITES - 1) * KILL_EVERY_S * undisturbed),
        "pause_s": longest_s - STEP_S,
        "victims_steps": len(job.times(victim)),
        "undisturbed": undisturbed,
    }


def speed_table(rows: Rows) -> str:
    lines = [
        [cell.name, f"`{cell.method}`", spread(column(rows, "steps_per_s", name=cell.name), ".1f")]
        for cell in WITHOUT_KILLS
    ]
    return (
        f"The steps are those of all {SITES} hosts together, and the slow site needs {SLOWDOWN} "
        f"times as long for a step. {spread_legend(len(groups(rows, 'round')))}\n\n"
        f"{markdown(['setting', 'method', 'steps per second'], lines, texts=2)}"
    )


def kills_table(rows: Rows) -> str:
    lines = []
    for cell in WITH_KILLS:
        kills = where(rows, name=cell.name)
        lines.append(
            [
                cell.name,
                f"{kills[0]['undisturbed']:.2f}",
                spread([100 * kept for kept in column(kills, "kept")], ".1f"),
                spread(column(kills, "pause_s"), ".2f"),
                spread(column(kills, "victims_steps"), ".0f"),
            ]
        )
    head = ["system", "steps per second before the kills", "survivors' steps (%)"]
    head += ["longest pause (s)", "restarted site's steps"]
    timeouts = [f"{cell.heartbeat_ms} and {cell.join_ms}" for cell in WITH_KILLS if cell.join_ms]
    return (
        f"Every {KILL_EVERY_S} s, another of the {SITES} sites gets SIGKILL and is restarted at "
        f"once. Each value describes the {KILL_EVERY_S} s after a kill, as the median of "
        f"{len(groups(rows, 'victim'))} kills with their range. "
        f"{SETTING} torchft {rows[-1]['torchft']} has heartbeat and join timeouts of "
        f"{' ms, or of '.join(timeouts)} ms.\n\n{markdown(head, lines)}"
    )


class SiteSpeed(Recordable):
    options = (
        Option("rounds", "3", "repetitions without --kills", whole(1)),
        Option("kills", "0", "kill so many sites in turn, also under torchft", whole(0, SITES)),
    )
    kind = "Emulated"

    @property
    def section(self) -> str:
        return "site-kills" if self.args.kills else "site-speed"

    def prepare(self) -> None:
        self.interpreter = self.python("torch", *(["torchft"] if self.args.kills else []))

    def cases(self) -> Iterator[Row]:
        rounds, cells = (1, WITH_KILLS) if self.args.kills else (self.args.rounds, WITHOUT_KILLS)
        for number, cell in alternate(rounds, cells):
            yield {"round": number, "name": cell.name}

    @contextlib.contextmanager
    def job(self, cell: Cell) -> Iterator[Job]:
        folder = pathlib.Path(tempfile.mkdtemp(prefix="logs-", dir=self.out))
        with site_hosts.hosts(SITES + 1, LINK, folder, self._environment({})) as hosts:
            job = Job(cell, hosts, self.interpreter, folder)
            job.begin()
            yield job

    def measure(self, round: int, name: str) -> Rows:
        with self.job(CELLS[name]) as job:
            began = job.run_for(TIMED_S)
            speeds = [job.steps_per_s(site, began) for site in range(job.cell.sites)]
            if not self.args.kills:
                return [{"steps_per_s": sum(speeds)}]
            rows = [after_kill(job, victim, median(speeds)) for victim in range(self.args.kills)]
        asking = "import importlib.metadata as m; print(m.version('torchft'))"
        version = self.output(self.interpreter, "-c", asking).strip()
        return [{**row, "torchft": version} for row in rows]

    @staticmethod
    def table(rows: Rows) -> str:
        return kills_table(rows) if "victim" in rows[0] else speed_table(rows)


if __name__ == "__main__":
    SiteSpeed.main()
