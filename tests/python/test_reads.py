"""Saves and evaluations of an unchanged script get the average model, and change no training."""

import copy
import functools
import io
import json
import random
import time
import unittest
from unittest import mock

import numpy
import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim.swa_utils import AveragedModel

import chorale.torch
from chorale._training.exchanging import _snapshots
from tests.python.generated.messages import warnings
from tests.python.launchers import launched, simulated
from tests.python.site_jobs import Sites
from tests.python.support import Job
from tests.python.test_average_model import network, step
from tests.python.test_method import assert_close

STEPS = 24
DILOCO = "diloco:period=10"
DECAY = 0.8


def floats(tensors):
    return [x for t in tensors if t.is_floating_point() for x in t.detach().flatten().tolist()]


def live(model):
    """Return the values that the model holds, in the order of its state_dict()."""
    return floats(t for m in model.modules() for t in [*m.parameters(False), *m.buffers(False)])


def start():
    dist.init_process_group("gloo")
    model = DDP(network(), broadcast_buffers=False)
    return model, torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)


def by_eval(model):
    seen = live(model.eval())
    model.train()
    return seen


def by_pickle(model):
    file = io.BytesIO()
    torch.save({"model": model}, file)
    file.seek(0)
    return live(torch.load(file, weights_only=False)["model"])


def by_backup(model):
    backup = copy.deepcopy(model.state_dict())
    model.load_state_dict({key: torch.zeros_like(value) for key, value in backup.items()})
    assert not any(by_eval(model))
    model.load_state_dict(backup)
    return floats(backup.values())


def by_eval_without_train(model):
    """Lightning sets the modes itself."""
    seen = live(model.eval())
    for module in model.modules():
        module.training = True
    return seen


def by_no_grad(model, mode=torch.no_grad):
    """In training mode, the pass would change the statistics, as it does under DDP."""
    with mode():
        model[2](torch.ones(1, 5))
        return live(model)


def by_inference_mode(model):
    return by_no_grad(model, torch.inference_mode)


def by_state_dict(model):
    return floats(model.state_dict().values())


def by_copy(model):
    return live(copy.deepcopy(model))


READS = (
    by_state_dict,
    by_copy,
    by_eval,
    by_pickle,
    by_backup,
    by_eval_without_train,
    by_no_grad,
    by_inference_mode,
)


def reads_at_random(rank, size, seed):
    """Return the own model after each step, and what the reads have seen. Seed 0 reads nothing."""
    model, optimizer = start()
    chance = random.Random(1000 * seed + rank)
    read_after = chance.sample(range(STEPS), 8) if seed else []
    own, seen = [], {}
    for number in range(STEPS):
        step(model, optimizer, rank, number)
        own.append(live(model))
        if number in read_after:
            time.sleep(0.03 * chance.random())  # The others run ahead meanwhile.
            seen[number] = chance.choice(READS)(model.module)
        if number == 13:
            dist.barrier()
    return own, seen


def means_of(results):
    return numpy.mean([own for own, _ in results], 0)


