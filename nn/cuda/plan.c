/* plan.c - fuses layers, finds the lifetime of each activation and gradient buffer, then assigns memory offsets. */
#include "nn/cuda/plan.h"

#include <stdckdint.h>
#include <stdlib.h>

#include "nn/cuda/kernels.h"
#include "nn/fusion.h"

enum { READERS_MOST = 2, SPANS_OF_A_NODE = 4 }; /* A node needs at most 4 buffers: output, mask, two gradients. */

/* The buffers whose sum is an activation's gradient: one for each layer that reads the activation. */
struct pending {
    int span[READERS_MOST];
    int spans;
};

struct walk {
    struct cuda_plan *plan;
    const struct cuda_plan_request *request;
    struct pending *pending; /* [layers + 1] */
};

/* ---- nodes ---- */

static struct cuda_node *add_node(struct cuda_plan *plan, enum cuda_node_kind kind, int layer, int last)
{
    const struct fused fused = fused_layers(plan->model, layer, last);
    plan->node[plan->nodes] = (struct cuda_node){
        .kind = kind,
        .layer = layer,
        .input = fused.input,
        .second = fused.second,
        .output = fused.output,
        .second_norm = -1,
        .relu = fused.relu,
        .kept = CUDA_NO_SPAN,
        .gradient = CUDA_NO_SPAN,
        .more = CUDA_NO_SPAN,
        .input_gradient = CUDA_NO_SPAN,
    };
    return &plan->node[plan->nodes++];
}

static void add_residual_node(struct cuda_plan *plan, int k)
{
    const struct layer *addition = &plan->model->layer[k];
    struct cuda_node *node = add_node(plan, CUDA_NORM, addition->input, k);
    if (addition->second >= 0 && is_shortcut_norm(plan->model, addition->second)) {
        node->second_norm = addition->second;
        node->second = plan->model->layer[addition->second].input + 1;
    }
}

static enum status add_pooling_node(struct cuda_plan *plan, int k)
{
    const struct model *model = plan->model;
    const int relu = model->layer[k].input;
    if (relu < 0 || pooled_by(model, relu) != k)
        return fail(STATUS_REFUSED,
                    "layer %s: the cuda backend supports a max pool only as the sole consumer of a ReLU",
                    model->layer[k].name);
    struct cuda_node *node = add_node(plan, CUDA_NORM, model->layer[relu].input, k);
    node->relu = node->pool = true;
    return STATUS_OK;
}

static enum status check_fused(const struct model *model, int k)
{
    const int before = model->layer[k].input;
    if (before < 0 || model->layer[before].kind != LAYER_BATCH_NORM || fused_with(model, before) != k)
        return fail(STATUS_REFUSED,
                    "layer %s: the cuda backend supports a ReLU only as the sole consumer of a batch norm",
                    model->layer[k].name);
    return STATUS_OK;
}

static enum status check_linear(const struct model *model, int k)
{
    const struct layer *layer = &model->layer[k];
    if (layer->in_height != 1 || layer->in_width != 1)
        return fail(STATUS_REFUSED, "layer %s: the cuda backend supports a linear layer only after an average pool",
                    layer->name);
    if (k != model->layers - 1)
        return fail(STATUS_REFUSED, "layer %s: the cuda backend supports a linear layer only as the last layer",
                    layer->name);
    return STATUS_OK;
}

/* Refuse layer variants that have no kernel. */
static enum status check_kernels(const struct layer *layer)
{
    const char *lacks = nullptr;
    if (layer->kind == LAYER_CONV && layer->bias)
        lacks = "convolutions with bias";
    if (layer->kind == LAYER_BATCH_NORM && layer->out_channels % 8 != 0)
        lacks = "batch norms whose channels are not a multiple of 8";
    if (layer->kind == LAYER_MAX_POOL && layer->kernel != 3)
        lacks = "max pooling other than 3x3";
    if (layer->kind == LAYER_AVERAGE_POOL && layer->out_height != 1)
        lacks = "average pooling to more than one pixel";
    return lacks == nullptr ? STATUS_OK
                            : fail(STATUS_REFUSED, "layer %s: the cuda backend does not support %s: use --device=cpu",
                                   layer->name, lacks);
}

static enum status list_layer(struct cuda_plan *plan, int k)
{
    const struct model *model = plan->model;
    TRY(check_kernels(&model->layer[k]));
    switch (model->layer[k].kind) {
    case LAYER_CONV:
        add_node(plan, CUDA_CONV, k, k);
        break;
    case LAYER_BATCH_NORM:
        if (fused_with(model, k) < 0 && !is_shortcut_norm(model, k))
            add_node(plan, CUDA_NORM, k, k);
        break;
    case LAYER_RELU:
        TRY(check_fused(model, k));
        if (pooled_by(model, k) < 0)
            add_node(plan, CUDA_NORM, model->layer[k].input, k);
        break;
    case LAYER_ADD_RELU:
        TRY(check_fused(model, k));
        add_residual_node(plan, k);
        break;
    case LAYER_MAX_POOL:
        return add_pooling_node(plan, k);
    case LAYER_AVERAGE_POOL:
        add_node(plan, CUDA_AVERAGE_POOL, k, k);
        break;
    case LAYER_LINEAR:
        TRY(check_linear(model, k));
        add_node(plan, CUDA_LINEAR, k, k);
        break;
    }
    return STATUS_OK;
}

