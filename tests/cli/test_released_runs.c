/* test_released_runs.c - run folders that the releases wrote (tests/stored/RUNS.md), and files of a newer version. */
#include <math.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "tests/cli/support_program.h"

TestSuite(released_runs, .init = program_setup, .fini = program_teardown, .timeout = 600);

#define FAR "recursive-halving-doubling:order=far"
#define OVER_WORKERS "gossip:graph=[one-peer-exponential:over=workers]"
#define TIMES " --platform=ethernet-1g --profile=p100-fp32 --json"

/* Run a shell script and expect this exit code. The caller releases the outcome. */
__attribute__((format(printf, 2, 3))) static struct outcome shell(int exit_code, const char *format, ...)
{
    char script[2048];
    struct outcome outcome;
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(script, sizeof script, format, arguments);
    va_end(arguments);
    script_run(script, &outcome);
    cr_assert_eq(outcome.exit_code, exit_code, "%s: exit code %d: %s", script, outcome.exit_code, outcome.err);
    return outcome;
}

static void drop(struct outcome outcome)
{
    outcome_release(&outcome);
}

static json_t *output_of(struct outcome outcome)
{
    json_t *json = json_loads(outcome.out, 0, nullptr);
    cr_assert_not_null(json, "%s", outcome.out);
    outcome_release(&outcome);
    return json;
}

static void expect_error(struct outcome outcome, const char *fragment)
{
    expect_one_line(&outcome, fragment);
    cr_expect(contains(outcome.err, fragment), "%s", outcome.err);
    outcome_release(&outcome);
}

static void unpack(const char *release)
{
    drop(shell(0, "tar --no-same-owner -mxzf '" CHORALE_SOURCE_DIR "/tests/stored/%s/runs.tar.gz'", release));
}

static struct outcome resume(int exit_code, const char *name, const char *more)
{
    return shell(exit_code, "ONEDNN_MAX_CPU_ISA=AVX2 \"$CHORALE\" train $(cat %s/options) --out=%s --resume --json %s",
                 name, name, more);
}

static struct outcome resume_until(const char *name, size_t steps)
{
    char option[32];
    (void)snprintf(option, sizeof option, "--steps=%zu", steps);
    return resume(0, name, option);
}

/* Return the lines of a folder's log as an array. */
static json_t *log_of(const char *name, const char *suffix)
{
    return output_of(shell(0, "echo \"[$(paste -sd, %s%s/metrics.jsonl)]\"", name, suffix));
}

static void expect_close(const json_t *ours, const json_t *theirs, const char *key, double tolerance, const char *name)
{
    const double expected = number_of(theirs, key);
    cr_expect_leq(fabs(number_of(ours, key) - expected), tolerance * fabs(expected), "%s: %s is %.9g, expected %.9g",
                  name, key, number_of(ours, key), expected);
}

struct released_run {
    const char *name;
    const char *spec;   /* the method that its --allreduce resolves to, in today's spelling */
    bool has_residuals; /* These, and pages, follow the processor's order of weights, so the losses need that order. */
};

static void expect_logs_agree(const struct released_run *run, size_t earlier, bool same_backend)
{
    json_t *ours = log_of(run->name, ""), *theirs = log_of(run->name, ".expected");
    cr_assert(json_array_size(ours) == earlier + 7 && json_array_size(theirs) == earlier + 7, "%s", run->name);
    for (size_t step = 0; step < earlier + 7; step++) {
        const json_t *line = json_array_get(ours, step), *expected = json_array_get(theirs, step);
        const bool exact = step < earlier + 3 || same_backend || !run->has_residuals;
        expect_close(line, expected, "loss", exact ? 1e-4 : 0.2, run->name);
        expect_close(line, expected, "lr", 1e-9, run->name);
        expect_close(line, expected, "images", 0, run->name);
        if (json_object_get(expected, "bytes_sent") != nullptr)
            expect_close(line, expected, "bytes_sent", 0, run->name);
    }
    json_decref(ours);
    json_decref(theirs);
}

/* The second resume starts from a checkpoint of this version, which must still know the run's release. The run
 * has taken `earlier` steps more than the usual 3. */
