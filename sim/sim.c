/* sim.c - sets up one exchange, and chooses its engine. */
#include "sim/sim.h"

#include "algos/interpreter/paging.h"
#include "algos/interpreter/rounding.h"
#include "algos/sum_error.h"
#include "base/clock.h"
#include "sim/engine.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/rounds.h"
#include "sim/usage.h"
#include "sim/work.h"

constexpr int DEFAULT_WINDOW = 4;

size_t sim_ports(const struct layout *layout)
{
    return 2 * ((size_t)layout->workers + 2 * (size_t)layout->nodes);
}

size_t sim_resources(const struct platform *platform, const struct layout *layout)
{
    return sim_ports(layout) + (size_t)platform->unequal.pairs;
}

size_t sim_segment(const struct sim_request *request)
{
    return request->platform->whole_messages ? 0 : request->segment;
}

unsigned sim_window(const struct sim_request *request)
{
    return request->window == 0 ? DEFAULT_WINDOW : request->window;
}

const char *sim_engine_name(const struct sim_result *result)
{
    return result->engines == SIM_FOLDED                              ? "folded"
           : (result->engines & (SIM_EVENT | SIM_SWEEP)) == SIM_SWEEP ? "sweep"
                                                                      : "event";
}

struct sim_request sim_part(const struct sim_request *request, double from, double part)
{
    struct sim_request one = *request;
    const double whole = request->progress.part > 0 ? request->progress.part : 1;
    one.progress.from += whole * from;
    one.progress.part = whole * part;
    return one;
}

enum status sim_extra_cost(const struct platform *platform, const struct shape *shape, const struct layout *layout,
                           double *seconds_per_byte)
{
    const struct measured *measured = &platform->measured;
    uint64_t hash = 0;
    bool fans_out = false;
    if (platform->fanout_s_per_byte > 0)
        TRY(sim_work_fans_out(shape, layout, &fans_out));
    if (measured->timed_count > 0)
        TRY(sim_work_hash(shape, layout, &hash));
    *seconds_per_byte = fans_out ? platform->fanout_s_per_byte : 0;
    for (int i = 0; i < measured->timed_count; i++)
        if (measured->timed[i].hash == (uint32_t)hash)
            *seconds_per_byte = measured->timed[i].extra * platform->inter.seconds_per_byte;
    return STATUS_OK;
}

static struct progression_params params_of(const struct sim_request *request, size_t count, size_t size)
{
    const size_t whole = count > 0 ? count : 1, segment = sim_segment(request) / size;
    return (struct progression_params){
        .count = count,
        .segment = sim_segment(request) == 0 || segment > whole ? whole
                   : segment > 0                                ? segment
                                                                : 1,
        .window = sim_window(request),
        .lookahead = request->overlap_reduction ? PROGRESSION_LOOKAHEAD : 1,
        .aliased = !request->out_of_place,
    };
}

/* A format without pages makes a worker round its own values too. The schedule gets those ops, as a real one does. The
 * caller destroys *rounded. */
static enum status add_roundings(struct exchange *exchange, struct shape **rounded)
{
    const bool rounds_cost_time =
        exchange->coding.round_s_per_byte > 0 || (exchange->wire != nullptr && exchange->platform->call_s > 0);
    if (!rounds_cost_time || wire_format_has_pages(exchange->wire))
        return STATUS_OK;
    const enum rounding kind = wire_format_by_element(exchange->wire) ? ROUNDING_ELEMENTS : ROUNDING_SEGMENTS;
    TRY(rounding_shape(exchange->shape, ROUNDING_ALL_RANKS, kind, rounded));
    exchange->shape = *rounded;
    return STATUS_OK;
}

static enum status run_events(struct exchange exchange, struct sim_result *result)
{
    struct shape *rounded = nullptr;
    TRY(add_roundings(&exchange, &rounded));
    const enum status status = engine_events(&exchange, result);
    shape_destroy(rounded);
    return status;
}

static enum status run(const struct exchange *exchange, const struct sim_work *work, struct sim_result *result)
{
    const struct sim_request *request = exchange->request;
    const enum status status = rounds_run(exchange, result);
    if (status != STATUS_AGAIN)
        return status;
    usage_log_clear(request->usage);
    if (request->progress.expect != nullptr)
        request->progress.expect(request->progress.context, work->segments);
    return run_events(*exchange, result);
}

static void add_staging(const struct exchange *exchange, double seconds, struct sim_result *result)
{
    usage_log_worker(exchange->request->usage, USAGE_COPIES, 0, result->time_s, seconds, 1);
    result->time_s += seconds;
    result->first_s += seconds;
    for (int r = 0; exchange->done_s != nullptr && r < exchange->shape->workers; r++)
        exchange->done_s[r] += seconds;
}

static double library_overhead_s(const struct exchange *exchange, const struct sim_result *result)
{
    double last_s = 0;
    for (int r = 0; exchange->start_s != nullptr && r < exchange->shape->workers; r++)
        last_s = later(last_s, exchange->start_s[r]);
    return nccl_mpi_further_s(exchange->platform, exchange->layout,
                              exchange_wire_bytes(exchange, exchange->params.count), result->time_s - last_s);
}

