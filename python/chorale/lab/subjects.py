"""What a study trains: our own trainer, or a PyTorch script under chorale.simulate.

A subject measures itself once with short runs, and then runs any training of the study. Each run is kept in its own folder.
"""

from __future__ import annotations

import contextlib
import csv
import functools
import hashlib
import json
import math
import os
import pathlib
import re
from statistics import mean
from typing import Any, Callable, Dict, List, Mapping, NamedTuple, Sequence, Tuple

from .experiment import Experiment, Failure
from .grid import Cell, filled, placeholders
from .options import names_table, plain

Series = List[
    Tuple[int, float, float, float]
]  # steps, simulated seconds, bytes sent per worker, and the value
Values = Dict[str, Any]

EVALUATIONS = 12  # points of a reported curve
HASHED_BYTES = 16 << 20
MOST_HELD_OUT = 5000  # images; at most a tenth of the training set
OWNED = {
    "steps": "--steps or --budget",
    "epochs": "--steps or --budget",
    "seed": "--seeds",
    "workers": "-n",
    **{key: f"--{key}" for key in ("allreduce", "platform", "out", "json")},
}


class Refused(Failure):
    """The program does not accept these options."""


class Run(NamedTuple):
    """One training. `values` has the varied and tuned keys that are not options of the method."""

    cell: Cell
    spec: str
    values: Values
    steps: int
    seed: int
    tuning: bool
    threads: int = 1


class Outcome(NamedTuple):
    folder: pathlib.Path
    series: dict[str, Series]  # by name; empty after a divergence
    steps: int = 0
    seconds: float = math.nan
    wire: str = ""
    summary: Mapping[str, Any] = {}  # of chorale train


def identity(words: Sequence[str]) -> list[Any]:
    """Add a fingerprint of each file that the words name, so that an edited script or platform runs again."""
    found: list[Any] = list(words)
    for word in words:
        for name in dict.fromkeys([word, word.partition("=")[2], *re.split(r"[=:,\[\]]", word)]):
            if os.path.isfile(name):
                state = os.stat(name)
                small = state.st_size <= HASHED_BYTES
                found.append(
                    hashlib.sha256(pathlib.Path(name).read_bytes()).hexdigest()
                    if small
                    else (state.st_size, state.st_mtime_ns)
                )
                if word == f"--platform={name}" and names_table(name):
                    found.append(plain("network", name))
    return found


def smoothed(series: Series) -> Series:
    """Return means over a tenth of the run each, because one batch's loss says little."""
    width, ends = (
        math.ceil(len(series) / 10),
        sorted({math.ceil(len(series) * part / 20) for part in range(2, 21)}),
    )
    return [
        (*series[end - 1][:3], mean(point[3] for point in series[max(0, end - width) : end]))
        for end in ends
        if end
    ]


def flags(values: Values) -> list[str]:
    return [
        f"--{key}" if value is True else f"--{key}={value}"
        for key, value in values.items()
        if value not in ("", None)
    ]


