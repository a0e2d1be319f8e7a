/* output.c - see output.h. */
#include "nn/train/output.h"

#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/output.h"
#include "comm/kernels/combine.h"
#include "nn/train/files/checkpoint.h"
#include "nn/train/files/shared_folder.h"
#include "nn/train/resume.h"
#include "nn/train/tolerance.h"
#include "nn/train/weights/run_model.h"
#include "nn/train/worker_state.h"

static struct run_model model_files(const struct trainer *trainer, const char *folder)
{
    return (struct run_model){
        .folder = folder, .in_folder = trainer->settings->keeps_model, .save = trainer->settings->save};
}

/* Collective. With --tolerate, the others would go on without a rank 0 that refuses, so they all get its result. */
static enum status on_rank_0(struct trainer *trainer, enum status (*action)(struct trainer *))
{
    enum status status = STATUS_OK;
    if (job_rank(trainer->job) == 0) {
        job_enter(trainer->job, JOB_FILES);
        status = action(trainer);
        job_enter(trainer->job, JOB_COMPUTES);
    }
    return trainer->settings->tolerate > 0 ? together_first_failure(trainer->job, status, &(int){0}) : status;
}

/* ---- the folder ---- */

static bool holds_run(const char *folder)
{
    uint64_t *steps = nullptr;
    size_t checkpoints = 0;
    const bool has_checkpoints = checkpoint_list(folder, &steps, &checkpoints) >= 0 && checkpoints > 0;
    free(steps);
    return has_checkpoints || run_folder_has(folder, "metrics.jsonl") || run_folder_has(folder, "summary.json");
}

/* A resumed run must use its checkpoint's folder, or a folder that holds no run yet. *continues tells which. */
static enum status create_folder(struct trainer *trainer, bool *continues)
{
    const struct train_settings *settings = trainer->settings;
    struct text from = {};
    if (settings->out != nullptr)
        TRY(checkpoint_check_versions(settings->out));
    if (settings->resume == nullptr || settings->resume[0] == '\0') {
        if (settings->resume != nullptr && settings->out == nullptr)
            return fail(STATUS_USAGE, "--resume needs the run's folder; pass --out=FOLDER or --resume=FOLDER");
        TRY(run_folder(settings->out, settings->resume != nullptr, &trainer->folder, &trainer->log));
        *continues = holds_run(text_string(&trainer->folder));
        return STATUS_OK;
    }
    enum status status = checkpoint_folder(settings->resume, &from);
    const char *out = settings->out != nullptr ? settings->out : text_string(&from);
    *continues = file_is_same(out, text_string(&from));
    if (status >= 0 && settings->out == nullptr)
        status = checkpoint_check_versions(out);
    if (status >= 0)
        status = run_folder(out, *continues, &trainer->folder, &trainer->log);
    text_release(&from);
    return status;
}

/* The folder holds no run, so files with the names that this run writes are the user's. The exception is the record of
 * a run that diverged in its first step. */
static enum status check_free_names(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const char *folder = text_string(&trainer->folder);
    const bool lists_meetings = trainer->plan->gathering != nullptr && settings->meetings == nullptr;
    const bool measures_profile = settings->platform != nullptr && settings->timed_profile == nullptr;
    struct text path = {};
    enum status status = STATUS_OK;
    if (lists_meetings)
        TRY_TO(done, output_check_new("--out", run_folder_file(folder, "meetings.txt", &path)));
    if (measures_profile && settings->meetings == nullptr)
        TRY_TO(done, output_check_new("--out", run_folder_file(folder, "profile.txt", &path)));
    if (settings->has_checkpoints)
        TRY_TO(done, output_check_new("--out", run_folder_file(folder, METRICS_ORIGINAL, &path)));
    TRY_TO(done, output_check_own("--out", run_folder_file(folder, "failure.json", &path), "\"diverged\": true"));
    if (file_is_plain(text_string(&path)))
        (void)unlink(text_string(&path));
done:
    text_release(&path);
    return status;
}

static enum status open_folder(struct trainer *trainer)
{
    bool continues = true;
    if (trainer->folder.length > 0) /* an earlier generation of the job has created it */
        TRY(run_folder_take_over(tolerance_folder(trainer), &trainer->log));
    else
        TRY(create_folder(trainer, &continues));
    if (trainer->folder.length >= PATH_MAX)
        return fail(STATUS_REFUSED, "--out: the path is too long");
    const struct run_model files = model_files(trainer, text_string(&trainer->folder));
    if (trainer->settings->has_checkpoints)
        TRY(checkpoint_check_folder(files.folder));
    if (!continues)
        TRY(check_free_names(trainer));
    return run_model_check(&files, continues);
}

