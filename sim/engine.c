/* engine.c - the event engine: one run of a schedule on simulated time.
 *
 * Each worker's progression decides which ops may start; the engine computes how long they take. Ports and processors
 * store the time when they become free, so there is no polling. A segment costs up to four events:
 *
 *   SEND   port of the sender free ---------- bytes ----------> COMPLETE (sender may overwrite)
 *            \-- latency --> HEAD, port of the receiver free -- bytes --> DELIVERED: COMPLETE of the POST
 *                                                      REDUCE, processor free -- bytes --> COMPLETE
 *
 * On an unequal platform, each further hop of the route has a HEAD event too. The latency precedes the second hop.
 * Messages and receives match in order within a channel (sender, receiver, lane). In rendezvous mode a LEAVE event
 * comes first. It makes simultaneous sends use the port in the sender's order, independent of the receivers' order.
 */
#include "sim/engine.h"

#include <math.h>

#include "algos/interpreter/phases.h"
#include "algos/interpreter/routes.h"
#include "base/event_queue.h"
#include "base/memory.h"
#include "sim/flows.h"

#define NONE UINT32_MAX
constexpr int DESCRIBED_OPS = 4;
constexpr int PROGRESS_EVENTS = 65536; /* events between two progress reports */

enum event_kind { EVENT_START, EVENT_COMPLETE, EVENT_LEAVE, EVENT_HEAD, EVENT_DELIVERED };

struct queue {
    uint32_t first, last; /* indices into engine->flight */
};

struct worker {
    struct progression *progression; /* NULL unless the worker is running the schedule */
    uint32_t sends;                  /* number of sends started */
    double coder_s;                  /* its GPU's time for pages so far */
    struct range coded_sum;          /* the latest to which its GPU has added pages */
    struct phases phases;
    struct queue turns; /* fair sharing: sends to other nodes, of which only the first has booked the interface */
};

/* A send, receive or local operation in progress. It handles one segment, the unit in which messages are pipelined. */
struct flight {
    struct action action;
    int worker;
    uint32_t channel; /* sends and receives only: index into engine->channel */
    uint32_t next;    /* link in a channel's queue or in the free list */
    double ready_s;   /* SEND: time when the send overhead ends */
    double passed_s;  /* SEND: the end that flows.h allows, or 0 */
    uint32_t number;  /* SEND: sequence number within its worker */
    uint32_t post;    /* SEND in rendezvous mode: the matching receive, or NONE */
};

/* A segment in transit from the sender's port to the receiver's. */
struct message {
    uint32_t channel, round;
    uint32_t post; /* the matching receive, or NONE to match the channel's oldest receive on arrival */
    uint32_t next; /* link in the free list */
    int hop;       /* the one that the head reaches next */
    size_t elements;
    double bytes, before; /* on the wire: of this segment, and of the earlier ones of its op */
    double tail_s;        /* how long after its head the segment's end arrives at that hop */
    double earliest_s;    /* the arrival that flows.h allows */
};

struct channel {
    int from, to;
    uint64_t arrived;      /* segments that arrived before their receive was posted */
    uint64_t unbound;      /* rendezvous: segments in transit whose receive is not posted yet */
    struct queue posts;    /* posted receive operations that are waiting for data */
    struct queue promised; /* rendezvous: receive operations whose data is in transit */
    struct queue sends;    /* rendezvous: send operations that have no matching receive yet */
};

/* What the exchanges of one worker share. */
struct host {
    double processor_free_s;
    size_t started, ended; /* exchanges */
    double started_s;      /* of the latest */
};

/* The state of all exchanges together. */
struct machine {
    struct region region; /* owns the arrays */
    struct engine *engine;
    size_t engines;
    size_t oldest, admitted; /* Only the engines from `oldest` to before `admitted` can have events. */
    struct host *host;
    double *free_s; /* when each resource becomes free; route.h numbers them */
    struct flows flows;
};

