/* test_cuda.c - tests the whole cuda module on the fake device (fake/fake.h), against the cpu backend and itself.
 *
 * Tolerances are a few times the measured error; in f32 only the order of additions differs from the cpu. On a real
 * GPU (CHORALE_REAL_GPU=1), engines may use algorithms such as Winograd. No errors have been measured there yet, so the
 * tolerance is 1e-3.
 */
#include <criterion/criterion.h>
#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/profile.h"
#include "base/half.h"
#include "base/rng.h"
#include "comm/kernels/kernels.h"
#include "nn/models/build.h"
#include "nn/train/step/optimizer.h"
#include "support_cuda.h"

static const double usual_rate = 0.02;
static const struct optimizer_settings usual = {.momentum = 0.9, .weight_decay = 1e-4};

static struct backend_request request_of(int batch, enum precision precision)
{
    return (struct backend_request){.batch = batch, .precision = precision, .deterministic = true};
}

static bool has_bf16(void)
{
    struct device *device = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const bool has = !device->lacks_bf16;
    device->ops->close(device);
    return has;
}

/* ---- against the cpu ---- */

constexpr double GPU_TOLERANCE = 1e-3;

/* Return the tolerance: `measured` on the fake device, at least GPU_TOLERANCE on a GPU. */
static double tolerated(double measured)
{
    return on_gpu() ? fmax(measured, GPU_TOLERANCE) : measured;
}

static void expect_near(struct rig *cuda, struct rig *cpu, double tolerance)
{
    const struct model *model = cpu->model;
    float *ours = rig_canonical(cuda, cuda->gradients), *theirs = rig_canonical(cpu, cpu->gradients);
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *tensor = &model->tensor[t];
        const double off = distance(ours + tensor->offset, theirs + tensor->offset, tensor->count);
        cr_expect_leq(off, tolerance, "gradient of %s: %g off", tensor->name, off);
    }
    float *our_state = rig_state(cuda), *their_state = rig_state(cpu);
    const double off = distance(our_state, their_state, model->state);
    cr_expect_leq(off, tolerance, "running statistics: %g off", off);
    free(ours);
    free(theirs);
    free(our_state);
    free(their_state);
}

static void one_step(int image_size, int batch, uint64_t seed)
{
    struct model *model = small_resnet(image_size);
    const struct backend_request request = request_of(batch, PRECISION_F32);
    struct rig cpu = rig_open(model, &request, false), cuda = rig_open(model, &request, true);
    rig_fill(&cpu, seed);
    rig_fill(&cuda, seed);
    const struct step_result theirs = rig_step(&cpu), ours = rig_step(&cuda);
    cr_expect_float_eq(ours.loss, theirs.loss, tolerated(1e-6) * theirs.loss, "loss %.9g, cpu %.9g", ours.loss,
                       theirs.loss);
    cr_expect_eq(ours.correct, theirs.correct);
    cr_expect(ours.updates_finite && ours.forward_s > 0 && ours.backward_s > 0);
    expect_near(&cuda, &cpu, tolerated(2e-5)); /* measured: 4e-6 */
    rig_close(&cuda);
    rig_close(&cpu);
    model_destroy(model);
}

Test(cuda, gradients_match_the_cpu)
{
    one_step(32, 4, 3);
    one_step(20, 3, 4);
    one_step(16, 1, 5);
}

/* Train with both backends and compare the loss of each step. */
static void train_both(enum precision precision, int image_size, int steps, double tolerance)
{
    struct model *model = small_resnet(image_size);
    struct backend_request request = request_of(6, PRECISION_F32);
    struct rig cpu = rig_open(model, &request, false);
    request.precision = precision;
    request.loss_scale = precision == PRECISION_F16 ? 1024 : 1;
    struct rig cuda = rig_open(model, &request, true);
    rig_fill(&cpu, 7);
    rig_fill(&cuda, 7);
    double first = 0, last = 0;
    for (int k = 0; k < steps; k++) {
        const struct step_result theirs = rig_step(&cpu), ours = rig_step(&cuda);
        const double off = fabs(ours.loss - theirs.loss) / theirs.loss;
        cr_expect_leq(off, tolerance, "step %d: loss %.9g, cpu %.9g: %g off", k, ours.loss, theirs.loss, off);
        rig_update(&cpu, &usual, usual_rate);
        rig_update(&cuda, &usual, usual_rate);
        last = ours.loss;
        first = k == 0 ? last : first;
    }
    cr_expect_lt(last, 0.8 * first, "the loss must fall: %g, then %g", first, last);
    rig_close(&cuda);
    rig_close(&cpu);
    model_destroy(model);
}

Test(cuda, twenty_f32_steps_match_the_cpu)
{
    train_both(PRECISION_F32, 16, 20, tolerated(1e-5)); /* measured: 8e-7 */
}

Test(cuda, f16_and_bf16_train_like_the_cpu)
{
    if (has_bf16())
        train_both(PRECISION_BF16, 32, 8, 4e-2); /* measured: 1.7e-2 */
    train_both(PRECISION_F16, 32, 8, 1.5e-2);    /* measured: 5e-3 */
}

/* f16 has 3 more mantissa bits than bf16, so its gradients must be closer to f32. */
Test(cuda, f16_gradients_are_more_accurate_than_bf16)
{
    static const enum precision precisions[] = {PRECISION_BF16, PRECISION_F16};
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(8, PRECISION_F32);
    struct rig cpu = rig_open(model, &request, false);
    rig_fill(&cpu, 3);
    rig_step(&cpu);
    float *theirs = rig_canonical(&cpu, cpu.gradients);
    const struct tensor *last = &model->tensor[model->tensors - 2]; /* the linear layer's weights */
    double off[2] = {3e-2 - 1e-9, 0};                               /* Without bf16, f16 is compared with its limit. */
    for (size_t k = has_bf16() ? 0 : 1; k < 2; k++) {
        struct backend_request with = request_of(8, precisions[k]);
        with.loss_scale = precisions[k] == PRECISION_F16 ? 256 : 1;
        struct rig cuda = rig_open(model, &with, true);
        rig_fill(&cuda, 3);
        rig_step(&cuda);
        float *ours = rig_canonical(&cuda, cuda.gradients);
        off[k] = distance(ours + last->offset, theirs + last->offset, last->count);
        cr_expect_lt(distance(ours, theirs, model->parameters), 0.5);
        free(ours);
        rig_close(&cuda);
    }
    cr_expect(off[0] < 3e-2 && off[1] < off[0] / 4, "bf16 %g, f16 %g off", off[0], off[1]);
    free(theirs);
    rig_close(&cpu);
    model_destroy(model);
}

/* Three filters of 2.4 million elements are converted in two groups. A gradient that is left out stays 0. */
Test(cuda, large_filter_gradients_are_all_converted)
{
    struct model *model = nullptr;
    struct build build;
    build_begin(&build, "wide", 10, 2, 3);
    int x = BUILD_IMAGES;
    for (const char *name = "abcd"; *name != '\0'; name++)
        x = build_conv(&build, x, name, 512, 3, 1);
    x = build_batch_norm(&build, x, "norm", false);
    build_linear(&build, build_average_pool(&build, x, "average"), "fc", 10);
    OK(build_end(&build, &model));
    struct backend_request request = request_of(2, PRECISION_F32);
    struct rig cpu = rig_open(model, &request, false);
    request.precision = PRECISION_F16;
    request.loss_scale = 16;
    struct rig cuda = rig_open(model, &request, true);
    rig_fill(&cpu, 3);
    rig_fill(&cuda, 3);
    (void)rig_step(&cpu);
    (void)rig_step(&cuda);
    expect_near(&cuda, &cpu, 1e-2);
    rig_close(&cuda);
    rig_close(&cpu);
    model_destroy(model);
}

