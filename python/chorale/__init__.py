"""Collectives and gossip between processes, by any schedule that `chorale list` shows.

The calls accept any contiguous buffer, such as a bytearray, an array.array or a NumPy array. For PyTorch, see
chorale.torch. The examples show one worker; start more with `chorale run`, torchrun, mpirun or srun.

>>> import array, chorale
>>> with chorale.open() as group:
...     group.allreduce(array.array("f", [1, 2]), "ring")
array('f', [1.0, 2.0])
"""
import ctypes
import functools
import itertools
import mmap
import os
import struct
import tempfile
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Callable, Optional, Sequence

from ._active import log
from ._bindings import _exit, _library

__all__ = ["Error", "Group", "Mismatch", "PeerLost", "Timeout", "log", "open", "version"]

Buffer = Any  # collections.abc.Buffer needs Python 3.12.


class Error(RuntimeError):
    """A failed call. After the statuses "usage" and "refused" the group stays usable.

    >>> try:
    ...     group.allreduce(array.array("f", [1]), "rink")
    ... except chorale.Error as error:
    ...     error.status
    'usage'
    """

    def __init__(self, message: str, status: str = "usage") -> None:
        super().__init__(message)
        self.status = status


class PeerLost(Error):
    """A worker died or raised an exception, as in "rank 1 on node7: ValueError: bad label"."""


class Timeout(Error):
    """A worker hangs or is stopped, for example in a debugger."""


class Mismatch(Error):
    """The workers made different calls. For example, one closed the group while the others called allreduce."""


def _error(code: int, message: Optional[bytes] = None) -> Error:
    library = _library.load()
    text = (message or library.chorale_error()).decode(errors="replace")
    status = library.chorale_status_name(code).decode()
    return {"peer-lost": PeerLost, "timeout": Timeout, "mismatch": Mismatch}.get(status, Error)(text, status)


def _check(code: int) -> None:
    if code < 0:
        raise _error(code)


def _encode(text: Optional[str]) -> Optional[bytes]:
    if text is not None and not isinstance(text, str):
        raise Error(f"cannot use the argument: its type is {type(text).__name__}: pass a str")
    return text.encode(errors="replace") if text else None


def _op(name: str) -> int:
    if name not in _library.OPS:
        raise Error(f"op={name!r}: unknown operator: use {', '.join(_library.OPS)}")
    return _library.OPS[name]


def _bytes(buffer: Buffer, written: bool = True) -> ctypes.Array:
    """Return the buffer as a C array. The buffer cannot be freed or resized while that array exists."""
    view = memoryview(buffer)
    if not view.c_contiguous or (written and view.readonly):
        raise Error(f"cannot use the buffer: it is {'read-only' if view.c_contiguous else 'strided'}: pass a copy")
    kind = ctypes.c_char * view.nbytes
    return kind.from_buffer_copy(view) if view.readonly else kind.from_buffer(view)


def _elements(buffer: Buffer) -> tuple:
    """Return the buffer's element count and its chorale_dtype."""
    view = memoryview(buffer)
    integer = _library.I32 if view.itemsize == 4 else _library.I64
    dtypes = {"f": _library.F32, "d": _library.F64, "e": _library.F16, "i": integer, "l": integer, "q": integer}
    dtype = dtypes.get(view.format.lstrip("@=<"))
    if dtype is None:
        raise Error(f"cannot reduce the buffer: its format is {view.format!r}: use floats, int32 or int64")
    return view.nbytes // view.itemsize, dtype


_pending = {}  # Each non-blocking call has an entry, which keeps its buffers alive.
_numbers = itertools.count(1)


@_library.Done
def _complete(number: int, code: int, message: bytes) -> None:
    future, finish = _pending.pop(number)[:2]
    try:
        if code < 0:
            raise _error(code, message)
        result = finish()
    except Exception as error:
        future.set_exception(error)
    else:
        future.set_result(result)


