/* test_replicas.c - chorale train --platform. Real processes are the oracle of its bits, and closed forms of its times. */
#include <math.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"
#include "tests/nn/support_variants.h"

/* An epoch has 25 / n steps, so most runs cross an epoch's end. */
#define SMALL "train --data=. --model=cnn --image-size=9 --batch=2 --lr=0.02 --lr-batch=0 --steps=10 "
#define TIMED SMALL "--profile=profile "

static void setup(void)
{
    program_setup();
    put_set();
    program_write("profile",
                  "model big parameters=3000\ndevice abacus\nkind cpu\nstep fixed=1s per_image=0s backward=0.5\n");
    program_write("slow", "platform slow\nnode workers=1\nlink intra latency=0us bandwidth=infGB/s\n"
                          "link inter latency=0us bandwidth=0.008MB/s\nreduce cost=0ns/B\nencode cost=0ns/B\n");
}

TestSuite(replicas, .init = setup, .fini = program_teardown, .timeout = 7200);

__attribute__((format(printf, 1, 2))) static json_t *run(const char *format, ...)
{
    char options[900], words[1024];
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(options, sizeof options, format, arguments);
    va_end(arguments);
    (void)snprintf(words, sizeof words, "%s --json", options);
    return program_json(words);
}

static json_t *read_log(const char *path)
{
    FILE *file = fopen(path, "r");
    json_t *lines = json_array();
    cr_assert_not_null(file, "%s", path);
    for (json_t *line; (line = json_loadf(file, JSON_DISABLE_EOF_CHECK, nullptr)) != nullptr;)
        json_array_append_new(lines, line);
    (void)fclose(file);
    return lines;
}

static bool same(const json_t *a, const json_t *b, const char *key)
{
    return json_equal(json_object_get(a, key), json_object_get(b, key));
}

static double seconds(const json_t *object, const char *key)
{
    return number_of(json_object_get(object, "simulated_s"), key);
}

/* Run a script that must succeed, and expect `fragment` in its output. */
static void expect_output(const char *script, const char *fragment)
{
    struct outcome outcome;
    script_run(script, &outcome);
    cr_expect(outcome.exit_code == 0 && contains(outcome.out, fragment), "%s: %s%s", script, outcome.out, outcome.err);
    outcome_release(&outcome);
}

/* ---- bits ---- */

static void compare_logs(const char *options, bool exact)
{
    const char *const keys[] = {
        "step", "epoch", "loss", "lr", "bytes_sent", "consensus", exact ? "top1" : "top1_average"};
    json_t *real = read_log("real/metrics.jsonl"), *one = read_log("one/metrics.jsonl");
    cr_assert(json_array_size(real) == 10 && json_array_size(one) == 10);
    for (size_t step = 0; step < 10; step++) {
        const json_t *a = json_array_get(real, step), *b = json_array_get(one, step);
        for (size_t k = 0; k < countof(keys); k++)
            cr_expect(json_object_get(a, keys[k]) == nullptr ? json_object_get(b, keys[k]) == nullptr
                                                             : same(a, b, keys[k]),
                      "%s: %s in step %zu", options, keys[k], step);
        cr_expect_eq(json_object_get(a, "top1") != nullptr, step % 3 == 2 || step == 9, "%s: step %zu", options, step);
    }
    json_decref(real);
    json_decref(one);
}

/* For the stand-in's size, auto can select an algorithm that refuses the wire format. So auto times the learnt model. */
static const char *command_for(const char *options)
{
    return contains(options, "--allreduce=auto") ? SMALL : TIMED;
}

/* Only two of the three runs evaluate on the way, which must not change the results. */
static void compare(const char *options)
{
    static const char *const keys[] = {"parameter_hash",      "state_hash", "loss_last",         "bytes_sent",
                                       "bytes_sent_per_step", "test_loss",  "test_loss_average", "top1_of_workers",
                                       "top1_worst",          "consensus",  "wire_error",        "workers"};
    json_t *real = run(SMALL "%s --threads=1 --eval=3 --out=real --checkpoint=never", options);
    json_t *one = run("%s%s --threads=1 --eval=3 --out=one --platform=ideal", command_for(options), options);
    json_t *two = run("%s%s --threads=2 --eval=end --out=two --platform=slow,ideal", command_for(options), options);
    for (size_t k = 0; k < countof(keys); k++)
        cr_expect(same(real, one, keys[k]) && same(real, two, keys[k]), "%s: %s", options, keys[k]);
    compare_logs(options, json_is_true(json_object_get(real, "exact")));
    expect_output("rm -r real one two", "");
    json_decref(real);
    json_decref(one);
    json_decref(two);
}

