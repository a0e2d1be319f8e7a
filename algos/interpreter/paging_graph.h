/* paging_graph.h - which op of an allreduce reads the data of which other op, on all workers. Private to paging*.c.
 *
 * A step is a worker's input, or an op with data. Inputs and additions are the producers of values. Time and memory grow
 * with the number of ops, and hardly with the number of chunks that an op covers. */
#ifndef CHORALE_ALGOS_INTERPRETER_PAGING_GRAPH_H
#define CHORALE_ALGOS_INTERPRETER_PAGING_GRAPH_H

#include "algos/interpreter/paging_runs.h"

#define STEP_INPUT OP_KINDS /* the kind of a step that is no op */
#define NO_READ UINT32_MAX

struct step {
    struct runs runs;
    uint32_t chunks;
    uint32_t read;    /* the first of its reads, or NO_READ */
    uint8_t kind;     /* enum op_kind, or STEP_INPUT */
    bool is_complete; /* the addition has OP_FINAL */
};

/* A step takes consecutive chunks from another one. A receive reads its send. */
struct read {
    uint32_t writer, writer_position; /* a step, and the first of its chunks */
    uint32_t position, chunks;        /* in the step that reads */
    uint32_t next;                    /* of the same step, or NO_READ */
};

/* The facts of each step have `uses`, `leaves_node` for a send to another node, and an input's value. */
struct flow_graph {
    struct step *step; /* by rank, and then in emission order */
    size_t steps, step_capacity;
    struct read *read;
    size_t reads, read_capacity;
    uint32_t *order; /* all steps, each before those that it reads */
};

static inline bool step_is_producer(const struct step *step)
{
    return step->kind == STEP_INPUT || step->kind == OP_RECV_REDUCE || step->kind == OP_REDUCE;
}

/* List the steps of the first `period` workers (struct decisions). Store the first step of each of their rounds in
 * first[rank * rounds + round]. Fails like paging_create(). Release the graph even after a failure. */
enum status flow_graph_create(const struct shape *shape, const struct layout *layout, int period, uint32_t *first,
                              struct flow_graph *graph);
void flow_graph_release(struct flow_graph *graph);

#endif
