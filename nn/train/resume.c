/* resume.c - see resume.h. */
#include "nn/train/resume.h"

#include <limits.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "comm/kernels/combine.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/later_results.h"
#include "nn/train/tolerance.h"
#include "nn/train/weights/weights.h"
#include "nn/train/worker_state.h"

constexpr uint64_t MAX_COUNT = (uint64_t)1 << 60;

/* Earlier checkpoints hold the residuals in the backend's element order. */
constexpr int FIRST_WITH_PORTABLE_RESIDUALS = 7;

struct resumed {
    struct region memory;
    char path[PATH_MAX];
    struct text folder;
    struct checkpoint *main;
    const json_t *header;
    int workers;              /* worker count of the saved run */
    struct checkpoint **file; /* by rank; only those of this process are open, unless the worker count changes */
    int files;
    bool is_named; /* the user has chosen this file rather than a folder */
    bool is_dead;  /* this worker of a live run has no file */
    bool same;     /* the worker count stays */
    bool shared;   /* the main file holds the vectors, which are equal on all workers */
    struct metrics_mark metrics;
    double *times;
    size_t time_count;
    float *copies; /* of one worker's links */
    uint64_t links_hash;
};

__attribute__((format(printf, 2, 3))) static void warn(const struct trainer *trainer, const char *format, ...)
{
    char line[2 * PATH_MAX];
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    if (job_rank(trainer->job) == 0)
        trainer->request->note(trainer->request->context, line);
}

enum status resume_bad_header(const struct resumed *resumed, const char *key)
{
    return fail(STATUS_FORMAT, "checkpoint %s: header field \"%s\" is missing or invalid", resumed->path, key);
}

static enum status header_integer(const struct resumed *resumed, const json_t *object, const char *key, uint64_t max,
                                  uint64_t *value)
{
    const json_t *number = json_object_get(object, key);
    const json_int_t integer = json_integer_value(number);
    if (!json_is_integer(number) || integer < 0 || (uint64_t)integer > max)
        return resume_bad_header(resumed, key);
    *value = (uint64_t)integer;
    return STATUS_OK;
}

static const char *string_at(const json_t *object, const char *key)
{
    return json_string_value(json_object_get(object, key));
}

/* ---- comparing options ---- */

/* Return true if the user is allowed to change option `key` when resuming. compare_milestones() checks the
 * learning-rate schedule separately. */
static bool may_differ(const struct train_settings *settings, const char *key)
{
    if (strcmp(key, "decay-epochs") == 0)
        return !settings->change_workers;
    if (strcmp(key, "epochs") == 0)
        return !settings->change_workers || settings->steps > 0 || settings->schedule == RATE_CONSTANT ||
               (settings->schedule == RATE_STEP && settings->decay_epochs != nullptr);
    if (strcmp(key, "nodes") == 0 && settings->live && settings->tolerate > 0)
        return true; /* They lack the dead workers, and change no result. */
    if (strcmp(key, "batch") == 0 || strcmp(key, "accumulate") == 0)
        return settings->change_workers && option_given(settings->options, "change-workers"); /* not by --tolerate */
    return settings->change_workers && strcmp(key, "nodes") == 0;
}

static enum status compare_option(const struct train_settings *settings, const char *path, const char *key,
                                  const char *ours, const char *theirs)
{
    const bool is_default =
        option_find(settings->options->table, key) != nullptr && !option_given(settings->options, key);
    /* Older checkpoints lack newer options. Accept such an option if the user has left it at its default. */
    if (may_differ(settings, key) || (theirs != nullptr ? strcmp(ours, theirs) == 0 : is_default || ours[0] == '\0'))
        return STATUS_OK;
    if (theirs == nullptr)
        return fail(STATUS_USAGE,
                    "--%s: checkpoint %s was made without this option; omit the option, or start a new run", key, path);
    if (strcmp(key, "data") == 0 || strcmp(key, IMAGES_KEY) == 0)
        return fail(
            STATUS_USAGE,
            "--data: its %s (hash %s) differ from those that checkpoint %s was trained on (%s); use the same data set",
            strcmp(key, "data") == 0 ? "classes or labels" : "images", ours, path, theirs);
    if (strcmp(key, "epochs") == 0)
        return fail(
            STATUS_USAGE,
            "this learning-rate schedule depends on the run length, and checkpoint %s has a different length; pass the "
            "same --epochs or --steps",
            path);
    return fail(STATUS_USAGE, "--%s=%s: checkpoint %s was made with --%s=%s; use that value, or start a new run",
                option_shown(key), ours, path, option_shown(key), theirs);
}

