#!/usr/bin/env python3
"""Tests the sweep's launchers without a cluster. tests/system/cluster.sh runs them on a real Slurm."""

import csv
import glob
import json
import os
import random
import re
import shlex
import statistics
import subprocess
import tempfile
import unittest
from unittest import mock

import launchers
from chorale._places import PROGRAM

TINY = "--model=cnn --image-size=8 --data=synthetic --steps=2 --timing-skip=1 --threads=1 --cell-seconds=0".split()
RUN = f"{shlex.quote(PROGRAM)} run -n {{workers}} --"


class Folder(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="a b")
        self.addCleanup(folder.cleanup)
        self.folder = folder.name
        outside = {name: value for name, value in os.environ.items() if not name.startswith(("SLURM_", "PBS_"))}
        patch = mock.patch.dict(os.environ, outside, clear=True)
        patch.start()
        self.addCleanup(patch.stop)

    def write(self, name, text):
        path = os.path.join(self.folder, name)
        with open(path, "wb") as file:
            file.write(text if isinstance(text, bytes) else text.encode())
        os.chmod(path, 0o755)
        return path

    def sweep(self, *words, code=0):
        done = subprocess.run([PROGRAM, "sweep", *words], cwd=self.folder, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, code, done.stderr)
        return done

    def rows(self):
        with open(os.path.join(self.folder, "results", "default", "runs.csv"), encoding="utf-8", newline="") as file:
            return {(row["mode"], row["allreduce"], int(row["workers"])): row for row in csv.DictReader(file)}


class Commands(Folder):
    def test_reads_each_kind_of_hostfile(self):
        for text in (
            "a slots=2\nb slots=3 max_slots=9\n",
            "\ufeff# two\r\na:2\r\n\r\nb:3",
            "a\na\nb\nb\nb\n",
            "a slots = 2\nb:3 ifhn=x",
            "a cpu=2\nb count=3\n",
        ):
            self.assertEqual(launchers.read_hostfile(self.write("hosts", text)), {"a": 2, "b": 3})
        for text, cause in (("", "no hosts"), ("a\n-oProxy=x\n", "line 2"), ("a slots=0", "line 1"), ("a,b", "line 1")):
            self.assertRaisesRegex(launchers.Refusal, cause, launchers.read_hostfile, self.write("hosts", text))

    def test_mutated_hostfiles_are_read_or_refused(self):
        chance, outcomes = random.Random(4), set()
        for _ in range(int(os.environ.get("CHORALE_MUTATIONS", 300))):
            data = bytearray(b"node1 slots=2 # first\nnode2:4\nuser@node3\n")
            for _ in range(3):
                data[chance.randrange(len(data))] = chance.choice(b"=: \n#0a\xff\0-")
            try:
                slots = launchers.read_hostfile(self.write("hosts", bytes(data)))
                self.assertTrue(all(count > 0 and not re.search(r"^-|[\s,:]", host) for host, count in slots.items()), slots)
                outcomes.add("read")
            except launchers.Refusal as error:
                self.assertNotIn("\n", str(error))
                outcomes.add("refused")
        self.assertEqual(outcomes, {"read", "refused"})

    def test_mpirun_fills_the_hosts_in_order(self):
        mpirun = launchers.Mpirun(None, [], self.write("hosts", "a:3\nb:3\nc:4\n"))
        self.assertEqual(mpirun.prefix(7)[:7], "mpirun -n 7 --host a:3,b:3,c:1 --bind-to none".split())
        mpirun.open_mpi = False
        self.assertEqual(mpirun.prefix(5), "mpirun -n 5 -hosts a:3,b:2".split())
        self.assertRaisesRegex(
            launchers.Refusal, "10 workers at 3 per node need 4 nodes, but .* has 3: add", mpirun.check_size, 10
        )

    def test_srun_follows_the_allocation_and_the_site(self):
        os.environ.update(SLURM_JOB_ID="7", SLURM_JOB_NUM_NODES="3", SLURM_GPUS_ON_NODE="4", SLURM_JOB_CPUS_PER_NODE="72(x2),36")
        srun = launchers.Srun(None, [], cuda=True)
        self.assertEqual(
            srun.prefix(9)[:6], "srun --nodes=3 --ntasks=9 --distribution=plane=4 --cpus-per-task=9 --mpi=pmi2".split()
        )
        self.assertIn("--mpi=pmix", srun.prefix(9, mpi=True))
        srun.plugins = ["cray_shasta", "none"]
        self.assertIn("--mpi=none", srun.prefix(9))
        self.assertNotIn("--mpi", " ".join(srun.prefix(9, mpi=True)))

    def test_a_dry_run_prints_chainermns_experiment(self):
        done = self.sweep("--launcher=slurm", "--device=cuda", "--gpus=1..128:x2", "--gpus-per-node=4", "--allreduce=ring,nccl",
                          "--partition=gpu", "--account=my lab", "--time=2h", "--data=synthetic", "--dry-run")  # fmt: skip
        commands = [shlex.split(line) for line in done.stdout.splitlines() if not line.startswith("#")]
        jobs, steps = ([words for words in commands if words[0] == name] for name in ("sbatch", "srun"))
        self.assertEqual([words[3] for words in jobs], [f"--nodes={1 << power}" for power in range(6)])
        for words in jobs:
            self.assertLessEqual({"--gres=gpu:4", "--partition=gpu", "--account=my lab", "--time=120", "--exclusive"}, set(words))
        self.assertEqual(len(steps), 1 + 2 * 7)
        for words in steps[1:]:
            self.assertLessEqual({"--model=resnet50", "--image-size=224", "--batch=32", "--overlap=none"}, set(words))
        # A cell takes two starts of 15 s, and 12 steps of 0.16 s and of 0.32 s. The baseline alone takes 16.92 s.
        self.assertIn(f"about {(16.92 + 35.76 * 2 * (2 + 2 + 4 + 8 + 16 + 32)) / 3600:.2f} node-hours", done.stdout)
        self.assertEqual(os.listdir(self.folder), [])

    def test_mistakes_get_one_line(self):
        self.write("hosts", "a\nb\n")
        for code, cause, *words in (
            (2, "use local, slurm, mpirun", "--launcher=pbs"),
            (2, "{gpus} is unknown", "--launcher=run -n {workers} -g {gpus}"),
            (2, "use --launcher=slurm", "--partition=gpu"),
            (2, "leave it out of --modes", "--launcher=slurm", "--modes=emulated"),
            (1, "add --hostfile", "--launcher=mpirun"),
            (1, "name the worker counts", "--launcher=slurm"),
            (1, "need 3 nodes, but hosts has 2", "--launcher=mpirun", "--hostfile=hosts", "--gpus=3"),
            (1, "nonesuch: not found", "--launcher=nonesuch {workers}", "--gpus=2"),
            (1, "cannot start 2 workers (it started 1)", "--launcher=env N={workers}", "--gpus=2"),
            (1, "need 2 nodes, but started on 1", f"--launcher={RUN}", "--gpus=2", "--gpus-per-node=1"),
        ):
            with self.subTest(words):
                self.assertRegex(self.sweep(*TINY, *words, code=code).stderr, f"^sweep: [^\n]*{re.escape(cause)}[^\n]*\n$")


