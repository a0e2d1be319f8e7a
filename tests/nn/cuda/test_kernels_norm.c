/* Batch norm, additions and ReLU against plain C in double precision. */
#include <float.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "support_kernels.h"

struct shape {
    size_t rows, channels;
};

/* The shapes cover single rows and channels, odd sizes, both vector widths and several row parts. */
static const struct shape shapes[] = {{1, 1},    {1, 8},    {2, 3},    {3, 5},   {5, 64},   {7, 24},  {147, 40},
                                      {333, 17}, {900, 64}, {5000, 8}, {3, 520}, {70, 301}, {4100, 1}};

/* Flags that select a test variant. */
enum {
    ADDEND = 1, /* z is added                                      */
    RELU = 2,
    MASK = 4,     /* backward uses the stored mask instead of recomputing it */
    MORE = 8,     /* a second gradient of y                          */
    DZ = 16,      /* the addend's gradient is wanted                 */
    IN_PLACE = 32 /* y aliases z, dz aliases dy, dx aliases more or dy */
};

static const unsigned variants[] = {0,
                                    RELU,
                                    RELU | MASK,
                                    RELU | MASK | MORE,
                                    ADDEND | RELU | MASK | DZ,
                                    ADDEND | RELU | MASK | DZ | MORE,
                                    ADDEND | RELU | MASK | DZ | MORE | IN_PLACE,
                                    ADDEND | DZ,
                                    RELU | MORE | IN_PLACE,
                                    RELU | IN_PLACE};

struct test {
    enum dtype storage;
    size_t rows, channels, count;
    unsigned variant;
    struct cuda_norm norm;
    struct cuda_norm_forward forward;
    struct cuda_norm_backward backward;
    float *x, *z, *dy, *more; /* host copies, rounded to the storage type; z and more are 0 if unused */
};

static const float loss_scale = 64;

/* Return `count` values of center + spread * [-1, 1), rounded to the storage type. */
static float *numbers(enum dtype storage, size_t count, uint64_t seed, float center, float spread)
{
    float *values = calloc(count + 1, sizeof *values);
    cr_assert_not_null(values);
    for (size_t i = 0; i < count; i++)
        values[i] = storage_round(storage, center + spread * number(seed, i));
    return values;
}

static float *channel_numbers(size_t channels, uint64_t seed, float center)
{
    float *host = numbers(DTYPE_F32, channels, seed, center, 0.75F), *values = device_f32(host, channels);
    free(host);
    return values;
}

static void set_up(struct test *test, const struct shape *shape, enum dtype storage, unsigned variant, float center)
{
    const size_t count = shape->rows * shape->channels, bytes = count * dtype_size(storage);
    *test = (struct test){
        .storage = storage, .rows = shape->rows, .channels = shape->channels, .count = count, .variant = variant};
    test->x = numbers(storage, count, 1, center, 1);
    test->z = numbers(storage, count, 2, 0, variant & ADDEND ? 1.0F : 0.0F);
    test->dy = numbers(storage, count, 3, 0.25F, 1);
    test->more = numbers(storage, count, 4, 0, variant & MORE ? 1.0F : 0.0F);
    test->norm = (struct cuda_norm){.storage = storage,
                                    .rows = shape->rows,
                                    .channels = shape->channels,
                                    .x = device_storage(storage, test->x, count),
                                    .gamma = channel_numbers(shape->channels, 5, 1),
                                    .beta = channel_numbers(shape->channels, 6, 0),
                                    .epsilon = 1e-5,
                                    .mean = device(shape->channels * sizeof(float)),
                                    .inverse = device(shape->channels * sizeof(float)),
                                    .relu = variant & RELU,
                                    .workspace = device(cuda_norm_workspace(shape->rows, shape->channels))};
    void *z = variant & ADDEND ? device_storage(storage, test->z, count) : NULL;
    test->forward = (struct cuda_norm_forward){.addend = z,
                                               .y = z && variant & IN_PLACE ? z : device(bytes),
                                               .mask = variant & MASK ? device((count + 7) / 8) : NULL,
                                               .running_mean = channel_numbers(shape->channels, 7, 0),
                                               .running_variance = channel_numbers(shape->channels, 8, 1),
                                               .momentum = 0.1};
}

static void tear_down(struct test *test)
{
    free(test->x);
    free(test->z);
    free(test->dy);
    free(test->more);
    devices_release();
}

static double mean_of(const struct test *test, size_t c)
{
    double sum = 0;
    for (size_t r = 0; r < test->rows; r++)
        sum += (double)test->x[r * test->channels + c];
    return sum / (double)test->rows;
}

