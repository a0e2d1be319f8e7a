"""Checks the rules for tables of pairs and of times, on CASES random tables too."""

import csv
import io
import itertools
import json
import os
import pathlib
import random
import re
import shlex
import subprocess
import tempfile
import unicodedata
import unittest

from tests.running import PROGRAM, run_chorale

CASES = int(os.environ.get("CASES", "150"))
HEAD = (
    "platform p\nnode workers=1\nlink intra latency=2us bandwidth=5GB/s\n"
    "link inter latency=25us bandwidth=10Gbit/s\nreduce cost=0.25ns/B\n"
)
PAIR = re.compile(r"^link pair (\S+) (\S+)(?: latency=(\S+)us)?(?: bandwidth=(\S+)GB/s)?$", re.M)
PARIS_TOKYO = {("paris", "tokyo"): (105, 400)}


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def run_program(self, *words):
        return run_chorale(words, code=None, cwd=self.folder, timeout=60)

    def parse(self, table, options="", more="", encoding="utf-8"):
        (self.folder / "t.csv").write_bytes(table.encode(encoding))
        (self.folder / "p").write_text(f"{HEAD}table t.csv {options}\n{more}", encoding="utf-8")
        return self.run_program("parse", "network", "p")

    def pairs(self, done):
        """Return each printed pair's milliseconds of one way, and its Mbit/s."""
        self.assertEqual(done.returncode, 0, done.stderr)
        return {
            (a, b): (us and round(float(us) / 1e3, 7), gb and round(float(gb) * 8e3, 5))
            for a, b, us, gb in PAIR.findall(done.stdout)
        }

    def refusal(self, done):
        """Return the one line of an error."""
        self.assertIn(done.returncode, (1, 2), done.stdout)
        self.assertEqual((done.stdout, len(done.stderr.splitlines())), ("", 1), done.stderr)
        return done.stderr


class Headings(Case):
    def test_a_quantity_in_brackets_is_no_unit(self):
        done = self.parse("from,to,rtt_ms (10 s),mbps (10 Gbit/s link)\nparis,tokyo,210,400\n")
        self.assertEqual(self.pairs(done), PARIS_TOKYO)
        for heading in "rtt (0.1 ms)", "rate [x100 Mbit/s]":
            self.assertIn("no clear unit", self.refusal(self.parse(f"from,to,{heading}\na,b,4\n")))

    def test_the_last_of_two_units_does_not_win(self):
        for headings in (
            "RTT (ms) from US,mbps",
            "rtt_us_east_ms,mbps",
            "rtt_ms over 10 s,mbps on 10 Gbit/s link",
            "rtt (ms) (10 s),rate_mbps (Mbit/s)",
        ):
            done = self.parse(f"from,to,{headings}\nparis,tokyo,210,400\n")
            self.assertEqual(self.pairs(done), PARIS_TOKYO, headings)
        for headings in (
            "ping(s) ms,mbps",
            "rtt_ms (US),mbps",
            "today's ping,mbps",
            "ping to US,mbps",
            "rtt_ms,mbps (MB/s)",
            "rtt_ms,mbps\n,,us,",
        ):
            table = f"from,to,{headings}\nparis,tokyo,210,400\n"
            self.assertIn("no clear unit", self.refusal(self.parse(table)))
            done = self.parse(table, "delay-unit=ms rate-unit=Mbit/s")
            self.assertEqual(self.pairs(done), PARIS_TOKYO, headings)

    def test_an_unknown_column_of_numbers_may_be_the_missing_figure(self):
        for heading in "tempo", "mbps (1 % loss)", "link (G)":
            table = f"from,to,rtt_ms,{heading}\nparis,tokyo,210,400\n"
            done = self.parse(table)
            if "mbps" in heading:
                self.assertIn("add rate=4 or rate=none", self.refusal(done))
            else:
                self.assertEqual(self.pairs(done), {("paris", "tokyo"): (105, "")})
                self.assertIn("if it is the bandwidth, add rate=4", done.stdout)
            self.assertEqual(self.pairs(self.parse(table, "rate=4 rate-unit=Mbit/s")), PARIS_TOKYO)
            done = self.parse(table, "rate=none")
            self.assertEqual(self.pairs(done), {("paris", "tokyo"): (105, "")})
        for heading, options in (
            ("dauer", "delay-unit=ms"),
            ("max_ms", ""),
            ("duration_ms", "delays=one-way"),
        ):
            done = self.parse(f"from,to,mbps,{heading}\na,b,400,-\nb,a,400,8\n", options)
            self.assertIn("add delay=4 or delay=none", self.refusal(done))

    def test_the_numbers_of_the_rows_are_no_figure(self):
        for heading in "No.", "Nr", "Row #", "№":
            done = self.parse(f"{heading},from,to,rtt_ms\n1,a,b,8\n2,a,c,6\n", more=Titles.FAR)
            self.assertEqual(self.pairs(done), {("a", "b"): (4, ""), ("a", "c"): (3, "")})

    def test_the_corner_of_a_matrix_may_be_indented(self):
        done = self.parse("Rates (GB/s)\n   from\\to 0 1\n 0 700 2\n 1 3 700\n")
        self.assertEqual(self.pairs(done), {("0", "1"): ("", 16000), ("1", "0"): ("", 24000)})

    def test_no_option_overrules_a_column_of_units(self):
        table = "from,to,rtt,unit,mbps\nparis,tokyo,210,ms,400\n"
        self.assertEqual(self.pairs(self.parse(table, "delay-unit=ms")), PARIS_TOKYO)
        done = self.parse(f"{table}tokyo,paris,900,us,400\n", "delay-unit=ms")
        self.assertIn('"900" has another unit', self.refusal(done))
        done = self.parse("from,to,rtt_ms,jitter,unit,mbps\nparis,tokyo,210,9,us,400\n")
        self.assertEqual(self.pairs(done), PARIS_TOKYO)

    def test_ordinary_headings(self):
        for header, row in (
            (",from,to,rtt_ms,mbit_s", "0,paris,tokyo,210,400"),
            (
                "date,client,server,rtt_ms,bits_per_second,retransmits",
                "2026-01-05,paris,tokyo,210,4e8,3",
            ),
            ("from,to,rtt,bandwidth", "paris,tokyo,210 ms,400 Mbit/s"),
            ("from,to,RTT,Speed\n,,ms,MB/s", "paris,tokyo,210,50"),
            (
                " src | dst | rtt_ms | mbps\n-----+-----+--------+-----",
                " paris | tokyo | 210 | 400",
            ),
            ("from,to,Distance,RTT,Loss,Speed\n,,km,ms,%,MB/s", "paris,tokyo,9700,210,0,50"),
            ("from,to,rtt_ms,mbps\nus-east,us-west,N/A,", "paris,tokyo,210,400"),
            ("from,to,rtt_ms,gbit_s", "paris,tokyo,0.21s,50MB/s"),
            ("from,to,Two-way delay (ms),mbit_per_s", "paris,tokyo,210,400"),
            ("from,to,half_rtt_ms,gbit_per_s", "paris,tokyo,105,0.4"),
            ("from,to,RTT/2 (ms),mbps", "paris,tokyo,105,400"),
            ("from|to|rtt|mbps", "paris|tokyo|~210 ms|~ 400\n(1 row)"),
            ("| from | to | rtt_ms | mbps |\n|-|-|:-:|-|", "| paris | tokyo | 210 | 400 |"),
            ("from,to,End-to-end RTT (ms),mbps", "paris,tokyo,210,400"),
            ("FROM,TO,RTT_US,MBIT_S,,", "paris,tokyo,210000,400,,\nMeasured in May,,,,,"),
            (",from,to,rtt_us_avg,mbps,note", ",paris,tokyo,210000,400,\nSource: our pings"),
            ("from,to,rtt_max_ms,round_ms,mbps", "paris,tokyo,300,210,400"),
            ("from,to,RTT (ms) of 10 samples,rtt_samples,mbps", "paris,tokyo,210,10,400"),
            ("from,to,srtt_ms,mbps", "paris,tokyo,210,400"),
            ("from,to,one_way_ping_ms,Mbits/sec", "paris,tokyo,105,400"),
            ("src_region,dst_region,rtt-ms,Throughput [Mbps]", "paris,tokyo,210,400"),
            ("srcHost,dstHost,avgRttMs,rate.MB.s", "paris,tokyo,210,50"),
            ("Site A,Site B,Ping (µs),bytes_per_second", "paris,tokyo,210000,5e7"),
            (
                "from,to,rtt_min_ms,rtt_avg_ms,rtt_p99_ms,jitter_ms,mbps",
                "paris,tokyo,9,210,300,4,400",
            ),
            ("round,from,to,duration_s,rtt.ms,loss_rate,mbps", "1,paris,tokyo,10,210,0.1,400"),
            (
                "| from | to | RTT | rate |\n|--|--|--:|--:|",
                "| paris | tokyo | 210ms | 0.4Gbit/s |",
            ),
        ):
            self.assertEqual(self.pairs(self.parse(f"{header}\n{row}\n")), PARIS_TOKYO, header)

    def test_a_date_does_not_halve_a_round_trip(self):
        for heading, milliseconds in ("RTT (ms) 05/2026", 105), ("RTT / 2 (ms)", 210):
            done = self.parse(f"from,to,{heading}\na,b,210\n")
            self.assertEqual(self.pairs(done), {("a", "b"): (milliseconds, "")}, heading)

    def test_options_name_columns_in_any_language(self):
        table = "von;nach;Laufzeit;Tempo\nparis;tokyo;210;400\n"
        self.assertIn("from=", self.parse(table).stderr)
        options = (
            "from=von to=2 delay=laufzeit delay-unit=ms delays=round-trip rate=4 rate-unit=Mbit/s"
        )
        self.assertEqual(self.pairs(self.parse(table, options)), PARIS_TOKYO)

    def test_the_border_of_a_table_is_no_column(self):
        table = "| von | nach | rtt_ms | mbps |\n|-|-|-|-|\n| paris | tokyo | 210 | 400 |\n"
        self.assertEqual(self.pairs(self.parse(table, "from=1 to=2")), PARIS_TOKYO)

    def test_a_comma_in_a_heading_is_no_separator(self):
        table = "von;nach;Ping, ms;Tempo, Mbit/s\nparis;tokyo;210,0;400,0\n"
        self.assertEqual(self.pairs(self.parse(table, "from=1 to=2")), PARIS_TOKYO)

    def test_names_beside_figures_are_no_header(self):
        table = "node1 node2 rtt 0.1/0.2 ms\nnode2 node1 rtt 0.1/0.3 ms\n"
        self.assertIn("below a header such as", self.parse(table).stderr)

    def test_columns_that_are_clearly_something_else_need_no_option(self):
        header = "day,ip,from,to,rtt_ms,p99_rtt_ms,retransmits,sent,min,distance_km,note"
        done = self.parse(f"{header}\n2026-01-05,10.0.0.1,a,b,8,9,3,5,7,400,new\n")
        self.assertEqual(self.pairs(done), {("a", "b"): (4, "")})

    def test_parse_says_how_each_column_was_read(self):
        lines = self.parse("ip,from,to,rtt_ms,mbps\n10.0.0.4,a,b,8,400\n").stdout.splitlines()
        self.assertRegex(lines[0], '^# .*column 1, "ip", is ignored')
        self.assertRegex(
            lines[3], "^# .*column 4, .* the round trip, which is halved; 1 means 1 ms"
        )
        (self.folder / "again").write_text("\n".join(lines))
        again = self.run_program("parse", "network", "again").stdout.splitlines()
        self.assertEqual(again, lines[5:])


