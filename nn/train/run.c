/* run.c - one worker's training run: set-up, the loop over steps, and teardown. */
#include "nn/train/train.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/output.h"
#include "comm/exchange/timeline_files.h"
#include "nn/train/epoch_copies.h"
#include "nn/train/live.h"
#include "nn/train/output.h"
#include "nn/train/repeat.h"
#include "nn/train/resume.h"
#include "nn/train/tolerance.h"

struct run {
    struct resumed *resumed;
    bool averaged;  /* the running statistics have been averaged since the last step */
    bool evaluated; /* evaluate_model() has run since the last step */
    bool halted;    /* a signal has stopped the run */
    struct worker_time used;
};

/* ---- opening ---- */

/* Check that all workers store weights in the same element order. The backend chooses that order by CPU type. */
static enum status compare_layouts(const struct trainer *trainer)
{
    const uint64_t hash = evaluate_hash(acts_vector(trainer->acts, PARAMETERS), trainer->model->parameters);
    char first[64] = "", other[64];
    struct text backend = {};
    int rank;
    TRY(together_equal(trainer->job, &hash, sizeof hash, &rank));
    if (rank < 0)
        return STATUS_OK;
    trainer->settings->backend->describe(trainer->backend, &backend);
    (void)snprintf(first, sizeof first, "%s", text_string(&backend));
    memcpy(other, first, sizeof other);
    text_release(&backend);
    TRY(job_broadcast(trainer->job, 0, first, sizeof first));
    TRY(job_broadcast(trainer->job, rank, other, sizeof other));
    return fail(STATUS_MISMATCH,
                "rank 0 (%s) and rank %d (%s) use different weight layouts because their processors differ: set "
                "ONEDNN_MAX_CPU_ISA=AVX2 for all workers",
                first, rank, other);
}

/* All workers derive the same initial parameters from the seed and from --init. */
static enum status initialise(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct backend_ops *ops = settings->backend;
    const struct model *model = trainer->model;
    float *parameters;
    enum status status;
    TRY(NEW(parameters, model->parameters + model->state));
    float *state = parameters + model->parameters;
    trainer_initial_values(trainer, parameters, state);
    TRY_TO(done, arena_copy(&trainer->space, trainer->state, state, model->state));
    for (int v = 0; v < trainer->plan->vectors; v++)
        if (plan_starts_as_parameters(trainer->plan, v))
            TRY_TO(done, trainer_to_native(trainer, parameters, acts_vector(trainer->acts, v)));
    if (ops->to_native != nullptr && trainer->request->device == nullptr)
        status = compare_layouts(trainer);
done:
    free(parameters);
    return status;
}

static enum status open_optimizer(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct optimizer_device on = {.ops = settings->backend, .backend = trainer->backend};
    struct optimizer_settings optimizer = settings->optimizer;
    optimizer.threads = settings->threads;
    if (settings->profile !=
        nullptr) /* --device=replay computes nothing, so it needs no optimizer or initial weights */
        return STATUS_OK;
    return optimizer_create(trainer->model, &optimizer, trainer->space.device != nullptr ? &on : nullptr,
                            &trainer->optimizer);
}

static enum status open_vectors(struct trainer *trainer)
{
    struct acts_request acts = steps_acts_request(trainer);
    const bool ema = trainer->settings->ema > 0;
    const int snapshot = trainer->settings->tolerate > 0 && trainer->plan->facts.mixes ? 2 + acts.squares + ema : 0;
    const int initial = trainer->settings->profile == nullptr; /* for initialise(), and then for a live run's passes */
    const int undo = trainer->settings->live && trainer->plan->tolerant ? trainer->plan->facts.exchanges : 0;
    const int vectors = acts_arenas(&acts) + ema + snapshot + initial + undo;
    const int workers = job_local_size(trainer->job);
    TRY(trainer_check_memory(trainer, workers, workers, workers * vectors));
    acts.screen = steps_screen(trainer);
    TRY(acts_create(&acts, &trainer->acts));
    trainer->state_count = (ema ? 2 : 1) * trainer->model->state;
    TRY(arena_create(&trainer->space, trainer->state_count, &trainer->state));
    if (ema)
        TRY(arena_create(&trainer->space, trainer->model->parameters, &trainer->ema));
    return trainer->optimizer != nullptr ? initialise(trainer) : STATUS_OK;
}

