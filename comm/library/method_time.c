/* method_time.c - platforms, simulated time, and the meetings of asynchronous runs. */
#include <limits.h>
#include <stdcountof.h>
#include <string.h>

#include "base/file.h"
#include "base/names.h"
#include "comm/library/method.h"
#include "sim/advice/path.h"

static const struct {
    const char *name, *text;
} platforms[] = {
#include "platforms.def"
};
#define PLATFORMS countof(platforms)

const char *chorale_platform_name(size_t index)
{
    return index < PLATFORMS ? platforms[index].name : nullptr;
}

enum status method_read_platform(const char *name, struct platform *platform)
{
    const char *names[PLATFORMS];
    int index;
    if (strchr(name, '/') != nullptr || file_is_plain(name) || platform_is_rate(name))
        return platform_read(name, platform);
    for (size_t i = 0; i < PLATFORMS; i++)
        names[i] = platforms[i].name;
    TRY(name_find_part(name, names, PLATFORMS, &index));
    if (index >= 0)
        return platform_parse(platforms[index].text, names[index], platform);
    return fail_unknown("platform", name, names, PLATFORMS);
}

/* NCCL can send f32 and 16-bit floats. Only the library has the other formats. */
struct platform method_platform(const chorale_method *method, bool compressed, bool is_own_exchange)
{
    const struct wire_format *wire = compressed ? method->encoding.wire : nullptr;
    const bool needs_library = wire_format_changes(wire, DTYPE_F32) && !wire_format_by_element(wire);
    const struct path_request request = {.profile = &(struct profile){.cpu = !method->reduces_on_gpu},
                                         .reducer =
                                             method->reduces_on_gpu && !needs_library ? REDUCER_GPU : REDUCER_USUAL};
    struct platform platform = method->platform;
    struct path path = path_of_backend(&request, &platform);
    if (needs_library)
        path = (path_needs_host(is_own_exchange, wire) ? path_through_host : path_of_schedules)(&request, &platform);
    path_charge(&request, &path, &method->plan->layout, &platform);
    return platform;
}

enum status method_request(const chorale_method *method, uint64_t steps, struct profile *profile,
                           struct sim_train_request *request)
{
    const char *missing = steps == 0                         ? "the number of steps"
                          : method->platform.name[0] == '\0' ? "a platform"
                          : method->pass_s == 0              ? "the time of a forward and backward pass"
                                                             : nullptr;
    if (missing != nullptr)
        return fail(STATUS_USAGE, "%s: simulating time needs %s: add that option", method->facts.method, missing);
    if (steps > INT_MAX)
        return fail(STATUS_REFUSED, "%s: the steps are too many to simulate: use at most %d", method->facts.method,
                    INT_MAX);
    *profile = (struct profile){.parameters = method->facts.count, .affine = true, .fixed_s = method->pass_s};
    *request = (struct sim_train_request){.network = {.platform = &method->charged,
                                                      .segment = DEFAULT_SEGMENT,
                                                      .overlap_reduction = true,
                                                      .wire = method->encoding.wire},
                                          .spec = &method->plan->spec,
                                          .profile = profile,
                                          .tensor = method->tensor,
                                          .tensors = method->tensors,
                                          .workers = method->facts.workers,
                                          .batch = 1,
                                          .steps = (int)steps,
                                          .seed = method->plan->seed,
                                          .bucket = BUCKET_WHOLE,
                                          .inject = &method->inject};
    return STATUS_OK;
}

static enum status run_clock(chorale_method *method, uint64_t steps)
{
    struct profile profile;
    struct sim_train_request request;
    TRY(method_request(method, steps, &profile, &request));
    sim_clock_release(&method->clock);
    return sim_clock_run(&request, &method->clock);
}

/* Count the steps that are complete before any worker exceeds `passes` passes. */
static uint64_t steps_within(const struct meetings *list, uint64_t passes)
{
    for (const struct meetings_entry *entry = list->entry; entry < list->entry + list->entries; entry++)
        if (entry->kind == ENTRY_PASS && entry->batch >= passes)
            return entry->passes / (uint64_t)list->workers;
    return list->steps;
}

static enum status simulate_meetings(chorale_method *method, uint64_t passes)
{
    uint64_t steps = passes;
    do {
        TRY(run_clock(method, steps));
        steps = steps_within(method->clock.meetings, passes);
        if (steps == 0)
            return fail(STATUS_REFUSED, "%s: a worker's loop ends within the first step: use more steps",
                        method->facts.method);
    } while (steps < method->clock.steps);
    return STATUS_OK;
}

static enum status recall_meetings(chorale_method *method, const char *text, uint64_t passes)
{
    struct meetings *list;
    TRY(meetings_parse(text, "meetings", method->plan, 0, &list));
    const enum status status = sim_clock_recall(list, &method->clock);
    method->clock.meetings = list;
    if (passes > 0 && steps_within(list, passes) < list->steps)
        return fail(STATUS_USAGE, "meetings: a worker makes more than %llu iterations: use the steps of the stored run",
                    (unsigned long long)passes);
    return status;
}

enum status method_list_meetings(chorale_method *method, const char *text)
{
    const uint64_t passes = method->facts.steps;
    TRY(text != nullptr ? recall_meetings(method, text, passes) : simulate_meetings(method, passes));
    meetings_text(method->clock.meetings, &method->meetings);
    method->facts.meetings = text_string(&method->meetings);
    method->facts.steps = method->clock.steps;
    return text_check(&method->meetings);
}

void method_read_clock(const struct sim_clock *clock, double *seconds, double *bytes)
{
    for (uint64_t row = 0; row <= clock->steps; row++) {
        seconds[row] = sim_clock_time(clock, row);
        bytes[row] = (double)clock->bytes[row] / clock->workers;
    }
}

int chorale_method_times(chorale_method *method, double *seconds, double *bytes)
{
    if (method->clock.steps == 0)
        TRY(run_clock(method, method->facts.steps));
    method_read_clock(&method->clock, seconds, bytes);
    return STATUS_OK;
}
