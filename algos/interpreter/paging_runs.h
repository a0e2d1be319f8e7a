/* paging_runs.h - what is known about each chunk of an op, stored as runs of equal chunks. Private to paging*.c.
 *
 * An op of halving-doubling covers thousands of chunks, but few of them differ. Equal neighbours are always merged. */
#ifndef CHORALE_ALGOS_INTERPRETER_PAGING_RUNS_H
#define CHORALE_ALGOS_INTERPRETER_PAGING_RUNS_H

#include "algos/interpreter/paging_flow.h"

struct chunk_facts {
    /* A value is a chunk's sum over some workers. The sum of one random number per worker identifies them, and a
     * collision would only round more. */
    uint64_t workers;
    uint32_t terms;     /* the number of these workers */
    uint32_t roundings; /* of these terms so far, summed over them; set only if the workers' results differ */
    uint32_t shift;     /* The chunk at position p of the op is chunk p + shift of the vector, modulo 2^32. */
    struct decision decision;
    uint8_t uses : 2;     /* of a producer's data, by ops and as a result; 2 means several */
    bool leaves_node : 1; /* the data reaches another node from here, directly or through other ops */
    bool is_first : 1;    /* no earlier op produces the same value */
    bool is_encoded : 1;  /* the value leaves some node, from this or another producer */
};

struct run {
    struct chunk_facts facts;
    uint32_t end; /* the position after the run's last chunk */
};

/* Most ops never have a second run, and then need no allocation. */
struct runs {
    union {
        struct run only; /* if `capacity` is 0 */
        struct run *several;
    };
    uint32_t count, capacity;
};

static inline struct run *runs_first(struct runs *runs)
{
    return runs->capacity == 0 ? &runs->only : runs->several;
}

/* The positions [begin, end) of some runs. */
struct runs_part {
    struct runs *runs;
    uint32_t begin, end;
};

/* Change the facts of a chunk, given those of a corresponding chunk. */
typedef void runs_rule(const struct chunk_facts *from, struct chunk_facts *to);

struct runs runs_create(uint32_t chunks, struct chunk_facts facts); /* It has one run. */
void runs_release(struct runs *runs);

/* These two functions fail only for lack of memory. */

/* Apply a rule to each chunk of `to`, with the same `from`. */
enum status runs_apply(struct runs_part to, runs_rule *rule, struct chunk_facts from) MUST_CHECK;
/* Apply a rule chunk by chunk. The parts have equal lengths, and belong to different runs. The rule sees the `shift` of
 * `from` as it would be at the position in `to`. */
enum status runs_carry(struct runs_part from, struct runs_part to, runs_rule *rule) MUST_CHECK;

#endif
