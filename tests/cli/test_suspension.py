"""Tests that the times of a job leave a suspension out.

The times are only compared with the test's own duration, so a busy machine does no harm.
"""

import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from tests.running import DEADLINE_S, PROGRAM

PAUSE_S = 1.5
STEPS = 24
TRAIN = (
    f"train -n 3 --model=lenet --image-size=16 --data=synthetic --batch=2 --steps={STEPS} "
    "--threads=1 --eval=never --checkpoint=never --inject=die=1@5:stop --json"
).split()
BENCH = "bench -n 3 --method=ring --bytes=1K --warmup=0 --iters=9 --inject=die=1@5:stop --json"


def is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def await_stopped_worker(launcher):
    """Return all workers, once one has stopped itself."""
    children = Path(f"/proc/{launcher.pid}/task/{launcher.pid}/children")
    deadline = time.monotonic() + DEADLINE_S
    while launcher.poll() is None and time.monotonic() < deadline:
        workers = [int(pid) for pid in children.read_text().split()]
        if any(map(is_stopped, workers)):
            return workers
        time.sleep(0.01)
    raise AssertionError("no worker has stopped")


class Suspension(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def run_paused(self, words, stops_all):
        """Return the JSON output, the messages, and the milliseconds outside the pause."""
        began = time.monotonic()
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        launcher = subprocess.Popen([PROGRAM, *words], **pipes)
        self.addCleanup(launcher.kill)
        processes = [launcher.pid, *await_stopped_worker(launcher)]
        for pid in processes if stops_all else []:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(PAUSE_S)
        for pid in processes:
            os.kill(pid, signal.SIGCONT)
        output, messages = launcher.communicate(timeout=DEADLINE_S)
        self.assertEqual(launcher.returncode, 0, messages)
        return json.loads(output), messages, 1000 * (time.monotonic() - began - PAUSE_S)

    def test_training_leaves_it_out(self):
        for method, stops_all in (("ring", True), ("ring", False), ("gossip", False)):
            with self.subTest(method=method, stops_all=stops_all):
                out = self.folder / f"{method}-{stops_all}"
                words = [*TRAIN, f"--method={method}", f"--out={out}"]
                summary, _, running_ms = self.run_paused(words, stops_all)
                self.assertGreater(summary["suspended_s"], 0.9 * PAUSE_S)
                lines = (out / "metrics.jsonl").read_text().splitlines()
                for field in ("step_ms", "comm_ms", "exposed_ms", "compute_ms"):
                    self.assertLess(summary[field] * summary["steps_timed"], running_ms, field)
                    self.assertLess(sum(json.loads(line)[field] for line in lines), running_ms)

    def test_a_benchmark_repeats_its_measurement(self):
        result, messages, running_ms = self.run_paused(BENCH.split(), stops_all=False)
        self.assertIn("the measurement is repeated", messages)
        self.assertLess(result["rows"][0]["p99_us"] / 1000, running_ms)


if __name__ == "__main__":
    unittest.main()
