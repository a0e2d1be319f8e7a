/* collective.c - creating, starting, waiting for and destroying a collective. */
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "comm/collective/comm_internal.h"
#include "comm/collective/executor.h"
#include "comm/collective/relay.h"
#include "comm/collective/scratch.h"
#include "comm/engine/apply.h"
#include "comm/engine/device_link.h"
#include "comm/peers/peers.h"

/* Two workers on one node swap a vector up to this size in small messages. It fills half of their ring of payloads. */
constexpr size_t NEAR_EXCHANGE_BYTES_MOST = (size_t)32 << 10;

constexpr int FIRST_TABLE_SIZE = 16; /* initial size of the task table */

/* A collective opens at most this many connections, or one per peer. A worker with many peers fills its link anyway. */
constexpr int CONNECTIONS_IN_ALL = 128;

/* ---- scanning the schedule ---- */

struct peers {
    struct sink sink; /* must be first */
    struct collective *collective;
    size_t *sent, *received;
    size_t ops;
    bool swaps; /* so far, the schedule only sends the whole vector and adds the peer's vector */
};

static bool is_whole(const struct shape *shape, const struct range *range)
{
    return range->buffer == BUFFER_VECTOR && range->chunk == 0 && range->chunks == shape->chunks;
}

/* Detect the fast path in which two workers swap small vectors and add them. Bypassing the schedule interpreter cuts
 * an 8-byte allreduce from 0.88 to 0.47 us. */
static void check_swap(struct peers *peers, const struct op *op)
{
    struct collective *c = peers->collective;
    const bool first = peers->ops++ == 0;
    const struct range *range = first ? &op->src : &op->dst;
    peers->swaps = (first || peers->swaps) && peers->ops <= 2 && op->kind == (first ? OP_SEND : OP_RECV_REDUCE) &&
                   (op->flags & ~OP_FINAL) == 0 && op->lane == 0 && is_whole(c->shape, range);
    c->addition = *op;
}

static enum status count_peer(struct sink *sink, const struct op *op)
{
    struct peers *peers = (struct peers *)sink;
    const struct collective *c = peers->collective;
    const struct range *range = op->kind == OP_SEND ? &op->src : &op->dst;
    check_swap(peers, op);
    if (op->kind != OP_SEND && op->kind != OP_RECV && op->kind != OP_RECV_REDUCE)
        return STATUS_OK;
    if (op->peer < 0 || op->peer >= c->shape->workers)
        return fail(STATUS_FORMAT, "bad-op: peer %d is out of range for %d workers", (int)op->peer, c->shape->workers);
    const size_t elements = shape_elements(c->shape, range, c->slice);
    bool *marks = op->kind == OP_SEND ? c->greets : c->awaits;
    size_t *total = op->kind == OP_SEND ? peers->sent : peers->received;
    marks[op->peer] = true;
    total[op->peer] += elements;
    return STATUS_OK;
}

static bool may_exchange(const struct collective *c)
{
    const int peer = c->team->ranks[1 - c->team->rank];
    const size_t bytes = c->work.count * c->work.size, eager = eager_most(c->mail, peer);
    const size_t most = is_near(c->mail, peer) ? NEAR_EXCHANGE_BYTES_MOST : eager;
    const bool is_one_segment = c->mail->segment > eager && bytes <= c->mail->segment;
    return c->work.count > 0 && bytes <= most && is_one_segment && !c->work.mixes && !c->on_device &&
           c->work.wire == nullptr;
}

static unsigned connections_per_peer(const struct collective *c, const struct peers *peers)
{
    unsigned remote = 0;
    for (int r = 0; r < c->shape->workers; r++)
        remote += peers->sent[r] + peers->received[r] > 0 && !is_near(c->mail, c->team->ranks[r]);
    unsigned connections = comm_network(c->team->comm).connections;
    while (connections > 1 && connections * remote > CONNECTIONS_IN_ALL)
        connections--;
    return connections;
}

/* Find the peers with which this worker would exchange only empty messages. Such pairs send a WIRE_HELLO message
 * instead, to check that both called the same collective. */
