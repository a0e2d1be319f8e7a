"""chorale.torch.Method alone, on real workers and on simulated ones."""
import contextlib
import copy
import functools
import inspect
import json
import os
import pickle
import random
import re
import struct
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import chorale
from tests.python import every_method
from chorale._simulate import _recorder
from chorale.torch import Method
from tests.python.every_method import digest
from tests.python.launchers import simulated as simulate
from tests.python.support import DEADLINE, Job, disable_huge_pages, execute, expect, init, on_workers
from tests.python.test_launchers import by_torchrun

SGD = functools.partial(torch.optim.SGD, lr=0.05, momentum=0.9)
ADAMW = functools.partial(torch.optim.AdamW, lr=0.01, weight_decay=0.1)
needs_cpu_scaler = unittest.skipUnless(hasattr(torch.amp, "GradScaler"), "this torch scales only on a GPU")


def on_both(size, function, method="synchronous"):
    """Check that real and simulated workers return the same, and return that."""
    results = simulate(size, function, method).results
    expect.assertEqual(Job(size, function, CHORALE_METHOD=method).results, results)
    return results


def network(*middle, seed=5):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(5, 7), *middle, nn.Tanh(), nn.Linear(7, 1))


def batch(step, *ranks):
    return torch.cat([torch.arange(20.).add(100 * step).mul(rank + 1.3).sin().view(4, 5) for rank in ranks])


def backward(model, x):
    model.zero_grad(set_to_none=True)
    loss = (model(x) - x[:, :1] - 1).square().mean()
    loss.backward()
    return loss.item()


def train(model, optimizer, steps, first=0):
    for step in range(first, steps):
        backward(model, batch(step, optimizer.rank))
        optimizer.step()


def values(model):
    return parameters_to_vector(model.parameters()).tolist()


def assert_close(found, expected, tolerance=1e-6):
    numpy.testing.assert_allclose(found, expected, rtol=0, atol=tolerance)


