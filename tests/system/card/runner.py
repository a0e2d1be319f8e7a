"""Runs the parts within a time limit, and writes the record.

The record has one JSON object per line, and each is written as soon as it is known. The first
line lists the planned parts, so a record that was cut off shows what it lacks. Each further line
has a part's name, verdict, seconds and figures. If the part did not pass, it also has the end of
its log, with every command.
"""

import concurrent.futures
import json
import shlex
import signal
import subprocess
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Callable, NamedTuple

RECORD_VERSION = 1
LOG_CHARACTERS = 8000
POLL_S = 0.02
GRACE_S = 5  # between SIGTERM and SIGKILL


class Failed(Exception):
    verdict = "failed"


class Skipped(Failed):
    verdict = "skipped"


class CutOff(Failed):
    verdict = "cut off"


class Part(NamedTuple):
    group: str  # the name on the command line
    variant: str
    function: Callable  # takes a Job and `arguments`, and returns a dict of figures or None
    arguments: tuple = ()
    cores: int = 1  # A part that asks for all of them runs alone.

    @property
    def name(self):
        return f"{self.group}-{self.variant}" if self.variant else self.group


class Deadline:
    """SIGINT and SIGTERM bring it forward."""

    def __init__(self, seconds):
        self.end = time.monotonic() + seconds
        for number in signal.SIGINT, signal.SIGTERM:
            signal.signal(number, self.expire)

    def expire(self, *_):
        self.end = 0

    def has_passed(self):
        return time.monotonic() >= self.end


class Job:
    """One running part, with its scratch folder and its log."""

    def __init__(self, machine, folder, log, deadline):
        self.machine = machine
        self.folder = folder
        self.log = log
        self.deadline = deadline

    def note(self, text):
        print(text, file=self.log, flush=True)

    def require(self, condition, complaint):
        if not condition:
            raise Failed(complaint)

    def attempt(self, *command, variables=None, output=None, interrupt_when=None):
        """Return the exit code. The command gets SIGINT once `interrupt_when()` is true."""
        words = [str(word) for word in command]
        variables = variables or {}
        self.note("$ " + shlex.join([*(f"{k}={v}" for k, v in variables.items()), *words]))
        process = subprocess.Popen(
            words,
            cwd=self.folder,
            env={**self.machine.variables, **variables},
            stdin=subprocess.DEVNULL,
            stdout=output or self.log,
            stderr=self.log,
        )
        while process.poll() is None:
            if self.deadline.has_passed():
                stop(process)
                raise CutOff("the time was over")
            if interrupt_when and interrupt_when():
                process.send_signal(signal.SIGINT)
                interrupt_when = None
            time.sleep(POLL_S)
        return process.returncode

    def run(self, *command, **settings):
        code = self.attempt(*command, **settings)
        self.require(code == 0, f"{Path(command[0]).name} ended with exit code {code}")

    def output(self, *command, **settings):
        with tempfile.TemporaryFile("w+", errors="replace") as file:
            try:
                self.run(*command, output=file, **settings)
            finally:
                file.seek(0)
                text = file.read()
                self.note(text)
        return text


def stop(process):
    process.terminate()
    try:
        process.wait(GRACE_S)
    except subprocess.TimeoutExpired:
        process.kill()


def run_part(part, machine, out, deadline):
    """Return the part's line of the record."""
    began = time.monotonic()
    path = out / f"{part.name}.log"
    line = {"part": part.name, "verdict": "passed"}
    path.write_text("")
    with tempfile.TemporaryDirectory(prefix="chorale-card-") as folder, path.open("a") as log:
        try:
            job = Job(machine, Path(folder), log, deadline)
            line["figures"] = part.function(job, *part.arguments) or {}
        except Failed as error:
            line.update(verdict=error.verdict, reason=str(error))
        except Exception as error:  # A surprise in one part must not cost the others.
            line.update(verdict="failed", reason=repr(error))
            traceback.print_exc(file=log)
    line["seconds"] = round(time.monotonic() - began, 1)
    if line["verdict"] not in ("passed", "skipped"):
        line["log"] = path.read_text(errors="replace")[-LOG_CHARACTERS:]
    return line


def results(parts, machine, out, deadline):
    """Start the parts in their order, as cores become free. Yield each line when it is known."""
    waiting = list(parts)
    running = {}  # the cores of each future
    with concurrent.futures.ThreadPoolExecutor(len(parts)) as pool:
        while waiting or running:
            fits = waiting and sum(running.values()) + waiting[0].cores <= machine.cores
            if waiting and deadline.has_passed():
                name = waiting.pop(0).name
                yield {"part": name, "verdict": CutOff.verdict, "reason": "it was not started"}
            elif fits or not running:
                part = waiting.pop(0)
                running[pool.submit(run_part, part, machine, out, deadline)] = part.cores
            else:
                future = next(concurrent.futures.as_completed(running))
                del running[future]
                yield future.result()


def run_all(parts, machine, out, seconds):
    """Write out/record.jsonl and a log per part. Return the number of parts with each verdict."""
    deadline = Deadline(seconds - GRACE_S)
    head = {
        "card_record": RECORD_VERSION,
        "date": time.strftime("%Y-%m-%d"),
        "small": machine.small,
        "parts": [part.name for part in parts],
    }
    verdicts = Counter()
    with (out / "record.jsonl").open("w") as record:
        print(json.dumps(head), file=record, flush=True)
        for line in results(parts, machine, out, deadline):
            print(json.dumps(line), file=record, flush=True)
            verdicts[line["verdict"]] += 1
            detail = line.get("reason") or f"{line['seconds']} s"
            print(f"card: {line['part']}: {line['verdict']}: {detail}", flush=True)
    return verdicts
