/* test_cuda_plan.c - checks that the memory plan never overlaps two live buffers. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <string.h>

#include "nn/cuda/plan.h"
#include "nn/models/build.h"

#define OK(call) cr_assert_geq((call), 0, "%s: %s", #call, status_message())

static struct region region;

static void release_plans(void)
{
    region_release(&region);
}

TestSuite(cuda_plan, .fini = release_plans);

static struct cuda_plan *plan_of(const struct model *model, int batch)
{
    struct cuda_plan *plan = nullptr;
    const struct cuda_plan_request request = {
        .model = model, .batch = batch, .storage = DTYPE_BF16, .image_channels = 8};
    OK(cuda_plan_create(&request, &region, &plan));
    return plan;
}

static bool alive_together(const struct cuda_span *a, const struct cuda_span *b)
{
    return a->first <= b->last && b->first <= a->last;
}

static void check_offsets(const struct cuda_plan *plan)
{
    for (int k = 0; k < plan->spans; k++) {
        const struct cuda_span *a = &plan->span[k];
        cr_assert(a->bytes % CUDA_SPAN_ALIGNMENT == 0 && a->offset % CUDA_SPAN_ALIGNMENT == 0);
        cr_assert(a->bytes > 0 && a->offset + a->bytes <= plan->bytes);
        for (int j = 0; j < k; j++) {
            const struct cuda_span *b = &plan->span[j];
            const bool apart = a->offset + a->bytes <= b->offset || b->offset + b->bytes <= a->offset;
            cr_assert(apart || !alive_together(a, b), "spans %d and %d overlap", j, k);
        }
    }
}

static void expect_alive(const struct cuda_plan *plan, int span, int moment, const char *what, int node)
{
    if (span == CUDA_NO_SPAN)
        return;
    cr_assert(plan->span[span].first <= moment && moment <= plan->span[span].last, "%s of node %d at moment %d", what,
              node, moment);
}

/* Check that every buffer is live whenever a node uses it. */
static void check_lifetimes(const struct cuda_plan *plan)
{
    for (int k = 0; k < plan->nodes; k++) {
        const struct cuda_node *node = &plan->node[k];
        const int backward = 2 * plan->nodes - k;
        const bool again = node->kind == CUDA_CONV || node->kind == CUDA_NORM || node->kind == CUDA_LINEAR;
        expect_alive(plan, plan->value[node->input].span, k, "the input", k);
        expect_alive(plan, plan->value[node->output].span, k, "the output", k);
        if (node->second >= 0)
            expect_alive(plan, plan->value[node->second].span, k, "the addend", k);
        if (again)
            expect_alive(plan, plan->value[node->input].span, backward, "the input", k);
        if (node->second_norm >= 0)
            expect_alive(plan, plan->value[node->second].span, backward, "the shortcut's input", k);
        if (node->kind == CUDA_CONV) {
            expect_alive(plan, plan->value[node->input].span, backward + CUDA_FILTER_LAG, "the filter's input", k);
            expect_alive(plan, node->gradient, backward + CUDA_FILTER_LAG, "the filter's gradient", k);
        }
        expect_alive(plan, node->kept, k, "the saved mask", k);
        expect_alive(plan, node->kept, backward, "the saved mask", k);
        cr_assert_neq(node->gradient, CUDA_NO_SPAN);
        expect_alive(plan, node->gradient, backward, "the gradient", k);
        expect_alive(plan, node->more, backward, "the other gradient", k);
        expect_alive(plan, node->input_gradient, backward, "the input's gradient", k);
    }
}

Test(cuda_plan, live_buffers_never_overlap)
{
    static const struct {
        const char *name;
        int size;
    } models[] = {{"cnn", 28}, {"resnet18", 64}, {"resnet50", 64}};
    for (size_t k = 0; k < countof(models); k++) {
        struct model *model = nullptr;
        OK(model_create(models[k].name, 10, models[k].size, &model));
        for (int batch = 1; batch <= 7; batch += 3) {
            struct cuda_plan *plan = plan_of(model, batch);
            check_offsets(plan);
            check_lifetimes(plan);
        }
        model_destroy(model);
    }
}

