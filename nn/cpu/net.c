/* net.c - executes a plan (plan.h). Most 3x3 convolutions use winograd.h, and with AVX-512 most 1x1 convolutions use
 * pointwise.h. Other convolutions and linear layers use oneDNN, and the remaining layers use our own kernels. */
#include "nn/cpu/net.h"

#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/memory.h"
#include "nn/cpu/bias.h"
#include "nn/cpu/kernels.h"
#include "nn/cpu/norm.h"
#include "nn/cpu/onednn.h"
#include "nn/cpu/plan.h"
#include "nn/cpu/pointwise.h"
#include "nn/cpu/pool.h"
#include "nn/cpu/windows.h"
#include "nn/cpu/winograd.h"

/* Run-time state of a node (a layer or a group of fused layers). Each kind of layer uses only some of the fields. */
struct work {
    struct conv *conv;
    struct conv *weights_conv;  /* optional im2col variant of `conv`, used only for the weight gradient */
    bool im2col;                /* `conv` uses im2col */
    struct winograd winograd;   /* used if winograd.tile > 0; `conv` then only converts the weight layout */
    struct pointwise pointwise; /* likewise, if pointwise.source is set */
    struct windows windows;
    struct norm norm;
    struct pool pool;
    size_t complete_from; /* after this node's backward pass, gradients[complete_from..] are final */
    /* The buffers for the gradients of the output (`gradient` + `more`) and of the input; the last two may be NULL. */
    float *gradient, *more, *into;
    bool joins;  /* this convolution uses pointwise_backward_join() */
    bool joined; /* `gradient` comes from there, so it is complete and has passed this batch norm's ReLU */
};

struct net {
    struct region tables; /* memory pool for the plan and the per-layer bookkeeping */
    struct plan *plan;
    const struct model *model;
    const struct kernels *kernels;
    struct onednn *library;
    struct work *work; /* [nodes] */
    int threads;
    bool onednn_pointwise;

    float **gradient;  /* the plan's gradient buffers */
    float *columns;    /* im2col or Winograd scratch, shared by all convolutions */
    float *rearranged; /* reordered weights for backward-data, shared by all convolutions */
    void *scratch;     /* oneDNN's scratchpad */
    size_t most_channels, columns_count, rearranged_bytes, scratch_bytes;
    const struct worker_sums *sums;
    double *exchanged; /* allreduce buffer for synchronised batch norm, shared by all layers */
    struct norm_share share;

    void *memory; /* one allocation that holds the buffers above and all layer outputs */
    size_t memory_bytes;
    struct net_seconds seconds;
};

/* ---- creation ---- */

static size_t larger(size_t a, size_t b)
{
    return a > b ? a : b;
}

static const struct layer *layer_of(const struct net *net, const struct node *node)
{
    return &net->model->layer[node->layer];
}

static const struct value *input_of(const struct net *net, const struct node *node)
{
    return &net->plan->value[node->input];
}

static const struct value *output_of(const struct net *net, const struct node *node)
{
    return &net->plan->value[node->output];
}

static size_t parameter_offset(const struct net *net, const struct layer *layer)
{
    return layer->tensors > 0 ? net->model->tensor[layer->first_tensor].offset : 0;
}

static size_t parameter_end(const struct net *net, const struct layer *layer)
{
    if (layer->tensors == 0)
        return 0;
    const struct tensor *last = &net->model->tensor[layer->first_tensor + layer->tensors - 1];
    return last->offset + last->count;
}

static size_t weights_of(const struct net *net, const struct layer *layer)
{
    return net->model->tensor[layer->first_tensor].count;
}

