"""Groups the rows of a sweep into networks, and ranks the algorithms on each.

A network is one mode with one link or platform and one workload. Only cells of one network are compared.
"""

from __future__ import annotations

import functools
import math
import os
import re
from dataclasses import dataclass, field
from typing import Dict, Iterable, NamedTuple

from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import released, runs

Row = Dict[str, str]

ORDER = ("emulated", "measured", "replayed", "simulated")
CONTROL = "none"
# A simulation is never accurate enough to rank two efficiencies that are closer than this.
RESOLUTION = 0.01
UNFITTED_ERROR = 0.5  # of a simulated time of communication, for rows that do not record it; see sim/advice/trust.c
# These words of a row's key make rows incomparable if they differ. Unlike columns, failed rows have them too.
KEY_SETTINGS = (
    "model",
    "image-size",
    "precision",
    "loss-scaling",
    "transport",
    "inject",
    "wire",
    "overlap",
    "bucket",
    "emulate",
)
MARKS = {
    "*": "changes what is learnt (stale or inexact averages): it may need more steps for the same accuracy",
    "?": "uncertain: the column 'doubt' of runs.csv has the reason",
    "!": "the processors set the time, not the network",
    "#": "the workers waited for images, so the time says little about the exchange",
}
LIMITS = {"processors": "!", "images": "#"}
MEANINGS = {
    "emulated": "real messages over limited links, compute times from a profile",
    "measured": "real training",
    "replayed": "real messages on one host, compute times from a profile",
    "simulated": "no real messages",
}


class Cell:
    """A row's figures. Times are in milliseconds, intervals are 95 % half-widths, and missing values are nan."""

    def __init__(self, row: Row) -> None:
        self.row, self.spec, self.workers = row, row["allreduce"], int(row["workers"])
        self.ok, self.control = row["status"] == "ok", self.spec == CONTROL
        self.simulated = row["mode"] == "simulated"
        self.step = self.number("step_ms")
        if self.ok and not self.step > 0:
            self.step = 1e3 * self.workers * int(row["batch"]) / self.number("images_per_s")
        self.step_error = self.number("step_ms_ci95")
        self.efficiency, self.error = self.number("efficiency"), self.number("efficiency_ci95")
        self.predicted = self.number("predicted_step_ms")
        self.mark = LIMITS.get(row["limited_by"], "?" if row["doubt"] else "")

    def number(self, column: str) -> float:
        return float(runs.number(self.row[column])) if self.ok else math.nan

    @property
    def inexact(self) -> bool:
        """True if the updates are not those of synchronous SGD, apart from the order of additions."""
        method = (
            self.row["kind"] in ("method", "strategy")
            and self.spec.partition(":")[0] != "synchronous"
        )
        skips = re.search(r"\b(inter|intra)=\[?none\b", self.spec) is not None
        return not self.control and (method or skips or self.row["wire"] not in ("", "f32"))

    @property
    def label(self) -> str:
        return self.spec + (" (control)" if self.control else " *" if self.inexact else "")

    @property
    def form(self) -> list[str]:
        """Say how a method exchanged, where its spec does not."""
        row, over = self.row, self.row["gossip_over"]
        found = (
            [f"allreduce by {row['schedule']}"]
            if row["schedule"] and "inner=" not in self.spec
            else []
        )
        found += (
            [f"between {over}" + ", after an exact mean in each" * (over != "workers")]
            if over
            else []
        )
        return found + ["one exchange gives the exact mean"] * (row["gossip_exact"] == "yes")

    @property
    def prediction_error(self) -> float:
        """The relative error that the simulator expects in its time of communication."""
        return self.number("prediction_error") if self.row["prediction_error"] else UNFITTED_ERROR

    @property
    def run(self) -> tuple[str, ...]:
        """Identify the run. Algorithms with identical schedules share one, so all their times are equal."""
        times = tuple(
            self.row[name] for name in ("images_per_s", "step_ms_p50", "step_ms_ci95", "compute_ms")
        )
        return (
            (self.spec,)
            if self.simulated or self.control or self.workers == 1 or not all(times)
            else times
        )

    def percent(self, decimals: int = 1) -> str:
        """Format the efficiency and its interval in percent, without the unit. The interval is rounded up."""
        if math.isnan(self.efficiency):
            return "-"
        text = f"{100 * self.efficiency:.{decimals}f}"
        if self.simulated or math.isnan(self.error):
            return text
        return f"{text} ± {math.ceil(round(self.error * 10 ** (2 + decimals), 6)) / 10**decimals:.{decimals}f}"


