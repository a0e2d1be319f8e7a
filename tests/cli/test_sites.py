"""Tests sites and unequal platforms: proofs, simulated times, and real workers."""

import json
import os
import sys
import tempfile
import unittest
from pathlib import Path

from tests.running import BUILD, PROGRAM, run_chorale

PACKAGE = str(Path(__file__).resolve().parents[2] / "python")
GOSSIP = "gossip:graph=[one-peer-exponential:over=sites]"
NODES = """platform mine
node workers=1
link intra latency=0s bandwidth=1GB/s
link inter latency=0s bandwidth=1GB/s
reduce cost=0s/B
"""
TRAIN = [
    "train",
    "--model=lenet",
    "--image-size=16",
    "--steps=2",
    "--batch=2",
    "--threads=1",
    "--eval=never",
    "--segment=256K",
    "--json",
]
# The two sites hold the means 0.5 and 2. The larger one mixes only one worker's mass, half of which
# it swaps.
MIX = """
import array, chorale
group = chorale.open()
vector = array.array("f", [group.rank] * 4)
group.mix(vector, 0, "complete:over=sites")
assert list(vector) == [0.875 if group.rank < 2 else 1.25] * 4, vector
"""


def run(*words, **variables):
    environment = {
        **os.environ,
        "CHORALE_LIBRARY": str(BUILD / "libchorale.so"),
        "PYTHONPATH": PACKAGE,
        **variables,
    }
    return run_chorale(words, code=None, env=environment)


def with_variable(workers, assignment, *command):
    return ["run", "-n", str(workers), "--", "sh", "-c", f'{assignment} exec "$@"', "sh", *command]


