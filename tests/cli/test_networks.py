"""Tests jobs on two emulated hosts that have container bridges or lose packets.

The environment variable RUNS sets the number of jobs.
"""

import json
import os
import re
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, PROGRAM, ROOT, run_command

BENCH = [PROGRAM, "bench", "--check", "--warmup=0", "--bind=none", "--allreduce=ring"]

# Every host gets the same bridge, with a container attached. libfabric ranks it above eth0.
DOCKER = """
ip link add docker0 type bridge &&
ip link add inside type veth peer name outside && ip link set inside up &&
ip link set outside master docker0 up &&
ip address add 172.17.0.1/16 dev docker0 && ip link set docker0 up &&
until ip link show docker0 | grep -q 'state UP'; do sleep 0.05; done
"""

# Kernels often lack netem. This classic BPF program picks 2 % of the UDP packets, which go to a
# link that is down.
PICK = f"6,48 0 0 23,21 0 3 17,32 0 0 4294963256,37 1 0 {2**32 // 50},6 0 0 4294967295,6 0 0 0"
LOSS = f"""
ip link add hole type veth peer name bottom && tc qdisc add dev eth0 ingress &&
tc filter add dev eth0 ingress protocol ip bpf bytecode '{PICK}' \\
    action mirred egress redirect dev hole
"""


def on_hosts(setup, command, workers="1", after="true"):
    """The first worker of each host runs `setup`. The others join the job only after it."""
    script = f'[ "$LOCAL_RANK" != 0 ] || {{ {setup.strip()}\n}} || exit 77\n"$@" && {after}'
    hosts = ["bash", ROOT / "experiments/hosts.sh", "once", "2", f"--workers={workers}"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("FI_")}
    words = [*hosts, "--", "sh", "-c", script, "sh", *command]
    return run_command(words, code=None, env=environment)


def setUpModule():
    probe = on_hosts("true", ["true"])
    if probe.returncode != 0:
        raise unittest.SkipTest(probe.stderr.strip())


class Case(unittest.TestCase):
    def job(self, *arguments, code=0, **named):
        done = on_hosts(*arguments, **named)
        if done.returncode == 77:
            self.skipTest(done.stderr.strip())
        if code is not None:
            self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout + done.stderr


class Namespaces(unittest.TestCase):
    def test_hosts_start_on_another_cpu_than_the_surrounding_namespace(self):
        """Linux 6.18 numbers namespaces per CPU, so one of the two orders gives a lower number."""
        cpus = sorted(os.sched_getaffinity(0))
        hosts = ["bash", ROOT / "experiments/hosts.sh"]
        check = '"$@" up 1 --set=inner && "$@" exec 1 --set=inner -- stat --format=%d /dev/shm'
        for outer, inner in ((cpus[0], cpus[-1]), (cpus[-1], cpus[0])):
            surrounding = ["taskset", "--cpu-list", str(outer), *hosts, "once", "1", "--"]
            script = ["sh", "-c", f"stat --format=%d /dev/shm && {check}", "sh", *hosts]
            done = run_command([*surrounding, "taskset", "--cpu-list", str(inner), *script])
            around, inside = done.stdout.split()
            self.assertNotEqual(around, inside)


class Bridges(Case):
    def test_training_needs_no_flags(self):
        train = (
            "train --model=cnn --image-size=8 --data=synthetic --eval=never --batch=2 --steps=2 "
            "--threads=1"
        )
        with tempfile.TemporaryDirectory() as folder:
            self.job(DOCKER, [PROGRAM, *train.split(), f"--out={folder}/run"], workers="2,1")
            summary = json.loads(Path(folder, "run/summary.json").read_text())
        self.assertEqual(len(set(summary["parameter_hash"])), 1)
        self.assertEqual(summary["nodes"], "2+1")
        self.assertNotIn("docker0", summary["adapter"])

    def test_rank_0_may_know_itself_by_loopback(self):
        """Debian's /etc/hosts maps the host's own name to 127.0.1.1."""
        names = tempfile.NamedTemporaryFile("w")
        self.addCleanup(names.close)
        print("127.0.1.1 h1", file=names, flush=True)
        setup = (
            f'{DOCKER}\nexport MASTER_ADDR=h1; [ "$RANK" != 0 ] || mount '
            f"--bind {names.name} /etc/hosts"
        )
        self.assertIn(
            "10.77.0.1 on eth0",
            self.job(setup, [*BENCH, "--sizes=8", "--iters=1", "--transport=tcp"]),
        )

    def test_a_job_without_a_control_connection_avoids_them_too(self):
        self.job(DOCKER, [BUILD / "tests/comm_worker_fabric", "tcp", "matching", "adopted"])

    def test_a_wrong_interface_is_named_with_both_addresses(self):
        for deadline in (2, 8, 32):  # A loaded machine can miss a short deadline elsewhere.
            output = self.job(
                DOCKER,
                [*BENCH, "--sizes=8", "--interface=docker0", f"--deadline={deadline}"],
                code=1,
            )
            if "cannot connect" in output:
                break
        bridge = "172.17.0.1 on docker0"
        self.assertRegex(
            output, f"tcp cannot connect {bridge} with worker . at {bridge}: .*--interface"
        )


class Loss(Case):
    def test_every_run_ends(self):
        for _ in range(int(os.environ.get("RUNS", "2"))):
            command = [*BENCH, "--provider=udp;ofi_rxd", "--sizes=8..512K:x16", "--iters=2"]
            output = self.job(
                LOSS, command, workers="2,1", after="tc -s filter show dev eth0 ingress"
            )
            self.assertIn("Out of bounds values : 0 OK", output)
            self.assertGreater(
                max(map(int, re.findall(r"bytes (\d+) pkt", output))), 0, "no packet was lost"
            )
