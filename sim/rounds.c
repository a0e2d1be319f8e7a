/* rounds.c - see rounds.h. It computes when algos/interpreter/progression.c would start each segment:
 *
 *   after the round is loaded, which the lookahead limits;
 *   after the overlapping segments of conflicting ops;
 *   after the earlier segments of its channel, and within the window of receives.
 *
 * STATUS_AGAIN means that the sweep gives up. It also does so for malformed ops, which the event engine then reports. */
#include "sim/rounds.h"

#include <math.h>

#include "base/memory.h"
#include "sim/flows.h"

enum {
    PAST = 128,      /* ops of a worker that are kept; twice the lookahead */
    ROUND_OPS = 32,  /* the most ops of a worker in a round */
    PEERS_MOST = 32, /* of a worker */
    TIMES_MOST = 1 << 22,
    PROGRESS_SEGMENTS = 65536,
    OVERHEAD_FROM = 64, /* workers; see rounds.h */
};
constexpr double NEVER = -1.0; /* before all times */
#define CERTIFY(condition)                                                                                             \
    do {                                                                                                               \
        if (!(condition))                                                                                              \
            return STATUS_AGAIN;                                                                                       \
    } while (0)
#define STEP(call)                                                                                                     \
    do {                                                                                                               \
        const enum status step_status = (call);                                                                        \
        if (step_status != STATUS_OK)                                                                                  \
            return step_status;                                                                                        \
    } while (0)

/* An op of the current round. */
struct item {
    uint8_t kind;
    bool from_input, matched;
    int peer;
    size_t offset, elements;
    size_t transit; /* a send's first entry in sweep.transit */
};

struct transit {
    double head_s, occupies_s;
    double earliest_s; /* the arrival that flows.h allows, or 0 */
};

/* An op whose times are known. */
struct past {
    size_t offset, elements; /* what it reads or writes in the vector */
    double *done_s;          /* of each segment but the last */
    double end_s, all_end_s; /* the second includes all earlier ops of the worker */
    uint32_t capacity;
    bool writes;
};

/* The latest of some times, in rising order from `first`, in a circular buffer. */
struct latest {
    double *time_s;
    uint32_t size, first;
};

struct peer {
    int rank;
    double sent_s, posted_s; /* when the latest segment started in each direction */
    struct latest received;  /* the window */
};

/* A port or a processor. Equal times are in a known order only within one channel. */
struct server {
    double free_s, asked_s;
    int64_t channel; /* of the latest booking; 0 before the first */
};

struct worker {
    struct latest ops; /* the lookahead */
    struct peer *peer;
    size_t peers, peer_capacity;
    size_t pasts, first_item;
    double loaded_s, end_s;
    struct server processor;
    struct server adapter; /* only checks the order of the segments that are sent to this worker */
    bool held;             /* A conflicting op may have decided when the latest reduction began. */
};

struct sweep {
    struct sink sink;
    const struct exchange *exchange;
    struct region region;
    int period, rank;              /* the workers that are followed, and the one that emits */
    size_t chunk_elements, longer; /* quotient and remainder of rule 4 */
    struct worker *worker;         /* period + 1; the last one only ends the items */
    struct past *past[PAST];       /* a row of workers each, allocated on first use */
    struct server *port;
    struct flows flows;
    bool *written; /* out of place: workers x chunks */
    struct item *item;
    size_t items, item_capacity;
    struct transit *transit;
    size_t transits, transit_capacity;
    size_t unmatched, times;
    bool declined, has_overhead;
    double bytes;
    struct sim_result result;
};

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

static enum status latest_init(struct sweep *sweep, struct latest *latest, uint32_t size)
{
    *latest = (struct latest){.size = size};
    return NEW_IN(&sweep->region, latest->time_s, size);
}

/* Before this time, `size` or more of the added times are still to come. */
static double latest_least(const struct latest *latest)
{
    return latest->time_s[latest->first];
}

static void latest_add(struct latest *latest, double time_s)
{
    uint32_t at = latest->first;
    if (time_s <= latest->time_s[at])
        return;
    latest->first = at + 1 == latest->size ? 0 : at + 1;
    while (at != latest->first) {
        const uint32_t before = (at == 0 ? latest->size : at) - 1;
        if (latest->time_s[before] <= time_s)
            break;
        latest->time_s[at] = latest->time_s[before];
        at = before;
    }
    latest->time_s[at] = time_s;
}

