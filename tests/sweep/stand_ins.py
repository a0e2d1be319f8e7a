"""Runs whole sweeps in this process, with stand-ins for the trainer, the simulator and a cluster.

The stand-ins answer with made-up figures, so that rows depend only on the sweep's own code. They
start no process. The real program still parses values, and lists and explains the algorithms.
"""

import contextlib
import csv
import functools
import importlib
import io
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest
import zlib
from unittest import mock

from chorale._common import emulated, machine, program, spec
from chorale._places import PROGRAM, ROOT
from chorale.sweep.grid import origin, own_gpu
from chorale.sweep.machines import probe
from chorale.sweep.report import outputs
from chorale.sweep.run import turns

main = importlib.import_module("chorale.sweep.__main__")
REAL_RUN = program.run
MODULES = ("device-cuda", "external-nccl", "external-openmpi")
SITE_ANSWERS = {
    "srun": "pmi2 pmix",
    "mpirun": "Open MPI",
    "sbatch": "7",
    "sinfo": "gpu* 99",
    "squeue": "",
    "scontrol": "",
}
ALLOCATION = {"SLURM_JOB_ID": "1", "SLURM_JOB_NUM_NODES": "9", "SLURM_JOB_CPUS_PER_NODE": "8"}


@functools.lru_cache(maxsize=None)
def ask_program(*words):
    return REAL_RUN([PROGRAM, *words])


def options_in(words):
    return dict(word[2:].partition("=")[::2] for word in words if word.startswith("--"))


def workers_in(words):
    given = options_in(words)
    if "-n" in words:
        return int(words[words.index("-n") + 1])
    return sum(map(int, (given.get("ntasks") or given["workers"]).split(",")))


def made_up_result(words):
    """Return the fields of both `train` and `sim train`."""
    given, workers = options_in(words), workers_in(words)
    name = given.get("allreduce", "ring")
    if "choose" in given:
        name = spec.with_option(name, "inner", "hierarchical")
    exposed_ms = 0.0 if name == "none" else 10.0 * workers + zlib.crc32(name.encode()) % 50
    batch = int(given.get("batch", 32))
    return {
        **{key: given.get(key, f"its-{key}") for key in ("model", "precision", "overlap", "nodes")},
        **{key: given.get(key, "auto") for key in ("transport", "provider", "adapter")},
        **{key: given.get(key, 64) for key in ("segment", "window")},
        **dict.fromkeys(("loss_last", "consensus", "top1"), 0.5),
        **dict.fromkeys(("exposed_ms", "comm_ms"), exposed_ms),
        "allreduce": name,
        "layout": given.get("nodes", f"{workers}x1"),
        "resolved_method": name,
        "workers": workers,
        "batch": batch,
        "image_size": int(given.get("image-size", 224)),
        "step_ms": 100 + exposed_ms,
        "compute_ms": 100.0,
        "images_per_s": 1e3 * workers * batch / (100 + exposed_ms),
        "bytes_sent_per_step": 1000 * workers,
        "messages_per_step": workers,
        "bucket_bytes": given.get("bucket", 1 << 20),
        "wire": given.get("wire", "f32"),
        "connections": 3 if "connections" in given else None,
        "cycle_start": 0,
        "cycle_period": int(spec.parse(name)[1].get("period", 1)),
        "trust": {"error": 0.5},
        "intra_rate": 5e9,
        "inter_rate": 1e9,
        "trainable": True,
        "trained_by": "chorale train",
        "obstacle": None,
        "workers_per_card": 1,
        "versions": {"transport": ""},
        "data": {"format": "synthetic", "wait_ms": 0},
        "processor": {"wall_s": [1], "run_s": [0.5], "wait_s": [0], "issue_s": [0.01]},
    }


def copy_no_program(self, folder, local=True, with_modules=True):
    os.makedirs(folder)
    for module in MODULES:
        pathlib.Path(folder, f"chorale-{module}.so").touch()
    self.path = os.path.join(folder, "chorale")
    self.commit, self.hash, self.modules_hash = "commit", "build", "modules"


