"""Keeps a path of 0.4.0 working. The code is in chorale.plots.curves."""

from chorale.plots.curves import simulation_figure

figure = simulation_figure