/* ---- the ops of a round ---- */

/* Apply rule 5. Returns false if the op would need a copy from the input. */
static bool touch(struct sweep *sweep, const struct range *range, struct item *item)
{
    bool *written = sweep->written + (size_t)sweep->rank * sweep->exchange->shape->chunks + range->chunk;
    uint32_t count = 0;
    for (uint32_t c = 0; c < range->chunks; c++) {
        count += written[c];
        written[c] |= item->kind != OP_SEND;
    }
    item->from_input = item->kind == OP_SEND && count == 0;
    return item->kind == OP_RECV || count == 0 || count == range->chunks;
}

static enum status take_op(struct sink *sink, const struct op *op)
{
    struct sweep *sweep = (struct sweep *)sink;
    const struct shape *shape = sweep->exchange->shape;
    const struct range *range = op->kind == OP_SEND ? &op->src : &op->dst;
    const bool reduces = op->kind == OP_RECV_REDUCE;
    const size_t end = (size_t)range->chunk + range->chunks;
    sweep->declined |=
        !op_is_message(op) || (op->flags & ~(reduces ? OP_FINAL | OP_BLEND | OP_SPARE : OP_KEEP_SOURCE)) != 0 ||
        (!reduces && op->weight != 1) || op->lane != 0 || op->round != sink->round || op->peer < 0 ||
        op->peer >= shape->workers || op->peer == sweep->rank || range->buffer != BUFFER_VECTOR || range->chunks == 0 ||
        end > shape->chunks || sweep->items - sweep->worker[sweep->rank].first_item == ROUND_OPS;
    const int *node_of = sweep->exchange->layout->node_of;
    sweep->declined = sweep->declined || exchange_joins(sweep->exchange, op, node_of[op->peer] != node_of[sweep->rank]);
    if (sweep->declined)
        return STATUS_OK;
    struct item *item = &sweep->item[sweep->items];
    *item = (struct item){.kind = op->kind, .peer = op->peer};
    item->offset = range->chunk * sweep->chunk_elements + smaller(range->chunk, sweep->longer);
    item->elements = end * sweep->chunk_elements + smaller(end, sweep->longer) - item->offset;
    sweep->declined = sweep->written != nullptr && !touch(sweep, range, item);
    sweep->items += item->elements > 0;
    return STATUS_OK;
}

static enum status emit_round(struct sweep *sweep, uint32_t round)
{
    const struct shape *shape = sweep->exchange->shape;
    sweep->items = sweep->transits = 0;
    for (sweep->rank = 0; sweep->rank < sweep->period; sweep->rank++) {
        if (sweep->items + ROUND_OPS > sweep->item_capacity)
            TRY(GROW_IN(&sweep->region, sweep->item, sweep->item_capacity, sweep->items + ROUND_OPS));
        sweep->worker[sweep->rank].first_item = sweep->items;
        sweep->sink = (struct sink){.op = take_op, .round = round};
        CERTIFY(shape->algorithm->emit(shape, sweep->rank, round, &sweep->sink) >= 0 && !sweep->declined);
    }
    sweep->worker[sweep->period].first_item = sweep->items;
    return STATUS_OK;
}

/* ---- a worker's history ---- */

static enum status find_peer(struct sweep *sweep, struct worker *worker, int rank, struct peer **peer)
{
    size_t i = 0;
    while (i < worker->peers && worker->peer[i].rank != rank)
        i++;
    if (i == worker->peers) {
        CERTIFY(i < PEERS_MOST);
        TRY(GROW_IN(&sweep->region, worker->peer, worker->peer_capacity, i + 1));
        worker->peer[worker->peers++] = (struct peer){.rank = rank};
        TRY(latest_init(sweep, &worker->peer[i].received, sweep->exchange->params.window));
    }
    *peer = &worker->peer[i];
    return STATUS_OK;
}

/* Prepare the record of the worker's next op. It becomes history with past_close(). */
static enum status past_open(struct sweep *sweep, int rank, const struct item *item, struct past **out)
{
    const size_t segment = sweep->exchange->params.segment;
    const size_t inner = item->elements > segment ? (item->elements - 1) / segment : 0;
    struct past **row = &sweep->past[sweep->worker[rank].pasts % PAST];
    if (*row == nullptr)
        TRY(NEW_IN(&sweep->region, *row, (size_t)sweep->period));
    struct past *past = *out = &(*row)[rank];
    if (inner > past->capacity) {
        sweep->times += inner;
        CERTIFY(sweep->times <= TIMES_MOST);
        TRY(NEW_IN(&sweep->region, past->done_s, inner));
        past->capacity = (uint32_t)inner;
    }
    past->offset = item->offset;
    past->elements = item->from_input ? 0 : item->elements;
    past->writes = item->kind != OP_SEND;
    return STATUS_OK;
}

