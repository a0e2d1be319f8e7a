"""The rule that decides which model a pass gets, and the blocks that override it."""

import contextlib
import functools
import random
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import numpy
import torch
from torch.nn import functional
from torch.utils.checkpoint import checkpoint

import chorale.torch
from chorale._training.reads import _rule
from tests.python.generated.messages import warnings
from tests.python.launchers import launched, simulated
from tests.python.test_average_model import HELD_OUT, network, step
from tests.python.test_hidden_reads import STEPS, error_at, error_of, start
from tests.python.test_method import assert_close
from tests.python.test_reads import DILOCO, floats

EVERY = range(STEPS)
ADVICE = r"test_\w+.py:\d+: this pass .*common_model\(model\):` .*own_model\(model\):`"


def averages_in(output):
    found = re.search(r"averaged the models (\d+) time", output)
    return int(found[1]) if found else 0


def predictions_at(weights):
    model = network(normalizes=False)
    torch.nn.utils.vector_to_parameters(torch.tensor(weights).float(), model.parameters())
    return model(HELD_OUT).flatten().tolist()


def keeps(output):
    pass


def differentiates(output):
    output.sum().backward()


def passes(rank, size, at, mode="no_grad", ranks=range(3), use=keeps, block=None):
    """Make a further pass after so many steps. Return the own weights, and each pass's output."""
    model, optimizer = start()
    own, seen = [], {}
    for number in range(STEPS + 1):
        own.append(floats(model.parameters()))
        if number in at and rank in ranks:
            with contextlib.ExitStack() as stack:
                if "eval" in mode:
                    stack.callback(model.eval().train)
                for name in {"no_grad", "inference_mode"}.intersection(mode.split()):
                    stack.enter_context(getattr(torch, name)())
                if block:
                    stack.enter_context(block(model))
                output = model.module(HELD_OUT)
                seen[number] = output.flatten().tolist()
                use(output)
        if number < STEPS:
            step(model, optimizer, rank, number)
    return own, seen


def run(code=0, options=(), launcher=launched, **choices):
    return launcher(3, functools.partial(passes, **choices), DILOCO, *options, code=code)


@functools.cache
def unread():
    return [own for own, _ in run(at=()).results]


def models_seen(job, rank=0):
    """Name the model of each pass by the weights of a run without any. Leave out equal ones."""
    means = numpy.mean(unread(), 0)
    names = {}
    for number, output in job.results[rank][1].items():
        candidates = {"own": unread()[rank][number], "common": means[number]}
        fitting = [
            name
            for name, weights in candidates.items()
            if numpy.allclose(output, predictions_at(weights), rtol=0, atol=1e-5)
        ]
        if len(fitting) != 2:
            names[number] = "".join(fitting)
    return names


