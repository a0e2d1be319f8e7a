"""Sets up matplotlib, gives all figures one look, and saves them. Needs matplotlib 3.5 or later."""

from __future__ import annotations

import contextlib
import gc
import io
import itertools
import logging
import math
import os
import re
import sys
import warnings
from typing import Any, Callable, Dict, Iterable, Iterator, Sequence

from chorale._common import outputs
from chorale._common.errors import Failure
from chorale.plots import fonts
from chorale.results.networks import CHAINERMNS_BUFFERING, PICTURED

Style = Dict[str, Any]  # keyword arguments for matplotlib

INK = "#22272e"  # text
QUIET = "#5c6570"  # axes and notes
GRID = "#e4e7eb"
FORMATS = (".pdf", ".svg", ".png")
DPI = 220
OLDEST_MATPLOTLIB = (3, 5)

# Each curve has its own marker, and neighbours differ in their dashes, so they are distinct in
# grey. The lengths of the three lists have no common factor, so a style repeats very late.
COLORS = (
    "#0b62a4",
    "#d1660f",
    "#4d7a1c",
    "#8b3fa0",
    "#b3262e",
    "#12848c",
    "#3f4752",
    "#8a6d1d",
    "#c2408f",
)
MARKERS = "os^DvPX<>ph"
DASHES = ("-", (0, (4, 1.6)), (0, (1, 1.2)), (0, (5, 1.4, 1, 1.4)))
FIXED_STYLES = (*PICTURED, "gossip:order=overlapped")  # These look the same in every figure.
# Their names in the catalogue. Figures are drawn without the program, so a test compares the two.
ALIASES = {
    "ring": "single-node chainermn-single-node",
    "recursive-halving-doubling": (
        "rhd rabenseifner halving-doubling chainermn-naive flat chainermn-flat"
    ),
    "hierarchical": "hier two-level two-level-hierarchical",
    "double-buffered": "db",
    "gossip": "d-psgd",
}

RC_PARAMS = {
    "font.family": fonts.FONT,
    "font.size": fonts.SMALL,
    "pdf.fonttype": 42,  # This embeds TrueType fonts. Publishers reject Type 3 fonts.
    "text.color": INK,
    "text.usetex": False,
    "axes.edgecolor": QUIET,
    "axes.linewidth": 0.6,
    "xtick.color": QUIET,
    "ytick.color": QUIET,
    "figure.facecolor": "white",
    "savefig.facecolor": "white",
}

# On a logarithmic axis, a share is a share of the data's range, and a factor is a distance.
SHIFT_SHARE = 0.055  # All curves together are shifted over this share,
MOST_SHIFT_FACTOR = 1.4  # but over no more than this factor.
PADDING_SHARE = 0.045  # This share stays free at both ends,
LEAST_PADDING_FACTOR = 1.25  # but at least this factor.
TICK_SHARE = 1 / 7.5  # Labels this far apart never overlap.
CHARACTER_SHARE = 0.03  # Short ones need this much for each character, and for the gap.

# ---- matplotlib ----


