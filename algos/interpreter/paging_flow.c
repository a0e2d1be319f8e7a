/* paging_flow.c - follows the values of an allreduce through the ops of all workers (paging_flow.h).
 *
 * One worker's ops are not enough. In recursive doubling, two workers compute the same partial sum, and if only one of
 * them sends it to another node, the other must round it too. Such producers of one value are twins. */
#include "algos/interpreter/paging_flow.h"

#include <stdlib.h>

#include "algos/interpreter/paging_graph.h"

enum direction { TO_READER, TO_WRITER };

static enum status carry_along(struct flow_graph *graph, struct step *reader, const struct read *read,
                               enum direction direction, runs_rule *rule)
{
    const struct runs_part in_reader = {&reader->runs, read->position, read->position + read->chunks};
    const struct runs_part in_writer = {&graph->step[read->writer].runs, read->writer_position,
                                        read->writer_position + read->chunks};
    return direction == TO_READER ? runs_carry(in_writer, in_reader, rule) : runs_carry(in_reader, in_writer, rule);
}

static enum status carry_along_reads(struct flow_graph *graph, struct step *reader, enum direction direction,
                                     runs_rule *rule)
{
    for (uint32_t r = reader->read; r != NO_READ; r = graph->read[r].next)
        TRY(carry_along(graph, reader, &graph->read[r], direction, rule));
    return STATUS_OK;
}

static enum status apply_to_step(struct step *step, runs_rule *rule)
{
    return runs_apply((struct runs_part){&step->runs, 0, step->chunks}, rule, (struct chunk_facts){});
}

/* ---- following the values ---- */

static void pass_departure(const struct chunk_facts *from, struct chunk_facts *to)
{
    to->leaves_node |= from->leaves_node;
}

static enum status trace_departures(struct flow_graph *graph)
{
    for (size_t k = 0; k < graph->steps; k++) {
        struct step *step = &graph->step[graph->order[k]];
        if (!step_is_producer(step))
            TRY(carry_along_reads(graph, step, TO_WRITER, pass_departure));
    }
    return STATUS_OK;
}

static void add_value(const struct chunk_facts *from, struct chunk_facts *to)
{
    to->workers += from->workers;
    to->terms += from->terms;
    to->shift = from->shift;
}

static enum status carry_forward(struct flow_graph *graph, runs_rule *rule)
{
    for (size_t k = graph->steps; k-- > 0;)
        TRY(carry_along_reads(graph, &graph->step[graph->order[k]], TO_READER, rule));
    return STATUS_OK;
}

/* ---- twins ---- */

/* One run of a producer. */
struct product {
    uint64_t workers;
    uint32_t step, begin, end, shift;
};

static int by_workers_and_step(const void *a, const void *b)
{
    const struct product *one = a, *other = b;
    if (one->workers != other->workers)
        return one->workers < other->workers ? -1 : 1;
    return (one->step > other->step) - (one->step < other->step);
}

/* The caller frees *product, even after a failure. */
static enum status list_products(const struct flow_graph *graph, struct product **product, size_t *count)
{
    size_t capacity = 0;
    for (uint32_t index = 0; index < graph->steps; index++) {
        struct step *step = &graph->step[index];
        for (uint32_t k = 0, begin = 0; step_is_producer(step) && k < step->runs.count; k++) {
            const struct run *run = &runs_first(&step->runs)[k];
            TRY(GROW(*product, capacity, *count + 1));
            (*product)[(*count)++] = (struct product){run->facts.workers, index, begin, run->end, run->facts.shift};
            begin = run->end;
        }
    }
    if (*product != nullptr)
        qsort(*product, *count, sizeof **product, by_workers_and_step);
    return STATUS_OK;
}

static void find_first(const struct chunk_facts *value, struct chunk_facts *producer)
{
    producer->is_first = value->uses == 0;
}

static void record_producer(const struct chunk_facts *producer, struct chunk_facts *value)
{
    value->uses = 1;
    value->is_encoded |= producer->leaves_node;
}

static void adopt_encoding(const struct chunk_facts *value, struct chunk_facts *producer)
{
    producer->is_encoded = value->is_encoded;
}

static void forget(const struct chunk_facts *, struct chunk_facts *value)
{
    *value = (struct chunk_facts){};
}

static struct runs_part in_producer(struct flow_graph *graph, const struct product *product)
{
    return (struct runs_part){&graph->step[product->step].runs, product->begin, product->end};
}

static struct runs_part in_vector(struct runs *vector, const struct product *product)
{
    return (struct runs_part){vector, product->begin + product->shift, product->end + product->shift};
}

