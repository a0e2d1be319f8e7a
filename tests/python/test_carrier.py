"""Methods run on the model's own tensors, with libchorale or torch's backend as the carrier."""

import copy
import ctypes
import functools
import io
import itertools
import os
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import torch
import torch.distributed as dist
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

import chorale
from chorale._bindings import _turns
from chorale._training import _session
from chorale._training.context import _host
from chorale._training.context._settings import Settings, Simulation
from chorale.torch import Method
from tests.python import oracle
from tests.python.launchers import launched, simulated
from tests.python.support import Job, disable_huge_pages, expect, init, on_workers
from tests.python.test_method import SGD, assert_close, scalar
from tests.python.test_takeover import EXAMPLES, expected, loop, needs_fsdp2, script, sharded

SIZES, STEPS, RATE = [6, 1, 11, 5], 7, 0.125
SETTINGS = {
    "local": ":period=3,momentum=mean",
    "slowmo": ":period=3",
    "diloco": ":period=3",
    "noloco": ":period=3",
    "sgp": ":graph=one-way-ring",
}
CATALOGUE = [name + SETTINGS.get(name, "") for name in _turns.names("method")]
VARIANTS = [
    "diloco:period=4,fragments=2,late=3,keep=0.5",
    "diloco:period=2,fragments=2,stripes=2",
    "local:period=2,late=2",
    "sgp:order=overlapped",
    "gossip:warmup=2,order=overlapped,final=mean",
    "choco:order=overlapped",
    "relay-sum-trees",
]
NAMED = ["diloco:period=3,inner=ring", "local:period=2,inner=all-pairs"]


def gradient(flat, rank, step):
    return flat - torch.arange(len(flat)).add(31 * step).mul(rank + 1.3).sin()


def start():
    return torch.arange(sum(SIZES)).cos()


def by_turns(spec, wire):
    """The library keeps the vectors. With powers of two as factors, this SGD has torch's bits."""

    def view(address):
        return torch.frombuffer(
            (ctypes.c_float * sum(SIZES)).from_address(address), dtype=torch.float32
        )

    group = _session.current().context.group()
    first, own, models = start(), torch.zeros(sum(SIZES)), []
    with _turns.Loop(
        group, SIZES, method=spec, wire=wire, start=first.data_ptr(), steps=STEPS
    ) as turns:
        while (turn := turns.next(RATE)).kind != _turns.OVER:
            if turn.kind == _turns.PASS:
                view(turn.gradient).copy_(gradient(view(turn.parameters), group.rank, turn.step))
            elif turn.kind == _turns.UPDATE:
                momentum = view(turn.momentum) if turn.momentum else own
                view(turn.parameters).sub_(RATE * momentum.mul_(0.5).add_(view(turn.gradient)))
            else:
                models.append(view(turns.parameters(group.rank)).tolist())
        turns.average(first.data_ptr())
    return [*models, first.tolist()]


def by_acts(spec, *carriers):
    """With a second carrier, a new Method resumes after 4 steps."""

    def build(carrier):
        model = nn.ParameterList(nn.Parameter(part.clone()) for part in start().split(SIZES))
        return model, Method(
            model, torch.optim.SGD(model.parameters(), RATE, momentum=0.5), spec, carrier=carrier
        )

    (model, optimizer), models = build(carriers[0]), []
    for step in range(STEPS):
        if step == 4 and carriers[1:]:
            state = copy.deepcopy(optimizer.state_dict())
            optimizer.finish()
            model, optimizer = build(carriers[1])
            optimizer.load_state_dict(state)
        for p, part in zip(
            model, gradient(torch.cat(list(model)).detach(), optimizer.rank, step).split(SIZES)
        ):
            p.grad = part
        optimizer.step()
        models.append(torch.cat(list(model)).tolist())
    optimizer.finish()
    return [*models, torch.cat(list(model)).tolist()]


