/* site_recovery.c - a new generation chooses the model from which the job goes on. See replica.h.
 *
 * Normally the most up-to-date log continues. But sites store nothing, so after restarts a majority can have forgotten the
 * latest epochs, and its newest log can be older than a model that a member holds. The job would then go back, so that member
 * founds a new log instead, and all others join it.
 *
 * Until the final model, epochs therefore only choose among logs. Safety rests on two checks that need no memory of them: the hashes by which
 * ledger_regroup() tells a prefix from a diverged log, and the comparison of the models' progress here.
 *
 * If no member has a live model, a new job begins. clique_is_quorum() has then made sure that all sites are members, so no
 * live model of an earlier job exists anywhere. */
#include <string.h>

#include "comm/library/sites/replica.h"

constexpr int JOB_UNUSED_BITS = 11; /* The number of a job fits a double, so it survives JSON. */

/* What each member tells the others. */
struct claim {
    uint64_t site;
    uint64_t epoch, final_epoch; /* as in struct replica */
    uint64_t job, step, is_live; /* of the model that it holds */
    uint64_t progress;           /* of that model: its steps, or under an asynchronous method its rounds of all sites */
    /* The rest is 0 if it has no log, or is marked as failed in it. */
    uint64_t log_epoch, log_position;
    site_set front; /* the sites that have begun the log's latest round */
    /* The progress of the model that a joiner would get, if one of these sites survives, and if none does. */
    uint64_t progress_with_front, progress_without_front;
};

struct log_origin recovery_origin(const struct replica *replica)
{
    struct log_origin origin;
    memcpy(&origin, ledger_metadata(replica->site->ledger), sizeof origin);
    return origin;
}

uint64_t recovery_rounds_after(const struct replica *replica, uint64_t passes)
{
    return recovery_origin(replica).first_rounds + passes;
}

uint64_t recovery_step_after(const struct replica *replica, uint64_t passes)
{
    const chorale_site *site = replica->site;
    const uint64_t step = recovery_origin(replica).first_step + passes * site->method.period;
    return step < site->steps ? step : site->steps;
}

/* ---- the plan ---- */

/* Under a synchronous method, no living site is more than one round behind the front. */
static void describe_log(const struct replica *replica, struct claim *claim)
{
    const struct ledger *ledger = replica->site->ledger;
    const struct meetings *list = ledger_list(ledger);
    uint64_t passes = 0;
    claim->log_epoch = ledger_epoch(ledger);
    claim->log_position = ledger_position(ledger);
    if (replica->site->method.is_asynchronous) {
        claim->progress_with_front = claim->progress_without_front = recovery_rounds_after(replica, list->passes);
        return;
    }
    for (int site = 0; site < list->workers; site++) {
        const struct meetings_worker *worker = &list->worker[site];
        if (!worker->alive || worker->steps < passes)
            continue;
        claim->front = (worker->steps > passes ? 0 : claim->front) | set_of(site);
        passes = worker->steps;
    }
    claim->progress_with_front = recovery_step_after(replica, passes);
    claim->progress_without_front = recovery_step_after(replica, passes > 0 ? passes - 1 : 0);
}

static struct claim own_claim(const struct replica *replica)
{
    const struct held_model *held = &replica->held;
    struct claim claim = {.site = (uint64_t)replica->site->request.site,
                          .epoch = replica->epoch,
                          .final_epoch = replica->final_epoch,
                          .job = held->job,
                          .step = held->step,
                          .is_live = held->is_live,
                          .progress = replica->site->method.is_asynchronous ? held->rounds : held->step};
    if (ledger_is_alive(replica->site->ledger))
        describe_log(replica, &claim);
    return claim;
}

/* This must choose as find_source() of ledger_regroup.c does, also in a tie. Returns NULL if no member has a log. */
static const struct claim *find_newest_log(const struct claim *all, int size)
{
    const struct claim *newest = all;
    for (const struct claim *claim = all + 1; claim < all + size; claim++) {
        const bool has_same_epoch = claim->log_epoch == newest->log_epoch;
        if (has_same_epoch ? claim->log_position > newest->log_position : claim->log_epoch > newest->log_epoch)
            newest = claim;
    }
    return newest->log_epoch > 0 ? newest : nullptr;
}

/* The latest round counts only if a survivor is making it. */
static uint64_t progress_of_log(const struct claim *log, const struct claim *all, int size)
{
    for (const struct claim *claim = all; claim < all + size; claim++)
        if (claim->log_epoch > 0 && set_has(log->front, (int)claim->site))
            return log->progress_with_front;
    return log->progress_without_front;
}

/* Return the job of the live models, or 0. There is only one, because a job begins only where no site has a live model. */
static uint64_t find_running_job(const struct claim *all, int size)
{
    for (const struct claim *claim = all; claim < all + size; claim++)
        if (claim->is_live)
            return claim->job;
    return 0;
}

static bool is_further(const struct claim *one, const struct claim *other, bool are_of_one_job)
{
    if (are_of_one_job && one->progress != other->progress)
        return one->progress > other->progress;
    if (one->step != other->step)
        return one->step > other->step;
    if (one->is_live != other->is_live) /* A checkpoint may lack the method's state. */
        return one->is_live;
    return one->site < other->site;
}

