#!/usr/bin/env python3
"""Measures the loss of a job whose sites are all killed and restarted, one after another.

Each site is a torchrun job of two ranks on an emulated host. They run pytorch/language_model.py,
which has no checkpoints and sets its own learning rate. The experiment needs root.

With --wireguard, each site is behind a NAT router, and a tunnel with a round trip of 80 ms joins
them. The link between two sites is then also cut for a while."""

from __future__ import annotations

import pathlib
import re
import tempfile
import time
from typing import Iterator

from chorale._places import ROOT
from chorale.lab import _clouds, king_james, site_hosts
from chorale.lab.experiment import Experiment
from chorale.lab.options import FLAG, Option, whole
from chorale.lab.tables import Row, Rows, markdown

SCRIPT = ROOT / "examples/pytorch/language_model.py"
LINK = "1gbit"
SITES = 3
RANKS = 2
# Debian's torchrun 1.13 cannot parse its defaults for these. They name a rank that does not exist.
_NO_REDIRECTS = (f"--redirects={RANKS}:1", f"--tee={RANKS}:1")
PERIOD = 10
METHOD = f"diloco:period={PERIOD},rate=0.5,momentum=0.8"
KILLED_AT = (0.1, 0.4, 0.7)  # for each site, as a share of the steps; the script evaluates there
EVALUATION = re.compile(r"^step (\d+): validation loss (\S+)$", re.M)
JOIN = re.compile(r"has joined at step (\d+)")

ROUND_TRIP = "80ms"
CUT_LINK = (0, 1)  # The last site stays in the job, so its script still counts the job's steps.
CUT_DURING = (0.1, 0.2)  # as shares of the steps
KILLED_AFTER_CUT_AT = (0.3, 0.5, 0.7)
DISCARD = re.compile(r"loses its round from step \d+ \((\d+) so far\)")
COMMON_END = re.compile(r"has ended with a common model")


class Job:
    _killed_at = KILLED_AT

    def __init__(self, hosts: site_hosts.Hosts, python: str, script: list[str], steps: int):
        self._hosts = hosts
        self._python = python
        self._script = script
        self._steps = steps
        self._starts = 0

    def _address(self, site: int) -> str:
        return site_hosts.address(site)

    def start(self, site: int, seed: int) -> None:
        """A script that begins again would repeat its batches, so each start has its own seed."""
        self._starts += 1
        words = [self._python, "-m", "torch.distributed.run", f"--nproc_per_node={RANKS}"]
        words += _NO_REDIRECTS
        words += ["-m", "chorale.launch", f"--method={METHOD}", f"--steps={self._steps}"]
        words += site_hosts.site_options(site, SITES, self._address)
        words += [*self._script, f"--seed={10 * seed + self._starts}", f"--max_iters={self._steps}"]
        self._hosts.start(site, words)

    def _losses(self, site: int) -> dict[int, float]:
        found = EVALUATION.findall(self._hosts.output(site))
        return {int(step): float(loss) for step, loss in found}

    def _await_share(self, share: float) -> int:
        """Wait for a share of the job's steps, and return the step of its latest known round."""
        last_original = SITES - 1  # Its script's steps are still those of the job.
        due = share * self._steps
        self._hosts.wait_until(lambda: max(self._losses(last_original), default=0) >= due)
        return max(self._losses(last_original)) // PERIOD * PERIOD

    def restart(self, site: int, seed: int) -> int:
        """Kill a site, and return the steps that it has missed once it has joined again."""
        last_round = self._await_share(self._killed_at[site])
        self._hosts.kill(site)
        self.start(site, seed)
        self._hosts.wait_until(lambda: JOIN.search(self._hosts.output(site)))
        return int(JOIN.findall(self._hosts.output(site))[0]) - last_round

    def final_loss(self) -> float:
        """Any site whose script reaches its last step evaluates the job's final model."""
        self._hosts.wait_until(self._hosts.have_ended)
        all_losses = [self._losses(site) for site in range(SITES)]
        return next(losses[self._steps] for losses in all_losses if self._steps in losses)


