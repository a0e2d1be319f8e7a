/* device.c - the engine for vectors in device memory. It enqueues copies and kernels in three streams (device_link.h),
 * which are ordered like this:
 *
 *   WORK   waits for the IN copies of its operands, and for IN copies into a vector.
 *   OUT    waits for all earlier WORK, and for IN copies into a vector.
 *   IN     waits for all earlier WORK when it writes a vector, or for the last reader of a temporary buffer.
 *
 * No stream waits for OUT, because no write to a range starts until the send from that range is complete.
 *
 * A neighbour reads device memory through CUDA IPC, and needs no copy of a vector. The host then waits for WORK or IN
 * itself, and uses OUT only to wait for both. WORK also copies from a neighbour's device into a vector, so an allreduce
 * within a node needs no other stream. All other messages pass through pinned memory. device_pages.c codes the
 * wire formats with pages. If the device has no kernel for such a format, the host codes it in that memory.
 *
 * A run begins when the compute stream reaches the event that was recorded at its start (the gate). The host polls that
 * event, because a wait inside the shared streams would also stall older collectives. */
#include <string.h>

#include "comm/engine/device_link.h"

static const struct device_ops *ops_of(const struct work *work)
{
    return link_of(work)->device->ops;
}

static struct device_queue *queue(const struct work *work, enum side side)
{
    return device_enqueue(link_of(work), side);
}

static enum status copy(const struct work *work, enum side side, void *to, const void *from, size_t bytes)
{
    return ops_of(work)->copy(queue(work, side), to, from, bytes);
}

/* True if the device converts the messages to and from f16 or bf16. */
static bool converts(const struct work *work)
{
    return work->wire != nullptr && work->wire->half != DTYPE_F32;
}

static enum status to_half(const struct work *work, enum side side, void *to, const void *from, size_t count)
{
    return ops_of(work)->convert(queue(work, side), work->wire->half, to, DTYPE_F32, from, count);
}

static enum status from_half(const struct work *work, enum side side, void *to, const void *from, size_t count)
{
    return ops_of(work)->convert(queue(work, side), DTYPE_F32, to, work->wire->half, from, count);
}

/* Tell the driver to watch the stream `side`. */
static enum status pending(const struct work *work, enum side side)
{
    link_of(work)->pending = side;
    return STATUS_AGAIN;
}

/* ---- the order of the streams ---- */

static enum status order_work(const struct work *work)
{
    TRY(device_pages_flush(link_of(work)));
    return device_after(link_of(work), SIDE_WORK, link_of(work)->vector_copy);
}

static enum status order_copy_out(const struct work *work)
{
    TRY(device_after_all(link_of(work), SIDE_OUT, SIDE_WORK));
    return device_after(link_of(work), SIDE_OUT, link_of(work)->vector_copy);
}

static enum status order_copy_in(const struct work *work, const struct parcel *parcel)
{
    if (parcel->slot != nullptr)
        return device_after(link_of(work), SIDE_IN, parcel->slot->mark);
    return device_after_all(link_of(work), SIDE_IN, SIDE_WORK);
}

/* ---- pinned memory ---- */

/* Replace the parcel's pinned buffer, if it has one, by another. The former may be read until the next is taken. */
static enum status restage(const struct work *work, struct parcel *parcel, enum shelf shelf)
{
    struct device_buffer *former = parcel->staging;
    TRY(device_buffer_take(link_of(work), shelf, &parcel->staging));
    if (former != nullptr)
        device_buffer_give(link_of(work), former, nullptr);
    parcel->data = parcel->staging->memory;
    return STATUS_OK;
}

/* Copy values to pinned memory, in 16 bits if the wire format has them. */
static enum status stage_out(struct work *work, struct parcel *parcel, const struct span *values, enum shelf shelf)
{
    const void *from = work_read(work, values);
    void *halves = link_of(work)->half_buffer[SIDE_OUT];
    const size_t bytes = values->count * (converts(work) ? dtype_size(work->wire->half) : work->size);
    TRY(restage(work, parcel, shelf));
    TRY(order_copy_out(work));
    if (converts(work))
        TRY(to_half(work, SIDE_OUT, halves, from, values->count));
    TRY(copy(work, SIDE_OUT, parcel->staging->memory, converts(work) ? halves : from, bytes));
    return pending(work, SIDE_OUT);
}

