/* live.c - see live.h. */
#include "nn/train/live.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "comm/live/matchmaker.h"
#include "comm/live/star.h"
#include "nn/train/files/live_point.h"
#include "nn/train/follower.h"
#include "nn/train/resume.h"
#include "nn/train/survivor.h"
#include "nn/train/tolerance.h"

#define LIST_NAME "meetings.txt"

struct live {
    struct trainer *trainer;
    struct star star;
    struct follower *follower;
    float *frozen; /* the parameters at the start of the present pass; NULL with --device=replay, which reads none */
    uint64_t first_pass;
    uint64_t injected_steps;       /* inject_step() has seen the steps before this one */
    uint64_t batch;                /* the number of the present pass among this worker's own */
    struct matchmaker_report pass; /* is added up during the pass */

    /* These are NULL without --tolerate. */
    struct survivor *survivor;
    struct ledger *ledger;
    struct undo *undo;

    struct meetings *list; /* NULL once the ledger has it */
    /* Only rank 0 has these. */
    struct meetings_log *log;
    struct matchmaker *matchmaker;
};

/* ---- opening ---- */

/* Collective. Return the workers' number of threads, or 0 if it differs. */
static enum status common_threads(const struct trainer *trainer, int *threads)
{
    int differing;
    TRY(together_equal(trainer->job, &trainer->settings->threads, sizeof *threads, &differing));
    *threads = differing < 0 ? trainer->settings->threads : 0;
    return STATUS_OK;
}

static enum status open_log(struct live *live, const struct meetings *list, const struct meetings_log_mark *saved,
                            const char *saved_folder)
{
    const struct trainer *trainer = live->trainer;
    struct text path = {}, saved_path = {};
    uint64_t hash;
    const struct meetings_log_request request = {.path = run_folder_file(tolerance_folder(trainer), LIST_NAME, &path),
                                                 .list = list,
                                                 .saved = saved,
                                                 .saved_path = run_folder_file(saved_folder, LIST_NAME, &saved_path)};
    const char *cause = tolerance_continues(trainer) ? "--tolerate: the run's" : "--resume: the checkpoint's";
    char line[160];
    enum status status;
    TRY_TO(done, text_check(&path));
    TRY_TO(done, meetings_log_open(&request, &live->log));
    (void)snprintf(
        line, sizeof line,
        "%s " LIST_NAME " is missing or was changed: the run goes on without a list, so it cannot be replayed", cause);
    if (!meetings_log_hash(live->log, &hash))
        trainer->request->note(trainer->request->context, line);
done:
    text_release(&path);
    text_release(&saved_path);
    return status;
}

/* A list keeps one meaning from its first line to its last. Only a quorum of all workers has two. */
static enum status check_tolerance(const struct method_plan *plan, const struct live_point *point)
{
    if (point->tolerant && !plan->tolerant)
        return fail(STATUS_USAGE, "--resume: the run began with --tolerate: add that option");
    if (!point->tolerant && plan->tolerant && plan->quorum == point->workers)
        return fail(STATUS_USAGE, "--tolerate: the run began without it, and all its workers meet in lockstep: "
                                  "remove the option, or start a new run with --init=CHECKPOINT");
    return STATUS_OK;
}

static enum status read_point(struct trainer *trainer, const struct resumed *resumed, struct live_point *point)
{
    point->workers = trainer->order.workers;
    TRY(NEW_IN(&trainer->memory, point->worker, (size_t)point->workers));
    if (!live_point_parse(json_object_get(resume_header(resumed), LIVE_POINT_KEY), trainer->first, point))
        return resume_bad_header(resumed, LIVE_POINT_KEY);
    trainer->live->first_pass = point->worker[trainer_worker(trainer, job_rank(trainer->job))].passes;
    return check_tolerance(trainer->plan, point);
}

/* Collective. Create the list of a new or resumed run, and on rank 0 its log. */
static enum status open_list(struct live *live, const struct resumed *resumed)
{
    struct trainer *trainer = live->trainer;
    struct live_point point;
    if (resumed != nullptr)
        TRY(read_point(trainer, resumed, &point));
    TRY(meetings_create(trainer->plan, trainer->steps, &live->list));
    live->list->live = true;
    TRY(common_threads(trainer, &live->list->threads));
    const enum status status =
        resumed != nullptr ? meetings_continue(live->list, trainer->plan, point.worker, point.time_s) : STATUS_OK;
    if (status < 0)
        return fail_context(status, "--resume");
    if (job_rank(trainer->job) != 0)
        return STATUS_OK;
    return open_log(live, live->list, resumed != nullptr ? &point.log : nullptr,
                    resumed != nullptr ? resume_folder(resumed) : "");
}

