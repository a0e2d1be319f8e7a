/* rates.h - measures what connections carry from rank 0's node to the node with the longest round trip.
 *
 * Bursts grow until one outlasts TCP's slow start and the allowance of a rate limiter. The best of two or three such
 * bursts counts. A measurement takes about five times `burst_s`, or 20 round trips if that is longer. It assumes that the
 * other pairs of nodes have the same limits. */
#ifndef CHORALE_COMM_RATES_H
#define CHORALE_COMM_RATES_H

#include "base/memory.h"
#include "comm/transport/transport.h"

struct rates_request {
    struct job *job;             /* with at least two nodes */
    struct transport *transport; /* without pending transfers */
    struct region *memory;       /* After a failure, close the transport before you release this. */
    bool whole_node;             /* each worker of the node sends to one of the other node, and not only rank 0 */
    unsigned connections;        /* of each sender, at most transport->connections */
    double burst_s;              /* the least time of a burst that counts; a longer one is more accurate */
    double expected_bytes_per_s; /* a rate that each sender is known to reach, which saves short bursts; may be 0 */
};

/* All workers must call this, and all get the same rate, which is the sum over the senders. */
enum status rates_measure(const struct rates_request *request, double *bytes_per_s);

#endif