static enum status find_greetings(struct collective *c)
{
    enum status status = STATUS_OK;
    const size_t n = (size_t)c->shape->workers;
    struct peers peers = {.sink = {.op = count_peer}, .collective = c};
    TRY(NEW(c->greets, n));
    TRY(NEW(c->awaits, n));
    TRY(NEW(peers.sent, 2 * n));
    peers.received = peers.sent + n;
    for (uint32_t round = 0; round < c->shape->rounds; round++) {
        peers.sink.round = round;
        peers.sink.lane = 0;
        TRY_TO(done, c->shape->algorithm->emit(c->shape, c->team->rank, round, &peers.sink));
    }
    for (size_t r = 0; r < n; r++) {
        c->greets[r] = c->greets[r] && peers.sent[r] == 0;
        c->awaits[r] = c->awaits[r] && peers.received[r] == 0;
    }
    c->owner.connections = connections_per_peer(c, &peers);
    c->exchanges = peers.swaps && peers.ops == 2 && n == 2 && may_exchange(c);
    if (c->exchanges)
        c->exchange_piece = eager_most(c->mail, c->team->ranks[1 - c->team->rank]);
done:
    free(peers.sent);
    return status;
}

/* ---- create, destroy ---- */

static size_t segment_bytes(const struct collective *c)
{
    return c->on_device ? c->calls->link->request.segment_bytes : c->mail->segment;
}

static struct progression_params params_of(const struct collective *c, bool aliased)
{
    const struct comm *comm = c->team->comm;
    const size_t segment = c->work.wire != nullptr ? c->work.wire->segment : segment_bytes(c) / c->work.size;
    return (struct progression_params){.count = c->work.count,
                                       .segment = segment > 0 ? segment : 1,
                                       .window = c->on_device ? comm->device_window : comm_window(comm),
                                       .lookahead = PROGRESSION_LOOKAHEAD,
                                       .aliased = aliased,
                                       .job_ranks = c->team->job_ranks};
}

/* Emulated peers follow only the schedule, so they neither greet nor take a fast path. */
static enum status prepare_peers(struct collective *c, const struct shape *shape)
{
    struct comm *comm = c->team->comm;
    const struct peers_call call = {
        .name = c->name,
        .shape = shape,
        .own_shape = c->shape,
        .params = params_of(c, true),
        .slice = c->slice,
        .wire = c->work.wire != nullptr ? &c->work.wire->format : nullptr,
        .eager_most =
            {[REACH_NODE] = eager_segment_most(c->mail, true), [REACH_NETWORK] = eager_segment_most(c->mail, false)},
        .on_device = c->on_device,
        .awaits_requests = c->work.engine->awaits_requests};
    if (c->team->size != comm_size(comm) || c->work.size != sizeof(float))
        return fail(STATUS_REFUSED, "%s: emulated peers take part only in f32 collectives of all workers", c->name);
    memset(c->awaits, 0, (size_t)c->team->size * sizeof *c->awaits);
    c->exchanges = false;
    comm_enter(comm);
    const enum status status = peers_prepare(c->mail->transport->peers, &call, &c->mirror);
    comm_leave(comm);
    return status;
}

/* Hash all arguments that the workers must agree on. */
static uint64_t call_signature(const struct collective *c)
{
    /* Include the numbers of chunks, rounds and lanes. This catches most mismatches of node layout or gossip step. */
    const struct shape *shape = c->shape;
    const uint64_t numbers[] = {
        c->work.count, (uint64_t)c->work.dtype, (uint64_t)c->work.op, segment_bytes(c), (uint64_t)shape->workers,
        shape->chunks, shape->rounds,           shape->lanes,         c->on_device,     (uint64_t)shape->root};
    const char *format = wire_state_name(c->work.wire);
    const uint64_t names = hash_bytes(hash_bytes(HASH_START, c->name, strlen(c->name)), format, strlen(format));
    return hash_bytes(names, numbers, sizeof numbers);
}

static enum status check_request(const struct collective_request *request)
{
    const struct shape *shape = request->shape;
    if (shape->workers != request->team->size)
        return fail(STATUS_USAGE, "%s: the schedule is for %d workers, but the process group has %d", request->name,
                    shape->workers, request->team->size);
    if (request->on_device && request->team->comm->calls.link == nullptr)
        return fail(STATUS_USAGE, "%s: on_device is set, but the communicator has no device", request->name);
    const bool mixing = (shape->algorithm->traits & TRAIT_MIXING) != 0;
    if (mixing && (request->op != REDUCE_SUM || (request->dtype != DTYPE_F32 && request->dtype != DTYPE_F64)))
        return fail(STATUS_USAGE, "%s: gossip mixing supports only sums of f32 or f64", request->name);
    if (shape->algorithm->goal != GOAL_ALLREDUCE && request->wire != nullptr)
        return fail(STATUS_USAGE, "%s: only allreduce and gossip support wire formats: pass none", request->name);
    if (shape->links > 0 && request->links == nullptr)
        return fail(STATUS_USAGE, "%s: the schedule keeps links, but the request has no memory for them",
                    request->name);
    size_t bytes = 0;
    if (ckd_mul(&bytes, request->count, dtype_size(request->dtype)) || bytes > SIZE_MAX / 2)
        return fail(STATUS_USAGE, "%s: %zu elements of %s exceed the address space", request->name, request->count,
                    dtype_name(request->dtype));
    return STATUS_OK;
}

