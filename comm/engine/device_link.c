/* device_link.c - a communicator's device queues, events and staging buffers. User buffers are in device_memory.c. */
#include "comm/engine/device_link.h"

#include <stdlib.h>

constexpr int FIRST_SLAB = 8; /* a pool first allocates this many buffers, then twice as many each time it grows */

/* At most this many operations share an event. Those of OUT share none, because the network waits for each of them. */
constexpr int OPERATIONS_PER_EVENT = 4;

/* One allocation, cut into buffers. */
struct device_slab {
    void *memory;
    enum shelf shelf;
    bool of_node, registered; /* whether `memory` is from node_alloc(), and whether we could pin it */
    struct device_slab *next;
};

/* Get an unused event (mark) for the caller to record in queue `side`. Each queue has its own pool, so reusing an event
 * can only move it later in the same queue. */
static enum status mark_make(struct device_link *link, enum side side, struct device_mark **out)
{
    struct device_mark *mark = link->spare[side];
    if (mark == nullptr) {
        TRY(NEW_IN(&link->region, mark, 1));
        TRY(link->device->ops->event_create(link->device, &mark->event));
        mark->older = link->marks;
        link->marks = mark;
    }
    link->spare[side] = mark->next;
    *mark = (struct device_mark){.event = mark->event, .side = side, .users = 1, .older = mark->older};
    *out = mark;
    return STATUS_OK;
}

void device_mark_give(struct device_link *link, struct device_mark *mark)
{
    if (mark == nullptr || --mark->users > 0)
        return;
    mark->next = link->spare[mark->side];
    link->spare[mark->side] = mark;
}

bool device_has_done(const struct device_link *link, enum side side, uint64_t number)
{
    return number <= link->side[side].done;
}

/* The event may lie behind later work than the mark, which is safe. */
static enum status mark_record(struct device_link *link, struct device_mark *mark)
{
    struct device_side *s = &link->side[mark->side];
    if (mark->recorded)
        return STATUS_OK;
    if (mark->side == SIDE_WORK)
        TRY(device_pages_flush(link));
    TRY(link->device->ops->record(s->queue, mark->event));
    mark->recorded = true;
    if (mark->number > s->recorded)
        s->recorded = mark->number;
    return STATUS_OK;
}

static bool needs_event(const struct device_link *link, enum side side)
{
    const struct device_side *s = &link->side[side];
    const uint64_t known = s->done > s->recorded ? s->done : s->recorded;
    const uint64_t sharing_most = side == SIDE_OUT ? 1 : OPERATIONS_PER_EVENT;
    const bool is_awaited = s->latest != nullptr && s->latest->users > 1;
    return is_awaited && s->latest->number >= known + sharing_most;
}

struct device_queue *device_enqueue(struct device_link *link, enum side side)
{
    struct device_side *s = &link->side[side];
    const bool is_launch_open = side == SIDE_WORK && link->launch.number != 0;
    if (!is_launch_open && needs_event(link, side)) /* After a failure, the mark's users wait for later work too. */
        (void)mark_record(link, s->latest);
    s->number++;
    return s->queue;
}

enum status device_mark_take(struct device_link *link, enum side side, struct device_mark **out)
{
    struct device_side *s = &link->side[side];
    struct device_mark *mark = nullptr;
    if (s->latest == nullptr || s->latest->number != s->number) {
        TRY(mark_make(link, side, &mark));
        mark->number = s->number;
        device_mark_give(link, s->latest);
        s->latest = mark;
    }
    s->latest->users++;
    *out = s->latest;
    return STATUS_OK;
}

enum status device_mark_compute(struct device_link *link, struct device_mark **out)
{
    const struct device_ops *ops = link->device->ops;
    struct device_mark *mark = nullptr;
    TRY(mark_make(link, SIDES, &mark));
    TRY(ops->record(ops->compute(link->device), mark->event));
    *out = mark;
    return STATUS_OK;
}

enum status device_poll(struct device_link *link, enum side side)
{
    const struct device_ops *ops = link->device->ops;
    struct device_side *s = &link->side[side];
    const struct parcel *parcel = TAILQ_FIRST(&s->waiting);
    while (parcel != nullptr && !parcel->mark->recorded)
        parcel = TAILQ_NEXT(parcel, entry);
    const enum status status = parcel != nullptr ? ops->query(parcel->mark->event) : ops->query_queue(s->queue);
    if (status == STATUS_OK)
        s->done = parcel != nullptr ? parcel->mark->number : s->number;
    return status;
}

enum status device_after(struct device_link *link, enum side side, struct device_mark *mark)
{
    struct device_side *s = &link->side[side];
    if (mark == nullptr || mark->side == side || device_has_done(link, mark->side, mark->number) ||
        s->after[mark->side] >= mark->number)
        return STATUS_OK;
    TRY(mark_record(link, mark));
    TRY(link->device->ops->order(device_enqueue(link, side), mark->event));
    s->after[mark->side] = mark->number;
    return STATUS_OK;
}

enum status device_after_all(struct device_link *link, enum side side, enum side other)
{
    struct device_mark *mark = nullptr;
    if (link->side[side].after[other] >= link->side[other].number)
        return STATUS_OK;
    TRY(device_mark_take(link, other, &mark));
    const enum status status = device_after(link, side, mark);
    device_mark_give(link, mark);
    return status;
}

