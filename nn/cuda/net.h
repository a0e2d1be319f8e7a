/* net.h - runs a model's forward pass, loss and backward pass on a GPU, for one batch size.
 *
 * All memory is allocated at creation. A pass only enqueues work. That work depends only on the buffer addresses, so a
 * pass can be captured as a CUDA graph.
 *
 * Nothing in the backward pass needs a filter gradient, so these run on a second stream, and fill the gaps between the
 * other kernels. Each call ends by making the compute stream wait for them.
 */
#ifndef CHORALE_NN_CUDA_NET_H
#define CHORALE_NN_CUDA_NET_H

#include <cuda_runtime_api.h>
#include <stdint.h>

#include "base/status.h"
#include "nn/backend.h"
#include "nn/cuda/dnn.h"
#include "nn/cuda/kernels.h"
#include "nn/cuda/weights.h"
#include "nn/models/model.h"

struct cuda_net;

struct cuda_net_request {
    const struct model *model; /* must outlive the net */
    int batch;
    struct cuda_region *region; /* owns all memory of the net */
    struct dnn *dnn;
    cudaStream_t filter_stream; /* that of `dnn` */
    enum dtype storage;         /* element type of activations */
    bool tf32;                  /* allow TF32 tensor cores if `storage` is f32 */
    bool synchronous;           /* synchronise after each layer, so that an error names the layer that caused it */
    float loss_scale;
    float label_smoothing;
    bool deterministic; /* use only deterministic cuDNN engines, and choose them without benchmarking */
    double patience;    /* seconds allowed for benchmarking cuDNN engines; 0: no limit */
    size_t workspace;   /* workspace limit per convolution, in bytes; 0: dnn_workspace_cap() */
};

/* Even if creation fails, the caller must call cuda_net_destroy() before releasing request->region. */
enum status cuda_net_create(const struct cuda_net_request *request, struct cuda_net **net);
void cuda_net_destroy(struct cuda_net *net); /* accepts NULL */

/* Buffers to fill on the compute stream before a forward pass: NHWC images, and one label per image. */
struct cuda_net_input {
    enum dtype storage;
    int channels; /* 3 colour channels plus padding, so that a pixel has 16 bytes */
    void *images;
    int32_t *labels;
};
struct cuda_net_input cuda_net_input(const struct cuda_net *net);

struct cuda_weights *cuda_net_weights(const struct cuda_net *net);
void cuda_net_set_loss_scale(struct cuda_net *net, float scale); /* for the passes that are enqueued later */

/* The buffers of a forward or backward pass. The caller must pack the weights of `parameters` (weights.h). `event` is NULL unless the pass is profiled. A profiled pass records one
 * event at its start and one after each node (a layer or fused layers). */
struct cuda_pass {
    const float *parameters;
    float *state;     /* running statistics of the batch norms; only training updates them */
    float *gradients; /* backward only */
    cudaEvent_t *event;
};

/* Enqueue a part of the training forward pass: the nodes that need no parameter from index `to` on, except those that
 * the part up to `from` has run. Both are borders of tensors. The part that ends at the last parameter also computes the
 * loss, and the gradient with respect to the logits. */
enum status cuda_net_forward(struct cuda_net *net, const struct cuda_pass *pass, size_t from, size_t to);
/* Enqueue the backward pass of nodes end - 1 down to `begin`, overwriting their parameter gradients. The forward pass,
 * and the backward pass of all later nodes, must already be enqueued. */
enum status cuda_net_backward(struct cuda_net *net, const struct cuda_pass *pass, int begin, int end);
/* Return the first node with parameters at or after `offset`. Once the backward pass has finished this node, all
 * gradients from `offset` on are ready. */
int cuda_net_needs(const struct cuda_net *net, size_t offset);
/* Enqueue a forward pass in evaluation mode. The loss covers the first `count` images, without label smoothing. */
enum status cuda_net_evaluate(struct cuda_net *net, const struct cuda_pass *pass, int count);
/* Return the device address of the most recently computed loss. */
const struct cuda_loss *cuda_net_loss(const struct cuda_net *net);

int cuda_net_nodes(const struct cuda_net *net);
/* Node k can consist of several fused layers. Return the index of the layer that represents the node in profiles. */
int cuda_net_layer(const struct cuda_net *net, int k);

void cuda_net_moved(const struct cuda_net *net, struct moved *moved);

#endif
