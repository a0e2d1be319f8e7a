/* train_add_times.c - chorale train --add-times. The run's summary.json supplies the settings to simulate. */
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/progression.h"
#include "algos/plan/bucket.h"
#include "algos/plan/spec_shape.h"
#include "algos/spec_upgrade.h"
#include "cli/common/program.h"
#include "cli/train/times.h"
#include "cli/train/train_simulated.h"
#include "nn/train/files/metrics.h"
#include "nn/train/files/summary_upgrade.h"

struct finished_run {
    struct text folder;
    FILE *lock;
    json_t *summary;  /* as it is stored */
    json_t *settings; /* the summary in this version's terms */
    const char *model;
    json_int_t parameters, steps;
    struct spec spec;
    struct wire_format wire;
    struct layout layout;
    struct method_plan *plan;
    struct sim_train_request request;
    struct times times;
    char connections[24];
};

static enum status read_spec(const char *stored, struct spec *spec)
{
    struct text today = {};
    enum status status = spec_with_todays_auto(stored, &today);
    if (status >= 0)
        status = program_spec(text_string(&today), spec);
    text_release(&today);
    return status;
}

static enum status read_settings(struct finished_run *run)
{
    struct sim_train_request *request = &run->request;
    const char *spec, *wire, *nodes, *overlap;
    json_int_t seed, segment;
    json_t *bucket;
    int window;
    if (json_unpack(run->settings, "{ss sI sI ss ss ss ss si si si sI so sI si}", "model", &run->model, "parameters",
                    &run->parameters, "steps", &run->steps, "resolved_method", &spec, "wire", &wire, "nodes", &nodes,
                    "overlap", &overlap, "workers", &request->workers, "batch", &request->batch, "accumulate",
                    &request->accumulate, "seed", &seed, "bucket_bytes", &bucket, "segment", &segment, "window",
                    &window) != 0 ||
        run->steps < 1 || request->workers < 1 || request->batch < 1 || request->accumulate < 1 || segment < 64 ||
        choice_index(OVERLAP_CHOICES, overlap) < 0 || window < 1 || window > PROGRESSION_WINDOW_MOST ||
        !(json_is_string(bucket) || (json_is_integer(bucket) && json_integer_value(bucket) >= 0)))
        return fail(STATUS_FORMAT, "%s/summary.json: a setting is missing or invalid: train again",
                    text_string(&run->folder));
    request->network = (struct sim_request){.segment = (size_t)segment, .window = (unsigned)window, .wire = &run->wire};
    request->spec = &run->spec;
    request->seed = (uint64_t)seed;
    request->bucket = json_is_string(bucket) ? BUCKET_TENSOR : (size_t)json_integer_value(bucket);
    const char *tiny = json_string_value(json_object_get(run->settings, "tiny_buckets")); /* NULL up to 0.4.0 */
    request->joins_tiny = tiny != nullptr && strcmp(tiny, "join") == 0;
    request->overlap = (enum overlap)choice_index(OVERLAP_CHOICES, overlap);
    TRY(read_spec(spec, &run->spec));
    TRY(wire_format_parse(wire, &run->wire));
    run->wire.is_unchecked = true; /* The training is over. */
    const char *sites = json_string_value(json_object_get(run->settings, "sites"));
    TRY(layout_parse(sites != nullptr ? sites : nodes, request->workers, &run->layout));
    TRY(plan_create(&run->spec, &run->layout, request->seed, &run->plan));
    return wire_format_has_pages(&run->wire) ? plan_use_wire(run->plan, &run->wire) : STATUS_OK;
}

static enum status check_repeatable(const struct finished_run *run)
{
    const char *files = json_string_value(json_object_get(run->summary, "files_hash"));
    uint64_t hash;
    if (run->plan->gathering != nullptr)
        return fail(STATUS_REFUSED,
                    "--add-times: the partners of this run depend on time: train again with this --platform");
    if (json_is_integer(json_object_get(run->summary, "workers_changed_at")))
        return fail(STATUS_REFUSED, "--add-times: the workers changed during the run: use an undisturbed run");
    if (spec_library(&run->spec) != nullptr)
        return fail(STATUS_REFUSED, "--add-times: MPI and NCCL cannot be simulated: train with another --allreduce");
    if (spec_files_hash(&run->spec, &hash) && (files == nullptr || strtoull(files, nullptr, 16) != hash))
        return fail(STATUS_REFUSED, "--add-times: the files of the run's --allreduce have changed: restore them");
    return STATUS_OK;
}

static const json_t *earlier_timed(const struct finished_run *run, const char *key)
{
    return json_object_get(json_object_get(run->summary, "timed"), key);
}

static bool has_earlier_profile(const struct finished_run *run)
{
    return json_equal(earlier_timed(run, "hash"), json_object_get(run->times.timed, "hash"));
}