class Runs(Folder):
    def test_a_lost_node_fails_one_cell(self):
        """The launcher prints a banner. It fails from the first run of 3 workers on, until the file `repaired` exists."""
        launcher = self.write("launcher", f"""#!/bin/sh
            echo '{{ Welcome }}'
            case "$*" in 3*" train "*) touch lost ;; esac
            [ -e repaired ] || [ ! -e lost ] || {{ echo 'error: node7 is down' >&2; exit 2; }}
            workers=$1
            shift
            exec {RUN.format(workers="$workers")} "$@"
            """)  # fmt: skip
        words = [*TINY, f"--launcher={shlex.quote(launcher)} {{workers}}", "--allreduce=ring", "--gpus=2,3,5", "--batch=2"]
        self.assertIn("stopped, with all rows kept", self.sweep(*words, code=1).stderr)
        before = self.rows()
        self.assertEqual({workers: row["status"] for (_, _, workers), row in before.items()}, {1: "ok", 2: "ok", 3: "failed"})
        self.assertIn("node7 is down", before["measured", "ring", 3]["reason"])
        self.write("repaired", "")
        self.assertIn("4 cells, 2 done before", self.sweep(*words).stderr)
        after = self.rows()
        self.assertEqual(after["measured", "ring", 2], before["measured", "ring", 2])
        self.assertEqual(
            [(row["status"], row["launcher"], row["hosts"]) for row in after.values()], [("ok", "template", os.uname()[1])] * 4
        )

    def test_strong_scaling_fixes_the_global_batch(self):
        self.sweep(*TINY, "--scaling=strong", "--batch=15", "--modes=simulated,measured", "--allreduce=none", "--gpus=3,4")
        rows = self.rows()
        for mode in ("simulated", "measured"):
            row = rows[mode, "none", 3]
            self.assertEqual((row["batch"], row["scaling"], rows[mode, "none", 1]["batch"]), ("5", "strong", "15"))
            self.assertAlmostEqual(float(row["images_per_s"]) * float(row["step_ms"]) / 15000, 1, 4)
            self.assertIn("cannot share a global batch of 15", rows[mode, "none", 4]["reason"])
        # p100-fp32 takes 36 ms plus 4 ms per image.
        self.assertAlmostEqual(float(rows["simulated", "none", 3]["efficiency"]), (36 + 4 * 15) / (3 * (36 + 4 * 5)), 4)
        row = rows["measured", "none", 3]
        self.assertAlmostEqual(float(row["efficiency"]) * 3 * mean_step_ms(self.folder, 5) / mean_step_ms(self.folder, 15), 1, 3)


def mean_step_ms(folder, batch):
    """Return the mean step of the runs with this batch, from their own summaries."""
    summaries = {}
    for path in glob.glob(os.path.join(glob.escape(folder), "results", "default", "cells", "*", "*", "summary.json")):
        with open(path, encoding="utf-8") as file:
            summaries[path] = json.load(file)
    return statistics.mean(summary["step_ms"] for summary in summaries.values() if summary["batch"] == batch)


if __name__ == "__main__":
    unittest.main()
