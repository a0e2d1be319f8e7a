"""The options and checks that chorale.launch and chorale.simulate share. It needs no torch."""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import importlib
import os
import re
import sys
import textwrap
from pathlib import Path
from types import ModuleType
from typing import NoReturn, Sequence

from ... import Error
from ..._bindings import _library, _turns
from ..._common import commands
from . import _findings

CARRIERS = ("auto", "chorale", "torch")
_LARGEST_INT = 2**31 - 1  # of the library's type int
_HELP_COLUMNS = 100


def number(text: str) -> float:
    """Read an option's value as docs/values.md describes."""
    value = ctypes.c_double()
    library = _library.load()
    if library.chorale_parse(text.encode(errors="replace"), _library.NUMBER, value) < 0:
        raise argparse.ArgumentTypeError(library.chorale_error().decode(errors="replace"))
    return value.value


def _integer(text: str, least: int) -> int:
    with contextlib.suppress(argparse.ArgumentTypeError):
        value = number(text)
        if value.is_integer() and least <= value <= _LARGEST_INT:
            return int(value)
    raise argparse.ArgumentTypeError(f"{text!r} is not an integer from {least} to {_LARGEST_INT}")


def positive(text: str) -> int:
    """Read an option's value as a positive integer."""
    return _integer(text, 1)


def seed(text: str) -> int:
    """Read an option's value as a seed, which may be 0."""
    return _integer(text, 0)


def _replica_option(text: str) -> str:
    return "node" if text.lower() == "node" else str(positive(text))


def _plain(name: str) -> str:
    return re.sub("[-_]", "", name.lower())


def replica_size(replica: str, node_workers: int, workers: int) -> int:
    """Return the ranks of one replica under --replica. Raises Error if the workers do not fit."""
    size = node_workers if replica == "node" else int(replica)
    if size < 1 or workers % size != 0:
        raise Error(
            f"--replica={replica}: {workers} workers do not form replicas of {size}: "
            f"use a multiple of {size} workers"
        )
    return size


def _catalogue_help(kinds: Sequence[str]) -> str:
    paragraphs = []
    for kind in kinds:
        names = ", ".join(_turns.names(kind))
        paragraph = textwrap.fill(f"{kind}s: {names}", _HELP_COLUMNS, break_on_hyphens=False)
        if kind == "method":
            paragraph += (
                "\nThe allreduce algorithms, graphs and presets of `chorale list` work too, "
                "such as rhd and ad-psgd."
            )
        paragraphs.append(paragraph)
    return "\n\n".join(paragraphs)


