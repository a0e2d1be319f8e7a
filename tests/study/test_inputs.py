"""Tests that `chorale study` repeats a run if, and only if, one of its inputs has changed."""

import gzip
import json
import os
import random
import shutil
import types
from unittest import mock

from chorale._common.errors import Failure
from chorale.lab.options import names_table
from chorale.plots import canvas
from chorale.study.subjects import Store
from tests.study.study_tools import WithStudies, write_images

PLATFORM = """platform mine
node workers=1
link intra latency=1us bandwidth=1GB/s
link inter latency=1us bandwidth={}
reduce cost=0ns/B
"""
PROFILE = "model m parameters=25000000\ndevice d\nstep fixed={}ms per_image=0ms backward=0.5\n"


class Inputs(WithStudies):
    USUAL = ["-n2", "--allreduce=ring", "--seeds=1", "--tune=none", "--no-controls"]
    BUNDLED = ["--platform=ethernet-1g", "--profile=p100-fp32", "--steps=3"]

    def row(self, *words, after=()):
        (row,) = self.study_json(*words, after=after)["rows"]
        return row

    def test_gzipped_data_train_alike_and_leave_no_copy(self):
        packed, temporary = self.folder / "packed", self.folder / "temporary"
        packed.mkdir()
        temporary.mkdir()
        for file in (self.folder / "data").iterdir():
            (packed / f"{file.name}.gz").write_bytes(gzip.compress(file.read_bytes()))
        with mock.patch.dict(os.environ, TMPDIR=str(temporary)):
            for data in "data", "packed":
                self.study_json(
                    *self.BUNDLED, "--seeds=2", f"--out=of-{data}", after=[f"--data={data}"]
                )
        plain, gzipped = (
            [self.summary(row, out)["parameter_hash"] for row in self.rows(out)]
            for out in ("of-data", "of-packed")
        )
        self.assertEqual((len(gzipped), gzipped), (2, plain))
        self.assertEqual(list(temporary.glob("chorale-*")), [])
        for inputs in self.folder.glob("of-packed/runs/*/inputs.json"):
            self.assertIn("train-images-idx3-ubyte.gz", inputs.read_text())

    def test_a_platform_and_a_profile_in_the_home_folder(self):
        def steps(rate, pass_ms):
            (self.folder / "net.txt").write_text(PLATFORM.format(rate))
            (self.folder / "gpu.txt").write_text(PROFILE.format(pass_ms))
            words = "--platform=~/net.txt", "--profile=~/gpu.txt", "--budget=10s", "--out=home"
            return self.row(*words, after=["--overlap=none"])["steps"]

        # Each worker sends 100 MB.
        self.assertAlmostEqual(steps("250MB/s", 100), 20, delta=1)
        self.assertAlmostEqual(steps("1GB/s", 100), 50, delta=1)
        self.assertAlmostEqual(steps("1GB/s", 300), 25, delta=1)
        before = self.finished("home")
        self.assertAlmostEqual(steps("250MB/s", 100), 20, delta=1)
        self.assertEqual((len(before), self.finished("home")), (3, before))

    def test_the_table_of_a_platform_however_that_is_saved(self):
        text = "table pairs.csv\n" + PLATFORM.format("10GB/s")
        for name, data in {
            "utf-16": text.encode("utf-16"),
            "bom": text.encode("utf-8-sig"),
            "cr": text.replace("\n", "\r").encode(),
        }.items():
            platform = self.folder / f"{name}.txt"
            platform.write_bytes(data)
            seconds = []
            for rate in 100, 900:
                (self.folder / "pairs.csv").write_text(f"from,to,rtt_ms,mbit_s\na,b,1,{rate}\n")
                words = f"--platform={platform.name}", *self.BUNDLED[1:], f"--out={name}"
                seconds.append(self.row(*words)["simulated_s"])
            self.assertAlmostEqual(seconds[0] / seconds[1], 9, delta=1, msg=name)
            self.assertTrue(names_table(str(platform)), "the sweep would copy it without its table")
        platform.write_text(PLATFORM.format("1GB/s"))
        self.assertFalse(names_table(str(platform)))

    def test_a_data_file_and_a_recipe(self):
        data = self.folder / "other-data"
        shutil.copytree(self.folder / "data", data)
        (self.folder / "recipe.txt").write_text("weight-decay = 0.01\n")

        def runs():
            self.row(
                *self.BUNDLED, "--out=edited", after=["--data=other-data", "--recipe=recipe.txt"]
            )
            return len(self.finished("edited"))

        self.assertEqual(runs(), 1)
        os.utime(data / "train-images-idx3-ubyte")
        self.assertEqual(runs(), 1, "the contents count")
        write_images(data, "train", 800, random.Random(1))
        self.assertEqual(runs(), 2)
        (self.folder / "recipe.txt").write_text("weight-decay = 0.02\n")
        self.assertEqual(runs(), 3)

    def test_a_moved_study_keeps_its_runs_and_its_measured_profile(self):
        words = "--platform=ethernet-1g", "--steps=3"
        first = self.row(*words, "--out=here")
        (self.folder / "here").rename(self.folder / "there")
        before = self.finished("there")
        self.assertEqual(self.row(*words, "--out=there"), first)
        self.assertEqual(self.finished("there"), before)

    def test_an_edit_during_the_study_stops_it(self):
        def cached(key, compute, _shelf):
            folder = self.folder / f"cached-{key[0][-1]}"
            folder.mkdir()
            return compute(folder), folder

        store = Store(types.SimpleNamespace(out=self.folder / "none", cached=cached))
        edited = self.folder / "edited.txt"
        edited.write_text("one")
        store.remember(["a"], lambda _folder: (1, {str(edited)}), "runs")
        edited.write_text("another")
        with self.assertRaisesRegex(Failure, "edited.txt has changed during the study"):
            store.remember(["b"], lambda _folder: (2, {str(edited)}), "runs")

    def test_an_image_that_is_overwritten_in_place(self):
        def write(path, grey):
            path.parent.mkdir(parents=True, exist_ok=True)
            canvas.import_pyplot().imsave(path, [[[grey] * 3] * 16] * 16)

        for number, part in enumerate(["train"] * 16 + ["val"] * 4):
            write(self.folder / f"images/{part}/{number % 2}/{number}.png", number / 20)
        words = *self.BUNDLED, "--out=redrawn"
        for _ in range(2):
            self.row(*words, after=["--data=images"])
        self.assertEqual(len(self.finished("redrawn")), 1)
        write(self.folder / "images/train/1/7.png", 1.0)
        self.row(*words, after=["--data=images"])
        self.assertEqual(len(self.finished("redrawn")), 2)

    def test_the_files_of_a_newer_version_stay_as_they_are(self):
        self.row(*self.BUNDLED, "--out=newer")
        out = self.folder / "newer"

        def contents():
            return {path: path.read_bytes() for path in out.rglob("*") if path.is_file()}

        newer_files = {
            "study.json": json.dumps({"version": 5}).encode(),
            "version.json": json.dumps({"version": 5}).encode(),
            "runs.csv": "method;seed;value;table_version\r\nring;1;0,5;5\r\n".encode("utf-16"),
            "curves.csv": b"method,seed,value,table_version\nring,1,0.5,4\n",
        }
        for name, data in newer_files.items():
            ours = (out / name).read_bytes()
            (out / name).write_bytes(data)
            before = contents()
            done = self.study(*self.BUNDLED, "--seeds=2", "--out=newer")
            self.assertEqual(done.returncode, 2, name)
            self.assertRegex(done.stderr, f"^chorale study: .*{name}: a newer chorale .*\n$")
            self.assertEqual(contents(), before)
            (out / name).write_bytes(ours)


class Markup(WithStudies):
    def test_the_text_of_a_profile_and_a_file_name_are_no_markup(self):
        (self.folder / "profile.txt").write_text(
            "model m parameters=1000000\ndevice <b>my GPU</b> at $2 or $3\n"
            "step fixed=1ms per_image=1ms backward=0.6\n"
        )
        (self.folder / "*net*.csv").write_text("from,to,rtt_ms,mbit_s\na,b,1,900\n")
        words = "--method=ring -n2 --steps=3 --seeds=1 --tune=none --no-controls --out=study"
        done = self.study(*words.split(), "--profile=profile.txt", "--platform=*net*.csv")
        self.assertEqual(done.returncode, 0, done.stderr)
        table = (self.folder / "study/table.md").read_text()
        self.assertIn(r"\<b\>my GPU\</b\> at \$2 or \$3", table)
        self.assertIn(r"\*net\*", table)
        self.assertIn("<b>my GPU</b>", self.rows("study")[0]["subject"])
