/* times.c - see times.h. */
#include "cli/train/times.h"

#include <limits.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "algos/plan/plan_hash.h"
#include "algos/plan/traffic.h"
#include "base/file.h"
#include "base/hash.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/common/workload.h"
#include "sim/advice/costs.h"
#include "sim/clock.h"

/* ---- platforms ---- */

static enum status add_column(struct times *times, const struct option_values *options, const char *name, int workers)
{
    if (times->columns == TIMES_PLATFORMS || name[0] == '\0')
        return fail(STATUS_USAGE, "--platform: invalid list: use 1 to %d files or names, separated by commas",
                    TIMES_PLATFORMS);
    struct time_column *column = &times->column[times->columns++];
    struct text inject = {};
    TRY(program_platform(name, &column->platform));
    TRY(platform_set_connections(&column->platform, times->connections));
    for (const struct time_column *other = times->column; other < column; other++)
        if (strcmp(other->platform.name, column->platform.name) == 0)
            return fail(STATUS_USAGE,
                        "--platform: two platforms are called %s: change the line \"platform\" of one, or remove one",
                        column->platform.name);
    inject_describe(&times->inject, &inject);
    text_addf(&column->key, "%s%s%s", column->platform.name, inject.length > 0 ? "+" : "", text_string(&inject));
    text_release(&inject);
    TRY(text_check(&column->key));
    return program_layout(options, &column->platform, workers, &column->layout);
}

enum status times_open(struct times *times, const struct option_values *options, int workers)
{
    times->reducer = option_text(options, "reduce-on");
    if (option_given(options, "inject"))
        TRY(inject_parse(option_text(options, "inject"), &times->inject));
    TRY(inject_check_simulated(&times->inject, workers));
    for (const char *at = option_text(options, "platform"); at != nullptr;) {
        char name[PATH_MAX];
        const size_t length = strcspn(at, ",");
        (void)snprintf(name, sizeof name, "%.*s", (int)length, at);
        TRY(add_column(times, options, name, workers));
        at = at[length] == ',' ? at + length + 1 : nullptr;
    }
    return STATUS_OK;
}

int times_connections(const struct time_column *column)
{
    return column->platform.limits.connections > 1 ? column->platform.limits.connections : 1;
}

static void release_profile(struct times *times)
{
    json_decref(times->timed);
    times->timed = nullptr;
    profile_release(&times->profile);
    free(times->tensors.size);
    times->tensors = (struct tensors){};
}

void times_release(struct times *times)
{
    for (int c = 0; c < times->columns; c++) {
        text_release(&times->column[c].key);
        layout_release(&times->column[c].layout);
    }
    meetings_destroy(times->meetings);
    release_profile(times);
    region_release(&times->memory);
}

/* ---- nodes ---- */

static bool same_numbers(const int *a, const int *b, int count)
{
    return a == nullptr || b == nullptr ? a == b : memcmp(a, b, (size_t)count * sizeof(int)) == 0;
}

const struct layout *times_layout(const struct times *times)
{
    const struct layout *first = &times->column->layout;
    for (const struct time_column *column = times->column; column < times->column + times->columns; column++)
        if (column->layout.sites > 0 && same_numbers(first->node_of, column->layout.node_of, first->workers))
            return &column->layout;
    return first;
}

/* `auto` stands for any exact allreduce, so each platform is timed with its own choice. */
static bool leaves_the_choice(const struct method_plan *plan)
{
    const struct carrier *carrier = plan->carrier;
    return plan->carriers == 1 && carrier->mixing == nullptr && strcmp(spec_name(&carrier->allreduce), "auto") == 0;
}