/* Collective. */
static enum status open_star(struct live *live)
{
    TRY(job_barrier(live->trainer->job)); /* All workers are here now, so they connect within the deadline. */
    const enum status status = star_open(live->trainer->job, &live->star);
    return status < 0 ? fail_context(status, "the coordinator of rank 0") : STATUS_OK;
}

static enum status open_matchmaker(struct live *live, const struct resumed *resumed)
{
    const struct trainer *trainer = live->trainer;
    TRY(open_list(live, resumed));
    TRY(open_star(live));
    const struct matchmaker_request request = {.plan = trainer->plan,
                                               .list = live->list,
                                               .log = live->log,
                                               .seed = trainer->settings->seed,
                                               .socket = live->star.hub,
                                               .deadline = job_deadline(trainer->job)};
    return job_rank(trainer->job) == 0 ? matchmaker_create(&request, &live->matchmaker) : STATUS_OK;
}

static enum status begin_ledger(struct live *live, const struct resumed *resumed)
{
    struct meetings_log_mark mark = {.bytes = 0};
    TRY(open_list(live, resumed));
    if (live->log != nullptr)
        TRY(meetings_log_save(live->log, &mark));
    struct meetings *list = live->list;
    live->list = nullptr;
    return survivor_begin(live->survivor, live->trainer, list, mark);
}

/* The earlier rank 0 may have written more or less than the survivors know, so the log goes back to the ledger's mark. */
static enum status reopen_log(struct live *live)
{
    const struct meetings_log_mark mark = ledger_log_mark(live->ledger);
    if (job_rank(live->trainer->job) != 0)
        return STATUS_OK;
    return open_log(live, ledger_list(live->ledger), &mark, text_string(&live->trainer->folder));
}

static enum status open_ledger(struct live *live, const struct resumed *resumed)
{
    const struct trainer *trainer = live->trainer;
    live->ledger = survivor_ledger(live->survivor);
    if (trainer->optimizer != nullptr)
        TRY(undo_create(trainer, &live->undo));
    TRY(tolerance_continues(trainer) ? reopen_log(live) : begin_ledger(live, resumed));
    if (live->log != nullptr)
        TRY(ledger_write_to(live->ledger, live->log));
    live->first_pass = ledger_next_batch(live->ledger);
    TRY(open_star(live));
    return ledger_connect(live->ledger, &live->star, trainer->settings->seed, job_deadline(trainer->job),
                          &live->matchmaker);
}

enum status live_open(struct trainer *trainer, const struct resumed *resumed)
{
    if (!trainer->settings->live)
        return STATUS_OK;
    TRY(NEW_IN(&trainer->memory, trainer->live, 1));
    struct live *live = trainer->live;
    *live = (struct live){
        .trainer = trainer, .star.own = -1, .injected_steps = trainer->first, .survivor = tolerance_survivor(trainer)};
    if (trainer->optimizer != nullptr)
        TRY(arena_create(&trainer->space, trainer->model->parameters, &live->frozen));
    TRY(live->survivor != nullptr ? open_ledger(live, resumed) : open_matchmaker(live, resumed));
    const struct follower_request request = {trainer, live->star.own, live->ledger, live->undo};
    return follower_create(&request, &live->follower);
}

void live_close(struct trainer *trainer)
{
    struct live *live = trainer->live;
    if (live == nullptr)
        return;
    matchmaker_destroy(live->matchmaker);
    if (live->ledger != nullptr)
        ledger_disconnect(live->ledger);
    undo_destroy(live->undo);
    meetings_log_close(live->log);
    meetings_destroy(live->list);
    follower_destroy(live->follower);
    star_close(&live->star);
    arena_destroy(&trainer->space, live->frozen);
}

enum status live_keep(const struct trainer *trainer)
{
    const struct live *live = trainer->live;
    const bool has_joined = live != nullptr && live->follower != nullptr && follower_has_joined(live->follower);
    return survivor_keep(tolerance_survivor(trainer), trainer, live != nullptr ? live->undo : nullptr, has_joined);
}

uint64_t live_first_pass(const struct live *live)
{
    return live->first_pass;
}

/* ---- the main thread's entries ---- */

/* A slow worker has no pass in some steps, and dies in the first one that it reaches. */
static void inject_up_to(struct live *live, uint64_t steps)
{
    const struct trainer *trainer = live->trainer;
    for (; trainer->settings->inject != nullptr && live->injected_steps < steps; live->injected_steps++)
        inject_step(trainer->settings->inject, trainer->job, live->injected_steps);
}

