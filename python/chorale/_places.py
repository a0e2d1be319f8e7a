"""The program and the data of the checkout, prefix or wheel that holds this package.

PACKAGE      the folder of this package
INSTALLED    False in a checkout
ROOT         the checkout or the prefix; in a wheel, the package itself
EXPERIMENTS  the folder with platforms/, profiles/ and the scripts
PROGRAM      the command chorale; CHORALE_PROGRAM overrides it
"""

from __future__ import annotations

import os
import sys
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


def cuda_folders() -> dict[str, Path]:
    """Return the folders of NVIDIA's wheels for CUDA 13, by their paths below site-packages.

    The wheels may lie in another site-packages than chorale, such as that of the system's PyTorch.
    """
    found: dict[str, Path] = {}
    for site in [str(PACKAGE.parent), *sys.path]:
        # The wheels of cuDNN and NCCL for CUDA 12 have the same paths.
        if not os.path.isdir(Path(site, "nvidia/cu13")):
            continue
        for name in "nvidia/cu13/lib", "nvidia/cudnn/lib", "nvidia/nccl/lib":
            if Path(site, name).is_dir():
                found.setdefault(name, Path(site, name).resolve())
    return found