static enum status open_exchanges(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct exchange_request exchange = {.comm = trainer->request->comm,
                                              .timeline = trainer->timeline,
                                              .spec = &settings->spec,
                                              .plan = trainer->plan,
                                              .bucket = trainer->bucket,
                                              .buckets = trainer->buckets,
                                              .parameters = trainer->model->parameters,
                                              .sums = settings->bn == BN_SYNC,
                                              .has_scaled_loss = settings->dynamic_scale || settings->loss_scale > 1,
                                              .emulated = settings->profile != nullptr,
                                              .meets_beside_passes = settings->live,
                                              .alive = trainer->alive,
                                              .wire = &settings->wire,
                                              .residual_per_turn = settings->residual_per_turn,
                                              .overlaps_forward = settings->overlap == OVERLAP_FORWARD,
                                              .device = trainer->request->device,
                                              .library = trainer->request->library};
    TRY(exchanges_create(&exchange, &trainer->exchanges));
    trainer->sums = (struct worker_sums){.context = trainer->exchanges, .add = exchanges_add};
    exchanges_describe(trainer->exchanges, &trainer->decided);
    return text_check(&trainer->decided);
}

/* Return the number of initial steps in which a GPU may capture graphs. It begins in the third step, and needs one graph
 * for each arena that the parameters or the gradient pass through. A method moves them in each step, or among three
 * arenas from period to period. */
static uint64_t capturing_steps(const struct method_plan *plan)
{
    const uint64_t by_steps = 2 + (uint64_t)agenda_arenas(plan), by_periods = 3 * plan->cycle.period;
    return plan->cycle.start + (by_steps > by_periods ? by_steps : by_periods) + 1;
}

static uint64_t default_timing_skip(const struct trainer *trainer, uint64_t steps)
{
    if (!trainer->settings->backend->captures)
        return steps > 4 ? 2 : steps > 1;
    const uint64_t capturing = capturing_steps(trainer->plan), half = (steps + 1) / 2;
    return capturing < half ? capturing : half;
}

/* Gossip starts its links in f32, and the last such exchange may end in the next step. Leave half of the run to time. */
static uint64_t linking_steps(const struct method_plan *plan, uint64_t steps)
{
    const uint64_t first = plan_links_first_steps(plan), half = (steps + 1) / 2;
    if (first == 0)
        return 0;
    return first + 1 < half ? first + 1 : half;
}

/* Return the first step to time. Skip a few slow steps after the start, or after resuming with --change-workers. */
static uint64_t first_timed_step(const struct trainer *trainer)
{
    const uint64_t origin = trainer->order.origin.step < trainer->steps ? trainer->order.origin.step : 0;
    const uint64_t steps = trainer->steps - origin;
    const uint64_t usual = default_timing_skip(trainer, steps), linking = linking_steps(trainer->plan, steps);
    uint64_t skip = linking > usual ? linking : usual;
    if (option_given(trainer->settings->options, "timing-skip"))
        skip = trainer->settings->timing_skip;
    return origin + (skip < steps ? skip : steps - 1);
}