static void expect_resumes_after(const struct released_run *run, int data_rules, size_t earlier)
{
    drop(resume_until(run->name, earlier + 5));
    json_t *ours = output_of(resume_until(run->name, earlier + 7));
    json_t *theirs = output_of(shell(0, "cat %s.expected/summary.json", run->name));
    const bool names_former_defaults = json_object_get(theirs, "resolved_method") == nullptr;
    cr_expect_str_eq(string_of(ours, "allreduce"), names_former_defaults ? run->spec : string_of(theirs, "allreduce"));
    cr_expect_str_eq(string_of(ours, "resolved_method"), run->spec);
    cr_expect_eq(integer_of(ours, "data_rules"), data_rules);
    cr_expect_eq(integer_of(ours, "resumed_at"), (json_int_t)earlier + 5);
    cr_expect_str_eq(string_of(ours, "overlap"), string_of(theirs, "overlap"));
    expect_close(ours, theirs, "bucket_bytes", 0, run->name);
    expect_close(ours, theirs, "loss_first", 1e-9, run->name);
    expect_close(ours, theirs, "steps_timed", 0, run->name);
    expect_close(ours, theirs, "quantiles_of_steps", 0, run->name);
    expect_logs_agree(run, earlier,
                      json_equal(json_object_get(json_object_get(ours, "versions"), "backend"),
                                 json_object_get(json_object_get(theirs, "versions"), "backend")));
    json_decref(ours);
    json_decref(theirs);
}

static void expect_resumes(const struct released_run *run, int data_rules)
{
    expect_resumes_after(run, data_rules, 0);
}

Test(released_runs, runs_of_e98d41f_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"last-keep", "ring", false},
                                               {"double-buffered", "double-buffered:predict=none", false},
                                               {"gossip-nodes", OVER_WORKERS, false},
                                               {"gossip-int8", OVER_WORKERS, true},
                                               {"gossip-alone", OVER_WORKERS, false},
                                               {"top-k", "one-shot", true},
                                               {"rhd", FAR, false}};
    unpack("e98d41f");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 1);
    /* Each step of this gossip sends one model, and the release's log has no running total. */
    json_t *summary = output_of(shell(0, "cat gossip-nodes/summary.json"));
    cr_expect_eq(integer_of(summary, "bytes_sent_per_step"), 4 * integer_of(summary, "parameters"));
    cr_expect_eq(integer_of(summary, "bytes_sent"), 4 * integer_of(summary, "parameters") * 7);
    json_decref(summary);
}

Test(released_runs, runs_of_81d4c50_continue_as_in_that_release)
{
    static const struct released_run runs[] = {
        {"rhd", FAR, false}, {"diloco", "diloco:inner=[" FAR "],period=2", false}, {"sgp", "sgp", true}};
    unpack("81d4c50");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 2);
}

Test(released_runs, runs_of_0_3_0_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"diloco", "diloco:inner=recursive-halving-doubling,period=2", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"auto", "auto", false}};
    unpack("0.3.0");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 3);
}

Test(released_runs, runs_of_0_4_0_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"diloco", "diloco:inner=recursive-halving-doubling,period=2", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"auto", "auto", false},
                                               {"trees", "trees:file=slow.trees", false}};
    unpack("0.4.0");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 4);
    cr_assert_eq(setenv("CHORALE_PLATFORM", "platform-unequal.txt", 1), 0);
    expect_resumes(&(struct released_run){"sites", "hierarchical", false}, 4);
    json_t *summary = output_of(shell(0, "cat sites/summary.json"));
    cr_expect_str_eq(string_of(summary, "sites"), "2x1/1x1");
    json_decref(summary);
}

Test(released_runs, runs_of_0_5_0_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"diloco", "diloco:inner=recursive-halving-doubling,period=2", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"auto", "auto", false},
                                               {"trees", "trees:file=slow.trees", false},
                                               {"local-bf16", "local:period=2", false},
                                               {"gossip-f16", "gossip", false}};
    unpack("0.5.0");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 4);
    cr_assert_eq(setenv("CHORALE_PLATFORM", "platform-unequal.txt", 1), 0);
    expect_resumes(&(struct released_run){"sites", "hierarchical", false}, 4);
}