/* A checkpoint of another job must not replace a running one. A new job, with 0, takes any model. */
static int find_furthest_model(const struct claim *all, int size, uint64_t running_job)
{
    int furthest = -1;
    for (int rank = 0; rank < size; rank++) {
        const bool counts = running_job == 0 || all[rank].job == running_job;
        if (counts && (furthest < 0 || is_further(&all[rank], &all[furthest], running_job != 0)))
            furthest = rank;
    }
    return furthest;
}

static struct recovery choose(const struct claim *all, int size, uint64_t steps)
{
    for (const struct claim *claim = all; claim < all + size; claim++)
        if (claim->final_epoch > 0)
            return (struct recovery){.kind = RECOVERY_FINISH, .founder = -1};
    const uint64_t running_job = find_running_job(all, size);
    const struct claim *newest = find_newest_log(all, size);
    const int furthest = find_furthest_model(all, size, running_job);
    if (newest != nullptr && all[furthest].progress <= progress_of_log(newest, all, size))
        return (struct recovery){.kind = RECOVERY_CONTINUE, .founder = -1};
    return (struct recovery){.kind = all[furthest].step < steps ? RECOVERY_FOUND : RECOVERY_FINISH,
                             .founder = furthest,
                             .begins_job = running_job == 0};
}

/* Joining replaces this site's model, and its next checkpoint would then replace the only copy of another job's work.
 * A checkpoint that names no job is usually one of this job, whose steps are merely repeated. */
static enum status check_start(struct replica *replica, const struct claim *all, int size)
{
    const struct claim *newest = find_newest_log(all, size);
    const struct held_model *own = &replica->held;
    const bool is_ignored =
        newest != nullptr && own->job != newest->job && own->step > newest->step + replica->site->method.period;
    if (!is_ignored || replica->has_warned_of_start)
        return STATUS_OK;
    if (own->job != 0) {
        replica->is_fatal = true;
        return fail(STATUS_REFUSED,
                    "site %d: its checkpoint of step %llu is from another job, and is ahead of the running one: to "
                    "resume from it, stop all sites and start them again; to join, start without it",
                    replica->site->request.site, (unsigned long long)own->step);
    }
    replica->has_warned_of_start = true;
    round_warn(
        replica->site,
        "this site's checkpoint of step %llu is ahead of the running job, but is not known to be from that job, so "
        "it is not used: to resume from it, stop all sites and start them again",
        (unsigned long long)own->step);
    return STATUS_OK;
}

enum status recovery_plan(struct replica *replica, struct job *job, struct recovery *plan)
{
    const struct claim own = own_claim(replica);
    struct claim all[JOB_SITES_MOST];
    TRY(job_allgather(job, &own, sizeof own, all));
    for (int rank = 0; rank < job_size(job); rank++)
        if (all[rank].epoch > replica->epoch)
            replica->epoch = all[rank].epoch;
    replica->epoch++;
    *plan = choose(all, job_size(job), replica->site->steps);
    return check_start(replica, all, job_size(job));
}

/* ---- carrying it out ---- */

static enum status found_log(struct replica *replica, bool begins_job)
{
    chorale_site *site = replica->site;
    const uint64_t period = site->method.period;
    struct meetings *list;
    uint64_t random;
    TRY(auth_random((unsigned char *)&random, sizeof random));
    TRY(meetings_create(site->method.plan, (site->steps - replica->held.step + period - 1) / period, &list));
    list->bounded = true;
    follower_abandon(replica);
    site_method_restart(&site->method);
    if (begins_job)
        replica->held.job = random >> JOB_UNUSED_BITS | 1;
    else
        round_warn(site, "this site's model of step %llu is the furthest one of the job, so all sites continue from it",
                   (unsigned long long)replica->held.step);
    const struct log_origin origin = {
        .job = replica->held.job, .first_step = replica->held.step, .first_rounds = replica->held.rounds};
    ledger_begin(site->ledger, list, (struct meetings_log_mark){.bytes = 0}, &origin);
    ledger_make_unique(site->ledger, random);
    ledger_set_epoch(site->ledger, replica->epoch); /* This makes it the most up-to-date log. */
    if (site->has_start_note && !replica->held.is_live)
        ledger_set_first_note(site->ledger, site->start_note);
    replica->held.is_live = true;
    return STATUS_OK;
}

static enum status agree_on_log(struct replica *replica, struct job *job)
{
    chorale_site *site = replica->site;
    bool is_aborted = false;
    const enum status status = ledger_regroup(site->ledger, job, site->method.plan, &is_aborted);
    if (is_aborted)
        follower_undo(replica);
    TRY(status);
    ledger_set_epoch(site->ledger, replica->epoch);
    if (ledger_is_alive(site->ledger))
        (void)follower_note_commit(replica);
    else
        follower_abandon(replica);
    return STATUS_OK;
}

enum status recovery_run(struct replica *replica, struct job *job, const struct recovery *plan)
{
    const bool is_founder = plan->founder == job_rank(job);
    if (plan->kind == RECOVERY_FINISH) {
        if (is_founder) {
            follower_abandon(replica);
            replica->final_epoch = replica->epoch;
        }
        return STATUS_OK;
    }
    if (is_founder)
        TRY(found_log(replica, plan->begins_job));
    return agree_on_log(replica, job);
}
