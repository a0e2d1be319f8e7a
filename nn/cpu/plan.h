/* plan.h - the CPU execution plan of a model: fused layers, layouts, and gradient buffers. It allocates no tensors. */
#ifndef CHORALE_NN_CPU_PLAN_H
#define CHORALE_NN_CPU_PLAN_H

#include <stddef.h>

#include "base/memory.h"
#include "nn/cpu/value.h"
#include "nn/models/model.h"

/* Limits for using im2col, in pixels per side of a layer's output (tuned on AVX2). Outputs up to FOLD_SIDE use the
 * folded layout (value.h), with Winograd or im2col in all passes. Larger outputs up to COLUMN_SIDE use im2col only for
 * 3x3 weight gradients. */
enum { FOLD_SIDE = 14, COLUMN_SIDE = 28 };

/* One layer, possibly fused with a following ReLU. A batch norm may also include a residual addition. */
struct node {
    enum layer_kind kind;      /* never LAYER_RELU or LAYER_ADD_RELU, because those are always fused */
    int layer;                 /* the first of the fused layers */
    int input, second, output; /* indices into plan->value; `second` is the residual input or -1 */
    bool relu;
    int gradient, more; /* indices of two buffers whose sum is the output's gradient; `more` may be -1 */
    /* Index of the buffer for the input's gradient, or -1. A residual input's gradient reuses buffer `gradient`. */
    int input_gradient;
};

struct plan {
    const struct model *model;
    struct value *value; /* [layers + 1]: the images, then the output of each layer    */
    struct node *node;   /* forward order                                              */
    int nodes;
    size_t *buffer; /* size of each gradient buffer in floats */
    int buffers;
    int image_gradient[2]; /* the images' gradient is the sum of these buffers; -1 if unused */
    bool plain_images;     /* the caller's (N, C, H, W) images are read without a copy */
};

/* The plan is allocated in `memory`. STATUS_REFUSED: a layer is not supported. */
enum status cpu_plan_create(struct region *memory, const struct model *model, int batch, int block, bool image_gradient,
                            struct plan **plan);

#endif
