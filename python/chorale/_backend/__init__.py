"""The backend "chorale" of torch.distributed. Importing this package does not import torch.

A "call" is one collective or message, and a "work" is torch's handle of a running call. A "bucket"
is a tensor in which DDP's reducer joins several gradients. A tensor is "staged" if the library
works on a copy of it in host memory.
"""

from ._backend import before_creation, register

__all__ = ["before_creation", "register"]
