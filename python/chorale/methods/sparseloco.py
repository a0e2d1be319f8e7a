"""SparseLoCo is DiLoCo with sparse 2-bit outer gradients, and error feedback as its momentum.

    every `period` steps:   e <- decay e + shared - x      q = quantize(top-k of each chunk of e)
                            e <- e - q      shared <- shared - rate mean(q)      x <- shared

mean(q) divides by the number of workers. With average=senders, it divides each element by the
number of workers that have sent it, as the authors' code does. On n workers, that step is up to n
times as large. Their code also applies its outer rate twice, so `rate` corresponds to its square.

Options: period=15, rate=1, k=128 per chunk, decay=0.95, average=workers, and the simulated
`seconds` of a compression. The peak memory is 5 models, plus the messages of all workers.

Deviations: a chunk is 4,096 consecutive elements of the whole model, not a block of 64 x 64 within
one tensor. The two bits are a sign and one of two magnitudes, which are the means of the chunk's
smaller and larger values. With its 12-bit index, a value takes 16 bits, whereas the authors
compress the indices further. Error feedback acts from the first step. A run that ends within a
period makes one more outer step.
The equations follow a summary of the paper and a copy of its code, and not the paper itself.
Source: A. Sarfi, B. Thérien, J. Lidin and E. Belilovsky, arXiv:2508.15706, algorithm 1.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

chorale_residuals = ["error"]
CHUNK = 4096
_ADDED_OPTIONS = {"average": "workers"}  # Checkpoints of 0.6.0 lack the option and mean this value.


def encode(chunks: Tensor, k: int) -> Tensor:
    """Return one row of int16 per chunk: its two magnitudes as float32, and then k codes."""
    index = chunks.abs().topk(k).indices
    values = chunks.gather(1, index)
    sizes = values.abs()
    is_large = sizes > sizes.mean(1, keepdim=True)
    magnitudes = [
        (sizes * part).sum(1) / part.sum(1).clamp(min=1) for part in (~is_large, is_large)
    ]
    codes = 4 * index + 2 * is_large + (values < 0)
    return torch.cat([torch.stack(magnitudes, 1).view(torch.int16), codes.to(torch.int16)], 1)


def decode(message: Tensor) -> Tensor:
    magnitudes = message[:, :4].flatten().clone().view(torch.float32).view(-1, 2)
    codes = message[:, 4:].long()
    values = magnitudes.gather(1, (codes >> 1) & 1) * (1 - 2 * (codes & 1))
    return values.new_zeros(len(message), CHUNK).scatter_(1, codes >> 2, values).flatten()


def count_senders(messages: Tensor) -> Tensor:
    """Return for each element how many messages have its index, even if with a value of 0."""
    senders = messages.new_zeros(messages.shape[1], CHUNK, dtype=torch.float32)
    for message in messages:
        index = message[:, 4:].long() >> 2
        senders.scatter_add_(1, index, senders.new_ones(index.shape))
    return senders.flatten()


def start(worker: Any, period: int = 15, k: int = 128, average: str = "workers") -> None:
    if average not in ("workers", "senders"):
        raise ValueError(f"sparseloco: average={average} is unknown: use workers or senders")
    if period < 1 or not 1 <= k <= CHUNK:
        raise ValueError(f"sparseloco: period={period}, k={k}: use period >= 1 and k=1..{CHUNK}")
    worker.state.update(shared=worker.parameters.clone(), error=torch.zeros_like(worker.parameters))


def outer_step(
    worker: Any, rate: float, decay: float, k: int, seconds: float, average: str = "workers"
) -> None:
    worker.add_time(seconds)
    shared, error = worker.state["shared"], worker.state["error"]
    count = len(shared)
    error.mul_(decay).add_(shared - worker.parameters)
    message = encode(torch.nn.functional.pad(error, (0, -count % CHUNK)).view(-1, CHUNK), k)
    error -= decode(message)[:count]
    total = torch.zeros_like(shared)
    messages = worker.gather(message)
    for received in messages:
        total += decode(received)[:count]
    if average == "senders":
        total /= count_senders(messages)[:count].clamp_(min=1)
        shared -= rate * total
    else:
        shared -= rate / worker.size * total
    worker.parameters = shared


def step(
    worker: Any,
    period: int = 15,
    rate: float = 1.0,
    decay: float = 0.95,
    k: int = 128,
    seconds: float = 0.0,
    average: str = "workers",
) -> None:
    """`seconds` is the time of one outer step on your device, for chorale.simulate."""
    if worker.steps % period == 0:
        outer_step(worker, rate, decay, k, seconds, average)


def finish(
    worker: Any,
    period: int,
    rate: float,
    decay: float,
    k: int,
    seconds: float,
    average: str = "workers",
) -> None:
    if worker.steps % period != 0:
        outer_step(worker, rate, decay, k, seconds, average)
