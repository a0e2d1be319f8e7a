"""Mechanisms that the sweep, the study, the plots and chorale.simulate share.

These modules need only the standard library.
"""