/* The state of one exchange. */
struct engine {
    struct machine *machine;
    const struct exchange *exchange;
    const struct sim_request *request;
    const struct platform *platform;
    const struct shape *shape;
    bool rendezvous;

    struct region region; /* owns all arrays except those of `routes` and `events` */
    struct worker *worker;
    struct event_queue events;

    struct flight *flight;
    size_t flights, flight_capacity;
    struct message *message;
    size_t messages, message_capacity;
    uint32_t free_flight, free_message;

    struct routes routes;
    struct channel *channel; /* indexed by the number from routes_find() */
    size_t channel_capacity;

    double delivered_bytes; /* for progress reports */
    int unfinished;
    struct sim_result *result;
};

/* ---- records ---- */

static enum status flight_new(struct engine *engine, const struct action *action, int worker, uint32_t *index)
{
    if (engine->free_flight == NONE) {
        TRY(GROW_IN(&engine->region, engine->flight, engine->flight_capacity, engine->flights + 1));
        engine->flight[engine->flights].next = NONE;
        engine->free_flight = (uint32_t)engine->flights++;
    }
    *index = engine->free_flight;
    struct flight *flight = &engine->flight[*index];
    engine->free_flight = flight->next;
    flight->action = *action;
    flight->worker = worker;
    flight->channel = NONE;
    flight->next = NONE;
    return STATUS_OK;
}

static enum status message_new(struct engine *engine, uint32_t *index)
{
    if (engine->free_message == NONE) {
        TRY(GROW_IN(&engine->region, engine->message, engine->message_capacity, engine->messages + 1));
        engine->message[engine->messages].next = NONE;
        engine->free_message = (uint32_t)engine->messages++;
    }
    *index = engine->free_message;
    engine->free_message = engine->message[*index].next;
    return STATUS_OK;
}

static void queue_append(struct engine *engine, struct queue *queue, uint32_t flight)
{
    engine->flight[flight].next = NONE;
    if (queue->first == NONE)
        queue->first = flight;
    else
        engine->flight[queue->last].next = flight;
    queue->last = flight;
}

/* Returns NONE if the queue is empty. */
static uint32_t queue_pop(struct engine *engine, struct queue *queue)
{
    const uint32_t flight = queue->first;
    if (flight != NONE)
        queue->first = engine->flight[flight].next;
    return flight;
}

/* ---- channels ---- */

static enum status channel_find(struct engine *engine, int from, int to, uint16_t lane, uint32_t *index)
{
    const size_t channels = engine->routes.count;
    const struct queue empty = {NONE, NONE};
    TRY(routes_find(&engine->routes, from, to, lane, index));
    if (*index < channels)
        return STATUS_OK;
    TRY(GROW_IN(&engine->region, engine->channel, engine->channel_capacity, channels + 1));
    engine->channel[*index] =
        (struct channel){.from = from, .to = to, .posts = empty, .promised = empty, .sends = empty};
    return STATUS_OK;
}

/* ---- time ---- */

static double bytes_of(const struct engine *engine, const struct span *span)
{
    return (double)span->count * (double)engine->exchange->size;
}

static double wire_bytes_of(const struct engine *engine, const struct action *send)
{
    return exchange_message_bytes(engine->exchange, &send->op, send->src.count);
}

/* Return the processor's time per byte for the wire format's part in an action. Forwarding pages costs nothing. */
static double coding_s_per_byte(const struct exchange *exchange, const struct action *action)
{
    const struct op *op = &action->op;
    const struct coding_costs *costs = &exchange->coding;
    const bool keeps_bytes = (op->coding & CODING_KEEPS) != 0;
    const bool is_encoded = wire_format_encodes(exchange->wire, op);
    if (action->kind == ACTION_SEND)
        return is_encoded && !keeps_bytes ? costs->send_s_per_byte : 0;
    if (action->kind == ACTION_POST)
        return is_encoded ? costs->receive_s_per_byte : 0;
    const bool rounds = (op->flags & OP_ROUND_SOURCE) != 0 || (op->kind == OP_SCALE && keeps_bytes);
    return rounds || op_keeps_error(op) ? costs->round_s_per_byte : 0;
}

