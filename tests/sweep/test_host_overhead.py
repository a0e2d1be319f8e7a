"""A sweep marks the cells that measure chorale's host, or that real workers could not run."""

import pathlib

from chorale._places import PROGRAM
from chorale.results.cells import Cell
from chorale.sweep.run import limits
from tests.sweep.sweep_case import ONE_RUN, TINY, SweepCase

FAKE = pathlib.Path(PROGRAM).parent / "fake"


class Simulated(SweepCase):
    def test_a_long_ring_pays_for_its_messages(self):
        model = "--platform=ideal --parameters=1M --pass=10ms --bucket=all --overlap=none"
        self.chorale(f"sweep ring --modes=simulated {model} --staging=segments --gpus=1001")
        (row,) = self.rows()
        sends = 2 * (1001 - 1)
        launches = 2 * sends + sends / 2  # Both ends copy a message, and half of them are added.
        wanted_ms = 2 * sends * 7e-3 + launches * 2e-3
        self.assertAlmostEqual(float(row["exposed_ms"]) / wanted_ms, 1, delta=0.03)
        self.assertEqual(row["segment"], str(2 << 20))

    def test_the_single_worker_pays_for_no_copies(self):
        model = "--platform=100Gbit/s --parameters=1.3B --pass=300ms"
        self.chorale(f"sweep ring --modes=simulated {model} --staging=vector --gpus=3")
        (row,) = self.rows()
        self.assertAlmostEqual(float(row["efficiency"]), 300 / float(row["step_ms"]), 4)

    def test_the_log_has_the_messages_of_the_last_simulation(self):
        self.chorale("sweep ring,swing-latency --modes=simulated --gpus=3 --wire=int8")
        refused = self.rows()[-1]
        self.assertEqual(refused["status"], "refused")
        self.assertIn(refused["reason"], (self.out / "cells/sim.log").read_text())

    def test_the_simulator_knows_what_the_trainer_rejects(self):
        said = self.chorale("sweep swing-latency,naive --modes=simulated --gpus=8").stdout
        self.assertEqual([row["trainable"] for row in self.rows()], ["no", "yes"])
        self.assertIn("Not ranked: swing-latency (cannot train)", said)
        for spec, code in ("swing-latency", 2), ("local:inner=swing-latency", 2), ("gossip", 0):
            self.chorale(f"train {spec} -n 8 {TINY} --steps=9 --eval=never --out=run", code)
            result = self.query(f"sim train {spec} -n 8 --platform=ideal --profile=a100-amp")
            self.assertEqual(result["trainable"], code == 0, spec)


class Real(SweepCase):
    def test_the_rule(self):
        for host_ms, comm_ms, exposed_ms, on_gpus, is_bound in (
            (60, 90, 50, True, True),
            (30, 40, 20, True, True),
            (30, 40, 20, False, False),
            (60, 90, 50, False, True),
            (20, 90, 50, True, False),  # The host waits for the network.
            (60, 70, 1, True, False),  # Computation hides the exchange.
            (None, 90, 50, True, False),
        ):
            fields = {"host_ms": host_ms, "comm_ms": comm_ms, "exposed_ms": exposed_ms}
            doubt = limits.host_doubt({**fields, "step_ms": 100}, on_gpus)
            self.assertEqual(bool(doubt), is_bound, fields)

    def ring_on_fake_gpus(self, call_us, options):
        """Sleeps set these times, and leave a wide margin for a busy machine."""
        if not (FAKE / "chorale-device-cuda.so").exists():
            print("skipped: the fake device needs the CUDA toolkit")
            self.skipTest("no fake device")
        self.chorale(
            f"sweep ring --modes=measured --device=cuda --gpus=3 {TINY} {ONE_RUN} {options}",
            CHORALE_MODULES=str(FAKE),
            CHORALE_FAKE=f"idle gpus=3 call-us={call_us}",
        )
        (row,) = self.rows()
        # A ring of three copies at least four messages out and in.
        self.assertGreater(float(row["host_ms"]), 8 * call_us / 1e3)
        return row

    def test_a_ring_that_the_host_bounds_is_marked(self):
        row = self.ring_on_fake_gpus(4000, "--transport=tcp --segment=32K")
        self.assertEqual((row["limited_by"], Cell(row).mark), ("host", "?"), row["doubt"])

    def test_a_ring_that_the_network_bounds_is_not(self):
        row = self.ring_on_fake_gpus(4000, "--transport=tcp --inject=bandwidth=2Mbit/s")
        self.assertEqual(row["limited_by"], "", row["doubt"])
        self.assertGreater(float(row["exposed_ms"]), 1000)
