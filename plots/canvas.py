"""The look of all figures, and a page that is laid out from the top in inches.

Text is measured here, so a figure is drawn only once. Works with matplotlib 3.5 and later.
"""

from __future__ import annotations

import atexit
import functools
import importlib.util
import io
import logging
import os
import re
import shutil
import subprocess
import sys
import tempfile
import warnings
from typing import Any, Callable, Sequence

from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS
from chorale.results import runs

INK, QUIET, GRID = "#22272e", "#5c6570", "#e4e7eb"
FONT = "DejaVu Sans"
FORMATS = (".pdf", ".svg", ".png")
COLUMN_INCHES, PAGE_INCHES = 3.4, 7.0  # the widths of one and of two columns of a paper
MARGIN, GAP = 0.08, 0.28  # inches around the page, and between two tiles
SMALL = 7  # smallest font size that is legible in print, in points
LEADING = 1.38 / 72  # inches per line and point of font size

# Each curve has its own marker, and neighbours differ in their dashes, so that curves are distinct in grey.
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

# A tile draws itself at (left, top) with a width, and returns its lower edge.
Tile = Callable[[float, float, float], float]


def restart_with_matplotlib() -> None:
    """Run this script again if another Python on PATH has matplotlib: pyenv or conda can hide the system's."""
    if (EXPERIMENTS / "python.sh").is_file():
        found = subprocess.run(
            [EXPERIMENTS / "python.sh", "matplotlib"], capture_output=True, text=True, check=False
        )
        python = found.stdout.rstrip("\n")
        if found.returncode == 0 and python != sys.executable and os.path.isfile(sys.argv[0]):
            os.execv(python, [python, *sys.argv])


def import_pyplot() -> Any:
    """Import matplotlib so that it needs neither a display nor a home folder."""
    if importlib.util.find_spec("matplotlib") is None:
        restart_with_matplotlib()
    if "MPLCONFIGDIR" not in os.environ:
        os.environ["MPLCONFIGDIR"] = tempfile.mkdtemp(prefix="chorale-mpl-")
        atexit.register(shutil.rmtree, os.environ["MPLCONFIGDIR"], ignore_errors=True)
    try:
        import matplotlib
    except ImportError as error:
        raise Failure(f"{error}: install python3-matplotlib (experiments/setup.sh does)") from None
    matplotlib.use("Agg")
    logging.getLogger("matplotlib.font_manager").setLevel(
        logging.ERROR
    )  # It warns if its cache takes long to build.
    from matplotlib import pyplot

    pyplot.rcParams.update(
        {
            "font.family": FONT,
            "font.size": SMALL,
            "pdf.fonttype": 42,  # embed TrueType fonts, because publishers reject Type 3 fonts
            "text.color": INK,
            "text.usetex": False,
            "axes.edgecolor": QUIET,
            "axes.linewidth": 0.6,
            "xtick.color": QUIET,
            "ytick.color": QUIET,
            "figure.facecolor": "white",
            "savefig.facecolor": "white",
        }
    )
    return pyplot


def curve_style(number: int) -> dict[str, Any]:
    """Return the arguments of plot() for the curve with this number."""
    return {
        "color": COLORS[number % len(COLORS)],
        "marker": MARKERS[number % len(MARKERS)],
        "markersize": 3.6,
        "linestyle": DASHES[number % len(DASHES)],
        "linewidth": 1.1,
        "markeredgewidth": 0.8,
    }


# ---- text ----


@functools.lru_cache(maxsize=None)
def face(weight: str) -> Any:
    from matplotlib import font_manager, ft2font

    font = ft2font.FT2Font(
        font_manager.findfont(font_manager.FontProperties(family=FONT, weight=weight))
    )
    font.set_size(100, 72)
    return font


def missing(character: str) -> bool:
    return character != "\n" and not face("normal").get_char_index(ord(character))


@functools.lru_cache(maxsize=None)
def advance(character: str, weight: str) -> float:
    """Return a character's width in em. One from a fallback font counts as square."""
    if not face(weight).get_char_index(ord(character)):
        return 1.0
    return float(face(weight).load_char(ord(character)).linearHoriAdvance) / 65536 / 100


def width_of(text: str, size: float = SMALL, weight: str = "normal") -> float:
    """Return the width of the longest line in inches, with 2 % to spare for hinting."""
    return (
        max(sum(advance(character, weight) for character in line) for line in text.split("\n"))
        * size
        * 1.02
        / 72
    )


