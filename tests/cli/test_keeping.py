"""A training keeps its work, and replaces no earlier result."""

import json
import os
import resource
import shutil
import subprocess
from pathlib import Path

import numpy as np

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import PROGRAM, run_chorale, run_command

TRAIN = "train --data=set --model=lenet --image-size=16 --batch=2 --threads=1 --lr=0.05 "
OPEN_ENDED = TRAIN + "--lr-schedule=constant --eval=never "
SIMULATED = " --platform=ideal --profile=p100-fp32"


def contents(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def names(folder, pattern="*"):
    return sorted(path.name for path in Path(folder).glob(pattern))


def section(path, name):
    """Read an f32 section of a checkpoint, by the description in checkpoint.h."""
    first, _, rest = Path(path).read_bytes().partition(b"\n")
    at = int(first.split()[4])
    for entry in json.loads(rest[:at])["sections"]:
        if entry["name"] == name:
            return np.frombuffer(rest[at : at + entry["bytes"]], np.float32)
        at += entry["bytes"]
    raise KeyError(name)


class WithData(InFolder):
    def setUp(self):
        super().setUp()
        labels = np.arange(120) % 3
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels[:30], seed=2), labels[:30])

    def refused_without_change(self, words, *fragments):
        before = contents(".")
        self.refused(words, *fragments)
        after = contents(".")
        self.assertEqual(before, {path: after.get(path) for path in before})
        self.assertEqual([path for path in after if path not in before and after[path]], [])


class Defaults(WithData):
    def test_the_folder_holds_the_common_model(self):
        for words, loss, has_checkpoint in (
            ("-n 3", "test_loss", True),
            ("-n 3 --allreduce=double-buffered", "test_loss", True),
            ("-n 4 --allreduce=noloco:period=4", "test_loss_average", True),
            ("-n 5 --allreduce=gossip" + SIMULATED, "test_loss_average", True),
            ("-n 3 --allreduce=ad-psgd" + SIMULATED, "test_loss_average", False),
        ):
            with self.subTest(words):
                summary = self.result(f"{TRAIN}{words} --steps=10")
                (folder,) = Path("results").iterdir()
                tested = self.result(f"eval --init={folder} --data=set --batch=2")
                self.assertAlmostEqual(tested["test_loss"], summary[loss], places=6)
                self.assertEqual((folder / "checkpoint-000000010").exists(), has_checkpoint)
                run_chorale(["convert", f"--init={folder}", f"--out={folder}/copy.safetensors"])
                self.assertEqual(
                    (folder / "copy.safetensors").read_bytes(),
                    (folder / summary["model_file"]).read_bytes(),
                )
            shutil.rmtree("results")

    def test_never_keeps_only_the_measurements(self):
        summary = self.result(TRAIN + "--steps=2 --checkpoint=never --out=run")
        self.assertEqual(names("run"), ["metrics.jsonl", "summary.json"])
        self.assertIsNone(summary["model_file"])

    def test_a_finished_simulation_can_be_extended(self):
        """The first part ends with an epoch, where batch norm statistics are averaged."""
        for method in ("one-shot --wire=top-k:ratio=0.1", "diloco:period=3", "double-buffered"):
            words = f"{OPEN_ENDED}-n 3 --allreduce={method} --platform=ideal".replace(
                "lenet", "cnn"
            )
            self.result(f"{words} --steps=20 --out=run")
            profile = Path("run/profile.txt").read_bytes()
            resumed = self.result(f"{words} --steps=25 --out=run --resume")
            whole = self.result(f"{words} --steps=25 --out=whole")
            for key in ("parameter_hash", "state_hash", "bytes_sent", "wire_error"):
                self.assertEqual(resumed[key], whole[key], (method, key))
            self.assertEqual(Path("run/profile.txt").read_bytes(), profile)
            self.assertEqual(len(Path("run/metrics.jsonl").read_text().splitlines()), 25)
            shutil.rmtree("run")
            shutil.rmtree("whole")

    def test_residuals_are_stored_in_the_order_of_the_other_vectors(self):
        """After one step, the momentum is what was sent, and a residual is what was not."""
        words = "-n 3 --allreduce=one-shot --wire=top-k:ratio=0.1 --weight-decay=0 --steps=1"
        self.result(f"{OPEN_ENDED}{words} --out=run".replace("lenet", "cnn"))
        path = "run/checkpoint-000000001"
        unsent = [section(f"{path}.worker-{rank}", "residuals") != 0 for rank in range(3)]
        nobody_sent = np.all(unsent, axis=0)
        momentum = section(path, "momentum")
        self.assertGreater(min(nobody_sent.sum(), np.count_nonzero(momentum)), 1000)
        self.assertEqual(np.count_nonzero(momentum[nobody_sent]), 0)


