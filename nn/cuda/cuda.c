/* cuda.c - the `cuda` backend: training steps, the update, evaluation and layer profiles.
 *
 * Steps alternate between two slots. A slot has timing events and pinned memory for the result. The input buffers have
 * a third slot, so that the next batch can arrive while two steps are in flight.
 * A step enqueues this on the compute stream, with events in brackets:
 *
 *     wait for input, [begin] convert input, forward and loss, [middle] backward, copy result, [end]
 *
 * If the forward pass has to wait for its parameters, it is enqueued in parts, each with its own [begin] and [middle].
 *
 * Forward and backward run as CUDA graphs (graphs.h). The conversions of the input and the weights, the copy of the
 * result and the update are launched directly. A graph would freeze their arguments (addresses, learning rate), which
 * change between steps.
 */
#include <math.h>
#include <nvtx3/nvToolsExt.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/cuda/device.h"
#include "comm/cuda/runtime.h"
#include "nn/backend.h"
#include "nn/cuda/dnn.h"
#include "nn/cuda/graphs.h"
#include "nn/cuda/input.h"
#include "nn/cuda/kernels.h"
#include "nn/cuda/libraries.h"
#include "nn/cuda/net.h"
#include "nn/layer_times.h"

extern const struct backend_ops backend_cuda;

enum { FORWARD, BACKWARD };                        /* values of cuda_graph_key.number */
constexpr int PARTS = 12;                          /* the most graphs per backward pass, without forward overlap */
enum { PROFILE_STEPS = LAYER_TIMES_WARM_UP + 20 }; /* a profile uses the median times of 20 steps */

/* A step's result, in pinned memory. */
struct report {
    struct cuda_loss loss;
    uint32_t not_finite; /* set if an earlier update or sum found an infinite or NaN value */
};

struct slot {
    cudaEvent_t begin[CUDA_PARTS_MOST], middle[CUDA_PARTS_MOST], end;
    int parts; /* of the forward pass */
    struct report *report;
};

struct backend {
    const struct model *model;
    struct device *device;
    cudaStream_t stream, filter_stream; /* the device's compute stream, and the backend's own; see net.h */
    int batch;
    enum precision precision;
    float loss_scale; /* the first one; `net` has the current one */
    bool deterministic, only_updates;
    bool synchronous; /* CHORALE_CUDA_SYNC=1: wait after each layer */
    struct cuda_region region;
    struct dnn *dnn;
    struct cuda_net *net;
    struct cuda_input *input;
    struct cuda_graphs *graphs;

    struct slot slot[CUDA_SLOTS];
    uint64_t enqueued, collected; /* step counters */
    const struct batch *uploaded; /* the next step's batch, if its upload has begun */
    struct cuda_pass latest;      /* buffers of the latest step, for profile() */
    uint32_t *not_finite;         /* device flag, set when an update or sum finds an infinite or NaN value */
    uint32_t *overflow;           /* device flag of is_finite() */
    struct report *read_back;     /* pinned buffer for evaluate() and updates_finite() */

    float *rates; /* LARS rate of each tensor in device memory; allocated at first use */
    void *lars_workspace;
};

static enum dtype storage_of(enum precision precision)
{
    return precision == PRECISION_BF16 ? DTYPE_BF16 : precision == PRECISION_F16 ? DTYPE_F16 : DTYPE_F32;
}

/* ---- opening ---- */

static bool power_of_two(float value)
{
    int exponent;
    return value > 0 && isfinite(value) && frexpf(value, &exponent) == 0.5F;
}

