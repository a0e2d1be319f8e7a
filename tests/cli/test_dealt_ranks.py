"""Tests real workers whose ranks are dealt to the nodes in turn, as by srun -m cyclic."""

import json
import os
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import LIBRARY, PROGRAM, ROOT, run_chorale

IN_BLOCKS = "RANK / 3"  # Five workers form nodes of 3 and 2 in both ways.
IN_TURN = "RANK % 2"
TRAIN = (
    "train --model=lenet --image-size=16 --data=synthetic --batch=2 --threads=1 --eval=never "
    "--lr-schedule=constant --checkpoint=2 --json"
).split()
# In turn, the order is 0, 2, 4, 1, 3.
COLLECTIVES = """
import array, chorale
group = chorale.open()
rank = group.rank
def floats(values):
    return array.array("f", values)
vector = floats([rank + 10 * i for i in range(7)])
group.allreduce(vector, "ring")
assert list(vector) == [10 + 50 * i for i in range(7)], vector
gathered = floats([0] * 5)
group.allgather(floats([rank]), gathered)
assert list(gathered) == [0, 1, 2, 3, 4], gathered
part = floats([0])
group.reduce_scatter(floats([rank + 10 * i for i in range(5)]), part)
assert list(part) == [10 + 50 * rank], part
vector = floats([rank])
group.broadcast(vector, root=1)
assert list(vector) == [1], vector
vector = floats([2**rank])
group.mix(vector, 0, "one-way-ring:over=workers")
previous = {0: 3, 2: 0, 4: 2, 1: 4, 3: 1}[rank]
assert list(vector) == [(2**rank + 2**previous) / 2], vector
"""


def run_placed(node, words, code=0):
    """Run five workers, each on the node that the shell computes from `node`."""
    place = ["sh", "-c", f'CHORALE_NODE=node$(({node})) exec "$@"', "sh"]
    environment = {**os.environ, "CHORALE_LIBRARY": LIBRARY, "PYTHONPATH": str(ROOT / "python")}
    return run_chorale(["run", "-n", "5", "--", *place, *words], code, env=environment)


class DealtRanks(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def train(self, node, out, *words):
        words = [PROGRAM, *TRAIN, f"--out={self.folder / out}", *words]
        return json.loads(run_placed(node, words).stdout)

    def test_the_librarys_results_stay_with_their_ranks(self):
        run_placed(IN_TURN, [sys.executable, "-c", COLLECTIVES])

    def test_the_sums_are_right(self):
        words = "bench --method=ring,rhd,hierarchical,auto --bytes=28,100K --iters=1 --check"
        run_placed(IN_TURN, [PROGRAM, *words.split()])

    def test_a_resumed_run_keeps_its_order(self):
        for method, first, second in (
            ("ring", IN_BLOCKS, IN_TURN),
            ("relay-sum", IN_TURN, IN_BLOCKS),
            ("sgp", IN_TURN, IN_TURN),
        ):
            with self.subTest(method):
                option = f"--method={method}"
                whole = self.train(first, method, option, "--steps=4")
                resume = f"--resume={self.folder / method}/checkpoint-000000002"
                resumed = self.train(second, f"{method}-resumed", option, "--steps=4", resume)
                self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"])
                self.assertEqual(len(resumed["fallbacks"]), first != second)


if __name__ == "__main__":
    unittest.main()
