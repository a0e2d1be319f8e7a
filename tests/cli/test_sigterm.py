"""A training that gets SIGTERM or Ctrl-C must save, and resume to the hashes of an unbroken run.

No case depends on timing. The interrupted run is endless, and the other two end a few steps after
its checkpoint.
"""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import time
import unittest
from pathlib import Path

import numpy as np

from tests.cli.trainings import PATIENCE, InFolder, images_of, write_idx
from tests.running import PROGRAM

TRAIN = (
    "train --data=set --model=cnn --image-size=8 --batch=2 --threads=1 --eval=never "
    "--lr-schedule=constant "
)
# other tests could pick the same port
ADDRESS = socket.inet_ntoa(struct.pack(">I", 0x7F010000 + os.getpid()))


def workers_of(launcher):
    return [
        int(pid)
        for pid in Path(f"/proc/{launcher.pid}/task/{launcher.pid}/children").read_text().split()
    ]


def terminate(*pids):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)


def signals_in(status_file, field):
    """Return the signals in a mask of /proc, without the two that glibc keeps for itself."""
    mask = int(re.search(rf"^{field}:\s*(\w+)", status_file.read_text(), re.M)[1], 16)
    return {number for number in signal.valid_signals() if mask >> (number - 1) & 1}


def threads_that_accept(pid, number):
    """Return the names of the threads of a process that do not block a signal."""
    names = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It may have ended.
            if number not in signals_in(thread / "status", "SigBlk"):
                names.append((thread / "comm").read_text().strip())
    return names


def logged():
    return sum(log.read_text().count("\n") for log in Path().glob("results/*/metrics.jsonl"))


