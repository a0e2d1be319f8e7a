"""Write optimizer states with residuals, and those of two sites: write_torch_states.py FOLDER.

The release's checkout must be on PYTHONPATH, because its own tests provide the training scripts.
"""

import functools
import shutil
import sys
from pathlib import Path

from tests.python import test_feedback, test_site_recovery
from tests.python.launchers import launched
from tests.python.site_jobs import Sites

METHODS = {"ddp": "all-pairs", "python": str(Path(__file__).with_name("torch_method.py"))}
ROUNDS = 6


def train_with_residuals(name, folder):
    """Resume from the states in the folder, or else save them there halfway."""
    work = functools.partial(test_feedback.saves_or_resumes, folder, "launcher")
    return launched(3, work, METHODS[name], "--wire=top-k:ratio=0.25")


def two_sites():
    return Sites(2, None, test_site_recovery.DILOCO, ROUNDS * test_site_recovery.PERIOD)


def main(target):
    for name in METHODS:
        (target / name).mkdir(parents=True)
        train_with_residuals(name, target / name)
    (target / "sites").mkdir()
    with two_sites() as job:
        test_site_recovery.run_until(job, ROUNDS // 2 * test_site_recovery.PERIOD)
        for path in job.folder.glob("checkpoint*"):
            shutil.copy(path, target / "sites")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