/* In ResNet-50 at 224 pixels, gradients must reuse the memory of dead activations. */
Test(cuda_plan, gradients_take_little_more_than_activations)
{
    struct model *model = nullptr;
    OK(model_create("resnet50", 1000, 224, &model));
    struct cuda_plan *plan = plan_of(model, 64);
    size_t activations = 0, unshared = 0;
    for (int k = 0; k < plan->spans; k++)
        unshared += plan->span[k].bytes;
    for (int v = 0; v <= model->layers; v++)
        activations += plan->value[v].span != CUDA_NO_SPAN ? plan->span[plan->value[v].span].bytes : 0;
    cr_expect_lt(plan->bytes, activations + activations / 5, "%zu MiB, activations are %zu MiB", plan->bytes >> 20,
                 activations >> 20);
    cr_expect_lt(plan->bytes, unshared / 3 * 2, "%zu of %zu MiB", plan->bytes >> 20, unshared >> 20);
    model_destroy(model);
}

static void expect_refusal(struct build *build, const char *why)
{
    struct model *model = nullptr;
    struct cuda_plan *plan = nullptr;
    OK(build_end(build, &model));
    const struct cuda_plan_request request = {.model = model, .batch = 1, .storage = DTYPE_F32, .image_channels = 4};
    cr_expect_eq(cuda_plan_create(&request, &region, &plan), STATUS_REFUSED);
    cr_expect_null(plan);
    cr_expect_not_null(strstr(status_message(), why), "%s", status_message());
    model_destroy(model);
}

Test(cuda_plan, networks_that_can_not_run_are_refused_by_layer)
{
    struct build build;
    build_begin(&build, "model", 10, 8, 3);
    int x = build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1);
    x = build_relu(&build, x, "lonely");
    build_linear(&build, build_average_pool(&build, x, "pool"), "fc", 10);
    expect_refusal(&build, "layer lonely: the cuda backend supports a ReLU only as the sole consumer of a batch norm");

    build_begin(&build, "model", 10, 8, 3);
    x = build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1);
    build_linear(&build, x, "fc", 10);
    expect_refusal(&build, "layer fc: the cuda backend supports a linear layer only after an average pool");

    build_begin(&build, "model", 10, 8, 3);
    x = build_max_pool(&build, build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1), "max");
    build_linear(&build, build_average_pool(&build, x, "pool"), "fc", 10);
    expect_refusal(&build, "layer max: the cuda backend supports a max pool only as the sole consumer of a ReLU");

    build_begin(&build, "model", 10, 8, 3);
    build_average_pool(&build, build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1), "pool");
    expect_refusal(&build, "model model: the cuda backend needs a linear layer at the end");

    build_begin(&build, "model", 10, 8, 3);
    x = build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1);
    build_conv(&build, x, "unread", 16, 3, 1);
    build_linear(&build, build_average_pool(&build, x, "pool"), "fc", 10);
    expect_refusal(&build, "layer unread: its output is unused");

    build_begin(&build, "model", 10, 8, 3);
    x = build_batch_norm(&build, build_conv(&build, BUILD_IMAGES, "conv", 16, 3, 1), "popular", false);
    int y = build_relu(&build, build_batch_norm(&build, build_conv(&build, x, "a", 16, 3, 1), "an", false), "ar");
    int z =
        build_add_relu(&build, build_batch_norm(&build, build_conv(&build, x, "b", 16, 3, 1), "bn", false), x, "br");
    y = build_add_relu(&build, build_batch_norm(&build, build_conv(&build, y, "c", 16, 3, 1), "cn", false), z, "cr");
    build_linear(&build, build_average_pool(&build, y, "pool"), "fc", 10);
    expect_refusal(&build, "layer popular: the cuda backend supports at most 2 consumers per layer");
}

Test(cuda_plan, refuses_an_empty_batch)
{
    struct model *model = nullptr;
    struct cuda_plan *plan = nullptr;
    OK(model_create("cnn", 10, 28, &model));
    const struct cuda_plan_request none = {.model = model, .batch = 0, .storage = DTYPE_F32, .image_channels = 4};
    cr_expect_eq(cuda_plan_create(&none, &region, &plan), STATUS_USAGE);
    model_destroy(model);
}

/* ---- bytes moved ---- */

