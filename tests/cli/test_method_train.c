/* test_method_train.c - runs `chorale train` with every method: checkpoints, the toy device and replay. */
#include <stdcountof.h>
#include <stdlib.h>

#include "nn/train/evaluate.h"
#include "nn/train/weights/weights.h"
#include "tests/base/expect.h"
#include "tests/base/sample.h"
#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"
#include "tests/nn/support_variants.h"

#define SMALL                                                                                                          \
    "train --data=. --model=cnn --image-size=9 --batch=2 --threads=1 --lr=1 --lr-schedule=constant --eval=never"

static void setup(void)
{
    program_setup();
    put_set();
    cr_assert_eq(setenv("CHORALE_MODULES", CHORALE_WORKERS "/../toy", 1), 0);
}

TestSuite(methods, .init = setup, .fini = program_teardown, .timeout = 600);

static json_t *train(const char *base, const char *more)
{
    char words[1024];
    (void)snprintf(words, sizeof words, "%s --json %s", base, more);
    return program_json(words);
}

/* Release `found`. */
static void expect_same(const json_t *wanted, json_t *found, const char *base, const char *what)
{
    static const char *const keys[] = {"parameter_hash", "state_hash", "loss_last", "bytes_sent_per_step"};
    for (size_t k = 0; k < countof(keys); k++)
        cr_expect(json_equal(json_object_get(wanted, keys[k]), json_object_get(found, keys[k])), "%s: %s changes %s",
                  base, what, keys[k]);
    json_decref(found);
}

/* End a run after 4 steps, extend it, kill it in step 7, and resume it from step 6. Late exchanges are in flight at
 * both checkpoints. */
static json_t *train_with_interruptions(const char *base, size_t k)
{
    char run[512], words[1024];
    struct outcome killed;
    (void)snprintf(run, sizeof run, "%s --bucket=100K --checkpoint=6 --out=run-%zu", base, k);
    json_decref(train(run, "--steps=4"));
    (void)snprintf(words, sizeof words, "%s --steps=100 --resume --inject=die=0@7", run);
    program_run(words, &killed);
    cr_expect_neq(killed.exit_code, 0, "%s", words);
    outcome_release(&killed);
    json_t *summary = train(run, "--steps=10 --resume");
    cr_expect_eq(integer_of(summary, "resumed_at"), 6, "%s", words);
    return summary;
}

/* Each variant is one row of a matrix, whose columns are resuming and the device. */
static void check_variant(const struct variant *variant, size_t k)
{
    static const int first[] = {1, 2, 5, 3, 4};
    const int usual = strstr(variant->spec, "inner=") != nullptr && strstr(variant->spec, "gossip") == nullptr ? 2 : 3;
    char base[400];
    (void)snprintf(base, sizeof base, SMALL " --allreduce=%s -n %d --optimizer=%s", variant->spec,
                   k < countof(first) ? first[k] : usual, k % 2 == 1 && !variant->method->needs_sgd ? "adamw" : "sgd");
    json_t *whole = train(base, "--steps=10 --bucket=100K");
    if (sampled(k, 0, 2))
        expect_same(whole, train_with_interruptions(base, k), base, "resuming");
    if (!sampled(k, 1, 2)) {
        json_decref(whole);
        return;
    }
    if (variant->method->wire != nullptr) { /* Sparse formats need the host, and their choice depends on the buckets. */
        cr_expect_str_neq(string_of(whole, "wire"), "f32");
        json_decref(whole);
        whole = train(base, "--steps=10 --wire=f32");
    }
    expect_same(whole, train(base, "--steps=10 --wire=f32 --bucket=20K --device=cuda --precision=f32"), base,
                "a device with other buckets");
    json_decref(whole);
}

Test(methods, keep_their_bits_when_resumed_and_on_a_device)
{
    struct variant variant;
    for (size_t k = 0; variant_at(k, &variant); k++)
        check_variant(&variant, k);
}