static enum status list_nodes(struct cuda_plan *plan)
{
    const struct model *model = plan->model;
    if (model->layers < 1 || model->layer[model->layers - 1].kind != LAYER_LINEAR)
        return fail(STATUS_REFUSED, "model %s: the cuda backend needs a linear layer at the end", model->name);
    for (int k = 0; k < model->layers; k++)
        TRY(list_layer(plan, k));
    return STATUS_OK;
}

/* ---- values and spans ---- */

static enum status set_value(struct cuda_value *value, const char *name, int batch, int height, int width, int channels)
{
    const size_t pixels = (size_t)height * (size_t)width;
    *value = (struct cuda_value){.channels = (size_t)channels, .span = CUDA_NO_SPAN};
    if (ckd_mul(&value->rows, (size_t)batch, pixels) || value->rows > INT32_MAX ||
        ckd_mul(&value->count, value->rows, value->channels) || value->count > SIZE_MAX / 64)
        return fail(STATUS_USAGE, "layer %s: a batch of %d images is too large", name, batch);
    return STATUS_OK;
}

static enum status set_values(struct walk *walk)
{
    struct cuda_plan *plan = walk->plan;
    const struct model *model = plan->model;
    const int batch = walk->request->batch;
    TRY(set_value(&plan->value[0], "images", batch, model->image_size, model->image_size,
                  walk->request->image_channels));
    for (int k = 0; k < model->layers; k++) {
        const struct layer *layer = &model->layer[k];
        TRY(set_value(&plan->value[k + 1], layer->name, batch, layer->out_height, layer->out_width,
                      layer->out_channels));
    }
    return STATUS_OK;
}

static int new_span(struct cuda_plan *plan, size_t bytes, int moment)
{
    const size_t unit = CUDA_SPAN_ALIGNMENT;
    plan->span[plan->spans] =
        (struct cuda_span){.bytes = (bytes + unit - 1) / unit * unit, .first = moment, .last = moment};
    return plan->spans++;
}

static void keep_until(struct cuda_plan *plan, int span, int moment)
{
    if (span != CUDA_NO_SPAN && plan->span[span].last < moment)
        plan->span[span].last = moment;
}

static int backward_moment(const struct cuda_plan *plan, int k)
{
    return 2 * plan->nodes - k;
}

/* Return the last moment at which the backward pass of node k reads its operands. */
static int last_backward_moment(const struct cuda_plan *plan, int k)
{
    return backward_moment(plan, k) + (plan->node[k].kind == CUDA_CONV ? CUDA_FILTER_LAG : 0);
}

/* Create the buffers that node k writes in the forward pass, and extend the lifetimes of its inputs. */
static void walk_forward(struct walk *walk, int k)
{
    struct cuda_plan *plan = walk->plan;
    struct cuda_node *node = &plan->node[k];
    struct cuda_value *out = &plan->value[node->output];
    const bool logits = node->kind == CUDA_LINEAR; /* Logits stay f32 for an accurate loss. */
    const int backward = last_backward_moment(plan, k);
    out->span = new_span(plan, out->count * dtype_size(logits ? DTYPE_F32 : walk->request->storage), k);
    if (logits)
        keep_until(plan, out->span, backward);
    if (node->pool || (node->relu && node->second >= 0))
        node->kept = new_span(plan, cuda_norm_saved(plan->storage, out->count, node->pool), k);
    keep_until(plan, node->kept, backward);
    const bool again = node->kind == CUDA_CONV || node->kind == CUDA_NORM || node->kind == CUDA_LINEAR;
    keep_until(plan, plan->value[node->input].span, again ? backward : k);
    if (node->second >= 0)
        keep_until(plan, plan->value[node->second].span, node->second_norm >= 0 ? backward : k);
}

/* ---- gradients ---- */

static enum status contribute(struct walk *walk, int value, int span)
{
    struct pending *pending = &walk->pending[value];
    if (pending->spans == READERS_MOST)
        return fail(STATUS_REFUSED, "layer %s: the cuda backend supports at most %d consumers per layer",
                    walk->plan->model->layer[value - 1].name, READERS_MOST);
    pending->span[pending->spans++] = span;
    return STATUS_OK;
}

static int gradient_span(struct walk *walk, int value, int moment)
{
    return new_span(walk->plan, walk->plan->value[value].count * dtype_size(walk->request->storage), moment);
}

/* Assign the gradient buffers of a batch norm. Normally dx overwrites dy. With a residual addition, the shortcut's
 * gradient overwrites dy, so dx needs another buffer. With pooling, dx is larger than dy. */
