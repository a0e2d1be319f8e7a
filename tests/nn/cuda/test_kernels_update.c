/* Compares SGD, AdamW and sums with nn/train/step/optimizer.c bit for bit, and LARS and working copies with plain C. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "nn/train/step/optimizer.h"
#include "support_kernels.h"

/* A working copy in which the first tensor's 3 channels are padded to 8; norms and biases have none. */
enum { STEM_CHANNELS = 3, STEM_PADDED = 8 };

struct table {
    struct cuda_arena arena;
    size_t copy_elements;
};

static struct table table_of(const struct model *model)
{
    struct table table = {.arena = {.tensors = model->tensors, .end = model->parameters}};
    struct cuda_tensor *tensor = device((size_t)model->tensors * sizeof *tensor);
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *from = &model->tensor[t];
        const bool stem = t == 0;
        tensor[t] = (struct cuda_tensor){.offset = from->offset,
                                         .count = from->count,
                                         .copy = from->decays ? table.copy_elements : CUDA_NO_COPY,
                                         .channels = stem ? STEM_CHANNELS : 1,
                                         .padded = stem ? STEM_PADDED : 1,
                                         .decays = from->decays,
                                         .bias = !from->decays && model->layer[from->layer].kind != LAYER_BATCH_NORM};
        if (from->decays)
            table.copy_elements += stem ? from->count / STEM_CHANNELS * STEM_PADDED : from->count;
    }
    table.arena.tensor = tensor;
    return table;
}

static void check_copy(const struct table *table, const float *parameters, enum dtype storage, const void *copy)
{
    for (int t = 0; t < table->arena.tensors; t++) {
        const struct cuda_tensor *tensor = &table->arena.tensor[t];
        for (size_t i = 0; tensor->copy != CUDA_NO_COPY && i < tensor->count; i++) {
            const size_t to = tensor->copy + i / tensor->channels * tensor->padded + i % tensor->channels;
            cr_assert_eq(storage_at(storage, copy, to), storage_round(storage, parameters[tensor->offset + i]),
                         "tensor %d, element %zu", t, i);
        }
    }
    for (size_t i = STEM_CHANNELS; i < STEM_PADDED; i++)
        cr_assert_eq(storage_at(storage, copy, i), 0, "padding %zu", i);
}

static struct model *small_model(void)
{
    struct model *model = nullptr;
    cr_assert_geq(model_create("cnn", 7, 8, &model), 0, "%s", status_message());
    return model;
}

/* The device and host state of an update. */
struct pair {
    struct model *model;
    struct table table;
    struct cuda_update update;
    float *gradients, *parameters, *momentum, *squares; /* host */
};

static float *numbers_f32(size_t count, uint64_t seed, float size)
{
    float *values = calloc(count, sizeof *values);
    cr_assert_not_null(values);
    for (size_t i = 0; i < count; i++)
        values[i] = size * number(seed, i);
    return values;
}

static void pair_open(struct pair *pair)
{
    pair->model = small_model();
    pair->table = table_of(pair->model);
    const size_t count = pair->model->parameters;
    pair->gradients = numbers_f32(count, 1, 0.1F);
    pair->parameters = numbers_f32(count, 2, 1);
    pair->momentum = calloc(count, sizeof(float));
    pair->squares = calloc(count, sizeof(float));
    float *momentum = device(count * sizeof(float));
    uint32_t *not_finite = device(sizeof *not_finite);
    memset(momentum, 0, count * sizeof(float));
    *not_finite = 0;
    pair->update = (struct cuda_update){.gradients = device_f32(pair->gradients, count),
                                        .parameters = device_f32(pair->parameters, count),
                                        .momentum = momentum,
                                        .gradient_scale = 1,
                                        .rate = 0.05F,
                                        .momentum_factor = 0.9F,
                                        .weight_decay = 1e-4F,
                                        .not_finite = not_finite};
}

static void pair_close(struct pair *pair)
{
    free(pair->gradients);
    free(pair->parameters);
    free(pair->momentum);
    free(pair->squares);
    model_destroy(pair->model);
    devices_release();
}

