"""Runs `chorale sweep` on emulated hosts, and compares its rows with closed forms.

A loaded machine only makes steps longer, so measured times get lower bounds alone.
"""

import csv
import os
import subprocess
import tempfile
import unittest
from unittest import mock

from chorale._common import emulated
from chorale._common.errors import Failure
from chorale._places import PROGRAM
from chorale.sweep.command_line import options, values
from chorale.sweep.grid import twins
from tests.running import run_command

VECTOR_MS = 80  # 4 MB at 400 Mbit/s
PROFILE = (
    "model mine parameters=1000000\ndevice made up\nstep fixed=2ms per_image=0ms backward=0.5\n"
)


class Sweeps(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="a sweep=")
        self.addCleanup(folder.cleanup)
        self.folder = folder.name
        with open(os.path.join(self.folder, "mine.txt"), "w", encoding="ascii") as file:
            file.write(PROFILE)

    def sweep(self, *words, path=""):
        """Return ({(spec, workers): row}, the finished process)."""
        environment = dict(os.environ, PATH=path + os.environ["PATH"])
        command = [PROGRAM, "sweep", "--cell-seconds=0", "--steps=2", *words]
        done = run_command(command, cwd=self.folder, env=environment)
        with open(
            os.path.join(self.folder, "results", "default", "runs.csv"),
            encoding="utf-8",
            newline="",
        ) as file:
            return {
                (row["allreduce"], int(row["workers"])): row for row in csv.DictReader(file)
            }, done

    def check_links(self, launcher, headers, *words, path=""):
        """On hosts of 2+2+1 workers, each link carries 8/5 vectors in a ring, 2 * 3 in one-shot."""
        words = (
            "--modes=emulated",
            "--link=400Mbps",
            "--profile=mine.txt",
            "-n",
            "5",
            "--allreduce=ring,one-shot",
            *words,
        )
        rows, done = self.sweep(*words, path=path)
        for spec, vectors in (("ring", 8 / 5), ("one-shot", 6)):
            row, wire_ms = rows[spec, 5], vectors * VECTOR_MS * headers
            facts = [row[name] for name in ("status", "transport", "nodes", "link", "launcher")]
            self.assertEqual(facts, ["ok", "shm+tcp", "2+2+1", "400Mbit/s", launcher])
            self.assertRegex(row["provider"], "^(net|tcp)")
            self.assertEqual(row["adapter"], "lo" if launcher == "loopback" else "eth0")
            self.assertGreater(
                float(row["step_ms"]), 0.8 * wire_ms, spec
            )  # Steps overlap a little, and links have bursts.
            self.assertTrue(
                1 <= round(float(row["predicted_step_ms"]) / wire_ms, 4) <= 1.1, row
            )  # The table has 6 digits.
        self.assertIn("400Mbit/s", done.stdout.replace(" ", ""))
        return done

    def test_namespaces_limit_the_links(self):
        if why := emulated.choose("auto")[1]:
            self.skipTest(why)
        self.assertNotIn("loopback", self.check_links("namespaces", 1514 / 1448).stderr)

    def test_hosts_get_their_own_rates(self):
        """A ring on three hosts moves 4/3 vectors over the slowest link.

        That link has a quarter of the rate that VECTOR_MS assumes.
        """
        if why := emulated.choose("auto")[1]:
            self.skipTest(why)
        words = (
            "--modes=emulated",
            "--profile=mine.txt",
            "-n3",
            "--gpus-per-node=1",
            "--allreduce=ring",
        )
        row = self.sweep(*words, "--link=1Gbit/s+100Mbps+1Gbit/s")[0]["ring", 3]
        wire_ms = 4 / 3 * 4 * VECTOR_MS * 1514 / 1448
        self.assertEqual((row["status"], row["link"]), ("ok", "1Gbit/s+100Mbit/s+1Gbit/s"))
        self.assertGreater(float(row["step_ms"]), 0.8 * wire_ms)
        self.assertTrue(1 <= float(row["predicted_step_ms"]) / wire_ms <= 1.1, row)

    def test_loopback_limits_the_links_where_namespaces_are_forbidden(self):
        with open(os.path.join(self.folder, "unshare"), "w", encoding="ascii") as file:
            file.write("#!/bin/sh\necho 'unshare failed: Operation not permitted' >&2\nexit 1\n")
        os.chmod(os.path.join(self.folder, "unshare"), 0o755)
        done = self.check_links("loopback", 1, path=self.folder + ":")
        self.assertIn("libfabric on loopback, with a bandwidth limit per node", done.stderr)

    def test_training_uses_libfabric_once_per_schedule(self):
        words = (
            "--modes=Measured",
            "--model=LeNet",
            "--image-size=16",
            "--data=synthetic",
            "--gpus=2",
        )
        rows, _ = self.sweep(*words, "--allreduce=ring, RHD, rd")
        ring, rhd, rd = (
            rows[spec, 2] for spec in ("ring", "recursive-halving-doubling", "recursive-doubling")
        )
        self.assertEqual([row["transport"] for row in (ring, rhd, rd)], ["tcp"] * 3)
        self.assertEqual((rhd["step_ms"], rhd["data"]), (ring["step_ms"], "synthetic"))
        self.assertIn("ring sends the same messages", rhd["reason"])
        self.assertEqual(rd["reason"], "")
        self.assertEqual(
            len(os.listdir(os.path.join(self.folder, "results", "default", "cells"))), 3
        )  # and the baseline


