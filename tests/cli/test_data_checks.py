"""An accuracy describes the data that the user means: rejected data sets, samples and defaults."""

import io
import json
import os
import shutil
import struct
import tarfile
import zlib
from pathlib import Path

import numpy as np

from tests.cli.test_weights import load, save
from tests.cli.trainings import InFolder, images_of, write_idx

QUICK = "train --model=cnn --batch=2 --threads=1 --steps=1 --lr-schedule=constant --data=set "
TRAIN = QUICK + "--image-size=8 --checkpoint=never "
EVAL = "eval --init=model.safetensors --threads=1 --data=set "
PACK = "data pack set --out=set.pack "
CLASSES = ("ant", "bee", "cat")


def png(pixels: np.ndarray, bits: int = 8) -> bytes:
    """Encode an array of the shape (height, width) or (height, width, 3)."""
    height, width = pixels.shape[:2]
    colour_type = 2 if pixels.ndim == 3 else 0
    header = b"IHDR" + struct.pack(">2I5B", width, height, bits, colour_type, 0, 0, 0)
    rows = b"".join(b"\0" + row.astype(f">u{bits // 8}").tobytes() for row in pixels)
    data = b"\x89PNG\r\n\x1a\n"
    for chunk in header, b"IDAT" + zlib.compress(rows, 1), b"IEND":
        data += struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk))
    return data


def noise(*shape: int) -> np.ndarray:
    return np.random.default_rng(1).integers(0, 256, shape)


IMAGE = png(noise(8, 8))


def fill(folder: str, count: int, image: bytes = IMAGE, ending: str = "png") -> None:
    Path(folder).mkdir(parents=True, exist_ok=True)
    for number in range(count):
        Path(folder, f"{number}.{ending}").write_bytes(image)


def fill_classes(folder: str, count: int, image: bytes = IMAGE) -> None:
    for name in CLASSES:
        fill(f"{folder}/{name}", count, image)


def write_tar(path: str, entries: dict[str, bytes]) -> None:
    Path(path).parent.mkdir(exist_ok=True)
    with tarfile.open(path, "w") as archive:
        for name, data in entries.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))


def write_shard(path: str, labels: list[int | None]) -> None:
    entries = {}
    for number, label in enumerate(labels):
        entries[f"{number}.png"] = IMAGE
        if label is not None:
            entries[f"{number}.cls"] = str(label).encode()
    write_tar(path, entries)


def set_data_rules(path: str, rules: int) -> None:
    """Make a checkpoint say that its run began under earlier rules. checkpoint.h has the format."""
    first_line, _, rest = Path(path).read_bytes().partition(b"\n")
    length = int(first_line.split()[4])
    header = rest[:length].replace(b'"data-rules": "6"', b'"data-rules": "%d"' % rules)
    assert header != rest[:length]
    Path(path).write_bytes(
        first_line[:-8] + b"%08x\n" % zlib.crc32(header) + header + rest[length:]
    )


class WithSet(InFolder):
    def make_model(self) -> None:
        """Write model.safetensors, which takes every image for an ant."""
        fill_classes("source", 1)
        self.result(TRAIN.replace("=set", "=source") + "--save=trained.safetensors")
        tensors, metadata = load("trained.safetensors")
        tensors["fc.weight"] = np.zeros_like(tensors["fc.weight"])
        tensors["fc.bias"] = np.array([1, 0, 0], "<f4")
        save("model.safetensors", tensors, metadata)

    def rejected(self, *fragments: str) -> None:
        """Training and packing fail before they write a result, and inspecting says why."""
        self.refused(TRAIN, *fragments)
        self.refused(PACK, *fragments)
        self.assertFalse(os.path.exists("set.pack"))
        faults = " ".join(self.result("data inspect set")["faults"])
        for fragment in fragments:
            self.assertIn(fragment, faults)


