"""Running calls, as torch.distributed sees them."""

import concurrent.futures
import contextlib
import threading
from datetime import timedelta
from typing import Any, Callable, List, Optional, Sequence, TypeVar

import torch
from torch import Tensor
from torch._C import _distributed_c10d as _c10d

import chorale

from ._memory import remove_leftovers

TORCH = tuple(map(int, torch.__version__.split(".")[:2]))

_Marked = TypeVar("_Marked")
_search = threading.local()  # `found` is a list while inner() runs.


def never_compiled(target: _Marked) -> _Marked:
    """Keep torch.compile from tracing a function, or a class's methods, and all that they call.

    torch.compiler.disable() does the same, but adds a frame to each call and takes seconds to import.
    """
    frames = getattr(getattr(torch._C, "_dynamo", None), "eval_frame", None)
    if frames is not None and hasattr(frames, "set_code_exec_strategy"):
        strategy = frames._FrameExecStrategy(frames._FrameAction.SKIP, frames._FrameAction.SKIP)
        for function in vars(target).values() if isinstance(target, type) else [target]:
            if hasattr(function, "__code__"):
                frames.set_code_exec_strategy(function.__code__, strategy)
    return target


def explained(error: chorale.Error, owner: Any) -> chorale.Error:
    """Clean up after a failed call, and return the error in torch's terms."""
    if isinstance(error, chorale.PeerLost):
        remove_leftovers(getattr(owner, "_pids", []))
    if isinstance(error, chorale.Timeout):
        return chorale.Timeout(
            f"{error} (torch's timeout argument sets the deadline)", error.status
        )
    return error


class _WorkType(type(_c10d.Work)):  # type: ignore[misc]
    def __instancecheck__(cls, work: Any) -> bool:
        return issubclass(type(inner(work) or work), cls)


@never_compiled
class Work(_c10d.Work, metaclass=_WorkType):
    """A running call. wait() raises chorale.Error; torch's futures turn that into a RuntimeError with the same text.

    >>> work = dist.all_reduce(torch.ones(2), async_op=True)
    >>> work.wait(), work.result()
    (True, [tensor([1., 1.])])
    """

    _others: Sequence[Any] = ()  # works that must finish too
    _future_fails = True  # If False, only wait() reports a failure.
    _after_wait: Optional[Callable[[], Any]] = None

    def __init__(
        self, call: Optional[concurrent.futures.Future], outputs: List[Tensor], owner: Any
    ) -> None:
        super().__init__()
        self._call, self._outputs, self._owner = (
            call,
            outputs,
            owner,
        )  # A blocking call has no future.

    def wait(self, timeout: Optional[timedelta] = None) -> bool:
        self._claim()
        try:
            if self._call is not None:
                self._call.result(timeout.total_seconds() if timeout else None)
        except chorale.Error as error:
            raise explained(error, self._owner) from None
        except concurrent.futures.TimeoutError:
            raise chorale.Timeout(
                f"wait: the call is still running after {timeout}: wait again", "timeout"
            ) from None
        for other in self._others:
            other.wait(timeout or timedelta(0))
        after, self._after_wait = self._after_wait, None
        if after:
            after()
        return True

    def is_completed(self) -> bool:
        return (self._call is None or self._call.done()) and all(
            other.is_completed() for other in self._others
        )

    def exception(self) -> Optional[BaseException]:
        return self._call.exception() if self._call is not None and self._call.done() else None

    def is_success(self) -> bool:
        return self.exception() is None

    def result(self) -> List[Tensor]:
        self.wait()
        return self._outputs

    def get_future(self) -> torch.futures.Future:
        found = getattr(_search, "found", None)
        if found is not None:
            found.append(self)
            return torch.futures.Future()
        self._claim()
        return self._future()

    def _future(self) -> torch.futures.Future:
        done = torch.futures.Future(
            devices=list({tensor.device for tensor in self._outputs if tensor.is_cuda})
        )
        # C++ reads set_exception() as a value. A future only fails if the callback that computes it raises.
        future = done.then(lambda _: self.result() if self._future_fails else self._outputs)
        if self._call is None:
            done.set_result(None)
        else:
            self._call.add_done_callback(lambda _: done.set_result(None))
        return future

    def _claim(self) -> None:
        getattr(self._owner, "_unclaimed", set()).discard(self)


@never_compiled
class GlooWork(Work):
    """A call of gloo, in a form that inner() finds."""

    def __init__(self, work: _c10d.Work) -> None:
        super().__init__(None, [], None)
        self._work = work

    def wait(self, timeout: Optional[timedelta] = None) -> bool:
        return self._work.wait(timeout or timedelta(0))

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
    """Return our work if torch has wrapped it in `work`. Every version of that wrapper forwards get_future()."""
    if (
        type(work) is not _c10d.Work
        or TORCH < (2, 7)
        or work._get_op_type() != int(_c10d.OpType.UNKNOWN)
    ):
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
    original = getattr(_c10d.Work, name)

    def method(self: _c10d.Work) -> Any:
        work = inner(self)
        return original(self) if work is None else getattr(work, name)()

    # pybind11 recognises a call of the base class by the frame's name. Without it, other subclasses would recurse.
    method.__code__ = method.__code__.replace(co_name=name)
    method.__name__, method.__doc__ = name, original.__doc__
    setattr(_c10d.Work, name, never_compiled(method))


def complete_wrapper() -> None:
    """Make torch's wrapper forward the methods that it drops. Call this once. Other backends' works do not change."""
    dropped = ["is_completed", "result", "source_rank", "_source_rank"] if TORCH < (2, 16) else []
    for name in ["exception", "is_success", *dropped]:
        _forward(name)
