/* executor.c - runs a schedule (a worker's list of sends, receives and reductions), one segment of data at a time.
 *
 * Network: small segments are sent eagerly; early arrivals wait in the collective's task table. A large segment is
 * sent only after the receiver has posted its receive and sent a grant (clear-to-send). The provider therefore never
 * buffers unexpected payload.
 *
 * Shared memory: small segments are copied through ring buffers. For a large segment the sender sends only the address,
 * which is called an offer. The receiver reads the data there, then acknowledges. Data in private memory is first
 * copied to a shared bounce buffer, which all peers that get the same data read. A collective ends only after all its
 * offers are acknowledged.
 *
 * Delaying an acknowledgement until a reduction can run could cause a deadlock. If the sender might be blocked,
 * the receiver therefore copies the data and acknowledges early.
 *
 * A GPU reads the offers of a phase with one kernel, so these wait for each other (algos/interpreter/phases.h).
 *
 * Two workers measure whether copies or direct reads are faster. Their ring allreduce copies through relay.c.
 *
 * If a receiver cannot map the sender's memory, it answers an offer with a grant. That segment, and all later ones to
 * this peer, are then copied to shared host memory.
 *
 * An engine (comm/engine/engine.h) does all work on the data, including the wire format's. Where it finishes later, a task
 * notes its next step, and executor_resume() takes that step. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/executor_internal.h"
#include "comm/collective/relay.h"

/* No action starts while so many tasks wait for the engine. This bounds their memory if segments arrive faster than the
 * engine consumes them. */
constexpr int WATCHED_MOST = 32;

constexpr size_t COPIED_MOST = (size_t)8 << 20; /* bytes; longer vectors are read directly until a trial decides */

/* ---- the task table ---- */

static size_t table_index(const struct collective *c, bool sending, int peer, uint16_t lane, uint64_t sequence)
{
    const uint64_t key = (uint64_t)peer * 40503 + (uint64_t)lane * 9973 + sequence * 2 + sending;
    return (size_t)(key & (c->table_size - 1));
}

static bool is_sending(const struct task *task)
{
    return task->kind == TASK_SEND || task->kind == TASK_OFFER ||
           (task->kind == TASK_EARLY && task->class == WIRE_GRANT);
}

static void table_insert(struct collective *c, struct task *task)
{
    struct task **ref =
        &c->table[table_index(c, is_sending(task), task->peer, task->action.op.lane, task->action.sequence)];
    task->link = *ref;
    *ref = task;
    c->tabled++;
}

/* If allocation fails, the table keeps working at its old size. */
static void table_grow(struct collective *c)
{
    struct task **larger = nullptr;
    if (c->tabled < 2 * c->table_size || NEW(larger, c->table_size * 4) < 0)
        return;
    struct task **old = c->table;
    const size_t table_size = c->table_size;
    c->table = larger;
    c->table_size *= 4;
    c->tabled = 0;
    for (size_t i = 0; i < table_size; i++) {
        while (old[i] != nullptr) {
            struct task *task = old[i];
            old[i] = task->link;
            table_insert(c, task);
        }
    }
    free(old);
}

static void table_add(struct collective *c, struct task *task)
{
    table_grow(c);
    table_insert(c, task);
}

/* Remove and return the matching task, or NULL. */
static struct task *table_take(struct collective *c, bool sending, int peer, uint16_t lane, uint64_t sequence)
{
    struct task **at = &c->table[table_index(c, sending, peer, lane, sequence)];
    for (; *at != nullptr; at = &(*at)->link) {
        struct task *task = *at;
        if (task->peer != peer || task->action.op.lane != lane || task->action.sequence != sequence ||
            is_sending(task) != sending)
            continue;
        *at = task->link;
        c->tabled--;
        return task;
    }
    return nullptr;
}

/* Offers can share a bounce buffer. The last of them keeps it, so that task_give() recycles it once. */
static void offer_remove(struct collective *c, struct task *task)
{
    TAILQ_REMOVE(&c->offers, task, entry);
    for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr && task->parcel.buffer != nullptr;
         sent = TAILQ_NEXT(sent, entry))
        if (sent->parcel.buffer == task->parcel.buffer)
            task->parcel.buffer = nullptr;
}

bool executor_clear(struct collective *c)
{
    for (size_t i = 0; c->table != nullptr && i < c->table_size; i++) {
        while (c->table[i] != nullptr) {
            struct task *task = c->table[i];
            c->table[i] = task->link;
            if (task->borrowed)
                TAILQ_REMOVE(&c->borrowed, task, entry);
            if (task->transient)
                TAILQ_REMOVE(&c->calls->transient, task, entry);
            if (task->kind == TASK_OFFER)
                offer_remove(c, task);
            task_give(c->mail, task);
        }
    }
    c->tabled = 0;
    phases_release(&c->phases);
    relay_release(c);
    while (!TAILQ_EMPTY(&c->uncopied)) {
        struct task *task = TAILQ_FIRST(&c->uncopied);
        TAILQ_REMOVE(&c->uncopied, task, entry);
        task_give(c->mail, task);
    }
    c->calls->gated -= c->gated;
    const struct engine_ops *ops = c->work.engine->ops;
    const bool queued = ops->forget != nullptr && ops->forget(&c->work);
    return mail_orphan(c->mail, &c->owner) || queued;
}

/* ---- helpers ---- */

