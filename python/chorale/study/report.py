"""The table and the sentences of a study, for the ranking in verdicts.py."""

from __future__ import annotations

import re
from typing import Any, Callable, Sequence

from chorale._common.text import plural
from chorale.lab import stats
from chorale.lab.tables import Row, Rows, markdown, where
from chorale.results import released
from chorale.results.networks import STEP_NOTE
from chorale.results.training import scored_models

from . import paired, verdicts
from .markup import literal
from .subjects.runs import SCRIPTS_WIRE
from .verdicts import Panel, distinct

PERCENT = ("top1", "top5")  # The table shows these scores in percent.
TEXT_COLUMNS = 4  # of a panel's table
NOT_DECIDED = "not decided"  # This is how people read the verdict NO_DIFFERENCE.
FEW_SEEDS = 6  # With fewer, the intervals are so wide that the table suggests more.


def joined(names: Sequence[str]) -> str:
    """Return a list such as "a, b and c"."""
    if len(names) == 1:
        return names[0]
    return f"{', '.join(names[:-1])} and {names[-1]}"


def mean_and_range(summary: Row) -> str:
    """Format a summary's mean and range, as in 85.1 (84.9..85.4)."""
    if summary["mean"] is None:
        return "-"
    middle, least, most = (summary[key] for key in ("mean", "least", "most"))
    if summary["score"] in PERCENT:
        return stats.with_range(100 * middle, 100 * least, 100 * most, ".1f")
    return stats.with_range(middle, least, most, "#.4g")


def lead_text(summary: Row) -> str:
    """Format a summary's lead and its interval, as in +0.97 (+0.28..+1.66)."""
    if summary["lead"] is None:
        return "-"
    scale, form = (100, "+.2f") if summary["score"] in PERCENT else (1, "+.3g")
    if summary["lead_interval"] is None:
        return format(scale * summary["lead"], form)
    least, most = summary["lead_interval"]
    return stats.with_range(scale * summary["lead"], scale * least, scale * most, form)


# ---- conclusions ----


def _seeds_text(panel: Panel, one: Row, other: Row) -> str:
    seeds = panel.seeds_to_decide(one, other)
    return f"more than {paired.MOST_SEEDS} seeds" if seeds is None else f"about {seeds} seeds"


def _about_undecided(panel: Panel, leaders: Rows) -> str:
    names = joined([leader["allreduce"] for leader in leaders])
    first, *others = leaders
    unequal = [other for other in others if other["values"] != first["values"]]
    if not unequal:
        return f"no difference between {names}, whose scores are equal"
    if len(leaders) == 2:
        return f"{NOT_DECIDED} between {names}, which would take {_seeds_text(panel, *leaders)}"
    needs = [f"from {row['allreduce']} with {_seeds_text(panel, first, row)}" for row in unequal]
    return f"{NOT_DECIDED} between {names}; {first['allreduce']} would separate {joined(needs)}"


def _about_baseline(panel: Panel, baseline: Row) -> str:
    name = baseline["allreduce"]
    if not verdicts.is_ranked(baseline):
        return f"no verdicts: the baseline {name} needs two seeds, and must finish all of them"
    rivals = panel.rivals()
    ahead, behind = (
        [f"{row['allreduce']} by {lead_text(row)}" for row in where(rivals, verdict=verdict)]
        for verdict in (verdicts.AHEAD, verdicts.BEHIND)
    )
    tied = where(rivals, verdict=verdicts.NO_DIFFERENCE)
    equal = [row["allreduce"] for row in tied if row["values"] == baseline["values"]]
    undecided = [
        f"{row['allreduce']} (would take {_seeds_text(panel, row, baseline)})"
        for row in tied
        if row["values"] != baseline["values"]
    ]
    groups = {"ahead": ahead, "behind": behind, "equal": equal, NOT_DECIDED: undecided}
    clauses = [f"{words}: {joined(names)}" for words, names in groups.items() if names]
    if not clauses:
        return f"no verdicts: nothing besides the baseline {name} has finished all its seeds"
    return f"against {name}, {'; '.join(clauses)}"


def _about_methods(panel: Panel) -> str:
    leaders = panel.leaders()
    if not leaders:
        return "no ranking: that needs two methods with two finished seeds each"
    if len(leaders) > 1:
        return _about_undecided(panel, leaders)
    (best,) = leaders
    text = f"{best['allreduce']} ends {'highest' if best['better'] == 'higher' else 'lowest'}"
    if best["lead"] is not None:
        text += f", with a lead of {lead_text(best)} over {best['lead_over']}"
    return text


