"""The problems of the papers in docs/published.md, and the numbers that chorale is compared with.

That page gives the source of each number. This module needs NumPy.
"""

from __future__ import annotations

import itertools
import json
import math
import sys
from typing import Any, Iterator

import numpy

from chorale.convex import iterates

# ---- Vogels et al. 2021, figure 2 ----

RELAY_WORKERS = 6, 12, 24, 48, 96
# For each method and heterogeneity: the steps and the learning rates that the authors' notebook prints for seed 0.
RELAY = {
    ("synchronous", 0.01): ((9, 7, 7, 6, 6), (0.78125,) * 5),
    ("synchronous", 1): ((9, 7, 7, 6, 6), (0.78125,) * 5),
    ("relay-sum:missing=initial", 0.01): (
        (23, 38, 69, 127, 238),
        (0.78125, 0.83984375, 0.8984375, 0.83984375, 0.869140625),
    ),
    ("relay-sum:missing=initial", 1): (
        (23, 38, 69, 127, 238),
        (0.78125, 0.83984375, 0.8984375, 0.83984375, 0.869140625),
    ),
    ("d2:gamma=1,graph=ring", 0.01): (
        (19, 46, 56, 207, 195),
        (0.56640625, 0.18798828125, 0.1953125, 0.0481414794921875, 0.048828125),
    ),
    ("d2:gamma=1,graph=ring", 1): (
        (19, 46, 57, 146, 195),
        (0.56640625, 0.18798828125, 0.1953125, 0.15625, 0.048828125),
    ),
    ("gradient-tracking:graph=ring", 0.01): (
        (51, 211, 558),
        (0.3125, 0.048828125, 0.01861572265625),
    ),
    ("gradient-tracking:graph=ring", 1): ((51, 211, 575), (0.3125, 0.048828125, 0.01953125)),
}
TESTED_STEPS = frozenset(numpy.geomspace(1, 20000, 1000).round().astype(int).tolist())


class TorchNormals:
    """The float64 numbers of torch.randn() on a CPU after torch.manual_seed(seed). Sizes below 16 must be even."""

    def __init__(self, seed: int) -> None:
        self.twister = numpy.random.RandomState(seed)

    def uniform(self, count: int) -> Any:
        high, low = self.twister.randint(0, 1 << 32, (count, 2), dtype=numpy.uint64).T
        return (high % (1 << 21) * 2.0**32 + low) / 2.0**53

    @staticmethod
    def box_muller(radii: Any, angles: Any) -> Any:
        points = numpy.sqrt(-2 * numpy.log1p(-radii)) * numpy.exp(2j * math.pi * angles)
        return numpy.stack([points.real, points.imag], axis=1).ravel()

    def blocks(self, uniform: Any) -> Any:
        return self.box_muller(*uniform.reshape(-1, 2, 8).swapaxes(0, 1))

    def draw(self, *shape: int) -> Any:
        count = math.prod(shape)
        values = self.uniform(count)
        if count < 16:
            return self.box_muller(values[1::2], values[::2]).reshape(shape)
        values[: count - count % 16] = self.blocks(values[: count - count % 16])
        if count % 16:
            values[-16:] = self.blocks(self.uniform(16))
        return values.reshape(shape)


class Quadratics:
    """Worker i has the loss |A_i x - b_i|^2 in 10 dimensions, and uses half of its gradient."""

    def __init__(self, workers: int, heterogeneity: float) -> None:
        normals = TorchNormals(0)
        left, _, right = numpy.linalg.svd(normals.draw(workers, 10, 10))
        matrices = left * numpy.linspace(0.5, 1, 10) @ right
        self.hessians = matrices.swapaxes(1, 2) @ matrices
        pulls = numpy.einsum("ijk,ik->ij", self.hessians, normals.draw(workers, 10))
        pulls -= self.hessians @ numpy.linalg.solve(self.hessians.sum(0), pulls.sum(0))
        self.pulls = pulls * math.sqrt(
            heterogeneity * workers / (pulls**2).sum()
        )  # the negative gradients at the optimum
        direction = normals.draw(10)
        self.optimum = 100 * direction / numpy.linalg.norm(direction)

    def gradient(self, rank: int, x: Any) -> Any:
        return self.hessians[rank] @ (x - self.optimum) - self.pulls[rank]

    def steps(self, run: Iterator[Any]) -> int:
        """Return the first tested step at which the loss of the mean model is within 1e-6 of the optimum, or 0."""
        hessian = self.hessians.mean(0)
        for step, models in zip(range(1, max(TESTED_STEPS) + 1), run):
            error = models.mean(0, dtype=float) - self.optimum
            if step in TESTED_STEPS and error @ hessian @ error < 1e-6:
                return step
        return 0


def relay_steps(spec: str, workers: int, heterogeneity: float, printed_rate: float) -> int:
    """The authors' tuner halves a successful rate before it stores it."""
    problem = Quadratics(workers, heterogeneity)
    return problem.steps(
        iterates(spec, workers, numpy.zeros(10), problem.gradient, 2 * printed_rate)
    )