static enum status compare_options(const struct trainer *trainer, const struct resumed *resumed)
{
    const json_t *theirs = json_object_get(resumed->header, "options");
    const char *key;
    if (!json_is_object(theirs))
        return resume_bad_header(resumed, "options");
    json_t *value, *ours = save_options(trainer);
    enum status status = ours != nullptr ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory for the options");
    json_object_foreach(ours, key, value)
    {
        if (status >= 0)
            status =
                compare_option(trainer->settings, resumed->path, key, json_string_value(value), string_at(theirs, key));
    }
    json_decref(ours);
    return status;
}

/* Check that the learning rate decays at the same steps as in the saved run. With --change-workers, decay points given
 * in epochs are exempt, because the number of steps per epoch changes. */
static enum status compare_milestones(const struct trainer *trainer, const struct resumed *resumed)
{
    const struct train_settings *settings = trainer->settings;
    const char *theirs = string_at(resumed->header, "milestones");
    struct text ours = {};
    if (settings->change_workers && (settings->steps == 0 || settings->decay_epochs != nullptr))
        return STATUS_OK;
    if (theirs == nullptr)
        return resume_bad_header(resumed, "milestones");
    save_milestones(&trainer->rate, &ours);
    enum status status = text_check(&ours);
    if (status >= 0 && strcmp(text_string(&ours), theirs) != 0)
        status = fail(STATUS_USAGE,
                      "the learning rate would decay at step %s, but checkpoint %s expects step %s; pass the same "
                      "--decay-epochs, --epochs or --steps. Only runs started with --lr-schedule=constant or "
                      "--decay-epochs can be extended",
                      text_string(&ours), resumed->path, theirs);
    text_release(&ours);
    return status;
}

static void warn_if_changed(const struct trainer *trainer, const char *path, const char *name, struct text *ours,
                            const char *theirs)
{
    if (theirs != nullptr && strcmp(text_string(ours), theirs) != 0)
        warn(trainer, "checkpoint %s was made with %s %s, not %s: rounding may differ from here on", path, name, theirs,
             text_string(ours));
    text_release(ours);
}

static void warn_of_changes(const struct trainer *trainer, const struct resumed *resumed)
{
    const json_t *versions = json_object_get(resumed->header, "versions");
    struct text backend = {}, threads = {};
    text_addf(&threads, "%d", trainer->settings->threads);
    warn_if_changed(trainer, resumed->path, "--threads", &threads, string_at(resumed->header, "threads"));
    trainer->settings->backend->describe(trainer->backend, &backend);
    warn_if_changed(trainer, resumed->path, "the backend", &backend, string_at(versions, "backend"));
    if (trainer->settings->inherited != nullptr && job_generation(trainer->job) == 0)
        warn(trainer, "checkpoint %s belongs to a run of an earlier release, which continues unchanged with%s",
             resumed->path, trainer->settings->inherited);
    if (!resumed->same)
        warn(trainer, "checkpoint %s of %d worker%s resumes with %d: %srunning statistics are averaged%s%s",
             resumed->path, resumed->workers, plural((size_t)resumed->workers), job_size(trainer->job),
             trainer->plan->facts.replicated ? "" : "parameters, momentum and ",
             plan_own_vectors(trainer->plan) > 0 ? "; the method's own vectors are means over the previous workers"
                                                 : "",
             exchanges_feedback(trainer->exchanges).count > 0 ? "; the wire format's residuals are dropped" : "");
}

/* ---- finding a checkpoint ---- */

/* Open the checkpoint file of worker `rank`. `entry` holds the file's expected length and checksum. */
static enum status open_worker_file(const struct resumed *resumed, const json_t *entry, int rank,
                                    struct checkpoint **file)
{
    char path[PATH_MAX + 32];
    uint64_t bytes = 0, crc = 0;
    TRY(header_integer(resumed, entry, "bytes", INT64_MAX, &bytes));
    TRY(header_integer(resumed, entry, "crc32", UINT32_MAX, &crc));
    (void)snprintf(path, sizeof path, "%s.worker-%d", resumed->path, rank);
    TRY(checkpoint_open(path, file));
    const struct checkpoint_identity identity = checkpoint_identity(*file);
    if (identity.bytes != bytes || identity.crc32 != crc)
        return fail(STATUS_FORMAT, "checkpoint %s belongs to another run than %s", path, resumed->path);
    TRY(checkpoint_verify(*file));
    return checkpoint_upgrade(*file);
}

