"""What a sweep prints while it runs, on a terminal and into a log."""

import contextlib
import io
import os
import pty
import re
import subprocess
from unittest import mock

from chorale._places import PROGRAM
from chorale.results import runs
from chorale.sweep.run import progress
from tests.sweep.sweep_case import SweepCase

SWEEP = "sweep ring,rhd,naive --modes=simulated --platform=ethernet-1g --gpus=1,3,5"


class Output(SweepCase):
    def test_a_terminal_keeps_no_line_of_progress(self):
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        command = [PROGRAM, *SWEEP.split()]
        environment = {**os.environ, "TERM": "xterm"}
        shown = b""
        with subprocess.Popen(
            command, cwd=self.folder, env=environment, stdout=theirs, stderr=theirs
        ) as process:
            os.close(theirs)
            with contextlib.suppress(OSError):  # Linux reports the end of a terminal as EIO.
                while part := os.read(ours, 4096):
                    shown += part
        self.assertEqual(process.returncode, 0)
        self.assertEqual(re.findall(r"\[(\d)/7\]", shown.decode()), list("1234567"))
        screen = [line.rpartition("\r\033[K")[2] for line in shown.decode().split("\r\n")]
        self.assertEqual([line for line in screen if "/7]" in line], [])
        self.assertTrue(any("Fastest exact" in line for line in screen))

    def test_the_default_simulations_tell_the_choice_in_20_of_30_lines(self):
        """The real runs take five lines, the notes three, and the report's algorithms two."""
        said = self.chorale("sweep --modes=simulated").stdout
        tables, _ = said.split("\n* changes")
        self.assertLessEqual(len(tables.splitlines()), 20)
        for name in (
            "double-buffered",
            "gossip",
            "--wire=quantized:bits=2",
            "--wire=f16",
            "--wire=quantized:bits=4",
            "=forward",
        ):
            self.assertIn(name, tables)
        self.assertNotRegex(tables, r"\d +- +-\n")  # The second platform has every row.
        self.assertEqual([path.name for path in self.out.glob("*.png")], ["efficiency.png"])
        infiniband, ethernet = (count["exact"] for count in self.verdicts())
        self.assertEqual(len(infiniband["best"]), 5)
        self.assertEqual(ethernet["best"], ["hierarchical --overlap=forward"])
        self.assertIn("Fastest exact: hierarchical --overlap=forward (", " ".join(tables.split()))

    def test_a_lossy_row_has_its_algorithm_and_error_and_no_tie_with_a_far_smaller_one(self):
        """A ring rounds sums of 1 to 16 terms. Halving rounds half the terms 4 times, then all."""
        line = "sweep ring,auto --wire=quantized:bits=4 -n 16 --gpus-per-node=1 --modes=simulated"
        said = self.chorale(f"{line} --platform=10Gbit/s --batch=256").stdout
        ring, auto = runs.load(self.out / "runs.csv")[1:]
        self.assertEqual(ring["decided"], "")
        self.assertRegex(auto["decided"], "^(rhd|recursive-halving-doubling)")
        ratio = float(ring["wire_sum_error"]) / float(auto["wire_sum_error"])
        self.assertAlmostEqual(ratio, (17 / 2) / (4 / 2 + 1), delta=0.1)  # Errors compound.
        self.assertEqual(self.verdicts()[0]["overall"]["best"], ["auto"])
        self.assertRegex(" ".join(said.split()), r"error, % .* ring \* is about as fast, but with")

    def test_further_workloads_and_settings_hide_no_earlier_one(self):
        line = "sweep ring,rhd --modes=simulated --platform=ethernet-10g -n 3"
        for words in "", "--profile=v100-fp32", "--batch=8", "--wire=f16":
            self.chorale(f"{line} {words}")
        self.assertEqual(len(self.verdicts()), 4)

    def test_a_log_and_the_report_count_the_same_cells(self):
        done = self.chorale(SWEEP)
        self.assertNotIn("\033", done.stdout + done.stderr)
        self.assertIn("sweep: 7 configurations, ", done.stderr)
        self.assertIn(" 7 configurations: 7 with results", (self.out / "report.html").read_text())

    def test_a_log_gets_a_line_after_each_pause_and_none_for_a_cell(self):
        with contextlib.redirect_stderr(io.StringIO()) as log:
            shown = progress.Progress()
            shown.show("first")
            shown.show("second")
            ends = [False] * 12 + [True]
            with mock.patch.object(shown._has_ended, "wait", side_effect=ends) as wait, shown:
                pass
        self.assertEqual(log.getvalue(), "sweep: second\n" * 12)
        self.assertEqual({call.args[0] for call in wait.call_args_list}, {90})
