"""The PyTorch script of a sweep: its identity, its profile, and the commands that time it."""

from __future__ import annotations

import glob
import importlib.util
import os
import shlex
import sys
import zlib
from typing import Any, Mapping

from chorale._common import program
from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS, PACKAGE
from chorale.study.grid.placeholders import filled

from . import origin

PROFILES = os.path.join("inputs", "scripts")  # in the sweep's folder
# These options change how fast one worker is.
OF_PROFILE = ("batch", "device", "launcher", "partition")


def _python() -> str:
    """Return an interpreter that has PyTorch. Raises Failure."""
    if importlib.util.find_spec("torch"):
        return sys.executable
    done = program.run([EXPERIMENTS / "python.sh", "torch"])
    if done.returncode != 0:
        raise Failure(f"{done.stdout.strip()} lacks torch: install that, or set PYTHON")
    return done.stdout.strip()


def _checksum(*parts: bytes) -> str:
    return f"{zlib.crc32(bytes(1).join(parts)):08x}"


class Script:
    """`host` and `threads` describe this machine's workers, and are empty for a cluster."""

    def __init__(self, options: Mapping[str, Any], host: str, threads: int | str) -> None:
        self.words: list[str] = options["script"]
        is_module = self.words[0].startswith("-")
        self.name = self.words[1] if is_module else os.path.basename(self.words[0])
        self.python = _python()
        folder = "" if is_module else os.path.dirname(self.words[0])
        files = sorted(glob.glob(os.path.join(glob.escape(folder), "*.py")))
        files += [] if is_module else self.words[:1]
        command = shlex.join(self.words).encode(errors="replace")
        self.checksum = _checksum(command, *map(origin.read, filter(os.path.isfile, files)))

        # A login node plans before any worker has run, so keys name the profile by its conditions.
        conditions = [self.checksum, host, threads, *(options[name] for name in OF_PROFILE)]
        self.profile_checksum = _checksum(ascii(conditions).encode())
        results = os.path.abspath(options["out"])
        device = options["device"].partition(":")[0]  # Rows name a profile's device by its file.
        self.profile = os.path.join(results, PROFILES, self.profile_checksum, f"{device}.txt")

    def worker(self, options: Mapping[str, object], values: Mapping[str, object]) -> list[str]:
        """Return the interpreter's arguments for one worker. `values` fill the placeholders."""
        words = [filled(word, values) for word in self.words]
        given = {**options, "script": shlex.join(words)}
        flags = [f"--{name}={value}" for name, value in given.items() if value]
        return [str(PACKAGE / "_start.py"), "_timed", *flags]