class Rows(Case):
    def test_an_address_does_not_change_the_numbers(self):
        done = self.parse("from,to,rtt_ms,mbit_s\n192.168.100.101,192.168.100.102,12.345,940\n")
        self.assertEqual(list(self.pairs(done).values()), [(6.1725, 940)])

    def test_spellings_of_a_name_are_one_site(self):
        decomposed = unicodedata.normalize("NFD", "SÃO_PAULO")
        table = f"from,to,rtt_ms\nSão Paulo,New York,2\nnew_york,{decomposed},4\n"
        expected = {("São-Paulo", "New-York"): (1, ""), ("New-York", "São-Paulo"): (2, "")}
        self.assertEqual(self.pairs(self.parse(table)), expected)

    def test_a_separator_beside_a_digit_tells_two_sites_apart(self):
        done = self.parse(
            "from,to,rtt_ms\nus-east-1,us-east1,12\nUS_East 1,eastus,4\neastus,us-east1,6\n"
        )
        self.assertEqual(len(re.findall("^site ", done.stdout, re.M)), 3)
        self.assertEqual(self.pairs(done)["us-east-1", "us-east1"], (6, ""))

    def test_similar_names_are_two_sites_only_with_evidence(self):
        table = "from,to,rtt_ms\nnode-1,hub,2\nnode1,hub,4\n"
        far = "link far latency=20ms\n"
        self.assertIn("node-1 and node1 may be one site", self.refusal(self.parse(table, more=far)))
        sites = "".join(f"site {name} nodes=1\n" for name in ("node-1", "node1", "hub"))
        (self.folder / "p").write_text(f"{HEAD}{sites}table t.csv\n{far}")
        done = self.run_program("parse", "network", "p")
        self.assertEqual(self.pairs(done), {("node-1", "hub"): (1, ""), ("node1", "hub"): (2, "")})

    def test_a_number_with_two_meanings_follows_its_separator_and_its_column(self):
        for separator, cell, beside, rate in (
            (";", "1,500", "2,250", 1.5),
            (";", "1,500", "10", 1.5),
            (";", "1,500", "900", None),
            (";", "1.500", "900", None),
            (",", "1,500", "900", 1500),
            (",", "1,500", "2,250", None),
            (",", "1,500", "10", None),
            (",", "1.500", "2.250", 1.5),
            (",", "1.500", "900", None),
            (",", "1.503", "900", 1.503),
            ("\t", "1.503", "900", None),
            ("\t", "1.500", "10", 1.5),
            ("\t", "1.500", "0.5", 1.5),
            ("|", "1,500", "900", None),
        ):
            with self.subTest((separator, cell, beside)):
                table = 'from,to,rtt_ms,mbit_s\na,b,210,"{}"\nb,a,210,"{}"\n'
                table = table.replace(",", separator).format(cell, beside)
                done = self.parse(table)
                if rate:
                    self.assertEqual(self.pairs(done)["a", "b"], (105, rate))
                    continue
                self.assertIn("add decimal=point or decimal=comma", self.refusal(done))
                for mark, name in (".", "point"), (",", "comma"):
                    rate = float(cell.replace(cell[1], "." if cell[1] == mark else ""))
                    done = self.parse(table, f"decimal={name}")
                    self.assertEqual(self.pairs(done)["a", "b"], (105, rate))

    def test_rows_of_totals_are_skipped(self):
        table = "from,to,rtt_ms,mbit_s\nmax,b,8,400\n{}b,max,6,900\n{}"
        expected = {("max", "b"): (4, 400), ("b", "max"): (3, 900)}
        known = (
            "Total,,14,1300",
            "Total,-,14,1300",
            "TOTAL:,all,14,1300",
            ",Average,7,650",
            "Max,,8,900",
            "Total,14,1300",
            "max Total,,8,400",
            "b,Total,6,900",
        )
        for row in (*known, "合計,,14,1300", "Razem,-,14,1300", ",,14,1300"):
            done = self.parse(table.format("", f"{row}\n"))
            self.assertEqual(self.pairs(done), expected, row)
            self.assertIn("skipped 1 row with a total", done.stdout, row)
        for row in known:
            self.assertEqual(self.pairs(self.parse(table.format(f"{row}\n", ""))), expected, row)
        aligned = "from  to   rtt_ms  mbit_s\nmax   b    8       400\nb     max  6       900\n"
        self.assertEqual(self.pairs(self.parse(f"{aligned}Total      14      1300\n")), expected)

    def test_no_number_moves_to_another_column(self):
        for table in (
            "from,to,rtt_ms,mbps\na,b,210,1,500\n",
            "from,to,rtt_ms,mbps,\na,b,210,1,500\n",
            "from,to,rtt_ms,mbps\na,b,8,400\nb;a;9;400\n",
            "from\t\tto\t\trtt_ms\tmbps\na\t\tb\t210\t\t400\n",
        ):
            self.assertRegex(self.refusal(self.parse(table)), r"t.csv:[23]: .*quote a cell")

    def test_no_row_is_taken_for_a_title(self):
        done = self.parse("a,b,8\nfrom,to,rtt_ms\nb,a,9\n")
        self.assertIn("t.csv:1: this row stands above the header", self.refusal(done))

    def test_a_line_may_still_spell_a_site_without_its_separator(self):
        done = self.parse("from,to,rtt_ms\ndc-1,dc-2,2\n", more="link pair dc2 dc1 latency=3ms\n")
        self.assertEqual(self.pairs(done)["dc-2", "dc-1"], (3, ""))

    def test_dropped_rows_are_counted_in_every_command(self):
        header = "from,to,rtt_ms,mbit_s\n"
        self.parse(f"{header}a,b,8,400\na,A,1,9\nb,a,N/A,-\n{header}b,b,1,9\n")
        warnings = self.run_program("sim", "allreduce", "--platform=p", "-n2").stderr
        for words in "2 rows from a place to itself", "1 row without values":
            self.assertIn(words, warnings)

    def test_a_repeated_header_is_no_row_of_units(self):
        done = self.parse("from,to,rtt_ms\n" * 2 + "0,1,8\n")
        self.assertEqual(self.pairs(done), {("0", "1"): (4, "")})

    def test_a_list_without_its_header_is_no_matrix(self):
        for table in "a,b,20,400\nb,a,22,300\n", "0,1,20,400\n1,0,22,300\n", "a,b,2 ms\nb,a,3 ms\n":
            self.assertIn("no table was found", self.parse(table, "rate-unit=Mbit/s").stderr)

    def test_two_tables_supply_each_other(self):
        (self.folder / "rates.csv").write_text("from,to,mbit_s\ntokyo,paris,400\n")
        done = self.parse("from,to,rtt_ms\nparis,tokyo,210\n", more="table rates.csv\n")
        self.assertEqual(set(self.pairs(done).values()), {(105, 400)})
        done = self.parse("from,to,rtt_ms\nparis,tokyo,210\n", more="table t.csv\n")
        self.assertIn("already has a delay", done.stderr)

    def test_a_matrix_has_its_senders_in_the_rows_unless_its_corner_differs(self):
        rows = ",a,b,c\na,1,20,40\nb,22,1,\nc,,60,N/A\n"
        pairs = {
            ("a", "b"): (10, ""),
            ("b", "a"): (11, ""),
            ("a", "c"): (20, ""),
            ("c", "b"): (30, ""),
        }
        self.assertEqual(self.pairs(self.parse(f"Pings, in May\nRTT (ms){rows}")), pairs)
        turned = {(b, a): figures for (a, b), figures in pairs.items()}
        self.assertEqual(
            self.pairs(self.parse(f"to/from{rows}", "delay-unit=ms delays=round-trip")), turned
        )

    def test_a_matrix_may_name_its_hosts_like_the_ends_of_a_list(self):
        done = self.parse("rtt_ms,host1,host2\nhost1,x,8\nhost2,6,x\n")
        self.assertEqual(
            self.pairs(done), {("host1", "host2"): (4, ""), ("host2", "host1"): (3, "")}
        )
        done = self.parse("host1,host2,rtt_ms\nhost2,host1,6\n")
        self.assertEqual(self.pairs(done), {("host2", "host1"): (3, "")})

    def test_a_missing_delay_is_that_of_link_far_or_else_of_the_way_back(self):
        table = "from,to,rtt_ms,mbps\na,b,8,400\nb,a,,300\n"
        self.assertEqual(self.pairs(self.parse(table))["b", "a"], (4, 300))
        done = self.parse(table, more="link far latency=20ms\n")
        self.assertEqual(self.pairs(done)["b", "a"], ("", 300))

    def test_the_margins_of_a_matrix_are_no_sites(self):
        done = self.parse("rtt_ms,a,b,Average\na,,8,8\nb,6,,6\nGrand Total,6,8,14\n")
        self.assertEqual(self.pairs(done), {("a", "b"): (4, ""), ("b", "a"): (3, "")})
        warnings = self.run_program("sim", "allreduce", "--platform=p", "-n2").stderr
        self.assertIn("skipped 5 cells with a total or a mean", warnings)
        self.assertNotIn("to itself", warnings)
        done = self.parse("rtt_ms,a,b,Mittel\na,,8,8\nb,6,,6\nAvg.,6,8,7\n")
        self.assertEqual(self.pairs(done), {("a", "b"): (4, ""), ("b", "a"): (3, "")})

    def test_upload_and_download_are_the_two_directions(self):
        table = "client,server,ping_ms,Download (MB/s),Upload (Mbit/s)\na,b,8,50,40\n"
        self.assertEqual(self.pairs(self.parse(table)), {("a", "b"): (4, 40), ("b", "a"): (4, 400)})
        self.assertEqual(self.pairs(self.parse(table, "rate=5")), {("a", "b"): (4, 40)})