enum status output_open_folder(struct trainer *trainer)
{
    char path[PATH_MAX] = "";
    TRY(on_rank_0(trainer, open_folder));
    (void)snprintf(path, sizeof path, "%s", text_string(&trainer->folder));
    TRY(job_broadcast(trainer->job, 0, path, sizeof path));
    text_clear(&trainer->folder);
    text_add(&trainer->folder, path);
    TRY(text_check(&trainer->folder));
    return tolerance_claim_folder(trainer);
}

/* ---- room for the log, checkpoints and the model ---- */

enum {
    LINE_BYTES = 256,         /* of a step in metrics.jsonl */
    ACCURACY_BYTES = 256,     /* that an evaluation adds to its line */
    MEETING_BYTES = 64,       /* of a step of one worker in meetings.txt */
    SMALL_FILES = 32 << 10,   /* the summary, and the headers of the other files */
    MOST_LOGGED = 1000 * 1000 /* steps; a longer run is usually meant to be stopped by a signal */
};

static uint64_t steps_to_log(const struct trainer *trainer)
{
    const uint64_t logged = run_folder_has(text_string(&trainer->folder), "metrics.jsonl") ? trainer->first : 0;
    return trainer->steps - logged < MOST_LOGGED ? trainer->steps - logged : MOST_LOGGED;
}

/* The result adds to the present size of the log. */
static uint64_t log_bytes(const struct trainer *trainer)
{
    const uint64_t steps = steps_to_log(trainer);
    const uint64_t eval_steps = trainer->settings->eval_steps;
    const uint64_t evaluations =
        steps / data_order_batches(&trainer->order) + (eval_steps > 0 ? steps / eval_steps : 0);
    return steps * LINE_BYTES + (evaluations < steps ? evaluations : steps) * ACCURACY_BYTES;
}

/* All files that grow with the steps. A simulated run ends by copying its log, and writing it again with times. */
static uint64_t record_bytes(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    if (settings->platform != nullptr)
        return SMALL_FILES + log_bytes(trainer) * (settings->has_checkpoints ? 3 : 2);
    const bool lists_meetings = trainer->plan->gathering != nullptr && settings->meetings == nullptr;
    const uint64_t meetings = lists_meetings ? steps_to_log(trainer) * (uint64_t)trainer->order.workers : 0;
    return SMALL_FILES + log_bytes(trainer) + meetings * MEETING_BYTES;
}

static uint64_t checkpoints_to_write(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    if (!trainer->settings->has_checkpoints || trainer->first == trainer->steps)
        return 0;
    if (strcmp(settings->checkpoint, "end") == 0)
        return 1;
    const uint64_t interval =
        settings->checkpoint_steps > 0 ? settings->checkpoint_steps : data_order_batches(&trainer->order);
    return (trainer->steps - trainer->first + interval - 1) / interval;
}

/* Old checkpoints are deleted only after a new one is complete. The model follows the last deletion. */
static enum status size_of_kept_models(const struct trainer *trainer, uint64_t model_bytes, struct output_size *size)
{
    const struct checkpoint_bytes each = save_bytes(trainer);
    const uint64_t writes = checkpoints_to_write(trainer);
    const uint64_t step_times = steps_to_log(trainer) * sizeof(double); /* A checkpoint has them all. */
    const uint64_t checkpoint = each.all_files + step_times;
    uint64_t *steps;
    size_t stored;
    TRY(checkpoint_list(text_string(&trainer->folder), &steps, &stored));
    free(steps);
    const uint64_t free_places = stored < CHECKPOINTS_KEPT ? CHECKPOINTS_KEPT - stored : 0;
    const bool deletes_one = writes > free_places;
    size->total = deletes_one ? (free_places + 1) * checkpoint : writes * checkpoint + model_bytes;
    size->largest_file = writes > 0 ? each.largest_file : model_bytes;
    return STATUS_OK;
}

static bool saves_to_same_disk(const struct trainer *trainer)
{
    char parent[PATH_MAX];
    struct stat folder, save;
    if (trainer->settings->save == nullptr)
        return false;
    file_folder_of(trainer->settings->save, parent);
    return stat(text_string(&trainer->folder), &folder) == 0 && stat(parent, &save) == 0 &&
           folder.st_dev == save.st_dev;
}

