"""Declares chorale_method_*() for ctypes. chorale.h explains the fields and the order of turns."""
import ctypes
import functools
import itertools
import types
from ctypes import POINTER, c_char_p, c_double, c_float, c_int, c_size_t, c_uint, c_uint64, c_void_p
from typing import Any, Iterator, List, Optional, Sequence, Tuple

import chorale
from . import _library

PASS, UPDATE, JOIN, STEP_END, OVER, ACTS = range(6)
PARAMETERS, GRADIENT, MOMENTUM, SQUARES, OWN = range(5)
ACT_UPDATE, ACT_COMBINE, ACT_EXCHANGE = range(1, 4)
BY_LIBRARY, BY_ALLREDUCE, BY_MESSAGES = range(3)
STATE_VECTORS = 64
_AGAIN = 1


def _named(kind: Any, names: str) -> list:
    return [(name, kind) for name in names.split()]


class Options(ctypes.Structure):
    _fields_ = [("size", c_size_t), *_named(c_char_p, "method wire"), ("tensor_sizes", POINTER(c_size_t)),
                ("tensors", c_size_t), ("start", c_void_p), *_named(c_uint64, "seed steps"), ("workers", c_int),
                ("platform", c_char_p), ("pass_seconds", c_double), *_named(c_char_p, "inject meetings"),
                *_named(ctypes.c_int64, "reduces_on_gpu can_predict")]


class Facts(ctypes.Structure):
    _fields_ = [*_named(c_char_p, "method wire platform meetings"), *_named(c_size_t, "count state_bytes"),
                *_named(c_uint64, "steps schedules"),
                *_named(c_int, "workers asynchronous exact replicated uses_momentum uses_squares needs_sgd"),
                *_named(c_int, "keeps_vectors node_workers"), ("allreduce", c_char_p),
                *_named(c_uint, "saved_vectors model_vectors scratch_vectors"), *_named(c_int, "shared_vector push_sum"),
                ("platform_note", c_char_p), ("fragments", c_size_t), ("fragment_start", POINTER(c_size_t)),
                ("measured_sums", c_int), ("sites", c_uint64), ("pass_vector", c_int)]


class Turn(ctypes.Structure):
    _fields_ = [("size", c_size_t), *_named(c_int, "kind rank for_all donor"), *_named(c_uint64, "step number"),
                ("rate", c_double), *_named(c_void_p, "parameters gradient momentum squares")]


class Call(ctypes.Structure):
    _fields_ = [("step", c_uint64), ("at", c_double), ("collective", c_int), ("spec", c_char_p), ("dtype", c_int),
                ("count", c_size_t), ("turn", c_uint64), *_named(c_int, "compressed workers spacing")]


EVENT_CALL, EVENT_START, EVENT_WAIT, EVENT_COMPUTE = range(4)


class Event(ctypes.Structure):
    _fields_ = [("kind", c_int), ("call", Call), ("start", c_size_t), ("seconds", c_double)]


class Act(ctypes.Structure):
    _fields_ = [*_named(c_int, "kind vector"), ("name", c_char_p), ("terms", c_int), ("term", c_int * 4),
                ("factor", c_float * 4), *_named(c_size_t, "offset count"), *_named(c_int, "sent carrier averages early")]

    @property
    def reads(self) -> List[int]:
        return self.term[:self.terms]


_FUNCTIONS = {  # The result comes first, then the arguments.
    "method_name": (c_char_p, c_size_t),
    "platform_name": (c_char_p, c_size_t),
    "method_open": (c_int, c_void_p, POINTER(Options), POINTER(c_void_p)),
    "method_open_acts": (c_int, c_void_p, POINTER(Options), POINTER(c_void_p)),
    "method_acts": (c_int, c_void_p, POINTER(POINTER(Act)), POINTER(c_size_t)),
    "method_exchange": (c_int, c_void_p, c_size_t, c_void_p, c_void_p, POINTER(c_void_p)),
    "method_preview": (c_int, c_void_p, c_size_t, POINTER(POINTER(Act)), POINTER(c_size_t), POINTER(c_int)),
    "method_slice": (c_int, c_void_p, c_int, c_int),
    "method_program": (c_int, c_void_p, c_size_t, c_size_t, c_void_p),
    "program_create": (c_int, c_void_p, c_int, c_char_p, c_uint64, c_size_t, c_int, c_int, c_size_t, c_void_p),
    "program_release": (None, c_void_p),
    "method_is_alive": (c_int, c_void_p, c_int),
    "wait": (c_int, c_void_p, c_double),
    "method_close": (None, c_void_p),
    "method_describe": (POINTER(Facts), c_void_p),
    "method_stability": (c_int, c_void_p, c_double, c_double, c_int, POINTER(c_char_p)),
    "method_next": (c_int, c_void_p, c_double, POINTER(Turn)),
    "method_finish": (c_int, c_void_p),
    "method_parameters": (c_void_p, c_void_p, c_int),
    "method_average": (c_int, c_void_p, c_void_p),
    "method_save": (c_int, c_void_p, c_int, c_void_p),
    "method_load": (c_int, c_void_p, c_int, c_void_p, c_size_t),
    "method_load_copy": (c_int, c_void_p, c_int, c_void_p, c_size_t),
    "method_times_with_events": (c_int, c_void_p, c_int, POINTER(Event), c_size_t, POINTER(c_double), POINTER(c_double)),
    "place": (c_int, c_void_p, c_int),
}


