/* exchange.c - see exchange.h. */
#include "comm/exchange/exchange.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/exchange/exchange_internal.h"

/* ---- GPU timing ---- */

constexpr unsigned POLL_EVERY_NS = 20000U;

static enum status record_event(struct device *device, struct timed_event *timed)
{
    timed->seen_ns = 0;
    return device->ops->record(device->ops->compute(device), timed->event);
}

static enum status poll_event(const struct exchanges *exchanges, struct timed_event *timed)
{
    const struct exchange_request *request = &exchanges->request;
    if (request->device == nullptr || timed->seen_ns > 0)
        return STATUS_OK;
    const enum status status = request->library != nullptr ? external_query(request->library, timed->event)
                                                           : request->device->ops->query(timed->event);
    if (status == STATUS_OK)
        timed->seen_ns = clock_ns();
    return status < 0 ? status : STATUS_OK;
}

/* Make `idle` follow all work that is in the compute queue now. */
static enum status record_idle(struct exchanges *exchanges)
{
    if (!exchanges->idle_is_last)
        TRY(record_event(exchanges->request.device, &exchanges->idle));
    exchanges->idle_is_last = true;
    return STATUS_OK;
}

/* Count the time for which the GPU has been idle as exposed. */
static void count_idle(struct exchanges *exchanges)
{
    const uint64_t now = clock_ns();
    exchanges->tally.blocked_ns += now - exchanges->idle.seen_ns;
    exchanges->idle.seen_ns = now;
}

/* ---- collectives ---- */

/* Return the index of the residuals and run counters that a turn of route `r` uses. */
static size_t feedback_set(const struct exchanges *exchanges, size_t r, uint64_t turn)
{
    const size_t *first = &exchanges->first_set[r];
    return first[0] + (size_t)(carrier_phase(exchanges->routes.route[r].carrier, turn) % (first[1] - first[0]));
}

static enum status find_call(const struct exchanges *exchanges, size_t r, uint64_t turn, size_t b,
                             struct exchange_call **found)
{
    struct collective_request request = {.team = exchanges->queue[exchanges->routes.route[r].number].team,
                                         .wire = exchanges->request.wire,
                                         .on_device = exchanges->request.device != nullptr};
    if (exchanges->feedback.count > 0)
        request.residual = exchanges->feedback.residuals + exchanges->request.bucket[b].offset +
                           feedback_set(exchanges, r, turn) * exchanges->request.parameters;
    return exchange_calls_find(&exchanges->calls, r, turn, b, request, found);
}

/* ---- create, destroy ---- */

static enum status open_feedback(struct exchanges *exchanges)
{
    struct exchange_feedback *feedback = &exchanges->feedback;
    bool needed = false;
    for (size_t r = 0; r < exchanges->routes.count; r++)
        needed |= plan_route_has_residuals(&exchanges->routes.route[r], exchanges->request.wire);
    if (!needed)
        return STATUS_OK;
    size_t sets = 0;
    TRY(NEW_IN(&exchanges->memory, exchanges->first_set, exchanges->routes.count + 1));
    for (size_t r = 0; r < exchanges->routes.count; r++) {
        const size_t own =
            exchanges->request.residual_per_turn ? exchange_cached_period(&exchanges->routes.route[r]) : 1;
        if (own == 0)
            return fail(STATUS_REFUSED,
                        "--residuals=per-turn: %s repeats after more than %d exchanges; use --residuals=shared",
                        exchanges->name.data, MAX_CACHED_PERIOD);
        exchanges->first_set[r + 1] = sets += own;
    }
    feedback->count = sets * exchanges->request.parameters;
    feedback->counters = sets * exchanges->request.buckets;
    TRY(NEW_IN(&exchanges->memory, feedback->residuals, feedback->count));
    return NEW_IN(&exchanges->memory, feedback->runs, feedback->counters);
}

