/* follower.c - see follower.h. */
#include "nn/train/follower.h"

#include <math.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "comm/control/address.h"
#include "nn/train/repeat.h"

constexpr int TICK_NS = 100000000; /* the longest wait between two calls of check_on() */

struct follower {
    const struct trainer *trainer;
    int socket;
    struct ledger *ledger;
    struct undo *undo;
    pthread_t thread;
    pthread_mutex_t send_lock; /* both threads send reports */

    /* The main thread reads these only after the thread has ended. */
    struct meeting_member *member; /* room for all workers */
    struct matchmaker_pause pause;
    size_t final_bytes;
    bool has_joined, admits;
    enum status status;
    char message[1024];

    pthread_mutex_t lock; /* guards the fields below */
    pthread_cond_t changed;
    struct meetings_entry entry; /* for the main thread */
    bool offers;                 /* the main thread has not released `entry` yet */
    bool is_taken;               /* the main thread has begun `entry` */
    bool passes;                 /* the main thread is writing GRADIENT */
    bool ended, stopped;
    double computes_since_s; /* by clock_seconds(); NAN between computations */
    double checked_s;        /* the latest call of computing_seconds() */
    double usual_s;          /* 0 until a pass has ended */
};

static void set_flag(struct follower *follower, bool *flag, bool value)
{
    pthread_mutex_lock(&follower->lock);
    *flag = value;
    pthread_mutex_unlock(&follower->lock);
    pthread_cond_broadcast(&follower->changed);
}

static void note_pace(struct follower *follower, double pass_s)
{
    pthread_mutex_lock(&follower->lock);
    follower->usual_s = fmax(follower->usual_s, pass_s);
    pthread_mutex_unlock(&follower->lock);
}

static enum status send_report(struct follower *follower, struct matchmaker_report report)
{
    report.sigterm = trainer_got_sigterm(follower->trainer);
    if (follower->ledger != nullptr) {
        ledger_report(follower->ledger, report);
        return STATUS_OK;
    }
    pthread_mutex_lock(&follower->send_lock);
    const enum status status = matchmaker_report_send(follower->socket, job_deadline(follower->trainer->job), &report);
    pthread_mutex_unlock(&follower->send_lock);
    return status < 0 ? fail_context(status, "the coordinator of rank 0") : STATUS_OK;
}

/* ---- the thread ---- */

/* The main thread might never return, so the job's callback must end this process. */
static enum status report_hang(struct job *job, double computing_s, double usual_s)
{
    (void)fail(
        STATUS_TIMEOUT,
        "rank %d on %s: its computation seems to hang: it has taken %.1f s, and a usual iteration takes %.3g s: check "
        "that worker, or raise --deadline",
        job_rank(job), job_host(job), computing_s, usual_s);
    return job_fail(job, STATUS_TIMEOUT, status_message());
}

/* A scheduler can suspend the whole job. So at most half a deadline of the time between two checks counts. */
static double computing_seconds(struct follower *follower)
{
    const double now_s = clock_seconds();
    const double excess_s = now_s - follower->checked_s - job_deadline(follower->trainer->job) / 2;
    follower->checked_s = now_s;
    if (excess_s > 0 && !isnan(follower->computes_since_s))
        follower->computes_since_s = fmin(now_s, follower->computes_since_s + excess_s);
    return now_s - follower->computes_since_s;
}

/* Returns an error if there is no point in waiting any longer. */
static enum status check_on(struct follower *follower)
{
    struct job *job = follower->trainer->job;
    pthread_mutex_lock(&follower->lock);
    const bool stopped = follower->stopped;
    const double computing_s = computing_seconds(follower);
    const double usual_s = follower->usual_s;
    pthread_mutex_unlock(&follower->lock);
    if (stopped)
        return fail(STATUS_INTERRUPTED, "the follower was stopped");
    if (job_size(job) > 1 && usual_s > 0 && computing_s > usual_s + job_deadline(job))
        return report_hang(job, computing_s, usual_s);
    return job_check(job);
}

/* Wait up to a tick for the main thread to clear the flag. Returns true if it is clear. */
static bool is_cleared_soon(struct follower *follower, const bool *flag)
{
    const struct timespec due = clock_timespec(clock_ns() + TICK_NS);
    int error = 0;
    pthread_mutex_lock(&follower->lock);
    while (*flag && !follower->stopped && error == 0)
        error = pthread_cond_timedwait(&follower->changed, &follower->lock, &due);
    const bool is_clear = !*flag;
    pthread_mutex_unlock(&follower->lock);
    return is_clear;
}

