"""Builds the row of a cell around the fields that its simulation or its runs have given."""

from __future__ import annotations

import time
from typing import Any, Callable, Dict, Mapping

from chorale._common.errors import Failure, Refused
from chorale._common.text import plural
from chorale.results import released, runs
from chorale.results.cells import allreduce_of

from ..command_line.values import stem
from ..grid import catalogue, commands
from ..grid.cells import Cell, Row
from ..grid.describe import key_of
from ..grid.settings import Settings

Fields = Dict[str, Any]  # some columns of a row, with values of any type
SIMULATED_WINDOW = 4  # the default of chorale sim


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def _text(value: Any) -> str:
    if value is None:
        return ""
    return released.digits(value) if isinstance(value, float) else runs.stored_text(value)


def complete(fields: Mapping[str, Any]) -> Row:
    """Return a row with all columns. None, nan and infinity become empty fields."""
    return {column: _text(fields.get(column)) for column in runs.COLUMNS}


def _fields_of_simulation(settings: Settings, cell: Cell) -> Fields:
    options = {**settings.options, **dict(cell.own)}
    return {
        "baseline": f"1 worker, key={key_of(settings, cell.baseline)}",
        "platform": stem(settings.platforms[cell.platform].source),
        "nodes": settings.nodes(cell),
        "repeats": 1,
        "window": options["window"] or SIMULATED_WINDOW,
    }


def _fields_of_workers(settings: Settings, cell: Cell) -> Fields:
    threads = f"{settings.threads} thread{'' if settings.threads == 1 else 's'}"
    data_name = settings.data.rpartition("@")[0] or settings.data
    return {
        "baseline": f"1 worker, {threads}, key={key_of(settings, cell.baseline)}",
        "transport": "" if settings.uses_library(cell) else settings.transport(cell),
        "threads": settings.threads,
        "warmup_steps": settings.steps(cell.mode).untimed,
        "processor": settings.processor,
        "link": cell.link_name,
        "launcher": settings.hosts.name if cell.link else settings.launcher(cell).name,
        "hosts": "" if settings.cluster else settings.host,
        "data": data_name if cell.mode.trains_model else "",
        "platform": stem(settings.platforms[cell.platform].source) if cell.mode.has_peers else "",
    }


def planned_row(settings: Settings, cell: Cell) -> Row:
    """Return a row with the fields that are known before anything has run."""
    options = {**settings.options, **dict(cell.own)}
    fields = {
        "key": key_of(settings, cell),
        "allreduce": cell.spec,
        "entry_options": " ".join(f"{name}={text}" for name, text in cell.own),
        "kind": settings.kind(cell),
        "workers": cell.workers,
        "mode": cell.mode.name,
        "device": cell.mode.device(options, stem(settings.profile.path)),
        "batch": settings.batch_of(cell),
        "bucket_bytes": options["bucket"],
        "commit": settings.program.commit,
        "program": settings.program.hash,
        "host": settings.host,
        "started": now(),
        "defaults": runs.RELEASE,
    }
    for name in "seed", "wire", "overlap", "segment", "window", "scaling":
        fields[name] = options[name]
    further = _fields_of_workers if cell.mode.starts_workers else _fields_of_simulation
    return complete({**fields, **further(settings, cell)})


def _form_fields(settings: Settings, cell: Cell) -> Fields:
    """Return the fields that say how the cell's method exchanged."""
    if cell.workers == 1 or settings.kind(cell) != "method":
        return {}
    spec = commands.full_spec(settings, cell)
    partners = settings.forms.partners(spec, commands.layout_words(settings, cell))
    return {"schedule": settings.forms.schedule(spec), **partners}


def _exchange_fields(settings: Settings, cell: Cell, results: Fields) -> Fields:
    """Return what `auto` chose, and the error of a format with pages. A training knows both."""
    spec = commands.full_spec(settings, cell)
    wire = results["wire"]
    has_auto = allreduce_of(results["resolved_method"] or spec) == "auto"
    if cell.workers == 1 or not (has_auto or settings.forms.has_pages(wire)):
        return {"decided": None, "wire_sum_error": None}
    known = results
    if not cell.mode.trains_model or cell.mode.has_peers:
        words = commands.exchange_words(settings, cell, wire, results["bucket_bytes"])
        known = settings.forms.exchange(spec, words)
    decided = known.get("decided") if has_auto else None
    return {"decided": decided, "wire_sum_error": known.get("wire_sum_error")}


def _check_batch(settings: Settings, cell: Cell) -> None:
    batch = settings.batch(cell.mode)
    if settings.options["scaling"] == "strong" and batch % cell.workers:
        cause = f"{cell.workers} workers cannot share a global batch of {batch} evenly"
        raise Refused(f"{cause}: use another --batch")


def check_files(settings: Settings, cell: Cell) -> None:
    """Raise Failure if a file that the spec names has changed since the key was computed."""
    if cell.spec not in settings.identities:
        return
    present = catalogue.identities(settings.program.path, [cell.spec])
    if present.get(cell.spec) != settings.identities[cell.spec]:
        raise Failure("a file that the algorithm reads changed meanwhile: run the sweep again")


def _reason(settings: Settings, error: Exception) -> str:
    """Name the user's files instead of the sweep's copies, which it deletes when it ends."""
    sources = [platform.source for platform in settings.platforms]
    originals = {copy.path: source for copy, source in zip(settings.platform_files, sources)}
    originals[settings.profile.path] = settings.options["profile"] or settings.profile.path
    text = str(error)
    for copy, original in originals.items():
        text = text.replace(copy, original)
    return text


def finished_row(settings: Settings, cell: Cell, run: Callable[[Cell], Fields]) -> Row:
    """Run the cell. If that fails, the row has the reason."""
    fields: Fields = planned_row(settings, cell)
    try:
        _check_batch(settings, cell)
        results = run(cell)
        check_files(settings, cell)
        fields.update(results, **_form_fields(settings, cell), status="ok")
        fields.update(_exchange_fields(settings, cell, results))
    except Refused as refusal:
        fields.update(status="refused", reason=_reason(settings, refusal))
    except Failure as failure:
        fields.update(status="failed", reason=_reason(settings, failure))
    except (OSError, KeyError, ValueError, ZeroDivisionError) as error:
        fields.update(status="failed", reason=f"{type(error).__name__}: {error}")
    return complete(fields)


def copied_row(settings: Settings, cell: Cell, source: Row) -> Row:
    """Give the cell the times of the row `source`, but not its loss, which can differ."""
    # The rest of the key stays, because the source may come from another build or kind of node.
    key = " ".join([key_of(settings, cell).split()[0], *source["key"].split()[1:]])
    row = {**source, "key": key, "allreduce": cell.spec, "kind": settings.kind(cell)}
    row.update(loss="", consensus="", top1="", resolved_method="")
    if source["status"] == "ok" and cell.workers == 1:
        row["reason"] = "1 worker exchanges nothing: times are copied from the baseline"
    elif source["status"] == "ok":
        twin = f"{source['allreduce']} sends the same messages on {plural(cell.workers, 'worker')}"
        row["reason"] = f"{twin}: times are copied from it"
    return complete(row)
