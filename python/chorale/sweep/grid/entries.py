"""The rivals of a sweep. An entry is an algorithm or a method, and may have options of its own."""

from __future__ import annotations

import os
import shlex
from typing import Any, Mapping, NamedTuple, Sequence

from chorale.lab.options import Command
from chorale.results.cells import SCRIPTS_BACKEND

from ..command_line import defaults
from ..command_line.options import COMMAND, checked_by_train, usage_error
from ..command_line.script_options import OF_TRAINER
from ..command_line.setting_table import SETTINGS
from . import catalogue, forms, origin
from .cells import OwnOptions

EXAMPLE = "--entry='ring --bucket=4M'"
NCCL_MODULE = "chorale-external-nccl.so"
ENTRY = Command("sweep: --entry", COMMAND.usage, list(COMMAND.options.values()), words=True)


class Entry(NamedTuple):
    spec: str  # canonical
    own: OwnOptions = ()
    may_choose: bool = False  # If it is a method with an allreduce, the sweep chooses its schedule.


class _Typed(NamedTuple):
    specs: str  # a list, in any spelling
    own: OwnOptions = ()


def _own_text(name: str, typed: str) -> str:
    """Return the value of an entry's option as keys spell it. Raises ValueError."""
    setting = SETTINGS[name]
    if not setting.per_entry:
        allowed = ", ".join(f"--{each.name}" for each in SETTINGS.values() if each.per_entry)
        raise ValueError(f"all algorithms share --{name}: --entry can set {allowed}")
    value = checked_by_train(name, typed) if setting.checked_by_train else setting.type(typed)
    text = setting.text(value)
    if text is None:
        raise ValueError(f"--{name} has no value: give one, or leave it out")
    if text.split() != [text]:  # Spaces separate the options in keys and rows.
        raise ValueError(f"the value of --{name} has spaces: remove them")
    return text


def _read(line: str) -> _Typed:
    """Read one value of --entry. Exits after wrong usage."""
    try:
        words = shlex.split(line)
        pairs, specs = ENTRY.split(words)
        if not specs or words[0].startswith("-"):
            raise ValueError(f"begin with an algorithm, as in {EXAMPLE}")
        own = {name: _own_text(name, text) for name, text in pairs}
    except ValueError as error:
        usage_error(f"--entry={shlex.quote(line)}: {error}")
    return _Typed(" ".join(specs), tuple(sorted(own.items())))


def _canonical(lists: Sequence[_Typed], shared_wire: str) -> list[Entry]:
    """The canonical spelling omits inner=ring.

    That stays if a rival lets the sweep choose, or if the wire format has another default.
    """
    spellings = []
    for typed in lists:
        plain = catalogue.canonical(origin.BUILT, typed.specs)
        with_marks = forms.keep_inner(typed.specs)
        marked = (
            plain if with_marks == typed.specs else catalogue.canonical(origin.BUILT, with_marks)
        )
        spellings += [(spec, mark, typed.own) for spec, mark in zip(plain, marked)]
    free = {spec for spec, mark, _ in spellings if spec == mark}
    found = []
    for spec, mark, own in spellings:
        has_pages = catalogue.has_pages(dict(own).get("wire", shared_wire))
        if spec != mark and (spec in free or has_pages):
            schedule = forms.Forms(origin.BUILT).schedule(spec)
            spec = mark.replace(forms.NAMED_MARK, f"inner={schedule}")
        found.append(Entry(spec, own, spec in free))
    return list(dict.fromkeys(found))


def _can_use_nccl(options: Mapping[str, Any]) -> bool:
    """NCCL needs a GPU for each worker, and nothing can be injected into its messages."""
    has_own_gpus = options["device"] == "cuda" and not options["share-gpus"]
    only_trains = list(options["modes"]) == ["measured"]
    folder = os.environ.get("CHORALE_MODULES") or os.path.dirname(origin.BUILT)
    module = os.path.join(folder, NCCL_MODULE)
    return has_own_gpus and only_trains and not options["inject"] and os.path.exists(module)


def _default_entries(options: Mapping[str, Any]) -> list[str]:
    if options["script"]:
        return [defaults.COMPRESSED]
    if options["launcher"] == "local":
        return list(defaults.ENTRIES)
    chainermn = defaults.CHAINERMN_OVER_NCCL if _can_use_nccl(options) else defaults.CHAINERMN
    return [*defaults.ENTRIES, chainermn]


def of_options(options: Mapping[str, Any]) -> list[Entry]:
    """Return the entries of --allreduce and --entry, or else the default ones. May exit."""
    given = options["given"]
    lists = []
    if "allreduce" in given:
        lists.append(_Typed(options["allreduce"]))
    if "entry" in given:
        lists += map(_read, options["entry"] or [""])
    if not lists:
        lists.append(_Typed(defaults.SPECS))
        with_options = map(_read, _default_entries(options))
        lists += [each for each in with_options if given.isdisjoint(dict(each.own))]
    entries = _canonical(lists, options["wire"] or "")
    if not options["script"]:
        return entries
    for name in sorted({name for each in entries for name, _ in each.own}.intersection(OF_TRAINER)):
        usage_error(f"--entry: --{name} does not apply to a script: leave it out")
    return [Entry(SCRIPTS_BACKEND), *entries]