Test(released_runs, runs_of_0_6_0_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"diloco", "diloco:inner=recursive-halving-doubling,period=2", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"auto", "auto", false},
                                               {"trees", "trees:file=slow.trees", false},
                                               {"local-bf16", "local:period=2", false},
                                               {"gossip-f16", "gossip", false},
                                               {"double-buffered", "double-buffered:predict=none", false}};
    unpack("0.6.0");
    drop(shell(0, "head -n 1 rhd/checkpoint-000000003 | grep -q '^chorale checkpoint 6,'"));
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 4);
    cr_assert_eq(setenv("CHORALE_PLATFORM", "platform-unequal.txt", 1), 0);
    expect_resumes(&(struct released_run){"sites", "hierarchical", false}, 4);
}

/* The run has two nodes, which this platform puts into two sites. */
Test(released_runs, their_runs_ignore_sites)
{
    unpack("0.3.0");
    drop(shell(0, "cp -r auto simulated"));
    json_t *simulated = output_of(resume(0, "simulated", "--steps=4 --platform=aws-regions --profile=p100-fp32"));
    cr_expect_null(json_string_value(json_object_get(simulated, "sites")));
    json_decref(simulated);
    cr_assert_eq(setenv("CHORALE_PLATFORM", "aws-regions", 1), 0);
    expect_resumes(&(struct released_run){"auto", "auto", false}, 3);
}

/* Expect every value of `stored` in `ours`, which may have more fields. The simulator's own effort may differ. */
static void expect_holds(const json_t *ours, json_t *stored, const char *name)
{
    const char *key;
    json_t *inner;
    if (json_is_object(stored)) {
        json_object_foreach(stored, key, inner)
        {
            if (strcmp(key, "wall_s") != 0 && strcmp(key, "engine") != 0 && strcmp(key, "events") != 0)
                expect_holds(json_object_get(ours, key), inner, key);
        }
    } else if (json_is_array(stored)) {
        cr_expect_eq(json_array_size(ours), json_array_size(stored), "%s", name);
        for (size_t i = 0; i < json_array_size(stored); i++)
            expect_holds(json_array_get(ours, i), json_array_get(stored, i), name);
    } else if (json_is_real(stored)) {
        const double found = json_number_value(ours), expected = json_real_value(stored);
        cr_expect(json_is_number(ours) && fabs(found - expected) <= 1e-9 * fabs(expected),
                  "%s is %.12g, expected %.12g", name, found, expected);
    } else {
        cr_expect(json_equal(ours, stored), "%s differs", name);
    }
}

static void expect_output_holds(struct outcome ours, struct outcome stored, const char *name)
{
    json_t *found = output_of(ours), *expected = output_of(stored);
    expect_holds(found, expected, name);
    json_decref(found);
    json_decref(expected);
}

/* Run the command line in NAME.options, and expect all that the release printed for it. */
static void expect_prints_as_released(const char *name)
{
    expect_output_holds(shell(0, "\"$CHORALE\" $(cat %s.options)", name), shell(0, "cat %s.json", name), name);
}

/* The output of --add-times has the whole summary and the whole platform. */
static void expect_times_as_in(const char *release)
{
    unpack(release);
    expect_prints_as_released("allreduce");
    expect_prints_as_released("train");
    expect_prints_as_released("added");
}

/* The simulator of 0.3.0 did not overlap the buckets, so the expected step is that of 0.8.0 for the same files. */
Test(released_runs, a_summary_a_fitted_platform_and_a_profile_of_0_3_0_give_its_times)
{
    unpack("0.3.0");
    drop(shell(0, "cp '" CHORALE_SOURCE_DIR "/tests/stored/0.8.0/sim-train-with-0.3.0.json' train.json"));
    expect_prints_as_released("allreduce");
    expect_prints_as_released("train");
    expect_prints_as_released("added");
}

Test(released_runs, those_of_0_4_0_and_its_trees_sites_and_tables_give_its_times)
{
    expect_times_as_in("0.4.0");
    expect_prints_as_released("invented");
    expect_prints_as_released("unequal");
}

Test(released_runs, those_of_0_5_0_and_its_profile_with_a_kind_give_its_times)
{
    expect_times_as_in("0.5.0");
    drop(shell(0, "grep -qx 'kind cpu' profile.txt"));
    expect_prints_as_released("invented");
    expect_prints_as_released("unequal");
}

Test(released_runs, those_of_0_6_0_and_its_work_slow_hosts_and_channels_give_its_times)
{
    expect_times_as_in("0.6.0");
    expect_prints_as_released("invented");
    expect_prints_as_released("unequal");
    drop(shell(0,
               "grep -q ' work=' layers.txt && grep -q '^slow ' faulty.parsed && grep -q '^channels ' faulty.parsed"));
    expect_prints_as_released("layers");
    drop(shell(0, "\"$CHORALE\" parse network faulty.txt | cmp - faulty.parsed"));
}

