"""Trains methods with inner=mpi and inner=nccl on three workers, and compares them with ring."""

import json
import os
import shutil
from pathlib import Path
from unittest import mock

import numpy as np

from tests.cli.test_weights import load
from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import PROGRAM, run_command

BUILD = Path(PROGRAM).parent
TRAIN = (
    "train --model=lenet --image-size=16 --batch=2 --threads=1 --data=synthetic --eval=never "
    "--lr=0.01 --lr-schedule=constant --bucket=16K"
)


def weights_in(path):
    return np.concatenate([tensor.ravel() for tensor in load(path)[0].values()])


class Checks:
    """A subclass names its library, and gives the words before and after `chorale train`."""

    launcher = ""
    options = ""

    def setUp(self):
        super().setUp()
        has_launcher = not self.launcher or shutil.which(self.launcher.split()[0])
        if not has_launcher or not (BUILD / self.module).exists():
            self.skipTest(f"needs {self.name}")

    def command(self, words):
        return [*self.launcher.split(), PROGRAM, *f"{TRAIN} {self.options} {words}".split()]

    def train(self, words):
        return json.loads(run_command(self.command(f"{words} --json")).stdout)

    def compare_with_ring(self, words):
        """`words` has a {} for the allreduce."""
        ring = f"{TRAIN} {self.options} -n 3 {words.format('ring')}"
        self.result(f"{ring} --steps=4 --save=ring.safetensors")
        summary = self.train(f"{words.format(self.library)} --steps=4 --save=own.safetensors")
        np.testing.assert_allclose(
            weights_in("own.safetensors"), weights_in("ring.safetensors"), rtol=1e-5, atol=1e-6
        )
        self.assertEqual(summary["parameter_hash"], summary["parameter_hash"][:1] * 3)
        self.assertIn(self.name, summary["decided"])
        self.assertEqual(summary["overlap"], "bucket")
        for unobserved in "bytes_sent_per_step", "wire_infinite", "wire_flushed", "wire_error":
            self.assertIsNone(summary[unobserved])
        return summary

    def compare_and_resume(self, words):
        unbroken = self.compare_with_ring(words)
        own = words.format(self.library)
        self.train(f"{own} --steps=3 --out=run")
        resumed = self.train(f"{own} --steps=4 --resume=run")
        self.assertEqual(resumed["parameter_hash"], unbroken["parameter_hash"])

    def test_double_buffering(self):
        self.compare_and_resume("--method=double-buffered:inner={}")

    def test_diloco(self):
        self.compare_and_resume("--method=diloco:period=2,inner={}")

    def test_prediction(self):
        self.compare_with_ring("--method=double-buffered:predict=local,inner={}")

    def test_two_exchanges_in_a_step(self):
        self.compare_with_ring("--method=local:period=1,late=1,momentum=mean,inner={}")

    def test_overlap_with_the_forward_pass(self):
        words = f"--method=local:period=1,momentum=mean,inner={self.library} --steps=3"
        usual, forward = self.train(words), self.train(f"{words} --overlap=forward")
        self.assertEqual(forward["parameter_hash"], usual["parameter_hash"])

    def test_the_library_alone_overlaps_on_request(self):
        self.compare_with_ring("--method={} --overlap=bucket")


class OpenMpi(Checks, InFolder):
    library = "mpi"
    name = "Open MPI"
    module = "chorale-external-openmpi.so"
    launcher = "mpiexec.openmpi --allow-run-as-root --oversubscribe -n 3"

    def on_a_limited_link(self, method):
        """All workers share the loopback device of a new network namespace."""
        limit = "PATH=$PATH:/usr/sbin && ip link set lo mtu 9000 up && "
        limit += 'tc qdisc add dev lo root tbf rate 100mbit burst 32k latency 1s && exec "$@"'
        limited = ["unshare", "--net", "sh", "-c", limit, "sh"]
        if run_command([*limited, "true"], code=None).returncode != 0:
            self.skipTest("needs root, tc and network namespaces")
        over_tcp = "--mca pml ob1 --mca btl tcp,self --mca btl_tcp_if_include lo"
        words = f"train --method={method} --device=replay:profile.txt --transport=tcp --steps=8"
        launcher = [*limited, *self.launcher.split(), *over_tcp.split()]
        done = run_command([*launcher, PROGRAM, *words.split(), "--overlap=none", "--json"])
        summary = json.loads(done.stdout)
        print(f"{method}: {summary['step_ms']:.0f} ms per step")
        return summary

    def test_double_buffering_hides_the_allreduce_on_a_limited_link(self):
        """An allreduce takes at least 256 ms, so it outlasts the passes under any load."""
        Path("profile.txt").write_text(
            "model mine parameters=200000\ndevice mine\n"
            "step fixed=200ms per_image=0ms backward=0.5\n"
        )
        for inner in "ring", "mpi":
            with self.subTest(inner):
                plain = self.on_a_limited_link(inner)
                buffered = self.on_a_limited_link(f"double-buffered:inner={inner}")
                self.assertLess(plain["comm_ms"] - plain["exposed_ms"], 100)
                self.assertGreater(buffered["comm_ms"] - buffered["exposed_ms"], 100)


