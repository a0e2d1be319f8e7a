"""Translates between today's sweep and those of earlier releases.

An earlier release matters in three ways: --defaults asks for its results, --keep reuses its rows,
and a batch job that it has submitted runs its program under today's sweep. The layouts of runs.csv
are the subject of chorale/results/released.py, because the plots need them too.

To change a default, add a field to Defaults, and give the last release its former value here.
To begin a release, rename _TODAY, put the previous one into the chain of _before(), and list it in
RELEASES. Raise `rules` only if all GPU, replayed and simulated cells now run differently, because
that gives them all new keys. A narrower change adds a part to its own cells' keys in translate().
"""

from __future__ import annotations

import dataclasses
import os
import re
from typing import Any, Mapping, NamedTuple, Sequence

from chorale._places import EXPERIMENTS
from chorale.lab.former_wires import LAST_THAT_ROUNDED, FormerWires
from chorale.results import released

from .. import running
from ..grid.cells import BASELINE_SPEC, Description, Row
from ..machines import slurm
from . import scopes
from .defaults import USUAL_STEPS, Defaults

Options = Mapping[str, Any]

CURRENT = "current"
LAYOUT_OF_0_3_0 = 3  # of runs.csv
LAYOUT_OF_0_5_0 = 4
FIRST_THAT_OVERLAPS = "0.8.0"  # Its simulator has several buckets in flight.
UNRECORDED_CONNECTIONS = "1"  # of a cluster's sweep that began before connections.json existed


class Release(NamedTuple):
    name: str  # as --defaults takes it
    stored_as: str  # in the column `defaults`, and in job.json
    # The last release up to this one that changed how all kinds of cells run. Keys name it.
    rules: tuple[int, int]
    defaults: Defaults


def _before(later: Release, name: str, rules: tuple[int, int], **former: Any) -> Release:
    return Release(name, name, rules, later.defaults._replace(**former))


_TODAY = Release("0.9.0", "0.9.0", (0, 6), Defaults())
_0_8_0 = _before(
    _TODAY,
    "0.8.0",
    (0, 6),
    resolves_methods=False,
    specs=_TODAY.defaults.specs.replace(
        ":predict=none", ""
    ),  # A job's program may lack the option.
)
_0_7_0 = _before(_0_8_0, "0.7.0", (0, 6), entries=(), overlaps_buckets=False)
_0_7_0 = _0_7_0._replace(stored_as="0.6.0")  # Its rows and jobs name the release before.
_0_6_0 = _before(_0_7_0, "0.6.0", (0, 6), cluster_connections="1")
_0_5_0 = _before(_0_6_0, "0.5.0", (0, 5))
_0_4_0 = _before(
    _0_5_0,
    "0.4.0",
    (0, 4),
    simulated_counts=(4, 8, 16, 32, 64, 128),
    has_second_platform=False,
    choice_pays_host=False,
    overlapping_libraries=(),
)
_0_3_0 = _before(  # It stands for all earlier releases too.
    _0_4_0,
    "0.3.0",
    (0, 3),
    specs="ring rhd rd hierarchical binomial naive double-buffered gossip "
    "gossip:order=overlapped none",
    short_specs="ring rhd hierarchical naive double-buffered gossip none",
    measured_specs="ring rhd hierarchical naive double-buffered gossip none",
    measured_link=0.0,
    chooses_schedules=False,
    linked_steps=USUAL_STEPS,
    gpu_steps=USUAL_STEPS,
    least_rounds=0,
    skips_captures=False,
)
_WITH_FORMER_KEYS = (_0_7_0, _0_6_0, _0_5_0, _0_4_0, _0_3_0)  # A new release does not join these.
RELEASES = {
    CURRENT: _TODAY,
    **{release.name: release for release in (_TODAY, _0_8_0, *_WITH_FORMER_KEYS)},
}


def of_options(options: Options) -> Release:
    return RELEASES[options["defaults"] or CURRENT]


def of_stored(text: str) -> Release:
    """Return the latest release that stores this text in a row or a job."""
    if text in ("", CURRENT):  # Release 0.4.0 was the last that stored no number.
        return _0_4_0
    return next((each for each in RELEASES.values() if each.stored_as == text), _TODAY)


# ---- batch jobs ----


