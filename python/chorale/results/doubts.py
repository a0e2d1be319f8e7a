"""Says how fast an uncertain run could really be, so that it withholds only a win within its reach.

A run's interval covers chance, but no disturbance that slowed all its steps. The row's fields show
the kind of doubt, and each kind allows another gain:

    a wide interval         none: the interval holds
    a busy machine          the time that the workers waited for cores, and the use of shared cores
    waiting for images      the time of that wait
    the processors' limit   any
    a shared GPU            any
    the host's overhead     any
    a slow path             any
    anything else           any

Whatever the doubt, a run between emulated hosts cannot beat their links.
"""

from __future__ import annotations

import math
import re

from chorale.results.cells import Cell

# The sweep doubts a run beyond these two limits (python/chorale/sweep/run/turns.py).
WIDE_INTERVAL = 0.10  # relative to the efficiency
QUIET_CORES = 0.10  # used by other programs and by the hypervisor
# A program on a core's other hyperthread can halve a worker's speed, without making it wait.
SHARED_CORE_SLOWDOWN = 2.0
LINK_BURST = 1.25  # A token bucket lets a short run exceed its rate, by no more than this factor.
RATE = re.compile(r"([0-9]+(?:\.[0-9]+)?)([kMGT]?)bit/s")
RATE_PREFIXES = {"": 1.0, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}


def _load(cell: Cell, column: str) -> float:
    """Return a column of the load by other programs. On a cluster these are empty."""
    return cell.number(column) if cell.row[column] else 0.0


def _is_busy(cell: Cell) -> bool:
    return _load(cell, "cores_others") + _load(cell, "cores_stolen") > QUIET_CORES


def _is_wide(cell: Cell) -> bool:
    """This judges the run's own interval, as the sweep did."""
    return cell.number("efficiency_ci95") > WIDE_INTERVAL * cell.number("efficiency")


def kind_of(cell: Cell) -> str:
    """Return the main doubt about an uncertain run: its `limited_by`, or busy, wide or other."""
    if cell.row["limited_by"]:
        return cell.row["limited_by"]
    if _is_busy(cell):
        return "busy"
    return "wide" if _is_wide(cell) else "other"


def _most_slowdown(cell: Cell) -> float:
    """Return the largest factor by which disturbances may have lengthened the step."""
    limit = cell.row["limited_by"]
    others, stolen = _load(cell, "cores_others"), _load(cell, "cores_stolen")
    is_busy = _is_busy(cell)
    is_starved = limit == "images"
    is_explained = is_starved if limit else is_busy or _is_wide(cell)
    if not is_explained:
        return math.inf
    lost_share = 0.0  # of one worker's time; nan if the row lacks it
    if is_busy:
        lost_share += min(cell.number("cores_waited"), others) + stolen
    if is_starved:
        lost_share += cell.number("image_wait_ms") / cell.step
    # At worst the workers lose their time in turn, and all wait for each.
    kept_share = 1 - cell.workers * lost_share
    if not kept_share > 0:
        return math.inf
    return (SHARED_CORE_SLOWDOWN if is_busy else 1.0) / kept_share


def _least_predicted_ms(cell: Cell) -> float:
    """Return the prediction without its expected error, or 0 if the row has none."""
    alone_ms = cell.number("efficiency") * cell.step
    exposed_ms = cell.predicted - alone_ms
    return cell.predicted - cell.prediction_error * exposed_ms if exposed_ms > 0 else 0.0


def _least_sending_ms(cell: Cell) -> float:
    """Return the time that a link needs for a worker's bytes, or 0 if some stay on its host."""
    rates = [float(value) * RATE_PREFIXES[unit] for value, unit in RATE.findall(cell.row["link"])]
    fastest = max(rates, default=0.0)
    bits = 8 * cell.number("bytes_sent_per_step")
    has_own_host = cell.row["nodes"] == f"{cell.workers}x1"
    if has_own_host and fastest > 0 and bits > 0:
        return 1e3 * bits / (LINK_BURST * fastest)
    return 0.0


def least_step_ms(cell: Cell) -> float:
    """Return the shortest step that an uncertain run could have without its disturbances."""
    low_ms = cell.step - cell.step_error
    bounds = low_ms / _most_slowdown(cell), _least_predicted_ms(cell), _least_sending_ms(cell)
    return min(low_ms, max(bounds))
