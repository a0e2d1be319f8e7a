/* explain.h - describes an allreduce or gossip algorithm for `chorale explain`.
 *
 * All figures except the closed-form time are counted from the ops, in O(workers * rounds) time.
 */
#ifndef CHORALE_ALGOS_EXPLAIN_H
#define CHORALE_ALGOS_EXPLAIN_H

#include "algos/schedule.h"
#include "algos/spec.h"

struct wire_format;

struct explain_totals {
    uint32_t rounds;
    size_t max_messages; /* largest number of non-empty messages that any worker sends */
    size_t max_bytes;    /* largest number of payload bytes that any worker sends */
    size_t total_bytes;  /* payload bytes sent by all workers */
    double seconds;      /* closed-form time; NAN without a model or a cost function */
};

/* Count the traffic for a vector of `count` elements of `size` bytes. `model` may be NULL. */
enum status explain_totals(const struct shape *shape, size_t count, size_t size, const struct cost_model *model,
                           struct explain_totals *totals);

/* Append the totals and, for small teams, a table of the ops with a legend. The limits below bound the table. */
constexpr int EXPLAIN_PICTURE_WORKERS = 8;
constexpr int EXPLAIN_PICTURE_ROUNDS = 32;
constexpr int EXPLAIN_PICTURE_COLUMNS = 160;
enum status explain_shape(const struct shape *shape, size_t count, size_t size, const struct cost_model *model,
                          struct text *text);

/* Append the output of `chorale explain` for the --allreduce value `spec`. It lists the ops of training step 0.
 * A format with pages changes these, and what `auto` chooses. `wire` may be NULL. */
enum status explain_spec(const struct spec *spec, const struct layout *layout, const struct wire_format *wire,
                         size_t count, size_t size, const struct cost_model *model, struct text *text);

#endif