static void expect_moved(const struct moved *moved, const uint64_t *expected)
{
    for (int k = 0; k < MOVED_PARTS; k++)
        cr_expect_eq(moved->bytes[k], expected[k], "%s: %lu, expected %lu", moved_part_name((enum moved_part)k),
                     (unsigned long)moved->bytes[k], (unsigned long)expected[k]);
}

/* 2 images of 8x8 pixels; a: 3 (8 padded) -> 16 channels with a max pool, b: 16 -> 16 with the addition of a's output. */
static void moved_by(enum dtype storage, int image_channels, const uint64_t *expected)
{
    struct build build;
    struct model *model = nullptr;
    struct cuda_plan *plan = nullptr;
    struct moved moved;
    build_begin(&build, "model", 10, 8, 3);
    int a = build_conv(&build, BUILD_IMAGES, "a", 16, 3, 1);
    a = build_relu(&build, build_batch_norm(&build, a, "an", false), "ar");
    a = build_max_pool(&build, a, "pool");
    int b = build_conv(&build, a, "b", 16, 3, 1);
    b = build_add_relu(&build, build_batch_norm(&build, b, "bn", false), a, "br");
    build_linear(&build, build_average_pool(&build, b, "average"), "fc", 10);
    OK(build_end(&build, &model));
    const struct cuda_plan_request request = {
        .model = model, .batch = 2, .storage = storage, .image_channels = image_channels};
    OK(cuda_plan_create(&request, &region, &plan));
    cuda_plan_moved(plan, &moved);
    expect_moved(&moved, expected);
    model_destroy(model);
}

Test(cuda_plan, counts_the_bytes_that_a_small_network_moves)
{
    /* Elements: images 128 pixels x 8, activations 128 x 16 = 2048, filters 16 x 9 x 8 = 1152 and 16 x 9 x 16 = 2304; after
     * the pool 2 x 4 x 4 x 16 = 512, then 32, then 20 logits. Parameters 432 + 32 + 2304 + 32 + 160 + 10 = 2970. */
    const uint64_t halves[MOVED_PARTS] = {
        [MOVED_CONV_FORWARD] = 2 * (1024 + 1152 + 2048) + 2 * (512 + 2304 + 512),
        [MOVED_CONV_DATA] = 2 * (512 + 2304 + 512),
        [MOVED_CONV_WEIGHTS] = 2 * (1024 + 2048) + 4 * 432 + 2 * (512 + 512) + 4 * 2304,
        [MOVED_LINEAR] = (64 + 320 + 40 + 80) + (64 + 40 + 80 + 640 + 40) + (40 + 320 + 64),
        /* a: x, y, maxima; dy, the second dy, maxima, x, dx. b: x, addend, y, bits; dy, x, bits, dz, dx. Each 14 vectors of 16 floats. */
        [MOVED_NORM] = 3 * 4096 + 3 * 1024 + 2 * 1536 + 14 * 64 + (3 * 1024 + 64) + (4 * 1024 + 64) + 14 * 64,
        [MOVED_POOL] = 2 * (1024 + 64),
        [MOVED_LOSS] = 80 + 8 + 80 + 40,
        [MOVED_UPDATE] = 20 * 2970 + 2 * (1152 + 2304 + 160),
    };
    moved_by(DTYPE_BF16, 8, halves);
    moved_by(DTYPE_F16, 8, halves);
    const uint64_t floats[MOVED_PARTS] = {
        [MOVED_CONV_FORWARD] = 4 * (512 + 576 + 2048) + 4 * (512 + 2304 + 512),
        [MOVED_CONV_DATA] = 4 * (512 + 2304 + 512),
        [MOVED_CONV_WEIGHTS] = 4 * (512 + 2048 + 432) + 4 * (512 + 512 + 2304),
        [MOVED_LINEAR] = (128 + 640 + 40 + 80) + (128 + 80 + 80 + 640 + 40) + (80 + 640 + 128),
        [MOVED_NORM] = 3 * 8192 + 3 * 2048 + 2 * 2560 + 14 * 64 + (3 * 2048 + 64) + (4 * 2048 + 64) + 14 * 64,
        [MOVED_POOL] = 2 * (2048 + 128),
        [MOVED_LOSS] = 80 + 8 + 80 + 80,
        [MOVED_UPDATE] = 20 * 2970,
    };
    moved_by(DTYPE_F32, 4, floats);
}
