/* network.c - see network.h. */
#include "sim/network.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_routes.h"
#include "sim/route.h"

constexpr int TURNS_MOST = 16;     /* of an exchange; one turn stands for several rounds of a longer schedule */
constexpr double ROUNDING = 1e-13; /* Differences below this share of the simulated time are rounding errors. */

struct flight {
    const struct outcome *aligned; /* if all workers started together */
    const struct outcome *alone;   /* from their real starts; NULL until then */
    double first_s;                /* the time to which `alone` is relative */
    double ready_s;                /* of the last worker */
    uint64_t after;
    uint64_t next; /* the team's next exchange, or 0 */
    size_t team, bucket;
    uint64_t step;
    struct sharer sharer;
    bool has_ended;
};

/* A team (process group) starts its exchanges in order. */
struct team_queue {
    uint64_t first, last; /* of those that have not started; `first` is 0 if there are none */
    unsigned running;
};

static struct flight *flight_of(const struct network *network, uint64_t exchange)
{
    return &network->traffic.flight[exchange - network->traffic.dropped - 1];
}

static double *row_of(const struct network *network, uint64_t exchange)
{
    return network->traffic.row_s + (exchange - network->traffic.dropped - 1) * network->workers;
}

static double latest_of(const double *time_s, size_t count)
{
    double latest_s = 0;
    for (size_t i = 0; i < count; i++)
        latest_s = later(latest_s, time_s[i]);
    return latest_s;
}

/* ---- starting ---- */

static bool runs_alone(const struct network *network, const struct flight *flight)
{
    return network->in_turn || outcomes_is_call(&network->outcomes, flight->aligned->pattern.carrier);
}

static bool has_room(const struct network *network, const struct flight *flight)
{
    const struct network_traffic *traffic = &network->traffic;
    if (traffic->running > 0 && (traffic->is_held || runs_alone(network, flight)))
        return false;
    const unsigned most = flight->aligned->in_flight;
    return most == 0 || traffic->team[flight->team].running < most;
}

/* Return the oldest exchange that waits for nothing but its input, or 0. */
static uint64_t next_to_start(const struct network *network)
{
    uint64_t oldest = 0;
    for (size_t t = 0; t < network->teams; t++) {
        const uint64_t exchange = network->traffic.team[t].first;
        if (exchange == 0 || (oldest != 0 && oldest < exchange))
            continue;
        const struct flight *flight = flight_of(network, exchange);
        if (flight->after <= network->traffic.ended && has_room(network, flight))
            oldest = exchange;
    }
    return oldest;
}

/* Let each worker start when it is ready and free, but not before `earliest_s`. */
static enum status start_apart(struct network *network, uint64_t exchange, double earliest_s)
{
    struct flight *flight = flight_of(network, exchange);
    const double *ready_s = row_of(network, exchange);
    double *start_s = network->scratch_s;
    memcpy(start_s, network->traffic.free_s, network->outcomes.times * sizeof *start_s);
    flight->first_s = INFINITY;
    for (size_t r = 0; r < network->workers; r++) {
        start_s[r] = later(start_s[r], later(ready_s[r], earliest_s));
        flight->first_s = fmin(flight->first_s, start_s[r]);
    }
    for (size_t i = 0; i < network->outcomes.times; i++)
        start_s[i] = later(0, start_s[i] - flight->first_s);
    const struct outcome_query query = {exchange, flight->aligned->pattern, &flight->aligned->act, start_s,
                                        flight->first_s};
    return outcomes_find(&network->outcomes, &query, &flight->alone);
}

/* The executor sends the oldest collective's payload first. That matters only if a pass waits for the buckets one by one,
 * which is when their number is limited. */
static enum status take_turn(struct network *network, uint64_t exchange)
{
    struct network_traffic *traffic = &network->traffic;
    struct flight *flight = flight_of(network, exchange);
    flight->sharer.has_priority = flight->aligned->in_flight > 1 && exchange == traffic->ended + 1;
    const double end_s = sharing_take_turn(&traffic->sharing, &flight->sharer, traffic->now_s);
    return event_queue_push(&traffic->turns, end_s, 0, 0, (uint32_t)exchange);
}

/* A turn cannot be interrupted. So it must be short if an older exchange has priority and could wait behind it. */
static double turns_of(const struct outcome *aligned)
{
    return aligned->in_flight > 1 ? TURNS_MOST : fmax(1, fmin(aligned->rounds, TURNS_MOST));
}