/* ---- against itself ---- */

/* Train five steps on different images. Return a hash of the losses, parameters and statistics. */
static uint64_t train(struct rig *rig)
{
    const struct model *model = rig->model;
    const size_t pixels = (size_t)rig->batch * 3 * (size_t)model->image_size * (size_t)model->image_size;
    uint64_t hash = 0;
    rig_fill(rig, 11);
    for (int k = 0; k < 5; k++) {
        for (size_t i = 0; i < pixels; i++)
            rig->images[i] *= -0.9F;
        const struct step_result result = rig_step(rig);
        hash = hash * 31 + fingerprint((const float *)&result.loss, 2);
        rig_update(rig, &usual, usual_rate);
    }
    float *parameters = rig_canonical(rig, rig->parameters), *state = rig_state(rig);
    hash = hash * 31 + fingerprint(parameters, model->parameters);
    hash = hash * 31 + fingerprint(state, model->state);
    free(parameters);
    free(state);
    return hash;
}

/* Run train() on a fresh backend, with the given fake device settings. A GPU accepts only "". */
static uint64_t trained(const char *words, const struct backend_request *request, struct text *description)
{
    struct model *model = small_resnet(16);
    if (!on_gpu() || words[0] != '\0')
        fake_control()->configure(words);
    struct rig rig = rig_open(model, request, true);
    const uint64_t hash = train(&rig);
    if (description != nullptr)
        rig.ops->describe(rig.backend, description);
    rig_close(&rig);
    model_destroy(model);
    return hash;
}

Test(cuda, bits_do_not_depend_on_stream_order_or_graphs)
{
    struct backend_request request = request_of(3, PRECISION_F32);
    struct text text = {};
    const uint64_t bits = trained("seed=1", &request, &text);
    cr_expect_eq(fake_control()->graphs(), 2 * 3, "forward and backward run as graphs from the third step on");
    cr_expect_not_null(strstr(text_string(&text), "fake device"));
    cr_expect_not_null(strstr(text_string(&text), "f32, deterministic, graphs"));
    for (int seed = 2; seed < 5; seed++) {
        char words[32];
        snprintf(words, sizeof words, "seed=%d", seed);
        cr_expect_eq(trained(words, &request, nullptr), bits, "%s", words);
    }
    text_clear(&text);
    cr_expect_eq(trained("refuse-capture", &request, &text), bits, "without graphs");
    cr_expect_eq(fake_control()->graphs(), 0);
    cr_expect_not_null(strstr(text_string(&text), "no graphs (device cuda: starting a capture: "), "%s",
                       text_string(&text));
    text_release(&text);
}

/* On a GPU too, this compares graphs with direct launches. */
Test(cuda, waits_after_each_node_change_nothing)
{
    const struct backend_request request = request_of(3, has_bf16() ? PRECISION_BF16 : PRECISION_F16);
    struct text text = {};
    const uint64_t bits = trained("", &request, &text);
    cr_expect_not_null(strstr(text_string(&text), ", graphs"), "%s", text_string(&text));
    text_clear(&text);
    cr_assert_eq(setenv("CHORALE_CUDA_SYNC", "1", 1), 0);
    cr_expect_eq(trained("", &request, &text), bits);
    cr_expect_not_null(strstr(text_string(&text), "no graphs (CHORALE_CUDA_SYNC)"), "%s", text_string(&text));
    text_release(&text);
}

/* All fake engines add in the same order, unlike those on a real GPU. */
Test(cuda, timed_convolutions_compute_the_same)
{
    struct backend_request request = request_of(3, PRECISION_F16);
    (void)fake_control(); /* skips on a GPU */
    const uint64_t bits = trained("", &request, nullptr);
    request.deterministic = false;
    request.workspace = 1 << 20;
    cr_expect_eq(trained("", &request, nullptr), bits);
    const uint64_t timed = fake_control()->executions();
    request.patience = 1e-9;
    cr_expect_eq(trained("", &request, nullptr), bits);
    cr_expect_lt(fake_control()->executions(), timed, "timing must stop at the deadline");
}

static void collect_warning(void *context, const char *line)
{
    text_add(context, line);
    text_add(context, "\n");
}

/* The failure occurs while the backend opens, before any graph or gradient exists. */
Test(cuda, an_engine_that_fails_is_replaced_by_the_next)
{
    struct text notes = {};
    struct backend_request request = request_of(3, PRECISION_F16);
    const uint64_t bits = trained("", &request, nullptr);
    request.note = collect_warning;
    request.note_context = &notes;
    cr_expect_eq(trained("fail=1", &request, nullptr), bits);
    cr_expect_not_null(strstr(text_string(&notes), "stem.conv, forward: engine "), "%s", text_string(&notes));
    cr_expect_not_null(strstr(text_string(&notes), "trying the next one"));
    text_release(&notes);
}

Test(cuda, warns_once_when_capture_is_refused)
{
    struct text notes = {};
    struct backend_request request = request_of(1, PRECISION_F32);
    request.note = collect_warning;
    request.note_context = &notes;
    (void)trained("refuse-capture", &request, nullptr);
    const char *first = strstr(text_string(&notes), "no CUDA graphs");
    cr_expect(first != nullptr && strstr(first + 1, "no CUDA graphs") == nullptr, "%s", text_string(&notes));
    text_release(&notes);
}

/* The third step is captured with the first scale. Later steps must use the second. */
Test(cuda, a_new_loss_scale_reaches_the_graphs)
{
    struct model *model = small_resnet(16);
    struct backend_request request = request_of(2, PRECISION_F16);
    request.loss_scale = 0x1p24F;
    struct rig rig = rig_open(model, &request, true);
    bool finite = true;
    rig_fill(&rig, 3);
    for (int k = 0; k < 3; k++)
        (void)rig_step(&rig);
    OK(rig.ops->is_finite(rig.backend, rig.gradients, &finite));
    cr_expect_not(finite);
    OK(rig.ops->zero(rig.backend, rig.gradients));
    OK(rig.ops->is_finite(rig.backend, rig.gradients, &finite));
    cr_expect(finite);
    rig.ops->set_loss_scale(rig.backend, 8);
    cr_expect(rig_step(&rig).updates_finite, "a check is no update");
    request.loss_scale = 8;
    struct rig fresh = rig_open(model, &request, true);
    rig_fill(&fresh, 3);
    (void)rig_step(&fresh);
    float *ours = rig_canonical(&rig, rig.gradients), *theirs = rig_canonical(&fresh, fresh.gradients);
    cr_expect_arr_eq(ours, theirs, model->parameters * sizeof *ours);
    free(ours);
    free(theirs);
    rig_close(&fresh);
    rig_close(&rig);
    model_destroy(model);
}

