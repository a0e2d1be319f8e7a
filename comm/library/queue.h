/* queue.h - runs a group's calls one at a time, in order, and then their callbacks. All functions are thread-safe.
 * queue.c also implements chorale_test(), chorale_wait() and chorale_forget(). */
#ifndef CHORALE_COMM_LIBRARY_QUEUE_H
#define CHORALE_COMM_LIBRARY_QUEUE_H

#include "comm/library/chorale.h"
#include "comm/library/runner.h"

struct queue;

typedef enum status queue_run_fn(void *context, const struct call *call);

enum status queue_open(queue_run_fn *run, void *context, struct queue **queue);
/* Wait until all calls and callbacks are complete. Returns STATUS_USAGE in one of the queue's threads. */
enum status queue_drain(struct queue *queue);
void queue_close(struct queue *queue); /* accepts NULL; the queue must be drained */

/* Add a copy of the call. If `work` is NULL, wait for it and return its result. */
enum status queue_submit(struct queue *queue, const struct call *call, chorale_work **work);
/* No call runs between these two, so the caller may use the comm. */
void queue_pause(struct queue *queue);
void queue_resume(struct queue *queue);

/* A forked child has none of the threads. After queue_disown(), queue_check_owner() returns STATUS_USAGE there. */
void queue_disown(struct queue *queue);
enum status queue_check_owner(const struct queue *queue);

#endif
