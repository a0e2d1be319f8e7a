"""Reads the values of the sweep's options. Each reader raises ValueError with the fix."""

from __future__ import annotations

import math
import os
import re

from chorale import _places
from chorale._common.emulated import BITS_PER_GIGABYTE, Link, link_name
from chorale.lab.options import COUNTS, choice, plain

from .modes import BY_NAME, NO_LINK

# The checkout, or PREFIX/share/chorale.
ROOT = str(_places.EXPERIMENTS if _places.INSTALLED else _places.ROOT)
MOST_WORKERS = 16384
MOST_CONNECTIONS = 16
SLOWEST_LINK = 1e6  # bit/s
FASTEST_LINK = 1e12
BETWEEN_HOSTS = re.compile(r"(?<![\d.][eE])\+")  # 1e+9bit/s is one rate.
RATE_RANGE = re.compile(
    r"(?P<first>\d[^:]*?)\s*\.\.\s*(?P<last>\d[^:]*)(?::[xX](?P<factor>\d{1,9}(?:\.\d+)?))?"
)
MOST_RATES_IN_RANGE = 64
SMALLEST_PLAIN_BUCKET = 1024  # Fewer bytes need their unit.
SIZE_UNITS = {"G": 1 << 30, "M": 1 << 20, "K": 1 << 10}


def counts(text: str) -> list[int]:
    """Read "1,2,8", "1..4" or "1..128:x2" into a sorted list without duplicates."""
    found = sorted(set(COUNTS(text)))
    if not found or not 1 <= found[0] <= found[-1] <= MOST_WORKERS:
        raise ValueError(f"use worker counts from 1 to {MOST_WORKERS}")
    return found


def modes(text: str) -> list[str]:
    """Return the modes in the order in which they run."""
    found = list(map(choice(*BY_NAME), text.replace(",", " ").split()))
    if not found:
        raise ValueError(f"use one or more of {', '.join(BY_NAME)}")
    return [mode for mode in BY_NAME if mode in found]


def name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9._-]*", text):
        raise ValueError("use only letters, digits, '.', '_' and '-'")
    return text


def device(text: str) -> str:
    text = re.sub("^gpu", "cuda", text.strip().lower())
    if not re.fullmatch(r"cpu|cuda(:\d+)?", text):
        raise ValueError(
            "use cpu, cuda or cuda:NUMBER; "
            "to sleep instead of computing, leave --device out and use --modes=replayed"
        )
    return text


def bucket(text: str) -> str:
    if text.isdecimal() and 0 < int(text) < SMALLEST_PLAIN_BUCKET:
        raise ValueError(f"PyTorch counts MB, but chorale counts bytes: write {text}M or {text}B")
    if re.fullmatch(r"[0-9]+[KMG]?", text):
        return text  # Keys of stored rows hold this spelling.
    if text.lower() in ("tensor", "all"):
        return "0" if text.lower() == "all" else "tensor"
    size = int(plain("size", text)[0])
    for unit, unit_bytes in SIZE_UNITS.items():
        if size and size % unit_bytes == 0:
            return f"{size // unit_bytes}{unit}"
    return f"{size}B" if 0 < size < SMALLEST_PLAIN_BUCKET else str(size)


def connection_count(text: str) -> str:
    count = text.strip().lower()
    if count not in ("auto", *map(str, range(1, MOST_CONNECTIONS + 1))):
        raise ValueError(f"use auto, or a number from 1 to {MOST_CONNECTIONS}")
    return count


# ---- bandwidths, in bit/s ----


def _rates_in_range(text: str) -> list[str]:
    """Expand a range such as 1Gbit/s..100Gbit/s:x4, with both ends. Other text stays as it is."""
    match = RATE_RANGE.fullmatch(text.strip())
    if not match or _located(text):
        return [text]
    first, last = rate(match["first"]), rate(match["last"])
    factor = float(match["factor"] or 2)
    if first > last or factor <= 1:
        raise ValueError("a range needs rising bandwidths and a factor above 1, as in :x4")
    # Without round(), an error in the logarithm could list the last bandwidth twice.
    steps = math.ceil(round(math.log(last / first, factor), 3))
    if steps >= MOST_RATES_IN_RANGE:
        raise ValueError(f"a range has at most {MOST_RATES_IN_RANGE} bandwidths: raise its factor")
    between = [float(f"{first * factor**step:.4g}") for step in range(1, steps)]
    return [link_name(each) for each in (first, *between, last)]


def _expanded(text: str) -> list[str]:
    """Return the items of a list, with its ranges of bandwidths written out."""
    return [each for item in text.split(",") for each in _rates_in_range(item)]


def _link_rates(text: str) -> list[float]:
    rates = list(map(float, plain("rates", ",".join(_expanded(text)))))
    if not rates or not all(SLOWEST_LINK <= rate <= FASTEST_LINK for rate in rates):
        raise ValueError("use bandwidths from 1Mbit/s to 1000Gbit/s")
    return rates


