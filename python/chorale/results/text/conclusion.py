"""Sums a network's ranking up in a few sentences: which algorithm wins, and why.

Exact algorithms come first, because only they are sure to learn the same per step. No winner is
named while a rival has not run yet, or while an uncertain run could be the fastest one.
"""

from __future__ import annotations

import math
from typing import NamedTuple, Sequence

from chorale.results import bandwidths, doubts, layouts, networks
from chorale.results.cells import Cell
from chorale.results.networks import Network
from chorale.results.places import CLEAR_LEAD, Place, scores_of

MOST_NAMES = 3  # A longer list of specs ends in "and 5 more".
CLEARLY_FEWER = 0.9  # Below this share of the rival's bytes, they count as the reason.
BYTES_PER_MB = 1e6
CAVEAT = "A method with * may need more steps: chorale study compares accuracies."


class Verdict(NamedTuple):
    """The conclusion for one network."""

    heading: str
    text: str


def _joined(words: Sequence[str]) -> str:
    """List words, as in "a, b and c"."""
    *first, last = words
    return ", ".join(first) + " and " + last if first else last


def names_of(cells: list[Cell]) -> str:
    """List the distinct specs of these cells, or the first few."""
    specs = list(dict.fromkeys(cell.spec for cell in cells))
    if len(specs) > MOST_NAMES:
        named = specs[: MOST_NAMES - 1]
        specs = [*named, f"{len(specs) - len(named)} more"]
    return _joined(specs)


def _with_efficiency(cell: Cell) -> str:
    if math.isnan(cell.efficiency):
        return cell.label
    facts = [f"{100 * cell.efficiency:.0f} %"]
    if cell.row["allreduce"] == "synchronous" and cell.row["schedule"]:
        facts.append(f"by {cell.row['schedule']}")
    if cell.mark:
        facts.append("uncertain")
    if cell.loses_to_host:
        facts.append(f"or {100 * cell.efficiency_with_host:.0f} % with the host overhead")
    return f"{cell.label} ({', '.join(facts)})"


def _amount(value: float) -> str:
    return f"{value:.0f}" if value >= 10 else f"{value:.2g}"


def _reason(winner: Cell, rival: Cell) -> str:
    """Say what the rows show of the cause, or return "" if they show nothing."""
    sent, rival_sent = (
        cell.number("bytes_sent_per_step") / BYTES_PER_MB for cell in (winner, rival)
    )
    waits, rival_waits = (cell.number("exposed_ms") for cell in (winner, rival))
    sends_less = sent < CLEARLY_FEWER * rival_sent
    if (
        sends_less and waits < rival_waits
    ):  # A method may owe more to its overlap than to its bytes.
        return (
            f"It sends {_amount(sent)} MB and waits {_amount(waits)} ms per step, against "
            f"{_amount(rival_sent)} MB and {_amount(rival_waits)} ms for {rival.spec}."
        )
    if sends_less:
        against = f"{_amount(rival_sent)} MB for {rival.spec}"
        return f"It sends {_amount(sent)} MB per step, against {against}."
    if not waits < rival_waits:
        return ""
    waiting = (
        f"waits {_amount(waits)} ms per step, against {_amount(rival_waits)} for {rival.spec}."
    )
    # A worker's bytes include those within its node, and so can hide a saving between nodes.
    layout = layouts.of_cell(winner)
    has_two_levels = layout.nodes > 1 and layout.size > 1
    if has_two_levels or math.isnan(sent) or math.isnan(rival_sent):
        return f"It {waiting}"
    return f"It saves no bytes, but {waiting}"


def _doubted(places: list[Place]) -> list[Cell]:
    """Return the uncertain runs that leave open which of these places is the first."""
    first, *others = scores_of([place.cell for place in places])
    doubted = [
        score.cell for score in others if score.cell.mark and doubts.best_case(score) >= first.low
    ]
    leads_clearly = doubts.interval_holds(first.cell) and all(map(first.beats, others))
    return [first.cell, *doubted] if first.cell.mark and not leads_clearly else doubted


def _no_winner(among: str, doubted: list[Cell]) -> str:
    runs = "run is" if len(doubted) == 1 else "runs are"
    return f"No winner {among}: the {runs} uncertain for {names_of(doubted)}."


def _fastest(heading: str, places: list[Place], explains: bool) -> str:
    """Name the first of these places, those that it does not beat, and why it beats the next.

    The figures of an uncertain run explain nothing.
    """
    first, *others = places
    tied = [place.cell for place in others if place.cell in first.ties]
    certain = [place.cell for place in others if not place.cell.mark]
    beaten = [cell for cell in certain if cell not in first.ties]
    sentence = f"{heading}: {_with_efficiency(first.cell)}"
    if tied:
        sentence += f", not decided against {names_of(tied)}"
    reason = _reason(first.cell, beaten[0]) if beaten and explains else ""
    return f"{sentence}. {reason}".strip()


def _about_exact(exact: list[Place], is_alone: bool, explains: bool) -> str:
    """Beside methods, a tie needs no reason, which keeps the conclusion short."""
    if len(exact) == 1:
        return f"Exact: {_with_efficiency(exact[0].cell)}."
    doubted = _doubted(exact)
    if doubted:
        return _no_winner("among the exact algorithms", doubted)
    has_tie = exact[1].cell in exact[0].ties
    return _fastest("Fastest exact", exact, explains and (is_alone or not has_tie))


