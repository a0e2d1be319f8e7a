/* steps.c - one training step. The calls of a step with overlap are:
 *
 *   steps_run()
 *     acts_step()                            acts.c runs the method's acts in the order that the agenda allows
 *       run_pass()                           once for each of the --accumulate batches
 *         backend->step()                    computes, and calls gradient_watch.ready after each layer
 *           acts.c between_layers()          starts exchanges, and runs the updates and sums of finished buckets
 *         backend->upload()                  on a GPU, starts copying the next batch
 *         collect()                          gets the loss and the compute time from the backend
 *       exchanges_wait()                     exchange.c; the remaining buckets are processed as they arrive
 *     measure_step(), record()               metrics.c
 * With --overlap=forward, that wait moves into the next step's backend->step(), which calls acts.c before_layers().
 * On a GPU, backend->step() only enqueues work, and collect() comes later and returns the previous batch's result. */
#include <math.h>

#include "base/clock.h"
#include "base/suspension.h"
#include "nn/train/live.h"
#include "nn/train/repeat.h"

struct stepper {
    struct loader *loader;        /* NULL with --device=replay, which reads no images */
    uint64_t collected, recorded; /* numbers of steps that collect() and record() have processed */
    int pending;                  /* batches that the backend has started and collect() has not fetched */
    int fetched;                  /* batches of step `collected` that collect() has fetched */
    double loss, compute_s;       /* sums over those batches */
    struct step_row row[2];       /* step t uses row[t % 2] */
    uint64_t start_ns, launch_ns; /* start of the current step, and of its call to the backend */
    uint64_t suspended_ns;        /* suspension_total_ns() at the start of the current step */
    double timed_s;               /* total time of `timed_steps` steps, for progress reports */
    uint64_t timed_steps, timed_images;
    double bad_loss; /* this worker's first non-finite loss, or 0 */
    uint64_t bad_step;
    bool gpu_failed; /* the GPU applied a non-finite gradient, in step `failed_step` */
    uint64_t failed_step;
    bool poisons; /* the loss was not finite; a NaN in the next gradient will notify the other workers */
    float *nan;   /* pinned source for copying a NaN to the GPU */
};

/* The most passes that this worker can still make. In a live run, it might make those of all workers. */
static uint64_t passes_left(const struct trainer *trainer)
{
    if (trainer->repeat != nullptr)
        return trainer->meetings->worker[job_rank(trainer->job)].passes;
    return (trainer->steps - trainer->first) * (uint64_t)(trainer->live != nullptr ? trainer->order.workers : 1);
}

struct loader_request steps_loader_request(const struct trainer *trainer)
{
    return (struct loader_request){.data = trainer->data,
                                   .batch = trainer->settings->batch,
                                   .batches = passes_left(trainer) * (uint64_t)trainer->settings->accumulate,
                                   .first = trainer->live != nullptr ? live_first_pass(trainer->live) : trainer->first,
                                   .order = &trainer->order,
                                   .rank = trainer_worker(trainer, job_rank(trainer->job)),
                                   .stored = trainer->settings->backend->stored,
                                   .threads = trainer->settings->loaders,
                                   .ahead = 2,
                                   .held = trainer->space.device != nullptr ? 2 : 1,
                                   .device = trainer->space.device};
}

struct acts_request steps_acts_request(const struct trainer *trainer)
{
    return (struct acts_request){.plan = trainer->plan,
                                 .exchanges = trainer->exchanges,
                                 .space = trainer->space,
                                 .optimizer = trainer->optimizer,
                                 .squares = optimizer_needs_squares(&trainer->settings->optimizer),
                                 .accumulate = trainer->settings->accumulate,
                                 .overlap = trainer->settings->overlap,
                                 .timeline = trainer->timeline,
                                 .first = trainer->first};
}

