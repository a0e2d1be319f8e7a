"""Checks the synonyms of options, and the hints for a newcomer's mistakes."""

import json
import os
import pathlib
import re
import shlex
import struct
import tempfile
import unittest
from unittest import mock

from tests.running import run_chorale

SYNONYMS = [("method", "allreduce"), ("bytes", "sizes"), ("workers", "gpus")]
TINY = "--model=lenet --image-size=16 --data=synthetic --batch=2"


class Words(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def chorale(self, command, code=0):
        return run_chorale(shlex.split(command), code=code, cwd=self.folder)

    def commands(self):
        overview = self.chorale("--help").stdout.split("commands:\n")[1].split("\n\n")[0]
        return [line.split()[0] for line in overview.splitlines()]

    def test_a_bare_method_is_the_value_of_method(self):
        for command, methods in (
            ("explain -n 4", "ring"),
            ("explain --json", "diloco:period=3,inner=[hierarchical:inter=rhd]"),
            ("verify -n 2..4", "rhd,ring"),
            ("verify -n 2", "methods"),
            ("export --out=a.xml", "rhd"),
            ("sim allreduce --platform=ideal --bytes=1K --costs-out=a.csv", "rhd,rd"),
            ("plan --platform=ideal -n 2 --parameters=1M --pass=1s", "chain"),
            ("parse option sim train", "local:period=4,ring"),
        ):
            expected = self.chorale(f"{command} --method={methods}").stdout
            found = self.chorale(f"{command} {methods}").stdout
            if command.startswith("sim"):  # Its table has wall times.
                self.assertRegex((self.folder / "a.csv").read_text(), "halving.*\nrecursive-d")
            else:
                self.assertEqual(found, expected, command)

    def test_workers_get_a_bare_method(self):
        summary = self.chorale(f"train rd -n 2 {TINY} --steps=1 --eval=never --json").stdout
        self.assertEqual(json.loads(summary)["allreduce"], "recursive-doubling")
        rows = json.loads(self.chorale("bench naive -e 8 chain --iters=1 --json").stdout)["rows"]
        self.assertEqual({row["allreduce"] for row in rows}, {"naive", "chain"})

    def test_a_bare_method_overrides_a_recipe(self):
        (self.folder / "recipe").write_text("allreduce=chain\nnodes=2x1\n")
        done = self.chorale(f"train naive --recipe=recipe {TINY} --steps=1 --eval=never --json")
        summary = json.loads(done.stdout)
        self.assertEqual((summary["allreduce"], summary["workers"]), ("naive", 2))

    def test_a_word_that_may_be_no_method_is_rejected(self):
        for command, hint in (
            ("explain rong", "did you mean ring?"),
            ("explain ring --method=ring", "--allreduce is given too"),
            ("bench --allreduce=ring rhd", "--allreduce is given too"),
            ("explain ring --collective=broadcast", "it replaces --allreduce"),
            ("train --resume ring", "write --resume=ring"),
            ("train -- ring", "nothing after --"),
            ("train ring rhd", "ring rhd"),
            ("eval ring", "unexpected word"),
            ("invent ring", "unexpected word"),
        ):
            self.assertIn(hint, self.chorale(command, 2).stderr, command)

    def test_nodes_imply_the_workers_in_every_command(self):
        model = "--platform=ideal --parameters=1M --pass=1s --json"
        train = f"train {TINY} --steps=1 --eval=never --json"
        self.chorale(f"{train} --out=run")
        lines = {
            "bench": ["bench -e 8 --iters=1 --json"],
            "eval": ["eval --init=run --data=synthetic --eval-images=1 --batch=1"],
            "explain": ["explain --json"],
            "export": ["export --out=a.xml"],
            "invent": ["invent --platform=ideal --bytes=1K --out=a.trees --json"],
            "plan": [f"plan {model}"],
            "sim": [f"sim train {model}", "sim allreduce --platform=ideal --json"],
            "train": [train, f"{train} --platform=ideal"],
            "verify": ["verify ring --json"],
        }
        for command in self.commands():
            options = json.loads(self.chorale(f"{command} --help=json").stdout)["options"]
            has_nodes = any(option["key"] == "nodes" for option in options)
            # The -n of calibrate describes logs, and the scripts have their own parser.
            if has_nodes and command not in ("calibrate", "sweep", "study"):
                self.assertIn(command, lines)
        for line in (line for command in lines.values() for line in command):
            done = self.chorale(f"{line} --nodes=2+1")
            if not line.startswith("eval"):  # It prints no count, but rejects a wrong one.
                self.assertRegex(done.stdout, r'"workers": ?3\b|on 3 workers', line)
            self.assertIn("pass -n 3", self.chorale(f"{line} --nodes=2+1 -n 2", 2).stderr, line)
        self.assertIn("the limit is 1024", self.chorale("train --nodes=64x64", 2).stderr)

    def test_nodes_do_not_hide_a_forgotten_srun(self):
        train = f"train {TINY} --steps=1 --eval=never --nodes=2x1"
        with mock.patch.dict(os.environ, SLURM_NTASKS="2", SLURM_JOB_ID="1"):
            for line in train, "bench --nodes=2x1 -e 8":
                self.assertIn("use srun", self.chorale(line, 2).stderr)
            self.chorale(f"{train} --platform=ideal")
            self.chorale("explain --nodes=2x1")

    def test_no_help_names_an_option_that_only_stored_runs_need(self):
        pages = ["train --help=all", "train --help=json", "list --long", "list --json"]
        texts = [self.chorale(page).stdout for page in pages]
        mistakes = [
            "train --lr-cab=no",
            "explain auto:x=1",
            "explain auto:x",
            "bench --wire=int8:x=1",
        ]
        texts += [self.chorale(mistake, 2).stderr for mistake in mistakes]
        for text in texts:
            self.assertNotRegex(text, r"lr-cap|winograd|pointwise|per-turn|release|\|rounded")
        stored = "--method=auto:release=0.5.0 --wire=f16:weights=rounded --lr-cap=no"
        self.assertEqual(
            self.chorale(f"parse option train {stored}").stdout.split(),
            ["allreduce=auto:release=0.5.0", "lr-cap=no", "wire=f16:weights=rounded"],
        )
        refused = self.chorale("explain auto:release=0.5.0 -n 3", 2).stderr
        self.assertIn("remove the option", refused)

    def test_every_command_has_both_words_of_an_idea_or_neither(self):
        for command in self.commands():
            options = json.loads(self.chorale(f"{command} --help=json").stdout)["options"]
            names = {name for option in options for name in (option["key"], option["synonym"])}
            for one, other in SYNONYMS:
                self.assertEqual(one in names, other in names, (command, one))

    def test_a_synonym_sets_the_same_option(self):
        for typed, plain in (
            ("train --method diloco --gpus=3", "train --allreduce=diloco -n 3 --device=cuda"),
            ("train --gpus=3 --device=cpu", "train -n 3 --device=cpu"),
            ("train --gpus=3 --platform=ideal", "train -n 3 --platform=ideal"),
            ("bench --Method=rhd --allreduce=rd --bytes=1K", "bench --allreduce=rhd,rd --sizes=1K"),
            ("sim train --pass=2s --sizes=1M", "sim train --step=2s --bytes=1M"),
        ):
            self.assertEqual(
                self.chorale(f"parse option {typed}").stdout,
                self.chorale(f"parse option {plain}").stdout,
            )

    def test_one_number_of_nodes_is_ambiguous(self):
        for command in "plan", "sim train":
            line = f"{command} --platform=ethernet-1g --parameters=1M --pass=1s"
            self.assertIn("--nodes=3x1", run_chorale(f"{line} --nodes=3".split(), code=2).stderr)
            for nodes in "1x3", "3x1", "2+1", "3 -n 3":
                run_chorale(f"{line} --nodes={nodes}".split())

    def test_the_sweep_takes_a_bare_method(self):
        sweep = "sweep --modes=simulated -n 2 --dry-run"
        expected = self.chorale(f"{sweep} --method=chain,rd").stdout
        self.assertEqual(self.chorale(f"{sweep} chain,rd").stdout, expected)
        self.assertIn("did you mean ring?", self.chorale(f"{sweep} rong", 2).stderr)
        self.assertIn("given too", self.chorale(f"{sweep} --method=rd ring", 2).stderr)

    def test_the_sweep_writes_into_out(self):
        self.chorale("sweep --modes=simulated --method=ring -n 2 --out='a b/c'")
        self.assertIn("ring", (self.folder / "a b/c/runs.csv").read_text())
        self.assertIn("--name", self.chorale("sweep --out=a --name=b", 2).stderr)

    def test_a_sweep_with_data_writes_nowhere_else(self):
        data = self.folder / "data"
        data.mkdir()
        for part, direction in ("train", 1), ("t10k", -1):
            images = struct.pack(">4I", 0x803, 8, 16, 16) + bytes(range(256))[::direction] * 8
            (data / f"{part}-images-idx3-ubyte").write_bytes(images)
            labels = struct.pack(">2I", 0x801, 8) + bytes(range(8))
            (data / f"{part}-labels-idx1-ubyte").write_bytes(labels)
        training = "--model=lenet --image-size=16 --data=data --batch=2 --steps=2 --cell-seconds=0"
        self.chorale(f"sweep --modes=measured --method=ring -n 1 {training} --out=mine")
        self.assertCountEqual([path.name for path in self.folder.iterdir()], ["data", "mine"])
        self.assertTrue((self.folder / "mine/data.json").exists())

    def test_each_mistake_gets_its_hint(self):
        for command, hint in (
            ("sim train --model=resnet50", "--profile"),
            ("test", "tests/run.sh"),
            ("train --allreduce=diloco --period=50", "diloco:period=50"),
            ("train --period 50 --method local", "local:period="),
            ("study --model=lenet", "after --"),
            ("train --allreduce=ring,gossip", "chorale study"),
            ("train --allreduce=ddp", "did you mean synchronous?"),
            ("sim train --platform=ideal --profile=v100 --method=FedAvg", "did you mean local?"),
            ("sim allreduce -n 2 --platform=2,5Gbit/s", "2.5Gbit/s"),
            ("study --methods=ring --model=lenet", "after --; the length is missing"),
            ("plan --steps=10", "it belongs to chorale train, sim, explain"),
            ("eval model.safetensors", "--init=FILE"),
            ("run -n 2 ls -l", "put -- before"),
            ("export --out=", "--out=FILE"),
            ("study --epochs=1", "use --steps or --budget"),
            ("calibrate --out-file=a", "did you mean --out?"),
            ("bench --method=rong --wokers=2", "did you mean --workers?; unknown algorithm rong"),
            ("bench --method=rong,gosip", "did you mean gossip?"),
            ("sim train --method=ddp", "did you mean synchronous?"),
            ("sim train --wokers=2 --platform=ideal --profile=b200", "the bundled profiles are"),
            ("sim allreduce --platform=none --wire=f17", "f17"),
            ("parse network 25Gbit/s,50us", "one bandwidth alone"),
            ("sim --batch-size=64", "--profile=a100-amp; unknown option --batch-size"),
            ("sim step --method=rong", "--profile=a100-amp; unknown algorithm rong"),
            ("train train.py", "chorale.launch"),
            ("study --step=7", "use --steps for the number of steps, or --pass"),
            ("sweep --step=7", "use --steps for the number of steps, or --pass"),
            ("calibrate osu.log --ranks=8", "-n and --node-workers"),
            ("bench all_gather", "is read as --allreduce: all_gather is not an allreduce"),
            ("study --methd=ring", "did you mean --method?"),
            ("sweep --nodes=2", "--gpus-per-node"),
            ("plan --pass=soon", "--pass=soon"),
            ("simulate train -n 2 --platform=ideal", "did you mean sim?; the model is missing"),
            ("benchmark --count=8", "did you mean bench?; unknown option --count"),
            ("trian --method=rong", "did you mean train?; unknown algorithm rong"),
            ("describe ring", "did you mean list?"),
            ("bench tree", "did you mean double-binary-tree?"),
            ("verify --methods=ring", "did you mean --method?"),
            ("plan --platform=ideal --nodes 2 --gpus 4 --model=resnet50", "--nodes=2x2"),
            ("platforms", "chorale list platforms"),
            ("compare ring rhd", "chorale bench --allreduce="),
            ("benchmark", "did you mean bench?"),
            ("list gosip", "chorale list"),
        ):
            lines = self.chorale(command, 2).stderr.splitlines()
            self.assertEqual(len(lines), 1, command)
            self.assertIn(hint, lines[0], command)

    def test_a_misspelt_command_never_runs(self):
        for command in self.commands():
            for options in "", "--json", "--help", "-n 1 -- touch a", "info a", "help":
                done = self.chorale(f"{command}x {options}", 2)
                self.assertEqual(done.stdout, "", (command, options))
                self.assertRegex(done.stderr, rf"\A.*did you mean {command}\?.*\n\Z")
        self.assertEqual(list(self.folder.iterdir()), [])

    def cured(self, command):
        """Return the command after doing literally what its refusal says."""
        (line,) = self.chorale(command, 2).stderr.splitlines()
        words = command.split()
        for fault in line.split("; "):
            if "unknown option" in fault:
                key = re.findall(r"--[\w-]+", fault)[0]
                (typed,) = (word for word in words if word.partition("=")[0] == key)
                words.remove(typed)
                for meant in re.findall(r"did you mean (-[\w-]+)", fault):
                    words.append(typed.replace(key, meant))
            cures = re.findall(r": (?:pass|use) (--\S+ -n \d+|-n \d+|--[^\s,]+)", fault)
            if "-n" in words and any("-n " in cure for cure in cures):
                del words[words.index("-n") : words.index("-n") + 2]
            words += cures
        return " ".join(words)

    def test_one_refusal_is_enough(self):
        train = f"train {TINY} --steps=1 --eval=never"
        for command in (
            "sim train",
            "sim train --model=resnet50 --dtype=f16 --ranks=2",
            "sim allreduce --size=1K --verbose",
            "sim train --parameters=1M",
            "plan",
            "plan -n 2 --wire=f16 --steps=10",
            "invent --method=ring --bytes=1K",
            "export --algo=ring --wire=f16",
            "verify --method=ring --nodes=2x2 -n 3",
            "explain --nodes=2 -n 8",
            "explain --nodes=3 -n 4",
            "bench --methd=ring --wokers=2 -e 8 --iter=1 --steps=1",
            f"{train} --out-dir=c",
            f"{train} --out=a --nodes=2x1 -n 1",
            f"{train} --out=b --batch-size=2 --learning-rate=0.1 --bucket-size=25M",
            "sweep --methd=ring --wokers=2 --nodes=2x1 --modes=simulated --dry-run",
        ):
            with self.subTest(command):
                self.chorale(self.cured(command))

    def test_list_takes_each_kind_that_it_offers(self):
        offer = self.chorale("list nothing", 2).stderr.split("chorale list ")[1]
        for kind in re.split(", | or ", offer):
            self.assertTrue(self.chorale(f"list {kind}").stdout, kind)
        self.assertIn("ethernet-1g", self.chorale("list platforms").stdout.splitlines())
        self.assertNotIn("Wire formats", self.chorale("list methods").stdout)

    def test_help_says_allreduce(self):
        for command in "list", "bench", "train", "sim", "verify", "export", "study", "sweep":
            self.assertNotIn("--method=", self.chorale(f"{command} --help=all").stdout, command)

    def test_list_and_help_take_a_name(self):
        entry = self.chorale("list Gossip").stdout
        self.assertIn("graph", entry)
        self.assertNotIn("diloco", entry)
        self.assertIn("recursive-halving-doubling", self.chorale("list rhd").stdout)
        self.assertEqual(self.chorale("help gossip").stdout, entry)
        self.assertEqual(self.chorale("help sim train").stdout, self.chorale("sim --help").stdout)
        self.assertEqual(self.chorale("help train").stdout, self.chorale("train --help").stdout)

    def test_no_first_help_is_longer_than_a_screen(self):
        for command in self.commands():
            self.assertLessEqual(
                len(self.chorale(f"{command} --help").stdout.splitlines()), 40, command
            )

    def test_rates_and_lists_are_spelt_as_the_manual_allows(self):
        self.assertIn("bandwidth=0.3125GB/s", self.chorale("parse network 2.5GbE").stdout)
        plain = self.chorale("parse network 10GbE").stdout
        self.assertIn("platform ethernet-10g", plain)
        (self.folder / "p").write_text(f"{plain}link inter node=0, 4-7 bandwidth=1Gbit/s\n")
        self.assertEqual(self.chorale("parse network p").stdout.count("bandwidth=0.125GB/s"), 5)

    def test_printed_options_are_words_for_a_shell(self):
        name = "a;b$HOME&(1)'.trees"
        text = self.chorale(
            f"invent --platform=slow-node -n 7 --bytes=1M --out={shlex.quote(name)}"
        ).stdout
        for line in text.splitlines():
            if "trees:file" in line:
                self.assertTrue(
                    any(word.endswith(f"=trees:file={name}") for word in shlex.split(line)), line
                )
        self.assertEqual(text.count("trees:file"), 3)
