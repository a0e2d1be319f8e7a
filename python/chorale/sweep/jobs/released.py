"""Migrates the job.json of earlier releases, so that their jobs' rows can be collected."""

from __future__ import annotations

from typing import Any, Mapping

from chorale.results import released

from ..machines import slurm

LAYOUT_OF_0_3_0 = 3  # of runs.csv
LAYOUT_OF_0_5_0 = 4


def with_all_fields(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Add the fields that a job.json of release 0.3.0 lacks, and spell its specs like its rows."""
    fields = dict(stored)
    if "defaults" not in fields:
        fields["defaults"] = "0.3.0"
        fields["cells"] = [
            (mode, released.upgrade(spec, LAYOUT_OF_0_3_0), workers)
            for mode, spec, workers in fields["cells"]
        ]
    if not fields.get("cluster"):
        fields["cluster"] = slurm.clusters_in(fields["placement"])
    return fields


def row_of_today(row: Mapping[str, str], release: str) -> dict[str, str]:
    """Give a row of a job the spec that means today what it meant to the job's program."""
    renamed = dict(row)
    if release in released.UP_TO_0_5_0:
        released.rename(renamed, LAYOUT_OF_0_5_0)
    if release in (*released.UP_TO_0_7_0, "0.8.0"):
        released.name_former_defaults(renamed)
    return renamed
