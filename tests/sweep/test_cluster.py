"""Tests the sweep's launchers without a cluster. tests/system/cluster.sh uses a real Slurm."""

import csv
import errno
import glob
import json
import os
import random
import re
import shlex
import shutil
import statistics
import subprocess
import tempfile
import unittest
from unittest import mock

from chorale._common import lock
from chorale._common.errors import Failure
from chorale._places import PROGRAM
from chorale.sweep.command_line import options
from chorale.sweep.jobs.batch import Batch
from chorale.sweep.machines import hostfile, launchers
from tests.running import ROOT, run_chorale, run_command

TINY = (
    "--model=cnn --image-size=8 --data=synthetic "
    "--steps=2 --timing-skip=1 --threads=1 --cell-seconds=0"
).split()
RUN = f"{shlex.quote(PROGRAM)} run -n {{workers}} --"

# Stands in for Slurm's commands, and logs their arguments. No job ever starts.
# squeue shows only one cluster's jobs. The cluster `typo` does not exist.
SLURM = """#!/bin/bash
cd "${0%/*}"
echo "${0##*/} $*" >>calls
cluster=$(grep -oP -- '(--clusters=|-M ?)\\K\\w+' <<<"$*" | tail -n 1)
if [[ $cluster == typo ]]; then
    echo "${0##*/}: error: no cluster typo" >&2
    exit 1
fi
case ${0##*/} in
sbatch)
    cluster=${cluster:-$SBATCH_CLUSTERS}
    echo "${2#*=}|PENDING|None" >>"queue$cluster"
    echo "$(grep -c ^sbatch calls)${cluster:+;$cluster}" ;;
squeue) [[ -n $SQUEUE_STATES || ! -e queue$cluster ]] || cat "queue$cluster" ;;
sinfo) [[ -n $SINFO_PARTITION ]] || echo 'gpu* 64' ;;
scontrol) cat job ;;
esac
"""


class Folder(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="a b")
        self.addCleanup(folder.cleanup)
        self.folder = folder.name
        outside = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("SLURM_", "PBS_"))
        }
        patch = mock.patch.dict(os.environ, outside, clear=True)
        patch.start()
        self.addCleanup(patch.stop)
        self.slurm = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.slurm)
        for name in "sbatch", "squeue", "sinfo", "sacct", "scontrol", "srun":
            self.write(os.path.join(self.slurm, name), SLURM)
        os.environ["PATH"] = f"{self.slurm}:{os.environ['PATH']}"

    def submitted(self):
        with open(os.path.join(self.slurm, "calls"), encoding="utf-8") as file:
            return [line for line in file if line.startswith("sbatch")]

    def modules(self, *names):
        """Let the build have just these modules. They are empty, as a login node loads none."""
        os.environ["CHORALE_MODULES"] = tempfile.mkdtemp(dir=self.slurm)
        for name in names:
            self.write(os.path.join(os.environ["CHORALE_MODULES"], f"chorale-{name}.so"), "")

    def write(self, name, text):
        path = os.path.join(self.folder, name)
        with open(path, "wb") as file:
            file.write(text if isinstance(text, bytes) else text.encode())
        os.chmod(path, 0o755)
        return path

    def sweep(self, *words, code=0):
        return run_chorale(["sweep", *words], code=code, cwd=self.folder)

    def rows(self):
        with open(
            os.path.join(self.folder, "results", "default", "runs.csv"),
            encoding="utf-8",
            newline="",
        ) as file:
            return {
                (row["mode"], row["allreduce"], int(row["workers"])): row
                for row in csv.DictReader(file)
            }


