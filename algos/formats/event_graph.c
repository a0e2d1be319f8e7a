/* event_graph.c - dry-runs a schedule on all workers and records every send, receive and reduction as an event. */
#include "algos/formats/event_graph.h"

#include <stdlib.h>

#include "algos/interpreter/progression.h"
#include "algos/interpreter/routes.h"

#define NONE UINT32_MAX
constexpr int LOOKAHEAD = 16;
constexpr int JOINED_WINDOW = 64;

/* A posted send or receive. `action` lists the data ranges that make up the message. */
struct message {
    int worker;
    struct action *action;
    size_t actions, capacity;
    uint32_t next; /* link in a channel's queue or in the free list */
};

/* A received segment that waits for its reduction. */
struct arrival {
    uint64_t sequence;
    uint32_t event;
};

/* The messages between two workers with the same op.lane. In each pair, [0] is the sender and [1] the receiver. */
struct channel {
    int src, dst;
    uint32_t open[2];           /* the message that is still being assembled, or NONE */
    size_t left[2];             /* ops of the latest message that have not been started */
    uint32_t first[2], last[2]; /* queue of posted messages that the peer has not matched yet */
    uint32_t sequence[2];       /* number of the next message */
    struct arrival *arrival;
    size_t arrivals, capacity;
};

/* The latest accesses to one chunk of the vector or of scratch. */
struct cell {
    uint32_t writer;  /* the last event that wrote it, or NONE */
    uint32_t *reader; /* events that have read it since */
    size_t readers, capacity;
};

struct worker {
    struct progression *progression;
    struct cell *cell; /* one per chunk of the vector and of scratch memory */
    bool awake;
};

struct builder {
    struct sink tally;
    struct region memory;
    const struct shape *shape;
    struct event_graph *graph;
    bool joined;
    size_t count, ops, events, cells;
    struct worker *worker;
    struct routes routes;
    struct channel *channel; /* indexed by the number from routes_find() */
    size_t channels, channel_capacity;
    struct message *message;
    size_t messages, message_capacity;
    uint32_t free_message;
    int *queue; /* ring buffer of the workers to poll for new ops */
    int head, queued;
};

/* ---- channels and messages ---- */

static enum status channel_find(struct builder *m, int src, int dst, uint16_t lane, struct channel **channel)
{
    uint32_t route = 0;
    TRY(routes_find(&m->routes, src, dst, lane, &route));
    TRY(GROW_IN(&m->memory, m->channel, m->channel_capacity, m->routes.count));
    if (route == m->channels)
        m->channel[m->channels++] =
            (struct channel){.src = src, .dst = dst, .open = {NONE, NONE}, .first = {NONE, NONE}};
    *channel = &m->channel[route];
    return STATUS_OK;
}

static enum status message_alloc(struct builder *m, int worker, uint32_t *index)
{
    if (m->free_message == NONE) {
        TRY(GROW_IN(&m->memory, m->message, m->message_capacity, m->messages + 1));
        m->message[m->messages] = (struct message){.next = NONE};
        m->free_message = (uint32_t)m->messages++;
    }
    *index = m->free_message;
    struct message *message = &m->message[*index];
    m->free_message = message->next;
    message->next = NONE;
    message->worker = worker;
    message->actions = 0;
    return STATUS_OK;
}

/* ---- events ---- */

static enum status too_many(const struct builder *m)
{
    return fail(STATUS_REFUSED,
                "%s on %d workers has more than %zu events: use fewer workers or an algorithm with fewer rounds",
                m->shape->algorithm->name, m->shape->workers, EVENT_GRAPH_MAX_EVENTS);
}

static enum status add_event(struct builder *m, int rank, const struct graph_event *event)
{
    struct event_list *worker = &m->graph->worker[rank];
    if (++m->events > EVENT_GRAPH_MAX_EVENTS)
        return too_many(m);
    TRY(GROW(worker->event, worker->event_capacity, worker->events + 1));
    worker->event[worker->events] = *event;
    worker->event[worker->events++].first_dependency = worker->dependencies;
    return STATUS_OK;
}

