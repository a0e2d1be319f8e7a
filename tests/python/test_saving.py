"""Saves, evaluations and resumes while the workers differ, and replicas of several ranks."""

import copy
import functools
import importlib.util
import io
import os
import tempfile
import unittest
from unittest import mock

import numpy
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim.swa_utils import AveragedModel

from chorale._training.checkpoints import _checkpoint
from tests.python import oracle
from tests.python.launchers import launched, simulated
from tests.python.support import Job
from tests.python.test_method import ADAMW, SGD, assert_close, network, values
from tests.python.test_optimizers import heard, make_step
from tests.python.test_takeover import STEPS, loss_of, needs_fsdp2, script, sharded

DILOCO, GOSSIP = oracle.SPECS["diloco"], oracle.SPECS["gossip"]
RULE = functools.partial(SGD, momentum=0.2)
needs_dcp = unittest.skipUnless(
    importlib.util.find_spec("torch.distributed.checkpoint"), "this torch has no such checkpoints"
)


def wrap(model, replicas=None):
    if not replicas:
        return DDP(model)
    from torch.distributed.fsdp import fully_shard

    shape = replicas, dist.get_world_size() // replicas
    return fully_shard(
        model, mesh=dist.init_device_mesh("cpu", shape, mesh_dim_names=("copy", "shard"))
    )


def flat(tensors):
    return torch.cat(
        [
            (each.full_tensor() if hasattr(each, "full_tensor") else each).flatten()
            for each in tensors
        ]
    ).tolist()


def steps(model, optimizer, first, last):
    for step in range(first, last):
        make_step(model, optimizer, lambda model, step=step: loss_of(model, step, dist.get_rank()))


# ---- torch.distributed.checkpoint ----


def token_loss(model, step):
    """Each worker has a rare token of its own, whose moments are 0 on the others."""
    rank = dist.get_rank()
    return (model(torch.tensor([0, 1 + rank if step % 7 < 4 else 0])) - 1 - rank).square().mean()


def tokens():
    torch.manual_seed(0)
    return nn.Sequential(nn.Embedding(8, 4), nn.Linear(4, 4), nn.Tanh(), nn.Linear(4, 2))


def through_dcp(folder, way, resumes, replicas=None):
    """Save after 4 steps, or resume there.

    Return the next 10 losses, and the tensors that were saved or loaded.
    """
    from torch.distributed import checkpoint as dcp
    from torch.distributed.checkpoint import default_planner, state_dict

    class Planner(dcp.DefaultSavePlanner):
        def create_global_plan(self, plans):
            return default_planner.create_default_global_save_plan(
                self._dedup_save_plans(plans[::-1])[::-1]
            )

    def state():
        if way == "plain":
            return {
                "m": model.state_dict(),
                "o": state_dict.get_optimizer_state_dict(model, optimizer),
            }
        return dict(zip("mo", state_dict.get_state_dict(model, optimizer, options=options)))

    def tensors():
        moments = (
            [value for key, value in sorted(saved["o"].items()) if "exp_avg" in key]
            if way == "flat"
            else [
                own[key]
                for _, own in sorted(saved["o"]["state"].items())
                for key in ("exp_avg", "exp_avg_sq")
            ]
        )
        return flat([*saved["m"].values(), *moments])

    model, path, losses = wrap(tokens(), replicas), f"{folder}/{way}{replicas}", []
    optimizer, options = (
        ADAMW(model.parameters()),
        state_dict.StateDictOptions(flatten_optimizer_state_dict=way == "flat"),
    )
    if resumes:
        saved = state()
        dcp.load(saved, checkpoint_id=path)
        stored = tensors()
        if way == "plain":
            model.load_state_dict(saved["m"])
        else:
            state_dict.set_model_state_dict(model, saved["m"])
        state_dict.set_optimizer_state_dict(model, optimizer, saved["o"], options=options)
    for step in range(4 * resumes, 14):
        losses.append(
            make_step(
                model, optimizer, functools.partial(token_loss, step=step), by_closure=True
            ).item()
        )
        if step == 3:
            saved = state()
            stored = tensors()
            if way == "thread":
                dcp.async_save(saved, checkpoint_id=path).result()
            else:
                dcp.save(
                    saved,
                    checkpoint_id=path,
                    planner=Planner(flatten_state_dict=True) if way == "planner" else None,
                )
    return losses[-10:], stored


