"""Collects the curves of finished trainings, and presents them as a table, files and a figure."""

import json
import math
import re
import shlex
import textwrap
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional, Set, Tuple

from .. import Error
from .._common.python_methods import shipped_path
from .._training.context._settings import python_file
from ..plots import canvas
from ..plots.curves import simulation_figure
from ..results.networks import STEP_NOTE
from ..results.training import _curves
from . import _grace, _profile, _times, _validity
from ._options import Options
from ._output import Files, note
from ._processes import Job
from ._run import Run
from ._tasks import Task
from ._times import Timing

_TEXT_WIDTH = 100


class _Outcome(NamedTuple):
    status: str  # as in the CSV file: "ok", "diverged" or "failed"
    cause: str = ""


def _outcome(job: Job) -> _Outcome:
    if job.failure:
        # The library reports a gradient or a sum that is not finite as CHORALE_FORMAT.
        status = "diverged" if job.failure.status == "format" else "failed"
        return _Outcome(status, job.failure.text)
    run = job.run
    last_values = (run.losses().get(run.steps, 0), run.evaluations.get(run.steps, 0))
    if not all(map(math.isfinite, last_values)):
        return _Outcome("diverged", "the last loss is not finite: lower the learning rate")
    return _Outcome("ok")


def _curve(run: Run, method: str, platform: str, timing: Timing, status: str) -> _curves.Curve:
    totals = _times.totals(run, platform, timing)
    return _curves.Curve(
        method=method,
        platform=platform,
        spec=run.first.name,
        wire=" and ".join(run.wires()),
        seconds=[total.seconds for total in totals],
        bytes=[total.sent for total in totals],
        losses=run.losses(),
        evaluations=run.evaluations,
        status=status,
        logs=run.logs(),
        scored_models=run.scored_models(),
    )


def _empty_curve(method: str, platform: str, status: str) -> _curves.Curve:
    return _curves.Curve(
        method=method,
        platform=platform,
        spec="",
        wire="",
        seconds=[0.0],
        bytes=[0.0],
        losses={},
        evaluations={},
        status=status,
    )


