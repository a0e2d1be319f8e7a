"""Reads that no call announces: evaluations without eval(), and moving averages in containers."""

import copy
import functools
import importlib.util
import io
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import numpy
import torch
import torch.distributed as dist
from torch.nn import functional
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.checkpoint import checkpoint

import chorale.torch
from chorale._training.exchanging._snapshots import Snapshots
from tests.python.generated.messages import warnings
from tests.python.launchers import launched, simulated
from tests.python.test_average_model import HELD_OUT, network, step
from tests.python.test_method import assert_close
from tests.python.test_reads import DECAY, DILOCO, floats

STEPS = 34


def start():
    dist.init_process_group("gloo")
    model = DDP(network(normalizes=False))
    return model, torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)


def error_of(model):
    return functional.mse_loss(model(HELD_OUT), torch.ones(len(HELD_OUT), 1)).item()


def error_at(weights):
    model = network(normalizes=False)
    torch.nn.utils.vector_to_parameters(torch.tensor(weights).float(), model.parameters())
    return error_of(model)


def counting_averages():
    average = Snapshots._average
    return mock.patch.object(Snapshots, "_average", autospec=True, side_effect=average)


def evaluates(rank, size, before=(), after=(), ranks=(0,), mode=torch.no_grad):
    """Return the own weights after each step, and the scores by the steps that preceded them."""
    model, optimizer = start()
    own, scores = [floats(model.parameters())], {}
    for number in range(STEPS):
        if number in before and rank in ranks:
            with mode():
                scores[number] = error_of(model)
        step(model, optimizer, rank, number)
        own.append(floats(model.parameters()))
        if number + 1 in after and rank in ranks:
            with mode():
                scores[number + 1] = error_of(model.module)
    return own, scores


class Contrasts(torch.nn.Module):
    """Like MoCo, it has a block without gradients in its forward pass."""

    def __init__(self, encoder):
        super().__init__()
        self.encoder = encoder

    def forward(self, inputs):
        with torch.no_grad():
            shift = self.encoder(inputs).mean().item()
        return checkpoint(self.encoder, inputs.requires_grad_(), use_reentrant=True) + shift


def teaches(rank, size, kind):
    """Return the last weights, and how often the workers have averaged their models."""
    model, optimizer = start()
    student = Contrasts(model) if kind == "nested" else model
    teacher = copy.deepcopy(model.module).eval()
    torch.manual_seed(rank)
    inputs, targets = torch.randn(8, 4), torch.randn(8, 1)
    with counting_averages() as calls:
        for number in range(STEPS):
            if kind == "pseudo-labels" or (kind == "late pseudo-labels" and number >= 5):
                with torch.no_grad():
                    targets = model(inputs).tanh()
                    print("confidence", targets.mean())
            if kind == "eval labels" or (kind == "late eval labels" and number >= 5):
                model.eval()
                with torch.no_grad():
                    targets = model.module(inputs).tanh()
                model.train()
            if kind == "detached labels" and number >= 5:
                targets = model.module(inputs).detach().tanh()
            if kind in ("rollouts", "rollouts with gradients"):
                with torch.inference_mode(kind == "rollouts"):
                    actions = [model(each).argmax().item() + model(each).item() for each in inputs]
                targets = torch.tensor(actions).view(-1, 1) + 1
            if kind == "mean teacher":
                with torch.no_grad():
                    targets = (teacher if number % 9 else teacher.eval())(inputs) + rank
            outputs = student(inputs + torch.randn(8, 4))
            optimizer.zero_grad()
            functional.mse_loss(outputs, targets).backward()
            optimizer.step()
            if kind == "self-distillation" or (kind == "refreshed labels" and number % 7 == 6):
                with torch.no_grad():
                    targets[:] = model(inputs).tanh()
            if kind == "mean teacher":
                for old, new in zip(teacher.parameters(), model.parameters()):
                    old.data.lerp_(new.data, 1 - DECAY)
            if kind == "mean teacher" and rank == 0 and number == 14:
                teacher.state_dict()
    assert type(targets) is torch.Tensor
    return floats(model.parameters()), calls.call_count


