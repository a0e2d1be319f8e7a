"""Asks the program about the algorithms that a sweep names."""

from __future__ import annotations

import functools
import json
import sys
from typing import Any, Collection

from chorale._places import PROGRAM

from ..running import check, run_query


@functools.lru_cache(maxsize=None)
def listing() -> Any:
    """Return the JSON of `chorale list`."""
    return json.loads(check(run_query([PROGRAM, "list", "--json"])))


def kinds() -> dict[str, str]:
    """Map the name of each algorithm to `schedule`, `method` or `external`."""
    return {entry["name"]: entry["kind"] for entry in listing()["algorithms"]}


def has_pages(wire: str) -> bool:
    """True for a wire format under which a method's allreduce defaults to auto."""
    name = wire.partition(":")[0]
    return any(entry["name"] == name and entry["page"] > 0 for entry in listing()["wire_formats"])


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
    if not any("=" in spec for spec in specs):  # Only an option can name a file.
        return {}
    found = zip(specs, _spellings(program, " ".join(specs), "identity"))
    return {spec: identity for spec, identity in found if "#" in identity}
