"""Checks the tables of the comparisons with other systems, on rows that are made up here."""

import unittest

from harness import peers, recorded

from chorale.lab import tables

K, M = 1 << 10, 1 << 20


def rows_of(network, system, size, times, workers=2, in_place="false", reason="", cores=2):
    """One row for each round."""
    return [
        {
            "started": "2026-01-02T030405",
            "round": i + 1,
            "system": system,
            "network": network,
            "workers": workers,
            "cores": cores,
            "bytes": size,
            "in_place": in_place,
            "calls": 9,
            "time_us": time,
            "wrong": 0,
            "reason": reason,
            "version": "V",
            "load": "0.1",
            "machine": "M",
        }
        for i, time in enumerate(times)
    ]


def table_of(name, rows):
    return recorded.experiment(name).table(tables.from_csv(tables.to_csv(rows)))


class Tables(unittest.TestCase):
    def table(self, rows, failures=0):
        self.assertEqual(peers.failed(rows), failures)
        return table_of("allreduce", rows)

    def cells(self, text, workers, size, title="## In shared memory, out of place"):
        """A size's row, by column."""
        lines = text.split(title)[1].split("\n### ")[0].splitlines()
        names = [
            cell.strip()
            for cell in next(line for line in lines if line.startswith("|")).strip("|").split("|")
        ]
        for line in lines:
            if line.startswith(f"| {workers} | {size} |"):
                return dict(zip(names, [cell.strip() for cell in line.strip("|").split("|")]))
        return self.fail(f"no row of {workers} workers, {size}:\n{text}")

    def test_pytorch_keeps_a_step_apart_from_a_sum_of_the_same_size(self):
        def rows(operation, times):
            return [
                {**row, "operation": operation}
                for system, time in times.items()
                for row in rows_of(
                    "tcp" if system == "gloo" else "shm", system, 25 * M, [time], in_place="true"
                )
            ]

        text = self.table(
            rows("", {"mpich": 100})
            + rows("allreduce", {"gloo": 800, "torch-own": 200})
            + rows("DDP step", {"gloo": 2000, "torch-ordinary": 3000})
        )
        self.assertIn("| allreduce | 2 | 25M | - | 100 | - | - | 800 | - | 200 | - | 0.25 |", text)
        self.assertIn(
            "| DDP step | 2 | 25M | - | - | - | - | 2000 | 3000 | - | **1.50** | - |", text
        )

    def test_median_not_mean_and_spread(self):
        text = self.table(
            rows_of("shm", "openmpi", 64 * K, [30, 10, 500])
            + rows_of("shm", "ordinary", 64 * K, [90, 15, 12])
        )
        self.assertEqual(
            self.cells(text, 2, "64K"),
            {
                "workers": "2",
                "bytes": "64K",
                "Open MPI": "30.0 (10.0..500)",
                "chorale": "15.0 (12.0..90.0)",
                "chorale ÷ fastest other": "0.50",
            },
        )
        self.assertIn("median and range of 3 repetitions", text)

    def test_both_memories_beside_the_best_peer(self):
        cells = self.cells(
            self.table(
                rows_of("shm", "openmpi", M, [400])
                + rows_of("shm", "mpich", M, [200])
                + rows_of("shm", "ordinary", M, [300])
                + rows_of("shm", "own", M, [100])
            ),
            2,
            "1M",
        )
        self.assertEqual(cells["chorale ÷ fastest other"], "**1.50**")
        self.assertEqual(cells["chorale, own memory ÷ fastest other"], "0.50")

    def test_gloo_appears_in_every_table(self):
        rows = (
            rows_of("shm", "openmpi", 64 * K, [100])
            + rows_of("tcp", "gloo", 64 * K, [20], in_place="true")
            + rows_of("shm", "ordinary", 64 * K, [40])
        )
        text = self.table(rows)
        self.assertEqual(self.cells(text, 2, "64K")["chorale ÷ fastest other"], "**2.00**")
        self.assertNotIn("## Over TCP", text)
        self.assertNotIn(", in place", text)

    def test_networks_and_worker_counts_do_not_mix(self):
        rows = (
            rows_of("shm", "openmpi", 64 * K, [100])
            + rows_of("shm", "ordinary", 64 * K, [50])
            + rows_of("tcp", "openmpi", 64 * K, [7])
            + rows_of("tcp", "ordinary", 64 * K, [7])
            + rows_of("shm", "openmpi", 64 * K, [10], workers=4)
            + rows_of("shm", "ordinary", 64 * K, [20], workers=4)
        )
        text = self.table(rows)
        for workers, title, ratio in (
            (2, "## In shared memory, out of place", "0.50"),
            (4, "## In shared memory, out of place", "**2.00**"),
            (2, "## Over TCP on 127.0.0.1, out of place", "1.00"),
        ):
            self.assertEqual(
                self.cells(text, workers, "64K", title)["chorale ÷ fastest other"], ratio
            )

    def test_in_place_is_a_table_of_its_own(self):
        rows = (
            rows_of("shm", "openmpi", M, [100])
            + rows_of("shm", "own", M, [50])
            + rows_of("shm", "openmpi", M, [100], in_place="true")
            + rows_of("shm", "own", M, [80], in_place="true")
        )
        text = self.table(rows)
        for title, ratio in (("out of place", "0.50"), ("in place", "0.80")):
            self.assertEqual(
                self.cells(text, 2, "1M", "## In shared memory, " + title)[
                    "chorale, own memory ÷ fastest other"
                ],
                ratio,
            )

    def test_failures_are_listed_and_left_out(self):
        rows = (
            rows_of("shm", "openmpi", M, [100, 100])
            + rows_of("shm", "mpich", M, [""], reason="failed with exit code 9")
            + rows_of("shm", "own", M, [1], reason="wrong elements")
            + rows_of("shm", "ordinary", M, [60, 60])
        )
        text = self.table(rows, failures=2)
        cells = self.cells(text, 2, "1M")
        self.assertEqual(
            [cells[name] for name in ("MPICH", "chorale, own memory", "chorale ÷ fastest other")],
            ["-", "-", "0.60"],
        )
        self.assertIn(
            "- mpich, shm, 2 workers, 1048576 bytes, round 1: failed with exit code 9", text
        )
        self.assertIn("- own, shm, 2 workers, 1048576 bytes, round 1: wrong elements", text)

    def test_refusals_are_listed_and_no_failure(self):
        rows = (
            rows_of("shm", "openmpi", M, [100])
            + rows_of("shm", "own", M, [""], reason="refused: not so")
            + rows_of("shm", "ordinary", M, [60])
        )
        self.assertIn("refused: not so", self.table(rows))

    def test_a_size_without_any_time_has_a_row(self):
        rows = rows_of(
            "shm", "openmpi", 8, [""], in_place="", reason="failed with exit code 1"
        ) + rows_of("shm", "own", 64, [1])
        self.assertEqual(self.cells(self.table(rows, failures=1), 2, "8")["Open MPI"], "-")

    def test_the_bare_exchange_is_shown_but_not_compared(self):
        rows = (
            rows_of("shm", "bare", 8, [1])
            + rows_of("shm", "mpich", 8, [8])
            + rows_of("shm", "ordinary", 8, [2])
        )
        self.assertEqual(
            self.cells(self.table(rows), 2, "8"),
            {
                "workers": "2",
                "bytes": "8",
                "bare exchange": "1.00",
                "MPICH": "8.00",
                "chorale": "2.00",
                "chorale ÷ fastest other": "0.25",
            },
        )


