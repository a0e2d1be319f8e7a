"""Tests the reader of runs.csv, and the sweep's table on top of it.

Python's csv module is the oracle.
"""

import contextlib
import csv
import errno
import io
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import unittest
from unittest import mock

from chorale._common import lock
from chorale._common.errors import Failure
from chorale.results import runs, spreadsheet
from chorale.sweep.store import rows
from tests.running import ROOT, run_command


def row(key="k", **changes):
    fields = dict.fromkeys(runs.COLUMNS, "")
    fields.update(
        key=key,
        allreduce="ring",
        workers="2",
        mode="measured",
        batch="8",
        images_per_s="1234.5",
        efficiency="0.9125",
        step_ms="164.719",
        bytes_sent_per_step="153342192",
        segment="262144",
        status="ok",
        host="vm",
        launcher="local",
        baseline="1 worker, key=b",
        doubt="± 12 %",
        started="2026-01-02T03:04:05Z",
        table_version=str(runs.VERSION),
    )
    return {**fields, **changes}


GOOD = [
    row("a"),
    row("b", workers="1024", allreduce="gossip:graph=[ring:a=1,b=2]"),
    row("c", images_per_s="12"),
]


def text_of(table=GOOD, header=runs.COLUMNS, change=lambda name, text: text, **dialect):
    buffer = io.StringIO()
    writer = csv.writer(buffer, **{"lineterminator": "\n", **dialect})
    writer.writerow(header)
    writer.writerows([change(name, text) for name, text in entry.items()] for entry in table)
    return buffer.getvalue()


def numbers(mark, group):
    """Return a change that writes numbers with this decimal mark and this thousands separator."""

    def change(name, text):
        if name not in (*runs.REALS, *runs.WHOLE) or not text:
            return text
        whole, _, decimals = text.partition(".")
        return f"{int(whole):,}".replace(",", group) + (mark + decimals if decimals else "")

    return change