@needs_dcp
class Distributed(unittest.TestCase):
    def run_twice(self, size, cases, first, then=None, *options):
        """A process's first use of FSDP2 is slow, so there the same workers resume a new model."""

        def work(rank, size, runs):
            dist.init_process_group("gloo")
            found = [
                [heard(through_dcp, folder, way, resumes, replicas) for way, replicas in cases]
                for resumes in runs
            ]
            dist.barrier()
            return found

        starts = (
            [(first, [False, True])]
            if cases[-1][1]
            else [(first, [False]), (then or first, [True])]
        )
        with tempfile.TemporaryDirectory() as folder:
            return [
                run
                for method, runs in starts
                for run in zip(
                    *launched(size, functools.partial(work, runs=runs), method, *options).results
                )
            ]

    def check(self, size, cases, method, *options):
        unbroken, resumed = self.run_twice(size, cases, method, None, *options)
        self.assertEqual((len(unbroken), len(resumed)), (size, size))
        for k, case in enumerate(cases):
            with self.subTest(case, method=method):
                self.assertEqual(
                    [own[k][0][0] for own in resumed], [own[k][0][0] for own in unbroken]
                )
                self.assertNotEqual(unbroken[0][k][0][1], unbroken[-1][k][0][1])
                self.assertEqual(
                    resumed[-1][k][0][1], unbroken[0][k][0][1]
                )  # All tensors are the first replica's.
                self.assertEqual(resumed[0][k][1], [])

    def test_a_resume_continues_the_losses_of_ddp(self):
        """The way of saving does not depend on the method, so only one method tries them all."""
        self.check(
            3, [(way, None) for way in ("default", "flat", "plain", "planner", "thread")], DILOCO
        )
        self.check(3, [("default", None)], GOSSIP)

    def test_a_resume_continues_the_losses_of_fsdp2(self):
        self.check(6, [("default", 3)], GOSSIP)
        self.check(4, [("flat", 2)], DILOCO)

    def test_a_resume_from_the_shared_model_continues_the_losses(self):
        self.check(4, [("flat", None), ("default", 2)], DILOCO, "--shared-model")

    def test_a_checkpoint_without_the_methods_state_loads(self):
        """Flattened checkpoints of release 0.3.0 lack it, as those of synchronous training do."""
        _, resumed = self.run_twice(2, [("flat", None), ("default", None)], "synchronous", DILOCO)
        self.assertEqual(
            [["has no state of diloco" in text for text in warnings] for _, warnings in resumed[0]],
            [[True]] * 2,
        )