static double variance_of(const struct test *test, size_t c, double mean)
{
    double sum = 0;
    for (size_t r = 0; r < test->rows; r++) {
        const double apart = (double)test->x[r * test->channels + c] - mean;
        sum += apart * apart;
    }
    return sum / (double)test->rows;
}

/* Return the unrounded reference output of element i. */
static double result_of(const struct test *test, size_t i, double mean, double variance)
{
    const size_t c = i % test->channels;
    const double inverse = 1 / sqrt(variance + 1e-5);
    const double y = ((double)test->x[i] - mean) * inverse * (double)test->norm.gamma[c] + (double)test->norm.beta[c] +
                     (double)test->z[i];
    return test->variant & RELU && y < 0 ? 0 : y;
}

/* Mask bits must match the stored output, and be 0 past the last element. */
static void check_mask(const struct test *test, const uint8_t *mask, const void *y)
{
    for (size_t i = 0; i < (test->count + 7) / 8 * 8; i++) {
        const bool open = i < test->count && storage_at(test->storage, y, i) > 0;
        cr_assert_eq(mask[i / 8] >> i % 8 & 1, open, "mask of element %zu", i);
    }
}

static void check_forward(struct test *test, double tolerance)
{
    float *running_mean = channel_numbers(test->channels, 7, 0),
          *running_variance = channel_numbers(test->channels, 8, 1);
    DONE(cuda_norm_forward(NULL, &test->norm, &test->forward));
    const double epsilon = storage_epsilon(test->storage), n = (double)test->rows;
    for (size_t c = 0; c < test->channels; c++) {
        const double mean = mean_of(test, c), variance = variance_of(test, c, mean);
        expect_near((double)test->norm.mean[c], mean, 1e-6, 1e-7, "mean", c);
        expect_near((double)test->norm.inverse[c], 1 / sqrt(variance + 1e-5), tolerance, 0, "inverse", c);
        expect_near((double)test->forward.running_mean[c], 0.9 * (double)running_mean[c] + 0.1 * mean, 1e-6, 1e-6,
                    "running mean", c);
        expect_near((double)test->forward.running_variance[c],
                    0.9 * (double)running_variance[c] + 0.1 * (n > 1 ? variance * n / (n - 1) : variance),
                    1e-6 + tolerance, 1e-7, "running variance", c);
        for (size_t i = c; i < test->count; i += test->channels)
            expect_near((double)storage_at(test->storage, test->forward.y, i), result_of(test, i, mean, variance),
                        epsilon + tolerance, 10 * tolerance, "y", i);
    }
    if (test->forward.mask)
        check_mask(test, test->forward.mask, test->forward.y);
}

/* ---- backward ---- */

/* Return the masked gradient, rounded if the kernel stores it as dz. */
static double gradient_of(const struct test *test, const float *y, size_t i)
{
    if (test->variant & RELU && !(y[i] > 0))
        return 0;
    const float sum = test->dy[i] + test->more[i];
    return (double)(test->variant & DZ ? storage_round(test->storage, sum) : sum);
}

static void set_up_backward(struct test *test)
{
    const unsigned variant = test->variant;
    const size_t bytes = test->count * dtype_size(test->storage);
    void *dy = device_storage(test->storage, test->dy, test->count);
    void *more = variant & MORE ? device_storage(test->storage, test->more, test->count) : NULL;
    void *over = more ? more : dy; /* dx and dz must not both alias dy */
    test->backward = (struct cuda_norm_backward){.dy = dy,
                                                 .more = more,
                                                 .mask = test->forward.mask,
                                                 .dz = variant & DZ ? variant & IN_PLACE ? dy : device(bytes) : NULL,
                                                 .dx = variant & IN_PLACE ? over : device(bytes),
                                                 .dgamma = channel_numbers(test->channels, 9, 0),
                                                 .dbeta = channel_numbers(test->channels, 10, 0),
                                                 .scale = 1 / loss_scale};
}