static enum status open_links(struct exchanges *exchanges)
{
    const struct exchange_request *request = &exchanges->request;
    const struct plan_links *links = exchanges->calls.links = &exchanges->links;
    struct link_state *state = &exchanges->calls.linked;
    void *copies = nullptr;
    TRY(plan_links_list(request->plan, &exchanges->routes, request->bucket, request->buckets, &exchanges->memory,
                        &exchanges->links));
    TRY(NEW_IN(&exchanges->memory, state->is_started, links->slots));
    if (request->device == nullptr || links->count == 0)
        return NEW_IN(&exchanges->memory, state->copies, links->count);
    TRY(comm_device_alloc(request->comm, links->count * sizeof(float), &copies));
    state->copies = copies;
    return STATUS_OK;
}

/* Build the collectives of all exchanges now, so that a refusal comes before the first step. */
static enum status open_routes(struct exchanges *exchanges)
{
    const struct exchange_request *request = &exchanges->request;
    const size_t buckets = exchanges->request.buckets;
    /* Without a progress thread, a collective advances only between layers, and alone it would leave the link idle. */
    const bool limits_in_flight = request->overlaps_forward && comm_has_thread(request->comm);
    struct exchange_call *call;
    TRY(plan_routes_list(request->plan, &exchanges->memory, &exchanges->routes));
    exchanges->calls = (struct exchange_calls){.comm = request->comm,
                                               .plan = request->plan,
                                               .routes = &exchanges->routes,
                                               .bucket = request->bucket,
                                               .buckets = buckets,
                                               .spec = request->spec,
                                               .limits_in_flight = limits_in_flight};
    TRY(exchange_calls_open(&exchanges->calls, &exchanges->memory));
    TRY(open_feedback(exchanges));
    TRY(open_links(exchanges));
    for (size_t r = 0; r < exchanges->routes.count; r++)
        for (size_t k = 0; k < exchanges->calls.cache[r].slots * buckets; k++)
            TRY(find_call(exchanges, r, k / buckets, k % buckets, &call));
    return STATUS_OK;
}

/* A library computes only plain means, and a run cannot divide its exchanges between a library and chorale. */
static enum status open_library(struct exchanges *exchanges)
{
    const struct exchange_request *request = &exchanges->request;
    const struct external *library = request->plan->carrier[0].allreduce.external;
    struct plan_routes routes;
    TRY(plan_routes_list(request->plan, &exchanges->memory, &routes));
    for (const struct plan_route *route = routes.route; route < routes.route + routes.count; route++)
        if (route->act.sent != NO_VECTOR || route->carrier->allreduce.external != library)
            return fail(STATUS_REFUSED, "%s: the method needs more than the plain allreduce of %s: use %s=all-pairs",
                        exchanges->name.data, library->name, request->plan->carrier[0].key);
    if (request->device != nullptr)
        return request->device->ops->queue_create(request->device, &exchanges->library_queue);
    if (!external_allows_thread(request->library))
        return STATUS_OK;
    const size_t flights = (size_t)request->plan->facts.exchanges * request->buckets;
    return library_thread_create(request->library, flights, &exchanges->library_thread);
}

/* The library's queue runs in order, so all buckets can share one copy. */
static enum status open_library_wire(struct exchanges *exchanges)
{
    const struct exchange_request *request = &exchanges->request;
    size_t largest = 0;
    if (request->device == nullptr)
        return fail(STATUS_REFUSED, "%s: MPI supports no wire format; remove --wire=", exchanges->name.data);
    if (dtype_parse(request->wire->codec->name, &exchanges->half_type) < 0 || !dtype_is_half(exchanges->half_type))
        return fail(STATUS_REFUSED, "%s: NCCL can add no other wire format than f16 and bf16", exchanges->name.data);
    for (size_t b = 0; b < request->buckets; b++)
        if (request->bucket[b].count > largest)
            largest = request->bucket[b].count;
    return request->device->ops->alloc(request->device, largest * dtype_size(exchanges->half_type), &exchanges->half);
}

