/* schedule.c - sets up algorithms, emits ops, splits vectors into chunks, and counts traffic. */
#include "algos/schedule.h"

#include <assert.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "algos/ranked_shape.h"

constexpr int MAX_LANES = 256;

static enum status check_shape(const struct shape *shape)
{
    if (shape->chunks < 1 || shape->lanes < 1 || shape->lanes > MAX_LANES || shape->split > shape->rounds)
        return fail(STATUS_INTERNAL,
                    "%s: shape() set invalid values for %d workers: chunks=%u lanes=%u split=%u rounds=%u",
                    shape->algorithm->name, shape->workers, shape->chunks, shape->lanes, shape->split, shape->rounds);
    /* A long vector with scratch runs in slices, and each slice would be partitioned separately. */
    if (goal_has_chunk_per_worker(shape->algorithm->goal) &&
        (shape->chunks != (uint32_t)shape->workers || shape->scratch > 0))
        return fail(STATUS_INTERNAL, "%s: shape() must set one chunk per worker and no scratch",
                    shape->algorithm->name);
    return STATUS_OK;
}

static enum status check_workers(const struct algorithm *algorithm, int workers)
{
    if ((algorithm->traits & TRAIT_EVEN) != 0 && workers % 2 != 0)
        return fail(STATUS_REFUSED, "%s needs an even number of workers, not %d: use %d", algorithm->name, workers,
                    workers > 1 ? workers - 1 : 2);
    if ((algorithm->traits & TRAIT_POWER_OF_TWO) != 0 && (workers & (workers - 1)) != 0) {
        long long below = 1;
        while (below * 2 < workers)
            below *= 2;
        return fail(STATUS_REFUSED, "%s needs a worker count that is a power of two, not %d: use %lld or %lld",
                    algorithm->name, workers, below, 2 * below);
    }
    return STATUS_OK;
}

/* Call the algorithm's shape() callback. If the request has no options, pass the algorithm's defaults. */
static enum status call_shape(const struct algorithm *algorithm, const struct shape_request *request,
                              struct shape *shape)
{
    if (request->options != nullptr || algorithm->options == nullptr)
        return algorithm->shape(request, shape);
    struct option_values defaults = {};
    TRY(option_values_init(&defaults, algorithm->options));
    struct shape_request with_defaults = *request;
    with_defaults.options = &defaults;
    enum status status = algorithm->shape(&with_defaults, shape);
    option_values_release(&defaults);
    return status;
}

static enum status create_unsorted(const struct algorithm *algorithm, const struct shape_request *request, int root,
                                   struct shape **shape)
{
    struct shape *made;
    TRY(NEW(made, 1));
    *made = (struct shape){.algorithm = algorithm,
                           .workers = request->layout->workers,
                           .root = root,
                           .chunks = 1,
                           .lanes = 1,
                           .traits = algorithm->traits};
    const enum status status = call_shape(algorithm, request, made);
    if (status < 0) {
        region_release(&made->memory);
        free(made);
        return status;
    }
    *shape = made;
    TRY(shape_keep_if(check_shape(made), shape));
    return algorithm->prove != nullptr ? shape_keep_if(algorithm->prove(made, request), shape) : STATUS_OK;
}

static enum status create_sorted(const struct algorithm *algorithm, const struct shape_request *request, int root,
                                 struct shape **shape)
{
    struct node_order *order;
    struct shape_request sorted = *request;
    TRY(node_order_create(request->layout, &order));
    if (order == nullptr)
        return create_unsorted(algorithm, request, root, shape);
    sorted.layout = &order->layout;
    enum status status = create_unsorted(algorithm, &sorted, order->position[root], shape);
    if (status >= 0)
        status = shape_keep_if(ranked_shape_wrap(order, shape), shape);
    if (status < 0)
        node_order_destroy(order);
    return status;
}

