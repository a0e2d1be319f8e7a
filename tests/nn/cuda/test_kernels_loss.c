/* Bias and cross-entropy against plain C in double precision. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "support_kernels.h"

/* ---- bias ---- */

static void check_bias(size_t rows, size_t columns)
{
    float *dy = device(rows * columns * sizeof *dy), *gradient = device(columns * sizeof *gradient);
    for (size_t i = 0; i < rows * columns; i++)
        dy[i] = number(1, i);
    DONE(cuda_bias_gradient(nullptr, dy, gradient, rows, columns, 0.5F));
    for (size_t o = 0; o < columns; o++) {
        double sum = 0;
        for (size_t r = 0; r < rows; r++)
            sum += (double)dy[r * columns + o];
        expect_near((double)gradient[o], sum / 2, 1e-6, 1e-6 * (1 + (double)rows), "bias gradient", o);
    }
    devices_release();
}

Test(kernels_loss, sums_the_gradient_of_the_bias)
{
    EACH_ORDER(order)
    {
        check_bias(1, 1);
        check_bias(3, 10);
        check_bias(65, 8);
        check_bias(7, 1000);
    }
}

/* ---- cross-entropy ---- */

static void *zeroed(size_t bytes)
{
    return memset(device(bytes), 0, bytes);
}

struct want {
    double loss;
    uint32_t rank;
};

static struct want row_of(const float *logit, int32_t label, size_t classes, double smoothing, double *gradient)
{
    struct want want = {0, UINT32_MAX};
    memset(gradient, 0, classes * sizeof *gradient);
    if (label < 0 || (size_t)label >= classes)
        return want;
    double most = -INFINITY, sum = 0;
    want.rank = 0;
    for (size_t k = 0; k < classes; k++) {
        most = fmax(most, (double)logit[k]);
        want.rank += logit[k] > logit[label] || (logit[k] == logit[label] && k < (size_t)label);
    }
    for (size_t k = 0; k < classes; k++)
        sum += exp((double)logit[k] - most);
    for (size_t k = 0; k < classes; k++) {
        const double log_probability = (double)logit[k] - most - log(sum);
        const double target = smoothing / (double)classes + (k == (size_t)label ? 1 - smoothing : 0);
        want.loss -= target * log_probability;
        gradient[k] = exp(log_probability) - target;
    }
    return want;
}

static void check_cross_entropy(enum dtype type, size_t rows, size_t classes, float smoothing, bool in_place,
                                bool bad_labels)
{
    const size_t count = rows * classes;
    float *logits = calloc(count + 1, sizeof *logits);
    double *gradient = calloc(classes, sizeof *gradient);
    for (size_t i = 0; i < count; i++)
        logits[i] = 6 * floorf(8 * number(1, i)) / 8; /* quantised to produce ties */
    int32_t *labels = device(rows * sizeof *labels);
    for (size_t r = 0; r < rows; r++)
        labels[r] = (int32_t)((r * 7 + 3) % classes);
    if (bad_labels)
        labels[0] = -1, labels[rows - 1] = (int32_t)classes;
    float *products = device(count * sizeof *products), *bias = device(classes * sizeof *bias);
    for (size_t k = 0; k < classes; k++)
        bias[k] = floorf(8 * number(2, k)) / 4; /* so that no sum is rounded */
    for (size_t i = 0; i < count; i++)
        products[i] = logits[i] - bias[i % classes];
    const struct cuda_cross_entropy in = {.products = products,
                                          .bias = bias,
                                          .labels = labels,
                                          .rows = rows,
                                          .classes = classes,
                                          .smoothing = smoothing,
                                          .scale = 128.0F / (float)(rows + 1),
                                          .gradient = in_place ? products : device(count * sizeof(float)),
                                          .stored_gradient = device(count * dtype_size(type)),
                                          .storage = type,
                                          .row_loss = device(rows * sizeof(float)),
                                          .row_rank = device(rows * sizeof(uint32_t)),
                                          .loss = zeroed(sizeof(struct cuda_loss))};
    DONE(cuda_cross_entropy(nullptr, &in));
    struct cuda_loss sum = {};
    for (size_t r = 0; r < rows; r++) {
        const struct want want = row_of(logits + r * classes, labels[r], classes, (double)smoothing, gradient);
        expect_near((double)in.row_loss[r], want.loss, 2e-6, 2e-6, "loss", r);
        cr_assert_eq(in.row_rank[r], want.rank);
        sum.sum += want.loss;
        sum.top1 += want.rank == 0;
        sum.top5 += want.rank < 5;
        sum.bad_labels += want.rank == UINT32_MAX;
        for (size_t k = 0, i = r * classes; k < classes; k++, i++) {
            expect_near((double)in.gradient[i], gradient[k] * (double)in.scale, storage_epsilon(DTYPE_F32) + 2e-6,
                        1e-6 * (double)in.scale, "gradient", i);
            cr_assert_eq(storage_at(type, in.stored_gradient, i), storage_round(type, in.gradient[i]));
        }
    }
    expect_near(in.loss->sum, sum.sum, 2e-6, 1e-6, "sum", 0);
    cr_assert_eq(in.loss->top1, sum.top1);
    cr_assert_eq(in.loss->top5, sum.top5);
    cr_assert_eq(in.loss->bad_labels, sum.bad_labels);
    cr_assert_eq(in.loss->arrived, 0);
    free(logits);
    free(gradient);
    devices_release();
}

