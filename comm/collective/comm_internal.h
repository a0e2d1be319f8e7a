/* comm_internal.h - the communicator's lock and progress loop, for collective.c and team.c. */
#ifndef CHORALE_COMM_COMM_INTERNAL_H
#define CHORALE_COMM_COMM_INTERNAL_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/clock.h"
#include "comm/collective/calls.h"

struct comm {
    struct comm_request request; /* with defaults filled in */
    pthread_t thread;
    bool has_thread;
    atomic_int wanted;    /* number of callers waiting for the lock */
    pthread_mutex_t lock; /* guards all fields below; unused without a progress thread */
    pthread_cond_t work;  /* wakes the progress thread */
    bool stop;            /* asks the progress thread to exit */
    bool sleeps;          /* the progress thread is waiting on `work` */
    int waiters;          /* number of callers that drive progress in a blocking call */
    struct calls calls;
    unsigned device_window; /* replaces the request's for vectors on the device */
    struct team world;
    struct plain *plains;               /* comm_alloc() buffers that are not in shared memory */
    struct loan *loans;                 /* see scratch.h */
    bool moved;                         /* there was progress since the last deadline check */
    unsigned quiet;                     /* consecutive idle polls */
    uint64_t progressed_ns, checked_ns; /* times of the last progress and the last deadline check */
    enum status status;                 /* the first failure, which all later calls return */
    char message[1024];
    bool measures_issuing;     /* see comm_measure_issuing() */
    _Atomic uint64_t issue_ns; /* readers need no lock */
};

/* These two enclose work that counts for comm_issue_seconds(). They require the lock. */
static inline uint64_t comm_issue_begin(const struct comm *comm)
{
    return comm->measures_issuing ? clock_ns() : 0;
}

static inline void comm_issue_end(struct comm *comm, uint64_t began_ns)
{
    if (comm->measures_issuing)
        atomic_fetch_add_explicit(&comm->issue_ns, clock_ns() - began_ns, memory_order_relaxed);
}

/* Return the stored failure, or STATUS_OK. */
static inline enum status comm_failed(const struct comm *comm)
{
    return comm->status == STATUS_OK ? STATUS_OK : fail(comm->status, "%s", comm->message);
}

#pragma GCC visibility push(hidden)

void comm_enter(struct comm *comm); /* takes the lock, which all other functions here require */
void comm_leave(struct comm *comm); /* flushes messages, wakes the progress thread if needed, and unlocks */
enum status comm_fail(struct comm *comm, enum status status); /* stores the first failure; returns `status` */
enum status comm_progress(struct comm *comm, bool *moved);    /* polls once */
/* One iteration of a blocking wait: poll, and if idle, check the deadline and back off. *idle starts at 0. */
enum status comm_wait_step(struct comm *comm, unsigned *idle);
/* True if `memory` is from comm_alloc(). Call this only on a comm that has a device. */
bool comm_owns_host(const struct comm *comm, const void *memory);

#pragma GCC visibility pop

#endif
