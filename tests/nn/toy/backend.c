/* backend.c - the toy's backend: runs the cpu backend from the compute queue, on device memory (toy.h). */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/memory.h"
#include "nn/cuda/element.h"
#include "tests/nn/toy/toy.h"

constexpr int SLOTS = 2;

struct backend {
    const struct model *model;
    struct device *device;
    struct backend *cpu;
    uint64_t enqueued, collected; /* step counters */
    _Atomic uint64_t done;        /* Any thread that polls the device may run a step. This publishes its result. */
    struct step_result result[SLOTS];
    float *own;          /* holds a watched step's gradients until they are copied to the arena piece by piece */
    _Atomic bool finite; /* all gradients of updates and all checked sums were finite */
    float loss_scale;
};

static float *floats(const void *memory, size_t count)
{
    return toy_touch(memory, count * sizeof(float), false);
}

static enum status open_backend(const struct backend_request *request, struct backend **backend)
{
    *backend = nullptr;
    if (request->sums != nullptr)
        return fail(STATUS_REFUSED, "the toy exchanges nothing during a step");
    struct backend_request cpu = *request;
    cpu.device = nullptr;
    cpu.precision = PRECISION_F32;
    struct backend *made;
    TRY(NEW(made, 1));
    made->model = request->model;
    made->device = request->device;
    made->finite = true;
    made->loss_scale = request->loss_scale;
    enum status status = NEW(made->own, request->model->parameters);
    if (status >= 0)
        status = backend_cpu.open(&cpu, &made->cpu);
    if (status < 0) {
        free(made->own);
        free(made);
    } else {
        *backend = made;
    }
    return status;
}

static void close_backend(struct backend *backend)
{
    if (backend == nullptr)
        return;
    mock_finish(backend->device);
    backend_cpu.close(backend->cpu);
    free(backend->own);
    free(backend);
}

static enum status to_native(struct backend *backend, const float *canonical, float *native)
{
    mock_finish(backend->device);
    return backend_cpu.to_native(backend->cpu, canonical, floats(native, backend->model->parameters));
}

static enum status to_canonical(struct backend *backend, const float *native, float *canonical)
{
    mock_finish(backend->device);
    return backend_cpu.to_canonical(backend->cpu, floats(native, backend->model->parameters), canonical);
}

/* ---- a step ---- */

struct step {
    struct mock_kernel work;
    struct backend *backend;
    const float *parameters;
    float *state, *gradients; /* gradients NULL: write to backend->own */
    struct batch batch;
    float loss_scale;
};

static void must(enum status status)
{
    if (status < 0)
        toy_fault(status_message());
}

/* The images are read only when the queue reaches the step. */
static void run_step(struct mock_kernel *work)
{
    const struct step *step = (struct step *)work;
    struct backend *backend = step->backend;
    const struct model *model = backend->model;
    struct step_result *result = &backend->result[backend->done % SLOTS];
    float *gradients = step->gradients != nullptr ? floats(step->gradients, model->parameters) : backend->own;
    (void)toy_touch(step->batch.canonical, 1, true); /* It aborts unless the memory is pinned. */
    (void)toy_touch(step->batch.labels, 1, true);
    must(backend_cpu.step(backend->cpu, floats(step->parameters, model->parameters), floats(step->state, model->state),
                          &step->batch, gradients, nullptr));
    must(backend_cpu.collect(backend->cpu, result));
    result->updates_finite = backend->finite;
    if ((long long)backend->done == toy_settings()->nan && toy_local_rank() == 0)
        result->loss = NAN; /* The gradient stays finite, so other workers can't detect this. */
    if (toy_settings()->limit >= 0 && step->loss_scale > (float)toy_settings()->limit && toy_local_rank() % 2 == 1)
        gradients[model->parameters - 1] = INFINITY; /* in the first bucket that backward finishes */
    backend->done++;
}

/* Copies a range of gradients into the arena. Until then, the range holds the previous exchange's result. */
struct piece {
    struct mock_kernel work;
    const float *from;
    float *gradients;
    size_t begin, end;
};

static void run_piece(struct mock_kernel *work)
{
    const struct piece *piece = (struct piece *)work;
    float *to = floats(piece->gradients + piece->begin, piece->end - piece->begin);
    memcpy(to, piece->from + piece->begin, (piece->end - piece->begin) * sizeof *to);
}

