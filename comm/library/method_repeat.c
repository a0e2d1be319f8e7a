/* method_repeat.c - one real worker performs its entries of a list of meetings (algos/plan/meetings.h), in order.
 *
 * All workers pass every STEP_END and JOIN at the same point of the list. So the caller's collectives at these turns
 * cannot deadlock with a meeting. A dead worker's process keeps running, and gets only these turns. */
#include <string.h>

#include "comm/exchange/meeting.h"
#include "comm/kernels/combine.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

struct repeat {
    int rank;
    float *vector[MAX_VECTORS]; /* NULL for state that the optimizer keeps */
    float *scratch;
    bool *alive;
    int *member;
    size_t next, end;                   /* the entries that remain in this step */
    const struct meetings_entry *entry; /* the current one, with its acts in `script` */
    struct script script;
    int act;
    struct {
        double rate; /* of this worker's last pass */
        uint64_t updates;
    } counts;
};

/* ---- meetings ---- */

struct visit {
    struct meeting meeting;
    float *vector;
};

static enum status run_visit(struct comm *comm, void *context)
{
    struct visit *visit = context;
    visit->meeting.comm = comm;
    return meeting_run(&visit->meeting, visit->vector);
}

static enum status attend(const chorale_method *method, struct meeting meeting, float *vector, size_t count)
{
    struct visit visit = {meeting, vector};
    const struct bucket whole = {.count = count};
    visit.meeting.bucket = &whole;
    visit.meeting.buckets = 1;
    return queue_submit(group_queue(method->group), &(struct call){.spec = "", .own = run_visit, .context = &visit},
                        nullptr);
}

static enum status meet(const chorale_method *method, struct repeat *repeat, bool copies, float *vector, size_t count)
{
    struct meeting meeting = {.request.wire = copies ? nullptr : method->encoding.wire,
                              .spares = method->plan->spares_weights};
    meeting_of_entry(repeat->entry, copies, repeat->member, &meeting);
    return attend(method, meeting, vector, count);
}

static enum status join(chorale_method *method, struct repeat *repeat)
{
    const struct meetings_entry *entry = repeat->entry;
    for (int v = 0; v < method->plan->vectors; v++)
        if (repeat->vector[v] != nullptr)
            TRY(meet(method, repeat, true, repeat->vector[v], method->facts.count));
    memcpy(repeat->scratch, &repeat->counts, sizeof repeat->counts);
    TRY(meet(method, repeat, true, repeat->scratch, sizeof repeat->counts / sizeof(float)));
    memcpy(&repeat->counts, repeat->scratch, sizeof repeat->counts);
    repeat->alive[entry->rank] = true;
    method->turn = (chorale_turn){.kind = CHORALE_JOIN, .rank = entry->rank, .donor = entry->source};
    return STATUS_OK;
}

static enum status repeat_exchange(chorale_method *method, int index, float *vector, float *, chorale_work **)
{
    return meet(method, method->workers, method->script.act[index].latest, vector, method->facts.count);
}

/* ---- acts ---- */

static enum status check_finite(const chorale_method *method, const struct repeat *repeat, int vector)
{
    return all_finite(repeat->vector[vector], method->facts.count) ? STATUS_OK : method_not_finite(method, vector);
}

static enum status run_sum(const chorale_method *method, struct repeat *repeat, const struct act *act)
{
    float factor[MAX_TERMS];
    const float *from[MAX_TERMS];
    for (int k = 0; k < act->terms; k++) {
        factor[k] = (float)act->term[k].factor;
        from[k] = repeat->vector[act->term[k].vector];
    }
    return combine_range(repeat->vector[act->vector], act->terms, factor, from, 0, method->facts.count)
               ? STATUS_OK
               : method_not_finite(method, act->vector);
}

static enum status offer(chorale_method *method, struct repeat *repeat, const struct act *act)
{
    chorale_turn *turn = &method->turn;
    *turn = (chorale_turn){.kind = CHORALE_PASS,
                           .rank = repeat->rank,
                           .step = repeat->entry->step,
                           .parameters = repeat->vector[PARAMETERS],
                           .gradient = repeat->vector[GRADIENT]};
    if (act->kind == ACT_PASS)
        return STATUS_OK;
    turn->kind = CHORALE_UPDATE;
    turn->number = ++repeat->counts.updates;
    turn->rate = repeat->counts.rate;
    turn->parameters = repeat->vector[act->vector];
    turn->gradient = repeat->vector[act->term[0].vector];
    turn->momentum = repeat->vector[MOMENTUM];
    turn->squares = repeat->vector[SQUARES];
    return check_finite(method, repeat, act->term[0].vector);
}

/* Returns STATUS_AGAIN if the entry has no further turn. */
static enum status run_acts(chorale_method *method, struct repeat *repeat)
{
    while (repeat->act < repeat->script.acts) {
        const struct act *act = &repeat->script.act[repeat->act++];
        if (method->lists_acts && act->kind != ACT_PASS) { /* A pass is an entry of its own. */
            method->script = repeat->script;
            method->turn = (chorale_turn){.kind = CHORALE_ACTS, .rank = repeat->rank, .step = repeat->entry->step};
            repeat->act = repeat->script.acts;
            return STATUS_OK;
        }
        if (act->kind == ACT_EXCHANGE)
            TRY(meet(method, repeat, act->latest, repeat->vector[act->vector], method->facts.count));
        else if (act->kind == ACT_COMBINE)
            TRY(run_sum(method, repeat, act));
        else
            return offer(method, repeat, act);
    }
    return STATUS_AGAIN;
}

