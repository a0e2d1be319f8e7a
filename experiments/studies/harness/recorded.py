"""The rows behind the published figures, and the manual's sections that are generated from them.

The section NAME comes from experiments/recorded/NAME.csv. The file's column `experiment` names
the script whose class formats the rows. The sections are on RESULTS and its children.
"""

from __future__ import annotations

import functools
import importlib.util
import os
import pathlib
import re
import sys
from typing import Any, Iterator, NamedTuple

from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS, ROOT
from chorale.lab import tables
from chorale.lab.tables import Rows

from . import pages

FOLDER = EXPERIMENTS / "recorded"
STUDIES = EXPERIMENTS / "studies"
RESULTS = ROOT / "docs/results.md"
README = ROOT / "README.md"
README_SUMMARY = "headlines"  # This section of the README lists the highlights.
OWN_PLACE = "highlight-"  # The README's section highlight-NAME takes one highlight off that list.


class Recording(NamedTuple):
    """The rows of one section."""

    name: str
    page: pathlib.Path
    rows: Rows
    made_by: Any  # the subclass of Recordable


@functools.lru_cache(maxsize=None)
def experiment(name: str) -> Any:
    """Import studies/NAME.py, and return the subclass of Recordable that it defines."""
    path = STUDIES / f"{name}.py"
    spec = importlib.util.spec_from_file_location(f"studies.{name}", path)
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    spec.loader.exec_module(module)
    for value in vars(module).values():
        # The module of Recordable imports this one, so a method stands in for issubclass().
        is_experiment = isinstance(value, type) and hasattr(value, "highlight")
        if is_experiment and value.__module__ == spec.name:
            return value
    raise Failure(f"{path} has no experiment: define a subclass of Recordable in it")


def result_pages() -> list[pathlib.Path]:
    """Return the pages that can have a section of recorded rows."""
    return pages.with_children(RESULTS)


def _pages_of_sections() -> Iterator[tuple[str, pathlib.Path]]:
    for page in result_pages():
        for name in pages.names(page):
            yield name, page


def section_names() -> list[str]:
    """Return the sections that can have a file of rows."""
    return [name for name, _ in _pages_of_sections()]


def rows_of(section: str) -> Rows:
    return tables.from_csv((FOLDER / f"{section}.csv").read_text(encoding="utf-8"))


def _recordings() -> Iterator[Recording]:
    for name, page in _pages_of_sections():
        if (FOLDER / f"{name}.csv").exists():
            rows = rows_of(name)
            yield Recording(name, page, rows, experiment(rows[0]["experiment"]))


def _link(recording: Recording) -> str:
    """Return the target of a link from the README to a recording's section."""
    path = os.path.relpath(recording.page, README.parent)
    return f"{path}#{pages.anchor(recording.page, recording.name)}"


def _origin(recording: Recording) -> str:
    """Name the script and the processor. The linked file has the command, date and commit."""
    row = recording.rows[0]
    kind = recording.made_by.kind_of(recording.rows)
    processor = re.sub(r"family \d+, model \d+, |, \d+ GiB, Linux \S+", "", row["machine"] or "")
    place = "" if kind == "Simulated" else f" on {processor}"
    file = os.path.relpath(FOLDER / f"{recording.name}.csv", recording.page.parent)
    return f"**{kind}** by `{row['experiment']}.py`{place} ([raw data]({file}))."


def _body(recording: Recording) -> str:
    table = recording.made_by.excerpt(recording.rows)
    return pages.wrapped(f"{_origin(recording)}\n\n{table}")


def _kind_text(recording: Recording) -> str:
    """Return a text such as "simulated" or "measured on 2 CPU cores"."""
    kind = recording.made_by.kind_of(recording.rows)
    cores = re.search(r"(\d+) (cores?)\b", recording.rows[0]["machine"])
    if kind == "Simulated" or not cores:
        return str(kind.lower())
    return f"{kind.lower()} on {cores[1]} CPU {cores[2]}"


def _readme_sections(recordings: list[Recording]) -> dict[str, str]:
    """Return the README's list of highlights, and each highlight that has its own section."""
    own_places = pages.names(README)
    sections = {README_SUMMARY: ""}
    for recording in recordings:
        sentence = recording.made_by.highlight(recording.rows)
        link = f"([{_kind_text(recording)}]({_link(recording)}))."
        place = OWN_PLACE + recording.name
        if place in own_places:
            text = pages.wrapped(sentence).rstrip()
            sections[place] = f"{text}\n{link}\n" if sentence else ""
        elif sentence:
            text = pages.wrapped(f"* {sentence}").rstrip()
            sections[README_SUMMARY] += f"{text}\n  {link}\n"
    return sections


def bodies() -> dict[str, str]:
    """Return each section of the result pages, and the README's highlights.

    A section without rows is empty, so readers do not see it.
    """
    sections = dict.fromkeys(section_names(), "")
    recordings = list(_recordings())
    for recording in recordings:
        sections[recording.name] = _body(recording)
    return {**sections, **_readme_sections(recordings)}


def stale(**others: str) -> dict[pathlib.Path, str]:
    """Return the right text of each page that differs from the rows, or from these sections."""
    return pages.stale([*result_pages(), README], {**bodies(), **others})


def store(section: str, rows: Rows, name: str, command: str) -> None:
    """Keep the rows of the experiment `name`, and write the pages again."""
    origin = {"experiment": name, "command": pages.without_paths(command)}
    text = tables.to_csv([{**origin, **row} for row in rows], compact=True)
    tables.write(FOLDER / f"{section}.csv", text)
    for page, page_text in stale().items():
        tables.write(page, page_text)