/* Replay allocates the momentum only for methods that move it. */
Test(methods, can_be_replayed)
{
    static const char *const specs[] = {"quasi-global", "local:period=2,momentum=mean", "sgp:order=overlapped"};
    program_write("profile",
                  "model tiny parameters=1000\ndevice emulated\nstep fixed=1us per_image=0ms backward=0.5\n");
    for (size_t k = 0; k < countof(specs); k++) {
        char spec[100];
        (void)snprintf(spec, sizeof spec, "--allreduce=%s", specs[k]);
        json_t *summary = train("train -n 2 --steps=12 --device=replay:profile", spec);
        cr_expect_eq(integer_of(summary, "bytes_sent_per_step"), 4000, "%s", spec);
        json_decref(summary);
    }
}

/* Overlapped push-sum has weights below 1 between steps. Losing them would scale the model. */
Test(methods, keep_push_sum_weights_when_the_workers_change)
{
    struct outcome outcome;
#define SGP SMALL " --allreduce=sgp:order=overlapped --lr=0 --eval=end --steps=3 --out=run"
    json_t *before = train(SGP, "-n 3");
    program_run(SGP " -n 2 --resume --change-workers --json", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    json_t *after = json_loads(outcome.out, 0, nullptr);
    cr_expect_float_eq(number_of(after, "test_loss"), number_of(before, "test_loss_average"), 1e-5);
    json_decref(before);
    json_decref(after);
    outcome_release(&outcome);
}

static void expect_saved(const char *path, const json_t *summary, bool final)
{
    const size_t count = (size_t)integer_of(summary, "parameters");
    const char *hash = json_string_value(json_array_get(json_object_get(summary, "parameter_hash"), 0));
    struct weights weights;
    cr_assert_eq(weights_read(path, nullptr, false, &weights), STATUS_OK, "%s", status_message());
    cr_expect_eq(evaluate_hash(weights.values, count) == strtoull(hash, nullptr, 16), final, "%s", path);
    weights_release(&weights);
}

Test(methods, save_the_final_model_and_report_unused_steps)
{
    struct outcome outcome;
    json_t *shorter = train(SMALL, "--allreduce=diloco:period=4 -n 2 --steps=4");
    program_run(SMALL " --allreduce=diloco:period=4,late=3,keep=0 -n 2 --steps=6 --out=run", &outcome);
    cr_expect(contains(outcome.out, "will omit the last 2 steps"), "%s", outcome.out);
    expect_saved("run/model.safetensors", shorter, true);
    expect_saved("run/checkpoint-000000006", shorter, false);
    outcome_release(&outcome);
    json_decref(shorter);
}

Test(methods, are_refused_before_the_first_step)
{
#define DIES SMALL " -n 3 --inject=die=0@0 "
    REFUSED(DIES "--allreduce=diloco --wire=top-k", 2, "top-k");
    REFUSED(DIES "--allreduce=gossip:final=mean --wire=int8", 2, "int8");
    REFUSED(DIES "--allreduce=local --bn=sync", 2, "--bn=averaged");
    REFUSED(DIES "--allreduce=diloco:period=64,fragments=64", 2, "too few for 64 fragments");
    REFUSED(DIES "--allreduce=quasi-global --optimizer=lars", 2, "sgd or nesterov");
}

Test(methods, report_no_distance_between_equal_models)
{
    json_t *summary = train(SMALL, "-n 3 --steps=2 --allreduce=diloco:period=2");
    const json_t *distance = json_object_get(summary, "consensus_worst");
    cr_expect(json_is_number(distance) && json_number_value(distance) == 0);
    json_decref(summary);
}

Test(methods, report_a_run_that_is_shorter_than_a_round)
{
    static const char *const cases[][2] = {{"diloco:period=3", "first round of 3 steps"}, {"diloco:period=2", nullptr}};
    for (size_t k = 0; k < countof(cases); k++) {
        char words[256];
        struct outcome run;
        (void)snprintf(words, sizeof words, SMALL " -n 2 --steps=2 --allreduce=%s", cases[k][0]);
        program_run(words, &run);
        cr_expect_eq(run.exit_code, 0, "%s", words);
        const char *warning = strstr(run.out, "warning: ");
        cr_expect(cases[k][1] == nullptr ? warning == nullptr
                                         : warning != nullptr && strstr(warning, cases[k][1]) != nullptr,
                  "%s", words);
        outcome_release(&run);
    }
}