static enum status compare_schedules(const struct method_plan *plan, const struct layout *layout, bool *equal)
{
    struct method_plan *other;
    uint64_t ours = HASH_START, theirs = HASH_START;
    const bool has_same_nodes = same_numbers(plan->layout.node_of, layout->node_of, layout->workers);
    const bool rounds_elsewhere = plan->page > 0 && !has_same_nodes;
    *equal = has_same_nodes && same_numbers(plan->layout.site_of, layout->site_of, layout->workers);
    *equal |= leaves_the_choice(plan) && !rounds_elsewhere;
    if (*equal || rounds_elsewhere || spec_is_size_dependent(&plan->spec))
        return STATUS_OK;
    TRY(plan_hash(plan, 1, &ours));
    TRY(plan_create(&plan->spec, layout, plan->seed, &other));
    const enum status status = plan_hash(other, 1, &theirs);
    plan_destroy(other);
    *equal = ours == theirs;
    return status;
}

enum status times_check_nodes(struct times *times, const struct method_plan *plan)
{
    for (struct time_column *column = times->column; column < times->column + times->columns; column++) {
        struct text ours = {}, theirs = {};
        bool equal;
        if (plan->layout.sites == 0 || column->layout.sites == 0) /* Time the schedules that were trained with. */
            TRY(layout_set_sites(&column->layout, plan->layout.site_of));
        TRY(compare_schedules(plan, &column->layout, &equal));
        if (equal)
            continue;
        layout_describe_sites(&plan->layout, &ours);
        layout_describe_sites(&column->layout, &theirs);
        const enum status status =
            fail(STATUS_REFUSED,
                 "--platform=%s: this %s can round differently on its nodes %s than on %s: use --nodes=%s, or "
                 "train for this platform alone",
                 column->platform.name, plan->page > 0 ? "--wire" : "--allreduce", text_string(&theirs),
                 text_string(&ours), text_string(&ours));
        text_release(&ours);
        text_release(&theirs);
        return status;
    }
    return STATUS_OK;
}

/* ---- simulating ---- */

/* Stored runs have hashed the bundled profiles without the lines `intra` and `usual`. */
static uint64_t hash_of_profile(char *text)
{
    static const char *const left_out[] = {"\nintra ", "\nusual "};
    for (size_t i = 0; i < countof(left_out); i++) {
        char *line = strstr(text, left_out[i]);
        const char *next = line != nullptr ? strchr(line + 1, '\n') : nullptr;
        if (next != nullptr)
            memmove(line, next, strlen(next) + 1);
    }
    return hash_bytes(HASH_START, text, strlen(text));
}

/* `name` is for the summary, and is NULL for a measured profile. */
static enum status read_profile_at(struct times *times, const char *path, const char *name)
{
    const struct profile *profile = &times->profile;
    char *text;
    size_t length;
    release_profile(times);
    TRY(profile_read(path, &times->profile));
    TRY(tensors_read(path, &times->tensors));
    TRY(file_read(path, PROGRAM_FILE_MOST, &text, &length));
    times->timed = JSON_EXTEND(json_object(), {"model", json_name(profile->model)},
                               {"parameters", json_count(profile->parameters)}, {"device", json_name(profile->device)},
                               {"profile", json_name(name)},
                               {"hash", json_sprintf("%016llx", (unsigned long long)hash_of_profile(text))});
    free(text);
    return times->timed != nullptr ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory for the profile");
}

enum status times_read_profile(struct times *times, const char *name, bool measured)
{
    char path[4096];
    TRY(program_find("profiles", name, path));
    return read_profile_at(times, path, measured ? nullptr : name);
}

enum status times_read_former_profile(struct times *times, const char *name)
{
    char path[4096];
    TRY(program_find("profiles", name, path));
    program_prefer_even(path);
    return read_profile_at(times, path, name);
}

static enum status allocate_columns(struct times *times, uint64_t steps)
{
    if (steps > INT_MAX)
        return fail(STATUS_REFUSED, "--platform: %llu steps are too many to simulate: shorten the run",
                    (unsigned long long)steps);
    times->steps = steps;
    for (int c = 0; c < times->columns; c++) {
        TRY(NEW_IN(&times->memory, times->column[c].seconds, steps));
        TRY(NEW_IN(&times->memory, times->column[c].bytes, steps));
    }
    return STATUS_OK;
}