class Reads(unittest.TestCase):
    def test_random_reads_see_the_average_and_change_no_training(self):
        for seed, method in enumerate(
            [DILOCO, "gossip", "local:period=7", "sparseloco:period=5"], 1
        ):
            with self.subTest(method):
                unread = launched(3, functools.partial(reads_at_random, seed=0), method).results
                work = functools.partial(reads_at_random, seed=seed)
                run = launched(3, work, method)
                self.assertEqual([own for own, _ in run.results], [own for own, _ in unread])
                for _, seen in run.results:
                    self.assertEqual(len(seen), 8)
                    assert_close(list(seen.values()), means_of(unread)[list(seen)], 1e-6)
                self.assertEqual(simulated(3, work, method).results, run.results)
                self.assertEqual(warnings(run.output), [])

    def test_the_least_memory_gives_the_same_bits(self):
        work = functools.partial(reads_at_random, seed=5)
        with mock.patch.object(_snapshots, "_SHARE_OF_MEMORY", 0):
            scarce = launched(5, work, DILOCO).results
        self.assertEqual(scarce, launched(5, work, DILOCO).results)

    def test_a_worker_runs_ahead_of_a_straggler_however_large_its_snapshots_are(self):
        def work(rank, size):
            model, optimizer = start()
            for number in range(9):
                step(model, optimizer, rank, number)
                if number == (8, 0, 0)[rank]:
                    dist.barrier()

        with mock.patch.object(_snapshots, "_URGENT_BYTES", 1):
            launched(3, work, DILOCO)

    def test_a_worker_can_ask_for_its_own_model(self):
        work = functools.partial(reads_at_random, seed=6)
        for own, seen in launched(3, work, DILOCO, "--own-model").results:
            self.assertEqual(list(seen.values()), [own[number] for number in seen])

    def test_a_method_without_torch_distributed(self):
        def work(rank, size):
            model = network()
            optimizer = chorale.torch.Method(
                model, torch.optim.SGD(model.parameters(), 0.1), DILOCO
            )
            for number in range(3):
                step(model, optimizer, rank, number)
            found = live(model), by_state_dict(model) if rank == 2 else None
            optimizer.finish()
            return found

        results = Job(3, work).results
        assert_close(results[2][1], means_of(results), 1e-6)

    def test_sites_read_the_model_of_their_last_round(self):
        def work(place):
            model = network(normalizes=False)
            optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
            own, seen = [], []
            for number in range(8):
                step(model, optimizer, place.site, number)
                own.append(live(model))
                seen.append(by_state_dict(model))
            (place.folder / f"seen{place.site}").write_text(json.dumps([own, seen]))

        with Sites(2, work, "diloco:period=4", 8) as job:
            job.run()
            self.assertIn("got the last shared model", job.output(0))
            found = [json.loads((job.folder / f"seen{site}").read_text()) for site in range(2)]
        self.assertEqual(found[0][1], found[1][1])
        for own, seen in found:
            self.assertEqual(seen[3:], [own[3]] * 4 + [own[7]])
            self.assertNotEqual(own[5], own[3])

    def after_three_steps(self, action, code=0):
        def work(rank, size):
            model, optimizer = start()
            for number in range(3):
                step(model, optimizer, rank, number)
            return live(model), action(model, optimizer, rank)

        return launched(3, work, DILOCO, code=code)

    def test_a_save_has_the_bits_of_common_model(self):
        def action(model, optimizer, rank):
            saved = by_state_dict(model) if rank == 0 else None
            with chorale.torch.common_model(model):
                return saved, live(model)

        run = self.after_three_steps(action)
        self.assertIn("averaged the models 2 times,", run.output)
        _, (saved, common) = run.results[0]
        self.assertEqual(saved, common)

    def test_an_evaluation_may_compute_gradients(self):
        def action(model, optimizer, rank):
            model.eval()(torch.ones(2, 4))
            return live(model)

        results = self.after_three_steps(action).results
        assert_close(results[1][1], means_of(results), 1e-6)

    def test_the_training_may_go_on_in_eval_mode(self):
        def action(model, optimizer, rank):
            with torch.no_grad():
                model.eval()(torch.ones(2, 4))
            model(torch.ones(2, 4)).sum().backward()
            at_next_pass = live(model)
            optimizer.step()
            return at_next_pass

        for own, at_next_pass in self.after_three_steps(action).results:
            self.assertEqual(at_next_pass, own)

    def test_a_read_between_two_passes_of_a_step(self):
        def action(model, optimizer, rank):
            model(torch.randn(4, 4)).sum().backward()
            return by_state_dict(model) if rank == 0 else None

        results = self.after_three_steps(action).results
        assert_close(results[0][1], means_of(results), 1e-6)

    def test_a_write_to_the_state_dict_reaches_the_model(self):
        def action(model, optimizer, rank):
            model.module.state_dict()["0.bias"].fill_(7)
            model(torch.ones(2, 4)).sum().backward()
            return model.module[0].bias.tolist()

        self.assertEqual(
            [bias for _, bias in self.after_three_steps(action).results], [[7] * 5] * 3
        )

    def test_a_decay_that_the_script_applies_itself_is_applied_to_the_average(self):
        def action(model, optimizer, rank):
            model.module[0].weight.data.mul_(0.999)
            return floats([model.module.state_dict()["0.weight"]])

        results = self.after_three_steps(action).results
        assert_close(results[0][1], 0.999 * means_of(results)[:20], 1e-3)

    def test_a_read_after_a_step_that_others_lack_is_an_error(self):
        def action(model, optimizer, rank):
            if rank == 0:
                step(model, optimizer, rank, 3)
                model.state_dict()

        self.assertIn("same number of batches", self.after_three_steps(action, code=1).output)


