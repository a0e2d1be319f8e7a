"""Checks what the experiments claim about their rows, in the summaries and in their own tables."""

import re
import unittest

from harness import recorded

from chorale._places import ROOT


def headline(name, rows):
    return recorded.experiment(name).headline(rows)


class Claims(unittest.TestCase):
    def test_no_headline_is_bold(self):
        bodies = recorded.bodies()
        self.assertNotIn("**", bodies[recorded.SUMMARY] + bodies[recorded.README_SUMMARY])

    def test_each_item_of_the_readme_links_its_kind_to_a_heading(self):
        bodies = recorded.bodies()
        items = bodies[recorded.README_SUMMARY].split("* ")[1:]
        self.assertEqual(len(items), 4)
        placed = [body for name, body in bodies.items() if name.startswith(recorded.OWN_PLACE)]
        speed, accuracy, error = placed
        self.assertRegex(speed, "(?s)ring.*--overlap=forward.*exact.*double.*16-bit.*gossip")
        self.assertRegex(accuracy, r"(?s)accuracy.*exact.*gossip.*double\sbuffering.*prediction")
        self.assertRegex(error, "(?s)optimistic.*RDMA.*TCP")
        for item in [*items, *placed]:
            kind, page, anchor = re.search(r"\[(.*)\]\((.*)#(.*?)\)", item).groups()
            self.assertRegex(kind, r"^(simulated|(measured|emulated) on \d+ CPU cores?)$")
            heading = "(?im)^##? " + anchor.replace("-", ",?[ -]") + "$"
            self.assertRegex((ROOT / page).read_text(encoding="utf-8"), heading)

    def test_ddp_shows_its_best_and_its_worst_link(self):
        times = {"1gbit": 9, "10gbit": 12, "host": 7, "5gbit": 10}
        rows = [{"link": link, "gloo_ms": 10, "chorale_ms": ms} for link, ms in times.items()]
        ((_, result, limits),) = headline("ddp", rows)
        self.assertEqual(result, "A step takes 0.70 times as long as with Gloo on one host.")
        self.assertIn("worst ratio is 1.20, on two emulated hosts at 10 Gbit/s.", limits)
        self.assertRegex(recorded.experiment("ddp").highlight(rows), r"0\.70 .* 1\.20 .* 10 Gbit/s")

    def test_clusters_keeps_nccl_and_mpi_apart(self):
        rows = [
            {"part": "larger", "measured_us": 100, "predicted_us": 110},
            {"part": "mpi", "measured_us": 100, "predicted_us": 65},
        ]
        ((title, result, limits),) = headline("clusters", rows)
        self.assertRegex(f"{title} | {result}", r"NCCL .*\| .* median error is 10\.0 %")
        self.assertIn("35.0 % for MPI", limits)

    def test_no_two_headlines_have_one_label(self):
        labels = re.findall(r"\| \[(.*?)\]", recorded.bodies()[recorded.SUMMARY])
        self.assertTrue(labels)
        self.assertEqual(len(set(labels)), len(labels), labels)

    def test_the_limits_name_what_was_measured(self):
        run = {"round": 1, "threads": 1, "precision": "f32", "images_per_s": 1, "reason": ""}
        run.update(image_size=64, batch=16, workers=1, version="V", machine="M")
        trainings = [{**run, "system": system} for system in ("chorale", "PyTorch, compiled")]
        self.assertIn('compared was "PyTorch, compiled"', headline("resnet50", trainings)[0][2])
