"""Runs a study (docs/study.md): it plans the cells, tunes them with equal effort, and reports.

runner.py has the order of these stages. `chorale study` passes its own options to it. A
subclass can list several such commands.

The modules of this package use these words:

- An entry is a method that the user has named. A control is an opponent that the study adds.
- A cell is one of these under one set of conditions, and a panel has the cells that are compared.
- The subject is what a cell trains: chorale's own trainer, or a user's script.
- A probe is a short run with which a subject measures itself before the study is planned.
- An own option is one that --entry gives to a single entry, or that defines a control.
- A key is a name in --tune, in --vary or of an own option. keys.py says what it refers to.
- A setting has a value for each tuned key, and a trial is a tuning run with one setting.
- An open option is an option of a method that its spec does not spell out.
"""

from .runner import Study
from .training import TUNING_SEED

__all__ = ["TUNING_SEED", "Study"]
