/* replicas.c - see replicas.h. */
#include <math.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "algos/explain/explain_buckets.h"
#include "base/clock.h"
#include "nn/layer_times.h"
#include "nn/train/output.h"
#include "nn/train/repeat.h"
#include "nn/train/replicas/replicas_internal.h"
#include "nn/train/resume.h"
#include "nn/train/worker_state.h"

constexpr double MEASURE_S = 1.0; /* replicas_measure() stops early after this time */

/* ---- threads ---- */

struct shared_tasks {
    struct replicas *replicas;
    replicas_task *run;
    void *context;
    int count;
    atomic_int next;
};

static void *take_tasks(void *argument)
{
    struct compute_thread *thread = argument;
    struct shared_tasks *tasks = thread->tasks;
    thread->status = STATUS_OK;
    while (thread->status >= 0 && (thread->task = atomic_fetch_add(&tasks->next, 1)) < tasks->count)
        thread->status = tasks->run(tasks->replicas, thread, tasks->context, thread->task);
    if (thread->status < 0)
        (void)snprintf(thread->message, sizeof thread->message, "%s", status_message());
    return nullptr;
}

/* Each call starts new threads, because an OpenMP pool would spin during the exchanges. New threads also inherit
 * the caller's flush-to-zero mode, which the backend has set. */
enum status replicas_share(struct replicas *replicas, int count, replicas_task *run, void *context)
{
    struct shared_tasks tasks = {.replicas = replicas, .run = run, .context = context, .count = count};
    struct compute_thread *thread = replicas->thread, *failed = nullptr;
    int started = 1;
    for (int t = 0; t < replicas->threads; t++)
        thread[t].tasks = &tasks;
    while (started < replicas->threads && started < count &&
           pthread_create(&thread[started].id, nullptr, take_tasks, &thread[started]) == 0)
        started++;
    (void)take_tasks(thread);
    for (int t = 0; t < started; t++) {
        if (t > 0)
            pthread_join(thread[t].id, nullptr);
        if (thread[t].status < 0 && (failed == nullptr || thread[t].task < failed->task))
            failed = &thread[t];
    }
    return failed != nullptr ? fail(failed->status, "%s", failed->message) : STATUS_OK;
}

enum status replicas_copy(const struct replicas *replicas, float *to, const float *from, size_t count)
{
    struct device *device = replicas->trainer.space.device;
    if (device == nullptr || count == 0)
        return arena_copy(&(struct arena_space){}, to, from, count);
    return device->ops->copy(device->ops->compute(device), to, from, count * sizeof(float));
}

/* ---- opening ---- */

static bool is_on_gpu(const struct replicas *replicas)
{
    return replicas->trainer.space.device != nullptr;
}

static enum status open_threads(struct replicas *replicas)
{
    struct trainer *trainer = &replicas->trainer;
    const struct train_settings *settings = trainer->settings;
    TRY(NEW_IN(&trainer->memory, replicas->thread, (size_t)settings->threads));
    while (replicas->threads < settings->threads) {
        struct compute_thread *thread = &replicas->thread[replicas->threads++];
        TRY(trainer_open_backend(trainer, 1, &thread->backend));
        trainer->backend = replicas->thread[0].backend;
        const struct optimizer_device on = {.ops = settings->backend, .backend = thread->backend};
        TRY(optimizer_create(trainer->model, &settings->optimizer, is_on_gpu(replicas) ? &on : nullptr,
                             &thread->optimizer));
        TRY(arena_create(&trainer->space, trainer->model->parameters, &thread->scratch));
        thread->host = thread->scratch;
        if (is_on_gpu(replicas))
            TRY(NEW_IN(&trainer->memory, thread->host, trainer->model->parameters));
    }
    return STATUS_OK;
}

