"""Chooses the exception that caused a failed training, among those of all its workers.

A worker "leaves" when it closes or aborts its connections, or else when it ends. Its peers fail
only after that. So each worker dates its exception just before it leaves (see _watch.Groups), and
a cause is dated before its symptoms, however slowly the processes run.

Only the library's own errors are dated late: it tells the peers before Python sees them. Those
peers then raise PeerLost, which its type marks as a symptom.
"""

import enum
from typing import NamedTuple, Optional, Sequence

from .. import Error, PeerLost


class Kind(enum.Enum):
    """What the type of an exception says about its origin."""

    LOST_PEER = enum.auto()
    UNCLEAR = enum.auto()  # torch raises RuntimeError for a lost peer, and for a script's mistakes.
    OWN = enum.auto()


class WorkerError(NamedTuple):
    """The exception that ended a worker."""

    kind: Kind
    time: float  # of time.monotonic(), which all processes share
    status: Optional[str]  # that of a chorale.Error
    text: str


def kind_of(error: BaseException) -> Kind:
    if isinstance(error, (PeerLost, BrokenPipeError, ConnectionResetError)):
        return Kind.LOST_PEER
    if isinstance(error, RuntimeError) and not isinstance(error, Error):
        return Kind.UNCLEAR
    return Kind.OWN


def cause(errors: Sequence[WorkerError]) -> WorkerError:
    """Return the earliest error that is no symptom, or else the earliest of all.

    A worker that has lost a peer leaves too. So an unclear error after that one is a symptom.
    """
    by_time = sorted(errors, key=lambda error: error.time)
    earliest = by_time[0]
    if earliest.kind is not Kind.LOST_PEER:
        return earliest
    for error in by_time:
        if error.kind is Kind.OWN:
            return error
    return earliest
