"""Gives each cell its subject and its search, and checks the keys of --tune and --vary.

The subject is the trainer or the script that a cell runs. Creating one takes time, because it
measures itself with short runs, the probes. So cells share a subject where they can. The search
is the state of a cell's tuning, and starts at the subject's defaults.
"""

from __future__ import annotations

from typing import Any, Sequence

from chorale._common.errors import WRONG_USAGE, Failure

from ..experiment import Experiment
from ..grid import Cell
from ..grid.placeholders import SUPPLIED, placeholders
from ..options import Values
from ..subjects import Description, Script, Subject, Trainer, is_script
from ..tuning import Axis, Search, first_setting
from . import keys


def _tuned_keys(cell: Cell) -> dict[str, list[str]]:
    """Return each tuned key with the first values that --tune lists for it, which may be none.

    Without --tune, the learning rate is tuned if the subject has one.
    """
    words = cell.args.words
    if cell.args.tune is not None:
        tuned = cell.args.tune
    elif is_script(words) and "lr" not in placeholders(*words):
        tuned = {}
    else:
        tuned = {"lr": []}
    return {key: first_values for key, first_values in tuned.items() if key not in cell.varied}


def _check_placeholders(cell: Cell) -> None:
    with_value = {*_tuned_keys(cell), *cell.varied, *SUPPLIED}
    without_value = sorted(placeholders(cell.spec, *cell.args.words) - with_value)
    if without_value:
        raise Failure(
            f"the placeholder {{{without_value[0]}}} has no value: name it in --tune or --vary",
            WRONG_USAGE,
        )


def _varied_values_of_subject(study: Experiment, cell: Cell) -> dict[str, Any]:
    """Return those varied values that go to the subject, and not to the method."""
    words = cell.args.words
    kind = Script if is_script(words) else Trainer
    values = {}
    for key, value in cell.varied.items():
        is_option = not keys.method_option(cell, key) and kind.takes(study, key)
        if is_option or key in placeholders(*words):
            values[key] = value
    return values


def _first_values_of_script(cell: Cell) -> dict[str, float]:
    """Return a value for each tuned placeholder, because a script has no defaults for them."""
    axes = []
    for key, first_values in _tuned_keys(cell).items():
        if key in placeholders(*cell.args.words):
            axes.append(keys.axis_of(key, first_values, untuned=None))
    return dict(first_setting(axes))


def _description_of_subject(study: Experiment, cell: Cell) -> Description:
    values = _varied_values_of_subject(study, cell)
    if is_script(cell.args.words):
        values.update(_first_values_of_script(cell))
    return Description(
        workers=cell.workers,
        words=cell.args.words,
        values=values,
        profile=cell.args.profile,
        pass_time=cell.args["pass"],
        wire=cell.args.wire,
        inject=cell.args.inject,
    )


class _Subjects:
    """Creates one subject for each description."""

    def __init__(self, study: Experiment) -> None:
        self.study = study
        self.by_description: dict[str, Subject] = {}
        self.measured_profiles: dict[Any, str] = {}  # The trainers fill and share this.

    def of(self, cell: Cell) -> Subject:
        """Return a cell's subject. A new one runs its probes first."""
        description = _description_of_subject(self.study, cell)
        text = repr(description)  # The description itself is not hashable.
        if text not in self.by_description:
            self.by_description[text] = self._create(description, cell.platform)
        return self.by_description[text]

    def _create(self, description: Description, platform: str) -> Subject:
        if is_script(description.words):
            return Script(self.study, description, platform)
        return Trainer(self.study, description, self.measured_profiles)


def _axes_of(cell: Cell, subject: Subject) -> list[Axis]:
    """Return an axis for each tuned key that means something in this cell."""
    axes = []
    for key, first_values in _tuned_keys(cell).items():
        if keys.uses(cell, subject, key):
            untuned = keys.untuned_value(cell, subject, key)
            axes.append(keys.axis_of(key, first_values, untuned))
    return axes


def _check_that_keys_are_used(args: Values, subjects: dict[Cell, Subject]) -> None:
    """A method may ignore a key. One that all cells ignore is probably misspelt."""
    varied = [key for key in args.vary or {} if key != "workers"]
    tuned = list(args.tune or {})
    for option, named_keys in (("vary", varied), ("tune", tuned)):
        for key in named_keys:
            if not any(keys.uses(cell, subject, key) for cell, subject in subjects.items()):
                raise Failure(
                    f"--{option}={key}: it is neither a placeholder {{{key}}} "
                    "nor an open option of a method or of chorale train: check the spelling",
                    WRONG_USAGE,
                )


def set_up(study: Experiment, cells: Sequence[Cell]) -> None:
    """Set each cell's `subject` and `search`. No function of this module reads these two fields."""
    shared = _Subjects(study)
    subjects: dict[Cell, Subject] = {}
    for cell in cells:
        _check_placeholders(cell)  # A probe would fail less clearly on one without a value.
        subject = shared.of(cell)
        subjects[cell] = subject
        cell.subject = subject
        cell.search = Search(_axes_of(cell, subject))
    _check_that_keys_are_used(cells[0].args, subjects)
