/* tolerance.c - see tolerance.h. */
#include "nn/train/tolerance.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "nn/train/live.h"
#include "nn/train/survivor.h"

#define GENERATION_PREFIX ".generation-"
#define SPLIT                                                                                                          \
    "--tolerate: the network has split the job, and another part continues in %s: restart these workers once they "    \
    "can reach it"
#define ALL_LOST "--tolerate: all workers that had the model are lost: start again with --resume"

enum {
    SNAPSHOT_STEPS = 16,
    MAX_WORKERS = 1024,
    MAX_CHANGES = 256, /* the summary lists only the first ones */
    SPARE_ATTEMPTS = 3,
    SLOW_STEPS = 2,     /* the throughput omits the first steps */
    REFERENCE_STEPS = 8 /* fewer undisturbed steps are no reference */
};

struct change {
    uint64_t step;
    int worker;
    bool joins;
};

/* Work counts the batches of all workers. Steps that were rolled back do not count. */
struct throughput {
    double undisturbed; /* work per second in generation 0; 0 if unknown */
    double work;        /* up to step `first` */
    uint64_t first;
    int workers;    /* since step `first` */
    double seconds; /* since the measurement began */
};

/* The facts that all workers share. A failure can interrupt an update, so the highest version wins. */
struct history {
    uint64_t version;
    uint32_t job; /* random; tells this job's subfolders from those that a killed job has left */
    int attempts; /* generations since the last progress */
    bool in_memory, has_checkpoint, has_begun;
    char folder[PATH_MAX], started[32];
    bool missing[MAX_WORKERS];
    struct change change[MAX_CHANGES];
    int changes;
    struct throughput throughput;
    uint64_t live_progress; /* the passes and changes of a live run, when the latest generation began */

    struct data_origin snapshot; /* step 0 means no snapshot */
    uint64_t updates;
    struct run_counters counters;
    struct loss_scale loss_scale;
    struct metrics_mark metrics;
    struct run_init init; /* a resumed run has this and the normalisation only from its checkpoint */
    struct normalisation normalisation;
};

struct standing {
    uint64_t version, snapshot; /* the history's version, and the step of this worker's snapshot */
    uint64_t restarted;         /* 1 until the history lists this process */
    uint64_t has_live_model;
};

struct tolerance {
    struct history history;
    struct standing mine, all[MAX_WORKERS];
    float *vectors;            /* the snapshot, in host memory */
    struct survivor *survivor; /* NULL unless the run is live */
    bool continues;            /* see tolerance_continues() */
    struct train_settings settings;
    bool changes_workers; /* settings.change_workers, regardless of any checkpoint */
    double began;         /* this host's clock when the throughput measurement began */
    bool has_joiner;
    char cause[512];                                    /* the error that ended the previous generation */
    char own_folder[PATH_MAX + 48], way[PATH_MAX + 64]; /* this generation's subfolder, and the path through it */
    bool claimed, removes_own_folder;
};

enum status tolerance_create(const struct job *job, struct tolerance **tolerance)
{
    if (job_full_size(job) > MAX_WORKERS)
        return fail(STATUS_REFUSED, "--tolerate supports at most %d workers", MAX_WORKERS);
    uint32_t number;
    TRY(auth_random((unsigned char *)&number, sizeof number));
    TRY(NEW(*tolerance, 1));
    (*tolerance)->history.job = number;
    (*tolerance)->mine.restarted = job_generation(job) > 0;
    return STATUS_OK;
}

void tolerance_destroy(struct tolerance *tolerance)
{
    if (tolerance == nullptr)
        return;
    if (tolerance->removes_own_folder)
        (void)rmdir(tolerance->own_folder);
    survivor_destroy(tolerance->survivor);
    free(tolerance->vectors);
    free(tolerance);
}

/* ---- the run's folder ---- */

/* Remove the subfolders of earlier generations, and at the start those of other jobs. Fails if there is a later one. */
static enum status depose_others(const char *folder, uint32_t job, int generation)
{
    DIR *entries = opendir(folder);
    bool has_successor = false;
    if (entries == nullptr)
        return fail(STATUS_IO, "read %s: %s", folder, strerror(errno));
    /* NOLINTNEXTLINE(concurrency-mt-unsafe): no other thread has this stream */
    for (const struct dirent *entry; (entry = readdir(entries)) != nullptr;) {
        char *rest;
        if (strncmp(entry->d_name, GENERATION_PREFIX, strlen(GENERATION_PREFIX)) != 0)
            continue;
        const long other = strtol(entry->d_name + strlen(GENERATION_PREFIX), &rest, 10);
        const bool is_ours = *rest == '-' && strtoul(rest + 1, nullptr, 16) == job;
        has_successor = has_successor || (is_ours && other > generation);
        if (is_ours ? other < generation : generation == 0)
            (void)unlinkat(dirfd(entries), entry->d_name, AT_REMOVEDIR);
    }
    (void)closedir(entries);
    return has_successor ? fail(STATUS_MISMATCH, SPLIT, folder) : STATUS_OK;
}

