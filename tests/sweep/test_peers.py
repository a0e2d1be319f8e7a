"""Sweeps that measure one real worker among emulated peers, and that use this host's GPU."""

import re

from tests.running import BUILD
from tests.sweep.sweep_case import SweepCase

FIVE = {"ring", "recursive-halving-doubling", "hierarchical", "double-buffered", "gossip"}
TOY = {"CHORALE_MODULES": str(BUILD / "toy")}


class Peers(SweepCase):
    def test_measured_points_join_the_curves_of_their_own_platform(self):
        (self.folder / "model.txt").write_text(
            "model mine parameters=250000\ndevice mine\nkind gpu\n"
            "step fixed=1ms per_image=0ms backward=0.5\n"
        )
        line = "sweep ring,gossip --modes=simulated,peers --profile=model.txt --gpus-per-node=1"
        self.chorale(f"{line} --platform=80Mbit/s -n 3,5 --cell-seconds=0")
        rows = {(row["mode"], row["allreduce"], row["workers"]): row for row in self.rows()}
        self.assertEqual(len(rows), 8)
        measured, simulated = rows["peers", "ring", "5"], rows["simulated", "ring", "5"]
        self.assertGreater(float(measured["step_ms"]), 0.99 * 2 * 4 / 5 * 1e3 * 1e6 / 10e6)
        self.assertAlmostEqual(
            float(measured["predicted_step_ms"]) / float(simulated["step_ms"]), 1, delta=0.01
        )
        said = self.chorale("plot results/default -o figure.svg --bare").stderr
        self.assertIn("Crosses are measured", said)

    def test_the_gpu_that_computes_also_gives_the_profile(self):
        line = "sweep ring --modes=simulated,peers --device=cuda --model=cnn --image-size=8"
        line += " --batch=2 --data=synthetic -n 6 --steps=2 --timing-skip=1 --cell-seconds=0"
        self.chorale(line, **TOY)
        (profile,) = self.out.glob("inputs/gpus/*/*.txt")
        rows = {row["mode"]: row for row in self.rows()}
        self.assertEqual([row["status"] for row in rows.values()], ["ok", "ok"])
        self.assertEqual((rows["peers"]["device"], rows["simulated"]["model"]), ("cuda", "cnn"))
        text, table = profile.read_text(), self.rows()
        self.chorale(line, **TOY)
        self.assertEqual((profile.read_text(), self.rows()), (text, table))

    def planned_peers(self, **variables):
        plan = self.chorale("sweep --dry-run", **variables).stdout
        commands = [line for line in plan.splitlines() if "--peers=" in line]
        pattern = r"--allreduce=([\w-]+).* -n (\d+)$"
        found = {re.search(pattern, line).groups() for line in commands}
        return commands, {(name, int(count)) for name, count in found if count != "1"}

    def test_the_default_sweep_measures_the_five_on_the_gpu_that_it_finds(self):
        commands, found = self.planned_peers(**TOY)
        self.assertEqual(found, {(name, 2**k) for name in FIVE for k in range(1, 8)})
        for command in commands:
            for option in "--device=cuda", "--model=resnet50", "--image-size=224":
                self.assertIn(option, command)

    def test_without_a_gpu_it_replays_128_workers(self):
        commands, found = self.planned_peers(CUDA_VISIBLE_DEVICES="")
        self.assertEqual(found, {(name, 128) for name in FIVE})
        for command in commands:
            self.assertIn("--device=replay:", command)
