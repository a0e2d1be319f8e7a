"""Watches the script save and evaluate while the workers' models differ.

With --shared-model, the script gets the method's shared model. Otherwise it gets one warning.
A save is a module's state_dict() or a torch.save(). An evaluation lasts from the model's eval() to its train().
"""

import contextlib
import functools
import gc
import weakref
from collections import Counter
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterator, List, Optional, Tuple

import torch
from torch import Tensor
from torch.nn import Module, Parameter
from torch.nn.parameter import is_lazy
from torch.optim.swa_utils import AveragedModel

from .. import Error
from . import _ddp, _job
from ._copies import leaves, sample
from ._patch import around
from ._replica import assign, checksum, clones
from ._sharded import local

if TYPE_CHECKING:
    from ._training import Training

_all: "weakref.WeakSet[Outputs]" = weakref.WeakSet()
_inside: List[None] = []  # Modules call their children, and Method evaluates the average model.


@contextlib.contextmanager
def unwatched() -> Iterator[None]:
    _inside.append(None)
    try:
        yield
    finally:
        _inside.pop()


def _reshard(module: Module) -> None:
    """FSDP2 keeps the gathered weights of a pass without backward."""
    for part in module.modules():
        getattr(type(part), "reshard", id)(part)


class Outputs:
    """The saves and evaluations of one training."""

    def __init__(self, training: "Training") -> None:
        self.training, self.replica = training, training.replica
        self.after_load: Optional[Callable[[], None]] = (
            None  # for a model that is loaded before the next step
        )
        self.evaluated: Optional[Module] = (
            None  # It holds the shared model, and `_own` has the worker's.
        )
        self._own: List[Tensor] = []
        self._mark: Optional[Tensor] = None  # some of the weights that the last step left
        self._constants: Optional[List[Tuple[Tensor, int]]] = (
            None  # other models' last tensors, with first checksums
        )
        self._differed = self._warned = False
        self._unread = 0  # the steps, less two for each state_dict() of the shared model
        _all.add(self)

    def _differs(self) -> bool:
        engine = self.training.engine
        return bool(
            engine and self.training.steps and not engine.agrees and not self.training.finished
        )

    def shared(self) -> Optional[List[Tensor]]:
        """Return the model that replaces the worker's own. Weights that the script has put there itself stay."""
        if (
            not _job.settings.shared_model
            or not self._differs()
            or not (
                self.evaluated
                or self._mark is None
                or torch.equal(self._mark, *sample(self.replica.values[-1:]))
            )
        ):
            return None
        return self.training.open().shared()

    def _warn(self, what: str) -> None:
        if not self._warned:
            self._warned, engine = True, self.training.engine
            cure = (
                "use --shared-model, with state_dict() and eval()"
                if engine and engine.shared()
                else "use the model after the last step, with --steps=N or finish()"
            )
            _job.warn(
                f"after step {self.training.steps}, the script {what} of one worker, and the workers' models "
                f"differ under {self.training.spec}: for a common model, {cure}"
            )

    def begin_step(self) -> None:
        if self.evaluated:
            raise Error(
                "--shared-model: the script trains in eval mode, so its pass has used the shared model: "
                "call model.train() after each evaluation"
            )
        if (
            self._constants is None
        ):  # A frozen teacher keeps these values, and a moving average does not.
            shape, own = self.replica.trained[-1].shape, set(map(id, self.replica.trained))
            others = [
                p
                for p in gc.get_objects()
                if issubclass(type(p), Tensor) and isinstance(p, Parameter)
            ]
            self._constants = [
                (p, checksum(p))
                for p in others
                if id(p) not in own and not is_lazy(p) and p.shape == shape and not p.is_meta
            ]

    def end_step(self) -> None:
        self._differed, self._unread, self.after_load = (
            self._differed or self._differs(),
            self._unread + 1,
            None,
        )
        self._mark = sample(self.replica.values[-1:])[0] if _job.settings.shared_model else None

    def _is_average(self, module: Module) -> bool:
        """Return whether the module is a changing copy of the model that has followed this worker's own weights."""
        shapes = {id(p): p.shape for p in module.parameters() if not is_lazy(p)}
        if (
            self._warned
            or not self._differed
            or Counter(p.shape for p in self.replica.trained) - Counter(shapes.values())
        ):
            return False
        by_torch = isinstance(module, AveragedModel) and bool(module.n_averaged)
        if (
            _job.settings.shared_model
            and self.training.open().shared()
            and (by_torch or self._unread <= 0)
        ):
            return False
        others = shapes.keys() - {id(p) for each in _all for p in each.replica.trained}
        return by_torch or any(
            id(p) in others and checksum(p) != first for p, first in self._constants or ()
        )

    def save(self, state: Dict[Any, Any], module: Optional[Module], replaces: bool) -> None:
        """The script saves the tensors in `state`. If it `replaces`, they can become the shared model's."""
        indices = {value.data_ptr(): k for k, value in enumerate(self.replica.values)}
        found = {
            key: indices[local(tensor).data_ptr()]
            for key, tensor in state.items()
            if type(local(tensor)) in (Tensor, Parameter)
            and local(tensor).layout == torch.strided
            and local(tensor).data_ptr() in indices
        }
        whole = replaces and all(
            local(state[key]).shape == self.replica.shapes[k] for key, k in found.items()
        )
        shared = (
            self.shared() if found and whole else None
        )  # A hook of state_dict() may return parts of a parameter.
        if shared:
            copies = {
                k: state[key].detach().clone() for key, k in found.items()
            }  # Tied weights stay tied.
            assign([local(copy) for copy in copies.values()], [shared[k] for k in copies])
            state.update((key, copies[k]) for key, k in found.items())
            self._unread -= 2
        elif found and self._differs() and self.training.began and not self.evaluated:
            self._warn("saves or copies the weights")
        if module is not None and self._is_average(module):
            self._warn("saves a copy or moving average")

    def evaluate(self, module: Module) -> None:
        if _job.settings.shared_model:
            _reshard(module)
        keys, trained = set(map(id, module.parameters())), self.replica.trained
        wholes = [set(map(id, trained)), *(set(claim.parameters) for claim in _ddp.claims(trained))]
        if (
            module.training
            and self._differs()
            and not self.evaluated
            and any(whole <= keys for whole in wholes)
        ):
            shared = self.shared()
            if shared:
                self.evaluated, self._own = module, clones(self.replica.values)
                assign(self.replica.values, shared)
            else:
                self._warn("evaluates the weights")
        elif self._is_average(module):
            self._warn("evaluates a copy or moving average")

    def restore(self) -> None:
        """End an evaluation. Weights that the script has replaced meanwhile stay."""
        if self.evaluated:
            _reshard(self.evaluated)
            for value, own, shared in zip(
                self.replica.values, self._own, self.training.open().shared() or ()
            ):
                if torch.equal(value, shared.to(value)):
                    assign([value], [own])
        self.evaluated, self._own = None, []

    @contextlib.contextmanager
    def own_model(self) -> Iterator[None]:
        """Interrupt an evaluation."""
        held = clones(self.replica.values) if self.evaluated else []
        assign(self.replica.values, self._own)
        yield
        assign(self.replica.values, held)


