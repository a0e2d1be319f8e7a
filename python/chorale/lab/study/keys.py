"""What a key of --tune or --vary means in one cell.

A key means the first of these that exists:

1. a placeholder in the method's spec, or after `--`;
2. an option of the method that its spec leaves open;
3. an option of the subject.
"""

from __future__ import annotations

from typing import Any

from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.spec import with_option

from ..grid import Cell
from ..grid.placeholders import filled, placeholders
from ..grid.specs import open_options
from ..subjects import Run
from ..tuning import DECAYS, Axis, Setting

GUESSED_RATE = 0.003  # for a script; it lies between the usual rates of Adam and of SGD

# A method's option is left alone if it has this key and this default.
IGNORED_OPTIONS = (
    ("period", "0"),  # A period would make gossip another method.
    ("momentum", "keep"),  # The `momentum` of local SGD is no number.
)


def _is_placeholder(cell: Cell, key: str) -> bool:
    return key in placeholders(cell.spec, *cell.args.words)


def method_option(cell: Cell, key: str) -> dict[str, Any] | None:
    """Return the catalogue's entry if the key means an option of the method."""
    if _is_placeholder(cell, key):
        return None
    option: dict[str, Any] | None = open_options(cell.spec).get(key)
    if option is None or (key, option["default"]) in IGNORED_OPTIONS:
        return None
    return option


def uses(cell: Cell, key: str) -> bool:
    """True if the key means anything in this cell."""
    return bool(_is_placeholder(cell, key) or method_option(cell, key) or cell.subject.accepts(key))


def _untuned_value(cell: Cell, key: str) -> float | None:
    """Return the value that a key has without tuning. A whole number has the type int."""
    option = method_option(cell, key)
    if option is None:
        # A script's probes need first values before the subject exists.
        return cell.subject.untuned_value(key) if cell.subject else None
    try:
        return int(option["default"]) if option["type"] == "int" else float(option["default"])
    except ValueError:
        raise Failure(
            f"--tune={key}: this option of {cell.name} is no number: use --vary={key}=A,B",
            WRONG_USAGE,
        ) from None


def _counts_something(key: str, untuned: float | None, typed: list[str]) -> bool:
    """True if a key takes only whole numbers. Without a default, the typed values decide."""
    if untuned is not None:
        return isinstance(untuned, int)
    if key == "lr" or key in DECAYS:
        return False
    return all(text.isdecimal() for text in typed)


def axis_of(cell: Cell, key: str, typed: list[str]) -> Axis:
    """Return the axis of a tuned key. Without typed values, it starts at the default."""
    untuned = _untuned_value(cell, key)
    whole = _counts_something(key, untuned, typed)
    if typed:
        return Axis(key, sorted({float(text) for text in typed}), whole)
    # On a logarithmic axis, only a decay can start at 0.
    if untuned is not None and (untuned != 0 or key in DECAYS):
        return Axis(key, [untuned], whole)
    if key == "lr":
        return Axis(key, [GUESSED_RATE], guessed=True)
    raise Failure(
        f"--tune={key}: it has no default above 0: name a first value, as in --tune={key}=0.1",
        WRONG_USAGE,
    )


def _goes_to_subject(cell: Cell, key: str) -> bool:
    if key in placeholders(*cell.args.words):
        return True
    return key not in placeholders(cell.spec) and cell.subject.accepts(key)


def run_of(cell: Cell, setting: Setting) -> Run:
    """Distribute the varied and the tuned values. The steps and the seed are still open."""
    all_values = {**cell.varied, **dict(setting)}
    spec = cell.spec
    subject_values = {}
    for key, value in all_values.items():
        if method_option(cell, key):
            if value != "":
                spec = with_option(spec, key, value)
        elif _goes_to_subject(cell, key):
            subject_values[key] = value
    return Run(cell, filled(spec, all_values), subject_values)
