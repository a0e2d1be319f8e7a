"""The user's choices for one session, and the spec of a method in Python. It needs no torch.

A launcher's option overrides an environment variable, which overrides an argument of Method. The
variables are read when they are needed, because a script may set them itself.
"""

from __future__ import annotations

import dataclasses
import os
import re
from pathlib import Path
from typing import Any, NamedTuple

from ... import Error
from ..._common.python_methods import shipped_path
from ._command import CARRIERS

SYNCHRONOUS_NAMES = ("synchronous", "sync")  # These specs leave the choice of a schedule open.
# A folder may have a colon in its name, so an absolute path may contain one.
_PYTHON_SPEC = re.compile(r"(?P<path>/.+?\.py|[^:]+\.py)(?::(?P<options>.*))?", re.S)


@dataclasses.dataclass(frozen=True)
class Sites:
    """The place of this job in a job of sites. chorale_site_options explains the fields."""

    count: int
    number: int
    peers: str
    listen: str | None
    primary: int
    # For the rest, 0 stands for the library's default.
    patience_s: float
    wait_patience_s: float
    update_limit: float


class Simulation(NamedTuple):
    """What a simulated worker must know. A real worker has the defaults."""

    folder: str | None = None  # The workers meet here.
    node_workers: int = 0  # the workers per node of the platform
    platform: str | None = None  # It gives the workers their sites.
    length: int | None = None  # the steps that an earlier training made
    clock: dict[str, Any] | None = None  # the library's options that time an asynchronous run


@dataclasses.dataclass(frozen=True)
class Settings:
    """The options of chorale.launch or chorale.simulate. Without a launcher, all are defaults.

    Set a new field in both launch.py and _simulate/_comparison.py, or one would ignore its option.
    """

    method: str | None = None  # A launcher always sets one, and nothing else does.
    wire: str | None = None
    seed: int = 1
    steps: int | None = None  # A training that was taken over finishes after these.
    meetings: str | None = None  # the path of a list
    replica: str = "1"  # the consecutive ranks that DDP keeps equal, or "node"
    shared_model: bool = False  # The script saves and evaluates the method's shared model.
    own_model: bool = False  # It saves and evaluates the worker's own model.
    carrier: str | None = None
    offload: bool = False  # The method's own vectors are in host memory.
    # DDP's buckets use this algorithm if the user has named no method. A simulation has none,
    # because its default stands for DDP's own ring.
    default_allreduce: str | None = None
    sites: Sites | None = None  # The method runs between this job and others, on real workers only.
    simulation: Simulation = Simulation()

    def chosen_method(self, default: str | None = None) -> str | None:
        return self.method or os.environ.get("CHORALE_METHOD") or default

    def reads_own_model(self) -> bool:
        by_variable = os.environ.get("CHORALE_OWN_MODEL") == "1" and not self.shared_model
        return self.own_model or by_variable

    def chosen_wire(self) -> str | None:
        return self.wire or os.environ.get("CHORALE_WIRE") or None

    def chosen_carrier(self, default: str | None = None) -> str:
        name = self.carrier or os.environ.get("CHORALE_CARRIER") or default or "auto"
        if name not in CARRIERS:
            raise Error(
                f"carrier={name}: unknown communication backend: use auto, chorale or torch"
            )
        return name

    def allows_own_exchange(self, spec: str) -> bool:
        """Return whether DDP, the script's hook or FSDP may average in chorale's place.

        They may if the user has named neither a schedule nor a wire format.
        """
        return spec in SYNCHRONOUS_NAMES and not self.chosen_wire()

    def stored_meetings(self) -> str | None:
        """Return the list of meetings that a real run repeats. A simulation makes its own."""
        path = self.meetings or os.environ.get("CHORALE_MEETINGS")
        if not path or self.simulation.folder:
            return None
        try:
            return Path(path).read_text(errors="replace")
        except OSError as error:
            raise Error(
                f"cannot read {path}: {error.strerror}: pass a list that chorale.simulate wrote"
            ) from None


class PythonFile(NamedTuple):
    """The two parts of the spec FILE.py[:OPTIONS], or of one that names a shipped method."""

    path: str
    options: str


def python_file(spec: str) -> PythonFile | None:
    """Split the spec of a method in Python. Return None for any other spec."""
    shipped = shipped_path(spec)
    if shipped is not None:
        return PythonFile(str(shipped), spec.partition(":")[2])
    found = _PYTHON_SPEC.fullmatch(spec)
    if found is None:
        return None
    return PythonFile(found["path"], found["options"] or "")


def absolute(spec: str) -> str:
    """Make the path in a spec absolute, because scripts may change their folder."""
    file = python_file(spec)
    if file is None or shipped_path(spec):
        return spec
    return os.path.abspath(file.path) + spec[len(file.path) :]