Test(kernels_loss, cross_entropy_matches_the_reference)
{
    EACH_ORDER(order)
    EACH_STORAGE(type)
    {
        check_cross_entropy(*type, 1, 1, 0, false, false);
        check_cross_entropy(*type, 5, 10, 0, true, false);
        check_cross_entropy(*type, 9, 31, 0.1F, false, true);
        check_cross_entropy(*type, 3, 1000, 0.1F, true, false);
        check_cross_entropy(*type, 300, 3, 0, false, true);
    }
}

/* The gradient is optional, and the loss must not depend on the thread order. */
Test(kernels_loss, computes_the_loss_without_a_gradient)
{
    struct first_bits bits = {};
    float logits[70 * 10];
    for (size_t i = 0; i < countof(logits); i++)
        logits[i] = 9 * number(4, i);
    EACH_ORDER(order)
    {
        int32_t *labels = device(70 * sizeof *labels);
        for (int r = 0; r < 70; r++)
            labels[r] = r % 10;
        struct cuda_loss *loss = zeroed(sizeof *loss);
        const struct cuda_cross_entropy in = {.storage = DTYPE_F32,
                                              .products = device_f32(logits, countof(logits)),
                                              .bias = zeroed(10 * sizeof(float)),
                                              .labels = labels,
                                              .rows = 70,
                                              .classes = 10,
                                              .row_loss = device(70 * sizeof(float)),
                                              .row_rank = device(70 * sizeof(uint32_t)),
                                              .loss = loss};
        DONE(cuda_cross_entropy(nullptr, &in));
        expect_same_bits(&bits, loss, sizeof *loss, "loss");
        devices_release();
    }
    first_bits_release(&bits);
}

/* Large logits and -infinity give a finite loss; a NaN propagates. */
Test(kernels_loss, handles_extreme_logits)
{
    float logits[2 * 4] = {1e4F, 1e4F, -INFINITY, 0, 0, NAN, 1, 2}, *loss_of = device(2 * sizeof *loss_of);
    int32_t *labels = device(2 * sizeof *labels);
    uint32_t *rank = device(2 * sizeof *rank);
    struct cuda_loss *loss = zeroed(sizeof *loss);
    labels[0] = 1;
    labels[1] = 3;
    const struct cuda_cross_entropy in = {.storage = DTYPE_F32,
                                          .products = device_f32(logits, 8),
                                          .bias = zeroed(4 * sizeof(float)),
                                          .labels = labels,
                                          .rows = 2,
                                          .classes = 4,
                                          .row_loss = loss_of,
                                          .row_rank = rank,
                                          .loss = loss};
    DONE(cuda_cross_entropy(nullptr, &in));
    expect_near((double)loss_of[0], log(2), 1e-6, 0, "loss", 0);
    cr_assert_eq(rank[0], 1);
    cr_assert(isnan(loss_of[1]));
    cr_assert(isnan(loss->sum));
    struct cuda_cross_entropy none = in;
    none.rows = 0;
    DONE(cuda_cross_entropy(nullptr, &none));
    cr_assert_eq(loss->sum, 0);
    none.classes = 0;
    REFUSED(cuda_cross_entropy(nullptr, &none));
    devices_release();
}