/* Create another team of all workers. Workers may interleave the collectives of different teams in any order. */
static enum status open_team(struct exchanges *exchanges, struct team **team)
{
    const int workers = comm_size(exchanges->request.comm);
    int *ranks;
    TRY(NEW_IN(&exchanges->memory, ranks, (size_t)workers));
    for (int r = 0; r < workers; r++)
        ranks[r] = r;
    return team_create(exchanges->request.comm, ranks, workers, team);
}

static enum status add_queue(struct exchanges *exchanges)
{
    struct device *device = exchanges->request.device;
    struct queue *queue = &exchanges->queue[exchanges->queues];
    TRY(NEW_IN(&exchanges->memory, queue->flight, exchanges->request.buckets));
    if (exchanges->queues++ == 0)
        queue->team = comm_world(exchanges->request.comm);
    else
        TRY(open_team(exchanges, &queue->team));
    for (size_t b = 0; device != nullptr && b < exchanges->request.buckets; b++)
        TRY(device->ops->event_create(device, &queue->flight[b].ready.event));
    for (size_t b = 0; device != nullptr && exchanges->library_queue != nullptr && b < exchanges->request.buckets; b++)
        TRY(device->ops->event_create(device, &queue->flight[b].done.event));
    return STATUS_OK;
}

static enum status prepare(struct exchanges *exchanges)
{
    const struct exchange_request *request = &exchanges->request;
    spec_canonical(request->spec, &exchanges->name);
    TRY(text_check(&exchanges->name));
    if (request->library != nullptr)
        TRY(open_library(exchanges));
    if (request->library != nullptr && request->wire != nullptr)
        TRY(open_library_wire(exchanges));
    TRY(traffic_check_method(request->plan, request->wire));
    if (request->device != nullptr)
        TRY(request->device->ops->event_create(request->device, &exchanges->idle.event));
    TRY(NEW_IN(&exchanges->memory, exchanges->member, (size_t)comm_size(request->comm)));
    TRY(NEW_IN(&exchanges->memory, exchanges->queue, (size_t)request->plan->facts.exchanges));
    for (int k = 0; k < request->plan->facts.exchanges; k++)
        TRY(add_queue(exchanges));
    if (request->sums && comm_size(request->comm) > 1)
        TRY(open_team(exchanges, &exchanges->sums_team));
    return request->library == nullptr && request->plan->gathering == nullptr ? open_routes(exchanges) : STATUS_OK;
}

enum status exchanges_create(const struct exchange_request *request, struct exchanges **out)
{
    TRY(NEW(*out, 1));
    (*out)->request = *request;
    if (!wire_format_changes(request->wire, DTYPE_F32))
        (*out)->request.wire = nullptr;
    const enum status status = prepare(*out);
    if (status < 0) {
        exchanges_destroy(*out);
        *out = nullptr;
    }
    return status;
}

static void release_device(const struct exchanges *exchanges, const struct device_ops *ops)
{
    for (size_t q = 0; q < exchanges->queues; q++) {
        for (size_t b = 0; b < exchanges->request.buckets; b++) {
            ops->event_destroy(exchanges->queue[q].flight[b].ready.event);
            ops->event_destroy(exchanges->queue[q].flight[b].done.event);
        }
    }
    ops->event_destroy(exchanges->idle.event);
    if (exchanges_in_flight(exchanges)) /* After a failure, the library may still wait for its peers in its queue. */
        return;
    if (exchanges->links.count > 0)
        comm_device_free(exchanges->request.comm, exchanges->calls.linked.copies);
    ops->queue_destroy(exchanges->library_queue);
    ops->free(exchanges->request.device, exchanges->half);
}

void exchanges_destroy(struct exchanges *exchanges)
{
    if (exchanges == nullptr)
        return;
    struct device *device = exchanges->request.device;
    library_thread_destroy(exchanges->library_thread);
    exchange_calls_clear(&exchanges->calls);
    for (size_t k = 0; k < exchanges->sums_made; k++)
        exchange_call_release(&exchanges->sums[k]);
    team_destroy(exchanges->sums_team);
    for (size_t q = 1; q < exchanges->queues; q++)
        team_destroy(exchanges->queue[q].team);
    if (device != nullptr)
        release_device(exchanges, device->ops);
    region_release(&exchanges->memory);
    text_release(&exchanges->name);
    free(exchanges);
}

