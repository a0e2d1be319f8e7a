/* trainer.c - the set-up that a worker's run and the replicas share. */
#include "nn/train/trainer.h"

#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_routes.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"
#include "comm/control/process.h"
#include "comm/machine/host.h"
#include "nn/emulated/emulated.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/inherit.h"
#include "nn/train/live.h"
#include "nn/train/method_setup.h"
#include "nn/train/output.h"
#include "nn/train/tolerance.h"
#include "nn/train/weights/classes.h"
#include "nn/train/weights/run_model.h"

constexpr int EMULATED_SAMPLES = 60000;

static void note(const struct trainer *trainer, const char *line)
{
    if (job_rank(trainer->job) == 0 && job_generation(trainer->job) == 0)
        trainer->request->note(trainer->request->context, line);
}

/* Check that all workers have read the same weights, and give the images the normalisation that those expect. */
static enum status adopt_weights(struct trainer *trainer, bool only_tests)
{
    const struct weights *weights = trainer->settings->weights;
    const uint64_t hash =
        weights != nullptr ? evaluate_hash(weights->values, weights->model->parameters + weights->model->state) : 0;
    int rank;
    TRY(together_equal(trainer->job, &hash, sizeof hash, &rank));
    if (rank >= 0)
        return fail(STATUS_MISMATCH,
                    "--init: the weights of rank 0 and rank %d differ: use the same file on all workers", rank);
    if (weights != nullptr)
        TRY(together_equal(trainer->job, &weights->normalisation, sizeof weights->normalisation, &rank));
    if (rank >= 0)
        return fail(STATUS_MISMATCH, "--init: the normalisation of rank 0 and rank %d differs: copy config.json too",
                    rank);
    trainer->init.hash = hash;
    (void)snprintf(trainer->init.path, sizeof trainer->init.path, "%s",
                   weights != nullptr ? trainer->settings->init : "");
    if (weights == nullptr || !weights->has_normalisation)
        return STATUS_OK;
    if (only_tests)
        data_set_normalisation(trainer->data, &weights->normalisation);
    else
        data_adapt_normalisation(trainer->data, &weights->normalisation);
    return STATUS_OK;
}

/* The backends' loss reads one output per class. A user's model may have a fixed number instead. */
static enum status check_outputs(const struct model *model)
{
    const struct layer *last = model->layers > 0 ? &model->layer[model->layers - 1] : nullptr;
    if (last != nullptr && last->kind == LAYER_LINEAR && last->out_channels == model->classes)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "model %s does not end in a linear layer with %d outputs: end it with build_linear() "
                "and build->model->classes",
                model->name, model->classes);
}

/* Workers may replay different profiles on purpose, but one name must not stand for different files. */
static enum status compare_profiles(const struct trainer *trainer)
{
    const char *path = trainer->settings->profile;
    struct {
        uint64_t name, contents;
    } mine = {.name = hash_bytes(HASH_START, path, strlen(path))}, first;
    char *text;
    size_t length;
    int rank;
    TRY(file_read_for_spec(nullptr, path, &text, &length));
    mine.contents = hash_bytes(HASH_START, text, length);
    free(text);
    first = mine;
    TRY(job_broadcast(trainer->job, 0, &first, sizeof first));
    TRY(together_first(trainer->job, mine.name == first.name && mine.contents != first.contents, &rank));
    if (rank < 0)
        return STATUS_OK;
    return fail(STATUS_MISMATCH,
                "--device: the profile differs between rank 0 and rank %d: give all hosts the same copy", rank);
}

static enum status make_model(struct trainer *trainer, bool only_tests)
{
    const struct train_settings *settings = trainer->settings;
    if (settings->profile == nullptr) {
        job_enter(trainer->job, JOB_DATA);
        TRY(trainer_open_data(trainer, only_tests));
        job_enter(trainer->job, JOB_COMPUTES);
        TRY(adopt_weights(trainer, only_tests));
        const int classes = only_tests ? settings->weights->model->classes : data_classes(trainer->data);
        TRY(model_create(settings->model, classes, data_size(trainer->data), &trainer->model));
        if (!settings->zero_gamma)
            model_without_zero_gamma(trainer->model);
        return check_outputs(trainer->model);
    }
    TRY(emulated_model(settings->profile, &trainer->model));
    TRY(compare_profiles(trainer));
    if (option_given(settings->options, "model") && strcmp(settings->model, trainer->model->name) != 0)
        return fail(STATUS_USAGE, "--model=%s: the profile %s describes %s; remove --model", settings->model,
                    settings->profile, trainer->model->name);
    return STATUS_OK;
}

