"""Creates the process groups of torch that chorale needs beside the script's."""

from __future__ import annotations

import datetime
import functools
from typing import Any

import torch
import torch.distributed as dist

from . import _host, _job


def create(ranks: _job.Ranks, device: torch.device, more_minutes: int = 0) -> Any:
    """Return a new group of `ranks`, with the script's timeout and so many minutes more.

    This is collective among all workers, which each pass their own group's ranks.
    """
    workers = dist.get_world_size()
    # A group's leader is its first rank.
    if len(ranks) < workers:
        leaders = list(_host.gather_one(_job.group(), ranks[0]))
    else:
        leaders = [0] * workers
    timeout = _job.script_timeout(device)
    options = {}
    if timeout is not None:
        options["timeout"] = timeout + datetime.timedelta(minutes=more_minutes)
    if device.type != "cpu":  # NCCL can deadlock if it splits a group that has calls in flight.
        getattr(torch, device.type).synchronize(device)
    # torch requires that all workers create all groups, in the same order.
    groups = {}
    for leader in sorted(set(leaders)):
        members = [rank for rank, its_leader in enumerate(leaders) if its_leader == leader]
        groups[leader] = dist.new_group(members, **options)
    return groups[ranks[0]]


@functools.lru_cache(maxsize=None)
def for_exchanges(world: Any, ranks: _job.Ranks, device: torch.device, more_minutes: int) -> Any:
    """Give exchanges a group of their own, so that they do not queue behind the script's calls.

    `world` is the script's group. The first call with these arguments is collective.
    """
    group = create(ranks, device, more_minutes)
    # NCCL's first call needs all members, and an exchange may involve only some.
    dist.all_reduce(torch.zeros(1, device=device), group=group)
    return group
