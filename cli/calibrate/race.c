/* race.c - times the schedules between which chorale plan has to choose.
 *
 * Over TCP, two schedules that send the same bytes can differ by a quarter, depending on how their connections share a
 * link. No cost of the platform predicts that, so each close schedule gets a cost of its own (measured.h). */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/sort.h"
#include "cli/calibrate/calibrate.h"
#include "comm/bootstrap/together.h"
#include "sim/advice/estimate.h"
#include "sim/fit/schedules.h"

constexpr double HOPELESS =
    2.0; /* A schedule is not simulated if its closed form exceeds this multiple of the best one. */
constexpr double SEGMENTS_MOST = 1e6; /* Nor is it if that takes long. */
constexpr double CLOSE = 1.25;      /* A schedule runs if its simulated time is within this multiple of the best one. */
constexpr double BEHIND = 1.08;     /* It drops out if even its best time exceeds this multiple of the best median. */
constexpr double SHORTEST_S = 0.01; /* In a shorter call, the workers' unequal starts would decide. */
constexpr int ROUNDS_LEAST = 3;

struct race {
    struct timed_schedule runner[TIMED_MOST];
    int count;
};

static int by_estimate(const void *a, const void *b)
{
    return compare_doubles(&((const struct candidate *)a)->estimate_s, &((const struct candidate *)b)->estimate_s);
}

/* Keep plan's candidates for a single bucket, once for each schedule, and replace their closed forms by simulations. */
static enum status simulate_candidates(const struct sim_request *network, size_t bytes, struct candidates *list)
{
    const size_t count = list->count;
    double best_s = INFINITY;
    qsort(list->row, count, sizeof *list->row, by_estimate);
    list->count = 0;
    for (size_t i = 0; i < count; i++) {
        struct candidate next = list->row[i];
        bool wanted =
            next.overlap == OVERLAP_NONE && next.segments <= SEGMENTS_MOST && next.estimate_s <= HOPELESS * best_s;
        for (size_t k = 0; k < list->count; k++)
            wanted = wanted && list->row[k].schedule != next.schedule;
        if (!wanted)
            continue;
        best_s = fmin(best_s, next.estimate_s);
        TRY(schedules_predict_buckets(network, next.spec, bytes, &next.estimate_s));
        list->row[list->count++] = next;
    }
    qsort(list->row, list->count, sizeof *list->row, by_estimate);
    return STATUS_OK;
}

static enum status choose(const struct sim_request *network, size_t bytes, struct race *race)
{
    const struct profile model = {.parameters = bytes / sizeof(float), .affine = true};
    const struct advice_request request = {
        .train = {.network = *network, .profile = &model, .workers = network->layout->workers, .batch = 1},
        .wire = "f32"};
    struct candidates list = {};
    enum status status = candidates_list(&request, &list);
    if (status >= 0)
        status = simulate_candidates(network, bytes, &list);
    list.count = list.count > 0 && list.row[0].estimate_s >= SHORTEST_S ? list.count : 0;
    for (size_t i = 0; i < list.count && i < TIMED_MOST && list.row[i].estimate_s <= CLOSE * list.row[0].estimate_s;
         i++) {
        struct timed_schedule *runner = &race->runner[race->count++];
        (void)snprintf(runner->spec, sizeof runner->spec, "%.63s", list.row[i].spec);
        runner->hash = (uint32_t)list.row[i].schedule;
    }
    free(list.row);
    return status;
}

static enum status run_rounds(const struct stopwatch *watch, size_t bytes, const struct race *race, double *seconds)
{
    struct samples samples[TIMED_MOST] = {};
    for (int round = 0; round < SAMPLES_MOST; round++) {
        double best_s = INFINITY;
        for (int i = 0; round >= ROUNDS_LEAST && i < race->count; i++)
            best_s = fmin(best_s, seconds[i]);
        for (int i = 0; i < race->count; i++) {
            if (samples[i].seconds[0] <= BEHIND * best_s)
                TRY(stopwatch_sample_buckets(watch, race->runner[i].spec, bytes, &samples[i]));
            seconds[i] = samples_median(&samples[i]);
        }
    }
    return STATUS_OK;
}

enum status race_run(const struct stopwatch *watch, size_t bytes, struct platform *platform, struct text *report)
{
    const struct sim_request network = stopwatch_network(watch, platform);
    struct job *job = watch->worker.job;
    struct race race = {.count = 0};
    double seconds[TIMED_MOST] = {};
    job_enter(job, JOB_COMPUTES_ALONE); /* The others wait without a deadline. */
    /* The extra costs are charged to the link, so they cannot explain a time that another limit sets. */
    if (job_rank(job) == 0 && !platform_limits_bind(platform))
        TRY(choose(&network, bytes, &race));
    job_enter(job, JOB_COMPUTES);
    TRY(job_broadcast(job, 0, &race, sizeof race));
    if (race.count < 2)
        return STATUS_OK;
    TRY(run_rounds(watch, bytes, &race, seconds));
    if (job_rank(job) != 0)
        return STATUS_OK;
    memcpy(platform->measured.timed, race.runner, sizeof race.runner);
    platform->measured.timed_count = race.count;
    job_enter(job, JOB_COMPUTES_ALONE);
    return schedules_fit_extras(&network, bytes, seconds, platform, report);
}