enum status steps_open(struct trainer *trainer)
{
    const struct loader_request loading = steps_loader_request(trainer);
    struct device *device = trainer->space.device;
    TRY(NEW_IN(&trainer->memory, trainer->stepper, 1));
    struct stepper *stepper = trainer->stepper;
    stepper->collected = stepper->recorded = trainer->first;
    if (device != nullptr) {
        void *pinned = nullptr;
        TRY(device->ops->host_alloc(device, sizeof(float), &pinned));
        stepper->nan = pinned;
        *stepper->nan = NAN;
    }
    if (trainer->settings->dynamic_scale) /* A checkpoint or snapshot may have changed the scale. */
        trainer->settings->backend->set_loss_scale(trainer->backend, (float)trainer->loss_scale.scale);
    return trainer->data != nullptr ? loader_open(&loading, &stepper->loader) : STATUS_OK;
}

void steps_close(struct trainer *trainer)
{
    if (trainer->stepper == nullptr)
        return;
    loader_close(trainer->stepper->loader);
    if (trainer->stepper->nan != nullptr)
        trainer->space.device->ops->host_free(trainer->space.device, trainer->stepper->nan);
}

uint64_t steps_first_wait(const struct trainer *trainer)
{
    const uint64_t first = trainer->order.origin.step + trainer->settings->timing_skip;
    return option_given(trainer->settings->options, "timing-skip") && first < trainer->steps ? first : 0;
}

static bool steps_diverged(const struct trainer *trainer)
{
    return !isfinite(trainer->stepper->bad_loss);
}

void steps_record_divergence(const struct trainer *trainer, uint64_t step)
{
    run_folder_mark_diverged(text_string(&trainer->folder), step);
}

enum status steps_not_finite(const struct trainer *trainer, uint64_t step, double loss)
{
    steps_record_divergence(trainer, step);
    const struct train_settings *settings = trainer->settings;
    const bool may_have_overflowed = isfinite(loss) && !settings->dynamic_scale && settings->loss_scale > 1;
    if (may_have_overflowed)
        return fail(STATUS_FORMAT, "step %llu: the gradient is not finite: %slower --loss-scale=%.0f, or lower --lr",
                    (unsigned long long)step, settings_can_skip_steps(settings) ? "use --loss-scaling=dynamic, " : "",
                    settings->loss_scale);
    if (isfinite(loss))
        return fail(STATUS_FORMAT, "step %llu: the gradient is not finite: lower --lr", (unsigned long long)step);
    return fail(STATUS_FORMAT, "step %llu: the loss is %s: lower --lr, or raise --warmup-steps",
                (unsigned long long)step, isnan(loss) ? "nan" : "inf");
}

enum status steps_check_loss(const struct trainer *trainer)
{
    const struct stepper *stepper = trainer->stepper;
    return steps_diverged(trainer) ? steps_not_finite(trainer, stepper->bad_step, stepper->bad_loss) : STATUS_OK;
}

/* Report that the gradient of `step` was not finite. Replicated workers all call this in the same step. Only the
 * lowest rank with a non-finite loss reports the error. The other workers block until the job ends. */
static enum status not_finite(struct trainer *trainer, uint64_t step)
{
    const struct stepper *stepper = trainer->stepper;
    /* With forward overlap, all workers have computed another loss from the spoilt parameters by now. */
    const bool is_consequence =
        trainer->settings->overlap == OVERLAP_FORWARD && acts_report(trainer->acts)->failed_step < stepper->bad_step;
    const bool diverged = steps_diverged(trainer) && !is_consequence;
    if (trainer->plan->facts.replicated) {
        int culprit;
        TRY(metrics_flush(trainer->metrics, nullptr));
        TRY(together_first(trainer->job, diverged, &culprit));
        if (culprit >= 0 && culprit != job_rank(trainer->job))
            TRY(job_barrier(trainer->job));
    }
    /* An overflow of f16 also spoils the loss of the next step, which a GPU has computed by now. */
    if (!diverged || (trainer->settings->precision == PRECISION_F16 && step < stepper->bad_step))
        return steps_not_finite(trainer, step, 0);
    return steps_not_finite(trainer, stepper->bad_step, stepper->bad_loss);
}

/* Write a NaN into the gradient, so that every worker notices the divergence after the allreduce. */
static enum status poison(struct trainer *trainer, float *gradient)
{
    struct device *device = trainer->space.device;
    trainer->stepper->poisons = false;
    if (device != nullptr)
        return device->ops->copy(device->ops->compute(device), gradient, trainer->stepper->nan, sizeof(float));
    gradient[0] = NAN;
    return STATUS_OK;
}

