/* matching.c - see matching.h.
 *
 * A worker performs each act as soon as no pass or meeting holds its vectors. Passes and meetings enter the list when
 * they begin, so a death does not undo them. Only a tolerant run of real workers proposes its meetings first.
 * Waking a worker too often is harmless, so no event is ever cancelled. */
#include "algos/plan/matching.h"

#include <math.h>
#include <stdlib.h>

#include "base/event_queue.h"
#include "base/rng.h"

#define BIT(vector) (UINT32_C(1) << (vector))
constexpr int NAMED_WORKERS = 16;

/* Events of one moment run in this order. The gathering is asked after them, so that visits cannot keep a worker from
 * its acts. */
enum happening { DEATH_OR_JOIN, WAKE };

/* An end that a real worker has not reported yet is INFINITY. */
struct runner {
    double pass_end_s; /* the end of the worker's latest pass */
    double free_s;     /* the end of its latest transfer */
    uint32_t held;     /* a transfer holds these vectors until held_s */
    double held_s;
    bool waits;   /* it has come to a meeting that has not begun, or that is only proposed */
    bool applies; /* it is dead, and waits for a source to join from */
    struct part {
        int first;    /* the lowest member, which identifies the proposal */
        int source;   /* of a join; -1 in a meeting */
        bool is_open; /* the worker is in a proposal */
        bool visited;
        bool has_reported;
    } part;
};

struct matching {
    struct matching_request request;
    const struct method_plan *plan;
    struct meetings *list;
    struct region memory;
    struct event_queue events;
    struct matching_state progress;
    double now_s;
    uint64_t most_passes;
    int workers, waiters, joiners;
    bool has_passed; /* a pass has begun since matching_allow() */

    /* Each array has room for all workers. */
    struct runner *runner;
    struct gathering_arrival *waiter, *arrived; /* all that wait, and the free ones among them */
    struct gathering_worker *state;
    enum attendance *attends;
    struct meeting_member *member;
};

static enum status schedule(struct matching *loop, enum happening kind, double time_s, int record)
{
    return event_queue_push(&loop->events, time_s, kind, kind, (uint32_t)record);
}

static enum status wake_at(struct matching *loop, int rank, double end_s)
{
    if (loop->request.times != nullptr)
        return schedule(loop, WAKE, end_s, rank);
    loop->progress.unreported++;
    return STATUS_OK;
}

/* Return when the loop hears that a worker has ended the newest entry. */
static double heard_s(const struct matching *loop, int rank, double end_s)
{
    const uint64_t key = rng_key(loop->request.seed, "report", (uint64_t)rank, 0);
    return end_s + loop->request.report_s * rng_uniform(key, loop->list->entries);
}

static enum status record(struct matching *loop, enum entry_kind kind, int rank, int acts)
{
    const struct meeting_member member = {.rank = rank};
    const struct meetings_entry entry = {
        .kind = kind, .members = 1, .member = &member, .acts = acts, .time_s = loop->now_s};
    return meetings_add(loop->list, loop->plan, entry);
}

static struct meetings_entry *last_entry(const struct matching *loop)
{
    return &loop->list->entry[loop->list->entries - 1];
}

/* ---- proposals ---- */

static enum status propose(struct matching *loop, const struct meetings_entry *entry, uint32_t vectors)
{
    for (int i = 0; i < entry->members; i++) {
        struct runner *runner = &loop->runner[entry->member[i].rank];
        runner->part = (struct part){.first = entry->member[0].rank,
                                     .source = entry->kind == ENTRY_JOIN ? entry->source : -1,
                                     .is_open = true,
                                     .visited = entry->member[i].visited};
        runner->held = vectors;
        runner->held_s = runner->free_s = INFINITY;
        loop->progress.unreported++;
    }
    return loop->request.propose(loop->request.context, entry);
}

