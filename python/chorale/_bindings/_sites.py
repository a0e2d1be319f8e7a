"""This process's part in a job of sites. See chorale_site in chorale.h.

The model is passed as the address of its float32 values in host memory. Only one thread at a time
may use a site.
"""

from __future__ import annotations

import ctypes
import functools
from ctypes import POINTER, c_char_p, c_double, c_int, c_size_t, c_uint64, c_void_p

import chorale

from . import _library

NOTE_BYTES = 48
_AGAIN = 1


class Options(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("method", c_char_p),
        ("wire", c_char_p),
        ("seed", c_uint64),
        ("count", c_size_t),
        ("statistics", c_size_t),
        ("model_id", c_uint64),
        ("steps", c_uint64),
        ("sites", c_int),
        ("primary", c_int),
        ("token", c_char_p),
        ("site", c_int),
        ("listen", c_char_p),
        ("peers", c_char_p),
        ("start", c_void_p),
        ("start_step", c_uint64),
        ("start_note", c_char_p),
        ("deadline", c_double),
        ("patience", c_double),
        ("start_job", c_uint64),
        ("start_rounds", c_uint64),
        ("start_state", c_void_p),
        ("start_state_count", c_size_t),
        ("wait_patience", c_double),
        ("update_limit", c_double),
    ]


class Round(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("step", c_uint64),
        ("steps", c_uint64),
        ("living", c_uint64),
        ("donor", c_int),
        ("bytes_sent", c_uint64),
        ("job", c_uint64),
        ("rounds", c_uint64),
        ("discarded", c_uint64),
        ("warning", c_char_p),
    ]

    def warnings(self) -> list[str]:
        """Call this before the site's next call."""
        return bytes(self.warning or b"").decode(errors="replace").splitlines()

    def living_sites(self) -> list[int]:
        return [site for site in range(self.living.bit_length()) if self.living >> site & 1]


@functools.lru_cache(maxsize=None)
def _declared() -> ctypes.CDLL:
    library = _library.load()
    library.chorale_site_open.argtypes = [POINTER(Options), POINTER(c_void_p)]
    library.chorale_site_next.argtypes = [c_void_p, c_void_p, c_char_p, c_double, POINTER(Round)]
    library.chorale_site_note.argtypes = [c_void_p, c_int, c_char_p]
    library.chorale_site_state.argtypes = [c_void_p, c_void_p, POINTER(c_size_t)]
    for function in library.chorale_site_beat, library.chorale_site_close:
        function.argtypes = [c_void_p]
        function.restype = None
    return library


def seconds(option: str, text: str) -> float:
    """Read a time such as 10min."""
    value = c_double()
    library = _library.load()
    if library.chorale_parse(text.encode(), _library.SECONDS, value) < 0:
        raise chorale.Error(f"{option}: {library.chorale_error().decode(errors='replace')}")
    return value.value


def _padded(note: bytes) -> bytes:
    return note.ljust(NOTE_BYTES, b"\0")


class Handle:
    """An open site. The keywords are the fields of chorale_site_options."""

    def __init__(self, start_note: bytes, **fields: str | float | None) -> None:
        options = Options(ctypes.sizeof(Options), start_note=_padded(start_note))
        for name, value in fields.items():
            setattr(options, name, value.encode() if isinstance(value, str) else value)
        self._site = c_void_p()
        self.waits_for = ""  # a sentence about the latest call of next() that returned None
        chorale._check(_declared().chorale_site_open(options, self._site))

    def next(self, model: int, note: bytes, wait_s: float) -> Round | None:
        """Hand the model in, and return the next round, or None if that has not begun in time."""
        library = _declared()
        round_ = Round(ctypes.sizeof(Round))
        status = library.chorale_site_next(self._site, model, _padded(note), wait_s, round_)
        if status == _AGAIN:
            self.waits_for = library.chorale_error().decode(errors="replace")
            return None
        chorale._check(status)
        return round_

    def beat(self) -> None:
        _declared().chorale_site_beat(self._site)

    def note(self, number: int) -> bytes | None:
        note = ctypes.create_string_buffer(NOTE_BYTES)
        status = _declared().chorale_site_note(self._site, number, note)
        if status == _AGAIN:
            return None
        chorale._check(status)
        return note.raw

    def is_open(self) -> bool:
        return bool(self._site)

    def state_count(self) -> int:
        count = c_size_t()
        chorale._check(_declared().chorale_site_state(self._site, None, count))
        return count.value

    def copy_state(self, address: int, count: int) -> None:
        chorale._check(_declared().chorale_site_state(self._site, address, c_size_t(count)))

    def close(self) -> None:
        """Further calls do nothing."""
        _declared().chorale_site_close(self._site)
        self._site = c_void_p()
