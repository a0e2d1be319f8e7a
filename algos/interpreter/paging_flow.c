/* paging_flow.c - follows the values of an allreduce through the ops of all workers (paging_flow.h).
 *
 * One worker's ops are not enough. In recursive doubling, two workers compute the same partial sum, and if only one of
 * them sends it to another node, the other must round it too.
 *
 * A step is one chunk of an input or of an op. It points to the steps whose data it reads. Inputs and additions are the
 * producers of values. Time and memory grow with the number of steps, which is about 5 x workers^2 for a ring. */
#include "algos/interpreter/paging_flow.h"

#include <stdlib.h>

#include "algos/interpreter/routes.h"
#include "base/rng.h"

#define NONE UINT32_MAX
#define INPUT OP_KINDS /* the kind of a step that is no op */

struct step {
    /* Identifies the value by its contributions: a sum of random numbers. A collision would only round more. */
    uint64_t value;
    uint32_t source;  /* the step whose data is sent, copied or added; for a receive, its send */
    uint32_t operand; /* the other term of an addition */
    uint32_t link;    /* first the next step that waits for a match, and then a producer's first twin */
    uint32_t readers; /* the steps that read this one, and are not yet in flow.order */
    uint8_t kind;     /* enum op_kind, or INPUT */
    bool is_complete; /* the addition has OP_FINAL */
    bool is_result;   /* the worker ends with this data */
    bool is_shared;   /* the data is needed more than once */
    bool leaves_node; /* the data reaches another node from here, directly or through other steps */
    bool is_encoded;  /* set in a first twin, which is the first producer of a value: the value leaves some node */
    struct decision decision;
};

/* The sends or the receives of one route that have no match yet, oldest first. */
struct waiting {
    uint32_t first, last;
};

struct flow {
    struct sink sink;
    const struct shape *shape;
    const struct layout *layout;
    struct region memory;
    int rank;
    uint32_t *holder; /* for each chunk of this rank's vector and scratch, the step that wrote it last */
    struct step *step;
    size_t steps, step_capacity;
    struct routes routes;
    struct waiting *waiting; /* indexed by route number */
    size_t waiting_capacity, unmatched;
    uint32_t *order; /* all steps, each before those that it reads */
};

static enum status faulty(const struct flow *flow, const char *why)
{
    return fail(STATUS_FORMAT, "%s: %s: run chorale verify", flow->shape->algorithm->name, why);
}

static bool is_receive(const struct step *step)
{
    return step->kind == OP_RECV || step->kind == OP_RECV_REDUCE;
}

static bool is_producer(const struct step *step)
{
    return step->kind == INPUT || step->kind == OP_RECV_REDUCE || step->kind == OP_REDUCE;
}

/* ---- listing the steps ---- */

static enum status add_step(struct flow *flow, uint8_t kind, uint32_t *index)
{
    if (flow->steps == NONE)
        return fail(STATUS_REFUSED, "%s has too many ops for a wire format with pages: use hierarchical",
                    flow->shape->algorithm->name);
    TRY(GROW(flow->step, flow->step_capacity, flow->steps + 1));
    *index = (uint32_t)flow->steps++;
    flow->step[*index] = (struct step){.kind = kind, .source = NONE, .operand = NONE, .link = NONE};
    return STATUS_OK;
}

static enum status find_waiting(struct flow *flow, const struct op *op, struct waiting **waiting)
{
    const bool sends = op->kind == OP_SEND;
    const size_t known = flow->routes.count;
    uint32_t route;
    if (op->peer < 0 || op->peer >= flow->shape->workers)
        return faulty(flow, "a peer is out of range");
    TRY(routes_find(&flow->routes, sends ? flow->rank : op->peer, sends ? op->peer : flow->rank, op->lane, &route));
    TRY(GROW_IN(&flow->memory, flow->waiting, flow->waiting_capacity, flow->routes.count));
    *waiting = &flow->waiting[route];
    if (route == known)
        **waiting = (struct waiting){NONE, NONE};
    return STATUS_OK;
}

/* Match a send or receive with the oldest waiting step of the other kind, or let it wait. */
static void match(struct flow *flow, struct waiting *waiting, uint32_t index)
{
    struct step *step = flow->step;
    const uint32_t oldest = waiting->first;
    if (oldest != NONE && is_receive(&step[oldest]) != is_receive(&step[index])) {
        if (is_receive(&step[index]))
            step[index].source = oldest;
        else
            step[oldest].source = index;
        waiting->first = step[oldest].link;
        flow->unmatched--;
        return;
    }
    if (oldest == NONE)
        waiting->first = index;
    else
        step[waiting->last].link = index;
    waiting->last = index;
    flow->unmatched++;
}

