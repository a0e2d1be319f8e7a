/* program_cache.h - keeps this worker's steps of the schedules that repeat, because listing them walks all workers.
 *
 * A full cache keeps what it has and takes no more. Exchanges recur in a cycle, so evicting the oldest entry would
 * always remove the one that is needed next. Initialise a cache with {0}. One thread at a time may use it. */
#ifndef CHORALE_COMM_LIBRARY_PROGRAM_CACHE_H
#define CHORALE_COMM_LIBRARY_PROGRAM_CACHE_H

#include <pthread.h>

#include "algos/interpreter/batches.h"
#include "base/dtype.h"
#include "base/memory.h"

/* A ring of 1,024 workers in bf16 takes 0.7 MiB per fragment, and a method has at most 64 fragments. */
enum { PROGRAM_CACHE_BYTES = 64 << 20, PROGRAM_CACHE_CHAINS = 64 };

/* All that the steps depend on, besides what is fixed for the cache's owner: the rank, the layout and the codec. */
struct program_key {
    const char *schedule; /* the name of a method's carrier, or the spec of a group's call */
    uint64_t turn;        /* matches all turns that are a whole number of periods away */
    size_t offset, count; /* the part of the vector, in elements */
    size_t room;
    enum dtype dtype;
    bool mixes; /* A graph and an algorithm can have the same name. */
    bool averages;
    bool spares_weights; /* see plan_spares_in_graph() */
    bool has_old_plan;   /* see method_adopt(), which replaces a plan at most once */
};

struct program_cache {
    struct program_entry *chain[PROGRAM_CACHE_CHAINS];
    size_t bytes; /* of all entries; at most PROGRAM_CACHE_BYTES */
};

/* The cache of a group, which any thread may use while it holds `lock`. */
struct shared_programs {
    pthread_mutex_t lock;
    struct program_cache cache;
    struct region memory;
};

/* Return the steps that were kept under `key`, or NULL. They belong to the cache. */
const struct batches *program_cache_find(const struct program_cache *cache, const struct program_key *key);
/* Keep a copy of `batches`, whose schedule repeats after `period` turns. Nothing happens if the period is 0, the key
 * is known, or the cache is too full. The copy lives in `memory`, which must last as long as the cache. Returns
 * STATUS_NO_MEMORY if an allocation fails. */
enum status program_cache_keep(struct program_cache *cache, const struct program_key *key, uint64_t period,
                               const struct batches *batches, struct region *memory);

#endif