static void past_close(struct worker *worker, struct past *past, double end_s)
{
    past->end_s = end_s;
    past->all_end_s = worker->end_s = later(worker->end_s, end_s);
    latest_add(&worker->ops, end_s);
    worker->pasts++;
}

/* Find when the conflicting ops have passed the elements [begin, end). Times before `known_s` need not be found. */
static enum status find_clear(const struct sweep *sweep, int rank, size_t begin, size_t end, bool writes,
                              double known_s, double *clear_s)
{
    const struct worker *worker = &sweep->worker[rank];
    const size_t segment = sweep->exchange->params.segment;
    *clear_s = NEVER;
    for (size_t i = worker->pasts; i-- > 0;) {
        CERTIFY(worker->pasts - i < PAST);
        const struct past *past = &sweep->past[i % PAST][rank];
        const size_t past_end = past->offset + past->elements;
        if (past->all_end_s < known_s || past->all_end_s <= worker->loaded_s)
            break;
        if (!(writes || past->writes) || past->elements == 0 || begin >= past_end || past->offset >= end)
            continue;
        const size_t k = end >= past_end ? 0 : (end - 1 - past->offset) / segment;
        const bool last = end >= past_end || (k + 1) * segment >= past->elements;
        *clear_s = later(*clear_s, last ? past->end_s : past->done_s[k]);
        if (past->writes && past->offset <= begin && end <= past_end)
            break; /* That op has waited for the earlier ones. */
    }
    return STATUS_OK;
}

/* ---- messages ---- */

static int64_t channel_of(const struct sweep *sweep, int from, int to)
{
    return (int64_t)from * sweep->exchange->shape->workers + to;
}

/* Returns false unless the event engine would serve this booking after the earlier ones too. */
static bool in_order(struct server *server, int64_t channel, double asked_s)
{
    const bool ordered =
        server->channel == 0 || asked_s > server->asked_s || (asked_s == server->asked_s && channel == server->channel);
    server->asked_s = asked_s;
    server->channel = channel;
    return ordered;
}

/* True if sending or receiving takes the processor's time. */
static bool has_overhead(const struct sim_request *request)
{
    const struct platform *platform = request->platform;
    if (platform->send_overhead_s > 0 || platform->receive_overhead_s > 0 || platform->call_s > 0)
        return true;
    if (!wire_format_changes(request->wire, DTYPE_F32) || wire_format_has_pages(request->wire))
        return false;
    const struct coding_costs costs = codings_find(&platform->codings, request->wire);
    return costs.send_s_per_byte + costs.receive_s_per_byte + costs.round_s_per_byte > 0 ||
           codings_network_s_per_byte(&platform->codings, request->wire) > 0;
}

/* Return the processor's time for sending or receiving a segment of `count` elements, and count its CUDA calls. These
 * include that of a reduction. */
static double charge_message(struct sweep *sweep, const struct sim_route *route, const struct item *item, size_t count)
{
    const struct exchange *exchange = sweep->exchange;
    const struct op op = {.kind = item->kind};
    const bool sends = op.kind == OP_SEND;
    const enum action_kind kind = sends ? ACTION_SEND : ACTION_POST;
    const double s_per_byte = sends ? exchange->coding.send_s_per_byte : exchange->coding.receive_s_per_byte;
    const int launches = exchange_launches(exchange, kind, &op, route->leaves_node) +
                         (op.kind == OP_RECV_REDUCE ? exchange_launches(exchange, ACTION_REDUCE, &op, false) : 0);
    sweep->result.launches += (size_t)launches;
    return exchange_overhead_s(exchange, kind, route->leaves_node) + launches * exchange->platform->call_s +
           (double)count * (double)exchange->size * s_per_byte +
           (route->leaves_node ? exchange_network_s(exchange, count) : 0);
}

