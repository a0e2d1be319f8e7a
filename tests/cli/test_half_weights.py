"""Tests that the trainer learns at a low rate although a 16-bit wire format carries its models."""

import json
from pathlib import Path

from tests.cli.trainings import InFolder, images_of, write_idx

STEPS = 60
# AdamW moves each weight by about the rate, which is far below the spacing of either format.
TRAIN = (
    "train --model=cnn --data=data --image-size=12 --batch=4 --threads=1 --eval=never "
    "--augment=none --optimizer=adamw --weight-decay=0 --lr=3e-6 --lr-schedule=constant "
    f"--steps={STEPS}"
)
SIMULATED = "--platform=ethernet-1g --profile=p100-fp32"


class HalfWeights(InFolder):
    def setUp(self):
        super().setUp()
        labels = [0, 1, 2, 3] * 5
        for part in "train", "t10k":
            write_idx("data", part, images_of(labels), labels)

    def gain(self, options):
        """Return the fall of the loss. Each step reads the whole data set."""
        self.result(f"{TRAIN} -n 5 --shard=fixed {options} --out=run{len(list(Path().iterdir()))}")
        log = max(Path().glob("run*/metrics.jsonl"), key=lambda path: int(path.parent.name[3:]))
        losses = [json.loads(line)["loss"] for line in log.read_text().splitlines()]
        return losses[0] - losses[-1]

    def test_models_in_16_bits_gain_what_those_in_f32_gain(self):
        for method in "gossip", "sgp --nodes=3+2", "local:period=4", f"ad-psgd {SIMULATED}":
            exact = self.gain(f"--allreduce={method}")
            self.assertGreater(exact, 0.01)
            for wire in "bf16", "f16":
                with self.subTest(method, wire=wire):
                    self.assertGreater(
                        self.gain(f"--allreduce={method} --wire={wire}"), 0.9 * exact
                    )

    def test_the_former_rounding_loses_most_of_that_gain(self):
        rounded = self.gain("--allreduce=gossip --wire=bf16:weights=rounded")
        self.assertLess(rounded, 0.5 * self.gain("--allreduce=gossip"))

    def test_real_and_simulated_workers_resume_to_the_same_bits(self):
        for method in "gossip:period=3", "local:period=3,late=1", "relay-sum":
            run = f"{TRAIN} -n 3 --nodes=2+1 --allreduce={method} --wire=bf16"
            whole = self.result(f"{run} --steps=8 --checkpoint=4 --out={method}")
            resumed = self.result(
                f"{run} --steps=8 {SIMULATED} --resume={method}/checkpoint-000000004"
                f" --out=resumed-{method}"
            )
            self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"], method)
