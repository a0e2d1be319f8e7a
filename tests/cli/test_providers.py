"""Tests the choice of provider and adapter, and the providers' limits, on the libfabric of
comm/limited_fabric.c. It also tests which slow paths are marked, ours and those of the fake NCCL.
"""

import collections
import csv
import errno
import io
import json
import os
import re
import resource
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, PROGRAM, ROOT, run_chorale, run_command

BENCH = [PROGRAM, "bench", "--check", "--iters=1", "--warmup=0", "--bind=none", "--in-place=only"]
SMALL = [*BENCH, "--allreduce=ring", "--sizes=8"]
TRAIN = [
    PROGRAM,
    *"train --model=cnn --image-size=8 --data=synthetic --eval=never --batch=2 --steps=2".split(),
    "--threads=1",
]
Endpoint = collections.namedtuple("Endpoint", "rank adapter sent api key")

# Each package has one processor and one adapter.
PACKAGE = """<object type="Package" os_index="{n}" {sets}>
<object type="NUMANode" os_index="{n}" {sets}/><object type="PU" os_index="{cpu}" {sets}/>
<object type="Bridge" bridge_type="0-1" depth="0" bridge_pci="0000:[1{n}-1{n}]">
<object type="PCIDev" pci_busid="0000:1{n}:00.0" pci_type="0207 [0000:0000] [0000:0000] 00"/>
</object></object>"""

IN_THE_LIBRARY = """
import ctypes, mmap, os, struct, sys, tempfile, time, chorale
from chorale._bindings import _library
group = chorale.open(transport=sys.argv[1])
library, count = _library.load(), 1 << 19
with tempfile.TemporaryFile() as file:
    file.write(struct.pack("f", group.rank + 1) * count)
    file.flush()
    given = mmap.mmap(file.fileno(), 4 * count)
address, result = ctypes.addressof(ctypes.c_char.from_buffer(given)), (ctypes.c_float * count)()
mprotect = ctypes.CDLL(None).mprotect
assert mprotect(ctypes.c_void_p(address), ctypes.c_size_t(4 * count), mmap.PROT_READ) == 0
for _ in range(2):
    code = library.chorale_allreduce(
        group._handle, b"ring", address, result, count, _library.F32, 0, None
    )
    assert code == 0 and set(result) == {6}, library.chorale_error()
if (child := os.fork()) == 0:
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
# Wait for the others outside the library, as a program does in another library's barrier.
group.barrier()
open(os.path.join(sys.argv[2], f"done{group.rank}"), "w").close()
deadline = time.monotonic() + 100
while sum(name.startswith("done") for name in os.listdir(sys.argv[2])) < group.size:
    assert time.monotonic() < deadline, "a worker is still in the barrier"
    time.sleep(0.01)
print(library.chorale_describe(group._handle).decode())
group.close()
"""

AFTER_A_FAILURE = """
import array, os, sys, chorale
group = chorale.open(transport=sys.argv[1])
try:
    group.allreduce(array.array("f", [1]) * ((1 << 19) + group.rank), "ring")
except chorale.Error as error:
    with open(os.environ["LIMITED_LOG"]) as log:
        is_closed = any(line.startswith(f"{group.rank} ") for line in log)
    os.write(1, f"{error.status}, closed: {is_closed}\\n".encode())
try:
    group.close()
except chorale.Error:
    pass
"""


def mask(*numbers):
    bits = sum(1 << number for number in numbers)
    return ",".join(
        f"0x{bits >> shift & 0xFFFFFFFF:08x}" for shift in reversed(range(0, bits.bit_length(), 32))
    )


