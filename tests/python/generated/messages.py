"""Decides what chorale's messages say. All that depends on their wording is in this file."""

import re
from typing import NamedTuple

from . import habits

_WARNING = re.compile(r"chorale(?:\.\w+)?: (?:warning: (.*)|(.* overflowed: .*))")
_ADVICE = re.compile(r"may diverge|counts as free")
_FAILED_SIMULATION = re.compile(r"^chorale\.simulate: \S+ (?:failed|diverged): (.*)", re.M)
_EXCEPTION = re.compile(r"\b\w*(?:Error|Exception): .*")

OUTSIDERS = "parameter outside the method"
RATES = "learning rates differ"
CLOSURE = "closure"
INEXACT_RESUME = "checkpoint lacks state"
NO_ZERO = "sign cannot send a zero"
SKIPPED_STEP = "one worker skips a step"
UNEQUAL_WORKERS = "synchronous workers differ"
EQUAL_WORKERS = "local steps are not local"

_COUNTS = {
    "steps": r"made (\d+) optimizer step",
    "exchanges": r"and (\d+) exchange",
    "bytes_sent": r"sent (\d+) byte",
    "backend_bytes": r"passed (\d+) byte",
    "script_collectives": r"script made (\d+) collective",
    "script_bytes": r"its own with (\d+) byte",
}
_TRUTHS = {
    "differed": r"(differed between)|equal in every",
    "equal_at_end": r"(are equal at the end)|and differ at the end",
}


class Cause(NamedTuple):
    """A message names the cause if it matches both patterns."""

    kind: str
    words: str
    parameter: str = ""

    def is_mentioned_in(self, messages):
        return any(re.search(self.words, message, re.I) for message in messages)

    def is_named_in(self, messages):
        return self.is_mentioned_in(each for each in messages if re.search(self.parameter, each))


def faults_that_the_oracle_misses(case):
    """It lets a site's frozen layer move too, and a coarse format's error hides lost residuals."""
    if case.route == "sites" and case.has("freeze_later"):
        yield Cause("trained parameters change", r"frozen, but moved", r"stem\.")
    if case.has_error_feedback and case.has("resume_from_rank_0"):
        yield Cause(INEXACT_RESUME, r"held back as residuals")
    if case.has_error_feedback and case.has(*habits.UNFREEZING):
        yield Cause("trained parameters change", r"residuals .* start at 0", r"stem\.")
    if case.has_error_feedback and case.has("replace_optimizer") and case.route == "method":
        yield Cause("several optimizers", r"new Method, so .* starts anew", r"\.weight")


def warnings(output):
    texts = ["".join(groups) for groups in _WARNING.findall(output)]
    return [text for text in texts if not _ADVICE.search(text)]


def summary(output):
    """Return the facts that the first summary in the output states."""
    lines = re.search(r"(?:chorale: summary: .*\n){1,5}", output)
    text = lines[0].replace(",", "") if lines else ""
    facts = {}
    for key, pattern in {**_COUNTS, **_TRUTHS}.items():
        if found := re.search(pattern, text):
            facts[key] = int(found[1]) if key in _COUNTS else bool(found[1])
    if facts:  # The summary is silent about these two unless the workers differ.
        buffer = re.search(r"buffers differ at the end: (\S+)", text)
        uneven = re.search(r"at (\d+) steps? the workers had run different numbers", text)
        facts["differing_buffer"] = buffer[1] if buffer else None
        facts["uneven_steps"] = int(uneven[1]) if uneven else 0
    return facts


def explains_wait(output):
    return bool(re.search(r"has waited .* step \d+ for ranks? \d.*skipped optimizer", output))


def rejections(ending):
    """Return chorale's own errors, without those that only follow from another worker's."""
    errors = [error for error in ending.errors if not error.startswith("PeerLost")]
    if "Traceback" not in ending.output:
        errors += _FAILED_SIMULATION.findall(ending.output)
    return errors


def has_broken_a_rule(ending):
    return "makes this error a warning" in ending.output


def has_timed_out(ending):
    return any(error.startswith("Timeout") for error in ending.errors)


def first_error(ending):
    lines = rejections(ending) or _EXCEPTION.findall(ending.output)
    return lines[0] if lines else ending.output.splitlines()[-1]