bool exchanges_leave_sums(const struct spec *spec, const struct wire_format *wire,
                          const struct external_library *library)
{
    return spec->kind == SPEC_EXTERNAL && external_prefers_sums(library) && !wire_format_changes(wire, DTYPE_F32);
}

bool exchanges_share_team(const struct exchanges *exchanges)
{
    return exchanges->request.library != nullptr;
}

const struct bucket *exchanges_buckets(const struct exchanges *exchanges, size_t *count)
{
    *count = exchanges->request.buckets;
    return exchanges->request.bucket;
}

struct exchange_feedback exchanges_feedback(const struct exchanges *exchanges)
{
    return exchanges->feedback;
}

const struct plan_links *exchanges_links(const struct exchanges *exchanges, struct link_state *state)
{
    *state = exchanges->calls.linked;
    return &exchanges->links;
}

/* ---- algorithm choices ---- */

/* Describe the algorithm that a selector like `auto` chose for bucket `b`. Returns a string to free, or NULL. */
static char *decision_of(const struct exchanges *exchanges, size_t b)
{
    struct text text = {};
    for (size_t r = 0; r < exchanges->routes.count; r++)
        if (shape_describe(exchanges->calls.cache[r].call[b].shape, &text) && !text.failed)
            return text.data;
    text_release(&text);
    return nullptr;
}

/* Append the algorithm chosen for bucket `first` to `text`, with the number and sizes of that algorithm's buckets. Skip
 * an algorithm that was already listed for an earlier bucket. */
static void add_decision(const struct exchanges *exchanges, size_t first, struct text *text)
{
    char *decision = decision_of(exchanges, first);
    size_t count = 0, least = SIZE_MAX, most = 0;
    for (size_t b = 0; decision != nullptr && b < exchanges->request.buckets; b++) {
        char *other = decision_of(exchanges, b);
        const bool same = other != nullptr && strcmp(decision, other) == 0;
        const size_t bytes = exchanges->request.bucket[b].count * sizeof(float);
        free(other);
        if (!same)
            continue;
        if (b < first)
            break;
        count++;
        least = bytes < least ? bytes : least;
        most = bytes > most ? bytes : most;
    }
    if (count == 1)
        text_addf(text, "%s%s: %zu B", text->length > 0 ? "; " : "", decision, most);
    else if (count > 1)
        text_addf(text, "%s%s: %zu buckets of %zu to %zu B", text->length > 0 ? "; " : "", decision, count, least,
                  most);
    free(decision);
}

void exchanges_describe(const struct exchanges *exchanges, struct text *text)
{
    if (exchanges->request.library != nullptr)
        external_describe(exchanges->request.library, text);
    for (size_t b = 0; b < exchanges->request.buckets; b++)
        add_decision(exchanges, b, text);
}

/* ---- buckets in flight ---- */

/* Return the k-th oldest bucket in flight in queue `q`, or NULL. */
static struct flight *flight_at(const struct exchanges *exchanges, size_t q, size_t k)
{
    const struct queue *queue = &exchanges->queue[q];
    return queue->finished + k < queue->started ? &queue->flight[(queue->finished + k) % exchanges->request.buckets]
                                                : nullptr;
}

/* Return the start time of the bucket's exchange, or UINT64_MAX if the GPU has not computed the bucket yet. */
static uint64_t flight_start(const struct exchanges *exchanges, const struct flight *flight)
{
    if (exchanges->request.device == nullptr)
        return flight->started_ns;
    return flight->ready.seen_ns > 0 ? flight->ready.seen_ns : UINT64_MAX;
}

