/* fallbacks.h - warnings that a worker has taken a slower path, such as pinned memory in place of CUDA IPC.
 *
 * Such a run gives right results but untypical times, so its summary lists these warnings. */
#ifndef CHORALE_COMM_BOOTSTRAP_FALLBACKS_H
#define CHORALE_COMM_BOOTSTRAP_FALLBACKS_H

#include <stdatomic.h>

#include "base/formats/json.h"
#include "comm/bootstrap/job.h"

enum { FALLBACKS_KEPT = 4, FALLBACK_BYTES = 512 };

struct fallback {
    char line[FALLBACK_BYTES];
    bool is_of_ipc; /* it slows only chorale's own messages between GPUs */
};

/* A worker's first warnings, truncated. It starts zeroed. */
struct fallbacks {
    job_note_fn *print; /* gets each whole warning, with a NULL context; may be NULL */
    atomic_uint count;
    struct fallback kept[FALLBACKS_KEPT];
};

/* Keep a warning. Thread-safe. */
void fallbacks_keep(struct fallbacks *fallbacks, const char *line);
/* Keep a warning and print it. This is a job_note_fn whose context is a struct fallbacks. */
void fallbacks_note(void *fallbacks, const char *line);
void fallbacks_note_ipc(void *fallbacks, const char *line); /* the same for a failure of CUDA IPC */
/* Collective. Rank 0 gets a new JSON array of the workers' first different warnings, and the others an empty one. No
 * other thread may add a warning meanwhile. `fallbacks` may be NULL. Failures of CUDA IPC are listed only if rank 0
 * sets `with_ipc`. */
enum status fallbacks_gather(const struct fallbacks *fallbacks, struct job *job, bool with_ipc, json_t **lines);

#endif