static enum status check_request(const struct backend_request *request)
{
    if (request->device == nullptr || request->device->ops == nullptr ||
        strcmp(request->device->ops->name, "cuda") != 0)
        return fail(STATUS_INTERNAL, "the cuda backend needs a cuda device");
    if (request->sums != nullptr)
        return fail(STATUS_REFUSED, "the cuda backend can't exchange batch norm statistics during a step: "
                                    "use --bn=averaged or local");
    if (request->device->lacks_bf16 && (request->precision == PRECISION_BF16 || request->precision == PRECISION_TF32))
        return fail(STATUS_REFUSED, "--precision=%s needs compute capability 8.0, but this GPU has 7.5: use f16 or f32",
                    request->precision == PRECISION_BF16 ? "bf16" : "tf32");
    if (request->batch < 1)
        return fail(STATUS_USAGE, "batch %d: must be at least 1", request->batch);
    if (request->loss_scale != 0 && request->loss_scale != 1 && request->precision != PRECISION_F16)
        return fail(STATUS_USAGE, "loss scale %g: loss scaling needs --precision=f16", (double)request->loss_scale);
    if (request->loss_scale != 0 && !power_of_two(request->loss_scale))
        return fail(STATUS_USAGE, "loss scale %g: must be a power of two", (double)request->loss_scale);
    if (!(request->label_smoothing >= 0 && request->label_smoothing < 1))
        return fail(STATUS_USAGE, "label smoothing %g: must be at least 0 and less than 1", request->label_smoothing);
    return STATUS_OK;
}

static enum status open_net(struct backend *backend, const struct backend_request *request)
{
    TRY(cuda_check(cudaStreamCreateWithFlags(&backend->filter_stream, cudaStreamNonBlocking), "creating a stream"));
    const struct dnn_request dnn = {.stream = backend->stream,
                                    .filter_stream = backend->filter_stream,
                                    .note = request->note,
                                    .context = request->note_context};
    TRY(dnn_open(&dnn, &backend->dnn));
    const struct cuda_net_request net = {
        .model = request->model,
        .batch = request->batch,
        .region = &backend->region,
        .synchronous = backend->synchronous,
        .dnn = backend->dnn,
        .filter_stream = backend->filter_stream,
        .storage = storage_of(request->precision),
        .tf32 = request->precision == PRECISION_TF32,
        .loss_scale = backend->loss_scale,
        .label_smoothing = (float)request->label_smoothing,
        .deterministic = request->deterministic,
        .patience = request->patience,
        .workspace = request->workspace,
    };
    return cuda_net_create(&net, &backend->net);
}

static enum status provide_events(struct cuda_region *region, struct slot *slot, int part)
{
    if (slot->middle[part] != nullptr)
        return STATUS_OK;
    TRY(cuda_region_event(region, cudaEventBlockingSync, &slot->begin[part]));
    return cuda_region_event(region, cudaEventBlockingSync, &slot->middle[part]);
}

static enum status open_rest(struct backend *backend, const struct backend_request *request)
{
    struct cuda_region *region = &backend->region;
    TRY(open_net(backend, request));
    TRY(cuda_graphs_create(backend->stream, backend->dnn, !backend->synchronous, "CHORALE_CUDA_SYNC",
                           &backend->graphs));
    TRY(cuda_input_create(request->model, request->batch, region, &backend->input));
    for (int k = 0; k < CUDA_SLOTS; k++) {
        struct slot *slot = &backend->slot[k];
        TRY(PINNED_ALLOC(region, slot->report, sizeof *slot->report));
        TRY(provide_events(region, slot, 0));
        TRY(cuda_region_event(region, cudaEventBlockingSync, &slot->end));
    }
    TRY(DEVICE_ALLOC(region, backend->not_finite, sizeof *backend->not_finite));
    TRY(DEVICE_ALLOC(region, backend->overflow, sizeof *backend->overflow));
    return PINNED_ALLOC(region, backend->read_back, sizeof *backend->read_back);
}

