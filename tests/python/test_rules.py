"""Each rule of a run stops for a planted fault, and names the parameter and the step."""

import contextlib
import copy
import functools
import os
import re
import sys
import unittest
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from chorale import Error, launch
from chorale.torch import Method
from tests.python import launchers
from tests.python.launchers import launched, simulated
from tests.python.site_jobs import Sites
from tests.python.support import Job, execute, init
from tests.python.test_method import ADAMW, network, values
from tests.python.test_takeover import loss_of

STEPS = 24
LOCAL = "local:period=8"
PLAIN = functools.partial(torch.optim.SGD, lr=0.01)
ROUTES = ("launcher", "simulator", "method", "sites")


def findings(output):
    """Return the step, the names and the text of each warning of a rule."""
    found = re.findall(r"chorale: warning: step (\d+): (.+?): (.*)", output)
    return [(int(step), names, text) for step, names, text in found]


class Script:
    """A right script. Each test changes one part of it."""

    wrapper = DDP

    def model(self):
        return network()

    def optimizer(self, model):
        return PLAIN(model.parameters())

    def loss(self, model, step, worker):
        return loss_of(model, step, worker) + worker * model(torch.ones(5)).sum()

    def after_step(self, model, optimizer, step, worker):
        pass

    def main(self, worker, spec=None):
        init("gloo")
        inner = self.model()
        model = inner if spec else self.wrapper(inner, broadcast_buffers=False)
        optimizer = self.optimizer(inner)
        if spec:
            optimizer = Method(model, optimizer, spec)
        for step in range(STEPS):
            optimizer.zero_grad(set_to_none=True)
            self.loss(model, step, worker).backward()
            optimizer.step()
            self.after_step(inner, optimizer, step, worker)
        if spec:
            optimizer.finish()
        return values(inner)

    def run(self, route, spec=LOCAL, wire="f32"):
        """Return the workers' weights, and the output."""
        if route == "sites":
            with Sites(2, lambda place: self.main(place.site), spec, STEPS) as job:
                return [each for (each,) in job.run()], job.output(1)
        if route == "method":
            job = Job(3, lambda rank, _: self.main(rank, spec), CHORALE_WIRE=wire)
        else:
            start = launched if route == "launcher" else simulated
            job = start(
                3, lambda rank, _: self.main(rank), spec, f"--steps={STEPS}", f"--wire={wire}"
            )
        return job.results, job.output


