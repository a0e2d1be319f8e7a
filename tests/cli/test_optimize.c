/* test_optimize.c - AdamW, gradient accumulation and the moving average, in whole training runs. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "nn/train/files/checkpoint.h"
#include "tests/base/expect.h"
#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"

static void setup(void)
{
    program_setup();
    put_set();
}

TestSuite(optimize, .init = setup, .fini = program_teardown, .timeout = 300);

#define SMALL "train --data=. --model=cnn --image-size=9 --batch=4 --threads=1 --lr-schedule=constant --json "

static json_t *train(const char *words, const char *more)
{
    char all[512];
    (void)snprintf(all, sizeof all, SMALL "%s %s", words, more);
    return program_json(all);
}

/* Read a section of a main checkpoint file. The caller frees it. */
static float *section(const char *folder, int step, const char *name, size_t *count)
{
    struct checkpoint *file = nullptr;
    char path[64];
    size_t bytes = 0;
    (void)snprintf(path, sizeof path, "%s/checkpoint-%09d", folder, step);
    EXPECT_OK(checkpoint_open(path, &file));
    cr_assert(file != nullptr && checkpoint_has(file, name, &bytes) && bytes > 0, "%s in %s", name, path);
    float *values = malloc(bytes);
    EXPECT_OK(checkpoint_read(file, name, values, bytes));
    checkpoint_close(file);
    *count = bytes / sizeof(float);
    return values;
}

static void expect_equal(const json_t *a, const json_t *b, const char *key)
{
    cr_expect(json_equal(json_object_get(a, key), json_object_get(b, key)), "%s: %s", string_of(a, "allreduce"), key);
}

Test(optimize, adamw_has_the_defaults_of_pytorch_and_learns)
{
    json_t *summary = train("--optimizer=adamw -n 1 --steps=40", "--out=run --checkpoint=end --eval=never");
    cr_expect_eq(number_of(json_object_get(summary, "learning_rate"), "scaled"), 0.001);
    cr_expect_eq(number_of(summary, "beta2"), 0.999);
    cr_expect_eq(number_of(summary, "weight_decay"), 0.01);
    cr_expect_lt(number_of(summary, "loss_last"), 0.8 * number_of(summary, "loss_first"));
    json_decref(summary);
    REFUSED(SMALL "-n 1 --steps=41 --out=run --resume", 2, "made with --optimizer=adamw");
    REFUSED(SMALL "-n 1 --steps=41 --out=run --resume --optimizer=adamw --beta2=0.5", 2, "--beta2=0.5");
    REFUSED(SMALL "--beta2=0.9", 2, "--optimizer=sgd does not use");
    REFUSED(SMALL "--optimizer=adamw --momentum=1", 2, "below 1");
}

/* Two steps make an epoch. The momentum is a sum of all gradients so far, so it shows any wrong share. */
static void expect_like_six_workers(const json_t *six, const char *words, const char *folder)
{
    char more[64];
    size_t count = 0;
    double error = 0, norm = 0;
    (void)snprintf(more, sizeof more, "--epochs=1.5 --out=%s", folder);
    json_t *fewer = train(words, more);
    expect_equal(six, fewer, "steps");
    expect_equal(six, fewer, "global_batch");
    expect_equal(six, fewer, "learning_rate");
    cr_expect_float_eq(number_of(fewer, "loss_last"), number_of(six, "loss_last"), 1e-5, "%s", words);
    cr_expect_float_eq(number_of(fewer, "images_per_s") * number_of(fewer, "step_ms") / 1000, 24, 0.01, "%s", words);
    float *wanted = section("six", 3, "momentum", &count), *found = section(folder, 3, "momentum", &count);
    for (size_t i = 0; i < count; i++) {
        error += pow((double)found[i] - (double)wanted[i], 2);
        norm += pow((double)wanted[i], 2);
    }
    cr_expect_lt(sqrt(error / norm), 1e-2, "%s", words); /* rounding can flip a ReLU */
    free(wanted);
    free(found);
    json_decref(fewer);
}

