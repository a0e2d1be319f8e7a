/* save.c - writes the checkpoints that resume.h describes.
 *
 * A method such as double-buffered makes one more update after the last step. The final model includes that update, but
 * the last checkpoint does not, so that an extended run continues as if it had never stopped. */
#include <stdlib.h>
#include <string.h>

#include "comm/kernels/combine.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/live_point.h"
#include "nn/train/files/stored_order.h"
#include "nn/train/live.h"
#include "nn/train/resume.h"
#include "nn/train/tolerance.h"
#include "nn/train/weights/run_model.h"
#include "nn/train/worker_state.h"

enum { MAX_GATHER_BYTES = 1 << 16, MAX_SECTIONS = MAX_VECTORS + 8 };

json_t *save_options(const struct trainer *trainer)
{
    struct data_facts facts;
    data_facts(trainer->data, &facts);
    return JSON_EXTEND(settings_for_checkpoint(trainer->settings), {"data", summary_hash(facts.hash)},
                       {IMAGES_KEY, summary_hash(trainer->contents)}, {"augment", json_string(facts.augment)},
                       {"image-size", json_sprintf("%d", data_size(trainer->data))});
}

void save_milestones(const struct learning_rate *rate, struct text *text)
{
    if (rate->schedule == RATE_COSINE || rate->schedule == RATE_POLYNOMIAL)
        text_addf(text, "%llu", (unsigned long long)rate->steps);
    for (int k = 0; rate->schedule == RATE_STEP && k < rate->milestones; k++)
        text_addf(text, "%s%llu", k > 0 ? "," : "", (unsigned long long)rate->milestone[k]);
}

struct saving {
    struct region memory;
    uint64_t step;
    bool finite;
    struct run_counters counters;
    struct metrics_mark metrics;
    float *buffer;    /* host buffer for one parameter-sized vector in PyTorch's element order */
    float *residuals; /* of one worker, in that order too */
    float *copies;    /* of one worker's links */
    uint64_t links_hash;
    float *statistics;                /* of this process's workers; rank 0 of replicated workers has them all */
    struct checkpoint_identity *file; /* one per worker, complete on rank 0; NULL if no worker has a file */
};

/* The sections of one file. */
struct contents {
    struct checkpoint_section section[MAX_SECTIONS];
    const void *data[MAX_SECTIONS];
    size_t count;
    size_t arenas; /* the first `arenas` sections must be converted from the backend's layout */
};

static void add_section(struct contents *contents, const char *name, const void *data, size_t bytes)
{
    contents->section[contents->count] = (struct checkpoint_section){name, bytes};
    contents->data[contents->count++] = data;
}

static void add_model(const struct trainer *trainer, const struct saving *saving, int rank, struct contents *contents)
{
    const size_t each = trainer->state_count,
                 workers = trainer->plan->facts.replicated ? (size_t)trainer->order.workers : 1;
    const size_t bytes = trainer->model->parameters * sizeof(float);
    for (int v = 0; v < trainer->plan->vectors; v++)
        if (worker_state_vector(trainer, rank, v) != nullptr)
            add_section(contents, plan_vector_name(trainer->plan, v), worker_state_vector(trainer, rank, v), bytes);
    if (trainer->ema != nullptr)
        add_section(contents, "ema", trainer->ema, bytes);
    contents->arenas = contents->count;
    add_section(contents, "statistics", saving->statistics + (size_t)(rank - job_rank(trainer->job)) * each,
                workers * each * sizeof(float));
}

static enum status write_arena(const struct trainer *trainer, struct saving *saving, struct checkpoint_writer *writer,
                               const float *arena)
{
    TRY(trainer_to_canonical(trainer, arena, saving->buffer));
    saving->finite = saving->finite && all_finite(saving->buffer, trainer->model->parameters);
    return checkpoint_put(writer, saving->buffer);
}

constexpr int MAIN_FILE = -1;