/* Dropping any wait for an input copy must change the result for some stream order. */
Test(cuda, result_changes_when_a_wait_is_dropped)
{
    enum { SEEDS = 40, WAITS = 5 };
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    const size_t velocity = model->parameters * sizeof(float);
    void *zeros = calloc(1, velocity);
    const uint64_t bits = train(&rig);
    fake_control()->configure("");
    (void)train(&rig);
    cr_assert_eq(fake_control()->waits(), WAITS, "one wait per step outside the graphs");
    for (int drop = 1; drop <= WAITS; drop++) {
        bool noticed = false;
        for (int seed = 1; seed < SEEDS && !noticed; seed++) {
            char words[64];
            snprintf(words, sizeof words, "seed=%d drop=%d", seed, drop);
            OK(rig.device->ops->copy(rig.device->ops->compute(rig.device), rig.velocity, zeros, velocity));
            fake_control()->configure(words);
            noticed = train(&rig) != bits;
        }
        cr_expect(noticed, "dropping wait %d of %d had no effect", drop, WAITS);
    }
    free(zeros);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- the work of a step ---- */

/* The second step is not yet a graph, so the fake device sees each launch. A convolution counts as one kernel. */
Test(cuda, a_step_of_resnet50_has_at_most_380_kernels)
{
    constexpr int BATCH = 2;
    struct model *model = nullptr;
    fake_control()->configure("idle");
    OK(model_create("resnet50", 1000, 224, &model));
    struct backend_request request = request_of(BATCH, PRECISION_BF16);
    request.only_updates = true;
    struct rig rig = rig_open(model, &request, true);
    const struct update update = {
        .count = model->parameters, .gradient = rig.gradients, .parameters = rig.parameters, .momentum = rig.velocity};
    uint64_t kernels = 0;
    for (int k = 0; k < 2; k++) {
        const uint64_t before = fake_control()->kernels();
        (void)rig_step(&rig);
        OK(rig.ops->update(rig.backend, &usual, &update));
        kernels = fake_control()->kernels() - before;
    }
    cr_expect_gt(kernels, 3 * 53, "the convolutions must be counted");
    cr_expect_leq(kernels, 380, "%lu kernels", (unsigned long)kernels);
    /* Per image, the norms and pools move 152 MB if the max pool and the shortcuts' norms are not fused. */
    struct moved moved;
    rig.ops->moved(rig.backend, &moved);
    cr_expect_lt((moved.bytes[MOVED_NORM] + moved.bytes[MOVED_POOL]) / BATCH, 134000000);
    rig_close(&rig);
    model_destroy(model);
}

enum interlude { NOTHING, A_SUM, A_PREDICTION, NEW_PARAMETERS, ANOTHER_EVALUATION, INTERLUDES };

static void between_update_and_step(struct rig *rig, enum interlude interlude)
{
    const size_t count = rig->model->parameters;
    const struct combination half = {
        .count = count, .to = rig->parameters, .terms = 1, .factor = {0.5F}, .from = {rig->parameters}};
    const struct update prediction = {.count = count,
                                      .gradient = rig->gradients,
                                      .parameters = rig->velocity,
                                      .momentum = rig->squares,
                                      .predicted = rig->parameters};
    const struct batch batch = rig_batch(rig, rig->batch);
    struct evaluation sum;
    if (interlude == A_SUM)
        OK(rig->ops->combine(rig->backend, &half, false));
    else if (interlude == A_PREDICTION)
        OK(rig->ops->update(rig->backend, &usual, &prediction));
    else if (interlude == NEW_PARAMETERS)
        rig_fill(rig, 9);
    else if (interlude == ANOTHER_EVALUATION)
        OK(rig->ops->evaluate(rig->backend, rig->velocity, rig->state, &batch, &sum));
}

/* The step after an update saves one kernel, unless the update's 16-bit weights have become stale. */
Test(cuda, weights_from_the_update_change_no_loss)
{
    struct model *model = small_resnet(16);
    for (enum interlude interlude = 0; interlude < INTERLUDES; interlude++) {
        double loss[2];
        uint64_t kernels[2] = {0, 0};
        for (int only_updates = 0; only_updates < 2; only_updates++) {
            struct backend_request request = request_of(2, PRECISION_F16);
            request.only_updates = only_updates;
            struct rig rig = rig_open(model, &request, true);
            rig_fill(&rig, 3);
            (void)rig_step(&rig);
            rig_update(&rig, &usual, usual_rate);
            between_update_and_step(&rig, interlude);
            const uint64_t before = on_gpu() ? 0 : fake_control()->kernels();
            loss[only_updates] = rig_step(&rig).loss;
            kernels[only_updates] = on_gpu() ? 0 : fake_control()->kernels() - before;
            rig_close(&rig);
        }
        cr_expect_eq(loss[1], loss[0], "interlude %d", (int)interlude);
        cr_expect(on_gpu() || kernels[0] - kernels[1] == (interlude == NOTHING), "interlude %d", (int)interlude);
    }
    model_destroy(model);
}

/* ---- steps in flight ---- */

Test(cuda, allows_at_most_two_steps_in_flight)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    struct step_result one, other, result;
    rig_fill(&rig, 2);
    const struct batch batch = rig_batch(&rig, 2);
    cr_expect_eq(rig.ops->collect(rig.backend, &result), STATUS_INTERNAL);
    OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr));
    rig_update(&rig, &usual, usual_rate);
    OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr));
    cr_expect_eq(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr),
                 STATUS_INTERNAL);
    struct evaluation sum;
    cr_expect_eq(rig.ops->evaluate(rig.backend, rig.parameters, rig.state, &batch, &sum), STATUS_INTERNAL);
    OK(rig.ops->collect(rig.backend, &one));
    OK(rig.ops->collect(rig.backend, &other));
    cr_expect_eq(rig.ops->collect(rig.backend, &result), STATUS_INTERNAL);

    rig_fill(&rig, 2); /* Repeat the first step without pipelining. */
    result = rig_step(&rig);
    cr_expect_eq(result.loss, one.loss, "to the bit");
    cr_expect_neq(one.loss, other.loss, "the second step saw the update");
    rig_close(&rig);
    model_destroy(model);
}

/* Double-buffered training alternates two gradient arenas. Each needs its own graphs. */
Test(cuda, keeps_separate_graphs_per_gradient_arena)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    float *zeros = calloc(model->parameters, sizeof *zeros), *gradients[2] = {nullptr, nullptr};
    cr_assert_not_null(zeros);
    rig_fill(&rig, 2);
    for (int k = 0; k < 10; k++) {
        if (k == 8) { /* All graphs are captured by now. */
            OK(rig.ops->to_native(rig.backend, zeros, rig.gradients));
            OK(rig.ops->to_native(rig.backend, zeros, rig.velocity));
        }
        rig_step(&rig);
        if (k >= 8)
            gradients[k - 8] = rig_canonical(&rig, rig.gradients);
        float *other = rig.velocity; /* This test has no updates, so velocity serves as the second arena. */
        rig.velocity = rig.gradients;
        rig.gradients = other;
    }
    cr_expect_neq(fingerprint(gradients[0], model->parameters), fingerprint(zeros, model->parameters));
    cr_expect_arr_eq(gradients[0], gradients[1], model->parameters * sizeof *zeros);
    for (int k = 0; k < 2; k++)
        free(gradients[k]);
    free(zeros);
    rig_close(&rig);
    model_destroy(model);
}

enum { UPLOADED_STEPS = 5, IMAGE_ELEMENTS = 3 * 16 * 16 };

/* Train on different images with two steps in flight, and evaluate after the third step. `ahead` uploads each batch
 * before the two steps that precede it are collected, and leaves one upload to close(). */