/* `values` are in host memory, and may be NULL if the send forwards kept bytes. */
static enum status encode_pages(struct work *work, struct parcel *parcel, const float *values)
{
    const struct action *send = parcel->action;
    TRY(restage(work, parcel, SHELF_STAGING));
    (void)wire_pages_send(&work->pages, send, slices_position(work->running, send), values, parcel->staging->memory);
    return STATUS_OK;
}

/* Round the values in pinned memory, and copy them back unless the op only measures them. */
static enum status round_pages(struct work *work, struct parcel *parcel)
{
    const struct action *action = parcel->action;
    float *values = parcel->staging->memory;
    TRY(wire_pages_round(&work->pages, action, slices_position(work->running, action), values, values));
    if ((action->op.coding & CODING_KEEPS) == 0)
        return STATUS_OK;
    TRY(order_copy_in(work, parcel));
    TRY(copy(work, SIDE_IN, work_write(work, &action->dst), values, action->dst.count * work->size));
    return pending(work, SIDE_IN);
}

/* Encode or round the parcel's values, with the device's kernel if there is one. */
static enum status code_pages(struct work *work, struct parcel *parcel, const struct span *values, enum sequel by_host)
{
    parcel->sequel = device_codes_pages(work) ? SEQUEL_ENCODED : by_host;
    if (parcel->sequel == by_host)
        return stage_out(work, parcel, values, SHELF_STAGING);
    TRY(restage(work, parcel, SHELF_PAGES));
    TRY(device_pages_encode(work, parcel));
    return pending(work, SIDE_WORK);
}

/* Move a message into a pinned buffer of this kind, unless it is in one. */
static enum status move_to(const struct work *work, struct parcel *parcel, enum shelf shelf, const void *bytes,
                           size_t length)
{
    if (parcel->staging != nullptr && parcel->staging->shelf == shelf)
        return STATUS_OK;
    TRY(restage(work, parcel, shelf));
    memcpy(parcel->staging->memory, bytes, length);
    return STATUS_OK;
}

/* ---- operations ---- */

static enum status device_copy(struct work *work, void *to, const void *from, size_t count)
{
    TRY(order_work(work));
    return copy(work, SIDE_WORK, to, from, count * work->size);
}

static enum status device_scale(struct work *work, void *to, const void *from, double weight, size_t count)
{
    TRY(order_work(work));
    return ops_of(work)->scale(queue(work, SIDE_WORK), work->dtype, to, from, weight, count);
}

static enum status enqueue_batch(struct work *work, const struct batch *batch)
{
    void *out = work_write(work, &batch->dst);
    const size_t count = batch->dst.count;
    const bool scales = work->mixes && batch->first_weight != 1;
    if (scales)
        TRY(device_scale(work, out, batch->first, batch->first_weight, count));
    if (work->mixes)
        return ops_of(work)->mix(queue(work, SIDE_WORK), work->dtype, out, scales ? out : batch->first, batch->term,
                                 batch->terms, count);
    return ops_of(work)->reduce(queue(work, SIDE_WORK), work->dtype, work->op, out, batch->first, batch->term,
                                batch->terms, count);
}

/* An operand's mark is first that of its arrival, and afterwards the one that its buffer's next writer waits for. */
static enum status device_reduce(struct work *work, const struct batch *batch)
{
    struct device_link *link = link_of(work);
    if (batch->is_coded) {
        TRY(device_pages_add(work, batch));
        return pending(work, SIDE_WORK);
    }
    TRY(order_work(work));
    for (size_t k = 0; k < batch->parcels; k++)
        TRY(device_after(link, SIDE_WORK, batch->parcel[k]->mark));
    TRY(enqueue_batch(work, batch));
    for (size_t k = 0; k < batch->parcels; k++) {
        struct parcel *parcel = batch->parcel[k];
        device_mark_give(link, parcel->mark);
        parcel->mark = nullptr;
        if (parcel->slot != nullptr)
            TRY(device_mark_take(link, SIDE_WORK, &parcel->mark));
    }
    return pending(work, SIDE_WORK);
}

static enum status round_to_half(struct work *work, const struct action *action, void *to)
{
    void *halves = link_of(work)->half_buffer[SIDE_WORK];
    TRY(order_work(work));
    TRY(to_half(work, SIDE_WORK, halves, work_read(work, &action->operand), action->dst.count));
    return from_half(work, SIDE_WORK, to, halves, action->dst.count);
}

static enum status device_round(struct work *work, struct parcel *parcel)
{
    const struct action *action = parcel->action;
    if (converts(work))
        return round_to_half(work, action, work_write(work, &action->dst));
    return code_pages(work, parcel, &action->operand, SEQUEL_ROUND);
}

