/* device_memory.c - a comm's vectors in device memory, and sharing them with neighbours (device_link.h).
 *
 * A neighbour (another worker on this node) imports a vector through CUDA IPC on first use. A freed vector stays
 * allocated until all neighbours have released it. They do so when they next allocate, free, or close their comm.
 *
 * Data for other nodes passes through pinned host memory. Debian's libfabric 1.17 is built without CUDA, so no
 * provider offers FI_HMEM. */
#include <stdlib.h>

#include "base/clock.h"
#include "comm/engine/device_link.h"

/* Round exported allocations up to this size, so that each has its own CUDA memory block. CUDA exports whole blocks,
 * and importing one block twice can fail (CUDA C++ Programming Guide, Interprocess Communication). */
constexpr size_t EXPORT_UNIT = (size_t)2 << 20;
constexpr uint64_t IMPORTS_NS = 2000000000; /* how long closing waits for neighbours to release their imports */

struct device_memory {
    void *memory;
    size_t bytes;
    bool published;
    bool freed;    /* device_memory_free() was called; sweep() deallocates the memory later */
    bool imported; /* another worker still mapped this memory when sharing ended */
    int entry;     /* its index in this worker's table of shared allocations */
    struct device_memory *next;
};

static void memory_drop(struct device_link *link, struct device_memory *memory)
{
    link->device->ops->free(link->device, memory->memory);
    free(memory);
}

static void withdraw(struct device_link *link, struct device_memory *memory)
{
    if (memory->published)
        memory->imported = node_withdraw(link->request.node, memory->memory, &memory->entry);
    memory->published = false;
}

static bool is_imported(const struct device_link *link, const struct device_memory *memory)
{
    return memory->imported && node_imports(link->request.node, memory->entry) > 0;
}

/* Unmap the vectors that other workers have freed. Deallocate those that we have freed, once no worker maps them. */
static void sweep(struct device_link *link)
{
    if (link->shares)
        node_release_imports(link->request.node, false);
    for (struct device_memory **at = &link->vectors; *at != nullptr;) {
        struct device_memory *memory = *at;
        if (!memory->freed || is_imported(link, memory)) {
            at = &memory->next;
            continue;
        }
        *at = memory->next;
        memory_drop(link, memory);
    }
}

static enum status publish(struct device_link *link, struct device_memory *memory, bool buffers)
{
    struct device_export handle;
    TRY(link->device->ops->export_memory(link->device, memory->memory, &handle));
    const enum status status = node_publish(link->request.node, memory->memory, memory->bytes, &handle, buffers);
    memory->published = status == STATUS_OK;
    /* STATUS_AGAIN means that too many allocations are shared. Data in this one is then copied before it is sent. */
    return status;
}

static size_t whole_blocks(const struct device_link *link, size_t bytes)
{
    const size_t rest = bytes % EXPORT_UNIT;
    if (!link->shares || rest == 0 || bytes > SIZE_MAX - EXPORT_UNIT)
        return bytes;
    return bytes + EXPORT_UNIT - rest;
}

enum status device_memory_alloc(struct device_link *link, size_t bytes, bool buffers, void **out)
{
    enum status status = STATUS_OK;
    struct device_memory *made;
    sweep(link);
    TRY(NEW(made, 1));
    made->bytes = bytes > 0 ? bytes : 1;
    TRY_TO(done, link->device->ops->alloc(link->device, whole_blocks(link, made->bytes), &made->memory));
    if (link->shares)
        TRY_TO(done, publish(link, made, buffers));
    made->next = link->vectors;
    link->vectors = made;
    *out = made->memory;
    return STATUS_OK;
done:
    memory_drop(link, made);
    return status;
}

void device_memory_free(struct device_link *link, void *memory)
{
    for (struct device_memory *m = link->vectors; m != nullptr; m = m->next) {
        if (m->memory == memory) {
            withdraw(link, m);
            m->freed = true;
        }
    }
    sweep(link);
}

bool device_memory_owns(const struct device_link *link, const void *memory)
{
    for (const struct device_memory *m = link->vectors; m != nullptr; m = m->next)
        if (!m->freed && (uintptr_t)memory - (uintptr_t)m->memory < m->bytes)
            return true;
    return false;
}

void device_memory_close(struct device_link *link)
{
    while (link->vectors != nullptr) {
        struct device_memory *memory = link->vectors;
        link->vectors = memory->next;
        memory_drop(link, memory);
    }
}

/* Stop sharing device memory. If `wait` is set, wait up to IMPORTS_NS for other workers to unmap the memory. */
void device_unshare(struct device_link *link, bool wait)
{
    struct node *node = link->request.node;
    const uint64_t until = clock_ns() + IMPORTS_NS;
    if (node == nullptr)
        return;
    node_release_imports(node, true);
    for (struct device_memory *m = link->vectors; m != nullptr; m = m->next)
        withdraw(link, m);
    for (struct device_memory *m = link->vectors; m != nullptr; m = m->next)
        while (wait && is_imported(link, m) && clock_ns() < until)
            clock_sleep_ns(1000000);
}
