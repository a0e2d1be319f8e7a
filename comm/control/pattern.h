/* pattern.h - the collectives of the control channel, as pure functions of the workers' contributions.
 *
 * In each of them, every worker contributes the same number of bytes. The patterns differ in their results. The
 * all-gather's traffic grows with the square of the worker count, so use it only at the start of a job. Its result travels
 * compressed, because the workers' records there are mostly equal or empty.
 */
#ifndef CHORALE_COMM_CONTROL_PATTERN_H
#define CHORALE_COMM_CONTROL_PATTERN_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

/* These numbers are part of the control protocol. */
enum pattern_kind {
    PATTERN_ALLGATHER, /* every worker gets all contributions, in rank order */
    PATTERN_GATHER,    /* rank 0 gets all contributions, and the other workers get nothing */
    PATTERN_BROADCAST, /* every worker gets the contribution of the rank `argument` */
    PATTERN_REDUCE,    /* every worker gets the sums of the first `argument` doubles, and the maxima of the rest */
    PATTERN_KINDS
};

struct pattern {
    uint32_t kind; /* an enum pattern_kind, once pattern_is_valid() has accepted it */
    uint32_t argument;
};

/* Check a pattern that came from the network. The other functions need a valid one. */
bool pattern_is_valid(struct pattern pattern, int workers, size_t bytes);
const char *pattern_name(struct pattern pattern, size_t bytes); /* for messages, such as "barrier" */

/* Returns true if the result is one contribution's size, and pattern_combine() computes it. */
bool pattern_combines(struct pattern pattern);
size_t pattern_result_bytes(struct pattern pattern, int workers, size_t bytes, int rank);
/* Compute the result of a broadcast or a reduction from all contributions. Neither buffer needs to be aligned.
 * Sums start at 0 and go in rank order. A maximum ignores NaNs, unless all of its values are NaN. */
void pattern_combine(struct pattern pattern, const unsigned char *all, int workers, size_t bytes, void *result);

/* Returns true if the server sends the result through pattern_compress(). `bytes` is the size of a contribution. */
bool pattern_compresses(struct pattern pattern, size_t bytes);
/* The caller frees *compressed. Fails only for lack of memory. */
enum status pattern_compress(const unsigned char *all, size_t bytes, unsigned char **compressed, size_t *length);
/* Returns false unless the data, which came from the network, gives exactly `bytes`. */
bool pattern_expand(const unsigned char *compressed, size_t length, void *all, size_t bytes);

#endif
