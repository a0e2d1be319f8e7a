"""Asks a simulated sweep a researcher's questions, and checks them against `chorale sim`."""

import json
import re
import shlex
import shutil

from chorale.results import networks, runs
from chorale.sweep.command_line import values
from tests.running import ROOT, run_chorale
from tests.sweep.sweep_case import SweepCase

A100S = "--profile=a100-amp --batch=128"
PLATFORM = """platform ours
node workers=2
link intra latency={0}us bandwidth={1}GB/s
link inter latency={2}us bandwidth={3}GB/s
reduce cost=0.009ns/B
"""


class Answers(SweepCase):
    def sweep(self, line):
        words = ["sweep", "--modes=simulated", *shlex.split(line)]
        return run_chorale(words, cwd=self.folder).stdout

    def assert_simulates(self, text, line):
        self.assertAlmostEqual(float(text) / self.query(f"sim train {line}")["step_ms"], 1, 4)

    def write_platform(self, name, factor=1.0):
        figures = 2, 187.25, 25, 2.8125 / factor
        (self.folder / name).write_text(PLATFORM.format(*figures))

    def test_half_the_step_time_is_first_and_the_assumed_link_is_stated(self):
        said = self.sweep(f"ring,gossip -n32 --gpus-per-node=4 --platform=1Gbit/s {A100S}")
        self.assertEqual(self.verdicts()[0]["overall"]["winner"], "gossip")
        for text in said, (self.out / "ranking.txt").read_text():
            self.assertIn(" 231 GB/s within a node", " ".join(text.split()))

    def test_a_lead_that_fades_on_a_faster_network_wins_on_the_stated_one(self):
        forward = "hierarchical --overlap=forward"
        cluster = "-n64 --gpus-per-node=4 --platform=ethernet-10g --profile=p100-fp32"
        self.sweep(f"ring,hierarchical --entry='{forward}' {cluster}")
        (count,) = self.verdicts()
        self.assertEqual(count["exact"]["winner"], forward)
        ties = {each["name"]: each["ties"] for each in count["algorithms"]}
        self.assertEqual(ties, {forward: [], "ring": ["hierarchical"], "hierarchical": ["ring"]})
        reach = count["exact"]["lead_holds"]
        self.assertEqual([reach["low"], reach["high"], *reach["ends"]], [2.36, 9.44, 14.16])

    def test_an_edited_platform_and_even_layers_are_named(self):
        model = "-n3 --platform=ours.txt --parameters=10M --pass=10ms"
        for specs, factor in ("ring,naive", 100), ("rhd,rd", 1):
            self.write_platform("ours.txt", factor)
            said = self.sweep(f"{specs} {model}")
        earlier = r"ours, earlier version of ours, 3 workers [^:]*:\s+Fastest\s+exact:\s+naive"
        self.assertRegex(said, earlier)
        self.assertIn("\nours, 3 workers", said)
        self.assertIn("even layers", said)

    def test_a_resumed_sweep_computes_a_number_again_that_was_cut_off(self):
        line = "ring,gossip -n5 --platform=ethernet-1g"
        self.sweep(line)
        table = self.out / "runs.csv"
        whole = table.read_text()
        table.write_text(whole[:-8])
        self.sweep(line)
        start_time = re.compile(r"T\d\d:\d\d:\d\dZ")
        self.assertEqual(start_time.sub("", table.read_text()), start_time.sub("", whole))

    def test_the_settings_reach_the_simulator_the_heading_and_other_bandwidths(self):
        shared = f"{A100S} --host-overhead=90us --accumulate=2"
        self.write_platform("ours.txt", 10)
        said = self.sweep(
            f"ring --entry='ring --wire fp16' -n3,5 --platform=ours.txt --intra-rate=3GB/s {shared}"
            " --simulated-inject=straggler=1:1.2 --inject=straggler=0:9"
        )
        for phrase in "3 GB/s within", "host-overhead=90us", "straggler=1:1.2", "accumulate=2":
            self.assertIn(phrase, " ".join(said.split()))
        rows = self.rows()
        self.assertEqual([row["steps_by_bandwidth"] for row in rows[:2]], ["", ""])
        for row, wire in zip(rows[2:], ("f32", "f16")):
            pairs = dict(pair.split(":") for pair in row["steps_by_bandwidth"].split())
            self.assertEqual(list(pairs), ["0.25", "0.5", "1.5", "4"])
            for factor, step_ms in {"1": row["step_ms"], **pairs}.items():
                self.write_platform("end.txt", 10 / float(factor))
                line = f"ring -n5 --platform=end.txt --intra-rate=3GB/s {shared} --wire={wire}"
                self.assert_simulates(step_ms, f"{line} --inject=straggler=1:1.2")
        (network,) = networks.of_sweeps([self.out / "runs.csv"])
        self.assertCountEqual(network.labels.values(), ["ring --wire=f16 *", "ring"])

    def test_a_platform_with_sites_gets_factors_for_bandwidths(self):
        said = self.sweep("ring,naive -n8 --platform=wan-1g")
        self.assertIn("from 0.25 to 4 times the stated bandwidths", " ".join(said.split()))

    def test_one_command_says_up_to_which_bandwidth_the_choice_matters(self):
        model = "-n5 --parameters=10M --pass=100ms --staging=none"
        said = self.sweep(f"ring,naive {model} --platform=1Gbit/s..1000Gbit/s:x10")

        def ring_leads(gigabits):
            result = self.query(f"sim train ring,naive {model} --platform={gigabits}Gbit/s")
            ring, naive = (row["step_ms"] for row in result["rows"])
            return naive > 1.05 * ring

        last = max(filter(ring_leads, (1, 10, 100, 1000)))
        reach = f"holds from 1 to {last} Gbit/s per node, but not at {10 * last}."
        self.assertIn(reach, " ".join(said.split()))
        self.assertEqual({row["steps_by_bandwidth"] for row in self.rows()}, {""})

    def test_a_method_over_nccl_is_timed_over_whole_rounds(self):
        line = "sweep diloco:inner=nccl,period=30 -n3 --launcher=slurm --device=cuda --dry-run"
        self.assertIn(f"--steps={91 + 7 * 30} --timing-skip=91", self.chorale(line).stdout)

    def test_a_fault_in_a_platform_names_the_users_file(self):
        (self.folder / "ours.txt").write_text(PLATFORM.format(1, 2, 3, 4).partition("reduce")[0])
        words = "sweep ring --modes=simulated -n3 --platform=ours.txt".split()
        said = run_chorale(words, 1, cwd=self.folder).stderr
        self.assertIn(f"{self.folder.resolve() / 'ours.txt'} lacks a required line", said)

    def test_ranges_of_bandwidths(self):
        self.assertEqual(values.links("500Mbit/s..3Gbit/s,7GbE"), [5e8, 1e9, 2e9, 3e9, 7e9])
        self.assertEqual(values.platforms("1GbE .. 10GbE:x10"), ["1Gbit/s", "10Gbit/s"])
        for wrong in "2GbE..1GbE", "1GbE..2GbE:x1", "1GbE..9GbE:x1.01", "1..9GbE", "1GbE..":
            self.assertRaises(ValueError, values.platforms, wrong)

    def test_a_folder_is_computed_again_without_the_users_files(self):
        self.write_platform("ours.txt")
        shutil.copy(ROOT / "experiments/profiles/v100-fp32.txt", self.folder / "my gpu.txt")
        files = "-n3 --platform=ours.txt,ethernet-1g '--profile=my gpu.txt'"
        self.sweep(f"ring {files}")
        self.write_platform("ours.txt", 2)
        self.sweep(f"--entry='naive --bucket=1M' --entry=gossip {files}")
        for name in "ours.txt", "my gpu.txt":
            (self.folder / name).unlink()
        sent = self.out.rename(self.folder / "sent")
        copies = [path.read_text() for path in sent.glob("inputs/*/ours.txt")]
        self.assertEqual(sorted("2.8125GB/s" in text for text in copies), [False, True])
        self.assertEqual(len(json.loads((sent / "commands.json").read_text())["commands"]), 2)

        self.chorale("sweep --recompute=sent")
        old, new = (runs.load(folder / "runs.csv") for folder in (sent, self.out))
        self.assertEqual(*([{**row, "started": ""} for row in rows] for rows in (old, new)))
        self.assertEqual(*((folder / "ranking.txt").read_text() for folder in (sent, self.out)))
        # The edited platform has a ranking of its own.
        self.assertEqual([len(each.cells) for each in networks.group(new)], [1, 3, 2])
