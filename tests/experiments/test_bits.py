"""Checks the tables of bits.py, and the manual's sentences against its recorded rows."""

import math
import unittest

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
        rows += [training("late", 1, 1.9, 1), training("late", 2, 2.31, 1)]
        table = transformer.table(rows)
        # The target is 2.1, which gossip reaches after 100 and after 50 + 50 * 0.9 / 1.8 steps.
        self.assertIn("| `gossip` | 1.650 (1.200..2.100) | -18.42 (-36.84..+0.00) | 88 |", table)
        self.assertIn("| `late` | 2.105 (1.900..2.310) | +5.00 (+0.00..+10.00) | - |", table)

    def test_the_search_ends_with_worse_rates_on_both_sides(self):
        for doublings in range(-3, 4):
            best = transformer.FIRST_RATE * 2**doublings
            rates = transformer.search_rates(lambda rate, best=best: abs(math.log(rate / best)))
            self.assertEqual(rates[0], best)
            self.assertEqual(sorted(rates[1:3]), [best / 2, best * 2])


class Sockets(unittest.TestCase):
    def test_the_table_pairs_the_rounds_and_names_the_largest_error(self):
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
        self.assertIn("| 3 | 50 | 1000 (800..1200) | 300 (200..400) | 4.00 (2.00..6.00) |", table)
        self.assertIn("within 5.0 %", table)