Test(kernels_update, packs_working_copies)
{
    EACH_ORDER(order)
    EACH_STORAGE(storage)
    {
        struct pair pair;
        pair_open(&pair);
        const size_t bytes = pair.table.copy_elements * dtype_size(*storage);
        void *copy = memset(device(bytes), 0, bytes);
        DONE(cuda_pack(nullptr, &pair.table.arena, pair.update.parameters, *storage, copy));
        check_copy(&pair.table, pair.parameters, *storage, copy);
        pair_close(&pair);
    }
}

/* Activations share these conversions. The values are ties between two numbers of each type, their neighbours, and the
 * ends of the ranges. */
Test(kernels_update, working_copies_are_rounded_to_nearest_even)
{
    static const float special[] = {0x1.01p0F,     0x1.03p0F,   0x1.010002p0F, 0x1.002p0F,  0x1.006p0F,
                                    0x1.002002p0F, 0x1p-25F,    0x1.8p-24F,    0x1.8p-133F, 65519,
                                    65520,         0x1.ffp127F, INFINITY,      -0.0F,       NAN};
    EACH_STORAGE(storage)
    {
        const size_t count = 2 * countof(special);
        struct cuda_tensor *tensor = device(sizeof *tensor);
        float *values = device(count * sizeof *values);
        void *copy = device(count * dtype_size(*storage));
        *tensor = (struct cuda_tensor){.count = count, .channels = 1, .padded = 1};
        for (size_t i = 0; i < count; i++)
            values[i] = i % 2 == 0 ? special[i / 2] : -special[i / 2];
        DONE(cuda_pack(nullptr, &(struct cuda_arena){.tensor = tensor, .tensors = 1, .end = count}, values, *storage,
                       copy));
        for (size_t i = 0; i < count; i++) {
            const float got = storage_at(*storage, copy, i), want = storage_round(*storage, values[i]);
            cr_assert(isnan(want) ? isnan(got) : got == want && !signbit(got) == !signbit(want), "value %zu", i);
        }
        devices_release();
    }
}

static struct update update_host(struct pair *pair, struct optimizer *optimizer, int step)
{
    const struct update update = {.rate = (double)pair->update.rate,
                                  .number = (uint64_t)step + 1,
                                  .count = pair->model->parameters,
                                  .gradient = pair->gradients,
                                  .parameters = pair->parameters,
                                  .momentum = pair->momentum,
                                  .squares = pair->squares};
    bool finite = true;
    cr_assert_geq(optimizer_update(optimizer, &update, &finite), 0);
    return update;
}

static void expect_bits_of_the_optimizer(enum update_rule rule, float norm_decay, float bias_decay, int summands)
{
    const struct optimizer_settings settings = {.rule = rule,
                                                .beta2 = 0.99,
                                                .momentum = 0.9,
                                                .weight_decay = 1e-4,
                                                .norm_decay = (double)norm_decay,
                                                .bias_decay = (double)bias_decay,
                                                .summands = summands};
    EACH_ORDER(order)
    {
        struct pair pair;
        pair_open(&pair);
        const size_t bytes = pair.model->parameters * sizeof(float);
        struct optimizer *optimizer = nullptr;
        cr_assert_geq(optimizer_create(pair.model, &settings, nullptr, &optimizer), 0);
        float *squares = memset(device(bytes), 0, bytes);
        pair.update.nesterov = rule == UPDATE_NESTEROV;
        pair.update.gradient_scale = 1 / (float)summands;
        pair.update.norm_decay = norm_decay;
        pair.update.bias_decay = bias_decay;
        for (int step = 0; step < 3; step++) {
            pair.update.rate = 0.05F / (float)(step + 1);
            const struct update update = update_host(&pair, optimizer, step);
            const struct adamw_factors factors = adamw_factors_of(&settings, &update);
            DONE(rule == UPDATE_ADAMW ? cuda_adamw(nullptr, &pair.table.arena, &pair.update, &factors, squares)
                                      : cuda_sgd(nullptr, &pair.table.arena, &pair.update));
            cr_assert_eq(memcmp(pair.update.parameters, pair.parameters, bytes), 0, "step %d", step);
        }
        cr_assert_eq(*pair.update.not_finite, 0);
        optimizer_destroy(optimizer);
        pair_close(&pair);
    }
}

