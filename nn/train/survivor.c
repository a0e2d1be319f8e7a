/* survivor.c - see survivor.h. */
#include "nn/train/survivor.h"

#include <stdlib.h>
#include <string.h>

/* The facts at a pause that no worker's vectors hold. */
struct metadata {
    struct metrics_mark metrics;
    struct run_counters counters;
    struct run_init init; /* a resumed run has this and the normalisation only from its checkpoint */
    struct normalisation normalisation;
};

/* A model in host memory. A NULL vector is absent. */
struct kept {
    struct region memory;
    float *vector[MAX_VECTORS];
    float *former[MAX_VECTORS]; /* before a meeting that has no commit yet */
    float *statistics;
    uint64_t updates;
};

struct survivor {
    struct ledger *ledger;
    struct kept kept;
    bool is_loaded;    /* the trainer has this worker's model, and `kept` is empty */
    float *unaveraged; /* the running statistics at the beginning of the latest pause */
    uint64_t paused;   /* the steps before that pause; 0 if there was none in this generation */
    uint64_t told;     /* the changes that have been printed */
};

enum status survivor_create(const struct job *job, struct survivor **survivor)
{
    const struct ledger_request request = {.workers = job_full_size(job),
                                           .self = job_worker(job, job_rank(job)),
                                           .has_results = true,
                                           .metadata_bytes = sizeof(struct metadata)};
    TRY(NEW(*survivor, 1));
    return ledger_create(&request, &(*survivor)->ledger);
}

static void release_kept(struct kept *kept)
{
    region_release(&kept->memory);
    *kept = (struct kept){.updates = 0};
}

void survivor_destroy(struct survivor *survivor)
{
    if (survivor == nullptr)
        return;
    ledger_destroy(survivor->ledger);
    release_kept(&survivor->kept);
    free(survivor->unaveraged);
    free(survivor);
}

struct ledger *survivor_ledger(const struct survivor *survivor)
{
    return survivor->ledger;
}

/* ---- the end of a generation ---- */

static enum status keep_arena(struct kept *kept, const struct trainer *trainer, const float *arena, size_t count,
                              float **host)
{
    if (arena == nullptr)
        return STATUS_OK;
    TRY(NEW_IN(&kept->memory, *host, count));
    return arena_copy(&trainer->space, *host, arena, count);
}

enum status survivor_keep(struct survivor *survivor, const struct trainer *trainer, const struct undo *undo,
                          bool has_joined)
{
    struct kept *kept = &survivor->kept;
    const bool has_model = ledger_is_alive(survivor->ledger) || has_joined;
    const bool was_loaded = survivor->is_loaded;
    survivor->is_loaded = false;
    if (!was_loaded || !has_model || trainer->optimizer == nullptr) /* --device=replay has no values */
        return STATUS_OK;
    const bool is_in_doubt = undo != nullptr && ledger_may_undo(survivor->ledger);
    const size_t count = trainer->model->parameters;
    for (int v = 0; v < trainer->plan->vectors; v++) {
        const float *former = is_in_doubt ? undo_former(undo, v) : nullptr;
        const bool is_torn = former != nullptr && !undo_has_ended(undo);
        TRY(keep_arena(kept, trainer, is_torn ? former : acts_vector(trainer->acts, v), count, &kept->vector[v]));
        TRY(keep_arena(kept, trainer, is_torn ? nullptr : former, count, &kept->former[v]));
    }
    kept->updates = acts_state(trainer->acts)->updates;
    return keep_arena(kept, trainer, trainer->state, trainer->state_count, &kept->statistics);
}

/* ---- the beginning of a generation ---- */

static void find_living(const struct survivor *survivor, struct trainer *trainer)
{
    const struct meetings *list = ledger_list(survivor->ledger);
    for (int rank = 0; rank < job_size(trainer->job); rank++)
        trainer->alive[rank] = list->worker[job_worker(trainer->job, rank)].alive;
}

static enum status make_metadata(struct trainer *trainer, struct metadata *metadata)
{
    struct run_counters counters;
    memset(metadata, 0, sizeof *metadata);
    TRY(summary_counters(trainer, &counters));
    TRY(metrics_mark(trainer->metrics, &metadata->metrics));
    metadata->counters = (struct run_counters){.skipped = counters.skipped, .wire = counters.wire};
    metadata->init = trainer->init;
    if (trainer->data != nullptr)
        metadata->normalisation = data_normalisation(trainer->data);
    return STATUS_OK;
}

enum status survivor_begin(struct survivor *survivor, struct trainer *trainer, struct meetings *list,
                           struct meetings_log_mark mark)
{
    struct metadata metadata;
    enum status status = job_broadcast(trainer->job, 0, &mark, sizeof mark);
    if (status >= 0)
        status = make_metadata(trainer, &metadata);
    if (status < 0) {
        meetings_destroy(list);
        return status;
    }
    ledger_begin(survivor->ledger, list, mark, &metadata);
    survivor->is_loaded = true;
    TRY(ledger_regroup(survivor->ledger, trainer->job, trainer->plan, &(bool){false}));
    find_living(survivor, trainer);
    return STATUS_OK;
}

