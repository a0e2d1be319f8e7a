/* usage.c - each resource has a histogram of its busy time. The duration is not known in advance, so a histogram
 * doubles the width of its bins whenever a booking ends beyond them. */
#include "sim/usage.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

constexpr int BINS = 64;
constexpr double SHORTEST_S = 1e-18; /* Shorter times count as 0. */
constexpr double SIMILAR_USE =
    0.1234; /* Shares that differ less form one stage. It is no round number, so that ties are rare. */
constexpr double EQUALLY_BUSY =
    1e-3; /* Among resources whose busy times differ by less than this share, the first counts. */

struct histogram {
    double bins_per_s; /* a power of two */
    double busy_s[BINS];
};

struct usage_log {
    size_t first[USAGE_KINDS + 1]; /* the first resource of each kind */
    struct histogram **histogram;  /* NULL for a resource without bookings */
    struct region histograms;
    double end_s; /* of the last booking */
    bool lacks_memory;
};

static size_t resources_of(enum usage_kind kind, const struct platform *platform, const struct layout *layout)
{
    switch (kind) {
    case USAGE_NODE_OUT:
    case USAGE_SITE_OUT:
    case USAGE_NODE_IN:
    case USAGE_SITE_IN:
        return (size_t)layout->nodes;
    case USAGE_PAIR:
        return (size_t)platform->unequal.pairs;
    default:
        return (size_t)layout->workers;
    }
}

enum status usage_log_create(const struct platform *platform, const struct layout *layout, struct usage_log **log)
{
    TRY(NEW(*log, 1));
    size_t *first = (*log)->first;
    for (int kind = 0; kind < USAGE_KINDS; kind++)
        first[kind + 1] = first[kind] + resources_of((enum usage_kind)kind, platform, layout);
    const enum status status = NEW((*log)->histogram, first[USAGE_KINDS]);
    if (status < 0) {
        free(*log);
        *log = nullptr;
    }
    return status;
}

void usage_log_destroy(struct usage_log *log)
{
    if (log == nullptr)
        return;
    region_release(&log->histograms);
    free(log->histogram);
    free(log);
}

void usage_log_clear(struct usage_log *log)
{
    if (log == nullptr)
        return;
    region_release(&log->histograms);
    log->end_s = 0;
    for (size_t i = 0; i < log->first[USAGE_KINDS]; i++)
        log->histogram[i] = nullptr;
}

/* ---- bookings ---- */

/* Return the finest scale whose bins reach beyond `end_s`. */
static double scale_for(double end_s)
{
    int exponent;
    (void)frexp(end_s, &exponent);
    return ldexp(BINS, -exponent);
}

static void widen(struct histogram *histogram)
{
    for (size_t bin = 0; bin < BINS / 2; bin++)
        histogram->busy_s[bin] = histogram->busy_s[2 * bin] + histogram->busy_s[2 * bin + 1];
    memset(histogram->busy_s + BINS / 2, 0, sizeof histogram->busy_s / 2);
    histogram->bins_per_s /= 2;
}

static void book(struct usage_log *log, size_t resource, double begin_s, double seconds, double share)
{
    const double end_s = begin_s + seconds;
    const bool takes_time = end_s > begin_s && end_s > SHORTEST_S && isfinite(end_s);
    if (!takes_time)
        return;
    if (log->histogram[resource] == nullptr) {
        if (NEW_IN(&log->histograms, log->histogram[resource], 1) < 0) {
            log->lacks_memory = true;
            return;
        }
        log->histogram[resource]->bins_per_s = scale_for(end_s);
    }
    if (end_s > log->end_s)
        log->end_s = end_s;
    struct histogram *histogram = log->histogram[resource];
    while (end_s * histogram->bins_per_s >= BINS)
        widen(histogram);
    const int last = (int)(end_s * histogram->bins_per_s);
    for (int bin = (int)(begin_s * histogram->bins_per_s); bin < last; bin++) {
        const double border_s = (bin + 1) / histogram->bins_per_s;
        histogram->busy_s[bin] += share * (border_s - begin_s);
        begin_s = border_s;
    }
    histogram->busy_s[last] += share * (end_s - begin_s);
}

void usage_log_hop(struct usage_log *log, size_t resource, double begin_s, double seconds)
{
    if (log != nullptr)
        book(log, resource, begin_s, seconds, 1);
}