def sets(cpus, nodes):
    return " ".join(
        f'{kind}cpuset="{mask(*cpus)}" {kind}nodeset="{mask(*nodes)}"' for kind in ("", "complete_")
    )


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def job(self, nodes, command, before="", code=0, **limits):
        """Run one worker per letter of `nodes`, after the shell commands `before`. Returns all
        output.
        """
        log = self.folder / "log"
        log.write_text("")
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("FI_", "NCCL_"))
        }
        environment.update(
            {f"LIMITED_{name.upper()}": str(value) for name, value in limits.items()},
            LIMITED_LOG=str(log),
        )
        environment["SYSFS_PATH"] = str(self.folder / "sys")
        environment["LD_LIBRARY_PATH"] = (
            f"{BUILD}/tests/limited:{os.getenv('LD_LIBRARY_PATH', '')}".rstrip(":")
        )
        script = f'export CHORALE_NODE=$(echo {nodes} | cut -c $((RANK + 1)))\n{before}\nexec "$@"'
        done = run_chorale(
            ["run", "-n", str(len(nodes)), "--", "sh", "-c", script, "sh", *map(str, command)],
            code=None,
            env=environment,
            cwd=self.folder,
        )
        if code is not None:
            self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        self.stdout, self.stderr = done.stdout, done.stderr
        self.endpoints = [Endpoint(*line.split(" ")) for line in log.read_text().splitlines()]
        return done.stdout + done.stderr

    def row(self, nodes, *options, before="", bench=SMALL, **limits):
        """Return the first row of a checked benchmark."""
        row = json.loads(self.job(nodes, [*bench, "--json", *options], before, **limits))["rows"][0]
        self.assertEqual(row["wrong"], 0)
        return row

    def summary(self, nodes, *options, **host):
        """Return the summary of a short training, which must be all of stdout."""
        self.job(nodes, [*TRAIN, "--json", *options], **host)
        return json.loads(self.stdout)

    def fallbacks(self, *options, nodes="aab", **host):
        return self.summary(nodes, *options, **host)["fallbacks"]

    def impatient(self, nodes, *options, **limits):
        """Run a job whose probe times out. A loaded machine can miss a short deadline elsewhere, so
        it may grow.
        """
        for deadline in (3, 12, 48):
            output = self.job(
                nodes, [*SMALL, f"--deadline={deadline}", *options], code=None, **limits
            )
            if not re.search("deadline|did not (join|reach)|no answer|tried for", output):
                break
        return output

    def kernel_has(self, name, *rates, pci=None):
        """Add an adapter to sysfs. It has one port per rate in Gbit/s, and None is a port that is
        down.
        """
        device = self.folder / "sys/class/infiniband" / name
        for port, rate in enumerate(rates, 1):
            (device / f"ports/{port}").mkdir(parents=True)
            (device / f"ports/{port}/state").write_text("4: ACTIVE\n" if rate else "1: DOWN\n")
            (device / f"ports/{port}/rate").write_text(f"{rate or 10} Gb/sec (4X)\n")
        if pci:
            (device / "device").symlink_to(f"../../../{pci}")

    def kernel_has_slingshot(self, name, state=None, gbit_per_s=200, interface="hsn0"):
        """Without a state, the adapter has no interface, as in a container."""
        device = self.folder / "sys/class/cxi" / name
        device.mkdir(parents=True)
        if state:
            (device / "device/net" / interface).mkdir(parents=True)
            (device / "device/net" / interface / "operstate").write_text(f"{state}\n")
            (device / "device/net" / interface / "speed").write_text(f"{gbit_per_s * 1000}\n")

    def passed_over(self, nodes, *options, **limits):
        """Return the remark of the header that a user reads."""
        found = re.search(
            r"\(passed over (.*)\), segment", self.job(nodes, [*SMALL, *options], **limits)
        )
        return found[1] if found else ""

    def adapters(self):
        """Return the adapter on which each rank ended."""
        last = {int(endpoint.rank): endpoint.adapter for endpoint in self.endpoints}
        return [last[rank] for rank in sorted(last)]


