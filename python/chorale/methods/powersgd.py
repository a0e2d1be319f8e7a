"""PowerSGD sends each gradient matrix M as two thin factors, with error feedback.

    M <- M + e      P = orthonormalize(mean(M Q))      Q = mean(M^T P)
    e <- M - P (M^T P)^T      The optimizer gets P Q^T.

Q is kept for the next step. Tensors that would shrink to no less than half are sent whole, as in
PyTorch's hook, and so is everything in the first `warmup` steps. A parameter that no worker has
used gets no gradient, and keeps its e and Q.

Options: rank=2, warmup=0, and the simulated `seconds` of a compression.
The peak memory is 3 models.

Deviations: P is orthonormalized by a QR decomposition instead of Gram-Schmidt. A column of Q that
becomes zero keeps its earlier value, because it might otherwise stay zero. If the script clips its
gradients itself, it clips each worker's own, and not their mean.
Source: T. Vogels, S. P. Karimireddy and M. Jaggi, NeurIPS 2019 (arXiv:1905.13727), algorithm 2.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

chorale_residuals = ["error"]


def matrices_and_rest(
    worker: Any, vector: Tensor, rank: int
) -> tuple[dict[str, Tensor], list[Tensor]]:
    """Return views of the tensors that are worth compressing, as matrices, and of the others."""
    matrices, rest = {}, []
    for name, tensor in worker.split(vector).items():
        matrix = tensor.view(len(tensor) if tensor.dim() > 0 else 1, -1)
        if 2 * rank * sum(matrix.shape) < matrix.numel():
            matrices[name] = matrix
        else:
            rest.append(tensor)
    return matrices, rest


def means(worker: Any, tensors: list[Tensor]) -> list[Tensor]:
    """Average several tensors in one allreduce."""
    if not tensors:
        return []
    flat = worker.mean(torch.cat([tensor.flatten() for tensor in tensors]))
    parts = flat.split([tensor.numel() for tensor in tensors])
    return [part.view(tensor.shape) for part, tensor in zip(parts, tensors)]


def orthonormalized(p: Tensor) -> Tensor:
    """QR leaves rounding noise in a row of zeros, which Adam would turn into whole steps."""
    is_zero_row = ~p.any(1, keepdim=True)
    return torch.linalg.qr(p).Q.masked_fill(is_zero_row & p.any(), 0)


def clear_unused(worker: Any) -> list[str]:
    """Zero the gradients that no worker has had, and return their names."""
    tensors = worker.split(worker.gradient)
    unused: list[str] = worker.unused()
    for name in unused:
        tensors[name].zero_()
    return unused


def start(worker: Any, rank: int = 2) -> None:
    if rank < 1:
        raise ValueError(f"powersgd: rank={rank} leaves nothing to send: use at least 1")
    error = torch.zeros_like(worker.parameters)
    generator = torch.Generator().manual_seed(0)  # All workers need the same first factors.
    matrices, _ = matrices_and_rest(worker, error, rank)
    factors = {
        name: torch.randn(m.shape[1], rank, generator=generator).to(m.device)
        for name, m in matrices.items()
    }
    worker.state.update(error=error, q=factors)


def before_step(worker: Any, rank: int = 2, warmup: int = 0, seconds: float = 0.0) -> None:
    """`seconds` is the time of one step's compression on your device, for chorale.simulate."""
    state = worker.state
    if worker.steps <= warmup:
        worker.gradient = worker.mean(worker.gradient)
        clear_unused(worker)
        return
    worker.add_time(seconds)
    gradient = worker.gradient.add_(state["error"])
    matrices, rest = matrices_and_rest(worker, gradient, rank)
    errors, _ = matrices_and_rest(worker, state["error"], rank)
    # The checkpoints of 0.6.0 have a list, and a resumed model may have other names.
    saved = state["q"]
    factors = state["q"] = dict(zip(matrices, saved.values() if type(saved) is dict else saved))

    first = means(worker, [m @ factors[name] for name, m in matrices.items()] + rest)
    for tensor, mean in zip(rest, first[len(matrices) :]):
        tensor.copy_(mean)
    ps = [orthonormalized(p) for p in first[: len(matrices)]]
    own_qs = [m.T @ p for m, p in zip(matrices.values(), ps)]
    qs = means(worker, own_qs)
    unused = clear_unused(worker)
    for (name, matrix), p, own_q, q in zip(matrices.items(), ps, own_qs, qs):
        if name not in unused:
            factors[name] = torch.where((q != 0).any(0), q, factors[name])
            errors[name].copy_(matrix - p @ own_q.T)
            matrix.copy_(p @ q.T)