class Titles(Case):
    MATRIX = ",a,b\na,,50\nb,,\n"
    FAR = "link far latency=20ms\n"

    def test_a_title_counts_as_the_heading_of_a_matrix(self):
        done = self.parse("Round-trip times in ms\n,Paris,Tokyo\nParis,-,210\nTokyo,210,-\n")
        self.assertEqual(
            self.pairs(done), {("Paris", "Tokyo"): (105, ""), ("Tokyo", "Paris"): (105, "")}
        )
        for title, expected in (
            ("Throughput (MB/s)", ("", 400)),
            ("iperf3 in Gbit/s,,\n,,", ("", 50000)),
            ("Bandwidth, Mbps", ("", 50)),
            ("One-way latencies [µs]\n=====", (0.05, "")),
            ("# Pings in ms between our sites", (25, "")),
            ("RTT in us", (0.025, "")),
            ("RTT (ms) on 10 Gbit/s links", (25, "")),
            ("RTT (ms) over Gigabit Ethernet", (25, "")),
            ("Ping (ms), 12/2025, second run", (25, "")),
            ("RTT/2 in ms", (50, "")),
        ):
            done = self.parse(f"{title}\n{self.MATRIX}", more=self.FAR)
            self.assertEqual(self.pairs(done), {("a", "b"): expected}, title)

    def test_a_title_that_leaves_a_doubt_is_an_error(self):
        for title in (
            "Monday's pings",
            "Pings every 5 s",
            "RTT on 10 Gbit/s links",
            "Pings on Gbps links",
            "RTT in us regions",
            "RTT in US",
            "MS Azure RTT",
            "RTT (second run)",
            "Latency (ms)",
            "Latency (ms), round 2",
            "RTT (ms), first half of May",
            "RTT (ms) and bandwidth (Mbit/s)",
            "RTT jitter (ms)",
            "Bandwidth (GBPS)",
        ):
            done = self.parse(f"{title}\n{self.MATRIX}", more=self.FAR)
            self.assertRegex(self.refusal(done), "delay-unit=|rate-unit=|delays=", title)

    def test_the_corner_and_the_options_overrule_the_title(self):
        for corner, options, expected in (
            ("mbit_s", "", ("", 50)),
            ("one_way_us", "", (0.05, "")),
            ("us", "", (0.025, "")),
            ("", "delays=one-way", (50, "")),
            ("", "rate-unit=MB/s", ("", 400)),
        ):
            done = self.parse(f"RTT (ms)\n{corner}{self.MATRIX}", options, self.FAR)
            self.assertEqual(self.pairs(done), {("a", "b"): expected}, (corner, options))

    def test_the_title_of_a_list_decides_nothing(self):
        self.assertIn("no clear unit", self.parse("RTT (ms)\nfrom,to,rtt\na,b,8\n").stderr)


