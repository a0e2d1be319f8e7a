"""The short end of a sweep's output, a table's common baseline, and its node layout."""

import random
import re
import unittest

from chorale.plots import canvas, efficiency, panels, report
from chorale.results import networks, runs
from chorale.results.text import summary
from tests.plots.support import Folder, comparisons, labelled, row

SPECS = (*networks.PICTURED, *(f"own-{number}" for number in range(7)))


def timed(spec, step, alone_ms, **changes):
    """A row whose own runs of one worker took `alone_ms` per step."""
    own = {"efficiency": alone_ms / step, "baseline_images_per_s": 8e3 / alone_ms}
    return row(spec, step, **own, **changes)


def curves(**changes):
    """The last algorithm is the fastest."""
    return [
        row(spec, 400 - 20 * index + workers, workers=workers, **changes)
        for workers in (2, 4, 8)
        for index, spec in enumerate(SPECS)
    ]


class Baseline(unittest.TestCase):
    def test_efficiency_and_step_time_give_the_same_order_under_drift(self):
        for seed in range(40):
            draw = random.Random(seed)
            link = draw.choice(["", "1Gbit/s"])
            rows = [
                timed(spec, draw.uniform(900, 1100), 400 * 1.05**index, link=link, workers=3)
                for index, spec in enumerate(SPECS[:7])
            ]
            stored = [dict(each) for each in rows]
            (network,) = networks.group(rows)
            cells = [place.cell for place in network.rankings[3]]
            self.assertEqual(cells, sorted(cells, key=lambda cell: cell.step))
            for cell in cells:
                self.assertAlmostEqual(cell.efficiency, 400 * 1.05**3 / cell.step)
            self.assertEqual(rows, stored)

    def test_drift_decides_no_place(self):
        rows = [timed("ring", 200, 100), timed("naive", 260, 130)]
        self.assertEqual(comparisons(rows), {"ring": [], "naive": []})

    def test_a_disturbed_baseline_is_not_used_even_in_the_report(self):
        rows = [timed("ring", 200, 100), timed("naive", 250, 160, doubt="busy")]
        (network,) = networks.group(rows)
        self.assertEqual([round(cell.efficiency, 6) for cell in network.cells], [0.5, 0.4])
        self.assertIn("baseline 80 samples/s", network.setup)
        self.assertIn('data-value="40">40.0<', report.table(rows))


class Layouts(unittest.TestCase):
    def layouts(self, *nodes):
        rows = []
        for spec, text in zip(SPECS, nodes):
            workers = sum(map(int, text.split("+")))
            key = f"{spec} measured nodes={text}"
            rows.append(row(spec, workers=workers, link="1Gbit/s", nodes=text, key=key))
        return [(network.layout, len(network.cells)) for network in networks.group(rows)]

    def test_one_sweep_gives_one_table(self):
        self.assertEqual(self.layouts("2", "4", "4+3"), [("4 workers per node", 3)])
        self.assertEqual(self.layouts("1+1", "2+1", "2+2"), [("1 or 2 workers per node", 3)])

    def test_other_nodes_give_another_table(self):
        wanted = [("2 workers per node", 1), ("1 worker per node", 2), ("one node", 1)]
        self.assertEqual(self.layouts("2+2", "1+1+1+1", "1+1", "4"), wanted)


def printed(found):
    return "".join(summary.results(found, found))


