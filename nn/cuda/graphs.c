/* graphs.c - see graphs.h. */
#include "nn/cuda/graphs.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/cuda/runtime.h"

/* Each pair of parameter and gradient arenas needs its own graphs for the parts of both passes. Training methods
 * rotate their vectors through several arenas. If the cache is full, new work is launched without graphs. */
enum { ENTRIES_MOST = 2 * CUDA_PARTS_MOST * 24, WARM_UP = 2 };

struct entry {
    struct cuda_graph_key key;
    int warm_ups;          /* runs without a graph */
    cudaGraphExec_t graph; /* NULL: not captured yet */
};

struct cuda_graphs {
    cudaStream_t stream;
    const struct dnn *dnn;
    bool capture;
    char reason[192];
    struct entry entry[ENTRIES_MOST];
    int entries;
};

enum status cuda_graphs_create(cudaStream_t stream, const struct dnn *dnn, bool capture, const char *reason,
                               struct cuda_graphs **graphs)
{
    TRY(NEW(*graphs, 1));
    (*graphs)->stream = stream;
    (*graphs)->dnn = dnn;
    (*graphs)->capture = capture;
    snprintf((*graphs)->reason, sizeof(*graphs)->reason, "%s", capture ? "" : reason);
    return STATUS_OK;
}

/* CUDA frees a graph that is still running only after its end. */
void cuda_graphs_forget(struct cuda_graphs *graphs)
{
    for (int k = 0; k < graphs->entries; k++) {
        if (graphs->entry[k].graph != nullptr)
            (void)cudaGraphExecDestroy(graphs->entry[k].graph);
        graphs->entry[k].graph = nullptr;
    }
}

void cuda_graphs_destroy(struct cuda_graphs *graphs)
{
    if (graphs != nullptr)
        cuda_graphs_forget(graphs);
    free(graphs);
}

static bool same_kernels(const struct cuda_graph_key *a, const struct cuda_graph_key *b)
{
    return a->number == b->number && a->begin == b->begin && a->end == b->end;
}

static bool same(const struct cuda_graph_key *a, const struct cuda_graph_key *b)
{
    return same_kernels(a, b) && memcmp(a->address, b->address, sizeof a->address) == 0;
}

static struct entry *find(struct cuda_graphs *graphs, const struct cuda_graph_key *key)
{
    for (int k = 0; k < graphs->entries; k++) {
        if (same(&graphs->entry[k].key, key))
            return &graphs->entry[k];
    }
    if (graphs->entries == ENTRIES_MOST)
        return nullptr;
    struct entry *entry = &graphs->entry[graphs->entries++];
    *entry = (struct entry){.key = *key};
    return entry;
}

static bool is_warm(const struct cuda_graphs *graphs, const struct cuda_graph_key *key)
{
    int runs = 0;
    for (int k = 0; k < graphs->entries; k++) {
        if (same_kernels(&graphs->entry[k].key, key))
            runs += graphs->entry[k].warm_ups;
    }
    return runs >= WARM_UP;
}

/* Capture in thread-local mode, so that other threads can allocate GPU memory during the capture. */
static enum status capture(struct cuda_graphs *graphs, struct entry *entry, enum status (*enqueue)(void *argument),
                           void *argument)
{
    cudaGraph_t graph = nullptr;
    TRY(cuda_check(cudaStreamBeginCapture(graphs->stream, cudaStreamCaptureModeThreadLocal), "starting a capture"));
    enum status status = enqueue(argument);
    /* End the capture even after a failure. */
    const cudaError_t ended = cudaStreamEndCapture(graphs->stream, &graph);
    if (status >= 0)
        status = cuda_check(ended, "ending a capture");
    if (status >= 0)
        status = cuda_check(cudaGraphInstantiate(&entry->graph, graph, 0), "instantiating a graph");
    if (status < 0)
        entry->graph = nullptr;
    if (graph != nullptr)
        (void)cudaGraphDestroy(graph);
    (void)cudaGetLastError();
    return status;
}

enum status cuda_graphs_launch(struct cuda_graphs *graphs, const struct cuda_graph_key *key,
                               enum status (*enqueue)(void *argument), void *argument)
{
    struct entry *entry = graphs->capture ? find(graphs, key) : nullptr;
    if (entry == nullptr)
        return enqueue(argument);
    if (entry->graph == nullptr && is_warm(graphs, key) && capture(graphs, entry, enqueue, argument) < 0) {
        graphs->capture = false;
        snprintf(graphs->reason, sizeof graphs->reason, "%s", status_message());
        dnn_warn(graphs->dnn, "no CUDA graphs, so kernels are launched one by one, which is slower: %s",
                 graphs->reason);
    }
    if (entry->graph != nullptr)
        return cuda_check(cudaGraphLaunch(entry->graph, graphs->stream), "launching a graph");
    entry->warm_ups++;
    return enqueue(argument);
}

void cuda_graphs_describe(const struct cuda_graphs *graphs, struct text *text)
{
    if (graphs->capture)
        text_add(text, "graphs");
    else
        text_addf(text, "no graphs (%s)", graphs->reason);
}
