"""What a key means in one cell, and which of its values counts. No other module decides either.

A key means the first of these that exists (docs/study.md):

1. a placeholder after `--`, which may be in the method's spec too;
2. a placeholder in the method's spec alone;
3. an open option of the method;
4. an option of the subject.

A cell's own option skips the third meaning, because an entry's spec could have spelt that out. So
`--entry='diloco --momentum=0.5' --tune=momentum` fixes the trainer's momentum, and tunes DiLoCo's.

If several values have the same key and the same meaning, the first of these counts:

1. the cell's own option;
2. the tuned value (only a control tunes a key that is also varied);
3. the varied value.
"""

from __future__ import annotations

import enum
from typing import Any, Callable

from chorale._common.spec import with_option

from ..grid import Cell
from ..grid.options import WIRE
from ..grid.placeholders import filled, placeholders
from ..grid.specs import open_options
from ..subjects import Run, is_script
from ..tuning import Setting

# A method's option is left alone if it has this key and this default.
IGNORED_OPTIONS = (
    ("period", "0"),  # A period would make gossip another method.
    ("momentum", "keep"),  # The `momentum` of local SGD is no number.
)
EXCHANGE_OPTIONS = (WIRE, "inject")  # of a subject; the probes do not need an entry's values


class Meaning(enum.Enum):
    """The meanings of a key, in the order of their precedence."""

    WORDS_PLACEHOLDER = enum.auto()
    SPEC_PLACEHOLDER = enum.auto()
    METHOD_OPTION = enum.auto()
    SUBJECT_OPTION = enum.auto()
    NOTHING = enum.auto()


FOR_SUBJECT = (Meaning.WORDS_PLACEHOLDER, Meaning.SUBJECT_OPTION)


class Keys:
    """The keys of one cell, whose subject need not exist yet.

    `subject_takes` says whether a key is an option of that subject.
    """

    def __init__(self, cell: Cell, subject_takes: Callable[[str], bool]) -> None:
        self.cell = cell
        self._subject_takes = subject_takes

    def meaning(self, key: str, own: bool = False) -> Meaning:
        """Return what a tuned or varied key means, or with `own`, the key of an own option."""
        if key in placeholders(*self.cell.args.words):
            return Meaning.WORDS_PLACEHOLDER
        if key in placeholders(self.cell.spec):
            return Meaning.SPEC_PLACEHOLDER
        if not own and self._is_method_option(key):
            return Meaning.METHOD_OPTION
        if self._subject_takes(key):
            return Meaning.SUBJECT_OPTION
        return Meaning.NOTHING

    def _is_method_option(self, key: str) -> bool:
        if self.cell.control:  # Its method is fixed.
            return False
        option = open_options(self.cell.spec).get(key)
        return option is not None and (key, option["default"]) not in IGNORED_OPTIONS

    def _asked_to_tune(self) -> dict[str, list[str]]:
        """Without --tune, the learning rate is tuned if the subject has one."""
        if self.cell.tuned is not None:
            return self.cell.tuned
        words = self.cell.args.words
        lacks_rate = is_script(words) and "lr" not in placeholders(*words)
        return {} if lacks_rate else {"lr": []}

    def _is_fixed(self, key: str) -> bool:
        if key in self.cell.varied:
            return True
        return key in self.cell.own and self.meaning(key, own=True) is self.meaning(key)

    def tuned(self) -> dict[str, list[str]]:
        """Return each tuned key with the first values that --tune lists for it, if any."""
        asked = self._asked_to_tune()
        return {key: values for key, values in asked.items() if not self._is_fixed(key)}

    def _own_values(self) -> dict[str, str]:
        """Return the own options that go to the subject.

        A control's `workers` is no option of a script, but goes to it too.
        """
        return {
            key: value
            for key, value in self.cell.own.items()
            if self.meaning(key, own=True) is not Meaning.SPEC_PLACEHOLDER
        }

    def probed_values(self) -> dict[str, Any]:
        """Return the varied and own values with which the subject runs its probes.

        These are part of a stored probe's name, so after a change a resumed study probes again.
        """
        values = {}
        for key, value in self.cell.varied.items():
            meaning = self.meaning(key)
            # Unlike a training, a probe also gets an option that the spec's placeholder hides.
            is_hidden_option = meaning is Meaning.SPEC_PLACEHOLDER and self._subject_takes(key)
            if meaning in FOR_SUBJECT or is_hidden_option:
                values[key] = value
        if self.cell.control:  # It shares the subject of an entry without own options.
            return values
        for key, value in self._own_values().items():
            is_option = self.meaning(key, own=True) is Meaning.SUBJECT_OPTION
            is_about_exchanges = is_option and key in EXCHANGE_OPTIONS
            if not is_about_exchanges:
                values[key] = value
        return values

    def run(self, setting: Setting, spec: str) -> Run:
        """Distribute the varied, tuned and own values between this spec and the subject."""
        values = {**self.cell.varied, **dict(setting)}
        subject_values = {}
        for key, value in values.items():
            meaning = self.meaning(key)
            if meaning in FOR_SUBJECT:
                subject_values[key] = value
            elif meaning is Meaning.METHOD_OPTION and value != "":  # "" leaves the option out.
                spec = with_option(spec, key, value)
        subject_values.update(self._own_values())
        return Run(self.cell, filled(spec, {**values, **self.cell.own}), subject_values)


def run_of(cell: Cell, setting: Setting, scheduled_spec: str = "") -> Run:
    """Return the run of a cell that has its subject. The caller sets the steps and the seed.

    `scheduled_spec` replaces the cell's spec.
    """
    return Keys(cell, cell.subject.accepts).run(setting, scheduled_spec or cell.spec)
