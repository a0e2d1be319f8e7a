/* test_optimizer.c - updates against PyTorch's formula. */
#include "nn/train/step/optimizer.h"

#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "tests/base/expect.h"

/* Three tensors: the middle one does not decay. */
enum { FIRST = 37, MIDDLE = 5, LAST = 20, ALL = FIRST + MIDDLE + LAST };
static struct tensor tensors[] = {
    {.name = "a.weight", .layer = 0, .offset = 0, .count = FIRST, .decays = true},
    {.name = "a.bias", .layer = 0, .offset = FIRST, .count = MIDDLE, .decays = false},
    {.name = "b.weight", .layer = 1, .offset = FIRST + MIDDLE, .count = LAST, .decays = true},
};
static struct layer layers[] = {{.kind = LAYER_CONV}, {.kind = LAYER_LINEAR}};
static const struct model model = {.layer = layers, .layers = 2, .tensor = tensors, .tensors = 3, .parameters = ALL};

static void make(float *values, double phase)
{
    for (int i = 0; i < ALL; i++)
        values[i] = (float)sin(phase + i);
}

/* An optimizer with its state. */
struct rig {
    struct optimizer *optimizer;
    size_t count;
    uint64_t number;
    float *momentum, *squares;
};

static struct rig rig_open(const struct model *of, const struct optimizer_settings *by)
{
    struct rig rig = {.count = of->parameters, .momentum = calloc(of->parameters, sizeof(float))};
    if (optimizer_needs_squares(by))
        rig.squares = calloc(of->parameters, sizeof(float));
    EXPECT_OK(optimizer_create(of, by, nullptr, &rig.optimizer));
    cr_assert(rig.optimizer != nullptr && rig.momentum != nullptr);
    return rig;
}

static void rig_close(struct rig *rig)
{
    optimizer_destroy(rig->optimizer);
    free(rig->momentum);
    free(rig->squares);
}

static enum status update_part(struct rig *rig, double rate, size_t offset, size_t count, const float *g, float *w,
                               bool *finite)
{
    const struct update update = {rate, rig->number, offset, count, g, w, rig->momentum, rig->squares, nullptr};
    return optimizer_update(rig->optimizer, &update, finite);
}

static bool finite_step(struct rig *rig, double rate, const float *g, float *w)
{
    bool finite = true, all = true;
    rig->number++;
    EXPECT_OK(update_part(rig, rate, 0, rig->count, g, w, &finite));
    EXPECT_OK(optimizer_finite(rig->optimizer, &all));
    cr_expect_eq(finite, all, "it is known at once");
    return finite;
}

Test(update, matches_pytorch)
{
    float w[ALL], g[ALL], wanted[ALL], u[ALL] = {};
    struct rig rig = rig_open(&model, &(struct optimizer_settings){.momentum = 0.9, .weight_decay = 0.01});
    make(w, 0);
    memcpy(wanted, w, sizeof w);
    for (int step = 0; step < 5; step++) {
        float rate = 0.1F / (float)(step + 1);
        make(g, step + 1);
        for (int i = 0; i < ALL; i++) {
            float decay = i >= FIRST && i < FIRST + MIDDLE ? 0.0F : 0.01F;
            u[i] = 0.9F * u[i] + (g[i] + decay * wanted[i]);
            wanted[i] = wanted[i] - rate * u[i];
        }
        cr_expect(finite_step(&rig, (double)rate, g, w));
        for (int i = 0; i < ALL; i++)
            cr_expect_float_eq(w[i], wanted[i], 1e-6);
    }
    rig_close(&rig);
}

Test(update, decays_weights_only)
{
    float w[ALL], g[ALL] = {};
    struct rig rig = rig_open(&model, &(struct optimizer_settings){.momentum = 0.9, .weight_decay = 0.5});
    for (int i = 0; i < ALL; i++)
        w[i] = 1;
    cr_expect(finite_step(&rig, 0.5, g, w));
    for (int i = 0; i < ALL; i++)
        cr_expect_eq(w[i], i >= FIRST && i < FIRST + MIDDLE ? 1.0F : 0.75F);
    rig_close(&rig);
}

