"""The modes of a sweep, which decide what really runs and what is modelled.

options.py overrides some of their defaults on GPU clusters. The help texts there and in
setting_table.py repeat the defaults.
"""

from __future__ import annotations

import math
from typing import Any, Mapping, Sequence

from chorale._common.emulated import Link
from chorale._common.machine import CORES

from . import defaults, scopes
from .defaults import Steps

Options = Mapping[str, Any]
NO_LINK = 0.0


class Mode:
    """Each subclass has one instance. The defaults here suit real workers that sleep."""

    name: str
    starts_workers = True
    trains = False
    runs_script = False  # It trains the user's PyTorch script, in place of --model.
    has_peers = False  # One real worker stands for all those of a platform.
    # Its rows also get the simulator's step time. Its keys must then determine the platform and the
    # profile, as a link and a replayed device do; describe.py adds no checksums of these files.
    is_predicted = False
    default_batch = 0  # stands for the profile's
    default_counts: Sequence[int]
    # With more, a measurement reflects the OS scheduler rather than the algorithm.
    most_workers_per_core: float = 16
    first_guess_s = 1.5  # per unit of weight(), until the mode's first cell has finished

    @property
    def sleeps(self) -> bool:
        """True if real workers wait for a profile's times instead of computing."""
        return self.starts_workers and not self.trains

    @property
    def trains_model(self) -> bool:
        """True if `chorale train` trains --model on --data."""
        return self.trains and not self.runs_script

    @property
    def is_on_platform(self) -> bool:
        """True if --platform decides the nodes and their links."""
        return self.has_peers or not self.starts_workers

    def scopes_of_cells(self, options: Options) -> set[scopes.Scope]:
        """Return the scopes that all cells of the mode are in."""
        return {scopes.REAL}

    def links(self, options: Options) -> list[Link]:
        """Return the links between emulated hosts. Each gets its own cells."""
        return [NO_LINK]

    def device(self, options: Options, profile: str) -> str:
        """Name what computes. `profile` is the profile's name, path or fingerprint."""
        return f"replay:{profile}"

    def default_steps(self, options: Options) -> Steps:
        return defaults.USUAL_STEPS

    def weight(self, workers: int) -> float:
        """Estimate a cell's duration, relative to the mode's other cells."""
        return 2.0 + workers


class Simulated(Mode):
    name = "simulated"
    starts_workers = False
    default_counts = 4, 8, 16, 32, 64, 128
    most_workers_per_core = math.inf
    first_guess_s = 0.002

    def scopes_of_cells(self, options: Options) -> set[scopes.Scope]:
        return {scopes.SIMULATED}

    def device(self, options: Options, profile: str) -> str:
        return profile


class Emulated(Mode):
    name = "emulated"
    is_predicted = True
    default_batch = 128
    default_counts = (8,)  # With fewer workers, the algorithms send nearly the same bytes.

    def links(self, options: Options) -> list[Link]:
        return list(options["link"])

    def default_steps(self, options: Options) -> Steps:
        """A limited link makes each step take seconds. Overlap settles only in the third."""
        return Steps(2, 4)


class Replayed(Mode):
    name = "replayed"
    default_counts = 1, 2, 4, 8


class Measured(Mode):
    name = "measured"
    trains = True
    default_batch = 16
    default_counts = 1, 2
    most_workers_per_core = 4
    first_guess_s = 15.0

    def scopes_of_cells(self, options: Options) -> set[scopes.Scope]:
        on_device = scopes.CPU_TRAINING if options["device"] == "cpu" else scopes.GPU_TRAINING
        return {scopes.REAL, scopes.TRAINING, on_device}

    def links(self, options: Options) -> list[Link]:
        return [options["measured-link"]]

    def device(self, options: Options, profile: str) -> str:
        return str(options["device"])

    def default_steps(self, options: Options) -> Steps:
        if options["device"] != "cpu":
            return defaults.GPU_STEPS
        return defaults.LINKED_STEPS if options["measured-link"] else defaults.USUAL_STEPS

    def weight(self, workers: int) -> float:
        return max(1.0, workers / CORES)


class MeasuredScript(Measured):
    runs_script = True

    def scopes_of_cells(self, options: Options) -> set[scopes.Scope]:
        return super().scopes_of_cells(options) - {scopes.TRAINING}

    def links(self, options: Options) -> list[Link]:
        return list(options["link"]) if "link" in options["given"] else super().links(options)

    def default_steps(self, options: Options) -> Steps:
        return defaults.SCRIPT_STEPS if options["device"] == "cpu" else defaults.GPU_STEPS


class Peers(Mode):
    name = "peers"
    has_peers = True
    is_predicted = True
    default_counts: Sequence[int] = (128,)
    most_workers_per_core = math.inf
    first_guess_s = 2.0

    def default_steps(self, options: Options) -> Steps:
        """No other worker disturbs the steps."""
        return Steps(2, 3)

    def weight(self, workers: int) -> float:
        return 1.0


class PeersOnGpu(Peers):
    trains = True
    default_counts = 2, 4, 8, 16, 32, 64, 128
    first_guess_s = 6.0

    def scopes_of_cells(self, options: Options) -> set[scopes.Scope]:
        return {scopes.REAL, scopes.TRAINING, scopes.GPU_TRAINING}

    def device(self, options: Options, profile: str) -> str:
        return str(options["device"])

    def default_steps(self, options: Options) -> Steps:
        return defaults.PEERS_ON_GPU_STEPS


SIMULATED = Simulated()
PEERS = Peers()
PEERS_ON_GPU = PeersOnGpu()
EMULATED = Emulated()
REPLAYED = Replayed()
MEASURED = Measured()
MEASURED_SCRIPT = MeasuredScript()
# The modes run in this order.
BY_NAME = {mode.name: mode for mode in (SIMULATED, PEERS, EMULATED, REPLAYED, MEASURED)}


def named(name: str, options: Options) -> Mode:
    mode = BY_NAME[name]
    if mode is PEERS and options["device"] != "cpu":
        return PEERS_ON_GPU
    return MEASURED_SCRIPT if mode is MEASURED and options["script"] else mode


def of_options(options: Options) -> list[Mode]:
    return [named(name, options) for name in options["modes"]]