class Rule(unittest.TestCase):
    def check(self, job, model, rank=0):
        self.assertEqual([own for own, _ in job.results], unread())
        self.assertEqual(set(models_seen(job, rank).values()), {model})
        self.assertEqual(warnings(job.output), [])

    def test_a_rare_pass_gets_the_common_model(self):
        for choices in (
            dict(at=(3, 17, STEPS), ranks=[0]),
            dict(at=(2, 4, 25), mode="inference_mode"),
            dict(at=(7, 14, 21), ranks=[1]),
            dict(at=(0, 7, 8)),
            dict(at=(1, 2, 3, 4)),
            dict(at=(0, 1, 11), mode="eval"),
            dict(at=(5, 23), mode="eval", use=differentiates),
            dict(at=range(0, STEPS, 2), mode="eval no_grad"),
            dict(at=EVERY, mode="eval no_grad", ranks=[0]),
        ):
            with self.subTest(choices):
                self.check(run(**choices), "common", choices.get("ranks", [0])[0])

    def test_a_pass_of_every_step_gets_the_own_model_and_sends_nothing(self):
        for mode, use in ("no_grad", keeps), ("", keeps), ("eval", differentiates):
            with self.subTest(mode):
                job = run(at=EVERY, mode=mode, use=use)
                self.check(job, "own")
                self.assertEqual(averages_in(job.output), 0)
                is_named = re.search(r"own model: .*test_read_rule.py:\d+", job.output)
                self.assertEqual(bool(is_named), use is keeps)

    def test_one_that_begins_later_recurs_after_a_few_steps_and_may_then_pause(self):
        at = [*range(11, 20), *range(23, STEPS, 2)]
        for mode, use, first_own in ("no_grad", keeps, 15), ("eval", differentiates, 16):
            job = run(at=at, mode=mode, use=use)
            right = {number: "own" if number >= first_own else "common" for number in at}
            self.assertEqual(models_seen(job), right)
            self.assertEqual(averages_in(job.output), first_own - 11)

    def test_a_doubtful_pass_stops_the_run_until_a_block_says_what_it_is(self):
        for choices in (
            dict(at=EVERY, mode="eval no_grad"),
            dict(at=range(3, STEPS), mode="eval"),
            dict(at=range(0, STEPS, 4)),
            dict(at=range(0, STEPS, 2), mode="eval", use=differentiates),
            dict(at=(0, 1, 2, 17)),
            dict(at=(7,), mode=""),
            dict(at=(STEPS - 1,), mode=""),
            dict(at=(STEPS,), mode=""),
        ):
            with self.subTest(choices):
                self.assertRegex(run(code=1, **choices).output, ADVICE)
                self.check(run(block=chorale.torch.common_model, **choices), "common")
                job = run(block=chorale.torch.own_model, **choices)
                self.check(job, "own")
                self.assertLessEqual(averages_in(job.output), 1)

    def test_a_pass_of_every_step_that_only_rank_0_makes_needs_eval(self):
        for mode in "no_grad", "":
            job = run(code=1, at=EVERY, mode=mode, ranks=[0])
            self.assertIn("only on some ranks", job.output)

    def test_a_late_doubt_lets_the_training_end(self):
        with mock.patch.object(_rule, "_EARLY_STEPS", 5):
            job = run(code=1, at=(7,), mode="")
        self.assertRegex(job.output, ADVICE)
        self.assertEqual([own for own, _ in job.results], unread())

    def test_the_use_of_an_output_never_changes_which_model_its_pass_gets(self):
        @torch.enable_grad()
        def trains_with(output):
            weight = torch.ones(1, requires_grad=True)
            (weight * output.clone()).sum().backward()

        uses = [
            lambda output: output.argmax().item(),
            lambda output: 1 if output[1] > output[0] else 0,
            lambda output: output.detach().numpy().mean(),
            lambda output: functional.mse_loss(output, HELD_OUT[:, :1]).item(),
            lambda output: f"{output.sum():.3f}",
            lambda output: range(20)[output.argmin()],
            lambda output: torch.distributions.Categorical(logits=output.flatten()).sample(),
            trains_with,
        ]

        def at_random(seed, output):
            self.assertIs(type(output), torch.Tensor)
            chance = random.Random(f"{seed} {output.tolist()}")
            for use in chance.sample(uses, chance.randint(1, 3)):
                use(output.detach() if use is trains_with else output)

        for seed in range(6):
            chance = random.Random(seed)
            mode = ("no_grad", "eval no_grad", "eval", "")[seed % 4]
            at = set(chance.sample(range(5, STEPS), 3))
            if "eval" not in mode:
                at = range(chance.choice([0, 6, 13]), STEPS)
            with self.subTest(mode=mode, at=at):
                plain = run(at=at, mode=mode)
                rewritten = run(at=at, mode=mode, use=functools.partial(at_random, seed))
                self.assertEqual(rewritten.results, plain.results)
                self.assertLessEqual(set(models_seen(plain).values()), {"own", "common"})

    def test_an_attack_within_an_evaluation_gets_the_common_model_or_stops(self):
        def work(rank, size, order):
            model, optimizer = start()
            seen = {}
            for number in EVERY:
                if number == 7:
                    model.eval()
                    for has_gradients in order:
                        with torch.set_grad_enabled(has_gradients):
                            output = model.module(HELD_OUT)
                        if has_gradients:
                            differentiates(output)
                            seen[number] = output.flatten().tolist()
                    model.train()
                step(model, optimizer, rank, number)
            return None, seen

        job = launched(3, functools.partial(work, order=[True, False, True]), DILOCO)
        self.assertEqual(models_seen(job), {7: "common"})
        job = launched(3, functools.partial(work, order=[False, True]), DILOCO, code=1)
        self.assertRegex(job.output, ADVICE)

    def test_a_script_may_omit_train_after_an_evaluation(self):
        def work(rank, size):
            model, optimizer = start()
            scores = {}
            for number in EVERY:
                if number % 7 == 6:
                    with torch.no_grad():
                        scores[number] = error_of(model.eval())
                if number == 15:
                    model.train()
                step(model, optimizer, rank, number)
            return floats(model.parameters()), scores

        means = numpy.mean(unread(), 0)
        for (last, scores), own in zip(launched(3, work, DILOCO).results, unread()):
            self.assertEqual(last, own[-1])
            assert_close(list(scores.values()), [error_at(means[n]) for n in scores], 1e-5)

    def test_passes_within_a_pass_or_a_backward_pass_belong_to_the_training(self):
        class Nested(torch.nn.Module):
            def __init__(self, encoder):
                super().__init__()
                self.encoder = encoder

            def forward(self, inputs, number):
                if number % 5 == 4:
                    with torch.no_grad():
                        inputs = inputs + self.encoder(inputs)
                return self.encoder(inputs)

        def work(rank, size):
            model, optimizer = start()
            for number in EVERY:
                inputs = (HELD_OUT + rank).requires_grad_()
                output = Nested(model)(inputs, number)
                if number % 6 == 5:
                    output = output + checkpoint(model.module, inputs, use_reentrant=number > 20)
                optimizer.zero_grad()
                output.square().mean().backward()
                optimizer.step()
            return floats(model.parameters())

        job = launched(3, work, DILOCO)
        self.assertEqual(job.results, launched(3, work, DILOCO, "--own-model").results)
        self.assertEqual(averages_in(job.output), 0)

    def test_a_resumed_run_knows_the_passes_that_recur(self):
        def work(rank, size, saved_at):
            model, optimizer = start()
            path = Path(folder, str(rank))
            first = saved_at if path.exists() else 0
            for part, state in zip((model, optimizer), torch.load(path) if first else ()):
                part.load_state_dict(state)
            for number in range(first, 9):
                if number == saved_at and not first:
                    torch.save([model.state_dict(), optimizer.state_dict()], path)
                inputs = HELD_OUT + rank + number
                with torch.no_grad():
                    targets = model(inputs).tanh() + rank
                optimizer.zero_grad()
                functional.mse_loss(model(inputs), targets).backward()
                optimizer.step()
            return floats(model.parameters())

        for saved_at in 2, 6:
            script = functools.partial(work, saved_at=saved_at)
            with tempfile.TemporaryDirectory() as folder:
                whole, resumed = (launched(3, script, DILOCO).results for _ in range(2))
            self.assertEqual(resumed, whole)

    @unittest.skipUnless(hasattr(torch, "compile"), "this torch cannot compile")
    def test_a_compiled_model_is_evaluated_and_taught_without_compiling_in_each_step(self):
        def work(rank, size):
            model, optimizer = start()
            graphs, counts = [], []
            compiled = torch.compile(
                model.module, backend=lambda g, _: graphs.append(g) or g, fullgraph=True
            )
            loss_of = torch.compile(functional.mse_loss, backend="eager")
            for number in range(7):
                with torch.no_grad():
                    targets = compiled(HELD_OUT) + rank
                optimizer.zero_grad()
                loss_of(compiled(HELD_OUT + number), targets).backward()
                optimizer.step()
                if number % 2 == 0:
                    with torch.no_grad():
                        score = error_of(compiled.eval())
                    compiled.train()
                counts.append(len(graphs))
            with chorale.torch.common_model(model):
                return score, error_of(model.module), counts

        job = launched(2, work, DILOCO)
        self.assertEqual(averages_in(job.output), 5)
        for score, right, counts in job.results:
            self.assertAlmostEqual(score, right, places=6)
            self.assertLessEqual(counts[-1], 4)
            self.assertEqual(counts[-1], counts[1])


