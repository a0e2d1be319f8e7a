/* peers.c - takes this worker's messages, and answers them when the links allow (peers.h).
 *
 * A send books the links for all workers' copies of it. If only some of these leave their node, as in a ring, a chain of
 * messages meets the slow link only now and then. It then pays the mean delay, but waits for the slow link's queue. */
#include "comm/peers/peers.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/machine/idle.h"
#include "comm/peers/neighbours.h"

constexpr int YIELDS = 64; /* idle polls before wait() sleeps */
constexpr enum wire_class COMPLETION = WIRE_CLASSES;

/* What this transport keeps in transfer->provider. */
struct posting {
    struct transfer *next;
    uint64_t tag;
    void *data;
};
static_assert(sizeof(struct posting) <= sizeof((struct transfer *)nullptr)->provider);

struct peers {
    struct transport transport; /* must be first */
    struct peers_request request;
    struct neighbours neighbours;
    LIST_HEAD(, mirror) mirrors;       /* the one that has begun last comes first */
    TAILQ_HEAD(replies, segment) due;  /* in the order of their `due_ns` */
    uint64_t free_ns[REACHES];         /* when a link has carried all that is booked */
    struct transfer *pool, *ungranted; /* posted receives: of small messages, and of segments without a grant so far */
    struct transfer *completed;
};

static struct posting *posting_of(struct transfer *transfer)
{
    return (struct posting *)transfer->provider;
}

static void push(struct transfer **list, struct transfer *transfer)
{
    posting_of(transfer)->next = *list;
    *list = transfer;
}

static struct transfer *pop(struct transfer **list)
{
    struct transfer *transfer = *list;
    *list = posting_of(transfer)->next;
    return transfer;
}

static void complete(struct peers *peers, struct transfer *transfer, size_t bytes)
{
    transfer->bytes = bytes;
    transfer->status = STATUS_OK;
    push(&peers->completed, transfer);
}

/* ---- the links ---- */