static enum status restore_and_open_metrics(struct trainer *trainer, struct run *run)
{
    struct metrics_request metrics = {.job = trainer->job,
                                      .memory = &trainer->memory,
                                      .log = trainer->log,
                                      .counts_bytes = trainer->request->library == nullptr,
                                      .origin = trainer->order.origin.step,
                                      .lockstep = trainer->exact,
                                      .timed_from = first_timed_step(trainer)};
    TRY(tolerance_restore(trainer, &metrics));
    if (tolerance_continues(trainer) && trainer->first > 0)
        run->averaged = trainer_statistics_due(trainer, trainer->first - 1);
    job_enter(trainer->job, JOB_FILES);
    if (run->resumed != nullptr) {
        TRY(resume_restore(trainer, run->resumed, &metrics));
        run->averaged = resume_at_epoch_end(run->resumed) && !trainer_defers_statistics(trainer);
    }
    TRY(resume_open_metrics(trainer, &metrics));
    TRY(live_open(trainer, run->resumed));
    resume_close(run->resumed);
    run->resumed = nullptr;
    job_enter(trainer->job, JOB_COMPUTES);
    return STATUS_OK;
}

/* Count the workers that share this GPU. Identify it by UUID if possible, as device numbers vary between workers. */
static enum status describe_device(struct trainer *trainer, struct device *device)
{
    static const unsigned char none[sizeof device->identity];
    const char *host = job_host(trainer->job);
    uint64_t mine = hash_bytes(HASH_START, device->identity, sizeof none), *all;
    if (memcmp(device->identity, none, sizeof none) == 0)
        mine = hash_bytes(hash_bytes(mine, host, strlen(host)), &device->number, sizeof device->number);
    TRY(NEW_IN(&trainer->memory, all, (size_t)job_size(trainer->job)));
    TRY(job_allgather(trainer->job, &mine, sizeof mine, all));
    for (int first = 0; first < job_size(trainer->job); first++) { /* The fullest GPU may be on any node. */
        int sharing = 0;
        for (int r = first; r < job_size(trainer->job); r++)
            sharing += all[r] == all[first];
        trainer->workers_per_gpu = sharing > trainer->workers_per_gpu ? sharing : trainer->workers_per_gpu;
    }
    device->ops->describe(device, &trainer->device_name);
    return text_check(&trainer->device_name);
}

static enum status open_timeline(struct trainer *trainer)
{
    const char *folder = trainer->settings->trace;
    const int rank = job_rank(trainer->job), size = job_size(trainer->job);
    if (trainer->settings->resume != nullptr)
        TRY(timeline_files_set_aside(folder, rank, size));
    return timeline_create(folder, rank, size, &trainer->timeline);
}

static enum status trainer_open(struct trainer *trainer, struct run *run)
{
    const struct train_settings *settings = trainer->settings;
    struct job *job = trainer->job;
    tolerance_position(trainer);
    if (trainer->settings->resume != nullptr) {
        job_enter(job, JOB_FILES);
        TRY(resume_find(trainer, &run->resumed));
        job_enter(job, JOB_COMPUTES);
    }
    TRY(trainer_plan_steps(trainer)); /* depends on the checkpoint's position in the data */
    TRY(repeat_read(trainer));
    TRY(repeat_open(trainer));
    if (settings->trace != nullptr)
        TRY(open_timeline(trainer));
    TRY(open_exchanges(trainer)); /* must precede the backend, which uses the --bn=sync allreduce */
    TRY(trainer_open_backend(trainer, settings->threads, &trainer->backend));
    TRY(open_optimizer(trainer));
    TRY(open_vectors(trainer));
    TRY(output_check_saving(trainer));
    TRY(restore_and_open_metrics(trainer, run));
    TRY(steps_open(trainer));
    TRY(evaluate_open(trainer));
    TRY(epoch_copies_open(trainer));
    return trainer->space.device != nullptr ? describe_device(trainer, trainer->space.device) : STATUS_OK;
}

/* ---- running ---- */

static bool has_statistics_to_average(const struct trainer *trainer)
{
    return trainer_averages_statistics(trainer) && trainer->model->state > 0;
}

static enum status average_statistics(struct trainer *trainer)
{
    if (!has_statistics_to_average(trainer))
        return STATUS_OK;
    TRY(repeat_barrier(trainer));
    return exchanges_mean(trainer->exchanges, "mean of the running statistics", trainer->state, trainer->model->state);
}