class Folder(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder, self.path = folder.name, os.path.join(folder.name, "runs.csv")

    def write(self, data):
        with open(self.path, "wb") as file:
            file.write(data if isinstance(data, bytes) else data.encode())

    def read(self, name="runs.csv"):
        with open(os.path.join(self.folder, name), "rb") as file:
            return file.read()

    def open(self):
        """Return the sweep's table, closed again, and what it printed."""
        with contextlib.redirect_stderr(io.StringIO()) as said, contextlib.closing(
            rows.Rows(self.folder)
        ) as table:
            return table, said.getvalue()


class Reader(Folder):
    def test_reads_every_way_of_saving(self):
        plain = text_of()
        head, _, body = plain.partition("\n")
        forms = {
            "BOM": plain.encode("utf-8-sig"),
            "UTF-16 with tabs": text_of(delimiter="\t", lineterminator="\r\n").encode("utf-16"),
            "UTF-16, big-endian": f"\ufeff{plain}".encode("utf-16-be"),
            "CR": text_of(lineterminator="\r"),
            "no final newline": plain[:-1],
            "all quoted": text_of(quoting=csv.QUOTE_ALL),
            "decimal commas": text_of(delimiter=";", change=numbers(",", "")),
            "German thousands": text_of(delimiter=";", change=numbers(",", ".")),
            "French thousands": text_of(delimiter=";", change=numbers(",", "\u202f")),
            "English thousands": text_of(change=numbers(".", ",")),
            "quoted decimal commas": text_of(change=numbers(",", "")),
            "per cent": plain.replace("0.9125", "91.25%"),
            "pandas": plain.replace("262144", "262144.0"),
            "R": text_of(change=lambda name, text: text or "NA"),
            "title": f"sep=,\nMy sweep, of Tuesday\n\n{plain}",
            "empty rows": f"{head}\n\n{',' * 59}\n{body}  \n",
            "capitals": text_of(header=[name.upper().replace("_", " ") for name in runs.COLUMNS]),
            "two tables joined": f"{head}\n{head}\n{body}",
            "trailing separators": plain.replace("\n", ",,\n"),
            "another order": text_of(
                [dict(reversed(entry.items())) for entry in GOOD], runs.COLUMNS[::-1]
            ),
        }
        for name, data in forms.items():
            with self.subTest(name):
                self.write(data)
                self.assertEqual(runs.load(self.path), GOOD)
                table, said = self.open()
                self.assertEqual((list(table.by_key.values()), self.read().decode()), (GOOD, plain))
                self.assertEqual(
                    self.read(re.search(r"runs-original-\d+.csv", said)[0]),
                    data if isinstance(data, bytes) else data.encode(),
                )
                self.assertEqual(self.open()[1], "")

    def test_names_the_cause(self):
        bare = "allreduce;workers;mode;batch;status;images_per_s\nring;2;measured;8;ok;1.234\n"
        cases = {
            "line 2: images_per_s is '1.234': it can mean 1.234 or 1234": bare,
            "line 3: images_per_s is '12,5': the other numbers have a decimal point": text_of(
                [row(), row(images_per_s="12,5")]
            ),
            "line 2: efficiency is 'inf'": text_of([row(efficiency="inf")]),
            "line 2: images_per_s is '1e999'": text_of([row(images_per_s="1e999")]),
            "line 2: images_per_s is ''": text_of([row(images_per_s="")]),
            "line 2: workers is '2.5'": text_of([row(workers="2.5")]),
            "line 2: mode is 'dreamt'": text_of([row(mode="dreamt")]),
            "line 5: 2 fields, but the header has 85": text_of() + "a,b\n",
            "the column workers is missing": text_of().replace("workers", "gpus", 1),
            "two columns are named mode": text_of().replace("device", "Mode", 1),
            "line 2: workers is '1.000': it can mean": bare.replace(";2;", ";1.000;"),
            "pass a runs.csv in UTF-8": text_of([row(doubt="")]).encode("utf-16-be"),
            "line 2: a quotation mark is not closed": text_of().replace('key=b"', "key=b", 1),
            "no header": "a,b\n1,2\n",
            "a workbook": b"PK\x03\x04\x14\0",
        }
        for cause, data in cases.items():
            self.write(data)
            with self.subTest(cause), self.assertRaisesRegex(
                Failure, f"^[^\n]*{re.escape(cause)}[^\n]*$"
            ):
                runs.load(self.path)

    def test_a_huge_file_gets_one_line(self):
        with open(self.path, "wb") as file:
            file.truncate(20 << 30)
        for path in (self.path, "/dev/zero"):
            with self.assertRaisesRegex(Failure, "larger than 64 MiB"):
                runs.load(path)
        self.assertRaisesRegex(Failure, "larger than 64 MiB", self.open)
        self.assertEqual(os.path.getsize(self.path), 20 << 30)

    def test_the_plots_report_a_bad_table_in_one_line(self):
        self.write(text_of([row(efficiency="inf")]))
        for result in "x.png", "x.html":
            out = os.path.join(self.folder, result)
            command = [sys.executable, "-Bm", "chorale.plot", self.path, "-o", out]
            done = run_command(command, code=None)
            self.assertEqual((done.returncode, done.stderr.count("\n")), (1, 1), done.stderr)

    def test_mutated_tables_are_read_or_refused(self):
        chance, outcomes = random.Random(25), set()
        seeds = [
            text_of().encode(),
            text_of(delimiter=";", change=numbers(",", ".")).encode(),
            text_of().encode("utf-16"),
        ]
        for release in ("e98d41f", "81d4c50"):
            with open(
                os.path.join(ROOT, "tests", "stored", release, "sweep", "runs.csv"), "rb"
            ) as file:
                seeds.append(b"".join(file.readlines()[:5]))
        pieces = [
            b'"',
            b",",
            b";",
            b"\n",
            b"\r",
            b"\0",
            b"\xff",
            b"e999",
            b"0",
            b"-",
            b"%",
            b"[",
            b"9" * 400,
            "٣".encode(),
        ]
        for _ in range(int(os.environ.get("CHORALE_MUTATIONS", 400))):
            data = bytearray(chance.choice(seeds))
            for _ in range(chance.randint(1, 4)):
                place = chance.randrange(len(data) + 1)
                data[place : place + chance.choice((0, 1, 1, 9, 300))] = chance.choice(
                    (b"", chance.choice(pieces))
                )
            try:
                table = runs.parse(bytes(data))
            except Failure as error:
                self.assertNotIn("\n", str(error))
                outcomes.add("refused")
                continue
            outcomes.add("flawed" if table.flaws else "read")
            self.assertEqual([runs.flaw(entry) for entry in table.rows], [""] * len(table.rows))
            runs.chosen(table.rows, {})
        self.assertEqual(outcomes, {"refused", "flawed", "read"})


class Table(Folder):
    def test_what_is_written_reads_back_and_is_no_formula(self):
        chance = random.Random(24)
        texts = [
            name
            for name in runs.COLUMNS
            if name not in (*runs.REALS, *runs.WHOLE, "mode", "status", "program", "table_version")
        ]
        pieces = [
            "=",
            "+",
            "-",
            "@",
            "'",
            '"',
            ",",
            ";",
            "\t",
            " ",
            "1",
            "a",
            "µ",
            "中",
            "\\",
            "=1+1",
        ]
        table = []
        for number in range(60):
            entry = row(
                **{
                    name: "".join(chance.choices(pieces, k=chance.randint(0, 5))).strip()
                    for name in texts
                }
            )
            entry.update(
                {
                    name: f"{chance.uniform(1, 2) * 10 ** chance.randint(-9, 9):.6g}"
                    for name in runs.REALS
                }
            )
            table.append(
                {
                    **entry,
                    "key": f"{entry['key']}{number:02}",
                    "allreduce": entry["allreduce"] or "x",
                    "loss": "-1.5",
                }
            )
        with contextlib.closing(rows.Rows(self.folder)) as written:
            for entry in table:
                written.put(entry)
        self.assertEqual(runs.load(self.path), table)
        self.assertEqual(self.open()[1], "")
        for entry in csv.DictReader(io.StringIO(self.read().decode(), newline="")):
            self.assertEqual(
                [name for name in texts if entry[name].startswith(tuple("=+-@\t\r"))], []
            )
            self.assertEqual(entry["loss"], "-1.5")

    def test_unreadable_rows_stay_in_a_copy(self):
        head, first, second, third, _ = text_of().split("\n")
        damaged = [
            first[:-30],
            first.replace("1234.5", "#DIV/0!"),
            second,
        ]
        for count, line in enumerate(damaged, 1):
            with self.subTest(line):
                data = "\n".join([head, line, second, third]).encode()
                self.write(data)
                table, said = self.open()
                self.assertEqual(list(table.by_key), ["b", "c"])
                self.assertRegex(
                    said, f"^[^\n]*1 line is set aside in runs-original-{count}.csv[^\n]*\n$"
                )
                self.assertEqual(self.read(f"runs-original-{count}.csv"), data)

    def test_a_row_that_a_crash_has_cut_off_is_set_aside(self):
        whole = text_of().encode()
        for end in whole.rindex(b"key=b"), whole.rindex("±".encode()) + 1:
            self.write(whole[:end])
            table, said = self.open()
            self.assertEqual(list(table.by_key), ["a", "b"])
            self.assertIn("1 line is set aside", said)

    def test_a_last_number_that_may_be_cut_off_is_dropped(self):
        for layout, column, text in (
            (7, "step_ms_faster", "169.549"),
            (8, "steps_by_bandwidth", "4:169"),
        ):
            header = runs.COLUMNS[: runs.COLUMNS.index(column) + 1]
            rows = [row(key, table_version=str(layout), **{column: text}) for key in "ab"]
            rows = [{name: each[name] for name in header} for each in rows]
            self.write(text_of(rows, header).rstrip()[:-2].encode())
            self.assertEqual([each[column] for each in runs.load(self.path)], [text, ""])

    def test_a_last_row_without_a_line_end_counts_only_if_it_names_its_program(self):
        given = {"mode": "simulated", "defaults": runs.RELEASE, "trained_by": "chorale.launch"}
        whole = text_of([row(key, **given) for key in "ab"]).rstrip()
        for lost, kept in (0, 2), (1, 1), (len("chorale.launch"), 1):
            table = runs.parse(whole[: len(whole) - lost].encode())
            self.assertEqual([each["trained_by"] for each in table.rows], ["chorale.launch"] * kept)
            self.assertEqual(len(table.flaws), 2 - kept)

    def test_the_users_columns_survive(self):
        table = [{**entry, "My note": "two\nlines, here", "twice": "=J2*2"} for entry in GOOD]
        self.write(text_of(table, [*runs.COLUMNS, "My note", "twice"]))
        with contextlib.closing(rows.Rows(self.folder)) as opened:
            opened.put(row("a", images_per_s="7"))
            opened.put(row("d"))
        wanted = [
            {**table[0], "images_per_s": "7"},
            *table[1:],
            {**row("d"), "My note": "", "twice": ""},
        ]
        self.assertEqual(
            list(csv.DictReader(io.StringIO(self.read().decode(), newline=""))), wanted
        )
        self.assertEqual(runs.load(self.path), wanted)

    def test_a_note_and_a_total_from_excels_plain_csv(self):
        noted = [{**entry, "note": "Jörg’s run"} for entry in GOOD]
        total = "Total" + "," * runs.COLUMNS.index("step_ms") + "494.2\n"
        self.write((text_of(noted, [*runs.COLUMNS, "note"]) + total).encode("cp1252"))
        read = runs.load(self.path)
        self.assertEqual([entry["key"] for entry in read], ["a", "b", "c"])
        self.assertEqual(read[0]["doubt"], "\N{REPLACEMENT CHARACTER} 12 %")
        with contextlib.redirect_stderr(io.StringIO()):
            rows.Rows(os.path.dirname(self.path)).close()
        with open(self.path, "rb") as file:
            self.assertEqual(file.read().count("Jörg’s run".encode("cp1252")), 3)

    def test_a_newer_table_is_refused_and_left_alone(self):
        data = text_of(
            [{**row(mode="quantum", table_version="99"), "qubits": "3"}], [*runs.COLUMNS, "qubits"]
        )
        self.write(data)
        self.assertRaisesRegex(Failure, r"newer chorale \(table version 99", runs.load, self.path)
        self.assertRaisesRegex(Failure, r"newer chorale \(table version 99", self.open)
        self.assertEqual(
            (self.read().decode(), sorted(os.listdir(self.folder))), (data, [".lock", "runs.csv"])
        )

    def test_the_lock_works_without_flock(self):
        path = os.path.join(self.folder, ".lock")
        sleeper = subprocess.Popen(
            [sys.executable, "-c", "print(flush=True); input()", "sweep"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        sleeper.stdout.readline()
        here = lock.socket.gethostname()

        def held(owner, runs_on=False):
            with open(path, "w", encoding="utf-8") as file:
                file.write(owner)
            with mock.patch("fcntl.flock", side_effect=OSError(errno.ENOLCK, "no")), mock.patch(
                "chorale._common.lock.job_runs", return_value=runs_on
            ):
                try:
                    return lock.Lock(self.folder, "sweep", "--name").close()
                except Failure as error:
                    return str(error)

        self.assertIn(f"process {sleeper.pid}", held(f"{sleeper.pid} {here}"))
        sleeper.communicate(b"\n")
        self.assertIsNone(held(f"{sleeper.pid} {here}"))
        self.assertIn("process 7 on node9, job 12", held("7 node9 12", runs_on=True))
        self.assertIsNone(held("7 node9 12"))
        self.assertIn(f"remove {path}", held("7 node9"))


class Chosen(Folder):
    def test_other_hosts_are_not_drawn(self):
        mine, other = row(), row("l", host="other", started="2027", allreduce="naive")
        older, simulated = row("m", started="2025"), row("n", mode="simulated", host="other")
        table = [mine, other, older, simulated]
        self.assertEqual(runs.chosen(table, {"host": "vm"}), [mine, simulated])
        self.assertEqual(runs.chosen(table, {"host": "vm", "keys": ["m"]}), [older, simulated])
        self.assertEqual(runs.chosen(table, {}), [mine, other, simulated])

    def test_links_and_scalings_are_apart(self):
        table = [
            row("a", link="1Gbit/s"),
            row("b", link="2Gbit/s"),
            row("c", link="2Gbit/s", scaling="strong"),
        ]
        self.assertEqual(runs.chosen(table, {}), table)

    def test_a_clusters_rows_count_from_any_node(self):
        nodes = [
            row("a", launcher="slurm", host="n1"),
            row("b", launcher="slurm", host="n2", workers="4"),
        ]
        self.assertEqual(
            runs.chosen([*nodes, row("c", workers="8")], {"host": "vm", "launcher": "slurm"}), nodes
        )

    def test_damaged_provenance_is_ignored(self):
        for text in ("[1]", "{", json.dumps("x")):
            with open(os.path.join(self.folder, "provenance.json"), "w", encoding="utf-8") as file:
                file.write(text)
            self.assertEqual(runs.provenance(self.path), {})

    def test_protects_text(self):
        self.assertEqual(
            [spreadsheet.protect(text) for text in ("=1+1", "'=1", "'a", "a=1")],
            ["'=1+1", "''=1", "'a", "a=1"],
        )