static bool overlap(const unsigned char *a, size_t a_bytes, const unsigned char *b, size_t b_bytes)
{
    return a < b + b_bytes && b < a + a_bytes;
}

static void transient_remove(struct calls *calls, struct task *task)
{
    task->transient = false;
    TAILQ_REMOVE(&calls->transient, task, entry);
}

static bool is_eager(const struct collective *c, int peer, size_t bytes)
{
    return bytes <= eager_segment_most(c->mail, is_near(c->mail, peer));
}

static enum status send_hellos(struct collective *c)
{
    const struct action none = {};
    c->hellos = 0;
    for (int r = 0; r < c->shape->workers; r++) {
        c->hellos += c->awaits[r];
        if (c->greets[r])
            TRY(mail_send_for(c->mail, &c->owner, c->team->ranks[r], WIRE_HELLO, &none, nullptr, 0));
    }
    return STATUS_OK;
}

enum status check_sender(const struct collective *c, int peer)
{
    if (!node_is_revoked(c->mail->node, peer))
        return STATUS_OK;
    if (c->calls->job != nullptr)
        TRY(job_await_cause(c->calls->job));
    return fail(STATUS_PEER_LOST, "rank %s failed while this worker read its shared memory",
                peer_name(c->mail, peer).text);
}

/* Notify the sender that we have read its segment from shared memory, so that it can reuse that memory. A failed sender
 * may have reused it already, so call this before forwarding the data. */
static enum status acknowledge(struct collective *c, const struct task *task)
{
    TRY(check_sender(c, task->peer));
    return mail_send_for(c->mail, &c->owner, task->peer, WIRE_READ, &task->action, nullptr, 0);
}

static enum status new_task(struct collective *c, enum task_kind kind, const struct action *action, struct task **task)
{
    TRY(task_take(c->mail, kind, task));
    (*task)->owner = &c->owner;
    (*task)->parcel.work = &c->work;
    (*task)->action = *action;
    if (op_is_message(&action->op))
        (*task)->peer = c->team->ranks[action->op.peer];
    return STATUS_OK;
}

/* Complete the task's action, and recycle the task. */
static enum status task_finish(struct collective *c, struct task *task)
{
    slices_complete(c->work.running, &task->action);
    task_give(c->mail, task);
    return STATUS_OK;
}

/* ---- steps that follow an engine's work ---- */

static enum status send_offer(struct collective *c, struct task *task)
{
    struct node_offer offer = {.bytes = task->parcel.bytes};
    if (!node_locate(c->mail->node, task->parcel.data, task->parcel.bytes, &offer.ref))
        return fail(STATUS_INTERNAL, "node memory: a send buffer is not in shared memory");
    task->kind = TASK_OFFER;
    TAILQ_INSERT_TAIL(&c->offers, task, entry);
    table_add(c, task);
    return mail_send_for(c->mail, &c->owner, task->peer, WIRE_OFFER, &task->action, &offer, sizeof offer);
}

/* The send of a copy counts as complete at once, because its source is no longer needed. */
static enum status send_large(struct collective *c, struct task *task)
{
    if (task->parcel.is_copy)
        slices_complete(c->work.running, &task->action);
    if (is_near(c->mail, task->peer))
        return send_offer(c, task);
    c->owner.outgoing += task->parcel.is_copy;
    return task_submit(c->mail, task);
}

static enum status take_step(struct collective *c, struct task *task, enum task_step step)
{
    if (step == STEP_SEND_SMALL || step == STEP_SEND_LARGE)
        c->traffic.bytes_sent += task->parcel.bytes;
    if (step == STEP_SEND_LARGE)
        return send_large(c, task);
    if (step == STEP_SEND_SMALL)
        TRY(mail_send_for(c->mail, &c->owner, task->peer, WIRE_EAGER, &task->action, task->parcel.data,
                          task->parcel.bytes));
    if (step == STEP_SEND_SMALL || step == STEP_COMPLETE)
        return task_finish(c, task);
    if (step == STEP_ACKNOWLEDGE)
        TRY(acknowledge(c, task));
    task_give(c->mail, task);
    return STATUS_OK;
}

/* Take a step as soon as the work that has returned `posted` is finished. The run stays incomplete until then. */
static enum status after(struct collective *c, enum status posted, struct task *task, enum task_step step)
{
    struct engine *engine = c->work.engine;
    if (posted != STATUS_AGAIN)
        return posted < 0 ? posted : take_step(c, task, step);
    task->step = step;
    c->owner.outgoing++;
    return engine->ops->watch(engine, &task->parcel);
}

/* The engine is copying a received message, but `task` goes on at once. So another task frees the message's memory. */
static enum status after_reading(struct collective *c, enum status posted, struct task *task, bool is_borrowed)
{
    struct task *reading = nullptr;
    if (posted != STATUS_AGAIN)
        return posted >= 0 && is_borrowed ? acknowledge(c, task) : posted;
    TRY(new_task(c, TASK_EXPECT, &task->action, &reading));
    reading->parcel.staging = task->parcel.staging;
    task->parcel.staging = nullptr;
    return after(c, posted, reading, is_borrowed ? STEP_ACKNOWLEDGE : STEP_RELEASE);
}

/* ---- local work ---- */

