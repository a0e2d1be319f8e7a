/* site_thread.c - the site's thread runs one generation of the job after another. See replica.h.
 *
 * A failure of a generation leads to the next election. Only these end the site before the job has ended:
 *   - the caller closes it, or a vector is not finite;
 *   - memory runs out, which can leave the ledger half updated, and a restart of the site is the only way to get a new one;
 *   - the job refuses it, or no election admits it within `wait_patience`;
 *   - generations keep failing for that long, without any exchange. */
#include <math.h>
#include <stdlib.h>

#include "base/clock.h"
#include "comm/library/sites/replica.h"

constexpr double EXPLAIN_EVERY_S = 0.1;
constexpr double RETRY_S = 0.1;
constexpr int STALLS_FREE = 3;  /* Each further failure in a row lengthens the pause before the election by RETRY_S. */
constexpr int STALLS_LEAST = 8; /* A site gives up only after so many failures in a row. */
constexpr int FINAL_DEADLINES = 2; /* The others can need one deadline to notice a failure. */

/* ---- the election ---- */

/* A site with a final model is only missing its confirmation, and the others may have ended. */
static double election_patience(const struct replica *replica)
{
    const chorale_site *site = replica->site;
    return replica->final_epoch > 0 ? fmin(FINAL_DEADLINES * site->request.deadline, site->wait_patience)
                                    : site->wait_patience;
}

/* Tell the caller what the site waits for, and fail once it has waited too long. */
static enum status check_wait(const struct replica *replica, double waited_s)
{
    chorale_site *site = replica->site;
    struct text what = {};
    enum status status = STATUS_OK;
    if (atomic_load(&site->stops))
        return fail(STATUS_INTERRUPTED, "site %d was closed", site->request.site);
    const char *cure = election_explain_wait(replica->election, &what);
    round_note_wait(site, text_string(&what));
    if (waited_s >= election_patience(replica))
        status = fail(STATUS_TIMEOUT, "site %d has waited %g s for %s: %s", site->request.site,
                      election_patience(replica), text_string(&what), cure);
    text_release(&what);
    return status;
}

/* A site that is marked as failed has no epoch. The job could still go on from its model, so it gets 1. */
static uint64_t freshness(const struct replica *replica)
{
    return replica->held.is_live ? 1 + ledger_epoch(replica->site->ledger) : 0;
}

/* This counts its waits instead of reading the clock, so a suspended site does not give up when it wakes. A wait
 * for a job that is only busy does not count, because one exchange can take longer than the patience. */
static enum status elect(struct replica *replica, struct job_generation *elected)
{
    if (replica->election == nullptr)
        TRY(election_open(&replica->site->request, &replica->election));
    election_begin(replica->election, freshness(replica));
    for (uint64_t waits = 0;;) {
        const enum status status = election_await(replica->election, EXPLAIN_EVERY_S, elected);
        if (status != STATUS_AGAIN)
            return status;
        waits += !election_is_welcome(replica->election);
        TRY(check_wait(replica, (double)waits * EXPLAIN_EVERY_S));
    }
}

/* ---- one generation ---- */

static enum status connect_to_leader(struct replica *replica, struct generation *generation)
{
    chorale_site *site = replica->site;
    const struct job_options options = {.deadline = site->request.deadline, .generation = &generation->elected};
    const double began_s = clock_seconds();
    atomic_store(&site->leaders_port, generation->elected.leaders_port);
    const enum status status = job_join(&options, &generation->job);
    if (status >= 0)
        election_note_connected(replica->election);
    else if (!generation->elected.has_contact)
        election_blame_leader(replica->election, JOB_CONTROL_PORT, began_s);
    return status;
}

/* Succeeds if the job has ended, and all members have its final model. */
static enum status run_generation(struct replica *replica, struct generation *generation)
{
    struct recovery plan;
    TRY(connect_to_leader(replica, generation));
    TRY(recovery_plan(replica, generation->job, &plan));
    TRY(links_open(replica, generation)); /* This is also the collective that recovery_run() needs. */
    TRY(recovery_run(replica, generation->job, &plan));
    if (plan.kind != RECOVERY_FINISH)
        TRY(follower_run(replica, generation));
    TRY(final_agree(replica, generation));
    (void)job_leave(generation->job); /* Otherwise the members that are not as far would see a failure. */
    follower_offer(replica, replica->site->steps, 0, generation_members(generation));
    return STATUS_OK;
}