static void losses_of_steps(bool ahead, double loss[UPLOADED_STEPS])
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    struct batch batch[UPLOADED_STEPS + 1];
    struct step_result result;
    struct evaluation sum;
    void *memory = nullptr;
    rig_fill(&rig, 2);
    OK(rig.device->ops->host_alloc(rig.device, sizeof(float[UPLOADED_STEPS + 1][2 * IMAGE_ELEMENTS]), &memory));
    float(*images)[2 * IMAGE_ELEMENTS] = memory;
    for (int k = 0; k <= UPLOADED_STEPS; k++) {
        for (int i = 0; i < 2 * IMAGE_ELEMENTS; i++)
            images[k][i] = rig.images[(i + 7 * k) % (2 * IMAGE_ELEMENTS)];
        batch[k] = rig_batch(&rig, 2);
        batch[k].canonical = images[k];
    }
    for (int k = 0, collected = 0; k < UPLOADED_STEPS; k++) {
        OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch[k], rig.gradients, nullptr));
        if (ahead)
            OK(rig.ops->upload(rig.backend, &batch[k + 1]));
        const bool pauses = k == 2 || k + 1 == UPLOADED_STEPS;
        for (; collected < k + pauses; collected++) {
            OK(rig.ops->collect(rig.backend, &result));
            loss[collected] = result.loss;
        }
        if (k == 2)
            OK(rig.ops->evaluate(rig.backend, rig.parameters, rig.state, &batch[0], &sum));
    }
    if (ahead)
        cr_expect_eq(rig.ops->step(rig.backend, rig.parameters, rig.state, batch, rig.gradients, nullptr),
                     STATUS_INTERNAL);
    rig.ops->close(rig.backend);
    rig.backend = nullptr;
    rig.device->ops->host_free(rig.device, memory);
    rig_close(&rig);
    model_destroy(model);
}

Test(cuda, uploading_the_next_batch_changes_no_loss)
{
    double usual_loss[UPLOADED_STEPS], loss[UPLOADED_STEPS];
    losses_of_steps(false, usual_loss);
    losses_of_steps(true, loss);
    cr_expect_arr_eq(loss, usual_loss, sizeof loss);
    cr_expect_neq(loss[0], loss[3]);
}

Test(cuda, a_batch_may_be_written_over_once_it_is_collected)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    const size_t bytes = 2 * 3 * 16 * 16 * sizeof(float);
    double loss[2][3];
    for (int lagging = 0; lagging < 2; lagging++) {
        struct rig rig = rig_open(model, &request, true);
        void *memory[2] = {nullptr, nullptr};
        rig_fill(&rig, 2);
        for (int k = 0; k < 2; k++)
            OK(rig.device->ops->host_alloc(rig.device, bytes, &memory[k]));
        for (int k = 0; k < 3 + lagging; k++) {
            float *images = memory[k % 2];
            struct batch batch = rig_batch(&rig, 2);
            batch.canonical = images;
            for (size_t i = 0; i < bytes / sizeof(float); i++)
                images[i] = rig.images[i] * (float)(k + 1);
            struct step_result result;
            if (k < 3)
                OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr));
            if (k >= lagging) {
                OK(rig.ops->collect(rig.backend, &result));
                loss[lagging][k - lagging] = result.loss;
            }
        }
        for (int k = 0; k < 2; k++)
            rig.device->ops->host_free(rig.device, memory[k]);
        rig_close(&rig);
    }
    cr_expect_arr_eq(loss[0], loss[1], sizeof loss[0]);
    model_destroy(model);
}

/* ---- the gradient watch ---- */

constexpr int CUTS_MOST = 64;

struct watcher {
    struct rig *rig;
    float *pinned;      /* snapshot of each part, copied when it was reported ready */
    size_t end, calls;  /* `end` is the end offset of the next part */
    uint64_t plans[64]; /* number of cuDNN executions at each call */
};

/* Return a host copy of an arena in native order. */
static float *native_bits(struct rig *rig, const float *arena)
{
    const struct device_ops *ops = rig->device->ops;
    const size_t bytes = rig->model->parameters * sizeof(float);
    struct device_event *done = nullptr;
    void *pinned = nullptr, *values = malloc(bytes);
    cr_assert_not_null(values);
    OK(ops->host_alloc(rig->device, bytes, &pinned));
    OK(ops->event_create(rig->device, &done));
    OK(ops->copy(ops->compute(rig->device), pinned, arena, bytes));
    OK(ops->record(ops->compute(rig->device), done));
    OK(ops->wait(done));
    memcpy(values, pinned, bytes);
    ops->event_destroy(done);
    ops->host_free(rig->device, pinned);
    return values;
}

/* Enqueue the copy now, so that it misses any gradient work enqueued later. */
static enum status on_ready(void *context, size_t offset)
{
    struct watcher *watcher = context;
    struct device *device = watcher->rig->device;
    cr_assert_lt(offset, watcher->end);
    OK(device->ops->copy(device->ops->compute(device), watcher->pinned + offset, watcher->rig->gradients + offset,
                         (watcher->end - offset) * sizeof(float)));
    watcher->end = offset;
    watcher->plans[watcher->calls++] = fake_control()->executions();
    return STATUS_OK;
}

Test(cuda, gradients_are_complete_when_reported_ready)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    const size_t bytes = model->parameters * sizeof(float);
    size_t cut[CUTS_MOST], cuts = 0;
    for (int t = model->tensors - 1; t > 0 && cuts < CUTS_MOST; t--)
        cut[cuts++] = model->tensor[t].offset;
    fake_control()->configure("seed=5");
    struct rig rig = rig_open(model, &request, true);
    void *memory = nullptr;
    OK(rig.device->ops->host_alloc(rig.device, bytes, &memory));
    rig_fill(&rig, 2);
    rig_step(&rig);
    float *whole = native_bits(&rig, rig.gradients);
    struct watcher watcher = {.rig = &rig, .pinned = memory};
    const struct gradient_watch watch = {.context = &watcher, .ready = on_ready, .cut = cut, .cuts = cuts};
    const struct batch batch = rig_batch(&rig, 2);
    for (int k = 0; k < 5; k++) { /* The last steps run as graphs. */
        struct step_result result;
        memset(watcher.pinned, 0, bytes);
        watcher.end = model->parameters;
        watcher.calls = 0;
        const uint64_t graphs = fake_control()->graphs();
        OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, &watch));
        OK(rig.ops->collect(rig.backend, &result));
        cr_expect_eq(watcher.end, 0);
        cr_expect(watcher.calls > 3 && watcher.calls <= 13, "in %zu parts", watcher.calls);
        cr_expect_arr_eq(watcher.pinned, whole, bytes);
        if (k == 0)
            cr_expect_lt(watcher.plans[0], watcher.plans[watcher.calls - 1],
                         "most of backward must follow the first part");
        if (k == 4)
            cr_expect_eq(fake_control()->graphs() - graphs, 1 + watcher.calls, "forward, and each part");
    }
    free(whole);
    rig.device->ops->host_free(rig.device, memory);
    rig_close(&rig);
    model_destroy(model);
}

/* The parameters are NaN until the backend asks for them. */
struct delivery {
    struct rig *rig;
    const float *pinned;
    size_t end, parts;
};

static enum status on_need(void *context, size_t end)
{
    struct delivery *delivery = context;
    struct device *device = delivery->rig->device;
    const size_t begin = delivery->end;
    delivery->end = end;
    delivery->parts++;
    return device->ops->copy(device->ops->compute(device), delivery->rig->parameters + begin, delivery->pinned + begin,
                             (end - begin) * sizeof(float));
}

static enum status ignore_ready(void *, size_t)
{
    return STATUS_OK;
}