def _watching() -> List[Outputs]:
    return (
        []
        if _inside
        else [each for each in _all if each.training.engine and not each.training.engine.exact]
    )


def _offer_shared_model() -> None:
    @around(Module, "__setattr__")
    def set_mode(original: Callable, module: Module, name: str, value: Any) -> None:
        """Lightning ends an evaluation without train()."""
        original(module, name, value)
        for outputs in _all if name == "training" and value else ():
            if outputs.evaluated and (
                module is outputs.evaluated or module is outputs.replica.model
            ):
                outputs.restore()

    @around(AveragedModel, "update_parameters")
    def average(original: Callable, averaged: AveragedModel, model: Module) -> None:
        begun = [outputs for outputs in _watching() if not outputs.evaluated and outputs.shared()]
        for outputs in begun:
            outputs.evaluate(model)
        original(averaged, model)
        for outputs in begun:
            outputs.restore()


@functools.lru_cache(maxsize=None)
def install() -> None:
    @around(Module, "state_dict")
    def state_dict(original: Callable, module: Module, *arguments: Any, **named: Any) -> Any:
        with unwatched():
            state = original(module, *arguments, **named)
        for outputs in _watching():
            outputs.save(state, module, replaces=True)
        return state

    @around(torch, "save")
    def save(original: Callable, obj: Any, *arguments: Any, **named: Any) -> Any:
        for outputs in _watching():
            parts = leaves(obj)
            outputs.save(dict(enumerate(parts)), None, replaces=False)
            for module in (part for part in parts if isinstance(part, Module)):
                outputs.save(dict(module.named_parameters()), module, replaces=False)
        return original(obj, *arguments, **named)

    @around(Module, "load_state_dict")
    def load(original: Callable, *arguments: Any, **named: Any) -> Any:
        result = original(*arguments, **named)
        for outputs in _watching():
            if outputs.after_load:
                outputs.after_load()
        return result

    @around(Module, "train")
    def train(original: Callable, module: Module, mode: bool = True) -> Module:
        for outputs in () if mode else _watching():
            outputs.evaluate(module)
        with unwatched():
            return original(module, mode)

    if _job.settings.shared_model:
        _offer_shared_model()
