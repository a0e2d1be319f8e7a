/* node_links.h - emulated links between nodes, for --inject=node-bandwidth=.
 *
 * Each node has one full-duplex link, which its workers share. The links' clocks lie in memory that all workers map,
 * so the whole job must run on one machine, where CHORALE_NODE divides it into nodes.
 *
 * A message occupies the sender's link outwards and the receiver's link inwards, each in the order of booking. It is
 * due when it has passed both. An idle link saves up credit for 256 KiB or 4 ms, whichever is less. That makes up
 * for late wake-ups of workers. Any number of threads and processes may book at once. */
#ifndef CHORALE_COMM_NODE_LINKS_H
#define CHORALE_COMM_NODE_LINKS_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct job;
struct node_links;

/* The times at which a node's link is idle again. All zero is an idle link. */
struct link_clocks {
    _Atomic uint64_t out_ns, in_ns;
};

/* The rule of node_links_book(), for a message between two different nodes. */
uint64_t link_clocks_book(struct link_clocks *from, struct link_clocks *to, double ns_per_byte, size_t bytes,
                          uint64_t now_ns);

/* All workers must call this. `job` must outlive the links. Returns STATUS_USAGE if the job has a single node, or if
 * its workers cannot share memory. */
enum status node_links_open(struct job *job, double bytes_per_s, struct node_links **links);
void node_links_close(struct node_links *links); /* accepts NULL */

/* Book a message to `peer` at the time `now_ns` of clock_system_ns(). Returns when it is due; never before `now_ns`. A message
 * within a node is due at once. */
uint64_t node_links_book(struct node_links *links, int peer, size_t bytes, uint64_t now_ns);

#endif