Test(cuda, parameters_are_asked_for_before_they_are_read)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_BF16);
    const size_t bytes = model->parameters * sizeof(float);
    size_t cut[CUTS_MOST], cuts = 0;
    for (int t = model->tensors - 1; t > 0 && cuts < CUTS_MOST; t--)
        cut[cuts++] = model->tensor[t].offset;
    fake_control()->configure("seed=6");
    struct rig rig = rig_open(model, &request, true);
    const struct device_ops *ops = rig.device->ops;
    void *values = nullptr, *nans = nullptr;
    OK(ops->host_alloc(rig.device, bytes, &values));
    OK(ops->host_alloc(rig.device, bytes, &nans));
    memset(nans, 0xff, bytes);
    rig_fill(&rig, 2);
    OK(ops->copy(ops->compute(rig.device), values, rig.parameters, bytes));
    rig_step(&rig);
    float *expected = native_bits(&rig, rig.gradients);
    const struct batch batch = rig_batch(&rig, 2);
    for (int k = 0; k < 4; k++) { /* The last steps run as graphs. */
        struct step_result result;
        struct delivery delivery = {.rig = &rig, .pinned = values};
        const struct gradient_watch watch = {
            .context = &delivery, .ready = ignore_ready, .cut = cut, .cuts = cuts, .need = on_need};
        OK(ops->copy(ops->compute(rig.device), rig.parameters, nans, bytes));
        OK(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, &watch));
        OK(rig.ops->collect(rig.backend, &result));
        float *gradients = native_bits(&rig, rig.gradients);
        cr_expect_gt(delivery.parts, 3);
        cr_expect_arr_eq(gradients, expected, bytes);
        free(gradients);
    }
    free(expected);
    ops->host_free(rig.device, values);
    ops->host_free(rig.device, nans);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- evaluation ---- */

Test(cuda, evaluation_matches_the_cpu_for_any_count)
{
    struct model *model = small_resnet(16);
    struct backend_request request = request_of(5, PRECISION_F32);
    request.label_smoothing = 0.2; /* must affect training only */
    struct rig cpu = rig_open(model, &request, false), cuda = rig_open(model, &request, true);
    rig_fill(&cpu, 9);
    rig_fill(&cuda, 9);
    const double of_cpu = rig_step(&cpu).loss, of_cuda = rig_step(&cuda).loss; /* updates the running statistics */
    cr_expect_float_eq(of_cuda, of_cpu, tolerated(1e-6) * of_cpu, "with smoothed labels: %.9g, cpu %.9g", of_cuda,
                       of_cpu);
    expect_near(&cuda, &cpu, tolerated(2e-5));
    float *before = rig_state(&cuda);
    for (int count = 1; count <= 5; count++) {
        struct evaluation ours, theirs;
        struct batch batch = rig_batch(&cpu, count);
        OK(cpu.ops->evaluate(cpu.backend, cpu.parameters, cpu.state, &batch, &theirs));
        batch = rig_batch(&cuda, count);
        OK(cuda.ops->evaluate(cuda.backend, cuda.parameters, cuda.state, &batch, &ours));
        cr_expect_float_eq(ours.loss_sum, theirs.loss_sum, tolerated(1e-5) * theirs.loss_sum,
                           "%d images: %.9g, cpu %.9g", count, ours.loss_sum, theirs.loss_sum);
        cr_expect_eq(ours.top1, theirs.top1);
        cr_expect_eq(ours.top5, theirs.top5);
    }
    float *after = rig_state(&cuda);
    cr_expect_arr_eq(before, after, model->state * sizeof *before);
    free(before);
    free(after);
    rig_close(&cuda);
    rig_close(&cpu);
    model_destroy(model);
}

/* ---- stored images ---- */

/* Reference bilinear sampling at pixel centres. Pixels outside the box are not read. */
static float sample(const uint8_t *image, const struct image_box *box, int width, int x, int y, int size)
{
    const double u = ((box->flip ? size - 1 - x : x) + 0.5) * (double)box->width / size - 0.5;
    const double v = (y + 0.5) * (double)box->height / size - 0.5;
    const double column = fmin(fmax(u, 0), (double)box->width - 1), row = fmin(fmax(v, 0), (double)box->height - 1);
    const int left = (int)column, top = (int)row;
    const int right = left + 1 < (int)box->width ? left + 1 : left;
    const int bottom = top + 1 < (int)box->height ? top + 1 : top;
    const double a = column - left, b = row - top;
#define AT(r, c) ((double)image[((int)box->top + (r)) * width + (int)box->left + (c)])
    const double value = (1 - b) * ((1 - a) * AT(top, left) + a * AT(top, right)) +
                         b * ((1 - a) * AT(bottom, left) + a * AT(bottom, right));
#undef AT
    return (float)((value / 255 - 0.3) / 0.4);
}

Test(cuda, stored_images_are_resized_on_the_device)
{
    enum { BATCH = 3, HEIGHT = 12, WIDTH = 14, SIZE = 16 };
    static const struct image_box boxes[BATCH] = {
        {0, 0, WIDTH, HEIGHT, false}, {0, 0, WIDTH, HEIGHT, true}, {3, 2, 8, 9, false}};
    struct model *model = small_resnet(SIZE);
    const struct backend_request request = request_of(BATCH, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    void *bytes = nullptr;
    rig_fill(&rig, 6);
    OK(rig.device->ops->host_alloc(rig.device, BATCH * HEIGHT * WIDTH, &bytes));
    uint8_t *pixels = bytes;
    for (int i = 0; i < BATCH * HEIGHT * WIDTH; i++)
        pixels[i] = (uint8_t)(i * 89 % 256);
    for (int n = 0; n < BATCH; n++) {
        for (int i = 0; i < 3 * SIZE * SIZE; i++)
            rig.images[n * 3 * SIZE * SIZE + i] =
                sample(pixels + n * HEIGHT * WIDTH, &boxes[n], WIDTH, i % SIZE, i / SIZE % SIZE, SIZE);
    }
    const struct stored_images stored = {.bytes = pixels,
                                         .height = HEIGHT,
                                         .width = WIDTH,
                                         .channels = 1,
                                         .box = boxes,
                                         .mean = {0.3F, 0.3F, 0.3F},
                                         .deviation = {0.4F, 0.4F, 0.4F}};
    struct batch batch = rig_batch(&rig, BATCH);
    struct evaluation ours, theirs;
    OK(rig.ops->evaluate(rig.backend, rig.parameters, rig.state, &batch, &theirs));
    batch.canonical = nullptr;
    batch.stored = &stored;
    OK(rig.ops->evaluate(rig.backend, rig.parameters, rig.state, &batch, &ours));
    cr_expect_float_eq(ours.loss_sum, theirs.loss_sum, tolerated(1e-5) * theirs.loss_sum, "%.9g, resized here %.9g",
                       ours.loss_sum, theirs.loss_sum);
    batch.stored = nullptr;
    cr_expect_eq(rig.ops->evaluate(rig.backend, rig.parameters, rig.state, &batch, &ours), STATUS_INTERNAL);
    rig.device->ops->host_free(rig.device, bytes);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- parameters ---- */

Test(cuda, reordering_parameters_keeps_every_bit)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(1, PRECISION_F16);
    struct rig rig = rig_open(model, &request, true);
    uint32_t *canonical = malloc(model->parameters * sizeof *canonical);
    cr_assert_not_null(canonical);
    for (size_t i = 0; i < model->parameters; i++)
        canonical[i] = (uint32_t)rng_u64(1, i); /* random bits, including NaN payloads */
    OK(rig.ops->to_native(rig.backend, (const float *)canonical, rig.parameters));
    float *back = rig_canonical(&rig, rig.parameters);
    cr_expect_arr_eq(back, canonical, model->parameters * sizeof *canonical);
    free(back);
    free(canonical);
    rig_close(&rig);
    model_destroy(model);
}

static float *random_floats(size_t count, uint64_t key)
{
    float *values = malloc(count * sizeof *values);
    cr_assert_not_null(values);
    for (size_t i = 0; i < count; i++)
        values[i] = (float)rng_normal(key, i);
    return values;
}

static void expect_bits_of_the_optimizer(const struct optimizer_settings *settings)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(1, PRECISION_F16);
    struct rig rig = rig_open(model, &request, true);
    struct optimizer *optimizer = nullptr;
    float *momentum = calloc(model->parameters, sizeof(float)), *squares = calloc(model->parameters, sizeof(float));
    OK(optimizer_create(model, settings, nullptr, &optimizer));
    float *parameters = random_floats(model->parameters, 1);
    OK(rig.ops->to_native(rig.backend, parameters, rig.parameters));
    bool finite = true;
    for (uint64_t k = 0; k < 3; k++) {
        float *gradient = random_floats(model->parameters, 2 + k);
        OK(rig.ops->to_native(rig.backend, gradient, rig.gradients));
        rig_update(&rig, settings, usual_rate);
        const struct update update = {usual_rate, k + 1,   0,      model->parameters, gradient, parameters,
                                      momentum,   squares, nullptr};
        OK(optimizer_update(optimizer, &update, &finite));
        free(gradient);
    }
    float *ours = rig_canonical(&rig, rig.parameters);
    cr_expect_arr_eq(ours, parameters, model->parameters * sizeof *ours);
    OK(rig.ops->updates_finite(rig.backend, &finite));
    cr_expect(finite);

    parameters[model->parameters - 1] = INFINITY;
    OK(rig.ops->to_native(rig.backend, parameters, rig.gradients));
    rig_update(&rig, settings, usual_rate);
    OK(rig.ops->updates_finite(rig.backend, &finite));
    cr_expect_not(finite);
    rig_fill(&rig, 1);
    cr_expect_not(rig_step(&rig).updates_finite, "the flag must stay set");
    optimizer_destroy(optimizer);
    free(momentum);
    free(squares);
    free(parameters);
    free(ours);
    rig_close(&rig);
    model_destroy(model);
}