class EarlierResults(WithData):
    def test_files_of_the_user_are_refused(self):
        Path("run").mkdir()
        for name, words in (
            ("mine.safetensors", "--save=mine.safetensors"),
            ("mine.txt", "--profile-out=mine.txt"),
            ("run/model.safetensors", ""),
            ("run/model.safetensors", "--resume"),
            ("run/model.safetensors", "--checkpoint=never --save=run/model.safetensors"),
            ("run/failure.json", ""),
            ("run/profile.txt", "--platform=ideal"),
            ("run/meetings.txt", "-n 3 --allreduce=ad-psgd"),
        ):
            Path(name).write_text("mine")
            self.refused_without_change(f"{TRAIN}--steps=2 --out=run {words}", name)
            os.remove(name)

    def test_neither_train_nor_convert_replaces_a_model(self):
        self.result(TRAIN + "--steps=2 --out=run --save=a.safetensors")
        again = TRAIN + "--steps=2 --out=other --init=a.safetensors --save=a.safetensors"
        self.refused_without_change(again, "--save", "a.safetensors exists")
        self.result(TRAIN + "--steps=3 --out=longer")
        self.refused_without_change("convert --init=longer --out=a.safetensors", "exists")
        self.refused_without_change("convert --init=run --out=run/model.safetensors", "exists")
        run_chorale(["convert", "--init=run", "--out=a.safetensors"])  # It has these weights.

    def test_a_name_that_is_taken_during_the_run_loses_no_model(self):
        """The folder of --trace is created after the check of --save."""
        self.result(TRAIN + "--steps=2 --save=wanted.safetensors")
        for run, more in (("a", ""), ("b", "--checkpoint=never")):
            words = f"--steps=2 --out={run} --save={run}.safetensors --trace={run}.safetensors"
            self.refused(f"{TRAIN}{words} {more}", f"the model is in {run}/model.safetensors")
            self.assertEqual(
                Path(run, "model.safetensors").read_bytes(), Path("wanted.safetensors").read_bytes()
            )

    def test_an_extension_keeps_the_model_of_each_length(self):
        words = OPEN_ENDED + "--out=run --resume --save=a.safetensors --steps="
        models = []
        for steps in (2, 4, 4, 6):
            self.result(f"{words}{steps}")
            models.append(Path("a.safetensors").read_bytes())
        kept = ["earlier-model-2.safetensors", "earlier-model.safetensors", "model.safetensors"]
        self.assertEqual(names("run", "*.safetensors"), kept)
        self.assertEqual(
            [Path("run", name).read_bytes() for name in kept], [models[1], models[0], models[3]]
        )

    def test_an_older_checkpoint_resumes_only_into_a_new_folder(self):
        words = OPEN_ENDED + "-n 3 --allreduce=gossip --checkpoint=2 "
        self.result(words + "--steps=4 --out=run")
        older = words + "--resume=run/checkpoint-000000002 --steps="
        for steps in (3, 9):
            self.refused_without_change(f"{older}{steps}", "checkpoint-000000004", "--out")
        self.assertEqual(self.result(f"{older}3 --out=new")["resumed_at"], 2)
        os.remove("run/checkpoint-000000004")
        self.refused_without_change(f"{older}3", "finished at step 4")

    def test_an_unusable_checkpoint_is_kept(self):
        words = OPEN_ENDED + "-n 3 --allreduce=gossip --checkpoint=2 "
        self.result(words + "--steps=4 --out=run")
        os.rename("run/checkpoint-000000004.worker-1", "away")
        self.assertEqual(self.result(words + "--steps=8 --resume=run")["resumed_at"], 2)
        os.rename("away", "run/checkpoint-000000004.damaged.worker-1")
        mended = words + "--steps=5 --resume=run/checkpoint-000000004.damaged --out=new"
        self.assertEqual(self.result(mended)["resumed_at"], 4)

    def test_an_edited_log_is_kept(self):
        self.result(OPEN_ENDED + "--steps=2 --out=run")
        edited = Path("run/metrics.jsonl").read_text().replace(":", ": ")
        Path("run/metrics.jsonl").write_text(edited)
        self.result(OPEN_ENDED + "--steps=3 --resume=run")
        self.assertEqual(Path("run/metrics.earlier-1.jsonl").read_text(), edited)

    def test_a_log_without_a_checkpoint_is_kept(self):
        Path("run").mkdir()
        Path("run/metrics.jsonl").write_text('{"mine": 1}\n')
        self.result(OPEN_ENDED + "-n 3 --steps=2 --out=run --resume")
        self.assertEqual(names("run", "metrics.*"), ["metrics.earlier-1.jsonl", "metrics.jsonl"])
        self.assertEqual(Path("run/metrics.earlier-1.jsonl").read_text(), '{"mine": 1}\n')
        self.assertEqual(len(Path("run/metrics.jsonl").read_text().splitlines()), 2)

    def test_a_file_named_like_the_original_log_is_kept(self):
        Path("run").mkdir()
        Path("run/metrics.original.jsonl").write_text('{"mine": 1}\n')
        for words in "", SIMULATED:
            command = TRAIN + "--steps=2 --out=run" + words
            self.refused_without_change(command, "metrics.original.jsonl exists")

    def test_times_of_another_profile_are_kept(self):
        self.result(TRAIN + "--steps=2 --out=run" + SIMULATED)
        before = self.times_in("run")
        self.result("train --add-times=run --platform=ideal --profile=a100-amp")
        self.assertEqual(self.times_in("run/earlier-times-1"), before)
        self.assertNotEqual(self.times_in("run"), before)

    def times_in(self, folder):
        return [Path(folder, name).read_bytes() for name in ("metrics.jsonl", "summary.json")]