def ring_bytes(elements):
    """A ring of 3 sends 4/3 of its vector, and an average is summed in float64."""
    return 4 / 3 * 8 * elements


class Traffic(unittest.TestCase):
    def test_the_simulation_charges_each_average_in_its_step(self):
        plain = run(launcher=simulated, at=())
        for choices in (
            dict(ranks=[0]),
            dict(ranks=[2], mode="eval"),
            dict(block=chorale.torch.common_model),
        ):
            # The outer step has just made the models equal after step 20.
            job = run(launcher=simulated, at=(3, 17, 20, STEPS), **choices)
            extra = {
                name: numpy.diff([job.column(name)[n] - v for n, v in plain.column(name).items()])
                for name in ("bytes_per_worker", "simulated_s")
            }
            charged = numpy.isin(range(1, STEPS + 1), (3, 17, STEPS))
            assert_close(extra["bytes_per_worker"], ring_bytes(len(unread()[0][0])) * charged, 1)
            self.assertEqual(list(extra["simulated_s"] > 1e-6), list(charged))
            self.assertEqual(averages_in(job.output), 3)

    def test_an_asynchronous_simulation_charges_the_averages_that_were_read(self):
        def asynchronous(launcher, *options, **choices):
            work = functools.partial(passes, **choices)
            return launcher(3, work, "ad-psgd", f"--steps={STEPS}", *options)

        plain = asynchronous(simulated, at=())
        self.assertEqual(averages_in(plain.output), 0)
        for choices in dict(ranks=[2], mode="eval"), dict(block=chorale.torch.common_model):
            job = asynchronous(simulated, at=(3, 17), **choices)
            extra = {
                name: numpy.diff([job.column(name)[n] - v for n, v in plain.column(name).items()])
                for name in ("bytes_per_worker", "simulated_s")
            }
            charged = extra["simulated_s"] > 1e-6
            assert_close(extra["bytes_per_worker"], ring_bytes(len(unread()[0][0])) * charged, 1)
            self.assertEqual(job.meetings, plain.meetings)
            self.assertEqual(charged.sum(), averages_in(job.output))
            # Workers that are a little apart read the averages of neighbouring steps.
            steps = set(numpy.flatnonzero(charged) + 1)
            self.assertTrue(steps & {2, 3, 4} and steps & {16, 17, 18}, steps)
            self.assertLessEqual(steps, {2, 3, 4, 16, 17, 18})

        with tempfile.NamedTemporaryFile("w") as file:
            file.write(plain.meetings)
            file.flush()
            replay = asynchronous(launched, f"--meetings={file.name}", at=())
        self.assertGreaterEqual(averages_in(replay.output), STEPS - 1)

    def test_the_summary_counts_the_bytes_of_all_reads(self):
        def work(rank, size):
            model = torch.nn.Sequential(torch.nn.Linear(4, 500), torch.nn.Linear(500, 1))
            sgd = torch.optim.SGD(model.parameters(), 1e-4)
            optimizer = chorale.torch.Method(model, sgd, evaluate=lambda: error_of(model), every=4)
            for number in range(1, 10):
                step(model, optimizer, rank, number)
                if (rank, number) == (1, 3):
                    model.state_dict()
            optimizer.finish()
            return optimizer.summary()

        for summary in launched(3, work, DILOCO).results:
            self.assertEqual(summary["averages"], 3)
            self.assertAlmostEqual(summary["average_bytes"] / (3 * ring_bytes(3001)), 1, delta=0.05)
