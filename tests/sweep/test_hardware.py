"""Checks a sweep's verdict on GPUs that cannot read each other's memory, on the fake device."""

import csv
import os
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, run_chorale

# This is the sweep of experiments/first_gpu_run.ipynb, with a small model.
SWEEP = (
    "sweep --device=cuda --modes=measured --gpus=1,2 --allreduce=ring,nccl --cell-seconds=0 "
    "--model=cnn --image-size=8 --data=synthetic --batch=2 --steps=2 --results=. --name=sweep"
).split()


@unittest.skipUnless((BUILD / "fake/chorale-external-nccl.so").exists(), "needs NCCL's header")
class TwoGpus(unittest.TestCase):
    def slow_paths(self, fault):
        """Return the algorithms whose rows are marked."""
        variables = {"CHORALE_MODULES": str(BUILD / "fake"), "CHORALE_FAKE": f"gpus=2 {fault}"}
        with tempfile.TemporaryDirectory() as folder:
            run_chorale(SWEEP, cwd=folder, env={**os.environ, **variables})
            rows = list(csv.DictReader(Path(folder, "sweep/runs.csv").read_text().splitlines()))
        finished = {row["allreduce"] for row in rows if row["status"] == "ok"}
        self.assertLessEqual({"ring", "nccl"}, finished)
        return [row["allreduce"] for row in rows if row["limited_by"] == "fallback"]

    def test_missing_peer_access_marks_no_row(self):
        self.assertEqual(self.slow_paths("peers=1"), [])

    def test_a_failure_of_ipc_spares_the_row_of_nccl(self):
        self.assertEqual(self.slow_paths("import=1"), ["ring"])
