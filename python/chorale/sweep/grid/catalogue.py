"""Asks the program about the algorithms that a sweep names."""

from __future__ import annotations

import json
import sys
from typing import Collection

from ..running import check, run_query


def kinds(program: str) -> dict[str, str]:
    """Map the name of each algorithm to `schedule`, `method` or `external`."""
    output = check(run_query([program, "list", "--json"]))
    return {entry["name"]: entry["kind"] for entry in json.loads(output)["algorithms"]}


def _spellings(program: str, text: str, how: str) -> list[str]:
    """Return the lines of `chorale list --HOW=TEXT`. Exits if a spec is invalid."""
    done = run_query([program, "list", f"--{how}={text}"])
    if done.returncode != 0:
        silent = f"sweep: chorale list --{how}={text}: exit code {done.returncode}"
        print(done.stderr.strip() or silent, file=sys.stderr)
        sys.exit(done.returncode)
    return done.stdout.split("\n")[:-1]


def canonical(program: str, text: str) -> list[str]:
    """Return the canonical spelling of each spec in a list."""
    return _spellings(program, text, "canonical")


def identities(program: str, specs: Collection[str]) -> dict[str, str]:
    """Map each spec that names files to itself with a checksum of these, after a `#`."""
    found = zip(specs, _spellings(program, " ".join(specs), "identity"))
    return {spec: identity for spec, identity in found if "#" in identity}
