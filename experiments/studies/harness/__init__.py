"""What the manual's studies share: recording their rows, and generating the manual's tables.

Importing this package makes `import chorale` find the package of the same checkout, because a
recording cites the checkout's commit. Therefore a study imports this package before chorale.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "python"))
