#!/usr/bin/env python3
"""Compares methods on a least-squares problem whose workers have different data. Copy it, and change gradient().

python3 experiments/convex/least_squares.py [METHOD...]
"""

import itertools
import sys
from typing import Any

import numpy

import chorale.convex

WORKERS, DIMENSIONS, EXAMPLES, RATE = 12, 10, 30, 0.05
METHODS = ["synchronous", "gossip:graph=ring", "d2", "gradient-tracking:graph=ring", "relay-sum"]
SHOWN_STEPS = 10, 30, 100, 300

random = numpy.random.RandomState(1)
features = random.standard_normal((WORKERS, EXAMPLES, DIMENSIONS))
targets = numpy.einsum("wed,wd->we", features, 1 + random.standard_normal((WORKERS, DIMENSIONS)))
optimum = numpy.linalg.lstsq(features.reshape(-1, DIMENSIONS), targets.ravel(), rcond=None)[0]


def gradient(rank: int, x: Any) -> Any:
    return features[rank].T @ (features[rank] @ x - targets[rank]) / EXAMPLES


print(f"{'mean squared distance after step':34}", *(f"{step:8}" for step in SHOWN_STEPS))
for method in sys.argv[1:] or METHODS:
    run = chorale.convex.iterates(method, WORKERS, numpy.zeros(DIMENSIONS), gradient, RATE)
    distances = [
        ((models - optimum) ** 2).sum(1).mean()
        for models in itertools.islice(run, max(SHOWN_STEPS))
    ]
    print(f"{method:34}", *(f"{distances[step - 1]:8.1e}" for step in SHOWN_STEPS))
