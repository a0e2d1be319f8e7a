"""Trains with the combinations of method, wire format, parameter type and carrier.

By default a seeded sample runs, which has every pair of values. `run.py --full` runs them all.
"""

from __future__ import annotations

import concurrent.futures
import functools
import itertools
import os
import random
import re
import unittest
from pathlib import Path
from typing import Any, Callable, NamedTuple, Sequence

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel as DDP

import chorale
from chorale._bindings import _traffic, _turns
from chorale._simulate import _times
from chorale._simulate._run import Run
from chorale._training import _session
from chorale._training.checks import _last_facts
from chorale._training.context._groups import Groups
from chorale._training.context._record import Call, Opening, Recorder, Route
from chorale._training.context._settings import Settings
from chorale._training.engines._builtin import Builtin
from chorale._training.engines._exchanges import Exchanges
from chorale._training.engines._plugin_engine import Plugin
from chorale._training.exchanging._roll_call import RollCall
from chorale._training.reads._common import CommonModel
from chorale._training.stepping._average_model import AverageModel
from chorale.torch import Method
from tests.python import support
from tests.python.launchers import launched, simulated
from tests.python.support import Job, init

WORKERS = 3
STEPS = 5
SEED = 1
OVERFLOWS = 6  # the cases of the sample; each needs a job of its own
PLATFORM = "ethernet-1g"
PASS_SECONDS = 0.01
SHAPES = [(120, 140), (120,), (70, 120), (71,)]

# Four steps of float32 at the largest weight, 1. At a typical weight, one step of float16 is 32
# times as much.
FLOAT32_ROUNDING = 2**-21
# chorale's own small collectives are not reported. The workers compare a few numbers at the start
# and at the end of a training. No worker sends as little as that in a mean step.
CONTROL_BYTES = 640  # of all workers
ROLL_CALL_BYTES = 22 * 8 * (WORKERS - 1)  # of one worker, per audit or exchange that torch carries

# ---- the combinations ----

IN_PYTHON = str(Path(__file__).resolve().parents[2] / "examples/pytorch/my_diloco.py:period=2")
DDP_RING = "synchronous"
DDP_ONE_SHOT = "one-shot"
WITH_DDP = (DDP_RING, DDP_ONE_SHOT)
ASYNCHRONOUS = "ad-psgd"

EXACT = ("default", "f32")
HALF = (*EXACT, "f16", "bf16")
FINE = (*HALF, "int8")
WIRES = (*FINE, "sign", "top-k", "random-k")
TYPES = ("float32", "bfloat16", "float16")
CARRIERS = ("chorale", "torch")
TYPE_NAMES = {torch.float32: "f32", torch.bfloat16: "bf16", torch.float16: "f16"}
OWN_FORMATS = {"choco": "sign", "sparta": "random-k"}  # These methods compress by default.

# The wire formats with which a build of release 0.5.0 ran each method, on either carrier.
# Short periods put exchanges into the few steps, and leave work for the final acts.
ACCEPTED_BY_0_5_0 = {
    DDP_RING: HALF,
    DDP_ONE_SHOT: WIRES,
    "double-buffered": HALF,
    "double-buffered:inner=all-pairs": WIRES,
    "gossip": FINE,
    "gossip:order=overlapped": FINE,
    "gossip:graph=ring,period=3,warmup=1,final=mean,inner=all-pairs": FINE,
    "sgp": FINE,
    "sgp:graph=one-way-ring,order=overlapped": FINE,
    "gradient-tracking": FINE,
    "d2": EXACT,
    "quasi-global": FINE,
    "relay-sum": FINE,
    "relay-sum-trees": WIRES,
    "choco": WIRES,
    "choco:order=overlapped": WIRES,
    "local:period=2": HALF,
    "local:period=2,momentum=mean,inner=one-shot": FINE,
    "local:period=2,late=1,inner=all-pairs": FINE,
    "slowmo:period=2,inner=one-shot": WIRES,
    "diloco:period=2": HALF,
    "diloco:period=2,fragments=2,late=1,keep=0.5,inner=all-pairs": WIRES,
    "noloco:period=2": FINE,
    "sparta": (*HALF, "random-k"),
    ASYNCHRONOUS: HALF,
    IN_PYTHON: HALF,
}


