"""Resumes and plots the sweep folders that the releases wrote (tests/stored/*/sweep)."""

import csv
import json
import os
import re
import shlex
import shutil
import socket
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from chorale._common import machine
from chorale.results import released, runs
from chorale.sweep.grid import origin
from tests.running import ROOT, run_chorale, run_command

FAR = "recursive-halving-doubling:order=far"
GOSSIP = {"e98d41f": "gossip:graph=[one-peer-exponential:over=workers]", "81d4c50": "gossip"}
METHODS_OF_0_8_0 = ROOT / "tests/stored/0.8.0/sweep-methods"
WORDS = (
    "--gpus=3 --model=cnn --image-size=8 --batch=2 --steps=2 --threads=1 --data=synthetic "
    "--cell-seconds=0"
).split()
OLD_PROGRAM = """[[ $1 != --version ]] || exec echo chorale 0.5.0
[[ $* != *release=0.5.0* ]] || exit 2
echo "$*" >>"$COMMANDS"
exec {program} "$@"
"""
SRUN = """[[ $1 != --mpi=list ]] || exit 0
workers=${{2#--ntasks=}}
until [[ $1 == sh ]]; do shift; done
unset "${{!SLURM_@}}"
exec {program} run -n "$workers" -- "$@"
"""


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

    def test_folders_resume_and_plot(self):
        for release in GOSSIP:
            with self.subTest(release):
                folder = self.copy(release)
                original = origin.read(os.path.join(folder, "runs.csv"))
                said = self.sweep(
                    folder, "--keep", "--modes=measured,simulated", "--allreduce=ring rhd:order=far"
                )
                self.assertIn("6 cells, 6 done before", said)
                self.assertEqual(origin.read(os.path.join(folder, "runs-original-1.csv")), original)
                self.assertEqual(
                    raw(os.path.join(folder, "runs.csv")),
                    runs.load(os.path.join(folder, "runs-original-1.csv")),
                )
                self.assertIn(FAR.encode(), origin.read(os.path.join(folder, "report.html")))
                self.assertTrue(
                    origin.read(os.path.join(folder, "efficiency.png")).startswith(b"\x89PNG")
                )
                # An old row must not pass as the algorithm that has its name today.
                self.sweep(folder, "--keep", "--modes=simulated", "--allreduce=ring rhd gossip")
                said = Path(folder, "progress.log").read_text()
                ran = ["recursive-halving-doubling", *(["gossip"] if release == "e98d41f" else [])]
                self.assertEqual(re.findall(r" simulated (\S+) on 3", said), ran)

    def test_a_table_of_0_3_0_is_read_whole(self):
        old, new = raw(stored("0.3.0")), runs.load(stored("0.3.0"))
        self.assertEqual(
            (len(old), list(old[0]), old[0]["table_version"]), (6, runs.COLUMNS[:61], "3")
        )
        self.assertEqual(
            [{name: row[name] for name in old[0]} for row in new],
            [{**row, "table_version": "8"} for row in old],
        )
        self.assertEqual({row["defaults"] for row in new}, {"0.3.0"})

    def test_tables_of_layouts_4_and_5_are_read_whole(self):
        for release, count, width in ("0.4.0", 6, 68), ("0.5.0", 8, 68), ("0.6.0", 6, 69):
            old, new = raw(stored(release)), runs.load(stored(release))
            self.assertEqual((len(old), list(old[0])), (count, runs.COLUMNS[:width]))
            added = {"table_version": "8", **dict.fromkeys(runs.COLUMNS[width:], "")}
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

    def test_a_method_of_0_8_0_is_continued_or_becomes_a_rival_of_todays(self):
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
            self.assertEqual(set(resolved()), old)
            run_chorale(words)
            self.assertEqual(set(resolved()), {*old, ("double-buffered", "local")})

    def test_the_commands_and_inputs_of_0_8_0_recompute_its_times(self):
        columns = "allreduce", "workers", "step_ms", "exposed_ms", "bytes_sent_per_step"
        with tempfile.TemporaryDirectory() as folder:
            run_chorale(["sweep", f"--recompute={METHODS_OF_0_8_0}", f"--out={folder}/again"])
            new = runs.load(os.path.join(folder, "again", "runs.csv"))
        old = runs.load(METHODS_OF_0_8_0 / "runs.csv")
        self.assertEqual(len(old), 5)
        self.assertEqual(
            [[row[name] for name in columns] for row in new],
            [[row[name] for name in columns] for row in old],
        )

    def test_the_defaults_of_a_release_repeat_its_simulations(self):
        columns = "allreduce", "device", "step_ms", "exposed_ms", "bytes_sent_per_step"
        for release in "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0":
            folder = self.copy(release)
            table = os.path.join(folder, "runs.csv")
            old = [row for row in runs.load(table) if row["mode"] == "simulated"]
            os.remove(table)
            words = "--modes=simulated", "--allreduce=ring rhd gossip", f"--defaults={release}"
            self.sweep(folder, *words)
            self.assertEqual(
                [[row[name] for name in columns] for row in runs.load(table)],
                [[row[name] for name in columns] for row in old],
            )

    def test_the_auto_of_0_5_0_keeps_its_choices(self):
        folder = self.copy("0.5.0")
        table = Path(folder, "runs.csv")
        table.write_text(table.read_text().replace("recursive-halving-doubling", "auto"))
        words = "--keep", "--modes=simulated,measured", "--allreduce=auto"
        for _ in "migrated", "read again":
            said = self.sweep(folder, *words)
            self.assertRegex(said, "defaults of release 0.5.0(?s:.*)4 cells, 4 done before")
        # Only the baseline of the training on the CPU is the same with today's defaults.
        self.assertIn("4 cells, 1 done before", self.sweep(folder, *words, "--defaults=current"))
        specs = [row["allreduce"] for row in runs.load(table) if "auto" in row["allreduce"]]
        self.assertEqual(specs, ["auto:release=0.5.0"] * 2 + ["auto"] * 2)

    def test_int8_rounds_the_weights_with_the_defaults_of_0_5_0(self):
        folder = self.copy("0.5.0")
        words = "--keep", "--modes=measured", "--allreduce=gossip", "--wire=int8:decay=0.5"

        def trained():
            summaries = Path(folder).glob("cells/**/summary.json")
            return {json.loads(path.read_text())["wire"] for path in summaries} - {"f32"}

        self.sweep(folder, *words)
        self.assertEqual(trained(), {"int8:decay=0.5,weights=rounded"})
        self.assertIn("2 cells, 2 done before", self.sweep(folder, *words))
        self.assertIn("2 cells, 1 done before", self.sweep(folder, *words, "--defaults=current"))
        self.assertEqual(trained(), {"int8:decay=0.5,weights=rounded", "int8:decay=0.5"})
        table = runs.load(os.path.join(folder, "runs.csv"))
        stored_wires = [(row["defaults"], row["wire"]) for row in table if "int8" in row["wire"]]
        self.assertEqual(stored_wires, [("0.5.0", "int8:decay=0.5"), ("0.9.0", "int8:decay=0.5")])

    def test_a_waiting_job_of_0_5_0_keeps_its_meaning(self):
        """Its program is imitated: it refuses what 0.5.0 does not know, and notes its commands."""
        folder = Path(self.copy("0.5.0"))
        (folder / "runs.csv").unlink()
        job, site = folder / "jobs/old", folder / "site"
        job.mkdir(parents=True)
        site.mkdir()
        fields = json.loads(Path(ROOT, "tests/stored/0.5.0/job.json").read_text())
        fields["cells"] = [["replayed", "none", 1], ["replayed", "auto", 2]]
        (job / "job.json").write_text(json.dumps(fields))
        for name, script in {
            "chorale": OLD_PROGRAM.format(program=shlex.quote(origin.BUILT)),
            "srun": SRUN.format(program=shlex.quote(origin.BUILT)),
            "squeue": "[[ $* != *--jobs=* ]] || echo 1",
            "sbatch": "exit 1",
        }.items():
            (site / name).write_text(f"#!/bin/bash\n{script}\n")
            (site / name).chmod(0o755)
        outside = {name: text for name, text in os.environ.items() if "SLURM_" not in name}
        outside["PATH"] = f"{site}:{os.environ['PATH']}"
        words = ["--launcher=slurm", "--modes=replayed", "--allreduce=auto", "--gpus=2"]
        words += ["--gpus-per-node=2", f"--profile={ROOT}/experiments/profiles/p100-fp32.txt"]
        inside = {**outside, "SLURM_JOB_ID": "1", "CHORALE_PROGRAM": str(site / "chorale")}
        inside["COMMANDS"] = str(site / "commands")
        command = [sys.executable, "-Bm", "chorale.sweep", *WORDS, *words]
        run_command([*command, "--defaults=current", f"--job={job}"], env=inside)
        self.assertIn("train --allreduce=auto --batch", (site / "commands").read_text())

        with mock.patch.dict(os.environ, outside, clear=True):
            self.sweep(folder, *words, "--keep")  # This fails if it submits a job.
        _, row = runs.load(folder / "runs.csv")
        found = row["allreduce"], row["status"], row["defaults"]
        self.assertEqual(found, ("auto:release=0.5.0", "ok", "0.5.0"))
        self.assertIn(" device=replay:p100-fp32@947e2532 ", row["key"])  # as in the stored table
        self.assertEqual(json.loads((job / "job.json").read_text())["cells"], fields["cells"])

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
        words = ("--keep", "--modes=simulated", "--allreduce=double-buffered auto:release=0.3.0")
        self.assertRegex(
            self.sweep(folder, *words), "defaults of release 0.3.0(?s:.*)3 cells, 3 done before"
        )
        self.assertIn("3 cells, 2 done before", self.sweep(folder, *words, "--defaults=0.4.0"))
        self.assertIn("3 cells, 0 done before", self.sweep(folder, *words, "--defaults=current"))

    def test_half_finished_sweeps_resume(self):
        """Three of the sweeps were interrupted after 6 of 8 cells. The others are cut there."""
        for release, allreduce, cells, done in (
            # The gossip of e98d41f did not overlap, so that row needs --overlap=none.
            ("e98d41f", "ring rhd:order=far", 6, 5),
            ("81d4c50", "ring rhd:order=far gossip", 8, 6),
            ("0.3.0", "ring rhd gossip", 8, 6),
            ("0.4.0", "ring rhd gossip", 8, 6),
            ("0.5.0", "ring rhd gossip", 8, 6),
            ("0.6.0", "ring rhd gossip", 8, 6),
            ("0.7.0", "ring rhd gossip", 8, 6),
            ("0.8.0", "ring rhd gossip", 8, 6),
        ):
            with self.subTest(release):
                folder = self.copy(release)
                table = os.path.join(folder, "runs.csv")
                lines = origin.read(table).splitlines(keepends=True)
                with open(table, "wb") as file:
                    file.writelines(lines[:7])
                before = runs.load(table)
                said = self.sweep(
                    folder, "--keep", "--modes=measured,simulated", f"--allreduce={allreduce}"
                )
                self.assertIn(f"{cells} cells, {done} done before", said)
                after = runs.load(table)
                self.assertEqual([row for row in before if row not in after], [])
                self.assertEqual(
                    [row["status"] for row in after if row not in before], ["ok"] * (cells - done)
                )

    def test_batch_jobs_are_collected(self):
        for release in "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0":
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

    def test_other_settings_do_not_match(self):
        renamed = released.aliases(
            {
                "p100-fp32@new": origin.read(
                    os.path.join(ROOT, "experiments", "profiles", "p100-fp32-even.txt")
                )
            }
        )
        key = (
            "ring simulated workers=3 profile=p100-fp32@new platform=fdr-4gpu@c594857f seed=1 "
            "batch=2 bucket=auto overlap=auto segment=auto window=auto program=new"
        )
        row = runs.load(stored("e98d41f"))[5]
        self.assertTrue(released.same_cell(row, key, renamed))
        for old, new in (
            ("seed=1", "seed=2"),
            ("batch=2", "batch=3"),
            ("segment=auto", "segment=64"),
            ("@new", "@edited"),
            ("ring", "naive"),
            ("window=auto", "window=auto scaling=strong"),
        ):
            self.assertFalse(released.same_cell(row, key.replace(old, new), renamed), new)

    def test_specs_are_upgraded_as_the_program_does(self):
        source = origin.read(os.path.join(ROOT, "algos", "compat", "spec_upgrade.c")).decode()
        table = re.findall(r'\{SPEC_OF_(\w+), "(.*?)", "(.*?)", "(.*?)"\}', source)
        layouts = {"E98D41F": 1, "81D4C50": 2, "0_3_0": 3, "0_5_0": 4}
        self.assertEqual(
            [(layouts[last], *rest) for last, *rest in table if last != "0_8_0"],
            list(released.FORMER_DEFAULTS),
        )
        open_in = {"diloco": "diloco:inner=newest,late=1"}
        of_0_8_0 = [rest for last, *rest in table if last == "0_8_0"]
        self.assertEqual(len(of_0_8_0), 4)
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