/* Return the bucket in flight that started first, or NULL. */
static struct flight *oldest_flight(const struct exchanges *exchanges)
{
    struct flight *oldest = nullptr;
    for (size_t q = 0; q < exchanges->queues; q++) {
        struct flight *flight = flight_at(exchanges, q, 0);
        if (flight != nullptr && (oldest == nullptr || flight->started_ns < oldest->started_ns))
            oldest = flight;
    }
    return oldest;
}

void exchanges_count_flight(struct exchanges *exchanges, uint64_t from_ns, uint64_t to_ns)
{
    if (from_ns < exchanges->counted_ns)
        from_ns = exchanges->counted_ns;
    if (to_ns <= from_ns)
        return;
    exchanges->tally.flight_ns += to_ns - from_ns;
    exchanges->counted_ns = to_ns;
}

/* Count the time since `before_ns` as exposed. A real or emulated GPU keeps computing while the host communicates. */
static void count_blocked(struct exchanges *exchanges, uint64_t before_ns)
{
    const bool replay_computes = exchanges->request.emulated && exchanges->in_pass && !exchanges->stalled;
    if (exchanges->request.device != nullptr || replay_computes)
        return;
    const uint64_t ns = clock_ns() - before_ns;
    exchanges->tally.blocked_ns += ns;
    exchanges->tally.inside_ns += exchanges->in_pass ? ns : 0;
}

static enum status outside_cycle(const struct exchanges *exchanges, const struct act_task *task)
{
    return fail(STATUS_INTERNAL, "%s: step %llu has an exchange that the method's cycle lacks: correct its setup()",
                exchanges->name.data, (unsigned long long)task->when.step);
}

static enum status start_call(struct exchanges *exchanges, struct flight *flight, float *const vector[3])
{
    const struct act_task *task = &flight->task;
    const size_t r = plan_routes_find(&exchanges->routes, &task->act, task->number);
    uint32_t unused = 0, *runs = &unused;
    if (r == exchanges->routes.count)
        return outside_cycle(exchanges, task);
    TRY(find_call(exchanges, r, task->act.turn, task->bucket, &flight->call));
    exchanges->tally.bytes += flight->call->bytes;
    if (exchanges->feedback.count > 0)
        runs = &exchanges->feedback
                    .runs[feedback_set(exchanges, r, task->act.turn) * exchanges->request.buckets + task->bucket];
    return exchange_calls_start(&exchanges->calls, r, task, flight->call, vector, runs);
}

static enum status enqueue_in_f32(const struct exchanges *exchanges, const float *from, float *to, size_t count)
{
    const struct exchange_request *request = &exchanges->request;
    struct device_queue *queue = exchanges->library_queue;
    TRY(external_allreduce(request->library, from, to, count, DTYPE_F32, REDUCE_SUM, queue));
    if (exchanges_leave_sums(request->spec, request->wire, request->library))
        return STATUS_OK;
    return request->device->ops->scale(queue, DTYPE_F32, to, to, 1.0 / comm_size(request->comm), count);
}

/* Dividing before the sum would flush small gradients to zero, so it comes last, as in ChainerMN. Only the gradients of
 * a scaled loss are large enough to need it first. */
static enum status enqueue_in_half(const struct exchanges *exchanges, const float *from, float *to, size_t count)
{
    const struct exchange_request *request = &exchanges->request;
    const struct device_ops *ops = request->device->ops;
    struct device_queue *queue = exchanges->library_queue;
    const enum dtype type = exchanges->half_type;
    const double share = 1.0 / comm_size(request->comm);
    void *half = exchanges->half;
    TRY(ops->convert(queue, type, half, DTYPE_F32, from, count));
    if (request->has_scaled_loss)
        TRY(ops->scale(queue, type, half, half, share, count));
    TRY(external_allreduce(request->library, half, half, count, type, REDUCE_SUM, queue));
    TRY(ops->convert(queue, DTYPE_F32, to, type, half, count));
    return request->has_scaled_loss ? STATUS_OK : ops->scale(queue, DTYPE_F32, to, to, share, count);
}

