/* residuals.h - the error feedback of a group: one residual per distinct call and input address.
 *
 * The library cannot know which vectors the caller will pass again, and dropping a residual changes results. It keeps
 * the residual of every vector that can still exist. These vectors are disjoint, so the caller's memory bounds them.
 * A residual is stale once a later call has used some of its vector's memory, or once that memory is unmapped. It stays
 * usable, but only the most recently used stale residuals are kept. residuals.c has the limits.
 * Not thread-safe. */
#ifndef CHORALE_COMM_LIBRARY_RESIDUALS_H
#define CHORALE_COMM_LIBRARY_RESIDUALS_H

#include <stddef.h>
#include <sys/queue.h>

#include "base/status.h"

struct call;

struct residuals {
    TAILQ_HEAD(residual_list, residual) list; /* most recently used first */
    size_t largest;                           /* bytes of the longest residual so far */
    size_t created, sweep_at; /* bytes of all residuals so far; unmapped vectors are sought at `sweep_at` */
};

void residuals_init(struct residuals *residuals);
void residuals_release(struct residuals *residuals);
/* Get the residual for an allreduce: one f32 per element. A new one is zero. It stays valid until residuals_drop(). */
enum status residuals_use(struct residuals *residuals, const struct call *call, float **values);
/* Return a residual that is beyond the limits, or NULL. */
const float *residuals_surplus(const struct residuals *residuals);
void residuals_drop(struct residuals *residuals, const float *values);

#endif