@functools.lru_cache(maxsize=None)
def _function(name: str) -> Any:
    function = getattr(_library.load(), "chorale_" + name)
    function.restype, *function.argtypes = _FUNCTIONS[name]
    return function


def names(kind: str) -> List[str]:
    """List the catalogue's entries of the kind "method" or "platform"."""
    return [name.decode() for name in itertools.takewhile(bool, map(_function(f"{kind}_name"), itertools.count()))]


def place(group: chorale.Group, node_workers: int) -> None:
    chorale._check(_function("place")(group._handle, node_workers))


class Loop:
    """An open chorale_method. `options` are fields of chorale_method_options. Vectors are passed as addresses."""

    def __init__(self, group: Optional[chorale.Group], sizes: Sequence[int], seed: int = 1, lists_acts: bool = False,
                 **options: Any) -> None:
        given = {key: value.encode() if isinstance(value, str) else value for key, value in options.items() if value}
        request = Options(ctypes.sizeof(Options), tensor_sizes=(c_size_t * len(sizes))(*sizes), tensors=len(sizes),
                          seed=seed, **given)
        self._handle, self._works = c_void_p(), {}
        opens = _function("method_open_acts" if lists_acts else "method_open")
        chorale._check(opens(group and group._handle, request, self._handle))
        self._read_facts()

    def _read_facts(self) -> None:
        facts, self.facts = self._call("describe").contents, types.SimpleNamespace()
        for name, kind in Facts._fields_:
            setattr(self.facts, name, getattr(facts, name).decode() if kind is c_char_p else getattr(facts, name))
        self.facts.fragment_start = facts.fragment_start[:facts.fragments]

    def __enter__(self) -> "Loop":
        return self

    def __exit__(self, *_: Any) -> None:
        self.close()

    def close(self) -> None:
        handle, self._handle = self._handle, None
        for work in self._works:  # The group keeps the cause if an exchange fails here.
            _function("wait")(work, 0)
        self._works.clear()
        _function("method_close")(handle)

    def instability(self, rate: float, momentum: float, nesterov: bool = False) -> str:
        """Return a warning if the method makes SGD unstable with these settings, or else ""."""
        warning = c_char_p()
        chorale._check(self._call("stability", rate, momentum, nesterov, warning))
        return (warning.value or b"").decode()

    def next(self, rate: float = 0) -> Turn:
        turn = Turn(ctypes.sizeof(Turn))
        chorale._check(self._call("next", rate, turn))
        return turn

    def acts(self) -> List[Act]:
        first, count = POINTER(Act)(), c_size_t()
        chorale._check(self._call("acts", first, count))
        return [Act.from_buffer_copy(act) for act in first[:count.value]]

    def previews(self) -> Iterator[Tuple[List[Act], bool]]:
        """Yield the acts of each kind of step, and whether they are final acts. Call acts() again afterwards."""
        first, count, final = POINTER(Act)(), c_size_t(), c_int()
        for kind in itertools.count():
            code = self._call("preview", kind, first, count, final)
            chorale._check(code)
            if code == _AGAIN:
                return
            yield [Act.from_buffer_copy(act) for act in first[:count.value]], bool(final.value)

    def slice(self, index: int, slices: int) -> None:
        chorale._check(self._call("slice", index, slices))

    def exchange(self, index: int, vector: Any, sent: Any) -> Optional[int]:
        """Start an exchange of tensors, which stay alive until the result has gone to wait()."""
        work = c_void_p()
        chorale._check(self._call("exchange", index, vector.data_ptr(), None if sent is None else sent.data_ptr(), work))
        if work.value:
            self._works[work.value] = vector, sent
        return work.value

    def wait(self, work: Optional[int]) -> None:
        tensors = self._works.pop(work, None)
        if tensors:
            chorale._check(_function("wait")(work, 0))

    def is_alive(self, rank: int) -> bool:
        return bool(self._call("is_alive", rank))

    def finish(self) -> None:
        chorale._check(self._call("finish"))

    def parameters(self, rank: int) -> int:
        """A dead worker's address is 0."""
        return self._call("parameters", rank) or 0

    def average(self, address: int) -> None:
        chorale._check(self._call("average", address))

    def save(self, rank: int, address: int) -> None:
        chorale._check(self._call("save", rank, address))

    def load(self, rank: int, address: int, size: int, copy: bool = False) -> None:
        chorale._check(self._call("load_copy" if copy else "load", rank, address, size))
        self._read_facts()  # A state of an earlier release can select that release's algorithm.

    def times(self, events: Sequence[Event] = (), shards: int = 1) -> Tuple[List[float], List[float]]:
        seconds, sent = ((c_double * (self.facts.steps + 1))() for _ in range(2))
        chorale._check(self._call("times_with_events", shards, (Event * len(events))(*events), len(events), seconds, sent))
        return list(seconds), list(sent)

    def _call(self, name: str, *arguments: Any) -> Any:
        if self._handle is None:
            raise chorale.Error("cannot use the method: its run has ended: create a new one")
        return _function("method_" + name)(self._handle, *arguments)