# ---- Vogels et al. 2022 ----

NOISY_WORKERS, NOISY_DIMENSIONS = 32, 48
EIGENVALUES = {
    "ring": [(1 + 2 * math.cos(2 * math.pi * k / NOISY_WORKERS)) / 3 for k in range(NOISY_WORKERS)],
    "hypercube": [1 - bin(k).count("1") / 3 for k in range(NOISY_WORKERS)],
    "complete": [float(k == 0) for k in range(NOISY_WORKERS)],
}


def predicted_shrinking(graph: str, rate: float) -> float:
    """Solve the paper's equation for r by bisection."""
    squares, kept, low, high = (
        numpy.square(EIGENVALUES[graph]),
        (1 - rate) ** 2,
        0.0,
        rate * (2 - rate),
    )
    for _ in range(40):
        r = (low + high) / 2
        decay = kept / (1 - r)
        neighbours = 1 / (1 - decay) / numpy.mean(squares / (1 - decay * squares))
        low, high = (
            (r, high) if r < 1 - kept - (NOISY_DIMENSIONS + 1) * rate**2 / neighbours else (low, r)
        )
    return low


def measured_shrinking(graph: str, rate: float, seed: int) -> float:
    """Return the mean share by which steps 51 to 250 reduce the sum of the squared models."""
    random = numpy.random.RandomState(seed)

    def gradient(_rank: int, x: Any) -> Any:
        sample = random.standard_normal(NOISY_DIMENSIONS)
        return sample * (sample @ x)

    run = iterates(
        f"gossip:graph={graph}", NOISY_WORKERS, numpy.ones(NOISY_DIMENSIONS), gradient, rate
    )
    sums = numpy.array(
        [numpy.square(models, dtype=float).sum() for models in itertools.islice(run, 49, 250)]
    )
    return float(1 - numpy.mean(sums[1:] / sums[:-1]))


# ---- Koloskova et al. 2019 ----

# For the coordinates that top-k keeps of 50, and gamma: the loss that the authors' update reaches in float64.
CHOCO = {(25, 0.5): 0.594273827, (5, 0.2): 0.594579060, (1, 0.04): 0.595856680}


def choco_loss(spec: str, kept: int) -> float:
    """Train a logistic regression for 100 steps. Each of 9 workers draws from 100 examples, which are sorted by label."""
    random = numpy.random.RandomState(0)
    features = random.standard_normal((900, 50)) / math.sqrt(50)
    labels = numpy.sign(features @ random.standard_normal(50) + 0.5 * random.standard_normal(900))
    signed = (labels[:, None] * features)[numpy.argsort(labels, kind="stable")]
    random = numpy.random.RandomState(1)

    def gradient(rank: int, x: Any) -> Any:
        example = signed[100 * rank + random.randint(100)]
        return x / 900 - example / (1 + math.exp(example @ x))

    run = iterates(spec, 9, numpy.zeros(50), gradient, 0.5, wire=f"top-k:ratio={kept / 50}")
    mean = next(itertools.islice(run, 99, None)).mean(0, dtype=float)
    return float(numpy.logaddexp(0, -signed @ mean).mean() + mean @ mean / 1800)


# ---- rows ----


def relay_rows(most_workers: int) -> Iterator[dict[str, Any]]:
    for (spec, heterogeneity), published in RELAY.items():
        for workers, steps, rate in zip(RELAY_WORKERS, *published):
            if workers <= most_workers:
                yield {
                    "spec": spec,
                    "workers": workers,
                    "setting": heterogeneity,
                    "theirs": steps,
                    "ours": relay_steps(spec, workers, heterogeneity, rate),
                }


def shrinking_rows(seeds: int) -> Iterator[dict[str, Any]]:
    for rate, graph, seed in itertools.product((0.05, 0.1), EIGENVALUES, range(1, seeds + 1)):
        yield {
            "spec": graph,
            "workers": NOISY_WORKERS,
            "setting": rate,
            "seed": seed,
            "theirs": round(predicted_shrinking(graph, rate), 5),
            "ours": round(measured_shrinking(graph, rate, seed), 5),
        }


def choco_rows() -> Iterator[dict[str, Any]]:
    for ((kept, gamma), loss), order in itertools.product(CHOCO.items(), (",order=overlapped", "")):
        spec = f"choco:gamma={gamma}{order}"
        yield {
            "spec": spec,
            "workers": 9,
            "setting": kept,
            "theirs": loss,
            "ours": round(choco_loss(spec, kept), 9),
        }


if (
    __name__ == "__main__"
):  # experiments/published.py runs this module with an interpreter that has NumPy.
    MAKERS: dict[str, Any] = {
        "relay-sum": relay_rows,
        "beyond-gap": shrinking_rows,
        "choco": choco_rows,
    }
    print(json.dumps(list(MAKERS[sys.argv[1]](*map(int, sys.argv[2:])))))
