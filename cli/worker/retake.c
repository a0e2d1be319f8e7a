/* retake.c - see retake.h. */
#include "cli/worker/retake.h"

#include <stdio.h>

#include "base/suspension.h"
#include "cli/common/program.h"
#include "comm/bootstrap/together.h"

constexpr int ATTEMPTS_MOST = 3;

void retake_begin(struct retake *retake)
{
    retake->attempts++;
    retake->suspended_ns = suspension_total_ns();
}

enum status retake_end(struct retake *retake, struct job *job)
{
    double seconds = (double)(suspension_total_ns() - retake->suspended_ns) * 1e-9;
    char line[128];
    TRY(together_max(job, &seconds, 1));
    retake->is_due = seconds > 0 && retake->attempts < ATTEMPTS_MOST;
    if (seconds == 0 || job_rank(job) != 0)
        return STATUS_OK;
    (void)snprintf(line, sizeof line, "a worker was suspended for %.1f s: %s", seconds,
                   retake->is_due ? "the measurement is repeated" : "its own times leave that out");
    program_note(nullptr, line);
    return STATUS_OK;
}