Test(released_runs, those_of_0_7_0_and_its_limits_of_connections_and_adapters_give_its_times)
{
    expect_times_as_in("0.7.0");
    drop(shell(0, "grep -q '^connection ' limits.txt && grep -q '^adapter ' limits.txt"));
    expect_prints_as_released("connection");
    expect_prints_as_released("adapter");
    drop(shell(0, "\"$CHORALE\" parse network limits.txt | cmp - limits.txt"));
}

static void expect_weights_read_whole(const char *release)
{
    unpack(release);
    json_t *ours = output_of(shell(0, "\"$CHORALE\" $(cat eval.options)"));
    json_t *theirs = output_of(shell(0, "cat eval.json"));
    expect_close(ours, theirs, "test_loss", 1e-5, "eval");
    cr_assert_eq(json_object_del(theirs, "test_loss"), 0); /* Its last bits depend on the processor. */
    expect_holds(ours, theirs, "eval");
    json_decref(ours);
    json_decref(theirs);
    drop(shell(0, "\"$CHORALE\" convert --init=model.safetensors --save=again.safetensors && "
                  "cmp model.safetensors again.safetensors"));
}

Test(released_runs, a_safetensors_file_of_0_4_0_is_read_whole)
{
    expect_weights_read_whole("0.4.0");
}

Test(released_runs, a_safetensors_file_of_0_5_0_is_read_whole)
{
    expect_weights_read_whole("0.5.0");
}

Test(released_runs, a_safetensors_file_of_0_6_0_is_read_whole)
{
    expect_weights_read_whole("0.6.0");
}

/* The header is the JSON after the first line, which has 62 bytes and states its length. */
static void expect_header_read_whole(const char *file)
{
    expect_output_holds(shell(0, "\"$CHORALE\" data inspect %s", file),
                        shell(0, "tail -c +63 %s | head -c $(head -n 1 %s | cut -c 30-39)", file, file), file);
}

static void expect_headers_read_whole(const char *release)
{
    static const char *const files[] = {"rhd/checkpoint-000000003", "sgp/checkpoint-000000003", "diloco/final-model"};
    unpack(release);
    for (size_t k = 0; k < countof(files); k++)
        expect_header_read_whole(files[k]);
}

Test(released_runs, runs_of_0_7_0_are_read_whole_and_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"diloco", "diloco:inner=recursive-halving-doubling,period=2", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"double-buffered", "double-buffered:predict=none", false}};
    expect_headers_read_whole("0.7.0");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 4);
}

Test(released_runs, runs_of_0_8_0_are_read_whole_and_continue_as_in_that_release)
{
    static const struct released_run runs[] = {
        {"rhd", "recursive-halving-doubling", false},
        {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
        {"double-buffered", "double-buffered:predict=none", false},
        {"predicted", "double-buffered:predict=local", false},
        {"gradient-tracking", "gradient-tracking:graph=one-peer-exponential", false},
        {"sparta", "sparta", false}};
    unpack("0.8.0");
    expect_header_read_whole("rhd/checkpoint-000000003");
    expect_header_read_whole("diloco/final-model");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 4);
}

/* The resumed steps include an outer step. */
Test(released_runs, runs_of_0_8_0_keep_their_default_periods_and_outer_optimizers)
{
    unpack("0.8.0");
    expect_resumes_after(&(struct released_run){"diloco", "diloco", false}, 4, 55);
    expect_resumes_after(&(struct released_run){"noloco", "noloco", false}, 4, 95);
}

/* The order of the outer steps depends on timing. So the test spells out that release's defaults, which a resumed
 * run accepts only if they are its own. */
Test(released_runs, an_asynchronous_diloco_of_0_8_0_keeps_its_outer_momentum)
{
    unpack("0.8.0");
    json_t *resumed = output_of(resume_until("async-diloco", 62));
    drop(resume(0, "async-diloco", "--steps=63 --allreduce=diloco:inner=newest,period=30,rate=0.7,momentum=0.9"));
    cr_expect_eq(integer_of(resumed, "resumed_at"), 58);
    cr_expect_eq(integer_of(resumed, "steps"), 62);
    json_decref(resumed);
}

