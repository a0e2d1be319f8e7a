"""Tries each option of the sweep in each mode: it changes what runs, or it gets a warning.

The test compares the commands of dry runs, because a changed key alone would prove nothing.
"""

import contextlib
import functools
import io
import os
import pathlib
import re
import tempfile
import unittest
from unittest import mock

from chorale._common import emulated
from chorale.sweep import main
from chorale.sweep.command_line import modes, options, values
from chorale.sweep.grid import origin, unused
from chorale.sweep.store import cell_rows, rows

BASE = {"allreduce": "ring,rd,auto", "gpus": "3"}
# Each value differs from the default. None stands for a flag.
VALUES = {
    "allreduce": "naive",
    "entry": "ring --bucket=2M",
    "gpus": "2",
    "workers": "2",
    "gpus-per-node": "1",
    "modes": "simulated,replayed",
    "link": "2Gbit/s",
    "platform": "ethernet-1g",
    "profile": "v100-fp32",
    "parameters": "1M",
    "pass": "1s",
    "model": "cnn",
    "device": "cuda",
    "batch": "6",
    "out": "elsewhere",
    "name": "other",
    "results": "others",
    "keep": None,
    "latency": "3ms",
    "allow-fallbacks": None,
    "retry": None,
    "steps": "5",
    "timing-skip": "7",
    "repeats": "900",
    "cell-seconds": "9000",
    "scaling": "strong",
    "seed": "2",
    "data": "synthetic:classes=3",
    "image-size": "32",
    "precision": "bf16",
    "loss-scaling": "fixed",
    "loaders": "3",
    "bn": "sync",
    "threads": "4095",
    "bucket": "1M",
    "overlap": "none",
    "wire": "f16",
    "transport": "shm",
    "segment": "4096",
    "window": "9",
    "connections": "3",
    "connection-rate": "100Mbit/s",
    "round-trip": "5ms",
    "inject": "straggler=1:2",
    "intra-rate": "230GB/s",
    "simulated-inject": "straggler=1:2",
    "host-overhead": "9us",
    "staging": "vector",
    "reduce-on": "platform",
    "overlap-reduction": "no",
    "tiny-buckets": "keep",
    "whole-tensors": None,
    "as-library": None,
    "library-overhead": None,
    "accumulate": "2",
    "shards": "3",
    "measured-link": "2Gbit/s",
    "emulate": "loopback",
    "launcher": "start {workers}",
    "launcher-options": "-v",
    "hostfile": "hosts",
    "share-gpus": None,
    "interface": "lo",
    "provider": "tcp",
    "partition": "gpu",
    "account": "mine",
    "time": "5",
    "sbatch-options": "--qos=debug",
    "wait": None,
    "job": "folder",
    "no-setup": None,
    "check-options": None,
}
COMPANIONS = {"parameters": "pass", "pass": "parameters"}
# These change a command, but neither the default platform nor shared memory has connections.
PASSED_IN_VAIN = {(mode, "connections") for mode in ("simulated", "peers", "replayed")}
NEED_A_LAUNCHER = {"launcher-options", "hostfile", "share-gpus", "interface", "provider"}
NEED_A_LAUNCHER |= {"partition", "account", "time", "sbatch-options", "wait", "job"}
REJECTED = {
    "simulated": NEED_A_LAUNCHER | {"link", "measured-link", "model"},
    "peers": NEED_A_LAUNCHER | {"launcher", "link", "measured-link", "model"},
    "emulated": NEED_A_LAUNCHER | {"launcher", "measured-link", "model"},
    "replayed": NEED_A_LAUNCHER | {"link", "measured-link", "model"},
    "measured": NEED_A_LAUNCHER | {"link", "parameters", "pass"},
}


def words_of(mode, *names):
    given = {**BASE, "modes": mode}
    for name in names:
        given.pop(options.COMMAND.options[name].same_as, None)
        given.update({each: VALUES[each] for each in (name, COMPANIONS.get(name, name))})
    return [f"--{name}" if value is None else f"--{name}={value}" for name, value in given.items()]


