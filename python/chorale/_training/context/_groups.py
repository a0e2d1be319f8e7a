"""Opens the groups of libchorale that one session needs, and knows this worker's rank.

The workers of a group find each other in one of three ways: in the folder of a simulation, in the
store of torch.distributed, or else through their launcher. A process can join its launcher only
once, so all trainings of a session share the groups.
"""

from __future__ import annotations

import contextlib
import datetime
import json
import os
import zlib
from typing import NamedTuple, Sequence

import torch
import torch.distributed as dist

import chorale

from ... import _patches
from ..._backend._calls import Options
from ..._backend._store import Store
from ..._backend._wire_report import WireReport
from ..._bindings import _exit, _sites, _turns
from ._ranks import Ranks, spacing
from ._record import IN_METHOD, Recorder
from ._settings import Settings

# This is torch's default timeout. The workers wait while rank 0 evaluates or saves.
_LEAST_DEADLINE_S = 1800
_STORE_BYTES = 4096  # enough for a key and its value
_SEPARATE = "separate"  # It stands for the wire format of a group that has a single user.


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


def deadline_s() -> float:
    chosen = os.environ.get("CHORALE_DEADLINE")
    if chosen:
        return _sites.seconds("CHORALE_DEADLINE", chosen)
    timeouts = [script_timeout(torch.device(kind)) for kind in ("cpu", "cuda")]
    return max([_LEAST_DEADLINE_S, *(timeout.total_seconds() for timeout in timeouts if timeout)])


class _StoreInGroup:
    """A store for workers that already have a group, in which all must use it alike."""

    def __init__(self, group: chorale.Group) -> None:
        self._group = group
        self._texts: dict[str, str] = {}

    def _share(self, own: dict[str, str]) -> None:
        block = json.dumps(own).encode().ljust(_STORE_BYTES)
        blocks = self._group.allgather(block, bytearray(_STORE_BYTES * self._group.size))
        for start in range(0, len(blocks), _STORE_BYTES):
            self._texts.update(json.loads(blocks[start : start + _STORE_BYTES]))

    def set(self, key: str, text: str) -> None:
        self._share({key: text})

    def get(self, key: str, seconds: float) -> str:
        if key not in self._texts:
            self._share({})
        return self._texts[key]


class _Opened(NamedTuple):
    ranks: Ranks | None  # None stands for all workers.
    wire: str | None  # the format of the group's own sums; a method's exchanges name theirs
    group: chorale.Group