class Rules(unittest.TestCase):
    def test_twins_send_the_same_messages_in_the_same_order(self):
        def groups(nodes):
            found = {}
            for spec in ("ring", "rhd", "rd", "naive", "binomial"):
                found.setdefault(twins.messages(PROGRAM, spec, nodes), []).append(spec)
            return list(found.values())

        self.assertEqual(groups([2]), [["ring", "rhd"], ["rd"], ["naive", "binomial"]])
        self.assertEqual(groups([2, 2, 1]), [["ring"], ["rhd"], ["rd"], ["naive"], ["binomial"]])
        self.assertIsNone(twins.messages(PROGRAM, "none", [2]))

    def test_layouts(self):
        for workers, per_host, wanted in (
            (2, None, [1, 1]),
            (3, None, [2, 1]),
            (8, None, [2] * 4),
            (7, 4, [4, 3]),
            (2, 4, [2]),
        ):
            self.assertEqual(emulated.Hosts(1e9, per_host).nodes(workers), wanted)

    def test_the_last_rate_holds_for_further_hosts(self):
        self.assertEqual(
            values.links("1e+9bit/s, 10GbE+1GbE,2gbit + 2gbit"), [1e9, (1e10, 1e9), 2e9]
        )
        hosts = emulated.Hosts((1e9, 2e9, 3e9), 1)
        self.assertEqual([hosts.rates(2), hosts.rates(4)], [[1e9, 2e9], [1e9, 2e9, 3e9, 3e9]])
        for wrong in ("1gbit+", "+1gbit", "1gbit+1bit", "1gbit++2gbit"):
            self.assertRaises(ValueError, values.links, wrong)

    def test_loopback_refuses_a_rate_for_each_host(self):
        with self.assertRaisesRegex(Failure, "need network namespaces"):
            emulated.Loopback((1e9, 2e9), None)

    def test_loopback_puts_each_rank_on_its_host(self):
        command = emulated.Loopback(1e9, 2).command("echo", [], workers=5)
        wrapper = command[command.index("--") + 1 : command.index("echo", 1)]
        for rank, host in enumerate(["h1", "h1", "h2", "h2", "h3"]):
            printed = subprocess.check_output(
                [*wrapper, "printenv", "CHORALE_NODE"], env=dict(os.environ, RANK=str(rank))
            )
            self.assertEqual(printed.decode().strip(), host)

    def test_only_auto_falls_back_to_loopback(self):
        with mock.patch.object(emulated, "_why_namespaces_fail", return_value="no root"):
            self.assertEqual(emulated.choose("auto"), (emulated.Loopback, "no root"))
            with self.assertRaisesRegex(Failure, "no root: use --emulate=loopback"):
                emulated.choose("namespaces")

    def test_values_are_spelt_as_in_other_commands(self):
        typed = [
            "-n",
            "2..16:x2, 3",
            "--link=1 Gbit/s, 2500Mbps",
            "--bucket=25MiB",
            "--steps=1e3",
            "--timing-skip=3",
            "--platform=10GbE",
            "--wire=bfloat16",
            "--model=ResNet-50",
            "--cell_seconds=90s",
        ]
        found = options.parse(typed)
        options.check_choices(found)
        names = ("gpus", "bucket", "steps", "timing-skip", "wire", "model", "cell-seconds")
        self.assertEqual(
            [found[name] for name in names],
            [[2, 3, 4, 8, 16], "25M", 1000, 3, "bf16", "resnet50", 90],
        )
        self.assertEqual(list(map(emulated.link_name, found["link"])), ["1Gbit/s", "2.5Gbit/s"])
        self.assertEqual(
            [values.device("GPU:1"), *map(values.time_limit, ("2d", "1h30m"))],
            ["cuda:1", "2880", "90"],
        )
        self.assertEqual(os.path.basename(found["platform"]), "ethernet-10g.txt")

    def test_marks_cells_that_the_processors_limit(self):
        def limit(step_ms, free_ms, predicted_ms=None):
            return emulated.processor_limit(step_ms, 548, predicted_ms, lambda: free_ms)

        self.assertIn(
            "without a limit on the links, a step still takes 1100 ms", limit(1200, 1100, 950)
        )
        self.assertIn("the processors set this time", limit(900, 900))
        self.assertEqual(
            limit(2100, 1100, 1710), ""
        )  # The simulator is wrong, but the link is the limit.
        self.assertEqual(
            limit(1740, None, 1710), ""
        )  # The link explains the time, so no control run is made.
        self.assertEqual(limit(560, None), "")  # The exchange is hidden.
