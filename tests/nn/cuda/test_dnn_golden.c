/* Plans every convolution of ResNet-50 and ResNet-18 for the GPU in h200.json, and compares the first choices with
 * h200.plans. CHORALE_WRITE_GOLDEN=1 rewrites that file. The comparison is skipped for other cuDNN versions. */
#include <jansson.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/text.h"
#include "nn/cuda/dnn_internal.h"
#include "support_dnn.h"
#include "tests/base/sample.h"

#define GOLDEN CHORALE_SOURCE_DIR "/tests/nn/cuda/h200.plans"
constexpr int SHAPES_MAX = 64;

static const struct {
    const char *name;
    enum dtype type;
    bool tf32;
} precisions[] = {
    {"bf16", DTYPE_BF16, false}, {"f16", DTYPE_F16, false}, {"tf32", DTYPE_F32, true}, {"f32", DTYPE_F32, false}};
static const int batches[] = {64, 256};
static const char *const models[] = {"resnet50", "resnet18"};

/* ---- the distinct shapes of both models ---- */

struct shapes {
    struct model *model[countof(models)];
    const struct layer *layer[SHAPES_MAX];
    size_t count, convolutions;
};

static bool same_shape(const struct layer *a, const struct layer *b)
{
    return a->in_channels == b->in_channels && a->out_channels == b->out_channels && a->in_height == b->in_height &&
           a->in_width == b->in_width && a->kernel == b->kernel && a->stride == b->stride && a->padding == b->padding;
}

static void add_shape(struct shapes *shapes, const struct layer *layer)
{
    shapes->convolutions++;
    for (size_t k = 0; k < shapes->count; k++) {
        if (same_shape(shapes->layer[k], layer))
            return;
    }
    cr_assert_lt(shapes->count, SHAPES_MAX);
    shapes->layer[shapes->count++] = layer;
}

static struct shapes shapes_create(void)
{
    struct shapes shapes = {.count = 0};
    for (size_t m = 0; m < countof(models); m++) {
        OK(model_create(models[m], 1000, 224, &shapes.model[m]));
        for (int k = 0; k < shapes.model[m]->layers; k++) {
            if (shapes.model[m]->layer[k].kind == LAYER_CONV)
                add_shape(&shapes, &shapes.model[m]->layer[k]);
        }
    }
    return shapes;
}

static void shapes_destroy(struct shapes *shapes)
{
    for (size_t m = 0; m < countof(models); m++)
        model_destroy(shapes->model[m]);
}

/* ---- one line for each direction ---- */

/* "bf16 64x56x56x64,64x3x3x64,s1,p1 forward engine=62 workspace=131 tensor-core deterministic" */
static void add_line(struct text *text, const char *precision, const struct dnn_convolution_request *request,
                     enum dnn_direction direction, const struct dnn_choice *choice)
{
    text_addf(text, "%s %dx%dx%dx%d,%dx%dx%dx%d,s%d,p%d %s ", precision, request->batch, request->in_height,
              request->in_width, request->in_channels, request->out_channels, request->kernel_height,
              request->kernel_width, request->in_channels, request->stride, request->padding,
              dnn_direction_name(direction));
    text_addf(text, "engine=%.*s workspace=%zu%s%s\n", (int)strcspn(choice->engine, " "), choice->engine,
              choice->workspace, choice->tensor_core ? " tensor-core" : "",
              choice->deterministic ? " deterministic" : "");
}

static void check_stem(const struct layer *layer, enum dtype type, const struct dnn_convolution *convolution)
{
    if (layer->input >= 0)
        return;
    cr_expect_null(dnn_convolution_choice(convolution, DNN_BACKWARD_DATA), "the images need no gradient");
    if (type != DTYPE_F32)
        cr_expect_eq(dnn_convolution_choice(convolution, DNN_FORWARD)->workspace, 0,
                     "padded to 8 channels, the stem needs no conversion in a workspace");
}

/* Check all candidates: for ResNet-18's narrow shortcut, the first (engine 1) has no tensor cores. */
static bool has_tensor_cores(const struct dnn_convolution *convolution, size_t which)
{
    const struct direction *direction = &convolution->shape->direction[which];
    for (size_t k = 0; k < direction->plans; k++) {
        if (direction->plan[k].choice.tensor_core)
            return true;
    }
    return false;
}