static enum status start(struct network *network, uint64_t exchange)
{
    struct network_traffic *traffic = &network->traffic;
    struct flight *flight = flight_of(network, exchange);
    const struct carrier *carrier = flight->aligned->pattern.carrier;
    const bool joins_others = traffic->running > 0;
    const double last_start_s = later(flight->ready_s, latest_of(traffic->free_s, network->workers));
    if (joins_others) {
        traffic->now_s = later(traffic->now_s, flight->ready_s);
    } else {
        traffic->now_s = traffic->ended_s = last_start_s;
        traffic->sharing = (struct sharing){};
        traffic->is_held = runs_alone(network, flight);
    }
    const bool saves_work = network->apart_events_most > 0 && network->outcomes.events > network->apart_events_most;
    const bool starts_together =
        outcomes_is_call(&network->outcomes, carrier) || ((joins_others || saves_work) && carrier->averages);
    if (starts_together) {
        flight->alone = flight->aligned;
        flight->first_s = traffic->now_s;
    } else {
        TRY(start_apart(network, exchange, network->aligns && carrier->averages ? flight->ready_s : 0));
        flight->sharer.lost_s = later(0, traffic->now_s - last_start_s);
    }
    const double duration_s = joins_others ? flight->aligned->duration_s : flight->alone->duration_s;
    flight->sharer.usage = flight->aligned->usage;
    flight->sharer.turn_s = duration_s / turns_of(flight->aligned);
    sharer_place(&flight->sharer, duration_s);
    traffic->team[flight->team].first = flight->next;
    traffic->team[flight->team].running++;
    traffic->running++;
    return take_turn(network, exchange);
}

/* ---- ending ---- */

static void trace_flight(const struct network *network, uint64_t exchange, size_t worker, double end_s)
{
    const struct flight *flight = flight_of(network, exchange);
    const struct sim_interval interval = {.kind = SIM_EXCHANGE,
                                          .worker = (int)worker,
                                          .step = flight->step,
                                          .slot = flight->team * network->buckets + flight->bucket,
                                          .from_s = flight->first_s + flight->alone->before_s[worker],
                                          .to_s = end_s};
    network->trace.call(network->trace.context, &interval);
}

/* An allreduce delays all workers and ports alike. */
static void end_alike(const struct network *network, const struct flight *flight, double *restrict end_s)
{
    const double first_s = flight->first_s + flight->sharer.lost_s;
    for (size_t i = 0; i < network->outcomes.times; i++)
        end_s[i] = first_s + flight->alone->after_s[i];
}

/* Over a graph, each worker and port has its own queue. It loses less if its part of the exchange is shorter, and it stays
 * behind its own previous exchange. */
static void end_apart(const struct network *network, const struct flight *flight, double *restrict end_s)
{
    const struct network_traffic *traffic = &network->traffic;
    const struct outcome *aligned = flight->aligned;
    const double spacing_s = fmin(aligned->duration_s, traffic->now_s - traffic->ended_s);
    for (size_t i = 0; i < network->outcomes.times; i++) {
        const double alone_s = flight->first_s + flight->alone->after_s[i];
        const double part = aligned->after_s[i] / aligned->duration_s;
        end_s[i] = later(alone_s + part * flight->sharer.lost_s, traffic->free_s[i] + part * spacing_s);
    }
}

static void finish(struct network *network, uint64_t exchange)
{
    struct network_traffic *traffic = &network->traffic;
    struct flight *flight = flight_of(network, exchange);
    const bool has_queued = flight->aligned->duration_s > 0 && flight->sharer.lost_s > ROUNDING * traffic->now_s;
    double *end_s = network->scratch_s;
    if (has_queued && !flight->aligned->pattern.carrier->averages)
        end_apart(network, flight, end_s);
    else
        end_alike(network, flight, end_s);
    for (size_t i = 0; i < network->outcomes.times; i++)
        traffic->free_s[i] = later(traffic->free_s[i], end_s[i]);
    memcpy(row_of(network, exchange), end_s, network->workers * sizeof *end_s);
    for (size_t r = 0; network->trace.call != nullptr && r < network->workers; r++)
        trace_flight(network, exchange, r, end_s[r]);
    flight->has_ended = true;
    traffic->ended_s = traffic->now_s;
    traffic->running--;
    traffic->team[flight->team].running--;
    while (traffic->ended < network->added && flight_of(network, traffic->ended + 1)->has_ended)
        traffic->ended++;
}

static enum status end_turn(struct network *network)
{
    struct network_traffic *traffic = &network->traffic;
    struct event turn;
    if (!event_queue_pop(&traffic->turns, &turn))
        return fail(STATUS_INTERNAL, "sim: a worker waits for an exchange that cannot start");
    const uint64_t exchange = traffic->ended + (uint32_t)(turn.record - traffic->ended);
    traffic->now_s = turn.time_s;
    if (sharer_has_turns(&flight_of(network, exchange)->sharer))
        return take_turn(network, exchange);
    finish(network, exchange);
    return STATUS_OK;
}

