/* net.h - runs and times the forward and backward pass of a model on the CPU, for a fixed batch size.
 *
 * All memory is allocated at creation. The backend (cpu.c) adds the loss. */
#ifndef CHORALE_NN_CPU_NET_H
#define CHORALE_NN_CPU_NET_H

#include <stddef.h>

#include "base/status.h"
#include "nn/backend.h"
#include "nn/models/model.h"

struct net;

struct net_request {
    const struct model *model; /* must outlive the net */
    int batch, threads;
    bool onednn_pointwise;          /* for tests: 1x1 convolutions use oneDNN even with AVX-512 */
    bool image_gradient;            /* also compute the gradient of the images */
    const struct worker_sums *sums; /* for synchronised batch norm, else NULL */
};

enum status net_create(const struct net_request *request, struct net **net);
void net_destroy(struct net *net);        /* accepts NULL */
size_t net_memory(const struct net *net); /* bytes */

/* The name of the first layer for which oneDNN has only its slow reference implementation, or NULL. */
const char *net_slow_layer(const struct net *net);

/* Convert parameters between PyTorch's element order (canonical) and the order that our kernels use (native). */
enum status net_to_native(struct net *net, const float *canonical, float *native);
enum status net_to_canonical(struct net *net, const float *native, float *canonical);

/* Train on only the first `images` of the next batches. The caller sets the loss gradient of the others to 0, and divides
 * the summed loss by `divisor`. A new net trains on all images. */
void net_set_images(struct net *net, int images, double divisor);
/* Run the forward pass and update the running statistics in `state`. `images` has the shape (batch, C, H, W) and must
 * stay valid until net_backward() returns. */
enum status net_train(struct net *net, const float *parameters, float *state, const float *images,
                      const struct gradient_watch *watch);
enum status net_evaluate(struct net *net, const float *parameters, const float *state, const float *images);
/* Run the backward pass and overwrite `gradients`. Before each call, run net_train() and write the loss gradient to
 * net_last_gradient(). If `watch` is not NULL, watch->ready() is called after each layer. */
enum status net_backward(struct net *net, const float *parameters, float *gradients,
                         const struct gradient_watch *watch);

/* The output of the final linear layer, and its gradient: (batch, classes). */
const float *net_last_output(const struct net *net);
float *net_last_gradient(struct net *net);

/* Seconds per layer in the latest step, excluding `watch` callbacks. The time of a fused group of layers is recorded
 * for its first layer. */
struct net_seconds {
    double *forward, *backward;
    double *weights; /* the part of `backward` that computes a convolution's weight gradient */
};
const struct net_seconds *net_seconds(const struct net *net);

/* Convolution algorithms. The choice depends on the layer's shape and the CPU's vector width. A "blocked" input stores
 * channels in groups of 8 or 16. A "folded" input also stores the batch as one wide image. */
enum conv_way {
    CONV_NONE,       /* the model has no convolution */
    CONV_TILES_OF_2, /* this and the next two are Winograd variants (winograd.h) */
    CONV_TILES_OF_4,
    CONV_TILES_OF_STRIDE_2,
    CONV_PLAIN,              /* reads images in (N, C, H, W) order */
    CONV_IN_PLACE,           /* 1x1 convolution that reads a folded input directly */
    CONV_COLUMNS,            /* im2col (windows.h) on an input in the folded layout (value.h) */
    CONV_COLUMNS_OF_BLOCKED, /* im2col on an input in the blocked layout (value.h) */
    CONV_WEIGHTS_BY_COLUMNS, /* im2col for the weight gradient only */
    CONV_DIRECT,
    CONV_POINTWISE, /* pointwise.h, after im2col unless the layer is 1x1 with stride 1 */
    CONV_WAYS
};

/* For tests: the algorithm of the first convolution. */
enum conv_way net_first_conv_way(const struct net *net);
/* For tests; all tensors are in (batch, C, H, W) order. */
void net_read_output(const struct net *net, float *canonical);
void net_write_last_gradient(struct net *net, const float *canonical);
/* Read the gradient of the input images, at most once per backward pass. Requires net_request.image_gradient. */
void net_read_image_gradient(const struct net *net, float *canonical);

#endif
