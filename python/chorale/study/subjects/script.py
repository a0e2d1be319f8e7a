"""The subject `python -m chorale.simulate SCRIPT`, for a user's PyTorch script."""

from __future__ import annotations

import csv
import math
import os
import pathlib
import re
from typing import Callable, Dict, List, NamedTuple, Sequence

from chorale._common import inputs
from chorale._common import spec as specs
from chorale._common.errors import WRONG_USAGE, Failure
from chorale.results.training import traces

from ..grid.placeholders import filled, placeholders
from ..grid.specs import in_python
from .runs import KeyValues, Outcome, Run, Sample, Series, smoothed
from .simulations import SUBCOMMAND
from .store import PROBES, RUNS, Invocation, Store, Stored
from .subject import VALIDATION, Description, Subject, flags, warnings_in

StepRows = List[Dict[str, str]]  # of chorale.simulate's CSV file; row N is the state after N steps

PROBED_STEPS = 12  # of the shorter probe
FIRST_STEADY_STEP = 2
LONGEST_PROBED_PERIOD = 200
# These options of chorale.simulate may be varied.
OPTION_KEYS = ("pass", "wire", "inject", "reduce-on")
ROWS_FILE = "simulated.csv"
PROFILE_FILE = "profile.txt"
CPU_LINE = "kind cpu"  # of a profile
TEST = re.compile(r"(^|[\W_])test($|[\W_])", re.IGNORECASE)  # within the name of a logged value
LOG_PREFIX = "log_"  # of the columns that chorale.log() fills


class _Launch(NamedTuple):
    """What differs between the commands of one script. Unlike a Run, it needs no cell."""

    spec: str
    platform: str
    values: KeyValues
    steps: int
    seed: int
    script_allreduce: str = ""


def _launch_of(run: Run) -> _Launch:
    return _Launch(
        run.spec, run.cell.platform, run.values, run.steps, run.seed, run.script_allreduce
    )


def _steps_to_probe(spec: str) -> int:
    """The steady steps of a method in Python should be whole periods, if its spec names one."""
    period = specs.parse(spec)[1].get("period", "") if in_python(spec) else ""
    if not period.isdecimal() or not 0 < int(period) <= LONGEST_PROBED_PERIOD:
        return PROBED_STEPS
    steady = PROBED_STEPS - FIRST_STEADY_STEP - 1  # The last step includes the final exchanges.
    whole_periods = math.ceil(steady / int(period))
    return PROBED_STEPS - steady + whole_periods * int(period)


def is_script(words: Sequence[str]) -> bool:
    """True if the words after `--` name a script or a module, and not options of the trainer."""
    if not words:
        return False
    return words[0] in ("-m", "--module") or not words[0].startswith("-")


def _rows_in(folder: pathlib.Path) -> StepRows:
    with open(folder / ROWS_FILE, newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file))


def _steps_made(rows: StepRows) -> int:
    return int(rows[-1]["step"])


def _has_diverged(folder: pathlib.Path) -> bool:
    """Some scripts raise an exception if their loss is not finite, so the status is not enough."""
    if not (folder / ROWS_FILE).exists():
        return False
    rows = _rows_in(folder)
    if any(row["status"] == "diverged" for row in rows):
        return True
    losses = [float(row["training_loss"]) for row in rows if row["training_loss"]]
    return not all(math.isfinite(loss) for loss in losses)


def _series(rows: StepRows, column: str) -> Series:
    """Return a column's values. If most steps have one, they are single batches' and smoothed."""
    series = []
    for row in rows[1:]:
        if row[column]:
            sample = Sample(
                step=int(row["step"]),
                seconds=float(row["simulated_s"]),
                bytes_sent=float(row["bytes_per_worker"]),
                value=float(row[column]),
                model=traces.model_of(row, column),
            )
            series.append(sample)
    is_in_most_steps = len(series) > len(rows) / 2
    return smoothed(series) if is_in_most_steps else series


def _outcome_in(folder: pathlib.Path) -> Outcome:
    """Read the file of a training that has not diverged."""
    rows = _rows_in(folder)
    series = {name: _series(rows, name) for name in ("training_loss", "evaluation")}
    for column in rows[0]:
        if column.startswith(LOG_PREFIX):
            series[column[len(LOG_PREFIX) :]] = _series(rows, column)
    last = rows[-1]
    outcome = Outcome(folder, series, _steps_made(rows), float(last["simulated_s"]), last["wire"])
    return outcome._replace(resolved_method=last["spec"])


