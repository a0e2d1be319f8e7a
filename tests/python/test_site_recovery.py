"""What a job of sites keeps across stops, and what it keeps out. The gradients are constant."""

import functools
import re
import signal
import unittest

import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python.site_jobs import Sites
from tests.python.support import init

PERIOD = 4
LOCAL = f"local:period={PERIOD}"
DILOCO = f"diloco:period={PERIOD}"
LONG = 600


def count(place, stop, step_size=lambda site, step: 1, width=1, obeys=True):
    """Add to the weights in each step, and save at the end. Return the weight after each step."""
    init("gloo")
    asked = []
    signal.signal(signal.SIGTERM, lambda *_: asked.append(True))
    layer = nn.Linear(width, 1, bias=False)
    nn.init.constant_(layer.weight, place.site if width > 1 else 0)
    model = DDP(layer)
    optimizer = torch.optim.SGD(model.parameters(), 1)
    checkpoint = place.folder / f"checkpoint{place.site}"
    first = 0
    if checkpoint.exists():
        first, weights, state = torch.load(checkpoint)
        layer.load_state_dict(weights)
        optimizer.load_state_dict(state)
    history = []
    for step in range(first, stop):
        place.pace()
        optimizer.zero_grad()
        model(torch.full([width], -float(step_size(place.site, step)))).sum().backward()
        optimizer.step()
        history.append(layer.weight[0, 0].item())
        if asked and obeys:
            break
    if place.rank == 0:
        torch.save((step + 1, layer.state_dict(), optimizer.state_dict()), checkpoint)
    return history


def diloco_weight(rounds):
    weight = momentum = 0
    for _ in range(rounds):
        momentum = 0.9 * momentum + PERIOD
        weight += 0.7 * (PERIOD + 0.9 * momentum)
    return weight


def run_until(job, stop, *options, **habits):
    for site in range(job.count):
        job.start(site, *options, function=functools.partial(count, stop=stop, **habits))
    return job.finish()[0][0][-1]


class Stops(unittest.TestCase):
    def test_a_planned_stop_keeps_the_outer_momentum(self):
        with Sites(3, None, DILOCO, 6 * PERIOD, ranks=2) as job:
            run_until(job, 3 * PERIOD)
            self.assertAlmostEqual(run_until(job, 6 * PERIOD), diloco_weight(6), 3)
            self.assertNotIn("starts at 0", job.output(0))
            longer = run_until(job, 8 * PERIOD, f"--steps={8 * PERIOD}")
            self.assertAlmostEqual(longer, diloco_weight(8), 3)

    def test_a_checkpoint_of_0_6_0_resumes_without_it(self):
        with Sites(2, None, DILOCO, 6 * PERIOD) as job:
            run_until(job, 3 * PERIOD)
            for path in job.folder.glob("checkpoint*"):
                saved = torch.load(path)
                (entry,) = saved[2]["param_groups"][0]["chorale 0"]
                entry["layout"] = 4
                del entry["job"], entry["rounds"], entry["outer"]
                torch.save(saved, path)
            self.assertAlmostEqual(run_until(job, 6 * PERIOD), 2 * diloco_weight(3), 3)
            self.assertIn("no outer momentum", job.output(0))

    def test_a_stale_site_does_not_roll_the_job_back(self):
        with Sites(2, functools.partial(count, stop=LONG), LOCAL, LONG) as job:
            job.variables["CHORALE_DEADLINE"] = "2"
            job.begin_held()
            job.signal(1, signal.SIGSTOP)
            job.hurry([0], 40)
            job.signal(0, signal.SIGTERM)
            saved = job.end_of(0)[0][-1]
            job.signal(1, signal.SIGCONT)
            job.start(0)
            job.await_output(0, "all sites continue from it")
            (history,) = job.finish()[0]
            self.assertEqual((history[0], history[-1]), (saved + 1, LONG))

    def terminate_while_waiting(self, job):
        job.begin_held()
        job.kill(0)
        job.await_output(1, "no majority")
        job.signal(1, signal.SIGTERM)

    def test_a_waiting_site_saves_after_sigterm(self):
        with Sites(2, functools.partial(count, stop=LONG), LOCAL, LONG, ranks=2) as job:
            self.terminate_while_waiting(job)
            saved = job.end_of(1)[0][-1]
            history = job.run()[1][0]
            self.assertEqual((history[0], history[-1]), (saved + 1, LONG))

    def test_a_script_that_ignores_sigterm_goes_on(self):
        with Sites(2, functools.partial(count, stop=LONG, obeys=False), LOCAL, LONG) as job:
            self.terminate_while_waiting(job)
            job.await_output(1, "so that the script can save")
            job.start(0)
            job.await_output(0, "has joined")
            (history,) = job.finish()[1]
            self.assertEqual(len(history), LONG)
            self.assertIn("with a common model on sites 0, 1", job.output(1))

    def test_the_wait_for_other_sites_has_a_timeout_of_its_own(self):
        with Sites(2, functools.partial(count, stop=8), LOCAL, 8, "--site-timeout=1h") as job:
            job.start(0, "--wait-timeout=0.3s")
            job.end_of(0, code=1)
            self.assertIn("has waited 0.3 s for site 1", job.output(0))


class HugeUpdates(unittest.TestCase):
    def final_weight(self, sites, *options):
        """These sites make one step of 3001 in the third of four rounds."""

        def step_size(site, step):
            return 3001 if site in sites and step == 2 * PERIOD else 1

        with Sites(3, None, LOCAL, 4 * PERIOD, *options) as job:
            weight = run_until(job, 4 * PERIOD, step_size=step_size)
            return round(weight, 2), job.output(2).count("site 2 loses its round from step 8")

    def test_one_site_loses_its_round(self):
        self.assertEqual(self.final_weight([2]), (round(4 * PERIOD - PERIOD / 3, 2), 1))

    def test_a_jump_of_all_sites_is_kept(self):
        self.assertEqual(self.final_weight([0, 1, 2]), (4 * PERIOD + 3000, 0))

    def test_the_rule_can_be_turned_off(self):
        self.assertEqual(self.final_weight([2], "--update-limit=inf"), (4 * PERIOD + 1000, 0))


class Starts(unittest.TestCase):
    def test_a_start_sends_only_the_vectors_that_a_site_lacks(self):
        """Apart from the start, both sites send the same."""
        width = 1000

        def copied_vectors(job, rounds):
            run_until(job, rounds * PERIOD, f"--steps={rounds * PERIOD}", width=width)
            texts = [re.search(r"has sent ([\d,]+)", job.output(site))[1] for site in range(2)]
            first, second = (int(text.replace(",", "")) for text in texts)
            return (first - second) / (4 * width)

        with Sites(2, None, DILOCO, PERIOD) as job:
            self.assertEqual(copied_vectors(job, 1), 0, "the weights of site 0 are zeros")
            self.assertEqual(copied_vectors(job, 2), 0, "the checkpoints are equal")
            (job.folder / "checkpoint1").unlink()
            self.assertEqual(copied_vectors(job, 3), 2, "the weights and the momentum")
