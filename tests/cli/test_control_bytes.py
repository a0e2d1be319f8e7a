"""The control traffic of a training must grow linearly with the number of workers.

The workers reach the launcher through a relay on the loopback interface, which counts their bytes.
`python3 -m tests.cli.test_control_bytes WORKERS...` prints the bytes instead of testing.
"""

import selectors
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

import numpy as np

from tests.cli.trainings import PATIENCE, images_of, write_idx
from tests.running import PROGRAM

TRAIN = (
    "train --data=set --model=cnn --image-size=8 --batch=2 --threads=1 --loaders=0 "
    "--eval-images=2 --lr=0.001 --lr-batch=0 --lr-schedule=constant --deadline=3000"
)
STEPS, MORE_STEPS, EVENTS = 4, 128, 4
# A worker notes the launcher's address, and connects to the relay instead.
REDIRECT = 'echo "$CHORALE_CONTROL" >"server.$RANK"; CHORALE_CONTROL=$0 exec "$@"'


def connect_to_launcher(folder):
    notes = (path.read_text() for path in folder.glob("server.*"))
    host, port = next(note for note in notes if note.endswith("\n")).rsplit(":", 1)
    assert host == "127.0.0.1"
    return socket.create_connection((host, int(port)), timeout=PATIENCE)


def forward(source, target):
    """Pass on what has arrived, and return its length. 0 means that an end has closed."""
    try:
        data = source.recv(1 << 20)
        target.sendall(data)
    except ConnectionError:
        return 0
    return len(data)


def relay(listener, job, folder):
    """Forward all connections until the job has ended, and return the bytes of both directions."""
    total = 0
    deadline = time.monotonic() + 10 * PATIENCE
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        while job.poll() is None or len(selector.get_map()) > 1:
            assert time.monotonic() < deadline, "the job has not ended"
            for key, _ in selector.select(0.05):
                end, other = key.fileobj, key.data
                if end is listener:
                    ends = listener.accept()[0], connect_to_launcher(folder)
                    for one, peer in (ends, ends[::-1]):
                        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        selector.register(one, selectors.EVENT_READ, peer)
                elif end.fileno() >= 0:
                    count = forward(end, other)
                    total += count
                    for closing in (end, other) if count == 0 else ():
                        selector.unregister(closing)
                        closing.close()
    return total


def control_bytes(workers, options):
    listener = socket.create_server(("127.0.0.1", 0), backlog=workers)
    with listener, tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        labels = np.arange(workers * (STEPS + MORE_STEPS + 1)) % 3  # no epoch ends
        write_idx(folder / "set", "train", images_of(labels), labels)
        write_idx(folder / "set", "t10k", images_of(labels[:3], seed=2), labels[:3])
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        launch = [PROGRAM, "run", "-n", str(workers), "--deadline=3000", "--"]
        worker = ["sh", "-c", REDIRECT, address, PROGRAM, *f"{TRAIN} {options}".split()]
        with subprocess.Popen([*launch, *worker], cwd=folder, stdout=subprocess.DEVNULL) as job:
            try:
                total = relay(listener, job, folder)
            finally:
                job.kill()
        assert job.returncode == 0
        return total


def costs(workers, method):
    """Return the control bytes of one step, one checkpoint and one evaluation."""

    def run(steps=STEPS, checkpoint=STEPS, evaluation="end"):
        options = f"--steps={steps} --checkpoint={checkpoint} --eval={evaluation}"
        return control_bytes(workers, f"--allreduce={method} {options}")

    plain = run()
    longer = STEPS + MORE_STEPS
    return {
        "step": (run(steps=longer, checkpoint=longer) - plain) / MORE_STEPS,
        "checkpoint": (run(checkpoint=STEPS // EVENTS) - plain) / (EVENTS - 1),
        "evaluation": (run(evaluation=STEPS // EVENTS) - plain) / (EVENTS - 1),
    }


class ControlBytes(unittest.TestCase):
    def check_growth(self, method):
        """Three times the workers would give an all-gather 7.5 times the bytes."""
        few, many = costs(3, method), costs(9, method)
        for event, count in few.items():
            with self.subTest(event):
                self.assertGreater(count, 0)
                self.assertLess(many[event] / count, 4.5)

    def test_a_synchronous_method_has_linear_traffic(self):
        self.check_growth("ring")

    def test_gossip_has_linear_traffic(self):
        self.check_growth("gossip")


if __name__ == "__main__":
    for count in map(int, sys.argv[1:]):
        print(count, costs(count, "rhd"))
