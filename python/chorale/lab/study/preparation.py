"""Gives each cell its subject and its search, and checks the keys of --tune and --vary."""

from __future__ import annotations

from typing import Any, Sequence

from chorale._common.errors import WRONG_USAGE, Failure

from ..experiment import Experiment
from ..grid import Cell
from ..grid.placeholders import SUPPLIED, placeholders
from ..subjects import Script, Subject, Trainer, is_script
from ..tuning import Search
from . import keys

SUBJECT_OPTIONS = ("profile", "pass", "wire", "inject")  # the study's options that a subject reads


def _tuned_keys(cell: Cell) -> dict[str, list[str]]:
    """Return the typed first values of each tuned key. The default is the rate, if there is one."""
    words = cell.args.words
    if cell.args.tune is not None:
        tuned = cell.args.tune
    elif is_script(words) and "lr" not in placeholders(*words):
        tuned = {}
    else:
        tuned = {"lr": []}
    return {key: typed for key, typed in tuned.items() if key not in cell.varied}


def _check_placeholders(cell: Cell) -> None:
    with_value = {*_tuned_keys(cell), *cell.varied, *SUPPLIED}
    without_value = sorted(placeholders(cell.spec, *cell.args.words) - with_value)
    if without_value:
        raise Failure(
            f"the placeholder {{{without_value[0]}}} has no value: name it in --tune or --vary",
            WRONG_USAGE,
        )


def _probed_values(study: Experiment, cell: Cell) -> dict[str, Any]:
    """Return the values with which the cell's subject runs its probes."""
    words = cell.args.words
    kind = Script if is_script(words) else Trainer
    in_words = placeholders(*words)

    def is_option_of_subject(key: str) -> bool:
        return not keys.method_option(cell, key) and kind.takes(study, key)

    values: dict[str, Any] = {}
    for key, value in cell.varied.items():
        if key in in_words or is_option_of_subject(key):
            values[key] = value
    if is_script(words):  # Unlike the trainer, a script has no defaults for its placeholders.
        tuned = _tuned_keys(cell)
        search = Search([keys.axis_of(cell, key, tuned[key]) for key in tuned if key in in_words])
        values.update(search.setting(search.origin))
    return values


def _search_of(cell: Cell) -> Search:
    tuned = _tuned_keys(cell)
    return Search([keys.axis_of(cell, key, tuned[key]) for key in tuned if keys.uses(cell, key)])


def _check_that_keys_are_used(cells: Sequence[Cell]) -> None:
    """A method may ignore a key. One that all ignore is probably misspelt."""
    args = cells[0].args
    varied = [key for key in args.vary or {} if key != "workers"]
    tuned = list(args.tune or {})
    for option, named_keys in (("vary", varied), ("tune", tuned)):
        for key in named_keys:
            if not any(keys.uses(cell, key) for cell in cells):
                raise Failure(
                    f"--{option}={key}: it is neither a placeholder {{{key}}} "
                    "nor an open option of a method or of chorale train: check the spelling",
                    WRONG_USAGE,
                )


def set_up(study: Experiment, cells: Sequence[Cell]) -> None:
    """Set each cell's `subject` and `search`. Cells share a subject if its probes are the same."""
    subjects: dict[str, Subject] = {}
    profiles: dict[Any, str] = {}
    for cell in cells:
        _check_placeholders(cell)
        values = _probed_values(study, cell)
        options = [cell.args[key] for key in SUBJECT_OPTIONS]
        description = repr((cell.workers, cell.args.words, values, options))
        if description not in subjects:
            if is_script(cell.args.words):
                subjects[description] = Script(study, cell, values)
            else:
                subjects[description] = Trainer(study, cell, values, profiles)
        cell.subject = subjects[description]
        cell.search = _search_of(cell)
    _check_that_keys_are_used(cells)
