/* ledger_regroup.c - the workers of a new generation agree on the log. See ledger.h and docs/site-protocol.md.
 *
 *   1. All workers tell each other the epoch and the end of their replicas.
 *   2. The *source* is the most up-to-date replica among the workers that have a model: the one with the highest epoch,
 *      and among those the longest.
 *   3. A worker whose replica is a prefix of the source's gets the missing records. Any other has been restarted, or has
 *      records that the job has dropped. It gets a snapshot.
 *   4. All append RECORD_GENERATION. That aborts the open exchanges, and marks the absent workers and those that needed a
 *      snapshot as failed.
 *
 * No replica changes before the last collective has succeeded. So if a lost worker interrupts this, each other one has
 * either its old replica or the whole new one. The control channel has only collectives, so all workers receive the snapshot.
 * It has no vectors, and takes some kilobytes per worker. */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "comm/control/control.h"
#include "comm/live/ledger_internal.h"

struct log_end {
    uint64_t has_log;
    uint64_t epoch; /* 0 if the worker has no model */
    struct journal_point end;
};

/* The source broadcasts this, then the suffix of its log, and then any snapshot. */
struct catch_up {
    uint64_t nonce;                      /* for RECORD_GENERATION */
    double now_s;                        /* on the matchmaker's clock */
    uint64_t suffix_start, suffix_bytes; /* The suffix begins at the end of the shortest prefix. */
    uint64_t snapshot_bytes;
    bool has_prefix[CONTROL_WORKERS]; /* by rank */
};

/* ---- the source ---- */

/* Return the rank with the most up-to-date replica, or -1 if no worker has a model. Among sites,
 * find_newest_log() of site_recovery.c must make the same choice. */
static int find_source(const struct log_end *all, int size)
{
    int source = 0;
    for (int rank = 1; rank < size; rank++) {
        const bool has_same_epoch = all[rank].epoch == all[source].epoch;
        if (has_same_epoch ? all[rank].end.bytes > all[source].end.bytes : all[rank].epoch > all[source].epoch)
            source = rank;
    }
    return all[source].epoch > 0 ? source : -1;
}

/* A replica that ends before the records that this one still keeps counts as diverged. */
static bool is_prefix(const struct ledger *ledger, const struct log_end *other)
{
    const struct journal_point *start = &ledger->state.journal_start;
    if (other->has_log == 0 || other->end.bytes < start->bytes || other->end.bytes > ledger->state.journal_end.bytes)
        return false;
    const size_t length = (size_t)(other->end.bytes - start->bytes);
    return hash_bytes(start->hash, text_string(&ledger->journal), length) == other->end.hash;
}

/* Fill in the plan, and put the suffix and any snapshot into `bytes`. The time since the latest record counts on the
 * matchmaker's clock, unless that stood still. */
static enum status plan_catch_up(const struct ledger *ledger, const struct log_end *all, int size,
                                 struct catch_up *plan, struct text *bytes)
{
    const struct ledger_state *state = &ledger->state;
    const bool stands_still = state->is_paused || state->generations == 0;
    bool needs_snapshot = false;
    TRY(auth_random((unsigned char *)&plan->nonce, sizeof plan->nonce));
    plan->now_s = state->now_s + (stands_still ? 0 : clock_seconds() - ledger->heard_s);
    plan->suffix_start = state->journal_end.bytes;
    for (int rank = 0; rank < size; rank++) {
        plan->has_prefix[rank] = is_prefix(ledger, &all[rank]);
        needs_snapshot = needs_snapshot || !plan->has_prefix[rank];
        if (plan->has_prefix[rank] && all[rank].end.bytes < plan->suffix_start)
            plan->suffix_start = all[rank].end.bytes;
    }
    plan->suffix_bytes = state->journal_end.bytes - plan->suffix_start;
    text_add_bytes(bytes, text_string(&ledger->journal) + (plan->suffix_start - state->journal_start.bytes),
                   plan->suffix_bytes);
    if (needs_snapshot)
        ledger_save_snapshot(ledger, bytes);
    plan->snapshot_bytes = bytes->length - plan->suffix_bytes;
    return text_check(bytes);
}

