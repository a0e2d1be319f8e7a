/* node.c - a worker's block of shared memory: set-up, ring buffers for small messages, sleeping and waking. */
#define _GNU_SOURCE /* memfd_create, seals */
#include "comm/transport/node.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "comm/transport/node_internal.h"

/* With up to FEW workers on a node, a receiver polls every sender's ring. With more workers, it polls only the senders
 * that have set their doorbell bit. */
constexpr int FEW = 16;
constexpr size_t PAYLOAD_OF_FEW = (size_t)64 << 10; /* bytes per payload ring, a power of two */
constexpr size_t PAYLOAD_OF_MANY = (size_t)32 << 10;

constexpr int LINES_AHEAD = 4; /* cache lines of payload to prefetch while polling for a message */

/* An idle worker first spins, then yields, then sleeps (idle.h). Workers that outnumber cores (CROWDED) do not spin.
 * Crowded workers in different Unix sessions (APART), as under MPICH's mpiexec, also yield less often. The reason is
 * that sched_yield() does not pass the CPU to another session. */
constexpr int SPINS = 40;
constexpr int YIELDS = 1000;
constexpr int YIELDS_CROWDED = 300;
constexpr int YIELDS_APART = 3;

static_assert(sizeof(struct cell) == LINE, "a cell is one cache line");
static_assert(PAYLOAD_OF_MANY >= 2 * (size_t)NODE_PAYLOAD_BYTES_MOST, "the longest payload always finds room");

/* ---- set-up ---- */

static size_t rounded(size_t bytes, size_t unit)
{
    return (bytes + unit - 1) / unit * unit;
}