static uint64_t later(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

static uint64_t nanoseconds(double seconds)
{
    return (uint64_t)llround(seconds * 1e9);
}

static uint64_t latency_ns(const struct peers *peers, enum reach reach)
{
    return nanoseconds(peers->request.latency_s[reach]);
}

/* Return how long all workers' copies of the segment occupy a link. */
static uint64_t busy_ns(const struct peers *peers, const struct segment *segment, enum reach reach)
{
    const size_t bytes = mirror_bytes(segment->mirror, segment->pair->encodes[reach], segment->count);
    return nanoseconds(segment->pair->sharers[reach] * (double)bytes * peers->request.seconds_per_byte[reach]);
}

/* Return the segment's delay on idle links, as a mean over the workers. */
static uint64_t mean_delay_ns(const struct peers *peers, const struct segment *segment)
{
    uint64_t sum = 0;
    for (enum reach reach = 0; reach < REACHES; reach++)
        sum += (uint64_t)segment->pair->senders[reach] * (latency_ns(peers, reach) + busy_ns(peers, segment, reach));
    return sum / (uint64_t)peers->transport.size;
}

/* Book the links for a send, and return when its copies have arrived. */
static uint64_t book(struct peers *peers, const struct segment *send, uint64_t now)
{
    struct mirror *mirror = send->mirror;
    const uint64_t mean = mean_delay_ns(peers, send);
    uint64_t arrival = 0;
    if (mirror->first_send_ns == 0)
        mirror->first_send_ns = now;
    for (enum reach reach = 0; reach < REACHES; reach++) {
        if (send->pair->senders[reach] == 0)
            continue;
        const uint64_t busy = busy_ns(peers, send, reach), delay = busy + latency_ns(peers, reach);
        const uint64_t lead = delay > mean ? delay - mean : 0, elapsed = now - mirror->first_send_ns;
        const uint64_t start = later(peers->free_ns[reach], now - (lead < elapsed ? lead : elapsed));
        peers->free_ns[reach] = start + busy;
        arrival = later(arrival, start + delay);
    }
    return arrival;
}

/* ---- what the peers will do ---- */

static void plan_reply(struct peers *peers, struct segment *segment, enum wire_class reply, uint64_t due_ns)
{
    struct segment *before = TAILQ_LAST(&peers->due, replies);
    segment->reply = reply;
    segment->due_ns = due_ns;
    while (before != nullptr && before->due_ns > due_ns)
        before = TAILQ_PREV(before, replies, entry);
    if (before != nullptr)
        TAILQ_INSERT_AFTER(&peers->due, before, segment, entry);
    else
        TAILQ_INSERT_HEAD(&peers->due, segment, entry);
}

/* Call this when a receive has got its source, and when it has sent its clear-to-send. */
static void plan_arrival(struct peers *peers, struct segment *receive)
{
    const uint64_t earliest = receive->is_granted ? receive->granted_ns + 2 * latency_ns(peers, receive->reach) : 0;
    if (receive->arrival_ns > 0 && (!receive->is_granted || receive->granted_ns > 0))
        plan_reply(peers, receive, receive->class == WIRE_GRANT ? COMPLETION : receive->class,
                   later(receive->arrival_ns, earliest));
}

static void set_arrival(struct peers *peers, struct segment *receive, uint64_t source_ns)
{
    receive->arrival_ns = source_ns + (receive->rounds > 0 ? receive->rounds * mean_delay_ns(peers, receive) : 0);
    plan_arrival(peers, receive);
}

/* A clear-to-send between nodes queues behind the data on its link. */
static uint64_t grant_departure_ns(const struct peers *peers, const struct segment *segment)
{
    return later(clock_ns(), segment->reach == REACH_NETWORK ? peers->free_ns[REACH_NETWORK] : 0);
}

static void plan_grant(struct peers *peers, struct segment *send, uint64_t sent_ns)
{
    plan_reply(peers, send, WIRE_GRANT, sent_ns + latency_ns(peers, send->reach));
}

void peers_begin(struct peers *peers, struct mirror *mirror, struct wire_header header)
{
    const uint64_t now = clock_ns();
    mirror->header = header;
    mirror->first_send_ns = 0;
    LIST_REMOVE(mirror, entry);
    LIST_INSERT_HEAD(&peers->mirrors, mirror, entry);
    for (size_t k = 0; k < mirror->segments; k++) {
        struct segment *segment = &mirror->segment[k];
        segment->arrival_ns = segment->granted_ns = 0;
        if (segment->source == nullptr && !segment->is_send)
            set_arrival(peers, segment, now);
        else if (segment->source == nullptr && segment->is_granted)
            plan_grant(peers, segment, grant_departure_ns(peers, segment));
    }
}

/* ---- this worker's messages ---- */

static void take_send(struct peers *peers, struct segment *send)
{
    const uint64_t arrival = book(peers, send, clock_ns());
    if (send->class == WIRE_OFFER)
        plan_reply(peers, send, WIRE_READ, arrival + latency_ns(peers, REACH_NODE));
    if (send->class == WIRE_GRANT)
        plan_reply(peers, send, COMPLETION, peers->free_ns[REACH_NETWORK]);
    for (struct segment *receive = send->first; receive != send->end; receive++)
        set_arrival(peers, receive, arrival);
}

static enum status find_transfer(struct peers *peers, struct segment *receive, const void *payload, size_t bytes)
{
    struct wire_grant grant;
    struct transfer **at = &peers->ungranted;
    TRY(wire_decode_grant(payload, bytes, &grant));
    while (*at != nullptr && posting_of(*at)->tag != grant.tag)
        at = &posting_of(*at)->next;
    if (*at == nullptr)
        return fail(STATUS_INTERNAL, "emulated peers: a clear-to-send has no receive");
    receive->transfer = pop(at);
    return STATUS_OK;
}

static enum status take_grant(struct peers *peers, struct segment *receive, const void *payload, size_t bytes)
{
    if (receive->reach == REACH_NETWORK)
        TRY(find_transfer(peers, receive, payload, bytes));
    receive->granted_ns = grant_departure_ns(peers, receive);
    plan_arrival(peers, receive);
    for (struct segment *send = receive->first; send != receive->end; send++)
        if (send->source == receive)
            plan_grant(peers, send, receive->granted_ns);
    return STATUS_OK;
}

static struct mirror *find_run(const struct peers *peers, uint8_t team, uint32_t epoch)
{
    struct mirror *mirror = LIST_FIRST(&peers->mirrors);
    while (mirror != nullptr && (mirror->header.team != team || mirror->header.epoch % WIRE_EPOCHS != epoch))
        mirror = LIST_NEXT(mirror, entry);
    return mirror;
}

static enum status take_small(struct peers *peers, int peer, const struct wire_header *header, const void *payload)
{
    const bool is_grant = header->class == WIRE_GRANT;
    if (!is_grant && header->class != WIRE_EAGER && header->class != WIRE_OFFER)
        return STATUS_OK;
    const struct mirror *mirror = find_run(peers, header->team, header->epoch % WIRE_EPOCHS);
    struct segment *segment = mirror != nullptr ? mirror_find(mirror, !is_grant, peer, header) : nullptr;
    if (segment == nullptr || (is_grant ? !segment->is_granted : segment->class != header->class))
        return fail(STATUS_INTERNAL, "an emulated peer expects no such message");
    if (is_grant)
        return take_grant(peers, segment, payload, header->bytes);
    take_send(peers, segment);
    return STATUS_OK;
}

static enum status take_from_node(struct peers *peers)
{
    for (int k = 0; k < peers->neighbours.count; k++) {
        const int rank = peers->neighbours.rank[k];
        struct node *node = peers->neighbours.node[rank];
        for (struct node_message message; node_await(node, 0, &message); node_release(node)) {
            struct wire_header header;
            TRY(wire_decode(message.header, WIRE_HEADER_BYTES + message.bytes, &header));
            TRY(take_small(peers, rank, &header, message.payload));
            node_take(node, &message);
        }
    }
    return STATUS_OK;
}

/* The tag of a large send names its segment: 1 + the index, then the run's epoch and team. */
static uint64_t tag_of(const struct segment *send)
{
    const struct mirror *mirror = send->mirror;
    const uint64_t number = 1 + (uint64_t)(send - mirror->segment);
    return (number * WIRE_EPOCHS + mirror->header.epoch % WIRE_EPOCHS) << 8 | mirror->header.team;
}

static enum status peers_send(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                              struct transfer *transfer)
{
    struct peers *peers = transport->peers;
    if (tag != WIRE_TAG_SMALL) {
        const struct mirror *mirror = find_run(peers, (uint8_t)tag, (uint32_t)((tag >> 8) % WIRE_EPOCHS));
        struct segment *send = &mirror->segment[(tag >> 8) / WIRE_EPOCHS - 1];
        send->transfer = transfer;
        transfer->bytes = bytes;
        take_send(peers, send);
        return STATUS_OK;
    }
    for (size_t at = 0; at < bytes;) {
        const unsigned char *message = (const unsigned char *)data + at;
        struct wire_header header;
        TRY(wire_decode(message, bytes - at, &header));
        TRY(take_small(peers, peer, &header, message + WIRE_HEADER_BYTES));
        at += WIRE_HEADER_BYTES + header.bytes;
    }
    complete(peers, transfer, bytes);
    return STATUS_OK;
}

static enum status peers_receive(struct transport *transport, int, uint64_t tag, uint64_t, void *data, size_t,
                                 struct transfer *transfer)
{
    *posting_of(transfer) = (struct posting){.tag = tag, .data = data};
    push(tag == WIRE_TAG_SMALL ? &transport->peers->pool : &transport->peers->ungranted, transfer);
    return STATUS_OK;
}

/* ---- the peers' messages ---- */

/* Returns STATUS_AGAIN if this worker has no room for it. */
static enum status send_small(struct peers *peers, const struct segment *segment, const void *payload, size_t bytes)
{
    const struct op *op = segment_op(segment);
    struct wire_header header = segment->mirror->header;
    unsigned char encoded[WIRE_HEADER_BYTES];
    header.class = (uint8_t)segment->reply;
    header.source = (uint16_t)op->peer;
    header.lane = op->lane;
    header.sequence = segment->sequence;
    header.bytes = (uint32_t)bytes;
    wire_encode(&header, encoded);
    if (segment->reach == REACH_NODE) {
        const enum status status = node_send(peers->neighbours.node[op->peer], 0, encoded, payload, bytes);
        node_kick(peers->neighbours.node[op->peer]);
        return status;
    }
    if (peers->pool == nullptr)
        return STATUS_AGAIN;
    struct transfer *transfer = pop(&peers->pool);
    unsigned char *buffer = posting_of(transfer)->data;
    memcpy(buffer, encoded, sizeof encoded);
    memcpy(buffer + sizeof encoded, payload, bytes);
    complete(peers, transfer, sizeof encoded + bytes);
    return STATUS_OK;
}

static enum status reply(struct peers *peers, const struct segment *segment)
{
    unsigned char grant[WIRE_GRANT_BYTES];
    if (segment->reply == WIRE_READ)
        return send_small(peers, segment, "", 0);
    if (segment->reply == WIRE_GRANT) {
        wire_encode_grant((struct wire_grant){.tag = tag_of(segment), .connections = 1}, grant);
        return send_small(peers, segment, grant, sizeof grant);
    }
    const size_t bytes = segment->is_send ? segment->transfer->bytes : neighbours_bytes(segment);
    if (segment->reply == WIRE_EAGER)
        return send_small(peers, segment, segment->filler->data, bytes);
    if (segment->reply == WIRE_OFFER) {
        const struct node_offer offer = {.ref = segment->filler->ref[segment_op(segment)->peer], .bytes = bytes};
        return send_small(peers, segment, &offer, sizeof offer);
    }
    if (!segment->is_send)
        memcpy(posting_of(segment->transfer)->data, segment->filler->data, bytes);
    complete(peers, segment->transfer, bytes);
    return STATUS_OK;
}

static enum status peers_progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct peers *peers = transport->peers;
    TRY(take_from_node(peers));
    const uint64_t now = clock_ns();
    *count = 0;
    while (*count < limit) {
        struct segment *next = TAILQ_FIRST(&peers->due);
        if (peers->completed != nullptr)
            done[(*count)++] = pop(&peers->completed);
        else if (next != nullptr && next->due_ns <= now && reply(peers, next) == STATUS_OK)
            TAILQ_REMOVE(&peers->due, next, entry);
        else
            break;
    }
    return STATUS_OK;
}