class Script(Subject):
    """The script and its options after `--`."""

    makes_own_calls = True
    has_other_scores = True
    tuned_on = "runs with another seed"

    def __init__(self, store: Store, description: Description, platform: str) -> None:
        """Check the command, and run the probes.

        They run on `platform`, but what they measure holds for every platform. Scripts share no
        measured times, because a varied value may change the time of a pass.
        """
        super().__init__(store, description)
        if "steps" not in placeholders(*self.words):
            raise Failure(
                "the study sets the script's length: pass {steps} to it, as in --max_iters={steps}",
                WRONG_USAGE,
            )
        if description.profile:
            raise Failure(
                "--profile cannot time a script, whose own model counts: set its speed with --pass",
                WRONG_USAGE,
            )
        self.python = self.study.python("torch")
        self.options: KeyValues = {
            "pass": description.pass_time,
            "wire": description.wire,
            "inject": description.inject,
            "reduce-on": description.reduce_on,
        }
        self.model_flags = flags(
            {
                "own-model": description.own_model or None,
                "shared-model": description.shared_model or None,
            }
        )
        self.surplus_steps = 0  # Some loops make one more step than they are asked to.

        probed_values = dict(description.values)
        if "wire" not in placeholders(*self.words):
            probed_values["wire"] = ""  # The probes' schedule does not accept every format.

        def probe(steps: int) -> Stored:
            launch = _Launch("synchronous", platform, probed_values, steps, seed=1)
            return store.run(
                self._invocation(launch, PROBES, profiling=True), _has_diverged, PROBES
            )

        self._check_that_no_file_changes(probe)
        more_steps = self.fit_cost(probe, PROBED_STEPS)
        rows = _rows_in(probe(more_steps).folder)

        # A probe's command depends on `surplus_steps` and on `options`, so keep this order. The
        # profile must come from a probe that makes exactly `more_steps`, and that still measures
        # its own pass.
        self.surplus_steps = self._measure_surplus(probe, more_steps)
        self.profile = probe(more_steps).folder / PROFILE_FILE
        self.options["pass"] = rows[0]["pass_s"]
        # A pass that is given stands for a GPU, even if a CPU has measured it.
        is_of_cpu = CPU_LINE in self.profile.read_text(encoding="utf-8").splitlines()
        if is_of_cpu and not description.reduce_on:
            self.options["reduce-on"] = "platform"
        self.options["ready"] = ",".join(rows[0]["ready"].split())

        self._choose_metrics()
        self.title = self._title(rows[0])
        self.model = os.path.basename(next(word for word in self.words if word[:1] != "-"))

    def _choose_metrics(self) -> None:
        """The training loss comes last, because it describes each worker's own model and data."""
        known = self.scores(tuning=False)
        evaluation = [name for name in known if name == "evaluation"]
        tests = list(filter(TEST.search, known))
        validations = list(filter(VALIDATION.search, known))
        self.score = [*evaluation, *tests, *validations, "training_loss"][0]
        self.tune_by = None
        self.validation = next(iter(validations), None)

    def _check_that_no_file_changes(self, probe: Callable[[int], Stored]) -> None:
        def named_files() -> dict[str, str]:
            return {path: inputs.fingerprint(path) for path in inputs.named_files(self.words)}

        before = named_files()
        probe(PROBED_STEPS)
        if named_files() != before:
            raise Failure(
                "the script writes a file that its command names, so the runs would share it: "
                "put it under {out}",
                WRONG_USAGE,
            )

    @staticmethod
    def _measure_surplus(probe: Callable[[int], Stored], more_steps: int) -> int:
        """Return how many more steps the script makes than {steps}. Both probes must agree."""
        made_of_few = _steps_made(_rows_in(probe(PROBED_STEPS).folder))
        made_of_more = _steps_made(_rows_in(probe(more_steps).folder))
        surplus = made_of_few - PROBED_STEPS
        if made_of_more - more_steps != surplus:
            raise Failure(
                f"the script makes {made_of_few} and {made_of_more} optimizer steps "
                f"if {{steps}} is {PROBED_STEPS} and {more_steps}: "
                "pass {steps} to an option that counts steps, "
                "and start with a learning rate that does not diverge",
                WRONG_USAGE,
            )
        return surplus

    def _title(self, row: dict[str, str]) -> str:
        command = " ".join([os.path.basename(self.words[0]), *self.words[1:]])
        profile = self.profile.read_text(encoding="utf-8")
        parameters = int(re.findall(r"parameters=(\d+)", profile)[0])
        pass_ms = 1e3 * float(row["pass_s"])
        return (
            f"Learnt and timed: {command}, {parameters:,} parameters, "
            f"{pass_ms:g} ms of compute per step ({row['pass_source']})"
        )

    @staticmethod
    def takes(store: Store, key: str) -> bool:
        return key in OPTION_KEYS

    def scores(self, tuning: bool) -> list[str]:
        probed = _outcome_in(self.profile.parent).series
        return [name for name, series in probed.items() if series]

    def _options_with(self, values: KeyValues) -> KeyValues:
        """Return the options of chorale.simulate. A placeholder's value goes to the script."""
        options = dict(self.options)
        for key, value in values.items():
            if self.accepts(key) and key not in placeholders(*self.words):
                options[key] = specs.without_brackets(str(value))
        return options

    def simulator_options(self, values: KeyValues) -> list[str]:
        options = self._options_with(values)
        # As in chorale.simulate, a GPU's gradients pass through the host only to be encoded.
        is_plain = (options["wire"] or "f32") in specs.FLOAT_WIRES
        stays_in_place = is_plain or options["reduce-on"] == "platform"
        return [
            f"--workers={self.workers_with(values)}",
            f"--staging={'none' if stays_in_place else 'vector'}",
            "--intra-rate=platform",
            f"--profile={self.profile}",
            "--overlap=none",
            "--bucket=all",
            *flags({key: options[key] for key in ("wire", "inject", "reduce-on")}),
        ]

    def _invocation(self, launch: _Launch, shelf: str, profiling: bool = False) -> Invocation:
        """With `profiling`, the script also writes a profile, and ends only by itself.

        The lack of --steps is all that tells such a run from another in the cache key.
        """
        outputs = [f"--csv={{out}}/{ROWS_FILE}"]
        options = self._options_with(launch.values)
        options.update(
            workers=self.workers_with(launch.values),
            method=launch.spec,
            platform=launch.platform,
            seed=launch.seed,
        )
        if profiling:
            outputs.append(f"--profile-out={{out}}/{PROFILE_FILE}")
        else:
            options["steps"] = launch.steps
        asked_steps = max(1, launch.steps - self.surplus_steps)
        values = {**launch.values, "steps": asked_steps, "seed": launch.seed}
        script = [filled(word, values) for word in self.words]
        further = flags({"script-allreduce": launch.script_allreduce})
        if shelf == RUNS:  # The choice of a model changes no time, so all share their probes.
            further += self.model_flags
        return Invocation(
            executable=self.python,
            subcommand=SUBCOMMAND,
            neutral_options=outputs,
            arguments=[*flags(options), *further, *script],
            is_script=True,
        )

    def _simulate(self, launch: _Launch, shelf: str) -> Stored:
        return self.store.run(self._invocation(launch, shelf), _has_diverged, shelf)

    def extra_s(self, run: Run, predicted_s: Callable[[int], float]) -> float:
        """DDP's overlap and the script's own collectives change each step by the same time."""
        steps = _steps_to_probe(run.spec)
        probe = self._simulate(_launch_of(run)._replace(steps=steps), PROBES)
        rows = _rows_in(probe.folder)
        first = FIRST_STEADY_STEP
        last = len(rows) - 2  # The very last row includes the final exchanges.
        if last <= first:
            return 0
        taken_s = float(rows[last]["simulated_s"]) - float(rows[first]["simulated_s"])
        expected_s = predicted_s(last) - predicted_s(first)
        return (taken_s - expected_s) / (last - first)

    def run(self, run: Run) -> Outcome:
        result = self._simulate(_launch_of(run), RUNS)
        outcome = Outcome(result.folder, {}, run.steps)
        if not result.diverged:
            outcome = _outcome_in(result.folder)
        messages = warnings_in(result.output(), "chorale: ", "chorale.simulate: warning: ")
        warnings = [text for text in messages if not text.startswith("summary: ")]
        return outcome._replace(warnings=warnings)
