/* neighbours.c - see neighbours.h. */
#include "comm/peers/neighbours.h"

#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "comm/machine/device.h"

/* The values serve as gradients and as weights. At this size, a model neither overflows nor vanishes. */
constexpr double DEVIATION = 0.01;

enum status neighbours_open(struct neighbours *neighbours)
{
    const struct layout *layout = neighbours->layout;
    struct node_address *address;
    TRY(NEW_IN(&neighbours->memory, neighbours->node, (size_t)layout->workers));
    TRY(NEW_IN(&neighbours->memory, neighbours->rank, (size_t)layout->workers));
    TRY(NEW_IN(&neighbours->memory, address, (size_t)layout->workers));
    for (int rank = 1; rank < layout->workers; rank++)
        if (layout->node_of[rank] == layout->node_of[0])
            neighbours->rank[neighbours->count++] = rank;
    if (neighbours->count == 0)
        return STATUS_OK;
    for (int rank = 0; rank < layout->workers;
         rank++) /* An emulated worker counts as crowded, so that it never spins. */
        if (layout->node_of[rank] == layout->node_of[0])
            TRY(node_create(rank, layout->workers, layout->node_of, rank > 0, &neighbours->node[rank], &address[rank]));
    for (int rank = 0; rank < layout->workers; rank++)
        if (neighbours->node[rank] != nullptr)
            TRY(node_attach(neighbours->node[rank], address));
    return STATUS_OK;
}

void neighbours_close(struct neighbours *neighbours)
{
    for (int rank = 0; neighbours->node != nullptr && rank < neighbours->layout->workers; rank++)
        node_close(neighbours->node[rank]);
    for (const struct filler *filler = neighbours->fillers; filler != nullptr; filler = filler->next)
        if (filler->on_device != nullptr)
            neighbours->device->ops->free(neighbours->device, filler->on_device);
    region_release(&neighbours->memory);
}

/* ---- fillers ---- */

static bool is_encoded(const struct segment *receive)
{
    return wire_format_encodes(receive->mirror->call.wire, &receive->pair->receive);
}

/* True if the message is the beginning of any longer one. */
static bool is_by_element(const struct segment *receive)
{
    return !is_encoded(receive) || wire_format_by_element(receive->mirror->call.wire);
}

size_t neighbours_bytes(const struct segment *receive)
{
    return is_by_element(receive) ? mirror_bytes(receive->mirror, is_encoded(receive), receive->count)
                                  : receive->filler->bytes;
}

static enum status make_contents(struct neighbours *neighbours, const struct mirror *mirror, struct filler *filler)
{
    unsigned char *bytes;
    float *values;
    filler->bytes = mirror_bytes(mirror, filler->is_encoded, filler->count);
    TRY(NEW_IN(&neighbours->memory, bytes, filler->bytes));
    TRY(NEW(values, filler->count));
    rng_fill_normal(values, filler->count, DEVIATION, 0);
    if (filler->is_encoded)
        filler->bytes = wire_format_encode(mirror->call.wire, 0, values, filler->count, bytes);
    else
        memcpy(bytes, values, filler->bytes);
    free(values);
    filler->data = bytes;
    return STATUS_OK;
}

/* All collectives of a run have one wire format. */
static enum status find_filler(struct neighbours *neighbours, const struct segment *receive, struct filler **out)
{
    const size_t count = is_by_element(receive) ? receive->mirror->call.params.segment : receive->count;
    for (*out = neighbours->fillers; *out != nullptr; *out = (*out)->next)
        if ((*out)->count == count && (*out)->is_encoded == is_encoded(receive))
            return STATUS_OK;
    struct filler *filler;
    TRY(NEW_IN(&neighbours->memory, filler, 1));
    *filler = (struct filler){.count = count, .is_encoded = is_encoded(receive), .next = neighbours->fillers};
    TRY(NEW_IN(&neighbours->memory, filler->ref, (size_t)neighbours->layout->workers));
    TRY(make_contents(neighbours, receive->mirror, filler));
    *out = neighbours->fillers = filler;
    return STATUS_OK;
}

static enum status upload(struct device *device, struct filler *filler)
{
    const struct device_ops *ops = device->ops;
    struct device_event *event;
    enum status status;
    TRY(ops->alloc(device, filler->bytes, &filler->on_device));
    TRY(ops->event_create(device, &event));
    TRY_TO(done, ops->copy(ops->compute(device), filler->on_device, filler->data, filler->bytes));
    TRY_TO(done, ops->record(ops->compute(device), event));
    status = ops->wait(event);
done:
    ops->event_destroy(event);
    return status;
}

/* Workers of one process need no handle for each other's device memory. */
static enum status share_on_device(const struct neighbours *neighbours, struct node *node, struct filler *filler,
                                   void **shared)
{
    if (filler->on_device == nullptr)
        TRY(upload(neighbours->device, filler));
    *shared = filler->on_device;
    return node_publish(node, filler->on_device, filler->bytes, &(struct device_export){}, true);
}

static enum status share_on_host(struct node *node, const struct filler *filler, bool is_pinned, void **shared)
{
    const enum status status = node_alloc(node, filler->bytes, is_pinned ? ARENA_STAGING : ARENA_BUFFERS, shared);
    if (status == STATUS_OK)
        memcpy(*shared, filler->data, filler->bytes);
    return status;
}

enum status neighbours_fill(struct neighbours *neighbours, struct segment *receive)
{
    const int sender = receive->pair->receive.peer;
    const bool on_device = receive->mirror->call.on_device;
    struct node *node = neighbours->node[sender];
    struct filler *filler;
    void *shared = nullptr;
    TRY(find_filler(neighbours, receive, &filler));
    receive->filler = filler;
    if (receive->class != WIRE_OFFER || filler->ref[sender].arena != 0)
        return STATUS_OK;
    const bool is_read_in_place = on_device && is_by_element(receive) && !receive->is_granted;
    const enum status status = is_read_in_place ? share_on_device(neighbours, node, filler, &shared)
                                                : share_on_host(node, filler, on_device, &shared);
    TRY(status);
    if (status == STATUS_AGAIN || !node_locate(node, shared, filler->bytes, &filler->ref[sender]))
        return fail(STATUS_REFUSED, "%s: the emulated peers have no room for so many messages: raise --bucket",
                    receive->mirror->call.name);
    return STATUS_OK;
}