Test(kernels_update, sgd_has_the_bits_of_the_optimizer)
{
    expect_bits_of_the_optimizer(UPDATE_SGD, 0, 0, 1);
    expect_bits_of_the_optimizer(UPDATE_SGD, 0.03F, 0.25F, 3);
}

Test(kernels_update, nesterov_has_the_bits_of_the_optimizer)
{
    expect_bits_of_the_optimizer(UPDATE_NESTEROV, 0, 0, 1);
    expect_bits_of_the_optimizer(UPDATE_NESTEROV, 0.03F, 0.25F, 3);
}

Test(kernels_update, adamw_has_the_bits_of_the_optimizer)
{
    expect_bits_of_the_optimizer(UPDATE_ADAMW, 0.03F, 0.25F, 1);
    expect_bits_of_the_optimizer(UPDATE_ADAMW, 0.03F, 0.25F, 3);
}

static void *lars_workspace(int tensors)
{
    return memset(device(cuda_lars_workspace(tensors)), 0, cuda_lars_workspace(tensors));
}

static int update_by(enum update_rule rule, struct pair *pair, float *predicted)
{
    const int tensors = pair->table.arena.tensors;
    const struct cuda_lars lars = {.trust = (float)LARS_TRUST,
                                   .rates = device((size_t)tensors * sizeof(float)),
                                   .workspace = lars_workspace(tensors)};
    pair->update.nesterov = rule == UPDATE_NESTEROV;
    pair->update.predicted = predicted;
    if (rule == UPDATE_LARS)
        return cuda_lars(nullptr, &pair->table.arena, &pair->update, &lars);
    return cuda_sgd(nullptr, &pair->table.arena, &pair->update);
}

Test(kernels_update, an_update_writes_the_working_copies)
{
    for (enum update_rule rule = UPDATE_SGD; rule <= UPDATE_ADAMW; rule++) {
        EACH_STORAGE(storage)
        {
            struct pair pair;
            pair_open(&pair);
            const size_t bytes = pair.table.copy_elements * dtype_size(*storage), count = pair.model->parameters;
            const struct adamw_factors factors = {.rest1 = 1, .rest2 = 1, .step = 0.1F, .unbias = 1};
            pair.update.copy = memset(device(bytes), 0, bytes);
            pair.update.storage = *storage;
            DONE(rule == UPDATE_ADAMW
                     ? cuda_adamw(nullptr, &pair.table.arena, &pair.update, &factors, device_f32(pair.squares, count))
                     : update_by(rule, &pair, nullptr));
            cr_assert_arr_neq(pair.update.parameters, pair.parameters, count * sizeof(float));
            check_copy(&pair.table, pair.update.parameters, *storage, pair.update.copy);
            pair.update.storage = DTYPE_I32;
            REFUSED(cuda_sgd(nullptr, &pair.table.arena, &pair.update));
            pair_close(&pair);
        }
    }
}

Test(kernels_update, a_prediction_has_the_bits_of_an_update_and_changes_no_input)
{
    for (enum update_rule rule = UPDATE_SGD; rule <= UPDATE_LARS; rule++) {
        struct pair pair;
        pair_open(&pair);
        const size_t count = pair.model->parameters, bytes = count * sizeof(float);
        float *predicted = device(bytes);
        memcpy(pair.update.momentum, pair.gradients, bytes);
        DONE(update_by(rule, &pair, predicted));
        cr_assert_eq(memcmp(pair.update.parameters, pair.parameters, bytes), 0);
        cr_assert_eq(memcmp(pair.update.momentum, pair.gradients, bytes), 0);
        DONE(update_by(rule, &pair, nullptr));
        cr_assert_eq(memcmp(predicted, pair.update.parameters, bytes), 0, "rule %d", (int)rule);
        cr_assert_neq(memcmp(predicted, pair.parameters, bytes), 0);
        REFUSED(update_by(rule, &pair, predicted + 1));
        pair.update.predicted = predicted;
        REFUSED(cuda_adamw(nullptr, &pair.table.arena, &pair.update, &(struct adamw_factors){}, device(bytes)));
        pair_close(&pair);
    }
}