static enum status create_own_folder(struct tolerance *tolerance, const char *folder, int generation)
{
    if (mkdir(tolerance->own_folder, 0777) != 0)
        return errno == EEXIST ? fail(STATUS_MISMATCH, SPLIT, folder)
                               : fail(STATUS_IO, "create %s: %s", tolerance->own_folder, strerror(errno));
    tolerance->removes_own_folder = true;
    return depose_others(folder, tolerance->history.job, generation);
}

/* The barrier stops a dropped worker that has created its subfolder anew. */
enum status tolerance_claim_folder(const struct trainer *trainer)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    if (tolerance == nullptr || tolerance->claimed)
        return STATUS_OK;
    const char *folder = text_string(&trainer->folder);
    const int generation = job_generation(trainer->job);
    (void)snprintf(tolerance->own_folder, sizeof tolerance->own_folder, "%s/" GENERATION_PREFIX "%d-%08x", folder,
                   generation, (unsigned)tolerance->history.job);
    (void)snprintf(tolerance->way, sizeof tolerance->way, "%s/..", tolerance->own_folder);
    tolerance->removes_own_folder = false;
    job_enter(trainer->job, JOB_FILES);
    const enum status status =
        job_rank(trainer->job) == 0 ? create_own_folder(tolerance, folder, generation) : STATUS_OK;
    job_enter(trainer->job, JOB_COMPUTES);
    TRY(status);
    tolerance->claimed = true;
    return job_barrier(trainer->job);
}

const char *tolerance_folder(const struct trainer *trainer)
{
    const struct tolerance *tolerance = trainer->request->tolerance;
    return tolerance != nullptr && tolerance->claimed ? tolerance->way : text_string(&trainer->folder);
}

/* ---- beginning a generation ---- */

static enum status check_layout(const struct train_settings *settings, const struct layout *layout)
{
    struct method_plan *plan = nullptr;
    enum status status = plan_create(&settings->spec, layout, settings->seed, &plan);
    for (int c = 0; status >= 0 && c < plan->carriers; c++) {
        const struct act exchange = {.kind = ACT_EXCHANGE, .by = plan->carrier[c].key};
        struct shape *shape = nullptr;
        if (plan->carrier[c].used)
            status = plan_shape(plan, &exchange, (size_t)layout->workers, &shape);
        shape_destroy(shape);
    }
    plan_destroy(plan);
    return status;
}

/* Try the method without the last 1 to K workers. */
static enum status check_fewer_workers(const struct train_settings *settings)
{
    struct layout layout = *settings->layout;
    for (int lost = 1; lost <= settings->tolerate; lost++) {
        layout.workers--;
        layout.nodes = layout.sites = 0;
        for (int rank = 0; rank < layout.workers; rank++) {
            layout.nodes += layout.node_of[rank] == layout.nodes;
            layout.sites += layout.site_of != nullptr && layout.site_of[rank] == layout.sites;
        }
        const enum status status = check_layout(settings, &layout);
        if (status < 0)
            return fail_context(status, "--tolerate=%d could leave %d workers", settings->tolerate, layout.workers);
    }
    return STATUS_OK;
}

/* A method with own vectors and an allreduce can keep a common state, which differing models would break. */
static enum status choose_recovery(const struct trainer *trainer, struct history *history)
{
    const struct train_settings *settings = trainer->settings;
    const struct method_plan *plan = trainer->plan;
    history->in_memory = plan->facts.mixes && !(plan->facts.averages && plan_own_vectors(plan) > 0);
    const bool has_checkpoints = settings->checkpoint_steps > 0 || strcmp(settings->checkpoint, "epoch") == 0;
    const bool needs_checkpoints = !history->in_memory && !settings->live;
    if (needs_checkpoints && settings->profile != nullptr)
        return fail(STATUS_REFUSED,
                    "--tolerate: the method %s continues from checkpoints, which --device=replay does not write: "
                    "remove the option, or use gossip or an asynchronous method",
                    plan->method->name);
    if (needs_checkpoints && !has_checkpoints)
        return fail(STATUS_USAGE,
                    "--tolerate: the method %s continues from its last checkpoint: use --checkpoint=STEPS",
                    plan->method->name);
    memcpy(history->started, trainer->started, sizeof history->started);
    return job_generation(trainer->job) == 0 ? check_fewer_workers(settings) : STATUS_OK;
}

