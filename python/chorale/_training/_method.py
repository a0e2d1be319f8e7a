"""chorale.torch.Method, which gives any script a training method. _takeover.py does so for unchanged DDP scripts."""

import array
import inspect
import weakref
from typing import Any, Callable, Dict, List, Optional

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error
from . import _checkpoint, _ddp, _engines, _job, _plugin, _sharded, _training
from ._replica import Replica, checksum, optimized
from ._training import Training

_SEED_STRIDE = (
    1000003  # With a stride of 1, runs with seeds 1 and 2 would share almost all their batches.
)
_methods: "weakref.WeakSet[Method]" = weakref.WeakSet()
_first_inputs: "weakref.WeakKeyDictionary[torch.nn.Module, Optional[int]]" = (
    weakref.WeakKeyDictionary()
)


def _wrapped(name: str) -> property:
    return property(
        lambda self: getattr(self.optimizer, name),
        lambda self, value: setattr(self.optimizer, name, value),
    )


class Method(torch.optim.Optimizer):
    """Takes an optimizer's place, and trains the model by a method that `chorale list` shows, or by one in Python.

    The script then runs alone, on real workers, or under `python3 -m chorale.simulate`. All workers start with rank 0's
    model. Rank r > 0 gets rank 0's torch seed plus 1000003 r, so split the data set before this call.
    DDP may wrap the model before or after this call. Each of a model's optimizers needs its own Method.

    method    such as "diloco:period=50"; CHORALE_METHOD and the launchers override it; default: "synchronous"
    clip      largest norm of the gradient that the optimizer gets, which in synchronous training is the mean
    evaluate  returns one number; rank 0 calls it on the average model, in eval mode and without gradients
    every     steps between evaluations; the initial and the final model are evaluated too
    steps     length of the training loop; the simulator uses it for the time left and for asynchronous methods
    carrier   "torch" sends by the script's backend on the model's device, "chorale" by the library; default: "auto",
              which is torch off the CPU; CHORALE_CARRIER and the launchers override it

    `rank` and `size` identify the worker. On all ranks, `evaluations` maps steps to the results of `evaluate`.
    Real workers also read CHORALE_WIRE, CHORALE_MEETINGS, CHORALE_TRANSPORT, CHORALE_INTERFACE and CHORALE_DEADLINE.

    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = chorale.torch.Method(model, torch.optim.AdamW(model.parameters()), clip=1.0)
    >>> model(torch.ones(4)).backward()
    >>> optimizer.step()
    >>> optimizer.finish()
    """

    # Optimizer.__init__() is not called, because all its attributes belong to the wrapped optimizer.
    param_groups, defaults, state = (
        _wrapped("param_groups"),
        _wrapped("defaults"),
        _wrapped("state"),
    )

    def __init__(
        self,
        model: torch.nn.Module,
        optimizer: torch.optim.Optimizer,
        method: Optional[str] = None,
        *,
        clip: Optional[float] = None,
        evaluate: Optional[Callable[[], Any]] = None,
        every: int = 50,
        steps: Optional[int] = None,
        carrier: Optional[str] = None,
    ) -> None:
        if not isinstance(model, torch.nn.Module) or not isinstance(
            optimizer, torch.optim.Optimizer
        ):
            raise Error(
                "Method: the arguments have the wrong types: pass a torch.nn.Module, then its optimizer"
            )
        for name, value, least in (
            ("clip", clip or 0, 0),
            ("every", every, 1),
            ("steps", steps or 0, 0),
        ):
            if not value >= least:
                raise Error(f"Method: {name}={value} is too small: use at least {least}")
        self.optimizer = optimizer
        world, spec = _job.group(), _job.chosen_method(method)
        self.rank: int = world.rank
        self.size: int = world.size
        spec = _job.absolute(spec) if spec else "synchronous" if self.size > 1 else None
        replica = Replica(model.module if isinstance(model, DDP) else model, optimizer, clip)
        self._training = Training(
            replica,
            spec,
            self._replicas(replica, spec, evaluate),
            steps or _job.settings.steps,
            evaluate,
            every,
        )
        self._training.carrier = _job.chosen_carrier(carrier)
        self.evaluations: Dict[int, float] = self._training.evaluations
        self._entry: Optional[_checkpoint.Entry] = None
        if spec:
            self._join(
                spec,
                _checkpoint.extract(optimizer.param_groups)
                or _checkpoint.loaded.pop(optimizer, None),
            )
        _methods.add(self)
        for other in [model] if isinstance(model, DDP) else list(_ddp.models):
            self._take_over(other)

    def _replicas(self, replica: Replica, spec: Optional[str], evaluate: Any) -> _job.Ranks:
        if spec is None or not any(map(_sharded.is_sharded, replica.trained)):
            if _job.replica_size() > 1:
                raise Error(
                    "Method: --replica needs DDP's own training loop: remove Method, and wrap the model in DDP"
                )
            return tuple(range(self.size))
        if evaluate:
            raise Error(
                "Method: rank 0 cannot evaluate a sharded model alone: remove evaluate=, and use chorale.log()"
            )
        return _sharded.join(spec, replica.trained, any_mesh=True)

    def _join(self, spec: str, entry: Optional[_checkpoint.Entry]) -> None:
        training = self._training
        replica, group = training.replica, training.group
        if not training.is_averaged():
            replica.check(spec)
        if _job.python_file(spec):
            _plugin.read(spec)
        else:
            _engines.describe(replica, group, spec)
        (signatures,) = _job.gather(group, replica.signature())
        for rank, signature in enumerate(signatures):
            if signature != signatures[0]:
                raise Error(
                    f"Method: the tensors of workers 0 and {rank} differ in shape: build the same model on all"
                )
        _training.watch_scalers()
        if not _job.allreduce_of(spec):
            _training.watch_script()
        seed, every = _job.group().broadcast(
            array.array("q", [torch.initial_seed() % (1 << 62), int(training.every)])
        )
        training.every, training.function = every, training.function or (float if every else None)
        others = {
            id(p)
            for method in _methods
            for p in optimized(method.optimizer)
            if method._training.steps
        }
        if entry and entry["steps"]:
            self._resume(entry, strict=False)
        else:
            for tensor in filter(torch.numel, replica.values + replica.untrained()):
                if id(tensor) not in others:
                    _job.broadcast(group, tensor)
            if any(
                state.get("step") or state.get("momentum_buffer") is not None
                for state in self.state.values()
            ):
                _checkpoint.expect_loss(training)
        training.remember_start()
        # A resumed worker keeps a random state of its own.
        keeps = (
            training.steps
            and len(set(_job.gather(_job.group(), checksum(torch.get_rng_state()))[0])) == self.size
        )
        if self.rank and not keeps:
            torch.manual_seed(seed + _SEED_STRIDE * self.rank + training.steps)
        _first_inputs[replica.model] = None
        handle = replica.model.register_forward_pre_hook(_note_inputs)
        training.after_next_pass += [handle.remove, lambda: _check_first_pass(training)]

    def _resume(self, entry: _checkpoint.Entry, strict: bool) -> None:
        _checkpoint.resume(self._training, entry, strict)
        self._entry = {"statistics": entry.get("statistics", [])}

    def _take_over(self, model: DDP) -> None:
        training = self._training
        if (
            not training.spec
            or training.finished
            or {*map(id, training.replica.trained)}.isdisjoint(_ddp.parameters_of(model))
        ):
            return
        if _job.ranks_of(model.process_group) != training.ranks:
            raise Error(
                "Method: DDP's group is not that of all workers: remove Method, and use chorale.launch"
            )
        _ddp.take_over(model, training.spec, training.carrier)
        if (
            training.engine and not training.is_averaged()
        ):  # DDP has just given all workers rank 0's model.
            _checkpoint.show(training, self._entry or {})

    def __getattr__(self, name: str) -> Any:
        if name == "optimizer" or (name.startswith("_") and not name.endswith("_hooks")):
            raise AttributeError(name)
        return getattr(self.optimizer, name)

    def __reduce__(self) -> tuple:
        """A pickled or copied Method becomes its state_dict(). In torch 1.13, OneCycleLR's state contains the Method."""
        return dict, (self.state_dict(),)

    def zero_grad(self, *arguments: Any, **named: Any) -> None:
        self.optimizer.zero_grad(*arguments, **named)

    def step(self, closure: Optional[Callable[[], Any]] = None) -> Any:
        """Run one step of the method. Read the gradients before this call, because it may free them.

        The optimizer skips a parameter that has no gradient. In a mean, a missing gradient counts as zero.
        """
        if _training.only_initialises(self.optimizer):
            return self.optimizer.step()
        if closure and inspect.signature(self.optimizer.step).parameters:
            loss = self._training.step(call=self.optimizer.step, closure=closure)
        else:
            loss = torch.enable_grad()(closure)() if closure else None
            self._training.step()
        if self._training.spec:
            self._training.replica.drop_gradients()
        return loss

    def finish(self) -> None:
        """Apply exchanges that are still in flight, and put the average model into every worker's module.

        All workers call this after their loop. Otherwise it runs at the end of the script, and the lines after the loop
        see each worker's own model.
        """
        self._training.finish(extensible=True)

    def state_dict(self) -> dict:
        """Return this worker's optimizer state and the method's vectors.

        In synchronous training without compression, rank 0's state serves all workers. Otherwise save one per rank.
        """
        entry = _checkpoint.entry_of(self._training, self.optimizer)
        state = self.optimizer.state_dict()
        return {
            **(_checkpoint.insert(state, entry) if self._training.spec else state),
            "chorale": entry,
        }

    def load_state_dict(self, state_dict: dict) -> None:
        """Resume on all workers. A state from plain or asynchronous training restores only the wrapped optimizer."""
        groups = [dict(group) for group in state_dict["param_groups"]]
        entry = _checkpoint.extract(groups) or state_dict.get("chorale")
        self.optimizer.load_state_dict(
            {
                **{key: state_dict[key] for key in state_dict if key != "chorale"},
                "param_groups": groups,
            }
        )
        if entry:
            self._resume(entry, strict=True)
        elif self._training.spec:
            _checkpoint.expect_loss(self._training)


