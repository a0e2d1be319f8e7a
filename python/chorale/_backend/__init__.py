"""The backend "chorale" of torch.distributed. Importing this package does not import torch."""

from ._backend import before_creation, register

__all__ = ["before_creation", "register"]
