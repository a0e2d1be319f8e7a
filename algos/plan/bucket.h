/* bucket.h - gradient bucket sizes, shared by the trainer and the simulator.
 *
 * Buckets are filled with whole tensors in backward order, up to a size limit. The first bucket is smaller, so that
 * communication starts early, as in PyTorch's DistributedDataParallel.
 */
#ifndef CHORALE_ALGOS_BUCKET_H
#define CHORALE_ALGOS_BUCKET_H

#include <stddef.h>
#include <stdint.h>

#include "algos/plan/overlap.h"
#include "base/status.h"
#include "base/text.h"

constexpr size_t BUCKET_WHOLE = 0;               /* one bucket for each fragment, normally the whole vector */
#define BUCKET_TENSOR ((size_t)SIZE_MAX)         /* one bucket for each tensor */
constexpr size_t BUCKET_FIRST = (size_t)1 << 20; /* maximum bytes in the first bucket */
constexpr size_t BUCKETS_MOST = (size_t)1 << 23; /* limit of buckets_cut_anywhere(); STATUS_USAGE beyond it */
/* The default bytes when exchanges overlap the backward pass. A GPU's step is short, and each message costs its host
 * several CUDA calls, so a GPU gets DistributedDataParallel's size. */
constexpr size_t BUCKET_CPU = (size_t)4 << 20;
constexpr size_t BUCKET_GPU = (size_t)25 << 20;
/* With OVERLAP_FORWARD, the first layers' bucket stays exposed, and only whole buckets can be postponed. */
constexpr size_t BUCKET_GPU_FORWARD = (size_t)8 << 20;
constexpr int BUCKET_TINY_SHARE = 64; /* A bucket is tiny if it holds less than the limit divided by this. */
#define BUCKET_DEFAULT_TEXT "(default: 25M for a GPU, or 8M with --overlap=forward; 4M for a CPU; all without overlap)"
#define BUCKET_TINY_TEXT                                                                                               \
    "what happens to a bucket smaller than 1/64 of --bucket: keep = it is exchanged by itself; join = it is merged "   \
    "with the next bucket (default join for a GPU)"

/* Return how many floats fit into bucket `number`. The limit is `most`; bucket 0 is also capped at BUCKET_FIRST. */
static inline size_t bucket_room(size_t number, size_t most)
{
    const size_t first = BUCKET_FIRST / sizeof(float);
    return number == 0 && most > first ? first : most;
}

struct bucket {
    size_t offset, count; /* elements */
    uint32_t fragment;    /* see struct script in method.h */
};

/* Group tensors of tensor[t] floats into buckets of at most `bytes`; a larger tensor gets its own bucket. Bucket 0 holds
 * the last tensors. The fragments have nearly equal sizes that do not depend on `bytes`, and no bucket spans two.
 * Returns STATUS_REFUSED for more fragments than tensors. The caller frees *buckets. */
enum status buckets_cut(const size_t *tensor, size_t tensors, size_t bytes, uint32_t fragments, struct bucket **buckets,
                        size_t *count);
/* Like buckets_cut(), for `total` floats with unknown tensors. The fragments are equal, and the buckets are full. The
 * caller frees *buckets, even after a failure. */
enum status buckets_cut_anywhere(size_t total, size_t bytes, uint32_t fragments, struct bucket **buckets,
                                 size_t *count);
/* Merge each tiny bucket into the next one of its fragment, which may then exceed `bytes` slightly. A fragment's last
 * bucket stays, because the one before would otherwise have to wait for it. Does nothing unless `bytes` is a size. */
void buckets_join_tiny(struct bucket *buckets, size_t *count, size_t bytes);
size_t bucket_default(enum overlap overlap, bool gpu);
/* Parse the value of --bucket. NULL selects `otherwise`. */
enum status bucket_parse(const char *text, size_t otherwise, size_t *bytes);
void bucket_describe(size_t bytes, struct text *text); /* appends such a value */

#endif
