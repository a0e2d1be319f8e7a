"""A figure that is laid out from the top, and whose height follows its content.

Lengths are inches, and positions count from the upper left corner. A method that draws something
takes its upper edge and returns its lower edge, which is the upper edge of the next thing. Text is
measured in advance, so a figure is drawn only once.
"""

from __future__ import annotations

from typing import Any, Callable, NamedTuple, Sequence, Tuple

from chorale.plots.canvas import DPI, GRID, INK, QUIET, Style
from chorale.plots.fonts import LEADING, POINTS_PER_INCH, SMALL, width_of, wrapped
from chorale.plots.wording import Wording

# A tile draws itself at (left, top) with a width, and returns its lower edge.
Tile = Callable[[float, float, float], float]
Key = Tuple[Style, str]  # an entry of a legend: the style of its sample, and its label

COLUMN_INCHES = 3.4  # the width of a paper's column
PAGE_INCHES = 7.0  # the width of both columns
WIDE_INCHES = 1.8 * COLUMN_INCHES  # On a wider page, tiles fit side by side.
MARGIN = 0.08  # around the page
TILE_GAP = 0.28  # between the tiles of a row
ROW_GAP = 0.04  # below a row of tiles, and below the heading
WIDE_TITLE_POINTS = 11
NARROW_TITLE_POINTS = 9.5
RULE_COLOR = "#c9ced6"
RULE_PADDING = 0.06  # above and below a rule

# A legend's entry is a sample of the line or box, and then its label.
SAMPLE_WIDTH = 0.24
SAMPLE_BOX_WIDTH = 0.18
SAMPLE_BOX_HEIGHT = 0.09
SAMPLE_MIDDLE = 0.062  # below the entry's upper edge
KEY_INDENT = 0.29  # from the start of the sample to the label
KEY_GAP = 0.12  # between the entries of a line
KEY_LINE_GAP = 0.01

# A chart is a title, axes, and the label of the x axis.
CHART_HEIGHT = 1.6  # of the axes
CHART_ABOVE = 0.06  # between the title and the axes
CHART_LEFT = 0.44  # for the numbers of the y axis
CHART_RIGHT = 0.10  # for the last number of the x axis
CHART_BELOW = 0.33  # for the numbers and the label of the x axis
X_LABEL_MIDDLE = 0.24  # below the axes


class _PlacedAxes(NamedTuple):
    axes: Any
    left: float
    top: float
    width: float
    height: float