static enum status enqueue_pieces(struct backend *backend, float *gradients, const struct gradient_watch *watch)
{
    size_t end = backend->model->parameters;
    for (size_t k = 0; k <= watch->cuts; k++) {
        const size_t begin = k < watch->cuts ? watch->cut[k] : 0;
        struct piece *piece;
        TRY(NEW(piece, 1));
        *piece = (struct piece){
            .work = {.run = run_piece}, .from = backend->own, .gradients = gradients, .begin = begin, .end = end};
        mock_launch(backend->device, &piece->work);
        TRY(watch->ready(watch->context, begin));
        end = begin;
    }
    return STATUS_OK;
}

static bool is_held(uint64_t step)
{
    return (long long)step == toy_settings()->hold && toy_local_rank() == 1;
}

static enum status enqueue_step(struct backend *backend, const float *parameters, float *state,
                                const struct batch *batch, float *gradients, const struct gradient_watch *watch)
{
    if ((long long)backend->enqueued == toy_settings()->end)
        return fail(STATUS_IO, "device cuda: the toy is lost");
    if (backend->enqueued - backend->collected >= SLOTS)
        return fail(STATUS_INTERNAL, "toy: more than %d steps are uncollected", SLOTS);
    if (watch != nullptr && watch->need != nullptr) /* The toy computes both passes in one kernel. */
        TRY(watch->need(watch->context, backend->model->parameters));
    struct step *step;
    TRY(NEW(step, 1));
    *step = (struct step){.work = {.run = run_step},
                          .backend = backend,
                          .parameters = parameters,
                          .state = state,
                          .gradients = watch == nullptr ? gradients : nullptr,
                          .batch = *batch,
                          .loss_scale = backend->loss_scale};
    if (is_held(backend->enqueued))
        toy_hold(true);
    mock_launch(backend->device, &step->work);
    backend->enqueued++;
    return watch != nullptr ? enqueue_pieces(backend, gradients, watch) : STATUS_OK;
}

static enum status collect(struct backend *backend, struct step_result *result)
{
    if (backend->enqueued == backend->collected)
        return fail(STATUS_INTERNAL, "collect: no step is uncollected");
    if (is_held(backend->collected)) {
        while (file_exists("hold"))
            clock_sleep_ns(1000000);
        toy_hold(false);
    }
    if (backend->done == backend->collected)
        mock_finish(backend->device);
    *result = backend->result[backend->collected++ % SLOTS];
    return STATUS_OK;
}

/* ---- update ---- */

struct update_work {
    struct mock_kernel work;
    struct backend *backend;
    struct optimizer_settings settings;
    struct update update;
};

static void update_tensor(const struct update_work *of, size_t offset, size_t count, float decay)
{
    const struct update *update = &of->update;
    const float rate = (float)update->rate, momentum = (float)of->settings.momentum;
    const float *g = floats(update->gradient + offset, count);
    float *u = floats(update->momentum + offset, count), *w = floats(update->parameters + offset, count);
    for (size_t i = 0; i < count; i++)
        if (!isfinite(g[i]))
            of->backend->finite = false;
    if (of->settings.rule == UPDATE_ADAMW) {
        const struct adamw_factors by = adamw_factors_of(&of->settings, update);
        float *v = floats(update->squares + offset, count);
        for (size_t i = 0; i < count; i++)
            element_adamw(g[i], &w[i], &u[i], &v[i], rate, &by, decay);
        return;
    }
    float *to = update->predicted != nullptr ? floats(update->predicted + offset, count) : w;
    for (size_t i = 0; i < count; i++) {
        float weight = w[i], velocity = u[i];
        (of->settings.rule == UPDATE_NESTEROV ? element_nesterov : element_sgd)(g[i], &weight, &velocity, rate,
                                                                                momentum, decay);
        to[i] = weight;
        if (update->predicted == nullptr)
            u[i] = velocity;
    }
}

static void run_update(struct mock_kernel *work)
{
    const struct update_work *of = (struct update_work *)work;
    const struct optimizer_settings *by = &of->settings;
    const struct model *model = of->backend->model;
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *tensor = &model->tensor[t];
        const bool of_norm = model->layer[tensor->layer].kind == LAYER_BATCH_NORM;
        const double decay = tensor->decays ? by->weight_decay : of_norm ? by->norm_decay : by->bias_decay;
        if (tensor->offset >= of->update.offset && tensor->offset < of->update.offset + of->update.count)
            update_tensor(of, tensor->offset, tensor->count, (float)decay);
    }
}

