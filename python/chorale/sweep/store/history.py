"""Keeps what it takes to compute a results folder again elsewhere, and reads it for --recompute.

inputs/CHECKSUM/ has a copy of each of the user's platforms and profiles. commands.json has the
fields `format` and `commands`, which lists the folder's commands with the latest last:

  command   the command as it was typed, for the reader
  options   the text of each option that holds anywhere, by its name
  inputs    for `platform` and `profile`: a list of bundled names, bandwidths and paths of copies
  launcher  the kind of launcher that started its workers
  script    the words after `--`, if there are any

The options have the names of plug-ins, whose files are in plugins/. Neither these nor a script run
again unless the user names them.

Of a command that a release without this file has run, only the first field is known.
"""

from __future__ import annotations

import glob
import os
import shlex
from typing import Any, Sequence

from chorale._common import outputs, plugins
from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS
from chorale.lab.options import FLAG, Values
from chorale.results import runs
from chorale.results.text.ranking import printable

from .. import json_files
from ..command_line.options import WITH_PLUGINS, usage_error, whole_command
from ..command_line.setting_table import SETTINGS
from ..command_line.values import stem
from ..grid import origin
from ..grid.settings import Copy, Settings
from ..running import log

FILE = "commands.json"
FORMAT = 2  # Format 1 has no scripts and no plug-ins.
INPUTS = "inputs"
RELEASE_ENTRY = "defaults"  # Among the options, this names the release that ran the command.
FIRST_RECORDING_RELEASE = "0.8.0"


def _holds_anywhere(name: str) -> bool:
    """This also keeps a folder from elsewhere from starting a launch command of its choice."""
    return not SETTINGS[name].is_local and not SETTINGS[name].launchers


def _stored(folder: str) -> list[dict[str, Any]]:
    """Return the folder's commands. Raises Failure."""
    path = os.path.join(folder, FILE)
    if not os.path.exists(path):
        notes = runs.provenance(path)
        return [{"command": notes["command"]}] if notes.get("keys") and "command" in notes else []
    document = runs.json_object(path)
    commands = document.get("commands")
    is_list = isinstance(commands, list) and all(isinstance(each, dict) for each in commands)
    if document.get("format") not in (1, FORMAT) or not is_list:
        raise Failure(f"{path}: damaged, or from a newer chorale: upgrade, or move the file away")
    return document["commands"]


# ---- writing ----


def _kept(settings: Settings, kind: str, source: str, copy: Copy) -> str:
    """Return the name of an input for commands.json. The user's own file is copied."""
    is_bundled = os.path.realpath(source) == str(EXPERIMENTS / f"{kind}s" / f"{stem(source)}.txt")
    if is_bundled or not os.path.isfile(source):
        return stem(source)
    checksum = copy.fingerprint.rpartition("@")[2]
    name = os.path.join(INPUTS, checksum, os.path.basename(copy.path))
    os.makedirs(os.path.join(settings.folder, INPUTS, checksum), exist_ok=True)
    outputs.write_measured(os.path.join(settings.folder, name), origin.read(copy.original))
    return name


def _record(settings: Settings, argv: Sequence[str]) -> dict[str, Any]:
    options = settings.options
    inputs = {}
    if "platform" in options["given"]:
        pairs = zip(options["platforms"], settings.platform_files)
        inputs["platform"] = [_kept(settings, "platform", *pair) for pair in pairs]
    if "profile" in options["given"]:
        inputs["profile"] = [_kept(settings, "profile", options["profile"], settings.profile)]
    names = [name for name in options["typed"] if _holds_anywhere(name) and name not in inputs]
    texts = {name: options["typed"][name] for name in names}
    texts[RELEASE_ENTRY] = runs.RELEASE
    # These may have come from the environment or the cluster.
    texts.update({name: options[name] for name in ("connections", "overlap") if options[name]})
    # Simulated cells have had the nodes of their platform, and must keep them.
    if settings.cluster and "simulated" not in options["modes"]:
        texts["gpus-per-node"] = str(settings.cluster.launcher.per_node)
    return {
        "command": shlex.join(whole_command(argv)),
        "options": texts,
        "inputs": inputs,
        "launcher": settings.cluster.name if settings.cluster else "local",
        **({"script": options["script"]} if options["script"] else {}),
    }


class Recorder:
    """Create it before provenance.json is replaced, which may have an unrecorded command."""

    def __init__(self, settings: Settings, argv: Sequence[str]) -> None:
        self._settings = settings
        self._argv = argv
        self._earlier = _stored(settings.folder)
        self._is_added = False
        self._store(self._earlier)

    def _store(self, commands: list[dict[str, Any]]) -> None:
        path = os.path.join(self._settings.folder, FILE)
        json_files.update(path, {"format": FORMAT, "commands": commands})

    def add(self) -> None:
        """Record the running command, in place of an earlier call with the same meaning."""
        if self._is_added:
            return
        record = _record(self._settings, self._argv)
        typed = {"command": record["command"]}
        self._store([*(each for each in self._earlier if {**each, **typed} != record), record])
        plugins.keep(self._settings.folder)
        self._is_added = True


