"""An algorithm has one colour and marker under all its names."""

import json
import unittest

from chorale.plots import canvas
from tests.running import run_chorale


def style_of(label):
    return canvas.curve_styles(["own", label, "another"])[label]


class Styles(unittest.TestCase):
    def test_every_name_in_the_catalogue(self):
        checked = set()
        catalogue = json.loads(run_chorale(["list", "--json"]).stdout)
        for entry in catalogue["algorithms"] + catalogue["presets"]:
            spec = run_chorale(["list", f"--canonical={entry['name']}"], code=None).stdout.strip()
            if spec not in canvas.FIXED_STYLES:
                continue
            for name in [entry["name"], *entry["aliases"].split()]:
                self.assertEqual(style_of(name), style_of(spec), name)
                checked.add(name)
        self.assertLessEqual(set(" ".join(canvas.ALIASES.values()).split()), checked)

    def test_labels_with_options_and_settings(self):
        self.assertEqual(style_of("Halving_Doubling, n = 4"), style_of("rhd"))
        self.assertEqual(style_of("d-psgd:order=overlapped"), style_of("gossip:order=overlapped"))
        self.assertNotEqual(style_of("db:predict=local"), style_of("db"))

    def test_two_curves_of_one_algorithm_differ(self):
        half, plain = canvas.curve_styles(["ring --wire=f16", "ring"]).values()
        self.assertEqual(plain, style_of("ring"))
        self.assertNotEqual(half["color"], plain["color"])

    def test_a_variant_with_a_shorter_label_does_not_take_the_style(self):
        for plain in "ring, halving-doubling, hierarchical", "chainermn-single-node":
            styles = canvas.curve_styles(["ring --wire=f16", plain])
            self.assertEqual(styles[plain], style_of("ring"))
