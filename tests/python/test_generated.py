"""Runs a sample of generated scripts, and checks that their judge finds planted faults."""

import unittest
from pathlib import Path

from tests.python.generated import cases, habits, judge, messages, processes, script
from tests.running import BUILD, ROOT

PRODUCT = processes.Product(ROOT / "python", Path(BUILD))
SAMPLE = range(10)
UPDATE = "        optimizer.step()\n"
END = "dist.destroy_process_group()\n"


def case_with(*names, **settings):
    return cases.Case(habits=frozenset(names), **settings)


class Generator(unittest.TestCase):
    def test_seeds_reach_every_habit_route_and_method(self):
        drawn = [cases.draw(seed) for seed in range(300)]
        self.assertEqual({name for case in drawn for name in case.habits}, set(habits.HABITS))
        self.assertEqual({case.route for case in drawn}, set(cases.ROUTES))
        self.assertEqual({case.method for case in drawn}, set(cases.METHODS))

    def test_every_habit_changes_the_script_or_its_commands(self):
        def without_title(case):
            return script.with_instructions(case).splitlines()[1:]

        for name in habits.HABITS:
            route = "method" if name == "method_with_ddp" else "launch"
            case = case_with(name, route=route)
            self.assertNotEqual(without_title(case), without_title(case.without(name)), name)


class Sample(unittest.TestCase):
    def test_scripts_end_right_or_chorale_names_the_cause(self):
        for seed in SAMPLE:
            case = judge.for_this_torch(cases.draw(seed))
            with self.subTest(str(case)):
                judgement = judge.judge(PRODUCT, case)
                self.assertIn(judgement.verdict, judge.PASSING, f"{judgement}\n{judgement.output}")

    def test_different_rates_are_named_after_overflows_and_on_sites(self):
        for seed in 20131, 30064, 30255, 30312, 40001:
            with self.subTest(seed):
                judgement = judge.judge(PRODUCT, judge.for_this_torch(cases.draw(seed)))
                self.assertEqual(judgement[1], messages.RATES)

    def test_a_script_that_contradicts_its_method_is_named(self):
        for habit, method, kind in (
            ("bypass_ddp", "synchronous", messages.UNEQUAL_WORKERS),
            ("own_allreduce", "diloco", messages.EQUAL_WORKERS),
        ):
            case = case_with(habit, "method_with_ddp", route="method", method=method)
            self.assertEqual(judge.judge(PRODUCT, case)[:2], (judge.REJECTED, kind))

    def test_rates_that_differ_only_in_the_last_steps_of_ddp_are_named(self):
        judgement = judge.judge(PRODUCT, cases.draw(40099))
        self.assertEqual(judgement[:2], (judge.REJECTED, messages.RATES))

    def test_a_new_optimizer_with_more_parameters_keeps_the_methods_state(self):
        case = case_with("add_param_group", "replace_optimizer", route="launch", method="diloco")
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_sites_resume_with_master_weights_in_the_first_of_two_optimizers(self):
        self.assertEqual(judge.judge(PRODUCT, cases.draw(50328)).verdict, judge.RIGHT)

    def test_sites_that_differ_by_rounding_resume_without_losing_a_gradient(self):
        case = cases.draw(50272)._replace(habits=frozenset(["resume"]))
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_a_second_method_keeps_each_workers_statistics(self):
        case = cases.draw(50291)._replace(wire="f32")
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_a_second_method_gets_a_warning_only_if_gossip_is_no_exact_mean(self):
        case = cases.draw(50318)._replace(habits=frozenset(["replace_optimizer"]))
        self.assertEqual(judge.judge(PRODUCT, case)[:2], (judge.RIGHT, ""))
        self.assertIn("starts anew", judge.judge(PRODUCT, case._replace(replicas=3)).output)

    def test_a_second_method_gets_a_warning_only_within_a_period_of_local_sgd(self):
        case = cases.draw(70377)._replace(habits=frozenset(["replace_optimizer"]))
        self.assertEqual(judge.judge(PRODUCT, case)[:2], (judge.RIGHT, ""))
        within = judge.judge(PRODUCT, case._replace(period=4))
        self.assertEqual(within[:2], (judge.WARNED, "several optimizers"))

    def test_sites_resume_with_their_own_values_of_a_parameter_outside_the_method(self):
        case = cases.draw(70207)._replace(habits=frozenset(["outside_parameter", "resume"]))
        self.assertEqual(judge.judge(PRODUCT, case)[:2], (judge.REJECTED, messages.OUTSIDERS))

    def test_sites_whose_line_searches_differ_keep_their_counts_of_batches(self):
        case = cases.draw(810067)._replace(habits=frozenset(["lbfgs", "batch_norm", "mean_loss"]))
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_top_k_shows_an_overflow_to_both_optimizers(self):
        names = frozenset(["loss_scaling", "two_optimizers", "unused"])
        case = judge.for_this_torch(cases.draw(920201)._replace(habits=names))
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_sites_resume_with_the_changed_weights_as_their_shared_model(self):
        case = cases.draw(920280)._replace(habits=frozenset(["clamping", "resume"]))
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_the_summary_counts_the_exchanges_of_both_ddp_and_the_method(self):
        names = frozenset(["method_with_ddp", "outside_parameter"])
        case = cases.draw(920212)._replace(habits=names)
        self.assertEqual(judge.judge(PRODUCT, case).verdict, judge.RIGHT)

    def test_master_weights_that_differ_only_before_rounding_do_not_count_as_merged(self):
        self.assertEqual(judge.judge(PRODUCT, cases.draw(60496)).verdict, judge.RIGHT)

    def test_a_resume_is_exact_although_the_optimizer_lacks_a_frozen_layer(self):
        self.assertEqual(judge.judge(PRODUCT, cases.draw(30376)).verdict, judge.RIGHT)


