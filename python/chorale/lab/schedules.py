"""The fastest exact allreduce schedule and bucket size for a method, according to the simulator.

A comparison is fair only if no method is held back by its schedule. The sweep and the studies both choose here.
"""

from __future__ import annotations

import functools
import re
from typing import Any, Callable, Dict, List, NamedTuple, Sequence

from .search import climb

Query = Callable[[List[str]], Any]  # returns the JSON of `chorale WORDS --json`
Row = Dict[str, Any]

# The sizes of --bucket, by their point on the grid. ResNet-50 has 102 MB.
BUCKETS = {-3: "64K", -2: "256K", -1: "1M", 0: "4M", 1: "16M", 2: "64M", 3: "all"}
GAIN = 0.01  # A default is replaced only by something that is faster by this share.
# These always get a simulated training step. They are the best for large buckets, or overlap better than their time suggests.
USUAL = ("hierarchical", "ring", "recursive-halving-doubling")
BETWEEN_NODES = (
    "recursive-halving-doubling",
    "recursive-doubling",
    "double-binary-tree",
    "all-pairs",
    "bucket",
)
FINALISTS = 3  # further schedules that get one, chosen by the time of a single allreduce
MOST_SCREENED_BYTES = (
    4 << 20
)  # A larger allreduce takes long to simulate, and ranks the schedules alike.
MOST_WORKERS_ALL_TO_ALL = (
    16  # Beyond this, sending the whole vector to every worker never wins, and is slow to simulate.
)
MOST_WORKERS_SCREENED = 256  # Beyond this, simulating the whole catalogue takes minutes, so only trees and hierarchies are tried.


class Choice(NamedTuple):
    spec: str  # canonical
    bucket: str | None  # the value of --bucket, or None if it was not to be chosen
    step_s: float  # simulated; for an asynchronous method, the time in which the workers make one step on average


def open_allreduce(catalogue: Row, method: str) -> bool:
    """True if the method runs an allreduce whose schedule the user has left open.

    `method` must be the typed text, because the canonical form omits inner=ring.
    """
    for preset in catalogue["presets"]:
        if method.partition(":")[0].strip().lower() in (preset["name"], *preset["aliases"].split()):
            method = f"{preset['spec']},{method.partition(':')[2]}"
    name = method.partition(":")[0].strip().lower()
    entry = next(
        (
            each
            for each in catalogue["algorithms"]
            if name in (each["name"], *each["aliases"].split())
        ),
        None,
    )
    if entry is None or re.search(r"[:,]\s*inner\s*=", method, re.IGNORECASE):
        return False
    periodic = re.search(
        r"[:,]\s*period\s*=", method, re.IGNORECASE
    )  # Gossip runs an allreduce only with a period.
    return any(option["key"] == "inner" for option in entry["options"]) and (
        "allreduce" in entry["traits"] or bool(periodic)
    )


def with_inner(spec: str, schedule: str) -> str:
    return f"{spec}{',' if ':' in spec else ':'}inner=[{schedule}]"


def named(options: Sequence[str], *keys: str) -> list[str]:
    """Return the words of the options --KEY=VALUE and --KEY VALUE."""
    flags = [f"--{key}" for key in keys]
    return [
        word
        for before, word in zip(["", *options], options)
        if word.partition("=")[0] in flags or before in flags
    ]


def simulate(query: Query, what: str, specs: Sequence[str], options: Sequence[str]) -> list[Row]:
    """Return a row for each spec, and one for `none` last. That one keeps the command from failing if all are refused."""
    return list(
        query(["sim", what, *(f"--allreduce={spec}" for spec in (*specs, "none")), *options])[
            "rows"
        ]
    )


def finalists(query: Query, options: Sequence[str], step: Row) -> list[str]:
    """Return the schedules that may be the fastest for the buckets of this simulated step."""
    few = step["workers"] <= MOST_WORKERS_ALL_TO_ALL
    names = [
        entry["name"]
        for entry in query(["list"])["algorithms"]
        if "equal-bits" in entry["traits"]
        and not {"size-dependent", "needs-file"} & set(entry["traits"])
        and (few or "halves" in entry["traits"] or "whole-inputs" not in entry["traits"])
    ]
    if step["workers"] > MOST_WORKERS_SCREENED:
        return [
            *USUAL,
            "double-binary-tree",
            *(f"hierarchical:inter={name}" for name in BETWEEN_NODES[:3]),
        ]
    size = min(step["bucket_bytes"] or step["bytes"], step["bytes"], MOST_SCREENED_BYTES)
    words = [
        "-n",
        str(step["workers"]),
        f"--bytes={size}",
        *named(options, "platform", "nodes", "wire", "segment", "window"),
    ]
    rows = simulate(
        query,
        "allreduce",
        [*names, *(f"hierarchical:inter={name}" for name in BETWEEN_NODES)],
        words,
    )[:-1]
    by_time = {
        row["time_us"]: row["allreduce"] for row in reversed(rows) if not row["refused"]
    }  # The first of equals stays.
    return list(dict.fromkeys([*USUAL, *(by_time[time] for time in sorted(by_time)[:FINALISTS])]))


def first_of_the_fastest(rows: Sequence[Row]) -> Row:
    top = max(row["images_per_s"] for row in rows)
    return next(row for row in rows if row["images_per_s"] * (1 + GAIN) >= top)


def fastest(query: Query, method: str, options: Sequence[str], buckets: bool = True) -> Choice:
    """Return the method with its best exact schedule and bucket. A schedule that the user has named is never changed.

    `options` are options of `chorale sim train` for one worker count and one platform. If the simulator refuses the
    method with every schedule, `query` gets that command and raises its own error.
    """
    choose_schedule = open_allreduce(query(["list"]), method)

    @functools.lru_cache(maxsize=None)
    def best_at(bucket: str | None) -> Row | None:
        words = [*options, *([f"--bucket={bucket}"] if bucket else [])]
        own, ideal = simulate(query, "train", [method], words)
        rows = [own]
        if choose_schedule and (own["refused"] or not hidden(own)):
            specs = [
                with_inner(own["allreduce"], name) for name in finalists(query, options, ideal)
            ]
            rows += simulate(query, "train", specs, words)[:-1]
        rows = [{**row, "bucket": bucket} for row in rows if not row["refused"]]
        return first_of_the_fastest(rows) if rows else None

    def hidden(row: Row) -> bool:
        return bool(row["exposed_ms"] <= GAIN * row["step_ms"])

    def score(point: tuple[int, ...]) -> float | None:
        row = best_at(BUCKETS[point[0]]) if point[0] in BUCKETS else None
        # Three digits end the search where another size gains nothing.
        return float(f"{row['images_per_s']:.3g}") if row else None

    best = best_at(BUCKETS[0] if buckets and not named(options, "bucket") else None)
    if best is None:
        best = {**query(["sim", "train", f"--allreduce={method}", *options]), "bucket": None}
    elif best["bucket"] and not hidden(best):
        best = first_of_the_fastest([best, best_at(BUCKETS[climb(score, 1)[0][0]]) or best])
    return Choice(best["allreduce"], best["bucket"], best["step_ms"] / 1e3)