static enum status walk_norm(struct walk *walk, struct cuda_node *node, int moment)
{
    if (node->pool) {
        node->input_gradient = gradient_span(walk, node->input, moment);
    } else if (node->second < 0) {
        node->input_gradient = node->gradient;
    } else {
        node->input_gradient = node->more != CUDA_NO_SPAN ? node->more : gradient_span(walk, node->input, moment);
        TRY(contribute(walk, node->second, node->gradient));
    }
    return contribute(walk, node->input, node->input_gradient);
}

static enum status walk_backward(struct walk *walk, int k)
{
    struct cuda_plan *plan = walk->plan;
    struct cuda_node *node = &plan->node[k];
    const struct pending *pending = &walk->pending[node->output];
    const int moment = backward_moment(plan, k);
    if (pending->spans == 0)
        return fail(STATUS_REFUSED, "layer %s: its output is unused", plan->model->layer[node->output - 1].name);
    node->gradient = pending->span[0];
    node->more = pending->spans > 1 ? pending->span[1] : CUDA_NO_SPAN;
    keep_until(plan, node->gradient, last_backward_moment(plan, k));
    keep_until(plan, node->more, moment);
    if (node->kind == CUDA_NORM)
        return walk_norm(walk, node, moment);
    if (node->input == 0)
        return STATUS_OK; /* The images need no gradient. */
    node->input_gradient = gradient_span(walk, node->input, moment);
    return contribute(walk, node->input, node->input_gradient);
}

static enum status walk_all(struct walk *walk)
{
    struct cuda_plan *plan = walk->plan;
    const int last = plan->model->layers;
    plan->value[0].span = new_span(plan, plan->value[0].count * dtype_size(walk->request->storage), 0);
    for (int k = 0; k < plan->nodes; k++)
        walk_forward(walk, k);
    TRY(contribute(walk, last, gradient_span(walk, last, plan->nodes)));
    for (int k = plan->nodes - 1; k >= 0; k--)
        TRY(walk_backward(walk, k));
    return STATUS_OK;
}

/* ---- offsets ---- */

static int larger_first(const void *a, const void *b)
{
    const struct cuda_span *x = *(struct cuda_span *const *)a, *y = *(struct cuda_span *const *)b;
    if (x->bytes != y->bytes)
        return x->bytes < y->bytes ? 1 : -1;
    return (x > y) - (x < y); /* Break ties, so that all workers get the same layout. */
}

static bool at_one_time(const struct cuda_span *a, const struct cuda_span *b)
{
    return a->first <= b->last && b->first <= a->last;
}

/* Give `span` the lowest offset that is free for the span's lifetime. Keep the list `placed` sorted by offset. */
static void assign_offset(struct cuda_span *span, struct cuda_span **placed, size_t count)
{
    for (size_t k = 0; k < count; k++) {
        const struct cuda_span *other = placed[k];
        if (!at_one_time(span, other))
            continue;
        if (span->offset + span->bytes <= other->offset)
            break;
        if (span->offset < other->offset + other->bytes)
            span->offset = other->offset + other->bytes;
    }
    size_t at = count;
    while (at > 0 && placed[at - 1]->offset > span->offset) {
        placed[at] = placed[at - 1];
        at--;
    }
    placed[at] = span;
}

static enum status assign_offsets(struct cuda_plan *plan, struct region *region)
{
    const size_t spans = (size_t)plan->spans;
    struct cuda_span **sorted, **placed;
    TRY(NEW_IN(region, sorted, spans));
    TRY(NEW_IN(region, placed, spans));
    for (size_t k = 0; k < spans; k++)
        sorted[k] = &plan->span[k];
    qsort(sorted, spans, sizeof(struct cuda_span *), larger_first);
    for (size_t k = 0; k < spans; k++) {
        assign_offset(sorted[k], placed, k);
        const size_t end = sorted[k]->offset + sorted[k]->bytes;
        plan->bytes = plan->bytes > end ? plan->bytes : end;
    }
    return STATUS_OK;
}

enum status cuda_plan_create(const struct cuda_plan_request *request, struct region *region, struct cuda_plan **plan)
{
    const size_t values = (size_t)request->model->layers + 1;
    struct walk walk = {.request = request};
    *plan = nullptr;
    if (request->batch < 1)
        return fail(STATUS_USAGE, "batch %d: must be at least 1", request->batch);
    TRY(NEW_IN(region, walk.pending, values));
    TRY(NEW_IN(region, walk.plan, 1));
    TRY(NEW_IN(region, walk.plan->value, values));
    TRY(NEW_IN(region, walk.plan->node, values));
    TRY(NEW_IN(region, walk.plan->span, SPANS_OF_A_NODE * values));
    walk.plan->model = request->model;
    walk.plan->storage = request->storage;
    TRY(list_nodes(walk.plan));
    TRY(set_values(&walk));
    TRY(walk_all(&walk));
    TRY(assign_offsets(walk.plan, region));
    *plan = walk.plan;
    return STATUS_OK;
}
