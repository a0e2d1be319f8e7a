/* test_activity.c - the word in which a heartbeat reports a worker's phase. */
#include <criterion/criterion.h>
#include <stdcountof.h>

#include "comm/bootstrap/activity.h"

Test(activity, each_phase_arrives_as_a_change)
{
    const uint32_t befores[] = {0, 8 * 7 + JOB_DATA, UINT32_MAX - 7, activity_after(0, JOB_COMPUTES_ALONE)};
    for (size_t k = 0; k < countof(befores); k++) {
        for (enum job_phase phase = JOB_COMPUTES; phase <= JOB_COMPUTES_ALONE; phase++) {
            const uint32_t after = activity_after(befores[k], phase);
            cr_expect_neq(after, befores[k]);
            cr_expect_eq(activity_phase(after), phase);
        }
    }
}