static void plan_layer(struct dnn *dnn, const struct layer *layer, int batch, size_t precision, struct text *text)
{
    struct dnn_convolution_request request =
        request_of_layer(layer, batch, precisions[precision].type, precisions[precision].tf32);
    struct dnn_convolution *convolution = create(dnn, &request);
    for (size_t d = 0; d < DNN_DIRECTIONS; d++) {
        const struct dnn_choice *choice = dnn_convolution_choice(convolution, (enum dnn_direction)d);
        if (choice == nullptr)
            continue;
        add_line(text, precisions[precision].name, &request, (enum dnn_direction)d, choice);
        cr_expect_leq(choice->workspace, request.workspace_cap);
        if (precisions[precision].type != DTYPE_F32)
            cr_expect(has_tensor_cores(convolution, d), "%s, %s: no candidate uses tensor cores", layer->name,
                      dnn_direction_name((enum dnn_direction)d));
        if (strcmp(precisions[precision].name, "f32") == 0)
            cr_expect_not(choice->tensor_core, "%s: f32 must not round to tf32", layer->name);
    }
    check_stem(layer, precisions[precision].type, convolution);
    dnn_convolution_destroy(convolution);
}

static void plan_all(struct dnn *dnn, const struct shapes *shapes, struct text *text)
{
    text_add(text, "# First choices of the heuristics on the device of h200.json (see README.md here), by\n"
                   "# CHORALE_WRITE_GOLDEN=1 nn_test_dnn_golden\n");
    text_addf(text, "cuDNN %s", dnn->version);
    text_add(text, "\n");
    for (size_t p = 0; p < countof(precisions); p++) {
        for (size_t b = 0; b < countof(batches); b++) {
            for (size_t k = 0; k < shapes->count; k++)
                plan_layer(dnn, shapes->layer[k], batches[b], p, text);
        }
    }
    OK(text_check(text));
}

/* ---- comparing ---- */

static void compare(const char *seen, const char *golden)
{
    for (int line = 1; *seen != '\0' || *golden != '\0'; line++) {
        size_t a = strcspn(seen, "\n"), b = strcspn(golden, "\n");
        cr_expect(a == b && memcmp(seen, golden, a) == 0, "h200.plans:%d:\n  is   %.*s\n  was  %.*s", line, (int)a,
                  seen, (int)b, golden);
        seen += a + (seen[a] == '\n');
        golden += b + (golden[b] == '\n');
    }
}

static bool of_this_version(struct dnn *dnn, const char *golden)
{
    struct text version = {}, line = {};
    text_addf(&version, "cuDNN %s", dnn->version);
    text_addf(&line, "\n%s\n", text_string(&version));
    bool same = strstr(golden, text_string(&line)) != nullptr;
    if (!same)
        (void)fprintf(stderr, "plans are not compared: h200.plans was not made with %s\n", text_string(&version));
    text_release(&line);
    text_release(&version);
    return same;
}

Test(dnn_golden, every_convolution_of_the_resnets_has_plans_on_a_described_h200)
{
    struct dnn *dnn = open_planning();
    struct shapes shapes = shapes_create();
    cr_expect_eq(shapes.convolutions, 53 + 20);
    struct text text = {};
    plan_all(dnn, &shapes, &text);
    if (getenv("CHORALE_WRITE_GOLDEN") != nullptr) {
        OK(file_write_atomic(GOLDEN, text_string(&text), text.length));
    } else {
        char *golden = nullptr;
        size_t length = 0;
        OK(file_read(GOLDEN, 1 << 20, &golden, &length));
        if (of_this_version(dnn, golden))
            compare(text_string(&text), golden);
        free(golden);
    }
    text_release(&text);
    shapes_destroy(&shapes);
    dnn_close(dnn);
}

/* ---- other GPUs ---- */

static void keep_warning(void *context, const char *line)
{
    text_add(context, line);
}

static json_t *read_gpu(const char *file)
{
    json_t *gpu = json_load_file(file, 0, nullptr);
    cr_assert_not_null(gpu, "%s", file);
    return gpu;
}

/* Plan ResNet-50 for a described GPU. Return the number of passes without tensor cores, and collect the warning. */
static int without_tensor_cores(const json_t *gpu, int batch, enum dtype type, size_t cap, struct text *warning)
{
    struct dnn_convolution *convolution[SHAPES_MAX];
    struct model *model = nullptr;
    struct dnn *dnn = nullptr;
    char *description = json_dumps(gpu, JSON_COMPACT);
    size_t count = 0;
    int passes = 0;
    OK(dnn_open(
        &(struct dnn_request){.planning = true, .description = description, .note = keep_warning, .context = warning},
        &dnn));
    OK(model_create("resnet50", 1000, 224, &model));
    for (int k = 0; k < model->layers; k++) {
        if (model->layer[k].kind != LAYER_CONV)
            continue;
        struct dnn_convolution_request request = request_of_layer(&model->layer[k], batch, type, type == DTYPE_F32);
        request.workspace_cap = cap;
        request.candidates = 0;
        convolution[count] = create(dnn, &request);
        for (size_t d = 0; d < DNN_DIRECTIONS; d++)
            passes += convolution[count]->planned[d] && !has_tensor_cores(convolution[count], d);
        count++;
    }
    dnn_warn_of_workspace(dnn);
    while (count > 0)
        dnn_convolution_destroy(convolution[--count]);
    model_destroy(model);
    dnn_close(dnn);
    free(description);
    return passes;
}

