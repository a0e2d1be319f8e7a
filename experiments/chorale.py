"""Lets the scripts of this folder import the package chorale without PYTHONPATH.

Python looks in a script's folder first, so `import chorale` finds this file. The file then replaces
itself with the package of the same checkout or installation. Every folder with scripts has a link
to it, or a copy when installed.
"""

import importlib.util
import runpy
import sys
from pathlib import Path

# The package lies at one of these paths, below one of the nearest folders that contain this file.
PLACES = (
    "python/chorale",  # in a checkout
    "lib/python3/dist-packages/chorale",  # in an installation's prefix
    ".",  # in a wheel
)
NEAREST_FOLDERS = 4


def find_package() -> Path:
    here = Path(__file__).resolve()
    for folder in list(here.parents)[:NEAREST_FOLDERS]:
        for place in PLACES:
            if (folder / place / "_places.py").is_file():
                return folder / place
    sys.exit(
        f"chorale: {here.parent} lacks its Python package: "
        "install chorale again, with python3-chorale on Debian"
    )


def replace_with(package: Path) -> None:
    """An import returns the entry of sys.modules, and not the module that it has run."""
    spec = importlib.util.spec_from_file_location("chorale", package / "__init__.py")
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    sys.modules["chorale"] = module
    spec.loader.exec_module(module)


replace_with(find_package())
if __name__ == "__main__":  # `python3 -m chorale` was typed in this folder.
    runpy.run_module("chorale", run_name="__main__", alter_sys=True)
