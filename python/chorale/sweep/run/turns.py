"""Runs a cell and its baseline alternately, so that drift affects both, and judges whether the result is reliable."""

import math
import os
import resource
import time
from dataclasses import dataclass

from . import interval

WIDE = 0.10  # largest accepted half-width of the 95 % interval, relative to the efficiency
LACKED = 0.10  # largest accepted fraction of time that a worker waits for a core
CROWDED = 0.25  # largest accepted fraction of the cores used by other programs
LOW = 0.80  # lowest plausible efficiency without communication (--allreduce=none)
HIGH = 1.10  # highest plausible efficiency of any algorithm
CORES = ("used", "waited", "others", "stolen")  # fields of Run that become the columns cores_*


def core_times(text, cores):
    """Parse /proc/stat into (CPU count, idle ticks, stolen ticks) for `cores`. Interrupt time counts as idle, because
    our own traffic causes it."""
    lines = {words[0]: list(map(int, words[1:])) for words in map(str.split, text.splitlines()) if words[0].startswith("cpu")}
    lines.pop("cpu")
    mine = [lines[f"cpu{core}"] for core in cores if f"cpu{core}" in lines] or list(lines.values())
    # user nice system idle iowait irq softirq steal
    return len(mine), sum(sum(fields[3:7]) for fields in mine), sum(fields[7] for fields in mine)


class Watch:
    """Measures the load that other programs put on our cores."""

    def __init__(self):
        self.began = self._read()

    @staticmethod
    def _read():
        """Return (clock, idle time, stolen time, CPU time of this process tree, core count). Times are in seconds."""
        with open("/proc/stat", encoding="ascii") as file:
            count, idle, stolen = core_times(file.read(), os.sched_getaffinity(0))
        own = [resource.getrusage(who) for who in (resource.RUSAGE_CHILDREN, resource.RUSAGE_SELF)]
        tick = os.sysconf("SC_CLK_TCK")
        return time.monotonic(), idle / tick, stolen / tick, sum(use.ru_utime + use.ru_stime for use in own), count

    def taken(self):
        """Return two averages since the start: cores used by other programs, and cores stolen by the hypervisor."""
        now = self._read()
        seconds, idle, stolen, own = (b - a for a, b in zip(self.began[:4], now[:4]))
        return max(0.0, seconds * now[4] - idle - stolen - own) / seconds, stolen / seconds


@dataclass
class Run:
    """The result of one `chorale train` run. The float fields are CPU loads in CPU seconds per second."""

    steps: list  # milliseconds
    summary: dict
    used: float = 0.0  # mean over the workers
    waited: float = 0.0  # run-queue wait, maximum over the workers
    others: float = 0.0
    stolen: float = 0.0
    period: int = 1  # steps per round of the method

    @property
    def samples(self):
        """The mean step of each round, because the steps within a round differ by design. One round has only its steps."""
        size = self.period if len(self.steps) > self.period else 1
        return [sum(self.steps[first : first + size]) / size for first in range(0, len(self.steps), size)]

    @property
    def step_ms(self):
        return sum(self.steps) / len(self.steps)

    @property
    def lacked(self):
        """CPU time per second that a worker lost to other programs or the hypervisor."""
        return min(self.waited, self.others) + self.stolen

    def disturbed(self, cores):
        """True if background load was too high."""
        return self.lacked > LACKED or self.others > CROWDED * cores


def run_of(steps, summary, watch, period=1):
    """Build the Run for a training job that has just ended. `watch` is None for a job on other hosts."""
    others, stolen = watch.taken() if watch else (0.0, 0.0)
    workers = list(zip(*(summary["processor"][name] for name in ("wall_s", "run_s", "wait_s"))))
    used = sum(run / wall for wall, run, _ in workers) / len(workers)
    waited = max(others if wait is None else wait / wall for wall, _, wait in workers)
    return Run(steps, summary, used, waited, others, stolen, period)


@dataclass
class Turn:
    """A run with the baseline runs before and after it. `bases` is empty for the baseline itself."""

    run: Run
    bases: tuple = ()

    @property
    def runs(self):
        return (self.run, *self.bases)

    @property
    def efficiency(self):
        """A worker's images per second, divided by the baseline's. Their batches differ under strong scaling."""
        if not self.bases:
            return 1.0
        share = self.run.summary.get("batch", 1) / self.bases[0].summary.get("batch", 1)
        return share * sum(run.step_ms for run in self.bases) / len(self.bases) / self.run.step_ms


def relative(values):
    """Return the half-width of the mean's 95 % confidence interval, divided by the mean."""
    return interval.half_width(values) * len(values) / sum(values)


class Result:
    """Combines a cell's repetitions (turns). Turns with high background load are ignored, unless all had it."""

    def __init__(self, turns, cores):
        self.cores = cores
        quiet = [turn for turn in turns if not any(run.disturbed(cores) for run in turn.runs)]
        self.quiet, self.turns = len(quiet), quiet or turns
        self.runs = [turn.run for turn in self.turns]
        self.bases = list({id(run): run for turn in self.turns for run in turn.bases}.values())
        self.efficiency = sum(turn.efficiency for turn in self.turns) / len(self.turns)
        self.error = self._error()

    def _error(self):
        """Return the relative half-width of the 95 % confidence interval. It uses the variation between repetitions,
        or between single steps or rounds if there are fewer than three repetitions."""
        if len(self.turns) > 2:
            return relative([turn.efficiency if turn.bases else turn.run.step_ms for turn in self.turns])
        return math.hypot(*(relative([step for run in runs for step in run.samples]) for runs in (self.runs, self.bases) if runs))

    @property
    def settled(self):
        """The number of undisturbed turns, or 0 while the confidence interval is too wide."""
        return self.quiet if self.error <= WIDE else 0

    def doubts(self, none, crowd):
        """Return the reasons to distrust the result. `none` is True for --allreduce=none. `crowd` is a warning about
        oversubscribed cores, or empty."""
        found, worst = [], max((run for turn in self.turns for run in turn.runs), key=lambda run: run.lacked)
        if not self.quiet:
            taken = max(run.others + run.stolen for turn in self.turns for run in turn.runs)
            found.append(
                f"the machine was busy: other programs used {taken:.1f} of {self.cores} cores, "
                f"a worker waited for a core for {100 * min(worst.lacked, 1):.0f} % of the time"
            )
        if crowd:
            found.append(crowd)
        if not self.error <= WIDE:
            found.append(f"95 % interval of ± {100 * self.error:.0f} %" if self.error < 10 else "no 95 % interval")
        if none and self.efficiency < LOW:
            found.append(f"`none` sends nothing but reaches only {100 * self.efficiency:.0f} %: workers slow each other down")
        if self.efficiency > HIGH:
            found.append(f"{100 * self.efficiency:.0f} % efficiency is implausible: the baseline was slowed down")
        return "; ".join(found)


def in_turns(run_cell, run_base, latest, least, seconds, cores, now=time.monotonic):
    """Run baseline and cell alternately, at least `least` times. Continue until the result is reliable or time
    (`seconds`) runs out. `run_base` is None for the baseline itself. `latest` is a baseline run to reuse, or None."""
    began, turns = now(), []
    while True:
        if run_base is None:
            turns.append(Turn(run_cell()))
        else:
            latest = latest or run_base()
            turns.append(Turn(run_cell(), (latest, latest := run_base())))
        result, count = Result(turns, cores), len(turns)
        if result.settled >= least or (count >= least and (now() - began) * (count + 1) / count > seconds):
            return result