class Auto(Case):
    def test_joins_shared_memory_and_two_adapters(self):
        size = 4 << 20
        sent = {}
        for spec in ("hierarchical", "pairwise"):
            row = self.row(
                "aabb",
                f"--allreduce={spec}",
                f"--sizes={size}",
                bench=BENCH,
                adapters="verbs0 verbs1",
            )
            sent[spec] = sum(int(endpoint.sent) for endpoint in self.endpoints) / size
        self.assertEqual(
            [row["transport"], row["provider"], row["adapter"]],
            ["shm+verbs", "verbs;ofi_rxm", "verbs0+verbs1"],
        )
        self.assertEqual(self.adapters(), ["verbs0", "verbs1"] * 2)
        self.assertTrue(all(int(endpoint.sent) > size for endpoint in self.endpoints))
        self.assertNotIn("passed over", row["network"])
        # Per call, hierarchical sends two vectors between two nodes, and pairwise four. The probe
        # adds a quarter.
        self.assertAlmostEqual(
            (sent["hierarchical"] - 0.25) / (sent["pairwise"] - 0.25), 2 / 4, delta=0.01
        )

    def test_names_what_it_passed_over(self):
        before = '[ $RANK = 1 ] || export LIMITED_ADAPTERS="cxi0 $LIMITED_ADAPTERS"'
        row = self.row("abb", before=before, adapters="efa0 opx0 verbs0", garbles="efa0")
        self.assertEqual([row["transport"], row["adapter"]], ["shm+opx", "opx0"])
        self.assertRegex(
            row["network"],
            r"passed over cxi: worker 1: libfabric offers no provider cxi .*; efa: "
            r".* was damaged\)",
        )

    def test_takes_tcp_if_the_adapter_is_mute(self):
        output = self.impatient("ab", adapters="efa0", mute="efa0")
        self.assertRegex(
            output,
            "on lo .passed over efa: worker 0: efa cannot connect efa0 with worker 1 at efa0: "
            ".* not arrive",
        )
        self.assertIn("Out of bounds values : 0 OK", output)

    def test_takes_the_first_adapter_if_they_lie_on_separate_rails(self):
        output = self.impatient("aabb", adapters="cxi0 cxi1", rails=1)
        self.assertEqual(self.adapters(), ["cxi0"] * 4)
        self.assertIn("passed over cxi on several adapters", output)

    def test_leaves_libfabric_alone_on_one_node(self):
        for transport in ("auto", "shm+verbs"):
            row = self.row("aaa", f"--transport={transport}", adapters="verbs0")
            self.assertEqual(
                [row["transport"], row["provider"], row["adapter"], self.endpoints],
                ["shm", None, None, []],
            )
            self.assertIn("no libfabric", row["network"])

    def test_keeps_the_meaning_of_explicit_names(self):
        self.assertEqual(
            self.row("aab", "--transport=verbs", adapters="cxi0 verbs0")["transport"], "verbs"
        )
        for transport in ("tcp", "shm+tcp"):
            row = self.row("aab", f"--transport={transport}", adapters="verbs0")
            self.assertEqual(
                [row["transport"], row["adapter"], self.endpoints], [transport, "lo", []]
            )

    def test_devices_of_a_node_stay_off_the_adapter(self):
        """The toy device shares pinned memory. The fake CUDA library, if it is built, has IPC."""
        for module, described in (
            ("toy", "pinned memory read by neighbours"),
            ("fake", "read in place by neighbours"),
        ):
            if module == "toy" or (BUILD / module / "chorale-device-cuda.so").exists():
                before = f'export CHORALE_MODULES="{BUILD / module}"'
                row = self.row(
                    "aab",
                    "--device=cuda",
                    "--transport=shm+verbs",
                    "--sizes=400K",
                    bench=[*BENCH, "--allreduce=ring"],
                    before=before,
                    adapters="verbs0",
                )
                self.assertEqual([row["transport"], row["bytes"]], ["shm+verbs", 400 << 10])
                self.assertIn(described, row["network"])

    def test_results_record_provider_and_adapter(self):
        (row,) = csv.DictReader(
            io.StringIO(self.job("ab", [*SMALL, "--format=csv"], adapters="efa1"))
        )
        self.assertEqual(list(row.items())[-2:], [("provider", "efa"), ("adapter", "efa1")])
        train = (
            "train --model=cnn --image-size=8 --data=synthetic --eval=never --batch=2 --steps=2 "
            "--allreduce=gossip"
        )
        self.job("aab", [PROGRAM, *train.split(), "--threads=1", "--out=run"], adapters="efa0 efa1")
        summary = json.loads((self.folder / "run/summary.json").read_text())
        self.assertEqual(
            [summary["transport"], summary["provider"], summary["adapter"]],
            ["shm+efa", "efa", "efa0+efa1"],
        )

    def test_a_sweep_on_a_cluster_uses_it(self):
        launcher = self.folder / "launcher"
        launcher.write_text(f"""#!/bin/sh
            workers=$1; shift
            export SYSFS_PATH="{self.folder}"
            export LD_LIBRARY_PATH="{BUILD}/tests/limited:$LD_LIBRARY_PATH"
            export LIMITED_ADAPTERS="efa0 verbs0" LIMITED_GARBLES=efa0
            exec "{PROGRAM}" run -n $workers -- sh -c 'CHORALE_NODE=$((RANK / 2)) exec "$@"' sh "$@"
            """)
        launcher.chmod(0o755)
        tiny = (
            "--model=cnn --image-size=8 --data=synthetic --steps=2 --timing-skip=1 --threads=1 "
            "--cell-seconds=0 --batch=2"
        )
        sweep = [
            PROGRAM,
            "sweep",
            *tiny.split(),
            f"--launcher={launcher} {{workers}}",
            "--allreduce=ring",
            "--gpus=3",
        ]
        done = run_command(sweep, code=None, cwd=self.folder)
        if done.returncode != 0 and "matplotlib" in done.stderr:
            self.skipTest(done.stderr)
        self.assertEqual(done.returncode, 0, done.stderr)
        rows = csv.DictReader(
            io.StringIO((self.folder / "results/default/runs.csv").read_text("utf-8"))
        )
        (row,) = (row for row in rows if row["workers"] == "3" and row["mode"] == "measured")
        self.assertEqual(
            [row["transport"], row["provider"], row["adapter"]],
            ["shm+verbs", "verbs;ofi_rxm", "verbs0"],
        )
        self.assertRegex(row["reason"], "^passed over efa: .* damaged$")


