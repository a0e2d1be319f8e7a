"""Refuses placeholders without a value, and keys or methods that a study could not use."""

from __future__ import annotations

from typing import Sequence

from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.spec import with_option

from ..grid import Cell
from ..grid.placeholders import SUPPLIED, placeholders
from ..grid.specs import in_python
from ..subjects import is_script
from .keys import Keys, Meaning

# An entry must not set these options, each for the given reason.
SAME_IMAGES = "all methods are scored on the same images, so put it after --"
EQUAL_FOR_ALL_ENTRIES = {
    "workers": "all methods use the worker count of -n",
    "eval-images": SAME_IMAGES,
    "holdout": SAME_IMAGES,
}


def _check_placeholders(keys: Keys) -> None:
    cell = keys.cell
    with_value = {*keys.tuned(), *cell.varied, *cell.own, *SUPPLIED}
    without_value = sorted(placeholders(cell.spec, *cell.args.words) - with_value)
    if without_value and cell.control:  # Only entries have given it values.
        raise Failure(
            f"the placeholder {{{without_value[0]}}} has no value for the controls: "
            "name it in --tune or --vary, or pass --no-controls",
            WRONG_USAGE,
        )
    if without_value:
        raise Failure(
            f"the placeholder {{{without_value[0]}}} has no value: name it in --tune or --vary",
            WRONG_USAGE,
        )


def _check_method(cell: Cell) -> None:
    if in_python(cell.spec) and not is_script(cell.args.words):
        raise Failure(
            f"{cell.name}: a method in Python needs a PyTorch script: "
            "name one after --, or write the method in C",
            WRONG_USAGE,
        )


def _check_scored_model(cell: Cell) -> None:
    given = [f"--{key}" for key in ("own-model", "shared-model") if cell.args[key]]
    if len(given) > 1:
        raise Failure(f"{' and '.join(given)} select different models: use only one", WRONG_USAGE)
    if given and not is_script(cell.args.words):
        raise Failure(
            f"{given[0]}: the built-in trainer is scored by the average model: "
            "remove the option, or name a PyTorch script after --",
            WRONG_USAGE,
        )


def _check_own_option(keys: Keys, key: str, value: str) -> None:
    cell = keys.cell
    meaning = keys.meaning(key, own=True)
    if meaning is Meaning.SPEC_PLACEHOLDER:  # It reaches no subject, so it may have any name.
        return
    if key in EQUAL_FOR_ALL_ENTRIES:
        cure = EQUAL_FOR_ALL_ENTRIES[key]
    elif meaning is not Meaning.NOTHING:
        return
    elif keys.meaning(key) is Meaning.METHOD_OPTION:
        cure = f"it is an option of the method, as in {with_option(cell.spec, key, value)}"
    elif is_script(cell.args.words):
        cure = f"a script takes --wire, --inject, --pass, or a placeholder such as {{{key}}}"
    else:
        cure = "see chorale train --help=all"
    raise Failure(f"--entry='{cell.name}': --entry takes no --{key}: {cure}", WRONG_USAGE)


def check_cell(keys: Keys) -> None:
    """Call this before the cell's probes, which would fail less clearly."""
    _check_placeholders(keys)
    _check_method(keys.cell)
    _check_scored_model(keys.cell)
    if not keys.cell.control:
        for key, value in keys.cell.own.items():
            _check_own_option(keys, key, value)


def check_that_keys_are_used(keys_of_cells: Sequence[Keys]) -> None:
    """A method may ignore a key. One that all cells ignore is probably misspelt."""
    first = keys_of_cells[0].cell
    varied = [key for key in first.varied if key != "workers"]
    tuned = list(first.tuned or {})
    for option, named_keys in (("vary", varied), ("tune", tuned)):
        for key in named_keys:
            if all(keys.meaning(key) is Meaning.NOTHING for keys in keys_of_cells):
                raise Failure(
                    f"--{option}={key}: it is neither a placeholder {{{key}}} "
                    "nor an option of chorale train, nor a method's option that you left unset: "
                    "check the spelling",
                    WRONG_USAGE,
                )