/* Write the file of worker `rank`, or MAIN_FILE. Takes ownership of the header. */
static enum status write_file(const struct trainer *trainer, struct saving *saving, int rank, json_t *header,
                              const struct contents *contents)
{
    struct checkpoint_writer *writer = nullptr;
    struct text path = {};
    checkpoint_path(tolerance_folder(trainer), saving->step, rank >= 0 ? trainer_worker(trainer, rank) : rank, &path);
    enum status status = text_check(&path);
    if (status >= 0)
        status = checkpoint_create(path.data, json_incref(header), contents->section, contents->count, &writer);
    for (size_t s = 0; status >= 0 && s < contents->count; s++)
        status = s < contents->arenas ? write_arena(trainer, saving, writer, contents->data[s])
                                      : checkpoint_put(writer, contents->data[s]);
    if (status >= 0 && saving->finite)
        status = checkpoint_commit(writer, rank >= 0 ? &saving->file[rank] : nullptr);
    else
        checkpoint_abandon(writer);
    json_decref(header);
    text_release(&path);
    return status;
}

static enum status add_links(const struct trainer *trainer, struct saving *saving, int rank, struct contents *contents)
{
    struct link_state state;
    const struct plan_links *links = worker_state_links(trainer, rank, &state);
    if (links->count == 0)
        return STATUS_OK;
    if (saving->copies == nullptr) {
        TRY(NEW_IN(&saving->memory, saving->copies, links->count));
        TRY(worker_state_links_hash(trainer, &saving->links_hash));
    }
    add_section(contents, "links hash", &saving->links_hash, sizeof saving->links_hash);
    add_section(contents, "links started", state.is_started, links->slots * sizeof *state.is_started);
    add_section(contents, "links", saving->copies, links->count * sizeof(float));
    return arena_copy(&trainer->space, saving->copies, state.copies, links->count);
}

static enum status write_worker_file(const struct trainer *trainer, struct saving *saving, int rank)
{
    const struct exchange_feedback feedback = worker_state_feedback(trainer, rank);
    struct contents contents = {.count = 0};
    if (!trainer->plan->facts.replicated)
        add_model(trainer, saving, rank, &contents);
    if (feedback.count > 0) {
        if (saving->residuals == nullptr)
            TRY(NEW_IN(&saving->memory, saving->residuals, feedback.count));
        TRY(worker_state_reorder(trainer, false, feedback.residuals, saving->residuals, feedback.count));
        add_section(&contents, "residuals", saving->residuals, feedback.count * sizeof(float));
        add_section(&contents, "exchanges", feedback.runs, feedback.counters * sizeof(uint32_t));
    }
    TRY(add_links(trainer, saving, rank, &contents));
    json_t *header = json_pack("{sI si si ss sI}", "step", (json_int_t)saving->step, "rank",
                               trainer_worker(trainer, rank), "workers", trainer->order.workers, "host",
                               job_host(trainer->job), "updates", (json_int_t)*worker_state_updates(trainer, rank));
    return write_file(trainer, saving, rank, header, &contents);
}

static enum status write_worker_files(const struct trainer *trainer, struct saving *saving)
{
    for (int rank = job_rank(trainer->job); saving->finite && rank < worker_state_end(trainer); rank++)
        if (trainer->alive == nullptr || trainer->alive[rank])
            TRY(write_worker_file(trainer, saving, rank));
    return STATUS_OK;
}

static json_t *position_json(uint64_t step, uint64_t epoch, size_t position)
{
    return JSON_EXTEND(json_object(), {"step", json_count(step)}, {"epoch", json_count(epoch)},
                       {"position", json_count(position)});
}

static json_t *counters_json(const struct run_counters *counters)
{
    const struct codec_statistics *wire = &counters->wire;
    return JSON_EXTEND(json_object(), {"wait_s", json_number(counters->wait_s)},
                       {"skipped_images", json_count(counters->skipped)}, {"wire_infinite", json_count(wire->infinite)},
                       {"wire_nan", json_count(wire->nan)}, {"wire_flushed", json_count(wire->flushed)},
                       {"wire_error", json_number(wire->worst)}, {"wire_squared_error", json_number(wire->sum.error)},
                       {"wire_squared_norm", json_number(wire->sum.norm)});
}

static json_t *normalisation_json(const struct trainer *trainer)
{
    const struct normalisation normalisation = data_normalisation(trainer->data);
    return weights_add_normalisation(json_object(), &normalisation);
}

/* A dead worker has no file. */
static json_t *file_json(const struct saving *saving, int rank)
{
    if (rank < 0)
        return json_null();
    const struct checkpoint_identity *file = &saving->file[rank];
    return json_pack("{sI sI}", "bytes", (json_int_t)file->bytes, "crc32", (json_int_t)file->crc32);
}