/* A run that cannot be resumed writes its results if it has made all steps. */
static bool may_halt(const struct trainer *trainer, uint64_t steps)
{
    return trainer->settings->has_checkpoints || steps < trainer->steps;
}

/* Find out whether SIGTERM stops all workers after `step`, and if so complete that step. A job that joined through MPI
 * learns of the signal from the metrics, which it gathers about once a second anyway. */
static enum status check_sigterm(struct trainer *trainer, uint64_t step, bool *halts)
{
    const bool wanted =
        job_is_adopted(trainer->job) ? metrics_saw_sigterm(trainer->metrics) : trainer_got_sigterm(trainer);
    TRY(job_halts(trainer->job, step + 1, wanted, halts));
    *halts = *halts && may_halt(trainer, step + 1);
    return *halts ? steps_drain(trainer, step) : STATUS_OK;
}

static enum status save_interrupted_model(struct trainer *trainer, const struct run *run, uint64_t steps)
{
    trainer->is_interrupted = true;
    if (!run->evaluated)
        TRY(evaluate_model(trainer, steps - 1, false));
    return evaluate_save_model(trainer);
}

/* If --tolerate can do without the workers that got the signal, only they end. */
static enum status halt(struct trainer *trainer, uint64_t steps, struct run *run)
{
    const int spare = trainer->settings->tolerate - (job_full_size(trainer->job) - job_size(trainer->job));
    const bool mine = trainer_got_sigterm(trainer);
    double signalled = mine;
    TRY(together_sum(trainer->job, &signalled, 1));
    run->halted = signalled > spare;
    if (run->halted && !trainer->settings->has_checkpoints)
        TRY(save_interrupted_model(trainer, run, steps));
    if (run->halted)
        trainer_report_halt(trainer, steps);
    else if (mine)
        trainer->request->sigterm.obey();
    return STATUS_OK;
}

/* Without `pauses`, the models are not evaluated, not even compared. */
static enum status average_and_evaluate(struct trainer *trainer, struct run *run, uint64_t step, bool pauses)
{
    const bool epoch_ends = trainer_epoch_ends(trainer, step), tests = evaluate_due(trainer, step);
    run->averaged = trainer_statistics_due(trainer, step);
    if (run->averaged)
        TRY(average_statistics(trainer));
    /* The last evaluation is left to finish() if the model can still change, or if only finish() would test it. */
    const bool can_change = trainer->ending.has_acts || trainer->plan->tolerant; /* A worker can still die. */
    const bool final = epoch_ends && !can_change && (tests || trainer->settings->eval == EVAL_NEVER);
    run->evaluated = step + 1 == trainer->steps ? final : pauses && (epoch_ends || tests);
    return run->evaluated ? evaluate_model(trainer, step, tests) : STATUS_OK;
}

static bool saves_after(const struct trainer *trainer, uint64_t steps, bool halts)
{
    return trainer_checkpoint_due(trainer, steps) || (halts && trainer->settings->has_checkpoints);
}

static enum status save_and_halt(struct trainer *trainer, struct run *run, uint64_t steps, bool halts)
{
    if (halts)
        TRY(epoch_copies_compare(trainer));
    if (saves_after(trainer, steps, halts))
        TRY(resume_save(trainer, steps));
    return halts ? halt(trainer, steps, run) : STATUS_OK;
}

static bool averages_after(const struct trainer *trainer, uint64_t step)
{
    return trainer_statistics_due(trainer, step) && has_statistics_to_average(trainer);
}

/* True if the clock stops after `step`, for an evaluation, a checkpoint or the consensus distance. */
static bool pauses_after(const struct trainer *trainer, uint64_t step)
{
    const bool saves = trainer_checkpoint_due(trainer, step + 1);
    return saves || evaluate_due(trainer, step) || epoch_copies_need_pause(trainer, step);
}

