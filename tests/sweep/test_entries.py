"""Follows entries and recorded commands through sweeps whose workers are stand-ins."""

import json
import os
import pathlib
import shlex

from chorale.results import networks, runs
from tests.sweep import stand_ins

ON_CLUSTER = "--launcher=slurm --gpus-per-node=2 --data=synthetic"


class Case(stand_ins.InWorld):
    def sweep(self, line, code=0, **variables):
        outcome = self.world.sweep(shlex.split(line), **variables)
        self.assertEqual(outcome["code"], code, self.world.messages)
        return outcome

    def trainings(self, spec):
        """Return the words of each real run of this spec."""
        commands = [line.split() for line in self.world.commands]
        return [each for each in commands if {f"--allreduce={spec}", "--eval=never"} <= set(each)]

    def assert_rejects(self, line, code, cause):
        self.sweep(line, code)
        self.assertRegex(self.world.messages, f"^sweep: .*{cause}.*\n$")


class Entries(Case):
    def test_entries_share_a_ranking_but_no_run(self):
        line = "ring --entry='rhd --bucket=2M' --entry='ring --bucket=3M' --bucket=1M -n1,2"
        self.sweep(line)
        found = networks.of_sweeps(["out/runs.csv"])
        self.assertEqual([each.mode for each in found], ["emulated", "simulated"])
        for network in found:  # The stand-ins report the bucket that they were given.
            self.assertEqual(
                {cell.spec: cell.row["bucket_bytes"] for cell in network.cells},
                {
                    "ring": "1M",
                    "recursive-halving-doubling --bucket=2M": "2M",
                    "ring --bucket=3M": "3M",
                },
            )
        self.assertEqual(self.sweep(line)["commands"], [])

    def test_the_default_sweep_adds_forward_overlap_and_four_bits(self):
        rows = [row for row in self.sweep("-n3")["rows"] if row["entry_options"]]
        found = [(row["mode"], row["allreduce"], row["entry_options"]) for row in rows]
        forward, few_bits = ("hierarchical", "overlap=forward"), ("auto", "wire=quantized")
        simulated = [("simulated", *forward), ("simulated", *few_bits)]
        simulated.append(("simulated", "recursive-halving-doubling", "overlap=forward"))
        simulated.append(("simulated", "ring", "wire=f16"))
        simulated.append(("simulated", "gossip:order=overlapped", "wire=quantized:bits=2"))
        self.assertEqual(found, [*simulated, *simulated, ("emulated", *forward)])
        self.assertNotIn("--bucket", " ".join(self.world.commands))
        self.sweep("-n3 --overlap=none")
        self.assertNotIn("forward", " ".join(self.world.commands))

    def test_further_algorithms_are_only_for_the_report_until_they_are_named(self):
        def featured():
            found = networks.of_sweeps(["out/runs.csv"])
            shown = networks.featured(found, runs.provenance("out/runs.csv"))
            return {cell.spec for cell in networks.cells_of(shown)}

        modes = [row["mode"] for row in self.sweep("")["rows"] if row["allreduce"] == "naive"]
        self.assertEqual(modes, ["simulated"] * 12)
        usual = featured()
        self.assertEqual(len(usual), 10)
        again = self.sweep("")["commands"]  # It asks only for the periods of the measured methods.
        self.assertEqual([line for line in again if " --steps=1 " not in line], [])
        self.sweep("naive --modes=simulated")
        self.assertEqual(featured(), {*usual, "naive"})

    def test_a_batch_job_runs_each_entry_with_its_options(self):
        line = f"ring --entry='ring --wire=f16' -n2 {ON_CLUSTER}"
        self.sweep(line)
        (job,) = pathlib.Path("out/jobs").resolve().iterdir()
        self.sweep(f"{line} --job={job}", **stand_ins.ALLOCATION)
        rows = self.sweep(line)["rows"][1:]
        found = [(row["entry_options"], row["wire"]) for row in rows]
        self.assertEqual(found, [("", "f32"), ("wire=f16", "f16")])
        self.assertEqual(self.world.commands, [])

    def test_a_row_names_no_option_that_had_no_effect(self):
        outcome = self.sweep("--entry='ring --inject=straggler=0:2' -n3 --modes=simulated")
        self.assertEqual([row["entry_options"] for row in outcome["rows"]], ["", ""])
        self.assertEqual(outcome["unused"], ["--inject"])
        self.assertIn("add --simulated-inject", self.world.messages)

    def test_a_wrong_entry_gets_one_line(self):
        for entry, cause in (
            ("", "begin with an algorithm"),
            ("--wire=f16", "begin with an algorithm"),
            ("ring --batch=3", "all algorithms share --batch"),
            ("ring --buckit=1M", r"did you mean --bucket\?$"),
            ("ring --overlap=never-ever", "overlap"),
            ("ring --inject=", "no value"),
            ("ring 'a", "quotation"),
        ):
            self.assert_rejects(shlex.quote(f"--entry={entry}"), 2, cause)
        self.assertFalse(os.path.exists("out"))


