/* event_graph.h - a schedule as a dependency graph of sends, receives and reductions, for export.
 *
 * The graph is recorded from a dry run of all workers, in place and without pipelining. An event
 * depends on the earlier events of its worker that conflict with it (rule 2 of schedule.h). A RECV_REDUCE becomes an
 * EVENT_RECV and a dependent EVENT_REDUCE. Every local op is an EVENT_REDUCE.
 *
 * A worker can start its events in array order, with non-blocking messages, waiting for each event's dependencies
 * first. This never deadlocks, even if every message is a rendezvous.
 */
#ifndef CHORALE_ALGOS_EVENT_GRAPH_H
#define CHORALE_ALGOS_EVENT_GRAPH_H

#include "algos/schedule.h"

constexpr size_t EVENT_GRAPH_MAX_EVENTS = (size_t)8 << 20; /* limit for all workers together */

enum event_kind { EVENT_SEND, EVENT_RECV, EVENT_REDUCE };

struct graph_event {
    enum event_kind kind;
    struct op op;            /* For a message that consists of several ops, this is the first. */
    size_t elements;         /* number of elements in the whole message or local op */
    uint32_t sequence;       /* index of this message among those with the same peer, lane and direction */
    size_t first_dependency; /* The event's `count` dependencies start at this index of event_list.dependency. */
    size_t count;
};

struct event_list {
    struct graph_event *event;
    size_t events, event_capacity;
    uint32_t *dependency;
    size_t dependencies, dependency_capacity;
};

struct event_graph {
    const struct shape *shape;
    struct event_list *worker; /* [shape->workers] */
};

/* Build the graph for a vector of `count` elements. With `joined`, ops linked by OP_MORE share one event (at most 64
 * ops per event). Without `joined`, each op has its own event, and each connection completes its receives in order.
 * Returns STATUS_REFUSED above EVENT_GRAPH_MAX_EVENTS. On success, release with event_graph_release(). */
enum status event_graph_build(const struct shape *shape, size_t count, bool joined, struct event_graph *graph);
void event_graph_release(struct event_graph *graph);

#endif
