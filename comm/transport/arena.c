/* arena.c - shared allocations that the workers of a node read directly (node.h). */
#define _GNU_SOURCE /* memfd_create, fallocate, seals */
#include <errno.h>
#include <fcntl.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "comm/machine/host.h"
#include "comm/transport/node_internal.h"

constexpr int RESERVED = 16; /* table slots reserved for chorale's internal buffers, which must be shared */

/* ---- our own arenas ---- */

/* Estimate how much more memory this node needs, assuming that every local worker allocates as much as this one. */
static uint64_t needed(const struct node *node, size_t bytes)
{
    const uint64_t mine = atomic_load(&node->block->arena_bytes) + bytes;
    uint64_t sum = bytes;
    for (int local = 0; local < node->count; local++) {
        if (local == node->self || node->neighbour[local].block == nullptr)
            continue;
        const uint64_t theirs = atomic_load(&node->neighbour[local].block->arena_bytes);
        sum += theirs < mine ? mine - theirs : 0;
    }
    return sum;
}

static enum status arena_make(struct node *node, struct arena *arena, size_t bytes)
{
    const uint64_t wanted = needed(node, bytes), available = host_memory_available();
    if (available != 0 && wanted > available)
        return fail(STATUS_NO_MEMORY,
                    "out of memory: the workers on this host need %llu MiB (%llu MiB per buffer), but only %llu "
                    "MiB are available: use smaller vectors or fewer workers",
                    (unsigned long long)(wanted >> 20), (unsigned long long)(bytes >> 20),
                    (unsigned long long)(available >> 20));
    arena->bytes = bytes;
    arena->fd = memfd_create("chorale-arena", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (arena->fd < 0 || fallocate(arena->fd, 0, 0, (off_t)bytes) != 0 ||
        fcntl(arena->fd, F_ADD_SEALS, F_SEAL_SHRINK) != 0)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot allocate %zu bytes of shared memory: %s", bytes,
                    strerror(errno));
    void *memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, arena->fd, 0);
    if (memory == MAP_FAILED)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot map %zu bytes: %s", bytes, strerror(errno));
    arena->memory = memory;
    return STATUS_OK;
}

/* Free a shared buffer. FALLOC_FL_PUNCH_HOLE releases the pages even if other workers still have them mapped. */
static void arena_drop(struct arena *arena)
{
    const bool ours = arena->kind != ARENA_ADOPTED;
    if (ours && arena->memory != nullptr)
        (void)munmap(arena->memory, arena->bytes);
    if (arena->fd >= 0) {
        if (ours)
            (void)fallocate(arena->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, (off_t)arena->bytes);
        (void)close(arena->fd);
    }
    *arena = (struct arena){.fd = -1};
}

/* Return a free index in the arena table, or NODE_ARENAS if it is full. */
static int free_entry(const struct node *node, bool buffers)
{
    const int end = buffers ? NODE_ARENAS : NODE_ARENAS - RESERVED;
    int k = 0;
    while (k < end && (node->arena[k].memory != nullptr || node_imports(node, k) > 0))
        k++;
    return k < end ? k : NODE_ARENAS;
}

static void publish(struct node *node, int k)
{
    struct arena *arena = &node->arena[k];
    struct published_arena *published = &node->block->arena[k];
    arena->serial = ++node->serials;
    node->entries = node->entries > (uint32_t)k ? node->entries : (uint32_t)k + 1;
    atomic_store(&published->fd, arena->fd);
    atomic_store(&published->kind, arena->kind);
    atomic_store(&published->bytes, arena->bytes);
    atomic_store(&published->address, (uintptr_t)arena->memory);
    atomic_store(&published->serial, arena->serial);
}

enum status node_alloc(struct node *node, size_t bytes, enum arena_kind kind, void **memory)
{
    const int k = free_entry(node, kind != ARENA_HOST);
    size_t whole = 0;
    if (k == NODE_ARENAS)
        return STATUS_AGAIN;
    if (ckd_add(&whole, bytes > 0 ? bytes : 1, PAGE - 1) || whole > SIZE_MAX / 4)
        return fail(STATUS_NO_MEMORY, "out of memory: %zu bytes exceed the address space", bytes);
    whole = whole / PAGE * PAGE;
    if (!host_may_write(whole))
        return STATUS_AGAIN;
    struct arena *arena = &node->arena[k];
    *arena = (struct arena){.fd = -1, .kind = kind};
    const enum status status = arena_make(node, arena, whole);
    if (status < 0) {
        arena_drop(arena);
        return status;
    }
    publish(node, k);
    atomic_fetch_add(&node->block->arena_bytes, whole);
    *memory = arena->memory;
    return STATUS_OK;
}