static enum status enqueue_update(struct backend *backend, const struct optimizer_settings *settings,
                                  const struct update *update)
{
    if (settings->rule == UPDATE_LARS)
        return fail(STATUS_REFUSED, "the toy device has no LARS");
    struct update_work *work;
    TRY(NEW(work, 1));
    *work =
        (struct update_work){.work = {.run = run_update}, .backend = backend, .settings = *settings, .update = *update};
    mock_launch(backend->device, &work->work);
    return STATUS_OK;
}

struct combine_work {
    struct mock_kernel work;
    struct backend *backend;
    struct combination sum;
    bool checked;
};

static void run_combine(struct mock_kernel *work)
{
    const struct combine_work *of = (struct combine_work *)work;
    struct combination sum = of->sum;
    float *to = floats(sum.to + sum.offset, sum.count);
    for (int k = 0; k < sum.terms; k++)
        sum.from[k] = floats(sum.from[k] + sum.offset, sum.count);
    for (size_t i = 0; i < sum.count; i++) {
        float value = sum.factor[0] * sum.from[0][i];
        for (int k = 1; k < sum.terms; k++)
            value += sum.factor[k] * sum.from[k][i];
        to[i] = value;
        if (of->checked && !isfinite(value))
            of->backend->finite = false;
    }
}

static enum status enqueue_combine(struct backend *backend, const struct combination *sum, bool checked)
{
    struct combine_work *work;
    TRY(NEW(work, 1));
    *work = (struct combine_work){.work = {.run = run_combine}, .backend = backend, .sum = *sum, .checked = checked};
    mock_launch(backend->device, &work->work);
    return STATUS_OK;
}

static enum status updates_finite(struct backend *backend, bool *finite)
{
    mock_finish(backend->device);
    *finite = backend->finite;
    return STATUS_OK;
}

/* ---- dynamic loss scaling ---- */

static enum status is_finite(struct backend *backend, float *gradients, bool *finite)
{
    mock_finish(backend->device);
    const float *values = floats(gradients, backend->model->parameters);
    *finite = true;
    for (size_t i = 0; i < backend->model->parameters; i++)
        *finite = *finite && isfinite(values[i]);
    return STATUS_OK;
}

static enum status zero(struct backend *backend, float *gradients)
{
    mock_finish(backend->device);
    memset(floats(gradients, backend->model->parameters), 0, backend->model->parameters * sizeof *gradients);
    return STATUS_OK;
}

static void set_loss_scale(struct backend *backend, float scale)
{
    backend->loss_scale = scale;
}

/* ---- the rest ---- */

static enum status evaluate(struct backend *backend, const float *parameters, const float *state,
                            const struct batch *batch, struct evaluation *sum)
{
    const struct model *model = backend->model;
    if (backend->enqueued != backend->collected)
        return fail(STATUS_INTERNAL, "evaluate: a step is uncollected");
    mock_finish(backend->device);
    return backend_cpu.evaluate(backend->cpu, floats(parameters, model->parameters), floats(state, model->state), batch,
                                sum);
}

static enum status profile(struct backend *backend, struct text *text)
{
    return backend_cpu.profile(backend->cpu, text);
}

static void describe(struct backend *backend, struct text *text)
{
    text_add(text, "toy backend: ");
    backend_cpu.describe(backend->cpu, text);
}

static size_t memory(struct backend *)
{
    return 1000;
}

static const struct backend_ops backend_toy = {
    .name = "cuda",
    .open = open_backend,
    .close = close_backend,
    .to_native = to_native,
    .to_canonical = to_canonical,
    .step = enqueue_step,
    .collect = collect,
    .update = enqueue_update,
    .combine = enqueue_combine,
    .updates_finite = updates_finite,
    .is_finite = is_finite,
    .zero = zero,
    .set_loss_scale = set_loss_scale,
    .evaluate = evaluate,
    .profile = profile,
    .describe = describe,
    .memory = memory,
};

extern const struct device_module chorale_device;

__attribute__((visibility("default"))) const struct device_module chorale_device = {
    .version = DEVICE_MODULE_VERSION, .share = status_share, .open = toy_open, .backend = &backend_toy};