uint64_t peers_limit_sleep(const struct peers *peers, uint64_t ns)
{
    const struct segment *next = TAILQ_FIRST(&peers->due);
    if (next == nullptr)
        return ns;
    const uint64_t now = clock_ns(), left = later(next->due_ns, now) - now;
    return left < ns ? left : ns;
}

static void peers_wait(struct transport *transport, uint64_t ns, unsigned idle)
{
    if (idle_pause(&(struct idle_limits){.yields = YIELDS}, idle) > 0)
        clock_sleep_ns(peers_limit_sleep(transport->peers, ns));
}

/* ---- open, close ---- */

enum status peers_prepare(struct peers *peers, const struct peers_call *call, struct mirror **out)
{
    TRY(NEW(*out, 1));
    struct mirror *mirror = *out;
    mirror->call = *call;
    mirror->header.team = UINT8_MAX; /* No team has this number. */
    LIST_INSERT_HEAD(&peers->mirrors, mirror, entry);
    TRY(mirror_build(mirror, peers->request.layout));
    for (size_t k = mirror->sends; k < mirror->segments; k++)
        TRY(neighbours_fill(&peers->neighbours, &mirror->segment[k]));
    return STATUS_OK;
}

void peers_forget(struct peers *peers, struct mirror *mirror)
{
    if (mirror == nullptr)
        return;
    for (struct segment *segment = TAILQ_FIRST(&peers->due), *next; segment != nullptr; segment = next) {
        next = TAILQ_NEXT(segment, entry);
        if (segment->mirror == mirror)
            TAILQ_REMOVE(&peers->due, segment, entry);
    }
    LIST_REMOVE(mirror, entry);
    region_release(&mirror->memory);
    free(mirror);
}

