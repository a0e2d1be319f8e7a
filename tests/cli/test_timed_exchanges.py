"""The times of a training must hold each exchange once, whatever its epochs and pauses are.

The tests read the order of events from --trace. They compare no duration with a limit.
"""

import json
import shutil
from pathlib import Path

import numpy as np

from tests.cli.trainings import InFolder, images_of, write_idx

WORKERS, STEPS, EPOCH_STEPS = 3, 10, 4
ROUNDING_US = 0.01  # of the times in a trace
TRAIN = (
    f"train -n {WORKERS} --data=set --image-size=8 --batch=2 --threads=1 --steps={STEPS} "
    "--bucket=all --inject=delay=1ms --trace=trace "
)
NO_PAUSES = "--eval=never --checkpoint=never"
LONG_RUN = "-n 2 --batch=3 --steps=1012 --lr=0.001 --inject=delay=0 --out=run"
LEAVE_EXCHANGES_IN_FLIGHT = ("double-buffered", "gossip:order=overlapped")


def end_of(event):
    return event["ts"] + event["dur"]


def lies_in(time, step):
    return step["ts"] - ROUNDING_US <= time <= end_of(step) + ROUNDING_US


def distances(folder):
    """Return the mean and the worst consensus distance of each step that has them."""
    lines = map(json.loads, Path(folder, "metrics.jsonl").read_text().splitlines())
    return {
        line["step"]: (line["consensus"], line["consensus_worst"])
        for line in lines
        if "consensus" in line
    }


class Trace:
    def __init__(self, rank):
        self.events = json.loads(Path(f"trace/trace.{rank}.json").read_text())
        self.steps = self.named("step")

    def named(self, name):
        return [event for event in self.events if event["name"] == name]

    def exchanges(self):
        """Those after the last step finish the method, and belong to no step."""
        return [event for event in self.named("in flight") if event["args"]["step"] < STEPS]

    def count_ending_in_steps(self, events):
        return sum(any(lies_in(end_of(event), step) for step in self.steps) for event in events)

    def pauses(self):
        """Return the steps after which the clock stopped."""
        return [
            step["args"]["step"]
            for step, following in zip(self.steps, self.steps[1:])
            if following["ts"] - end_of(step) > ROUNDING_US
        ]


class TimedExchanges(InFolder):
    def setUp(self):
        super().setUp()
        labels = np.arange(WORKERS * 2 * EPOCH_STEPS) % 3
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels[:9], seed=2), labels[:9])

    def result(self, words):
        """Each run writes its timelines to the same folder."""
        shutil.rmtree("trace", ignore_errors=True)
        return super().result(words)

    def traces(self, words):
        self.result(TRAIN + words)
        return [Trace(rank) for rank in range(WORKERS)]

    def methods(self):
        """Return all methods of the catalogue, with periods that span the ends of epochs."""
        for entry in self.result("list")["algorithms"]:
            if entry["kind"] == "method":
                has_period = any(option["key"] == "period" for option in entry["options"])
                yield entry["name"] + (":period=3" if has_period else "")

    def test_an_epoch_ends_without_a_pause_under_every_method(self):
        for method in (*self.methods(), "gossip:order=overlapped"):
            words = f"--model=lenet --method={method} {NO_PAUSES} --timing-skip=0"
            for trace in self.traces(words):
                exchanges = trace.exchanges()
                self.assertEqual(trace.pauses(), [], method)
                self.assertGreater(len(exchanges), 0, method)
                self.assertEqual(trace.count_ending_in_steps(exchanges), len(exchanges), method)

    def test_an_epoch_without_a_pause_has_the_consensus_of_one_with_a_pause(self):
        for method in "gossip:order=overlapped", "local:period=8", "gossip --tolerate=1":
            words = f"{TRAIN}--model=lenet --method={method} --checkpoint=never"
            name = method.split()[0]
            self.result(f"{words} --eval=epoch --out=paused-{name}")
            self.result(f"{words} --eval=never --out={name}")
            self.assertEqual(list(distances(name)), [3, 7, 9], method)
            self.assertGreater(min(distances(name)[3]), 0, method)
            self.assertEqual(distances(name), distances(f"paused-{name}"), method)

    def test_a_resumed_run_keeps_the_lines_whose_consensus_came_later(self):
        words = f"{TRAIN}--model=lenet --method=gossip --eval=never --checkpoint=end --out=run"
        words += " --lr-schedule=constant"
        self.result(words)
        before = distances("run")
        self.result(f"{words} --steps=14 --resume")
        after = distances("run")
        self.assertEqual(list(after), [3, 7, 11, 13])
        self.assertEqual((after[3], after[7]), (before[3], before[7]))

    def test_the_copies_of_a_thousand_steps_cause_one_pause(self):
        self.result(f"{TRAIN}--model=lenet --method=local:period=333 {NO_PAUSES} {LONG_RUN}")
        self.assertEqual(Trace(0).pauses(), [1003])
        self.assertEqual(list(distances("run")), list(range(3, 1012, EPOCH_STEPS)))

    def test_a_step_before_a_pause_holds_its_exchange(self):
        for method in LEAVE_EXCHANGES_IN_FLIGHT:
            for words, pauses in (
                ("--eval=epoch --checkpoint=never", [3, 7]),
                ("--eval=3 --checkpoint=never", [2, 5, 8]),
                (f"--eval=never --checkpoint=5 --out={method}", [4]),
            ):
                for trace in self.traces(
                    f"--model=lenet --method={method} {words} --timing-skip=0"
                ):
                    self.assertEqual(trace.pauses(), pauses, words)
                    self.assertEqual(trace.count_ending_in_steps(trace.exchanges()), STEPS, words)

    def test_no_step_waits_for_its_own_exchange_under_double_buffering(self):
        """Not even the last step, because the first timed one has waited for an older exchange."""
        for model in "lenet", "cnn":
            for trace in self.traces(f"--model={model} --method=double-buffered {NO_PAUSES}"):
                for wait in trace.named("wait"):
                    own_step = trace.steps[wait["args"]["step"]]
                    self.assertGreater(wait["ts"], end_of(own_step) - ROUNDING_US, model)

    def test_running_statistics_do_not_depend_on_pauses(self):
        words = TRAIN + "--model=cnn --method=double-buffered "
        unpaused = self.result(words + NO_PAUSES)
        paused = self.result(words + "--eval=epoch --checkpoint=3 --out=run")
        for key in "parameter_hash", "state_hash":
            self.assertEqual(unpaused[key], paused[key])

    def test_one_mean_at_the_end_gives_the_statistics_of_a_mean_per_epoch(self):
        """A mean at an epoch's end would queue behind the exchange in flight."""
        words = TRAIN + "--model=cnn --method=double-buffered --eval=epoch --checkpoint=never "
        once, per_epoch = self.result(words), self.result(words + "--bn=averaged")
        self.assertEqual(once["parameter_hash"], per_epoch["parameter_hash"])
        self.assertNotEqual(once["state_hash"], per_epoch["state_hash"])
        self.assertAlmostEqual(once["test_loss"] / per_epoch["test_loss"], 1, places=5)
