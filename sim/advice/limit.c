/* limit.c - explains the steps: the faults behind today, the cost that limits the winner, and whether an invented
 * schedule could beat it. */
#include <math.h>

#include "sim/advice/budgets.h"
#include "sim/advice/estimate.h"
#include "sim/advice/stages.h"
#include "sim/invent/invent.h"

constexpr double INVENTED = 1.1; /* An invented schedule takes about this multiple of the bound. */

static double backward_s_of(const struct advice_request *request)
{
    double forward_s, backward_s;
    profile_times(request->train.profile, request->train.batch, &forward_s, &backward_s, nullptr);
    return backward_s;
}

typedef void change_fn(const struct fault *fault, struct platform *platform);

static enum status simulate_changed(const struct advice_request *request, const struct fault *fault, change_fn *change,
                                    struct candidate today, double *step_s)
{
    struct sim_train_request train = candidate_request(request, &today);
    struct platform platform = *train.network.platform;
    double events_left = EVENTS_TODAY;
    train.network.platform = &platform;
    change(fault, &platform);
    TRY(candidate_simulate_in(train, &today, &events_left));
    if (today.simulated)
        *step_s = today.result.step_s;
    return STATUS_OK;
}

enum status advice_find_faults(const struct advice_request *request, struct advice *advice)
{
    const struct sim_request network = candidate_request(request, &advice->today).network;
    faults_find(network.platform, candidates_library(request), network.layout, advice->fault);
    const bool knows_step = advice->today.simulated && !advice_shards_span_nodes(request);
    for (int kind = 0; kind < FAULT_KINDS; kind++) {
        const struct fault *fault = &advice->fault[kind];
        advice->mended_step_s[kind] = (double)NAN;
        if (fault->found && fault_can_be_mended(fault) && knows_step)
            TRY(simulate_changed(request, fault, fault_mend, advice->today, &advice->mended_step_s[kind]));
    }
    const struct fault *hosts = &advice->fault[FAULT_SLOW_HOSTS];
    advice->slowed_step_s = (double)NAN;
    if (hosts->found && !hosts->on_other_layout && knows_step)
        TRY(simulate_changed(request, hosts, fault_include_slow_hosts, advice->today, &advice->slowed_step_s));
    return STATUS_OK;
}

/* Replace the result of a simulated row by that without one cost. The row is unchanged if the job cannot have the
 * cost. It is no longer `simulated` if the budget does not suffice. */
static enum status simulate_without(const struct advice_request *request, enum cost cost, struct candidate *row,
                                    double *events_left)
{
    struct sim_train_request train = candidate_request(request, row);
    struct platform platform = *train.network.platform;
    struct profile profile = *train.profile;
    train.network.platform = &platform;
    train.profile = &profile;
    const bool removed = cost_remove(cost, train.network.layout, &platform, &profile);
    if (!removed)
        return STATUS_OK;
    if (candidate_events(row) > *events_left) {
        row->simulated = false;
        return STATUS_OK;
    }
    return candidate_simulate_in(train, row, events_left);
}

/* No other cost can beat one that is over half of all communication, of which the backward pass hides a part. */
static bool saves_over_half(const struct advice_request *request, const struct candidate *best,
                            const struct candidate *without)
{
    const double saved_s = best->result.step_s - without->result.step_s;
    const double communication_most_s = best->result.exposed_s + backward_s_of(request);
    return saved_s > communication_most_s / 2;
}

static enum status simulate_serial(const struct advice_request *request, struct advice *advice)
{
    double events_left = EVENTS_COSTLY;
    if (advice->limit != COSTS || !advice->today.simulated)
        return STATUS_OK;
    advice->serial = advice->today;
    advice->serial.overlap = OVERLAP_NONE;
    advice->serial.steps = 1;
    return candidate_simulate(request, &advice->serial, &events_left);
}

bool advice_assumes(const struct advice_request *request, const struct candidate *row, enum cost cost)
{
    const struct sim_train_request train = candidate_request(request, row);
    return cost_is_assumed(cost, train.network.layout, train.network.platform, train.profile, row->result.library);
}

static enum status gain_without_limit(const struct advice_request *request, enum flow_limit limit,
                                      const struct candidate *row, double *gain)
{
    struct candidate without = *row;
    struct sim_train_request train = candidate_request(request, &without);
    struct platform platform = *train.network.platform;
    double *s_per_byte =
        limit == LIMIT_CONNECTION ? &platform.limits.connection_s_per_byte : &platform.limits.adapter_s_per_byte;
    const bool is_from_staging = limit == LIMIT_ADAPTER && *s_per_byte == 1 / host_costs_of(train.profile).copy_rate;
    double events_left = EVENTS_TODAY;
    *gain = 0;
    if (*s_per_byte == 0 || is_from_staging)
        return STATUS_OK;
    *s_per_byte = 0;
    train.network.platform = &platform;
    if (row->simulated)
        TRY(candidate_simulate_in(train, &without, &events_left));
    *gain = without.simulated ? row->result.step_s / without.result.step_s - 1 : (double)NAN;
    return STATUS_OK;
}