static enum status cut_buckets(struct trainer *trainer)
{
    const size_t tensors = (size_t)trainer->model->tensors;
    size_t *sizes;
    TRY(NEW_IN(&trainer->memory, sizes, tensors));
    for (size_t t = 0; t < tensors; t++)
        sizes[t] = trainer->model->tensor[t].count;
    const size_t bytes = trainer->settings->bucket;
    TRY(buckets_cut(sizes, tensors, bytes, trainer->plan->facts.fragments, &trainer->bucket, &trainer->buckets));
    if (trainer->settings->joins_tiny)
        buckets_join_tiny(trainer->bucket, &trainer->buckets, bytes);
    return STATUS_OK;
}

/* Return the number of steps by which to shift the learning-rate milestones. The shift keeps each milestone at its
 * epoch when --change-workers changes the number of steps per epoch. */
static double milestones_shift(const struct data_order *order)
{
    const uint64_t next = order->origin.epoch + 1;
    return (double)data_order_end(order, (double)next) - (double)next * (double)data_order_batches(order);
}

/* Set up the learning-rate schedule. `shift` is added when converting epochs to steps. It corrects for epochs that had
 * a different length before --change-workers. */
static enum status make_rate(struct trainer *trainer, double shift)
{
    const struct train_settings *settings = trainer->settings;
    const double epoch = (double)data_order_batches(&trainer->order);
    struct learning_rate *rate = &trainer->rate;
    *rate =
        (struct learning_rate){.schedule = settings->schedule,
                               .rate = settings->lr,
                               .images = settings->lr_batch,
                               .limit = rate->limit,
                               .global_batch = (size_t)trainer->order.workers * (size_t)trainer->order.batch,
                               .warmup = settings->warmup_epochs > 0 ? data_order_steps(settings->warmup_epochs, epoch)
                                                                     : settings->warmup_steps,
                               .warmup_from = settings->warmup_lr,
                               .steps = trainer->steps,
                               .warmup_began = settings->warmup_epochs > 0 ? shift : 0,
                               .began = settings->steps > 0 ? 0 : shift,
                               .end = settings->lr_end,
                               .uncapped = !settings->lr_cap,
                               .power = settings->lr_power,
                               .factor = settings->decay_factor};
    if (settings->decay_epochs != nullptr)
        TRY(learning_rate_milestones(rate, settings->decay_epochs, epoch));
    else if (settings->steps > 0)
        learning_rate_usual_milestones(rate, settings->steps);
    else
        learning_rate_usual_milestones(rate, data_order_steps(settings->epochs, epoch));
    if (settings->decay_epochs != nullptr || settings->steps == 0)
        learning_rate_shift(rate, milestones_shift(&trainer->order));
    return STATUS_OK;
}

static enum status shard_by_label(struct trainer *trainer)
{
    struct data_order *order = &trainer->order;
    const int classes = data_classes(trainer->data);
    struct data_facts facts;
    data_facts(trainer->data, &facts);
    if (order->shard == SHARD_LABEL)
        TRY(data_sort_by_label(facts.labels, order->samples, classes, &trainer->by_label));
    else
        TRY(data_deal_dirichlet(order, facts.labels, classes, trainer->settings->shard_alpha, &trainer->by_label));
    order->by_label = trainer->by_label;
    return data_order_skew(order, facts.labels, classes, &trainer->skew);
}

static enum status make_order(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    struct data_order *order = &trainer->order;
    const int batch = settings->batch * settings->accumulate;
    const size_t global_batch = (size_t)trainer->plan->layout.workers * (size_t)batch;
    const size_t emulated = global_batch > EMULATED_SAMPLES ? global_batch : EMULATED_SAMPLES;
    *order = (struct data_order){.seed = settings->seed,
                                 .samples = trainer->data != nullptr ? data_train_count(trainer->data) : emulated,
                                 .workers = trainer->plan->layout.workers,
                                 .batch = batch,
                                 .shard = settings->shard,
                                 .keep_last = settings->keep_last};
    trainer->skew = NAN;
    if ((order->shard == SHARD_LABEL || order->shard == SHARD_DIRICHLET) && trainer->data != nullptr)
        TRY(shard_by_label(trainer));
    if (data_order_batches(order) == 0)
        return fail(STATUS_USAGE,
                    "--batch=%d: a step of %d worker%s needs %zu images, but the training set has %zu; use a smaller "
                    "batch or --last=keep%s",
                    settings->batch, order->workers, plural((size_t)order->workers), global_batch, order->samples,
                    settings->accumulate > 1 ? ", or lower --accumulate" : "");
    return STATUS_OK;
}

