/* test_cpu_pointwise.c - compares the 1x1 kernels with the definition. Small integer inputs give exact results. */
#include <criterion/criterion.h>
#include <stdlib.h>
#include <string.h>

#include "nn/cpu/pointwise.h"

enum { BLOCK = 16 };

struct shape {
    size_t images, in, out, height, width;
    bool folded;
};

/* The shapes cover every partial tile, and several blocks of pixels, of input and of output channels. */
static const struct shape shapes[] = {
    {1, 64, 64, 1, 1, true},   {2, 64, 128, 2, 2, true},   {3, 128, 64, 1, 3, true},  {1, 64, 64, 2, 5, false},
    {1, 64, 192, 1, 11, true}, {3, 64, 64, 23, 25, false}, {7, 320, 192, 9, 9, true}, {2, 192, 320, 3, 7, false},
};

enum { X, W, DY, Y, DX, DW, ARRAYS };

struct tensors {
    struct value source, result;
    size_t count[ARRAYS];
    float *array[ARRAYS];
};

static float *floats(size_t count)
{
    float *values = NULL;
    cr_assert_eq(posix_memalign((void **)&values, 64, count * sizeof *values), 0);
    memset(values, 0xFF, count * sizeof *values); /* unwritten elements stay NaN */
    return values;
}

/* The inputs are whole numbers from -3 to 3, times `unit`. */
static struct tensors make(const struct shape *shape, float unit)
{
    const size_t pixels = shape->images * shape->height * shape->width;
    const size_t x = pixels * shape->in, y = pixels * shape->out, w = shape->in * shape->out;
    struct tensors t = {
        .source = {shape->images, shape->in, shape->height, shape->width, BLOCK, shape->folded, x, NULL},
        .result = {shape->images, shape->out, shape->height, shape->width, BLOCK, shape->folded, y, NULL},
        .count = {[X] = x, [W] = w, [DY] = y, [Y] = y, [DX] = x, [DW] = w}};
    if (!pointwise_supported(&t.source, &t.result))
        cr_skip_test("the processor has no AVX-512");
    for (size_t a = 0; a < ARRAYS; a++) {
        t.array[a] = floats(t.count[a]);
        for (size_t k = 0; a < Y && k < t.count[a]; k++) {
            const size_t h = (k + 1) * 2654435761U + a * 40503U;
            t.array[a][k] = unit * ((float)((h ^ h >> 15) % 7) - 3);
        }
    }
    return t;
}

static void run(struct tensors *t, int threads)
{
    const struct pointwise pointwise = {.source = &t->source, .result = &t->result, .threads = threads};
    float *scratch = floats(pointwise_scratch(&pointwise));
    pointwise_forward(&pointwise, t->array[X], t->array[W], t->array[Y]);
    pointwise_backward_data(&pointwise, t->array[DY], t->array[W], t->array[DX], scratch);
    pointwise_backward_weights(&pointwise, t->array[X], t->array[DY], t->array[DW]);
    free(scratch);
}

static size_t at(const struct value *value, size_t n, size_t c, size_t p)
{
    const size_t pixels = value_pixels(value);
    const size_t plane = value->folded ? c / BLOCK * value->images + n : n * value->channels / BLOCK + c / BLOCK;
    return (plane * pixels + p) * BLOCK + c % BLOCK;
}

static void run_definition(struct tensors *t)
{
    const size_t pixels = value_pixels(&t->source), in = t->source.channels;
    float **array = t->array;
    for (size_t a = Y; a < ARRAYS; a++)
        memset(array[a], 0, t->count[a] * sizeof(float));
    for (size_t k = 0; k < t->source.images * pixels; k++) {
        for (size_t i = 0; i < in; i++) {
            const size_t x = at(&t->source, k / pixels, i, k % pixels);
            for (size_t o = 0; o < t->result.channels; o++) {
                const size_t y = at(&t->result, k / pixels, o, k % pixels),
                             w = (o / BLOCK * in + i) * BLOCK + o % BLOCK;
                array[Y][y] += array[X][x] * array[W][w];
                array[DX][x] += array[DY][y] * array[W][w];
                array[DW][w] += array[DY][y] * array[X][x];
            }
        }
    }
}

/* Compare the outputs and release both sets. */
static void expect_equal(struct tensors *a, struct tensors *b, size_t shape)
{
    for (size_t k = 0; k < ARRAYS; k++) {
        size_t wrong = 0;
        for (size_t i = 0; i < a->count[k]; i++)
            wrong += a->array[k][i] != b->array[k][i];
        cr_expect_eq(wrong, 0, "shape %zu, array %zu: %zu elements differ", shape, k, wrong);
        free(a->array[k]);
        free(b->array[k]);
    }
}

Test(cpu_pointwise, all_passes_equal_the_definition)
{
    for (size_t k = 0; k < sizeof shapes / sizeof *shapes; k++) {
        struct tensors ours = make(&shapes[k], 1), expected = make(&shapes[k], 1);
        run(&ours, 1);
        run_definition(&expected);
        expect_equal(&ours, &expected, k);
    }
}

Test(cpu_pointwise, rounding_does_not_depend_on_the_threads)
{
    for (size_t k = 0; k < sizeof shapes / sizeof *shapes; k++) {
        for (int threads = 2; threads <= 5; threads++) {
            struct tensors one = make(&shapes[k], 0.1F), several = make(&shapes[k], 0.1F);
            run(&one, 1);
            run(&several, threads);
            expect_equal(&one, &several, k);
        }
    }
}
