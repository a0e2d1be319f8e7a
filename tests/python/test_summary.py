"""The summary of a run, the warnings that follow from its facts, and the report of a long wait."""

import contextlib
import functools
import io
import json
import os
import re
import sys
import tempfile
import time
import types
import unittest
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from chorale import Error, launch
from chorale._training.context import _board, _console, _waits
from chorale._training.engines import _vectors
from chorale.torch import Method
from tests.python.generated.messages import summary, warnings
from tests.python.launchers import launched, simulated
from tests.python.site_jobs import Sites
from tests.python.support import DEADLINE, Job, init

WIDTH = 300
MODEL_BYTES = 4 * WIDTH * WIDTH
RING_BYTES = 4 * MODEL_BYTES // 3  # what each of three workers sends in an allreduce
CHECK_BYTES = 4000
DILOCO = "diloco:period=4"


def layer(seed=0):
    torch.manual_seed(seed)
    return nn.Linear(WIDTH, WIDTH, bias=False)


def train(model, optimizer, rank, steps, before_step=lambda model, step: None):
    for step in range(steps):
        optimizer.zero_grad()
        torch.manual_seed(100 * step + rank)
        model(torch.randn(2, WIDTH)).square().mean().backward()
        before_step(model, step)
        optimizer.step()


def script(rank, size, steps=10, bypasses=False, rate=0.1, backend="gloo", seed=0, **hooks):
    init(backend)
    model = DDP(layer(seed))
    optimizer = torch.optim.SGD(model.parameters(), rate)
    train(model.module if bypasses else model, optimizer, rank, steps, **hooks)
    dist.barrier()
    dist.destroy_process_group()


def script_with(**choices):
    return functools.partial(script, **choices)


class Facts(unittest.TestCase):
    def expect(self, facts, payload=None, **right):
        self.assertEqual({key: facts.get(key) for key in right}, right)
        if payload is not None:
            self.assertIn(facts["bytes_sent"] - payload, range(CHECK_BYTES))

    def test_exchanges_and_bytes_on_each_backend(self):
        for options, exchanges, payload, to_backend, differed in (
            (["ring"], 10, 10 * RING_BYTES, None, False),
            (["ring", "--carrier=torch", "--wire=bf16"], 10, 5 * RING_BYTES, None, False),
            ([DILOCO], 3, 3 * RING_BYTES, None, True),  # The short last period ends with a mean.
            ([DILOCO, "--carrier=torch"], 3, 0, 3 * MODEL_BYTES, True),
            (["gossip", "--carrier=torch"], 10, 10 * MODEL_BYTES, None, True),
            (["powersgd:rank=2"], 20, 20 * 2 * RING_BYTES // WIDTH, None, False),
            (["synchronous", "--carrier=torch"], None, None, None, False),
        ):
            with self.subTest(options):
                output = launched(3, script, *options, "--steps=10").output
                facts = summary(output)
                self.expect(facts, payload, steps=10, exchanges=exchanges, backend_bytes=to_backend)
                self.expect(facts, script_collectives=0, differed=differed, equal_at_end=True)
                self.assertEqual(output.count("chorale: summary: "), 4)
                self.assertIn("--steps took effect 1 time", output)
                self.assertEqual((warnings(output), output.count("wire")), ([], 1))

    def test_each_collective_of_the_script_counts_once(self):
        # A backend in Python also sees the two broadcasts by which DDP orders its buckets.
        for backend, calls, size in ("gloo", 9, 180), ("chorale", 11, 192):
            work = script_with(
                backend=backend, before_step=lambda *_: dist.reduce(torch.ones(5), 0)
            )
            output = launched(4, work, DILOCO, "--replica=2").output
            self.expect(
                summary(output), script_collectives=calls, script_bytes=size, equal_at_end=False
            )
            self.assertEqual(output.count("chorale: summary: "), 3)

    def test_a_method_has_the_facts_as_data_without_its_evaluations(self):
        def work(rank, size):
            model = layer()
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            optimizer = Method(model, optimizer, f"{DILOCO},late=1", evaluate=lambda: 0, every=2)
            train(model, optimizer, rank, 10)
            optimizer.finish()
            return optimizer.summary()

        job = Job(3, work)
        for facts in [*job.results, summary(job.output)]:
            self.expect(facts, 3 * RING_BYTES, exchanges=3, differed=True, equal_at_end=True)

    def test_a_simulation_writes_the_facts(self):
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "facts.json")
            simulated(3, script, DILOCO, "--method=ad-psgd", "--steps=10", f"--summary-out={path}")
            diloco, ad_psgd = json.loads(path.read_text())["trainings"]
        self.expect(diloco["summary"], 3 * RING_BYTES, steps=10, options={"--steps": 1})
        self.expect(ad_psgd["summary"], differed=True, equal_at_end=True, options={"--steps": 1})

    def test_the_backend_alone_has_one_line(self):
        output = Job(3, script_with(backend="chorale")).output
        self.assertEqual(output.count("chorale: summary: "), 1)
        self.assertGreaterEqual(summary(output)["bytes_sent"], 10 * RING_BYTES)

    def test_a_site_tells_of_its_rounds_and_of_changed_weights(self):
        def halve(model, step):
            model.module.weight.data /= 2 if step == 5 else 1

        def work(place):
            script(place.site, 1, steps=8, seed=place.site, before_step=halve)

        with Sites(2, work, DILOCO, 8) as job:
            job.run()
            output = job.output(1)
        self.expect(summary(output), steps=8, exchanges=2, equal_at_end=True)
        self.assertIn("own initial weights differed", output)
        self.assertIn("changes its weights", output)

    def test_only_an_exception_of_this_run_withholds_the_summary(self):
        """A notebook keeps the exception of an earlier cell, as the interpreter does at its end."""

        def failing(rank, size):
            script(rank, size)
            sys.last_value = ValueError("this run")

        with mock.patch.object(sys, "last_value", ValueError("earlier"), create=True):
            self.assertEqual(summary(launched(3, script, DILOCO).output)["steps"], 10)
            self.assertEqual(summary(launched(3, failing, DILOCO).output), {})
            self.assertIn("bytes_sent", summary(Job(3, script_with(backend="chorale")).output))

    def test_a_rank_that_never_answers_costs_only_the_last_fact(self):
        def work(rank, size):
            if rank == 1:
                _board.Board.add = lambda *_: None
            script(rank, size)

        with mock.patch.object(_board, "_LAST_WAIT_S", 0.1):
            self.expect(summary(launched(3, work).output), steps=10, equal_at_end=None)