class Sigterm(InFolder):
    def setUp(self):
        super().setUp()
        labels = np.arange(600) % 3
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels[:9], seed=2), labels[:9])

    def start(self, words, launcher=(), stdout=subprocess.DEVNULL, **variables):
        # Simulated times and lists of meetings are computed in advance.
        steps = 10**4 if "--platform" in words or "--meetings" in words else 10**9
        with open("errors", "a") as errors:
            process = subprocess.Popen(
                [*launcher, PROGRAM, *f"{TRAIN}{words} --steps={steps}".split()],
                stdout=stdout,
                stderr=errors,
                env={**os.environ, **variables},
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def await_steps(self, process, steps=1):
        due = time.monotonic() + PATIENCE
        while logged() < steps:
            self.assertIsNone(process.poll(), Path("errors").read_text())
            self.assertLess(time.monotonic(), due)
            time.sleep(0.01)

    def saved(self, *processes):
        """Return the step and the option to resume with."""
        codes = [process.wait(PATIENCE) for process in processes]
        errors = Path("errors").read_text()
        self.assertEqual(codes, [143] * len(processes), errors)
        line = re.fullmatch(
            r"chorale: SIGTERM stopped the run after step (\d+) .* (--resume=\S+)\n", errors
        )
        self.assertIsNotNone(line, errors)
        return int(line[1]), line[2]

    def expect_resumes(self, words, step, resume):
        words = f"{TRAIN}{words} --steps={step + 9} "
        resumed, unbroken = self.result(words + resume), self.result(words + "--out=unbroken")
        self.assertEqual(resumed["resumed_at"], step)
        for key in ("parameter_hash", "state_hash", "loss_last", "bytes_sent", "wire_error"):
            self.assertEqual(resumed[key], unbroken[key], key)
        logs = [
            [
                (row["step"], row["loss"])
                for row in map(json.loads, Path(folder, "metrics.jsonl").read_text().split())
            ]
            for folder in (resume.partition("=")[2], "unbroken")
        ]
        self.assertEqual(*logs)
        self.forget()

    def forget(self):
        for folder in ("results", "unbroken"):
            shutil.rmtree(folder, ignore_errors=True)
        os.remove("errors")

    def interrupt(self, words, choose, steps=1):
        launcher = self.start(words)
        self.await_steps(launcher, steps)
        terminate(*choose(launcher))
        return self.saved(launcher)

    def test_synchronous_with_a_signal_to_the_launcher(self):
        self.expect_resumes("-n 3", *self.interrupt("-n 3", lambda launcher: [launcher.pid]))

    def test_resumes_with_the_other_kind_of_overlap(self):
        for words, before, after in (
            ("-n 3 --ema=0.9", "forward", "bucket"),
            ("-n 5 --method=gossip --wire=f16", "forward", "bucket"),
            ("-n 3 --method=double-buffered --accumulate=2", "bucket", "forward"),
        ):
            words += " --bucket=20K --overlap="
            stop = self.interrupt(words + before, lambda launcher: [launcher.pid])
            self.expect_resumes(words + after, *stop)

    def test_gossip_with_a_signal_to_one_worker(self):
        words = "-n 3 --allreduce=gossip:order=overlapped"
        self.expect_resumes(
            words, *self.interrupt(words, lambda launcher: workers_of(launcher)[1:2])
        )

    def test_diloco_in_mid_round_with_a_signal_to_every_process(self):
        """The slow worker is many steps behind the others, and has to catch up."""
        words, period = "-n 3 --allreduce=diloco:period=23 --inject=straggler=1:3", 23
        while True:
            step, resume = self.interrupt(
                words, lambda launcher: [*workers_of(launcher), launcher.pid], period
            )
            if step % period != 0:
                break
            self.forget()
        words = f"{TRAIN}{words} --steps={step + period} "
        self.assertEqual(
            self.result(words + resume)["parameter_hash"], self.result(words)["parameter_hash"]
        )

    def test_one_process(self):
        self.expect_resumes("", *self.interrupt("", lambda process: [process.pid]))

    def test_replicas(self):
        for method in (
            "ring --optimizer=adamw",
            "one-shot --wire=top-k:ratio=0.1",
            "gossip",
            "diloco:period=7",
            "double-buffered",
            "double-buffered:predict=local",
        ):
            words = f"-n 3 --allreduce={method} --platform=ethernet-1g"
            self.expect_resumes(words, *self.interrupt(words, lambda process: [process.pid], 8))

    def test_workers_of_another_launcher(self):
        shared = {
            "WORLD_SIZE": "3",
            "LOCAL_WORLD_SIZE": "3",
            "MASTER_ADDR": ADDRESS,
            "MASTER_PORT": str(random.SystemRandom().randrange(10000, 32000)),
        }
        workers = [
            self.start(
                "--allreduce=double-buffered", RANK=str(rank), LOCAL_RANK=str(rank), **shared
            )
            for rank in range(3)
        ]
        self.await_steps(workers[0])
        terminate(workers[2].pid)
        self.expect_resumes("-n 3 --allreduce=double-buffered", *self.saved(*workers))

    @unittest.skipUnless(
        shutil.which("mpirun.openmpi")
        and Path(PROGRAM).with_name("chorale-external-openmpi.so").exists(),
        "needs Open MPI",
    )
    def test_workers_that_join_through_mpi(self):
        mpirun = ["mpirun.openmpi", "--allow-run-as-root", "--oversubscribe", "-n", "2"]
        launcher = self.start("--allreduce=mpi", mpirun)
        self.addCleanup(launcher.terminate)
        self.await_steps(launcher)
        terminate(workers_of(launcher)[1])
        self.assertEqual(launcher.wait(PATIENCE), 143)
        step = int(re.search(r"after step (\d+) .* --resume=", Path("errors").read_text())[1])
        self.assertEqual(len(list(Path().glob(f"results/*/checkpoint-{step:09}"))), 1)

    def test_a_tolerant_run_loses_one_worker_and_stops_for_all(self):
        launcher = self.start("-n 3 --allreduce=gossip --tolerate=1")
        self.await_steps(launcher)
        terminate(workers_of(launcher)[2])
        while "2 of 3 workers continue" not in Path("errors").read_text():
            self.await_steps(launcher, logged() + 1)
        self.await_steps(launcher, logged() + 1)
        os.truncate("errors", 0)
        terminate(launcher.pid)
        step, resume = self.saved(launcher)
        words = f"{TRAIN}--allreduce=gossip --steps={step + 2} {resume}"
        self.refused(f"{words} -n 3", "--change-workers")
        self.refused(f"{words} -n 4 --tolerate=1", "--change-workers")
        self.refused(f"{words} -n 3 --tolerate=1 --batch=3", "--batch=2")
        changed = self.result(f"{words} -n 3 --change-workers --out=changed")
        resumed = self.result(f"{words} -n 3 --tolerate=1")
        self.assertEqual(resumed["resumed_at"], step)
        self.assertEqual(resumed["parameter_hash"], changed["parameter_hash"])

    def test_a_restarted_worker_may_find_a_checkpoint_that_the_others_did_not(self):
        words = "-n 3 --allreduce=double-buffered --tolerate=1 --max-restarts=1 --checkpoint=4"
        launcher = self.start(words + " --out=results/run --resume")
        self.await_steps(launcher, 9)
        os.kill(workers_of(launcher)[1], signal.SIGKILL)
        while "3 of 3 workers continue" not in Path("errors").read_text():
            self.await_steps(launcher, logged() + 1)
        terminate(launcher.pid)
        self.assertEqual(launcher.wait(PATIENCE), 143, Path("errors").read_text())

    def test_ctrl_c_a_closed_terminal_and_warnings_save_too(self):
        """The signal also ends the reader of the output, as in `chorale train | tee`."""
        for words, number, code in (
            ("-n 3", signal.SIGINT, -signal.SIGINT),
            ("", signal.SIGINT, -signal.SIGINT),
            ("-n 3 --platform=ideal", signal.SIGINT, -signal.SIGINT),
            ("-n 3 --allreduce=gossip --tolerate=1", signal.SIGINT, -signal.SIGINT),
            ("-n 3 --allreduce=gossip", signal.SIGHUP, 129),
            ("-n 3", signal.SIGUSR1, 138),
            ("", signal.SIGUSR2, 140),
            ("-n 3 --platform=ideal", signal.SIGXCPU, 152),
            ("-n 3 --allreduce=gossip --tolerate=1", signal.SIGURG, 151),
        ):
            process = self.start(words, ["env", "--default-signal"], stdout=subprocess.PIPE)
            self.await_steps(process)
            process.send_signal(number)
            process.stdout.close()
            self.assertEqual(process.wait(PATIENCE), code, words)
            errors = Path("errors").read_text()
            line = re.search(rf"{number.name} stopped .* step (\d+) .* (--resume=\S+)", errors)
            self.assertIsNotNone(line, errors)
            self.expect_resumes(words, int(line[1]), line[2])

    def test_sigterm_after_repeated_warnings_is_no_second_signal(self):
        """A stopped worker delays the saving until all signals have arrived."""
        launcher = self.start("-n 2 --deadline=86400")
        self.await_steps(launcher)
        running, stopped = workers_of(launcher)
        os.kill(stopped, signal.SIGSTOP)
        for number in signal.SIGXCPU, signal.SIGXCPU, signal.SIGTERM:
            os.kill(launcher.pid, number)
            os.kill(running, number)
            time.sleep(1.1)  # Signals within a second count as one.
        os.kill(stopped, signal.SIGCONT)
        self.assertEqual(launcher.wait(PATIENCE), 128 + signal.SIGXCPU)
        self.assertEqual(len(list(Path().glob("results/*/checkpoint*"))), 1)

    def test_a_run_without_checkpoints_saves_its_model(self):
        simulated = "-n 3 --allreduce=ad-psgd --platform=ethernet-1g --profile=p100-fp32"
        for words in (
            simulated,
            "-n 3 --allreduce=ad-psgd --meetings=meetings.txt",
            "-n 3 --allreduce=gossip --checkpoint=never --save=final.safetensors",
            "-n 3 --allreduce=ad-psgd --checkpoint=never --save=final.safetensors",
        ):
            with self.subTest(words):
                # The signal can come at any step, and with batches of 2 the model never settles.
                process = self.start(f"{words} --batch=16")
                self.await_steps(process, 100)
                process.send_signal(signal.SIGUSR1)
                self.assertEqual(process.wait(PATIENCE), 138, Path("errors").read_text())
                (model,) = Path().glob("**/*.safetensors")
                self.assertEqual(model.name, "interrupted-model.safetensors")
                self.assertIn(model.name, Path("errors").read_text())
                self.assertEqual(self.result(f"eval --init={model} --data=set")["top1"], 1)
                if words == simulated:
                    shutil.copy(model.with_name("meetings.txt"), ".")
                self.forget()

    def test_chorale_run_passes_a_warning_to_other_programs(self):
        script = "trap 'touch warned-$RANK; exit' USR1; echo; while sleep 0.01; do :; done"
        with subprocess.Popen(
            [PROGRAM, "run", "-n", "2", "--", "sh", "-c", script], stdout=subprocess.PIPE
        ) as launcher:
            self.addCleanup(launcher.kill)
            for _ in range(2):
                launcher.stdout.readline()
            launcher.send_signal(signal.SIGUSR1)
            self.assertEqual(launcher.wait(PATIENCE), 0)
        self.assertEqual(len(list(Path().glob("warned-*"))), 2)

    def test_chorale_run_waits_for_workers_that_save(self):
        launcher = self.start("--allreduce=gossip", [PROGRAM, "run", "-n", "3", "--"])
        self.await_steps(launcher)
        terminate(launcher.pid)
        self.expect_resumes("-n 3 --allreduce=gossip", *self.saved(launcher))

    def test_no_handler_can_run_on_a_thread_that_computes(self):
        """oneDNN moves the stack pointer into the heap, which a handler's frame would corrupt."""
        faults = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT}
        for words, is_launcher in (
            ("--threads=2 --loaders=2", False),
            ("-n 3 --threads=2 --transport=shm", True),
            ("-n 3 --threads=2 --transport=tcp --allreduce=ad-psgd", True),
            ("-n 3 --threads=2 --platform=ethernet-1g", False),
        ):
            process = self.start(words)
            self.await_steps(process)
            pids = workers_of(process) if is_launcher else [process.pid]
            self.assertEqual(len(pids), 3 if is_launcher else 1)
            for pid in pids:
                caught = signals_in(Path(f"/proc/{pid}/status"), "SigCgt") - faults
                self.assertIn(signal.SIGTERM, caught)
                for number in caught | {signal.SIGINT, signal.SIGUSR1, signal.SIGCHLD}:
                    self.assertEqual(threads_that_accept(pid, number), ["signals"], words)
            terminate(process.pid)
            self.saved(process)
            self.forget()

    def test_never_saves_nothing(self):
        launcher = self.start("-n 2 --checkpoint=never")
        self.await_steps(launcher)
        terminate(launcher.pid)
        self.assertEqual(launcher.wait(PATIENCE), 143)
        self.assertEqual(list(Path().glob("results/*/checkpoint*")), [])

    def test_a_second_signal_ends_the_job_at_once(self):
        """A stopped worker keeps the others from saving."""
        for victim, code in (("launcher", 143), ("worker", 1)):
            launcher = self.start("-n 2 --deadline=86400")
            self.await_steps(launcher)
            workers = workers_of(launcher)
            os.kill(workers[1], signal.SIGSTOP)
            due = time.monotonic() + PATIENCE
            while launcher.poll() is None and time.monotonic() < due:
                if victim == "launcher" or workers[0] in workers_of(launcher):
                    terminate(launcher.pid if victim == "launcher" else workers[0])
                time.sleep(0.2)
            self.assertEqual(launcher.poll(), code)
            self.assertIn("SIGTERM", Path("errors").read_text())
            self.assertEqual(list(Path().glob("results/*/checkpoint*")), [])
            self.forget()
