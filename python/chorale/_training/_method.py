"""chorale.torch.Method, which gives any script a training method by wrapping its optimizer.

_takeover.py does the same for unchanged DDP scripts.
"""

import array
import inspect
import weakref
from typing import Any, Callable, Dict, List, Optional, Set

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error
from . import (
    _catalogue,
    _checkpoint,
    _claims,
    _dcp,
    _ddp,
    _first_pass,
    _host,
    _job,
    _plugin,
    _resume,
    _scalers,
    _sharded,
)
from ._replica import Replica, checksum, optimized
from ._training import Training, watch_script

# With a stride of 1, runs with seeds 1 and 2 would share almost all their batches.
_SEED_STRIDE = 1000003
_SEED_LIMIT = 1 << 62  # A seed travels as an int64, and must leave room for the strides.

_methods: "weakref.WeakSet[Method]" = weakref.WeakSet()


def _forwarded(name: str) -> property:
    """Return a property for an attribute of the wrapped optimizer."""

    def read(method: "Method") -> Any:
        return getattr(method.optimizer, name)

    def write(method: "Method", value: Any) -> None:
        setattr(method.optimizer, name, value)

    return property(read, write)


class Method(torch.optim.Optimizer):
    """Wraps an optimizer, and trains the model with a training method such as DiLoCo or gossip.

    Use the Method in place of the wrapped optimizer. The script then runs as a single process, on
    real workers under a launcher such as torchrun, or under `python3 -m chorale.simulate`. DDP may
    wrap the model before or after you create the Method. If a model has several optimizers, each of
    them needs its own Method.

    Creating a Method copies rank 0's model to all workers. It also gives each worker different
    random numbers, by seeding torch on rank r > 0 with rank 0's seed plus 1000003 times r. Make any
    random split of the data set before you create the Method, so that all workers split alike.

    method    a training method of `chorale list`, such as "diloco:period=50", or a Python file;
              the default is "synchronous", and CHORALE_METHOD and the launchers' --method override
              this argument
    clip      the maximum norm of the gradient that the optimizer gets; in synchronous training,
              the mean gradient is clipped
    evaluate  a function that returns one number, such as the test loss; rank 0 calls it while the
              module holds the average of all workers' models, in eval mode and without gradients
    every     the number of steps between evaluations; the initial and the final model are always
              evaluated
    steps     the number of optimizer steps in your training loop; chorale.simulate needs this
              number to run an asynchronous method, and to estimate the remaining time
    carrier   the communication backend: "torch" for the script's own, such as NCCL, or "chorale"
              for libchorale. The default, "auto", chooses libchorale if the model is on the CPU or
              the script uses gloo or chorale, and "torch" otherwise. CHORALE_CARRIER and the option
              --carrier override this argument.
    offload   keep the method's own vectors, such as DiLoCo's outer state, in host memory

    A Method's attributes `rank` and `size` are the worker's rank and the number of workers. Its
    dictionary `evaluations` maps each evaluated step to the result of `evaluate`, on all ranks. On
    real workers, a Method also reads the environment variables CHORALE_WIRE, CHORALE_MEETINGS,
    CHORALE_TRANSPORT, CHORALE_INTERFACE and CHORALE_DEADLINE, which docs/values.md describes.

    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = chorale.torch.Method(model, torch.optim.AdamW(model.parameters()), clip=1.0)
    >>> model(torch.ones(4)).backward()
    >>> optimizer.step()
    >>> optimizer.finish()
    """

    # Optimizer.__init__() is not called, because its attributes belong to the wrapped optimizer.
    param_groups = _forwarded("param_groups")  # the wrapped optimizer's parameter groups
    defaults = _forwarded("defaults")  # the wrapped optimizer's default hyperparameters
    state = _forwarded("state")  # the wrapped optimizer's state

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
        offload: bool = False,
    ) -> None:
        _check_types(model, optimizer)
        _check_at_least("clip", clip or 0, 0)
        _check_at_least("every", every, 1)
        _check_at_least("steps", steps or 0, 0)
        self.optimizer = optimizer
        world = _job.group()
        self.rank: int = world.rank
        self.size: int = world.size

        spec = _choose_spec(method, self.size)
        module = model.module if isinstance(model, DDP) else model
        replica = Replica(module, optimizer, clip)
        ranks = _replica_ranks(replica, spec, self.size, evaluates=bool(evaluate))
        length = steps or _job.settings.steps
        self._training = Training(replica, spec, ranks, length, evaluate, every)
        self._training.carrier = _job.chosen_carrier(carrier)
        self._training.offloads |= offload
        self.evaluations: Dict[int, float] = self._training.evaluations
        self._loaded_statistics: List[Tensor] = []

        if spec:
            self._join(spec, _take_loaded_entry(optimizer))
        # A Method that _join() has refused must not take over later DDP models.
        _methods.add(self)
        ddp_models = [model] if isinstance(model, DDP) else list(_claims.models)
        for ddp_model in ddp_models:
            self._take_over(ddp_model)

    def _join(self, spec: str, entry: Optional[_checkpoint.Entry]) -> None:
        """Bring all workers to the same start, or resume from the entry. This is collective."""
        training = self._training
        _check_method_fits(training, spec)
        _scalers.install()
        if not _job.allreduce_of(spec):
            watch_script()
        own = array.array("q", [torch.initial_seed() % _SEED_LIMIT, int(training.every)])
        seed, every = _job.group().broadcast(own)
        # Only rank 0 needs the function `evaluate`, but all workers take part in the averages.
        training.every = every
        if entry and entry["steps"] > 0:
            self._load_entry(entry, strict=False)
        else:
            _broadcast_model(training)
            if _has_history(self.optimizer):
                _resume.expect_loss(training)
        training.remember_start()  # The broadcast or the resume has replaced the statistics.
        self._seed_worker(seed)
        _first_pass.watch(training, _stepped_ids)

    def _seed_worker(self, seed_of_rank_0: int) -> None:
        """Give each worker other random numbers. This is collective."""
        steps = self._training.steps
        if steps > 0:
            states = _host.gather_one(_job.group(), checksum(torch.get_rng_state()))
            if _host.all_differ(states):  # The script has restored each worker's own state.
                return
        if self.rank > 0:
            torch.manual_seed(seed_of_rank_0 + _SEED_STRIDE * self.rank + steps)

    def _load_entry(self, entry: _checkpoint.Entry, strict: bool) -> None:
        _resume.resume(self._training, entry, strict)
        self._loaded_statistics = entry.get("statistics", [])

    def _take_over(self, model: DDP) -> None:
        """Put a DDP model under this method, if it has some of the optimizer's parameters."""
        training = self._training
        if not training.spec or training.finished:
            return
        averaged_by_ddp = _claims.parameters_of(model)
        if not any(id(parameter) in averaged_by_ddp for parameter in training.replica.trained):
            return
        if _job.ranks_of(model.process_group) != training.ranks:
            raise Error(
                "Method: DDP's group is not that of all workers: "
                "remove Method, and use chorale.launch"
            )
        _ddp.take_over(model, training.spec, training.carrier)
        if training.engine is not None and not training.is_averaged():
            # DDP has just given all workers rank 0's model, but a resumed worker has its own.
            _resume.restore_model(training, self._loaded_statistics)

    def __getattr__(self, name: str) -> Any:
        """Forward public attributes to the wrapped optimizer, and torch's lists of hooks too."""
        is_private = name.startswith("_") and not name.endswith("_hooks")
        if name == "optimizer" or is_private:
            raise AttributeError(name)
        return getattr(self.optimizer, name)

    def __reduce__(self) -> tuple:
        """A pickled or copied Method becomes its state_dict().

        In torch 1.13, the state of OneCycleLR contains the Method.
        """
        return dict, (self.state_dict(),)

    def zero_grad(self, *arguments: Any, **named: Any) -> None:
        """Reset the gradients by calling the wrapped optimizer's zero_grad()."""
        self.optimizer.zero_grad(*arguments, **named)

    def step(self, closure: Optional[Callable[[], Any]] = None) -> Any:
        """Run one training step, including the optimizer's update and the method's communication.

        If you need the gradients, read them before this call, because it may free them.

        The optimizer skips a parameter whose gradient is None. If the method averages gradients and
        only some workers lack one, their gradients count as zeros.
        """
        if _dcp.only_initialises(self.optimizer):
            return self.optimizer.step()
        if closure is None:
            loss = None
            self._training.step()
        elif _accepts_closure(self.optimizer):
            loss = self._training.step(call=self.optimizer.step, closure=closure)
        else:
            with torch.enable_grad():
                loss = closure()
            self._training.step()
        if self._training.spec:
            self._training.replica.drop_gradients()
        return loss

    def finish(self) -> None:
        """Complete pending communication, and give every worker the average of all models.

        Call finish() on all workers after the training loop. If you omit the call, chorale makes it
        only when the script ends. Code after the loop, such as a final evaluation, then uses each
        worker's own model instead of the average.
        """
        self._training.finish(extensible=True)

    def state_dict(self) -> dict:
        """Return this worker's optimizer state together with the state of the training method.

        In synchronous training without compression, all workers can resume from rank 0's state.
        With any other method, or with compression, save one state for each rank.
        """
        entry = _checkpoint.entry_of(self._training, self.optimizer)
        state = self.optimizer.state_dict()
        if self._training.spec:
            state = _checkpoint.insert(state, entry)
        return {**state, "chorale": entry}

    def load_state_dict(self, state_dict: dict) -> None:
        """Resume from a result of state_dict(). All workers must call this function.

        If `state_dict` was saved by a plain torch optimizer, or during training with an
        asynchronous method, only the wrapped optimizer is restored. The training method's own
        state, such as DiLoCo's outer momentum, then starts anew.
        """
        optimizer_state, entry = _checkpoint.split(state_dict)
        self.optimizer.load_state_dict(optimizer_state)
        if entry:
            self._load_entry(entry, strict=True)
        elif self._training.spec:
            _resume.expect_loss(self._training)


