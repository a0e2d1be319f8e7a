"""Gives each cell its subject and its search, and checks the keys of --tune and --vary.

The subject is the trainer or the script that a cell runs. Creating one takes time, because it
measures itself with short runs, the probes. So cells share a subject where they can. The search
is the state of a cell's tuning, and starts at the subject's defaults.
"""

from __future__ import annotations

from typing import Any, Sequence

from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.spec import with_option

from ..grid import Cell
from ..grid.options import WIRE
from ..grid.placeholders import SUPPLIED, placeholders
from ..grid.specs import in_python
from ..subjects import Description, Script, Store, Subject, Trainer, is_script
from ..tuning import WITHOUT_EFFECT_ON_TIME, Axis, Search, first_setting
from . import keys
from .metrics import check_metrics


def _tuned_keys(cell: Cell) -> dict[str, list[str]]:
    """Return each tuned key with the first values that --tune lists for it, which may be none.

    Without --tune, the learning rate is tuned if the subject has one.
    """
    words = cell.args.words
    if cell.tuned is not None:
        tuned = cell.tuned
    elif is_script(words) and "lr" not in placeholders(*words):
        tuned = {}
    else:
        tuned = {"lr": []}
    fixed = {*cell.varied, *(key for key in cell.own if not keys.method_option(cell, key))}
    return {key: first_values for key, first_values in tuned.items() if key not in fixed}


def _further_axes_of_control(cell: Cell, subject: Subject) -> list[Axis]:
    """With equal steps, fewer bytes would gain nothing, and accumulation would add free images."""
    tunes_nothing = cell.tuned == {}
    if not cell.control or not cell.budget_s or tunes_nothing:
        return []
    axes = []
    for key in cell.control.also_tuned:
        if not subject.accepts(key) or key in placeholders(*cell.args.words):
            continue
        if key == WIRE:
            typed = [*(cell.tuned or {}).get(WIRE, []), cell.varied.get(WIRE, cell.args.wire)]
            axes.append(keys.axis_of(key, [*keys.WIRE_FORMATS, *filter(None, typed)], None))
        elif key not in {*cell.varied, *_tuned_keys(cell)}:
            axes.append(keys.axis_of(key, [], subject.untuned_value(key)))
    return axes


def _check_placeholders(cell: Cell) -> None:
    with_value = {*_tuned_keys(cell), *cell.varied, *cell.own, *SUPPLIED}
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


def _takes(store: Store, cell: Cell, key: str) -> bool:
    """True if a key is an option of the cell's subject, which need not exist yet."""
    kind = Script if is_script(cell.args.words) else Trainer
    return kind.takes(store, key)


def _varied_values_of_subject(store: Store, cell: Cell) -> dict[str, Any]:
    """Return those varied values that go to the subject, and not to the method."""
    values = {}
    for key, value in cell.varied.items():
        is_option = not keys.method_option(cell, key) and _takes(store, cell, key)
        if is_option or key in placeholders(*cell.args.words):
            values[key] = value
    return values


def _own_values_of_subject(store: Store, cell: Cell) -> dict[str, Any]:
    """Check an entry's own options, and return those that the probes need."""
    if cell.control:
        return {}
    own = keys.own_of(cell)
    for key in own:
        if key == "workers":
            cure = "all entries use the worker count of -n"
        elif key in ("eval-images", "holdout"):
            cure = "all entries are scored on the same images, so put it after --"
        elif _takes(store, cell, key) or key in placeholders(*cell.args.words):
            continue
        elif keys.method_option(cell, key):
            cure = f"it is an option of the method, as in {with_option(cell.spec, key, own[key])}"
        elif is_script(cell.args.words):
            cure = f"a script takes --wire, --inject, --pass, or a placeholder such as {{{key}}}"
        else:
            cure = "see chorale train --help=all"
        raise Failure(f"--entry='{cell.name}': an entry has no --{key}: {cure}", WRONG_USAGE)
    about_exchanges = {WIRE, "inject"} - placeholders(*cell.args.words)
    return {key: value for key, value in own.items() if key not in about_exchanges}


def _first_values_of_script(cell: Cell) -> dict[str, float]:
    """Return a value for each tuned placeholder, because a script has no defaults for them."""
    axes = []
    for key, first_values in _tuned_keys(cell).items():
        if key in placeholders(*cell.args.words):
            axes.append(keys.axis_of(key, first_values, untuned=None))
    return dict(first_setting(axes))


def _description_of_subject(store: Store, cell: Cell) -> Description:
    values = {**_varied_values_of_subject(store, cell), **_own_values_of_subject(store, cell)}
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
        reduce_on=cell.args["reduce-on"],
    )


def _sharing_key(cell: Cell, description: Description) -> str:
    """Entries that differ only in a rate share a script's measured pass, and thus its noise."""
    values = dict(description.values)
    if is_script(description.words):
        for key in WITHOUT_EFFECT_ON_TIME - set(cell.varied):
            values.pop(key, None)
    return repr(description._replace(values=dict(sorted(values.items()))))


class _Subjects:
    """Creates one subject for each description."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.by_description: dict[str, Subject] = {}
        self.measured_profiles: dict[Any, str] = {}  # The trainers fill and share this.

    def of(self, cell: Cell) -> Subject:
        """Return a cell's subject. A new one runs its probes first."""
        description = _description_of_subject(self.store, cell)
        text = _sharing_key(cell, description)
        if text not in self.by_description:
            self.by_description[text] = self._create(description, cell.platform)
        return self.by_description[text]

    def _create(self, description: Description, platform: str) -> Subject:
        if is_script(description.words):
            return Script(self.store, description, platform)
        return Trainer(self.store, description, self.measured_profiles)


def _axes_of(cell: Cell, subject: Subject) -> list[Axis]:
    """Return an axis for each tuned key that means something in this cell."""
    axes = {}
    for key, first_values in _tuned_keys(cell).items():
        if keys.uses(cell, subject, key):
            untuned = keys.untuned_value(cell, subject, key)
            axes[key] = keys.axis_of(key, first_values, untuned)
    axes.update({axis.key: axis for axis in _further_axes_of_control(cell, subject)})
    return list(axes.values())


def _check_that_keys_are_used(subjects: dict[Cell, Subject]) -> None:
    """A method may ignore a key. One that all cells ignore is probably misspelt."""
    first = next(iter(subjects))
    varied = [key for key in first.varied if key != "workers"]
    tuned = list(first.tuned or {})
    for option, named_keys in (("vary", varied), ("tune", tuned)):
        for key in named_keys:
            if not any(keys.uses(cell, subject, key) for cell, subject in subjects.items()):
                raise Failure(
                    f"--{option}={key}: it is neither a placeholder {{{key}}} "
                    "nor an option of chorale train, nor a method's option that you left unset: "
                    "check the spelling",
                    WRONG_USAGE,
                )


def set_up(store: Store, cells: Sequence[Cell]) -> None:
    """Set each cell's `subject` and `search`."""
    shared = _Subjects(store)
    subjects: dict[Cell, Subject] = {}
    for cell in cells:
        _check_placeholders(cell)  # A probe would fail less clearly on one without a value.
        if in_python(cell.spec) and not is_script(cell.args.words):
            raise Failure(
                f"{cell.name}: a method in Python needs a PyTorch script: "
                "name one after --, or write the method in C",
                WRONG_USAGE,
            )
        subject = shared.of(cell)
        subjects[cell] = subject
        cell.subject = subject
        cell.search = Search(_axes_of(cell, subject))
    _check_that_keys_are_used(subjects)
    check_metrics(store.study, cells[0])
