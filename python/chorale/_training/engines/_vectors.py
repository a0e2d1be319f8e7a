"""A method's vectors as tensors on the model's device, and the acts that need no other worker.

The model is the vector PARAMETERS, and the optimizer's state is MOMENTUM and SQUARES. The script's
gradients are GRADIENT until an act other than an update needs it. All other vectors are flat
float32 tensors. They take their memory from a pool, which the first step fills, so that no later
step needs more. With --offload, the pool is in host memory. For a part of a step, a 16-bit model
can be widened: PARAMETERS is then a flat tensor too (see _precision.py).

A vector can be parked in host memory, where it is read but never written. A loaded vector is parked
until the first step, and a vector that a finished run has saved is parked from then on.

Two shortcuts save memory and time:

Swapping. An outer step, such as DiLoCo's, computes an outer gradient from the model and the shared
model. It ends by overwriting the model with the shared model, and nothing reads the model in
between. So the shared model moves into the model's tensors at once, and the outer gradient takes
the flat tensor that this frees. That saves one vector.

Renaming. If a step ends by copying a scratch vector, the target takes over that vector's memory.
"""

from __future__ import annotations

import itertools
from typing import Any, Callable, Iterable, NamedTuple, Sequence

import torch
from torch import Tensor

from ... import Error
from ..._bindings._turns import (
    ACT_COMBINE,
    ACT_UPDATE,
    GRADIENT,
    MOMENTUM,
    OWN,
    PARAMETERS,
    SQUARES,
    Act,
)
from ..._patches import private
from ..model._pinned import host_floats
from ..model._replica import Replica, assign, clones, unflatten
from ..model._sharded import local
from . import _precision


class _Moment(NamedTuple):
    name: str  # for messages
    keys: tuple[str, ...]  # torch's optimizers keep the moment under one of these.


_MOMENTS = {
    MOMENTUM: _Moment("momentum", ("momentum_buffer", "exp_avg")),
    SQUARES: _Moment("squares", ("exp_avg_sq", "square_avg")),
}
_OUTER_MOMENTUM = OWN + 1  # It follows the outer model in diloco.c, noloco.c and slowmo.c.
_ROUNDING = 1e-5  # relative; NoLoCo's mix of equal weights leaves less than this in its momentum
_NEGATIVE_ZERO_BITS = -(1 << 31)  # the float32 -0.0, read as an int32
_WIRES_OF_FULL_RANGE = ("f32", "bf16")  # Any other can round a small gradient to -0.0.

# A sum works piece by piece, so that its products need little memory.
_PIECES_PER_VECTOR = 128
_SMALLEST_PIECE = 1 << 16  # elements


class Swap(NamedTuple):
    """The two vectors of a swap."""

    shared_model: int  # It is in the model's tensors.
    outer_gradient: int  # It has the flat tensor of the shared model.


def members(vectors: int) -> list[int]:
    """List a set of chorale_method_facts, in which bit v stands for vector v."""
    return [vector for vector in range(vectors.bit_length()) if (vectors >> vector) & 1]


def has_equal_updates(facts: Any) -> bool:
    """Workers whose predictions differ still give their optimizers the same gradient."""
    return bool(facts.replicated or (facts.exact and facts.pass_vector != PARAMETERS))


def _storage_id(tensor: Any) -> int:
    """Return the address of torch's C++ storage object, which all views of a tensor share."""
    storage = tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage()
    return private(storage, "_cdata")


def _marks_of(parts: Sequence[Tensor]) -> list[bool]:
    """Return for each part whether it is marked as a missing gradient. This waits for a GPU."""
    first_elements = torch.cat([part.view(-1)[:1] for part in parts])
    return [bits == _NEGATIVE_ZERO_BITS for bits in first_elements.view(torch.int32).tolist()]


def _is_copy(act: Act) -> bool:
    return act.kind == ACT_COMBINE and act.factor[: act.terms] == [1]


