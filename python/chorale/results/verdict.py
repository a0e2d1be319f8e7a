"""Finds the fastest algorithms of a network and worker count, by the rule of places.py.

The exact algorithms get a finding of their own, because only they are sure to learn the same per
step.
"""

from __future__ import annotations

import itertools
import math
from typing import Any, NamedTuple, Sequence

from chorale.results import bandwidths, networks, places
from chorale.results.bandwidths import Point, Series
from chorale.results.cells import Cell
from chorale.results.networks import Network
from chorale.results.places import Place

FORMAT = 2  # of verdict.json


class Reach(NamedTuple):
    """The bandwidths around the stated one at which a lead holds too."""

    unit: str
    low: float
    high: float
    ends: list[float]  # the next lower and higher ones that were tried, where it does not hold


class Finding(NamedTuple):
    best: list[Cell]  # the fastest cell, and those that tie with it and lose to no other
    beaten: list[Cell]  # by each of the best, fastest first
    noisier: list[Cell]  # about as fast as the first of the best, with a far larger rounding error
    open: list[Cell]  # These could catch up, because their runs are uncertain or still to come.
    reach: Reach | None  # in which each of the best beats every other rival
    all_tie: bool  # True if there are several rivals, and all are among the best.

    @property
    def winner(self) -> Cell | None:
        is_decided = len(self.best) == 1 and not self.open
        return self.best[0] if is_decided else None

    @property
    def has_exact(self) -> bool:
        return any(not cell.inexact for cell in self.best)

    @property
    def deciding_options(self) -> str:
        """Such as "--overlap=forward", if several exact algorithms win with these options."""
        options = {"" if cell.inexact else cell.spec.partition(" ")[2] for cell in self.best}
        is_shared = len(self.best) > 1 and len(options) == 1
        rival_lacks_them = bool(self.beaten) and not self.beaten[0].row["entry_options"]
        return options.pop() if is_shared and rival_lacks_them else ""


class Verdict(NamedTuple):
    network: Network
    workers: int
    exact: Finding | None
    overall: Finding | None  # If it beats exact algorithms, it lists only these as beaten.

    @property
    def lead(self) -> Finding | None:
        """The first finding in which an algorithm beats another. A tie goes to the exact ones."""
        if self.exact and self.exact.beaten:
            return self.exact
        overall = self.overall
        return overall if overall and overall.beaten and not overall.has_exact else None


def _reach(series: Series, network: Network, best: list[Cell], beaten: list[Cell]) -> Reach | None:
    def has_results(point: Point) -> bool:
        specs = (cell.spec for cell in (*best, *beaten))
        return all(spec in point.cells and point.cells[spec].ok for spec in specs)

    def holds(point: Point) -> bool:
        pairs = itertools.product(best, beaten)
        return all(places.beats(point.cells[a.spec], point.cells[b.spec]) for a, b in pairs)

    points = list(filter(has_results, series.points))
    if len(points) < 2:
        return None
    low = high = next(index for index, point in enumerate(points) if point.network is network)
    while low > 0 and holds(points[low - 1]):
        low -= 1
    while high + 1 < len(points) and holds(points[high + 1]):
        high += 1
    ends = [points[index].rate for index in (low - 1, high + 1) if 0 <= index < len(points)]
    return Reach(series.unit, points[low].rate, points[high].rate, ends)


def _finding(
    network: Network, rivals: list[Place], awaited: list[Cell], series: Series | None
) -> Finding | None:
    if not rivals:
        return None
    cells = [place.cell for place in rivals]
    losers = {cell for place in rivals for cell in (*place.beats, *place.noisier)}
    first = next((place for place in rivals if place.cell not in losers), rivals[0])
    best = [first.cell, *(cell for cell in first.ties if cell in cells and cell not in losers)]
    all_tie = len(best) == len(cells) > 1 and not awaited
    best_places = [place for place in rivals if place.cell in best]
    beaten = [cell for cell in cells if all(cell in place.beats for place in best_places)]
    leads_all = bool(beaten) and len(best) + len(beaten) == len(cells)
    reach = _reach(series, network, best, beaten) if series and leads_all else None
    beaten = [cell for cell in beaten if not cell.inexact] or beaten
    noisier = [cell for cell in first.noisier if cell in cells]
    uncertain = [cell for cell in first.leads if cell in cells]
    return Finding(best, beaten, noisier, [*uncertain, *awaited], reach, all_tie)


def spread(network: Network) -> float:
    """Return the distance from the best efficiency to the worst, at the largest worker count."""
    ranking = network.rankings[max(network.rankings)]
    values = [place.cell.efficiency for place in ranking if place.is_ranked]
    return max(values, default=0.0) - min(values, default=0.0)


