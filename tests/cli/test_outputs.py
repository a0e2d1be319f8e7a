"""The tools replace only their own cheap output, and drop no option or unit of a command line."""

import json
import tempfile
import unittest
from pathlib import Path

from tests.running import PROGRAM, ROOT, run_chorale
from tests.stored.write_runs import nccl_log

REFUSED = 2
TIMES = ROOT / "tests/stored/inputs/times.csv"
MODEL = "--parameters=1M --pass=1s"
SIMULATE = f"sim train -n 3 --platform=ethernet-1g {MODEL}"
COSTS = "sim allreduce -n 3 --platform=ethernet-1g"
INVENT = "invent --platform=slow-node -n 7"
BENCH = "bench --iters=1 --warmup=0 --json"
TRAIN = (
    "train -n 3 --model=lenet --image-size=8 --data=synthetic --batch=2 --threads=1 --eval=never"
    " --lr-schedule=constant"
)


class Case(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = Path(scratch.name)

    def chorale(self, line, code=0):
        return run_chorale(line.split(), code, cwd=self.folder)

    def files(self, pattern="**/*"):
        paths = [path for path in self.folder.glob(pattern) if path.is_file()]
        return {str(path.relative_to(self.folder)): path.read_bytes() for path in paths}

    def assert_refused(self, line, cause):
        before = self.files()
        done = self.chorale(line, REFUSED)
        self.assertIn(cause, done.stderr)
        self.assertEqual(done.stdout, "")
        self.assertEqual(self.files(), before)


class Files(Case):
    def test_a_file_of_the_user_is_kept(self):
        (self.folder / "trace").mkdir()
        for name in "mine", "mine.2.et", "trace/trace.1.json":
            (self.folder / name).write_text("allreduce,workers,bytes,time_us\nring,3,8,1\n")
        for line in (
            *(f"export -n 3 --format={each} --out=mine" for each in ("msccl", "goal", "simgrid")),
            "export -n 3 --format=chakra --out=mine",
            f"{INVENT} --out=mine",
            f"{COSTS} --costs-out=mine",
            f"{BENCH} --sizes=8 --rows=mine",
            f"calibrate --from={TIMES} --out=mine",
            f"calibrate --from={TIMES} --rows --out=mine",
            "calibrate --bench=mine --out=./mine",
        ):
            with self.subTest(line):
                self.assert_refused(line, "exists")
        (self.folder / "trace/trace.0.json").touch()
        self.assert_refused(f"{SIMULATE} --trace=trace", "trace.1.json exists")

    def test_an_export_for_fewer_workers_removes_only_its_own_files(self):
        self.chorale("export -n 5 --format=chakra --out=ring")
        (self.folder / "ring.5.et").write_text("mine")
        self.chorale("export -n 3 --format=chakra --out=ring")
        left = sorted(path.name for path in self.folder.glob("*.et"))
        self.assertEqual(left, ["ring.0.et", "ring.1.et", "ring.2.et", "ring.5.et"])

    def test_cheap_output_is_replaced(self):
        exports = (
            f"export --format={each} --out={each} -n"
            for each in ("msccl", "goal", "simgrid", "chakra")
        )
        for line, first, second in (
            *((export, " 3", " 5") for export in exports),
            (f"{INVENT} --out=trees --bytes=", "512K", "1M"),
            (f"{COSTS} --costs-out=costs --bytes=", "1K", "1M"),
            (f"{SIMULATE} --trace=trace --method=", "ring", "rd"),
        ):
            with self.subTest(line):
                self.chorale(line + first)
                before = self.files()
                self.chorale(line + second)
                self.assertNotEqual(self.files(), before)

    def test_an_input_is_kept_even_if_the_command_wrote_it(self):
        self.chorale("export rhd -n 4 --out=x.xml")
        self.assert_refused("export msccl:file=x.xml -n 4 --out=./x.xml", "is an input")
        self.chorale(f"{COSTS} --costs-out=x.csv")
        self.chorale(f"{COSTS} --method=auto:costs=x.csv")
        self.assert_refused(f"{COSTS} --method=auto:costs=x.csv --costs-out=x.csv", "is an input")

    def test_a_platform_is_kept_unless_the_fit_is_the_same(self):
        fit = f"calibrate --from={TIMES} --out=fitted"
        self.chorale(fit)
        self.chorale(fit)
        self.assert_refused(f"{fit} --node-rate=100Gbit/s", "fitted exists")
        before = self.files()
        done = self.chorale(f"run -n 2 -- {PROGRAM} calibrate --out=fitted", None)
        self.assertIn("fitted exists", done.stderr)
        self.assertNotIn("measuring", done.stderr)
        self.assertEqual(self.files(), before)

    def test_measured_rows_are_kept(self):
        line = f"{BENCH} --sizes=8 -n 2,3 --rows=rows"
        self.chorale(line)
        self.assert_refused(line, "rows exists")

    def test_a_schedule_that_was_chosen_by_measurement_is_kept(self):
        line = f"{INVENT} --bytes=512K --out=trees"
        self.chorale(line)
        path = self.folder / "trees"
        path.write_text(path.read_text().replace("\n", "\n# chosen by measurement\n", 1))
        self.chorale("verify trees:file=trees -n 7")
        self.assert_refused(line, "trees exists")

    def test_measured_timelines_are_kept(self):
        self.chorale(f"{SIMULATE} --trace=trace")
        self.chorale(f"{TRAIN} --steps=2 --out=run --trace=trace")
        measured = self.files("trace/*")
        self.assertEqual(len(measured), 3)
        self.assert_refused(f"{SIMULATE} --trace=trace", "trace.0.json exists")
        done = self.chorale(f"{TRAIN} --steps=2 --out=other --trace=trace", REFUSED)
        self.assertRegex(done.stderr, r"trace\.\d\.json exists")
        self.assertEqual(self.files("trace/*"), measured)

        self.chorale(f"{TRAIN} --steps=4 --out=run --resume --trace=trace")
        kept = self.files("trace/earlier-1/*")
        self.assertEqual(sorted(kept.values()), sorted(measured.values()))
        self.assertEqual(self.files("trace/*").keys(), measured.keys())


class Calibration(Case):
    def table(self, heading, sizes):
        rows = "".join(f"4,8,{size},{50 + size / 1e4}\n" for size in sizes)
        (self.folder / "t.csv").write_text(f"nodes,workers,{heading},time_us\n{rows}")

    def test_sizes_that_could_be_kibibytes_need_their_unit(self):
        sizes = [4**power for power in range(11)]
        self.table("size", sizes)
        self.assert_refused("calibrate t.csv", "could be bytes, KiB or MiB")
        self.chorale("calibrate t.csv --force")
        self.table("bytes", sizes)
        self.chorale("calibrate t.csv")
        self.table("size", [*sizes, 4**12])
        self.chorale("calibrate t.csv")

    def test_logs_of_different_gpus_need_force(self):
        for name, hosts, gpu in ("a.log", "ab", "V100"), ("b.log", "cd", "A100"):
            (self.folder / name).write_text(nccl_log(hosts, 8).replace("] GPU", f"] {gpu}"))
        self.assert_refused("calibrate a.log b.log", "V100 and of A100")
        self.chorale("calibrate a.log b.log --force")

    def test_the_rows_of_two_methods_are_not_fitted_as_one(self):
        table = "method,nodes,workers,bytes,time_us\nring,4,8,1M,90\nrhd,4,8,4M,200\n"
        (self.folder / "t.csv").write_text(table)
        self.assertIn("ring and rhd", self.chorale("calibrate t.csv", 1).stderr)
        self.chorale("calibrate t.csv --rows --select=method=ring")


class RepeatedOptions(Case):
    def rows(self, line, *fields):
        document = json.loads(self.chorale(f"{line} --json").stdout)
        return [tuple(row[name] for name in fields) for row in document.get("rows", [document])]

    def test_lists_are_joined(self):
        line = "sim allreduce --platform=ideal --platform fdr-4gpu -n3 -n 5 --bytes=1K --bytes=2K"
        self.assertEqual(
            self.rows(line, "platform", "workers", "bytes"),
            [
                (name, n, size)
                for name in ("ideal", "fdr-4gpu")
                for n in (3, 5)
                for size in (1024, 2048)
            ],
        )
        self.assertEqual(
            self.rows("explain --method=ring --method=naive -n 3 -n 5", "allreduce", "workers"),
            [("ring", 3), ("ring", 5), ("naive", 3), ("naive", 5)],
        )
        self.assertEqual(
            self.rows(f"{BENCH} -n 2 -n 3 --in-place=no --sizes=8 --sizes=64", "workers", "bytes"),
            [(2, 8), (2, 64), (3, 8), (3, 64)],
        )

    def test_every_injected_fault_counts(self):
        line = f"sim train -n 3 --platform=ideal {MODEL}"
        ((step_ms,),) = self.rows(
            f"{line} --inject=straggler=0:3 --inject=straggler=1:2", "step_ms"
        )
        self.assertAlmostEqual(step_ms, 3000, delta=1)

    def test_an_empty_value_starts_a_list_again(self):
        self.assertEqual(self.rows(f"{COSTS} --workers= -n 5", "workers"), [(5,)])

    def test_a_command_of_one_subject_rejects_two(self):
        for line in (
            f"plan -n 3 {MODEL} --platform=ideal --platform=fdr-4gpu",
            f"plan -n 3 -n 5 {MODEL} --platform=ideal",
            "sim train --platform=ideal --profile=p100-fp32 --profile=a100-amp",
            "export --method=ring --method=rhd --out=x",
            f"{INVENT} --platform=ideal --out=x",
            f"calibrate --from={TIMES} --select=a=1 --select=b=2",
        ):
            with self.subTest(line):
                self.assert_refused(line, "takes one")
        self.chorale("export -n 3 -n 3 --out=x")


class Units(Case):
    def test_an_implausible_number_needs_its_unit(self):
        plan = "plan -n 2 --platform=ideal --parameters=1k"
        for line, unit in (
            (f"{SIMULATE} --bucket=1000", "B"),
            (f"{SIMULATE} --bucket=0.5", "M"),
            (f"{SIMULATE} --gpu-memory=80", "GB"),
            (f"{SIMULATE} --pass=120", "s"),
            (f"{plan} --pass=1 --measured-step=1900", "ms"),
            ("explain --profile=p100-fp32 --bucket=25", "M"),
            (f"{INVENT} --out=x --bytes=512", "K"),
            (f"{BENCH} --sizes=8 --inject=delay=0.001", "s"),
            (f"{TRAIN} --steps=1 --out=run --bucket=25", "M"),
        ):
            with self.subTest(line):
                self.assert_refused(line, "unit")
                self.chorale(line + unit)

    def test_a_recipe_needs_the_unit_of_its_bucket_too(self):
        (self.folder / "recipe").write_text("bucket=25\n")
        self.assert_refused(f"{TRAIN} --steps=1 --recipe=recipe", "write 25M")


if __name__ == "__main__":
    unittest.main()