/* Occupy the worker's processor for `seconds`, starting no earlier than `from_s`. Returns the end time. */
static double use_processor(struct engine *engine, int worker, double from_s, double seconds)
{
    struct host *at = &engine->machine->host[worker];
    const double begin_s = later(from_s, at->processor_free_s);
    usage_log_worker(engine->request->usage, USAGE_PROCESSOR, worker, begin_s, seconds, 1);
    at->processor_free_s = begin_s + seconds;
    return at->processor_free_s;
}

static void route_of(const struct engine *engine, uint32_t channel, struct sim_route *route)
{
    route_find(engine->request, engine->exchange->layout, engine->channel[channel].from, engine->channel[channel].to,
               route);
}

static enum status push(struct engine *engine, double time_s, enum event_kind kind, uint32_t record)
{
    return event_queue_push(&engine->events, time_s, 0, kind, record);
}

static void complete(struct engine *engine, uint32_t index)
{
    progression_complete(engine->worker[engine->flight[index].worker].progression, &engine->flight[index].action);
    engine->flight[index].next = engine->free_flight;
    engine->free_flight = index;
}

/* Return true if no action waits for the end of this segment, which then needs no event. A separate input buffer is
 * never overwritten. Only the op's last segment matters there, unless the limit on outstanding segments applies. */
static bool ends_unnoticed(const struct engine *engine, const struct action *send)
{
    if (send->src.storage != STORAGE_INPUT)
        return false;
    const size_t elements = shape_elements(engine->shape, &send->op.src, engine->exchange->params.count);
    const size_t last = (elements - 1) / engine->exchange->params.segment;
    return send->segment < last && last < PROGRESSION_OUTSTANDING;
}

/* Return true if this operation takes turns with those of the node's other workers. */
static bool takes_turns(const struct engine *engine, const struct flight *flight)
{
    const int *node_of = engine->exchange->layout->node_of;
    return engine->platform->fair && !engine->rendezvous && flight->action.kind == ACTION_SEND &&
           node_of[flight->worker] != node_of[flight->action.op.peer];
}

/* Start the transfer for operation `send`. `post` is the matching receive operation, or NONE if not yet known. */
static enum status transfer(struct engine *engine, uint32_t send, uint32_t post, double from_s)
{
    const struct flight *flight = &engine->flight[send];
    struct sim_route route;
    route_of(engine, flight->channel, &route);
    const double bytes = wire_bytes_of(engine, &flight->action);
    const double before = (double)flight->action.segment * exchange_message_bytes(engine->exchange, &flight->action.op,
                                                                                  engine->exchange->params.segment);
    const double occupies_s = hop_occupies_s(engine->exchange, route.hop, before, bytes);
    const double begin_s = later(from_s, engine->machine->free_s[route.hop[0].resource]);
    engine->machine->free_s[route.hop[0].resource] = begin_s + occupies_s;
    usage_log_hop(engine->request->usage, route.hop[0].resource, begin_s, occupies_s);
    uint32_t index;
    TRY(message_new(engine, &index));
    engine->message[index] =
        (struct message){.channel = flight->channel,
                         .round = flight->action.op.round,
                         .post = post,
                         .next = NONE,
                         .hop = 1,
                         .elements = flight->action.src.count,
                         .bytes = bytes,
                         .before = before,
                         .tail_s = occupies_s,
                         .earliest_s = flight->passed_s > 0 ? flight->passed_s + route.latency_s : 0};
    TRY(event_queue_push(&engine->events, begin_s + route.latency_s, flight->action.op.round, EVENT_HEAD, index));
    if (engine->rendezvous || takes_turns(engine, flight) || !ends_unnoticed(engine, &flight->action))
        return push(engine, begin_s + occupies_s, EVENT_COMPLETE, send);
    complete(engine, send);
    return STATUS_OK;
}