void usage_log_worker(struct usage_log *log, enum usage_kind kind, int worker, double begin_s, double seconds,
                      double share)
{
    if (log != nullptr)
        book(log, log->first[kind] + (size_t)worker, begin_s, seconds, share);
}

/* ---- the summary ---- */

/* Returns NULL if no resource of this kind was used. */
static struct histogram *busiest_of(const struct usage_log *log, int kind)
{
    struct histogram *busiest = nullptr;
    double most_s = 0;
    for (size_t i = log->first[kind]; i < log->first[kind + 1]; i++) {
        double busy_s = 0;
        for (int bin = 0; log->histogram[i] != nullptr && bin < BINS; bin++)
            busy_s += log->histogram[i]->busy_s[bin];
        if (busy_s > most_s * (1 + EQUALLY_BUSY)) {
            busiest = log->histogram[i];
            most_s = busy_s;
        }
    }
    return busiest;
}

/* Make a stage of each bin, and return their number. */
static int list_bins(struct usage_log *log, double duration_s, struct usage_stage *stage)
{
    const double bins_per_s = scale_for(duration_s * (1 + 1e-9)); /* A booking's end may be rounded up. */
    const int bins = (int)ceil(duration_s * bins_per_s);
    for (int bin = 0; bin < bins; bin++)
        stage[bin] = (struct usage_stage){.seconds = fmin(1 / bins_per_s, duration_s - bin / bins_per_s)};
    for (int kind = 0; kind < USAGE_KINDS; kind++) {
        struct histogram *histogram = busiest_of(log, kind);
        if (histogram == nullptr)
            continue;
        while (histogram->bins_per_s > bins_per_s)
            widen(histogram);
        double surplus_s = 0; /* Hops with different latencies can overfill a bin. */
        for (int bin = 0; bin < bins; bin++) {
            const double due_s = surplus_s + histogram->busy_s[bin];
            stage[bin].busy[kind] = fmin(1, due_s / stage[bin].seconds);
            surplus_s = fmax(0, due_s - stage[bin].seconds);
        }
    }
    return bins;
}

static bool are_similar(const struct usage_stage *a, const struct usage_stage *b, double tolerance)
{
    for (int kind = 0; kind < USAGE_KINDS; kind++)
        if (fabs(a->busy[kind] - b->busy[kind]) > tolerance)
            return false;
    return true;
}

static void extend(struct usage_stage *stage, const struct usage_stage *next)
{
    const double seconds = stage->seconds + next->seconds;
    for (int kind = 0; kind < USAGE_KINDS; kind++)
        stage->busy[kind] = (stage->busy[kind] * stage->seconds + next->busy[kind] * next->seconds) / seconds;
    stage->seconds = seconds;
}

/* Returns the new number of stages. */
static int join_similar(struct usage_stage *stage, int stages, double tolerance)
{
    int last = 0;
    for (int i = 1; i < stages; i++) {
        if (are_similar(&stage[last], &stage[i], tolerance))
            extend(&stage[last], &stage[i]);
        else
            stage[++last] = stage[i];
    }
    return last + 1;
}

enum status usage_summarise(struct usage_log *log, double duration_s, struct usage *usage)
{
    struct usage_stage stage[BINS];
    if (log->lacks_memory)
        return fail(STATUS_NO_MEMORY, "out of memory for the simulation: use fewer workers");
    const double used_s = fmin(log->end_s, duration_s);
    *usage = (struct usage){.stages = 1, .stage[0].seconds = duration_s};
    if (used_s <= SHORTEST_S)
        return STATUS_OK;
    int stages = list_bins(log, used_s, stage);
    int attempt = 1;
    do
        stages = join_similar(stage, stages, SIMILAR_USE * attempt++);
    while (stages >= USAGE_STAGES_MOST);
    stage[stages++] = (struct usage_stage){.seconds = duration_s - used_s}; /* No queue hides the last latency. */
    usage->stages = stages;
    memcpy(usage->stage, stage, (size_t)stages * sizeof *stage);
    return STATUS_OK;
}

double usage_busiest_s(const struct usage *usage)
{
    double most_s = 0;
    for (int kind = 0; kind < USAGE_KINDS; kind++) {
        double busy_s = 0;
        for (int i = 0; i < usage->stages; i++)
            busy_s += usage->stage[i].busy[kind] * usage->stage[i].seconds;
        most_s = fmax(most_s, busy_s);
    }
    return most_s;
}
