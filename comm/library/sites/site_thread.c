/* site_thread.c - see site.h. Any failure of a generation leads to the next one. Only the roster's errors, values that
 * are not finite, and generations that fail again and again end the site. */
#include <math.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "comm/control/address.h"
#include "comm/library/sites/site.h"
#include "comm/transport/transport.h"

#define TICK_NS 50000000 /* the longest wait between two looks at the roster */
#define RETRY_NS 100000000
#define FIRST_PAUSE UINT64_MAX /* The list is bounded, so it ends by itself. The final acts follow this pause. */
enum { FRUITLESS_MOST = 8 };

/* What the thread keeps from one generation to the next. */
struct runner {
    chorale_site *site;
    struct job *job;
    bool is_untouched; /* the vectors are still those of options.start */
    bool has_result;   /* the final acts are complete */
    bool is_fatal;     /* the latest error must end the site */
    bool caller_hangs;
    int donor; /* of a join that the caller has not been told of, or -1 */
    uint64_t bytes_sent;
    atomic_uint measured_connections;
    uint64_t members, progress; /* when the latest generation began */
    int fruitless;              /* the generations in a row that had those values */
};

struct generation {
    struct comm *comm;
    struct star star;
    struct matchmaker *matchmaker; /* only on rank 0 */
    pthread_t thread;
    bool has_thread, is_finishing;
};

/* ---- the caller ---- */

static void note_wait(void *context, const char *what)
{
    chorale_site *site = context;
    pthread_mutex_lock(&site->lock);
    (void)snprintf(site->round.waits_for, sizeof site->round.waits_for, "%s", what);
    pthread_mutex_unlock(&site->lock);
}

static void offer(struct runner *runner, uint64_t step, uint64_t steps)
{
    chorale_site *site = runner->site;
    const struct meetings *list = ledger_list(site->ledger);
    chorale_round round = {.step = step, .steps = steps, .donor = runner->donor, .bytes_sent = runner->bytes_sent};
    for (int number = 0; number < list->workers; number++)
        round.living |= (uint64_t)list->worker[number].alive << number;
    runner->donor = -1;
    pthread_mutex_lock(&site->lock);
    site_method_fill_mailbox(&site->method);
    site->round.offer = round;
    site->round.phase = ROUND_OFFERED;
    pthread_mutex_unlock(&site->lock);
    pthread_cond_broadcast(&site->changed);
}

static void offer_pass(struct runner *runner, const struct meetings_entry *entry)
{
    const chorale_site *site = runner->site;
    uint64_t first_step;
    memcpy(&first_step, ledger_memo(site->ledger), sizeof first_step);
    const uint64_t step = first_step + entry->step * site->method.period;
    offer(runner, step, site->steps - step < site->method.period ? site->steps - step : site->method.period);
}

/* The caller's round belongs to a model that the job no longer has. */
static void withdraw_round(chorale_site *site)
{
    pthread_mutex_lock(&site->lock);
    site->round.phase = ROUND_NONE;
    pthread_mutex_unlock(&site->lock);
}

static bool caller_hangs(chorale_site *site)
{
    pthread_mutex_lock(&site->lock);
    const bool hangs = !site->round.is_waiting && clock_seconds() - site->round.beat_s > site->patience;
    pthread_mutex_unlock(&site->lock);
    return hangs;
}

/* ---- following the matchmaker ---- */

static enum status transfer(struct runner *runner, struct comm *comm, const struct meetings_entry *entry)
{
    chorale_site *site = runner->site;
    const bool joins = entry->kind == ENTRY_JOIN && entry->source != comm_rank(comm);
    size_t bytes = 0;
    runner->is_untouched = false;
    TRY(site_method_transfer(&site->method, comm, entry, &bytes));
    if (joins)
        runner->donor = job_worker(runner->job, entry->source);
    runner->bytes_sent += bytes;
    ledger_report(site->ledger, (struct matchmaker_report){.kind = ENTRY_MEETING, .bytes = bytes});
    return STATUS_OK;
}

static enum status perform(struct runner *runner, struct comm *comm, const struct meetings_entry *entry)
{
    if (entry->kind == ENTRY_PASS) {
        offer_pass(runner, entry);
        return STATUS_OK;
    }
    if (entry->kind != ENTRY_ACTS)
        return transfer(runner, comm, entry);
    runner->is_untouched = false;
    const enum status status = site_method_perform(&runner->site->method, entry);
    runner->is_fatal = status < 0;
    return status;
}