/* to = the action's operand + weight * term */
static enum status add_to_operand(struct work *work, const struct action *action, void *to, double weight,
                                  const void *term)
{
    const struct device_term weighted = {.data = term, .weight = weight, .divisor = 1};
    return ops_of(work)->mix(queue(work, SIDE_WORK), DTYPE_F32, to, work_read(work, &action->operand), &weighted, 1,
                             action->dst.count);
}

static enum status keep_error_in(struct work *work, const struct action *action, const struct device_buffer *slot)
{
    TRY(device_after(link_of(work), SIDE_WORK, slot->mark));
    TRY(round_to_half(work, action, slot->memory));
    if ((action->op.flags & OP_REPAY) != 0)
        TRY(add_to_operand(work, action, slot->memory, -1, slot->memory));
    return add_to_operand(work, action, work_write(work, &action->dst), op_error_weight(&action->op), slot->memory);
}

static enum status device_keep_error(struct work *work, const struct action *action)
{
    struct device_link *link = link_of(work);
    struct device_buffer *slot = nullptr;
    struct device_mark *last_use = nullptr;
    TRY(device_buffer_take(link, SHELF_SLOT, &slot));
    enum status status = keep_error_in(work, action, slot);
    if (status >= 0)
        status = device_mark_take(link, SIDE_WORK, &last_use);
    device_buffer_give(link, slot, last_use);
    return status;
}

static void drop_gate(struct work *work)
{
    device_mark_give(link_of(work), work->gate);
    work->gate = nullptr;
}

static enum status device_begin(struct work *work)
{
    if (work->input_ready)
        return STATUS_OK;
    if (work->gate == nullptr)
        TRY(device_mark_compute(link_of(work), &work->gate));
    const enum status status = ops_of(work)->query(work->gate->event);
    if (status == STATUS_OK)
        drop_gate(work);
    return status;
}

/* ---- sending ---- */

static bool device_can_lend(const struct work *, const struct action *send)
{
    return !action_is_paged(send);
}

/* A neighbour may read a segment of the vector as soon as the device has written it. */
static enum status lend_in_place(struct work *work)
{
    const struct device_link *link = link_of(work);
    if (link->vector_copy == nullptr || device_has_done(link, SIDE_IN, link->vector_copy->number))
        return pending(work, SIDE_WORK);
    if (device_has_done(link, SIDE_WORK, link->side[SIDE_WORK].number))
        return pending(work, SIDE_IN);
    TRY(order_copy_out(work));
    return pending(work, SIDE_OUT);
}

/* A segment that needs conversion, or is not shared, goes to a shared device buffer. Its send still lasts until the
 * neighbour has read it, which bounds the number of such buffers. */
static enum status lend(struct work *work, struct parcel *parcel)
{
    const struct span *values = &parcel->action->src;
    const void *source = parcel->data = work_read(work, values);
    struct arena_ref where;
    if (!converts(work) && node_locate(link_of(work)->request.node, source, parcel->bytes, &where))
        return lend_in_place(work);
    TRY(order_copy_out(work));
    /* A recycled buffer is safe to overwrite, because order_copy_out() waits for all kernels that could read it. */
    TRY(device_buffer_take(link_of(work), SHELF_SLOT, &parcel->slot));
    parcel->data = parcel->slot->memory;
    if (converts(work))
        TRY(to_half(work, SIDE_OUT, parcel->slot->memory, source, values->count));
    else
        TRY(copy(work, SIDE_OUT, parcel->slot->memory, source, parcel->bytes));
    return pending(work, SIDE_OUT);
}

static enum status device_pack(struct work *work, struct parcel *parcel, enum reader reader)
{
    const struct action *send = parcel->action;
    parcel->is_copy = reader != READER_NEIGHBOUR;
    if (reader == READER_NEIGHBOUR)
        return lend(work, parcel);
    if (!action_is_paged(send))
        return stage_out(work, parcel, &send->src, reader == READER_CALLER ? SHELF_SMALL : SHELF_STAGING);
    if ((send->op.coding & CODING_KEEPS) != 0)
        return encode_pages(work, parcel, nullptr);
    const enum status posted = code_pages(work, parcel, &send->src, SEQUEL_ENCODE);
    if (parcel->sequel == SEQUEL_ENCODED && reader == READER_OF_COPY)
        parcel->sequel = SEQUEL_SHARE;
    return posted;
}

/* ---- receiving ---- */

