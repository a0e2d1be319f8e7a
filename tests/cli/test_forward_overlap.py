"""--overlap=forward must give the bits of --overlap=bucket. This also runs under ThreadSanitizer.

The tests read the order of events from --trace. They compare no duration with a limit.
"""

import json
import os
import random
import shutil
from pathlib import Path
from unittest import mock

import numpy as np

from tests.cli.live_runs import TOY
from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import PROGRAM

SAMPLE = os.environ.get("CHORALE_TEST_SAMPLE")
SEED = int(SAMPLE or os.environ.get("CHORALE_TEST_SEED", "1"))
STEPS, COUNTS = 9, (3, 5)
TRAIN = (
    f"train --data=set --model=cnn --image-size=8 --batch=2 --threads=1 --steps={STEPS} "
    "--lr-schedule=constant --eval=end --checkpoint=never --bucket=20K --out=run "
)
OTHER_ORDERS = (
    "hierarchical --nodes={nodes}",
    "rhd",
    "gossip:order=overlapped",
    "sgp:order=overlapped",
    "local:period=1,late=1",
    "diloco:period=4,fragments=2,late=1,keep=0.5",
)
OPTIONS = ("--accumulate=2", "--ema=0.9", "--eval=4", "--checkpoint=3", "--bucket=tensor")
PATHS = ("--transport=tcp", "", TOY)  # The toy GPU has a progress thread on any machine.
RESULTS = ("parameter_hash", "state_hash", "loss_last", "test_loss_ema", "bytes_sent", "consensus")
ROUNDING_US = 0.01  # of the times in a trace


def spans(name):
    events = json.loads(Path("trace/trace.0.json").read_text())
    return sorted((event for event in events if event["name"] == name), key=lambda e: e["ts"])


def end_of(span):
    return span["ts"] + span["dur"]


def most_at_once(flights):
    return max(
        sum(other["ts"] <= flight["ts"] < end_of(other) - ROUNDING_US for other in flights)
        for flight in flights
    )