static enum status check_generation(struct runner *runner)
{
    chorale_site *site = runner->site;
    if (atomic_load(&site->job.stops))
        return fail(STATUS_INTERRUPTED, "site %d was closed", site->job.site);
    runner->caller_hangs = caller_hangs(site);
    if (runner->caller_hangs)
        return fail(STATUS_TIMEOUT, "the training loop of site %d hangs", site->job.site);
    if (job_has_applicant(runner->job) && !ledger_list(site->ledger)->finishing)
        return fail(STATUS_PEER_LOST, "a site waits to join");
    return job_check(runner->job);
}

/* The wait has no deadline of its own: whoever holds the job up is found by its own thread, or by the heartbeats. */
static enum status follow(struct runner *runner, const struct generation *generation)
{
    struct ledger *ledger = runner->site->ledger;
    struct matchmaker_order order;
    for (;;) {
        if (!ledger_next(ledger, &order)) {
            TRY(check_generation(runner));
            if (address_wait(generation->star.own, POLLIN, clock_ns() + TICK_NS))
                TRY(ledger_receive(ledger));
        } else if (order.kind == ORDER_ENTRY) {
            TRY(perform(runner, generation->comm, &order.entry));
        } else if (order.kind == ORDER_PAUSE && order.pause.steps != FIRST_PAUSE) {
            return STATUS_OK;
        }
    }
}

/* ---- one generation ---- */

static void *run_matchmaker(void *context)
{
    const struct generation *generation = context;
    enum status status = generation->is_finishing ? STATUS_OK : matchmaker_run(generation->matchmaker, FIRST_PAUSE);
    if (status >= 0)
        status = matchmaker_finish(generation->matchmaker);
    if (status < 0)
        (void)shutdown(generation->star.hub[0], SHUT_RDWR); /* This ends follow() on rank 0. */
    return NULL;
}

/* Collective. If no site has a model of the job, the one with the most steps of its own begins it. */
static enum status found_if_new(struct runner *runner)
{
    chorale_site *site = runner->site;
    struct claim {
        uint64_t seniority, is_untouched, start_step;
    } all[JOB_SITES_MOST], mine = {ledger_seniority(site->ledger), runner->is_untouched, site->start_step};
    const struct job *job = runner->job;
    int founder = -1;
    TRY(job_allgather(runner->job, &mine, sizeof mine, all));
    for (int rank = 0; rank < job_size(job); rank++) {
        if (all[rank].seniority > 0)
            return STATUS_OK;
        const bool is_tied = founder >= 0 && all[rank].start_step == all[founder].start_step;
        const bool is_better = is_tied ? job_worker(job, rank) < job_worker(job, founder)
                                       : founder < 0 || all[rank].start_step > all[founder].start_step;
        founder = all[rank].is_untouched != 0 && is_better ? rank : founder;
    }
    if (founder != job_rank(job))
        return STATUS_OK;
    struct meetings *list;
    const uint64_t period = site->method.period;
    TRY(meetings_create(site->method.plan, (site->steps - site->start_step + period - 1) / period, &list));
    list->bounded = true;
    ledger_begin(site->ledger, list, (struct meetings_log_mark){.bytes = 0}, &site->start_step);
    if (site->has_start_note)
        ledger_set_first_note(site->ledger, site->start_note);
    return STATUS_OK;
}

static enum status open_comm(struct runner *runner, struct comm **comm)
{
    struct job *job = runner->job;
    struct comm_request request = {.job = job, .deadline = job_deadline(job)};
    const struct fabric_request fabric = {.job = job, .name = "tcp", .measured = &runner->measured_connections};
    TRY(job_size(job) == 1 ? solo_open(&request.transport) : fabric_open(&fabric, &request.transport));
    TRY(comm_open(&request, comm));
    site_set_sockets(runner->site, request.transport->sockets);
    return STATUS_OK;
}

static enum status open_generation(struct runner *runner, struct generation *generation)
{
    chorale_site *site = runner->site;
    struct job *job = runner->job;
    bool undoes = false;
    atomic_store(&site->leaders_port, job_leaders_port(job));
    note_wait(site, "the sites to connect");
    TRY(open_comm(runner, &generation->comm));
    TRY(found_if_new(runner));
    const enum status status = ledger_regroup(site->ledger, job, site->method.plan, &undoes);
    if (undoes)
        site_method_undo(&site->method);
    if (!ledger_is_alive(site->ledger))
        withdraw_round(site);
    TRY(status);
    TRY(star_open(job, &generation->star));
    TRY(ledger_connect(site->ledger, &generation->star, site->seed, job_deadline(job), &generation->matchmaker));
    note_wait(site, "the other sites to reach the next exchange");
    if (generation->matchmaker == NULL)
        return STATUS_OK;
    generation->is_finishing = ledger_list(site->ledger)->finishing;
    const int error = pthread_create(&generation->thread, NULL, run_matchmaker, generation);
    generation->has_thread = error == 0;
    return error == 0 ? STATUS_OK : fail(STATUS_IO, "cannot start a thread for the matchmaker: %s", strerror(error));
}

