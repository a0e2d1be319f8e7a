/* partition.h - finds the groups of sites or nodes between which the links of pairs are narrowest.
 *
 * Any grouping gives a valid bound, so the search may miss the best one. It joins the two groups with the highest rate
 * between them until two are left. With few places, it also moves single places while that raises the bound. For pairs
 * with equal directions, the best grouping gives the time of the best packing of trees (Tutte 1961; Nash-Williams 1961).
 *
 * All functions are thread-safe. */
#ifndef CHORALE_SIM_INVENT_PARTITION_H
#define CHORALE_SIM_INVENT_PARTITION_H

constexpr int PLACES_MOST = 128;

/* Sites or nodes. Rates are bytes per second, and may be infinite. */
struct places {
    int count;                                  /* at least 2 */
    double rate[PLACES_MOST][PLACES_MOST];      /* [from][to], of the pair's own link */
    double latency_s[PLACES_MOST][PLACES_MOST]; /* [from][to] */
    double leaving[PLACES_MOST];                /* the rate of all that a place sends */
    double entering[PLACES_MOST];
};

struct partition {
    int groups;
    int group_of[PLACES_MOST]; /* The groups are numbered in the order of their first places. */
    double time_s;             /* the bound that these groups give */
};

/* Return the grouping with the longest time that was found, for a vector of this size. */
struct partition partition_narrowest(const struct places *places, double bytes);

#endif