class BuffersAndPasses(unittest.TestCase):
    @staticmethod
    def with_codebook(rank, size):
        init("gloo")
        module = nn.Sequential(layer(), nn.BatchNorm1d(WIDTH), nn.Identity())
        module[2].register_buffer("constant", torch.ones(3))
        module[2].register_buffer("book", torch.zeros(3))
        model = DDP(module)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        train(model, optimizer, rank, 4, lambda *_: module[2].book.add_(rank))

    @staticmethod
    def with_passes(passes_by_step):
        """The function returns a rank's number of backward passes before a step."""

        def work(rank, size):
            def further_passes(model, step):
                for _ in range(passes_by_step(rank, step) - 1):
                    model(torch.randn(2, WIDTH)).square().mean().backward()

            script(rank, size, steps=8, before_step=further_passes)

        return work

    def test_a_differing_buffer_is_named_before_the_statistics(self):
        for start, spec in (launched, "powersgd"), (launched, DILOCO), (simulated, "powersgd"):
            output = start(3, self.with_codebook, spec).output
            self.assertIn("equal at the end; their buffers differ at the end: 2.book and 2", output)
            self.assertEqual(warnings(output), [])

    def test_the_final_average_leaves_no_differing_buffer(self):
        output = launched(3, self.with_codebook, DILOCO, "--steps=4").output
        self.assertIsNone(summary(output)["differing_buffer"])

    def test_workers_with_other_buffers_end_normally(self):
        def add_cache(model, step):
            if dist.get_rank() == 1:
                model.module.register_buffer("cache", torch.ones(1), persistent=False)

        output = launched(3, script_with(before_step=add_cache), "powersgd").output
        self.assertIsNone(summary(output)["differing_buffer"])

    def test_steps_that_the_ranks_skip_in_different_iterations(self):
        work = self.with_passes(lambda rank, step: 2 if step == (0, 5)[rank] else 1)
        for start in launched, simulated:
            output = start(2, work, "powersgd", "--steps=8").output
            self.assertEqual((summary(output)["uneven_steps"], warnings(output)), (5, []))
            self.assertEqual(output.count("chorale: summary: "), 5)

    def test_accumulation_gets_no_warning(self):
        for passes, uneven in (lambda rank, _: 1 + rank, 8), (lambda _, step: 1 + step % 2, 0):
            output = launched(2, self.with_passes(passes), DILOCO).output
            self.assertEqual((summary(output)["uneven_steps"], warnings(output)), (uneven, []))

    def test_a_method_has_both_as_data(self):
        def work(rank, size):
            model = layer()
            model.register_buffer("seen", torch.zeros(2, dtype=torch.int32))
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 0.1), DILOCO)
            train(model, optimizer, rank, 3, lambda *_: model.seen.add_(rank))
            if rank == 1:
                model.weight.sum().backward()
            train(model, optimizer, rank, 1)
            optimizer.finish()
            return optimizer.summary()

        for facts in Job(3, work).results:
            self.assertEqual((facts["differing_buffers"], facts["uneven_steps"]), (["seen"], 1))


