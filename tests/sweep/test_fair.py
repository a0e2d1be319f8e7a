"""Checks that the sweep compares methods on equal terms. No check depends on a measured time."""

import csv
import json
import os
import re
import shlex
import shutil
import signal
import struct
import tempfile
import types
import unittest
from unittest import mock

from chorale._common import emulated
from chorale._places import EXPERIMENTS, PROGRAM
from chorale.results.cells import has_copied_times, name_of
from chorale.sweep.command_line import model_size
from chorale.sweep.command_line.defaults import Steps
from chorale.sweep.command_line.modes import BY_NAME, MEASURED
from chorale.sweep.grid import commands, run_length
from chorale.sweep.grid.cells import Cell
from chorale.sweep.grid.describe import key_of
from chorale.sweep.run import limits, turns
from tests.plots.support import ranking_of
from tests.running import run_chorale
from tests.sweep.sweep_case import settings_of

TINY = (
    "--modes=measured",
    "--model=lenet",
    "--image-size=16",
    "--batch=2",
    "--steps=2",
    "--cell-seconds=0",
    "--gpus=2",
)


def query(*words):
    return json.loads(run_chorale([*words, "--json"]).stdout)


class Sweeps(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = folder.name

    def sweep(self, *words, code=0):
        return run_chorale(["sweep", *words], code=code, cwd=self.folder)

    def rows(self):
        with open(
            os.path.join(self.folder, "results", "default", "runs.csv"),
            encoding="utf-8",
            newline="",
        ) as file:
            return list(csv.DictReader(file))

    def commands(self, *words):
        """Return the options of each command of a dry run, with the worker count as `n`."""
        found = []
        for text in self.sweep("--dry-run", "--emulate=loopback", *words).stdout.splitlines():
            if line := shlex.split(text, comments=True):
                options = dict(
                    word[2:].split("=", 1) for word in line if word.startswith("--") and "=" in word
                )
                found.append({"n": int(line[line.index("-n") + 1]), **options})
        return found

    def test_no_default_method_gains_5_percent_from_another_schedule(self):
        exact = [
            entry["name"]
            for entry in query("list")["algorithms"]
            if "equal-bits" in entry["traits"] and "needs-file" not in entry["traits"]
        ]
        hosts, checked = emulated.Loopback(1e9, None), []
        for cell in self.commands("--modes=simulated,emulated,measured", "--measured-link=1Gbit/s"):
            name = cell["allreduce"].partition(":")[0]
            if name != "double-buffered":
                continue
            words = [
                "sim",
                "train",
                "-n",
                str(cell["n"]),
                "--profile=p100-fp32",
                f"--batch={cell['batch']}",
            ]
            if "platform" in cell and "nodes" in cell:
                words += ["--platform=ethernet-10g", f"--nodes={cell['nodes']}"]
            elif "platform" in cell:
                words += ["--platform=fdr-4gpu"]
            else:  # with the pipeline of the transport tcp
                nodes = "+".join(map(str, hosts.nodes(cell["n"])))
                words += [
                    f"--platform={hosts.write_platform(self.folder)}",
                    f"--nodes={nodes}",
                    "--segment=128K",
                    "--window=32",
                    "--reduce-on=platform",
                ]
            chosen = query(*words, f"--allreduce={cell['allreduce']}")
            best_ms = chosen["compute_ms"]
            if chosen["step_ms"] > 1.05 * best_ms:
                method = "double-buffered:"
                others = query(*words, *(f"--allreduce={method}inner={each}" for each in exact))[
                    "rows"
                ]
                best_ms = min(row["step_ms"] for row in others if not row["refused"])
            self.assertLessEqual(chosen["step_ms"], 1.05 * best_ms, cell)
            checked.append(cell["n"])
        simulated, emulated_cells, measured = 2 * [4, 8, 16, 32, 64, 128], [8], [2]
        self.assertEqual(sorted(checked), sorted(simulated + emulated_cells + measured))

    def test_the_default_sweep_simulates_two_networks_and_draws_them(self):
        self.sweep("--modes=simulated", "--gpus=2,6,16")
        second = {
            (name_of(row), row["workers"]): row
            for row in self.rows()
            if row["platform"] == "ethernet-10g"
        }
        self.assertEqual(len(second), 10 * 3)
        self.assertEqual(second["ring", "6"]["nodes"], "4+2")
        ring = query(*"sim train --nodes=4x4 --platform=ethernet-10g --profile=p100-fp32".split())
        self.assertAlmostEqual(float(second["ring", "16"]["efficiency"]), ring["efficiency"], 5)
        picture = os.path.join(self.folder, "results", "default", "efficiency.png")
        with open(picture, "rb") as file:
            width, height = struct.unpack(">16x2I", file.read(24))
        self.assertGreater(width, 1.4 * height)

    def test_the_simulations_are_shown_before_the_real_runs(self):
        """The launcher copies what the sweep has shown until then."""
        launcher = os.path.join(self.folder, "launcher")
        with open(launcher, "w", encoding="utf-8") as file:
            file.write('case "$*" in *" train "*) cp -n results/default/efficiency.png . ; esac\n')
            file.write(f'exec {shlex.quote(str(PROGRAM))} run "$@"\n')
        words = "--modes=simulated,replayed --allreduce=ring --gpus=2,3 --steps=2 --batch=1"
        words += " --profile=a100-amp --cell-seconds=0"
        said = self.sweep(*words.split(), f"--launcher=sh {launcher} -n {{workers}} --").stdout
        self.assertTrue(os.path.exists(os.path.join(self.folder, "efficiency.png")))
        self.assertEqual(re.findall(r"(?m)^(Simulated|Replayed):", said), ["Simulated", "Replayed"])
        self.assertNotIn("ethernet-10g", {row["platform"] for row in self.rows()})

    def test_an_interrupted_sweep_names_what_is_missing(self):
        """The launcher signals the sweep when DiLoCo is about to run."""
        launcher = os.path.join(self.folder, "launcher")
        with open(launcher, "w", encoding="utf-8") as file:
            file.write(
                '[ -z "$SIGNAL" ] || case "$*" in *=diloco*) exec kill -$SIGNAL $PPID; esac\n'
            )
            file.write(f'exec {shlex.quote(str(PROGRAM))} run "$@"\n')
        words = [*TINY, f"--launcher=sh {launcher} -n {{workers}} --", "--data=synthetic"]
        words += ["--method=gossip double-buffered diloco:period=2"]
        missing = "diloco:period=2 * could catch up. Not run yet: diloco:period=2 on 2 workers."

        def printed_again():
            return ranking_of(os.path.join(self.folder, "results/default/runs.csv"))

        for number, code in (signal.SIGKILL, -signal.SIGKILL), (signal.SIGTERM, 143):
            with mock.patch.dict(os.environ, SIGNAL=str(int(number))):
                done = self.sweep(*words, code=code)
            self.assertIn(missing, " ".join(printed_again().split()))
        self.assertIn(missing, " ".join(done.stdout.split()))
        self.assertNotIn(" yet", self.sweep(*words).stdout + printed_again())

    def test_a_model_by_size_is_simulated_as_sim_train_does(self):
        common = "--platform=100Gbit/s", "-n3", "--method=ring db"
        for size in "--parameters=130M --pass=100ms", "--parameters=70M --pass=100ms":
            done = self.sweep(*common, *size.split())
            self.assertIn("3 configurations, 0 done before", done.stderr)
            for row in self.rows()[-2:]:
                spec = row["resolved_method"]
                wanted = query("sim", "train", *common[:2], *size.split(), f"--method={spec}")
                self.assertAlmostEqual(float(row["step_ms"]) / wanted["step_ms"], 1, 5)
        for model in "130M-parameters", "70M-parameters":
            self.assertIn(f": {model} in a PyTorch script, batch 32 per worker, 0.1s", done.stdout)
        self.assertNotIn("earlier version", done.stdout)
        again = self.sweep(*common, "--parameters=7e7", "--pass=0.1s")
        self.assertIn("3 configurations, 3 done before", again.stderr)
        slower = self.sweep(*common, "--parameters=7e7", "--pass=0.2s")
        self.assertIn("3 configurations, 0 done before", slower.stderr)

    def test_the_schedule_follows_the_models_size(self):
        def schedule(parameters):
            words = "--platform=ethernet-10g", "-n16", "--method=db", "--pass=1us"
            model = f"--parameters={parameters}", "--reduce-on=platform"
            return self.commands(*words, *model)[1]["allreduce"]

        rings = "double-buffered", "double-buffered:inner=multi-ring"
        self.assertIn(schedule("10M"), rings)  # A ring sends the fewest bytes,
        self.assertNotIn(schedule("100"), rings)  # but has the most rounds.

    def test_sleeping_workers_exchange_a_model_of_that_size(self):
        words = "--parameters=300003 --pass=9ms -n3 --method=ring --bucket=128K --cell-seconds=0"
        self.sweep(*words.split(), "--modes=simulated,emulated,replayed", "--emulate=loopback")
        simulated, *real = (row for row in self.rows() if row["workers"] == "3")
        self.assertEqual([row["model"] for row in real], ["300.003k-parameters"] * 2)
        for row in real:
            sent = int(row["bytes_sent_per_step"]) / (2 * 2 / 3 * 4 * 300003)
            self.assertAlmostEqual(sent, 1, 3)
            self.assertGreaterEqual(float(row["compute_ms"]), 8.99)
        # The written profile hides as much of the exchange as the options do.
        profile = os.path.join(self.folder, "written.txt")
        with open(profile, "w", encoding="ascii") as file:
            file.write(model_size.profile_text({"parameters": 300003, "pass": 0.009}))
        words = "sim train -n3 --platform=2Gbit/s --bucket=128K".split()
        by_size = query(*words, "--parameters=300003", "--pass=9ms")
        self.assertAlmostEqual(
            query(*words, f"--profile={profile}")["step_ms"] / by_size["step_ms"], 1, delta=0.03
        )
        self.assertEqual(simulated["compute_ms"], "9")

    def test_a_model_by_size_is_refused_where_it_has_no_meaning(self):
        for words, cause in (
            ("--parameters=1M", "use --pass="),
            ("--pass=1s", "add --parameters="),
            ("--parameters=1M --pass=0s", "use a time from"),
            ("--parameters=1M --pass=1s --profile=a100-amp", "given twice"),
            ("--parameters=1M --pass=1s --model=cnn", "given twice"),
            ("--parameters=1M --pass=1s --modes=simulated,measured", "measured cannot train"),
            ("--parameters=1M --pass=1s --scaling=strong", "time of each batch size"),
            ("--parameters=9000B --pass=1s --modes=replayed -n3", "need up to 648000 GB"),
        ):
            said = self.sweep(*words.split(), code=2).stderr
            self.assertRegex(said, f"^sweep: [^\n]*{cause}[^\n]*\n$")
        self.assertEqual(os.listdir(self.folder), [])

    def test_only_sums_that_a_gpu_would_do_cost_a_gpus_time(self):
        def charges_cpu(mode, *words):
            cell = Cell(BY_NAME[mode], "ring", 3)
            return "--reduce-on=platform" in commands.sim_words(
                settings_of(self.folder, *words), cell
            )

        modes = "simulated", "emulated", "replayed", "measured"
        self.assertEqual([charges_cpu(mode) for mode in modes], [False, True, True, True])
        on_gpus = [charges_cpu(mode, "--device=cuda") for mode in modes]
        self.assertEqual(on_gpus, [False, True, True, False])

    def test_a_named_schedule_stays_even_if_it_is_the_default(self):
        def specs(*words):
            common = "--modes=emulated", "--gpus=4", "--bucket=4M", "--profile=p100-fp32-even"
            return [cell["allreduce"] for cell in self.commands(*common, *words)[1:]]

        self.assertEqual(specs("--allreduce=db"), ["double-buffered:inner=hierarchical"])
        self.assertEqual(
            specs("--allreduce=DB:Inner=ring, local:inner=[ring]"), ["double-buffered", "local"]
        )
        both = specs("--allreduce=db:inner=ring db")
        self.assertEqual(both, ["double-buffered:inner=ring", "double-buffered:inner=hierarchical"])
        for paged in (
            ["--allreduce=db:inner=ring", "--wire=mxfp4"],
            ["--entry=db:inner=ring --wire=quantized:bits=3"],
        ):
            self.assertEqual(specs(*paged), ["double-buffered:inner=ring"])
        self.assertEqual(specs("--entry=db --wire=quantized"), ["double-buffered:inner=auto"])

    def test_asynchronous_methods_are_measured_beside_a_slow_worker(self):
        with open(os.path.join(self.folder, "quick.txt"), "w", encoding="ascii") as file:
            file.write("model m parameters=5000\ndevice d\n")
            file.write("step fixed=2ms per_image=0ms backward=0.5\n")
        shared = ["--allreduce=ring ad-psgd diloco:period=2,inner=quorum", "--gpus=3"]
        shared += ["--profile=quick.txt", "--inject=straggler=1:4", "--cell-seconds=0"]
        cluster = f"--launcher={shlex.quote(str(PROGRAM))} run -n {{workers}} --"
        for way in (["--modes=emulated", "--emulate=loopback"], ["--modes=replayed", cluster]):
            shutil.rmtree(os.path.join(self.folder, "results"), ignore_errors=True)
            said = " ".join(self.sweep(*shared, *way).stdout.split())
            ring, *others = self.rows()[1:]
            self.assertEqual((ring["status"], ring["gossip_over"]), ("ok", ""))
            self.assertEqual(len(others), 2)
            for row in others:
                self.assertEqual((row["status"], row["gossip_over"]), ("ok", "meetings"))
                self.assertEqual(row["steps"], "32")
                self.assertGreater(float(row["efficiency"]), 0)
            self.assertIn("its efficiency counts iterations, and not what is learnt", said)

    def test_rows_and_ranking_say_how_methods_ran(self):
        with open(os.path.join(self.folder, "slow.txt"), "w", encoding="ascii") as file:
            file.write(emulated.PLATFORM.format(payload=0.125).replace("workers=1", "workers=2"))
        words = ("--modes=simulated", "--platform=slow.txt", "--gpus=4,6", "--bucket=4M")
        done = self.sweep(*words, "--allreduce=db gossip gossip:graph=[ring:over=workers]")
        self.assertIn("bucket=4M", done.stdout)
        with open(f"{self.folder}/results/default/ranking.txt", encoding="utf-8") as file:
            said = " ".join(file.read().split())
        found = [
            (row["schedule"], row["gossip_over"], row["gossip_exact"]) for row in self.rows()[1:]
        ]
        self.assertEqual(
            found[:3], [("hierarchical", "", ""), ("", "nodes", "yes"), ("", "workers", "no")]
        )
        self.assertEqual(found[4], ("", "nodes", "no"))
        self.assertIn("double-buffered: with predict=local; allreduce by hierarchical", said)
        self.assertIn(
            "gossip: between nodes, after an exact mean in each; "
            "one exchange gives the exact mean (4 workers)",
            said,
        )

    def test_gpus_get_a_long_warm_up_and_the_trainers_options(self):
        words = (
            "--modes=measured",
            "--device=cuda",
            "--gpus=8",
            "--allreduce=ring gossip diloco:period=8",
            "--data=synthetic",
        )
        settings = settings_of(self.folder, *words, "--loaders=0", "--loss-scaling=fixed")
        planned = [Cell(MEASURED, spec, 8) for spec in settings.specs]
        self.assertEqual(
            [run_length.steps_of(settings, cell) for cell in planned],
            [(20, 200), (20, 200), (25, 200)],
        )
        command = commands.train_command(settings, planned[0], "out", Steps(20, 200))
        self.assertLessEqual({"--loaders=0", "--loss-scaling=fixed"}, set(command))
        self.assertIn("loss-scaling=fixed loaders=0", key_of(settings, planned[0]))

    def test_training_between_hosts_cannot_beat_the_link(self):
        self.sweep(
            *TINY,
            "--data=synthetic",
            "--measured-link=10Mbit/s",
            "--emulate=loopback",
            "--allreduce=ring",
        )
        row = self.rows()[1]
        facts = [row[name] for name in ("nodes", "link", "launcher", "precision")]
        self.assertEqual(facts, ["2x1", "10Mbit/s", "loopback", "f32"])
        self.assertGreater(float(row["step_ms"]), 0.8 * int(row["bytes_sent_per_step"]) * 8 / 1e4)

    def test_the_first_run_on_image_files_is_discarded(self):
        images = shutil.copytree(
            EXPERIMENTS.parent / "tests/stored/81d4c50/data/folder",
            os.path.join(self.folder, "images"),
        )
        self.sweep(*TINY, f"--data={images}", "--allreduce=ring rd")
        runs = [
            name
            for _, names, _ in os.walk(self.folder)
            for name in names
            if name.startswith("run-")
        ]
        self.assertEqual(
            sorted(name.endswith("-cached") for name in runs), [False] * 3 + [True] * 2
        )  # once per worker count
        self.assertTrue(all(float(row["image_wait_ms"]) > 0 for row in self.rows()))

    def test_resumes_with_any_character_in_a_files_name(self):
        name = os.fsdecode(b"two\nlines \xff.txt")
        shutil.copy(EXPERIMENTS / "platforms/ideal.txt", os.path.join(self.folder, name))
        words = ("--modes=simulated", f"--platform={name}", "--gpus=3", "--allreduce=ring")
        self.sweep(*words)
        self.assertIn("2 configurations, 2 done before", self.sweep(*words).stderr)
        self.assertEqual(len(self.rows()), 2)


class Rules(unittest.TestCase):
    def test_a_cell_or_baseline_that_waits_for_images_is_marked(self):
        def marks(own_ms, base_ms):
            runs, bases = (
                [turns.Run([100.0] * 4, {"data": {"wait_ms": wait_ms}})]
                for wait_ms in (own_ms, base_ms)
            )
            fields = {"doubt": "", "limited_by": ""}
            limits.mark_images(types.SimpleNamespace(runs=runs, bases=bases), fields)
            return fields["limited_by"], fields["doubt"].partition(" of the time")[0]

        self.assertEqual(marks(2, 3), ("", ""))
        self.assertEqual(marks(40, 3), ("images", "a worker waited for images for 40 %"))
        self.assertEqual(marks(2, 30), ("images", "the baseline waited for images for 30 %"))

    def test_a_copied_row_is_recognized_whatever_its_reason_says(self):
        measured = {"status": "ok", "reason": "", "loss": "2.3"}
        self.assertTrue(has_copied_times({**measured, "reason": "the same as ring", "loss": ""}))
        self.assertFalse(has_copied_times({**measured, "reason": "times are copied"}))
        self.assertFalse(has_copied_times({**measured, "loss": ""}))  # The user removed the column.
        self.assertFalse(has_copied_times({"status": "refused", "reason": "too few", "loss": ""}))

    def test_a_periodic_methods_interval_comes_from_its_rounds(self):
        def error(steps, period):
            return turns.Result([turns.Turn(turns.Run(steps, {}, period=period))], 2).error

        self.assertEqual(error([100, 100, 400] * 3, 3), 0)
        self.assertAlmostEqual(
            error([90, 90, 390, 100, 100, 400, 110, 110, 410], 3), 4.303 * 10 / 3**0.5 / 200, 3
        )
        self.assertGreater(
            error([100, 100, 400], 3), 1
        )  # One round cannot show that it is typical.
