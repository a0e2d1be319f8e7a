"""This process's place in a training: the launcher's settings, the chosen method, and the groups of replicas."""

import array
import ctypes
import dataclasses
import functools
import os
import re
import sys
from pathlib import Path
from typing import Any, Dict, List, Optional, Sequence, Tuple

import torch.distributed as dist
from torch import Tensor

import chorale

from .. import Error
from .._backend._calls import Options, Store
from .._bindings import _library, _turns
from . import _command

Ranks = Tuple[int, ...]
_DEADLINE = 1800  # This is torch's default. The workers wait while rank 0 evaluates or saves.
_PYTHON = re.compile(r"([^:]+\.py)(?::(.*))?", re.S)


@dataclasses.dataclass
class Settings:
    """chorale.launch and chorale.simulate set these. They override the environment."""

    method: Optional[str] = None
    wire: Optional[str] = None
    seed: int = 1
    steps: Optional[int] = None  # A training that was taken over finishes after these.
    meetings: Optional[str] = None  # the path of a list
    replica: str = "1"  # the consecutive ranks that DDP keeps equal, or "node"
    shared_model: bool = False  # The script saves and evaluates the method's shared model.
    carrier: Optional[str] = None
    # The rest is for simulated workers.
    folder: Optional[str] = None  # The workers meet here.
    node_workers: int = 0
    platform: Optional[str] = None  # It gives the workers their sites.
    length: Optional[int] = None  # the steps that an earlier training made
    clock: Dict[str, Any] = dataclasses.field(
        default_factory=dict
    )  # the options that time an asynchronous run


settings = Settings()


def chosen_method(default: Optional[str] = None) -> Optional[str]:
    return settings.method or os.environ.get("CHORALE_METHOD") or default


def chosen_wire() -> Optional[str]:
    return settings.wire or os.environ.get("CHORALE_WIRE") or None


def chosen_carrier(default: Optional[str] = None) -> str:
    name = settings.carrier or os.environ.get("CHORALE_CARRIER") or default or "auto"
    if name not in ("auto", "chorale", "torch"):
        raise Error(f"carrier={name}: it is unknown: use auto, chorale or torch")
    return name


def stored_meetings() -> Optional[str]:
    path = settings.meetings or os.environ.get("CHORALE_MEETINGS")
    try:
        return Path(path).read_text(errors="replace") if path and not settings.folder else None
    except OSError as error:
        raise Error(
            f"cannot read {path}: {error.strerror}: pass a list that chorale.simulate wrote"
        ) from None


def python_file(spec: str) -> Optional[Tuple[str, str]]:
    """Split the spec of a method in Python into its path and its options."""
    found = _PYTHON.fullmatch(spec)
    return (found[1], found[2] or "") if found else None


def absolute(spec: str) -> str:
    """Scripts may change their folder."""
    file = python_file(spec)
    return os.path.abspath(file[0]) + spec[len(file[0]) :] if file else spec


def place() -> Tuple[int, int]:
    """Return the rank and the number of all workers, as far as they are known without communication."""
    if dist.is_initialized():
        return dist.get_rank(), dist.get_world_size()
    group = _groups(os.getpid()).get(None)
    return (
        (group.rank, group.size)
        if group
        else (int(os.environ.get("RANK", 0)), int(os.environ.get("WORLD_SIZE", 1)))
    )


@functools.lru_cache(maxsize=None)
def allreduce_of(spec: str) -> Optional[str]:
    """Return the schedule if the method is plain synchronous training. An invalid spec raises Error."""
    errors = []
    for workers in (
        () if python_file(spec) else (place()[1], 2)
    ):  # The replicas may be fewer than the workers.
        try:
            with _turns.Loop(None, [1] * 64, method=spec, workers=workers) as loop:
                return (
                    loop.facts.allreduce
                    if loop.facts.allreduce
                    and loop.facts.exact
                    and (loop.facts.allreduce != "none")
                    else None
                )
        except Error as error:
            errors.append(error)
    if errors:
        raise errors[0]
    return None


