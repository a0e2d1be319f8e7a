/* library_thread.h - runs MPI's blocking allreduce in a second thread, so that it overlaps the computation.
 *
 * MPI_Iallreduce would advance only while its caller polls, and has other algorithms than MPI_Allreduce. The means
 * run in the order of their starts. One thread at a time may call these functions. */
#ifndef CHORALE_COMM_EXCHANGE_LIBRARY_THREAD_H
#define CHORALE_COMM_EXCHANGE_LIBRARY_THREAD_H

#include <stdint.h>

#include "comm/collective/external.h"

/* The mean of `count` floats in host memory. `from` may equal `to`. */
struct library_mean {
    const float *from;
    float *to;
    size_t count;
};

struct library_thread;

/* The library must be open for threads (external_open()). The thread remembers the latest `capacity` means, and no
 * more may be unfinished. */
enum status library_thread_create(struct external_library *library, size_t capacity, struct library_thread **thread);
/* Accepts NULL. MPI cannot cancel a call, so a thread that is in one is left to external_abort(). */
void library_thread_destroy(struct library_thread *thread);

/* Start a mean, and return its ticket. */
uint64_t library_thread_start(struct library_thread *thread, struct library_mean mean);
/* Get the clock_ns() at which a mean has finished. Returns STATUS_AGAIN until then, or the library's error. */
enum status library_thread_test(struct library_thread *thread, uint64_t ticket, uint64_t *finished_ns);
/* Wait until a mean has finished or failed. Returns STATUS_TIMEOUT after the job's deadline. */
enum status library_thread_wait(struct library_thread *thread, uint64_t ticket);

#endif