/* Put the proposal of a worker into loop->member. Returns 0 if a member has not reported yet. */
static int complete_members(const struct matching *loop, const struct part *own)
{
    int members = 0;
    for (int rank = own->first; rank < loop->workers; rank++) {
        const struct part *part = &loop->runner[rank].part;
        if (!part->is_open || part->first != own->first)
            continue;
        if (!part->has_reported)
            return 0;
        loop->member[members++] = (struct meeting_member){.rank = rank, .visited = part->visited};
    }
    return members;
}

static enum status commit_if_complete(struct matching *loop, struct part own, double now_s)
{
    const struct meetings_entry entry = {.kind = own.source >= 0 ? ENTRY_JOIN : ENTRY_MEETING,
                                         .members = complete_members(loop, &own),
                                         .member = loop->member,
                                         .source = own.source >= 0 ? own.source : 0,
                                         .time_s = now_s};
    if (entry.members == 0)
        return STATUS_OK;
    TRY(meetings_add(loop->list, loop->plan, entry));
    for (int i = 0; i < entry.members; i++) {
        struct runner *runner = &loop->runner[entry.member[i].rank];
        runner->part.is_open = false;
        runner->waits = runner->waits && entry.member[i].visited;
        runner->held_s = runner->free_s = now_s;
        TRY(schedule(loop, WAKE, now_s, entry.member[i].rank));
    }
    return STATUS_OK;
}

/* A stale copy could fork the vectors of emit_latest(), so their round comes first. */
static bool is_most_advanced(const struct matching *loop, int rank)
{
    const struct meetings_worker *own = &loop->list->worker[rank];
    for (const struct meetings_worker *other = loop->list->worker; other < loop->list->worker + loop->workers;
         other++) {
        const bool round_decides = loop->plan->facts.uses_latest && other->round != own->round;
        if (other->alive && (round_decides ? other->round > own->round : other->steps > own->steps))
            return false;
    }
    return true;
}

/* A repeat pauses right before a pass, so a pass must be the first entry after a pause. A bounded list has no repeat. */
static bool can_be_source(const struct matching *loop, int rank)
{
    const bool may_join = (loop->has_passed || loop->list->bounded) && !loop->list->finishing;
    return loop->joiners > 0 && may_join && loop->runner[rank].free_s <= loop->now_s && is_most_advanced(loop, rank);
}

static enum status propose_join(struct matching *loop, int source)
{
    int rank = 0;
    while (!loop->runner[rank].applies)
        rank++;
    loop->runner[rank].applies = false;
    loop->joiners--;
    const struct meeting_member member[] = {{.rank = rank < source ? rank : source},
                                            {.rank = rank < source ? source : rank}};
    const struct meetings_entry entry = {
        .kind = ENTRY_JOIN, .members = 2, .member = member, .source = source, .time_s = loop->now_s};
    return propose(loop, &entry, UINT32_MAX);
}

void matching_admit(struct matching *loop, int rank)
{
    loop->runner[rank].applies = true;
    loop->joiners++;
}

void matching_expect_pass(struct matching *loop, int rank)
{
    loop->runner[rank].pass_end_s = INFINITY;
    loop->progress.unreported++;
}

/* ---- a worker's own acts ---- */

static uint32_t vectors_of(const struct act *act)
{
    uint32_t vectors = BIT(act->vector) | (act->kind == ACT_UPDATE ? BIT(MOMENTUM) | BIT(SQUARES) : 0);
    for (int k = 0; k < act->terms; k++)
        vectors |= BIT(act->term[k].vector);
    return vectors;
}

static bool may_use(const struct matching *loop, int rank, uint32_t vectors)
{
    const struct runner *runner = &loop->runner[rank];
    return (runner->pass_end_s <= loop->now_s || (vectors & BIT(GRADIENT)) == 0) &&
           (runner->held_s <= loop->now_s || (vectors & runner->held) == 0);
}

static bool may_compute(const struct matching *loop, int rank, const struct act *act)
{
    const bool is_busy = loop->request.times == nullptr && loop->runner[rank].pass_end_s > loop->now_s;
    return act->kind != ACT_EXCHANGE && !is_busy && may_use(loop, rank, vectors_of(act));
}