Test(released_runs, the_platforms_profile_schedule_and_weights_of_0_8_0_are_read_whole)
{
    static const char *const names[] = {"allreduce", "train", "added", "invented", "unequal"};
    expect_weights_read_whole("0.8.0");
    for (size_t k = 0; k < countof(names); k++)
        expect_output_holds(shell(0, "\"$CHORALE\" $(cat %s.options)", names[k]), shell(0, "cat %s.json", names[k]),
                            names[k]);
}

Test(released_runs, runs_of_0_9_0_are_read_whole_and_continue_as_in_that_release)
{
    static const struct released_run runs[] = {{"rhd", "recursive-halving-doubling", false},
                                               {"sgp", "sgp:graph=[matrix:file=graph.txt]", true},
                                               {"double-buffered", "double-buffered:predict=local", false},
                                               {"auto", "auto", false},
                                               {"quantized", "ring", true}};
    unpack("0.9.0");
    drop(shell(0, "head -n 1 rhd/checkpoint-000000003 | grep -q '^chorale checkpoint 7,'"));
    expect_header_read_whole("rhd/checkpoint-000000003");
    expect_header_read_whole("sgp/checkpoint-000000003");
    for (size_t k = 0; k < countof(runs); k++)
        expect_resumes(&runs[k], 5);
    expect_resumes_after(&(struct released_run){"diloco", "diloco", false}, 5, 55);
}

Test(released_runs, the_summary_platform_profile_and_weights_of_0_9_0_are_read_whole)
{
    expect_times_as_in("0.9.0");
    drop(shell(0, "grep -q '\"summary_version\": 6' diloco/summary.json"));
    expect_weights_read_whole("0.9.0");
}

Test(released_runs, headers_of_0_3_0_are_read_whole)
{
    expect_headers_read_whole("0.3.0");
}

Test(released_runs, headers_of_0_4_0_are_read_whole)
{
    expect_headers_read_whole("0.4.0");
}

Test(released_runs, headers_of_0_5_0_are_read_whole)
{
    expect_headers_read_whole("0.5.0");
}

Test(released_runs, headers_of_0_6_0_are_read_whole)
{
    expect_headers_read_whole("0.6.0");
}

Test(released_runs, the_former_meaning_is_reported_and_explicit_options_are_compared)
{
    unpack("81d4c50");
    expect_error(resume(2, "rhd", "--steps=4 --allreduce=rhd:order=near"), "was made with --allreduce=" FAR);
    /* Another version of oneDNN adds a note. */
    expect_error(resume(0, "rhd", "--steps=4 2>err; code=$?; grep -v 'rounding may differ' err >&2; exit $code"),
                 "continues unchanged with --allreduce=" FAR);
    struct outcome outcome = resume(0, "rhd", "--steps=5 --allreduce=rhd:order=far --last=drop");
    cr_expect_not(contains(outcome.err, "earlier release"), "%s", outcome.err);
    outcome_release(&outcome);
    /* A run of this version has no former meaning. */
    drop(shell(0, "\"$CHORALE\" train $(cat rhd/options) --allreduce=rhd:order=far --steps=1 --out=new && "
                  "cp rhd/options new"));
    expect_error(resume(2, "new", "--steps=2"), "was made with --allreduce=" FAR);
}

Test(released_runs, files_are_inspected_as_stored)
{
    unpack("e98d41f");
    json_t *header = output_of(shell(0, "\"$CHORALE\" data inspect double-buffered/checkpoint-000000003"));
    cr_expect(json_is_true(json_object_get(header, "in_flight")));
    json_decref(header);
    unpack("81d4c50");
    header = output_of(shell(0, "\"$CHORALE\" data inspect diloco/final-model"));
    cr_expect_eq(integer_of(header, "step"), 3);
    json_decref(header);
}