/* Post the reductions that have been collected. Then notify the senders whose memory they read. */
static enum status post_batch(struct collective *c, struct batch *batch)
{
    if (batch->terms == 0)
        return STATUS_OK;
    if (batch->dst.count * c->work.size > HOST_BLOCK_BYTES) /* Peers should not wait for a long reduction. */
        TRY(mail_flush(c->mail));
    const enum status posted = batch_post(&c->work, batch);
    TRY(posted);
    for (size_t k = 0; k < batch->parcels; k++) {
        struct task *task = (struct task *)batch->parcel[k];
        if (task->borrowed || task->parcel.is_coded)
            TRY(after(c, posted, task, task->borrowed ? STEP_ACKNOWLEDGE : STEP_RELEASE));
        else
            task_give(c->mail, task);
    }
    return STATUS_OK;
}

/* A reduction is marked complete before its batch is posted, so that dependent reductions can join the batch. */
static enum status reduce(struct collective *c, struct batch *batch, const struct action *action, struct parcel *parcel)
{
    if (!batch_takes(batch, action, parcel))
        TRY(post_batch(c, batch));
    TRY(batch_add(&c->work, batch, action, parcel));
    slices_complete(c->work.running, action);
    return STATUS_OK;
}

static enum status reduce_received(struct collective *c, struct batch *batch, const struct action *action)
{
    const int peer = c->team->ranks[action->op.peer];
    struct task *task = table_take(c, false, peer, action->op.lane, action->sequence);
    if (task == nullptr)
        return fail(STATUS_INTERNAL, "%s: the operand of a reduction is missing", c->name);
    if (task->borrowed)
        TAILQ_REMOVE(&c->borrowed, task, entry);
    if (task->transient)
        transient_remove(c->calls, task);
    return reduce(c, batch, action, &task->parcel);
}

static enum status start_local(struct collective *c, const struct action *action)
{
    struct task *task = nullptr;
    TRY(new_task(c, TASK_EXPECT, action, &task));
    return after(c, apply_local(&c->work, &task->parcel), task, STEP_COMPLETE);
}

/* ---- receiving ---- */

/* A format with error feedback checks the length itself. */
static enum status check_length(const struct collective *c, const struct task *task, size_t bytes)
{
    if (bytes == task->parcel.bytes ||
        (bytes < task->parcel.bytes && c->work.wire != nullptr && wire_format_has_feedback(&c->work.wire->format)))
        return STATUS_OK;
    return fail(STATUS_FORMAT, "%s: received %zu bytes from rank %s, expected %zu", c->name, bytes,
                peer_name(c->mail, task->peer).text, task->parcel.bytes);
}

/* Hand a message to the engine. The task of a reduction then stays in the table until that can run. */
static enum status unpack(struct collective *c, struct task *task, const void *bytes, size_t length, enum origin origin)
{
    const bool reduces = task->action.op.kind == OP_RECV_REDUCE;
    const bool is_borrowed = origin == ORIGIN_NEIGHBOUR || origin == ORIGIN_NEIGHBOUR_DEVICE;
    const enum status posted = c->work.engine->ops->unpack(&c->work, &task->parcel, bytes, length, origin);
    TRY(posted);
    if (!reduces || task->parcel.data != bytes || origin == ORIGIN_RESERVED) {
        TRY(after_reading(c, posted, task, is_borrowed));
    } else {
        task->borrowed = is_borrowed;
        task->transient = !is_borrowed;
        struct task_list *in_place = is_borrowed ? &c->borrowed : &c->calls->transient;
        TAILQ_INSERT_TAIL(in_place, task, entry);
    }
    if (!reduces)
        return task_finish(c, task);
    slices_complete(c->work.running, &task->action);
    table_add(c, task);
    return STATUS_OK;
}

/* Ask for a copy in host memory instead. status_message() has the cause. */
static enum status refuse_offer(struct collective *c, struct task *task)
{
    struct calls *calls = c->calls;
    char line[1200];
    (void)snprintf(line, sizeof line,
                   "rank %d: device memory of rank %d can't be read in place any more (%s): it sends copies through "
                   "pinned memory",
                   c->mail->transport->rank, task->peer, status_message());
    if (!calls->cannot_be_mapped[task->peer] && calls->note != nullptr)
        calls->note(calls->context, line);
    calls->cannot_be_mapped[task->peer] = true;
    table_add(c, task);
    return mail_grant(c->mail, task);
}

/* Receive a segment from shared memory. `payload` holds its location, as a struct node_offer. */
static enum status take_offer(struct collective *c, struct task *task, const void *payload, size_t bytes)
{
    struct node_offer offer;
    const void *data = nullptr;
    if (bytes != sizeof offer)
        return fail(STATUS_FORMAT, "%s: malformed shared-memory address (%zu bytes) from rank %s", c->name, bytes,
                    peer_name(c->mail, task->peer).text);
    memcpy(&offer, payload, sizeof offer);
    TRY(check_length(c, task, (size_t)offer.bytes));
    const enum status mapped = node_map(c->mail->node, task->peer, &offer.ref, (size_t)offer.bytes, &data);
    if (mapped == STATUS_UNAVAILABLE)
        return refuse_offer(c, task);
    TRY(mapped);
    task->origin = mail_origin(c->mail, task->peer, &offer.ref);
    if (!phases_arrive(&c->phases, &task->action))
        return unpack(c, task, data, (size_t)offer.bytes, task->origin);
    task->parcel.data = data;
    table_add(c, task);
    return STATUS_OK;
}