static enum status await_main_thread(struct follower *follower, const bool *flag)
{
    while (!is_cleared_soon(follower, flag))
        TRY(check_on(follower));
    return STATUS_OK;
}

static enum status hand_over(struct follower *follower, const struct meetings_entry *entry)
{
    pthread_mutex_lock(&follower->lock);
    follower->entry = *entry;
    follower->entry.member = nullptr; /* the next order overwrites the members */
    follower->passes = follower->passes || entry->kind == ENTRY_PASS;
    follower->is_taken = false;
    pthread_mutex_unlock(&follower->lock);
    set_flag(follower, &follower->offers, true);
    const enum status status = await_main_thread(follower, &follower->offers);
    if (status >= 0 || follower->ledger == nullptr)
        return status;
    /* The main thread completes whatever it has begun. Anything else is left to the next generation. */
    pthread_mutex_lock(&follower->lock);
    const bool is_taken = follower->is_taken;
    follower->offers = false;
    pthread_mutex_unlock(&follower->lock);
    if (!is_taken)
        ledger_put_back(follower->ledger);
    return status;
}

static enum status report_transfer(struct follower *follower, const struct meetings_entry *entry)
{
    struct exchange_tally tally;
    TRY(exchanges_take(follower->trainer->exchanges, clock_ns(), &tally));
    if (entry->finishes)
        follower->final_bytes += tally.bytes;
    return send_report(follower, (struct matchmaker_report){.kind = ENTRY_MEETING,
                                                            .busy_s = (double)tally.flight_ns * 1e-9,
                                                            .bytes = tally.bytes});
}

static bool is_behind(const struct follower *follower, const struct meetings_entry *entry)
{
    return entry->member[meetings_member(entry, job_rank(follower->trainer->job))].behind;
}

static enum status meet(struct follower *follower, const struct meetings_entry *entry)
{
    const struct trainer *trainer = follower->trainer;
    struct script script;
    if (follower->undo != nullptr)
        undo_begin(follower->undo);
    TRY(meetings_script(trainer->plan, entry, learning_rate_at(&trainer->rate, entry->rate_step), &script));
    for (const struct act *act = script.act; act < script.act + script.acts; act++) {
        if (act->vector == GRADIENT)
            TRY(await_main_thread(follower, &follower->passes));
        const bool changes = act->latest ? is_behind(follower, entry) : entry->members > 1;
        if (follower->undo != nullptr && changes)
            TRY(undo_keep(follower->undo, act->vector));
        TRY(exchanges_meet(trainer->exchanges, entry, act->latest, acts_vector(trainer->acts, act->vector)));
    }
    if (follower->undo != nullptr)
        undo_end(follower->undo);
    return report_transfer(follower, entry);
}

/* The source is ready for a pass, so both main threads are idle. */
static enum status join(struct follower *follower, const struct meetings_entry *entry)
{
    TRY(await_main_thread(follower, &follower->passes));
    TRY(repeat_join(follower->trainer, entry));
    follower->has_joined = is_behind(follower, entry);
    return report_transfer(follower, entry);
}

static enum status check_joiners(struct follower *follower)
{
    const struct trainer *trainer = follower->trainer;
    const bool has_room = job_size(trainer->job) < job_full_size(trainer->job);
    const bool has_work = meetings_has_pass(ledger_list(follower->ledger), trainer->plan, 0);
    follower->admits = has_room && has_work && job_has_joiner(trainer->job);
    return follower->admits ? fail(STATUS_PEER_LOST, "a restarted worker waits to join") : STATUS_OK;
}

static enum status next_in_ledger(struct follower *follower, struct matchmaker_order *order)
{
    for (;;) {
        TRY(check_on(follower));
        TRY(check_joiners(follower));
        if (ledger_next(follower->ledger, order))
            return STATUS_OK;
        if (address_wait(follower->socket, POLLIN, clock_ns() + TICK_NS))
            TRY(ledger_receive(follower->ledger));
    }
}

