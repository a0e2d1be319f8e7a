"""Tests the search for the best setting, and that it takes only algorithms that are right."""

import csv
import json
import pathlib
import random
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest

from tests.running import PROGRAM, ROOT, run_chorale, run_command

# It sums within each node, and forgets the step between the nodes. So it is the fastest of all.
WRONG = """
#include "algos/schedule.h"

static enum status slip_shape(const struct shape_request *request, struct shape *shape)
{
    int *size = region_new(&shape->memory, 1, sizeof *size);
    *size = shape->workers / request->layout->nodes;
    if (shape->workers % *size != 0)
        return fail(STATUS_REFUSED, "slip needs equal nodes");
    shape->state = size;
    shape->rounds = 2 * (uint32_t)(*size - 1);
    return STATUS_OK;
}

static enum status slip_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const int size = *(const int *)shape->state, first = rank - rank % size;
    const int other = first + 1 + (int)round % (size - 1);
    const bool collects = (int)round < size - 1;
    if (rank == first && collects)
        return emit_recv_reduce(sink, other, 0, 1, (int)round == size - 2);
    if (rank == first)
        return emit_send(sink, other, 0, 1);
    if (rank != other)
        return STATUS_OK;
    return collects ? emit_send(sink, first, 0, 1) : emit_recv(sink, first, 0, 1);
}

const struct algorithm algorithm_slip = {
    .name = "slip", .summary = "two levels", .source = "this test",
    .traits = TRAIT_EQUAL_BITS, .shape = slip_shape, .emit = slip_emit};
"""
SLOW = "--platform=ethernet-1g --profile=v100-fp32"


def query(line):
    return json.loads(run_chorale([*shlex.split(line), "--json"]).stdout)


