"""Counts what the oracle's workers do, and compares that with the summary that chorale prints."""

import torch

from . import habits, messages

_CHECK_BYTES_PER_STEP = 400  # The summary's bytes include chorale's small messages.


class Log:
    """What one worker of the oracle has done."""

    def __init__(self):
        self.updates = []  # the weights after each
        self.passes = 0
        self.passes_before_steps = []
        self.exchanges = 0
        self.exchanged_elements = 0
        self.collectives = []  # the sizes of those between the first step and the latest
        self._since_first_step = None

    def begin_step(self):
        if self._since_first_step is None:
            self._since_first_step = []

    def note_collective(self, size):
        if self._since_first_step is not None:
            self._since_first_step.append(size)

    def note_update(self, parameters):
        self.updates.append(_flat(parameters))
        self.passes_before_steps.append(self.passes)
        self.collectives = list(self._since_first_step)

    def note_exchange(self, parameters):
        self.exchanges += 1
        self.exchanged_elements += sum(p.numel() for p in parameters)


def _flat(parameters):
    return torch.cat([p.detach().float().flatten() for p in parameters]).tolist()


def _buffers(worker):
    return [buffer.tolist() for model in worker.models for buffer in model.buffers()]


def expected(workers):
    """The list has one worker of each replica."""
    first = workers[0]
    passes = zip(*(each.log.passes_before_steps for each in workers))
    return {
        "steps": len(first.log.updates),
        "exchanges": first.log.exchanges,
        "elements": first.log.exchanged_elements,
        "script_collectives": len(first.log.collectives),
        "script_bytes": sum(first.log.collectives),
        "differed": any(each.log.updates != first.log.updates for each in workers),
        "equal_at_end": all(_flat(each.states) == _flat(first.states) for each in workers),
        "buffers_differ": any(_buffers(each) != _buffers(first) for each in workers),
        "uneven_steps": sum(len(set(counts)) > 1 for counts in passes),
    }


def _known_facts(case):
    """Return the facts that the oracle can tell for this script."""
    known = {"steps", "exchanges", "script_collectives", "script_bytes", "differed", "equal_at_end"}
    is_left_to_ddp = case.method == "synchronous" and case.has_ddp
    if not is_left_to_ddp and case.route != "sites":
        known |= {"buffers_differ", "uneven_steps"}
    if case.method == "powersgd":  # The oracle exchanges one tensor at a time.
        known.remove("exchanges")
    if case.route == "sites":  # They are not compared, and exchange once for all optimizers.
        known.remove("differed")
        if case.has("two_optimizers", "second_model", "copied_second_model"):
            known.remove("exchanges")
    if case.route == "method" and case.has("replace_optimizer"):  # The old Method ends at exit.
        known -= {"exchanges", "equal_at_end", "buffers_differ"}
    if case.wire != "f32" and case.has("no_final_average"):
        known.remove("equal_at_end")
    if case.has("lbfgs"):  # Rounding decides how often it calls the closure.
        known -= {"exchanges", "script_collectives", "script_bytes", "uneven_steps"}
    return known


def _wrong_bytes(case, printed, right):
    """With two workers, each exchange sends the whole vector once."""
    is_plain = case.workers == 2 and case.wire == "f32" and case.route != "sites"
    if not is_plain or not right["elements"] or case.has("frozen", *habits.UNFREEZING):
        return False
    surplus = printed["bytes_sent"] - 4 * right["elements"]
    return not 0 <= surplus <= _CHECK_BYTES_PER_STEP * right["steps"]


def first_error(case, output, right):
    """Return a sentence if the summary of the first run is missing or wrong."""
    if case.route == "plain":
        return None
    printed = messages.summary(output)
    if not printed:
        return "the run has no summary"
    if case.route == "backend":
        return None
    printed["buffers_differ"] = printed["differing_buffer"] is not None
    for key in sorted(_known_facts(case)):
        if printed.get(key) != right[key]:
            return f"{key} is {printed.get(key)}, and should be {right[key]}"
    if "exchanges" in _known_facts(case) and _wrong_bytes(case, printed, right):
        return f"{printed['bytes_sent']} bytes were sent for {right['elements']} elements"
    return None
