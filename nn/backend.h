/* backend.h - the interface of compute backends: forward, backward and evaluation of a model.
 *
 * The built-in backends are `cpu` (oneDNN, f32) and `replay` (sleeps instead of computing). Modules add more (nn/cuda).
 *
 * The caller owns the arenas, which are flat arrays. They hold f32 even if the backend computes in 16 bits.
 * The parameter and gradient arenas have model->parameters elements, in an order that the backend chooses.
 * The `state` arena holds the running statistics of batch norm and has model->state elements.
 * Arenas are in device memory if the backend was opened with a device, otherwise in host memory.
 *
 * A host backend finishes a step before it returns. A device backend only enqueues it on device->ops->compute(device),
 * in order with other work on that queue. The caller collects results one step late, so the device never waits:
 *
 *   step(k)  [exchange: ordered after the compute queue]  update(k)  collect() -> result of k - 1  step(k + 1) ...
 *
 * A backend is not thread-safe and never prints.
 */
#ifndef CHORALE_NN_BACKEND_H
#define CHORALE_NN_BACKEND_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "base/text.h"
#include "nn/data/images/batch.h"
#include "nn/models/model.h"
#include "nn/update.h"

struct backend;
struct device;

/* The number format of the forward and backward pass. The master weights are always f32. */
enum precision {
    PRECISION_F32,
    PRECISION_TF32, /* f32 in memory, multiplied with a 10-bit mantissa */
    PRECISION_BF16,
    PRECISION_F16
};
const char *precision_name(enum precision precision); /* "f32", "tf32", "bf16" or "f16" */

/* An allreduce callback. Synchronised batch norm uses it to sum statistics over all workers. */
struct worker_sums {
    void *context;
    /* A blocking, in-place sum over all workers. The result must be bit-identical on all of them. */
    enum status (*add)(void *context, double *values, size_t count);
};

struct backend_request {
    const struct model *model; /* must outlive the backend */
    int batch;                 /* images per training step */
    int threads;               /* compute threads of a host backend, >= 1 */
    const char *profile;       /* profile file for --device=replay, otherwise NULL */
    uint64_t seed;             /* seed of the fake gradients of --device=replay */
    double label_smoothing;    /* as in PyTorch, in [0, 1); not applied in evaluation */

    /* Set `sums` to enable synchronised batch norm; *sums must outlive the backend. open() returns STATUS_REFUSED if
     * the backend does not support synchronised batch norm. */
    const struct worker_sums *sums;

    struct device *device;    /* holds the arenas and must outlive the backend; NULL: host memory */
    enum precision precision; /* the cpu backend refuses all but PRECISION_F32 */
    float loss_scale;         /* a power of two, used with f16; 0 or 1 means no scaling */
    bool deterministic;       /* use only bit-reproducible kernels */
    /* A promise that nothing but update(), combine() and to_native() writes parameters once they have been updated.
     * update() may then prepare the weights of the next step. */
    bool only_updates;
    size_t workspace; /* limit of the convolution workspace in bytes; 0: default */
    double patience;  /* seconds that open() may spend on benchmarking kernels; 0: no limit */
    void (*note)(void *context, const char *line); /* prints a warning; may be NULL */
    void *note_context;
};

/* One training step's result on this worker. */
struct step_result {
    double loss;                  /* summed cross-entropy / batch->divisor; may be NaN or infinite */
    size_t correct;               /* number of correctly classified images */
    double forward_s, backward_s; /* durations in seconds; a GPU measures them with events */
    /* False if an update() or combine() before this step found an infinite or NaN value. Workers that allreduce their
     * gradients all get the same value. Host backends have no update() and always report true. */
    bool updates_finite;
};

/* A callback for overlapping communication with a step. Gradients become ready from the end of the arena to its
 * start. */
struct gradient_watch {
    void *context;
    /* Called when all gradients at index `offset` and above are computed (on a GPU: enqueued). From call to call,
     * `offset` falls or stays the same. Runs in the thread that called step(). An error makes the step fail. */
    enum status (*ready)(void *context, size_t offset);
    /* The offsets at which a GPU backend calls ready(), in descending order. A host backend ignores them and calls
     * ready() after every layer of both passes, so that the caller can drive communication. */
    const size_t *cut;
    size_t cuts;
    /* NULL, or a callback that waits until the parameters and gradients below index `end` are free to use. The backend
     * must call it before it touches them, and for all of them before the backward pass. A GPU backend calls it at the
     * offsets in `cut`, and leaves its waits out of `forward_s`. */
    enum status (*need)(void *context, size_t end);
};

/* Evaluation results, summed over the images of a batch. */
struct evaluation {
    double loss_sum;
    size_t top1, top5; /* correct predictions; among equal scores, the lower class index ranks first */
};

/* The bytes of device memory that one training step must read and write. Each operation counts each of its tensors once,
 * as if no cache kept them. Input images and exchanges are left out. This is a count from shapes, not a measurement. */