Test(update, detects_a_non_finite_gradient_at_any_index)
{
    static const float bad[] = {NAN, INFINITY, -INFINITY};
    for (int at = 0; at < ALL; at++) {
        float w[ALL], g[ALL];
        make(w, 0);
        make(g, 1);
        g[at] = bad[at % 3];
        struct rig rig = rig_open(&model, &(struct optimizer_settings){.momentum = 0.9, .weight_decay = 0.0});
        cr_expect_not(finite_step(&rig, 0.1, g, w), "at %d", at);
        rig_close(&rig);
    }
}

Test(update, large_gradients_are_finite)
{
    float w[ALL], g[ALL];
    make(w, 0);
    for (int i = 0; i < ALL; i++)
        g[i] = 3e38F;
    struct rig rig = rig_open(&model, &(struct optimizer_settings){.momentum = 0.0, .weight_decay = 0.0});
    cr_expect(finite_step(&rig, 0.1, g, w));
    rig_close(&rig);
}

/* ---- rules, decays and clipping, each step against its formula in double precision ---- */

constexpr int STEPS = 6;

struct oracle {
    double w[ALL], u[ALL];
};

static bool is_middle(int i)
{
    return i >= FIRST && i < FIRST + MIDDLE;
}

static double norm(const double *values, int from, int to)
{
    double sum = 0;
    for (int i = from; i < to; i++)
        sum += values[i] * values[i];
    return sqrt(sum);
}

static void oracle_step(struct oracle *oracle, const struct optimizer_settings *by, double rate, const float *gradient)
{
    double g[ALL], scale = 1;
    for (int i = 0; i < ALL; i++)
        g[i] = (double)gradient[i];
    if (by->clip > 0 && norm(g, 0, ALL) > by->clip)
        scale = by->clip / norm(g, 0, ALL);
    for (int i = 0; i < ALL; i++) {
        const int from = i < FIRST ? 0 : i < FIRST + MIDDLE ? FIRST : FIRST + MIDDLE;
        const int to = i < FIRST ? FIRST : i < FIRST + MIDDLE ? FIRST + MIDDLE : ALL;
        const double d = is_middle(i) ? by->bias_decay : by->weight_decay;
        g[i] = scale * (double)gradient[i];
        if (by->rule == UPDATE_LARS && i == from && !is_middle(i)) { /* norms of the tensor before it changes */
            for (int k = from; k < to; k++)
                g[k] = scale * (double)gradient[k];
            const double of_w = norm(oracle->w, from, to), of_g = norm(g, from, to);
            const double local = 0.001 * of_w / (of_g + d * of_w);
            for (int k = from; k < to; k++) {
                oracle->u[k] = by->momentum * oracle->u[k] + rate * local * (g[k] + d * oracle->w[k]);
                oracle->w[k] -= oracle->u[k];
            }
        }
        if (by->rule == UPDATE_LARS && !is_middle(i))
            continue;
        const double decayed = g[i] + d * oracle->w[i];
        if (by->rule == UPDATE_LARS) {
            oracle->u[i] = by->momentum * oracle->u[i] + rate * decayed;
            oracle->w[i] -= oracle->u[i];
            continue;
        }
        oracle->u[i] = by->momentum * oracle->u[i] + decayed;
        oracle->w[i] -= rate * (by->rule == UPDATE_NESTEROV ? decayed + by->momentum * oracle->u[i] : oracle->u[i]);
    }
}

static void expect_formula(const struct optimizer_settings *by)
{
    struct oracle oracle = {.u = {}};
    float w[ALL], g[ALL];
    struct rig rig = rig_open(&model, by);
    make(w, 0);
    for (int i = 0; i < ALL; i++)
        oracle.w[i] = (double)w[i];
    for (int step = 0; step < STEPS; step++) {
        const double rate = 0.5 / (step + 1); /* a varying rate shows whether u includes it */
        make(g, step + 1);
        oracle_step(&oracle, by, rate, g);
        cr_expect(finite_step(&rig, rate, g, w));
        for (int i = 0; i < ALL; i++)
            cr_expect_float_eq((double)w[i], oracle.w[i], 2e-6, "rule %d, step %d, element %d: %.9g, not %.9g",
                               (int)by->rule, step, i, (double)w[i], oracle.w[i]);
    }
    rig_close(&rig);
}

