"""The ranking and the table of a study. They depend on nothing but the rows of runs.csv.

A method is ahead of another only if its worst seed is better than the other's best one.

Two kinds of rows occur here. A run is a row of runs.csv, and describes one training. A summary
describes one method's reported runs, and becomes a row of study.json. A panel has the summaries
of all methods under equal conditions.
"""

from __future__ import annotations

from statistics import mean
from typing import Any, Sequence

from chorale._common.text import plural

from . import stats
from .tables import Row, Rows, column, groups, markdown, where

PERCENT = ("top1", "top5")  # The table shows these scores in percent.
TEXT_COLUMNS = 4  # of a panel's table

# The values of a run's `status`. After `refused` come a colon and the reason.
OK = "ok"
DIVERGED = "diverged"
REFUSED = "refused"

# The values of a ranked summary's `verdict`.
BEST = "best"
NO_DIFFERENCE = "no difference"
BEHIND = "behind"


def joined(names: Sequence[str]) -> str:
    """Return a list such as "a, b and c"."""
    if len(names) == 1:
        return names[0]
    return f"{', '.join(names[:-1])} and {names[-1]}"


def _distinct(runs: Rows, key: str) -> list[Any]:
    """Return each value of a column once, without the empty one."""
    return [value for value in dict.fromkeys(column(runs, key)) if value != ""]


def _mean_or_none(values: Sequence[float]) -> float | None:
    return mean(values) if values else None


# ---- ranking ----


def _summary(runs: Rows) -> Row:
    """Describe one method's reported runs. The mean and its range leave out those that diverged."""
    first = runs[0]
    finished = where(runs, status=OK)
    values = column(finished, "value")
    status, _, refusal = first["status"].partition(": ")
    is_refused = status == REFUSED
    varied = [pair for pair in first["vary"].split("; ") if pair]  # as in "shard=label; wire=f16"
    return {
        "allreduce": str(first["method"]),
        "platform": str(first["platform"]),
        "budget_s": first["budget_s"] or None,
        "vary": dict(pair.split("=", 1) for pair in varied),
        "panel": first["panel"],
        "workers": first["workers"],
        "steps": None if is_refused else round(mean(column(finished or runs, "steps"))),
        "simulated_s": _mean_or_none(column(finished, "simulated_s")),
        "bytes_per_worker": _mean_or_none(column(finished, "bytes_per_worker")),
        "score": first["score"],
        "better": first["better"],
        "mean": _mean_or_none(values),
        "least": min(values, default=None),
        "most": max(values, default=None),
        "values": values,
        "diverged": len(where(runs, status=DIVERGED)),
        "refused": refusal if is_refused else None,
        "spec": first["spec"],
        "bucket": str(first["bucket"]),
        "wire": "/".join(_distinct(runs, "wire")),
        "tuned": _distinct(runs, "tuned"),
        "trials": max(column(runs, "trials")),
        "at_edge": "yes" in column(runs, "at_edge"),
    }


def is_ranked(summary: Row) -> bool:
    """True if a method has a range to compare: several seeds, of which none has diverged."""
    return len(summary["values"]) > 1 and not summary["diverged"]


def ahead(one: Row, other: Row) -> bool:
    """True if the worst seed of one summary is better than the best seed of the other."""
    if one["better"] == "higher":
        return bool(one["least"] > other["most"])
    return bool(one["most"] < other["least"])


def _table_order(summary: Row) -> tuple[bool, int, float]:
    """Sort the best mean first. Methods with divergences follow, and then those without a mean."""
    if summary["mean"] is None:
        return True, summary["diverged"], 0
    sign = -1 if summary["better"] == "higher" else 1
    return False, summary["diverged"], sign * summary["mean"]


def _why_not_ranked(summary: Row) -> str:
    if summary["refused"]:
        return REFUSED
    if summary["diverged"]:
        seeds = summary["diverged"] + len(summary["values"])
        return f"diverged in {summary['diverged']} of {seeds} seeds"
    if not is_ranked(summary):
        return "one seed: not ranked"
    return "not ranked"  # No other method has a range.


def _place(summary: Row, ranked: Rows) -> str:
    """Return a place such as "1", or the possible places such as "2-3" if ranges overlap."""
    best = 1 + sum(ahead(other, summary) for other in ranked)
    worst = len(ranked) - sum(ahead(summary, other) for other in ranked)
    return str(best) if best == worst else f"{best}-{worst}"


def _verdict(summary: Row, ranked: Rows) -> str:
    def is_behind(method: Row) -> bool:
        return any(ahead(other, method) for other in ranked)

    if is_behind(summary):
        return BEHIND
    leading = [method for method in ranked if not is_behind(method)]
    return BEST if len(leading) == 1 else NO_DIFFERENCE


def _judged(summaries: Rows) -> Rows:
    """Sort one panel's summaries, and add their places and verdicts."""
    panel = sorted(summaries, key=_table_order)
    ranked = [summary for summary in panel if is_ranked(summary)]
    for summary in panel:
        if is_ranked(summary) and len(ranked) > 1:
            summary["place"] = _place(summary, ranked)
            summary["verdict"] = _verdict(summary, ranked)
        else:
            summary["place"] = None
            summary["verdict"] = _why_not_ranked(summary)
    return panel


