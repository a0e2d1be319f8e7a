/* sharing.c - see sharing.h. */
#include "sim/sharing.h"

#include "sim/route.h"

constexpr double LONGEST_TURN =
    1.4321; /* A stage's last turn may be so much longer. It is no round number, so ties are rare. */
constexpr double UNUSED = 1e-9; /* Smaller shares are rounding errors. */

void sharer_place(struct sharer *sharer, double left_s)
{
    const struct usage *usage = sharer->usage;
    sharer->stage = usage->stages - 1;
    while (sharer->stage > 0 && left_s > usage->stage[sharer->stage].seconds)
        left_s -= usage->stage[sharer->stage--].seconds;
    sharer->left_s = left_s;
}

bool sharer_has_turns(const struct sharer *sharer)
{
    return sharer->stage < sharer->usage->stages;
}

double sharing_take_turn(struct sharing *sharing, struct sharer *sharer, double now_s)
{
    const double *busy = sharer->usage->stage[sharer->stage].busy;
    const bool stage_goes_on = !sharer->has_priority && sharer->left_s > LONGEST_TURN * sharer->turn_s;
    const double seconds = stage_goes_on ? sharer->turn_s : sharer->left_s;
    const double alone_end_s = now_s + seconds;
    double end_s = alone_end_s;
    for (int kind = 0; kind < USAGE_KINDS; kind++) {
        if (busy[kind] <= UNUSED)
            continue;
        sharing->free_s[kind] = later(sharing->free_s[kind], now_s) + busy[kind] * seconds;
        end_s = later(end_s, sharing->free_s[kind]);
    }
    sharer->lost_s += end_s - alone_end_s;
    sharer->left_s -= seconds;
    if (!stage_goes_on && ++sharer->stage < sharer->usage->stages)
        sharer->left_s = sharer->usage->stage[sharer->stage].seconds;
    return end_s;
}