enum status collective_create(const struct collective_request *request, struct collective **out)
{
    enum status status = STATUS_OK;
    struct comm *comm = request->team->comm;
    struct calls *calls = &comm->calls;
    struct collective *c;
    size_t planes = 0;
    const bool copies = shape_only_copies(request->shape);
    const struct wire_request wire = {.shape = request->shape,
                                      .count = request->count,
                                      .dtype = request->dtype,
                                      .op = request->op,
                                      .wire = request->wire,
                                      .compressed = request->compressed,
                                      .residual = request->residual};
    TRY(check_request(request));
    TRY(NEW(c, 1));
    *c = (struct collective){.team = request->team,
                             .calls = calls,
                             .mail = &calls->mail,
                             .shape = request->shape,
                             .work = {.engine = request->on_device ? &calls->link->engine : &calls->host.engine,
                                      .count = request->count,
                                      .size = copies ? 1 : dtype_size(request->dtype),
                                      .dtype = copies ? DTYPE_F32 : request->dtype,
                                      .op = copies ? REDUCE_SUM : request->op,
                                      .input_ready = request->input_ready,
                                      .links = request->links},
                             .on_device = request->on_device,
                             .compressed = request->compressed,
                             .in_flight = request->in_flight,
                             .table_size = FIRST_TABLE_SIZE};
    TAILQ_INIT(&c->offers);
    TAILQ_INIT(&c->uncopied);
    TAILQ_INIT(&c->borrowed);
    TRY_TO(done, memory_string(&c->name, request->name));
    TRY_TO(done, NEW(c->table, c->table_size));
    TRY_TO(done, wire_state_create(&wire, c->team->rank, segment_bytes(c), &c->work.wire));
    if (c->on_device)
        TRY_TO(done, wire_state_check_device(c->work.wire, c->compressed, c->name));
    if (c->work.wire != nullptr)
        c->shape = c->work.wire->shape;
    work_fit(&c->work, c->shape);
    c->slice = slice_elements(c->shape, c->work.count, c->work.size, c->team->comm->request.scratch);
    TRY_TO(done, find_greetings(c));
    if (c->mail->transport->peers != nullptr)
        TRY_TO(done, prepare_peers(c, request->shape));
    TRY_TO(done, relay_plan(c));
    c->chooses = collective_is_near_pair(c) && !c->exchanges;
    TRY_TO(done, slices_scratch(c->shape, c->work.count, c->work.size, c->slice, &planes));
    if (planes > 0 && c->work.mixes)
        c->lent_bytes = planes;
    else if (planes > 0)
        TRY_TO(done, scratch_allocate(c, planes, &c->work.scratch));
    if (c->work.wire != nullptr && wire_format_has_pages(&c->work.wire->format))
        TRY_TO(done, wire_state_open_pages(c->work.wire, &wire, planes / c->work.size, &c->work.pages));
    c->signature = call_signature(c);
    *out = c;
done:
    if (status < 0)
        collective_destroy(c);
    return status;
}

/* Mark the comm as failed, so that it stops using the caller's buffers. Avoid fail() here: the caller could be cleaning
 * up after another error, and fail() would overwrite that message. */
static void abort_run(struct collective *c)
{
    struct comm *comm = c->team->comm;
    if (comm->status == STATUS_OK) {
        node_revoke(c->mail->node);
        comm->status = STATUS_INTERRUPTED;
        snprintf(comm->message, sizeof comm->message, "%s: destroyed while it was under way", c->name);
    }
    collective_unlink(c);
}

void collective_destroy(struct collective *c)
{
    if (c == nullptr)
        return;
    struct comm *comm = c->team->comm;
    comm_enter(comm);
    const bool queued = c->work.running != nullptr && c->on_device;
    if (c->work.running != nullptr)
        abort_run(c);
    const bool in_use = executor_clear(c) || queued;
    scratch_return(c, in_use);
    peers_forget(c->mail->transport->peers, c->mirror);
    comm_leave(comm);
    if (!in_use && c->lent_bytes == 0) /* Scratch memory that is still in use is left for comm_close() to free. */
        scratch_free(c, c->work.scratch);
    slices_destroy(c->slices[0]);
    slices_destroy(c->slices[1]);
    free(c->table);
    phases_release(&c->phases);
    wire_state_destroy(c->work.wire);
    free(c->greets);
    free(c->awaits);
    free(c->name);
    free(c);
}

