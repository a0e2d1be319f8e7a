/* Batch norm with additions, ReLU and max pooling, against plain C in double precision. */
#include <float.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "support_kernels.h"

/* The shapes cover single rows, odd and even sides, every width of a block, several slices, and several parts of equal
 * and unequal size. */
static const struct cuda_shape shapes[] = {{1, 1, 1, 8},   {2, 1, 1, 16},  {1, 2, 2, 64},   {1, 5, 3, 24},
                                           {3, 7, 7, 40},  {2, 8, 6, 96},  {9, 10, 10, 64}, {5, 33, 31, 8},
                                           {3, 1, 1, 520}, {2, 5, 7, 512}, {4, 16, 16, 32}};

/* Flags that select a test variant. */
enum {
    RELU = 1,
    ADDEND = 2, /* z is added */
    PAIR = 4,   /* the batch norm of a second input is added */
    POOL = 8,
    MORE = 16,    /* a second gradient of y */
    IN_PLACE = 32 /* y aliases z, and each dx aliases more or dy */
};

static const unsigned variants[] = {0,
                                    RELU,
                                    RELU | IN_PLACE,
                                    RELU | MORE | IN_PLACE,
                                    ADDEND,
                                    ADDEND | RELU,
                                    ADDEND | RELU | MORE,
                                    ADDEND | RELU | MORE | IN_PLACE,
                                    PAIR,
                                    PAIR | RELU,
                                    PAIR | RELU | MORE | IN_PLACE,
                                    POOL | RELU,
                                    POOL | RELU | MORE};

struct moments {
    double mean, variance;
};

struct test {
    enum dtype storage;
    size_t rows, channels, count, out_count;
    unsigned variant;
    struct cuda_norm norm;
    struct cuda_norm_forward forward;
    struct cuda_norm_backward backward;
    float *x[2], *z, *dy, *more; /* host copies, rounded to the storage type; z and more are 0 if unused */
    struct moments *moments[2];  /* of each channel; the reference normalises with these */
};

static const float loss_scale = 64;

static void *zeros(size_t count, size_t size)
{
    void *values = calloc(count + 1, size);
    cr_assert_not_null(values);
    return values;
}