static enum status read_chunk(const struct flow *flow, const struct range *range, uint32_t c, uint32_t *writer)
{
    *writer = flow->holder[range_start(flow->shape, range) + c];
    return *writer != NONE ? STATUS_OK : faulty(flow, "an op reads scratch memory before it is written");
}

/* `waiting` is NULL unless the op is a message. */
static enum status take_chunk(struct flow *flow, const struct op *op, uint32_t c, struct waiting *waiting)
{
    uint32_t index = NONE;
    TRY(add_step(flow, op->kind, &index));
    struct step *step = &flow->step[index];
    step->is_complete = (op->flags & OP_FINAL) != 0;
    step->leaves_node = op->kind == OP_SEND && flow->layout->node_of[op->peer] != flow->layout->node_of[flow->rank];
    if (op_has_src(op))
        TRY(read_chunk(flow, &op->src, c, &step->source));
    if (is_producer(step))
        TRY(read_chunk(flow, &op->dst, c, &step->operand));
    if (op_has_dst(op))
        flow->holder[range_start(flow->shape, &op->dst) + c] = index;
    if (waiting != NULL)
        match(flow, waiting, index);
    return STATUS_OK;
}

static bool has_valid_ranges(const struct shape *shape, const struct op *op)
{
    const bool has_src = op_has_src(op), has_dst = op_has_dst(op);
    if (has_src && has_dst && op->src.chunks != op->dst.chunks)
        return false;
    return (!has_src || range_fits(shape, &op->src)) && (!has_dst || range_fits(shape, &op->dst));
}

static enum status take_op(struct sink *sink, const struct op *op)
{
    struct flow *flow = (struct flow *)sink;
    struct waiting *waiting = NULL;
    if (op->kind >= OP_KINDS || op->kind == OP_SCALE || !has_valid_ranges(flow->shape, op))
        return faulty(flow, "an op is malformed");
    if (op_is_message(op))
        TRY(find_waiting(flow, op, &waiting));
    for (uint32_t c = 0; c < paging_chunks_of(op); c++)
        TRY(take_chunk(flow, op, c, waiting));
    return STATUS_OK;
}

/* Store the first step of each round in first[round]. */
static enum status take_rank(struct flow *flow, uint32_t *first)
{
    const struct shape *shape = flow->shape;
    for (size_t c = 0; c < (size_t)shape->chunks * shape->scratch; c++)
        flow->holder[shape->chunks + c] = NONE;
    for (uint32_t c = 0; c < shape->chunks; c++) {
        TRY(add_step(flow, INPUT, &flow->holder[c]));
        flow->step[flow->holder[c]].value = rng_u64((uint64_t)flow->rank, c);
    }
    for (uint32_t round = 0; round < shape->rounds; round++) {
        first[round] = (uint32_t)flow->steps;
        flow->sink = (struct sink){.op = take_op, .round = round};
        TRY(shape->algorithm->emit(shape, flow->rank, round, &flow->sink));
    }
    for (uint32_t c = 0; c < shape->chunks; c++)
        flow->step[flow->holder[c]].is_result = true;
    return STATUS_OK;
}

/* ---- following the values ---- */

static void count_readers(struct flow *flow)
{
    for (const struct step *step = flow->step; step < flow->step + flow->steps; step++) {
        if (step->source != NONE)
            flow->step[step->source].readers++;
        if (step->operand != NONE)
            flow->step[step->operand].readers++;
    }
    for (struct step *step = flow->step; step < flow->step + flow->steps; step++)
        step->is_shared = step->readers + step->is_result > 1;
}

/* Kahn's topological sort. */
static enum status sort_steps(struct flow *flow)
{
    size_t sorted = 0;
    TRY(NEW_IN(&flow->memory, flow->order, flow->steps));
    for (uint32_t index = 0; index < flow->steps; index++)
        if (flow->step[index].readers == 0)
            flow->order[sorted++] = index;
    for (size_t k = 0; k < sorted; k++) {
        const struct step *step = &flow->step[flow->order[k]];
        if (step->source != NONE && --flow->step[step->source].readers == 0)
            flow->order[sorted++] = step->source;
        if (step->operand != NONE && --flow->step[step->operand].readers == 0)
            flow->order[sorted++] = step->operand;
    }
    return sorted == flow->steps ? STATUS_OK : faulty(flow, "its messages wait for each other");
}

