#!/usr/bin/env python3
"""Runs clang-tidy on the C files of a build, and skips those that passed before with the same inputs.

usage: .ci/lint.py BUILD [FILE...]

A file's inputs are the tool's version, its settings, the compile command, and our files that the source includes.
Their hashes are looked up in .ci/passed and in $XDG_CACHE_HOME/chorale/lint. A run without FILE writes them to
BUILD/lint.keys. Each file gets its own call, because Debian 12's analyser reports false va_list errors from the second
file on. To save time it follows 50,000 states instead of 225,000.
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

ROOT = Path(__file__).resolve().parent.parent
PASSED = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "chorale" / "lint"
FULL_RUN = ROOT / ".ci" / "passed"
ANALYSER = [
    f"--extra-arg={word}" for word in ("-Xclang", "-analyzer-config", "-Xclang", "max-nodes=50000")
]


@functools.lru_cache(maxsize=None)
def hash_of(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def key_of(entries: list[dict[str, str]], version: str) -> str:
    """Hash the inputs of one source, which several targets may compile."""
    source = Path(entries[0]["file"])
    parts = [version, *ANALYSER]
    parts += [
        hash_of(folder / ".clang-tidy")
        for folder in source.parents
        if (folder / ".clang-tidy").is_file()
    ]
    for entry in entries:
        words = shlex.split(entry["command"])
        words = words[: words.index("-o")]
        rule = subprocess.run(
            [*words, "-MM", str(source)],
            cwd=entry["directory"],
            capture_output=True,
            text=True,
            check=False,
        )
        parts += [
            *words,
            str(rule.returncode),
            *(hash_of(Path(entry["directory"], name)) for name in included(rule.stdout)),
        ]
    return hashlib.sha256(
        "\0".join([hash_of(source), *parts]).replace(str(ROOT), "").encode()
    ).hexdigest()[:16]


def included(rule: str) -> list[str]:
    return [
        word.replace("\0", " ")
        for word in rule.replace("\\\n", " ").replace("\\ ", "\0").split()[1:]
    ]


def lint(build: str, source: str, key: str) -> bool:
    command = ["clang-tidy", "--quiet", "-p", build, *ANALYSER, source]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    print(result.stdout, end="", flush=True)
    if result.returncode == 0:
        (PASSED / key).touch()
    return result.returncode == 0


def main(build: str, *only: str) -> int:
    sources: dict[str, list[dict[str, str]]] = {}
    for entry in json.loads(Path(build, "compile_commands.json").read_text(encoding="utf-8")):
        if entry["file"].endswith(".c") and (
            not only or entry["file"] in map(os.path.abspath, only)
        ):
            sources.setdefault(entry["file"], []).append(entry)
    about = subprocess.check_output(["clang-tidy", "--version"], text=True)
    version = "".join(
        line for line in about.splitlines() if "version" in line
    )  # Another line names the processor.
    PASSED.mkdir(parents=True, exist_ok=True)
    known = {
        *os.listdir(PASSED),
        *(FULL_RUN.read_text(encoding="utf-8").split() if FULL_RUN.exists() else ()),
    }
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        keys = dict(
            zip(sources, pool.map(lambda entries: key_of(entries, version), sources.values()))
        )
        largest_first = sorted(
            (name for name in sources if keys[name] not in known), key=os.path.getsize, reverse=True
        )
        results = list(pool.map(lambda name: lint(build, name, keys[name]), largest_first))
    print(
        f"lint: {len(results)} of {len(sources)} files had new inputs, {results.count(False)} failed"
    )
    if not only:
        lines = (f"{key} {os.path.relpath(name, ROOT)}\n" for name, key in keys.items())
        Path(build, "lint.keys").write_text("".join(lines), encoding="utf-8")
    return 0 if sources and all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