class World:
    """A scratch folder, with the commands that its sweeps have run."""

    def __init__(self, folder):
        self.folder = folder
        self.commands = []
        self.further_results = {}  # Each training reports these fields too.

    def neutral(self, text):
        """Remove what differs from one run to the next."""
        text = text.replace(self.folder, "FOLDER").replace(str(ROOT), "ROOT")
        return re.sub(r"(?<=cells/)[0-9a-f]{16}|(?<=-nodes-)[0-9a-f]{8}", "HASH", text)

    def note(self, words):
        """chorale's options are sorted, because their order has no meaning."""
        start = words.index("train") + 1 if "train" in words else len(words)
        options = " ".join(words[start:]).replace("-n ", "-n").split()
        self.commands.append(self.neutral(" ".join([*words[:start], *sorted(options)])))

    def train(self, words):
        given = options_in(words)
        result = {**made_up_result(words), **self.further_results}
        out = pathlib.Path(given["out"])
        out.mkdir(parents=True, exist_ok=True)
        step = json.dumps({"step_ms": result["step_ms"]}) + "\n"
        (out / "metrics.jsonl").write_text(step * int(given["steps"]))
        (out / "summary.json").write_text(json.dumps(result))
        return result

    def answer(self, words):
        """Return a stand-in's output, or None for a question to the real program."""
        if probe.SCRIPT in words:
            nodes = range(workers_in(words))
            return "".join(f"chorale-node|n{node}|yes|yes|0-7||Core|Card||\n" for node in nodes)
        if "train" in words and words[1] != "parse":
            self.note(words)
            return json.dumps(made_up_result(words) if words[1] == "sim" else self.train(words))
        if words[0] == "sbatch":
            self.note(words)
        return SITE_ANSWERS.get(words[0])

    def run(self, command, **_how):
        words = list(map(str, command))
        output = self.answer(words)
        if output is not None:
            return subprocess.CompletedProcess(words, 0, output, "")
        assert os.path.basename(words[0]) == "chorale", words
        return ask_program(*words[1:])

    def sweep(self, words, **variables):
        """Return the exit code, the warnings, the commands, the rows and the keys of the jobs."""
        self.commands = []
        messages = io.StringIO()
        with mock.patch("sys.argv", ["sweep", "--out=out", *words]):
            with contextlib.redirect_stderr(messages), mock.patch.dict(os.environ, variables):
                try:
                    code = main.main()
                except SystemExit as stop:
                    code = stop.code
        self.messages = messages.getvalue()
        table = pathlib.Path("out/runs.csv")
        lines = self.neutral(table.read_text()).splitlines() if table.exists() else []
        jobs = [json.loads(path.read_text()) for path in table.parent.glob("jobs/*/job.json")]
        unused = re.findall(r"warning: (.*) ha(?:s|ve) no effect", self.messages)
        return {
            "code": code,
            "unused": sorted(re.findall(r"--[\w-]+", " ".join(unused))),
            "commands": sorted(set(self.commands)),
            "rows": [{**row, "started": ""} for row in csv.DictReader(lines)],
            "queued": sorted(key for job in jobs for key in job["keys"]),
        }


@contextlib.contextmanager
def world():
    with contextlib.ExitStack() as stack:
        found = World(os.path.realpath(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(os.chdir, os.getcwd())
        os.chdir(found.folder)
        pathlib.Path("hosts").write_text("n[1-9] slots=2\n")
        variables = {"PATH": os.environ["PATH"], "CHORALE_PROGRAM": str(PROGRAM)}
        modules = [each for name, each in sys.modules.items() if "chorale.sweep." in name]
        counting = [each for each in modules if isinstance(getattr(each, "CORES", None), int)]
        for patch in (
            *(mock.patch.object(each, "CORES", 2) for each in (machine, *counting)),
            mock.patch.dict(os.environ, variables, clear=True),
            mock.patch("signal.signal"),
            mock.patch("os.fsync"),
            mock.patch("shutil.which", str),
            mock.patch("socket.gethostname", lambda: "laptop"),
            mock.patch.object(machine, "processor", lambda: {"model name": "Some CPU"}),
            mock.patch.object(program, "run", found.run),
            mock.patch.object(emulated, "_why_namespaces_fail", lambda: ""),
            mock.patch.object(origin, "default_data", lambda: origin.GENERATED),
            mock.patch.object(origin.Program, "__init__", copy_no_program),
            mock.patch.object(own_gpu, "_find", lambda _options: ""),
            mock.patch.object(turns.Watch, "taken", lambda _self: (0.0, 0.0)),
            mock.patch.object(outputs.Reporter, "show_simulations", lambda *_: None),
            mock.patch.object(outputs.Reporter, "finish", lambda _self: True),
        ):
            stack.enter_context(patch)
        yield found


class InWorld(unittest.TestCase):
    def setUp(self):
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        self.world = stack.enter_context(world())
