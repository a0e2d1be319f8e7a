"""Writes the JSON files of a results folder. chorale.results.runs.json_object() reads them."""

from __future__ import annotations

import json
from typing import Any, Mapping

from . import rows


def store(path: str, document: Mapping[str, Any]) -> None:
    """Replace the file atomically, so that neither a crash nor another node sees half of it."""
    text = json.dumps(document, indent=2) + "\n"
    rows.replace(path, text.encode())