class Summary(unittest.TestCase):
    def test_no_row_is_dropped_and_no_line_is_too_wide(self):
        busy = {"doubt": "busy", "cores_others": 1, "cores_waited": 0.5}
        rows = [*curves(**busy), *curves(mode="emulated", link="1Gbit/s", **busy)]
        for gigabits in range(1, 12):
            rows += curves(mode="simulated", platform=f"{gigabits}Gbit/s")
        found = networks.group(rows)
        lines = (printed(found) + summary.notes(found)).splitlines()
        self.assertLessEqual(max(map(len, lines)), 100)
        self.assertEqual([line[:19] for line in lines if "busy" in line], ["? 72 configurations"])
        for spec in SPECS:
            own = [line for line in lines if re.match(rf"  {spec}( \*)?  ", line)]
            figures = sum(len(re.findall(r"  \d\d(?: ± \d\?)?(?=  |$)", line)) for line in own)
            self.assertEqual(figures, 3 + 3 + 11, spec)

    def test_an_entry_gets_its_schedule_and_its_bucket_stated(self):
        own = {"entry_options": "overlap=forward", "schedule": "ring", "bucket_bytes": 8 << 20}
        (network,) = networks.group([row(bucket_bytes=25 << 20), row("synchronous", 125, **own)])
        self.assertEqual(network.forms, ["synchronous --overlap=forward: allreduce by ring."])
        self.assertIn("25 MiB, buckets of 8 MiB with --overlap=forward", network.full_setup)

    def test_the_rows_of_an_earlier_release_are_named(self):
        def heading(*releases):
            rows = [row(spec, defaults=release) for spec, release in zip("ab", releases)]
            return printed(networks.group(rows)).splitlines()[-1].partition(":")[0]

        self.assertEqual(heading("0.6.0", "0.6.0"), "release 0.6.0 or 0.7.0, 2 workers")
        self.assertEqual(heading("0.8.0", runs.RELEASE), "a from release 0.8.0, 2 workers")
        self.assertEqual(heading(runs.RELEASE, runs.RELEASE), "measured, 2 workers")

    def test_the_version_of_a_file_that_the_latest_sweep_used_is_the_present_one(self):
        keys = [f"ring simulated platform=mine@{checksum}" for checksum in "abc"]
        rows = [row(mode="simulated", platform="mine", key=key) for key in keys]
        first, second = (f"mine, earlier version {number} of mine" for number in (1, 2))
        for latest, wanted in ([], [first, second, "mine"]), (keys[:1], ["mine", first, second]):
            self.assertEqual(
                [each.where for each in networks.group(rows, latest_keys=latest)], wanted
            )

    def test_tables_that_differ_in_a_detail_name_it(self):
        rows = [row(data=name, key=f"ring measured data={name}") for name in ("cats", "dogs")]
        self.assertRegex(printed(networks.group(rows)), "(?s)cats data.*dogs data")

    def test_the_heading_does_not_deny_an_entrys_wire_format(self):
        for wire, is_excepted in ("f16", True), ("f32", False):
            entry = row("hierarchical", 125, entry_options=f"wire={wire}", wire=wire)
            (found,) = networks.group([row(wire="f32"), entry])
            self.assertEqual("f32 on the wire unless" in found.full_setup, is_excepted)

    def test_a_single_network_shows_all_its_algorithms(self):
        lines = printed(networks.group(curves())).splitlines()
        self.assertEqual([line.split()[0] for line in lines[3:15]], list(SPECS[::-1]))

    def test_a_users_column_survives_a_new_one_of_its_name(self):
        text = "allreduce,workers,mode,batch,images_per_s,status,table_version,host_ms\n"
        table = runs.parse(f"{text}ring,2,measured,8,10,ok,5,mine\n".encode())
        self.assertEqual((table.rows[0]["host_ms"], table.rows[0]["own host_ms"]), ("", "mine"))


class Figures(Folder):
    def test_an_algorithm_looks_the_same_everywhere_and_the_winner_is_drawn(self):
        rows = [*curves(mode="simulated", platform="a"), *curves(link="1Gbit/s")[::-2]]
        found = networks.group(rows)
        picture = panels.draw(panels.Choice(found), [])
        self.assertEqual(len(labelled(picture, SPECS[-1])), 2)
        panel = panels.draw(panels.choose(found, "1"), [])
        drawings = picture, efficiency.draw(self.pyplot, found, []), panel
        looks = {
            (spec, line.get_color(), line.get_marker())
            for spec in SPECS
            for drawing in drawings
            for line in labelled(drawing, spec)
        }
        self.assertEqual(len(looks), len(SPECS))
        self.assertEqual(len({look[1:] for look in looks}), len(SPECS))

    def test_a_new_algorithm_does_not_look_like_one_of_the_five(self):
        own = canvas.curve_styles(["own", "ring"])["own"]
        usual = canvas.curve_styles(networks.PICTURED).values()
        self.assertNotIn(own["color"], [style["color"] for style in usual])

    def test_the_axis_keeps_the_powers_of_two(self):
        for counts, wanted in ([1, 2, 4, 8, 12, 16, 24], 5), (range(1, 129), 8):
            _, axes = self.pyplot.subplots()
            canvas.count_axis(axes, counts)
            self.assertLessEqual({2**power for power in range(wanted)}, set(axes.get_xticks()))

    def test_the_report_opens_with_the_picture_and_the_conclusion(self):
        visible, _, folded = report.page(curves(), self.path, b"a", b"b").partition("<details>")
        self.assertRegex(visible, "<img (?s:.*)Conclusion(?s:.*)Fastest exact")
        self.assertNotIn("<table", visible)
        self.assertIn("<table", folded)
