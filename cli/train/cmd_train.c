/* cmd_train.c - chorale train. The options are in nn/train/settings.c, and the output is in train_print.c. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/plan/meetings.h"
#include "algos/plan/spec_shape.h"
#include "base/clock.h"
#include "base/file.h"
#include "cli/common/implied.h"
#include "cli/common/program.h"
#include "cli/common/spelling.h"
#include "cli/common/tensors.h"
#include "cli/train/init.h"
#include "cli/train/recipe.h"
#include "cli/train/train_print.h"
#include "cli/train/train_simulated.h"
#include "cli/worker/among_peers.h"
#include "cli/worker/library.h"
#include "cli/worker/signal_thread.h"
#include "cli/worker/termination.h"
#include "comm/exchange/exchange.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/inherit.h"

static const char head[] =
    "usage: chorale train [--allreduce=]NAME -n N [options]\n"
    "Trains a model on N workers, and writes metrics.jsonl and summary.json to a folder.\n"
    "With --platform, the workers share one process and time is simulated; see --help=simulated.\n";

/* The parsed command line. It is checked before workers start, so that a usage error is printed only once. */
struct plan {
    struct train_settings settings;
    struct accelerator accelerator;
    struct text recipe;     /* "--recipe=PATH" for the workers; set only if the recipe was copied from a pipe to PATH */
    struct text inherited;  /* owns settings.inherited */
    struct weights weights; /* owns settings.weights */
    bool halted;            /* a signal has stopped the run */
};

static const struct recipe_instead instead[] = {{"steps", "epochs"}, {"warmup-steps", "warmup-epochs"}};
enum { INSTEAD = countof(instead) };

/* If --lr is lower than the recipe file's warmup-lr or lr-end, reduce those rates to --lr. */
static enum status cap_recipe_rates(struct option_values *options, bool warmup_given, bool end_given)
{
    if (!warmup_given && option_real(options, "warmup-lr") > option_real(options, "lr"))
        TRY(option_set(options, "warmup-lr", option_text(options, "lr")));
    if (!end_given && option_real(options, "lr-end") > option_real(options, "lr"))
        TRY(option_set(options, "lr-end", option_text(options, "lr")));
    return STATUS_OK;
}

/* Read the recipe. If the command line changes --lr-schedule or disables the warm-up, drop the recipe options that no
 * longer apply. */
static enum status apply_recipe(struct option_values *options, struct plan *plan)
{
    const bool schedule = option_given(options, "lr-schedule"), warmup_lr = option_given(options, "warmup-lr");
    const bool no_warmup = (option_given(options, "warmup-steps") || option_given(options, "warmup-epochs")) &&
                           option_int(options, "warmup-steps") == 0 && option_real(options, "warmup-epochs") == 0;
    if (schedule && settings_unused_by_schedule(options) != nullptr)
        return STATUS_OK; /* an option conflicts with --lr-schedule; settings_parse() reports that later */
    char path[4096];
    TRY(program_find("recipes", option_text(options, "recipe"), path));
    TRY(recipe_read(path, instead, INSTEAD, options, &plan->recipe));
    TRY(spelling_rewrite(options));
    for (const char *key; schedule && (key = settings_unused_by_schedule(options)) != nullptr;)
        option_unset(options, key);
    if (no_warmup && !warmup_lr)
        option_unset(options, "warmup-lr");
    return STATUS_OK;
}

static enum status read_recipe(struct option_values *options, struct plan *plan)
{
    if (option_given(options, "recipe"))
        TRY(apply_recipe(options, plan));
    for (size_t k = 0; k < INSTEAD; k++)
        if (option_given(options, instead[k].one) && option_given(options, instead[k].other))
            return fail(STATUS_USAGE, "--%s and --%s: use only one of them", instead[k].one, instead[k].other);
    return STATUS_OK;
}

/* Complete the command line from the recipe and from the checkpoint to resume. */
static enum status complete_options(struct option_values *options, struct plan *plan)
{
    const bool lr = option_given(options, "lr");
    const bool warmup_lr = option_given(options, "warmup-lr"), lr_end = option_given(options, "lr-end");
    TRY(read_recipe(options, plan));
    TRY(inherit_options(options, &plan->settings.first_version, &plan->settings.data_rules, &plan->inherited));
    plan->settings.resumes = inherit_finds_checkpoint(options);
    plan->settings.inherited = plan->inherited.length > 0 ? plan->inherited.data : nullptr;
    const bool caps = lr && option_given(options, "recipe") && strcmp(option_text(options, "lr-cap"), "yes") == 0;
    return caps ? cap_recipe_rates(options, warmup_lr, lr_end) : STATUS_OK;
}

