/* fallbacks.h - warnings that a worker has taken a slower path, such as pinned memory in place of CUDA IPC.
 *
 * Such a run gives right results but untypical times, so its summary lists these warnings. */
#ifndef CHORALE_COMM_BOOTSTRAP_FALLBACKS_H
#define CHORALE_COMM_BOOTSTRAP_FALLBACKS_H

#include <stdatomic.h>

#include "base/formats/json.h"
#include "comm/bootstrap/job.h"

enum { FALLBACKS_KEPT = 4, FALLBACK_BYTES = 512 };

/* A worker's first warnings, truncated. It starts zeroed. */
struct fallbacks {
    job_note_fn *print; /* gets each whole warning, with a NULL context; may be NULL */
    atomic_uint count;
    char line[FALLBACKS_KEPT][FALLBACK_BYTES];
};

/* Keep a warning. Thread-safe. */
void fallbacks_keep(struct fallbacks *fallbacks, const char *line);
/* Keep a warning and print it. This is a job_note_fn whose context is a struct fallbacks. */
void fallbacks_note(void *fallbacks, const char *line);
/* Collective. Rank 0 gets a new JSON array of the workers' first different warnings, and the others an empty one. No
 * other thread may add a warning meanwhile. `fallbacks` may be NULL. */
enum status fallbacks_gather(const struct fallbacks *fallbacks, struct job *job, json_t **lines) MUST_CHECK;

#endif