class Groups:
    """The groups of the session that has this `number`, which keeps its keys in a store apart."""

    def __init__(self, settings: Settings, record: Recorder, number: int) -> None:
        self._settings = settings
        self._record = record
        self._torch_rank = 0  # It still holds after destroy_process_group().
        self._name = f"method{number}"
        self._by_process: dict[int, list[_Opened]] = {}
        self._reports: dict[chorale.Group, WireReport] = {}

    def _opened(self) -> list[_Opened]:
        """A forked process cannot use its parent's groups, so it starts without any."""
        return self._by_process.setdefault(os.getpid(), [])

    def _opened_for(self, ranks: Ranks | None) -> list[_Opened]:
        return [each for each in self._opened() if each.ranks == ranks]

    def rank(self) -> int:
        """Return this worker's rank among all workers, without communication."""
        if dist.is_initialized():
            self._torch_rank = dist.get_rank()
            return self._torch_rank
        worlds = self._opened_for(None)
        if worlds:
            return worlds[0].group.rank
        return int(os.environ.get("RANK", self._torch_rank))

    def world_size(self) -> int:
        """Return the number of all workers, as far as it is known without communication."""
        if dist.is_initialized():
            return dist.get_world_size()
        worlds = self._opened_for(None)
        if worlds:
            return worlds[0].group.size
        return int(os.environ.get("WORLD_SIZE", 1))

    def _key(self, ranks: Sequence[int] | None) -> Ranks | None:
        if ranks is None or list(ranks) == list(range(self.world_size())):
            return None
        return tuple(ranks)

    def of(self, ranks: Sequence[int] | None = None) -> chorale.Group:
        """Return a group of these ranks, or of all workers. The first call is collective.

        The group can have any wire format, which compresses allreduce() of float32 and 16-bit
        floats. So sum float64 or integers where the result must be exact.
        """
        key = self._key(ranks)
        opened = self._opened_for(key)
        return opened[0].group if opened else self._open(key)

    def separate(self, ranks: Sequence[int]) -> chorale.Group:
        """Return a new group, whose calls may run beside all others. This is collective."""
        self.of(ranks)
        group = self._open(self._key(ranks))
        self._opened()[-1] = self._opened()[-1]._replace(wire=_SEPARATE)
        return group

    def with_chosen_wire(self, ranks: Sequence[int]) -> chorale.Group:
        """Like of(), but the group's sums of floats use the wire format that is chosen now.

        A group's format is fixed, and a script may change CHORALE_WIRE between two trainings.
        """
        key = self._key(ranks)
        for each in self._opened_for(key):
            if each.wire == self._settings.chosen_wire():
                return each.group
        return self._open(key)

    def has(self, group: chorale.Group) -> bool:
        """Return whether this object has opened the group. The script may open others."""
        return any(each.group is group for each in self._opened())

    def wire_report(self, group: chorale.Group, wire: str | None) -> WireReport | None:
        """Return the report of what this format loses from now on, or None if it loses nothing.

        The library counts per group, so this ends the group's report on another format.
        """
        report = self._reports.get(group)
        if report is not None and report.wire != wire:
            self._reports.pop(group).finish()
        if wire is None or wire == "f32":
            return None
        if group not in self._reports:
            is_groups = any(each.group is group and each.wire for each in self._opened())
            self._reports[group] = WireReport(group, wire, self.rank(), is_groups)
        return self._reports[group]

    def abort(self, cause: str) -> None:
        """Let the running and all later calls of the groups fail. Any thread may call this."""
        for each in self._opened():
            with contextlib.suppress(chorale.Error):  # It may be closed already.
                each.group.abort(cause)

    def close(self) -> None:
        """Close all groups in the background, as the end of the process would."""
        for report in self._reports.values():
            report.finish()
        for each in self._opened():
            _exit.closer().close(each.group, cause=None, seconds=0)

    def _rendezvous(self, ranks: Ranks | None) -> tuple:
        """Return the store, rank and size for chorale.open(), or nothing to ask the launcher."""
        name = f"{self._name}-{len(self._opened_for(ranks))}"
        if ranks is None:
            own_rank = self.rank()
            size = self.world_size()
        else:
            # The name must differ between groups.
            name += f"-{ranks[0]}-{zlib.crc32(str(ranks).encode())}"
            own_rank = ranks.index(self.rank())
            size = len(ranks)
        if self._settings.simulation.folder:
            return chorale._Folder(f"{self._settings.simulation.folder}/{name}."), own_rank, size
        if dist.is_initialized():
            default_store = _patches.private(dist.distributed_c10d, "_get_default_store")()
            torch_store = dist.PrefixStore(name, default_store)
            store = Store(torch_store, own_rank, ranks or range(size), deadline_s())
            return store, own_rank, size
        assert ranks is None, "Only DDP and FSDP define subgroups, and they need torch.distributed."
        if self._opened():
            return _StoreInGroup(self._opened()[0].group), own_rank, size
        return ()

    def _open(self, ranks: Ranks | None) -> chorale.Group:
        with self._record.waiting(IN_METHOD):
            return self._meet(ranks)

    def _meet(self, ranks: Ranks | None) -> chorale.Group:
        settings = self._settings
        rendezvous = self._rendezvous(ranks)
        if settings.simulation.platform:
            os.environ.update(CHORALE_PLATFORM=settings.simulation.platform, CHORALE_SITE="")
        options = Options()
        opened = chorale.open(
            *rendezvous,
            transport=options.transport,
            interface=options.interface,
            wire=settings.chosen_wire(),
            deadline=deadline_s(),
            job_ranks=ranks if rendezvous else None,
        )
        if settings.simulation.node_workers:
            stride = 1 if ranks is None else spacing(ranks)
            _turns.place(opened, max(1, settings.simulation.node_workers // stride))
        self._opened().append(_Opened(ranks, settings.chosen_wire(), opened))
        return opened
