"""Unchanged scripts under chorale.launch --sites, with sites that die, hang and are cut off."""

import contextlib
import copy
import functools
import gc
import importlib.util
import io
import os
import pathlib
import re
import signal
import time
import types
import unittest

import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.data import DistributedSampler

import chorale.torch
from chorale import launch
from chorale._training.sites._rates import Point, Rates, Reference
from tests.python.site_jobs import Sites
from tests.python.site_network import Network
from tests.python.support import init

STEPS = 600
PEAK_RATE = 0.05
PERIOD = 4
LOCAL = f"local:period={PERIOD}"
DILOCO = f"diloco:period={PERIOD},rate=0.7,momentum=0.5"
QUORUM = f"{DILOCO},inner=quorum"
JOINED = "has joined at step"


def new_model(width=8, norm=False, seed=0):
    torch.manual_seed(seed)
    middle = nn.BatchNorm1d(width) if norm else nn.Identity()
    return nn.Sequential(nn.Linear(5, width), middle, nn.Tanh(), nn.Linear(width, 1))


def batch(*keys):
    generator = torch.Generator().manual_seed(hash(keys) % 2**32)
    inputs = torch.randn(16, 5, generator=generator)
    return inputs, inputs[:, :2].sum(1, keepdim=True).tanh()


def loss_of(model, *keys):
    inputs, targets = batch(*keys)
    return nn.functional.mse_loss(model(inputs), targets)


def share_of_rate(step, steps=STEPS):
    return 1 - step / steps


class RecordingSgd(torch.optim.SGD):
    """Appends the rate of each update that really happens to a file."""

    path = None

    def step(self, closure=None):
        with open(self.path, "a") as file:
            file.write(f"{self.param_groups[0]['lr']}\n")
        return super().step(closure)


