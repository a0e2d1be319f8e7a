"""A cell is one algorithm at one worker count in a sweep. This gives its row's figures names."""

from __future__ import annotations

import copy
import math
import re
from typing import Dict, Iterable, Mapping

from chorale._common import spec as specs
from chorale.results import released, runs

Row = Dict[str, str]

CONTROL = "none"  # This algorithm exchanges nothing.
SCRIPTS_BACKEND = "ddp"  # A script's own exchange, by Gloo or NCCL.
LIBRARIES = ("nccl", "mpi", SCRIPTS_BACKEND)
NEARLY_EXACT_WIRES = ("", "f32", "f16", "bf16")  # beside formats with a few bits
MEETINGS = "meetings"  # the column gossip_over of an asynchronous method
# The relative error of a simulated time of communication, for rows that do not record it.
# sim/advice/trust.c has the same value.
UNFITTED_ERROR = 0.5
# The footnotes of tables and figures. "*" is part of Cell.label, and "?" is a Cell.mark.
MARKS = {
    "*": "changes what the model learns, so it is not exact: compare accuracies with chorale study",
    "?": "uncertain: the column 'doubt' of runs.csv has the reason",
}
# A test compares these two with the catalogue, which a reader of results does not have.
DEFAULT_PERIODS = {"local": "8", "slowmo": "12", "diloco": "30", "noloco": "50"}
DEFAULT_BITS = {"wire=quantized": "wire=quantized:bits=4"}
SKIPPED_LEVEL = re.compile(r"\b(inter|intra)=\[?none\b")  # in a hierarchical spec, at any depth
_NUMBER = r"[0-9]{1,12}(?:\.[0-9]+)?"
STEP_AT_FACTOR = re.compile(f"({_NUMBER}):({_NUMBER})")  # in the column steps_by_bandwidth
# The sweep copies these between cells that share a run. Two real runs never agree in all of them.
TIME_COLUMNS = ("images_per_s", "step_ms_p50", "step_ms_ci95", "compute_ms")
OVERLAPS = {
    "bucket": "during",
    "none": "after",
    "forward": "during forward and",
}  # by the column overlap
KIB = 1 << 10
MIB = 1 << 20


def rounded_up(value: float, decimals: int) -> str:
    """Format an interval's half-width so that it never looks narrower than it is."""
    # Without round(), the floating-point error of 0.07 * 100 would add a whole unit.
    units = math.ceil(round(value * 10**decimals, 6))
    return f"{units / 10**decimals:.{decimals}f}"


def error_text(sum_error: float) -> str:
    """Format a relative error as a percentage of about two digits, without the sign."""
    percent = 100 * sum_error
    return f"{percent:.0f}" if percent >= 10 else f"{percent:.2g}"


def allreduce_of(spec: str) -> str:
    """Return the name of a canonical spec's inner allreduce, or else its own name."""
    name, options = specs.parse(spec)
    allreduce, _ = specs.parse(specs.without_brackets(options.get("inner", name)))
    return allreduce


def library_of(spec: str) -> str:
    """Return `nccl` or `mpi` if that library makes the exchanges of a canonical spec, or ""."""
    allreduce = allreduce_of(spec)
    return allreduce if allreduce in LIBRARIES else ""


def name_of(row: Mapping[str, str]) -> str:
    """Return the algorithm with the options of its entry, such as `ring --bucket=4M`."""
    return " --".join([row["allreduce"], *row.get("entry_options", "").split()])


def has_copied_times(row: Row) -> bool:
    """True if a measured cell has not trained itself: it has times and a reason, but no loss."""
    return row["status"] == "ok" and bool(row["reason"]) and not row["loss"]


