"""The axes of a cell's search: one for each tuned key, with the values at which it starts."""

from __future__ import annotations

from chorale._common.errors import WRONG_USAGE, Failure

from ..grid import Cell
from ..grid.options import WIRE
from ..grid.specs import open_options
from ..subjects import Subject
from ..tuning import DECAYS, Axis, first_setting
from .keys import Keys, Meaning

GUESSED_RATE = 0.003  # for a script; it lies between the usual rates of Adam and of SGD
# --tune=wire tries these, from the exact format to the sparsest.
WIRE_FORMATS = ("f32", "f16", "int8", "top-k")


def _default_of_method(cell: Cell, key: str) -> float:
    """Return the default of an open option. A whole number has the type int."""
    option = open_options(cell.spec)[key]
    try:
        return int(option["default"]) if option["type"] == "int" else float(option["default"])
    except ValueError:
        raise Failure(
            f"--tune={key}: this option of {cell.name} is not a number: use --vary={key}=A,B",
            WRONG_USAGE,
        ) from None


def _counts_something(key: str, first_values: list[str], untuned: float | None) -> bool:
    """True if a key takes only whole numbers. Without a default, the first values decide."""
    if untuned is not None:
        return isinstance(untuned, int)
    if key == "lr" or key in DECAYS:
        return False
    return all(text.isdecimal() for text in first_values)


def _axis_of(key: str, first_values: list[str], untuned: float | None) -> Axis:
    """Return the axis of --tune=KEY=FIRST_VALUES. Without such values, it starts at `untuned`."""
    if key == WIRE:
        return Axis(key, [], names=list(dict.fromkeys(first_values or WIRE_FORMATS)))
    whole = _counts_something(key, first_values, untuned)
    if first_values:
        return Axis(key, sorted({float(text) for text in first_values}), whole)
    # On a logarithmic axis, only a decay can start at 0.
    if untuned is not None and (untuned != 0 or key in DECAYS):
        return Axis(key, [untuned], whole)
    if key == "lr":
        return Axis(key, [GUESSED_RATE], guessed=True)
    raise Failure(
        f"--tune={key}: it has no default above 0: give a starting value, as in --tune={key}=0.1",
        WRONG_USAGE,
    )


def _further_axes_of_control(keys: Keys, subject: Subject) -> list[Axis]:
    """With equal steps, fewer bytes would gain nothing, and accumulation would add free images."""
    cell = keys.cell
    tunes_nothing = cell.tuned == {}
    if not cell.control or not cell.budget_s or tunes_nothing:
        return []
    axes = []
    for key in cell.control.also_tuned:
        if keys.meaning(key) is not Meaning.SUBJECT_OPTION:
            continue
        if key == WIRE:  # The control tries the usual formats, and any that the entries get.
            typed = [*(cell.tuned or {}).get(WIRE, []), cell.varied.get(WIRE, cell.args.wire)]
            axes.append(_axis_of(key, [*WIRE_FORMATS, *filter(None, typed)], untuned=None))
        elif key not in cell.varied and key not in keys.tuned():
            axes.append(_axis_of(key, [], subject.untuned_value(key)))
    return axes


def axes_of(keys: Keys, subject: Subject) -> list[Axis]:
    """Return an axis for each tuned key that means something in the cell."""
    axes = {}
    for key, first_values in keys.tuned().items():
        meaning = keys.meaning(key)
        if meaning is Meaning.METHOD_OPTION:
            axes[key] = _axis_of(key, first_values, _default_of_method(keys.cell, key))
        elif meaning is not Meaning.NOTHING:
            axes[key] = _axis_of(key, first_values, subject.untuned_value(key))
    for axis in _further_axes_of_control(keys, subject):
        axes[axis.key] = axis
    return list(axes.values())


def first_values_of_script(keys: Keys) -> dict[str, float]:
    """Return a value for each tuned placeholder after `--`, because a script has no defaults."""
    axes = []
    for key, first_values in keys.tuned().items():
        if keys.meaning(key) is Meaning.WORDS_PLACEHOLDER:
            axes.append(_axis_of(key, first_values, untuned=None))
    return dict(first_setting(axes))
