"""The subject `chorale train`."""

from __future__ import annotations

import functools
import json
import math
import pathlib
import re
from typing import Any, Sequence

from chorale._common.errors import WRONG_USAGE, Failure
from chorale._common.spec import without_brackets
from chorale._common.text import decode
from chorale.lab.options import plain
from chorale.results.training.scored_models import AVERAGE, OWN

from ..grid.placeholders import filled, placeholders
from .runs import KeyValues, Outcome, Run, Sample, Series, smoothed
from .store import PROBES, RUNS, Invocation, Store, Stored
from .subject import Description, Subject, flags, warnings_in

EVALUATIONS = 12  # points of a reported curve
PROBED_STEPS = 2  # of the shorter probe
HELD_OUT_ONE_IN = 10  # Tuning holds out one of so many training images.
MOST_HELD_OUT = 5000  # images
EVALUATIONS_PER_STEP = 3  # A step costs as much as about three forward passes.
MEGABYTES_PER_PARAMETER = 4e-6

# The study sets these options of each training. A user must give the study's own option instead.
SET_BY_STUDY = {
    "steps": "--steps or --budget",
    "epochs": "--steps or --budget",
    "seed": "--seeds",
    "workers": "-n",
    "allreduce": "--allreduce",
    "platform": "--platform",
    "out": "--out",
    "json": "--json",
}
# These are all options of `chorale train` that change the simulated time. The planner passes only
# them to the simulator, so one that is missing here gives a wrong schedule and wrong steps without
# an error. A training's summary has the values of the first group.
TIMING_KEYS_IN_SUMMARY = ("batch", "accumulate", "overlap", "segment", "window")
OTHER_TIMING_KEYS = ("profile", "reduce-on", "wire", "inject", "nodes", "bucket", "tiny-buckets")
AS_DEFAULT = (("overlap", "bucket"), ("segment", 262144))
# A recipe's line for one of the second group, such as `wire = f16  # a comment`.
RECIPE_LINE = re.compile(
    rf"""
    ^[ \t-]*                          # The key may be indented, and may have dashes.
    ({"|".join(OTHER_TIMING_KEYS)})
    [ \t=:]+
    ([^#\n]*)                         # The value ends before a comment.
    """,
    re.IGNORECASE | re.MULTILINE | re.VERBOSE,
)


def _options_in(words: Sequence[str]) -> KeyValues:
    """Read the options --key=value, --key value and --flag. A flag has the value True."""
    options: KeyValues = {}
    for index, word in enumerate(words):
        if not word.startswith("-"):
            continue
        typed_key, equals, value = word.lstrip("-").partition("=")
        if re.fullmatch(r"n\d*", typed_key):  # -n, or -n8
            key = "workers"
        else:
            key = typed_key.lower().replace("_", "-")
        value_follows = index + 1 < len(words) and not words[index + 1].startswith("-")
        if equals:
            options[key] = value
        elif value_follows:
            options[key] = words[index + 1]
        else:
            options[key] = True
    return options


def _recipe_text(recipe: str) -> str:
    """Return a recipe's text. A bad recipe has none here, because the first probe reports it."""
    try:
        return decode(pathlib.Path(plain("recipe", recipe)[0]).read_bytes(), errors="replace")
    except (ValueError, OSError):
        return ""


def _summary_in(folder: pathlib.Path) -> Any:
    return json.loads((folder / "summary.json").read_text(encoding="utf-8"))


def _has_diverged(folder: pathlib.Path) -> bool:
    failure = folder / "failure.json"
    if not failure.exists():
        return False
    return bool(json.loads(failure.read_text(encoding="utf-8")).get("diverged"))


def _sample(line: dict[str, Any], value: float, model: str = AVERAGE) -> Sample:
    """Return a value at the step and the time of this line of metrics.jsonl."""
    seconds = max(line["simulated_s"].values())
    return Sample(line["step"] + 1, seconds, line["simulated_bytes"], value, model)


def _series(lines: Sequence[dict[str, Any]], field: str) -> Series:
    """Return a field's values. Those of the workers' averaged model count if a line has them."""
    series = []
    for line in lines:
        value = line.get(f"{field}_average", line.get(field))
        if value is not None:
            series.append(_sample(line, value))
    return series