class Cell:
    """The result of one algorithm at one worker count, which is one row of a sweep's runs.csv.

    A missing number is nan. Cells compare by identity, so a ranking needs one Cell for each row.

    row                the row, as a dictionary from column names to texts
    spec               the algorithm or method, with its options and those of its --entry
    workers            the worker count
    ok                 whether the run succeeded
    step, step_error   the step time in milliseconds, and the half-width of its 95 % interval
    efficiency, error  the parallel efficiency, and the half-width of its 95 % interval; within a
                       Network, they refer to the baseline that its cells share
    """

    def __init__(self, row: Row) -> None:
        self.row = row
        self.spec = name_of(row)
        self.workers = int(row["workers"])
        self.ok = row["status"] == "ok"
        self.control = row["allreduce"] == CONTROL
        self.simulated = row["mode"] == "simulated"
        # number() needs `row` and `ok`, so the figures come last.
        self.step = self._step_ms()
        self.step_error = self.number("step_ms_ci95")
        self.efficiency = self.number("efficiency")
        self.error = self.number("efficiency_ci95")  # of the efficiency
        self.baseline = self.number("baseline_images_per_s")  # to which `efficiency` refers
        self.predicted = self.number("predicted_step_ms")  # the simulator's step time
        self.mark = "?" if row["doubt"] or row["limited_by"] else ""

    def number(self, column: str) -> float:
        """Return a column of the row as a number, or nan if it is empty or the run failed."""
        return float(runs.number(self.row.get(column))) if self.ok else math.nan

    def _step_ms(self) -> float:
        recorded = self.number("step_ms")
        if recorded > 0 or not self.ok:
            return recorded
        return 1e3 * self.workers * int(self.row["batch"]) / self.number("images_per_s")

    @property
    def inexact(self) -> bool:
        """True if the updates differ from synchronous SGD's by more than the order of additions."""
        if self.control:
            return False
        is_other_method = self.method != "synchronous"
        skips_a_level = SKIPPED_LEVEL.search(self.spec) is not None
        has_lossy_wire = self.row["wire"] not in ("", "f32")
        return is_other_method or skips_a_level or has_lossy_wire

    @property
    def sum_error(self) -> float:
        """The relative squared error of the sums. It is nan if a lossy format has no estimate."""
        if self.row.get("wire_sum_error") or self.row["wire"] not in NEARLY_EXACT_WIRES:
            return self.number("wire_sum_error")
        return 0.0

    @property
    def method(self) -> str:
        """The name of the training method, which is `synchronous` for a plain allreduce."""
        name, _ = specs.parse(self.row["allreduce"])
        return name if self.row["kind"] in ("method", "strategy") else "synchronous"

    @property
    def trainable(self) -> bool:
        """False for a simulated algorithm that real workers would reject."""
        return self.row.get("trainable") != "no"

    @property
    def is_rival(self) -> bool:
        return self.ok and self.trainable and not self.control

    @property
    def is_copy(self) -> bool:
        """True if the sweep copied the times from the baseline, or from an identical schedule."""
        if self.workers == 1:
            return not self.control
        return self.row["mode"] == "measured" and has_copied_times(self.row)

    @property
    def asynchronous(self) -> bool:
        return self.row["gossip_over"] == MEETINGS

    @property
    def spec_with_defaults(self) -> str:
        """The canonical spec omits a default period and default bits, which a reader needs."""
        algorithm = self.row["allreduce"]
        name, options = specs.parse(algorithm)
        if name in DEFAULT_PERIODS and "period" not in options:
            algorithm = specs.join(name, {"period": DEFAULT_PERIODS[name], **options})
        own = [DEFAULT_BITS.get(each, each) for each in self.row.get("entry_options", "").split()]
        return " --".join([algorithm, *own])

    @property
    def label(self) -> str:
        if self.control:
            return f"{self.spec} (no communication)"
        if self.spec == SCRIPTS_BACKEND and self.row["library_network"]:
            return f"{self.spec} ({self.row['library_network']})"
        name = f"{self.spec_with_defaults} *" if self.inexact else self.spec
        return name if self.trainable else f"{name} (cannot train)"

    @property
    def exchange_facts(self) -> list[str]:
        """Phrases that say how a method exchanged, where its spec does not."""
        if self.asynchronous:
            return ["asynchronous, so its efficiency counts iterations, and not what is learnt"]
        chosen = released.chosen_options(self.row["allreduce"], self.row.get("resolved_method", ""))
        facts = [f"with {chosen}"] if chosen else []
        if self.row["schedule"] and "inner=" not in self.spec:
            facts.append(f"allreduce by {self.row['schedule']}")
        if self.row.get("decided"):
            facts.append(f"auto chose {self.row['decided']}")
        over = self.row["gossip_over"]
        if over == "workers":
            facts.append("between workers")
        elif over:
            facts.append(f"between {over}, after an exact mean in each")
        if self.row["gossip_exact"] == "yes":
            facts.append("one exchange gives the exact mean")
        return facts

    @property
    def prediction_error(self) -> float:
        """The relative error that the simulator expects in its time of communication."""
        return self.number("prediction_error") if self.row["prediction_error"] else UNFITTED_ERROR

    @property
    def at_other_bandwidths(self) -> dict[float, Cell]:
        """The further simulations of this cell, by the factor on the bandwidth between nodes."""
        found = {}
        for pair in map(STEP_AT_FACTOR.fullmatch, self.row.get("steps_by_bandwidth", "").split()):
            if pair and all(map(float, pair.groups())):
                other = copy.copy(self)
                other.step = float(pair[2])
                other.efficiency = self.efficiency * self.step / other.step
                found[float(pair[1])] = other
        return found

    @property
    def run(self) -> tuple[str, ...]:
        """A value that is equal for cells that were timed in one run.

        Algorithms with identical schedules share a run, which shows in equal times.
        """
        times = tuple(self.row[column] for column in TIME_COLUMNS)
        never_shares = self.simulated or self.control or self.workers == 1
        if never_shares or not all(times):
            return (self.spec,)
        return times

    def percent(self, decimals: int = 1) -> str:
        """Format the efficiency and its interval in percent, without the unit."""
        if math.isnan(self.efficiency):
            return "-"
        text = f"{100 * self.efficiency:.{decimals}f}"
        if self.simulated or math.isnan(self.error):
            return text
        return f"{text} ± {rounded_up(100 * self.error, decimals)}"


