"""Checks that a slow network costs no large allocation.

Stand-ins for Slurm and mpirun start the workers on this host, each with the name of its node. The
adapters are those of tests/comm/limited_fabric.c.
"""

import os
import re
import shlex
import unittest
from pathlib import Path

from chorale._places import PROGRAM
from chorale.sweep.command_line import options
from chorale.sweep.machines import cluster, probe
from tests.running import BUILD, run_command
from tests.sweep.test_cluster import TINY, Folder

PER_NODE = 2

# sbatch only queues a job, as a file with its arguments. Cluster.drain() is the scheduler.
SCHEDULER = """#!/bin/bash
cd "${0%/*}"
case ${0##*/} in
sbatch)
    echo "sbatch $*" >>calls
    number=$(grep -c ^sbatch calls)
    printf '%s\\n' "$@" >"queued-$number"
    [[ -e terse ]] || echo "$number" ;;
squeue)
    [[ $* != *--states=RUNNING* ]] || exec echo "$SLURM_JOB_ID"
    [[ $* != *--states=all* ]] || exec echo CANCELLED
    cat queued-* 2>/dev/null | sed -n 's/^--job-name=\\(.*\\)/\\1|PENDING|None/p' ;;
sinfo) echo 'gpu* 64' ;;
esac
"""
# This is srun and mpirun. It notes the worker count of each training in the file `trainings`.
LAUNCHER = f"""#!/bin/bash
[[ $1 != --mpi=list && $1 != --version ]] || exit 0
here=${{0%/*}}
until [[ $1 == sh ]]; do
    [[ $1 != --ntasks=* ]] || workers=${{1#*=}}
    [[ $1 != -n ]] || workers=$2
    shift
done
[[ $4 != train ]] || echo "$workers" >>"$here/trainings"
unset "${{!SLURM_@}}"
exec {shlex.quote(PROGRAM)} run -n "$workers" -- "$here/on-node" "$@"
"""
# Jobs of GARBLES_FROM or more workers get an adapter that damages messages, and so take tcp.
ON_NODE = f"""#!/bin/bash
export CHORALE_NODE=$((RANK / {PER_NODE})) PATH=${{0%/*}}/node:$PATH SYSFS_PATH=${{0%/*}}/node
export LD_LIBRARY_PATH={shlex.quote(str(BUILD))}/tests/limited:$LD_LIBRARY_PATH
export LIMITED_ADAPTERS=${{ADAPTERS-efa0}}
((WORLD_SIZE < ${{GARBLES_FROM:-1000}})) || export LIMITED_GARBLES=efa0
exec "$@"
"""


@unittest.skipUnless((BUILD / "tests/limited").is_dir(), "the mock of libfabric is not built")
class Cluster(Folder):
    WORDS = (*TINY, "--batch=2", "--allreduce=ring", f"--gpus-per-node={PER_NODE}")

    def setUp(self):
        super().setUp()
        self.site = Path(self.slurm)
        (self.site / "node").mkdir()
        for names, text in (
            (("sbatch", "squeue", "sinfo"), SCHEDULER),
            (("srun", "mpirun"), LAUNCHER),
            (("on-node",), ON_NODE),
            (("node/uname",), '#!/bin/sh\necho "node$CHORALE_NODE"\n'),
            (("trainings",), ""),
        ):
            for name in names:
                self.write(self.site / name, text)
        self.passed = set()

    def garble(self, from_workers=1):
        os.environ["GARBLES_FROM"] = str(from_workers)

    def repair(self):
        del os.environ["GARBLES_FROM"]

    def trainings(self):
        """Return the worker counts of the trainings since the last call."""
        counts = [int(word) for word in (self.site / "trainings").read_text().split()]
        (self.site / "trainings").write_text("")
        return counts

    def drain(self):
        """Run the queued jobs as Slurm would, and return the node counts of those that started."""
        started = []
        for path in sorted(self.site.glob("queued-*"), key=lambda path: int(path.name[7:])):
            number = path.name[7:]
            *words, script = path.read_text().splitlines()
            job = dict(word[2:].partition("=")[::2] for word in words)
            awaited = job.get("dependency", "").partition("afterok:")[2]
            if awaited and awaited not in self.passed:
                self.assertEqual(job["kill-on-invalid-dep"], "yes")
            else:
                started.append(int(job["nodes"]))
                variables = {"SLURM_JOB_ID": number, "SLURM_JOB_NUM_NODES": job["nodes"]}
                with open(job["output"], "ab") as log:
                    done = run_command(
                        ["sh", script], code=None, env={**os.environ, **variables}, stderr=log
                    )
                if done.returncode == 0:
                    self.passed.add(number)
            path.unlink()
        return started


