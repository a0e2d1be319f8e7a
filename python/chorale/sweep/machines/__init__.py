"""Finds the nodes of a cluster, and builds the commands that start workers on them."""
