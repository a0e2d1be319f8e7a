"""The program and the data of the checkout, prefix or wheel that holds this package."""

import os
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
INSTALLED = not (PACKAGE.match("python/chorale") and (PACKAGE.parents[1] / "experiments").is_dir())
if not INSTALLED:
    ROOT = PACKAGE.parents[1]
else:  # The prefix. In a wheel, that is the package itself.
    ROOT = PACKAGE.parents[3] if PACKAGE.match("lib/python3/dist-packages/chorale") else PACKAGE
EXPERIMENTS = ROOT / (
    "share/chorale" if INSTALLED else "experiments"
)  # It holds platforms/, profiles/ and the scripts.
PROGRAM = os.environ.get("CHORALE_PROGRAM") or str(
    ROOT / ("lib/chorale" if INSTALLED else "build/release") / "chorale"
)
