/* loader.h - loads one worker's batches, in background threads or on demand.
 *
 * Threads claim single images, so one slow image does not stall the others. Batches are bit-identical for any number of
 * threads. Batch memory is allocated once. loader_next() reports an error when it reaches the failed batch. */
#ifndef CHORALE_NN_DATA_LOADER_H
#define CHORALE_NN_DATA_LOADER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "comm/machine/device.h"
#include "nn/data/data.h"
#include "nn/data/images/batch.h"

struct loader;

struct loader_request {
    const struct data *data;
    int batch;
    uint64_t batches; /* total number to load */

    /* NULL selects the test set. order->batch must be a multiple of `batch`, so a step can have several batches. */
    const struct data_order *order;
    int rank;       /* this worker's rank; unused for the test set */
    uint64_t first; /* the first training step, or the first test batch */
    /* Test set only: the loader reads the batches numbered `first`, `first + stride`, and so on. Test batches can be
     * short, because the set ends or undecodable images are dropped. */
    size_t stride;

    bool stored; /* true: return raw pixels (batch->stored); false: resized, normalised floats (batch->canonical) */
    int threads; /* 0: load inside loader_next() */
    int ahead;   /* batches to prefetch, >= 1 */
    int held;    /* batches that the caller may hold at once, >= 1 */

    /* With a device, the batches are in pinned memory, and the threads have a lower priority. May be NULL. */
    struct device *device;
};

/* The request is copied. Its data, order and device must outlive the loader. */
enum status loader_open(const struct loader_request *request, struct loader **loader);
/* Join the threads and free all batches. Accepts NULL. */
void loader_close(struct loader *loader);

/* Wait for the next batch. It is valid until loader_done() releases it. Only one thread may call this function, at most
 * request->batches times. */
enum status loader_next(struct loader *loader, const struct batch **batch);
/* Return the batch that loader_next() will return, if the threads have loaded it without an error. Otherwise
 * return NULL. Never waits. Only the thread that calls loader_next() may call this function. */
const struct batch *loader_peek(struct loader *loader);
/* Release the oldest batch that the caller holds. */
void loader_done(struct loader *loader);

#endif
