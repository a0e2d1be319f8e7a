"""Swaps the common values into the script's tensors for a read, and the own ones back afterwards.

- A save and common_model() end with their block, and a pass with its block of no_grad().
- state_dict() and deepcopy() return copies of the common values.
- An evaluation in eval mode lasts until train(), or until the next pass of the training. A script
  may omit train(), so a pass with gradients also ends an evaluation that began without them.
"""

from __future__ import annotations

import contextlib
import enum
from typing import Any, Callable, Iterable, Iterator, Mapping

from torch import Tensor
from torch.nn import Module, Parameter

from ... import Error
from ...results.training.scored_models import AVERAGE, OWN
from ..context._context import Context
from ..engines._prediction import Prediction
from ..model._inputs import script_line
from ..model._replica import checksum, host_copies
from ..model._sharded import local, reshard
from ..model._tensors import can_hash, equal, floats_of, is_in_eval_mode
from ._common import CommonModel, Swap, Training
from ._layers import Layers
from ._rule import COPY, Call, Kind, Passes


class _Evaluation(enum.Enum):
    """The state of an evaluation in eval mode, for which the model holds the common values."""

    NONE = enum.auto()
    BEFORE_PASSES = enum.auto()
    WITH_GRADIENTS = enum.auto()  # in its first pass, like the next
    WITHOUT_GRADIENTS = enum.auto()


class Loans:
    """The tensors that hold their common values, by their addresses."""

    def __init__(self) -> None:
        self.swaps: dict[int, Swap] = {}
        self._memories: dict[int, Tensor] = {}
        # A tensor, its latest copy in a state_dict(), and the checksum of that copy.
        self.handed_out: dict[tuple, tuple[Tensor, Tensor, int]] = {}

    def lend(self, swaps: Iterable[Swap]) -> list[int]:
        addresses = []
        for swap in swaps:
            address = swap.tensor.data_ptr()
            self.swaps[address] = swap
            self._memories[address] = swap.tensor.data.copy_(swap.common)
            addresses.append(address)
        return addresses

    def take_back(self, addresses: Iterable[int]) -> None:
        """A tensor that the script has changed stays. It may have got other memory meanwhile."""
        for address in self.swaps.keys() & addresses:
            tensor, own, common = self.swaps.pop(address)
            for each in {address: self._memories.pop(address), tensor.data_ptr(): tensor}.values():
                if equal(each, common):
                    each.data.copy_(own)

    def hand_out(self, state: dict[Any, Any], swapped: set[int]) -> None:
        """Replace a state_dict()'s tensors at these addresses by copies. Tied weights stay tied."""
        copies: dict[tuple, Tensor] = {}
        for key, value in state.items():
            # With keep_vars=True, the script asks for the parameters themselves.
            if not isinstance(value, Tensor) or isinstance(value, Parameter) or not can_hash(value):
                continue
            identity = local(value).data_ptr(), value.shape, value.stride()
            if identity[0] in swapped and identity not in copies:
                copy = copies[identity] = value.detach().clone()
                self.handed_out[identity] = local(value), local(copy), checksum(copy)
            state[key] = copies.get(identity, value)

    def write_through(self) -> None:
        """A script may change its model by writing to the tensors of state_dict()."""
        for identity, (tensor, copy, as_handed_out) in list(self.handed_out.items()):
            if checksum(copy) != as_handed_out:
                tensor.data.copy_(copy)
                del self.handed_out[identity]