/* Such a batch norm outputs its bias whatever its input is. A resumed run keeps the settings that it began with. */
static enum status check_batch_norms(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct model *model = trainer->model;
    const bool spans_workers = settings->bn == BN_SYNC && trainer->order.workers > 1;
    if (settings->batch > 1 || spans_workers || settings->profile != nullptr || trainer->first > 0)
        return STATUS_OK;
    for (const struct layer *layer = model->layer; layer < model->layer + model->layers; layer++)
        if (layer->kind == LAYER_BATCH_NORM && layer->in_height * layer->in_width == 1)
            return fail(STATUS_USAGE,
                        "--batch=1: the batch norm %s has one value per channel, so no gradient passes through it: "
                        "raise --batch or --image-size",
                        layer->name);
    return STATUS_OK;
}

enum status trainer_plan_steps(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct data_order *order = &trainer->order;
    const double each = (double)data_order_batches(order);
    const double shift = (double)order->origin.step - data_order_epochs(order, order->origin.step) * each;
    trainer->steps = settings->steps > 0 ? settings->steps : data_order_end(order, settings->epochs);
    if (trainer->steps < trainer->first && settings->steps > 0)
        return fail(STATUS_USAGE, "--steps=%llu: the checkpoint is already at step %llu",
                    (unsigned long long)trainer->steps, (unsigned long long)trainer->first);
    if (trainer->steps < trainer->first)
        return fail(STATUS_USAGE, "--epochs=%g: the checkpoint, at step %llu, is already past that point",
                    settings->epochs, (unsigned long long)trainer->first);
    TRY(check_batch_norms(trainer));
    TRY(make_rate(trainer, shift));
    return plan_ending(trainer->plan, trainer->steps, &trainer->ending);
}

/* True if the method changes its parameters only by the optimizer, and computes its gradients at them. */
static bool only_updates(const struct method_plan *plan)
{
    if (plan == nullptr || plan->gathering != nullptr)
        return false;
    return plan->facts.replicated && !plan->facts.sends_models && plan->vectors == OWN;
}

enum status trainer_open_backend(const struct trainer *trainer, int threads, struct backend **out)
{
    const struct train_settings *settings = trainer->settings;
    const bool together = settings->bn == BN_SYNC && job_size(trainer->job) > 1;
    struct backend_request backend = {.model = trainer->model,
                                      .sums = together ? &trainer->sums : nullptr,
                                      .batch = settings->batch,
                                      .threads = threads,
                                      .profile = settings->profile,
                                      .seed = settings->seed + (uint64_t)job_rank(trainer->job),
                                      .label_smoothing = settings->label_smoothing,
                                      .device = trainer->request->device,
                                      .precision = settings->precision,
                                      .loss_scale = (float)settings->loss_scale,
                                      .deterministic = settings->deterministic,
                                      .only_updates = settings->platform == nullptr && only_updates(trainer->plan),
                                      .workspace = settings->workspace,
                                      .patience = job_size(trainer->job) > 1 ? job_deadline(trainer->job) / 2 : 0,
                                      .note = trainer->request->note,
                                      .note_context = trainer->request->context};
    if (trainer->request->fallbacks != nullptr) {
        backend.note = fallbacks_note;
        backend.note_context = trainer->request->fallbacks;
    }
    return settings->backend->open(&backend, out);
}

static void note_other_classes(const struct trainer *trainer)
{
    const struct weights *weights = trainer->settings->weights;
    const struct model *model = trainer->model;
    const char *head = model->layer[model->layers - 1].name;
    char difference[CLASS_DIFFERENCE_BYTES], line[2 * CLASS_DIFFERENCE_BYTES];
    if (!weights_fit(weights, model->classes)) {
        (void)snprintf(line, sizeof line,
                       "--init: the weights have %d classes and the data has %d: layer %s starts anew",
                       weights->headless ? 0 : weights->model->classes, model->classes, head);
        note(trainer, line);
    } else if (trainer->data != nullptr && classes_differ(weights, trainer->data, difference)) {
        (void)snprintf(line, sizeof line, "--init: %s: layer %s is kept, and has to relearn such classes", difference,
                       head);
        note(trainer, line);
    }
}

