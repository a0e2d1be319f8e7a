"""The backend "chorale" of torch.distributed. Importing this package does not import torch."""

from ._backend import register

__all__ = ["register"]