static enum status cuda_open(const struct backend_request *request, struct backend **backend)
{
    *backend = nullptr;
    TRY(check_request(request));
    TRY(cuda_device_use(request->device));
    const char *sync = getenv("CHORALE_CUDA_SYNC"); /* NOLINT(concurrency-mt-unsafe): no thread calls setenv() */
    struct backend *made;
    TRY(NEW(made, 1));
    made->synchronous = sync != nullptr && strcmp(sync, "1") == 0;
    made->model = request->model;
    made->device = made->region.device = request->device;
    made->stream = cuda_device_stream(request->device);
    made->batch = request->batch;
    made->precision = request->precision;
    made->loss_scale = request->loss_scale > 0 ? request->loss_scale : 1;
    made->deterministic = request->deterministic;
    made->only_updates = request->only_updates;
    const enum status status = open_rest(made, request);
    if (status < 0)
        backend_cuda.close(made);
    else
        *backend = made;
    return status;
}

/* After a failure, the compute stream may not have waited for the filter stream. */
static void finish_streams(const struct backend *backend)
{
    (void)cudaStreamSynchronize(backend->stream);
    if (backend->filter_stream != nullptr)
        (void)cudaStreamSynchronize(backend->filter_stream);
}

/* Wait for queued work first: it uses the memory that is freed here. */
static void cuda_close(struct backend *backend)
{
    if (backend == nullptr)
        return;
    if (cuda_device_use(backend->device) == STATUS_OK)
        finish_streams(backend);
    cuda_graphs_destroy(backend->graphs);
    cuda_input_destroy(backend->input);
    cuda_net_destroy(backend->net);
    dnn_close(backend->dnn);
    if (backend->filter_stream != nullptr)
        (void)cudaStreamDestroy(backend->filter_stream);
    cuda_region_release(&backend->region);
    free(backend);
}

/* ---- converting the parameter layout ---- */

static enum status copy_and_wait(struct backend *backend, void *to, const void *from, size_t bytes)
{
    TRY(cuda_device_use(backend->device));
    TRY(cuda_check(cudaMemcpyAsync(to, from, bytes, cudaMemcpyDefault, backend->stream),
                   "copying between host and device"));
    return cuda_check(cudaStreamSynchronize(backend->stream), "copying between host and device");
}

static enum status cuda_to_native(struct backend *backend, const float *canonical, float *native)
{
    const size_t bytes = backend->model->parameters * sizeof(float);
    void *between = nullptr;
    TRY(memory_pages(&between, bytes));
    cuda_weights_reorder(backend->model, canonical, between, true);
    cuda_weights_changed(cuda_net_weights(backend->net), native);
    const enum status status = copy_and_wait(backend, native, between, bytes);
    memory_pages_release(between, bytes);
    return status;
}

static enum status cuda_to_canonical(struct backend *backend, const float *native, float *canonical)
{
    const size_t bytes = backend->model->parameters * sizeof(float);
    void *between = nullptr;
    TRY(memory_pages(&between, bytes));
    const enum status status = copy_and_wait(backend, between, native, bytes);
    if (status >= 0)
        cuda_weights_reorder(backend->model, between, canonical, false);
    memory_pages_release(between, bytes);
    return status;
}

/* ---- a step ---- */

/* The argument passed to enqueue_forward() and the matching backward callback. */
struct launch {
    struct backend *backend;
    struct cuda_pass pass;
    int begin, end;  /* range of nodes (groups of fused layers) that this graph runs */
    size_t from, to; /* forward: the parameters that this graph is the first to need */
};

static enum status enqueue_forward(void *argument)
{
    struct launch *launch = argument;
    return cuda_net_forward(launch->backend->net, &launch->pass, launch->from, launch->to);
}

static enum status enqueue_backward(void *argument)
{
    struct launch *launch = argument;
    return cuda_net_backward(launch->backend->net, &launch->pass, launch->begin, launch->end);
}

static enum status launch_graph(struct launch *launch, int number)
{
    const struct cuda_pass *pass = &launch->pass;
    const struct cuda_graph_key key = {
        .number = number,
        .begin = launch->begin,
        .end = launch->end,
        .address = {pass->parameters, number == FORWARD ? pass->state : nullptr,
                    number == FORWARD ? pass->parameters + launch->to : pass->gradients}};
    nvtxRangePushA(number == FORWARD ? "forward" : "backward");
    const enum status status = cuda_graphs_launch(launch->backend->graphs, &key,
                                                  number == FORWARD ? enqueue_forward : enqueue_backward, launch);
    nvtxRangePop();
    return status;
}

