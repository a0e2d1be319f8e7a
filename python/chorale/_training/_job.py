"""This process's place in a training: its settings, its rank, and the groups that it belongs to."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import os
import re
import sys
from pathlib import Path
from typing import Any, NamedTuple, Sequence, Tuple

import torch
import torch.distributed as dist

import chorale

from .. import Error, _patches
from .._backend._calls import Options, Store
from .._bindings import _turns
from . import _command

Ranks = Tuple[int, ...]

SYNCHRONOUS_NAMES = ("synchronous", "sync")  # These specs leave the choice of a schedule open.
# This is torch's default timeout. The workers wait while rank 0 evaluates or saves.
_LEAST_DEADLINE_S = 1800
_PYTHON_SPEC = re.compile(r"(?P<path>[^:]+\.py)(?::(?P<options>.*))?", re.S)
_TRIAL_SIZES = [1] * 64  # the tensors of a model that serves only to check a spec


@dataclasses.dataclass
class Settings:
    """chorale.launch and chorale.simulate set these. They override the environment."""

    method: str | None = None
    wire: str | None = None
    seed: int = 1
    steps: int | None = None  # A training that was taken over finishes after these.
    meetings: str | None = None  # the path of a list
    replica: str = "1"  # the consecutive ranks that DDP keeps equal, or "node"
    shared_model: bool = False  # The script saves and evaluates the method's shared model.
    carrier: str | None = None
    offload: bool = False  # The method's own vectors are in host memory.

    # The rest is for simulated workers.
    folder: str | None = None  # The workers meet here.
    node_workers: int = 0  # the workers per node of the platform; 0 on real workers
    platform: str | None = None  # It gives the workers their sites.
    length: int | None = None  # the steps that an earlier training made
    # These options of the library time an asynchronous run. Any other run has none.
    clock: dict[str, Any] = dataclasses.field(default_factory=dict)


# launch.py and _simulate/_worker.py replace this object before the script starts. So read it as
# _job.settings, and never import it by name.
settings = Settings()


# ---- the user's choices ----


def launcher_method() -> str:
    """Return the method of chorale.launch or chorale.simulate, which both always set one."""
    assert settings.method
    return settings.method


def chosen_method(default: str | None = None) -> str | None:
    return settings.method or os.environ.get("CHORALE_METHOD") or default


def chosen_wire() -> str | None:
    return settings.wire or os.environ.get("CHORALE_WIRE") or None


def chosen_carrier(default: str | None = None) -> str:
    name = settings.carrier or os.environ.get("CHORALE_CARRIER") or default or "auto"
    if name not in _command.CARRIERS:
        raise Error(f"carrier={name}: unknown communication backend: use auto, chorale or torch")
    return name


def stored_meetings() -> str | None:
    """Return the list of meetings that a real run repeats, or None. A simulation makes its own."""
    path = settings.meetings or os.environ.get("CHORALE_MEETINGS")
    is_simulated = bool(settings.folder)
    if not path or is_simulated:
        return None
    try:
        return Path(path).read_text(errors="replace")
    except OSError as error:
        raise Error(
            f"cannot read {path}: {error.strerror}: pass a list that chorale.simulate wrote"
        ) from None


class PythonFile(NamedTuple):
    """The two parts of the spec FILE.py[:OPTIONS]."""

    path: str
    options: str


def python_file(spec: str) -> PythonFile | None:
    """Split the spec of a method in Python. Return None for any other spec."""
    found = _PYTHON_SPEC.fullmatch(spec)
    if found is None:
        return None
    return PythonFile(found["path"], found["options"] or "")


def absolute(spec: str) -> str:
    """Make the path in a spec absolute, because scripts may change their folder."""
    file = python_file(spec)
    if file is None:
        return spec
    return os.path.abspath(file.path) + spec[len(file.path) :]


def _facts_of(spec: str, workers: int) -> Any:
    with _turns.Loop(None, _TRIAL_SIZES, method=spec, workers=workers) as loop:
        return loop.facts


@functools.lru_cache(maxsize=None)
def allreduce_of(spec: str) -> str | None:
    """Return the schedule if the method is plain synchronous training, and else None.

    Many callers ask only whether it is such a training. An invalid spec raises Error.
    """
    if python_file(spec):
        return None
    try:
        facts = _facts_of(spec, world_size())
    except Error as error:
        # The replicas may be fewer than the workers, so a spec that suits two is valid too.
        try:
            facts = _facts_of(spec, 2)
        except Error:
            raise error from None
    if facts.exact and facts.allreduce not in ("", "none"):
        return facts.allreduce
    return None


def allows_own_exchange(spec: str) -> bool:
    """Return whether DDP, the script's hook or FSDP may average in chorale's place.

    They may if the user has named neither a schedule nor a wire format.
    """
    return spec in SYNCHRONOUS_NAMES and not chosen_wire()


def replica_size() -> int:
    """Return the number of ranks in a replica. Synchronous training has no replicas."""
    if settings.replica == "1" or allreduce_of(chosen_method() or "synchronous"):
        return 1
    node_workers = str(settings.node_workers or os.environ.get("LOCAL_WORLD_SIZE", ""))
    if settings.replica == "node" and not node_workers.isdecimal():
        raise Error(
            "--replica=node: LOCAL_WORLD_SIZE is not set: "
            "start the workers by torchrun, or pass a number of ranks"
        )
    return _command.replica_size(settings.replica, int(node_workers or 1), world_size())


# ---- ranks and groups ----


@functools.lru_cache(maxsize=None)
def _groups_of_process(pid: int) -> dict[Ranks | None, chorale.Group]:
    return {}


def _open_groups() -> dict[Ranks | None, chorale.Group]:
    """Return this process's groups by their ranks. The key None stands for all workers.

    A process can join its launcher only once, so all its trainings share the groups. A forked
    process starts without any.
    """
    return _groups_of_process(os.getpid())


def rank() -> int:
    """Return this worker's rank among all workers, without communication."""
    if dist.is_initialized():
        return dist.get_rank()
    world = _open_groups().get(None)
    if world is not None:
        return world.rank
    return int(os.environ.get("RANK", 0))


