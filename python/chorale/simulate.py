"""Trains a PyTorch script on simulated workers, and compares training methods by simulated time and bytes.

    python3 -m chorale.simulate -n 16 --method=synchronous --method=diloco:period=50 \\
        --platform=ethernet-1g,ethernet-10g --figure=loss.pdf train.py --your-option

A script that runs under torchrun with DDP or FSDP2 needs no change. Any other script needs two more lines:

    import chorale.torch
    optimizer = chorale.torch.Method(model, optimizer)
"""

import argparse
import contextlib
import functools
import itertools
import math
import os
import re
import shlex
import signal
import sys
import textwrap
import time
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Set, Union

from . import Error
from ._bindings import _turns
from ._simulate import _jobs, _profile
from ._simulate._run import Run, Timing
from ._training import _command
from .plots import canvas, simulate_figure
from .results import _curves, runs
from .results._record import WARM_STEPS

_UNITS = {
    "": 1,
    "m": 1e3,
    "milli": 1e3,
    "u": 1e6,
    "\u03bc": 1e6,
    "micro": 1e6,
    "n": 1e9,
    "nano": 1e9,
    "min": 1 / 60,
}
_SIZES = {"": 1, "k": 2**10, "m": 2**20, "g": 2**30, "t": 2**40}
_UNMEASURED_WORKERS = (
    4  # So few start without an estimate of their memory, which would run the script once more.
)
_STAND_IN: Dict[str, Any] = dict(
    sizes=[64] * 256, steps=100
)  # Options are checked with this model, before the script runs.


# ---- options ----


def _seconds(text: str) -> float:
    pattern = r"(?s)(.*?)(?:([mun\u03bc]|milli|micro|nano)?(?:s|secs?|seconds?)|(min))?"
    number, prefix, minutes = re.findall(f"{pattern}\\Z", text.strip().casefold())[
        0
    ]  # casefold() unifies the two mus
    with contextlib.suppress(ValueError):
        if 0 < float(number) < math.inf:
            return float(number) / _UNITS[prefix or minutes]
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive time such as 15ms")


def _shares(text: str) -> List[float]:
    with contextlib.suppress(ValueError):
        shares = [float(word) for word in text.split(",")]
        if all(0 <= share <= 1 for share in shares) and shares == sorted(shares):
            return shares
    raise argparse.ArgumentTypeError(f"{text!r} is not a rising list of shares such as 0.5,0.8,1")


def _bytes(text: str) -> int:
    found = re.fullmatch(r"(\d+\.?\d*) ?([kmgt]i?|)b?", text.strip().lower())
    if not found or not float(found[1]):
        raise argparse.ArgumentTypeError(f"{text!r} is not a size such as 8GiB")
    return round(float(found[1]) * _SIZES[found[2][:1]])


def _parse(argv: Optional[Sequence[str]]) -> argparse.Namespace:
    parser = _command.Parser("python3 -m chorale.simulate", __doc__, ["method", "platform"])
    add = parser.add_argument
    add(
        "-n",
        "--workers",
        type=_command.positive,
        default=8,
        metavar="N",
        help="simulated workers (default 8)",
    )
    add(
        "--method",
        action="append",
        metavar="SPEC",
        help="training method from `chorale list`, or FILE.py[:OPTIONS]; repeat to compare "
        "(default: CHORALE_METHOD, or synchronous)",
    )
    add(
        "--platform",
        action="append",
        metavar="A,B",
        help="names, files or rates of platforms (default ethernet-10g)",
    )
    add(
        "--pass",
        dest="pass_seconds",
        type=_seconds,
        metavar="TIME",
        help="a worker's own time per step, such as 15ms or 0.015 (default: measured)",
    )
    add(
        "--ready",
        type=_shares,
        metavar="LIST",
        help="share of the pass after which each of DDP's buckets is ready "
        "(default: measured with the pass, or else spread over its last two thirds)",
    )
    add(
        "--inject",
        metavar="LIST",
        help="stragglers and failures: straggler=RANK:FACTOR, vary=SHARE, die=RANK@TIME, "
        "join=RANK@TIME, restart=TIME:STEPS",
    )
    add(
        "--wire",
        metavar="FORMAT",
        default=os.environ.get("CHORALE_WIRE"),
        help="message compression, such as bf16 (default: CHORALE_WIRE, or the method's own)",
    )
    add(
        "--seed",
        type=_command.positive,
        default=1,
        help="seed of random partners and delays, not of the script (default 1)",
    )
    add(
        "--figure",
        type=Path,
        metavar="FILE",
        help="figure of the loss against time and bytes: .pdf, .png or .svg",
    )
    add(
        "--csv",
        type=Path,
        metavar="FILE",
        help="table of all steps (default: beside the figure, or simulated.csv)",
    )
    add(
        "--profile-out",
        type=Path,
        metavar="FILE",
        help="write the pass and the order of its gradients, for chorale sim and plan",
    )
    add(
        "--jobs",
        type=_command.positive,
        metavar="N",
        help="most trainings at once, if memory allows (default: fill the cores)",
    )
    add(
        "--memory",
        type=_bytes,
        metavar="SIZE",
        help="most memory for one training, such as 8GiB (default: all that is free)",
    )
    options = parser.parse(argv)
    options.methods = list(
        dict.fromkeys(options.method or [os.environ.get("CHORALE_METHOD") or "synchronous"])
    )
    options.platforms = list(
        dict.fromkeys(map(str.strip, ",".join(options.platform or ["ethernet-10g"]).split(",")))
    )
    if "" in options.methods + options.platforms:
        parser.error("a method or platform is empty")
    if options.figure and options.figure.suffix not in canvas.FORMATS:
        raise Error(f"--figure={options.figure}: unknown format: use .pdf, .png or .svg")
    options.csv = options.csv or (options.figure or Path("simulated")).with_suffix(".csv")
    return options