static struct conv_shape shape_of(const struct net *net, const struct node *node)
{
    const struct layer *layer = layer_of(net, node);
    return (struct conv_shape){
        .name = layer->name,
        .batch = (int)input_of(net, node)->images,
        .in_channels = layer->in_channels,
        .out_channels = layer->out_channels,
        .in_height = layer->in_height,
        .in_width = layer->in_width,
        .out_height = layer->out_height,
        .out_width = layer->out_width,
        .kernel = layer->kernel,
        .stride = layer->stride,
        .padding = layer->padding,
        .plain_source = input_of(net, node)->block == 1,
        .forward = true,
        .weights_gradient = true,
        .data_gradient = node->input_gradient >= 0,
    };
}

static enum status set_windows(struct net *net, const struct node *node, struct work *work)
{
    const struct layer *layer = layer_of(net, node);
    work->windows = (struct windows){.source = input_of(net, node),
                                     .columns = *output_of(net, node),
                                     .kernel = (size_t)layer->kernel,
                                     .stride = (size_t)layer->stride,
                                     .padding = (size_t)layer->padding,
                                     .threads = net->threads};
    work->windows.columns.channels = (size_t)layer->in_channels * (size_t)(layer->kernel * layer->kernel);
    work->windows.columns.data = nullptr;
    size_t count = 0;
    if (ckd_mul(&count, output_of(net, node)->images * value_pixels(output_of(net, node)),
                work->windows.columns.channels))
        return fail(STATUS_USAGE, "layer %s: the batch is too large", layer->name);
    net->columns_count = larger(net->columns_count, count);
    return STATUS_OK;
}

/* Create a convolution that treats the whole batch as one row of pixels (the folded layout of value.h). Only 1x1
 * convolutions with stride 1 can read such a row directly. All others need im2col. */
static enum status make_folded_conv(struct net *net, const struct node *node, struct work *work)
{
    const struct layer *layer = layer_of(net, node);
    const struct value *out = output_of(net, node);
    struct conv_shape shape = shape_of(net, node);
    work->im2col = layer->kernel != 1 || layer->stride != 1 || !input_of(net, node)->folded;
    if (work->im2col)
        TRY(set_windows(net, node, work));
    shape.columns = true;
    shape.batch = shape.out_height = 1;
    shape.out_width = (int)(out->images * value_pixels(out));
    return conv_create(net->library, &shape, &work->conv);
}

static enum status make_weights_conv(struct net *net, const struct node *node, struct work *work)
{
    struct conv_shape shape = shape_of(net, node);
    shape.columns = true;
    shape.forward = shape.data_gradient = false;
    TRY(conv_create(net->library, &shape, &work->weights_conv));
    if (conv_same_order(work->conv, work->weights_conv))
        return set_windows(net, node, work);
    conv_destroy(work->weights_conv);
    work->weights_conv = nullptr;
    return STATUS_OK;
}

/* Our own kernels need oneDNN only to convert the layout of the weights. */
static enum status make_converter(struct net *net, const struct node *node, struct work *work)
{
    struct conv_shape shape = shape_of(net, node);
    shape.columns = true;
    shape.forward = shape.weights_gradient = shape.data_gradient = false;
    return conv_create(net->library, &shape, &work->conv);
}

static enum status make_winograd(struct net *net, const struct node *node, struct work *work, int tile)
{
    size_t count = 0;
    work->winograd = (struct winograd){.source = input_of(net, node),
                                       .result = output_of(net, node),
                                       .tile = tile,
                                       .stride = layer_of(net, node)->stride,
                                       .threads = net->threads};
    TRY(make_converter(net, node, work));
    TRY(winograd_scratch(&work->winograd, &count));
    net->columns_count = larger(net->columns_count, count);
    return STATUS_OK;
}

/* With stride 2 and many channels, Winograd saves less than the transform of its weights costs (measured on Skylake). */
static bool uses_pointwise(const struct net *net, const struct node *node)
{
    constexpr int MANY = 512;
    const struct layer *layer = layer_of(net, node);
    const bool wide = layer->kernel == 3 && layer->stride == 2 && layer->in_channels >= MANY;
    return !net->onednn_pointwise && (wide || (layer->kernel == 1 && layer->padding == 0)) &&
           pointwise_supported(input_of(net, node), output_of(net, node));
}