class Place(NamedTuple):
    """A cell in a ranking. The intervals allow every place from `best` to `worst`. Unranked cells have 0."""

    cell: Cell
    best: int = 0
    worst: int = 0
    ties: tuple[Cell, ...] = ()  # the cells whose intervals overlap this one's, best first

    @property
    def text(self) -> str:
        return (
            ""
            if not self.best
            else str(self.best)
            if self.best == self.worst
            else f"{self.best}-{self.worst}"
        )


def ranked(cells: list[Cell]) -> list[Place]:
    """Rank cells of one worker count. The control and the cells without a result come last, without a place."""
    rivals = [cell for cell in cells if cell.ok and not cell.control]
    # Training over limited links shares one baseline, whose error cannot change the order. A failed one gives no efficiency.
    by_time = any(
        math.isnan(cell.efficiency) or (cell.row["link"] and cell.row["mode"] == "measured")
        for cell in rivals
    )
    quickest = min((cell.step for cell in rivals), default=math.nan)

    def score(cell: Cell) -> float:
        return quickest / cell.step if by_time else cell.efficiency

    def span(cell: Cell) -> tuple[float, float]:
        middle = score(cell)
        if cell.simulated:
            share = min(
                0.99,
                cell.prediction_error * cell.number("exposed_ms") / cell.step
                if cell.row["exposed_ms"]
                else 0,
            )
            return min(middle / (1 + share), middle - RESOLUTION / 2), max(
                middle / (1 - share), middle + RESOLUTION / 2
            )
        error = middle * cell.step_error / cell.step if by_time else cell.error
        return (-math.inf, math.inf) if math.isnan(error) else (middle - error, middle + error)

    rivals.sort(key=score, reverse=True)
    spans = [span(cell) for cell in rivals]
    places = []
    for cell, (low, high) in zip(rivals, spans):
        best = 1 + sum(bottom > high for bottom, _ in spans)
        ties = [
            other
            for other, ends in zip(rivals, spans)
            if other is not cell and ends[0] <= high and ends[1] >= low
        ]
        places.append(Place(cell, best, best + len(ties), tuple(ties)))
    others = sorted(
        (cell for cell in cells if cell.control or not cell.ok), key=lambda cell: not cell.ok
    )
    return places + [Place(cell) for cell in others]


def settings_of(row: Row) -> dict[str, str]:
    """Return the KEY_SETTINGS that the row's key sets."""
    found = released.settings_of(row["key"])
    return {name: found[name] for name in KEY_SETTINGS if found.get(name, "auto") != "auto"}