static enum status block_make(struct node *node)
{
    const size_t payload = node->count <= FEW ? PAYLOAD_OF_FEW : PAYLOAD_OF_MANY;
    /* The stride is not a multiple of the page size, so the rings' first cells fall into different cache sets. */
    const size_t stride = sizeof(struct ring) + payload;
    node->block_bytes = rounded(rounded(sizeof(struct block), LINE) + (size_t)node->count * stride, PAGE);
    node->fd = memfd_create("chorale-node", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (node->fd < 0 || ftruncate(node->fd, (off_t)node->block_bytes) != 0 ||
        fcntl(node->fd, F_ADD_SEALS, F_SEAL_SHRINK) != 0)
        return fail(STATUS_UNAVAILABLE, "node memory: cannot create a memfd of %zu bytes: %s", node->block_bytes,
                    strerror(errno));
    void *memory = mmap(nullptr, node->block_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, node->fd, 0);
    if (memory == MAP_FAILED)
        return fail(STATUS_UNAVAILABLE, "node memory: cannot map %zu bytes: %s", node->block_bytes, strerror(errno));
    node->block = memory;
    if (getrandom(&node->block->magic, sizeof node->block->magic, 0) != (ssize_t)sizeof node->block->magic)
        return fail(STATUS_UNAVAILABLE, "node memory: cannot generate a random id: %s", strerror(errno));
    node->block->magic |= 1;
    node->block->stride = stride;
    node->block->payload_bytes = payload;
    return STATUS_OK;
}

/* Number this node's workers in the order of their global ranks, so that all of them compute the same local ranks. */
static enum status neighbours_make(struct node *node, int rank, const int *node_of)
{
    TRY(NEW_IN(&node->region, node->local, (size_t)node->size));
    for (int r = 0; r < node->size; r++) {
        const bool here = node_of == nullptr || node_of[r] == node_of[rank];
        node->local[r] = here ? node->count++ : NOT_HERE;
    }
    if (node->count > NODE_WORDS * 64)
        return fail(STATUS_UNAVAILABLE, "node memory: %d workers on one node are too many", node->count);
    node->self = node->local[rank];
    node->bells = node->count > FEW;
    TRY(NEW_IN(&node->region, node->neighbour, (size_t)node->count));
    for (int r = 0; r < node->size; r++)
        if (node->local[r] != NOT_HERE)
            neighbour_of(node, r)->rank = r;
    TRY(NEW_IN(&node->region, node->dirty, (size_t)node->count));
    return NEW_IN(&node->region, node->held, (size_t)node->count);
}

enum status node_create(int rank, int size, const int *node_of, bool crowded, struct node **out,
                        struct node_address *address)
{
    enum status status = STATUS_OK;
    *address = (struct node_address){.magic = 0};
    struct node *node;
    TRY(NEW(node, 1));
    *node = (struct node){.size = size, .fd = -1};
    node->limits = crowded ? (struct idle_limits){.yields = YIELDS_CROWDED, .crowded = true}
                           : (struct idle_limits){.spins = SPINS, .yields = YIELDS};
    TRY_TO(done, neighbours_make(node, rank, node_of));
    TRY_TO(done, block_make(node));
    *address =
        (struct node_address){.magic = node->block->magic, .pid = getpid(), .fd = node->fd, .bytes = node->block_bytes};
    *out = node;
done:
    if (status < 0)
        node_close(node);
    return status;
}

void node_set_names(struct node *node, struct rank_names names)
{
    node->names = names;
}

static struct ring *ring_of(struct block *block, int sender)
{
    unsigned char *first = (unsigned char *)block + rounded(sizeof(struct block), LINE);
    return (struct ring *)(void *)(first + (size_t)sender * block->stride);
}

/* Otherwise the first thousand small messages would meet page faults, and each costs as much as ten messages. Many or
 * crowded workers skip this, to save memory and start-up time. */
static void touch_pages(const void *memory, size_t bytes)
{
    const volatile unsigned char *byte = memory;
    for (size_t at = 0; at < bytes; at += PAGE)
        (void)byte[at];
    (void)byte[bytes - 1];
}

static enum status neighbour_attach(struct node *node, int local, const struct node_address *address)
{
    struct neighbour *n = &node->neighbour[local];
    const int peer = n->rank;
    int file = -1;
    if (address->magic == 0 || address->bytes != node->block_bytes)
        return fail(STATUS_UNAVAILABLE, "node memory: worker %s has no usable shared memory",
                    rank_name(node->names, peer).text);
    TRY(node_open_fd(address->pid, address->fd, address->bytes, true, &file));
    void *memory = mmap(nullptr, address->bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    (void)close(file);
    if (memory == MAP_FAILED)
        return fail(STATUS_UNAVAILABLE, "node memory: cannot map the shared memory of worker %s: %s",
                    rank_name(node->names, peer).text, strerror(errno));
    n->block = memory;
    n->pid = address->pid;
    if (n->block->magic != address->magic || n->block->stride != node->block->stride)
        return fail(STATUS_UNAVAILABLE, "node memory: the mapped block does not belong to worker %s",
                    rank_name(node->names, peer).text);
    n->out = ring_of(n->block, node->self);
    n->in = ring_of(node->block, local);
    if (!node->bells && !node->limits.crowded) {
        touch_pages(n->out, node->block->stride);
        touch_pages(n->in, node->block->stride);
    }
    return STATUS_OK;
}

enum status node_attach(struct node *node, const struct node_address *addresses)
{
    for (int local = 0; local < node->count; local++) {
        const struct node_address *address = &addresses[node->neighbour[local].rank];
        if (local == node->self)
            continue;
        TRY(neighbour_attach(node, local, address));
        if (node->limits.crowded && getsid((pid_t)address->pid) != getsid(0))
            node->limits.yields = YIELDS_APART;
    }
    return STATUS_OK;
}

bool node_has(const struct node *node, int peer)
{
    return node->local[peer] != NOT_HERE;
}

void node_close(struct node *node)
{
    if (node == nullptr)
        return;
    arenas_close(node);
    for (int k = 0; node->neighbour != nullptr && k < node->count; k++)
        if (node->neighbour[k].block != nullptr)
            (void)munmap(node->neighbour[k].block, node->block_bytes);
    if (node->block != nullptr)
        (void)munmap(node->block, node->block_bytes);
    if (node->fd >= 0)
        (void)close(node->fd);
    region_release(&node->region);
    free(node);
}

/* ---- sending ---- */

/* A 64-bit division would take as long as the rest of a send. */
static size_t ring_offset(uint64_t position, size_t ring_bytes)
{
    return (size_t)position & (ring_bytes - 1);
}

static bool cell_free(struct neighbour *n)
{
    if (n->sent - n->room < NODE_CELLS)
        return true;
    n->room = atomic_load_explicit(&n->out->taken.cells, memory_order_acquire);
    return n->sent - n->room < NODE_CELLS;
}

/* Find room for a payload. Payloads never wrap around: one that would cross the ring's end starts at offset 0. */
static bool payload_free(struct neighbour *n, size_t ring_bytes, size_t bytes, uint64_t *begin)
{
    const size_t need = rounded(bytes, LINE), left = ring_bytes - ring_offset(n->sent_payload, ring_bytes);
    *begin = n->sent_payload + (need > left ? left : 0);
    if (*begin + need - n->room_payload <= ring_bytes)
        return true;
    n->room_payload = atomic_load_explicit(&n->out->taken.payload, memory_order_acquire);
    return *begin + need - n->room_payload <= ring_bytes;
}

enum status node_send(struct node *node, int peer, const unsigned char header[NODE_HEADER_BYTES], const void *payload,
                      size_t bytes)
{
    const int local = node->local[peer];
    struct neighbour *n = &node->neighbour[local];
    const size_t ring_bytes = node->block->payload_bytes;
    uint64_t begin = 0;
    if (!cell_free(n))
        return STATUS_AGAIN;
    struct cell *cell = &n->out->cell[n->sent % NODE_CELLS];
    if (bytes > sizeof cell->inlined) {
        if (!payload_free(n, ring_bytes, bytes, &begin))
            return STATUS_AGAIN;
        memcpy(n->out->payload + ring_offset(begin, ring_bytes), payload, bytes);
        n->sent_payload = begin + rounded(bytes, LINE);
        cell->far.begin = begin;
        cell->far.end = n->sent_payload;
    } else if (bytes > 0) {
        memcpy(cell->inlined, payload, bytes);
    }
    memcpy(cell->header, header, NODE_HEADER_BYTES);
    cell->bytes = (uint32_t)bytes;
    atomic_store_explicit(&cell->lap, (uint32_t)(n->sent / NODE_CELLS + 1), memory_order_release);
    n->sent++;
    if (!n->kick) {
        n->kick = true;
        node->dirty[node->dirties++] = local;
    }
    return STATUS_OK;
}

/* The fence prevents a lost wake-up: our message becomes visible before we read the receiver's `asleep` flag.
 * node_prepare_sleep() has the matching fence. */
void node_kick(struct node *node)
{
    if (node->dirties == 0)
        return;
    for (int i = 0; i < node->dirties && node->bells; i++) {
        struct block *block = node->neighbour[node->dirty[i]].block;
        atomic_fetch_or(&block->bells[node->self / 64], (uint64_t)1 << (node->self % 64));
    }
    atomic_thread_fence(memory_order_seq_cst);
    for (int i = 0; i < node->dirties; i++) {
        struct neighbour *n = &node->neighbour[node->dirty[i]];
        n->kick = false;
        if (atomic_load_explicit(&n->block->asleep, memory_order_relaxed) == 0)
            continue;
        atomic_store(&n->block->asleep, 0);
        (void)syscall(SYS_futex, &n->block->asleep, FUTEX_WAKE, INT32_MAX, nullptr, nullptr, 0);
    }
    node->dirties = 0;
}

/* ---- receiving ---- */

static bool has_message(const struct neighbour *n)
{
    return n->in != nullptr && atomic_load_explicit(&n->in->cell[n->polled % NODE_CELLS].lap, memory_order_acquire) ==
                                   (uint32_t)(n->polled / NODE_CELLS + 1);
}

static void read_cell(const struct node *node, int local, struct node_message *message)
{
    const struct neighbour *n = &node->neighbour[local];
    const struct cell *cell = &n->in->cell[n->polled % NODE_CELLS];
    const unsigned char *payload = cell->inlined;
    if (cell->bytes > sizeof cell->inlined)
        payload = n->in->payload + ring_offset(cell->far.begin, node->block->payload_bytes);
    *message =
        (struct node_message){.source = n->rank, .bytes = cell->bytes, .header = cell->header, .payload = payload};
}

/* With many workers, poll only rings whose doorbell bit is set. The bit is cleared before the poll, and set again if
 * the ring had a message. */
static bool peek_bells(struct node *node, struct node_message *message)
{
    for (int w = 0; w * 64 < node->count; w++) {
        _Atomic uint64_t *word = &node->block->bells[w];
        for (uint64_t rung = atomic_load(word); rung != 0; rung = atomic_load(word)) {
            const int bit = __builtin_ctzll(rung), local = w * 64 + bit;
            const uint64_t mask = (uint64_t)1 << bit;
            atomic_fetch_and(word, ~mask);
            if (local >= node->count || !has_message(&node->neighbour[local]))
                continue;
            atomic_fetch_or(word, mask);
            read_cell(node, local, message);
            return true;
        }
    }
    return false;
}

/* Prefetch the next message's payload while polling for it. This cuts a 64-byte allreduce from 0.60 to 0.48 us. */
static void prefetch_payload(const struct node *node, const struct neighbour *n)
{
    if (n->in == nullptr)
        return;
    const unsigned char *next = n->in->payload + ring_offset(n->polled_payload, node->block->payload_bytes);
    for (int line = 0; line < LINES_AHEAD; line++)
        __builtin_prefetch(next + (size_t)line * LINE);
}

bool node_peek(struct node *node, struct node_message *message)
{
    if (node->bells)
        return peek_bells(node, message);
    for (int i = 0; i < node->count; i++) {
        const int local = node->cursor;
        node->cursor = local + 1 == node->count ? 0 : local + 1;
        prefetch_payload(node, &node->neighbour[local]);
        if (has_message(&node->neighbour[local])) {
            read_cell(node, local, message);
            return true;
        }
    }
    return false;
}

void node_take(struct node *node, const struct node_message *message)
{
    const int local = node->local[message->source];
    struct neighbour *n = &node->neighbour[local];
    const struct cell *cell = &n->in->cell[n->polled % NODE_CELLS];
    if (n->polled == n->released)
        node->held[node->helds++] = local;
    n->polled++;
    if (cell->bytes > sizeof cell->inlined)
        n->polled_payload = cell->far.end;
}

void node_release(struct node *node)
{
    for (int i = 0; i < node->helds; i++) {
        struct neighbour *n = &node->neighbour[node->held[i]];
        n->released = n->polled;
        atomic_store_explicit(&n->in->taken.payload, n->polled_payload, memory_order_release);
        atomic_store_explicit(&n->in->taken.cells, n->polled, memory_order_release);
    }
    node->helds = 0;
}

/* ---- waiting ---- */

bool node_prepare_sleep(struct node *node)
{
    atomic_store(&node->block->asleep, 1);
    atomic_thread_fence(memory_order_seq_cst);
    for (int local = 0; local < node->count; local++) {
        if (has_message(&node->neighbour[local])) {
            atomic_store(&node->block->asleep, 0);
            return false;
        }
    }
    return true;
}

void node_sleep(struct node *node, uint64_t ns)
{
    const struct timespec most = {.tv_sec = (time_t)(ns / 1000000000), .tv_nsec = (long)(ns % 1000000000)};
    (void)syscall(SYS_futex, &node->block->asleep, FUTEX_WAIT, 1, &most, nullptr, 0);
    atomic_store(&node->block->asleep, 0);
}

bool node_await(struct node *node, int peer, struct node_message *message)
{
    const int local = node->local[peer];
    const struct neighbour *n = &node->neighbour[local];
    for (unsigned spin = 0; !has_message(n); spin++) {
        if (spin >= node->limits.spins)
            return false;
        idle_spin();
        prefetch_payload(node, n);
    }
    read_cell(node, local, message);
    return true;
}

const struct idle_limits *node_idle_limits(const struct node *node)
{
    return &node->limits;
}