class BeforeTheFirstStep(WithData):
    def on_hosts(self, words, command=OPEN_ENDED):
        """Run three workers in the folders host0 to host2, which stand for separate disks."""
        for rank in range(3):
            Path(f"host{rank}").mkdir(exist_ok=True)
        enter = ["sh", "-c", 'cd "host$RANK" && exec "$@"', "-"]
        train = f"{command}{words}".replace("=set", "=../set").split()
        return run_chorale(["run", "-n", "3", "--", *enter, PROGRAM, *train], code=None)

    def expect_early(self, done, *fragments):
        self.assertIn(done.returncode, (1, 2, 3), done.stderr)
        for fragment in fragments:
            self.assertIn(fragment, done.stderr)
        logs = Path().glob("**/run/metrics.jsonl")
        self.assertEqual([log for log in logs if log.stat().st_size > 0], [])

    def test_a_folder_that_is_not_shared(self):
        Path("host1/run").mkdir(parents=True)
        for words in ("--allreduce=gossip", "--wire=top-k:ratio=0.1 --allreduce=one-shot"):
            done = self.on_hosts(f"{words} --steps=2 --out=run")
            self.expect_early(done, "rank 1", "shared file system")
        cure = "--allreduce=gossip --steps=2 --checkpoint=never --save=model.safetensors"
        self.assertEqual(self.on_hosts(cure).returncode, 0)
        self.assertEqual(self.on_hosts("--steps=2 --out=ring").returncode, 0)
        done = self.on_hosts("--steps=4 --resume=ring --out=run")
        self.expect_early(done, "rank 1", "shared file system")

    def test_copies_of_a_checkpoint_that_differ(self):
        self.result(OPEN_ENDED + "-n 3 --steps=4 --checkpoint=2 --out=first")
        for rank, step in enumerate((4, 4, 2)):
            Path(f"host{rank}").mkdir()
            shutil.copy(f"first/checkpoint-{step:09}", f"host{rank}/latest")
        words = "--steps=6 --resume=latest --out=run"
        self.expect_early(self.on_hosts(words), "latest differs between rank 0 and rank 2")
        shutil.copy("host0/latest", "host2/latest")
        self.assertEqual(self.on_hosts(words).returncode, 0)

    def test_copies_of_a_profile_that_differ(self):
        for rank, step in enumerate(("1ms", "1ms", "2ms")):
            Path(f"host{rank}").mkdir()
            Path(f"host{rank}/mine.txt").write_text(
                "model mine parameters=1000\ndevice mine\n"
                f"step fixed={step} per_image=0ms backward=0.5\n"
            )
        done = self.on_hosts("--steps=2 --out=run", "train --device=replay:mine.txt ")
        self.expect_early(done, "profile differs between rank 0 and rank 2")

    def test_a_limit_on_the_size_of_files(self):
        def limit():
            resource.setrlimit(resource.RLIMIT_FSIZE, (50_000, 50_000))

        for words in ("", "--checkpoint=never --save=a.safetensors"):
            done = self.run_chorale(f"{TRAIN}--steps=2 --out=run {words}", preexec_fn=limit)
            self.expect_early(done, "ulimit -f")

    def test_a_disk_that_is_too_small(self):
        """A model takes 76 KiB, and a checkpoint twice as much for each gossip worker."""
        if subprocess.run(["unshare", "-m", "true"], check=False).returncode != 0:
            self.skipTest("needs root, to mount a small disk")
        Path("disk").mkdir()
        mount = ["unshare", "-m", "sh", "-c", 'mount -t tmpfs -o size=1m - disk && "$@"', "-"]
        words = f"{TRAIN}-n 3 --allreduce=gossip --steps=4 --out=disk/run --checkpoint="
        run_command([*mount, PROGRAM, *f"{words}end".split()])
        done = run_command([*mount, PROGRAM, *f"{words}1".split()], code=1)
        self.assertIn("the disk has 1.0 MiB left", done.stderr)
        for more in "--checkpoint=end", "--checkpoint=never --save=disk/a.safetensors":
            words = f"{TRAIN}{more} --out=disk/run --steps="
            run_command([*mount, PROGRAM, *f"{words}1000".split()])
            done = run_command([*mount, PROGRAM, *f"{words}4500".split()], code=1)
            self.assertIn("train fewer steps", done.stderr)

    def test_settings_with_which_nothing_is_learnt(self):
        Path("empty.txt").write_text("# nothing\n")
        self.refused(TRAIN + "--recipe=empty.txt", "empty.txt", "sets no option")
        words = "train --data=set --model=resnet18 --image-size=32 --batch=1 --steps=1"
        self.refused(words, "one value per channel")