static enum status open_worker_files(const struct trainer *trainer, struct resumed *resumed)
{
    const json_t *entries = json_object_get(resumed->header, "worker_files");
    const bool same = resumed->same;
    /* A new worker count makes error-feedback residuals useless. Replicated workers store nothing else here. */
    if (json_array_size(entries) == 0 || (!same && resumed->shared))
        return STATUS_OK;
    if (json_array_size(entries) != (size_t)resumed->workers)
        return resume_bad_header(resumed, "worker_files");
    TRY(NEW_IN(&resumed->memory, resumed->file, (size_t)resumed->workers));
    resumed->files = resumed->workers;
    for (int rank = same ? job_rank(trainer->job) : 0; rank < (same ? worker_state_end(trainer) : resumed->files);
         rank++) {
        const int worker = same ? trainer_worker(trainer, rank) : rank;
        const json_t *entry = json_array_get(entries, (size_t)worker);
        resumed->is_dead = same && trainer->settings->live && json_is_null(entry);
        if (!resumed->is_dead)
            TRY(open_worker_file(resumed, entry, worker, &resumed->file[rank]));
    }
    return STATUS_OK;
}

static enum status read_metrics(struct resumed *resumed, uint64_t step)
{
    size_t bytes = 0;
    if (!metrics_mark_parse(json_object_get(resumed->header, "metrics"), step, &resumed->metrics) ||
        !checkpoint_has(resumed->main, "step times", &bytes) ||
        (double)bytes > resumed->metrics.totals.timed * sizeof(double))
        return resume_bad_header(resumed, "metrics");
    resumed->time_count = bytes / sizeof(double);
    TRY(NEW_IN(&resumed->memory, resumed->times, resumed->time_count + 1));
    TRY(checkpoint_read(resumed->main, "step times", resumed->times, resumed->time_count * sizeof(double)));
    return checkpoint_folder(resumed->path, &resumed->folder);
}

static enum status read_position(struct trainer *trainer, struct resumed *resumed)
{
    const json_t *header = resumed->header;
    struct data_origin *to = &trainer->order.origin;
    uint64_t position = 0, workers = 0;
    TRY(header_integer(resumed, header, "step", MAX_COUNT, &trainer->first));
    TRY(header_integer(resumed, header, "workers", INT_MAX, &workers));
    if (workers == 0)
        return resume_bad_header(resumed, "workers");
    resumed->workers = (int)workers;
    resumed->same = resumed->workers == trainer->order.workers;
    tolerance_expect_checkpoint(trainer, resumed->workers);
    /* With --change-workers, the first batch of the new size begins where the saved run stopped in the data. */
    const json_t *origin = trainer->settings->change_workers ? header : json_object_get(header, "origin");
    TRY(header_integer(resumed, origin, "step", trainer->first, &to->step));
    TRY(header_integer(resumed, origin, "epoch", UINT32_MAX, &to->epoch));
    TRY(header_integer(resumed, origin, "position", SIZE_MAX / 2, &position));
    to->position = (size_t)position;
    return STATUS_OK;
}

static enum status open_main_file(struct resumed *resumed)
{
    TRY(checkpoint_open(resumed->path, &resumed->main));
    return checkpoint_verify(resumed->main);
}

static enum status read_candidate(struct trainer *trainer, struct resumed *resumed)
{
    TRY(checkpoint_upgrade(resumed->main));
    resumed->header = checkpoint_header(resumed->main);
    resumed->shared = checkpoint_has(resumed->main, "parameters", &(size_t){0});
    TRY(read_position(trainer, resumed));
    TRY(read_metrics(resumed, trainer->first));
    return open_worker_files(trainer, resumed);
}