enum status shape_create(const struct algorithm *algorithm, const struct shape_request *request, struct shape **shape)
{
    *shape = nullptr;
    if (request->layout == nullptr || request->layout->workers < 1)
        return fail(STATUS_USAGE, "%s needs at least 1 worker", algorithm->name);
    TRY(check_workers(algorithm, request->layout->workers));
    const bool rooted = algorithm->goal == GOAL_BROADCAST && request->options != nullptr;
    const int root = rooted ? (int)option_int(request->options, "root") : 0;
    if (root >= request->layout->workers)
        return fail(STATUS_REFUSED, "%s: root %d is not a worker: use a rank from 0 to %d", algorithm->name, root,
                    request->layout->workers - 1);
    const bool names_ranks = (algorithm->traits & TRAIT_NEEDS_FILE) != 0;
    return (names_ranks ? create_unsorted : create_sorted)(algorithm, request, root, shape);
}

enum status shape_keep_if(enum status status, struct shape **shape)
{
    if (status < 0) {
        shape_destroy(*shape);
        *shape = nullptr;
    }
    return status;
}

void shape_destroy(struct shape *shape)
{
    if (shape == nullptr)
        return;
    if (shape->algorithm->release != nullptr)
        shape->algorithm->release(shape);
    region_release(&shape->memory);
    free(shape);
}

enum status shape_emit_all(const struct shape *shape, int rank, struct sink *sink)
{
    for (uint32_t round = 0; round < shape->rounds; round++) {
        sink->round = round;
        sink->lane = 0;
        TRY(shape->algorithm->emit(shape, rank, round, sink));
    }
    return STATUS_OK;
}

enum status shape_file(const struct shape_request *request, const char *key, const struct attachment **file)
{
    const char *path = option_text(request->options, key);
    *file = nullptr;
    if (path == nullptr)
        return STATUS_OK;
    const size_t count = request->attachments != nullptr ? request->attachments->count : 0;
    for (size_t i = 0; i < count && *file == nullptr; i++)
        if (strcmp(request->attachments->file[i].path, path) == 0)
            *file = &request->attachments->file[i];
    if (*file == nullptr)
        return fail(STATUS_REFUSED, "%s=%s: this command does not support algorithm options that name a file", key,
                    path);
    return STATUS_OK;
}

bool shape_has_halves(const struct shape *shape)
{
    return shape->algorithm->owner != nullptr && (shape->split > 0 || shape->rounds == 0);
}

bool shape_describe(const struct shape *shape, struct text *text)
{
    const size_t before = text->length;
    if (shape->algorithm->describe != nullptr)
        shape->algorithm->describe(shape, text);
    return text->length > before;
}

size_t partition_offset(size_t count, uint32_t chunks, uint32_t c)
{
    assert(chunks >= 1 && c <= chunks);
    const size_t quotient = count / chunks, remainder = count % chunks;
    return c * quotient + (c < remainder ? c : remainder);
}

static struct range vector_range(uint32_t chunk, uint32_t chunks)
{
    return (struct range){.chunk = chunk, .chunks = chunks, .buffer = BUFFER_VECTOR};
}

static enum status emit_op(struct sink *sink, struct op op)
{
    op.lane = sink->lane;
    op.round = sink->round;
    return sink->op(sink, &op);
}

enum status emit_send(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks)
{
    return emit_op(sink, (struct op){.kind = OP_SEND, .peer = peer, .src = vector_range(chunk, chunks), .weight = 1});
}

enum status emit_recv(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks)
{
    return emit_op(sink, (struct op){.kind = OP_RECV, .peer = peer, .dst = vector_range(chunk, chunks), .weight = 1});
}

enum status emit_recv_reduce(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks, bool final)
{
    return emit_op(sink, (struct op){.kind = OP_RECV_REDUCE,
                                     .flags = final ? OP_FINAL : 0,
                                     .peer = peer,
                                     .dst = vector_range(chunk, chunks),
                                     .weight = 1});
}

