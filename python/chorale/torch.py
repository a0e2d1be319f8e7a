"""The backend "chorale" of torch.distributed, and a communication hook for DistributedDataParallel (DDP).

>>> import torch, torch.distributed as dist
>>> import chorale.torch                  # An installed chorale does not need this line.
>>> dist.init_process_group("chorale")    # doctest: +SKIP
>>> dist.all_reduce(torch.ones(3))

chorale runs allreduce, broadcast, allgather, reduce-scatter and barrier. Other calls go to gloo. `counts` holds this
process's number of calls by (name, route). The route is "chorale", or the reason for using gloo.
"""
import torch
import torch.distributed as dist
from torch import Tensor

import chorale
from . import _backend
from ._backend._calls import Options, counts
from ._training._blocks import common_model, own_model
from ._training._method import Method
from ._training.exchanging import _backend_buckets
from ._training.patches import _ddp
from ._backend._process_group import ProcessGroup, calls_of
from ._backend._work import Work, never_compiled

__all__ = ["Method", "Options", "ProcessGroup", "Work", "allreduce_hook", "common_model", "counts", "own_model"]


@never_compiled
def allreduce_hook(group: ProcessGroup, bucket: dist.GradBucket) -> torch.futures.Future[Tensor]:
    """Average DDP's gradients through chorale, while nccl or gloo runs everything else.

    >>> model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
    >>> model.register_comm_hook(dist.new_group(backend="chorale"), chorale.torch.allreduce_hook)
    """
    calls = calls_of(group)
    if calls is None:
        raise chorale.Error('allreduce_hook: the state is no chorale group: pass dist.new_group(backend="chorale")')
    return calls.average_bucket(bucket.buffer()).get_future().then(lambda future: future.value()[0])


_backend.register()
_backend_buckets.plain_hooks.append(allreduce_hook)
_ddp.install()  # A Method must find the DDP models that the script has created before it.
