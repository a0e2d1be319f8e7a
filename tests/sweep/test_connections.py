"""Checks that a sweep measures its number of connections once, and then keeps it."""

import collections
import os
import shutil
import tempfile
import types
import unittest

from chorale.sweep.grid import connections
from tests.running import ROOT

MEASURES = ["--connections=auto"]


class Cluster(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = folder.name

    def start(self, **given):
        usual = {"out": self.folder, "launcher": "slurm"}
        options = collections.defaultdict(lambda: None, {**usual, **given})
        return types.SimpleNamespace(options=options, default_connections=connections.AUTO)

    def job(self, name, **given):
        return self.start(job=os.path.join(self.folder, "jobs", name), out="elsewhere", **given)

    def test_later_jobs_take_the_number_of_the_first_run_between_nodes(self):
        self.start()
        small = self.job("small")
        connections.remember(small, {"connections": 1}, nodes=1)
        self.assertEqual(connections.words(small, nodes=2), MEASURES)
        connections.remember(small, {"connections": 5}, nodes=2)
        connections.remember(small, {"connections": 7}, nodes=2)
        for later in self.job("large"), self.start(keep=True):
            self.assertEqual(connections.words(later, nodes=31), ["--connections=5"])
        self.assertEqual(connections.words(self.start(interface="ib0"), nodes=2), MEASURES)
        self.assertEqual(connections.words(self.start(connections="3"), 2), ["--connections=3"])

    def test_the_file_of_0_7_0_opens(self):
        shutil.copy(ROOT / "tests/stored/0.7.0/connections.json", self.folder)
        self.assertEqual(connections.words(self.job("old"), 3), MEASURES)