static enum status find_flow_gains(const struct advice_request *request, struct advice *advice)
{
    for (enum flow_limit limit = 0; limit < FLOW_LIMITS; limit++) {
        TRY(gain_without_limit(request, limit, &advice->today, &advice->flow_gain[limit].today));
        TRY(gain_without_limit(request, limit, advice_winner(advice), &advice->flow_gain[limit].winner));
    }
    return STATUS_OK;
}

enum status advice_find_limit(const struct advice_request *request, struct advice *advice)
{
    static const enum cost order[COSTS] = {COST_BANDWIDTH, COST_INTRA, COST_LATENCY, COST_REDUCTION, COST_LATENESS};
    const struct candidate *best = advice_winner(advice);
    const bool can_have_limit = best->result.efficiency < ADVICE_NEAR_IDEAL;
    const bool budgeted = has_many_workers(request);
    double events_left = budgeted ? EVENTS_REMOVALS : (double)INFINITY;
    double largest_gain = ADVICE_LEAST_GAIN;
    bool decided = false; /* Once the limit is certain, only cheap simulations follow. */
    advice->limit = COSTS;
    for (int k = 0; k < COSTS; k++) {
        const enum cost cost = order[k];
        struct candidate without = *best;
        advice->assumed[cost] = advice_assumes(request, best, cost);
        if (decided)
            events_left = EVENTS_FREE;
        TRY(simulate_without(request, cost, &without, &events_left));
        if (!without.simulated) {
            advice->gain[cost] = (double)NAN;
            if (!decided)
                text_addf(&advice->untried, "too long to simulate here: the best option without its %s\n",
                          cost_names[cost]);
            continue;
        }
        advice->gain[cost] = best->result.step_s / without.result.step_s - 1;
        if (can_have_limit && advice->gain[cost] > largest_gain) {
            largest_gain = advice->gain[cost];
            advice->limit = cost;
        }
        if (budgeted && saves_over_half(request, best, &without))
            decided = true;
    }
    TRY(find_flow_gains(request, advice));
    TRY(simulate_serial(request, advice));
    return text_check(&advice->untried);
}

/* The layout has at most INVENT_WORKERS_MOST workers. */
static bool nodes_differ_in_size(const struct layout *layout)
{
    int workers_on[INVENT_WORKERS_MOST] = {};
    for (int rank = 0; rank < layout->workers; rank++)
        workers_on[layout->node_of[rank]]++;
    for (int node = 0; node < layout->nodes; node++) {
        const bool above_mean = workers_on[node] * layout->nodes > layout->workers;
        if (above_mean)
            return true;
    }
    return false;
}

/* Inventing pays only on unequal networks. On others, its gains vanish once a message has a cost. */
static bool suits_inventing(const struct advice_request *request, const struct advice *advice)
{
    const struct sim_request *network = &request->train.network;
    const struct layout *layout = network->layout;
    const bool sharded = request->train.profile->shards > 0;
    if (advice->limit != COST_BANDWIDTH || candidate_uses_library(advice_winner(advice)))
        return false;
    if (sharded || request->named_count > 0 || layout->workers > INVENT_WORKERS_MOST)
        return false;
    return unequal_any(&network->platform->unequal) || layout->sites > 0 || nodes_differ_in_size(layout);
}

enum status advice_find_bound(const struct advice_request *request, struct advice *advice)
{
    const struct sim_request *network = &request->train.network;
    const size_t parameters = request->train.profile->parameters;
    const struct sim_request unstaged = candidate_request(request, &advice->today).network;
    TRY(sim_bound(&unstaged, parameters, sizeof(float), &advice->bound));
    if (!suits_inventing(request, advice))
        return STATUS_OK;

    const struct candidate *best = advice_winner(advice);
    const size_t bucket_floats = best->result.bucket_bytes / sizeof(float);
    struct bound bucket_bound;
    TRY(sim_bound(network, bucket_floats, sizeof(float), &bucket_bound));
    const double copies_s = 2 * network->platform->copy_s_per_byte * (double)parameters * sizeof(float);
    const double exchanges_s = copies_s + INVENTED * bucket_bound.time_s * (double)parameters / (double)bucket_floats;
    const double hidden_s = best->overlap != OVERLAP_NONE ? backward_s_of(request) : 0;
    const double invented_step_s = best->result.compute_s + fmax(0, exchanges_s - hidden_s);
    advice->invent = best->result.step_s > (1 + 2 * MODEL_ERROR) * invented_step_s;
    return STATUS_OK;
}
