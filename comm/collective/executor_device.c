/* executor_device.c - the executor for vectors in device memory.
 *
 * Schedule and messages are those of executor.c, but copies and kernels are asynchronous. An operation within
 * the device counts as complete once it is enqueued, because later work is ordered after it. A send must wait for
 * its queue, which the progress loop polls. The three queues (device_link.h) are ordered like this:
 *
 *   WORK   waits for the IN copies of its operands, and for IN copies into a vector.
 *   OUT    waits for all earlier WORK, and for IN copies into a vector.
 *   IN     waits for all earlier WORK when it writes a vector, or for the last reader of a temporary buffer.
 *
 * A peer that reads a vector in place needs no copy. The host then waits for WORK or IN itself, and uses OUT only to wait
 * for both. WORK also copies from a peer's device into a vector, so an allreduce within a node needs no other queue.
 *
 * No queue waits for OUT, because no write to a range starts until the send from that range is complete. A peer is
 * notified only after the device has finished writing or reading the data.
 *
 * Network segments pass through pinned memory. To save memory, they are copied there only after the receiver's grant
 * (clear-to-send). Within a node, the sender sends a device address (an offer), which the receiver reads through CUDA
 * IPC. If IPC fails, at start-up or later, the receiver sends a grant. The sender then uses shared pinned memory
 * for this segment and all later ones to that peer.
 *
 * The host encodes and decodes a wire format with pages in pinned memory, and executor.c carries those messages.
 *
 * A collective begins when the compute queue reaches the event recorded at its start (the gate). The host polls that
 * event. A wait inside the shared queues would also stall older collectives. */
#include <string.h>

#include "comm/collective/device_link.h"
#include "comm/collective/executor_internal.h"
#include "comm/kernels/kernels.h"

/* No new operation starts while this many tasks wait for the device. This bounds the use of pinned memory when segments
 * arrive faster than the device consumes them. */
constexpr int WAITING_MOST = 32;

/* The step that a task performs after its device event has completed. */
enum device_step {
    STEP_RELEASE,     /* release the task's buffers */
    STEP_EAGER,       /* send the staged segment as a small message */
    STEP_SEND,        /* send the pinned copy, or only its address if the peer is on this node */
    STEP_OFFER,       /* send the segment's device address to the peer */
    STEP_ACKNOWLEDGE, /* notify the sender that we have read its memory */
    STEP_ENCODE,      /* encode the pinned copy in pages, and send them */
    STEP_ROUND        /* round the pinned copy to pages and copy it back, or only measure it */
};

static const struct device_ops *ops_of(const struct collective *c)
{
    return c->link->device->ops;
}

static struct device_queue *queue(const struct collective *c, enum side side)
{
    return device_enqueue(c->link, side);
}

static enum status copy(const struct collective *c, enum side side, void *to, const void *from, size_t bytes)
{
    return ops_of(c)->copy(queue(c, side), to, from, bytes);
}

/* True if the device converts the messages to and from f16 or bf16. */
static bool converts(const struct collective *c)
{
    return c->wire != nullptr && !collective_has_pages(c);
}

/* ---- waiting for queues ---- */

bool device_is_behind(const struct collective *c)
{
    return c->link->waiting >= WAITING_MOST;
}

/* Run `step` after queue `side` has finished its current work. The collective stays incomplete until then. */
static enum status defer(struct collective *c, enum side side, struct task *task, enum device_step step)
{
    task->step = (uint8_t)step;
    TRY(device_wait_for(c->link, side, task));
    c->owner.outgoing++;
    return STATUS_OK;
}

/* Like defer(), but `step` runs on a copy of the task `of`. The copy becomes the owner of the staging buffer. */
static enum status defer_for(struct collective *c, enum side side, struct task *of, enum device_step step)
{
    struct task *task = nullptr;
    TRY(task_take(c->mail, TASK_EXPECT, &task));
    task->owner = &c->owner;
    task->action = of->action;
    task->peer = of->peer;
    task->staging = of->staging;
    of->staging = nullptr;
    return defer(c, side, task, step);
}

/* ---- on the device ---- */