def train(
    place,
    steps=STEPS,
    scheduler=True,
    epoch=1,
    counts=1,
    schedule=share_of_rate,
    resumes=False,
    same_data=False,
    **shape,
):
    """An ordinary script with a decaying rate, whose scheduler makes `counts` steps per `epoch`."""
    module = model = new_model(**shape)
    if os.environ["WORLD_SIZE"] != "1":
        init("gloo")
        model = DDP(module)
    optimizer = RecordingSgd(model.parameters(), PEAK_RATE, momentum=0.5)
    optimizer.path = place.folder / f"rates{place.site}-{place.life}-{place.rank}"
    share = functools.partial(schedule, steps=counts * steps // epoch)
    parts = [module, optimizer]
    if scheduler:
        parts.append(torch.optim.lr_scheduler.LambdaLR(optimizer, share))
    checkpoint = place.folder / f"checkpoint{place.site}"
    first = 0
    if resumes and checkpoint.exists():
        first, states = torch.load(checkpoint, weights_only=False)
        for part, state in zip(parts, states):
            part.load_state_dict(state)
    for step in range(first, steps):
        place.pace()
        if not scheduler:
            optimizer.param_groups[0]["lr"] = PEAK_RATE * share(step)
        optimizer.zero_grad()
        loss_of(model, 0 if same_data else place.site, place.rank, step).backward()
        optimizer.step()
        if scheduler and (step + 1) % epoch == 0:
            for _ in range(counts):
                parts[-1].step()
        if resumes and place.rank == 0 and step % 7 == 6:
            torch.save((step + 1, [part.state_dict() for part in parts]), f"{checkpoint}.new")
            os.replace(f"{checkpoint}.new", checkpoint)
    values = [each.flatten() for each in module.state_dict().values() if each.is_floating_point()]
    return types.SimpleNamespace(
        values=torch.cat(values).tolist(), loss=loss_of(module.eval(), -1).item()
    )


def rates_of(job, site, life):
    return [float(line) for line in (job.folder / f"rates{site}-{life}-0").read_text().split()]


class Case(unittest.TestCase):
    def common_result(self, results_of_sites):
        results = [result for results in results_of_sites for result in results]
        self.assertTrue(results)
        for result in results:
            self.assertEqual(result.values, results[0].values)
        return results[0]

    def assert_has_learnt(self, results_of_sites):
        untrained = loss_of(new_model(), -1).item()
        self.assertLess(self.common_result(results_of_sites).loss, untrained / 20)


def reference(sites, ranks, steps, outer_rate, outer_momentum):
    """DiLoCo in plain torch. With the rate 1 and no momentum, that is local SGD."""
    shared = new_model()
    outer = torch.optim.SGD(
        shared.parameters(), outer_rate, momentum=outer_momentum, nesterov=outer_momentum > 0
    )
    models = [copy.deepcopy(shared) for _ in range(sites)]
    inner = [torch.optim.SGD(model.parameters(), PEAK_RATE, momentum=0.5) for model in models]
    for step in range(steps):
        for site, (model, optimizer) in enumerate(zip(models, inner)):
            optimizer.param_groups[0]["lr"] = PEAK_RATE * share_of_rate(step, steps)
            optimizer.zero_grad()
            (sum(loss_of(model, site, rank, step) for rank in range(ranks)) / ranks).backward()
            optimizer.step()
        if (step + 1) % PERIOD == 0:
            for own, *copies in zip(*(model.parameters() for model in [shared, *models])):
                own.grad = (own - torch.stack(copies).mean(0)).detach()
            outer.step()
            for model in models:
                model.load_state_dict(shared.state_dict())
    return nn.utils.parameters_to_vector(shared.parameters()).detach()


class WithoutFaults(Case):
    def test_local_sgd_and_diloco_equal_plain_torch(self):
        steps = 5 * PERIOD
        for method, sites, ranks, outer in (LOCAL, 2, 2, (1, 0)), (DILOCO, 3, 2, (0.7, 0.5)):
            script = functools.partial(train, steps=steps)
            with self.subTest(method), Sites(sites, script, method, steps, ranks=ranks) as job:
                values = torch.tensor(self.common_result(job.run()).values)
                torch.testing.assert_close(values, reference(sites, ranks, steps, *outer))
                self.assertNotIn("warning", job.output(1))

    def test_two_optimizers_and_a_layer_that_is_unfrozen_later_train_like_one_optimizer(self):
        def script(place, splits):
            init("gloo")
            layers = new_model(seed=place.site)
            model = DDP(layers, find_unused_parameters=True)
            parts = [layers[3], layers[0]] if splits else [layers]
            optimizers = [torch.optim.SGD(part.parameters(), 0.1) for part in parts]
            for step in range(3 * PERIOD):
                layers[0].weight.requires_grad_(step > PERIOD or not splits)
                model.zero_grad(set_to_none=True)
                loss_of(model, place.site, step).backward()
                if step <= PERIOD:
                    layers[0].weight.grad = None
                for optimizer in optimizers:
                    optimizer.step()
            return nn.utils.parameters_to_vector(layers.parameters()).tolist()

        results = []
        for splits in False, True:
            with Sites(2, functools.partial(script, splits=splits), DILOCO, 3 * PERIOD) as job:
                results += job.run()
                self.assertNotIn("chorale: warning", job.output(1))
        self.assertEqual(results, results[:1] * 4)

    def test_the_optimizer_that_steps_most_often_counts_the_steps(self):
        def script(place):
            model = new_model()
            fast, slow = (torch.optim.SGD(model[index].parameters(), 0.1) for index in (0, 3))
            for step in range(3 * PERIOD):
                model.zero_grad()
                loss_of(model, place.site, step).backward()
                fast.step()
                if step % 3 == 2:
                    slow.step()
            return nn.utils.parameters_to_vector(model.parameters()).tolist()

        with Sites(2, script, LOCAL, 3 * PERIOD) as job:
            first, second = job.run()
            self.assertEqual(first, second)
            self.assertNotIn("warning", job.output(1))

    def test_only_a_site_that_is_more_than_a_round_ahead_lends_its_rate(self):
        """Whether a site hears of another's end of the same round depends on timing."""
        for position, expected in (2 * PERIOD, 1), (2 * PERIOD + 1, 0.5):
            optimizer = torch.optim.SGD(new_model().parameters(), 1)
            rates = Rates(optimizer, position=PERIOD, is_ahead=False, report=self.fail)
            rates.begin_round(PERIOD, PERIOD, Point(position, 0.5), Reference(), has_joined=False)
            with rates.of_the_job(optimizer):
                self.assertEqual(optimizer.param_groups[0]["lr"], expected)

    def test_a_long_training_accumulates_no_objects(self):
        """They would trigger a full garbage collection, for which all sites wait."""

        def script(place):
            model = new_model()
            optimizer = torch.optim.SGD(model.parameters(), 0.01)
            counts = []
            for step in range(STEPS):
                optimizer.zero_grad()
                loss_of(model, place.site, step).backward()
                optimizer.step()
                if step in (100, 500):
                    gc.collect()
                    counts.append(len(gc.get_objects()))
            return counts[1] - counts[0]

        with Sites(2, script, LOCAL, STEPS) as job:
            for (growth,) in job.run():
                self.assertLess(growth, 400 // PERIOD)  # less than one in each round

    def test_a_rate_is_compared_with_the_sites_own_rate_of_that_step(self):
        optimizer = torch.optim.SGD(new_model().parameters(), 1)
        reports = []
        rates = Rates(optimizer, position=7, is_ahead=False, report=reports.append)
        for step in range(8, 40):
            optimizer.param_groups[0]["lr"] = step
            rates.begin_step(step - 1)
            rates.note_step()
        for step in 7, 8, 21, 39, 40:
            rates.begin_round(39, PERIOD, Point(), Reference(1, step, 100), has_joined=False)
        compared = re.findall(r"step (\d+) is (\d+) here", "".join(reports))
        self.assertEqual(compared, [("8", "8"), ("21", "21"), ("39", "39")])

    def test_in_16_bits_all_methods_end_with_one_model_and_one_set_of_statistics(self):
        script = functools.partial(train, steps=60, norm=True)
        for method, wire in zip([LOCAL, DILOCO, QUORUM, "gossip", "ad-psgd"], 3 * ["f16", "bf16"]):
            with self.subTest(method), Sites(3, script, method, 60, f"--wire={wire}") as job:
                result = self.common_result(job.run())
                self.assertLess(result.loss, loss_of(new_model(), -1).item() / 2)

    def test_changes_that_vanish_in_f16_stop_the_sites(self):
        def script(place):
            model = nn.Linear(5, 1)
            nn.init.zeros_(model.weight)
            nn.init.zeros_(model.bias)
            optimizer = torch.optim.SGD(model.parameters(), lr=1e-9)
            for step in range(24):
                optimizer.zero_grad()
                loss_of(model, place.site, step).backward()
                optimizer.step()

        with Sites(2, script, DILOCO, 24, "--wire=f16", "--wait-timeout=5s") as job:
            job.start(0)
            job.start(1)
            job.end_of(1, code=1)
            self.assertRegex(job.output(1), "f16 flushes whole rounds.*--allow=wire-range")

    def test_equal_batches_stop_the_sites(self):
        script = functools.partial(train, steps=12, same_data=True)
        with Sites(2, script, LOCAL, 12, "--wait-timeout=5s") as job:
            job.start(0)
            job.start(1)
            job.end_of(1, code=1)
            job.end_of(0, code=1)
            self.assertIn("give each site its own seed or data", job.output(0) + job.output(1))

    def test_a_distributed_sampler_gives_each_site_its_own_batches(self):
        def script(place):
            init("gloo")
            samplers = [DistributedSampler(range(12), shuffle=each) for each in (True, False)]
            model = new_model()
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            for index in samplers[0]:
                loss_of(model, 0, index).backward()
                optimizer.step()
            return [tuple(sampler) for sampler in samplers]

        with Sites(3, script, LOCAL, 12) as job:
            shuffled, in_order = zip(*(orders for (orders,) in job.run()))
        self.assertEqual(len(set(shuffled)), 3)
        self.assertEqual(
            {*in_order, *(tuple(sorted(each)) for each in shuffled)}, {tuple(range(12))}
        )

    def test_frozen_parameters_that_differ_stop_the_site(self):
        def freezes(place):
            model = new_model(seed=place.site // 2)
            model[0].requires_grad_(False)
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            for step in range(12):
                loss_of(model, place.site, step).backward()
                optimizer.step()

        with Sites(3, freezes, LOCAL, 12) as job:
            for site in range(3):
                job.start(site)
            job.end_of(2, code=1)
            self.assertRegex(job.output(2), "0.weight, 0.bias: .* differ from those of sites? 0")
        with Sites(3, freezes, LOCAL, 12, "--personal=0.*") as job:
            job.run()

    def test_a_layer_that_is_frozen_later_stops_the_site_if_a_momentum_moves_it(self):
        def freezes(place):
            model = new_model()
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            for step in range(16):
                model[0].requires_grad_(step < 5)
                optimizer.zero_grad(set_to_none=True)
                loss_of(model, place.site, step).backward()
                optimizer.step()

        with Sites(2, freezes, "diloco:period=4", 16) as job:
            for site in range(2):
                job.start(site)
            for site in range(2):
                job.end_of(site, code=1)
                self.assertIn("0.weight, 0.bias: frozen, but moved", job.output(site))
        for method in "local:period=4", "diloco:period=4,momentum=0":
            with Sites(2, freezes, method, 16) as job:
                job.run()

    def test_a_loop_that_is_too_short_or_too_long_is_reported(self):
        with Sites(2, None, LOCAL, 12) as job:
            job.start(0, function=functools.partial(train, steps=13))
            job.start(1, function=functools.partial(train, steps=6))
            job.end_of(1, code=1)
            job.end_of(0, code=1)
            self.assertIn("has ended after 6 of 12 steps", job.output(1))
            self.assertIn("goes on after --steps=12", job.output(0))


class Restarts(Case):
    def restart_each_site(self, job):
        """Site 2 returns when the rate has fallen to less than a half."""
        job.begin_held()
        for site in range(3):
            others = set(range(3)) - {site}
            job.kill(site)
            job.await_steps(others)
            if site == 2:
                job.hurry(others, STEPS // 2)
            job.start(site)
            job.await_output(site, JOINED)
            job.await_steps(range(3))
        return job.finish()

    def test_no_original_process_is_left_and_a_scheduler_catches_up(self):
        with Sites(3, train, DILOCO, STEPS, ranks=2) as job:
            self.assert_has_learnt(self.restart_each_site(job))
            rates = rates_of(job, 2, life=1)
            self.assertLess(max(rates), PEAK_RATE / 2)
            self.assertEqual(rates, sorted(rates, reverse=True))
            self.assertLess(len(rates), STEPS / 2)
            self.assertAlmostEqual(rates[-1], PEAK_RATE / STEPS)

    def test_a_script_that_resumes_and_sets_its_own_rate_gets_the_jobs_rate(self):
        script = functools.partial(train, scheduler=False, resumes=True)
        for method in "gossip", QUORUM:
            with self.subTest(method), Sites(3, script, method, STEPS) as job:
                self.assert_has_learnt(self.restart_each_site(job))
                self.assertLess(max(rates_of(job, 2, life=1)), PEAK_RATE / 2)

    def test_a_scheduler_that_steps_once_per_epoch_lags_by_at_most_a_round(self):
        """An epoch has whole rounds, because a site can hear of the present round's last rate."""
        with Sites(2, functools.partial(train, epoch=15 * PERIOD), LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.await_steps([0], 15)
            job.start(1)
            job.await_output(1, JOINED)
            job.finish()
            theirs = rates_of(job, 0, life=0)
            for before_end, rate in enumerate(reversed(rates_of(job, 1, life=1)), 1):
                self.assertGreaterEqual(rate, theirs[-before_end] - 1e-12)
                self.assertLessEqual(rate, theirs[-before_end - PERIOD] + 1e-12)

    def rates_after_restart(self, second_life):
        """Return the restarted site's rates, the other's in the same steps, and the output."""
        with Sites(2, functools.partial(train, counts=2), LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.hurry([0], STEPS // 4)
            job.start(1, function=second_life)
            job.await_output(1, JOINED)
            job.finish()
            ours = rates_of(job, 1, life=1)
            return ours, rates_of(job, 0, life=0)[-len(ours) :], job.output(1)

    def test_a_scheduler_catches_up_at_its_own_pace(self):
        ours, theirs, output = self.rates_after_restart(functools.partial(train, counts=3))
        torch.testing.assert_close(ours, theirs)
        self.assertNotIn("learning rate", output)

    def test_a_schedule_that_turns_out_to_be_wrong_is_corrected(self):
        too_fast = functools.partial(
            train, schedule=lambda step, steps: max(0, 1 - 3 * step / steps)
        )
        ours, theirs, output = self.rates_after_restart(too_fast)
        torch.testing.assert_close(ours, theirs, rtol=0, atol=2 * PERIOD * PEAK_RATE / STEPS)
        self.assertEqual(output.count("uses the job's rate from now on"), 1)

    def test_a_checkpoint_does_not_replace_the_joined_model(self):
        def only_sees_the_model(place):
            model = new_model()
            optimizer = torch.optim.SGD(model.parameters(), 0)
            with torch.no_grad():  # This is the script's own resume.
                model[0].bias.fill_(100 if place.life else 1)
            for step in range(STEPS):
                place.pace()
                loss_of(model, place.site, step).backward()
                optimizer.step()
                assert model[0].bias.tolist() == [1] * 8
            return True

        with Sites(2, only_sees_the_model, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.start(1)
            job.await_output(1, JOINED)
            self.assertEqual(job.finish()[0], [True])

    def test_of_two_sites_only_the_primary_goes_on_alone(self):
        with Sites(2, train, LOCAL, STEPS, "--primary-site=1") as job:
            job.begin_held()
            job.kill(0)
            job.await_steps([1])
            job.start(0)
            job.await_output(0, JOINED)
            job.await_steps([0, 1])
            job.kill(1)
            job.await_output(0, "because the others are no majority")
            job.start(1)
            job.await_output(1, "with the model of site 0")
            self.assert_has_learnt(job.finish())

    def test_after_the_loss_of_all_sites_the_furthest_checkpoint_begins_the_job(self):
        with Sites(
            2, functools.partial(train, resumes=True), DILOCO, STEPS, "--primary-site=1"
        ) as job:
            job.begin_held()
            job.kill(0)
            job.hurry([1], STEPS // 4)
            job.kill(1)
            results = job.run()
            self.assertNotIn("does not follow its schedule", job.output(0))
            ours, theirs = rates_of(job, 0, life=1), rates_of(job, 1, life=1)
            self.assertEqual(ours, theirs)
            self.assertRegex(job.output(1), "the job begins at step [1-9].* model of site 1")
            self.assertIn("with the model of site 1", job.output(0))
            self.assert_has_learnt(results)

    def test_after_the_loss_of_all_sites_a_script_without_a_scheduler_borrows_at_once(self):
        script = functools.partial(train, scheduler=False, resumes=True)
        with Sites(2, script, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.hurry([0], STEPS // 4)
            job.kill(0)
            job.run()
            theirs = rates_of(job, 0, life=1)[:PERIOD]
            for rate in rates_of(job, 1, life=1)[:PERIOD]:
                self.assertTrue(theirs[-1] - 1e-12 <= rate <= theirs[0] + 1e-12, (rate, theirs))

    @unittest.skipUnless(importlib.util.find_spec("transformers"), "pip install transformers")
    def test_the_trainers_scheduler_catches_up(self):
        import transformers

        class Paced(nn.Module):
            def __init__(self, place):
                super().__init__()
                self.pace = place.pace
                self.layers = new_model()

            def forward(self, inputs, labels):
                self.pace()
                return {"loss": nn.functional.mse_loss(self.layers(inputs), labels)}

        def uses_the_trainer(place):
            for name in "RANK", "WORLD_SIZE":
                del os.environ[name]
            RecordingSgd.path = place.folder / f"rates{place.site}-{place.life}-0"
            examples = [{"inputs": x, "labels": y} for x, y in zip(*batch(place.site))]
            arguments = transformers.TrainingArguments(
                place.folder / "out", max_steps=STEPS, save_strategy="no", use_cpu=True
            )
            transformers.Trainer(
                Paced(place),
                arguments,
                train_dataset=examples,
                optimizer_cls_and_kwargs=(RecordingSgd, {"lr": PEAK_RATE}),
            ).train()

        with Sites(2, uses_the_trainer, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.hurry([0], STEPS // 4)
            job.start(1)
            job.await_output(1, JOINED)
            job.finish()
            ours = rates_of(job, 1, life=1)
            self.assertEqual(ours, rates_of(job, 0, life=0)[-len(ours) :])

    def test_the_checkpoint_of_a_site_that_has_missed_steps_keeps_the_jobs_step(self):
        script = functools.partial(train, resumes=True)
        with Sites(2, script, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.hurry([0], STEPS // 4)
            job.start(1)
            job.await_output(1, JOINED)
            job.await_steps([1], 8)
            for site in range(2):
                job.kill(site)
            (job.folder / "checkpoint0").unlink()
            job.run()
            rates = rates_of(job, 1, life=2)
            shares = [share_of_rate(step) for step in range(STEPS - len(rates), STEPS)]
            self.assertLess(len(rates), 3 * STEPS / 4)
            self.assertEqual(rates, [PEAK_RATE * share for share in shares])

    def test_it_also_keeps_the_rate_that_the_site_has_borrowed(self):
        script = functools.partial(train, scheduler=False, resumes=True)
        with Sites(2, script, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(1)
            job.hurry([0], STEPS // 2)
            job.start(1)
            job.await_output(1, JOINED)
            job.await_steps([1], 16)
            for site in range(2):
                job.kill(site)
            (job.folder / "checkpoint0").unlink()
            job.run()
            for rates in rates_of(job, 0, life=1), rates_of(job, 1, life=2):
                self.assertLess(max(rates), PEAK_RATE / 2)
                self.assertGreater(min(rates), 0)

    def test_a_site_that_comes_after_the_end_founds_no_job(self):
        with Sites(2, functools.partial(train, steps=8), LOCAL, 8) as job:
            job.run()
            job.start(0, "--site-timeout=0.5s")
            job.end_of(0, code=1)
            self.assertIn("no running job answers", job.output(0))
            self.assertFalse((job.folder / "rates0-1-0").exists())

    def test_a_data_loaders_process_does_not_hide_a_death(self):
        def forks_in_its_second_step(place):
            pace = place.pace
            steps = iter(range(STEPS))

            def pace_and_fork():
                if next(steps) == 1 and place.life == 0 and os.fork() == 0:
                    while place.folder.exists():
                        time.sleep(0.1)
                    os._exit(0)
                pace()

            place.pace = pace_and_fork
            return train(place)

        with Sites(3, forks_in_its_second_step, LOCAL, STEPS) as job:
            job.variables["CHORALE_DEADLINE"] = "1000"
            job.begin_held()
            job.kill(0)
            job.start(0)
            job.await_output(0, JOINED)
            self.assert_has_learnt(job.finish())

    def test_a_forked_process_keeps_no_socket_of_further_connections(self):
        def exit_with_the_number_of_sockets():
            os._exit(sum(path.is_socket() for path in pathlib.Path("/proc/self/fd").iterdir()))

        def counts_in_each_step(place):
            pace = place.pace

            def pace_and_count():
                child = os.fork() or exit_with_the_number_of_sockets()
                print(f"sockets: {os.WEXITSTATUS(os.waitpid(child, 0)[1])}", flush=True)
                pace()

            place.pace = pace_and_count
            return train(place)

        fewest = []
        for connections in "1", "5":
            with Sites(3, counts_in_each_step, LOCAL, STEPS) as job:
                job.variables["CHORALE_CONNECTIONS"] = connections
                job.begin_held()
                self.assert_has_learnt(job.finish())
                counts = re.findall(r"sockets: (\d+)", job.output(1))
                fewest.append(min(map(int, counts[1:])))  # The first step opens the site.
        self.assertEqual(fewest[0], fewest[1])


class Hangs(Case):
    def test_a_stopped_site_is_left_out_and_joins_again(self):
        with Sites(3, train, DILOCO, STEPS) as job:
            job.variables["CHORALE_DEADLINE"] = "2"
            job.begin_held()
            job.signal(0, signal.SIGSTOP)
            job.await_steps([1, 2], 3 * PERIOD)
            job.signal(0, signal.SIGCONT)
            job.await_output(0, JOINED)
            self.assert_has_learnt(job.finish())

    def test_so_is_a_site_whose_script_hangs(self):
        def hangs_while_asked(place):
            pace = place.pace

            def pace_or_hang():
                while place.site == 0 and (place.folder / "hang").exists():
                    time.sleep(0.01)
                pace()

            place.pace = pace_or_hang
            return train(place)

        with Sites(3, hangs_while_asked, DILOCO, STEPS) as job:
            job.begin_held()
            job.kill(0)
            job.start(0, "--site-timeout=10s")
            job.await_output(0, JOINED)
            (job.folder / "hang").touch()
            job.await_steps([1, 2], 3 * PERIOD)
            (job.folder / "hang").unlink()
            job.await_output(0, JOINED, times=2)
            self.assertIn("raise --site-timeout", job.output(0))
            self.assert_has_learnt(job.finish())


class Splits(Case):
    def check_split(self, count, cut_off, how, *options):
        others = set(range(count)) - set(cut_off)
        with Sites(count, train, DILOCO, STEPS, *options, network=Network(count)) as job:
            job.variables["CHORALE_DEADLINE"] = "2"
            job.begin_held()
            job.network.split(cut_off, how)
            before = [job.paces(site) for site in cut_off]
            job.await_steps(others, 4 * PERIOD)
            for site, paces in zip(cut_off, before):
                job.await_output(site, "because the others are no majority")
                self.assertLessEqual(job.paces(site), paces + 2 * PERIOD)

            restarted = cut_off[0]
            job.kill(restarted)
            job.start(restarted)
            job.await_output(restarted, " waits for ")
            self.assertFalse((job.folder / f"rates{restarted}-1-0").exists())

            joins = [job.output(site).count(JOINED) for site in cut_off]
            job.network.heal()
            for site, earlier in zip(cut_off, joins):
                job.await_output(site, JOINED, earlier + 1)
            self.assert_has_learnt(job.finish())

    def test_the_majority_continues_when_packets_are_dropped(self):
        self.check_split(3, [0], "drop")

    def test_one_broken_link_leaves_one_site_out_and_all_learn_why(self):
        with Sites(3, train, DILOCO, STEPS, network=Network(3)) as job:
            job.variables["CHORALE_DEADLINE"] = "2"
            job.begin_held()
            job.network.split([1], "drop", others=[2])
            job.await_output(0, "is left out, because site ")
            left_out = int(re.search(r"site (.) is left out", job.output(0))[1])
            job.await_output(left_out, f"cannot reach site {3 - left_out} at 10.78.")
            job.await_steps([0, 3 - left_out], 3 * PERIOD)
            joins = job.output(left_out).count(JOINED)
            job.network.heal()
            job.await_output(left_out, JOINED, joins + 1)
            self.assert_has_learnt(job.finish())

    def test_the_primarys_half_continues_when_connections_are_rejected(self):
        self.check_split(4, [0, 1], "reject", "--primary-site=3")


class Refusals(Case):
    def test_another_model_is_refused_and_the_job_goes_on(self):
        with Sites(3, train, LOCAL, STEPS) as job:
            job.begin_held()
            job.kill(0)
            job.start(0, function=functools.partial(train, width=9))
            job.end_of(0, code=1)
            self.assertRegex(
                job.output(0).splitlines()[-1], r"another model \(57 parameters .* there, 64 param"
            )
            self.assert_has_learnt(job.finish([1, 2]))

    def test_what_a_site_cannot_do_gets_one_line(self):
        def with_method(place):
            model = new_model()
            chorale.torch.Method(model, torch.optim.SGD(model.parameters(), 0.1))

        def without_ddp(place):
            init("gloo")
            torch.optim.SGD(new_model().parameters(), 0.1).step()

        def spawns(place):
            torch.multiprocessing.spawn(print)

        short = functools.partial(train, steps=8)
        cases = [
            (with_method, LOCAL, 1, "use plain DDP"),
            (spawns, LOCAL, 1, "spawn"),
            (without_ddp, LOCAL, 2, "needs DDP"),
            (short, "double-buffered", 2, "double-buffered cannot run between sites"),
            (short, "diloco:late=1", 1, "late=1 cannot run between sites"),
        ]
        for function, method, ranks, cause in cases:
            with self.subTest(cause), Sites(2, function, method, 8, ranks=ranks) as job:
                job.start(0)
                job.end_of(0, code=1)
                self.assertIn(cause, job.output(0).splitlines()[-1])

    def test_a_load_after_the_join_is_refused(self):
        def loads_late(place):
            optimizer = torch.optim.SGD(new_model().parameters(), 0.1)
            optimizer.step()
            optimizer.load_state_dict(optimizer.state_dict())

        with Sites(2, functools.partial(train, steps=8), LOCAL, 8) as job:
            job.start(0)
            job.start(1, function=loads_late)
            job.end_of(1, code=1)
            self.assertIn("load it before the first step", job.output(1))
            job.end_of(0)

    def test_a_parameter_that_is_unfrozen_later_is_refused(self):
        def unfreezes(place):
            model = new_model()
            optimizer = torch.optim.SGD(model.parameters(), 0.1)
            for step in range(8):
                model[0].requires_grad_(step > 0 and place.site == 1)
                optimizer.step()

        with Sites(2, unfreezes, LOCAL, 8) as job:
            job.start(0)
            job.start(1)
            job.end_of(1, code=1)
            self.assertIn("added or unfrozen", job.output(1).splitlines()[-1])
            job.end_of(0)

    @unittest.skipUnless(
        importlib.util.find_spec("torch.distributed.tensor"), "this torch has no FSDP2"
    )
    def test_fsdp2_is_refused(self):
        from torch.distributed.fsdp import fully_shard

        def shards(place):
            init("gloo")
            model = fully_shard(new_model())
            torch.optim.SGD(model.parameters(), 0.1).step()

        with Sites(2, shards, LOCAL, 8, ranks=2) as job:
            job.start(0)
            job.end_of(0, code=1)
            self.assertIn("cannot shard its model with FSDP2", job.output(0))

    def test_wrong_options_are_refused_before_the_script_starts(self):
        whole = ["--sites=2", "--site=0", "--peers=a", "--steps=8"]
        cases = {
            "--site needs the number of sites": ["--site=0"],
            "add --peers and --steps": whole[:2],
            "--replica does not work": [*whole, "--replica=2"],
            "--offload does not work": [*whole, "--offload"],
            "use a factor above 1": [*whole, "--update-limit=0"],
            "in Python cannot run": [*whole, "--method=powersgd"],
        }
        for cause, options in cases.items():
            with self.subTest(cause), contextlib.redirect_stderr(io.StringIO()) as output:
                self.assertEqual(launch.main(["--method=diloco", *options, __file__]), 2)
                self.assertIn(cause, output.getvalue())