class Case(NamedTuple):
    method: str
    wire: str
    dtype: str
    carrier: str


def accepted_cases() -> list[Case]:
    cases = []
    for method, wires in ACCEPTED_BY_0_5_0.items():
        cases += itertools.starmap(Case, itertools.product([method], wires, TYPES, CARRIERS))
    return cases


def pairs_of(case: Case) -> set[tuple]:
    return set(itertools.combinations(enumerate(case), 2))


def chosen(cases: Sequence[Case]) -> list[Case]:
    """Return all cases with --full, and otherwise a few that have all their pairs of values."""
    if support.options.full:
        return list(cases)
    pairs = {case: pairs_of(case) for case in random.Random(SEED).sample(cases, len(cases))}
    missing = set().union(*pairs.values())
    sample = []
    while missing:
        best = max(pairs, key=lambda case: len(pairs[case] & missing))
        sample.append(best)
        missing -= pairs[best]
    return sample


# ---- one training ----


class Weights(nn.Module):
    """Its gradient is its input. As in a real model, weights of 1 lie beside small ones."""

    def __init__(self, dtype: str) -> None:
        super().__init__()
        generator = torch.Generator().manual_seed(SEED)
        values = [0.02 * torch.randn(shape, generator=generator) for shape in SHAPES]
        values[1].fill_(1)
        self.weights = nn.ParameterList(nn.Parameter(v.to(getattr(torch, dtype))) for v in values)

    def flat(self) -> Tensor:
        return torch.cat([weight.float().flatten() for weight in self.weights])

    def forward(self, gradient: Tensor) -> Tensor:
        return self.flat() @ gradient


def replay_meetings(case: Case) -> None:
    """Real workers can only repeat the meetings of a simulated asynchronous run."""
    os.environ.pop("CHORALE_MEETINGS", None)
    if case.method != ASYNCHRONOUS:
        return
    sizes = [torch.Size(shape).numel() for shape in SHAPES]
    clock = {"workers": WORKERS, "steps": STEPS, "platform": PLATFORM, "pass_seconds": PASS_SECONDS}
    wire = os.environ.get("CHORALE_WIRE")
    with _turns.Loop(None, sizes, method=case.method, wire=wire, **clock) as loop:
        path = Path(os.environ["FOLDER"], f"meetings-{dist.get_rank()}")
        path.write_text(loop.facts.meetings)
    os.environ["CHORALE_MEETINGS"] = str(path)


def with_ddp(weights: Weights) -> DDP:
    gloo_lacks_type = (
        torch.__version__.startswith("1.") and weights.weights[0].dtype == torch.bfloat16
    )
    return DDP(
        weights, process_group=dist.new_group(backend="chorale") if gloo_lacks_type else None
    )


def prepare(case: Case, rate: float = 0) -> tuple[Weights, nn.Module, Method]:
    """Return the weights, the model to call, and the optimizer."""
    replay_meetings(case)
    weights = Weights(case.dtype)
    model = with_ddp(weights) if case.method in WITH_DDP else weights
    rule = torch.optim.SGD(weights.parameters(), lr=rate, momentum=0.5)
    return weights, model, Method(model, rule, case.method, carrier=case.carrier, steps=STEPS)


def distance(weights: Weights, start: Tensor) -> float:
    """A NaN counts as infinitely far."""
    return (weights.flat() - start).abs().nan_to_num(torch.inf).max().item()


def steps(weights: Weights, model: nn.Module, optimizer: Any, scale: float = 1) -> list[float]:
    """Return the distance from the start after each step."""
    start = weights.flat().detach()
    generator = torch.Generator().manual_seed(SEED + dist.get_rank())
    moves = []
    for _ in range(STEPS):
        optimizer.zero_grad()
        model(scale * torch.randn(len(start), generator=generator)).backward()
        optimizer.step()
        moves.append(distance(weights, start))
    return moves