class _TunnelJob(Job):
    """Creating it sets up the network. It needs a second host for each site, as the router."""

    _killed_at = KILLED_AFTER_CUT_AT

    def __init__(self, hosts: site_hosts.Hosts, python: str, script: list[str], steps: int):
        super().__init__(hosts, python, script, steps)
        self._clouds = _clouds.Clouds(SITES, hosts.shell)
        for site in range(SITES):
            self._clouds.put_behind_nat(site, hosts.namespace(site))
        self._clouds.open_tunnel()
        for site in range(SITES):
            hosts.keep_services(site)
        self._round_trip_ms = self._clouds.round_trip_ms()

    def _address(self, site: int) -> str:
        return _clouds.tunnel_address(site)

    def _latest_join(self) -> int:
        outputs = "".join(self._hosts.output(site) for site in CUT_LINK)
        return max(map(int, JOIN.findall(outputs)))

    def _cut_link(self) -> tuple[int, float]:
        """Return the steps that the site left out has missed, and the seconds of the cut."""
        first_share, last_share = CUT_DURING
        last_round = self._await_share(first_share)
        self._clouds.cut(*CUT_LINK)
        began = time.monotonic()
        repaired_at = self._await_share(last_share)
        self._clouds.repair()
        cut_s = time.monotonic() - began
        self._hosts.wait_until(lambda: self._latest_join() >= repaired_at)
        return self._latest_join() - last_round, cut_s

    def disturb(self, seed: int) -> Row:
        missed, cut_s = self._cut_link()
        missed += sum(self.restart(site, seed) for site in range(SITES))
        return {"missed": missed, "cut_s": round(cut_s, 1)}

    def outcome(self) -> Row:
        """A site reports its 1st, 2nd, 4th... discarded round, so higher counts are too low."""
        loss = self.final_loss()
        outputs = self._hosts.all_outputs()
        discarded = [max(map(int, DISCARD.findall(output)), default=0) for output in outputs]
        return {
            "round_trip_ms": round(self._round_trip_ms, 1),
            "discarded": sum(discarded),
            "common": sum(bool(COMMON_END.search(output)) for output in outputs),
            "loss": loss,
        }


def _percentages(shares: tuple[float, ...]) -> list[str]:
    return [f"{100 * share:.0f} %" for share in shares]


def _tunnel_table(rows: Rows) -> str:
    undisturbed = {row["seed"]: row["loss"] for row in rows if not row["cut_s"]}
    lines = []
    for row in rows:
        difference = 100 * (row["loss"] / undisturbed[row["seed"]] - 1)
        lines.append(
            [
                row["seed"],
                f"{SITES} restarts, a cut of {row['cut_s']:.0f} s" if row["cut_s"] else "none",
                f"{row['round_trip_ms']:.1f}",
                row["missed"],
                f"at least {row['discarded']}" if row["discarded"] else 0,
                row["common"],
                f"{row['loss']:.3f}",
                f"{difference:+.1f} %" if row["cut_s"] else "",
            ]
        )
    head = ["seed", "faults", "median ping (ms)", "steps missed", "rounds discarded"]
    head += ["sites with the final model", "validation loss", "difference"]
    kills = ", ".join(_percentages(KILLED_AFTER_CUT_AT))
    cut = " to ".join(_percentages(CUT_DURING))
    return (
        f"{SITES} sites of {RANKS} ranks make {rows[0]['steps']} steps with `{METHOD}`. One after "
        f"another, they are killed after {kills} of the steps. From {cut}, the link between sites "
        f"{CUT_LINK[0]} and {CUT_LINK[1]} drops all packets. The undisturbed job has the same "
        "network and the same length, so its sites together make more steps.\n\n"
        f"{markdown(head, lines)}"
    )


class SiteRestarts(Experiment):
    options = (
        Option("seeds", "3", "pairs of trainings", whole(1)),
        Option("steps", "2000", "steps of the job with restarts", whole(100)),
        Option("wireguard", None, "train through NAT and a tunnel, and also cut a link", FLAG),
        king_james.OPTION,
    )
    kind = "Emulated"
    timed = False

    @property
    def section(self) -> str:
        return "site-wireguard" if self.args.wireguard else super().section

    def prepare(self) -> None:
        if self.args.wireguard:
            _clouds.check_tools()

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

    def _train_in_tunnel(self, seed: int, disturbed: bool) -> Row:
        folder = pathlib.Path(tempfile.mkdtemp(prefix="logs-", dir=self.out))
        script = [str(SCRIPT), str(king_james.text_of(self))]
        environment = self._environment({"CHORALE_PROGRAM": self.program})
        with site_hosts.hosts(2 * SITES, LINK, folder, environment, ROUND_TRIP) as hosts:
            job = _TunnelJob(hosts, self.python("torch"), script, self.args.steps)
            for site in range(SITES):
                job.start(site, seed)
            faults = job.disturb(seed) if disturbed else {"missed": 0, "cut_s": 0}
            return {"steps": self.args.steps, **faults, **job.outcome()}

    def measure(self, seed: int) -> Row | Rows:
        if self.args.wireguard:
            return [self._train_in_tunnel(seed, disturbed) for disturbed in (True, False)]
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
        if "cut_s" in rows[0]:
            return _tunnel_table(rows)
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
        shares = ", ".join(_percentages(KILLED_AT))
        return (
            f"{SITES} sites of {RANKS} ranks make {rows[0]['steps']} steps with `{METHOD}`. One "
            f"after another, they are killed after {shares} of the steps. The undisturbed job is "
            "shorter, so that its sites together make as many steps.\n\n"
            f"{markdown([*head, 'difference'], lines)}"
        )


if __name__ == "__main__":
    SiteRestarts.main()
