/* train_simulated.c - see train_simulated.h. */
#include "cli/train/train_simulated.h"

#include <limits.h>
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/plan/spec_shape.h"
#include "base/clock.h"
#include "base/file.h"
#include "cli/common/program.h"
#include "cli/train/times.h"
#include "cli/train/train_print.h"
#include "cli/worker/termination.h"
#include "comm/transport/transport.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/inherit.h"
#include "nn/train/files/metrics.h"
#include "nn/train/replicas/replicas.h"

constexpr uint64_t ROW_EVERY_NS = 10000000000; /* between evaluations, rows show that the run is alive */

/* ---- options ---- */

static const struct {
    const char *keys;
    const char *accepted; /* the one value that works, or NULL */
    const char *reason;
} unsupported[] = {
    {"change-workers", nullptr, "resume only with the same workers and batch"},
    {"tolerate|max-restarts", "0", "die and return by --inject=die=RANK@TIME,join=RANK@TIME"},
    {"ema", "0", "keep no moving average"},
    {"loaders", "0", "load their own images"},
    {"trace", nullptr, "have a timeline only in chorale sim train --trace"},
    {"timing-skip", nullptr, "measure no step times"},
    {"profile-out", nullptr, "write profile.txt to the run's folder unless --profile is given"},
    {"transport|provider|interface|deadline|bind", nullptr, "share one process"},
};

static enum status check_given(const struct option_values *options, const char *key)
{
    if (!option_given(options, "platform"))
        return choice_index("profile|reduce-on|eval-workers|add-times", key) >= 0
                   ? fail(STATUS_USAGE, "--%s: this option is for simulated time: add --platform", key)
                   : STATUS_OK;
    const bool sets_times = choice_index("add-times|platform|profile|reduce-on|inject|nodes|json", key) >= 0;
    if (option_given(options, "add-times") && !sets_times)
        return fail(STATUS_USAGE, "--%s: --add-times uses the settings of the finished run: remove the option", key);
    for (size_t k = 0; k < countof(unsupported); k++)
        if (choice_index(unsupported[k].keys, key) >= 0 &&
            (unsupported[k].accepted == nullptr || strcmp(option_text(options, key), unsupported[k].accepted) != 0))
            return fail(STATUS_REFUSED, "--%s: the workers of --platform %s: remove the option", key,
                        unsupported[k].reason);
    return STATUS_OK;
}

enum status train_simulated_check(const struct option_values *options)
{
    for (const struct option *option = options->table; option->key != nullptr; option++)
        if (option_given(options, option->key))
            TRY(check_given(options, option->key));
    if (!option_given(options, "platform"))
        return STATUS_OK;
    if (strcmp(option_text(options, "bn"), "sync") == 0)
        return fail(STATUS_REFUSED,
                    "--bn=sync: the workers of --platform compute one after the other: use --bn=averaged or local");
    if (job_is_worker())
        return fail(STATUS_REFUSED, "--platform: all workers share one process: start chorale without a launcher");
    return STATUS_OK;
}

/* ---- printing ---- */

struct simulated_run {
    struct train_settings settings;
    const struct accelerator *accelerator;
    struct worker process; /* has only a job, a comm and maybe a device */
    struct train_request request;
    struct replicas *replicas;
    struct method_plan *plan;
    struct times times;
    json_t *summary;
    struct train_printer printer;
    struct loss_sum loss;
};

static void print_start(void *context, const struct train_start *start)
{
    struct simulated_run *run = context;
    printf("%d worker%s in this process. ", start->order->workers, plural((size_t)start->order->workers));
    times_print_models(&run->times, start->model->name, start->model->parameters);
    run->printer =
        (struct train_printer){.settings = &run->settings, .worker = &run->process, .printed_ns = clock_ns()};
    train_print_start(&run->printer, start);
    if (run->times.timed != nullptr) {
        double forward_s, backward_s;
        profile_times(&run->times.profile, run->settings.batch, &forward_s, &backward_s, nullptr);
        printf("the timed model needs %.4g ms for a batch; segment %zu B, window %u\n", (forward_s + backward_s) * 1e3,
               comm_segment(run->process.comm), comm_window(run->process.comm));
    }
    times_print_columns(&run->times);
}

static void print_row(struct simulated_run *run, uint64_t steps, double top1)
{
    if (run->loss.steps > 0)
        times_print_row(&run->times, steps, &run->loss, top1);
    run->printer.printed_ns = clock_ns();
}