static enum status make_pointwise(struct net *net, const struct node *node, struct work *work)
{
    const struct value *in = input_of(net, node), *out = output_of(net, node);
    work->im2col = layer_of(net, node)->kernel != 1 || layer_of(net, node)->stride != 1 || in->folded != out->folded;
    if (work->im2col)
        TRY(set_windows(net, node, work));
    work->pointwise = (struct pointwise){
        .source = work->im2col ? &work->windows.columns : in, .result = out, .threads = net->threads};
    net->rearranged_bytes = larger(net->rearranged_bytes, pointwise_scratch(&work->pointwise) * sizeof(float));
    return make_converter(net, node, work);
}

static enum status make_conv(struct net *net, const struct node *node, struct work *work)
{
    const struct layer *layer = layer_of(net, node);
    const bool padded_3x3 = layer->kernel == 3 && layer->padding == 1;
    const int tile = padded_3x3 ? winograd_tile(input_of(net, node), output_of(net, node), layer->stride) : 0;
    if (uses_pointwise(net, node))
        return make_pointwise(net, node, work);
    if (tile > 0)
        return make_winograd(net, node, work, tile);
    bool middle = layer->out_height <= COLUMN_SIDE && layer->out_width <= COLUMN_SIDE;
    struct conv_shape shape = shape_of(net, node);
    if (output_of(net, node)->folded) {
        TRY(make_folded_conv(net, node, work));
    } else {
        TRY(conv_create(net->library, &shape, &work->conv));
        if (middle && layer->kernel == 3 && !shape.plain_source)
            TRY(make_weights_conv(net, node, work));
    }
    net->scratch_bytes = larger(net->scratch_bytes, conv_scratch_bytes(work->conv));
    net->rearranged_bytes = larger(net->rearranged_bytes, conv_rearranged_bytes(work->conv));
    if (work->weights_conv)
        net->scratch_bytes = larger(net->scratch_bytes, conv_scratch_bytes(work->weights_conv));
    return STATUS_OK;
}

static enum status make_work(struct net *net)
{
    size_t end = 0; /* offset just past the parameters of nodes 0 to k - 1 */
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct node *node = &net->plan->node[k];
        const struct layer *layer = layer_of(net, node);
        struct work *work = &net->work[k];
        work->complete_from = end;
        net->most_channels = larger(net->most_channels, output_of(net, node)->channels);
        for (int t = layer->first_tensor; t < layer->first_tensor + layer->tensors; t++)
            end = larger(end, net->model->tensor[t].offset + net->model->tensor[t].count);
        work->norm = (struct norm){.kernels = net->kernels,
                                   .threads = net->threads,
                                   .x = input_of(net, node),
                                   .sums = net->sums,
                                   .share = &net->share};
        work->pool = (struct pool){.kernels = net->kernels,
                                   .threads = net->threads,
                                   .x = input_of(net, node),
                                   .y = output_of(net, node),
                                   .kernel = (size_t)layer->kernel,
                                   .padding = (size_t)layer->padding};
        if (node->kind == LAYER_CONV)
            TRY(make_conv(net, node, work));
    }
    return STATUS_OK;
}

/* A bump allocator. With a NULL base it only counts bytes. */
struct carver {
    char *base;
    size_t used;
    bool overflow;
};

static void *carve(struct carver *carver, size_t count, size_t size)
{
    constexpr int LINE = 64;
    size_t bytes = 0, start = carver->used;
    if (ckd_mul(&bytes, count, size) || ckd_add(&bytes, bytes, LINE - 1) ||
        ckd_add(&carver->used, carver->used, bytes / LINE * LINE))
        carver->overflow = true;
    return carver->base ? carver->base + start : nullptr;
}

