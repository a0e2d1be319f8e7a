"""Tells the user which method trains the model, and what to know about it, at the first step."""

from __future__ import annotations

import sys

from ..results import _record
from . import _carrier, _claims, _job
from ._engines import Engine


def announce(engine: Engine, replicas: int) -> None:
    """Print on rank 0. The simulator names its methods itself, so there only warnings appear."""
    trained = engine.replica.trained
    replica_size = _job.replica_size()
    if replica_size > 1 and _claims.covering(trained):
        _job.warn(
            f"--replica: all {replica_size} ranks of a replica exchange the whole model, so "
            f"{engine.name} sends {replica_size} times the bytes that it needs: "
            "to send each part once, use FSDP2 with a mesh of replicas x shards"
        )
    if any(parameter.is_cuda for parameter in trained):
        _job.warn(_cuda_warning(engine))
    if _job.rank() == 0 and not _record.current.simulates:
        sys.stderr.write(f"chorale: {_summary(engine, replicas, replica_size)}\n")


def _is_carried_by_torch(engine: Engine) -> bool:
    return _carrier.if_open(engine.backend) is not None


def _cuda_warning(engine: Engine) -> str:
    text = "methods have never been tested with CUDA parameters: "
    if not engine.is_plain and not _is_carried_by_torch(engine):
        text += "each exchange copies them through host memory: "
    text += "compare a short run with the CPU"
    if _record.current.simulates:
        text += ", and give --pass"
    return text


def _summary(engine: Engine, replicas: int, replica_size: int) -> str:
    workers = f"workers={replicas}"
    if replica_size > 1:
        workers += f" replicas of {replica_size}"
    parts = [f"method={engine.name}", f"wire={engine.wire}", workers]
    if _is_carried_by_torch(engine):
        parts.append("carrier=torch")
    if engine.group is not None:
        parts.append(engine.group.description)
    return ", ".join(parts)