/* On a GPU, count the fixed arenas, and a bucket of scratch memory for each worker. */
static int further_vectors(const struct replicas *replicas)
{
    const struct trainer *trainer = &replicas->trainer;
    size_t largest = 0;
    for (size_t b = 0; b < trainer->buckets; b++)
        largest = trainer->bucket[b].count > largest ? trainer->bucket[b].count : largest;
    return is_on_gpu(replicas) ? 3 + (int)((size_t)replicas->workers * largest / trainer->model->parameters) : 0;
}

static enum status check_memory(const struct replicas *replicas)
{
    const struct trainer *trainer = &replicas->trainer;
    const struct acts_request acts = {.plan = trainer->plan,
                                      .optimizer = replicas->thread[0].optimizer,
                                      .squares = optimizer_needs_squares(&trainer->settings->optimizer)};
    const int each = acts_arenas(&acts), workers = replicas->workers;
    const int vectors = trainer->plan->facts.replicated ? each + workers : each * workers;
    const int copies = trainer->plan->facts.exact ? 0 : workers - 1; /* in ensemble_average() */
    const int own = replicas->threads + 2 + further_vectors(replicas);
    return trainer_check_memory(trainer, workers, replicas->threads, vectors + copies + own);
}

static enum status open_loader(const struct replicas *replicas, int rank, struct loader **loader)
{
    struct loader_request request = steps_loader_request(&replicas->trainer);
    request.rank = rank;
    request.ahead = request.held = 1;
    request.batches = UINT64_MAX; /* an asynchronous worker can make more passes than the run has steps */
    return loader_open(&request, loader);
}

static enum status open_workers(struct replicas *replicas)
{
    struct region *memory = &replicas->trainer.memory;
    const struct arena_space *space = &replicas->trainer.space;
    const struct model *model = replicas->trainer.model;
    TRY(NEW_IN(memory, replicas->replica, (size_t)replicas->workers));
    TRY(NEW_IN(memory, replicas->trainer.states, (size_t)replicas->workers));
    TRY(NEW_IN(memory, replicas->mean_state, (size_t)replicas->workers));
    for (int rank = 0; rank < replicas->workers; rank++) {
        TRY(arena_create(space, model->state, &replicas->trainer.states[rank]));
        TRY(arena_create(space, model->state, &replicas->mean_state[rank]));
        TRY(open_loader(replicas, rank, &replicas->replica[rank].loader));
    }
    if (!is_on_gpu(replicas))
        return STATUS_OK;
    TRY(arena_create(space, model->parameters, &replicas->fixed.parameters));
    TRY(arena_create(space, model->parameters, &replicas->fixed.gradient));
    return arena_create(space, model->state, &replicas->fixed.state);
}

static enum status initialise(struct replicas *replicas)
{
    struct trainer *trainer = &replicas->trainer;
    const struct model *model = trainer->model;
    float *canonical = replicas->thread[0].host, *state;
    TRY(NEW_IN(&trainer->memory, state, model->state));
    TRY(arena_create(&trainer->space, model->parameters, &replicas->initial));
    TRY(arena_create(&trainer->space, model->parameters, &replicas->average));
    trainer_initial_values(trainer, canonical, state);
    for (int rank = 0; rank < replicas->workers; rank++)
        TRY(arena_copy(&trainer->space, trainer->states[rank], state, model->state));
    return trainer->settings->backend->to_native(trainer->backend, canonical, replicas->initial);
}

enum status replicas_open(const struct train_request *request, struct replicas **out)
{
    TRY(NEW(*out, 1));
    struct replicas *replicas = *out;
    struct trainer *trainer = &replicas->trainer;
    replicas->workers = request->settings->layout->workers;
    TRY(trainer_prepare(request, trainer));
    trainer->state_count = trainer->model->state;
    if (trainer->settings->resume != nullptr)
        TRY(resume_find(trainer, &replicas->resumed));
    TRY(trainer_plan_steps(trainer));
    TRY(repeat_read(trainer));
    const struct traffic_request exchanges = {
        .plan = trainer->plan, .bucket = trainer->bucket, .buckets = trainer->buckets};
    TRY(explain_buckets(&exchanges, &trainer->decided, nullptr));
    TRY(open_threads(replicas));
    TRY(check_memory(replicas));
    TRY(open_workers(replicas));
    TRY(initialise(replicas));
    if (is_on_gpu(replicas))
        request->device->ops->describe(request->device, &trainer->device_name);
    return evaluate_open(trainer);
}