/* *paged receives the schedule that replaces the exchange's, unless that is already adapted to the format's pages. */
static enum status choose_encoding(struct exchange *exchange, struct shape **paged)
{
    const struct sim_request *request = exchange->request;
    const size_t page = wire_format_page(request->wire);
    const bool needs_adapting = page > 0 && exchange->shape->page != page;
    const bool stays_f32 = needs_adapting && (exchange->shape->page == 1 ||
                                              !paging_applies(page, exchange->layout, exchange->params.count));
    if (!wire_format_changes(request->wire, DTYPE_F32) || stays_f32)
        return STATUS_OK;
    exchange->wire = request->wire;
    if (sim_segment(request) > 0)
        exchange->params.segment = wire_format_segment(exchange->wire, request->segment);
    exchange->coding = codings_find(&exchange->platform->codings, exchange->wire);
    exchange->network_s_per_byte = codings_network_s_per_byte(&exchange->platform->codings, exchange->wire);
    if (!needs_adapting)
        return sum_error_check(exchange->wire, exchange->shape);
    TRY(wire_format_check(exchange->wire, DTYPE_F32, REDUCE_SUM, exchange->shape));
    TRY(paging_create(exchange->shape, exchange->layout, page, paged));
    exchange->shape = *paged;
    return sum_error_check(exchange->wire, exchange->shape);
}

/* Describe an exchange but for its times. The caller destroys *paged, even after a failure. */
static enum status exchange_prepare(const struct sim_request *request, const struct layout *layout,
                                    const struct shape *shape, size_t count, size_t size, struct exchange *exchange,
                                    struct shape **paged)
{
    const struct platform *platform = request->platform;
    const bool beyond = platform_beyond_cache(platform, (double)count * (double)size);
    *exchange = (struct exchange){
        .request = request,
        .platform = platform,
        .limits = platform->limits,
        .layout = layout,
        .shape = shape,
        .params = params_of(request, count, size),
        .size = size,
        .reduce_s_per_byte = beyond ? platform->beyond.reduce_s_per_byte : platform->reduce_s_per_byte,
    };
    if (request->all_adapters)
        exchange->limits.adapter_s_per_byte = 0;
    TRY(choose_encoding(exchange, paged));
    return sim_extra_cost(platform, shape, layout, &exchange->fanout_s_per_byte);
}

enum status sim_schedule(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                         const double *start_s, double *done_s, struct sim_result *result)
{
    const double wall_s = clock_seconds();
    const struct platform *platform = request->platform;
    const bool beyond = platform_beyond_cache(platform, (double)count * (double)size);
    struct layout own = {};
    struct shape *paged = nullptr;
    struct sim_work work;
    *result = (struct sim_result){};
    if (size == 0)
        return fail(STATUS_INTERNAL, "sim: the element size must not be 0");
    if (request->layout != nullptr && request->layout->workers != shape->workers)
        return fail(STATUS_USAGE, "the layout has %d workers, but the schedule has %d: use a layout for %d",
                    request->layout->workers, shape->workers, shape->workers);
    TRY(sim_work_check(shape, count, size, sim_segment(request), &work));
    if (request->layout == nullptr)
        TRY(platform_layout(platform, shape->workers, &own));
    struct exchange exchange;
    enum status status = exchange_prepare(request, request->layout != nullptr ? request->layout : &own, shape, count,
                                          size, &exchange, &paged);
    exchange.due_bytes = work.bytes;
    exchange.start_s = start_s;
    exchange.done_s = done_s;
    if (status >= 0)
        status = run(&exchange, &work, result);
    if (status >= 0 && beyond)
        add_staging(&exchange, work.largest * platform->beyond.stage_s_per_byte, result);
    if (status >= 0 && platform->measured.charges)
        add_staging(&exchange, library_overhead_s(&exchange, result), result);
    result->wall_s = clock_seconds() - wall_s;
    shape_destroy(paged);
    layout_release(&own);
    return status;
}

/* `adapted` receives two schedules for each call. */
static enum status run_calls(const struct sim_request *request, const struct sim_call *call, size_t calls,
                             struct region *region, struct shape **adapted, struct sim_result *total)
{
    struct exchange *exchange;
    struct sim_result *result;
    TRY(NEW_IN(region, exchange, calls));
    TRY(NEW_IN(region, result, calls));
    for (size_t k = 0; k < calls; k++) {
        TRY(exchange_prepare(request, request->layout, call[k].shape, call[k].count, sizeof(float), &exchange[k],
                             &adapted[2 * k]));
        TRY(add_roundings(&exchange[k], &adapted[2 * k + 1]));
        exchange[k].in_flight = call[k].in_flight;
        exchange[k].start_s = call[k].start_s;
        exchange[k].done_s = call[k].done_s;
    }
    TRY(engine_events_together(exchange, calls, result));
    for (size_t k = 0; k < calls; k++) {
        total->time_s = later(total->time_s, result[k].time_s);
        total->events += result[k].events;
    }
    return STATUS_OK;
}

enum status sim_schedules(const struct sim_request *request, const struct sim_call *call, size_t calls,
                          struct sim_result *total)
{
    struct region region = {};
    struct shape **adapted;
    *total = (struct sim_result){.engines = SIM_EVENT};
    TRY(NEW_IN(&region, adapted, 2 * calls));
    const enum status status = run_calls(request, call, calls, &region, adapted, total);
    for (size_t k = 2 * calls; k-- > 0;)
        shape_destroy(adapted[k]);
    region_release(&region);
    return status;
}