/* The sum overwrites its last term. Element `bad` of its first term is infinite. */
static void expect_bits_of_a_sum(struct optimizer *optimizer, int terms, size_t offset, size_t count, size_t bad)
{
    constexpr int LENGTH = 2100;
    static float vector[COMBINATION_TERMS][LENGTH];
    struct combination host = {
        .offset = offset, .count = count, .terms = terms, .factor = {offset == 0 ? 1 : 0.3F, -1, 1e-3F, 7.7F}};
    struct combination gpu = host;
    uint32_t *not_finite = memset(device(sizeof *not_finite), 0, sizeof *not_finite);
    for (int t = 0; t < terms; t++) {
        for (size_t i = 0; i < LENGTH; i++)
            vector[t][i] = t == 0 && i == bad ? INFINITY : number((uint64_t)t, i);
        host.from[t] = host.to = vector[t];
        gpu.from[t] = gpu.to = device_f32(vector[t], LENGTH);
    }
    cr_assert_geq(optimizer_combine(optimizer, &host, nullptr), 0);
    DONE(cuda_combine(nullptr, &gpu, not_finite));
    cr_assert_arr_eq(gpu.to, host.to, sizeof vector[0], "%d terms, %zu elements from %zu", terms, count, offset);
    cr_assert_eq(*not_finite, bad >= offset && bad < offset + count);
    devices_release();
}

Test(kernels_update, sums_have_the_bits_of_the_optimizer)
{
    static const size_t cases[][3] = {{0, 2100, 1007}, {3, 2090, 2}, {3, 2090, 2092}, {13, 2, 15}, {8, 0, 8}};
    struct model *model = small_model();
    struct optimizer *optimizer = nullptr;
    cr_assert_geq(optimizer_create(model, &(struct optimizer_settings){}, nullptr, &optimizer), 0);
    EACH_ORDER(order)
    {
        for (int terms = 1; terms <= COMBINATION_TERMS; terms++)
            for (size_t k = 0; k < countof(cases); k++)
                expect_bits_of_a_sum(optimizer, terms, cases[k][0], cases[k][1], cases[k][2]);
    }
    REFUSED(cuda_combine(nullptr, &(struct combination){.terms = COMBINATION_TERMS + 1}, nullptr));
    optimizer_destroy(optimizer);
    model_destroy(model);
}

/* The norms are summed in different orders, so the bits may differ. */
Test(kernels_update, lars_is_close_to_the_host_optimizer)
{
    const struct optimizer_settings settings = {.rule = UPDATE_LARS,
                                                .momentum = 0.9,
                                                .weight_decay = 5e-3,
                                                .norm_decay = 1e-3,
                                                .bias_decay = 2e-3,
                                                .summands = 3};
    struct pair pair;
    struct optimizer *optimizer = nullptr;
    pair_open(&pair);
    const int tensors = pair.table.arena.tensors;
    const struct cuda_lars lars = {.trust = (float)LARS_TRUST,
                                   .rates = device((size_t)tensors * sizeof(float)),
                                   .workspace = lars_workspace(tensors)};
    pair.update.gradient_scale = 1 / 3.0F;
    pair.update.weight_decay = 5e-3F;
    pair.update.norm_decay = 1e-3F;
    pair.update.bias_decay = 2e-3F;
    cr_assert_geq(optimizer_create(pair.model, &settings, nullptr, &optimizer), 0);
    for (int step = 0; step < 3; step++) {
        pair.update.rate = 4.0F / (float)(step + 1);
        update_host(&pair, optimizer, step);
        DONE(cuda_lars(nullptr, &pair.table.arena, &pair.update, &lars));
        for (size_t i = 0; i < pair.model->parameters; i++)
            expect_near((double)pair.update.parameters[i], (double)pair.parameters[i], 1e-6, 1e-6, "w", i);
    }
    optimizer_destroy(optimizer);
    pair_close(&pair);
}