class Page:
    def __init__(self, pyplot: Any, width: float, wording: Wording | None = None) -> None:
        from matplotlib.transforms import Affine2D, ScaledTranslation

        self.pyplot = pyplot
        self.width = width
        self.wording = wording or Wording()
        self.inner = width - 2 * MARGIN  # the width between the margins
        self.wide = width > WIDE_INCHES
        self.figure = pyplot.figure(figsize=(width, 1), dpi=DPI)  # finish() sets the height.
        downwards = Affine2D().scale(1, -1)
        upper_left = ScaledTranslation(0, 1, self.figure.transFigure)
        self._to_pixels = downwards + self.figure.dpi_scale_trans + upper_left
        # Matplotlib places axes by fractions of the figure, so they must wait for its height.
        self._placed_axes: list[_PlacedAxes] = []

    def _add(self, artist: Any) -> None:
        artist.set_transform(self._to_pixels)
        self.figure.add_artist(artist)

    def text(self, x: float, y: float, text: str, va: str = "center", **style: Any) -> None:
        self.figure.text(x, y, text, transform=self._to_pixels, va=va, **style)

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
        """Write wrapped text. An empty text takes no room."""
        if not text:
            return top
        for line in wrapped(text, width, size, weight).split("\n"):
            baseline = top + size / POINTS_PER_INCH
            self.text(left, baseline, line, "baseline", fontsize=size, weight=weight, color=color)
            top += size * LEADING
        return top

    def heading(self, title: str, subtitle: str) -> float:
        """Start the page."""
        if self.wording.is_bare:
            self.wording.omitted += [title, subtitle]
            return MARGIN
        size = WIDE_TITLE_POINTS if self.wide else NARROW_TITLE_POINTS
        top = self.paragraph(MARGIN, MARGIN, self.inner, title, size, "bold")
        return self.paragraph(MARGIN, top, self.inner, subtitle, color=QUIET) + ROW_GAP

    def rule(self, top: float) -> float:
        """Draw a line across the page."""
        y = top + RULE_PADDING
        xs = [MARGIN, self.width - MARGIN]
        self._add(self.pyplot.Line2D(xs, [y, y], color=RULE_COLOR, linewidth=0.6))
        return top + 2 * RULE_PADDING

    def sample(self, left: float, y: float, style: Style) -> None:
        """Draw a legend's sample: a box if the style has a face colour, and else a line."""
        if "facecolor" in style:
            corner = (left + (SAMPLE_WIDTH - SAMPLE_BOX_WIDTH), y - SAMPLE_BOX_HEIGHT / 2)
            self._add(self.pyplot.Rectangle(corner, SAMPLE_BOX_WIDTH, SAMPLE_BOX_HEIGHT, **style))
        else:
            xs = [left, left + SAMPLE_WIDTH / 2, left + SAMPLE_WIDTH]
            marked_in_the_middle = {**style, "markevery": [1]}
            self._add(self.pyplot.Line2D(xs, [y, y, y], **marked_in_the_middle))

    def keys(self, left: float, top: float, width: float, keys: Sequence[Key]) -> float:
        """Draw a legend whose entries flow into lines."""
        x = left
        bottom = top
        for style, name in keys:
            label = self.wording.of(name)
            key_width = KEY_INDENT + width_of(label)
            needs_new_line = x > left and x + key_width > left + width
            if needs_new_line:
                x = left
                top = bottom
            self.sample(x, top + SAMPLE_MIDDLE, style)
            label_bottom = self.paragraph(x + KEY_INDENT, top, width - KEY_INDENT, label)
            bottom = max(bottom, label_bottom + KEY_LINE_GAP)
            x += key_width + KEY_GAP
        return bottom

    def axes(self, left: float, top: float, width: float, height: float) -> Any:
        """Add and return bare axes. They cover the whole figure until finish() places them."""
        axes = self.figure.add_axes((0, 0, 1, 1), label=str(len(self._placed_axes)))
        axes.spines[["top", "right"]].set_visible(False)
        axes.tick_params(length=2, width=0.6, pad=2)
        axes.set_axisbelow(True)
        self._placed_axes.append(_PlacedAxes(axes, left, top, width, height))
        return axes

    def chart(
        self,
        left: float,
        top: float,
        width: float,
        title: str,
        x_label: str,
        height: float = CHART_HEIGHT,
        y_label: str = "",
    ) -> tuple[Any, float]:
        """Add axes for curves, and return them and the lower edge.

        Without a `y_label`, the title must name the quantity.
        """
        top = self.paragraph(left, top, width, self.wording.of(title)) + CHART_ABOVE
        indent = self._y_label(left, top, height, self.wording.of(y_label)) + CHART_LEFT
        axes_left = left + indent
        axes_width = width - (indent + CHART_RIGHT)
        axes = self.axes(axes_left, top, axes_width, height)
        axes.grid(color=GRID, linewidth=0.6)
        middle = axes_left + axes_width / 2
        x_label = self.wording.of(x_label)
        self.text(middle, top + height + X_LABEL_MIDDLE, x_label, ha="center", color=QUIET)
        return axes, top + height + CHART_BELOW

    def _y_label(self, left: float, top: float, height: float, text: str) -> float:
        """Write upright text beside axes of this height, and return the width that it takes."""
        lines = wrapped(text, height).split("\n") if text else []
        for index, line in enumerate(lines):
            x = left + index * SMALL * LEADING
            self.text(x, top + height / 2, line, rotation=90, color=QUIET)
        return len(lines) * SMALL * LEADING

    def tiles(self, top: float, tiles: Sequence[Tile], columns: int = 2) -> float:
        """Draw tiles in rows of `columns`, or of one on a narrow page. Each row fills the width."""
        if not self.wide:
            columns = 1
        for first in range(0, len(tiles), columns):
            row = tiles[first : first + columns]
            width = (self.inner - TILE_GAP * (len(row) - 1)) / len(row)
            bottoms = []
            for index, tile in enumerate(row):
                bottoms.append(tile(MARGIN + index * (width + TILE_GAP), top, width))
            top = max(bottoms) + ROW_GAP
        return top

    def footnotes(self, top: float, notes: Sequence[str]) -> float:
        if self.wording.is_bare:
            self.wording.omitted += notes
            return top
        for note in notes:
            top = self.paragraph(MARGIN, top, self.inner, note, color=QUIET)
        return top

    def finish(self, top: float, notes: Sequence[str]) -> Any:
        """Write the notes, fix the height, and return matplotlib's figure."""
        if notes and not self.wording.is_bare:
            top = self.rule(top)
        height = self.footnotes(top, notes) + MARGIN
        self.figure.set_size_inches(self.width, height)
        for placed in self._placed_axes:
            left = placed.left / self.width
            bottom = 1 - (placed.top + placed.height) / height
            size = (placed.width / self.width, placed.height / height)
            placed.axes.set_position((left, bottom, *size))
        return self.figure
