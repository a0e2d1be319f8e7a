"""Creates the process groups of torch that chorale needs beside the script's."""

from __future__ import annotations

import datetime
from typing import Any

import torch
import torch.distributed as dist

from ... import Error
from . import _host
from ._collectives import uncounted
from ._groups import Groups, script_timeout
from ._ranks import Ranks


class ProcessGroups:
    """The process groups of one session. They last until the script destroys its own."""

    def __init__(self, groups: Groups) -> None:
        self._groups = groups
        self._for_exchanges: dict[tuple, Any] = {}
        self.replicas: dict[Any, Any] = {}  # the results of of_replica(), by the default group

    def create(self, ranks: Ranks, device: torch.device, more_minutes: int = 0) -> Any:
        """Return a new group of `ranks`, with the script's timeout and so many minutes more.

        This is collective among all workers, which each pass their own group's ranks.
        """
        workers = dist.get_world_size()
        # A group's leader is its first rank.
        if len(ranks) < workers:
            leaders = list(_host.gather_one(self._groups.of(), ranks[0]))
        else:
            leaders = [0] * workers
        timeout = script_timeout(device)
        options = {}
        if timeout is not None:
            options["timeout"] = timeout + datetime.timedelta(minutes=more_minutes)
        if device.type != "cpu":  # NCCL can deadlock if it splits a group that has calls in flight.
            getattr(torch, device.type).synchronize(device)
        # torch requires that all workers create all groups, in the same order.
        created = {}
        for leader in sorted(set(leaders)):
            members = [rank for rank, its_leader in enumerate(leaders) if its_leader == leader]
            with uncounted:
                created[leader] = dist.new_group(members, **options)
        return created[ranks[0]]

    def of_replica(self, size: int, device: torch.device) -> Any:
        """Return this worker's group of `size` consecutive ranks. The first call is collective."""
        if dist.group.WORLD not in self.replicas:
            if _host.differ(_host.gather_one(self._groups.of(), size)):
                raise Error(
                    "--replica: the replicas differ in size: "
                    "start the same number of workers on each node"
                )
            first = dist.get_rank() - dist.get_rank() % size
            self.replicas[dist.group.WORLD] = self.create(tuple(range(first, first + size)), device)
        return self.replicas[dist.group.WORLD]

    def for_exchanges(self, ranks: Ranks, device: torch.device, more_minutes: int) -> Any:
        """Give exchanges a group of their own, so that they do not queue behind the script's calls.

        The first call with these arguments is collective, and so is the first one after the script
        has initialised torch.distributed anew.
        """
        key = (dist.group.WORLD, ranks, device, more_minutes)
        if key not in self._for_exchanges:
            group = self.create(ranks, device, more_minutes)
            # NCCL's first call needs all members, and an exchange may involve only some.
            with uncounted:
                dist.all_reduce(torch.zeros(1, device=device), group=group)
            self._for_exchanges[key] = group
        return self._for_exchanges[key]