static enum status call_library(struct exchanges *exchanges, struct flight *flight, const float *from, float *to,
                                size_t count)
{
    const struct device *device = exchanges->request.device;
    if (exchanges->library_thread != nullptr) {
        flight->ticket = library_thread_start(exchanges->library_thread, (struct library_mean){from, to, count});
        flight->in_library = true;
        return STATUS_OK;
    }
    if (device == nullptr) {
        TRY(external_allreduce(exchanges->request.library, from, to, count, DTYPE_F32, REDUCE_AVG, nullptr));
        exchanges_count_flight(exchanges, flight->started_ns, clock_ns());
        return STATUS_OK;
    }
    TRY(device->ops->order(exchanges->library_queue, flight->ready.event));
    flight->in_library = true;
    TRY(exchanges->half != nullptr ? enqueue_in_half(exchanges, from, to, count)
                                   : enqueue_in_f32(exchanges, from, to, count));
    return device->ops->record(exchanges->library_queue, flight->done.event);
}

enum status exchanges_start(struct exchanges *exchanges, const struct act_task *task, float *const *arena)
{
    const struct exchange_request *request = &exchanges->request;
    const struct bucket *bucket = &exchanges->request.bucket[task->bucket];
    float *from = arena[task->from[0]], *to = arena[task->to], *sent = task->sent >= 0 ? arena[task->sent] : nullptr;
    if (task->number >= exchanges->queues)
        return outside_cycle(exchanges, task);
    struct queue *queue = &exchanges->queue[task->number];
    struct flight *flight = &queue->flight[queue->started++ % exchanges->request.buckets];
    *flight = (struct flight){
        .task = *task, .started_ns = clock_ns(), .ready = flight->ready, .done.event = flight->done.event};
    if (request->device != nullptr && comm_size(request->comm) == 1 && from == to && sent == nullptr)
        return STATUS_OK; /* A single worker has nothing to exchange, and its host should not wait for the GPU. */
    if (request->device != nullptr)
        TRY(record_event(request->device, &flight->ready));
    TRY(request->library != nullptr
            ? call_library(exchanges, flight, from + bucket->offset, to + bucket->offset, bucket->count)
            : start_call(exchanges, flight, (float *[]){from, to, sent}));
    count_blocked(exchanges, flight->started_ns);
    if (request->device == nullptr && !exchanges->in_pass)
        timeline_add(request->timeline, "start", TIMELINE_STEPS, task->when.step, flight->started_ns, clock_ns());
    return STATUS_OK;
}

/* Return the time at which a finished bucket began to travel. The executor may have held it back. */
static uint64_t flight_release(const struct exchanges *exchanges, const struct flight *flight)
{
    const uint64_t start_ns = flight_start(exchanges, flight);
    struct collective_traffic traffic = {};
    if (flight->call != nullptr && exchanges->request.overlaps_forward)
        collective_traffic(flight->call->collective, &traffic);
    return traffic.started_ns > start_ns ? traffic.started_ns : start_ns;
}

static void count_finished(struct exchanges *exchanges, const struct flight *flight, uint64_t finished_ns)
{
    const uint64_t from_ns = flight_release(exchanges, flight);
    const size_t row = TIMELINE_BUCKETS + flight->task.number * exchanges->request.buckets + flight->task.bucket;
    exchanges_count_flight(exchanges, flight_start(exchanges, oldest_flight(exchanges)), finished_ns);
    if (from_ns < finished_ns)
        timeline_add(exchanges->request.timeline, "in flight", row, flight->task.when.step, from_ns, finished_ns);
}

/* Check and count the traffic of a finished collective. */
static enum status count_call(struct exchanges *exchanges, const struct flight *flight)
{
    struct collective_traffic traffic = {};
    TRY(exchange_call_traffic(flight->call, &traffic));
    codec_statistics_add(&exchanges->encoded, &traffic.wire);
    count_finished(exchanges, flight, traffic.finished_ns);
    return STATUS_OK;
}