/* A run of release 0.5.0 or earlier has a bundled profile's name, but the contents of today's NAME-even. For such a
 * run, the name keeps that meaning. */
static enum status read_named_profile(struct finished_run *run, const char *name)
{
    const char *earlier_name = json_string_value(earlier_timed(run, "profile"));
    const bool chose_even = earlier_name != nullptr && strstr(earlier_name, "-even") != nullptr;
    if (!chose_even) {
        TRY(times_read_former_profile(&run->times, name));
        if (has_earlier_profile(run))
            return STATUS_OK;
    }
    return times_read_profile(&run->times, name, false);
}

/* The default is the profile that timed the run before. */
static enum status read_profile(struct finished_run *run, const char *name)
{
    char path[PATH_MAX];
    if (name == nullptr)
        name = json_string_value(earlier_timed(run, "profile"));
    if (name != nullptr)
        return read_named_profile(run, name);
    if (!run_folder_has(text_string(&run->folder), "profile.txt"))
        return fail(STATUS_USAGE, "--add-times: the run has no profile: pass --profile with a file from --profile-out, "
                                  "or with a name such as p100-fp32");
    (void)snprintf(path, sizeof path, "%s/profile.txt", text_string(&run->folder));
    return times_read_profile(&run->times, path, true);
}

/* Another profile drops the earlier times, so the user must ask for it. */
static enum status check_same_profile(const struct finished_run *run)
{
    if (earlier_timed(run, "hash") == nullptr || has_earlier_profile(run))
        return STATUS_OK;
    return fail(
        STATUS_REFUSED,
        "--add-times: the run's profile has changed: restore it, or pass --profile to replace all earlier times");
}

/* New times that join earlier ones get their path. Summaries up to release 0.5.0 lack reduce_on, which was `platform`,
 * and those up to 0.9.0 were not staged. */
static void inherit_path(struct finished_run *run)
{
    const json_t *reducer = earlier_timed(run, "reduce_on");
    if (!has_earlier_profile(run))
        return;
    if (run->times.reducer == nullptr)
        run->times.reducer = reducer != nullptr ? json_string_value(reducer) : "platform";
    run->times.is_unstaged = !json_is_true(earlier_timed(run, "staged"));
}

/* A simulated run has stored its option, which may be `auto`. A real run has only the number that it used. */
static void inherit_connections(struct finished_run *run)
{
    const json_t *option = earlier_timed(run, "connections");
    const json_int_t used = json_integer_value(json_object_get(run->summary, "connections"));
    if (json_is_string(option))
        (void)snprintf(run->connections, sizeof run->connections, "%s", json_string_value(option));
    else if (option == nullptr && used > 1)
        (void)snprintf(run->connections, sizeof run->connections, "%lld", (long long)used);
    run->times.connections = run->connections[0] != '\0' ? run->connections : nullptr;
}

static enum status add_times(const struct option_values *options, struct finished_run *run)
{
    const char *folder = option_text(options, "add-times");
    const bool prints = !option_flag(options, "json");
    if (!run_folder_has(folder, "summary.json") || !run_folder_has(folder, "metrics.jsonl"))
        return fail(STATUS_USAGE,
                    "--add-times=%s: summary.json or metrics.jsonl is missing: pass the folder of a finished run",
                    folder);
    TRY(run_folder(folder, true, &run->folder, &run->lock));
    TRY(times_read_summary(folder, &run->summary));
    const enum status status = summary_upgrade(run->summary, &run->settings);
    if (status < 0)
        return fail_context(status, "%s/summary.json", folder);
    TRY(read_settings(run));
    TRY(check_repeatable(run));
    inherit_connections(run);
    TRY(times_open(&run->times, options, run->request.workers));
    TRY(times_check_nodes(&run->times, run->plan));
    TRY(read_profile(run, option_text(options, "profile")));
    if (!option_given(options, "profile"))
        TRY(check_same_profile(run));
    inherit_path(run);
    TRY(times_simulate(&run->times, run->request, (uint64_t)run->steps));
    if (prints) {
        times_print_models(&run->times, run->model, (size_t)run->parameters);
        times_print_columns(&run->times);
    }
    TRY(times_store(&run->times, folder, run->summary, prints));
    if (!prints)
        return json_print(stdout, run->summary);
    times_print_totals(&run->times, run->summary);
    printf("%s/summary.json\n", folder);
    return program_flush();
}

enum status train_add_times(const struct option_values *options)
{
    struct finished_run run = {.lock = nullptr};
    const enum status status = add_times(options, &run);
    times_release(&run.times);
    plan_destroy(run.plan);
    layout_release(&run.layout);
    wire_format_release(&run.wire);
    spec_release(&run.spec);
    json_decref(run.summary);
    json_decref(run.settings);
    if (run.lock != nullptr)
        (void)fclose(run.lock);
    text_release(&run.folder);
    return status;
}
