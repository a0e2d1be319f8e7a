/* event_queue.c - a 4-ary heap. It has half the levels of a binary heap, and siblings share cache lines. */
#include "base/event_queue.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

constexpr int ARITY = 4;
constexpr int PUSH_BITS = 40; /* low bits of event.order that count pushes; the other 24 bits hold the round */
#define ROUND_MAX ((UINT32_C(1) << (64 - PUSH_BITS)) - 1)

/* Unused slots hold this event, so that every parent has four children. */
static const struct event never = {.time_s = INFINITY, .order = UINT64_MAX};

/* The order of events is unpredictable, so this comparison avoids branches. Times are never negative, so their bits
 * sort like integers. */
static bool before(const struct event *a, const struct event *b)
{
    uint64_t a_bits, b_bits;
    memcpy(&a_bits, &a->time_s, sizeof a_bits);
    memcpy(&b_bits, &b->time_s, sizeof b_bits);
    return a_bits < b_bits + (a->order < b->order);
}

static size_t earliest_of_four(const struct event *heap, size_t first)
{
    const size_t left = first + before(&heap[first + 1], &heap[first]);
    const size_t right = first + 2 + before(&heap[first + 3], &heap[first + 2]);
    return left + (right - left) * before(&heap[right], &heap[left]);
}

static inline void fill_root(struct event_queue *queue, struct event event)
{
    struct event *heap = queue->heap;
    const size_t count = queue->count;
    size_t slot = 0;
    while (ARITY * slot + 1 < count) {
        const size_t child = earliest_of_four(heap, ARITY * slot + 1);
        if (!before(&heap[child], &event))
            break;
        heap[slot] = heap[child];
        slot = child;
    }
    heap[slot] = event;
    queue->vacant = false;
}

static enum status append(struct event_queue *queue, struct event event)
{
    if (queue->count + ARITY > queue->capacity) {
        TRY(GROW(queue->heap, queue->capacity, queue->count + ARITY));
        for (size_t i = queue->count; i < queue->capacity; i++)
            queue->heap[i] = never;
    }
    size_t slot = queue->count++;
    while (slot > 0) {
        const size_t parent = (slot - 1) / ARITY;
        if (!before(&event, &queue->heap[parent]))
            break;
        queue->heap[slot] = queue->heap[parent];
        slot = parent;
    }
    queue->heap[slot] = event;
    return STATUS_OK;
}

enum status event_queue_push(struct event_queue *queue, double time_s, uint32_t round, uint32_t kind, uint32_t record)
{
    if (!(time_s >= 0))
        return fail(STATUS_INTERNAL, "an event has the invalid time %g s", time_s);
    const uint64_t major = round < ROUND_MAX ? round : ROUND_MAX;
    const struct event event = {.time_s = fabs(time_s), /* -0 would sort last */
                                .order = major << PUSH_BITS | queue->pushed++,
                                .kind = kind,
                                .record = record};
    if (!queue->vacant)
        return append(queue, event);
    fill_root(queue, event);
    return STATUS_OK;
}

/* Fill the slot of a popped root. Returns false if the queue is empty. */
static inline bool settle(struct event_queue *queue)
{
    if (queue->count == (size_t)queue->vacant)
        return false;
    if (queue->vacant) {
        const struct event last = queue->heap[--queue->count];
        queue->heap[queue->count] = never;
        fill_root(queue, last);
    }
    return true;
}

bool event_queue_pop(struct event_queue *queue, struct event *event)
{
    if (!settle(queue))
        return false;
    *event = queue->heap[0];
    queue->vacant = true;
    return true;
}

double event_queue_next_s(struct event_queue *queue)
{
    return settle(queue) ? queue->heap[0].time_s : (double)INFINITY;
}

enum status event_queue_copy(const struct event_queue *queue, struct event_queue *copy)
{
    *copy = *queue;
    TRY(NEW(copy->heap, queue->capacity));
    for (size_t i = 0; i < queue->capacity; i++)
        copy->heap[i] = queue->heap[i];
    return STATUS_OK;
}

void event_queue_release(struct event_queue *queue)
{
    free(queue->heap);
    *queue = (struct event_queue){};
}
