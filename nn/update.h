/* update.h - the arguments of an optimizer step and of a weighted sum of vectors, shared by the host and by devices.
 *
 * w are the weights, g the gradient, u the momentum buffer and m the momentum. With g' = s * g + d * w:
 *
 *   sgd       u = m * u + g',               w = w - lr * u
 *   nesterov  u = m * u + g',               w = w - lr * (g' + m * u)
 *   lars      u = m * u + lr * local * g',  w = w - u      (You, Gitman, Ginsburg 2017, as in MLPerf)
 *
 * sgd and nesterov use PyTorch's form, which needs no momentum correction when lr changes (Goyal et al. 2017).
 * local = 0.001 * |w| / (s * |g| + d * |w|) for convolution and linear weights with non-zero norms, and otherwise 1.
 *
 * adamw (Loshchilov, Hutter 2019) is torch.optim.AdamW with betas = (m, b). v holds the squares, and t counts updates:
 *
 *   u = m * u + (1 - m) * s * g,   v = b * v + (1 - b) * (s * g)^2
 *   w = (1 - lr * d) * w - lr / (1 - m^t) * u / (sqrt(v / (1 - b^t)) + 1e-8)
 *
 * d is the weight decay for the tensor's kind. s is 1, or 1 / n if g is the sum of n gradients. Clipping multiplies s by
 * min(1, clip / (s * |whole gradient| + 1e-6)).
 * Arithmetic is elementwise f32 without fused multiply-add, so equal inputs give equal bits on all workers.
 */
#ifndef CHORALE_NN_UPDATE_H
#define CHORALE_NN_UPDATE_H

#include <math.h>
#include <stddef.h>
#include <stdint.h>

enum update_rule { UPDATE_SGD, UPDATE_NESTEROV, UPDATE_LARS, UPDATE_ADAMW };

constexpr double LARS_TRUST = 0.001;
constexpr float ADAMW_EPSILON = 1e-8F;

struct optimizer_settings {
    enum update_rule rule;
    double momentum, beta2;                      /* only adamw uses beta2, and it needs both values below 1 */
    double weight_decay, norm_decay, bias_decay; /* for weights, batch norms and biases */
    double clip;                                 /* 0 = off */
    int threads;                                 /* CPU threads, where 0 means 1; does not affect the result */
    int summands; /* a gradient is the sum of this many, and an update applies their mean; 0 means 1 */
};

/* The factor s before clipping. */
static inline float gradient_scale_of(const struct optimizer_settings *settings)
{
    return settings->summands > 1 ? 1 / (float)settings->summands : 1;
}

/* One optimizer step on a range of whole tensors. The pointers are the starts of different arenas. */
struct update {
    double rate;
    uint64_t number; /* counts the updates of this range, from 1 */
    size_t offset, count;
    const float *gradient;
    float *parameters;
    float *momentum, *squares; /* both start at 0; only adamw uses `squares` */
    /* NULL, or the only arena that is written: it gets the bits that `parameters` would get. Not for adamw. */
    float *predicted;
};

constexpr int COMBINATION_TERMS = 4;

/* to = factor[0] * from[0] + factor[1] * from[1] + ..., added from left to right, on any range of elements.
 * The pointers are the starts of arenas, and `to` may be among `from`. One term with factor 1 copies the bits. */
struct combination {
    size_t offset, count;
    float *to;
    int terms; /* 1 to COMBINATION_TERMS */
    float factor[COMBINATION_TERMS];
    const float *from[COMBINATION_TERMS];
};

/* The factors of one adamw step. The host computes them for every device, so that all devices round alike. */
struct adamw_factors {
    float beta1, rest1, beta2, rest2; /* rest = 1 - beta */
    float step;                       /* lr / (1 - beta1^t) */
    float unbias;                     /* 1 / sqrt(1 - beta2^t) */
};

static inline struct adamw_factors adamw_factors_of(const struct optimizer_settings *settings,
                                                    const struct update *update)
{
    const double beta1 = settings->momentum, beta2 = settings->beta2, t = (double)update->number;
    struct adamw_factors factors; /* CUDA's C++ has no designated initialisers */
    factors.beta1 = (float)beta1;
    factors.rest1 = (float)(1 - beta1);
    factors.beta2 = (float)beta2;
    factors.rest2 = (float)(1 - beta2);
    factors.step = (float)(update->rate / (1 - pow(beta1, t)));
    factors.unbias = (float)(1 / sqrt(1 - pow(beta2, t)));
    return factors;
}

#endif