Test(rules, match_their_formulas)
{
    static const enum update_rule rules[] = {UPDATE_SGD, UPDATE_NESTEROV, UPDATE_LARS};
    for (size_t k = 0; k < countof(rules); k++) {
        struct optimizer_settings by = {.rule = rules[k], .momentum = 0.9, .weight_decay = 0.01};
        expect_formula(&by);
        by.bias_decay = 0.02;
        by.norm_decay = 0.5;
        expect_formula(&by);
        by.clip = 2;
        expect_formula(&by);
    }
}

/* Partial updates must give the same bits as a whole update, and must detect non-finite gradients. */
Test(rules, parts_are_the_whole)
{
    static const enum update_rule rules[] = {UPDATE_SGD, UPDATE_NESTEROV, UPDATE_LARS, UPDATE_ADAMW};
    static const size_t cuts[][4] = {{ALL, FIRST + MIDDLE, FIRST, 0}, {ALL, FIRST, 0, 0}, {ALL, 0, 0, 0}};
    for (size_t k = 0; k < 12; k++) {
        const struct optimizer_settings by = {
            .rule = rules[k % 4], .beta2 = 0.99, .momentum = 0.9, .weight_decay = 0.01, .bias_decay = 0.02};
        float w[ALL], by_parts[ALL], g[ALL];
        bool finite = true;
        struct rig whole = rig_open(&model, &by);
        struct rig parts = rig_open(&model, &by);
        cr_assert(optimizer_takes_parts(parts.optimizer));
        make(w, 0.5);
        memcpy(by_parts, w, sizeof w);
        for (int step = 0; step < 4; step++) {
            const size_t *cut = cuts[k / 4];
            make(g, step);
            cr_expect(finite_step(&whole, 0.1, g, w));
            parts.number++;
            for (; cut[0] > 0; cut++)
                EXPECT_OK(update_part(&parts, 0.1, cut[1], cut[0] - cut[1], g, by_parts, &finite));
            cr_expect(finite);
            cr_expect_arr_eq(w, by_parts, sizeof w, "rule %d, step %d", (int)by.rule, step);
        }
        g[FIRST + 1] = NAN;
        EXPECT_OK(update_part(&parts, 0.1, FIRST + MIDDLE, LAST, g, by_parts, &finite));
        cr_expect(finite);
        EXPECT_OK(update_part(&parts, 0.1, FIRST, MIDDLE, g, by_parts, &finite));
        cr_expect_not(finite);
        rig_close(&whole);
        rig_close(&parts);
    }
}

Test(rules, a_prediction_has_the_bits_of_an_update_and_changes_no_input)
{
    for (int k = 0; k < 6; k++) {
        const struct optimizer_settings by = {.rule = (enum update_rule)(k % 3),
                                              .momentum = 0.9,
                                              .weight_decay = 0.01,
                                              .bias_decay = 0.02,
                                              .clip = k < 3 ? 0 : 2};
        float w[ALL], g[ALL], predicted[ALL];
        bool finite = true;
        struct rig rig = rig_open(&model, &by);
        const struct update update = {0.1, 1, 0, ALL, g, w, rig.momentum, nullptr, predicted};
        make(w, 0.5);
        for (int step = 0; step < 3; step++) {
            make(g, step);
            EXPECT_OK(optimizer_update(rig.optimizer, &update, &finite));
            cr_expect(finite_step(&rig, 0.1, g, w)); /* It would differ if the prediction had changed an input. */
            cr_expect_arr_eq(predicted, w, sizeof w, "case %d, step %d", k, step);
        }
        cr_expect(finite);
        g[FIRST + 1] = NAN;
        EXPECT_OK(optimizer_update(rig.optimizer, &update, &finite));
        cr_expect_not(finite);
        rig_close(&rig);
    }
}

/* One tensor is large enough to be split among threads, and one is not. */
enum { LONG = 131101, SHORT = 19 };
static struct tensor uneven_tensors[] = {{.layer = 0, .offset = 0, .count = LONG, .decays = true},
                                         {.layer = 1, .offset = LONG, .count = SHORT, .decays = false}};