def compare(rank, size, cases, node_workers=0):
    init("gloo")
    _session.start(Settings(simulation=Simulation(node_workers=node_workers))).context.group()
    for spec, wire in cases:
        os.environ["CHORALE_WIRE"] = wire
        right, case = by_turns(spec, wire), f"{spec} {wire}"
        expect.assertEqual(by_acts(spec, "chorale"), right, case)
        with mock.patch.object(
            _turns.Loop, "exchange", autospec=True, side_effect=_turns.Loop.exchange
        ) as by_library:
            found = by_acts(spec, "torch")
        has_residuals = not wire and spec.startswith(("choco", "sparta"))
        expect.assertEqual(by_library.called, has_residuals, case)
        error = (torch.tensor(found) - torch.tensor(right)).abs().max()
        expect.assertLessEqual(error, 0 if size == 2 else 1e-6, case)
        if size == 2:
            expect.assertEqual(by_acts(spec, "torch", "chorale"), right, case)
    dist.barrier()


class Bits(unittest.TestCase):
    def test_both_carriers_agree_with_the_librarys_turns(self):
        cases = [(spec, "") for spec in CATALOGUE + VARIANTS + NAMED] + [
            ("choco", "f32"),
            ("sparta", "f32"),
        ]
        cases += [
            (spec, "bf16")
            for spec in ("synchronous", "gossip:graph=ring", "choco", "sparta", *VARIANTS[:5])
        ]
        cases += [(spec, "f16") for spec in ("sgp", "relay-sum", "gossip:period=3", *NAMED)]
        for size in 2, 3, 5:
            Job(size, functools.partial(compare, cases=[*cases, ("diloco:period=3", "f16")]))

    def test_gossip_between_unequal_nodes(self):
        cases = [("gossip", ""), ("gossip:order=overlapped", "bf16"), ("d2", "")]
        Job(5, functools.partial(compare, cases=cases, node_workers=2))


class Scripts(unittest.TestCase):
    def test_ddp_scripts_agree_with_an_independent_implementation(self):
        """The script destroys its process group within DiLoCo's round, or an early exchange."""
        run = launched(3, script, oracle.SPECS["diloco"], "--carrier=torch")
        assert_close(run.results, expected("diloco"), 1e-5)
        self.assertIn("carrier=torch", run.output)
        runs = [
            simulated(2, script, "gossip:order=overlapped", f"--carrier={name}")
            for name in ("torch", "chorale")
        ]
        self.assertEqual(
            *(
                (run.results, run.column("simulated_s"), run.column("bytes_per_worker"))
                for run in runs
            )
        )

    @needs_fsdp2
    def test_each_shard_has_its_own_group(self):
        work = functools.partial(sharded, replicas=2)
        self.assertEqual(
            *(
                launched(4, work, "diloco:period=3", f"--carrier={name}").results
                for name in ("torch", "chorale")
            )
        )

    def test_methods_in_python(self):
        source = """if True:
            def step(worker):
                mixed = worker.mix(worker.parameters, worker.steps, "one-way-ring")
                median = worker.gather(mixed).median(0).values
                worker.parameters = (median + worker.mean(mixed) + mixed) / 3"""

        def without_library(rank, size):
            with mock.patch.object(chorale.Group, "mix", None), mock.patch.object(
                _host, "allreduce", None
            ):
                return script(rank, size)

        with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
            print(source, file=file, flush=True)
            for spec, wire in (file.name, "f32"), (f"{EXAMPLES}/my_diloco.py:period=3", "bf16"):
                assert_close(
                    launched(3, without_library, spec, f"--wire={wire}", "--carrier=torch").results,
                    launched(3, script, spec, f"--wire={wire}").results,
                )

    @on_workers(2)
    def test_a_wrong_carrier_is_named(rank, size):
        model = scalar()
        with expect.assertRaisesRegex(chorale.Error, "use auto, chorale or torch"):
            Method(model, SGD(model.parameters()), carrier="nccl")
        os.environ["CHORALE_CARRIER"] = "torch"
        with expect.assertRaisesRegex(chorale.Error, "no process group"):
            Method(model, SGD(model.parameters()), carrier="chorale").step()