static enum status begin_pass(struct matching *loop, int rank)
{
    const struct matching_times *times = loop->request.times;
    double end_s = times != nullptr ? loop->now_s : (double)INFINITY;
    TRY(record(loop, ENTRY_PASS, rank, 1));
    loop->has_passed = true;
    if (times != nullptr)
        TRY(times->pass(loop->request.context, last_entry(loop), &end_s));
    loop->runner[rank].pass_end_s = heard_s(loop, rank, end_s);
    TRY(schedule(loop, WAKE, loop->now_s, rank)); /* Its next acts may not need the gradient. */
    return wake_at(loop, rank, loop->runner[rank].pass_end_s);
}

static enum status try_pass(struct matching *loop, int rank)
{
    if (!may_use(loop, rank, BIT(PARAMETERS) | BIT(GRADIENT)))
        return STATUS_OK;
    if (can_be_source(loop, rank))
        return propose_join(loop, rank);
    if (!meetings_has_pass(loop->list, loop->plan, rank))
        loop->request.runs_out(loop->request.context, loop->now_s);
    else if (loop->list->passes >= loop->most_passes)
        loop->progress.withholds = true;
    else
        return begin_pass(loop, rank);
    return STATUS_OK;
}

static void try_arrival(struct matching *loop, int rank, const struct act *act, const struct act *end)
{
    const struct meetings_worker *worker = &loop->list->worker[rank];
    for (; act < end && act->kind == ACT_EXCHANGE; act++)
        if (!may_use(loop, rank, vectors_of(act)))
            return;
    const uint64_t key = rng_key(loop->request.seed, "meeting", (uint64_t)rank, worker->passes);
    loop->waiter[loop->waiters++] =
        (struct gathering_arrival){rank, loop->now_s, rng_uniform(key, (uint64_t)worker->act)};
    loop->runner[rank].waits = true;
}

static enum status wake(struct matching *loop, int rank)
{
    struct script script;
    int acts = 0;
    if (!loop->list->worker[rank].alive || loop->runner[rank].waits)
        return STATUS_OK;
    TRY(meetings_pending(loop->list, loop->plan, rank, &script));
    while (acts < script.acts && may_compute(loop, rank, &script.act[acts]))
        acts++;
    if (acts > 0)
        TRY(record(loop, ENTRY_ACTS, rank, acts));
    if (acts == script.acts)
        return try_pass(loop, rank);
    if (script.act[acts].kind == ACT_EXCHANGE)
        try_arrival(loop, rank, script.act + acts, script.act + script.acts);
    return STATUS_OK;
}

/* ---- meetings ---- */

static void remove_waiter(struct matching *loop, int rank)
{
    int kept = 0;
    for (int k = 0; k < loop->waiters; k++)
        if (loop->waiter[k].rank != rank)
            loop->waiter[kept++] = loop->waiter[k];
    loop->waiters = kept;
}

static void stop_waiting(struct matching *loop, int rank)
{
    remove_waiter(loop, rank);
    loop->runner[rank].waits = false;
}

static enum status hold(struct matching *loop, int rank, uint32_t vectors, double end_s)
{
    struct runner *runner = &loop->runner[rank];
    runner->held = vectors;
    runner->held_s = runner->free_s = end_s;
    return wake_at(loop, rank, end_s);
}

static uint32_t vectors_in(const struct script *script)
{
    uint32_t vectors = 0;
    for (int i = 0; i < script->acts; i++)
        vectors |= vectors_of(&script->act[i]);
    return vectors;
}

/* The members that have come keep their positions in the list, so they must not be woken until the meeting is in it. */
static enum status propose_meeting(struct matching *loop, int members)
{
    struct meetings_entry entry = {.kind = ENTRY_MEETING, .members = members, .time_s = loop->now_s};
    struct script script;
    TRY(meetings_preview(loop->list, loop->plan, &entry, loop->member));
    TRY(meetings_script(loop->plan, &entry, 1, &script));
    for (int i = 0; i < members; i++)
        if (!entry.member[i].visited)
            remove_waiter(loop, entry.member[i].rank);
    loop->progress.gather_s = loop->now_s;
    return propose(loop, &entry, vectors_in(&script));
}

