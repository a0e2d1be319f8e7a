/* test_learning_rate.c - the learning rate of each step: scaling, warm-up, schedules. */
#include "nn/train/step/learning_rate.h"

#include <math.h>
#include <stdcountof.h>

#include "tests/base/expect.h"

Test(rate, scales_with_the_global_batch)
{
    struct learning_rate rate = {.rate = 0.1, .images = 256, .global_batch = 32};
    cr_expect_float_eq(learning_rate_at(&rate, 0), 0.0125, 1e-15);
    rate.global_batch = 256;
    cr_expect_float_eq(learning_rate_at(&rate, 1000000), 0.1, 1e-15);
    rate.global_batch = 8192;
    cr_expect_float_eq(learning_rate_at(&rate, 5), 3.2, 1e-12);
}

Test(rate, scales_relative_to_lr_batch_unless_it_is_zero)
{
    struct learning_rate rate = {.rate = 10, .images = 4096, .global_batch = 1024};
    cr_expect_float_eq(learning_rate_at(&rate, 0), 2.5, 1e-15);
    rate.images = 0;
    cr_expect_float_eq(learning_rate_at(&rate, 0), 10, 1e-15);
}

Test(rate, rises_linearly_over_the_warm_up)
{
    struct learning_rate rate = {.rate = 0.1, .images = 256, .global_batch = 256, .warmup = 5};
    for (uint64_t step = 0; step < 5; step++)
        cr_expect_float_eq(learning_rate_at(&rate, step), 0.02 * (double)(step + 1), 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 5), 0.1, 1e-15);
}

Test(rate, falls_to_a_tenth_at_each_milestone)
{
    struct learning_rate rate = {.schedule = RATE_STEP, .rate = 1, .images = 256, .global_batch = 256, .factor = 0.1};
    EXPECT_OK(learning_rate_milestones(&rate, "30,60,80", 10));
    cr_expect_eq(rate.milestones, 3);
    cr_expect_float_eq(learning_rate_at(&rate, 299), 1, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 300), 0.1, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 600), 0.01, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 800), 0.001, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 900), 0.001, 1e-15);
}

Test(rate, usual_milestones_are_fractions_of_the_run)
{
    struct learning_rate rate = {.schedule = RATE_STEP, .rate = 1, .images = 256, .global_batch = 256, .factor = 0.1};
    learning_rate_usual_milestones(&rate, 180);
    cr_expect_eq(rate.milestones, 3);
    cr_expect_eq(rate.milestone[0], 60);
    cr_expect_eq(rate.milestone[1], 120);
    cr_expect_eq(rate.milestone[2], 160);
    learning_rate_usual_milestones(&rate, 20); /* rounded up to whole steps */
    cr_expect_eq(rate.milestone[0], 7);
    cr_expect_eq(rate.milestone[1], 14);
    cr_expect_eq(rate.milestone[2], 18);
    learning_rate_usual_milestones(&rate, 1);
    cr_expect_float_eq(learning_rate_at(&rate, 0), 1, 1e-15, "the only step has the whole rate");
    for (uint64_t epoch = 1; epoch < 5000; epoch += 7) {
        learning_rate_usual_milestones(&rate, 90 * epoch);
        cr_expect_eq(rate.milestone[0], 30 * epoch);
        cr_expect_eq(rate.milestone[1], 60 * epoch);
        cr_expect_eq(rate.milestone[2], 80 * epoch);
    }
}

Test(rate, milestones_may_be_fractions_or_none)
{
    struct learning_rate rate = {.schedule = RATE_STEP, .rate = 1, .images = 256, .global_batch = 256, .factor = 0.1};
    EXPECT_OK(learning_rate_milestones(&rate, "0.5,2", 10));
    cr_expect_eq(rate.milestone[0], 5);
    cr_expect_eq(rate.milestone[1], 20);
    EXPECT_OK(learning_rate_milestones(&rate, "", 10));
    cr_expect_eq(rate.milestones, 0);
}

