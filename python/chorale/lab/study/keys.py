"""What a key of --tune or --vary means in one cell.

A key means the first of these that exists:

1. a placeholder in the method's spec, or after `--`;
2. an option of the method that its spec does not spell out;
3. an option of the subject, which is the trainer or the script that the cell runs.

An entry's own option skips the second meaning, because the entry's spec could have spelt that out.
"""

from __future__ import annotations

from typing import Any

from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.spec import with_option

from ..grid import Cell
from ..grid.options import WIRE
from ..grid.placeholders import filled, placeholders
from ..grid.specs import open_options
from ..subjects import Run, Subject
from ..tuning import DECAYS, Axis, Setting

GUESSED_RATE = 0.003  # for a script; it lies between the usual rates of Adam and of SGD
# --tune=wire tries these, from the exact format to the sparsest.
WIRE_FORMATS = ("f32", "f16", "int8", "top-k")

# A method's option is left alone if it has this key and this default.
IGNORED_OPTIONS = (
    ("period", "0"),  # A period would make gossip another method.
    ("momentum", "keep"),  # The `momentum` of local SGD is no number.
)


def _is_placeholder(cell: Cell, key: str) -> bool:
    return key in placeholders(cell.spec, *cell.args.words)


def method_option(cell: Cell, key: str) -> dict[str, Any] | None:
    """Return the catalogue's entry if the key means an option of the method."""
    if cell.control or _is_placeholder(cell, key):
        return None
    option: dict[str, Any] | None = open_options(cell.spec).get(key)
    if option is None or (key, option["default"]) in IGNORED_OPTIONS:
        return None
    return option


def uses(cell: Cell, subject: Subject, key: str) -> bool:
    """True if the key means anything in this cell, whose subject is given."""
    return bool(_is_placeholder(cell, key) or method_option(cell, key) or subject.accepts(key))


def untuned_value(cell: Cell, subject: Subject, key: str) -> float | None:
    """Return the value that a key has without tuning, if any. A whole number has the type int."""
    option = method_option(cell, key)
    if option is None:
        return subject.untuned_value(key)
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


def axis_of(key: str, first_values: list[str], untuned: float | None) -> Axis:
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


def _goes_to_subject(cell: Cell, key: str) -> bool:
    if key in placeholders(*cell.args.words):
        return True
    return key not in placeholders(cell.spec) and cell.subject.accepts(key)


def run_of(cell: Cell, setting: Setting, scheduled_spec: str = "") -> Run:
    """Distribute the varied, tuned and own values. The caller sets the steps and the seed.

    The cell must have its subject. `scheduled_spec` replaces its spec.
    """
    all_values = {**cell.varied, **dict(setting)}
    spec = scheduled_spec or cell.spec
    subject_values = {}
    for key, value in all_values.items():
        if method_option(cell, key):
            if value != "":  # An empty value of --vary leaves the option out.
                spec = with_option(spec, key, value)
        elif _goes_to_subject(cell, key):
            subject_values[key] = value
    return Run(cell, filled(spec, {**all_values, **cell.own}), {**subject_values, **own_of(cell)})


def own_of(cell: Cell) -> dict[str, str]:
    """Return a cell's own options, without those that only fill a placeholder of its spec."""
    only_in_spec = placeholders(cell.spec) - placeholders(*cell.args.words)
    return {key: value for key, value in cell.own.items() if key not in only_in_spec}
