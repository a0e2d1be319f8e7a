"""On the fake device, card.sh leaves a usable record after a fault and when it is cut off."""

import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from tests.running import BUILD, DEADLINE_S, PROGRAM, ROOT, run_command

STUCK = "call-us=100000000"  # The first call of the fake device takes 100 s.


def setUpModule():
    if not (BUILD / "fake/chorale-device-cuda.so").exists():
        raise unittest.SkipTest("the fake device needs the CUDA toolkit")


class Card(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)
        self.list_gpus("GPU 0: fake")
        self.command = [ROOT / "tests/system/card.sh", f"--program={PROGRAM}", "--small"]
        self.command.append(f"--out={self.folder}")

    def list_gpus(self, text):
        (self.folder / "nvidia-smi").write_text(f"#!/bin/sh\necho {text}\n")
        (self.folder / "nvidia-smi").chmod(0o755)

    def variables(self, fake):
        path = f"{self.folder}:{os.environ['PATH']}"
        modules = str(BUILD / "fake")
        return {**os.environ, "PATH": path, "CHORALE_MODULES": modules, "CHORALE_FAKE": fake}

    def record(self):
        head, *lines = map(json.loads, (self.folder / "record.jsonl").read_text().splitlines())
        return head, {line["part"]: line for line in lines}

    def test_a_fault_leaves_its_cause_and_its_command(self):
        variables = self.variables("refuse-capture clobber=0")
        done = run_command([*self.command, "graphs", "copies"], 1, env=variables)
        self.assertIn("1 passed, 1 failed, 0 skipped", done.stdout)
        _, parts = self.record()
        self.assertRegex(parts["graphs"]["reason"], "CUDA graphs were refused.*starting a capture")
        self.assertRegex(parts["graphs"]["log"], r"\$ .*chorale train .*--deterministic")
        self.assertGreater(parts["copies"]["figures"]["to_host_gb_per_s"], 0)

    def test_a_failed_training_is_repeated_layer_by_layer(self):
        run_command([*self.command, "versions"], 1, env=self.variables("megabytes=1"))
        log = self.record()[1]["versions"]["log"]
        self.assertRegex(log, r"(?s)out of memory.*\$ CHORALE_CUDA_SYNC=1 ")

    def test_the_time_limit_ends_a_hang(self):
        run_command(
            [*self.command, "--seconds=6", "copies", "graphs"], 1, env=self.variables(STUCK)
        )
        head, parts = self.record()
        self.assertEqual(head["parts"], ["copies", "graphs"])
        self.assertEqual([line["verdict"] for line in parts.values()], ["cut off", "cut off"])

    def test_a_signal_keeps_the_log_of_the_running_part(self):
        log = self.folder / "copies.log"
        variables = self.variables(STUCK)
        command = [*self.command, "copies"]
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as card:
            while card.poll() is None and not (log.exists() and log.read_text()):
                time.sleep(0.02)
            card.send_signal(signal.SIGTERM)
            self.assertEqual(card.wait(DEADLINE_S), 1)
        line = self.record()[1]["copies"]
        self.assertEqual(line["verdict"], "cut off")
        self.assertIn("bench_device_costs", line["log"])

    def test_it_skips_without_a_gpu_and_refuses_an_unknown_part(self):
        self.list_gpus("No devices were found")
        run_command(self.command, 77, env=self.variables(""))
        done = run_command([*self.command, "grafs"], 2, env=self.variables(""))
        self.assertIn("grafs: no such part", done.stderr)