enum status steps_load(struct trainer *trainer, uint64_t step, const struct batch **batch)
{
    struct stepper *stepper = trainer->stepper;
    const uint64_t before = clock_ns();
    *batch = nullptr;
    job_enter(trainer->job, JOB_DATA);
    const enum status loaded = stepper->loader != nullptr ? loader_next(stepper->loader, batch) : STATUS_OK;
    job_enter(trainer->job, JOB_COMPUTES);
    TRY(loaded);
    stepper->launch_ns = clock_ns();
    if (step >= steps_first_wait(trainer))
        trainer->counters.wait_s += (double)(stepper->launch_ns - before) * 1e-9;
    timeline_add(trainer->timeline, "images", TIMELINE_STEPS, step, before, stepper->launch_ns);
    return STATUS_OK;
}

static enum status launch(struct trainer *trainer, const struct batch *batch, const float *parameters, float *gradient,
                          const struct gradient_watch *watch)
{
    const struct train_settings *settings = trainer->settings;
    const struct batch nothing = {.count = settings->batch};
    TRY(settings->backend->step(trainer->backend, parameters, trainer->state, batch != nullptr ? batch : &nothing,
                                gradient, watch));
    trainer->stepper->pending++;
    return STATUS_OK;
}

static enum status forward_backward(struct trainer *trainer, uint64_t step, const float *parameters, float *gradient,
                                    const struct gradient_watch *watch)
{
    const struct batch *batch;
    TRY(steps_load(trainer, step, &batch));
    return launch(trainer, batch, parameters, gradient, watch);
}

/* Add the forward and backward passes to the timeline. Skip this on a GPU, where their start times are unknown. */
static void trace_phases(const struct trainer *trainer, const struct step_result *result)
{
    struct stepper *stepper = trainer->stepper;
    const uint64_t begin = stepper->launch_ns, middle = begin + (uint64_t)(result->forward_s * 1e9);
    if (trainer->space.device != nullptr)
        return;
    timeline_add(trainer->timeline, "forward", TIMELINE_STEPS, stepper->collected, begin, middle);
    timeline_add(trainer->timeline, "backward", TIMELINE_STEPS, stepper->collected, middle,
                 middle + (uint64_t)(result->backward_s * 1e9));
}

static void note_failures(struct stepper *stepper, const struct step_result *result)
{
    if (!stepper->gpu_failed && !result->updates_finite) {
        /* A result covers only the updates before its pass. */
        stepper->gpu_failed = true;
        stepper->failed_step = stepper->collected - (stepper->collected > 0);
    }
    if (isfinite(result->loss) || !isfinite(stepper->bad_loss))
        return;
    stepper->poisons = true;
    stepper->bad_step = stepper->collected;
    stepper->bad_loss = result->loss;
}

/* With --meetings, a step holds any number of this worker's passes. Their losses are added up, so that the mean over
 * the workers is the mean over the passes. */
static void close_row(struct trainer *trainer)
{
    struct stepper *stepper = trainer->stepper;
    struct step_row *row = &stepper->row[stepper->collected++ % 2];
    row->images = trainer->order.keep_last
                      ? data_order_images(&trainer->order, stepper->collected - 1, job_rank(trainer->job))
                      : (double)stepper->fetched * trainer->settings->batch;
    row->loss = stepper->loss / trainer->settings->accumulate;
    if (trainer->settings->peers != nullptr) { /* This row stands for all workers, and has no loss, like a replay's. */
        row->images = (double)data_order_all_images(&trainer->order, stepper->collected - 1);
        row->loss = 0;
    }
    row->compute_s = stepper->compute_s;
    stepper->loss = stepper->compute_s = stepper->fetched = 0;
}