/* Other threads than those of the list's run would round differently. A pipe can be read only once, and counts as the
 * list of a simulated run. */
static enum status adopt_threads(struct option_values *options)
{
    const char *path = option_text(options, "meetings");
    char line[4096] = "", number[16];
    FILE *file = file_is_plain(path) ? fopen(path, "re") : nullptr;
    if (file != nullptr) {
        if (fgets(line, sizeof line, file) == nullptr)
            line[0] = '\0';
        (void)fclose(file);
    }
    const int threads = meetings_threads(line);
    (void)snprintf(number, sizeof number, "%d", threads);
    return threads > 0 ? option_set(options, "threads", number) : STATUS_OK;
}

static enum status read_plan(struct option_values *options, struct plan *plan)
{
    struct train_settings *settings = &plan->settings;
    struct inject inject;
    TRY(complete_options(options, plan));
    TRY(implied_workers(options)); /* A recipe can set --nodes too. */
    TRY(program_spec(option_text(options, "allreduce"), &settings->spec));
    if (option_given(options, "inject"))
        TRY(inject_parse(option_text(options, "inject"), &inject));
    if (among_peers(options)) {
        TRY(among_peers_check(options, &settings->spec));
        TRY(option_set(options, "eval", "never"));
    }
    TRY(train_simulated_check(options));
    if (option_given(options, "meetings") && !option_given(options, "platform") && !option_given(options, "threads"))
        TRY(adopt_threads(options));
    TRY(accelerator_parse(option_text(options, "device"), DEVICE_TRAINS, &plan->accelerator));
    if (plan->accelerator.profile != nullptr && option_given(options, "platform"))
        return fail(STATUS_REFUSED, "--device: the workers of --platform compute on the CPU or on a GPU, and --profile "
                                    "sets the timed device: remove the option");
    settings->backend = plan->accelerator.backend;
    settings->profile = plan->accelerator.profile;
    settings->on_device = plan->accelerator.module != nullptr;
    /* --profile must not change the buckets: a simulated training has the bits of a real one with the same options. */
    settings->times_gpu = settings->on_device || (settings->profile != nullptr && tensors_on_gpu(settings->profile));
    if (settings->backend == nullptr)
        return fail(STATUS_REFUSED, "--device=%s: the module for this device does not support training",
                    option_text(options, "device"));
    if (spec_library(&settings->spec) != nullptr && !option_given(options, "platform")) /* A launcher would not help. */
        TRY(library_possible(&settings->spec, settings->on_device ? plan->accelerator.name : nullptr));
    if (option_given(options, "init")) {
        TRY(init_read(options, false, &plan->weights));
        settings->weights = &plan->weights;
    }
    TRY(settings_parse(options, settings));
    if (worker_count(options) > 0 && settings->tolerate >= worker_count(options))
        return fail(STATUS_USAGE, "--tolerate=%d: no worker would be left: use -n %d or more", settings->tolerate,
                    settings->tolerate + 1);
    if (settings->max_restarts > 0 && worker_count(options) == 0)
        return fail(STATUS_USAGE, "--max-restarts: chorale restarts only workers that it has started: add -n");
    return STATUS_OK;
}

/* A resumed run's algorithms see the workers as they did when the run began. */
static enum status resume_layout(const struct train_settings *settings, struct worker *worker)
{
    bool is_foreign;
    if (checkpoint_ignores_sites(settings->first_version))
        TRY(layout_set_sites(&worker->layout, nullptr));
    TRY(inherit_layout(settings->options, &worker->layout, &is_foreign));
    if (is_foreign && job_rank(worker->job) == 0)
        fallbacks_note(&worker->fallbacks,
                       "--resume: the run keeps its order of workers, which does not follow the "
                       "present nodes, so it may be slower: place the ranks as before, or in blocks "
                       "if the run began before 0.9.0");
    return STATUS_OK;
}

static enum status train(struct plan *plan, struct worker *worker, const struct library *library,
                         struct tolerance *tolerance)
{
    struct train_settings *settings = &plan->settings;
    TRY(resume_layout(settings, worker));
    TRY(init_join(settings, worker));
    if (exchanges_leave_sums(&settings->spec, &settings->wire, library->external))
        settings->optimizer.summands = job_size(worker->job);
    struct train_printer printer = {.settings = settings, .worker = worker, .printed_ns = clock_ns()};
    const struct train_request request = {.settings = settings,
                                          .job = worker->job,
                                          .comm = worker->comm,
                                          .device = worker->device,
                                          .library = library->external,
                                          .placement = placement_json(&worker->placement, worker->job),
                                          .tolerance = tolerance,
                                          .fallbacks = &worker->fallbacks,
                                          .sigterm = {termination_catch, termination_received, termination_obey},
                                          .note = program_note,
                                          .started = settings->json ? train_note_start : train_print_start,
                                          .progress = settings->json ? nullptr : train_print_progress,
                                          .context = &printer};
    json_t *summary;
    struct text folder;
    enum status status = train_run(&request, &summary, &folder);
    plan->halted = status >= 0 && summary == nullptr;
    if (status >= 0 && !plan->halted && job_rank(worker->job) == 0) {
        job_enter(worker->job, JOB_PRINTS);
        status = train_print_summary(settings, summary, text_string(&folder));
        job_enter(worker->job, JOB_COMPUTES);
    }
    json_decref(request.placement);
    json_decref(summary);
    text_release(&folder);
    return status;
}