Test(cuda, the_update_has_the_bits_of_the_optimizer)
{
    expect_bits_of_the_optimizer(
        &(struct optimizer_settings){.momentum = usual.momentum, .weight_decay = usual.weight_decay});
    expect_bits_of_the_optimizer(&(struct optimizer_settings){
        .rule = UPDATE_NESTEROV, .momentum = 0.9, .weight_decay = 0.01, .norm_decay = 0.02, .bias_decay = 0.03});
    expect_bits_of_the_optimizer(&(struct optimizer_settings){
        .rule = UPDATE_ADAMW, .momentum = 0.9, .beta2 = 0.99, .weight_decay = 0.1, .bias_decay = 0.3});
}

Test(cuda, only_a_checked_sum_reports_an_overflow)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(1, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    const struct combination sum = {
        .count = model->parameters, .to = rig.parameters, .terms = 1, .factor = {1e38F}, .from = {rig.parameters}};
    rig_fill(&rig, 1);
    for (int k = 0; k < 3; k++) {
        bool finite = false;
        OK(rig.ops->combine(rig.backend, &sum, k == 2));
        OK(rig.ops->updates_finite(rig.backend, &finite));
        cr_expect_eq(finite, k < 2);
    }
    rig_close(&rig);
    model_destroy(model);
}

/* The reference computes each tensor's first element in double precision. */
Test(cuda, lars_adapts_the_rate_of_each_tensor)
{
    const struct optimizer_settings lars = {.rule = UPDATE_LARS, .weight_decay = 1e-2};
    const double rate = 50;
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(1, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    float *parameters = random_floats(model->parameters, 1), *gradient = random_floats(model->parameters, 2);
    OK(rig.ops->to_native(rig.backend, parameters, rig.parameters));
    OK(rig.ops->to_native(rig.backend, gradient, rig.gradients));
    rig_update(&rig, &lars, rate);
    float *ours = rig_canonical(&rig, rig.parameters);
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *tensor = &model->tensor[t];
        const float *w = parameters + tensor->offset, *g = gradient + tensor->offset;
        double of_w = 0, of_g = 0;
        for (size_t i = 0; i < tensor->count; i++) {
            of_w += (double)w[i] * (double)w[i];
            of_g += (double)g[i] * (double)g[i];
        }
        const double decay = tensor->decays ? lars.weight_decay : 0;
        const double local = tensor->decays ? 0.001 * sqrt(of_w) / (sqrt(of_g) + decay * sqrt(of_w)) : 1;
        const double expected = (double)w[0] - rate * local * ((double)g[0] + decay * (double)w[0]);
        cr_expect_float_eq((double)ours[tensor->offset], expected, 1e-5, "%s: %g, not %g", tensor->name,
                           (double)ours[tensor->offset], expected);
    }
    free(ours);
    free(parameters);
    free(gradient);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- layer times ---- */

Test(cuda, profiling_does_not_affect_training)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    struct text text = {};
    rig_fill(&rig, 2);
    cr_expect_eq(rig.ops->profile(rig.backend, &text), STATUS_REFUSED);
    rig_step(&rig);
    float *state = rig_state(&rig), *gradients = rig_canonical(&rig, rig.gradients);
    OK(rig.ops->profile(rig.backend, &text));
    struct profile profile;
    OK(profile_parse(text_string(&text), "profile", &profile));
    cr_expect_eq(profile.layers, (size_t)model->layers);
    cr_expect_eq(profile.batch, 2);
    cr_expect_not_null(strstr(text_string(&text), "\nkind gpu\n"));
    double forward = 0, backward = 0;
    for (size_t k = 0; k < profile.layers; k++) {
        forward += profile.layer[k].forward_s;
        backward += profile.layer[k].backward_s;
    }
    cr_expect(forward > 0 && backward > 0, "%g and %g s", forward, backward);
    float *state_after = rig_state(&rig), *gradients_after = rig_canonical(&rig, rig.gradients);
    cr_expect_arr_eq(state, state_after, model->state * sizeof *state);
    cr_expect_arr_eq(gradients, gradients_after, model->parameters * sizeof *gradients);
    profile_release(&profile);
    text_release(&text);
    free(state);
    free(state_after);
    free(gradients);
    free(gradients_after);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- failures ---- */

static void expect_refusal(const char *words, int number, enum status status, const char *why)
{
    struct device *device = nullptr;
    fake_control()->configure(words);
    cr_expect_eq(cuda_module()->open(&(struct device_request){.number = number}, &device), status, "%s: %s", words,
                 status_message());
    cr_expect_null(device);
    cr_expect_not_null(strstr(status_message(), why), "%s: %s", words, status_message());
}

Test(cuda, open_reports_a_missing_driver_or_gpu)
{
    expect_refusal("driver=0", 0, STATUS_UNAVAILABLE, "no NVIDIA driver on this machine");
    expect_refusal("driver=12040", 0, STATUS_UNAVAILABLE, "is for CUDA 12.4, this build is for 13.0");
    expect_refusal("gpus=0", 0, STATUS_UNAVAILABLE, "finds no GPU");
    expect_refusal("capability=70", 0, STATUS_UNAVAILABLE, "compute capability 7.0: 7.5 or newer");
    expect_refusal("gpus=2", 2, STATUS_USAGE, "no such GPU: use 0 to 1");
    struct device *device = nullptr;
    fake_control()->configure("gpus=2");
    OK(cuda_module()->open(&(struct device_request){.number = -1, .local_rank = 3}, &device));
    cr_expect_eq(device->number, 1);
    device->ops->close(device);
}

Test(cuda, refuses_invalid_requests)
{
    struct model *model = small_resnet(16);
    struct device *device = nullptr;
    struct backend *backend = nullptr;
    const struct backend_ops *ops = cuda_module()->backend;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const struct backend_request good = {.model = model, .batch = 2, .device = device};
    struct backend_request bad[5];
    for (size_t k = 0; k < 5; k++)
        bad[k] = good;
    bad[0].batch = 0;
    bad[1].loss_scale = 2; /* invalid with f32 */
    bad[2].precision = PRECISION_F16;
    bad[2].loss_scale = 3;
    bad[3].label_smoothing = 1;
    bad[4].device = nullptr;
    for (size_t k = 0; k < 5; k++) {
        cr_expect_lt(ops->open(&bad[k], &backend), 0, "request %zu", k);
        cr_expect_null(backend);
    }
    ops->close(nullptr);
    device->ops->close(device);
    model_destroy(model);
}

Test(cuda, labels_and_boxes_are_checked)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    rig_fill(&rig, 1);
    struct batch batch = rig_batch(&rig, 2);
    rig.labels[1] = 10;
    OK(rig.ops->upload(rig.backend, &batch)); /* Only the batch's own step may fail. */
    cr_expect_eq(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr), STATUS_FORMAT);
    rig.labels[1] = 9;
    batch.count = 1;
    cr_expect_eq(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr),
                 STATUS_INTERNAL);
    const struct image_box outside[2] = {{0, 0, 4, 4, false}, {1, 0, 4, 4, false}};
    static const uint8_t pixels[2 * 4 * 4];
    const struct stored_images stored = {.bytes = pixels, .height = 4, .width = 4, .channels = 1, .box = outside};
    batch = (struct batch){.count = 2, .stored = &stored, .labels = rig.labels};
    cr_expect_eq(rig.ops->step(rig.backend, rig.parameters, rig.state, &batch, rig.gradients, nullptr), STATUS_FORMAT);
    rig_close(&rig);
    model_destroy(model);
}

