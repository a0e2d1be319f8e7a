/* cpu.c - the `cpu` backend: it runs the layers (net.h), computes the loss and configures OpenMP.
 *
 * open(), step() and evaluate() set the caller's OpenMP thread count. They also flush denormals to zero in all OpenMP
 * threads, because denormals would slow down late training. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#if defined(__x86_64__)
#include <immintrin.h>
#endif

#include "base/clock.h"
#include "base/memory.h"
#include "nn/backend.h"
#include "nn/cpu/loss.h"
#include "nn/cpu/net.h"
#include "nn/cpu/onednn.h"
#include "nn/layer_times.h"

void omp_set_num_threads(int threads); /* declared here because clang's tools can't parse GCC's omp.h */

struct backend {
    const struct model *model;
    int batch, threads;
    struct net *net;
    struct layer_times *times;
    float *padded; /* a zero-padded copy of a partial batch */
    size_t padded_bytes;
    double label_smoothing;
    struct step_result result; /* the latest step */
    bool uncollected;
};

static void set_threads(int threads)
{
    omp_set_num_threads(threads);
#if defined(__x86_64__)
    enum { FLUSH_RESULTS = 0x8000, FLUSH_OPERANDS = 0x0040 };
#pragma omp parallel num_threads(threads)
    _mm_setcsr(_mm_getcsr() | FLUSH_RESULTS | FLUSH_OPERANDS);
#endif
}

static size_t floats_per_image(const struct model *model)
{
    return (size_t)model->channels * (size_t)model->image_size * (size_t)model->image_size;
}

static void cpu_close(struct backend *backend)
{
    if (!backend)
        return;
    net_destroy(backend->net);
    layer_times_destroy(backend->times);
    memory_pages_release(backend->padded, backend->padded_bytes);
    free(backend);
}

static enum status check_request(const struct backend_request *request)
{
    constexpr int MOST_THREADS = 4096;
    const struct model *model = request->model;
    if (request->precision != PRECISION_F32)
        return fail(STATUS_REFUSED, "precision %s: the CPU supports only f32", precision_name(request->precision));
    if (request->device != nullptr)
        return fail(STATUS_INTERNAL, "the cpu backend can't use device memory");
    if (request->threads < 1 || request->threads > MOST_THREADS)
        return fail(STATUS_USAGE, "threads %d: use 1 to %d", request->threads, MOST_THREADS);
    if (model->layers < 1 || model->layer[model->layers - 1].kind != LAYER_LINEAR)
        return fail(STATUS_REFUSED, "model %s: the cpu backend needs a linear layer at the end", model->name);
    return STATUS_OK;
}

static void warn_if_slow(const struct backend_request *request, const char *layer)
{
    char line[320];
    if (layer == nullptr || request->note == nullptr)
        return;
    (void)snprintf(line, sizeof line,
                   "layer %s: oneDNN has only its slow reference implementation on this processor: results are right, "
                   "but step times are not typical",
                   layer);
    request->note(request->note_context, line);
}

static enum status cpu_open(const struct backend_request *request, struct backend **backend)
{
    *backend = nullptr;
    TRY(check_request(request));
    void *memory = nullptr;
    struct backend *made = nullptr;
    TRY(NEW(made, 1));
    made->model = request->model;
    made->batch = request->batch;
    made->threads = request->threads;
    made->label_smoothing = request->label_smoothing;
    set_threads(made->threads); /* must precede net_create(): oneDNN plans for the current thread count */
    enum status status;
    struct net_request net = {
        .model = made->model, .batch = made->batch, .threads = made->threads, .sums = request->sums};
    TRY_TO(failed, net_create(&net, &made->net));
    TRY_TO(failed, layer_times_create(made->model, &made->times));
    made->padded_bytes = (size_t)made->batch * floats_per_image(made->model) * sizeof *made->padded;
    TRY_TO(failed, memory_pages(&memory, made->padded_bytes));
    made->padded = memory;
    warn_if_slow(request, net_slow_layer(made->net));
    *backend = made;
    return STATUS_OK;
failed:
    cpu_close(made);
    return status;
}

static enum status cpu_to_native(struct backend *backend, const float *canonical, float *native)
{
    return net_to_native(backend->net, canonical, native);
}

static enum status cpu_to_canonical(struct backend *backend, const float *native, float *canonical)
{
    return net_to_canonical(backend->net, native, canonical);
}

