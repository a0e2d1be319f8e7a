/* calibrate_job.c - see calibrate_job.h. Each pass times all rows once more, and fits a platform to their medians. */
#include "cli/calibrate/calibrate_job.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/output.h"
#include "cli/calibrate/calibrate.h"
#include "cli/calibrate/calibrate_logs.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "comm/bootstrap/together.h"
#include "sim/fit/schedules.h"

constexpr size_t LARGEST = (size_t)32 << 20; /* bytes; beyond the cache */
constexpr size_t STREAM = (size_t)256 << 10; /* bytes; such a vector outlasts the burst that a rate limiter lets pass */
constexpr size_t FORMAT_BYTES = (size_t)16 << 20;
constexpr double ROW_S = 0.015;     /* for each row in each pass */
constexpr double LONG_S = 0.03;     /* No larger vector follows a call whose bytes take this long. */
constexpr double PAIR_S = 0.02;     /* A pair's vector takes the job's ring this long. */
constexpr double RACE_S = 0.15;     /* The race's vector takes the job's ring this long. */
constexpr double STABLE = 0.05;     /* A pass may change the predicted times by this fraction on average. */
constexpr double DEADLINE_S = 20.0; /* No pass after the first PASSES_LEAST starts later than this. */
enum { SIZES_MOST = 24, PASSES_LEAST = 3 };

/* ring separates latency and bandwidth, rd adds reductions, and circulant sends to several nodes. A slow network hides
 * the link within a node, so the largest node also runs alone. */
static const struct {
    const char *spec;
    bool alone;
} series[] = {{"ring", false},      {"rhd", false}, {"rd", false}, {"hierarchical", false},
              {"circulant", false}, {"ring", true}, {"rd", true}};
enum { SERIES = countof(series) };

struct calibration {
    const struct option_values *options;
    struct stopwatch watch;
    size_t smallest, largest;
    int node_ranks[WORKERS_MOST], node_workers; /* of the largest node */
    struct group node;
    struct samples samples[SERIES][SIZES_MOST];
    int sizes[SERIES];                      /* how many the latest pass has timed */
    double predicted_s[SERIES][SIZES_MOST]; /* by the latest fit, or 0 */
    struct flow_rates rates;
    struct text slow; /* the report on nodes and pairs */
};

/* The smallest vectors all show the same latency, so few of them suffice. */
static size_t size_at(const struct calibration *c, int k)
{
    size_t bytes = c->smallest;
    while (k-- > 0)
        bytes *= bytes < 512 ? 16 : 4;
    return bytes;
}

static void find_largest_node(struct calibration *c)
{
    const struct layout *layout = &c->watch.worker.layout;
    const int mine = layout->node_of[job_rank(c->watch.worker.job)];
    for (int node = 0; node < layout->nodes; node++) {
        int ranks[WORKERS_MOST], count = 0;
        for (int r = 0; r < layout->workers && count < WORKERS_MOST; r++)
            if (layout->node_of[r] == node)
                ranks[count++] = r;
        if (count <= c->node_workers)
            continue;
        memcpy(c->node_ranks, ranks, sizeof ranks);
        c->node_workers = count;
        c->node = (struct group){c->node_ranks, node == mine ? count : 0};
    }
}

/* Without --largest, sizes rise only until the bytes outweigh the latencies and take long. */
static enum status measure_series(struct calibration *c, int s, struct measurements *list)
{
    const struct layout *layout = &c->watch.worker.layout;
    const bool alone = series[s].alone;
    bool enough = alone && (layout->nodes == 1 || c->node_workers == 1);
    for (int k = 0; !enough && k < SIZES_MOST && size_at(c, k) <= c->largest; k++) {
        struct measurement row = {.workers = alone ? c->node_workers : layout->workers,
                                  .nodes = alone ? 1 : layout->nodes,
                                  .bytes = size_at(c, k),
                                  .in_place_s = NAN,
                                  .layout = alone ? nullptr : layout};
        TRY(stopwatch_sample(&c->watch, alone ? c->node : (struct group){}, series[s].spec, row.bytes, ROW_S,
                             &c->samples[s][k]));
        (void)snprintf(row.allreduce, sizeof row.allreduce, "%s", series[s].spec);
        row.time_s = samples_median(&c->samples[s][k]);
        TRY(GROW(list->row, list->capacity, list->count + 1));
        list->row[list->count++] = row;
        c->sizes[s] = k + 1;
        enough = !option_given(c->options, "largest") && row.bytes >= STREAM &&
                 row.time_s > LONG_S + 8 * samples_median(&c->samples[s][0]);
    }
    return STATUS_OK;
}

/* Return the vector whose bytes take the job's ring `seconds`. */
static size_t bytes_for(const struct calibration *c, double seconds)
{
    const int last = c->sizes[0] - 1;
    const double last_s = samples_median(&c->samples[0][last]);
    const double bytes_s = fmax(last_s - samples_median(&c->samples[0][0]), last_s / 2);
    return (size_t)fmin(fmax((double)size_at(c, last) * seconds / bytes_s, STREAM), (double)c->largest) / 1024 * 1024;
}

