"""chorale.torch.Method, which gives any script a training method by wrapping its optimizer.

_launcher.py does the same for unchanged DDP scripts. This module has the public interface and
checks its arguments. attaching/_wrapped.py has the training behind it.
"""

import inspect
from typing import Any, Callable, Dict, Optional, Set

import torch
from torch.nn.parallel import DistributedDataParallel as DDP

from .. import Error
from . import _first_pass, _session
from ._session import Session
from .attaching import _wrapped
from .attaching._wrapped import WrappedTraining
from .checkpoints import _checkpoint
from .context._settings import Settings, absolute
from .model._replica import Replica, optimized
from .patches import _dcp, _ddp, _feedback, _install, _optimizer_steps
from .stepping import _summary
from .stepping._training import Choices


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
              the default is "synchronous", and CHORALE_METHOD and the launchers' --allreduce
              override this argument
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
        session = _session.join_or_start()
        if session.context.settings.sites:
            raise Error("--sites: the script creates a chorale.torch.Method: use plain DDP instead")
        _dcp.install_initialiser()
        context = session.context
        world = context.group()
        self.optimizer = optimizer
        self.rank: int = world.rank
        self.size: int = world.size

        spec = _choose_spec(context.settings, method, self.size)
        module = model.module if isinstance(model, DDP) else model
        entry = _take_loaded_entry(session, optimizer) if spec else None
        saved = _wrapped.ids_to_resume(entry, optimizer)
        replica = Replica(module, optimizer, clip, shared=saved or None)
        choices = Choices(
            spec=spec,
            ranks=_wrapped.ranks_of_replicas(context, replica, spec, evaluates=bool(evaluate)),
            length=context.settings.steps or steps,
            carrier=context.settings.chosen_carrier(carrier),
            offloads=offload,
            evaluate=evaluate,
        )
        self._wrappers = session.wrappers
        every = int(every) if evaluate else 0
        self._training = _start_training(session, replica, choices, every, entry)
        self.evaluations: Dict[int, float] = self._training.average.evaluations

        # A Method that was refused above must not take over later DDP models.
        session.wrappers.add(self, self._training)
        for ddp_model in [model] if isinstance(model, DDP) else _ddp.models():
            self._training.take_over(ddp_model)
        _feedback.install_if_needed()

    def __getattr__(self, name: str) -> Any:
        """Forward public attributes to the wrapped optimizer, and torch's lists of hooks too."""
        # Never forward _step_supports_amp_scaling. GradScaler would then leave the unscaling to the
        # optimizer, and set the scale on the Method, where the wrapped optimizer cannot see it.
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
        if _dcp.only_initialises.get():
            return self.optimizer.step()
        has_other_parameters = self._take_in_new_parameters()
        if closure is not None and _accepts_closure(self.optimizer):
            loss = self._training.step(call=self.optimizer.step, closure=closure)
        else:
            with torch.enable_grad():
                loss = None if closure is None else closure()
            self._training.step()
        if has_other_parameters:
            _optimizer_steps.check_update_beside_methods(self.optimizer)
        if self._training.spec:
            self._training.replica.drop_gradients()
        return loss

    def _take_in_new_parameters(self) -> bool:
        """Extend the training to added and unfrozen parameters. Return whether there are any."""
        known = self._training.ids
        new = {id(p) for p in optimized(self.optimizer) if id(p) not in known and p.requires_grad}
        if new:
            self._train_only(new | known)
        return bool(new)

    def _train_only(self, ids: Set[int]) -> None:
        self._training = self._training.successor_with(ids)
        self._wrappers.add(self, self._training)

    def finish(self) -> None:
        """Complete pending communication, and give every worker the average of all models.

        Call finish() on all workers after the training loop. If you omit the call, chorale makes it
        only when the script ends. Code after the loop, such as a final evaluation, then uses each
        worker's own model instead of the average.
        """
        self._training.finish(extensible=True)

    def summary(self) -> Dict[str, Any]:
        """Return the measured facts of this worker's run so far, without any communication.

        The dictionary covers all Methods of the script, and is complete after finish().
        docs/pytorch/methods.md describes its keys.
        """
        return _summary.facts_of(self._training.context)

    def state_dict(self) -> dict:
        """Return this worker's optimizer state together with the state of the training method.

        In synchronous training without compression, all workers can resume from rank 0's state.
        With any other method, or with compression, save one state for each rank.
        """
        return self._training.state_dict()

    def load_state_dict(self, state_dict: dict) -> None:
        """Resume from a result of state_dict(). All workers must call this function.

        If `state_dict` was saved by a plain torch optimizer, or during training with an
        asynchronous method, only the wrapped optimizer is restored. The training method's own
        state, such as DiLoCo's outer momentum, then starts anew.
        """
        optimizer_state, entry = _checkpoint.split(state_dict, self.rank)
        saved = _wrapped.ids_to_resume(entry, self.optimizer)
        if saved:
            self._train_only(saved)
        self._training.load(optimizer_state, entry)


# ---- the arguments ----


def _check_types(model: Any, optimizer: Any) -> None:
    if not isinstance(model, torch.nn.Module) or not isinstance(optimizer, torch.optim.Optimizer):
        raise Error(
            "Method: the arguments have the wrong types: pass a torch.nn.Module, then its optimizer"
        )


def _check_at_least(name: str, value: float, least: int) -> None:
    if not value >= least:  # This refuses NaN too.
        raise Error(f"Method: {name}={value} is too small: use at least {least}")


def _choose_spec(settings: Settings, method: Optional[str], workers: int) -> Optional[str]:
    """Return None for a single worker without a method, whose optimizer trains alone."""
    spec = settings.chosen_method(method)
    if spec:
        return absolute(spec)
    return "synchronous" if workers > 1 else None


def _accepts_closure(optimizer: torch.optim.Optimizer) -> bool:
    return len(inspect.signature(optimizer.step).parameters) > 0


# ---- the start ----


def _start_training(
    session: Session,
    replica: Replica,
    choices: Choices,
    every: int,
    entry: Optional[_checkpoint.Entry],
) -> WrappedTraining:
    """Return a training that is ready for its first step. This is collective."""
    training = WrappedTraining(session.context, session.trainings, replica, choices)
    if choices.spec is None:
        training.average.plan_evaluations(every)
        return training
    training.check_method_fits(choices.spec)
    _install.for_method(session, choices.spec)
    if replica.has_shards:
        _install.for_fsdp(session, choices.spec)
    running = list(session.trainings.unfinished)
    training.callbacks.before_next_step.append(lambda: training.check_for_restart(running))
    training.start_together(entry, every, session.wrappers.ids_in_training())
    _first_pass.FirstPasses(session, training)
    return training


def _take_loaded_entry(
    session: Session, optimizer: torch.optim.Optimizer
) -> Optional[_checkpoint.Entry]:
    """Return the entry of a checkpoint that the optimizer loaded before a Method wrapped it."""
    entry = _checkpoint.extract(optimizer.param_groups, session.context.rank())
    if entry:
        return entry
    return session.loaded.pop(optimizer, None)  # A launcher's patch has moved it there.