/* Fetch losses and compute times from the backend, until at most `left` batches are pending. */
static enum status collect(struct trainer *trainer, int left)
{
    struct stepper *stepper = trainer->stepper;
    struct step_result result;
    for (; stepper->pending > left; stepper->pending--) {
        TRY(trainer->settings->backend->collect(trainer->backend, &result));
        if (stepper->loader != nullptr)
            loader_done(stepper->loader);
        trace_phases(trainer, &result);
        note_failures(stepper, &result);
        stepper->loss += result.loss;
        stepper->compute_s += result.forward_s + result.backward_s;
        if (++stepper->fetched == trainer->settings->accumulate && trainer->plan->gathering == nullptr)
            close_row(trainer);
    }
    return STATUS_OK;
}

enum gradient_state { GRADIENT_FINITE, GRADIENT_OVERFLOWED, LOSS_NOT_FINITE };

/* Collective. Find the worst state of all workers. No loss scale cures a loss that is not finite. */
static enum status worst_state(struct trainer *trainer, bool finite, enum gradient_state *worst)
{
    TRY(collect(trainer, 0));
    double state = finite ? GRADIENT_FINITE : GRADIENT_OVERFLOWED;
    if (steps_diverged(trainer))
        state = LOSS_NOT_FINITE;
    TRY(together_max(trainer->job, &state, 1));
    *worst = (enum gradient_state)state;
    return STATUS_OK;
}

/* Workers that screen their own gradients meet in every step, which takes away what their method gains. */
static void note_lost_overlap(const struct trainer *trainer)
{
    const bool is_wanted = option_given(trainer->settings->options, "loss-scaling");
    const bool reports = job_rank(trainer->job) == 0 && trainer->request->fallbacks != nullptr;
    if (reports && !is_wanted && job_size(trainer->job) > 1)
        fallbacks_keep(trainer->request->fallbacks,
                       "dynamic loss scaling makes the workers wait for each other in every step, so the times are not "
                       "typical of this method: use --loss-scaling=fixed");
}

/* If any worker's gradient has overflowed, all workers skip the step. A gradient that stays in use ends the run. */
static enum status inspect_gradient(void *context, uint64_t step, float *gradient, bool shared)
{
    struct trainer *trainer = context;
    const struct backend_ops *ops = trainer->settings->backend;
    const double before = trainer->loss_scale.scale;
    enum gradient_state worst = GRADIENT_FINITE;
    bool finite;
    if (!shared && step == trainer->first)
        note_lost_overlap(trainer);
    TRY(ops->is_finite(trainer->backend, gradient, &finite));
    exchanges_note_gpu_work(trainer->exchanges);
    if (!shared || !finite)
        TRY(worst_state(trainer, finite, &worst));
    loss_scale_step(&trainer->loss_scale, step, worst == GRADIENT_OVERFLOWED);
    if (trainer->loss_scale.scale != before)
        ops->set_loss_scale(trainer->backend, (float)trainer->loss_scale.scale);
    return loss_scale_skipped(&trainer->loss_scale, step) ? ops->zero(trainer->backend, gradient) : STATUS_OK;
}

static bool is_skipped(void *context, uint64_t step)
{
    const struct trainer *trainer = context;
    return loss_scale_skipped(&trainer->loss_scale, step);
}

struct acts_screen steps_screen(struct trainer *trainer)
{
    if (!trainer->settings->dynamic_scale)
        return (struct acts_screen){.inspect = nullptr};
    return (struct acts_screen){.inspect = inspect_gradient, .discarded = is_skipped, .context = trainer};
}

void steps_restart_clock(struct trainer *trainer)
{
    trainer->stepper->start_ns = clock_ns();
    trainer->stepper->suspended_ns = suspension_total_ns();
    exchanges_mark(trainer->exchanges, trainer->stepper->start_ns);
}

static void count_time(struct trainer *trainer, uint64_t step, double step_s)
{
    struct stepper *stepper = trainer->stepper;
    if (step == trainer->first && trainer->steps > 1) /* the first step is untypically slow */
        return;
    stepper->timed_s += step_s;
    stepper->timed_steps++;
    stepper->timed_images += data_order_all_images(&trainer->order, step);
}