static void check_channel_backward(const struct test *test, const float *y, size_t c)
{
    const double mean = (double)test->norm.mean[c], inverse = (double)test->norm.inverse[c], n = (double)test->rows;
    const double gain = (double)test->norm.gamma[c] * inverse, epsilon = storage_epsilon(test->storage);
    double sum = 0, product = 0, size = 0, product_size = 0;
    for (size_t i = c; i < test->count; i += test->channels) {
        const double g = gradient_of(test, y, i);
        sum += g;
        product += g * ((double)test->x[i] - mean);
        size += fabs(g);
        product_size += fabs(g * ((double)test->x[i] - mean));
    }
    expect_near((double)test->backward.dgamma[c], product * inverse / (double)loss_scale, 0,
                1e-6 * product_size * inverse / (double)loss_scale, "dgamma", c);
    expect_near((double)test->backward.dbeta[c], sum / (double)loss_scale, 0, 1e-6 * size / (double)loss_scale, "dbeta",
                c);
    for (size_t i = c; i < test->count; i += test->channels) {
        const double g = gradient_of(test, y, i), apart = (double)test->x[i] - mean;
        const double dx = gain * (g - sum / n - apart * inverse * inverse * product / n);
        expect_near((double)storage_at(test->storage, test->backward.dx, i), dx, epsilon + 1e-5,
                    1e-5 * fabs(gain) * (1 + size / n), "dx", i);
        if (test->variant & DZ)
            cr_assert_eq(storage_at(test->storage, test->backward.dz, i), storage_round(test->storage, (float)g));
    }
}

static void check_backward(struct test *test)
{
    float *y = calloc(test->count + 1, sizeof *y);
    for (size_t i = 0; i < test->count; i++)
        y[i] = storage_at(test->storage, test->forward.y, i);
    set_up_backward(test);
    DONE(cuda_norm_backward(NULL, &test->norm, &test->backward));
    for (size_t c = 0; c < test->channels; c++)
        check_channel_backward(test, y, c);
    free(y);
}

/* Evaluation with the running statistics that training left. */
static void check_infer(struct test *test)
{
    struct cuda_norm_forward forward = test->forward;
    const struct cuda_norm norm = {.storage = test->storage,
                                   .rows = test->rows,
                                   .channels = test->channels,
                                   .x = test->norm.x,
                                   .gamma = test->norm.gamma,
                                   .beta = test->norm.beta,
                                   .epsilon = 1e-5,
                                   .relu = test->norm.relu};
    forward.addend = test->variant & ADDEND ? device_storage(test->storage, test->z, test->count) : NULL;
    DONE(cuda_norm_infer(NULL, &norm, &forward));
    for (size_t i = 0; i < test->count; i++) {
        const size_t c = i % test->channels;
        expect_near((double)storage_at(test->storage, forward.y, i),
                    result_of(test, i, (double)forward.running_mean[c], (double)forward.running_variance[c]),
                    storage_epsilon(test->storage) + 1e-6, 2e-6, "evaluated", i);
    }
}

/* Check one variant in every thread order. Large shapes only split rows differently, so they get one variant each. */
static void check_shape(const struct shape *shape, enum dtype storage, size_t variant)
{
    struct first_bits y = {0}, dx = {0}, dgamma = {0}, running = {0};
    EACH_ORDER(order)
    {
        struct test test;
        set_up(&test, shape, storage, variants[variant], (shape->channels + variant) % 2 == 0 ? 0.5F : -0.5F);
        check_forward(&test, 1e-5);
        expect_same_bits(&y, test.forward.y, test.count * dtype_size(storage), "y");
        expect_same_bits(&running, test.forward.running_variance, test.channels * sizeof(float), "running variance");
        check_backward(&test);
        expect_same_bits(&dx, test.backward.dx, test.count * dtype_size(storage), "dx");
        expect_same_bits(&dgamma, test.backward.dgamma, test.channels * sizeof(float), "dgamma");
        check_infer(&test);
        tear_down(&test);
    }
    first_bits_release(&y);
    first_bits_release(&dx);
    first_bits_release(&dgamma);
    first_bits_release(&running);
}

Test(kernels_norm, matches_the_reference_on_small_shapes)
{
    EACH_STORAGE(storage)
    for (size_t v = 0; v < COUNT_OF(variants); v++) {
        for (size_t s = 0; s < COUNT_OF(shapes); s++) {
            if (shapes[s].rows * shapes[s].channels <= 400)
                check_shape(&shapes[s], *storage, v);
        }
    }
}

Test(kernels_norm, matches_the_reference_on_large_shapes)
{
    size_t v = 0;
    for (size_t s = 0; s < COUNT_OF(shapes); s++) {
        if (shapes[s].rows * shapes[s].channels > 400)
            EACH_STORAGE(storage)
        check_shape(&shapes[s], *storage, v++ % COUNT_OF(variants));
    }
}

/* With a mean of 1000 standard deviations, a naive sum of squares would lose the variance. */
Test(kernels_norm, stays_accurate_when_the_mean_is_large)
{
    static const struct shape tall[] = {{3000, 8}, {700, 3}};
    for (size_t s = 0; s < COUNT_OF(tall); s++) {
        struct test test;
        set_up(&test, &tall[s], DTYPE_F32, 0, 600);
        check_forward(&test, 1e-4);
        tear_down(&test);
    }
}

