/* inject.h - applies --inject (base/inject.h) to a real run: slow links, slow passes and crashes.
 *
 * A wrapper around the transport delays outgoing messages, so every algorithm runs unchanged. Messages between two
 * workers stay in order. The wrapper disables shared memory (node.h), which would bypass the delays, unless
 * inject_spares_nodes() holds. */
#ifndef CHORALE_COMM_INJECT_H
#define CHORALE_COMM_INJECT_H

#include "base/inject.h"

struct job;
struct transport;

/* Adapt links and stragglers to the ranks of a job that has regrouped, and remove those of missing workers. */
void inject_regroup(struct inject *inject, const struct job *job);

/* Create a transport that delays messages and then sends them via `inner`. Takes ownership of `inner`, even on
 * error. */
enum status inject_open(const struct inject *inject, uint64_t seed, struct transport *inner,
                        struct transport **transport);
/* Apply node-bandwidth=, if it is set, to a transport from inject_open(). All workers must call this. The caller closes
 * the transport, even on error. node_links_open() names the errors. */
enum status inject_limit_nodes(struct transport *transport, struct job *job);

/* Call at the start of each step. Kills or stops the process if die= names this step and the worker's first rank. */
void inject_step(const struct inject *inject, const struct job *job, uint64_t step);
/* Call after a pass of `seconds`. Sleeps until the pass has taken inject_pass_factor() times as long. */
void inject_compute(const struct inject *inject, uint64_t seed, int rank, uint64_t step, double seconds);

#endif
