/* together.c - see together.h. */
#include "sim/together.h"

#include <math.h>

constexpr double SAME_PACE = 0.01; /* Two steps count as equal if their exchanges are spread over times this close. */

struct followed_step {
    double spread_s; /* from the first input to the last */
    double *end_s;
};

static enum status follow(struct outcomes *outcomes, const struct step_exchange *exchange, size_t count,
                          struct region *scratch, struct sim_call *call, double *end_s)
{
    const size_t workers = outcomes->workers;
    struct sim_request request = outcomes->request;
    struct sim_result total;
    double *start_s;
    TRY(NEW_IN(scratch, start_s, count * workers));
    for (size_t k = 0; k < count; k++) {
        const struct outcome *aligned = exchange[k].aligned;
        for (size_t r = 0; r < workers; r++)
            start_s[k * workers + r] = exchange[k].ready_s - exchange->ready_s;
        call[k] = (struct sim_call){.count = aligned->pattern.count,
                                    .in_flight = aligned->in_flight,
                                    .start_s = start_s + k * workers,
                                    .done_s = end_s + k * workers};
        if (k > 0 && call[k].count == call[k - 1].count)
            call[k].shape = call[k - 1].shape;
        else
            TRY(plan_shape(outcomes->plan, &aligned->act, call[k].count, &call[k].shape));
    }
    request.out_of_place = exchange->aligned->pattern.out_of_place;
    request.progress.call = nullptr;
    request.events_most = 0;
    TRY(sim_schedules(&request, call, count, &total));
    outcomes->events += total.events;
    outcomes->engines |= total.engines;
    for (size_t i = 0; i < count * workers; i++)
        end_s[i] -= start_s[count * workers - 1];
    return STATUS_OK;
}

static enum status add_step(struct together *together, struct outcomes *outcomes, const struct step_exchange *exchange,
                            size_t count, double spread_s)
{
    struct followed_step step = {.spread_s = spread_s};
    struct region scratch = {};
    struct sim_call *call;
    TRY(GROW_IN(outcomes->region, together->step, together->capacity, together->steps + 1));
    TRY(NEW_IN(outcomes->region, step.end_s, count * outcomes->workers));
    TRY(NEW_IN(&scratch, call, count));
    const enum status status = follow(outcomes, exchange, count, &scratch, call, step.end_s);
    for (size_t k = count; k-- > 0;)
        if (k == 0 || call[k].shape != call[k - 1].shape)
            shape_destroy(call[k].shape);
    region_release(&scratch);
    if (status >= 0)
        together->step[together->steps++] = step;
    return status;
}

enum status together_find(struct together *together, struct outcomes *outcomes, const struct step_exchange *exchange,
                          size_t count, const double **end_s)
{
    const double spread_s = exchange[count - 1].ready_s - exchange->ready_s;
    size_t known = 0;
    while (known < together->steps && fabs(together->step[known].spread_s - spread_s) > SAME_PACE * spread_s)
        known++;
    if (known == together->steps)
        TRY(add_step(together, outcomes, exchange, count, spread_s));
    *end_s = together->step[known].end_s;
    return STATUS_OK;
}