def train(weights: Weights, model: nn.Module, optimizer: Method, scale: float = 1) -> float:
    """Return the farthest that a weight has been from its start."""
    start = weights.flat().detach()
    moves = steps(weights, model, optimizer, scale)
    optimizer.finish()
    return max(*moves, distance(weights, start))


def variables(wire: str) -> dict[str, str]:
    return {} if wire == "default" else {"CHORALE_WIRE": wire}


# ---- the reported bytes ----


class Report(Recorder):
    """Collects from a real worker the events of which chorale.simulate makes its CSV file."""

    def __init__(self) -> None:
        super().__init__()
        self.restart()

    def restart(self) -> None:
        self.run = Run(WORKERS)

    def opened(self, training: int, opening: Opening, trained: list[Any], model: Any) -> None:
        self.run.add(0, "opened", training, opening, {}, "cpu")

    def routed(self, training: int, routes: list[Route]) -> None:
        self.run.add(0, "routed", training, routes)

    def call(self, call: Call) -> None:
        if call.compressed:  # Any other is a small call of DDP's own, on the backend "chorale".
            self.run.add(0, "call", self.run.steps, call)

    def bytes_of_all_workers(self) -> int:
        """This is the last value of the column bytes_per_worker, times the workers."""
        self.run.steps = STEPS
        self.run.first.steps = list(range(1, STEPS + 1))
        if "CHORALE_MEETINGS" in os.environ:
            self.run.first.meetings = Path(os.environ["CHORALE_MEETINGS"]).read_text()
        timing = _times.Timing(PASS_SECONDS, ready=None, inject=None, seed=1)
        return round(WORKERS * _times.totals(self.run, PLATFORM, timing)[-1].sent)


# ---- the true bytes ----


class Meter:
    """Counts what this worker passes to libchorale's transport and to torch's backend.

    test_wire_report.py ties the library's count to the sockets.
    """

    def __init__(self) -> None:
        self._groups: list[chorale.Group] = []
        self._to_torch: list[float] = []  # Background threads append to it.
        self._left_out = {"chorale": 0.0, "torch": 0.0}
        self._roll_calls: list[concurrent.futures.Future] = []
        self.types: set[torch.dtype] = set()  # of the messages that torch has sent
        self._after(chorale, "open", lambda group, *_: self._groups.append(group))
        # The group of the common model closes with its training, and carries no exchange.
        self._after(Groups, "separate", lambda group, *_: self._groups.remove(group))
        self._after(dist, "batch_isend_irecv", self._count_batch)
        self._after(dist, "all_reduce", self._count_allreduce)
        self._after(RollCall, "_start", self._count_roll_call)
        # The reported bytes are those of the steps. They leave out the first copy of the method's
        # vectors, and the exact mean with which Method.finish() ends.
        self._leave_out(Exchanges, "broadcast")
        self._leave_out(Builtin, "average")
        self._leave_out(Plugin, "average")
        self._leave_out(CommonModel, "average_followers")
        self._leave_out(AverageModel, "_mean")  # The summary counts the averages for reads apart.
        # The summary's last comparisons send more if the workers differ.
        self._leave_out(_last_facts, "compare_buffers")
        self._leave_out(_last_facts, "compare_passes")

    def sent(self) -> dict[str, float]:
        """Return the bytes so far, by carrier."""
        while self._roll_calls:  # Their bytes are left out already, so they must have been sent.
            self._roll_calls.pop().result()
        by_library = sum(_traffic.totals(group).bytes_sent for group in self._groups)
        totals = {"chorale": by_library, "torch": sum(self._to_torch)}
        return {name: total - self._left_out[name] for name, total in totals.items()}

    def since(self, before: dict[str, float]) -> dict[str, float]:
        return {name: total - before[name] for name, total in self.sent().items()}

    def _count_batch(self, _: Any, batch: list[Any]) -> None:
        for transfer in batch:
            if transfer.op is dist.isend:
                self._count(transfer.tensor, times=1)

    def _count_allreduce(self, _: Any, tensor: Tensor) -> None:
        if tensor.numel() > 1:  # One element only opens a new process group.
            self._count(tensor, times=2 * (WORKERS - 1) / WORKERS)  # No allreduce sends less.

    def _count_roll_call(self, call: Any, *_: Any) -> None:
        self._roll_calls.append(call.future)
        self._left_out["chorale"] += ROLL_CALL_BYTES

    def _count(self, tensor: Tensor, times: float) -> None:
        self._to_torch.append(times * tensor.numel() * tensor.element_size())
        self.types.add(tensor.dtype)

    def _after(self, owner: Any, name: str, observe: Callable[..., None]) -> None:
        original = getattr(owner, name)

        def observed(*arguments: Any, **named: Any) -> Any:
            result = original(*arguments, **named)
            observe(result, *arguments)
            return result

        setattr(owner, name, observed)

    def _leave_out(self, owner: Any, name: str) -> None:
        original = getattr(owner, name)

        def uncounted(*arguments: Any) -> Any:
            before, types = self.sent(), set(self.types)
            result = original(*arguments)
            for carrier, added in self.since(before).items():
                self._left_out[carrier] += added
            self.types = types
            return result

        setattr(owner, name, uncounted)


