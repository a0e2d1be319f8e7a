/* quorum.c - the first `count` workers meet, together with all that come within the grace period.
 *
 * If `count` is more than half of the workers, every meeting shares a member with the previous one. The vectors of
 * emit_latest() then form one sequence without a server.
 * Pitfall: with too short a grace period, workers that are only slightly late idle for a whole round.
 * Source: J. Chen et al., arXiv:1604.00981, for backup workers; B. Liu et al., arXiv:2401.09135, for the grace period.
 */
#include "algos/gathering.h"

static const struct option quorum_options[] = {
    {.key = "count",
     .type = OPTION_INT,
     .default_text = "0",
     .max = 1e6,
     .unit = "workers",
     .help = "number of workers that must have finished their steps and be ready to exchange before an exchange "
             "starts; 0 = three quarters of all workers, rounded up. In a fault-tolerant run, only the living workers "
             "count"},
    {.key = "grace",
     .type = OPTION_SECONDS,
     .default_text = "0.3",
     .max = 1e6,
     .help = "seconds to wait for further workers after the quorum is reached"},
    {.key = nullptr},
};

static int quorum_count(const struct option_values *options, int workers)
{
    const int count = (int)option_int(options, "count");
    return count > 0 ? count : workers - workers / 4;
}

static double quorum_gather(const struct gathering_input *now, enum attendance *attends)
{
    const int count = now->quorum;
    if (now->arrivals < count)
        return 0;
    const double deadline_s = now->arrived[count - 1].at_s + option_real(now->options, "grace");
    if (now->arrivals < now->living && now->now_s < deadline_s)
        return deadline_s;
    for (int k = 0; k < now->arrivals; k++)
        attends[now->arrived[k].rank] = ATTENDS_ARRIVED;
    return 0;
}

const struct gathering gathering_quorum = {
    .name = "quorum",
    .summary = "the first workers to arrive exchange, without the stragglers",
    .source = "Chen et al. 2016; Liu et al. 2024",
    .options = quorum_options,
    .style = GATHERS_ARRIVED,
    .gather = quorum_gather,
    .quorum = quorum_count,
};
