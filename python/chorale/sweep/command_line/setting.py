"""What the sweep knows about one of its options. setting_table.py lists them all."""

from __future__ import annotations

import enum
from typing import Any, Callable, NamedTuple

from chorale.lab.options import FLAG, Option

from . import scopes


class Use(enum.Flag):
    """Where the value of a setting goes.

    Whatever goes into a command goes into the key too. Rows whose keys differ in a setting are
    ranked separately, under headings that state it; chorale/results/keys.py lists the exceptions.
    """

    SWEEP = 0  # It selects the cells or steers the sweep, and is no part of a cell.
    KEY = 1  # the key of the cell's row
    TRAIN = 2 | KEY  # `chorale train`
    SIM = 4 | KEY  # `chorale sim train`
    BOTH = TRAIN | SIM


class Setting(NamedTuple):
    """One option. A new one needs the default None, or no stored row would match its key."""

    name: str
    help: str
    type: Callable[[str], Any] = str
    default: str | None = None  # as the user would type it

    use: Use = Use.SWEEP
    scope: scopes.Scope = scopes.ALWAYS  # the cells that have it
    effect: scopes.Scope | None = None  # if the warning about an unused option needs another scope
    spares_baseline: bool = False  # A cell of one worker does not have it.
    spares_control: bool = False  # The commands of the algorithm `none` leave it out.
    per_entry: bool = False  # An --entry may set it, because it does not change the baseline.

    spell: Callable[[Any], str] = str  # turns the value into the text of keys and commands
    passed_as: str = ""  # the option of the command, if it has another name
    implied: Any = None  # Keys and commands leave this value out.
    key_if_unset: str = ""  # Stored keys have this text for None.

    checked_by_train: bool = False  # `chorale train` checks the value, and gives its spelling.
    launchers: tuple[str, ...] = ()  # if only these kinds of launcher accept it
    is_local: bool = False  # --recompute drops it, as it drops all options of a launcher.
    letter: str | None = None
    same_as: str | None = None  # if it is an alias, the name of the original
    joiner: str = ""  # joins the texts of a repeated option; otherwise the last one counts

    def option(self, group: str) -> Option:
        return Option(
            self.name,
            self.default,
            self.help,
            self.type,
            group,
            self.letter,
            self.same_as,
            repeats=bool(self.joiner),
            joiner=self.joiner,
        )

    def text(self, value: Any) -> str | None:
        """Return a value as keys and commands spell it, or None if they leave it out."""
        if self.type is FLAG:
            return "yes" if value else None
        if value in (None, "", self.implied):
            return None
        return self.spell(value)
