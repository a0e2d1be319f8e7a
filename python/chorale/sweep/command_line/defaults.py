"""The sweep's default algorithms and limits. modes.py has the defaults of each mode."""

from __future__ import annotations

from typing import NamedTuple

# ChainerMN's double buffering does not predict the weights.
SPECS = (
    "ring rhd rd hierarchical binomial naive double-buffered:predict=none gossip "
    "gossip:order=overlapped diloco:period=2 diloco:period=8 none"
)
# Without --method and --modes, only these really run, so that the sweep ends within minutes.
SHORT_SPECS = (
    "ring rhd hierarchical naive double-buffered:predict=none gossip gossip:order=overlapped "
    "diloco:period=8 none"
)
# On two workers, schedules and gossip send the same bytes. A second period shows what fewer bytes
# gain.
MEASURED_SPECS = f"{SHORT_SPECS} diloco:period=2"
# These join the algorithms in every mode, unless the user sets one of their options for all.
# `synchronous` stands for the fastest exact algorithm, because the sweep chooses its schedule.
ENTRIES = ("synchronous --overlap=forward",)
# In bit/s. ResNet-50's gradients need over twice as long on this link as a core needs to compute
# them, so the exchange decides.
MEASURED_LINK = 1e9
# With this limit for repeats, the default sweep ends within minutes on a noisy machine too.
LINKED_CELL_SECONDS = 20
# Each send and each receive makes a GPU's host issue copies, kernels and events. This is an
# estimate from the number of CUDA calls, which nothing has timed (docs/gpu.md).
HOST_OVERHEAD_US = 7


class Steps(NamedTuple):
    untimed: int
    timed: int


USUAL_STEPS = Steps(2, 10)
LINKED_STEPS = Steps(2, 8)  # of training between emulated hosts
# The first steps tune kernels and capture graphs, and a step lasts only milliseconds.
GPU_STEPS = Steps(20, 200)
