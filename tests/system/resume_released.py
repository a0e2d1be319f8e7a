#!/usr/bin/env python3
"""resume_released.py OLD NEW [WORD...]: NEW must continue the runs of OLD, to rounding.

OLD and NEW are the two programs. For every method, wire format and algorithm that OLD lists, OLD
trains 6 steps on 4 workers. NEW then resumes from the checkpoint of step 3 with the same command
line. WORDs select the cases to run.
"""

import json
import math
import os
import subprocess
import sys
import tempfile
from pathlib import Path

COMMON = (
    "-n 4 --model=cnn --data=synthetic --image-size=16 --batch=2 --threads=1 --eval=never "
    "--lr-schedule=constant "
    "--lr-batch=0 --lr=0.01 --steps=6 --json"
)
MORE = [
    "--allreduce=gossip --nodes=2x2",
    "--allreduce=gossip --wire=int8 --bucket=64K",
    "--allreduce=gossip:period=2,inner=all-pairs --wire=int8:decay=0.5",
    "--allreduce=local:period=2,inner=one-shot --wire=int8",
    "--allreduce=sgp --wire=int8",
    "--allreduce=noloco:period=2 --wire=int8",
    "--allreduce=relay-sum --wire=int8",
    "--allreduce=sparta:inner=one-shot --wire=int8",
    "--allreduce=gossip --wire=bf16 --nodes=2x2",
    "--allreduce=local:period=2 --wire=f16",
    "--allreduce=auto --nodes=2x2",
    "--allreduce=auto --bucket=tensor",
    "--allreduce=double-buffered:inner=rhd",
    "--allreduce=double-buffered:predict=local",
    "--allreduce=hierarchical --nodes=2x2",
    "--allreduce=chainermn-hierarchical --nodes=2x2",
    "--allreduce=two-dimensional --nodes=2x2",
    "--allreduce=gossip:graph=ring --nodes=3+1",
    "--bn=sync --shard=fixed",
    "--optimizer=lars --clip=1",
    "--lr-batch=256 --warmup-steps=5 --warmup-lr=0.01",
    "--recipe=RECIPE",
]


def cases(program):
    listed = json.loads(
        subprocess.run([program, "list", "--json"], check=True, stdout=subprocess.PIPE).stdout
    )
    entries = [
        (key, entry) for key, value in listed.items() if isinstance(value, list) for entry in value
    ]
    for key, entry in entries:
        kind, name = entry.get("kind", key), entry.get("name")
        if "wire" in kind:
            yield f"--allreduce=one-shot --bucket=64K --wire={name}"
        elif kind in ("method", "strategy"):
            periodic = any(option["key"] == "period" for option in entry["options"])
            yield f"--allreduce={name}" + (":period=2" if periodic and name != "gossip" else "")
        elif kind in ("schedule", "preset", "presets"):
            yield f"--allreduce={name}"
    yield from MORE


def train(program, options):
    """Return the hashes of all workers' models, or the error message."""
    done = subprocess.run(
        [program, "train", *COMMON.split(), *options.split()], capture_output=True, text=True
    )
    if done.returncode != 0:
        return done.stderr.strip()
    summary = json.loads(done.stdout)
    return summary["parameter_hash"] + summary["state_hash"]


def losses_of(folder):
    lines = map(json.loads, Path(folder, "metrics.jsonl").read_text().splitlines())
    return [line["loss"] for line in lines if line.get("loss") is not None][-3:]


def are_close(options, ours, theirs):
    """Formats with pages round stochastically, so another sum gives them other noise."""
    tolerance = 0.2 if "quantized" in options or "mxfp4" in options else 1e-4
    pairs = list(zip(losses_of(ours), losses_of(theirs)))
    return len(pairs) == 3 and all(math.isclose(*pair, rel_tol=tolerance) for pair in pairs)


def name_method_as(old_list, new_list):
    """NEW's list states options that were OLD's defaults, and OLD compares the spelling."""
    method = Path(old_list).read_text().split()[1]
    version, _, rest = Path(new_list).read_text().split(" ", 2)
    Path(new_list).write_text(f"{version} {method} {rest}")


def main():
    old, new = map(os.path.abspath, sys.argv[1:3])
    equal = failed = 0
    for options in cases(old):
        if sys.argv[3:] and not any(word in options for word in sys.argv[3:]):
            continue
        with tempfile.TemporaryDirectory() as work:
            with open(f"{work}/recipe.txt", "w") as recipe:
                recipe.write("warmup-steps=5\nwarmup-lr=0.1\n")
            options = options.replace("RECIPE", recipe.name)
            expected = train(old, f"{options} --checkpoint=3 --out={work}/old")
            if isinstance(expected, str):
                print(f"not run    {options}: {expected}", flush=True)
                continue
            resume = f"--resume={work}/old/checkpoint-000000003"
            reached = train(new, f"{options} --checkpoint=3 --out={work}/new {resume}")
            meetings = f"{work}/new/meetings.txt"
            if os.path.exists(meetings):  # A live run depends on timing, so OLD repeats NEW's list.
                name_method_as(f"{work}/old/meetings.txt", meetings)
                expected = train(old, f"{options} --out={work}/repeated --meetings={meetings}")
            agrees = reached == expected or (
                not isinstance(reached, str) and are_close(options, f"{work}/new", f"{work}/old")
            )
        equal, failed = equal + agrees, failed + (not agrees)
        print(f"agrees     {options}" if agrees else f"DIFFERENT  {options}: {reached}", flush=True)
    print(f"{equal} agree, {failed} differ")
    return 1 if failed or not equal else 0


if __name__ == "__main__":
    sys.exit(main())
