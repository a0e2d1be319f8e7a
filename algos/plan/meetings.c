/* meetings.c - builds a list of meetings. The event loop and the file reader both add entries here, so both get the same
 * checks and the same derived fields. */
#include "algos/plan/meetings.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

/* ---- following a list ---- */

size_t meetings_after(const struct meetings *list, uint64_t steps)
{
    size_t low = 0, high = list->finish_at;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (list->entry[middle].passes + (list->entry[middle].kind == ENTRY_PASS) > steps * (uint64_t)list->workers)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

int meetings_member(const struct meetings_entry *entry, int rank)
{
    for (int i = 0; i < entry->members; i++)
        if (entry->member[i].rank == rank)
            return i;
    return -1;
}

enum status meetings_script(const struct method_plan *plan, const struct meetings_entry *entry, double rate,
                            struct script *script)
{
    script->acts = 0;
    if (entry->acts == 0)
        return STATUS_OK;
    TRY(plan_script(plan, entry->rank, (struct plan_step){entry->step, rate, entry->finishes, entry->round}, script));
    if (entry->first_act + entry->acts > script->acts)
        return fail(STATUS_INTERNAL, "%s: step %llu has fewer operations than the list of events expects",
                    plan->method->name, (unsigned long long)entry->step);
    memmove(script->act, script->act + entry->first_act, (size_t)entry->acts * sizeof script->act[0]);
    script->acts = entry->acts;
    return STATUS_OK;
}

enum status meetings_shape(int members, struct shape **shape)
{
    struct spec spec;
    struct layout layout = {};
    TRY(spec_parse(MEETING_ALLREDUCE, &spec));
    enum status status = layout_flat(members, &layout);
    if (status >= 0)
        status = spec_shape(&spec, &layout, 0, 0, shape);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

/* ---- the workers' positions ---- */

/* Let the entry begin at the worker's next act. */
static void locate(const struct meetings *list, int rank, struct meetings_entry *entry)
{
    const struct meetings_worker *worker = &list->worker[rank];
    entry->rank = rank;
    entry->first_act = worker->act;
    entry->round = worker->round;
    entry->finishes = list->finishing;
    entry->step = list->finishing ? list->steps : worker->steps - 1;
    entry->rate_step = list->finishing ? list->steps - 1 : worker->rate_step;
}

enum status meetings_pending(const struct meetings *list, const struct method_plan *plan, int rank,
                             struct script *script)
{
    struct meetings_entry rest = {.acts = list->worker[rank].acts - list->worker[rank].act};
    locate(list, rank, &rest);
    return meetings_script(plan, &rest, 1, script);
}

bool meetings_has_pass(const struct meetings *list, const struct method_plan *plan, int rank)
{
    if (list->finishing || list->closed)
        return false;
    if (plan->lockstep || list->bounded)
        return list->worker[rank].steps < list->steps;
    return list->passes / (uint64_t)list->workers < list->steps;
}

/* Count the exchanges, or the other acts, with which a script begins. */
static int leading(const struct script *script, bool exchanges)
{
    int acts = 0;
    while (acts < script->acts && (script->act[acts].kind == ACT_EXCHANGE) == exchanges)
        acts++;
    return acts;
}

int meetings_living(const struct meetings *list)
{
    int count = 0;
    for (int rank = 0; rank < list->workers; rank++)
        count += list->worker[rank].alive;
    return count;
}

/* ---- entries of one worker ---- */

static enum status add_pass(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry)
{
    struct meetings_worker *worker = &list->worker[entry->rank];
    struct script script;
    if (worker->act < worker->acts)
        return fail(STATUS_USAGE, "worker %d begins a pass before its previous step is complete", entry->rank);
    if (!meetings_has_pass(list, plan, entry->rank))
        return fail(STATUS_USAGE, "worker %d begins a pass after the last one of the run", entry->rank);
    TRY(plan_script(plan, entry->rank, (struct plan_step){.step = worker->steps, .rate = 1}, &script));
    if (script.act[0].kind != ACT_PASS)
        return fail(STATUS_INTERNAL, "%s: with a partner selection rule, each step must begin with its pass",
                    plan->method->name);
    worker->rate_step = plan->lockstep ? worker->steps : list->passes / (uint64_t)list->workers;
    worker->steps++;
    worker->act = 0;
    worker->acts = script.acts;
    locate(list, entry->rank, entry);
    entry->acts = worker->act = 1;
    entry->batch = worker->passes++;
    list->passes++;
    return STATUS_OK;
}

static enum status add_acts(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry)
{
    struct script script;
    TRY(meetings_pending(list, plan, entry->rank, &script));
    if (entry->acts < 1 || entry->acts > leading(&script, false))
        return fail(STATUS_USAGE, "worker %d performs %d operation%s, but has %d before its next pass or exchange",
                    entry->rank, entry->acts, plural((size_t)entry->acts), leading(&script, false));
    locate(list, entry->rank, entry);
    list->worker[entry->rank].act += entry->acts;
    return STATUS_OK;
}

static enum status add_death(struct meetings *list, const struct meetings_entry *entry)
{
    if (meetings_living(list) == 1)
        return fail(STATUS_USAGE, "worker %d dies, and no worker is left", entry->rank);
    list->worker[entry->rank].alive = false;
    return STATUS_OK;
}

static enum status add_join(struct meetings *list, struct meetings_entry *entry, struct meeting_member *member)
{
    struct meeting_member *joiner = &member[member[0].rank == entry->source];
    struct meetings_worker *worker = &list->worker[joiner->rank];
    const uint64_t passes = worker->passes;
    if (worker->alive)
        return fail(STATUS_USAGE, "worker %d joins, but it is alive", joiner->rank);
    *worker = list->worker[entry->source];
    worker->passes = passes;
    joiner->behind = true;
    entry->rank = joiner->rank;
    return STATUS_OK;
}

/* ---- meetings ---- */

static enum status check_attendance(const struct meetings *list, const struct method_plan *plan,
                                    const struct meetings_entry *entry)
{
    const struct gathering *gathering = plan->gathering->gathering;
    const int quorum = list->tolerant ? 1 : plan->quorum; /* A join can raise the quorum while a meeting runs. */
    const int needed = list->finishing ? meetings_living(list) : quorum;
    int arrived = 0;
    for (int i = 0; i < entry->members; i++)
        arrived += !entry->member[i].visited;
    if (arrived < needed)
        return fail(STATUS_USAGE, "the exchange needs %d worker%s, but %d came", needed, plural((size_t)needed),
                    arrived);
    if ((gathering->style == GATHERS_ARRIVED && arrived < entry->members) ||
        (gathering->style == GATHERS_NEWEST && arrived > needed))
        return fail(STATUS_USAGE, "%s starts no exchange in which %d of %d members are visited", gathering->name,
                    entry->members - arrived, entry->members);
    return STATUS_OK;
}

/* Move a worker past its exchanges. The first worker to come sets the entry's acts and lists them in `agreed`. */
static enum status attend(struct meetings *list, const struct method_plan *plan, int rank, struct meetings_entry *entry,
                          struct script *agreed)
{
    struct script own;
    TRY(meetings_pending(list, plan, rank, &own));
    own.acts = leading(&own, true);
    if (own.acts == 0)
        return fail(STATUS_USAGE, "worker %d has partners, but its next operation is not an exchange", rank);
    for (int i = 0; i < own.acts; i++)
        own.act[i].turn = 0;
    if (agreed->acts == 0) {
        locate(list, rank, entry);
        entry->acts = agreed->acts = own.acts;
        memcpy(agreed->act, own.act, (size_t)own.acts * sizeof own.act[0]);
    }
    if (!scripts_equal(agreed, &own))
        return fail(STATUS_USAGE, "workers %d and %d meet, but exchange different vectors", entry->rank, rank);
    list->worker[rank].act += own.acts;
    return STATUS_OK;
}

static enum status add_meeting(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry,
                               struct meeting_member *member)
{
    struct script agreed;
    agreed.acts = 0;
    TRY(check_attendance(list, plan, entry));
    entry->source = member[0].rank;
    for (int i = 1; i < entry->members; i++)
        if (list->worker[member[i].rank].round > list->worker[entry->source].round)
            entry->source = member[i].rank;
    const uint64_t highest = list->worker[entry->source].round;
    for (int i = 0; i < entry->members; i++) {
        if (member[i].visited)
            continue;
        TRY(attend(list, plan, member[i].rank, entry, &agreed));
        member[i].behind = plan->facts.uses_latest && list->worker[member[i].rank].round < highest;
        list->worker[member[i].rank].round = highest + 1;
    }
    return STATUS_OK;
}

/* ---- the list ---- */

static enum status check_time(const struct meetings *list, double time_s)
{
    if (!isfinite(time_s) || time_s < list->latest_s)
        return fail(STATUS_USAGE, "the time is infinite, or earlier than that of the previous event");
    return STATUS_OK;
}

static enum status check_members(const struct meetings *list, const struct meetings_entry *entry)
{
    const bool joins = entry->kind == ENTRY_JOIN;
    if (entry->kind == ENTRY_MEETING ? entry->members < 1 : entry->members != 1 + joins)
        return fail(STATUS_USAGE, "the event cannot have %d members", entry->members);
    if (joins && meetings_member(entry, entry->source) < 0)
        return fail(STATUS_USAGE, "the source of a join must be one of its members");
    if (list->finishing && (joins || (entry->kind == ENTRY_DEATH && !list->tolerant)))
        return fail(STATUS_USAGE, "a worker dies or joins during the final operations");
    for (int i = 0; i < entry->members; i++) {
        const int rank = entry->member[i].rank;
        if (rank < 0 || rank >= list->workers)
            return fail(STATUS_USAGE, "worker %d does not exist", rank);
        if (i > 0 && rank <= entry->member[i - 1].rank)
            return fail(STATUS_USAGE, "worker %d is named twice or out of order", rank);
        if (!list->worker[rank].alive && (!joins || rank == entry->source))
            return fail(STATUS_USAGE, "worker %d is dead", rank);
    }
    return STATUS_OK;
}

static enum status apply(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry,
                         struct meeting_member *member)
{
    switch (entry->kind) {
    case ENTRY_PASS:
        return add_pass(list, plan, entry);
    case ENTRY_ACTS:
        return add_acts(list, plan, entry);
    case ENTRY_MEETING:
        return add_meeting(list, plan, entry, member);
    case ENTRY_DEATH:
        return add_death(list, entry);
    default:
        return add_join(list, entry, member);
    }
}

static void close_if_complete(struct meetings *list, const struct meetings_entry *entry)
{
    for (int i = 0; list->bounded && i < entry->members; i++) {
        const struct meetings_worker *worker = &list->worker[entry->member[i].rank];
        list->closed = list->closed || (worker->steps == list->steps && worker->act == worker->acts);
    }
}

enum status meetings_add(struct meetings *list, const struct method_plan *plan, struct meetings_entry entry)
{
    struct meeting_member *member;
    TRY(check_time(list, entry.time_s));
    TRY(check_members(list, &entry));
    TRY(GROW_IN(&list->memory, list->entry, list->capacity, list->entries + 1));
    TRY(NEW(member, (size_t)entry.members));
    for (int i = 0; i < entry.members; i++)
        member[i] = (struct meeting_member){.rank = entry.member[i].rank, .visited = entry.member[i].visited};
    entry.member = entry.owned_member = member;
    entry.rank = member[0].rank;
    entry.passes = list->passes;
    const enum status status = apply(list, plan, &entry, member);
    if (status < 0) {
        free(member);
        return status;
    }
    list->entry[list->entries++] = entry;
    list->latest_s = entry.time_s;
    close_if_complete(list, &entry);
    return STATUS_OK;
}

enum status meetings_preview(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry,
                             struct meeting_member *member)
{
    struct meetings_worker *before;
    entry->member = member;
    TRY(check_members(list, entry));
    TRY(NEW(before, (size_t)entry->members));
    for (int i = 0; i < entry->members; i++)
        before[i] = list->worker[member[i].rank];
    const enum status status = apply(list, plan, entry, member);
    for (int i = 0; i < entry->members; i++)
        list->worker[member[i].rank] = before[i];
    free(before);
    return status;
}

void meetings_forget(struct meetings *list, size_t entries)
{
    if (entries == 0)
        return;
    for (size_t i = 0; i < entries; i++)
        free(list->entry[i].owned_member);
    list->entries -= entries;
    list->finish_at -= list->finish_at < entries ? list->finish_at : entries;
    memmove(list->entry, list->entry + entries, list->entries * sizeof *list->entry);
}

static enum status check_position(const struct meetings *list, const struct method_plan *plan, int rank)
{
    const struct meetings_worker *worker = &list->worker[rank];
    struct script script = {.acts = 0};
    if (plan->lockstep && worker->steps > list->steps)
        return fail(STATUS_USAGE, "worker %d has already begun %llu steps: raise the length of the run", rank,
                    (unsigned long long)worker->steps);
    if (worker->steps > 0)
        TRY(plan_script(plan, rank, (struct plan_step){.step = worker->steps - 1, .rate = 1}, &script));
    const bool is_in_step = worker->acts == script.acts && worker->act >= 0 && worker->act <= worker->acts;
    if (!is_in_step || worker->rate_step >= list->steps)
        return fail(STATUS_USAGE, "worker %d is at a point that the method does not have", rank);
    return STATUS_OK;
}

enum status meetings_continue(struct meetings *list, const struct method_plan *plan,
                              const struct meetings_worker *worker, double time_s)
{
    TRY(check_time(list, time_s));
    list->latest_s = time_s;
    for (int rank = 0; rank < list->workers; rank++) {
        list->worker[rank] = worker[rank];
        list->passes += worker[rank].passes;
        TRY(check_position(list, plan, rank));
    }
    return STATUS_OK;
}

void meetings_adopt(struct meetings *list, const struct meetings *other)
{
    memcpy(list->worker, other->worker, (size_t)list->workers * sizeof *list->worker);
    list->steps = other->steps;
    list->passes = other->passes;
    list->latest_s = other->latest_s;
    list->finishing = other->finishing;
    list->bounded = other->bounded;
    list->closed = other->closed;
}

enum status meetings_finish(struct meetings *list, const struct method_plan *plan)
{
    struct script script;
    if (list->finishing)
        return fail(STATUS_USAGE, "the final operations begin twice");
    for (int rank = 0; rank < list->workers; rank++) {
        if (!list->worker[rank].alive)
            continue;
        TRY(meetings_pending(list, plan, rank, &script));
        const bool waits_for_quorum = leading(&script, true) > 0 && plan->quorum > 1 && !plan->lockstep;
        if (meetings_has_pass(list, plan, rank) || (script.acts > 0 && !waits_for_quorum))
            return fail(STATUS_USAGE, "the final operations begin before worker %d has finished its steps", rank);
        TRY(plan_script(plan, rank, (struct plan_step){.step = list->steps, .rate = 1, .finishes = true}, &script));
        list->worker[rank].act = 0;
        list->worker[rank].acts = script.acts;
    }
    list->finishing = true;
    list->finish_at = list->entries;
    return STATUS_OK;
}

enum status meetings_end(struct meetings *list, double end_s)
{
    TRY(check_time(list, end_s));
    for (int rank = 0; rank < list->workers; rank++)
        if (list->worker[rank].alive && (!list->finishing || list->worker[rank].act < list->worker[rank].acts))
            return fail(STATUS_USAGE, "the run ends before the final operations of worker %d", rank);
    list->end_s = end_s;
    return STATUS_OK;
}

static enum status set_up(struct meetings *list, const struct text *method)
{
    char *name;
    TRY(text_check(method));
    TRY(NEW_IN(&list->memory, name, method->length + 1));
    list->method = memcpy(name, text_string(method), method->length + 1);
    TRY(NEW_IN(&list->memory, list->worker, (size_t)list->workers));
    for (int rank = 0; rank < list->workers; rank++)
        list->worker[rank].alive = true;
    return STATUS_OK;
}

enum status meetings_create(const struct method_plan *plan, uint64_t steps, struct meetings **list)
{
    struct text method = {};
    *list = nullptr;
    if (plan->gathering == nullptr || steps == 0)
        return fail(STATUS_USAGE, "a list of events needs at least one step of a method with a partner selection rule");
    TRY(NEW(*list, 1));
    **list =
        (struct meetings){.workers = plan->layout.workers, .steps = steps, .threads = 1, .tolerant = plan->tolerant};
    spec_canonical(&plan->spec, &method);
    const enum status status = set_up(*list, &method);
    text_release(&method);
    if (status < 0) {
        meetings_destroy(*list);
        *list = nullptr;
    }
    return status;
}

void meetings_destroy(struct meetings *list)
{
    if (list == nullptr)
        return;
    meetings_forget(list, list->entries);
    region_release(&list->memory);
    free(list);
}
