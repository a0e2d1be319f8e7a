"""Tests the average model of a simulation, and the model that each logged value describes."""

import copy
import unittest

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from tests.python.launchers import simulated

WORKERS, STEPS = 3, 11
HELD_OUT = torch.randn(16, 4, generator=torch.Generator().manual_seed(9))


def network(normalizes=True):
    torch.manual_seed(1)
    middle = torch.nn.BatchNorm1d(5) if normalizes else torch.nn.Tanh()
    return torch.nn.Sequential(torch.nn.Linear(4, 5), middle, torch.nn.Linear(5, 1))


def score(model):
    model.eval()
    with torch.no_grad():
        value = model(HELD_OUT).square().mean().item()
    model.train()
    return value


def as_lists(model):
    tensors = [*model.named_parameters(), *model.named_buffers()]
    return {name: tensor.tolist() for name, tensor in tensors if tensor.is_floating_point()}


def step(model, optimizer, rank, number):
    generator = torch.Generator().manual_seed(100 * number + rank)
    optimizer.zero_grad()
    (model(torch.randn(8, 4, generator=generator) + rank) - rank).square().mean().backward()
    optimizer.step()


def evaluates_on_rank_0(rank, size, normalizes=True):
    """Return the worker's own model after each step."""
    dist.init_process_group("gloo")
    module = network(normalizes)
    model = DDP(module, broadcast_buffers=False)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)
    saved = {}
    for number in range(1, STEPS + 1):
        step(model, optimizer, rank, number)
        saved[number] = as_lists(module)
        if rank == 0:
            chorale.log(score=score(module))
    return saved


def score_of_mean(states):
    model = network()
    means = {name: torch.tensor([state[name] for state in states]).mean(0) for name in states[0]}
    model.load_state_dict(means, strict=False)
    return score(model)


def models_of(run, name):
    return {int(row["step"]): row[f"model_of_{name}"] for row in run.rows if row[f"log_{name}"]}


class FixedPartners(unittest.TestCase):
    def test_rank_0_scores_the_average_and_the_training_stays_the_same(self):
        for method in "gossip:graph=one-peer-exponential", "diloco:period=4", "sparseloco:period=4":
            with self.subTest(method):
                steps = f"--steps={STEPS}"
                own = simulated(WORKERS, evaluates_on_rank_0, method, steps, "--own-model")
                average = simulated(WORKERS, evaluates_on_rank_0, method, steps)
                self.assertEqual(average.results, own.results)
                self.assertEqual(average.column("training_loss"), own.column("training_loss"))
                for cost in "simulated_s", "bytes_per_worker":
                    self.assertGreater(average.column(cost)[STEPS], own.column(cost)[STEPS])

                scores = average.column("log_score")
                self.assertEqual(list(scores), list(range(1, STEPS + 1)))
                for number, value in scores.items():
                    expected = score_of_mean([saved[number] for saved in own.results])
                    self.assertAlmostEqual(value, expected, delta=1e-5 * expected)
                self.assertGreater(abs(own.column("log_score")[3] / scores[3] - 1), 0.01)

                self.assertEqual(set(models_of(average, "score").values()), {"average"})
                self.assertNotIn("no effect", average.output)
                self.assertEqual(models_of(own, "score")[3], "worker 0")
                self.assertEqual(models_of(own, "score")[STEPS], "average")

    def test_the_shared_model_and_the_workers_own_are_named(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            model = DDP(network(normalizes=False))
            optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
            for number in range(3):
                step(model, optimizer, rank, number)
                chorale.log(before=rank)
                chorale.log(score=score(model))

        run = simulated(WORKERS, work, "diloco:period=2", "--shared-model")
        self.assertEqual(models_of(run, "score"), {1: "shared", 2: "average", 3: "shared"})
        self.assertEqual(models_of(run, "before"), {1: "own", 2: "average", 3: "own"})
        rival = simulated(WORKERS, work, "local:period=2", "--shared-model")
        self.assertEqual(set(models_of(rival, "score").values()), {"average"})

    def test_a_method_that_keeps_the_models_equal_gets_no_warning(self):
        def work(rank, size):
            return evaluates_on_rank_0(rank, size, normalizes=False)

        for method in "powersgd:rank=1", "demo:k=2":
            with self.subTest(method):
                run = simulated(WORKERS, work, method)
                self.assertEqual(run.results, run.results[:1] * WORKERS)
                self.assertNotIn("differ", run.output)
                self.assertEqual(set(models_of(run, "score").values()), {"average"})

    def test_a_checkpoint_that_is_saved_during_an_evaluation_resumes_exactly(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            ends = []
            for is_interrupted in False, True:
                model = DDP(network(), broadcast_buffers=False)
                optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)
                for number in range(7):
                    if number == 3 and is_interrupted:
                        model.eval()
                        saved = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
                        model.train()
                        model = DDP(network(), broadcast_buffers=False)
                        optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)
                        model.load_state_dict(saved[0])
                        optimizer.load_state_dict(saved[1])
                    step(model, optimizer, rank, number)
                ends.append(as_lists(model))
            return ends

        for whole, resumed in simulated(WORKERS, work, "diloco:period=5").results:
            self.assertEqual(resumed, whole)

    def test_only_one_model_can_be_chosen(self):
        run = simulated(WORKERS, None, "diloco", "--own-model", "--shared-model", code=2)
        self.assertIn("not allowed with", run.output)