class Checks(unittest.TestCase):
    def test_a_value_that_is_not_finite_never_leaves_its_worker(self):
        def work(rank, size):
            model = scalar()
            optimizer = Method(model, SGD(model.parameters()), "diloco:period=3")
            try:
                for step in range(3):
                    model(
                        torch.tensor([float("nan") if (rank, step) == (1, 1) else 1.0])
                    ).backward()
                    optimizer.step()
            except chorale.Error as error:
                return str(error), bool(model.weight.isfinite())

        for rank, (text, finite) in enumerate(Job(3, work).results):
            self.assertIn('step 2: vector "delta" of rank 1 is not finite', text)
            self.assertTrue(finite, rank)

    @on_workers(2)
    def test_narrow_types_other_strides_and_shared_memory_give_the_plain_result(rank, size):
        """The weights stay small multiples of 1/4, which every type holds."""

        def run(spec, carrier, change):
            first = torch.arange(24.0).remainder(5).view(2, 3, 2, 2)
            model = nn.ParameterList(map(nn.Parameter, change(first, first.clone())))
            optimizer = Method(model, torch.optim.SGD(model.parameters(), 1), spec, carrier=carrier)
            for _ in range(3):
                model[0].grad = torch.full_like(model[0], 1 + rank)
                model[1].grad = (
                    torch.full_like(model[1], 1 + rank)
                    if model[0].data_ptr() != model[1].data_ptr()
                    else None
                )
                optimizer.step()
            optimizer.finish()
            return model[0].tolist()

        init("gloo")
        changes = [
            lambda a, b: (a.bfloat16(), b.half()),
            lambda a, b: (a, a),
            lambda a, b: (a.contiguous(memory_format=torch.channels_last), b.transpose(0, 1)),
        ]
        for spec in "diloco:period=2,rate=1,momentum=0.5", "gossip:order=overlapped":
            for carrier in "chorale", "torch":
                right = run(spec, carrier, lambda a, b: (a, b))
                for change in changes if "diloco" in spec else changes[::2]:
                    expect.assertEqual(run(spec, carrier, change), right, (spec, carrier))
        dist.barrier()

    def test_all_groups_have_the_scripts_timeout(self):
        def work(rank, size):
            init("gloo", 7200)
            with mock.patch.object(dist, "new_group", side_effect=dist.new_group) as new_group:
                with mock.patch.object(chorale, "open", side_effect=chorale.open) as opened:
                    model = nn.parallel.DistributedDataParallel(scalar())
                    model(torch.ones(1)).backward()
                    torch.optim.SGD(model.parameters(), 1).step()
            return (
                {call.kwargs["timeout"].total_seconds() for call in new_group.call_args_list},
                {call.kwargs["deadline"] for call in opened.call_args_list},
                new_group.call_count,
            )

        run = launched(4, work, "gossip", "--carrier=torch", "--replica=2")
        self.assertEqual(run.results[0], ({7200}, {7200}, 6))

    def test_unequal_step_counts_are_named_under_either_carrier(self):
        def work(rank, size):
            return loop(rank, size, steps=4 if rank == 1 else 8)

        for spec in (
            "diloco:period=3",
            "gossip:order=overlapped",
            f"{EXAMPLES}/my_diloco.py:period=3",
        ):
            for carrier in "torch", "chorale":
                with self.subTest(spec, carrier=carrier):
                    output = launched(3, work, spec, f"--carrier={carrier}", code=1).output
                    self.assertIn("give all workers the same number of batches and steps", output)
                    self.assertNotIn("Traceback", output)

    def test_unequal_step_counts_under_synchronous_ddp_get_the_advice_to_join(self):
        def work(rank, size):
            try:
                return loop(rank, size, steps=4 if rank == 1 else 8)
            except Exception as error:  # torch 1.13 changes the type of a hook's exception.
                return str(error)

        self.assertIn("or use DDP's join()", launched(3, work, "ring").results[0])

    def test_the_peers_learn_of_a_value_that_is_not_finite_under_torch(self):
        def poison(model):
            if dist.get_rank() == 1:
                model.module.weight.data.fill_(float("nan"))

        work = functools.partial(loop, after=poison)
        for spec in "diloco:period=3", "gossip":
            output = launched(3, work, spec, "--carrier=torch", code=1).output
            self.assertEqual(output.count("of rank 1 is not finite"), 3, output)

    def test_a_late_mean_in_16_bits_stays_in_flight(self):
        def work(rank, size):
            model = scalar()
            optimizer = Method(model, SGD(model.parameters()), "local:period=3,late=2")
            with mock.patch.object(
                _turns.Loop, "wait", autospec=True, side_effect=_turns.Loop.wait
            ) as wait:
                waits = []
                for _ in range(5):
                    model(torch.ones(1) + rank).backward()
                    optimizer.step()
                    waits.append(wait.call_count)
            return waits

        self.assertEqual(Job(2, work, CHORALE_WIRE="bf16").results[0], [0, 0, 0, 0, 1])

    def test_fine_tuning_in_16_bits_gains_what_it_gains_in_f32(self):
        """The updates of AdamW are a tenth of the spacing of bf16."""

        def gain(spec, wire, carrier):
            _session.start(Settings(wire=wire))
            torch.manual_seed(0)
            model = nn.Linear(24, 24, bias=False)
            nn.init.normal_(model.weight, std=0.1)
            goal = model.weight.detach() + 0.004 * torch.randn(24, 24)
            first = (model.weight - goal).square().mean().item()
            rule = torch.optim.AdamW(model.parameters(), lr=5e-5, weight_decay=0)
            optimizer = Method(model, rule, spec, carrier=carrier)
            for _ in range(100):
                inputs = torch.randn(64, 24)
                (model(inputs) - inputs @ goal.T).square().mean().backward()
                optimizer.step()
            optimizer.finish()
            return 1 - (model.weight - goal).square().mean().item() / first

        def work(rank, size):
            init("gloo")
            for spec in "gossip", "sgp", "local":
                exact = gain(spec, "f32", "chorale")
                expect.assertGreater(exact, 0.5)
                for wire, carrier in itertools.product(("bf16", "f16"), ("torch", "chorale")):
                    expect.assertGreater(gain(spec, wire, carrier), 0.9 * exact, (spec, wire))
            dist.barrier()

        Job(3, work)

    def test_changed_weights_count_and_diloco_warns_once(self):
        def add(model):
            model.module.weight.data.add_(10)

        # The updates are -1 and -2, and then 10 is added.
        for carrier in "--carrier=torch", "--carrier=chorale":
            run = launched(
                2, functools.partial(loop, after=add, steps=3), "gossip:order=overlapped", carrier
            )
            self.assertEqual(run.results, [26, 25])
        run = launched(2, functools.partial(loop, after=add), "diloco:period=2,rate=1,momentum=0")
        self.assertEqual((run.results, run.output.count("changes its weights")), ([34, 34], 1))

    @on_workers(3)
    def test_the_engine_knows_its_steps_and_its_shared_model(rank, size):
        """Each step has a letter: u if it begins with the plain update, and else x.

        The letter is a capital if the workers agree after the step.
        """
        for spec, letters, shares in [
            ("diloco:period=2", "uUuU", True),
            ("local:period=2,warmup=1", "XuUu", False),
            ("gossip:graph=complete", "UUUU", False),
            ("gossip:order=overlapped", "xxxx", False),
            ("sgp", "xxxx", False),
            ("diloco:period=2,inner=none", "uuuu", False),
        ]:
            model, found = scalar(), ""
            optimizer = Method(model, SGD(model.parameters()), spec)
            engine = optimizer._training.open()
            for step in range(4):
                model(torch.tensor([1.0 + rank])).backward()
                letter = "u" if engine.updates_first(step) else "x"
                optimizer.step()
                found += letter.upper() if engine.agrees else letter
            expect.assertEqual(
                (found, engine.shared()), (letters, [model.weight] if shares else None), spec
            )
            optimizer.finish()


