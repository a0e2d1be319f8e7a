/* net.c - runs a model's layers: convolutions with cuDNN, the linear layer with cuBLAS, the rest with our kernels. */
#include "nn/cuda/net.h"

#include "base/clock.h"
#include "comm/cuda/device.h"
#include "comm/cuda/runtime.h"
#include "nn/cuda/linear.h"
#include "nn/cuda/plan.h"

static const float epsilon = 1e-5F, momentum = 0.1F; /* batch norm constants, see nn/backend.h and nn/models/model.h */

/* Filter gradients are converted to f32 whenever this many elements have gathered, while they are in the L2 cache. */
constexpr int UNPACKED_TOGETHER = 4 << 20;

/* The run-time state of a convolution or batch-norm layer. */
struct work {
    struct dnn_convolution *convolution;
    cudaEvent_t filtered; /* convolution: recorded on the filter stream after the filter gradient */
    float *statistics;    /* for each batch norm of the node: the channels' means, then 1 / their standard deviations */
};

struct cuda_net {
    const struct model *model;
    struct cuda_net_request request;
    struct cuda_region *region;
    cudaStream_t stream;
    struct cuda_plan *plan;
    struct work *work; /* [nodes] */
    struct cuda_weights *weights;
    struct cuda_linear *linear;

    unsigned char *arena;               /* one buffer for all activations and their gradients; `plan` has the offsets */
    void *workspace, *filter_workspace; /* scratch memory that all layers share, for each stream */
    cudaEvent_t fork;                   /* recorded on the compute stream before each filter gradient */
    float *statistics;                  /* storage for the `statistics` of all nodes */
    int32_t *labels;
    float *row_loss;
    uint32_t *row_rank;
    struct cuda_loss *loss;
    size_t workspace_bytes;
};

/* ---- shorthands ---- */

static const struct layer *layer_of(const struct cuda_net *net, const struct cuda_node *node)
{
    return &net->model->layer[node->layer];
}

static const struct cuda_value *input_of(const struct cuda_net *net, const struct cuda_node *node)
{
    return &net->plan->value[node->input];
}

static const struct cuda_value *output_of(const struct cuda_net *net, const struct cuda_node *node)
{
    return &net->plan->value[node->output];
}

static void *address(const struct cuda_net *net, int span)
{
    return span == CUDA_NO_SPAN ? nullptr : net->arena + net->plan->span[span].offset;
}

static void *data_of(const struct cuda_net *net, int value)
{
    return address(net, net->plan->value[value].span);
}

static size_t parameter_offset(const struct cuda_net *net, const struct layer *layer)
{
    return layer->tensors > 0 ? net->model->tensor[layer->first_tensor].offset : 0;
}

static struct cuda_shape shape_of(const struct cuda_net *net, const struct layer *layer)
{
    return (struct cuda_shape){.images = net->request.batch,
                               .height = layer->in_height,
                               .width = layer->in_width,
                               .channels = layer->in_channels};
}

static int norms_of(const struct cuda_node *node)
{
    if (node->kind != CUDA_NORM)
        return 0;
    return node->second_norm >= 0 ? 2 : 1;
}

static struct cuda_linear_shape product_of(const struct cuda_net *net, const struct layer *layer)
{
    return (struct cuda_linear_shape){
        .rows = net->request.batch, .inputs = layer->in_channels, .outputs = layer->out_channels};
}

/* ---- creation ---- */

static size_t larger(size_t a, size_t b)
{
    return a > b ? a : b;
}

static struct dnn_convolution_request convolution_of(const struct cuda_net *net, const struct cuda_node *node)
{
    const struct layer *layer = layer_of(net, node);
    const struct cuda_net_request *request = &net->request;
    return (struct dnn_convolution_request){
        .name = layer->name,
        .type = request->storage,
        .tf32 = request->tf32,
        .batch = request->batch,
        .in_channels = (int)input_of(net, node)->channels,
        .in_height = layer->in_height,
        .in_width = layer->in_width,
        .out_channels = layer->out_channels,
        .kernel_height = layer->kernel,
        .kernel_width = layer->kernel,
        .stride = layer->stride,
        .padding = layer->padding,
        .no_backward_data = node->input_gradient == CUDA_NO_SPAN,
        .deterministic = request->deterministic,
        .workspace_cap = request->workspace,
    };
}

