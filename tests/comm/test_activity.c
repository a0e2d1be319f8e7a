/* test_activity.c - the word in which a heartbeat reports a worker's phase. */
#include <criterion/criterion.h>

#include "comm/bootstrap/activity.h"

/* Releases up to 0.4.0 sent `phase + 4 * changes`. */
static enum job_phase released_phase(uint32_t activity)
{
    return (enum job_phase)(activity % 4);
}

Test(activity, each_phase_arrives_as_a_change_and_released_launchers_wait_for_it)
{
    const uint32_t befores[] = {0, 4 * 7 + JOB_DATA, ACTIVITY_COUNTER, activity_after(0, JOB_COMPUTES_ALONE)};
    for (size_t k = 0; k < sizeof befores / sizeof befores[0]; k++) {
        for (enum job_phase phase = JOB_COMPUTES; phase <= JOB_COMPUTES_ALONE; phase++) {
            const uint32_t after = activity_after(befores[k], phase);
            cr_expect_neq(after, befores[k]);
            cr_expect_eq(activity_phase(after), phase);
            cr_expect_eq(released_phase(after), phase == JOB_COMPUTES_ALONE ? JOB_FILES : phase);
        }
    }
}

Test(activity, a_released_workers_phase_is_understood)
{
    for (enum job_phase phase = JOB_COMPUTES; phase <= JOB_DATA; phase++)
        cr_expect_eq(activity_phase(4 * 1000 + (uint32_t)phase), phase);
}