Test(rate, refuses_malformed_milestones)
{
    static const char *const torn[] = {",",    "1,",  ",1",   "1,,2",  "2,1",
                                       "1,1",  "x",   "1 ,2", "-1",    "0",
                                       "1e99", "nan", "1;2",  "1,inf", "1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17"};
    struct learning_rate rate = {.schedule = RATE_STEP, .rate = 1, .images = 256, .global_batch = 256, .factor = 0.1};
    for (size_t i = 0; i < countof(torn); i++)
        EXPECT_FAIL(STATUS_USAGE, "decay epochs", learning_rate_milestones(&rate, torn[i], 10));
}

/* ---- warm-up and smooth schedules ---- */

Test(rate, warms_up_from_warmup_lr_to_the_scaled_rate)
{
    /* Goyal et al.: from 0.1 to 3.2 at 8192 images, in equal increments. */
    struct learning_rate rate = {.rate = 0.1, .images = 256, .global_batch = 8192, .warmup = 31, .warmup_from = 0.1};
    for (uint64_t step = 0; step < 31; step++)
        cr_expect_float_eq(learning_rate_at(&rate, step), 0.1 + 0.1 * (double)(step + 1), 1e-12);
    cr_expect_float_eq(learning_rate_at(&rate, 31), 3.2, 1e-12);
}

Test(rate, does_not_change_when_constant)
{
    struct learning_rate rate = {
        .rate = 0.1, .images = 256, .global_batch = 512, .milestone = {3}, .milestones = 1, .steps = 10};
    for (uint64_t step = 0; step < 20; step++)
        cr_expect_float_eq(learning_rate_at(&rate, step), 0.2, 1e-15);
}

/* The expected values were computed by hand. */
Test(rate, cosine_is_half_a_wave_from_the_warm_up_to_the_end)
{
    struct learning_rate rate = {
        .schedule = RATE_COSINE, .rate = 1, .images = 256, .global_batch = 256, .warmup = 20, .steps = 100};
    cr_expect_float_eq(learning_rate_at(&rate, 9), 0.5, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 19), 1, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 20), 1, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 40), 0.853553390593273762, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 60), 0.5, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 80), 0.146446609406726238, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 100), 0, 1e-15);
    rate.end = 0.2;
    cr_expect_float_eq(learning_rate_at(&rate, 60), 0.6, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 1000), 0.2, 1e-15);
}

Test(rate, polynomial_matches_mlperf)
{
    /* base 10 at 4096 images, end 0.0001, power 2. */
    struct learning_rate rate = {.schedule = RATE_POLYNOMIAL,
                                 .rate = 0.625,
                                 .images = 256,
                                 .global_batch = 4096,
                                 .warmup = 50,
                                 .steps = 250,
                                 .end = 0.0001,
                                 .power = 2};
    cr_expect_float_eq(learning_rate_at(&rate, 24), 5, 1e-12);
    cr_expect_float_eq(learning_rate_at(&rate, 50), 10, 1e-12);
    cr_expect_float_eq(learning_rate_at(&rate, 150), 0.0001 + 9.9999 / 4, 1e-12);
    cr_expect_float_eq(learning_rate_at(&rate, 200), 0.0001 + 9.9999 / 16, 1e-12);
    cr_expect_float_eq(learning_rate_at(&rate, 250), 0.0001, 1e-12);
    rate.power = 1;
    cr_expect_float_eq(learning_rate_at(&rate, 150), 0.0001 + 9.9999 / 2, 1e-12);
}