void trainer_initial_values(const struct trainer *trainer, float *parameters, float *state)
{
    const struct weights *weights = trainer->settings->weights;
    const struct model *model = trainer->model;
    model_initialise(model, trainer->settings->seed, parameters, state);
    if (weights == nullptr)
        return;
    weights_copy(weights, model, parameters, state);
    if (trainer->first == 0 && job_rank(trainer->job) == 0 && job_generation(trainer->job) == 0)
        weights_warn(weights, trainer->request->note, trainer->request->context);
    if (trainer->first == 0)
        note_other_classes(trainer);
}

enum status trainer_to_native(const struct trainer *trainer, const float *values, float *arena)
{
    const struct backend_ops *ops = trainer->settings->backend;
    return ops->to_native != nullptr ? ops->to_native(trainer->backend, values, arena)
                                     : arena_copy(&trainer->space, arena, values, trainer->model->parameters);
}

enum status trainer_to_canonical(const struct trainer *trainer, const float *arena, float *values)
{
    const struct backend_ops *ops = trainer->settings->backend;
    return ops->to_canonical != nullptr ? ops->to_canonical(trainer->backend, arena, values)
                                        : arena_copy(&trainer->space, values, arena, trainer->model->parameters);
}

/* Error feedback keeps one vector per worker and route. */
static enum status add_residuals(const struct trainer *trainer, int workers, int *vectors)
{
    struct region memory = {};
    struct plan_routes routes = {.count = 0};
    if (trainer->plan->gathering != nullptr)
        return STATUS_OK;
    const enum status status = plan_routes_list(trainer->plan, &memory, &routes);
    for (size_t r = 0; r < routes.count; r++)
        *vectors += plan_route_has_residuals(&routes.route[r], &trainer->settings->wire) ? workers : 0;
    region_release(&memory);
    return status;
}

static enum status add_links(const struct trainer *trainer, int workers, int *vectors)
{
    const struct bucket whole = {.count = trainer->model->parameters};
    struct region memory = {};
    struct link_starts starts = {};
    TRY(traffic_check_method(trainer->plan, &trainer->settings->wire));
    const enum status status = link_starts_open(trainer->plan, &whole, 1, &memory, &starts);
    *vectors += (int)((size_t)workers * starts.links.count / whole.count);
    region_release(&memory);
    return status;
}

/* Only an allocation shows how much a GPU can still give. */
static enum status check_shared_gpu(const struct trainer *trainer, int workers, size_t bytes)
{
    struct device *device = trainer->space.device;
    void *memory = nullptr;
    const enum status status = device->ops->alloc(device, bytes, &memory);
    device->ops->free(device, memory);
    if (status != STATUS_NO_MEMORY)
        return status;
    return fail(STATUS_REFUSED,
                "--model=%s needs %zu MiB on the GPU for %d simulated worker%s, which is more than it has free: use "
                "fewer workers or a smaller model",
                trainer->model->name, bytes >> 20, workers, plural((size_t)workers));
}

enum status trainer_check_memory(const struct trainer *trainer, int workers, int backends, int vectors)
{
    const struct train_settings *settings = trainer->settings;
    if (trainer->plan != nullptr) /* train_test() has none */
        TRY(add_residuals(trainer, workers, &vectors));
    if (trainer->plan != nullptr && trainer->plan->keeps_links)
        TRY(add_links(trainer, workers, &vectors));
    const double available = (double)host_memory_available(), mib = 1 << 20;
    const size_t taken = settings->backend->memory != nullptr ? settings->backend->memory(trainer->backend) : 0;
    const double needed = backends * (double)taken + vectors * (double)trainer->model->parameters * sizeof(float);
    enum status status = STATUS_OK;
    int rank;
    if (trainer->space.device != nullptr && settings->platform != nullptr)
        return check_shared_gpu(trainer, workers, (size_t)vectors * trainer->model->parameters * sizeof(float));
    if (trainer->space.device == nullptr && available > 0 && needed > available)
        status = fail(STATUS_REFUSED,
                      "--model=%s with --batch=%d needs %.0f MiB for %d worker%s, but only %.0f MiB are "
                      "available on %s; use a smaller --batch or fewer workers",
                      trainer->model->name, settings->batch, needed / mib, workers, plural((size_t)workers),
                      available / mib, job_host(trainer->job));
    return together_first_failure(trainer->job, status, &rank);
}