/* The products sum over the same workers. `values` has one chunk for each chunk of the vector, and is left blank. */
static enum status compare_twins(struct flow_graph *graph, const struct product *first, const struct product *end,
                                 struct runs *values)
{
    for (const struct product *product = first; product < end; product++) {
        TRY(runs_carry(in_vector(values, product), in_producer(graph, product), find_first));
        TRY(runs_carry(in_producer(graph, product), in_vector(values, product), record_producer));
    }
    for (const struct product *product = first; product < end; product++)
        TRY(runs_carry(in_vector(values, product), in_producer(graph, product), adopt_encoding));
    for (const struct product *product = first; product < end; product++)
        TRY(runs_apply(in_vector(values, product), forget, (struct chunk_facts){}));
    return STATUS_OK;
}

static enum status find_twins(struct flow_graph *graph, uint32_t chunks)
{
    struct product *product = nullptr;
    struct runs values = runs_create(chunks, (struct chunk_facts){});
    size_t count = 0;
    enum status status = STATUS_OK;
    TRY_TO(done, list_products(graph, &product, &count));
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count && product[end].workers == product[first].workers)
            end++;
        TRY_TO(done, compare_twins(graph, product + first, product + end, &values));
    }
done:
    runs_release(&values);
    free(product);
    return status;
}

/* ---- deciding ---- */

/* A value's error enters the result once, so only its first producer measures it. */
static void decide_partial_sum(const struct chunk_facts *, struct chunk_facts *sum)
{
    if (sum->is_encoded)
        sum->decision.after = CODING_KEEPS | (sum->is_first ? CODING_MEASURES : 0);
}

static void decide_complete_sum(const struct chunk_facts *, struct chunk_facts *sum)
{
    const uint8_t measuring = sum->is_first ? CODING_MEASURES | CODING_COMPLETE : 0;
    sum->decision.after = (uint8_t)(measuring | (sum->is_encoded ? CODING_KEEPS : 0));
}

static void decide_copy(const struct chunk_facts *, struct chunk_facts *copy)
{
    copy->decision.own = copy->leaves_node ? CODING_KEEPS : 0;
}

static void forward_bytes(const struct chunk_facts *, struct chunk_facts *send)
{
    send->decision.own = send->leaves_node ? CODING_BYTES | CODING_KEEPS : 0;
}

/* If only one send needs a value, and it needs the bytes, the send encodes and measures in place of the producer. */
static void take_encoding(const struct chunk_facts *producer, struct chunk_facts *send)
{
    if (send->leaves_node && producer->uses == 1)
        send->decision.own = (uint8_t)(CODING_BYTES | (producer->decision.after & ~CODING_KEEPS));
}

static void leave_encoding(const struct chunk_facts *send, struct chunk_facts *producer)
{
    if (send->leaves_node && producer->uses == 1)
        producer->decision.after = 0;
}

static enum status decide_send(struct flow_graph *graph, struct step *send)
{
    TRY(apply_to_step(send, forward_bytes));
    TRY(carry_along_reads(graph, send, TO_READER, take_encoding)); /* Only producers count their uses. */
    return carry_along_reads(graph, send, TO_WRITER, leave_encoding);
}

static void receive_to_add(const struct chunk_facts *send, struct chunk_facts *receive)
{
    receive->decision.own = send->leaves_node ? CODING_BYTES : 0;
    receive->decision.peer = send->decision.own;
}

static void receive_to_keep(const struct chunk_facts *send, struct chunk_facts *receive)
{
    receive_to_add(send, receive);
    if (send->leaves_node && receive->leaves_node)
        receive->decision.own |= CODING_KEEPS;
}

static void tell_sender(const struct chunk_facts *receive, struct chunk_facts *send)
{
    send->decision.peer = receive->decision.own;
}

static enum status decide_receive(struct flow_graph *graph, struct step *receive)
{
    for (uint32_t r = receive->read; r != NO_READ; r = graph->read[r].next) {
        const struct read *read = &graph->read[r];
        if (graph->step[read->writer].kind != OP_SEND)
            continue;
        TRY(carry_along(graph, receive, read, TO_READER, receive->kind == OP_RECV ? receive_to_keep : receive_to_add));
        TRY(carry_along(graph, receive, read, TO_WRITER, tell_sender));
    }
    return STATUS_OK;
}

static enum status decide(struct flow_graph *graph)
{
    struct step *end = graph->step + graph->steps;
    for (struct step *step = graph->step; step < end; step++) { /* A send reads only earlier steps of its worker. */
        if (step_is_producer(step))
            TRY(apply_to_step(step, step->is_complete ? decide_complete_sum : decide_partial_sum));
        else if (step->kind == OP_COPY)
            TRY(apply_to_step(step, decide_copy));
        else if (step->kind == OP_SEND)
            TRY(decide_send(graph, step));
    }
    for (struct step *step = graph->step; step < end; step++)
        if (step->kind == OP_RECV || step->kind == OP_RECV_REDUCE)
            TRY(decide_receive(graph, step));
    return STATUS_OK;
}