void replicas_close(struct replicas *replicas)
{
    if (replicas == nullptr)
        return;
    struct trainer *trainer = &replicas->trainer;
    resume_close(replicas->resumed);
    ensemble_destroy(replicas->trainer.ensemble);
    for (int t = 0; t < replicas->threads; t++) {
        trainer->settings->backend->close(replicas->thread[t].backend); /* It might still be reading a batch. */
        optimizer_destroy(replicas->thread[t].optimizer);
        arena_destroy(&trainer->space, replicas->thread[t].scratch);
    }
    trainer->backend = nullptr;
    for (int rank = 0; replicas->replica != nullptr && rank < replicas->workers; rank++)
        loader_close(replicas->replica[rank].loader);
    arena_destroy(&trainer->space, replicas->initial); /* The comm frees the smaller arenas. */
    arena_destroy(&trainer->space, replicas->average);
    text_release(&trainer->folder);
    trainer_close(trainer);
    free(replicas);
}

uint64_t replicas_steps(const struct replicas *replicas)
{
    return replicas->trainer.steps;
}

const char *replicas_folder(const struct replicas *replicas)
{
    return text_string(&replicas->trainer.folder);
}

const struct meetings *replicas_stored_meetings(const struct replicas *replicas)
{
    return replicas->trainer.meetings;
}

enum status replicas_measure(struct replicas *replicas, struct text *profile)
{
    const struct backend_ops *ops = replicas->trainer.settings->backend;
    const struct compute_thread *thread = replicas->thread;
    const double until = clock_seconds() + MEASURE_S;
    const struct batch *batch;
    struct loader *loader;
    struct step_result result;
    enum status status;
    TRY(open_loader(replicas, 0, &loader));
    TRY_TO(done, loader_next(loader, &batch));
    for (int k = 0; k <= LAYER_TIMES_WARM_UP || (k < LAYER_TIMES_STEPS && clock_seconds() < until); k++) {
        TRY_TO(done,
               ops->step(thread->backend, replicas->initial, replicas->mean_state[0], batch, thread->scratch, nullptr));
        TRY_TO(done, ops->collect(thread->backend, &result));
    }
    status = ops->profile(thread->backend, profile);
done:
    loader_close(loader);
    return status;
}

/* ---- turns ---- */

static enum status step_on_copies(const struct replicas *replicas, struct backend *backend, struct pass_arenas own,
                                  const struct batch *batch)
{
    const struct model *model = replicas->trainer.model;
    const struct pass_arenas *fixed = &replicas->fixed;
    TRY(replicas_copy(replicas, fixed->parameters, own.parameters, model->parameters));
    TRY(replicas_copy(replicas, fixed->state, own.state, model->state));
    TRY(replicas->trainer.settings->backend->step(backend, fixed->parameters, fixed->state, batch, fixed->gradient,
                                                  nullptr));
    TRY(replicas_copy(replicas, own.state, fixed->state, model->state));
    return replicas_copy(replicas, own.gradient, fixed->gradient, model->parameters);
}

/* Compute the gradient of the worker's next batch, and add its loss to *loss. */
static enum status run_batch(const struct replicas *replicas, struct backend *backend, const struct turn *turn,
                             float *gradient, double *loss)
{
    const struct backend_ops *ops = replicas->trainer.settings->backend;
    struct loader *loader = replicas->replica[turn->rank].loader;
    const struct batch *batch;
    struct step_result result;
    TRY(loader_next(loader, &batch));
    const struct pass_arenas own = {turn->parameters, replicas->trainer.states[turn->rank], gradient};
    TRY(is_on_gpu(replicas) ? step_on_copies(replicas, backend, own, batch)
                            : ops->step(backend, own.parameters, own.state, batch, gradient, nullptr));
    TRY(ops->collect(backend, &result));
    loader_done(loader);
    *loss += result.loss;
    return isfinite(result.loss) ? STATUS_OK : steps_not_finite(&replicas->trainer, turn->step, result.loss);
}