Test(kernels_update, flags_non_finite_gradients)
{
    struct pair pair;
    pair_open(&pair);
    const size_t count = pair.model->parameters;
    const size_t indices[] = {0, count / 2, count - 1};
    for (size_t k = 0; k < countof(indices); k++) {
        float *gradients = device_f32(pair.gradients, count);
        gradients[indices[k]] = k == 1 ? NAN : INFINITY;
        pair.update.gradients = gradients;
        *pair.update.not_finite = 0;
        DONE(cuda_sgd(nullptr, &pair.table.arena, &pair.update));
        cr_assert_eq(*pair.update.not_finite, 1, "index %zu", indices[k]);
    }
    pair_close(&pair);
}

/* Elements outside all table entries must stay unchanged. Entries need no alignment. */
Test(kernels_update, skips_gaps_in_the_table)
{
    constexpr int COUNT = 41;
    struct cuda_tensor *tensor = device(3 * sizeof *tensor);
    tensor[0] = (struct cuda_tensor){.offset = 3, .count = 2, .copy = 0, .channels = 1, .padded = 1};
    tensor[1] = (struct cuda_tensor){.offset = 7, .count = 20, .copy = 5, .channels = 1, .padded = 1, .decays = 1};
    tensor[2] = (struct cuda_tensor){.offset = 30, .count = 10, .copy = 32, .channels = 5, .padded = 6};
    const struct cuda_arena arena = {.tensor = tensor, .tensors = 3, .end = COUNT};
    EACH_ORDER(order)
    {
        float *parameters = device(COUNT * sizeof(float)), *gradients = device(COUNT * sizeof(float));
        float *momentum = device(COUNT * sizeof(float)), *copy = device(44 * sizeof(float));
        for (size_t i = 0; i < COUNT; i++)
            parameters[i] = (float)i, gradients[i] = 1, momentum[i] = 0;
        memset(copy, 0, 44 * sizeof(float));
        const struct cuda_update update = {
            .gradients = gradients, .parameters = parameters, .momentum = momentum, .gradient_scale = 1, .rate = 0.5F};
        DONE(cuda_sgd(nullptr, &arena, &update));
        DONE(cuda_pack(nullptr, &arena, parameters, DTYPE_F32, copy));
        for (size_t i = 0; i < COUNT; i++) {
            const bool covered = (i >= 3 && i < 5) || (i >= 7 && i < 27) || (i >= 30 && i < 40);
            cr_assert_eq(parameters[i], (float)i - (covered ? 0.5F : 0), "element %zu", i);
        }
        cr_assert_eq(copy[0], 2.5F);
        cr_assert_eq(copy[2], 0);
        cr_assert_eq(copy[5], 6.5F);
        cr_assert_eq(copy[24], 25.5F);
        cr_assert_eq(copy[32 + 4], 33.5F);
        cr_assert_eq(copy[32 + 5], 0);
        cr_assert_eq(copy[32 + 6], 34.5F);
        devices_release();
        tensor = device(3 * sizeof *tensor);
        tensor[0] = (struct cuda_tensor){.offset = 3, .count = 2, .copy = 0, .channels = 1, .padded = 1};
        tensor[1] = (struct cuda_tensor){.offset = 7, .count = 20, .copy = 5, .channels = 1, .padded = 1, .decays = 1};
        tensor[2] = (struct cuda_tensor){.offset = 30, .count = 10, .copy = 32, .channels = 5, .padded = 6};
        *(const struct cuda_tensor **)&arena.tensor = tensor;
    }
    devices_release();
}

