/* wire_state.c - encoding of segments with error feedback. */
#include "comm/engine/wire_state.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/rounding.h"
#include "algos/mixing/mixing.h"
#include "algos/sum_error.h"
#include "base/rng.h"
#include "comm/kernels/combine.h"
#include "comm/kernels/kernels.h"

static enum status choose_shape(struct wire_state *state, const struct wire_request *request, int rank)
{
    const enum rounding kind = wire_format_by_element(&state->format) ? ROUNDING_ELEMENTS : ROUNDING_SEGMENTS;
    if (!wire_format_has_pages(&state->format)) {
        TRY(rounding_shape(request->shape, rank, kind, &state->rounded));
        state->shape = state->rounded;
        return STATUS_OK;
    }
    if (request->shape->page != wire_format_page(&state->format))
        return fail(STATUS_INTERNAL, "%s: the schedule is not adapted to its pages", wire_state_name(state));
    state->shape = request->shape;
    return STATUS_OK;
}

static enum status choose_segment(struct wire_state *state, size_t bytes)
{
    state->segment = wire_format_segment(&state->format, bytes);
    const size_t f32_bytes = state->segment * sizeof(float);
    if (wire_format_has_pages(&state->format) && f32_bytes > bytes)
        return fail(STATUS_REFUSED, "%s: a page of %zu bytes does not fit a segment of %zu: use a larger --segment",
                    wire_state_name(state), f32_bytes, bytes);
    if (wire_format_bound(&state->format, state->segment) > bytes)
        return fail(STATUS_REFUSED,
                    "%s: even one encoded element does not fit a segment of %zu bytes: use a larger --segment",
                    wire_state_name(state), bytes);
    return STATUS_OK;
}

enum status wire_state_create(const struct wire_request *request, int rank, size_t segment, struct wire_state **out)
{
    const struct wire_format *format = request->wire;
    const bool encodes = wire_format_changes(format, request->dtype);
    if (request->shape->page > 1 && !(encodes && wire_format_has_pages(format)))
        return fail(STATUS_INTERNAL, "the schedule is adapted to pages, but the wire format has none");
    if (!encodes)
        return STATUS_OK;
    TRY(wire_format_check(format, request->dtype, request->op, request->shape));
    if (request->compressed)
        TRY(wire_format_check_compressed(format, request->shape));
    if (wire_format_has_pages(format) && request->shape->page == 1)
        return STATUS_OK;
    TRY(NEW(*out, 1));
    struct wire_state *state = *out;
    const bool by_element = wire_format_by_element(format);
    state->format.codec = format->codec;
    state->format.measured = format->measured;
    if (format->options.table != nullptr)
        TRY(option_values_copy(&state->format.options, &format->options));
    wire_format_canonical(format, &state->name);
    TRY(text_check(&state->name));
    TRY(choose_shape(state, request, rank));
    state->half = DTYPE_F32;
    if (by_element)
        (void)dtype_parse(format->codec->name, &state->half);
    TRY(choose_segment(state, segment));
    TRY(NEW_IN(&state->region, state->buffer, segment));
    if (wire_format_has_pages(format))
        return STATUS_OK;
    TRY(NEW_IN(&state->region, state->values, state->segment));
    TRY(NEW_IN(&state->region, state->decoded, state->segment));
    state->spares = mixing_spares_weights(request->shape);
    if (by_element || request->compressed || state->spares)
        return STATUS_OK;
    state->decay = (float)wire_format_decay(format);
    state->residual = request->residual;
    return state->residual != nullptr ? STATUS_OK : NEW_IN(&state->region, state->residual, request->count);
}

/* The formats with error feedback have no GPU kernels, and the host encodes only formats with pages. */
enum status wire_state_check_device(const struct wire_state *state, bool compressed, const char *name)
{
    if (state != nullptr && compressed)
        return fail(STATUS_REFUSED,
                    "%s: a device can't return its input as %s encodes it: use --wire=f32 or vectors in host memory",
                    name, wire_state_name(state));
    if (state == nullptr || state->half != DTYPE_F32 || wire_format_has_pages(&state->format))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s: the wire format %s can't be encoded on a device: use f16, bf16 or vectors in host memory", name,
                wire_state_name(state));
}

enum status wire_state_open_pages(struct wire_state *state, const struct wire_request *request, size_t scratch,
                                  struct wire_pages *pages)
{
    const struct shape *shape = request->shape;
    const struct sum_error expected = sum_error_of(&state->format, shape->roundings > 0 ? shape->roundings : 1);
    *pages = (struct wire_pages){.format = &state->format,
                                 .statistics = &state->statistics,
                                 .key = &state->key,
                                 .divisor = request->op == REDUCE_AVG ? shape->workers : 1,
                                 .lasting_share = expected.hops > 0 ? expected.error / expected.hops : 1,
                                 .reach = shape->all_roundings > 0 ? shape->roundings / shape->all_roundings : 1};
    return wire_pages_allocate(pages, &state->region, request->count, scratch);
}