static enum status compute(struct collective *c, const struct chain *chain)
{
    void *out = span_write(c, &chain->dst);
    TRY(device_after(c->link, SIDE_WORK, c->link->vector_copy));
    for (size_t k = 0; k < chain->tasks; k++)
        TRY(device_after(c->link, SIDE_WORK, chain->task[k]->mark));
    const bool scales = c->mixes && chain->first_weight != 1;
    if (scales)
        TRY(ops_of(c)->scale(queue(c, SIDE_WORK), c->dtype, out, chain->first, chain->first_weight, chain->dst.count));
    if (c->mixes)
        return ops_of(c)->mix(queue(c, SIDE_WORK), c->dtype, out, scales ? out : chain->first, chain->term,
                              chain->terms, chain->dst.count);
    return ops_of(c)->reduce(queue(c, SIDE_WORK), c->dtype, c->op, out, chain->first, chain->term, chain->terms,
                             chain->dst.count);
}

/* Arrange to release the task's data when the reduction kernel ends. For data in the sender's memory, defer the
 * acknowledgement. For data in our own buffer, record an event for the buffer's next writer. */
static enum status computed(struct collective *c, struct task *task)
{
    device_mark_give(c->link, task->mark);
    task->mark = nullptr;
    if (task->borrowed)
        return defer(c, SIDE_WORK, task, STEP_ACKNOWLEDGE);
    TRY(device_mark_take(c->link, SIDE_WORK, &task->mark));
    task_give(c->mail, task);
    return STATUS_OK;
}

enum status device_compute(struct collective *c, struct chain *chain)
{
    TRY(compute(c, chain));
    for (size_t k = 0; k < chain->tasks; k++)
        TRY(computed(c, chain->task[k]));
    chain->open = false;
    return STATUS_OK;
}

/* Round the action's operand to half precision, so that `to` has the same values as the receivers. */
static enum status round_operand(struct collective *c, const struct action *action, void *to)
{
    const enum dtype half = c->wire->half;
    void *half_buffer = c->link->half_buffer[SIDE_WORK];
    TRY(ops_of(c)->convert(queue(c, SIDE_WORK), half, half_buffer, DTYPE_F32, span_read(c, &action->operand),
                           action->dst.count));
    return ops_of(c)->convert(queue(c, SIDE_WORK), DTYPE_F32, to, half, half_buffer, action->dst.count);
}

/* to = the action's operand + weight * term */
static enum status add_to_operand(struct collective *c, const struct action *action, void *to, double weight,
                                  const void *term)
{
    const struct device_term weighted = {.data = term, .weight = weight, .divisor = 1};
    return ops_of(c)->mix(queue(c, SIDE_WORK), DTYPE_F32, to, span_read(c, &action->operand), &weighted, 1,
                          action->dst.count);
}

static enum status keep_error_in(struct collective *c, const struct action *action, const struct device_buffer *slot)
{
    TRY(device_after(c->link, SIDE_WORK, c->link->vector_copy));
    TRY(device_after(c->link, SIDE_WORK, slot->mark));
    TRY(round_operand(c, action, slot->memory));
    if ((action->op.flags & OP_REPAY) != 0)
        TRY(add_to_operand(c, action, slot->memory, -1, slot->memory));
    return add_to_operand(c, action, span_write(c, &action->dst), op_error_weight(&action->op), slot->memory);
}

enum status device_keep_error(struct collective *c, const struct action *action)
{
    struct device_buffer *slot = nullptr;
    struct device_mark *last_use = nullptr;
    TRY(device_buffer_take(c->link, SHELF_SLOT, &slot));
    enum status status = keep_error_in(c, action, slot);
    if (status >= 0)
        status = device_mark_take(c->link, SIDE_WORK, &last_use);
    device_buffer_give(c->link, slot, last_use);
    return status;
}

