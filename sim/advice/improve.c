/* improve.c - replaces one way to train by the best that a quick search finds. */
#include "sim/advice/budgets.h"
#include "sim/advice/stages.h"

struct candidate advice_given(const struct advice_request *request)
{
    return (struct candidate){.named = request->train.spec,
                              .wire = request->wire,
                              .bucket = request->train.bucket,
                              .overlap = request->train.overlap};
}

/* Of the rows that keep up with the fastest, return the most usual one. */
static const struct candidate *most_usual(const struct candidates *rows)
{
    const struct candidate *fastest = rows->row;
    const struct candidate *found = fastest;
    for (const struct candidate *row = rows->row; row < rows->row + rows->count; row++)
        if (row->derived == fastest->derived && advice_keeps_up(row, fastest) && row->place < found->place)
            found = row;
    return found;
}

enum status advice_improve(const struct advice_request *request, struct candidate *way)
{
    struct advice advice = {};
    double events_left = EVENTS_QUICK;
    const bool is_given = way->wire != nullptr;
    if (is_given && !way->simulated)
        TRY(candidate_simulate(request, way, &events_left));
    if (way->simulated && advice_hides_exchange(way))
        return STATUS_OK;
    const enum status status = advice_search(request, true, &advice);
    if (status >= 0 && advice.exact.count > 0) {
        candidates_sort_by_step(&advice.exact);
        if (!way->simulated || !advice_keeps_up(way, advice_winner(&advice)))
            *way = *most_usual(&advice.exact);
    } else if (status >= 0 && !way->simulated && advice.has_ahead) {
        *way = advice.ahead;
    }
    advice_release(&advice);
    return status;
}