class WithoutEval(unittest.TestCase):
    def test_an_evaluation_scores_the_average_and_changes_no_training(self):
        unread = [own for own, _ in launched(3, evaluates, DILOCO).results]
        right = [error_at(weights) for weights in numpy.mean(unread, 0)]
        for choices in (
            dict(after=(3, 17, STEPS)),
            dict(after=(2, 4, 25), ranks=range(3), mode=torch.inference_mode),
            dict(after=(7, 14, 21), ranks=(1,), mode=lambda: torch.set_grad_enabled(False)),
            dict(before=(0, 7, 8), ranks=range(3)),
            dict(after=(1, 2, 3), ranks=range(3)),
        ):
            with self.subTest(choices):
                run = launched(3, functools.partial(evaluates, **choices), DILOCO)
                self.assertEqual([own for own, _ in run.results], unread)
                scores = run.results[choices.get("ranks", [0])[0]][1]
                self.assertEqual(len(scores), 3)
                assert_close(list(scores.values()), [right[steps] for steps in scores], 1e-5)
                self.assertEqual(warnings(run.output), [])

    def test_an_evaluation_in_every_step_scores_the_average_and_is_told_its_cost(self):
        for moment in "before", "after":
            work = functools.partial(evaluates, ranks=range(3), **{moment: range(STEPS)})
            run = launched(3, work, DILOCO)
            means = numpy.mean([own for own, _ in run.results], 0)
            for _, scores in run.results:
                assert_close(list(scores.values()), [error_at(means[n]) for n in scores], 1e-5)
            (warning,) = warnings(run.output)
            self.assertRegex(warning, r"test_hidden_reads.py:\d+: .* in every step")

    def test_an_evaluation_with_gradients_stops_the_run(self):
        for choices in (
            dict(before=(7,)),
            dict(after=range(1, 16)),
            dict(after=(STEPS,), ranks=range(3)),
            dict(after=(STEPS,), ranks=(1,)),
            dict(after=(7, 17), ranks=range(3)),
            dict(after=(STEPS - 1,), ranks=range(3)),
            dict(before=range(STEPS - 1), ranks=range(3)),
        ):
            with self.subTest(choices):
                work = functools.partial(evaluates, mode=torch.enable_grad, **choices)
                run = launched(3, work, DILOCO, code=1)
                self.assertRegex(run.output, r"test_hidden_reads.py:\d+: .* own model.* eval\(\)")

    def test_a_pass_that_feeds_the_training_keeps_the_own_model(self):
        for kind in (
            "pseudo-labels",
            "eval labels",
            "mean teacher",
            "nested",
            "detached labels",
            "rollouts with gradients",
        ):
            with self.subTest(kind):
                work = functools.partial(teaches, kind=kind)
                own = launched(3, work, DILOCO, "--own-model").results
                found = launched(3, work, DILOCO).results
                self.assertEqual([weights for weights, _ in found], [weights for weights, _ in own])
                self.assertEqual(found[0][1], 1 if kind == "mean teacher" else 0)

    def test_one_that_begins_later_gets_the_common_model_once(self):
        for kind in "late pseudo-labels", "self-distillation", "refreshed labels":
            run = launched(3, functools.partial(teaches, kind=kind), DILOCO)
            self.assertEqual([averages for _, averages in run.results], [1] * 3, kind)
            self.assertEqual(warnings(run.output), [])

    def test_one_that_begins_later_in_eval_mode_gets_the_common_model_twice(self):
        run = launched(3, functools.partial(teaches, kind="late eval labels"), DILOCO)
        self.assertEqual([averages for _, averages in run.results], [2] * 3)

    def test_a_second_training_loop_has_its_losses_counted_once(self):
        def work(rank, size, ends):
            model, optimizer = start()
            for number in range(ends):
                step(model, optimizer, rank, number)
            for number in range(ends, 8):
                step(model, optimizer, rank, number)

        one, two = (simulated(3, functools.partial(work, ends=n), DILOCO) for n in (8, 4))
        self.assertEqual(len(one.column("training_loss")), 8)
        self.assertEqual(two.column("training_loss"), one.column("training_loss"))

    def test_a_rollout_stops_unless_it_is_allowed_the_own_model(self):
        work = functools.partial(teaches, kind="rollouts")
        stopped = launched(3, work, DILOCO, code=1)
        self.assertRegex(stopped.output, r"test_hidden_reads.py:\d+: .*allow=own-weights.*actions")
        allowed = launched(3, work, DILOCO, "--allow=own-weights")
        self.assertEqual(allowed.results, launched(3, work, DILOCO, "--own-model").results)

    def test_an_evaluation_may_take_its_predictions_out_of_torch(self):
        def work(rank, size, ranks, every, announces):
            model, optimizer = start()
            own, seen = [], {}
            for number in range(STEPS + 8):
                step(model, optimizer, rank, number)
                own.append(floats(model.parameters()))
                if rank in ranks and number % every == every - 1:
                    with torch.no_grad():
                        predictions = model.train(not announces)(HELD_OUT).numpy()
                    seen[number] = float(numpy.mean((predictions - 1) ** 2))
                    model.train()
            return own, seen

        for ranks, every, announces in ([0], 1, False), (range(3), 5, False), (range(3), 1, True):
            script = functools.partial(work, ranks=ranks, every=every, announces=announces)
            results = launched(3, script, DILOCO).results
            means, seen = numpy.mean([own for own, _ in results], 0), results[0][1]
            assert_close(list(seen.values()), [error_at(means[number]) for number in seen], 1e-5)

    def test_a_resumed_run_knows_the_passes_that_feed_it(self):
        def work(rank, size):
            model, optimizer = start()
            path = Path(folder, str(rank))
            if path.exists():
                for part, state in zip((model, optimizer), torch.load(path)):
                    part.load_state_dict(state)
            for number in range(5 * path.exists(), 8):
                if number == 5 and not path.exists():
                    torch.save([model.state_dict(), optimizer.state_dict()], path)
                inputs = HELD_OUT + rank + number
                with torch.no_grad():
                    targets = model(inputs).tanh() + rank
                optimizer.zero_grad()
                functional.mse_loss(model(inputs), targets).backward()
                optimizer.step()
            return floats(model.parameters())

        with tempfile.TemporaryDirectory() as folder:
            whole, resumed = (launched(3, work, DILOCO).results for _ in range(2))
        self.assertEqual(resumed, whole)

    @unittest.skipUnless(hasattr(torch, "compile"), "this torch cannot compile")
    def test_a_compiled_model_is_evaluated_and_taught_without_compiling_in_each_step(self):
        def work(rank, size):
            model, optimizer = start()
            graphs, counts = [], []
            compiled = torch.compile(model.module, backend=lambda g, _: graphs.append(g) or g)
            loss_of = torch.compile(functional.mse_loss, backend="eager")
            for number in range(7):
                with torch.no_grad():
                    targets = compiled(HELD_OUT) + rank
                optimizer.zero_grad()
                loss_of(compiled(HELD_OUT + number), targets).backward()
                optimizer.step()
                with torch.no_grad():
                    error_of(compiled.eval())
                compiled.train()
                counts.append(len(graphs))
            with torch.no_grad():
                score = error_of(compiled)
            with chorale.torch.common_model(model):
                return score, error_of(model.module), counts

        for score, right, counts in launched(2, work, DILOCO).results:
            self.assertAlmostEqual(score, right, places=6)
            self.assertLessEqual(counts[-1], 4)
            self.assertEqual(counts[-1], counts[1])