# ---- the arguments ----


def _check_types(model: Any, optimizer: Any) -> None:
    if not isinstance(model, torch.nn.Module) or not isinstance(optimizer, torch.optim.Optimizer):
        raise Error(
            "Method: the arguments have the wrong types: pass a torch.nn.Module, then its optimizer"
        )


def _check_at_least(name: str, value: float, least: int) -> None:
    if not value >= least:  # This refuses NaN too.
        raise Error(f"Method: {name}={value} is too small: use at least {least}")


def _choose_spec(method: Optional[str], workers: int) -> Optional[str]:
    """Return None for a single worker without a method, whose optimizer trains alone."""
    spec = _job.chosen_method(method)
    if spec:
        return _job.absolute(spec)
    return "synchronous" if workers > 1 else None


def _replica_ranks(
    replica: Replica, spec: Optional[str], workers: int, evaluates: bool
) -> _job.Ranks:
    """Return the workers between which the method runs."""
    if spec is not None and any(_sharded.is_sharded(p) for p in replica.trained):
        if evaluates:
            raise Error(
                "Method: rank 0 cannot evaluate a sharded model alone: "
                "remove evaluate=, and use chorale.log()"
            )
        return _sharded.join(spec, replica.trained, any_mesh=True)
    if _job.replica_size() > 1:
        raise Error(
            "Method: --replica needs DDP's own training loop: "
            "remove Method, and wrap the model in DDP"
        )
    return tuple(range(workers))


