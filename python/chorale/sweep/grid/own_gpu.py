"""Lets a sweep use this host's GPU: it computes among emulated peers, and gives the profile."""

from __future__ import annotations

import contextlib
import json
import os
import re
import tempfile
from typing import Any, Dict

from chorale._common import outputs
from chorale._common.errors import Failure

from ..command_line import defaults, modes
from ..command_line.options import is_default_sweep
from ..running import check, log, run_query
from . import origin

Options = Dict[str, Any]
FOLDER = os.path.join("inputs", "gpus")  # in the sweep's folder
DRIVER = "/dev/nvidiactl"
PROFILE_STEPS = 10


def _train(device: str, *words: str) -> dict[str, Any]:
    """Train one worker on generated images, and return the summary. Raises Failure."""
    with tempfile.TemporaryDirectory() as folder:
        command = [origin.BUILT, "train", "-n1", f"--device={device}", "--data=synthetic", *words]
        command += ["--eval=never", "--checkpoint=never", f"--out={folder}/run", "--json"]
        summary: dict[str, Any] = json.loads(check(run_query(command)))
    return summary


def _name_of(device: str) -> str:
    """Return the GPU's name as a part of a file name. Raises Failure if it cannot train."""
    summary = _train(device, "--model=cnn", "--image-size=8", "--batch=2", "--steps=1")
    name = re.split(r"[,(]", summary["versions"]["device"])[0]
    return re.sub(r"[^A-Za-z0-9]+", "-", name).strip("-")


def _find(options: Options) -> str:
    """Make the default sweep one of the GPU, and return its name. Return "" if there is none."""
    try:
        name = _name_of("cuda")
    except Failure as error:
        if os.path.exists(DRIVER):
            log(f"the GPU cannot train, so the sweep replays a P100 instead: {error}")
        return ""
    options["device"] = "cuda"
    options["image-size"] = defaults.GPU_IMAGE_SIZE
    options["modes"] = [modes.SIMULATED.name, modes.PEERS.name]
    options["cell-seconds"] = 0  # Each run begins by choosing its kernels, which takes seconds.
    return name


def _profile(options: Options, name: str, folder: str) -> str:
    """Return the path of the GPU's profile. A resumed sweep keeps it, and so its rows."""
    values = {key: options[key] for key in ("model", "image-size", "batch", "precision")}
    values["batch"] = values["batch"] or defaults.GPU_BATCH
    given = {key: value for key, value in values.items() if value}
    path = os.path.join(folder, FOLDER, "-".join(map(str, given.values())), f"{name}.txt")
    if os.path.exists(path):
        return path
    if options["dry-run"]:
        log(f"the sweep will first profile the {name}; until then, --profile stands in")
        return str(options["profile"])
    log(f"profiling {options['model']} on the {name}")
    with tempfile.TemporaryDirectory() as scratch:
        measured = os.path.join(scratch, "profile.txt")
        words = [f"--{key}={value}" for key, value in given.items()]
        _train(options["device"], *words, f"--steps={PROFILE_STEPS}", f"--profile-out={measured}")
        os.makedirs(os.path.dirname(path), exist_ok=True)
        outputs.write_measured(path, origin.read(measured))
    return path


def adopt(options: Options, folder: str) -> None:
    """Set the device, the modes and the profile that follow from the GPU. Raises Failure."""
    name = _find(options) if is_default_sweep(options) else ""
    has_workload = options["given"] & {"profile", "parameters"}
    if modes.PEERS_ON_GPU in modes.of_options(options) and not has_workload:
        # A dry run also works on a host without the GPU.
        with contextlib.suppress(*([Failure] if options["dry-run"] else [])):
            options["profile"] = _profile(options, name or _name_of(options["device"]), folder)
