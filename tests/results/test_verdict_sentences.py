"""Each sentence of a verdict is true of every name in it, for random sweeps.

The sentences are parsed, and checked against the rows by this file's own arithmetic.
"""

import collections
import itertools
import random
import re
import unittest
from typing import NamedTuple

from chorale.results import networks, verdict
from chorale.results.text import conclusion
from tests.plots.support import row

FACTORS = 0.25, 0.5, 1, 1.5, 4
GBIT_PER_S = 8


class Entry(NamedTuple):
    spec: str
    steps: dict  # milliseconds, by the factor on the bandwidth
    interval: float
    is_method: bool
    error: float  # of its sums

    @property
    def step(self):
        return self.steps[1]

    @property
    def is_exact(self):
        return not self.is_method and not self.error

    @property
    def label(self):
        return self.spec if self.is_exact else f"{self.spec} *"


def beats(one, other, factor=1):
    gap = other.steps[factor] - one.steps[factor]
    return gap > 0.05 * one.steps[factor] and gap > one.interval + other.interval


def is_level(one, other):
    return not beats(one, other) and not beats(other, one)


def is_noisier(one, other):
    are_comparable = not one.is_method and not other.is_method
    return are_comparable and one.error > max(2 * other.error, other.error + 0.01)


def random_entries(draw, is_simulated):
    spread = draw.choice([1.03, 1.12, 2])
    for spec in "abcdefg"[: draw.randint(2, 7)]:
        step, exposed = draw.uniform(200, 200 * spread), draw.choice([0, 0.1, 0.6])
        steps = {factor: round(step * (1 - exposed + exposed / factor), 3) for factor in FACTORS}
        interval = 0 if is_simulated else draw.choice([1, 5, 30])
        kind = draw.choice(["exact", "exact", "method", "lossy"])
        error = draw.choice([0.004, 0.03, 0.05, 0.4]) if kind == "lossy" else 0
        yield Entry(spec, steps, interval, kind == "method", error)


def row_of(entry, is_simulated):
    others = " ".join(f"{factor}:{step}" for factor, step in entry.steps.items() if factor != 1)
    simulated = {"mode": "simulated", "node_gbit_per_s": GBIT_PER_S, "steps_by_bandwidth": others}
    return row(
        entry.spec,
        entry.step,
        0,
        step_ms_ci95=entry.interval,
        kind="method" if entry.is_method else "schedule",
        wire="quantized" if entry.error else "f32",
        wire_sum_error=entry.error or "",
        **(simulated if is_simulated else {"mode": "emulated", "link": "1Gbit/s"}),
    )


class Sentences(unittest.TestCase):
    def named(self, text):
        by_label = {entry.label: entry for entry in self.entries}
        return [by_label[label] for label in re.split(", | and ", text)]

    def expect_tie(self, group):
        for one, other in itertools.permutations(group, 2):
            self.assertTrue(is_level(one, other) and not is_noisier(one, other))

    def check_fastest(self, scope, names, figures, factor, rival):
        self.rivals = [each for each in self.entries if each.is_exact or scope == "of all"]
        self.best = self.named(names)
        self.expect_tie(self.best)
        for one, other in itertools.product(self.best, self.rivals):
            self.assertIn(one, self.rivals)
            self.assertFalse(beats(other, one))
        percents = [round(100 * 100 / each.step) for each in self.best]
        self.assertEqual(set(map(int, figures.split(" to "))), {max(percents), min(percents)})
        if rival:
            (beaten,) = self.named(rival)
            self.assertTrue(all(beats(one, beaten) for one in self.best))
            largest = max(beaten.step / one.step for one in self.best)
            self.assertAlmostEqual(float(factor), largest, delta=0.0051)

    def check_noise(self, names, errors, own):
        self.assertAlmostEqual(float(own), 100 * self.best[0].error)
        for entry, error in zip(self.named(names), re.split(", | and ", errors)):
            self.assertAlmostEqual(float(error), 100 * entry.error)
            self.assertTrue(is_level(entry, self.best[0]) and is_noisier(entry, self.best[0]))

    def check_reach(self, at, low, high, ends):
        def holds(rate):
            others = [each for each in self.rivals if each not in self.best]
            pairs = itertools.product(self.best, others)
            return all(beats(one, other, rate / GBIT_PER_S) for one, other in pairs)

        rates = [factor * GBIT_PER_S for factor in FACTORS]
        within = [rate for rate in rates if float(at or low) <= rate <= float(at or high)]
        self.assertIn(GBIT_PER_S, within)
        self.assertTrue(all(map(holds, within)))
        self.assertFalse(any(holds(float(end)) for end in (ends.split(" or ") if ends else ())))

    def check_only_reach(self, ends):
        self.check_reach(GBIT_PER_S, None, None, ends)

    def check_all_tie(self):
        self.expect_tie(self.entries)
        steps = [each.step for each in self.entries]
        self.assertLessEqual(max(steps), 1.05 * min(steps))

    def check_tie_within_intervals(self):
        self.expect_tie(self.entries)

    def check_exact_tie(self):
        self.expect_tie([each for each in self.entries if each.is_exact])

    def check_no_faster_method(self):
        exact = [each for each in self.entries if each.is_exact]
        self.assertTrue(any(not any(beats(one, it) for one in self.entries) for it in exact))

    def test_random_sweeps(self):
        checks = {
            r"Fastest (exact|of all): (.*?)(?: tie)? \(([\d to]+) %\)"
            r"(?:, (?:up to )?([\d.]+) times as fast as (.*))?\.": self.check_fastest,
            r"(.*) (?:is|are) about as fast, but with a rounding error of (.*) % "
            r"instead of (.*) %\.": self.check_noise,
            r"The lead holds (?:at (\S+)|from (\S+) to (\S+)) Gbit/s per node"
            r"(?:, but not at (.*))?\.": self.check_reach,
            r"The lead is gone at (.*) Gbit/s per node\.": self.check_only_reach,
            r"All tie, so the choice does not matter\.": self.check_all_tie,
            r"All tie, but only within their intervals: .*": self.check_tie_within_intervals,
            r"All exact algorithms tie \(.*\)\.": self.check_exact_tie,
            r"No row with \* is clearly faster\.": self.check_no_faster_method,
        }
        seen = collections.Counter()
        for seed in range(300):
            draw = random.Random(seed)
            is_simulated = draw.random() < 0.7
            self.entries = list(random_entries(draw, is_simulated))
            found = networks.group(row_of(entry, is_simulated) for entry in self.entries)
            said = conclusion.sentences(verdict.of_network(*found, found))
            with self.subTest(seed=seed, said=said):
                self.assertTrue(said)
                for sentence in said:
                    (pattern,) = (each for each in checks if re.fullmatch(each, sentence))
                    checks[pattern](*re.fullmatch(pattern, sentence).groups())
                    seen[pattern] += 1
        self.assertEqual(seen.keys(), checks.keys())