def _accepts_closure(optimizer: torch.optim.Optimizer) -> bool:
    return len(inspect.signature(optimizer.step).parameters) > 0


# ---- the common start ----


def _check_method_fits(training: Training, spec: str) -> None:
    """Raise here what would otherwise fail only at the first step. This is collective."""
    replica = training.replica
    group = training.group
    if not training.is_averaged():
        replica.check(spec)
    if _job.python_file(spec):
        _plugin.read(spec)
    else:
        _catalogue.describe(replica, group, spec)
    signatures = _host.gather_one(group, replica.signature())
    for rank, signature in enumerate(signatures):
        if signature != signatures[0]:
            raise Error(
                f"Method: the tensors of workers 0 and {rank} differ in shape: "
                "build the same model on all"
            )


def _take_loaded_entry(optimizer: torch.optim.Optimizer) -> Optional[_checkpoint.Entry]:
    """Return the entry of a checkpoint that the optimizer loaded before a Method wrapped it."""
    entry = _checkpoint.extract(optimizer.param_groups)
    if entry:
        return entry
    return _checkpoint.loaded.pop(optimizer, None)  # A launcher's patch has moved it there.


def _has_history(optimizer: torch.optim.Optimizer) -> bool:
    """Return whether the optimizer's state shows earlier updates."""
    for state in optimizer.state.values():
        if state.get("step") or state.get("momentum_buffer") is not None:
            return True
    return False


def _broadcast_model(training: Training) -> None:
    """Give all workers rank 0's tensors, except those that another Method is already training."""
    in_training: Set[int] = set()
    for method in _methods:
        if method._training.steps > 0:
            in_training.update(id(parameter) for parameter in optimized(method.optimizer))
    replica = training.replica
    group = training.group
    for tensor in replica.values + replica.untrained():
        if tensor.numel() > 0 and id(tensor) not in in_training:
            _host.broadcast(group, tensor)


# ---- all Methods of this process ----


def _stepped_ids() -> Set[int]:
    """Return the id() of the parameters that the optimizer of any Method has."""
    ids: Set[int] = set()
    for method in _methods:
        ids.update(id(parameter) for parameter in optimized(method.optimizer))
    return ids


def _offer_new_model(model: DDP) -> None:
    # A take-over is collective, so all workers need the same order.
    for method in sorted(_methods, key=lambda method: method._training.number):
        method._take_over(model)


def _training_of(optimizer: Any) -> Optional[Training]:
    return optimizer._training if isinstance(optimizer, Method) else None


_ddp.on_creation.append(_offer_new_model)
_scalers.finders.append(_training_of)