static const struct model uneven = {
    .layer = layers, .layers = 2, .tensor = uneven_tensors, .tensors = 2, .parameters = LONG + SHORT};
static float uneven_gradient[LONG + SHORT], uneven_weights[2][LONG + SHORT];

static void step_by_threads(struct optimizer_settings by, int threads, bool finite, float *w)
{
    by.threads = threads;
    struct rig rig = rig_open(&uneven, &by);
    for (int i = 0; i < LONG + SHORT; i++)
        w[i] = (float)(i % 1000) / 8;
    for (int step = 0; step < 2; step++)
        cr_expect_eq(finite_step(&rig, 0.1, uneven_gradient, w), finite);
    rig_close(&rig);
}

Test(rules, the_number_of_threads_changes_no_bit)
{
    static const int threads[] = {1, 2, 3, 5, 7, 64};
    for (int i = 0; i < LONG + SHORT; i++)
        uneven_gradient[i] = (float)sin(i);
    for (enum update_rule rule = UPDATE_SGD; rule <= UPDATE_ADAMW; rule++) {
        const struct optimizer_settings by = {.rule = rule, .beta2 = 0.99, .momentum = 0.9, .weight_decay = 0.01};
        step_by_threads(by, 0, true, uneven_weights[0]);
        for (size_t k = 0; k < countof(threads); k++) {
            step_by_threads(by, threads[k], true, uneven_weights[1]);
            cr_expect_arr_eq(uneven_weights[1], uneven_weights[0], sizeof uneven_weights[0], "%d threads", threads[k]);
        }
    }
    for (int i = 0; i < LONG + SHORT; i += LONG / 5) { /* in each slice */
        const float kept = uneven_gradient[i];
        uneven_gradient[i] = NAN;
        step_by_threads((struct optimizer_settings){.momentum = 0.9}, 5, false, uneven_weights[1]);
        uneven_gradient[i] = kept;
    }
}

static void expect_mean_of_three(enum update_rule rule, double clip)
{
    struct optimizer_settings by = {.rule = rule, .momentum = 0.9, .beta2 = 0.99, .weight_decay = 0.1, .clip = clip};
    struct rig of_mean = rig_open(&model, &by);
    by.summands = 3;
    struct rig of_sum = rig_open(&model, &by);
    float mean[ALL], sum[ALL], wanted[ALL], found[ALL];
    make(wanted, 0);
    make(found, 0);
    for (int step = 1; step <= 3; step++) {
        make(mean, step);
        for (int i = 0; i < ALL; i++)
            sum[i] = 3 * mean[i];
        cr_assert(finite_step(&of_mean, 0.5, mean, wanted));
        cr_assert(finite_step(&of_sum, 0.5, sum, found));
    }
    for (int i = 0; i < ALL; i++)
        cr_expect_float_eq(found[i], wanted[i], 1e-5F, "rule %d, clip %g, element %d", (int)rule, clip, i);
    rig_close(&of_mean);
    rig_close(&of_sum);
}

/* The mean's norm is below the last limit, and the sum's is above it. */
Test(rules, a_sum_of_gradients_acts_as_their_mean)
{
    for (enum update_rule rule = UPDATE_SGD; rule <= UPDATE_ADAMW; rule++) {
        expect_mean_of_three(rule, 0);
        expect_mean_of_three(rule, 0.1);
        expect_mean_of_three(rule, sqrt(ALL));
    }
}

/* Clipping needs the norm of the whole gradient before any update. */
Test(rules, clipping_takes_no_parts)
{
    const struct optimizer_settings by = {.momentum = 0.9, .clip = 1};
    float w[ALL] = {}, g[ALL] = {};
    bool finite = true;
    struct rig rig = rig_open(&model, &by);
    cr_expect_not(optimizer_takes_parts(rig.optimizer));
    EXPECT_FAIL(STATUS_INTERNAL, "partial update", update_part(&rig, 0.1, 0, FIRST, g, w, &finite));
    rig_close(&rig);
}

