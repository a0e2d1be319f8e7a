"""All of chorale's patches of torch. Nothing else in the package changes an attribute of torch.

A patch lasts until the process ends. Most of their functions are in _training/patches/. PATCHES
lists them, and the manual's page is generated from that list. Where torch has a public hook,
chorale uses the hook instead.

This module also reads torch's private names. If a release of torch lacks one, the user gets one
line that names it. Importing this module does not import torch.

Besides patching, the package looks into the running script in four ways:

- It inspects the call stack where torch offers no hook, and for the line that a message names.
- It reads the tensors of modules that the script trains, calls, saves, loads or evaluates, and of
  no others.
- It searches Python's objects for schedulers, for residuals that were loaded early, and for a name
  in a warning.
- When a simulated worker ends, it finds and flushes the script's open files.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import sys
from typing import Any, Callable, Iterator, NamedTuple

from . import Error

NEWEST_TESTED = (2, 16)  # This torch has every name that chorale uses.


class Patch(NamedTuple):
    """Some attributes of one class or module."""

    owner: str  # as in "torch.nn:Module", or a module alone
    names: tuple[str, ...]  # "*" stands for several that the purpose describes
    purpose: str
    condition: str


# The conditions are headings in the manual.
_IMPORT = "When `chorale.torch` is imported"
_LAUNCHER = "Under both launchers"
_FEEDBACK = "When DDP's gradients are compressed with error feedback"
_ANY_METHOD = "Under both launchers, and with `Method`"
_SYNCHRONOUS = "With the method `synchronous`, and with error feedback"
_DIFFERING = "With any method other than `synchronous`"
_SITES = "With `--sites`"
_SIMULATED = "On simulated workers"
_BACKEND = "With the backend `chorale`, from torch 2.14 on"

_DDP = "torch.nn.parallel:DistributedDataParallel"
_DCP = "torch.distributed.checkpoint"
_FSDP = "torch.distributed.fsdp"
_WITHOUT_EVAL = "end an evaluation that does not call `eval()`"

PATCHES = (
    Patch(_DDP, ("__init__", "__setstate__"), "find each DDP model and each copy", _IMPORT),
    Patch(_DDP, ("__getstate__",), "allow a copy of a model under `--replica`", _IMPORT),
    Patch(_DDP, ("register_comm_hook",), "run or reject the script's communication hook", _IMPORT),
    Patch(
        "torch.optim:Optimizer",
        ("__init__", "__setstate__", "step"),
        "find each optimizer, and run the training method in its step",
        _LAUNCHER,
    ),
    Patch(
        "torch.optim:Optimizer",
        ("state_dict", "load_state_dict"),
        "save and restore the state of the training method",
        _LAUNCHER,
    ),
    Patch(
        "torch.optim:Optimizer",
        ("state_dict", "load_state_dict", "zero_grad"),
        "save and restore the residuals, and detect a discarded gradient",
        _FEEDBACK,
    ),
    Patch("torch.nn:Module", ("zero_grad",), "detect a discarded gradient", _FEEDBACK),
    Patch("torch.amp:GradScaler", ("scale",), "learn the loss scale of each pass", _FEEDBACK),
    Patch(
        "torch.optim.lr_scheduler:LRScheduler",
        ("step",),
        "stop a scheduler that has reached the job's end before the script's loop has",
        _SITES,
    ),
    Patch(
        "torch.utils.data:DistributedSampler",
        ("__init__",),
        "give each site its own seed, and thus its own batches",
        _SITES,
    ),
    Patch(
        "torch.multiprocessing",
        ("spawn",),
        "reject spawned workers, which would train without the method",
        _LAUNCHER,
    ),
    Patch(
        "torch.amp:GradScaler",
        ("step",),
        "communicate even in a step whose gradients overflow",
        _ANY_METHOD,
    ),
    Patch(
        f"{_DCP}.state_dict",
        ("_init_optim_state",),
        "leave out of the training the `step()` that only creates an optimizer's state",
        _ANY_METHOD,
    ),
    Patch(
        "torch.distributed",
        ("destroy_process_group",),
        "complete pending communication first, and find the simulated worker that failed first",
        _ANY_METHOD,
    ),
    Patch(
        "torch.distributed.algorithms.join:Join",
        ("notify_join_context",),
        "learn how many workers still have data under DDP's `join()`",
        _SYNCHRONOUS,
    ),
    Patch(
        _DDP,
        ("require_backward_grad_sync",),
        "turn off DDP's gradient averaging, also when a second `Method` changes the method",
        _DIFFERING,
    ),
    Patch(
        f"{_FSDP}._fully_shard._fsdp_param_group:FSDPParamGroup",
        ("_all_reduce_process_group", "gradient_divide_factor"),
        "turn off FSDP2's averaging between replicas, and adapt the script's gradient divisor",
        _DIFFERING,
    ),
    Patch(
        "torch.nn:Module",
        ("state_dict", "load_state_dict", "train", "__setstate__"),
        "give saves and evaluations the common model, and find its moving averages",
        _DIFFERING,
    ),
    Patch("torch", ("save",), "save the common model", _DIFFERING),
    Patch("safetensors.torch", ("save_file",), "save the common model", _DIFFERING),
    Patch("numpy", ("save", "savez", "savez_compressed"), "save the common model", _DIFFERING),
    Patch("torch.jit", ("save",), "export the common model, in an older torch", _DIFFERING),
    Patch("torch.jit:ScriptModule", ("save",), "export the common model", _DIFFERING),
    Patch("torch.jit:RecursiveScriptModule", ("save",), "export the common model", _DIFFERING),
    Patch("torch.onnx", ("export",), "export the common model", _DIFFERING),
    Patch("torch.export", ("save",), "export the common model", _DIFFERING),
    Patch("torch:set_grad_enabled", ("__init__", "__exit__"), _WITHOUT_EVAL, _DIFFERING),
    Patch("torch:inference_mode", ("__enter__", "__exit__"), _WITHOUT_EVAL, _DIFFERING),
    Patch(f"{_DCP}.utils:_DistWrapper", ("reduce_scatter",), "store one replica", _DIFFERING),
    Patch(
        f"{_DCP}._async_process_executor:_ProcessBasedAsyncCheckpointExecutor",
        ("execute_save",),
        "store one replica when a separate process writes the checkpoint",
        _DIFFERING,
    ),
    Patch(
        f"{_DCP}.default_planner",
        ("dedup_save_plans", "create_default_local_load_plan"),
        "make a distributed checkpoint store one replica of the model, even if torch reuses the "
        "plan of an earlier save. The patch also lets you load a checkpoint that was saved "
        "without the training method's state",
        _DIFFERING,
    ),
    Patch(
        f"{_DCP}.state_dict",
        ("_flatten_optim_state_dict", "_unflatten_optim_state_dict"),
        "keep the method's state in a flattened checkpoint",
        _DIFFERING,
    ),
    Patch(
        "torch.optim.swa_utils:AveragedModel",
        ("update_parameters",),
        "give the common model to a moving average that only some workers have",
        _DIFFERING,
    ),
    Patch(
        "torch.distributed:ProcessGroup",
        ("*",),
        "count, time or reject the script's own collectives",
        _ANY_METHOD,
    ),
    Patch(
        "torch._C._distributed_c10d:Work",
        ("wait",),
        "report a long wait, and exclude it from the measured compute time",
        _ANY_METHOD,
    ),
    Patch(
        _DDP,
        ("_distributed_broadcast_coalesced",),
        "time or reject DDP's broadcast of buffers",
        _ANY_METHOD,
    ),
    Patch("torch:Tensor", ("backward",), "count the backward passes", _ANY_METHOD),
    Patch("torch:Tensor", ("backward",), "record the loss", _SIMULATED),
    Patch("torch.amp:GradScaler", ("scale",), "record the loss before it is scaled", _SIMULATED),
    Patch(
        f"{_FSDP}:FSDPModule",
        ("set_gradient_divide_factor", "set_reduce_scatter_divide_factor"),
        "weight each worker's loss",
        _SIMULATED,
    ),
    Patch("torch.distributed", ("init_process_group",), "replace NCCL by gloo", _SIMULATED),
    Patch(
        "torch._C._distributed_c10d:Work",
        ("*",),
        "forward the methods that torch's wrapper of a Work object omits",
        _BACKEND,
    ),
    Patch(
        "torch.distributed:ProcessGroup",
        ("group", "options", "getBackendName", "getGroupName"),
        "add the attributes of chorale's own groups",
        _BACKEND,
    ),
    Patch(
        "torch.ops:c10d",
        ("*",),
        "add kernels that pass negated and conjugated views to the backend",
        _BACKEND,
    ),
)


def short_name(owner: str) -> str:
    """Return the last part of an owner, by which callers name it."""
    return owner.replace(":", ".").rpartition(".")[2]


def _listed(label: str) -> Patch:
    owner, _, name = label.rpartition(".")
    candidates = [patch for patch in PATCHES if short_name(patch.owner) == owner]
    for wanted in name, "*":
        for patch in candidates:
            if wanted in patch.names:
                return patch
    raise LookupError(f"{label} is missing from chorale._patches.PATCHES")


def torch_version() -> tuple[int, ...]:
    """Return the major and the minor version."""
    return tuple(map(int, importlib.import_module("torch").__version__.split(".")[:2]))


def lack(name: str) -> str:
    """Return the line that tells the user of a name that this torch does not have."""
    version = importlib.import_module("torch").__version__
    newest = ".".join(map(str, NEWEST_TESTED))
    return (
        f"torch {version} lacks {name}, which chorale needs: use torch {newest}, or update chorale"
    )


# ---- private names ----


def private(owner: Any, name: str) -> Any:
    """Return a private attribute of one of torch's objects. Raises Error if it is gone."""
    try:
        return getattr(owner, name)
    except AttributeError:
        owner_name = getattr(owner, "__name__", type(owner).__name__)
        raise Error(lack(f"{owner_name}.{name}"), "refused") from None