class FlatMasters(torch.optim.Optimizer):
    """SGD on master weights in one flat buffer, as in DeepSpeed's optimizers."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.01})
        self.flat = nn.utils.parameters_to_vector(self.param_groups[0]["params"]).detach()

    @torch.no_grad()
    def step(self):
        parameters = self.param_groups[0]["params"]
        for parameter, master in zip(parameters, self.flat.split([p.numel() for p in parameters])):
            parameter.copy_(master.view_as(parameter).sub_(parameter.grad, alpha=0.01))


class WithIdleLayer(Script):
    def model(self):
        model = network()
        model[1].idle = nn.Linear(16, 16, bias=False)
        return model

    def optimizer(self, model):
        return ADAMW(model.parameters())


class PlantedFaults(unittest.TestCase):
    def expect(self, script, fault, name, text, steps, routes=ROUTES, spec=LOCAL, wire="f32"):
        """All ranks must stop. If the fault is allowed, each route must give one warning."""
        options = spec, f"--steps={STEPS}", f"--wire={wire}"
        stopped = launched(3, lambda rank, _: script.main(rank), *options, code=1)
        self.assertRegex(stopped.output, f"chorale.launch: step .*{text}.*--allow={fault} ")
        for route in routes:
            with self.subTest(route), mock.patch.dict(os.environ, CHORALE_ALLOW=fault):
                output = script.run(route, spec, wire)[1]
                self.assertEqual(len(findings(output)), 1, output)
                ((step, names, cause),) = findings(output)
                self.assertIn(step, steps)
                self.assertIn(name, names.split(", "))
                self.assertIn(text, cause)

    def test_the_right_script_gets_no_warning(self):
        for route in ROUTES:
            self.assertNotIn("warning", Script().run(route)[1], route)

    def test_a_layer_that_is_attached_after_ddp(self):
        class Late(Script):
            def after_step(self, model, optimizer, step, worker):
                if step == 4:
                    model.add_module("late", nn.Linear(1, 1, bias=False))
                    self.second = PLAIN(model.late.parameters())
                elif step > 4:
                    self.second.step()

        routes = ["launcher", "simulator"] + ["method"] * (torch.__version__ >= "2")
        fault = "unexchanged", "late.weight", "not exchanged", [7]
        self.expect(Late(), *fault, routes)
        self.expect(Late(), *fault, ["launcher"], spec="ring")
        with mock.patch.dict(os.environ, CHORALE_PERSONAL="other,late.*"):
            self.assertNotIn("warning", Late().run("launcher")[1])

    def test_a_parameter_of_the_loss(self):
        class Weighted(Script):
            def optimizer(self, model):
                self.criterion = nn.ParameterDict({"temperature": nn.Parameter(torch.ones(()))})
                return PLAIN([*model.parameters(), *self.criterion.parameters()])

            def loss(self, model, step, worker):
                return loss_of(model, step, worker) * self.criterion["temperature"]

        self.expect(
            Weighted(), "unexchanged", "temperature", "not exchanged", [2], ["launcher", "sites"]
        )

    def test_a_wrapper_that_goes_on_averaging(self):
        class Averaging(Script):
            class wrapper(DDP):  # noqa: N801
                require_backward_grad_sync = True

        self.expect(Averaging(), "unexchanged", "0.weight", "still averages", [1], ["launcher"])

    def test_master_weights_in_a_flat_buffer(self):
        class Flat(Script):
            def optimizer(self, model):
                return FlatMasters(model.parameters())

        self.expect(Flat(), "undone-exchange", "0.weight", "has undone the last exchange", [9, 17])

    def test_a_rate_that_follows_the_workers_own_data(self):
        class OwnRate(Script):
            def after_step(self, model, optimizer, step, worker):
                if (step, worker) == (9, 1):
                    optimizer.param_groups[0]["lr"] /= 2

        fault = "unequal-rates", "0.weight", "learning rate", [16]
        self.expect(OwnRate(), *fault, ROUTES[:3])
        self.assertIn("learning rate of step 16", OwnRate().run("sites")[1])
        self.expect(OwnRate(), *fault, ["launcher"], spec="ring")

    def test_a_synchronous_method_compares_rates_that_are_on_a_gpu(self):
        class OnGpu(float):
            is_cuda = True

        def worker(rank, _):
            init("gloo")
            model = network()
            optimizer = Method(model, PLAIN(model.parameters(), lr=OnGpu(0.1 + rank)), "ring")
            loss_of(model, 0, rank).backward()
            with self.assertRaisesRegex(Error, "learning rates differ"):
                optimizer.step()

        Job(3, worker)

    def test_one_element_of_a_mask_that_each_worker_prunes(self):
        class Pruning(Script):
            def model(self):
                model = network()
                model[0].register_buffer("mask", torch.ones(5000, dtype=torch.uint8))
                return model

            def after_step(self, model, optimizer, step, worker):
                model[0].mask[4321 + worker] = step < 10

        self.expect(Pruning(), "unequal-weights", "0.mask", "differ", [STEPS])

    def test_a_wire_format_that_moves_an_unused_layer(self):
        choices = {"spec": "diloco:period=4,inner=one-shot", "wire": "sign"}
        self.expect(
            WithIdleLayer(), "idle-change", "1.idle.weight", "gradient", [16], ROUTES[:3], **choices
        )

    def test_a_split_of_a_replica_that_each_outer_step_hides(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            optimizer = PLAIN(model.parameters())
            for step in range(40):
                optimizer.zero_grad()
                with model.no_sync() if step == 9 else contextlib.nullcontext():
                    loss_of(model, step, rank).backward()
                optimizer.step()

        output = launched(4, work, "diloco:period=2", "--replica=2", code=1).output
        self.assertRegex(output, r"step 10: the weights of synchronous .*no_sync\(\)")

    @unittest.skipUnless(torch.__version__ >= "2.1", "this torch lacks the hook")
    def test_a_step_inside_the_backward_pass(self):
        def work(rank, size):
            init("gloo")
            model = DDP(nn.Linear(5, 1, bias=False))
            optimizer = PLAIN(model.parameters())
            model.module.weight.register_post_accumulate_grad_hook(lambda _: optimizer.step())
            for step in range(STEPS):
                loss_of(model, step, rank).backward()

        self.assertIn("inside the backward pass", launched(3, work, "ring", code=1).output)

    def test_a_script_without_an_optimizer_stops_before_it_has_trained(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            for step in range(10**6):
                loss_of(model, step, rank).backward()
                model.module[0].weight.data -= 0.01 * model.module[0].weight.grad

        self.assertIn("learns without an optimizer", launched(3, work, LOCAL, code=1).output)

    def test_a_fault_at_exit_sets_the_exit_code_after_the_files_are_written(self):
        script = (
            "import torch, chorale.torch; model = torch.nn.Linear(1, 1); "
            "optimizer = torch.optim.SGD(model.parameters(), 1); "
            "optimizer = chorale.torch.Method(model, optimizer, 'ring'); "
            "model(torch.ones(1)).backward(); optimizer.step(); model.bias.data.fill_(torch.nan); "
            "file = open(1, 'w'); file.write('unflushed')"
        )
        output = execute(sys.executable, "-c", script, code=1)
        self.assertRegex(output, "(?s)chorale: error: .*not finite.*unflushed")


class RightResults(unittest.TestCase):
    def test_what_a_script_keeps_local_on_purpose_does_not_stop_it(self):
        class Attacking(Script):
            def after_step(self, model, optimizer, step, worker):
                attack = nn.Parameter(torch.zeros(1))
                for _ in range(3):
                    (attack * worker).backward()
                    PLAIN([attack]).step()

        class Ignored(Script):
            def model(self):
                model = network()
                DDP._set_params_and_buffers_to_ignore_for_model(model, ["0.bias"])
                return model

        class Teaching(WithIdleLayer):
            def after_step(self, model, optimizer, step, worker):
                model[1].idle.weight.data.add_(0.01 * worker)

        for script in Attacking(), Ignored(), Teaching():
            self.assertNotIn("warning", script.run("launcher")[1], script)

    def test_the_next_fold_starts_the_method_anew(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            folds = []
            for _ in range(2):
                model.module.load_state_dict(network().state_dict())
                optimizer = PLAIN(model.parameters())
                for step in range(8):
                    optimizer.zero_grad()
                    loss_of(model, step, rank).backward()
                    optimizer.step()
                folds.append(values(model))
            return folds

        for first, second in launched(3, work, "diloco:period=4").results:
            self.assertEqual(second, first)

    def test_an_unused_layer_keeps_its_weights(self):
        idle = slice(42, 42 + 256)
        start = values(WithIdleLayer().model())[idle]
        for route, spec, wire in (
            ("launcher", "powersgd:warmup=2", "f32"),
            ("launcher", "demo:weight_decay=0.1", "f32"),
            ("method", "one-shot", "sign"),
        ):
            results, output = WithIdleLayer().run(route, spec, wire)
            self.assertEqual([each[idle] for each in results], [start] * 3, spec)
            self.assertNotIn("warning", output)

    def test_master_weights_follow_the_first_model_and_every_exchange(self):
        class Masters(torch.optim.Optimizer):
            def __init__(self, parameters):
                super().__init__(parameters, {"lr": 0.01})
                for parameter in self.param_groups[0]["params"]:
                    self.state[parameter]["master"] = parameter.detach().clone()

            @torch.no_grad()
            def step(self):
                for parameter, state in self.state.items():
                    parameter.copy_(state["master"].sub_(parameter.grad, alpha=0.01))

        class OwnSeeds(Script):
            def __init__(self, rule):
                self.optimizer = lambda model: rule(model.parameters())

            def main(self, worker, spec=None):
                self.model = functools.partial(network, seed=worker)
                return super().main(worker, spec)

        for route in "sites", "method":
            self.assertEqual(OwnSeeds(Masters).run(route)[0], OwnSeeds(PLAIN).run(route)[0], route)

    def test_the_slow_weights_of_a_wrapper_follow_the_first_model_of_the_sites(self):
        class Lookahead(torch.optim.Optimizer):
            def __init__(self, parameters):
                self.inner = PLAIN(parameters)
                self.slow = [parameter.detach().clone() for parameter in parameters]

            @torch.no_grad()
            def advance(self):
                self.inner.step()

        def work(place):
            init("gloo")
            model = DDP(network(seed=place.site))
            optimizer = Lookahead(list(model.parameters()))
            for step in range(STEPS):
                model.zero_grad()
                loss_of(model, step, place.site).backward()
                optimizer.advance()
            return torch.cat([each.flatten() for each in optimizer.slow]).tolist()

        with Sites(2, work, LOCAL, STEPS) as job:
            (first,), (second,) = job.run()
        self.assertEqual(first, second)
        self.assertIn(first, [values(network(seed=site)) for site in range(2)])

    def test_a_site_may_have_an_additive_mask(self):
        class Masked(Script):
            def model(self):
                model = network()
                model.register_buffer("mask", torch.tensor([0, -torch.inf]))
                return model

        self.assertEqual(Masked().run("sites")[0], Script().run("sites")[0])

    def test_a_layer_sees_the_same_weights_in_its_eval_and_its_train(self):
        """LoRA merges its factors into a frozen weight in one, and removes them in the other."""

        class Merging(nn.Linear):
            seen = ()

            def train(self, mode=True):
                self.seen += (self.weight.tolist(),)
                return super().train(mode)

        def work(rank, size):
            init("gloo")
            model = DDP(nn.Sequential(Merging(5, 1)))
            loss_of(model, 0, rank).backward()
            PLAIN(model.parameters()).step()
            model.eval().train()
            return *model.module[0].seen, model.module[0].weight.tolist()

        for merged, removed, own in launched(3, work, "diloco", "--shared-model").results:
            self.assertEqual(removed, merged)
            self.assertNotEqual(own, merged)

    def test_a_copy_of_a_model_and_its_optimizer_trains_like_the_original(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            pairs = [(model, PLAIN(model.parameters()))]
            pairs.append(copy.deepcopy(pairs[0]))
            if rank == 0:
                torch.save(copy.deepcopy(model), f"{os.environ['FOLDER']}/whole")
            for step in range(7):
                for model, optimizer in pairs:
                    optimizer.zero_grad()
                    loss_of(model, step, rank).backward()
                    optimizer.step()
            return [values(model) for model, _ in pairs]

        for size, *options in (
            (3, "diloco:period=3"),
            (4, "diloco:period=3", "--replica=2"),
            (3, "one-shot", "--wire=sign"),
        ):
            for original, twin in launched(size, work, *options).results:
                self.assertEqual(twin, original, options)

    def test_a_collective_in_a_closure_fails_only_if_the_workers_call_it_unequally_often(self):
        class Searching(torch.optim.SGD):
            def step(self, closure, trials):
                for _ in range(trials):
                    closure()
                super().step()

        def work(rank, size):
            def closure():
                loss_of(model, step, rank).backward()
                dist.all_reduce(torch.ones(1))

            init("gloo")
            model = DDP(network())
            optimizer = Searching(model.parameters(), 0.01)
            for step in range(3):
                optimizer.step(closure, 2 + ((step, rank) == (2, 1)))

        def launch_script(rank, size):
            folder = f"{os.environ['FOLDER']}/{rank}"
            os.mkdir(folder)
            return launch.main([f"--method={LOCAL}", launchers._prepare(folder, work)])

        job = Job(3, launch_script)
        self.assertEqual(job.results[1], 1)
        self.assertIn("step 3: the closure calls allreduce", job.output)