class FromALoginNode(Cluster):
    def submit(self, *words, code=0):
        return self.sweep(*self.WORDS, "--launcher=slurm", *words, code=code).stderr

    def test_no_job_above_two_nodes_starts_with_a_garbling_adapter(self):
        self.garble()
        self.submit("-n3,5,7")
        self.assertEqual(self.drain(), [1, 2])
        said = self.submit("-n3,5,7", code=1)
        self.assertRegex(said, r"\(3 nodes\), job . \(4 nodes\) did not start, .* on two nodes did")
        self.assertIn("ring on 3 used a slow fallback", said)
        self.assertIn("ring on 3 used a slow fallback", self.submit("-n3,5,7", code=1))
        self.assertEqual(self.drain(), [])
        self.repair()
        self.submit("-n3,5", "--retry")
        self.assertEqual(self.drain()[-2:], [2, 3])

    def test_no_job_above_two_nodes_starts_beside_an_unused_slingshot_adapter(self):
        os.environ["ADAPTERS"] = ""
        (self.site / "node/class/cxi/cxi0").mkdir(parents=True)
        self.submit("-n5")
        self.assertEqual(self.drain(), [1, 2])
        self.assertRegex(self.submit("-n5", code=1), "used a slow fallback .*cxi0.*LD_PRELOAD")

    def test_worker_counts_without_two_nodes_get_a_job_for_the_trial(self):
        self.garble()
        self.assertIn("(2 nodes) with a network test, to start", self.submit("-n5"))
        self.assertEqual((self.drain(), max(self.trainings())), ([1, 2], 2 * PER_NODE))
        self.assertRegex(self.submit("-n5", code=1), "two nodes used a slow fallback .* damaged")
        self.assertEqual(self.drain(), [])
        self.submit("-n5", "--allow-fallbacks")
        self.assertEqual(self.drain(), [3])
        self.submit("-n5", "--allow-fallbacks")
        rows = self.rows()
        self.assertEqual([workers for _, _, workers in rows], [1, 5])
        self.assertEqual(rows["measured", "ring", 5]["limited_by"], "fallback")

    def test_a_resumed_sweep_tries_the_network_again(self):
        self.submit("-n3")
        self.assertEqual(self.drain(), [1, 2])
        self.garble()
        self.submit("-n3,5")
        self.assertEqual(self.drain(), [2])
        self.submit("-n3,5", code=1)
        self.repair()
        self.submit("-n3,5")
        self.assertEqual(self.drain(), [2, 3])
        self.submit("-n3,5")
        self.assertEqual(self.rows()["measured", "ring", 5]["transport"], "shm+efa")

    def test_jobs_replay_a_model_that_is_given_by_its_size(self):
        words = "--launcher=slurm --parameters=5k --pass=2ms -n3 --method=ring --cell-seconds=0"
        self.sweep(*words.split(), f"--gpus-per-node={PER_NODE}")
        self.assertEqual(self.drain(), [1, 2])
        self.sweep(*words.split(), f"--gpus-per-node={PER_NODE}")
        self.assertEqual(self.rows()["replayed", "ring", 3]["model"], "5k-parameters")
        self.assertEqual(self.drain(), [])

    def test_a_large_job_ends_at_its_own_slow_path(self):
        words = "-n5", "--allreduce=naive"
        self.garble(from_workers=5)
        self.submit(*words)
        self.assertEqual((self.drain(), self.trainings().count(5)), ([1, 2, 3], 1))
        self.assertIn("stopped early: ring on 5 used a slow fallback", self.submit(*words, code=1))
        self.assertEqual(self.drain(), [])

    def test_a_failure_on_one_node_cancels_the_whole_chain(self):
        self.submit("-n5")
        self.write(self.site / "on-node", ON_NODE.replace("exec", "[[ $4 != train ]] && exec"))
        self.assertEqual(self.drain(), [1])
        said = self.submit("-n5", code=1)
        self.assertRegex(said, r"\(2 nodes\), job . \(3 nodes\) did not start, .* on one node did")

    def test_a_large_job_is_not_submitted_without_its_dependency(self):
        self.write(self.site / "terse", "")
        self.assertIn("printed no job number", self.submit("-n5", code=1))
        self.assertNotIn("--nodes=3", "".join(self.submitted()))


