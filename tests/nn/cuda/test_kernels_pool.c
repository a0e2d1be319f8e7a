/* Average pooling against plain loops. */
#include <assert.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "support_kernels.h"

/* The shapes cover a single pixel, odd and even sides, both vector widths and an odd batch. */
static const struct cuda_shape shapes[] = {{1, 1, 1, 1},  {3, 1, 1, 8},  {2, 2, 2, 16}, {1, 5, 4, 3},
                                           {3, 7, 9, 24}, {2, 8, 6, 10}, {1, 33, 17, 8}};

static size_t elements(const struct cuda_shape *shape)
{
    const int count = shape->images * shape->height * shape->width * shape->channels;
    return (size_t)count;
}

static void check_average(const struct cuda_shape *shape, enum dtype storage)
{
    const size_t count = elements(shape), channels = (size_t)shape->channels, small = (size_t)shape->images * channels;
    const size_t pixels = (size_t)shape->height * (size_t)shape->width;
    assert(channels > 0 && pixels > 0);
    float *x = calloc(count, sizeof *x), *dy = calloc(small, sizeof *dy);
    for (size_t i = 0; i < count; i++)
        x[i] = storage_round(storage, number(3, i));
    for (size_t i = 0; i < small; i++)
        dy[i] = storage_round(storage, number(4, i));
    void *y = device(small * dtype_size(storage)), *dx = device(count * dtype_size(storage));
    DONE(cuda_average_pool_forward(nullptr, storage, shape, device_storage(storage, x, count), y));
    DONE(cuda_average_pool_backward(nullptr, storage, shape, device_storage(storage, dy, small), dx));
    const double epsilon = storage_epsilon(storage);
    for (size_t i = 0; i < small; i++) {
        double sum = 0;
        for (size_t p = 0; p < pixels; p++)
            sum += (double)x[(i / channels * pixels + p) * channels + i % channels];
        expect_near((double)storage_at(storage, y, i), sum / (double)pixels, epsilon * 1.01, 1e-6, "average", i);
    }
    for (size_t i = 0; i < count; i++) {
        const size_t from = i / channels / pixels * channels + i % channels;
        expect_near((double)storage_at(storage, dx, i), (double)dy[from] / (double)pixels, epsilon * 1.01 + 2e-7, 1e-7,
                    "gradient of an average", i);
    }
    free(x);
    free(dy);
    devices_release();
}

Test(kernels_pool, average_matches_the_reference)
{
    EACH_ORDER(order)
    EACH_STORAGE(storage)
    for (size_t s = 0; s < countof(shapes); s++)
        check_average(&shapes[s], *storage);
}

Test(kernels_pool, refuses_invalid_arguments)
{
    const struct cuda_shape empty = {0, 4, 4, 8}, flat = {1, 0, 4, 8};
    void *x = device(4096), *y = device(4096);
    DONE(cuda_average_pool_forward(nullptr, DTYPE_F32, &empty, x, y));
    DONE(cuda_average_pool_backward(nullptr, DTYPE_F32, &empty, x, y));
    REFUSED(cuda_average_pool_forward(nullptr, DTYPE_F32, &flat, x, y));
    REFUSED(cuda_average_pool_backward(nullptr, DTYPE_I64, &shapes[0], x, y));
    REFUSED(cuda_average_pool_forward(nullptr, DTYPE_F32, &shapes[0], (char *)x + 4, y));
    devices_release();
}
