"""The defaults that --defaults selects. These are today's, and releases.py has the earlier ones."""

from __future__ import annotations

from typing import NamedTuple

# ChainerMN's double buffering does not predict the weights.
SPECS = (
    "ring rhd rd hierarchical binomial naive double-buffered:predict=none gossip "
    "gossip:order=overlapped diloco:period=2 diloco:period=8 none"
)
SHORT_SPECS = (
    "ring rhd hierarchical naive double-buffered:predict=none gossip gossip:order=overlapped "
    "diloco:period=8 none"
)
# With this limit for repeats, the default sweep ends within minutes on a noisy machine too.
LINKED_CELL_SECONDS = 20
# Each send and each receive makes a GPU's host issue copies, kernels and events. This is an
# estimate from the number of CUDA calls, which nothing has timed (docs/gpu.md).
HOST_OVERHEAD_US = 7


class Steps(NamedTuple):
    untimed: int
    timed: int


USUAL_STEPS = Steps(2, 10)


class Defaults(NamedTuple):
    specs: str = SPECS
    # Without --method and --modes, only these really run, so that the sweep ends within minutes.
    short_specs: str = SHORT_SPECS
    # On two workers, schedules and gossip send the same bytes. A second period shows what fewer
    # bytes gain.
    measured_specs: str = f"{SHORT_SPECS} diloco:period=2"
    # These join the algorithms in every mode, unless the user sets one of their options for all.
    # `synchronous` stands for the fastest exact algorithm, because the sweep chooses its schedule.
    entries: tuple[str, ...] = ("synchronous --overlap=forward",)
    simulated_counts: tuple[int, ...] = (2, 4, 8, 16, 32, 64, 128)
    has_second_platform: bool = True  # See platforms.py.
    # In bit/s. ResNet-50's gradients need over twice as long on this link as a core needs to
    # compute them, so the exchange decides.
    measured_link: float = 1e9
    cluster_connections: str = "auto"

    resolves_methods: bool = True  # Otherwise a method has the defaults that it had in 0.8.0.
    overlaps_buckets: bool = True  # Otherwise the simulator exchanges one bucket at a time.
    chooses_schedules: bool = True  # A method gets the allreduce that is fastest in a simulation.
    choice_pays_host: bool = True  # That simulation charges HOST_OVERHEAD_US.
    overlapping_libraries: tuple[str, ...] = ("nccl",)  # These run during the backward pass.

    linked_steps: Steps = Steps(2, 8)  # of training between emulated hosts
    # The first steps tune kernels and capture graphs, and a step lasts only milliseconds.
    gpu_steps: Steps = Steps(20, 200)
    least_rounds: int = 3  # A periodic method's interval comes from its rounds.
    skips_captures: bool = True  # A method's untimed steps cover the capture of all CUDA graphs.
