/* outcomes.c - see outcomes.h. */
#include "sim/outcomes.h"

#include <math.h>
#include <stdlib.h>

#include "algos/plan/plan_routes.h"
#include "algos/plan/traffic.h"
#include "sim/engine.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/work.h"

/* The cache should hold all buckets in all phases of a graph. Its entries grow with the number of workers. */
enum { CACHED_LEAST = 64, CACHED_MOST = 2048, CACHED_TIMES = 1 << 20 };
constexpr double TIME_GRAIN_S = 1e-12;  /* times closer than this count as equal */
constexpr double TIME_ROUNDING = 2e-15; /* the grain grows by this share of the simulated time, as rounding errors do */
/* The grain also grows by this share of the exchange's duration. Chunks that differ by one element shift workers by
 * nanoseconds. In a ring, such shifts would add up and hardly ever repeat. */
constexpr double DURATION_GRAIN = 1e-3;
/* From this many workers on, a ring's chunks all count as long as the longest, so that the fast engine can fold it. */
constexpr int EVEN_FROM = 512;

void outcomes_init(struct outcomes *outcomes, const struct sim_request *request, const struct method_plan *plan,
                   struct region *region)
{
    const size_t workers = (size_t)plan->layout.workers;
    *outcomes = (struct outcomes){.request = *request, .plan = plan, .region = region, .workers = workers};
    outcomes->request.layout = &plan->layout;
    outcomes->times = workers + sim_resources(request->platform, &plan->layout);
}

static bool is_library(const struct carrier *carrier)
{
    return carrier->mixing == nullptr && carrier->allreduce.kind == SPEC_EXTERNAL;
}

bool outcomes_is_call(const struct outcomes *outcomes, const struct carrier *carrier)
{
    return is_library(carrier) || (outcomes->as_library && carrier->mixing == nullptr);
}

/* ---- simulating ---- */

static bool is_evened(const struct shape *shape, size_t count)
{
    return shape->workers >= EVEN_FROM && count >= shape->chunks && shape_rotates(shape);
}

static enum status count_bytes(const struct outcomes *outcomes, const struct shape *shape, struct outcome *outcome)
{
    const struct encoding encoding = {outcomes->request.wire, outcomes->request.segment};
    const int counted = is_evened(shape, outcome->pattern.count) ? 1 : shape->workers;
    for (int r = 0; r < counted; r++)
        TRY(traffic_of_shape(shape, r, outcome->pattern.count, encoding, &outcome->sent[r]));
    for (int r = counted; r < shape->workers; r++)
        outcome->sent[r] = outcome->sent[0];
    return STATUS_OK;
}

/* Each worker copies the bucket from its device to the host, runs the schedule, and copies the result back. */
static enum status run_schedule(struct outcomes *outcomes, const struct shape *shape, struct usage_log *log,
                                struct outcome *outcome)
{
    struct sim_request request = outcomes->request;
    size_t count = outcome->pattern.count;
    const double copy_s = request.platform->copy_s_per_byte * (double)count * sizeof(float);
    if (request.events_most > 0 && outcomes->events >= request.events_most)
        return engine_refuse();
    request.events_most -= request.events_most > 0 ? outcomes->events : 0;
    request.port_free_s = outcome->after_s + outcomes->workers;
    request.all_adapters = outcomes_is_call(outcomes, outcome->pattern.carrier);
    request.out_of_place = outcome->pattern.out_of_place;
    request.usage = log;
    if (is_evened(shape, count))
        count += (shape->chunks - count % shape->chunks) % shape->chunks;

    double *start_s;
    TRY(NEW(start_s, outcomes->workers));
    for (size_t r = 0; r < outcomes->workers; r++)
        start_s[r] = outcome->before_s[r] + copy_s;
    const enum status status =
        sim_schedule(&request, shape, count, sizeof(float), start_s, outcome->after_s, &outcome->result);
    free(start_s);
    outcomes->events += outcome->result.events;
    TRY(status);
    outcomes->engines |= outcome->result.engines;

    usage_log_worker(log, USAGE_COPIES, 0, 0, copy_s, 1);
    usage_log_worker(log, USAGE_COPIES, 0, outcome->result.time_s, copy_s, 1);
    outcome->duration_s = INFINITY;
    for (size_t r = 0; r < outcomes->workers; r++) {
        outcome->after_s[r] += copy_s;
        outcome->duration_s = fmin(outcome->duration_s, outcome->result.time_s + copy_s - outcome->before_s[r]);
    }
    return STATUS_OK;
}

static enum status simulate_schedule(struct outcomes *outcomes, struct usage_log *log, struct outcome *outcome)
{
    struct shape *shape = nullptr;
    enum status status;
    TRY(plan_shape(outcomes->plan, &outcome->act, outcome->pattern.count, &shape));
    TRY_TO(done, traffic_check_exchange(outcomes->plan, &outcome->act, shape, outcomes->request.wire));
    if (plan_could_drift(outcome->pattern.carrier, shape))
        outcomes->could_drift = true;
    TRY_TO(done, run_schedule(outcomes, shape, log, outcome));
    TRY_TO(done, count_bytes(outcomes, shape, outcome));
    outcome->rounds = shape->rounds;
    if (outcomes->limits_in_flight && outcome->is_aligned)
        TRY_TO(done, overlap_in_flight(shape, outcomes->request.layout, outcomes->request.wire, outcome->pattern.count,
                                       &outcome->in_flight));
    outcome->fans_out = false;
    if (outcome->is_aligned && outcome->in_flight > 1)
        status = sim_work_fans_out(shape, outcomes->request.layout, &outcome->fans_out);
done:
    shape_destroy(shape);
    return status;
}