static enum status measure_step(struct trainer *trainer, uint64_t step)
{
    struct stepper *stepper = trainer->stepper;
    struct exchange_tally tally;
    struct step_row *row = &stepper->row[step % 2];
    const uint64_t now = clock_ns(), suspended_ns = suspension_total_ns();
    TRY(exchanges_take(trainer->exchanges, now, &tally));
    timeline_add(trainer->timeline, "step", TIMELINE_STEPS, step, stepper->start_ns, now);
    row->step_s = (double)(now - stepper->start_ns) * 1e-9;
    row->comm_s = (double)tally.flight_ns * 1e-9;
    row->exposed_s = (double)tally.blocked_ns * 1e-9;
    row->compute_s -= (double)(tally.inside_ns + acts_report(trainer->acts)->inside_ns) * 1e-9;
    row->suspended_s = (double)(suspended_ns - stepper->suspended_ns) * 1e-9;
    row->bytes = (double)tally.bytes;
    row->epoch = (double)data_order_cursor(&trainer->order, step).epoch;
    row->rate = learning_rate_at(&trainer->rate, step);
    row->sigterm = trainer_got_sigterm(trainer);
    stepper->start_ns = now;
    stepper->suspended_ns = suspended_ns;
    count_time(trainer, step, row->step_s);
    return STATUS_OK;
}

double steps_images_per_s(const struct trainer *trainer)
{
    struct stepper *stepper = trainer->stepper;
    return stepper->timed_s > 0 ? (double)stepper->timed_images / stepper->timed_s : 0;
}

void steps_report(const struct trainer *trainer, const struct train_progress *progress)
{
    if (trainer->request->progress == nullptr || job_rank(trainer->job) != 0)
        return;
    job_enter(trainer->job, JOB_PRINTS);
    trainer->request->progress(trainer->request->context, progress);
    job_enter(trainer->job, JOB_COMPUTES);
}

/* Report that step number stepper->recorded is complete, and count it. */
static void report_step(struct trainer *trainer, double loss)
{
    struct stepper *stepper = trainer->stepper;
    const uint64_t step = stepper->recorded++;
    const double step_s = stepper->timed_steps > 0 ? stepper->timed_s / (double)stepper->timed_steps : 0;
    const struct train_progress progress = {.event = PROGRESS_STEP,
                                            .step = stepper->recorded,
                                            .steps = trainer->steps,
                                            .loss = loss,
                                            .rate = learning_rate_at(&trainer->rate, step),
                                            .images = data_order_all_images(&trainer->order, step),
                                            .images_per_s = steps_images_per_s(trainer),
                                            .left_s = (double)(trainer->steps - stepper->recorded) * step_s};
    steps_report(trainer, &progress);
}

static enum status record(struct trainer *trainer)
{
    struct stepper *stepper = trainer->stepper;
    while (stepper->recorded < stepper->collected) {
        const size_t images = data_order_all_images(&trainer->order, stepper->recorded);
        struct step_row *row = &stepper->row[stepper->recorded % 2];
        if (row->suspended_s > 0) /* A GPU times its passes by its own clock, which does not stop. */
            row->compute_s = fmin(row->compute_s, row->step_s);
        TRY(metrics_add(trainer->metrics, row));
        report_step(trainer, row->images > 0 ? row->loss * ((double)images / trainer->order.workers / row->images) : 0);
    }
    return STATUS_OK;
}

enum status steps_record(struct trainer *trainer, struct step_row row)
{
    const uint64_t step = trainer->stepper->recorded;
    row.images = (double)data_order_all_images(&trainer->order, step);
    row.epoch = (double)data_order_cursor(&trainer->order, step).epoch;
    row.rate = learning_rate_at(&trainer->rate, step);
    count_time(trainer, step, row.step_s);
    TRY(metrics_add_combined(trainer->metrics, row, row.bytes));
    report_step(trainer, row.loss);
    return STATUS_OK;
}

/* If --inject lengthens this pass, delay the worker in proportion to its latest compute time. */
static void inject_straggler(const struct trainer *trainer, uint64_t step)
{
    struct stepper *stepper = trainer->stepper;
    if (trainer->settings->inject != nullptr && stepper->collected > 0)
        inject_compute(trainer->settings->inject, trainer->settings->seed, job_rank(trainer->job), step,
                       stepper->row[(stepper->collected - 1) % 2].compute_s -
                           (double)(exchanges_inside_ns(trainer->exchanges) + acts_report(trainer->acts)->inside_ns) *
                               1e-9);
}