def wrapped(text: str, inches: float, size: float = SMALL, weight: str = "normal") -> str:
    """Wrap the text at spaces. A word that is too long is split at punctuation, or else anywhere."""
    text = "".join(
        character if character.isprintable() or character == "\xa0" else " " for character in text
    )
    pieces = [text]
    for pattern in (r"[^ ]+ *| +", r"[^:,/]+[:,/]* *|.", r"[^-=_]+[-=_]* *|.", r"."):
        pieces = [
            part
            for piece in pieces
            for part in (
                re.findall(pattern, piece)
                if width_of(piece.rstrip(), size, weight) > inches
                else [piece]
            )
        ]
    lines = [""]
    for piece in pieces:
        if lines[-1] and width_of((lines[-1] + piece).rstrip(), size, weight) > inches:
            lines.append("")
        lines[-1] += piece
    return "\n".join(line.rstrip() for line in lines)


@functools.lru_cache(maxsize=None)
def fallback(character: str) -> str:
    """Return the family of an installed font that has the character, or an empty string."""
    from matplotlib import font_manager, ft2font

    fonts = sorted(
        font_manager.fontManager.ttflist,
        key=lambda font: ("CJK" not in font.name, font.name, font.fname),
    )
    for font in fonts:
        if font.style == "normal" and not re.search("Last ?Resort|Emoji", font.name):
            try:
                if ft2font.FT2Font(font.fname).get_char_index(ord(character)):
                    return str(font.name)
            except (OSError, RuntimeError):
                continue
    return ""


def keep_literal(drawing: Any) -> list[str]:
    """Turn off math in all texts, and add fonts for other scripts. Return the characters that no font has."""
    import matplotlib
    from matplotlib.text import Text

    mixes_fonts = tuple(map(int, matplotlib.__version__.split(".")[:2])) >= (3, 6)
    lost: set[str] = set()
    for text in drawing.findobj(Text):
        text.set_parse_math(False)
        others = {
            character: fallback(character)
            for character in sorted(set(text.get_text()))
            if missing(character)
        }
        lost.update(character for character, family in others.items() if not family)
        families = list(dict.fromkeys(filter(None, others.values())))
        if families:
            text.set_fontfamily([FONT] * mixes_fonts + families)
    return sorted(lost)


def check_format(picture: str, formats: Sequence[str] = FORMATS) -> str:
    """Return the ending of the file name, which selects the format."""
    ending = os.path.splitext(picture)[1].lower()
    if ending not in formats:
        raise Failure(
            f"{picture}: unknown format: the name must end in one of {', '.join(formats)}"
        )
    return ending


def rendered(drawing: Any, ending: str) -> bytes:
    if lost := keep_literal(drawing):
        print(
            f"plot: no installed font has {''.join(lost)!r}: install one, such as fonts-noto-cjk",
            file=sys.stderr,
        )
    buffer = io.BytesIO()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph .* missing|Matplotlib currently does not support")
        drawing.savefig(buffer, format=ending[1:], dpi=220)
    return buffer.getvalue()


def save(drawing: Any, picture: str) -> None:
    runs.write(picture, rendered(drawing, check_format(picture)))


# ---- layout ----


