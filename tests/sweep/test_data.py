"""Tests a data set's identity in the sweep's keys: what changes it, and its cost."""

import contextlib
import hashlib
import io
import os
import pathlib
import shutil
import tempfile
import unittest
import zlib
from unittest import mock

from chorale.sweep.grid import dataset

IMAGE = pathlib.Path(__file__).resolve().parents[1] / "stored/81d4c50/data/folder/train/a/1.jpg"


def identity_of_all_files(path):
    """Return the identity of a small folder, as stored keys have it."""
    files = sorted(
        str(file.relative_to(path))
        for file in path.rglob("*")
        if file.is_file() and file.suffix != ".index"
    )
    facts = (
        f"{name}\0{(path / name).stat().st_size}\0{zlib.crc32((path / name).read_bytes())}\0"
        for name in files
    )
    return f"{path.name}@{hashlib.sha256(''.join(facts).encode()).hexdigest()[:12]}"


class Identity(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)
        self.data, self.results = self.folder / "set", self.folder / "results/default"
        self.results.mkdir(parents=True)

    def write(self, name, content=b"x"):
        """Write a file, and give it and its folder new times, however coarse the clock is."""
        path = self.data / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        for each in path, path.parent:
            os.utime(each, ns=(1, zlib.crc32(name.encode() + content)))

    def link_images(self, count):
        shutil.copy(IMAGE, self.folder / "image")
        for number in range(count):
            path = self.data / f"train/{number % 5}/{number}.JPEG"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.symlink_to(self.folder / "image")

    def identify(self, text=None, **options):
        usual = {
            "out": str(self.results),
            "job": None,
            "dry-run": False,
        }
        with contextlib.redirect_stderr(io.StringIO()):
            return dataset.identify({**usual, "data": text or str(self.data), **options})

    def test_contents_count_but_not_our_caches(self):
        for most in dataset.MOST_READ, 0:  # Large data sets are compared by size and mtime.
            with self.subTest(most), mock.patch.object(dataset, "MOST_READ", most):
                shutil.rmtree(self.data, ignore_errors=True)
                self.write("cats/1.jpg", b"cat")
                self.write("train.tar", f"tar{most}".encode())
                seen = [self.identify()]
                self.assertEqual(self.identify(f"folder:{self.data}"), seen[0])
                for ending in "index", "list", "list.tmp", "index.tmp.77":
                    self.write(f"train.tar.{ending}")
                copy = shutil.copytree(self.data, self.folder / str(most) / "set")  # keeps times
                self.assertEqual([self.identify(), self.identify(str(copy))], seen * 2)
                for name in "cats/1.jpg", "cats/2.jpg", "train.tar", "val.tar", "classes.list":
                    self.write(name, b"dog")
                    self.assertNotIn(self.identify(), seen, name)
                    seen.append(self.identify())
        self.assertEqual(self.identify("synthetic"), "synthetic")

    def test_few_files_are_all_in_the_identity(self):
        for name in "train-images-idx3-ubyte.gz", "a/1.jpg", "a.b/2.png":
            self.write(name, name.encode())
        self.assertEqual(self.identify(), identity_of_all_files(self.data))

    def test_5000_images_cost_a_sample_once(self):
        self.link_images(5000)
        self.write("val.tar")
        with mock.patch("os.stat", wraps=os.stat) as stat:
            first = self.identify()
        self.assertLess(stat.call_count, 100)
        self.write("val.tar.list")
        with mock.patch("os.stat", wraps=os.stat) as stat:
            self.assertEqual([self.identify(), self.identify(**{"dry-run": True})], [first] * 2)
        images = [call for call in stat.call_args_list if str(call.args[0]).endswith(".JPEG")]
        self.assertEqual(len(images), 2 * 16)
        os.rename(self.data / "train/3/4998.JPEG", self.data / "train/3/4999.JPEG")
        os.utime(self.data / "train/3", ns=(1, 1))
        self.assertNotEqual(self.identify(), first)

    def test_images_that_are_converted_in_place_change_the_identity(self):
        self.link_images(500)
        first = self.identify()
        (self.folder / "image").write_bytes(b"smaller")
        self.assertNotEqual(self.identify(), first)

    def test_a_job_gets_the_identity_from_the_login_node(self):
        self.write("1.jpg")
        (self.results / "job.json").write_text('{"data": "set@given"}')
        self.assertEqual(self.identify(job=str(self.results)), "set@given")
        (self.results / "job.json").write_text("{}")
        self.assertEqual(self.identify(job=str(self.results)), identity_of_all_files(self.data))

    def test_a_damaged_record_is_computed_again(self):
        self.write("1.jpg")
        first = self.identify()
        for entry in "7", "[]", '{"timed": 7}', "{":
            (self.results / "data.json").write_text(f'{{"{self.data}": {entry}}}')
            self.assertEqual(self.identify(), first)