/* Only a comm that has failed cancels, and it no longer polls. */
static void peers_cancel(struct transport *, struct transfer *)
{
}

static void peers_describe(const struct transport *transport, struct text *text)
{
    text_add(text, "emulated peers on nodes ");
    layout_describe(transport->peers->request.layout, text);
}

static void peers_close(struct transport *transport)
{
    if (transport == nullptr)
        return;
    neighbours_close(&transport->peers->neighbours);
    free(transport->peers);
}

enum status peers_open(const struct peers_request *request, struct transport **transport)
{
    static const struct transport_ops ops = {.close = peers_close,
                                             .send = peers_send,
                                             .receive = peers_receive,
                                             .progress = peers_progress,
                                             .wait = peers_wait,
                                             .cancel = peers_cancel,
                                             .describe = peers_describe};
    struct peers *peers;
    TRY(NEW(peers, 1));
    *peers = (struct peers){.transport = {.ops = &ops, .name = "emulated", .peers = peers},
                            .request = *request,
                            .neighbours = {.layout = request->layout, .device = request->device}};
    TAILQ_INIT(&peers->due);
    const enum status status = neighbours_open(&peers->neighbours);
    if (status < 0) {
        peers_close(&peers->transport);
        return status;
    }
    *transport = &peers->transport;
    (*transport)->size = request->layout->workers;
    (*transport)->node = peers->neighbours.node[0];
    (*transport)->mixed = (*transport)->node != nullptr; /* A comm then also polls the transport. */
    if (request->layout->nodes > 1)
        fabric_tune_like_tcp(*transport, 2 * request->latency_s[REACH_NETWORK]);
    return STATUS_OK;
}
