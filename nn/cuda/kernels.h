/* kernels.h - C interface to the model's CUDA kernels: layers other than convolutions, and the update. They are called
 * like those in comm/cuda/kernels.h.
 *
 * Pointers are device addresses unless noted. A "working copy" holds weights converted for cuDNN or cuBLAS.
 * Activations and working copies use the "storage type": f32, bf16 or f16. Arithmetic is f32, but the sums of the loss and
 * of LARS finish in f64. Activations, working copies, `saved` and whole parameter, gradient or momentum arrays must be
 * 16-byte aligned. Single tensors need only element alignment.
 *
 * Activations are NHWC: images * height * width rows of `channels` elements. ReLU treats NaN as positive, so that a
 * NaN propagates to the loss.
 *
 * Batch norm is ours because cuDNN 9 deprecates its fused batch-norm functions. Those would also need further kernels
 * for a shortcut's gradient and for the loss scale, and their persistent mode may overflow. Our kernels work in place,
 * and keep only one bit per element for backward.
 *
 * Results are deterministic: the order of additions depends only on shapes, not on the GPU. Results called
 * "bit-identical" below can still differ in the sign and payload of a computed NaN.
 */
#ifndef CHORALE_NN_CUDA_KERNELS_H
#define CHORALE_NN_CUDA_KERNELS_H

#include "comm/cuda/kernels.h"
#include "nn/update.h"