/* The wait has no deadline of its own: whoever holds the run up is found by its own watch, or by the heartbeats. */
static enum status receive_order(struct follower *follower, struct matchmaker_order *order)
{
    struct job *job = follower->trainer->job;
    do
        TRY(check_on(follower));
    while (!address_wait(follower->socket, POLLIN, clock_ns() + TICK_NS));
    const enum status status =
        matchmaker_order_receive(follower->socket, job_deadline(job), job_size(job), follower->member, order);
    return status < 0 ? fail_context(status, "the coordinator of rank 0") : STATUS_OK;
}

static enum status follow(struct follower *follower)
{
    struct matchmaker_order order;
    for (;;) {
        TRY((follower->ledger != nullptr ? next_in_ledger : receive_order)(follower, &order));
        if (order.kind == ORDER_PAUSE)
            break;
        if (order.kind == ORDER_PACE)
            note_pace(follower, order.pace_s);
        else if (order.entry.kind == ENTRY_MEETING)
            TRY(meet(follower, &order.entry));
        else if (order.entry.kind == ENTRY_JOIN)
            TRY(join(follower, &order.entry));
        else
            TRY(hand_over(follower, &order.entry));
    }
    follower->pause = order.pause;
    return STATUS_OK;
}

static void *run_thread(void *context)
{
    struct follower *follower = context;
    follower->status = follow(follower);
    (void)snprintf(follower->message, sizeof follower->message, "%s", status_message());
    set_flag(follower, &follower->ended, true);
    return nullptr;
}

/* ---- the main thread ---- */

enum status follower_start(struct follower *follower)
{
    follower->ended = follower->stopped = false;
    const int error = pthread_create(&follower->thread, nullptr, run_thread, follower);
    return error == 0 ? STATUS_OK : fail(STATUS_IO, "cannot start a thread for the exchanges: %s", strerror(error));
}

bool follower_next(struct follower *follower, struct meetings_entry *entry)
{
    pthread_mutex_lock(&follower->lock);
    while (!follower->offers && !follower->ended)
        pthread_cond_wait(&follower->changed, &follower->lock);
    const bool has_entry = !follower->ended;
    *entry = follower->entry;
    follower->is_taken = has_entry;
    pthread_mutex_unlock(&follower->lock);
    return has_entry;
}

void follower_release(struct follower *follower)
{
    set_flag(follower, &follower->offers, false);
}

enum status follower_end_pass(struct follower *follower, const struct matchmaker_report *report)
{
    note_pace(follower, report->busy_s);
    set_flag(follower, &follower->passes, false);
    return send_report(follower, *report);
}

void follower_watch(struct follower *follower, bool computes)
{
    pthread_mutex_lock(&follower->lock);
    follower->computes_since_s = computes ? clock_seconds() : (double)NAN;
    pthread_mutex_unlock(&follower->lock);
}

enum status follower_join(struct follower *follower, struct matchmaker_pause *pause)
{
    set_flag(follower, &follower->stopped, true);
    pthread_join(follower->thread, nullptr);
    *pause = follower->pause;
    return follower->status < 0 ? fail(follower->status, "%s", follower->message) : STATUS_OK;
}

size_t follower_final_bytes(const struct follower *follower)
{
    return follower->final_bytes;
}

bool follower_has_joined(const struct follower *follower)
{
    return follower->has_joined;
}

bool follower_admits(const struct follower *follower)
{
    return follower->admits;
}

enum status follower_create(const struct follower_request *request, struct follower **out)
{
    const struct trainer *trainer = request->trainer;
    pthread_condattr_t monotonic;
    TRY(NEW(*out, 1));
    struct follower *follower = *out;
    follower->trainer = trainer;
    follower->socket = request->socket;
    follower->ledger = request->ledger;
    follower->undo = request->undo;
    follower->computes_since_s = NAN;
    pthread_mutex_init(&follower->send_lock, nullptr);
    pthread_mutex_init(&follower->lock, nullptr);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&follower->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    const enum status status = NEW(follower->member, (size_t)job_size(trainer->job));
    if (status < 0) {
        follower_destroy(follower);
        *out = nullptr;
    }
    return status;
}

void follower_destroy(struct follower *follower)
{
    if (follower == nullptr)
        return;
    pthread_cond_destroy(&follower->changed);
    pthread_mutex_destroy(&follower->lock);
    pthread_mutex_destroy(&follower->send_lock);
    free(follower->member);
    free(follower);
}