/* Make the worker's latest event depend on `earlier`. */
static enum status depend_on(struct event_list *worker, uint32_t earlier)
{
    struct graph_event *event = &worker->event[worker->events - 1];
    if (earlier == NONE || earlier == worker->events - 1)
        return STATUS_OK;
    for (size_t i = event->first_dependency; i < worker->dependencies; i++)
        if (worker->dependency[i] == earlier)
            return STATUS_OK;
    TRY(GROW(worker->dependency, worker->dependency_capacity, worker->dependencies + 1));
    worker->dependency[worker->dependencies++] = earlier;
    event->count++;
    return STATUS_OK;
}

/* Make the worker's latest event depend on earlier conflicting accesses to `range`, and record the new access. */
static enum status touch(struct builder *m, int rank, const struct range *range, bool writes)
{
    struct event_list *worker = &m->graph->worker[rank];
    const uint32_t event = (uint32_t)(worker->events - 1);
    const size_t first = range_start(m->shape, range);
    for (size_t c = first; c < first + range->chunks; c++) {
        struct cell *cell = &m->worker[rank].cell[c];
        TRY(depend_on(worker, cell->writer));
        if (!writes) {
            TRY(GROW(cell->reader, cell->capacity, cell->readers + 1));
            cell->reader[cell->readers++] = event;
            continue;
        }
        for (size_t i = 0; i < cell->readers; i++)
            TRY(depend_on(worker, cell->reader[i]));
        cell->readers = 0;
        cell->writer = event;
    }
    return STATUS_OK;
}

/* ---- starting and completing ---- */

static void wake(struct builder *m, int rank)
{
    if (!m->worker[rank].awake) {
        m->worker[rank].awake = true;
        m->queue[(m->head + m->queued++) % m->shape->workers] = rank;
    }
}

static void complete(struct builder *m, uint32_t index)
{
    struct message *message = &m->message[index];
    for (size_t i = 0; i < message->actions; i++)
        progression_complete(m->worker[message->worker].progression, &message->action[i]);
    wake(m, message->worker);
    message->next = m->free_message;
    m->free_message = index;
}

static uint32_t dequeue(struct builder *m, struct channel *channel, int end)
{
    const uint32_t index = channel->first[end];
    channel->first[end] = m->message[index].next;
    return index;
}

/* Record the chunks that a message reads or writes. A RECV_REDUCE writes nothing until its later reduction event. */
static enum status touch_message(struct builder *m, struct channel *channel, const struct message *message)
{
    struct event_list *worker = &m->graph->worker[message->worker];
    for (size_t i = 0; i < message->actions; i++) {
        const struct op *op = &message->action[i].op;
        if (op->kind == OP_SEND) {
            TRY(touch(m, message->worker, &op->src, false));
        } else if (op->kind == OP_RECV) {
            TRY(touch(m, message->worker, &op->dst, true));
        } else {
            TRY(GROW(channel->arrival, channel->capacity, channel->arrivals + 1));
            channel->arrival[channel->arrivals++] =
                (struct arrival){.sequence = message->action[i].sequence, .event = (uint32_t)(worker->events - 1)};
        }
    }
    return STATUS_OK;
}

static size_t elements_of(const struct message *message)
{
    size_t elements = 0;
    for (size_t i = 0; i < message->actions; i++)
        elements += message->action[i].op.kind == OP_SEND ? message->action[i].src.count : message->action[i].dst.count;
    return elements;
}

/* Record the event for a fully assembled message. If the peer has posted its side too, complete the transfer. */
static enum status close_message(struct builder *m, struct channel *channel, int end)
{
    const uint32_t index = channel->open[end];
    struct message *message = &m->message[index];
    const struct graph_event event = {.kind = end == 0 ? EVENT_SEND : EVENT_RECV,
                                      .op = message->action[0].op,
                                      .elements = elements_of(message),
                                      .sequence = channel->sequence[end]++};
    channel->open[end] = NONE;
    TRY(add_event(m, message->worker, &event));
    TRY(touch_message(m, channel, message));
    if (channel->first[end] == NONE)
        channel->first[end] = index;
    else
        m->message[channel->last[end]].next = index;
    channel->last[end] = index;
    while (channel->first[0] != NONE && channel->first[1] != NONE) {
        const uint32_t send = dequeue(m, channel, 0), recv = dequeue(m, channel, 1);
        if (elements_of(&m->message[send]) != elements_of(&m->message[recv]))
            return fail(STATUS_FORMAT,
                        "%s: sender %d and receiver %d split a message differently: check their OP_MORE flags",
                        m->shape->algorithm->name, channel->src, channel->dst);
        complete(m, send);
        complete(m, recv);
    }
    return STATUS_OK;
}

