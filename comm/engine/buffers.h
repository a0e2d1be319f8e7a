/* buffers.h - stacks of equally large buffers in host memory. The buffer that was used last is taken first, because it
 * is still in the cache. A stack is not thread-safe. */
#ifndef CHORALE_COMM_ENGINE_BUFFERS_H
#define CHORALE_COMM_ENGINE_BUFFERS_H

#include "base/memory.h"
#include "comm/transport/node.h"

/* The owner sets the first three fields, and zeroes the others. */
struct buffer_stack {
    size_t bytes;          /* of one buffer */
    struct region *memory; /* owns the stack, and all buffers outside shared memory */
    struct node *shared;   /* If it is not NULL, the other workers of this node can read the buffers. */
    void **buffer;
    size_t count, allocated, capacity;
};

enum status buffers_refill(struct buffer_stack *stack);

static inline enum status buffer_take(struct buffer_stack *stack, void **buffer)
{
    if (stack->count == 0)
        TRY(buffers_refill(stack));
    *buffer = stack->buffer[--stack->count];
    return STATUS_OK;
}

static inline void buffer_give(struct buffer_stack *stack, void *buffer)
{
    stack->buffer[stack->count++] = buffer;
}

#endif