static bool reads_model_after(const struct trainer *trainer, uint64_t step)
{
    const bool reads_state = averages_after(trainer, step) || tolerance_snapshot_due(trainer, step + 1);
    return reads_state || epoch_copies_due(trainer, step);
}

/* True if the first timed step takes over what the untimed step before it has left in flight. */
static bool timing_begins_in_flight(const struct trainer *trainer)
{
    const uint64_t timed_from = first_timed_step(trainer);
    return timed_from > trainer->first && !pauses_after(trainer, timed_from - 1);
}

static enum step_end end_of_last_step(const struct trainer *trainer)
{
    if (!timing_begins_in_flight(trainer))
        return STEP_END_COMPLETE;
    return reads_model_after(trainer, first_timed_step(trainer) - 1) ? STEP_END_UPDATED : STEP_END_COMPUTED;
}

/* N timed steps must hold the exchanges of N steps. So no exchange may run on into a pause. The last step leaves its
 * exchanges out only if the first timed step has taken over those of an untimed one. */
static enum step_end end_of_step(const struct trainer *trainer, uint64_t step)
{
    if (step + 1 == trainer->steps)
        return end_of_last_step(trainer);
    if (pauses_after(trainer, step))
        return STEP_END_COMPLETE;
    return reads_model_after(trainer, step) ? STEP_END_UPDATED : STEP_END_EARLY;
}

static enum status run_step(struct trainer *trainer, struct run *run, uint64_t step)
{
    const bool last = step + 1 == trainer->steps;
    const bool pauses = last || pauses_after(trainer, step);
    bool halts;
    TRY(steps_run(trainer, step, end_of_step(trainer, step)));
    if (last)
        TRY(steps_drain(trainer, step));
    if (pauses)
        TRY(epoch_copies_compare(trainer));
    else if (epoch_copies_due(trainer, step))
        TRY(epoch_copies_take(trainer, step));
    /* The mean of the running statistics is left out of the times only where that can hide no other wait. */
    const bool has_no_wait = trainer->exact && acts_are_settled(trainer->acts);
    const bool averages_untimed = averages_after(trainer, step) && has_no_wait;
    TRY(average_and_evaluate(trainer, run, step, pauses));
    TRY(check_sigterm(trainer, step, &halts));
    TRY(save_and_halt(trainer, run, step + 1, halts));
    if (pauses || averages_untimed)
        steps_restart_clock(trainer);
    return run->halted ? STATUS_OK : tolerance_step(trainer, step + 1, saves_after(trainer, step + 1, halts));
}

static enum status run_steps(struct trainer *trainer, struct run *run)
{
    const uint64_t timed_from = first_timed_step(trainer);
    struct worker_time start = {NAN, NAN, NAN, NAN};
    for (uint64_t step = trainer->first; step < trainer->steps && !run->halted; step++) {
        if (step == trainer->first || step == timed_from)
            start = trainer_time_start(trainer);
        TRY(run_step(trainer, run, step));
    }
    run->used = trainer_time_since(trainer, start);
    return STATUS_OK;
}

/* Lower *end to the first multiple of `interval` after `steps`. An interval of 0 has none. */
static void stop_at_multiple(uint64_t steps, uint64_t interval, uint64_t *end)
{
    if (interval > 0 && interval - steps % interval < *end - steps)
        *end = steps + (interval - steps % interval);
}

/* All workers wait for the slowest one in a pause, so a live run pauses only if there is something to do. */
static uint64_t next_pause(const struct trainer *trainer, uint64_t steps)
{
    const struct train_settings *settings = trainer->settings;
    const bool can_test = trainer->data != nullptr && data_test_count(trainer->data) > 0;
    const bool averages = has_statistics_to_average(trainer);
    uint64_t end = trainer->steps;
    if ((can_test && settings->eval == EVAL_EPOCH) || averages || strcmp(settings->checkpoint, "epoch") == 0)
        stop_at_multiple(steps, data_order_batches(&trainer->order), &end);
    stop_at_multiple(steps, settings->eval_steps, &end);
    stop_at_multiple(steps, settings->checkpoint_steps, &end);
    return end;
}