class Shadow:
    """The usual class for a moving average in a dictionary."""

    def __init__(self, model):
        self.tensors = {name: p.data.clone() for name, p in model.named_parameters()}

    def update(self, model):
        for name, p in model.named_parameters():
            self.tensors[name] = DECAY * self.tensors[name] + (1 - DECAY) * p.data


class InList:
    def __init__(self, model):
        self.tensors = [p.detach().clone() for p in model.parameters()]

    def update(self, model):
        self.tensors = [
            e.lerp(p.detach(), 1 - DECAY) for e, p in zip(self.tensors, model.parameters())
        ]


class InState:
    def __init__(self, model):
        self.tensors = copy.deepcopy(model.state_dict())

    def update(self, model):
        for name, value in model.state_dict().items():
            self.tensors[name].lerp_(value, 1 - DECAY)


def listed(tensors):
    return list(tensors.values() if isinstance(tensors, dict) else tensors)


def by_saving(model, tensors):
    file = io.BytesIO()
    torch.save({"ema": tensors, "epoch": 1}, file)
    file.seek(0)
    return error_at(floats(listed(torch.load(file)["ema"])))


def by_safetensors(model, tensors):
    import safetensors.torch

    with tempfile.NamedTemporaryFile() as file:
        safetensors.torch.save_file(dict(zip("abcd", listed(tensors))), file.name)
        return error_at(floats(map(safetensors.torch.load_file(file.name).get, "abcd")))