def _note(text: str) -> None:
    print(f"chorale.simulate: {text}", file=sys.stderr, flush=True)


def _note_rates(platforms: List[str]) -> None:
    for platform in platforms:
        with _turns.Loop(None, [1], workers=1, platform=platform) as loop:
            if loop.facts.platform.endswith("bit/s") and not os.path.isfile(platform):
                _note(
                    "a rate as a platform is each node's payload rate in each direction. It assumes 25 us between nodes, "
                    "sums at 4 GB/s, and one worker per node. For larger nodes, edit the output of "
                    f"`chorale parse network {shlex.quote(platform)}`, and pass that file"
                )
                return


def _check_files(options: argparse.Namespace) -> None:
    _command.check_script(options, "method platform figure inject pass csv replica shared-model")
    if options.csv.suffix != ".csv":
        raise Error(f"--csv={options.csv}: unknown format: use .csv")
    for path in filter(None, (options.csv, options.figure, options.profile_out)):
        if (
            path.is_dir()
            or not path.parent.is_dir()
            or not os.access(path if path.exists() else path.parent, os.W_OK)
        ):
            raise Error(
                f"cannot write {path}: it is not a writable file in an existing folder: use another path"
            )


class _Task(NamedTuple):
    """One training. It serves all its platforms on which it would compute the same bits."""

    method: str
    platforms: List[str]
    asynchronous: bool = False


def _plan(options: argparse.Namespace) -> List[_Task]:
    """Check every method of the catalogue on every platform."""
    tasks = []
    for method in options.methods:
        in_python = re.fullmatch(r"[^:]+\.py(:.*)?", method)
        for platform in options.platforms:
            with _turns.Loop(
                None,
                method="none" if in_python else method,
                platform=platform,
                workers=options.workers,
                pass_seconds=options.pass_seconds or 0.01,
                inject=options.inject,
                wire=options.wire,
                seed=options.seed,
                **_STAND_IN,
            ) as loop:
                loop.times()
            if (
                _command.replica_size(options.replica, loop.facts.node_workers, options.workers) > 1
                and loop.facts.asynchronous
            ):
                raise Error(
                    f"--replica={options.replica}: the meetings of {method} cannot include DDP: use fixed partners"
                )
            if loop.facts.asynchronous or options.replica == "node":
                tasks.append(_Task(method, [platform], bool(loop.facts.asynchronous)))
        if not loop.facts.asynchronous and options.replica != "node":
            tasks.append(_Task(method, options.platforms))
    return tasks


def _work(
    settings: Any, options: argparse.Namespace, purpose: str, folder: str, *place: Any
) -> None:
    from ._simulate import _worker
    from .results import _record

    settings.folder, _record.Record.times_gradients = folder, bool(options.profile_out)
    _worker.main(settings, options.command, options.module, purpose, *place)


