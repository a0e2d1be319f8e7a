"""Keeps a path of 0.4.0 working. The code is in chorale.results.runs."""

from chorale._common.errors import Failure
from chorale.results.runs import *  # noqa: F403

Unreadable = Failure
