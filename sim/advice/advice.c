/* advice.c - runs the stages of the exact advice, and compares candidates with the winner. */
#include "sim/advice/advice.h"

#include <math.h>
#include <stdlib.h>

#include "sim/advice/stages.h"

const struct candidate *advice_winner(const struct advice *advice)
{
    return &advice->exact.row[0];
}

bool advice_keeps_up(const struct candidate *row, const struct candidate *other)
{
    return row->result.step_s < (1 + ADVICE_LEAST_GAIN) * other->result.step_s;
}

bool advice_today_suffices(const struct advice *advice)
{
    return advice->today.simulated && !advice->has_ahead && advice_keeps_up(&advice->today, advice_winner(advice));
}

bool advice_ties(const struct advice *advice, const struct candidate *row)
{
    return fabs(row->result.step_s - advice_winner(advice)->result.step_s) <= advice->tie_margin_s;
}

bool advice_hides_exchange(const struct candidate *row)
{
    return row->result.exposed_s <= ADVICE_LEAST_GAIN * row->result.step_s;
}

static void rank_exact(struct advice *advice)
{
    candidates_sort_by_step(&advice->exact);
    const struct sim_train_result *best = &advice_winner(advice)->result;
    advice->tie_margin_s = fmax(MODEL_ERROR * best->exposed_s, ADVICE_LEAST_GAIN * best->step_s);
    if (advice->today.simulated)
        advice->today.tie = advice_ties(advice, &advice->today);
    for (size_t i = 0; i < advice->exact.count; i++)
        advice->exact.row[i].tie = advice_ties(advice, &advice->exact.row[i]);
}

enum status advice_exact(const struct advice_request *request, struct advice *advice)
{
    *advice = (struct advice){};
    TRY(advice_search(request, false, advice));
    if (advice->exact.count == 0)
        return fail(STATUS_REFUSED,
                    "no algorithm can be simulated at this size: use fewer workers, or a larger --segment");
    rank_exact(advice);
    TRY(advice_find_faults(request, advice));
    TRY(advice_find_limit(request, advice));
    return advice_find_bound(request, advice);
}

void advice_release(struct advice *advice)
{
    free(advice->rivals.row);
    free(advice->exact.row);
    free(advice->inexact.row);
    text_release(&advice->untried);
    *advice = (struct advice){};
}
