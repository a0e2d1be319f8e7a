/* space.h - the memory of workers that share one process: the host's, or that of one GPU.
 *
 * A NULL space stands for the host. On a GPU, the work is enqueued in its compute queue. One thread at a time may use a
 * space. */
#ifndef CHORALE_COMM_SPACE_H
#define CHORALE_COMM_SPACE_H

#include "comm/engine/device_link.h"

struct space {
    struct device *device;
    struct device_link *link; /* the engine of all workers */
    struct device_event *event;
    void *scratch;
    size_t scratch_bytes;
};

/* `segment` is in bytes. Call space_close() even after a failure. */
enum status space_open(struct device *device, size_t segment, struct space **space);
void space_close(struct space *space); /* accepts NULL; call space_drain() first */

/* Allocate zeroed floats, aligned to 64 bytes. */
enum status space_alloc(struct space *space, size_t count, float **values);
void space_free(struct space *space, float *values, size_t count); /* accepts NULL values */
enum status space_copy(struct space *space, float *to, const float *from, size_t count);
/* Compare the bits of two vectors. */
enum status space_equal(struct space *space, const float *a, const float *b, size_t count, bool *equal);

/* The remaining functions need a GPU. */

enum status space_wait(struct space *space); /* for the compute queue */
void space_drain(struct space *space);       /* waits for all queues; the space can then only free and be closed */
/* Get memory for one collective. It is valid until the next call. */
enum status space_scratch(struct space *space, size_t bytes, void **memory);

#endif
