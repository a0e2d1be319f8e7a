"""Running calls, as torch.distributed sees them.

From torch 2.7 on, torch can wrap a Python work in a C++ object before the script gets it. That
wrapper forwards only some methods. inner() finds our work in it, and complete_wrapper() patches
torch's class Work so that it forwards the others too.
"""

import concurrent.futures
import contextlib
import threading
from datetime import timedelta
from typing import Any, Callable, List, Optional, Protocol, Sequence, Set, TypeVar

import torch
from torch import Tensor
from torch._C import _distributed_c10d as _c10d

import chorale

from .. import _patches
from ._memory import remove_leftovers

TORCH = _patches.torch_version()

_NO_TIMEOUT = timedelta(0)  # as torch's works understand it
_Marked = TypeVar("_Marked")

# While inner() runs, `found` is a list to which get_future() only appends its work.
_search = threading.local()


def never_compiled(target: _Marked) -> _Marked:
    """Keep torch.compile from tracing a function, or a class's methods, and all that they call.

    torch.compiler.disable() does the same, but adds a frame to each call and is slow to import.
    """
    dynamo = getattr(torch._C, "_dynamo", None)
    frames = getattr(dynamo, "eval_frame", None)
    if frames is None or not hasattr(frames, "set_code_exec_strategy"):
        return target
    skip = frames._FrameAction.SKIP
    strategy = frames._FrameExecStrategy(skip, skip)  # for the frame itself, and for its callees
    members = vars(target).values() if isinstance(target, type) else [target]
    for member in members:
        if hasattr(member, "__code__"):
            frames.set_code_exec_strategy(member.__code__, strategy)
    return target


class _Owner(Protocol):
    """The attributes of _calls.Calls that its works use."""

    _pids: List[int]
    _unclaimed: Set["Work"]


def explained(error: chorale.Error, owner: Optional[_Owner]) -> chorale.Error:
    """Clean up after a failed call, and return the error in torch's terms."""
    if isinstance(error, chorale.PeerLost) and owner is not None:
        remove_leftovers(owner._pids)
    if isinstance(error, chorale.Timeout):
        message = f"{error} (torch's timeout argument sets the deadline)"
        return chorale.Timeout(message, error.status)
    return error


class _WorkType(type(_c10d.Work)):  # type: ignore[misc]
    """Lets isinstance(work, Work) see through torch's wrapper."""

    def __instancecheck__(cls, work: Any) -> bool:
        unwrapped = inner(work) or work
        return issubclass(type(unwrapped), cls)


