"""Joins the networks of a sweep that differ only in their bandwidth, and says where it matters."""

from __future__ import annotations

import itertools
import math
from typing import Hashable, NamedTuple, Sequence

from chorale.results import layouts
from chorale.results.cells import Cell
from chorale.results.doubts import RATE, RATE_PREFIXES
from chorale.results.networks import Network

ALIKE = 0.05  # Efficiencies within this distance leave little to choose.


class Point(NamedTuple):
    bits_per_s: float
    name: str  # such as "25 Gbit/s"
    network: Network
    cells: dict[str, Cell]  # the rivals at the series' worker count, by their specs, best first


class Series(NamedTuple):
    workers: int  # the largest count of its networks
    points: list[Point]  # at least two, by rising bandwidth

    @property
    def network(self) -> Network:
        """One of its networks, for all that they have in common."""
        return self.points[0].network

    @property
    def cells(self) -> list[Cell]:
        return [cell for point in self.points for cell in point.cells.values()]

    @property
    def labels(self) -> dict[str, str]:
        """Each spec's label, in the order of the lowest bandwidth."""
        return {cell.spec: cell.label for cell in self.cells}

    @property
    def heading(self) -> str:
        network = self.network
        return ", ".join(filter(None, [network.name, network.mode, network.team(self.workers)]))


def series_of(found: Sequence[Network]) -> list[Series]:
    """A network has a bandwidth if its link or its platform is a single rate."""
    groups: dict[tuple[int, Hashable], list[Point]] = {}
    for network in found:
        rate = RATE.fullmatch(network.field("link") or network.field("platform"))
        workers = max(network.rankings)
        rivals = [place.cell for place in network.rankings[workers] if not place.cell.control]
        if not rate or not float(rate[1]) or not rivals or workers == 1:
            continue
        number, prefix = rate.groups()
        bits_per_s = float(number) * RATE_PREFIXES[prefix]
        cells = {cell.spec: cell for cell in rivals}
        common = (network.name, network.conditions_but_link, layouts.of_cell(rivals[0]))
        point = Point(bits_per_s, f"{number} {prefix}bit/s", network, cells)
        groups.setdefault((workers, common), []).append(point)
    return [
        Series(workers, sorted(points, key=lambda point: point.bits_per_s))
        for (workers, _), points in groups.items()
        if len({point.bits_per_s for point in points}) > 1
    ]


def _gap(point: Point, specs: Sequence[str]) -> float:
    """Return the distance from the best efficiency to the worst, or nan if one is missing."""
    values = [point.cells[spec].efficiency if spec in point.cells else math.nan for spec in specs]
    return math.nan if any(map(math.isnan, values)) else max(values) - min(values)


def spread(point: Point) -> float:
    """Return the distance from the best efficiency to the worst, among those with a result."""
    values = [cell.efficiency for cell in point.cells.values() if not math.isnan(cell.efficiency)]
    return max(values, default=0.0) - min(values, default=0.0)


def _compared_specs(series: Series) -> list[str]:
    return list(dict.fromkeys(cell.spec for cell in _usable_cells(series)))


def _usable_cells(series: Series) -> list[Cell]:
    return [cell for cell in series.cells if cell.row["status"] != "refused" and cell.trainable]


def _complete_points(series: Series) -> list[Point]:
    """Return the points at which all algorithms have a result, if there are two to compare."""
    specs = _compared_specs(series)
    if len(specs) < 2:
        return []
    return [point for point in series.points if not math.isnan(_gap(point, specs))]


def alike_points(series: Series) -> list[Point]:
    """Return the highest bandwidths, as far down as they leave little to choose."""
    specs = _compared_specs(series)
    falling = reversed(_complete_points(series))
    return list(itertools.takewhile(lambda point: _gap(point, specs) <= ALIKE, falling))[::-1]


def _statement(series: Series) -> str:
    """The series must have a complete point."""
    specs = _compared_specs(series)
    points = _complete_points(series)
    alike = alike_points(series)
    within = f"within {100 * ALIKE:g} points of each other"
    if len(alike) == len(points):
        # On a slow network, all efficiencies are near 0 although the step times differ.
        steps = [points[0].cells[spec].step for spec in specs]
        ratio = f"their steps differ by a factor of {max(steps) / min(steps):.2f}"
        return f"The algorithms are {within} at all bandwidths; at {points[0].name}, {ratio}."
    last = points[-len(alike) - 1]
    gap = f"{100 * _gap(last, specs):.1f} points apart"
    if alike:
        since = f"From {alike[0].name} on, the algorithms are {within}"
        return f"{since}; at {last.name}, they are {gap}."
    worst = min(specs, key=lambda spec: last.cells[spec].efficiency)
    return f"Even at {last.name}, the algorithms are {gap}, with {worst} last."


def sentences(series: Series) -> list[str]:
    """Say from which bandwidth on the algorithms are alike, and what that leaves out."""
    specs = _compared_specs(series)
    if len(specs) < 2:
        return []
    found = [_statement(series)] if _complete_points(series) else []
    lacking = [point.name for point in series.points if math.isnan(_gap(point, specs))]
    if lacking:
        found.append(f"Not compared, because results are missing: {', '.join(lacking)}.")
    if any(cell.mark for cell in _usable_cells(series)):
        found.append("Some of these runs are uncertain.")
    return found