def upgrade_job(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Add the fields that a job.json of release 0.3.0 lacks, and spell its specs like its rows."""
    fields = dict(stored)
    if "defaults" not in fields:
        fields["defaults"] = _0_3_0.stored_as
        fields["cells"] = [
            (mode, released.upgrade(spec, LAYOUT_OF_0_3_0), workers)
            for mode, spec, workers in fields["cells"]
        ]
    if not fields.get("cluster"):
        fields["cluster"] = slurm.clusters_in(fields["placement"])
    return fields


def _spec_of_0_8_0(spec: str, release: Release) -> str:
    return released.upgrade(spec, LAYOUT_OF_0_5_0) if release.rules < (0, 6) else spec


def spec_of_today(spec: str, release: Release) -> str:
    """Return the canonical spec that means today what this one meant in the release."""
    spec = _spec_of_0_8_0(spec, release)
    return spec if release.defaults.resolves_methods else released.with_former_defaults(spec)


def row_of_today(row: Mapping[str, str], release: Release) -> Row:
    """Like spec_of_today(), for a row that the release's program has produced."""
    renamed = dict(row)
    if release.rules < (0, 6):
        released.rename(renamed, LAYOUT_OF_0_5_0)
    if not release.defaults.resolves_methods:
        released.name_former_defaults(renamed)
    return renamed


# ---- cells ----


def _version_of(program: str) -> tuple[int, int]:
    version = running.check(running.run_query([program, "--version"]))
    major, minor = re.findall(r"\d+", version)[:2]
    return int(major), int(minor)


class Adapter:
    """Makes one sweep behave as its --defaults say, with a program of any release."""

    def __init__(self, options: Options, program: str) -> None:
        def ask(words: Sequence[str]) -> Any:
            return running.run_query([program, *words])

        self._options = options
        self._release = of_options(options)
        self._version = _version_of(program)
        self._wires = FormerWires(self._release.name, ask)
        self._wires_of_0_5_0 = FormerWires(LAST_THAT_ROUNDED, ask)
        self.program_takes_connections = self._version >= (0, 7)
        # A resumed sweep must not rank the release's simulated times against corrected ones.
        is_serial = not self._release.defaults.overlaps_buckets
        self.variables = {"CHORALE_SIM_SERIAL": "1"} if is_serial else {}

    def spec(self, canonical: str) -> str:
        """Return the spec with which the program runs the release's algorithm of this name."""
        if self._version >= (0, 9):
            return spec_of_today(canonical, self._release)
        return _spec_of_0_8_0(canonical, self._release) if self._version >= (0, 6) else canonical

    def profile_source(self, path: str) -> str:
        """Return the file with a profile's contents. Up to 0.5.0, a bundled one had no layers."""
        name, extension = os.path.splitext(os.path.basename(path))
        bundled = EXPERIMENTS / "profiles"
        even = bundled / f"{name}-even{extension}"
        has_even_form = even.is_file() and os.path.samefile(os.path.dirname(path), bundled)
        return str(even) if self._release.rules < (0, 6) and has_even_form else path

    def wire_to_store(self, reported: str) -> str:
        """Return the name that the sweep's earlier rows have for a reported format."""
        return self._wires.as_released(reported)

    def translate(self, description: Description) -> None:
        """Change today's description of a cell into the release's."""
        if self._key_names_rules(description):
            description.parts["defaults"] = "{}.{}.0".format(*self._release.rules)
        if self._release.defaults.overlaps_buckets:
            _name_the_simulator(description)
        if self._release.rules < (0, 6):
            self._round_weights(description)
            description.sim.setdefault("reduce-on", "platform")  # A GPU's sums cost a CPU's time.
        if self._version < (0, 6):  # This program lacks the option, and always charges a CPU.
            description.sim.pop("reduce-on", None)
        if self._release.rules < (0, 5) <= self._version:
            _exchange_as_0_4_0(description)

    def _key_names_rules(self, description: Description) -> bool:
        """True if the cell may give another result than under the rules before the release's."""
        if scopes.CPU_TRAINING not in description.scopes:
            return self._release.rules >= (0, 5)
        wire = description.parts.get("wire")  # An entry's own format must not split the ranking.
        exchanges_models = description.kind == "method" and description.cell.workers > 1
        if not wire or not exchanges_models or self._release.rules < (0, 6):
            return False
        return self._wires_of_0_5_0.today(wire) != wire

    def _round_weights(self, description: Description) -> None:
        """Releases 0.5.0 and 0.6.0 each stopped some formats from rounding a method's weights."""
        for command in description.train, description.sim:
            wire = command.get("wire")
            if wire and self._wires.today(wire) != wire:
                command["wire"] = self._wires.today(wire)
                if description.kind == "method" and description.cell.workers > 1:
                    description.parts["weights"] = "rounded"

    def former_keys(self, description: Description, row: Mapping[str, str]) -> list[str]:
        """Return the keys that releases up to 0.7.0 may have given the cell's row, for --keep.

        They can be today's keys of other cells, so they must not match a later row.
        """
        if of_stored(row.get("defaults", "")) not in _WITH_FORMER_KEYS:
            return []
        up_to_0_7_0 = dict(description.parts)
        up_to_0_7_0.pop("weights", None)
        up_to_0_7_0.pop("run-length", None)
        if not self._options["connections"]:  # A cluster's default was no part of the key.
            up_to_0_7_0.pop("connections", None)
        spellings = [up_to_0_7_0]
        if "transport" in up_to_0_7_0 and not self._options["transport"]:
            spellings.append({**up_to_0_7_0, "transport": "auto"})  # once the default everywhere
        return [dataclasses.replace(description, parts=parts).key for parts in spellings]


def _name_the_simulator(description: Description) -> None:
    """A real cell depends on the simulator only by its schedule, and stays with its rivals."""
    if scopes.SIMULATED in description.scopes:
        description.parts["defaults"] = FIRST_THAT_OVERLAPS
    elif "schedule" in description.parts:
        description.parts["chosen-by"] = FIRST_THAT_OVERLAPS


def _exchange_as_0_4_0(description: Description) -> None:
    """Release 0.5.0 gave GPUs larger buckets, and let NCCL overlap."""
    if scopes.CPU_TRAINING in description.scopes or description.cell.workers == 1:
        return
    # The commands of the control leave the user's values out, so its key has to show them.
    is_control = description.cell.spec == BASELINE_SPEC
    given = description.parts if is_control else description.sim
    overlap = given.get("overlap", "auto")
    calls_library = description.kind == "external" and scopes.REAL in description.scopes
    former = {"tiny-buckets": "keep"}
    if calls_library and overlap == "auto":
        former["overlap"] = "none"
    elif given.get("bucket", "auto") == "auto" and overlap in ("auto", "bucket"):
        former["bucket"] = "4M"
    for name, text in former.items():
        description.train.setdefault(name, text)
        description.sim.setdefault(name, text)