class Contradictions(unittest.TestCase):
    def only_warning(self, run):
        self.assertEqual(len(warnings(run.output)), 1, run.output)
        return warnings(run.output)[0]

    def test_a_bypassed_ddp_model(self):
        for start, size, *options in (
            (launched, 3, "ring"),
            (launched, 3, "synchronous", "--carrier=torch"),
            (launched, 4, DILOCO, "--replica=2", "--steps=10"),
            (simulated, 3, "ring"),
        ):
            run = start(size, script_with(bypasses=True), *options, code=1)
            self.assertRegex(run.output, r"step 1: the weights of synchronous .*\.module")

    def test_ranks_in_a_barrier_end_with_the_cause_that_stopped_another(self):
        def work(rank, size, stopped):
            def stop(model, step):
                if step == 2 and rank == stopped:
                    raise Error("the true cause")
                dist.barrier()

            script(rank, size, before_step=stop)

        for spec, stopped in ("ring", 0), (DILOCO, 2):
            run = launched(3, functools.partial(work, stopped=stopped), spec, code=1)
            self.assertEqual(run.output.count("chorale.launch: the true cause\n"), 3, run.output)

    def test_a_script_that_averages_its_gradients(self):
        work = script_with(before_step=lambda model, _: dist.all_reduce(model.module.weight.grad))
        for spec in DILOCO, "sparseloco:period=4":
            self.assertIn("never differed", launched(3, work, spec, code=1).output)

    def test_equal_batches_stop_only_a_long_run(self):
        def work(rank, size, steps):
            script(0, size, steps)

        short = launched(3, functools.partial(work, steps=20), DILOCO, "--steps=20")
        self.assertIn("its own batches", self.only_warning(short))
        long = launched(3, functools.partial(work, steps=65), DILOCO, code=1)
        self.assertIn("--allow=equal-batches", long.output)

    def test_equal_weights_can_be_right(self):
        for spec, rate in (DILOCO, 0), ("local:period=1", 0.1), ("local:period=4,warmup=12", 0.1):
            self.assertEqual(warnings(launched(3, script_with(rate=rate), spec).output), [], spec)

    def test_unequal_loops_and_a_load_on_one_rank_are_right_under_ddp(self):
        def work(rank, size):
            init("gloo")
            model = DDP(layer())
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            for _ in range(2):
                with model.join():
                    train(model, optimizer, rank, 5 - rank)
            if rank == 0:
                model.module.load_state_dict(layer().state_dict())

        output = launched(3, work, "ring").output
        self.assertEqual((warnings(output), summary(output)["equal_at_end"]), ([], False))

    def test_options_without_an_effect(self):
        run = launched(2, script_with(steps=8), "local:period=4", "--steps=9")
        self.assertIn("--steps took effect 0 times", run.output)
        run = launched(2, script_with(steps=1), "local:period=4", "--shared-model", code=1)
        self.assertIn("local:period=4 has no shared model: remove the option", run.output)

    def test_a_synchronous_norm_layer(self):
        def add_layer(model, step):
            model.module.norm = nn.SyncBatchNorm(3, affine=False)  # It could run only on a GPU.

        run = launched(3, script_with(steps=4, before_step=add_layer), DILOCO)
        self.assertIn("norm is a SyncBatchNorm", self.only_warning(run))

    def test_every_engine_notices_a_reset_of_the_weights(self):
        def reset(model, step):
            if step == 5:
                model.module.load_state_dict(layer().state_dict())

        work = script_with(steps=8, before_step=reset)
        for spec in DILOCO, "sparseloco:period=4":
            warning = self.only_warning(launched(3, work, spec))
            self.assertIn("changes its weights", warning)
        self.assertEqual(warnings(launched(3, work, "powersgd").output), [])

    def test_a_run_that_has_diverged(self):
        for spec, steps in ("sparseloco:period=4", 4), ("ring", 4), ("ring", 10**6):
            run = launched(2, script_with(steps=steps, rate=1e30), spec, code=1)
            self.assertIn("not finite", run.output)