/* ---- the result ---- */

/* Rounding a value rounds each of its terms. */
static double count_roundings(const struct flow_graph *graph, uint32_t chunks, int period)
{
    double terms = 0;
    for (struct step *step = graph->step; step < graph->step + graph->steps; step++) {
        for (uint32_t k = 0, begin = 0; k < step->runs.count; k++) {
            const struct run *run = &runs_first(&step->runs)[k];
            if (run->facts.is_first && run->facts.is_encoded)
                terms += (double)run->facts.terms * (run->end - begin);
            begin = run->end;
        }
    }
    return terms / chunks / period;
}

static uint32_t roundings_of(const struct chunk_facts *value)
{
    return value->roundings + (value->is_encoded ? value->terms : 0);
}

static void add_roundings(const struct chunk_facts *from, struct chunk_facts *to)
{
    to->roundings += roundings_of(from);
}

/* If the workers add in different orders, a value enters only some of their results. Count along the way to each. */
static enum status count_roundings_of_results(struct flow_graph *graph, double *mean)
{
    double roundings = 0, terms = 0;
    TRY(carry_forward(graph, add_roundings));
    for (struct step *step = graph->step; step < graph->step + graph->steps; step++) {
        for (uint32_t k = 0, begin = 0; step_is_producer(step) && step->is_complete && k < step->runs.count; k++) {
            const struct run *run = &runs_first(&step->runs)[k];
            roundings += (double)roundings_of(&run->facts) * (run->end - begin);
            terms += (double)run->facts.terms * (run->end - begin);
            begin = run->end;
        }
    }
    if (terms > 0)
        *mean = roundings / terms;
    return STATUS_OK;
}

/* decisions->first has numbers of steps, and gets those of their first runs. */
static enum status store(const struct flow_graph *graph, uint32_t rounds, struct region *memory,
                         struct decisions *decisions)
{
    const size_t firsts = (size_t)decisions->period * rounds;
    size_t count = 0, stored = 0, first = 0;
    int rank = 0;
    for (size_t index = 0; index < graph->steps; index++)
        count += graph->step[index].runs.count;
    TRY(NEW_IN(memory, decisions->run, count));
    TRY(NEW_IN(memory, decisions->inputs, (size_t)decisions->period));
    for (size_t index = 0; index <= graph->steps; index++) {
        while (first < firsts && decisions->first[first] == index)
            decisions->first[first++] = (uint32_t)stored;
        if (index == graph->steps)
            break;
        struct step *step = &graph->step[index];
        if (step->kind == STEP_INPUT)
            decisions->inputs[rank++] = (uint32_t)stored;
        const struct run *run = runs_first(&step->runs);
        for (uint32_t k = 0; k < step->runs.count; k++)
            decisions->run[stored++] = (struct decided_run){run[k].facts.decision, run[k].end};
    }
    return STATUS_OK;
}

/* In a ring on equal nodes, each node does what the first one does, and no value has a twin. */
static int period_of(const struct shape *shape, const struct layout *layout)
{
    const int per_node = layout->workers / layout->nodes;
    bool repeats = shape_rotates(shape) && shape_has_halves(shape) && layout->workers % layout->nodes == 0;
    for (int rank = 0; repeats && rank < layout->workers; rank++)
        repeats = layout->node_of[rank] == rank / per_node;
    return repeats ? per_node : layout->workers;
}

enum status paging_decide(const struct shape *shape, const struct layout *layout, struct region *memory,
                          struct decisions *decisions)
{
    struct flow_graph graph = {};
    enum status status = STATUS_OK;
    decisions->period = period_of(shape, layout);
    TRY(NEW_IN(memory, decisions->first, (size_t)decisions->period * shape->rounds));
    TRY_TO(done, flow_graph_create(shape, layout, decisions->period, decisions->first, &graph));
    TRY_TO(done, trace_departures(&graph));
    TRY_TO(done, carry_forward(&graph, add_value));
    TRY_TO(done, find_twins(&graph, shape->chunks));
    TRY_TO(done, decide(&graph));
    decisions->all_roundings = count_roundings(&graph, shape->chunks, decisions->period);
    decisions->roundings = decisions->all_roundings;
    if ((shape->traits & TRAIT_EQUAL_BITS) == 0 && decisions->period == layout->workers)
        TRY_TO(done, count_roundings_of_results(&graph, &decisions->roundings));
    status = store(&graph, shape->rounds, memory, decisions);
done:
    flow_graph_release(&graph);
    return status;
}