/* The activations take half of the 40 GiB. */
Test(dnn_golden, tf32_keeps_its_tensor_cores_on_an_a100_or_warns)
{
    json_t *a100 = read_gpu(CHORALE_SOURCE_DIR "/tests/nn/cuda/a100.json");
    struct text warning = {}, expected = {};
    cr_expect_eq(without_tensor_cores(a100, 256, DTYPE_F32, dnn_workspace_cap(20 * 1024 * MIB), &warning), 0);
    cr_expect_str_empty(text_string(&warning));
    const int passes = without_tensor_cores(a100, 256, DTYPE_F32, dnn_workspace_cap(0), &warning);
    text_addf(&expected, "256 MiB leaves %d convolution passes without tensor cores: use --workspace=", passes);
    cr_assert_not_null(strstr(text_string(&warning), text_string(&expected)), "%d: %s", passes, text_string(&warning));
    const size_t advised = strtoul(strchr(text_string(&warning), '=') + 1, nullptr, 10) * MIB;
    cr_expect_eq(without_tensor_cores(a100, 256, DTYPE_F32, advised, &warning), 0, "the advice must help");
    text_release(&warning);
    text_release(&expected);
    json_decref(a100);
}

Test(dnn_golden, f16_has_tensor_cores_on_a_t4)
{
    struct text warning = {};
    const size_t cap = dnn_workspace_cap(12 * 1024 * MIB);
    json_t *t4 = read_gpu(CHORALE_SOURCE_DIR "/tests/nn/cuda/t4.json");
    cr_expect_eq(without_tensor_cores(t4, 64, DTYPE_F16, cap, &warning), 0);
    json_decref(t4);
    text_release(&warning);
}

/* The properties that decide which engines fit. All others are those of the A100. */
static const struct other_gpu {
    const char *name;
    int capability, multiprocessors;
    int threads, blocks; /* per multiprocessor */
    int shared_kib;      /* per block */
} other_gpus[] = {{"NVIDIA A10", 860, 72, 1536, 16, 99},
                  {"NVIDIA L40S", 890, 142, 1536, 24, 99},
                  {"NVIDIA B200", 1000, 148, 2048, 32, 227},
                  {"NVIDIA GeForce RTX 5090", 1200, 170, 1536, 24, 99}};

static json_t *describe(const struct other_gpu *other)
{
    json_t *gpu = read_gpu(CHORALE_SOURCE_DIR "/tests/nn/cuda/a100.json");
    json_t *own = json_pack("{ss si si si si si}", "deviceName", other->name, "deviceVer", other->capability,
                            "multiProcessorCount", other->multiprocessors, "maxThreadsPerSM", other->threads,
                            "maxCtasPerSM", other->blocks, "maxSharedMemoryPerBlockOptin", other->shared_kib * 1024);
    cr_assert_eq(json_object_update(gpu, own), 0);
    json_decref(own);
    return gpu;
}

/* In tf32, cuDNN 9.29 itself prefers engines without tensor cores for one shape on 8.6. Only the workspace must not be
 * what rules them out, which would give a warning. */
Test(dnn_golden, resnet50_has_plans_on_capabilities_8_6_to_12_0)
{
    static const enum dtype types[] = {DTYPE_BF16, DTYPE_F16, DTYPE_F32};
    const size_t cap = dnn_workspace_cap(12 * 1024 * MIB);
    struct text warning = {};
    for (size_t g = 0; g < countof(other_gpus); g++) {
        json_t *gpu = describe(&other_gpus[g]);
        for (size_t t = 0; t < countof(types); t++) {
            if (!sampled(g, t, countof(types)))
                continue;
            const int passes = without_tensor_cores(gpu, 64, types[t], cap, &warning);
            if (types[t] != DTYPE_F32)
                cr_expect_eq(passes, 0, "%s, %s: %d passes", other_gpus[g].name, dtype_name(types[t]), passes);
        }
        json_decref(gpu);
    }
    cr_expect_str_empty(text_string(&warning));
    text_release(&warning);
}