class _Files:
    """Writes files whole or not at all. An earlier command's results are renamed, not replaced."""

    def __init__(self) -> None:
        self.written: List[Path] = []

    def write(self, path: Path, content: Union[str, bytes]) -> None:
        data, target = (
            content.encode(errors="surrogateescape") if isinstance(content, str) else content,
            path.resolve(),
        )
        try:
            in_place = target.exists() and not (
                target.is_file() and os.access(target.parent, os.W_OK)
            )  # as /dev/stdout
            if (
                not in_place
                and path not in self.written
                and target.exists()
                and target.read_bytes() not in (b"", data)
            ):
                names = (
                    target.with_suffix(f".{number}{target.suffix}") for number in itertools.count(1)
                )
                kept = target.rename(next(name for name in names if not os.path.lexists(name)))
                _note(f"the earlier {path} is now {kept.name}")
            if in_place:
                path.write_bytes(data)
            else:
                runs.write(target, data)
        except OSError as error:
            raise OSError(
                f"cannot write {path}: {error.strerror}: free some space, or choose another path"
            ) from None
        self.written += [path] * (path not in self.written)


class _Study:
    """Runs the trainings. The CSV file is written after each, so a later crash loses nothing.

    All trainings wait until the first has measured the pass, unless it is given. An asynchronous one also needs the
    length of the loop.
    """

    def __init__(self, options: argparse.Namespace, tasks: List[_Task]) -> None:
        self.options, self.tasks = options, tasks
        self.timing = Timing(
            options.pass_seconds, options.ready, options.inject, options.wire, options.seed
        )
        self.source = "given" if options.pass_seconds else "measured"
        self.length: Optional[int] = options.steps
        self.curves: List[_curves.Curve] = []
        self.parameters, self.backwards, self.files, self.failed = 0, 0, _Files(), False
        self.profiled: Optional[Run] = None
        self.starts: Set[int] = set()

    def _job(self, task: _Task, purpose: str = "training") -> _jobs.Job:
        from ._training import _job

        options, platform = self.options, task.platforms[0]
        with _turns.Loop(None, [1], workers=1, platform=platform) as loop:
            settings = _job.Settings(
                _job.absolute(task.method),
                options.wire,
                options.seed,
                options.steps,
                node_workers=loop.facts.node_workers,
                length=self.length,
                replica=options.replica,
                shared_model=options.shared_model,
                carrier=options.carrier,
            )
        # The script may change its folder.
        settings.platform = os.path.abspath(platform) if os.path.isfile(platform) else platform
        if task.asynchronous:
            settings.clock = dict(
                platform=settings.platform,
                pass_seconds=self.timing.pass_seconds,
                inject=options.inject,
            )
        name = (
            task.method
            if task.platforms == options.platforms
            else f"{task.method} on {','.join(task.platforms)}"
        )
        return _jobs.Job(
            name if purpose == "training" else purpose,
            1 if purpose == "memory" else options.workers,
            functools.partial(_work, settings, options, purpose),
            task,
        )

    def check_memory(self) -> None:
        """One worker makes one step alone. A script that cannot do so gets no estimate."""
        options = self.options
        if options.workers <= _UNMEASURED_WORKERS and not options.memory:
            return
        (job,) = _jobs.Queue([self._job(_Task("synchronous", options.platforms), "memory")], 1)
        if not job.run.has_enough:
            return
        count, vectors = job.run.parameters, 0.0
        for task in self.tasks:
            with contextlib.suppress(Error), _turns.Loop(
                None,
                _STAND_IN["sizes"],
                method=task.method,
                wire=options.wire,
                workers=options.workers,
            ) as loop:
                vectors = max(vectors, loop.facts.state_bytes / 4 / loop.facts.count)
        each, limit = (
            job.run.private_bytes + 4 * count * (vectors + 3),
            options.memory or _jobs.free_bytes(),
        )
        text = f"{options.workers} workers need about {options.workers * each / 2**30:.3g} GiB"
        if options.workers * each > limit:
            raise Error(
                f"{text}, but {limit / 2**30:.3g} GiB are {'allowed' if options.memory else 'free'}: "
                f"use -n {int(limit // each)} or fewer, a smaller batch, or a larger --memory"
            )
        print(f"{text} of memory.")

    def _learn(self, run: Run, complete: bool) -> None:
        timing, seconds, ready = self.timing, run.pass_seconds(), run.ready()
        if seconds and not self.profiled:
            self.profiled = run
        if complete and run.parts:
            self.length = self.length or run.declared or run.steps - run.first.first_step
        if (
            self.source == "given"
            or not seconds
            or (timing.pass_seconds and (timing.ready or not ready))
        ):
            return
        text = f"{1e3 * (timing.pass_seconds or seconds):.4g}ms"
        timing.pass_seconds, timing.ready = (
            _seconds(text),
            timing.ready or ready,
        )  # The printed values repeat the run.
        shares = (
            f" --ready={','.join(f'{share:g}' for share in timing.ready)}" if timing.ready else ""
        )
        print(f"A pass takes {text} on this machine. Use --pass={text}{shares} to repeat this run.")

    def _add(self, job: _jobs.Job) -> List[str]:
        """Return the platforms that need another training. A failed one still gives the curves of its steps."""
        run, task, options, remaining = job.run, job.subject, self.options, []
        status, cause = (
            ("diverged" if job.failure[0] == "format" else "failed", job.failure[1])
            if job.failure
            else ("ok", "")
        )
        losses = run.losses()
        if status == "ok" and not all(
            math.isfinite(values.get(run.steps, 0)) for values in (losses, run.evaluations)
        ):
            status, cause = "diverged", "the last loss is not finite: lower the learning rate"
        if cause:
            _note(f"{job.name} {status}: {cause}")
        self.failed |= status != "ok"
        for platform in task.platforms:
            if not run.steps:
                self.curves.append(
                    _curves.Curve(task.method, platform, "", "", [0.0], [0.0], {}, {}, status)
                )
            elif platform == task.platforms[0] or (
                run.schedules(platform, self.timing)
                == run.schedules(task.platforms[0], self.timing)
            ):
                self.curves.append(
                    _curves.Curve(
                        task.method,
                        platform,
                        run.first.name,
                        run.first.wire,
                        *run.times(platform, self.timing),
                        losses,
                        run.evaluations,
                        status,
                        run.logs(),
                    )
                )
            else:
                remaining.append(platform)
        self.curves.sort(
            key=lambda curve: (
                options.platforms.index(curve.platform),
                options.methods.index(curve.method),
            )
        )
        if run.steps:
            self.parameters, self.backwards = (
                self.parameters or run.parameters,
                max(self.backwards, run.backwards),
            )
            self.starts.add(run.first.start)
        if self.parameters:
            self.files.write(
                options.csv,
                _curves.csv_text(
                    self.curves,
                    dict(
                        workers=options.workers,
                        pass_s=self.timing.pass_seconds,
                        pass_source=self.source,
                        inject=options.inject,
                        seed=options.seed,
                        script=shlex.join(self._flags() + options.command),
                        ready=" ".join(map(str, self.timing.ready or ())),
                    ),
                ),
            )
        if run.steps and run.first.meetings:
            name = re.sub(r"[^\w.=-]+", "_", job.name)
            self.files.write(options.csv.with_suffix(f".{name}.meetings.txt"), run.first.meetings)
        return remaining

    def _release(self, queue: _jobs.Queue) -> None:
        """Queue the tasks that can start. If none can, a trial without exchanges measures the script."""
        from ._training import _job

        ready = [
            task
            for task in self.tasks
            if not task.asynchronous or (self.timing.pass_seconds and self.length)
        ]
        if (
            not self.timing.pass_seconds
        ):  # Only synchronous DDP shows its buckets. The options' order must not matter.
            ready = sorted(
                ready, key=lambda task: (not _job.allreduce_of(task.method), task.method)
            )[:1]
        queue.waiting += map(self._job, ready)
        self.tasks = [task for task in self.tasks if task not in ready]
        queue.later = len(self.tasks)
        if self.tasks and not queue.waiting and not queue.running:
            queue.waiting.append(self._job(_Task("none", self.options.platforms), "trial"))

    def train(self, most: int) -> None:
        queue = _jobs.Queue([], most)
        self._release(queue)
        for job in queue:
            earlier = self.timing.pass_seconds, self.timing.ready, self.profiled
            self._learn(job.run, complete=job.failure is None)
            if job.subject.method == "none" and job.name == "trial":
                if job.failure:
                    raise Error(job.failure[1], "script")
            else:
                remaining = self._add(job)
                if remaining:
                    print(
                        f"{job.subject.method} trains again for {','.join(remaining)}, "
                        "because other nodes change its schedules."
                    )
                    self.tasks.append(_Task(job.subject.method, remaining))
            if (
                job.failure
                and job.failure[0] in (None, "script")
                and not (job.run.steps or queue.running or self.parameters)
            ):
                return  # The script would fail with any method.
            if (
                job.failure and job.run.steps < WARM_STEPS and self.tasks
            ):  # Its passes were cold, so another must measure.
                self.timing.pass_seconds, self.timing.ready, self.profiled = earlier
            self._release(queue)

    def _flags(self) -> List[str]:
        """These options change what the script does, so the CSV file has them before the script's name."""
        options = self.options
        return [f"--replica={options.replica}"] * (options.replica != "1") + [
            "--shared-model"
        ] * options.shared_model

    def title(self) -> str:
        options = self.options
        extras = "".join(
            f", {text}" for text in (options.wire, options.inject, *self._flags()) if text
        )
        return (
            f"{Path(options.command[0]).name} on {options.workers} simulated workers: {self.parameters:,} parameters, "
            f"{1e3 * (self.timing.pass_seconds or 0):g} ms per pass ({self.source}){extras}"
        )

    def present(self) -> None:
        print(f"\n{self.title()}\n{_curves.table(self.curves)}\n")
        print(textwrap.fill(_curves.explanation(self.curves, self.backwards), 100), flush=True)
        if len(self.starts) > 1:
            _note(
                "warning: the trainings started from different weights: one may have loaded another's checkpoint: "
                "turn off resuming, and use a fixed seed"
            )
        if not any(curve.evaluations or curve.logs for curve in self.curves):
            _note(
                "the script has no evaluation: training losses favour workers that fit their own data: "
                "call chorale.log(test_loss=...), or use Method(model, optimizer, evaluate=test_loss, every=20)"
            )
        if self.options.profile_out and self.profiled and self.timing.pass_seconds:
            run, source = self.profiled, self.source
            source += f" on {run.first.device}" * (
                source == "measured"
            )  # chorale plan looks for the word cpu.
            self.files.write(
                self.options.profile_out,
                _profile.text(run.warm_passes(), run.tensors, self.timing.pass_seconds, source),
            )
        if self.options.figure and any(curve.values() or curve.logs for curve in self.curves):
            drawing = simulate_figure.figure(self.curves, self.title())
            self.files.write(
                self.options.figure, canvas.rendered(drawing, self.options.figure.suffix)
            )
        elif self.options.figure:
            raise Error(
                "cannot draw the figure: the script never calls loss.backward(): call chorale.log(loss=...)"
            )
        if self.files.written:
            print(f"Wrote {', '.join(map(str, self.files.written))}")


