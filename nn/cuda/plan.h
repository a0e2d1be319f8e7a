/* plan.h - fuses a model's layers into nodes, and lays out activations and gradients in one arena. Buffers with
 * disjoint lifetimes share memory. No CUDA calls are made.
 *
 * Lifetimes use a logical clock whose ticks are called moments. With n nodes, node k runs forward at moment k and
 * backward at moment 2 * n - k. The loss runs at moment n. A span is a buffer in the arena with its lifetime.
 *
 * The inputs of convolutions, linear layers and batch norms are kept for backward. A batch norm with a max pool or
 * with a residual addition also keeps cuda_norm_saved() bytes.
 */
#ifndef CHORALE_NN_CUDA_PLAN_H
#define CHORALE_NN_CUDA_PLAN_H

#include <stddef.h>

#include "base/dtype.h"
#include "base/memory.h"
#include "nn/backend.h"
#include "nn/models/model.h"

enum cuda_node_kind { CUDA_CONV, CUDA_NORM, CUDA_AVERAGE_POOL, CUDA_LINEAR };

enum { CUDA_SPAN_ALIGNMENT = 256, CUDA_NO_SPAN = -1 };

/* The filter gradient of node k may run beside the backward pass of this many further nodes. Its operands live as long. */
constexpr int CUDA_FILTER_LAG = 6;

struct cuda_span {
    size_t bytes, offset; /* multiples of CUDA_SPAN_ALIGNMENT */
    int first, last;      /* first and last use of the buffer, as positions in the execution order */
};

/* An activation tensor: the input images or a layer's output. `rows` is batch * height * width. */
struct cuda_value {
    size_t rows, channels, count;
    int span; /* buffer index; CUDA_NO_SPAN for intermediate results of fused layers, which are not stored */
};

/* A layer, or a batch norm with the layers that struct cuda_norm can fuse. */
struct cuda_node {
    enum cuda_node_kind kind;
    int layer;                 /* index of the model layer that gives the node its name and parameters */
    int input, second, output; /* indices into cuda_plan.value; `second` is the residual shortcut, or -1 */
    int second_norm;           /* index of the batch-norm layer that the node applies to `second`, or -1 */
    bool relu, pool;
    int kept;           /* index of the buffer for cuda_norm.saved */
    int gradient, more; /* indices of the buffers whose sum is the output's gradient; `more` may be CUDA_NO_SPAN */
    /* Index of the buffer for the gradient of `input`, or CUDA_NO_SPAN. The gradient of `second` has no buffer of its
     * own and overwrites the output's gradient. */
    int input_gradient;
};

struct cuda_plan {
    const struct model *model;
    enum dtype storage;
    struct cuda_value *value; /* [layers + 1] */
    struct cuda_node *node;   /* [nodes], forward order */
    int nodes;
    struct cuda_span *span;
    int spans;
    size_t bytes; /* arena size */
};

struct cuda_plan_request {
    const struct model *model; /* must outlive the plan */
    int batch;
    enum dtype storage;
    int image_channels; /* including padding */
};

/* Allocate the plan in `region`. Returns STATUS_REFUSED for an unsupported layer, STATUS_USAGE for a bad batch size. */
enum status cuda_plan_create(const struct cuda_plan_request *request, struct region *region, struct cuda_plan **plan);

void cuda_plan_moved(const struct cuda_plan *plan, struct moved *moved);

#endif
