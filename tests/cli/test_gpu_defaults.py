"""Tests the defaults for GPUs, in the simulator and by counting calls on the fake device."""

import contextlib
import json
import os
import re
import statistics
import subprocess
import time
from pathlib import Path

from tests.cli.trainings import PATIENCE, InFolder
from tests.running import PROGRAM

FAKE = Path(PROGRAM).parent / "fake"
TOY = Path(PROGRAM).parent / "toy"
MIB = 1 << 20
SMALL = "train --model=cnn --image-size=8 --batch=2 --threads=1 --data=synthetic --eval=never"


def threads_that_give_way(pid):
    niceness = min(os.getpriority(os.PRIO_PROCESS, 0) + 5, 19)
    found = []
    for thread in map(int, os.listdir(f"/proc/{pid}/task")):
        with contextlib.suppress(ProcessLookupError):
            is_batch = os.sched_getscheduler(thread) == os.SCHED_BATCH
            if is_batch and os.getpriority(os.PRIO_PROCESS, thread) == niceness:
                found.append(thread)
    return found


class Simulated(InFolder):
    def test_a_ring_of_128_gets_large_buckets(self):
        for platform in ("dgx-a100", "dgx-h100"):
            ring = f"sim train --allreduce=ring -n 128 --profile=a100-amp --platform={platform}"
            usual, large = self.result(ring), self.result(f"{ring} --bucket=25M")
            self.assertAlmostEqual(usual["step_ms"] / large["step_ms"], 1, delta=0.05)

    def test_the_kind_of_the_profile_decides_in_sim_and_train(self):
        for kind, size, tiny in (("gpu", 25 * MIB, "join"), ("cpu", 4 * MIB, "keep")):
            Path("mine.txt").write_text(
                f"model mine parameters=1000\ndevice mine\nkind {kind}\n"
                "step fixed=1ms per_image=0ms backward=0.5\n"
            )
            for command in (
                "sim train --platform=ideal --profile=mine.txt",
                "train --device=replay:mine.txt --steps=2",
            ):
                with self.subTest(command, kind=kind):
                    found = self.result(command)
                    self.assertEqual((found["bucket_bytes"], found["tiny_buckets"]), (size, tiny))

    def test_a_simulated_training_has_the_buckets_of_real_workers(self):
        real = self.result(f"{SMALL} -n 3 --steps=2")
        simulated = self.result(f"{SMALL} -n 3 --steps=2 --platform=ideal --profile=a100-amp")
        for key in ("bucket_bytes", "tiny_buckets"):
            self.assertEqual(simulated[key], real[key])

    def test_4_bits_cost_a_gpu_at_most_5_percent_over_f16(self):
        for profile in "p100-fp32", "v100-fp32", "a100-amp", "h100-amp", "rtx4090-amp":
            for bandwidth in "10Gbit/s", "100Gbit/s", "3200Gbit/s":
                words = f"sim train auto --nodes=5x4 --profile={profile} --platform={bandwidth}"
                bits, halves = (self.result(f"{words} --wire={w}") for w in ("quantized", "f16"))
                self.assertLess(bits["step_ms"], 1.05 * halves["step_ms"], words)

    def test_the_host_pays_for_each_send_and_receive(self):
        """A ring of 5 sends and receives 8 messages, one after the other."""
        ring = "sim allreduce --allreduce=ring -n 5 --bytes=1K --platform=ideal"
        added_us = self.result(f"{ring} --host-overhead=7us")["time_us"]
        added_us -= self.result(ring)["time_us"]
        self.assertAlmostEqual(added_us, 8 * (7 + 7), delta=1)