def by_swapping(model, tensors):
    backup = [p.data for p in model.parameters()]
    for p, average in zip(model.parameters(), listed(tensors)):
        p.data = average
    with torch.no_grad():
        score = error_of(model)
    for p, own in zip(model.parameters(), backup):
        p.data = own
    return score


def by_loading(model, tensors, into_model=False):
    backup = copy.deepcopy(model.state_dict())
    target = model if into_model else network(normalizes=False)
    target.load_state_dict(dict(zip(backup, listed(tensors))))
    score = error_of(target.eval())
    model.train().load_state_dict(backup)
    return score


READERS = {
    5: by_saving,
    13: by_swapping,
    22: by_loading,
    27: functools.partial(by_loading, into_model=True),
    STEPS: by_saving,
}
SAVERS = [by_saving, *([by_safetensors] if importlib.util.find_spec("safetensors") else [])]


def keeps_average(rank, size, kind, ranks=range(3), readers=READERS):
    model, optimizer = start()
    average = kind(model.module)
    own, scores = [floats(model.parameters())], {}
    with counting_averages() as calls:
        for number in range(1, STEPS + 1):
            if rank == 0:  # These look like moving averages, but are none.
                _before = [p.detach().clone() for p in model.parameters()]
            step(model, optimizer, rank, number)
            own.append(floats(model.parameters()))
            if rank in ranks:
                average.update(model.module)
            if rank == 0 and number in readers:
                scores[number] = readers[number](model.module, average.tensors)
                _best = copy.deepcopy(model.state_dict())
    return own, scores, calls.call_count


class InContainers(unittest.TestCase):
    def test_an_ema_is_that_of_the_average_model_and_changes_no_training(self):
        plain = functools.partial(keeps_average, kind=Shadow, ranks=(), readers={})
        unread = [own for own, _, _ in launched(3, plain, DILOCO).results]
        right, *means = numpy.mean(unread, 0)
        errors = {}
        for number, mean in enumerate(means, 1):
            right = DECAY * right + (1 - DECAY) * mean
            errors[number] = error_at(right)
        for ranks in range(3), [0]:
            work = functools.partial(keeps_average, kind=InState, ranks=ranks)
            results = launched(3, work, DILOCO).results
            self.assertEqual([own for own, _, _ in results], unread)
            assert_close(list(results[0][1].values()), [errors[each] for each in READERS], 1e-5)

    def test_an_ema_of_one_workers_weights_stops_the_run_when_it_is_read(self):
        cases = [(Shadow, step, reader, ()) for step, reader in READERS.items()]
        cases += [(InList, 9, saver, ["--shared-model"]) for saver in SAVERS]
        for kind, number, reader, options in cases:
            with self.subTest(number=number, reader=reader):
                work = functools.partial(keeps_average, kind=kind, readers={number: reader})
                run = launched(3, work, DILOCO, *options, code=1)
                self.assertIn("computed from one worker's parameters()", run.output)

    def test_a_copy_of_the_parameters_is_saved_as_the_average(self):
        def work(rank, size):
            model, optimizer = start()
            for number in range(3):
                step(model, optimizer, rank, number)
            copies = {name: p.detach().clone() for name, p in model.named_parameters()}
            return floats(model.parameters()), [save(model, copies) for save in SAVERS]

        own, saved = zip(*launched(3, work, DILOCO).results)
        assert_close(saved, [[error_at(numpy.mean(own, 0))] * len(SAVERS)] * 3, 1e-5)