/* The oracle is a copy of the folder whose summary has today's version and the explicit spec. */
static void expect_times_of(const char *name, const char *spec)
{
    char path[256];
    json_t *summary = output_of(shell(0, "cp -r %s today && cat today/summary.json", name));
    cr_assert_eq(json_object_set_new(summary, "allreduce", json_string(spec)), 0);
    cr_assert_eq(json_object_set_new(summary, "resolved_method", json_string(spec)), 0);
    cr_assert_eq(json_object_set_new(summary, "accumulate", json_integer(1)), 0);
    cr_assert_eq(json_object_set_new(summary, "summary_version", json_integer(6)), 0);
    cr_assert_eq(json_dump_file(summary, "today/summary.json", 0), 0);
    (void)snprintf(path, sizeof path, "\"$CHORALE\" train --nodes=%s --add-times=", string_of(summary, "nodes"));
    json_t *expected = output_of(shell(0, "%stoday" TIMES " && rm -r today", path));
    json_t *ours = output_of(shell(0, "%s%s" TIMES, path, name));
    cr_expect_gt(json_object_size(json_object_get(ours, "simulated_s")), 0);
    cr_expect(json_equal(json_object_get(ours, "simulated_s"), json_object_get(expected, "simulated_s")), "%s", name);
    cr_expect_null(json_object_get(ours, "summary_version"), "the stored settings keep their spelling and version");
    json_decref(summary);
    json_decref(expected);
    json_decref(ours);
}

Test(released_runs, added_times_have_the_former_meaning)
{
    unpack("e98d41f");
    expect_times_of("gossip-nodes", OVER_WORKERS);
    expect_times_of("last-keep.expected", "ring");
    struct outcome outcome = resume(0, "gossip-nodes", "--steps=4");
    cr_expect_not(contains(outcome.err, "metrics.jsonl"), "%s", outcome.err);
    outcome_release(&outcome);
    unpack("81d4c50");
    drop(shell(0, "sed -i 's/\"nodes\": \"1x4\"/\"nodes\": \"2x2\"/' rhd/summary.json")); /* Here the order matters. */
    expect_times_of("rhd", FAR);
}

static void expect_meetings_repeat(const char *release)
{
    unpack(release);
    json_t *theirs = output_of(shell(0, "cat meetings/summary.json"));
    json_t *ours =
        output_of(shell(0, "printf %%s \"$(cat meetings/meetings.txt)\" >no-newline.txt && \"$CHORALE\" train "
                           "$(cat meetings/options) --steps=7 --meetings=no-newline.txt --out=new --json"));
    expect_close(ours, theirs, "loss_last", 1e-2, "meetings");
    expect_close(ours, theirs, "bytes_sent", 0, "meetings");
    json_decref(ours);
    json_decref(theirs);
    expect_error(shell(2,
                       "sed -i 1s/meetings-1/meetings-4/ no-newline.txt && \"$CHORALE\" train $(cat meetings/options) "
                       "--steps=7 --meetings=no-newline.txt --out=newer"),
                 "no-newline.txt: the list was written by a newer chorale");
}

Test(released_runs, a_list_of_meetings_repeats_its_run)
{
    expect_meetings_repeat("81d4c50");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.3.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.4.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.5.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.6.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.7.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.8.0");
    drop(shell(0, "rm -r ./*"));
    expect_meetings_repeat("0.9.0");
}

/* The meetings of a live run depend on timing, so only the stored ones can be compared. */
static void expect_live_run_resumes_and_repeats(const char *release)
{
    unpack(release);
    drop(shell(0, "head -n 1 live.expected/meetings.txt | grep -q '^chorale-meetings-2 '"));
    json_t *theirs = output_of(shell(0, "cat live.expected/summary.json"));
    json_t *repeated = output_of(shell(0, "\"$CHORALE\" train $(cat live/options) --steps=7 --out=new --json "
                                          "--meetings=live.expected/meetings.txt"));
    expect_close(repeated, theirs, "bytes_sent", 0, "live");
    expect_close(repeated, theirs, "steps", 0, "live");
    cr_expect(json_equal(json_object_get(repeated, "meetings_hash"), json_object_get(theirs, "meetings_hash")));
    drop(shell(0, "cp live/metrics.jsonl stored.jsonl"));
    json_t *resumed = output_of(resume(0, "live", "--steps=7"));
    cr_expect_eq(integer_of(resumed, "resumed_at"), 3);
    cr_expect_eq(integer_of(resumed, "steps"), 7);
    drop(shell(0, "head -n 2 stored.jsonl >first.jsonl && head -n 2 live/metrics.jsonl | cmp - first.jsonl"));
    json_decref(theirs);
    json_decref(repeated);
    json_decref(resumed);
}