Test(rules, lars_uses_the_plain_rate_when_a_norm_is_zero)
{
    const struct optimizer_settings by = {.rule = UPDATE_LARS, .momentum = 0.9, .weight_decay = 0.01};
    float w[ALL] = {}, g[ALL];
    struct rig rig = rig_open(&model, &by);
    for (int i = 0; i < ALL; i++)
        g[i] = 1;
    cr_expect(finite_step(&rig, 0.5, g, w));
    for (int i = 0; i < ALL; i++)
        cr_expect_eq(w[i], -0.5F, "the norm of the weights is 0: local = 1");
    rig_close(&rig);
}

/* Clipping uses the norm over all tensors, and leaves smaller gradients unchanged. */
Test(rules, clipping_changes_only_large_gradients)
{
    static const double clips[] = {0, 1e6, 0.5};
    float w[3][ALL], g[ALL];
    make(g, 1);
    for (int k = 0; k < 3; k++) {
        struct rig rig = rig_open(&model, &(struct optimizer_settings){.clip = clips[k]});
        memset(w[k], 0, sizeof w[k]);
        cr_expect(finite_step(&rig, 1, g, w[k]));
        rig_close(&rig);
    }
    cr_expect_arr_eq(w[0], w[1], sizeof w[0]);
    double square = 0;
    for (int i = 0; i < ALL; i++)
        square += (double)w[2][i] * (double)w[2][i];
    cr_expect_float_eq(sqrt(square), 0.5, 1e-6);
}

Test(rules, decay_norms_biases_and_weights_separately)
{
    struct model *net = nullptr;
    EXPECT_OK(model_create("cnn", 10, 8, &net));
    cr_assert_not_null(net);
    float *w = calloc(net->parameters, sizeof *w), *g = calloc(net->parameters, sizeof *g);
    cr_assert(w != nullptr && g != nullptr);
    for (size_t i = 0; i < net->parameters; i++)
        w[i] = 1;
    const struct optimizer_settings by = {.weight_decay = 0.5, .norm_decay = 0.25, .bias_decay = 0.125};
    struct rig rig = rig_open(net, &by);
    cr_expect(finite_step(&rig, 1, g, w));
    for (int t = 0; t < net->tensors; t++) {
        const struct tensor *tensor = &net->tensor[t];
        const bool of_norm = strstr(tensor->name, "bn") != nullptr;
        const float left = of_norm ? 0.75F : strcmp(tensor->name, "fc.bias") == 0 ? 0.875F : 0.5F;
        for (size_t i = 0; i < tensor->count; i++)
            cr_expect_eq(w[tensor->offset + i], left, "%s", tensor->name);
    }
    rig_close(&rig);
    model_destroy(net);
    free(w);
    free(g);
}

Test(rules, refuse_clipping_on_a_device)
{
    const struct optimizer_device on = {.ops = nullptr};
    struct optimizer *optimizer = nullptr;
    const struct optimizer_settings clips = {.clip = 1};
    EXPECT_FAIL(STATUS_REFUSED, "clip", optimizer_create(&model, &clips, &on, &optimizer));
    cr_expect_null(optimizer);
}

/* golden_adamw.py prints the expected weights. */
Test(rules, adamw_matches_pytorch)
{
    static const double wanted[ALL] = {
        -0.5859335, 0.3088713,  0.5232421,  0.7174292,  -0.2132764, -0.5407765, -0.4110506, 0.1560967,  0.7392995,
        0.3872400,  0.0183197,  -0.5312646, -0.3840537, -0.1502894, 0.5024136,  0.4177154,  0.2805906,  -0.4960908,
        -0.6163580, 0.1097745,  0.3936158,  0.4926783,  0.5771316,  -0.3143568, -0.5218077, -0.7062872, 0.2248392,
        0.5776009,  0.3376513,  -0.5726931, -0.5438254, -0.3706448, -0.0103794, 0.5325171,  0.3825012,  0.1410329,
        -0.5088642, -0.3911280, 0.0395540,  0.7215706,  0.3832039,  0.3957680,  -0.3980337, -0.4905694, -0.5681317,
        0.3202550,  0.5246166,  0.5146982,  -0.4775346, -0.8545569, -0.4024093, 0.1179898,  0.5440049,  0.3711045,
        0.0024152,  -0.5341144, -0.3868683, -0.0670606, 0.7148205,  0.5833269,  0.2720329,  -0.4631377};
    const struct optimizer_settings by = {
        .rule = UPDATE_ADAMW, .momentum = 0.8, .beta2 = 0.95, .weight_decay = 0.1, .bias_decay = 0.3, .clip = 1.85};
    struct rig rig = rig_open(&model, &by);
    float w[ALL], g[ALL];
    make(w, 0);
    for (int step = 1; step <= 30; step++) {
        for (int i = 0; i < ALL; i++)
            g[i] = (float)(sin(0.2 * step + i) * pow(10, -(i % 10)));
        cr_expect(finite_step(&rig, 0.2 / step, g, w));
    }
    for (int i = 0; i < ALL; i++)
        cr_expect_float_eq((double)w[i], wanted[i], 1e-6, "element %d: %.7f, not %.7f", i, (double)w[i], wanted[i]);
    rig_close(&rig);
}