/* Workers cannot reread a recipe that came from a pipe. Point --recipe in `argv` at a saved copy of the recipe. */
static void pass_recipe(const struct plan *plan, int argc, char **argv)
{
    static const char key[] = "--recipe";
    const size_t length = sizeof key - 1;
    for (int i = 1; plan->recipe.length > 0 && i < argc; i++) {
        if (strncmp(argv[i], key, length) != 0)
            continue;
        if (argv[i][length] == '=')
            argv[i] = plan->recipe.data;
        else if (argv[i][length] == '\0' && i + 1 < argc)
            argv[++i] = plan->recipe.data + length + 1;
    }
}

/* Train in one generation of the job after another. `status` is the result of worker_open(). */
static enum status train_tolerantly(struct plan *plan, unsigned wants, struct worker *worker, enum status status)
{
    const struct library none = {.external = nullptr};
    struct tolerance *tolerance = nullptr;
    TRY(tolerance_create(worker->job, &tolerance));
    for (;;) {
        if (status == STATUS_OK)
            status = train(plan, worker, &none, tolerance);
        if (worker->job == nullptr || !job_can_regroup(worker->job, status))
            break;
        status = worker_regroup(plan->settings.options, wants, &plan->accelerator, worker);
    }
    tolerance_destroy(tolerance);
    return status;
}

static enum status simulate(struct plan *plan)
{
    if (plan->settings.add_times != nullptr)
        return train_add_times(plan->settings.options);
    TRY(signal_thread_start());
    return train_simulated(&plan->settings, &plan->accelerator, &plan->halted);
}

static int run(struct plan *plan, int argc, char **argv)
{
    const struct option_values *options = plan->settings.options;
    struct worker worker;
    if (plan->settings.platform != nullptr) {
        const enum status status = simulate(plan);
        return status < 0 ? program_error(status) : 0;
    }
    pass_recipe(plan, argc, argv);
    const int processes = among_peers(options) ? 1 : worker_count(options);
    if (processes > 1 && !job_is_worker()) {
        weights_release(&plan->weights); /* each worker reads them itself */
        return worker_launch_catching(options, processes, plan->settings.saves_on_signal, argc, argv);
    }
    enum status status = signal_thread_start();
    if (status < 0)
        return program_error(status);
    struct library library = {.external = nullptr};
    const struct external *external = spec_library(&plan->settings.spec);
    const bool overlaps = plan->settings.spec.kind == SPEC_METHOD || plan->settings.overlap != OVERLAP_NONE;
    unsigned wants = WORKER_PROGRESS | WORKER_COMPUTES;
    if (external != nullptr && library_is_mpi(external))
        wants |= WORKER_EXTERNAL | (overlaps ? WORKER_MPI_THREAD : 0);
    status = worker_open(options, processes, wants, &plan->accelerator, &worker);
    if (plan->settings.tolerate > 0 && worker.job != nullptr)
        return worker_close(&worker, train_tolerantly(plan, wants, &worker, status));
    if (status == STATUS_OK && external != nullptr)
        status = library_find(external, &worker, &library);
    if (status == STATUS_OK)
        status = train(plan, &worker, &library, nullptr);
    library_release(&library, status >= 0);
    return worker_close(&worker, status);
}

int cmd_train(int argc, char **argv)
{
    struct option_values options;
    struct plan plan = {};
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(worker_count_option, settings_options(), worker_options), argc, argv,
                         &options, nullptr, &exit_code))
        return exit_code;
    placement_unset_invalid_threads();
    enum status status = read_plan(&options, &plan);
    exit_code = status < 0 ? program_refuse(status) : run(&plan, argc, argv);
    settings_release(&plan.settings);
    weights_release(&plan.weights);
    text_release(&plan.recipe);
    text_release(&plan.inherited);
    option_values_release(&options);
    return exit_code == 0 && plan.halted ? termination_exit_code() : exit_code;
}