enum status device_local(struct collective *c, const struct action *action)
{
    void *to = span_write(c, &action->dst);
    TRY(device_after(c->link, SIDE_WORK, c->link->vector_copy));
    if ((action->op.flags & OP_ROUND_SOURCE) && c->wire != nullptr)
        TRY(round_operand(c, action, to));
    else if (action->op.kind == OP_COPY)
        TRY(copy(c, SIDE_WORK, to, span_read(c, &action->src), action->dst.count * c->size));
    else if (!c->mixes)
        return fail(STATUS_FORMAT, "%s: only gossip algorithms may use the SCALE operation", c->name);
    else
        TRY(ops_of(c)->scale(queue(c, SIDE_WORK), c->dtype, to, span_read(c, &action->operand), action->op.weight,
                             action->dst.count));
    slices_complete(c->running, action);
    return STATUS_OK;
}

/* ---- sending ---- */

static enum status order_copy_out(struct collective *c)
{
    TRY(device_after_all(c->link, SIDE_OUT, SIDE_WORK));
    return device_after(c->link, SIDE_OUT, c->link->vector_copy);
}

/* Convert the task's segment to half precision. `to` is device memory. */
static enum status enqueue_encode(struct collective *c, const struct task *task, void *to)
{
    return ops_of(c)->convert(queue(c, SIDE_OUT), c->wire->half, to, DTYPE_F32, task->data, task->action.src.count);
}

/* Copy the segment to pinned memory, then run `step`. */
static enum status stage_out(struct collective *c, struct task *task, enum shelf shelf, enum device_step step)
{
    const void *from = task->data;
    TRY(device_buffer_take(c->link, shelf, &task->staging));
    TRY(order_copy_out(c));
    if (converts(c)) {
        from = c->link->half_buffer[SIDE_OUT];
        TRY(enqueue_encode(c, task, c->link->half_buffer[SIDE_OUT]));
    }
    TRY(copy(c, SIDE_OUT, task->staging->memory, from, task->bytes));
    return defer(c, SIDE_OUT, task, step);
}

/* Offer a segment of the vector as soon as the device has written it. */
static enum status offer_in_place(struct collective *c, struct task *task)
{
    const struct device_link *link = c->link;
    if (link->vector_copy == nullptr || device_has_done(link, SIDE_IN, link->vector_copy->number))
        return defer(c, SIDE_WORK, task, STEP_OFFER);
    if (device_has_done(link, SIDE_WORK, link->side[SIDE_WORK].number))
        return defer(c, SIDE_IN, task, STEP_OFFER);
    TRY(order_copy_out(c));
    return defer(c, SIDE_OUT, task, STEP_OFFER);
}

/* Make the segment readable for a peer on this node. If the segment needs conversion or is not shared, copy it to a
 * shared device buffer. */
static enum status prepare_offer(struct collective *c, struct task *task)
{
    struct arena_ref where;
    if (!converts(c) && node_locate(c->mail->node, task->data, task->bytes, &where))
        return offer_in_place(c, task);
    TRY(order_copy_out(c));
    /* A recycled buffer is safe to overwrite, because order_copy_out() waits for all kernels that could read it. */
    TRY(device_buffer_take(c->link, SHELF_SLOT, &task->slot));
    if (converts(c))
        TRY(enqueue_encode(c, task, task->slot->memory));
    else
        TRY(copy(c, SIDE_OUT, task->slot->memory, task->data, task->bytes));
    task->data = task->slot->memory;
    return defer(c, SIDE_OUT, task, STEP_OFFER);
}

static enum status offer(struct collective *c, struct task *task)
{
    struct arena_ref ref;
    if (!node_locate(c->mail->node, task->data, task->bytes, &ref))
        return fail(STATUS_INTERNAL, "node memory: a send buffer is not in shared memory");
    task->kind = TASK_OFFER;
    return send_offer(c, task, &ref);
}

enum status device_granted(struct collective *c, struct task *task)
{
    return stage_out(c, task, SHELF_STAGING, STEP_SEND);
}

enum status device_start_send(struct collective *c, const struct action *action)
{
    struct task *task = nullptr;
    TRY(new_task(c, TASK_SEND, action, &task));
    task->data = span_read(c, &action->src);
    task->bytes = most_bytes(c, action); /* exact, because device formats have a fixed size */
    c->traffic.messages_sent += action->first;
    c->traffic.bytes_sent += task->bytes;
    const bool eager = is_eager(c, task->peer, task->bytes);
    if (!eager && !(is_near(c->mail, task->peer) && c->link->shares))
        return await_grant(c, task);
    if (eager)
        return stage_out(c, task, SHELF_SMALL, STEP_EAGER);
    return c->link->staged[task->peer] ? device_granted(c, task) : prepare_offer(c, task);
}

