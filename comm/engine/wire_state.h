/* wire_state.h - the compression state of one collective. Private to comm/.
 *
 * With error feedback, the worker that produces a segment compresses it once, before the first send (algos/interpreter/rounding.h).
 * That worker encodes x + residual, then overwrites x with the decoded values. The encoding error is the new residual.
 * Encoding the decoded values again loses nothing, so forwarding adds no error. */
#ifndef CHORALE_COMM_WIRE_STATE_H
#define CHORALE_COMM_WIRE_STATE_H

#include "base/memory.h"
#include "comm/engine/wire_pages.h"

/* The fields are those of struct collective_request (comm/collective/comm.h). */
struct wire_request {
    const struct shape *shape;
    size_t count;
    enum dtype dtype;
    enum reduce_op op;
    const struct wire_format *wire;
    bool compressed;
    float *residual;
};

struct wire_state {
    struct wire_format format;
    struct text name;                   /* the format's name and options as text */
    const struct shape *shape;          /* the schedule to run: `rounded`, or the request's for a format with pages */
    struct shape *rounded;              /* the algorithm's schedule, with rounding operations inserted */
    size_t segment;                     /* elements per segment */
    enum dtype half;                    /* the 16-bit type for --wire=f16 or bf16; DTYPE_F32 for other formats */
    bool spares;                        /* the schedule leaves each error in the sender's vector */
    uint32_t run;                       /* number of collective calls started; seeds randomized compression */
    uint64_t key;                       /* the seed of the current call: `run`, or the caller's key */
    float decay;                        /* factor on the residual */
    unsigned char *buffer;              /* temporary space for one segment, encoded or not */
    float *values, *decoded;            /* one segment each */
    float *residual;                    /* one value per element of the vector, or NULL without error feedback */
    struct codec_statistics statistics; /* encoding errors of the current collective call */
    struct region region;
};

/* Create *state, unless the request needs no compression. Call wire_state_destroy() even after a failure. `rank` is the
 * rank in the team, and `segment` is in bytes. Returns STATUS_REFUSED if the format does not support the request. */
enum status wire_state_create(const struct wire_request *request, int rank, size_t segment, struct wire_state **state);
void wire_state_destroy(struct wire_state *state);           /* accepts NULL */
const char *wire_state_name(const struct wire_state *state); /* "" for NULL */
/* Returns STATUS_REFUSED if vectors on a device cannot use the format. `state` may be NULL. `name` begins the message. */
enum status wire_state_check_device(const struct wire_state *state, bool compressed, const char *name);
/* Prepare one worker's state for a format with pages. `scratch` is the number of elements of its scratch memory. The
 * store belongs to `state`. */
enum status wire_state_open_pages(struct wire_state *state, const struct wire_request *request, size_t scratch,
                                  struct wire_pages *pages);
/* The remaining functions are for formats without pages. */
/* Encode the segment that starts at element `offset` of the vector. Returns the encoded length in bytes. */
size_t wire_state_encode(struct wire_state *state, const float *values, size_t offset, size_t count, void *bytes);
/* Encode `from` and decode it into `to`, so that the sender holds the same values as its receivers. This implements
 * OP_ROUND_SOURCE. The two buffers must be identical or must not overlap. */
enum status wire_state_round(struct wire_state *state, float *to, const float *from, size_t offset, size_t count);
/* Store in `to` what an op with OP_SPARE or OP_REPAY makes of the segment `from`, before it adds any message. The two
 * buffers must be identical or must not overlap. */
enum status wire_state_keep_error(struct wire_state *state, const struct op *op, float *to, const float *from,
                                  size_t offset, size_t count);
/* Round a whole vector of `count` elements, cut into the same slices, chunks and segments as its messages. */
enum status wire_state_round_all(struct wire_state *state, float *to, const float *from, size_t count, size_t slice);

#endif
