#!/usr/bin/env python3
"""Times a method's step() versus the plain optimizer's, and counts its memory.

Two workers under chorale.launch have 25M parameters in float32. Memory is counted in vectors of the
model's size, beyond the model, its gradient and the optimizer's state. The peak includes the
optimizer's temporary tensors and the transport's buffers, but not the end of the run.

The added time is what a step takes outside the optimizer's update, as a mean over the second half
of the run. With --steps=128, it includes the checks that only every 64th step makes."""

# Two workers run bench/torch_step.py under chorale.launch. Each run is one row, and a cell of the
# table is the median over the rounds.

from __future__ import annotations

import json
import pathlib
from statistics import mean, median
from typing import Iterator, NamedTuple

from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, alternate
from chorale.lab.options import FILE, Option, choice, whole
from chorale.lab.peers import PYTHON
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, groups, markdown


class Column(NamedTuple):
    key: str
    heading: str
    form: str


PERIOD = 5
SPECS = {"diloco": f"diloco:period={PERIOD}", "gossip": "gossip", "synchronous": "synchronous"}
METHODS_AND_OPTIMIZERS = (
    ("synchronous", "sgd"),
    ("diloco", "sgd"),
    ("diloco", "adamw"),
    ("gossip", "adamw"),
)
COLUMNS = (
    Column("plain_ms", "plain step, ms", ".1f"),
    Column("ms", "step, ms", ".1f"),
    Column("ratio", "step ÷ plain", ".2f"),
    Column("added_ms", "added, ms", ".3f"),
    Column("last_ms", "step with exchange, ms", ".0f"),
    Column("held", "vectors held", ".2f"),
    Column("peak", "peak vectors", ".2f"),
)


def ordinary_steps(steps: Rows, after: int) -> Rows:
    """Return the steps after this one, without those that end a period of DiLoCo."""
    return [step for number, step in enumerate(steps, 1) if number > after and number % PERIOD != 0]


def variables_for(checkout: pathlib.Path) -> dict[str, str]:
    """Return the environment variables with which Python imports another checkout's chorale."""
    library = checkout / "build/release/libchorale.so.0"
    if not library.exists():
        raise Failure(f"--other={checkout}: it has no libchorale: run its experiments/setup.sh")
    # Release 0.3.0 has its package in the second folder.
    search_path = f"{checkout}/python:{checkout}/comm/python"
    return {"PYTHONPATH": search_path, "CHORALE_LIBRARY": str(library)}


class MethodStep(Experiment):
    heading = "Time and memory of an optimizer step"
    options = (
        Option(
            "other",
            None,
            "another checkout with build/release, which runs in turn with this one",
            FILE,
        ),
        Option("rounds", "3", "repetitions; each starts with the other checkout", whole(1, 9999)),
        Option(
            "width",
            "707",
            "of each of the 50 layers; the default gives 25M parameters",
            whole(1, 9999),
        ),
        Option("steps", "10", "of each run", whole(PERIOD, 9999)),
        Option(
            "optimizer", "all", "run only the cases with this one", choice("sgd", "adamw", "all")
        ),
        PYTHON,
    )

    def cases(self) -> Iterator[Row]:
        checkouts = ["this", "other"] if self.args.other else ["this"]
        turns = []
        for method, optimizer in METHODS_AND_OPTIMIZERS:
            if self.args.optimizer not in (optimizer, "all"):
                continue
            case = {"method": method, "optimizer": optimizer}
            turns.append([{**case, "checkout": checkout} for checkout in checkouts])
        for number, turn in alternate(self.args.rounds, *turns):
            yield {"round": number, **turn}

    def version_of(self, checkout: pathlib.Path) -> str:
        """Name another checkout by its release, and by its commit if git knows that."""
        release = self.output(checkout / "build/release/chorale", "--version").strip()
        git = self.attempt("git", f"--git-dir={checkout}/.git", "rev-parse", "--short=7", "HEAD")
        if git.returncode != 0:
            return release
        return f"{release} at {git.stdout.strip()}"

    def measure(self, method: str, optimizer: str, checkout: str, **_round: int) -> Row:
        variables = {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        if checkout == "other":
            other = pathlib.Path(self.args.other).resolve()
            variables.update(variables_for(other))
            version = self.version_of(other)
        else:
            version = f"chorale {self.commit}"
        two_workers = [self.program, "run", "-n2", "--"]
        launch = [self.python("torch"), "-m", "chorale.launch", f"--method={SPECS[method]}"]
        script = [EXPERIMENTS / "bench/torch_step.py", optimizer, self.args.steps, self.args.width]
        result = json.loads(self.output(*two_workers, *launch, *script, **variables))
        steps = result["steps"]
        ordinary = ordinary_steps(steps, after=1)  # The first step sets up.
        second_half = ordinary_steps(steps, after=len(steps) // 2)
        period_ends = steps[PERIOD - 1 :: PERIOD]
        return {
            "plain_ms": round(median(column(ordinary, "plain_ms")), 2),
            "ms": round(median(column(ordinary, "ms")), 2),
            "added_ms": round(mean(column(second_half, "added_ms")), 3),
            "last_ms": round(period_ends[-1]["ms"], 2),
            "held": round(max(column(steps, "held")), 2),
            "peak": round(result["peak"], 2),
            "torch": result["torch"],
            "version": version,
        }

    @staticmethod
    def table(rows: Rows) -> str:
        rows = [{**row, "ratio": row["ms"] / row["plain_ms"]} for row in rows]
        columns = [each for each in COLUMNS if each.key in rows[0]]  # Release 0.7.0 had fewer.
        lines = []
        for runs in groups(rows, "method", "optimizer", "checkout").values():
            first = runs[0]
            cells = [spread(column(runs, shown.key), shown.form) for shown in columns]
            checkout = f"{first['checkout']}: {first['version']}"
            lines.append([first["method"], first["optimizer"], checkout, *cells])
        rounds = max(column(rows, "round"))
        legend = f"PyTorch {rows[0]['torch']}. Medians of {rounds} rounds (smallest..largest).\n\n"
        head = ["method", "optimizer", "checkout", *(shown.heading for shown in columns)]
        return legend + markdown(head, lines)


if __name__ == "__main__":
    MethodStep.main()
