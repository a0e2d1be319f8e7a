/* peers.h - a transport that emulates all workers of a cluster except this one, which is rank 0.
 *
 * In a symmetric schedule, each peer does what this worker does, and at the same time. So a segment that this worker
 * sends stands for one that it receives, after the delay of the cluster's links. The executor, the engines and the shared
 * memory of a node run unchanged, and whatever slows them down also delays the peers. The messages hold random values,
 * so the results of a collective mean nothing. No network stack runs, so its cost is missing. */
#ifndef CHORALE_COMM_PEERS_H
#define CHORALE_COMM_PEERS_H

#include "algos/codec.h"
#include "algos/interpreter/progression.h"
#include "comm/transport/transport.h"
#include "comm/transport/wire.h"

struct device;
struct mirror;

/* Each worker has a full-duplex link to its node. A node's workers share one such link to the other nodes. */
enum reach { REACH_NODE, REACH_NETWORK, REACHES };

struct peers_request {
    const struct layout *layout; /* has at least two workers, and must outlive the transport */
    double latency_s[REACHES], seconds_per_byte[REACHES];
    struct device *device; /* the comm's, or NULL */
};

/* The transport gets the segments and windows that TCP would have on these links. */
enum status peers_open(const struct peers_request *request, struct transport **transport);

/* ---- for comm/collective, with transport->peers ---- */

/* A collective of all workers on f32 vectors, as the executor runs it. The pointers must outlive its mirror. */
struct peers_call {
    const char *name;
    const struct shape *shape;     /* of all workers */
    const struct shape *own_shape; /* the same, with this worker's roundings */
    struct progression_params params;
    size_t slice;
    const struct wire_format *wire; /* NULL if nothing is encoded */
    size_t eager_most[REACHES];     /* bytes of the longest segment that travels in a small message */
    bool on_device;
    bool awaits_requests; /* see struct engine */
};

/* Prepare the peers' part in a collective. Call peers_forget() even after a failure. Returns STATUS_REFUSED if the
 * workers do not all send and receive alike. */
enum status peers_prepare(struct peers *peers, const struct peers_call *call, struct mirror **mirror);
void peers_forget(struct peers *peers, struct mirror *mirror); /* accepts a NULL mirror */
/* Begin a run, whose messages have the team, epoch and hash of `header`. */
void peers_begin(struct peers *peers, struct mirror *mirror, struct wire_header header);

/* Limit a sleep of `ns` to the time until the next message arrives. */
uint64_t peers_limit_sleep(const struct peers *peers, uint64_t ns);

#endif
