"""Reads, draws and continues the sweep folders that the releases wrote (tests/stored/*/sweep)."""

import csv
import json
import os
import re
import shutil
import socket
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from chorale._common import machine
from chorale.results import networks, released, runs, verdict
from chorale.sweep.grid import origin
from chorale.sweep.jobs.job import CellName, Job
from tests.running import ROOT, run_chorale, run_command

FAR = "recursive-halving-doubling:order=far"
GOSSIP = {"e98d41f": "gossip:graph=[one-peer-exponential:over=workers]", "81d4c50": "gossip"}
RELEASES = "e98d41f", "81d4c50", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"
METHODS_OF_0_8_0 = ROOT / "tests/stored/0.8.0/sweep-methods"
WORDS = (
    "--gpus=3 --model=cnn --image-size=8 --batch=2 --steps=2 --threads=1 --data=synthetic "
    "--cell-seconds=0 --profile=p100-fp32"
).split()


def stored(release, name="runs.csv"):
    return os.path.join(ROOT, "tests", "stored", release, "sweep", name)


def raw(path):
    with open(path, encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


class Released(unittest.TestCase):
    def copy(self, release):
        """Return a copy of the release's folder, as if this host had measured it."""
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        folder = shutil.copytree(
            os.path.dirname(stored(release)), os.path.join(scratch.name, "old")
        )
        model = re.sub(r"[^A-Za-z0-9.]+", "-", machine.processor()["model name"])
        processor = f"processor={model}*{machine.CORES}"
        text = re.sub(r"processor=[\w.-]+\*2", processor, origin.read(stored(release)).decode())
        with open(os.path.join(folder, "runs.csv"), "w", encoding="utf-8") as file:
            file.write(re.sub("laptop|example", socket.gethostname(), text))
        return folder

    def sweep(self, folder, *words):
        command = [
            origin.BUILT,
            "sweep",
            f"--results={os.path.dirname(folder)}",
            "--name=old",
            *WORDS,
            *words,
        ]
        done = run_command(command)
        return done.stderr

    def test_every_stored_value_is_read(self):
        for release, width in (("e98d41f", 40), ("81d4c50", 49)):
            names = {
                "recursive-halving-doubling": FAR,
                "gossip": GOSSIP[release],
                "strategy": "method",
            }
            old, new = raw(stored(release)), runs.load(stored(release))
            self.assertEqual((len(old), len(new), list(old[0])), (8, 8, runs.COLUMNS[:width]))
            for before, after in zip(old, new):
                spec, _, rest = before["key"].partition(" ")
                wanted = {
                    **{name: names.get(text, text) for name, text in before.items()},
                    "key": f"{names.get(spec, spec)} {rest}",
                }
                self.assertEqual({name: after[name] for name in before}, wanted)
                self.assertEqual(list(after), runs.COLUMNS)
                workers, rate = int(after["workers"]), float(after["images_per_s"])
                self.assertAlmostEqual(float(after["step_ms"]) * rate / (2000 * workers), 1, 4)
                self.assertAlmostEqual(
                    rate
                    / workers
                    / float(after["baseline_images_per_s"])
                    / float(after["efficiency"]),
                    1,
                    4,
                )
                self.assertGreaterEqual(float(after["efficiency_ci95"]), 0)
                self.assertEqual(
                    (after["scaling"], after["hosts"]),
                    ("weak", "laptop" if after["mode"] == "measured" else ""),
                )

    def test_each_folder_is_drawn(self):
        for release in RELEASES:
            with self.subTest(release):
                folder = self.copy(release)
                report = os.path.join(folder, "again.html")
                run_chorale(["plot", folder, "-o", report])
                for row in runs.load(stored(release)):
                    self.assertIn(row["allreduce"], Path(report).read_text(encoding="utf-8"))

    def test_a_folder_keeps_its_rows_and_gets_new_ones_under_todays_rules(self):
        words = "--modes=simulated", "--allreduce=ring gossip", "--model=resnet50"
        fresh = self.copy("0.8.0")
        os.remove(f"{fresh}/runs.csv")
        self.sweep(fresh, *words)
        columns = "key", "step_ms", "bucket_bytes", "defaults"
        todays = [[row[name] for name in columns] for row in runs.load(f"{fresh}/runs.csv")]
        for release in RELEASES[: RELEASES.index("0.8.0")]:
            with self.subTest(release):
                folder = self.copy(release)
                table = os.path.join(folder, "runs.csv")
                original, before = origin.read(table), runs.load(table)
                self.assertIn("--keep reuses none", self.sweep(folder, "--keep", *words))
                self.assertEqual(origin.read(os.path.join(folder, "runs-original-1.csv")), original)
                after = runs.load(table)
                self.assertEqual(after[: len(before)], before)
                added = [[row[name] for name in columns] for row in after[len(before) :]]
                self.assertEqual(added, todays)

    def test_keep_reuses_the_real_runs_of_0_8_0(self):
        """Its simulations lack the host overhead, and are repeated."""
        folder = self.copy("0.8.0")
        words = "--keep", "--modes=measured,simulated", "--allreduce=ring rhd gossip"
        self.assertIn("8 configurations, 4 done before", self.sweep(folder, *words))

    def test_a_table_of_0_3_0_is_read_whole(self):
        old, new = raw(stored("0.3.0")), runs.load(stored("0.3.0"))
        self.assertEqual(
            (len(old), list(old[0]), old[0]["table_version"]), (6, runs.COLUMNS[:61], "3")
        )
        self.assertEqual(
            [{name: row[name] for name in old[0]} for row in new],
            [{**row, "table_version": str(runs.VERSION)} for row in old],
        )
        self.assertEqual({row["defaults"] for row in new}, {"0.3.0"})

    def test_tables_of_layouts_4_and_5_are_read_whole(self):
        for release, count, width in ("0.4.0", 6, 68), ("0.5.0", 8, 68), ("0.6.0", 6, 69):
            old, new = raw(stored(release)), runs.load(stored(release))
            self.assertEqual((len(old), list(old[0])), (count, runs.COLUMNS[:width]))
            added = {"table_version": str(runs.VERSION), **dict.fromkeys(runs.COLUMNS[width:], "")}
            for row in old:
                resolved = row["allreduce"] if row["workers"] != "1" else ""
                row.update(added, resolved_method=resolved)
            self.assertEqual(new, old)

    def test_a_table_of_layout_6_is_read_whole(self):
        old, new = raw(stored("0.7.0")), runs.load(stored("0.7.0"))
        self.assertEqual([row.pop("table_version") for row in old], ["6"] * 8)
        self.assertEqual([{name: row[name] for name in old[0]} for row in new], old)

    def test_tables_of_layout_7_are_read_whole_and_keep_their_meaning(self):
        former = {
            "double-buffered": "predict=none",
            "gradient-tracking": "graph=one-peer-exponential",
        }
        renamed = set()
        for path in stored("0.8.0"), METHODS_OF_0_8_0 / "runs.csv":
            old, new = raw(path), runs.load(path)
            self.assertEqual({row.pop("table_version") for row in old}, {"7"})
            for row in old:
                if option := former.get(row["allreduce"]):
                    renamed.add(row["allreduce"])
                    row["allreduce"] += f":{option}"
                    row["key"] = row["key"].replace(" ", f":{option} ", 1)
            self.assertEqual([{name: row[name] for name in old[0]} for row in new], old)
        self.assertEqual(renamed, set(former))

    def test_a_table_of_layout_8_is_read_whole(self):
        old, new = raw(stored("0.9.0")), runs.load(stored("0.9.0"))
        self.assertEqual([row.pop("table_version") for row in old], ["8"] * 8)
        self.assertEqual([{name: row[name] for name in old[0]} for row in new], old)

    def test_the_verdict_of_0_9_0_follows_from_its_table(self):
        def steps(document):
            counts = [count for network in document["networks"] for count in network["counts"]]
            return [[(each["name"], each["step_ms"]) for each in c["algorithms"]] for c in counts]

        old = json.loads(origin.read(stored("0.9.0", "verdict.json")))
        self.assertEqual((old["format"], len(steps(old))), (1, 2))
        self.assertEqual(steps(verdict.document(networks.of_sweeps([stored("0.9.0")]))), steps(old))

    def test_the_listed_outputs_of_0_9_0_are_replaced_unless_they_were_edited(self):
        folder = Path(self.copy("0.9.0"))
        (folder / "ranking.txt").write_text("my notes")
        self.sweep(str(folder), "--modes=simulated", "--allreduce=naive", "--model=resnet50")
        self.assertEqual([path.name for path in folder.glob("*.1.*")], ["ranking.1.txt"])
        self.assertIn("naive", (folder / "verdict.json").read_text())

    def test_the_command_of_0_9_0_is_recomputed_with_its_model(self):
        done = run_chorale(["sweep", f"--recompute={ROOT}/tests/stored/0.9.0/sweep", "--dry-run"])
        self.assertIn("had the defaults of release 0.9.0", done.stderr)
        self.assertIn("cnn", done.stdout)

    def test_a_method_of_0_8_0_becomes_a_rival_of_todays(self):
        def resolved():
            rows = [row for row in runs.load(f"{out}/runs.csv") if row["workers"] == workers]
            methods = [(row["allreduce"], row["resolved_method"]) for row in rows]
            return sorted(
                (name, text.rpartition("=")[2]) for name, text in methods if "buffered" in name
            )

        with tempfile.TemporaryDirectory() as folder:
            out = shutil.copytree(METHODS_OF_0_8_0, f"{folder}/o")
            workers = raw(f"{out}/runs.csv")[-1]["workers"]
            words = ["sweep", "double-buffered", "--modes=simulated", "-n", workers, f"--out={out}"]
            run_chorale([*words, "--keep"])
            old = {(f"double-buffered:predict={rule}", rule) for rule in ("none", "local")}
            self.assertEqual(set(resolved()), {*old, ("double-buffered", "local")})

    def test_the_commands_and_inputs_of_0_8_0_are_recomputed_with_todays_defaults(self):
        with tempfile.TemporaryDirectory() as folder:
            done = run_chorale(["sweep", f"--recompute={METHODS_OF_0_8_0}", f"--out={folder}/o"])
            new = runs.load(os.path.join(folder, "o", "runs.csv"))
        self.assertIn("had the defaults of release 0.8.0", done.stderr)
        old = raw(METHODS_OF_0_8_0 / "runs.csv")
        for name in "allreduce", "workers", "platform":
            self.assertEqual([row[name] for row in new], [row[name] for row in old])
        self.assertEqual({row["defaults"] for row in new}, {runs.RELEASE})

    def test_the_rows_of_a_job_of_0_5_0_keep_their_meaning(self):
        job = Job.load(ROOT / "tests/stored/0.5.0")
        job.cells, job.keys = [CellName("replayed", "auto", 2)], ["auto replayed workers=2"]
        ((cell, row),) = job.planned_rows()
        self.assertEqual(cell.spec, "auto:release=0.5.0")
        self.assertEqual(row["key"], "auto:release=0.5.0 replayed workers=2")

    def test_a_job_of_another_release_does_not_run(self):
        job = shutil.copytree(ROOT / "tests/stored/0.8.0/sweep", f"{self.copy('0.8.0')}/jobs/old")
        shutil.copy(ROOT / "tests/stored/0.8.0/job.json", job)
        done = run_chorale(["sweep", "--launcher=slurm", f"--job={job}"], 1)
        self.assertIn("another release has submitted this job", done.stderr)
        self.assertEqual(origin.read(f"{job}/runs.csv"), origin.read(stored("0.8.0")))

    def test_rows_name_this_release(self):
        self.assertEqual(run_chorale(["--version"]).stdout, f"chorale {runs.RELEASE}\n")

    def test_old_rows_keep_their_schedule_and_their_auto(self):
        folder = self.copy("0.3.0")
        table = os.path.join(folder, "runs.csv")
        text = (
            origin.read(table)
            .decode()
            .replace("gossip", "double-buffered")
            .replace("recursive-halving-doubling", "auto")
        )
        with open(table, "w", encoding="utf-8") as file:
            file.write(text)
        found = {
            row["allreduce"]: row["schedule"] for row in runs.load(table) if row["workers"] == "3"
        }
        self.assertEqual(
            found, {"ring": "", "auto:release=0.3.0": "", "double-buffered:predict=none": "ring"}
        )

    def test_batch_jobs_are_collected(self):
        for release in "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0":
            with self.subTest(release):
                self.collect_job(release)

    def collect_job(self, release):
        folder = self.copy(release)
        path = os.path.join(ROOT, "tests", "stored", release, "job.json")
        os.makedirs(os.path.join(folder, "jobs", "old"))
        copy = shutil.copy(path, os.path.join(folder, "jobs", "old"))
        shutil.copy(os.devnull, os.path.join(folder, "jobs", "old", "log"))  # as after scancel
        # Its queue is always empty.
        slurm = os.path.join(ROOT, "tests", "stored", "inputs", "slurm")
        variables = {
            name: value for name, value in os.environ.items() if not name.startswith("SLURM_")
        }
        with mock.patch.dict(
            os.environ, {**variables, "PATH": f"{slurm}:{os.environ['PATH']}"}, clear=True
        ):
            self.sweep(folder, "--modes=measured", "--launcher=slurm", "--allreduce=ring")
        old, new = (json.loads(origin.read(each)) for each in (path, copy))
        self.assertEqual({name: new[name] for name in old}, {**old, "closed": True})

    def test_specs_are_upgraded_as_the_program_does(self):
        source = origin.read(os.path.join(ROOT, "algos", "spec_upgrade.c")).decode()
        table = re.findall(r'\{SPEC_OF_(\w+), "(.*?)", "(.*?)", "(.*?)"\}', source)
        layouts = {"E98D41F": 1, "81D4C50": 2, "0_3_0": 3, "0_5_0": 4}
        self.assertEqual(
            [(layouts[last], *rest) for last, *rest in table if last != "0_8_0"],
            list(released.FORMER_DEFAULTS),
        )
        open_in = {"diloco": "diloco:inner=newest,late=1"}
        of_0_8_0 = [rest for last, *rest in table if last == "0_8_0"]
        self.assertEqual(len(of_0_8_0), 5)
        for name, key, value in of_0_8_0:
            self.assertIn(f"{key}={value}", released.with_former_defaults(open_in.get(name, name)))
        for spec in "diloco", "diloco:inner=newest,update=delayed", "double-buffered:predict=local":
            self.assertEqual(released.with_former_defaults(spec), spec)
        self.assertEqual(
            released.upgrade("hierarchical:inter=recursive-halving-doubling", 2),
            f"hierarchical:inter=[{FAR}]",
        )
        specs = [name for _, name, _, _ in released.FORMER_DEFAULTS] + [
            "gossip:graph=ring",
            "hierarchical:inter=multi-ring",
        ]
        upgraded = [released.upgrade(spec, layout) for spec in specs for layout in (1, 2, 3, 4)]
        listed = run_chorale(["list", "--canonical=" + " ".join(upgraded)])
        self.assertEqual(set(listed.stdout.split()), set(upgraded))

    def test_stored_provenance_selects_all_rows(self):
        counts = {"e98d41f": 8, "81d4c50": 8, "0.3.0": 6, "0.4.0": 6, "0.5.0": 8, "0.6.0": 6}
        for release, count in counts.items():
            with open(stored(release, "provenance.json"), encoding="utf-8") as file:
                self.assertEqual(
                    len(runs.chosen(runs.load(stored(release)), json.load(file))), count
                )