class OnADevice(InFolder):
    def use(self, modules, **variables):
        if not (modules / "chorale-device-cuda.so").exists():
            self.skipTest("the fake device needs the CUDA toolkit")
        saved = dict(os.environ)
        self.addCleanup(os.environ.update, saved)
        self.addCleanup(os.environ.clear)
        os.environ.update(CHORALE_MODULES=str(modules), **variables)

    def counts(self, words, steps):
        """Return a worker's mean numbers of calls and of synchronisations."""
        done = self.run_chorale(f"{words} --device=cuda --deterministic --steps={steps}")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("no CUDA IPC", done.stderr)
        found = re.findall(r"fake device: (\d+) calls, (\d+) synchronisations", done.stderr)
        return [statistics.mean(map(int, column)) for column in zip(*found)]

    def per_step(self, words):
        """Graphs are captured in the third step, and a worker's start counts in both runs."""
        early, late = self.counts(words, 4), self.counts(words, 6)
        return [(after - before) / 2 for before, after in zip(early, late)]

    def test_a_ring_of_8_makes_half_the_calls_of_release_0_8_0(self):
        """That release made 581 calls per step, and 1241 with forward overlap."""
        self.use(FAKE, CHORALE_FAKE="gpus=8 idle=100 report-calls")
        resnet = SMALL.replace("cnn --image-size=8", "resnet50 --image-size=32")
        for overlap, former in ("bucket", 581), ("forward", 1241):
            calls, _ = self.per_step(f"{resnet} -n 8 --allreduce=ring --overlap={overlap}")
            print(f"calls per step with --overlap={overlap}: {calls:.0f}")
            self.assertLessEqual(calls, former / 2)

    def test_no_graph_is_captured_in_a_timed_step(self):
        """These methods move their vectors through 1, 2, 5 and, once per period, 3 arenas."""
        self.use(FAKE, CHORALE_FAKE="gpus=3 idle report-captures", CHORALE_CUDA_IPC="0")
        for method, steps in (
            ("ring", 5),
            ("double-buffered", 8),
            ("gradient-tracking", 30),
            ("noloco:period=5", 40),
        ):
            with self.subTest(method):
                words = f"-n 3 --method={method} --steps={steps} --device=cuda --deterministic"
                done = self.run_chorale(f"{SMALL} {words} --json")
                self.assertEqual(done.returncode, 0, done.stderr)
                captures = re.findall(r"last graph capture was in step (\d+)", done.stderr)
                summary = json.loads(done.stdout)
                self.assertLess(max(map(int, captures)), summary["timing_skip"])
                self.assertGreaterEqual(summary["steps_timed"], steps // 2)

    def test_gossip_never_synchronises_the_stream(self):
        self.use(FAKE, CHORALE_FAKE="gpus=3 idle=100 report-calls")
        calls, synchronisations = self.per_step(f"{SMALL} -n 3 --allreduce=gossip --bucket=1K")
        self.assertGreater(calls, 0)
        self.assertEqual(synchronisations, 0)

    def test_only_coded_pages_cross_the_bus(self):
        """In recursive doubling, each message leaves one GPU and enters another."""
        self.use(FAKE, CHORALE_FAKE="gpus=2 report-calls")

        def totals(words, steps):
            options = f"--allreduce=rd --device=cuda --deterministic --steps={steps} --json"
            done = self.run_chorale(f"{SMALL} {words} {options}")
            self.assertEqual(done.returncode, 0, done.stderr)
            on_bus = statistics.mean(map(int, re.findall(r"(\d+) bytes over PCIe", done.stderr)))
            return on_bus, json.loads(done.stdout)["bytes_sent_per_step"]

        images = totals("-n 1", 2)[0] - totals("-n 1", 1)[0]
        for wire in "quantized:bits=3", "mxfp4":
            (first, _), (both, sent) = (totals(f"--nodes=2x1 --wire={wire}", n) for n in (1, 2))
            self.assertAlmostEqual((both - first - images) / (2 * sent), 1, delta=0.05)

    def test_the_simulator_counts_the_kernels_and_copies_that_run(self):
        self.use(FAKE, CHORALE_FAKE="gpus=16 idle=100 report-calls")

        def launches(words, iterations):
            """Each iteration has one call in place, and one out of place."""
            done = self.run_chorale(
                f"bench --device=cuda --sizes=4M --warmup=0 --iters={iterations} --op=avg {words}"
            )
            self.assertEqual(done.returncode, 0, done.stderr)
            return statistics.mean(map(int, re.findall(r"(\d+) kernels and copies", done.stderr)))

        model = f"--parameters={MIB} --pass=1ms --bucket=all --staging=segments --platform=ideal"
        for words, transport in (
            ("--nodes=2x8 --allreduce=auto --wire=quantized:bits=3", "shm"),
            ("--nodes=3x1 --allreduce=ring --wire=f16", "tcp"),
            ("--nodes=1x5 --allreduce=ring --wire=bf16", "shm"),
            ("--nodes=1x5 --allreduce=ring", "shm"),
        ):
            with self.subTest(words):
                real = f"{words} --transport={transport}"
                counted = (launches(real, 2) - launches(real, 1)) / 2
                simulated = self.result(f"sim train {model} {words}")["launches_per_step"]
                print(f"{words}: {counted:.1f} launches, {simulated:.1f} in the simulator")
                self.assertAlmostEqual(simulated / counted, 1, delta=0.1)

    def test_losses_that_only_a_device_could_count_are_null(self):
        self.use(TOY)
        train = f"{SMALL} -n 2 --device=cuda --precision=f32 --steps=2"
        self.assertIsNone(self.result(f"{train} --wire=f16")["wire_flushed"])
        self.assertEqual(self.result(train)["wire_flushed"], 0)

    def test_sockets_keep_the_segments_of_the_device(self):
        self.use(TOY)
        found = self.result(f"{SMALL} -n 2 --device=cuda --precision=f32 --transport=tcp --steps=2")
        self.assertEqual((found["segment"], found["window"]), (2 * MIB, 4))

    def test_the_summary_lists_each_fallback_once(self):
        train = f"{SMALL} -n 3 --device=cuda --deterministic --steps=4"
        self.use(FAKE, CHORALE_FAKE="gpus=3")
        self.assertEqual(self.result(train)["fallbacks"], [])
        self.use(FAKE, CHORALE_FAKE="gpus=3 import=1 refuse-capture")
        ipc, graphs = self.result(train)["fallbacks"]
        self.assertIn("no CUDA IPC", ipc)
        self.assertIn("no CUDA graphs", graphs)

    def test_missing_peer_access_is_recorded_and_is_no_fallback(self):
        train = f"{SMALL} -n 3 --device=cuda --deterministic --steps=2 --json"
        hashes = set()
        for machine, access in (
            ("gpus=3", True),
            ("gpus=3 peers=1", False),
            ("gpus=3 peers=2", False),
            ("gpus=1 peers=1", None),
        ):
            self.use(FAKE, CHORALE_FAKE=machine)
            done = self.run_chorale(train)
            self.assertEqual(done.stderr, "")
            found = json.loads(done.stdout)
            self.assertEqual((found["peer_access"], found["fallbacks"]), (access, []), machine)
            self.assertEqual("read in place" in found["versions"]["transport"], access is not False)
            hashes.update(found["parameter_hash"])
        self.assertEqual(len(hashes), 1)

    def test_a_failure_of_ipc_counts_only_for_runs_that_use_it(self):
        self.use(FAKE, CHORALE_FAKE="gpus=3 import=1")
        counts = {"gossip": 1, "none": 0}
        if (FAKE / "chorale-external-nccl.so").exists():
            counts["nccl"] = 0
        for method, count in counts.items():
            found = self.result(f"{SMALL} -n 3 --device=cuda --steps=2 --method={method}")
            self.assertEqual((found["peer_access"], len(found["fallbacks"])), (True, count), method)

    def test_only_the_loaders_give_way(self):
        self.use(TOY)
        words = f"{SMALL} --device=cuda --precision=f32 --loaders=3 --steps=1000000000"
        with subprocess.Popen([PROGRAM, *words.split()], stdout=subprocess.DEVNULL) as worker:
            try:
                deadline = time.monotonic() + PATIENCE
                while len(threads_that_give_way(worker.pid)) < 3:
                    self.assertIsNone(worker.poll())
                    self.assertLess(time.monotonic(), deadline)
                    time.sleep(0.01)
                self.assertNotIn(worker.pid, threads_that_give_way(worker.pid))
                self.assertEqual(len(threads_that_give_way(worker.pid)), 3)
            finally:
                worker.kill()

    def test_a_resumed_run_keeps_its_buckets(self):
        self.use(TOY)
        train = f"{SMALL} -n 3 --device=cuda --precision=f32 --lr-schedule=constant"
        whole = self.result(f"{train} --steps=4 --bucket=2K --tiny-buckets=keep")
        self.result(f"{train} --steps=2 --bucket=2K --tiny-buckets=keep --out=run")
        resumed = self.result(f"{train} --steps=4 --out=run --resume")
        self.assertEqual((resumed["bucket_bytes"], resumed["tiny_buckets"]), (2048, "keep"))
        self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"])
        self.refused(f"{train} --steps=6 --out=run --resume --bucket=25M", "--bucket=2048")