/* The copies of a phase share a kernel here. Its reductions then become ready together, and share a batch. */
static enum status read_phase(struct collective *c, const struct phase_receive *taken, size_t count)
{
    static_assert(PHASE_PEERS_MOST <= DEVICE_TERMS);
    struct parcel *copied[PHASE_PEERS_MOST];
    size_t copies = 0;
    for (size_t k = 0; k < count; k++) {
        struct task *task = table_take(c, false, c->team->ranks[taken[k].peer], taken[k].lane, taken[k].sequence);
        if (task == nullptr)
            return fail(STATUS_INTERNAL, "a message of a phase is missing");
        if (task->action.op.kind == OP_RECV && task->origin == ORIGIN_NEIGHBOUR_DEVICE)
            copied[copies++] = &task->parcel;
        else
            TRY(unpack(c, task, task->parcel.data, task->parcel.bytes, task->origin));
    }
    const enum status posted = copies > 0 ? c->work.engine->ops->gather(&c->work, copied, copies) : STATUS_OK;
    for (size_t k = 0; k < copies; k++) {
        TRY(after_reading(c, posted, (struct task *)copied[k], true));
        TRY(task_finish(c, (struct task *)copied[k]));
    }
    return STATUS_OK;
}

static enum status received(struct collective *c, struct task *task, uint8_t class, const void *payload, size_t bytes)
{
    if (task->kind == TASK_EXPECT && class == WIRE_EAGER) {
        TRY(check_length(c, task, bytes));
        return unpack(c, task, payload, bytes, ORIGIN_TRANSIENT);
    }
    if (task->kind == TASK_EXPECT && class == WIRE_OFFER && is_near(c->mail, task->peer))
        return take_offer(c, task, payload, bytes);
    return fail(STATUS_FORMAT, "%s: unexpected message from rank %s", c->name, peer_name(c->mail, task->peer).text);
}

/* Copy an operand that is still in a message's memory, or in the sender's. */
static enum status keep_operand(struct collective *c, struct task *task)
{
    const bool was_borrowed = task->borrowed;
    if (was_borrowed)
        TAILQ_REMOVE(&c->borrowed, task, entry);
    else
        transient_remove(c->calls, task);
    task->borrowed = false;
    return after_reading(c, c->work.engine->ops->keep(&c->work, &task->parcel), task, was_borrowed);
}

enum status executor_copy_transient(struct calls *calls)
{
    while (!TAILQ_EMPTY(&calls->transient))
        TRY(keep_operand(collective_of(TAILQ_FIRST(&calls->transient)), TAILQ_FIRST(&calls->transient)));
    return STATUS_OK;
}

enum status executor_copy_borrowed(struct calls *calls)
{
    for (struct team *team = calls->teams; team != nullptr; team = team->next)
        for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry))
            /* Wait while the engine is busy: the reduction might then become ready and make copying unnecessary. */
            while (!TAILQ_EMPTY(&c->borrowed) && c->work.engine->watched == 0)
                TRY(keep_operand(c, TAILQ_FIRST(&c->borrowed)));
    return STATUS_OK;
}

/* Prevent a deadlock when two workers swap and reduce the same range. Each would wait for the other to read the range
 * before overwriting it. To break the cycle, copy the peer's data and acknowledge at once. */
static enum status copy_crossed(struct collective *c)
{
    for (struct task *task = TAILQ_FIRST(&c->borrowed); task != nullptr;) {
        struct task *next = TAILQ_NEXT(task, entry);
        const unsigned char *dst = work_write(&c->work, &task->action.dst);
        for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr; sent = TAILQ_NEXT(sent, entry)) {
            if (!overlap(dst, task->action.dst.count * c->work.size, sent->parcel.data, sent->parcel.bytes))
                continue;
            TRY(keep_operand(c, task));
            break;
        }
        task = next;
    }
    return STATUS_OK;
}

/* ---- arrivals ---- */

/* Store early data until this worker starts the receive, or an early grant until it starts the send. */
static enum status keep_early(struct collective *c, const struct wire_header *header, const void *payload)
{
    struct task *task = nullptr;
    if (header->bytes > c->mail->small.bytes)
        return fail(STATUS_FORMAT, "%s: oversized message of %u bytes from rank %s", c->name, (unsigned)header->bytes,
                    peer_name(c->mail, header->source).text);
    TRY(task_take(c->mail, TASK_EARLY, &task));
    if (header->class == WIRE_GRANT) {
        TRY(wire_decode_grant(payload, header->bytes, &task->grant));
    } else if (header->bytes > 0) {
        TRY(buffer_take(&c->mail->small, &task->parcel.buffer));
        memcpy(task->parcel.buffer, payload, header->bytes);
    }
    task->class = header->class;
    task->parcel.bytes = header->bytes;
    task->peer = header->source;
    task->action.op.lane = header->lane;
    task->action.sequence = header->sequence;
    table_add(c, task);
    return STATUS_OK;
}

static enum status pack(struct collective *c, struct task *task, enum reader reader)
{
    const enum status posted = c->work.engine->ops->pack(&c->work, &task->parcel, reader);
    return after(c, posted, task, reader == READER_CALLER ? STEP_SEND_SMALL : STEP_SEND_LARGE);
}

static bool is_on(const struct task *task, int peer, uint16_t lane)
{
    return task->peer == peer && task->action.op.lane == lane;
}