def _bucket_phrase(size: str) -> str:
    """Describe a value of the column bucket_bytes."""
    if size == "tensor":
        return "a bucket per tensor"
    if size in ("0", "all"):
        return "one bucket"
    if not size.isdecimal():
        return f"buckets of {size}"
    if int(size) < MIB:
        return f"buckets of {int(size) / KIB:.4g} KiB"
    return f"buckets of {int(size) / MIB:.4g} MiB"


def exchange_settings(cells: Iterable[Cell]) -> str:
    """Name the wire formats, buckets and overlap of these cells, as far as their rows have them."""
    rows = [cell.row for cell in cells if cell.ok and not cell.control and cell.workers > 1]
    entries = [row for row in rows if row.get("entry_options")]
    rows = [row for row in rows if not row.get("entry_options")] or rows

    def values(column: str) -> list[str]:
        return list(dict.fromkeys(row[column] for row in rows if row[column]))

    wires = " or ".join(values("wire"))
    overlaps = " or ".join(OVERLAPS.get(value, value) for value in values("overlap"))
    has_other_wires = any(row["wire"] not in ("", *values("wire")) for row in entries)
    exception = " unless a name has --wire" if has_other_wires else ""
    phrases = [
        f"{wires} on the wire{exception}" if wires else "",
        " or ".join(map(_bucket_phrase, values("bucket_bytes"))),
        f"sent {overlaps} backward" if overlaps else "",
    ]
    # An entry's name states its options, but not the bucket size that follows from them.
    for row in entries:
        size, own = row["bucket_bytes"], row["entry_options"]
        if size and size not in values("bucket_bytes") and "bucket=" not in own:
            phrases.append(f"{_bucket_phrase(size)} with --{' --'.join(own.split())}")
    return ", ".join(dict.fromkeys(phrase for phrase in phrases if phrase))
