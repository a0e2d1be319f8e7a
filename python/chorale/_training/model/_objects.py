"""Finds objects of the script to which nothing of chorale's refers."""

from __future__ import annotations

import gc
from typing import Any


def instances_of(*classes: Any) -> list[Any]:
    """Scan all objects of the process. isinstance() would run the code of proxy objects."""
    return [each for each in gc.get_objects() if issubclass(type(each), classes)]
