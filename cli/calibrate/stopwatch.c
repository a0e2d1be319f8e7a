/* stopwatch.c - times allreduce calls for a given duration, so that slow links take no longer than fast ones. */
#include <math.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/sort.h"
#include "cli/calibrate/calibrate.h"
#include "cli/worker/retake.h"
#include "sim/fit/schedules.h"

struct sim_request stopwatch_network(const struct stopwatch *watch, const struct platform *platform)
{
    return (struct sim_request){.platform = platform,
                                .layout = &watch->worker.layout,
                                .segment = comm_segment(watch->worker.comm),
                                .overlap_reduction = true,
                                .wire = watch->wire};
}

/* The first element carries each worker's vote to stop, so that all make the same number of calls. */
static enum status call_for(struct collective *collective, float *vector, double seconds, struct lap *lap)
{
    const double began = clock_seconds();
    double now = began, latest_s = 0, total_s = 0;
    int calls = 0;
    lap->least_s = INFINITY;
    do {
        const double before = now;
        vector[0] = before - began + latest_s >= seconds;
        TRY(collective_start(collective, vector, vector));
        TRY(collective_wait(collective));
        now = clock_seconds();
        latest_s = now - before;
        lap->least_s = fmin(lap->least_s, latest_s);
        if (vector[0] > 0 || before - began >= seconds / 3) {
            total_s += latest_s;
            calls++;
        }
    } while (vector[0] == 0);
    lap->mean_s = total_s / calls;
    return STATUS_OK;
}

static enum status time_lap(const struct stopwatch *watch, struct group group, const char *spec, size_t bytes,
                            double seconds, struct lap *lap)
{
    const struct worker *worker = &watch->worker;
    struct collective_request request = {.team = comm_world(worker->comm),
                                         .name = spec,
                                         .count = (bytes + sizeof(float) - 1) / sizeof(float),
                                         .dtype = DTYPE_F32,
                                         .op = REDUCE_SUM,
                                         .wire = watch->wire};
    struct collective *collective = nullptr;
    struct shape *shape = nullptr;
    struct layout flat = {};
    struct spec parsed;
    enum status status;
    *lap = (struct lap){};
    if (group.ranks != nullptr && group.count == 0)
        return job_barrier(worker->job);
    TRY(spec_parse(spec, &parsed));
    if (group.ranks != nullptr) {
        TRY_TO(done, layout_flat(group.count, &flat));
        TRY_TO(done, team_create(worker->comm, group.ranks, group.count, &request.team));
    }
    TRY_TO(done, spec_shape(&parsed, group.ranks != nullptr ? &flat : &worker->layout, 0, request.count, &shape));
    request.shape = shape;
    TRY_TO(done, collective_create(&request, &collective));
    TRY_TO(done, job_barrier(worker->job));
    status = call_for(collective, watch->vector, seconds, lap);
done:
    collective_destroy(collective);
    team_destroy(request.team);
    shape_destroy(shape);
    layout_release(&flat);
    spec_release(&parsed);
    return status;
}

enum status stopwatch_time(const struct stopwatch *watch, struct group group, const char *spec, size_t bytes,
                           double seconds, struct lap *lap)
{
    struct retake retake = {};
    do {
        retake_begin(&retake);
        TRY(time_lap(watch, group, spec, bytes, seconds, lap));
        TRY(retake_end(&retake, watch->worker.job));
    } while (retake.is_due);
    return STATUS_OK;
}

static enum status add_slowest(const struct stopwatch *watch, double seconds, struct samples *samples)
{
    TRY(job_reduce(watch->worker.job, &seconds, 0, 1));
    samples->seconds[samples->count++] = seconds;
    qsort(samples->seconds, (size_t)samples->count, sizeof(double), compare_doubles);
    return STATUS_OK;
}

enum status stopwatch_sample(const struct stopwatch *watch, struct group group, const char *spec, size_t bytes,
                             double seconds, struct samples *samples)
{
    struct lap lap;
    TRY(stopwatch_time(watch, group, spec, bytes, seconds, &lap));
    return add_slowest(watch, lap.mean_s, samples);
}

static enum status time_buckets(const struct stopwatch *watch, struct collective **bucket, size_t count,
                                struct samples *samples)
{
    struct retake retake = {};
    double seconds = 0;
    do {
        retake_begin(&retake);
        TRY(job_barrier(watch->worker.job));
        const double began = clock_seconds();
        for (size_t b = 0; b < TIMED_BUCKETS; b++)
            TRY(collective_start(bucket[b], watch->vector + b * count, watch->vector + b * count));
        for (size_t b = 0; b < TIMED_BUCKETS; b++)
            TRY(collective_wait(bucket[b]));
        seconds = clock_seconds() - began;
        TRY(retake_end(&retake, watch->worker.job));
    } while (retake.is_due);
    return add_slowest(watch, seconds, samples);
}

enum status stopwatch_sample_buckets(const struct stopwatch *watch, const char *spec, size_t bytes,
                                     struct samples *samples)
{
    struct collective_request request = {.team = comm_world(watch->worker.comm),
                                         .name = spec,
                                         .count = schedules_bucket_count(bytes),
                                         .dtype = DTYPE_F32,
                                         .op = REDUCE_SUM};
    struct collective *bucket[TIMED_BUCKETS] = {};
    struct shape *shape = nullptr;
    struct spec parsed;
    enum status status;
    TRY(spec_parse(spec, &parsed));
    TRY_TO(done, spec_shape(&parsed, &watch->worker.layout, 0, request.count, &shape));
    request.shape = shape;
    for (size_t b = 0; b < TIMED_BUCKETS; b++)
        TRY_TO(done, collective_create(&request, &bucket[b]));
    status = time_buckets(watch, bucket, request.count, samples);
done:
    for (size_t b = 0; b < TIMED_BUCKETS; b++)
        collective_destroy(bucket[b]);
    shape_destroy(shape);
    spec_release(&parsed);
    return status;
}

double samples_median(const struct samples *samples)
{
    return samples->seconds[(samples->count - 1) / 2];
}