class Equalities(unittest.TestCase):
    @on_workers(1)
    def test_gpt_alone_is_plain_training(rank, size):
        del os.environ["RANK"], os.environ["WORLD_SIZE"]
        plain = re.sub(r".*chorale.*\n", "", every_method.GPT.read_text()).replace(
            "optimizer.step()", "nn.utils.clip_grad_norm_(model.parameters(), 1.0); optimizer.step()")
        for rule in "sgd", "adamw":
            expected = digest(every_method.run_gpt(rule, 12, plain)[0])
            for os.environ["CHORALE_METHOD"] in "", "synchronous":
                expect.assertEqual(digest(every_method.run_gpt(rule, 12)[0]), expected)

    def test_gpt_has_equal_bits_under_torchrun_and_simulated(self):
        refused = "quasi-global", "adamw"  # This is the only exception with fixed partners.
        with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as background:
            job = background.submit(by_torchrun, 3, every_method.__file__, folder)
            simulated = {(spec, rule): simulate(3, lambda *_: every_method.train(rule), spec).results
                         for spec, rule in every_method.CASES[-5:]}
            job.result()
            real = [json.loads(Path(folder, f"{rank}.json").read_text()) for rank in range(3)]
        self.assertEqual([len(results) for results in real], [len(every_method.CASES)] * 3)
        for case, *results in zip(every_method.CASES, *real):
            with self.subTest(case):
                if case == refused:
                    self.assertIn("AdamW has no SGD momentum", results[0])
                    continue
                self.assertEqual(simulated.get(case, results), results)
                self.assertEqual(len({average for _, average, _ in results}), 1)
        self.assertEqual(len(set(map(str, real[0]))), len(every_method.CASES))

    @on_workers(3)
    def test_asynchronous_methods_need_simulated_workers(rank, size):
        model = network()
        for spec in "ad-psgd", "async-diloco":
            with expect.assertRaisesRegex(chorale.Error, "simulat"):
                Method(model, SGD(model.parameters()), spec)

    def test_four_workers_equal_the_fourfold_batch_with_any_optimizer(self):
        def work(rank, size):
            model = network()
            optimizer = rule([{"params": model[2].parameters(), "lr": 0.02}, {"params": model[0].parameters()}])
            optimizer = Method(model, optimizer, clip=0.5) if size else optimizer
            schedule, losses = torch.optim.lr_scheduler.StepLR(optimizer, 3, 0.7), []
            for step in range(10):
                losses.append(backward(model, batch(step, *([rank] if size else range(4)))))
                if not size:
                    self.assertTrue(nn.utils.clip_grad_norm_(model.parameters(), 0.5) > 0.5 or step > 0)
                optimizer.step()
                schedule.step()
            return values(model), losses
        for rule in functools.partial(SGD, nesterov=True), ADAMW, torch.optim.Adagrad, torch.optim.RMSprop:
            run, (expected, losses) = simulate(4, work), work(0, 0)
            assert_close([found for found, _ in run.results], [expected] * 4, 1e-5)
            assert_close([run.column("training_loss")[step + 1] for step in range(10)], losses, 1e-5)
            self.assertNotIn("warning", run.output)

    def test_lenet_agrees_with_the_c_trainer(self):
        labels = torch.arange(12) // 4  # --shard=label gives each worker one class, as one full batch.
        pixels = (torch.arange(12 * 256) ** 2 // 7 % 251).view(12, 1, 16, 16)
        images = ((pixels / 255 - 0.2860) / 0.3530).expand(-1, 3, -1, -1)

        def in_c(name, *options):
            execute("chorale", "train", "--model=lenet", f"--data=idx:{folder}", "--image-size=16", "--batch=4",
                    "--shard=label", "--lr-batch=0", "--lr-schedule=constant", "--weight-decay=0", "--eval=never",
                    "--checkpoint=end", f"--out={folder}/{name}", *options)
            with open(max(Path(folder, name).glob("checkpoint-*")), "rb") as file:  # All workers end with one model.
                header = json.loads(file.read(int(file.readline().split()[4])))
                self.assertEqual(header["sections"][0]["name"], "parameters")
                return torch.frombuffer(bytearray(file.read(header["sections"][0]["bytes"])), dtype=torch.float32)

        def work(rank, size):
            model = nn.Sequential(nn.Conv2d(3, 16, 3, 2, 1), nn.ReLU(), nn.Conv2d(16, 16, 3, 2, 1), nn.ReLU(),
                                  nn.Flatten(), nn.Linear(256, 64), nn.ReLU(), nn.Linear(64, 3))
            vector_to_parameters(start.clone(), model.parameters())
            optimizer = Method(model, SGD(model.parameters(), lr=0.003))
            for _ in range(50):
                nn.functional.cross_entropy(model(images[labels == rank]), labels[labels == rank]).backward()
                optimizer.step()
            optimizer.finish()
            return values(model)
        with tempfile.TemporaryDirectory() as folder:
            for part in "train", "t10k":
                Path(folder, f"{part}-labels-idx1-ubyte").write_bytes(struct.pack(">2i", 2049, 12) + bytes(labels.tolist()))
                Path(folder, f"{part}-images-idx3-ubyte").write_bytes(
                    struct.pack(">4i", 2051, 12, 16, 16) + bytes(pixels.flatten().tolist()))
            start = in_c("start", "--steps=1", "--lr=0")
            # Rounding can flip a ReLU, and DiLoCo's outer momentum amplifies that to about 1e-5.
            for spec, tolerance in ("synchronous", 1e-5), ("diloco:period=5", 1e-4):
                expected = in_c(spec[:4], "-n", 3, f"--allreduce={spec}", "--steps=50", "--lr=0.003")
                self.assertGreater((expected - start).abs().max(), 0.01)
                assert_close(simulate(3, work, spec).results[0], expected, tolerance)


class Behaviour(unittest.TestCase):
    def test_a_second_method_warns_that_it_repeats_the_warm_up(self):
        def work(rank, size):
            model = network()
            for step in range(2):
                optimizer = Method(model, SGD(model.parameters()))
                model(batch(step, rank)).sum().backward()
                optimizer.step()
            optimizer.finish()

        for warmup in 0, 5:
            output = Job(2, work, CHORALE_METHOD=f"gossip:warmup={warmup}").output
            self.assertEqual("starts anew" in output, warmup > 0, output)

    def test_evaluation_sees_the_average_model_and_disturbs_nothing(self):
        def work(rank, size, every=2):
            def probe():
                return (model[0].weight[1, 2] + model[1].running_mean[3]).item()

            def evaluate():
                assert not model.training and not torch.is_grad_enabled()
                return probe() + 0 * torch.rand(()) * defined_later
            model = network(nn.BatchNorm1d(7), nn.Dropout(0.3), seed=rank)
            model[1].running_mean.normal_()
            optimizer = Method(model, SGD(model.parameters()), evaluate=evaluate, every=every)
            defined_later, own = 1, [probe()]
            for step in range(5):
                train(model, optimizer, step + 1, step)
                own.append(probe())
            statistic = model[1].running_mean[3].item()
            optimizer.finish()
            return own, statistic, probe(), optimizer.evaluations
        own, statistics, final, evaluations = zip(*on_both(5, work, "gossip:graph=ring"))
        self.assertEqual((len({probes[0] for probes in own}), len(set(statistics))), (1, 5))
        self.assertEqual(list(evaluations[0]), [0, 2, 4, 5])
        assert_close([*evaluations[0].values(), *final], numpy.mean(own, 0)[[0, 2, 4] + [5] * 6])
        self.assertEqual(simulate(5, functools.partial(work, every=99), "gossip:graph=ring").results[0][0], own[0])

    def test_the_end_of_the_script_finishes_with_the_last_rate(self):
        def work(rank, size):
            model = nn.Linear(1, 1, bias=False)
            nn.init.zeros_(model.weight)
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1), evaluate=lambda: model.weight.item())
            schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 2)
            for step in range(3):
                model(torch.tensor([rank * 10. ** step])).backward()
                optimizer.step()
                schedule.step()
            return model.weight.item()
        run = simulate(3, work, "double-buffered")
        self.assertEqual((run.results, run.column("evaluation")), ([-2 * 1 - 4 * 10] * 3, {0: 0, 3: -42 - 4 * 100}))
        self.assertIn("step 3: evaluation -442\n", Job(3, work, CHORALE_METHOD="double-buffered").output)

    def test_the_method_gets_the_momentum_and_each_steps_rate(self):
        def work(rank, size):
            model = network()
            optimizer = Method(model, SGD(model.parameters()))
            for step in range(6):
                backward(model, batch(step, rank))
                optimizer.param_groups[0]["lr"] = 0.02 * (1 + step % 3)
                optimizer.step()
            return values(model)
        model, momentum = network(), 0
        for step in range(6):
            backward(model, batch(step, 0, 1, 2))
            move = 0.9 * momentum + parameters_to_vector(p.grad for p in model.parameters())
            momentum = 0.5 * momentum + 0.5 * move
            vector_to_parameters(torch.tensor(values(model)) - 0.02 * (1 + step % 3) * move, model.parameters())
        assert_close(simulate(3, work, "quasi-global:graph=complete,momentum=0.5").results[1], values(model), 1e-5)

    def test_a_checkpoint_resumes_with_equal_bits(self):
        def work(rank, size, first=0):
            model = network(nn.BatchNorm1d(7))
            optimizer = Method(model, ADAMW(model.parameters()))
            schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.8)
            for part, state in zip((model, optimizer, schedule), torch.load(f"{folder}/{rank}") if first else ()):
                part.load_state_dict(state)
            for step in range(first, 8):
                train(model, optimizer, step + 1, step)
                schedule.step()
                if step == 3:
                    assert optimizer.state_dict()["state"][0]["exp_avg_sq"].all()
                    torch.save([part.state_dict() for part in (model, optimizer, schedule)], f"{folder}/{rank}")
            optimizer.finish()
            return digest(model), optimizer.state_dict()["chorale"]["steps"]
        for spec in "double-buffered", "diloco:period=4,fragments=2,late=1", "sgp:order=overlapped", "choco":
            with self.subTest(spec), tempfile.TemporaryDirectory() as folder:
                for start in lambda: simulate(3, work, spec), lambda: Job(3, work, CHORALE_METHOD=spec):
                    self.assertEqual(start().results, on_both(3, functools.partial(work, first=4), spec))

    def test_parameters_without_gradient_are_skipped(self):
        def work(rank, size):
            model = nn.ParameterList(nn.Parameter(torch.ones(3) + rank, k != 3) for k in range(5))
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1, weight_decay=0.5))
            (rank * model[0] + (6 * model[1] if rank == 1 else 0) + -0.0 * model[4]).sum().backward()
            optimizer.step()
            return [p[2].item() for p in model]
        # The parameters are used by all, used by one, unused, frozen, and used with a zero gradient.
        self.assertEqual(on_both(3, work), [[-0.5, -1.5, 1, 1, 0.5]] * 3)
        self.assertEqual(simulate(3, work, "local").results[2], [-1.5, 1, 1, 1, 0.5])

    def test_one_cycle_resumes_from_a_pickled_method(self):
        def work(rank, size, first=0):
            model, saved = network(), Path(folder, str(rank))
            optimizer = Method(model, ADAMW(model.parameters()))
            schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=9)
            for part, state in zip((model, optimizer, schedule), pickle.loads(saved.read_bytes()) if first else ()):
                part.load_state_dict(state)
            for step in range(first, 8):
                train(model, optimizer, step + 1, step)
                schedule.step()
                if step == 3:
                    saved.write_bytes(pickle.dumps([model.state_dict(), optimizer, schedule.state_dict()]))
            self.assertIs(type(copy.deepcopy(optimizer)), dict)
            return values(model)
        spec = "diloco:period=3"
        with tempfile.TemporaryDirectory() as folder:
            self.assertEqual(simulate(3, work, spec).results, on_both(3, functools.partial(work, first=4), spec))

    def test_all_workers_stop_early_by_the_evaluations(self):
        def work(rank, size):
            model, results, seen = network(), iter([9, 7, 5, 6, 4]), []
            optimizer = Method(model, SGD(model.parameters()), evaluate=lambda: next(results), every=2)
            for step in range(20):
                seen.append(len(optimizer.evaluations))
                train(model, optimizer, step + 1, step)
                if optimizer.evaluations.get(step + 1, 0) > min(optimizer.evaluations.values()):
                    break
            optimizer.finish()
            return seen, optimizer.evaluations
        for spec in "synchronous", "double-buffered", "sgp:order=overlapped", "diloco:period=4,fragments=2,late=1":
            self.assertEqual(on_both(3, work, spec), [([0, 1, 2, 2, 3, 3], {0: 9, 2: 7, 4: 5, 6: 4})] * 3)

    def test_accumulation_tied_weights_and_unfreezing_equal_plain_training(self):
        def work(rank, size):
            torch.manual_seed(1)
            model = network(nn.Linear(7, 7), nn.Linear(7, 7))
            model[2].weight = model[1].weight
            optimizer = SGD(model.parameters(), weight_decay=0.1)
            optimizer = Method(model, optimizer) if size else optimizer
            for step in range(6):
                model[0].requires_grad_(step >= 3)
                optimizer.zero_grad()
                for part in step, step + 9:
                    model(batch(part, *([rank] if size else range(3)))).square().mean().backward()
                optimizer.step()
            return values(model)
        assert_close(simulate(3, work).results, [work(0, 0)] * 3, 1e-5)

    def test_an_unstable_method_gets_one_warning_when_the_warm_up_reaches_its_limit(self):
        def work(rank, size, rates=(0.01, 0.1, 0.2)):
            model = network()
            optimizer = Method(model, SGD(model.parameters()))
            for step, optimizer.param_groups[0]["lr"] in enumerate(rates):
                train(model, optimizer, step + 1, step)

        spec = "double-buffered:predict=none"
        for run in simulate(3, work, spec), Job(3, work, CHORALE_METHOD=spec):
            self.assertEqual(re.findall(r"may diverge.* rate (\S+) with momentum 0.9", run.output), ["0.1"])
        self.assertNotIn("diverge", simulate(3, work, "gossip").output)

    def test_workers_have_their_own_random_states(self):
        def work(rank, size):
            random.seed(3), numpy.random.seed(3)
            model, drawn = network(), []
            optimizer = Method(model, SGD(model.parameters()))
            for _ in range(2):
                backward(model, batch(0, rank))
                optimizer.step()
                drawn += [torch.rand(()).item(), random.random(), numpy.random.rand()]
            return drawn
        real, simulated = Job(3, work), simulate(3, work)
        self.assertEqual(real.results, simulated.results)
        self.assertEqual([len(set(column)) for column in zip(*real.results)], [3, 1, 1] * 2)

    def test_asynchronous_runs_repeat_and_survive_failures(self):
        def work(rank, size, steps=None):
            model = network(nn.BatchNorm1d(7))
            optimizer = Method(model, ADAMW(model.parameters()), steps=steps)
            train(model, optimizer, 20)
            return values(model), int(optimizer.state[model[0].bias]["step"])
        first, second = (simulate(5, functools.partial(work, steps=steps), "ad-psgd", "--inject=straggler=0:3")
                         for steps in (None, 20))
        self.assertEqual((first.results, first.meetings), (second.results, second.meetings))
        self.assertLess(2 * first.results[0][1], first.results[1][1])
        with tempfile.NamedTemporaryFile("w") as stored:
            print(first.meetings, end="", file=stored, flush=True)
            self.assertEqual(Job(5, work, CHORALE_METHOD="ad-psgd", CHORALE_MEETINGS=stored.name).results, first.results)
        self.assertLess(simulate(3, work, "ad-psgd", "--inject=die=0@0.05s").results[0][1], 7)
        self.assertGreater(simulate(3, work, "ad-psgd", "--inject=die=0@0.05s,join=0@0.15s").results[0][1], 15)
        for steps in 10, 30:
            self.assertIn(f"does not have {steps} steps",
                          simulate(3, functools.partial(work, steps=steps), "ad-psgd", code=1).output)

    def test_a_simulated_worker_is_a_process_of_its_own(self):
        source = """if True:
            import atexit, os, pickle, signal, sys, torch, chorale.torch, own_data
            signal.signal(signal.SIGUSR1, print)
            torch.multiprocessing.set_start_method("fork")
            torch.set_num_interop_threads(1)
            sys.stdout.reconfigure(line_buffering=True)
            class Net(torch.nn.Linear): pass
            model = Net(1, 1)
            view = model.state_dict()["weight"]
            optimizer = chorale.torch.Method(model, torch.optim.SGD(model.parameters(), 0.1))
            torch.distributed.init_process_group("gloo")
            own_data.readers.append(optimizer.rank)
            for x in torch.utils.data.DataLoader(torch.rand(2, 1), num_workers=1):
                model(x).backward()
                optimizer.step()
            assert type(pickle.loads(pickle.dumps(model))) is Net and view == model.weight
            assert own_data.readers == [int(os.environ["RANK"])]
            atexit.register(print, "readers", own_data.readers, end="")
            unclosed = open(f"{os.path.dirname(__file__)}/result{optimizer.rank}", "wb")
            pickle.dump(optimizer.rank, unclosed)
            raise SystemExit(0)"""
        run = simulate(3, None, source=source, modules={"own_data": "readers = []"})
        self.assertEqual((re.findall("readers.*", run.output), run.results), (["readers [0]"], [0, 1, 2]))

    def test_gossip_with_adamw_needs_at_most_ten_vectors_per_worker(self):
        def work(rank, size, width=256):
            disable_huge_pages()
            model = nn.Sequential(*(nn.Linear(width, width, bias=False) for _ in range(16)))  # 4 MiB
            optimizer = Method(model, ADAMW(model.parameters()), clip=1, evaluate=lambda: 0, every=2)
            for _ in range(4):
                backward(model, torch.rand(2, width))
                optimizer.step()
            return _recorder.private_bytes()
        large, small = (simulate(3, functools.partial(work, width=width), "gossip").results[1] for width in (256, 2))
        print(f"{(large - small) / 2**22:.2f} vectors ... ", end="", flush=True)
        self.assertLessEqual(large - small, 10 * 2**22)