/* Return true if the operation begins a message. Only the first operation of a message pays the message overhead. */
static bool begins_message(const struct action *action)
{
    return action->first || action->segment > 0;
}

static bool is_joined(const struct engine *engine, int worker, const struct op *op)
{
    const int *node_of = engine->exchange->layout->node_of;
    return op->is_joint && exchange_joins(engine->exchange, op, node_of[worker] != node_of[op->peer]);
}

/* True if the action runs in the kernel of its phase, or in the one that has decoded and added its values. */
static bool shares_kernel(struct engine *engine, int worker, const struct action *action)
{
    const struct op *op = &action->op;
    const struct range *values = action->kind == ACTION_SEND ? &op->src : &op->dst;
    struct range *sum = &engine->worker[worker].coded_sum;
    if (op->coding == 0)
        return is_joined(engine, worker, op);
    if (action->kind == ACTION_REDUCE)
        *sum = *values;
    const bool encodes = op->kind == OP_SEND || op->kind == OP_SCALE;
    return encodes && values->buffer == sum->buffer && values->chunk == sum->chunk && values->chunks == sum->chunks;
}

/* Count the CUDA calls and the coding of an action, and return their time. */
static double charge_work(struct engine *engine, int worker, const struct action *action, bool leaves_node)
{
    const struct exchange *exchange = engine->exchange;
    const struct span *span = action->kind == ACTION_SEND ? &action->src : &action->dst;
    const int launches =
        shares_kernel(engine, worker, action) ? 0 : exchange_launches(exchange, action->kind, &action->op, leaves_node);
    const double coding_s = bytes_of(engine, span) * coding_s_per_byte(exchange, action);
    engine->result->launches += (size_t)launches;
    if (codings_use_kernel(&engine->platform->codings, exchange->wire)) {
        engine->worker[worker].coder_s += coding_s;
        engine->result->coder_s = later(engine->result->coder_s, engine->worker[worker].coder_s);
    }
    return launches * engine->platform->call_s + coding_s;
}

/* Return the processor time for sending or receiving a segment. Call this once for each. */
static double charge_message(struct engine *engine, int worker, const struct action *action)
{
    const struct exchange *exchange = engine->exchange;
    const struct span *span = action->kind == ACTION_SEND ? &action->src : &action->dst;
    const bool leaves_node = exchange->layout->node_of[worker] != exchange->layout->node_of[action->op.peer];
    return (begins_message(action) ? exchange_overhead_s(exchange, action->kind, leaves_node) : 0) +
           charge_work(engine, worker, action, leaves_node) +
           (leaves_node ? exchange_network_s(exchange, span->count) : 0);
}

static enum status book_flow(struct engine *engine, uint32_t send, double from_s)
{
    struct flight *flight = &engine->flight[send];
    const int *node_of = engine->exchange->layout->node_of;
    flight->passed_s = 0;
    if (!engine->machine->flows.are_limited || node_of[flight->worker] == node_of[flight->action.op.peer])
        return STATUS_OK;
    const double bytes = wire_bytes_of(engine, &flight->action);
    return flows_book(&engine->machine->flows, flight->worker, flight->action.op.peer, bytes, from_s,
                      &flight->passed_s);
}

static enum status leave(struct engine *engine, uint32_t send, uint32_t post, double from_s)
{
    engine->flight[send].post = post;
    return event_queue_push(&engine->events, from_s, engine->flight[send].number, EVENT_LEAVE, send);
}

/* Match a send operation with a posted receive. If none is posted, a send that begins a new message is queued. */
static enum status meet(struct engine *engine, uint32_t send, double from_s)
{
    struct channel *channel = &engine->channel[engine->flight[send].channel];
    const uint32_t post = queue_pop(engine, &channel->posts);
    if (post == NONE && begins_message(&engine->flight[send].action)) {
        queue_append(engine, &channel->sends, send);
        return STATUS_OK;
    }
    channel->unbound += post == NONE;
    return leave(engine, send, post, from_s);
}

