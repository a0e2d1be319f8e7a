"""What the tests of live runs share: a small training, its repeat, and a reader of its list."""

import json
import os
import subprocess
import time
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import numpy as np

from tests.cli.trainings import PATIENCE, InFolder, images_of, write_idx
from tests.running import PROGRAM

TRAIN = "train --data=set --model=cnn --image-size=8 --batch=2 --lr=0.01 --lr-batch=0 "
TOY = " --device=cuda --precision=f32"
IMAGES = 60
REPEATED = (
    *("parameter_hash", "state_hash", "meetings_hash", "bytes_sent", "consensus"),
    *("top1", "top1_of_workers", "top1_average", "test_loss", "test_loss_average"),
)


class Entry(NamedTuple):
    kind: str
    time_s: float
    words: list


def entries_of(folder):
    """Return the complete lines of a list that may still grow, without the first."""
    path = Path(folder, "meetings.txt")
    lines = path.read_text().split("\n")[1:-1] if path.exists() else []
    split = [line.split() for line in lines if line != "finish"]
    return [Entry(words[0], float(words[1]), words[2:]) for words in split]


def rows_of(folder):
    return [json.loads(line) for line in Path(folder, "metrics.jsonl").read_text().splitlines()]


class LiveRuns(InFolder):
    def setUp(self):
        super().setUp()
        labels = np.arange(IMAGES) % 3
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels[:9], seed=2), labels[:9])
        self.use(CHORALE_MODULES=str(Path(PROGRAM).with_name("toy")), OMP_NUM_THREADS="1")

    def use(self, **variables):
        patch = mock.patch.dict(os.environ, variables)
        patch.start()
        self.addCleanup(patch.stop)

    def start(self, words, **variables):
        with open("errors", "a") as errors:
            process = subprocess.Popen(
                [PROGRAM, *words.split()],
                stdout=subprocess.DEVNULL,
                stderr=errors,
                env={**os.environ, **variables},
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def await_condition(self, process, condition):
        due = time.monotonic() + PATIENCE
        while not condition():
            self.assertIsNone(process.poll(), Path("errors").read_text())
            self.assertLess(time.monotonic(), due)
            time.sleep(0.01)

    def expect_repeats(self, words, folder="live", more="", lost_losses=0):
        """Repeat the finished run in `folder`. `words` are its options without any faults.

        Only the repeat knows the loss of a pass during which its worker has died.
        """
        live = json.loads(Path(folder, "summary.json").read_text())
        out = f"{folder}-repeat-{len(list(Path().iterdir()))}"
        again = self.result(f"{words} --meetings={folder}/meetings.txt --out={out} {more}")
        for key in REPEATED:
            self.assertEqual(live[key], again[key], key)
        ours, theirs = rows_of(folder), rows_of(out)
        self.assertEqual([row["step"] for row in ours], list(range(live["steps"])))
        # Before the end, simulated workers test only their average.
        scores = ["top1_average"] if "--platform" in more else ["top1", "top1_average"]
        for key in (*scores, "lr", "epoch", "images"):
            self.assertEqual([row.get(key) for row in ours], [row.get(key) for row in theirs], key)
        losses = [[row["loss"] for row in rows] for rows in (ours, theirs)]
        self.assertTrue(np.isfinite(losses).all())
        self.assertLessEqual(np.sum(~np.isclose(*losses, rtol=1e-9, atol=0)), lost_losses, losses)