/* Return the largest amount of scratch memory that any layer needs on the compute stream. */
static size_t workspace_of(const struct cuda_net *net)
{
    size_t bytes = 0;
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        const struct cuda_shape shape = shape_of(net, layer_of(net, node));
        if (node->kind == CUDA_CONV) {
            bytes = larger(bytes, dnn_direction_workspace(net->work[k].convolution, DNN_FORWARD));
            bytes = larger(bytes, dnn_direction_workspace(net->work[k].convolution, DNN_BACKWARD_DATA));
        } else if (node->kind == CUDA_NORM) {
            bytes = larger(bytes, cuda_norm_workspace(&shape));
        }
    }
    return bytes;
}

static size_t filter_workspace_of(const struct cuda_net *net)
{
    size_t bytes = 0;
    for (int k = 0; k < net->plan->nodes; k++) {
        if (net->plan->node[k].kind == CUDA_CONV)
            bytes = larger(bytes, dnn_direction_workspace(net->work[k].convolution, DNN_BACKWARD_FILTER));
    }
    return bytes;
}

/* A deterministic run must get the same engines at each start, so its limit ignores what other processes use. */
static enum status limit_workspace(struct cuda_net *net)
{
    size_t left = 0, total = 0;
    if (net->request.workspace > 0)
        return STATUS_OK;
    TRY(cuda_check(cudaMemGetInfo(&left, &total), "reading the free memory"));
    const size_t room = net->request.deterministic ? total : left;
    net->request.workspace = dnn_workspace_cap(room > net->plan->bytes ? room - net->plan->bytes : 0);
    return STATUS_OK;
}

static enum status make_work(struct cuda_net *net, size_t *channels)
{
    TRY(NEW_IN(&net->region->host, net->work, (size_t)net->plan->nodes));
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        const struct dnn_convolution_request convolution = convolution_of(net, node);
        if (node->kind == CUDA_CONV) {
            TRY(dnn_convolution_create(net->request.dnn, &convolution, &net->work[k].convolution));
            TRY(cuda_region_event(net->region, cudaEventDisableTiming, &net->work[k].filtered));
        }
        *channels += (size_t)norms_of(node) * output_of(net, node)->channels;
    }
    net->workspace_bytes = larger(workspace_of(net), filter_workspace_of(net));
    return cuda_region_event(net->region, cudaEventDisableTiming, &net->fork);
}

static void assign_statistics(struct cuda_net *net)
{
    float *next = net->statistics;
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        net->work[k].statistics = next;
        next += 2 * (size_t)norms_of(node) * output_of(net, node)->channels;
    }
}

static enum status allocate(struct cuda_net *net, size_t channels)
{
    const size_t rows = (size_t)net->request.batch;
    TRY(DEVICE_ALLOC(net->region, net->arena, net->plan->bytes));
    TRY(DEVICE_ALLOC(net->region, net->statistics, 2 * channels * sizeof(float)));
    TRY(DEVICE_ALLOC(net->region, net->labels, rows * sizeof(int32_t)));
    TRY(DEVICE_ALLOC(net->region, net->row_loss, rows * sizeof(float)));
    TRY(DEVICE_ALLOC(net->region, net->row_rank, rows * sizeof(uint32_t)));
    TRY(DEVICE_ALLOC(net->region, net->loss, sizeof(struct cuda_loss)));
    TRY(DEVICE_ALLOC(net->region, net->workspace, net->workspace_bytes));
    assign_statistics(net);
    return STATUS_OK;
}

/* ---- choosing convolution engines ---- */