void trainer_report_start(const struct trainer *trainer)
{
    const struct train_start start = {.model = trainer->model,
                                      .data = trainer->data,
                                      .order = &trainer->order,
                                      .skew = trainer->skew,
                                      .rate = &trainer->rate,
                                      .first = trainer->first,
                                      .steps = trainer->steps,
                                      .period = trainer->plan->cycle.period,
                                      .unused_steps = trainer->ending.unused_steps,
                                      .folder = text_string(&trainer->folder),
                                      .device = text_string(&trainer->device_name),
                                      .workers_per_gpu = trainer->workers_per_gpu,
                                      .decided = text_string(&trainer->decided)};
    job_enter(trainer->job, JOB_PRINTS);
    if (trainer->request->started != nullptr && job_rank(trainer->job) == 0)
        trainer->request->started(trainer->request->context, &start);
    if (job_rank(trainer->job) == 0 && job_generation(trainer->job) == 0)
        method_setup_report(trainer);
    job_enter(trainer->job, JOB_COMPUTES);
}

static struct trainer empty_trainer(const struct train_request *request)
{
    return (struct trainer){.request = request,
                            .settings = request->settings,
                            .job = request->job,
                            .loss_scale = {.scale = request->settings->loss_scale},
                            .space = {.comm = request->comm, .device = request->device}};
}

enum status trainer_prepare_test(const struct train_request *request, struct trainer *trainer)
{
    struct data_facts facts;
    *trainer = empty_trainer(request);
    TRY(settings_agree(request->settings, request->job));
    TRY(make_model(trainer, true));
    data_facts(trainer->data, &facts);
    if (facts.notes[0] != '\0')
        note(trainer, facts.notes);
    return STATUS_OK;
}

/* A checkpoint completes the options, so a worker that cannot read it would seem to have other ones. */
static enum status check_all_find_checkpoint(const struct trainer *trainer)
{
    int rank;
    if (trainer->settings->resume == nullptr || job_generation(trainer->job) > 0)
        return STATUS_OK;
    const bool found = inherit_finds_checkpoint(trainer->settings->options);
    TRY(together_equal(trainer->job, &found, sizeof found, &rank));
    if (rank < 0)
        return STATUS_OK;
    return fail(STATUS_MISMATCH,
                "--resume: only one of rank 0 and rank %d can read the checkpoint: put it on a shared file system",
                rank);
}

enum status trainer_prepare(const struct train_request *request, struct trainer *trainer)
{
    const struct train_settings *settings = request->settings;
    struct job *job = request->job;
    *trainer = empty_trainer(request);
    clock_wall_text(trainer->started, sizeof trainer->started);
    TRY(method_setup_open(trainer));
    TRY(tolerance_begin(trainer));
    TRY(output_open_folder(trainer)); /* a bad --out should fail before any slow work */
    TRY(check_all_find_checkpoint(trainer));
    TRY(settings_agree(settings, job)); /* differing options would lead to mismatched collectives */
    TRY(make_model(trainer, false));
    if (settings->saves_on_signal && settings->tolerate == 0)
        TRY(job_saves_on_signal(job));
    TRY(cut_buckets(trainer));
    TRY(make_order(trainer));
    return method_setup_limit_rate(trainer);
}

void trainer_close(struct trainer *trainer)
{
    const bool in_flight = trainer->exchanges != nullptr && exchanges_in_flight(trainer->exchanges);
    exchanges_destroy(trainer->exchanges);
    trainer->settings->backend->close(trainer->backend); /* waits for the GPU */
    /* After a failure the transport can still access the vectors. In that case the communicator frees them later. */
    acts_destroy(trainer->acts, in_flight);
    if (!in_flight)
        arena_destroy(&trainer->space, trainer->state);
    arena_destroy(&trainer->space, trainer->ema);
    live_close(trainer);
    plan_destroy(trainer->plan);
    meetings_destroy(trainer->meetings);
    steps_close(trainer);
    optimizer_destroy(trainer->optimizer);
    model_destroy(trainer->model);
    data_close(trainer->data);
    free(trainer->by_label);
    free(trainer->bucket);
    if (trainer->log != nullptr)
        (void)fclose(trainer->log); /* no data can be lost here, because the log is unbuffered */
    timeline_destroy(trainer->timeline);
    text_release(&trainer->device_name);
    text_release(&trainer->decided);
    region_release(&trainer->memory);
}