static void carve_work(struct net *net, struct carver *carver, int k)
{
    const struct node *node = &net->plan->node[k];
    struct work *work = &net->work[k];
    struct value *output = &net->plan->value[node->output];
    output->data = carve(carver, output->count, sizeof *output->data);
    if (node->kind == LAYER_BATCH_NORM) {
        size_t channels = output->channels;
        work->norm.mean = carve(carver, channels, sizeof(float));
        work->norm.inverse = carve(carver, channels, sizeof(float));
        work->norm.scale = carve(carver, channels, sizeof(float));
        work->norm.shift = carve(carver, channels, sizeof(float));
        work->norm.exchanged = net->exchanged;
    } else if (node->kind == LAYER_MAX_POOL) {
        work->pool.which = carve(carver, output->count, sizeof *work->pool.which);
    }
}

static void carve_all(struct net *net, struct carver *carver)
{
    struct plan *plan = net->plan;
    if (net->sums != nullptr)
        net->exchanged = carve(carver, norm_exchanged(net->most_channels), sizeof(double));
    if (!plan->plain_images)
        plan->value[0].data = carve(carver, plan->value[0].count, sizeof(float));
    for (int k = 0; k < plan->nodes; k++)
        carve_work(net, carver, k);
    for (int k = 0; k < plan->buffers; k++)
        net->gradient[k] = carve(carver, plan->buffer[k], sizeof(float));
    net->columns = carve(carver, net->columns_count, sizeof(float));
    net->rearranged = carve(carver, net->rearranged_bytes, 1);
    net->scratch = carve(carver, net->scratch_bytes, 1);
}

static int producer_of(const struct plan *plan, int value)
{
    int k = plan->nodes - 1;
    while (k >= 0 && plan->node[k].output != value)
        k--;
    return k;
}

/* Memory limits the backward pass of the batch norm that ends a residual block. Node k may be the 1x1 convolution that
 * computes the second gradient of such a block's output. It then also adds the first gradient and applies the ReLU. The
 * batch norm overwrites its input with that input's gradient, so it touches two tensors instead of four. */
static void join_gradients(struct net *net, int k)
{
    const struct plan *plan = net->plan;
    const int end = producer_of(plan, plan->node[k].input);
    if (net->work[k].pointwise.source == nullptr || net->work[k].im2col || end < 0)
        return;
    const struct node *norm = &plan->node[end];
    if (norm->second < 0 || !norm->relu || norm->more != plan->node[k].input_gradient)
        return;
    net->work[k].joins = net->work[end].joined = true;
    net->work[k].into = net->work[end].gradient;
    net->work[end].more = nullptr;
    const int before = producer_of(plan, norm->input);
    if (before >= 0 && plan->node[before].kind == LAYER_CONV && !plan->node[before].relu && plan->node[before].more < 0)
        net->work[end].into = net->work[before].gradient = input_of(net, norm)->data;
}

static void assign_gradients(struct net *net)
{
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct node *node = &net->plan->node[k];
        net->work[k].gradient = net->gradient[node->gradient];
        net->work[k].more = node->more < 0 ? nullptr : net->gradient[node->more];
        net->work[k].into = node->input_gradient < 0 ? nullptr : net->gradient[node->input_gradient];
        join_gradients(net, k);
    }
}

static enum status prepare(struct net *net, const struct net_request *request)
{
    const size_t layers = (size_t)net->model->layers;
    TRY(cpu_plan_create(&net->tables, net->model, request->batch, onednn_block(), request->image_gradient, &net->plan));
    TRY(NEW_IN(&net->tables, net->work, (size_t)net->plan->nodes));
    TRY(NEW_IN(&net->tables, net->gradient, (size_t)net->plan->buffers));
    TRY(NEW_IN(&net->tables, net->seconds.forward, layers));
    TRY(NEW_IN(&net->tables, net->seconds.backward, layers));
    TRY(NEW_IN(&net->tables, net->seconds.weights, layers));
    TRY(onednn_create(&net->library));
    TRY(make_work(net));
    struct carver carver = {};
    carve_all(net, &carver);
    if (carver.overflow)
        return fail(STATUS_USAGE, "model %s: this batch does not fit in memory", net->model->name);
    net->memory_bytes = carver.used;
    TRY(memory_pages(&net->memory, net->memory_bytes));
    carve_all(net, &(struct carver){.base = net->memory});
    assign_gradients(net);
    return STATUS_OK;
}