static size_t filter_bytes(const struct cuda_net *net, const struct cuda_node *node)
{
    const struct layer *layer = layer_of(net, node);
    return (size_t)layer->out_channels * (size_t)layer->kernel * (size_t)layer->kernel * input_of(net, node)->channels *
           dtype_size(net->request.storage);
}

/* Choose a cuDNN engine for each convolution by benchmarking. Once the time `until` has passed, the remaining
 * convolutions use the first engine that works. */
static enum status choose_all(struct cuda_net *net, void *w, void *dw, uint64_t until)
{
    const struct cuda_net_request *request = &net->request;
    int untimed = 0;
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        struct dnn_convolution *convolution = net->work[k].convolution;
        if (node->kind != CUDA_CONV || !dnn_convolution_undecided(convolution))
            continue;
        const struct dnn_buffers buffers = {.x = data_of(net, node->input),
                                            .w = w,
                                            .y = data_of(net, node->output),
                                            .dw = dw,
                                            .workspace = net->workspace,
                                            .workspace_bytes = net->workspace_bytes};
        const bool in_time = request->patience <= 0 || clock_ns() < until;
        untimed += !request->deterministic && !in_time;
        TRY(dnn_convolution_choose(convolution, &buffers, !request->deterministic && in_time));
    }
    if (untimed > 0)
        dnn_warn(request->dnn,
                 "%d convolutions were not timed within %.3g s and use the first engine that runs: to time them, "
                 "set CHORALE_DEADLINE to more seconds, or raise --deadline= if you pass it",
                 untimed, request->patience);
    return STATUS_OK;
}

static size_t largest_filter(const struct cuda_net *net)
{
    size_t bytes = 0;
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        if (node->kind == CUDA_CONV)
            bytes = larger(bytes, filter_bytes(net, node));
    }
    return bytes;
}

/* Replace the workspace of the candidates by those that the chosen cuDNN engines need. */
static enum status fit_workspace(struct cuda_net *net)
{
    cuda_region_free(net->region, &net->workspace);
    net->workspace_bytes = workspace_of(net);
    TRY(DEVICE_ALLOC(net->region, net->workspace, net->workspace_bytes));
    return DEVICE_ALLOC(net->region, net->filter_workspace, filter_workspace_of(net));
}

/* Choose a cuDNN engine for each convolution. The engines are run here to detect faulty ones before training. */
static enum status choose_convolutions(struct cuda_net *net, uint64_t until)
{
    void *w = nullptr, *dw = nullptr; /* scratch filters and their gradients */
    TRY(DEVICE_ALLOC(net->region, w, largest_filter(net)));
    TRY(DEVICE_ALLOC(net->region, dw, largest_filter(net)));
    TRY(choose_all(net, w, dw, until));
    cuda_region_free(net->region, &w);
    cuda_region_free(net->region, &dw);
    return fit_workspace(net);
}

/* ---- life cycle and accessors ---- */

enum status cuda_net_create(const struct cuda_net_request *request, struct cuda_net **net)
{
    constexpr int PIXEL_BYTES = 16;
    const uint64_t until = clock_ns() + (uint64_t)(request->patience * 1e9);
    const int unit = PIXEL_BYTES / (int)dtype_size(request->storage);
    const struct cuda_plan_request plan = {.model = request->model,
                                           .batch = request->batch,
                                           .storage = request->storage,
                                           .image_channels = (request->model->channels + unit - 1) / unit * unit};
    struct cuda_region *region = request->region;
    size_t channels = 0;
    TRY(NEW_IN(&region->host, *net, 1));
    struct cuda_net *made = *net;
    *made = (struct cuda_net){
        .model = request->model, .request = *request, .region = region, .stream = cuda_device_stream(region->device)};
    TRY(cuda_plan_create(&plan, &region->host, &made->plan));
    TRY(cuda_weights_create(region, request->model, request->storage, plan.image_channels, &made->weights));
    TRY(cuda_linear_open(region, request->storage, request->tf32, &made->linear));
    TRY(limit_workspace(made));
    TRY(make_work(made, &channels));
    dnn_warn_of_workspace(request->dnn);
    TRY(allocate(made, channels));
    return choose_convolutions(made, until);
}

