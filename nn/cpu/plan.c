/* plan.c - chooses layouts and fuses layers. It then simulates the backward pass to find reusable gradient buffers. */
#include "nn/cpu/plan.h"

#include <stdckdint.h>

#include "nn/fusion.h"

static bool is_element_wise(const struct layer *layer)
{
    return layer->kind == LAYER_BATCH_NORM || layer->kind == LAYER_RELU || layer->kind == LAYER_ADD_RELU;
}

/* True if the output of layer k has the layout of a convolution that reads the images. */
static bool has_stem_layout(const struct model *model, int k)
{
    while (k >= 0 && is_element_wise(&model->layer[k]))
        k = model->layer[k].input;
    return k >= 0 && model->layer[k].kind == LAYER_CONV && model->layer[k].input < 0;
}

/* Return the largest side of a folded output. A convolution of plain images cannot fold, and both inputs of an addition
 * need the same layout. So if such an output is added to another one, no output of its size is folded. */
static int largest_folded_side(const struct plan *plan)
{
    const struct model *model = plan->model;
    int side = FOLD_SIDE;
    for (int k = 0; plan->plain_images && k < model->layers; k++) {
        const struct layer *layer = &model->layer[k];
        if (layer->kind != LAYER_ADD_RELU || layer->out_height > side)
            continue;
        if (has_stem_layout(model, layer->input) || has_stem_layout(model, layer->second))
            side = layer->out_height - 1;
    }
    return side;
}

/* Shape and layout of a layer's output. Element-wise layers keep the layout of their input. */
static struct value output_of(const struct plan *plan, const struct layer *layer, size_t block, int fold_side)
{
    const struct value *in = &plan->value[layer->input + 1];
    struct value out = {.images = in->images,
                        .channels = (size_t)layer->out_channels,
                        .height = (size_t)layer->out_height,
                        .width = (size_t)layer->out_width,
                        .block = block,
                        .folded = layer->out_height <= fold_side && layer->out_width <= fold_side};
    switch (layer->kind) {
    case LAYER_CONV:
        if (layer->input < 0 && plan->plain_images)
            out.folded = false; /* the folded layout (value.h) needs im2col, and our im2col cannot read NCHW input */
        break;
    case LAYER_AVERAGE_POOL:
    case LAYER_LINEAR:
        out.block = 1;
        out.folded = false;
        break;
    case LAYER_BATCH_NORM:
    case LAYER_RELU:
    case LAYER_ADD_RELU:
        out.block = in->block;
        out.folded = in->folded;
        break;
    case LAYER_MAX_POOL:
        break;
    }
    return out;
}

static enum status count_floats(struct value *value, const char *name)
{
    if (ckd_mul(&value->count, value->images, value->channels) ||
        ckd_mul(&value->count, value->count, value_pixels(value)))
        return fail(STATUS_USAGE, "layer %s: a batch of %zu images is too large", name, value->images);
    return STATUS_OK;
}

static enum status check_layer(const struct plan *plan, const struct layer *layer, size_t block)
{
    const struct value *in = &plan->value[layer->input + 1];
    if (layer->kind == LAYER_LINEAR) {
        if (in->block != 1 || layer->input < 0)
            return fail(STATUS_REFUSED,
                        "layer %s: on the CPU a linear layer must follow an average pool or a linear layer",
                        layer->name);
        return STATUS_OK;
    }
    if (layer->kind == LAYER_RELU && in->block == 1 && layer->input >= 0)
        return STATUS_OK;
    if (layer->kind == LAYER_ADD_RELU && plan->value[layer->second + 1].folded != in->folded)
        return fail(STATUS_INTERNAL, "layer %s: its inputs differ in layout", layer->name);
    bool reads_plain = layer->input < 0 && plan->plain_images && layer->kind == LAYER_CONV;
    if ((!reads_plain && in->block != block) || (size_t)layer->out_channels % block != 0)
        return fail(STATUS_REFUSED, "layer %s has %d input and %d output channels, but the CPU needs multiples of %zu",
                    layer->name, layer->in_channels, layer->out_channels, block);
    return STATUS_OK;
}

static enum status lay_out(struct plan *plan, size_t batch, size_t block)
{
    const struct model *model = plan->model;
    size_t channels = (size_t)model->channels, size = (size_t)model->image_size;
    plan->plain_images = channels % block != 0;
    plan->value[0] = (struct value){.images = batch, .channels = channels, .height = size, .width = size};
    plan->value[0].block = plan->plain_images ? 1 : block;
    plan->value[0].folded = !plan->plain_images && size <= FOLD_SIDE;
    TRY(count_floats(&plan->value[0], "images"));
    const int fold_side = largest_folded_side(plan);
    for (int k = 0; k < model->layers; k++) {
        TRY(check_layer(plan, &model->layer[k], block));
        plan->value[k + 1] = output_of(plan, &model->layer[k], block, fold_side);
        TRY(count_floats(&plan->value[k + 1], model->layer[k].name));
    }
    return STATUS_OK;
}

static void add_node(struct plan *plan, int layer, int last)
{
    const struct fused fused = fused_layers(plan->model, layer, last);
    plan->node[plan->nodes++] = (struct node){.kind = plan->model->layer[layer].kind,
                                              .layer = layer,
                                              .input = fused.input,
                                              .second = fused.second,
                                              .output = fused.output,
                                              .relu = fused.relu,
                                              .input_gradient = -1};
}

/* Return the later layer that is fused with layer k, or -1. Only a batch norm can fuse with a residual addition. */
static int fused_end(const struct model *model, int k)
{
    const int end = fused_with(model, k);
    const enum layer_kind kind = model->layer[k].kind;
    if (end < 0 || kind == LAYER_BATCH_NORM)
        return end;
    return (kind == LAYER_CONV || kind == LAYER_LINEAR) && model->layer[end].kind == LAYER_RELU ? end : -1;
}