def scalar(dtype=torch.float32):
    model = nn.Linear(1, 1, bias=False).to(dtype)
    nn.init.zeros_(model.weight)
    return model


class OwnState(unittest.TestCase):
    """The script may do with its model and optimizer what it does without chorale."""

    def test_ddp_may_come_before_or_after(self):
        def work(rank, size, order):
            init("gloo")
            model = scalar()
            wrapped = nn.parallel.DistributedDataParallel(model) if order != "after" else None
            optimizer = Method(wrapped if order == "wrapped" else model, torch.optim.SGD(model.parameters(), 1))
            wrapped, seen = wrapped or nn.parallel.DistributedDataParallel(model), []
            for _ in range(3):
                wrapped(torch.tensor([1.0 + rank])).backward()
                seen.append(model.weight.grad.item())
                optimizer.step()
            return model.weight.item(), seen
        for order in "before", "wrapped", "after":
            for spec, means in ("local:period=100", [1, 2]), ("ring", [1.5, 1.5]):
                self.assertEqual(Job(2, functools.partial(work, order=order), CHORALE_METHOD=spec).results,
                                 [(-3 * mean, [mean] * 3) for mean in means])

    @on_workers(3)
    def test_a_process_group_can_follow_on_the_same_port(rank, size):
        model = scalar()
        optimizer = Method(model, SGD(model.parameters()))
        torch.distributed.init_process_group("gloo")
        model(torch.tensor([float(rank)])).backward()
        optimizer.step()
        torch.distributed.barrier()
        assert_close(model.weight.item(), -0.05)

    def test_two_optimizers_equal_plain_training_and_send_each_part(self):
        def work(rank, size):
            model = network()
            rules = [SGD(model[0].parameters()), ADAMW(model[2].parameters())]
            rules = [Method(model, rule) for rule in rules] if size else rules
            for step in range(4):
                backward(model, batch(step, *([rank] if size else range(3))))
                for rule in rules:
                    rule.step()
            return values(model)
        run = simulate(3, work)
        assert_close(run.results, [work(0, 0)] * 3, 1e-5)
        self.assertEqual(run.column("bytes_per_worker"), {step: round(step * 50 * 4 * 4 / 3) for step in range(5)})

    def test_bfloat16_parameters_clamps_and_step_hooks(self):
        def work(rank, size):
            model, hooked = scalar(torch.bfloat16), []
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1))
            if hasattr(optimizer, "register_step_post_hook"):
                optimizer.register_step_post_hook(lambda *_: hooked.append(model.weight.item()))
            for _ in range(4):
                model(torch.tensor([-1.0 - rank]).bfloat16()).backward()
                optimizer.step()
                model.weight.data.clamp_(max=5)
            return model.weight.item(), hooked or [2, 4, 6, 7]
        self.assertEqual(on_both(3, work), [(5, [2, 4, 6, 7])] * 3)
        self.assertIn("push-sum would undo", simulate(3, work, "sgp", code=1).output)

    def test_weights_that_are_loaded_late_are_the_start(self):
        def work(rank, size):
            model = scalar()
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1), "diloco:period=1,rate=0.5,momentum=0")
            model.load_state_dict({"weight": torch.tensor([[100.0]])})
            model(torch.tensor([1.0 + rank])).backward()
            optimizer.step()
            return model.weight.item()
        self.assertEqual(Job(3, work).results, [99] * 3)

    def test_synchronous_buffers_follow_rank_0(self):
        def work(rank, size):
            model, used = scalar(), []
            model.register_buffer("centre", torch.zeros(1))
            model.register_buffer("mask", torch.ones(1000))
            optimizer = Method(model, SGD(model.parameters()))
            for _ in range(5):
                used.append(model.centre.item())
                model(torch.tensor([1.0 + rank])).backward()
                model.centre += 1 + rank
                optimizer.step()
            return used
        run = simulate(3, work)
        self.assertEqual(run.results, [[0, 1, 2, 3, 4]] * 3)
        self.assertLess(run.column("bytes_per_worker")[5], 100)

    @needs_cpu_scaler
    def test_after_an_overflow_all_skip_or_only_that_worker(self):
        def work(rank, size):
            model, scaler = scalar(), torch.amp.GradScaler("cpu")
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1))
            for step in range(5):
                scaler.scale(model(torch.tensor([1e36 if (rank, step) == (1, 2) else 1.0 + rank]))).backward()
                scaler.step(optimizer)
                scaler.update()
            return model.weight.item(), scaler.get_scale()
        run = simulate(2, work)
        self.assertEqual((run.results, run.column("training_loss")[2]), ([(-6, 2**15)] * 2, -1.5 * 1.5))
        self.assertEqual(on_both(2, work, "local:period=5"), [(-6.5, 2**16), (-6.5, 2**15)])

    def test_attributes_belong_to_the_wrapped_optimizer(self):
        model = scalar()
        optimizer = Method(model, torch.optim.SGD(model.parameters(), 1))
        for name in "param_groups", "defaults", "state":  # Protocols ignore __getattr__.
            inspect.getattr_static(optimizer, name)
        optimizer.param_groups = [{**group, "lr": 0.25} for group in optimizer.param_groups]
        model(torch.ones(1)).backward()
        optimizer.step()
        self.assertEqual(model.weight.item(), -0.25)

    def test_equal_batches_stop_a_short_and_an_asynchronous_run(self):
        def work(rank, size, steps):
            model = network()
            optimizer = Method(model, SGD(model.parameters()), steps=steps)
            for step in range(steps):
                backward(model, batch(step, 0))
                optimizer.step()
            optimizer.finish()
        for steps, spec in (2, "local:period=5"), (6, "ad-psgd"):
            run = simulate(3, functools.partial(work, steps=steps), spec, code=1)
            self.assertRegex(run.output, "same batches.*--allow=equal-batches")

    def test_an_input_that_never_changes_is_no_batch(self):
        def work(rank, size):
            model = scalar()
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 0.1), "local:period=5")
            for _ in range(5):
                (model(torch.ones(1)) - rank).square().backward()
                optimizer.step()
            optimizer.finish()
        self.assertNotIn("batches", Job(3, work).output)

    def test_dropout_does_not_hide_equal_batches(self):
        def work(rank, size):
            model = network(nn.Dropout(0.5))
            optimizer = Method(model, SGD(model.parameters()))
            for step in range(4):
                backward(model, batch(step, 0))
                optimizer.step()
        self.assertRegex(simulate(3, work, code=1).output, "had equal inputs.*--allow=equal-batches")

    @unittest.skipUnless(hasattr(torch, "compile"), "this torch cannot compile")
    def test_a_whole_graph_compiles(self):
        def work(rank, size):
            model = scalar()
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1))
            torch.compile(model, backend="eager", fullgraph=True)(torch.tensor([float(rank)])).backward()
            optimizer.step()
            return model.weight.item()
        self.assertEqual(simulate(2, work).results, [-0.5] * 2)

    def test_states_of_81d4c50_resume(self):
        """That release ran this loop, saved each rank's entry before step 7, and ended with `final`."""
        def work(rank, size, writer=None):
            model, entry = scalar(), dict(saved[rank if writer is None else writer]["chorale"])
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 0.125), "diloco:period=3")
            entry["vectors"] = torch.tensor(list(bytes.fromhex(entry["vectors"])), dtype=torch.uint8)
            optimizer.load_state_dict({**optimizer.optimizer.state_dict(), "chorale": entry})
            for _ in range(7, 12):
                (model.weight - rank).square().sum().backward()
                optimizer.step()
            optimizer.finish()
            return model.weight.item()
        saved = json.loads((Path(__file__).parents[1] / "stored/81d4c50/torch_method.json").read_text())
        self.assertEqual(on_both(3, work, "diloco:period=3"), [each["final"] for each in saved])
        self.assertIn("only rank 0's state", Job(3, functools.partial(work, writer=0)).output)

    def test_every_way_to_resume_keeps_the_state(self):
        def build(way=None, weights=None, state=None, drawn=None):
            torch.manual_seed(0)
            model = scalar()
            inner = torch.optim.SGD(model.parameters(), 0.02, momentum=0.5)
            if way:
                model.load_state_dict(weights)
            if way == "before":
                inner.load_state_dict(state)
                torch.set_rng_state(drawn)
            optimizer = Method(model, inner, "diloco:period=3")
            if way == "functions":
                functions.set_optimizer_state_dict(model, optimizer, state)
                torch.set_rng_state(drawn)
            return model, optimizer

        def run(rank, way):
            model, optimizer = build()
            for step in range(12):
                if step == 7 and way:
                    state = functions.get_optimizer_state_dict(model, optimizer) if way == "functions" else optimizer.state_dict()
                    saved = copy.deepcopy([model.state_dict(), state, torch.get_rng_state()])
                    optimizer.finish()
                    model, optimizer = build(way, *saved)
                (model.weight - rank - torch.rand(())).square().sum().backward()
                optimizer.step()
            optimizer.finish()
            return model.weight.item(), optimizer.state_dict()["chorale"]["steps"]
        functions = None
        with contextlib.suppress(ImportError):
            from torch.distributed.checkpoint import state_dict as functions
        job = Job(3, lambda rank, _: {run(rank, way) for way in (None, "before", functions and "functions")})
        self.assertEqual([[steps for _, steps in found] for found in job.results], [[12]] * 3)
        self.assertNotIn("warning", job.output)