class Commands(Folder):
    def test_reads_each_kind_of_hostfile(self):
        for text in (
            "a slots=2\nb slots=3 max_slots=9\n",
            "\ufeff# two\r\na:2\r\n\r\nb:3",
            "a\na\nb\nb\nb\n",
            "a slots = 2\nb:3 ifhn=x",
            "a cpu=2\nb count=3\n",
            "a Slots=2\nb SLOTS=3 Max-Slots=4\n",
            "a 2 all.q@a UNDEFINED\nb 3 all.q@b <NULL>\n",
            "a\t2\nb : 3\n",
        ):
            self.assertEqual(hostfile.read(self.write("hosts", text)), {"a": 2, "b": 3})
        self.assertEqual(
            list(hostfile.read(self.write("hosts", "n[09-10,7]-ib slots=2\nr[1-2]n[3]")).items()),
            [("n09-ib", 2), ("n10-ib", 2), ("n7-ib", 2), ("r1n3", 1), ("r2n3", 1)],
        )
        for text, cause in (
            ("", "no hosts"),
            ("a\n-oProxy=x\n", "line 2"),
            ("a slots=0", "line 1"),
            ("a,b", "line 1"),
            ("a b", "not a host"),
            ("a slot=4", "unknown key 'slot'"),
            ("a:2 slots=4", "one number of slots"),
            ("a[3-1]", "wrong range"),
            ("a[1-999]b[1-999]", "more than 65536 hosts"),
        ):
            self.assertRaisesRegex(Failure, cause, hostfile.read, self.write("hosts", text))

    def test_mutated_hostfiles_are_read_or_refused(self):
        chance, outcomes = random.Random(4), set()
        for _ in range(int(os.environ.get("CHORALE_MUTATIONS", 300))):
            data = bytearray(b"node1 slots=2 # first\nnode[2-3]:4\nuser@node3\n")
            for _ in range(3):
                data[chance.randrange(len(data))] = chance.choice(b"=: \n#0a\xff\0-")
            try:
                slots = hostfile.read(self.write("hosts", bytes(data)))
                self.assertTrue(
                    all(
                        count > 0 and not re.search(r"^-|[\s,:]", host)
                        for host, count in slots.items()
                    ),
                    slots,
                )
                outcomes.add("read")
            except Failure as error:
                self.assertNotIn("\n", str(error))
                outcomes.add("refused")
        self.assertEqual(outcomes, {"read", "refused"})

    def test_mpirun_fills_the_hosts_in_order(self):
        mpirun = launchers.Mpirun(None, [], {"a": 3, "b": 3, "c": 4}, "hosts", "mpirun")
        self.assertEqual(
            mpirun.prefix(7)[:7], "mpirun -n 7 --host a:3,b:3,c:1 --bind-to none".split()
        )
        mpirun.open_mpi = False
        self.assertEqual(mpirun.prefix(5), "mpirun -n 5 -hosts a:3,b:2".split())
        self.assertRaisesRegex(
            Failure,
            "10 workers at 3 per node need 4 nodes, but .* has 3: add",
            mpirun.check_size,
            10,
        )

    def test_open_mpi_forwards_what_the_manual_advises(self):
        os.environ.update(
            LD_PRELOAD="",
            CHORALE_CUDA_IPC="0",
            CUDA_VISIBLE_DEVICES="1",
            CHORALE_JOB_TOKEN="secret",
        )
        words = launchers.Mpirun(None, [], {"a": 1}, "hosts", "mpirun").prefix(1)
        names = {"LD_PRELOAD", "CHORALE_CUDA_IPC", "CUDA_VISIBLE_DEVICES", "CHORALE_JOB_TOKEN"}
        self.assertEqual(names & set(words), {"LD_PRELOAD", "CHORALE_CUDA_IPC"})

    def test_srun_finds_the_allocations_gpus(self):
        os.environ.update(SLURM_JOB_ID="7", SLURM_JOB_NUM_NODES="2")
        for variables, per_node, named in (
            ({"SLURM_GPUS_PER_NODE": "a100:4"}, 4, []),
            ({"SLURM_GPUS_PER_NODE": "2080:1,a100:2"}, 3, []),
            ({"SLURM_GPUS": "8"}, 4, ["--gpus-per-node=4"]),
        ):
            with mock.patch.dict(os.environ, variables):
                srun = launchers.Srun(None, [], cuda=True)
                self.assertEqual(
                    (srun.per_node, [word for word in srun.prefix(1) if "gpus" in word]),
                    (per_node, named),
                )
        nodes = (
            "  Nodes=a CPU_IDs=0-3 Mem=0 GRES=gpu:a100:4(IDX:0-3)\n"
            "  Nodes=b CPU_IDs=0 GRES=nic:1(IDX:0),gpu:2(IDX:0,2)\n"
        )
        self.write(os.path.join(self.slurm, "job"), nodes)
        with mock.patch("chorale.sweep.machines.allocation.log") as log:
            self.assertEqual(launchers.Srun(None, [], cuda=True).per_node, 2)
        self.assertIn("2 to 4 GPUs", log.call_args[0][0])
        for request in "gres:gpu:3", "gres/gpu:a100:3,gres/nic:1":  # as with --exclusive
            self.write(
                os.path.join(self.slurm, "job"),
                f"{nodes.splitlines()[0]}\n  TresPerNode={request}\n",
            )
            self.assertEqual(launchers.Srun(None, [], cuda=True).per_node, 3)

    def test_a_template_leaves_the_variables_of_a_shell_alone(self):
        text = launchers.parse("sh -c 'run -n {workers} --hosts ${nodes} \"$@\"' sh")
        words = launchers.Template(2, [], text).prefix(5)
        self.assertEqual(words, ["sh", "-c", 'run -n 5 --hosts ${nodes} "$@"', "sh"])
        self.assertRaises(ValueError, launchers.parse, "run -n ${workers}")

    def test_only_a_held_lock_means_another_sweep(self):
        for number in 524, errno.EINVAL, errno.ENOSYS:
            with mock.patch("fcntl.flock", side_effect=OSError(number, "no locks")):
                lock.Lock(self.folder, "sweep", "--name").close()
        self.addCleanup(lock.Lock(self.folder, "sweep", "--name").close)
        self.assertRaisesRegex(
            Failure, f"process {os.getpid()}", lock.Lock, self.folder, "sweep", "--name"
        )

    def test_srun_follows_the_allocation_and_the_site(self):
        os.environ.update(
            SLURM_JOB_ID="7",
            SLURM_JOB_NUM_NODES="3",
            SLURM_GPUS_ON_NODE="4",
            SLURM_JOB_CPUS_PER_NODE="72(x2),36",
        )
        srun = launchers.Srun(None, [], cuda=True)
        self.assertEqual(
            srun.prefix(9)[:6],
            "srun --nodes=3 --ntasks=9 --distribution=plane=4 --cpus-per-task=9 --mpi=pmi2".split(),
        )
        self.assertIn("--mpi=pmix", srun.prefix(9, mpi=True))
        srun.plugins = ["cray_shasta", "none"]
        self.assertIn("--mpi=none", srun.prefix(9))
        self.assertNotIn("--mpi", " ".join(srun.prefix(9, mpi=True)))

    def test_a_dry_run_prints_chainermns_experiment(self):
        done = self.sweep(
            "--launcher=slurm",
            "--device=cuda",
            "--gpus=1..128:x2",
            "--gpus-per-node=4",
            "--allreduce=ring,nccl",
            "--overlap=none",
            "--partition=gpu",
            "--account=my lab",
            "--time=2h",
            "--data=synthetic",
            "--dry-run",
        )
        commands = [
            shlex.split(line) for line in done.stdout.splitlines() if not line.startswith("#")
        ]
        jobs, steps = (
            [words for words in commands if words[0] == name] for name in ("sbatch", "srun")
        )
        self.assertEqual(
            [words[3] for words in jobs], [f"--nodes={1 << power}" for power in range(6)]
        )
        for words in jobs:
            self.assertLessEqual(
                {
                    "--gres=gpu:4",
                    "--partition=gpu",
                    "--account=my lab",
                    "--time=120",
                    "--exclusive",
                },
                set(words),
            )
        self.assertEqual(len(steps), 1 + 2 * 7)
        for words in steps[1:]:
            self.assertLessEqual(
                {"--model=resnet50", "--image-size=224", "--batch=32", "--overlap=none"}, set(words)
            )
        # A cell takes two starts of 15 s, and 220 steps of 0.16 s and of 0.32 s.
        # The baseline alone takes 50.2 s. The trials of ring and nccl are two starts on two nodes.
        seconds = 50.2 + 135.6 * 2 * (2 + 2 + 4 + 8 + 16 + 32) + 2 * 15 * 2
        self.assertIn(f"about {seconds / 3600:.2f} node-hours", done.stdout)
        self.assertEqual(
            re.findall(r"afterok:(\w+)", done.stdout), ["FIRST_JOB", *["TWO_NODE_JOB"] * 4]
        )
        self.assertEqual(os.listdir(self.folder), [])

    def test_a_dry_run_says_what_differs_from_chainermn(self):
        with open(os.path.join(ROOT, "docs", "cluster.md"), encoding="utf-8") as file:
            documented = (
                re.search(r"(?s)\nexperiments/sweep.sh (.*?)```", file.read())[1]
                .replace("\\", "")
                .split()
            )
        self.modules("device-cuda", "external-nccl")
        done = self.sweep(*documented, "--gpus=2", "--dry-run")
        self.assertEqual(
            (done.stdout.splitlines()[0], "warning" in done.stderr),
            ("# The precision is f32. These are ChainerMN's settings.", False),
        )
        # A run of 220 steps takes 15 + 35.2 s alone, and 15 + 70.4 s otherwise.
        # Each worker count has one discarded run.
        self.assertIn(f"about {(4 * 50.2 + 3 * 85.4) / 3600:.2f} node-hours", done.stdout)
        self.modules()
        done = self.sweep(
            "--launcher=slurm", "--device=cuda", "--gpus=2", "--allreduce=ring", "--dry-run"
        )
        self.assertRegex(
            done.stdout,
            "bf16.* needs --precision=f32 --overlap=none "
            "--allreduce=chainermn-hierarchical --data=",
        )
        self.assertIn("Fashion-MNIST", done.stderr)
        self.assertIn("would be refused: --device=cuda: this build has no module", done.stderr)

    def test_a_request_per_task_applies_to_each_worker(self):
        for extra, wanted in (
            ("--cpus-per-task=8", ["--ntasks-per-node=4"]),
            ("--gpus-per-task=1", ["--exclusive", "--ntasks-per-node=4"]),
            ("-c 8 --ntasks=3", ["--ntasks=3"]),
            ("--tasks-per-node=4", []),
            ("--ntasks-per-core=1", ["--ntasks-per-node=4", "--ntasks-per-core=1"]),
        ):
            words = [
                "--launcher=slurm",
                "--gpus=1",
                "--gpus-per-node=4",
                f"--sbatch-options={extra}",
                "--dry-run",
            ]
            said = self.sweep(*TINY, *words)
            self.assertEqual(
                re.findall(r"--exclusive|--ntasks\S+", re.search("(?m)^sbatch.*", said.stdout)[0]),
                wanted,
            )

    def test_a_job_gets_its_gpus_and_the_memory_of_whole_nodes(self):
        for extra, memory, resources in (
            ("--mem-bind=local --gres-flags=enforce-binding", ["--mem=0"], ["gpu:4"]),
            ("--gres=nvme:100 --mem=9G", ["--mem=9G"], ["gpu:4,nvme:100"]),
            ("--gres=gpu:1 --gres gpumem:9G --exclusive", ["--mem=0"], ["gpu:4,gpumem:9G"]),
            ("--gres=nvme:1,gpu:a100:2 --mem-per-gpu=9G", [], ["nvme:1,gpu:a100:2"]),
            ("--tres-per-task=gres/gpu=1 -c 8", [], []),
        ):
            given = options.parse(
                ["--launcher=slurm", "--device=cuda", f"--sbatch-options={extra}"]
            )
            jobs = Batch(given, [], self.folder, 4)
            command = " ".join(jobs.command(jobs.plan(1, [], [], ""), None))
            self.assertEqual(re.findall(r"--mem=\S+", command), memory, extra)
            self.assertEqual(re.findall(r"--gres[= ](\S+)", command)[-1:], resources, extra)

    def test_a_site_may_forbid_a_request_for_memory(self):
        strict = SLURM.replace("case ", "[[ $* != *--mem=* ]] || exit 1\ncase ")
        self.write(os.path.join(self.slurm, "sbatch"), strict)
        said = self.sweep(*TINY, "--launcher=slurm", "--gpus=1,2", "--allreduce=ring").stderr
        self.assertEqual(
            ["--mem=0" in line for line in self.submitted()], [True, True, False, False]
        )
        self.assertEqual(said.count("default memory"), 1)

    def test_one_failure_of_sbatch_does_not_cost_the_memory(self):
        busy_once = SLURM.replace("case ", "! mkdir was-busy 2>/dev/null || exit 1\ncase ")
        self.write(os.path.join(self.slurm, "sbatch"), busy_once)
        said = self.sweep(*TINY, "--launcher=slurm", "--gpus=1,2", "--allreduce=ring").stderr
        self.assertEqual(["--mem=0" in line for line in self.submitted()], [True, True, True])
        self.assertNotIn("default memory", said)

    def test_the_script_requires_cuda_of_the_set_up(self):
        os.mkdir(os.path.join(self.folder, "experiments"))
        script = shutil.copy(
            os.path.join(ROOT, "experiments", "sweep.sh"), os.path.join(self.folder, "experiments")
        )
        self.write("experiments/setup.sh", '#!/bin/sh\necho "$@"\nexit 1\n')
        os.environ["PYTHON"] = "true"
        for words, wanted in (
            ("--device=cuda:1", "--cuda"),
            ("--device GPU --gpus=2", "--cuda"),
            ("--device=cuda --device=cpu", "--cuda-if-gpu"),
            ("--device=cuda --dry-run", "--cuda-if-gpu"),
            ("", "--cuda-if-gpu"),
        ):
            done = run_command([script, *words.split()], code=None)
            self.assertEqual(done.stdout, wanted + "\n")

    def test_mistakes_get_one_line(self):
        self.write("hosts", "a\nb\n")
        for code, cause, *words in (
            (2, "use local, slurm, mpirun", "--launcher=pbs"),
            (2, "{gpus} is unknown", "--launcher=run -n {workers} -g {gpus}"),
            (2, "use --launcher=slurm", "--partition=gpu"),
            (2, "leave it out of --modes", "--launcher=slurm", "--modes=emulated"),
            (1, "add --hostfile", "--launcher=mpirun"),
            (1, "name the worker counts", "--launcher=slurm"),
            (
                1,
                "need 3 nodes, but hosts has 2",
                "--launcher=mpirun",
                "--hostfile=hosts",
                "--gpus=3",
            ),
            (1, "nonesuch: not found", "--launcher=nonesuch {workers}", "--gpus=2"),
            (1, "cannot start 2 workers (it started 1)", "--launcher=env N={workers}", "--gpus=2"),
            (
                1,
                "need 2 nodes, but started on 1",
                f"--launcher={RUN}",
                "--gpus=2",
                "--gpus-per-node=1",
            ),
        ):
            with self.subTest(words):
                self.assertRegex(
                    self.sweep(*TINY, *words, code=code).stderr,
                    f"^sweep: [^\n]*{re.escape(cause)}[^\n]*\n$",
                )


