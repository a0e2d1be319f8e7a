"""Chooses the cells of a sweep (plan.py), and gives each its key (describe.py) and its commands."""