class Faults(WithSet):
    def test_a_single_class_in_any_format(self) -> None:
        fill("set/train/photos/ant", 2)
        fill("set/train/photos/bee", 2)
        self.rejected("class photos")
        self.assertEqual(self.result(TRAIN + "--check-data=no")["data"]["classes"], 1)
        shutil.rmtree("set")
        write_shard("set/train.tar", [1, 1, 1])
        self.rejected("class 1")
        shutil.rmtree("set")
        write_idx("set", "train", images_of([0, 1]), [0, 1])
        write_idx("set", "t10k", images_of([1, 1]), [1, 1])
        self.rejected("all test images", "class 1")

    def test_validation_images_without_labels(self) -> None:
        self.make_model()
        fill_classes("set/train", 2)
        fill_classes("set/test", 1)  # must not take their place
        for folder in "set/val", "set/val/images":
            with self.subTest(folder):
                fill(folder, 5)
                self.rejected("5 images without labels")
                self.refused(EVAL, "5 images without labels")
                self.assertIsNone(self.result(TRAIN + "--eval=never")["top1"])
                shutil.rmtree("set/val")

    def test_shards_without_labels(self) -> None:
        write_shard("set/train.tar", [0, 1, 2])
        write_shard("set/test.tar", [None] * 4)
        self.assertIsNone(self.result(TRAIN)["top1"])
        write_shard("set/val.tar", [None] * 4)
        self.rejected("4 of 4 test images are left out")

    def test_validation_and_test_shards_are_not_joined(self) -> None:
        write_shard("set/train.tar", [0, 1, 2])
        write_shard("set/val.tar", [0, 1])
        write_shard("set/test.tar", [0, 1, 2])
        self.assertEqual(self.result(TRAIN)["data"]["test_images"], 2)
        Path("set/train-1.tar.gz").write_bytes(b"compressed")
        self.rejected("train-1.tar.gz")

    def test_eval_does_not_fall_back_to_the_training_images(self) -> None:
        self.make_model()
        fill_classes("set/train", 2)
        self.assertEqual(self.result(EVAL)["images"], 6)
        for folder in "set/test", "set/held_out/ant":
            fill(folder, 2)
            self.refused(EVAL, "only training images", Path(folder).parts[1])
            shutil.rmtree(Path(*Path(folder).parts[:2]))

    def test_a_class_without_a_readable_file(self) -> None:
        fill_classes("set/train", 70)
        fill("set/train/dog", 1, b"BM", "bmp")
        self.rejected("class dog")
        os.remove("set/train/dog/0.bmp")
        fill("set/train/dog", 1, IMAGE[:40])
        self.rejected("dog/0.png")

    def test_a_class_of_a_tar_file_in_another_format(self) -> None:
        entries = {f"all/{name}/{k}.png": IMAGE for name in CLASSES for k in range(2)}
        write_tar("set/train.tar", {**entries, "all/README": b"text"})
        self.assertEqual(self.result(TRAIN)["data"]["train_images"], 6)
        write_tar("set/train.tar", {**entries, "all/dog/0.bmp": b"BM"})
        self.rejected("class dog")

    def test_a_tested_class_without_training_images(self) -> None:
        fill_classes("set/train", 2)
        fill_classes("set/val", 2)
        fill("set/train/dog", 0)
        fill("set/val/dog", 2)
        self.rejected("class dog has no training image")

    def test_a_split_among_the_classes(self) -> None:
        for name in "abcdef":
            fill(f"set/{name}", 1)
        fill("set/test_tube", 1)
        fill("set/g", 1)
        self.assertEqual(self.result(TRAIN)["data"]["classes"], 8)
        shutil.rmtree("set/test_tube")
        fill("set/val/a", 1)
        self.rejected("folder val")
        os.rename("set", "classes")
        os.mkdir("set")
        os.rename("classes", "set/train")
        self.rejected("folder val")

    def test_test_images_that_are_links_to_the_training_images(self) -> None:
        fill_classes("set/train", 2)
        os.symlink("train", "set/val")
        self.rejected("same file")
        shutil.rmtree("set")
        write_shard("set/train.tar", [0, 1, 2])
        os.link("set/train.tar", "set/val.tar")
        self.rejected("same file")

    def test_an_idx_or_cifar_test_file_that_links_to_the_training_file(self) -> None:
        labels = np.arange(6) % 3
        write_idx("set", "train", images_of(labels), labels)
        for name in os.listdir("set"):
            os.symlink(name, "set/" + name.replace("train", "t10k"))
        self.rejected("same file")
        shutil.rmtree("set")
        os.mkdir("set")
        for number in range(1, 6):
            records = b"".join(bytes([label]) + bytes(3 * 32 * 32) for label in range(3))
            Path(f"set/data_batch_{number}.bin").write_bytes(records)
        os.symlink("data_batch_4.bin", "set/test_batch.bin")
        self.rejected("same file")

    def test_images_that_are_left_out(self) -> None:
        fill_classes("set/train", 4)
        fill("set/train/ant", 9, b"a caption", "txt")
        self.assertEqual(self.result(TRAIN)["data"]["train_images"], 12)
        fill("set/train/ant", 3, b"II", "tiff")
        self.rejected("3 of 15 training images are left out")

    def test_one_percent_of_the_images_may_be_undecodable(self) -> None:
        fill_classes("set/train", 100)
        fill_classes("set/val", 10)
        fill("set/train/bee", 3, IMAGE[:40])
        fill("set/val/cat", 1, b"")
        data = self.result(TRAIN + "-n 3")["data"]
        self.assertEqual((data["train_images"], data["test_images"]), (297, 29))
        fill("set/train/bee", 4, IMAGE[:40])
        self.rejected("4 of 300 checked training images")

    def test_the_summary_counts_what_any_worker_could_not_decode(self) -> None:
        fill_classes("set/train", 2)
        fill_classes("set/val", 100)
        for name in CLASSES:
            fill(f"set/val/{name}", 7, b"")
        summary = self.result(TRAIN + "-n 3 --check-data=no")
        self.assertEqual(summary["data"]["test_images"], 279)
        self.assertEqual(self.run_chorale(PACK + "--check-data=no").returncode, 0)
        self.refused(TRAIN.replace("=set", "=set.pack"), "21 of 306")