static bool overlaps_forward(const struct gradient_watch *watch)
{
    return watch != nullptr && watch->need != nullptr;
}

/* Return the fewest nodes that get a graph of their own. Forward overlap has smaller buckets, which must not wait. */
static int least_nodes(const struct cuda_net *net, const struct gradient_watch *watch)
{
    const int parts = overlaps_forward(watch) ? CUDA_PARTS_MOST : PARTS;
    return (cuda_net_nodes(net) + parts - 1) / parts;
}

/* Enqueue the backward pass in parts, so that communication can start early. Each part completes the gradients down to
 * an offset in `watch->cut`, and then calls watch->ready(). Very small parts are merged. */
static enum status enqueue_backward_parts(struct launch *launch, const struct gradient_watch *watch)
{
    const struct cuda_net *net = launch->backend->net;
    const int nodes = cuda_net_nodes(net), least = least_nodes(net, watch);
    launch->end = nodes;
    for (size_t k = 0; watch != nullptr && k < watch->cuts; k++) {
        launch->begin = cuda_net_needs(net, watch->cut[k]);
        if (launch->end - launch->begin < least || launch->begin == 0)
            continue;
        TRY(launch_graph(launch, BACKWARD));
        TRY(watch->ready(watch->context, watch->cut[k]));
        launch->end = launch->begin;
    }
    launch->begin = 0;
    TRY(launch_graph(launch, BACKWARD));
    return watch != nullptr ? watch->ready(watch->context, 0) : STATUS_OK;
}

static enum status record(const struct backend *backend, cudaEvent_t event)
{
    return cuda_check(cudaEventRecord(event, backend->stream), "recording a step's event");
}

static enum status copy_out(const struct backend *backend, void *to, const void *from, size_t bytes)
{
    return cuda_check(cudaMemcpyAsync(to, from, bytes, cudaMemcpyDeviceToHost, backend->stream),
                      "copying a step's result");
}

/* Move on to the next part of the forward pass. It ends at the first cut that gives it enough nodes. */
static void next_forward_part(struct launch *launch, const struct gradient_watch *watch)
{
    const struct cuda_net *net = launch->backend->net;
    launch->from = launch->to;
    launch->begin = launch->end;
    for (size_t k = overlaps_forward(watch) ? watch->cuts : 0; k-- > 0;) {
        if (watch->cut[k] <= launch->from)
            continue;
        launch->to = watch->cut[k];
        launch->end = cuda_net_needs(net, launch->to);
        if (launch->end - launch->begin >= least_nodes(net, watch))
            return;
    }
    launch->to = launch->backend->model->parameters;
    launch->end = cuda_net_nodes(net);
}

/* Return the input slot of the step that is enqueued next, or of a later one. */
static int input_slot(const struct backend *backend, unsigned later)
{
    return (int)((backend->enqueued + later) % CUDA_INPUT_SLOTS);
}

static enum status enqueue_forward_parts(struct launch *launch, const struct batch *batch, int number,
                                         const struct gradient_watch *watch)
{
    struct backend *backend = launch->backend;
    struct slot *slot = &backend->slot[number];
    const struct cuda_net_input input = cuda_net_input(backend->net);
    for (slot->parts = 0; launch->to < backend->model->parameters; slot->parts++) {
        next_forward_part(launch, watch);
        if (overlaps_forward(watch))
            TRY(watch->need(watch->context, launch->to));
        TRY(provide_events(&backend->region, slot, slot->parts));
        TRY(record(backend, slot->begin[slot->parts]));
        if (slot->parts == 0)
            TRY(cuda_input_convert(backend->input, input_slot(backend, 0), batch, &input));
        TRY(cuda_weights_pack(cuda_net_weights(backend->net), launch->pass.parameters, launch->from, launch->to));
        TRY(launch_graph(launch, FORWARD));
        TRY(record(backend, slot->middle[slot->parts]));
    }
    return STATUS_OK;
}