static enum status compute_batch(void *context, uint64_t step, const float *parameters, float *gradient,
                                 const struct gradient_watch *)
{
    struct live *live = context;
    struct trainer *trainer = live->trainer;
    const struct train_settings *settings = trainer->settings;
    const struct batch *batch;
    struct batch_result result;
    follower_watch(live->follower, false);
    TRY(steps_load(trainer, step, &batch));
    follower_watch(live->follower, true);
    TRY(steps_compute(trainer, step, batch, live->frozen != nullptr ? live->frozen : parameters, gradient, &result));
    live->pass.loss += result.loss / settings->accumulate;
    live->pass.busy_s += result.compute_s;
    follower_watch(live->follower, false);
    if (settings->inject != nullptr)
        inject_compute(settings->inject, settings->seed, job_rank(trainer->job), live->batch, result.compute_s);
    follower_watch(live->follower, true);
    return STATUS_OK;
}

/* Returns once the GPU has completed the acts too, because a meeting does not wait for its compute queue. */
static enum status perform_acts(struct live *live, const struct meetings_entry *entry)
{
    struct trainer *trainer = live->trainer;
    const struct plan_step when = {.step = entry->rate_step,
                                   .rate = learning_rate_at(&trainer->rate, entry->rate_step)};
    struct script script;
    TRY(meetings_script(trainer->plan, entry, when.rate, &script));
    for (const struct act *act = script.act; act < script.act + script.acts; act++)
        TRY(acts_perform(trainer->acts, act, when, compute_batch, live));
    return steps_check_finite(trainer, when.step);
}

static enum status perform_pass(struct live *live, const struct meetings_entry *entry)
{
    struct trainer *trainer = live->trainer;
    inject_up_to(live, entry->rate_step + 1);
    if (live->frozen != nullptr)
        TRY(arena_copy(&trainer->space, live->frozen, acts_vector(trainer->acts, PARAMETERS),
                       trainer->model->parameters));
    follower_release(live->follower);
    live->batch = entry->batch;
    TRY(perform_acts(live, entry));
    live->pass.kind = ENTRY_PASS;
    TRY(follower_end_pass(live->follower, &live->pass));
    live->pass = (struct matchmaker_report){.loss = 0};
    return STATUS_OK;
}

static enum status perform(struct live *live, const struct meetings_entry *entry)
{
    if (entry->kind == ENTRY_PASS)
        return perform_pass(live, entry);
    TRY(perform_acts(live, entry));
    follower_release(live->follower);
    return STATUS_OK;
}

static bool take_row(const struct live *live, struct matchmaker_row *row)
{
    if (live->matchmaker == nullptr)
        return false;
    return live->ledger != nullptr ? ledger_take_row(live->ledger, row) : matchmaker_take_row(live->matchmaker, row);
}

static enum status record_rows(struct live *live)
{
    struct matchmaker_row row;
    if (live->survivor != nullptr)
        survivor_tell(live->survivor, live->trainer);
    while (take_row(live, &row))
        TRY(steps_record(live->trainer, (struct step_row){.loss = row.loss,
                                                          .step_s = row.step_s,
                                                          .compute_s = row.compute_s,
                                                          .comm_s = row.meeting_s,
                                                          .exposed_s = row.waited_s,
                                                          .bytes = row.bytes}));
    return STATUS_OK;
}

/* Rank 0 writes the metrics after a pass, while it waits for the matchmaker's answer anyway. */
static enum status perform_entries(struct live *live)
{
    struct meetings_entry entry;
    double idle_since_s = clock_seconds();
    while (follower_next(live->follower, &entry)) {
        live->pass.waited_s += clock_seconds() - idle_since_s;
        follower_watch(live->follower, true);
        const enum status status = perform(live, &entry);
        follower_watch(live->follower, false);
        TRY(status);
        if (entry.kind == ENTRY_PASS)
            TRY(record_rows(live));
        idle_since_s = clock_seconds();
    }
    return STATUS_OK;
}

/* ---- from one pause to the next ---- */

/* A thread's result, with its message. */
struct outcome {
    enum status status;
    char message[1024];
};

static void keep(struct outcome *outcome, enum status status)
{
    outcome->status = status;
    (void)snprintf(outcome->message, sizeof outcome->message, "%s", status_message());
}

static enum status restore(const struct outcome *outcome)
{
    return outcome->status < 0 ? fail(outcome->status, "%s", outcome->message) : STATUS_OK;
}

struct stretch {
    struct live *live;
    uint64_t steps; /* before the next pause; 0 for the final acts */
    struct outcome matchmaker, worker;
};

static void *run_matchmaker(void *context)
{
    struct stretch *stretch = context;
    const struct live *live = stretch->live;
    keep(&stretch->matchmaker,
         stretch->steps > 0 ? matchmaker_run(live->matchmaker, stretch->steps) : matchmaker_finish(live->matchmaker));
    if (stretch->matchmaker.status < 0)
        (void)shutdown(live->star.hub[0], SHUT_RDWR); /* This ends the follower of rank 0. */
    return nullptr;
}