static enum status meet(struct matching *loop, int members)
{
    const struct meetings_entry entry = {
        .kind = ENTRY_MEETING, .members = members, .member = loop->member, .time_s = loop->now_s};
    const struct matching_times *times = loop->request.times;
    struct script script;
    double end_s = times != nullptr ? loop->now_s : (double)INFINITY;
    int copies = 0;
    TRY(meetings_add(loop->list, loop->plan, entry));
    TRY(meetings_script(loop->plan, last_entry(loop), 1, &script));
    const uint32_t vectors = vectors_in(&script);
    for (int i = 0; i < script.acts; i++)
        copies += script.act[i].latest;
    if (times != nullptr)
        TRY(times->transfer(loop->request.context, last_entry(loop), script.acts - copies, copies, &end_s));
    for (int i = 0; i < members; i++) {
        if (!entry.member[i].visited)
            stop_waiting(loop, entry.member[i].rank);
        TRY(hold(loop, entry.member[i].rank, vectors, heard_s(loop, entry.member[i].rank, end_s)));
    }
    loop->progress.gather_s = loop->now_s;
    return STATUS_OK;
}

static struct gathering_input observe(struct matching *loop)
{
    struct gathering_input now = {.options = &loop->plan->gathering->options,
                                  .arrived = loop->arrived,
                                  .worker = loop->state,
                                  .workers = loop->workers,
                                  .now_s = loop->now_s};
    for (int rank = 0; rank < loop->workers; rank++) {
        const struct meetings_worker *worker = &loop->list->worker[rank];
        const bool is_free = worker->alive && loop->runner[rank].free_s <= loop->now_s;
        loop->state[rank] =
            (struct gathering_worker){worker->alive, is_free, is_free && loop->runner[rank].waits, worker->round};
        loop->attends[rank] = ATTENDS_NOT;
        now.living += worker->alive;
    }
    for (int k = 0; k < loop->waiters; k++)
        if (loop->state[loop->waiter[k].rank].free)
            loop->arrived[now.arrivals++] = loop->waiter[k];
    now.quorum = plan_quorum(loop->plan, now.living);
    return now;
}

/* The rule for the final acts. */
static double gather_all(const struct gathering_input *now, enum attendance *attends)
{
    for (int k = 0; now->arrivals == now->living && k < now->arrivals; k++)
        attends[now->arrived[k].rank] = ATTENDS_ARRIVED;
    return 0;
}

static enum status gather(struct matching *loop)
{
    const struct gathering *gathering = loop->plan->gathering->gathering;
    const struct gathering_input now = observe(loop);
    int members = 0;
    loop->progress.gather_s = INFINITY;
    if (now.arrivals == 0)
        return STATUS_OK;
    const double again_s = (loop->list->finishing ? gather_all : gathering->gather)(&now, loop->attends);
    if (again_s > loop->now_s)
        loop->progress.gather_s = again_s;
    for (int rank = 0; rank < loop->workers; rank++) {
        const bool visited = loop->attends[rank] == ATTENDS_VISITED;
        if (loop->attends[rank] == ATTENDS_NOT)
            continue;
        if (visited ? !now.worker[rank].free : !now.worker[rank].waits)
            return fail(STATUS_INTERNAL, "the partner selection rule %s chose worker %d, which %s", gathering->name,
                        rank, visited ? "is not free" : "has not arrived");
        loop->member[members++] = (struct meeting_member){.rank = rank, .visited = visited};
    }
    if (members == 0)
        return STATUS_OK;
    return loop->request.propose != nullptr ? propose_meeting(loop, members) : meet(loop, members);
}

/* ---- deaths and joins ---- */

