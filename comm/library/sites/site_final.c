/* site_final.c - the members agree on the final model. See replica.h.
 *
 * This follows the rule of Paxos. A site *accepts* a final model in an epoch, and never trains again. A generation adopts
 * the model with the highest epoch among its members. Once all members have accepted it in the generation's own epoch, every
 * later majority will adopt it too. Only then may a site report it as the common one. */
#include <string.h>

#include "comm/library/sites/replica.h"

struct acceptance {
    uint64_t epoch; /* 0 if the site has no final model */
    uint64_t job, rounds;
    uint64_t parameters, statistics; /* digests */
};

/* A site that has only missed the last record already has the same bits, although it has not accepted them. */
static bool is_same_model(const struct acceptance *one, const struct acceptance *other)
{
    return one->parameters == other->parameters && one->statistics == other->statistics;
}

static enum status gather_acceptances(const struct replica *replica, struct job *job, struct acceptance *all)
{
    const struct site_method *method = &replica->site->method;
    const struct acceptance own = {.epoch = replica->final_epoch,
                                   .job = replica->held.job,
                                   .rounds = replica->held.rounds,
                                   .parameters = site_digest(method->vector[PARAMETERS], method->count),
                                   .statistics = site_digest(method->statistics, method->statistics_count)};
    return job_allgather(job, &own, sizeof own, all);
}

/* The first rank is the source. */
struct handover {
    int rank[JOB_SITES_MOST];
    int ranks;
};

static enum status copy_model(struct replica *replica, struct generation *generation, const struct handover *handover,
                              float *parameters, float *statistics)
{
    const struct site_method *method = &replica->site->method;
    struct comm *comm = generation->comm;
    size_t bytes = 0;
    links_begin_transfer(generation);
    enum status status = site_copy(comm, handover->rank, handover->ranks, parameters, method->count, &bytes);
    if (status >= 0)
        status = site_copy(comm, handover->rank, handover->ranks, statistics, method->statistics_count, &bytes);
    links_end_transfer(generation);
    replica->bytes_sent += bytes;
    return status;
}

/* If the copy fails, the job may go on from this site's log. So its vectors stay as they are until the copy is whole. */
static enum status receive_model(struct replica *replica, struct generation *generation,
                                 const struct handover *handover)
{
    struct site_method *method = &replica->site->method;
    TRY(NEW(generation->final_model, method->count + method->statistics_count));
    float *parameters = generation->final_model, *statistics = parameters + method->count;
    TRY(copy_model(replica, generation, handover, parameters, statistics));
    follower_abandon(replica);
    memcpy(method->vector[PARAMETERS], parameters, method->count * sizeof(float));
    memcpy(method->statistics, statistics, method->statistics_count * sizeof(float));
    replica->donor = job_worker(generation->job, handover->rank[0]);
    return STATUS_OK;
}

static enum status adopt(struct replica *replica, struct generation *generation, const struct acceptance *all,
                         int source)
{
    struct site_method *method = &replica->site->method;
    struct handover handover = {.rank = {source}, .ranks = 1};
    const int self = job_rank(generation->job);
    for (int rank = 0; rank < job_size(generation->job); rank++)
        if (rank != source && !is_same_model(&all[rank], &all[source]))
            handover.rank[handover.ranks++] = rank;
    if (self == source)
        TRY(copy_model(replica, generation, &handover, method->vector[PARAMETERS], method->statistics));
    else if (!is_same_model(&all[self], &all[source]))
        TRY(receive_model(replica, generation, &handover));
    if (all[self].job != all[source].job || all[self].rounds < all[source].rounds)
        replica->held.rounds = all[source].rounds;
    replica->held.job = all[source].job;
    replica->held.step = replica->site->steps;
    replica->held.is_live = true;
    replica->final_epoch = replica->epoch;
    return STATUS_OK;
}

enum status final_agree(struct replica *replica, struct generation *generation)
{
    struct acceptance all[JOB_SITES_MOST];
    bool is_unanimous = true;
    int source = 0;
    generation->phase = PHASE_BUSY;
    round_note_wait(replica->site, "the other sites to confirm the final model");
    TRY(gather_acceptances(replica, generation->job, all));
    for (int rank = 0; rank < job_size(generation->job); rank++) {
        if (all[rank].epoch > all[source].epoch)
            source = rank;
        is_unanimous = is_unanimous && all[rank].epoch == replica->epoch && is_same_model(&all[rank], &all[0]);
    }
    if (is_unanimous)
        return STATUS_OK;
    TRY(adopt(replica, generation, all, source));
    return job_barrier(generation->job);
}
