"""The rule that every parameter that learns is under the method, and only under the method.

A parameter escapes if an optimizer updates it and nothing exchanges it, or if DDP goes on averaging
its gradient. That is no fault if the user has declared it personal, if the script keeps it equal by
itself, or if it lives only between two steps, as an adversarial input does.

A parameter also escapes as an orphan: one of DDP's that the script updates without an optimizer.
An orphan learns if it has had a gradient and its value has changed.
"""

from __future__ import annotations

import dataclasses
import weakref
from typing import Callable, Sequence

import torch.distributed as dist
from torch import Tensor
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from ..context._context import Context
from ..context._findings import Rule, is_personal
from ..model._objects import instances_of
from ..model._replica import checksum, digest, optimized
from ..model._sharded import local
from ..model._tensors import OwnModuleList, can_hash, checksum_on_device
from ._rules import is_audit_due


def _names_in_all_modules() -> dict[int, str]:
    """Return the longest name of each parameter, by id(). No parameter refers to its module."""
    names: dict[int, str] = {}
    for each in instances_of(Module):
        if "_modules" in vars(each) and not isinstance(each, (DDP, OwnModuleList)):
            for name, parameter in Module.named_parameters(each):
                names[id(parameter)] = max(name, names.get(id(parameter), ""), key=len)
    return names


def _learns(parameter: Tensor) -> bool:
    return parameter.grad is not None and local(parameter).numel() > 0


@dataclasses.dataclass
class _Escape:
    """The parameters that one optimizer updates outside the method."""

    latest_step: int = -1  # of the training
    steps: int = 0  # those of the training in which they were updated
    names: dict[int, str] | None = None  # of those that are not personal, by their index


class Coverage:
    """The rule in one session."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._escapes: dict[tuple[int, ...], _Escape] = {}  # by the id() of their parameters
        # Both hold the id() of orphans.
        self._first_checksums: dict[int, Tensor] = {}
        self._with_gradient: set[int] = set()

    def check_update(
        self, optimizer: Optimizer, is_covered: Callable[[Tensor], bool], step: int, cure: str
    ) -> None:
        """Call this after the optimizer's step()."""
        parameters = enumerate(optimized(optimizer))
        escaped = {index: p for index, p in parameters if not is_covered(p) and _learns(p)}
        if not escaped:
            return
        key = tuple(map(id, escaped.values()))
        if key not in self._escapes:
            self._escapes[key] = _Escape()
            weakref.finalize(next(iter(escaped.values())), self._escapes.pop, key, None)
        escape = self._escapes[key]
        if escape.latest_step == step:
            return
        escape.latest_step = step
        escape.steps += 1
        if escape.steps == 1 or not is_audit_due(escape.steps):
            return
        if escape.names is None:
            escape.names = self._undeclared(escaped)
        names = list(escape.names.values())
        text = (
            f"updated by {type(optimizer).__name__}, but not exchanged by the training method: "
            f"{cure}, or name it in --personal if each worker should keep its own"
        )

        def judge(differ: Sequence[bool]) -> None:
            if any(differ):
                self._context.findings.report(Rule.UNDER_METHOD, step, names, text)

        if self._context.settings.sites or not dist.is_initialized():  # There is no board.
            judge([True])
        elif names:
            own = checksum(*filter(can_hash, (escaped[index] for index in escape.names)))
            label = f"escaped/{digest(names)}/{step}"
            workers = self._context.world_size()
            self._context.board.compare(label, [own], workers, judge, is_last=False)

    def _undeclared(self, escaped: dict[int, Tensor]) -> dict[int, str]:
        known = _names_in_all_modules()
        ignored = self._context.claims.ignored_ids()
        candidates = {index: p for index, p in escaped.items() if id(p) not in ignored}
        names = {index: known.get(id(p), f"parameter {index}") for index, p in candidates.items()}
        return {index: name for index, name in names.items() if not is_personal(name)}

    def check_no_averaging(self, step: int) -> None:
        """DDP sets this attribute in each forward pass whose gradients it will average."""
        for model, claim in self._context.claims.by_model.items():
            if not claim.syncs_gradients and getattr(model, "require_forward_param_sync", False):
                self._context.findings.report(
                    Rule.UNDER_METHOD,
                    step,
                    [name for name, p in claim.module.named_parameters() if p.requires_grad],
                    f"{type(model).__name__} still averages the gradients outside {claim.spec}: "
                    "use torch's own DistributedDataParallel",
                )

    def learning_orphans(self, optimized_ids: set[int]) -> list[str]:
        """Return their names. The set has the id() of all optimizers' parameters."""
        names = []
        for claim in self._context.claims.every():
            for name, parameter in claim.module.named_parameters():
                is_averaged_by_ddp = id(parameter) in claim.parameters and parameter.requires_grad
                is_orphan = is_averaged_by_ddp and id(parameter) not in optimized_ids
                if is_orphan and self._has_learned(parameter):
                    names.append(name)
        return names

    def _has_learned(self, orphan: Tensor) -> bool:
        """Return whether the orphan has learned since the first call. This can wait for a GPU."""
        key = id(orphan)
        if key not in self._first_checksums:
            self._first_checksums[key] = checksum_on_device(orphan)
            orphan.register_hook(lambda _gradient: self._with_gradient.add(key))
        if key not in self._with_gradient:
            return False
        return bool(checksum_on_device(orphan) != self._first_checksums[key])
