/* paging_flow.h - decides what each op of an allreduce does with a format with pages. Private to paging.c. */
#ifndef CHORALE_ALGOS_INTERPRETER_PAGING_FLOW_H
#define CHORALE_ALGOS_INTERPRETER_PAGING_FLOW_H

#include "algos/schedule.h"

/* The decision for one chunk of an op, or of a worker's input. Each field is a set of enum op_coding. */
struct decision {
    uint8_t own;   /* for the op */
    uint8_t peer;  /* for the op at the other end of its message */
    uint8_t after; /* for an OP_SCALE that must follow; 0 if none is needed */
};

/* The decision for consecutive chunks. Neighbouring runs can have equal decisions. */
struct decided_run {
    struct decision decision;
    uint32_t end; /* the position in the op after these chunks; the op's last run has paging_chunks_of() */
};

/* Each worker has runs for its input, and then for each of its ops, in emission order. */
struct decisions {
    struct decided_run *run;
    int period;       /* Only so many workers are listed. Any other has the decisions of its rank modulo this. */
    uint32_t *inputs; /* inputs[rank] is the first run of that worker's input */
    uint32_t *first;  /* first[rank * rounds + round] is the first run of that round */
    double roundings, all_roundings; /* see struct shape */
};

/* The number of chunks for which an op needs decisions. */
static inline uint32_t paging_chunks_of(const struct op *op)
{
    if (op->kind == OP_SEND)
        return op->src.chunks;
    return op_has_dst(op) ? op->dst.chunks : 0;
}

/* Allocates the arrays in `memory`. Fails like paging_create(). */
enum status paging_decide(const struct shape *shape, const struct layout *layout, struct region *memory,
                          struct decisions *decisions) MUST_CHECK;

#endif