class ByParameters:
    def __init__(self, model):
        self.module = copy.deepcopy(model)

    @torch.no_grad()
    def update(self, model):
        for average, parameter in zip(self.module.parameters(), model.parameters()):
            average.lerp_(parameter, 1 - DECAY)


class ByStateDict(ByParameters):
    def update(self, model):
        for average, value in zip(self.module.state_dict().values(), model.state_dict().values()):
            if value.is_floating_point():
                average.lerp_(value, 1 - DECAY)


class ByLoading(ByParameters):
    """The soft update of a target network."""

    def update(self, model):
        state = self.module.state_dict()
        for name, value in model.state_dict().items():
            if value.is_floating_point():
                state[name] = state[name].lerp(value, 1 - DECAY)
        self.module.load_state_dict(state)


class ByTorch:
    def __init__(self, model):
        self._average = AveragedModel(model, avg_fn=lambda old, new, _: old.lerp(new, 1 - DECAY))
        self._average.update_parameters(model)
        self.module = self._average.module
        self.update = self._average.update_parameters


def keeps_average(rank, size, kind, ranks, read_after=(9, 16, STEPS - 1)):
    """Return the own parameters after each step, and the EMA that rank 0 saves."""
    model, optimizer = start()
    average = kind(model.module)
    own, seen = [], {}
    for number in range(STEPS):
        step(model, optimizer, rank, number)
        own.append(floats(model.parameters()))
        if rank in ranks:
            average.update(model.module)
        if rank == 0 and number in read_after:
            state = average.module.state_dict()
            seen[number] = floats(state[name] for name, _ in model.module.named_parameters())
    return own, seen


class MovingAverages(unittest.TestCase):
    def check(self, kind, ranks, *options, **choices):
        work = functools.partial(keeps_average, kind=kind, ranks=ranks, **choices)
        results = launched(3, work, DILOCO, *options).results
        right = [numpy.array(floats(network().parameters()))]
        for mean in means_of(results):
            right.append(DECAY * right[-1] + (1 - DECAY) * mean)
        seen = results[0][1]
        assert_close(list(seen.values()), [right[number + 1] for number in seen], 1e-5)

    def test_a_saved_ema_is_that_of_the_average_model(self):
        for kind in ByParameters, ByStateDict, ByLoading, ByTorch:
            with self.subTest(kind):
                self.check(kind, range(3))
        self.check(ByParameters, range(3), f"--steps={STEPS}")

    def test_an_ema_of_rank_0_alone_follows_the_average_model(self):
        for kind in ByStateDict, ByTorch:
            with self.subTest(kind):
                self.check(kind, [0])

    def test_an_ema_that_can_only_follow_one_worker_stops_the_run_at_its_first_read(self):
        for ranks, options in ([0], []), (range(3), ["--shared-model"]):
            work = functools.partial(keeps_average, kind=ByParameters, ranks=ranks)
            run = launched(3, work, DILOCO, *options, code=1)
            self.assertIn("computed from one worker's parameters()", run.output)
            self.assertEqual(run.results, [])

    def test_an_ema_that_precedes_ddp_starts_from_the_weights_of_rank_0(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            torch.manual_seed(rank)
            module = torch.nn.Linear(4, 1)
            first, average, model = live(module), ByStateDict(module), DDP(module)
            optimizer = torch.optim.SGD(model.parameters(), lr=0)
            for number in range(4):
                step(model, optimizer, rank, number)
                average.update(module)
            return first, by_state_dict(average.module)

        assert_close(*launched(3, work, DILOCO).results[0], 1e-6)

    def test_an_ema_in_a_buffer_is_saved_as_the_mean(self):
        def work(rank, size):
            model, optimizer = start()
            layer = model.module[0]
            layer.register_buffer("shadow", layer.weight.detach().clone())
            for number in range(4):
                step(model, optimizer, rank, number)
                layer.shadow.lerp_(layer.weight.detach(), 1 - DECAY)
            return floats([layer.shadow]), floats([layer.state_dict()["shadow"]])

        results = launched(3, work, DILOCO).results
        assert_close(results[0][1], means_of(results), 1e-6)

    def test_an_ema_may_be_read_after_its_first_update(self):
        self.check(ByParameters, range(3), read_after=(0, 2))

    def test_an_ema_on_all_workers_sends_the_model_only_in_its_first_steps(self):
        def work(rank, size, kind):
            average = _snapshots.Snapshots._average
            with mock.patch.object(
                _snapshots.Snapshots, "_average", autospec=True, side_effect=average
            ) as calls:
                keeps_average(rank, size, kind, range(size), read_after=())
                return calls.call_count

        for kind, most in (ByParameters, 2), (ByStateDict, 2), (ByTorch, 2), (ByLoading, 3):
            results = launched(2, functools.partial(work, kind=kind), DILOCO).results
            self.assertLessEqual(max(results), most, kind)


def resumes(rank, size, saver, loads=("model", "optimizer")):
    """Return the model before the save, after the resume, and at the next evaluation."""
    model, optimizer = start()
    for number in range(5):
        step(model, optimizer, rank, number)
    before = live(model)
    files = [copy.deepcopy({"model": model.state_dict(), "optimizer": optimizer.state_dict()})]
    if saver is not None:
        dist.broadcast_object_list(files, saver)
    model = DDP(network(), broadcast_buffers=False)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.5)
    for name in loads:
        {"model": model, "optimizer": optimizer}[name].load_state_dict(files[0][name])
    found = before, (live(model), by_eval(model))
    step(model, optimizer, rank, 5)
    return found


