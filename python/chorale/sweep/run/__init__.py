"""Runs the missing cells (runner.py), in the simulator or on real workers."""