class Mpich(Checks, InFolder):
    library = "mpi"
    name = "MPICH"
    module = "chorale-external-mpich.so"
    launcher = "mpiexec.mpich -n 3"

    def test_a_stuck_worker_ends_the_run_at_the_deadline(self):
        """Each worker reads its own profile, and the pass of rank 1 takes an hour."""
        words = "train --method=synchronous:inner=mpi --deadline=10"
        programs = []
        for folder, seconds in ("fast", 0.001), ("stuck", 3600):
            Path(folder).mkdir()
            Path(folder, f"{folder}.txt").write_text(
                "model mine parameters=1000\ndevice mine\n"
                f"step fixed={seconds}s per_image=0ms backward=0.5\n"
            )
            train = [*words.split(), f"--device=replay:{folder}.txt"]
            programs.append(["-n", "1", "-wdir", Path(folder).resolve(), PROGRAM, *train])
        done = run_command(["mpiexec.mpich", *programs[0], ":", *programs[1]], code=None)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn("MPI_Allreduce not done within 10 s", done.stderr)


class Nccl(Checks, InFolder):
    library = "nccl"
    name = "NCCL"
    module = "fake/chorale-external-nccl.so"
    options = "-n 3 --model=cnn --bucket=128K --device=cuda --precision=f32 --deterministic"

    def setUp(self):
        super().setUp()
        fake = {"CHORALE_MODULES": str(BUILD / "fake"), "CHORALE_FAKE": "gpus=3 seed=2"}
        patch = mock.patch.dict(os.environ, fake)
        patch.start()
        self.addCleanup(patch.stop)

    def test_statistics_are_averaged_while_the_library_works(self):
        words = "--bn=averaged --data=set"
        for part in "train", "t10k":
            write_idx("set", part, images_of([0, 1, 2] * 4), [0, 1, 2] * 4)
        self.compare_with_ring(f"--method=double-buffered:inner={{}} {words}")

    def trained(self, words):
        name = f"{len(os.listdir())}.safetensors"
        summary = self.train(f"{words} --save={name}")
        self.assertEqual(summary["parameter_hash"], summary["parameter_hash"][:1] * 3)
        return weights_in(name).astype(np.float64)

    def test_16_bits_change_the_update_by_their_precision(self):
        """The update of one step is linear in the gradients, which are rounded four times."""
        start = self.trained("--method=nccl --steps=1 --lr=0 --weight-decay=0")
        for method in "nccl", "db:inner=nccl,predict=none", "local:period=1,inner=nccl":
            words = f"--method={method} --steps=1 --lr=1 --lr-batch=0 --weight-decay=0"
            exact = self.trained(words)
            for wire, precision in ("f16", 2**-11), ("bf16", 2**-8):
                with self.subTest(method=method, wire=wire):
                    error = np.linalg.norm(self.trained(f"{words} --wire={wire}") - exact)
                    share = error / np.linalg.norm(exact - start)
                    self.assertTrue(precision / 8 < share < 4 * precision, share)

    def test_16_bit_gradients_are_added_before_they_are_divided(self):
        """Otherwise small ones become zero. A bias begins at 0, so its update is exact."""
        words = "--method=nccl --steps=1 --lr-batch=0 --weight-decay=0 --momentum=0 --wire=f16"
        is_bias = self.trained(f"{words} --lr=0") == 0
        sums = 3 * self.trained(f"{words} --lr=1")[is_bias]
        self.assertGreater(np.count_nonzero(sums), 10)
        np.testing.assert_allclose(sums.astype(np.float16), sums, rtol=1e-6)

    def test_16_bits_give_equal_weights_with_any_overlap_and_after_resuming(self):
        words = "--method=nccl --wire=f16"
        usual = self.trained(f"{words} --steps=4")
        np.testing.assert_array_equal(self.trained(f"{words} --steps=4 --overlap=forward"), usual)
        self.train(f"{words} --steps=3 --out=run")
        np.testing.assert_array_equal(self.trained(f"{words} --steps=4 --resume=run"), usual)

    def test_the_start_may_outlast_the_default_deadline(self):
        with mock.patch.dict(os.environ, CHORALE_FAKE="gpus=3 nccl-slow=40", CHORALE_DEADLINE="30"):
            done = run_command(self.command("--method=nccl --steps=1"))
        self.assertLessEqual(done.stderr.count("NCCL is still starting"), 1)

    def test_what_a_library_cannot_do_is_rejected(self):
        for words, cause in (
            ("db:inner=nccl --wire=int8", "f16"),
            ("db:inner=nccl --tolerate=1", "cannot drop a worker"),
            ("db:inner=nccl --inject=delay=1us", "omit --inject"),
            ("db:inner=[nccl:algo=ring]", "use inner=nccl, and set NCCL_ALGO=ring"),
            ("db:inner=mpi", "only with host memory"),
            ("sparta:inner=nccl", "more than the plain allreduce"),
            ("gossip:period=2,inner=nccl", "except for gossip"),
        ):
            with self.subTest(words):
                self.refused(f"{TRAIN} {self.options} --steps=1 --method={words}", cause)
        on_cpu = f"{TRAIN} -n 3 --steps=1 --method=db:inner=nccl"
        self.refused(on_cpu, "use --device=cuda")
        self.refused(f"{on_cpu} --platform=ideal", "cannot be simulated")