/* Running out of memory at any stage of open() must free everything and report the sizes. */
Test(cuda, frees_everything_when_out_of_memory)
{
    struct model *model = small_resnet(64);
    struct device *device = nullptr;
    struct backend *backend = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const size_t before = fake_control()->allocated();
    const struct backend_request request = {.model = model, .batch = 64, .device = device, .deterministic = true};
    for (int megabytes = 0; megabytes < 70; megabytes += 17) {
        char words[32];
        snprintf(words, sizeof words, "megabytes=%d", megabytes);
        fake_control()->configure(words);
        const struct backend_ops *ops = cuda_module()->backend;
        cr_expect_eq(ops->open(&request, &backend), STATUS_NO_MEMORY, "%s: %s", words, status_message());
        cr_expect_eq(fake_control()->allocated(), before, "%s", words);
        cr_expect_not_null(strstr(status_message(), "MiB requested"), "%s", status_message());
    }
    device->ops->close(device);
    model_destroy(model);
}

Test(cuda, frees_everything_on_close)
{
    const struct backend_request request = request_of(2, PRECISION_F16);
    (void)cuda_module();
    const size_t before = fake_control()->allocated();
    trained("", &request, nullptr);
    cr_expect_eq(fake_control()->allocated(), before);
}

/* ---- other threads ---- */

struct allocator {
    struct device *device;
    enum status status;
    int done;
};

static void *allocate_and_free(void *context)
{
    struct allocator *allocator = context;
    void *memory = nullptr;
    allocator->status = allocator->device->ops->alloc(allocator->device, 64, &memory);
    allocator->device->ops->free(allocator->device, memory);
    return nullptr;
}

static void allocate_in_a_thread(void *context)
{
    struct allocator *allocator = context;
    pthread_t thread;
    cr_assert_eq(pthread_create(&thread, nullptr, allocate_and_free, allocator), 0);
    cr_assert_eq(pthread_join(thread, nullptr), 0);
    cr_expect_eq(allocator->status, STATUS_OK);
    allocator->done++;
}

/* The communication thread may allocate for the previous step's exchange during a capture. */
Test(cuda, allocates_while_another_thread_captures)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    struct allocator allocator = {.device = rig.device};
    struct text text = {};
    fake_control()->configure("");
    fake_control()->at_capture(allocate_in_a_thread, &allocator);
    rig_fill(&rig, 3);
    for (int k = 0; k < 4; k++)
        (void)rig_step(&rig);
    fake_control()->at_capture(nullptr, nullptr);
    cr_expect_eq(allocator.done, 2, "forward and backward");
    rig.ops->describe(rig.backend, &text);
    cr_expect_not_null(strstr(text_string(&text), ", graphs"), "%s", text_string(&text));
    cr_expect_eq(fake_control()->graphs(), 4, "two graphs in each of two steps");
    text_release(&text);
    rig_close(&rig);
    model_destroy(model);
}

static atomic_bool training_ended;

static void *keep_allocating(void *context)
{
    struct allocator *allocator = context;
    while (!atomic_load(&training_ended) && allocator->status == STATUS_OK)
        (void)allocate_and_free(allocator);
    return nullptr;
}

/* A GPU has no hook in its capture, so the other thread allocates all the time. */
Test(cuda, captures_on_a_gpu_while_another_thread_allocates)
{
    if (!on_gpu())
        cr_skip_test("allocates_while_another_thread_captures tests this on the fake device");
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(3, PRECISION_F32);
    struct rig rig = rig_open(model, &request, true);
    struct allocator allocator = {.device = rig.device};
    struct text text = {};
    pthread_t thread;
    cr_assert_eq(pthread_create(&thread, nullptr, keep_allocating, &allocator), 0);
    const uint64_t bits = train(&rig);
    atomic_store(&training_ended, true);
    cr_assert_eq(pthread_join(thread, nullptr), 0);
    cr_expect_eq(allocator.status, STATUS_OK);
    rig.ops->describe(rig.backend, &text);
    cr_expect_not_null(strstr(text_string(&text), ", graphs"), "%s", text_string(&text));
    cr_expect_eq(bits, trained("", &request, nullptr));
    text_release(&text);
    rig_close(&rig);
    model_destroy(model);
}

/* After three steps, training must block only on events. */
Test(cuda, no_step_waits_for_more_than_its_result)
{
    struct model *model = small_resnet(16);
    const struct backend_request request = request_of(2, PRECISION_F32);
    const struct optimizer_settings lars = {.rule = UPDATE_LARS, .momentum = 0.9, .weight_decay = 1e-4};
    struct rig rig = rig_open(model, &request, true);
    rig_fill(&rig, 3);
    fake_control()->configure("");
    for (int k = 0; k < 6; k++) {
        if (k == 3) {
            cr_expect_gt(fake_control()->stalls(), 0, "each slot allocates at its first step");
            fake_control()->configure("");
        }
        (void)rig_step(&rig);
        rig_update(&rig, &lars, 0.1);
    }
    cr_expect_eq(fake_control()->stalls(), 0);
    rig_close(&rig);
    model_destroy(model);
}

/* ---- the device's own operations ---- */

static void device_wait(struct device *device, struct device_queue *queue)
{
    struct device_event *event = nullptr;
    OK(device->ops->event_create(device, &event));
    OK(device->ops->record(queue, event));
    OK(device->ops->wait(event));
    device->ops->event_destroy(event);
}

