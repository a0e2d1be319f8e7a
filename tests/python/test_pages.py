"""Wire formats with pages under DDP, in methods and in chorale.simulate."""

import os
import tempfile
import unittest

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python.launchers import launched, simulated
from tests.python.support import Job

WIDTH = 8192
TWO_BITS = "--wire=quantized:bits=2"
ONE_NODE = "quantized encodes only between nodes, so the workers of this one send f32"


def input_of(rank):
    return torch.randn(WIDTH, generator=torch.Generator().manual_seed(rank))


def train(backend="gloo", nodes=None, width=WIDTH):
    """Return a script whose worker r is on nodes[r], and whose result is its weights.

    Each worker's gradient is its input, and two steps move the weights by minus the mean.
    """

    def work(rank, size):
        if nodes:
            os.environ["CHORALE_NODE"] = nodes[rank]
        dist.init_process_group(backend)
        layer = nn.Linear(width, 1, bias=False)
        nn.init.zeros_(layer.weight)
        model = DDP(layer)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
        for _ in range(2):
            optimizer.zero_grad()
            model(input_of(rank)[:width]).sum().backward()
            optimizer.step()
        return layer.weight.flatten().tolist()

    return work


def gossip(folder, nodes=None, first=0):
    """Return such a script of 8 steps, which saves each worker after 5, or resumes there."""

    def work(rank, size):
        if nodes:
            os.environ["CHORALE_NODE"] = nodes[rank]
        dist.init_process_group("gloo")
        layer = nn.Linear(WIDTH, 1, bias=False)
        nn.init.zeros_(layer.weight)
        model = DDP(layer)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
        path = os.path.join(folder, str(rank))
        if first:
            saved = torch.load(path)
            layer.load_state_dict(saved["model"])
            optimizer.load_state_dict(saved["optimizer"])
        for step in range(first, 8):
            if step == 5 and not first:
                torch.save({"model": layer.state_dict(), "optimizer": optimizer.state_dict()}, path)
            optimizer.zero_grad()
            model(input_of(rank)).sum().backward()
            optimizer.step()
        return layer.weight.flatten().tolist()

    return work


class Pages(unittest.TestCase):
    def error_of(self, results):
        """Return the relative squared error of the weights, which must be equal on all workers."""
        self.assertEqual(results, [results[0]] * len(results))
        weights = torch.tensor(results[0])
        exact = -sum(map(input_of, range(len(results))))[: len(weights)] / len(results)
        return float((weights - exact).square().sum() / exact.square().sum())

    def test_the_backend_compresses_between_nodes(self):
        job = Job(3, train("chorale", "aab"), CHORALE_WIRE="quantized")
        self.assertTrue(1e-4 < self.error_of(job.results) < 0.03)
        self.assertNotIn(ONE_NODE, job.output)

    def test_real_and_simulated_workers_get_the_same_bits(self):
        for method in "auto", "diloco:period=1,rate=1,momentum=0":
            real = launched(3, train(nodes="abc"), method, "--wire=quantized")
            self.assertTrue(1e-4 < self.error_of(real.results) < 0.05, method)
            run = simulated(3, train(), method, "--wire=quantized")
            self.assertEqual(run.results, real.results, method)
            sent = run.column("bytes_per_worker")
            nominal = 2 * 2 / 3 * WIDTH * 4 / 8
            self.assertAlmostEqual((sent[2] - sent[1]) / nominal, 1, delta=0.02, msg=method)
            self.assertNotIn(ONE_NODE, real.output + run.output)

    def test_gossip_in_two_bits_keeps_the_mean_and_resumes_exactly(self):
        exact = -4 * sum(map(input_of, range(3))) / 3
        for method in "gossip", "gossip:order=overlapped":
            with tempfile.TemporaryDirectory() as folder:
                real = launched(3, gossip(folder, "abc"), method, TWO_BITS).results
                resumed = launched(3, gossip(folder, "abc", first=5), method, TWO_BITS).results
                self.assertEqual(resumed, real, method)
                self.assertEqual(simulated(3, gossip(folder), method, TWO_BITS).results, real)
            self.assertLess(float((torch.tensor(real).mean(0) - exact).abs().max()), 1e-5)

    def test_a_method_uses_auto_unless_it_names_its_allreduce(self):
        def weights(method):
            return simulated(4, train(), method, "--wire=quantized").results

        for method in "synchronous:", "diloco:period=1,":
            plain, halving, ring = (
                weights(f"{method}{inner}".rstrip(":,"))
                for inner in ("", "inner=rhd", "inner=ring")
            )
            self.assertEqual(plain, halving, method)
            self.assertNotEqual(plain, ring, method)

    def test_a_method_in_python_uses_auto_unless_it_names_its_allreduce(self):
        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            file.write("def step(worker, by=''):\n")
            file.write("    worker.parameters = worker.mean(worker.parameters, by or None)\n")
            file.flush()
            plain, halving, ring = (
                simulated(4, train(), file.name + option, "--wire=quantized").results
                for option in ("", ":by=rhd", ":by=ring")
            )
        self.assertEqual(plain, halving)
        self.assertNotEqual(plain, ring)

    def test_one_node_sends_f32_and_says_so_once(self):
        for run in (
            launched(3, train(), "ring", "--wire=quantized"),
            Job(3, train("chorale"), CHORALE_WIRE="quantized"),
        ):
            self.assertLess(self.error_of(run.results), 1e-12)
            self.assertEqual(run.output.count(ONE_NODE), 1, run.output)
            self.assertNotIn("does not apply", run.output)

    def test_a_method_on_one_node_names_the_format_that_it_sends(self):
        output = launched(3, train(), "double-buffered", "--wire=quantized").output
        self.assertIn("wire=f32", output)
        self.assertNotIn("wire=quantized", output)

    def test_three_bits_run_with_auto_where_a_ring_is_refused(self):
        self.assertLess(
            self.error_of(simulated(13, train(), "auto", "--wire=quantized:bits=3").results), 0.2
        )

    def test_adam_learns_small_columns_beside_large_ones(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            units = torch.tensor([1000.0, *[1.0] * 7]).repeat(8)
            torch.manual_seed(0)
            truth = torch.randn(64, 32) / units[:, None]
            layer = nn.Linear(64, 32, bias=False)
            nn.init.zeros_(layer.weight)
            model = DDP(layer)
            optimizer = torch.optim.Adam(model.parameters(), lr=0.04)
            schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 400)
            torch.manual_seed(1 + rank)
            for _ in range(400):
                inputs = torch.randn(128, 64) * units
                optimizer.zero_grad()
                nn.functional.mse_loss(model(inputs), inputs @ truth).backward()
                optimizer.step()
                schedule.step()
            return float(((layer.weight - truth.T) * units).square().mean())

        for unexplained in simulated(2, work, "auto", "--wire=quantized").results:
            self.assertLess(unexplained, 0.05)

    def test_a_short_bucket_is_exact_without_a_warning(self):
        run = launched(3, train(nodes="aab", width=1023), "ring", "--wire=mxfp4")
        self.assertLess(self.error_of(run.results), 1e-12)
        self.assertNotIn("does not apply", run.output)