/* Accumulated gradients must round as in acts.c. */
static enum status run_pass(struct replicas *replicas, const struct compute_thread *thread, struct turn *turn)
{
    const struct trainer *trainer = &replicas->trainer;
    const int batches = trainer->settings->accumulate;
    double loss = 0;
    TRY(run_batch(replicas, thread->backend, turn, turn->gradient, &loss));
    for (int k = 2; k <= batches; k++) {
        const float factor = k == batches ? 1 / (float)batches : 1;
        const struct combination sum = {.count = trainer->model->parameters,
                                        .to = turn->gradient,
                                        .terms = 2,
                                        .factor = {factor, factor},
                                        .from = {turn->gradient, thread->scratch}};
        TRY(run_batch(replicas, thread->backend, turn, thread->scratch, &loss));
        TRY(optimizer_combine(thread->optimizer, &sum, nullptr));
    }
    replicas->replica[turn->rank].loss += loss / batches;
    const uint64_t step = replicas->meetings != nullptr ? replicas->meetings->entry[turn->entry].rate_step : turn->step;
    turn->rate = learning_rate_at(&trainer->rate, step);
    return STATUS_OK;
}

static enum status run_update(const struct replicas *replicas, struct optimizer *optimizer, const struct turn *turn)
{
    const struct update update = {.rate = turn->rate,
                                  .number = turn->number,
                                  .count = replicas->trainer.model->parameters,
                                  .gradient = turn->gradient,
                                  .parameters = turn->parameters,
                                  .momentum = turn->momentum,
                                  .squares = turn->squares};
    return optimizer_update(optimizer, &update, &(bool){true}); /* See reach_goal(). */
}

static enum status run_turn(struct replicas *replicas, struct compute_thread *thread, void *turns, int index)
{
    struct turn *turn = (struct turn *)turns + index;
    if (turn->kind == TURN_JOIN)
        return replicas_copy(replicas, replicas->trainer.states[turn->rank], replicas->trainer.states[turn->donor],
                             replicas->trainer.model->state);
    const enum status status =
        turn->kind == TURN_PASS ? run_pass(replicas, thread, turn) : run_update(replicas, thread->optimizer, turn);
    return status < 0 ? fail_context(status, "rank %d", turn->rank) : status;
}

static enum status combine_on_gpu(void *optimizer, float *to, int terms, const float *factor, const float *const *from,
                                  const struct bucket *range)
{
    struct combination sum = {.offset = range->offset, .count = range->count, .to = to, .terms = terms};
    for (int k = 0; k < terms; k++) {
        sum.factor[k] = factor[k];
        sum.from[k] = from[k];
    }
    return optimizer_combine(optimizer, &sum, &(bool){true});
}

static enum status check_gpu(const struct replicas *replicas, uint64_t step)
{
    bool finite = true;
    TRY(optimizer_finite(replicas->thread[0].optimizer, &finite));
    return finite ? STATUS_OK : steps_not_finite(&replicas->trainer, step, 0);
}

/* On the host, the ensemble finds gradients and sums that are not finite. A GPU finds them as it goes. */
static enum status reach_goal(struct replicas *replicas, uint64_t step)
{
    for (;;) {
        struct turn *turn;
        int turns;
        const enum status status = ensemble_next(replicas->trainer.ensemble, &turn, &turns);
        if (status == STATUS_FORMAT) /* a method's own vector can overflow before the loss does */
            steps_record_divergence(&replicas->trainer, step);
        TRY(status);
        if (turns == 0)
            return is_on_gpu(replicas) ? check_gpu(replicas, step) : STATUS_OK;
        TRY(replicas_share(replicas, turns, run_turn, turn));
    }
}

/* ---- steps ---- */

