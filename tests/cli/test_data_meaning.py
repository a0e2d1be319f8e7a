"""The trainer reads a data set as its user means: numbered labels, class names, 16 bits, copies."""

import shutil
from pathlib import Path

import numpy as np

from tests.cli.test_data_checks import (
    EVAL,
    IMAGE,
    PACK,
    QUICK,
    TRAIN,
    WithSet,
    fill,
    png,
    set_data_rules,
    write_tar,
)
from tests.cli.test_weights import load, save
from tests.cli.trainings import images_of, write_idx

LEARN = (
    "train --data=set --model=cnn --image-size=8 --batch=8 --threads=1 --steps=40 --lr=0.05 "
    "--lr-batch=0 --augment=none --eval=end "
)


def write(path, data):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_bytes(data)


class NumberedLabels(WithSet):
    def label(self, numbers):
        """The class of rank k in `numbers` gets k + 1 validation images with its number."""
        shutil.rmtree("set", ignore_errors=True)
        lines = []
        for rank, (name, number) in enumerate(numbers.items()):
            fill(f"set/train/{name}", 1)
            for k in range(rank + 1):
                write(f"set/val/{rank}-{k}.png", IMAGE)
                lines.append(f"{rank}-{k}.png,{number}\n")
        Path("set/val.csv").write_text("".join(lines))

    def expect_read(self, numbers):
        """A model that always answers with one class is right for the images of that class."""
        self.result(TRAIN + "--eval=never --save=trained.safetensors")
        tensors, metadata = load("trained.safetensors")
        Path("trained.safetensors").unlink()
        tensors["fc.weight"] = np.zeros_like(tensors["fc.weight"])
        for rank, name in list(enumerate(numbers))[-2:]:
            tensors["fc.bias"] = np.array([each == name for each in sorted(numbers)], "<f4")
            save("model.safetensors", tensors, metadata)
            result = self.result(EVAL)
            self.assertAlmostEqual(result["top1"] * result["images"], rank + 1)

    def test_numbers_with_one_reading(self):
        for numbers in (
            {f"class{k}": k for k in range(1, 13)},
            {f"v2_{k}_x": k for k in (1, 2, 10)},
            {"01_dog": 1, "02_cat": 2, "03_ant": 3},
            {f"class{k + 1}": k for k in range(3)},
            {f"{k}": k for k in range(12)},
            {"ant": 0, "b52": 1, "cat": 2},
        ):
            with self.subTest(numbers):
                self.label(numbers)
                self.expect_read(numbers)

    def test_numbers_with_two_readings_need_a_list_of_training_images(self):
        for numbers, pair in (
            ({f"class{k}": k for k in range(12)}, "class11 is sorted before class2"),
            ({f"class{k + 1}": k for k in range(11)}, "class11 is sorted before class2"),
            ({"5kg": 0, "10kg": 1, "20kg": 2}, "20kg is sorted before 5kg"),
            ({"dog_0": 0, "cat_1": 1}, "cat_1 is sorted before dog_0"),
            ({"ant": 0, "bee": 1, "Zebra": 2}, "Zebra is sorted before ant"),
        ):
            with self.subTest(numbers):
                self.label(numbers)
                self.rejected("ambiguous", pair)
                lines = [f"{name}/0.png {number}\n" for name, number in numbers.items()]
                Path("set/train.txt").write_text("".join(lines))
                self.expect_read(numbers)


class ClassNames(WithSet):
    def test_a_class_may_be_named_like_a_split(self):
        names = "invalid", "test", "train", "val", "valid"
        for name in names:
            fill(f"set/train/{name}", 2)
            fill(f"set/val/{name}", 1)
        data = self.result(TRAIN)["data"]
        self.assertEqual((data["classes"], data["train_images"], data["test_images"]), (5, 10, 5))
        shutil.rmtree("set")
        write_tar("set/train.tar", {f"{name}/0.png": IMAGE for name in ("invalid", "valid")})
        self.assertEqual(self.result(TRAIN)["data"]["classes"], 2)

    def test_such_classes_in_a_folder_without_splits(self):
        for names in ("invalid", "valid"), ("bus", "car", "train"):
            shutil.rmtree("set", ignore_errors=True)
            for name in names:
                fill(f"set/{name}", 2)
            self.assertEqual(self.result(TRAIN)["data"]["classes"], len(names))
        Path("set/labels.csv").write_text("0.png,cat\n")
        self.assertIn("no class folders", self.run_chorale(TRAIN).stderr)


