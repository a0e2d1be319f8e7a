#!/usr/bin/env python3
"""Draws the published figures again.

Most figures follow from rows in experiments/recorded alone, and are the default. The others come
from whole sweeps. Naming one of those runs its study again, which takes minutes, and also records
the study's table, so that the figure and the manual agree.
"""

from __future__ import annotations

import argparse
import importlib
import subprocess
import sys
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
STUDIES = FOLDER.parent / "experiments/studies"
# For each figure, the module in STUDIES, its function, and the recorded rows that this takes.
FROM_ROWS = {
    "bits": ("few_bits.error", "draw", ["bits"]),
    "five-ways": ("reports.five_ways", "figure", ["five-ways"]),
    "five-ways-bits": ("reports.five_ways_bits", "figure", ["five-ways"]),
    "methods": ("methods", "figure_of", ["methods"]),
    "overview": ("reports.overview", "figure", ["ranking", "five-ways"]),
}
# The study that records each other figure.
FROM_SWEEPS = {
    "scaling-and-bandwidth": "ranking.py",
    "scaling-default": "default_sweep.py",
}


def draw_from_rows(name: str) -> None:
    recorded = importlib.import_module("harness.recorded")  # It finds the checkout's package.
    from chorale.plots import canvas

    module, function, sections = FROM_ROWS[name]
    drawing = getattr(importlib.import_module(module), function)(*map(recorded.rows_of, sections))
    (FOLDER / f"{name}.png").write_bytes(canvas.rendered(drawing, ".png"))


def main() -> int:
    known = [*FROM_ROWS, *FROM_SWEEPS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("figure", nargs="*", help=", ".join(known))
    names = parser.parse_args().figure or list(FROM_ROWS)
    for name in set(names) - set(known):
        parser.error(f"{name}: no such figure: use {', '.join(known)}")
    sys.path.insert(0, str(STUDIES))
    for name in FROM_ROWS.keys() & names:
        draw_from_rows(name)
    for study in sorted({FROM_SWEEPS[name] for name in FROM_SWEEPS.keys() & names}):
        if code := subprocess.call([sys.executable, STUDIES / study, "--record"]):
            return code
    return 0


if __name__ == "__main__":
    sys.exit(main())