#ifdef __cplusplus
extern "C" {
#endif

#include <stddef.h>
#include <stdint.h>

#include "base/dtype.h"

/* ---- images ---- */

/* Convert f32 (N, C, H, W) to (N, H, W, padded) in the storage type. Padding channels are zeroed. */
[[nodiscard]] int cuda_images_from_planes(cuda_stream stream, enum dtype storage, void *to, const float *from,
                                          int images, int channels, int height, int width, int padded);

/* A crop box in source pixels. It must lie inside the image. */
struct cuda_crop {
    float top, left, height, width;
    uint32_t flip; /* 1: mirrored left to right */
};

struct cuda_resize {
    const uint8_t *from;                 /* (images, height, width, channels) */
    int images, height, width, channels; /* 1 channel (grey, expanded to RGB) or 3 */
    const struct cuda_crop *crops;       /* one per image; NULL: whole images, not mirrored */
    float mean[3], deviation[3];         /* normalisation: (v / 255 - mean) / deviation */
    void *to;                            /* (images, out_height, out_width, padded) in the storage type */
    int out_height, out_width, padded;   /* `padded`: output channels including padding, at least 3 */
};

/* Crop, resize bilinearly, mirror and normalise in one pass. Sampling matches PyTorch's align_corners=False, without
 * antialiasing, and reads no pixel outside the crop. Before rounding to the storage type, the result is
 * bit-identical to data_canonical() in nn/data/data.h. */
[[nodiscard]] int cuda_images_resize(cuda_stream stream, enum dtype storage, const struct cuda_resize *resize);

/* ---- batch norm ---- */

/* Shape of an activation tensor. */
struct cuda_shape {
    int images, height, width, channels;
};

/* The input of one batch norm, with its vectors of one value per channel. */
struct cuda_norm_input {
    const void *x;
    const float *gamma, *beta;
    float *mean, *inverse; /* batch mean and 1 / sqrt(variance + epsilon); forward saves them for backward */
    /* Only forward uses the running statistics. Training updates them with the unbiased variance, unless a channel has
     * only one value. */
    float *running_mean, *running_variance;
    /* Only backward uses these, and overwrites them. Without pooling, `dx` may alias `dy` or `more`. */
    void *dx;
    float *dgamma, *dbeta;
};

/* A batch norm and the layers that are fused with it. With norm(i) = (x - mean) * inverse * gamma + beta of input i,
 * the output y is one of these. The ReLU is optional, except with pooling.
 *     relu(norm(0))
 *     relu(norm(0) + addend)     the end of a residual block
 *     relu(norm(0) + norm(1))    the same, if the shortcut has a batch norm too
 *     max_pool(relu(norm(0)))    a 3x3 window, stride 2 and padding 1, which halves both sides, rounding up */
struct cuda_norm {
    enum dtype storage;
    struct cuda_shape shape; /* of each input; the channels must be a multiple of 8, and the rows fewer than 2^31 */
    int inputs;              /* 1 or 2 */
    struct cuda_norm_input input[2];
    float epsilon; /* added to the variance */
    bool relu, pool;
    /* cuda_norm_saved() bytes that training writes for backward. Needed with pooling, and for a ReLU after a sum.
     * Otherwise it must be NULL, and backward recomputes the ReLU from x. */
    void *saved;
    void *workspace; /* cuda_norm_workspace() bytes, reusable after the call's kernels have run */
};

size_t cuda_norm_workspace(const struct cuda_shape *shape); /* bytes, for forward and backward */

/* The bytes of `saved` for an output of `count` elements. A ReLU saves one bit for each element. Pooling saves the x that
 * gave the window's first maximum, and one byte for its position. NaN counts as the largest value. */
static inline size_t cuda_norm_saved(enum dtype storage, size_t count, bool pool)
{
    return pool ? count * (dtype_size(storage) + 1) : count / 8;
}

struct cuda_norm_forward {
    const void *addend; /* may be NULL */
    void *y;            /* without pooling, it may alias an input or `addend` */
    float momentum;     /* weight of this batch in the running statistics */
};

/* Batch norm for training, in two launches. Statistics use Welford's and Chan's formulas, which stay accurate when the
 * mean is much larger than the deviation. */
[[nodiscard]] int cuda_norm_forward(cuda_stream stream, const struct cuda_norm *norm,
                                    const struct cuda_norm_forward *forward);

/* Normalise with the running statistics, for evaluation. Ignores `mean`, `inverse`, `saved`, `workspace` and `momentum`. */
[[nodiscard]] int cuda_norm_infer(cuda_stream stream, const struct cuda_norm *norm,
                                  const struct cuda_norm_forward *forward);

struct cuda_norm_backward {
    void *dy;         /* the gradient of y, which is overwritten; after a sum, it receives the gradient of the addend */
    const void *more; /* a second gradient of y, added to dy, or NULL */
    float scale;      /* factor for dgamma and dbeta: 1 / loss scale */
};

/* Compute dx, dgamma and dbeta of each input, in two launches. */
[[nodiscard]] int cuda_norm_backward(cuda_stream stream, const struct cuda_norm *norm,
                                     const struct cuda_norm_backward *backward);

/* ---- pooling ---- */

/* Global average pooling from (N, H, W, C) to (N, C). */
[[nodiscard]] int cuda_average_pool_forward(cuda_stream stream, enum dtype storage, const struct cuda_shape *shape,
                                            const void *x, void *y);
[[nodiscard]] int cuda_average_pool_backward(cuda_stream stream, enum dtype storage, const struct cuda_shape *shape,
                                             const void *dy, void *dx);

/* ---- the linear layer's bias, and the loss ---- */

/* gradient[o] = scale * sum over r of dy[r][o]. */
[[nodiscard]] int cuda_bias_gradient(cuda_stream stream, const float *dy, float *gradient, size_t rows, size_t columns,
                                     float scale);

/* Totals over a batch. An image whose label is out of range counts only in bad_labels. */
struct cuda_loss {
    double sum; /* sum of the cross-entropies */
    uint32_t top1, top5, bad_labels;
    uint32_t arrived; /* counts the kernel's blocks, and is 0 between calls */
};

struct cuda_cross_entropy {
    const float *products; /* (rows, classes): the logits without their bias */
    const float *bias;     /* (classes) */
    const int32_t *labels; /* one per row */
    size_t rows, classes;
    float smoothing;       /* label smoothing: this fraction of the target is spread evenly over all classes */
    float scale;           /* multiplies the gradient; pass the loss scale divided by the batch size */
    float *gradient;       /* receives (softmax - target) * scale; may be NULL or alias `products` */
    void *stored_gradient; /* receives the same in the type `storage`; needed with `gradient` */
    enum dtype storage;
    float *row_loss;        /* one per row */
    uint32_t *row_rank;     /* output per row: how many classes beat the true class; UINT32_MAX for a bad label */
    struct cuda_loss *loss; /* receives the batch totals; must be zeroed before the first call */
};

[[nodiscard]] int cuda_cross_entropy(cuda_stream stream, const struct cuda_cross_entropy *in);

/* ---- parameters ---- */

#define CUDA_NO_COPY UINT64_MAX

/* Locates one tensor in the flat parameter array. A table of these must be sorted by offset, without overlaps. Kernels
 * skip array elements that belong to no tensor. */
struct cuda_tensor {
    uint64_t offset, count;    /* element range in the parameter, gradient and momentum arrays */
    uint64_t copy;             /* element offset in the output of cuda_pack(); CUDA_NO_COPY: not packed */
    uint32_t channels, padded; /* size of the innermost dimension, before and after cuda_pack() pads it */
    uint32_t decays;           /* 1: the tensor uses weight_decay, and LARS adapts the tensor's learning rate */
    uint32_t bias;             /* 1 for a bias (bias_decay), 0 for batch norm (norm_decay); unused if `decays` is 1 */
};

/* Some or all tensors of the flat f32 arrays (arenas) that hold parameters, gradients and optimizer state. */
struct cuda_arena {
    const struct cuda_tensor *tensor; /* device memory */
    int tensors;
    size_t begin, end; /* a range of elements that includes these tensors */
};

/* Convert the parameters to the type and padding that cuDNN and cuBLAS need. Padding elements are never written, so the
 * caller must zero `copy` before the first call. */
[[nodiscard]] int cuda_pack(cuda_stream stream, const struct cuda_arena *arena, const float *parameters,
                            enum dtype storage, void *copy);

/* The reverse, for gradients in the layout of `copy`: remove the padding, convert to f32 and multiply by `scale`. The
 * gradients of tensors without a copy stay as they are. */
[[nodiscard]] int cuda_unpack(cuda_stream stream, const struct cuda_arena *arena, enum dtype storage, const void *copy,
                              float scale, float *gradients);

struct cuda_update {
    const float *gradients;
    float *parameters, *momentum; /* `momentum` is the optimizer's velocity buffer */
    float *predicted;             /* NULL, or receives the new parameters, and nothing else changes; not for AdamW */
    float gradient_scale;         /* g is this times an element of `gradients`; 1 changes no bit */
    float rate, momentum_factor;
    float weight_decay, norm_decay, bias_decay;
    uint32_t nesterov;    /* 1: Nesterov momentum; ignored by cuda_lars() */
    uint32_t *not_finite; /* set to 1 if a gradient is infinite or NaN, never cleared; may be NULL */
    void *copy;           /* NULL, or receives what cuda_pack() would make of the new parameters */
    enum dtype storage;   /* the type of `copy` */
};

/* Update the weights w and velocity u from the gradient g, with momentum factor m and weight decay d.
 * Bit-identical to nn/train/step/optimizer.c.
 *     SGD       u = m * u + (g + d * w), w = w - lr * u
 *     Nesterov  w = w - lr * ((g + d * w) + m * u) */
[[nodiscard]] int cuda_sgd(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update);

/* AdamW (nn/update.h), bit-identical to nn/train/step/optimizer.c. It ignores `momentum_factor` and `nesterov`. */
[[nodiscard]] int cuda_adamw(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update,
                             const struct adamw_factors *factors, float *squares);

struct cuda_lars {
    float trust;     /* the trust coefficient eta */
    float *rates;    /* receives the learning rate of each tensor */
    void *workspace; /* cuda_lars_workspace() bytes, zeroed before the first call */
};

size_t cuda_lars_workspace(int tensors);

/* LARS (You, Gitman, Ginsburg 2017). Norms are per tensor. v is the velocity; see cuda_sgd() for the other symbols.
 *     v = m * v + lr * local * (g + d * w), w = w - v
 *     local = trust * norm(w) / (norm(g) + d * norm(w)), or 1 if a norm is 0 or the tensor has no decay */
[[nodiscard]] int cuda_lars(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update,
                            const struct cuda_lars *lars);

/* Compute a weighted sum, bit-identical to nn/train/step/optimizer.c. The struct is in host memory.
 * *not_finite is set to 1 if a result is infinite or NaN; the pointer may be NULL. */
[[nodiscard]] int cuda_combine(cuda_stream stream, const struct combination *sum, uint32_t *not_finite);

#ifdef __cplusplus
}
#endif

#endif
