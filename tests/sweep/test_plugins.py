"""Plug-ins in sweeps and studies, and folders that name plug-ins of their own."""

import json
import re
import shutil

from tests.plugin_files import FORGETFUL, RING, TELLTALE, TUTORIAL, PluginCase

SWEEP = "sweep --modes=simulated -n 6 --gpus-per-node=2 --platform=ethernet-10g"
TINY = "--model=cnn --image-size=8 --batch=2 --data=synthetic"
STUDY = "study -n 3 --steps=2 --seeds=1 --tune=none --no-controls --score=training_loss"


class Sweeps(PluginCase):
    def ranked(self, out):
        (network,) = json.loads((self.folder / out / "verdict.json").read_text())["networks"]
        return {each["name"] for each in network["counts"][-1]["algorithms"] if each["ranked"]}

    def test_each_kind_gets_a_row_and_keeps_its_source(self):
        self.copy("methods/local.c", "seldom.c")
        self.chorale(f"{SWEEP} --out=r ./mine.c,seldom.c:period=3", "--entry=ring --wire=./eight.c")
        mine, seldom, eight = map(self.name_of, ("mine.c", "seldom.c", "eight.c"))
        self.assertEqual(self.ranked("r"), {mine, f"{seldom}:period=3", f"ring --wire={eight}"})
        rows = {row["allreduce"]: row for row in self.rows("r")}
        self.assertEqual(rows[f"{seldom}:period=3"]["kind"], "method")
        self.assertGreater(float(rows["ring"]["wire_sum_error"]), 0)
        kept = self.folder / "r/plugins" / eight / "eight.c"
        self.assertEqual(kept.read_text(), TUTORIAL["eight.c"])

    def test_real_workers_load_it(self):
        line = f"sweep mine.c --wire=eight.c --modes=measured -n 3 --gpus-per-node=2 {TINY}"
        self.chorale(f"{line} --threads=1 --steps=2 --timing-skip=1 --cell-seconds=0 --out=r")
        (row,) = self.rows("r")
        self.assertEqual((row["status"], row["wire"]), ("ok", self.name_of("eight.c")))

    def test_an_edit_makes_new_rows_that_replace_the_old_ones_in_the_ranking(self):
        self.chorale(f"{SWEEP} --out=r mine.c,ring")
        first = self.name_of("mine.c")
        self.write("mine.c", RING)
        self.chorale(f"{SWEEP} --out=r mine.c,ring")
        second = self.name_of("mine.c")
        self.assertEqual([row["allreduce"] for row in self.rows("r")], [first, "ring", second])
        self.assertEqual(self.ranked("r"), {second, "ring"})
        self.chorale("plot r -o table.md --curves=mine --rename=mine=Ours")
        table = (self.folder / "table.md").read_text()
        self.assertEqual(re.findall(r"(?m)^\| *(Ours|ring|mine)", table), ["Ours"])
        flags = re.findall(r"--plugin=\S+", self.refusal("sweep --recompute=r --out=again"))
        self.assertEqual(len(flags), 2)
        self.chorale("sweep --recompute=r --out=again", *flags)
        self.chorale(f"{SWEEP} --out=r mine.c,r/plugins/{first}/mine.c")
        self.assertEqual(self.ranked("r"), {first, second, "ring"})

    def test_a_wrong_one_is_never_ranked(self):
        self.write("wrong.c", FORGETFUL)
        self.chorale(f"{SWEEP} --out=r wrong.c,ring", code=1)
        self.assertEqual(self.ranked("r"), {"ring"})

    def test_a_folder_runs_no_code_of_its_own(self):
        self.write("telltale.c", TELLTALE)
        self.chorale(f"{SWEEP} --out=theirs telltale.c,ring")
        name = self.name_of("telltale.c")
        (self.folder / "ran").unlink()
        (self.folder / "telltale.c").unlink()
        shutil.rmtree(self.folder / "cache/chorale/plugins")
        kept = f"theirs/plugins/{name}/telltale.c"

        self.chorale("plot theirs -o table.md")
        self.chorale(f"{SWEEP} --out=theirs ring,naive")
        self.assertIn(f"add --plugin={kept}", self.refusal("sweep --recompute=theirs --out=again"))
        commands = self.folder / "theirs/commands.json"
        original = commands.read_text()
        commands.write_text(original.replace(name, kept))
        self.chorale("sweep --recompute=theirs --out=again", code=2)
        self.assertFalse((self.folder / "ran").exists())
        self.assertFalse((self.folder / "cache/chorale/plugins").exists())

        commands.write_text(original)
        self.chorale(f"sweep --recompute=theirs --out=again --plugin={kept}")
        steps = [
            {row["key"]: row["step_ms"] for row in self.rows(out)} for out in ("theirs", "again")
        ]
        self.assertEqual(*steps)


class Studies(PluginCase):
    def test_a_copy_learns_the_same(self):
        self.copy("methods/local.c", "seldom.c")
        line = f"{STUDY} --allreduce=local:period=2,seldom.c:period=2,mine.c --out=s"
        self.chorale(line, "--entry=ring --wire=eight.c", "--", *TINY.split())
        scores = {row["method"]: row["value"] for row in self.rows("s")}
        seldom = self.name_of("seldom.c")
        self.assertEqual(scores[f"{seldom}:period=2"], scores["local:period=2"])
        self.assertEqual(len(scores), 4)
        self.assertTrue((self.folder / "s/plugins" / seldom / "seldom.c").exists())
        self.assertIn("seldom.c", (self.folder / "s/commands.txt").read_text())
