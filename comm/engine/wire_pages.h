/* wire_pages.h - performs the ops of a schedule that is adapted to a format with pages (algos/interpreter/paging.h).
 * Private to comm/.
 *
 * The bytes that a worker keeps lie in a store beside its vector and scratch memory, at the place of their pages. An op
 * writes or reads them together with the values, so the order of the ops protects both. All pointers to values are host
 * memory for one segment. */
#ifndef CHORALE_COMM_WIRE_PAGES_H
#define CHORALE_COMM_WIRE_PAGES_H

#include "algos/codec.h"
#include "algos/interpreter/progression.h"

/* One worker's state in one collective. The owner sets all fields but `kept`, and keeps `format` and `statistics`. */
struct wire_pages {
    const struct wire_format *format;
    struct codec_statistics *statistics; /* receives the measured errors */
    const uint64_t *key;                 /* equal on all workers; selects the pages whose errors are measured */
    double divisor;                      /* of a complete sum: the worker count for a mean, and otherwise 1 */
    double lasting_share;                /* of the roundings' squared errors that is found in the result */
    double reach;                        /* the share of the workers' results that a partial sum enters, on average */
    unsigned char *kept[3];              /* the store, for each enum storage */
};

/* Allocate the store for a vector of `count` elements and `scratch` more. */
enum status wire_pages_allocate(struct wire_pages *pages, struct region *memory, size_t count, size_t scratch);

/* Write the message of a send with CODING_BYTES, and return its length. Here and below, `position` is the offset of the
 * segment in the vector (slices_position()). */
size_t wire_pages_send(const struct wire_pages *pages, const struct action *send, size_t position, const float *values,
                       void *bytes);
/* Decode a message, whose length the caller has checked, and keep its bytes if the op asks for it. Corrupt bytes
 * can give STATUS_FORMAT. */
enum status wire_pages_receive(const struct wire_pages *pages, const struct action *receive, const void *bytes,
                               float *values);
/* sums = addends + the decoded message, divided if the op completes a mean. `sums` may be `addends`. */
enum status wire_pages_add(const struct wire_pages *pages, const struct action *reduce, const void *bytes,
                           const float *addends, float *sums);
/* Perform an OP_SCALE with a coding. It writes `to`, which may be `from`, only if it has CODING_KEEPS. */
enum status wire_pages_round(const struct wire_pages *pages, const struct action *round, size_t position,
                             const float *from, float *to);
/* Copy the bytes of an OP_COPY with CODING_KEEPS. The caller copies the values. */
void wire_pages_copy(const struct wire_pages *pages, const struct action *copy);

/* ---- for an engine that codes the pages itself ---- */

/* Keep the bytes that a receive or a rounding has produced, if its op asks for that. */
void wire_pages_keep(const struct wire_pages *pages, const struct action *action, const void *bytes);
double wire_pages_divisor(const struct wire_pages *pages, const struct action *reduce);
/* Choose the units in which a job for this send or rounding measures its error, and return their number. */
size_t wire_pages_sample(const struct wire_pages *pages, const struct action *action, size_t position,
                         struct page_job *job);
void wire_pages_note(const struct wire_pages *pages, uint8_t coding, struct page_sample sample);

#endif
