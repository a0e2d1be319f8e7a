#!/usr/bin/env python3
"""Runs clang-tidy on the C files of a build, except those that have passed on this machine.

usage: .ci/lint.py BUILD [FILE...]

A file's key is a hash of the tool's version, its settings, the compile command, and our files that
the source includes. $XDG_CACHE_HOME/chorale/lint has an empty file for each key that has passed.

To save time, the analyser follows 50,000 states instead of 225,000.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Dict

Compilation = Dict[str, str]  # an entry of compile_commands.json

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "chorale" / "lint"
TIDY = "clang-tidy-22"  # Debian 12's default version does not know C23.
# An option of clang-tidy that affects its verdict belongs here, because key_of() hashes this list.
ANALYSER = [
    f"--extra-arg={word}" for word in ("-Xclang", "-analyzer-config", "-Xclang", "max-nodes=50000")
]


@functools.lru_cache(maxsize=None)
def hash_of(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


@functools.lru_cache(maxsize=None)
def tool_version() -> str:
    """Leave out the other lines of --version, because one of them names the processor."""
    about = subprocess.check_output([TIDY, "--version"], text=True)
    return "".join(line for line in about.splitlines() if "version" in line)


def prerequisites(rule: str) -> list[str]:
    """Return the files after the target of a make rule. A backslash protects a space in a name."""
    one_line = rule.replace("\\\n", " ")
    words = one_line.replace("\\ ", "\0").split()
    return [word.replace("\0", " ") for word in words[1:]]


def inputs_of(compilation: Compilation) -> list[str]:
    """Return the compiler's options, and the hashes of our files that it reads."""
    words = shlex.split(compilation["command"])
    options = words[: words.index("-o")]  # CMake puts only the object and the source after -o.
    folder = compilation["directory"]
    rule = subprocess.run(
        [*options, "-MM", compilation["file"]],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    hashes = [hash_of(Path(folder, name)) for name in prerequisites(rule.stdout)]
    return [*options, str(rule.returncode), *hashes]


def key_of(compilations: list[Compilation]) -> str:
    """Hash the inputs of one source, which several targets may compile."""
    source = Path(compilations[0]["file"])
    parts = [hash_of(source), tool_version(), *ANALYSER]
    for folder in source.parents:
        if (folder / ".clang-tidy").is_file():
            parts.append(hash_of(folder / ".clang-tidy"))
    for compilation in compilations:
        parts += inputs_of(compilation)
    text = "\0".join(parts).replace(str(ROOT), "")  # Clones of the project share the cache.
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def lint(build: str, source: str, key: str) -> bool:
    command = [TIDY, "--quiet", "-p", build, *ANALYSER, source]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    print(result.stdout, end="", flush=True)
    if result.returncode == 0:
        (CACHE / key).touch()
    return result.returncode == 0


def sources_of(build: str, only: list[str]) -> dict[str, list[Compilation]]:
    """Return the compilations of each C file, or of these files only."""
    wanted = {os.path.abspath(name) for name in only}
    sources: dict[str, list[Compilation]] = {}
    for compilation in json.loads(Path(build, "compile_commands.json").read_text(encoding="utf-8")):
        name = compilation["file"]
        is_wanted = not wanted or name in wanted
        if name.endswith(".c") and is_wanted:
            sources.setdefault(name, []).append(compilation)
    return sources


def main(build: str, *only: str) -> int:
    sources = sources_of(build, list(only))
    CACHE.mkdir(parents=True, exist_ok=True)
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        keys = dict(zip(sources, pool.map(key_of, sources.values())))
        changed = [name for name in sources if not (CACHE / keys[name]).exists()]
        changed.sort(key=os.path.getsize, reverse=True)  # No core should end on a large file.
        passed = list(pool.map(lambda name: lint(build, name, keys[name]), changed))
    failures = passed.count(False)
    print(f"lint: {len(changed)} of {len(sources)} files had new inputs, {failures} failed")
    return 0 if sources and not failures else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