static void print_progress(void *context, const struct train_progress *progress)
{
    struct simulated_run *run = context;
    if (progress->event == PROGRESS_EVALUATED) {
        print_row(run, progress->step, progress->accuracy.top1);
        return;
    }
    if (clock_ns() - run->printer.printed_ns > ROW_EVERY_NS) /* an evaluation might still follow the present step */
        print_row(run, progress->step - 1, NAN);
    run->loss.sum += progress->loss;
    run->loss.steps++;
}

static void print_end(struct simulated_run *run)
{
    const json_t *top1 = json_object_get(run->summary, "top1_of_workers");
    size_t tested = 0;
    print_row(run, run->times.steps, NAN);
    times_print_totals(&run->times, run->summary);
    for (size_t rank = 0; rank < json_array_size(top1); rank++)
        tested += json_is_number(json_array_get(top1, rank));
    if (tested < json_array_size(top1))
        printf("the workers' mean and worst accuracy cover %zu of %zu workers; see --eval-workers\n", tested,
               json_array_size(top1));
}

/* ---- running ---- */

/* Read the small files first, so that a mistake is reported before any slow work. */
static enum status open_times(struct simulated_run *run)
{
    struct train_settings *settings = &run->settings;
    const int workers = worker_count(settings->options);
    if (spec_library(&settings->spec) != nullptr)
        return fail(STATUS_REFUSED, "--platform: MPI and NCCL cannot be simulated: use another --allreduce");
    TRY(worker_connections(settings->options, &run->times.connections));
    TRY(times_open(&run->times, settings->options, workers > 0 ? workers : 1));
    const bool began_earlier = checkpoint_precedes_0_6_0(settings->first_version);
    const bool ignores_sites = checkpoint_ignores_sites(settings->first_version);
    for (int c = 0; c < run->times.columns; c++) {
        if (ignores_sites)
            TRY(layout_set_sites(&run->times.column[c].layout, nullptr));
        TRY(inherit_layout(settings->options, &run->times.column[c].layout, &(bool){false}));
    }
    settings->layout = times_layout(&run->times);
    settings->inject = settings->meetings != nullptr ? nullptr : &run->times.inject;
    TRY(plan_create(&settings->spec, settings->layout, settings->seed, &run->plan));
    if (wire_format_has_pages(&settings->wire))
        TRY(plan_use_wire(run->plan, &settings->wire));
    if (run->plan->gathering != nullptr && run->times.columns > 1)
        return fail(STATUS_REFUSED,
                    "--platform=%s: the partners of this method depend on time: train once for each platform",
                    settings->platform);
    TRY(times_check_nodes(&run->times, run->plan));
    if (settings->timed_profile == nullptr || settings->meetings != nullptr)
        return STATUS_OK;
    if (!began_earlier)
        return times_read_profile(&run->times, settings->timed_profile, false);
    if (run->times.reducer == nullptr)
        run->times.reducer = "platform";
    return times_read_former_profile(&run->times, settings->timed_profile);
}

/* One thread feeds the GPU, and each worker's images are loaded meanwhile. */
static enum status open_gpu(struct simulated_run *run)
{
    struct train_settings *settings = &run->settings;
    if (settings->threads > 1)
        return fail(STATUS_REFUSED, "--threads=%d: simulated workers take turns on one GPU: remove the option",
                    settings->threads);
    TRY(run->accelerator->module->open(&(struct device_request){.number = run->accelerator->number},
                                       &run->process.device));
    settings->threads = 1;
    settings->loaders = option_given(settings->options, "loaders") ? 0 : 1;
    settings->deterministic = true;
    return settings_use_device(settings, run->process.device);
}

static enum status open_replicas(struct simulated_run *run)
{
    struct train_settings *settings = &run->settings;
    if (settings->on_device)
        TRY(open_gpu(run));
    struct comm_request comm = {.device = run->process.device,
                                .segment = option_size(settings->options, "segment"),
                                .window = (unsigned)option_int(settings->options, "window")};
    const int threads = settings->threads > 0 ? settings->threads : placement_lone_threads();
    settings->threads = threads < settings->layout->workers ? threads : settings->layout->workers;
    TRY(job_join(nullptr, &run->process.job));
    TRY(solo_open(&comm.transport));
    TRY(comm_open(&comm, &run->process.comm));
    run->request = (struct train_request){.settings = settings,
                                          .job = run->process.job,
                                          .comm = run->process.comm,
                                          .device = run->process.device,
                                          .placement = json_null(),
                                          .sigterm = {termination_catch, termination_received, termination_obey},
                                          .note = program_note,
                                          .started = settings->json ? train_note_start : print_start,
                                          .progress = settings->json ? nullptr : print_progress,
                                          .context = run};
    return replicas_open(&run->request, &run->replicas);
}