static enum status enqueue_step(struct launch *launch, const struct batch *batch, int number,
                                const struct gradient_watch *watch)
{
    struct backend *backend = launch->backend;
    struct slot *slot = &backend->slot[number];
    if (backend->uploaded != batch)
        TRY(cuda_input_copy(backend->input, input_slot(backend, 0), batch));
    backend->uploaded = nullptr;
    TRY(cuda_input_await(backend->input, input_slot(backend, 0)));
    TRY(enqueue_forward_parts(launch, batch, number, watch));
    /* Workers must agree on the flag, and only between the passes have they all enqueued the same updates. */
    TRY(copy_out(backend, &slot->report->not_finite, backend->not_finite, sizeof slot->report->not_finite));
    TRY(enqueue_backward_parts(launch, watch));
    TRY(copy_out(backend, &slot->report->loss, cuda_net_loss(backend->net), sizeof slot->report->loss));
    return record(backend, slot->end);
}

static enum status cuda_step(struct backend *backend, const float *parameters, float *state, const struct batch *batch,
                             float *gradients, const struct gradient_watch *watch)
{
    if (backend->enqueued - backend->collected >= CUDA_SLOTS)
        return fail(STATUS_INTERNAL, "step: %d earlier steps have not been collected", CUDA_SLOTS);
    if (batch->count != backend->batch)
        return fail(STATUS_INTERNAL, "step: the batch has %d images, but the backend was opened for %d", batch->count,
                    backend->batch);
    if (backend->uploaded != nullptr && backend->uploaded != batch)
        return fail(STATUS_INTERNAL, "step: another batch has been uploaded");
    TRY(cuda_input_check(backend->input, batch));
    TRY(cuda_device_use(backend->device));
    struct launch launch = {.backend = backend,
                            .pass = {.parameters = parameters, .state = state, .gradients = gradients}};
    nvtxRangePushA("step");
    const enum status status = enqueue_step(&launch, batch, (int)(backend->enqueued % CUDA_SLOTS), watch);
    nvtxRangePop();
    TRY(status);
    backend->latest = launch.pass;
    backend->enqueued++;
    return STATUS_OK;
}

static enum status cuda_upload(struct backend *backend, const struct batch *batch)
{
    if (backend->uploaded != nullptr)
        return fail(STATUS_INTERNAL, "upload: no step has used the previous batch");
    if (cuda_input_check(backend->input, batch) < 0) /* The steps before it, and their checkpoints, must not fail. */
        return STATUS_OK;
    TRY(cuda_device_use(backend->device));
    TRY(cuda_input_copy(backend->input, input_slot(backend, 0), batch));
    backend->uploaded = batch;
    return STATUS_OK;
}

static enum status seconds_between(cudaEvent_t from, cudaEvent_t to, double *seconds)
{
    float milliseconds = 0;
    TRY(cuda_check(cudaEventElapsedTime(&milliseconds, from, to), "reading event times"));
    *seconds = (double)milliseconds * 1e-3;
    return STATUS_OK;
}

static enum status cuda_collect(struct backend *backend, struct step_result *result)
{
    if (backend->enqueued == backend->collected)
        return fail(STATUS_INTERNAL, "collect: no step is in flight");
    const struct slot *slot = &backend->slot[backend->collected % CUDA_SLOTS];
    const struct report *report = slot->report;
    TRY(cuda_device_use(backend->device));
    TRY(cuda_check(cudaEventSynchronize(slot->end), "waiting for a step"));
    backend->collected++;
    result->forward_s = 0;
    for (int part = 0; part < slot->parts; part++) {
        double part_s;
        TRY(seconds_between(slot->begin[part], slot->middle[part], &part_s));
        result->forward_s += part_s;
    }
    TRY(seconds_between(slot->middle[slot->parts - 1], slot->end, &result->backward_s));
    result->loss = report->loss.sum / backend->batch;
    result->correct = report->loss.top1;
    result->updates_finite = report->not_finite == 0;
    return STATUS_OK;
}