/* Return when the processor has issued a message that is due at `due_s`. */
static double issue(const struct sweep *sweep, int rank, double due_s, double overhead_s)
{
    struct server *processor = &sweep->worker[rank].processor;
    if (overhead_s == 0)
        return due_s;
    const double begin_s = later(due_s, processor->free_s);
    usage_log_worker(sweep->exchange->request->usage, USAGE_PROCESSOR, rank, begin_s, overhead_s, 1);
    processor->free_s = begin_s + overhead_s;
    return processor->free_s;
}

/* The sending port has certified the order of the sender's own segments. */
static enum status book_flow(struct sweep *sweep, int rank, const struct peer *peer, double bytes, double *end_s)
{
    if (sweep->exchange->limits.adapter_s_per_byte > 0) {
        struct server *adapter = &sweep->worker[peer->rank % sweep->period].adapter;
        CERTIFY(in_order(adapter, channel_of(sweep, rank, peer->rank), peer->sent_s));
    }
    return flows_book(&sweep->flows, rank, peer->rank, bytes, peer->sent_s, end_s);
}

static enum status sweep_send(struct sweep *sweep, int rank, struct item *item)
{
    const struct exchange *exchange = sweep->exchange;
    struct sim_route route;
    route_find(exchange->request, exchange->layout, rank, item->peer, &route);
    const int64_t channel = channel_of(sweep, rank, item->peer);
    struct worker *worker = &sweep->worker[rank];
    struct server *port = &sweep->port[route.hop[0].resource];
    struct peer *peer;
    struct past *past;
    for (const struct item *other = &sweep->item[worker->first_item]; other < item; other++)
        CERTIFY(other->kind == OP_SEND || other->offset >= item->offset + item->elements ||
                item->offset >= other->offset + other->elements);
    CERTIFY(!(exchange->platform->fair && route.leaves_node) || port->channel == 0 || port->channel == channel);
    CERTIFY(!sweep->has_overhead || item->elements <= exchange->params.segment);
    STEP(find_peer(sweep, worker, item->peer, &peer));
    STEP(past_open(sweep, rank, item, &past));
    const double segment_bytes = exchange_wire_bytes(exchange, exchange->params.segment);
    item->transit = sweep->transits;
    peer->sent_s = later(peer->sent_s, worker->loaded_s);
    for (size_t k = 0, begin = item->offset, end = begin + item->elements; begin < end; k++) {
        const size_t count = smaller(exchange->params.segment, end - begin);
        double clear_s = NEVER;
        if (!item->from_input)
            STEP(find_clear(sweep, rank, begin, begin + count, false, peer->sent_s, &clear_s));
        if (k >= PROGRESSION_OUTSTANDING)
            clear_s = later(clear_s, past->done_s[k - PROGRESSION_OUTSTANDING]);
        peer->sent_s = issue(sweep, rank, later(peer->sent_s, clear_s), charge_message(sweep, &route, item, count));
        CERTIFY(in_order(port, channel, peer->sent_s));
        const double bytes = exchange_wire_bytes(exchange, count), begin_s = later(peer->sent_s, port->free_s);
        const double occupies_s = hop_occupies_s(exchange, route.hop, (double)k * segment_bytes, bytes);
        port->free_s = begin_s + occupies_s;
        usage_log_hop(exchange->request->usage, route.hop[0].resource, begin_s, occupies_s);
        if (sweep->transits == sweep->transit_capacity)
            TRY(GROW_IN(&sweep->region, sweep->transit, sweep->transit_capacity, sweep->transits + 1));
        struct transit *transit = &sweep->transit[sweep->transits++];
        *transit = (struct transit){.head_s = begin_s + route.latency_s, .occupies_s = occupies_s};
        if (sweep->flows.are_limited && route.leaves_node) {
            STEP(book_flow(sweep, rank, peer, bytes, &transit->earliest_s));
            transit->earliest_s += route.latency_s;
        }
        sweep->result.bytes += (size_t)bytes;
        begin += count;
        if (begin < end)
            past->done_s[k] = port->free_s;
    }
    past_close(worker, past, port->free_s);
    sweep->result.messages++;
    sweep->unmatched++;
    return STATUS_OK;
}

/* Return the send that a receive matches, or NULL. A worker beyond the period sends as its counterpart does. */
static const struct item *match(struct sweep *sweep, int rank, const struct item *item)
{
    const int workers = sweep->exchange->shape->workers;
    const int sender = item->peer < sweep->period ? item->peer : item->peer % sweep->period;
    const int shifted = rank - (item->peer - sender), target = shifted < 0 ? shifted + workers : shifted;
    for (size_t i = sweep->worker[sender].first_item; i < sweep->worker[sender + 1].first_item; i++) {
        struct item *send = &sweep->item[i];
        if (send->kind == OP_SEND && send->peer == target && !send->matched) {
            send->matched = true;
            sweep->unmatched--;
            return send->elements == item->elements ? send : nullptr;
        }
    }
    return nullptr;
}

