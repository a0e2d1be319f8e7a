/* host.h - the engine for vectors in host memory. It works in the calling thread, and finishes at once. */
#ifndef CHORALE_COMM_ENGINE_HOST_H
#define CHORALE_COMM_ENGINE_HOST_H

#include "comm/engine/buffers.h"
#include "comm/engine/engine.h"
#include "comm/kernels/copy.h"

constexpr size_t HOST_BLOCK_BYTES = 8192; /* A batch is computed in blocks of this size, which stay in the cache. */

/* It owns no memory. */
struct host_engine {
    struct engine engine;
    struct buffer_stack *segments;
    struct copy_costs copy_costs;
};

/* `segments` lends the buffers for messages. It may be NULL if the driver neither packs nor reserves any, and unpacks
 * only pages. */
void host_engine_init(struct host_engine *host, struct buffer_stack *segments);
/* Write the message of a send that work_encodes(), and return its length. */
size_t host_encode(struct work *work, const struct action *send, void *bytes);

#endif
