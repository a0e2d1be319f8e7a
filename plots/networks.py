"""Keeps a path of 0.4.0 working. The code is in chorale.results.networks, cells and places."""

from chorale.results import cells, places
from chorale.results.networks import *  # noqa: F403

LIMITS = cells.MARK_OF_LIMIT
RESOLUTION = places.RESOLUTION
UNFITTED_ERROR = cells.UNFITTED_ERROR

# Scripts may read this list. chorale.results.keys decides which rows are comparable.
KEY_SETTINGS = tuple(
    "model image-size data loaders bn precision loss-scaling transport provider interface inject "
    "wire overlap bucket segment window connections connection-rate round-trip emulate defaults "
    "parameters pass".split()
)