void resume_close(struct resumed *resumed)
{
    if (resumed == nullptr)
        return;
    for (int f = 0; f < resumed->files; f++)
        checkpoint_close(resumed->file[f]);
    checkpoint_close(resumed->main);
    text_release(&resumed->folder);
    region_release(&resumed->memory);
    free(resumed);
}

/* The checkpoints to try, newest first. Rank 0 lists them. */
struct candidates {
    const char *path; /* a folder, or a single checkpoint if `step` is NULL */
    uint64_t *step;
    size_t count;
};

static enum status list_candidates(const struct trainer *trainer, struct candidates *candidates)
{
    const bool named = trainer->settings->resume[0] != '\0';
    const char *path = named ? trainer->settings->resume : text_string(&trainer->folder);
    *candidates = (struct candidates){.path = path, .count = 1};
    if (named && !file_is_folder(path))
        return STATUS_OK;
    TRY(checkpoint_check_versions(path)); /* an older checkpoint must not silently take the place of a newer one */
    TRY(checkpoint_list(path, &candidates->step, &candidates->count));
    if (candidates->count > 0)
        return STATUS_OK;
    if (run_folder_has(path, "summary.json"))
        return fail(STATUS_REFUSED,
                    "--resume: %s holds a finished run but no checkpoint; use another --out=FOLDER without --resume",
                    path);
    if (named)
        return fail(STATUS_REFUSED,
                    "--resume=%s: no checkpoint found; name another folder, or start a run with --out=FOLDER --resume",
                    path);
    warn(trainer, "--resume: %s holds no checkpoint: the run begins at step 0", path);
    const bool log_is_of_this_job = job_generation(trainer->job) > 0;
    return log_is_of_this_job ? STATUS_OK : later_results_keep_log(path);
}

static enum status broadcast_candidate(struct job *job, const struct candidates *candidates, size_t k, char *path)
{
    struct text text = {};
    if (candidates->step != nullptr)
        checkpoint_path(candidates->path, candidates->step[k], -1, &text);
    else
        text_add(&text, candidates->path);
    const bool fits = !text.failed && snprintf(path, PATH_MAX, "%s", text_string(&text)) < PATH_MAX;
    text_release(&text);
    return fits ? job_broadcast(job, 0, path, PATH_MAX) : fail(STATUS_REFUSED, "--resume: the path is too long");
}

/* Collective. *is_damaged tells whether a failure lies in the checkpoint, so that an older one could take its place. */
static enum status open_candidate(struct trainer *trainer, struct resumed *resumed, bool *is_damaged)
{
    int rank;
    enum status status = together_first_failure(trainer->job, open_main_file(resumed), &rank);
    *is_damaged = rank == 0;
    if (rank > 0)
        return fail(status, "rank %d cannot read the checkpoint that rank 0 has (%s): put it on a shared file system",
                    rank, status_message());
    TRY(status);
    const struct checkpoint_identity identity = checkpoint_identity(resumed->main);
    TRY(together_equal(trainer->job, &identity.crc32, sizeof identity.crc32, &rank));
    if (rank >= 0)
        return fail(STATUS_MISMATCH, "checkpoint %s differs between rank 0 and rank %d: give all hosts the same copy",
                    resumed->path, rank);
    status = together_first_failure(trainer->job, read_candidate(trainer, resumed), &rank);
    *is_damaged = rank >= 0;
    return status;
}

/* Open the newest checkpoint for which all workers can read their files. */
static enum status open_newest_valid(struct trainer *trainer, struct candidates *candidates, struct resumed **resumed)
{
    if (job_rank(trainer->job) == 0)
        TRY(list_candidates(trainer, candidates));
    TRY(job_broadcast(trainer->job, 0, &candidates->count, sizeof candidates->count));
    for (size_t k = 0; k < candidates->count; k++) {
        bool is_damaged;
        resume_close(*resumed);
        TRY(NEW(*resumed, 1));
        (*resumed)->is_named = candidates->step == nullptr;
        TRY(broadcast_candidate(trainer->job, candidates, k, (*resumed)->path));
        const enum status status = open_candidate(trainer, *resumed, &is_damaged);
        if (!is_damaged)
            return status;
        if (k + 1 == candidates->count)
            return fail_context(status, "--resume%s", k > 0 ? " found no valid checkpoint" : "");
        warn(trainer, "%s: trying an older checkpoint", status_message());
    }
    return STATUS_OK;
}

