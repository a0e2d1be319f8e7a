/* event_queue.h - a deterministic priority queue of timed events.
 *
 * Events are ordered by time. Ties go to the earlier round of the algorithm, and then to the event pushed first. */
#ifndef CHORALE_SIM_EVENT_QUEUE_H
#define CHORALE_SIM_EVENT_QUEUE_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct event {
    double time_s;
    uint64_t order;        /* round in the high bits, push count in the low bits */
    uint32_t kind, record; /* defined by the caller */
};

/* Empty when zeroed; release with event_queue_release(). */
struct event_queue {
    struct event *heap;
    size_t count, capacity;
    uint64_t pushed;
    bool vacant; /* The root was popped but still counts. A push usually follows and takes its slot. */
};

/* The time must not be negative. */
enum status event_queue_push(struct event_queue *queue, double time_s, uint32_t round, uint32_t kind, uint32_t record);
/* Returns false if the queue is empty. */
bool event_queue_pop(struct event_queue *queue, struct event *event);
/* Return the time of the event that would be popped next, or INFINITY. */
double event_queue_next_s(struct event_queue *queue);
/* Overwrites *copy, which must be released even after a failure. */
enum status event_queue_copy(const struct event_queue *queue, struct event_queue *copy);
void event_queue_release(struct event_queue *queue);

#endif