class Adapters(Case):
    def test_slow_and_inactive_ones_stay_unused(self):
        remark = self.passed_over(
            "aab", adapters="cxi0 cxi1 cxi2 cxi3 cxi4", slow="cxi0 cxi4", down="cxi2"
        )
        self.assertEqual(self.adapters(), ["cxi1", "cxi3", "cxi1"])
        self.assertEqual(remark, "cxi0+cxi4: 25 Gbit/s is slower than 200; cxi2: the link is down")

    def test_the_kernel_rates_them(self):
        for name, rates in (
            ("verbs0", [2.5]),
            ("verbs1", [None, 400]),
            ("verbs2", [200]),
            ("verbs3", [400]),
        ):
            self.kernel_has(name, *rates)
        remark = self.passed_over(
            "ab", adapters="verbs0 verbs1 verbs2 verbs3", unrated="verbs1 verbs2 verbs3"
        )
        self.assertEqual(self.adapters(), ["verbs1", "verbs3"])
        self.assertEqual(
            remark, "verbs0: 2.5 Gbit/s is slower than 400; verbs2: 200 Gbit/s is slower than 400"
        )

    def test_an_unknown_speed_is_never_slow(self):
        remark = self.passed_over(
            "aab", adapters="verbs0 verbs1 verbs2", slow="verbs2", unrated="verbs0 verbs1"
        )
        self.assertEqual(self.adapters(), ["verbs0", "verbs1", "verbs0"])
        self.assertRegex(remark, "^verbs2: 25 Gbit/s is slower than a link that is too new")
        self.row("ab", adapters="cxi0 cxi1 cxi2", slow="cxi0", unrated="cxi1")
        self.assertEqual(self.adapters(), ["cxi1", "cxi2"])

    def test_a_missing_address_hides_nothing(self):
        host = {"adapters": "verbs0 verbs1 verbs2", "slow": "verbs2", "no_ip": "verbs0 verbs1"}
        self.assertEqual(self.passed_over("ab", **host), "verbs2: 25 Gbit/s is slower than 200")
        self.assertEqual(self.adapters(), ["verbs0", "verbs1"])
        remark = self.passed_over("ab", gid_fails=1, **host)
        self.assertEqual(self.adapters(), ["verbs2", "verbs2"])
        self.assertRegex(
            remark,
            r"^verbs with native addresses: .* open domain: .*; verbs0\+verbs1: "
            r"it has no IPv4 address$",
        )

    def test_an_adapter_on_another_network_does_not_end_the_spreading(self):
        self.row(
            "aaab",
            adapters="verbs0 verbs1 verbs2",
            gid="verbs0 verbs1",
            no_ip="verbs2",
            garbles="verbs2",
        )
        self.assertEqual(set(self.adapters()), {"verbs0", "verbs1"})

    def test_hosts_agree_on_the_kind_of_address(self):
        before = (
            "if [ $RANK = 0 ]; then export LIMITED_GID=verbs0; else export LIMITED_NO_IP=verbs0; fi"
        )
        self.row("ab", before=before, adapters="verbs0 verbs1", slow="verbs1")
        self.assertEqual(self.adapters(), ["verbs0", "verbs0"])
        self.assertEqual(self.passed_over("ab", adapters="verbs0", gid="verbs0", gid_fails=1), "")
        remark = self.passed_over(
            "ab", before="[ $RANK = 0 ] || export LIMITED_NO_IP=verbs0", adapters="verbs0"
        )
        self.assertIn("verbs: the hosts' adapters share no kind of address", remark)

    def test_every_unused_one_is_named(self):
        self.kernel_has("mlx5_8", None)
        self.kernel_has("mlx5_9", 100)
        hidden = "mlx5_8: the link is down; mlx5_9: libfabric does not offer it for this transport"
        self.assertEqual(self.passed_over("ab"), hidden)
        remark = self.passed_over("ab", adapters="verbs0 verbs1 verbs2")
        self.assertEqual(remark, f"verbs2: each worker uses only one adapter; {hidden}")
        self.assertEqual(self.passed_over("ab", "--interface=verbs1", adapters="verbs0 verbs1"), "")
        self.assertIn(
            "(efa0+mlx5_8: the link is down; mlx5_9",
            self.passed_over("ab", adapters="efa0", down="efa0"),
        )

    def test_those_of_other_hosts_are_named(self):
        remark = self.passed_over(
            "aab", before="[ $RANK != 2 ] || export LIMITED_DOWN=efa0", adapters="efa0 efa1"
        )
        self.assertEqual(remark, "on worker 2's host, efa0: the link is down")

    def test_workers_take_the_nearest(self):
        cpus = sorted(os.sched_getaffinity(0))[:2]
        if len(cpus) < 2 or b"hwloc_topology_load" not in Path(PROGRAM).read_bytes():
            self.skipTest("needs two processors and hwloc")
        packages = "".join(
            PACKAGE.format(n=n, cpu=cpu, sets=sets([cpu], [n])) for n, cpu in enumerate(cpus)
        )
        allowed = f'allowed_cpuset="{mask(*cpus)}" allowed_nodeset="{mask(0, 1)}"'
        machine = (
            f'<object type="Machine" os_index="0" {sets(cpus, [0, 1])} '
            f"{allowed}>{packages}</object>"
        )
        head = '<?xml version="1.0" encoding="UTF-8"?>\n<!DOCTYPE topology SYSTEM "hwloc2.dtd">\n'
        (self.folder / "machine.xml").write_text(
            f'{head}<topology version="2.0">{machine}</topology>\n'
        )
        before = (
            f"export HWLOC_XMLFILE=machine.xml; set -- taskset -c $((RANK < 2 ? {cpus[1]} : "
            f'{cpus[0]})) "$@"'
        )
        for n in range(2):
            self.kernel_has(f"verbs{n}", 200, pci=f"0000:1{n}:00.0")
        for name in ("cxi", "verbs"):
            self.row("aab", before=before, adapters=f"{name}0 {name}1")
            self.assertEqual(self.adapters(), [f"{name}1", f"{name}1", f"{name}0"])

    def test_workers_take_the_one_beside_their_gpu(self):
        """verbs0 serves storage. The GPUs 0 and 1 share their switches with verbs2 and verbs1."""
        if not (BUILD / "fake/chorale-device-cuda.so").exists():
            self.skipTest("the fake device needs the CUDA toolkit")
        switches = {"10": "01.0", "12": "02.0/0000:05:00.0", "11": "03.0/0000:06:00.0"}
        switches.update({"20": switches["12"], "21": switches["11"]})
        devices = self.folder / "sys/bus/pci/devices"
        devices.mkdir(parents=True)
        for bus, switch in switches.items():
            address = f"0000:{bus}:00.0"
            (devices / address).symlink_to(
                f"../../../devices/pci0000:00/0000:00:{switch}/{address}"
            )
        for n in range(3):
            self.kernel_has(f"verbs{n}", 200, pci=f"0000:1{n}:00.0")
        before = f'export CHORALE_MODULES="{BUILD}/fake" CHORALE_FAKE=first=$RANK'
        self.row("ab", "--device=cuda", before=before, adapters="verbs0 verbs1 verbs2")
        self.assertEqual(self.adapters(), ["verbs2", "verbs1"])

    def test_nccl_ib_hca_selects_them(self):
        self.kernel_has("verbs2", None, 200)
        every = "verbs0 verbs1 verbs2"
        for value, wanted in {
            "^verbs1": "verbs0 verbs2",
            "verbs2,verbs1:1": "verbs1 verbs2",
            "=verbs,verbs1": "verbs1",
            "^=verbs,verbs0": "verbs1 verbs2",
            "verbs:1": "verbs0 verbs1",
            "^verbs2:1": every,
            "mlx5": every,
            "": every,
        }.items():
            with self.subTest(value):
                self.row("aab", before=f"export NCCL_IB_HCA='{value}'", adapters=every)
                self.assertEqual(sorted(set(self.adapters())), wanted.split())
        before = "export NCCL_IB_HCA=verbs0"
        remark = self.passed_over("ab", before=before, adapters=every)
        self.assertEqual(remark, "verbs1+verbs2: NCCL_IB_HCA leaves it out")
        self.row("ab", "--interface=verbs1", before=before, adapters=every)
        self.assertEqual(self.adapters(), ["verbs1", "verbs1"])

    def test_a_mute_one_of_five_leaves_four_in_use(self):
        five = "verbs0 verbs1 verbs2 verbs3 verbs4"
        output = self.impatient("aaaabbbb", adapters=five, mute="verbs1")
        self.assertEqual(
            sorted(self.adapters()), sorted(["verbs0", "verbs2", "verbs3", "verbs4"] * 2)
        )
        self.assertIn("passed over verbs1: it failed", output)
        self.assertIn("Out of bounds values : 0 OK", output)

    def test_any_broken_one_is_dropped(self):
        for broken in ("cxi0", "cxi2", "cxi0 cxi1"):
            with self.subTest(broken):
                self.row("aaaabbb", adapters="cxi0 cxi1 cxi2 cxi3", garbles=broken)
                healthy = {"cxi0", "cxi1", "cxi2", "cxi3"} - set(broken.split())
                self.assertEqual(set(self.adapters()), healthy)

    def test_interface_selects_them(self):
        self.row("aab", "--interface=efa2,efa1", adapters="efa0 efa1 efa2", slow="efa2")
        self.assertEqual(self.adapters(), ["efa1", "efa2", "efa1"])
        output = self.job(
            "a", [*SMALL, "--transport=verbs", "--interface=nosuch"], code=2, adapters="verbs0"
        )
        self.assertIn(
            "interface nosuch: verbs;ofi_rxm has no such adapter; this host has: verbs0 (lo)",
            output,
        )

    def test_an_ordinary_interface_keeps_its_meaning(self):
        row = self.row("ab", "--interface=lo", adapters="efa0")
        self.assertEqual([row["transport"], row["adapter"]], ["tcp", "lo"])
        self.assertIn("passed over efa: worker 0: interface lo", row["network"])
        self.assertEqual(
            self.row("ab", "--interface=lo", "--transport=efa", adapters="efa0")["adapter"], "efa0"
        )