/* Reduce segment `k` of an op, which arrived at *time_s, and store when it is done. */
static enum status reduce(const struct sweep *sweep, struct worker *worker, int64_t channel, size_t k, size_t count,
                          double clear_s, double *time_s)
{
    struct server *processor = &worker->processor;
    const double ready_s = later(later(*time_s, clear_s), k > 0 ? processor->asked_s : NEVER);
    const double cost = sweep->exchange->reduce_s_per_byte;
    const bool unclear = k == 0 && worker->held && ready_s == processor->asked_s;
    const bool ordered = in_order(processor, channel, ready_s);
    worker->held = clear_s >= *time_s || ready_s > *time_s;
    CERTIFY(cost == 0 || (ordered && !unclear) || sweep->has_overhead);
    const double seconds = (double)count * (double)sweep->exchange->size * cost;
    *time_s = processor->free_s = cost == 0 ? ready_s : later(ready_s, processor->free_s) + seconds;
    usage_log_worker(sweep->exchange->request->usage, USAGE_PROCESSOR, (int)(worker - sweep->worker), *time_s - seconds,
                     seconds, 1);
    return STATUS_OK;
}

static enum status sweep_receive(struct sweep *sweep, int rank, const struct item *item)
{
    const struct exchange *exchange = sweep->exchange;
    const struct item *send = match(sweep, rank, item);
    const int64_t channel = channel_of(sweep, item->peer, rank);
    struct worker *worker = &sweep->worker[rank];
    struct sim_route route;
    route_find(exchange->request, exchange->layout, item->peer, rank, &route);
    struct server *port = &sweep->port[route.hop[1].resource];
    struct peer *peer;
    struct past *past;
    double done_s = 0;
    CERTIFY(send != nullptr);
    STEP(find_peer(sweep, worker, item->peer, &peer));
    STEP(past_open(sweep, rank, item, &past));
    peer->posted_s = later(peer->posted_s, worker->loaded_s);
    for (size_t k = 0, begin = item->offset, end = begin + item->elements; begin < end; k++) {
        const size_t count = smaller(exchange->params.segment, end - begin);
        const struct transit *transit = &sweep->transit[send->transit + k];
        double clear_s;
        CERTIFY(in_order(port, channel, transit->head_s));
        const double begin_s = later(transit->head_s, port->free_s);
        port->free_s = begin_s + transit->occupies_s;
        usage_log_hop(exchange->request->usage, route.hop[1].resource, begin_s - route.latency_s, transit->occupies_s);
        STEP(find_clear(sweep, rank, begin, begin + count, true, port->free_s, &clear_s));
        peer->posted_s = later(peer->posted_s, latest_least(&peer->received));
        if (item->kind == OP_RECV)
            peer->posted_s = later(peer->posted_s, clear_s);
        done_s = later(later(port->free_s, transit->earliest_s), peer->posted_s);
        done_s = issue(sweep, rank, done_s, charge_message(sweep, &route, item, count));
        if (item->kind == OP_RECV_REDUCE)
            STEP(reduce(sweep, worker, channel, k, count, clear_s, &done_s));
        latest_add(&peer->received, done_s);
        begin += count;
        if (begin < end)
            past->done_s[k] = done_s;
        sweep->bytes += (double)count * (double)exchange->size;
        if (++sweep->result.events % PROGRESS_SEGMENTS == 0)
            exchange_report(exchange, sweep->bytes * exchange->shape->workers / sweep->period);
    }
    past_close(worker, past, done_s);
    return STATUS_OK;
}

/* ---- running ---- */

static enum status sweep_round(struct sweep *sweep, uint32_t round)
{
    STEP(emit_round(sweep, round));
    for (int r = 0; r < sweep->period; r++) {
        struct worker *worker = &sweep->worker[r];
        worker->loaded_s = later(worker->loaded_s, latest_least(&worker->ops));
        for (size_t i = worker->first_item; i < worker[1].first_item; i++)
            if (sweep->item[i].kind == OP_SEND)
                STEP(sweep_send(sweep, r, &sweep->item[i]));
    }
    for (int r = 0; r < sweep->period; r++)
        for (size_t i = sweep->worker[r].first_item; i < sweep->worker[r + 1].first_item; i++)
            if (sweep->item[i].kind != OP_SEND)
                STEP(sweep_receive(sweep, r, &sweep->item[i]));
    CERTIFY(sweep->unmatched == 0);
    return STATUS_OK;
}

