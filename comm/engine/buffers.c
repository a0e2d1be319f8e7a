/* buffers.c - see buffers.h. */
#include "comm/engine/buffers.h"

constexpr size_t SLAB_BYTES = (size_t)2 << 20; /* Shared memory is allocated in blocks of this size. */
constexpr int ALIGNMENT = 64;

/* The stack has room for the buffers in use too, so that recycling them can't fail. */
enum status buffers_refill(struct buffer_stack *stack)
{
    const size_t bytes = (stack->bytes + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    const size_t slots = stack->shared != nullptr && bytes < SLAB_BYTES ? SLAB_BYTES / bytes : 1;
    void *memory = nullptr;
    TRY(GROW_IN(stack->memory, stack->buffer, stack->capacity, stack->allocated + slots));
    if (stack->shared == nullptr)
        memory = region_new(stack->memory, 1, bytes + ALIGNMENT);
    else if (node_alloc(stack->shared, slots * bytes, ARENA_BUFFERS, &memory) != STATUS_OK)
        return fail(STATUS_NO_MEMORY,
                    "comm: out of shared memory for a send buffer of %zu bytes: free some shared buffers, or use "
                    "the transport tcp",
                    bytes);
    if (memory == nullptr)
        return STATUS_NO_MEMORY;
    unsigned char *aligned = (unsigned char *)memory + -(uintptr_t)memory % ALIGNMENT;
    for (size_t i = 0; i < slots; i++)
        buffer_give(stack, aligned + i * bytes);
    stack->allocated += slots;
    return STATUS_OK;
}