static enum status check_workers(const struct trainer *trainer, const struct resumed *resumed)
{
    const struct data_order *order = &trainer->order;
    if (resumed->workers != order->workers && !trainer->settings->change_workers)
        return fail(STATUS_USAGE, "-n %d: checkpoint %s was made by %d worker%s; use -n %d, or --change-workers",
                    order->workers, resumed->path, resumed->workers, plural((size_t)resumed->workers),
                    resumed->workers);
    if (resumed->workers != order->workers && trainer->plan->method->needs_equal_starts &&
        !trainer->plan->facts.weighted)
        return fail(STATUS_REFUSED,
                    "--change-workers: this %s stores sums over the %d workers of checkpoint %s; use -n %d",
                    trainer->plan->method->name, resumed->workers, resumed->path, resumed->workers);
    /* --tolerate accepts that new shards repeat or skip some images in this epoch. */
    const bool reshards = trainer->settings->change_workers && trainer->settings->tolerate == 0;
    if (reshards && order->shard != SHARD_GLOBAL && order->origin.position > 0)
        return fail(
            STATUS_REFUSED,
            "--change-workers: --shard=%s can reshard only between epochs, but checkpoint %s was made mid-epoch",
            data_shard_name(order->shard), resumed->path);
    return STATUS_OK;
}

/* Check that the header is consistent with this run's options and data set. */
static enum status check_plausible(const struct trainer *trainer, const struct resumed *resumed)
{
    const struct data_order *order = &trainer->order;
    const struct data_cursor at = data_order_cursor(order, trainer->first);
    uint64_t epoch = 0, position = 0;
    TRY(header_integer(resumed, resumed->header, "epoch", trainer->first, &epoch));
    TRY(header_integer(resumed, resumed->header, "position", order->samples, &position));
    if (order->origin.position > order->samples)
        return resume_bad_header(resumed, "origin");
    if (!trainer->settings->change_workers && (at.epoch != epoch || at.position != position))
        return resume_bad_header(resumed, "position");
    const json_t *exact = json_object_get(resumed->header, "exact");
    if (exact != nullptr && json_is_true(exact) != trainer->exact)
        return resume_bad_header(resumed, "exact");
    return resumed->shared || resumed->files > 0 ? STATUS_OK : resume_bad_header(resumed, "worker_files");
}

/* --init may be omitted. If it is given, it must name the weights that the run began with. */
static enum status restore_init(struct trainer *trainer, const struct resumed *resumed)
{
    const char *path = string_at(resumed->header, "init"), *hash = string_at(resumed->header, "init_hash");
    const uint64_t stored = hash != nullptr ? strtoull(hash, nullptr, 16) : 0;
    if (trainer->settings->weights != nullptr && (path == nullptr || stored != trainer->init.hash))
        return fail(
            STATUS_USAGE,
            "--init=%s: the run of checkpoint %s began with other weights (%s); omit --init, or start a new run",
            trainer->settings->init, resumed->path, path != nullptr ? path : "random ones");
    trainer->init.hash = stored;
    (void)snprintf(trainer->init.path, sizeof trainer->init.path, "%s", path != nullptr ? path : "");
    return STATUS_OK;
}

/* A run keeps the normalisation of its --init, even if the option is gone. */
static enum status restore_normalisation(struct trainer *trainer, const struct resumed *resumed)
{
    const json_t *stored = json_object_get(resumed->header, "normalisation");
    struct normalisation normalisation;
    if (stored != nullptr && !weights_parse_normalisation(stored, &normalisation))
        return resume_bad_header(resumed, "normalisation");
    data_set_normalisation(trainer->data, stored != nullptr ? &normalisation : nullptr);
    return STATUS_OK;
}

/* Releases up to 0.8.0 stored no limit, and had none. */
static enum status restore_rate_limit(struct trainer *trainer, const struct resumed *resumed)
{
    const json_t *stored = json_object_get(resumed->header, "rate_limit");
    if (stored != nullptr && (!json_is_number(stored) || json_number_value(stored) < 0))
        return resume_bad_header(resumed, "rate_limit");
    trainer->rate.limit = json_number_value(stored);
    return STATUS_OK;
}