class TableAsPlatform(Case):
    SITES = "from,to,rtt_ms,mbit_s\nparis,tokyo,210,400\nparis,ohio,90,900\ntokyo,ohio,130,700\n"

    def read(self, table, name="t.csv"):
        """Return the result of `parse network`, and its only line about assumptions."""
        (self.folder / name).write_text(table, encoding="utf-8")
        done = self.run_program("parse", "network", name)
        self.assertEqual(done.returncode, 0, done.stderr)
        (note,) = [line for line in done.stdout.splitlines() if "# " in line and "assume" in line]
        return done, note

    def predicted_us(self, platform):
        command = "sim allreduce --method=ring,all-pairs -n6 --bytes=8M"
        done = self.run_program(*command.split(), f"--platform={platform}")
        times = [row.split()[3] for row in done.stdout.splitlines() if not row.startswith("#")]
        self.assertEqual(len(times), 2, done.stderr)
        return times

    def test_the_nodes_get_the_highest_bandwidth(self):
        done, note = self.read(self.SITES)
        self.assertEqual(self.pairs(done)["paris", "tokyo"], (105, 400))
        self.assertIn(
            "platform t\nnode workers=1\nlink intra latency=2us bandwidth=5GB/s\n"
            "link inter latency=25us bandwidth=0.1125GB/s\nassumed intra\nreduce cost=0.25ns/B\n",
            done.stdout,
        )
        self.assertRegex(note, "one node per site, one worker per node, interfaces of 900 Mbit/s")
        self.assertNotIn("without a latency", note)

    def test_each_missing_value_is_assumed_and_stated(self):
        for table, line, words in (
            ("from,to,rtt_ms\na,b,8\n", "bandwidth=1.25GB/s", "10000 Mbit/s .*no bandwidth"),
            ("from,to,mbps\na,b,8\n", "link far latency=25us", "0.025 ms .*no latency"),
            (
                "from,to,rtt_ms,mbps\na,b,8,400\na,c,20,80\n",
                "link far latency=10000us",
                "10 ms between sites without.* b and c.* lowest bandwidth of 80 Mbit/s",
            ),
            (
                "from,to,rtt_ms,mbps\n0,1,8,400\n",
                "link inter latency=4000us",
                "4 ms between nodes without",
            ),
        ):
            done, note = self.read(table)
            self.assertIn(line, done.stdout)
            self.assertRegex(note, words)

    def test_a_title_may_look_like_a_line_of_a_platform(self):
        for title in "Table 1: RTT (ms)", "Node to node RTT (ms)", "Platform rtt_ms", "# RTT (ms)":
            done, _ = self.read(f"{title}\nrtt_ms,a,b\na,,8\nb,,\n")
            self.assertEqual(self.pairs(done), {("a", "b"): (4, "")}, title)

    def test_the_printed_platform_predicts_the_same_times(self):
        partial = "from,to,rtt_ms,mbps\na,b,8,400\na,c,20,80\n"
        for table in self.SITES, partial:
            done, _ = self.read(table, "São Paulo #2.csv")
            self.assertIn("platform São-Paulo--2\n", done.stdout)
            (self.folder / "p").write_text(done.stdout, encoding="utf-8")
            self.assertEqual(self.predicted_us("São Paulo #2.csv"), self.predicted_us("p"))

    def test_each_command_states_the_assumptions_once(self):
        self.read(self.SITES)
        for command in (
            "sim allreduce --method=ring -n3 --bytes=1M",
            "sim train --method=ring -n3 --profile=p100-fp32",
            "plan -n3 --profile=p100-fp32",
            "invent -n3 --bytes=1M --out=schedule",
            "sweep --modes=simulated --method=ring -n3 --dry-run --out=sweep",
            "study --method=synchronous -n3 --budget=5s --dry-run --out=study -- --model=lenet",
        ):
            done = self.run_program(*command.replace("-n3", "-n3 --platform=t.csv").split())
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(done.stderr.count("interfaces of 900 Mbit/s"), 1, command)

    def test_a_file_of_tables_gets_the_same_nodes(self):
        (self.folder / "delays.csv").write_text("from,to,rtt_ms\nparis,tokyo,210\n")
        (self.folder / "rates.csv").write_text("from,to,mbps\nparis,tokyo,400\n")
        done, note = self.read("table delays.csv\ntable rates.csv\n", "both.txt")
        self.assertEqual(self.pairs(done), PARIS_TOKYO)
        self.assertIn("interfaces of 400 Mbit/s", note)

    def test_a_file_that_is_neither_gets_both_formats(self):
        (self.folder / "t.csv").write_text("to,rtt_ms\nb,8\n")
        done = self.run_program("parse", "network", "t.csv")
        self.assertRegex(done.stderr, "a platform has lines of .* header such as from,to")

    def test_a_faulty_platform_is_not_taken_for_a_table(self):
        (self.folder / "p").write_text(f"{HEAD}from,to,rtt_ms\na,b,8\n")
        self.assertIn("p:6: unknown word", self.run_program("parse", "network", "p").stderr)


class BareTable(Case):
    def message(self, table, code=2):
        (self.folder / "t.csv").write_text(table)
        done = self.run_program("parse", "network", "t.csv")
        self.assertEqual(done.returncode, code, done.stderr)
        if code:
            self.assertEqual(done.stderr.count("\n"), 1, done.stderr)
        return done.stdout + done.stderr


class MistypedNames(BareTable):
    MATRIX = "RTT (ms),Paris,Tokyo,Ohio\nParis,0,210,90\nTokyo,210,0,130\nOhio,90,130,0\n"

    def test_a_mistyped_name_becomes_no_site(self):
        for separator, title in itertools.product([",", ";", "\t", " | ", "   "], ["", "Pings\n"]):
            table = title + self.MATRIX.replace(",", separator)
            first = self.message(table.replace("\nParis", "\nPariss"))
            self.assertIn("the first row must be named like a column", first)
            later = self.message(table.replace("\nTokyo", "\nTokio"))
            self.assertIn('"Tokyo" has a column but no row', later)

    def test_a_complete_triangle_may_omit_what_is_empty(self):
        upper = "rtt_ms,a,b,c\na,,2,4\nb,,,6\n"
        expected = {("a", "b"): (1, ""), ("a", "c"): (2, ""), ("b", "c"): (3, "")}
        for table in upper, f"{upper}c,,,\n":
            self.assertEqual(self.pairs(self.parse(table)), expected)
        lower = self.pairs(self.parse("rtt_ms,a,b\nb,2,\nc,4,6\n"))
        self.assertEqual({tuple(sorted(pair)): link for pair, link in lower.items()}, expected)
        self.assertIn('"b" has a column but no row', self.message(upper.replace("\nb", "\nbb")))
        self.assertIn('"bb" a row but no column', self.message("rtt_ms,a,b\na,1,8\nbb,8,1\n"))

    def test_bold_cells_of_markdown_are_plain_cells(self):
        table = "| RTT ms | **a** | **b** |\n|---|---|---|\n| **a** | - | **8** |\n| b | 6 | - |\n"
        self.assertEqual(self.pairs(self.parse(table)), {("a", "b"): (4, ""), ("b", "a"): (3, "")})

    def test_a_matrix_may_lack_its_last_row_or_column(self):
        for table, lacks in (
            (self.MATRIX.rpartition("Ohio,")[0], "row"),
            (re.sub(r",\w+\n", "\n", self.MATRIX), "column"),
        ):
            done = self.parse(table)
            pairs = {tuple(sorted(ends)): ms for ends, (ms, _) in self.pairs(done).items()}
            self.assertEqual(
                pairs, {("Paris", "Tokyo"): 105, ("Ohio", "Paris"): 45, ("Ohio", "Tokyo"): 65}
            )
            self.assertIn(f'"Ohio" has no {lacks}', done.stdout)

    def test_an_incomplete_triangle_may_list_its_sites(self):
        triangle = "rtt_ms,a,b,c\na,,2,4\n"
        expected = {("a", "b"): (1, ""), ("a", "c"): (2, "")}
        (self.folder / "t.csv").write_text(triangle)
        sites = "".join(f"site {name} nodes=1\n" for name in "abc")
        (self.folder / "p").write_text(f"{HEAD}link far latency=1ms\n{sites}table t.csv\n")
        self.assertEqual(self.pairs(self.run_program("parse", "network", "p")), expected)


