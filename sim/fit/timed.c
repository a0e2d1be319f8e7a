/* timed.c - gives single schedules the costs that explain their measured times (schedules.h). */
#include <math.h>

#include "sim/fit/schedules.h"

enum status schedules_predict(const struct sim_request *network, const char *spec, size_t bytes, double *seconds)
{
    const size_t count = (bytes + sizeof(float) - 1) / sizeof(float);
    struct sim_result result = {0};
    struct shape *shape = NULL;
    struct spec parsed;
    TRY(spec_parse(spec, &parsed));
    enum status status = spec_shape(&parsed, network->layout, 0, count, &shape);
    if (status >= 0)
        status = sim_time(network, shape, count, sizeof(float), &result);
    *seconds = result.time_s;
    shape_destroy(shape);
    spec_release(&parsed);
    return status;
}

/* The times are scaled first. The winner must need no negative cost, and a delay that hits all timed schedules alike
 * must not favour the untimed ones. */
enum status schedules_fit_extras(const struct sim_request *network, size_t bytes, const double *seconds,
                                 struct platform *platform, struct text *report)
{
    struct timed_schedule *timed = platform->measured.timed;
    const int count = platform->measured.timed_count;
    double plain_s[TIMED_MOST] = {0}, doubled_s[TIMED_MOST] = {0}, least = INFINITY;
    int best = 0;
    for (int i = 0; i < count; i++) {
        timed[i].extra = 0;
        TRY(schedules_predict(network, timed[i].spec, bytes, &plain_s[i]));
        timed[i].extra = 1;
        TRY(schedules_predict(network, timed[i].spec, bytes, &doubled_s[i]));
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
