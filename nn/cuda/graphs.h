/* graphs.h - a cache of CUDA graphs. Launching a graph costs the host one call instead of hundreds.
 *
 * A kernel sequence first runs twice without a graph, so that cuDNN and cuBLAS can load their kernels. From then on, its
 * first run with each set of addresses is captured as a graph. If a capture fails, all later work is launched directly.
 * A warning and cuda_graphs_describe() report the reason.
 */
#ifndef CHORALE_NN_CUDA_GRAPHS_H
#define CHORALE_NN_CUDA_GRAPHS_H

#include <cuda_runtime_api.h>

#include "base/status.h"
#include "base/text.h"
#include "nn/cuda/dnn.h"

struct cuda_graphs;

constexpr int CUDA_PARTS_MOST = 36; /* the most graphs into which a forward or a backward pass is cut */

/* The cache key of a graph. `number` selects forward or backward, and [begin, end) is the range of fused layers. */
struct cuda_graph_key {
    int number, begin, end;
    const void *address[3];
};

/* If `capture` is false, graphs are disabled and cuda_graphs_describe() reports `reason`. `dnn` prints warnings. */
enum status cuda_graphs_create(cudaStream_t stream, const struct dnn *dnn, bool capture, const char *reason,
                               struct cuda_graphs **graphs);
void cuda_graphs_destroy(struct cuda_graphs *graphs); /* accepts NULL; launched work must be complete */
/* Capture each graph again at its next launch. Call this when a kernel's argument has changed. */
void cuda_graphs_forget(struct cuda_graphs *graphs);

/* Launch the graph cached for `key`, or call `enqueue` if there is none. For a given key, `enqueue` must always enqueue
 * the same work. */
enum status cuda_graphs_launch(struct cuda_graphs *graphs, const struct cuda_graph_key *key,
                               enum status (*enqueue)(void *argument), void *argument);

/* Append "graphs" or "no graphs (REASON)" to `text`. */
void cuda_graphs_describe(const struct cuda_graphs *graphs, struct text *text);

#endif
