"""The sweep's default algorithms and limits. modes.py has the defaults of each mode."""

from __future__ import annotations

from typing import NamedTuple

# ChainerMN's double buffering does not predict the weights.
SPECS = "ring rhd hierarchical double-buffered:predict=none gossip"
# These join the algorithms in every mode, unless the user sets one of their options for all.
COMPRESSED = "auto --wire=quantized:bits=4"
ENTRIES = ("hierarchical --overlap=forward", COMPRESSED)
# Without a choice of algorithms, modes or sizes, a sweep then simulates these for its report.
# They are spelt as in its rows.
ONLY_IN_REPORT = (
    *("recursive-doubling", "binomial", "naive"),
    *("gossip:order=overlapped", "diloco:inner=auto,period=8", "none"),
)
# A cluster also runs ChainerMN's configuration: over NCCL if that is possible, and else without.
CHAINERMN_OVER_NCCL = "double-buffered:predict=none,inner=nccl --wire=f16"
CHAINERMN = "double-buffered:predict=none --wire=f16"
# GPUs train as in ChainerMN's experiment.
GPU_IMAGE_SIZE = 224
GPU_BATCH = 32
# The default check on real sockets repeats a run only within this time.
CHECK_SECONDS = 10


class Steps(NamedTuple):
    untimed: int
    timed: int


USUAL_STEPS = Steps(2, 10)
LINKED_STEPS = Steps(2, 8)  # of training between emulated hosts
SCRIPT_STEPS = Steps(5, 16)  # DDP forms its buckets anew in the second step.
# The first steps tune kernels and capture graphs, and a step lasts only milliseconds.
GPU_STEPS = Steps(20, 200)
PEERS_ON_GPU_STEPS = Steps(20, 40)
