"""ChainerMN's published efficiencies, and the simulator's prediction under the same settings.

The prediction is stored beside runs.csv, so that the figure can be redrawn without the program.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import os
import pathlib
import subprocess

from chorale._places import EXPERIMENTS, PROGRAM
from chorale.results import runs
from chorale.results.networks import Network
from chorale.results.rows import from_csv

HERE = pathlib.Path(__file__).resolve().parent
PLATFORM, PROFILE, MODEL = "fdr-4gpu", "titanx-fp32", "resnet50"
INPUTS = {
    "platform": EXPERIMENTS / f"platforms/{PLATFORM}.txt",
    "profile": EXPERIMENTS / f"profiles/{PROFILE}.txt",
}
SETTINGS = ("--allreduce=chainermn-hierarchical", "--overlap=none", "--batch=32")
STORED = "chainermn-prediction.json"
PATIENCE_S = 120


class Unavailable(Exception):
    """There is no prediction. The message is meant for the user."""


def applies(network: Network) -> bool:
    """True if the network simulates ChainerMN's experiment: its cluster, its model and weak scaling."""
    found = (network.mode, network.field("platform"), network.field("model"))
    return found == ("simulated", PLATFORM, MODEL) and not network.strong


def shares_assumptions(network: Network) -> bool:
    """True if the network's own curves also have ChainerMN's GPU, batch, precision and lack of overlap."""
    found = tuple(map(network.field, ("device", "batch", "overlap", "wire")))
    return applies(network) and found == (PROFILE, "32", "none", "f32")


def points() -> dict[int, float]:
    """Return the published efficiency for each worker count."""
    rows = from_csv((HERE / "chainermn-2017.csv").read_text(encoding="utf-8"))
    return {int(row["workers"]): float(row["speed_up"]) / int(row["workers"]) for row in rows}


def simulate() -> dict[int, float]:
    """Run the program in $CHORALE_PROGRAM, or the checkout's build. Return the efficiency for each worker count."""
    program = os.environ.get("CHORALE_PROGRAM") or PROGRAM
    words = [program, "sim", "train", *SETTINGS, "-n", ",".join(map(str, [1, *points()])), "--json"]
    words += [f"--{option}={path}" for option, path in INPUTS.items()]
    try:
        done = subprocess.run(
            words, stdin=subprocess.DEVNULL, capture_output=True, timeout=PATIENCE_S, check=True
        )
        steps = {
            int(row["workers"]): float(row["step_ms"]) for row in json.loads(done.stdout)["rows"]
        }
        return {count: steps[1] / steps[count] for count in points()}
    except OSError as error:
        raise Unavailable(
            f"{program}: {error.strerror}: build chorale, or set CHORALE_PROGRAM"
        ) from None
    except subprocess.CalledProcessError as error:
        raise Unavailable(
            " ".join(error.stderr.decode(errors="replace").split()) or str(error)
        ) from None
    except (subprocess.TimeoutExpired, ValueError, KeyError, TypeError):
        raise Unavailable(
            f"{program} printed no simulation: set CHORALE_PROGRAM to chorale"
        ) from None


def stamp(network: Network) -> str:
    """Identify the inputs of the prediction. It is renewed when another build simulates the sweep."""
    builds = sorted({cell.row["program"] or cell.row["commit"] for cell in network.cells})
    digest = hashlib.sha256(repr([builds, SETTINGS, list(points())]).encode())
    for path in INPUTS.values():
        with contextlib.suppress(OSError):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def stored(path: str) -> tuple[str, dict[int, float]]:
    """Return the stamp and the efficiencies in the file. A missing or damaged file has none."""
    try:
        document = runs.json_object(path)
        values = {int(count): float(value) for count, value in document["efficiency"].items()}
        if document["format"] == 1 and all(
            count > 0 and math.isfinite(value) for count, value in values.items()
        ):
            return document["stamp"], values
    except (ValueError, KeyError, TypeError, AttributeError):
        pass
    return "", {}


def prediction(network: Network) -> dict[int, float]:
    """Return the predicted efficiency for each worker count, or raise Unavailable."""
    path, wanted = os.path.join(network.folder, STORED), stamp(network)
    found, values = stored(path)
    if found == wanted:
        return values
    try:
        values = simulate()
    except Unavailable:
        if values:
            return values
        raise
    settings = [*SETTINGS, f"--platform={PLATFORM}", f"--profile={PROFILE}"]
    document = {
        "format": 1,
        "mode": "simulated",
        "settings": settings,
        "stamp": wanted,
        "efficiency": values,
    }
    with contextlib.suppress(OSError):  # A read-only sweep can still be drawn.
        runs.write(path, (json.dumps(document, indent=2) + "\n").encode())
    return values