class Limits(BareTable):
    def rows(self, pairs):
        return "from,to,rtt_ms,mbit_s\n" + "".join(f"s{a},s{b},10,900\n" for a, b in pairs)

    def matrix(self, sites):
        names = [f"s{site}" for site in range(sites)]
        return f"rtt_ms,{','.join(names)}\n" + "".join(f"{name}{',10' * sites}\n" for name in names)

    def test_the_reading_ends_at_the_first_limit(self):
        """The fault in the last cell is never reached."""
        for table, wanted in (
            (self.rows(itertools.combinations(range(300), 2)), "257: more than 256 sites"),
            (self.rows(itertools.combinations(range(100), 2)), "2050: more than 2048 pairs"),
            (self.matrix(300), "1: more than 256 sites"),
            (self.matrix(100), "25: more than 2048 pairs"),  # 99 + 98 + ... + 77 = 2024
        ):
            message = self.message(table.rstrip() + "oops\n")
            self.assertRegex(message, rf"t.csv:{wanted}: [a-z ]+\n")

    def test_a_table_at_the_limit_may_give_both_directions(self):
        pairs = list(itertools.combinations(range(65), 2))[:2048]
        self.message(self.rows(pairs + [(b, a) for a, b in pairs]), code=0)


class Aligned(Case):
    def test_ordinary_layouts(self):
        for table in (
            "from to rtt_ms mbps\nparis tokyo 210 400\n",
            "from   to     rtt_ms mbps\nparis  tokyo  210 400\n",
            "Pings from us to them\nfrom to RTT (ms) rate\n==== ==\nparis tokyo 210 400Mbit/s\n",
            "Site A  Site B  avg RTT  rate in Mbit/s\nparis   tokyo   210 ms   400\n",
            "    from     to  rtt_ms  mbps\n0  paris  tokyo     210   400\n",
            "# from to rtt_ms mbps\nparis tokyo 2.1e+02 4e+02\n",
        ):
            self.assertEqual(self.pairs(self.parse(table)), PARIS_TOKYO, table)

    def test_a_matrix_may_have_an_empty_corner(self):
        table = "          New York  Rome\nNew York  -         90\nRome      92        -\n"
        expected = {("New-York", "Rome"): (45, ""), ("Rome", "New-York"): (46, "")}
        self.assertEqual(self.pairs(self.parse(table, "delay-unit=ms delays=round-trip")), expected)

    def test_a_row_of_units_needs_all_its_cells(self):
        table = "from   to     rtt   rate\n-      -      [s]   MB/s\nparis  tokyo  0.21  50\n"
        self.assertEqual(self.pairs(self.parse(table)), PARIS_TOKYO)
        self.refusal(self.parse(table.replace("-", " ")))

    def test_an_empty_cell_does_not_shift_the_later_ones(self):
        done = self.parse("from  to  rtt_ms  mbps\na     b   8       400\nb     a           300\n")
        self.assertIn("t.csv:3: the row has 3 cells", done.stderr)

    def test_times_are_read_unless_a_title_may_name_another_collective(self):
        table = "size   time (ms)  nodes  gpus\n4 KiB  0.25       3      6\n"
        (self.folder / "t").write_text(table)
        done = self.run_program("calibrate", "--from=t", "--rows")
        self.assertEqual((done.stdout.splitlines()[1:], done.stderr), (["nccl,3,6,4096,250,"], ""))
        (self.folder / "t").write_text(f"Broadcast\n{table}")
        self.assertNotEqual(self.run_program("calibrate", "--from=t", "--rows").returncode, 0)


class Refusals(Case):
    def test_a_faulty_row_is_named_with_its_line(self):
        for row, words in (
            ("b,a,<1,400", 'the delay "<1" is not one number'),
            ("b,a,8,fast", 'the bandwidth "fast" is not one number'),
            ("b,a,8,4 GBPS", 'the bandwidth "4 GBPS" is not one number with a clear unit'),
            ("b,a,-8,400", 'the delay "-8" is out of bounds'),
            ("b,,8,400", "the sender or the receiver is empty"),
            ("a,b,9,400", "this pair appears twice"),
        ):
            done = self.parse(f"from,to,rtt_ms,mbps\na,b,8,400\n\n{row}\n")
            self.assertIn(f"t.csv:4: {words}", self.refusal(done))

    def test_a_second_table_in_a_file_is_neither_dropped_nor_merged(self):
        delays = "rtt_ms,a,b\na,0,8\nb,,0\n", "from,to,rtt_ms\na,b,8\nb,a,8\n"
        rates = "mbit_s,a,b\na,0,\nb,400,0\n", "from,to,mbit_s\nb,a,400\n"
        for first in delays:
            for second in rates:
                done = self.parse(f"{first}Rates\n{second}")
                self.assertIn("t.csv:5: a second table begins", done.stderr)

    def test_two_libraries_do_not_share_a_fit(self):
        rows = "backend,nodes,workers,bytes,time_us\nnccl,3,6,64,90\ngloo,3,6,64,800\n"
        (self.folder / "t").write_text(rows)
        option = self.run_program("calibrate", "--from=t", "--rows").stderr.split()[-1]
        done = self.run_program("calibrate", "--from=t", "--rows", option)
        self.assertEqual(done.stdout.splitlines()[1:], ["nccl,3,6,64,800,"])

    def test_a_cell_with_two_things_must_be_split(self):
        self.assertIn("not one number", self.parse("rtt_ms,a,b\na,-,76/800\nb,76/800,-\n").stderr)
        self.assertIn("from=1 to=2", self.parse("route,rtt_ms,notes\na > b,8,new\n").stderr)

    def test_all_missing_lines_are_named(self):
        (self.folder / "t.csv").write_text("from,to,rtt_ms,mbps\nparis,tokyo,210,400\n")
        (self.folder / "p").write_text("platform p\ntable t.csv\n")
        lines = re.findall('"(.*?)"', self.run_program("parse", "network", "p").stderr)
        (self.folder / "p").write_text("\n".join(["platform p", *lines, "table t.csv\n"]))
        self.assertEqual(self.pairs(self.run_program("parse", "network", "p")), PARIS_TOKYO)