class Samples(WithSet):
    def test_each_class_has_its_share(self) -> None:
        self.make_model()
        for name, count in zip(CLASSES, (10, 20, 70)):
            fill(f"set/{name}", count)
        Path("set").rename("val")
        fill_classes("set/train", 1)
        Path("val").rename("set/val")
        for words in "--batch=16", "--batch=3 -n 3":
            result = self.result(EVAL + "--eval-images=20 " + words)
            self.assertEqual((result["images"], result["top1"]), (20, 0.1))

    def test_all_runs_test_the_same_images(self) -> None:
        labels = sorted([0, 1, 2] * 20)
        write_idx("set", "train", images_of(labels), labels)
        write_idx("set", "t10k", images_of(labels, seed=2), labels)
        frozen = TRAIN.replace("cnn", "lenet") + "--lr=0 --eval-images=7 "
        one = self.result(frozen)
        self.assertEqual(one["data"]["test_images"], 7)
        for words in "-n 3", "-n 5 --platform=ideal --profile=p100-fp32":
            self.assertEqual(self.result(frozen + words)["test_loss"], one["test_loss"])


class Defaults(WithSet):
    def defaults(self, pixels: np.ndarray, words: str = "") -> tuple[int, str]:
        shutil.rmtree("set", ignore_errors=True)
        fill_classes("set", 1, png(pixels))
        summary = self.result(QUICK + words)
        return summary["image_size"], summary["data"]["augment"]

    def test_only_colour_photographs_are_cropped_and_flipped(self) -> None:
        grey = noise(28, 28)
        drawing = np.full((96, 96, 3), (250, 240, 200))
        drawing[20:50, 30:60] = 200, 0, 0
        self.assertEqual(self.defaults(noise(28, 28, 3)), (64, "crop-flip"))
        self.assertEqual(self.defaults(grey), (64, "none"))
        self.assertEqual(self.defaults(np.stack([grey] * 3, axis=2)), (64, "none"))
        self.assertEqual(self.defaults(drawing)[1], "none")
        self.assertEqual(self.defaults(grey, "--augment=crop-flip")[1], "crop-flip")

    def test_the_size_is_that_of_the_images_within_bounds(self) -> None:
        self.assertEqual(self.defaults(noise(96, 130))[0], 96)
        self.assertEqual(self.defaults(noise(375, 500, 3)), (224, "crop-flip"))
        self.assertEqual(self.defaults(noise(96, 96), "--image-size=16")[0], 16)

    def test_the_checkpoint_and_the_model_record_the_size(self) -> None:
        self.defaults(noise(72, 72), "-n 3 --batch=1 --out=run")
        resumed = self.result(QUICK.replace("steps=1", "steps=2") + "-n 3 --batch=1 --resume=run")
        self.assertEqual(resumed["image_size"], 72)
        for weights in "run", "run/checkpoint-000000002":
            self.assertEqual(self.result(f"eval --init={weights} --data=set")["image_size"], 72)

    def test_a_pack_keeps_the_size_and_the_augmentation_of_small_images(self) -> None:
        fill_classes("set", 1, png(noise(28, 28)))
        self.assertIn("28 x 28", self.run_chorale(PACK).stdout)
        ours, packed = self.result(QUICK), self.result(QUICK.replace("=set", "=set.pack"))
        self.assertEqual(packed["parameter_hash"], ours["parameter_hash"])

    def test_a_run_under_the_rules_of_0_8_0_keeps_its_faults(self) -> None:
        fill("set/train/only", 4)
        self.result(QUICK + "--image-size=8 --check-data=no --out=run")
        (checkpoint,) = map(str, Path("run").glob("checkpoint-*"))
        longer = QUICK.replace("steps=1", "steps=2") + "--resume=run"
        self.refused(longer, "class")
        set_data_rules(checkpoint, 4)
        self.assertEqual(self.result(longer)["data_rules"], 4)
        self.assertEqual(self.result(longer.replace("steps=2", "steps=3"))["data_rules"], 4)

    def test_a_run_under_the_rules_of_0_8_0_joins_validation_and_test_shards(self) -> None:
        write_shard("set/train.tar", [0, 1, 2])
        write_shard("set/val-0.tar", [0, 1, 2])
        write_shard("set/val-1.tar", [0, 1])
        self.result(QUICK + "--image-size=8 --out=run")
        (checkpoint,) = map(str, Path("run").glob("checkpoint-*"))
        set_data_rules(checkpoint, 4)
        Path("set/val-0.tar").rename("set/test.tar")
        resumed = self.result(QUICK.replace("steps=1", "steps=2") + "--resume=run")
        self.assertEqual(resumed["data"]["test_images"], 5)