/* Combine the workers' losses and bytes since the last call into *row. Return the mean of the bytes. */
static double take_totals(struct replicas *replicas, struct step_row *row)
{
    double sum = 0;
    for (int rank = 0; rank < replicas->workers; rank++) {
        struct replica *replica = &replicas->replica[rank];
        const size_t bytes = ensemble_worker(replicas->trainer.ensemble, rank)->bytes_sent - replica->bytes_sent;
        sum += (double)bytes;
        row->bytes = fmax(row->bytes, (double)bytes);
        row->loss += replica->loss;
        replica->bytes_sent += bytes;
        replica->loss = 0;
    }
    row->loss *= 1 / (double)replicas->workers;
    return sum / replicas->workers;
}

static enum status run_step(struct replicas *replicas, uint64_t step)
{
    const struct trainer *trainer = &replicas->trainer;
    struct step_row row = {.images = (double)data_order_all_images(&trainer->order, step),
                           .epoch = (double)data_order_cursor(&trainer->order, step).epoch,
                           .rate = learning_rate_at(&trainer->rate, step)};
    ensemble_run_to(replicas->trainer.ensemble, replicas->meetings != nullptr
                                                    ? meetings_after(replicas->meetings, step + 1)
                                                    : step + 1 - trainer->first);
    TRY(reach_goal(replicas, step));
    const double sent = take_totals(replicas, &row);
    TRY(metrics_add_untimed(trainer->metrics, row, sent));
    steps_report(trainer, &(struct train_progress){
                              .event = PROGRESS_STEP, .step = step + 1, .steps = trainer->steps, .loss = row.loss});
    return STATUS_OK;
}

static enum status average_statistics(struct replicas *replicas)
{
    const struct trainer *trainer = &replicas->trainer;
    return trainer_averages_statistics(trainer)
               ? ensemble_mean(replicas->trainer.ensemble, replicas->trainer.states, trainer->model->state)
               : STATUS_OK;
}

static enum status average_if_due(struct replicas *replicas, uint64_t step)
{
    return trainer_statistics_due(&replicas->trainer, step) ? average_statistics(replicas) : STATUS_OK;
}

static enum status evaluate_if_due(struct replicas *replicas, uint64_t step)
{
    const bool tests = evaluate_due(&replicas->trainer, step);
    /* The host measures the consensus distance, so that would take longer than a short epoch on a GPU. */
    const bool compares = trainer_epoch_ends(&replicas->trainer, step) && !is_on_gpu(replicas);
    return tests || compares ? replicas_evaluate(replicas, step, tests) : STATUS_OK;
}

/* The ensemble's workers count from the step at which this process began. */
static void count_wire(struct replicas *replicas)
{
    struct trainer *trainer = &replicas->trainer;
    trainer->counters.wire = replicas->earlier_wire;
    for (int rank = 0; rank < replicas->workers; rank++)
        codec_statistics_add(&trainer->counters.wire, &ensemble_worker(trainer->ensemble, rank)->wire);
}

static enum status save(struct replicas *replicas, uint64_t steps)
{
    count_wire(replicas);
    return resume_save(&replicas->trainer, steps);
}

static enum status restore(struct replicas *replicas, struct metrics_request *metrics)
{
    struct trainer *trainer = &replicas->trainer;
    for (int rank = 0; rank < replicas->workers; rank++)
        TRY(ensemble_set_step(trainer->ensemble, rank, trainer->first));
    TRY(resume_restore(trainer, replicas->resumed, metrics));
    replicas->earlier_wire = trainer->counters.wire;
    return STATUS_OK;
}

static enum status finish(struct replicas *replicas)
{
    struct trainer *trainer = &replicas->trainer;
    const uint64_t rate_step = trainer->steps - (replicas->meetings != nullptr); /* as in the list's final entries */
    ensemble_finish(replicas->trainer.ensemble, learning_rate_at(&trainer->rate, rate_step));
    TRY(reach_goal(replicas, trainer->steps - 1));
    TRY(metrics_add_final(trainer->metrics, take_totals(replicas, &(struct step_row){})));
    count_wire(replicas);
    if (!trainer_statistics_due(trainer, trainer->steps - 1))
        TRY(average_statistics(replicas));
    return replicas_evaluate(replicas, trainer->steps - 1, trainer->settings->eval != EVAL_NEVER);
}