def _simulate(options: argparse.Namespace) -> int:
    began = time.monotonic()
    _check_files(options)
    study = _Study(options, _plan(options))
    _note_rates(options.platforms)
    os.environ.setdefault(
        "OMP_NUM_THREADS", "1"
    )  # torchrun does the same, and the thread count changes the bits.
    if options.figure:
        _command.require("matplotlib")
    threads = _command.require("torch").get_num_threads()
    from ._simulate import _worker
    from ._training import _job, _plugin

    for method in filter(_job.python_file, options.methods):
        _plugin.read(_job.absolute(method))
    _worker.prepare()
    most = options.jobs or max(1, len(os.sched_getaffinity(0)) // (threads * options.workers))
    print(
        f"workers={options.workers}, methods={' '.join(options.methods)}, platforms={','.join(options.platforms)}, "
        f"seed={options.seed}, jobs={most}, threads={threads}"
    )
    study.check_memory()
    try:
        study.train(most)
    finally:
        if study.parameters:
            study.present()
            print(
                f"This took {_jobs.duration(time.monotonic() - began)}, and "
                f"{_jobs.duration(sum(os.times()[:4]))} of processor time."
            )
    return int(study.failed)


def _interrupt(number: int, _: Any) -> None:
    raise KeyboardInterrupt(number)


def main(argv: Optional[Sequence[str]] = None) -> int:
    """Return 1 if a training failed or diverged, 2 for wrong options, and 128 plus the number of a signal that ends it."""
    with contextlib.suppress(ValueError):  # Only the main thread can do this.
        for number in _jobs.ENDING_SIGNALS[1:]:
            if signal.getsignal(number) != signal.SIG_IGN:  # nohup ignores SIGHUP.
                signal.signal(number, _interrupt)
    try:
        return _simulate(_parse(argv))
    except (Error, OSError) as error:
        _note(str(error))
        return 2 if isinstance(error, Error) and error.status != "script" else 1
    except KeyboardInterrupt as interrupt:
        _note("interrupted")
        return 128 + (interrupt.args[0] if interrupt.args else signal.SIGINT)


if __name__ == "__main__":
    sys.exit(main())