class Sites(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(self, name, text):
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def output(self, *words, **variables):
        done = run(*words, **variables)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def time_us(self, platform, spec, workers, size, *more):
        words = [
            f"--platform={platform}",
            f"--allreduce={spec}",
            "-n",
            str(workers),
            f"--bytes={size}",
            *more,
        ]
        return json.loads(self.output("sim", "allreduce", *words, "--json"))["time_us"]

    def test_a_message_between_regions_takes_half_of_a_published_ping(self):
        """From Virginia to Oregon, the source in aws-regions.txt has a mean ping of 72.5 ms."""
        one_way_ms = self.time_us("aws-regions", "recursive-doubling", 2, 8) / 1e3
        self.assertAlmostEqual(2 * one_way_ms / 72.5, 1, delta=0.1)

    def step_ms(self, spec, *words):
        words = [
            "--platform=wan-1g",
            "--profile=a100-amp-even",
            "--reduce-on=platform",
            "--bucket=25M",
            f"--allreduce={spec}",
            *words,
        ]
        return json.loads(self.output("sim", "train", *words, "--json"))["step_ms"]

    def test_old_platforms_keep_their_times(self):
        """The figures are those of the simulator before it knew unequal networks."""
        for platform, spec, wanted in [
            ("wan-1g", "ring", 183518.291218),
            ("wan-1g", "all-pairs", 231056.862237),
            ("wan-1g", "hierarchical:over=nodes", 183518.291218),
            ("fdr-4gpu", "rhd", 2426.92480325),
            ("edr-4gpu", "double-binary-tree", 1619.20753021),
        ]:
            self.assertAlmostEqual(self.time_us(platform, spec, 13, "4M") / wanted, 1, 9, spec)
        # That simulator exchanged one bucket at a time, as a library and a meeting do.
        for spec, words, wanted in [
            ("gossip", ["--as-library"], 2619.23252834),
            ("ad-psgd", [], 2856.46470795),
        ]:
            self.assertAlmostEqual(
                self.step_ms(spec, "-n", "13", "--steps=12", "--inject=report=0", *words) / wanted,
                1,
                9,
                spec,
            )

    def test_gossip_sends_one_model_from_each_site(self):
        model_ms = 25557032 * 4 / 0.118e9 * 1e3
        self.assertTrue(model_ms < self.step_ms("gossip:over=sites", "-n", "16") <= 1050)

    def test_a_method_passes_over_to_its_graph(self):
        for short, full in [
            ("gossip:over=sites", GOSSIP),
            ("sgp:over=nodes,graph=[torus:rows=2]", "sgp:graph=[torus:rows=2,over=nodes]"),
            ("d2:over=sites", "d2:graph=[ring:weight=0.25,over=sites]"),
            ("choco:over=nodes", "choco:graph=[ring:over=nodes]"),
        ]:
            self.assertEqual(
                self.output("parse", "specs", short), self.output("parse", "specs", full)
            )

    def test_auto_is_never_slower_than_hierarchical_on_large_vectors(self):
        for workers, size in (16, "16M"), (16, "32M"), (12, "24M"), (20, "48M"):
            auto, plain = (
                self.time_us("wan-1g", spec, workers, size) for spec in ("auto", "hierarchical")
            )
            self.assertLessEqual(auto, plain, (workers, size))

    def test_hierarchical_and_auto_use_sites(self):
        """A ring of 4 sites has 6 rounds of 20 ms, and sends 1.5 vectors out of each site."""
        self.assertAlmostEqual(
            self.time_us("wan-1g", "hierarchical", 16, "1K") / 120e3, 1, delta=0.01
        )
        self.assertAlmostEqual(self.time_us("wan-1g", "auto", 16, "1K") / 20e3, 1, delta=0.01)
        self.assertAlmostEqual(
            self.time_us("wan-1g", "auto", 24, "16K", "--nodes=12x2") / 20e3, 1, delta=0.05
        )
        for spec in "hierarchical", "auto":
            self.assertAlmostEqual(
                self.time_us("wan-1g", spec, 16, "128M") / (1.5 * 2**27 / 118), 1, delta=0.06
            )

    def test_schedules_over_sites_are_proved(self):
        specs = (
            "hierarchical hierarchical:inter=rhd,over=sites auto dbt:over=sites "
            f"multi-ring:over=sites {GOSSIP}"
        )
        for workers, nodes in (
            (7, "3x1/1/3x1"),
            (9, "2x2/3+1/1"),
            (5, "2/3"),
            (3, "1/1/1"),
            (3, "3x1"),
        ):
            words = [
                f"--allreduce={specs} sgp:graph=[ring:over=sites]",
                "-n",
                str(workers),
                f"--nodes={nodes}",
            ]
            rows = json.loads(self.output("verify", *words, "--json"))["results"]
            self.assertEqual([row["ok"] for row in rows], [True] * 7, rows)

    def test_hierarchical_takes_nodes_if_the_sites_do_not_fit(self):
        words = ["explain", "-n", "39", "--nodes=20x1/19x1"]
        self.assertNotIn("sites", self.output(*words, "--allreduce=hierarchical"))
        refused = run(*words, "--allreduce=hierarchical:over=sites")
        self.assertIn("do not fit", refused.stdout + refused.stderr)

    def test_a_table_is_found_beside_its_platform_and_written_out(self):
        self.write("my pairs.csv", "# a note\nfrom,to,delay_ms,gbit_s\nUS East,Tokyo,60,0.008\n")
        platform = self.write("table.txt", NODES + "table my pairs.csv delays=round-trip\n")
        written = self.write("written.txt", self.output("parse", "network", platform))
        self.assertAlmostEqual(self.time_us(platform, "rd", 2, 4096), 30e3 + 4096, 3)
        (self.folder / "my pairs.csv").unlink()
        self.assertAlmostEqual(self.time_us(written, "rd", 2, 4096), 30e3 + 4096, 3)

    def test_a_rate_is_a_platform_and_names_its_assumptions(self):
        self.assertAlmostEqual(
            self.time_us("800Mbps", "rd", 2, 4096), 25 + 4096 / 100 + 4096 / 4000, 3
        )
        self.assertAlmostEqual(
            self.time_us("800Mbps", "rd", 2, 4096, "--nodes=1x2"), 2 + 4096 / 5000 + 4096 / 4000, 3
        )
        self.assertRegex(
            run("parse", "network", "940Mbit/s").stderr, "25 us.* 4 GB/s.* 2 us and 5 GB/s"
        )
        self.assertIn("platform ethernet-10g", self.output("parse", "network", "10GbE"))

    def test_real_workers_have_the_bits_of_simulated_ones(self):
        platform = self.write(
            "sites.txt",
            NODES + "site a nodes=2\nsite b nodes=2\nsite c nodes=1\nlink far latency=1ms\n",
        )
        train = [*TRAIN, f"--allreduce={GOSSIP}"]
        timed = [
            "-n",
            "5",
            "--profile=p100-fp32",
            f"--platform=940Mbit/s,{platform}",
            f"--out={self.folder / 'run'}",
        ]
        simulated = json.loads(self.output(*train, *timed))
        self.assertEqual((simulated["nodes"], simulated["sites"]), ("5x1", "2x1/2x1/1x1"))
        by_name = self.output(*with_variable(5, "CHORALE_SITE=s$((RANK / 2))", PROGRAM, *train))
        by_file = self.output(*train, "-n", "5", "--nodes=5x1", CHORALE_PLATFORM=platform)
        for real in by_name, by_file:
            self.assertEqual(json.loads(real)["parameter_hash"], simulated["parameter_hash"])
        one_site = json.loads(
            self.output(*train, "-n", "5", "--profile=p100-fp32", "--platform=940Mbit/s")
        )
        self.assertNotEqual(one_site["parameter_hash"], simulated["parameter_hash"])
        self.output("train", f"--add-times={self.folder / 'run'}", "--platform=ethernet-1g")

    def test_the_library_sees_sites(self):
        platform = self.write("sites.txt", NODES + "link far nodes=2 latency=1ms\n")
        for assignment in (
            "CHORALE_SITE=s$((RANK / 2))",
            f"CHORALE_NODE=$RANK CHORALE_PLATFORM={platform}",
        ):
            self.output(*with_variable(3, assignment, sys.executable, "-c", MIX))

    def test_workers_must_agree(self):
        bench = [PROGRAM, "bench", "--sizes=8", "--iters=1", "--nodes=2x1"]
        for assignment, message in [
            ("CHORALE_SITE=${RANK#0}", "on all or none"),
            (
                "CHORALE_PLATFORM=$([ $RANK = 0 ] && echo ideal || echo aws-regions)",
                "disagree about the sites",
            ),
        ]:
            done = run(*with_variable(2, assignment, *bench))
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(message, done.stderr)
