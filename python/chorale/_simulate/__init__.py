"""Runs a PyTorch script on simulated workers, for chorale.simulate."""