/* ---- start and wait ---- */

/* Catch host and device memory being mixed up. Only memory that the comm allocated can be checked. */
static enum status check_memory_kinds(const struct collective *c, const void *input, const void *output)
{
    const struct comm *comm = c->team->comm;
    if (c->on_device && (comm_owns_host(comm, input) || comm_owns_host(comm, output)))
        return fail(STATUS_USAGE, "%s: the buffer is in host memory, but the request sets on_device", c->name);
    if (!c->on_device && (device_memory_owns(c->calls->link, input) || device_memory_owns(c->calls->link, output)))
        return fail(STATUS_USAGE, "%s: the buffer is in device memory, but the request does not set on_device",
                    c->name);
    return STATUS_OK;
}

static enum status check_buffers(const struct collective *c, const void *input, const void *output)
{
    const uintptr_t in = (uintptr_t)input, out = (uintptr_t)output, bytes = c->work.count * c->work.size;
    if (c->work.running != nullptr)
        return fail(STATUS_USAGE, "%s: started again before its previous run had finished", c->name);
    if (c->work.count == 0)
        return STATUS_OK;
    if (input == nullptr || output == nullptr || ((in | out) & (c->work.size - 1)) != 0) /* sizes are powers of two */
        return fail(STATUS_USAGE, "%s: a buffer is missing or not aligned to the element size of %zu bytes", c->name,
                    c->work.size);
    if (in != out && in < out + bytes && out < in + bytes)
        return fail(STATUS_USAGE, "%s: input and output overlap partly: they must be identical or disjoint", c->name);
    return c->calls->link != nullptr ? check_memory_kinds(c, input, output) : STATUS_OK;
}

static enum status prepare_slices(struct collective *c, bool aliased)
{
    struct slices **slices = &c->slices[aliased];
    if (*slices != nullptr) {
        if (!c->exchanges)
            slices_restart(*slices);
        c->work.running = *slices;
        return STATUS_OK;
    }
    const struct progression_params params = params_of(c, aliased);
    TRY(slices_create(c->shape, c->team->rank, &params, c->slice, slices));
    c->work.running = *slices;
    return STATUS_OK;
}

/* The additional arguments of collective_start_compressed(). */
struct compression {
    void *sent;
    uint64_t key;
};

/* Fill `sent`, which then serves as the input. The schedule encodes it again, without further loss. */
static enum status fill_sent(struct collective *c, const void *input, const void *output, void *sent)
{
    if (c->work.count == 0)
        return STATUS_OK;
    if (sent == input || sent == output)
        return fail(STATUS_USAGE, "%s: `sent` is also the input or the output: give it its own buffer", c->name);
    TRY(check_buffers(c, input, sent));
    TRY(check_buffers(c, sent, output));
    if (c->work.wire != nullptr)
        return wire_state_round_all(c->work.wire, sent, input, c->work.count, c->slice);
    if (c->on_device) {
        struct device *device = c->team->comm->request.device;
        return device->ops->copy(device->ops->compute(device), sent, input, c->work.count * c->work.size);
    }
    memcpy(sent, input, c->work.count * c->work.size);
    return STATUS_OK;
}

static enum status start_locked(struct collective *c, const void *input, void *output,
                                const struct compression *compression)
{
    struct team *team = c->team;
    struct comm *comm = team->comm;
    TRY(comm_failed(comm));
    TRY(check_buffers(c, input, output));
    if (!TAILQ_EMPTY(&team->running) && team->next_epoch - TAILQ_FIRST(&team->running)->owner.epoch >= WIRE_EPOCHS)
        return fail(STATUS_USAGE, "%s: %d collectives are under way already: wait for the oldest first", c->name,
                    WIRE_EPOCHS);
    if (c->compressed != (compression != nullptr))
        return fail(STATUS_USAGE, "%s: use collective_start_compressed() exactly if the request sets `compressed`",
                    c->name);
    if (c->work.wire != nullptr) {
        c->work.wire->key = compression != nullptr ? compression->key : ++c->work.wire->run;
        c->work.wire->statistics = (struct codec_statistics){};
    }
    if (compression != nullptr) {
        TRY(fill_sent(c, input, output, compression->sent));
        input = compression->sent;
    }
    work_use(&c->work, input, output);
    TRY(prepare_slices(c, c->work.input == output));
    c->traffic = (struct collective_traffic){};
    collective_link(c);
    if (c->mirror != nullptr)
        peers_begin(c->mail->transport->peers, c->mirror,
                    (struct wire_header){.team = c->owner.team, .epoch = c->owner.epoch, .hash = c->owner.hash});
    comm->moved = true;
    const uint64_t began_ns = comm_issue_begin(comm);
    const enum status status = executor_start(c);
    comm_issue_end(comm, began_ns);
    return status < 0 ? comm_fail(comm, status) : STATUS_OK;
}