class Fallbacks(Case):
    def test_a_failed_adapter_counts_if_it_slows_the_job(self):
        self.assertEqual(self.fallbacks(adapters="efa0 verbs0", garbles="efa0"), [])
        (line,) = self.fallbacks(adapters="efa0", garbles="efa0")
        self.assertRegex(line, r"^the transport shm\+tcp passed over efa: .* damaged$")
        (line,) = self.fallbacks(adapters="cxi0 cxi1", garbles="cxi0")
        self.assertIn("cxi0: it failed", line)

    def test_adapters_that_are_down_or_slower_are_none(self):
        self.assertEqual(self.fallbacks(adapters="cxi0 cxi1 cxi2", slow="cxi1", down="cxi2"), [])
        self.kernel_has("verbs0", None)
        self.assertEqual(self.fallbacks(), [])
        self.assertEqual(self.fallbacks(adapters="verbs0", down="verbs0"), [])

    def test_a_link_that_is_down_on_one_host_only_is_one(self):
        before = "[ $RANK != 2 ] || export LIMITED_DOWN=verbs0"
        (line,) = self.fallbacks(before=before, adapters="verbs0")
        self.assertRegex(line, "tcp passed over verbs: worker 2: .* the link is down")

    def test_tcp_beside_an_adapter_that_libfabric_does_not_offer(self):
        self.kernel_has("mlx5_0", 200)
        cause = r"^the transport shm\+tcp passed over mlx5_0: libfabric does not offer it.*: "
        (line,) = self.fallbacks()
        self.assertRegex(line, cause + "install libfabric's provider")
        (line,) = self.fallbacks(before="export FI_PROVIDER=tcp,net,ofi_rxm")
        self.assertRegex(line, cause + "unset FI_PROVIDER")
        (line,) = self.fallbacks(before="[ $RANK = 2 ] || export SYSFS_PATH=nowhere")
        self.assertIn("on worker 2's host, mlx5_0: libfabric does not offer it", line)
        (line,) = self.fallbacks(adapters="efa0", down="efa0")
        self.assertRegex(line, "mlx5_0: libfabric does not offer it.*: install")

    def test_tcp_beside_a_slingshot_adapter(self):
        self.kernel_has_slingshot("cxi1", "down")
        self.assertEqual(self.fallbacks(), [])
        self.kernel_has_slingshot("cxi0")
        for providers, cure in ("", "set LD_PRELOAD"), ("^udp", "set LD_PRE"), ("^cxi", "unset"):
            (line,) = self.fallbacks(before=providers and f"export FI_PROVIDER={providers}")
            self.assertRegex(line, f"tcp passed over cxi0: libfabric does not offer it.*: {cure}")
        self.assertEqual(self.fallbacks(adapters="cxi0"), [])
        self.assertEqual(self.fallbacks("--transport=tcp"), [])

    def test_the_interface_of_a_slingshot_adapter_gives_its_name_and_rate(self):
        self.kernel_has_slingshot("cxi0", "up", gbit_per_s=100, interface="lo")
        self.assertEqual(len(self.fallbacks("--interface=lo")), 1)
        self.assertEqual(self.fallbacks(adapters="verbs0"), [])

    def test_one_node_and_the_users_choice_are_none(self):
        self.kernel_has("mlx5_0", 200)
        self.assertEqual(self.fallbacks(nodes="aaa"), [])
        for choice in ("--transport=tcp", "--transport=shm+tcp", "--interface=lo"):
            self.assertEqual(self.fallbacks(choice), [], choice)
        self.assertEqual(self.fallbacks("--interface=lo", adapters="efa0"), [])

    def test_the_interface_of_a_hidden_adapter_is_no_choice_of_tcp(self):
        self.kernel_has("mlx5_0", 200)
        (self.folder / "sys/class/infiniband/mlx5_0/device/net/lo").mkdir(parents=True)
        (line,) = self.fallbacks("--interface=lo")
        self.assertIn("tcp passed over mlx5_0: libfabric does not offer it", line)

    def test_workers_share_an_adapter_because_others_lack_an_address(self):
        host = {"adapters": "verbs0 verbs1 verbs2", "no_ip": "verbs0 verbs1", "gid_fails": 1}
        (line,) = self.fallbacks(**host)
        self.assertEqual(self.adapters(), ["verbs2"] * 3)
        self.assertRegex(line, r"verbs0\+verbs1: it has no IPv4 address: give .* IPv4 addresses")
        self.assertEqual(self.fallbacks("--interface=verbs2", **host), [])
        self.assertEqual(self.fallbacks(slow="verbs0 verbs1", **host), [])

    def test_an_idle_adapter_counts_only_if_it_would_help(self):
        host = {"adapters": "verbs0 verbs1 verbs2 verbs3", "no_ip": "verbs0", "gid_fails": 1}
        self.assertEqual(self.fallbacks(**host), [])
        (line,) = self.fallbacks(slow="verbs1 verbs2 verbs3", **host)
        self.assertIn("verbs0: it has no IPv4 address", line)

    def test_libfabric_offers_only_some_adapters(self):
        self.kernel_has("mlx5_0", 100)
        self.assertEqual(self.fallbacks(adapters="verbs0"), [])
        self.kernel_has("mlx5_1", 200)
        (line,) = self.fallbacks(adapters="verbs0")
        self.assertRegex(line, "verbs passed over .*mlx5_1: libfabric does not offer it.*: install")
        self.assertEqual(self.fallbacks(adapters="verbs0 verbs1 verbs2"), [])
        self.assertEqual(self.fallbacks(before="export NCCL_IB_HCA=verbs", adapters="verbs0"), [])