/* With another file or a private mapping, neighbours would silently read wrong values. */
static bool maps_file(const void *memory, size_t bytes, int fd)
{
    struct stat file;
    char *line = nullptr;
    size_t capacity = 0;
    uintptr_t checked = (uintptr_t)memory;
    if (bytes == 0 || fstat(fd, &file) != 0 || (uint64_t)file.st_size < bytes)
        return false;
    FILE *maps = fopen("/proc/self/maps", "re");
    if (maps == nullptr)
        return false;
    while (getline(&line, &capacity, maps) > 0) { /* A line reads "BEGIN-END rw-s OFFSET DEVICE INODE PATH". */
        char *at = nullptr;
        const uintptr_t begin = strtoull(line, &at, 16), end = strtoull(at + 1, &at, 16);
        const bool shared = at[4] == 's';
        const uintptr_t offset = strtoull(at + 5, &at, 16);
        const ino_t inode = strtoull(at + 1 + strcspn(at + 1, " "), nullptr, 10);
        if (begin == checked && shared && offset == begin - (uintptr_t)memory && inode == file.st_ino)
            checked = end;
    }
    free(line);
    (void)fclose(maps);
    return checked - (uintptr_t)memory >= bytes;
}

enum status node_adopt(struct node *node, void *memory, size_t bytes, int fd)
{
    struct arena_ref ref;
    int copy = -1;
    const int k = free_entry(node, false);
    if (!maps_file(memory, bytes, fd))
        return fail(STATUS_USAGE,
                    "adopt memory: it does not map the first %zu bytes of descriptor %d: use MAP_SHARED and offset 0",
                    bytes, fd);
    if (node_locate(node, memory, 1, &ref))
        return fail(STATUS_USAGE, "adopt memory: it is shared already: adopt it only once");
    if (k == NODE_ARENAS)
        return fail(STATUS_UNAVAILABLE, "adopt memory: %d buffers are shared already: use fewer and larger ones",
                    NODE_ARENAS - RESERVED);
    TRY(node_open_fd(getpid(), fd, bytes, false, &copy)); /* The neighbours will open it in the same way. */
    node->arena[k] = (struct arena){.memory = memory, .bytes = bytes, .fd = copy, .kind = ARENA_ADOPTED};
    publish(node, k);
    atomic_fetch_add(&node->block->arena_bytes, bytes);
    return STATUS_OK;
}

static void withdraw(struct node *node, int k)
{
    atomic_store(&node->block->arena[k].serial, 0);
    atomic_fetch_sub(&node->block->arena_bytes, node->arena[k].bytes);
    arena_drop(&node->arena[k]);
}

bool node_free(struct node *node, void *memory)
{
    for (int k = 0; memory != nullptr && k < NODE_ARENAS; k++) {
        if (node->arena[k].memory == memory && node->arena[k].kind != ARENA_DEVICE) {
            withdraw(node, k);
            return true;
        }
    }
    return false;
}

bool node_locate(const struct node *node, const void *data, size_t bytes, struct arena_ref *ref)
{
    const unsigned char *at = data;
    for (uint32_t k = 0; k < node->entries; k++) {
        const struct arena *arena = &node->arena[k];
        if (arena->memory == nullptr || at < arena->memory || at >= arena->memory + arena->bytes)
            continue;
        if (bytes > (size_t)(arena->memory + arena->bytes - at))
            return false;
        *ref = (struct arena_ref){.arena = k + 1, .serial = arena->serial, .offset = (uint64_t)(at - arena->memory)};
        return true;
    }
    return false;
}

/* ---- device memory ---- */

void node_use_device(struct node *node, struct device *device)
{
    node->device = device;
}

enum status node_publish(struct node *node, void *memory, size_t bytes, const struct device_export *handle,
                         bool buffers)
{
    const int k = free_entry(node, buffers);
    if (k == NODE_ARENAS)
        return STATUS_AGAIN;
    node->arena[k] = (struct arena){.memory = memory, .bytes = bytes, .fd = -1, .kind = ARENA_DEVICE};
    node->block->arena[k].handle = *handle;
    publish(node, k);
    return STATUS_OK;
}

bool node_withdraw(struct node *node, void *memory, int *entry)
{
    for (int k = 0; k < NODE_ARENAS; k++) {
        if (node->arena[k].memory != memory || node->arena[k].kind != ARENA_DEVICE)
            continue;
        atomic_store(&node->block->arena[k].serial, 0);
        node->arena[k] = (struct arena){.fd = -1};
        *entry = k;
        return node_imports(node, k) > 0;
    }
    return false;
}