class Page:
    """A figure whose height follows its content. Positions are inches from the upper left corner."""

    def __init__(self, pyplot: Any, width: float) -> None:
        from matplotlib.transforms import Affine2D, ScaledTranslation

        self.pyplot, self.width, self.inner = pyplot, width, width - 2 * MARGIN
        self.wide = width > 1.8 * COLUMN_INCHES  # Two tiles fit side by side.
        self.figure = pyplot.figure(figsize=(width, 1), dpi=220)
        corner = ScaledTranslation(0, 1, self.figure.transFigure)
        self.inches = Affine2D().scale(1, -1) + self.figure.dpi_scale_trans + corner
        self.boxes: list[tuple[Any, float, float, float, float]] = []

    def text(self, x: float, y: float, text: str, **style: Any) -> None:
        self.figure.text(x, y, text, transform=self.inches, **{"va": "center", **style})

    def paragraph(
        self,
        left: float,
        top: float,
        width: float,
        text: str,
        size: float = SMALL,
        weight: str = "normal",
        color: str = INK,
    ) -> float:
        """Write wrapped text, and return its lower edge."""
        for line in wrapped(text, width, size, weight).split("\n") if text else ():
            self.text(
                left,
                top + size / 72,
                line,
                va="baseline",
                fontsize=size,
                fontweight=weight,
                color=color,
            )
            top += size * LEADING
        return top

    def heading(self, title: str, subtitle: str) -> float:
        top = self.paragraph(MARGIN, MARGIN, self.inner, title, 11 if self.wide else 9.5, "bold")
        return self.paragraph(MARGIN, top, self.inner, subtitle, color=QUIET) + 0.04

    def rule(self, top: float) -> float:
        line = self.pyplot.Line2D(
            [MARGIN, self.width - MARGIN], [top + 0.06] * 2, color="#c9ced6", linewidth=0.6
        )
        line.set_transform(self.inches)
        self.figure.add_artist(line)
        return top + 0.12

    def sample(self, left: float, y: float, style: dict[str, Any]) -> None:
        """Draw a legend's sample, 0.24 inches wide: a box if the style has a face colour, else a line."""
        if "facecolor" in style:
            artist = self.pyplot.Rectangle((left + 0.06, y - 0.045), 0.18, 0.09, **style)
        else:
            artist = self.pyplot.Line2D(
                [left, left + 0.12, left + 0.24], [y] * 3, **{**style, "markevery": [1]}
            )
        artist.set_transform(self.inches)
        self.figure.add_artist(artist)

    def keys(
        self, left: float, top: float, width: float, keys: Sequence[tuple[dict[str, Any], str]]
    ) -> float:
        """Draw a legend of (style, label) that flows into lines, and return its lower edge."""
        x, bottom = left, top
        for style, label in keys:
            needed = 0.29 + width_of(label)
            if x > left and x + needed > left + width:
                x, top = left, bottom
            self.sample(x, top + 0.062, style)
            bottom = max(bottom, self.paragraph(x + 0.29, top, width - 0.29, label) + 0.01)
            x += needed + 0.12
        return bottom

    def axes(self, left: float, top: float, width: float, height: float) -> Any:
        axes = self.figure.add_axes((0, 0, 1, 1), label=str(len(self.boxes)))
        axes.spines[["top", "right"]].set_visible(False)
        axes.tick_params(length=2, width=0.6, pad=2)
        axes.set_axisbelow(True)
        self.boxes.append((axes, left, top, width, height))
        return axes

    def chart(
        self, left: float, top: float, width: float, title: str, x_label: str, height: float = 1.6
    ) -> tuple[Any, float]:
        """Add axes for curves, with the y label as their title. Return them and the lower edge."""
        top = self.paragraph(left, top, width, title) + 0.06
        axes = self.axes(left + 0.44, top, width - 0.54, height)
        axes.grid(color=GRID, linewidth=0.6)
        self.text(
            left + 0.39 + width / 2 - 0.22, top + height + 0.24, x_label, ha="center", color=QUIET
        )
        return axes, top + height + 0.33

    def tiles(self, top: float, tiles: Sequence[Tile], columns: int = 2) -> float:
        """Draw tiles in rows of `columns`, or of one on a narrow page. A last single tile gets the whole width."""
        columns = columns if self.wide else 1
        for start in range(0, len(tiles), columns):
            row = tiles[start : start + columns]
            width = (self.inner - GAP * (len(row) - 1)) / len(row)
            top = (
                max(
                    tile(MARGIN + index * (width + GAP), top, width)
                    for index, tile in enumerate(row)
                )
                + 0.04
            )
        return top

    def finish(self, top: float, notes: Sequence[str]) -> Any:
        """Write the notes, fix the height, and return the figure."""
        top = self.rule(top) if notes else top
        for note in notes:
            top = self.paragraph(MARGIN, top, self.inner, note, color=QUIET)
        total = top + MARGIN
        self.figure.set_size_inches(self.width, total)
        for axes, left, upper, width, height in self.boxes:
            axes.set_position(
                (
                    left / self.width,
                    1 - (upper + height) / total,
                    width / self.width,
                    height / total,
                )
            )
        return self.figure


def aside(index: int, curves: int, xs: Sequence[float]) -> float:
    """Return the factor that shifts a curve on a logarithmic axis, so that equal values stay visible."""
    return float(min(1.4, (max(xs) / min(xs)) ** 0.055) ** ((index + 0.5) / curves - 0.5))


def plain_numbers(axes: Any) -> None:
    """Label the ticks without powers or offsets, which need the math that keep_literal() turns off."""
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(lambda value, _: f"{value:,g}")


def count_axis(axes: Any, counts: Sequence[float], label: Callable[[float], str] = str) -> None:
    """Make the x axis logarithmic, with labels at these values as far as they fit."""
    low, high = min(counts), max(counts)
    ticks: list[float] = []
    for count in sorted(set(counts), reverse=True):
        if not ticks or ticks[-1] / count >= (high / low) ** (1 / 7.5):
            ticks.append(count)
    axes.set_xscale("log", base=2)
    spare = max(1.25, (high / low) ** 0.045)
    axes.set_xlim(low / spare, high * spare)
    axes.set_xticks(ticks, [label(tick) for tick in ticks])
    axes.minorticks_off()