static enum status share_history(struct tolerance *tolerance, struct job *job)
{
    struct history *history = &tolerance->history;
    int newest = 0;
    tolerance->mine.version = history->version;
    TRY(job_allgather(job, &tolerance->mine, sizeof tolerance->mine, tolerance->all));
    for (int rank = 1; rank < job_size(job); rank++)
        newest = tolerance->all[rank].version > tolerance->all[newest].version ? rank : newest;
    history->throughput.seconds = clock_seconds() - tolerance->began;
    TRY(job_broadcast(job, newest, history, sizeof *history));
    tolerance->began = clock_seconds() - history->throughput.seconds;
    return STATUS_OK;
}

/* Collective. Share the history of a live run, and find out whether any worker has a model of it. */
static enum status share_live_history(struct tolerance *tolerance, struct job *job)
{
    if (tolerance->survivor == nullptr)
        TRY(survivor_create(job, &tolerance->survivor));
    tolerance->mine.has_live_model = ledger_is_alive(survivor_ledger(tolerance->survivor));
    TRY(share_history(tolerance, job));
    tolerance->continues = false;
    for (int rank = 0; rank < job_size(job); rank++)
        tolerance->continues = tolerance->continues || tolerance->all[rank].has_live_model != 0;
    if (tolerance->history.has_begun && !tolerance->continues)
        return fail(STATUS_MISMATCH, ALL_LOST);
    return STATUS_OK;
}

struct survivor *tolerance_survivor(const struct trainer *trainer)
{
    return trainer->request->tolerance != nullptr ? trainer->request->tolerance->survivor : nullptr;
}

bool tolerance_continues(const struct trainer *trainer)
{
    return trainer->request->tolerance != nullptr && trainer->request->tolerance->continues;
}

enum status tolerance_begin(struct trainer *trainer)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    if (tolerance == nullptr)
        return STATUS_OK;
    struct history *history = &tolerance->history;
    const bool live = trainer->settings->live;
    TRY((live ? share_live_history : share_history)(tolerance, trainer->job));
    if (history->version++ == 0)
        TRY(choose_recovery(trainer, history));
    if (history->attempts++ > trainer->settings->tolerate + SPARE_ATTEMPTS)
        return fail(STATUS_MISMATCH, "--tolerate: regrouping does not help: %s", tolerance->cause);
    tolerance->has_joiner = tolerance->claimed = false;
    tolerance->settings = *trainer->settings;
    tolerance->settings.change_workers |= job_generation(trainer->job) > 0 && !live;
    tolerance->changes_workers = tolerance->settings.change_workers;
    if (history->snapshot.step > 0 || tolerance->continues)
        tolerance->settings.resume = nullptr;
    else if (history->has_checkpoint)
        tolerance->settings.resume = "";
    trainer->settings = &tolerance->settings;
    memcpy(trainer->started, history->started, sizeof trainer->started);
    text_add(&trainer->folder, history->folder);
    TRY(text_check(&trainer->folder));
    return trainer->folder.length > 0 ? tolerance_claim_folder(trainer) : STATUS_OK;
}

void tolerance_expect_checkpoint(const struct trainer *trainer, int workers)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    if (tolerance == nullptr || tolerance->settings.live)
        return;
    const int missing = job_full_size(trainer->job) - workers;
    const bool is_of_survivors = missing > 0 && missing <= tolerance->settings.tolerate;
    tolerance->settings.change_workers = tolerance->changes_workers || is_of_survivors;
}

void tolerance_position(struct trainer *trainer)
{
    if (trainer->request->tolerance == nullptr)
        return;
    const struct history *history = &trainer->request->tolerance->history;
    trainer->first = history->snapshot.step;
    trainer->order.origin = history->snapshot;
}

/* ---- snapshots ---- */

/* The arenas that a snapshot holds, one after the other. The parameters come first. */
struct parts {
    struct part {
        float *arena;
        size_t offset, count;
    } part[OWN + 2];
    int count;
    size_t floats;
};