/* False for a bucket whose exchange was skipped, or done by a blocking call. */
static bool is_asynchronous(const struct flight *flight)
{
    return flight->call != nullptr || flight->in_library;
}

/* Record which buckets the GPU has computed by now. It computes them in order. */
static enum status poll_device(const struct exchanges *exchanges)
{
    struct flight *flight;
    for (size_t q = 0; q < exchanges->queues; q++) {
        for (size_t k = 0; (flight = flight_at(exchanges, q, k)) != nullptr && is_asynchronous(flight); k++) {
            TRY(poll_event(exchanges, &flight->ready));
            if (flight->ready.seen_ns == 0)
                break;
        }
    }
    return STATUS_OK;
}

/* Returns STATUS_AGAIN until the bucket's exchange has finished. */
static enum status test_flight(const struct exchanges *exchanges, struct flight *flight)
{
    if (!flight->in_library)
        return flight->call != nullptr ? collective_test(flight->call->collective) : STATUS_OK;
    if (exchanges->library_thread != nullptr)
        return library_thread_test(exchanges->library_thread, flight->ticket, &flight->done.seen_ns);
    if (flight->ready.seen_ns > 0)
        TRY(poll_event(exchanges, &flight->done));
    return flight->done.seen_ns > 0 ? STATUS_OK : STATUS_AGAIN;
}

/* Find a finished bucket that is the oldest of its queue, or return STATUS_AGAIN. */
static enum status find_finished(const struct exchanges *exchanges, struct flight **found)
{
    enum status status = STATUS_AGAIN;
    if (exchanges->request.device != nullptr)
        TRY(poll_device(exchanges));
    if (exchanges_share_team(exchanges)) { /* The library finishes the buckets of all queues in order. */
        *found = oldest_flight(exchanges);
        return test_flight(exchanges, *found);
    }
    for (size_t q = 0; status == STATUS_AGAIN && q < exchanges->queues; q++) {
        *found = flight_at(exchanges, q, 0);
        if (*found != nullptr)
            status = test_flight(exchanges, *found);
    }
    return status;
}

enum status exchanges_poll(struct exchanges *exchanges, struct act_task *task)
{
    const uint64_t before = clock_ns();
    struct flight *flight = oldest_flight(exchanges);
    if (flight == nullptr)
        return STATUS_AGAIN;
    if (exchanges->in_pass)
        TRY(comm_drive(exchanges->request.comm));
    const enum status status = find_finished(exchanges, &flight);
    count_blocked(exchanges, before);
    if (status != STATUS_OK)
        return status;
    if (flight->call != nullptr)
        TRY(count_call(exchanges, flight));
    if (flight->in_library)
        count_finished(exchanges, flight, flight->done.seen_ns);
    *task = flight->task;
    exchanges->queue[task->number].finished++;
    return STATUS_OK;
}

/* Wait for any queue. Peers that have ended this step might not advance an exchange that only a later step needs. */
static enum status wait_calls(const struct exchanges *exchanges)
{
    struct collective *oldest[MAX_ACTS];
    size_t count = 0;
    for (size_t q = 0; q < exchanges->queues; q++) {
        const struct flight *flight = flight_at(exchanges, q, 0);
        if (flight != nullptr)
            oldest[count++] = flight->call->collective;
    }
    return collective_wait_any(oldest, count);
}

/* Poll until a bucket arrives or the GPU becomes idle. Only the GPU's idle time counts as exposed. */
static enum status wait_on_device(struct exchanges *exchanges)
{
    struct flight *flight;
    TRY(record_idle(exchanges));
    for (;;) {
        TRY(poll_event(exchanges, &exchanges->idle));
        const enum status status = find_finished(exchanges, &flight);
        if (status != STATUS_AGAIN)
            return status;
        if (exchanges->idle.seen_ns > 0)
            break;
        clock_sleep_ns(POLL_EVERY_NS);
    }
    TRY(wait_calls(exchanges));
    count_idle(exchanges);
    return STATUS_OK;
}

