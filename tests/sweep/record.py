"""Records what the sweep does with seeded command lines, for test_recorded.py.

usage: PYTHONPATH=python python3 -m tests.sweep.record FILE.json.xz     (in a release's checkout)
"""

import itertools
import json
import lzma
import random
import sys

from tests.sweep import stand_ins

SPECS = (
    "ring rhd hierarchical auto gossip double-buffered diloco:period=4 local:inner=ring local none"
).split()
DEFAULTS = (None, "current", "0.6.0", "0.5.0", "0.4.0", "0.3.0")
LAUNCHERS = {
    "local": [],
    "login": ["--launcher=slurm"],
    "allocation": ["--launcher=slurm"],
    "mpirun": ["--launcher=mpirun", "--hostfile=hosts"],
    "template": ["--launcher=start -n {workers}"],
}
LOCAL_MODES = (*("simulated", "emulated", "measured") * 2, "replayed", None)
CLUSTER_MODES = ("measured", "simulated,replayed", None)
ANYWHERE = (
    "--gpus-per-node=2 --gpus-per-node=3 --platform=ethernet-1g --platform=3Gbit/s,aws-p3 "
    "--profile=v100-fp32 --model=cnn --device=cuda --device=cuda --batch=30 --steps=5 "
    "--timing-skip=0 --repeats=2 --scaling=strong --seed=0 --data=synthetic:classes=3 "
    "--image-size=32 --precision=bf16 --loss-scaling=fixed --loaders=0 --bn=sync --threads=3 "
    "--bucket=1M --bucket=all --overlap=none --wire=f16 --wire=int8 --transport=tcp "
    "--connections=2 --connections=auto --segment=4K --window=9 --inject=straggler=1:2 --retry"
).split()
ON_HOSTS = ["--connection-rate=100Mbit/s", "--round-trip=5ms", "--emulate=loopback"]
ON_CLUSTERS = ["--interface=ib0", "--provider=verbs", "--launcher-options=-v", "--allow-fallbacks"]
OF_MODE = {
    "emulated": ["--link=2Gbit/s,500Mbit/s", "--link=500Mbit/s+1Gbit/s"],
    "measured": ["--measured-link=2Gbit/s"],
}


def random_line(chance, launcher, modes):
    words = [*LAUNCHERS[launcher], f"--gpus={chance.choice(['3', '1,2', '5', '2,7'])}"]
    words += [f"--modes={modes}"] if modes else []
    words += chance.sample(ANYWHERE, chance.randint(0, 9))
    special = [*ON_HOSTS, *OF_MODE.get(modes, [])] if launcher == "local" else ON_CLUSTERS
    words += chance.sample(special, chance.randint(0, 2))
    if modes != "measured" and chance.random() < 0.15:
        words += ["--parameters=1M", "--pass=20ms"]
    specs = chance.sample(SPECS, 3)
    if chance.random() < 0.3:
        specs.append("nccl" if "--device=cuda" in words else "mpi")
    return [*words, f"--method={' '.join(specs)}"]


def lines():
    """Yield the words and the environment of each command."""
    chance = random.Random(1)
    for release, launcher in itertools.product(DEFAULTS, LAUNCHERS):
        defaults = [f"--defaults={release}"] if release else []
        variables = stand_ins.ALLOCATION if launcher == "allocation" else {}
        if launcher == "local":
            yield defaults, variables
        for modes in LOCAL_MODES if launcher == "local" else CLUSTER_MODES:
            yield [*random_line(chance, launcher, modes), *defaults], variables


def main(path):
    records = []
    for words, variables in lines():
        with stand_ins.world() as world:
            outcome = world.sweep(words, **variables)
        records.append({"words": words, "variables": variables, **outcome})
    with lzma.open(path, "wt", encoding="utf-8") as file:
        json.dump(records, file, indent=1)


if __name__ == "__main__":
    main(sys.argv[1])
