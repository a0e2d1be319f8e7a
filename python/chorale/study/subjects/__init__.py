"""What a study trains: chorale's own trainer, or a PyTorch script under chorale.simulate.

A subject first measures itself with short runs, the probes. It then runs any training of the
study. Each run is kept in its own folder, and is never repeated.
"""

from .runs import Outcome, Run, Sample
from .script import Script, is_script
from .store import RunFailed, Store
from .subject import Description, Subject
from .trainer import Trainer

__all__ = [
    "Description",
    "Outcome",
    "Run",
    "RunFailed",
    "Sample",
    "Script",
    "Store",
    "Subject",
    "Trainer",
    "is_script",
]
