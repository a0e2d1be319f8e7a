"""The names under which experiments/chainermn.py imports ChainerMN's data."""

from chorale.results.published import INPUTS, PLATFORM, SETTINGS, points

__all__ = ["INPUTS", "PLATFORM", "SETTINGS", "points"]