enum status device_refused(struct collective *c, struct task *task)
{
    if (task->staging != nullptr)
        return fail(STATUS_FORMAT, "%s: rank %s could not map a segment, even from pinned host memory", c->name,
                    peer_name(c->mail, task->peer).text);
    c->owner.outgoing--;
    if (task->slot != nullptr)
        device_buffer_give(c->link, task->slot, nullptr);
    task->slot = nullptr;
    task->kind = TASK_SEND;
    task->data = span_read(c, &task->action.src);
    c->link->staged[task->peer] = true;
    return device_granted(c, task);
}

void device_acknowledged(struct collective *c, struct task *task)
{
    if (task->staging == nullptr) /* send_staged() has already completed a send that uses a staging buffer */
        slices_complete(c->running, &task->action);
    c->owner.outgoing--;
    task_give(c->mail, task);
}

/* ---- receiving ---- */

static enum status order_copy_in(struct collective *c, const struct task *task)
{
    if (task->slot != nullptr)
        return device_after(c->link, SIDE_IN, task->slot->mark);
    return device_after_all(c->link, SIDE_IN, SIDE_WORK);
}

/* The memory that holds an incoming segment. */
enum source {
    SOURCE_STAGING, /* our pinned memory */
    SOURCE_PINNED,  /* the sender's pinned memory */
    SOURCE_DEVICE   /* the sender's device memory */
};

static enum status enqueue_copy_in(struct collective *c, const struct task *task, void *to, const void *from,
                                   enum source source)
{
    if (!converts(c))
        return copy(c, SIDE_IN, to, from, task->bytes);
    if (source != SOURCE_DEVICE) {
        TRY(copy(c, SIDE_IN, c->link->half_buffer[SIDE_IN], from, task->bytes));
        from = c->link->half_buffer[SIDE_IN];
    }
    return ops_of(c)->convert(queue(c, SIDE_IN), DTYPE_F32, to, c->wire->half, from, task->action.dst.count);
}

/* Mark a receive as complete before the data reaches the vector. This is safe, because later device work waits for the
 * event `vector_copy`. */
static enum status received_to_vector(struct collective *c, struct task *task)
{
    device_mark_give(c->link, c->link->vector_copy);
    c->link->vector_copy = nullptr;
    TRY(device_mark_take(c->link, SIDE_IN, &c->link->vector_copy));
    return task_finish(c, task);
}

/* Enqueue the copy of a segment to its destination or, for a reduction, to a temporary device buffer. */
static enum status receive_segment(struct collective *c, struct task *task, const void *from, enum source source)
{
    const bool reduces = task->action.op.kind == OP_RECV_REDUCE;
    if (reduces)
        TRY(device_buffer_take(c->link, SHELF_SLOT, &task->slot));
    void *to = reduces ? task->slot->memory : span_write(c, &task->action.dst);
    TRY(order_copy_in(c, task));
    TRY(enqueue_copy_in(c, task, to, from, source));
    TRY(defer_for(c, SIDE_IN, task, source == SOURCE_STAGING ? STEP_RELEASE : STEP_ACKNOWLEDGE));
    if (!reduces)
        return received_to_vector(c, task);
    TRY(device_mark_take(c->link, SIDE_IN, &task->mark));
    task->data = to;
    task->bytes = task->action.dst.count * c->size;
    operand_arrived(c, task);
    return STATUS_OK;
}

enum status device_deliver(struct collective *c, struct task *task, const void *payload, size_t bytes)
{
    TRY(device_buffer_take(c->link, SHELF_SMALL, &task->staging));
    memcpy(task->staging->memory, payload, bytes);
    return receive_segment(c, task, task->staging->memory, SOURCE_STAGING);
}

enum status device_received(struct collective *c, struct task *task)
{
    return receive_segment(c, task, task->staging->memory, SOURCE_STAGING);
}