@unittest.skipUnless((BUILD / "fake/chorale-external-nccl.so").exists(), "needs NCCL's header")
class Nccl(Case):
    OPTIONS = ("--device=cuda", "--method=nccl")
    WARNING = "NCCL WARN this NCCL is a fake"

    def job(self, nodes, command, before="", fake="", **more):
        device = f'export CHORALE_MODULES="{BUILD}/fake" CHORALE_FAKE="gpus=3 {fake}"'
        return super().job(nodes, command, f"{device}\n{before}", **more)

    def found(self, *options, nodes="aab", **host):
        summary = self.summary(nodes, *self.OPTIONS, *options, **host)
        return summary["library_network"], summary["fallbacks"]

    def bench(self, settings, *options, **host):
        """Run a benchmark with these variables, and return its stdout."""
        self.job("ab", [*BENCH, "--sizes=8", *self.OPTIONS, *options], f"export {settings}", **host)
        return self.stdout

    def test_it_is_asked_only_for_sums(self):
        nccl_sum, nccl_avg = "0", "4"  # ncclRedOp_t
        log = "NCCL_DEBUG=INFO NCCL_DEBUG_SUBSYS=COLL"
        operator = re.compile(r"AllReduce: .* op (\d+)")
        for nodes in ("aaa", "aab"):
            output = self.job(nodes, [*TRAIN, *self.OPTIONS], f"export {log}")
            self.assertEqual(set(operator.findall(output)), {nccl_sum})
        self.assertEqual(set(operator.findall(self.bench(log))), {nccl_sum})
        self.assertEqual(set(operator.findall(self.bench(log, "--op=avg"))), {nccl_avg})

    def test_three_workers_apply_the_mean(self):
        for optimizer in ("sgd", "lars"):
            options = ["--device=cuda", "--precision=f32", f"--optimizer={optimizer}", "--steps=4"]
            ours = self.summary("aaa", *options, "--method=ring")
            theirs = self.summary("aaa", *options, "--method=nccl")
            self.assertAlmostEqual(theirs["loss_last"], ours["loss_last"], delta=1e-5)

    def test_results_record_its_network(self):
        self.assertEqual(self.found(adapters="verbs0"), ("IB", []))
        self.assertEqual(self.stderr, "")
        self.assertEqual(self.found(fake="nccl-net=AWS~Libfabric"), ("AWS Libfabric", []))
        self.assertEqual(self.found(fake="nccl-net="), (None, []))
        self.assertIsNone(self.summary("ab")["library_network"])
        rows = json.loads(self.bench("A=1", "--method=ring,pure_nccl", "--json"))["rows"]
        self.assertEqual([row["library_network"] for row in rows], ["IB", None, "IB"])

    def test_sockets_beside_an_active_adapter_are_a_fallback(self):
        self.kernel_has("verbs0", 200)
        self.assertEqual(self.found(adapters="verbs0"), ("IB", []))
        network, (line,) = self.found(adapters="verbs0", fake="nccl-net=Socket")
        self.assertEqual(network, "Socket")
        self.assertRegex(
            line, "^NCCL uses .* Socket on worker 0, although verbs0 is active: install"
        )
        self.assertEqual(self.stderr.count(line), 1)
        before = "[ $RANK != 2 ] || export NCCL_IB_DISABLE=1"
        network, (line,) = self.found(adapters="verbs0", before=before)
        self.assertEqual(network, "IB+Socket")
        self.assertRegex(line, "on worker 2, .*: unset NCCL_IB_DISABLE")
        self.assertEqual(len(self.found("--transport=tcp", fake="nccl-net=Socket")[1]), 1)

    def test_efa_and_slingshot_need_the_libfabric_of_the_plugin(self):
        self.kernel_has("efa0", 100)
        (self.folder / "sys/class/infiniband/efa0/device").mkdir()
        (self.folder / "sys/class/infiniband/efa0/device/driver").symlink_to("../drivers/efa")
        _, (line,) = self.found(adapters="efa0", fake="nccl-net=Socket")
        self.assertRegex(line, "although efa0 is active: .*aws-ofi-nccl.*LD_PRELOAD")
        self.kernel_has_slingshot("cxi0", "up")
        _, (_, line) = self.found(fake="nccl-net=Socket")
        self.assertRegex(line, "although cxi0 is active: .*aws-ofi-nccl.*LD_PRELOAD")

    def test_an_adapter_that_only_libfabric_lists_counts(self):
        _, (line,) = self.found(adapters="cxi0", fake="nccl-net=Socket")
        self.assertIn("although cxi0 is active", line)

    def test_sockets_are_no_fallback_if_unavoidable_unused_or_chosen(self):
        self.kernel_has("mlx5_0", None)
        self.assertEqual(self.found(fake="nccl-net=Socket"), ("Socket", []))
        self.kernel_has("mlx5_1", 200)
        self.assertEqual(self.found(nodes="aaa", fake="nccl-net=Socket"), (None, []))
        chosen = self.found("--transport=tcp", before="export NCCL_NET=Socket")
        self.assertEqual(chosen, ("Socket", []))

    def test_no_file_is_left_and_an_old_version_keeps_stdout_clean(self):
        document = self.bench(f"TMPDIR={self.folder}", "--json", fake="nccl-old")
        self.assertEqual(json.loads(document)["rows"][0]["library_network"], "IB")
        self.assertEqual([path.name for path in self.folder.iterdir()], ["log"])

    def test_the_user_gets_the_lines_of_their_level(self):
        marks = ("NCCL version", self.WARNING, "NCCL INFO Using network IB")
        wanted = {"none": [0, 0, 0], "VERSION": [1, 0, 0], "warn": [1, 2, 0], "INFO": [2, 2, 2]}
        for level, counts in wanted.items():
            output = self.bench(f"NCCL_DEBUG={level}")
            self.assertEqual([output.count(mark) for mark in marks], counts, level)
            self.assertEqual("NCCL INFO" in output, level == "INFO")

    def test_the_user_gets_their_file_and_subsystems(self):
        (self.folder / "nccl.conf").write_text(
            "#NCCL_DEBUG=WARN\nNCCL_DEBUG_SUBSYS=COLL\nNCCL_DEBUG=INFO\nNCCL_DEBUG_FILE=b%%.%h.%p\n"
        )
        host = os.uname().nodename.split(".")[0]
        for settings, files, wanted in (
            ("NCCL_DEBUG=WARN NCCL_DEBUG_FILE=a.%p", "a.[0-9]*", self.WARNING),
            ("NCCL_CONF_FILE=nccl.conf", f"b%.{host}.[0-9]*", "NCCL INFO AllReduce"),
        ):
            (row,) = json.loads(self.bench(settings, "--json"))["rows"]
            self.assertEqual(row["library_network"], "IB")
            logs = [wanted in path.read_text() for path in self.folder.glob(files)]
            self.assertEqual(logs, [True, True])

    def test_the_log_of_a_stuck_initialisation_arrives(self):
        output = self.bench("NCCL_DEBUG=WARN", "--deadline=3", fake="nccl-stuck=1", code=1)
        self.assertIn(self.WARNING, output)


