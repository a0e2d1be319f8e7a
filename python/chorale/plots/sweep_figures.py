"""The figures of a sweep's folder and of its report. A further one needs a line in OVERVIEWS."""

from __future__ import annotations

from typing import Any, Callable, NamedTuple, Sequence

from chorale.plots import bandwidth_figure, canvas, efficiency, scaling
from chorale.results import bandwidths, runs
from chorale.results.networks import Network


class Overview(NamedTuple):
    """A figure with which the report opens."""

    file: str
    description: str  # for a reader who cannot see it
    draw: Callable[[Any, Sequence[Network]], Any]  # gets pyplot, and returns its figure
    applies: Callable[[Sequence[Network]], object] = bool  # is false if it would show nothing


def _has_curves(found: Sequence[Network]) -> bool:
    return any(network.has_curves for network in found)


OVERVIEWS = (
    Overview(
        "by-bandwidth.png",
        "Parallel efficiency by bandwidth",
        bandwidth_figure.draw,
        bandwidths.series_of,
    ),
    Overview("scaling.png", "Parallel efficiency by worker count", scaling.draw, _has_curves),
)
DETAILS = "efficiency.png"  # Every sweep has this figure.


def _png(drawing: Any) -> bytes:
    data = canvas.rendered(drawing, ".png")
    canvas.import_pyplot().close(drawing)
    return data


def overview(figure: Overview, found: Sequence[Network]) -> bytes:
    """Return the figure as a PNG file."""
    return _png(figure.draw(canvas.import_pyplot(), found))


def details(table: str, found: list[Network]) -> bytes:
    """Return the figure DETAILS as a PNG file. `found` are the networks of the runs.csv `table`."""
    return _png(efficiency.draw(canvas.import_pyplot(), found, [runs.provenance(table)]))