static enum status start_send(struct engine *engine, int worker, const struct action *action, double now_s)
{
    uint32_t send, channel;
    TRY(flight_new(engine, action, worker, &send));
    TRY(channel_find(engine, worker, action->op.peer, action->op.lane, &channel));
    engine->flight[send].channel = channel;
    engine->flight[send].number = engine->worker[worker].sends++;
    engine->result->messages += action->first;
    engine->result->bytes += (size_t)wire_bytes_of(engine, action);
    const double busy_s = charge_message(engine, worker, action);
    const double ready_s = busy_s > 0 ? use_processor(engine, worker, now_s, busy_s) : now_s;
    engine->flight[send].ready_s = ready_s;
    if (!engine->rendezvous)
        TRY(book_flow(engine, send, ready_s));
    if (takes_turns(engine, &engine->flight[send])) {
        queue_append(engine, &engine->worker[worker].turns, send);
        if (engine->worker[worker].turns.first != send)
            return STATUS_OK;
    }
    if (!engine->rendezvous)
        return transfer(engine, send, NONE, ready_s);
    if (engine->channel[channel].sends.first != NONE) { /* Queue behind earlier sends. */
        queue_append(engine, &engine->channel[channel].sends, send);
        return STATUS_OK;
    }
    return meet(engine, send, ready_s);
}

/* A phase takes one event, one kernel for its copies, and one for its sums. */
static enum status read_phases(struct engine *engine, int worker, double now_s)
{
    struct phase_receive taken[PHASE_PEERS_MOST];
    for (size_t count; (count = phases_take(&engine->worker[worker].phases, taken)) > 0;) {
        bool copies = false, adds = false;
        for (size_t k = 0; k < count; k++) {
            const enum op_kind kind = engine->flight[taken[k].record].action.op.kind;
            copies |= kind == OP_RECV;
            adds |= kind == OP_RECV_REDUCE;
        }
        const double busy_s =
            exchange_overhead_s(engine->exchange, ACTION_POST, false) + (copies + adds) * engine->platform->call_s;
        const double end_s = use_processor(engine, worker, now_s, busy_s);
        engine->result->launches += (size_t)copies + adds;
        for (size_t k = 0; k < count; k++)
            TRY(push(engine, end_s, EVENT_COMPLETE, taken[k].record));
    }
    return STATUS_OK;
}

/* Handle the arrival of data for receive operation `post`. Sets *moved if the worker may go on at once. Otherwise the
 * operation takes processor time, and completes later. */
static enum status receive(struct engine *engine, uint32_t post, double now_s, bool *moved)
{
    const struct flight *flight = &engine->flight[post];
    *moved = flight->action.op.is_joint && phases_arrive(&engine->worker[flight->worker].phases, &flight->action);
    if (*moved)
        return STATUS_OK;
    const double overhead_s = charge_message(engine, flight->worker, &flight->action);
    *moved = overhead_s <= 0;
    if (*moved) {
        complete(engine, post);
        return STATUS_OK;
    }
    return push(engine, use_processor(engine, engine->flight[post].worker, now_s, overhead_s), EVENT_COMPLETE, post);
}