def gist(message):
    """Return the start of a message without its subject and numbers, as the name of a kind."""
    statement = re.sub(r"^(?:\S+: )+", "", message)
    return " ".join(re.sub(r"\b\d+\b", "N", statement).split()[:10])


def causes(case):
    """Yield what in this script could explain another result or a rejection."""
    outside = r"outside|not (?:under|in|part of|average|exchange)|no DDP model|stays? local|belong"
    # A tensor outside any model has no name, so its shape or its place must do.
    unnamed = r"shape|param_groups|group \d"
    if case.has("outside_parameter"):
        yield Cause(OUTSIDERS, outside, f"temperature|{unnamed}")
    if case.has("local_head"):
        yield Cause(OUTSIDERS, outside, rf"\b(?:weight|bias)\b|{unnamed}")
    if case.has("unfreeze_unknown_to_ddp"):
        yield Cause(OUTSIDERS, outside, r"stem\.")
    if case.has(*habits.UNFREEZING, "freeze_later"):
        yield Cause("trained parameters change", r"froz|freez|parameters.* change", r"stem\.")
    if case.route == "sites" and case.has("own_seed"):
        constants = r"stem\.|projection|order"
        yield Cause("sites start differently", r"(?:frozen|buffer).* differ", constants)
    if case.has("master_weights", "master_copies"):
        words = f"master|weights of its own|optimizer lacks|(?:no|without an) optimizer|{outside}"
        yield Cause("master weights", words, rf"body\.|twin\.|'master'|{unnamed}")
    if case.has("train_deep_copy", "train_unpickled", "copied_second_model"):
        yield Cause("copy of a DDP model", r"(?:cop|pickl).*DDP|DDP.*(?:cop|pickl)")
    if case.has(*habits.CLOSURES):
        yield Cause(CLOSURE, r"closure")
    if case.has("two_optimizers", "second_model", "copied_second_model", "replace_optimizer"):
        yield Cause("several optimizers", r"(?:two|second|several|one|another) optimizer")
    if case.has(*habits.PLATEAUS):
        yield Cause(RATES, r"learning rate")
    if case.has(*habits.RESUMES):
        yield Cause(INEXACT_RESUME, r"checkpoint|saved state")
    if case.has("skip_on_one_worker"):
        yield Cause(SKIPPED_STEP, r"same number of batches and steps")
    if case.has("bypass_ddp"):
        yield Cause(UNEQUAL_WORKERS, r"synchronous workers differ: .*\.module")
    if case.has("own_allreduce"):
        yield Cause(EQUAL_WORKERS, r"(?:never differed|equal gradients).* averaging of gradients")
    if case.has("unused") and case.wire == "sign":
        yield Cause(NO_ZERO, r"wire=sign, although no worker has had a gradient", r"spare\.")


def _true_statements(case, expected):
    """Yield patterns for what is true of this script, even if it ends as the oracle does."""
    has_own_buffers = case.has("batch_norm") and case.method != "synchronous"
    models_differ = case.has_local_models or has_own_buffers or expected.rates_differ
    is_inexact_gossip = case.method == "gossip" and case.replicas > 2
    if is_inexact_gossip and case.route == "method" and case.has("replace_optimizer"):
        yield r"new Method, so gossip starts anew"  # Its graph may happen to be at its start.
    if case.has("own_allreduce"):
        yield r"never differed|computed equal gradients"
    if case.has("clamping", "reset_weights"):
        yield r"changes its weights between steps|head\.weight"
    if models_differ and case.has("unfreeze_and_wrap_again"):  # DDP copies rank 0's weights.
        yield r"changes its weights between steps"
    if case.has("resume_from_rank_0") and case.has_error_feedback:
        yield r"residuals"
    if case.has("mean_loss") and case.has(*habits.CLOSURES) and case.method != "synchronous":
        yield r"closure|step\(\) calls"
    if case.has("unfreeze_unknown_to_ddp") and case.has_ddp:
        yield r"stem\."
    if case.has(*habits.OUTSIDE_DDP):
        yield from (cause.words for cause in causes(case) if cause.kind == OUTSIDERS)
    if expected.rates_differ:
        yield r"learning rate"


def false_warnings(case, expected, texts):
    """Return the warnings that a right run of this script does not deserve."""
    patterns = list(_true_statements(case, expected))
    return [text for text in texts if not any(re.search(each, text) for each in patterns)]
