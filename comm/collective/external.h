/* external.h - the allreduce of MPI or NCCL, loaded on demand so that the program does not depend on them.
 *
 * A module is a shared library, chorale-external-STEM.so (base/module.h), that exports a struct external_module. An MPI
 * module (openmpi, mpich) provides the job: rank, size and all-gather come from MPI. The NCCL module joins an existing
 * job. chorale does not see these libraries' messages, so it cannot verify them or count their bytes.
 *
 * Not thread-safe, except as external_open() says.
 */
#ifndef CHORALE_COMM_EXTERNAL_H
#define CHORALE_COMM_EXTERNAL_H

#include <stddef.h>

#include "base/dtype.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/device.h"

/* ---- module interface ---- */

#define EXTERNAL_VERSION 6u
#define EXTERNAL_SYMBOL "chorale_external"

/* An MPI module must set `open` and `abort`; an NCCL module must set `join` instead. All workers must call `open`,
 * `join`, `allreduce` and `close` together. */
struct external_module {
    unsigned version;                                            /* EXTERNAL_VERSION */
    void (*share)(status_buffer_fn *buffer);                     /* the module's status_share() */
    enum status (*open)(bool threads, struct job_manager *job);  /* initialises MPI and fills `job` */
    enum status (*join)(const struct job_manager *job, int gpu); /* `job` is valid during the call only */
    /* Enqueues the allreduce on the CUDA stream `queue`. With a NULL queue, it reduces host buffers and blocks. */
    enum status (*allreduce)(const void *input, void *output, size_t count, enum dtype dtype, enum reduce_op op,
                             void *queue);
    enum status (*check)(void);                /* returns asynchronous errors; may be NULL */
    void (*describe)(char *text, size_t size); /* writes the library's name and version */
    void (*abort)(int exit_code);              /* ends the whole job */
    void (*close)(void);
};

/* ---- for the program ---- */

struct external_library;

/* Returns "openmpi" or "mpich" if that MPI's mpiexec started this process, or srun with its protocol. Otherwise NULL. */
const char *external_manager(void);

/* Load an MPI module and initialise MPI; collective. Returns STATUS_UNAVAILABLE if the module is missing, has the wrong
 * version or fails to initialise. Close with external_close(). With `threads`, a second thread may make the calls of
 * external_allreduce() while the first one uses the job. Some MPIs are slower in that mode. */
enum status external_open(const char *stem, bool threads, struct external_library **library);
/* Create a job on top of an MPI library. Call job_destroy() before closing the library. */
enum status external_job(struct external_library *library, const struct job_options *options, struct job **job);
/* Called with status_message() set, from any thread, if NCCL fails or misses the job's deadline. NCCL then holds the
 * calling thread or its queue, and even freeing memory would block. The callback must report and _exit(). */
typedef void external_stuck_fn(struct job *job, enum status status);
struct external_watchers {
    external_stuck_fn *stuck;
    job_note_fn *note; /* is told once, from another thread and with a NULL context, that the start is slow */
};
/* Load a module that reduces on a device (NCCL); collective. `job` and `device` must outlive the library. Returns
 * STATUS_UNAVAILABLE if loading fails and STATUS_REFUSED if initialisation fails. Close with external_close().
 *
 * NCCL loads its kernels and connects the GPUs in its initialisation and its first allreduce, which has taken 55 s on a
 * DGX B200 (NVIDIA/nccl#1646). So each of the two gets five minutes, unless the job's deadline is below its default. */
enum status external_join(const char *stem, struct job *job, struct device *device, struct external_watchers watchers,
                          struct external_library **library);
/* With MPI this is a blocking call on host buffers, and `queue` is NULL. With NCCL it takes device buffers and is
 * enqueued on `queue`. `input` may equal `output`. Returns STATUS_IO for library errors and unsupported types. */
enum status external_allreduce(struct external_library *library, const void *input, void *output, size_t count,
                               enum dtype dtype, enum reduce_op op, struct device_queue *queue);
/* True for NCCL. Its algorithms that add in the switch (NVLS) accept sums but no averages, so training asks it for the
 * sum, as PyTorch's DDP does. Accepts NULL. */
bool external_prefers_sums(const struct external_library *library);
/* Query an event of the device while the library has work there. Returns STATUS_AGAIN until the event is complete. */
enum status external_query(struct external_library *library, struct device_event *event);
/* Wait until one of the events is complete; `other` may be NULL. A dead peer, an error or the deadline calls `stuck`. */
enum status external_wait(struct external_library *library, struct device_event *event, struct device_event *other);
bool external_allows_thread(const struct external_library *library); /* `threads` of external_open() */
double external_deadline(const struct external_library *library);    /* that of its job, in seconds */
void external_describe(const struct external_library *library, struct text *text);
/* The library's own name of its network between nodes, such as "IB". The caller of external_join() finds that out.
 * external_network() accepts NULL, and returns NULL if no name was set. */
void external_set_network(struct external_library *library, const char *name);
const char *external_network(const struct external_library *library);
/* Call MPI_Abort(). Does nothing for NCCL. */
void external_abort(struct external_library *library, int exit_code);
void external_close(struct external_library *library); /* accepts NULL; collective */
/* Release a joined library after a failure, without calling it. Accepts NULL. */
void external_abandon(struct external_library *library);

#endif