def dry_run(words):
    """Return the exit code, the plan, and the options that a warning calls ineffective."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            with mock.patch("sys.argv", ["sweep", "--dry-run", *words]):
                code = main.main()
        except SystemExit as stop:
            code = stop.code
    warnings = re.findall(r"warning: (.*) ha(?:s|ve) no effect", err.getvalue())
    return code, out.getvalue(), set(re.findall(r"--([\w-]+)", " ".join(warnings)))


def store_two_rows(work, missing, _batch, folder):
    """Give --retry and --keep something to act on."""
    uncertain, foreign = (cell_rows.planned_row(work.settings, cell) for cell in missing[1:3])
    if uncertain["mode"] != "simulated":
        uncertain["doubt"] = "busy"
    foreign["key"] = foreign["key"].replace("program=", "program=0")
    with contextlib.closing(rows.Rows(folder)) as table:
        for row in uncertain, foreign:
            table.put(cell_rows.complete({**row, "status": "ok", "images_per_s": 1.0}))


class EveryOption(unittest.TestCase):
    def setUp(self):
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        stack.callback(os.chdir, os.getcwd())
        os.chdir(folder)
        pathlib.Path("hosts").write_text("a\nb\nc\n")
        outside = {name: text for name, text in os.environ.items() if "SLURM_" not in name}
        for patch in (
            mock.patch.dict(os.environ, outside, CHORALE_PROGRAM=origin.BUILT, clear=True),
            mock.patch("signal.signal"),
            mock.patch.object(emulated, "_why_namespaces_fail", return_value=""),
            mock.patch.object(origin, "default_data", return_value=origin.GENERATED),
            # These only save time.
            mock.patch.object(origin, "libraries", return_value=[]),
            mock.patch.object(origin, "commit_of", return_value="0"),
            mock.patch.object(origin.Program, "_hash", return_value="0"),
            mock.patch.object(options, "plain", functools.lru_cache(None)(options.plain)),
            mock.patch.object(values, "plain", functools.lru_cache(None)(values.plain)),
        ):
            stack.enter_context(patch)

    def test_no_option_is_left_out(self):
        self.assertEqual({*VALUES, "dry-run", "recompute", "plugin"}, set(options.COMMAND.options))

    def test_each_option_acts_or_is_warned_about(self):
        for mode in modes.BY_NAME:
            with mock.patch.object(main.dry_run, "show", store_two_rows):
                dry_run(words_of(mode))
            code, plain, warned = dry_run(words_of(mode))
            self.assertEqual((code, warned), (0, set()))
            self.assertEqual(dry_run(words_of(mode))[1], plain)
            empty = dry_run([*words_of(mode), "--name=empty"])[1]
            for name in VALUES:
                with self.subTest(mode=mode, option=name):
                    # With stored rows, a changed key would bring their cells back into the plan.
                    needs_rows = name in ("keep", "retry", "out", "name", "results")
                    folder = [] if needs_rows else ["--name=empty"]
                    code, plan, warned = dry_run([*words_of(mode, name), *folder])
                    self.assertEqual(code, 2 if name in REJECTED[mode] else 0)
                    acts = plan != (plain if needs_rows else empty)
                    acts = acts and (mode, name) not in PASSED_IN_VAIN
                    own_name = options.COMMAND.options[name].same_as or name
                    self.assertEqual(warned, set() if acts else {own_name})

    def test_a_simulation_uses_no_option_of_a_cluster(self):
        names = NEED_A_LAUNCHER - {"job", "hostfile"}
        code, _, warned = dry_run([*words_of("simulated", *names), "--launcher=slurm"])
        self.assertEqual((code, warned), (0, {*names, "launcher"}))
        code, _, warned = dry_run([*words_of("replayed", *names), "--launcher=slurm"])
        self.assertEqual((code, warned), (0, {"share-gpus"}))

    def test_the_simulators_files_count_if_they_choose_an_allreduce(self):
        words = [*words_of("measured", "platform", "profile"), "--allreduce=double-buffered"]
        self.assertEqual(dry_run(words)[2], set())

    def test_connections_count_with_a_limited_platform_or_with_tcp(self):
        for mode, word in ("simulated", "--platform=aws-p3"), ("replayed", "--transport=tcp"):
            code, _, warned = dry_run([*words_of(mode, "connections", "gpus-per-node"), word])
            self.assertEqual((code, warned), (0, set()))

    def test_a_cluster_that_has_ignored_the_connections_gets_a_warning(self):
        for used, count in ("1", 1), ("3", 0):
            results = [{"mode": "measured", "connections": each} for each in ("1", "", used)]
            self.assertEqual(len(unused.warnings_of_cluster({"connections": "3"}, results)), count)
            self.assertEqual(unused.warnings_of_cluster({"connections": None}, results), [])

    def test_out_overrides_results(self):
        self.assertEqual(dry_run(words_of("simulated", "out", "results"))[2], {"results"})
