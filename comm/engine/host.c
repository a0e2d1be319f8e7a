/* host.c - see host.h. Messages stay where they are whenever that is possible, so most are never copied. */
#include "comm/engine/host.h"

#include <string.h>

#include "comm/kernels/kernels.h"

static struct host_engine *host_of(const struct work *work)
{
    return (struct host_engine *)work->engine;
}

static float *floats_to(const struct work *work, const struct span *span)
{
    return (void *)work_write(work, span);
}

static const float *floats_from(const struct work *work, const struct span *span)
{
    return (const void *)work_read(work, span);
}

/* ---- operations ---- */

static enum status host_copy(struct work *work, void *to, const void *from, size_t count)
{
    memmove(to, from, count * work->size);
    return STATUS_OK;
}

static enum status host_scale(struct work *work, void *to, const void *from, double weight, size_t count)
{
    kernel_scale(work->dtype, to, from, weight, count);
    return STATUS_OK;
}

static void reduce_block(const struct work *work, const struct batch *batch, size_t begin, size_t count)
{
    unsigned char *out = work_write(work, &batch->dst) + begin * work->size;
    const unsigned char *left = batch->first + begin * work->size;
    for (size_t k = 0; k < batch->terms; k++) {
        const struct device_term *term = &batch->term[k];
        const unsigned char *right = (const unsigned char *)term->data + begin * work->size;
        if (work->mixes)
            kernel_axpy(work->dtype, out, left, right, k == 0 ? batch->first_weight : 1, term->weight, count);
        else
            kernel_reduce(work->dtype, work->op, out, left, right, count, term->divisor);
        left = out;
    }
}

static enum status host_reduce(struct work *work, const struct batch *batch)
{
    const size_t count = batch->dst.count, step = batch->terms > 1 ? HOST_BLOCK_BYTES / work->size : count;
    if (batch->is_coded)
        return wire_pages_add(&work->pages, &batch->coded, batch->term->data, (const void *)batch->first,
                              floats_to(work, &batch->dst));
    for (size_t begin = 0; begin < count; begin += step)
        reduce_block(work, batch, begin, count - begin < step ? count - begin : step);
    return STATUS_OK;
}

static enum status host_round(struct work *work, struct parcel *parcel)
{
    const struct action *action = parcel->action;
    float *to = floats_to(work, &action->dst);
    const float *from = floats_from(work, &action->operand);
    if (action->op.coding != 0)
        return wire_pages_round(&work->pages, action, slices_position(work->running, action), from, to);
    return wire_state_round(work->wire, to, from, action->dst.offset, action->dst.count);
}

static enum status host_keep_error(struct work *work, const struct action *action)
{
    return wire_state_keep_error(work->wire, &action->op, floats_to(work, &action->dst),
                                 floats_from(work, &action->operand), action->dst.offset, action->dst.count);
}

static enum status host_begin(struct work *)
{
    return STATUS_OK;
}

/* ---- messages ---- */

static enum status take_buffer(const struct work *work, struct parcel *parcel)
{
    TRY(buffer_take(host_of(work)->segments, &parcel->buffer));
    parcel->data = parcel->buffer;
    return STATUS_OK;
}

static bool host_can_lend(const struct work *work, const struct action *send)
{
    struct arena_ref ref;
    return !work_encodes(work, send) && node_locate(host_of(work)->segments->shared, work_read(work, &send->src),
                                                    send->src.count * work->size, &ref);
}

/* The segment's position in the vector seeds a random format. */
size_t host_encode(struct work *work, const struct action *send, void *bytes)
{
    const size_t position = slices_position(work->running, send);
    const float *values = floats_from(work, &send->src);
    if (action_is_paged(send))
        return wire_pages_send(&work->pages, send, position, values, bytes);
    return wire_state_encode(work->wire, values, position, send->src.count, bytes);
}

static enum status host_pack(struct work *work, struct parcel *parcel, enum reader reader)
{
    const struct action *send = parcel->action;
    const void *source = work_read(work, &send->src);
    const bool encodes = work_encodes(work, send);
    parcel->is_copy = encodes || reader == READER_OF_COPY;
    parcel->data = source;
    if (!parcel->is_copy)
        return STATUS_OK;
    if (reader == READER_CALLER) {
        parcel->data = work->wire->buffer;
        parcel->bytes = host_encode(work, send, work->wire->buffer);
        return STATUS_OK;
    }
    TRY(take_buffer(work, parcel));
    if (encodes)
        parcel->bytes = host_encode(work, send, parcel->buffer);
    else
        copy_for_neighbour(&host_of(work)->copy_costs, parcel->buffer, source, parcel->bytes);
    return STATUS_OK;
}

/* A reduction that first writes a part of the output takes its other operand from the input. Nothing else uses that part
 * before, so it can hold the received data. This keeps other buffers out of the cache. */
static enum status host_reserve(struct work *work, struct parcel *parcel)
{
    const struct action *receive = parcel->action;
    const bool has_free_destination = receive->op.kind == OP_RECV || receive->operand.storage == STORAGE_INPUT;
    if (!has_free_destination || work_encodes(work, receive))
        return take_buffer(work, parcel);
    parcel->data = work_write(work, &receive->dst);
    return STATUS_OK;
}

static enum status store(struct work *work, const struct action *receive, const void *bytes, size_t length)
{
    float *to = floats_to(work, &receive->dst);
    if (action_is_paged(receive))
        return wire_pages_receive(&work->pages, receive, bytes, to);
    if (work_encodes(work, receive))
        return wire_format_decode(&work->wire->format, bytes, length, to, receive->dst.count);
    if (bytes != to)
        copy_bytes(to, bytes, length);
    return STATUS_OK;
}

/* A reserved buffer holds the message itself, so its values take a detour. */
static enum status decode_operand(struct work *work, struct parcel *parcel, const void *bytes, size_t length)
{
    const size_t count = parcel->action->dst.count;
    const bool is_occupied = parcel->buffer != nullptr;
    if (!is_occupied)
        TRY(take_buffer(work, parcel));
    void *values = is_occupied ? work->wire->buffer : parcel->buffer;
    TRY(wire_format_decode(&work->wire->format, bytes, length, values, count));
    parcel->bytes = count * work->size;
    if (is_occupied)
        memcpy(parcel->buffer, values, parcel->bytes);
    return STATUS_OK;
}

/* Pages are decoded while they are added. */
static enum status host_unpack(struct work *work, struct parcel *parcel, const void *bytes, size_t length, enum origin)
{
    const struct action *receive = parcel->action;
    if (receive->op.kind == OP_RECV)
        return store(work, receive, bytes, length);
    parcel->is_coded = action_is_paged(receive);
    if (!parcel->is_coded && work_encodes(work, receive))
        return decode_operand(work, parcel, bytes, length);
    parcel->data = bytes;
    return STATUS_OK;
}

static enum status host_keep(struct work *work, struct parcel *parcel)
{
    const void *operand = parcel->data;
    TRY(take_buffer(work, parcel));
    copy_bytes(parcel->buffer, operand, parcel->bytes);
    return STATUS_OK;
}

void host_engine_init(struct host_engine *host, struct buffer_stack *segments)
{
    static const struct engine_ops ops = {
        .copy = host_copy,
        .scale = host_scale,
        .reduce = host_reduce,
        .round = host_round,
        .keep_error = host_keep_error,
        .begin = host_begin,
        .can_lend = host_can_lend,
        .pack = host_pack,
        .reserve = host_reserve,
        .unpack = host_unpack,
        .keep = host_keep,
    };
    *host = (struct host_engine){.engine = {.ops = &ops}, .segments = segments};
}
