"""--save, --init, chorale eval and chorale convert. The oracle is a reader and a writer of a few
lines of numpy.
"""

import json
import os
import resource
import struct
import tarfile
import zipfile
from pathlib import Path

import numpy as np

from tests.cli.trainings import InFolder, images_of, write_idx
from tests.running import PROGRAM

TRAIN = "train --data=set --batch=4 --threads=1 --steps=4 --eval=end --lr-schedule=constant "
CNN = TRAIN + "--model=cnn --image-size=12 "
EVAL = "eval --data=set --batch=4 --threads=1 "
TYPES = {"F32": "<f4", "F16": "<f2", "BF16": "<u2", "I64": "<i8", "F64": "<f8"}
RELEASED = Path(__file__).resolve().parent.parent / "stored"
SANITIZED = b"__asan_init" in Path(PROGRAM).read_bytes()


def split(path):
    data = Path(path).read_bytes()
    start = 8 + struct.unpack("<Q", data[:8])[0]
    return json.loads(data[8:start]), data[start:]


def join(path, header, data):
    text = header if isinstance(header, bytes) else json.dumps(header).encode()
    Path(path).write_bytes(struct.pack("<Q", len(text)) + text + data)


def load(path):
    header, data = split(path)
    metadata = header.pop("__metadata__", None)
    return {
        name: np.frombuffer(data[slice(*t["data_offsets"])], TYPES[t["dtype"]]).reshape(t["shape"])
        for name, t in header.items()
    }, metadata


def save(path, tensors, metadata=None):
    header, data = {"__metadata__": metadata} if metadata else {}, b""
    for name, tensor in sorted(tensors.items()):
        dtype = next(key for key, value in TYPES.items() if tensor.dtype == value)
        header[name] = {
            "dtype": dtype,
            "shape": tensor.shape,
            "data_offsets": [len(data), len(data) + tensor.nbytes],
        }
        data += tensor.tobytes()
    join(path, header, data)


def section(path, name):
    data = Path(path).read_bytes()
    line = data[: data.index(b"\n") + 1]
    at = len(line) + int(line.split()[4])
    for entry in json.loads(data[len(line) : at])["sections"]:
        if entry["name"] == name:
            return np.frombuffer(data[at : at + entry["bytes"]], "<f4")
        at += entry["bytes"]
    return None


def parameters_of(path):
    return np.concatenate(
        [t.ravel() for name, t in load(path)[0].items() if name.endswith(("weight", "bias"))]
    )


def capped():
    if not SANITIZED:  # ASan reserves terabytes of addresses.
        resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30))
    resource.setrlimit(resource.RLIMIT_CPU, (10, 10))


