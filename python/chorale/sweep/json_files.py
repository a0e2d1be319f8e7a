"""Writes the JSON files of a results folder. chorale.results.runs.json_object() reads them."""

from __future__ import annotations

import json
from typing import Any, Mapping

from chorale._common import outputs


def store(path: str, document: Mapping[str, Any]) -> None:
    """Replace the file atomically, so that neither a crash nor another node sees half of it."""
    outputs.write(path, json.dumps(document, indent=2) + "\n")


def update(path: str, document: Mapping[str, Any]) -> None:
    """Like store(), for a document that continues the one that the caller has read from there."""
    outputs.replace(path, (json.dumps(document, indent=2) + "\n").encode())