unsigned node_imports(const struct node *node, int entry)
{
    return atomic_load(&node->block->arena[entry].imports);
}

/* ---- the neighbours' arenas ---- */

enum status node_open_fd(int64_t pid, int64_t fd, size_t bytes, bool sealed, int *out)
{
    char path[64];
    struct stat facts;
    snprintf(path, sizeof path, "/proc/%lld/fd/%lld", (long long)pid, (long long)fd);
    const int file = open(path, O_RDWR | O_CLOEXEC);
    if (file < 0)
        return fail(STATUS_UNAVAILABLE, "node memory: %s: %s", path, strerror(errno));
    const int seals = sealed ? fcntl(file, F_GET_SEALS) : F_SEAL_SHRINK;
    if (fstat(file, &facts) != 0 || (uint64_t)facts.st_size < bytes || seals < 0 || (seals & F_SEAL_SHRINK) == 0) {
        (void)close(file);
        return fail(STATUS_UNAVAILABLE, "node memory: %s (a peer's memfd) is too small or not sealed against shrinking",
                    path);
    }
    *out = file;
    return STATUS_OK;
}

static void unmap(struct node *node, struct neighbour *n, int k)
{
    struct foreign_arena *arena = &n->arena[k];
    if (arena->registered)
        node->device->ops->host_unregister(node->device, arena->memory);
    if (arena->imported) {
        node->device->ops->import_release(node->device, arena->memory);
        atomic_fetch_sub(&n->block->arena[k].imports, 1);
    }
    if (arena->mapped)
        (void)munmap(arena->memory, arena->bytes);
    *arena = (struct foreign_arena){.memory = nullptr};
}

void node_release_imports(struct node *node, bool all)
{
    for (int local = 0; local < node->count; local++) {
        struct neighbour *n = &node->neighbour[local];
        for (int k = 0; n->arena != nullptr && k < NODE_ARENAS; k++)
            if (n->arena[k].imported && (all || atomic_load(&n->block->arena[k].serial) != n->arena[k].serial))
                unmap(node, n, k);
    }
}

/* Map another worker's GPU buffer. The owner could be freeing the buffer at the same time. To detect this race, we
 * increment `imports` before reading `serial`, and the owner clears `serial` before reading `imports`. */
static enum status import(struct node *node, struct neighbour *n, int k, uint32_t serial)
{
    struct foreign_arena *arena = &n->arena[k];
    struct published_arena *published = &n->block->arena[k];
    void *memory = nullptr;
    atomic_fetch_add(&published->imports, 1);
    enum status status = STATUS_OK;
    if (atomic_load(&published->serial) != serial)
        status = fail(STATUS_PEER_LOST, "this peer's send buffer was already freed");
    else if (node->device == nullptr)
        status = fail(STATUS_FORMAT, "this peer's send buffer is in device memory, but the receiver has no device");
    else
        status = node->device->ops->import_memory(node->device, &published->handle, &memory);
    if (status < 0) {
        atomic_fetch_sub(&published->imports, 1);
        return status;
    }
    *arena = (struct foreign_arena){.memory = memory, .imported = true};
    return STATUS_OK;
}

/* Import a neighbour's device memory. If the neighbour is in the same process, just use its pointer. */
static enum status foreign_import(struct node *node, int peer, const struct arena_ref *ref)
{
    struct neighbour *n = neighbour_of(node, peer);
    const int k = (int)ref->arena - 1;
    const struct published_arena *published = &n->block->arena[k];
    if (n->pid == getpid())
        n->arena[k].memory = (void *)(uintptr_t)atomic_load(&published->address);
    else {
        const enum status status = import(node, n, k, ref->serial);
        if (status < 0)
            return fail_context(status == STATUS_UNAVAILABLE ? status : STATUS_PEER_LOST, "node memory: worker %s",
                                rank_name(node->names, peer).text);
    }
    n->arena[k].bytes = atomic_load(&published->bytes);
    n->arena[k].serial = ref->serial;
    return STATUS_OK;
}