/* The same for a bucket in the library's queue. Only the library can end a wait for a dead peer. */
static enum status wait_library(struct exchanges *exchanges, struct flight *flight)
{
    struct external_library *library = exchanges->request.library;
    TRY(record_idle(exchanges));
    TRY(external_wait(library, flight->ready.event, nullptr));
    TRY(poll_event(exchanges, &flight->ready));
    TRY(external_wait(library, flight->done.event, exchanges->idle.event));
    TRY(poll_event(exchanges, &exchanges->idle));
    TRY(external_wait(library, flight->done.event, nullptr));
    if (exchanges->idle.seen_ns > 0)
        count_idle(exchanges);
    return poll_event(exchanges, &flight->done);
}

enum status exchanges_wait(struct exchanges *exchanges)
{
    const uint64_t before = clock_ns();
    struct flight *oldest = oldest_flight(exchanges);
    if (oldest == nullptr)
        return fail(STATUS_INTERNAL, "no exchange is in flight");
    if (exchanges->library_thread != nullptr)
        TRY(library_thread_wait(exchanges->library_thread, oldest->ticket));
    else if (exchanges->request.device == nullptr)
        TRY(wait_calls(exchanges));
    else
        TRY(oldest->in_library ? wait_library(exchanges, oldest) : wait_on_device(exchanges));
    count_blocked(exchanges, before);
    timeline_add(exchanges->request.timeline, "wait", TIMELINE_STEPS, oldest->task.when.step, before, clock_ns());
    return STATUS_OK;
}

bool exchanges_in_flight(const struct exchanges *exchanges)
{
    return oldest_flight(exchanges) != nullptr || exchanges->lost;
}

bool exchanges_need_driving(const struct exchanges *exchanges)
{
    return oldest_flight(exchanges) != nullptr && !comm_has_thread(exchanges->request.comm);
}

/* ---- the tally ---- */

void exchanges_note_pass(struct exchanges *exchanges, bool running)
{
    exchanges->in_pass = running;
    exchanges->idle_is_last = false;
}

void exchanges_note_stall(struct exchanges *exchanges, bool stalled)
{
    exchanges->stalled = stalled;
    exchanges->idle_is_last = false;
}

void exchanges_note_gpu_work(struct exchanges *exchanges)
{
    exchanges->idle_is_last = false;
}

enum status exchanges_count_running(struct exchanges *exchanges, uint64_t now_ns)
{
    struct flight *flight;
    for (size_t q = 0; q < exchanges->queues; q++) {
        for (size_t k = 0; (flight = flight_at(exchanges, q, k)) != nullptr && is_asynchronous(flight); k++) {
            struct collective_traffic traffic = {.finished_ns = now_ns};
            const enum status status = test_flight(exchanges, flight);
            if (status == STATUS_OK && flight->in_library)
                traffic.finished_ns = flight->done.seen_ns;
            else if (status == STATUS_OK)
                collective_traffic(flight->call->collective, &traffic);
            else if (status != STATUS_AGAIN)
                return status;
            exchanges_count_flight(exchanges, flight_start(exchanges, flight),
                                   traffic.finished_ns < now_ns ? traffic.finished_ns : now_ns);
        }
    }
    return STATUS_OK;
}

enum status exchanges_take(struct exchanges *exchanges, uint64_t now_ns, struct exchange_tally *tally)
{
    TRY(exchanges_count_running(exchanges, now_ns));
    *tally = exchanges->tally;
    exchanges_mark(exchanges, now_ns);
    return STATUS_OK;
}

void exchanges_mark(struct exchanges *exchanges, uint64_t now_ns)
{
    exchanges->tally = (struct exchange_tally){.bytes = 0};
    exchanges->counted_ns = now_ns;
}

uint64_t exchanges_inside_ns(const struct exchanges *exchanges)
{
    return exchanges->tally.inside_ns;
}

struct codec_statistics exchanges_wire(const struct exchanges *exchanges)
{
    return exchanges->encoded;
}