class Limits(Case):
    def test_every_algorithm_fits_into_the_tags_of_cxi(self):
        output = self.job(
            "abc",
            [*BENCH, "--provider=cxi", "--allreduce=all", "--sizes=96K", "--segment=16K"],
            adapters="cxi0",
        )
        self.assertIn("Out of bounds values : 0 OK", output)

    def test_narrow_tags_are_refused_at_open(self):
        output = self.job("a", [*SMALL, "--provider=cxi"], code=1, adapters="cxi0", tag_bits=32)
        self.assertIn("its tags have 32 bits, but chorale needs 48", output)

    def test_a_busy_provider_cancels_too(self):
        self.job("ab", [BUILD / "tests/comm_worker_fabric", "cxi", "cancel"], adapters="cxi0")

    def test_opx_waits_without_blocking_and_gets_a_key_per_job(self):
        keys = []
        for _ in range(2):
            self.row("ab", "--provider=opx", "--inject=delay=20ms", adapters="opx0")
            keys.append({endpoint.key for endpoint in self.endpoints})
        self.assertEqual([len(keys[0]), len(keys[0] | keys[1])], [1, 2])
        self.assertRegex(keys[0].pop(), "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")

    def test_late_packets_leave_during_barriers(self):
        self.row("abc", "--transport=efa", "--sizes=8..64K:x8", adapters="efa0", late=1)

    def test_locked_memory_is_raised_or_named(self):
        if 0 <= resource.getrlimit(resource.RLIMIT_MEMLOCK)[1] < 64 << 10:
            self.skipTest("needs 64 KiB of locked memory")
        limits = {"adapters": "verbs0", "pinned": 48 << 10}
        self.assertEqual(self.row("ab", before="ulimit -S -l 32", **limits)["transport"], "verbs")
        named = (
            "Cannot allocate memory; locked memory is limited to 32 KiB: set `ulimit -l unlimited`"
        )
        self.assertIn(
            named, self.job("ab", [*SMALL, "--transport=verbs"], "ulimit -l 32", code=1, **limits)
        )
        self.assertIn(named, self.row("ab", before="ulimit -l 32", **limits)["network"])

    def test_too_few_open_files_are_named_with_their_cure(self):
        output = self.job("abc", [*SMALL, "--transport=tcp"], "ulimit -n 37", code=None)
        self.assertIn("3 workers need more than 37 open files", output)
        self.assertIn("ulimit -Hn", output)

    def test_local_faults_do_not_blame_the_network(self):
        for error, blames in (
            (errno.ENOMEM, False),
            (errno.EFAULT, False),
            (errno.ECONNRESET, True),
        ):
            output = self.job(
                "ab", [*SMALL, "--transport=efa"], code=1, adapters="efa0", error=error
            )
            self.assertIn(os.strerror(error), output)
            self.assertEqual("check the route" in output, blames, output)

    def test_errors_name_the_variable_that_helps(self):
        self.assertIn(
            "FI_PROVIDER=efa may hide it",
            self.job("a", [*SMALL, "--transport=tcp"], "export FI_PROVIDER=efa", code=1),
        )
        output = self.job(
            "a",
            [*SMALL, "--transport=verbs"],
            "export FI_UNIVERSE_SIZE=1024",
            code=1,
            adapters="verbs0",
        )
        self.assertIn("open endpoint: Invalid argument (FI_LOG_LEVEL=warn", output)

    def test_the_api_version_follows_the_library(self):
        for version, asked in (("1.15", "1.15"), ("2.6", "1.18")):
            self.row("a", "--transport=efa", adapters="efa0", version=version)
            self.assertEqual(self.endpoints[0].api, asked)

    def test_tcp_is_the_plain_provider_after_its_renaming(self):
        for transport in ("tcp", "net"):
            self.assertEqual(
                self.row("a", f"--transport={transport}", version="2.6")["provider"], "tcp"
            )


