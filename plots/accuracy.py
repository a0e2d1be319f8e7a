#!/usr/bin/env python3
"""Test accuracy against simulated time, with one panel per platform and one curve per run.

usage: accuracy.py FOLDER... accuracy.pdf     (or .svg, .png)

The folders come from `chorale train --platform`. With --eval=STEPS, the curves have more points.
"""

import sys

from chorale._common.errors import Failure
from chorale._common.outputs import check_file
from chorale.plots.canvas import import_pyplot, save
from chorale.plots.training_figure import accuracy_figure
from chorale.results.trainings import load_timed


def main(folders, picture):
    check_file(picture, "name")
    loaded = [load_timed(folder) for folder in folders]
    save(accuracy_figure(import_pyplot(), loaded), picture)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        print(__doc__.strip(), file=sys.stderr)
        sys.exit(0 if "--help" in sys.argv else 2)
    try:
        main(sys.argv[1:-1], sys.argv[-1])
    except (Failure, OSError) as error:
        sys.exit(f"accuracy.py: {error}")