/* State for counting the non-empty ops of the message that starts with the op `wanted`. */
struct counter {
    struct sink sink;
    const struct op *wanted;
    size_t count; /* elements of the vector */
    uint32_t chunks;
    bool continues;
    size_t ops;
};

static enum status count_op(struct sink *sink, const struct op *op)
{
    struct counter *counter = (struct counter *)sink;
    const struct op *wanted = counter->wanted;
    const struct range *range = op->kind == OP_SEND ? &op->src : &op->dst;
    const struct range *first = wanted->kind == OP_SEND ? &wanted->src : &wanted->dst;
    const bool begins = counter->ops == 0 && op->kind == wanted->kind && op->peer == wanted->peer &&
                        op->lane == wanted->lane && range->buffer == first->buffer && range->chunk == first->chunk &&
                        range->chunks == first->chunks;
    if (!begins && !counter->continues)
        return STATUS_OK;
    counter->ops += range_elements(range, counter->count, counter->chunks) > 0;
    counter->continues = (op->flags & OP_MORE) != 0;
    return STATUS_OK;
}

/* Count the non-empty ops of the message that starts with `op`. */
static enum status count_ops(const struct builder *m, int rank, const struct op *op, size_t *ops)
{
    *ops = 1;
    if (!m->joined || (op->flags & OP_MORE) == 0)
        return STATUS_OK;
    struct counter counter = {
        .sink = {.op = count_op, .round = op->round}, .wanted = op, .count = m->count, .chunks = m->shape->chunks};
    TRY(m->shape->algorithm->emit(m->shape, rank, op->round, &counter.sink));
    *ops = counter.ops > 0 ? counter.ops : 1;
    return STATUS_OK;
}

static enum status start_message(struct builder *m, int rank, const struct action *action)
{
    const int end = action->kind == ACTION_POST, peer = action->op.peer;
    struct channel *channel = nullptr;
    TRY(channel_find(m, end ? peer : rank, end ? rank : peer, action->op.lane, &channel));
    if (action->first)
        TRY(count_ops(m, rank, &action->op, &channel->left[end]));
    if (channel->open[end] == NONE)
        TRY(message_alloc(m, rank, &channel->open[end]));
    struct message *message = &m->message[channel->open[end]];
    TRY(GROW(message->action, message->capacity, message->actions + 1));
    message->action[message->actions++] = *action;
    if (channel->left[end] > 0)
        channel->left[end]--;
    if (channel->left[end] > 0 && message->actions < JOINED_WINDOW)
        return STATUS_OK;
    return close_message(m, channel, end);
}

static enum status start_reduce(struct builder *m, int rank, const struct action *action)
{
    const struct op *op = &action->op;
    struct event_list *worker = &m->graph->worker[rank];
    const struct graph_event event = {.kind = EVENT_REDUCE, .op = *op, .elements = action->dst.count};
    TRY(add_event(m, rank, &event));
    if (op->kind == OP_RECV_REDUCE) {
        struct channel *channel = nullptr;
        TRY(channel_find(m, op->peer, rank, op->lane, &channel));
        for (size_t i = 0; i < channel->arrivals; i++)
            if (channel->arrival[i].sequence == action->sequence) {
                TRY(depend_on(worker, channel->arrival[i].event));
                channel->arrival[i] = channel->arrival[--channel->arrivals];
            }
    } else if (op->kind != OP_SCALE) {
        TRY(touch(m, rank, &op->src, false));
    }
    TRY(touch(m, rank, &op->dst, true));
    progression_complete(m->worker[rank].progression, action);
    return STATUS_OK;
}

/* ---- driving ---- */

static enum status run_worker(struct builder *m, int rank)
{
    struct action action;
    for (;;) {
        const enum status status = progression_next(m->worker[rank].progression, &action);
        if (status != STATUS_OK)
            return status < 0 ? status : STATUS_OK;
        if (action.kind == ACTION_SEND || action.kind == ACTION_POST)
            TRY(start_message(m, rank, &action));
        else
            TRY(start_reduce(m, rank, &action));
    }
}