static json_t *main_header(const struct trainer *trainer, const struct saving *saving)
{
    const struct data_cursor at = data_order_cursor(&trainer->order, saving->step);
    const struct data_origin *origin = &trainer->order.origin;
    const int first_version = trainer->settings->first_version;
    struct text milestones = {};
    json_t *files = json_array();
    for (int w = 0; saving->file != nullptr && w < trainer->order.workers; w++)
        (void)json_array_append_new(files, file_json(saving, trainer_rank_of(trainer, w)));
    save_milestones(&trainer->rate, &milestones);
    json_t *header = JSON_EXTEND(
        position_json(saving->step, at.epoch, at.position),
        {"origin", position_json(origin->step, origin->epoch, origin->position)},
        {"workers", json_integer(trainer->order.workers)}, {"exact", json_boolean(trainer->exact)},
        {"updates", json_count(*worker_state_updates(trainer, 0))},
        {"threads", json_sprintf("%d", trainer->settings->threads)},
        {"milestones", json_string(text_string(&milestones))}, {"options", save_options(trainer)},
        {"versions", summary_versions(trainer)}, {"sums", counters_json(&saving->counters)}, {"worker_files", files},
        {"parameters", json_count(trainer->model->parameters)}, {"state", json_count(trainer->model->state)},
        {"first_version", json_integer(first_version > 0 ? first_version : CHECKPOINT_VERSION)},
        {"metrics", metrics_mark_json(&saving->metrics)}, {"loss_scale", loss_scale_json(&trainer->loss_scale)},
        {STORED_ORDER_KEY, stored_order_json(&trainer->plan->layout)}, {"normalisation", normalisation_json(trainer)},
        {"rate_limit", json_number(trainer->rate.limit)});
    header = weights_add_training_set(header, trainer->training_set);
    text_release(&milestones);
    return summary_add_init(header, trainer);
}

static enum status write_main_file(const struct trainer *trainer, struct saving *saving)
{
    struct contents contents = {.count = 0};
    const double *times = nullptr;
    size_t count = 0;
    TRY(metrics_save(trainer->metrics, &saving->metrics, &times, &count));
    if (trainer->plan->facts.replicated)
        add_model(trainer, saving, 0, &contents);
    if (trainer->plan->facts.weighted)
        add_section(&contents, "push-sum weights", worker_state_weights(trainer),
                    (size_t)trainer->plan->vectors * (size_t)trainer->order.workers * sizeof(double));
    add_section(&contents, "step times", count > 0 ? times : &(double){0}, count * sizeof *times);
    json_t *point = nullptr;
    if (trainer->live != nullptr)
        TRY(live_save(trainer->live, &point));
    json_t *header = main_header(trainer, saving);
    if (point != nullptr)
        header = JSON_EXTEND(header, {LIVE_POINT_KEY, point});
    TRY(write_file(trainer, saving, MAIN_FILE, header, &contents));
    if (!saving->finite)
        return STATUS_OK;
    TRY(run_model_set_aside(tolerance_folder(trainer))); /* the model of a shorter run must not look like the result */
    return checkpoint_prune(tolerance_folder(trainer), saving->step, CHECKPOINTS_KEPT);
}

/* Collective. Append the other workers' batch-norm statistics to those of rank 0. */
static enum status gather_statistics(const struct trainer *trainer, struct saving *saving)
{
    const size_t count = trainer->state_count, max = MAX_GATHER_BYTES / sizeof(float);
    const size_t received = job_rank(trainer->job) == 0 ? (size_t)job_size(trainer->job) : 0;
    float *pieces;
    TRY(NEW_IN(&saving->memory, pieces, received * max));
    for (size_t done = 0; done < count; done += max) {
        const size_t piece = count - done < max ? count - done : max;
        TRY(job_gather(trainer->job, saving->statistics + done, piece * sizeof(float), pieces));
        for (size_t w = 0; w < received; w++)
            memcpy(saving->statistics + w * count + done, pieces + w * piece, piece * sizeof(float));
    }
    return STATUS_OK;
}