enum status net_create(const struct net_request *request, struct net **net)
{
    TRY(NEW(*net, 1));
    **net = (struct net){.model = request->model,
                         .threads = request->threads,
                         .sums = request->sums,
                         .onednn_pointwise = request->onednn_pointwise,
                         .kernels = kernels_for_block(onednn_block())};
    net_set_images(*net, request->batch, request->batch);
    const enum status status = prepare(*net, request);
    if (status < 0) {
        net_destroy(*net);
        *net = nullptr;
    }
    return status;
}

static enum conv_way way_of(const struct net *net, const struct node *node, const struct work *work)
{
    if (work->winograd.tile > 0 && work->winograd.stride == 2)
        return CONV_TILES_OF_STRIDE_2;
    if (work->winograd.tile > 0)
        return work->winograd.tile == 2 ? CONV_TILES_OF_2 : CONV_TILES_OF_4;
    if (work->pointwise.source != nullptr)
        return CONV_POINTWISE;
    if (input_of(net, node)->block == 1)
        return CONV_PLAIN;
    if (work->im2col)
        return input_of(net, node)->folded ? CONV_COLUMNS : CONV_COLUMNS_OF_BLOCKED;
    if (output_of(net, node)->folded)
        return CONV_IN_PLACE;
    return work->weights_conv != nullptr ? CONV_WEIGHTS_BY_COLUMNS : CONV_DIRECT;
}

enum conv_way net_first_conv_way(const struct net *net)
{
    int k = 0;
    while (k < net->plan->nodes && net->plan->node[k].kind != LAYER_CONV)
        k++;
    return k < net->plan->nodes ? way_of(net, &net->plan->node[k], &net->work[k]) : CONV_NONE;
}

size_t net_memory(const struct net *net)
{
    return net->memory_bytes;
}

const char *net_slow_layer(const struct net *net)
{
    return onednn_slow_layer(net->library);
}

void net_destroy(struct net *net)
{
    if (!net)
        return;
    for (int k = 0; net->work && k < net->plan->nodes; k++) {
        conv_destroy(net->work[k].conv);
        conv_destroy(net->work[k].weights_conv);
    }
    onednn_destroy(net->library);
    memory_pages_release(net->memory, net->memory_bytes);
    region_release(&net->tables);
    free(net);
}

/* ---- layout conversion ---- */

static enum status reorder(struct net *net, const float *from, float *to, bool to_native)
{
    for (int k = 0; k < net->plan->nodes; k++) {
        const struct layer *layer = layer_of(net, &net->plan->node[k]);
        for (int t = 0; t < layer->tensors; t++) {
            const struct tensor *tensor = &net->model->tensor[layer->first_tensor + t];
            if (t == 0 && net->work[k].conv)
                TRY(conv_reorder_weights(net->work[k].conv, to_native, from + tensor->offset, to + tensor->offset));
            else
                memcpy(to + tensor->offset, from + tensor->offset, tensor->count * sizeof *to);
        }
    }
    return STATUS_OK;
}

enum status net_to_native(struct net *net, const float *canonical, float *native)
{
    return reorder(net, canonical, native, true);
}

enum status net_to_canonical(struct net *net, const float *native, float *canonical)
{
    return reorder(net, native, canonical, false);
}

/* Return the array index of image n, channel c, pixel p in the tensor `value`. */
static size_t position(const struct value *value, size_t n, size_t c, size_t p)
{
    if (value->block == 1)
        return (n * value->channels + c) * value_pixels(value) + p;
    return value_offset(value, n, c / value->block) + p * value->block + c % value->block;
}