class WrongAlgorithm(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        """Link the built objects with one more algorithm, as a rebuild would."""
        build = pathlib.Path(PROGRAM).parent
        if not (shutil.which("ninja") and (build / "build.ninja").exists()):
            raise unittest.SkipTest("this needs a build by ninja")
        scratch = tempfile.TemporaryDirectory()
        cls.addClassCleanup(scratch.cleanup)
        cls.folder = pathlib.Path(scratch.name)
        (cls.folder / "algos").mkdir()
        catalogue = (ROOT / "algos/catalogue.def").read_text()
        planted = catalogue.replace("\nALGORITHM(ring)", "\nALGORITHM(slip)\nALGORITHM(ring)")
        (cls.folder / "algos/catalogue.def").write_text(planted)
        (cls.folder / "slip.c").write_text(WRONG)
        sources = [ROOT / "algos/catalogue.c", "slip.c"]
        run_command(["cc", "-std=gnu23", "-I.", f"-I{ROOT}", "-c", *sources], cwd=cls.folder)
        link = run_command(["ninja", "-t", "commands", "chorale"], cwd=build).stdout.splitlines()[
            -1
        ]
        link = re.sub(r"-Wl,--dependency-file=\S*", "", link)
        files = [str(cls.folder / name) for name in ("catalogue.o", "slip.o", "chorale")]
        own = f" {shlex.join(files[:2])} -o {shlex.quote(files[2])} "
        subprocess.run(link.replace(" -o chorale ", own), shell=True, cwd=build, check=True)

    def chorale(self, line, code=0):
        return run_command([self.folder / "chorale", *line.split()], code=code, cwd=self.folder)

    def test_verify_tries_several_nodes(self):
        self.chorale("verify slip --nodes=1x6")
        for workers in 2, 6, 35, 200:
            said = self.chorale(f"verify slip -n {workers}", 1).stdout
            self.assertRegex(said, r"BROKEN: with --nodes=\d+x1: missing-contribution")

    def test_a_quick_proof_finds_it_on_a_large_layout(self):
        for nodes in "500x8", "3x300", "70x4/70x4":
            self.assertIn("BROKEN", self.chorale(f"verify slip --quick --nodes={nodes}", 1).stdout)

    def test_a_quick_proof_accepts_right_algorithms_and_the_control(self):
        specs = "ring,hierarchical,rhd,gossip,none,local:inner=none"
        for nodes in "33x8", "2x100", "5x7/30x4":
            self.chorale(f"verify {specs} --quick --nodes={nodes}")

    def test_no_search_takes_it(self):
        for nodes in "3x2", "40x4":
            job = f"--nodes={nodes} --platform=ethernet-1g --parameters=1M --pass=9ms"
            rows = json.loads(self.chorale(f"sim train slip,ring {job} --json").stdout)["rows"]
            self.assertLess(rows[0]["step_ms"], rows[1]["step_ms"] / 2)
            for command in "plan --json", "sim train naive", "sim train db,local --choose=bucket":
                self.assertNotIn("slip", self.chorale(f"{command} {job}").stdout, command)
        self.assertIn("slip is broken", self.chorale(f"plan --method=slip {job}", 1).stderr)

    def test_the_sweep_ranks_it_only_where_it_is_right(self):
        methods = "slip,ring,db,local:inner=slip"
        modes = "--modes=simulated,replayed --gpus-per-node=2 --batch=1 --steps=2 --cell-seconds=0"
        model = "--parameters=100k --pass=1ms --platform=ethernet-1g"
        self.chorale(f"sweep {methods} -n 2,4 {modes} {model} --out=out", 1)
        with open(self.folder / "out/runs.csv", encoding="utf-8", newline="") as file:
            rows = [row for row in csv.DictReader(file) if row["workers"] != "1"]
        self.assertEqual(len(rows), 16)
        for row in rows:
            is_wrong = "slip" in row["allreduce"] and row["workers"] == "4"
            self.assertEqual(row["status"], "failed" if is_wrong else "ok", row["reason"])
            self.assertEqual(row["efficiency"] == "", is_wrong)
            if row["allreduce"] == "double-buffered" and row["workers"] == "4":
                self.assertNotEqual(row["schedule"], "slip")


class Choice(unittest.TestCase):
    def test_no_algorithm_of_the_catalogue_gains_5_percent(self):
        exact = [
            entry["name"]
            for entry in query("list")["algorithms"]
            if "equal-bits" in entry["traits"] and "needs-file" not in entry["traits"]
        ]
        draw = random.Random(1)
        for _ in range(12):
            method = draw.choice(["double-buffered:predict=none", "local:period=2"])
            job = (
                f"--nodes={draw.choice(['7x1', '3x3', '4x2', '5x4', '4+2', '16x1'])} "
                f"--platform={draw.choice([1, 10, 100])}Gbit/s --pass=1ms "
                f"--parameters={draw.choice(['10k', '1M', '20M'])}"
            )
            chosen = query(f"sim train {method} {job} --choose=inner")
            rivals = " ".join(f"--method={method},inner={name}" for name in exact)
            rows = [row for row in query(f"sim train {rivals} {job}")["rows"] if not row["refused"]]
            best = min(rows, key=lambda row: row["step_ms"])
            self.assertLess(chosen["step_ms"], 1.05 * best["step_ms"], (job, best["allreduce"]))

    def test_the_wire_format_limits_the_choice(self):
        def chosen(words):
            return query(f"sim train --nodes=3x2 {SLOW} --choose=inner {words}")["allreduce"]

        self.assertEqual(chosen("db --wire=quantized"), "double-buffered:inner=auto")
        self.assertEqual(chosen("db:inner=ring --wire=quantized"), "double-buffered:inner=ring")
        self.assertRegex(chosen("db --wire=int8"), "inner=(all-pairs|pairwise|naive)")

    def test_a_billion_parameters_on_512_gpus_need_few_events(self):
        job = "-n 512 --platform=dgx-h100 --parameters=1B --pass=0.25s"
        row = query(f"sim train double-buffered {job} --choose=inner")
        self.assertGreater(row["efficiency"], 0.95)
        self.assertLess(row["events"], 3e6)

    def test_plan_knows_forward_overlap_and_the_wire_formats(self):
        plan = query(f"plan --nodes=3x2 {SLOW} --batch=256")
        forward = query(f"sim train ring --overlap=forward --nodes=3x2 {SLOW} --batch=256")
        self.assertEqual(plan["exact"][0]["overlap"], "forward")
        self.assertLessEqual(plan["exact"][0]["step_ms"], forward["step_ms"])
        by_wire = {row["wire"]: row for row in plan["inexact"]}
        self.assertEqual(by_wire["quantized"]["allreduce"], "auto")
        for row in plan["exact"][0], by_wire["quantized"]:
            self.assertEqual(query(row["sim"].partition(" ")[2])["step_ms"], row["step_ms"])


class EndOfTraining(unittest.TestCase):
    """Sleeps and a limited link set these times, with a wide margin for a busy machine."""

    def line(self, pass_ms, words):
        with tempfile.TemporaryDirectory() as folder:
            layers = "".join(f"layer part{index} parameters=50000 work=1\n" for index in range(8))
            step = f"step fixed={pass_ms}ms per_image=0ms backward=0.5\n"
            profile = f"model mine parameters=400000\ndevice cpu\n{step}{layers}"
            pathlib.Path(folder, "mine.txt").write_text(profile)
            train = f"train -n 3 --device=replay:mine.txt --steps=4 --transport=tcp {words}"
            printed = run_chorale(train.split(), cwd=folder).stdout
        return "".join(re.findall("communication was exposed.*", printed))

    def test_a_slow_link_gets_the_setting_that_gains_most(self):
        line = self.line(20, "--method=naive --inject=bandwidth=100Mbit/s")
        self.assertRegex(line, "times as fast with --allreduce=.*, or .* --wire=bf16, which rounds")

    def test_no_exchange_gets_no_line(self):
        self.assertEqual(self.line(300, "--method=none"), "")