static enum status device_reserve(struct work *work, struct parcel *parcel)
{
    const bool is_for_kernel = action_is_paged(parcel->action) && device_codes_pages(work);
    return restage(work, parcel, is_for_kernel ? SHELF_PAGES : SHELF_STAGING);
}

static enum status enqueue_copy_in(struct work *work, void *to, const void *from, size_t count, bool from_device)
{
    void *halves = link_of(work)->half_buffer[SIDE_IN];
    if (!converts(work))
        return copy(work, SIDE_IN, to, from, count * work->size);
    if (!from_device)
        TRY(copy(work, SIDE_IN, halves, from, count * dtype_size(work->wire->half)));
    return from_half(work, SIDE_IN, to, from_device ? from : halves, count);
}

/* Copy a segment to its destination or, for a reduction, to a device buffer. Later work waits for that by its mark. */
static enum status copy_in(struct work *work, struct parcel *parcel, const void *from, bool from_device)
{
    struct device_link *link = link_of(work);
    const struct span *dst = &parcel->action->dst;
    const bool reduces = parcel->action->op.kind == OP_RECV_REDUCE;
    struct device_mark **arrival = reduces ? &parcel->mark : &link->vector_copy;
    if (reduces)
        TRY(device_buffer_take(link, SHELF_SLOT, &parcel->slot));
    void *to = reduces ? parcel->slot->memory : work_write(work, dst);
    TRY(order_copy_in(work, parcel));
    TRY(enqueue_copy_in(work, to, from, dst->count, from_device));
    parcel->data = to;
    device_mark_give(link, *arrival);
    *arrival = nullptr;
    TRY(device_mark_take(link, SIDE_IN, arrival));
    return pending(work, SIDE_IN);
}

/* A write to the vector alternates with WORK anyway, so in that stream it needs no event. */
static enum status read_into_vector(struct work *work, const struct span *dst, const void *from)
{
    TRY(order_work(work));
    if (converts(work))
        TRY(from_half(work, SIDE_WORK, work_write(work, dst), from, dst->count));
    else
        TRY(copy(work, SIDE_WORK, work_write(work, dst), from, dst->count * work->size));
    return pending(work, SIDE_WORK);
}

static enum status device_gather(struct work *work, struct parcel *const *parcel, size_t parcels)
{
    struct device_part part[DEVICE_TERMS];
    for (size_t k = 0; k < parcels; k++) {
        const struct span *dst = &parcel[k]->action->dst;
        part[k] = (struct device_part){.to = work_write(work, dst), .from = parcel[k]->data, .count = dst->count};
    }
    TRY(order_work(work));
    TRY(ops_of(work)->gather(queue(work, SIDE_WORK), work->dtype, part, parcels));
    return pending(work, SIDE_WORK);
}

/* The operand of a reduction stays coded until that runs. */
static enum status unpack_pages(struct work *work, struct parcel *parcel, const void *bytes, size_t length)
{
    TRY(move_to(work, parcel, SHELF_PAGES, bytes, length));
    parcel->is_coded = parcel->action->op.kind == OP_RECV_REDUCE;
    if (parcel->is_coded)
        return STATUS_OK;
    TRY(device_pages_decode(work, parcel));
    return pending(work, SIDE_WORK);
}

static enum status device_unpack(struct work *work, struct parcel *parcel, const void *bytes, size_t length,
                                 enum origin origin)
{
    const struct action *receive = parcel->action;
    const bool from_device = origin == ORIGIN_NEIGHBOUR_DEVICE;
    if (from_device && receive->op.kind == OP_RECV)
        return read_into_vector(work, &receive->dst, bytes);
    if (from_device && !converts(work)) { /* The reduction reads the neighbour's memory. */
        parcel->data = bytes;
        return STATUS_OK;
    }
    if (action_is_paged(receive) && device_codes_pages(work))
        return unpack_pages(work, parcel, bytes, length);
    if (action_is_paged(receive)) {
        TRY(restage(work, parcel, SHELF_STAGING));
        TRY(wire_pages_receive(&work->pages, receive, bytes, parcel->staging->memory));
    } else if (origin == ORIGIN_TRANSIENT) {
        TRY(move_to(work, parcel, SHELF_SMALL, bytes, length));
    }
    return copy_in(work, parcel, parcel->staging != nullptr ? parcel->staging->memory : bytes, from_device);
}

static enum status device_keep(struct work *work, struct parcel *parcel)
{
    return copy_in(work, parcel, parcel->data, true);
}