static enum status run(struct builder *m)
{
    for (int r = 0; r < m->shape->workers; r++)
        wake(m, r);
    while (m->queued > 0) {
        const int rank = m->queue[m->head];
        m->head = (m->head + 1) % m->shape->workers;
        m->queued--;
        m->worker[rank].awake = false;
        TRY(run_worker(m, rank));
    }
    for (int r = 0; r < m->shape->workers; r++)
        if (!progression_finished(m->worker[r].progression))
            return fail(STATUS_FORMAT, "%s: worker %d does not finish: run chorale verify to find the cause",
                        m->shape->algorithm->name, r);
    return STATUS_OK;
}

/* ---- entry points ---- */

static enum status make_worker(struct builder *m, int rank, size_t count)
{
    const struct progression_params params = {.count = count,
                                              .segment = count > 0 ? count : 1,
                                              .window = m->joined ? JOINED_WINDOW : 1,
                                              .lookahead = LOOKAHEAD,
                                              .aliased = true};
    TRY(progression_create(m->shape, rank, &params, &m->worker[rank].progression));
    TRY(NEW_IN(&m->memory, m->worker[rank].cell, m->cells));
    for (size_t c = 0; c < m->cells; c++)
        m->worker[rank].cell[c].writer = NONE;
    return STATUS_OK;
}

/* Count non-empty ops, to refuse an oversized schedule before building its graph. */
static enum status tally_op(struct sink *sink, const struct op *op)
{
    struct builder *m = (struct builder *)sink;
    if (op->kind == OP_WAIT || op->kind == OP_FENCE)
        return STATUS_OK;
    m->ops += range_elements(op->kind == OP_SEND ? &op->src : &op->dst, m->count, m->shape->chunks) > 0;
    return m->ops > EVENT_GRAPH_MAX_EVENTS ? too_many(m) : STATUS_OK;
}

static enum status make(struct builder *m, size_t count)
{
    m->tally.op = tally_op;
    for (int r = 0; r < m->shape->workers; r++)
        TRY(shape_emit_all(m->shape, r, &m->tally));
    const size_t workers = (size_t)m->shape->workers;
    TRY(NEW(m->graph->worker, workers));
    TRY(NEW_IN(&m->memory, m->queue, workers));
    TRY(NEW_IN(&m->memory, m->worker, workers));
    if (m->cells > EVENT_GRAPH_MAX_EVENTS * 8 / workers)
        return fail(STATUS_REFUSED, "%s on %zu workers has %zu chunks per worker: too many to export",
                    m->shape->algorithm->name, workers, m->cells);
    for (size_t r = 0; r < workers; r++)
        TRY(make_worker(m, (int)r, count));
    return run(m);
}

static void release_builder(struct builder *m)
{
    for (int r = 0; m->worker != nullptr && r < m->shape->workers; r++) {
        progression_destroy(m->worker[r].progression);
        for (size_t c = 0; m->worker[r].cell != nullptr && c < m->cells; c++)
            free(m->worker[r].cell[c].reader);
    }
    for (size_t i = 0; i < m->messages; i++)
        free(m->message[i].action);
    for (size_t i = 0; i < m->channels; i++)
        free(m->channel[i].arrival);
    routes_release(&m->routes);
    region_release(&m->memory);
}

enum status event_graph_build(const struct shape *shape, size_t count, bool joined, struct event_graph *graph)
{
    struct builder m = {.shape = shape,
                        .graph = graph,
                        .joined = joined,
                        .count = count,
                        .cells = (size_t)shape->chunks * (1 + (size_t)shape->scratch),
                        .free_message = NONE};
    *graph = (struct event_graph){.shape = shape};
    const enum status status = make(&m, count);
    release_builder(&m);
    if (status < 0)
        event_graph_release(graph);
    return status;
}

void event_graph_release(struct event_graph *graph)
{
    for (int r = 0; graph->worker != nullptr && r < graph->shape->workers; r++) {
        free(graph->worker[r].event);
        free(graph->worker[r].dependency);
    }
    free(graph->worker);
    *graph = (struct event_graph){.shape = graph->shape};
}