/* List the nodes in execution order. A group of fused layers runs where its last layer would run, because a residual
 * input might not be ready earlier. */
static enum status list_nodes(struct plan *plan)
{
    const struct model *model = plan->model;
    for (int k = 0; k < model->layers; k++) {
        const struct layer *layer = &model->layer[k];
        const bool relu = layer->kind == LAYER_RELU || layer->kind == LAYER_ADD_RELU;
        if (relu && (layer->input < 0 || fused_end(model, layer->input) != k))
            return fail(STATUS_REFUSED, "layer %s: on the CPU a ReLU must be the only consumer of a batch norm%s",
                        layer->name, layer->kind == LAYER_RELU ? ", convolution or linear layer" : "");
        if (fused_end(model, k) < 0)
            add_node(plan, relu ? layer->input : k, k);
    }
    return STATUS_OK;
}

struct pending {
    int buffer[2]; /* indices of the buffers whose sum is the gradient of one layer's output */
    int count;
};

struct walk {
    struct plan *plan;
    struct pending *pending; /* [layers + 1] */
    bool *busy;              /* [buffers] */
};

/* Pick the smallest free buffer that fits. Otherwise grow the largest free buffer, or add a new one. */
static int acquire(struct walk *walk, size_t count)
{
    struct plan *plan = walk->plan;
    int fits = -1, largest = -1;
    for (int k = 0; k < plan->buffers; k++) {
        if (walk->busy[k])
            continue;
        if (plan->buffer[k] >= count && (fits < 0 || plan->buffer[k] < plan->buffer[fits]))
            fits = k;
        if (largest < 0 || plan->buffer[k] > plan->buffer[largest])
            largest = k;
    }
    int chosen = fits >= 0 ? fits : largest;
    if (chosen < 0)
        chosen = plan->buffers++;
    if (plan->buffer[chosen] < count)
        plan->buffer[chosen] = count;
    walk->busy[chosen] = true;
    return chosen;
}

static void release(struct walk *walk, int buffer)
{
    if (buffer >= 0)
        walk->busy[buffer] = false;
}

static enum status contribute(struct walk *walk, int value, int buffer)
{
    struct pending *pending = &walk->pending[value];
    if (pending->count == 2)
        return fail(STATUS_REFUSED, "layer %s: on the CPU at most two layers may read its output",
                    value > 0 ? walk->plan->model->layer[value - 1].name : "images");
    pending->buffer[pending->count++] = buffer;
    return STATUS_OK;
}

/* Assign the gradient buffers of a batch norm. The input gradient normally reuses the output gradient's buffer. If
 * there is a residual input, its gradient reuses that buffer instead, and the input gradient needs another one. */
static enum status walk_norm(struct walk *walk, struct node *node)
{
    if (node->second < 0) {
        node->input_gradient = node->gradient;
        release(walk, node->more);
    } else {
        size_t count = walk->plan->value[node->input].count;
        node->input_gradient = node->more >= 0 ? node->more : acquire(walk, count);
        TRY(contribute(walk, node->second, node->gradient));
    }
    return contribute(walk, node->input, node->input_gradient);
}

static enum status walk_other(struct walk *walk, struct node *node, bool image_gradient)
{
    release(walk, node->more); /* Buffer `more` is free, because it is added to `gradient` before the node runs. */
    if (node->input > 0 || image_gradient) {
        node->input_gradient = acquire(walk, walk->plan->value[node->input].count);
        TRY(contribute(walk, node->input, node->input_gradient));
    }
    release(walk, node->gradient);
    return STATUS_OK;
}

static enum status walk_backward(struct walk *walk, bool image_gradient)
{
    struct plan *plan = walk->plan;
    int last = plan->model->layers;
    TRY(contribute(walk, last, acquire(walk, plan->value[last].count)));
    for (int k = plan->nodes - 1; k >= 0; k--) {
        struct node *node = &plan->node[k];
        const struct pending *pending = &walk->pending[node->output];
        if (pending->count == 0)
            return fail(STATUS_REFUSED, "layer %s: its output is unused", plan->model->layer[node->output - 1].name);
        node->gradient = pending->buffer[0];
        node->more = pending->count > 1 ? pending->buffer[1] : -1;
        TRY(node->kind == LAYER_BATCH_NORM ? walk_norm(walk, node) : walk_other(walk, node, image_gradient));
    }
    for (int k = 0; k < 2; k++)
        plan->image_gradient[k] = k < walk->pending[0].count ? walk->pending[0].buffer[k] : -1;
    return STATUS_OK;
}

enum status cpu_plan_create(struct region *memory, const struct model *model, int batch, int block, bool image_gradient,
                            struct plan **out)
{
    const size_t values = (size_t)model->layers + 1, buffers = 2 * values + 1; /* at most two buffers per tensor */
    if (batch < 1)
        return fail(STATUS_USAGE, "batch %d: use at least one image", batch);
    if (model->layers < 1)
        return fail(STATUS_USAGE, "model %s: it has no layers", model->name);
    TRY(NEW_IN(memory, *out, 1));
    struct plan *plan = *out;
    struct walk walk = {.plan = plan};
    plan->model = model;
    TRY(NEW_IN(memory, plan->value, values));
    TRY(NEW_IN(memory, plan->node, values));
    TRY(NEW_IN(memory, plan->buffer, buffers));
    TRY(NEW_IN(memory, walk.pending, values));
    TRY(NEW_IN(memory, walk.busy, buffers));
    TRY(lay_out(plan, (size_t)batch, (size_t)block));
    TRY(list_nodes(plan));
    return walk_backward(&walk, image_gradient);
}