class Times(Case):
    ROW = "nccl,3,6,4096,250,"

    def calibrate(self, table, *options):
        (self.folder / "t").write_text(table, encoding="utf-8")
        return self.run_program("calibrate", "--from=t", "--rows", *options)

    def rows(self, table, *options):
        done = self.calibrate(table, *options)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()[1:]

    def test_unknown_headings_are_listed_and_can_be_named(self):
        for table, entries in (
            ("nodes,gpus,msg_KiB,p50_ms,busbw_GB_s\n3,6,4,0.25,9\n", "size_kib=3,time_ms=p50_ms"),
            ("nodes,gpus,bytes,seconds,gbit_per_s\n3,6,4096,2.5e-4,9\n", "time_s=4"),
            ("Größe [KiB];t (µs);nodes;gpus\n4;250,0;3;6\n", "size_kib=1,time_us=2"),
            (
                "| buffer | took | nodes | gpus |\n|-|-|\n| 4K | 0.25 ms | 3 | 6 |\n",
                "size=1,time=2",
            ),
            ("msg,took,nodes,gpus\nKiB,ms,,\n4,0.25,3,6\n", "size_kib=1,time_ms=2"),
            ("Monday\nnodes gpus bytes time_us\n3 6 4096 250\n", "bytes=3"),
            ("Monday\nSize (B)  Time (us)  nodes  gpus\n4096  250  3  6\n", "time_us=2"),
        ):
            with self.subTest(table):
                self.assertRegex(self.refusal(self.calibrate(table)), "--headings=.* columns are 1")
                self.assertEqual(self.rows(table, f"--headings={entries}"), [self.ROW])

    def test_rows_of_totals_are_skipped_but_not_a_column_of_sums(self):
        for total in "Total,,4096,250", "Average,6,4096,250", ",,Total,250", "Max,250":
            table = f"nodes,gpus,bytes,time_us\n3,6,4096,250\n{total}\n"
            self.assertEqual(self.rows(table), [self.ROW], total)
        table = "redop,nodes,gpus,bytes,time_us\n" + "sum,3,6,4096,250\n" * 2
        self.assertEqual(self.rows(table), [self.ROW] * 2)

    def test_a_point_that_may_mark_thousands_is_an_error(self):
        table = "nodes\tgpus\tbytes\ttime_us\n3\t6\t4096\t900\n3\t6\t8192\t1.400\n"
        self.assertIn("--decimal=", self.refusal(self.calibrate(table)))

    def test_empty_cells_take_little_memory(self):
        """Each table has 20 million of them."""
        head, row = "nodes,gpus,bytes,time_us\n", "3,6,4096,250"
        for table, words in (
            (f"{head}{row}\n" + ("," * 999 + "\n") * 20_000, self.ROW),
            (head + (row + "," * 20_000 + "\n") * 1000, self.ROW),
            (head + (row + "," * 1000 + "\n") * 20_000, "cells, empty ones included"),
        ):
            (self.folder / "t").write_text(table)
            with subprocess.Popen(
                [PROGRAM, "calibrate", "--from=t", "--rows"],
                cwd=self.folder,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            ) as process:
                self.assertIn(words, process.stdout.read())
                peak_kib = os.wait4(process.pid, 0)[2].ru_maxrss
            self.assertLess(peak_kib, 200 << 10)

    def test_a_time_with_its_deviation_is_named(self):
        done = self.calibrate("nodes,gpus,bytes,time_us\n3,6,4096,250 ± 4\n")
        self.assertIn('line 2: the time "250', done.stderr)

    def test_a_size_with_two_meanings_gets_a_warning(self):
        for heading, cell, warns in ("size_kB", "4", 1), ("size", "4 KB", 1), ("size_KiB", "4", 0):
            table = f"nodes,gpus,{heading},time_us\n3,6,{cell},250\n"
            self.assertEqual(self.rows(table), [self.ROW])
            self.assertEqual(self.calibrate(table).stderr.count("powers of 1024"), warns)

    def test_every_name_of_a_size_takes_a_unit(self):
        for name in "size", "message_size", "msg_size", "payload":
            for unit, cell in ("_KiB", 4), (" (KiB)", 4), ("_bytes", 4096), ("_gib", 2**-18):
                table = f"nodes,gpus,{name}{unit},time_us\n3,6,{cell},250\n"
                self.assertEqual(self.rows(table), [self.ROW])

    def test_a_first_row_of_figures_is_no_header(self):
        done = self.calibrate("4K,1 ms\n8K,2 ms\n", "--headings=size=1,time=2")
        self.assertIn("needs a table with a header", done.stderr)

    def test_no_other_time_silently_replaces_a_missing_one(self):
        table = "nodes,gpus,bytes,avg_us,elapsed_s\n3,6,4096,250,9\n3,6,8192,N/A,9\n"
        self.assertEqual(self.rows(table), [self.ROW])
        self.assertIn("skipped 1 row", self.calibrate(table).stderr)

    def test_no_part_of_a_table_is_taken_for_its_title(self):
        for separator in ",", ";", "  ":
            table = "msg,p50\n4,N/A\n8,1\nmsg,p50\n32,3\n".replace(",", separator)
            done = self.calibrate(table, "--headings=size_kib=1,time_ms=2")
            self.assertIn("line 1: this row stands above the header", self.refusal(done))

    def test_no_unit_outside_a_heading_is_silently_lost(self):
        for separator in ",;\t":
            for table in (
                "size,time_us,nodes,gpus\nKiB,,,\n4,250,3,6\n",
                "size,time,nodes,gpus\n[KiB],[ms],,\n4,0.25,3,6\n",
            ):
                self.assertEqual(self.rows(table.replace(",", separator)), [self.ROW])
            for table in (
                "bytes,time_us,nodes,gpus\nKiB,,,\n4,250,3,6\n",
                "bytes,time_us,nodes,gpus\n,ms,,\n4,250,3,6\n",
                "bytes,time_us,nodes,gpus\n8,9,3,6\n,ms,,\n-,-,,\n64,1,3,6\n",
                "size,unit,time_us,nodes,gpus\n8,B,9,3,6\n4,KiB,250,3,6\n",
            ):
                self.assertIn("unit", self.refusal(self.calibrate(table.replace(",", separator))))

    def test_units_that_change_no_number_are_accepted(self):
        for table in (
            "size,time_us,nodes,gpus\n(B),(usec),,\n4096,250,3,6\n",
            "size,time_us,nodes,gpus\nKiB,µs,,\n4K,250,3,6\n",
            "bytes,size,time_us,nodes,gpus\nB,KiB,min,,\n4096,4,250,3,6\n",
            "bytes,size,unit,time_us,nodes,gpus\n4096,4,KiB,250,3,6\n",
            "size,time,algbw,nodes,gpus\n(B),(us),(GB/s),,\n4096,250,0.02,3,6\n",
        ):
            self.assertEqual(self.rows(table), [self.ROW], table)

    def test_a_size_without_a_unit_gets_one_warning(self):
        for heading, cell, warnings in ("Size", "4", 1), ("size", "4K", 0), ("bytes", "4", 0):
            table = f"Monday\nnodes,gpus,{heading},time_us\n" + f"3,6,{cell},250\n" * 2
            self.assertEqual(self.calibrate(table).stderr.count("counts bytes"), warnings)

    def test_a_new_heading_must_keep_the_unit(self):
        table = "msg_KiB,p50 (ms),nodes,gpus\n4,0.25,3,6\n"
        for entries in "size=1,time_ms=2", "bytes=1,time_ms=2", "size_kib=1,time_us=2":
            done = self.calibrate(table, f"--headings={entries}")
            self.assertIn("lacks the unit of the column", self.refusal(done))

    def test_an_ambiguous_number_is_shown_in_both_meanings(self):
        table = 'nodes,gpus,bytes,time_us\n3,6,4096,"1,250"\n'
        self.assertRegex(self.calibrate(table).stderr, r"1250 with a decimal point, and 1\.25 with")
        self.assertEqual(self.rows(table, "--decimal=point"), ["nccl,3,6,4096,1250,"])

    def test_neither_a_minimum_nor_a_quantity_is_a_unit(self):
        for heading in "time_min", "Time (Min)", "time (10 us)", "time [0.1ms]", "p50_ms over 10 s":
            done = self.calibrate(f"nodes,gpus,bytes,{heading}\n3,6,4096,25\n")
            self.assertIn("time_UNIT=COLUMN", done.stderr, heading)
            self.assertEqual(done.stdout, "")
        table = "nodes,gpus,bytes_2,bytes,time_min,time_us\n3,6,7,4096,200,250\n"
        self.assertEqual(self.rows(table), [self.ROW])

    def test_one_worker_count_completes_only_one_node_count(self):
        table = "nodes,bytes,time_us\n3,4096,250\n"
        self.assertEqual(self.rows(table, "-n", "6"), [self.ROW])
        done = self.calibrate(f"{table}2,4096,200\n", "-n", "6")
        self.assertEqual(done.returncode, 2)
        self.assertIn("--node-workers", done.stderr)

    def test_no_new_heading_overrules_a_column_of_units(self):
        table = "nodes,gpus,bytes,time,unit\n3,6,4096,250,us\n"
        self.assertIn("--headings", self.refusal(self.calibrate(table)))
        self.assertEqual(self.rows(table, "--headings=time_us=4"), [self.ROW])
        done = self.calibrate(f"{table}3,6,8192,1,ms\n", "--headings=time_us=4")
        self.assertIn("line 3: the unit ms", done.stderr)

    def test_repeated_headings_and_merged_cells_are_rejected(self):
        table = "nodes,gpus,bytes,time_us,time_us\n3,6,4096,9,250\n"
        self.assertEqual(self.calibrate(table).stdout, "")
        self.assertIn('several columns are called "time_us"', self.calibrate(table).stderr)
        table = "algorithm,nodes,gpus,bytes,time_us\nring,3,6,8,9\n,3,6,16,9\n,3,6,32,9\n"
        self.assertEqual(self.calibrate(table).stderr.count("names no allreduce"), 1)
        self.assertEqual(self.calibrate(table).stdout, "")

    def test_a_comma_beside_semicolons_is_no_separator(self):
        table = "Size (KiB);time_us;nodes;gpus;host, rack\n4;250,0;3;6;a\n"
        self.assertEqual(self.rows(table), [self.ROW])
        transposed = "Size (MiB);0,5;4\nTime (ms);0,31;1,4\n"
        self.refusal(self.calibrate(transposed))

    def test_a_named_column_replaces_its_rivals_below_every_header(self):
        table = "size,nodes,ranks,hosts,kib,time_s,p99\n1,1,6,3,4,17,0.25\n"
        option = "--headings=size_kib=KiB,time_ms=7,nodes=hosts"
        self.assertEqual(self.rows(table * 2, option), [self.ROW] * 2)

    def test_the_better_of_two_times_wins_and_a_tie_is_an_error(self):
        for headings, cells in ("duration_s,avg_us", "10,250"), ("avg_us,duration_s", "250,10"):
            self.assertEqual(
                self.rows(f"nodes,gpus,bytes,{headings}\n3,6,4096,{cells}\n"), [self.ROW]
            )
        table = "nodes,gpus,bytes,time_s,latency_us\n3,6,4096,10,250\n"
        self.assertIn('both "time_s" and "latency_us"', self.refusal(self.calibrate(table)))
        self.assertEqual(self.rows(table, "--headings=time_us=5"), [self.ROW])

    def test_a_column_of_methods_is_not_silently_ignored(self):
        table = "Method,nodes,gpus,bytes,time_us\nring,3,6,4096,250\n"
        option = self.calibrate(table).stderr.split()[-1]
        self.assertEqual(self.rows(table, option), ["ring,3,6,4096,250,"])

    def test_wrong_headings_are_refused(self):
        table = "nodes  gpus  bytes  time_us\n3  6  4096  250\n"
        for entries, words in (
            ("time_us=5", "from 1 to 4"),
            ("time_us=", "from 1 to 4"),
            ("p50=time_us", "a meaning and its column"),
            ("time_us", "a meaning and its column"),
            ("time_us=4,bytes=4", "repeats"),
            ("time_us=4,avg_ms=3", "repeats"),
        ):
            done = self.calibrate(table, f"--headings={entries}")
            self.assertEqual(done.returncode, 2, entries)
            self.assertIn(words, done.stderr)
        done = self.calibrate(f"{table}3     8192  260\n", "--headings=time_us=4")
        self.assertIn("line 3: the row has 3 cells", done.stderr)