@never_compiled
class Work(_c10d.Work, metaclass=_WorkType):
    """The handle that a collective of the backend "chorale" returns with async_op=True.

    >>> work = dist.all_reduce(torch.ones(2), async_op=True)
    >>> work.wait(), work.result()
    (True, [tensor([1., 1.])])
    """

    # The creator of a work may set these. They are class attributes, so most calls pay nothing.
    _others: Sequence[Any] = ()  # works that must finish too
    _future_fails = True  # If False, only wait() reports a failure.
    _after_wait: Optional[Callable[[], Any]] = None  # The first successful wait() calls this.

    def __init__(
        self,
        call: Optional[concurrent.futures.Future],
        outputs: List[Tensor],
        owner: Optional[_Owner],
    ) -> None:
        super().__init__()
        self._call = call  # None if the library has no call left to finish
        self._outputs = outputs
        self._owner = owner  # None in a GlooWork

    def wait(self, timeout: Optional[timedelta] = None) -> bool:
        """Wait for the collective and return True, or raise chorale.Error if it failed.

        If the collective is still running after `timeout`, wait() raises chorale.Timeout, and you
        can wait again.
        """
        self._claim()
        try:
            if self._call is not None:
                self._call.result(timeout.total_seconds() if timeout else None)
        except chorale.Error as error:
            raise explained(error, self._owner) from None
        except concurrent.futures.TimeoutError:
            message = f"wait: the call is still running after {timeout}: wait again"
            raise chorale.Timeout(message, "timeout") from None
        for other in self._others:
            other.wait(timeout or _NO_TIMEOUT)
        after_wait = self._after_wait
        if after_wait:
            self._after_wait = None  # It may wait for this work again.
            after_wait()
        return True

    def is_completed(self) -> bool:
        """Return whether the collective has ended, successfully or not, without waiting."""
        if self._call is not None and not self._call.done():
            return False
        return all(other.is_completed() for other in self._others)

    def exception(self) -> Optional[BaseException]:
        """Return the collective's error, or None if it has succeeded or is still running."""
        if self._call is None or not self._call.done():
            return None
        return self._call.exception()

    def is_success(self) -> bool:
        """Return False if the collective has failed, and otherwise True, without waiting."""
        return self.exception() is None

    def result(self) -> List[Tensor]:
        """Wait for the collective, and return its output tensors."""
        self.wait()
        return self._outputs

    def get_future(self) -> torch.futures.Future:
        """Return a future of the collective's output tensors.

        If the collective fails, torch's future raises a RuntimeError with the text of the
        chorale.Error.
        """
        found = getattr(_search, "found", None)
        if found is not None:  # The caller is inner(), which ignores the future.
            found.append(self)
            return torch.futures.Future()
        self._claim()
        return self._future()

    def _future(self) -> torch.futures.Future:
        """C++ reads set_exception() as a value. A future fails only if its callback raises."""

        def outputs(_: torch.futures.Future) -> List[Tensor]:
            return self.result() if self._future_fails else self._outputs

        gpus = {tensor.device for tensor in self._outputs if tensor.is_cuda}
        done = torch.futures.Future(devices=list(gpus))
        future = done.then(outputs)
        if self._call is None:
            done.set_result(None)
        else:
            self._call.add_done_callback(lambda _: done.set_result(None))
        return future

    def _claim(self) -> None:
        """The caller has reached this work, so its owner need not keep it alive any longer."""
        if self._owner is not None:
            self._owner._unclaimed.discard(self)


@never_compiled
class GlooWork(Work):
    """A call of gloo, in a form that inner() finds."""

    def __init__(self, work: _c10d.Work) -> None:
        super().__init__(None, [], None)
        self._work = work

    def wait(self, timeout: Optional[timedelta] = None) -> bool:
        return self._work.wait(timeout or _NO_TIMEOUT)

    def is_completed(self) -> bool:
        return self._work.is_completed()

    def exception(self) -> Optional[BaseException]:
        return self._work.exception()

    def is_success(self) -> bool:
        return self._work.is_success()

    def result(self) -> List[Tensor]:
        return self._work.result()

    def source_rank(self) -> int:
        return self._work._source_rank()

    _source_rank = source_rank

    def _future(self) -> torch.futures.Future:
        return self._work.get_future()


@never_compiled
def inner(work: Any) -> Optional[Work]:
    """Return our work if torch has wrapped it in `work`, and otherwise None.

    The wrapper does not expose its content. But every version of it forwards get_future(), so our
    work can reveal itself in that method.
    """
    if TORCH < (2, 7) or type(work) is not _c10d.Work:
        return None
    if work._get_op_type() != int(_c10d.OpType.UNKNOWN):  # The wrapper has no type of operation.
        return None
    found: List[Work] = []
    _search.found = found
    try:
        with contextlib.suppress(RuntimeError):  # Another backend's work may have no future.
            work.get_future()
    finally:
        _search.found = None
    return found[0] if found else None


def _forward(name: str) -> None:
    """Replace a method of torch's Work by one that asks our work, if the object wraps one."""
    original = getattr(_c10d.Work, name)

    def method(self: _c10d.Work) -> Any:
        work = inner(self)
        if work is None:
            return original(self)
        return getattr(work, name)()

    # pybind11 recognises a call of the base class by the frame's name. With another name, other
    # Python subclasses of Work would recurse.
    method.__code__ = method.__code__.replace(co_name=name)
    method.__name__ = name
    method.__doc__ = original.__doc__
    _patches.replace(f"Work.{name}", never_compiled(method))


def complete_wrapper() -> None:
    """Make torch's wrapper forward the methods that it drops.

    Call this once. The works of other backends do not change.
    """
    dropped = ["exception", "is_success"]
    if TORCH < (2, 16):
        dropped += ["is_completed", "result", "source_rank", "_source_rank"]
    for name in dropped:
        _forward(name)