/* A write to the vector alternates with WORK anyway, so in that queue it needs no event. */
static enum status read_into_vector(struct collective *c, struct task *task, const void *from)
{
    void *to = span_write(c, &task->action.dst);
    TRY(device_after(c->link, SIDE_WORK, c->link->vector_copy));
    if (converts(c))
        TRY(ops_of(c)->convert(queue(c, SIDE_WORK), DTYPE_F32, to, c->wire->half, from, task->action.dst.count));
    else
        TRY(copy(c, SIDE_WORK, to, from, task->bytes));
    TRY(defer_for(c, SIDE_WORK, task, STEP_ACKNOWLEDGE));
    return task_finish(c, task);
}

enum status device_take_offer(struct collective *c, struct task *task, const void *data, bool from_device)
{
    if (from_device && task->action.op.kind != OP_RECV_REDUCE)
        return read_into_vector(c, task, data);
    return receive_segment(c, task, data, from_device ? SOURCE_DEVICE : SOURCE_PINNED);
}

static void warn_import_failed(const struct device_link *link, int peer)
{
    struct text line = {};
    if (link->request->note == nullptr)
        return;
    text_addf(&line,
              "rank %d: device memory of rank %d can't be read in place any more (%s): it sends copies through pinned "
              "memory",
              link->mail->transport->rank, peer, status_message());
    link->request->note(link->request->context,
                        text_check(&line) >= 0 ? text_string(&line) : "device memory can't be read in place");
    text_release(&line);
}

enum status device_refuse_offer(struct collective *c, struct task *task)
{
    if (!c->link->refuses[task->peer])
        warn_import_failed(c->link, task->peer);
    c->link->refuses[task->peer] = true;
    TRY(mail_grant(c->mail, task));
    table_add(c, task);
    return STATUS_OK;
}

enum status device_copy_borrowed(struct collective *c, struct task *task)
{
    TRY(device_buffer_take(c->link, SHELF_SLOT, &task->slot));
    TRY(order_copy_in(c, task));
    TRY(copy(c, SIDE_IN, task->slot->memory, task->data, task->bytes));
    TRY(defer_for(c, SIDE_IN, task, STEP_ACKNOWLEDGE));
    task->data = task->slot->memory;
    return device_mark_take(c->link, SIDE_IN, &task->mark);
}

/* ---- formats with pages ---- */

enum status device_fetch(struct collective *c, const struct action *action)
{
    const bool sends = action->kind == ACTION_SEND;
    const struct span *values = sends ? &action->src : &action->operand;
    struct task *task = nullptr;
    TRY(task_take(c->mail, TASK_EXPECT, &task));
    task->owner = &c->owner;
    task->action = *action;
    task->data = span_read(c, values);
    task->bytes = values->count * c->size;
    return stage_out(c, task, SHELF_STAGING, sends ? STEP_ENCODE : STEP_ROUND);
}

static enum status encode_fetched(struct collective *c, struct task *task)
{
    struct action send = task->action;
    wire_pages_stage(&c->pages, &send, slices_position(c->running, &send), task->staging->memory);
    task_give(c->mail, task);
    return start_send(c, &send);
}

static enum status round_fetched(struct collective *c, struct task *task)
{
    float *values = task->staging->memory;
    TRY(wire_pages_round(&c->pages, &task->action, slices_position(c->running, &task->action), values, values));
    const bool has_changed = (task->action.op.coding & CODING_KEEPS) != 0;
    return has_changed ? device_received(c, task) : task_finish(c, task);
}

enum status device_decode(struct collective *c, struct task *task, const void *bytes, bool offered)
{
    TRY(device_buffer_take(c->link, SHELF_STAGING, &task->staging));
    TRY(wire_pages_receive(&c->pages, &task->action, bytes, task->staging->memory));
    if (offered)
        TRY(acknowledge(c, task));
    task->bytes = task->action.dst.count * c->size;
    return device_received(c, task);
}

/* ---- resuming deferred tasks ---- */

