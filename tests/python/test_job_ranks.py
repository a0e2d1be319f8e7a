"""The errors of a subgroup name its workers by their ranks in the job."""

import array
import os
import re
import signal
import unittest
from datetime import timedelta

import torch
import torch.distributed as dist

import chorale
from chorale._backend._store import Store
from chorale._backend._work import TORCH
from tests.python.support import DEADLINE, FORK, Job, expect, init
from tests.running import ROOT

JOB_RANKS = [40, 17, 23]  # None of them is a rank in the group, and they are not sorted.
# A worker's number in a message, also in a pending operation such as "receiving from 3".
NAMED = re.compile(r"\b(?:ranks?|worker|from|sending to) (\d+)")


def named(message):
    return {int(number) for number in NAMED.findall(message)}


def open_group(rank, size, deadline=DEADLINE, **options):
    store = Store(dist.FileStore(f"{os.environ['FOLDER']}/keys", -1), rank, range(size), 120)
    job_ranks = JOB_RANKS[:size]
    return chorale.open(store, rank, size, deadline=deadline, job_ranks=job_ranks, **options)


def error_of(function, *arguments, **options):
    with expect.assertRaises(chorale.Error) as caught:
        function(*arguments, **options)
    return str(caught.exception)


def floats(length):
    return array.array("f", [1.0] * length)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


class Library(unittest.TestCase):
    def test_arguments_keep_the_numbering_of_the_group(self):
        def work(rank, size):
            with open_group(rank, size) as group:
                data = array.array("i", [rank])
                group.broadcast(data, root=2)
                return group.rank, data[0]

        self.assertEqual(Job(3, work).results, [(0, 2), (1, 2), (2, 2)])

    def test_a_killed_worker(self):
        for victim, transport in (0, "shm"), (1, "shm"), (2, "tcp"):
            opened = FORK.Barrier(3)

            def work(rank, size, victim=victim, transport=transport, opened=opened):
                group = open_group(rank, size, transport=transport)
                opened.wait(DEADLINE)
                if rank == victim:
                    die()
                return error_of(group.barrier)

            for message in Job(3, work, victim=victim).results:
                self.assertIn(JOB_RANKS[victim], named(message), message)
                self.assertLessEqual(named(message), set(JOB_RANKS), message)

    def test_different_calls(self):
        def work(rank, size):
            return error_of(open_group(rank, size).allreduce, floats(5 if rank == 1 else 3))

        for message in Job(3, work).results:
            self.assertIn(17, named(message), message)
            self.assertLessEqual(named(message), set(JOB_RANKS), message)

    def test_a_worker_that_skips_a_call(self):
        for size in 2, 3:  # Two workers have a path of their own.
            failed = FORK.Barrier(size)

            def work(rank, size, failed=failed):
                group = open_group(rank, size)
                group.set_deadline(0.1)
                message = error_of(group.allreduce, floats(3)) if rank != 1 else None
                failed.wait(DEADLINE)
                error_of(group.close)
                return message

            for message in filter(None, Job(size, work).results):
                self.assertRegex(message, r"(from|sending to) \d")
                self.assertIn(17, named(message), message)
                self.assertLessEqual(named(message), set(JOB_RANKS), message)

    def test_a_worker_that_never_opens_the_group(self):
        class EmptyStore:
            def set(self, key, text):
                pass

            def get(self, key, seconds):
                raise TimeoutError(key)

        message = error_of(chorale.open, EmptyStore(), 0, 3, job_ranks=JOB_RANKS)
        self.assertEqual(named(message), {17})

    def test_a_list_of_another_length(self):
        message = error_of(chorale.open, object(), 0, 2, job_ranks=JOB_RANKS)
        self.assertIn("3 ranks for 2 workers", message)


class Backend(unittest.TestCase):
    def check(self, make_group, members, culprit):
        """One member aborts a subgroup of five workers. The other members must name it."""

        def work(rank, size):
            init()
            group = make_group(rank)
            dist.barrier()
            message = None
            if rank == culprit:
                group.group.abort("enough")
            elif rank in members:
                message = error_of(dist.all_reduce, torch.ones(1), group=group)
            dist.barrier()
            return message

        messages = [message for message in Job(5, work).results if message]
        self.assertEqual([named(message) for message in messages], [{culprit}] * (len(members) - 1))

    def test_new_group(self):
        timeout = timedelta(seconds=DEADLINE)
        self.check(lambda rank: dist.new_group([1, 3, 4], timeout), [1, 3, 4], culprit=3)

    @unittest.skipIf(TORCH < (2, 6), "needs torch 2.6 or later")
    def test_device_mesh(self):
        from torch.distributed.device_mesh import DeviceMesh

        def column(rank):
            mesh = DeviceMesh("cpu", [[1, 2], [3, 4]])
            return mesh.get_group(0) if rank else None

        self.check(column, [2, 4], culprit=4)

    @unittest.skipIf(TORCH < (2, 14), "needs torch 2.14 or later")
    def test_a_part_of_a_subgroup(self):
        def part(rank):
            parent = dist.new_group([1, 2, 3, 4])
            return dist.split_group(parent, [[0, 2], [1, 3]]) if rank else None

        self.check(part, [2, 4], culprit=4)


class Sources(unittest.TestCase):
    """Most messages are hard to provoke, so this reads them."""

    # A group that meets through a store never gets the messages of this code.
    WHOLE_JOBS_ONLY = (
        "bootstrap/environment.c",
        "bootstrap/membership.c",
        "bootstrap/shutdown.c",
        "live/star.c",
        "engine/device_probe.c",
        "collective/team.c",
        "library/method_simulated.c",
        "modules/",
        "in_process/ensemble.c",
        "in_process/joint.c",
        "live/matchmaker.c",
        "live/sender_",
        "exchange/timeline.c",
        "transport/node_links.c",
        "transport/solo.c",
    )
    EXEMPT = (
        # These repeat a number that is no member's rank.
        "is out of range",
        "unknown rank",
        "is not a living worker",
        # These too belong to whole jobs.
        "MASTER_ADDR names",
        "cannot listen on",
        "device memory of rank",
    )

    def test_no_message_prints_a_rank_as_an_integer(self):
        comments_and_strings = re.compile(r'/\*.*?\*/|"(?:\\.|[^"\\\n])*"', re.DOTALL)
        integer = re.compile(
            r"(?<!local )\b(?:rank|worker|peer|from)s? %l*[du]|\b(?:rank|worker)s? 0"
        )
        found = []
        paths = sorted((ROOT / "comm").rglob("*.[ch]"))
        self.assertTrue(paths)
        for path in paths:
            name = str(path.relative_to(ROOT / "comm"))
            if name.startswith(self.WHOLE_JOBS_ONLY):
                continue
            for text in comments_and_strings.findall(path.read_text()):
                is_checked = text.startswith('"') and not any(part in text for part in self.EXEMPT)
                if is_checked and integer.search(text):
                    found.append(f"{name}: {text}")
        self.assertEqual(found, [], "print rank_name(...).text, from comm/control/rank_names.h")