class Waits(unittest.TestCase):
    def output_of(self, before_step, pattern):
        """The function gets another, which returns once the output has the pattern."""

        def await_report():
            deadline = time.monotonic() + DEADLINE
            output = Path(os.environ["FOLDER"], "output")
            while not re.search(pattern, output.read_text()) and time.monotonic() < deadline:
                time.sleep(0.05)

        work = script_with(steps=4, before_step=lambda _, step: before_step(step, await_report))
        with mock.patch.object(_waits, "PATIENCE_S", 1.0):
            return launched(2, work, DILOCO).output

    def test_a_wait_in_the_method_and_one_in_the_script(self):
        def in_method(step, await_report):
            if (step, dist.get_rank()) == (3, 1):
                await_report()

        def in_script(step, await_report):
            in_method(step, await_report)
            dist.barrier()

        for function, place in (in_method, "training method"), (in_script, "of the script"):
            pattern = rf"rank 0 has waited \d+ s .*{place} after step 3 for rank 1 "
            self.assertEqual(len(re.findall(pattern, self.output_of(function, pattern))), 1)

    def test_a_deadlock_after_a_skipped_step_ends_the_run(self):
        def work(rank, size):
            init("gloo")
            model = DDP(layer())
            train(model, torch.optim.SGD(model.parameters(), 0.1), rank, 4 - rank)
            dist.barrier()

        with mock.patch.object(_waits, "PATIENCE_S", 1.0):
            output = launched(2, work, DILOCO, code=1).output
        self.assertRegex(output, r"rank 1 \(in a collective of the script after step 3\).*skipped")

    def test_a_deadlock_names_the_other_place(self):
        in_method, in_script = 4 * 7 + _waits.IN_METHOD, 4 * 6 + _waits.IN_SCRIPT
        text = _waits._whom_and_why(in_method, [in_method] * 127 + [in_script])
        self.assertRegex(text, r"^rank 127 \(in a collective of the script after step 6\).*skipped")

    def test_one_of_many_waiting_ranks_speaks_and_the_others_spare_the_store(self):
        state = 4 * 7 + _waits.IN_METHOD
        board = mock.Mock()
        board.add.side_effect = lambda key, _: _waits._NOT_WAITING if key == "wait/0" else state
        with contextlib.redirect_stderr(io.StringIO()) as errors:
            for rank in range(1, 128):
                groups = mock.Mock(rank=lambda rank=rank: rank, world_size=lambda: 128)
                _waits.WaitWatch(None, groups, board, None)._report(state)
        (line,) = errors.getvalue().splitlines()
        self.assertRegex(line, r"rank 1 has waited .* for rank 0 \(busy\).*skipped")
        self.assertLess(board.add.call_count, 6 * 128)

    def test_a_message_does_not_continue_a_progress_bar(self):
        tqdm = types.SimpleNamespace(tqdm=types.SimpleNamespace(_instances={"bar"}))
        with mock.patch.dict(sys.modules, tqdm=tqdm):
            with contextlib.redirect_stderr(io.StringIO()) as errors:
                _console.say("text")
        self.assertEqual(errors.getvalue(), "\nchorale: text\n")


class Gradients(unittest.TestCase):
    def test_double_buffered_reads_no_gradient_in_later_steps(self):
        def forbid_reading(model, step):
            if step == 2:
                _vectors._marks_of = None

        run = launched(3, script_with(before_step=forbid_reading), "double-buffered")
        self.assertEqual(summary(run.output)["steps"], 10)

    def test_powersgd_leaves_a_padding_row_at_zero(self):
        def work(rank, size):
            init("gloo")
            torch.manual_seed(rank)
            model = DDP(nn.Embedding(20, 16, padding_idx=0))
            optimizer = torch.optim.Adam(model.parameters())
            for _ in range(10):
                optimizer.zero_grad()
                model(torch.randint(20, (30,))).sin().sum().backward()
                optimizer.step()
            return model.module.weight[0].tolist()

        self.assertEqual(launched(3, work, "powersgd").results, [[0] * 16] * 3)


class Options(unittest.TestCase):
    SITES = ["--sites=2", "--site=0", "--peers=127.0.0.1:1", "--steps=1k"]

    def test_the_usual_spellings_leave_the_scripts_arguments_alone(self):
        words = ["--Wait_timeout", "2h", "--connections=AUTO", "--update-limit=1k"]
        options = launch._parse([*self.SITES, *words, "a.py", "--Wait_timeout=1"])
        sites = launch._sites_of(options)
        self.assertEqual((sites.wait_patience_s, sites.update_limit), (7200, 1000))
        self.assertEqual((options.connections, options.steps), ("auto", 1000))
        self.assertEqual(options.command, ["a.py", "--Wait_timeout=1"])

    def test_a_wait_of_zero_is_rejected(self):
        with self.assertRaisesRegex(launch.Error, "--wait-timeout=0"):
            launch._sites_of(launch._parse([*self.SITES, "--wait-timeout=0", "a.py"]))
