#!/usr/bin/env python3
"""Times a method's step() beside the plain optimizer's, with 25M parameters, and counts its memory."""

from __future__ import annotations

import json
import pathlib
from statistics import median
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment, Failure, alternate
from chorale.lab.options import FILE, Option, whole
from chorale.lab.peers import PYTHON
from chorale.lab.stats import spread
from chorale.lab.tables import Row, Rows, column, markdown

PERIOD = 5
CASES = ("diloco", "sgd"), ("diloco", "adamw"), ("gossip", "adamw")


class MethodStep(Experiment):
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
        PYTHON,
    )

    def cases(self) -> Iterator[Row]:
        checkouts = ["this", "other"] if self.args.other else ["this"]
        for number, turn in alternate(
            self.args.rounds, *([(*case, each) for each in checkouts] for case in CASES)
        ):
            yield dict(zip(("round", "method", "optimizer", "checkout"), (number, *turn)))

    def measure(self, method: str, optimizer: str, checkout: str, **_: int) -> Row:
        variables = {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        if checkout == "other":
            root = pathlib.Path(self.args.other).resolve()
            variables.update(
                PYTHONPATH=f"{root}/python:{root}/comm/python",  # Release 0.3.0 has the second folder.
                CHORALE_LIBRARY=f"{root}/build/release/libchorale.so.0",
            )
            if not pathlib.Path(variables["CHORALE_LIBRARY"]).exists():
                raise Failure(f"--other={root}: it has no libchorale: run its experiments/setup.sh")
        spec = f"diloco:period={PERIOD}" if method == "diloco" else method
        found = json.loads(
            self.output(
                self.program,
                "run",
                "-n2",
                "--",
                self.python("torch"),
                "-m",
                "chorale.launch",
                f"--method={spec}",
                EXPERIMENTS / "bench/torch_step.py",
                optimizer,
                2 * PERIOD,
                self.args.width,
                **variables,
            )
        )
        steps = [
            step for number, step in enumerate(found["steps"], 1) if number > 1 and number % PERIOD
        ]
        return {
            **{key: round(median(step[key] for step in steps), 2) for key in ("plain_ms", "ms")},
            "last_ms": round(found["steps"][-1]["ms"], 2),
            "held": round(max(step["held"] for step in found["steps"]), 2),
            "peak": round(found["peak"], 2),
            "torch": found["torch"],
        }

    @staticmethod
    def table(rows: Rows) -> str:
        keys, rows = (
            ("method", "optimizer", "checkout"),
            [{**row, "ratio": row["ms"] / row["plain_ms"]} for row in rows],
        )
        forms = {
            "plain_ms": ".1f",
            "ms": ".1f",
            "ratio": ".2f",
            "last_ms": ".0f",
            "held": ".2f",
            "peak": ".2f",
        }
        return (
            f"PyTorch {rows[0]['torch']}. Medians of {rows[-1]['round']} rounds (smallest..largest).\n\n"
        ) + markdown(
            [
                *keys,
                "plain step, ms",
                "step, ms",
                "step ÷ plain",
                "step with exchange, ms",
                "vectors held",
                "peak vectors",
            ],
            (
                [
                    *case,
                    *(
                        spread(column(rows, key, **dict(zip(keys, case))), form)
                        for key, form in forms.items()
                    ),
                ]
                for case in dict.fromkeys(tuple(row[key] for key in keys) for row in rows)
            ),
        )


if __name__ == "__main__":
    MethodStep.main()