enum status collective_start(struct collective *c, const void *input, void *output)
{
    struct comm *comm = c->team->comm;
    TRY(scratch_borrow(c));
    comm_enter(comm);
    const enum status status = start_locked(c, input, output, nullptr);
    comm_leave(comm);
    return status;
}

enum status collective_start_compressed(struct collective *c, const void *input, void *output, void *sent, uint64_t key)
{
    struct comm *comm = c->team->comm;
    TRY(scratch_borrow(c));
    comm_enter(comm);
    const enum status status = start_locked(c, input, output, &(struct compression){.sent = sent, .key = key});
    comm_leave(comm);
    return status;
}

enum status collective_test(struct collective *c)
{
    struct comm *comm = c->team->comm;
    bool moved = false;
    comm_enter(comm);
    enum status status = comm_failed(comm);
    if (status >= 0 && c->work.running != nullptr)
        status = comm_progress(comm, &moved);
    if (status >= 0)
        status = c->work.running == nullptr ? STATUS_OK : STATUS_AGAIN;
    comm_leave(comm);
    return status;
}

static bool all_running(struct collective *const *collectives, size_t count)
{
    for (size_t k = 0; k < count; k++)
        if (collectives[k]->work.running == nullptr)
            return false;
    return true;
}

enum status collective_wait_any(struct collective *const *collectives, size_t count)
{
    struct comm *comm = collectives[0]->team->comm;
    unsigned idle = 0;
    comm_enter(comm);
    comm->waiters++;
    comm->moved = true; /* restarts the deadline */
    enum status status = comm_failed(comm);
    if (status >= 0 && collectives[0]->exchanges && all_running(collectives, count))
        executor_finish_exchange(collectives[0]);
    while (status >= 0 && all_running(collectives, count))
        status = comm_wait_step(comm, &idle);
    comm->waiters--;
    comm_leave(comm);
    return status;
}

enum status collective_wait(struct collective *c)
{
    return collective_wait_any(&c, 1);
}

void collective_traffic(const struct collective *c, struct collective_traffic *traffic)
{
    *traffic = c->traffic;
    traffic->control_messages = c->owner.control_messages;
    if (c->work.wire != nullptr)
        traffic->wire = c->work.wire->statistics;
}

struct collective_feedback collective_feedback(struct collective *c)
{
    struct collective_feedback feedback = {.residual = nullptr};
    if (c->work.wire != nullptr)
        feedback = (struct collective_feedback){.residual = c->work.wire->residual, .runs = &c->work.wire->run};
    return feedback;
}

void collective_use_residual(struct collective *c, float *residual)
{
    if (c->work.wire != nullptr && c->work.wire->residual != nullptr)
        c->work.wire->residual = residual;
}

enum status collective_due(const struct collective *c, size_t size, size_t *bytes_sent, size_t *messages)
{
    const size_t whole = c->slice > 0 ? c->work.count / c->slice : 1,
                 rest = c->slice > 0 ? c->work.count % c->slice : 0;
    size_t bytes = 0, more_bytes = 0, sends = 0, more_sends = 0;
    TRY(shape_traffic(c->shape, c->team->rank, c->slice, size, &bytes, &sends));
    if (rest > 0)
        TRY(shape_traffic(c->shape, c->team->rank, rest, size, &more_bytes, &more_sends));
    *bytes_sent = whole * bytes + more_bytes;
    *messages = whole * sends + more_sends;
    return STATUS_OK;
}

size_t collective_scratch(const struct shape *shape, size_t count, size_t size)
{
    size_t bytes = 0;
    if (slices_scratch(shape, count, size, slice_elements(shape, count, size, SLICES_SCRATCH), &bytes) < 0)
        return SIZE_MAX;
    return bytes;
}
