/* test_cpu_pointwise.c - compares the 1x1 kernels with the definition. Small integer inputs give exact results. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "nn/cpu/net.h"
#include "nn/cpu/pointwise.h"
#include "nn/models/build.h"
#include "support_golden.h"

#define OK(expression) cr_assert_geq((expression), 0, "%s", status_message())

constexpr int BLOCK = 16;

struct shape {
    size_t images, in, out, height, width;
    bool folded;
};

/* The shapes cover every partial tile, and several blocks of pixels, of input and of output channels. */
static const struct shape shapes[] = {
    {1, 64, 64, 1, 1, true},   {2, 64, 128, 2, 2, true},   {3, 128, 64, 1, 3, true},  {1, 64, 64, 2, 5, false},
    {1, 64, 192, 1, 11, true}, {3, 64, 64, 23, 25, false}, {7, 320, 192, 9, 9, true}, {2, 192, 320, 3, 7, false},
};

enum { X, W, DY, JOINED, Y, DX, DW, ARRAYS }; /* JOINED is an input, and is overwritten */

struct tensors {
    struct value source, result;
    size_t count[ARRAYS];
    float *array[ARRAYS];
};

static float *floats(size_t count)
{
    float *values = nullptr;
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
        .source = {shape->images, shape->in, shape->height, shape->width, BLOCK, shape->folded, x, nullptr},
        .result = {shape->images, shape->out, shape->height, shape->width, BLOCK, shape->folded, y, nullptr},
        .count = {[X] = x, [W] = w, [DY] = y, [JOINED] = x, [Y] = y, [DX] = x, [DW] = w}};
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
    pointwise_backward_join(&pointwise, t->array[DY], t->array[W], t->array[X], t->array[JOINED], scratch);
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
            array[JOINED][x] = array[X][x] > 0 ? array[JOINED][x] + array[DX][x] : 0;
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
    for (size_t k = 0; k < countof(shapes); k++) {
        struct tensors ours = make(&shapes[k], 1), expected = make(&shapes[k], 1);
        run(&ours, 1);
        run_definition(&expected);
        expect_equal(&ours, &expected, k);
    }
}

Test(cpu_pointwise, rounding_does_not_depend_on_the_threads)
{
    for (size_t k = 0; k < countof(shapes); k++) {
        for (int threads = 2; threads <= 5; threads++) {
            struct tensors one = make(&shapes[k], 0.1F), several = make(&shapes[k], 0.1F);
            run(&one, 1);
            run(&several, threads);
            expect_equal(&one, &several, k);
        }
    }
}

static int conv_norm(struct build *build, int x, int block, int number, int channels, int kernel, int stride)
{
    char name[32];
    (void)snprintf(name, sizeof name, "%d.conv%d", block, number);
    x = build_conv(build, x, name, channels, kernel, stride);
    (void)snprintf(name, sizeof name, "%d.bn%d", block, number);
    return build_batch_norm(build, x, name, false);
}

/* Bottleneck blocks in both layouts, with and without a projection. The last has a wide 3x3 layer with stride 2. */
static struct model *bottlenecks(void)
{
    static const struct {
        int width, stride;
        const char *relu[3];
    } blocks[] = {{64, 1, {"0a", "0b", "0c"}},
                  {64, 2, {"1a", "1b", "1c"}},
                  {192, 1, {"2a", "2b", "2c"}},
                  {512, 2, {"3a", "3b", "3c"}}};
    struct model *model = nullptr;
    struct build build;
    build_begin(&build, "bottlenecks", 3, 15, 3);
    int x = build_relu(&build, conv_norm(&build, BUILD_IMAGES, 9, 1, 128, 3, 1), "stem");
    for (int k = 0; k < 4; k++) {
        int y = build_relu(&build, conv_norm(&build, x, k, 1, blocks[k].width, 1, 1), blocks[k].relu[0]);
        y = build_relu(&build, conv_norm(&build, y, k, 2, blocks[k].width, 3, blocks[k].stride), blocks[k].relu[1]);
        y = conv_norm(&build, y, k, 3, 128, 1, 1);
        x = build_add_relu(&build, y, blocks[k].stride > 1 ? conv_norm(&build, x, k, 4, 128, 1, 2) : x,
                           blocks[k].relu[2]);
    }
    build_linear(&build, build_average_pool(&build, x, "pool"), "fc", 3);
    OK(build_end(&build, &model));
    return model;
}

/* The gradients of the second of two steps, in which `trained` of 3 images count. */
static float *gradients_of(const struct model *model, bool onednn, int trained)
{
    enum { BATCH = 3, PIXELS = BATCH * 3 * 15 * 15 };
    float *canonical = floats(model->parameters), *native = floats(model->parameters), *state = floats(model->state);
    float *gradients = floats(model->parameters), images[PIXELS];
    struct net *net = nullptr;
    OK(net_create(&(struct net_request){.model = model, .batch = BATCH, .threads = 1, .onednn_pointwise = onednn},
                  &net));
    model_initialise(model, 5, canonical, state);
    for (int k = 0; k < model->layers; k++) { /* large betas, so that rounding cannot switch a ReLU */
        const struct layer *layer = &model->layer[k];
        for (int c = 0; layer->kind == LAYER_BATCH_NORM && c < layer->out_channels; c++)
            canonical[model->tensor[layer->first_tensor + 1].offset + (size_t)c] = c % 3 == 0 ? -8.0F : 8.0F;
    }
    formula_fill(SEED_INPUT, 1, 0, images, PIXELS);
    OK(net_to_native(net, canonical, native));
    for (int step = 0; step < 2; step++) {
        const int count = step == 0 ? BATCH : trained;
        net_set_images(net, count, count);
        OK(net_train(net, native, state, images, nullptr));
        for (int k = 0; k < BATCH * 3; k++)
            net_last_gradient(net)[k] = k / 3 < count ? (float)(k * 5 % 7) - 3 : 0;
        OK(net_backward(net, native, gradients, nullptr));
    }
    OK(net_to_canonical(net, gradients, canonical));
    net_destroy(net);
    free(native), free(state), free(gradients);
    return canonical;
}

/* oneDNN's path joins no gradients. Only weights are compared, because most betas have a gradient of 0 here. */
Test(cpu_pointwise, residual_blocks_have_the_gradients_of_onednn)
{
    const struct value wide = {.channels = 64, .block = BLOCK};
    if (!pointwise_supported(&wide, &wide))
        cr_skip_test("the processor has no AVX-512");
    struct model *model = bottlenecks();
    for (int trained = 2; trained <= 3; trained++) {
        float *ours = gradients_of(model, false, trained), *theirs = gradients_of(model, true, trained);
        for (const struct tensor *tensor = model->tensor; tensor < model->tensor + model->tensors; tensor++) {
            double off = 0, size = 0;
            for (size_t k = tensor->offset; k < tensor->offset + tensor->count; k++) {
                off += pow((double)ours[k] - (double)theirs[k], 2);
                size += pow((double)theirs[k], 2);
            }
            if (tensor->decays)
                cr_expect_lt(sqrt(off / size), 2e-4, "%d images, %s: %g", trained, tensor->name, sqrt(off / size));
        }
        free(ours), free(theirs);
    }
    model_destroy(model);
}