class Hints(Case):
    """Each case provokes a message, passes its proposal, and checks the values that are read."""

    FAR = "link far latency=20ms\n"
    # Each table has one pair, and lacks the options, which the message must name.
    # The numbers are the pair's milliseconds of one way, and its Mbit/s.
    PAIRS = (
        (
            "SOURCE,DESTINATION,RTT (MS),BANDWIDTH (GBPS)\na,b,64,4.8",
            "rate-unit=Gbit/s",
            (32, 4800),
        ),
        ("from,to,gb_s\na,b,4", "rate-unit=GB/s", ("", 32000)),
        ("from,to,bandwidth (GB)\na,b,4", "rate-unit=GB/s", ("", 32000)),
        ("from,to,Gbps (GB/s)\na,b,4", "rate-unit=Gbit/s", ("", 4000)),
        ("from,to,bw,unit\na,b,4,Gbit/s", "rate-unit=Gbit/s", ("", 4000)),
        ("from,to,rtt_us (ns)\na,b,4", "delay-unit=us", (0.002, "")),
        ("Pings in seconds\nfrom,to,rtt\na,b,0.4", "delay-unit=s", (200, "")),
        ("from,to,latency_ms\na,b,8", "delays=one-way", (8, "")),
        ("from,to,time_ms\na,b,8", "delays=round-trip", (4, "")),
        ("from,to,RTT (ms) half duplex\na,b,8", "delays=round-trip", (4, "")),
        ("from,to,tcp_mbps,udp_mbps\na,b,400,9", "rate=4", ("", 9)),
        ("src_site,src_zone,dst,rtt_ms\na,x1,b,8", "from=1", (4, "")),
        ("von,nach,rtt_ms\na,b,8", "from=1 to=2", (4, "")),
        ("from;to;rtt_ms\na;b;8.000", "decimal=point", (4, "")),
        ("from,to,bw\na,a,9 Gbit/s\na,b,4", "rate-unit=Gbit/s", ("", 4000)),
        (",a,b\na,,8\nb,,", "rate-unit=Mbit/s", ("", 8)),
        ("Bandwidth (Mbit/s)\nGBPS,a,b\na,,4\nb,,", "rate-unit=Gbit/s", ("", 4000)),
        ("One-way latency\n,a,b\na,,8\nb,,", "delay-unit=ms", (8, "")),
    )

    def proposal(self, pattern, done):
        found = re.search(pattern, done.stderr + done.stdout)
        self.assertIsNotNone(found, done.stderr + done.stdout)
        return found.group(1)

    def test_a_stored_platform_is_told_which_options_to_add(self):
        for table, options, expected in self.PAIRS:
            with self.subTest(table):
                message = self.refusal(self.parse(f"{table}\n", more=self.FAR))
                for key in re.findall(r"[\w-]+=", options):
                    self.assertRegex(message, f'add .*{key}.* to the line "table"')
                done = self.parse(f"{table}\n", options, self.FAR)
                self.assertEqual(self.pairs(done), {("a", "b"): expected})

    def test_options_for_a_table_that_is_the_platform(self):
        for table, options, expected in self.PAIRS:
            with self.subTest(table):
                (self.folder / "my t.csv").write_text(f"{table}\n")
                asked = self.run_program("parse", "network", "my t.csv")
                line = self.proposal('the line "(table .*?)" of a new platform file', asked)
                (self.folder / "p").write_text(f"{line} {options}\n")
                done = self.run_program("parse", "network", "p")
                self.assertEqual(self.pairs(done), {("a", "b"): expected})

    def test_a_doubtful_unit_in_an_option(self):
        table = "from,to,rtt_ms,bw\na,b,8,4\n"
        unit = self.proposal(r"write it like (\S+)", self.parse(table, "rate-unit=GBPS"))
        self.assertEqual(
            self.pairs(self.parse(table, f"rate-unit={unit}")), {("a", "b"): (4, 4000)}
        )

    def test_lines_of_the_platform(self):
        (self.folder / "t.csv").write_text("from,to,mbps\nRome,New York,400\n")
        lines = "site Rome nodes=2\n"
        for _missing in "site", "link far":
            (self.folder / "p").write_text(f"{HEAD}{lines}table t.csv\n")
            asked = self.run_program("parse", "network", "p")
            lines += self.proposal('add a line such as "(.*?)"', asked) + "\n"
        (self.folder / "p").write_text(f"{HEAD}{lines}table t.csv\n")
        done = self.run_program("parse", "network", "p")
        self.assertEqual(self.pairs(done), {("Rome", "New-York"): ("", 400)})

    def calibrate(self, table, *options):
        (self.folder / "t").write_text(table, encoding="utf-8")
        return self.run_program("calibrate", "--from=t", *options)

    def test_options_that_read_the_times(self):
        """A case has a table, its first options, the proposal, and what fills its blanks."""
        headings = r"(--headings=[^ ;\n]+)"
        layout = "nodes,gpus,bytes,time_us"
        for table, given, pattern, blanks in (
            ("nodes,gpus,msg_KiB,p50_ms\n3,6,4,0.25", "", headings, ["KiB", "3", "ms", "4"]),
            ("hosts,procs,bytes,time_us\n3,6,4096,250", "", headings, ["2", "1"]),
            (f"method,{layout}\nnccl,3,6,4096,250", "", headings, []),
            ("nodes;gpus;bytes;time_us\n3;6;4096;250.000", "", r"pass (--decimal=\w+)", []),
            ("nodes,bytes,time_us\n3,4096,250", "", r"(--node-workers=N)", ["2"]),
            (f"{layout},wrong\n3,6,4096,250,1", "", r"(--keep-wrong)", []),
            (f"{layout}\n2,6,4096,250", "--node-workers=2", r"(--force)", []),
            (f"run,{layout}\n7,3,6,4096,250\n8,3,6,4096,9", "", "(--select=.*)", []),
            (f"cluster,{layout}\nBo's A,3,6,4096,250\nB,3,6,4096,9", "", "(--select=.*)", []),
            (f"library,{layout}\nnccl,3,6,4096,9\nmy lib,3,6,4096,250", "", "(--select=.*)", []),
        ):
            with self.subTest(table):
                options = ["--rows", *given.split()]
                proposed = self.proposal(pattern, self.calibrate(f"{table}\n", *options))
                for value in blanks:
                    proposed = re.sub(r"UNIT|COLUMN|N$", value, proposed, count=1)
                done = self.calibrate(f"{table}\n", *options, *shlex.split(proposed))
                self.assertEqual(done.stdout.splitlines()[1:], [Times.ROW], done.stderr)

    def test_the_counts_of_a_table_without_any(self):
        table = "bytes,time_us\n4096,250\n"
        options = self.proposal(r"pass (-n \d+ and \S+),", self.calibrate(table, "--rows"))
        done = self.calibrate(table, "--rows", *options.replace(" and ", " ").split())
        self.assertEqual(done.stdout.splitlines()[1:], ["nccl,2,16,4096,250,"])

    def test_options_that_allow_a_fit(self):
        sizes = [1 << power for power in (10, 20, 24, 28)]

        def run_on(nodes, slowdown=1):
            return "".join(f"{nodes},8,{size},{slowdown * size // 1024}\n" for size in sizes)

        for rows, pattern, line in (
            (run_on(1), r"(--node-rate=\S+)", "nominal rate=800Gbit/s"),
            (run_on(4) + run_on(4, 50), "(--force)", "1M=1024us"),
            (run_on(4) + f"4,8,{1 << 30},1\n", "(--force)", "1G=1us"),
        ):
            table = f"nodes,gpus,bytes,time_us\n{rows}"
            asked = self.calibrate(table)
            self.assertNotEqual(asked.returncode, 0)
            self.assertIn(line, self.calibrate(table, self.proposal(pattern, asked)).stdout)

    def test_the_platform_for_a_log_of_a_link(self):
        for log, gigabytes in ("941 Mbits/sec\n", 0.1175), ("#bytes #iterations\n", 12.5):
            rate = self.proposal(r"--platform=(\S+)", self.calibrate(log))
            done = self.run_program("parse", "network", rate)
            self.assertIn(f"bandwidth={gigabytes}GB/s", done.stdout)

    def test_no_option_is_proposed_that_the_file_cannot_take(self):
        row = {"bytes": 4096, "time_us": 250, "method": "ring"}
        for rows in [row], [{**row, "latency_us": 9}]:
            message = self.calibrate(json.dumps(rows), "--rows").stderr
            self.assertRegex(message, "how many workers|remove one")
            self.assertNotIn("--headings", message)
        table = "cluster,run,nodes,gpus,bytes,time_us\na,1,3,6,8,9\na,2,3,6,8,9\n"
        message = self.calibrate(table, "--rows", "--select=cluster=a").stderr
        self.assertIn("each run into a file", message)