def replica_size() -> int:
    """Return the number of ranks in a replica. Synchronous training has no replicas."""
    if settings.replica == "1" or allreduce_of(chosen_method() or "synchronous"):
        return 1
    node = str(settings.node_workers or os.environ.get("LOCAL_WORLD_SIZE", ""))
    if settings.replica == "node" and not node.isdecimal():
        raise Error(
            "--replica=node: LOCAL_WORLD_SIZE is not set: start the workers by torchrun, or pass a number of ranks"
        )
    return _command.replica_size(settings.replica, int(node or 1), place()[1])


def warn(text: str) -> None:
    if place()[0] == 0:
        sys.stderr.write(f"chorale: warning: {text}\n")


@functools.lru_cache(maxsize=None)
def _groups(pid: int) -> Dict[Optional[Ranks], chorale.Group]:
    """A process can join its launcher only once, so all its trainings share the groups."""
    return {}


def group(ranks: Optional[Sequence[int]] = None) -> chorale.Group:
    """Return the group of these ranks, or of all workers. The first call is collective."""
    (rank, size), groups = place(), _groups(os.getpid())
    key = None if ranks is None or list(ranks) == list(range(size)) else tuple(ranks)
    if key not in groups:
        name = "method" if key is None else f"method-{key[0]}-{key[-1]}-{len(key)}"
        rank, size = (rank, size) if key is None else (key.index(rank), len(key))
        store: Any = None
        if settings.folder:
            store = chorale._Folder(f"{settings.folder}/{name}.")
        elif dist.is_initialized():
            store = Store(
                dist.PrefixStore(name, dist.distributed_c10d._get_default_store()), rank, size
            )
        if settings.platform:
            os.environ.update(CHORALE_PLATFORM=settings.platform, CHORALE_SITE="")
        options = Options()
        groups[key] = chorale.open(
            *((store, rank, size) if store else ()),
            transport=options.transport,
            interface=options.interface,
            wire=chosen_wire(),
            deadline=0 if os.environ.get("CHORALE_DEADLINE") else _DEADLINE,
        )
        if settings.node_workers:
            _turns.place(groups[key], max(1, settings.node_workers // spacing(key or (0,))))
    return groups[key]


def is_ours(other: chorale.Group) -> bool:
    return other in _groups(os.getpid()).values()


def spacing(ranks: Sequence[int]) -> int:
    return abs(ranks[1] - ranks[0]) if len(ranks) > 1 else 1


def ranks_of(process_group: Any) -> Ranks:
    return tuple(dist.get_global_rank(process_group, rank) for rank in range(process_group.size()))


# ---- calls that keep the workers in step; they take no simulated time ----


def memory(tensor: Tensor) -> memoryview:
    return memoryview(
        (ctypes.c_char * (tensor.numel() * tensor.element_size())).from_address(tensor.data_ptr())
    )


def gather(team: chorale.Group, *numbers: int) -> List[Sequence[int]]:
    """Return, for each of the numbers, its values on all workers."""
    values = team.allgather(
        array.array("q", numbers), array.array("q", [0] * len(numbers) * team.size)
    )
    return [values[k :: len(numbers)] for k in range(len(numbers))]


def broadcast(team: chorale.Group, tensor: Tensor) -> None:
    host = tensor.detach().cpu().contiguous()
    if host.data_ptr() == tensor.data_ptr():
        team.broadcast(memory(host))
        return
    before = bytes(memory(host))
    if bytes(team.broadcast(memory(host))) != before:  # An expanded constant cannot be written.
        tensor.data.copy_(host)


def allreduce(
    team: chorale.Group, spec: str, host: Tensor, dtype: int, op: str, wait: bool = True
) -> Any:
    arguments = (
        spec.encode(),
        host.data_ptr(),
        host.data_ptr(),
        host.numel(),
        dtype,
        _library.OPS[op],
    )
    return team._call("allreduce", arguments, lambda: host, wait)