/* Copy the batch-norm statistics to the host. Those of replicated workers all go into the main file. */
static enum status collect_statistics(const struct trainer *trainer, struct saving *saving)
{
    const size_t count = trainer->state_count;
    const size_t own = (size_t)(worker_state_end(trainer) - job_rank(trainer->job));
    const bool gathers = trainer->plan->facts.replicated && job_size(trainer->job) > 1;
    const size_t held = gathers && job_rank(trainer->job) == 0 ? (size_t)job_size(trainer->job) : own;
    TRY(NEW_IN(&saving->memory, saving->statistics, held * count));
    for (size_t w = 0; w < own; w++)
        TRY(arena_copy(&trainer->space, saving->statistics + w * count, worker_state_statistics(trainer, (int)w),
                       count));
    saving->finite = saving->finite && all_finite(saving->statistics, own * count);
    return gathers ? gather_statistics(trainer, saving) : STATUS_OK;
}

static enum status collect_state(const struct trainer *trainer, struct saving *saving)
{
    TRY(metrics_gather(trainer->metrics));
    TRY(summary_counters(trainer, &saving->counters));
    return collect_statistics(trainer, saving);
}

/* Check that all workers succeeded. On failure only the lowest failing rank returns, so the error is printed once. The
 * other workers block until the job ends. */
static enum status all_succeeded(struct job *job, enum status mine)
{
    int failed;
    const enum status status = together_first_failure(job, mine, &failed);
    if (failed >= 0 && failed != job_rank(job))
        TRY(job_barrier(job));
    return status;
}

bool save_has_worker_files(const struct trainer *trainer)
{
    return !trainer->plan->facts.replicated || worker_state_feedback(trainer, job_rank(trainer->job)).count > 0;
}

struct checkpoint_bytes save_bytes(const struct trainer *trainer)
{
    const int rank = job_rank(trainer->job);
    const uint64_t workers = (uint64_t)trainer->order.workers;
    uint64_t vectors = trainer->ema != nullptr;
    for (int v = 0; v < trainer->plan->vectors; v++)
        vectors += worker_state_vector(trainer, rank, v) != nullptr;
    const uint64_t model = vectors * trainer->model->parameters * sizeof(float);
    const uint64_t residuals = worker_state_feedback(trainer, rank).count * sizeof(float);
    const uint64_t main_file = trainer->plan->facts.replicated ? model : 0;
    const uint64_t links = worker_state_links(trainer, rank, &(struct link_state){})->count * sizeof(float);
    const uint64_t worker_file = model - main_file + residuals + links;
    return (struct checkpoint_bytes){.largest_file = main_file > worker_file ? main_file : worker_file,
                                     .all_files = main_file + workers * worker_file};
}

/* Write the per-worker files first. The main file comes last, because it marks the checkpoint as complete. */
static enum status write_files(const struct trainer *trainer, struct saving *saving)
{
    struct job *job = trainer->job;
    int diverged;
    TRY(NEW_IN(&saving->memory, saving->buffer, trainer->model->parameters));
    if (save_has_worker_files(trainer)) {
        TRY(NEW_IN(&saving->memory, saving->file, (size_t)trainer->order.workers));
        TRY(all_succeeded(job, write_worker_files(trainer, saving)));
        const struct checkpoint_identity mine = saving->file[job_rank(job)];
        TRY(job_gather(job, &mine, sizeof mine, saving->file));
    }
    TRY(together_first(job, !saving->finite, &diverged));
    if (diverged < 0) {
        TRY(all_succeeded(job, job_rank(job) == 0 ? write_main_file(trainer, saving) : STATUS_OK));
        TRY(together_first(job, !saving->finite, &diverged));
    }
    return diverged < 0 ? STATUS_OK : trainer_model_diverged(trainer, saving->step);
}

enum status resume_save(struct trainer *trainer, uint64_t steps)
{
    struct saving saving = {.step = steps, .finite = true};
    if (trainer->stepper != nullptr) /* A GPU reports its loss too late for the step itself. */
        TRY(all_succeeded(trainer->job, steps_check_loss(trainer)));
    enum status status = collect_state(trainer, &saving);
    job_enter(trainer->job, JOB_FILES);
    if (status >= 0)
        status = write_files(trainer, &saving);
    job_enter(trainer->job, JOB_COMPUTES);
    region_release(&saving.memory);
    return status;
}
