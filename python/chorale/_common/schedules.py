"""The fastest exact allreduce schedule and bucket size for a method, according to the simulator.

A comparison is fair only if no method is held back by its schedule. The sweep and the studies
both choose here, in three stages:

1. The method is simulated as it is. If computation hides its communication, it stays as it is.
2. A single allreduce is simulated with every exact schedule. The fastest few, and the usual ones,
   then get a simulated training step.
3. The bucket size climbs from the default for as long as the step gets faster.
"""

from __future__ import annotations

from typing import Any, Callable, Dict, List, NamedTuple, Sequence

from chorale._common import spec as specs

from .search import Point, climb

Row = Dict[str, Any]
Query = Callable[[List[str]], Any]  # returns the JSON of `chorale WORDS --json`

# The sizes of --bucket, by their position on the grid. ResNet-50 has 102 MB.
BUCKETS = {-3: "64K", -2: "256K", -1: "1M", 0: "4M", 1: "16M", 2: "64M", 3: "all"}
DEFAULT_BUCKET = BUCKETS[0]
GAIN = 0.01  # A default is replaced only by something that is faster by this share.

# These schedules always get a simulated training step. They are the best for large buckets, or
# overlap better than their time suggests.
USUAL = ("hierarchical", "ring", "recursive-halving-doubling")
FINALISTS = 3  # So many further schedules get one, chosen by the time of a single allreduce.
# `hierarchical` is tried with these schedules between the nodes.
TREES_BETWEEN_NODES = ("recursive-halving-doubling", "recursive-doubling", "double-binary-tree")
BETWEEN_NODES = (*TREES_BETWEEN_NODES, "all-pairs", "bucket")
FOR_ANY_WIRE = "all-pairs"  # Unlike all usual schedules, it accepts a format with error feedback.

# A larger allreduce takes long to simulate, and ranks the schedules alike.
MOST_SCREENED_BYTES = 4 << 20
# Beyond this, sending the whole vector to every worker never wins, and is slow to simulate.
MOST_WORKERS_ALL_TO_ALL = 16
# Beyond this, simulating the whole catalogue takes minutes. Only trees and hierarchies are tried.
MOST_WORKERS_SCREENED = 256


class Choice(NamedTuple):
    """The result of fastest(). A study stores it as a list, so the order of the fields is fixed."""

    spec: str  # canonical
    bucket: str | None  # the value of --bucket, or None if it was not to be chosen
    # The simulated step. In an asynchronous method, the workers make one on average in this time.
    step_s: float


def _name_and_keys(spec: str) -> tuple[str, set[str]]:
    """Return a typed spec's name and the keys of its options, in lower case."""
    name, options = specs.parse(spec.lower())
    return name.strip(), {key.strip() for key in options}


def _entry_named(entries: Sequence[Row], name: str) -> Row | None:
    for entry in entries:
        if name == entry["name"] or name in entry["aliases"].split():
            return entry
    return None


def _entry_and_keys(catalogue: Row, method: str) -> tuple[Row | None, set[str]]:
    """Return a method's entry in the catalogue, and the keys that it or its preset spells out."""
    name, keys = _name_and_keys(method)
    preset = _entry_named(catalogue["presets"], name)
    if preset:
        name, preset_keys = _name_and_keys(preset["spec"])
        keys |= preset_keys
    return _entry_named(catalogue["algorithms"], name), keys


def names_allreduce(catalogue: Row, method: str) -> bool:
    """True if the user has chosen the method's allreduce. `method` must be the typed text."""
    entry, keys = _entry_and_keys(catalogue, method)
    return entry is not None and (entry["kind"] == "schedule" or "inner" in keys)


def open_allreduce(catalogue: Row, method: str) -> bool:
    """True if the method runs an allreduce whose schedule the user has left open.

    `method` must be the typed text, because the canonical form omits inner=ring.
    """
    entry, keys = _entry_and_keys(catalogue, method)
    if entry is None or "inner" in keys:
        return False
    takes_schedule = any(option["key"] == "inner" for option in entry["options"])
    # Gossip runs an allreduce only with a period.
    runs_allreduce = "allreduce" in entry["traits"] or "period" in keys
    return takes_schedule and runs_allreduce


def _words_of(options: Sequence[str], *keys: str) -> list[str]:
    """Return the words of the options --KEY=VALUE and --KEY VALUE."""
    flags = [f"--{key}" for key in keys]
    found = []
    previous = ""
    for word in options:
        is_flag = word.partition("=")[0] in flags
        is_value = previous in flags
        if is_flag or is_value:
            found.append(word)
        previous = word
    return found


class _Simulation(NamedTuple):
    rows: list[Row]  # one for each spec
    without_communication: Row


def _simulate(query: Query, what: str, tried: Sequence[str], options: Sequence[str]) -> _Simulation:
    """Run `chorale sim WHAT`. The spec `none` keeps it from failing if all others are refused."""
    words = [f"--allreduce={spec}" for spec in [*tried, "none"]]
    rows = query(["sim", what, *words, *options])["rows"]
    return _Simulation(rows[:-1], rows[-1])


def _hierarchies(between_nodes: Sequence[str]) -> list[str]:
    return [specs.join("hierarchical", {"inter": name}) for name in between_nodes]