def links(text: str) -> list[Link]:
    """Read a list. Rates that are joined by + belong to single hosts, and become a tuple."""
    found: list[Link] = []
    for item in text.split(",") if BETWEEN_HOSTS.search(text) else [text]:
        hosts = BETWEEN_HOSTS.split(item)
        rates = tuple(rate for host in hosts for rate in _link_rates(host))
        if len(hosts) > 1 and len(set(rates)) > 1:
            found.append(rates)
        else:
            found += rates
    return list(dict.fromkeys(found))


def one_link(text: str) -> Link:
    if text.strip().lower() == "none":
        return NO_LINK
    first, *others = links(text)
    if others:
        raise ValueError("use one bandwidth, or none")
    return first


def connection_rate(text: str) -> float:
    rate = one_link(text)
    if isinstance(rate, tuple):
        raise ValueError("use one bandwidth for all hosts")
    return rate


def rate(text: str) -> float:
    return float(plain("rate", text)[0])


def in_gigabytes(bits_per_s: float) -> str:
    return f"{bits_per_s / BITS_PER_GIGABYTE:.12g}GB/s"


# ---- times ----


def seconds(text: str) -> float:
    return float(plain("time", text)[0])


def pass_time(text: str) -> float:
    """The limits are those of chorale sim."""
    time_s = seconds(text)
    if not 1e-6 <= time_s <= 1e6:
        raise ValueError("use a time from 1us to 1000000s")
    return time_s


def latency(text: str) -> float:
    time_s = seconds(text)
    if not 0 <= time_s < 1:
        raise ValueError("use less than a second, as in 25us")
    return time_s


def round_trip(text: str) -> float:
    time_s = seconds(text)
    if not 0 <= time_s < 1:
        raise ValueError("use less than a second, as in 20ms")
    return time_s


def time_limit(text: str) -> str:
    """Accept Slurm's forms, in which a bare number means minutes, or a time with a unit."""
    if re.fullmatch(r"([0-9]+-)?[0-9]+(:[0-9]+){0,2}|(?i:unlimited|infinite)", text):
        return text
    parts = re.fullmatch(r"(?:([0-9]+)d)? ?(?:([0-9]+)h)? ?(?:([0-9]+)m(?:in)?)?", text.lower())
    if parts and (parts[1] or parts[2]):  # such as 2d or 1h30m
        days, hours, minutes = (int(count or 0) for count in parts.groups())
        return str(max(1, (24 * days + hours) * 60 + minutes))
    return str(max(1, math.ceil(seconds(text) / 60)))


# ---- files ----


def stem(path: str) -> str:
    """Return the file name without folder and extension. A rate is its own name."""
    return path if path.endswith("bit/s") else os.path.splitext(os.path.basename(path))[0]


def _located(text: str) -> str | None:
    """Return the absolute path of a file in the current folder or else in the checkout."""
    paths = (os.path.expanduser(text), os.path.join(ROOT, text))
    return next((os.path.abspath(path) for path in paths if text and os.path.exists(path)), None)


def data_set(text: str) -> str:
    """Make the path in PATH or FORMAT:PATH absolute. Anything else is left to chorale train."""
    form, _, path = text.partition(":")
    return _located(text) or (f"{form}:{_located(path)}" if _located(path) else text)


def _file_of(kind: str, text: str) -> str:
    path = _located(text)
    found = path if path and os.path.isfile(path) else plain(kind, text)[0]
    return os.path.abspath(found) if os.path.isfile(found) else found


def profile(text: str) -> str:
    """Return the path of a file or of a bundled profile."""
    return _file_of("profile", text)


def platform(text: str) -> str:
    """Return the path of a file or of a bundled platform, or a rate."""
    return _file_of("platform", text)


def _listed(text: str) -> list[str]:
    """Split a list at the commas that are not part of a file's path, and expand its ranges."""
    parts = text.split(",")
    found = []
    while parts:
        lengths = range(len(parts), 1, -1)
        length = next((each for each in lengths if _located(",".join(parts[:each]).strip())), 1)
        found += _rates_in_range(",".join(parts[:length]))
        del parts[:length]
    return found


def listed_files(text: str) -> list[str]:
    """Split a list of names and paths. A file's name may have commas too."""
    items = [item.strip() for item in _listed(text)]
    if len(items) > 1 and len(set(map(stem, items))) < len(set(items)):
        raise ValueError(
            "the results name a profile by its file, and two have one name: rename one"
        )
    return items if len(items) > 1 else [text]


def platforms(text: str) -> list[str]:
    """Read one platform, or several with commas between them. A file's name may have commas too."""
    try:
        return [platform(text)]
    except ValueError:
        parts = [part.strip() for part in _listed(text)]
        if len(parts) == 1 or not all(parts):
            raise
    found = list(dict.fromkeys(map(platform, parts)))
    if len(set(map(stem, found))) < len(found):
        raise ValueError(
            "the results name a platform by its file, and two files have the same name: rename one"
        )
    return found