/* Closing the job interrupts the waits of all other members. This keeps the status and its message. */
static enum status close_generation(struct replica *replica, struct generation *generation, enum status status)
{
    char message[SITE_MESSAGE_BYTES];
    (void)snprintf(message, sizeof message, "%s", status_message());
    follower_close(replica, generation);
    links_close(replica, generation);
    free(generation->final_model);
    job_destroy(generation->job);
    return status < 0 ? fail(status, "%s", message) : status;
}

/* ---- between two generations ---- */

/* Without an election, the site's ports refuse connections, so the others go on at once. */
static void leave_while_caller_hangs(struct replica *replica)
{
    election_close(replica->election);
    replica->election = nullptr;
    while (round_caller_hangs(replica->site) && !atomic_load(&replica->site->stops))
        clock_sleep_ns((uint64_t)(1e9 * SITE_TICK_S));
}

/* The others wait for this site's vote meanwhile, so the pause must stay well below PARDON_S of the election. */
static enum status pause_after_stall(struct replica *replica, enum status failure)
{
    const double now_s = clock_seconds();
    if (replica->stalls++ == 0)
        replica->stalled_s = now_s;
    if (replica->stalls >= STALLS_LEAST && now_s - replica->stalled_s > election_patience(replica))
        return fail_context(failure, "site %d: the sites reach each other, but cannot exchange",
                            replica->site->request.site);
    const double pauses = fmin(fmax(replica->stalls - STALLS_FREE, 0), STALLS_LEAST);
    clock_sleep_ns((uint64_t)(1e9 * RETRY_S * pauses));
    return STATUS_OK;
}

/* Admissions and deaths also end a generation while the site is idle, but then the next one has other members. So it has
 * during the search for a broken link, in which idle members must guess like the others. */
static enum status note_failure(struct replica *replica, const struct generation *generation, enum status failure)
{
    const bool repeats = generation_members(generation) == replica->failed_members;
    replica->failed_members = generation_members(generation);
    const bool searches = replica->failed_exchanges > 1;
    if (generation->phase == PHASE_IDLE && !repeats && !searches)
        return STATUS_OK;
    if (generation->phase != PHASE_FORMING)
        election_blame_exchange(replica->election, ++replica->failed_exchanges);
    return pause_after_stall(replica, failure);
}

/* Returns an error if the site must not try again. */
static enum status survive(struct replica *replica, const struct generation *generation, enum status failure)
{
    if (replica->is_fatal || failure == STATUS_NO_MEMORY || atomic_load(&replica->site->stops))
        return failure;
    if (!round_caller_hangs(replica->site))
        return note_failure(replica, generation, failure);
    leave_while_caller_hangs(replica);
    return STATUS_OK;
}

/* ---- the job ---- */

/* A site without libfabric would fail every generation that admits it. */
static enum status check_transport(void)
{
    struct text version = {};
    const enum status status = fabric_version(&version);
    text_release(&version);
    return status;
}

static enum status run_job(struct replica *replica)
{
    TRY(check_transport());
    for (;;) {
        struct generation generation = {.star.own = -1};
        TRY(elect(replica, &generation.elected));
        const enum status status = close_generation(replica, &generation, run_generation(replica, &generation));
        if (status >= 0)
            return STATUS_OK;
        TRY(survive(replica, &generation, status));
    }
}

static void offer_unconfirmed_model(struct replica *replica)
{
    chorale_site *site = replica->site;
    round_warn(site, "site %d has lost the others at the very end, so their final model may differ from its own",
               site->request.site);
    follower_offer(replica, site->steps, 0, set_of(site->request.site));
}

void *site_run(void *context)
{
    chorale_site *site = context;
    struct replica replica = {.site = site,
                              .held = {.job = site->start_job, .step = site->start_step, .rounds = site->start_rounds},
                              .donor = -1};
    const enum status status = run_job(&replica);
    if (status < 0 && replica.final_epoch > 0)
        offer_unconfirmed_model(&replica);
    else if (status < 0)
        round_fail(site, status);
    election_close(replica.election);
    return nullptr;
}