def _delays_close(method: Callable) -> Callable:
    """Keep close() in another thread from freeing the C group while this method runs."""

    @functools.wraps(method)
    def guarded(self, *arguments, **named):
        thread = threading.get_ident()
        try:
            self._users.append(thread)
            return method(self, *arguments, **named)
        finally:
            self._users.remove(thread)
    return guarded


class Group:
    """The workers of a job, as returned by open(). All of them make the same calls in the same order.

    `spec` names a schedule and its options; None selects the default. A collective returns its output buffer.
    With wait=False it returns a concurrent.futures.Future of that buffer. Don't touch the buffers until it is done.

    >>> future = group.allreduce(array.array("i", [group.rank, group.size]), wait=False)
    >>> future.result()
    array('i', [0, 1])
    """

    def __init__(self, handle: ctypes.c_void_p) -> None:
        self._library, self._handles, self._mappings = _library.load(), [handle], {}
        self._users = []
        self.rank: int = self._library.chorale_rank(handle)
        self.size: int = self._library.chorale_size(handle)
        self.description: str = self._library.chorale_describe(handle).decode()
        self._closer = _exit.closer()
        self._closer.add(self)

    def __repr__(self) -> str:
        return f"<chorale.Group: rank {self.rank} of {self.size}, {self.description}>"

    def __enter__(self) -> "Group":
        return self

    def __exit__(self, kind: Any, error: Optional[BaseException], trace: Any) -> None:
        cause = _exit.describe(error)
        if cause:
            self.abort(cause)
        try:
            self.close()
        except Error:
            if not cause:
                raise

    def allreduce(self, buffer: Buffer, spec: Optional[str] = None, op: str = "sum", *, wait: bool = True) -> Any:
        """Reduce in place with "sum", "min", "max" or "avg".

        >>> group.allreduce(array.array("d", [0.5]), "rhd", op="avg")
        array('d', [0.5])
        """
        data = _bytes(buffer)
        return self._call("allreduce", (_encode(spec), data, data, *_elements(buffer), _op(op)), lambda: buffer, wait)

    def broadcast(self, buffer: Buffer, root: int = 0, spec: Optional[str] = None, *, wait: bool = True) -> Any:
        """Copy the root's buffer to all workers.

        >>> group.broadcast(bytearray(b"seed"), root=0)
        bytearray(b'seed')
        """
        data = _bytes(buffer, written=self.rank != root)
        return self._call("broadcast", (_encode(spec), data, len(data), root), lambda: buffer, wait)

    def allgather(self, input: Buffer, output: Buffer, spec: Optional[str] = None, *, wait: bool = True) -> Any:
        """Fill `output` with the inputs of all workers, in rank order.

        >>> group.allgather(b"ab", bytearray(2 * group.size))
        bytearray(b'ab')
        """
        source, target = _bytes(input, written=False), _bytes(output)
        self._check_blocks("allgather", len(target), len(source))
        return self._call("allgather", (_encode(spec), source, target, len(source)), lambda: output, wait)

    def reduce_scatter(self, input: Buffer, output: Buffer, spec: Optional[str] = None, op: str = "sum", *,
                       wait: bool = True) -> Any:
        """Reduce block r of all inputs into the output of rank r.

        >>> group.reduce_scatter(array.array("i", [7] * group.size), array.array("i", [0]))
        array('i', [7])
        """
        source, target = _bytes(input, written=False), _bytes(output)
        count, dtype = _elements(output)
        if _elements(input)[1] != dtype:
            raise Error("reduce_scatter: input and output have different types: convert one of them")
        self._check_blocks("reduce_scatter", len(source), len(target))
        arguments = (_encode(spec), source, target, count, dtype, _op(op))
        return self._call("reduce_scatter", arguments, lambda: output, wait)

    def mix(self, buffer: Buffer, step: int, graph: Optional[str] = None, *, wait: bool = True) -> Any:
        """Average in place with this step's neighbours in a gossip graph (default: one-peer-exponential).

        >>> group.mix(array.array("f", [3]), step=0, graph="ring")
        array('f', [3.0])
        """
        data = _bytes(buffer)
        return self._call("mix", (_encode(graph), step, data, data, *_elements(buffer)), lambda: buffer, wait)

    def barrier(self, *, wait: bool = True) -> Optional[Future]:
        """Wait for all workers.

        >>> group.barrier()
        """
        return self._call("barrier", (), lambda: None, wait)

    def alloc(self, count: int, format: str = "f") -> memoryview:
        """Return zeroed elements that workers of this host read without a copy. `format` is as in module struct.

        numpy.asarray() and torch.frombuffer() wrap the result. It stays valid after free() and close().

        >>> group.alloc(2, "d").tolist()
        [0.0, 0.0]
        """
        if count < 1:
            raise Error(f"alloc: the count is {count}: use at least 1")
        size = count * struct.calcsize(format)
        has_memfd = hasattr(os, "memfd_create")
        with os.fdopen(os.memfd_create("chorale")) if has_memfd else tempfile.TemporaryFile(dir="/dev/shm") as file:
            os.posix_fallocate(file.fileno(), 0, size)
            return self._map(file.fileno(), size).cast(format)

    @_delays_close
    def free(self, buffer: Buffer) -> None:
        """Stop sharing a buffer from alloc(). Its last reference then releases the memory.

        >>> group.free(group.alloc(1024))
        """
        address = ctypes.addressof(_bytes(buffer))
        if address not in self._mappings:
            raise Error("free: the group does not share this buffer: pass a result of alloc(), once")
        self._library.chorale_free(self._handle, address)
        del self._mappings[address]

    @_delays_close
    def abort(self, cause: str) -> None:
        """Make the calls of all workers raise PeerLost. An uncaught exception does this automatically.

        >>> group.abort("the loss is NaN")
        """
        for handle in self._handles:
            self._library.chorale_abort(handle, _encode(str(cause)) or b"aborted")

    @_delays_close
    def set_deadline(self, seconds: float) -> None:
        """Change the timeout of this worker's later calls. 0 restores the deadline of open().

        >>> group.set_deadline(3600)
        """
        _check(self._library.chorale_set_deadline(self._handle, seconds))

    def close(self) -> None:
        """Finish pending calls and wait for the other workers. The end of the process does this automatically.

        >>> group.close()
        """
        try:
            handle = self._handles.pop()  # This is atomic, so only one thread closes the handle.
        except IndexError:
            return
        # The deadline limits the other threads' calls. A forked child has none of those threads.
        while set(self._users) - {threading.get_ident()} and self._closer is _exit.closer():
            time.sleep(0.001)
        code = self._library.chorale_close(handle)
        if code == _library.USAGE:  # A callback cannot close its group, which stays open.
            self._handles.append(handle)
        else:
            self._closer.groups.remove(self)
            self._mappings.clear()
        _check(code)

    # chorale.torch uses the following, too.

    @property
    def _handle(self) -> ctypes.c_void_p:
        if not self._handles:
            raise Error("cannot use the group: it is closed: open a new one")
        return self._handles[0]

    def _check_blocks(self, name: str, whole: int, block: int) -> None:
        if whole != self.size * block:
            raise Error(f"{name}: {whole} bytes are not {self.size} blocks of {block}: pass one block per worker")

    @_delays_close
    def _map(self, descriptor: int, size: int) -> memoryview:
        mapping = mmap.mmap(descriptor, size)
        data = _bytes(mapping)
        code = self._library.chorale_adopt(self._handle, data, size, descriptor)
        if code != _library.UNAVAILABLE:  # Collectives accept the memory even if it cannot be shared.
            _check(code)
        self._mappings[ctypes.addressof(data)] = data
        return memoryview(mapping)

    @_delays_close
    def _call(self, name: str, arguments: tuple, finish: Callable[[], Any], wait: bool) -> Any:
        """Run a collective of the library. `finish` computes the result once the collective is complete."""
        function = getattr(self._library, "chorale_" + name)
        if wait:
            _check(function(self._handle, *arguments, None))
            return finish()
        handle, work, future, number = self._handle, ctypes.c_void_p(), Future(), next(_numbers)
        future.set_running_or_notify_cancel()
        _pending[number] = future, finish, arguments
        code = function(handle, *arguments, work)
        if code >= 0:
            self._library.chorale_forget(work, _complete, number)
            return future
        error = _error(code)
        del _pending[number]
        if error.status in ("usage", "refused"):
            raise error
        future.set_exception(error)
        return future


