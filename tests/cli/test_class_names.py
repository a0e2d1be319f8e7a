"""Weights meet a data set with other classes. The oracle is a model whose logits are constants."""

import json
import struct
import zlib
from pathlib import Path

import numpy as np

from tests.cli.test_weights import load, save
from tests.cli.trainings import InFolder

TRAIN = "train --model=lenet --image-size=8 --batch=2 --threads=1 --steps=1 --eval=never "
EVAL = "eval --batch=2 --threads=1 --data=new "
CONSTANT = "--init=constant.safetensors "
CHANCES = {"ant": 0.1, "bee": 0.2, "cat": 0.4, "dog": 0.3}  # Every image is taken for a cat.


def black_png() -> bytes:
    header = b"IHDR" + struct.pack(">2I5B", 8, 8, 8, 0, 0, 0, 0)
    pixels = b"IDAT" + zlib.compress(bytes(9 * 8))
    data = b"\x89PNG\r\n\x1a\n"
    for chunk in header, pixels, b"IEND":
        data += struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk))
    return data


def write_classes(folder: str, **images: int) -> None:
    for name, count in images.items():
        Path(folder, name).mkdir(parents=True)
        for number in range(count):
            Path(folder, name, f"{number}.png").write_bytes(black_png())


class ClassNames(InFolder):
    def setUp(self) -> None:
        super().setUp()
        write_classes("old", ant=1, bee=1, cat=1, dog=1)
        self.result(TRAIN + "--data=old --out=run --save=trained.safetensors")
        tensors, metadata = load("trained.safetensors")
        tensors["fc2.weight"] = np.zeros_like(tensors["fc2.weight"])
        tensors["fc2.bias"] = np.log(list(CHANCES.values())).astype("<f4")
        save("constant.safetensors", tensors, metadata)

    def expect(self, words: str, unknown: int, **known: int) -> str:
        """Check the result for so many images of each class, and return the notes."""
        done = self.run_chorale(EVAL + CONSTANT + "--json " + words)
        self.assertEqual(done.returncode, 0, done.stderr)
        result = json.loads(done.stdout)
        images = sum(known.values()) + unknown
        losses = [-np.log(CHANCES[name]) for name in known for _ in range(known[name])]
        self.assertEqual((result["images"], result["unknown_class_images"]), (images, unknown))
        self.assertAlmostEqual(result["top1"], known["cat"] / images)
        self.assertAlmostEqual(result["top5"], len(losses) / images)
        self.assertAlmostEqual(result["test_loss"], np.mean(losses), places=5)
        return done.stderr

    def test_shifted_classes_are_matched_by_name(self) -> None:
        write_classes("new", ant=1, cat=5, dog=3, elk=4)
        for workers in 1, 3:
            notes = self.expect(f"-n {workers}", unknown=4, ant=1, cat=5, dog=3)
            self.assertEqual(notes.count("bee"), 1)
        self.assertEqual(self.result(EVAL + CONSTANT + "--eval-images=3")["images"], 3)

    def test_fewer_classes(self) -> None:
        write_classes("new", cat=2, dog=3)
        self.expect("", unknown=0, cat=2, dog=3)

    def test_more_classes_and_a_damaged_image(self) -> None:
        write_classes("new", ant=1, ape=2, bee=1, cat=3, dog=1)
        Path("new/ape/damaged.png").write_bytes(black_png()[:45])
        self.expect("", unknown=2, ant=1, bee=1, cat=3, dog=1)

    def test_renamed_classes_keep_their_numbers_only_on_request(self) -> None:
        write_classes("new", ant=1, bee=2, cats=3, dogs=1)
        done = self.run_chorale(EVAL + CONSTANT)
        self.assertEqual((done.returncode, done.stdout), (2, ""))
        self.assertIn("cats in the data, but cat in the weights", done.stderr)
        notes = self.expect("--check-data=no", unknown=0, ant=1, bee=2, cat=3, dog=1)
        self.assertIn("cats", notes)

    def test_named_classes_are_not_tested_on_the_default_data(self) -> None:
        write_classes("ten", **dict.fromkeys("abcdefghij", 1))
        self.result(
            "train --data=ten --model=lenet --image-size=16 --batch=2 --steps=1 --out=of-ten"
        )
        for weights in "of-ten", "of-ten/checkpoint-000000001":
            self.refused(f"eval --init={weights} --eval-images=10", "pass --data=DIR")
        self.assertEqual(self.result("eval --init=of-ten --data=ten")["images"], 10)

    def test_a_checkpoint_has_the_names_of_its_run(self) -> None:
        write_classes("new", ant=1, cat=1, dog=1, elk=2)
        self.assertEqual(self.result(EVAL + "--init=run")["unknown_class_images"], 2)

    def test_training_and_conversion_name_the_difference(self) -> None:
        write_classes("new", ant=1, cat=1, dog=1, elk=1)
        for command in TRAIN, "convert --save=copy.safetensors ":
            for folder in "old", "new":
                done = self.run_chorale(f"{command}{CONSTANT}--data={folder}")
                self.assertEqual(done.returncode, 0, done.stderr)
                self.assertEqual("bee" in done.stderr, folder == "new", done.stderr)
