"""Sets up matplotlib, gives all figures one look, and saves them. Needs matplotlib 3.5 or later."""

from __future__ import annotations

import atexit
import importlib.util
import io
import logging
import os
import shutil
import sys
import tempfile
import warnings
from typing import Any, Callable, Dict, Sequence

from chorale._common import program
from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS
from chorale.plots import fonts
from chorale.results import runs

Style = Dict[str, Any]  # keyword arguments for matplotlib

INK = "#22272e"  # text
QUIET = "#5c6570"  # axes and notes
GRID = "#e4e7eb"
FORMATS = (".pdf", ".svg", ".png")
DPI = 220

# Each curve has its own marker, and neighbours differ in their dashes, so they are distinct in
# grey. The lengths of the three lists have no common factor, so a style repeats very late.
COLORS = (
    "#0b62a4",
    "#d1660f",
    "#4d7a1c",
    "#8b3fa0",
    "#b3262e",
    "#12848c",
    "#8a6d1d",
    "#3f4752",
    "#c2408f",
)
MARKERS = "os^DvPX<>ph"
DASHES = ("-", (0, (4, 1.6)), (0, (1, 1.2)), (0, (5, 1.4, 1, 1.4)))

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
LEAST_TICK_SHARE = 1 / 7.5  # Closer labels would overlap.

# ---- matplotlib ----


def _restart_with_matplotlib() -> None:
    """Run this script again if another Python on PATH has matplotlib.

    pyenv or conda can hide the system's Python.
    """
    finder = EXPERIMENTS / "python.sh"
    if not finder.is_file():
        return
    done = program.run([finder, "matplotlib"])
    python = done.stdout.rstrip("\n")
    found_another = done.returncode == 0 and python != sys.executable
    runs_a_script = os.path.isfile(sys.argv[0])
    if found_another and runs_a_script:
        os.execv(python, [python, *sys.argv])


def import_pyplot() -> Any:
    """Import matplotlib so that it needs neither a display nor a home folder. Raises Failure.

    This must precede any other import of matplotlib, which is why the modules of this package
    import it inside their functions. If this Python lacks matplotlib, the whole script may start
    again under another one, and repeat what it has done so far.
    """
    if importlib.util.find_spec("matplotlib") is None:
        _restart_with_matplotlib()
    if "MPLCONFIGDIR" not in os.environ:
        os.environ["MPLCONFIGDIR"] = tempfile.mkdtemp(prefix="chorale-mpl-")
        atexit.register(shutil.rmtree, os.environ["MPLCONFIGDIR"], ignore_errors=True)
    try:
        import matplotlib
    except ImportError as error:
        raise Failure(
            f"{error}: run `{sys.executable} -m pip install matplotlib`, "
            "or set PYTHON to an interpreter that has it"
        ) from None
    matplotlib.use("Agg")
    # The font manager warns if its cache takes long to build.
    logging.getLogger("matplotlib.font_manager").setLevel(logging.ERROR)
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


def count_axis(axes: Any, counts: Sequence[float], label: Callable[[float], str] = str) -> None:
    """Make the x axis logarithmic, with labels at these values as far as they fit."""
    low = min(counts)
    high = max(counts)
    least_tick_factor = (high / low) ** LEAST_TICK_SHARE
    ticks: list[float] = []
    for count in sorted(set(counts), reverse=True):
        if not ticks or ticks[-1] / count >= least_tick_factor:
            ticks.append(count)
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
    runs.write(picture, rendered(drawing, check_format(picture)))
