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
        self._aliases: dict[str, dict[str, str]] = {}  # by name, the mark to add for each alias

    def of(self, name: str) -> str:
        """Return the text for the name of a curve, a panel or an axis. The last rule counts.

        Both sides of a rule may contain "=", so only the names show where a rule is split.
        """
        text = name
        if name:
            self._names.append(name)
            for rule in self._rules:
                for old, mark in {**self._aliases.get(name, {}), name: ""}.items():
                    if rule.startswith(f"{old}="):
                        self._used_rules.add(rule)
                        text = rule[len(old) + 1 :] + mark
        return text

    def know_algorithm(self, name: str, aliases: Sequence[str], mark: str) -> None:
        """Let rules call the algorithm with this `name` by its aliases too.

        The new name keeps the `mark`, unless the rule names that too.
        """
        for alias in aliases:
            if alias != name:
                self._aliases.setdefault(name, {})[alias] = "" if alias.endswith(mark) else mark

    def with_suffix(self, name: str, suffix: str) -> str:
        """Return the text for a title that a rule may name with or without its suffix."""
        is_named_alone = any(rule.startswith(f"{name}=") for rule in self._rules)
        return self.of(name if is_named_alone else name + suffix)

    def check_all_used(self) -> None:
        """Raise Failure if the finished figure has no name for one of the rules."""
        for rule in self._rules:
            if rule not in self._used_rules:
                names = ", ".join(map(repr, dict.fromkeys(self._names)))
                raise Failure(
                    f"--rename={rule}: the figure has no such label: "
                    f"write OLD=NEW, where OLD is one of {names}"
                )
