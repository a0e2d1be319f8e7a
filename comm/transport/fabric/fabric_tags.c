/* fabric_tags.c - keeps out the messages of processes that do not belong to the job.
 *
 * libfabric accepts connections from anyone. Every tag on the wire is therefore XORed with a random key, which the
 * workers share over their authenticated control channel. A message without the key matches none of the caller's
 * receives. From the lowest bit up, a tag has these fields:
 *
 *   the caller's tag   TRANSPORT_TAG_BITS
 *   the sender's rank  only if the provider does not match by address
 *   marks              the provider's remaining bits, which equal those of the key in all messages of the job
 *
 * A provider would keep an unmatched message forever. Each mark therefore has a sink: a receive that matches all messages
 * in which this one bit is wrong. A last sink takes messages without a tag. During a flood, spare sinks copy the one
 * that has completed last. */
#include <rdma/fi_errno.h>
#include <rdma/fi_tagged.h>

#include "comm/control/auth.h"
#include "comm/transport/fabric/fabric_internal.h"

static uint64_t low_bits(int count)
{
    return count < 64 ? (UINT64_C(1) << count) - 1 : UINT64_MAX;
}

static int bit_length(uint64_t value)
{
    return value != 0 ? 64 - __builtin_clzll(value) : 0;
}

/* The highest bit of mem_tag_format marks the width (fi_endpoint(3)). A provider that leaves it 0 states none. */
enum status fabric_offer_tags(const struct fabric *fabric, struct fabric_tag_offer *offer)
{
    const uint64_t format = fabric->info->ep_attr->mem_tag_format;
    offer->bits = format != 0 ? bit_length(format) : TRANSPORT_TAG_BITS;
    offer->matches_addresses = (fabric->info->caps & FI_DIRECTED_RECV) != 0;
    if (offer->bits < TRANSPORT_TAG_BITS)
        return fail(STATUS_UNAVAILABLE, "%s: its tags have %d bits, but chorale needs %d: use another provider",
                    fabric->name, offer->bits, TRANSPORT_TAG_BITS);
    return auth_random((unsigned char *)&offer->key, sizeof offer->key);
}

void fabric_merge_offer(struct fabric_tag_offer *common, const struct fabric_tag_offer *offer)
{
    common->bits = offer->bits < common->bits ? offer->bits : common->bits;
    common->matches_addresses = common->matches_addresses && offer->matches_addresses;
}

void fabric_set_tags(struct fabric *fabric, const struct fabric_tag_offer *common)
{
    struct fabric_tags *tags = &fabric->tags;
    const int rank_bits = common->matches_addresses ? 0 : bit_length((uint64_t)fabric->transport.size - 1);
    const int bits = common->bits < FABRIC_TAG_BITS_MOST ? common->bits : FABRIC_TAG_BITS_MOST;
    tags->ignorable = low_bits(common->bits);
    tags->sender = low_bits(rank_bits) << TRANSPORT_TAG_BITS;
    tags->first_mark = TRANSPORT_TAG_BITS + rank_bits;
    tags->marks = bits > tags->first_mark ? bits - tags->first_mark : 0;
    /* Other programs mostly use small tags. With the highest mark set, those always end in a sink. */
    const uint64_t highest_mark = tags->marks > 0 ? UINT64_C(1) << (bits - 1) : 0;
    tags->key = (common->key & low_bits(bits)) | highest_mark;
}

/* ---- sinks ---- */

static ssize_t post_receive(struct fabric *fabric, struct fabric_sink *sink)
{
    struct fabric_tags *tags = &fabric->tags;
    struct fid_ep *endpoint = fabric->endpoint[sink->connection];
    if (sink->mark == tags->marks)
        return fi_recv(endpoint, tags->waste, sizeof tags->waste, nullptr, FI_ADDR_UNSPEC, sink);
    const uint64_t bit = UINT64_C(1) << (tags->first_mark + sink->mark);
    return fi_trecv(endpoint, tags->waste, sizeof tags->waste, nullptr, FI_ADDR_UNSPEC, ~tags->key & bit,
                    tags->ignorable & ~bit, sink);
}

/* If the provider is busy, the sink stays idle until the next poll. */
static enum status post_sink(struct fabric *fabric, struct fabric_sink *sink, unsigned connection, int mark)
{
    if (sink->is_posted)
        return STATUS_OK;
    sink->connection = connection;
    sink->mark = mark;
    const ssize_t rc = post_receive(fabric, sink);
    sink->is_posted = rc == 0;
    fabric->tags.has_idle_sink |= rc != 0;
    if (rc == 0 || rc == -FI_EAGAIN)
        return STATUS_OK;
    return fail(STATUS_IO, "%s: post a receive for foreign messages: %s", fabric->name, fabric->fi.strerror((int)-rc));
}

enum status fabric_post_sinks(struct fabric *fabric)
{
    struct fabric_tags *tags = &fabric->tags;
    const unsigned connections = fabric->transport.connections;
    tags->has_idle_sink = false;
    for (unsigned connection = 0; connection < connections; connection++)
        for (int mark = 0; mark <= tags->marks; mark++)
            TRY(post_sink(fabric, &tags->sinks.regular[connection][mark], connection, mark));
    const bool is_flooded = tags->dropped > FABRIC_SPARE_SINKS && tags->latest->connection < connections;
    for (int i = 0; is_flooded && i < FABRIC_SPARE_SINKS; i++)
        TRY(post_sink(fabric, &tags->sinks.spare[i], tags->latest->connection, tags->latest->mark));
    return STATUS_OK;
}

static bool lies_in(const void *pointer, const void *start, size_t bytes)
{
    return (uintptr_t)pointer - (uintptr_t)start < bytes;
}

bool fabric_take_sink(struct fabric *fabric, void *context)
{
    struct fabric_tags *tags = &fabric->tags;
    struct fabric_sink *sink = context;
    if (!lies_in(sink, &tags->sinks, sizeof tags->sinks))
        return false;
    sink->is_posted = false;
    tags->has_idle_sink = true;
    const bool is_of_open_endpoint = sink->connection < fabric->transport.connections;
    if (is_of_open_endpoint && lies_in(sink, tags->sinks.regular, sizeof tags->sinks.regular)) {
        tags->latest = sink;
        tags->dropped++;
    }
    return true;
}