@contextlib.contextmanager
def private_imports() -> Iterator[None]:
    """Surround code that takes many private names from torch, and does nothing else."""
    try:
        yield
    except (AttributeError, ImportError) as error:
        raise Error(lack(f"a private name ({error})"), "refused") from None


# ---- patching ----


def owner_of(label: str) -> Any:
    """Return the class or module of a label such as "Module.train", or None if torch lacks it."""
    module, _, name = _listed(label).owner.partition(":")
    try:
        found = importlib.import_module(module)
    except ImportError:
        return None
    return getattr(found, name, None) if name else found


def is_present(label: str) -> bool:
    return hasattr(owner_of(label), label.rpartition(".")[2])


def replace(label: str, value: Any, owner: Any = None) -> None:
    """Set a listed attribute. `owner` may name a subclass, or an older torch's class."""
    listed_owner = owner_of(label)
    if owner is None and listed_owner is None:
        raise Error(lack(label), "refused")
    setattr(listed_owner if owner is None else owner, label.rpartition(".")[2], value)


def wrapped(original: Callable, function: Callable) -> Callable:
    """Return a stand-in for `original` that calls function(original, ...)."""

    @functools.wraps(original)
    def wrapper(*arguments: Any, **named: Any) -> Any:
        return function(original, *arguments, **named)

    return wrapper


