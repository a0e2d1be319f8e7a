"""The programs under test, and the commands that several parts run."""

import json
import os
import shutil
import subprocess
from pathlib import Path

from chorale import _places, _program

from .runner import Failed, Skipped

HERE = Path(__file__).resolve().parent
ARCHIVE = HERE.parent if _places.INSTALLED else None
SKIPPED = 77
TINY_NET = ("--model=cnn", "--image-size=8", "--batch=8")


def count_gpus():
    if shutil.which("nvidia-smi") is None:
        return 0
    listing = subprocess.run(["nvidia-smi", "-L"], capture_output=True, text=True, timeout=60)
    return sum(line.startswith("GPU") for line in listing.stdout.splitlines())


class Machine:
    """`program` is chorale, and `build` the folder with the test programs."""

    def __init__(self, options):
        self.small = options.small
        self.torch = options.torch
        self.data = options.data and options.data.resolve()
        self.cores = len(os.sched_getaffinity(0))
        self.gpus = count_gpus()
        self.program = Path(options.program or _places.PROGRAM).absolute()
        self.build = ARCHIVE / "build" if ARCHIVE else self.program.parent
        self.variables = {
            "CHORALE_MODULES": str(self.program.parent),
            "CHORALE_DEADLINE": "120",
            **_program.environment(),
            "IPATH_NO_BACKTRACE": "1",
            "OMP_WAIT_POLICY": "passive",
        }
        self.variables.pop("CHORALE_CUDA_SYNC", None)
        if not ARCHIVE:
            self.variables["CHORALE_LIBRARY"] = str(self.build / "libchorale.so.0")

    def net(self, model, image_size, batch):
        if self.small:
            return TINY_NET
        return f"--model={model}", f"--image-size={image_size}", f"--batch={batch}"


def test_program(job, path):
    """Return the command that starts a program of the build. An archive has its libraries."""
    program = job.machine.build / path
    if not program.exists():
        raise Skipped(f"{program.name} was not built")
    if not ARCHIVE:
        return [program]
    folders = [ARCHIVE / "lib", ARCHIVE / "site/chorale.libs", *_places.cuda_folders().values()]
    folders += filter(None, [job.machine.variables.get("LD_LIBRARY_PATH")])
    return ["env", "LD_LIBRARY_PATH=" + ":".join(map(str, folders)), program]


def train_command(job, name, *options):
    """By default, this trains a small network for five steps on the GPU. Later options win."""
    usual = ["--data=synthetic", "--steps=5", "--eval=never", "--checkpoint=never", "--bind=none"]
    usual += [*job.machine.net("cnn", 32, 16), "--device=cuda", "--threads=1", "--loaders=1"]
    return [job.machine.program, "train", f"--out={name}", *usual, *options]


def summary_of(job, command, name, variables=None):
    """Run a training into the folder `name`. After a failure, run it again to name the layer."""
    variables = variables or {}
    code = job.attempt(*command, variables=variables)
    if code != 0:
        job.attempt(
            *command, f"--out={name}-again", variables={**variables, "CHORALE_CUDA_SYNC": "1"}
        )
        raise Failed(f"the training {name} ended with exit code {code}")
    return json.loads((job.folder / name / "summary.json").read_text())


def train(job, name, *options, variables=None):
    return summary_of(job, train_command(job, name, *options), name, variables)


def require_graphs(job, summary):
    """A training falls back to direct launches if a capture fails."""
    backend = summary["versions"]["backend"]
    job.require(backend.endswith(", graphs"), f"CUDA graphs were refused: {backend}")