class SixteenBits(WithSet):
    def scans(self, dark, bright, change=lambda pixels, _: pixels, channels=()):
        """The classes have horizontal and vertical stripes, and noise of half their contrast."""
        shutil.rmtree("set", ignore_errors=True)
        draw = np.random.default_rng(1)
        stripes = np.tile(np.arange(8) % 4 < 2, (8, 1))
        for split, count in ("train", 32), ("val", 8):
            for name, pattern in ("across", stripes.T), ("upright", stripes):
                for k in range(count):
                    pixels = np.where(pattern, bright, dark)
                    pixels = pixels + draw.integers(0, (bright - dark) // 2, (8, 8))
                    pixels = np.stack([pixels] * 3, axis=2) if channels else pixels
                    write(f"set/{split}/{name}/{k}.png", png(change(pixels, k), 16))

    def test_a_narrow_range_is_learnt(self):
        def with_hot_pixel(pixels, _):
            pixels[0, 0] = 65535
            return pixels

        for arguments in (
            {"dark": 1030, "bright": 1190},
            {"dark": 32780, "bright": 32900, "channels": 3},
            {"dark": 1030, "bright": 1190, "change": with_hot_pixel},
        ):
            with self.subTest(arguments):
                self.scans(**arguments)
                self.assertEqual(self.result(LEARN + "--checkpoint=never")["top1"], 1)

    def test_a_model_does_not_depend_on_the_range_of_the_tested_images(self):
        self.scans(1030, 1190)
        trained = self.result(LEARN + "--out=run")
        self.assertEqual(
            self.result("eval --init=run --data=set --batch=8 --threads=1")["test_loss"],
            trained["test_loss"],
        )
        self.assertTrue(1030 < 65535 * trained["data"]["mean"][0] < 1270)
        write("set/train/upright/0.png", png(np.full((8, 8), 2000), 16))
        shutil.rmtree("set/train/across")
        write("set/train/across/0.png", png(np.full((8, 8), 700), 16))
        self.assertIn("from 375 to 2325", self.result("data inspect set")["notes"])
        other = self.result("eval --init=run --data=set")
        self.assertEqual(other["top1"], 1)
        self.assertAlmostEqual(other["test_loss"], trained["test_loss"], 2)

    def test_weights_for_8_bits_learn_a_narrow_range(self):
        self.scans(0, 40000)
        wide = self.result(LEARN + "--out=wide")
        self.scans(1030, 1190)
        narrow = self.result(LEARN + "--init=wide --out=narrow")
        self.assertEqual(narrow["top1"], 1)
        self.assertLess(narrow["data"]["std"][0], wide["data"]["std"][0] / 100)

    def test_a_wide_range_keeps_its_high_byte(self):
        self.scans(0, 40000)
        deep = self.result(TRAIN)
        self.scans(0, 40000, lambda pixels, _: (pixels >> 8) * 257)
        self.assertEqual(self.result(TRAIN)["parameter_hash"], deep["parameter_hash"])

    def test_images_that_stay_blank_are_rejected(self):
        self.scans(0, 120, lambda pixels, k: pixels + 2000 * k)
        self.rejected("blank in 8 bits")

    def test_a_pack_cannot_hold_the_range(self):
        self.scans(1030, 1190)
        self.refused(PACK, "16-bit")

    def test_a_run_resumes_to_its_bits_and_with_its_rules(self):
        self.scans(1030, 1190)
        longer = QUICK.replace("steps=1", "steps=2") + "--image-size=8 "
        self.result(QUICK + "--image-size=8 --out=run")
        shutil.copytree("run", "old")
        unbroken = self.result(longer)["parameter_hash"]
        self.assertEqual(self.result(longer + "--resume=run")["parameter_hash"], unbroken)
        set_data_rules("old/checkpoint-000000001", 5)
        self.assertNotIn("16-bit", self.result(longer + "--resume=old")["data"]["notes"])


class Copies(WithSet):
    def fill_splits(self, copies):
        """Each class has 100 training and 50 validation images, of which `copies` are both."""
        draw = np.random.default_rng(1)
        for name in "ant", "bee", "cat":
            images = [png(draw.integers(0, 256, (8, 8))) for _ in range(150)]
            for k in range(100):
                write(f"set/train/{name}/{k}.png", images[k])
            for k in range(50):
                write(f"set/val/{name}/other-{k}.png", images[100 - copies + k])

    def test_copies_under_other_names(self):
        self.fill_splits(copies=4)
        self.assertEqual(self.result(TRAIN)["data"]["test_images"], 150)
        self.fill_splits(copies=20)
        self.rejected("about 40 % of the test images are copies")
        for words in "--check-data=no", "--eval=never":
            self.assertEqual(self.result(TRAIN + words)["steps"], 1)

    def test_a_holdout_of_a_set_that_has_every_image_twice(self):
        self.fill_splits(copies=0)
        self.assertEqual(self.result(TRAIN + "--holdout=60")["data"]["test_images"], 60)
        for path in list(Path("set/train").rglob("*.png")):
            shutil.copy(path, path.with_name(f"again-{path.name}"))
        self.refused(TRAIN + "--holdout=63", "are copies")

    def test_copies_in_a_large_set_of_stored_pixels(self):
        labels = np.arange(6000) % 2
        images = images_of(labels)
        write_idx("set", "train", images, labels)
        write_idx("set", "t10k", images[-300:], labels[-300:])
        self.rejected("are copies")
