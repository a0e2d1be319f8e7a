"""Compares chorale train's double-buffered:predict=local with its equations in plain torch.

Each worker's shard is one class and one batch, so the order of the images does not matter.
"""

import json
import os
from pathlib import Path
from unittest import mock

import torch
from torch.nn import functional

from tests.cli.test_weights import load
from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import PROGRAM

FAKE = Path(PROGRAM).parent / "fake"
LABELS = [0, 0, 1, 1, 2, 2]
IMAGES = images_of(LABELS, side=16)
MOMENTUM, WEIGHT_DECAY, BIAS_DECAY = 0.9, 0.1, 0.02
SMALL = "train -n 3 --model=lenet --image-size=16 --batch=2 --threads=1 --data=set --eval=never"
CHAINERMN = "--method=double-buffered:predict=none"
TRAIN = (
    f"{SMALL} --method=double-buffered --init=start.safetensors --augment=none "
    "--shard=label --bucket=8K --lr=0.05 --lr-batch=0 --lr-schedule=constant --warmup-steps=4 "
    f"--momentum={MOMENTUM} --weight-decay={WEIGHT_DECAY} "
    f"--bias-weight-decay={BIAS_DECAY} --steps=6"
)


def weights_in(path):
    return {name: torch.tensor(values.tolist()) for name, values in load(path)[0].items()}


def gradient(weights, rank):
    w = {name: value.clone().requires_grad_() for name, value in weights.items()}
    grey = (torch.tensor(IMAGES[2 * rank : 2 * rank + 2].tolist()) / 255 - 0.2860) / 0.3530
    x = grey[:, None].expand(-1, 3, -1, -1)
    for layer in "conv1", "conv2":
        x = functional.conv2d(x, w[f"{layer}.weight"], w[f"{layer}.bias"], 2, 1).relu()
    x = functional.linear(x.flatten(1), w["fc1.weight"], w["fc1.bias"]).relu()
    x = functional.linear(x, w["fc2.weight"], w["fc2.bias"])
    functional.cross_entropy(x, torch.tensor([rank, rank])).backward()
    return {name: value.grad for name, value in w.items()}


def sgd(w, u, g, rate):
    decay = {name: BIAS_DECAY if name.endswith("bias") else WEIGHT_DECAY for name in w}
    u = {name: MOMENTUM * u[name] + g[name] + decay[name] * w[name] for name in w}
    return {name: w[name] - rate * u[name] for name in w}, u


def oracle(rates):
    w = weights_in("start.safetensors")
    u, ahead, mean = dict.fromkeys(w, 0), [w] * 3, None
    for rate in rates:
        gradients = [gradient(y, rank) for rank, y in enumerate(ahead)]
        if mean:
            w, u = sgd(w, u, mean, rate)
        ahead = [sgd(w, u, g, rate)[0] for g in gradients]
        mean = {name: sum(g[name] for g in gradients) / 3 for name in w}
    return sgd(w, u, mean, rates[-1])[0]


class Trainer(InFolder):
    def setUp(self):
        super().setUp()
        for part in "train", "t10k":
            write_idx("set", part, IMAGES, LABELS)
        self.result(f"{SMALL} --steps=1 --platform=ideal --save=start.safetensors")

    def distance_from_oracle(self, words, folder):
        self.result(f"{TRAIN} {words} --out={folder} --save={folder}.safetensors")
        rows = map(json.loads, Path(folder, "metrics.jsonl").read_text().splitlines())
        rates = [row["lr"] for row in rows if "lr" in row]
        self.assertGreater(len(set(rates)), 2)
        found, expected = weights_in(f"{folder}.safetensors"), oracle(rates)
        return max((found[name] - expected[name]).abs().max() for name in expected)

    def common_hash(self, words):
        (only,) = set(self.result(f"{TRAIN} {words}")["parameter_hash"])
        return only

    def test_it_follows_the_equations(self):
        self.assertLess(self.distance_from_oracle("", "real"), 1e-6)
        self.assertLess(self.distance_from_oracle("--wire=f16", "half"), 1e-4)
        self.assertGreater(self.distance_from_oracle(CHAINERMN, "plain"), 1e-3)

    def test_on_the_fake_gpu(self):
        """At a constant rate, a single worker predicts its next weights exactly."""
        if not (FAKE / "chorale-device-cuda.so").exists():
            self.skipTest("no CUDA toolkit")
        words = f"{SMALL} -n 1 --model=cnn --steps=4 --bucket=128K --lr-schedule=constant"
        words += " --device=cuda --deterministic"
        with mock.patch.dict(os.environ, CHORALE_MODULES=str(FAKE), CHORALE_FAKE="seed=3"):
            for precision in "f32", "f16":
                ring, predicted = (
                    self.result(f"{words} --precision={precision} --method={method}")
                    for method in ("ring", "double-buffered:predict=local")
                )
                self.assertEqual(predicted["parameter_hash"], ring["parameter_hash"])

    def test_real_simulated_and_resumed_runs_have_one_hash(self):
        variants = "", "--optimizer=nesterov --clip=0.5 --wire=bf16", "--optimizer=lars"
        for number, words in enumerate(variants):
            with self.subTest(words):
                unbroken = self.common_hash(words)
                self.assertEqual(self.common_hash(f"{words} --platform=ideal"), unbroken)
                self.common_hash(f"{words} --steps=5 --out=run{number}")
                self.assertEqual(self.common_hash(f"{words} --resume=run{number}"), unbroken)

    def test_the_overlap_changes_no_bit(self):
        self.assertEqual(self.common_hash("--overlap=forward"), self.common_hash("--overlap=none"))

    def test_verify_skips_no_check(self):
        done = self.run_chorale("verify --method=double-buffered:predict=local -n 3")
        self.assertEqual(done.returncode, 0, done.stderr)
        for check in "still", "mean", "downhill", "exact", "orders", "restart":
            self.assertRegex(done.stdout, rf"{check} +1 toy problem")

    def test_adamw_is_rejected(self):
        words = f"{TRAIN} --method=double-buffered:predict=local --optimizer=adamw"
        self.refused(words, "cannot predict", "use sgd, nesterov or lars")
