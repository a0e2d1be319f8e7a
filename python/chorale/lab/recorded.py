"""The rows behind the published figures, in experiments/recorded/NAME.csv, and the sections that are generated from them."""

from __future__ import annotations

import functools
import importlib.util
import pathlib
import sys
from typing import Any

from chorale._places import EXPERIMENTS, ROOT

from . import pages, tables
from .tables import Rows

FOLDER, RESULTS, README = EXPERIMENTS / "recorded", ROOT / "docs/results.md", ROOT / "README.md"
PUBLISHED = ROOT / "docs/published.md"


@functools.lru_cache(maxsize=None)
def experiment(name: str) -> Any:
    """Return the class of experiments/NAME.py."""
    spec = importlib.util.spec_from_file_location(f"experiments.{name}", EXPERIMENTS / f"{name}.py")
    assert spec and spec.loader
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return next(
        value
        for value in vars(module).values()
        if hasattr(value, "headline") and value.__module__ == spec.name
    )


def section_names() -> list[str]:
    """Return the sections that can have a file of rows. The papers' further tables have none."""
    names = [*pages.names(RESULTS), *pages.names(PUBLISHED)]
    return [name for name in names if not name.startswith(f"{PUBLISHED.stem}-")]


def bodies() -> dict[str, str]:
    """Return each section of docs/results.md and docs/published.md, and the README's section `headlines`."""
    sections, headlines = {}, []
    for name in section_names():
        path = FOLDER / f"{name}.csv"
        if not path.exists():
            sections[name] = pages.wrapped("No rows have been recorded.")
            continue
        rows = tables.from_csv(path.read_text(encoding="utf-8"))
        first, made_by = rows[0], experiment(rows[0]["experiment"])
        place = "" if made_by.kind == "Simulated" else f" on {first['machine']}"
        origin = f"**{made_by.kind}** {first['date']} at commit {first['commit']}{place}, by `{first['command']}`."
        sections[name] = pages.wrapped(
            f"{origin} [Rows](../experiments/recorded/{path.name}).\n\n{made_by.table(rows)}"
        )
        sections.update(
            (f"{name}-{part}", pages.wrapped(text)) for part, text in made_by.details(rows).items()
        )
        headlines += made_by.headline(rows)
    return {
        **sections,
        "headlines": tables.markdown(["comparison", "result", "limits"], headlines, texts=3),
    }


def stale(**others: str) -> dict[pathlib.Path, str]:
    """Return the right text of each page that differs from the recorded rows, or from these other sections."""
    return pages.stale([RESULTS, PUBLISHED, README], {**bodies(), **others})


def store(section: str, rows: Rows, name: str, command: str) -> None:
    """Keep the rows of the experiment `name`, and write the pages again."""
    origin = {"experiment": name, "command": pages.without_paths(command)}
    tables.write(
        FOLDER / f"{section}.csv", tables.to_csv([{**origin, **row} for row in rows], compact=True)
    )
    for page, text in stale().items():
        tables.write(page, text)