def _split_alike(tensors: Sequence[Tensor], elements: int) -> list[tuple[Tensor, ...]]:
    """Cut tensors of one shape into views of whole rows. Return each piece of all of them."""
    tensors = [torch.atleast_1d(tensor) for tensor in tensors]
    first = tensors[0]
    rows = max(1, elements * len(first) // first.numel())
    return list(zip(*(tensor.split(rows) for tensor in tensors)))


def _weighted_sum(terms: Sequence[Tensor], factors: list[float], device: torch.device) -> Tensor:
    """Separate products and sums give the bits of comm/kernels/combine.c."""
    first, *others = [term.to(device, torch.float32) for term in terms]
    total = first * factors[0]
    for term, factor in zip(others, factors[1:]):
        if factor == 1:
            total += term
        else:
            total += term * factor
    return total


class Vectors:
    """The vectors of one replica under the method that has these `facts`.

    The function `update` calls the script's optimizer. The caller first ends any exchange of a
    vector that it uses here.
    """

    def __init__(
        self, replica: Replica, update: Callable[[], Any], facts: Any, offloads: bool
    ) -> None:
        self._replica = replica
        self._call_optimizer = update
        self._facts = facts
        self.offloads = offloads
        self._scratch_vectors = members(facts.scratch_vectors)
        self.own: dict[int, Tensor] = {}  # the flat tensors that exist
        self._pool: list[Tensor] = []
        self._parked: dict[int, Tensor] = {}
        self.swapped: Swap | None = None
        self.coasting: list[Tensor] = []  # the frozen parameters that an outer momentum has moved
        self.unused: set[int] = set()  # An update gives the parameters at these positions None.
        # What error feedback has sent for them meanwhile, which their next gradient gets.
        self.withheld: dict[int, Tensor] = {}
        # A mean has the mark of a missing gradient only if this worker's own term had it. The value
        # is None while the vectors may have marks from a checkpoint or from an earlier engine.
        self._may_have_marks: bool | None = None
        offsets = [0, *itertools.accumulate(replica.sizes)]
        # The library's acts begin and end only at the borders between parameters.
        self._position_at = {offset: position for position, offset in enumerate(offsets)}
        # These zeros replace state that the optimizer has not created yet. A key is the vector and
        # the parameter's position.
        self._placeholders: dict[tuple[int, int], Tensor] = {}

    # ---- memory ----

    def _allocate(self) -> Tensor:
        count = self._facts.count
        device = self._replica.device
        if self.offloads:
            return host_floats(count, device)
        return torch.empty(count, dtype=torch.float32, device=device)

    def reserve(self, flats: int) -> None:
        """Make sure that so many flat tensors exist, including those that are in use."""
        while len(self._pool) + len(self.own) < flats:
            self._pool.append(self._allocate())

    def new(self) -> Tensor:
        """Return an uninitialised flat tensor."""
        return self._pool.pop() if self._pool else self._allocate()

    def release(self, flat: Tensor) -> None:
        """Take a result of new() back."""
        self._pool.append(flat)

    def drop(self, vectors: Iterable[int]) -> None:
        for vector in set(vectors).intersection(self.own):
            self.release(self.own.pop(vector))

    def free_all(self) -> None:
        self.own.clear()
        self._pool.clear()
        self._parked.clear()

    def scratch_in_use(self) -> set[int]:
        """Return the vectors that have a flat tensor, but that no later step reads."""
        return set(self._scratch_vectors).intersection(self.own)

    def scratch_needed(self, acts: list[Act]) -> int:
        """Return the number of flat tensors that a step's scratch vectors take."""
        used: set[int] = set()
        for act in acts:
            if act.kind != ACT_UPDATE:
                used.update((act.vector, act.sent, *act.reads))
        swaps = any(self.can_swap(act, acts[index + 1 :]) for index, act in enumerate(acts))
        return len(used.intersection(self._scratch_vectors)) - swaps

    def exists(self, vector: int) -> bool:
        return vector in self.own or vector in self._parked

    def park(self, vector: int) -> Tensor:
        """Move one of the method's own vectors to the host. The result never changes."""
        if vector not in self._parked:
            flat = self.flat(vector)
            assert flat is not None
            del self.own[vector]
            self._parked[vector] = flat.cpu()
            if self._parked[vector] is not flat:
                self.release(flat)
        return self._parked[vector]

    def put_parked(self, flats: dict[int, Tensor]) -> None:
        """Let these vectors have the values of tensors on the host, which stay as they are."""
        self.drop(flats)
        self._parked.update(flats)
        self._may_have_marks = None

    def fetch_parked(self) -> None:
        for vector in list(self._parked):
            self.flat(vector)

    # ---- access ----

    def is_held_by_script(self, vector: int) -> bool:
        return vector == PARAMETERS or vector in _MOMENTS

    def flat(self, vector: int) -> Tensor | None:
        """Return a vector's flat tensor, or None if the model or the optimizer holds the vector.

        The first call creates the tensor. For GRADIENT it copies the script's gradients, and later
        updates use that copy.
        """
        if vector in self.own:
            return self.own[vector]
        if self._is_in_model(vector) or vector in _MOMENTS:
            return None
        flat = self.new()
        self.own[vector] = flat
        if vector in self._parked:
            flat.copy_(self._parked.pop(vector))
        elif vector == GRADIENT:
            self._take_gradients(flat)
        elif vector in members(self._facts.model_vectors):
            assign(self.split(flat), self._replica.values)
        elif vector not in self._scratch_vectors:
            flat.zero_()
        return flat

    def split(self, flat: Tensor, act: Act | None = None) -> list[Tensor]:
        """Return views that are shaped like the parameters: all, or those that an act covers."""
        return self._covered(unflatten(flat, self._replica.shapes), act)

    def parts(self, vector: int, act: Act | None = None) -> list[Tensor]:
        """Return a vector's tensors: all, or those that an act covers."""
        flat = self.flat(vector)
        if flat is not None:
            return self.split(flat, act)
        tensors = self._replica.values if self._is_in_model(vector) else self._moments(vector)
        return [tensor.detach() for tensor in self._covered(tensors, act)]

    def read(self, vector: int, act: Act | None = None) -> list[Tensor]:
        """Like parts(), but the caller does not write to the tensors."""
        if vector in self._parked:
            return self.split(self._parked[vector], act)
        return self.parts(vector, act)

    def put(self, flats: dict[int, Tensor]) -> None:
        """Copy flat tensors into the vectors with these numbers."""
        for vector, flat in flats.items():
            assign(self.parts(vector), self.split(flat))

    def copy_to_host(self, vector: int) -> Tensor:
        flat = torch.empty(self._facts.count, dtype=torch.float32, device="cpu")
        assign(self.split(flat), self.read(vector))
        return flat

    def _is_in_model(self, vector: int) -> bool:
        if self.swapped is not None and vector == self.swapped.shared_model:
            return True
        return vector == PARAMETERS

    def _is_whole(self, act: Act) -> bool:
        return act.count == self._facts.count

    def _covered(self, tensors: list[Tensor], act: Act | None) -> list[Tensor]:
        if act is None:
            return tensors
        first = self._position_at[act.offset]
        end = self._position_at[act.offset + act.count]
        return tensors[first:end]

    def _optimizer_tensor(self, vector: int, parameter: Tensor) -> Tensor | None:
        """Return a parameter's MOMENTUM or SQUARES, or None if the optimizer has none yet."""
        state = self._replica.optimizer.state.get(parameter, {})
        for key in _MOMENTS[vector].keys:
            if state.get(key) is not None:
                return local(state[key])
        return None

    def _moments(self, vector: int) -> list[Tensor]:
        tensors = []
        for position, parameter in enumerate(self._replica.trained):
            key = (vector, position)
            tensor = self._optimizer_tensor(vector, parameter)
            if tensor is not None:
                self._placeholders.pop(key, None)
            elif key in self._placeholders:
                tensor = self._placeholders[key]
            else:
                tensor = torch.zeros_like(local(parameter), dtype=torch.float32)
                self._placeholders[key] = tensor
            tensors.append(tensor)
        return tensors

    # ---- 16-bit models ----

    def needs_widening(self, act: Act, later: list[Act]) -> bool:
        """Return whether the model's own tensors would round an intermediate result of the act."""
        if PARAMETERS in self.own or not _precision.writes_intermediate_model(act, later):
            return False
        return not _precision.are_float32(self._replica.values)

    def widen_model(self) -> None:
        """Let a float32 copy stand for the model until round_model()."""
        flat = self.new()
        assign(self.split(flat), self._replica.values)
        self.own[PARAMETERS] = flat

    def round_model(self) -> None:
        """Move PARAMETERS back into the model's tensors, if it is widened."""
        if PARAMETERS in self.own:
            assign(self._replica.values, self.parts(PARAMETERS))
            self.drop([PARAMETERS])

    # ---- combinations ----

    def combine(self, act: Act, swaps: bool) -> None:
        """Compute the act's weighted sum. It may begin a swap only if can_swap() allows that."""
        parameters = self._covered(self._replica.trained, act)
        frozen = [index for index, each in enumerate(parameters) if not each.requires_grad]
        if frozen and self._facts.asynchronous:
            self._note_coasting(frozen, act)
        elif frozen:
            self._let_rest(frozen, act)
        # These views must be taken before a swap, which gives their tensors other meanings.
        terms = [self.read(vector, act) for vector in act.reads]
        if _is_copy(act):
            assign(self.parts(act.vector, act), terms[0])
            return
        if swaps:
            self.swapped = Swap(self._facts.shared_vector, act.vector)
            self.rename(self._facts.shared_vector, act.vector)
        factors = act.factor[: act.terms]
        piece_size = max(_SMALLEST_PIECE, self._facts.count // _PIECES_PER_VECTOR)
        for tensors in zip(self.parts(act.vector, act), *terms):
            for target, *sources in _split_alike(tensors, piece_size):
                total = _weighted_sum(sources, factors, self._replica.device)
                if swaps:
                    # The target still holds this piece of the shared model.
                    model_piece = sources[act.reads.index(PARAMETERS)]
                    model_piece.copy_(target)
                target.copy_(total)

    def _let_rest(self, frozen: list[int], act: Act) -> None:
        """Keep an outer step from moving those of the act's parameters that are frozen.

        One that no worker has changed loses its momentum. Its outer gradient is zero on all
        workers, so they agree without a message. NoLoCo's momentum is each worker's own.
        """
        is_shared = self._facts.shared_vector == OWN
        if is_shared and act.vector == PARAMETERS and act.reads == [PARAMETERS, OWN]:
            # What keep= leaves of the own weights would count as progress in each round.
            own, shared = self.parts(PARAMETERS, act), self.read(OWN, act)
            assign([own[index] for index in frozen], [shared[index] for index in frozen])
        elif is_shared and _OUTER_MOMENTUM in act.reads:
            for gradient in set(act.reads) - {OWN, _OUTER_MOMENTUM}:
                changes = self.read(gradient, act)
                self._stop_momentum({index: changes[index] for index in frozen}, act)
        elif self._facts.method.startswith("noloco") and act.vector == _OUTER_MOMENTUM:
            own, slow = self.read(PARAMETERS, act), self.read(OWN, act)
            self._stop_momentum({i: own[i].to(slow[i]) - slow[i] for i in frozen}, act)

    def _note_coasting(self, frozen: list[int], act: Act) -> None:
        """Asynchronous workers freeze a layer at different times, so none may stop its momentum."""
        factors = dict(zip(act.reads, act.factor))
        if act.vector == _OUTER_MOMENTUM and 0 < factors.get(_OUTER_MOMENTUM, 0) < 1:
            parameters = self._covered(self._replica.trained, act)
            momentum = self.read(_OUTER_MOMENTUM, act)
            outer = self.read(OWN, act)
            moving = [i for i in frozen if momentum[i].norm() > _ROUNDING * outer[i].norm()]
            self.coasting = [parameters[index] for index in moving]

    def _stop_momentum(self, changes: dict[int, Tensor], act: Act) -> None:
        """A 16-bit parameter still differs from the outer model by its rounding."""
        parameters = self._covered(self._replica.trained, act)
        outer, momentum = self.read(OWN, act), self.parts(_OUTER_MOMENTUM, act)
        for index, change in changes.items():
            precision = torch.finfo(parameters[index].dtype).eps
            rounding = precision * outer[index].to(change.device).abs()
            momentum[index].mul_((change.abs() > rounding).any())

    def can_swap(self, act: Act, later: list[Act]) -> bool:
        """Return whether the act begins an outer step, which the `later` acts complete."""
        if act.kind != ACT_COMBINE or not later or not self._makes_outer_gradient(act):
            return False
        *between, last = later
        return (
            self._copies_shared_model_to_model(last)
            and all(self._works_during_swap(each) for each in between)
            and self._model_can_hold_a_vector()
        )

    def _makes_outer_gradient(self, act: Act) -> bool:
        return (
            set(act.reads) == {self._facts.shared_vector, PARAMETERS}
            and act.vector in self._scratch_vectors
            and act.vector not in self.own
            and self._is_whole(act)
        )

    def _copies_shared_model_to_model(self, act: Act) -> bool:
        return (
            _is_copy(act)
            and act.vector == PARAMETERS
            and act.reads == [self._facts.shared_vector]
            and self._is_whole(act)
        )

    def _works_during_swap(self, act: Act) -> bool:
        """During a swap the model is gone, and the shared model has no flat tensor to exchange."""
        written = (act.vector, act.sent)
        if act.kind == ACT_UPDATE or PARAMETERS in written or PARAMETERS in act.reads:
            return False
        return act.kind == ACT_COMBINE or self._facts.shared_vector not in written

    def _model_can_hold_a_vector(self) -> bool:
        """Narrower types would round the vector, and tensors of one storage may overlap."""
        values = self._replica.values
        if not _precision.are_float32(values):
            return False
        return len({_storage_id(value) for value in values}) == len(values)

    def end_swap(self) -> None:
        """Replace the outer step's last act. The model has the right values, so copy them back."""
        assert self.swapped
        shared_model, outer_gradient = self.swapped
        self.swapped = None
        self.rename(outer_gradient, shared_model)
        assign(self.parts(shared_model), self._replica.values)

    def can_rename(self, act: Act) -> bool:
        """Return whether rename() can replace the act, provided that it is the step's last."""
        source = act.term[0]
        return (
            _is_copy(act)
            and self._is_whole(act)
            and act.vector >= OWN
            and source in self._scratch_vectors
            and source in self.own
        )

    def rename(self, source: int, target: int) -> None:
        """Give the source's flat tensor to the target."""
        self.flat(source)
        self.drop([target])
        self._parked.pop(target, None)
        self.own[target] = self.own.pop(source)

    # ---- updates ----

    def update(self, act: Act) -> Any:
        """Call the optimizer, and return its result. The plain update copies nothing."""
        assert PARAMETERS not in self.own  # The optimizer cannot see a widened model.
        gradient = act.term[0]
        uses_script_gradients = gradient == GRADIENT and GRADIENT not in self.own
        if uses_script_gradients:
            result = self._step_on(act.vector)
        else:
            script_gradients = [parameter.grad for parameter in self._replica.trained]
            self._set_gradients(self.parts(gradient))
            result = self._step_on(act.vector)
            for parameter, script_gradient in zip(self._replica.trained, script_gradients):
                parameter.grad = script_gradient
        self._check_optimizer_has_moments()
        return result

    def _step_on(self, vector: int) -> Any:
        """The optimizer knows only the model, so any other vector takes the model's place."""
        replica = self._replica
        if vector == PARAMETERS:
            return self._call_optimizer()
        model = clones(replica.values)
        _precision.lend(self.parts(vector), replica.values)
        result = self._call_optimizer()
        _precision.take_back(self.parts(vector), replica.values)
        assign(replica.values, model)
        return result

    def _check_optimizer_has_moments(self) -> None:
        is_skipped_step = all(parameter.grad is None for parameter in self._replica.trained)
        # Without gradients, the optimizer creates no state. A prediction needs no momentum.
        if is_skipped_step or self._facts.pass_vector != PARAMETERS:
            return
        for vector in sorted(_MOMENTS.keys() & members(self._facts.saved_vectors)):
            tensors = (self._optimizer_tensor(vector, p) for p in self._replica.trained)
            if all(tensor is None for tensor in tensors):
                moment = _MOMENTS[vector]
                keys = " or ".join(moment.keys)
                raise Error(
                    f"{self._facts.method}: the optimizer keeps no {keys}: "
                    f"use one with {moment.name}"
                )

    def _take_gradients(self, flat: Tensor) -> None:
        """Copy the script's gradients, and mark each missing one with -0.0.

        The mark survives an exchange, because a mean is -0.0 only if all its terms are.
        """
        for parameter, part in zip(self._replica.trained, self.split(flat)):
            if parameter.grad is None:
                part.fill_(-0.0)
                self._may_have_marks = True
            else:
                part.copy_(local(parameter.grad).detach())
                part.view(-1)[:1].add_(0.0)  # This turns a first element of -0.0 into 0.0.

    def _find_marks(self, parts: Sequence[Tensor]) -> list[bool]:
        """Like _marks_of(), but a worker that has had all its gradients waits only once."""
        if self._may_have_marks is None:
            flats = self.own.values()
            self._may_have_marks = any(any(_marks_of(self.split(flat))) for flat in flats)
        if self._may_have_marks or self._facts.wire not in _WIRES_OF_FULL_RANGE:
            return _marks_of(parts)
        return [False] * len(parts)

    def _set_gradients(self, parts: Sequence[Tensor]) -> None:
        """Give the parameters these gradients. The optimizer must skip those that were missing."""
        marks = self._find_marks(parts)
        for position, (parameter, part) in enumerate(zip(self._replica.trained, parts)):
            is_marked = marks[position]
            # Replicated workers must all decide alike, so they rely on the mark alone.
            is_missing_here = parameter.grad is None and not has_equal_updates(self._facts)
            if position in self.withheld:
                part = part + self.withheld.pop(position).to(part.device)
            if position in self.unused:
                self.withheld[position] = part.clone()
                parameter.grad = None
            elif (is_marked or is_missing_here) and not part.any():
                parameter.grad = None
            else:
                parameter.grad = torch.empty_like(parameter)
                local(parameter.grad).copy_(part)
