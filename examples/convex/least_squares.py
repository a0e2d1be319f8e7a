#!/usr/bin/env python3
"""Compares methods on a least-squares problem whose workers have different data.

    PYTHONPATH=python python3 examples/convex/least_squares.py [METHOD...]

For a problem of your own, copy this file and change gradient() and the optimum.
"""

import itertools
import sys
from typing import Any, List

import numpy

import chorale.convex

WORKERS = 12
DIMENSIONS = 10
EXAMPLES = 30  # per worker
RATE = 0.05
METHODS = ["synchronous", "gossip:graph=ring", "d2", "gradient-tracking:graph=ring", "relay-sum"]
SHOWN_STEPS = (10, 30, 100, 300)

# Each worker's data has an exact solution of its own. `optimum` is the best fit to all the data.
random = numpy.random.RandomState(1)
features = random.standard_normal((WORKERS, EXAMPLES, DIMENSIONS))
own_solutions = 1 + random.standard_normal((WORKERS, DIMENSIONS))
targets = numpy.einsum("wed,wd->we", features, own_solutions)
optimum = numpy.linalg.lstsq(features.reshape(-1, DIMENSIONS), targets.ravel(), rcond=None)[0]


def gradient(rank: int, x: Any) -> Any:
    """Return the gradient of this worker's loss at the model x."""
    residuals = features[rank] @ x - targets[rank]
    return features[rank].T @ residuals / EXAMPLES


def distances_by_step(method: str) -> List[float]:
    """Return the workers' mean squared distance from the optimum after each step."""
    run = chorale.convex.iterates(method, WORKERS, numpy.zeros(DIMENSIONS), gradient, RATE)
    distances = []
    for models in itertools.islice(run, max(SHOWN_STEPS)):
        squared = ((models - optimum) ** 2).sum(axis=1)
        distances.append(squared.mean())
    return distances


print(f"{'mean squared distance after step':34}", *(f"{step:8}" for step in SHOWN_STEPS))
for method in sys.argv[1:] or METHODS:
    distances = distances_by_step(method)
    print(f"{method:34}", *(f"{distances[step - 1]:8.1e}" for step in SHOWN_STEPS))
