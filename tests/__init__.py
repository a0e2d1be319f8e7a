"""Makes the Python tests, and the commands that they start, use the package of this checkout."""

import os
import sys

from tests.running import PROGRAM, ROOT

sys.path.insert(0, str(ROOT / "python"))
sys.path.append(str(ROOT / "experiments/studies"))  # for their package `harness`
os.environ["PYTHONPATH"] = str(ROOT / "python")
os.environ["CHORALE_PROGRAM"] = PROGRAM
os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # Spinning threads would slow other workers.