/* Let a GPU receive the next batch during this pass, because the host may next wait for this pass's exchange. A batch
 * that is not loaded yet is left to its own step, so that the exchange does not wait for images. */
static enum status upload_next(const struct trainer *trainer)
{
    const struct backend_ops *ops = trainer->settings->backend;
    const struct batch *next = ops->upload != nullptr ? loader_peek(trainer->stepper->loader) : nullptr;
    return next != nullptr ? ops->upload(trainer->backend, next) : STATUS_OK;
}

static enum status run_pass(void *context, uint64_t step, const float *parameters, float *gradient,
                            const struct gradient_watch *watch)
{
    struct trainer *trainer = context;
    const struct stepper *stepper = trainer->stepper;
    TRY(collect(trainer, 1)); /* a GPU has room for two batches */
    TRY(forward_backward(trainer, step, parameters, gradient, watch));
    TRY(upload_next(trainer));
    if (trainer->space.device == nullptr) /* without a GPU, backend->step() is synchronous */
        TRY(collect(trainer, 0));
    if ((stepper->fetched + stepper->pending) % trainer->settings->accumulate == 0)
        inject_straggler(trainer, step);
    return stepper->poisons ? poison(trainer, gradient) : STATUS_OK;
}

/* With --meetings, each batch is complete before the next act. */
static enum status repeat_pass(void *context, uint64_t step, const float *parameters, float *gradient,
                               const struct gradient_watch *watch)
{
    struct trainer *trainer = context;
    const struct train_settings *settings = trainer->settings;
    const double before_s = trainer->stepper->compute_s;
    TRY(forward_backward(trainer, step, parameters, gradient, watch));
    TRY(collect(trainer, 0));
    if (settings->inject != nullptr)
        inject_compute(settings->inject, settings->seed, job_rank(trainer->job), step,
                       trainer->stepper->compute_s - before_s);
    return steps_diverged(trainer) ? not_finite(trainer, step) : STATUS_OK;
}

enum status steps_compute(struct trainer *trainer, uint64_t step, const struct batch *batch, const float *parameters,
                          float *gradient, struct batch_result *result)
{
    struct stepper *stepper = trainer->stepper;
    stepper->collected = step;
    TRY(launch(trainer, batch, parameters, gradient, nullptr));
    TRY(collect(trainer, 0));
    *result = (struct batch_result){.loss = stepper->loss, .compute_s = stepper->compute_s};
    stepper->loss = stepper->compute_s = stepper->fetched = 0;
    return steps_diverged(trainer) ? not_finite(trainer, step) : STATUS_OK;
}

static enum status run_acts(struct trainer *trainer, struct plan_step when)
{
    if (trainer->repeat == nullptr)
        return acts_step(trainer->acts, when, run_pass, trainer);
    TRY(repeat_step(trainer, when, repeat_pass));
    if (!when.finishes)
        close_row(trainer);
    return STATUS_OK;
}

/* Find out whether all gradients and sums were finite. If `waits` is set, include the work that a GPU has queued. */
static enum status were_finite(struct trainer *trainer, bool waits, bool *finite)
{
    /* The peers of a GPU can receive its NaNs. It fails as soon as it sees the loss, so that the error names the origin. */
    const bool fails_alone = trainer->space.device != nullptr && !trainer->plan->facts.replicated;
    const bool has_failed = trainer->stepper->gpu_failed || (fails_alone && steps_diverged(trainer));
    *finite = acts_report(trainer->acts)->finite && !has_failed;
    return waits && trainer->optimizer != nullptr ? optimizer_finite(trainer->optimizer, finite) : STATUS_OK;
}

enum status steps_check_finite(struct trainer *trainer, uint64_t step)
{
    bool finite;
    TRY(were_finite(trainer, true, &finite));
    return finite ? STATUS_OK : not_finite(trainer, step);
}