static enum status predict_library(const struct outcomes *outcomes, struct outcome *outcome)
{
    const struct sim_request *request = &outcomes->request;
    const char *library = nccl_mpi_name(&outcome->pattern.carrier->allreduce);
    size_t sent = 0;
    TRY(nccl_mpi_exchange(request->platform, library, request->layout, request->wire, outcome->pattern.count,
                          &outcome->duration_s, &sent));
    for (size_t r = 0; r < outcomes->workers; r++)
        outcome->sent[r] = sent;
    outcome->result = (struct sim_result){.bytes = sent * outcomes->workers};
    outcome->rounds = 0;
    return STATUS_OK;
}

static enum status simulate(struct outcomes *outcomes, const struct outcome_query *query, struct outcome *outcome)
{
    const struct carrier *carrier = query->pattern.carrier;
    const bool is_call = outcomes_is_call(outcomes, carrier);
    struct usage_log *log = nullptr;
    enum status status;
    outcome->pattern = query->pattern;
    outcome->act = *query->act;
    outcome->act.is_fresh = query->pattern.is_fresh;
    outcome->is_aligned = query->before_s == nullptr;
    for (size_t i = 0; i < outcomes->times; i++)
        outcome->before_s[i] = outcome->after_s[i] = outcome->is_aligned ? 0 : query->before_s[i];
    if (outcome->is_aligned && outcome->usage == nullptr)
        TRY(NEW_IN(outcomes->region, outcome->usage, 1));
    if (outcome->is_aligned)
        TRY(usage_log_create(outcomes->request.platform, outcomes->request.layout, &log));
    if (is_library(carrier))
        TRY_TO(done, predict_library(outcomes, outcome));
    else
        TRY_TO(done, simulate_schedule(outcomes, is_call ? nullptr : log, outcome));
    for (size_t i = 0; is_call && i < outcomes->times; i++)
        outcome->after_s[i] = outcome->duration_s;
    if (outcome->is_aligned)
        status = usage_summarise(log, outcome->duration_s, outcome->usage);
done:
    usage_log_destroy(log);
    return status;
}

/* ---- the cache ---- */

static bool matches(const struct outcomes *outcomes, const struct outcome *outcome, const struct outcome_query *query)
{
    const struct pattern *cached = &outcome->pattern, *pattern = &query->pattern;
    bool equal = cached->carrier == pattern->carrier && cached->phase == pattern->phase &&
                 cached->count == pattern->count && cached->out_of_place == pattern->out_of_place &&
                 cached->is_fresh == pattern->is_fresh;
    if (query->before_s == nullptr)
        return equal && outcome->is_aligned;
    const double grain_s = TIME_GRAIN_S + TIME_ROUNDING * query->now_s + DURATION_GRAIN * outcome->duration_s;
    for (size_t i = 0; equal && i < outcomes->times; i++)
        equal = fabs(query->before_s[i] - outcome->before_s[i]) <= grain_s;
    return equal;
}

static enum status add_entry(struct outcomes *outcomes, struct outcome **entry)
{
    struct region *region = outcomes->region;
    TRY(GROW_IN(region, outcomes->cache, outcomes->capacity, outcomes->count + 1));
    TRY(NEW_IN(region, *entry, 1));
    TRY(NEW_IN(region, (*entry)->before_s, outcomes->times));
    TRY(NEW_IN(region, (*entry)->after_s, outcomes->times));
    TRY(NEW_IN(region, (*entry)->sent, outcomes->workers));
    outcomes->cache[outcomes->count++] = *entry;
    return STATUS_OK;
}

/* A full cache replaces its entries in turn. It grows only if all of them are in use. */
static enum status take_entry(struct outcomes *outcomes, struct outcome **entry)
{
    const double most = fmin(CACHED_MOST, fmax(CACHED_LEAST, CACHED_TIMES / (double)outcomes->times));
    const bool is_full = (double)outcomes->count >= most;
    for (size_t tried = 0; is_full && tried < outcomes->count; tried++) {
        *entry = outcomes->cache[outcomes->replaced++ % outcomes->count];
        if ((*entry)->user <= outcomes->forgotten)
            return STATUS_OK;
    }
    return add_entry(outcomes, entry);
}

enum status outcomes_find(struct outcomes *outcomes, const struct outcome_query *query, const struct outcome **outcome)
{
    struct outcome *entry = nullptr;
    for (size_t i = 0; entry == nullptr && i < outcomes->count; i++)
        if (matches(outcomes, outcomes->cache[i], query))
            entry = outcomes->cache[i];
    if (entry == nullptr) {
        TRY(take_entry(outcomes, &entry));
        TRY(simulate(outcomes, query, entry));
    }
    if (query->exchange > entry->user)
        entry->user = query->exchange;
    *outcome = entry;
    return STATUS_OK;
}
