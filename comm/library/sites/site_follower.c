/* site_follower.c - performs the orders that the log has for this site. On the leader, it also starts the matchmaker, which
 * writes the log. See replica.h. */
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "comm/control/control.h"
#include "comm/library/sites/replica.h"

/* The log has two pauses. The first, with this number of steps, comes when a site has made all rounds. The final acts
 * follow it, and the second pause ends the log. */
#define FIRST_PAUSE UINT64_MAX

static site_set living_sites(const struct replica *replica)
{
    const struct meetings *list = ledger_list(replica->site->ledger);
    site_set living = 0;
    for (int site = 0; site < list->workers; site++)
        living |= list->worker[site].alive ? set_of(site) : 0;
    return living;
}

/* ---- the exchange in doubt ---- */

static bool is_committed(const struct replica *replica)
{
    const struct ledger *ledger = replica->site->ledger;
    return replica->doubt == DOUBT_JOIN ? ledger_is_alive(ledger) : !ledger_may_undo(ledger);
}

bool follower_note_commit(struct replica *replica)
{
    const bool is_meeting = replica->doubt == DOUBT_MEETING;
    if (replica->doubt == DOUBT_NONE || !is_committed(replica))
        return false;
    site_method_commit(&replica->site->method);
    replica->doubt = DOUBT_NONE;
    if (!is_meeting) {
        replica->held = replica->incoming;
        replica->donor = replica->incoming_donor;
    }
    return is_meeting;
}

void follower_undo(struct replica *replica)
{
    if (replica->doubt != DOUBT_NONE)
        site_method_undo(&replica->site->method);
    replica->doubt = DOUBT_NONE;
}

void follower_abandon(struct replica *replica)
{
    round_withdraw(replica->site);
    follower_undo(replica);
    replica->has_deferred = false;
    replica->has_new_round = false;
}

/* ---- orders ---- */

void follower_offer(struct replica *replica, uint64_t step, uint64_t steps, site_set living)
{
    round_offer(replica->site, (chorale_round){.step = step,
                                               .steps = steps,
                                               .living = living,
                                               .donor = replica->donor,
                                               .bytes_sent = replica->bytes_sent,
                                               .job = replica->held.job,
                                               .rounds = replica->held.rounds,
                                               .discarded = replica->discarded});
    replica->donor = -1;
}

/* The caller's thread reports the end of the pass, in chorale_site_next(). */
static void begin_round(struct replica *replica, const struct meetings_entry *pass)
{
    const uint64_t step = recovery_step_after(replica, pass->step);
    struct text left_out = {};
    election_report_left_out(replica->election, &left_out);
    if (left_out.length > 0)
        round_warn(replica->site, "%s", text_string(&left_out));
    text_release(&left_out);
    replica->has_new_round = true;
    replica->held.rounds = recovery_rounds_after(replica, pass->passes);
    follower_offer(replica, step, recovery_step_after(replica, pass->step + 1) - step, living_sites(replica));
}

static enum status perform_acts(struct replica *replica, const struct meetings_entry *acts)
{
    if (replica->has_new_round && !acts->finishes) {
        outliers_judge(replica);
        replica->held.step = recovery_step_after(replica, acts->step + 1);
    }
    replica->has_new_round = false;
    const enum status status = site_method_perform(&replica->site->method, acts);
    replica->is_fatal = status < 0;
    return status;
}

static enum status take_acts(struct replica *replica, const struct meetings_entry *acts)
{
    if (!replica->has_new_round || !outliers_is_suspicious(replica))
        return perform_acts(replica, acts);
    replica->deferred = *acts;
    replica->has_deferred = true;
    return STATUS_OK;
}

/* The source of a join changes nothing, so nothing is in doubt for it. */
static void put_in_doubt(struct replica *replica, const struct job *job, const struct meetings_entry *entry)
{
    if (entry->kind == ENTRY_MEETING) {
        replica->doubt = DOUBT_MEETING;
    } else if (entry->source != job_rank(job)) {
        const int donor = job_worker(job, entry->source);
        const struct meetings *list = ledger_list(replica->site->ledger);
        replica->doubt = DOUBT_JOIN;
        replica->incoming_donor = donor;
        replica->incoming = (struct held_model){.job = recovery_origin(replica).job,
                                                .step = recovery_step_after(replica, list->worker[donor].steps),
                                                .rounds = recovery_rounds_after(replica, list->passes),
                                                .is_live = true};
    }
}

/* The report is this site's vote for the commit. */
static enum status exchange(struct replica *replica, struct generation *generation, const struct meetings_entry *entry)
{
    chorale_site *site = replica->site;
    size_t bytes = 0;
    put_in_doubt(replica, generation->job, entry);
    links_begin_transfer(generation);
    const enum status status = site_exchange(&site->method, generation->comm, entry, &bytes);
    links_end_transfer(generation);
    TRY(status);
    replica->bytes_sent += bytes;
    ledger_report(site->ledger, (struct matchmaker_report){.kind = ENTRY_MEETING, .bytes = bytes});
    return STATUS_OK;
}

