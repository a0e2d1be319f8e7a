"""The options of chorale.simulate, with their defaults. simulate.py declares the flags."""

import argparse
import dataclasses
import os
from pathlib import Path
from typing import Iterable, List, Optional

from .. import Error
from ..plots import canvas
from ..results.training._curves import Target

DEFAULT_METHOD = "synchronous"
DEFAULT_PLATFORM = "ethernet-10g"


@dataclasses.dataclass(frozen=True)
class Options:
    """The help of chorale.simulate explains the fields. None stands for an absent option."""

    command: List[str]  # the script and its arguments
    module: bool
    workers: int
    methods: List[str]
    platforms: List[str]
    pass_seconds: Optional[float]
    ready: Optional[List[float]]
    reduce_on: Optional[str]
    script_allreduce: Optional[str]
    inject: Optional[str]
    wire: Optional[str]
    seed: int
    steps: Optional[int]
    replica: str  # a number of ranks, or "node"
    shared_model: bool
    own_model: bool
    carrier: Optional[str]
    offload: bool
    target: Target
    csv: Path
    figure: Optional[Path]
    profile_out: Optional[Path]
    summary_out: Optional[Path]
    jobs: Optional[int]
    memory: Optional[int]  # bytes

    def flags_that_change_the_script(self) -> List[str]:
        """The CSV file and the title name these. Add any new flag that changes the training.

        Otherwise two different trainings would look alike there.
        """
        flags = []
        if self.replica != "1":
            flags.append(f"--replica={self.replica}")
        if self.shared_model:
            flags.append("--shared-model")
        if self.own_model:
            flags.append("--own-model")
        if self.script_allreduce:
            flags.append(f"--script-allreduce={self.script_allreduce}")
        return flags


def _without_repeats(items: Iterable[str]) -> List[str]:
    return list(dict.fromkeys(items))


def _methods(given: Optional[List[str]]) -> List[str]:
    if given:
        return _without_repeats(given)
    return [os.environ.get("CHORALE_METHOD") or DEFAULT_METHOD]


def _platforms(given: Optional[List[str]]) -> List[str]:
    """The flag can be repeated, and each of its values can be a list."""
    if not given:
        return [DEFAULT_PLATFORM]
    names = ",".join(given).split(",")
    return _without_repeats(name.strip() for name in names)


def _csv_path(given: Optional[Path], figure: Optional[Path]) -> Path:
    if given:
        return given
    return figure.with_suffix(".csv") if figure else Path("simulated.csv")


def from_arguments(arguments: argparse.Namespace) -> Options:
    """Fill in the defaults of the parsed flags. Raises Error if a value is unusable."""
    methods = _methods(arguments.method)
    platforms = _platforms(arguments.platform)
    if "" in methods or "" in platforms:
        raise Error("a method or platform is empty: see --help")
    if arguments.figure and arguments.figure.suffix not in canvas.FORMATS:
        raise Error(f"--figure={arguments.figure}: unknown format: use .pdf, .png or .svg")
    return Options(
        command=arguments.command,
        module=arguments.module,
        workers=arguments.workers,
        methods=methods,
        platforms=platforms,
        pass_seconds=arguments.pass_seconds,
        ready=arguments.ready,
        reduce_on=arguments.reduce_on,
        script_allreduce=arguments.script_allreduce,
        inject=arguments.inject,
        wire=arguments.wire,
        seed=arguments.seed,
        steps=arguments.steps,
        replica=arguments.replica,
        shared_model=arguments.shared_model,
        own_model=arguments.own_model,
        carrier=arguments.carrier,
        offload=arguments.offload,
        target=arguments.target,
        csv=_csv_path(arguments.csv, arguments.figure),
        figure=arguments.figure,
        profile_out=arguments.profile_out,
        summary_out=arguments.summary_out,
        jobs=arguments.jobs,
        memory=arguments.memory,
    )


def _is_writable(path: Path) -> bool:
    if path.is_dir() or not path.parent.is_dir():
        return False
    if path.exists() and not os.access(path, os.W_OK):
        return False
    is_device_or_pipe = path.exists() and not path.is_file()
    return is_device_or_pipe or os.access(path.resolve().parent, os.W_OK)


def check_outputs(options: Options) -> None:
    """Raise Error if a result could not be written, before any training has taken time."""
    if options.csv.suffix != ".csv":
        raise Error(f"--csv={options.csv}: unknown format: use .csv")
    for path in (options.csv, options.figure, options.profile_out, options.summary_out):
        if path and not _is_writable(path):
            raise Error(
                f"cannot write {path}: it is not a writable file in a writable folder: "
                "use another path"
            )
