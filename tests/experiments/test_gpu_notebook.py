"""Runs the cells of experiments/first_gpu_run.ipynb, and so tests/system/card.sh, on two fake T4.

The uploaded wheel and archive only lead to this build, and IPython and nvidia-smi are stand-ins.
tests/system/installed.sh runs the cells with the real files.
"""

import contextlib
import csv
import io
import json
import os
import pathlib
import shutil
import tarfile
import tempfile
import unittest
import zipfile
from unittest import mock

from tests.running import BUILD, ROOT

MODULES = ("chorale-device-cuda.so", "chorale-external-nccl.so")
SMALL_TRAINING = " --model=cnn --image-size=8 --batch=2 --steps=2 --timing-skip=0 --data=synthetic"
WHEEL = {
    "start.py": "import os, sys\ndef main(): os.execv(os.getenv('BUILD') + '/chorale', sys.argv)",
    "chorale-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: chorale\nVersion: 1\n",
    "chorale-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "chorale-1.dist-info/entry_points.txt": "[console_scripts]\nchorale = start:main\n",
    "chorale-1.dist-info/RECORD": "",
}


def write_script(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


def code_cells():
    notebook = json.loads((ROOT / "experiments/first_gpu_run.ipynb").read_text())
    return ["".join(cell["source"]) for cell in notebook["cells"] if cell["cell_type"] == "code"]


def setUpModule():
    if not all((BUILD / "fake" / name).exists() for name in MODULES):
        raise unittest.SkipTest("the fake device needs the CUDA toolkit and NCCL")


class Notebook(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="chorale-notebook-"))
        self.addCleanup(shutil.rmtree, self.folder)
        self.upload = self.folder / "input/datasets/owner/my files"
        self.upload.mkdir(parents=True)
        with zipfile.ZipFile(self.upload / "chorale-1-py3-none-any.whl", "w") as wheel:
            for name, text in WHEEL.items():
                wheel.writestr(name, text)
        card = f'exec {ROOT}/tests/system/card.sh --program="$BUILD/chorale" "$@"'
        write_script(self.folder / "card.sh", card)
        with tarfile.open(self.upload / "card.tar.xz", "w:xz") as archive:
            archive.add(self.folder / "card.sh", "chorale-card/card.sh")
        write_script(self.folder / "bin/nvidia-smi", "echo GPU 0: fake; echo GPU 1: fake")
        settings, definition, *self.cells = code_cells()
        ipython = mock.Mock()
        exec(definition, {"get_ipython": lambda: ipython})
        self.magic, _ = ipython.register_magic_function.call_args.args
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        self.environment = {
            **os.environ,
            **dict(line[len("%env ") :].split("=", 1) for line in settings.splitlines()),
        }
        self.environment.update(
            PIP_NO_INDEX="1",
            BUILD=str(BUILD),
            PATH=f"{self.folder}/bin:{os.environ['PATH']}",
            CHORALE_MODULES=str(BUILD / "fake"),
            CHORALE_FAKE="gpus=2 capability=75 clobber=0",
            UPLOAD=str(self.folder / "input"),
            CARD="--small --torch=false",
            TRAINING=self.environment["TRAINING"] + SMALL_TRAINING,
        )

    def run_cell(self, cell, screen=None):
        magic, script = cell.split("\n", 1)
        self.assertEqual(magic, f"%%{self.magic.__name__}")
        screen = screen or io.StringIO()
        try:
            with mock.patch.dict(os.environ, self.environment), contextlib.redirect_stdout(screen):
                self.magic("", script)
        except RuntimeError as error:
            raise RuntimeError(f"{error}: {screen.getvalue()}") from None
        return screen.getvalue()

    def test_a_cell_shows_its_output_while_it_runs(self):
        class Screen(io.StringIO):
            def flush(self):
                pathlib.Path("shown").write_text(self.getvalue())

        wait_until_shown = "timeout 100 sh -c 'until grep -qs first shown; do sleep 0.05; done'"
        self.run_cell(f"%%live\necho first; {wait_until_shown}", Screen())

    def test_missing_files_are_named(self):
        self.environment["UPLOAD"] = str(self.folder / "absent")
        with self.assertRaisesRegex(RuntimeError, "absent holds no chorale-.*whl"):
            self.run_cell(self.cells[0])
        self.environment["UPLOAD"] = str(self.upload)
        (self.upload / "card.tar.xz").unlink()
        self.assertIn("the tests are left out", self.run_cell(self.cells[1]))

    def test_all_cells_run_and_write_one_report(self):
        _, card, sweep, _ = [self.run_cell(cell) for cell in self.cells]
        # These parts need a GPU, images or torch. tests/system/torch.sh runs those with torch.
        skipped = {line.split(": ")[1] for line in card.splitlines() if ": skipped: " in line}
        groups = {name.split("-")[0] for name in skipped}
        need_more = {"kernels", "engines", "sanitizer", "default", "learning", "pytorch", "tensors"}
        self.assertEqual(groups, need_more, card)
        self.assertIn("28 passed, 0 failed, 14 skipped", card)
        with tarfile.open(self.folder / "chorale-gpu-report.tar.gz") as report:
            files = {
                member.name: report.extractfile(member).read()
                for member in report
                if member.isfile()
            }
        self.assertLessEqual(
            {"report/card/record.jsonl", "report/card/nccl.log", "report/doctor.txt"}, set(files)
        )
        self.assertEqual([name for name in files if "checkpoint" in name], [])
        rows = list(csv.DictReader(files["report/sweep/runs.csv"].decode().splitlines()))
        pair = {
            row["allreduce"]: row for row in rows if row["workers"] == "2" and row["images_per_s"]
        }
        self.assertLessEqual({"ring", "nccl"}, set(pair), sweep)
        for column in "overlap", "bucket_bytes", "wire", "batch":
            self.assertEqual(pair["ring"][column], pair["nccl"][column], column)