class ForwardOverlap(InFolder):
    def setUp(self):
        super().setUp()
        labels = np.arange(42) % 3  # Epochs end within the run.
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels[:9], seed=2), labels[:9])
        toy = {"CHORALE_MODULES": str(Path(PROGRAM).parent / "toy"), "CHORALE_TOY": f"seed={SEED}"}
        variables = mock.patch.dict(os.environ, toy)
        variables.start()
        self.addCleanup(variables.stop)

    def train(self, words):
        for folder in "run", "trace":
            shutil.rmtree(folder, ignore_errors=True)
        return self.result(TRAIN + words)

    def expect_equal_bits(self, words, faults):
        expected = self.train(f"{words} --overlap=bucket")
        summary = self.train(f"{words} --overlap=forward --inject={faults}")
        self.assertEqual(summary["overlap"], "forward")
        for key in RESULTS:
            self.assertEqual(summary[key], expected[key], key)

    def methods(self):
        for entry in self.result("list")["algorithms"]:
            if entry["kind"] == "method":
                has_period = any(option["key"] == "period" for option in entry["options"])
                yield entry["name"] + (":period=3" if has_period else "")
        yield from OTHER_ORDERS

    def test_every_method_keeps_its_bits(self):
        for number, method in enumerate(self.methods()):
            for workers in (COUNTS[(number + SEED) % 2],) if SAMPLE else COUNTS:
                choose = random.Random(f"{SEED} {method} {workers}")
                compresses = method in ("choco", "sparta")  # Their formats need host memory.
                words = [f"-n {workers} --method={method}".format(nodes=f"2+{workers - 2}")]
                words += choose.sample(OPTIONS, 2)
                words.append(choose.choice(PATHS[:-1] if compresses else PATHS))
                if not compresses and method not in ("d2", "gradient-tracking", "relay-sum"):
                    words.append("--wire=" + choose.choice(("f32", "f16", "bf16")))
                faults = choose.choice(("vary=3", f"straggler={choose.randrange(workers)}:3"))
                with self.subTest(words=" ".join(words), faults=faults):
                    self.expect_equal_bits(" ".join(words), faults)

    def test_special_paths_keep_their_bits(self):
        for words in (
            "-n 1",
            f"-n 1 {TOY}",
            "-n 2 --optimizer=lars",
            "-n 3 --bn=sync",
            "-n 3 --method=gossip --tolerate=1",
        ):
            with self.subTest(words=words):
                self.expect_equal_bits(f"{words} --ema=0.9", "vary=3")

    def test_collectives_take_turns(self):
        """These buckets are short, so a hierarchy may have four in flight."""
        words = (
            "-n 4 --nodes=2x2 --bucket=tensor --overlap=forward --inject=delay=1ms --trace=trace"
        )
        for method, limit in ("ring", 1), ("hierarchical", 4):
            self.train(f"{words} --method={method} {TOY}")
            self.assertLessEqual(most_at_once(spans("in flight")), limit, method)

    def test_a_worker_without_a_progress_thread_holds_nothing_back(self):
        """Workers that share one core have none. The postponed buckets start together."""
        cores = os.sched_getaffinity(0)
        self.addCleanup(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, {min(cores)})
        self.train("-n 3 --bucket=tensor --overlap=forward --inject=delay=1ms --trace=trace")
        self.assertGreater(most_at_once(spans("in flight")), 1)

    def test_the_first_layers_overtake_later_ones(self):
        self.train("-n 3 --bucket=tensor --overlap=forward --trace=trace")
        rows = [flight["tid"] for flight in spans("in flight") if flight["args"]["step"] == 2]
        postponed = rows[rows.index(max(rows)) + 1 :]
        self.assertGreater(len(postponed), 0)
        self.assertEqual(postponed, sorted(postponed, reverse=True))

    def failure(self, words):
        shutil.rmtree("run", ignore_errors=True)
        done = self.run_chorale(f"{TRAIN}-n 3 --lr-batch=1 --lr=1e6 --weight-decay=1 {words}")
        self.assertEqual(done.returncode, 1, done.stderr)
        checkpoints = sorted(path.name for path in Path("run").glob("checkpoint*"))
        return json.loads(Path("run/failure.json").read_text())["step"], checkpoints

    def test_a_divergence_is_blamed_on_the_same_step(self):
        for method in "ring", "double-buffered", f"ring {TOY}":
            step, _ = self.failure(f"--method={method} --steps=30")
            for end in "--steps=30", "--steps=30 --checkpoint=1", f"--steps={step + 1}":
                words = f"--method={method} --eval=never {end}"
                expected = self.failure(f"{words} --overlap=bucket")
                self.assertEqual(self.failure(f"{words} --overlap=forward"), expected, words)

    def test_diverging_gossip_ends_the_run(self):
        for method in "gossip", "gossip:order=overlapped":
            step, _ = self.failure(f"--method={method} --steps=30 --overlap=forward")
            self.assertLess(step, 29)

    def test_what_needs_whole_vectors_is_rejected(self):
        words = f"{TRAIN}-n 2 --overlap=forward "
        self.refused(words + "--clip=1", "--clip", "use --overlap=bucket")
        dynamic = f"{TOY} --precision=f16 --loss-scaling=dynamic"
        self.refused(words + dynamic, "use --loss-scaling=fixed")
        self.refused(words + "--method=ad-psgd", "asynchronous", "remove the option")

    def test_f16_gets_a_fixed_loss_scale(self):
        words = f"{TRAIN}-n 2 --steps=3 --bucket=2K {TOY} --precision=f16"
        forward = self.result(f"{words} --overlap=forward --out=forward")
        by_bucket = self.result(words)
        self.assertEqual((forward["loss_scaling"], by_bucket["loss_scaling"]), ("fixed", "dynamic"))
        self.assertEqual(forward["parameter_hash"], by_bucket["parameter_hash"])

    def test_a_gpu_gets_smaller_buckets_which_a_resumed_run_keeps(self):
        words = TRAIN.replace("--bucket=20K", TOY) + "-n 2 --checkpoint=end"
        self.assertEqual(self.result(f"{words} --overlap=forward")["bucket_bytes"], 8 << 20)
        self.assertEqual(self.result(f"{words} --resume --steps=11")["bucket_bytes"], 8 << 20)