/* Draw a living worker. A stale copy could fork the vectors of emit_latest(), so those need the highest round. */
static int draw_source(const struct matching *loop, uint64_t key)
{
    uint64_t highest = 0, candidates = 0;
    int source = 0;
    for (int rank = 0; rank < loop->workers; rank++) {
        const struct meetings_worker *worker = &loop->list->worker[rank];
        const uint64_t round = loop->plan->facts.uses_latest ? worker->round : 0;
        if (!worker->alive || round < highest)
            continue;
        candidates = round > highest ? 1 : candidates + 1;
        highest = round;
        if (rng_below(key, (uint64_t)rank, candidates) == 0)
            source = rank;
    }
    return source;
}

/* The source keeps computing while it sends a snapshot, but attends no meeting. */
static enum status join(struct matching *loop, int rank, uint32_t number)
{
    const int source = draw_source(loop, rng_key(loop->request.seed, "join", number, 0));
    const struct meeting_member member[] = {{.rank = rank < source ? rank : source},
                                            {.rank = rank < source ? source : rank}};
    const struct meetings_entry entry = {
        .kind = ENTRY_JOIN, .members = 2, .member = member, .source = source, .time_s = loop->now_s};
    double end_s = fmax(loop->now_s, loop->runner[source].free_s);
    const int copies = loop->plan->vectors - !loop->plan->facts.uses_squares;
    TRY(meetings_add(loop->list, loop->plan, entry));
    TRY(loop->request.times->transfer(loop->request.context, last_entry(loop), 0, copies, &end_s));
    loop->runner[source].free_s = end_s;
    loop->runner[rank] = (struct runner){.pass_end_s = fmax(loop->now_s, loop->runner[source].pass_end_s)};
    TRY(schedule(loop, WAKE, loop->runner[rank].pass_end_s, rank));
    return hold(loop, rank, UINT32_MAX, end_s);
}

bool matching_has_work(const struct matching *loop)
{
    for (int rank = 0; rank < loop->workers; rank++) {
        const struct meetings_worker *worker = &loop->list->worker[rank];
        if (worker->alive &&
            (meetings_has_pass(loop->list, loop->plan, rank) || (loop->plan->lockstep && worker->act < worker->acts)))
            return true;
    }
    return false;
}

static enum status die_or_join(struct matching *loop, uint32_t number)
{
    const struct inject_event *event = &loop->request.inject->event[number];
    if (!matching_has_work(loop))
        return STATUS_OK;
    if (event->joins)
        return join(loop, event->rank, number);
    stop_waiting(loop, event->rank);
    const enum status status = record(loop, ENTRY_DEATH, event->rank, 0);
    return status < 0 ? fail_context(status, "--inject") : status;
}

enum status matching_stuck(const struct matching *loop)
{
    struct text names = {}, time = {};
    size_t dead = 0;
    for (int rank = 0; rank < loop->workers; rank++)
        if (!loop->list->worker[rank].alive && dead++ < NAMED_WORKERS)
            text_addf(&names, "%s%d", dead > 1 ? ", " : "", rank);
    if (dead == 0)
        return fail(STATUS_INTERNAL, "the partner selection rule %s starts no exchange, although all workers wait",
                    loop->plan->gathering->gathering->name);
    text_add_fixed(&time, matching_idle_s(loop), 1);
    (void)fail(
        STATUS_REFUSED,
        "the quorum of %d cannot be reached after %s simulated seconds: worker%s %s%s died: use a quorum of at most "
        "%d, or add join= to --inject",
        loop->plan->quorum, text_string(&time), plural(dead), text_string(&names),
        dead > NAMED_WORKERS ? " and more" : "", loop->workers - (int)dead);
    text_release(&names);
    text_release(&time);
    return STATUS_REFUSED;
}

/* ---- the run ---- */

double matching_idle_s(const struct matching *loop)
{
    double time_s = loop->list->latest_s;
    for (int rank = 0; rank < loop->workers; rank++)
        if (loop->list->worker[rank].alive)
            time_s = fmax(time_s, fmax(loop->runner[rank].pass_end_s, loop->runner[rank].free_s));
    return time_s;
}

const struct matching_state *matching_state(const struct matching *loop)
{
    return &loop->progress;
}

