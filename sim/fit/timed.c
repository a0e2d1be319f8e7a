/* timed.c - gives single schedules the costs that explain their measured times (schedules.h). */
#include <math.h>

#include "sim/fit/schedules.h"
#include "sim/usage.h"

typedef enum status timer(const struct sim_request *network, const struct shape *shape, size_t count,
                          struct sim_result *result);

static enum status predict(timer *simulate, const struct sim_request *network, const char *spec, size_t count,
                           double *seconds)
{
    struct sim_result result = {};
    struct shape *shape = nullptr;
    struct spec parsed;
    TRY(spec_parse(spec, &parsed));
    enum status status = spec_shape(&parsed, network->layout, 0, count, &shape);
    if (status >= 0)
        status = simulate(network, shape, count, &result);
    *seconds = result.time_s;
    shape_destroy(shape);
    spec_release(&parsed);
    return status;
}

static enum status time_alone(const struct sim_request *network, const struct shape *shape, size_t count,
                              struct sim_result *result)
{
    return sim_time(network, shape, count, sizeof(float), result);
}

enum status schedules_predict(const struct sim_request *network, const char *spec, size_t bytes, double *seconds)
{
    return predict(time_alone, network, spec, (bytes + sizeof(float) - 1) / sizeof(float), seconds);
}

static enum status time_buckets(const struct sim_request *network, const struct shape *shape, size_t count,
                                struct sim_result *result)
{
    struct sim_request logged = *network;
    struct usage usage;
    enum status status;
    TRY(usage_log_create(network->platform, network->layout, &logged.usage));
    TRY_TO(done, sim_schedule(&logged, shape, count, sizeof(float), nullptr, nullptr, result));
    TRY_TO(done, usage_summarise(logged.usage, result->time_s, &usage));
    result->time_s = fmax(result->time_s, TIMED_BUCKETS * usage_busiest_s(&usage));
done:
    usage_log_destroy(logged.usage);
    return status;
}

enum status schedules_predict_buckets(const struct sim_request *network, const char *spec, size_t bytes,
                                      double *seconds)
{
    return predict(time_buckets, network, spec, schedules_bucket_count(bytes), seconds);
}

/* The times are scaled first. The winner must need no negative cost, and a delay that hits all timed schedules alike
 * must not favour the untimed ones. */
enum status schedules_fit_extras(const struct sim_request *network, size_t bytes, const double *seconds,
                                 struct platform *platform, struct text *report)
{
    struct timed_schedule *timed = platform->measured.timed;
    const int count = platform->measured.timed_count;
    double plain_s[TIMED_MOST] = {}, doubled_s[TIMED_MOST] = {}, least = INFINITY;
    int best = 0;
    for (int i = 0; i < count; i++) {
        timed[i].extra = 0;
        TRY(schedules_predict_buckets(network, timed[i].spec, bytes, &plain_s[i]));
        timed[i].extra = 1;
        TRY(schedules_predict_buckets(network, timed[i].spec, bytes, &doubled_s[i]));
        least = fmin(least, seconds[i] / plain_s[i]);
        best = seconds[i] < seconds[best] ? i : best;
    }
    const double scale = fmin(seconds[best] / plain_s[best], fmax(1, least));
    for (int i = 0; i < count; i++) {
        const double missing_s = seconds[i] / scale - plain_s[i], slope_s = doubled_s[i] - plain_s[i];
        timed[i].extra = missing_s > 0 && slope_s > 0 ? round(1e3 * missing_s / slope_s) / 1e3 : 0;
    }
    text_addf(report,
              "%s was the fastest of %d close schedules at %zu KiB; their times count with --nodes=", timed[best].spec,
              count, bytes / 1024);
    layout_describe(network->layout, report);
    text_add(report, "\n");
    return STATUS_OK;
}
