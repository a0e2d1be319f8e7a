"""Runs a case, gives the verdict, and shrinks the case to its fewest habits."""

import functools
import os
import tempfile
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import torch

from . import faults, habits, messages, oracle, processes, script, summaries

RIGHT = "right"
WARNED = "named: warned"
REJECTED = "named: rejected"
WAITS = "named: waits"
SILENT = "silent difference"
HANG = "hang"
CRASH = "crash without a cause"
FALSE_WARNING = "false warning"
FALSE_STOP = "false stop"
WRONG_SUMMARY = "wrong summary"
PASSING = (RIGHT, WARNED, REJECTED, WAITS)
VERDICTS = (*PASSING, SILENT, HANG, CRASH, FALSE_WARNING, FALSE_STOP, WRONG_SUMMARY)

_ALL_FAULTS = (
    "unexchanged,undone-exchange,unequal-rates,unequal-weights,idle-change,equal-batches,lost-state,"
    "lost-residuals"
)
IDLE_S = 10
_IDLE_UNTIL_REPORT_S = 45  # chorale reports a wait after 30 s.
_ORACLE_IDLE_S = 120
_LINE_SEARCH_TRIALS = 20


class Judgement(NamedTuple):
    verdict: str
    kind: str = ""
    detail: str = ""
    output: str = ""

    def __str__(self):
        return " | ".join(filter(None, (self.verdict, self.kind, self.detail)))


def for_this_torch(case):
    """Drop the habits that the running torch does not have."""
    has_cpu_scaler = hasattr(torch.amp, "GradScaler")
    return case if has_cpu_scaler else case.without("loss_scaling")


def _read_results(case, folder):
    results = {}
    for run in case.runs:
        files = [folder / f"{run}-{worker}.pt" for worker in range(case.workers)]
        if all(file.exists() for file in files):
            results[run] = [torch.load(file, weights_only=False) for file in files]
    return results


def _ask_oracle(case, **options):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        work = functools.partial(oracle.run, case, **options)
        ending = processes.call([work], folder, _ORACLE_IDLE_S)
        if ending.has_failed or ending.has_hung:
            raise RuntimeError(f"the oracle cannot run {case}\n{ending.output}")
        facts = torch.load(folder / "facts.pt", weights_only=False)
        return faults.Expected(_read_results(case, folder), **facts)