LENGTH = 40


def counts_passes(rank, size):
    """Each pass adds 1 to a weight. Gossip keeps the sum, so the mean weight counts the steps."""
    dist.init_process_group("gloo")
    module = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(module.weight)
    model = DDP(module)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    for number in range(1, LENGTH + 1):
        optimizer.zero_grad()
        (-model(torch.ones(1))).sum().backward()
        optimizer.step()
        if rank == 0:
            chorale.log(number=number)
            if number % 2 == 0:
                model.eval()
                chorale.log(weight=module.weight.item())
                model.train()
    if rank == 0:
        chorale.log(afterwards=module.weight.item())
    return module.weight.item()


class Asynchronous(unittest.TestCase):
    def run_with(self, fault, *options):
        options = (f"--steps={LENGTH}", f"--inject={fault}", *options)
        return simulated(WORKERS, counts_passes, "ad-psgd", *options)

    def test_a_score_is_the_average_at_its_simulated_time(self):
        own = self.run_with("straggler=0:3", "--own-model")
        average = self.run_with("straggler=0:3")
        self.assertEqual((average.results, average.meetings), (own.results, own.meetings))
        # Only the steps whose average the script has read take longer.
        free, paid = own.column("simulated_s"), average.column("simulated_s")
        delays = {n: (paid[n] - paid[n - 1]) - (free[n] - free[n - 1]) for n in free if n > 0}
        delayed = {number for number, seconds in delays.items() if abs(seconds) > 1e-9}
        self.assertGreater(len(delayed), 5)
        self.assertLessEqual(delayed, set(average.column("log_weight")))

        def is_mean(steps, weight):
            """Each worker may have one finished pass that it has not applied yet."""
            applied = round(WORKERS * weight)
            is_whole = abs(WORKERS * weight - applied) < 1e-3
            return is_whole and 0 <= WORKERS * steps - applied <= WORKERS

        curve = average.column("log_weight")
        self.assertGreater(len(curve), 5)
        self.assertEqual([point for point in curve.items() if not is_mean(*point)], [])
        self.assertFalse(all(is_mean(*point) for point in own.column("log_weight").items()))

    def test_the_idle_steps_of_a_slow_or_dead_worker_are_no_results(self):
        for fault, trained in ("straggler=0:4", range(8, 13)), ("die=0@55ms", range(4, 8)):
            with self.subTest(fault):
                run = self.run_with(fault)
                last_step = int(run.rows[-1]["step"])
                self.assertIn(max(run.column("log_number").values()), trained)
                self.assertRegex(run.output, rf"slow or dead, .* after \d+ of its {LENGTH} steps")
                for name in "weight", "afterwards":
                    self.assertAlmostEqual(run.column(f"log_{name}")[last_step], run.results[0])
                    self.assertEqual(models_of(run, name)[last_step], "average")

    def test_a_worker_that_keeps_up_gets_no_warning(self):
        run = self.run_with("straggler=1:4")
        self.assertNotIn("slow or dead", run.output)
