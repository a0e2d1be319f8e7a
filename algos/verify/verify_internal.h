/* verify_internal.h - declarations shared by verify.c and verify_emitted.c. */
#ifndef CHORALE_ALGOS_VERIFY_INTERNAL_H
#define CHORALE_ALGOS_VERIFY_INTERNAL_H

#include "algos/verify/verify.h"

/* Record a fault, unless the result already has one. */
void verify_report(struct verify_result *result, enum fault fault, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

const char *verify_op_words(const struct op *op); /* "RECV from" */

/* Check that every send has a matching receive, and vice versa. Memory use grows with the number of messages. */
enum status verify_matching(const struct shape *shape, struct verify_result *result);

/* Check for data races between lanes (streams). A WAIT or FENCE must order each pair of conflicting ops. */
enum status verify_races(const struct shape *shape, struct verify_result *result);

/* Check the claim TRAIT_ROTATES. All ops must be well-formed. */
enum status verify_rotation(const struct shape *shape, struct verify_result *result);
/* Prove a gossip schedule with pages twice: without rounding errors, and with random ones. */
enum status verify_with_errors(const struct shape *shape, const struct layout *layout, struct verify_result *result);

#endif
