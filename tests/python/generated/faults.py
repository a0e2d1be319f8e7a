"""Compares a script's results with the oracle's, and checks the invariants.

Results are indexed by run, worker, section (such as "parameters") and the tensor's name.
"""

import math
from typing import NamedTuple

import torch

# The largest root mean square of a tensor's error. Training moves a weight by about 0.05.
_ROUNDING = 3e-6
_ROUNDING_OF_HALF = 1e-3
_ERROR_OF_WIRE = {"f32": 0.0, "f16": 1e-3, "bf16": 4e-3, "int8": 1.5e-2}
_NOISE_MARGIN = 10

RESUME_DIFFERS = "resume differs"
IDLE_DIFFERS = "parameter without gradient differs"


class Fault(NamedTuple):
    kind: str
    detail: str = ""


class Expected(NamedTuple):
    """What the oracle has found. A script that deadlocks there has no results."""

    results: dict
    rates_differ: bool = False
    with_gradient: frozenset = frozenset()
    deadlocks: bool = False
    summary: dict = {}  # the facts of worker 0 in the whole run


def _distance(one, other):
    difference = torch.as_tensor(one).double() - torch.as_tensor(other).double()
    distance = difference.square().mean().sqrt().item()
    return distance if math.isfinite(distance) else math.inf


def _largest_distance(workers, others, section, names=None):
    """Return the distance, and the name of its tensor."""
    distances = [
        (_distance(values, other[section][name]), name)
        for worker, other in zip(workers, others)
        for name, values in worker[section].items()
        if names is None or name in names
    ]
    return max(distances, default=(0.0, ""))


def _compare(kind, workers, others, section, tolerance, names=None):
    distance, name = _largest_distance(workers, others, section, names)
    if distance > tolerance:
        yield Fault(kind, f"{name} is off by {distance:.2g}, and may be by {tolerance:.2g}")


def _rounding(case):
    return _ROUNDING_OF_HALF if case.has("master_weights", "master_copies") else _ROUNDING


def noise_of(case):
    """Return about the relative rounding error of one exchange."""
    of_type = 2e-4 if case.has("master_weights", "master_copies") else 2e-7
    return max(of_type, {"f16": 2e-4, "bf16": 1e-3, "int8": 3e-3}.get(case.wire, 0))


def slack(expected, perturbed):
    """Return the tolerance for a script that magnifies rounding errors as these two runs show."""
    distances = [
        _largest_distance(workers, perturbed.results[run], "parameters")[0]
        for run, workers in expected.results.items()
        if run in perturbed.results
    ]
    return _NOISE_MARGIN * max(distances, default=0.0)


def _tolerance(case, least):
    any_finite_value = 1e30
    of_wire = _ERROR_OF_WIRE.get(case.wire, any_finite_value)
    return max(_rounding(case) + of_wire, least)


def _check_idle_parameters(workers, expected):
    right = expected.results["whole"]
    of_net = {name for name in right[0]["parameters"] if name.startswith("net.")}
    idle = of_net - expected.with_gradient
    yield from _compare(IDLE_DIFFERS, workers, right, "parameters", _ROUNDING, idle)


def _check_equality(case, workers, right):
    """What the oracle's workers have in common must have the same bits on all workers."""
    ends_with_gossip = case.method == "gossip" and case.has("no_final_average")
    if ends_with_gossip:
        return
    for section in ("parameters", "buffers"):
        common = {
            name
            for name, values in right[0][section].items()
            if all(other[section][name] == values for other in right)
        }
        if case.has_local_models:
            common = {name for name in common if not name.startswith("average.")}
        first = [workers[0]] * len(workers)
        yield from _compare(f"workers' {section} differ", workers, first, section, 0, common)


def _check_ledger(case, workers):
    def mean_of(section):
        means = {
            name: torch.tensor([worker[section][name] for worker in workers]).mean(0)
            for name in workers[0][section]
        }
        return [{"sums": means}]

    kind = "gradients do not add up"
    yield from _compare(kind, mean_of("received"), mean_of("computed"), "sums", _rounding(case))


def _check_resume(case, results, expected, tolerance):
    right = expected.results
    # DDP orders its first buckets differently, so a ring adds and rounds in another order.
    order_matters = case.workers > 2 or case.wire != "f32"
    rounds_anew = case.method == "synchronous" and case.has_ddp and order_matters
    loses_residuals = case.has("resume_from_rank_0") and case.wire != "f32"
    script_is_exact = _largest_distance(right["resumed"], right["whole"], "parameters")[0] == 0
    is_exact = script_is_exact and not loses_residuals and case.route != "sites"
    if is_exact and (case.has_error_feedback or not rounds_anew):
        yield from _compare(RESUME_DIFFERS, results["resumed"], results["whole"], "parameters", 0)
    for section in ("parameters", "buffers"):
        yield from _compare(
            RESUME_DIFFERS, results["resumed"], right["resumed"], section, tolerance
        )


def find(case, results, expected, least_tolerance=0.0):
    """Yield the faults, the most specific first."""
    workers = results["whole"]
    right = expected.results["whole"]
    tolerance = _tolerance(case, least_tolerance)
    yield from _check_idle_parameters(workers, expected)
    yield from _check_equality(case, workers, right)
    if "other-skipped-batch" in results:
        others = results["other-skipped-batch"]
        yield from _compare("skipped batch is applied", workers, others, "parameters", 0)
    if case.has_ledger:
        yield from _check_ledger(case, workers)
    for section in ("parameters", "buffers", "outputs"):
        yield from _compare(f"wrong {section}", workers, right, section, tolerance)
    if "resumed" in results:
        yield from _check_resume(case, results, expected, tolerance)
