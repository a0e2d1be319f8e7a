/* meeting.h - one blocking exchange among some of the workers, for the trainer and the library.
 * One thread at a time may use the communicator. */
#ifndef CHORALE_COMM_EXCHANGE_MEETING_H
#define CHORALE_COMM_EXCHANGE_MEETING_H

#include "algos/plan/meetings.h"
#include "comm/exchange/exchange_calls.h"

/* The caller owns all that the fields point to. */
struct meeting {
    struct comm *comm;
    struct collective_request request; /* meeting_run() sets the team, shape, count and type */
    const int *member;
    int members;
    bool copies; /* broadcast the first member's vector instead of reducing */
    bool spares; /* average by mixing_spared_mean(); for a plan with `spares_weights` */
    /* If this is set, its graph mixes the members' vectors in place of the mean. It has one worker for each member. */
    const struct method_plan *graph_plan;
    const struct act *exchange; /* the act for that plan */
    const float *input; /* NULL, or the own values, which then stay as they are; not for copies or a single member */
    const struct bucket *bucket;
    size_t buckets;
    size_t *bytes;                    /* grows by the bytes sent; may be NULL */
    struct codec_statistics *encoded; /* grows by the compression losses, unless `bytes` is NULL */
    bool *lost;                       /* is set if a running collective fails; may be NULL */
};

/* Set the name, operator and members for an entry's mean, or for its copy from entry->source to those behind.
 * `member` must have room for all workers. Set `spares` and `graph_plan` first. */
void meeting_of_entry(const struct meetings_entry *entry, bool copies, int *member, struct meeting *meeting);
/* Exchange `vector`, in place unless there is an `input`. Workers that are no members return at once. */
enum status meeting_run(const struct meeting *meeting, float *vector);

#endif