class Rows(Case):
    def test_gpus_without_peer_access_are_ranked(self):
        self.world.further_results = {"peer_access": False}
        self.sweep("ring,gossip -n3 --modes=measured --device=cuda")
        (network,) = networks.of_sweeps(["out/runs.csv"])
        found = [(len(place.beats), place.cell.mark) for place in network.rankings[3]]
        self.assertEqual(found, [(1, ""), (0, "")])
        self.assertIn("no peer access", network.own_assumptions)

    def test_a_method_over_a_library_is_launched_like_the_library(self):
        spec = "double-buffered:inner=mpi"
        row = self.sweep(f"ring {spec} -n3 {ON_CLUSTER}", **stand_ins.ALLOCATION)["rows"][-1]
        (words,) = self.trainings(spec)
        self.assertIn("--mpi=pmix", words)
        self.assertNotIn("--overlap=none", words)
        self.assertEqual((row["schedule"], row["transport"], row["host_ms"]), ("mpi", "", ""))
        self.assertIn("+modules", row["key"])

        line = f"local:inner=nccl -n5 {ON_CLUSTER}"
        self.sweep(line, 1, **stand_ins.ALLOCATION)
        self.assertIn("needs GPU memory", self.world.messages)
        self.sweep(f"{line} --device=cuda", **stand_ins.ALLOCATION)
        network_tests = [len(self.trainings(each)) for each in ("nccl", "ring")]
        self.assertEqual(network_tests, [1, 0])

    def test_a_model_without_images_has_no_pixels(self):
        self.world.further_results = {"image_size": 0}
        self.sweep("ring -n3 --modes=emulated --parameters=1M --pass=20ms")
        self.assertNotIn("px", networks.of_sweeps(["out/runs.csv"])[0].setup)

    def test_times_of_the_simulator_of_0_7_0_are_neither_reused_nor_ranked_with_todays(self):
        line = "-n3 --modes=simulated --keep"
        self.sweep(f"ring naive {line}")
        table = pathlib.Path("out/runs.csv")
        table.write_text(table.read_text().replace("defaults=0.10.0", "defaults=0.6.0"))
        self.sweep(f"ring gossip {line}")
        self.assertIn(" 0 done before", self.world.messages)
        rankings = [set(each.labels) for each in networks.of_sweeps(["out/runs.csv"])]
        self.assertCountEqual(rankings, [{"ring", "naive"}, {"ring", "gossip"}])

    def test_a_repeated_platform_adds_to_the_list(self):
        self.sweep("ring -n3 --modes=simulated --platform=ideal --platform=aws-p3")
        rows = [row for row in runs.load("out/runs.csv") if row["workers"] == "3"]
        self.assertEqual([row["platform"] for row in rows], ["ideal", "aws-p3"])

    def test_a_count_gets_other_bandwidths_once_it_is_the_largest(self):
        for counts, wanted in ("3,5", {"5"}), ("3", {"3", "5"}):
            rows = self.sweep(f"ring,gossip --modes=simulated --gpus-per-node=2 -n{counts}")["rows"]
            self.assertEqual({row["workers"] for row in rows if row["steps_by_bandwidth"]}, wanted)

    def test_only_an_option_of_training_adds_real_training(self):
        for option, trains in ("", False), ("--image-size=32", True), ("--device=cuda", True):
            rows = self.sweep(f"ring -n2 {option}")["rows"]
            self.assertEqual("measured" in {row["mode"] for row in rows}, trains, option)


class Recompute(Case):
    def send(self, line, **variables):
        outcome = self.sweep(line, **variables)
        os.rename("out", "sent")
        return outcome

    def test_a_command_keeps_its_options_and_its_environment(self):
        line = "gossip -n3 --as-library"
        first = self.sweep(line, CHORALE_CONNECTIONS="2")
        self.send(f"{line} --retry", CHORALE_CONNECTIONS="2")
        self.assertEqual(
            self.sweep("--recompute=sent", CHORALE_CONNECTIONS="5")["rows"], first["rows"]
        )
        self.assertIn("command 1 of 1", self.world.messages)

    def test_a_cluster_is_the_recipients_own(self):
        self.send(f"ring -n3 {ON_CLUSTER} --interface=ib0", **stand_ins.ALLOCATION)
        self.assert_rejects("--recompute=sent", 2, "add your own --launcher")
        self.sweep("--recompute=sent --launcher=mpirun --hostfile=hosts")
        (words,) = self.trainings("ring")
        self.assertEqual(words[:5], ["mpirun", "-n", "3", "--host", "n1:2,n2:1"])
        self.assertNotIn("--interface=ib0", words)

    def test_a_folder_chooses_no_launcher_and_no_output(self):
        first = self.send("ring -n3 --modes=replayed")
        path = pathlib.Path("sent/commands.json")
        document = json.loads(path.read_text())
        document["commands"][0]["options"].update(launcher="other {workers}", name="elsewhere")
        path.write_text(json.dumps(document))
        self.assertEqual(self.sweep("--recompute=sent"), first)

    def test_the_command_of_an_earlier_release_is_kept_and_named(self):
        self.sweep("ring -n3 --modes=simulated")
        os.remove("out/commands.json")
        self.send("naive -n3 --modes=simulated")
        self.sweep("--recompute=sent")
        self.assertRegex(self.world.messages, "warning: .* skips .* ring -n3")

    def test_an_unusable_folder_gets_one_line(self):
        self.assert_rejects("--recompute=out", 2, "name a new folder")
        self.assert_rejects("--recompute=sent", 1, "no such folder")
        os.mkdir("sent")
        self.assert_rejects("--recompute=sent", 1, "no commands are recorded")
        wrong = ([3], [{"options": 3}], [{"options": {"future": "1"}}])
        for text in [
            "{",
            '{"format": 2}',
            *(json.dumps({"format": 1, "commands": each}) for each in wrong),
        ]:
            pathlib.Path("sent/commands.json").write_text(text)
            self.assert_rejects("--recompute=sent", 1, "damaged, or from a newer")