class Failures(unittest.TestCase):
    def test_an_exception_reaches_the_other_workers(self):
        def work(rank, size):
            model = network()
            optimizer = Method(model, SGD(model.parameters()))
            try:
                train(model, optimizer, 2)
                if rank == 2:
                    fail()
                train(model, optimizer, 2)
            except chorale.PeerLost as error:
                return str(error)
            except KeyError as error:
                sys.last_value = error  # The interpreter does this for a script, but multiprocessing does not.
                raise
        for fail, text in (lambda: sys.exit(3), r"called sys.exit\(3\)"), (lambda: {}[7], "(?s)worker 2 raised.*KeyError: 7"):
            self.assertRegex(simulate(3, work, code=1).output, text)
        for message in Job(3, work, victim=2, CHORALE_METHOD="double-buffered").results:
            self.assertIn("KeyError: 7", message)

    def test_a_training_that_loads_anothers_checkpoint_fails(self):
        source = """if True:
            import os, sys, torch, chorale.torch
            model, path = torch.nn.Linear(1, 1), __file__ + ".pt"
            if sys.argv[1] == "resume" and os.path.exists(path):
                model.load_state_dict(torch.load(path))
            optimizer = chorale.torch.Method(model, torch.optim.SGD(model.parameters(), 0.1))
            model(torch.rand(1)).backward()
            optimizer.step()
            torch.save(model.state_dict(), path)"""
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "s.py").write_text(source)
            for mode in "resume", "fresh":
                output = execute(sys.executable, "-m", "chorale.simulate", "-n3", "--pass=1ms", "--jobs=1", "--method=ring",
                                 "--method=gossip", f"--csv={folder}/s.csv", f"{folder}/s.py", mode,
                                 code=int(mode == "resume"))
                self.assertEqual("started from different weights" in output, mode == "resume")

    def test_a_real_worker_with_a_shorter_loop_fails_the_others(self):
        def work(rank, size):
            model = network()
            optimizer = Method(model, SGD(model.parameters()))
            with self.assertRaises(chorale.Mismatch) if rank else contextlib.nullcontext():
                train(model, optimizer, 9 if rank else 2)
        for spec in "synchronous", "gossip":
            Job(3, work, victim=0, CHORALE_METHOD=spec, CHORALE_DEADLINE=str(DEADLINE))

    def test_unsupported_scripts_get_an_error(self):
        def case(message, build=network, rule=SGD, then=lambda model, optimizer: None, spec="synchronous", **named):
            def work(rank, size):
                model = build()
                optimizer = Method(model, rule(list(model.parameters())), **named)
                then(model, optimizer)
                train(model, optimizer, 2)
            with self.subTest(message):
                self.assertRegex(simulate(3, work, spec, code=1).output, f"(failed|diverged): .*{message}")
        case("0.weight is torch.float64", lambda: network().double())
        case("differ in shape", lambda: nn.Linear(5, 1 + int(os.environ["RANK"])))
        case("lacks 0.weight", rule=lambda parameters: SGD(parameters[1:]))
        case("LBFGS calls its closure at other weights", rule=torch.optim.LBFGS,
             then=lambda model, optimizer: optimizer.step(lambda: backward(model, batch(0, optimizer.rank))))
        case("keeps no momentum_buffer", rule=torch.optim.Adagrad, spec="local:momentum=mean")
        case("different learning rates", rule=lambda p: SGD([{"params": p[:1], "lr": 1}, {"params": p[1:]}]), spec="qg")
        case("learning rates differ", rule=lambda p: SGD([{"params": p[:1]}, {"params": p[1:], "lr": 3}]),
             then=lambda _, optimizer: optimizer.param_groups[0].update(lr=optimizer.rank))
        case("learning rates differ",
             then=lambda _, optimizer: optimizer.param_groups[0].update(lr=torch.tensor(0.1 + 1e-6 * optimizer.rank)))
        case("same number of batches", then=lambda model, optimizer: train(model, optimizer, optimizer.rank))
        case("same number of batches", then=lambda model, optimizer: train(model, optimizer, 2 - optimizer.rank))
        case("has ended the training", then=lambda _, optimizer: optimizer.finish())
        case("made no step", then=lambda *_: sys.exit())
        case("returned a dict", evaluate=dict)
        case("every=0", every=0)
        case("finite", rule=functools.partial(SGD, lr=1e38))

    @on_workers(3)
    def test_a_process_group_is_used(rank, size):
        init("gloo")
        del os.environ["RANK"], os.environ["WORLD_SIZE"]
        model = network()
        optimizer = Method(model, SGD(model.parameters()))
        expect.assertEqual((optimizer.rank, optimizer.size), (rank, size))
        train(model, optimizer, 2)