/* ---- following every message ---- */

static bool can_follow_step(const struct network *network)
{
    const struct network_traffic *traffic = &network->traffic;
    const struct platform *platform = network->outcomes.request.platform;
    const bool has_staging = platform->copy_s_per_byte > 0 || platform->beyond.stage_s_per_byte > 0;
    if (!network->steps_are_apart || has_staging || traffic->running > 0 || network->added < traffic->ended + 2)
        return false;
    bool fans_out = false;
    const size_t segment = sim_segment(&network->outcomes.request);
    size_t messages = 0;
    for (uint64_t exchange = traffic->ended + 1; exchange <= network->added; exchange++) {
        const struct flight *flight = flight_of(network, exchange);
        const struct sim_result *alone = &flight->aligned->result;
        if (flight->after > traffic->ended || runs_alone(network, flight))
            return false;
        fans_out |= flight->aligned->fans_out;
        messages += alone->messages + (segment > 0 ? alone->bytes / segment : 0);
    }
    return fans_out && messages <= TOGETHER_MESSAGES_MOST;
}

/* The trace shows an exchange from its input on, even if it waits for its turn. */
static void end_followed(struct network *network, const double *after_s, double last_ready_s)
{
    struct network_traffic *traffic = &network->traffic;
    const uint64_t exchange = ++traffic->ended;
    struct flight *flight = flight_of(network, exchange);
    double *end_s = row_of(network, exchange);
    flight->alone = flight->aligned;
    flight->first_s = flight->ready_s;
    flight->has_ended = true;
    for (size_t r = 0; r < network->workers; r++) {
        end_s[r] = later(flight->ready_s, last_ready_s + after_s[r]);
        traffic->free_s[r] = later(traffic->free_s[r], end_s[r]);
        if (network->trace.call != nullptr)
            trace_flight(network, exchange, r, end_s[r]);
    }
}

static enum status follow_step(struct network *network)
{
    struct network_traffic *traffic = &network->traffic;
    const size_t count = network->added - traffic->ended;
    const double last_ready_s = flight_of(network, network->added)->ready_s;
    const double *after_s = nullptr;
    struct step_exchange *exchange;
    TRY(NEW(exchange, count));
    for (size_t k = 0; k < count; k++) {
        const struct flight *flight = flight_of(network, traffic->ended + 1 + k);
        exchange[k] = (struct step_exchange){.aligned = flight->aligned, .ready_s = flight->ready_s};
    }
    const enum status status = together_find(&network->together, &network->outcomes, exchange, count, &after_s);
    free(exchange);
    TRY(status);
    for (size_t k = 0; k < count; k++)
        end_followed(network, after_s + k * network->workers, last_ready_s);
    traffic->team->first = 0;
    return STATUS_OK;
}

/* ---- advancing ---- */

static enum status advance_until(struct network *network, uint64_t exchange)
{
    struct network_traffic *traffic = &network->traffic;
    if (traffic->ended < exchange && can_follow_step(network))
        return follow_step(network);
    while (traffic->ended < exchange) {
        const uint64_t next = next_to_start(network);
        const bool starts_first = next != 0 && flight_of(network, next)->ready_s <= event_queue_next_s(&traffic->turns);
        TRY(starts_first ? start(network, next) : end_turn(network));
    }
    return STATUS_OK;
}

/* The others move to the front, but only if that frees at least half of the rows. */
static void drop_awaited(struct network *network)
{
    struct network_traffic *traffic = &network->traffic;
    const size_t kept = network->added - network->awaited;
    network->outcomes.forgotten = network->awaited;
    if (network->awaited - traffic->dropped < kept)
        return;
    if (kept > 0) {
        memmove(traffic->flight, flight_of(network, network->awaited + 1), kept * sizeof *traffic->flight);
        memmove(traffic->row_s, row_of(network, network->awaited + 1), kept * network->workers * sizeof(double));
    }
    traffic->dropped = network->awaited;
}

/* ---- the interface ---- */

enum status network_init(struct network *network, const struct sim_request *request, const struct method_plan *plan,
                         struct region *region)
{
    const size_t teams = plan->facts.exchanges > 0 ? (size_t)plan->facts.exchanges : 1;
    *network = (struct network){.region = region, .workers = (size_t)plan->layout.workers, .teams = teams};
    outcomes_init(&network->outcomes, request, plan, region);
    TRY(NEW_IN(region, network->sent, network->workers));
    TRY(NEW_IN(region, network->scratch_s, network->outcomes.times));
    TRY(NEW_IN(region, network->traffic.team, teams));
    return NEW_IN(region, network->traffic.free_s, network->outcomes.times);
}

