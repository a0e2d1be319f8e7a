/* phases.c - see phases.h. */
#include "algos/interpreter/phases.h"

#include <stdlib.h>

enum status phases_post(struct phases *phases, const struct action *post, uint32_t slice, uint32_t record)
{
    TRY(GROW(phases->receive, phases->capacity, phases->count + 1));
    phases->receive[phases->count++] = (struct phase_receive){.peer = post->op.peer,
                                                              .lane = post->op.lane,
                                                              .round = post->op.round,
                                                              .slice = slice,
                                                              .sequence = post->sequence,
                                                              .record = record};
    return STATUS_OK;
}

bool phases_arrive(struct phases *phases, const struct action *post)
{
    for (size_t k = 0; k < phases->count; k++) {
        struct phase_receive *receive = &phases->receive[k];
        if (receive->peer == post->op.peer && receive->lane == post->op.lane && receive->sequence == post->sequence)
            return receive->has_arrived = true;
    }
    return false;
}

static bool share_phase(const struct phase_receive *a, const struct phase_receive *b)
{
    return a->round == b->round && a->lane == b->lane && a->slice == b->slice;
}

/* Find the oldest receive of each peer in the phase of receive `first`. Returns 0 if one of them is missing. */
static size_t find_phase(const struct phases *phases, size_t first, size_t index[PHASE_PEERS_MOST])
{
    size_t found = 0;
    for (size_t k = 0; k < phases->count && found < PHASE_PEERS_MOST; k++) {
        const struct phase_receive *receive = &phases->receive[k];
        bool belongs = share_phase(receive, &phases->receive[first]);
        for (size_t earlier = 0; earlier < found && belongs; earlier++)
            belongs = phases->receive[index[earlier]].peer != receive->peer;
        if (belongs && !receive->has_arrived)
            return 0;
        if (belongs)
            index[found++] = k;
    }
    return found;
}

size_t phases_take(struct phases *phases, struct phase_receive taken[PHASE_PEERS_MOST])
{
    size_t index[PHASE_PEERS_MOST], found = 0, kept = 0;
    for (size_t k = 0; k < phases->count && found == 0; k++)
        if (k == 0 || !share_phase(&phases->receive[k], &phases->receive[k - 1]))
            found = find_phase(phases, k, index);
    for (size_t k = 0; k < phases->count; k++) {
        const size_t removed = k - kept;
        if (removed < found && index[removed] == k)
            taken[removed] = phases->receive[k];
        else
            phases->receive[kept++] = phases->receive[k];
    }
    phases->count = kept;
    return found;
}

void phases_release(struct phases *phases)
{
    free(phases->receive);
    *phases = (struct phases){};
}