class Placement(unittest.TestCase):
    def test_diloco_holds_two_vectors_and_keeps_a_third_to_extend_its_run(self):
        def work(rank, size):
            disable_huge_pages()
            model = nn.ParameterList(nn.Parameter(torch.ones(2**18)) for _ in range(32))  # 32 MiB
            optimizer, gradient = (
                Method(model, torch.optim.SGD(model.parameters(), 1)),
                torch.rand(2**18),
            )
            Path("/proc/self/clear_refs").write_text("5")  # This resets the peak.
            before = memory("VmRSS")
            for _ in range(5):
                for p in model:
                    p.grad = gradient
                optimizer.step()
            held, peak = memory("VmRSS") - before, memory("VmHWM") - before
            optimizer.finish()
            return held, peak, memory("VmRSS") - before

        def memory(field):  # It counts shared memory too.
            return (
                int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self/status").read_text())[0])
                / 2**15
            )

        # The snapshots for the common model have their own budget.
        job = Job(2, work, CHORALE_METHOD="diloco:period=2", CHORALE_OWN_MODEL="1")
        held, peak, finished = job.results[1]
        self.assertTrue(
            2 <= held < 3 and peak < 3 and finished < held + 1.2, (held, peak, finished)
        )

    @on_workers(2)
    def test_a_state_holds_only_the_vectors_that_a_resume_needs(rank, size):
        """After an outer step, the model is the shared model."""
        model = nn.Linear(100, 100, bias=False)
        optimizer = Method(model, torch.optim.SGD(model.parameters(), 0.1), "diloco:period=2")
        for vectors in None, 2, 3:
            model(torch.ones(100) + rank).sum().backward()
            optimizer.step()
            state, file = optimizer.state_dict(), io.BytesIO()
            torch.save(state, file)
            expect.assertTrue(
                vectors is None or vectors < file.tell() / 40000 < vectors + 0.2, file.tell()
            )
        state["param_groups"][0][f"chorale {rank}"][0]["live"][_turns.OWN][7] += 1
        with expect.assertRaisesRegex(chorale.Error, "damaged"):
            optimizer.load_state_dict(state)

    def test_an_inner_step_copies_nothing_but_the_snapshot(self):
        class Copies(TorchDispatchMode):
            elements = 0

            def __torch_dispatch__(self, function, _, arguments=(), named=None):
                result = function(*arguments, **(named or {}))
                if any(name in str(function) for name in ("copy", "clone", "cat", "empty")):
                    self.elements += result.numel()
                return result

        def work(rank, size):
            init("gloo")
            model = nn.parallel.DistributedDataParallel(nn.Linear(300, 300, bias=False))
            optimizer, copied = torch.optim.SGD(model.parameters(), 0.01), []
            for _ in range(8):
                model(torch.ones(300)).sum().backward()
                with Copies() as copies:
                    optimizer.step()
                copied.append(copies.elements / 300**2)
            return copied

        for spec in "diloco:period=8", "local:period=8":
            *inner, outer = launched(2, work, spec, "--own-model").results[0][1:]
            self.assertTrue(max(inner) < 0.02 and outer >= 1, (spec, inner, outer))
            inner = launched(2, work, spec).results[0][1:-1]
            self.assertLess(max(inner), 2.02, spec)  # A new snapshot is allocated, and then filled.
