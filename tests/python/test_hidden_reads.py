"""Weights that leave a script in other ways than by state_dict(), and averages in containers."""

import copy
import functools
import importlib.util
import io
import pickle
import tempfile
import types
import unittest

import numpy
import torch
import torch.distributed as dist
from torch.nn import functional
from torch.nn.parallel import DistributedDataParallel as DDP

from tests.python.launchers import launched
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
    return own, scores


class InContainers(unittest.TestCase):
    def test_an_ema_is_that_of_the_average_model_and_changes_no_training(self):
        plain = functools.partial(keeps_average, kind=Shadow, ranks=(), readers={})
        unread = [own for own, _ in launched(3, plain, DILOCO).results]
        right, *means = numpy.mean(unread, 0)
        errors = {}
        for number, mean in enumerate(means, 1):
            right = DECAY * right + (1 - DECAY) * mean
            errors[number] = error_at(right)
        for ranks in range(3), [0]:
            work = functools.partial(keeps_average, kind=InState, ranks=ranks)
            results = launched(3, work, DILOCO).results
            self.assertEqual([own for own, _ in results], unread)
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


def by_numpy(model):
    file = io.BytesIO()
    numpy.savez(file, *(p.detach().numpy().copy() for p in model.parameters()))
    file.seek(0)
    return [x for array in numpy.load(file).values() for x in array.flatten().tolist()]


def by_object(model):
    file = io.BytesIO()
    torch.save(types.SimpleNamespace(model=model), file)
    file.seek(0)
    return floats(torch.load(file, weights_only=False).model.parameters())


def by_torchscript(model, convert, save):
    with tempfile.NamedTemporaryFile() as file:
        save(convert(model), file.name)
        return floats(torch.jit.load(file.name).parameters())


def by_export(model):
    file = io.BytesIO()
    torch.export.save(torch.export.export(model, (HELD_OUT,)), file)
    file.seek(0)
    return floats(torch.export.load(file).parameters())


def by_onnx(model):
    """Return the parameters whose bytes the file has, among those of the average model."""
    file = io.BytesIO()
    torch.onnx.export(model, (HELD_OUT,), file, training=torch.onnx.TrainingMode.PRESERVE)
    return floats(t for t in model.state_dict().values() if t.numpy().tobytes() in file.getvalue())


def traced(model):
    return torch.jit.trace(model, HELD_OUT)


WAYS = {
    "pickle": lambda model: floats(pickle.loads(pickle.dumps(model)).parameters()),
    "pickled tensors": lambda model: floats(pickle.loads(pickle.dumps([*model.parameters()]))),
    "copied layers": lambda model: floats(p for m in model for p in copy.deepcopy(m).parameters()),
    "in an object": by_object,
    "numpy": by_numpy,
}
if hasattr(torch, "export"):
    WAYS["export"] = by_export
else:
    WAYS["onnx"] = by_onnx
if hasattr(torch.jit, "script"):
    WAYS["script"] = lambda model: by_torchscript(model, torch.jit.script, torch.jit.save)
    WAYS["trace"] = lambda model: by_torchscript(model, traced, lambda m, path: m.save(path))


class Exports(unittest.TestCase):
    def test_each_way_gets_the_average_and_changes_no_training(self):
        def work(rank, size, ways):
            model, optimizer = start()
            own, seen = [], []
            for number, way in enumerate(ways):
                step(model, optimizer, rank, number)
                own.append(floats(model.parameters()))
                seen.append(way(model.module) if way and rank == 0 else None)
            return own, seen

        plain = launched(3, functools.partial(work, ways=[None] * len(WAYS)), DILOCO).results
        results = launched(3, functools.partial(work, ways=WAYS.values()), DILOCO).results
        self.assertEqual([own for own, _ in results], [own for own, _ in plain])
        for name, seen, mean in zip(WAYS, results[0][1], numpy.mean([own for own, _ in plain], 0)):
            with self.subTest(name):
                assert_close(seen, mean, 1e-6)
