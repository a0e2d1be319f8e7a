"""Puts a verdict into sentences: which algorithm to use, and how sure that is."""

from __future__ import annotations

import math
from typing import Sequence

from chorale._common.text import plural
from chorale.results import verdict as verdicts
from chorale.results.cells import Cell, error_text
from chorale.results.networks import Network
from chorale.results.places import is_clearly_shorter
from chorale.results.verdict import Finding, Reach, Verdict


def joined(words: Sequence[str], conjunction: str = "and") -> str:
    """List words, as in "a, b and c"."""
    *first, last = words
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def names_of(cells: Sequence[Cell]) -> str:
    return joined(list(dict.fromkeys(cell.label for cell in cells)))


def rate_text(rate: float) -> str:
    """Give a bandwidth two digits, but round none that ends in .25 or .5."""
    is_short = (4 * rate).is_integer()
    return f"{rate if is_short else round(rate, max(0, 1 - math.floor(math.log10(rate)))):g}"


def _figure(cell: Cell) -> str:
    if math.isnan(cell.efficiency):
        return f"{cell.step:.0f} ms{cell.mark}"
    return f"{100 * cell.efficiency:.0f} %{cell.mark}"


def _figures(cells: Sequence[Cell]) -> str:
    """Give those of the fastest and the slowest of these cells, if they differ."""
    return " to ".join(dict.fromkeys(map(_figure, (cells[0], cells[-1])))).replace(" % to ", " to ")


def span_of(reach: Reach) -> str:
    low, high = rate_text(reach.low), rate_text(reach.high)
    return f"at {low} {reach.unit}" if low == high else f"from {low} to {high} {reach.unit}"


def _about_reach(reach: Reach) -> str:
    if not reach.ends:
        return f"The lead holds {span_of(reach)}."
    ends = joined(list(map(rate_text, reach.ends)), "or")
    if reach.low == reach.high:
        return f"The lead is gone at {ends} {reach.unit}."
    return f"The lead holds {span_of(reach)}, but not at {ends}."


def _about_noise(finding: Finding) -> list[str]:
    if not finding.noisier:
        return []
    errors = joined([error_text(cell.sum_error) for cell in finding.noisier])
    verb = "is" if len(finding.noisier) == 1 else "are"
    own = error_text(finding.best[0].sum_error)
    cause = f"with a rounding error of {errors} % instead of {own} %"
    return [f"{names_of(finding.noisier)} {verb} about as fast, but {cause}."]


def _about_finding(title: str, finding: Finding) -> list[str]:
    leader = finding.best[0]
    if finding.open:
        ahead = f"{leader.label} is ahead ({_figure(leader)})"
        return [f"{title} (undecided): {ahead}, but {names_of(finding.open)} could catch up."]
    tie = " tie" if len(finding.best) > 1 else ""
    sentence = f"{title}: {names_of(finding.best)}{tie} ({_figures(finding.best)})"
    if options := finding.deciding_options:
        algorithms = joined([cell.row["allreduce"] for cell in finding.best], "or")
        has_further_rows = any(cell.spec.endswith(options) for cell in finding.beaten)
        names_both = len(finding.best) == 2 and not has_further_rows
        winners = f"both rows with {options}" if names_both else f"{options} with {algorithms}"
        sentence = f"{title}: {winners} ({_figures(finding.best)})"
    if finding.beaten:
        rival = finding.beaten[0]
        factor = f"{'up to ' if tie else ''}{rival.step / leader.step:.2f}"
        sentence += f", {factor} times as fast as {'plain ' if options else ''}{rival.label}"
    reach = [_about_reach(finding.reach)] if finding.reach else []
    return [f"{sentence}.", *_about_noise(finding), *reach]