Test(replicas, have_the_bits_of_exact_processes)
{
    compare("-n 1 --accumulate=3 --clip=0.5");
    compare("-n 3 --nodes=2+1 --bucket=20K --wire=f16 --label-smoothing=0.1 --augment=crop-flip");
    compare("-n 5 --allreduce=hierarchical --nodes=3+2 --optimizer=lars");
    compare("-n 3 --allreduce=one-shot --wire=top-k --segment=4K --bucket=100K");
    compare("-n 2 --allreduce=double-buffered --warmup-steps=3 --accumulate=2");
}

Test(replicas, have_the_bits_of_processes_whose_models_differ)
{
    compare("-n 7 --allreduce=gossip --shard=label --bucket=8K");
    compare("-n 3 --allreduce=sgp:order=overlapped --bn=averaged --eval-images=5");
    compare("-n 4 --allreduce=diloco:period=4,fragments=2,late=1 --optimizer=adamw");
    compare("-n 3 --allreduce=diloco:period=4,fragments=2,stripes=2,late=1,inner=all-pairs --wire=int8");
    compare("-n 3 --allreduce=gossip:order=overlapped,period=3,inner=all-pairs --wire=int8 --segment=4K --bucket=20K");
    compare("-n 5 --allreduce=sgp:order=overlapped --wire=int8 --bucket=20K");
}

/* Compare a spec in three wire formats, unless real processes refuse it too. Return the number of comparisons. */
static int compare_formats(const char *prefix, const char *name, int workers)
{
    static const char *const formats[] = {"f32 --bucket=20K", "f16 --bucket=all", "top-k --bucket=100K"};
    int compared = 0;
    for (size_t f = 0; f < countof(formats); f++) {
        char options[400], words[1024];
        struct outcome outcome;
        (void)snprintf(options, sizeof options, "-n %d --nodes=1x%d --segment=64K --allreduce=%s%s --wire=%s", workers,
                       workers, prefix, name, formats[f]);
        (void)snprintf(words, sizeof words, "%s%s --platform=ideal --eval=never", command_for(options), options);
        program_run(words, &outcome);
        const int exit_code = outcome.exit_code;
        outcome_release(&outcome);
        (void)snprintf(words, sizeof words, SMALL "%s --threads=1 --eval=never", options);
        if (exit_code == 0)
            compare(options);
        else
            REFUSED(words, exit_code, "");
        compared += exit_code == 0;
    }
    return compared;
}

Test(replicas, have_the_bits_of_the_whole_catalogue)
{
    const char *range = getenv("CHORALE_TEST_MATRIX"); /* a worker count, or a range such as 1..8 */
    if (range == nullptr)
        range = "4";
    char *end;
    const int first = (int)strtol(range, &end, 10),
              last = strncmp(end, "..", 2) == 0 ? (int)strtol(end + 2, nullptr, 10) : first;
    size_t algorithms, graphs;
    const struct algorithm *const *algorithm = catalogue_algorithms(&algorithms);
    const struct graph *const *graph = catalogue_graphs(&graphs);
    struct variant variant;
    for (int workers = first; workers <= last; workers++) {
        int compared = 0;
        for (size_t k = 0; k < algorithms; k++)
            compared += algorithm_in_all(algorithm[k]) ? compare_formats("", algorithm[k]->name, workers) : 0;
        for (size_t k = 0; k < graphs; k++)
            compared += compare_formats("gossip:graph=", graph[k]->name, workers);
        for (size_t k = 0; variant_at(k, &variant); k++)
            compared += compare_formats("", variant.spec, workers);
        cr_expect_gt(compared, 0);
        (void)fprintf(stderr, "%d workers: %d cases compared\n", workers, compared);
    }
}

Test(replicas, test_a_stated_sample_of_workers_and_images)
{
#define SAMPLED TIMED "-n 5 --allreduce=gossip --platform=ideal --eval-workers=2"
    json_t *whole = run(SAMPLED), *part = run(SAMPLED " --eval-images=4");
    for (size_t rank = 0; rank < 5; rank++)
        cr_expect_eq(json_is_number(json_array_get(json_object_get(whole, "top1_of_workers"), rank)),
                     rank == 0 || rank == 2);
    cr_expect(!same(whole, part, "test_loss") && fmod(number_of(part, "top1_average"), 0.25) == 0);
    expect_output("\"$CHORALE\" " SAMPLED, "cover 2 of 5 workers");
    json_decref(whole);
    json_decref(part);
}

