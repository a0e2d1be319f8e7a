"""The wire format int8 does not round a method's weights, and runs of 0.5.0 keep their rounding."""

from __future__ import annotations

import copy
import runpy
import unittest
from pathlib import Path

import torch
from torch import nn

from chorale.torch import Method
from tests.python.support import Job, init

RELEASED = Path(__file__).resolve().parents[1] / "stored"
METHODS = ["local:inner=one-shot", "gossip", "gossip:order=overlapped", "sgp:order=overlapped"]
CARRIERS = ["chorale", "torch"]
WIDTH = 24
STEPS = 160


def network() -> nn.Sequential:
    """The norm's scales of 1 share a segment with weights of about 0.02."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, WIDTH, bias=False))
    nn.init.normal_(model[1].weight, std=0.02)
    return model


def fine_tune(rank: int, spec: str, carrier: str) -> float:
    """Return this worker's last loss, divided by the first."""
    model = network()
    teacher = model[1].weight.detach() + 0.002 * torch.randn(WIDTH, WIDTH)
    held_out = torch.randn(500, WIDTH)

    def loss(inputs: torch.Tensor) -> torch.Tensor:
        targets = nn.functional.layer_norm(inputs, [WIDTH]) @ teacher.T
        return (model(inputs) - targets).square().mean()

    first = loss(held_out).item()
    inner = torch.optim.AdamW(model.parameters(), lr=5e-5, weight_decay=0)
    optimizer = Method(model, inner, spec, carrier=carrier)
    torch.manual_seed(1 + rank)
    for _ in range(STEPS):
        optimizer.zero_grad()
        loss(torch.randn(64, WIDTH)).backward()
        optimizer.step()
    last = loss(held_out).item()  # finish() would average the models.
    optimizer.finish()
    return last / first


def final_losses(wire: str, carrier: str) -> dict[tuple[str, int], float]:
    """Return the result of fine_tune() for each method and rank."""

    def work(rank: int, _: int) -> dict[tuple[str, int], float]:
        init("gloo")
        return {(spec, rank): fine_tune(rank, spec, carrier) for spec in METHODS}

    results = Job(3, work, CHORALE_WIRE=wire, CHORALE_OWN_MODEL="1").results
    return {run: loss for losses in results for run, loss in losses.items()}


def largest_move(spec: str, carrier: str) -> float:
    """Train at a learning rate of 0."""
    model = network()
    start = nn.utils.parameters_to_vector(model.parameters()).detach()
    inner = torch.optim.SGD(model.parameters(), lr=0)
    optimizer = Method(model, inner, spec, carrier=carrier)
    for _ in range(9):
        optimizer.zero_grad()
        sum(parameter.sum() for parameter in model.parameters()).backward()
        optimizer.step()
    optimizer.finish()
    return (nn.utils.parameters_to_vector(model.parameters()) - start).abs().max().item()


class Int8Weights(unittest.TestCase):
    def test_a_fine_tuning_in_int8_ends_as_in_f32(self) -> None:
        exact = final_losses("f32", "chorale")
        rounded = final_losses("int8:weights=rounded", "chorale")
        spared = final_losses("int8", "chorale")
        self.assertEqual(final_losses("int8", "torch"), spared)
        for run, loss in spared.items():
            self.assertLess(exact[run], 0.01, run)
            self.assertGreater(rounded[run], 1, run)
            self.assertLess(loss, exact[run] + 0.001, run)

    def test_equal_models_rest_in_int8(self) -> None:
        def work(*_: int) -> list[float]:
            init("gloo")
            return [largest_move(spec, carrier) for spec in METHODS for carrier in CARRIERS]

        for moves in Job(3, work, CHORALE_WIRE="int8", CHORALE_ALLOW="equal-batches").results:
            self.assertLess(max(moves), 1e-6, moves)

    def test_a_run_of_0_5_0_in_int8_keeps_its_rounding(self) -> None:
        self.assertIn("continues with wire=int8:weights=rounded", self.resume("0.5.0"))

    def test_a_run_of_0_6_0_in_int8_stays_unrounded(self) -> None:
        self.assertNotIn("weights=rounded", self.resume("0.6.0"))

    def resume(self, release: str) -> str:
        """Expect the release's final weights, and return what the job has printed."""
        folder = RELEASED / release / "torch-int8"

        def work(rank: int, _: int) -> float:
            script = runpy.run_path(str(RELEASED / "torch_script.py"))
            state = torch.load(folder / f"optimizer-{rank}.pt")["optimizer"]
            # The second resume starts from a state of this version.
            for first, end in (script["SAVED"], 10), (10, script["STEPS"]):
                model, optimizer = script["build"]()
                optimizer.load_state_dict(state)
                script["train"](model, optimizer, first, end)
                optimizer.finish()
                state = copy.deepcopy(optimizer.state_dict())
            return model.weight.item()

        spec = "gossip:graph=[ring:over=workers],period=5,inner=one-shot"
        job = Job(3, work, CHORALE_METHOD=spec, CHORALE_WIRE="int8")
        finals = [torch.load(folder / f"optimizer-{rank}.pt")["final"] for rank in range(3)]
        self.assertEqual(job.results, finals)
        return job.output