class Weights(WithSet):
    def test_eval_knows_the_images_that_a_model_was_trained_on(self) -> None:
        fill_classes("set", 3)
        fill_classes("other", 3, png(noise(8, 8) // 2))  # Only its pixels differ.
        self.result(QUICK + "--image-size=8 --out=all")
        self.result(QUICK + "--image-size=8 --out=most --holdout=3")
        converted = self.run_chorale("convert --init=all/checkpoint-000000001 --save=c.safetensors")
        self.assertEqual(converted.returncode, 0, converted.stderr)
        for weights in "all", "all/checkpoint-000000001", "c.safetensors":
            command = f"eval --init={weights} --threads=1 "
            self.refused(command + "--data=set --holdout=3", "pass --holdout=0")
            self.assertEqual(self.result(command + "--data=other --holdout=3")["images"], 3)
            for data, is_trained_on in ("set", True), ("other", False):
                done = self.run_chorale(command + f"--data={data}")
                self.assertEqual(done.returncode, 0, done.stderr)
                self.assertEqual("training accuracy" in done.stderr, is_trained_on)
        self.refused("eval --init=most --data=set --holdout=6", "pass --holdout=3")
        self.refused("eval --init=most --data=set", "pass --holdout=3")
        self.assertEqual(self.result("eval --init=most --data=set --holdout=3")["images"], 3)

    def test_further_training_does_not_test_the_images_of_the_first(self) -> None:
        fill_classes("set", 3)
        self.result(QUICK + "--image-size=8 --out=all")
        self.result(QUICK + "--image-size=8 --out=most --holdout=3")
        self.refused(TRAIN + "--init=all --holdout=3", "pass --holdout=0")
        for words in "--init=most --holdout=3", "--init=all --holdout=3 --check-data=no":
            self.assertEqual(self.result(TRAIN + words)["data"]["test_images"], 3)

    def test_eval_needs_the_data_of_a_model_with_ten_other_classes(self) -> None:
        write_idx("set", "train", images_of(range(10), side=20), range(10))
        write_idx("set", "t10k", images_of(range(10), side=20, seed=2), range(10))
        self.result(TRAIN + "--save=model.safetensors")
        self.refused("eval --init=model.safetensors --eval-images=10", "pass --data=DIR")
        self.assertEqual(self.result(EVAL)["images"], 10)

    def test_eval_needs_the_normalisation_of_foreign_weights(self) -> None:
        self.make_model()
        fill_classes("set", 1)
        save("model.safetensors", load("model.safetensors")[0], None)
        done = self.run_chorale(EVAL + "--image-size=8")
        self.assertEqual((done.returncode, done.stdout), (2, ""))
        example = done.stderr[done.stderr.index("{") : done.stderr.rindex("}") + 1]
        Path("config.json").write_text(example)
        mean = json.loads(example)["pretrained_cfg"]["mean"]
        self.assertEqual(self.result(EVAL + "--image-size=8")["mean"], mean)


class UsersFiles(WithSet):
    def test_pack_replaces_no_file(self) -> None:
        Path("set.pack").write_text("mine")
        self.refused(PACK, "set.pack exists")
        self.assertEqual(Path("set.pack").read_text(), "mine")

    def test_fetch_replaces_no_other_data_set(self) -> None:
        Path("mnist").mkdir()
        Path("mnist/train-images-idx3-ubyte.gz").write_text("digits")
        self.refused("data fetch fashion-mnist --out=mnist --url=file:///nowhere", "exists")
        self.assertEqual(os.listdir("mnist"), ["train-images-idx3-ubyte.gz"])

    def test_lists_and_indexes_replace_no_file(self) -> None:
        write_shard("shards/train.tar", [0, 1])
        write_tar("set/train.tar", {f"{name}/0.png": IMAGE for name in CLASSES})
        for path in Path("shards/train.tar.index"), Path("set/train.tar.list"):
            path.write_text("mine")
            self.result(TRAIN.replace("=set", f"={path.parent}"))
            self.assertNotEqual(self.run_chorale(f"data index {path.parent}").returncode, 0)
            self.assertEqual(path.read_text(), "mine")