def _fading_lead(leader: Cell, rival: Cell) -> str:
    """Explain the tie between two simulations whose steps are far apart."""
    ends = leader.steps_at_ends, rival.steps_at_ends
    if not all(ends) or rival.step <= (1 + CLEAR_LEAD) * leader.step:
        return ""
    pairs = zip(("slower", "faster"), *ends)
    tied = [name for name, ours, theirs in pairs if theirs <= (1 + CLEAR_LEAD) * ours]
    return f", whose lead fades if the network is {' or '.join(tied)} than assumed" if tied else ""


def _about_inexact(places: list[Place], exact: list[Place], explains: bool) -> str:
    """Compare the methods that change what is learnt with the fastest exact algorithm."""
    inexact = [place for place in places if place.cell.inexact]
    doubted = _doubted(places)
    if doubted:
        has_been_said = len(exact) > 1 and set(doubted) <= set(_doubted(exact))
        return "" if has_been_said else _no_winner("of all", doubted)
    if not exact:
        return _fastest("Fastest", inexact, explains)
    first, best_exact = inexact[0], exact[0]
    beats_exact = first is places[0] and best_exact.cell not in first.ties
    if not beats_exact:
        reason = _fading_lead(first.cell, best_exact.cell) if explains else ""
        best = _with_efficiency(first.cell) + reason
        return f"No method with * is clearly faster; the best is {best}."
    tied = [place for place in inexact if place.cell in first.ties]
    return _fastest("Fastest of all", [first, *tied, best_exact], explains)


def compared(network: Network) -> tuple[int, list[Place]]:
    """Return the largest worker count that has two algorithms to compare, and their places.

    An algorithm that the trainer would reject cannot win, and is left out of the places.
    """
    for count, ranking in reversed(network.rankings.items()):
        places = [place for place in ranking if place.is_ranked]
        if len(places) >= 2:
            return count, [place for place in places if place.cell.trainable]
    return 0, []


def leaders(network: Network) -> list[str]:
    """Return the specs that sentences() may name as the best: an exact one, and another."""
    _, places = compared(network)
    exact = [place.cell.spec for place in places if not place.cell.inexact]
    inexact = [place.cell.spec for place in places if place.cell.inexact]
    return [*exact[:1], *inexact[:1]]


def _missing(pending: Sequence[Cell]) -> str:
    """Name every pending cell. Algorithms that lack the same worker counts share a phrase."""
    counts_by_spec: dict[str, set[int]] = {}
    for cell in pending:
        counts_by_spec.setdefault(cell.spec, set()).add(cell.workers)
    specs_by_counts: dict[tuple[int, ...], list[str]] = {}
    for spec, counts in counts_by_spec.items():
        specs_by_counts.setdefault(tuple(sorted(counts)), []).append(spec)
    phrases = [
        f"{_joined(specs)} on {_joined([str(count) for count in counts])} workers"
        for counts, specs in sorted(specs_by_counts.items())
    ]
    return f"Not run yet: {'; '.join(phrases)}."


def _about_places(places: list[Place], awaited: list[Cell], explains: bool) -> list[str]:
    """Name the winners, as far as the `awaited` rivals cannot change them."""
    if any(not cell.inexact for cell in awaited):
        return ["No winner yet."]
    exact = [place for place in places if not place.cell.inexact]
    is_alone = len(exact) == len(places)
    found = [_about_exact(exact, is_alone, explains)] if exact else []
    if awaited:
        found.append("No winner of all yet.")
    elif len(exact) < len(places):
        found.append(_about_inexact(places, exact, explains))
    return [sentence for sentence in found if sentence]


def sentences(network: Network, pending: Sequence[Cell] = (), explains: bool = True) -> list[str]:
    """Return statements about the exact algorithms, the others, and the cells without a result.

    `pending` has the network's cells that are still to run. `explains` adds why a winner wins.
    """
    count, places = compared(network)
    found = []
    if count:
        awaited = [cell for cell in pending if cell.workers == count and not cell.control]
        found += _about_places(places, awaited, explains)
        rivals = [place.cell for place in network.rankings[count] if not place.cell.control]
        failed = [cell.spec for cell in rivals if cell.row["status"] == "failed"]
        if failed:
            found.append(f"Failed, and so not compared: {_joined(failed)}.")
        rejected = [cell for cell in rivals if not cell.trainable]
        if rejected:
            found.append(f"Not usable for training: {names_of(rejected)}.")
    if pending:
        found.append(_missing(pending))
    return found


def heading(network: Network) -> str:
    """Name the network and the worker count that sentences() compares, if there is one."""
    count, _ = compared(network)
    return f"{network.title}, {network.team(count)}" if count else network.title


def verdicts(
    found: list[Network], pending: Sequence[Network] = (), explains: bool = True
) -> list[Verdict]:
    """Conclude for each network that has something to say. `pending` is from pending.of_table()."""
    said = []
    for network in found:
        cells = networks.cells_of(filter(network.has_conditions_of, pending))
        said.append(Verdict(heading(network), " ".join(sentences(network, cells, explains))))
    for network in pending:
        if not any(map(network.has_conditions_of, found)):
            said.append(Verdict(network.title, _missing(network.cells)))
    for series in bandwidths.series_of(found):
        text = " ".join(bandwidths.sentences(series))
        said.append(Verdict(f"{series.heading}, by bandwidth", text))
    return [verdict for verdict in said if verdict.text]