def wide_network():
    """PowerSGD compresses its first matrix."""
    return torch.nn.Sequential(torch.nn.Linear(4, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))


class Resumes(unittest.TestCase):
    def test_all_workers_resume_from_the_average_that_one_has_saved(self):
        for method, loads in (DILOCO, ["model", "optimizer"]), ("gossip", ["optimizer", "model"]):
            run = launched(3, functools.partial(resumes, saver=0, loads=loads), method)
            for _, found in run.results:
                assert_close(found, [means_of(run.results)] * 2, 1e-6)
            self.assertEqual(warnings(run.output), [])

    def test_no_worker_sends_what_only_the_saver_has_held_back(self):
        def work(rank, size):
            model, optimizer = start()
            optimizer.param_groups[0]["momentum"] = 0
            for number in range(6):
                step(model, optimizer, rank, number)
            files = [copy.deepcopy([model.state_dict(), optimizer.state_dict()])]
            dist.broadcast_object_list(files, 0)
            for part, state in zip((model, optimizer), files[0]):
                part.load_state_dict(state)
            loaded = floats(model.parameters())
            for _ in range(6):
                optimizer.zero_grad()
                (0 * model(torch.randn(8, 4))).sum().backward()
                optimizer.step()
            return loaded, floats(model.parameters())

        for method in "sparseloco:period=3,k=2", "demo:k=1", "powersgd:rank=1":
            with self.subTest(method):
                with mock.patch(f"{__name__}.network", wide_network):
                    results = launched(3, work, method, "--allow=equal-batches").results
                for loaded, after_steps_without_gradient in results:
                    self.assertEqual(after_steps_without_gradient, loaded)

    def test_each_worker_resumes_its_own_model_and_evaluates_the_average(self):
        results = launched(3, functools.partial(resumes, saver=None), DILOCO).results
        for before, (resumed, evaluated) in results:
            self.assertEqual(resumed, before)
            assert_close(evaluated, means_of(results), 1e-6)

    def test_a_checkpoint_from_before_the_first_step_starts_the_method_anew(self):
        def work(rank, size, wraps):
            model, optimizer = start()
            optimizer = chorale.torch.Method(model, optimizer) if wraps else optimizer
            states = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
            ends = []
            for _ in range(2):
                model.load_state_dict(states[0])
                optimizer.load_state_dict(copy.deepcopy(states[1]))
                for number in range(13):
                    step(model, optimizer, rank, number)
                ends.append(live(model))
            return ends

        for wraps in False, True:
            run = launched(3, functools.partial(work, wraps=wraps), DILOCO)
            for first, second in run.results:
                self.assertEqual(second, first)
            self.assertEqual(warnings(run.output), [])

    def test_a_method_that_needs_all_states_stops_unless_only_the_model_is_loaded(self):
        method = "gradient-tracking:graph=ring"
        run = launched(3, functools.partial(resumes, saver=0), method, code=1)
        self.assertRegex(run.output, "save one state per rank.*load only the model")
        launched(3, functools.partial(resumes, saver=0, loads=["model"]), method)