/* True if `task` is allowed a bounce buffer now. The limit, `window`, applies per peer and lane (like an NCCL channel).
 * With one common limit, a lane could hold all buffers and deadlock the others. */
static bool may_copy(const struct collective *c, const struct task *task)
{
    unsigned copies = 0;
    for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr; sent = TAILQ_NEXT(sent, entry))
        copies += sent->parcel.is_copy && is_on(sent, task->peer, task->action.op.lane);
    return copies < c->calls->window;
}

/* Return the copy that another peer is getting of the same data, or NULL. */
static void *find_copy(const struct collective *c, const struct task *task)
{
    const struct span *src = &task->action.src;
    for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr; sent = TAILQ_NEXT(sent, entry))
        if (sent->parcel.buffer != nullptr && !work_encodes(&c->work, &sent->action) && sent->writes == task->writes &&
            sent->action.src.storage == src->storage && sent->action.src.offset == src->offset &&
            sent->action.src.count == src->count)
            return sent->parcel.buffer;
    return nullptr;
}

/* Offer a copy in shared memory. Peers that get the same data share it. */
static enum status offer_copy(struct collective *c, struct task *task)
{
    task->parcel.buffer = work_encodes(&c->work, &task->action) ? nullptr : find_copy(c, task);
    if (task->parcel.buffer == nullptr)
        return pack(c, task, READER_OF_COPY);
    task->parcel.data = task->parcel.buffer;
    task->parcel.is_copy = true;
    return take_step(c, task, STEP_SEND_LARGE);
}

/* A bounce buffer has become free. Start the next waiting send with the same `peer` and `lane`. */
static enum status copy_next(struct collective *c, int peer, uint16_t lane)
{
    struct task *task = TAILQ_FIRST(&c->uncopied);
    while (task != nullptr && !is_on(task, peer, lane))
        task = TAILQ_NEXT(task, entry);
    if (task == nullptr)
        return STATUS_OK;
    TAILQ_REMOVE(&c->uncopied, task, entry);
    return offer_copy(c, task);
}

/* Finish a send after the peer has confirmed that it read the segment from shared memory. */
static enum status offer_acknowledged(struct collective *c, struct task *task)
{
    if (task->kind != TASK_OFFER)
        return fail(STATUS_FORMAT, "%s: rank %s acknowledged a segment that was not sent to it", c->name,
                    peer_name(c->mail, task->peer).text);
    const bool copied = task->parcel.is_copy;
    offer_remove(c, task);
    const int peer = task->peer;
    const uint16_t lane = task->action.op.lane;
    if (!copied)
        slices_complete(c->work.running, &task->action);
    task_give(c->mail, task); /* free the buffer first, so that the next copy reuses it while it is in the CPU cache */
    return copied ? copy_next(c, peer, lane) : STATUS_OK;
}

/* The peer could not map an offered segment. */
static enum status withdraw_offer(struct collective *c, struct task *task)
{
    if (task->parcel.is_copy)
        return fail(STATUS_FORMAT, "%s: rank %s could not map a segment, even from shared host memory", c->name,
                    peer_name(c->mail, task->peer).text);
    TAILQ_REMOVE(&c->offers, task, entry);
    task_release_parcel(c->mail, task);
    c->calls->cannot_map_us[task->peer] = true;
    c->traffic.bytes_sent -= task->parcel.bytes;
    task->kind = TASK_SEND;
    return STATUS_OK;
}

static enum status granted(struct collective *c, struct task *task)
{
    if (task->kind == TASK_OFFER)
        TRY(withdraw_offer(c, task));
    if (task->kind != TASK_SEND)
        return fail(STATUS_FORMAT, "%s: duplicate clear-to-send message from rank %s", c->name,
                    peer_name(c->mail, task->peer).text);
    return pack(c, task, is_near(c->mail, task->peer) ? READER_OF_COPY : READER_NETWORK);
}

/* The bytes of the piece that begins at this byte of a swapped vector. */
static size_t piece_at(const struct collective *c, size_t at)
{
    const size_t left = c->work.count * c->work.size - at;
    return left < c->exchange_piece ? left : c->exchange_piece;
}

/* Start the fast path for two workers: each sends its whole small vector to the other. Sending must come first, because
 * an in-place sum overwrites the input. */
static enum status start_exchange(struct collective *c)
{
    const size_t bytes = c->work.count * c->work.size;
    const unsigned char *input = c->work.input;
    struct action piece = {.sequence = 0}; /* in lane 0 */
    c->exchanged = 0;
    c->traffic.messages_sent = 1;
    c->traffic.bytes_sent = bytes;
    for (size_t at = 0; at < bytes; at += c->exchange_piece, piece.sequence++)
        TRY(mail_send_for(c->mail, &c->owner, c->team->ranks[c->addition.peer], WIRE_EAGER, &piece, input + at,
                          piece_at(c, at)));
    c->traffic.started_ns = clock_ns(); /* The message travels meanwhile. */
    return STATUS_OK;
}

/* Add the peer's next piece. The pieces arrive in order. */
static void add_exchanged(struct collective *c, const void *payload)
{
    const size_t at = c->exchanged, bytes = piece_at(c, at);
    kernel_reduce(c->work.dtype, c->work.op, (unsigned char *)c->work.output + at,
                  (const unsigned char *)c->work.input + at, payload, bytes / c->work.size,
                  work_divisor(&c->work, &c->addition));
    c->exchanged += bytes;
}