class Subject:
    title: str  # names the learnt and the timed model
    score: str  # the default of --score
    tune_by: str  # the default of --tune-by; empty for the score
    tuned_on: str
    fixed_warmup = 0  # steps that do not follow the length of the run
    words: list[str]
    start_s: float  # processor time of a run without steps
    step_s: float  # processor time of a step
    run: Callable[[Run], Outcome]  # It raises Refused or Failure.
    simulated: Callable[
        [Values], List[str]
    ]  # the options of `chorale sim train` that describe a run with these values
    takes: Callable[
        [Experiment, str], bool
    ]  # This static method says whether a key is an option of the subject.

    def __init__(self, study: Experiment, cell: Cell) -> None:
        self.study, self.workers = study, cell.workers

    def accepts(self, key: str) -> bool:
        return self.takes(self.study, key)

    def start(self, key: str) -> float | None:
        """Return the value that a key has without tuning. A whole number has the type int."""
        return None

    def extra_s(self, run: Run, predicted: Callable[[int], float]) -> float:
        """Return the time of a step that `chorale sim train` does not know."""
        return 0

    def cost_s(self, steps: int, tuning: bool) -> float:
        return self.start_s + steps * self.step_s

    def stored(
        self,
        words: Sequence[Any],
        more: Sequence[str],
        ended: Callable[[pathlib.Path], bool],
        shelf: str = "runs",
    ) -> tuple[dict[str, Any], pathlib.Path]:
        """Run a command once. `more` follows its first words, and does not change the result. {out} is the run's folder.
        `ended` says whether a failed command has a result all the same."""
        split = 2 if words[1] == "train" else 3

        def compute(folder: pathlib.Path) -> dict[str, Any]:
            command = [
                filled(str(word), {"out": folder})
                for word in (*words[:split], *more, *words[split:])
            ]
            before = sum(os.times()[2:4])
            done = self.study.attempt(*command)
            (folder / "output.txt").write_text(done.stdout + done.stderr, encoding="utf-8")
            if done.returncode != 0 and not (done.returncode == 1 and ended(folder)):
                why = re.sub(
                    r"^chorale(\.simulate)?: ", "", done.stderr.strip().rpartition("\n")[2]
                )
                if done.returncode == 2:
                    raise Refused(why, 2)
                raise Failure(
                    f"{why or f'exit code {done.returncode}'}: the run's output is in {folder / 'output.txt'}"
                )
            return {
                "command": command,
                "ok": done.returncode == 0,
                "processor_s": sum(os.times()[2:4]) - before,
            }

        out = str(self.study.out)  # A study's folder can be moved.
        return self.study.cached(
            [str(part).replace(out, "") for part in identity(list(map(str, words[1:])))],
            compute,
            shelf,
        )

    def fit_cost(
        self, probe: Callable[[int], tuple[dict[str, Any], pathlib.Path]], few: int
    ) -> int:
        """Time two short runs, and return the steps of the second."""
        first_s = probe(few)[0]["processor_s"]
        more = few + (4 if first_s > 10 else 40)
        second_s = probe(more)[0]["processor_s"]
        self.step_s = max((second_s - first_s) / (more - few), 0.05 * second_s / more)
        self.start_s = max(0.0, first_s - few * self.step_s)
        return more


@functools.lru_cache(maxsize=None)
def options_of(study: Experiment, *command: str) -> dict[str, str]:
    """Return the type of each option of a command."""
    return {
        entry["key"]: entry["type"]
        for entry in json.loads(study.output(study.program, *command, "--help=json"))["options"]
    }


