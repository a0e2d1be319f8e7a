"""A method's vectors as tensors on the model's device, and the acts that need no other worker.

The model is the vector PARAMETERS, and the optimizer's state is MOMENTUM and SQUARES. The script's gradients are
GRADIENT until an act other than an update needs it. All other vectors are flat float32 tensors.

An outer step overwrites the model with the shared model. So from the outer gradient until then, the shared model is parked
in the model's tensors, and the outer gradient uses its flat tensor. This saves one vector.
"""

import itertools
from typing import Any, Dict, List, Optional, Sequence, Tuple

import torch
from torch import Tensor

from .. import Error
from .._bindings._turns import (
    ACT_COMBINE,
    ACT_UPDATE,
    GRADIENT,
    MOMENTUM,
    OWN,
    PARAMETERS,
    SQUARES,
    Act,
)
from ._replica import Replica, assign, clones, unflatten
from ._sharded import local

# torch's optimizers have these names for the vectors.
_MOMENTS = {MOMENTUM: ("momentum_buffer", "exp_avg"), SQUARES: ("exp_avg_sq", "square_avg")}
_NEGATIVE_ZERO = -1 << 31
_PIECES, _SMALLEST_PIECE = (
    128,
    1 << 16,
)  # A sum works piece by piece, so its products need little memory.


def members(vectors: int) -> List[int]:
    """List a set of chorale_method_facts."""
    return [vector for vector in range(vectors.bit_length()) if vectors >> vector & 1]


def _storage(tensor: Any) -> int:
    return (
        tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage()
    )._cdata