static enum status start_post(struct engine *engine, int worker, const struct action *action, double now_s)
{
    uint32_t post, index;
    bool moved;
    TRY(flight_new(engine, action, worker, &post));
    if (is_joined(engine, worker, &action->op))
        TRY(phases_post(&engine->worker[worker].phases, action, 0, post));
    TRY(channel_find(engine, action->op.peer, worker, action->op.lane, &index));
    struct channel *channel = &engine->channel[index];
    engine->flight[post].channel = index;
    if (channel->arrived > 0) {
        channel->arrived--;
        return receive(engine, post, now_s, &moved);
    }
    if (channel->unbound > 0) {
        channel->unbound--;
        queue_append(engine, &channel->promised, post);
        return STATUS_OK;
    }
    const uint32_t send = queue_pop(engine, &channel->sends);
    if (send == NONE) {
        queue_append(engine, &channel->posts, post);
        return STATUS_OK;
    }
    TRY(leave(engine, send, post, later(now_s, engine->flight[send].ready_s)));
    while (channel->sends.first != NONE && !begins_message(&engine->flight[channel->sends.first].action)) {
        const uint32_t joined = queue_pop(engine, &channel->sends);
        TRY(meet(engine, joined, later(now_s, engine->flight[joined].ready_s)));
    }
    return STATUS_OK;
}

static enum status start(struct engine *engine, int worker, const struct action *action, double now_s)
{
    if (action->kind == ACTION_SEND)
        return start_send(engine, worker, action, now_s);
    if (action->kind == ACTION_POST)
        return start_post(engine, worker, action, now_s);
    /* Reductions, copies and scalings cost the same per byte. */
    uint32_t index;
    TRY(flight_new(engine, action, worker, &index));
    const bool only_codes =
        action->op.kind == OP_SCALE && (action->op.coding != 0 || action->op.flags & OP_ROUND_SOURCE);
    const double sum_s_per_byte = only_codes ? 0 : engine->exchange->reduce_s_per_byte;
    const double seconds = bytes_of(engine, &action->dst) * sum_s_per_byte + charge_work(engine, worker, action, false);
    return push(engine, use_processor(engine, worker, now_s, seconds), EVENT_COMPLETE, index);
}

/* Let the worker start as many further exchanges as it may. */
static enum status admit(struct machine *machine, int worker, double now_s)
{
    struct host *host = &machine->host[worker];
    for (; host->started < machine->engines; host->started++) {
        struct engine *engine = &machine->engine[host->started];
        if (engine->exchange->in_flight > 0 && host->started - host->ended >= engine->exchange->in_flight)
            break;
        machine->admitted = host->started >= machine->admitted ? host->started + 1 : machine->admitted;
        const double ready_s = engine->exchange->start_s != nullptr ? engine->exchange->start_s[worker] : 0;
        host->started_s = later(host->started_s, later(now_s, ready_s));
        TRY(push(engine, host->started_s, EVENT_START, (uint32_t)worker));
    }
    return STATUS_OK;
}

static enum status worker_done(struct engine *engine, int worker, double now_s)
{
    struct worker *at = &engine->worker[worker];
    struct sim_result *result = engine->result;
    progression_destroy(at->progression);
    at->progression = nullptr;
    const double end_s = later(now_s, flows_drained_s(&engine->machine->flows, worker));
    const bool is_first = engine->unfinished == engine->shape->workers;
    if (is_first || end_s < result->first_s)
        result->first_s = end_s;
    if (is_first || end_s > result->time_s)
        result->time_s = end_s;
    engine->unfinished--;
    if (engine->exchange->done_s != nullptr)
        engine->exchange->done_s[worker] = end_s;
    engine->machine->host[worker].ended++;
    return admit(engine->machine, worker, end_s);
}

/* Start all of this worker's operations that are ready to run. */
static enum status advance(struct engine *engine, int worker, double now_s)
{
    struct progression *progression = engine->worker[worker].progression;
    struct action action;
    for (;;) {
        const enum status status = progression_next(progression, &action);
        if (status == STATUS_AGAIN)
            break;
        if (status < 0)
            return fail_context(status, "worker %d", worker);
        TRY(start(engine, worker, &action, now_s));
    }
    if (engine->worker[worker].phases.count > 0)
        TRY(read_phases(engine, worker, now_s));
    return progression_finished(progression) ? worker_done(engine, worker, now_s) : STATUS_OK;
}

/* ---- events ---- */

