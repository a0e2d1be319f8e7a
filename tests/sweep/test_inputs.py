"""A sweep reads its profiles and platforms as the program does."""

import shutil

from chorale.results import runs
from tests.running import ROOT, run_chorale
from tests.sweep.sweep_case import SweepCase

RING = "sweep ring --modes=simulated -n3"
PROFILE = """Model mynet parameters=25557032 image_size = 224 # 5 µs
device Tesla P100
step fixed=36ms per_image=4ms backward=0.667
"""


class Inputs(SweepCase):
    def test_a_profile_may_have_any_encoding_that_the_program_reads(self):
        for encoding in "utf-16", "utf-8-sig", "cp1252":
            (self.folder / "mine.txt").write_bytes(PROFILE.encode(encoding))
            self.chorale(f"{RING} --profile=mine.txt")
            row = self.rows()[-1]
            found = [row[name] for name in ("status", "model", "image_size", "compute_ms")]
            self.assertEqual(found, ["ok", "mynet", "224", "164"], encoding)

    def test_an_edited_link_of_a_profile_gives_new_rows(self):
        for rate in "2GB/s", "200GB/s":
            (self.folder / "mine.txt").write_text(f"{PROFILE}intra bandwidth={rate}\n", "utf-8")
            self.chorale(f"{RING} --profile=mine.txt --platform=ethernet-10g --gpus-per-node=3")
        slow, fast = (row for row in self.rows() if row["workers"] == "3")
        self.assertEqual((slow["intra_rate"], fast["intra_rate"]), ("2GB/s", "200GB/s"))
        self.assertGreater(float(slow["step_ms"]), float(fast["step_ms"]))

    def test_a_huge_file_stops_the_sweep_before_any_cell(self):
        with open(self.folder / "weights.bin", "wb") as file:
            file.truncate(20 << 20)
        for option in "profile", "platform":
            words = f"{RING} --{option}=weights.bin --out={option}".split()
            (line,) = run_chorale(words, 1, cwd=self.folder).stderr.splitlines()
            self.assertIn("weights.bin", line)
            self.assertEqual(runs.load(self.folder / option / "runs.csv"), [])

    def test_no_mode_times_another_model_than_the_named_one(self):
        for words in "--modes=simulated", "--modes=emulated,measured", "--platform=5Gbit/s":
            said = self.chorale(f"sweep ring --model=vgg16 {words}", 2).stderr
            self.assertRegex(said, "^sweep: --model=vgg16: .* would time resnet50.*--profile-out")
        plan = self.chorale("sweep ring --model=cnn --data=synthetic --dry-run")
        self.assertIn("only the mode measured runs", plan.stderr)
        self.assertNotRegex(plan.stdout, "sim train|replay")
        self.chorale(f"{RING} --model=ResNet-50 --profile=h100-amp")
        self.assertEqual(self.rows()[-1]["model"], "resnet50")

    def test_a_sweep_of_0_8_0_with_two_models_is_computed_again(self):
        plan = self.chorale(f"sweep --recompute={ROOT}/tests/stored/0.8.0/sweep --dry-run").stdout
        self.assertIn("--model=cnn", plan)
        self.assertIn("sim train", plan)

    def test_a_folder_with_a_comma_is_computed_again(self):
        for name in "ethernet-1g", "ethernet-25g":
            shutil.copy(ROOT / f"experiments/platforms/{name}.txt", self.folder / f"my-{name}.txt")
        self.chorale(f"{RING} --platform=my-ethernet-1g.txt,my-ethernet-25g.txt")
        first = [row["step_ms"] for row in self.rows()]
        self.out.rename(self.folder / "ring,n=3")
        self.chorale("sweep --recompute=ring,n=3")
        self.assertEqual([row["step_ms"] for row in self.rows()], first)
        self.assertEqual(len(first), 2)