int trainer_worker(const struct trainer *trainer, int rank)
{
    return trainer->settings->live ? job_worker(trainer->job, rank) : rank;
}

int trainer_rank_of(const struct trainer *trainer, int worker)
{
    if (!trainer->settings->live || trainer->alive == nullptr)
        return worker;
    for (int rank = 0; rank < job_size(trainer->job); rank++)
        if (job_worker(trainer->job, rank) == worker)
            return trainer->alive[rank] ? rank : -1;
    return -1;
}

bool trainer_checkpoint_due(const struct trainer *trainer, uint64_t steps)
{
    const struct train_settings *settings = trainer->settings;
    if (steps == trainer->steps)
        return settings->has_checkpoints;
    if (settings->checkpoint_steps > 0)
        return steps % settings->checkpoint_steps == 0;
    return strcmp(settings->checkpoint, "epoch") == 0 && trainer_epoch_ends(trainer, steps - 1);
}

bool trainer_got_sigterm(const struct trainer *trainer)
{
    return trainer->settings->saves_on_signal && trainer->request->sigterm.received() != 0;
}

void trainer_report_halt(const struct trainer *trainer, uint64_t steps)
{
    const char *name = process_signal_name(trainer->request->sigterm.received());
    struct text line = {};
    if (job_rank(trainer->job) != 0)
        return;
    text_addf(&line, "%s stopped the run after step %llu of %llu: ", name != nullptr ? name : "SIGTERM",
              (unsigned long long)steps, (unsigned long long)trainer->steps);
    text_add(&line, trainer->is_interrupted
                        ? "it has no checkpoints, but its model is saved as " RUN_MODEL_INTERRUPTED WEIGHTS_ENDING
                          " in "
                        : "it is saved: run the same command with --resume=");
    text_add_shell_word(&line, text_string(&trainer->folder));
    trainer->request->note(trainer->request->context, text_string(&line));
    text_release(&line);
}

enum status trainer_model_diverged(const struct trainer *trainer, uint64_t steps)
{
    steps_record_divergence(trainer, steps - 1);
    return fail(STATUS_FORMAT, "after step %llu: the model is not finite, so it was not saved: lower --lr",
                (unsigned long long)steps - 1);
}

bool trainer_epoch_ends(const struct trainer *trainer, uint64_t step)
{
    return trainer->settings->peers == nullptr && data_order_cursor(&trainer->order, step + 1).batch == 0;
}

bool trainer_averages_statistics(const struct trainer *trainer)
{
    return trainer->settings->bn == BN_AVERAGED || (trainer->settings->bn == BN_LOCAL && trainer->exact);
}

/* A method with identical models has final acts only if it leaves an exchange in flight after each step. A mean would
 * queue behind that exchange, and so cost the overlap. The statistics are linear, so one mean at the end has the same
 * result, except for rounding. A run from before 0.6.0 keeps its bits. */
bool trainer_defers_statistics(const struct trainer *trainer)
{
    const bool leaves_exchange = trainer->exact && trainer->ending.has_acts;
    const bool began_earlier = checkpoint_precedes_0_6_0(trainer->settings->first_version);
    return leaves_exchange && trainer->settings->bn == BN_LOCAL && !began_earlier;
}

bool trainer_statistics_due(const struct trainer *trainer, uint64_t step)
{
    return trainer_epoch_ends(trainer, step) && !trainer_defers_statistics(trainer);
}

struct worker_time trainer_time_start(const struct trainer *trainer)
{
    comm_measure_issuing(trainer->request->comm);
    return trainer_time_since(trainer, (struct worker_time){});
}

struct worker_time trainer_time_since(const struct trainer *trainer, struct worker_time start)
{
    struct processor_time now;
    clock_processor(&now);
    const double wait_s = now.wait_s - start.wait_s; /* can be negative, as exited threads drop out of the total */
    return (struct worker_time){.wall_s = clock_seconds() - start.wall_s,
                                .run_s = now.run_s - start.run_s,
                                .wait_s = wait_s < 0 ? 0 : wait_s,
                                .issue_s = comm_issue_seconds(trainer->request->comm) - start.issue_s};
}