@dataclass
class Network:
    mode: str
    folder: str  # of runs.csv
    name: str = ""  # names the sweep, if a figure has several
    cells: list[Cell] = field(default_factory=list)

    @functools.cached_property
    def rankings(self) -> dict[int, list[Place]]:
        """The ranking for each worker count, in ascending order."""
        counts = sorted({cell.workers for cell in self.cells})
        return {
            count: ranked([cell for cell in self.cells if cell.workers == count])
            for count in counts
        }

    @property
    def labels(self) -> dict[str, str]:
        """Each spec's label, in the order of the largest worker count, with the control last."""
        labels: dict[str, str] = {}
        for ranking in reversed(list(self.rankings.values())):
            for place in ranking:
                labels.setdefault(place.cell.spec, place.cell.label)
        return dict(sorted(labels.items(), key=lambda pair: pair[0] == CONTROL))

    @property
    def strong(self) -> bool:
        return self.cells[0].row["scaling"] == "strong"

    def field(self, column: str, workers: int = 0) -> str:
        """Return the distinct values of a column, for one worker count or for all."""
        cells = [cell for cell in self.cells if workers in (0, cell.workers)]
        cells = [cell for cell in cells if cell.ok and not cell.control] or cells
        return ", ".join(dict.fromkeys(cell.row[column] for cell in cells if cell.row[column]))

    @property
    def title(self) -> str:
        link, platform = (
            re.sub(r"^([\d.]+)(?=[A-Za-z])", r"\1 ", self.field("link")),
            self.field("platform"),
        )
        where = f"{link} links" if link else platform if self.mode == "simulated" else ""
        parts = (self.name, self.mode, where, "strong scaling" if self.strong else "")
        return ", ".join(part for part in parts if part)

    @property
    def setup(self) -> str:
        """Describe the workload and the transport."""
        first, size, threads = self.cells[0], self.field("image_size"), self.field("threads")
        batch = int(first.row["batch"])
        device, data = self.field("device").replace("replay:", ""), self.field("data")
        provider, transport = self.field("provider"), self.field("transport")
        parts = [
            self.field("model") + (f" at {size} px" if size else ""),
            f"{os.path.basename(data.rstrip('/'))} data"
            if data and self.mode == "measured"
            else "",
            f"global batch {batch * first.workers}" if self.strong else f"batch {batch} per worker",
            device
            + (
                f", {threads} thread{'s' * (threads != '1')} per worker"
                if device == "cpu" and threads
                else ""
            ),
            f"libfabric {provider}"
            if provider and provider != "shm"
            else transport and f"transport {transport}",
        ]
        settings, shown = settings_of(first.row), ("model", "image-size", "transport", "emulate")
        parts += [self.field("precision")] * ("precision" not in settings)
        parts += ["on loopback, without namespaces"] * (settings.get("emulate") == "loopback")
        parts += [f"{name}={value}" for name, value in settings.items() if name not in shown]
        meaning = MEANINGS[self.mode] + " between emulated hosts" * (
            self.mode == "measured" and bool(self.field("link"))
        )
        return f"{meaning}; " + ", ".join(part for part in parts if part)

    @property
    def forms(self) -> list[str]:
        """Return sentences about the methods' schedules and graphs. Methods that ran alike share a sentence."""
        facts: dict[str, dict[str, list[int]]] = {}
        for cell in sorted(self.cells, key=lambda cell: cell.workers):
            for fact in cell.form:
                facts.setdefault(cell.spec, {}).setdefault(fact, []).append(cell.workers)
        specs: dict[str, list[str]] = {}
        for spec, own in facts.items():
            text = "; ".join(self.qualified(fact, counts) for fact, counts in own.items())
            specs.setdefault(text, []).append(spec)
        return [f"{', '.join(names)}: {text}." for text, names in specs.items()]

    def qualified(self, fact: str, counts: list[int]) -> str:
        """Name the worker counts for which a fact holds, unless it holds for all."""
        every = list(self.rankings)
        first = every.index(counts[0])
        unbroken = len(counts) > 2 and every[first : first + len(counts)] == counts
        where = f"{counts[0]} to {counts[-1]}" if unbroken else ", ".join(map(str, counts))
        return fact if counts == every else f"{fact} ({where} workers)"

    def team(self, workers: int) -> str:
        """Describe a worker count with its node layout."""
        layout = re.fullmatch(r"(\d+)x\d+", self.field("nodes", workers))
        nodes = int(layout[1]) if layout else 1
        return plural(workers, "worker") + (f" on {nodes} nodes" if nodes > 1 else "")


def group(rows: Iterable[Row], folder: str = ".", name: str = "") -> list[Network]:
    """Return the networks of the rows. One-worker rows are baselines, and count only if a mode has nothing else."""
    cells = [Cell(row) for row in rows]
    several = {cell.row["mode"] for cell in cells if cell.workers > 1}
    kept = [
        cell
        for cell in cells
        if cell.workers > 1 or not (cell.control or cell.row["mode"] in several)
    ]
    found: dict[tuple[object, ...], Network] = {}
    for cell in kept or cells:
        row, strong = cell.row, cell.row["scaling"] == "strong"
        key = (
            row["mode"],
            row["link"],
            row["platform"] if cell.simulated else "",
            row["device"],
            strong,
            "" if strong else row["batch"],
            *sorted(settings_of(row).items()),
        )
        found.setdefault(key, Network(row["mode"], folder, name)).cells.append(cell)
    return sorted(found.values(), key=lambda network: ORDER.index(network.mode))


def rows_of(table: str) -> list[Row]:
    """Return the current rows of a runs.csv."""
    rows: list[Row] = runs.chosen(runs.load(table), runs.provenance(table))
    if not rows:
        raise Failure(f"{table}: no rows yet, nothing to show: run the sweep")
    return rows


def error_note(networks: Iterable[Network]) -> str:
    """Return the simulator's expected error in words, or an empty string if nothing is simulated."""
    errors = [
        cell.prediction_error
        for network in networks
        for cell in network.cells
        if cell.simulated and cell.ok
    ]
    return (
        f"Simulated times of communication may be wrong by about {100 * max(errors):.0f} %."
        if errors
        else ""
    )


def marks_of(networks: Iterable[Network]) -> dict[str, str]:
    """Return the marks that occur in these networks, with their meanings."""
    cells = [cell for network in networks for cell in network.cells if cell.ok]
    used = {cell.mark for cell in cells} | {"*" for cell in cells if cell.inexact}
    return {mark: meaning for mark, meaning in MARKS.items() if mark in used}
