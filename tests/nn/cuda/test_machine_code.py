"""Counts instructions in the machine code of the batch norm's kernels, which needs no GPU.

The PTX tests check the values. This test keeps out two costs: rounding to 16 bits in software, and
f64 arithmetic.
"""

import functools
import itertools
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD

ROOT = Path(__file__).resolve().parents[3]
TOOLS = ("nvcc", "cuobjdump", "nvdisasm")
MOST_PER_PACK = 150  # instructions for the 8 elements of one store
SOURCES = ("norm.cu", "norm_backward.cu")
# The default type of activations on a T4 and on an H100, as it appears in a kernel's mangled name.
STORAGE = {75: "I3f16", 90: "I4bf16"}


def setUpModule():
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    if missing:
        raise unittest.SkipTest(f"needs {' and '.join(missing)} of the CUDA toolkit")


@functools.cache
def kernels(source, architecture):
    """Return the instructions of each kernel by its name, as pairs of address and text."""
    with tempfile.TemporaryDirectory(prefix="chorale-cubin-") as folder:
        cubin = Path(folder, "norm.cubin")
        options = ["-std=c++20", "--fmad=false", "-cubin", f"-arch=sm_{architecture}", f"-I{ROOT}"]
        cache = (BUILD / "CMakeCache.txt").read_text()
        hosts = re.findall(r"(?m)^CMAKE_CUDA_HOST_COMPILER:\w+=(.+)", cache)
        options += [f"-ccbin={host}" for host in hosts]
        path = ROOT / "nn/cuda/kernels" / source
        subprocess.run(["nvcc", *options, "-o", cubin, path], check=True)
        listing = subprocess.check_output(["cuobjdump", "-sass", cubin], text=True)
    return parse(listing)


def parse(listing):
    found = {}
    for function in listing.split("Function : ")[1:]:
        lines = re.findall(r"/\*([0-9a-f]{4,})\*/\s+(.*?) *;", function)
        found[function.split()[0]] = [(int(address, 16), text) for address, text in lines]
    return found


def loops(code):
    """Yield the instructions between each backward branch and its target."""
    for end, branch in code:
        target = re.search(r"\bBRA\b.*0x([0-9a-f]+)$", branch)
        if target and int(target[1], 16) < end:
            yield [text for address, text in code if int(target[1], 16) <= address <= end]


def stored_packs(loop):
    return sum("STG" in text and ".128" in text for text in loop)


class BatchNorm(unittest.TestCase):
    def test_the_loop_of_the_result_is_short(self):
        for architecture, storage in STORAGE.items():
            with self.subTest(architecture):
                (code,) = (
                    code
                    for name, code in kernels("norm.cu", architecture).items()
                    if f"result_kernel{storage}Li1E" in name
                )
                (loop,) = filter(stored_packs, loops(code))
                self.assertLessEqual(len(loop), MOST_PER_PACK * stored_packs(loop))

    def test_no_kernel_computes_in_f64(self):
        for source, architecture in itertools.product(SOURCES, STORAGE):
            self.assertTrue(kernels(source, architecture))
            for name, code in kernels(source, architecture).items():
                slow = [text for _, text in code if re.search(r"\bD(ADD|MUL|FMA)\b|\.F64", text)]
                self.assertEqual(slow, [], name)