class Outcome(NamedTuple):
    """What one worker has seen of one case."""

    moved: float
    sent: dict[str, float]  # by carrier
    types: set[str]  # of the messages that torch has sent
    reported_bytes: int  # of all workers
    routes: list[Route]


def run_cases(cases: list[Case], rank: int, size: int) -> list[Outcome]:
    """The cases have one wire format, so they share a session and its groups."""
    init("gloo")
    meter = Meter()
    report = Report()
    _session.start(Settings(), report)
    outcomes = []
    for case in cases:
        os.write(2, f"rank {rank} begins {case}\n".encode())
        training = prepare(case)
        report.restart()
        before = meter.sent()
        meter.types.clear()
        moved = train(*training)
        types = {TYPE_NAMES[dtype] for dtype in meter.types}
        reported = report.bytes_of_all_workers()
        outcomes.append(
            Outcome(moved, meter.since(before), types, reported, report.run.first.routes)
        )
    return outcomes


def as_script(case: Case, rank: int, size: int) -> float:
    init("gloo")
    return train(*prepare(case))


# ---- what must hold ----


def expected_wire(case: Case) -> str:
    if case.method in WITH_DDP and case.wire in EXACT:
        return TYPE_NAMES[getattr(torch, case.dtype)]
    if case.wire == "default":
        return OWN_FORMATS.get(case.method.partition(":")[0], "f32")
    return case.wire


def expected_carrier(case: Case) -> str:
    torch_can_send = expected_wire(case) in HALF and case.method != ASYNCHRONOUS
    return case.carrier if torch_can_send else "chorale"


def is_left_to_ddp(case: Case) -> bool:
    """DDP's C++ code then calls the backend, where neither chorale nor the Meter sees it."""
    return (case.method, case.wire, case.carrier) == (DDP_RING, "default", "torch")


def of_all_workers(outcomes: Sequence[Outcome], carrier: str) -> int:
    return round(sum(outcome.sent[carrier] for outcome in outcomes))


def overflow(case: Case, rank: int, size: int) -> None:
    """The gradients and the changes of the weights are finite, but far too large for f16."""
    init("gloo")
    try:
        train(*prepare(case, rate=1), scale=1e6)
    except chorale.Error as error:  # The next exchange finds the infinite values.
        if "is not finite" not in str(error):
            raise