class Login(Folder):
    WORDS = (*TINY, "--launcher=slurm", "--allreduce=ring", "--gpus=2,4,8", "--gpus-per-node=2")

    def test_nothing_is_submitted_that_cannot_run(self):
        for modules, cause, *words in (
            ((), "--device=cuda: this build has no module", "--device=cuda"),
            (
                ("device-cuda",),
                "--allreduce=nccl: this build has no module",
                "--device=cuda",
                "--allreduce=pure-nccl",
            ),
            (
                ("device-cuda", "external-openmpi"),
                "mpi works only with host memory",
                "--device=cuda",
                "--allreduce=mpi",
            ),
            (("external-nccl",), "nccl needs GPU memory", "--allreduce=nccl"),
            ((), "--allreduce=mpi: this build has no module", "--allreduce=mpi"),
            ((), "data imagnet: no such file", "--data=imagnet"),
        ):
            with self.subTest(words):
                self.modules(*modules)
                self.assertIn(
                    cause, self.sweep(*self.WORDS, *words, code=1).stderr.splitlines()[-1]
                )
                self.assertEqual(self.submitted(), [])

    def test_large_jobs_wait_for_one_node_and_then_for_two(self):
        self.sweep(*self.WORDS)
        self.sweep(*self.WORDS, "--gpus=2,4,8,16")
        waiting = [
            [f"--nodes={nodes}", f"--dependency=afterok:{number}", "--kill-on-invalid-dep=yes"]
            for nodes, number in ((2, 1), (4, 2), (2, 2), (8, 4))
        ]
        self.assertEqual(
            [re.findall(r"--(?:nodes|dependency|kill)\S+", line) for line in self.submitted()],
            [["--nodes=1"], *waiting],
        )

    def test_a_fast_gpu_gets_a_schedule_that_follows_its_nodes(self):
        words = (
            "--launcher=slurm",
            "--device=cuda",
            "--gpus=32",
            "--gpus-per-node=4",
            "--allreduce=db",
            "--data=synthetic",
        )
        (spec,) = re.findall(
            r"--allreduce=(double-buffered[^ ']*)", self.sweep("--dry-run", *words).stdout
        )
        chosen, *others = json.loads(
            subprocess.check_output(
                [
                    PROGRAM,
                    "sim",
                    "train",
                    "-n32",
                    "--platform=fdr-4gpu",
                    "--profile=a100-amp",
                    "--json",
                    f"--allreduce={spec}",
                    *(f"--allreduce=db:inner={name}" for name in ("ring", "rhd", "hierarchical")),
                ]
            )
        )["rows"]
        self.assertLessEqual(chosen["step_ms"], 1.05 * min(row["step_ms"] for row in others))

    def test_the_choice_of_a_schedule_charges_the_host_for_each_message(self):
        """Without that cost, a multi-ring wins, which has several times the messages."""
        words = "--launcher=slurm --device=cuda --gpus=32 --gpus-per-node=8 --allreduce=db"
        words += " --profile=a100-amp"

        def step_ms(spec):
            command = "sim train --nodes=4x8 --platform=fdr-4gpu --profile=a100-amp --batch=1"
            words = [*command.split(), "--staging=segments", f"--allreduce={spec}", "--json"]
            return json.loads(subprocess.check_output([PROGRAM, *words]))["step_ms"]

        plan = self.sweep("--dry-run", "--data=synthetic", *words.split()).stdout
        (chosen,) = re.findall(r"--allreduce=(double-buffered[^ ']*)", plan)
        rivals = [f"db:inner={name}" for name in ("ring", "multi-ring", "hierarchical", "rhd")]
        self.assertLessEqual(step_ms(chosen), 1.02 * min(map(step_ms, rivals)))

    def test_a_dry_run_says_that_a_time_limit_is_too_short(self):
        words = "--dry-run --launcher=slurm --device=cuda --gpus=2 --allreduce=ring".split()
        self.assertIn("would cut this job short", self.sweep(*words, "--time=0:20").stdout)
        self.assertNotIn("would cut this job short", self.sweep(*words, "--time=1-0").stdout)

    def test_nccl_overlaps_like_its_rivals(self):
        words = "--dry-run --launcher=slurm --device=cuda --gpus=2 --allreduce=ring,nccl".split()
        self.assertNotRegex(self.sweep(*words).stdout, r"\n +.*--(overlap|bucket|tiny-buckets)=")

    def test_waiting_jobs_are_found(self):
        for number, (variables, *words) in enumerate(
            (
                ({"SQUEUE_STATES": "RUNNING", "SINFO_PARTITION": "other"}, "--partition=gpu"),
                ({}, "--sbatch-options=-M far,near"),
                ({"SBATCH_CLUSTERS": "far"},),
            ),
            1,
        ):
            with self.subTest(variables), mock.patch.dict(os.environ, variables):
                for _ in range(2):
                    said = self.sweep(*self.WORDS, *words, f"--name={number}").stderr
                self.assertEqual((said.count("is pending"), len(self.submitted())), (3, 3 * number))
                self.assertEqual(
                    len(
                        glob.glob(
                            f"{glob.escape(self.folder)}/results/{number}/jobs/*/submitted/chorale"
                        )
                    ),
                    3,
                )
                self.assertEqual("--clusters=far " in self.submitted()[-1], number > 1)

    def job_folders(self):
        return sorted(glob.glob(os.path.join(glob.escape(self.folder), "results/default/jobs/*")))

    def test_an_unreadable_table_of_a_job_stops_the_sweep_before_the_report(self):
        words = *self.WORDS, "--modes=simulated,measured", "--profile=p100-fp32"
        self.sweep(*words)
        report = os.path.join(self.folder, "results/default/report.html")
        os.remove(report)
        self.write(os.path.join(self.job_folders()[0], "runs.csv"), "not,a,table\n1,2,3\n")
        done = self.sweep(*words, code=1)
        self.assertRegex(done.stderr, "^sweep: [^\n]*/jobs/[^\n]*/runs.csv: [^\n]*\n$")
        self.assertEqual((done.stdout, os.path.exists(report)), ("", False))

    def test_an_error_of_sbatch_stops_the_sweep_and_fails_no_cell(self):
        script = "#!/bin/sh\necho 'sbatch: error: invalid account' >&2\nexit 2\n"
        self.write(os.path.join(self.slurm, "sbatch"), script)
        said = self.sweep(*self.WORDS, code=1).stderr
        self.assertRegex(said, "^sweep: sbatch failed [^\n]*invalid account[^\n]*\n$")
        self.assertEqual((self.rows(), self.job_folders()), ({}, []))

    def test_a_mistyped_cluster_leaves_no_job_behind(self):
        said = self.sweep(*self.WORDS, "--sbatch-options=--clusters=typo", code=1).stderr
        self.assertRegex(said, "^sweep: sbatch failed [^\n]*no cluster typo[^\n]*\n$")
        self.assertEqual(self.job_folders(), [])
        said = self.sweep(*self.WORDS, "--sbatch-options=--clusters=far").stderr
        self.assertEqual(said.count("is submitted"), 3)

    def test_a_job_that_slurm_accepts_during_an_outage_is_found_later(self):
        outage = "#!/bin/bash\n(\n" + SLURM + ")\necho 'error: timed out' >&2\nexit 1\n"
        for name in "sbatch", "squeue":
            self.write(os.path.join(self.slurm, name), outage)
        said = self.sweep(*self.WORDS, "--gpus=2", code=1).stderr
        self.assertRegex(said, "^sweep: sbatch failed [^\n]*timed out[^\n]*\n$")
        for name in "sbatch", "squeue":
            self.write(os.path.join(self.slurm, name), SLURM)
        self.assertIn("is pending", self.sweep(*self.WORDS, "--gpus=2").stderr)
        self.assertEqual(len(self.submitted()), 1)

    def test_waiting_jobs_of_another_build_are_kept(self):
        for modules in ("device-cuda",), ("device-cuda", "external-nccl"):
            self.modules(*modules)
            self.sweep(*self.WORDS, "--device=cuda", "--keep")
        self.assertEqual(len(self.submitted()), 3)


