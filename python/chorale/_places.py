"""The program and the data of the checkout, prefix or wheel that holds this package.

PACKAGE      the folder of this package
INSTALLED    False in a checkout
ROOT         the checkout or the prefix; in a wheel, the package itself
EXPERIMENTS  the folder with platforms/, profiles/ and the scripts
PROGRAM      the command chorale; CHORALE_PROGRAM overrides it
"""

import os
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent

_in_checkout = PACKAGE.match("python/chorale") and (PACKAGE.parents[1] / "experiments").is_dir()
_in_prefix = PACKAGE.match("lib/python3/dist-packages/chorale")
INSTALLED = not _in_checkout

if _in_checkout:
    ROOT = PACKAGE.parents[1]
elif _in_prefix:
    ROOT = PACKAGE.parents[3]
else:
    ROOT = PACKAGE

if INSTALLED:
    EXPERIMENTS = ROOT / "share/chorale"
    _own_program = ROOT / "lib/chorale/chorale"
else:
    EXPERIMENTS = ROOT / "experiments"
    _own_program = ROOT / "build/release/chorale"

PROGRAM = os.environ.get("CHORALE_PROGRAM") or str(_own_program)
