/* observers.c - see properties.h. Each of these seams calls the product's own function. They also tell faults.c when a
 * critical phase begins. */
#include <string.h>

#include "comm/bootstrap/channel.h"
#include "comm/library/sites/replica.h"
#include "tests/comm/bad_networks/properties.h"

struct observed_generation {
    struct job_generation elected;
    site_set members;
    struct life *life[SITES_MOST];
    uint64_t log_position; /* after the recovery */
    struct observed_generation *next;
};

/* One meeting. Its fate for a member is settled once that has survived into a later generation. */
struct observed_exchange {
    const struct observed_generation *generation;
    site_set members, applied;
    double time_s;
    const struct observed_generation *settled_in;
    bool is_kept;
    struct observed_exchange *next;
};

static struct observed_generation *generations;
static struct observed_exchange *exchanges;

/* ---- generations ---- */

static struct observed_generation *find_generation(const struct job_generation *elected)
{
    for (struct observed_generation *known = generations; known != nullptr; known = known->next)
        if (memcmp(known->elected.token, elected->token, sizeof elected->token) == 0)
            return known;
    struct observed_generation *generation = allocate(sizeof *generation);
    *generation = (struct observed_generation){.elected = *elected, .next = generations};
    for (int rank = 0; rank < elected->size; rank++)
        generation->members |= set_of(elected->site[rank]);
    note("site %d leads the generation %s", elected->site[0], set_text(generation->members).text);
    outcome->generations++;
    return generations = generation;
}

SEAM(void, election_begin)(struct election *election, uint64_t freshness)
{
    faults_note_phase(0.25, 200);
    REAL(election_begin)(election, freshness);
}

SEAM(void, election_close)(struct election *election)
{
    this_process()->life->replica = nullptr;
    REAL(election_close)(election);
}

SEAM(enum status, job_join)(const struct job_options *options, struct job **job)
{
    struct life *life = this_process()->life;
    struct observed_generation *generation = life->generation = find_generation(options->generation);
    generation->life[this_process()->site] = life;
    TRY(REAL(job_join)(options, job));
    if (!scenario_is_majority(generation->members))
        violation("the generation %s is no majority", set_text(generation->members).text);
    if (memcmp(generation->elected.site, options->generation->site, sizeof generation->elected.site) != 0)
        violation("site %d expects other members in its generation", this_process()->site);
    return STATUS_OK;
}

/* A fault inside a collective lets some members complete it, and others not. */
SEAM(enum status, channel_collect)
(struct channel *channel, struct pattern pattern, const void *mine, size_t bytes, void *result)
{
    faults_note_phase(this_process()->life->knows_of_end ? 0.3 : 0.04, 12);
    return REAL(channel_collect)(channel, pattern, mine, bytes, result);
}

SEAM(void, follower_close)(struct replica *replica, struct generation *generation)
{
    if (this_process()->life->step < scenario.steps)
        note("site %d leaves its generation: %.120s", this_process()->site, status_message());
    REAL(follower_close)(replica, generation);
    faults_delay_thread();
}

/* ---- recoveries ---- */

static void check_new_job(const struct observed_generation *generation, uint64_t first_step)
{
    if (set_size(generation->members) < scenario.sites)
        violation("the sites %s begin a job without the others", set_text(generation->members).text);
    for (int site = 0; site < scenario.sites; site++) {
        if (generation->life[site]->has_trained)
            violation("a second job begins, although site %d has a model of the first", site);
        if (generation->life[site]->step > first_step)
            violation("a job begins at step %d, behind the checkpoint of site %d", (int)first_step, site);
    }
}

SEAM(enum status, recovery_run)(struct replica *replica, struct job *job, const struct recovery *plan)
{
    struct life *life = this_process()->life;
    life->replica = replica;
    if (plan->founder == job_rank(job)) {
        note("site %d founds a log from step %d", this_process()->site, (int)replica->held.step);
        life->has_founded = true;
        outcome->refounded += !plan->begins_job;
        if (plan->begins_job)
            check_new_job(life->generation, replica->held.step);
    }
    faults_note_phase(0.2, 120);
    return REAL(recovery_run)(replica, job, plan);
}