static void trace_departures(struct flow *flow)
{
    for (size_t k = 0; k < flow->steps; k++) {
        const struct step *step = &flow->step[flow->order[k]];
        if (step->leaves_node && !is_producer(step))
            flow->step[step->source].leaves_node = true;
    }
}

static void name_values(struct flow *flow)
{
    for (size_t k = flow->steps; k-- > 0;) {
        struct step *step = &flow->step[flow->order[k]];
        if (step->source != NONE)
            step->value = flow->step[step->source].value;
        if (step->operand != NONE)
            step->value += flow->step[step->operand].value;
    }
}

/* Link each producer to the first one of its value, which a hash table with open addressing finds. */
static enum status find_twins(struct flow *flow)
{
    const size_t size = 2 * flow->steps + 1;
    uint32_t *table; /* step numbers plus 1 */
    TRY(NEW_IN(&flow->memory, table, size));
    for (uint32_t index = 0; index < flow->steps; index++) {
        struct step *step = &flow->step[index];
        if (!is_producer(step))
            continue;
        size_t at = step->value % size;
        while (table[at] != 0 && flow->step[table[at] - 1].value != step->value)
            at = (at + 1) % size;
        if (table[at] == 0)
            table[at] = index + 1;
        step->link = table[at] - 1;
        flow->step[step->link].is_encoded |= step->leaves_node;
    }
    return STATUS_OK;
}

/* ---- deciding ---- */

/* A value's error enters the result once, so only its first producer measures it. */
static uint8_t measuring_of(const struct flow *flow, const struct step *producer)
{
    if (producer != &flow->step[producer->link])
        return 0;
    return CODING_MEASURES | (producer->is_complete ? CODING_COMPLETE : 0);
}

/* True if the step produces a value that only one send needs, and that send needs its bytes. */
static bool leaves_encoding_to_send(const struct step *step)
{
    return is_producer(step) && step->leaves_node && !step->is_shared;
}

static void decide_producer(const struct flow *flow, struct step *step)
{
    if (flow->step[step->link].is_encoded)
        step->decision.after = CODING_KEEPS | measuring_of(flow, step);
    else if (step->is_complete)
        step->decision.after = measuring_of(flow, step);
}

static void decide_message(const struct flow *flow, struct step *send, struct step *receive)
{
    struct step *source = &flow->step[send->source];
    if (!send->leaves_node)
        return;
    send->decision.own = CODING_BYTES | CODING_KEEPS;
    if (leaves_encoding_to_send(source)) {
        send->decision.own = CODING_BYTES | measuring_of(flow, source);
        source->decision.after = 0;
    }
    const bool forwards = receive->kind == OP_RECV && receive->leaves_node;
    receive->decision.own = CODING_BYTES | (forwards ? CODING_KEEPS : 0);
    send->decision.peer = receive->decision.own;
    receive->decision.peer = send->decision.own;
}

static void decide(struct flow *flow)
{
    for (struct step *step = flow->step; step < flow->step + flow->steps; step++)
        if (is_producer(step))
            decide_producer(flow, step);
    for (struct step *step = flow->step; step < flow->step + flow->steps; step++) {
        if (is_receive(step))
            decide_message(flow, &flow->step[step->source], step);
        if (step->kind == OP_COPY && step->leaves_node)
            step->decision.own = CODING_KEEPS;
    }
}

static enum status follow(struct flow *flow, struct region *memory, struct decisions *decisions)
{
    const struct shape *shape = flow->shape;
    TRY(NEW_IN(memory, decisions->first, (size_t)shape->workers * shape->rounds));
    TRY(NEW_IN(&flow->memory, flow->holder, (size_t)shape->chunks * (1 + (size_t)shape->scratch)));
    for (flow->rank = 0; flow->rank < shape->workers; flow->rank++)
        TRY(take_rank(flow, decisions->first + (size_t)flow->rank * shape->rounds));
    if (flow->unmatched > 0)
        return faulty(flow, "a send or receive has no match");
    count_readers(flow);
    TRY(sort_steps(flow));
    trace_departures(flow);
    name_values(flow);
    TRY(find_twins(flow));
    decide(flow);
    TRY(NEW_IN(memory, decisions->decision, flow->steps));
    for (size_t index = 0; index < flow->steps; index++)
        decisions->decision[index] = flow->step[index].decision;
    return STATUS_OK;
}

enum status paging_decide(const struct shape *shape, const struct layout *layout, struct region *memory,
                          struct decisions *decisions)
{
    struct flow flow = {.shape = shape, .layout = layout};
    const enum status status = follow(&flow, memory, decisions);
    free(flow.step);
    routes_release(&flow.routes);
    region_release(&flow.memory);
    return status;
}