/* ---- waiting ---- */

/* The transfers in IN and OUT are watched by themselves. */
static enum status device_finish(struct work *work)
{
    return pending(work, SIDE_WORK);
}

static enum status device_watch(struct engine *engine, struct parcel *parcel)
{
    struct device_link *link = (struct device_link *)engine;
    TRY(device_mark_take(link, link->pending, &parcel->mark));
    TAILQ_INSERT_TAIL(&link->side[link->pending].waiting, parcel, entry);
    engine->watched++;
    return STATUS_OK;
}

/* Take the oldest parcel of a stream, or return STATUS_AGAIN. */
static enum status take_finished(struct device_link *link, enum side side, struct parcel **finished)
{
    struct parcel *parcel = TAILQ_FIRST(&link->side[side].waiting);
    if (parcel == nullptr)
        return STATUS_AGAIN;
    const enum status status = device_has_done(link, side, parcel->mark->number) ? STATUS_OK : device_poll(link, side);
    if (status != STATUS_OK)
        return status;
    TAILQ_REMOVE(&link->side[side].waiting, parcel, entry);
    link->engine.watched--;
    device_mark_give(link, parcel->mark);
    parcel->mark = nullptr;
    *finished = parcel;
    return STATUS_OK;
}

static enum status run_sequel(struct parcel *parcel)
{
    const enum sequel sequel = parcel->work != nullptr ? parcel->sequel : SEQUEL_NONE;
    parcel->sequel = SEQUEL_NONE;
    if (sequel == SEQUEL_ENCODED || sequel == SEQUEL_SHARE)
        device_pages_encoded(parcel->work, parcel);
    if (sequel == SEQUEL_SHARE)
        return move_to(parcel->work, parcel, SHELF_STAGING, parcel->data, parcel->bytes);
    if (sequel == SEQUEL_ENCODE)
        return encode_pages(parcel->work, parcel, parcel->staging->memory);
    return sequel == SEQUEL_ROUND ? round_pages(parcel->work, parcel) : STATUS_OK;
}

/* A driver calls this until it returns STATUS_AGAIN, and meanwhile each stream is found busy only once. */
static enum status device_test(struct engine *engine, struct parcel **finished)
{
    struct device_link *link = (struct device_link *)engine;
    const volatile int *corrupt = link->launch.jobs.corrupt;
    TRY(device_pages_flush(link));
    while (link->tested < SIDES) {
        enum status status = take_finished(link, link->tested, finished);
        if (status == STATUS_AGAIN) {
            link->tested++;
            continue;
        }
        TRY(status);
        if (corrupt != nullptr && *corrupt != 0)
            return fail(STATUS_FORMAT, "a page of a message is corrupt");
        status = run_sequel(*finished);
        if (status != STATUS_AGAIN)
            return status;
        TRY(device_watch(engine, *finished));
    }
    link->tested = SIDE_IN;
    return STATUS_AGAIN;
}

static bool device_forget(struct work *work)
{
    bool any = false;
    for (int side = 0; side < SIDES; side++) {
        struct parcel *parcel = TAILQ_FIRST(&link_of(work)->side[side].waiting);
        for (; parcel != nullptr; parcel = TAILQ_NEXT(parcel, entry)) {
            any |= parcel->work == work;
            parcel->work = parcel->work == work ? nullptr : parcel->work;
        }
    }
    drop_gate(work);
    return any;
}

/* A device buffer keeps the mark of its last reader. */
static void device_release(struct engine *engine, struct parcel *parcel)
{
    struct device_link *link = (struct device_link *)engine;
    if (parcel->staging != nullptr)
        device_buffer_give(link, parcel->staging, nullptr);
    if (parcel->slot != nullptr)
        device_buffer_give(link, parcel->slot, parcel->mark);
    else
        device_mark_give(link, parcel->mark);
    parcel->staging = parcel->slot = nullptr;
    parcel->mark = nullptr;
}

const struct engine_ops device_engine_ops = {
    .copy = device_copy,
    .scale = device_scale,
    .reduce = device_reduce,
    .round = device_round,
    .keep_error = device_keep_error,
    .begin = device_begin,
    .can_lend = device_can_lend,
    .pack = device_pack,
    .reserve = device_reserve,
    .unpack = device_unpack,
    .gather = device_gather,
    .keep = device_keep,
    .finish = device_finish,
    .watch = device_watch,
    .test = device_test,
    .forget = device_forget,
    .release = device_release,
};
