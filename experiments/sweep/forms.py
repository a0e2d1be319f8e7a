"""The form in which a cell's method runs: the schedule of its allreduce, and the vertices of its gossip graph."""

from __future__ import annotations

import json
import re
from typing import Any, Sequence

from chorale._common.errors import WRONG_USAGE, Failure, Refused
from chorale.lab import schedules
from chorale.results import released

from .running import output_of

NAMED_SCHEDULE = re.compile(r"\b(inner)\s*=\s*(\[[^\[\]]*\]|[\w-]+(?![\w:-]))", re.IGNORECASE)


def keep_inner(text: str) -> str:
    """Return a list of specs in which every inner= survives the canonical spelling, which omits a default."""
    return NAMED_SCHEDULE.sub("inner=naive", text)


class Forms:
    """Asks the program how methods run. `open_specs` are those whose schedule is to be chosen."""

    def __init__(self, program: str, open_specs: Sequence[str] = ()) -> None:
        self.program = program
        self.answers: dict[tuple[str, ...], Any] = {}
        self.catalogue = self.query(["list"])
        self.open_specs = {
            spec for spec in open_specs if schedules.open_allreduce(self.catalogue, spec)
        }

    def query(self, words: list[str]) -> Any:
        if tuple(words) not in self.answers:
            code, output, error = output_of([self.program, *words, "--json"])
            if code != 0:
                raise (Refused if code == WRONG_USAGE else Failure)(
                    error or f"exit code {code} and no message"
                )
            self.answers[tuple(words)] = json.loads(output)
        return self.answers[tuple(words)]

    def best(self, spec: str, options: Sequence[str]) -> str:
        """Return the spec that runs in place of `spec`. `options` describe the cell to `chorale sim train`."""
        if spec not in self.open_specs:
            return spec
        try:
            return schedules.fastest(self.query, spec, options, buckets=False).spec
        except Failure as failure:
            if not isinstance(failure, Refused):
                raise
            return (
                spec  # The cell's own run reports the refusal, unless only the simulator refuses.
            )

    def schedule(self, spec: str) -> str:
        """Return the schedule of a method's allreduce, or an empty string if it has none."""
        name, _, rest = spec.partition(":")
        if "inner" in (given := released.options_of(rest)):
            return re.sub(r"^\[(.*)\]$", r"\1", given["inner"])
        if not schedules.open_allreduce(self.catalogue, spec):
            return ""
        entry = next(entry for entry in self.catalogue["algorithms"] if entry["name"] == name)
        return next(
            str(option["default"]) for option in entry["options"] if option["key"] == "inner"
        )

    def gossip(self, spec: str, layout: Sequence[str]) -> dict[str, str]:
        """Return the columns `gossip_over` and `gossip_exact`. `layout` holds -n, and --nodes or --platform."""
        traits = {entry["name"]: entry["traits"] for entry in self.catalogue["algorithms"]}
        if "mixing" not in traits.get(spec.partition(":")[0], ()):
            return {}
        text = output_of([self.program, "explain", f"--allreduce={spec}", *layout])[1]
        over = re.search(r"^decided .* over \d+ (node|site|worker)", text, re.MULTILINE)
        exact = re.search(r"^exact after +1$", text, re.MULTILINE)
        return (
            {"gossip_over": f"{over[1]}s", "gossip_exact": "yes" if exact else "no"} if over else {}
        )
