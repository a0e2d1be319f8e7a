"""Continues a study of release 0.4.0.

That release named a run's folder by a hash of its own program, so its runs are found by their
commands instead. It did not record which files they read. Further runs get the options with which
today's program computes as that one did.
"""

from __future__ import annotations

import json
import os
import pathlib
import re
from typing import Iterable, Sequence, Tuple

from .runs import KeyValues

Command = Tuple[str, ...]  # the words that decide a run's result, sorted

ROUNDED_WEIGHTS = ":weights=rounded"
INSTANT_REPORTS = "report=0"
FORMATS_THAT_ROUNDED = ("f16", "bf16")
# These options of a stored command change no result.
NEUTRAL = ("--out=", "--json", "--threads=", "--csv=", "--profile-out=")


def with_former_meaning(options: KeyValues) -> KeyValues:
    """Return options of a simulated training that mean today what these meant in 0.4.0."""
    former = dict(options)
    if str(options.get("wire")).lower() in FORMATS_THAT_ROUNDED:
        former["wire"] += ROUNDED_WEIGHTS
    injected = options.get("inject")
    if not injected:
        former["inject"] = INSTANT_REPORTS
    elif "report=" not in injected:
        former["inject"] = f"{injected},{INSTANT_REPORTS}"
    return former


def former_spelling(text: str) -> str:
    """Remove from a word or a value what with_former_meaning() has added."""
    return re.sub(f"({ROUNDED_WEIGHTS}|,{INSTANT_REPORTS}|^--inject={INSTANT_REPORTS})$", "", text)


def _comparable(words: Iterable[str], study_folder: str) -> Command:
    """The study's folder may have been moved since."""
    spelt = [former_spelling(word).replace(f"{study_folder}/", "") for word in words]
    return tuple(sorted(word for word in spelt if word and not word.startswith(NEUTRAL)))


def _command_in(folder: pathlib.Path) -> Command:
    words = json.loads((folder / "result.json").read_text(encoding="utf-8"))["command"][1:]
    output = next(word for word in words if word.startswith(("--out=", "--csv=")))
    before_name, _, _ = output.partition("=")[2].rpartition(folder.name)
    former_folder = before_name + folder.name
    unfilled = [word.replace(former_folder, "{out}") for word in words]
    return _comparable(unfilled, os.path.dirname(os.path.dirname(former_folder)))


class ReleasedRuns:
    """The finished commands of that release in a study's folder."""

    def __init__(self, study_folder: pathlib.Path, folders: Iterable[pathlib.Path]) -> None:
        self.study_folder = study_folder
        # A command has several runs if its files were edited in between. The last one counts.
        by_age = sorted(folders, key=lambda folder: (folder / "result.json").stat().st_mtime_ns)
        self.folders = {_command_in(folder): folder for folder in by_age}

    def find(self, words: Sequence[str]) -> pathlib.Path | None:
        """Return the folder of a command, whose words lack the executable."""
        return self.folders.get(_comparable(words, str(self.study_folder)))
