/* partition.c - see partition.h. */
#include "sim/invent/partition.h"

#include <math.h>

/* Trying all moves of one place takes places^4 steps, and each of the groupings does that several times. */
constexpr int MOVED_PLACES_MOST = 16;
constexpr double LEAST_RISE = 1 + 1e-9; /* A smaller one is rounding. */

/* The messages that cross between groups are counted once each: at the sender's port, or else at the receiver's port,
 * or else on their pair's link. Any such choice gives a rate that they cannot exceed together. */
struct tally {
    const struct places *places;
    const int *group_of;
    bool sends[PLACES_MOST], receives[PLACES_MOST];        /* These places' messages are of interest. */
    bool at_sender[PLACES_MOST], at_receiver[PLACES_MOST]; /* These ports count. */
};

static double crossing_rate(const struct tally *tally, int from, int to)
{
    const bool crosses = tally->sends[from] && tally->receives[to] && tally->group_of[from] != tally->group_of[to];
    return crosses ? tally->places->rate[from][to] : 0;
}

/* Choose the best ports of senders for the present ports of receivers, and return the rate. */
static double count_at_senders(struct tally *tally)
{
    const struct places *places = tally->places;
    double total = 0;
    for (int from = 0; from < places->count; from++) {
        double on_pairs = 0;
        for (int to = 0; to < places->count; to++)
            on_pairs += tally->at_receiver[to] ? 0 : crossing_rate(tally, from, to);
        tally->at_sender[from] = places->leaving[from] < on_pairs;
        total += fmin(places->leaving[from], on_pairs);
        total += tally->at_receiver[from] ? places->entering[from] : 0;
    }
    return total;
}

/* Choose the best ports of receivers for the present ports of senders. */
static void count_at_receivers(struct tally *tally)
{
    const struct places *places = tally->places;
    for (int to = 0; to < places->count; to++) {
        double on_pairs = 0;
        for (int from = 0; from < places->count; from++)
            on_pairs += tally->at_sender[from] ? 0 : crossing_rate(tally, from, to);
        tally->at_receiver[to] = places->entering[to] < on_pairs;
    }
}

/* Improve the senders' and the receivers' choices in turn. That starts once with each, and need not find the best. */
static double lowest_rate(const struct tally *start)
{
    struct tally senders_first = *start, receivers_first = *start;
    (void)count_at_senders(&senders_first);
    count_at_receivers(&senders_first);
    count_at_receivers(&receivers_first);
    (void)count_at_senders(&receivers_first);
    count_at_receivers(&receivers_first);
    return fmin(count_at_senders(&senders_first), count_at_senders(&receivers_first));
}

/* Each element must cross between G groups 2 (G - 1) times. With two groups, it must cross in each direction. */
static double time_of(const struct places *places, const struct partition *partition, double bytes)
{
    struct tally all = {.places = places, .group_of = partition->group_of};
    struct tally there = all, back = all;
    double latency_s = INFINITY;
    for (int place = 0; place < places->count; place++) {
        const bool is_first = partition->group_of[place] == 0;
        all.sends[place] = all.receives[place] = true;
        there.sends[place] = back.receives[place] = is_first;
        back.sends[place] = there.receives[place] = !is_first;
        for (int other = 0; other < places->count; other++)
            if (partition->group_of[other] != partition->group_of[place])
                latency_s = fmin(latency_s, places->latency_s[place][other]);
    }
    if (partition->groups == 2)
        return latency_s + bytes / fmin(lowest_rate(&there), lowest_rate(&back));
    return latency_s + 2 * (partition->groups - 1) * bytes / lowest_rate(&all);
}

/* Renumber the groups after a change, and compute their time. That is 0 for a single group. */
static void settle(const struct places *places, double bytes, struct partition *partition)
{
    int number[PLACES_MOST + 1] = {}; /* the new number of each group, plus 1 */
    partition->groups = 0;
    for (int place = 0; place < places->count; place++) {
        int *own = &number[partition->group_of[place]];
        if (*own == 0)
            *own = ++partition->groups;
        partition->group_of[place] = *own - 1;
    }
    partition->time_s = partition->groups > 1 ? time_of(places, partition, bytes) : 0;
}

/* Return the best grouping in which one place is in another group or in a new one, or else `start`. */
static struct partition best_move(const struct places *places, double bytes, const struct partition *start)
{
    struct partition best = *start;
    for (int place = 0; place < places->count; place++)
        for (int group = 0; group <= start->groups; group++) {
            struct partition moved = *start;
            moved.group_of[place] = group;
            settle(places, bytes, &moved);
            if (moved.time_s > LEAST_RISE * best.time_s)
                best = moved;
        }
    return best;
}

static struct partition improved(const struct places *places, double bytes, struct partition partition)
{
    bool rises = places->count <= MOVED_PLACES_MOST;
    while (rises) {
        const struct partition next = best_move(places, bytes, &partition);
        rises = next.time_s > partition.time_s;
        partition = next;
    }
    return partition;
}

/* Return the rate from one place to another, which no single port limits further. */
static double usable_rate(const struct places *places, int from, int to)
{
    return fmin(places->rate[from][to], fmin(places->leaving[from], places->entering[to]));
}

/* Join the two groups with the highest rate between them. */
static void join_closest(const struct places *places, double bytes, struct partition *partition)
{
    int first = 0, second = 1;
    double highest = 0;
    for (int group = 0; group < partition->groups; group++) {
        double rate[PLACES_MOST] = {}; /* between this group and each other one */
        for (int place = 0; place < places->count; place++)
            for (int other = 0; partition->group_of[place] == group && other < places->count; other++)
                rate[partition->group_of[other]] +=
                    usable_rate(places, place, other) + usable_rate(places, other, place);
        for (int later = group + 1; later < partition->groups; later++)
            if (rate[later] > highest) {
                highest = rate[later];
                first = group;
                second = later;
            }
    }
    for (int place = 0; place < places->count; place++)
        if (partition->group_of[place] == second)
            partition->group_of[place] = first;
    settle(places, bytes, partition);
}

struct partition partition_narrowest(const struct places *places, double bytes)
{
    struct partition joined = {};
    for (int place = 0; place < places->count; place++)
        joined.group_of[place] = place;
    settle(places, bytes, &joined);
    struct partition best = joined;
    while (joined.groups > 1) {
        const struct partition candidate = improved(places, bytes, joined);
        if (candidate.time_s >= best.time_s) /* Fewer groups are easier to read. */
            best = candidate;
        join_closest(places, bytes, &joined);
    }
    return best;
}
