/* norm.h - batch norm, fused with a following residual addition and ReLU.
 *
 * The forward pass stores no ReLU mask. The backward pass derives the mask from the layer's input or output. */
#ifndef CHORALE_NN_CPU_NORM_H
#define CHORALE_NN_CPU_NORM_H

#include "base/status.h"
#include "nn/backend.h"
#include "nn/cpu/kernels.h"
#include "nn/cpu/value.h"

/* The part of a batch that is trained on. The results and gradients of the other images are 0. */
struct norm_share {
    size_t images;  /* counted from the start of the batch */
    double divisor; /* the incoming gradients are those of the summed loss divided by this number */
};

struct norm {
    const struct kernels *kernels;
    int threads;
    const struct norm_share *share;        /* for training; NULL selects all images */
    const struct value *x;                 /* the input; all other tensors have the same layout */
    float *mean, *inverse, *scale, *shift; /* per channel: y = scale * x + shift, inverse = 1 / stddev */
    const struct worker_sums *sums;        /* for synchronised batch norm, else NULL */
    double *exchanged;                     /* allreduce buffer for all layers; norm_exchanged() returns its length */
    double values;                         /* if synchronised: elements per channel, summed over all workers */
};

/* The number of doubles in the allreduce buffer: one element count, and two sums per channel. */
static inline size_t norm_exchanged(size_t channels)
{
    return 1 + 2 * channels;
}

/* Normalise the input, add `addend` unless it is NULL, and apply the optional ReLU. `parameters` holds all gammas, then
 * all betas. `state` holds the running means, then the running variances. */
enum status norm_train(struct norm *norm, const float *parameters, float *state, const float *addend, bool relu,
                       float *result);
void norm_evaluate(struct norm *norm, const float *parameters, const float *state, const float *addend, bool relu,
                   float *result);

struct norm_backward {
    const float *parameters; /* all gammas, then all betas */
    const float *result;     /* output of the forward pass; needed only if a residual was added */
    bool relu;
    float *gradient;           /* gradient of the output; overwritten with the residual's gradient if `addend` is set */
    const float *more;         /* gradient from a second layer that reads the output, or NULL */
    float *parameter_gradient; /* receives the gradients of all gammas, then of all betas */
    float *input_gradient;     /* may alias `more`; may alias `gradient` only if `addend` is false */
    bool addend;
};
/* Compute the input and parameter gradients. Synchronised batch norm runs an allreduce to compute the input gradient.
 * The parameter gradients always cover only this worker's batch. */
enum status norm_backward(struct norm *norm, const struct norm_backward *in);

#endif