def _about_control(control: Row, shown: Callable[[str], str]) -> str:
    """Return "" unless the control's mean is better than that of the first method."""
    if control["lead"] is None or control["lead"] <= 0:
        return ""
    name = f'"{shown(control["allreduce"])}"'
    first = shown(control["lead_over"])
    if control["verdict"] == verdicts.AHEAD:
        return f"**{name} beats {first}** by {lead_text(control)}"
    return f"{name} has a better mean than {first} by {lead_text(control)}, which may be chance"


def conclusion(panel: Panel, shown: Callable[[str], str] = str) -> str:
    """Say which method wins, and whether a control does better. `shown` formats the names."""
    if panel.baseline is not None:
        return shown(_about_baseline(panel, panel.baseline))
    text = shown(_about_methods(panel))
    phrases = [_about_control(control, shown) for control in panel.controls]
    about_controls = [phrase for phrase in phrases if phrase]
    if about_controls:
        text += f"; but {', and '.join(about_controls)}"
    return text


def limits(runs: Rows) -> str:
    """Say for what the conclusions hold."""
    results = where(runs, purpose=verdicts.RESULT)
    models = [str(model) for model in distinct(results, "model")]
    batches = [str(batch) for batch in sorted(distinct(results, "batch"))]
    names = [str(name) for name in distinct(results, "method")]
    model = joined(models) if models else "this model"
    batch = f"batches of {joined(batches)} per worker" if batches else "its batch"
    text = f"These conclusions hold only for {model} with {batch}. "
    text += f"The only candidates were {joined(names)}."
    if not where(runs, purpose=verdicts.CONTROL):
        text += " No control ran, so one worker or compressed synchronous training may do better."
    return text


# ---- how the study was made ----


def _quantity(row: Row) -> str:
    return f"{row['score']} in %" if row["score"] in PERCENT else str(row["score"])


def _about_scores(runs: Rows, baseline: str | None) -> str:
    seeds = len(distinct(runs, "seed"))
    text = (
        f"Mean (range) of {literal(_quantity(runs[0]))} over {plural(seeds, 'seed')}; "
        f"{runs[0]['better']} is better."
    )
    if baseline is None:
        text += (
            "\nA lead is the mean gain on equal seeds: the first method's over the second, and any "
            "other's over the first."
        )
    else:
        text += (
            f"\nA lead is the mean gain over the baseline {literal(baseline)} on equal seeds. "
            "The other rows are not compared with each other."
        )
    if seeds > 1:
        text += "\nIts 95 % interval allows for all comparisons in this table."
    if seeds < FEW_SEEDS:
        text += f" Use --seeds={FEW_SEEDS} or more to tell close methods apart."
    return text


def _about_scored_models(runs: Rows) -> list[str]:
    """Return a sentence, or none for the rows of a release that did not note the model."""
    models = distinct(runs, "scored_model")
    if not models:
        return []
    if len(models) == 1:
        return [f"The score describes the {scored_models.words(models[0])}."]
    clauses = []
    for model in models:
        names = [literal(name) for name in distinct(where(runs, scored_model=model), "method")]
        clauses.append(f"the {scored_models.words(model)} for {joined(names)}")
    return [f"**The scores describe different models**: {'; '.join(clauses)}."]


def _wire_text(wire: str, scripts_own: str) -> str:
    """Return a value of the column `wire`, with these words for a format that the script chose."""
    return re.sub(rf"\b{SCRIPTS_WIRE}\b", scripts_own, wire)


def _about_conditions(runs: Rows) -> str:
    if runs[0]["budget_s"] == "":
        text = "All methods take **equal steps**, so one that exchanges less gets less time."
    else:
        text = "All methods get the same simulated time."
    wires = distinct(runs, "wire")
    if len(wires) == 1:
        sent = _wire_text(wires[0], "a format that the script chooses")
        text += f" All methods send {literal(sent)}."
    elif len(wires) > 1:
        text += " Their wire formats differ."
    return text


def _about_tuning(runs: Rows) -> str:
    tuned_by = distinct(runs, "tuned_by")
    if not tuned_by:
        return "**Nothing is tuned.**"
    text = f"Tuned by {literal(tuned_by[0])}."
    untuned = [literal(method) for method in distinct(where(runs, trials=0), "method")]
    if untuned:
        text += (
            f" **The tuning effort differs**, because --tune names nothing for {joined(untuned)}."
        )
    return text


