"""Loads the plug-ins that the user of a sweep or a study names, for all commands that it starts.

The program builds each file once, and calls it STEM@HASH. From then on only these names are used.
The commands find the libraries through CHORALE_PLUGINS, and load nothing else. So an edit cannot
reach a running sweep, and no text from a results folder can load any code.
"""

from __future__ import annotations

import atexit
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from typing import Iterable, NamedTuple, Sequence

from chorale._common import program

VARIABLE = "CHORALE_PLUGINS"
FOLDER = "plugins"  # in a results folder, and beside a copy of the program
NAME = re.compile(r"\b(?P<stem>[a-z0-9][a-z0-9-]*)@[0-9a-f]{8}\b")
_MAY_BE_PATH = re.compile(r"\.(c|so)\b")


class Plugin(NamedTuple):
    name: str
    library: str
    sources: str | None  # a folder; None if the user has built the library


_loaded: dict[str, Plugin] = {}


def without_hashes(text: str) -> str:
    """Call each plug-in in the text by its stem, which stays the same after an edit."""
    return NAME.sub(r"\g<stem>", text)


def _resolved(chorale: str, text: str) -> str:
    """The compiler and the program print their errors themselves. Exits after one."""
    command = [chorale, "parse", "plugins", text]
    done = subprocess.run(
        command, stdout=subprocess.PIPE, timeout=program.DEFAULT_TIMEOUT_S, check=False
    )
    if done.returncode != 0:
        sys.exit(done.returncode if done.returncode > 0 else f"{text}: the plug-in has crashed")
    answer = json.loads(done.stdout)
    _loaded.update((each["name"], Plugin(**each)) for each in answer["plugins"])
    return str(answer["text"])


def adopt(chorale: str, arguments: Sequence[str], texts: Iterable[str]) -> list[str]:
    """Load the plug-ins in these values of the arguments. Return the arguments with their names.

    Call this once, before any other command of the program `chorale`. Exits after an error.
    """
    if not os.access(chorale, os.X_OK):
        return list(arguments)  # The caller reports that.
    if os.environ.get(VARIABLE):  # A batch job gets them from its sweep.
        _resolved(chorale, "")
    names = {text: _resolved(chorale, text) for text in texts if _MAY_BE_PATH.search(text)}
    os.environ[VARIABLE] = ""
    if _loaded:
        scratch = tempfile.mkdtemp(prefix="chorale-plugins-")
        atexit.register(shutil.rmtree, scratch, ignore_errors=True)
        copy_libraries(scratch)
        _loaded.update(
            (name, each._replace(library=os.path.join(scratch, FOLDER, f"{name}.so")))
            for name, each in _loaded.items()
        )

    def with_names(word: str) -> str:
        flag, equals, value = word.partition("=")
        return names.get(word) or flag + equals + names.get(value, value)

    return list(map(with_names, arguments))


def loaded() -> Iterable[str]:
    return _loaded.keys()


def copy_libraries(folder: str) -> None:
    """Let all later commands load the plug-ins from a subfolder of this new folder."""
    if not _loaded:
        return
    os.environ[VARIABLE] = os.path.join(folder, FOLDER)
    os.mkdir(os.environ[VARIABLE])
    for plugin in _loaded.values():
        shutil.copy(plugin.library, os.path.join(folder, FOLDER, f"{plugin.name}.so"))


def keep(results: str | os.PathLike[str]) -> None:
    """Copy each plug-in's sources, or else its library, to RESULTS/plugins/NAME/."""
    for plugin in _loaded.values():
        folder = os.path.join(results, FOLDER, plugin.name)
        if plugin.sources:
            shutil.copytree(plugin.sources, folder, dirs_exist_ok=True)
        elif not os.path.isdir(folder):
            os.makedirs(folder)
            stem = plugin.name.partition("@")[0]
            shutil.copy(plugin.library, os.path.join(folder, f"{stem}.so"))