/* ---- update ---- */

static int launch_update(struct backend *backend, const struct optimizer_settings *settings,
                         const struct update *update)
{
    struct cuda_weights *weights = cuda_net_weights(backend->net);
    const struct cuda_arena arena = cuda_weights_arena(weights, update->offset, update->count);
    struct cuda_update with = {.gradients = update->gradient,
                               .parameters = update->parameters,
                               .momentum = update->momentum,
                               .predicted = update->predicted,
                               .gradient_scale = gradient_scale_of(settings),
                               .rate = (float)update->rate,
                               .momentum_factor = (float)settings->momentum,
                               .weight_decay = (float)settings->weight_decay,
                               .norm_decay = (float)settings->norm_decay,
                               .bias_decay = (float)settings->bias_decay,
                               .nesterov = settings->rule == UPDATE_NESTEROV,
                               .not_finite = backend->not_finite};
    if (update->predicted != nullptr)
        cuda_weights_changed(weights, update->predicted);
    else if (backend->only_updates)
        cuda_weights_pack_in(weights, &with, update->offset, update->offset + update->count);
    if (settings->rule == UPDATE_ADAMW) {
        const struct adamw_factors factors = adamw_factors_of(settings, update);
        return cuda_adamw(backend->stream, &arena, &with, &factors, update->squares);
    }
    if (settings->rule == UPDATE_LARS) {
        const struct cuda_lars lars = {
            .trust = (float)LARS_TRUST, .rates = backend->rates, .workspace = backend->lars_workspace};
        return cuda_lars(backend->stream, &arena, &with, &lars);
    }
    return cuda_sgd(backend->stream, &arena, &with);
}

static enum status check_launch(const struct backend *backend, int launched, const char *what)
{
    TRY(cuda_launched(launched, what));
    return backend->synchronous ? cuda_check(cudaStreamSynchronize(backend->stream), what) : STATUS_OK;
}

static enum status cuda_update_parameters(struct backend *backend, const struct optimizer_settings *settings,
                                          const struct update *update)
{
    const int tensors = backend->model->tensors;
    TRY(cuda_device_use(backend->device));
    if (settings->rule == UPDATE_LARS && backend->rates == nullptr) {
        TRY(DEVICE_ALLOC(&backend->region, backend->lars_workspace, cuda_lars_workspace(tensors)));
        TRY(DEVICE_ALLOC(&backend->region, backend->rates, (size_t)tensors * sizeof(float)));
    }
    nvtxRangePushA("update");
    const int launched = launch_update(backend, settings, update);
    nvtxRangePop();
    return check_launch(backend, launched, "updating parameters");
}

static enum status cuda_combine_vectors(struct backend *backend, const struct combination *sum, bool checked)
{
    TRY(cuda_device_use(backend->device));
    cuda_weights_changed(cuda_net_weights(backend->net), sum->to);
    return check_launch(backend, cuda_combine(backend->stream, sum, checked ? backend->not_finite : nullptr),
                        "adding vectors");
}

static enum status cuda_updates_finite(struct backend *backend, bool *finite)
{
    TRY(copy_and_wait(backend, &backend->read_back->not_finite, backend->not_finite, sizeof *backend->not_finite));
    *finite = backend->read_back->not_finite == 0;
    return STATUS_OK;
}

/* ---- dynamic loss scaling ---- */

static enum status clear(const struct backend *backend, void *memory, size_t bytes)
{
    TRY(cuda_device_use(backend->device));
    return cuda_check(cudaMemsetAsync(memory, 0, bytes, backend->stream), "zeroing device memory");
}

static enum status cuda_zero(struct backend *backend, float *gradients)
{
    return clear(backend, gradients, backend->model->parameters * sizeof *gradients);
}

