"""Tests libchorale's allreduce of device memory on the fake device, by worker_library_gpu.c."""

import os
import re
import subprocess
import unittest

from tests.running import BUILD, PROGRAM

WORKER = BUILD / "tests/comm_worker_library_gpu"


@unittest.skipUnless((BUILD / "fake").exists(), "the fake device needs the CUDA toolkit")
class OnTheFakeDevice(unittest.TestCase):
    def run_workers(self, workers, *arguments, fake="", **variables):
        command = [PROGRAM, "run", f"-n{workers}", "--", WORKER, *map(str, arguments)]
        variables.update(CHORALE_MODULES=str(BUILD / "fake"), CHORALE_FAKE=fake)
        done = subprocess.run(
            command, env={**os.environ, **variables}, capture_output=True, text=True, timeout=300
        )
        return done.stdout + done.stderr

    def expect_equal(self, workers, *arguments, **named):
        output = self.run_workers(workers, *arguments, **named)
        self.assertEqual(len(re.findall(r"equal$", output, re.MULTILINE)), workers, output)
        return output

    def test_the_results_have_the_bits_of_the_host(self):
        for seed, (workers, transport, wire, node_workers, count) in enumerate(
            (
                (5, "shm", "f32", 5, 70001),
                (5, "shm", "quantized:bits=3", 3, 20011),
                (3, "tcp", "mxfp4", 2, 40009),
                (3, "tcp", "bf16", 1, 700001),
                (3, "shm", "f32", 3, 0),
                (1, "auto", "f16", 1, 9),
            )
        ):
            with self.subTest(f"{workers} {transport} {wire}"):
                self.expect_equal(
                    workers, transport, wire, node_workers, count, fake=f"seed={seed}"
                )

    def test_workers_without_ipc_get_the_same(self):
        self.expect_equal(3, "shm", "quantized", 2, 30011, CHORALE_CUDA_IPC="0")

    def test_a_long_vector_runs_in_pieces_of_64_mib(self):
        """The caller has two vectors of 80 MiB on the GPU, and a third would not fit."""
        self.expect_equal(2, "shm", "f32", 2, 20 << 20, fake="megabytes=238")

    def test_error_feedback_is_refused(self):
        self.assertIn("can't be encoded on a device", self.run_workers(1, "auto", "int8", 1, 9))
