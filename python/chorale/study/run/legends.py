"""Names the curves of a study by what its tuning has chosen, such as a wire format or a period."""

from __future__ import annotations

from typing import NamedTuple, Sequence

from chorale._common import spec as specs

from ..grid import Cell
from ..grid.options import WIRE
from ..grid.placeholders import filled, placeholders
from ..subjects.runs import SCRIPTS_WIRE
from ..tuning import Setting

# These name no compression. A method in Python packs its own messages into the integer types.
_PLAIN_WIRES = ("f32", SCRIPTS_WIRE, "uint8", "int16", "int32", "int64")
_NAMED_KEYS = ("period", "accumulate")  # These change how often the workers exchange.


class Reported(NamedTuple):
    """A finished run with one of the reported seeds."""

    cell: Cell
    setting: Setting
    wire: str


def _text(value: float | str) -> str:
    return value if isinstance(value, str) else f"{value:g}"


def _tuned_values(runs: Sequence[Reported]) -> dict[str, str]:
    """The seeds of --recheck can have other tuned values than the first seeds."""
    texts: dict[str, dict[str, None]] = {}
    for run in runs:
        for key, value in run.setting:
            texts.setdefault(key, {})[_text(value)] = None
    return {key: "/".join(distinct) for key, distinct in texts.items()}


def _legend(cell: Cell, runs: Sequence[Reported], wires_differ: bool) -> str:
    tuned = _tuned_values(runs)
    parts = [filled(cell.name, {**cell.varied, **tuned, **cell.own})]
    for key in _NAMED_KEYS:
        is_plain = key == "accumulate" and tuned.get(key) == "1"
        if key in tuned and not is_plain and key not in placeholders(cell.name):
            parts.append(f"{key}={tuned[key]}")
    wire = "/".join(dict.fromkeys(run.wire for run in runs))
    name_has_wire = not cell.control and (WIRE in cell.own or WIRE in specs.parse(cell.spec)[1])
    if wires_differ and wire not in _PLAIN_WIRES and not name_has_wire:
        parts.append(wire)
    return ", ".join(parts)


def legends_of(runs: Sequence[Reported]) -> dict[Cell, str]:
    """Return the legend of each cell that has one of these runs."""
    wires_differ = len({run.wire for run in runs}) > 1
    by_cell: dict[Cell, list[Reported]] = {}
    for run in runs:
        by_cell.setdefault(run.cell, []).append(run)
    return {cell: _legend(cell, own, wires_differ) for cell, own in by_cell.items()}
