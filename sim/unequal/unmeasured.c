/* unmeasured.c - the pairs for which a platform has no figure, although it has one for others.
 *
 * A missing delay between sites is that of `link far`, or else of the opposite direction. Without either, a bare
 * table uses its highest delay, and a platform file is rejected. Within a site, it is that of `link inter`.
 *
 * A missing bandwidth is that of the opposite direction, or else the table's lowest. But if `link far` has a
 * bandwidth, or the table has none, or it has more than 64 sites or nodes, only the nodes' interfaces and the sites'
 * uplinks limit the pair. */
#include "sim/unequal/unequal.h"

constexpr int NAMED_MOST = 6; /* pairs in one sentence */

/* Return the number of sites, or of nodes up to the last one with a pair. */
static int count_ends(const struct unequal *unequal)
{
    if (unequal->pairs == 0)
        return 0;
    return unequal->pairs_of_nodes ? unequal->pair[unequal->pairs - 1].from + 1 : unequal->sites;
}

static bool has_own_rate(const struct pair *pair)
{
    return pair != nullptr && pair->link.seconds_per_byte > 0 && !pair->guessed;
}

void unequal_mirror_delays(struct unequal *unequal)
{
    for (struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++) {
        const struct pair *opposite = unequal_pair(unequal, pair->to, pair->from);
        if (pair->link.latency_s < 0 && opposite != nullptr)
            pair->link.latency_s = opposite->link.latency_s;
    }
}

void unequal_guess_rates(struct unequal *unequal)
{
    const int ends = count_ends(unequal);
    if (unequal->table_s_per_byte == 0 || (long long)ends * (ends - 1) > PAIRS_MOST)
        return;
    for (int from = 0; from < ends; from++)
        for (int to = from + 1; to < ends; to++)
            if (unequal_pair(unequal, from, to) == nullptr &&
                unequal_add_pair(unequal, from, to, (struct link){-1, 0}) < 0)
                return;
    for (struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++) {
        if (has_own_rate(pair))
            continue;
        const struct pair *opposite = unequal_pair(unequal, pair->to, pair->from);
        pair->link.seconds_per_byte =
            has_own_rate(opposite) ? opposite->link.seconds_per_byte : unequal->table_s_per_byte;
        pair->guessed = !has_own_rate(opposite);
    }
}

/* Lines for a few pairs of nodes name the exceptions, as those of chorale calibrate do. The other pairs are the rule. */
static bool should_have_all_rates(const struct unequal *unequal)
{
    if (unequal->pairs_of_nodes)
        return unequal->table_s_per_byte > 0 && count_ends(unequal) <= OWN_NODES_MOST;
    for (int k = 0; k < unequal->pairs; k++)
        if (has_own_rate(&unequal->pair[k]))
            return true;
    return false;
}

static void add_pair_name(const struct unequal *unequal, int from, int to, struct text *text)
{
    if (unequal->pairs_of_nodes)
        text_addf(text, "%d and %d", from, to);
    else
        text_addf(text, "%s and %s", unequal->site[from].name, unequal->site[to].name);
}

int unequal_describe_unmeasured(const struct unequal *unequal, struct text *text)
{
    const int ends = should_have_all_rates(unequal) ? count_ends(unequal) : 0;
    int count = 0;
    bool guessed = false;
    for (int from = 0; from < ends; from++) {
        for (int to = from + 1; to < ends; to++) {
            const struct pair *pair = unequal_pair(unequal, from, to);
            if (has_own_rate(pair) && has_own_rate(unequal_pair(unequal, to, from)))
                continue;
            guessed |= pair != nullptr && pair->guessed;
            if (++count > NAMED_MOST)
                continue;
            text_add(text, count == 1 ? "the platform has no bandwidth between " : ", ");
            add_pair_name(unequal, from, to, text);
        }
    }
    if (count > NAMED_MOST)
        text_addf(text, ", and %d more pairs", count - NAMED_MOST);
    if (guessed) {
        text_add(text, ", so the table's lowest bandwidth of ");
        text_add_real(text, 8e-6 / unequal->table_s_per_byte, 6);
        text_add(text, " Mbit/s is assumed: measure them, or add lines of \"link pair\"");
    } else if (count > 0) {
        text_add(text, ", so only their nodes limit them, which may be far too fast: add lines of \"link pair\"");
    }
    return count;
}
