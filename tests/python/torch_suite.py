#!/usr/bin/env python3
"""Runs the CPU tests of PyTorch's wheel for gloo (distributed_test.py) on the backend "chorale".

Needs torch 2.14 or later, and `pip install expecttest`. A test that fails also runs on gloo, as the
control. Exits with 1 if only gloo passes a test that TIED does not list, and with 77 if a package
is missing.
"""

import argparse
import collections
import contextlib
import gc
import importlib
import multiprocessing
import os
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

# This test expects the backend's name, but DDP's log calls every outside backend "custom".
TIED = {"test_ddp_logging_data_cpu"}


class LikeGloo(str):
    """A backend's name that also takes the tests' branches for gloo."""

    __hash__ = str.__hash__

    def __eq__(self, other):
        return other in (str(self), "gloo")

    def __ne__(self, other):
        return not self == other


@contextlib.contextmanager
def output_to(file):
    sys.stdout.flush()
    saved = {number: os.dup(number) for number in (1, 2)}
    for number in saved:
        os.dup2(file.fileno(), number)
    try:
        yield
    finally:
        sys.stdout.flush()
        for number, copy in saved.items():
            os.dup2(copy, number)
            os.close(copy)


def run(suite, case, backend):
    """Return the verdict, and the workers' output."""
    suite.BACKEND = LikeGloo(backend)
    result = unittest.TestResult()
    with tempfile.TemporaryFile("w+") as file, tempfile.TemporaryDirectory() as folder:
        suite.INIT_METHOD = f"file://{folder}/store"
        with output_to(file):
            case.run(result)
        file.seek(0)
        text = file.read() + "".join(trace for _, trace in result.failures + result.errors)
    if not result.wasSuccessful():
        return "failed", text
    return "skipped" if result.skipped else "passed", text


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("build", type=Path, help="folder with libchorale")
    parser.add_argument(
        "names", nargs="*", help="run only the tests whose names contain one of these"
    )
    parser.add_argument("--workers", type=int, default=3, help="workers per test (default 3)")
    options = parser.parse_intermixed_args()
    # The decorators choose gloo's tests during the import.
    # The tests read suite.BACKEND when they run.
    os.environ.update(
        CHORALE_LIBRARY=f"{options.build.resolve()}/libchorale.so.0",
        BACKEND="gloo",
        INIT_METHOD="file://",
        WORLD_SIZE=str(options.workers),
        OMP_NUM_THREADS="1",
        CUDA_VISIBLE_DEVICES="",
        GLOO_SOCKET_IFNAME="lo",
    )
    try:
        # Without an accelerator, the GPU tests start no workers.
        with mock.patch("torch.accelerator.current_accelerator", lambda **_: None):
            suite = importlib.import_module("torch.testing._internal.distributed.distributed_test")
    except ImportError as error:
        print(f"torch_suite.py: skipped: {error}: pip install torch expecttest")
        return 77
    importlib.import_module("chorale.torch")
    importlib.import_module("torch.testing._internal.common_utils").set_rng_seed()
    importlib.import_module("torch._dynamo")  # The forked workers would each import this.
    gc.freeze()

    class Tests(suite.TestDistBackend, suite.DistributedTest._DistTestBase):
        def setUp(self):
            super().setUp()
            self._start_processes(multiprocessing.get_context("fork").Process)

    verdicts = collections.Counter()
    for name in unittest.defaultTestLoader.getTestCaseNames(Tests):
        if options.names and not any(part in name for part in options.names):
            continue
        verdict, text = run(suite, Tests(name), "chorale")
        if verdict == "failed" and run(suite, Tests(name), "gloo")[0] != "passed":
            verdict = "failed on gloo too"
        elif verdict == "failed" and name in TIED:
            verdict = "tied to a name"
        verdicts[verdict] += 1
        if verdict != "skipped":
            print(f"{name}: {verdict}", flush=True)
        if verdict == "failed":
            print(text, flush=True)
    print(
        ", ".join(f"{count} {verdict}" for verdict, count in verdicts.most_common()),
        f"(torch {suite.torch.__version__})",
    )
    return 1 if verdicts["failed"] or not verdicts["passed"] else 0


if __name__ == "__main__":
    sys.exit(main())