static void add_part(struct parts *parts, float *arena, size_t count)
{
    if (arena == nullptr || count == 0)
        return;
    parts->part[parts->count++] = (struct part){arena, parts->floats, count};
    parts->floats += count;
}

static enum status find_parts(const struct trainer *trainer, struct parts *parts)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    *parts = (struct parts){.count = 0};
    const int vectors = trainer->optimizer != nullptr ? OWN : 1; /* --device=replay can create the other arenas later */
    for (int v = 0; v < vectors; v++)
        add_part(parts, v != GRADIENT ? acts_vector(trainer->acts, v) : nullptr, trainer->model->parameters);
    add_part(parts, trainer->ema, trainer->model->parameters);
    add_part(parts, trainer->state, trainer->state_count);
    return tolerance->vectors == nullptr ? NEW(tolerance->vectors, parts->floats) : STATUS_OK;
}

/* The collective calls come first, so a lost worker cannot leave a partial snapshot behind. */
static enum status take_snapshot(struct trainer *trainer, uint64_t steps)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    struct history *history = &tolerance->history;
    const struct data_cursor at = data_order_cursor(&trainer->order, steps);
    struct run_counters counters;
    struct metrics_mark mark;
    struct parts parts;
    TRY(acts_settle(trainer->acts));
    TRY(summary_counters(trainer, &counters));
    TRY(metrics_mark(trainer->metrics, &mark));
    TRY(find_parts(trainer, &parts));
    for (const struct part *part = parts.part; part < parts.part + parts.count; part++)
        TRY(arena_copy(&trainer->space, tolerance->vectors + part->offset, part->arena, part->count));
    tolerance->mine.snapshot = steps;
    history->snapshot = (struct data_origin){.step = steps, .epoch = at.epoch, .position = at.position};
    history->updates = acts_state(trainer->acts)->updates;
    history->counters = (struct run_counters){.skipped = counters.skipped, .wire = counters.wire};
    history->loss_scale = trainer->loss_scale;
    history->metrics = mark;
    history->init = trainer->init;
    if (trainer->data != nullptr)
        history->normalisation = data_normalisation(trainer->data);
    history->version++;
    return STATUS_OK;
}

/* Return `rank` if it has the snapshot, otherwise the next rank that has it, or -1. */
static int donor_of(const struct tolerance *tolerance, int rank, int size)
{
    for (int i = 0; i < size; i++)
        if (tolerance->all[(rank + i) % size].snapshot == tolerance->history.snapshot.step)
            return (rank + i) % size;
    return -1;
}

/* Send the donor's snapshot to the receiver, as a sum to which all other workers contribute zeros. */
static enum status donate(const struct trainer *trainer, size_t floats, int donor, int receiver)
{
    float *vectors = trainer->request->tolerance->vectors, *arena = nullptr;
    TRY(arena_create(&trainer->space, floats, &arena)); /* after a failure, comm_close() frees it */
    if (job_rank(trainer->job) == donor)
        TRY(arena_copy(&trainer->space, arena, vectors, floats));
    TRY(exchanges_total(trainer->exchanges, "copy for a joining worker", arena, floats));
    if (job_rank(trainer->job) == receiver)
        TRY(arena_copy(&trainer->space, vectors, arena, floats));
    TRY(job_barrier(trainer->job));
    arena_destroy(&trainer->space, arena);
    return STATUS_OK;
}

/* Own vectors have invariants over all workers, such as a sum of zero. They restart, as in a new run from this model.
 * The plan's reference must be equal on all workers, so it keeps the initial parameters. */
static enum status load_snapshot(struct trainer *trainer, const struct parts *parts)
{
    const struct tolerance *tolerance = trainer->request->tolerance;
    for (const struct part *part = parts->part; part < parts->part + parts->count; part++)
        TRY(arena_copy(&trainer->space, part->arena, tolerance->vectors + part->offset, part->count));
    for (int v = OWN; v < OWN + plan_own_vectors(trainer->plan); v++)
        if (plan_starts_as_parameters(trainer->plan, v) && acts_vector(trainer->acts, v) != nullptr)
            TRY(arena_copy(&trainer->space, acts_vector(trainer->acts, v), tolerance->vectors,
                           trainer->model->parameters));
    acts_state(trainer->acts)->updates = tolerance->history.updates;
    trainer->counters = tolerance->history.counters;
    trainer->loss_scale = tolerance->history.loss_scale;
    trainer->init = tolerance->history.init;
    if (trainer->data != nullptr)
        data_set_normalisation(trainer->data, &tolerance->history.normalisation);
    return STATUS_OK;
}

