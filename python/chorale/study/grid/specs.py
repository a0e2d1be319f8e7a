"""The methods in a study's --allreduce, and the options that their specs leave open.

An option is open if the user has not spelt it out, and a study may tune, vary or choose only such
an option. The typed spec is the user's own text. The plain spec is its canonical form, as
`chorale parse` prints it. That omits options with their default value, so this module adds them
again.
"""

from __future__ import annotations

import functools
import re
from typing import Any

from chorale._common import program
from chorale._common import spec as specs
from chorale._common.python_methods import shipped_path
from chorale.lab import options

from .placeholders import placeholders


def in_python(spec: str) -> bool:
    """True if the spec names a method in a Python file, as in mine.py:period=4 or powersgd."""
    return bool(re.fullmatch(r"[^:]+\.py(:.*)?", spec) or shipped_path(spec))


@functools.lru_cache(maxsize=None)
def _catalogue(program_path: str) -> dict[str, dict[str, Any]]:
    """Return each option's entry in `chorale list`, by the algorithm's name and by the key."""
    listed = program.json_of(program.run([program_path, "list", "--json"]))
    catalogue = {}
    for algorithm in listed["algorithms"]:
        catalogue[algorithm["name"]] = {option["key"]: option for option in algorithm["options"]}
    return catalogue


def open_options(spec: str) -> dict[str, Any]:
    """Return the catalogue's entries for those options of a method that its spec leaves open."""
    name, spelt_out = specs.parse(spec)
    known = _catalogue(options.PROGRAM).get(name, {})
    return {key: option for key, option in known.items() if key not in spelt_out}


def _split_methods(text: str) -> list[str]:
    """Split a list of specs. A comma also separates the options within one spec."""
    typed: list[str] = []
    for item in specs.split_list(text.replace("\n", ",")):
        is_option = "=" in item.partition(":")[0]
        follows_options = bool(typed) and ":" in typed[-1]
        if is_option and follows_options:
            typed[-1] += f",{item}"
        else:
            typed.append(item)
    return typed


def _is_method(word: str) -> bool:
    try:
        return in_python(word) or bool(options.plain("specs", word))
    except ValueError:
        return False


def _split_at_blanks(typed: str) -> list[str]:
    """The program splits other lists itself. A blank may also be part of a path or a value."""
    words = typed.split()
    is_list = len(words) > 1 and any(map(in_python, words)) and all(map(_is_method, words))
    return words if is_list else [typed]


def _with_typed_defaults(plain_spec: str, typed: str) -> str:
    """Add the options that the user has typed, but that the plain form omits."""
    spec = plain_spec
    _, typed_options = specs.parse(typed)
    for typed_key, value in typed_options.items():
        key = typed_key.strip().lower()
        if key in open_options(spec):
            spec = specs.with_option(spec, key, value.strip())
    return spec


def _expand(typed: str) -> dict[str, str]:
    """Return the specs that one typed method stands for, by their names."""
    name, _, typed_options = typed.partition(":")
    if in_python(typed) or placeholders(name):
        return {typed: typed}
    if placeholders(typed_options):
        # The program can read only the name, which may be an alias or a preset with options.
        spec = options.plain("specs", name)[0]
        separator = "," if ":" in spec else ":"
        return {typed: spec + separator + typed_options}
    plain_specs = options.plain("specs", typed)
    if len(plain_specs) == 1:
        return {typed: _with_typed_defaults(plain_specs[0], typed)}
    return {spec: spec for spec in plain_specs}  # A word such as `all` stands for several.


def methods(text: str) -> dict[str, str]:
    """Read --allreduce. Return the spec of each method by its name, which is the typed text."""
    if re.search(r"\s--\w", text):
        raise ValueError("--allreduce takes no options of chorale train: use --entry")
    found = {}
    for typed in _split_methods(text):
        for word in _split_at_blanks(typed):
            found.update(_expand(word))
    return found
