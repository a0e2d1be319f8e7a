"""Registers the backend "chorale" for a script that does not import chorale.torch.

chorale_autoload.py and torch's entry point for backends call register(). Both can run while torch
is still being imported, so chorale.torch is imported only with the first process group.
"""

from . import _backend


def _import_chorale_torch() -> None:
    """The script can then use chorale.torch, and DDP refuses a CHORALE_METHOD that nothing runs."""
    from . import torch  # noqa: F401


def register() -> None:
    if _import_chorale_torch not in _backend.before_creation:
        _backend.before_creation.append(_import_chorale_torch)
    _backend.register()