def _is_candidate(entry: Row, workers: int) -> bool:
    """True if this algorithm of the catalogue can replace a ring without changing the training."""
    traits = entry["traits"]
    if "equal-bits" not in traits or "size-dependent" in traits or "needs-file" in traits:
        return False
    is_all_to_all = "whole-inputs" in traits and "halves" not in traits
    return workers <= MOST_WORKERS_ALL_TO_ALL or not is_all_to_all


def _finalists(query: Query, options: Sequence[str], step: Row) -> list[str]:
    """Return the schedules that may be the fastest for the buckets of this simulated step."""
    workers = step["workers"]
    if workers > MOST_WORKERS_SCREENED:
        return [*USUAL, "double-binary-tree", *_hierarchies(TREES_BETWEEN_NODES)]

    algorithms = query(["list"])["algorithms"]
    candidates = [entry["name"] for entry in algorithms if _is_candidate(entry, workers)]
    candidates += _hierarchies(BETWEEN_NODES)
    bucket_bytes = step["bucket_bytes"] or step["bytes"]  # --bucket=all is reported as 0.
    size = min(bucket_bytes, step["bytes"], MOST_SCREENED_BYTES)
    network = _words_of(options, "platform", "nodes", "intra-rate", "host-overhead")
    network += _words_of(options, "wire", "segment", "window")
    words = ["-n", str(workers), f"--bytes={size}", *network]

    # Schedules with equal times are usually the same schedule here, so only the first one stays.
    by_time: dict[float, str] = {}
    for row in _simulate(query, "allreduce", candidates, words).rows:
        if not row["refused"]:
            by_time.setdefault(row["time_us"], row["allreduce"])
    quickest = [by_time[time] for time in sorted(by_time)[:FINALISTS]]
    return list(dict.fromkeys([*USUAL, *quickest]))


def _first_of_the_fastest(rows: Sequence[Row]) -> Row:
    top = max(row["images_per_s"] for row in rows)
    return next(row for row in rows if row["images_per_s"] * (1 + GAIN) >= top)


def _hides_communication(row: Row) -> bool:
    return bool(row["exposed_ms"] <= GAIN * row["step_ms"])


class _Candidates:
    """Simulates one method with several buckets.

    A step is a row of `chorale sim train`. Those that the public methods return also have the key
    `bucket`.
    """

    def __init__(self, query: Query, method: str, options: Sequence[str]) -> None:
        self.query = query
        self.method = method
        self.options = options
        self.schedule_is_open = open_allreduce(query(["list"]), method)
        self.best_by_bucket: dict[str | None, Row | None] = {}

    def best_at(self, bucket: str | None) -> Row | None:
        """Return the step with the best schedule, or None if the simulator refuses them all.

        Without a `bucket`, the options or the simulator's default decide it.
        """
        if bucket not in self.best_by_bucket:
            rows = [row for row in self._steps_at(bucket) if not row["refused"]]
            best = {**_first_of_the_fastest(rows), "bucket": bucket} if rows else None
            self.best_by_bucket[bucket] = best
        return self.best_by_bucket[bucket]

    def _steps_at(self, bucket: str | None) -> list[Row]:
        """Simulate the method as it is. Add other schedules if they could be faster."""
        words = list(self.options)
        if bucket:
            words.append(f"--bucket={bucket}")
        first = _simulate(self.query, "train", [self.method], words)
        (unchanged,) = first.rows
        if not self.schedule_is_open:
            return [unchanged]
        if not unchanged["refused"] and _hides_communication(unchanged):
            return [unchanged]
        finalists = _finalists(self.query, self.options, first.without_communication)
        tried = [
            specs.with_option(unchanged["allreduce"], "inner", f"[{name}]") for name in finalists
        ]
        steps = [unchanged, *_simulate(self.query, "train", tried, words).rows]
        if all(step["refused"] for step in steps):
            last_resort = specs.with_option(unchanged["allreduce"], "inner", FOR_ANY_WIRE)
            steps += _simulate(self.query, "train", [last_resort], words).rows
        return steps

    def best_of_all_buckets(self, default: Row) -> Row:
        """Return the step with the best bucket, or `default` if that is nearly as fast."""
        (position,), _ = climb(self._speed_at, axes=1)
        found = self.best_at(BUCKETS[position])
        return _first_of_the_fastest([default, found]) if found else default

    def _speed_at(self, point: Point) -> float | None:
        (position,) = point
        if position not in BUCKETS:
            return None
        row = self.best_at(BUCKETS[position])
        if row is None:
            return None
        # Three digits end the search where another size gains nothing.
        return float(f"{row['images_per_s']:.3g}")


def fastest(query: Query, method: str, options: Sequence[str], buckets: bool = True) -> Choice:
    """Return the method with its best exact schedule and bucket. What the user has named stays.

    `options` are options of `chorale sim train` for one worker count and one platform. If the
    simulator refuses the method with every schedule, `query` gets that command and raises its own
    error.
    """
    candidates = _Candidates(query, method, options)
    bucket_is_open = buckets and not _words_of(options, "bucket")
    best = candidates.best_at(DEFAULT_BUCKET if bucket_is_open else None)
    if best is None:
        best = {**query(["sim", "train", f"--allreduce={method}", *options]), "bucket": None}
    elif bucket_is_open and not _hides_communication(best):
        best = candidates.best_of_all_buckets(best)
    return Choice(best["allreduce"], best["bucket"], best["step_ms"] / 1e3)