class Runs(Folder):
    def test_a_lost_node_fails_one_cell(self):
        """The launcher prints a banner, and fails from the first run of 3 workers on.

        It works again once the file `repaired` exists.
        """
        launcher = self.write(
            "launcher",
            f"""#!/bin/sh
            echo '{{ Welcome }}'
            case "$*" in 3*" train "*) touch lost ;; esac
            [ -e repaired ] || [ ! -e lost ] || {{ echo 'error: node7 is down' >&2; exit 2; }}
            workers=$1
            shift
            exec {RUN.format(workers="$workers")} "$@"
            """,
        )
        words = [
            *TINY,
            f"--launcher={shlex.quote(launcher)} {{workers}}",
            "--allreduce=ring",
            "--gpus=2,3,5",
            "--batch=2",
        ]
        self.assertIn("stopped, with all rows kept", self.sweep(*words, code=1).stderr)
        before = self.rows()
        self.assertEqual(
            {workers: row["status"] for (_, _, workers), row in before.items()},
            {1: "ok", 2: "ok", 3: "failed"},
        )
        self.assertIn("node7 is down", before["measured", "ring", 3]["reason"])
        self.write("repaired", "")
        self.assertIn("4 configurations, 2 done before", self.sweep(*words).stderr)
        after = self.rows()
        self.assertEqual(after["measured", "ring", 2], before["measured", "ring", 2])
        self.assertEqual(
            [(row["status"], row["launcher"], row["hosts"]) for row in after.values()],
            [("ok", "template", os.uname()[1])] * 4,
        )

    def test_a_failed_or_refused_cell_does_not_stop_the_sweep(self):
        """The nodes work, but chorale fails on 2 workers and refuses 3."""
        launcher = self.write(
            "launcher",
            f"""#!/bin/sh
            case "$*" in
            2*" train "*) echo 'chorale: out of memory' >&2; echo 'task 1 exited' >&2; exit 1 ;;
            3*" train "*) echo 'chorale: use 4 workers' >&2; echo 'task 1 exited' >&2; exit 2 ;;
            esac
            workers=$1
            shift
            exec {RUN.format(workers="$workers")} "$@"
            """,
        )
        template = f"--launcher={shlex.quote(launcher)} {{workers}}"
        done = self.sweep(*TINY, template, "--allreduce=ring", "--gpus=2,3,4", "--batch=2", code=1)
        self.assertNotIn("stopped", done.stderr)
        rows = self.rows()
        self.assertEqual(
            [(row["status"], row["reason"]) for row in rows.values()],
            [("ok", ""), ("failed", "out of memory"), ("refused", "use 4 workers"), ("ok", "")],
        )

    def test_a_fallback_is_a_doubt_and_stops_the_larger_cells(self):
        modules = os.path.join(os.path.dirname(PROGRAM), "fake")
        if not os.path.exists(os.path.join(modules, "chorale-device-cuda.so")):
            self.skipTest("the fake device needs the CUDA toolkit")
        os.environ.update(CHORALE_MODULES=modules, CHORALE_FAKE="clobber=0 gpus=3 import=1")
        os.mkdir(os.path.join(self.folder, "node"))
        self.write("node/uname", '#!/bin/sh\necho "node$CHORALE_NODE"\n')
        on_node = self.write(
            "on-node",
            """#!/bin/sh
            place=0
            until mkdir "node/$PPID-$place" 2>/dev/null; do place=$((place + 1)); done
            PATH=$PWD/node:$PATH CHORALE_NODE=$((place / 2)) exec "$@"
            """,
        )
        launcher = f"--launcher={RUN} {shlex.quote(on_node)}"
        words = [*TINY, launcher, "--device=cuda", "--allreduce=ring"]
        words += ["--batch=2", "--gpus=2,3", "--gpus-per-node=2"]
        self.assertIn("ring on 2 used a slow fallback", self.sweep(*words, code=1).stderr)
        rows = self.rows()
        self.assertNotIn(("measured", "ring", 3), rows)
        self.assertEqual(rows["measured", "ring", 2]["limited_by"], "fallback")
        self.assertIn("no CUDA IPC", rows["measured", "ring", 2]["doubt"])
        self.sweep(*words, code=1)
        self.sweep(*words, "--allow-fallbacks")
        self.assertEqual(self.rows()["measured", "ring", 3]["status"], "ok")

    def test_workers_share_a_gpu_only_on_request(self):
        os.environ.update(
            CHORALE_MODULES=os.path.join(os.path.dirname(PROGRAM), "fake"), CHORALE_FAKE="clobber=0"
        )
        if not os.path.exists(
            os.path.join(os.environ["CHORALE_MODULES"], "chorale-device-cuda.so")
        ):
            self.skipTest("the fake device needs the CUDA toolkit")
        words = [
            *TINY,
            f"--launcher={RUN}",
            "--device=cuda",
            "--allreduce=ring",
            "--gpus=2",
            "--batch=2",
        ]
        self.assertIn("or add --share-gpus", self.sweep(*words, code=1).stderr)
        self.sweep(*words, "--share-gpus")
        row = self.rows()["measured", "ring", 2]
        self.assertIn("2 workers share a GPU, and so show no scaling", row["doubt"])
        self.assertEqual(row["limited_by"], "gpu")

    def test_strong_scaling_fixes_the_global_batch(self):
        self.sweep(
            *TINY,
            "--scaling=strong",
            "--batch=15",
            "--modes=simulated,measured",
            "--profile=p100-fp32",
            "--allreduce=none",
            "--gpus=3,4",
        )
        rows = self.rows()
        for mode in ("simulated", "measured"):
            row = rows[mode, "none", 3]
            self.assertEqual(
                (row["batch"], row["scaling"], rows[mode, "none", 1]["batch"]),
                ("5", "strong", "15"),
            )
            self.assertAlmostEqual(float(row["images_per_s"]) * float(row["step_ms"]) / 15000, 1, 4)
            self.assertIn("cannot share a global batch of 15", rows[mode, "none", 4]["reason"])
        # p100-fp32 takes 36 ms plus 4 ms per image.
        self.assertAlmostEqual(
            float(rows["simulated", "none", 3]["efficiency"]), (36 + 4 * 15) / (3 * (36 + 4 * 5)), 4
        )
        row = rows["measured", "none", 3]
        self.assertAlmostEqual(
            float(row["efficiency"])
            * 3
            * mean_step_ms(self.folder, 5)
            / mean_step_ms(self.folder, 15),
            1,
            3,
        )


def mean_step_ms(folder, batch):
    """Return the mean step of the runs with this batch, from their own summaries."""
    summaries = {}
    for path in glob.glob(
        os.path.join(glob.escape(folder), "results", "default", "cells", "*", "*", "summary.json")
    ):
        with open(path, encoding="utf-8") as file:
            summaries[path] = json.load(file)
    return statistics.mean(
        summary["step_ms"] for summary in summaries.values() if summary["batch"] == batch
    )
