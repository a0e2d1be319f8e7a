"""ChainerMN's published efficiencies, and the simulator's prediction under the same settings."""

from __future__ import annotations

import json
import os
import pathlib

from chorale._common import program
from chorale._common.errors import Failure
from chorale._places import EXPERIMENTS, PROGRAM
from chorale.results import layouts
from chorale.results.networks import Network, settings_of
from chorale.results.rows import from_csv

POINTS = pathlib.Path(__file__).with_name("chainermn-2017.csv")
PLATFORM = "fdr-4gpu"
GPUS_PER_NODE = 4
PROFILE = "titanx-fp32"
MODEL = "resnet50"
INPUTS = {
    "platform": EXPERIMENTS / f"platforms/{PLATFORM}.txt",
    "profile": EXPERIMENTS / f"profiles/{PROFILE}.txt",
}
SETTINGS = ("--allreduce=chainermn-hierarchical", "--overlap=none", "--batch=32", "--staging=none")
# A sweep with these values in its columns has ChainerMN's GPU, batch, overlap and precision.
# They must say the same as SETTINGS and INPUTS.
ASSUMPTIONS = {"device": PROFILE, "batch": "32", "overlap": "none", "wire": "f32"}
# Any other setting, such as a straggler, describes another experiment.
FREE_SETTINGS = {"overlap", "wire", "bucket", "segment", "window", "connections", "defaults"}
TIMEOUT_S = 120


def has_its_nodes(network: Network) -> bool:
    """True if the network simulates ChainerMN's cluster, with its number of GPUs per node."""
    sizes = set(map(layouts.requested_size, network.cells))
    is_on_its_platform = network.mode == "simulated" and network.field("platform") == PLATFORM
    return is_on_its_platform and sizes <= {None, layouts.OF_PLATFORM, GPUS_PER_NODE}


def applies(network: Network) -> bool:
    """True if the network simulates ChainerMN's cluster and model with weak scaling."""
    return has_its_nodes(network) and network.field("model") == MODEL and not network.strong


def shares_assumptions(network: Network) -> bool:
    """True if the network's own curves are comparable with ChainerMN's points."""
    if not applies(network) or settings_of(network.cells[0].row).keys() - FREE_SETTINGS:
        return False
    return all(network.field(column) == value for column, value in ASSUMPTIONS.items())


def points() -> dict[int, float]:
    """Return the published efficiency for each worker count."""
    efficiencies = {}
    for row in from_csv(POINTS.read_text(encoding="utf-8")):
        workers = int(row["workers"])
        efficiencies[workers] = float(row["speed_up"]) / workers
    return efficiencies


def simulate() -> dict[int, float]:
    """Return the simulated efficiency for each published worker count. Raises Failure."""
    executable = os.environ.get("CHORALE_PROGRAM") or PROGRAM
    counts = list(points())
    with_baseline = ",".join(map(str, [1, *counts]))
    words = [executable, "sim", "train", *SETTINGS, "-n", with_baseline, "--json"]
    words += [f"--{option}={path}" for option, path in INPUTS.items()]
    try:
        output = program.check(program.run(words, timeout_s=TIMEOUT_S))
    except OSError as error:
        raise Failure(
            f"{executable}: {error.strerror}: build chorale, or set CHORALE_PROGRAM"
        ) from None
    try:
        step_ms = {int(row["workers"]): float(row["step_ms"]) for row in json.loads(output)["rows"]}
        return {count: step_ms[1] / step_ms[count] for count in counts}
    except (ValueError, KeyError, TypeError):
        raise Failure(
            f"{executable} printed no simulation: set CHORALE_PROGRAM to chorale"
        ) from None