static double norm_of(const float *values, const struct cuda_tensor *tensor)
{
    double sum = 0;
    for (size_t i = 0; i < tensor->count; i++)
        sum += (double)values[tensor->offset + i] * (double)values[tensor->offset + i];
    return sqrt(sum);
}

Test(kernels_update, lars_matches_the_reference)
{
    struct first_bits bits = {};
    EACH_ORDER(order)
    {
        struct pair pair;
        pair_open(&pair);
        const int tensors = pair.table.arena.tensors;
        pair.update.rate = 4;
        pair.update.weight_decay = 5e-3F;
        const struct cuda_lars lars = {
            .trust = 0.001F, .rates = device((size_t)tensors * sizeof(float)), .workspace = lars_workspace(tensors)};
        DONE(cuda_lars(nullptr, &pair.table.arena, &pair.update, &lars));
        for (int t = 0; t < tensors; t++) {
            const struct cuda_tensor *tensor = &pair.table.arena.tensor[t];
            const double w = norm_of(pair.parameters, tensor), g = norm_of(pair.gradients, tensor);
            const double local = tensor->decays ? 0.001 * w / (g + 5e-3 * w) : 1;
            const double decay = tensor->decays ? 5e-3 : 0;
            expect_near((double)lars.rates[t], 4 * local, 1e-5, 0, "rate", (size_t)t);
            for (size_t i = tensor->offset; i < tensor->offset + tensor->count; i++) {
                const double v = 4 * local * ((double)pair.gradients[i] + decay * (double)pair.parameters[i]);
                expect_near((double)pair.update.momentum[i], v, 2e-5, 1e-9, "v", i);
                expect_near((double)pair.update.parameters[i], (double)pair.parameters[i] - v, 1e-6, 1e-6, "w", i);
            }
        }
        expect_same_bits(&bits, pair.update.parameters, pair.model->parameters * sizeof(float), "w");
        pair_close(&pair);
    }
    first_bits_release(&bits);
}

/* ---- gradients of filters ---- */

/* The tensors are padded, aligned, without a copy, and unaligned in either array. */
Test(kernels_update, unpacks_filter_gradients)
{
    enum { COUNT = 1400, COPY = 2700 };
    static const struct cuda_tensor tensors[] = {
        {.offset = 0, .count = 735, .copy = 0, .channels = 3, .padded = 8},
        {.offset = 736, .count = 576, .copy = 1960, .channels = 64, .padded = 64},
        {.offset = 1312, .count = 13, .copy = CUDA_NO_COPY, .channels = 1, .padded = 1},
        {.offset = 1325, .count = 63, .copy = 2560, .channels = 7, .padded = 7},
        {.offset = 1399, .count = 1, .copy = 2699, .channels = 1, .padded = 1}};
    static float packed[COPY], want[COUNT];
    EACH_ORDER(order)
    EACH_STORAGE(type)
    {
        for (size_t i = 0; i < COPY; i++)
            packed[i] = storage_round(*type, number(1, i));
        for (size_t i = 0; i < COUNT; i++)
            want[i] = (float)i;
        float *gradients = device_f32(want, COUNT);
        for (const struct cuda_tensor *tensor = tensors; tensor < tensors + countof(tensors); tensor++) {
            for (size_t i = 0; tensor->copy != CUDA_NO_COPY && i < tensor->count; i++)
                want[tensor->offset + i] =
                    0.125F * packed[tensor->copy + i / tensor->channels * tensor->padded + i % tensor->channels];
        }
        const struct cuda_arena arena = {.tensor = memcpy(device(sizeof tensors), tensors, sizeof tensors),
                                         .tensors = countof(tensors),
                                         .end = COUNT};
        const void *copy = device_storage(*type, packed, COPY);
        DONE(cuda_unpack(nullptr, &arena, *type, copy, 0.125F, gradients));
        for (size_t i = 0; i < COUNT; i++)
            cr_assert_eq(gradients[i], want[i], "element %zu", i);
        REFUSED(cuda_unpack(nullptr, &arena, *type, copy, 1, gradients + 1));
        devices_release();
    }
}