static enum status run_event(struct matching *loop)
{
    struct event event;
    (void)event_queue_pop(&loop->events, &event);
    TRY(event.kind == WAKE ? wake(loop, (int)event.record) : die_or_join(loop, event.record));
    if (loop->waiters > 0)
        loop->progress.gather_s = loop->now_s;
    return STATUS_OK;
}

enum status matching_run(struct matching *loop, double until_s)
{
    for (;; loop->progress.events++) {
        const double event_s = event_queue_next_s(&loop->events);
        const double next_s = fmin(event_s, loop->progress.gather_s);
        if (isinf(next_s) || next_s > until_s)
            return STATUS_OK;
        loop->now_s = next_s;
        TRY(next_s < event_s ? gather(loop) : run_event(loop));
    }
}

enum status matching_report(struct matching *loop, int rank, enum entry_kind kind, double now_s)
{
    struct runner *runner = &loop->runner[rank];
    const bool is_proposed = kind != ENTRY_PASS && runner->part.is_open;
    if (!isinf(kind == ENTRY_PASS ? runner->pass_end_s : runner->free_s) || (is_proposed && runner->part.has_reported))
        return fail(STATUS_FORMAT, "worker %d reports the end of a %s that has not begun", rank,
                    kind == ENTRY_PASS ? "pass" : "meeting");
    loop->progress.unreported--;
    if (is_proposed) {
        runner->part.has_reported = true;
        return commit_if_complete(loop, runner->part, now_s);
    }
    if (kind == ENTRY_PASS)
        runner->pass_end_s = now_s;
    else
        runner->held_s = runner->free_s = now_s;
    return schedule(loop, WAKE, now_s, rank);
}

static enum status wake_all(struct matching *loop)
{
    for (int rank = 0; rank < loop->workers; rank++)
        TRY(schedule(loop, WAKE, loop->now_s, rank));
    return STATUS_OK;
}

void matching_withhold(struct matching *loop, uint64_t passes)
{
    loop->most_passes = passes;
}

enum status matching_allow(struct matching *loop, uint64_t passes)
{
    loop->most_passes = passes;
    loop->progress.withholds = false;
    loop->has_passed = false;
    return wake_all(loop);
}

enum status matching_finish(struct matching *loop)
{
    loop->now_s = matching_idle_s(loop); /* The last events may have been deaths that came too late to count. */
    loop->progress.gather_s = INFINITY;
    if (!loop->list->finishing)
        TRY(meetings_finish(loop->list, loop->plan));
    for (int rank = 0; rank < loop->workers; rank++)
        loop->runner[rank].waits = false;
    loop->waiters = 0;
    return wake_all(loop);
}

static enum status set_up(struct matching *loop)
{
    const struct inject *inject = loop->request.inject;
    const size_t workers = (size_t)loop->workers;
    TRY(NEW_IN(&loop->memory, loop->runner, workers));
    TRY(NEW_IN(&loop->memory, loop->waiter, workers));
    TRY(NEW_IN(&loop->memory, loop->arrived, workers));
    TRY(NEW_IN(&loop->memory, loop->state, workers));
    TRY(NEW_IN(&loop->memory, loop->attends, workers));
    TRY(NEW_IN(&loop->memory, loop->member, workers));
    for (int i = 0; inject != nullptr && i < inject->events; i++)
        TRY(schedule(loop, DEATH_OR_JOIN, inject->event[i].time_s, i));
    return STATUS_OK;
}

enum status matching_create(const struct matching_request *request, struct matching **out)
{
    TRY(NEW(*out, 1));
    **out = (struct matching){.request = *request,
                              .plan = request->plan,
                              .list = request->list,
                              .progress.gather_s = INFINITY,
                              .now_s = request->list->latest_s,
                              .workers = request->list->workers};
    const enum status status = set_up(*out);
    if (status < 0) {
        matching_destroy(*out);
        *out = nullptr;
    }
    return status;
}

void matching_destroy(struct matching *loop)
{
    if (loop == nullptr)
        return;
    event_queue_release(&loop->events);
    region_release(&loop->memory);
    free(loop);
}