/* ---- all workers ---- */

static enum status broadcast_bytes(struct job *job, int root, size_t length, struct text *bytes)
{
    char piece[CONTROL_GATHER_BYTES] = "";
    for (size_t done = 0; done < length; done += sizeof piece) {
        const size_t count = length - done < sizeof piece ? length - done : sizeof piece;
        if (job_rank(job) == root)
            memcpy(piece, text_string(bytes) + done, count);
        TRY(job_broadcast(job, root, piece, count));
        if (job_rank(job) != root)
            text_add_bytes(bytes, piece, count);
    }
    return text_check(bytes);
}

static enum status catch_up(struct ledger *ledger, const struct catch_up *plan, int rank, const char *bytes)
{
    if (!plan->has_prefix[rank])
        return ledger_load_snapshot(ledger, bytes + plan->suffix_bytes, plan->snapshot_bytes);
    const size_t known = (size_t)(ledger->state.journal_end.bytes - plan->suffix_start);
    return ledger_apply(ledger, bytes + known, plan->suffix_bytes - known, &(size_t){0});
}

/* Every worker appends the same record by itself. It names the survivors, which are those that had a prefix. */
static enum status record_generation(struct ledger *ledger, const struct catch_up *plan)
{
    struct journal_record record = {
        .kind = RECORD_GENERATION, .entry = {.member = ledger->member, .time_s = plan->now_s}, .nonce = plan->nonce};
    struct text bytes = {};
    for (int worker = 0; worker < ledger->request.workers; worker++)
        if (ledger->rank_of[worker] >= 0 && plan->has_prefix[ledger->rank_of[worker]])
            ledger->member[record.entry.members++] = (struct meeting_member){.rank = worker};
    journal_put(&record, &bytes);
    enum status status = text_check(&bytes);
    if (status >= 0)
        status = ledger_apply(ledger, bytes.data, bytes.length, &(size_t){0});
    text_release(&bytes);
    return status;
}

static enum status agree(struct ledger *ledger, struct job *job, struct log_end *all, struct text *bytes)
{
    const struct log_end mine = {ledger->list != nullptr, ledger_epoch(ledger), ledger->state.journal_end};
    struct catch_up plan = {.nonce = 0};
    TRY(job_allgather(job, &mine, sizeof mine, all));
    const int source = find_source(all, job_size(job));
    if (source < 0)
        return fail(STATUS_MISMATCH, "all workers that had the model are lost");
    if (job_rank(job) == source && ledger->list != nullptr)
        TRY(plan_catch_up(ledger, all, job_size(job), &plan, bytes));
    TRY(job_broadcast(job, source, &plan, sizeof plan));
    TRY(broadcast_bytes(job, source, plan.suffix_bytes + plan.snapshot_bytes, bytes));
    TRY(catch_up(ledger, &plan, job_rank(job), text_string(bytes)));
    return record_generation(ledger, &plan);
}

enum status ledger_regroup(struct ledger *ledger, struct job *job, const struct method_plan *plan, bool *undoes)
{
    struct log_end *all;
    struct text bytes = {};
    *undoes = false;
    ledger->plan = plan;
    for (int worker = 0; worker < ledger->request.workers; worker++)
        ledger->rank_of[worker] = -1;
    for (int rank = 0; rank < job_size(job); rank++)
        ledger->rank_of[job_worker(job, rank)] = rank;
    TRY(NEW(all, (size_t)job_size(job)));
    const enum status status = agree(ledger, job, all, &bytes);
    free(all);
    text_release(&bytes);
    matchmaker_rows_rewind(ledger->rows);
    *undoes = ledger->undoes;
    ledger->undoes = false;
    return status;
}
