"""Runs the example GPT with every method in one job. Each worker writes its results to FOLDER/RANK.json."""
import contextlib
import hashlib
import io
import json
import os
import sys
from pathlib import Path

import chorale
from chorale._bindings import _turns

GPT = Path(__file__).resolve().parents[2] / "examples/pytorch/gpt.py"
STEPS = 4
# Short periods put exchanges into these few steps, and leave work for finish().
SETTINGS = {"local": ":period=3,momentum=mean", "slowmo": ":period=3", "diloco": ":period=3", "noloco": ":period=3",
            "sgp": ":graph=one-way-ring"}
VARIANTS = ["diloco:period=2,fragments=2,late=1", "sgp:order=overlapped", "gossip:warmup=2,order=overlapped,final=mean"]
CASES = [(name + SETTINGS.get(name, ""), rule) for name in _turns.names("method") for rule in ("sgd", "adamw")]
CASES += [(spec, "adamw") for spec in VARIANTS]


def digest(model):
    return hashlib.sha1(b"".join(value.numpy().tobytes() for value in model.state_dict().values())).hexdigest()


def run_gpt(rule, steps=STEPS, source=None):
    sys.argv[1:] = [f"--steps={steps}", f"--optimizer={rule}"]
    names = {"__name__": "__main__"}
    exec(source or GPT.read_text(), names)
    return names["model"], names["optimizer"]


def train(rule):
    model, optimizer = run_gpt(rule)
    own = digest(model)
    optimizer.finish()
    return [own, digest(model), list(optimizer.evaluations.values())]


def main(folder):
    results = []
    for os.environ["CHORALE_METHOD"], rule in CASES:
        try:
            with contextlib.redirect_stdout(io.StringIO()):
                results.append(train(rule))
        except chorale.Error as error:
            results.append(str(error))
    Path(folder, f"{os.environ['RANK']}.json").write_text(json.dumps(results))


if __name__ == "__main__":
    main(sys.argv[1])