enum status tolerance_restore(struct trainer *trainer, struct metrics_request *metrics)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    const int size = job_size(trainer->job);
    struct parts parts;
    if (tolerance_continues(trainer))
        return survivor_continue(tolerance->survivor, trainer, metrics);
    if (tolerance == nullptr || tolerance->history.snapshot.step == 0)
        return STATUS_OK;
    if (donor_of(tolerance, 0, size) < 0)
        return fail(STATUS_MISMATCH, ALL_LOST);
    TRY(find_parts(trainer, &parts));
    for (int rank = 0; rank < size; rank++)
        if (donor_of(tolerance, rank, size) != rank)
            TRY(donate(trainer, parts.floats, donor_of(tolerance, rank, size), rank));
    tolerance->mine.snapshot = trainer->first;
    metrics->saved = &tolerance->history.metrics;
    metrics->saved_folder = tolerance->history.folder;
    return load_snapshot(trainer, &parts);
}

/* ---- membership changes ---- */

static void add_change(struct history *history, struct change change, struct text *line)
{
    if (history->changes < MAX_CHANGES)
        history->change[history->changes++] = change;
    history->missing[change.worker] = !change.joins;
    history->attempts = 0;
    text_addf(line, "%sworker %d %s", line->length > 0 ? ", " : "", change.worker, change.joins ? "joined" : "left");
}

static void record_changes(const struct trainer *trainer, struct tolerance *tolerance, struct text *line)
{
    const struct job *job = trainer->job;
    struct history *history = &tolerance->history;
    for (int worker = 0, rank = 0; worker < job_full_size(job); worker++) {
        const bool here = rank < job_size(job) && job_worker(job, rank) == worker;
        if (!history->missing[worker] && (!here || (history->has_begun && tolerance->all[rank].restarted != 0)))
            add_change(history, (struct change){trainer->first, worker, false}, line);
        if (here && history->missing[worker]) {
            add_change(history, (struct change){trainer->first, worker, true}, line);
            if (history->snapshot.step > 0)
                text_addf(line, " with worker %d's model", job_worker(job, donor_of(tolerance, rank, job_size(job))));
        } else if (here && tolerance->all[rank].snapshot != history->snapshot.step) {
            text_addf(line, "%sworker %d missed the snapshot and copies worker %d's", line->length > 0 ? ", " : "",
                      worker, job_worker(job, donor_of(tolerance, rank, job_size(job))));
        }
        rank += here;
    }
    tolerance->mine.restarted = 0;
    history->version++;
}

static double work_until(const struct throughput *throughput, uint64_t step)
{
    return throughput->work + ((double)step - (double)throughput->first) * throughput->workers;
}

static void announce_live(const struct trainer *trainer, struct tolerance *tolerance)
{
    struct history *history = &tolerance->history;
    struct ledger *ledger = survivor_ledger(tolerance->survivor);
    const uint64_t progress = ledger_list(ledger)->passes + ledger_changes(ledger);
    if (progress > history->live_progress)
        history->attempts = 0;
    history->live_progress = progress;
    history->has_begun = true;
    history->version++;
    survivor_tell(tolerance->survivor, trainer);
}

bool tolerance_announce(struct trainer *trainer)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    struct text line = {};
    if (tolerance == nullptr)
        return false;
    struct history *history = &tolerance->history;
    const char *source = trainer->first > 0 ? "the checkpoint" : "the initial model";
    const bool has_begun = history->has_begun;
    if (tolerance->survivor != nullptr) {
        announce_live(trainer, tolerance);
        return has_begun;
    }
    history->throughput.work = work_until(&history->throughput, trainer->first);
    history->throughput.first = trainer->first;
    history->throughput.workers = job_size(trainer->job);
    record_changes(trainer, tolerance, &line);
    history->has_begun = true;
    if (line.length == 0)
        text_add(&line, "all workers answered after an interruption");
    text_addf(&line, ": %d of %d workers continue from %s at step %llu of %llu, global batch %zu, lr %.4g",
              job_size(trainer->job), job_full_size(trainer->job), history->snapshot.step > 0 ? "their models" : source,
              (unsigned long long)trainer->first, (unsigned long long)trainer->steps, trainer->rate.global_batch,
              learning_rate_at(&trainer->rate, trainer->first));
    if (job_generation(trainer->job) > 0 && job_rank(trainer->job) == 0)
        trainer->request->note(trainer->request->context, text_string(&line));
    text_release(&line);
    return has_begun;
}