class Reads:
    """The saves and evaluations of one training."""

    def __init__(self, context: Context, training: Training, modules: Mapping[int, Module]) -> None:
        """The script has copied, loaded or read the `modules`."""
        self._context = context
        self._training = training
        self.replica = training.replica
        self.common = CommonModel(context, training, modules)
        self.passes = Passes(context, self.common.is_apart)
        self.layers = Layers(context, self.replica, list(modules.values()))
        self._loans = Loans()
        # The addresses of some loans, by the id() of their module.
        self._until_end_of_block: dict[int, list[int]] = {}
        self._evaluation = _Evaluation.NONE
        self._is_held = False  # The script is within common_model().
        self._trains_in_eval_mode = False  # as at the latest step
        self._differentiated_at = ""  # the line of an evaluation's pass that backward has reached
        self._has_undone_load = False
        self.scored: str | None = None  # the kind of model that an evaluation has got
        # Until a step, it follows each load and precedes each pass. It gets True for a pass.
        self.after_load: Callable[[bool], None] | None = None

    def models_can_differ(self) -> bool:
        engine = self._training.engine
        return engine is not None and (not engine.traits.exact or engine.prediction is not None)

    @property
    def _prediction(self) -> Prediction | None:
        engine = self._training.engine
        return engine.prediction if engine else None

    def scored_model(self) -> str:
        """Return the model to which a value belongs that the script logs at this moment."""
        training = self._training
        engine = training.engine
        if engine is None or training.finished or engine.over or training.steps == 0:
            return self.scored or AVERAGE
        return AVERAGE if engine.agrees else self.scored or OWN

    # ---- steps ----

    def _check_not_held(self, call: str) -> None:
        if self._is_held:
            raise Error(f"{call}: the script is within common_model(): end that block first")

    def _check_may_go_on(self, call: str) -> None:
        self._check_not_held(call)
        origin = self.common.origin
        if origin and origin.is_broken and self._context.findings.fault:
            raise self._context.findings.fault

    def begin_step(self) -> None:
        self._check_may_go_on("step")
        if self._differentiated_at:
            raise Error(
                f"{self._differentiated_at}: the script trains with a pass in eval mode, which has "
                "got the common model: call model.train() after each evaluation, or put `with "
                "chorale.torch.own_model(model):` around this pass"
            )
        self.give_back()
        self.common.begin_step()

    def end_step(self, optimized: Iterable[Tensor], earlier: Iterable[Kind]) -> None:
        """The first call is collective. CommonModel and Passes explain the arguments."""
        self.scored = None
        self.after_load = None
        self._has_undone_load = False
        self._trains_in_eval_mode = is_in_eval_mode(self.layers.model)
        self.passes.end_step(earlier, self._trains_in_eval_mode)
        self.common.end_step(optimized)

    def end_training(self) -> None:
        self._check_may_go_on("finish")
        self.passes.end_training()

    def leave(self) -> None:
        self.give_back()
        self.common.leave()

    # ---- loans ----

    def _lend(self, tensors: list[Tensor]) -> list[int]:
        self._loans.write_through()
        copies = {copy.data_ptr() for _, copy, _ in self._loans.handed_out.values()}
        tensors = [each for each in tensors if each.data_ptr() not in copies]
        return self._loans.lend(self.common.swaps(tensors, self._loans.swaps))

    def _lend_for_evaluation(self, module: Module) -> list[int]:
        """A pass of one layer may use the other parameters directly, so it gets the whole model."""
        if self.common.origin is None and self.common.snapshot is None:
            return []
        reshard(module)  # Otherwise FSDP2 would evaluate weights that it has gathered before.
        tensors = floats_of(module)
        if self.layers.has_part(module):
            reshard(self.layers.model)
            tensors += floats_of(self.layers.model)
        addresses = self._lend(tensors)
        if addresses:
            self.scored = self.common.kind()
        return addresses

    def _begin_evaluation(self, module: Module) -> None:
        self._lend_for_evaluation(module)
        if self.common.snapshot is not None:
            self._evaluation = _Evaluation.BEFORE_PASSES

    def _lend_for_block(self, module: Module) -> None:
        if id(module) not in self._until_end_of_block:
            self._until_end_of_block[id(module)] = self._lend_for_evaluation(module)

    def _take_back(self, addresses: list[int]) -> None:
        if addresses:
            reshard(self.layers.model)
            self._loans.write_through()
            self._loans.take_back(addresses)

    def give_back(self) -> None:
        """Let the model and its followers have their own values."""
        self._loans.write_through()
        self._loans.handed_out.clear()
        self._take_back(list(self._loans.swaps))
        self._until_end_of_block = {}
        self._evaluation = _Evaluation.NONE
        self._differentiated_at = ""

    # ---- evaluations ----

    def on_eval(self, module: Module, is_in_pass: bool, may_precede_own: bool) -> None:
        """The script calls eval(). If it does so for only some layers, it freezes them."""
        kind = self.layers.kind_of(module, Call.EVAL)
        self.passes.note(kind)
        if self._is_held or (kind.first != COPY and not self.layers.is_whole(module)):
            return
        if self._prediction and kind.first != COPY:
            self._prediction.suspend()
        calls = Call.EVAL_WITH_GRADIENTS, Call.EVAL_WITHOUT_GRADIENTS
        trains = any(self.passes.is_training(kind._replace(call=call)) for call in calls)
        # Where eval mode is that of the training, only a repeated eval() belongs to the training.
        switches_mode = kind.first == COPY or not self._trains_in_eval_mode
        is_repeated = self.passes.came(kind, 1)
        if (
            may_precede_own
            or (trains and switches_mode)
            or (is_repeated and (trains or is_in_pass))
        ):
            return  # The passes decide.
        if kind.first == COPY:
            self._lend_for_block(module)
        else:
            self._begin_evaluation(module)

    def on_train(self, module: Module) -> None:
        self._take_back(self._until_end_of_block.pop(id(module), []))
        if not self._is_held and self.layers.is_whole(module):
            self.give_back()
            if self._prediction:
                self._prediction.resume()

    def on_pass(self, module: Module, call: Call | None) -> Callable[[], object] | None:
        """Precede a pass, which has no `call` if it is in training mode with gradients.

        Return what is to be called when a backward pass reaches its output.
        """
        if self._is_held:
            return None
        self._loans.write_through()
        self._loans.handed_out.clear()
        if call is None:
            return self._begin_own_pass() if self.layers.has_part(module) else None
        kind = self.layers.kind_of(module, call)
        has_own_weights = kind.first != COPY or (
            not self.common.followers.are_presumed and self.has_follower(module)
        )
        self.passes.note_pass(kind, has_own_weights)
        if call is Call.EVAL_WITH_GRADIENTS and kind.first != COPY:
            return self._on_eval_pass_with_gradients(kind)
        is_training = self.passes.is_training(kind)
        if kind.first == COPY and is_training:
            self.end_block()
        elif kind.first == COPY:
            self._lend_for_block(module)
        elif is_training:
            self._use_own_model()
        else:
            self._on_evaluation_without_gradients(module)
        return None

    def _on_evaluation_without_gradients(self, module: Module) -> None:
        if self._evaluation is _Evaluation.NONE:
            if self._trains_in_eval_mode or not is_in_eval_mode(self.layers.model):
                self._lend_for_block(module)
            else:
                self._begin_evaluation(module)
        if self._evaluation is _Evaluation.BEFORE_PASSES:
            self._evaluation = _Evaluation.WITHOUT_GRADIENTS

    def _use_own_model(self) -> None:
        self.give_back()
        if self.after_load is not None and not self.common.has_loaded:
            self.after_load(True)  # The script may have copied the weights in by hand.

    def _begin_own_pass(self) -> Callable[[], object]:
        self._use_own_model()
        return self.passes.await_backward()

    def _on_eval_pass_with_gradients(self, kind: Kind) -> Callable[[], object]:
        is_open = self._evaluation is not _Evaluation.NONE and not self._trains_in_eval_mode
        may_lack_train = self._evaluation is _Evaluation.WITHOUT_GRADIENTS
        # A script that has just made such a pass, and then a step in training mode, calls train().
        if is_open and (not may_lack_train or self.passes.came(kind, 1)):
            self._evaluation = _Evaluation.WITH_GRADIENTS
            on_own_gradient = None
        else:
            self.passes.begin_trial(kind)
            on_own_gradient = self._begin_own_pass()
        line = script_line()

        def on_gradient() -> None:
            self.passes.has_eval_gradient = True
            if on_own_gradient is None:
                self._differentiated_at = line
            else:
                on_own_gradient()

        return on_gradient

    def has_follower(self, module: Module) -> bool:
        addresses = {each.data_ptr() for each in self.common.followers.tensors}
        return bool(addresses) and any(each.data_ptr() in addresses for each in floats_of(module))

    def end_block(self) -> None:
        """The script has turned gradients on again."""
        while self._until_end_of_block:
            self._take_back(self._until_end_of_block.popitem()[1])

    @contextlib.contextmanager
    def interrupted(self) -> Iterator[None]:
        """Give the model its own values for a block. An evaluation then goes on."""
        self._check_not_held("own_model")
        was_evaluating = self._evaluation is not _Evaluation.NONE
        self.give_back()
        try:
            yield
        finally:
            if was_evaluating and is_in_eval_mode(self.layers.model):
                self._begin_evaluation(self.layers.model)

    @contextlib.contextmanager
    def holding(
        self, module: Module, kind: str, compute: Callable[[], list[Tensor]] | None
    ) -> Iterator[None]:
        """Give the model the values of this `kind`, whatever its mode is or becomes.

        Without `compute`, only the module's followers get their means.
        """
        with contextlib.ExitStack() as stack:
            if not self._is_held:
                stack.enter_context(self.interrupted())
                stack.callback(setattr, self, "_is_held", False)
            self._is_held = True
            tensors = self.common.tensors()
            if compute is not None:
                if tensors[0].data_ptr() in self._loans.swaps:
                    self._check_not_held("common_model")
                swaps = list(map(Swap, tensors, host_copies(tensors), compute()))
                for index, swap in enumerate(swaps):
                    self.common.note_swap(index, swap)
                stack.callback(self._take_back, self._loans.lend(swaps))
                self.scored = kind
            own = {each.data_ptr() for each in tensors}
            others = [each for each in floats_of(module) if each.data_ptr() not in own]
            stack.callback(self._take_back, self._lend(others))
            yield

    # ---- saves and loads ----

    def updates_follower(self, module: Module) -> bool:
        """Note a state_dict(). Return whether it recurs, and all workers have a moving average."""
        kind = self.layers.kind_of(module, Call.STATE_DICT)
        while self.passes.came(kind, 0):
            kind = kind._replace(repetition=kind.repetition + 1)
        self.passes.note(kind)
        recurs = self.passes.came(kind, 1) and self.passes.came(kind, 2)
        return recurs and self.common.are_followers_paired and not self._loans.swaps

    def is_on_all_workers(self, average: Module) -> bool:
        """Only then may a moving average follow the worker's own weights."""
        return self.common.are_followers_paired and self.has_follower(average)

    @contextlib.contextmanager
    def reading(self, tensors: list[Tensor]) -> Iterator[Callable[[dict], None]]:
        """Surround a call that reads these tensors. Pass a state_dict() to the yielded function."""
        with contextlib.ExitStack() as stack:
            swapped: set[int] = set()
            if self._prediction and self._prediction.is_in_model:
                self._prediction.suspend()
                stack.callback(self._prediction.resume)
                swapped.update(each.data_ptr() for each in self.replica.values)
            stack.callback(self._loans.take_back, self._lend(tensors))
            swapped.update(self._loans.swaps)
            yield lambda state: self._loans.hand_out(state, swapped)

    def on_copy(self, layer: Module) -> None:
        """The script has copied a layer. The clones among its own tensors get the common values."""
        if self.common.snapshot is None:
            return
        own = {each.data_ptr() for each in self.common.known()}
        tensors = [each for each in floats_of(layer, recurse=False) if each.data_ptr() not in own]
        for tensor, _, common in self.common.swaps(tensors, self._loans.swaps):
            tensor.data.copy_(common)

    def saved_values(self) -> list[Tensor]:
        """Return the parameters that a save gets now, or none if those are the worker's own."""
        if self.common.snapshot is None:
            return []
        with self.reading(self.replica.values):
            return host_copies(self.replica.values)

    @contextlib.contextmanager
    def own_values(self) -> Iterator[None]:
        """Let the lent tensors have their own values during a call of chorale's."""
        with contextlib.ExitStack() as stack:
            for tensor, own, _ in self._loans.swaps.values():
                stack.callback(tensor.data.copy_, *host_copies([tensor]))
                tensor.data.copy_(own)
            yield

    @contextlib.contextmanager
    def loading(self, module: Module, may_be_backup: bool) -> Iterator[None]:
        """Surround load_state_dict(). Loading this step's common model changes no training."""
        loads_model = self.layers.has_part(module) and not self._is_held
        self._loans.write_through()
        if loads_model and may_be_backup and self.after_load is None:
            self.common.swaps(self.common.tensors(), self._loans.swaps)
        yield
        # A soft update of a target network reads and loads its state in each step.
        if not self.passes.came(self.layers.kind_of(module, Call.STATE_DICT), 1):
            self.common.followers.note_load(module)
        if not loads_model:
            return
        with self.interrupted():
            self.common.has_loaded = True
            swaps = self.common.first_swaps.values()
            undone = [] if self.after_load else [s for s in swaps if equal(s.tensor, s.common)]
            self._has_undone_load = len(undone) == len(swaps)
            for tensor, own, _ in undone:
                tensor.data.copy_(own)
            if self.after_load is not None:
                self.after_load(False)

    def begin_resume(self) -> None:
        """The optimizer has loaded a checkpoint, so a load of the model was no mere backup."""
        self.after_load = None
        self.give_back()
        for tensor, _, common in self.common.first_swaps.values() if self._has_undone_load else ():
            tensor.data.copy_(common)
        self._has_undone_load = False
