"""Checks the tables of bits.py, and the manual's sentences against its recorded rows."""

import math
import unittest
from statistics import fmean

from harness import recorded

from chorale.lab.tables import column, groups, where
from few_bits import sockets, transformer


def training(method, seed, loss, step_s, purpose="final"):
    steps = {f"step_s_at_{platform}": step_s for platform in transformer.PLATFORMS}
    results = {"steps": 100, "loss": loss, "curve": f"50:3 100:{loss}", **steps}
    return {"method": method, "purpose": purpose, "seed": seed, **results}


class Transformer(unittest.TestCase):
    def test_the_table_pairs_the_seeds_and_interpolates_the_times(self):
        exact = transformer.EXACT
        rows = [training(exact, 1, 1.9, 2), training(exact, 2, 2.1, 2)]
        rows += [training(exact, 1, 9, 2, "tuning")]
        rows += [training("gossip", 2, 2.1, 1), training("gossip", 1, 1.2, 1)]
        rows += [training("late", 1, 1.9, 1), training("late", 2, 2.25, 1)]
        table = transformer.table(rows)
        # Gossip reaches 2.3 after 50 + 50 * 0.7 / 0.9 and 50 + 50 * 0.7 / 1.8 steps, and it reaches
        # 2.1 after 100 and 50 + 50 * 0.9 / 1.8 steps.
        self.assertIn("`gossip` | 1.650 (1.200..2.100) | -18.42 (-36.84..+0.00) | 79, 88 |", table)
        # The late seeds reach 2.3 after 50 + 50 * 0.7 / 1.1 and 50 + 50 * 0.7 / 0.75 steps.
        self.assertIn("`late` | 2.075 (1.900..2.250) | +3.57 (+0.00..+7.14) | 89, unmet |", table)

    def test_the_search_ends_with_worse_rates_on_both_sides(self):
        for doublings in range(-3, 4):
            best = transformer.FIRST_RATE * 2**doublings
            rates = transformer.search_rates(lambda rate, best=best: abs(math.log(rate / best)))
            self.assertEqual(rates[0], best)
            self.assertEqual(sorted(rates[1:3]), [best / 2, best * 2])


class RecordedClaims(unittest.TestCase):
    finals = groups(where(recorded.rows_of(transformer.SECTION), purpose="final"), "method")
    exact = finals[transformer.EXACT]

    def test_every_wire_format_ends_as_close_as_the_seeds_and_within_1_percent(self):
        losses = column(self.exact, "loss")
        for wire in transformer.WIRES:
            rounded = column(self.finals[f"{transformer.EXACT} --wire={wire}"], "loss")
            self.assertEqual(len(rounded), 3)
            for ours, exact in zip(rounded, losses):
                self.assertAlmostEqual(ours, exact, delta=max(losses) - min(losses))
            self.assertAlmostEqual(fmean(rounded) / fmean(losses), 1, delta=0.01)

    def test_the_fewest_bits_win_except_for_the_easier_target_on_the_slowest_link(self):
        winners = []
        for platform in transformer.PLATFORMS:
            for target in transformer.targets_of(self.exact):
                times = {
                    method: transformer.seconds_to(runs, target, platform)
                    for method, runs in self.finals.items()
                }
                winners.append(min(times, key=times.get))
        fewest = f"{transformer.EXACT} --wire=quantized:bits=2.5"
        self.assertEqual(winners, [transformer.POWER_SGD, *[fewest] * 5])

    def test_only_rank_4_on_the_slowest_link_stops_before_the_winner_arrives(self):
        target = min(transformer.targets_of(self.exact))
        cut_short = []
        for platform in transformer.PLATFORMS:
            times = [transformer.seconds_to(own, target, platform) for own in self.finals.values()]
            for method, (run, *_) in self.finals.items():
                if run["steps"] * run[f"step_s_at_{platform}"] < min(times):
                    cut_short.append((method, platform))
        self.assertEqual(cut_short, [(transformer.POWER_SGD, "1Mbit/s")])


class Sockets(unittest.TestCase):
    def test_the_table_pairs_the_rounds_and_gives_the_largest_error(self):
        shared = {"trainer": "chorale", "hosts": 3, "mbit_per_s": 50}
        rows = [
            {**shared, "round": number, "wire": wire, "step_ms": ms, "predicted_ms": predicted}
            for number, wire, ms, predicted in (
                (1, "f16", 800, 1020),
                (1, "quantized", 400, 285),
                (2, "quantized", 200, 285),
                (2, "f16", 1200, 1020),
            )
        ]
        table = sockets.table(rows)
        self.assertIn("| 3 | 1000 (800..1200) | 300 (200..400) | 4.00 (2.00..6.00) |", table)
        self.assertIn("The links have 50 Mbit/s.", table)
        self.assertIn("error is at most 5.0 %", table)
