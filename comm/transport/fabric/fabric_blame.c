/* fabric_blame.c - finds the adapters that made an attempt fail, so that the next attempt can do without them.
 *
 * A failed message counts against the adapters at both of its ends. The healthy end also has messages that arrived,
 * so a broken adapter stands out by its share of failures. If the adapters lie on separate rails, all have the same
 * share, and none is dropped. */
#include <math.h>

#include "comm/bootstrap/together.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr double NEAR_WORST = 0.75; /* Adapters are dropped from this fraction of the worst share of failures on. */

void fabric_record_outcome(struct fabric_trial *trial, int rank, bool failed)
{
    if (trial->seat == nullptr)
        return;
    struct fabric_outcomes *outcomes = &trial->outcomes[trial->seat[rank].first];
    outcomes->failed += failed;
    outcomes->all++;
}

static double failed_share(const struct fabric_outcomes *outcomes)
{
    return outcomes->all > 0 ? outcomes->failed / outcomes->all : 0;
}

enum status fabric_drop_adapters(struct job *job, struct fabric_trial *trial, bool *dropped)
{
    const int size = job_size(job);
    double worst = 0;
    int without_adapter;
    TRY(together_sum(job, &trial->outcomes->failed, 2 * (size_t)size));
    for (int rank = 0; rank < size; rank++)
        worst = fmax(worst, failed_share(&trial->outcomes[rank]));
    for (int rank = 0; worst > 0 && rank < size; rank++)
        if (trial->seat[rank].adapter >= 0 && failed_share(&trial->outcomes[rank]) >= NEAR_WORST * worst)
            trial->dropped |= UINT32_C(1) << trial->seat[rank].adapter;
    TRY(together_first(job, __builtin_popcount(trial->dropped) == trial->adapters, &without_adapter));
    *dropped = worst > 0 && without_adapter < 0;
    return STATUS_OK;
}