static enum status run_live(struct trainer *trainer, struct run *run)
{
    const struct worker_time start = trainer_time_start(trainer);
    struct matchmaker_pause pause = {.steps = trainer->first};
    while (pause.steps < trainer->steps && !run->halted) {
        TRY(live_run(trainer, next_pause(trainer, pause.steps), &pause));
        TRY(average_and_evaluate(trainer, run, pause.steps - 1, true));
        TRY(save_and_halt(trainer, run, pause.steps, pause.halts && may_halt(trainer, pause.steps)));
        if (!run->halted)
            TRY(live_leave_pause(trainer));
    }
    run->used = trainer_time_since(trainer, start);
    return STATUS_OK;
}

static enum status train(struct trainer *trainer, struct run *run)
{
    steps_restart_clock(trainer);
    if (trainer->settings->saves_on_signal)
        trainer->request->sigterm.watch();
    return trainer->live != nullptr ? run_live(trainer, run) : run_steps(trainer, run);
}

static enum status run_final_acts(struct trainer *trainer)
{
    struct exchange_tally tally;
    if (trainer->live != nullptr)
        return live_finish(trainer);
    TRY(steps_finish(trainer));
    TRY(exchanges_take(trainer->exchanges, clock_ns(), &tally));
    return metrics_add_final(trainer->metrics, (double)tally.bytes);
}

/* Run the method's final acts, then evaluate. Call this after writing the last checkpoint, because a longer run would
 * not have run these acts here. */
static enum status finish(struct trainer *trainer, const struct run *run)
{
    TRY(run_final_acts(trainer));
    if (trainer->settings->peers != nullptr) {
        evaluate_clear(trainer);
        trainer->results.consensus = trainer->results.consensus_worst = NAN;
        return metrics_flush(trainer->metrics, nullptr);
    }
    if (!run->averaged)
        TRY(average_statistics(trainer));
    if (!run->evaluated)
        TRY(evaluate_model(trainer, trainer->steps - 1, trainer->settings->eval != EVAL_NEVER));
    return output_check_finite(trainer, acts_vector(trainer->acts, PARAMETERS), trainer->state);
}

static enum status write_profile(const struct trainer *trainer)
{
    struct text text = {};
    enum status status = trainer->settings->backend->profile(trainer->backend, &text);
    if (status >= 0)
        status = text_check(&text);
    if (status >= 0)
        status = output_check_new("--profile-out", trainer->settings->profile_out);
    if (status >= 0)
        status = file_write_atomic(trainer->settings->profile_out, text_string(&text), text.length);
    text_release(&text);
    return status;
}

enum status train_run(const struct train_request *request, json_t **summary, struct text *folder)
{
    struct trainer trainer;
    struct run run = {.resumed = nullptr};
    enum status status;
    *summary = nullptr;
    TRY_TO(done, trainer_prepare(request, &trainer));
    TRY_TO(done, trainer_open(&trainer, &run));
    if (!tolerance_announce(&trainer))
        trainer_report_start(&trainer);
    TRY_TO(done, train(&trainer, &run));
    if (run.halted)
        goto done;
    TRY_TO(done, finish(&trainer, &run));
    job_enter(request->job, JOB_FILES);
    TRY_TO(done, summary_write(&trainer, &run.used, summary)); /* written first, as the trace could fill the disk */
    if (output_wants_model(&trainer))
        TRY_TO(done, evaluate_save_model(&trainer));
    if (request->settings->profile_out != nullptr && job_rank(request->job) == 0)
        TRY_TO(done, write_profile(&trainer));
    if (trainer.timeline != nullptr)
        TRY_TO(done, timeline_write(trainer.timeline));
done:
    job_enter(request->job, JOB_COMPUTES);
    status = tolerance_end(&trainer, status);
    *folder = trainer.folder;
    resume_close(run.resumed);
    trainer_close(&trainer);
    return status;
}