def panels(runs: Rows) -> dict[str, Rows]:
    """Return each panel by its title. Its best method comes first."""
    found = {}
    for title, panel_runs in groups(where(runs, purpose="result"), "panel").items():
        by_method = groups(panel_runs, "method")
        found[title] = _judged([_summary(method_runs) for method_runs in by_method.values()])
    return found


def leaders(panel: Rows) -> list[str]:
    """Return the names of the ranked methods that are behind no other."""
    leading = (BEST, NO_DIFFERENCE)
    return [summary["allreduce"] for summary in panel if summary["verdict"] in leading]


def conclusion(panel: Rows) -> str:
    """Say in one phrase which method wins."""
    names = leaders(panel)
    if not names:
        return "no ranking: that needs two methods with two finished seeds each"
    if len(names) > 1:
        return f"no difference between {joined(names)}"
    direction = "highest" if panel[0]["better"] == "higher" else "lowest"
    return f"{names[0]} ends {direction}"


# ---- the table ----


def mean_and_range(summary: Row) -> str:
    """Format a summary's mean and range, as in 85.1 (84.9..85.4)."""
    if summary["mean"] is None:
        return "-"
    middle, least, most = (summary[key] for key in ("mean", "least", "most"))
    if summary["score"] in PERCENT:
        return stats.with_range(100 * middle, 100 * least, 100 * most, ".1f")
    return stats.with_range(middle, least, most, "#.4g")


def _quantity(row: Row) -> str:
    return f"{row['score']} in %" if row["score"] in PERCENT else str(row["score"])


def _about_scores(runs: Rows) -> str:
    seeds = plural(len(_distinct(runs, "seed")), "seed")
    return (
        f"Mean (range) of {_quantity(runs[0])} over {seeds}; {runs[0]['better']} is better. "
        "A method is behind only if its range does not overlap that of a better one."
    )


def _about_conditions(runs: Rows) -> str:
    if runs[0]["budget_s"] == "":
        text = "All methods take **equal steps**, so one that exchanges less gets less time."
    else:
        text = "All methods get the same simulated time."
    wires = _distinct(runs, "wire")
    if len(wires) == 1:
        text += f" They all send {wires[0]}."
    elif len(wires) > 1:
        text += " Their wire formats differ."
    return text


def _about_tuning(runs: Rows) -> str:
    tuned_by = _distinct(runs, "tuned_by")
    if not tuned_by:
        return "**Nothing is tuned.**"
    text = f"Tuned by {tuned_by[0]}."
    untuned = [str(method) for method in _distinct(where(runs, trials=0), "method")]
    if untuned:
        text += f" **The effort is unequal**, because --tune names nothing for {joined(untuned)}."
    return text


def method_of(runs: Rows) -> str:
    """Return the sentences that say how the study was made."""
    reported = where(runs, purpose="result")
    described = where(reported, status=OK) or reported
    lines = [f"{subject}." for subject in _distinct(reported, "subject")]
    lines += [_about_scores(described), _about_conditions(described), _about_tuning(described)]
    return "\n".join(lines) + "\n"


def _runs_as(summary: Row) -> str:
    if summary["refused"]:
        return ""
    return " ".join(summary[key] for key in ("spec", "bucket", "wire") if summary[key])


def _tuned(summary: Row) -> str:
    if not summary["trials"]:
        return ""
    settings = " / ".join(summary["tuned"])
    edge = ", at the edge" if summary["at_edge"] else ""
    return f"{settings} ({summary['trials']}{edge})"


def _cells(summary: Row) -> dict[str, Any]:
    """Return a method's line of the table, by the titles of the columns.

    The first TEXT_COLUMNS of them are aligned left.
    """
    seconds = summary["simulated_s"]
    return {
        "method": summary["allreduce"],
        "verdict": summary["verdict"],
        "runs as": _runs_as(summary),
        "tuned (trials)": _tuned(summary),
        "place": summary["place"] or "-",
        "score": mean_and_range(summary),
        "steps": summary["steps"] or "-",
        "simulated s": f"{seconds:.4g}" if seconds else "-",
    }


def _panel_table(panel: Rows) -> str:
    lines = [_cells(summary) for summary in panel]
    head = [_quantity(panel[0]) if title == "score" else title for title in lines[0]]
    return markdown(head, [list(line.values()) for line in lines], texts=TEXT_COLUMNS, padded=True)


def table(runs: Rows) -> str:
    """Return the text of table.md."""
    parts = [method_of(runs)]
    for title, panel in panels(runs).items():
        parts.append(f"{title}: {conclusion(panel)}.\n\n{_panel_table(panel)}")
        for summary in panel:
            if summary["refused"]:
                parts.append(f"{summary['allreduce']} is refused: {summary['refused']}.\n")
    return "\n".join(parts)