class Checked(unittest.TestCase):
    def add(self, text, code=0):
        """Return the number of failed rows, and the rows."""
        keys = {"round": 1, "system": "chorale", "network": "shm", "workers": 2}
        rows = peers.checked(text.splitlines(), code, keys, sizes=["8", "64"])
        shown = [(row["system"], row["bytes"], row["time_us"], row["reason"]) for row in rows]
        return peers.failed(rows), shown

    def test_wrong_elements_and_unchecked_ones(self):
        head = "system,bytes,time_us,wrong\n"
        self.assertEqual(
            self.add(head + "mpich,8,1,3\nmpich,64,1,\n"),
            (2, [("chorale", "8", "1", "wrong elements"), ("chorale", "64", "1", "not checked")]),
        )

    def test_sizes_that_were_not_printed_are_rows(self):
        failures, rows = self.add("system,bytes,time_us,wrong\nmpich,8,1,0\n", 137)
        self.assertEqual(
            (failures, rows),
            (1, [("chorale", "8", "1", ""), ("chorale", "64", "", "failed with exit code 137")]),
        )

    def test_silence_is_a_failure(self):
        failures, rows = self.add("", 0)
        self.assertEqual((failures, [row[3] for row in rows]), (2, ["it printed no row"] * 2))

    def test_exit_code_with_all_rows_is_a_failure(self):
        failures, rows = self.add("system,bytes,time_us,wrong\nmpich,8,1,0\nmpich,64,1,0\n", 1)
        self.assertEqual((failures, rows[-1][3]), (1, "failed with exit code 1"))


def training(system, images_per_s, **columns):
    case = {"round": 1, "image_size": 224, "batch": 64, "threads": 1, "workers": 1}
    outcome = {"images_per_s": images_per_s, "reason": "", "version": "V"}
    return {"system": system, **case, **outcome, **columns}


class Training(unittest.TestCase):
    def table(self, ours):
        gpu = {"gpu": "C", "bf16_tflops": 100}
        return table_of(
            "resnet50", [training("chorale", ours, **gpu), training("PyTorch", 800, **gpu)]
        )

    def test_prints_the_share_of_the_peak(self):
        text = self.table(1000)  # 2 (3 x 4.09 - 0.12) = 24.3 GFLOP per image
        self.assertIn("| 224 | 64 | chorale | 24.3 | 24.3 % |", text)
        self.assertIn("| 224 | 64 | PyTorch | 19.44 | 19.4 % |", text)

    def test_prints_the_share_of_the_copy_rate(self):
        gpu = {"gpu": "C", "bf16_tflops": 100, "copy_gb_per_s": 200}
        text = table_of("resnet50", [training("chorale", 640, bytes_moved_per_step=5e9, **gpu)])
        self.assertIn("| 224 | 64 | 50 | 25 % |", text)  # 10 steps/s of 5 GB

    def test_the_ratio_refers_to_autocast_where_that_is_fastest(self):
        rows = [
            training("chorale", 90, precision="f32"),
            training("PyTorch, NHWC", 30, precision="f32"),
            training("PyTorch, bf16 autocast", 60, precision="bf16"),
        ]
        text = table_of("resnet50", rows)
        self.assertIn("ResNet-50 in f32.", text)
        self.assertIn("| PyTorch, NHWC | PyTorch, bf16 autocast | chorale ÷ best PyTorch |", text)
        self.assertIn("| 90.0 | 30.0 | 60.0 | 1.50 |", text)

    def test_ratio_is_bold_when_pytorch_is_faster(self):
        self.assertIn("| 1.25 |", self.table(1000))
        self.assertIn("| **0.500** |", self.table(400))