Test(cuda, chained_reductions_match_pairwise_ones)
{
    enum { COUNT = 1003, TERMS = DEVICE_TERMS };
    struct device *device = nullptr;
    struct device_queue *queue = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const struct device_ops *ops = device->ops;
    OK(ops->queue_create(device, &queue));
    float *host[TERMS + 1], *expected = malloc(COUNT * sizeof *expected), *got = malloc(COUNT * sizeof *got);
    void *memory[TERMS + 2];
    struct device_term term[TERMS];
    for (int k = 0; k < TERMS + 2; k++)
        OK(ops->alloc(device, COUNT * sizeof(float), &memory[k]));
    for (int k = 0; k <= TERMS; k++) {
        host[k] = random_floats(COUNT, 40 + (uint64_t)k);
        OK(ops->copy(queue, memory[k], host[k], COUNT * sizeof(float)));
    }
    memcpy(expected, host[0], COUNT * sizeof *expected);
    for (int k = 0; k < TERMS; k++) {
        term[k] = (struct device_term){.data = memory[k + 1], .divisor = k % 7 == 6 || k == TERMS - 1 ? 3 : 1};
        kernel_reduce(DTYPE_F32, REDUCE_AVG, expected, expected, host[k + 1], COUNT, term[k].divisor);
    }
    OK(ops->reduce(queue, DTYPE_F32, REDUCE_AVG, memory[TERMS + 1], memory[0], term, TERMS, COUNT));
    OK(ops->copy(queue, got, memory[TERMS + 1], COUNT * sizeof *got));
    cr_expect_arr_eq(got, expected, COUNT * sizeof *got);

    memcpy(expected, host[0], COUNT * sizeof *expected);
    for (int k = 0; k < 3; k++) {
        term[k].weight = 0.25 + 0.1 * k;
        kernel_axpy(DTYPE_F32, expected, expected, host[k + 1], 1, term[k].weight, COUNT);
    }
    OK(ops->mix(queue, DTYPE_F32, memory[0], memory[0], term, 3, COUNT));
    OK(ops->scale(queue, DTYPE_F32, memory[0], memory[0], 0.3, COUNT));
    kernel_scale(DTYPE_F32, expected, expected, 0.3, COUNT);
    OK(ops->copy(queue, got, memory[0], COUNT * sizeof *got));
    device_wait(device, queue);
    cr_expect_arr_eq(got, expected, COUNT * sizeof *got);

    uint16_t halves[COUNT];
    OK(ops->convert(queue, DTYPE_F16, memory[1], DTYPE_F32, memory[0], COUNT));
    OK(ops->copy(queue, halves, memory[1], sizeof halves));
    f16_decode(got, halves, COUNT);
    for (int i = 0; i < COUNT; i++)
        cr_expect_eq(halves[i], f16_from_f32(expected[i]));
    for (int k = 0; k < TERMS + 2; k++)
        ops->free(device, memory[k]);
    for (int k = 0; k <= TERMS; k++)
        free(host[k]);
    free(expected);
    free(got);
    ops->queue_destroy(queue);
    ops->close(device);
}

Test(cuda, new_queues_have_priority_over_compute)
{
    struct device *device = nullptr;
    struct device_queue *queue = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const struct device_ops *ops = device->ops;
    OK(ops->queue_create(device, &queue));
    cr_expect_lt(fake_control()->priority(ops->native(queue)),
                 fake_control()->priority(ops->native(ops->compute(device))));
    ops->queue_destroy(queue);
    ops->close(device);
}

/* A wait refers to the event's recording at the time it was enqueued. Recording the event again must neither end the
 * wait early nor prolong it. */
Test(cuda, a_wait_ignores_later_recordings)
{
    enum { SEEDS = 250, BYTES = 64 };
    struct device *device = nullptr;
    struct device_queue *first = nullptr, *other = nullptr;
    struct device_event *again = nullptr, *passed = nullptr;
    void *memory = nullptr, *from = nullptr, *to = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const struct device_ops *ops = device->ops;
    struct device_queue *compute = ops->compute(device);
    OK(ops->queue_create(device, &first));
    OK(ops->queue_create(device, &other));
    OK(ops->event_create(device, &again));
    OK(ops->event_create(device, &passed));
    OK(ops->alloc(device, BYTES, &memory));
    OK(ops->host_alloc(device, BYTES, &from));
    OK(ops->host_alloc(device, BYTES, &to));
    for (int seed = 1; seed <= SEEDS; seed++) {
        char words[32];
        snprintf(words, sizeof words, "seed=%d", seed);
        fake_control()->configure(words);
        memset(from, seed, BYTES);
        OK(ops->copy(first, memory, from, BYTES));
        OK(ops->record(first, again));
        OK(ops->order(compute, again));
        if (seed % 2 == 0) { /* The new recording depends on the compute queue; waiting for it would deadlock. */
            OK(ops->record(compute, passed));
            OK(ops->order(other, passed));
        }
        OK(ops->record(other, again));
        OK(ops->copy(compute, to, memory, BYTES));
        device_wait(device, compute);
        cr_assert_eq(memcmp(to, from, BYTES), 0, "seed %d: the queue has not waited", seed);
        OK(ops->wait(again));
        device_wait(device, first);
    }
    ops->host_free(device, from);
    ops->host_free(device, to);
    ops->free(device, memory);
    ops->event_destroy(again);
    ops->event_destroy(passed);
    ops->queue_destroy(first);
    ops->queue_destroy(other);
    ops->close(device);
}

Test(cuda, memory_is_zeroed_and_checked)
{
    struct device *device = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    const struct device_ops *ops = device->ops;
    void *memory = nullptr, *pinned = nullptr;
    unsigned char host[64];
    OK(ops->alloc(device, sizeof host, &memory));
    OK(ops->host_alloc(device, sizeof host, &pinned));
    memset(pinned, 1, sizeof host);
    OK(ops->copy(ops->compute(device), pinned, memory, sizeof host));
    if (!on_gpu())
        cr_expect_eq(*(unsigned char *)pinned, 1, "the copy must be deferred");
    device_wait(device, ops->compute(device));
    for (size_t i = 0; i < sizeof host; i++)
        cr_expect_eq(((unsigned char *)pinned)[i], 0);
    if (!on_gpu()) { /* CUDA does not promise to check bounds. */
        cr_expect_eq(ops->copy(ops->compute(device), host, memory, sizeof host + 1), STATUS_INTERNAL);
        cr_expect_not_null(strstr(status_message(), "device cuda: copying memory: invalid argument"), "%s",
                           status_message());
    }
    cr_expect_eq(ops->alloc(device, (size_t)1 << 40, &memory), STATUS_NO_MEMORY);
    cr_expect_null(memory);
    cr_expect_eq(ops->host_register(device, pinned, sizeof host), STATUS_UNAVAILABLE);
    struct device_export exported;
    cr_expect_eq(ops->export_memory(device, pinned, &exported), STATUS_UNAVAILABLE);
    ops->host_free(device, pinned);
    ops->close(device);
}

#if !defined(__SANITIZE_ADDRESS__) /* ASan intercepts SIGSEGV */
Test(cuda, host_access_to_device_memory_faults, .signal = SIGSEGV)
{
    struct device *device = nullptr;
    void *memory = nullptr;
    OK(cuda_module()->open(&(struct device_request){.number = 0}, &device));
    OK(device->ops->alloc(device, 64, &memory));
    *(volatile char *)memory = 1;
}
#endif