static enum status store(const struct simulated_run *run, const char *name, const struct text *text)
{
    char path[PATH_MAX];
    TRY(text_check(text));
    (void)snprintf(path, PATH_MAX, "%s/%s", replicas_folder(run->replicas), name);
    return file_write_atomic(path, text->data, text->length);
}

static enum status measure_profile(struct simulated_run *run)
{
    struct text profile = {};
    enum status status = replicas_measure(run->replicas, &profile);
    if (status >= 0)
        status = store(run, "profile.txt", &profile);
    text_release(&profile);
    return status;
}

/* The times come from the rounded figures in the file, so that --profile can repeat them. A resumed run keeps its file.
 * A new one is removed again if the run cannot begin, so that the folder stays usable. */
static enum status simulate_on_own_profile(struct simulated_run *run, struct sim_train_request request)
{
    char path[PATH_MAX];
    const bool is_new = !run_folder_has(replicas_folder(run->replicas), "profile.txt");
    (void)snprintf(path, sizeof path, "%s/profile.txt", replicas_folder(run->replicas));
    if (is_new)
        TRY(measure_profile(run));
    enum status status = times_read_profile(&run->times, path, true);
    if (status >= 0)
        status = times_simulate(&run->times, request, replicas_steps(run->replicas));
    if (status < 0 && is_new)
        (void)remove(path);
    return status;
}

static enum status store_meetings(const struct simulated_run *run)
{
    struct text text = {};
    meetings_text(run->times.meetings, &text);
    const enum status status = store(run, "meetings.txt", &text);
    text_release(&text);
    return status;
}

static enum status simulate(struct simulated_run *run)
{
    const struct train_settings *settings = &run->settings;
    const struct sim_train_request request = {.network = {.segment = comm_segment(run->process.comm),
                                                          .window = comm_window(run->process.comm),
                                                          .wire = &settings->wire},
                                              .spec = &settings->spec,
                                              .workers = settings->layout->workers,
                                              .batch = settings->batch,
                                              .accumulate = settings->accumulate,
                                              .seed = settings->seed,
                                              .bucket = settings->bucket,
                                              .joins_tiny = settings->joins_tiny,
                                              .overlap = settings->overlap};
    if (settings->timed_profile == nullptr)
        TRY(simulate_on_own_profile(run, request));
    else
        TRY(times_simulate(&run->times, request, replicas_steps(run->replicas)));
    return run->times.meetings != nullptr ? store_meetings(run) : STATUS_OK;
}

static enum status train(struct simulated_run *run, bool *halted)
{
    TRY(open_times(run));
    TRY(open_replicas(run));
    const char *folder = replicas_folder(run->replicas);
    const struct meetings *stored = replicas_stored_meetings(run->replicas);
    TRY(stored != nullptr ? times_recall(&run->times, stored) : simulate(run));
    TRY(replicas_train(run->replicas, stored != nullptr ? stored : run->times.meetings, halted));
    if (*halted)
        return STATUS_OK;
    TRY(times_read_summary(folder, &run->summary));
    run->summary = JSON_EXTEND(run->summary, {"connections", json_integer(times_connections(run->times.column))});
    if (run->summary == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory for the summary");
    TRY(times_store(&run->times, folder, run->summary, false));
    if (!run->settings.json)
        print_end(run);
    return train_print_summary(&run->settings, run->summary, folder);
}

enum status train_simulated(const struct train_settings *settings, const struct accelerator *accelerator, bool *halted)
{
    struct simulated_run run = {.settings = *settings, .accelerator = accelerator};
    const enum status status = train(&run, halted);
    json_decref(run.summary);
    replicas_close(run.replicas);
    comm_close(run.process.comm);
    if (run.process.device != nullptr)
        run.process.device->ops->close(run.process.device);
    job_destroy(run.process.job);
    plan_destroy(run.plan);
    times_release(&run.times);
    return status;
}
