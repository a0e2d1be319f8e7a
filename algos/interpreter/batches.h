/* batches.h - turns a schedule into one worker's straight list of steps, for libraries such as NCCL that send in batches.
 *
 * Such a library starts a batch of sends and receives together, and begins the next batch only when all of them are
 * complete. A schedule's rounds are no such batches: an op may depend on another op of its round. So this module runs the
 * progressions of all workers, and puts a message into the first batch in which both of its ends are ready. All workers
 * pass the batches in one order, so none waits for a later one. The steps give the executor's bits.
 *
 * The time and the memory grow with the ops of all workers. The functions keep no state and are thread-safe. */
#ifndef CHORALE_ALGOS_BATCHES_H
#define CHORALE_ALGOS_BATCHES_H

#include "algos/schedule.h"

enum batch_step_kind {
    BATCH_SEND,    /* add a send of `from` to the batch */
    BATCH_RECEIVE, /* add a receive into `to` to the batch; messages between two workers match in order */
    BATCH_RUN,     /* start the batch, and wait for all of it */
    BATCH_COPY,    /* to = from, converted if one of them is in the mail */
    BATCH_ADD,     /* to = (own * to + weight * from) / divisor, with separate products */
    BATCH_SCALE,   /* to = weight * to */
    BATCH_ROUND    /* round `to` as the wire format does */
};

/* The mail holds messages as they travel, so it has the wire format's type. */
enum batch_memory { BATCH_VECTOR, BATCH_SCRATCH, BATCH_MAIL };

struct batch_place {
    int memory; /* enum batch_memory */
    size_t offset;
};

struct batch_step {
    int kind; /* enum batch_step_kind */
    int peer;
    struct batch_place to, from;
    size_t count;
    double own, weight, divisor;
};

struct batches_request {
    const struct shape *shape;
    int rank;
    size_t offset, count; /* the part of the vector, in elements */
    size_t slice;         /* the schedule runs on one slice of so many elements after another (traffic.h) */
    size_t room;    /* Messages are cut until the mail of each worker has at most so many elements, if possible. */
    bool rounds;    /* a wire format rounds each element */
    double scale;   /* the factor on the input */
    double divisor; /* of the reductions with OP_FINAL */
};

struct batches {
    struct batch_step *step; /* Free it with free(), even after a failure. */
    size_t count, capacity;
    size_t scratch, mail; /* the elements that these memories need */
};

/* Append the steps of one schedule. Returns STATUS_FORMAT if the schedule is malformed or deadlocks. */
enum status batches_add(const struct batches_request *request, struct batches *batches);

#endif
