/* formats.c - times the wire formats, through the functions that a collective calls. */
#include <math.h>
#include <stdlib.h>

#include "algos/plan/spec_shape.h"
#include "algos/plan/traffic.h"
#include "base/clock.h"
#include "base/rng.h"
#include "cli/calibrate/calibrate.h"
#include "comm/engine/wire_state.h"
#include "sim/fit/schedules.h"

enum { REPEATS = 3, SCALE_RUN = 64 };
enum pass { PASS_SEND, PASS_RECEIVE, PASS_ROUND, PASSES };

/* One format, and a vector of whole segments. */
struct trial {
    struct wire_state *state;
    struct wire_pages pages; /* only for a format with pages */
    const float *values;
    float *results;
    unsigned char *messages; /* one for each segment, at the place of its values */
    size_t count;
};

/* Like gradients, the values are normally distributed, with a scale that changes from run to run. */
static void fill(float *values, size_t count)
{
    for (size_t at = 0; at + SCALE_RUN <= count; at += SCALE_RUN)
        rng_fill_normal(values + at, SCALE_RUN, 1e-2 * exp(rng_normal(0, at)), at + 1);
}

static enum status pass_segment(const struct trial *trial, enum pass pass, size_t at)
{
    struct wire_state *state = trial->state;
    const struct wire_format *format = &state->format;
    const size_t count = state->segment;
    const struct span span = {.storage = STORAGE_VECTOR, .offset = at, .count = count};
    const uint8_t coding = CODING_BYTES | CODING_MEASURES | (pass == PASS_ROUND ? CODING_KEEPS : 0);
    const struct action action = {.op = {.coding = coding}, .src = span, .dst = span};
    unsigned char *message = trial->messages + at * sizeof(float);
    const float *values = trial->values + at;
    const bool has_pages = wire_format_has_pages(format);
    if (pass == PASS_RECEIVE) /* A reduction decodes into the cache. */
        return wire_format_decode(format, message, wire_format_bound(format, count), trial->results, count);
    if (pass == PASS_ROUND)
        return has_pages ? wire_pages_round(&trial->pages, &action, at, values, trial->results + at)
                         : wire_state_round(state, trial->results + at, values, at, count);
    if (has_pages)
        (void)wire_pages_send(&trial->pages, &action, at, values, message);
    else
        (void)wire_state_encode(state, wire_format_by_element(format) ? values : trial->results + at, at, count,
                                message);
    return STATUS_OK;
}

static double rounded(double s_per_byte)
{
    constexpr double RESOLUTION = 1e-12; /* Further digits are noise. */
    return RESOLUTION * round(s_per_byte / RESOLUTION);
}

/* Disturbances only add time, so the fastest repetition counts. */
static enum status time_pass(const struct trial *trial, enum pass pass, double *s_per_byte)
{
    double least_s = INFINITY;
    for (int repeat = 0; repeat < REPEATS; repeat++) {
        const double start_s = clock_seconds();
        for (size_t at = 0; at < trial->count; at += trial->state->segment)
            TRY(pass_segment(trial, pass, at));
        least_s = fmin(least_s, clock_seconds() - start_s);
    }
    *s_per_byte = rounded(least_s / (double)(trial->count * sizeof(float)));
    return STATUS_OK;
}

static enum status time_format(struct trial trial, const struct wire_request *request, struct coding_costs *costs)
{
    enum status status;
    TRY_TO(done, wire_state_create(request, 0, DEFAULT_SEGMENT, &trial.state));
    if (wire_format_has_pages(request->wire))
        TRY_TO(done, wire_state_open_pages(trial.state, request, 0, &trial.pages));
    trial.count -= trial.count % trial.state->segment;
    /* A format with segments sends the values that it has rounded, which top-k need not search again. */
    TRY_TO(done, time_pass(&trial, PASS_ROUND, &costs->round_s_per_byte));
    TRY_TO(done, time_pass(&trial, PASS_SEND, &costs->send_s_per_byte));
    TRY_TO(done, time_pass(&trial, PASS_RECEIVE, &costs->receive_s_per_byte));
done:
    wire_state_destroy(trial.state);
    return status;
}