static void close_generation(chorale_site *site, struct generation *generation)
{
    if (generation->has_thread) {
        matchmaker_stop(generation->matchmaker);
        for (int rank = 0; rank < generation->star.workers; rank++)
            (void)shutdown(generation->star.hub[rank], SHUT_RDWR);
        pthread_join(generation->thread, NULL);
    }
    matchmaker_destroy(generation->matchmaker);
    ledger_disconnect(site->ledger);
    star_close(&generation->star);
    site_set_sockets(site, NULL);
    comm_close(generation->comm);
}

/* After the barrier, every site has the result. So none needs this one for a majority. */
static enum status run_generation(struct runner *runner)
{
    struct generation generation = {.star.own = -1};
    char message[SITE_MESSAGE_BYTES];
    enum status status;
    TRY_TO(done, open_generation(runner, &generation));
    TRY_TO(done, follow(runner, &generation));
    runner->has_result = true;
    status = job_barrier(runner->job);
done:
    (void)snprintf(message, sizeof message, "%s", status_message());
    close_generation(runner->site, &generation);
    return status < 0 ? fail(status, "%s", message) : STATUS_OK;
}

/* ---- the job ---- */

static enum status check_fruitful(struct runner *runner, enum status failure)
{
    const struct meetings *list = ledger_list(runner->site->ledger);
    const uint64_t progress = list != NULL ? list->passes + ledger_changes(runner->site->ledger) : 0;
    uint64_t members = 0;
    for (int rank = 0; rank < job_size(runner->job); rank++)
        members |= UINT64_C(1) << job_worker(runner->job, rank);
    runner->fruitless = members == runner->members && progress == runner->progress ? runner->fruitless + 1 : 0;
    runner->members = members;
    runner->progress = progress;
    if (runner->fruitless >= FRUITLESS_MOST)
        return fail_context(failure, "site %d: the sites reach each other, but cannot exchange",
                            runner->site->job.site);
    clock_sleep_ns((uint64_t)runner->fruitless * RETRY_NS);
    return STATUS_OK;
}

/* Without a job, the site's ports refuse connections, so the others go on at once. */
static void leave_while_caller_hangs(struct runner *runner)
{
    job_destroy(runner->job);
    runner->job = NULL;
    while (caller_hangs(runner->site) && !atomic_load(&runner->site->job.stops))
        clock_sleep_ns(TICK_NS);
    runner->caller_hangs = false;
}

static enum status next_generation(struct runner *runner)
{
    chorale_site *site = runner->site;
    const struct job_options options = {
        .deadline = site->deadline, .note = note_wait, .context = site, .sites = &site->job};
    site->job.seniority = ledger_seniority(site->ledger);
    site->job.patience = runner->has_result ? fmin(site->deadline, site->patience) : site->patience;
    return runner->job == NULL ? job_join(&options, &runner->job) : job_regroup(runner->job);
}

static enum status run_job(struct runner *runner)
{
    for (;;) {
        TRY(next_generation(runner));
        const enum status status = run_generation(runner);
        if (status >= 0)
            return job_leave(runner->job);
        if (runner->is_fatal || status == STATUS_NO_MEMORY || atomic_load(&runner->site->job.stops))
            return status;
        if (runner->caller_hangs)
            leave_while_caller_hangs(runner);
        else
            TRY(check_fruitful(runner, status));
    }
}

void *site_run(void *context)
{
    chorale_site *site = context;
    struct runner runner = {.site = site, .is_untouched = true, .donor = -1};
    char cause[SITE_MESSAGE_BYTES];
    enum status status = run_job(&runner);
    const bool has_final_model = runner.has_result && ledger_is_alive(site->ledger);
    if (runner.has_result && !has_final_model)
        status = fail(STATUS_REFUSED, "the job has ended before site %d could join it: take the model of another site",
                      site->job.site);
    (void)snprintf(cause, sizeof cause, "%s", status_message());
    if (has_final_model) {
        offer(&runner, site->steps, 0);
    } else {
        pthread_mutex_lock(&site->lock);
        if (site->round.failure == STATUS_OK) { /* Otherwise the caller's thread has stopped this one. */
            site->round.failure = status;
            memcpy(site->round.cause, cause, sizeof cause);
        }
        pthread_mutex_unlock(&site->lock);
        pthread_cond_broadcast(&site->changed);
    }
    job_destroy(runner.job);
    return NULL;
}