def awaited_by(network: Network, pending: Sequence[Network]) -> list[Cell]:
    """Return the network's cells that are still to run. `pending` is from pending.of_table()."""
    return networks.cells_of(filter(network.has_conditions_of, pending))


def of_count(
    network: Network, workers: int, found: Sequence[Network], pending: Sequence[Network] = ()
) -> Verdict:
    """`found` has all networks of the sweep, which may show the same at other bandwidths."""
    rivals = [place for place in network.rankings[workers] if place.is_ranked]
    awaited = [cell for cell in awaited_by(network, pending) if cell.workers == workers]
    awaited = [cell for cell in awaited if not cell.control]
    series = bandwidths.around(network, workers, found)
    exact_rivals = [place for place in rivals if not place.cell.inexact]
    exact_awaited = [cell for cell in awaited if not cell.inexact]
    exact = _finding(network, exact_rivals, exact_awaited, series)
    return Verdict(network, workers, exact, _finding(network, rivals, awaited, series))


def compared_counts(network: Network) -> list[int]:
    """Return the worker counts that have two algorithms to compare."""
    rankings = network.rankings.items()
    return [count for count, ranking in rankings if sum(place.is_ranked for place in ranking) > 1]


def of_network(
    network: Network, found: Sequence[Network], pending: Sequence[Network] = ()
) -> Verdict:
    """Return the verdict of the largest worker count that has a comparison, or else of all."""
    workers = max(compared_counts(network) or network.rankings)
    return of_count(network, workers, found, pending)


def surprises(verdict: Verdict) -> list[tuple[Cell, Cell]]:
    """Return each real run that beats a rival which the simulator expects to beat it."""
    ranking = verdict.network.rankings[verdict.workers]
    pairs = itertools.chain.from_iterable(
        itertools.product([place.cell], place.beats) for place in ranking
    )
    return [
        (cell, rival)
        for cell, rival in pairs
        if places.is_clearly_shorter(rival.predicted, cell.predicted)
    ]


# ---- verdict.json ----


def _names(cells: Sequence[Cell]) -> list[str]:
    return [cell.spec for cell in cells]


def _finding_fields(finding: Finding | None) -> dict[str, Any] | None:
    if finding is None:
        return None
    return {
        "winner": finding.winner.spec if finding.winner else None,
        "best": _names(finding.best),
        "could_catch_up": _names(finding.open),
        "lead_holds": finding.reach._asdict() if finding.reach else None,
    }


def _place_fields(place: Place) -> dict[str, Any]:
    cell = place.cell
    figures = {
        "efficiency": cell.efficiency,
        "step_ms": cell.step,
        "wire_sum_error": cell.sum_error,
    }
    return {
        "name": cell.spec,
        "status": cell.row["status"],
        "ranked": place.is_ranked,
        "exact": not cell.inexact,
        "uncertain": bool(cell.mark),
        **{name: value if math.isfinite(value) else None for name, value in figures.items()},
        "beats": _names(place.beats),
        "ties": _names(place.ties),
        "leads": _names(place.leads),
        "noisier": _names(place.noisier),
    }


def _count_fields(verdict: Verdict) -> dict[str, Any]:
    return {
        "workers": verdict.workers,
        "exact": _finding_fields(verdict.exact),
        "overall": _finding_fields(verdict.overall),
        "algorithms": list(map(_place_fields, verdict.network.rankings[verdict.workers])),
    }


def document(found: Sequence[Network], pending: Sequence[Network] = ()) -> dict[str, Any]:
    """Return the verdicts of all networks and worker counts, as verdict.json has them.

    Each of its `networks` has `counts`, and each count has `workers`, `algorithms`, and the
    findings `exact` (among the exact algorithms) and `overall`. An algorithm has its `name`,
    `efficiency`, `step_ms` and `wire_sum_error`. It lists the names that it `beats`, `ties` with or
    `leads`, and those that are `noisier`, as in a Place. A finding has these fields:

    best            the fastest algorithm, and those that tie with it
    could_catch_up  the rivals whose runs are uncertain or missing
    winner          the fastest algorithm if these lists have no other, or else null
    lead_holds      the bandwidths `low` and `high` in `unit` between which each of the best beats
                    all others, and in `ends` the next ones that were tried; or null
    """

    def fields(network: Network) -> dict[str, Any]:
        verdicts = (of_count(network, count, found, pending) for count in network.rankings)
        return {
            "network": network.heading,
            "mode": network.mode,
            "setup": network.full_setup,
            "counts": list(map(_count_fields, verdicts)),
        }

    return {"format": FORMAT, "networks": list(map(fields, found))}
