"""The form in which a cell's method runs: its allreduce's schedule, and its gossip graph."""

from __future__ import annotations

import json
import re
import threading
from typing import Any, Sequence

from chorale._common import inner
from chorale._common import spec as specs
from chorale._common.errors import Failure, Refused
from chorale.results.cells import MEETINGS

from .. import running
from . import catalogue

# This matches inner=NAME and inner=[SPEC] in a list of specs as the user typed it, with any case
# and spacing. A value with brackets inside its brackets is never the default, and is skipped.
NAMED_SCHEDULE = re.compile(r"\binner\s*=\s*(\[[^\[\]]*\]|[\w-]+(?![\w:-]))", re.IGNORECASE)
NAMED_MARK = "inner=naive"


def keep_inner(text: str) -> str:
    """Replace each named schedule in a list of specs by one that is no method's default.

    The canonical spelling omits a default such as inner=ring. The canonical spelling of this
    result still shows which specs name their schedule.
    """
    return NAMED_SCHEDULE.sub(NAMED_MARK, text)


class Forms:
    """Asks the program how methods run.

    A spec is open if its method has an allreduce whose schedule the sweep may choose. The caller
    passes the specs in which the user has named no schedule, and those with an allreduce are kept.
    """

    def __init__(
        self, program: str, open_specs: Sequence[str] = (), proved_together: Sequence[str] = ()
    ) -> None:
        self.program = program
        self._proved_together = list(proved_together)  # One command proves them all on a layout.
        self.catalogue = catalogue.listing()
        self.answers: dict[tuple[str, ...], Any] = {("list",): self.catalogue}
        self._locks: dict[tuple[str, ...], threading.Lock] = {}  # so that no two threads ask alike
        # The stderr of each query, also of one that has failed.
        self.messages: dict[tuple[str, ...], str] = {}
        self.entries = {entry["name"]: entry for entry in self.catalogue["algorithms"]}
        self.open_specs = {
            spec for spec in open_specs if inner.open_allreduce(self.catalogue, spec)
        }

    def query(self, words: list[str]) -> Any:
        """Return the JSON of `chorale WORDS --json`, and remember it. Raises Refused or Failure."""
        key = tuple(words)
        with self._locks.setdefault(key, threading.Lock()):
            if key not in self.answers:
                done = running.run_query([self.program, *words, "--json"])
                self.messages[key] = done.stderr
                self.answers[key] = json.loads(running.check(done))
        return self.answers[key]

    def best(self, spec: str, options: Sequence[str]) -> str:
        """Return the spec with its fastest schedule. `options` are those of `chorale sim train`."""
        if spec not in self.open_specs:
            return spec
        try:
            words = ["sim", "train", f"--allreduce={spec}", *options, "--choose=inner"]
            return str(self.query(words)["allreduce"])
        except Refused:
            # The cell's own run reports the refusal, unless only the simulator refuses.
            return spec

    def fault(self, spec: str, nodes: str) -> str:
        """Return why a schedule of the spec is wrong on these nodes, or "". Raises Failure."""
        layout = f"1x{nodes}" if nodes.isdecimal() else nodes
        together = self._proved_together if spec in self._proved_together else [spec]
        named = [f"--allreduce={each}" for each in together]
        key = ("verify", *named, f"--nodes={layout}", "--quick")
        with self._locks.setdefault(key, threading.Lock()):
            if key not in self.answers:
                done = running.run_query([self.program, *key, "--json"])
                # A broken or refused spec has both a result and an exit code.
                self.answers[key] = json.loads(done.stdout or running.check(done))
        result = self.answers[key]["results"][together.index(spec)]
        return "" if result["ok"] or result["refused"] else str(result["reason"])

    def prove(self, spec: str, nodes: str) -> None:
        """Raise Failure if the spec has a fault, so that it is never ranked."""
        if fault := self.fault(spec, nodes):
            raise Failure(f"chorale verify cannot prove it: {fault}")

    def schedule(self, spec: str) -> str:
        """Return the schedule of a method's allreduce, or an empty string if it has none."""
        name, options = specs.parse(spec)
        if "inner" in options:
            return specs.without_brackets(options["inner"])
        if not inner.open_allreduce(self.catalogue, spec):
            return ""
        defaults = {option["key"]: option["default"] for option in self.entries[name]["options"]}
        return str(defaults["inner"])

    def meets(self, spec: str, workers: int) -> bool:
        """True for an asynchronous method, whose partners depend on when the workers arrive."""
        try:
            (explained,) = self.query(["explain", f"--allreduce={spec}", f"-n{workers}"])["rows"]
        except Failure:
            return False  # The cell's own run reports the cause.
        return bool(explained.get("asynchronous"))

    def exchange(self, spec: str, words: Sequence[str]) -> dict[str, Any]:
        """Return the columns `decided` and `wire_sum_error`. `words` are options of `explain`."""
        try:
            (explained,) = self.query(["explain", f"--allreduce={spec}", *words])["rows"]
        except Failure:
            return {}  # The cell has run, and its row is worth keeping without these columns.
        return {name: explained.get(name) for name in ("decided", "wire_sum_error")}

    def has_pages(self, wire: str) -> bool:
        name, _ = specs.parse(wire)
        formats = self.catalogue["wire_formats"]
        return any(each["name"] == name and each["page"] for each in formats)

    def partners(self, spec: str, layout: Sequence[str]) -> dict[str, str]:
        """Return the columns `gossip_over` and `gossip_exact`, if the method has partners.

        `layout` holds -n, and --nodes or --platform.
        """
        try:
            (explained,) = self.query(["explain", f"--allreduce={spec}", *layout])["rows"]
        except Failure:
            return {}  # The cell has run, and its row is worth keeping without these columns.
        if explained.get("asynchronous"):
            return {"gossip_over": MEETINGS}
        name, _ = specs.parse(spec)
        if name not in self.entries or "mixing" not in self.entries[name]["traits"]:
            return {}
        for exchange in explained["exchanges"]:
            if "over" in exchange:  # Only an exchange along a graph has this field.
                is_exact = exchange["exact_after"] == 1
                return {
                    "gossip_over": exchange["over"],
                    "gossip_exact": "yes" if is_exact else "no",
                }
        return {}
