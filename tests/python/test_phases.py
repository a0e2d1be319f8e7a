"""Scripts with several phases, which change their method, their optimizer or their DDP wrapper."""

import copy
import functools
import os
import tempfile
import unittest
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from chorale._simulate._output import Files
from chorale._training.context import _settings
from chorale.torch import Method
from tests.python.launchers import launched
from tests.python.support import Job, init
from tests.python.test_method import assert_close, values
from tests.python.test_saving import needs_dcp
from tests.python.test_takeover import EXAMPLES, needs_fsdp2

DILOCO = "diloco:period=2"


def network(norm=False):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 5), nn.BatchNorm1d(5) if norm else nn.Tanh(), nn.Linear(5, 1))


def sgd(module, **options):
    return torch.optim.SGD(module.parameters(), lr=0.05, **options)


def train(model, optimizer, steps):
    dtype = next(model.parameters()).dtype
    for step in steps:
        inputs = torch.arange(12.0).add(step + 7 * int(os.environ["RANK"])).sin().view(3, 4)
        model.zero_grad()
        model(inputs.to(dtype)).sub(1).square().mean().backward()
        optimizer.step()


class Methods(unittest.TestCase):
    def test_each_phase_on_one_ddp_model_trains_as_it_would_without_ddp(self):
        def work(rank, size, specs):
            init("gloo")
            found = []
            for wrap in DDP, lambda module: module:
                model = wrap(network())
                for spec in specs:
                    optimizer = Method(model, sgd(model), spec)
                    train(model, optimizer, range(4))
                    found.append(values(model))
                    optimizer.finish()
            return found[: len(specs)], found[len(specs) :]

        for specs in ("local:period=3", "ring"), ("ring", "local:period=3", "rhd"):
            for with_ddp, without in Job(3, functools.partial(work, specs=specs)).results:
                assert_close(with_ddp, without, 1e-6)

    @needs_fsdp2
    def test_fsdp2_averages_between_replicas_in_a_synchronous_phase(self):
        def work(rank, size):
            from torch.distributed.device_mesh import init_device_mesh
            from torch.distributed.fsdp import fully_shard

            init("gloo")
            mesh = init_device_mesh("cpu", (size, 1), mesh_dim_names=("replicas", "shards"))
            model = fully_shard(network(), mesh=mesh)
            first = Method(model, sgd(model), "local:period=3")
            train(model, first, range(2))
            with self.assertRaisesRegex(chorale.Error, r"call finish\(\) on that Method first"):
                Method(model, sgd(model), "synchronous")
            first.finish()
            train(model, Method(model, sgd(model), "synchronous"), range(2))
            return [parameter.to_local().tolist() for parameter in model.parameters()]

        results = Job(3, work).results
        self.assertEqual(results, results[:1] * 3)

    @needs_fsdp2
    def test_a_synchronous_fsdp2_model_does_not_drift_beside_another_method(self):
        def work(rank, size):
            from torch.distributed.device_mesh import init_device_mesh
            from torch.distributed.fsdp import fully_shard

            init("gloo")
            mesh = init_device_mesh("cpu", (size, 1), mesh_dim_names=("replicas", "shards"))
            first, second = (fully_shard(network(), mesh=mesh) for _ in range(2))
            synchronous = Method(first, sgd(first), "synchronous")
            train(first, synchronous, range(2))
            local = Method(second, sgd(second), "local:period=3")
            train(second, local, range(2))
            with self.assertRaisesRegex(chorale.Error, "stopped averaging between replicas"):
                train(first, synchronous, range(2, 3))
            local.finish()

        Job(3, work)

    def test_a_new_wrapper_does_not_roll_a_resumed_run_back(self):
        def work(rank, size, spec):
            init("gloo")
            model = network(norm=True)
            optimizer = Method(model, sgd(model), spec)
            train(model, optimizer, range(2))
            optimizer.load_state_dict(copy.deepcopy(optimizer.state_dict()))
            train(model, optimizer, range(2, 4))
            before = copy.deepcopy(model.state_dict())
            DDP(model)
            return all(torch.equal(before[key], now) for key, now in model.state_dict().items())

        for spec in "diloco:period=2", f"{EXAMPLES}/my_diloco.py:period=2":
            self.assertTrue(Job(3, functools.partial(work, spec=spec)).results[0], spec)

    def test_rank_0_may_evaluate_through_ddp_with_buffers(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network(norm=True))
            optimizer = Method(
                model, sgd(model), evaluate=lambda: model(torch.ones(2, 4))[0], every=2
            )
            train(model, optimizer, range(4))
            optimizer.finish()
            return sorted(optimizer.evaluations)

        self.assertEqual(Job(3, work, CHORALE_DEADLINE="60").results, [[0, 2, 4]] * 3)

    def test_finish_leaves_float64_weights_as_they_are(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network().double())
            optimizer = Method(model, sgd(model))
            train(model, optimizer, range(2))
            before = values(model)
            optimizer.finish()
            return values(model) == before

        self.assertEqual(launched(3, work).results, [True] * 3)

    @unittest.skipUnless(hasattr(torch.jit, "script"), "this torch has no TorchScript")
    def test_a_scripted_model_trains(self):
        def work(rank, size):
            found = []
            for model in torch.jit.script(network()), network():
                train(model, Method(model, sgd(model), "gossip"), range(3))
                found.append(values(model))
            return found

        for scripted, plain in Job(3, work).results:
            assert_close(scripted, plain, 1e-6)

    def test_a_skipped_first_step_is_no_lack_of_momentum(self):
        def work(rank, size):
            model = network()
            optimizer = Method(model, sgd(model, momentum=0.5), "local:period=2,momentum=mean")
            optimizer._training.step(skips=True)  # This is what follows GradScaler's overflow.
            train(model, optimizer, range(3))
            return values(model)

        results = Job(3, work).results
        self.assertEqual(results, results[:1] * 3)


