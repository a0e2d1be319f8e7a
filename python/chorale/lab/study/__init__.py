"""Runs a study (docs/study.md): it plans the cells, tunes them with equal effort, and reports.

runner.py has the order of these stages. `chorale study` passes its own options to it. Our
published studies are subclasses that list several such commands.
"""

from .published import Described, accuracies, options_of
from .runner import Study
from .training import TUNING_SEED

__all__ = ["TUNING_SEED", "Described", "Study", "accuracies", "options_of"]