void cuda_net_destroy(struct cuda_net *net)
{
    if (net == nullptr)
        return;
    for (int k = 0; net->work != nullptr && k < net->plan->nodes; k++)
        dnn_convolution_destroy(net->work[k].convolution);
    cuda_linear_close(net->linear);
}

struct cuda_net_input cuda_net_input(const struct cuda_net *net)
{
    return (struct cuda_net_input){.storage = net->request.storage,
                                   .channels = (int)net->plan->value[0].channels,
                                   .images = data_of(net, 0),
                                   .labels = net->labels};
}

struct cuda_weights *cuda_net_weights(const struct cuda_net *net)
{
    return net->weights;
}

void cuda_net_set_loss_scale(struct cuda_net *net, float scale)
{
    net->request.loss_scale = scale;
}

const struct cuda_loss *cuda_net_loss(const struct cuda_net *net)
{
    return net->loss;
}

int cuda_net_nodes(const struct cuda_net *net)
{
    return net->plan->nodes;
}

int cuda_net_layer(const struct cuda_net *net, int k)
{
    return net->plan->node[k].layer;
}

/* ---- forward ---- */

/* Describe batch norm i of node k, with the arrays that `pass` has. */
static struct cuda_norm_input norm_input_of(const struct cuda_net *net, int k, int i, const struct cuda_pass *pass)
{
    const struct cuda_node *node = &net->plan->node[k];
    const struct layer *layer = &net->model->layer[i == 0 ? node->layer : node->second_norm];
    const size_t channels = (size_t)layer->out_channels, offset = parameter_offset(net, layer);
    float *statistics = net->work[k].statistics + 2 * (size_t)i * channels;
    struct cuda_norm_input input = {.x = data_of(net, i == 0 ? node->input : node->second),
                                    .gamma = pass->parameters + offset,
                                    .beta = pass->parameters + offset + channels,
                                    .mean = statistics,
                                    .inverse = statistics + channels,
                                    .running_mean = pass->state + layer->state_offset,
                                    .running_variance = pass->state + layer->state_offset + channels,
                                    .dx = address(net, i == 0 ? node->input_gradient : node->gradient)};
    if (pass->gradients != nullptr) {
        input.dgamma = pass->gradients + offset;
        input.dbeta = pass->gradients + offset + channels;
    }
    return input;
}

static struct cuda_norm norm_of(const struct cuda_net *net, int k, const struct cuda_pass *pass)
{
    const struct cuda_node *node = &net->plan->node[k];
    struct cuda_norm norm = {.storage = net->request.storage,
                             .shape = shape_of(net, layer_of(net, node)),
                             .inputs = norms_of(node),
                             .epsilon = epsilon,
                             .relu = node->relu,
                             .pool = node->pool,
                             .saved = address(net, node->kept),
                             .workspace = net->workspace};
    for (int i = 0; i < norm.inputs; i++)
        norm.input[i] = norm_input_of(net, k, i, pass);
    return norm;
}

static enum status forward_norm(struct cuda_net *net, int k, const struct cuda_pass *pass, bool training)
{
    const struct cuda_node *node = &net->plan->node[k];
    const struct cuda_norm norm = norm_of(net, k, pass);
    const bool has_addend = node->second >= 0 && node->second_norm < 0;
    const struct cuda_norm_forward forward = {.addend = has_addend ? data_of(net, node->second) : nullptr,
                                              .y = data_of(net, node->output),
                                              .momentum = momentum};
    return cuda_launched(training ? cuda_norm_forward(net->stream, &norm, &forward)
                                  : cuda_norm_infer(net->stream, &norm, &forward),
                         "batch norm");
}