static enum status on_start(struct engine *engine, const struct event *event)
{
    const int worker = (int)event->record;
    TRY(progression_create(engine->shape, worker, &engine->exchange->params, &engine->worker[worker].progression));
    return advance(engine, worker, event->time_s);
}

static enum status on_complete(struct engine *engine, const struct event *event)
{
    const int worker = engine->flight[event->record].worker;
    struct queue *turns = &engine->worker[worker].turns;
    if (turns->first == event->record) {
        (void)queue_pop(engine, turns);
        if (turns->first != NONE)
            TRY(transfer(engine, turns->first, NONE, later(event->time_s, engine->flight[turns->first].ready_s)));
    }
    complete(engine, event->record);
    return advance(engine, worker, event->time_s);
}

/* A hop is busy only for its own time. The segment's end cannot leave it before it has come through the slower ones. */
static enum status on_head(struct engine *engine, const struct event *event)
{
    struct message *message = &engine->message[event->record];
    struct sim_route route;
    route_of(engine, message->channel, &route);
    const struct hop *hop = &route.hop[message->hop++];
    const double occupies_s = hop_occupies_s(engine->exchange, hop, message->before, message->bytes);
    const double begin_s = later(event->time_s, engine->machine->free_s[hop->resource]);
    engine->machine->free_s[hop->resource] = begin_s + occupies_s;
    usage_log_hop(engine->request->usage, hop->resource, begin_s - route.latency_s, occupies_s);
    message->tail_s = later(occupies_s, message->tail_s - (begin_s - event->time_s));
    if (message->hop < route.hops)
        return event_queue_push(&engine->events, begin_s, message->round, EVENT_HEAD, event->record);
    const double arrival_s = later(begin_s + message->tail_s, message->earliest_s);
    return event_queue_push(&engine->events, arrival_s, message->round, EVENT_DELIVERED, event->record);
}

static enum status on_delivered(struct engine *engine, const struct event *event)
{
    const struct message *message = &engine->message[event->record];
    struct channel *channel = &engine->channel[message->channel];
    struct queue *queue = engine->rendezvous ? &channel->promised : &channel->posts;
    const uint32_t post = message->post != NONE ? message->post : queue_pop(engine, queue);
    engine->delivered_bytes += (double)message->elements * (double)engine->exchange->size;
    engine->message[event->record].next = engine->free_message;
    engine->free_message = event->record;
    if (post == NONE) {
        channel->unbound -= engine->rendezvous;
        channel->arrived++;
        return STATUS_OK;
    }
    const int worker = engine->flight[post].worker;
    bool moved;
    TRY(receive(engine, post, event->time_s, &moved));
    return moved ? advance(engine, worker, event->time_s) : STATUS_OK;
}

static enum status handle(struct engine *engine, const struct event *event)
{
    switch ((enum event_kind)event->kind) {
    case EVENT_START:
        return on_start(engine, event);
    case EVENT_COMPLETE:
        return on_complete(engine, event);
    case EVENT_LEAVE:
        TRY(book_flow(engine, event->record, event->time_s));
        return transfer(engine, event->record, engine->flight[event->record].post, event->time_s);
    case EVENT_HEAD:
        return on_head(engine, event);
    case EVENT_DELIVERED:
        break;
    }
    return on_delivered(engine, event);
}

/* Called when no events are left but some workers have not finished. */
static enum status fail_deadlock(const struct engine *engine)
{
    struct text text = {};
    int worker = 0;
    while (engine->worker[worker].progression == nullptr)
        worker++;
    progression_describe(engine->worker[worker].progression, DESCRIBED_OPS, &text);
    const enum status status =
        fail(STATUS_INTERNAL, "%s: deadlock: %d of %d workers wait for ever; worker %d: %s",
             engine->shape->algorithm->name, engine->unfinished, engine->shape->workers, worker, text_string(&text));
    text_release(&text);
    return status;
}

/* ---- running ---- */