static enum status obey(struct replica *replica, struct generation *generation, const struct matchmaker_order *order)
{
    if (replica->has_deferred && order->kind != ORDER_PACE) {
        replica->has_deferred = false;
        TRY(perform_acts(replica, &replica->deferred));
    }
    if (order->kind != ORDER_ENTRY)
        return STATUS_OK;
    switch (order->entry.kind) {
    case ENTRY_PASS:
        begin_round(replica, &order->entry);
        return STATUS_OK;
    case ENTRY_ACTS:
        return take_acts(replica, &order->entry);
    default:
        return exchange(replica, generation, &order->entry);
    }
}

/* ---- waiting for orders ---- */

/* A committed meeting proves that this generation works. */
static void note_progress(struct replica *replica)
{
    replica->stalls = 0;
    replica->failed_exchanges = 0;
    replica->failed_members = 0;
    election_note_progress(replica->election, living_sites(replica));
}

/* An admission aborts the open exchanges, so the leader waits until its own is committed. */
static bool admits_joiner(const struct replica *replica)
{
    const struct ledger *ledger = replica->site->ledger;
    const bool is_good_moment = !ledger_is_exchanging(ledger) && !ledger_list(ledger)->finishing;
    return is_good_moment && election_admits_joiner(replica->election);
}

/* This wait has no deadline of its own, because a round can take any time. A site whose caller hangs leaves by itself,
 * and the control channel's heartbeats find the sites that are lost. */
static enum status await_records(struct replica *replica, const struct generation *generation)
{
    chorale_site *site = replica->site;
    if (atomic_load(&site->stops))
        return fail(STATUS_INTERRUPTED, "site %d was closed", site->request.site);
    if (round_caller_hangs(site))
        return fail(STATUS_TIMEOUT, "the training loop of site %d hangs", site->request.site);
    if (admits_joiner(replica))
        return fail(STATUS_PEER_LOST, "a site waits to join");
    if (!address_wait(generation->star.own, POLLIN, deadline_after(SITE_TICK_S)))
        return job_check(generation->job);
    TRY(ledger_receive(site->ledger));
    if (follower_note_commit(replica))
        note_progress(replica);
    return STATUS_OK;
}

static enum status follow(struct replica *replica, struct generation *generation)
{
    for (;;) {
        struct matchmaker_order order;
        generation->phase = PHASE_IDLE;
        while (!ledger_next(replica->site->ledger, &order))
            TRY(await_records(replica, generation));
        generation->phase = PHASE_BUSY;
        TRY(obey(replica, generation, &order));
        if (order.kind == ORDER_PAUSE && order.pause.steps != FIRST_PAUSE)
            break;
    }
    replica->held.rounds = recovery_rounds_after(replica, ledger_list(replica->site->ledger)->passes);
    return STATUS_OK;
}

/* ---- the matchmaker ---- */

static void *run_matchmaker(void *context)
{
    struct generation *generation = context;
    enum status status = generation->is_finishing ? STATUS_OK : matchmaker_run(generation->matchmaker, FIRST_PAUSE);
    if (status >= 0)
        status = matchmaker_finish(generation->matchmaker);
    if (status < 0 && !control_is_loss(status)) {
        (void)snprintf(generation->matchmaker_cause, sizeof generation->matchmaker_cause, "%s", status_message());
        atomic_store(&generation->matchmaker_failure, status);
    }
    if (status < 0)
        (void)shutdown(generation->star.hub[0], SHUT_RDWR); /* This ends follow() on the leader. */
    return nullptr;
}

static enum status start_matchmaker(const struct replica *replica, struct generation *generation)
{
    generation->is_finishing = ledger_list(replica->site->ledger)->finishing;
    const int error = pthread_create(&generation->thread, nullptr, run_matchmaker, generation);
    generation->has_thread = error == 0;
    return error == 0 ? STATUS_OK : fail(STATUS_IO, "cannot start a thread for the coordinator: %s", strerror(error));
}

enum status follower_run(struct replica *replica, struct generation *generation)
{
    chorale_site *site = replica->site;
    const double began_s = clock_seconds();
    enum status status = star_open(generation->job, &generation->star);
    if (generation->star.lacks_contact)
        election_blame_leader(replica->election, JOB_STAR_PORT, began_s);
    TRY(status);
    TRY(ledger_connect(site->ledger, &generation->star, site->seed, site->request.deadline, &generation->matchmaker));
    if (generation->matchmaker != nullptr)
        TRY(start_matchmaker(replica, generation));
    round_note_wait(site, "the other sites to reach the next exchange");
    status = follow(replica, generation);
    const enum status matchmakers = atomic_load(&generation->matchmaker_failure);
    if (matchmakers < 0)
        return fail(matchmakers, "%s", generation->matchmaker_cause);
    TRY(status);
    if (ledger_is_alive(site->ledger))
        replica->final_epoch = replica->epoch;
    return STATUS_OK;
}

void follower_close(struct replica *replica, struct generation *generation)
{
    if (generation->has_thread) {
        matchmaker_stop(generation->matchmaker);
        for (int rank = 0; rank < generation->star.workers; rank++)
            (void)shutdown(generation->star.hub[rank], SHUT_RDWR);
        pthread_join(generation->thread, nullptr);
    }
    matchmaker_destroy(generation->matchmaker);
    ledger_disconnect(replica->site->ledger);
    star_close(&generation->star);
}