Test(released_runs, a_live_run_of_0_5_0_resumes_and_its_list_repeats_it)
{
    expect_live_run_resumes_and_repeats("0.5.0");
}

Test(released_runs, a_live_run_of_0_6_0_resumes_and_its_list_repeats_it)
{
    expect_live_run_resumes_and_repeats("0.6.0");
}

Test(released_runs, a_list_of_0_6_0_repeats_the_death_of_a_worker)
{
    unpack("0.6.0");
    drop(shell(0, "head -n 1 death/meetings.txt | grep -q '^chorale-meetings-3 ' && grep -qw die death/meetings.txt"));
    json_t *theirs = output_of(shell(0, "cat death/summary.json"));
    json_t *ours =
        output_of(shell(0, "\"$CHORALE\" train $(cat death/options) --meetings=death/meetings.txt --out=new --json"));
    expect_close(ours, theirs, "steps", 0, "death");
    expect_close(ours, theirs, "bytes_sent", 0, "death");
    expect_holds(json_object_get(ours, "meetings_hash"), json_object_get(theirs, "meetings_hash"), "meetings_hash");
    const char *hash_of_dead = json_string_value(json_array_get(json_object_get(ours, "parameter_hash"), 0));
    cr_expect_str_eq(hash_of_dead, "0000000000000000");
    json_decref(theirs);
    json_decref(ours);
}

Test(released_runs, files_of_a_newer_version_are_refused_and_left_alone)
{
    static const char *const files[] = {"checkpoint-000000009", "checkpoint-000000001.worker-0", "final-model"};
    static const char *const ways[] = {"--out=rhd --resume", "--resume=rhd/checkpoint-000000003",
                                       "--out=other --resume=rhd", "--out=rhd"};
    unpack("81d4c50");
    for (size_t k = 0; k < countof(ways); k++) {
        char message[128];
        const char *file = files[k % 3];
        (void)snprintf(message, sizeof message, "rhd/%s: written by a newer chorale (version 10,", file);
        drop(shell(0, "echo 'chorale checkpoint 10 of another layout' >rhd/%s && cksum rhd/* >sums", file));
        expect_error(shell(2, "\"$CHORALE\" train $(cat rhd/options) --steps=9 %s", ways[k]), message);
        drop(shell(0, "cksum rhd/* | cmp - sums && rm rhd/%s", file));
    }
    drop(shell(0, "sed -i '1s/{/{\"summary_version\": 8,/' rhd/summary.json && cksum rhd/* >sums"));
    expect_error(shell(2, "\"$CHORALE\" train --add-times=rhd" TIMES), "rhd/summary.json: written by a newer chorale");
    drop(shell(0, "cksum rhd/* | cmp - sums"));
}

/* ---- options and fields of e98d41f ---- */

/* With --bn=sync, three workers equal one worker with their global batch. The last batch leaves one worker empty. */
Test(released_runs, a_kept_last_batch_weighs_all_images_equally)
{
    static const char options[] = "\"$CHORALE\" train --model=cnn --data=data --image-size=16 --threads=1 --eval=never "
                                  "--lr=0.01 --lr-batch=0 --lr-schedule=constant --last=keep --steps=7 --json";
    unpack("e98d41f");
    drop(shell(0, "%s -n 1 --batch=12 --out=one", options));
    json_t *summary = output_of(shell(0, "%s -n 3 --batch=4 --bn=sync --loaders=2 --out=three", options));
    cr_expect_str_eq(string_of(json_object_get(summary, "data"), "last"), "keep");
    json_t *one = log_of("one", ""), *three = log_of("three", "");
    for (size_t step = 0; step < 7; step++) {
        cr_expect_eq(integer_of(json_array_get(three, step), "images"), step == 4 ? 2 : 12);
        expect_close(json_array_get(three, step), json_array_get(one, step), "loss", 1e-3, "three workers");
    }
    json_t *real = output_of(shell(0, "%s -n 3 --batch=2 --accumulate=2 --shard=fixed --out=real", options));
    json_t *simulated =
        output_of(shell(0, "%s -n 3 --batch=2 --accumulate=2 --shard=fixed --out=simulated" TIMES, options));
    cr_expect(json_equal(json_object_get(real, "parameter_hash"), json_object_get(simulated, "parameter_hash")));
    json_decref(summary);
    json_decref(one);
    json_decref(three);
    json_decref(real);
    json_decref(simulated);
}