class OnNodesThatAreHeld(Cluster):
    def check(self, *launcher):
        words = *self.WORDS, *launcher, "-n5"
        self.garble()
        for _ in "first", "resumed":
            said = self.sweep(*words, code=1).stderr
            self.assertIn("the network test on two nodes used a slow fallback", said)
            self.assertEqual(max(self.trainings()), 2 * PER_NODE)
        self.sweep(*words, "--allow-fallbacks")
        self.assertEqual(set(self.trainings()), {1, 5})
        self.repair()
        self.sweep(*words, "--retry")
        # On a busy machine a worker may wait for images. A slow path would replace that value.
        self.assertIn(self.rows()["measured", "ring", 5]["limited_by"], ("", "images"))

    def test_in_an_allocation(self):
        os.environ.update(SLURM_JOB_ID="7", SLURM_JOB_NUM_NODES="3")
        self.check("--launcher=slurm")

    def test_with_a_hostfile(self):
        self.check("--launcher=mpirun", f"--hostfile={self.write('hosts', 'node[0-2] 2')}")


@unittest.skipUnless((BUILD / "fake/chorale-external-nccl.so").exists(), "no fake NCCL is built")
class WithNccl(Cluster):
    def submit(self, network, code=0):
        os.environ["CHORALE_MODULES"] = str(BUILD / "fake")
        os.environ["CHORALE_FAKE"] = f"clobber=0 gpus=6 nccl-net={network}"
        words = "--launcher=slurm", "--device=cuda", "--allreduce=nccl", "-n5"
        return self.sweep(*self.WORDS, *words, code=code)

    def test_sockets_hold_the_large_jobs_back_and_rows_name_nccls_network(self):
        self.submit("Socket")
        self.assertEqual(self.drain(), [1, 2])
        self.assertRegex(self.submit("Socket", code=1).stderr, "slow fallback .NCCL uses .* Socket")
        self.submit("IB")
        self.assertEqual(self.drain(), [2, 3])
        self.assertIn("libfabric efa, nccl over IB", " ".join(self.submit("IB").stdout.split()))
        columns = "transport", "provider", "adapter", "library_network"
        rows = self.rows()
        self.assertEqual(
            [[rows["measured", spec, 5][name] for name in columns] for spec in ("ring", "nccl")],
            [["shm+efa", "efa", "efa0", ""], ["", "", "", "IB"]],
        )


class Cores(unittest.TestCase):
    def advice(self, allowed, siblings, allocated):
        """Return the warning for a node with one worker."""
        given = options.parse(["--launcher=run {workers}", "--device=cuda", "--gpus-per-node=1"])
        nodes = cluster.Cluster(given)
        nodes.found = probe._parse_nodes(f"chorale-node|a|yes|yes|{allowed}|{siblings}|x|||")
        nodes.data_path, nodes.cores = "/images", allocated
        return re.findall(r"have (\d+) cores?, but", " ".join(nodes.advice(None)))

    def test_a_gpu_needs_eight_cores_without_hyperthreads(self):
        pairs = " ".join(f"{core},{core + 16}" for core in range(16))
        self.assertEqual(self.advice("0-6", "", 7), ["7"])
        self.assertEqual(self.advice("0-7", "", 8), [])
        self.assertEqual(self.advice("0-5,16-21", pairs, 12), ["6"])
        self.assertEqual(self.advice("0-7,16-23", pairs, 16), [])
        self.assertEqual(self.advice("0-7", pairs, 8), [])  # as with --hint=nomultithread
        self.assertEqual(self.advice("0-31", pairs, 3), ["3"])  # Slurm does not bind the tasks.