def _outcome_in(folder: pathlib.Path) -> Outcome:
    """Read the files of a training that has not diverged."""
    summary = _summary_in(folder)
    text = (folder / "metrics.jsonl").read_text(encoding="utf-8")
    lines = [json.loads(line) for line in text.splitlines()]
    losses = [_sample(line, line["loss"], OWN) for line in lines if line["loss"] is not None]
    test_loss = summary["test_loss_average"] or summary["test_loss"]
    end = _sample(lines[-1], math.inf if test_loss is None else test_loss)
    series = {
        "top1": _series(lines, "top1"),
        "top5": _series(lines, "top5"),
        "training_loss": smoothed(losses),
        "test_loss": [end],
    }
    outcome = Outcome(folder, series, end.step, end.seconds, summary["wire"], summary)
    return outcome._replace(resolved_method=summary.get("resolved_method", ""))


class Trainer(Subject):
    """chorale's own trainer, with the options after `--`."""

    tune_by = None
    tuned_on = "training images that the tuning runs leave out"

    def __init__(self, store: Store, description: Description, profiles: dict[Any, str]) -> None:
        """Check the options, and run the probes.

        `profiles` has the measured profile of each model so far, and gets this model's if it is
        new. So all subjects with one model share its times.
        """
        super().__init__(store, description)
        if description.pass_time:
            raise Failure(
                "--pass is the time of a script's step: use --profile for chorale's own trainer",
                WRONG_USAGE,
            )
        self.options: KeyValues = {
            "profile": description.profile,
            "wire": description.wire,
            "inject": description.inject,
            "reduce-on": description.reduce_on,
        }
        self.options.update(_options_in(self.words))
        self._check_options(description.values)
        self._add_recipe()

        # A probe's command has self.options, so they stay as they are until the last probe.
        probe = functools.partial(self._probe, description.values)
        steps = self.fit_cost(probe, PROBED_STEPS)
        shorter = probe(PROBED_STEPS)
        longest = probe(steps)
        if longest.diverged:  # The rate is not tuned yet.
            steps = PROBED_STEPS
            longest = shorter
        if longest.diverged:
            raise Failure(
                f"synchronous training diverges within {steps} steps: "
                "start with a lower --lr after --",
                WRONG_USAGE,
            )
        self.summary = _summary_in(longest.folder)
        self._check_rate_schedule(steps)
        self.shares_gpu = self.summary["device"] != "cpu"
        self.score = "top1" if "top1" in self.scores(tuning=False) else "training_loss"

        warmup = self.summary["warmup_steps"]
        if shorter.diverged or _summary_in(shorter.folder)["warmup_steps"] == warmup:
            self.fixed_warmup = warmup
        if not self.summary["timed"]["profile"]:
            model = (self.summary["parameters"], self.summary["image_size"], self.summary["batch"])
            profiles.setdefault(model, str(longest.folder / "profile.txt"))
            self.options["profile"] = profiles[model]
        self.title = self._title()
        self.model = self.summary["model"]

    def _check_options(self, values: KeyValues) -> None:
        # The workers may be varied, but not be set after `--`.
        given = set(self.options) | (set(values) - {"workers"})
        for key, own_option in SET_BY_STUDY.items():
            if key in given:
                raise Failure(
                    f"the study sets --{key} for each training: "
                    f"use its own {own_option}, before --",
                    WRONG_USAGE,
                )
        if "save" in given:
            raise Failure(
                "--save names one file, but a study trains many models: remove the option",
                WRONG_USAGE,
            )
        if self.options.get("holdout") == "0":
            raise Failure(
                "--holdout=0 would let tuning read the test set: remove the option", WRONG_USAGE
            )

    def _recipe(self) -> str:
        return _recipe_text(str(self.options["recipe"])) if "recipe" in self.options else ""

    def _add_recipe(self) -> None:
        """Take those options from the recipe that the simulator must know, unless they are set."""
        for typed_key, value in RECIPE_LINE.findall(self._recipe()):
            key = typed_key.lower()
            if not self.options.get(key):
                self.options[key] = value.strip().strip("'\"")

    def _probe(self, values: KeyValues, steps: int) -> Stored:
        """Train synchronously for a few steps, without faults and without an evaluation."""
        options = self._options_with({**values, "steps": steps, "seed": 1})
        options.update(inject=None, wire=None, eval="never")
        words = [*flags(options), f"--steps={steps}", "--platform=ideal"]
        return self._train(self.workers, words, threads=1, shelf=PROBES)

    def _check_rate_schedule(self, probed_steps: int) -> None:
        """A decay after the probe's end shows that the schedule ignores the length of the run."""
        rate = self.summary["learning_rate"]
        if rate["schedule"] != "step":
            return
        if any(step > probed_steps for step in rate["decay_steps"]):
            raise Failure(
                "--decay-epochs fixes the learning-rate schedule, which must span each method's "
                "own steps: remove the option, or use --lr-schedule=cosine after --",
                WRONG_USAGE,
            )

    def _title(self) -> str:
        timed = self.summary["timed"]
        megabytes = timed["parameters"] * MEGABYTES_PER_PARAMETER
        return (
            f"Learnt: {self.summary['model']}, {self.summary['parameters']:,} parameters. "
            f"Timed: {timed['model']}, {megabytes:.3g} MB, on {timed['device']}"
        )

    @staticmethod
    def takes(store: Store, key: str) -> bool:
        return key in store.keys_of_train

    def scores(self, tuning: bool) -> list[str]:
        evaluates = self.summary["data"]["test_images"] > 0 and self.options.get("eval") != "never"
        if tuning or evaluates:  # A tuning run always evaluates the images that it holds out.
            return ["top1", "top5", "training_loss", "test_loss"]
        return ["training_loss"]

    def untuned_value(self, key: str) -> float | None:
        value = self.summary.get(key.replace("-", "_"))
        return value if isinstance(value, (int, float)) else None

    def _options_with(self, values: KeyValues) -> KeyValues:
        """Return the options of a run. Each value fills its placeholders, or else sets its option.

        An option whose placeholder has no value is left out, and so keeps its default.
        """
        options = {}
        for key, typed in self.options.items():
            options[key] = filled(typed, values) if isinstance(typed, str) else typed
        not_options = placeholders(*self.words) | {"steps", "seed", "workers"}
        for key, value in values.items():
            if key not in not_options:
                options[key] = without_brackets(str(value))
        return {key: value for key, value in options.items() if not placeholders(str(value))}

    def simulator_options(self, values: KeyValues) -> list[str]:
        options = {key: self.summary[key] for key in TIMING_KEYS_IN_SUMMARY}
        options["tiny-buckets"] = "join" if self.shares_gpu else "keep"  # the trainer's default
        for key, value in self._options_with(values).items():
            if key in TIMING_KEYS_IN_SUMMARY or key in OTHER_TIMING_KEYS:
                options[key] = value
        # The clock of a training takes these values as defaults, which a GPU or a script changes.
        chosen = {key: value for key, value in options.items() if (key, value) not in AS_DEFAULT}
        return [f"--workers={self.workers_with(values)}", *flags(chosen)]

    def _held_out_images(self) -> int:
        share = int(self.summary["data"]["train_images"]) // HELD_OUT_ONE_IN
        return max(1, min(MOST_HELD_OUT, share))

    def cost_s(self, steps: int, tuning: bool) -> float:
        """Estimate the processor time of a run. Its evaluations count as further steps."""
        images = self._held_out_images() if tuning else self.summary["data"]["test_images"]
        if self.summary["eval_images"]:
            images = min(images, self.summary["eval_images"])
        evaluations = 1 if tuning else EVALUATIONS
        images_per_step = EVALUATIONS_PER_STEP * self.summary["global_batch"]
        return super().cost_s(steps + evaluations * images // images_per_step, tuning)

    def _train(self, workers: int, words: Sequence[str], threads: int, shelf: str) -> Stored:
        invocation = Invocation(
            executable=str(self.study.program),
            subcommand=["train"],
            neutral_options=["--out={out}", "--json", "--checkpoint=never", f"--threads={threads}"],
            arguments=[f"--workers={workers}", *words],
        )
        return self.store.run(invocation, _has_diverged, shelf)

    def run(self, run: Run) -> Outcome:
        # The user's options replace these defaults.
        options: KeyValues = {
            "eval": math.ceil(run.steps / EVALUATIONS),
            "eval-workers": 0,
            "bucket": run.bucket,
        }
        options.update(self._options_with({**run.values, "steps": run.steps, "seed": run.seed}))
        typed_holdout = options.pop("holdout", None)  # A reported run trains on all images.
        if run.tuning:
            options["eval"] = "end"
            options["eval-workers"] = 0
            options["holdout"] = typed_holdout or self._held_out_images()
        options.update(
            allreduce=run.spec, platform=run.cell.platform, steps=run.steps, seed=run.seed
        )
        words = flags(options)
        threads = 1 if self.shares_gpu else run.threads
        result = self._train(self.workers_with(run.values), words, threads, RUNS)
        outcome = Outcome(result.folder, {}, run.steps)
        if not result.diverged:
            outcome = _outcome_in(result.folder)
        warnings = warnings_in(result.output(), "chorale: ")
        return outcome._replace(warnings=warnings)