static enum status run_worker(struct live *live, struct matchmaker_pause *pause)
{
    struct outcome own;
    TRY(follower_start(live->follower));
    keep(&own, perform_entries(live));
    const enum status followed = follower_join(live->follower, pause);
    return own.status < 0 ? restore(&own) : followed;
}

/* A lost connection is only a symptom. The worker at its other end, or the control server, will name the cause.
 * With --tolerate, only a cause that ends the whole job matters, and the next generation finds the lost workers. */
static enum status await_cause(const struct live *live, const struct outcome *symptom)
{
    struct job *job = live->trainer->job;
    if (live->ledger != nullptr && !follower_admits(live->follower))
        TRY(job_await_cause(job));
    if (live->ledger != nullptr)
        return restore(symptom);
    for (const uint64_t due = deadline_after(job_deadline(job)); !deadline_passed(due);)
        TRY(job_await_cause(job));
    return restore(symptom);
}

static enum status run_stretch(struct live *live, uint64_t steps, struct matchmaker_pause *pause)
{
    struct stretch stretch = {.live = live, .steps = steps};
    struct job *job = live->trainer->job;
    struct matchmaker *matchmaker = live->matchmaker;
    pthread_t thread;
    TRY(job_barrier(job)); /* The matchmaker's clock must not count a worker's files or evaluation. */
    const int error = matchmaker != nullptr ? pthread_create(&thread, nullptr, run_matchmaker, &stretch) : 0;
    if (error != 0)
        return fail(STATUS_IO, "cannot start a thread for the coordinator: %s", strerror(error));
    keep(&stretch.worker, run_worker(live, pause));
    if (matchmaker != nullptr && stretch.worker.status < 0)
        matchmaker_stop(matchmaker);
    if (matchmaker != nullptr)
        pthread_join(thread, nullptr);
    const bool matchmaker_failed = stretch.matchmaker.status < 0 && stretch.matchmaker.status != STATUS_INTERRUPTED;
    const bool worker_knows = stretch.worker.status < 0 && stretch.worker.status != STATUS_PEER_LOST;
    const struct outcome *outcome = matchmaker_failed && !worker_knows ? &stretch.matchmaker : &stretch.worker;
    return outcome->status == STATUS_PEER_LOST ? await_cause(live, outcome) : restore(outcome);
}

enum status live_run(struct trainer *trainer, uint64_t steps, struct matchmaker_pause *pause)
{
    TRY(run_stretch(trainer->live, steps, pause));
    if (trainer->live->survivor != nullptr)
        TRY(survivor_enter_pause(trainer->live->survivor, trainer, pause->steps));
    inject_up_to(trainer->live, pause->steps);
    return record_rows(trainer->live);
}

enum status live_leave_pause(struct trainer *trainer)
{
    struct survivor *survivor = trainer->live->survivor;
    return survivor != nullptr ? survivor_leave_pause(survivor, trainer) : STATUS_OK;
}

enum status live_finish(struct trainer *trainer)
{
    const struct live *live = trainer->live;
    struct matchmaker_pause pause;
    TRY(run_stretch(trainer->live, 0, &pause));
    if (live->survivor == nullptr)
        return metrics_add_final(trainer->metrics, (double)follower_final_bytes(live->follower));
    TRY(survivor_enter_pause(live->survivor, trainer, trainer->steps + 1));
    return metrics_add_final(trainer->metrics, (double)ledger_final_bytes(live->ledger) / trainer->order.workers);
}

/* ---- results ---- */

static const struct meetings *list_of(const struct live *live)
{
    return live->ledger != nullptr ? ledger_list(live->ledger) : live->list;
}

enum status live_save(const struct live *live, json_t **saved)
{
    const struct meetings *list = list_of(live);
    struct live_point point = {.time_s = matchmaker_time_s(live->matchmaker),
                               .worker = list->worker,
                               .workers = list->workers,
                               .tolerant = list->tolerant};
    TRY(meetings_log_save(live->log, &point.log));
    *saved = live_point_json(&point);
    return *saved != nullptr ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory for the checkpoint's header");
}

json_t *live_add_summary(json_t *object, const struct trainer *trainer)
{
    const struct meetings *list = list_of(trainer->live);
    const struct metrics_totals *totals = metrics_totals(trainer->metrics);
    json_t *passes = json_array();
    uint64_t hash;
    const bool has_list = meetings_log_hash(trainer->live->log, &hash);
    for (int rank = 0; rank < list->workers; rank++)
        (void)json_array_append_new(passes, json_count(list->worker[rank].passes));
    return JSON_EXTEND(object, {"passes_of_workers", passes},
                       {"passes_per_s", json_number(totals->timed * list->workers / totals->step_s)},
                       {"meetings_hash", has_list ? summary_hash(hash) : json_null()});
}