static enum status take_exchanged(struct collective *c, const struct wire_header *header, const void *payload)
{
    const bool is_next = !collective_has_exchanged(c) && header->sequence * c->exchange_piece == c->exchanged;
    if (header->class != WIRE_EAGER || !is_next || header->bytes != piece_at(c, c->exchanged))
        return fail(STATUS_FORMAT, "%s: unexpected message from rank %s", c->name,
                    peer_name(c->mail, header->source).text);
    add_exchanged(c, payload);
    return STATUS_OK;
}

static enum status dispatch(struct collective *c, const struct wire_header *header, const void *payload)
{
    const bool sending = header->class == WIRE_GRANT || header->class == WIRE_READ;
    if (header->hash != c->owner.hash)
        return mismatch_report(c->calls, c, header->source);
    if (c->relay.state != RELAY_OFF)
        return relay_arrived(c, header, payload);
    if (header->class == WIRE_HELLO) {
        c->hellos--;
        return STATUS_OK;
    }
    if (c->exchanges)
        return take_exchanged(c, header, payload);
    struct task *task = table_take(c, sending, header->source, header->lane, header->sequence);
    if (task == nullptr)
        return keep_early(c, header, payload);
    if (header->class == WIRE_GRANT) {
        TRY(wire_decode_grant(payload, header->bytes, &task->grant));
        return granted(c, task);
    }
    return sending ? offer_acknowledged(c, task) : received(c, task, header->class, payload, header->bytes);
}

enum status executor_arrived(struct calls *calls, const struct wire_header *header, const void *payload)
{
    if (header->source >= calls->mail.transport->size)
        return fail(STATUS_FORMAT, "wire: a message from unknown rank %d", (int)header->source);
    struct team *team = team_find(calls, header->team);
    struct collective *c = team != nullptr ? collective_find(team, header->epoch) : nullptr;
    if (header->class == WIRE_CALL)
        return mismatch_received(calls, c, header, payload);
    if (team == nullptr || header->class == WIRE_TEAM)
        return early_add(&calls->early, header, payload);
    if (c != nullptr)
        return dispatch(c, header, payload);
    if ((int32_t)(header->epoch - team->next_epoch) >= 0)
        return early_add(&team->early[header->epoch % EARLY_LISTS], header, payload);
    return mismatch_report_late(calls, team, header);
}

bool executor_is_ahead(struct calls *calls, const struct wire_header *header)
{
    const struct team *team = team_find(calls, header->team);
    return team != nullptr && (int32_t)(header->epoch - team->next_epoch) >= 0;
}

/* ---- starting ---- */

/* Let the peer read the segment in place if possible, and otherwise from a copy. */
static enum status start_offer(struct collective *c, struct task *task)
{
    const bool wants_copy = c->copies || c->calls->cannot_map_us[task->peer];
    if (!wants_copy && c->work.engine->ops->can_lend(&c->work, &task->action))
        return pack(c, task, READER_NEIGHBOUR);
    if (may_copy(c, task))
        return offer_copy(c, task);
    TAILQ_INSERT_TAIL(&c->uncopied, task, entry);
    return STATUS_OK;
}

static enum status await_grant(struct collective *c, struct task *task)
{
    struct task *early = table_take(c, true, task->peer, task->action.op.lane, task->action.sequence);
    if (early == nullptr) {
        table_add(c, task);
        return STATUS_OK;
    }
    task->grant = early->grant;
    task_give(c->mail, early);
    return granted(c, task);
}

static enum status start_send(struct collective *c, const struct action *action)
{
    struct task *task = nullptr;
    TRY(new_task(c, TASK_SEND, action, &task));
    task->parcel.bytes = work_most_bytes(&c->work, action);
    task->writes = c->writes;
    c->traffic.messages_sent += action->first;
    if (is_eager(c, task->peer, task->parcel.bytes))
        return pack(c, task, READER_CALLER);
    const bool offers = is_near(c->mail, task->peer) && !c->work.engine->awaits_requests;
    return offers ? start_offer(c, task) : await_grant(c, task);
}

static enum status start_expecting(struct collective *c, struct task *task)
{
    struct task *early = table_take(c, false, task->peer, task->action.op.lane, task->action.sequence);
    if (early == nullptr) {
        table_add(c, task);
        return STATUS_OK;
    }
    enum status status = received(c, task, early->class, early->parcel.buffer, early->parcel.bytes);
    if (status >= 0 && task->transient) /* The data is still in `early`, which is recycled below. */
        status = keep_operand(c, task);
    task_give(c->mail, early);
    return status;
}

static enum status start_post(struct collective *c, const struct action *action)
{
    struct engine *engine = c->work.engine;
    struct task *task = nullptr;
    const size_t bytes = work_most_bytes(&c->work, action);
    const int peer = c->team->ranks[action->op.peer];
    const bool is_small = is_eager(c, peer, bytes), expects = is_small || is_near(c->mail, peer);
    TRY(new_task(c, expects ? TASK_EXPECT : TASK_RECEIVE, action, &task));
    task->parcel.bytes = bytes;
    const bool is_offered = expects && !is_small,
               can_join = engine->ops->gather != nullptr && !work_encodes(&c->work, action);
    if (is_offered && engine->awaits_requests)
        TRY(mail_grant(c->mail, task));
    else if (is_offered && action->op.is_joint && can_join)
        TRY(phases_post(&c->phases, action, (uint32_t)(action->sequence >> WIRE_SLICE_SHIFT), 0));
    if (expects)
        return start_expecting(c, task);
    TRY(engine->ops->reserve(&c->work, &task->parcel));
    return task_submit(c->mail, task);
}

