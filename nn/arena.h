/* arena.h - an arena is a flat float array, such as all parameters of a model, in host or device memory. */
#ifndef CHORALE_NN_ARENA_H
#define CHORALE_NN_ARENA_H

#include <stddef.h>

#include "base/status.h"
#include "comm/collective/comm.h"
#include "comm/machine/device.h"

/* The memory space in which arenas are allocated. Both pointers are borrowed. */
struct arena_space {
    struct comm *comm;     /* runs the collectives on the arenas */
    struct device *device; /* NULL: host memory */
};

/* Allocate a zeroed arena. If the communicator exchanges data through shared memory, the arena is placed there. Closing
 * the communicator also frees the arena. */
enum status arena_create(const struct arena_space *space, size_t count, float **arena);
void arena_destroy(const struct arena_space *space, float *arena); /* accepts NULL; the arena must not be in use */

/* Copy `count` elements from host memory to an arena, or the reverse. On a GPU this waits for the compute queue. */
enum status arena_copy(const struct arena_space *space, float *to, const float *from, size_t count);

#endif