static enum status slab_memory(struct device_link *link, struct device_slab *slab, size_t bytes)
{
    const struct device_ops *ops = link->device->ops;
    if (slab->shelf == SHELF_SLOT)
        return device_memory_alloc(link, bytes, true, &slab->memory);
    if (slab->shelf != SHELF_STAGING || link->request.node == nullptr)
        return ops->host_alloc(link->device, bytes, &slab->memory);
    const enum status status = node_alloc(link->request.node, bytes, ARENA_STAGING, &slab->memory);
    if (status != STATUS_OK)
        return status < 0 ? status : fail(STATUS_NO_MEMORY, "comm: out of shared memory for staging buffers");
    slab->of_node = true;
    slab->registered = ops->host_register(link->device, slab->memory, bytes) == STATUS_OK;
    return STATUS_OK; /* unpinned memory works too, only more slowly */
}

static enum status slab_make(struct device_link *link, enum shelf which)
{
    struct device_shelf *shelf = &link->shelf[which];
    const size_t each = (shelf->bytes + 255) / 256 * 256, buffers = shelf->slab;
    struct device_slab *slab;
    struct device_buffer *buffer;
    TRY(NEW_IN(&link->region, slab, 1));
    TRY(NEW_IN(&link->region, buffer, buffers));
    slab->shelf = which;
    const size_t pages = (buffers * each + 4095) / 4096 * 4096;
    const enum status status = slab_memory(link, slab, pages);
    if (status < 0)
        return fail_context(status, "comm: can't allocate %zu buffers of %zu bytes for a device", buffers, each);
    slab->next = link->slabs;
    link->slabs = slab;
    shelf->slab *= 2;
    for (size_t i = 0; i < buffers; i++) {
        buffer[i] = (struct device_buffer){.memory = (unsigned char *)slab->memory + i * each, .shelf = which};
        STAILQ_INSERT_TAIL(&shelf->free, &buffer[i], entry);
    }
    return STATUS_OK;
}

enum status device_buffer_take(struct device_link *link, enum shelf which, struct device_buffer **out)
{
    struct device_shelf *shelf = &link->shelf[which];
    if (STAILQ_EMPTY(&shelf->free))
        TRY(slab_make(link, which));
    *out = STAILQ_FIRST(&shelf->free);
    STAILQ_REMOVE_HEAD(&shelf->free, entry);
    return STATUS_OK;
}

void device_buffer_give(struct device_link *link, struct device_buffer *buffer, struct device_mark *mark)
{
    device_mark_give(link, buffer->mark);
    buffer->mark = mark;
    STAILQ_INSERT_TAIL(&link->shelf[buffer->shelf].free, buffer, entry);
}

enum status device_link_open(const struct device_link_request *request, struct device_link **out)
{
    struct device *device = request->device;
    TRY(NEW(*out, 1));
    struct device_link *link = *out;
    *link = (struct device_link){.engine = {.ops = &device_engine_ops}, .request = *request, .device = device};
    for (int shelf = 0; shelf < SHELVES; shelf++) {
        link->shelf[shelf].bytes = shelf == SHELF_SMALL ? request->small_bytes : request->segment_bytes;
        link->shelf[shelf].slab = FIRST_SLAB;
        STAILQ_INIT(&link->shelf[shelf].free);
    }
    for (int side = 0; side < SIDES; side++) {
        TAILQ_INIT(&link->side[side].waiting);
        TRY(device->ops->queue_create(device, &link->side[side].queue));
        TRY(device->ops->alloc(device, request->segment_bytes, &link->half_buffer[side]));
    }
    if (device->ops->code_pages != nullptr)
        TRY(device->ops->host_alloc(device, sizeof *link->launch.jobs.corrupt, (void **)&link->launch.jobs.corrupt));
    TRY(device_share(link));
    link->engine.awaits_requests = !link->shares;
    return STATUS_OK;
}

void device_link_describe(const struct device_link *link, struct text *text)
{
    text_add(text, ", device memory ");
    text_add(text, link->shares                    ? "read in place by neighbours"
                   : link->request.node != nullptr ? "through pinned memory read by neighbours"
                                                   : "through pinned memory");
    text_add(text, " (");
    link->device->ops->describe(link->device, text);
    text_add(text, ")");
    if (link->no_ipc[0] != '\0')
        text_addf(text, ", no CUDA IPC%s (%s)", link->shares ? " on another node" : "", link->no_ipc);
}

static void drain(struct device_link *link)
{
    struct device_mark *mark = nullptr;
    for (int side = 0; side < SIDES; side++) {
        if (link->side[side].queue == nullptr || device_mark_take(link, (enum side)side, &mark) < 0)
            continue;
        if (mark_record(link, mark) >= 0)
            (void)!link->device->ops->wait(mark->event); /* best effort during shutdown */
        device_mark_give(link, mark);
    }
}

void device_link_release(struct device_link *link, bool wait)
{
    if (link == nullptr || link->stuck)
        return;
    drain(link);
    for (struct device_slab *slab = link->slabs; slab != nullptr; slab = slab->next)
        if (slab->registered)
            link->device->ops->host_unregister(link->device, slab->memory);
    device_unshare(link, wait);
}

void device_link_close(struct device_link *link)
{
    if (link == nullptr)
        return;
    const struct device_ops *ops = link->device->ops;
    for (struct device_slab *slab = link->slabs; slab != nullptr; slab = slab->next)
        if (slab->shelf != SHELF_SLOT && !slab->of_node) /* only these came from host_alloc() */
            ops->host_free(link->device, slab->memory);
    if (!link->stuck)
        ops->host_free(link->device, link->launch.jobs.corrupt);
    for (int side = 0; side < SIDES && !link->stuck; side++) {
        ops->queue_destroy(link->side[side].queue);
        ops->free(link->device, link->half_buffer[side]);
    }
    for (struct device_mark *mark = link->marks; mark != nullptr; mark = mark->older)
        ops->event_destroy(mark->event);
    device_memory_close(link);
    region_release(&link->region);
    free(link);
}
