/* moved.c - counts the bytes of device memory that a training step moves; see struct moved in nn/backend.h. */
#include "nn/cuda/kernels.h"
#include "nn/cuda/plan.h"

enum { FLOAT = sizeof(float) };

/* The sizes of a node's tensors in bytes. */
struct traffic {
    uint64_t in, out;           /* activations or their gradients, in the storage type */
    uint64_t weights, gradient; /* the weights in the storage type, and their gradient in f32 */
    uint64_t saved;             /* what a batch norm saves for backward */
    uint64_t elements;          /* of the output */
    uint64_t channels;
};

static struct traffic traffic_of(const struct cuda_plan *plan, const struct cuda_node *node)
{
    const struct cuda_value *in = &plan->value[node->input], *out = &plan->value[node->output];
    const struct layer *layer = &plan->model->layer[node->layer];
    const uint64_t size = dtype_size(plan->storage);
    const bool conv = node->kind == CUDA_CONV, product = conv || node->kind == CUDA_LINEAR;
    const uint64_t taps = conv ? (uint64_t)layer->kernel * (uint64_t)layer->kernel : 1;
    const uint64_t rows = product ? (uint64_t)layer->out_channels * taps : 0;
    return (struct traffic){.in = in->count * size,
                            .out = out->count * size,
                            .weights = rows * in->channels * size,
                            .gradient = rows * (uint64_t)layer->in_channels * FLOAT,
                            .saved =
                                node->kept != CUDA_NO_SPAN ? cuda_norm_saved(plan->storage, out->count, node->pool) : 0,
                            .elements = out->count,
                            .channels = out->channels};
}

static void add_conv(const struct cuda_node *node, const struct traffic *t, uint64_t *bytes)
{
    bytes[MOVED_CONV_FORWARD] += t->in + t->weights + t->out;
    bytes[MOVED_CONV_WEIGHTS] += t->in + t->out + t->gradient;
    if (node->input_gradient != CUDA_NO_SPAN)
        bytes[MOVED_CONV_DATA] += t->out + t->weights + t->in;
}

/* Per channel, forward moves 8 floats: gamma, beta, two batch statistics, and two running ones both ways. Backward reads
 * the first four again and writes two gradients. */
static uint64_t norm_bytes(const struct cuda_node *node, const struct traffic *t)
{
    const uint64_t addend = node->second >= 0 ? t->out : 0, more = node->more != CUDA_NO_SPAN ? t->out : 0;
    const uint64_t norms = node->second_norm >= 0 ? 2 : 1;
    const uint64_t forward = t->in + addend + t->out + t->saved + norms * 8 * t->channels * FLOAT;
    const uint64_t gradients = t->out + more + addend + t->in; /* of the output, and of both summands */
    const uint64_t backward = gradients + norms * t->in + t->saved + norms * 6 * t->channels * FLOAT;
    return forward + backward;
}

/* The logits and the gradient that the bias sums are f32. */
static void add_linear(const struct cuda_node *node, const struct traffic *t, uint64_t *bytes)
{
    const uint64_t logits = t->elements * FLOAT, bias = t->channels * FLOAT;
    bytes[MOVED_LINEAR] += t->in + t->weights + bias + logits;           /* forward */
    bytes[MOVED_LINEAR] += t->in + t->out + t->gradient + logits + bias; /* weight gradient */
    if (node->input_gradient != CUDA_NO_SPAN)
        bytes[MOVED_LINEAR] += t->out + t->weights + t->in;
    const uint64_t labels = t->elements / t->channels * sizeof(int32_t);
    bytes[MOVED_LOSS] += logits + labels + logits + t->out; /* the gradient in both types */
}

static void add_node_bytes(const struct cuda_plan *plan, const struct cuda_node *node, uint64_t *bytes)
{
    const struct traffic t = traffic_of(plan, node);
    const bool joins = node->more != CUDA_NO_SPAN && node->kind != CUDA_NORM;
    bytes[MOVED_NORM] += joins ? 3 * t.out : 0;
    bytes[MOVED_UPDATE] += plan->storage != DTYPE_F32 ? t.weights : 0;
    switch (node->kind) {
    case CUDA_CONV:
        add_conv(node, &t, bytes);
        break;
    case CUDA_NORM:
        bytes[MOVED_NORM] += norm_bytes(node, &t);
        break;
    case CUDA_AVERAGE_POOL:
        bytes[MOVED_POOL] += 2 * (t.in + t.out);
        break;
    case CUDA_LINEAR:
        add_linear(node, &t, bytes);
        break;
    }
}

void cuda_plan_moved(const struct cuda_plan *plan, struct moved *moved)
{
    constexpr int UPDATE_TOUCHES = 5; /* gradient, parameter and momentum are read, the last two are written */
    *moved = (struct moved){.bytes = {[MOVED_UPDATE] = UPDATE_TOUCHES * FLOAT * (uint64_t)plan->model->parameters}};
    for (int k = 0; k < plan->nodes; k++)
        add_node_bytes(plan, &plan->node[k], moved->bytes);
}