def _run(product, case, text, idle_s):
    """Return the last run's ending with the output of all runs, and the results."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / script.FILE).write_text(text)
        output = ""
        for run in case.runs:
            port = processes.free_ports(script.PORTS_PER_SITE * case.replicas)
            ending = processes.run(product, script.commands(case, run, port), folder, idle_s)
            output += ending.output
            if ending.has_failed or ending.has_hung:
                return ending._replace(output=output), {}
        return ending._replace(output=output), _read_results(case, folder)


def _first_fault(case, results, expected, **options):
    if expected.deadlocks:
        return faults.Fault("collectives do not match")
    if not any(faults.find(case, results, expected)):
        return None
    # Rounding changes the course of a line search only now and then, so one trial can miss that.
    has_line_search = case.has("lbfgs") and case.has("mean_loss")
    trials = _LINE_SEARCH_TRIALS if has_line_search else 1
    for trial in range(trials):
        noise = faults.noise_of(case) * (1 - trial / trials)
        slack = faults.slack(expected, _ask_oracle(case, noise=noise, **options))
        fault = next(faults.find(case, results, expected, slack), None)
        if fault is None:
            break
    return fault


def _judge_failure(case, ending):
    rejections = messages.rejections(ending)
    error = messages.first_error(ending)
    for cause in messages.causes(case):
        if cause.is_named_in(rejections):
            return Judgement(REJECTED, cause.kind, error)
    for cause in messages.causes(case):
        if cause.is_mentioned_in(rejections):
            return Judgement(CRASH, f"{cause.kind}, rejected without the name", error)
    return Judgement(CRASH, messages.gist(error), error)


def _judge_fault(fault, causes, warnings):
    for cause in causes:
        if cause.is_named_in(warnings):
            return Judgement(WARNED, cause.kind, fault.detail)
    for cause in causes:
        if cause.is_mentioned_in(warnings):
            return Judgement(SILENT, f"{cause.kind}, warned without the name", fault.detail)
    return Judgement(SILENT, fault.kind, fault.detail)


def _only_outsiders_stayed_local(case, results):
    if not case.has("unfreeze_unknown_to_ddp", *habits.OUTSIDE_DDP):
        return False
    expected = _ask_oracle(case, keeps_outsiders=True)
    return _first_fault(case, results, expected, keeps_outsiders=True) is None


def _possible_causes(case, fault, expected):
    """Return the causes that can lead to this fault, so that no other warning excuses it."""
    causes = list(messages.causes(case))
    contradictions = {messages.UNEQUAL_WORKERS, messages.EQUAL_WORKERS}
    if fault.kind in (messages.OUTSIDERS, messages.RATES, *contradictions):
        return [cause for cause in causes if cause.kind == fault.kind]
    impossible = set(contradictions)
    # Nothing defines the result if a parameter differs even within a replica.
    if case.replica_size == 1:
        impossible.add(messages.OUTSIDERS)
    if not expected.rates_differ:
        impossible.add(messages.RATES)
    if not expected.deadlocks:
        impossible.add(messages.CLOSURE)
    if fault.kind != faults.RESUME_DIFFERS:
        impossible.add(messages.INEXACT_RESUME)
    if fault.kind != faults.IDLE_DIFFERS:
        impossible.add(messages.NO_ZERO)
    return [cause for cause in causes if cause.kind not in impossible]


def _contradiction(case, expected):
    """The script has got what it asks for, but that is not the method that it runs under."""
    differed = expected.summary["differed"]
    if case.method == "synchronous" and differed and not case.is_ddp_alone:
        return faults.Fault(messages.UNEQUAL_WORKERS)
    if case.has_local_models and not differed:
        return faults.Fault(messages.EQUAL_WORKERS)
    return None


def _judge_results(case, results, output):
    warnings = messages.warnings(output)
    expected = _ask_oracle(case)
    fault = _first_fault(case, results, expected)
    if fault and _only_outsiders_stayed_local(case, results):
        fault = fault._replace(kind=messages.OUTSIDERS)
    if not fault and expected.rates_differ and not case.is_ddp_alone:
        fault = faults.Fault(messages.RATES)
    if not fault:
        if error := summaries.first_error(case, output, expected.summary):
            return Judgement(WRONG_SUMMARY, error.split()[0], error)
        fault = _contradiction(case, expected)
    if fault:
        return _judge_fault(fault, _possible_causes(case, fault, expected), warnings)
    for cause in messages.faults_that_the_oracle_misses(case):
        if cause.is_named_in(warnings):
            return Judgement(WARNED, cause.kind)
    if undeserved := messages.false_warnings(case, expected, warnings):
        return Judgement(FALSE_WARNING, messages.gist(undeserved[0]), undeserved[0])
    return Judgement(RIGHT, "with a true warning" if warnings else "")


def _judge_stop(product, case, text, idle_s):
    """A stop is right only if the run would have gone wrong for the cause that it names."""
    with mock.patch.dict(os.environ, CHORALE_ALLOW=_ALL_FAULTS):
        allowed = judge(product, case, text, idle_s)
    verdicts = {WARNED: REJECTED, RIGHT: FALSE_STOP}
    return allowed._replace(verdict=verdicts.get(allowed.verdict, allowed.verdict))


def judge(product, case, text=None, idle_s=IDLE_S):
    """`text` replaces the script under chorale but not in the oracle, to plant a fault."""
    may_deadlock = case.has("skip_on_one_worker")
    if may_deadlock:
        idle_s = _IDLE_UNTIL_REPORT_S
    ending, results = _run(product, case, text or script.compose(case), idle_s)
    if messages.has_broken_a_rule(ending) and "CHORALE_ALLOW" not in os.environ:
        judgement = _judge_stop(product, case, text, idle_s)
    elif ending.has_hung and may_deadlock and messages.explains_wait(ending.output):
        judgement = Judgement(WAITS, messages.SKIPPED_STEP)
    elif ending.has_hung or messages.has_timed_out(ending):
        judgement = Judgement(HANG)
    elif ending.has_failed:
        judgement = _judge_failure(case, ending)
    elif len(results) < len(case.runs):
        judgement = Judgement(SILENT, "a worker did not reach the end of its script")
    else:
        judgement = _judge_results(case, results, ending.output)
    if judgement.verdict == FALSE_WARNING and case.wire != "f32" and text is None:
        # The wire format's own error can hide the difference that the warning is about.
        uncompressed = judge(product, case._replace(wire="f32"))
        if uncompressed.verdict in (WARNED, SILENT):
            judgement = uncompressed._replace(detail=f"in f32, {uncompressed.detail}")
    return judgement._replace(output=ending.output)


def shrink(product, case, judgement):
    """Return a case of the same verdict and kind that can lose no habit, and its judgement."""
    untried = sorted(case.habits)
    needed = []
    while untried:
        habit = untried.pop()
        smaller = case.without(habit)
        is_valid = case.route == "plain" or habits.make_sense(smaller)
        other = judge(product, smaller) if is_valid else None
        if other and (other.verdict, other.kind) == (judgement.verdict, judgement.kind):
            case, judgement = smaller, other
            untried = needed + untried
            needed = []
        else:
            needed.append(habit)
    return case, judgement