class Trainer(Subject):
    score, tune_by, tuned_on = "top1", "", "training images that the tuning runs leave out"

    def __init__(
        self, study: Experiment, cell: Cell, values: Values, measured: dict[Any, str]
    ) -> None:
        """`measured` has the profiles of earlier subjects. All subjects with one model share its measured times."""
        super().__init__(study, cell)
        if cell.args["pass"]:
            raise Failure(
                "--pass is the time of a script's step: use --profile for chorale's own trainer", 2
            )
        self.words = cell.args.words
        self.options: Values = {key: cell.args[key] for key in ("profile", "wire", "inject")}
        for head, text in zip(self.words, [*self.words[1:], "--"]):
            key, equals, value = head.lstrip("-").partition("=")
            if head.startswith("-"):
                key = "workers" if re.fullmatch(r"n\d*", key) else key.lower().replace("_", "-")
                self.options[key] = value if equals else True if text.startswith("-") else text
        for key in OWNED.keys() & {*self.options, *values} - {"workers"} | {"workers"} & set(
            self.options
        ):
            raise Failure(
                f"the study sets --{key} for each training: use its own {OWNED[key]}, before --", 2
            )
        if self.options.get("holdout") == "0":
            raise Failure("--holdout=0 would let tuning read the test set: remove the option", 2)
        self.read_recipe()

        def probe(steps: int) -> tuple[dict[str, Any], pathlib.Path]:
            own = {
                **self.resolved({**values, "steps": steps, "seed": 1}),
                "inject": None,
                "wire": None,
                "eval": "never",
            }
            return self.train([*flags(own), f"--steps={steps}", "--platform=ideal"], 1, "probes")

        # The untuned rate may diverge.
        steps = next((steps for steps in (self.fit_cost(probe, 2), 2) if probe(steps)[0]["ok"]), 0)
        if not steps:
            raise Failure(
                "synchronous training diverges within 2 steps: start with a lower --lr", 2
            )
        folder = probe(steps)[1]
        self.summary = summary = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
        if (
            summary["learning_rate"]["schedule"] == "step"
            and max(summary["learning_rate"]["decay_steps"], default=0) > steps
        ):
            raise Failure(
                "--decay-epochs fixes the rate's schedule, but it must span each method's own steps: "
                "remove it, or use --lr-schedule=cosine",
                2,
            )
        first = (
            json.loads((probe(2)[1] / "summary.json").read_text(encoding="utf-8"))
            if probe(2)[0]["ok"]
            else summary
        )
        self.fixed_warmup = summary["warmup_steps"] * (
            first["warmup_steps"] == summary["warmup_steps"]
        )
        timed = summary["timed"]
        if not timed["profile"]:
            model = summary["parameters"], summary["image_size"], summary["batch"]
            self.options["profile"] = measured.setdefault(model, str(folder / "profile.txt"))
        self.title = (
            f"Learnt: {summary['model']}, {summary['parameters']:,} parameters. "
            f"Timed: {timed['model']}, {timed['parameters'] * 4e-6:.3g} MB, on {timed['device']}"
        )

    def read_recipe(self) -> None:
        """Take those options from the recipe that the simulator must know too. The first run reports a bad recipe."""
        with contextlib.suppress(ValueError, OSError, KeyError):
            text = pathlib.Path(plain("recipe", str(self.options["recipe"]))[0]).read_text(
                encoding="utf-8-sig"
            )
            for key, value in re.findall(
                r"(?im)^[ \t-]*(wire|bucket|inject|nodes|profile)[ \t=:]+([^#\n]*)", text
            ):
                self.options[key.lower()] = self.options.get(key.lower()) or value.strip().strip(
                    "'\""
                )

    @staticmethod
    def takes(study: Experiment, key: str) -> bool:
        return key in options_of(study, "train")

    def start(self, key: str) -> float | None:
        value = self.summary.get(key.replace("-", "_"))
        return value if isinstance(value, (int, float)) else None

    def resolved(self, values: Values) -> Values:
        """Return the options with these values. One whose placeholder has no value keeps its default."""
        used = placeholders(*self.words) | {"steps", "seed", "workers"}
        own = {
            key: filled(text, values) if isinstance(text, str) else text
            for key, text in self.options.items()
        }
        own.update(
            (key, re.sub(r"^\[(.*)\]$", r"\1", str(value)))
            for key, value in values.items()
            if key not in used
        )
        return {key: text for key, text in own.items() if not placeholders(str(text))}

    def simulated(self, values: Values) -> list[str]:
        known = {
            key: self.summary[key]
            for key in ("batch", "accumulate", "overlap", "segment", "window")
        }
        keys = (*known, "profile", "wire", "inject", "nodes", "bucket")
        return [
            f"--workers={self.workers}",
            *flags({**known, **{k: v for k, v in self.resolved(values).items() if k in keys}}),
        ]

    def held_out(self) -> int:
        return max(1, min(MOST_HELD_OUT, int(self.summary["data"]["train_images"]) // 10))

    def cost_s(self, steps: int, tuning: bool) -> float:
        """A forward pass costs about a third of a step."""
        images = self.held_out() if tuning else self.summary["data"]["test_images"]
        images = min(images, self.summary["eval_images"] or images) * (1 if tuning else EVALUATIONS)
        return super().cost_s(steps + images // (3 * self.summary["global_batch"]), tuning)

    def train(
        self, words: Sequence[str], threads: int, shelf: str = "runs"
    ) -> tuple[dict[str, Any], pathlib.Path]:
        def diverged(folder: pathlib.Path) -> bool:
            """A method's own vector can overflow before the loss does. The run then writes no failure.json."""
            return (folder / "failure.json").exists() or "is not finite" in (
                folder / "output.txt"
            ).read_text(encoding="utf-8")

        return self.stored(
            [self.study.program, "train", f"--workers={self.workers}", *words],
            ["--out={out}", "--json", f"--threads={threads}"],
            diverged,
            shelf,
        )

    def run(self, run: Run) -> Outcome:
        own = {
            "eval": math.ceil(run.steps / EVALUATIONS),
            "eval-workers": 0,
            "bucket": run.cell.bucket,
        }
        own.update(self.resolved({**run.values, "steps": run.steps, "seed": run.seed}))
        holdout = own.pop("holdout", None) or self.held_out()
        if run.tuning:
            own.update({"eval": "end", "eval-workers": 0, "holdout": holdout})
        own.update(allreduce=run.spec, platform=run.cell.platform, steps=run.steps, seed=run.seed)
        result, folder = self.train(flags(own), run.threads)
        if not result["ok"]:
            return Outcome(folder, {}, run.steps)
        summary = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
        series: dict[str, Series] = {"top1": [], "top5": [], "training_loss": []}
        for line in map(
            json.loads, (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines()
        ):
            at = line["step"] + 1, max(line["simulated_s"].values()), line["simulated_bytes"]
            for name, points in series.items():
                value = (
                    line["loss"]
                    if name == "training_loss"
                    else line.get(f"{name}_average", line.get(name))
                )
                points += [(*at, value)] * (value is not None)
        loss = summary["test_loss_average"] or summary["test_loss"]
        series.update(
            training_loss=smoothed(series["training_loss"]),
            test_loss=[(*at, math.inf if loss is None else loss)],
        )
        return Outcome(folder, series, at[0], at[1], summary["wire"], summary)


class Script(Subject):
    tune_by, tuned_on = "training_loss", "runs with another seed"
    PROBED = 12  # steps

    def __init__(
        self, study: Experiment, cell: Cell, values: Values, measured: dict[Any, str]
    ) -> None:
        """`values` has the first value of each placeholder. A varied one may change the pass, so `measured` is not used."""
        super().__init__(study, cell)
        self.words, self.offset = cell.args.words, 0
        if "steps" not in placeholders(*self.words):
            raise Failure(
                "the study sets the script's length: pass {steps} to it, as in --max_iters={steps}",
                2,
            )
        if cell.args.profile:
            study.note(
                "warning: --profile has no effect on a script, whose own model is timed: set its speed with --pass"
            )
        self.python = study.python("torch")
        self.options: Values = {key: cell.args[key] for key in ("pass", "wire", "inject")}

        def probe(steps: int) -> tuple[dict[str, Any], pathlib.Path]:
            return self.simulate(
                Run(cell, "synchronous", values, steps, 1, True),
                ["--profile-out={out}/profile.txt"],
                "probes",
            )

        before = identity(self.words)
        probe(self.PROBED)
        if identity(self.words) != before:
            raise Failure(
                "the script writes a file that its command names, so the runs would share it: put it under {out}",
                2,
            )
        more = self.fit_cost(probe, self.PROBED)
        first, second = (self.rows(probe(steps)[1]) for steps in (self.PROBED, more))
        made = [int(rows[-1]["step"]) for rows in (first, second)]
        if made[0] - self.PROBED != made[1] - more:
            raise Failure(
                f"the script makes {made[0]} and {made[1]} optimizer steps if {{steps}} is {self.PROBED} and {more}: "
                "pass {steps} to an option that counts steps, and start with a rate that does not diverge",
                2,
            )
        self.offset = made[0] - self.PROBED  # Some loops make one more step than they are asked to.
        self.profile = probe(more)[1] / "profile.txt"
        self.options.update(
            {"pass": second[0]["pass_s"], "ready": ",".join(second[0]["ready"].split())}
        )
        self.score = "evaluation" if any(row["evaluation"] for row in second) else "training_loss"
        count = re.findall(r"parameters=(\d+)", self.profile.read_text(encoding="utf-8"))[0]
        self.title = (
            f"Learnt and timed: {' '.join([os.path.basename(self.words[0]), *self.words[1:]])}, {int(count):,} "
            f"parameters, {1e3 * float(second[0]['pass_s']):g} ms per pass ({second[0]['pass_source']})"
        )

    @staticmethod
    def takes(study: Experiment, key: str) -> bool:
        return key in ("pass", "wire", "inject")

    def resolved(self, values: Values) -> Values:
        return {
            **self.options,
            **{
                key: re.sub(r"^\[(.*)\]$", r"\1", str(value))
                for key, value in values.items()
                if self.accepts(key) and key not in placeholders(*self.words)
            },
        }

    def simulated(self, values: Values) -> list[str]:
        own = {
            key: value for key, value in self.resolved(values).items() if key in ("wire", "inject")
        }
        return [
            f"--workers={self.workers}",
            f"--profile={self.profile}",
            "--overlap=none",
            "--bucket=all",
            *flags(own),
        ]

    @staticmethod
    def rows(folder: pathlib.Path) -> list[dict[str, str]]:
        with open(folder / "simulated.csv", newline="", encoding="utf-8") as file:
            return list(csv.DictReader(file))

    def simulate(
        self, run: Run, more: Sequence[str] = (), shelf: str = "runs"
    ) -> tuple[dict[str, Any], pathlib.Path]:
        def diverged(folder: pathlib.Path) -> bool:
            """Some scripts raise an exception when their loss is not finite."""
            rows = self.rows(folder) if (folder / "simulated.csv").exists() else []
            return any(
                row["status"] == "diverged" or row["training_loss"] in ("nan", "inf")
                for row in rows
            )

        own = {
            **self.resolved(run.values),
            "workers": self.workers,
            "method": run.spec,
            "platform": run.cell.platform,
            "seed": run.seed,
            "steps": None if more else run.steps,
        }
        values = {**run.values, "steps": max(1, run.steps - self.offset), "seed": run.seed}
        return self.stored(
            [
                self.python,
                "-m",
                "chorale.simulate",
                *flags(own),
                *(filled(word, values) for word in self.words),
            ],
            ["--csv={out}/simulated.csv", *more],
            diverged,
            shelf,
        )

    def extra_s(self, run: Run, predicted: Callable[[int], float]) -> float:
        """DDP's overlap and the script's own collectives change each step by the same time."""
        rows = self.rows(self.simulate(run._replace(steps=self.PROBED), shelf="probes")[1])
        first, last = 2, len(rows) - 2  # The last row includes the final exchanges.
        if last <= first:
            return 0
        seconds = float(rows[last]["simulated_s"]) - float(rows[first]["simulated_s"])
        return (seconds - (predicted(last) - predicted(first))) / (last - first)

    def run(self, run: Run) -> Outcome:
        result, folder = self.simulate(run)
        if not result["ok"]:
            return Outcome(folder, {}, run.steps)
        rows, series = self.rows(folder), {}
        for name in (
            "training_loss",
            "evaluation",
            *(name for name in rows[0] if name.startswith("log_")),
        ):
            points = [
                (
                    int(row["step"]),
                    float(row["simulated_s"]),
                    float(row["bytes_per_worker"]),
                    float(row[name]),
                )
                for row in rows[1:]
                if row[name]
            ]
            series[re.sub("^log_", "", name)] = (
                smoothed(points) if 2 * len(points) > len(rows) else points
            )
        return Outcome(
            folder, series, int(rows[-1]["step"]), float(rows[-1]["simulated_s"]), rows[-1]["wire"]
        )


def is_script(words: Sequence[str]) -> bool:
    return bool(words) and (words[0] in ("-m", "--module") or not words[0].startswith("-"))