enum status emit_recv_mix(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks, double dst_weight,
                          double weight)
{
    return emit_op(sink, (struct op){.kind = OP_RECV_REDUCE,
                                     .flags = dst_weight != 1 ? OP_BLEND : 0,
                                     .peer = peer,
                                     .dst = vector_range(chunk, chunks),
                                     .weight = weight,
                                     .dst_weight = dst_weight});
}

enum status emit_scale(struct sink *sink, uint32_t chunk, uint32_t chunks, double weight)
{
    return emit_op(sink,
                   (struct op){.kind = OP_SCALE, .peer = -1, .dst = vector_range(chunk, chunks), .weight = weight});
}

enum status emit_fence(struct sink *sink, uint16_t first_lane, uint16_t lanes)
{
    const struct op op = {
        .kind = OP_FENCE, .peer = -1, .weight = 1, .lane = first_lane, .lanes = lanes, .round = sink->round};
    return sink->op(sink, &op);
}

struct traffic {
    struct sink sink;
    const struct shape *shape;
    size_t count;
    size_t elements; /* sent so far */
    size_t messages; /* non-empty messages so far */
    size_t joined;   /* elements of the message still being built */
};

bool range_fits(const struct shape *shape, const struct range *range)
{
    if (range->chunks == 0 || range->chunks > shape->chunks)
        return false;
    if (range->buffer == BUFFER_VECTOR)
        return range->chunk <= shape->chunks - range->chunks;
    if (range->buffer != BUFFER_SCRATCH || range->chunk / shape->chunks >= shape->scratch)
        return false;
    return range->chunk % shape->chunks <= shape->chunks - range->chunks;
}

size_t range_elements(const struct range *range, size_t count, uint32_t chunks)
{
    const uint32_t leaf = range->chunk % chunks;
    return partition_offset(count, chunks, leaf + range->chunks) - partition_offset(count, chunks, leaf);
}

static size_t chunk_offset(const struct shape *shape, size_t count, uint32_t c)
{
    const size_t offset = partition_offset(shape_grains(shape, count), shape->chunks, c) * shape_grain(shape);
    return offset < count ? offset : count;
}

size_t shape_elements(const struct shape *shape, const struct range *range, size_t count)
{
    const uint32_t leaf = range->chunk % shape->chunks;
    return chunk_offset(shape, count, leaf + range->chunks) - chunk_offset(shape, count, leaf);
}

static enum status traffic_op(struct sink *sink, const struct op *op)
{
    struct traffic *traffic = (struct traffic *)sink;
    if (op->kind != OP_SEND)
        return STATUS_OK;
    const uint32_t leaf = op->src.chunk % traffic->shape->chunks;
    if (op->src.chunks > traffic->shape->chunks - leaf)
        return fail(STATUS_FORMAT, "%s sends chunks %u to %u, but the vector has only %u chunks",
                    traffic->shape->algorithm->name, op->src.chunk, op->src.chunk + op->src.chunks - 1,
                    traffic->shape->chunks);
    traffic->joined += shape_elements(traffic->shape, &op->src, traffic->count);
    if ((op->flags & OP_MORE) != 0)
        return STATUS_OK;
    traffic->elements += traffic->joined;
    traffic->messages += traffic->joined > 0;
    traffic->joined = 0;
    return STATUS_OK;
}

enum status shape_traffic(const struct shape *shape, int rank, size_t count, size_t size, size_t *bytes_sent,
                          size_t *messages)
{
    struct traffic traffic = {.sink = {.op = traffic_op}, .shape = shape, .count = count};
    TRY(shape_emit_all(shape, rank, &traffic.sink));
    if (bytes_sent != nullptr && ckd_mul(bytes_sent, traffic.elements, size))
        return fail(STATUS_USAGE, "%zu elements of %zu bytes are more than memory can hold", traffic.elements, size);
    if (messages != nullptr)
        *messages = traffic.messages;
    return STATUS_OK;
}
