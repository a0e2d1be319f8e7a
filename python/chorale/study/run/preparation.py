"""Gives each cell its subject and its search.

The subject is the trainer or the script that a cell runs. Creating one takes time, because it
measures itself with short runs, the probes. So cells share a subject where they can. The search
is the state of a cell's tuning, and starts at the subject's defaults.
"""

from __future__ import annotations

import functools
from typing import Any, Sequence

from ..grid import Cell
from ..subjects import Description, Script, Store, Subject, Trainer, is_script
from ..tuning import WITHOUT_EFFECT_ON_TIME, Search
from .axes import axes_of, first_values_of_script
from .checks import check_cell, check_that_keys_are_used
from .keys import Keys
from .metrics import check_metrics


def _keys_of(store: Store, cell: Cell) -> Keys:
    kind = Script if is_script(cell.args.words) else Trainer
    return Keys(cell, functools.partial(kind.takes, store))


def _description_of_subject(keys: Keys) -> Description:
    cell = keys.cell
    values = keys.probed_values()
    if is_script(cell.args.words):
        values.update(first_values_of_script(keys))
    return Description(
        workers=cell.workers,
        words=cell.args.words,
        values=values,
        profile=cell.args.profile,
        pass_time=cell.args["pass"],
        wire=cell.args.wire,
        inject=cell.args.inject,
        reduce_on=cell.args["reduce-on"],
        own_model=bool(cell.args["own-model"]),
        shared_model=bool(cell.args["shared-model"]),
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

    def of(self, cell: Cell, description: Description) -> Subject:
        """Return a cell's subject. A new one runs its probes first."""
        text = _sharing_key(cell, description)
        if text not in self.by_description:
            self.by_description[text] = self._create(description, cell.platform)
        return self.by_description[text]

    def _create(self, description: Description, platform: str) -> Subject:
        if is_script(description.words):
            return Script(self.store, description, platform)
        return Trainer(self.store, description, self.measured_profiles)


def set_up(store: Store, cells: Sequence[Cell]) -> None:
    """Set each cell's `subject` and `search`. Raises Failure."""
    subjects = _Subjects(store)
    keys_of_cells = [_keys_of(store, cell) for cell in cells]
    for cell, keys in zip(cells, keys_of_cells):
        check_cell(keys)
        cell.subject = subjects.of(cell, _description_of_subject(keys))
        cell.search = Search(axes_of(keys, cell.subject))
    check_that_keys_are_used(keys_of_cells)
    check_metrics(store.study, cells[0])