/* Copying the gradients onto themselves checks them. */
static enum status cuda_is_finite(struct backend *backend, float *gradients, bool *finite)
{
    const struct combination copy = {
        .count = backend->model->parameters, .to = gradients, .terms = 1, .factor = {1}, .from = {gradients}};
    TRY(clear(backend, backend->overflow, sizeof *backend->overflow));
    TRY(check_launch(backend, cuda_combine(backend->stream, &copy, backend->overflow), "checking a gradient"));
    TRY(copy_and_wait(backend, &backend->read_back->not_finite, backend->overflow, sizeof *backend->overflow));
    *finite = backend->read_back->not_finite == 0;
    return STATUS_OK;
}

static void cuda_set_loss_scale(struct backend *backend, float scale)
{
    cuda_net_set_loss_scale(backend->net, scale);
    cuda_graphs_forget(backend->graphs); /* The scale is an argument of their kernels. */
}

/* ---- evaluation ---- */

/* A partial batch leaves old images in the rest of the input buffer. They cannot affect the result, because evaluation
 * computes no batch statistics. */
static enum status cuda_evaluate(struct backend *backend, const float *parameters, const float *state,
                                 const struct batch *batch, struct evaluation *sum)
{
    if (backend->enqueued != backend->collected)
        return fail(STATUS_INTERNAL, "evaluate: a training step has not been collected");
    TRY(cuda_input_check(backend->input, batch));
    TRY(cuda_device_use(backend->device));
    const struct cuda_net_input to = cuda_net_input(backend->net);
    const struct cuda_pass pass = {.parameters = parameters, .state = (float *)(uintptr_t)state}; /* only read */
    struct report *report = backend->read_back;
    const int slot = input_slot(backend, 1); /* The next step's own slot may be in use. */
    TRY(cuda_input_copy(backend->input, slot, batch));
    TRY(cuda_input_await(backend->input, slot));
    TRY(cuda_input_convert(backend->input, slot, batch, &to));
    TRY(cuda_weights_pack(cuda_net_weights(backend->net), parameters, 0, backend->model->parameters));
    TRY(cuda_net_evaluate(backend->net, &pass, batch->count));
    TRY(copy_and_wait(backend, &report->loss, cuda_net_loss(backend->net), sizeof report->loss));
    *sum = (struct evaluation){.loss_sum = report->loss.sum, .top1 = report->loss.top1, .top5 = report->loss.top5};
    return STATUS_OK;
}

/* ---- layer times ---- */

/* The profiler times layers in extra steps without CUDA graphs. It has its own buffers, so training is unaffected. */
struct profiler {
    struct backend *backend;
    struct cuda_pass pass;
    struct cuda_region region;
    cudaEvent_t *event;         /* timing events: (nodes + 1) for the forward pass, then (nodes + 1) for backward */
    double *forward, *backward; /* seconds per layer */
    struct layer_times *times;
};

static enum status open_profiler(struct profiler *profiler, struct backend *backend)
{
    struct cuda_region *region = &profiler->region;
    const struct model *model = backend->model;
    const size_t events = 2 * ((size_t)cuda_net_nodes(backend->net) + 1);
    TRY(DEVICE_ALLOC(region, profiler->pass.state, model->state * sizeof(float)));
    TRY(DEVICE_ALLOC(region, profiler->pass.gradients, model->parameters * sizeof(float)));
    TRY(copy_and_wait(backend, profiler->pass.state, backend->latest.state, model->state * sizeof(float)));
    profiler->pass.parameters = backend->latest.parameters;
    TRY(NEW_IN(&region->host, profiler->event, events));
    for (size_t k = 0; k < events; k++)
        TRY(cuda_region_event(region, cudaEventDefault, &profiler->event[k]));
    TRY(NEW_IN(&region->host, profiler->forward, (size_t)model->layers));
    TRY(NEW_IN(&region->host, profiler->backward, (size_t)model->layers));
    return layer_times_create(model, &profiler->times);
}