void network_release(struct network *network)
{
    event_queue_release(&network->traffic.turns);
}

static void count_traffic(struct network *network, const struct outcome *outcome)
{
    for (size_t r = 0; r < network->workers; r++)
        network->sent[r] += outcome->sent[r];
    network->messages += outcome->result.messages;
    network->bytes += outcome->result.bytes;
    network->launches += outcome->result.launches;
    network->coder_s += outcome->result.coder_s;
}

enum status network_add(struct network *network, const struct act_task *task, size_t count, const double *ready_s,
                        uint64_t after)
{
    struct network_traffic *traffic = &network->traffic;
    const struct carrier *carrier = plan_carrier(network->outcomes.plan, task->act.by);
    const struct pattern pattern = {carrier, carrier_phase(carrier, task->act.turn), count, task->from[0] != task->to,
                                    link_starts_note(&network->starts, &task->act, task->number, task->bucket)};
    const uint64_t exchange = network->added + 1;
    const struct outcome_query query = {.exchange = exchange, .pattern = pattern, .act = &task->act};
    struct flight flight = {.ready_s = latest_of(ready_s, network->workers),
                            .after = after,
                            .team = task->number,
                            .bucket = task->bucket,
                            .step = task->when.step};
    TRY(outcomes_find(&network->outcomes, &query, &flight.aligned));
    count_traffic(network, flight.aligned);

    const size_t flights = exchange - traffic->dropped;
    TRY(GROW_IN(network->region, traffic->flight, traffic->flight_capacity, flights));
    TRY(GROW_IN(network->region, traffic->row_s, traffic->row_capacity, flights * network->workers));
    *flight_of(network, exchange) = flight;
    memcpy(row_of(network, exchange), ready_s, network->workers * sizeof *ready_s);
    struct team_queue *team = &traffic->team[flight.team];
    if (team->first == 0)
        team->first = exchange;
    else
        flight_of(network, team->last)->next = exchange;
    team->last = exchange;
    network->added = exchange;
    return STATUS_OK;
}

enum status network_wait(struct network *network, uint64_t exchange, double *clock_s)
{
    TRY(advance_until(network, exchange));
    while (network->awaited < exchange) {
        const double *end_s = row_of(network, ++network->awaited);
        for (size_t r = 0; r < network->workers; r++)
            clock_s[r] = later(clock_s[r], end_s[r]);
    }
    drop_awaited(network);
    return STATUS_OK;
}

static enum status copy_traffic(const struct network *network, struct region *region, struct network_traffic *copy)
{
    const struct network_traffic *traffic = &network->traffic;
    const size_t flights = network->added - traffic->dropped;
    *copy = *traffic;
    TRY(event_queue_copy(&traffic->turns, &copy->turns));
    TRY(NEW_IN(region, copy->flight, flights));
    TRY(NEW_IN(region, copy->row_s, flights * network->workers));
    TRY(NEW_IN(region, copy->team, network->teams));
    TRY(NEW_IN(region, copy->free_s, network->outcomes.times));
    if (flights > 0) {
        memcpy(copy->flight, traffic->flight, flights * sizeof *copy->flight);
        memcpy(copy->row_s, traffic->row_s, flights * network->workers * sizeof *copy->row_s);
    }
    memcpy(copy->team, traffic->team, network->teams * sizeof *copy->team);
    memcpy(copy->free_s, traffic->free_s, network->outcomes.times * sizeof *copy->free_s);
    return STATUS_OK;
}

enum status network_forecast(struct network *network, double *end_s)
{
    struct region scratch = {};
    struct network ahead = *network;
    enum status status;
    ahead.trace.call = nullptr;
    TRY_TO(done, copy_traffic(network, &scratch, &ahead.traffic));
    TRY_TO(done, advance_until(&ahead, ahead.added));
    memcpy(end_s, ahead.traffic.free_s, network->workers * sizeof *end_s);
done:
    network->outcomes = ahead.outcomes;
    network->together = ahead.together;
    network_release(&ahead);
    region_release(&scratch);
    return status;
}

void network_clear(struct network *network)
{
    struct network_traffic *traffic = &network->traffic;
    network->awaited = traffic->ended = network->added;
    drop_awaited(network);
    traffic->running = 0;
    event_queue_release(&traffic->turns);
    memset(traffic->team, 0, network->teams * sizeof *traffic->team);
    for (size_t i = 0; i < network->outcomes.times; i++)
        traffic->free_s[i] = 0;
}

struct sim_result network_totals(const struct network *network)
{
    return (struct sim_result){.events = network->outcomes.events,
                               .engines = network->outcomes.engines,
                               .messages = network->messages,
                               .bytes = network->bytes};
}