enum status resume_find(struct trainer *trainer, struct resumed **resumed)
{
    struct candidates candidates = {.path = ""};
    const enum status status = open_newest_valid(trainer, &candidates, resumed);
    free(candidates.step);
    if (status < 0 || *resumed == nullptr)
        return status;
    TRY(check_workers(trainer, *resumed));
    TRY(restore_init(trainer, *resumed));
    TRY(compare_options(trainer, *resumed));
    TRY(restore_normalisation(trainer, *resumed));
    TRY(restore_rate_limit(trainer, *resumed));
    return check_plausible(trainer, *resumed);
}

/* ---- restoring ---- */

/* Read a section of worker `rank`. With a new worker count, average it over the worker files. Summing in rank order
 * gives all workers the same bits. */
static enum status read_own(const struct resumed *resumed, int rank, const char *name, float *to, size_t count)
{
    double *sum;
    enum status status = STATUS_OK;
    if (resumed->same)
        return checkpoint_read(resumed->file[rank], name, to, count * sizeof(float));
    TRY(NEW(sum, count));
    for (int f = 0; status >= 0 && f < resumed->files; f++) {
        status = checkpoint_read(resumed->file[f], name, to, count * sizeof(float));
        for (size_t i = 0; i < count; i++)
            sum[i] += (double)to[i];
    }
    for (size_t i = 0; i < count; i++)
        to[i] = (float)(sum[i] / resumed->files);
    free(sum);
    return status;
}

static enum status check_finite(const struct resumed *resumed, const char *name, const float *values, size_t count)
{
    if (all_finite(values, count))
        return STATUS_OK;
    return fail(STATUS_FORMAT, "checkpoint %s: section %s has values that are not finite", resumed->path, name);
}

static enum status read_vector(const struct trainer *trainer, const struct resumed *resumed, int rank, const char *name,
                               float *buffer)
{
    const size_t count = trainer->model->parameters;
    TRY(resumed->shared ? checkpoint_read(resumed->main, name, buffer, count * sizeof(float))
                        : read_own(resumed, rank, name, buffer, count));
    return check_finite(resumed, name, buffer, count);
}

static enum status restore_model(struct trainer *trainer, struct resumed *resumed)
{
    const int first = job_rank(trainer->job);
    float *buffer;
    TRY(NEW_IN(&resumed->memory, buffer, trainer->model->parameters));
    for (int v = 0; v < trainer->plan->vectors; v++) {
        for (int rank = first; rank < worker_state_end(trainer) && worker_state_vector(trainer, rank, v) != nullptr;
             rank++) {
            if (rank == first || !resumed->shared)
                TRY(read_vector(trainer, resumed, rank, plan_vector_name(trainer->plan, v), buffer));
            TRY(worker_state_set_vector(trainer, rank, v, buffer));
        }
    }
    if (trainer->ema == nullptr)
        return STATUS_OK;
    TRY(read_vector(trainer, resumed, first, "ema", buffer));
    return trainer_to_native(trainer, buffer, trainer->ema);
}

/* Restore the push-sum weights. With another worker count they are averaged, like their vectors. */
static enum status restore_weights(const struct method_plan *plan, struct resumed *resumed, double *weights)
{
    const size_t before = (size_t)resumed->workers, now = (size_t)plan->layout.workers;
    const size_t vectors = (size_t)plan->vectors;
    double *saved;
    TRY(NEW_IN(&resumed->memory, saved, vectors * before));
    TRY(checkpoint_read(resumed->main, "push-sum weights", saved, vectors * before * sizeof *saved));
    for (size_t v = 0; v < vectors; v++) {
        double sum = 0;
        for (size_t r = 0; r < before; r++)
            sum += saved[v * before + r];
        for (size_t r = 0; r < now; r++)
            weights[v * now + r] = before == now ? saved[v * before + r] : sum / (double)before;
    }
    return STATUS_OK;
}

static enum status restore_agenda(struct trainer *trainer, struct resumed *resumed)
{
    double *weights = worker_state_weights(trainer);
    for (int rank = job_rank(trainer->job); rank < worker_state_end(trainer); rank++) {
        const json_t *header =
            resumed->shared ? resumed->header : checkpoint_header(resumed->file[resumed->same ? rank : 0]);
        TRY(header_integer(resumed, header, "updates", MAX_COUNT, worker_state_updates(trainer, rank)));
    }
    return trainer->plan->facts.weighted ? restore_weights(trainer->plan, resumed, weights) : STATUS_OK;
}