/* The loss kernel adds the bias. */
static enum status forward_linear(struct cuda_net *net, const struct cuda_node *node, const float *parameters)
{
    const struct layer *layer = layer_of(net, node);
    const struct cuda_linear_shape shape = product_of(net, layer);
    return cuda_linear_forward(net->linear, &shape, data_of(net, node->input),
                               cuda_weights_read(net->weights, parameters, layer->first_tensor),
                               data_of(net, node->output));
}

static enum status forward_node(struct cuda_net *net, int k, const struct cuda_pass *pass, bool training)
{
    const struct cuda_node *node = &net->plan->node[k];
    const struct layer *layer = layer_of(net, node);
    const struct cuda_shape shape = shape_of(net, layer);
    const enum dtype storage = net->request.storage;
    const void *x = data_of(net, node->input);
    void *y = data_of(net, node->output);
    switch (node->kind) {
    case CUDA_CONV:
        return dnn_convolution_forward(net->work[k].convolution, x,
                                       cuda_weights_read(net->weights, pass->parameters, layer->first_tensor), y,
                                       net->workspace);
    case CUDA_NORM:
        return forward_norm(net, k, pass, training);
    case CUDA_AVERAGE_POOL:
        return cuda_launched(cuda_average_pool_forward(net->stream, storage, &shape, x, y), "average pool");
    case CUDA_LINEAR:
        return forward_linear(net, node, pass->parameters);
    }
    return STATUS_OK;
}

static enum status wait_for_streams(const struct cuda_net *net)
{
    TRY(cuda_check(cudaStreamSynchronize(net->stream), "waiting for the layer"));
    return cuda_check(cudaStreamSynchronize(net->request.filter_stream), "waiting for the layer");
}

/* Add the name of node k's layer to any error that lacks the name. In synchronous mode, first wait for the node. */
static enum status after_node(struct cuda_net *net, int k, enum status status, const char *direction)
{
    const struct cuda_node *node = &net->plan->node[k];
    const bool named = status < 0 && node->kind == CUDA_CONV;
    if (status >= 0 && net->request.synchronous)
        status = wait_for_streams(net);
    if (status < 0 && !named)
        return fail_context(status, "layer %s, %s", layer_of(net, node)->name, direction);
    return status;
}

static enum status record(const struct cuda_net *net, const struct cuda_pass *pass, int event)
{
    if (pass->event == nullptr)
        return STATUS_OK;
    return cuda_check(cudaEventRecord(pass->event[event], net->stream), "recording a layer's event");
}

static enum status forward(struct cuda_net *net, const struct cuda_pass *pass, size_t from, size_t to, bool training)
{
    const int begin = from > 0 ? cuda_net_needs(net, from) : 0, end = cuda_net_needs(net, to);
    TRY(record(net, pass, begin));
    for (int k = begin; k < end; k++) {
        TRY(after_node(net, k, forward_node(net, k, pass, training), "forward"));
        TRY(record(net, pass, k + 1));
    }
    return STATUS_OK;
}

static enum status loss(struct cuda_net *net, const struct cuda_pass *pass, size_t rows, bool training)
{
    const struct cuda_node *linear = &net->plan->node[net->plan->nodes - 1];
    const struct tensor *bias = &net->model->tensor[layer_of(net, linear)->first_tensor + 1];
    float *products = data_of(net, linear->output);
    const struct cuda_cross_entropy entropy = {
        .products = products,
        .bias = pass->parameters + bias->offset,
        .labels = net->labels,
        .rows = rows,
        .classes = (size_t)net->model->classes,
        .smoothing = training ? net->request.label_smoothing : 0,
        .scale = net->request.loss_scale / (float)rows,
        .gradient = training ? products : nullptr,
        .stored_gradient = address(net, linear->gradient),
        .storage = net->request.storage,
        .row_loss = net->row_loss,
        .row_rank = net->row_rank,
        .loss = net->loss,
    };
    return cuda_launched(cuda_cross_entropy(net->stream, &entropy), "loss kernel");
}

enum status cuda_net_forward(struct cuda_net *net, const struct cuda_pass *pass, size_t from, size_t to)
{
    TRY(forward(net, pass, from, to, true));
    return to < net->model->parameters ? STATUS_OK : loss(net, pass, (size_t)net->request.batch, true);
}

