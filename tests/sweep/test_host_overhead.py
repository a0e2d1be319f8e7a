"""A sweep marks the cells that measure chorale's host, or that real workers could not run."""

import pathlib
from unittest import mock

from chorale._common.errors import Failure
from chorale._places import PROGRAM
from chorale.results.cells import Cell
from chorale.sweep.run import host_overhead
from tests.sweep.sweep_case import ONE_RUN, TINY, SweepCase

FAKE = pathlib.Path(PROGRAM).parent / "fake"


class Simulated(SweepCase):
    def test_only_the_long_ring_loses_to_the_host(self):
        said = self.chorale(
            "sweep ring,rhd --modes=simulated --platform=dgx-a100 --profile=a100-amp --gpus=8,64"
        ).stdout
        noted = [cell for cell in map(Cell, self.rows()) if cell.signs]
        self.assertEqual(
            [(each.spec, each.workers, each.signs) for each in noted], [("ring", 64, "^")]
        )
        self.assertIn("ring on 64 would reach", " ".join(said.split()))

    def test_a_very_large_ring_gets_the_time_of_its_messages(self):
        self.chorale(
            "sweep ring --modes=simulated --platform=ideal --parameters=1M --pass=10ms "
            "--bucket=all --gpus=1001"
        )
        (row,) = self.rows()
        sends = 2 * (1001 - 1)
        self.assertAlmostEqual(float(row["efficiency_with_host"]), 10e-3 / (2 * sends * 7e-6), 4)

    def test_a_failed_estimate_keeps_its_cause(self):
        ideal = {"on_gpu": True, "workers": 3, "messages_per_step": 4}
        settings = mock.MagicMock()
        settings.forms.query.side_effect = [ideal, Failure("out of memory")]
        self.assertEqual(host_overhead.estimate(settings, []).failure, "out of memory")

    def test_the_log_has_the_messages_of_the_last_simulation(self):
        self.chorale("sweep ring,swing-latency --modes=simulated --gpus=3 --wire=int8")
        refused = self.rows()[-1]
        self.assertEqual(refused["status"], "refused")
        self.assertIn(refused["reason"], (self.out / "cells/sim.log").read_text())

    def test_the_simulator_knows_what_the_trainer_rejects(self):
        said = self.chorale("sweep swing-latency,naive --modes=simulated --gpus=8").stdout
        self.assertEqual([row["trainable"] for row in self.rows()], ["no", "yes"])
        self.assertIn("Exact: naive", said)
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
            doubt = host_overhead.doubt({**fields, "step_ms": 100}, on_gpus)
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
        self.assertEqual((row["limited_by"], Cell(row).mark), ("host", "@"), row["doubt"])

    def test_a_ring_that_the_network_bounds_is_not(self):
        row = self.ring_on_fake_gpus(4000, "--transport=tcp --inject=bandwidth=2Mbit/s")
        self.assertEqual(row["limited_by"], "", row["doubt"])
        self.assertGreater(float(row["exposed_ms"]), 1000)