/* Return `count` values of center + spread * [-1, 1), rounded to the storage type. */
static float *numbers(enum dtype storage, size_t count, uint64_t seed, float center, float spread)
{
    float *values = zeros(count, sizeof *values);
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

static void set_up_input(struct test *test, int n, float center)
{
    const uint64_t seed = 20 * (uint64_t)n;
    float *gamma = channel_numbers(test->channels, seed + 5, 1);
    gamma[2] = -gamma[2]; /* Pooling must then choose the least x, */
    gamma[5] = 0;         /* and here the first. */
    test->x[n] = numbers(test->storage, test->count, seed + 1, center, 1);
    test->moments[n] = zeros(test->channels, sizeof(struct moments));
    test->norm.input[n] = (struct cuda_norm_input){.x = device_storage(test->storage, test->x[n], test->count),
                                                   .gamma = gamma,
                                                   .beta = channel_numbers(test->channels, seed + 6, 0),
                                                   .mean = device(test->channels * sizeof(float)),
                                                   .inverse = device(test->channels * sizeof(float)),
                                                   .running_mean = channel_numbers(test->channels, 7, 0),
                                                   .running_variance = channel_numbers(test->channels, 8, 1),
                                                   .dgamma = channel_numbers(test->channels, 9, 0),
                                                   .dbeta = channel_numbers(test->channels, 10, 0)};
}

static int halved(int side)
{
    return (side + 2 - 3) / 2 + 1;
}

static void set_up(struct test *test, const struct cuda_shape *shape, enum dtype storage, unsigned variant,
                   float center)
{
    const size_t images = (size_t)shape->images, channels = (size_t)shape->channels;
    const size_t rows = images * (size_t)shape->height * (size_t)shape->width;
    const size_t pooled_rows = images * (size_t)halved(shape->height) * (size_t)halved(shape->width);
    const size_t out_count = (variant & POOL ? pooled_rows : rows) * channels;
    const bool saves = variant & RELU && variant & (ADDEND | PAIR | POOL);
    *test = (struct test){.storage = storage,
                          .rows = rows,
                          .channels = channels,
                          .count = rows * channels,
                          .out_count = out_count,
                          .variant = variant};
    test->z = numbers(storage, test->count, 2, 0, variant & ADDEND ? 1.0F : 0.0F);
    test->dy = numbers(storage, out_count, 3, 0.25F, 1);
    test->more = numbers(storage, out_count, 4, 0, variant & MORE ? 1.0F : 0.0F);
    test->norm =
        (struct cuda_norm){.storage = storage,
                           .shape = *shape,
                           .inputs = variant & PAIR ? 2 : 1,
                           .epsilon = 1e-5F,
                           .relu = variant & RELU,
                           .pool = variant & POOL,
                           .saved = saves ? device(cuda_norm_saved(storage, out_count, variant & POOL)) : nullptr,
                           .workspace = device(cuda_norm_workspace(shape))};
    for (int n = 0; n < test->norm.inputs; n++)
        set_up_input(test, n, n == 0 ? center : -center);
    void *z = variant & ADDEND ? device_storage(storage, test->z, test->count) : nullptr;
    test->forward = (struct cuda_norm_forward){
        .addend = z, .y = z && variant & IN_PLACE ? z : device(out_count * dtype_size(storage)), .momentum = 0.1F};
}

static void tear_down(struct test *test)
{
    for (int n = 0; n < 2; n++) {
        free(test->x[n]);
        free(test->moments[n]);
    }
    free(test->z);
    free(test->dy);
    free(test->more);
    devices_release();
}

/* ---- forward ---- */

static struct moments moments_of(const struct test *test, int n, size_t c)
{
    double sum = 0, squares = 0;
    for (size_t i = c; i < test->count; i += test->channels)
        sum += (double)test->x[n][i];
    const double mean = sum / (double)test->rows;
    for (size_t i = c; i < test->count; i += test->channels)
        squares += ((double)test->x[n][i] - mean) * ((double)test->x[n][i] - mean);
    return (struct moments){mean, squares / (double)test->rows};
}

/* Return element i before the ReLU and the pooling. */
static double sum_of(const struct test *test, size_t i)
{
    const size_t c = i % test->channels;
    double sum = (double)test->z[i];
    for (int n = 0; n < test->norm.inputs; n++) {
        const struct cuda_norm_input *in = &test->norm.input[n];
        const struct moments *of = &test->moments[n][c];
        sum +=
            ((double)test->x[n][i] - of->mean) / sqrt(of->variance + 1e-5) * (double)in->gamma[c] + (double)in->beta[c];
    }
    return sum;
}

/* Return the element from which output o comes. With pooling, that is the first maximum of its window. */
static size_t source_of(const struct test *test, size_t o)
{
    if (!(test->variant & POOL))
        return o;
    const int height = test->norm.shape.height, width = test->norm.shape.width, pixel = (int)(o / test->channels);
    const int column = pixel % halved(width), row = pixel / halved(width) % halved(height);
    const int image = pixel / halved(width) / halved(height);
    size_t best = SIZE_MAX;
    for (int y = 2 * row - 1; y <= 2 * row + 1; y++) {
        for (int x = 2 * column - 1; x <= 2 * column + 1; x++) {
            if (y < 0 || y >= height || x < 0 || x >= width)
                continue;
            const int in_row = (image * height + y) * width + x;
            const size_t i = (size_t)in_row * test->channels + o % test->channels;
            if (best == SIZE_MAX || sum_of(test, i) > sum_of(test, best))
                best = i;
        }
    }
    return best;
}

static void check_outputs(const struct test *test, double relative, double absolute, const char *what)
{
    for (size_t o = 0; o < test->out_count; o++) {
        const double sum = sum_of(test, source_of(test, o));
        expect_near((double)storage_at(test->storage, test->forward.y, o), test->variant & RELU ? fmax(sum, 0) : sum,
                    storage_epsilon(test->storage) + relative, absolute, what, o);
    }
}

static void check_forward(struct test *test, double tolerance)
{
    const float *running_mean = channel_numbers(test->channels, 7, 0);
    const float *running_variance = channel_numbers(test->channels, 8, 1);
    const double rows = (double)test->rows, unbias = rows > 1 ? rows / (rows - 1) : 1;
    DONE(cuda_norm_forward(nullptr, &test->norm, &test->forward));
    for (int n = 0; n < test->norm.inputs; n++) {
        const struct cuda_norm_input *in = &test->norm.input[n];
        for (size_t c = 0; c < test->channels; c++) {
            const struct moments of = test->moments[n][c] = moments_of(test, n, c);
            expect_near((double)in->mean[c], of.mean, 1e-6, 1e-7, "mean", c);
            expect_near((double)in->inverse[c], 1 / sqrt(of.variance + 1e-5), tolerance, 0, "inverse", c);
            expect_near((double)in->running_mean[c], 0.9 * (double)running_mean[c] + 0.1 * of.mean, 1e-6, 1e-6,
                        "running mean", c);
            expect_near((double)in->running_variance[c], 0.9 * (double)running_variance[c] + 0.1 * of.variance * unbias,
                        1e-6 + tolerance, 1e-7, "running variance", c);
        }
    }
    check_outputs(test, tolerance, 10 * tolerance, "y");
}

/* Evaluation with the running statistics that training left. */
static void check_infer(struct test *test)
{
    struct cuda_norm norm = test->norm;
    norm.saved = norm.workspace = nullptr;
    for (int n = 0; n < norm.inputs; n++) {
        struct cuda_norm_input *in = &norm.input[n];
        in->mean = in->inverse = nullptr;
        for (size_t c = 0; c < test->channels; c++)
            test->moments[n][c] = (struct moments){(double)in->running_mean[c], (double)in->running_variance[c]};
    }
    test->forward.addend = test->variant & ADDEND ? device_storage(test->storage, test->z, test->count) : nullptr;
    DONE(cuda_norm_infer(nullptr, &norm, &test->forward));
    check_outputs(test, 1e-6, 2e-6, "evaluated");
}

/* ---- backward ---- */

/* Return the gradient of output o behind the ReLU. It has the storage type, since it is that of the addend too. */
static float gradient_of(const struct test *test, size_t o)
{
    if (test->variant & RELU && !(storage_at(test->storage, test->forward.y, o) > 0))
        return 0;
    return storage_round(test->storage, test->dy[o] + test->more[o]);
}

static void set_up_backward(struct test *test)
{
    void *dy = device_storage(test->storage, test->dy, test->out_count);
    void *more = test->variant & MORE ? device_storage(test->storage, test->more, test->out_count) : nullptr;
    void *const overwritten[2] = {more ? more : dy, dy};
    test->backward = (struct cuda_norm_backward){.dy = dy, .more = more, .scale = 1 / loss_scale};
    for (int n = 0; n < test->norm.inputs; n++)
        test->norm.input[n].dx =
            test->variant & IN_PLACE ? overwritten[n] : device(test->count * dtype_size(test->storage));
}

/* `g` is the gradient of the batch norm's own output. */
static void check_channel_backward(const struct test *test, int n, const double *g, size_t c)
{
    const struct cuda_norm_input *in = &test->norm.input[n];
    const double mean = (double)in->mean[c], inverse = (double)in->inverse[c], rows = (double)test->rows;
    const double gain = (double)in->gamma[c] * inverse, epsilon = storage_epsilon(test->storage);
    double sum = 0, product = 0, size = 0, product_size = 0;
    for (size_t i = c; i < test->count; i += test->channels) {
        sum += g[i];
        product += g[i] * ((double)test->x[n][i] - mean);
        size += fabs(g[i]);
        product_size += fabs(g[i] * ((double)test->x[n][i] - mean));
    }
    expect_near((double)in->dgamma[c], product * inverse / (double)loss_scale, 0,
                1e-6 * product_size * inverse / (double)loss_scale, "dgamma", c);
    expect_near((double)in->dbeta[c], sum / (double)loss_scale, 0, 1e-6 * size / (double)loss_scale, "dbeta", c);
    for (size_t i = c; i < test->count; i += test->channels) {
        const double apart = (double)test->x[n][i] - mean;
        const double dx = gain * (g[i] - sum / rows - apart * inverse * inverse * product / rows);
        expect_near((double)storage_at(test->storage, in->dx, i), dx, epsilon + 1e-5,
                    1e-5 * fabs(gain) * (1 + size / rows), "dx", i);
    }
}

static void check_backward(struct test *test)
{
    double *g = zeros(test->count, sizeof *g);
    for (size_t o = 0; o < test->out_count; o++)
        g[source_of(test, o)] += (double)gradient_of(test, o);
    set_up_backward(test);
    DONE(cuda_norm_backward(nullptr, &test->norm, &test->backward));
    for (int n = 0; n < test->norm.inputs; n++) {
        for (size_t c = 0; c < test->channels; c++)
            check_channel_backward(test, n, g, c);
    }
    for (size_t o = 0; test->variant & ADDEND && o < test->out_count; o++)
        cr_assert_eq(storage_at(test->storage, test->backward.dy, o), gradient_of(test, o), "addend's gradient %zu", o);
    free(g);
}

/* ---- tests ---- */

/* Check one variant in every thread order. */
static void check_shape(const struct cuda_shape *shape, enum dtype storage, size_t variant)
{
    struct first_bits y = {}, dx = {}, dgamma = {}, running = {};
    EACH_ORDER(order)
    {
        struct test test;
        set_up(&test, shape, storage, variants[variant], variant % 2 == 0 ? 0.5F : -0.5F);
        const struct cuda_norm_input *last = &test.norm.input[test.norm.inputs - 1];
        check_forward(&test, 1e-5);
        expect_same_bits(&y, test.forward.y, test.out_count * dtype_size(storage), "y");
        expect_same_bits(&running, last->running_variance, test.channels * sizeof(float), "running variance");
        check_backward(&test);
        expect_same_bits(&dx, last->dx, test.count * dtype_size(storage), "dx");
        expect_same_bits(&dgamma, last->dgamma, test.channels * sizeof(float), "dgamma");
        check_infer(&test);
        tear_down(&test);
    }
    first_bits_release(&y);
    first_bits_release(&dx);
    first_bits_release(&dgamma);
    first_bits_release(&running);
}

static bool is_small(const struct cuda_shape *shape)
{
    return shape->images * shape->height * shape->width * shape->channels <= 400;
}

Test(kernels_norm, matches_the_reference_on_small_shapes)
{
    EACH_STORAGE(storage)
    for (size_t v = 0; v < countof(variants); v++) {
        for (size_t s = 0; s < countof(shapes); s++) {
            if (is_small(&shapes[s]))
                check_shape(&shapes[s], *storage, v);
        }
    }
}

/* Large shapes only split the work differently, so they share the variants. */
Test(kernels_norm, matches_the_reference_on_large_shapes)
{
    size_t v = 0;
    for (size_t s = 0; s < countof(shapes); s++) {
        if (!is_small(&shapes[s]))
            EACH_STORAGE(storage)
        check_shape(&shapes[s], *storage, v++ % countof(variants));
    }
}

/* With more slices than the grid has room for parts, each thread has more rows than it loads at once. */
Test(kernels_norm, matches_the_reference_when_threads_have_many_rows)
{
    static const unsigned fused[] = {ADDEND | RELU | MORE | IN_PLACE, PAIR | RELU | MORE | IN_PLACE,
                                     POOL | RELU | MORE};
    for (size_t v = 0; v < countof(fused); v++) {
        struct test test;
        set_up(&test, &(struct cuda_shape){1, fused[v] & ADDEND ? 57 : 29, 37, 8 * 133}, DTYPE_BF16, fused[v], 0.5F);
        check_forward(&test, 1e-5);
        check_backward(&test);
        tear_down(&test);
    }
}

/* With a mean of 1000 standard deviations, a naive sum of squares would lose the variance. */
Test(kernels_norm, stays_accurate_when_the_mean_is_large)
{
    static const struct cuda_shape tall[] = {{3000, 1, 1, 8}, {700, 1, 1, 64}};
    for (size_t s = 0; s < countof(tall); s++) {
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

static void redraw(struct test *test, const struct distribution *of_channel)
{
    for (size_t i = 0; i < test->count; i++) {
        const struct distribution *of = &of_channel[i % test->channels];
        const size_t row = i / test->channels;
        const float shift = of->drift * (float)row / (float)test->rows + (row < 2000 ? of->outlier : 0);
        test->x[0][i] = of->center + (shift + of->spread * number(1, i));
    }
    test->norm.input[0].x = device_f32(test->x[0], test->count);
}

/* The mean must be right to its last bit or two. The partial means are rounded, which limits the variance's
 * accuracy in proportion to mean / deviation. */
static void check_statistics(const struct test *test)
{
    const struct cuda_norm_input *in = &test->norm.input[0];
    for (size_t c = 0; c < test->channels; c++) {
        const struct moments of = moments_of(test, 0, c);
        const double deviation = sqrt(of.variance);
        const double tolerance = (double)FLT_EPSILON * (2 + fabs(of.mean) / deviation / 50);
        expect_near((double)in->mean[c], of.mean, (double)FLT_EPSILON, 1e-6 * deviation, "mean", c);
        expect_near((double)in->inverse[c], 1 / sqrt(of.variance + 1e-5), tolerance, 0, "inverse", c);
    }
}

/* The rows are those of ResNet-50's first batch norm at batch 32, which makes several partial sums for each thread. */
Test(kernels_norm, adds_many_partial_sums_accurately)
{
    static const struct distribution channels[8] = {{0.5F, 1, 0, 0}, {1000, 0.1F, 0, 0},   {-3e4F, 2, 10, 0},
                                                    {0, 1, 0, 1000}, {1e16F, 1e17F, 0, 0}, {0, 1, 0, 0},
                                                    {0, 1, 100, 0},  {-17, 0.01F, 0, 0}};
    struct test test;
    set_up(&test, &(struct cuda_shape){32, 112, 112, 8}, DTYPE_F32, 0, 0);
    redraw(&test, channels);
    DONE(cuda_norm_forward(nullptr, &test.norm, &test.forward));
    check_statistics(&test);
    check_backward(&test);
    tear_down(&test);
}

/* With one value per channel the variance is 0, and the n / (n - 1) correction must be skipped. */
Test(kernels_norm, handles_a_single_row)
{
    struct test test;
    set_up(&test, &(struct cuda_shape){1, 1, 1, 16}, DTYPE_BF16, 0, 3);
    check_forward(&test, 1e-6);
    for (size_t c = 0; c < 16; c++) {
        cr_assert_eq(storage_at(DTYPE_BF16, test.forward.y, c), storage_round(DTYPE_BF16, test.norm.input[0].beta[c]));
        cr_assert(isfinite(test.norm.input[0].running_variance[c]));
    }
    tear_down(&test);
}

Test(kernels_norm, nan_is_not_hidden_by_relu)
{
    struct test test;
    set_up(&test, &(struct cuda_shape){6, 1, 1, 8}, DTYPE_F16, ADDEND | RELU, 0);
    test.x[0][2 * 8 + 3] = NAN;
    test.norm.input[0].x = device_storage(DTYPE_F16, test.x[0], test.count);
    DONE(cuda_norm_forward(nullptr, &test.norm, &test.forward));
    set_up_backward(&test);
    DONE(cuda_norm_backward(nullptr, &test.norm, &test.backward));
    for (size_t i = 0; i < test.count; i++) {
        const bool lost = i % 8 == 3;
        cr_assert_eq(isnan(storage_at(DTYPE_F16, test.forward.y, i)) != 0, lost);
        cr_assert(!lost || storage_at(DTYPE_F16, test.backward.dy, i) == test.dy[i]);
    }
    cr_assert(isnan(test.norm.input[0].mean[3]));
    tear_down(&test);
}

/* In evaluation, a NaN reaches only the windows that have it. */
Test(kernels_norm, nan_is_not_hidden_by_pooling)
{
    struct test test;
    set_up(&test, &(struct cuda_shape){1, 3, 3, 8}, DTYPE_F32, POOL | RELU, 0);
    test.x[0][1 * 8 + 3] = NAN;
    test.norm.input[0].x = device_f32(test.x[0], test.count);
    DONE(cuda_norm_infer(nullptr, &test.norm, &test.forward));
    for (size_t o = 0; o < test.out_count; o++)
        cr_assert_eq(isnan(storage_at(DTYPE_F32, test.forward.y, o)) != 0, o == 3 || o == 8 + 3, "output %zu", o);
    tear_down(&test);
}

Test(kernels_norm, refuses_invalid_arguments)
{
    struct test test;
    set_up(&test, &(struct cuda_shape){4, 1, 1, 8}, DTYPE_F32, PAIR | RELU, 0);
    set_up_backward(&test);
    struct cuda_norm bad[7];
    for (size_t k = 0; k < countof(bad); k++)
        bad[k] = test.norm;
    bad[0].storage = DTYPE_I32;
    bad[1].input[1].x = (const char *)bad[1].input[1].x + 4;
    bad[2].shape.channels = 4;
    bad[3].shape.height = INT32_MAX;
    bad[4].inputs = 3;
    bad[5].pool = true;
    bad[6].saved = nullptr;
    for (size_t k = 0; k < countof(bad); k++) {
        REFUSED(cuda_norm_forward(nullptr, &bad[k], &test.forward));
        REFUSED(cuda_norm_backward(nullptr, &bad[k], &test.backward));
    }
    REFUSED(cuda_norm_infer(nullptr, &bad[1], &test.forward));
    struct cuda_norm norm = test.norm;
    norm.input[1].dx = norm.input[0].dx;
    REFUSED(cuda_norm_backward(nullptr, &norm, &test.backward));
    norm = test.norm;
    norm.shape.images = 0;
    DONE(cuda_norm_forward(nullptr, &norm, &test.forward));
    DONE(cuda_norm_backward(nullptr, &norm, &test.backward));
    cr_assert_eq(cuda_norm_workspace(&norm.shape), 0);
    tear_down(&test);
}
