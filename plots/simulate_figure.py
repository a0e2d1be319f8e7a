"""The name under which chorale.simulate imports its figure."""

from chorale.plots.curves import simulation_figure as figure

__all__ = ["figure"]