class _Folder:
    """A store for the workers of one host."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    def set(self, key: str, text: str) -> None:
        Path(f"{self._prefix}{key}.new").write_text(text)
        os.rename(f"{self._prefix}{key}.new", self._prefix + key)

    def get(self, key: str, seconds: float) -> str:
        path, began = Path(self._prefix + key), time.monotonic()
        while not path.exists() and time.monotonic() < began + seconds:
            time.sleep(min(0.1, 0.002 + (time.monotonic() - began) / 10))
        return path.read_text()


def _wrap_store(store: Any, rank: int, size: int, errors: list) -> _library.Store:
    """Exceptions cannot cross the C library, so the callbacks append them to `errors`."""

    def guard(function):
        def callback(_, key, *arguments):
            try:
                function(key.decode(), *arguments)
                return 0
            except BaseException as error:
                errors.append(error)
                return 1
        return callback

    def put(key, value):
        store.set(key, value.decode())

    def get(key, seconds, value, room):
        (ctypes.c_char * room).from_address(value).raw = store.get(key, seconds).encode() + b"\0"

    return _library.Store(None, rank, size, _library.Set(guard(put)), _library.Get(guard(get)))


def open(store: Any = None, rank: Optional[int] = None, size: Optional[int] = None, *, transport: Optional[str] = None,
         interface: Optional[str] = None, deadline: float = 0, wire: Optional[str] = None,
         job_ranks: Optional[Sequence[int]] = None) -> Group:
    """Wait for all workers and return their group. Without a launcher or a store, the group has one worker.

    store      replaces the launcher; has set(key, text) and get(key, seconds), which waits for the key
    transport  "shm", "tcp", or a libfabric provider such as "verbs"; "shm+verbs" adds shared memory within hosts;
               default: shm within hosts, and between them the best provider that works
    interface  network interfaces or adapters, such as "eth0" or "mlx5_0,mlx5_1"
    deadline   timeout in seconds without progress; default: CHORALE_DEADLINE, or else 30
    wire       compression of sums and means of float32, float16 and bfloat16, such as "bf16"
    job_ranks  with a store, for a part of a larger job: each member's rank in that job, by which errors then name it;
               Group.rank and arguments such as `root` keep the group's numbering

    >>> with chorale.open(deadline=600, wire="bf16") as group:
    ...     group.rank, group.size
    (0, 1)
    """
    if not (store is None) == (rank is None) == (size is None):
        raise Error("open: store, rank and size are incomplete: pass all three or none")
    errors, handle = [], ctypes.c_void_p()
    options = _library.Options(ctypes.sizeof(_library.Options), None, _encode(transport), _encode(interface), deadline,
                               _encode(wire))
    if store is not None:
        options.store = ctypes.pointer(_wrap_store(store, rank, size, errors))
    if job_ranks is not None:
        if store is not None and len(job_ranks) != size:
            raise Error(f"open: job_ranks has {len(job_ranks)} ranks for {size} workers: list one for each")
        options.job_ranks = (ctypes.c_int * len(job_ranks))(*job_ranks)
    code = _library.load().chorale_open(options, handle)
    if code < 0:
        cause = errors[0] if errors else None
        if isinstance(cause, (KeyboardInterrupt, SystemExit)):
            raise cause
        raise _error(code) from cause
    return Group(handle)


def version() -> str:
    """Return the version of the loaded library.

    >>> major, minor, patch = chorale.version().split(".")
    """
    return _library.load().chorale_version().decode()