class Library(Case):
    def setUp(self):
        super().setUp()
        library = Path(PROGRAM).with_name("libchorale.so.0")
        if re.search(b"__[at]san_init", library.read_bytes()):
            self.skipTest("Python cannot load a sanitized library")
        self.before = (
            f'export CHORALE_LIBRARY="{library}" PYTHONPATH="{ROOT}/python" '
            "PYTHONDONTWRITEBYTECODE=1"
        )

    def test_a_failed_call_leaves_no_buffer_open_to_other_adapters(self):
        # The launcher would end the workers if it learnt of the failure.
        before = f"{self.before}; unset CHORALE_CONTROL CHORALE_TOKEN"
        for transport in ("verbs", "efa"):
            command = [sys.executable, "-c", AFTER_A_FAILURE, transport]
            output = self.job("abc", command, before, adapters="verbs0 efa0")
            self.assertEqual(output.count("mismatch, closed: True"), 3, output)

    def test_takes_provider_names_read_only_inputs_forks_and_pauses(self):
        for transport, version, described in (
            ("shm+verbs;ofi_rxm", "1.11", "hosts verbs;"),
            ("efa", "2.6", "adapters efa0"),
            ("cxi", "2.6", "adapters cxi0"),
        ):
            command = [
                sys.executable,
                "-c",
                IN_THE_LIBRARY,
                transport,
                tempfile.mkdtemp(dir=self.folder),
            ]
            self.assertIn(
                described,
                self.job(
                    "aab",
                    command,
                    self.before,
                    adapters="verbs0 efa0 cxi0",
                    late=1,
                    version=version,
                ),
            )