/* Fit a platform that has the slow nodes of `known`. *change is the mean change of the job's predicted times. */
static enum status fit(struct calibration *c, const struct measurements *list, const struct platform *known,
                       struct platform *platform, struct text *report, double *change)
{
    const struct sim_request network = stopwatch_network(&c->watch, platform);
    double sum = 0, count = 0;
    *platform = *known;
    limits_enter(&c->rates, platform);
    TRY(calibrate_platform(list, c->options, platform, report));
    for (int s = 0; s < SERIES && !series[s].alone; s++)
        for (int k = 0; k < c->sizes[s]; k++, count++) {
            const double before_s = c->predicted_s[s][k];
            TRY(schedules_predict(&network, series[s].spec, size_at(c, k), &c->predicted_s[s][k]));
            sum += fabs(before_s / c->predicted_s[s][k] - 1);
        }
    *change = sum / count;
    return STATUS_OK;
}

static enum status measure(struct calibration *c, struct measurements *list, struct platform *platform,
                           struct text *report)
{
    struct job *job = c->watch.worker.job;
    const int nodes = c->watch.worker.layout.nodes;
    const uint64_t deadline = deadline_after(DEADLINE_S);
    const bool rows_only = option_flag(c->options, "rows"), streams = c->largest >= STREAM && !rows_only;
    const bool fits = job_rank(job) == 0 && !rows_only;
    struct platform known = {};
    double change = 0;
    int passes = 0;
    if (streams)
        TRY(limits_measure(&c->watch, c->options, &c->rates));
    limits_report(&c->rates, &c->slow);
    for (bool done = false; !done;) {
        list->count = 0;
        text_clear(report);
        for (int s = 0; s < SERIES; s++)
            TRY(measure_series(c, s, list));
        if (++passes == 2 && nodes > 2 && streams)
            TRY(pairs_measure(&c->watch, bytes_for(c, PAIR_S), &known, &c->slow));
        job_enter(job, JOB_COMPUTES_ALONE); /* The others wait without a deadline. */
        if (fits && passes + 1 >= PASSES_LEAST)
            TRY(fit(c, list, &known, platform, report, &change));
        job_enter(job, JOB_COMPUTES);
        done = passes >= PASSES_LEAST && (change <= STABLE || passes == SAMPLES_MOST || deadline_passed(deadline));
        TRY(job_broadcast(job, 0, &done, sizeof done));
    }
    if (nodes > 2 && !streams)
        text_add(&c->slow, "the pairs of nodes were not timed: that needs --largest=256K or more\n");
    text_addf(report, "the fit is %s after %d repetitions: the last one changed its times by %.0f %%%s\n%s",
              change <= STABLE ? "stable" : "NOT stable", passes, 100 * change,
              change <= STABLE ? "" : "; calibrate again when hosts and network are idle", text_string(&c->slow));
    if (nodes > 1 && streams)
        TRY(race_run(&c->watch, bytes_for(c, RACE_S), platform, report));
    if (streams) /* All workers do this at once, as they do in a collective. */
        TRY(formats_measure(c->largest < FORMAT_BYTES ? c->largest : FORMAT_BYTES, &platform->codings));
    if (nodes > 1 && streams)
        TRY(formats_measure_network(&c->watch, bytes_for(c, RACE_S), platform));
    return text_check(report);
}

int calibrate_job(const struct option_values *options, struct measurements *list, struct platform *platform,
                  struct text *report)
{
    struct calibration c = {.options = options,
                            .smallest = (size_t)fmax(8, (double)option_size(options, "smallest")),
                            .largest = option_given(options, "largest") ? option_size(options, "largest") : LARGEST};
    struct worker *worker = &c.watch.worker;
    const char *inject = option_text(options, "inject");
    void *vector = nullptr;
    enum status status;
    if (c.largest < c.smallest)
        return program_refuse(fail(STATUS_USAGE, "no size is between --smallest and --largest: widen the range"));
    TRY_TO(done, worker_open(options, 0, 0, &(struct accelerator){.name = "cpu"}, worker));
    if (job_rank(worker->job) == 0 && option_given(options, "out"))
        TRY_TO(done, output_check_new("--out", option_text(options, "out")));
    TRY_TO(done, comm_alloc(worker->comm, c.largest + sizeof(float), &vector));
    c.watch.vector = vector;
    list->tool = "chorale calibrate";
    list->segment = comm_segment(worker->comm);
    measurements_set_transport(list, comm_transport(worker->comm), inject);
    find_largest_node(&c);
    if (job_rank(worker->job) == 0)
        progress_begin(PROGRESS_REUSING, "calibrate: measuring %d workers", job_size(worker->job));
    status = measure(&c, list, platform, report);
    if (job_rank(worker->job) == 0)
        progress_end();
    list->count = job_rank(worker->job) == 0 ? list->count : 0;
done:
    text_release(&c.slow);
    return worker_close(worker, status);
}