static void to_layout(const struct value *value, const float *canonical, float *data)
{
    size_t pixels = value_pixels(value), rows = value->images * value->channels;
    for (size_t row = 0; row < rows; row++) {
        for (size_t p = 0; p < pixels; p++)
            data[position(value, row / value->channels, row % value->channels, p)] = canonical[row * pixels + p];
    }
}

static void from_layout(const struct value *value, const float *data, float *canonical)
{
    size_t pixels = value_pixels(value), rows = value->images * value->channels;
    for (size_t row = 0; row < rows; row++) {
        for (size_t p = 0; p < pixels; p++)
            canonical[row * pixels + p] = data[position(value, row / value->channels, row % value->channels, p)];
    }
}

static const struct node *last_node(const struct net *net)
{
    return &net->plan->node[net->plan->nodes - 1];
}

const float *net_last_output(const struct net *net)
{
    return output_of(net, last_node(net))->data;
}

float *net_last_gradient(struct net *net)
{
    return net->gradient[last_node(net)->gradient];
}

void net_read_output(const struct net *net, float *canonical)
{
    const struct value *value = output_of(net, last_node(net));
    from_layout(value, value->data, canonical);
}

void net_write_last_gradient(struct net *net, const float *canonical)
{
    to_layout(output_of(net, last_node(net)), canonical, net_last_gradient(net));
}

void net_read_image_gradient(const struct net *net, float *canonical)
{
    const struct value *images = &net->plan->value[0];
    const int *buffer = net->plan->image_gradient;
    if (buffer[1] >= 0)
        net->kernels->add(net->gradient[buffer[1]], net->gradient[buffer[0]], images->count);
    from_layout(images, net->gradient[buffer[0]], canonical);
}

/* ---- forward ---- */

static const float *gather_columns(struct net *net, const struct node *node, const struct work *work)
{
    windows_gather(&work->windows, input_of(net, node)->data, net->columns);
    return net->columns;
}

static struct bias bias_of(const struct net *net, const struct node *node)
{
    return (struct bias){.value = output_of(net, node), .relu = node->relu, .threads = net->threads};
}

static enum status forward_conv(struct net *net, const struct node *node, struct work *work, const float *weights)
{
    const struct layer *layer = layer_of(net, node);
    const struct bias bias = bias_of(net, node);
    const float *source = work->im2col ? gather_columns(net, node, work) : input_of(net, node)->data;
    float *result = output_of(net, node)->data;
    if (work->winograd.tile > 0)
        winograd_forward(&work->winograd, source, weights, result, net->columns);
    else if (work->pointwise.source != nullptr)
        pointwise_forward(&work->pointwise, source, weights, result);
    else
        TRY(conv_forward(work->conv, source, weights, result, net->scratch));
    if (layer->bias || node->relu)
        bias_forward(&bias, layer->bias ? weights + weights_of(net, layer) : nullptr, result);
    return STATUS_OK;
}

/* Compute y = x * W^T + b, with one row of x and y per image. */
static enum status forward_linear(struct net *net, const struct node *node, const float *parameters)
{
    const struct value *in = input_of(net, node), *out = output_of(net, node);
    const size_t inputs = in->channels * value_pixels(in);
    const float *bias = parameters + out->channels * inputs;
    for (size_t n = 0; n < out->images; n++)
        memcpy(out->data + n * out->channels, bias, out->channels * sizeof *bias);
    struct product product = {.m = out->images, .n = out->channels, .k = inputs, .b_transposed = true, .beta = 1.0F};
    TRY(onednn_product(&product, in->data, parameters, out->data));
    const struct bias relu = bias_of(net, node);
    if (node->relu)
        bias_forward(&relu, nullptr, out->data);
    return STATUS_OK;
}