def method_of(runs: Rows) -> str:
    """Return the sentences that say how the study was made."""
    results = where(runs, purpose=verdicts.RESULT)
    described = where(results, status=verdicts.OK) or results
    controls = where(runs, purpose=verdicts.CONTROL, status=verdicts.OK)
    lines = [literal(f"{subject}.") for subject in distinct(results, "subject")]
    baseline = verdicts.baseline_name(results)
    lines.append(_about_scores(described, baseline))
    lines += _about_scored_models([*described, *controls])
    lines.append(_about_conditions(described))
    lines.append(_about_tuning([*described, *controls]))
    if controls and baseline is None:
        lines.append("A control's verdict compares it with the first method.")
    return "\n".join(lines) + "\n"


# ---- the table ----


def _runs_as(summary: Row) -> str:
    if summary["refused"]:
        return ""
    wire = _wire_text(summary["wire"], "(script's format)")
    chosen = released.chosen_options(summary["spec"], summary.get("resolved_method") or "")
    return " ".join(word for word in (summary["spec"], chosen, summary["bucket"], wire) if word)


def _tuned(summary: Row) -> str:
    if not summary["trials"]:
        return ""
    settings = " / ".join(summary["tuned"])
    edge = ", at the edge" if summary["at_edge"] else ""
    return f"{settings} ({summary['trials']}{edge})"


def _verdict_text(summary: Row) -> str:
    """Only runs with equal scores on every seed are known not to differ."""
    is_equal = summary["lead_interval"] == (0, 0)
    is_undecided = summary["verdict"] == verdicts.NO_DIFFERENCE and not is_equal
    return NOT_DECIDED if is_undecided else str(summary["verdict"])


def _cells(summary: Row) -> dict[str, Any]:
    """Return a method's line of the table, by the titles of the columns.

    The first TEXT_COLUMNS of them are aligned left.
    """
    seconds = summary["simulated_s"]
    return {
        "method": summary["allreduce"],
        "verdict": _verdict_text(summary),
        "runs as": _runs_as(summary),
        "tuned (trials)": _tuned(summary),
        "place": summary["place"] or "-",
        "score": mean_and_range(summary),
        "lead": lead_text(summary),
        "steps": summary["steps"] or "-",
        "simulated s": f"{seconds:.4g}" if seconds else "-",
    }


def panel_table(panel: Panel) -> str:
    """Return a line for each method and control."""
    summaries = [*panel.methods, *panel.controls]
    lines = [_cells(summary) for summary in summaries]
    head = [_quantity(summaries[0]) if title == "score" else title for title in lines[0]]
    body = [[literal(cell) for cell in line.values()] for line in lines]
    return markdown([literal(title) for title in head], body, texts=TEXT_COLUMNS, padded=True)


def _one_of_each_kind(warnings: Sequence[str]) -> list[str]:
    """Each seed can give the same warning with other counts."""
    by_kind: dict[str, list[str]] = {}
    for warning in warnings:
        by_kind.setdefault(re.sub(r"\d+", "", warning), []).append(warning)
    return [
        first if not others else f"{first.rstrip('.')} (other runs have other numbers)"
        for first, *others in by_kind.values()
    ]


def remarks(panel: Panel) -> list[str]:
    """Return a sentence for each refusal, and for each distinct warning of the reported runs."""
    sentences = []
    names_by_warning: dict[str, list[str]] = {}
    for summary in [*panel.methods, *panel.controls]:
        if summary["refused"]:
            sentences.append(f"{summary['allreduce']} cannot run: {summary['refused']}.")
        for warning in _one_of_each_kind(summary["warnings"]):
            names_by_warning.setdefault(warning, []).append(summary["allreduce"])
    for warning, names in names_by_warning.items():
        sentences.append(f"The runs of {joined(names)} warn: {warning.rstrip('.')}.")
    return sentences


def table(runs: Rows) -> str:
    """Return the text of table.md."""
    parts = [method_of(runs)]
    for title, panel in verdicts.panels(runs).items():
        parts.append(f"{literal(title)}: {conclusion(panel, literal)}.\n\n{panel_table(panel)}")
        parts += [f"{literal(sentence)}\n" for sentence in remarks(panel)]
    if any(run["simulated_s"] for run in runs):
        parts.append(f"{STEP_NOTE}\n")
    return "\n".join([*parts, f"{literal(limits(runs))}\n"])