def _about_rivals(verdict: Verdict) -> list[str]:
    exact, overall = verdict.exact, verdict.overall
    if overall is None or verdict.workers not in verdicts.compared_counts(verdict.network):
        return []
    if overall.all_tie:
        is_by_intervals = is_clearly_shorter(overall.best[0].step, overall.best[-1].step)
        if is_by_intervals:
            return ["All tie, but only within their intervals: more --repeats may separate them."]
        return ["All tie, so the choice does not matter."]
    found = _about_finding("Fastest exact", exact) if exact else []
    if exact and exact.all_tie:
        found = [f"All exact algorithms tie ({_figures(exact.best)})."]
    ranking = verdict.network.rankings[verdict.workers]
    rivals = [*(place.cell for place in ranking if place.is_ranked), *overall.open]
    if not any(cell.inexact for cell in rivals):
        return found
    could_be_overtaken = any(cell.inexact for cell in overall.open)
    if overall.has_exact and not could_be_overtaken:
        return [*found, "No row with * is clearly faster."]
    return [*found, *_about_finding("Fastest of all", overall)]


def _about_prediction(verdict: Verdict) -> list[str]:
    ranking = verdict.network.rankings[verdict.workers]
    if sum(place.cell.predicted > 0 for place in ranking if place.is_ranked) < 2:
        return []
    surprises = [f"{cell.label} beats {rival.label}" for cell, rival in verdicts.surprises(verdict)]
    if surprises:
        return [f"Against the simulated order, {joined(surprises)}."]
    return ["Nothing contradicts the simulated order."]


def sentences(verdict: Verdict) -> list[str]:
    """Return statements about the exact algorithms, the others, and those that have failed."""
    found = [*_about_rivals(verdict), *_about_prediction(verdict)]
    cells = [place.cell for place in verdict.network.rankings[verdict.workers]]
    failed = [cell for cell in cells if cell.row["status"] == "failed" and not cell.control]
    if failed:
        found.append(f"Failed, and so not compared: {names_of(failed)}.")
    return found


def headline(verdict: Verdict) -> str:
    """Return the finding in a few words, for the title of a panel, or "" if there is none."""
    overall = verdict.overall
    lead = overall if overall and overall.beaten and not overall.has_exact else verdict.lead
    if lead:
        leader, rival = lead.best[0], lead.beaten[0]
        name = lead.deciding_options or leader.label
        return f"{name} {_figure(leader)}, {rival.label} {_figure(rival)}"
    ranked = [place.cell for place in verdict.network.rankings[verdict.workers] if place.is_ranked]
    if len(ranked) > 1 and is_clearly_shorter(ranked[0].step, ranked[-1].step):
        ends = (f"{cell.label} {_figure(cell)}" for cell in (ranked[0], ranked[-1]))
        return f"no clear lead, from {' to '.join(ends)}"
    points = 100 * verdicts.spread(verdict.network)
    return f"all within {plural(math.ceil(points), 'point')}" if points > 0 else ""


def _missing(pending: Sequence[Cell]) -> str:
    """Name every pending cell. Algorithms that lack the same worker counts share a phrase."""
    counts_by_spec: dict[str, set[int]] = {}
    for cell in pending:
        counts_by_spec.setdefault(cell.spec, set()).add(cell.workers)
    specs_by_counts: dict[tuple[int, ...], list[str]] = {}
    for spec, counts in counts_by_spec.items():
        specs_by_counts.setdefault(tuple(sorted(counts)), []).append(spec)
    phrases = [
        f"{joined(specs)} on {joined([str(count) for count in counts])} workers"
        for counts, specs in sorted(specs_by_counts.items())
    ]
    return f"Not run yet: {'; '.join(phrases)}."


def paragraph(network: Network, found: Sequence[Network], pending: Sequence[Network] = ()) -> str:
    """Name the network with what it assumes, and conclude for its largest worker count."""
    verdict = verdicts.of_network(network, found, pending)
    team = network.team(verdict.workers)
    rate = network.rankings[verdict.workers][0].cell.number("node_gbit_per_s")
    if rate > 0 and team.endswith("nodes"):
        team += f" at {rate_text(rate)} Gbit/s"
    facts = [network.where or network.mode, team, network.own_assumptions]
    heading = ", ".join(filter(None, facts))
    said = sentences(verdict)
    awaited = verdicts.awaited_by(network, pending)
    if awaited:
        said.append(_missing(awaited))
    return f"{heading}: {' '.join(said)}" if said else f"{heading}."


def not_begun(found: Sequence[Network], pending: Sequence[Network]) -> list[str]:
    """Return a sentence for each network that has no row yet."""
    absent = [each for each in pending if not any(map(each.has_conditions_of, found))]
    return [f"{network.title}: {_missing(network.cells)}" for network in absent]