/* `state` is written in training only. */
static enum status forward_node(struct net *net, int k, const float *parameters, float *state, bool training)
{
    const struct node *node = &net->plan->node[k];
    const struct layer *layer = layer_of(net, node);
    struct work *work = &net->work[k];
    const float *own = parameters + parameter_offset(net, layer);
    float *output = output_of(net, node)->data;
    const float *addend = node->second < 0 ? nullptr : net->plan->value[node->second].data;
    switch (node->kind) {
    case LAYER_CONV:
        return forward_conv(net, node, work, own);
    case LAYER_BATCH_NORM:
        if (training)
            return norm_train(&work->norm, own, state + layer->state_offset, addend, node->relu, output);
        norm_evaluate(&work->norm, own, state + layer->state_offset, addend, node->relu, output);
        return STATUS_OK;
    case LAYER_MAX_POOL:
        max_pool_forward(&work->pool, input_of(net, node)->data, output);
        return STATUS_OK;
    case LAYER_AVERAGE_POOL:
        average_pool_forward(&work->pool, input_of(net, node)->data, output);
        return STATUS_OK;
    default:
        return forward_linear(net, node, own);
    }
}

static enum status forward(struct net *net, const float *parameters, float *state, const float *images, bool training,
                           const struct gradient_watch *watch)
{
    struct value *input = &net->plan->value[0];
    if (net->plan->plain_images)
        input->data = (float *)(size_t)images; /* casts away const; the images are never written */
    else
        to_layout(input, images, input->data);
    for (int k = 0; k < net->plan->nodes; k++) {
        if (watch != nullptr && watch->need != nullptr)
            TRY(watch->need(watch->context, parameter_end(net, layer_of(net, &net->plan->node[k]))));
        double start = clock_seconds();
        TRY(forward_node(net, k, parameters, state, training));
        net->seconds.forward[net->plan->node[k].layer] = clock_seconds() - start;
        if (watch != nullptr)
            TRY(watch->ready(watch->context, net->model->parameters));
    }
    return STATUS_OK;
}

void net_set_images(struct net *net, int images, double divisor)
{
    net->share = (struct norm_share){.images = (size_t)images, .divisor = divisor};
}

enum status net_train(struct net *net, const float *parameters, float *state, const float *images,
                      const struct gradient_watch *watch)
{
    return forward(net, parameters, state, images, true, watch);
}

enum status net_evaluate(struct net *net, const float *parameters, const float *state, const float *images)
{
    return forward(net, parameters, (float *)(size_t)state, images, false, nullptr);
}

/* ---- backward ---- */

static enum status backward_conv(struct net *net, const struct node *node, struct work *work, const float *weights,
                                 float *weights_gradient)
{
    const struct layer *layer = layer_of(net, node);
    const struct bias bias = bias_of(net, node);
    float *gradient = work->gradient, *into = work->into;
    if (layer->bias || node->relu)
        bias_backward(&bias, output_of(net, node)->data, gradient,
                      layer->bias ? weights_gradient + weights_of(net, layer) : nullptr);
    const double start = clock_seconds();
    if (work->winograd.tile > 0) {
        winograd_backward_weights(&work->winograd, input_of(net, node)->data, gradient, weights_gradient, net->columns);
        net->seconds.weights[node->layer] = clock_seconds() - start;
        if (into)
            winograd_backward_data(&work->winograd, gradient, weights, into, net->columns);
        return STATUS_OK;
    }
    bool columns = work->im2col || work->weights_conv;
    const float *source = columns ? gather_columns(net, node, work) : input_of(net, node)->data;
    if (work->pointwise.source != nullptr)
        pointwise_backward_weights(&work->pointwise, source, gradient, weights_gradient);
    else
        TRY(conv_backward_weights(work->weights_conv ? work->weights_conv : work->conv, source, gradient,
                                  weights_gradient, net->scratch));
    net->seconds.weights[node->layer] = clock_seconds() - start;
    if (!into)
        return STATUS_OK;
    float *source_gradient = work->im2col ? net->columns : into;
    if (work->joins)
        pointwise_backward_join(&work->pointwise, gradient, weights, source, into, net->rearranged);
    else if (work->pointwise.source != nullptr)
        pointwise_backward_data(&work->pointwise, gradient, weights, source_gradient, net->rearranged);
    else
        TRY(conv_backward_data(work->conv, gradient, weights, source_gradient, net->scratch, net->rearranged));
    if (work->im2col)
        windows_scatter(&work->windows, net->columns, into);
    return STATUS_OK;
}

