/* network.c - an exchange depends only on its schedule and on the relative times of workers and ports. Most buckets
 * repeat an earlier case, so outcomes are cached. */
#include "sim/network.h"

#include <math.h>

#include "algos/plan/plan_routes.h"
#include "algos/plan/traffic.h"
#include "sim/engine.h"
#include "sim/platform/nccl_mpi.h"

/* The cache should hold all buckets in all phases of a graph. Its entries grow with the number of workers. */
enum { CACHED_LEAST = 64, CACHED_MOST = 2048, CACHED_TIMES = 1 << 20 };
#define TIME_GRAIN_S 1e-12  /* times closer than this count as equal */
#define TIME_ROUNDING 2e-15 /* the grain grows by this share of the simulated time, as rounding errors do */
/* The grain also grows by this share of the exchange's duration. Chunks that differ by one element shift workers by
 * nanoseconds. In a ring, such shifts would add up and hardly ever repeat. */
#define DURATION_GRAIN 1e-3
/* From this many workers on, a ring's chunks all count as long as the longest, so that the fast engine can fold it. */
enum { EVEN_FROM = 512 };

/* Exchanges with equal patterns run the same operations. */
struct pattern {
    const struct carrier *carrier;
    uint64_t phase;
    size_t count;
    bool out_of_place;
};

struct outcome {
    struct pattern pattern;
    double *before_s, *after_s; /* network.free_s, relative to the earliest start of any worker */
    double duration_s;          /* from the last start to the last end */
    size_t *sent;               /* bytes sent by each worker */
    struct sim_result result;
};

enum status network_init(struct network *network, const struct sim_request *request, const struct method_plan *plan,
                         struct region *region)
{
    const size_t workers = (size_t)plan->layout.workers;
    *network = (struct network){.request = *request, .plan = plan, .region = region, .workers = workers};
    network->request.layout = &plan->layout;
    network->times = workers + sim_resources(request->platform, &plan->layout);
    TRY(NEW_IN(region, network->free_s, network->times));
    TRY(NEW_IN(region, network->sent, workers));
    network->capacity = (size_t)fmin(CACHED_MOST, fmax(CACHED_LEAST, CACHED_TIMES / (double)network->times));
    return NEW_IN(region, network->cache, network->capacity);
}

void network_clear(struct network *network)
{
    for (size_t i = 0; i < network->times; i++)
        network->free_s[i] = 0;
}

static bool matches(const struct network *network, const struct outcome *outcome, const struct pattern *pattern,
                    double grain_s)
{
    const struct pattern *cached = &outcome->pattern;
    bool equal = cached->carrier == pattern->carrier && cached->phase == pattern->phase &&
                 cached->count == pattern->count && cached->out_of_place == pattern->out_of_place;
    for (size_t i = 0; equal && i < network->times; i++)
        equal = fabs(network->free_s[i] - outcome->before_s[i]) <= grain_s + DURATION_GRAIN * outcome->duration_s;
    return equal;
}

static bool is_evened(const struct shape *shape, size_t count)
{
    return shape->workers >= EVEN_FROM && count >= shape->chunks && shape_rotates(shape);
}

static enum status count_bytes(const struct network *network, const struct shape *shape, struct outcome *outcome)
{
    const struct encoding encoding = {network->request.wire, network->request.segment};
    const int counted = is_evened(shape, outcome->pattern.count) ? 1 : shape->workers;
    for (int r = 0; r < counted; r++)
        TRY(traffic_of_shape(shape, r, outcome->pattern.count, encoding, &outcome->sent[r]));
    for (int r = counted; r < shape->workers; r++)
        outcome->sent[r] = outcome->sent[0];
    return STATUS_OK;
}

static enum status simulate(struct network *network, const struct act *act, struct outcome *outcome)
{
    struct sim_request request = network->request;
    struct shape *shape = NULL;
    size_t count = outcome->pattern.count;
    enum status status;
    if (request.events_most > 0 && network->totals.events >= request.events_most)
        return engine_refuse();
    request.events_most -= request.events_most > 0 ? network->totals.events : 0;
    if (outcome->sent == NULL) {
        TRY(NEW_IN(network->region, outcome->before_s, network->times));
        TRY(NEW_IN(network->region, outcome->after_s, network->times));
        TRY(NEW_IN(network->region, outcome->sent, network->workers));
    }
    for (size_t i = 0; i < network->times; i++)
        outcome->before_s[i] = outcome->after_s[i] = network->free_s[i];
    request.port_free_s = outcome->after_s + network->workers;
    request.all_adapters = network->blocks && outcome->pattern.carrier->mixing == NULL;
    request.concurrency = count > 0 ? (double)network->in_flight / (double)count : 1;
    request.out_of_place = outcome->pattern.out_of_place;
    TRY(plan_shape(network->plan, act, outcome->pattern.count, &shape));
    TRY_TO(done, traffic_check_exchange(network->plan, act, shape, request.wire));
    if (plan_could_drift(outcome->pattern.carrier, shape))
        network->could_drift = true;
    if (is_evened(shape, count))
        count += (shape->chunks - count % shape->chunks) % shape->chunks;
    status = sim_schedule(&request, shape, count, sizeof(float), outcome->before_s, outcome->after_s, &outcome->result);
    network->totals.events += outcome->result.events;
    TRY_TO(done, status);
    TRY_TO(done, count_bytes(network, shape, outcome));
    network->totals.engines |= outcome->result.engines;
    outcome->duration_s = INFINITY;
    for (size_t r = 0; r < network->workers; r++)
        outcome->duration_s = fmin(outcome->duration_s, outcome->result.time_s - outcome->before_s[r]);
done:
    shape_destroy(shape);
    return status;
}