/* all-pairs suits every format, and only its state is needed. */
static enum status add_format(struct trial trial, const struct codec *codec, struct codings *codings)
{
    struct wire_format format = {};
    struct layout layout = {};
    struct spec spec = {};
    struct shape *shape = nullptr;
    struct coding_costs costs = {};
    enum status status;
    TRY_TO(done, wire_format_open(codec, nullptr, &format));
    TRY_TO(done, layout_groups(2, 1, &layout));
    TRY_TO(done, spec_parse("all-pairs", &spec));
    TRY_TO(done, spec_shape_paged(&spec, &(struct shape_request){.layout = &layout, .count = trial.count},
                                  page_rules_of(&format), &shape));
    const struct wire_request request = {
        .shape = shape, .count = trial.count, .dtype = DTYPE_F32, .op = REDUCE_SUM, .wire = &format};
    TRY_TO(done, time_format(trial, &request, &costs));
    status = codings_add(codings, codec->name, costs);
done:
    shape_destroy(shape);
    spec_release(&spec);
    layout_release(&layout);
    wire_format_release(&format);
    return status;
}

enum status formats_measure(size_t bytes, struct codings *codings)
{
    struct region memory = {};
    struct trial trial = {.count = bytes / sizeof(float)};
    float *values;
    size_t codecs;
    const struct codec *const *catalogue = codec_catalogue(&codecs);
    enum status status;
    TRY_TO(done, NEW_IN(&memory, values, trial.count));
    TRY_TO(done, NEW_IN(&memory, trial.results, trial.count));
    TRY_TO(done, NEW_IN(&memory, trial.messages, bytes));
    fill(values, trial.count);
    trial.values = values;
    for (size_t i = 0; i < codecs; i++)
        if ((catalogue[i]->traits & CODEC_LOSSLESS) == 0)
            TRY_TO(done, add_format(trial, catalogue[i], codings));
done:
    region_release(&memory);
    return status;
}

/* ---- the network's share of the processor ---- */

static enum status predict_ring(const struct stopwatch *watch, const struct platform *platform, size_t bytes,
                                double *seconds)
{
    const struct sim_request network = stopwatch_network(watch, platform);
    return schedules_predict(&network, "ring", bytes, seconds);
}

/* TCP copies each byte on the core that also encodes it. That shows only where encoding takes a good part of the time,
 * and it cannot exceed the link's own time per byte. */
static enum status fit_network(const struct stopwatch *watch, size_t bytes, double measured_s,
                               struct platform *platform)
{
    constexpr double CLEAR_EXCESS = 1.1;
    constexpr double LEAST_CODING_SHARE = 0.25;
    constexpr int HALVINGS = 10;
    struct platform without_links = *platform;
    double predicted_s, coding_s, low = 0, high = platform->inter.seconds_per_byte;
    platform_scale_network(&without_links, 0, 0);
    TRY(predict_ring(watch, &without_links, bytes, &coding_s));
    TRY(predict_ring(watch, platform, bytes, &predicted_s));
    if (measured_s < CLEAR_EXCESS * predicted_s || coding_s < LEAST_CODING_SHARE * measured_s)
        return STATUS_OK;
    for (int k = 0; k < HALVINGS; k++) {
        platform->codings.network_s_per_byte = (low + high) / 2;
        TRY(predict_ring(watch, platform, bytes, &predicted_s));
        if (predicted_s < measured_s)
            low = platform->codings.network_s_per_byte;
        else
            high = platform->codings.network_s_per_byte;
    }
    platform->codings.network_s_per_byte = rounded(low);
    return STATUS_OK;
}

enum status formats_measure_network(struct stopwatch *watch, size_t bytes, struct platform *platform)
{
    constexpr double LAP_S = 0.1;
    struct wire_format half = {};
    struct samples samples = {};
    enum status status;
    TRY(wire_format_parse("f16", &half));
    watch->wire = &half;
    for (int repeat = 0; repeat < REPEATS; repeat++)
        TRY_TO(done, stopwatch_sample(watch, (struct group){}, "ring", bytes, LAP_S, &samples));
    if (job_rank(watch->worker.job) == 0)
        status = fit_network(watch, bytes, samples_median(&samples), platform);
done:
    watch->wire = nullptr;
    wire_format_release(&half);
    return status;
}