static enum status check_folder_room(const struct trainer *trainer, uint64_t model_bytes)
{
    struct output_size size = {};
    if (trainer->settings->keeps_model)
        TRY(size_of_kept_models(trainer, model_bytes, &size));
    const bool is_mostly_models = size.total > record_bytes(trainer);
    size.total += record_bytes(trainer) + (saves_to_same_disk(trainer) ? model_bytes : 0);
    size.largest_file = log_bytes(trainer) > size.largest_file ? log_bytes(trainer) : size.largest_file;
    const enum status status = output_check_room(text_string(&trainer->folder), size);
    if (status >= 0)
        return status;
    return fail(status, "--out: %s, or %s", status_message(),
                is_mostly_models ? "use --checkpoint=never to keep no checkpoint and no model"
                                 : "train fewer steps, each of which adds a line to metrics.jsonl");
}

static enum status check_room(struct trainer *trainer)
{
    const char *save = trainer->settings->save;
    const uint64_t model_bytes = (trainer->model->parameters + trainer->model->state) * sizeof(float);
    const enum status status =
        save != nullptr ? output_check_room(save, (struct output_size){model_bytes, model_bytes}) : STATUS_OK;
    return status < 0 ? fail_context(status, "--save") : check_folder_room(trainer, model_bytes);
}

static enum status check_shared(const struct trainer *trainer)
{
    const bool any_may_write = trainer->settings->tolerate > 0 || trainer->alive != nullptr;
    const bool all_write = trainer->settings->has_checkpoints && save_has_worker_files(trainer);
    int rank;
    if (job_size(trainer->job) == 1 || !(any_may_write || all_write))
        return STATUS_OK;
    TRY(shared_folder_check(trainer->job, text_string(&trainer->folder), &rank));
    if (rank < 0)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "--out=%s: rank %d cannot write to the folder that rank 0 has created, but %s: use a folder on a "
                "shared file system%s",
                text_string(&trainer->folder), rank,
                any_may_write ? "any worker may have to take over" : "each worker saves its own state",
                any_may_write ? "" : ", or --checkpoint=never --save=FILE" WEIGHTS_ENDING);
}

enum status output_check_saving(struct trainer *trainer)
{
    if (job_generation(trainer->job) > 0)
        return STATUS_OK;
    TRY(on_rank_0(trainer, check_room));
    return check_shared(trainer);
}

/* ---- the final model ---- */

static enum status copy_to_host(const struct trainer *trainer, const float *parameters, const float *state,
                                float *values)
{
    TRY(trainer_to_canonical(trainer, parameters, values));
    return arena_copy(&trainer->space, values + trainer->model->parameters, state, trainer->model->state);
}

/* No pass follows the last update, and none uses the running statistics, so this can be the first sign of an overflow. */
enum status output_check_finite(const struct trainer *trainer, const float *parameters, const float *state)
{
    const size_t count = trainer->model->parameters + trainer->model->state;
    const bool is_dead =
        trainer->ensemble == nullptr && trainer->alive != nullptr && !trainer->alive[job_rank(trainer->job)];
    float *values;
    int diverged;
    if (trainer->settings->profile != nullptr) /* --device=replay has no weights */
        return STATUS_OK;
    TRY(NEW(values, count));
    const enum status status = copy_to_host(trainer, parameters, state, values);
    const bool finite = is_dead || all_finite(values, count);
    free(values);
    TRY(status);
    TRY(together_first(trainer->job, !finite, &diverged));
    return diverged < 0 ? STATUS_OK : trainer_model_diverged(trainer, trainer->steps);
}

bool output_wants_model(const struct trainer *trainer)
{
    return trainer->settings->keeps_model || trainer->settings->save != nullptr;
}

enum status output_write_model(const struct trainer *trainer, const float *parameters, const float *state)
{
    const struct run_model files = model_files(trainer, tolerance_folder(trainer));
    struct weights weights = {.model = trainer->model, .training_set = trainer->training_set};
    enum status status;
    TRY(NEW(weights.values, trainer->model->parameters + trainer->model->state));
    weights_describe(&weights, trainer->data);
    TRY_TO(done, copy_to_host(trainer, parameters, state, weights.values));
    status = trainer->is_interrupted ? run_model_write_interrupted(files.folder, &weights)
                                     : run_model_write(&files, &weights);
done:
    weights.model = nullptr; /* it is borrowed */
    weights_release(&weights);
    return status;
}