/* A recipe's warm-up and final rates assume a large global batch. */
Test(rate, rises_over_the_warm_up_and_falls_to_the_end_on_any_number_of_images)
{
    static const enum rate_schedule schedules[] = {RATE_COSINE, RATE_POLYNOMIAL};
    static const double ends[] = {0, 0.001, 0.01, 0.1};
    for (int k = 0; k < 2 * 4 * 4; k++) {
        struct learning_rate rate = {.schedule = schedules[k % 2],
                                     .rate = 0.1,
                                     .images = 256,
                                     .warmup = 10,
                                     .steps = 40,
                                     .power = 2,
                                     .warmup_from = ends[k / 2 % 4],
                                     .end = ends[k / 8]};
        for (rate.global_batch = 1; rate.global_batch <= 8192; rate.global_batch *= 2)
            for (uint64_t step = 0; step < 40; step++) {
                const double now = learning_rate_at(&rate, step), next = learning_rate_at(&rate, step + 1);
                cr_expect(step < 9 ? next >= now - 1e-15 : next <= now + 1e-15, "%d, %zu images: %g, then %g at %d", k,
                          rate.global_batch, now, next, (int)step);
                cr_expect_leq(now, learning_rate_scaled(&rate) + 1e-15);
            }
    }
}

Test(rate, does_not_cap_values_above_the_base_rate)
{
    struct learning_rate rate = {.schedule = RATE_COSINE,
                                 .rate = 0.1,
                                 .images = 256,
                                 .global_batch = 128,
                                 .warmup = 2,
                                 .steps = 10,
                                 .warmup_from = 0.25,
                                 .end = 0.5};
    cr_expect_eq(learning_rate_first(&rate), 0.25);
    cr_expect_eq(learning_rate_last(&rate), 0.5);
    cr_expect_float_eq(learning_rate_at(&rate, 0), 0.15, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 10), 0.5, 1e-15);
}

Test(rate, a_warm_up_longer_than_the_run_only_rises)
{
    static const enum rate_schedule schedules[] = {RATE_CONSTANT, RATE_STEP, RATE_COSINE, RATE_POLYNOMIAL};
    for (size_t k = 0; k < countof(schedules); k++) {
        struct learning_rate rate = {.schedule = schedules[k],
                                     .rate = 1,
                                     .images = 256,
                                     .global_batch = 256,
                                     .warmup = 20,
                                     .steps = 10,
                                     .power = 2};
        for (uint64_t step = 0; step < 10; step++)
            cr_expect_float_eq(learning_rate_at(&rate, step), 0.05 * (double)(step + 1), 1e-15);
    }
}

Test(rate, applies_milestones_during_the_warm_up)
{
    struct learning_rate rate = {.schedule = RATE_STEP,
                                 .rate = 1,
                                 .images = 256,
                                 .global_batch = 256,
                                 .warmup = 10,
                                 .milestone = {5},
                                 .milestones = 1,
                                 .factor = 0.5};
    cr_expect_float_eq(learning_rate_at(&rate, 4), 0.5, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 5), 0.3, 1e-15);
    cr_expect_float_eq(learning_rate_at(&rate, 10), 0.5, 1e-15);
}

/* After 5 of 10 epochs, the epoch length changes from 100 steps to 50 or 200. The schedule must still be half done. */
Test(rate, keeps_its_progress_when_the_epoch_length_changes)
{
    static const double epoch[] = {50, 200};
    for (size_t k = 0; k < 2; k++) {
        const double shift = 500 - 5 * epoch[k];
        struct learning_rate rate = {.schedule = RATE_COSINE, .rate = 1, .images = 0, .warmup_from = 0.5};
        rate.warmup = (uint64_t)epoch[k];
        rate.warmup_began = rate.began = shift;
        rate.steps = (uint64_t)(10 * epoch[k] + shift);
        cr_expect_float_eq(learning_rate_at(&rate, 500), (1 + cos(acos(-1) * 4 / 9)) / 2, 1e-12);
        cr_expect_float_eq(learning_rate_at(&rate, rate.steps - 1), (1 + cos(acos(-1) * (1 - 1 / (9 * epoch[k])))) / 2,
                           1e-12);
        /* a warm-up of 10 epochs is halfway, too */
        rate.schedule = RATE_CONSTANT;
        rate.warmup = (uint64_t)(10 * epoch[k]);
        cr_expect_float_eq(learning_rate_at(&rate, 500), 0.75 + 0.5 / (10 * epoch[k]), 1e-12);
    }
}