void wire_state_destroy(struct wire_state *state)
{
    if (state == nullptr)
        return;
    wire_format_release(&state->format);
    shape_destroy(state->rounded);
    text_release(&state->name);
    region_release(&state->region);
    free(state);
}

const char *wire_state_name(const struct wire_state *state)
{
    return state != nullptr ? text_string(&state->name) : "";
}

/* The random seed does not depend on the rank, so all workers encode the same values to the same bytes. */
static size_t encode(const struct wire_state *state, const float *values, size_t offset, size_t count, void *bytes)
{
    assert(count <= state->segment && "the progression cuts segments to this size");
    return wire_format_encode(&state->format, rng_key(state->key, "wire", offset, count), values, count, bytes);
}

/* A format with one scale per segment spreads an infinite input over the segment. That overflow is not the format's. */
static void examine(struct wire_state *state, const float *values, size_t count)
{
    const uint64_t earlier = state->statistics.infinite;
    codec_examine(values, state->decoded, count, &state->statistics);
    const bool may_have_spread = state->statistics.infinite > earlier && !wire_format_by_element(&state->format);
    if (may_have_spread && !all_finite(values, count))
        state->statistics.infinite = earlier;
}

size_t wire_state_encode(struct wire_state *state, const float *values, size_t offset, size_t count, void *bytes)
{
    const size_t length = encode(state, values, offset, count, bytes);
    const bool examines = wire_format_by_element(&state->format) || state->spares;
    if (examines && wire_format_decode(&state->format, bytes, length, state->decoded, count) >= 0)
        examine(state, values, count);
    return length; /* the others collect their statistics in wire_state_round() instead */
}

static const float *add_residual(struct wire_state *state, const float *from, size_t offset, size_t count)
{
    const float *residual = state->residual + offset;
    for (size_t i = 0; i < count; i++)
        state->values[i] = from[i] + state->decay * residual[i];
    return state->values;
}

/* Save the encoding error for the next call. Replace Inf and NaN by 0, or they would spoil all later calls. */
static void keep_residual(struct wire_state *state, const float *values, const float *decoded, size_t offset,
                          size_t count)
{
    float *residual = state->residual + offset;
    for (size_t i = 0; i < count; i++) {
        const float left = values[i] - decoded[i];
        residual[i] = isfinite(left) ? left : 0;
    }
}

enum status wire_state_round(struct wire_state *state, float *to, const float *from, size_t offset, size_t count)
{
    const float *values = state->residual != nullptr ? add_residual(state, from, offset, count) : from;
    const size_t length = encode(state, values, offset, count, state->buffer);
    TRY(wire_format_decode(&state->format, state->buffer, length, state->decoded, count));
    examine(state, values, count);
    if (state->residual != nullptr)
        keep_residual(state, values, state->decoded, offset, count);
    memcpy(to, state->decoded, count * sizeof(float));
    return STATUS_OK;
}

/* The send has counted the losses. One segment stays in the cache, so this is one pass over memory. */
enum status wire_state_keep_error(struct wire_state *state, const struct op *op, float *to, const float *from,
                                  size_t offset, size_t count)
{
    float *term = state->decoded;
    const size_t length = encode(state, from, offset, count, state->buffer);
    TRY(wire_format_decode(&state->format, state->buffer, length, term, count));
    if ((op->flags & OP_REPAY) != 0)
        kernel_axpy(DTYPE_F32, term, from, term, 1, -1, count);
    kernel_axpy(DTYPE_F32, to, from, term, 1, op_error_weight(op), count);
    return STATUS_OK;
}

static enum status round_chunk(struct wire_state *state, float *to, const float *from, size_t begin, size_t end)
{
    for (size_t at = begin; at < end; at += state->segment)
        TRY(wire_state_round(state, to + at, from + at, at, end - at < state->segment ? end - at : state->segment));
    return STATUS_OK;
}

enum status wire_state_round_all(struct wire_state *state, float *to, const float *from, size_t count, size_t slice)
{
    const uint32_t chunks = state->shape->chunks;
    for (size_t at = 0; at < count; at += slice) {
        const size_t length = count - at < slice ? count - at : slice;
        for (uint32_t c = 0; c < chunks; c++)
            TRY(round_chunk(state, to, from, at + partition_offset(length, chunks, c),
                            at + partition_offset(length, chunks, c + 1)));
    }
    return STATUS_OK;
}