static enum status sweep_rounds(struct sweep *sweep)
{
    const struct exchange *exchange = sweep->exchange;
    const size_t period = (size_t)sweep->period, ports = sim_ports(exchange->layout);
    const size_t marks = exchange->params.aliased ? 0 : period * exchange->shape->chunks;
    TRY(NEW_IN(&sweep->region, sweep->worker, period + 1));
    TRY(NEW_IN(&sweep->region, sweep->port, ports));
    TRY(flows_init(&sweep->flows, &exchange->limits, exchange->request->usage, sweep->period));
    if (marks > 0)
        TRY(NEW_IN(&sweep->region, sweep->written, marks));
    for (size_t i = 0; exchange->request->port_free_s != nullptr && i < ports; i++)
        sweep->port[i].free_s = exchange->request->port_free_s[i];
    for (size_t r = 0; r < period; r++) {
        sweep->worker[r].loaded_s = sweep->worker[r].end_s = exchange->start_s != nullptr ? exchange->start_s[r] : 0;
        CERTIFY(sweep->worker[r].loaded_s >= 0);
        TRY(latest_init(sweep, &sweep->worker[r].ops, exchange->params.lookahead));
    }
    for (uint32_t round = 0; round < exchange->shape->rounds; round++)
        STEP(sweep_round(sweep, round));
    for (size_t i = 0; i < marks; i++)
        CERTIFY(sweep->written[i]);
    return STATUS_OK;
}

static void store(const struct sweep *sweep, struct sim_result *result)
{
    const struct exchange *exchange = sweep->exchange;
    const int workers = exchange->shape->workers;
    const size_t ports = sim_ports(exchange->layout), copies = (size_t)(workers / sweep->period);
    double *free_s = exchange->request->port_free_s;
    *result = (struct sim_result){.first_s = INFINITY,
                                  .events = sweep->result.events,
                                  .messages = sweep->result.messages * copies,
                                  .bytes = sweep->result.bytes * copies,
                                  .launches = sweep->result.launches * copies,
                                  .engines = copies > 1 ? SIM_FOLDED : SIM_SWEEP};
    for (int r = 0; r < workers; r++) {
        const int followed = r % sweep->period;
        const double end_s = later(sweep->worker[followed].end_s, flows_drained_s(&sweep->flows, followed));
        result->time_s = fmax(result->time_s, end_s);
        result->first_s = fmin(result->first_s, end_s);
        if (exchange->done_s != nullptr)
            exchange->done_s[r] = end_s;
    }
    if (free_s == nullptr)
        return;
    for (size_t i = 0; i < ports; i++)
        free_s[i] = sweep->port[i].free_s;
    fold_spread(exchange, sweep->period, free_s);
    fold_spread(exchange, sweep->period, free_s + ports / 2);
}

bool rounds_is_possible(const struct sim_request *request, const struct shape *shape)
{
    const bool is_long_ring = shape->workers >= OVERHEAD_FROM && shape_rotates(shape);
    if (has_overhead(request) && !is_long_ring)
        return false;
    return !request->events_only && request->overlap_reduction && shape->lanes == 1 && shape->rounds > 0 &&
           request->window <= PROGRESSION_OUTSTANDING && !unequal_any(&request->platform->unequal);
}

enum status rounds_run(const struct exchange *exchange, struct sim_result *result)
{
    const struct shape *shape = exchange->shape;
    CERTIFY(rounds_is_possible(exchange->request, shape));
    CERTIFY(!wire_format_has_pages(exchange->wire));
    struct sweep sweep = {.exchange = exchange,
                          .has_overhead = has_overhead(exchange->request),
                          .period = fold_exchange(exchange),
                          .chunk_elements = exchange->params.count / shape->chunks,
                          .longer = exchange->params.count % shape->chunks};
    const enum status status = sweep_rounds(&sweep);
    if (status == STATUS_OK)
        store(&sweep, result);
    flows_release(&sweep.flows);
    region_release(&sweep.region);
    return status;
}