static enum status backward_norm(struct net *net, const struct node *node, struct work *work, const float *parameters,
                                 float *parameter_gradient)
{
    const struct norm_backward in = {.parameters = parameters,
                                     .result = output_of(net, node)->data,
                                     .relu = node->relu && !work->joined,
                                     .gradient = work->gradient,
                                     .more = work->more,
                                     .parameter_gradient = parameter_gradient,
                                     .input_gradient = work->into,
                                     .addend = node->second >= 0 && !work->joined};
    return norm_backward(&work->norm, &in);
}

/* Compute dW = dy^T * x, db = the sum of the rows of dy, and dx = dy * W. */
static enum status backward_linear(struct net *net, const struct node *node, const float *weights,
                                   float *weights_gradient)
{
    const struct value *in = input_of(net, node), *out = output_of(net, node);
    const size_t inputs = in->channels * value_pixels(in);
    float *gradient = net->gradient[node->gradient];
    const struct bias bias = bias_of(net, node);
    bias_backward(&bias, out->data, gradient, weights_gradient + out->channels * inputs);
    struct product by_weights = {.m = out->channels, .n = inputs, .k = out->images, .a_transposed = true};
    TRY(onednn_product(&by_weights, gradient, in->data, weights_gradient));
    if (node->input_gradient < 0)
        return STATUS_OK;
    struct product by_data = {.m = out->images, .n = inputs, .k = out->channels};
    return onednn_product(&by_data, gradient, weights, net->gradient[node->input_gradient]);
}

static enum status backward_node(struct net *net, int k, const float *parameters, float *gradients)
{
    const struct node *node = &net->plan->node[k];
    const struct layer *layer = layer_of(net, node);
    struct work *work = &net->work[k];
    size_t offset = parameter_offset(net, layer);
    float *into = work->into;
    /* Sum the two output gradients; batch norm does so itself. */
    if (node->more >= 0 && node->kind != LAYER_BATCH_NORM)
        net->kernels->add(work->more, work->gradient, output_of(net, node)->count);
    switch (node->kind) {
    case LAYER_CONV:
        return backward_conv(net, node, work, parameters + offset, gradients + offset);
    case LAYER_BATCH_NORM:
        return backward_norm(net, node, work, parameters + offset, gradients + offset);
    case LAYER_MAX_POOL:
        if (into)
            max_pool_backward(&work->pool, work->gradient, into);
        return STATUS_OK;
    case LAYER_AVERAGE_POOL:
        if (into)
            average_pool_backward(&work->pool, work->gradient, into);
        return STATUS_OK;
    default:
        return backward_linear(net, node, parameters + offset, gradients + offset);
    }
}

enum status net_backward(struct net *net, const float *parameters, float *gradients, const struct gradient_watch *watch)
{
    for (int k = net->plan->nodes - 1; k >= 0; k--) {
        double start = clock_seconds();
        TRY(backward_node(net, k, parameters, gradients));
        net->seconds.backward[net->plan->node[k].layer] = clock_seconds() - start;
        if (watch != nullptr)
            TRY(watch->ready(watch->context, net->work[k].complete_from));
    }
    return STATUS_OK;
}

const struct net_seconds *net_seconds(const struct net *net)
{
    return &net->seconds;
}
