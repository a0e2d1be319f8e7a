"""Finds an optimizer's own copies of the weights, through which its updates could undo the method's exchanges.

A copy that equals the weights after every update, such as float32 master weights, follows each exchange. A copy that
lags, as in Lookahead or dual averaging, gets a warning: moving it is right for some optimizers and wrong for others.
"""

import collections
import contextlib
import sys
import traceback
import zlib
from typing import Any, Dict, Iterator, List, Optional, Sequence, Set, Tuple

import torch
from torch import Tensor
from torch.optim import Optimizer

import chorale

from . import _job
from ._replica import Replica, flatten, optimized
from ._sharded import local

_WATCHED_UPDATES = 16  # Some forms of Lookahead create their copy after 5 to 10 updates.
_VOTES = 4
_SAMPLE = 64


def sample(tensors: Sequence[Tensor]) -> List[Tensor]:
    """Copy some elements of each tensor, on its device."""
    return [
        tensor.detach().reshape(-1)[:: tensor.numel() // _SAMPLE | 1].clone() for tensor in tensors
    ]


def _near(copy: Tensor, value: Tensor) -> Tensor:
    limits = torch.finfo(value.dtype)
    return torch.isclose(copy.to(value), value, rtol=limits.eps, atol=limits.tiny)


def leaves(value: Any, depth: int = 3) -> list:
    """Return what nested containers hold. An optimizer holds its parameters."""
    if depth and isinstance(value, (list, tuple, dict)):
        return [
            leaf
            for part in (value.values() if isinstance(value, dict) else value)
            for leaf in leaves(part, depth - 1)
        ]
    return optimized(value) if isinstance(value, Optimizer) else [value]


def _is_foreign(optimizer: Any) -> bool:
    """The updates of torch.optim start from the model's weights. A wrapper need not be an Optimizer."""
    kind = type(optimizer)
    return (
        issubclass(kind, Optimizer) or hasattr(kind, "param_groups")
    ) and not kind.__module__.startswith(("torch.optim", "chorale."))


def _resembles(copies: List[Tensor], values: List[Tensor]) -> bool:
    """Moments and step sizes are not this close to many weights by chance."""
    copy, value = flatten(copies, torch.float32), flatten(values, torch.float32)
    return len(value) >= _SAMPLE // 2 and bool((copy - value).norm() < value.norm() / 4)


class Copies:
    """A copy's name is its key in the optimizer's state, or its attribute."""

    def __init__(self, replica: Replica) -> None:
        self.replica, self._steps = replica, 0
        self._owners: Set[Optimizer] = set()
        self._masters: Set[str] = set()
        self._suspects: Set[str] = set()  # These have equalled the weights.
        self._judged: Set[str] = set()
        self._left: List[
            Tuple[int, Tensor, Tensor]
        ] = []  # a parameter's index, its master, and its last known value

    def _find(self) -> Dict[str, List[Tuple[int, Tensor]]]:
        """Return the tensors that are shaped like the weights, each with its parameter's index."""
        indices, parameters = (
            {id(p): k for k, p in enumerate(self.replica.trained)},
            optimized(self.replica.optimizer),
        )
        found: Dict[str, dict] = collections.defaultdict(
            dict
        )  # A wrapper may share its state with its optimizer.
        for owner in self._owners:
            named = [
                (key, p, own)
                for p in parameters
                for key, own in getattr(owner, "state", {}).get(p, {}).items()
            ]
            lists = {name: leaves(value) for name, value in vars(owner).items() if name != "state"}
            named += [
                (name, *pair)
                for name, own in lists.items()
                if len(own) == len(parameters)
                for pair in zip(parameters, own)
            ]
            for name, p, own in named:
                if (
                    id(p) in indices
                    and isinstance(own, Tensor)
                    and local(own).shape == local(p).shape
                    and local(own).data_ptr() != local(p).data_ptr()
                ):
                    found[str(name)][id(own)] = indices[id(p)], local(own)
        return {name: list(copies.values()) for name, copies in found.items()}

    def _judge(self, name: str, copies: List[Tuple[int, Tensor]], before: List[Tensor]) -> None:
        values = self.replica.values
        old, new = [before[k] for k, _ in copies], sample([values[k] for k, _ in copies])
        own = sample([copy for _, copy in copies])
        if not any(map(torch.any, old + new)):  # Zeros prove nothing.
            return
        is_new, is_old = (
            all(_near(*pair).all() for pair in zip(own, weights)) for weights in (new, old)
        )
        self._masters.discard(name)
        if is_new and any(map(torch.any, new)):
            self._masters.add(name)
        elif not is_old:
            self._judged.add(name)
            if is_new or name in self._suspects or _resembles(own, new):
                _job.warn(
                    f"the optimizer keeps weights of its own in {name!r}, which no method exchanges: its updates can "
                    "undo the exchanges: compare a short run with synchronous, or use another optimizer"
                )
        self._suspects.add(name)

    def _remember(self) -> None:
        found, values = self._find() if self._masters else {}, self.replica.values
        self._left = [
            (k, copy, values[k].detach().clone())
            for name in self._masters
            for k, copy in found.get(name, ())
        ]

    @torch.no_grad()
    def _follow(self) -> None:
        """A master keeps the low bits that its parameter lacks."""
        values = self.replica.values if self._left else []
        for k, copy, left in self._left:
            moved = values[k].to(copy) + (copy - left.to(copy))
            copy.copy_(torch.where(_near(copy, left).to(copy.device), moved, copy))
            left.copy_(values[k])

    @contextlib.contextmanager
    def followed(self, update: int) -> Iterator[List[Tensor]]:
        """Surround an update, counted from 1. Yield a sample of the weights as long as the optimizer is examined."""
        if (
            update == 1
        ):  # A wrapper may show only as a caller, and keep its copy in the wrapped optimizer's state.
            callers = [
                frame.f_locals.get("self")
                for frame, _ in traceback.walk_stack(sys._getframe())
                if "step" in frame.f_code.co_name
            ]
            foreign = list(filter(_is_foreign, [self.replica.optimizer, *callers]))
            self._owners = {
                each
                for each in (self.replica.optimizer, *foreign)
                if foreign and isinstance(each, Optimizer)
            }
        self._follow()
        before = sample(self.replica.values) if self._owners and update <= _WATCHED_UPDATES else []
        yield before
        for name, copies in self._find().items() if before else ():
            if name not in self._judged:
                self._judge(name, copies, before)
        self._remember()

    def end_step(self, group: Optional[chorale.Group]) -> None:
        """A worker that has seen only zeros learns the master's name from the `group`. This is collective at first."""
        self._steps += 1
        if group and self._steps <= _VOTES and _is_foreign(self.replica.optimizer):
            (known,) = _job.gather(group, zlib.crc32(min(self._masters, default="").encode()))
            self._masters.update(
                name for name in self._find() if zlib.crc32(name.encode()) in known
            )
        self._follow()
