"""Says in one sentence for each kind what is doubtful about a sweep's cells, and what to do."""

from __future__ import annotations

from typing import Sequence

from chorale._common.text import plural
from chorale.results import doubts, networks
from chorale.results.cells import MARKS, Cell
from chorale.results.networks import Network
from chorale.results.text.conclusion import names_of

# By doubts.kind_of(). Each follows a number of cells.
DOUBTS = {
    "busy": "ran on a busy machine: repeat the command with --retry when it is idle",
    "wide": "ended with a wide interval: add --retry and a higher --cell-seconds",
    "processors": "ran into the CPUs' limit: use fewer workers, or a slower emulated network",
    "gpu": "had workers that share a GPU, which show no scaling: give each worker its own GPU",
    "images": "waited for images: add cores or --loaders, or use --data=synthetic",
    "host": "measured chorale's time for issuing messages, not the network ({names}): "
    "a larger --bucket or --batch reduces its share",
    "fallback": "used a slow fallback ({doubt}): fix its cause, and add --retry",
    "other": "may be distorted ({doubt}): add --retry on an idle machine",
}


def _about_doubts(cells: Sequence[Cell]) -> list[str]:
    by_kind: dict[str, list[Cell]] = {}
    for cell in cells:
        if cell.mark:
            by_kind.setdefault(doubts.kind_of(cell), []).append(cell)
    found = []
    for kind, doubted in by_kind.items():
        first = doubted[0]
        pattern = DOUBTS.get(kind, DOUBTS["other"])
        what = pattern.format(names=names_of(doubted), doubt=first.row["doubt"])
        found.append(f"? {plural(len(doubted), 'configuration')} {what}.")
    return found


def _about_rejections(cells: Sequence[Cell]) -> list[str]:
    found = []
    drifting = [cell for cell in cells if not cell.trainable]
    if drifting:
        cause = "sums that round differently on each worker would let the models drift apart"
        found.append(f"Not ranked: {names_of(drifting)}, because {cause}.")
    refused = [cell for cell in cells if cell.row["status"] == "refused"]
    if refused:
        first = refused[0]
        example = f"{first.spec} on {first.workers}: {first.row['reason'].rstrip('.')}"
        found.append(
            f"chorale refused {plural(len(refused), 'configuration')}, beginning with {example}."
        )
    return found


def sentences(shown: Sequence[Network]) -> list[str]:
    """Return the sentences. Each begins with the mark that its cells have in tables, if any."""
    cells = networks.cells_of(shown)
    found = [f"* {MARKS['*']}."] if "*" in networks.marks_of(shown) else []
    found += [*_about_doubts(cells), *_about_rejections(cells)]
    asynchronous = [cell for cell in cells if cell.asynchronous]
    if asynchronous:
        found.append(f"{names_of(asynchronous)}: {asynchronous[0].exchange_facts[0]}.")
    return found
