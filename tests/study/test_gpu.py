"""A study whose simulated workers compute on the mock GPU."""

import csv
import json
import os

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import BUILD

STUDY = (
    "study --allreduce=ring,gossip -n 3 --platform=ethernet-1g --profile=p100-fp32 --budget=12s "
    "--seeds=1 --tune=none --no-controls --out=mine -- --device=cuda --model=cnn --data=data "
    "--image-size=12 --batch=2 --lr=0.01"
)


class OnGpu(InFolder):
    def test_each_method_fills_the_budget_on_the_gpu(self):
        labels = [0, 1, 2, 3] * 18
        for seed, part in enumerate(("train", "t10k")):
            write_idx("data", part, images_of(labels, seed=seed), labels)
        done = self.run_chorale(STUDY, env={**os.environ, "CHORALE_MODULES": str(BUILD / "toy")})
        self.assertEqual(done.returncode, 0, done.stderr)
        with open("mine/runs.csv", encoding="utf-8") as file:
            rows = list(csv.DictReader(file))
        self.assertEqual([row["status"] for row in rows], ["ok", "ok"])
        for row in rows:
            self.assertAlmostEqual(
                float(row["simulated_s"]), 12, delta=float(row["simulated_s"]) / int(row["steps"])
            )
            with open(f"mine/{row['folder']}/summary.json", encoding="utf-8") as file:
                self.assertEqual(json.load(file)["device"], "cuda")
