"""The table of a study. It depends on nothing but the rows of runs.csv, which has one row per training.

A method is ahead of another only if its worst seed is better than the other's best one.
"""

from __future__ import annotations

from statistics import mean
from typing import Any, Sequence

from .tables import Row, Rows, column, groups, markdown, where

PERCENT = ("top1", "top5")


def joined(names: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def distinct(rows: Rows, key: str) -> list[Any]:
    return [value for value in dict.fromkeys(column(rows, key)) if value != ""]


def summary(runs: Rows) -> Row:
    """Describe one method's reported runs. The mean and its range leave out the runs that diverged."""
    first, done = runs[0], where(runs, status="ok")
    values = column(done, "value")
    refused = first["status"].partition(": ")[2] if first["status"].startswith("refused") else ""
    return {
        "allreduce": str(first["method"]),
        "platform": str(first["platform"]),
        "budget_s": first["budget_s"] or None,
        "vary": dict(pair.split("=", 1) for pair in first["vary"].split("; ") if pair),
        "panel": first["panel"],
        "workers": first["workers"],
        "steps": None if refused else round(mean(column(done or runs, "steps"))),
        "simulated_s": mean(column(done, "simulated_s")) if done else None,
        "bytes_per_worker": mean(column(done, "bytes_per_worker")) if done else None,
        "score": first["score"],
        "better": first["better"],
        "mean": mean(values) if values else None,
        "least": min(values, default=None),
        "most": max(values, default=None),
        "values": values,
        "diverged": len(where(runs, status="diverged")),
        "refused": refused or None,
        "spec": first["spec"],
        "bucket": str(first["bucket"]),
        "wire": "/".join(distinct(runs, "wire")),
        "tuned": distinct(runs, "tuned"),
        "trials": max(column(runs, "trials")),
        "at_edge": "yes" in column(runs, "at_edge"),
    }


def is_ranked(row: Row) -> bool:
    return len(row["values"]) > 1 and not row["diverged"]


def ahead(one: Row, other: Row) -> bool:
    return bool(
        one["least"] > other["most"] if one["better"] == "higher" else one["most"] < other["least"]
    )


def judged(panel: Rows) -> Rows:
    """Sort one panel's methods, and add their places and verdicts."""
    sign = -1 if panel[0]["better"] == "higher" else 1
    rows = sorted(
        panel, key=lambda row: (row["mean"] is None, row["diverged"], sign * (row["mean"] or 0))
    )
    ranked = list(filter(is_ranked, rows))
    leaders = [row for row in ranked if not any(ahead(other, row) for other in ranked)]
    for row in rows:
        row["place"] = None
        if not is_ranked(row) or not ranked[1:]:
            diverged = (
                row["diverged"]
                and f"diverged in {row['diverged']} of {row['diverged'] + len(row['values'])} seeds"
            )
            row["verdict"] = (
                "refused"
                if row["refused"]
                else diverged or "one seed: " * (not is_ranked(row)) + "not ranked"
            )
            continue
        best, worst = (
            1 + sum(ahead(other, row) for other in ranked),
            len(ranked) - sum(ahead(row, other) for other in ranked),
        )
        row["place"] = str(best) if best == worst else f"{best}-{worst}"
        row["verdict"] = (
            "behind" if row not in leaders else "no difference" if leaders[1:] else "best"
        )
    return rows


def panels(rows: Rows) -> dict[str, Rows]:
    """Return each panel's methods, the best one first."""
    return {
        panel: judged(list(map(summary, groups(own, "method").values())))
        for panel, own in groups(where(rows, purpose="result"), "panel").items()
    }


def leaders(panel: Rows) -> list[str]:
    return [row["allreduce"] for row in panel if row["verdict"] in ("best", "no difference")]


def conclusion(panel: Rows) -> str:
    names, others = (
        leaders(panel),
        [row["allreduce"] for row in panel if row["verdict"] == "behind"],
    )
    if len(names) + len(others) < 2:
        return "no ranking: that needs two methods with two finished seeds each"
    if not names[1:]:
        return f"{names[0]} ends {'highest' if panel[0]['better'] == 'higher' else 'lowest'}"
    return f"no difference between {joined(names)}"


def spread(row: Row) -> str:
    """Format the mean and the range, as in 85.1 (84.9..85.4)."""
    if row["mean"] is None:
        return "-"
    factor, form = (100, ".1f") if row["score"] in PERCENT else (1, "#.4g")
    return "{} ({}..{})".format(
        *(format(factor * row[key], form) for key in ("mean", "least", "most"))
    )


def quantity(row: Row) -> str:
    return f"{row['score']} in %" if row["score"] in PERCENT else str(row["score"])


def method_of(rows: Rows) -> str:
    """Return the sentences that say how the study was made."""
    reported = where(rows, purpose="result")
    done = where(reported, status="ok") or reported
    wires, seeds = distinct(done, "wire"), len(distinct(done, "seed"))
    lines = [f"{subject}." for subject in distinct(reported, "subject")]
    lines.append(
        f"Mean (range) of {quantity(done[0])} over {seeds} seed{'s' * (seeds > 1)}; {done[0]['better']} is better. "
        "A method is behind only if its range does not overlap that of a better one."
    )
    lines.append(
        "All methods take **equal steps**, so one that exchanges less gets less time."
        if done[0]["budget_s"] == ""
        else "All methods get the same simulated time."
    )
    lines[-1] += (
        f" They all send {wires[0]}."
        if len(wires) == 1
        else " Their wire formats differ."
        if wires
        else ""
    )
    tuned_by, untuned = (
        distinct(done, "tuned_by"),
        list(map(str, distinct(where(done, trials=0), "method"))),
    )
    lines.append(f"Tuned by {tuned_by[0]}." if tuned_by else "**Nothing is tuned.**")
    if tuned_by and untuned:
        lines[-1] += (
            f" **The effort is unequal**, because --tune names nothing for {joined(untuned)}."
        )
    return "\n".join(lines) + "\n"


def table(rows: Rows) -> str:
    parts = [method_of(rows)]
    for title, panel in panels(rows).items():
        head = [
            "method",
            "verdict",
            "runs as",
            "tuned (trials)",
            "place",
            quantity(panel[0]),
            "steps",
            "simulated s",
        ]
        lines = [
            [
                row["allreduce"],
                row["verdict"],
                ""
                if row["refused"]
                else " ".join(filter(None, [row["spec"], row["bucket"], row["wire"]])),
                f"{' / '.join(row['tuned'])} ({row['trials']}{', at the edge' * row['at_edge']})"
                if row["trials"]
                else "",
                row["place"] or "-",
                spread(row),
                row["steps"] or "-",
                f"{row['simulated_s']:.4g}" if row["simulated_s"] else "-",
            ]
            for row in panel
        ]
        parts.append(
            f"{title}: {conclusion(panel)}.\n\n{markdown(head, lines, texts=4, padded=True)}"
        )
        parts += [
            f"{row['allreduce']} is refused: {row['refused']}.\n" for row in panel if row["refused"]
        ]
    return "\n".join(parts)