static enum status begin(struct replicas *replicas)
{
    struct trainer *trainer = &replicas->trainer;
    const struct wire_format *wire = &trainer->settings->wire;
    const struct ensemble_request ensemble = {
        .plan = trainer->plan,
        .bucket = replicas->trainer.bucket,
        .buckets = replicas->trainer.buckets,
        .encoding = {wire_format_changes(wire, DTYPE_F32) ? wire : nullptr, comm_segment(trainer->request->comm)},
        .start = replicas->initial,
        .squares = optimizer_needs_squares(&trainer->settings->optimizer),
        .meetings = replicas->meetings,
        .gpu = {.device = trainer->space.device, .context = replicas->thread[0].optimizer, .combine = combine_on_gpu}};
    struct metrics_request metrics = {.job = trainer->job,
                                      .memory = &trainer->memory,
                                      .log = trainer->log,
                                      .counts_bytes = true,
                                      .timed_from = trainer->steps};
    TRY(ensemble_create(&ensemble, &replicas->trainer.ensemble));
    if (trainer->settings->has_checkpoints || replicas->resumed != nullptr)
        TRY(worker_state_open_feedback(trainer));
    TRY(output_check_saving(trainer));
    if (replicas->resumed != nullptr)
        TRY(restore(replicas, &metrics));
    TRY(resume_open_metrics(trainer, &metrics));
    resume_close(replicas->resumed);
    replicas->resumed = nullptr;
    trainer_report_start(trainer);
    return STATUS_OK;
}

static enum status save_interrupted_model(struct replicas *replicas, uint64_t step)
{
    const float *parameters, *state;
    replicas->trainer.is_interrupted = true;
    TRY(replicas_evaluate(replicas, step, false));
    TRY(replicas_common_model(replicas, &parameters, &state));
    return output_write_model(&replicas->trainer, parameters, state);
}

/* finish() evaluates the last step. */
static enum status run_steps(struct replicas *replicas, bool *halted)
{
    struct trainer *trainer = &replicas->trainer;
    for (uint64_t step = trainer->first; step < trainer->steps && !*halted; step++) {
        const bool is_last = step + 1 == trainer->steps;
        TRY(run_step(replicas, step));
        TRY(average_if_due(replicas, step));
        if (!is_last)
            TRY(evaluate_if_due(replicas, step));
        *halted = !is_last && trainer_got_sigterm(trainer);
        if (*halted && !trainer->settings->has_checkpoints)
            TRY(save_interrupted_model(replicas, step));
        else if (*halted || trainer_checkpoint_due(trainer, step + 1))
            TRY(save(replicas, step + 1));
        if (*halted)
            trainer_report_halt(trainer, step + 1);
    }
    return STATUS_OK;
}

enum status replicas_train(struct replicas *replicas, const struct meetings *meetings, bool *halted)
{
    struct trainer *trainer = &replicas->trainer;
    const struct worker_time start = trainer_time_start(trainer);
    const float *parameters, *state;
    json_t *summary = nullptr;
    replicas->meetings = meetings;
    *halted = false;
    TRY(begin(replicas));
    if (trainer->settings->saves_on_signal)
        trainer->request->sigterm.watch();
    TRY(run_steps(replicas, halted));
    if (*halted)
        return STATUS_OK;
    TRY(finish(replicas));
    const struct worker_time used = trainer_time_since(trainer, start);
    TRY(replicas_common_model(replicas, &parameters, &state));
    TRY(output_check_finite(trainer, parameters, state));
    const enum status status = summary_write(trainer, &used, &summary);
    json_decref(summary);
    return status >= 0 && output_wants_model(trainer) ? output_write_model(trainer, parameters, state) : status;
}