class Weights(InFolder):
    def setUp(self):
        super().setUp()
        for folder, classes in (("set", 3), ("other", 5)):
            labels = np.arange(60) % classes
            write_idx(folder, "train", images_of(labels), labels)
            write_idx(folder, "t10k", images_of(labels[:21], seed=2), labels[:21])

    def succeeds(self, words):
        done = self.run_chorale(words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def same_files(self, one, other):
        self.assertTrue(Path(one).read_bytes() == Path(other).read_bytes())

    def test_gossip_saves_its_average(self):
        words = CNN + "-n 3 --allreduce=gossip --ema=0.5 "
        run = self.result(words + "--out=run --save=run/m.safetensors")
        self.assertEqual(len(set(run["parameter_hash"])), 3)
        files = {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}
        for workers in (1, 2, 5):
            tested = self.result(f"{EVAL}--init=run/m.safetensors -n {workers}")
            self.assertEqual(
                [tested[key] for key in ("top1", "top5", "test_loss", "images")],
                [run["top1_average"], run["top5_average"], run["test_loss_average"], 21],
            )
        self.assertAlmostEqual(
            self.result(EVAL + "--init=run")["test_loss"], run["test_loss_average"], 5
        )
        self.assertAlmostEqual(
            self.result(EVAL + "--init=run --ema")["test_loss"], run["test_loss_ema"], 5
        )
        self.assertEqual(
            files, {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}
        )
        own = [
            section(f"run/checkpoint-000000004.worker-{rank}", "parameters") for rank in range(3)
        ]
        np.testing.assert_allclose(parameters_of("run/m.safetensors"), np.mean(own, 0), atol=1e-6)
        self.result(
            words.replace("--ema=0.5", "--platform=ethernet-1g") + "--save=replicas.safetensors"
        )
        self.same_files("replicas.safetensors", "run/m.safetensors")

    def test_a_run_that_ends_in_mid_round_gives_its_average(self):
        words = CNN + "-n 3 --shard=label --allreduce="
        run = self.result(words + "diloco:period=3 --out=run --save=m.safetensors")
        self.assertEqual(len(set(run["state_hash"])), 3)
        self.assertEqual(
            self.succeeds("convert --init=run --save=converted.safetensors").stderr, ""
        )
        converted = load("converted.safetensors")[0]
        for name, tensor in load("m.safetensors")[0].items():
            np.testing.assert_allclose(converted[name], tensor, 1e-6, 1e-6, err_msg=name)

    def test_the_final_model_of_an_earlier_release_is_not_taken_for_the_average(self):
        with tarfile.open(RELEASED / "0.8.0/runs.tar.gz") as tar:
            tar.extractall()
        self.assertEqual(self.succeeds("convert --init=noloco --save=a.safetensors").stderr, "")
        summary = json.loads(Path("noloco/summary.json").read_text())
        summary["parameter_hash"][1] = "0" * 16  # The two workers now seem to differ.
        Path("noloco/summary.json").write_text(json.dumps(summary))
        self.refused("convert --init=noloco --save=b.safetensors", "worker 0's model", "resume")
        done = self.succeeds("convert --init=noloco/final-model --save=b.safetensors")
        self.assertEqual(done.stderr.count("worker 0's model"), 1)
        self.result(f"train {Path('noloco/options').read_text()} --steps=98 --resume=noloco")
        self.succeeds("convert --init=noloco --save=c.safetensors")
        np.testing.assert_allclose(
            parameters_of("c.safetensors"), parameters_of("a.safetensors"), atol=1e-6
        )

    def test_a_folder_whose_run_went_on_unsaved_is_refused(self):
        for method in ("ring", "double-buffered"):
            words = f"{CNN}--allreduce={method} "
            self.result(f"{words}--steps=2 --out={method}")
            self.result(f"{words}--resume={method} --checkpoint=never")
            for command in (EVAL, CNN, "convert --save=m.safetensors "):
                self.refused(f"{command}--init={method}", "ended at step 4", "saved at step 2")
            self.result(f"{EVAL}--init={method}/checkpoint-000000002")
            run = self.result(f"{words}--resume={method} --save=m.safetensors")
            self.assertEqual(
                self.result(EVAL + "--init=m.safetensors")["test_loss"], run["test_loss"]
            )
            os.remove("m.safetensors")

    def test_a_resumed_run_remembers_its_initial_weights(self):
        self.assertIsNone(self.result(CNN + "--out=scratch --save=m.safetensors")["init_hash"])
        self.refused(CNN + "--out=scratch --resume --init=m.safetensors", "other weights (random")
        save("foreign.safetensors", load("m.safetensors")[0])
        words = CNN + "-n 3 --allreduce=gossip --out=run --resume "
        first = self.result(words + "--init=foreign.safetensors --save=tuned.safetensors")
        self.assertRegex(first["init_hash"], "^[0-9a-f]{16}$")
        self.refused(words + "--init=tuned.safetensors", "other weights (foreign.safetensors)")
        for more in (
            "--steps=5",
            "--steps=6 --init=foreign.safetensors",
            "--steps=40 --tolerate=1 --inject=die=1@36",
        ):
            run = self.result(words + more)
            self.assertEqual(
                (run["init"], run["init_hash"], run["data"]["mean"]),
                ("foreign.safetensors", first["init_hash"], first["data"]["mean"]),
            )
        self.assertEqual(run["workers"], 2)

    def test_the_normalisation_is_shown(self):
        self.result(CNN + "--save=m.safetensors")
        save("foreign.safetensors", load("m.safetensors")[0])
        for file, values, notes in (
            ("m", [0.286] * 3 + [0.353] * 3, 0),
            ("foreign", [0.485, 0.456, 0.406, 0.229, 0.224, 0.225], 1),
        ):
            for command in (EVAL + "--image-size=12 --check-data=no ", CNN):
                done = self.succeeds(f"{command}-n 2 --init={file}.safetensors --json")
                run = json.loads(done.stdout)
                shown = run.get("data", run)
                np.testing.assert_allclose(shown["mean"] + shown["std"], values, 1e-6)
                self.assertEqual(done.stderr.count("ImageNet's is assumed"), notes)

    def test_out_and_in_again_changes_no_bit(self):
        # a whole epoch
        run = self.result(CNN + "-n 3 --steps=5 --ema=0.5 --out=run --save=m.safetensors")
        self.succeeds("convert --init=run --save=converted.safetensors")
        self.succeeds("convert --init=m.safetensors --save=copy.safetensors")
        self.same_files("m.safetensors", "converted.safetensors")
        self.same_files("m.safetensors", "copy.safetensors")
        self.assertAlmostEqual(
            self.result(EVAL + "--init=run --ema")["test_loss"], run["test_loss_ema"], 5
        )
        for words in ("-n 2", "-n 2 --platform=ethernet-1g"):
            again = self.result(f"{TRAIN}--init=m.safetensors --lr=0 --seed=9 {words}")
            self.assertEqual((again["model"], again["image_size"]), ("cnn", 12))
            self.assertEqual(again["parameter_hash"][0], run["parameter_hash"][0])
        metadata = load("m.safetensors")[1]
        self.assertEqual(
            [metadata[key] for key in ("chorale_model", "classes", "image_size")],
            ["cnn", "3", "12"],
        )
        np.testing.assert_allclose(
            json.loads(metadata["mean"]) + json.loads(metadata["std"]),
            [0.286] * 3 + [0.353] * 3,
            1e-6,
        )

    def test_prefixes_and_half_precision(self):
        self.result(CNN + "--save=m.safetensors")
        tensors = {name: t for name, t in load("m.safetensors")[0].items() if t.dtype == np.float32}
        for prefix, pack, unpack in (
            ("module._orig_mod.", lambda t: t.astype("<f2"), lambda t: t.astype("<f4")),
            (
                "_orig_mod.module.",
                lambda t: (t.view("<u4") >> 16).astype("<u2"),
                lambda t: (t.astype("<u4") << 16).view("<f4"),
            ),
        ):
            save("in.safetensors", {prefix + name: pack(t) for name, t in tensors.items()})
            self.succeeds("convert --init=in.safetensors --save=out.safetensors")
            read = load("out.safetensors")[0]
            os.remove("out.safetensors")
            for name, tensor in tensors.items():
                np.testing.assert_array_equal(read[name], unpack(pack(tensor)))

    def test_a_shared_prefix_is_ignored_and_transformers_is_named(self):
        self.result(CNN + "--save=own.safetensors")
        tensors, _ = load("own.safetensors")
        for prefix in "backbone.", "net.module.encoder.":
            save(
                "wrapped.safetensors",
                {prefix + name: value for name, value in tensors.items()},
                {"chorale_model": "cnn", "image_size": "12"},
            )
            done = self.run_chorale("convert --init=wrapped.safetensors --out=plain.safetensors")
            self.assertEqual(done.returncode, 0, done.stderr)
            plain, _ = load("plain.safetensors")
            self.assertEqual(plain.keys(), tensors.keys())
            for name, value in tensors.items():
                np.testing.assert_array_equal(plain[name], value)
        first = np.zeros((64, 3, 7, 7), "<f4")
        save("other.safetensors", {"resnet.embedder.embedder.convolution.weight": first})
        self.refused("convert --init=other.safetensors --save=o.safetensors", "transformers")

    def test_a_head_of_another_size_starts_anew(self):
        self.result(CNN + "--save=m.safetensors")
        self.result(CNN + "--data=other --lr=0 --save=fresh.safetensors")
        old, fresh = load("m.safetensors")[0], load("fresh.safetensors")[0]
        save(
            "headless.safetensors",
            {name: t for name, t in old.items() if not name.startswith("fc.")},
        )
        for file in ("m", "headless"):
            done = self.succeeds(
                f"{CNN}-n 2 --data=other --init={file}.safetensors --lr=0 --save=new.safetensors"
            )
            self.assertEqual(done.stderr.count("layer fc starts anew"), 1)
            new = load("new.safetensors")[0]
            os.remove("new.safetensors")
            np.testing.assert_array_equal(new["conv4.weight"], old["conv4.weight"])
            np.testing.assert_array_equal(new["fc.weight"], fresh["fc.weight"])
        self.refused(EVAL + "--data=other --init=m.safetensors", "5 classes", "has 3")

    def test_a_run_keeps_the_normalisation_of_its_weights(self):
        self.result(CNN + "--save=m.safetensors")
        save("foreign.safetensors", load("m.safetensors")[0])
        words = CNN + "--init=foreign.safetensors "
        unbroken = self.result(words + "--save=tuned.safetensors")
        np.testing.assert_allclose(
            json.loads(load("tuned.safetensors")[1]["mean"]), [0.485, 0.456, 0.406], 1e-6
        )
        self.assertNotEqual(
            unbroken["parameter_hash"], self.result(CNN + "--init=m.safetensors")["parameter_hash"]
        )
        self.result(words + "--steps=2 --out=run")
        self.assertEqual(
            self.result(CNN + "--out=run --resume")["parameter_hash"], unbroken["parameter_hash"]
        )
        self.assertEqual(self.result(EVAL + "--init=run")["test_loss"], unbroken["test_loss"])
        Path("config.json").write_text(
            json.dumps(
                {
                    "architecture": "cnn",
                    "pretrained_cfg": {
                        "mean": [0.286] * 3,
                        "std": [0.353] * 3,
                        "input_size": [3, 12, 12],
                    },
                }
            )
        )
        self.assertEqual(
            self.result(EVAL + "--init=foreign.safetensors")["test_loss"],
            self.result(EVAL + "--init=m.safetensors")["test_loss"],
        )
        for text, fragment in (
            ('{"pretrained_cfg": {},}', "line 1"),
            ('{"architecture": "x", "pretrained_cfg": {}}', "not cnn"),
        ):
            Path("config.json").write_text(text)
            self.refused(EVAL + "--init=foreign.safetensors", "config.json", fragment)

    def test_checkpoints_of_every_release_convert(self):
        for archive in RELEASED.glob("*/runs.tar.gz"):
            with tarfile.open(archive) as tar:
                tar.extractall(archive.parent.name)
            paths = [
                *Path(archive.parent.name).glob("*/checkpoint-?????????"),
                *Path(archive.parent.name).glob("*/final-model"),
            ]
            self.assertGreater(len(paths), 3)
            for path in paths:
                parts = (
                    [path]
                    if section(path, "parameters") is not None
                    else list(path.parent.glob(path.name + ".worker-*"))
                )
                for name, flag in (("parameters", ""), ("ema", " --ema")):
                    if section(parts[0], name) is not None:
                        self.succeeds(f"convert --init={path} --save=m.safetensors{flag}")
                        mean = np.mean(
                            [section(part, name) for part in parts], 0, np.float64
                        ).astype("f4")
                        np.testing.assert_array_equal(
                            parameters_of("m.safetensors"), mean, str(path)
                        )
                        os.remove("m.safetensors")

    def test_resnet20(self):
        for size in (28, 32):
            run = self.result(f"{TRAIN}--model=resnet20 --image-size={size} --steps=1 --out={size}")
            # the figure for 10 classes, less 7 rows of fc
            self.assertEqual(run["parameters"], 272474 - 7 * 65)
            self.assertEqual(self.result(f"{EVAL}--init={size}")["test_loss"], run["test_loss"])

    def test_bad_files_get_one_line(self):
        self.result(CNN + "--out=run --save=m.safetensors")
        tensors, metadata = load("m.safetensors")
        header, data = split("m.safetensors")
        whole, conv = Path("m.safetensors").read_bytes(), header["conv1.weight"]

        def refused(*fragments, words=""):
            self.refused(f"{EVAL}-n 2 --init=bad {words}", "bad", *fragments, preexec_fn=capped)

        for contents, fragment in (
            (b"", "neither"),
            (whole[:100], "truncated"),
            (whole[:-1], "truncated"),
            (whole + b"x", "too long"),
            (b"\xff" * 8 + whole[8:], "truncated"),
            (b"\x80\x02\x8a\x0alegacy", "torch.load"),
            (b"version https://git-lfs", "git lfs pull"),
        ):
            Path("bad").write_bytes(contents)
            refused(fragment)
        for text, fragment in (
            (b"{" + b" " * (5 << 20) + b"}", "limit"),
            (b'{"a":' + b"[" * 10**6, "invalid"),
            (b'{"a":[' + b"{}," * 10**6 + b"{}]}", "tensor a"),
            (b'{"a":1,"a":1}', "duplicate"),
        ):
            join("bad", text, b"")
            refused(fragment)
        for change, fragment in (
            ({"shape": [1 << 40, 1 << 40]}, "invalid shape"),
            ({"shape": [1 << 50]}, "contradicts"),
            ({"dtype": "F16"}, "contradicts"),
            ({"shape": [3, 16, 3, 3]}, "[16, 3, 3, 3]"),
            ({"data_offsets": [at + 4 for at in conv["data_offsets"]]}, "gap"),
        ):
            join("bad", {**header, "conv1.weight": {**conv, **change}}, data)
            refused("conv1.weight", fragment)
        for name, tensor, fragment in (
            ("bn2.bias", None, "missing"),
            ("fc.bias", None, "missing"),
            ("fc.weight", None, "missing"),
            ("extra", np.zeros(1, "f4"), "not part"),
            ("bn1.bias", np.full(16, np.nan, "f4"), "not finite"),
            ("bn1.running_var", -np.ones(16, "f4"), "negative"),
            ("bn1.bias", np.zeros(16), "F64"),
        ):
            save("bad", {key: t for key, t in {**tensors, name: tensor}.items() if t is not None})
            refused(name, fragment)
        for change, fragment in (
            ({"classes": "4"}, "contradicts"),
            ({"std": "[1, 0, 1]"}, "std"),
            ({"mean": "x"}, "mean"),
            ({"image_size": "99999"}, "99999"),
            ({"chorale_model": "lenet"}, "missing"),
        ):
            save("bad", tensors, {**metadata, **change})
            refused(fragment)
        save("bad", tensors, metadata)
        refused("holds cnn", words="--model=lenet")
        refused("moving average", words="--ema")
        with zipfile.ZipFile("bad", "w") as archive:
            archive.writestr("model/data.pkl", "x")
        refused("torch.load")
        os.remove("bad")
        os.mkfifo("bad")
        refused("regular file")
        self.refused(EVAL + "--init=run --ema", "no moving average")
        self.refused(CNN + "--save=m.pth", ".safetensors")
        self.refused(CNN + "--save=nowhere/m.safetensors", "nowhere")
