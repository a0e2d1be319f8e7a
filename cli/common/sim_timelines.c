/* sim_timelines.c - see sim_timelines.h. */
#include "cli/common/sim_timelines.h"

#include <math.h>

#include "base/memory.h"
#include "comm/exchange/timeline.h"

constexpr int INTERVALS_MOST = 1 << 22; /* of all workers; each takes about 100 bytes in a file */

struct intervals {
    struct region region;
    struct sim_interval *interval;
    size_t count, capacity;
    bool is_full;
};

static void keep_interval(void *context, const struct sim_interval *interval)
{
    struct intervals *kept = context;
    if (interval->worker >= SIM_TIMELINES_MOST || kept->is_full)
        return;
    kept->is_full =
        kept->count == INTERVALS_MOST || GROW_IN(&kept->region, kept->interval, kept->capacity, kept->count + 1) < 0;
    if (!kept->is_full)
        kept->interval[kept->count++] = *interval;
}

static void add_interval(struct timeline *timeline, const struct sim_interval *interval)
{
    static const char *const name[] = {[SIM_STEP] = "step", [SIM_FORWARD] = "forward", [SIM_BACKWARD] = "backward",
                                       [SIM_WAIT] = "wait", [SIM_SUM] = "sum",         [SIM_EXCHANGE] = "in flight"};
    const size_t row = interval->kind == SIM_EXCHANGE ? TIMELINE_BUCKETS + interval->slot : TIMELINE_STEPS;
    const uint64_t from_ns = (uint64_t)llround(interval->from_s * 1e9);
    const uint64_t to_ns = (uint64_t)llround(interval->to_s * 1e9);
    if (to_ns > from_ns)
        timeline_add(timeline, name[interval->kind], row, interval->step, from_ns, to_ns);
}

static enum status write_worker(const struct intervals *kept, const char *folder, int rank, int files)
{
    struct timeline *timeline;
    TRY(timeline_create(folder, rank, files, &timeline));
    timeline_mark_simulated(timeline);
    for (size_t i = 0; i < kept->count; i++)
        if (kept->interval[i].worker == rank)
            add_interval(timeline, &kept->interval[i]);
    const enum status status = timeline_write(timeline);
    timeline_destroy(timeline);
    return status;
}

enum status sim_train_with_timelines(const struct sim_train_request *request, const char *folder,
                                     struct sim_train_result *result)
{
    const int files = request->workers < SIM_TIMELINES_MOST ? request->workers : SIM_TIMELINES_MOST;
    struct intervals kept = {};
    struct sim_train_request traced = *request;
    traced.trace = (struct sim_trace){keep_interval, &kept};
    enum status status = sim_train(&traced, result);
    if (status >= 0 && kept.is_full)
        status =
            fail(STATUS_USAGE, "--trace: the timelines would be too long: simulate fewer steps, as with --steps=10");
    for (int rank = 0; status >= 0 && rank < files; rank++)
        status = write_worker(&kept, folder, rank, files);
    region_release(&kept.region);
    return status;
}