static enum status load_kept(struct kept *kept, struct trainer *trainer)
{
    for (int v = 0; v < trainer->plan->vectors; v++)
        if (kept->vector[v] != nullptr)
            TRY(arena_copy(&trainer->space, acts_vector(trainer->acts, v), kept->vector[v],
                           trainer->model->parameters));
    if (kept->statistics != nullptr)
        TRY(arena_copy(&trainer->space, trainer->state, kept->statistics, trainer->state_count));
    acts_state(trainer->acts)->updates = kept->updates;
    release_kept(kept);
    return STATUS_OK;
}

static void load_metadata(const struct metadata *metadata, struct trainer *trainer, struct metrics_request *metrics)
{
    trainer->counters = metadata->counters;
    trainer->init = metadata->init;
    if (trainer->data != nullptr)
        data_set_normalisation(trainer->data, &metadata->normalisation);
    metrics->saved = &metadata->metrics;
    metrics->saved_folder = text_string(&trainer->folder);
}

/* A new process has only this generation's deaths to tell. */
static uint64_t changes_before_now(struct ledger *ledger)
{
    uint64_t count = ledger_changes(ledger);
    const uint64_t least = count > LEDGER_CHANGES ? count - LEDGER_CHANGES : 0;
    while (count > least && ledger_change(ledger, count - 1).time_s >= ledger_time_s(ledger))
        count--;
    return count;
}

enum status survivor_continue(struct survivor *survivor, struct trainer *trainer, struct metrics_request *metrics)
{
    struct ledger *ledger = survivor->ledger;
    struct kept *kept = &survivor->kept;
    const bool is_new = ledger_list(ledger) == nullptr;
    bool undoes;
    const enum status status = ledger_regroup(ledger, trainer->job, trainer->plan, &undoes);
    for (int v = 0; undoes && v < MAX_VECTORS; v++)
        if (kept->former[v] != nullptr)
            kept->vector[v] = kept->former[v];
    TRY(status);
    if (survivor->paused > ledger_settled(ledger) && kept->statistics != nullptr)
        kept->statistics = survivor->unaveraged;
    survivor->paused = 0;
    if (is_new)
        survivor->told = changes_before_now(ledger);
    TRY(load_kept(kept, trainer));
    survivor->is_loaded = true;
    load_metadata(ledger_metadata(ledger), trainer, metrics);
    trainer->first = ledger_settled(ledger);
    find_living(survivor, trainer);
    return STATUS_OK;
}

/* ---- pauses ---- */

enum status survivor_enter_pause(struct survivor *survivor, struct trainer *trainer, uint64_t steps)
{
    if (survivor->unaveraged == nullptr)
        TRY(NEW(survivor->unaveraged, trainer->state_count));
    TRY(arena_copy(&trainer->space, survivor->unaveraged, trainer->state, trainer->state_count));
    survivor->paused = steps;
    find_living(survivor, trainer);
    return STATUS_OK;
}

enum status survivor_leave_pause(struct survivor *survivor, struct trainer *trainer)
{
    struct metadata metadata;
    TRY(make_metadata(trainer, &metadata));
    ledger_set_metadata(survivor->ledger, &metadata);
    return STATUS_OK;
}

/* ---- reports ---- */

void survivor_tell(struct survivor *survivor, const struct trainer *trainer)
{
    const int workers = job_full_size(trainer->job);
    for (; survivor->told < ledger_changes(survivor->ledger); survivor->told++) {
        const struct ledger_change change = ledger_change(survivor->ledger, survivor->told);
        char line[160];
        (void)snprintf(line, sizeof line, "worker %d %s at step %llu of %llu: %d of %d workers continue%s",
                       change.worker, change.joins ? "joined" : "left",
                       (unsigned long long)(change.passes / (uint64_t)workers), (unsigned long long)trainer->steps,
                       change.living, workers, change.joins ? "" : " from their present models");
        if (job_rank(trainer->job) == 0)
            trainer->request->note(trainer->request->context, line);
    }
}

json_t *survivor_changes_json(struct survivor *survivor)
{
    const uint64_t count = ledger_changes(survivor->ledger);
    const uint64_t workers = (uint64_t)ledger_list(survivor->ledger)->workers;
    json_t *changes = json_array();
    for (uint64_t i = count > LEDGER_CHANGES ? count - LEDGER_CHANGES : 0; i < count; i++) {
        const struct ledger_change change = ledger_change(survivor->ledger, i);
        (void)json_array_append_new(changes,
                                    json_pack("{sI si ss}", "step", (json_int_t)(change.passes / workers), "worker",
                                              change.worker, "event", change.joins ? "joined" : "left"));
    }
    return changes;
}