static enum status send_staged(struct collective *c, struct task *task)
{
    slices_complete(c->running, &task->action); /* the source range may now be overwritten */
    task->data = task->staging->memory;
    return is_near(c->mail, task->peer) ? offer(c, task) : task_submit(c->mail, task);
}

static enum status resume(struct task *task)
{
    struct collective *c = collective_of(task);
    if (task->step == STEP_SEND)
        return send_staged(c, task);
    if (task->step == STEP_OFFER)
        return offer(c, task);
    c->owner.outgoing--;
    if (task->step == STEP_ENCODE)
        return encode_fetched(c, task);
    if (task->step == STEP_ROUND)
        return round_fetched(c, task);
    if (task->step == STEP_EAGER) {
        TRY(mail_send_for(c->mail, &c->owner, task->peer, WIRE_EAGER, &task->action, task->staging->memory,
                          task->bytes));
        return task_finish(c, task);
    }
    if (task->step == STEP_ACKNOWLEDGE)
        TRY(acknowledge(c, task));
    task_give(c->mail, task);
    return STATUS_OK;
}

static enum status resume_side(struct device_link *link, enum side side, bool *moved)
{
    struct task_list *waiting = &link->side[side].waiting;
    while (TAILQ_FIRST(waiting) != nullptr) {
        struct task *task = TAILQ_FIRST(waiting);
        const bool is_done = device_has_done(link, side, task->mark->number);
        const enum status status = is_done ? STATUS_OK : device_poll(link, side);
        if (status != STATUS_OK)
            return status < 0 ? status : STATUS_OK;
        TAILQ_REMOVE(waiting, task, entry);
        link->waiting--;
        device_mark_give(link, task->mark);
        task->mark = nullptr;
        *moved = true;
        TRY(resume(task));
    }
    return STATUS_OK;
}

/* ---- beginning and end ---- */

static void drop_gate(struct collective *c)
{
    device_mark_give(c->link, c->gate);
    c->gate = nullptr;
    c->link->gated--;
}

bool device_orphan(struct collective *c)
{
    bool any = false;
    for (int side = 0; side < SIDES; side++)
        any = tasks_orphan(c->mail, &c->link->side[side].waiting, &c->owner) || any;
    if (c->gate != nullptr)
        drop_gate(c);
    return any;
}

static enum status scale_input(struct collective *c)
{
    if (!collective_scales(c))
        return STATUS_OK;
    return ops_of(c)->scale(queue(c, SIDE_WORK), c->dtype, c->output, c->unscaled, mean_scale(c->shape->workers),
                            c->count);
}

/* Let the collective begin if the device has computed its input. */
static enum status try_gate(struct collective *c, bool *moved)
{
    const enum status status = ops_of(c)->query(c->gate->event);
    if (status != STATUS_OK)
        return status < 0 ? status : STATUS_OK;
    *moved = true;
    drop_gate(c);
    return scale_input(c);
}

enum status device_start(struct collective *c)
{
    bool moved = false;
    c->closing = false;
    if (c->input_ready)
        return scale_input(c);
    TRY(device_mark_compute(c->link, &c->gate));
    c->link->gated++;
    return try_gate(c, &moved);
}

/* Wait for the collective's last kernels in the WORK queue. Its transfers in IN and OUT have already finished. */
enum status device_close(struct collective *c)
{
    struct task *task = nullptr;
    if (c->closing)
        return STATUS_OK;
    TRY(task_take(c->mail, TASK_EXPECT, &task));
    task->owner = &c->owner;
    TRY(defer(c, SIDE_WORK, task, STEP_RELEASE));
    c->closing = true;
    return STATUS_AGAIN;
}

enum status executor_device_progress(struct calls *calls, bool *moved)
{
    for (int side = 0; side < SIDES; side++)
        TRY(resume_side(calls->link, (enum side)side, moved));
    for (struct team *team = calls->teams; team != nullptr && calls->link->gated > 0; team = team->next)
        for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry))
            if (c->gate != nullptr)
                TRY(try_gate(c, moved));
    if (!*moved)
        return STATUS_OK;
    TRY(executor_advance_all(calls, moved));
    if (calls->mail.node != nullptr)
        node_kick(calls->mail.node);
    return mail_flush(&calls->mail);
}