def world_size() -> int:
    """Return the number of all workers, as far as it is known without communication."""
    if dist.is_initialized():
        return dist.get_world_size()
    world = _open_groups().get(None)
    if world is not None:
        return world.size
    return int(os.environ.get("WORLD_SIZE", 1))


def warn(text: str) -> None:
    """Print a warning on rank 0."""
    if rank() == 0:
        sys.stderr.write(f"chorale: warning: {text}\n")


def _rendezvous(ranks: Ranks | None) -> tuple:
    """Return the store, rank and size for chorale.open(). Without them, it asks the launcher."""
    if ranks is None:
        name = "method"
        own_rank = rank()
        size = world_size()
    else:
        # The name must differ between groups, and these three numbers identify evenly spaced ranks.
        name = f"method-{ranks[0]}-{ranks[-1]}-{len(ranks)}"
        own_rank = ranks.index(rank())
        size = len(ranks)
    if settings.folder:
        return chorale._Folder(f"{settings.folder}/{name}."), own_rank, size
    if dist.is_initialized():
        default_store = _patches.private(dist.distributed_c10d, "_get_default_store")()
        torch_store = dist.PrefixStore(name, default_store)
        return Store(torch_store, own_rank, size), own_rank, size
    return ()


def script_timeout(device: torch.device) -> datetime.timedelta | None:
    """Return the timeout of the script's process group, or None if its backend does not tell.

    The script may have raised it for long evaluations, and a new group would get the default.
    """
    world = dist.group.WORLD
    try:
        backend = world._get_backend(device) if hasattr(world, "_get_backend") else world
        return backend.options._timeout
    except (AttributeError, RuntimeError):  # Not all backends have options.
        return None


def _deadline_s() -> float:
    """With a deadline of 0, the library reads the variable."""
    if os.environ.get("CHORALE_DEADLINE"):
        return 0
    timeouts = [script_timeout(torch.device(kind)) for kind in ("cpu", "cuda")]
    return max([_LEAST_DEADLINE_S, *(timeout.total_seconds() for timeout in timeouts if timeout)])


def _open(ranks: Ranks | None) -> chorale.Group:
    rendezvous = _rendezvous(ranks)
    if settings.platform:
        os.environ.update(CHORALE_PLATFORM=settings.platform, CHORALE_SITE="")
    options = Options()
    opened = chorale.open(
        *rendezvous,
        transport=options.transport,
        interface=options.interface,
        wire=chosen_wire(),
        deadline=_deadline_s(),
    )
    if settings.node_workers:
        stride = 1 if ranks is None else spacing(ranks)
        _turns.place(opened, max(1, settings.node_workers // stride))
    return opened


def group(ranks: Sequence[int] | None = None) -> chorale.Group:
    """Return the group of these ranks, or of all workers. The first call is collective."""
    key = None
    if ranks is not None and list(ranks) != list(range(world_size())):
        key = tuple(ranks)
    groups = _open_groups()
    if key not in groups:
        groups[key] = _open(key)
    return groups[key]


def is_ours(other: chorale.Group) -> bool:
    """Return whether group() has opened this group. The script may open others."""
    return other in _open_groups().values()


def spacing(ranks: Sequence[int]) -> int:
    """Return the distance between neighbours among evenly spaced ranks."""
    return abs(ranks[1] - ranks[0]) if len(ranks) > 1 else 1


def ranks_of(process_group: Any) -> Ranks:
    """Return the global ranks of one of torch's process groups."""
    members = range(process_group.size())
    return tuple(dist.get_global_rank(process_group, member) for member in members)