def around(label: str, function: Callable, owner: Any = None) -> Callable:
    """Make a listed function call `function`, with the original as its first argument.

    `function` must keep the original's parameter names, because callers may pass keywords. Returns
    the new attribute. Raises Error if torch lacks the name.
    """
    original = getattr(owner_of(label) if owner is None else owner, label.rpartition(".")[2], None)
    if original is None:
        raise Error(lack(label), "refused")
    wrapper = wrapped(original, function)
    replace(label, wrapper, owner)
    return wrapper


def around_if_present(label: str, function: Callable) -> None:
    """Patch a feature that older releases of torch lack, and that few scripts use.

    If a newer torch lacks the name, the first worker warns, and the scripts run without the patch.
    """
    if is_present(label):
        around(label, function)
    elif torch_version() >= NEWEST_TESTED and os.environ.get("RANK", "0") == "0":
        purpose = _listed(label).purpose
        sys.stderr.write(f"chorale: warning: cannot {purpose}: {lack(label)}\n")


def add_kernels(names: tuple[str, ...], kernel: Callable, key: str) -> Any:
    """Register kernel(operator, ...) for operators of c10d. They last as long as the result."""
    torch = importlib.import_module("torch")
    kernels = torch.library.Library("c10d", "IMPL")
    for name in names:
        operator = private(torch.ops.c10d, name).default
        kernels.impl(name, functools.partial(kernel, operator), key)
    return kernels
