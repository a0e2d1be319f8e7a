"""Plug-ins in unchanged DDP scripts, and sweeps over such scripts."""

import json
import os
import re
import sys

from tests.plugin_files import FORGETFUL, RING, PluginCase
from tests.running import require

SCRIPT = """import argparse, hashlib, os, sys, torch, torch.distributed as dist
parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=10**9)
parser.add_argument("--batch", type=int, default=2)
args = parser.parse_args()
os.chdir("/")
os.environ["CHORALE_NODE"] = os.environ["RANK"]
dist.init_process_group("gloo")
torch.manual_seed(0)
layers = torch.nn.Linear(200, 200), torch.nn.Tanh(), torch.nn.Linear(200, 1)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Sequential(*layers))
optimizer = torch.optim.SGD(model.parameters(), 0.01)
torch.manual_seed(dist.get_rank())
for step in range(args.steps):
    optimizer.zero_grad()
    model(torch.randn(args.batch, 200)).square().mean().backward()
    optimizer.step()
weights = torch.cat([each.detach().flatten() for each in model.parameters()])
if dist.get_rank() == 0:
    print("weights", hashlib.sha256(weights.numpy().tobytes()).hexdigest())
"""
PARAMETERS = 200 * 200 + 200 + 200 + 1
SWEEP = "sweep --steps=3 --timing-skip=2 --cell-seconds=0 --threads=1 --out=r"


class ScriptCase(PluginCase):
    def setUp(self):
        super().setUp()
        self.write("train.py", SCRIPT)


class Launcher(ScriptCase):
    def launch(self, *options, code=0):
        words = [sys.executable, "-m", "chorale.launch", *options, "train.py", "--steps=3"]
        return self.chorale("run -n 3 --", *words, code=code)

    def weights(self, *options):
        done = self.launch(*options)
        self.assertNotIn("warning", done.stderr)
        return re.search(r"weights (\w+)", done.stdout)[1]

    def test_copies_train_the_same_bits_although_the_script_changes_its_folder(self):
        self.write("copy.c", RING)
        self.copy("codecs/mxfp4.c", "four.c")
        self.copy("codecs/bf16.c", "half.c")
        self.copy("methods/local.c", "seldom.c")
        for bundled, copied in (
            ("--allreduce=ring --wire=mxfp4", "--allreduce=copy.c --wire=four.c"),
            ("--allreduce=ring --wire=bf16", "--allreduce=ring --wire=half.c"),
            ("--allreduce=local:period=2", "--allreduce=seldom.c:period=2"),
        ):
            with self.subTest(copied):
                self.assertEqual(self.weights(*copied.split()), self.weights(*bundled.split()))

    def test_a_wrong_algorithm_trains_nothing(self):
        self.write("wrong.c", FORGETFUL)
        done = self.launch("--allreduce=wrong.c", code=None)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn("is wrong on 3 workers", done.stderr)
        self.assertNotIn("weights", done.stdout)


class Sweeps(ScriptCase):
    def setUp(self):
        require("matplotlib")
        super().setUp()
        os.environ["PYTHON"] = sys.executable

    def test_an_endless_script_is_timed_and_simulated(self):
        line = f"{SWEEP} mine.c,gossip -n 3 --platform=ethernet-1g --gpus-per-node=1 --batch=5"
        words = ["--entry=ring --wire=eight.c", "--seed=0", "--", "train.py", "--batch={batch}"]
        self.chorale(line, *words)
        rows = {(row["mode"], row["allreduce"].partition("@")[0]): row for row in self.rows("r")}
        names = "ddp", "mine", "gossip", "ring"
        self.assertEqual(
            set(rows), {(m, name) for m in ("measured", "simulated") for name in names}
        )
        self.assertEqual({(row["status"], row["batch"]) for row in rows.values()}, {("ok", "5")})
        self.assertEqual(rows["measured", "ddp"]["library_network"], "gloo")
        self.assertEqual(rows["measured", "ring"]["wire"], self.name_of("eight.c"))
        ring_bytes = 2 * 2 / 3 * PARAMETERS * (1 + 4 / 256)
        for mode in "measured", "simulated":
            sent = float(rows[mode, "ring"]["bytes_sent_per_step"])
            self.assertAlmostEqual(sent / ring_bytes, 1, delta=0.05)
        (profile,) = self.folder.glob("r/inputs/scripts/*/cpu.txt")
        self.assertIn(f"parameters={PARAMETERS} ", profile.read_text())

        self.assertEqual(self.chorale(line, *words).stderr.count(" done before, about 0 s"), 2)
        self.assertEqual(len(self.rows("r")), len(rows))
        self.assertIn("add -- train.py", self.refusal("sweep --recompute=r --out=again"))

    def test_only_a_profile_is_measured_for_a_simulation(self):
        self.chorale(f"{SWEEP} ring --modes=simulated -n 64 -- train.py --steps={{steps}}")
        self.assertEqual({row["mode"] for row in self.rows("r")}, {"simulated"})
        (network,) = json.loads((self.folder / "r/verdict.json").read_text())["networks"]
        self.assertIn("train.py in a PyTorch script", network["setup"])

    def test_a_scripts_failure_names_its_cause(self):
        for option, cause in ("--steps=2", "ended after 2 of 5"), ("--typo", "unrecognized"):
            with self.subTest(option):
                done = self.chorale(f"{SWEEP} ring --modes=simulated -- train.py {option}", code=1)
                self.assertIn(cause, done.stderr)

    def test_options_of_the_trainer_are_refused(self):
        for words, cause in (
            ("--model=cnn -- train.py", "--model does not apply"),
            ("--batch=4 -- train.py", "{batch} to the script"),
            ("--timing-skip=0 -- train.py", "use 1 or more"),
            ("-- train.py --lr={lr}", "{lr} has no value"),
            ("--modes=replayed -- train.py", "modes measured and simulated"),
            ("-- absent.py", "no such file"),
        ):
            with self.subTest(words):
                self.assertIn(cause, self.refusal(f"{SWEEP} {words}"))
