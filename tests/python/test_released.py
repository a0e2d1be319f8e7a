"""Reads the optimizer states and the CSV file that releases wrote with torch_script.py."""

import copy
import csv
import functools
import os
import runpy
import shutil
import struct
import tempfile
import unittest
from pathlib import Path

import torch

from chorale import simulate
from tests.python import launchers
from tests.python.support import Job
from tests.python.test_feedback import TOP_K, saves_or_resumes
from tests.python.test_method import assert_close
from tests.python.test_site_recovery import PERIOD, diloco_weight, run_until
from tests.stored.write_runs import TORCH_METHODS
from tests.stored.write_torch_states import METHODS, ROUNDS, two_sites

SCRIPT = Path(__file__).resolve().parents[1] / "stored/torch_script.py"
METHOD = "diloco:period=3"


def plain(value):
    """Replace tensors by lists, so that states can be compared."""
    if isinstance(value, dict):
        return {key: plain(inner) for key, inner in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(inner) for inner in value]
    return value.tolist() if torch.is_tensor(value) else value


def rows(folder):
    return list(csv.reader(Path(folder, "simulated.csv").read_text().splitlines()))


class Released(unittest.TestCase):
    def resume(self, release):
        """Expect the release's final weights. Return each rank's loaded and stored entry."""
        folder = SCRIPT.parent / release / "torch"

        def work(rank, _):
            script = runpy.run_path(str(SCRIPT))
            saved = torch.load(folder / f"optimizer-{rank}.pt")
            model, optimizer = script["build"]()
            model.load_state_dict(saved["model"])
            optimizer.load_state_dict(saved["optimizer"])
            entry = plain(optimizer.state_dict()["param_groups"][0][f"chorale {rank}"][0])
            script["train"](model, optimizer, script["SAVED"], script["STEPS"])
            optimizer.finish()
            return entry, model.weight.item()

        job = Job(3, work, CHORALE_METHOD=METHOD)
        self.assertEqual(len(job.results), 3, job.output)
        self.assertNotIn("warning", job.output)
        entries = []
        for rank, (entry, final) in enumerate(job.results):
            saved = torch.load(folder / f"optimizer-{rank}.pt")
            self.assertEqual(final, saved["final"])
            stored = plain(saved["optimizer"]["param_groups"][0][f"chorale {rank}"][0])
            entries.append((entry, stored))
        return entries

    def expect_upgraded(self, entry, stored, version):
        """A library state begins with 8 bytes each of checksum and version. Only they change."""
        self.assertEqual((stored["vectors"][8], entry["vectors"][8]), (version, 6))
        del stored["vectors"][:16], entry["vectors"][:16]
        self.assertEqual({key: entry[key] for key in stored}, stored)

    def resume_with_defaults(self, method, saved_at):
        """Expect each worker's last weight in 0.8.0, whose defaults the method must keep."""
        folder = (
            SCRIPT.parent / "0.8.0/torch-methods" / method.replace(":predict=local", "-predicted")
        )

        def work(rank, _):
            script = runpy.run_path(str(SCRIPT))
            steps = saved_at + script["STEPS"] - script["SAVED"]
            state = torch.load(folder / f"optimizer-{rank}.pt")["optimizer"]
            # The second resume starts from a state of this version.
            for first, end in (saved_at, saved_at + 1), (saved_at + 1, steps):
                model, optimizer = script["build"](steps)
                optimizer.load_state_dict(state)
                script["train"](model, optimizer, first, end)
                state = copy.deepcopy(optimizer.state_dict())
            own = model.weight.item()
            optimizer.finish()
            return own

        job = Job(3, work, CHORALE_METHOD=method)
        stored = [torch.load(folder / f"optimizer-{rank}.pt")["own"] for rank in range(3)]
        self.assertEqual(job.results, stored, job.output)

    def test_methods_of_0_8_0_keep_their_defaults(self):
        for method, saved_at in TORCH_METHODS.items():
            with self.subTest(method):
                self.resume_with_defaults(method, saved_at)

    def test_optimizer_states_of_0_9_0_resume(self):
        for entry, stored in self.resume("0.9.0"):
            self.assertEqual((stored.pop("layout"), stored["steps"]), (6, 7))
            self.assertEqual(stored.pop("feeding"), [])
            self.expect_upgraded(entry, stored, 5)

    def test_optimizer_states_of_0_8_0_resume(self):
        for entry, stored in self.resume("0.8.0"):
            self.assertEqual((stored.pop("layout"), stored["steps"]), (5, 7))
            self.expect_upgraded(entry, stored, 4)

    def test_optimizer_states_of_0_7_0_resume(self):
        for entry, stored in self.resume("0.7.0"):
            self.assertEqual((stored.pop("layout"), stored["steps"]), (5, 7))
            self.expect_upgraded(entry, stored, 4)

    def test_residuals_of_0_7_0_resume(self):
        """top-k selects within a bucket. torch 1.13 wrote the states, and had made only one."""

        def train_with_residuals(name, folder):
            work = functools.partial(saves_or_resumes, folder, "launcher", bucket_cap_mb=25)
            return launchers.launched(3, work, METHODS[name], f"--wire={TOP_K}")

        for name in METHODS:
            stored = SCRIPT.parent / "0.7.0/torch-states" / name
            self.assertEqual(len(list(stored.iterdir())), 3)
            resumed = train_with_residuals(name, stored)
            with tempfile.TemporaryDirectory() as folder:
                assert_close(resumed.results, train_with_residuals(name, folder).results, 1e-5)
            self.assertNotIn("chorale: warning", resumed.output)

    def test_sites_of_0_7_0_resume_with_their_outer_momentum(self):
        with two_sites() as job:
            for path in (SCRIPT.parent / "0.7.0/torch-states/sites").iterdir():
                shutil.copy(path, job.folder)
            self.assertAlmostEqual(run_until(job, ROUNDS * PERIOD), diloco_weight(ROUNDS), 3)
            self.assertEqual(job.paces(0), ROUNDS // 2 * PERIOD)

    def test_optimizer_states_of_0_6_0_resume(self):
        for entry, stored in self.resume("0.6.0"):
            self.assertEqual((stored.pop("layout"), entry["layout"], stored["steps"]), (4, 7, 7))
            self.expect_upgraded(entry, stored, 4)

    def test_optimizer_states_of_0_4_0_and_0_5_0_resume(self):
        for entry, stored in self.resume("0.4.0") + self.resume("0.5.0"):
            self.assertEqual((stored.pop("layout"), entry["layout"], stored["steps"]), (3, 7, 7))
            self.expect_upgraded(entry, stored, 3)

    def test_optimizer_states_of_0_3_0_resume(self):
        for entry, stored in self.resume("0.3.0"):
            self.assertEqual((stored.pop("layout"), entry["layout"], stored["steps"]), (2, 7, 7))
            # Layout 3 has the vectors apart, and lacks the last one, which no later step reads.
            live = [
                byte
                for vector in sorted(entry["live"])
                for byte in struct.pack("f", *entry["live"][vector])
            ]
            entry["vectors"][64:64] = live + stored["vectors"][76:80]
            self.expect_upgraded(entry, stored, 2)

    def resume_in_16_bits(self, release):
        """Expect the release's final weights, and return what the job has printed."""
        folder = SCRIPT.parent / release / "torch-bf16"

        def work(rank, _):
            script = runpy.run_path(str(SCRIPT))
            state = torch.load(folder / f"optimizer-{rank}.pt")["optimizer"]
            # The second resume starts from a state of this version.
            for first, end in (script["SAVED"], 10), (10, script["STEPS"]):
                model, optimizer = script["build"]()
                optimizer.load_state_dict(state)
                script["train"](model, optimizer, first, end)
                optimizer.finish()
                state = copy.deepcopy(optimizer.state_dict())
            return model.weight.item()

        job = Job(3, work, CHORALE_METHOD="local:period=3", CHORALE_WIRE="bf16")
        finals = [torch.load(folder / f"optimizer-{rank}.pt")["final"] for rank in range(3)]
        self.assertEqual(job.results, finals)
        return job.output

    def test_a_run_of_0_4_0_in_16_bits_keeps_its_rounding_and_says_so(self):
        self.assertIn("continues with wire=bf16:weights=rounded", self.resume_in_16_bits("0.4.0"))

    def test_a_run_of_0_5_0_in_16_bits_keeps_its_reference(self):
        self.assertNotIn("weights=rounded", self.resume_in_16_bits("0.5.0"))

    def test_a_run_of_0_6_0_in_16_bits_keeps_its_reference(self):
        self.assertNotIn("weights=rounded", self.resume_in_16_bits("0.6.0"))

    def test_rows_of_0_3_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.3.0/torch")

    def test_rows_of_0_4_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.4.0/torch")

    def test_rows_of_0_5_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.5.0/torch")

    def test_rows_of_0_6_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.6.0/torch")

    def test_rows_of_0_7_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.7.0/torch")

    def test_rows_of_0_8_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.8.0/torch")

    def test_rows_of_0_9_0_combine_with_new_ones(self):
        self.compare_rows(SCRIPT.parent / "0.9.0/torch")

    def compare_rows(self, released):
        def work(*_):
            os.chdir(folder)
            return simulate.main(
                ["-n3", f"--method={METHOD}", "--platform=fitted.txt", "--pass=10ms", SCRIPT.name]
            )

        with tempfile.TemporaryDirectory() as folder:
            shutil.copy(SCRIPT, folder)
            shutil.copy(released / "fitted.txt", folder)
            job = Job(1, work)
            self.assertEqual(job.results, [0], job.output)
            new, old = rows(folder), rows(released)
        settled = old[0].index("log_own")  # The script's own columns follow all others.
        self.assertEqual((len(new), new[0][:settled]), (len(old), old[0][:settled]))
        # Those releases did not charge the save after step 7, which is a ring of one float64.
        for found, stored in zip(new[1:], old[1:]):
            cells = dict(zip(new[0], found))
            has_saved = int(cells["step"]) >= 7
            for name, text in zip(old[0], stored):
                if name == "bytes_per_worker" and has_saved:
                    self.assertAlmostEqual(int(cells[name]) - int(text), 4 / 3 * 8, delta=1)
                elif name == "simulated_s" and has_saved:  # It has four latencies of 12 us.
                    self.assertAlmostEqual(float(cells[name]) - float(text), 48e-6, delta=12e-6)
                elif text and name in ("simulated_s", "training_loss", "evaluation"):
                    self.assertAlmostEqual(
                        float(cells[name]) / (float(text) or 1), bool(float(text)), 6, name
                    )
                else:
                    self.assertEqual(cells[name], text, name)
