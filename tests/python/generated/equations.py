"""The oracle's training methods, one parameter at a time.

`state` is a dictionary that belongs to the parameter. Steps count from 1.
"""

import math

import torch

from .cases import POWERSGD_RANK


class Method:
    def __init__(self, peers, period):
        self.peers = peers
        self.period = period

    def first_state(self, weights, generator):
        return {}

    def gradient(self, own, state):
        """Return what the optimizer gets. None stands for no gradient."""
        return own

    def weights(self, own, state, step):
        """Return the weights after the optimizer's update, or None without an exchange."""
        return None


class Synchronous(Method):
    def gradient(self, own, state):
        return self.peers.mean("gradient", own)


class Local(Method):
    """Stich, arXiv:1805.09767."""

    def weights(self, own, state, step):
        return self.peers.mean("weights", own) if step % self.period == 0 else None


class DiLoCo(Method):
    """Douillard et al., arXiv:2311.08105, with Nesterov momentum as the outer optimizer."""

    RATE = 0.7
    MOMENTUM = 0.9

    def first_state(self, weights, generator):
        return {"anchor": weights.clone(), "velocity": torch.zeros_like(weights)}

    def weights(self, own, state, step):
        if step % self.period != 0:
            return None
        outer_gradient = state["anchor"] - self.peers.mean("weights", own)
        precision = state.pop("frozen_precision", None)
        if precision and (outer_gradient.abs() <= precision * state["anchor"].abs()).all():
            state["velocity"].zero_()  # Unlike the paper, chorale lets a frozen parameter rest.
        state["velocity"] = self.MOMENTUM * state["velocity"] + outer_gradient
        direction = outer_gradient + self.MOMENTUM * state["velocity"]
        state["anchor"] = state["anchor"] - self.RATE * direction
        return state["anchor"]


class Gossip(Method):
    """Adapt, then combine, on the one-peer exponential graph of Ying et al., arXiv:2110.13363."""

    def weights(self, own, state, step):
        distances = math.ceil(math.log2(self.peers.size))
        distance = 2 ** ((step - 1) % distances)
        of_neighbour = self.peers.gather("weights", own)[self.peers.rank - distance]
        return self.peers.perturbed((own + of_neighbour) / 2)


def _gram_schmidt(matrix):
    columns = []
    for column in matrix.double().T:
        for earlier in columns:
            column = column - (column @ earlier) * earlier
        columns.append(column / column.norm())
    return torch.stack(columns, dim=1).float()


class PowerSGD(Method):
    """Vogels et al., arXiv:1905.13727, with error feedback and a warm start.

    The paper leaves the first Q open. Like chorale, we draw it from seed 0, matrix after matrix.
    """

    def first_state(self, weights, generator):
        shrinks_enough = POWERSGD_RANK * sum(weights.shape) < weights.numel() / 2
        if not shrinks_enough:
            return {}
        q = torch.randn(weights.shape[1], POWERSGD_RANK, generator=generator)
        return {"q": q, "error": torch.zeros_like(weights)}

    def gradient(self, own, state):
        mean = self.peers.mean("gradient", own)
        if mean is None or "q" not in state:
            return mean
        matrix = state["error"] if own is None else state["error"] + own
        p = self.peers.mean("P", matrix @ state["q"])
        if not p.any():
            return torch.zeros_like(matrix)
        p = _gram_schmidt(p)
        own_q = matrix.T @ p
        state["q"] = self.peers.mean("Q", own_q)
        state["error"] = matrix - p @ own_q.T
        return p @ state["q"].T


BY_NAME = {
    "synchronous": Synchronous,
    "local": Local,
    "diloco": DiLoCo,
    "gossip": Gossip,
    "powersgd": PowerSGD,
}