# ---- reading ----


def _words(name: str, text: str) -> list[str]:
    if SETTINGS[name].type is FLAG:
        return [f"--{name}"]
    return [f"--{name}={line}" for line in (text.splitlines() if SETTINGS[name].joiner else [text])]


def _name_both_models(texts: dict[str, str]) -> None:
    """Up to 0.8.0, --model applied to the mode measured, and the profile to all other modes."""
    if "measured" not in texts.get("modes", "measured").lower():
        del texts["model"]
    elif texts.get("modes") != "measured":
        texts.setdefault("profile", str(SETTINGS["profile"].default))


def _kept_plugin(folder: str, name: str) -> str:
    copy = os.path.join(folder, plugins.FOLDER, name)
    return next(glob.iglob(os.path.join(glob.escape(copy), "*.[cs]*")), f"{copy}/FILE")


def _refuse_unnamed_code(records: Sequence[dict[str, Any]], options: Values) -> None:
    folder = options["recompute"]
    named = []
    for record in records:
        if record.get("script") and not options["script"]:
            script = printable(shlex.join(record["script"]))
            usage_error(
                f"--recompute: {folder} has timed a script: if you trust it, add -- {script}"
            )
        texts = {**record["options"], **options["typed"]}
        named += [text for name, text in texts.items() if name in WITH_PLUGINS]
    used = {found[0] for found in plugins.NAME.finditer(" ".join(named))}
    flags = [f"--plugin={_kept_plugin(folder, name)}" for name in used - set(plugins.loaded())]
    if flags:
        cure = f"if you trust them, add {shlex.join(sorted(flags))}"
        usage_error(printable(f"--recompute: {folder} has used plug-ins: {cure}"))


def _arguments(record: dict[str, Any], options: Values) -> list[str]:
    folder, typed = options["recompute"], options["typed"]
    stored = dict(record["options"])
    release = stored.pop(RELEASE_ENTRY)
    if release != runs.RELEASE:
        cause = f"a command of {folder} had the defaults of release {release}"
        log(printable(f"warning: {cause}, so today's results may differ: see docs/changelog.md"))
    texts = {name: text for name, text in stored.items() if _holds_anywhere(name)}
    for kind in sorted({"platform", "profile"} & record["inputs"].keys()):
        texts[kind] = ",".join(
            os.path.join(folder, name) if name.startswith(f"{INPUTS}/") else name
            for name in record["inputs"][kind]
        )
    if release == FIRST_RECORDING_RELEASE and "model" in texts:
        _name_both_models(texts)
    ran_on_cluster = record["launcher"] != "local"
    if ran_on_cluster and "launcher" not in typed:
        usage_error(f"--recompute: some of {folder} ran on a cluster: add your own --launcher")
    for name, text in typed.items():
        is_for_clusters = name == "launcher" or bool(SETTINGS[name].launchers)
        if name not in ("recompute", "plugin") and (ran_on_cluster or not is_for_clusters):
            texts[name] = text
    script = ["--", *options["script"]] if record.get("script") else []
    # With --results in front, a command still counts as one of sweep.sh.
    names = sorted(texts, key=lambda name: name != "results")
    return [*(word for name in names for word in _words(name, texts[name])), *script]


def commands_of(options: Values) -> list[list[str]]:
    """Return the arguments of each command that --recompute runs. Raises Failure, or exits."""
    folder = options["recompute"]
    if os.path.realpath(folder) == os.path.realpath(options["out"]):
        usage_error(f"--recompute would write into {folder} itself: name a new folder with --out")
    if not os.path.isdir(folder):
        raise Failure(f"--recompute={folder}: no such folder: pass the --out of an earlier sweep")
    records = _stored(folder)
    complete = [record for record in records if "options" in record]
    if not complete:
        cure = "pass a sweep of release 0.8.0 or later, or run the command in its provenance.json"
        raise Failure(f"--recompute={folder}: no commands are recorded in {FILE}: {cure}")
    for record in records:
        if record not in complete:
            command = record.get("command")
            log(f"warning: an earlier release kept no inputs, so this skips {command!r}")
    try:
        _refuse_unnamed_code(complete, options)
        return [_arguments(record, options) for record in complete]
    except (KeyError, TypeError, AttributeError):
        path = os.path.join(folder, FILE)
        raise Failure(f"{path}: damaged, or from a newer chorale: upgrade chorale") from None
