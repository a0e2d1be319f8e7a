"""Runs the trainings of one command, in an order that gives each the measurements that it needs.

1. One worker makes one step alone, which shows whether all workers fit into the memory.
2. Unless --pass gives the time of a pass, one training runs alone and measures it.
3. The other trainings follow, several at once. An asynchronous one also needs the length of the
   loop. If no other training can measure the pass or the length, a trial without exchanges does.

Importing this module imports torch.
"""

import dataclasses
import functools
import os
import time
from typing import Dict, List, Optional, Tuple

import torch

from .. import Error
from .._common.text import duration
from .._training.context._context import allreduce_of
from .._training.context._settings import Settings, Simulation, absolute, python_file
from .._training.engines import _plugin
from . import _memory, _units, _worker
from ._options import Options
from ._processes import Job
from ._queue import Queue
from ._recorder import WARM_STEPS, Purpose
from ._report import Report
from ._run import Run
from ._tasks import NO_EXCHANGES, Task, platform_facts
from ._times import Timing

# So few workers start without an estimate of their memory, which would run the script once more.
_UNMEASURED_WORKERS = 4


def _order_of_measuring(workers: int, task: Task) -> Tuple[bool, str]:
    """Only synchronous DDP shows its buckets. The order of the options must not matter."""
    hides_buckets = not allreduce_of(task.method, workers)
    return hides_buckets, task.method