static enum status read_times(struct profiler *profiler)
{
    const struct cuda_net *net = profiler->backend->net;
    const int nodes = cuda_net_nodes(net);
    const cudaEvent_t *forward = profiler->event, *backward = forward + nodes + 1;
    for (int k = 0; k < nodes; k++) {
        const int first = cuda_net_layer(net, k), last = cuda_net_layer(net, nodes - 1 - k);
        TRY(seconds_between(forward[k], forward[k + 1], &profiler->forward[first]));
        TRY(seconds_between(backward[k], backward[k + 1], &profiler->backward[last]));
    }
    layer_times_add(profiler->times, profiler->forward, profiler->backward);
    return STATUS_OK;
}

static enum status profile_step(struct profiler *profiler)
{
    struct backend *backend = profiler->backend;
    struct cuda_pass pass = profiler->pass;
    pass.event = profiler->event;
    TRY(cuda_weights_pack(cuda_net_weights(backend->net), pass.parameters, 0, backend->model->parameters));
    TRY(cuda_net_forward(backend->net, &pass, 0, backend->model->parameters));
    pass.event = profiler->event + cuda_net_nodes(backend->net) + 1;
    TRY(cuda_net_backward(backend->net, &pass, 0, cuda_net_nodes(backend->net)));
    TRY(cuda_check(cudaStreamSynchronize(backend->stream), "waiting for a profiling step"));
    return read_times(profiler);
}

static enum status cuda_profile(struct backend *backend, struct text *text)
{
    struct profiler profiler = {.backend = backend, .region = {.device = backend->device}};
    struct text device = {};
    enum status status;
    if (backend->enqueued == 0)
        return fail(STATUS_REFUSED, "profile: no step has run yet");
    TRY(cuda_device_use(backend->device));
    TRY_TO(done, open_profiler(&profiler, backend));
    for (int k = 0; k < PROFILE_STEPS; k++)
        TRY_TO(done, profile_step(&profiler));
    backend_cuda.describe(backend, &device);
    TRY_TO(done, text_check(&device));
    TRY_TO(done, layer_times_profile(profiler.times, backend->batch, "gpu", text_string(&device), text));
done:
    finish_streams(backend);
    cuda_region_release(&profiler.region);
    layer_times_destroy(profiler.times);
    text_release(&device);
    return status;
}

/* ---- description ---- */

static void cuda_describe(struct backend *backend, struct text *text)
{
    static const char *const precisions[] = {"f32", "tf32", "bf16", "f16"};
    backend->device->ops->describe(backend->device, text);
    text_add(text, ", ");
    cuda_libraries_describe(text);
    text_addf(text, ", %s", precisions[backend->precision]);
    if (backend->precision == PRECISION_F16) {
        text_add(text, ", loss scale ");
        text_add_real(text, (double)backend->loss_scale, 9);
    }
    if (backend->deterministic)
        text_add(text, ", deterministic");
    text_add(text, ", ");
    cuda_graphs_describe(backend->graphs, text);
}

static size_t cuda_memory(struct backend *backend)
{
    return backend->region.device_bytes;
}

static void cuda_moved(struct backend *backend, struct moved *moved)
{
    cuda_net_moved(backend->net, moved);
}

const struct backend_ops backend_cuda = {
    .name = "cuda",
    .stored = true,
    .captures = true,
    .open = cuda_open,
    .close = cuda_close,
    .to_native = cuda_to_native,
    .to_canonical = cuda_to_canonical,
    .step = cuda_step,
    .upload = cuda_upload,
    .collect = cuda_collect,
    .update = cuda_update_parameters,
    .combine = cuda_combine_vectors,
    .updates_finite = cuda_updates_finite,
    .is_finite = cuda_is_finite,
    .zero = cuda_zero,
    .set_loss_scale = cuda_set_loss_scale,
    .evaluate = cuda_evaluate,
    .profile = cuda_profile,
    .describe = cuda_describe,
    .memory = cuda_memory,
    .moved = cuda_moved,
};