enum status cuda_net_evaluate(struct cuda_net *net, const struct cuda_pass *pass, int count)
{
    TRY(forward(net, pass, 0, net->model->parameters, false));
    return loss(net, pass, (size_t)count, false);
}

/* ---- backward ---- */

/* The state of one call of cuda_net_backward(). */
struct backward {
    const struct cuda_pass *pass;
    int first_convolution; /* the node at which the call ends its work on the filter stream, or -1 */
    size_t packed_end; /* the filter gradients below this offset have yet to be converted; 0: none has been computed */
};

static enum status await(cudaStream_t stream, cudaEvent_t event)
{
    return cuda_check(cudaStreamWaitEvent(stream, event, 0), "making a stream wait for another");
}

/* Enqueue the filter gradient of node k on the filter stream, behind the event `fork`. */
static enum status backward_filter(struct cuda_net *net, int k, struct backward *backward)
{
    const struct cuda_node *node = &net->plan->node[k];
    const int t = layer_of(net, node)->first_tensor;
    const struct tensor *filter = &net->model->tensor[t];
    const cudaStream_t stream = net->request.filter_stream;
    float *gradients = backward->pass->gradients;
    TRY(await(stream, net->fork));
    TRY(dnn_convolution_backward_filter(net->work[k].convolution, data_of(net, node->input),
                                        address(net, node->gradient), cuda_weights_gradient(net->weights, gradients, t),
                                        net->filter_workspace));
    if (backward->packed_end == 0)
        backward->packed_end = filter->offset + filter->count;
    if (k == backward->first_convolution || backward->packed_end - filter->offset >= UNPACKED_TOGETHER) {
        TRY(cuda_weights_unpack(net->weights, stream, gradients, filter->offset, backward->packed_end,
                                1 / net->request.loss_scale));
        backward->packed_end = 0;
    }
    return cuda_check(cudaEventRecord(net->work[k].filtered, stream), "recording the end of a filter gradient");
}

/* The gradient of the input is enqueued first, because the next layers wait for it. */
static enum status backward_convolution(struct cuda_net *net, int k, struct backward *backward)
{
    const struct cuda_node *node = &net->plan->node[k];
    const void *w = cuda_weights_read(net->weights, backward->pass->parameters, layer_of(net, node)->first_tensor);
    TRY(cuda_check(cudaEventRecord(net->fork, net->stream), "recording the start of a filter gradient"));
    if (node->input_gradient != CUDA_NO_SPAN)
        TRY(dnn_convolution_backward_data(net->work[k].convolution, w, address(net, node->gradient),
                                          address(net, node->input_gradient), net->workspace));
    return backward_filter(net, k, backward);
}

static enum status backward_norm(struct cuda_net *net, int k, const struct cuda_pass *pass)
{
    const struct cuda_node *node = &net->plan->node[k];
    const struct cuda_norm norm = norm_of(net, k, pass);
    const struct cuda_norm_backward backward = {
        .dy = address(net, node->gradient), .more = address(net, node->more), .scale = 1 / net->request.loss_scale};
    return cuda_launched(cuda_norm_backward(net->stream, &norm, &backward), "batch norm");
}

/* The bias gradient is computed from the layer's output buffer, where the loss kernel has stored dy as f32. */
static enum status backward_linear(struct cuda_net *net, const struct cuda_node *node, const struct cuda_pass *pass)
{
    const struct layer *layer = layer_of(net, node);
    const struct cuda_linear_shape shape = product_of(net, layer);
    const struct tensor *weight = &net->model->tensor[layer->first_tensor], *bias = weight + 1;
    const float scale = 1 / net->request.loss_scale;
    const void *dy = address(net, node->gradient);
    TRY(cuda_linear_backward_weights(net->linear, &shape, dy, data_of(net, node->input), scale,
                                     pass->gradients + weight->offset));
    TRY(cuda_launched(cuda_bias_gradient(net->stream, data_of(net, node->output), pass->gradients + bias->offset,
                                         (size_t)shape.rows, (size_t)shape.outputs, scale),
                      "bias"));
    if (node->input_gradient == CUDA_NO_SPAN)
        return STATUS_OK;
    return cuda_linear_backward_data(net->linear, &shape, dy,
                                     cuda_weights_read(net->weights, pass->parameters, layer->first_tensor),
                                     address(net, node->input_gradient));
}