/* ---- steps ---- */

static void measure(const struct trainer *trainer, struct tolerance *tolerance, uint64_t steps)
{
    struct throughput *throughput = &tolerance->history.throughput;
    const bool undisturbed = job_generation(trainer->job) == 0;
    if (undisturbed && steps == trainer->first + SLOW_STEPS) {
        tolerance->began = clock_seconds();
        throughput->first = steps;
    }
    throughput->seconds = clock_seconds() - tolerance->began;
    if (undisturbed && steps >= trainer->first + SLOW_STEPS + REFERENCE_STEPS)
        throughput->undisturbed = work_until(throughput, steps) / throughput->seconds;
}

bool tolerance_snapshot_due(const struct trainer *trainer, uint64_t steps)
{
    const struct tolerance *tolerance = trainer->request->tolerance;
    return tolerance != nullptr && tolerance->history.in_memory && steps % SNAPSHOT_STEPS == 0 &&
           steps < trainer->steps;
}

/* Workers join right after a snapshot or checkpoint, so no step is repeated. */
static enum status admit_joiner(const struct trainer *trainer, uint64_t steps)
{
    int rank = -1;
    if (job_size(trainer->job) < job_full_size(trainer->job) && steps < trainer->steps)
        TRY(together_first(trainer->job, trainer->request->tolerance->has_joiner, &rank));
    return rank < 0 ? STATUS_OK : fail(STATUS_PEER_LOST, "a restarted worker waits to join");
}

enum status tolerance_step(struct trainer *trainer, uint64_t steps, bool saved)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    if (tolerance == nullptr)
        return STATUS_OK;
    struct history *history = &tolerance->history;
    measure(trainer, tolerance, steps);
    tolerance->has_joiner |= job_has_joiner(trainer->job);
    if (tolerance_snapshot_due(trainer, steps)) {
        TRY(take_snapshot(trainer, steps));
    } else if (saved && !history->in_memory) {
        history->has_checkpoint = true;
        history->version++;
    } else {
        return STATUS_OK;
    }
    history->attempts = 0;
    return admit_joiner(trainer, steps);
}

/* ---- the end ---- */

static json_t *live_json(const struct trainer *trainer, struct survivor *survivor)
{
    return JSON_EXTEND(json_object(), {"workers_at_start", json_integer(job_full_size(trainer->job))},
                       {"recovery", json_string("live")}, {"changes", survivor_changes_json(survivor)},
                       {"throughput_kept", json_number(ledger_throughput_kept(survivor_ledger(survivor)))});
}

json_t *tolerance_json(const struct trainer *trainer)
{
    if (trainer->request->tolerance == nullptr)
        return json_null();
    if (tolerance_survivor(trainer) != nullptr)
        return live_json(trainer, tolerance_survivor(trainer));
    const struct history *history = &trainer->request->tolerance->history;
    const struct throughput *throughput = &history->throughput;
    const double possible = throughput->undisturbed * throughput->seconds;
    json_t *changes = json_array();
    for (const struct change *change = history->change; change < history->change + history->changes; change++)
        (void)json_array_append_new(changes, json_pack("{sI si ss}", "step", (json_int_t)change->step, "worker",
                                                       change->worker, "event", change->joins ? "joined" : "left"));
    return JSON_EXTEND(json_object(), {"workers_at_start", json_integer(job_full_size(trainer->job))},
                       {"recovery", json_string(history->in_memory ? "snapshot" : "checkpoint")}, {"changes", changes},
                       {"throughput_kept",
                        json_number(possible > 0 ? work_until(throughput, trainer->steps) / possible : (double)NAN)});
}

enum status tolerance_end(struct trainer *trainer, enum status status)
{
    struct tolerance *tolerance = trainer->request->tolerance;
    if (tolerance == nullptr)
        return status;
    if (trainer->folder.length > 0)
        (void)snprintf(tolerance->history.folder, PATH_MAX, "%s", text_string(&trainer->folder));
    if (status >= 0)
        status = job_barrier(trainer->job);
    if (status < 0)
        (void)snprintf(tolerance->cause, sizeof tolerance->cause, "%.500s", status_message());
    if (status < 0 && tolerance->survivor != nullptr)
        TRY(live_keep(trainer));
    return status;
}