static void fill_column(const struct sim_clock *clock, struct time_column *column)
{
    for (uint64_t step = 0; step < clock->steps; step++) {
        const uint64_t row = step + 1 < clock->steps ? step : clock->steps;
        column->seconds[step] = sim_clock_time(clock, row);
        column->bytes[step] = (double)clock->bytes[row] / clock->workers;
    }
    column->restarts = clock->restarts;
}

/* The column's key names all entries of --inject, so report those that changed nothing. */
static void note_unused(const struct inject *inject, const struct sim_clock *clock, const char *platform)
{
    const struct meetings *list = clock->meetings;
    const double end_s = sim_clock_time(clock, clock->steps);
    int used = 0;
    char line[256];
    if (list != nullptr && inject->checkpoint_steps > 0)
        program_note(nullptr, TIMES_NO_RESTART);
    for (size_t i = 0; list != nullptr && i < list->entries; i++)
        used += list->entry[i].kind == ENTRY_DEATH || list->entry[i].kind == ENTRY_JOIN;
    while (list == nullptr && used < inject->events && inject->event[used].time_s < end_s)
        used++;
    for (const struct inject_event *event = inject->event + used; event < inject->event + inject->events; event++) {
        (void)snprintf(line, sizeof line,
                       "--inject: %s=%d@%gs comes too late to have an effect: the run on %.64s ends at %g s",
                       event->joins ? "join" : "die", event->rank, event->time_s, platform, end_s);
        program_note(nullptr, line);
    }
}

static enum status time_steps(const struct sim_train_request *request, struct time_column *column,
                              struct meetings **meetings)
{
    struct sim_clock clock;
    struct sim_train_request watched = *request;
    watched.network.progress = progress_of_simulator();
    progress_begin(PROGRESS_REUSING, "sim: %s on %d workers", request->network.platform->name, request->workers);
    const enum status status = sim_clock_run(&watched, &clock);
    progress_end();
    TRY(status);
    fill_column(&clock, column);
    note_unused(request->inject, &clock, column->platform.name);
    *meetings = clock.meetings;
    clock.meetings = nullptr;
    sim_clock_release(&clock);
    return STATUS_OK;
}

/* The column keeps the platform as it was simulated. */
static enum status time_column(struct times *times, const struct sim_train_request *request, struct time_column *column)
{
    const struct path_request path = {.profile = &times->profile,
                                      .built_in = profile_is_built_in(&times->profile),
                                      .reducer = reducer_of(times->reducer),
                                      .has_staging = times->is_unstaged,
                                      .has_segment = request->network.segment != DEFAULT_SEGMENT,
                                      .has_overlap = request->overlap != OVERLAP_BUCKET};
    struct routed_training routed;
    if (!times->is_unstaged)
        platform_use_intra_rate(&column->platform, path_intra_rate(&path));
    enum status status = path_route(&path, request, &routed);
    if (status >= 0)
        status = time_steps(&routed.request, column, &times->meetings);
    column->path = routed.path;
    column->platform = routed.platform;
    path_release(&routed);
    return status;
}

enum status times_simulate(struct times *times, struct sim_train_request request, uint64_t steps)
{
    TRY(allocate_columns(times, steps));
    request.steps = (int)steps;
    request.inject = &times->inject;
    request.profile = &times->profile;
    request.network.overlap_reduction = true;
    if (times->profile.layers > 0 || request.bucket == BUCKET_TENSOR) { /* as in chorale sim train */
        request.tensor = times->tensors.size;
        request.tensors = times->tensors.count;
    }
    for (struct time_column *column = times->column; column < times->column + times->columns; column++) {
        request.network.platform = &column->platform;
        request.network.layout = &column->layout;
        TRY(time_column(times, &request, column));
    }
    return STATUS_OK;
}

enum status times_recall(struct times *times, const struct meetings *list)
{
    struct sim_clock clock;
    TRY(allocate_columns(times, list->steps));
    TRY(sim_clock_recall(list, &clock));
    fill_column(&clock, times->column);
    sim_clock_release(&clock);
    text_clear(&times->column->key);
    text_add(&times->column->key, "meetings");
    return text_check(&times->column->key);
}
