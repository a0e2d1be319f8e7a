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

    def start(self, has_rows=False, takes_connections=True, **given):
        usual = {"out": self.folder, "launcher": "slurm", "defaults": "current"}
        options = collections.defaultdict(lambda: None, {**usual, **given})
        default = connections.choose_default(options, has_rows)
        adapter = types.SimpleNamespace(program_takes_connections=takes_connections)
        return types.SimpleNamespace(options=options, default_connections=default, adapter=adapter)

    def job(self, name, **given):
        return self.start(job=os.path.join(self.folder, "jobs", name), out="elsewhere", **given)

    def test_later_jobs_take_the_number_of_the_first_run_between_nodes(self):
        self.start()
        small = self.job("small")
        connections.remember(small, {"connections": 1}, nodes=1)
        self.assertEqual(connections.words(small, nodes=2), MEASURES)
        connections.remember(small, {"connections": 5}, nodes=2)
        connections.remember(small, {"connections": 7}, nodes=2)
        for later in self.job("large"), self.start(has_rows=True, keep=True):
            self.assertEqual(connections.words(later, nodes=31), ["--connections=5"])
        self.assertEqual(connections.words(self.start(interface="ib0"), nodes=2), MEASURES)
        self.assertEqual(connections.words(self.start(connections="3"), 2), ["--connections=3"])

    def test_a_sweep_of_an_earlier_release_keeps_one_connection(self):
        self.assertEqual(connections.words(self.start(has_rows=True, keep=True), 3), [])
        self.assertEqual(connections.words(self.job("old"), 3), [])
        for release in "0.5.0", "0.6.0":
            self.assertEqual(connections.words(self.start(defaults=release), 3), [])
        self.start()
        self.assertEqual(connections.words(self.job("old", takes_connections=False), 3), [])

    def test_a_sweep_of_0_7_0_keeps_its_stored_default(self):
        shutil.copy(ROOT / "tests/stored/0.7.0/connections.json", self.folder)
        self.assertEqual(connections.words(self.job("old"), 3), MEASURES)
