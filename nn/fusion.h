/* fusion.h - layer fusion rules, shared by the backends. */
#ifndef CHORALE_NN_FUSION_H
#define CHORALE_NN_FUSION_H

#include "nn/models/model.h"

/* Return the index of the ReLU or residual addition that can be fused with batch-norm layer `k`, or -1. The batch
 * norm's output must have exactly one consumer, and must be that consumer's first input. */
int fused_with(const struct model *model, int k);

/* Return the index of the max pool that is the only consumer of layer `k`, if that is a ReLU. Otherwise return -1. */
int pooled_by(const struct model *model, int k);
/* Return true if layer `k` is a batch norm whose only consumer is a residual addition, as that layer's shortcut. */
bool is_shortcut_norm(const struct model *model, int k);

/* The inputs and output of fused layers, as activation indices: 0 means the images, k + 1 the output of layer k. */
struct fused {
    int input, second, output; /* `second` is the residual input, or -1 */
    bool relu;
};
struct fused fused_layers(const struct model *model, int first, int last);

#endif