class Launched(unittest.TestCase):
    def test_the_optimizer_of_an_earlier_phase_does_not_overwrite_the_final_model(self):
        """With `late`, the head's training still has a round in flight when it is abandoned."""

        def work(rank, size):
            dist.init_process_group("gloo")
            model = DDP(network())
            head = model.module[2]
            first_bias = head.bias.item()
            train(model, torch.optim.SGD(head.parameters(), lr=0), range(4))
            train(model, sgd(model), range(4, 12))
            return head.bias.item() - first_bias

        for gain in launched(3, work, "diloco:period=4,late=1", "--steps=12").results:
            self.assertGreater(gain, 0.1)  # The bias must rise towards the target of 1.

    def test_weights_that_the_script_loads_in_eval_mode_are_the_ones_that_it_saves(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            model = DDP(network())
            best = {key: torch.full_like(value, 7) for key, value in model.state_dict().items()}
            train(model, sgd(model), range(3))
            model.eval()
            model.load_state_dict(best)
            return all(torch.equal(best[key], value) for key, value in model.state_dict().items())

        self.assertEqual(launched(3, work, "diloco:period=2", "--shared-model").results, [True] * 3)


class MoreWorkers(unittest.TestCase):
    @needs_dcp
    def test_a_distributed_checkpoint_keeps_the_outer_state_on_more_workers(self):
        """All workers have the same data, so their number does not change the training."""

        def work(rank, size, folder, resumes):
            from torch.distributed import checkpoint as dcp
            from torch.distributed.checkpoint import state_dict

            dist.init_process_group("gloo")
            os.environ["RANK"] = "0"  # train() draws its data from this.
            model = DDP(network())
            optimizer = sgd(model)
            if not resumes:
                train(model, optimizer, range(4))
            saved = dict(zip("mo", state_dict.get_state_dict(model, optimizer)))
            if resumes:
                dcp.load(saved, checkpoint_id=folder)
                state_dict.set_model_state_dict(model, saved["m"])
                state_dict.set_optimizer_state_dict(model, optimizer, saved["o"])
            else:
                dcp.save(saved, checkpoint_id=folder)
            train(model, optimizer, range(4, 8))
            return values(model)

        with tempfile.TemporaryDirectory() as folder:
            first, second = (
                launched(
                    size,
                    functools.partial(work, folder=folder, resumes=resumes),
                    DILOCO,
                    "--allow=equal-batches",
                )
                for size, resumes in ((2, False), (5, True))
            )
        self.assertIn("keeps its shared model and outer momentum", second.output)
        assert_close(second.results, first.results[:1] * 5, 1e-6)


class Paths(unittest.TestCase):
    def test_a_script_knows_its_absolute_path(self):
        def work(rank, size):
            os.chdir(os.environ["FOLDER"])
            Path("s.py").write_text("print('path', __file__)")
            chorale.launch.main(["s.py"])

        self.assertRegex(Job(1, work).output, r"path /.*/s\.py")

    def test_a_method_in_python_may_lie_in_a_folder_with_a_colon(self):
        found = _settings.python_file("/runs/12:00/my.py:file=a.py")
        self.assertEqual(found, ("/runs/12:00/my.py", "file=a.py"))

    def test_a_result_can_go_into_a_pipe(self):
        reading_end, writing_end = os.pipe()
        with open(reading_end) as pipe:
            Files().write(Path(f"/dev/fd/{writing_end}"), "profile\n")
            os.close(writing_end)
            self.assertEqual(pipe.read(), "profile\n")