class Vectors:
    """`facts` are the method's. The caller first ends any exchange of a vector that it uses here."""

    def __init__(self, replica: Replica, facts: Any) -> None:
        self.replica, self.facts = replica, facts
        self.own: Dict[int, Tensor] = {}
        self.parked: Tuple[
            int, ...
        ] = ()  # the vector that is in the model's tensors, and the one that has its memory
        self._starts = [0, *itertools.accumulate(replica.sizes)]
        self._tensor_at = {start: k for k, start in enumerate(self._starts)}
        self._absent: Dict[
            tuple, Tensor
        ] = {}  # stands in for state that the optimizer has not created yet

    def new(self) -> Tensor:
        return torch.empty(self.facts.count, dtype=torch.float32, device=self.replica.device)

    def flat(self, vector: int) -> Optional[Tensor]:
        """Return None for the vectors of the model and the optimizer. The others get their memory here."""
        if (
            vector not in self.own
            and vector not in self.parked
            and (vector == GRADIENT or vector >= OWN)
        ):
            self.own[vector] = self.new()
            if vector == GRADIENT:
                self._take_gradients(self.own[vector])
            elif self.facts.model_vectors >> vector & 1:
                assign(self.split(self.own[vector]), self.replica.values)
            elif not self.facts.scratch_vectors >> vector & 1:
                self.own[vector].zero_()
        return self.own.get(vector)

    def drop_scratch(self) -> None:
        for vector in members(self.facts.scratch_vectors):
            self.own.pop(vector, None)

    def split(self, flat: Tensor, act: Optional[Act] = None) -> List[Tensor]:
        return self._covered(unflatten(flat, self.replica.shapes), act)

    def parts(self, vector: int, act: Optional[Act] = None) -> List[Tensor]:
        """Return a vector's tensors, or those that an act covers."""
        flat = self.flat(vector)
        if flat is not None:
            return self.split(flat, act)
        values = (
            self.replica.values
            if vector == PARAMETERS or vector in self.parked
            else self._moments(vector)
        )
        return [value.detach() for value in self._covered(values, act)]

    def _covered(self, parts: List[Tensor], act: Optional[Act]) -> List[Tensor]:
        return (
            parts[self._tensor_at[act.offset] : self._tensor_at[act.offset + act.count]]
            if act
            else parts
        )

    def _states(self, vector: int) -> List[Optional[Tensor]]:
        states = [self.replica.optimizer.state.get(p, {}) for p in self.replica.trained]
        return [
            next(
                (local(state[key]) for key in _MOMENTS[vector] if state.get(key) is not None), None
            )
            for state in states
        ]

    def _moments(self, vector: int) -> List[Tensor]:
        found = []
        for k, (state, value) in enumerate(zip(self._states(vector), self.replica.values)):
            if state is not None:
                self._absent.pop((vector, k), None)
            elif (vector, k) not in self._absent:
                self._absent[vector, k] = torch.zeros_like(value, dtype=torch.float32)
            found.append(self._absent[vector, k] if state is None else state)
        return found

    # ---- sums ----

    def can_park(self, act: Act, later: List[Act]) -> bool:
        """Return whether the act makes an outer gradient, and nothing needs the model until the last act overwrites it."""
        shared, values = self.facts.shared_vector, self.replica.values
        if not later or set(act.reads) != {shared, PARAMETERS} or act.vector in self.own:
            return False
        *between, last = later
        return (
            act.vector in members(self.facts.scratch_vectors)
            and act.count == last.count == self.facts.count
            and (last.kind, last.vector, last.reads, last.factor[0])
            == (ACT_COMBINE, PARAMETERS, [shared], 1)
            and all(
                each.kind != ACT_UPDATE
                and PARAMETERS not in (each.vector, each.sent, *each.reads)
                and (each.kind == ACT_COMBINE or shared not in (each.vector, each.sent))
                for each in between
            )
            and all(value.dtype == torch.float32 for value in values)
            and len(set(map(_storage, values))) == len(values)
        )

    def unpark(self) -> None:
        """This stands for the last act, because the model has its values already."""
        (shared, scratch), self.parked = self.parked, ()
        self.own[shared] = self.own.pop(scratch)
        assign(self.parts(shared), self.replica.values)

    def combine(self, act: Act, parks: bool) -> None:
        """Separate products and sums give the bits of comm/kernels/combine.c."""
        factors = act.factor[: act.terms]
        terms = [self.parts(vector, act) for vector in act.reads]
        if factors == [1]:
            assign(self.parts(act.vector, act), terms[0])
            return
        if parks:
            self.parked = self.facts.shared_vector, act.vector
            self.own[act.vector] = self.own.pop(self.facts.shared_vector)
        piece = max(_SMALLEST_PIECE, self.facts.count // _PIECES)
        for tensors in zip(self.parts(act.vector, act), *terms):
            tensors = torch.atleast_1d(*tensors)
            rows = max(1, piece * len(tensors[0]) // tensors[0].numel())
            for target, *sources in zip(*(tensor.split(rows) for tensor in tensors)):
                first, *others = (source.to(target.device, torch.float32) for source in sources)
                total = first * factors[0]
                for source, factor in zip(others, factors[1:]):
                    total += source if factor == 1 else source * factor
                if parks:
                    sources[act.reads.index(PARAMETERS)].copy_(target)
                target.copy_(total)

    # ---- updates ----

    def _take_gradients(self, flat: Tensor) -> None:
        """-0.0 marks a missing gradient, because a mean is -0.0 only if all its terms are."""
        for p, part in zip(self.replica.trained, self.split(flat)):
            if p.grad is None:
                part.fill_(-0.0)
            else:
                part.copy_(local(p.grad).detach()).view(-1)[:1].add_(0.0)

    def _set_gradients(self, parts: Sequence[Tensor]) -> None:
        firsts = torch.cat([part.view(-1)[:1] for part in parts]).view(torch.int32).tolist()
        for p, part, first in zip(self.replica.trained, parts, firsts):
            # Replicated workers must all decide alike, so they rely on the mark alone.
            missing = (
                first == _NEGATIVE_ZERO or (p.grad is None and not self.facts.replicated)
            ) and not part.any()
            p.grad = None if missing else torch.empty_like(p)
            if not missing:
                local(p.grad).copy_(part)

    def update(self, act: Act) -> Any:
        """Call the optimizer, and return its result. The plain update copies nothing."""
        replica, gradient = self.replica, act.term[0]
        lends = gradient != GRADIENT or gradient in self.own
        gradients = [p.grad for p in replica.trained] if lends else []
        model = clones(replica.values) if act.vector != PARAMETERS else []
        if lends:
            self._set_gradients(self.parts(gradient))
        if model:
            assign(replica.values, self.parts(act.vector))
        result = replica.step()
        if model:
            assign(self.parts(act.vector), replica.values)
            assign(replica.values, model)
        for p, earlier in zip(replica.trained, gradients):
            p.grad = earlier
        for vector, name in (MOMENTUM, "momentum"), (SQUARES, "squares"):
            if self.facts.saved_vectors >> vector & 1 and all(
                state is None for state in self._states(vector)
            ):
                raise Error(
                    f"{self.facts.method}: the optimizer keeps no {' or '.join(_MOMENTS[vector])}: "
                    f"use one with {name}"
                )
        return result
