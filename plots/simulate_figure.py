"""Keeps a path of 0.4.0 working. The code is in chorale.plots.curves."""

from chorale.plots import curves

figure = curves.simulation_figure
label_of = curves.label_of
shown = curves.drawn_values