/* Pad a partial batch with zeros. Stale values could be infinite, and would then survive a product with zero. */
static const float *pad_batch(struct backend *backend, const struct batch *batch)
{
    const size_t image = floats_per_image(backend->model), count = (size_t)batch->count;
    if (batch->count == backend->batch)
        return batch->canonical;
    memcpy(backend->padded, batch->canonical, count * image * sizeof(float));
    memset(backend->padded + count * image, 0, ((size_t)backend->batch - count) * image * sizeof(float));
    return backend->padded;
}

static struct cross_entropy loss_of(const struct backend *backend, const struct batch *batch, double smoothing)
{
    return (struct cross_entropy){.logits = net_last_output(backend->net),
                                  .labels = batch->labels,
                                  .count = (size_t)batch->count,
                                  .classes = (size_t)backend->model->classes,
                                  .divisor = batch->divisor > 0 ? batch->divisor
                                             : batch->count > 0 ? batch->count
                                                                : 1,
                                  .smoothing = smoothing};
}

static enum status cpu_step(struct backend *backend, const float *parameters, float *state, const struct batch *batch,
                            float *gradients, const struct gradient_watch *watch)
{
    struct step_result *result = &backend->result;
    if (batch->canonical == nullptr || batch->count < 0 || batch->count > backend->batch || backend->uncollected)
        return fail(STATUS_INTERNAL,
                    "step: the batch must have at most %d float images, and collect() must follow each step",
                    backend->batch);
    set_threads(backend->threads);
    double start = clock_seconds();
    const struct cross_entropy loss = loss_of(backend, batch, backend->label_smoothing);
    float *gradient = net_last_gradient(backend->net);
    net_set_images(backend->net, batch->count, loss.divisor);
    TRY(net_train(backend->net, parameters, state, pad_batch(backend, batch), watch));
    TRY(cross_entropy(&loss, &result->loss, &result->correct, nullptr, gradient));
    memset(gradient + loss.count * loss.classes, 0,
           ((size_t)backend->batch - loss.count) * loss.classes * sizeof(float));
    result->loss /= loss.divisor;
    double between = clock_seconds();
    TRY(net_backward(backend->net, parameters, gradients, watch));
    result->updates_finite = true;
    result->forward_s = between - start;
    result->backward_s = clock_seconds() - between;
    backend->uncollected = true;
    layer_times_add(backend->times, net_seconds(backend->net)->forward, net_seconds(backend->net)->backward);
    return STATUS_OK;
}

static enum status cpu_collect(struct backend *backend, struct step_result *result)
{
    if (!backend->uncollected)
        return fail(STATUS_INTERNAL, "collect: no step is pending");
    *result = backend->result;
    backend->uncollected = false;
    return STATUS_OK;
}

/* A partial batch is padded with blank images. They cannot affect the result, because no batch statistics are used. */
static enum status cpu_evaluate(struct backend *backend, const float *parameters, const float *state,
                                const struct batch *batch, struct evaluation *sum)
{
    if (batch->canonical == nullptr || batch->count < 1 || batch->count > backend->batch)
        return fail(STATUS_INTERNAL, "evaluate: the batch has %d images, but batch->canonical must hold 1 to %d",
                    batch->count, backend->batch);
    set_threads(backend->threads);
    TRY(net_evaluate(backend->net, parameters, state, pad_batch(backend, batch)));
    const struct cross_entropy loss = loss_of(backend, batch, 0);
    return cross_entropy(&loss, &sum->loss_sum, &sum->top1, &sum->top5, nullptr);
}

static void cpu_describe(struct backend *, struct text *text)
{
    onednn_describe(text);
}

static enum status cpu_profile(struct backend *backend, struct text *text)
{
    struct text device = {};
    text_addf(&device, "cpu threads=%d ", backend->threads);
    onednn_describe(&device);
    enum status status;
    TRY_TO(done, text_check(&device));
    TRY_TO(done, layer_times_profile(backend->times, backend->batch, "cpu", text_string(&device), text));
done:
    text_release(&device);
    return status;
}

static size_t cpu_memory(struct backend *backend)
{
    return net_memory(backend->net) + backend->padded_bytes;
}

const struct backend_ops backend_cpu = {
    .name = "cpu",
    .partial = true,
    .open = cpu_open,
    .close = cpu_close,
    .to_native = cpu_to_native,
    .to_canonical = cpu_to_canonical,
    .step = cpu_step,
    .collect = cpu_collect,
    .evaluate = cpu_evaluate,
    .profile = cpu_profile,
    .describe = cpu_describe,
    .memory = cpu_memory,
};