/* Restore the batch-norm statistics. Replicated workers share the main file, and others have their own. */
static enum status restore_statistics(struct trainer *trainer, struct resumed *resumed)
{
    const size_t count = trainer->state_count, all = count * (size_t)resumed->workers;
    size_t bytes = 0;
    float *state;
    if (resumed->shared && (!checkpoint_has(resumed->main, "statistics", &bytes) || bytes != all * sizeof(float)))
        return resume_bad_header(resumed, "statistics"); /* a bad worker count must not cause a huge allocation below */
    TRY(NEW_IN(&resumed->memory, state, all));
    if (resumed->shared)
        TRY(checkpoint_read(resumed->main, "statistics", state, bytes));
    for (size_t i = 0; resumed->shared && !resumed->same && i < count; i++) {
        double sum = 0;
        for (int w = 0; w < resumed->workers; w++)
            sum += (double)state[(size_t)w * count + i];
        state[i] = (float)(sum / resumed->workers);
    }
    for (int rank = job_rank(trainer->job); rank < worker_state_end(trainer); rank++) {
        float *own = state + (resumed->same ? (size_t)rank * count : 0);
        if (!resumed->shared)
            TRY(read_own(resumed, rank, "statistics", own, count));
        TRY(check_finite(resumed, "statistics", own, count));
        TRY(arena_copy(&trainer->space, worker_state_statistics(trainer, rank), own, count));
    }
    return STATUS_OK;
}

static enum status restore_feedback(struct trainer *trainer, struct resumed *resumed, int rank)
{
    const struct exchange_feedback feedback = worker_state_feedback(trainer, rank);
    if (feedback.count == 0 || !resumed->same)
        return STATUS_OK;
    if (resumed->files == 0)
        return resume_bad_header(resumed, "worker_files");
    TRY(checkpoint_upgrade_residuals(resumed->file[rank], trainer->bucket, trainer->buckets));
    TRY(checkpoint_read(resumed->file[rank], "residuals", feedback.residuals, feedback.count * sizeof(float)));
    if (checkpoint_version(resumed->file[rank]) >= FIRST_WITH_PORTABLE_RESIDUALS)
        TRY(worker_state_reorder(trainer, true, feedback.residuals, feedback.residuals, feedback.count));
    TRY(checkpoint_read(resumed->file[rank], "exchanges", feedback.runs, feedback.counters * sizeof(uint32_t)));
    worker_state_set_feedback(trainer, rank);
    return STATUS_OK;
}

/* With other workers, nodes, buckets or another order of the elements, the links stay fresh. */
static enum status restore_links(struct trainer *trainer, struct resumed *resumed, int rank)
{
    struct link_state state;
    const struct plan_links *links = worker_state_links(trainer, rank, &state);
    unsigned char *is_started;
    uint64_t hash;
    if (links->count == 0 || !resumed->same || resumed->files == 0 ||
        !checkpoint_has(resumed->file[rank], "links", &(size_t){0}))
        return STATUS_OK;
    if (resumed->copies == nullptr) {
        TRY(NEW_IN(&resumed->memory, resumed->copies, links->count));
        TRY(worker_state_links_hash(trainer, &resumed->links_hash));
    }
    TRY(checkpoint_read(resumed->file[rank], "links hash", &hash, sizeof hash));
    if (hash != resumed->links_hash)
        return STATUS_OK;
    TRY(NEW_IN(&resumed->memory, is_started, links->slots));
    TRY(checkpoint_read(resumed->file[rank], "links started", is_started, links->slots));
    for (size_t slot = 0; slot < links->slots; slot++)
        state.is_started[slot] = is_started[slot] != 0;
    TRY(checkpoint_read(resumed->file[rank], "links", resumed->copies, links->count * sizeof(float)));
    TRY(check_finite(resumed, "links", resumed->copies, links->count));
    return arena_copy(&trainer->space, state.copies, resumed->copies, links->count);
}

static enum status header_amount(const struct resumed *resumed, const json_t *object, const char *key, double *amount)
{
    const json_t *value = json_object_get(object, key);
    *amount = json_number_value(value);
    return json_is_number(value) && *amount >= 0 ? STATUS_OK : resume_bad_header(resumed, key);
}

