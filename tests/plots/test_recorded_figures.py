"""Tests that the manual's figures of training methods follow from their recorded rows."""

import sys

from harness import recorded

from tests.plots.support import Folder, texts


def figure_of(name, rows):
    return sys.modules[recorded.experiment(name).__module__].figure_of(rows)


class RecordedFigures(Folder):
    def test_methods_says_what_is_real_and_what_is_simulated(self):
        figure = figure_of("methods", recorded.rows_of("methods"))
        self.assertIn("Real training on simulated workers", texts(figure))