/* A channel's values are center + spread * [-1, 1). `drift` is added over the rows, and `outlier` to the first 2000. */
struct distribution {
    float center, spread, drift, outlier;
};

static void redraw(struct test *test, const struct distribution *of)
{
    for (size_t i = 0; i < test->count; i++) {
        const size_t row = i / test->channels;
        const float shift = of->drift * (float)row / (float)test->rows + (row < 2000 ? of->outlier : 0);
        test->x[i] = of->center + (shift + of->spread * number(1, i));
    }
    test->norm.x = device_f32(test->x, test->count);
}

/* The mean must be right to its last bit or two. In the first stage, each thread rounds its running mean, which limits
 * the variance's accuracy in proportion to mean / deviation. */
static void check_statistics(const struct test *test)
{
    for (size_t c = 0; c < test->channels; c++) {
        const double mean = mean_of(test, c), variance = variance_of(test, c, mean), deviation = sqrt(variance);
        const double tolerance = (double)FLT_EPSILON * (2 + fabs(mean) / deviation / 50);
        expect_near((double)test->norm.mean[c], mean, (double)FLT_EPSILON, 1e-6 * deviation, "mean", c);
        expect_near((double)test->norm.inverse[c], 1 / sqrt(variance + 1e-5), tolerance, 0, "inverse", c);
    }
}

/* The rows are those of ResNet-50's first batch norm at batch 32, which makes several partial sums for each lane. */
Test(kernels_norm, adds_many_partial_sums_accurately)
{
    static const struct distribution cases[] = {
        {0.5F, 1, 0, 0}, {1000, 0.1F, 0, 0}, {-3e4F, 2, 10, 0}, {0, 1, 0, 1000}, {1e16F, 1e17F, 0, 0}};
    for (size_t k = 0; k < COUNT_OF(cases); k++) {
        struct test test;
        set_up(&test, &(struct shape){32 * 112 * 112, 1}, DTYPE_F32, 0, 0);
        redraw(&test, &cases[k]);
        DONE(cuda_norm_forward(NULL, &test.norm, &test.forward));
        check_statistics(&test);
        check_backward(&test);
        tear_down(&test);
    }
}

/* With one value per channel the variance is 0, and the n / (n - 1) correction must be skipped. */
Test(kernels_norm, handles_a_single_row)
{
    struct test test;
    set_up(&test, &(struct shape){1, 16}, DTYPE_BF16, 0, 3);
    check_forward(&test, 1e-6);
    for (size_t c = 0; c < 16; c++) {
        cr_assert_eq(storage_at(DTYPE_BF16, test.forward.y, c), storage_round(DTYPE_BF16, test.norm.beta[c]));
        cr_assert(isfinite(test.forward.running_variance[c]));
    }
    tear_down(&test);
}

Test(kernels_norm, nan_is_not_hidden_by_relu)
{
    struct test test;
    set_up(&test, &(struct shape){6, 8}, DTYPE_F16, RELU | MASK, 0);
    ((uint16_t *)(void *)(uintptr_t)test.norm.x)[2 * 8 + 3] = 0x7e00;
    DONE(cuda_norm_forward(NULL, &test.norm, &test.forward));
    for (size_t i = 0; i < test.count; i++) {
        const bool lost = i % 8 == 3;
        cr_assert_eq(isnan(storage_at(DTYPE_F16, test.forward.y, i)) != 0, lost);
        cr_assert(!lost || test.forward.mask[i / 8] >> 3 & 1);
    }
    cr_assert(isnan(test.norm.mean[3]));
    tear_down(&test);
}

Test(kernels_norm, refuses_invalid_arguments)
{
    struct test test;
    set_up(&test, &(struct shape){4, 8}, DTYPE_F32, 0, 0);
    set_up_backward(&test);
    struct cuda_norm norm = test.norm;
    norm.storage = DTYPE_I32;
    REFUSED(cuda_norm_forward(NULL, &norm, &test.forward));
    norm = test.norm;
    norm.x = (const char *)norm.x + 4;
    REFUSED(cuda_norm_forward(NULL, &norm, &test.forward));
    REFUSED(cuda_norm_infer(NULL, &norm, &test.forward));
    struct cuda_norm_backward backward = test.backward;
    backward.dz = backward.dx;
    REFUSED(cuda_norm_backward(NULL, &test.norm, &backward));
    norm = test.norm;
    norm.rows = 0;
    DONE(cuda_norm_forward(NULL, &norm, &test.forward));
    DONE(cuda_norm_backward(NULL, &norm, &test.backward));
    cr_assert_eq(cuda_norm_workspace(0, 8), 0);
    tear_down(&test);
}