/* Turn free_s into start times relative to the earliest worker, and return that worker's start. */
static double make_relative(struct network *network, const double *ready_s, bool aligns)
{
    double first_s = INFINITY, last_ready_s = 0;
    for (size_t r = 0; r < network->workers; r++)
        last_ready_s = fmax(last_ready_s, ready_s[r]);
    for (size_t r = 0; r < network->workers; r++) {
        network->free_s[r] = fmax(network->free_s[r], aligns ? last_ready_s : ready_s[r]);
        first_s = fmin(first_s, network->free_s[r]);
    }
    for (size_t i = 0; i < network->times; i++)
        network->free_s[i] = fmax(0, network->free_s[i] - first_s);
    return first_s;
}

/* Hold all workers and ports until the last of them is free and ready, and then for `seconds`. */
static void hold_all(struct network *network, const double *ready_s, double seconds)
{
    double start_s = 0;
    for (size_t i = 0; i < network->times; i++)
        start_s = fmax(start_s, fmax(network->free_s[i], i < network->workers ? ready_s[i] : 0));
    for (size_t i = 0; i < network->times; i++)
        network->free_s[i] = start_s + seconds;
}

/* A library's call begins when the last worker joins it, and holds all workers and ports until it ends. */
static enum status call_library(struct network *network, const char *library, size_t count, const double *ready_s)
{
    double seconds = 0;
    size_t sent = 0;
    TRY(nccl_mpi_exchange(network->request.platform, library, &network->plan->layout, network->request.wire, count,
                          &seconds, &sent));
    hold_all(network, ready_s, seconds);
    for (size_t r = 0; r < network->workers; r++)
        network->sent[r] += sent;
    network->totals.bytes += sent * network->workers;
    return STATUS_OK;
}

/* Each worker copies the bucket between its device and the host, once it is ready and the previous exchange has ended. */
static void copy_bucket(struct network *network, size_t count, const double *ready_s)
{
    const double copy_s = network->request.platform->copy_s_per_byte * (double)count * sizeof(float);
    for (size_t r = 0; copy_s > 0 && r < network->workers; r++)
        network->free_s[r] = fmax(network->free_s[r], ready_s[r]) + copy_s;
}

enum status network_exchange(struct network *network, const struct act_task *task, size_t count, const double *ready_s)
{
    const struct carrier *carrier = plan_carrier(network->plan, task->act.by);
    if (carrier->mixing == NULL && carrier->allreduce.kind == SPEC_EXTERNAL)
        return call_library(network, nccl_mpi_name(&carrier->allreduce), count, ready_s);
    const struct pattern pattern = {carrier, carrier_phase(carrier, task->act.turn), count, task->from[0] != task->to};
    const bool blocks = network->blocks && carrier->mixing == NULL;
    copy_bucket(network, count, ready_s);
    if (blocks)
        hold_all(network, ready_s, 0);
    const double first_s = make_relative(network, ready_s, network->aligns && carrier->averages);
    const double grain_s = TIME_GRAIN_S + TIME_ROUNDING * first_s;
    struct outcome *outcome = network->cache;
    while (outcome < network->cache + network->capacity && !matches(network, outcome, &pattern, grain_s))
        outcome++;
    if (outcome == network->cache + network->capacity) {
        outcome = &network->cache[network->outcomes++ % network->capacity];
        outcome->pattern = pattern;
        TRY(simulate(network, &task->act, outcome));
    }
    for (size_t i = 0; i < network->times; i++)
        network->free_s[i] = first_s + outcome->after_s[i];
    if (blocks)
        hold_all(network, ready_s, 0);
    copy_bucket(network, count, ready_s);
    for (size_t r = 0; r < network->workers; r++)
        network->sent[r] += outcome->sent[r];
    network->totals.messages += outcome->result.messages;
    network->totals.bytes += outcome->result.bytes;
    return STATUS_OK;
}