static enum status start_action(struct collective *c, struct batch *batch, const struct action *action)
{
    c->writes += action->kind == ACTION_POST ? action->op.kind == OP_RECV : action->kind != ACTION_SEND;
    if (action->kind == ACTION_REDUCE)
        return reduce_received(c, batch, action);
    if (action->kind == ACTION_LOCAL && action->op.kind == OP_REDUCE)
        return reduce(c, batch, action, nullptr);
    TRY(post_batch(c, batch));
    if (action->kind == ACTION_LOCAL)
        return start_local(c, action);
    return action->kind == ACTION_SEND ? start_send(c, action) : start_post(c, action);
}

static enum status next_action(struct collective *c, struct action *action)
{
    return c->work.engine->watched >= WATCHED_MOST ? STATUS_AGAIN : slices_next(c->work.running, action);
}

static enum status start_ready(struct collective *c, bool *moved)
{
    struct batch batch; /* left uninitialised, because zeroing this large struct on every call is slow */
    struct action action;
    batch.terms = 0;
    enum status status = next_action(c, &action);
    while (status == STATUS_OK) {
        *moved = true;
        TRY(start_action(c, &batch, &action));
        status = next_action(c, &action);
    }
    return status < 0 ? status : post_batch(c, &batch);
}

static enum status start_all(struct collective *c, bool *moved)
{
    struct phase_receive taken[PHASE_PEERS_MOST];
    TRY(start_ready(c, moved));
    for (size_t count; c->phases.count > 0 && (count = phases_take(&c->phases, taken)) > 0;) {
        *moved = true;
        TRY(read_phase(c, taken, count));
        TRY(start_ready(c, moved));
    }
    return STATUS_OK;
}

/* All actions are complete, but the engine may still be working on them. */
static enum status await_engine(struct collective *c)
{
    const struct engine_ops *ops = c->work.engine->ops;
    struct task *task = nullptr;
    if (c->closing || ops->finish == nullptr)
        return STATUS_OK;
    c->closing = true;
    TRY(new_task(c, TASK_EXPECT, &(struct action){.op = {.kind = OP_FENCE}}, &task));
    TRY(after(c, ops->finish(&c->work), task, STEP_RELEASE));
    return c->owner.outgoing > 0 ? STATUS_AGAIN : STATUS_OK;
}

/* Returns STATUS_OK if the run is complete, otherwise STATUS_AGAIN. */
static enum status is_over(struct collective *c)
{
    if (c->exchanges)
        return collective_has_exchanged(c) && c->owner.outgoing == 0 ? STATUS_OK : STATUS_AGAIN;
    if (c->relay.state != RELAY_OFF)
        return relay_is_complete(c) && c->owner.outgoing == 0 ? STATUS_OK : STATUS_AGAIN;
    if (!slices_finished(c->work.running) || c->hellos > 0 || c->owner.outgoing > 0 || !TAILQ_EMPTY(&c->offers))
        return STATUS_AGAIN;
    return await_engine(c);
}

static void finish(struct collective *c)
{
    c->traffic.finished_ns = clock_ns();
    if (c->chooses)
        copy_trial_record(&c->trial[c->work.input == c->work.output], c->traffic.finished_ns - c->traffic.started_ns);
    collective_unlink(c);
}

/* Add the peer's next piece, if it is the next message from that peer and comes soon. */
static bool await_piece(struct collective *c, int peer)
{
    struct node *node = c->mail->node;
    struct node_message message;
    const struct wire_header expected = {.class = WIRE_EAGER,
                                         .team = c->owner.team,
                                         .source = (uint16_t)peer,
                                         .bytes = (uint32_t)piece_at(c, c->exchanged),
                                         .epoch = c->owner.epoch,
                                         .sequence = (uint32_t)(c->exchanged / c->exchange_piece),
                                         .hash = c->owner.hash};
    unsigned char header[WIRE_HEADER_BYTES];
    wire_encode(&expected, header);
    if (!node_await(node, peer, &message) || message.bytes != expected.bytes ||
        memcmp(message.header, header, sizeof header) != 0)
        return false;
    add_exchanged(c, message.payload);
    node_take(node, &message);
    node_release(node);
    return true;
}

void executor_finish_exchange(struct collective *c)
{
    const int peer = c->team->ranks[c->addition.peer];
    if (collective_has_exchanged(c) || c->owner.outgoing > 0 || c->calls->active > 1 || !is_near(c->mail, peer))
        return;
    while (!collective_has_exchanged(c))
        if (!await_piece(c, peer))
            return;
    finish(c);
}

/* The oldest collective of a team is never held, so holding the others cannot cause a deadlock. */
static void try_release(struct collective *c)
{
    const struct collective *next = TAILQ_FIRST(&c->team->running);
    for (unsigned place = 1; place < c->in_flight && next != c; place++)
        next = TAILQ_NEXT(next, entry);
    if (next != c)
        return;
    c->held = false;
    c->traffic.started_ns = clock_ns();
}

