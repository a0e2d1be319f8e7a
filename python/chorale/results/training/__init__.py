"""Reads the curves and scores of trainings, of studies and of chorale.simulate."""