class Matrix(unittest.TestCase):
    def expect_true_report(self, case: Case, outcomes: Sequence[Outcome]) -> None:
        wire, carrier = expected_wire(case), expected_carrier(case)
        routes = outcomes[0].routes
        named = {(route.carrier, str(route.wire).partition(":")[0]) for route in routes}
        self.assertEqual(named, {(carrier, wire)})

        reported = outcomes[0].reported_bytes
        by_library = of_all_workers(outcomes, "chorale")
        by_torch = of_all_workers(outcomes, "torch")
        types = set().union(*(outcome.types for outcome in outcomes))
        if is_left_to_ddp(case):
            self.assertEqual((reported, by_torch), (0, 0))
            control = by_library
        elif carrier == "torch":
            self.assertEqual((by_torch, types), (reported, {wire}))
            control = by_library
        else:
            self.assertEqual(by_torch, 0)
            control = by_library - reported
        self.assertIn(control, range(CONTROL_BYTES + 1))
        if not is_left_to_ddp(case):
            self.assertGreater(reported, WORKERS * STEPS * CONTROL_BYTES)

    def test_the_table_has_the_whole_catalogue(self) -> None:
        listed = {method.partition(":")[0] for method in ACCEPTED_BY_0_5_0}
        self.assertLessEqual(set(_turns.names("method")), listed)

    def test_each_combination_runs_rests_and_sends_the_reported_bytes(self) -> None:
        sample = chosen(accepted_cases())
        for wire in WIRES:
            cases = [case for case in sample if case.wire == wire]
            job = Job(WORKERS, functools.partial(run_cases, cases), **variables(wire))
            self.assertNotRegex(job.output, "overflowed: |does not apply|only between nodes")
            for case, *outcomes in zip(cases, *job.results):
                with self.subTest(**case._asdict()):
                    self.assertLessEqual(max(each.moved for each in outcomes), FLOAT32_ROUNDING)
                    self.expect_true_report(case, outcomes)

    def test_the_reported_bytes_are_those_of_the_csv_file(self) -> None:
        for case in (
            Case(DDP_ONE_SHOT, "sign", "float16", "chorale"),
            Case("local:period=2,late=1,inner=all-pairs", "int8", "bfloat16", "chorale"),
        ):
            job = Job(WORKERS, functools.partial(run_cases, [case]), **variables(case.wire))
            run = simulated(
                WORKERS, functools.partial(as_script, case), case.method, f"--wire={case.wire}"
            )
            in_file = WORKERS * run.column("bytes_per_worker")[STEPS]
            self.assertEqual(round(in_file), job.results[0][0].reported_bytes)

    def test_an_overflow_is_reported(self) -> None:
        """A gradient of a float16 model would be infinite before it is sent."""
        cases = [
            case for case in accepted_cases() if case.wire == "f16" and case.dtype != "float16"
        ]
        if not support.options.full:
            cases = random.Random(SEED).sample(cases, OVERFLOWS)
        for case in cases:
            with self.subTest(**case._asdict()):
                job = Job(
                    WORKERS,
                    functools.partial(overflow, case),
                    **variables(case.wire),
                    CHORALE_ALLOW="wire-range,not-finite",
                )
                self.assertRegex(job.output, r"the wire format f16 overflowed: [1-9]")

    def test_a_16_bit_ring_runs_without_a_format_that_it_cannot_use(self) -> None:
        """0.5.0 ran such a bucket if `auto` chose the ring."""

        def script(rank: int, size: int) -> float:
            init("gloo")
            weights = Weights("float16")
            model = DDP(weights)
            rule = torch.optim.SGD(weights.parameters(), lr=1)
            return max(steps(weights, model, rule))

        run = launched(WORKERS, script, DDP_RING, "--wire=sign")
        self.assertEqual(run.results, launched(WORKERS, script, DDP_RING, "--wire=f32").results)
        (warning,) = re.findall("warning: wire=sign .*", run.output)
        self.assertRegex(warning, "f16 gradients under ring, .*partial sums.*one-shot or all-pairs")
        self.assertIn(", wire=f16, ", run.output)