/* A site that has joined or founded since a meeting no longer has its result, and so has no say. */
static void check_fates(int site, const struct life *life)
{
    for (struct observed_exchange *exchange = exchanges; exchange != life->forgets_from; exchange = exchange->next) {
        const bool is_kept = set_has(exchange->applied, site);
        if (!set_has(exchange->members, site) || exchange->generation->life[site] != life ||
            exchange->generation == life->generation)
            continue;
        if (exchange->settled_in == life->generation && exchange->is_kept != is_kept)
            violation("an exchange of the sites %s takes effect on only some survivors",
                      set_text(exchange->members).text);
        exchange->settled_in = life->generation;
        exchange->is_kept = is_kept;
    }
}

/* A job that has gone back can catch up before this site has joined, so its trainer would not notice. */
static void check_rounds(int site, const struct life *life, const struct replica *replica)
{
    const uint64_t rounds = recovery_rounds_after(replica, ledger_list(replica->site->ledger)->passes);
    if (!scenario.is_synchronous && recovery_origin(replica).job == life->job && rounds < life->rounds)
        violation("the job goes on from round %d, although site %d has round %d", (int)rounds, site, (int)life->rounds);
}

SEAM(enum status, follower_run)(struct replica *replica, struct generation *generation)
{
    const int site = this_process()->site;
    const struct ledger *ledger = replica->site->ledger;
    struct life *life = this_process()->life;
    if (life->generation->log_position != 0 && life->generation->log_position != ledger_position(ledger))
        violation("site %d recovers another log than the other members", site);
    life->generation->log_position = ledger_position(ledger);
    if (!ledger_is_alive(ledger) || life->has_founded)
        life->forgets_from = exchanges;
    check_fates(site, life);
    check_rounds(site, life, replica);
    return REAL(follower_run)(replica, generation);
}

/* ---- exchanges ---- */

static struct observed_exchange *find_exchange(const struct observed_generation *generation,
                                               const struct meetings_entry *entry)
{
    struct observed_exchange wanted = {.generation = generation, .time_s = entry->time_s, .next = exchanges};
    for (int i = 0; i < entry->members; i++)
        wanted.members |= set_of(generation->elected.site[entry->member[i].rank]);
    for (struct observed_exchange *known = exchanges; known != nullptr; known = known->next)
        if (known->generation == generation && known->members == wanted.members && known->time_s == wanted.time_s)
            return known;
    return exchanges = memcpy(allocate(sizeof wanted), &wanted, sizeof wanted);
}

SEAM(enum status, site_exchange)
(struct site_method *method, struct comm *comm, const struct meetings_entry *entry, size_t *bytes)
{
    struct life *life = this_process()->life;
    life->exchange = entry->kind == ENTRY_MEETING ? find_exchange(life->generation, entry) : nullptr;
    if (life->exchange != nullptr)
        life->exchange->applied |= set_of(this_process()->site);
    faults_note_phase(entry->finishes ? 0.4 : 0.07, 80);
    return REAL(site_exchange)(method, comm, entry, bytes);
}

SEAM(void, site_method_undo)(struct site_method *method)
{
    const struct life *life = this_process()->life;
    note("site %d undoes an exchange", this_process()->site);
    if (life->exchange != nullptr)
        life->exchange->applied &= ~set_of(this_process()->site);
    outcome->undone++;
    REAL(site_method_undo)(method);
}

SEAM(enum status, final_agree)(struct replica *replica, struct generation *generation)
{
    for (int rank = 0; rank < generation->elected.size; rank++)
        this_process()->life->generation->life[generation->elected.site[rank]]->knows_of_end = true;
    faults_note_phase(0.6, 30);
    TRY(REAL(final_agree)(replica, generation));
    for (int rank = 0; rank < generation->elected.size; rank++) {
        const int site = generation->elected.site[rank];
        const struct process *process = faults_process(site);
        const bool is_member = process->life == this_process()->life->generation->life[site];
        if (is_member && process->life->replica != nullptr && !process->has_ended &&
            process->life->replica->final_epoch < replica->epoch)
            violation("the final model counts as common, but site %d could still train on", site);
    }
    return STATUS_OK;
}
