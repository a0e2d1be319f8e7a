"""How the workers of a sweep's cells are spread over nodes.

One table may hold the rows of several sweeps. Only cells whose nodes have the same size are
ranked together.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Sequence

from chorale._common.nodes import node_sizes
from chorale._common.text import plural
from chorale.results import released, runs
from chorale.results.cells import Cell

OF_PLATFORM = 0  # stands for the size of a node that a simulated cell left to its platform
EVEN = re.compile(r"(?P<nodes>[0-9]{1,9})x(?P<size>[0-9]{1,9})")
LISTED = re.compile(r"[0-9]{1,9}(\+[0-9]{1,9})*")


class Layout(NamedTuple):
    """Both fields are 0 if the layout is unknown."""

    nodes: int = 0
    size: int = 0  # the workers on the fullest node


def parse(text: str) -> Layout:
    """Read a layout such as 2x4 or 4+2."""
    even = EVEN.fullmatch(text)
    if even:
        return Layout(int(even["nodes"]), int(even["size"]))
    if not LISTED.fullmatch(text):
        return Layout()
    sizes = [int(size) for size in text.split("+")]
    return Layout(len(sizes), max(sizes))


def filled(workers: int, size: int) -> str:
    """Spell the layout of node_sizes() as a value of --nodes."""
    sizes = node_sizes(workers, size)
    if sizes[-1] == size:
        return f"{len(sizes)}x{size}"
    return "+".join(map(str, sizes))


def of_cell(cell: Cell) -> Layout:
    """Return the layout that ran. Simulated rows up to 0.6.0 mostly do not record it."""
    return parse(cell.row["nodes"])


def phrase(cells: Sequence[Cell], noun: str) -> str:
    """Describe the nodes, as in "4 GPUs per node". Return "" if no row records them."""
    known = [layout for layout in map(of_cell, cells) if layout.nodes]
    sizes = sorted({layout.size for layout in known if layout.nodes > 1})
    if not sizes:
        return "one node" if known else ""
    *smaller, largest = sizes
    text = " or ".join([*map(str, smaller), plural(largest, noun)]) + " per node"
    are_only_groups = all(cell.row["launcher"] == "local" for cell in cells)
    return f"{text} (all on one host)" if are_only_groups else text


def requested_size(cell: Cell) -> int | None:
    """Return the size of a node by the cell's key, which a failed cell has too.

    Return None if the workers share one node, which may have room for more.
    """
    settings = released.settings_of(cell.row["key"])
    if "per-node" in settings:
        return parse(settings["per-node"]).size
    layout = parse(settings.get("nodes", ""))
    if cell.row["mode"] in runs.ON_PLATFORM and not layout.nodes:
        return OF_PLATFORM
    return layout.size if layout.nodes > 1 else None


def split(cells: Sequence[Cell]) -> list[list[Cell]]:
    """Divide cells that agree in everything else by the size of their nodes."""
    sizes = {cell: requested_size(cell) for cell in cells}
    # By default an emulated host has two workers, except that a single pair gets two hosts.
    pairs = [cell for cell in cells if cell.row["link"] and cell.workers == 2]
    only_pairs_are_alone = pairs == [cell for cell in cells if sizes[cell] == 1]
    if only_pairs_are_alone and 2 in sizes.values():
        sizes.update(dict.fromkeys(pairs, 2))
    known = sorted({size for size in sizes.values() if size})
    parts: dict[int | None, list[Cell]] = {}
    for cell, size in sizes.items():
        if size is None:
            size = next((each for each in known if each >= cell.workers), None)
        parts.setdefault(size, []).append(cell)
    return list(parts.values())