class Resumes(unittest.TestCase):
    def resume_with_merged_moments(self, layout):
        def work(rank, size):
            dist.init_process_group("gloo")
            model = DDP(tokens())
            optimizer = ADAMW(model.parameters())
            for step in range(6):
                make_step(model, optimizer, functools.partial(token_loss, step=step + 2))
                if step == 1:
                    with mock.patch.object(_checkpoint, "LAYOUT", layout):
                        state = copy.deepcopy(optimizer.state_dict())
                    del state["param_groups"][0][f"chorale {rank}"][0]["moments"]
                    for moments in state["state"].values():
                        dist.broadcast(moments["exp_avg"], 0)
                        dist.broadcast(moments["exp_avg_sq"], 1)
                    optimizer.load_state_dict(state)
            return max(map(abs, values(model)))

        return launched(3, work, GOSSIP)

    def test_merged_moments_that_cannot_be_restored_get_one_warning(self):
        run = self.resume_with_merged_moments(_checkpoint.LAYOUT)
        self.assertEqual(run.output.count("has merged the workers' optimizer states"), 1)

    def test_merged_moments_of_layout_2_do_not_explode(self):
        run = self.resume_with_merged_moments(layout=2)
        self.assertLess(max(run.results), max(map(abs, values(tokens()))) + 0.1)
        self.assertIn("first moments start at 0", run.output)

    def test_a_finished_run_is_extended_as_if_it_had_not_ended(self):
        for method in DILOCO, "diloco:period=4,fragments=2,late=1", GOSSIP:
            with tempfile.TemporaryDirectory() as folder:
                launched(3, functools.partial(script, last=5, folder=folder), method, "--steps=5")
                run = launched(
                    3, functools.partial(script, first=5, folder=folder), method, "--steps=8"
                )
            self.assertEqual(run.results, launched(3, script, method, "--steps=8").results)
            self.assertNotIn("warning", run.output)

    def test_the_model_may_load_after_the_optimizer(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            models = [DDP(network()) for _ in range(2)]
            unbroken, resumed = (ADAMW(model.parameters()) for model in models)
            steps(models[0], unbroken, 0, 4)
            weights, state = copy.deepcopy([models[0].state_dict(), unbroken.state_dict()])
            resumed.load_state_dict(state)
            models[1].load_state_dict(weights)
            for model, optimizer in zip(models, (unbroken, resumed)):
                steps(model, optimizer, 4, 8)
            return values(models[0]) == values(models[1])

        self.assertEqual(launched(3, work, DILOCO, "--shared-model").results, [True] * 3)


# ---- saves and evaluations ----


def use(action, after):
    """Call action(model, average, teacher) after some of the 8 steps.

    Return its result, and the last weights.
    """
    inner = network()
    average, teacher, model = AveragedModel(inner), copy.deepcopy(inner), DDP(inner)
    optimizer, result = RULE(model.parameters()), None
    for step in range(STEPS):
        steps(model, optimizer, step, step + 1)
        average.update_parameters(inner)
        if step + 1 in after:
            result = action(model, average, teacher)
    return result, values(model)


def evaluate(model, *_):
    seen = values(model.eval())
    model.train()
    return seen


def evaluate_as_lightning(model, *_):
    seen = values(model.module.eval())
    for module in model.modules():
        module.training = True
    return seen


def evaluate_other_weights(model, _, teacher):
    own = copy.deepcopy(list(model.parameters()))
    for source in teacher.parameters(), own:
        seen = evaluate(model)
        for p, value in zip(model.parameters(), source):
            p.data.copy_(value)
    return seen


def evaluate_twice_as_lightning(model, *_):
    """It restores only the modes inside DDP's wrapper."""
    for _ in range(2):
        seen = values(model.eval())
        for module in model.module.modules():
            module.training = True
    return seen


def save_a_row(model, *_):
    model._register_state_dict_hook(lambda _, state, *__: {"row": next(iter(state.values()))[0]})
    return flat(model.state_dict().values())


ACTIONS = {
    "save a row": save_a_row,
    "save": lambda model, *_: flat(model.module.state_dict().values()),
    "evaluate": evaluate,
    "as lightning": evaluate_as_lightning,
    "twice as lightning": evaluate_twice_as_lightning,
    "save the average": lambda _, average, __: flat(average.state_dict().values())[1:],
    "save a copy": lambda _, average, __: flat(average.module.state_dict().values()),
    "evaluate the average": lambda _, average, __: evaluate(average),
    "pickle": lambda model, *_: torch.save({"model": model.module}, io.BytesIO()),
    "save tensors": lambda model, *_: torch.save(
        [p.detach() for p in model.parameters()], io.BytesIO()
    ),
    "teacher": lambda _, __, teacher: (teacher.state_dict(), teacher.eval()) and None,
    "freeze a layer": lambda model, *_: model.module[0].eval() and None,
    "other weights": evaluate_other_weights,
}


def uses(rank, size, cases):
    dist.init_process_group("gloo")
    return [heard(use, ACTIONS[name], after) for name, after in cases]


def by_oracle(groups):
    anchors = []
    return oracle.train(
        "diloco",
        network(),
        RULE,
        [
            [functools.partial(loss_of_ranks, step, ranks) for step in range(STEPS)]
            for ranks in groups
        ],
        anchors=anchors,
    ), anchors


def loss_of_ranks(step, ranks, model):
    return loss_of(model, step, *ranks)


class Outputs(unittest.TestCase):
    def test_each_way_of_reading_gets_the_average(self):
        def own(model, *_):
            return values(model)

        names = "own", "save", "evaluate", "as lightning", "twice as lightning", "save a row"
        with mock.patch.dict(ACTIONS, own=own):
            work = functools.partial(uses, cases=[(name, (4,)) for name in names])
            results = launched(3, work, DILOCO).results
        mean = numpy.mean([found[0][0][0] for found in results], 0)
        for found in results:
            for name, ((seen, last), warnings) in list(zip(names, found))[1:]:
                with self.subTest(name):
                    assert_close(seen, mean[: len(seen)], 1e-6)
                    self.assertEqual((last, warnings), (found[0][0][1], []))

    def test_synchronous_training_gets_no_warning(self):
        found = launched(
            2,
            functools.partial(uses, cases=[(name, (4,)) for name in ACTIONS]),
            "synchronous",
            "--shared-model",
        )
        self.assertEqual([warnings for _, warnings in found.results[0]], [[]] * len(ACTIONS))

    def test_the_shared_model_is_saved_and_evaluated_without_disturbing_the_training(self):
        models, anchors = by_oracle([(0,), (1,), (2,)])
        right = {
            "save": anchors[6],
            "evaluate": anchors[6],
            "as lightning": anchors[6],
            "twice as lightning": anchors[6],
            "save the average": numpy.mean(anchors[:7], 0),
            "other weights": values(network()),
        }
        work = functools.partial(uses, cases=[(name, (4, 7)) for name in right])
        results = launched(3, work, DILOCO, "--shared-model").results
        self.assertEqual(simulated(3, work, DILOCO, "--shared-model").results, results)
        self.assertEqual([len(found) for found in results], [len(right)] * len(models))
        for model, found in zip(models, results):
            for name, ((seen, last), warnings) in zip(right, found):
                with self.subTest(name):
                    assert_close([seen, last], [right[name], model], 1e-5)
                    self.assertTrue(name == "other weights" or not warnings, warnings)

    def test_training_on_the_shared_model_is_refused(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            use(lambda model, *_: model.eval(), (4,))

        self.assertIn(
            "call model.train()", launched(2, work, DILOCO, "--shared-model", code=1).output
        )

    @needs_fsdp2
    def test_fsdp2_evaluates_the_shared_model(self):
        def work(rank, size):
            dist.init_process_group("gloo")
            model = wrap(network(), 2)
            optimizer = RULE(model.parameters())
            steps(model, optimizer, 0, 5)
            with torch.no_grad():
                without_eval = loss_of(model, 0, 0).item()
            with torch.no_grad():
                loss = loss_of(model.eval(), 0, 0).item()
            assert loss == without_eval
            steps(model.train(), optimizer, 5, STEPS)
            return loss, flat(model.parameters())

        (models, anchors), shared = by_oracle([(0, 1), (2, 3)]), network()
        nn.utils.vector_to_parameters(torch.tensor(anchors[4]), shared.parameters())
        losses, found = zip(*launched(4, work, DILOCO, "--shared-model").results)
        assert_close(losses, [loss_of(shared, 0, 0).item()] * 4, 1e-5)
        assert_close(found[::2], models, 1e-5)


# ---- replicas of several ranks ----


def plain_loop(rank, size, **ddp):
    dist.init_process_group("gloo")
    model = DDP(network(seed=5 + rank), **ddp)
    steps(model, RULE(model.parameters()), 0, STEPS)
    return values(model)


class Replicas(unittest.TestCase):
    def test_diloco_between_pairs_agrees_with_an_independent_implementation(self):
        found = launched(4, plain_loop, DILOCO, "--replica=2").results
        assert_close(found[::2], by_oracle([(0, 1), (2, 3)])[0], 1e-6)
        self.assertEqual(found[::2], found[1::2])
        self.assertEqual(simulated(4, plain_loop, DILOCO, "--replica=2").results, found)
        with mock.patch.dict(os.environ, LOCAL_WORLD_SIZE="3"):
            found = launched(
                6,
                functools.partial(plain_loop, find_unused_parameters=True),
                DILOCO,
                "--replica=node",
            ).results
        assert_close(found[2::3], by_oracle([(0, 1, 2), (3, 4, 5)])[0], 1e-6)

    def test_simulated_time_has_both_exchanges(self):
        """The model has 200 bytes. Two rings of half of it share the nodes' link."""
        with tempfile.NamedTemporaryFile("w") as file:
            print(
                "platform pairs\nnode workers=2\nreduce cost=0ns/B\n"
                "link intra latency=0us bandwidth=100kB/s\n"
                "link inter latency=0us bandwidth=10kB/s",
                file=file,
                flush=True,
            )
            run = simulated(
                4,
                plain_loop,
                DILOCO,
                "--replica=node",
                "--shared-model",
                f"--platform={file.name}",
                "--ready=1",
            )
        seconds, sent = (
            numpy.diff([run.column(name)[step] for step in (3, 4, 5, 6)])
            for name in ("simulated_s", "bytes_per_worker")
        )
        assert_close(sent, [200, 200, 400], 8)
        self.assertRegex(
            run.rows[0]["script"], "^'--replica=node --shared-model /"
        )  # Spreadsheets need the apostrophe.
        assert_close(seconds, [0.01 + 0.002, 0.01 + 0.002, 0.01 + 0.002 + 0.02 + 0.001], 1e-3)

    def test_replicas_resume_from_each_rank_or_from_rank_0(self):
        # After an outer step, these workers have equal states.
        rule = functools.partial(SGD, momentum=0)
        right = launched(4, functools.partial(script, rule=rule), DILOCO, "--replica=2").results
        for first, saver in (4, None), (3, 0):
            with tempfile.TemporaryDirectory() as folder:
                work = functools.partial(script, rule=rule, folder=folder, saver=saver)
                launched(4, functools.partial(work, last=first), DILOCO, "--replica=2")
                self.assertEqual(
                    launched(
                        4, functools.partial(work, first=first), DILOCO, "--replica=2"
                    ).results,
                    right,
                )

    def test_a_resume_from_each_replicas_first_rank_is_exact_and_silent(self):
        right = launched(4, script, DILOCO, "--replica=2").results
        with tempfile.TemporaryDirectory() as folder:

            def work(rank, size, **steps):
                return script(rank, size, folder=folder, saver=rank - rank % 2, **steps)

            launched(4, functools.partial(work, last=4), DILOCO, "--replica=2")
            resumed = launched(4, functools.partial(work, first=4), DILOCO, "--replica=2")
        self.assertEqual(resumed.results, right)
        self.assertNotIn("checkpoint", resumed.output)

    def test_one_replica_makes_the_outer_steps(self):
        run = launched(3, plain_loop, DILOCO, "--replica=3")
        assert_close(run.results[2:], by_oracle([(0, 1, 2)])[0], 1e-6)
        self.assertIn("summary: the model has one replica", run.output)

    def test_synchronous_training_has_no_replicas(self):
        self.assertEqual(
            launched(2, plain_loop, "synchronous", "--replica=2").results,
            Job(2, plain_loop).results,
        )

    def test_wrong_replicas_are_refused(self):
        self.assertIn(
            "do not form replicas of 2",
            launched(3, plain_loop, DILOCO, "--replica=2", code=1).output,
        )
        alone = simulated(2, plain_loop, GOSSIP, "--replica=2", code=1)
        self.assertIn("would never take effect", alone.output)
        self.assertIn(
            "LOCAL_WORLD_SIZE is not set",
            launched(2, plain_loop, DILOCO, "--replica=node", code=1).output,
        )
        self.assertIn(
            "is not asynchronous", simulated(4, plain_loop, "ad-psgd", "--replica=2", code=2).output
        )

    @needs_fsdp2
    def test_the_mesh_of_fsdp2_must_match(self):
        found = launched(4, functools.partial(sharded, replicas=2), DILOCO, "--replica=2").results
        assert_close(
            found[::2], launched(4, functools.partial(sharded, replicas=2), DILOCO).results[::2], 0
        )
        refused = launched(4, functools.partial(sharded, replicas=4), DILOCO, "--replica=2", code=1)
        self.assertIn("a mesh of 2 x 2", refused.output)
