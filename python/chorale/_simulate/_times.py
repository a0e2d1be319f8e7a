"""Turns the record of a training into simulated times and bytes on one platform.

The library simulates the main optimizer's exchanges together with the script's own collectives.
Each further optimizer is simulated alone, and adds the time that its exchanges expose.
"""

import collections
import dataclasses
from typing import Any, List, NamedTuple, Optional, Sequence

from .._bindings import _turns
from ._events import library_events
from ._run import Part, Run
from ._tasks import NO_EXCHANGES, platform_facts


@dataclasses.dataclass(frozen=True)
class Timing:
    """The settings that turn a run into times."""

    pass_seconds: Optional[float]  # None until it is measured
    ready: Optional[List[float]]  # the share of a pass after which each of DDP's buckets is ready
    inject: Optional[str]
    seed: int
    reduce_on: Optional[str] = None  # "platform", "gpu", or None for a GPU's default
    script_allreduce: Optional[str] = None  # None stands for the method's algorithm.

    def reduces_on_gpu(self, platform: str) -> bool:
        """As in chorale sim train, sums that calibrate has measured stay by default."""
        if self.reduce_on:
            return self.reduce_on == "gpu"
        return not platform_facts(platform).measured_sums


class Total(NamedTuple):
    """What a run has taken up to some point."""

    seconds: float
    sent: float  # the mean bytes per worker


class _Progress(NamedTuple):
    """The totals of one simulation."""

    after_steps: List[Total]  # Element n is the total after n steps, so the first one is zero.
    after_final_acts: Total


def open_part(part: Part, platform: str, timing: Timing, **changes: Any) -> _turns.Loop:
    """Open the part's method in the library's simulator. `changes` replace arguments of Loop."""
    arguments: dict = {
        "sizes": part.sizes,
        "method": part.clock,
        "workers": part.replicas,
        "meetings": part.meetings,
        "platform": platform,
        "pass_seconds": timing.pass_seconds,
        "inject": timing.inject,
        "wire": part.wire,
        "seed": timing.seed,
        "reduces_on_gpu": timing.reduces_on_gpu(platform),
    }
    arguments.update(changes)
    return _turns.Loop(None, **arguments)


def _simulate(loop: _turns.Loop, events: Sequence[_turns.Event] = (), shards: int = 1) -> _Progress:
    """The library gives a total for each step, and then one for the final acts."""
    seconds, sent = loop.times(events, shards)
    *after_each_step, after_final_acts = map(Total, seconds, sent)
    return _Progress([Total(0.0, 0.0), *after_each_step], after_final_acts)


# ---- a whole run ----


def totals(run: Run, platform: str, timing: Timing) -> List[Total]:
    """Return the totals after 0 to run.steps steps. The run must have made a step.

    The last step of a complete run includes the final acts.
    """
    if run.first.meetings:
        progress = _simulate_meetings(run, platform, timing)
    else:
        progress = _simulate_fixed_partners(run, platform, timing)
    complete = [*progress.after_steps[:-1], progress.after_final_acts]
    return complete[: run.steps + 1]  # A run that failed has made only a part of its meetings.


def _main_part(run: Run) -> Optional[Part]:
    """Return the first optimizer that stepped in every step of the run."""
    for part in run.parts.values():
        if part.step_count >= run.steps:
            return part
    return None


def _shards(run: Run, part: Part) -> int:
    return run.workers // part.replicas


def _simulate_meetings(run: Run, platform: str, timing: Timing) -> _Progress:
    """All workers pause for a call, such as a read's average, so the meetings stay the same."""
    with open_part(run.first, platform, timing) as loop:
        progress = _simulate(loop)
    calls = dataclasses.replace(
        run.first, clock=NO_EXCHANGES, meetings=None, steps=list(range(1, run.steps + 1))
    )
    events = library_events(run, calls, timing.ready, timing.script_allreduce)
    if not events:
        return progress
    with open_part(calls, platform, timing, steps=run.steps, inject=None) as loop:
        alone = _simulate(loop, events, _shards(run, calls))
    return _with_exchanges(progress, calls, alone, timing.pass_seconds or 0)


def _simulate_fixed_partners(run: Run, platform: str, timing: Timing) -> _Progress:
    main = _main_part(run)
    base = main or dataclasses.replace(run.first, clock=NO_EXCHANGES)
    with open_part(base, platform, timing, steps=run.steps) as loop:
        events = library_events(run, base, timing.ready, timing.script_allreduce)
        progress = _simulate(loop, events, _shards(run, base))
    for part in run.parts.values():
        has_exchanged = part.clock != NO_EXCHANGES and bool(part.steps)
        if part is main or not has_exchanged:
            continue
        with open_part(part, platform, timing, steps=part.step_count, inject=None) as loop:
            alone = _simulate(loop, shards=_shards(run, part))
        progress = _with_exchanges(progress, part, alone, timing.pass_seconds or 0)
    return progress


def _with_exchanges(
    progress: _Progress, part: Part, alone: _Progress, pass_seconds: float
) -> _Progress:
    """Add the bytes of a further optimizer that was simulated `alone`, and its exposed time."""

    def add(total: Total, own: Total, own_steps: int) -> Total:
        exposed_seconds = own.seconds - own_steps * pass_seconds  # The run has the passes already.
        return Total(total.seconds + exposed_seconds, total.sent + own.sent)

    own_steps_in = collections.Counter(part.steps)  # by the run's step
    own_steps = part.first_step
    after_steps = progress.after_steps[:1]
    for step in range(1, len(progress.after_steps)):
        own_steps += own_steps_in[step]
        after_steps.append(add(progress.after_steps[step], alone.after_steps[own_steps], own_steps))
    final = add(progress.after_final_acts, alone.after_final_acts, part.step_count)
    return _Progress(after_steps, final)