enum status executor_advance(struct collective *c, bool *moved)
{
    if (c->held)
        try_release(c);
    if (c->held || c->gated)
        return STATUS_OK;
    enum status status = c->exchanges || c->relay.state != RELAY_OFF ? STATUS_OK : start_all(c, moved);
    if (status >= 0 && !TAILQ_EMPTY(&c->borrowed))
        status = copy_crossed(c);
    if (status >= 0)
        status = is_over(c);
    if (status < 0)
        return fail_context(status, "%s", c->name);
    if (status == STATUS_AGAIN)
        return STATUS_OK;
    finish(c);
    *moved = true;
    return STATUS_OK;
}

/* Handle the messages that arrived before this worker started the collective. */
static enum status adopt_early(struct collective *c, bool *moved)
{
    for (struct early **at = &c->team->early[c->owner.epoch % EARLY_LISTS];
         *at != nullptr && c->work.running != nullptr;) {
        struct early *early = *at;
        if (early->header.epoch != c->owner.epoch) {
            at = &early->next;
            continue;
        }
        *at = early->next;
        enum status status = dispatch(c, &early->header, early->payload);
        if (status >= 0)
            status = executor_advance(c, moved);
        if (status >= 0)
            status = executor_copy_transient(c->calls);
        free(early);
        TRY(status);
    }
    return STATUS_OK;
}

/* True if the peer should read a copy instead of our vector. Reading the vector pulls it into the peer's cache, which
 * slows our next write. The gain depends on the CPU: at 1 MiB, copying saves 40 % on Zen 5. It costs 60 % more on Zen 3
 * cores that share a cache. For a private vector, the choice is between the relay and the interpreter's copies. */
static bool prefers_copies(const struct collective *c)
{
    struct arena_ref ref;
    const size_t bytes = c->work.count * c->work.size;
    const bool guess = bytes <= COPIED_MOST || !node_locate(c->mail->node, c->work.input, bytes, &ref);
    return copy_trial_choose(&c->trial[c->work.input == c->work.output], guess);
}

static enum status start_schedule(struct collective *c, bool *moved)
{
    c->traffic.started_ns = clock_ns();
    c->held = c->in_flight > 0 && !c->relay.possible;
    c->copies = c->chooses && prefers_copies(c);
    TRY(c->relay.possible ? relay_start(c, c->copies) : send_hellos(c));
    return executor_advance(c, moved);
}

enum status executor_start(struct collective *c)
{
    bool moved = false;
    const enum status begun = apply_begin(&c->work);
    TRY(begun);
    c->closing = false;
    c->gated = begun == STATUS_AGAIN;
    c->calls->gated += c->gated;
    TRY(c->exchanges ? start_exchange(c) : start_schedule(c, &moved));
    return adopt_early(c, &moved);
}

enum status executor_advance_all(struct calls *calls, bool *moved)
{
    for (struct team *team = calls->teams; team != nullptr; team = team->next) {
        for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr;) {
            struct collective *next = TAILQ_NEXT(c, entry);
            TRY(executor_advance(c, moved));
            c = next;
        }
    }
    return STATUS_OK;
}

enum status executor_task_done(struct calls *calls, struct task *task)
{
    struct collective *c = collective_of(task);
    if (c == nullptr || c->work.running == nullptr) {
        task_give(&calls->mail, task);
        return STATUS_OK;
    }
    if (task->kind == TASK_RECEIVE) {
        TRY(check_length(c, task, task->transfer.bytes));
        return unpack(c, task, task->parcel.data, task->transfer.bytes, ORIGIN_RESERVED);
    }
    if (task->transfer.bytes != task->parcel.bytes)
        return fail(STATUS_FORMAT, "%s: %zu bytes were transferred to rank %s, but %zu were expected", c->name,
                    task->transfer.bytes, peer_name(c->mail, task->peer).text, task->parcel.bytes);
    c->owner.outgoing -= task->parcel.is_copy;
    return take_step(c, task, task->parcel.is_copy ? STEP_RELEASE : STEP_COMPLETE);
}

/* ---- resuming ---- */

static enum status resume_task(struct calls *calls, struct task *task)
{
    if (task->parcel.work == nullptr) {
        task_give(&calls->mail, task);
        return STATUS_OK;
    }
    task->owner->outgoing--;
    return take_step(collective_of(task), task, task->step);
}

static enum status try_gate(struct collective *c, bool *moved)
{
    const enum status status = apply_begin(&c->work);
    if (status != STATUS_OK)
        return status < 0 ? status : STATUS_OK;
    c->gated = false;
    c->calls->gated--;
    *moved = true;
    return STATUS_OK;
}

enum status executor_resume(struct calls *calls, struct engine *engine, bool *moved)
{
    struct parcel *parcel = nullptr;
    enum status status;
    while ((status = engine->ops->test(engine, &parcel)) == STATUS_OK) {
        *moved = true;
        TRY(resume_task(calls, (struct task *)parcel));
    }
    TRY(status);
    for (struct team *team = calls->teams; team != nullptr && calls->gated > 0; team = team->next)
        for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry))
            if (c->gated)
                TRY(try_gate(c, moved));
    if (!*moved)
        return STATUS_OK;
    TRY(executor_advance_all(calls, moved));
    if (calls->mail.node != nullptr)
        node_kick(calls->mail.node);
    return mail_flush(&calls->mail);
}