@contextlib.contextmanager
def _without_garbage_collection() -> Iterator[None]:
    """A large import makes no garbage, but spends a fifth of its time on looking for some."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _cure() -> str:
    install = f"{sys.executable} -m pip install --upgrade matplotlib"
    return f"run `{install}`, or set PYTHON to an interpreter that has it"


def import_pyplot() -> Any:
    """Import matplotlib so that it needs neither a display nor a home folder. Raises Failure.

    This must precede any other import of matplotlib, which is why the modules of this package
    import it inside their functions.
    """
    # This keeps the list of fonts between commands, and the user's matplotlibrc out of the figures.
    # Matplotlib takes a temporary folder if it cannot write here. It would warn of that.
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    os.environ.setdefault("MPLCONFIGDIR", os.path.join(cache, "chorale", "matplotlib"))
    logging.getLogger("matplotlib").setLevel(logging.ERROR)
    try:
        import matplotlib
    except ImportError as error:
        raise Failure(f"{error}: {_cure()}") from None
    if fonts.version_of_matplotlib() < OLDEST_MATPLOTLIB:
        raise Failure(f"matplotlib {matplotlib.__version__} is too old: {_cure()}")
    matplotlib.use("Agg")
    with _without_garbage_collection():
        from matplotlib import pyplot

    pyplot.rcParams.update(RC_PARAMS)
    return pyplot


# ---- curves and axes ----


def curve_style(number: int) -> Style:
    """Return the arguments of plot() for the curve with this number."""
    return {
        "color": COLORS[number % len(COLORS)],
        "marker": MARKERS[number % len(MARKERS)],
        "markersize": 3.6,
        "linestyle": DASHES[number % len(DASHES)],
        "linewidth": 1.1,
        "markeredgewidth": 0.8,
    }


def spec_in(label: str) -> str:
    """Return the spec with which a label such as "rhd, n = 4" begins, under its full name."""
    spec = re.split(",? ", label)[0].lower().replace("_", "-")
    name, colon, options = spec.partition(":")
    full_name = next((full for full, others in ALIASES.items() if name in others.split()), name)
    spec = full_name + colon + options
    return full_name if spec == CHAINERMNS_BUFFERING else spec


def _distance_from_plain(label: str) -> tuple[bool, int]:
    """Order labels by length, but put those whose spec has flags, as in "ring --wire=f16", last."""
    has_flags = " " in label.split(", ")[0]
    return has_flags, len(label)


def _fixed_numbers(labels: Sequence[str]) -> dict[str, int]:
    """If an algorithm has several curves, the one with the plainest label gets its style."""
    fixed = {}
    for number, spec in enumerate(FIXED_STYLES):
        own = [label for label in labels if spec_in(label) == spec]
        if own:
            fixed[min(own, key=_distance_from_plain)] = number
    return fixed


def curve_styles(names: Iterable[str]) -> dict[str, Style]:
    """Give each distinct name a style. Those without a fixed one take the free ones in order."""
    distinct = list(dict.fromkeys(names))
    fixed = _fixed_numbers(distinct)
    # Next to a fixed style, the others borrow an absent algorithm's only for lack of colours.
    first = len(FIXED_STYLES) if fixed else 0
    numbers = itertools.chain(range(first, len(COLORS)), range(first), itertools.count(len(COLORS)))
    free = (number for number in numbers if number not in fixed.values())
    return {name: curve_style(fixed[name] if name in fixed else next(free)) for name in distinct}


def aside(index: int, curve_count: int, xs: Sequence[float]) -> float:
    """Return the factor that shifts a curve on a logarithmic axis, so that none hides another."""
    whole_shift = min(MOST_SHIFT_FACTOR, (max(xs) / min(xs)) ** SHIFT_SHARE)
    position = (index + 0.5) / curve_count - 0.5  # This lies between -0.5 and 0.5.
    return float(whole_shift**position)


def plain_number(value: float, _position: object = None) -> str:
    """Format a tick without a power, which needs the math that fonts.keep_literal() turns off."""
    return f"{value:,g}"


def plain_numbers(axes: Any) -> None:
    axes.xaxis.set_major_formatter(plain_number)
    axes.yaxis.set_major_formatter(plain_number)


def _ticks(counts: Sequence[float], label: Callable[[float], str]) -> list[float]:
    """Choose the values whose labels fit: the largest, then powers of 2 and 10, then others."""
    falling = sorted(set(counts), reverse=True)
    whole_factor = falling[0] / falling[-1]

    def are_apart(one: float, other: float) -> bool:
        characters = (len(label(one)) + len(label(other))) / 2 + 1
        share = min(TICK_SHARE, CHARACTER_SHARE * characters)
        return bool(max(one / other, other / one) >= whole_factor**share)

    powers_of_two = [count for count in falling if math.log2(count).is_integer()]
    powers_of_ten = [count for count in falling if math.log10(count).is_integer()]
    ticks: list[float] = []
    for count in dict.fromkeys([falling[0], *powers_of_two, *powers_of_ten, *falling]):
        if all(are_apart(count, tick) for tick in ticks):
            ticks.append(count)
    return sorted(ticks, reverse=True)


def count_axis(axes: Any, counts: Sequence[float], label: Callable[[float], str] = str) -> None:
    """Make the x axis logarithmic, with labels at these values as far as they fit."""
    low = min(counts)
    high = max(counts)
    ticks = _ticks(counts, label)
    padding = max(LEAST_PADDING_FACTOR, (high / low) ** PADDING_SHARE)
    axes.set_xscale("log", base=2)
    axes.set_xlim(low / padding, high * padding)
    axes.set_xticks(ticks, [label(tick) for tick in ticks])
    axes.minorticks_off()


# ---- files ----


def ending_of(path: str) -> str:
    return os.path.splitext(path)[1].lower()


def check_format(picture: str, formats: Sequence[str] = FORMATS) -> str:
    """Return the ending of the file name, which selects the format. Raises Failure."""
    ending = ending_of(picture)
    if ending not in formats:
        raise Failure(
            f"{picture}: unknown format: the name must end in one of {', '.join(formats)}"
        )
    return ending


def rendered(drawing: Any, ending: str) -> bytes:
    """Return the figure as a file of one of the FORMATS."""
    lost = "".join(fonts.keep_literal(drawing))
    if lost:
        print(
            f"plot: no installed font has {lost!r}: install one, such as fonts-noto-cjk",
            file=sys.stderr,
        )
    buffer = io.BytesIO()
    with warnings.catch_warnings():
        # The line above replaces matplotlib's warning for each lost character.
        warnings.filterwarnings("ignore", "Glyph .* missing|Matplotlib currently does not support")
        drawing.savefig(buffer, format=ending.lstrip("."), dpi=DPI)
    return buffer.getvalue()


def save(drawing: Any, picture: str) -> None:
    outputs.write(picture, outputs.stamped(rendered(drawing, check_format(picture))))
