"""Sweeps a method whose allreduce is that of NCCL, on the fake device, or that of MPI."""

import csv
import os
import shutil
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, run_chorale

SWEEP = (
    "sweep --modes=measured --gpus=1,2 --cell-seconds=0 --model=cnn --image-size=8 "
    "--data=synthetic --batch=2 --steps=2 --results=. --name=sweep"
)


class Libraries(unittest.TestCase):
    def check(self, library, words, **variables):
        spec = f"double-buffered:inner={library}"
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "hosts").write_text("localhost slots=2\n")
            command = f"{SWEEP} --allreduce=ring,{spec} {words}".split()
            run_chorale(command, cwd=folder, env={**os.environ, **variables})
            rows = list(csv.DictReader(Path(folder, "sweep/runs.csv").read_text().splitlines()))
        self.assertEqual({row["status"] for row in rows}, {"ok"})
        pair = {row["allreduce"]: row for row in rows if row["workers"] == "2"}
        self.assertEqual([pair[name]["overlap"] for name in ("ring", spec)], ["bucket"] * 2)
        self.assertEqual(pair[spec]["transport"], "")
        self.assertNotEqual(pair["ring"]["transport"], "")

    @unittest.skipUnless((BUILD / "fake/chorale-external-nccl.so").exists(), "needs NCCL")
    def test_nccl(self):
        fake = {"CHORALE_MODULES": str(BUILD / "fake"), "CHORALE_FAKE": "gpus=2"}
        self.check("nccl", "--device=cuda", **fake)

    @unittest.skipUnless(
        shutil.which("mpiexec.mpich") and (BUILD / "chorale-external-mpich.so").exists(),
        "needs MPICH",
    )
    def test_mpi(self):
        self.check("mpi", "--device=cpu --launcher=mpiexec.mpich --hostfile=hosts")