enum moved_part {
    MOVED_CONV_FORWARD,
    MOVED_CONV_DATA,    /* gradient of the input */
    MOVED_CONV_WEIGHTS, /* gradient of the filters */
    MOVED_LINEAR,       /* forward and both gradients */
    MOVED_NORM,         /* batch norms with their ReLUs, additions and max pools, forward and backward */
    MOVED_POOL,         /* the average pool */
    MOVED_LOSS,
    MOVED_UPDATE, /* SGD with momentum, and the 16-bit copies of the weights */
    MOVED_PARTS
};
const char *moved_part_name(enum moved_part part); /* such as "conv_forward" */

struct moved {
    uint64_t bytes[MOVED_PARTS];
};

/* Unsupported functions are NULL. On a device, any call may return an error from earlier asynchronous work. */
struct backend_ops {
    const char *name;
    bool stored;   /* the backend reads batch->stored and resizes, normalises and flips the images itself */
    bool partial;  /* step() accepts batches of 0 to request->batch images, and batch->divisor */
    bool captures; /* the backend captures graphs in slow steps: from the third, in each that has new arenas */

    enum status (*open)(const struct backend_request *request, struct backend **backend);
    void (*close)(struct backend *backend); /* accepts NULL; waits for pending device work */

    /* Copy parameters or gradients between PyTorch's element order (`canonical`, on the host) and the backend's order
     * (`native`). Both calls are synchronous and lossless. The arrays must not overlap. The functions are NULL if the
     * two orders are the same. */
    enum status (*to_native)(struct backend *backend, const float *canonical, float *native);
    enum status (*to_canonical)(struct backend *backend, const float *native, float *canonical);

    /* Run forward and backward on a full batch. `gradients` receives the gradient of the MEAN loss over this worker's
     * batch, with any loss scaling removed. The running statistics in `state` are updated as in PyTorch (momentum 0.1,
     * unbiased variance). A channel with only one value uses the biased variance. The replay backend ignores the batch.
     * A `partial` backend also accepts a smaller batch. An empty one gives zero gradients and adds no statistics.
     *
     * Without request->only_updates, a backend must not cache `parameters` between calls, because gossip changes them
     * outside of update().
     *
     * On a device, the arenas must stay valid until the step finishes. The batch must stay valid until collect(). A
     * device backend allows two uncollected steps, and a host backend allows one. Either step() or collect() reports an
     * invalid label.
     *
     * `watch` may be NULL. On the host, time spent in its callback is included in `forward_s` or `backward_s`. */
    enum status (*step)(struct backend *backend, const float *parameters, float *state, const struct batch *batch,
                        float *gradients, const struct gradient_watch *watch);
    /* Start copying the batch of the next step() to the device, without waiting. That step() must get the same batch,
     * and reports what is wrong with it. The batch must stay valid until that step's collect(), or until close(). */
    enum status (*upload)(struct backend *backend, const struct batch *batch);
    /* Wait for the oldest uncollected step and return its result. STATUS_INTERNAL: no step is pending. */
    enum status (*collect)(struct backend *backend, struct step_result *result);

    /* Enqueue an optimizer step or a weighted sum on the device; NULL for host backends. A gradient_watch may call
     * them. Results are bit-identical to nn/train/step/optimizer.c, except that LARS sums its norms in another order. */
    enum status (*update)(struct backend *backend, const struct optimizer_settings *settings,
                          const struct update *update);
    enum status (*combine)(struct backend *backend, const struct combination *sum, bool checked);
    /* Wait for both kinds of work. *finite is false if any gradient, or the result of a checked sum, was not finite. */
    enum status (*updates_finite)(struct backend *backend, bool *finite);

    /* For dynamic loss scaling; NULL for host backends. is_finite() waits for the device, and changes no value. Its
     * result does not count for updates_finite(). set_loss_scale() affects the steps that are enqueued later. */
    enum status (*is_finite)(struct backend *backend, float *gradients, bool *finite);
    enum status (*zero)(struct backend *backend, float *gradients);
    void (*set_loss_scale)(struct backend *backend, float scale);

    /* Evaluate a full or partial batch and wait for the result. Call collect() for all pending steps first. */
    enum status (*evaluate)(struct backend *backend, const float *parameters, const float *state,
                            const struct batch *batch, struct evaluation *sum);

    /* Append the measured layer times in the format of base/formats/profile.h. */
    enum status (*profile)(struct backend *backend, struct text *text);

    /* Append a description for result files, such as "oneDNN 2.6.3, AVX2". */
    void (*describe)(struct backend *backend, struct text *text);

    /* Bytes of host or device memory that the backend has allocated, excluding the caller's arenas. */
    size_t (*memory)(struct backend *backend);
    void (*moved)(struct backend *backend, struct moved *moved);
};

extern const struct backend_ops backend_cpu;
extern const struct backend_ops backend_emulated;

#endif