class Parser(argparse.ArgumentParser):
    """A launcher's parser. Its help lists the catalogue's entries of the given `kinds`.

    `program` is the whole command that starts the launcher, and ends with the module's name.
    """

    def __init__(self, program: str, description: str, kinds: Sequence[str]) -> None:
        super().__init__(
            prog=program.split()[-1],
            usage=f"{program} [OPTIONS] SCRIPT [ARGUMENTS]",
            description=description,
            formatter_class=argparse.RawDescriptionHelpFormatter,
            allow_abbrev=False,
        )
        self._kinds = kinds

    def error(self, message: str) -> NoReturn:
        raise Error(f"{message}: see --help")

    def _respelt(self, words: Sequence[str]) -> list[str]:
        """Return the words with the usual spelling of each option's name."""
        flags = [flag for action in self._actions for flag in action.option_strings]
        usual = {_plain(flag): flag for flag in flags if flag.startswith("--")}
        respelt = []
        for word in words:
            name, equals, value = word.partition("=")
            if name.startswith("--"):
                name = usual.get(_plain(name), name)
            respelt.append(name + equals + value)
        return respelt

    def add_shared_options(self) -> None:
        """Add the options that both launchers have. Call this once, after the launcher's own."""
        self.add_argument(
            "--steps",
            type=positive,
            metavar="N",
            help="number of optimizer steps in the script's training loop; "
            "after the last one, every worker gets the average of all models",
        )
        self.add_argument(
            "--replica",
            type=_replica_option,
            default="1",
            metavar="N|node",
            help="group this many consecutive ranks, or each node, into one replica; DDP averages "
            "within a replica, and the method runs between replicas (default 1)",
        )
        model = self.add_mutually_exclusive_group()
        model.add_argument(
            "--own-model",
            action="store_true",
            help="save and evaluate each worker's own model, instead of the average of all "
            "workers' models (default: on if CHORALE_OWN_MODEL=1)",
        )
        model.add_argument(
            "--shared-model",
            action="store_true",
            help="save and evaluate the method's shared model, such as DiLoCo's, "
            "instead of the average",
        )
        self.add_argument(
            "--carrier",
            type=str.lower,
            choices=CARRIERS,
            help="communication backend for the method: chorale = chorale's own library, which "
            "sends from host memory; torch = the script's backend, such as NCCL, which then "
            "also sends the messages of chorale's allreduce algorithms. auto picks chorale "
            "if the model is on the CPU or the script's backend is gloo or chorale, and "
            "otherwise torch (default: CHORALE_CARRIER, or auto)",
        )
        self.add_argument(
            "--offload",
            action="store_true",
            help="keep the method's own vectors, such as DiLoCo's outer state, in host memory",
        )
        self.add_argument(
            "--personal",
            metavar="NAMES",
            help="tensors outside the method that each worker keeps for itself on purpose, such as "
            "`head.*,temperature` (default: CHORALE_PERSONAL)",
        )
        self.add_argument(
            "--allow",
            metavar="FAULTS",
            help=f"only warn of these faults, which otherwise stop the run: {_findings.RULE_NAMES} "
            "(default: CHORALE_ALLOW)",
        )
        self.add_argument(
            "-m", "--module", action="store_true", help="run SCRIPT as a module, like python -m"
        )
        self.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)

    def parse(self, argv: Sequence[str] | None) -> argparse.Namespace:
        """Raise Error for wrong options, and OSError if libchorale is missing."""
        self.epilog = _catalogue_help(self._kinds)
        words = list(sys.argv[1:] if argv is None else argv)
        options = self.parse_args(self._respelt(words))
        # The script gets its arguments as they were typed.
        options.command = words[len(words) - len(options.command) :]
        if options.command[:1] == ["--"]:
            del options.command[0]
        if not options.command:
            self.error("the script is missing")
        options.program = self.prog
        if options.personal:
            os.environ["CHORALE_PERSONAL"] = options.personal
        if options.allow:
            os.environ["CHORALE_ALLOW"] = options.allow
        _findings.check_allowed_names()  # A wrong name must fail before the script starts.
        return options

    def command(self, summary: str) -> commands.Command:
        """Describe the launcher like a command of the program. This needs no libchorale."""
        options = []
        for action in self._actions:
            if action.option_strings and action.dest != "help":
                options.append(_described(action))
        usage = f"usage: {self.usage}\n{self.description}"
        return commands.Command(self.prog.rpartition(".")[2], summary, usage, options)


def _described(action: argparse.Action) -> commands.Option:
    """The help names the default, because the action's own default depends on the environment."""
    keys = [flag[2:] for flag in action.option_strings if flag.startswith("--")]
    letters = [flag[1:] for flag in action.option_strings if not flag.startswith("--")]
    choices = "|".join(action.choices) if action.choices else None
    if action.nargs == 0:
        kind = "flag"
    elif choices:
        kind = "choice"
    else:
        kind = str(action.metavar or action.dest.upper())
    return commands.Option(
        key=keys[0],
        letter=letters[0] if letters else None,
        type=kind,
        group="options",
        default=None,
        bare=None,
        choices=choices,
        help=action.help or "",
        synonym=keys[1] if len(keys) > 1 else None,
    )


def check_script(options: argparse.Namespace, flags: str) -> None:
    """Check that the script is readable, and warn of launcher's options that follow it.

    `flags` has the names of those options, separated by spaces. A script whose source mentions
    such an option may have one of that name itself, and gets no warning.
    """
    if options.module:
        return
    script, *arguments = options.command
    try:
        source = Path(script).read_bytes()
    except OSError as error:
        raise Error(
            f"cannot read {script}: {error.strerror}: pass the path of a Python script"
        ) from None
    any_name = "|".join(flags.split())
    whole_flag = rf"(?<!\S)--(?:{any_name})(?![\w-])"
    for flag in re.findall(whole_flag, " ".join(arguments)):
        if flag.encode() not in source:
            print(
                f"{options.program}: warning: {flag} is passed to the script: "
                f"put the launcher's options before {script}",
                file=sys.stderr,
                flush=True,
            )


def require(module: str) -> ModuleType:
    """Import a module, or raise an Error that says how to install it."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise Error(
            f"cannot import {module}: {error}: install python3-{module}, or use pip"
        ) from None