/* ---- turns ---- */

static enum status repeat_begin(chorale_method *method)
{
    struct repeat *repeat = method->workers;
    const struct meetings *list = method->clock.meetings;
    repeat->end = method->finishes ? list->entries : meetings_after(list, method->step + 1);
    return STATUS_OK;
}

static enum status repeat_next(chorale_method *method)
{
    struct repeat *repeat = method->workers;
    if (method->turn.kind == CHORALE_PASS) {
        repeat->counts.rate = method->rate;
        if (!method->lists_acts)
            TRY(check_finite(method, repeat, GRADIENT));
    }
    for (;;) {
        const enum status status = run_acts(method, repeat);
        if (status != STATUS_AGAIN || repeat->next == repeat->end)
            return status;
        const struct meetings_entry *entry = repeat->entry = &method->clock.meetings->entry[repeat->next++];
        if (entry->kind == ENTRY_JOIN)
            return join(method, repeat);
        if (entry->kind == ENTRY_DEATH) {
            repeat->alive[entry->rank] = false;
        } else if (meetings_member(entry, repeat->rank) >= 0) {
            repeat->act = 0;
            TRY(meetings_script(method->plan, entry, repeat->counts.rate, &repeat->script));
        }
    }
}

/* ---- state ---- */

static const float *repeat_vector(const chorale_method *method, int, int vector)
{
    return ((const struct repeat *)method->workers)->vector[vector];
}

static bool repeat_is_alive(const chorale_method *method, int rank)
{
    const struct repeat *repeat = method->workers;
    return rank == repeat->rank && repeat->alive[rank];
}

static enum status repeat_average(chorale_method *method, size_t offset, size_t count, float *slice)
{
    struct repeat *repeat = method->workers;
    struct meeting meeting = {.request = {.name = "average model", .op = REDUCE_AVG}, .member = repeat->member};
    for (int rank = 0; rank < method->facts.workers; rank++)
        if (repeat->alive[rank])
            repeat->member[meeting.members++] = rank;
    if (!method->lists_acts)
        memcpy(slice, repeat->vector[PARAMETERS] + offset, count * sizeof *slice);
    TRY(attend(method, meeting, slice, count));
    if (meeting.members == method->facts.workers)
        return STATUS_OK;
    return chorale_broadcast(method->group, nullptr, slice, count * sizeof *slice, repeat->member[0], nullptr);
}

static enum status repeat_assign(chorale_method *method, const float *parameters)
{
    memmove(((struct repeat *)method->workers)->vector[PARAMETERS], parameters, method->facts.count * sizeof(float));
    return STATUS_OK;
}

static struct counters repeat_counters(chorale_method *method, int)
{
    return (struct counters){&((struct repeat *)method->workers)->counts.updates, nullptr};
}

/* ---- open, close ---- */

static enum status repeat_open(chorale_method *method, const float *start)
{
    const size_t workers = (size_t)method->facts.workers, bytes = method->facts.count * sizeof(float);
    struct repeat *repeat;
    TRY(NEW_IN(&method->memory, repeat, 1));
    method->workers = repeat;
    repeat->rank = chorale_rank(method->group);
    TRY(NEW_IN(&method->memory, repeat->alive, workers));
    TRY(NEW_IN(&method->memory, repeat->member, workers));
    for (size_t rank = 0; rank < workers; rank++)
        repeat->alive[rank] = true;
    TRY(NEW_IN(&method->memory, repeat->scratch, sizeof repeat->counts / sizeof(float)));
    if (method->lists_acts)
        return STATUS_OK;
    for (int v = 0; v < method->plan->vectors; v++)
        if (method_has_vector(method, v))
            TRY(method_allocate(method, &repeat->vector[v]));
    memcpy(repeat->vector[PARAMETERS], start, bytes);
    TRY(chorale_broadcast(method->group, nullptr, repeat->vector[PARAMETERS], bytes, 0, nullptr));
    for (int v = OWN; v < method->plan->vectors; v++)
        if (plan_starts_as_parameters(method->plan, v))
            memcpy(repeat->vector[v], repeat->vector[PARAMETERS], bytes);
    return STATUS_OK;
}

static void repeat_close(chorale_method *method)
{
    const struct repeat *repeat = method->workers;
    /* After a failure, transfers may still use the vectors, so chorale_close() frees them. */
    for (int v = 0; v < MAX_VECTORS && !group_has_failed(method->group); v++)
        chorale_free(method->group, repeat->vector[v]);
}

const struct workers_ops repeat_ops = {.open = repeat_open,
                                       .close = repeat_close,
                                       .begin = repeat_begin,
                                       .next = repeat_next,
                                       .vector = repeat_vector,
                                       .is_alive = repeat_is_alive,
                                       .average = repeat_average,
                                       .assign = repeat_assign,
                                       .exchange = repeat_exchange,
                                       .counters = repeat_counters};