def _tensors(value: Any) -> List[Tensor]:
    if isinstance(value, Tensor):
        return [value] if type(value) is Tensor and value.layout == torch.strided else []
    return (
        [tensor for part in value for tensor in _tensors(part)]
        if isinstance(value, (list, tuple))
        else []
    )


def _note_inputs(model: torch.nn.Module, inputs: tuple) -> None:
    """Dropout makes gradients differ, so only the inputs reveal equal batches."""
    if hasattr(torch, "compiler") and getattr(torch.compiler, "is_compiling", lambda: True)():
        return
    if (
        _first_inputs.get(model, 0) is None
        and model.training
        and torch.is_grad_enabled()
        and _tensors(inputs)
    ):
        try:
            _first_inputs[model] = checksum(*_tensors(inputs))
        except RuntimeError:  # Inside torch.func, a tensor has no memory.
            del _first_inputs[model]


def _check_first_pass(training: Training) -> None:
    replica, rank = training.replica, _job.place()[0]
    stepped = {id(p) for method in _methods for p in optimized(method.optimizer)}
    for p in replica.model.parameters():
        if p.requires_grad and p.numel() and id(p) not in stepped and not _sharded.is_sharded(p):
            raise Error(
                f"Method: the optimizer lacks {replica.name(p)}: "
                "add it, give its optimizer a Method too, or call requires_grad_(False) on it"
            )
    inputs = _first_inputs.pop(replica.model, None)
    found = _job.gather(
        training.group,
        -1 - rank if inputs is None else inputs,
        rank if training.is_averaged() else replica.gradient_checksum(),
    )
    for what, sums in reversed(list(zip(("had equal inputs", "computed equal gradients"), found))):
        if len(set(sums)) < len(sums):
            _job.warn(
                f"workers {what}: they probably read the same batches: "
                "use optimizer.rank in the sampler or in NumPy's seed"
            )
            break


def _created(model: DDP) -> None:
    for method in sorted(_methods, key=lambda method: method._training.number):
        method._take_over(model)


_ddp.on_creation.append(_created)
_training.finders.append(
    lambda optimizer: optimizer._training if isinstance(optimizer, Method) else None
)
