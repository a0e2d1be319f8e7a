#!/usr/bin/env python3
"""words.py PROGRAM - checks the synonyms of options, and the hints for a newcomer's mistakes."""

import json
import pathlib
import re
import shlex
import struct
import subprocess
import sys
import tempfile
import unittest

PROGRAM = str(pathlib.Path(sys.argv[1]).resolve())
SYNONYMS = [("method", "allreduce"), ("pass", "step"), ("bytes", "sizes"), ("workers", "gpus")]
TINY = "--model=lenet --image-size=16 --data=synthetic --batch=2"


class Words(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def chorale(self, command, code=0):
        words = [PROGRAM, *shlex.split(command)]
        done = subprocess.run(
            words, cwd=self.folder, capture_output=True, text=True, timeout=300, check=False
        )
        self.assertEqual(done.returncode, code, f"{command}: {done.stderr}")
        return done

    def test_every_command_has_both_words_of_an_idea_or_neither(self):
        overview = self.chorale("--help").stdout.split("commands:\n")[1].split("\n\n")[0]
        for command in (line.split()[0] for line in overview.splitlines()):
            options = json.loads(self.chorale(f"{command} --help=json").stdout)["options"]
            names = {name for option in options for name in (option["key"], option["synonym"])}
            for one, other in SYNONYMS:
                self.assertEqual(one in names, other in names, (command, one))

    def test_a_synonym_sets_the_same_option(self):
        for typed, plain in (
            ("train --method diloco --gpus=3", "train --allreduce=diloco -n 3"),
            ("bench --Method=rhd --allreduce=rd --bytes=1K", "bench --allreduce=rhd,rd --sizes=1K"),
            ("sim train --pass=2s --sizes=1M", "sim train --step=2s --bytes=1M"),
        ):
            self.assertEqual(
                self.chorale(f"parse option {typed}").stdout,
                self.chorale(f"parse option {plain}").stdout,
            )
        self.assertIn("--device=cuda", self.chorale("parse option train --gpus=3").stderr)
        self.assertEqual(self.chorale("parse option train --gpus=3 --device=cuda").stderr, "")

    def test_a_prediction_warns_that_one_number_is_one_node(self):
        for command in "plan", "sim train":
            line = f"{command} --platform=ethernet-1g --parameters=1M --pass=1s"
            self.assertEqual(self.chorale(f"{line} --nodes=3").stderr.count("--nodes=3x1"), 1)
            for nodes in "1x3", "3x1", "2+1", "3 -n 3":
                self.assertNotIn("is one node", self.chorale(f"{line} --nodes={nodes}").stderr)

    def test_the_sweep_writes_into_out(self):
        self.chorale("sweep --modes=simulated --method=ring -n 2 --out='a b/c'")
        self.assertIn("ring", (self.folder / "a b/c/runs.csv").read_text())
        self.assertIn("--name", self.chorale("sweep --out=a --name=b", 2).stderr)

    def test_a_sweep_with_data_writes_nowhere_else(self):
        data = self.folder / "data"
        data.mkdir()
        for part in "train", "t10k":
            images = struct.pack(">4I", 0x803, 8, 16, 16) + bytes(range(256)) * 8
            (data / f"{part}-images-idx3-ubyte").write_bytes(images)
            labels = struct.pack(">2I", 0x801, 8) + bytes(range(8))
            (data / f"{part}-labels-idx1-ubyte").write_bytes(labels)
        training = "--model=lenet --image-size=16 --data=data --batch=2 --steps=2 --cell-seconds=0"
        self.chorale(f"sweep --modes=measured --method=ring -n 1 {training} --out=mine")
        self.assertCountEqual([path.name for path in self.folder.iterdir()], ["data", "mine"])
        self.assertTrue((self.folder / "mine/data.json").exists())

    def test_in_a_study_step_keeps_its_released_meaning(self):
        study = "study -n 2 --gpus=2 --method=ring --profile=p100-fp32 --dry-run --no-controls"
        self.assertRegex(self.chorale(f"{study} --step=7 -- {TINY}").stdout, r"\| +7 \|")
        self.assertIn(
            "--pass is", self.chorale(f"{study} --steps=7 --step 5ms -- {TINY}", 2).stderr
        )

    def test_each_mistake_gets_its_hint(self):
        for command, hint in (
            ("sim train --model=resnet50", "--profile"),
            ("sim allreduce -b 1K", "--bytes"),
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
            ("calibrate --output=a", "--out=PATH"),
            ("bench --method=rong -np 2", "did you mean -n?; unknown algorithm rong"),
            ("bench --method=rong,gosip", "did you mean gossip?"),
            ("sim train --method=ddp", "did you mean synchronous?"),
            ("sim train --np=2 --platform=ideal --profile=h100", "the bundled profiles are"),
            ("sim allreduce --platform=none --wire=f17", "f17"),
            ("parse network 25Gbit/s,50us", "one rate alone"),
            ("sim --batch-size=64", "--profile=a100-amp; unknown option --batch-size"),
            ("sim step --method=rong", "--profile=a100-amp; unknown algorithm rong"),
            ("train train.py", "chorale.launch"),
            ("study --dataset=a", "--data: put that after --"),
            ("train --sync-every=8", "--method=local:period=8"),
            ("bench --output=a.csv", "--format=csv >FILE"),
            ("calibrate osu.log --ranks=8", "-n and --node-workers"),
            ("bench all_gather", "leave it out if it names no allreduce"),
            ("sim train --compute=400ms", "use --pass"),
            ("study --algo=ring", "did you mean --method?"),
            ("sweep --nodes=2", "--gpus-per-node"),
            ("plan --pass=soon", "--pass=soon"),
            ("simulate train -n 2 --platform=ideal", "did you mean sim?; the model is missing"),
            ("benchmark --count=8", "did you mean bench?; unknown option --count: use --bytes"),
            ("trian --method=rong", "did you mean train?; unknown algorithm rong"),
            ("describe ring", "did you mean list?"),
            ("bench --algo tree", "did you mean double-binary-tree?"),
            ("verify --methods=ring,rong", "unknown algorithm rong"),
            ("plan --platform=ideal --nodes 2 --gpus 4 --model=resnet50", "--nodes=2x2"),
            ("platforms", "chorale list platforms"),
            ("compare ring rhd", "chorale bench --method="),
            ("benchmark", "did you mean bench?"),
            ("list gosip", "chorale list"),
        ):
            lines = self.chorale(command, 2).stderr.splitlines()
            self.assertEqual(len(lines), 1, command)
            self.assertIn(hint, lines[0], command)

    def test_a_misspelt_command_never_runs(self):
        overview = self.chorale("--help").stdout.split("commands:\n")[1].split("\n\n")[0]
        for command in (line.split()[0] for line in overview.splitlines()):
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
            words += re.findall(r": (?:pass|use) (--\S+ -n \d+|-n \d+|--[^\s,]+)", fault)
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
            "verify --method=ring --nodes=2x2",
            "explain --nodes=2 -n 8",
            "explain --nodes=3",
            "bench --algo=ring --np=2 --min-bytes=8 --max-bytes=8 --steps=1",
            f"{train} --checkpoint-dir=c",
            f"{train} --out=a --nodes=2x1",
            f"{train} --out=b --batch-size=2 --learning-rate=0.1 --bucket-cap-mb=25",
            "sweep --algo=ring --np=2 --nodes=2x1 --modes=simulated --dry-run",
        ):
            with self.subTest(command):
                self.chorale(self.cured(command))

    def test_list_takes_each_kind_that_it_offers(self):
        offer = self.chorale("list nothing", 2).stderr.split("chorale list ")[1]
        for kind in re.split(", | or ", offer):
            self.assertTrue(self.chorale(f"list {kind}").stdout, kind)
        self.assertIn("ethernet-1g", self.chorale("list platforms").stdout.splitlines())
        self.assertNotIn("Wire formats", self.chorale("list methods").stdout)

    def test_help_says_method(self):
        for command in "list", "bench", "train", "sim", "verify", "export", "study", "sweep":
            self.assertNotIn("--allreduce=", self.chorale(f"{command} --help=all").stdout, command)

    def test_list_and_help_take_a_name(self):
        entry = self.chorale("list Gossip").stdout
        self.assertIn("graph", entry)
        self.assertNotIn("diloco", entry)
        self.assertIn("recursive-halving-doubling", self.chorale("list rhd").stdout)
        self.assertEqual(self.chorale("help gossip").stdout, entry)
        self.assertEqual(self.chorale("help sim train").stdout, self.chorale("sim --help").stdout)
        self.assertEqual(self.chorale("help train").stdout, self.chorale("train --help").stdout)

    def test_no_first_help_is_longer_than_a_screen(self):
        for command in "sim train", "plan", "study", "sweep", "calibrate":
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


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1] + sys.argv[2:])
