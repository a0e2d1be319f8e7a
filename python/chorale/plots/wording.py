"""The user's changes to the texts of a figure, for `chorale plot --rename` and `--bare`."""

from __future__ import annotations

from typing import Sequence

from chorale._common.errors import Failure


class Wording:
    """One figure's labels. It notes what the figure asks for, so use it for one figure only."""

    def __init__(self, rules: Sequence[str] = (), is_bare: bool = False) -> None:
        """Each rule is OLD=NEW. A bare figure has neither a title nor footnotes."""
        self.is_bare = is_bare
        self.omitted: list[str] = []  # the title and the footnotes of a bare figure
        self._rules = list(rules)
        self._used_rules: set[str] = set()
        self._names: list[str] = []

    def of(self, name: str) -> str:
        """Return the text for the name of a curve, a panel or an axis. The last rule counts.

        Both sides of a rule may contain "=", so only the names show where a rule is split.
        """
        text = name
        if name:
            self._names.append(name)
            for rule in self._rules:
                if rule.startswith(f"{name}="):
                    self._used_rules.add(rule)
                    text = rule[len(name) + 1 :]
        return text

    def either(self, alias: str, name: str) -> str:
        """Return the argument of of() for a name that a rule may also call by an alias."""
        return alias if any(rule.startswith(f"{alias}=") for rule in self._rules) else name

    def with_suffix(self, name: str, suffix: str) -> str:
        """Return the text for a title that a rule may name with or without its suffix."""
        return self.of(self.either(name, name + suffix))

    def check_all_used(self) -> None:
        """Raise Failure if the finished figure has no name for one of the rules."""
        for rule in self._rules:
            if rule not in self._used_rules:
                names = ", ".join(map(repr, dict.fromkeys(self._names)))
                raise Failure(
                    f"--rename={rule}: the figure has no such label: "
                    f"write OLD=NEW, where OLD is one of {names}"
                )