/* ---- times ---- */

/* A ring of 3 sends 4/3 of the model's 12,000 bytes, which takes 2 s on `slow`. */
Test(replicas, time_each_step_on_each_platform)
{
    expect_output("\"$CHORALE\" " TIMED "-n 3 --overlap=none --platform=ideal,slow --out=run >out && head -1 out && "
                  "grep -E '^ +8 +[0-9.]+ +[0-9.]+ +8.000 +24.000$' out && grep 'only for the trained' out && "
                  "grep 'slow: 30.000 s, 0.16 MB sent' out",
                  "Timed model: big, 0.012 MB, on abacus (a stand-in)");
    json_t *summary = run("train --add-times=run --platform=slow --inject=straggler=1:4");
    json_t *log = read_log("run/metrics.jsonl");
    cr_expect_str_eq(string_of(summary, "mode"), "simulated");
    cr_expect(json_is_null(json_object_get(summary, "step_ms")));
    for (int steps = 1; steps <= 10; steps++) {
        const json_t *line = json_array_get(log, (size_t)steps - 1);
        cr_expect_float_eq(seconds(line, "ideal"), steps, 1e-9);
        cr_expect_float_eq(seconds(line, "slow"), 3 * steps, 1e-9);
        cr_expect_float_eq(seconds(line, "slow+straggler=1:4"), 6 * steps, 1e-9);
        cr_expect_eq(integer_of(line, "simulated_bytes"), 16000L * steps);
    }
    cr_expect(same(summary, json_array_get(log, 9), "simulated_s"));
    json_decref(summary);
    json_decref(log);
}

Test(replicas, time_their_own_model_repeatably)
{
    json_t *measured = run(SMALL "-n 3 --bucket=20K --platform=ethernet-1g --out=run");
    json_t *repeated = run(SMALL "-n 3 --bucket=20K --platform=ethernet-1g --profile=run/profile.txt");
    json_t *added = run("train --add-times=run --platform=ethernet-1g");
    cr_expect(same(measured, repeated, "simulated_s") && same(measured, repeated, "state_hash"));
    cr_expect(json_equal(measured, added));
    cr_expect_eq(integer_of(measured, "simulated_bytes"), integer_of(measured, "bytes_sent"));
    expect_output(
        "\"$CHORALE\" train --add-times=run --platform=ideal --profile=profile 2>&1 && ! grep -q ethernet run/*.json*",
        "run/earlier-times-1");
    json_decref(measured);
    json_decref(repeated);
    json_decref(added);
}

Test(replicas, time_a_real_run_and_keep_it_resumable)
{
#define REAL SMALL "-n 2 --threads=1 --allreduce=double-buffered --wire=f16 --accumulate=2 --lr-schedule=constant "
    json_decref(run(REAL "--out=run"));
    REFUSED("train --add-times=run --platform=slow", 2, "--profile");
    json_t *added = run("train --add-times=run --platform=slow --profile=profile");
    cr_expect_str_eq(string_of(added, "mode"), "measured");
    cr_expect_float_eq(seconds(added, "slow"), 20.75, 1e-9); /* only the last exchange of 6,000 bytes is exposed */
    json_decref(added);
    json_decref(run(REAL "--out=run --resume --steps=12"));
    expect_output("wc -l <run/metrics.jsonl; sed -i 5d run/metrics.jsonl; cp -r run before", "12");
    REFUSED("train --add-times=run --platform=slow --profile=profile", 1, "line 5");
    expect_output("diff -r run before", "");
}

Test(replicas, refuse_to_time_a_run_whose_workers_changed)
{
    json_decref(run(REAL "--batch=2 --out=run"));
    /* The global batch stays the same, so the log does not show the change. */
    expect_output("\"$CHORALE\" " REAL "--batch=4 --out=run -n 1 --resume --change-workers --steps=12 2>&1", "");
    REFUSED("train --add-times=run --platform=slow --profile=profile", 2, "workers changed");
}

/* ---- meetings ---- */

static void compare_meetings(const char *options, const char *inject, const char *key)
{
    json_t *first = run(TIMED "%s --platform=slow --inject=%s --threads=2 --eval=2 --out=first", options, inject);
    json_t *again = run(SMALL "%s --platform=slow --meetings=first/meetings.txt --threads=1", options);
    json_t *real = run(SMALL "%s --meetings=first/meetings.txt --threads=1", options);
    json_t *other = run(TIMED "%s --platform=slow", options);
    cr_expect(same(first, again, "parameter_hash") && same(first, again, "simulated_bytes"), "%s", options);
    cr_expect(same(first, real, "parameter_hash") && same(first, real, "state_hash"), "%s", options);
    cr_expect_not(same(first, other, "parameter_hash"), "%s", options);
    cr_expect_float_eq(seconds(first, key), seconds(again, "meetings"), 1e-5);
    REFUSED("train --add-times=first --platform=ideal", 2, "depend on time");
    expect_output("rm -r first", "");
    json_decref(first);
    json_decref(again);
    json_decref(real);
    json_decref(other);
}

