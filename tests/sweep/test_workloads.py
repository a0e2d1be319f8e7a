"""Lists of batches, profiles and latencies."""

import csv

from tests.sweep.sweep_case import SweepCase

SWEEP = "sweep ring,rhd --modes=simulated -n 8 --platform=ethernet-10g --overlap=none"


class Workloads(SweepCase):
    def steps(self):
        return {row["key"]: row["step_ms"] for row in self.rows()}

    def test_a_list_gives_the_rows_of_its_single_sweeps_and_one_table(self):
        done = self.chorale(f"{SWEEP} --batch=16..32:x2 --profile=v100-fp32,a100-amp")
        self.assertEqual(done.stdout.count("Simulated: "), 4)
        self.assertEqual(len(self.verdicts()), 4)
        together = self.steps()

        self.chorale("plot results/default -o table.md")
        table = (self.folder / "table.md").read_text()
        self.assertEqual(table.count("| --- |"), 1)
        self.chorale("plot results/default -o table.csv")
        with open(self.folder / "table.csv", encoding="utf-8", newline="") as file:
            self.assertEqual(len(list(csv.DictReader(file))), 8)

        self.out = self.folder / "single"
        for batch in 16, 32:
            for profile in "v100-fp32", "a100-amp":
                self.assertIn(f"batch {batch} per worker, {profile}", table)
                self.chorale(f"{SWEEP} --batch={batch} --profile={profile} --out=single")
        self.assertEqual(self.steps(), together)

    def test_a_latency_is_that_of_an_edited_platform(self):
        self.chorale(f"{SWEEP} --latency=25us,20ms")
        platform = self.chorale("parse network ethernet-10g").stdout
        (self.folder / "far.txt").write_text(platform.replace("latency=25us", "latency=20ms"))
        expected = [
            self.query(
                f"sim train {name} -n 8 --profile=p100-fp32 --overlap=none --platform={file}"
            )
            for file in ("ethernet-10g", "./far.txt")
            for name in ("ring", "rhd")
        ]
        for row, result in zip(self.rows(), expected):
            self.assertAlmostEqual(float(row["step_ms"]), result["step_ms"], places=2)
        self.assertEqual(len(self.rows()), 4)
        self.assertEqual(self.verdicts()[1]["exact"]["winner"], "recursive-halving-doubling")

    def test_recompute_repeats_every_workload_with_the_original_platform(self):
        (self.folder / "own.txt").write_text(self.chorale("parse network ethernet-10g").stdout)
        self.chorale("sweep ring --modes=simulated -n 4 --platform=./own.txt --latency=1ms,2ms")
        first = self.steps()
        self.chorale("sweep --recompute=results/default --out=again")
        self.out = self.folder / "again"
        self.assertEqual(self.steps(), first)

    def test_an_ambiguous_or_wrong_item_stops_all_workloads(self):
        for option, cause in (
            ("--batch=1,024", "write 1024"),
            ("--latency=0,5ms", "with a point"),
            ("--profile=v100-fp32,absent", "absent"),
            ("--batch=1..300", "limit is 256"),
        ):
            with self.subTest(option):
                (line,) = self.chorale(f"{SWEEP} {option}", code=2).stderr.splitlines()
                self.assertIn(cause, line)
                self.assertFalse(self.out.exists())
