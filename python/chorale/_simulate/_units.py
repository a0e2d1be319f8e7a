"""The types of the options --pass, --memory and --ready, for argparse.

libchorale parses the units, because this package can be installed without the program.
"""

import argparse
import ctypes
from typing import List

import chorale

from .._bindings import _library


def _positive(text: str, unit: int, expected: str) -> float:
    value = ctypes.c_double()
    code = _library.load().chorale_parse(text.encode(errors="replace"), unit, value)
    if code == _library.USAGE:  # The text is ambiguous, and the library names both meanings.
        raise argparse.ArgumentTypeError(str(chorale._error(code)))
    if code < 0 or value.value == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not {expected}")
    return value.value


def seconds(text: str) -> float:
    return _positive(text, _library.SECONDS, "a positive time such as 15ms")


def size(text: str) -> int:
    """Return bytes. Unlike the program's options, this one rounds any fraction, and 1.5 is 2."""
    return round(_positive(text, _library.BYTES, "a size such as 8GiB"))


def rising_shares(text: str) -> List[float]:
    problem = f"{text!r} is not an ascending list of fractions such as 0.5,0.8,1"
    try:
        shares = [float(word) for word in text.split(",")]
    except ValueError:
        raise argparse.ArgumentTypeError(problem) from None
    in_range = all(0 <= share <= 1 for share in shares)
    if not in_range or shares != sorted(shares):
        raise argparse.ArgumentTypeError(problem)
    return shares
