"""Continues a study of an earlier release.

A run's folder is named by a hash of the program, so the runs of those releases are found by their
commands instead. 0.4.0 did not record which files they read. Further runs get the options with
which today's program computes as the release did.
"""

from __future__ import annotations

import functools
import json
import os
import pathlib
import re
from typing import Iterable, Sequence, Tuple

from chorale._common import spec as specs
from chorale._places import EXPERIMENTS
from chorale.lab.former_wires import FormerWires
from chorale.lab.options import plain
from chorale.results.released import with_former_defaults

from ..grid.specs import former_spec
from .runs import SCRIPTS_WIRE, WIRES_JOINED_BY, KeyValues

Command = Tuple[str, ...]  # the words that decide a run's result, sorted

INSTANT_REPORTS = "report=0"
# chorale.simulate can report these formats although nothing has asked it for compression.
UNASKED_WIRES = ("f64", "f32", "f16", "bf16", SCRIPTS_WIRE)
# These options of a stored command change no result.
NEUTRAL = ("--out=", "--json", "--checkpoint=never", "--threads=", "--csv=", "--profile-out=")
AVERAGE_MODEL = "--average-model"  # It has been the default since 0.9.0.
PLATFORMS_SUMS = "--reduce-on=platform"  # The releases had no other sums.
SCRIPTS_ALLREDUCE = "--script-allreduce=auto:release=0.5.0"  # as they timed a script's own calls
PLATFORMS = EXPERIMENTS / "platforms"
PROFILES = EXPERIMENTS / "profiles"
# A bundled file in a checkout, or in an installation's share/chorale.
BUNDLED_FILE = re.compile(r".*/(experiments|chorale)/(?P<folder>platforms|profiles)/(?P<name>.+)")


def _even_form(bundled: pathlib.Path) -> pathlib.Path:
    return bundled.with_name(f"{bundled.stem}-even.txt")


@functools.lru_cache(maxsize=None)
def former_profile(profile: str) -> str:
    """Return today's name of what a value of --profile meant. Only bundled profiles differ."""
    try:
        path = pathlib.Path(profile if "/" in profile else plain("profile", profile)[0])
    except ValueError:  # The program reports a profile that it cannot find.
        return profile
    is_bundled_profile = path.resolve().parent == PROFILES.resolve()
    return _even_form(path).stem if is_bundled_profile and _even_form(path).exists() else profile


def is_bundled(path: str) -> bool:
    """True for a platform or a profile of this installation, whose time is that of the upgrade."""
    return pathlib.Path(path).resolve().parent in (PLATFORMS.resolve(), PROFILES.resolve())


def former_input(path: str, had_layers: bool = False) -> str:
    """Return where an input of a release's run is today. The installation may have moved.

    The bundled profiles `had_layers` from 0.6.0 on.
    """
    bundled = BUNDLED_FILE.fullmatch(path)
    if not bundled:
        return path
    today = EXPERIMENTS / bundled["folder"] / bundled["name"]
    if bundled["folder"] == "profiles" and not had_layers and _even_form(today).exists():
        return str(_even_form(today))
    return str(today) if today.exists() else path


def with_former_times(options: KeyValues) -> KeyValues:
    """Return options of a simulated training that take as long today as these took up to 0.5.0."""
    former = {**options, "reduce-on": options.get("reduce-on") or "platform"}
    if options.get("profile"):
        former["profile"] = former_profile(options["profile"])
    return former


def with_former_reports(options: KeyValues) -> KeyValues:
    """Return options with which asynchronous workers report as they did in 0.4.0."""
    former = dict(options)
    injected = options.get("inject")
    if not injected:
        former["inject"] = INSTANT_REPORTS
    elif "report=" not in injected:
        former["inject"] = f"{injected},{INSTANT_REPORTS}"
    return former


def _without_reports(word: str) -> str:
    """Remove from a word what with_former_reports() has added."""
    return re.sub(f"(,{INSTANT_REPORTS}|^--inject={INSTANT_REPORTS})$", "", word)


def former_wire_column(reported: str, asked: str | None, usual: str) -> str:
    """Return what the releases' chorale.simulate wrote as `wire`, where today's has `reported`.

    They named the format that was `asked` for, even if it did not apply, or else the method's own.
    Without either, they wrote `usual` in every run of a script.
    """
    wires = reported.split(WIRES_JOINED_BY)
    compressed = [wire for wire in wires if wire not in UNASKED_WIRES]
    if compressed:
        return compressed[0]
    return asked or usual


def _with_former_names(word: str, wires: FormerWires) -> str:
    option, _, value = word.partition("=")
    if option in ("--allreduce", "--method"):
        return f"{option}={former_spec(value)}"
    if option == "--wire" and value:
        return f"{option}={wires.today(value)}"
    return f"{option}={former_profile(value)}" if option == "--profile" else word


def _as_up_to_0_5_0(words: Iterable[str], wires: FormerWires) -> list[str]:
    implied = (PLATFORMS_SUMS, SCRIPTS_ALLREDUCE)
    alike = [_with_former_names(word, wires) for word in words if word not in implied]
    return [_without_reports(word) for word in alike]


def _with_former_defaults(word: str) -> str:
    """Spell a method as it has run up to 0.8.0, with its options in one order."""
    option, _, value = word.partition("=")
    if option not in ("--allreduce", "--method"):
        return word
    name, options = specs.parse(with_former_defaults(value))
    return f"{option}={specs.join(name, dict(sorted(options.items())))}"


def _comparable(words: Iterable[str], study_folder: str, wires: FormerWires | None) -> Command:
    """The study's folder may have been moved since."""
    alike = _as_up_to_0_5_0(words, wires) if wires else words
    spelt = [word.replace(f"{study_folder}/", "") for word in map(_with_former_defaults, alike)]
    return tuple(sorted(word for word in spelt if word and not word.startswith(NEUTRAL)))


def _command_in(folder: pathlib.Path, wires: FormerWires | None) -> Command:
    words = json.loads((folder / "result.json").read_text(encoding="utf-8"))["command"][1:]
    output = next(word for word in words if word.startswith(("--out=", "--csv=")))
    before_name, _, _ = output.partition("=")[2].rpartition(folder.name)
    former_folder = before_name + folder.name
    unfilled = [word.replace(former_folder, "{out}") for word in words if word != AVERAGE_MODEL]
    return _comparable(unfilled, os.path.dirname(os.path.dirname(former_folder)), wires)


class ReleasedRuns:
    """The finished commands of those releases in a study's folder."""

    def __init__(
        self, study_folder: pathlib.Path, folders: Iterable[pathlib.Path], wires: FormerWires | None
    ) -> None:
        """`wires` is None for the runs of 0.6.0 or later, whose words mean what they do today."""
        self._wires = wires
        self.study_folder = study_folder
        # A command has several runs if its files were edited in between. The last one counts.
        by_age = sorted(folders, key=lambda folder: (folder / "result.json").stat().st_mtime_ns)
        self.folders = {_command_in(folder, wires): folder for folder in by_age}

    def find(self, words: Sequence[str]) -> pathlib.Path | None:
        """Return the folder of a command, whose words lack the executable."""
        return self.folders.get(_comparable(words, str(self.study_folder), self._wires))
