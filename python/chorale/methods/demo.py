"""DeMo sends the strongest frequencies of each worker's momentum m, and replaces the optimizer.

    m <- decay m + lr g      q = the k largest coefficients of each block's cosine transform
    m <- m - inverse(q)      x <- x - lr (sign(inverse(Q)) + weight_decay x)

Q averages each coefficient over the workers that have sent it. A block's sides are the largest
divisors of the tensor's sides up to `chunk`. The script's optimizer supplies only lr.

Options: k=32, chunk=64, decay=0.999, weight_decay=0, and the simulated `seconds` of a compression.
All parameter groups need one learning rate. The peak memory is 7 models, plus all messages.

Deviations: a tensor of more than two dimensions counts as a matrix with its first dimension as
rows. A coefficient takes 6 bytes, as a float32 with a 16-bit index. Weight decay applies to all
tensors that have a gradient on some worker, and the others do not change. Method(clip=) has no
effect, because it is part of the optimizer's update.
Source: B. Peng, J. Quesnelle and D. P. Kingma, arXiv:2411.19870v1, algorithm 1 with the sign step.
"""

from __future__ import annotations

import functools
import math
from typing import Any

import torch
from torch import Tensor

chorale_residuals = ["momentum"]
LARGEST_CHUNK = 181  # The index within a block must fit into an int16.


@functools.lru_cache(maxsize=None)
def cosines(side: int, device: torch.device) -> Tensor:
    """Return the orthonormal matrix of the DCT-II."""
    n = torch.arange(side, dtype=torch.float64)
    basis = torch.cos(math.pi / side * n[:, None] * (n + 0.5))
    return (basis / basis.norm(dim=1, keepdim=True)).to(device, torch.float32)


def blocks_of(tensor: Tensor, chunk: int) -> Tensor:
    """Return a view of a tensor as a grid of blocks. The last two dimensions are a block's."""
    rows, columns = tensor.view(len(tensor) if tensor.dim() > 1 else 1, -1).shape
    height, width = (max(d for d in range(1, chunk + 1) if n % d == 0) for n in (rows, columns))
    return tensor.view(rows // height, height, columns // width, width).transpose(1, 2)


def transform(blocks: Tensor) -> Tensor:
    left, right = (cosines(side, blocks.device) for side in blocks.shape[2:])
    return (left @ blocks @ right.T).flatten(2)


def inverse(coefficients: Tensor, like: Tensor) -> Tensor:
    left, right = (cosines(side, like.device) for side in like.shape[2:])
    return left.T @ coefficients.view(like.shape) @ right


def start(worker: Any, k: int = 32, chunk: int = 64) -> None:
    if k < 1 or not 1 <= chunk <= LARGEST_CHUNK:
        raise ValueError(f"demo: k={k}, chunk={chunk}: use k >= 1 and chunk=1..{LARGEST_CHUNK}")
    worker.state["momentum"] = torch.zeros_like(worker.parameters)


def extract(blocks: Tensor, k: int) -> tuple[Tensor, Tensor]:
    """Remove the k strongest frequencies from each block. Return their values and indices."""
    coefficients = transform(blocks)
    index = coefficients.abs().topk(min(k, coefficients.shape[2])).indices
    values = coefficients.gather(2, index)
    blocks -= inverse(torch.zeros_like(coefficients).scatter_(2, index, values), blocks)
    return values, index


def block_starts(indices: list[Tensor], grids: list[Tensor]) -> Tensor:
    """Return for each sent coefficient where its block begins, if all blocks form one vector."""
    starts = []
    first = 0
    for index, blocks in zip(indices, grids):
        end = first + blocks.numel()
        of_blocks = torch.arange(first, end, blocks.shape[2:].numel(), device=blocks.device)
        starts.append(of_blocks[:, None].expand(-1, index.shape[2]).flatten())
        first = end
    return torch.cat(starts)


def merge(values: Tensor, index: Tensor, length: int) -> Tensor:
    """Average the coefficients of all workers in that vector, with two operations per worker."""
    total = values.new_zeros(length)
    senders = torch.zeros_like(total)
    ones = torch.ones_like(values[0])
    for own_values, own_index in zip(values, index):  # This order makes the sum repeatable.
        total.scatter_add_(0, own_index, own_values)
        senders.scatter_add_(0, own_index, ones)
    return total.div_(senders.clamp_(min=1))


def gather(worker: Any, values: Tensor, index: Tensor) -> tuple[Tensor, Tensor]:
    """Send the values and their indices in one message."""
    rows = worker.gather(torch.cat([values.view(torch.int16), index.to(torch.int16)]))
    all_values = rows[:, : 2 * len(values)].flatten().view(torch.float32)
    return all_values.view(worker.size, -1), rows[:, 2 * len(values) :].long()


def before_step(
    worker: Any,
    decay: float = 0.999,
    k: int = 32,
    chunk: int = 64,
    weight_decay: float = 0.0,
    seconds: float = 0.0,
) -> None:
    """`seconds` is the time of one step's transforms on your device, for chorale.simulate."""
    if len({float(group["lr"]) for group in worker.optimizer.param_groups}) > 1:
        raise ValueError("demo: the parameter groups have different learning rates: use one rate")
    worker.add_time(seconds)
    momentum = worker.state["momentum"].mul_(decay).add_(worker.gradient, alpha=worker.rate)
    grids = [blocks_of(tensor, chunk) for tensor in worker.split(momentum).values()]
    sent = [extract(blocks, k) for blocks in grids]
    flat_values, flat_index = (torch.cat([t.flatten() for t in kind]) for kind in zip(*sent))
    all_values, all_index = gather(worker, flat_values, flat_index)
    all_index += block_starts([index for _, index in sent], grids)

    update = merge(all_values, all_index, len(momentum))
    tensors = worker.split(update)
    for tensor in tensors.values():  # Each holds its blocks' coefficients, and gets their values.
        blocks = blocks_of(tensor, chunk)
        blocks.copy_(inverse(tensor, blocks))
    update.sign_().add_(weight_decay * worker.parameters)
    for name in worker.unused():
        tensors[name].zero_()
    worker.parameters -= worker.rate * update
    worker.gradient = None
