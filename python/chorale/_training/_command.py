"""The options and checks that chorale.launch and chorale.simulate share."""

import argparse
import importlib
import re
import sys
import textwrap
from pathlib import Path
from types import ModuleType
from typing import NoReturn, Optional, Sequence

from .. import Error
from .._bindings import _turns


def positive(text: str) -> int:
    if not text.isdecimal() or not 0 < int(text) < 2**31:
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer from 1 to {2**31 - 1}")
    return int(text)


def replica_size(replica: str, node_workers: int, workers: int) -> int:
    size = node_workers if replica == "node" else int(replica)
    if size != 1 and (not 0 < size < workers or workers % size):
        raise Error(
            f"--replica={replica}: {workers} workers do not form several replicas of {size}: "
            f"use a multiple of {size} workers, at least {2 * size}"
        )
    return size


class Parser(argparse.ArgumentParser):
    """Its help lists the catalogue's entries of the given kinds."""

    def __init__(self, program: str, description: str, kinds: Sequence[str]) -> None:
        lists = [
            textwrap.fill(f"{kind}s: {', '.join(_turns.names(kind))}", 100, break_on_hyphens=False)
            for kind in kinds
        ]
        lists[0] += (
            "\nSchedules, graphs and asynchronous methods of `chorale list` work too, such as rhd and ad-psgd."
        )
        super().__init__(
            program.split()[-1],
            f"{program} [OPTIONS] SCRIPT [ARGUMENTS]",
            description,
            "\n\n".join(lists),
            formatter_class=argparse.RawDescriptionHelpFormatter,
            allow_abbrev=False,
        )

    def error(self, message: str) -> NoReturn:
        raise Error(f"{message}: see --help")

    def parse(self, argv: Optional[Sequence[str]]) -> argparse.Namespace:
        add = self.add_argument
        add(
            "--steps",
            type=positive,
            metavar="N",
            help="length of the script's loop; after its last step, every worker gets the average model",
        )
        add(
            "--replica",
            type=lambda text: text if text == "node" else str(positive(text)),
            default="1",
            metavar="N|node",
            help="consecutive ranks that DDP keeps equal; the method runs between such replicas (default 1)",
        )
        add(
            "--shared-model",
            action="store_true",
            help="save and evaluate the method's shared model, such as DiLoCo's, instead of the worker's own",
        )
        add(
            "--carrier",
            choices=("auto", "chorale", "torch"),
            help="what sends a method's exchanges: libchorale, or the script's backend on the model's device "
            "(default: CHORALE_CARRIER, or auto, which is torch off the CPU)",
        )
        add("-m", "--module", action="store_true", help="SCRIPT is the name of a module")
        add("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
        options = self.parse_args(argv)
        if options.command[:1] == ["--"]:
            del options.command[0]
        if not options.command:
            self.error("the script is missing")
        options.program = self.prog
        return options


def check_script(options: argparse.Namespace, flags: str) -> None:
    """Warn if one of the launcher's `flags` stands behind the script, and the script does not know it."""
    script, *arguments = options.command
    if options.module:
        return
    try:
        source = Path(script).read_bytes()
    except OSError as error:
        raise Error(
            f"cannot read {script}: {error.strerror}: pass the path of a Python script"
        ) from None
    for name in re.findall(
        rf"(?<!\S)--(?:{'|'.join(flags.split())})(?![\w-])", " ".join(arguments)
    ):
        if name.encode() not in source:
            print(
                f"{options.program}: warning: {name} is passed to the script: put the launcher's options before {script}",
                file=sys.stderr,
                flush=True,
            )


def require(module: str) -> ModuleType:
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise Error(
            f"cannot import {module}: {error}: install python3-{module}, or use pip"
        ) from None
