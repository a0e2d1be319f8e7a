"""Reports the measured facts of a run, as data and as a few lines. Nothing here communicates.

docs/pytorch/methods.md defines the fields. They are a public interface, so only add to them.
"""

from __future__ import annotations

from typing import Any

from ..._common.text import plural
from ..context._console import say
from ..context._context import Context
from ..context._findings import listed

_DURING = {
    True: "differed between exchanges",
    False: "were equal in every comparison",
    None: "were not compared during the training",
}
_AT_END = {
    True: "are equal at the end",
    False: "differ at the end",
    None: "were not compared at the end",
}
_READ_MODELS = {
    "shared": "the last shared model",
    "average": "the average model at the last step that all workers had completed",
    "own": "each worker's own model",
}


def _effects(context: Context) -> dict[str, int]:
    settings = context.settings
    given = {
        "--steps": settings.steps,
        "--shared-model": settings.shared_model,
        "--offload": settings.offload,
    }
    return {flag: context.tally.effects[flag] for flag, value in given.items() if value}


def facts_of(context: Context) -> dict[str, Any]:
    tally = context.tally
    is_counted = not tally.has_unseen_exchanges
    return {
        "steps": tally.steps,
        "exchanges": tally.exchanges if is_counted else None,
        "bytes_sent": tally.bytes_sent() if is_counted else None,
        "backend_bytes": tally.backend_bytes if is_counted else None,
        "averages": len(tally.reads.averages),
        "average_bytes": sum(each.bytes_sent for each in tally.reads.averages),
        "script_collectives": context.collectives.in_training.calls,
        "script_bytes": context.collectives.in_training.size_bytes,
        "differed": tally.replicas.differed,
        "equal_at_end": tally.replicas.equal_at_end,
        "differing_buffers": tally.replicas.differing_buffers,
        "uneven_steps": tally.replicas.uneven_steps,
        "options": _effects(context),
    }


def _work_line(methods: list[str], facts: dict[str, Any]) -> str:
    line = f"{' and '.join(dict.fromkeys(methods))} made {plural(facts['steps'], 'optimizer step')}"
    if facts["exchanges"] is None:
        return f"{line}; the exchanges were left to DDP or FSDP2, and were not counted"
    line += f" and {plural(facts['exchanges'], 'exchange')}"
    line += f"; rank 0 sent {plural(facts['bytes_sent'], 'byte')}"
    if facts["backend_bytes"]:
        line += f", and passed {facts['backend_bytes']:,} bytes to the backend's collectives"
    return line


def _buffers_clause(names: list[str] | None) -> str:
    if not names:
        return ""
    more = f" and {len(names) - 1:,} more" if len(names) > 1 else ""
    return f"; their buffers differ at the end: {names[0]}{more}"


def _lines(context: Context, facts: dict[str, Any]) -> list[str]:
    lines = [
        _work_line(context.tally.methods, facts),
        f"the script made {plural(facts['script_collectives'], 'collective')} of its own "
        f"with {plural(facts['script_bytes'], 'byte')} during the training",
    ]
    if context.tally.replicas.are_several:
        owners = "sites'" if context.settings.sites else "workers'"
        during = _DURING[facts["differed"]]
        weights = f"the {owners} weights {during}, and {_AT_END[facts['equal_at_end']]}"
        lines.append(weights + _buffers_clause(facts["differing_buffers"]))
    else:
        lines.append("the model has one replica")
    if context.tally.reads.model:
        lines.append(
            "the workers have no common step, so saves and evaluations during the training got "
            + _READ_MODELS[context.tally.reads.model]
        )
    if facts["averages"]:
        lines.append(
            f"saves and evaluations averaged the models {plural(facts['averages'], 'time')}, "
            f"for which rank 0 sent another {plural(facts['average_bytes'], 'byte')}"
        )
    if context.tally.reads.own_passes:
        lines.append(
            "passes without a gradient came in every step, so they got each worker's own model: "
            + listed(sorted(context.tally.reads.own_passes))
        )
    if facts["uneven_steps"]:
        lines.append(
            f"at {plural(facts['uneven_steps'], 'step')}, the workers had run different numbers of "
            "backward passes, as when they skip different steps or accumulate differently"
        )
    effects = [f"{flag} took effect {plural(n, 'time')}" for flag, n in facts["options"].items()]
    if effects:
        lines.append("; ".join(effects))
    return lines


def report(context: Context) -> None:
    """Print the summary. Only rank 0 calls this."""
    facts = facts_of(context)
    for step, call, _ in context.tally.reads.averages:
        context.record.averaged(step, call)
    context.record.summarized(facts)
    say(*(f"summary: {line}" for line in _lines(context, facts)))
