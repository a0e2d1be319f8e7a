"""Finds libchorale and declares chorale.h for ctypes."""
import ctypes
import functools
import os
from ctypes import POINTER, c_char_p, c_double, c_int, c_size_t, c_uint64, c_void_p

from .._places import INSTALLED, PACKAGE, ROOT

SONAME = "libchorale.so.0"
F32, F64, I32, I64, F16, BF16 = range(6)
OPS = {"sum": 0, "min": 1, "max": 2, "avg": 3}
ALLREDUCE = 0
SECONDS, BYTES, NUMBER = range(3)
USAGE, UNAVAILABLE = -1, -9

Done = ctypes.CFUNCTYPE(None, c_void_p, c_int, c_char_p)
Set = ctypes.CFUNCTYPE(c_int, c_void_p, c_char_p, c_char_p)
Get = ctypes.CFUNCTYPE(c_int, c_void_p, c_char_p, c_double, c_void_p, c_size_t)


class Store(ctypes.Structure):
    _fields_ = [("context", c_void_p), ("rank", c_int), ("size", c_int), ("set", Set), ("get", Get)]


class Options(ctypes.Structure):
    _fields_ = [("size", c_size_t), ("store", POINTER(Store)), ("transport", c_char_p), ("interface", c_char_p),
                ("deadline", c_double), ("wire", c_char_p), ("job_ranks", POINTER(c_int))]


_OUT = POINTER(c_void_p)
_FUNCTIONS = {  # The result comes first, then the arguments.
    "version": (c_char_p,),
    "error": (c_char_p,),
    "status_name": (c_char_p, c_int),
    "parse": (c_int, c_char_p, c_int, POINTER(c_double)),
    "open": (c_int, POINTER(Options), _OUT),
    "close": (c_int, c_void_p),
    "abort": (None, c_void_p, c_char_p),
    "set_deadline": (c_int, c_void_p, c_double),
    "rank": (c_int, c_void_p),
    "size": (c_int, c_void_p),
    "describe": (c_char_p, c_void_p),
    "allreduce": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_int, c_int, _OUT),
    "allreduce_uncompressed": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_int, c_int, _OUT),
    "allreduce_with_residual": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_int, c_int, c_void_p,
                                ctypes.c_uint32, _OUT),
    "allreduce_on_gpu": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_int, c_int, c_void_p, _OUT),
    "use_gpu": (c_int, c_void_p, c_int),
    "broadcast": (c_int, c_void_p, c_char_p, c_void_p, c_size_t, c_int, _OUT),
    "allgather": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, _OUT),
    "reduce_scatter": (c_int, c_void_p, c_char_p, c_void_p, c_void_p, c_size_t, c_int, c_int, _OUT),
    "mix": (c_int, c_void_p, c_char_p, c_uint64, c_void_p, c_void_p, c_size_t, c_int, _OUT),
    "barrier": (c_int, c_void_p, _OUT),
    "check": (c_int, c_void_p, c_int, c_char_p),
    "forget": (None, c_void_p, Done, c_void_p),
    "adopt": (c_int, c_void_p, c_void_p, c_size_t, c_int),
    "free": (None, c_void_p, c_void_p),
}


def find() -> str:
    """Look in CHORALE_LIBRARY, the package, the checkout's build and the prefix. The dynamic linker comes last."""
    folders = [PACKAGE] if INSTALLED else [PACKAGE, ROOT / "build/release"]
    for lib in [parent for parent in PACKAGE.parents if parent.name in ("lib", "lib64")][:1]:
        folders += [lib, lib.with_name("lib64"), lib / f"{os.uname().machine}-linux-gnu"]
    found = (str(folder / SONAME) for folder in folders if (folder / SONAME).exists())
    return os.environ.get("CHORALE_LIBRARY") or next(found, SONAME)


@functools.lru_cache(maxsize=None)
def load() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(find())
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(library, "chorale_" + name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError) as error:
        raise OSError(f"cannot load libchorale: {error}: run experiments/setup.sh, or set CHORALE_LIBRARY") from None
    return library
