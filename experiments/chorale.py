"""Lets the scripts of this folder import the package chorale without PYTHONPATH.

Python looks in a script's folder first, so `import chorale` finds this file. The file then replaces itself with the package
of the same checkout or installation. Every folder with scripts has a link to it, or a copy when installed.
"""

import importlib.util
import runpy
import sys
from pathlib import Path

PLACES = (
    "python/chorale",
    "lib/python3/dist-packages/chorale",
    ".",
)  # in a checkout, a prefix and a wheel


def load() -> None:
    here = Path(__file__).resolve()
    for package in (parent / place for parent in list(here.parents)[:4] for place in PLACES):
        if (package / "_places.py").is_file():
            spec = importlib.util.spec_from_file_location("chorale", package / "__init__.py")
            assert spec and spec.loader
            sys.modules["chorale"] = importlib.util.module_from_spec(spec)
            return spec.loader.exec_module(sys.modules["chorale"])
    sys.exit(
        f"chorale: {here.parent} lacks its Python package: install chorale again, with python3-chorale on Debian"
    )


load()
if __name__ == "__main__":  # `python3 -m chorale` was typed in this folder.
    runpy.run_module("chorale", run_name="__main__", alter_sys=True)
