"""A sweep runs the nodes and the platforms that were asked for, and its headings say so."""

import collections
import random

from chorale.results import networks
from tests.sweep.sweep_case import ONE_RUN, TINY, SweepCase

PLATFORMS = ("ethernet-10g", "fdr-4gpu", "dgx-a100", "ethernet-1g")


class Layouts(SweepCase):
    def headings(self):
        return [each.heading for each in networks.of_sweeps([str(self.out / "runs.csv")])]

    def test_a_simulated_cell_equals_sim_train(self):
        draw = random.Random(7)
        for per_node in draw.sample(range(2, 9), 3):
            platforms = draw.sample(PLATFORMS, 2)
            counts = [2 * per_node, 2 * draw.randrange(4, 9) + 1]
            self.out = self.folder / str(per_node)
            said = self.chorale(
                f"sweep ring,hierarchical,gossip --modes=simulated --gpus={counts[0]},{counts[1]} "
                f"--platform={','.join(platforms)} --gpus-per-node={per_node} --out={per_node}"
            ).stdout
            self.assertEqual(len(self.rows()), 12)
            for row in self.rows():
                sizes = collections.Counter(rank // per_node for rank in range(int(row["workers"])))
                wanted = self.query(
                    f"sim train {row['allreduce']} --platform={row['platform']} "
                    f"--profile=p100-fp32 --nodes={'+'.join(map(str, sizes.values()))}"
                )
                for name in "step_ms", "efficiency":
                    self.assertAlmostEqual(float(row[name]) / wanted[name], 1, 4, row["key"])
            texts = [(self.out / name).read_text() for name in ("ranking.txt", "report.html")]
            for platform in platforms:
                self.assertIn(f"{platform}, {per_node} workers per node", said)
                for text in texts:
                    self.assertIn(f"simulated, {platform}, {per_node} workers per node", text)

    def test_stored_rows_keep_their_layout_and_get_their_own_table(self):
        sweep = "sweep --modes=simulated --gpus=8 --platform=ethernet-10g"
        self.chorale(f"{sweep} ring,hierarchical")
        before = self.rows()
        self.chorale(f"{sweep} hierarchical --gpus-per-node=4 --keep")
        self.assertEqual(self.rows()[:2], before)
        found = [(row["nodes"], round(100 * float(row["efficiency"]))) for row in self.rows()]
        self.assertEqual(found, [("8x1", 77), ("8x1", 77), ("2x4", 94)])
        layouts = "1 worker per node", "4 workers per node"
        self.assertEqual(self.headings(), [f"simulated, ethernet-10g, {each}" for each in layouts])

    def test_real_workers_get_the_layout(self):
        real = f"sweep hierarchical {ONE_RUN} --gpus=4 --gpus-per-node=3"
        self.chorale(f"{real} --modes=measured {TINY}")
        sleeping = "--modes=emulated,replayed --emulate=loopback --parameters=9000 --pass=1ms"
        self.chorale(f"{real} {sleeping}")
        found = {row["mode"]: row["nodes"] for row in self.rows()}
        self.assertEqual(found, dict.fromkeys(("measured", "emulated", "replayed"), "3+1"))
        layouts = [heading.split(", ")[-1] for heading in self.headings()]
        self.assertEqual(
            layouts, ["3 workers per node", *["3 workers per node (all on one host)"] * 2]
        )

    def test_both_default_networks_get_the_layout(self):
        plan = self.chorale("sweep --dry-run --modes=simulated --gpus=3 --gpus-per-node=2").stdout
        commands = [line for line in plan.splitlines() if " -n 3 " in line]
        self.assertEqual([" --nodes=2+1 " in line for line in commands], [True] * 20)

    def test_the_names_of_platform_files(self):
        text = self.chorale("parse network ethernet-1g").stdout
        (self.folder / "other").mkdir()
        for name in "a,b.txt", "a.txt", "other/a.txt":
            (self.folder / name).write_text(text)
        sweep = "sweep ring --dry-run --modes=simulated --gpus=3"
        self.assertIn("2 configurations to run", self.chorale(f"{sweep} --platform=a,b.txt").stdout)
        self.assertIn(
            "3 configurations to run", self.chorale(f"{sweep} --platform=a.txt,1Gbit/s").stdout
        )
        self.assertIn("same name", self.chorale(f"{sweep} --platform=a.txt,other/a.txt", 2).stderr)