class Report:
    """The results so far. The CSV file is rewritten after each training, so a crash loses none."""

    def __init__(self, options: Options) -> None:
        self.has_failures = False
        self._options = options
        self._parameters = 0  # of the first model that made a step
        self._pass_source = "given" if options.pass_seconds else "measured"
        self._curves: List[_curves.Curve] = []
        self._backwards = 0  # the most calls of backward() in one pass
        self._first_weights: Optional[int] = None  # their checksum
        self._wires: Set[str] = set()  # those of all trainings
        self._free_methods: Set[str] = set()  # those in Python that have stated no time
        self._shorter_graces: Dict[str, str] = {}  # the option to recommend, by the method
        self._summaries: Dict[Tuple[str, str], Any] = {}  # by the method and the platform
        self._files = Files()

    @property
    def has_steps(self) -> bool:
        """True if some training has stepped a model, so that there is something to present."""
        return self._parameters > 0

    # ---- after each training ----

    def has_first_weights(self, run: Run) -> bool:
        """Return whether the run has started as the first one did that this was called with."""
        if run.steps and self._first_weights is None:
            self._first_weights = run.first.start
        return not run.steps or run.first.start == self._first_weights

    def add(self, job: Job, task: Task, timing: Timing) -> List[str]:
        """Add a job's curves, even if it has failed. Return the platforms that need another job."""
        run = job.run
        outcome = _outcome(job)
        if not self.has_first_weights(run):
            outcome = _Outcome(
                "failed",
                "it started from different weights than an earlier training, and may have loaded "
                "its checkpoint: turn off resuming, and use a fixed seed",
            )
        if outcome.cause:
            note(f"{job.name} {outcome.status}: {outcome.cause}")
        if outcome.status != "ok":
            self.has_failures = True

        unserved: List[str] = []
        if run.steps:
            unserved = _validity.unserved_platforms(run, task.platforms, timing)
            for platform in task.platforms:
                if platform not in unserved:
                    self._add_curve(_curve(run, task.method, platform, timing, outcome.status))
                    self._summaries[task.method, platform] = run.summary
            self._note_model(run)
            if outcome.status == "ok":
                self._note_method(run, task, timing)
        else:
            for platform in task.platforms:
                self._add_curve(_empty_curve(task.method, platform, outcome.status))

        if self.has_steps:
            self._write_csv(timing)
            if self._options.summary_out:
                self._write_summaries(self._options.summary_out)
        if run.steps and run.first.meetings:
            self._write_meetings(job.name, run.first.meetings)
        return unserved

    def _add_curve(self, curve: _curves.Curve) -> None:
        """The curves keep the order of the options, whichever training ends first."""
        platforms = self._options.platforms
        methods = self._options.methods
        self._curves.append(curve)
        self._curves.sort(
            key=lambda each: (platforms.index(each.platform), methods.index(each.method))
        )

    def _note_model(self, run: Run) -> None:
        if not self.has_steps:
            self._parameters = run.parameters
        self._backwards = max(self._backwards, run.backwards)
        self._wires.update(run.wires())

    def _note_method(self, run: Run, task: Task, timing: Timing) -> None:
        if python_file(task.method) and not run.has_stated_time():
            self._free_methods.add(task.method)
        option = _grace.better_option(run, task.platforms[0], timing)
        if option:
            self._shorter_graces[task.method] = option

    def _write_csv(self, timing: Timing) -> None:
        options = self._options
        settings = {
            "workers": options.workers,
            "pass_s": timing.pass_seconds,
            "pass_source": self._pass_source,
            "inject": options.inject,
            "seed": options.seed,
            "script": shlex.join(options.flags_that_change_the_script() + options.command),
            "ready": " ".join(map(str, timing.ready or ())),
        }
        self._files.write(options.csv, _curves.csv_text(self._curves, settings))

    def _write_summaries(self, path: Path) -> None:
        trainings = [
            {
                "method": curve.method,
                "platform": curve.platform,
                "summary": self._summaries.get((curve.method, curve.platform)),
            }
            for curve in self._curves
        ]
        self._files.write(path, json.dumps({"trainings": trainings}, indent=2) + "\n")

    def _write_meetings(self, job_name: str, meetings: str) -> None:
        name = re.sub(r"[^\w.=-]+", "_", job_name)
        self._files.write(self._options.csv.with_suffix(f".{name}.meetings.txt"), meetings)

    # ---- at the end ----

    def present(self, timing: Timing, profiled: Optional[Run]) -> None:
        """Print the table, and write the other files. `profiled` is the run for --profile-out."""
        options = self._options
        title = self._title(timing)
        explanation = _curves.explanation(self._curves, self._backwards)
        print(f"\n{title}\n{_curves.table(self._curves, options.target)}\n")
        paragraphs = _curves.about_models(self._curves)
        if self._free_methods:
            free = " and ".join(sorted(self._free_methods))
            paragraphs.append(f"The times count the method's own computation as free under {free}.")
        for paragraph in (*paragraphs, explanation, STEP_NOTE):
            print(textwrap.fill(paragraph, _TEXT_WIDTH), flush=True)
        self._warn()
        if options.profile_out and profiled and timing.pass_seconds:
            measured_on = None if options.pass_seconds else profiled.first.device
            profile = _profile.text(
                profiled.tensors, profiled.warm_passes(), timing.pass_seconds, measured_on
            )
            self._files.write(options.profile_out, profile)
        if options.figure:
            self._write_figure(options.figure, title)
        if self._files.written:
            print(f"Wrote {', '.join(map(str, self._files.written))}")

    def _title(self, timing: Timing) -> str:
        options = self._options
        script = Path(options.command[0]).name
        milliseconds = 1e3 * (timing.pass_seconds or 0)
        details = [
            f"{self._parameters:,} parameters",
            f"{milliseconds:g} ms of compute per step ({self._pass_source})",
        ]
        if options.wire:
            details.append(" and ".join(sorted(self._wires)))
        if options.inject:
            details.append(options.inject)
        details += options.flags_that_change_the_script()
        return f"{script} on {options.workers} simulated workers: {', '.join(details)}"

    def _warn(self) -> None:
        for method in sorted(self._free_methods):
            cure = "pass a time above 0 to worker.add_time()"
            if shipped_path(method):
                cure = "set its option seconds="
            note(f"warning: the method's own computation counts as free under {method}: {cure}")
        for method, option in sorted(self._shorter_graces.items()):
            note(
                f"warning: under {method}, the grace period costs more than half of the time that "
                f"the quorum could save: try {option}"
            )
        if not any(curve.evaluations or curve.logs for curve in self._curves):
            note(
                "the script has no evaluation: "
                "training losses favour workers that fit their own data: "
                "call chorale.log(test_loss=...), "
                "or use Method(model, optimizer, evaluate=test_loss, every=20)"
            )

    def _write_figure(self, path: Path, title: str) -> None:
        if not any(curve.values() or curve.logs for curve in self._curves):
            raise Error(
                "cannot draw the figure: the script never calls loss.backward(): "
                "call chorale.log(loss=...)"
            )
        figure = simulation_figure(self._curves, title)
        self._files.write(path, canvas.rendered(figure, path.suffix))