/* Add the model to the moving average. As in Adam, the weights are normalised, so the initial zeros have no effect. */
static enum status update_ema(struct trainer *trainer, struct plan_step when)
{
    const double decay = trainer->settings->ema;
    const float keep = (float)(1 - (1 - decay) / (1 - pow(decay, (double)when.step + 1)));
    float *statistics = trainer->state + trainer->model->state;
    const struct combination sum = {.count = trainer->model->state,
                                    .to = statistics,
                                    .terms = 2,
                                    .factor = {keep, 1 - keep},
                                    .from = {statistics, trainer->state}};
    TRY(acts_average(trainer->acts, when, trainer->ema, keep));
    exchanges_note_gpu_work(trainer->exchanges);
    return optimizer_combine(trainer->optimizer, &sum, nullptr);
}

/* Return the step whose update or sum was not finite, if that is noticed at the end of `step`. */
static uint64_t failed_update(const struct trainer *trainer, uint64_t step)
{
    const uint64_t on_host = acts_report(trainer->acts)->failed_step;
    if (trainer->stepper->gpu_failed)
        return trainer->stepper->failed_step;
    return trainer->settings->overlap == OVERLAP_FORWARD && on_host < step ? on_host : step;
}

static enum status collect_finite(struct trainer *trainer, uint64_t step, bool drain)
{
    const struct acts_report *report = acts_report(trainer->acts);
    bool finite;
    TRY(collect(trainer, drain || !report->finite ? 0 : 1));
    TRY(were_finite(trainer, drain, &finite));
    const uint64_t applied = failed_update(trainer, step);
    /* Replicated workers must fail together, and the others may not have run this step's update yet. */
    const bool is_too_early = report->lags && trainer->plan->facts.replicated && applied == step;
    if (finite || is_too_early)
        return STATUS_OK;
    return not_finite(trainer, applied - (applied > 0 && report->late_gradient));
}

/* Workers with unequal models can be many steps apart. Without the barrier, the pause would hide that wait. */
static enum status complete(struct trainer *trainer)
{
    TRY(acts_settle(trainer->acts));
    return trainer->exact ? STATUS_OK : job_barrier(trainer->job);
}

enum status steps_run(struct trainer *trainer, uint64_t step, enum step_end end)
{
    const struct stepper *stepper = trainer->stepper;
    const struct plan_step when = {.step = step, .rate = learning_rate_at(&trainer->rate, step)};
    if (trainer->settings->inject != nullptr)
        inject_step(trainer->settings->inject, trainer->job, step);
    TRY(run_acts(trainer, when));
    if (trainer->ema != nullptr && acts_report(trainer->acts)->finite)
        TRY(update_ema(trainer, when));
    if (end >= STEP_END_UPDATED)
        TRY(acts_catch_up(trainer->acts));
    TRY(collect_finite(trainer, step, end != STEP_END_EARLY));
    if (end == STEP_END_COMPLETE)
        TRY(complete(trainer));
    TRY(measure_step(trainer, step));
    TRY(record(trainer));
    timeline_add(trainer->timeline, "records", TIMELINE_STEPS, step, stepper->start_ns, clock_ns());
    return STATUS_OK;
}

enum status steps_drain(struct trainer *trainer, uint64_t step)
{
    TRY(acts_catch_up(trainer->acts));
    TRY(collect_finite(trainer, step, true));
    TRY(record(trainer));
    return acts_settle(trainer->acts);
}

enum status steps_finish(struct trainer *trainer)
{
    const struct plan_step end = {
        .step = trainer->steps, .rate = learning_rate_at(&trainer->rate, trainer->steps), .finishes = true};
    bool finite;
    int diverged = steps_diverged(trainer) ? job_rank(trainer->job) : -1;
    TRY(run_acts(trainer, end));
    TRY(acts_settle(trainer->acts));
    TRY(were_finite(trainer, true, &finite));
    /* Ask all workers whether they saw a non-finite loss. The usual signal, a NaN in the gradient, can be missed. A GPU
     * reports the last loss too late, and lossy compression can drop the NaN. */
    if (trainer->plan->facts.replicated)
        TRY(together_first(trainer->job, diverged >= 0, &diverged));
    return finite && diverged < 0 ? STATUS_OK : not_finite(trainer, trainer->steps - 1);
}