class Properties(Case):
    UNUSED = {
        "": lambda _, index: str(index),
        "date": lambda rng, _: f"{rng.randint(10, 28)}.01.2026",
        "gateway": lambda rng, _: f"192.168.{rng.randint(100, 255)}.{rng.randint(100, 255)}",
        "price": lambda rng, _: rng.choice(["1,5", "2.25", "1,500", "1.234.567"]),
        "jitter_ms": lambda rng, _: f"{rng.random():.3f}",
        "remark": lambda rng, _: rng.choice(["new; slow", 'a "b"', "12 ms, or so", ""]),
    }

    def resaved(self, rng, columns):
        """Add unused columns, reorder all, and save them as a spreadsheet might.

        `columns` has the cells of each heading. Floats get the table's decimal mark.
        """
        separator = rng.choice(",;\t|")
        decimal = rng.choice(".,")
        rows = len(next(iter(columns.values())))

        def written(cell):
            if not isinstance(cell, float):
                return cell
            return f"{cell:.3f}".replace(".", decimal)

        table = {heading: [written(cell) for cell in cells] for heading, cells in columns.items()}
        for heading in rng.sample(sorted(self.UNUSED), rng.randint(0, 4)):
            table[heading] = [self.UNUSED[heading](rng, index) for index in range(rows)]
        order = rng.sample(sorted(table), len(table))
        order.sort(key=bool)  # An index has no heading, and comes first.
        file = io.StringIO(newline="")
        ending = rng.choice(["\n", "\r\n", "\r"])
        quoting = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
        writer = csv.writer(file, delimiter=separator, lineterminator=ending, quoting=quoting)
        left, right = [""] * rng.choice([0, 0, 1]), [""] * rng.choice([0, 0, 2])
        padding = [""] * rng.choice([0, len(left) + len(order) + len(right) - 1])
        writer.writerows(rng.choice([[], [["Measured in May", *padding], padding]]))
        case = rng.choice([str, str.title, str.upper])
        writer.writerow([*left, *map(case, order), *right])
        for row in zip(*(table[heading] for heading in order)):
            writer.writerow([*left, *row, *right])
            writer.writerows(rng.choice([[], [], [padding]]))
        writer.writerows(rng.choice([[], [["Checked twice", *padding]]]))
        floats = [cell for cells in columns.values() for cell in cells if isinstance(cell, float)]
        # With three decimals, only a number outside this range shows its decimal mark.
        is_plain = (decimal == ",") == (separator == ";")
        is_ambiguous = all(1 <= cell < 1000 for cell in floats) and not is_plain
        encoding = rng.choice(["utf-8", "utf-8-sig", "utf-16"])
        return file.getvalue(), encoding, is_ambiguous, {".": "point", ",": "comma"}[decimal]

    def test_a_table_of_pairs_survives_other_columns_and_other_savings(self):
        asked = 0
        for seed in range(CASES):
            rng = random.Random(seed)
            sites = rng.sample(["oslo", "10.100.200.201", "us-east-1", "us-east1", "lima"], 3)
            ends = [(a, b) for a in sites for b in sites if a < b]
            rtts = [round(10 ** rng.uniform(-0.5, 3.2), 3) for _ in ends]
            rates = [rng.randint(1, 999) for _ in ends]
            senders, receivers = zip(*ends)
            columns = {"from": senders, "to": receivers, "rtt_ms": rtts, "mbit_s": rates}
            text, encoding, is_ambiguous, decimal = self.resaved(rng, columns)
            done = self.parse(text, encoding=encoding)
            if is_ambiguous:
                self.assertIn("decimals or thousands", done.stderr, text)
                done = self.parse(text, f"decimal={decimal}", encoding=encoding)
                asked += 1
            expected = {
                pair: (round(rtt / 2, 7), rate) for pair, rtt, rate in zip(ends, rtts, rates)
            }
            self.assertEqual(self.pairs(done), expected, text)
        print(f"{asked} of {CASES} tables of pairs were ambiguous")

    def test_a_table_of_pairs_survives_alignment(self):
        for seed in range(CASES):
            rng = random.Random(f"aligned {seed}")
            sites = rng.sample(["oslo", "New York", "rack 12", "10.0.0.1", "B", "us"], 3)
            expected = {}
            rows = [["from", "to", rng.choice(["rtt_ms", "RTT (ms)", "avg rtt ms"]), "mbps", "run"]]
            for a, b in itertools.combinations(sites, 2):
                rtt, rate = rng.randint(1, 999), rng.randint(1, 999)
                expected[a.replace(" ", "-"), b.replace(" ", "-")] = (rtt / 2, rate)
                rows.append([a, b, f"{rtt}{rng.choice(['', 'ms', ' ms'])}", str(rate), "100"])
            columns = []
            for cells in rng.sample(list(zip(*rows)), 5):
                align = rng.choice([str.ljust, str.rjust])
                columns.append([align(cell, max(map(len, cells))) for cell in cells])
            gap = " " * rng.randint(2, 5)
            text = rng.choice(["\n", "\r\n"]).join(gap.join(row) for row in zip(*columns))
            with self.subTest(text=text):
                self.assertEqual(self.pairs(self.parse(text)), expected)

    def test_a_table_of_times_survives_other_columns_and_other_savings(self):
        for seed in range(CASES):
            rng = random.Random(f"times {seed}")
            sizes = [1 << k for k in (12, 20, 28)]
            times = [round(10 ** rng.uniform(-0.5, 3.2), 3) for _ in sizes]
            columns = {"nodes": [3] * 3, "workers": [6] * 3, "bytes": sizes, "time_ms": times}
            text, encoding, is_ambiguous, decimal = self.resaved(rng, columns)
            (self.folder / "t.csv").write_bytes(text.encode(encoding))
            done = self.run_program("calibrate", "--from=t.csv", "--rows")
            if is_ambiguous:
                self.assertIn("--decimal", done.stderr, text)
                done = self.run_program(
                    "calibrate", "--from=t.csv", "--rows", f"--decimal={decimal}"
                )
            rows = list(csv.DictReader(io.StringIO(done.stdout)))
            read = [(int(row["bytes"]), round(float(row["time_us"]) / 1e3, 7)) for row in rows]
            self.assertEqual(read, list(zip(sizes, times)), text + done.stderr)
