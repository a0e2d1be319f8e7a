/* placement.h - CPU binding and thread count of a worker (--bind, --threads). */
#ifndef CHORALE_CLI_PLACEMENT_H
#define CHORALE_CLI_PLACEMENT_H

#include "base/formats/json.h"
#include "base/option.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/host.h"

struct placement {
    int threads;      /* compute threads of this worker */
    bool from_openmp; /* the thread count comes from OMP_NUM_THREADS */
    int ignored;      /* the value of OMP_NUM_THREADS if --threads overrides it, else 0 */
    bool spare;       /* the worker has more cores than compute threads */
    bool bound;       /* chorale has bound this worker */
    const char *why;  /* the reason if `bound` is false */
    int workers;
    struct host_cpus *cpus; /* allowed CPUs, indexed by rank */
};

/* Unset an invalid OMP_NUM_THREADS, on which LLVM's OpenMP library crashes. Call this before any thread starts. */
void placement_unset_invalid_threads(void);

/* Bind the calling thread to CPUs. All workers must call this before starting other threads, which inherit the binding.
 * The thread count comes from --threads, else OMP_NUM_THREADS, else the worker's share of the cores. The count is
 * always 1 if `computes` is false. Fails for --bind=core with more workers than cores. Release the result with
 * placement_release(). */
enum status placement_make(const struct option_values *options, struct job *job, bool computes,
                           struct placement *placement);
/* Collective. Keep this worker's binding, and learn the others' after job_regroup(). It matches placement_make(). */
enum status placement_gather(struct job *job, struct placement *placement);
void placement_release(struct placement *placement);

/* Append a text such as "nodes 1x2, CPUs 0 | 1 (bound), 1 thread each, hwloc 2.9.0". */
void placement_describe(const struct placement *placement, const struct job *job, struct text *text);
/* Return the placement as a new JSON object, or NULL if out of memory. */
json_t *placement_json(const struct placement *placement, const struct job *job);

/* Return the default of --threads for a process that has the host to itself. */
int placement_lone_threads(void);

#endif
