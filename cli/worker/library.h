/* library.h - finds the MPI or NCCL library behind --allreduce=mpi or nccl, for bench and train. */
#ifndef CHORALE_CLI_LIBRARY_H
#define CHORALE_CLI_LIBRARY_H

#include "algos/spec.h"
#include "base/status.h"
#include "cli/worker/worker.h"

struct library {
    struct external_library *external; /* NULL until library_open() */
    bool joined;                       /* library_release() must close `external` */
    char fallback[FALLBACK_BYTES];     /* why NCCL's network is slower than it could be, or ""; rank 0 has printed it */
};

/* Return STATUS_REFUSED if the spec's library (spec_library()) does not support `device` (NULL = host memory). Works
 * before workers start. */
enum status library_possible(const struct spec *spec, const char *device);
/* True for MPI, false for NCCL. To use MPI, workers must run under mpiexec and set the WORKER_EXTERNAL flag. */
bool library_is_mpi(const struct external *external);
/* Open the library if needed. All workers must call this. Returns STATUS_REFUSED if the library is unusable. */
enum status library_open(const struct external *external, const struct worker *worker, struct library *library);
/* Like library_open(), and add a slow network of the library to the worker's fallbacks. */
enum status library_find(const struct external *external, struct worker *worker, struct library *library);
/* If `succeeded`, close the library collectively. Otherwise leave it open, because closing could hang on dead peers. */
void library_release(struct library *library, bool succeeded);

#endif