class _Comparison:
    """The trainings that remain, and what the finished ones have measured."""

    def __init__(self, options: Options, tasks: List[Task], most_jobs: int) -> None:
        self.report = Report(options)
        self.timing = Timing(
            pass_seconds=options.pass_seconds,
            ready=options.ready,
            inject=options.inject,
            seed=options.seed,
            reduce_on=options.reduce_on,
            script_allreduce=options.script_allreduce,
        )
        self.profiled: Optional[Run] = None  # the first run that has timed its passes
        self._options = options
        self._loop_length = options.steps
        self._unqueued = list(tasks)
        self._most_jobs = most_jobs
        self._task_of: Dict[Job, Task] = {}  # A trial has no task.

    # ---- jobs ----

    def _settings(self, task: Task) -> Settings:
        """The paths are absolute, because the script may change its folder.

        This copies the pass and the loop's length, so create a job only when its task can start.
        """
        options = self._options
        platform = task.platforms[0]
        if os.path.isfile(platform):
            platform = os.path.abspath(platform)
        # The workers choose their meetings with these arguments of Loop. They must equal those with
        # which _times.open_part() times the meetings.
        clock = {}
        if task.asynchronous:
            clock = {
                "platform": platform,
                "pass_seconds": self.timing.pass_seconds,
                "inject": options.inject,
                "reduces_on_gpu": self.timing.reduces_on_gpu(platform),
            }
        return Settings(
            method=absolute(task.method),
            wire=options.wire,
            seed=options.seed,
            steps=options.steps,
            replica=options.replica,
            shared_model=options.shared_model,
            own_model=options.own_model,
            carrier=options.carrier,
            offload=options.offload,
            simulation=Simulation(
                node_workers=platform_facts(platform).node_workers,
                platform=platform,
                length=self._loop_length,
                clock=clock,
            ),
        )

    def _new_job(self, name: str, task: Task, purpose: Purpose) -> Job:
        workers = 1 if purpose is Purpose.MEMORY else self._options.workers
        work = functools.partial(_worker.main, self._options, self._settings(task), purpose)
        return Job(name, workers, work)

    def _new_measurement(self, method: str, purpose: Purpose) -> Job:
        return self._new_job(purpose.value, Task(method, self._options.platforms), purpose)

    def _new_training(self, task: Task) -> Job:
        name = task.method
        if task.platforms != self._options.platforms:
            name += f" on {','.join(task.platforms)}"
        job = self._new_job(name, task, Purpose.TRAINING)
        self._task_of[job] = task
        return job

    def _startable_tasks(self) -> List[Task]:
        with_fixed_partners = [task for task in self._unqueued if not task.asynchronous]
        if not self.timing.pass_seconds:  # One training runs alone, and measures the pass.
            order = functools.partial(_order_of_measuring, self._options.workers)
            return sorted(with_fixed_partners, key=order)[:1]
        if not self._loop_length:
            return with_fixed_partners
        return list(self._unqueued)

    def _fill(self, queue: Queue) -> None:
        """Queue the tasks that can start. If the others would wait for ever, queue a trial."""
        for task in self._startable_tasks():
            self._unqueued.remove(task)
            queue.waiting.append(self._new_training(task))
        queue.later = len(self._unqueued)
        if self._unqueued and not queue.waiting and not queue.running:
            queue.waiting.append(self._new_measurement(NO_EXCHANGES, Purpose.TRIAL))

    # ---- measurements ----

    def check_memory(self) -> None:
        """Call this before train(), which takes the tasks out of `_unqueued`.

        A script that cannot make a step on one worker gets no estimate.
        """
        options = self._options
        if options.workers <= _UNMEASURED_WORKERS and not options.memory:
            return
        (job,) = Queue([self._new_measurement("synchronous", Purpose.MEMORY)], most=1)
        if job.run.has_enough:
            _memory.check_need(options, self._unqueued, job.run)

    def _learn_loop_length(self, job: Job) -> None:
        run = job.run
        if self._loop_length or job.failure or not run.parts:
            return
        self._loop_length = run.declared or (run.steps - run.first.first_step)

    def _learn_pass(self, run: Run) -> None:
        """Keep the first measured time, and the first measured order of the buckets."""
        seconds = run.pass_seconds()
        if not seconds:
            return
        if self.profiled is None:
            self.profiled = run
        if self._options.pass_seconds:
            return
        known = self.timing
        ready = known.ready or run.ready()
        if known.pass_seconds and ready == known.ready:
            return
        # The simulation uses the rounded time, so that the printed options repeat it exactly.
        printed = f"{1e3 * (known.pass_seconds or seconds):.4g}ms"
        reduce_on = known.reduce_on or ("platform" if run.first.device == "cpu" else None)
        self.timing = dataclasses.replace(
            known, pass_seconds=_units.seconds(printed), ready=ready, reduce_on=reduce_on
        )
        flags = f"--pass={printed}"
        if ready:
            flags += " --ready=" + ",".join(f"{share:g}" for share in ready)
        if reduce_on:
            flags += f" --reduce-on={reduce_on}"
        print(f"A step computes for {printed} on this machine. Use {flags} to reproduce this run.")

    # ---- trainings ----

    def train(self) -> None:
        queue = Queue([], self._most_jobs)
        self._fill(queue)
        for job in queue:
            self._collect(job)
            if self._fails_with_any_method(job) and not queue.running:
                return
            self._fill(queue)

    def _collect(self, job: Job) -> None:
        earlier_timing = self.timing
        earlier_profiled = self.profiled
        self._learn_loop_length(job)
        self._learn_pass(job.run)  # The report below needs the time of a pass.

        task = self._task_of.get(job)
        if task is not None:
            self._add_to_report(job, task)
        elif job.failure:
            raise Error(job.failure.text, "script")
        else:
            self.report.has_first_weights(job.run)  # A trial may have written a checkpoint too.

        had_only_cold_passes = job.failure is not None and job.run.steps < WARM_STEPS
        if had_only_cold_passes and self._unqueued:  # Another training can measure again.
            self.timing = earlier_timing
            self.profiled = earlier_profiled

    def _add_to_report(self, job: Job, task: Task) -> None:
        unserved = self.report.add(job, task, self.timing)
        if unserved:
            print(
                f"{task.method} trains again for {','.join(unserved)}, "
                "because the node layout there needs other schedules."
            )
            self._unqueued.append(Task(task.method, unserved))

    def _fails_with_any_method(self, job: Job) -> bool:
        """True if the script itself has failed, before any training has made a step."""
        script_failed = job.failure is not None and job.failure.status in (None, "script")
        return script_failed and not job.run.steps and not self.report.has_steps


def _processor_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def run(options: Options, tasks: List[Task], began: float) -> bool:
    """Run the trainings and present their results. Return whether all of them succeeded.

    `began` is the time.monotonic() at the start of the command.
    """
    for method in options.methods:
        if python_file(method):
            _plugin.read(absolute(method))  # This raises Error if the file is no method.

    threads = torch.get_num_threads()
    most_jobs = options.jobs or 1
    print(
        f"workers={options.workers}, methods={' '.join(options.methods)}, "
        f"platforms={','.join(options.platforms)}, "
        f"seed={options.seed}, jobs={most_jobs}, threads={threads}"
    )

    comparison = _Comparison(options, tasks, most_jobs)
    comparison.check_memory()
    try:
        comparison.train()
    finally:
        if comparison.report.has_steps:  # An interrupted command still presents what it has.
            comparison.report.present(comparison.timing, comparison.profiled)
            print(
                f"This took {duration(time.monotonic() - began)}, "
                f"and {duration(_processor_seconds())} of processor time."
            )
    return not comparison.report.has_failures