Test(optimize, accumulation_equals_more_workers)
{
    json_t *six = train("-n 6 --epochs=1.5", "--out=six");
    expect_like_six_workers(six, "-n 1 --accumulate=6 --loaders=2", "one");
    expect_like_six_workers(six, "-n 2 --accumulate=3 --bucket=tensor", "two");
    json_decref(train("-n 6 --steps=1", "--overlap=none --out=three"));
    struct outcome outcome; /* this run warns about the new worker count */
    program_run(SMALL "-n 3 --accumulate=2 --overlap=none --resume --change-workers --steps=2 --out=three", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    expect_like_six_workers(six, "-n 3 --accumulate=2 --overlap=none --resume", "three");
    json_decref(six);
    REFUSED(SMALL "-n 2 --accumulate=7", 2, "--batch=4", "needs 56 images", "--accumulate");
}

/* With decay 3/4, the models of three steps have the weights 9, 12 and 16. The average is in the last of `parts`. */
static void expect_average(const char *plain, const char *averaged, size_t parts)
{
    size_t count = 0;
    float *a = section("first", 1, plain, &count), *b = section("run", 2, plain, &count);
    float *c = section("run", 3, plain, &count), *ema = section("run", 3, averaged, &count);
    size_t wrong = 0;
    count /= parts;
    for (size_t i = 0; i < count; i++) {
        const double wanted = (9 * (double)a[i] + 12 * (double)b[i] + 16 * (double)c[i]) / 37;
        wrong += !(fabs((double)ema[(parts - 1) * count + i] - wanted) < 1e-6 * (1 + fabs(wanted)));
    }
    cr_expect_eq(wrong, 0, "%s", plain);
    free(a);
    free(b);
    free(c);
    free(ema);
}

Test(optimize, the_moving_average_has_normalised_weights_and_leaves_training_alone)
{
    json_decref(train("-n 1 --lr=3 --steps=1", "--ema=0.75 --out=first"));
    json_t *with = train("-n 1 --lr=3 --steps=3", "--ema=0.75 --checkpoint=1 --out=run");
    json_t *without = train("-n 1 --lr=3 --steps=3", "");
    expect_average("parameters", "ema", 1);
    expect_average("statistics", "statistics", 2);
    expect_equal(with, without, "parameter_hash");
    expect_equal(with, without, "state_hash");
    cr_expect_neq(number_of(with, "test_loss_ema"), number_of(with, "test_loss"));
    cr_expect(json_is_null(json_object_get(without, "top1_ema")));
    json_decref(with);
    json_decref(without);
}

Test(optimize, a_moving_average_without_memory_is_the_mean_of_the_workers)
{
    json_t *ring = train("--allreduce=ring -n 3", "--lr=3 --steps=3 --ema=1e-30");
    json_t *gossip = train("--allreduce=gossip -n 5", "--lr=3 --steps=3 --ema=1e-30");
    cr_expect_eq(number_of(ring, "test_loss_ema"), number_of(ring, "test_loss"));
    cr_expect_eq(number_of(gossip, "test_loss_ema"), number_of(gossip, "test_loss_average"));
    json_decref(ring);
    json_decref(gossip);
}

#define ALL_THREE " -n 3 --optimizer=adamw --accumulate=2 --ema=0.9"

Test(optimize, resuming_changes_no_bit)
{
    static const char *const methods[] = {"double-buffered", "gossip", "diloco:period=2"};
    for (size_t k = 0; k < countof(methods); k++) {
        char words[128], saved[160];
        (void)snprintf(words, sizeof words, "--allreduce=%s" ALL_THREE, methods[k]);
        (void)snprintf(saved, sizeof saved, "%s --out=run%zu", words, k);
        json_decref(train(saved, "--steps=3"));
        json_t *resumed = train(saved, "--steps=6 --resume"), *whole = train(words, "--steps=6");
        expect_equal(resumed, whole, "parameter_hash");
        cr_expect_eq(number_of(resumed, "test_loss_ema"), number_of(whole, "test_loss_ema"), "%s", words);
        json_decref(resumed);
        json_decref(whole);
    }
}
