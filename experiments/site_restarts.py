#!/usr/bin/env python3
"""Measures the loss of a job whose sites are all killed and restarted, one after another.

Each site is a torchrun job of two ranks on an emulated host. They run pytorch/language_model.py,
which has no checkpoints and sets its own learning rate. The experiment needs root."""

from __future__ import annotations

import pathlib
import re
import tempfile
from typing import Iterator

from chorale._places import EXPERIMENTS
from chorale.lab import king_james, site_hosts
from chorale.lab.experiment import Experiment
from chorale.lab.options import Option, whole
from chorale.lab.tables import Row, Rows, markdown

SCRIPT = EXPERIMENTS / "pytorch/language_model.py"
LINK = "1gbit"
SITES = 3
RANKS = 2
PERIOD = 10
METHOD = f"diloco:period={PERIOD},rate=0.5,momentum=0.8"
KILLED_AT = (0.1, 0.4, 0.7)  # for each site, as a share of the steps; the script evaluates there
EVALUATION = re.compile(r"^step (\d+): validation loss (\S+)$", re.M)
JOIN = re.compile(r"has joined at step (\d+)")


class Job:
    def __init__(self, hosts: site_hosts.Hosts, python: str, script: list[str], steps: int):
        self._hosts = hosts
        self._python = python
        self._script = script
        self._steps = steps
        self._starts = 0

    def start(self, site: int, seed: int) -> None:
        """A script that begins again would repeat its batches, so each start has its own seed."""
        self._starts += 1
        words = [self._python, "-m", "torch.distributed.run", f"--nproc_per_node={RANKS}"]
        words += ["-m", "chorale.launch", f"--method={METHOD}", f"--steps={self._steps}"]
        words += site_hosts.site_options(site, SITES)
        words += [*self._script, f"--seed={10 * seed + self._starts}", f"--max_iters={self._steps}"]
        self._hosts.start(site, words)

    def _losses(self, site: int) -> dict[int, float]:
        found = EVALUATION.findall(self._hosts.output(site))
        return {int(step): float(loss) for step, loss in found}

    def restart(self, site: int, seed: int) -> int:
        """Kill a site, and return the steps that it has missed once it has joined again."""
        last_original = SITES - 1  # Its script's steps are still those of the job.
        due = KILLED_AT[site] * self._steps
        self._hosts.wait_until(lambda: max(self._losses(last_original), default=0) >= due)
        last_round = max(self._losses(last_original)) // PERIOD * PERIOD
        self._hosts.kill(site)
        self.start(site, seed)
        self._hosts.wait_until(lambda: JOIN.search(self._hosts.output(site)))
        return int(JOIN.findall(self._hosts.output(site))[0]) - last_round

    def final_loss(self) -> float:
        """Any site whose script reaches its last step evaluates the job's final model."""
        self._hosts.wait_until(self._hosts.have_ended)
        all_losses = [self._losses(site) for site in range(SITES)]
        return next(losses[self._steps] for losses in all_losses if self._steps in losses)


class SiteRestarts(Experiment):
    options = (
        Option("seeds", "3", "pairs of trainings", whole(1)),
        Option("steps", "2000", "steps of the job with restarts", whole(100)),
        king_james.OPTION,
    )
    kind = "Emulated"
    timed = False

    def cases(self) -> Iterator[Row]:
        for seed in range(1, self.args.seeds + 1):
            yield {"seed": seed}

    def train(self, seed: int, steps: int, restarts: bool) -> tuple[float, int]:
        """Return the final loss, and the steps that sites have missed."""
        folder = pathlib.Path(tempfile.mkdtemp(prefix="logs-", dir=self.out))
        script = [str(SCRIPT), str(king_james.text_of(self))]
        with site_hosts.hosts(SITES, LINK, folder, self._environment({})) as hosts:
            job = Job(hosts, self.python("torch"), script, steps)
            for site in range(SITES):
                job.start(site, seed)
            missed = sum(job.restart(site, seed) for site in range(SITES) if restarts)
            return job.final_loss(), missed

    def measure(self, seed: int) -> Row:
        steps = self.args.steps
        loss, missed = self.train(seed, steps, restarts=True)
        equal_steps = steps - round(missed / SITES / PERIOD) * PERIOD
        undisturbed, _ = self.train(seed, equal_steps, restarts=False)
        return {
            "steps": steps,
            "missed": missed,
            "loss": loss,
            "undisturbed_steps": equal_steps,
            "undisturbed_loss": undisturbed,
        }

    @staticmethod
    def table(rows: Rows) -> str:
        lines = [
            [
                row["seed"],
                row["missed"],
                f"{row['loss']:.3f}",
                row["undisturbed_steps"],
                f"{row['undisturbed_loss']:.3f}",
                f"{100 * (row['loss'] / row['undisturbed_loss'] - 1):+.1f} %",
            ]
            for row in rows
        ]
        head = ["seed", "steps missed", "validation loss", "undisturbed steps", "undisturbed loss"]
        shares = ", ".join(f"{100 * share:.0f} %" for share in KILLED_AT)
        return (
            f"{SITES} sites of {RANKS} ranks make {rows[0]['steps']} steps with `{METHOD}`. One "
            f"after another, they are killed after {shares} of the steps. The undisturbed job is "
            "shorter, so that its sites together make as many steps.\n\n"
            f"{markdown([*head, 'difference'], lines)}"
        )


if __name__ == "__main__":
    SiteRestarts.main()