static enum status restore_counters(struct trainer *trainer, const struct resumed *resumed)
{
    const json_t *sums = json_object_get(resumed->header, "sums");
    struct codec_statistics *wire = &trainer->counters.wire;
    uint64_t skipped = 0;
    double wait_s = 0;
    TRY(header_amount(resumed, sums, "wait_s", &wait_s));
    TRY(header_amount(resumed, sums, "wire_error", &wire->worst));
    TRY(header_amount(resumed, sums, "wire_squared_error", &wire->sum.error));
    const json_t *norm = json_object_get(sums, "wire_squared_norm"); /* It can be negative. */
    if (!json_is_number(norm))
        return resume_bad_header(resumed, "wire_squared_norm");
    wire->sum.norm = json_number_value(norm);
    if (trainer->order.origin.step < trainer->first) /* timings restart after --change-workers */
        trainer->counters.wait_s = wait_s;
    TRY(header_integer(resumed, sums, "skipped_images", MAX_COUNT, &skipped));
    trainer->counters.skipped = (size_t)skipped;
    TRY(header_integer(resumed, sums, "wire_infinite", MAX_COUNT, &wire->infinite));
    TRY(header_integer(resumed, sums, "wire_nan", MAX_COUNT, &wire->nan));
    return header_integer(resumed, sums, "wire_flushed", MAX_COUNT, &wire->flushed);
}

static enum status restore_workers(struct trainer *trainer, struct resumed *resumed)
{
    TRY(restore_model(trainer, resumed));
    TRY(restore_statistics(trainer, resumed));
    TRY(restore_agenda(trainer, resumed));
    for (int rank = job_rank(trainer->job); rank < worker_state_end(trainer); rank++) {
        TRY(restore_feedback(trainer, resumed, rank));
        TRY(restore_links(trainer, resumed, rank));
    }
    return STATUS_OK;
}

static bool continues_in_place(const struct trainer *trainer, const struct resumed *resumed)
{
    return file_is_same(text_string(&trainer->folder), text_string(&resumed->folder));
}

/* A later generation of the job resumes from what the job itself has written. */
static enum status protect_later_results(const struct trainer *trainer, const struct resumed *resumed)
{
    const struct resume_point point = {.checkpoint = resumed->main,
                                       .step = trainer->first,
                                       .last_step = trainer->steps,
                                       .is_named = resumed->is_named};
    const bool is_first = job_rank(trainer->job) == 0 && job_generation(trainer->job) == 0;
    enum status status = STATUS_OK;
    if (is_first && continues_in_place(trainer, resumed))
        status = later_results_protect(text_string(&trainer->folder), &point);
    return trainer->settings->tolerate > 0 ? together_first_failure(trainer->job, status, &(int){0}) : status;
}

enum status resume_restore(struct trainer *trainer, struct resumed *resumed, struct metrics_request *metrics)
{
    TRY(compare_milestones(trainer, resumed));
    if (!resumed->is_dead)
        TRY(restore_workers(trainer, resumed));
    TRY(restore_counters(trainer, resumed));
    if (trainer->settings->dynamic_scale &&
        !loss_scale_parse(json_object_get(resumed->header, "loss_scale"), &trainer->loss_scale))
        return resume_bad_header(resumed, "loss_scale");
    TRY(protect_later_results(trainer, resumed));
    warn_of_changes(trainer, resumed);
    metrics->saved = &resumed->metrics;
    metrics->saved_times = resumed->times;
    metrics->saved_time_count = resumed->time_count;
    metrics->saved_folder = text_string(&resumed->folder);
    return STATUS_OK;
}

enum status resume_open_metrics(struct trainer *trainer, const struct metrics_request *metrics)
{
    bool lost_lines = false;
    TRY(metrics_open(metrics, &trainer->metrics, &lost_lines));
    if (lost_lines)
        warn(trainer,
             "--resume: the checkpoint's metrics.jsonl is missing or was changed: the new log omits the earlier steps");
    return STATUS_OK;
}

bool resume_at_epoch_end(const struct resumed *resumed)
{
    return json_integer_value(json_object_get(resumed->header, "position")) == 0;
}

const json_t *resume_header(const struct resumed *resumed)
{
    return resumed->header;
}

const char *resume_folder(const struct resumed *resumed)
{
    return text_string(&resumed->folder);
}