static enum status engine_create(struct machine *machine, const struct exchange *exchange, struct sim_result *result)
{
    struct engine *engine = &machine->engine[machine->engines++];
    *engine = (struct engine){
        .machine = machine,
        .exchange = exchange,
        .request = exchange->request,
        .platform = exchange->platform,
        .shape = exchange->shape,
        .rendezvous = !exchange->request->overlap_reduction,
        .free_flight = NONE,
        .free_message = NONE,
        .unfinished = exchange->shape->workers,
        .result = result,
    };
    result->engines = SIM_EVENT;
    TRY(NEW_IN(&engine->region, engine->worker, (size_t)engine->shape->workers));
    for (int r = 0; r < engine->shape->workers; r++)
        engine->worker[r].turns = (struct queue){NONE, NONE};
    return STATUS_OK;
}

static void engine_release(struct engine *engine)
{
    for (int r = 0; engine->worker != nullptr && r < engine->shape->workers; r++) {
        progression_destroy(engine->worker[r].progression);
        phases_release(&engine->worker[r].phases);
    }
    event_queue_release(&engine->events);
    region_release(&engine->region);
    routes_release(&engine->routes);
}

enum status engine_refuse(void)
{
    return fail(STATUS_REFUSED, "the simulation has reached its limit of events: use a larger --segment");
}

static enum status machine_create(struct machine *machine, const struct exchange *exchange, size_t count,
                                  struct sim_result *result)
{
    const int workers = exchange->shape->workers;
    TRY(NEW_IN(&machine->region, machine->engine, count));
    TRY(NEW_IN(&machine->region, machine->host, (size_t)workers));
    TRY(flows_init(&machine->flows, &exchange->limits, exchange->request->usage, workers));
    machine->free_s = exchange->request->port_free_s;
    if (machine->free_s == nullptr)
        TRY(NEW_IN(&machine->region, machine->free_s, sim_resources(exchange->platform, exchange->layout)));
    for (size_t k = 0; k < count; k++)
        TRY(engine_create(machine, &exchange[k], &result[k]));
    for (int r = 0; r < workers; r++)
        TRY(admit(machine, r, 0));
    return STATUS_OK;
}

/* Return the engine with the earliest event. Ties go to the older exchange. */
static struct engine *next_engine(struct machine *machine)
{
    struct engine *next = &machine->engine[machine->oldest];
    while (machine->oldest + 1 < machine->admitted && next->unfinished == 0 && isinf(event_queue_next_s(&next->events)))
        next = &machine->engine[++machine->oldest];
    for (size_t k = machine->oldest + 1; k < machine->admitted; k++)
        if (event_queue_next_s(&machine->engine[k].events) < event_queue_next_s(&next->events))
            next = &machine->engine[k];
    return next;
}

static enum status machine_run(struct machine *machine)
{
    struct engine *engine = next_engine(machine);
    struct event event;
    while (event_queue_pop(&engine->events, &event)) {
        if (engine->result->events == engine->request->events_most && engine->request->events_most > 0)
            return engine_refuse();
        TRY(handle(engine, &event));
        if (++engine->result->events % PROGRESS_EVENTS == 0)
            exchange_report(engine->exchange, engine->delivered_bytes);
        engine = next_engine(machine);
    }
    for (size_t k = 0; k < machine->engines; k++)
        if (machine->engine[k].unfinished > 0)
            return fail_deadlock(&machine->engine[k]);
    return STATUS_OK;
}

enum status engine_events_together(const struct exchange *exchange, size_t count, struct sim_result *result)
{
    struct machine machine = {};
    enum status status = machine_create(&machine, exchange, count, result);
    if (status >= 0)
        status = machine_run(&machine);
    for (size_t k = 0; k < machine.engines; k++)
        engine_release(&machine.engine[k]);
    flows_release(&machine.flows);
    region_release(&machine.region);
    return status;
}

enum status engine_events(const struct exchange *exchange, struct sim_result *result)
{
    return engine_events_together(exchange, 1, result);
}