Test(replicas, store_meetings_that_processes_repeat)
{
#define COMPARE_MEETINGS(options, inject) compare_meetings(options, inject, "slow+" inject)
    COMPARE_MEETINGS("-n 4 --allreduce=ad-psgd --bucket=20K", "die=1@3s,die=0@5s,join=1@9s");
    COMPARE_MEETINGS("-n 3 --allreduce='diloco:period=2,inner=[quorum:count=2]' --accumulate=2", "straggler=1:4");
}

/* Two workers make 1 + 1/3 passes a second, so 8 passes end after 6 s. */
Test(replicas, time_asynchronous_steps_by_the_passes_of_all)
{
    json_decref(run(TIMED "-n 2 --allreduce=ad-psgd --platform=ideal --inject=straggler=1:3,report=0 --out=run"));
    json_t *log = read_log("run/metrics.jsonl");
    cr_expect_float_eq(seconds(json_array_get(log, 3), "ideal+straggler=1:3,report=0us"), 6, 1e-9);
    json_decref(log);
}

Test(replicas, report_faults_without_effect)
{
#define FAULTS " -n 3 --platform=ideal --inject=die=1@2s,die=2@99s,restart=1s:2 2>&1 >/dev/null"
#define LATE "chorale: --inject: die=2@99s comes too late"
    expect_output("echo notes; \"$CHORALE\" " TIMED FAULTS, "notes\n" LATE);
    expect_output("\"$CHORALE\" " TIMED "--allreduce=ad-psgd" FAULTS, "survivors continue\n" LATE);
    expect_output("\"$CHORALE\" sim train --profile=profile --steps=9 --allreduce=ring,ad-psgd" FAULTS,
                  "restart= has no effect");
}

Test(replicas, keep_their_times_if_an_input_has_changed)
{
    json_decref(run(TIMED "-n 2 --platform=slow --out=run"));
    expect_output("sed -i s/=1s/=2s/ profile && cp -r run before", "");
    REFUSED("train --add-times=run --platform=ideal", 2, "profile has changed");
    expect_output("diff -r run before && sed -i '/bucket_bytes/s/:.*/: null,/' run/summary.json", "");
    REFUSED("train --add-times=run --platform=ideal --profile=profile", 1, "missing or invalid");
}

Test(replicas, refuse_what_cannot_work)
{
    static const char *const options[][2] = {{"--bn=sync", "--bn=averaged"},
                                             {"--checkpoint=2 --allreduce=ad-psgd", "has no checkpoints"},
                                             {"--resume=run --change-workers", "the same workers"},
                                             {"--device=replay:profile", "--profile"},
                                             {"--ema=0.9", "--ema"},
                                             {"--tolerate=1", "join="},
                                             {"--transport=tcp", "one process"},
                                             {"--inject=delay=1ms", "delay"},
                                             {"--allreduce=local --wire=int8", "local:inner=one-shot"},
                                             {"--eval=0", "number of steps"},
                                             {"--allreduce=ad-psgd", "once for each platform"},
                                             {"--allreduce=hierarchical", "--nodes=8x1"},
                                             {"--add-times=.", "finished run"}};
    for (size_t k = 0; k < countof(options); k++) {
        char words[512];
        (void)snprintf(words, sizeof words, TIMED "-n 8 --platform=ideal,fdr-4gpu %s", options[k][0]);
        REFUSED(words, 2, options[k][1]);
    }
    json_decref(run(TIMED "-n 8 --platform=ideal,fdr-4gpu --allreduce=ring")); /* It does not depend on the nodes. */
    json_decref(run(TIMED "-n 8 --platform=ideal,fdr-4gpu"));
    REFUSED(SMALL "-n 2 --allreduce=local --wire=int8", 2, "local:inner=one-shot");
    REFUSED(TIMED, 2, "add --platform");
    REFUSED(TIMED "--platform=ideal,ideal", 2, "two platforms");
    REFUSED(TIMED "-n 3 --platform=ideal --lr=1e6 --weight-decay=1", 1, "lower --lr");
}
