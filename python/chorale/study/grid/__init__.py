"""The options of `chorale study`, and the grid of cells that they describe."""

from .cells import Cell, cells_of
from .options import OPTIONS

__all__ = ["OPTIONS", "Cell", "cells_of"]
