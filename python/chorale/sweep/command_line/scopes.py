"""The conditions under which a setting has an effect.

Settings.scopes() decides those of a cell, and unused.py those of a whole sweep.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, eq=False)
class Scope:
    lack: str  # completes the warning "--NAME has no effect"


# ---- of a cell ----

ALWAYS = Scope("")
SIMULATED = Scope("without the mode simulated")
ON_PLATFORM = Scope("without the modes simulated and peers (emulated hosts have --round-trip)")
REAL = Scope("in the mode simulated, which starts no workers")
TRAINING = Scope("without the mode measured (the other modes use --profile)")
CPU_TRAINING = Scope("without training on the CPU")
GPU_TRAINING = Scope("without training on GPUs")
OF_TRAINING = (TRAINING, CPU_TRAINING, GPU_TRAINING)
EMULATED_HOSTS = Scope("without emulated hosts")
CLUSTER = Scope("without real runs on a cluster (see --launcher and --modes)")

# ---- of a sweep ----

USES_DEVICE = Scope(TRAINING.lack)
USES_PLATFORM = Scope(SIMULATED.lack)
USES_PROFILE = Scope("in the mode measured, which trains --model")
USES_CONNECTIONS = Scope("without TCP, or a simulated platform that limits each connection")
USES_LAUNCHER = Scope(CLUSTER.lack)
USES_RESULTS = Scope("together with --out")
SUBMITS_JOBS = Scope("here, because this sweep submits no batch jobs")
RECOMPUTES = Scope("without --recompute: pass the file to --allreduce or --wire")
BY_SCRIPT = Scope("outside experiments/sweep.sh")