/* If the node's output feeds two layers, add the gradients from both. Batch norms add them in their own kernel. */
static enum status join_gradients(struct cuda_net *net, const struct cuda_node *node)
{
    if (node->more == CUDA_NO_SPAN || node->kind == CUDA_NORM)
        return STATUS_OK;
    void *gradient = address(net, node->gradient);
    const void *const terms[] = {gradient, address(net, node->more)};
    return cuda_launched(
        cuda_reduce(net->stream, net->request.storage, REDUCE_SUM, gradient, terms, 2, output_of(net, node)->count, 1),
        "adding two gradients");
}

static enum status backward_node(struct cuda_net *net, int k, struct backward *backward)
{
    const struct cuda_node *node = &net->plan->node[k];
    const struct cuda_shape shape = shape_of(net, layer_of(net, node));
    const enum dtype storage = net->request.storage;
    const void *dy = address(net, node->gradient);
    void *dx = address(net, node->input_gradient);
    TRY(join_gradients(net, node));
    switch (node->kind) {
    case CUDA_CONV:
        return backward_convolution(net, k, backward);
    case CUDA_NORM:
        return backward_norm(net, k, backward->pass);
    case CUDA_AVERAGE_POOL:
        if (dx == nullptr)
            return STATUS_OK;
        return cuda_launched(cuda_average_pool_backward(net->stream, storage, &shape, dy, dx), "average pool");
    case CUDA_LINEAR:
        return backward_linear(net, node, backward->pass);
    }
    return STATUS_OK;
}

/* Return the offset at which the parameters of a layer end, or 0 if it has none. */
static size_t parameter_end(const struct cuda_net *net, int k)
{
    if (k < 0 || net->model->layer[k].tensors == 0)
        return 0;
    const struct layer *layer = &net->model->layer[k];
    const struct tensor *last = &net->model->tensor[layer->first_tensor + layer->tensors - 1];
    return last->offset + last->count;
}

int cuda_net_needs(const struct cuda_net *net, size_t offset)
{
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct cuda_node *node = &net->plan->node[k];
        if (parameter_end(net, node->layer) > offset || parameter_end(net, node->second_norm) > offset)
            return k;
    }
    return net->plan->nodes;
}

static int first_convolution(const struct cuda_net *net, int begin, int end)
{
    for (int k = begin; k < end; k++) {
        if (net->plan->node[k].kind == CUDA_CONV)
            return k;
    }
    return -1;
}

enum status cuda_net_backward(struct cuda_net *net, const struct cuda_pass *pass, int begin, int end)
{
    const int nodes = net->plan->nodes;
    struct backward backward = {.pass = pass, .first_convolution = first_convolution(net, begin, end)};
    if (end == nodes)
        TRY(record(net, pass, 0));
    for (int k = end - 1; k >= begin; k--) {
        const int overdue = k + CUDA_FILTER_LAG + 1; /* From here on, the plan reuses the operands of this node. */
        if (overdue < end && net->plan->node[overdue].kind == CUDA_CONV)
            TRY(await(net->stream, net->work[overdue].filtered));
        TRY(after_node(net, k, backward_node(net, k, &backward), "backward"));
        if (k == begin && backward.first_convolution >= 0)
            TRY(await(net->stream, net->work[backward.first_convolution].filtered));
        TRY(record(net, pass, nodes - k));
    }
    return STATUS_OK;
}

void cuda_net_moved(const struct cuda_net *net, struct moved *moved)
{
    cuda_plan_moved(net->plan, moved);
}
