/* retake.h - repeats a measurement during which any worker was suspended. The other workers' times would include their
 * wait for it, and the calls right after a suspension are not typical.
 *
 *   struct retake retake = {0};
 *   do {
 *       retake_begin(&retake);
 *       ... a barrier, and the measurement ...
 *       TRY(retake_end(&retake, job));
 *   } while (retake.is_due); */
#ifndef CHORALE_CLI_RETAKE_H
#define CHORALE_CLI_RETAKE_H

#include "comm/bootstrap/job.h"

struct retake {
    bool is_due; /* equal on all workers */
    int attempts;
    uint64_t suspended_ns; /* suspension_total_ns() at the start of the attempt */
};

void retake_begin(struct retake *retake);
/* Collective. Rank 0 prints the length of a suspension. The third attempt counts in any case, because a scheduler can
 * suspend a job periodically. */
enum status retake_end(struct retake *retake, struct job *job);

#endif