class Judge(unittest.TestCase):
    """Most scripts use plain DDP, so their verdicts do not depend on chorale."""

    def verdict_after(self, line, addition, *names, **options):
        case = case_with(*names, route="plain")
        text = script.compose(case)
        self.assertIn(line, text)
        planted = text.replace(line, f"{line}{addition}\n")
        return judge.judge(PRODUCT, case, planted, **options).verdict

    def test_oracle_agrees_with_plain_ddp(self):
        names = ("adamw", "batch_norm", "clipping", "accumulation_no_sync", "sometimes_unused")
        self.assertEqual(self.verdict_after(END, "", *names), judge.RIGHT)

    def test_small_error_is_a_silent_difference(self):
        verdict = self.verdict_after(UPDATE, "        net.body.bias.data += 1e-5")
        self.assertEqual(verdict, judge.SILENT)

    def test_warning_excuses_a_difference_only_with_the_name(self):
        for name, expected in ("stem.bias", judge.WARNED), ("a layer", judge.SILENT):
            addition = (
                "        net.stem.bias.data += 0.01\n"
                f"        print('chorale: warning: {name} was unfrozen')"
            )
            self.assertEqual(self.verdict_after(UPDATE, addition, "unfreeze"), expected)

    def test_an_uncounted_collective_is_a_wrong_summary(self):
        case = case_with(method="local")
        planted = script.compose(case).replace(UPDATE, f"{UPDATE}        dist.barrier()\n")
        self.assertEqual(judge.judge(PRODUCT, case, planted).verdict, judge.WRONG_SUMMARY)

    def test_waiting_for_ever_is_a_hang(self):
        verdict = self.verdict_after(END, "import signal; signal.pause()", idle_s=2)
        self.assertEqual(verdict, judge.HANG)

    def test_exception_is_a_crash(self):
        self.assertEqual(self.verdict_after(END, "raise KeyError(0)"), judge.CRASH)

    def test_warning_about_a_right_run_is_false(self):
        verdict = self.verdict_after(END, "print('chorale: warning: the learning rates differ')")
        self.assertEqual(verdict, judge.FALSE_WARNING)