/* ---- weighted sums ---- */

/* Vector `target` receives the sum. Rounding each f64 operation to f32 gives exactly the f32 result. */
static void expect_sum(struct optimizer *optimizer, int terms, int target)
{
    static float vector[COMBINATION_TERMS + 1][LONG], wanted[LONG];
    struct combination sum = {
        .offset = 3, .count = LONG - 8, .to = vector[target], .terms = terms, .factor = {0.3F, -1, 1e-3F, 7.7F}};
    bool finite = true;
    for (int k = 0; k <= COMBINATION_TERMS; k++)
        for (int i = 0; i < LONG; i++)
            vector[k][i] = (float)(i % (1009 + k) + k + 1) / 7;
    memcpy(wanted, sum.to, sizeof wanted);
    for (int k = 0; k < terms; k++) {
        sum.from[k] = vector[k];
        for (size_t i = sum.offset; i < sum.offset + sum.count; i++) {
            const float product = (float)((double)sum.factor[k] * (double)vector[k][i]);
            wanted[i] = k == 0 ? product : (float)((double)wanted[i] + (double)product);
        }
    }
    EXPECT_OK(optimizer_combine(optimizer, &sum, &finite));
    cr_expect(finite);
    cr_expect_arr_eq(sum.to, wanted, sizeof wanted, "%d terms into vector %d", terms, target);
}

Test(sums, add_from_left_to_right_in_place_or_elsewhere)
{
    for (int threads = 1; threads <= 3; threads += 2) {
        struct rig rig = rig_open(&uneven, &(struct optimizer_settings){.threads = threads});
        for (int terms = 1; terms <= COMBINATION_TERMS; terms++)
            for (int target = 0; target <= terms; target++)
                expect_sum(rig.optimizer, terms, target);
        rig_close(&rig);
    }
}

Test(sums, an_unchecked_copy_keeps_all_bits_and_reports_nothing)
{
    static const uint32_t bits[] = {0x80000000, 1, 0x7f800001, 0xff800000, 0x3f800001};
    struct rig rig = rig_open(&model, &(struct optimizer_settings){});
    float from[5], to[5] = {};
    bool finite = true;
    memcpy(from, bits, sizeof from);
    const struct combination copy = {.count = 5, .to = to, .terms = 1, .factor = {1}, .from = {from}};
    EXPECT_OK(optimizer_combine(rig.optimizer, &copy, nullptr));
    EXPECT_OK(optimizer_finite(rig.optimizer, &finite));
    cr_expect_arr_eq(to, bits, sizeof to);
    cr_expect(finite);
    rig_close(&rig);
}

Test(sums, detect_an_overflow_at_any_index)
{
    struct rig rig = rig_open(&model, &(struct optimizer_settings){});
    for (int at = 0; at < ALL; at++) {
        float x[ALL] = {};
        bool finite = true;
        x[at] = at % 2 ? 3e38F : -3e38F;
        const struct combination sum = {.count = ALL, .to = x, .terms = 2, .factor = {1, 1}, .from = {x, x}};
        EXPECT_OK(optimizer_combine(rig.optimizer, &sum, &finite));
        cr_expect_not(finite, "at %d", at);
    }
    rig_close(&rig);
}