static enum status foreign_map(struct node *node, int peer, const struct arena_ref *ref)
{
    struct neighbour *n = neighbour_of(node, peer);
    struct foreign_arena *arena = &n->arena[ref->arena - 1];
    const struct published_arena *published = &n->block->arena[ref->arena - 1];
    int file = -1;
    unmap(node, n, (int)ref->arena - 1);
    if (atomic_load(&published->serial) != ref->serial)
        return fail(STATUS_PEER_LOST, "node memory: the send buffer of worker %s was already freed",
                    rank_name(node->names, peer).text);
    const enum arena_kind kind = atomic_load(&published->kind);
    if (kind == ARENA_DEVICE)
        return foreign_import(node, peer, ref);
    /* We only read a peer's staging buffer, but pinning memory for the GPU requires a writable mapping. */
    const int access = kind == ARENA_STAGING || kind == ARENA_BUFFERS ? PROT_READ | PROT_WRITE : PROT_READ;
    const size_t bytes = atomic_load(&published->bytes);
    if (node_open_fd(n->pid, atomic_load(&published->fd), bytes, kind != ARENA_ADOPTED, &file) < 0)
        return fail_context(STATUS_PEER_LOST, "worker %s", rank_name(node->names, peer).text);
    void *memory = mmap(nullptr, bytes, access, MAP_SHARED | MAP_POPULATE, file, 0);
    const int error = errno;
    (void)close(file);
    if (memory == MAP_FAILED)
        return fail(STATUS_NO_MEMORY, "node memory: cannot map %zu bytes shared by worker %s: %s", bytes,
                    rank_name(node->names, peer).text, strerror(error));
    *arena = (struct foreign_arena){.memory = memory, .bytes = bytes, .serial = ref->serial, .mapped = true};
    arena->writable = kind == ARENA_BUFFERS;
    if (kind == ARENA_STAGING && node->device != nullptr)
        arena->registered = node->device->ops->host_register(node->device, memory, bytes) == STATUS_OK;
    return STATUS_OK;
}

enum status node_map(struct node *node, int peer, const struct arena_ref *ref, size_t bytes, const void **data)
{
    struct neighbour *n = neighbour_of(node, peer);
    if (ref->arena == 0 || ref->arena > NODE_ARENAS || ref->serial == 0)
        return fail(STATUS_FORMAT, "node memory: worker %s refers to invalid shared buffer %u",
                    rank_name(node->names, peer).text, (unsigned)ref->arena);
    if (n->arena == nullptr)
        TRY(NEW_IN(&node->region, n->arena, NODE_ARENAS));
    struct foreign_arena *arena = &n->arena[ref->arena - 1];
    if (arena->memory == nullptr || arena->serial != ref->serial)
        TRY(foreign_map(node, peer, ref));
    if (ref->offset > arena->bytes || bytes > arena->bytes - ref->offset)
        return fail(STATUS_FORMAT,
                    "node memory: worker %s refers to %zu bytes at offset %llu in a shared buffer of only %zu bytes",
                    rank_name(node->names, peer).text, bytes, (unsigned long long)ref->offset, arena->bytes);
    *data = arena->memory + ref->offset;
    return STATUS_OK;
}

enum status node_map_writable(struct node *node, int peer, const struct arena_ref *ref, size_t bytes, void **data)
{
    const void *readable = nullptr;
    TRY(node_map(node, peer, ref, bytes, &readable));
    const struct foreign_arena *arena = &neighbour_of(node, peer)->arena[ref->arena - 1];
    if (!arena->writable)
        return fail(STATUS_FORMAT, "node memory: worker %s lends shared buffer %u, which is read-only",
                    rank_name(node->names, peer).text, (unsigned)ref->arena);
    *data = arena->memory + ref->offset;
    return STATUS_OK;
}

/* As in a sequence lock, the two fences ensure that a reader who saw later data also sees the flag. */
void node_revoke(struct node *node)
{
    if (node == nullptr)
        return;
    atomic_store(&node->block->revoked, 1);
    atomic_thread_fence(memory_order_seq_cst);
}

bool node_is_revoked(const struct node *node, int peer)
{
    atomic_thread_fence(memory_order_acquire);
    return atomic_load_explicit(&neighbour_of(node, peer)->block->revoked, memory_order_relaxed) != 0;
}

bool node_is_device(const struct node *node, int peer, const struct arena_ref *ref)
{
    return atomic_load(&neighbour_of(node, peer)->block->arena[ref->arena - 1].kind) == ARENA_DEVICE;
}

void arenas_close(struct node *node)
{
    int entry;
    for (int k = 0; k < NODE_ARENAS; k++) {
        if (node->arena[k].memory == nullptr)
            continue;
        if (node->arena[k].kind == ARENA_DEVICE) /* Stop sharing the GPU buffer; device_memory.c frees it. */
            (void)node_withdraw(node, node->arena[k].memory, &entry);
        else
            withdraw(node, k);
    }
    for (int p = 0; node->neighbour != nullptr && p < node->count; p++) {
        struct neighbour *n = &node->neighbour[p];
        for (int k = 0; n->arena != nullptr && k < NODE_ARENAS; k++)
            unmap(node, n, k);
    }
}
