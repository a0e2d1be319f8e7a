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
 * Two workers measure whether copies or direct reads are faster. Their ring allreduce copies through relay.c.
 *
 * With compression (wire_state.h), each segment is encoded into a bounce buffer and decoded on arrival. A format
 * with pages (wire_pages.h) encodes only some messages, and decodes those of a reduction while it adds them.
 *
 * All work runs in the thread that drives progress. Device vectors use the same messages (executor_device.c). */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/device_link.h"
#include "comm/collective/executor_internal.h"
#include "comm/collective/relay.h"
#include "comm/kernels/kernels.h"

constexpr size_t CHAIN_BYTES = 8192; /* fused reductions work on blocks of this size, which fit in the cache */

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

void table_add(struct collective *c, struct task *task)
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
    for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr && task->buffer != nullptr;
         sent = TAILQ_NEXT(sent, entry))
        if (sent->buffer == task->buffer)
            task->buffer = nullptr;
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
    relay_release(c);
    while (!TAILQ_EMPTY(&c->uncopied)) {
        struct task *task = TAILQ_FIRST(&c->uncopied);
        TAILQ_REMOVE(&c->uncopied, task, entry);
        task_give(c->mail, task);
    }
    const bool queued = c->on_device && device_orphan(c);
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

/* True if a message is sent eagerly, without waiting for the receiver. Large vectors need flow control, so eager
 * sending is disabled if even a full-size segment would qualify. */
bool is_eager(const struct collective *c, int peer, size_t bytes)
{
    const size_t limit = eager_most(c->mail, peer);
    return bytes <= limit && c->mail->segment > limit;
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
enum status acknowledge(struct collective *c, const struct task *task)
{
    TRY(check_sender(c, task->peer));
    return mail_send_for(c->mail, &c->owner, task->peer, WIRE_READ, &task->action, nullptr, 0);
}

/* ---- reductions ---- */

static void chain_compute(const struct collective *c, const struct chain *chain, size_t begin, size_t count)
{
    unsigned char *out = span_write(c, &chain->dst) + begin * c->size;
    const unsigned char *left = chain->first + begin * c->size;
    for (size_t k = 0; k < chain->terms; k++) {
        const unsigned char *right = (const unsigned char *)chain->term[k].data + begin * c->size;
        if (c->mixes)
            kernel_axpy(c->dtype, out, left, right, k == 0 ? chain->first_weight : 1, chain->term[k].weight, count);
        else
            kernel_reduce(c->dtype, c->op, out, left, right, count, chain->term[k].divisor);
        left = out;
    }
}

/* Run the reductions collected in `chain`. Then notify the senders whose memory these reductions read directly. */
static enum status chain_close(struct collective *c, struct chain *chain)
{
    if (!chain->open)
        return STATUS_OK;
    if (c->on_device)
        return device_compute(c, chain);
    const size_t count = chain->dst.count, step = chain->terms > 1 ? CHAIN_BYTES / c->size : count;
    if (count * c->size > CHAIN_BYTES) /* flush queued messages first: peers should not wait for this reduction */
        TRY(mail_flush(c->mail));
    for (size_t begin = 0; begin < count; begin += step)
        chain_compute(c, chain, begin, count - begin < step ? count - begin : step);
    chain->open = false;
    for (size_t k = 0; k < chain->tasks; k++) {
        if (chain->task[k]->borrowed)
            TRY(acknowledge(c, chain->task[k]));
        task_give(c->mail, chain->task[k]);
    }
    return STATUS_OK;
}

static bool keeps_error(const struct collective *c, const struct action *action)
{
    return c->wire != nullptr && op_keeps_error(&action->op);
}

static enum status keep_error(struct collective *c, const struct action *action)
{
    if (c->on_device)
        return device_keep_error(c, action);
    float *to = (float *)(void *)span_write(c, &action->dst);
    const float *from = (const float *)(const void *)span_read(c, &action->operand);
    return wire_state_keep_error(c->wire, &action->op, to, from, action->dst.offset, action->dst.count);
}

static enum status chain_open(struct collective *c, struct chain *chain, const struct action *action)
{
    const bool spares = keeps_error(c, action);
    if (spares)
        TRY(keep_error(c, action));
    chain->open = true;
    chain->dst = action->dst;
    chain->first = span_read(c, spares ? &action->dst : &action->operand);
    chain->first_weight = spares ? 1 : op_dst_weight(&action->op);
    chain->terms = chain->tasks = 0;
    return STATUS_OK;
}

/* Add a reduction to `chain`, a batch of reductions that run in one pass over memory. If the new reduction does not
 * accumulate onto the batch's result, run the batch and start a new one. */
static enum status chain_add(struct collective *c, struct chain *chain, const struct action *action,
                             const unsigned char *data, struct task *task)
{
    const size_t bytes = action->dst.count * c->size;
    const bool extends = chain->open && (action->op.flags & OP_BLEND) == 0 && chain->terms < DEVICE_TERMS &&
                         action->operand.storage == action->dst.storage && chain->dst.storage == action->dst.storage &&
                         chain->dst.offset == action->dst.offset && chain->dst.count == action->dst.count &&
                         (task != nullptr || !overlap(data, bytes, span_write(c, &chain->dst), bytes));
    if (!extends) {
        TRY(chain_close(c, chain));
        TRY(chain_open(c, chain, action));
    }
    chain->term[chain->terms].data = data;
    chain->term[chain->terms].weight = action->op.weight;
    chain->term[chain->terms++].divisor = divisor_of(c, &action->op);
    if (task != nullptr)
        chain->task[chain->tasks++] = task;
    slices_complete(c->running, action);
    return STATUS_OK;
}

static enum status add_pages(struct collective *c, struct chain *chain, const struct action *action, struct task *task)
{
    TRY(chain_close(c, chain));
    TRY(mail_flush(c->mail));
    TRY(wire_pages_add(&c->pages, action, task->data, (const void *)span_read(c, &action->operand),
                       (void *)span_write(c, &action->dst)));
    if (task->borrowed)
        TRY(acknowledge(c, task));
    task_give(c->mail, task);
    slices_complete(c->running, action);
    return STATUS_OK;
}

static enum status add_reduce(struct collective *c, struct chain *chain, const struct action *action)
{
    const int peer = c->team->ranks[action->op.peer];
    struct task *task = table_take(c, false, peer, action->op.lane, action->sequence);
    if (task == nullptr)
        return fail(STATUS_INTERNAL, "%s: the operand of a reduction is missing", c->name);
    if (task->borrowed)
        TAILQ_REMOVE(&c->borrowed, task, entry);
    if (task->transient)
        transient_remove(c->calls, task);
    if (is_paged(action) && !c->on_device)
        return add_pages(c, chain, action, task);
    return chain_add(c, chain, action, task->data, task);
}

static enum status round_pages(struct collective *c, const struct action *action)
{
    if (c->on_device)
        return device_fetch(c, action);
    TRY(wire_pages_round(&c->pages, action, slices_position(c->running, action),
                         (const void *)span_read(c, &action->operand), (void *)span_write(c, &action->dst)));
    slices_complete(c->running, action);
    return STATUS_OK;
}

static enum status do_local(struct collective *c, struct chain *chain, const struct action *action)
{
    if (action->op.kind == OP_REDUCE)
        return chain_add(c, chain, action, span_read(c, &action->src), nullptr);
    TRY(chain_close(c, chain));
    if (action->op.kind == OP_SCALE && action->op.coding != 0)
        return round_pages(c, action);
    if (action->op.kind == OP_COPY && action->op.coding != 0)
        wire_pages_copy(&c->pages, action);
    if (keeps_error(c, action))
        TRY(keep_error(c, action));
    else if (c->on_device)
        return device_local(c, action);
    else if ((action->op.flags & OP_ROUND_SOURCE) && c->wire != nullptr)
        TRY(wire_state_round(c->wire, (float *)(void *)span_write(c, &action->dst),
                             (const float *)(const void *)span_read(c, &action->operand), action->dst.offset,
                             action->dst.count));
    else if (action->op.kind == OP_COPY)
        memmove(span_write(c, &action->dst), span_read(c, &action->src), action->dst.count * c->size);
    else if (!c->mixes)
        return fail(STATUS_FORMAT, "%s: only gossip algorithms may use the SCALE operation", c->name);
    else
        kernel_scale(c->dtype, span_write(c, &action->dst), span_read(c, &action->operand), action->op.weight,
                     action->dst.count);
    slices_complete(c->running, action);
    return STATUS_OK;
}

/* ---- receiving ---- */

void operand_arrived(struct collective *c, struct task *task)
{
    slices_complete(c->running, &task->action);
    table_add(c, task);
}

/* Copy the task's data into a bounce buffer. */
static enum status copy_to_bounce(struct mail *mail, struct task *task)
{
    TRY(bounce_take(mail, &task->buffer));
    copy_bytes(task->buffer, task->data, task->bytes);
    task->data = task->buffer;
    return STATUS_OK;
}

static bool length_fits(const struct collective *c, const struct task *task, size_t bytes)
{
    const bool codec_checks = c->wire != nullptr && !c->on_device && !collective_has_pages(c);
    return codec_checks ? bytes <= task->bytes : bytes == task->bytes;
}

static enum status wrong_length(const struct collective *c, const struct task *task, size_t bytes)
{
    return fail(STATUS_FORMAT, "%s: received %zu bytes from rank %s, expected %zu", c->name, bytes,
                peer_name(c->mail, task->peer).text, task->bytes);
}

/* True if the host decodes a message as soon as it arrives. Pages for a reduction on the host wait like f32 data. */
static bool decodes_at_once(const struct collective *c, const struct action *receive)
{
    if (is_paged(receive))
        return c->on_device || receive->op.kind == OP_RECV;
    return is_encoded(c, receive) && !c->on_device;
}

static enum status decode_pages(struct collective *c, struct task *task, const void *bytes, bool offered)
{
    if (c->on_device)
        return device_decode(c, task, bytes, offered);
    TRY(wire_pages_receive(&c->pages, &task->action, bytes, (void *)span_write(c, &task->action.dst)));
    if (offered)
        TRY(acknowledge(c, task));
    return task_finish(c, task);
}

/* Decompress a segment into its destination or, for a reduction, into the task's buffer. If `offered` is set, `bytes`
 * points into the sender's memory, and the sender gets an acknowledgement. */
static enum status decode(struct collective *c, struct task *task, const void *bytes, size_t length, bool offered)
{
    if (is_paged(&task->action))
        return decode_pages(c, task, bytes, offered);
    const size_t count = task->action.dst.count;
    const bool reduces = task->action.op.kind == OP_RECV_REDUCE, moves = reduces && task->buffer != nullptr;
    void *to = span_write(c, &task->action.dst);
    if (reduces && !moves)
        TRY(bounce_take(c->mail, &task->buffer));
    if (reduces)
        /* If `moves` is set, task->buffer still holds the compressed data, so decode into a temporary buffer. */
        to = moves ? c->wire->buffer : task->buffer;
    TRY(wire_format_decode(&c->wire->format, bytes, length, to, count));
    if (offered)
        TRY(acknowledge(c, task));
    if (!reduces)
        return task_finish(c, task);
    task->data = task->buffer;
    task->bytes = count * c->size;
    if (moves)
        memcpy(task->buffer, to, task->bytes);
    operand_arrived(c, task);
    return STATUS_OK;
}

/* Receive an eager segment. A reduction that can run at once reads it directly from the message. */
static enum status deliver(struct collective *c, struct task *task, const void *payload, size_t bytes)
{
    if (!length_fits(c, task, bytes))
        return wrong_length(c, task, bytes);
    if (device_carries(c, &task->action))
        return device_deliver(c, task, payload, bytes);
    if (decodes_at_once(c, &task->action))
        return decode(c, task, payload, bytes, false);
    if (task->action.op.kind == OP_RECV) {
        copy_bytes(span_write(c, &task->action.dst), payload, bytes);
        return task_finish(c, task);
    }
    task->data = payload;
    task->transient = true;
    TAILQ_INSERT_TAIL(&c->calls->transient, task, entry);
    operand_arrived(c, task);
    return STATUS_OK;
}

/* Receive a segment from shared memory. `payload` holds its location, as a struct offer. */
static enum status take_offer(struct collective *c, struct task *task, const void *payload, size_t bytes)
{
    struct offer offer;
    const void *data = nullptr;
    if (bytes != sizeof offer)
        return fail(STATUS_FORMAT, "%s: malformed shared-memory address (%zu bytes) from rank %s", c->name, bytes,
                    peer_name(c->mail, task->peer).text);
    memcpy(&offer, payload, sizeof offer);
    if (!length_fits(c, task, (size_t)offer.bytes))
        return wrong_length(c, task, (size_t)offer.bytes);
    const enum status mapped = node_map(c->mail->node, task->peer, &offer.ref, (size_t)offer.bytes, &data);
    if (mapped == STATUS_UNAVAILABLE && device_carries(c, &task->action))
        return device_refuse_offer(c, task);
    TRY(mapped);
    if (device_carries(c, &task->action)) {
        const bool from_device = node_is_device(c->mail->node, task->peer, &offer.ref);
        if (!from_device || is_encoded(c, &task->action) || task->action.op.kind != OP_RECV_REDUCE)
            return device_take_offer(c, task, data, from_device);
    }
    if (decodes_at_once(c, &task->action))
        return decode(c, task, data, (size_t)offer.bytes, true);
    task->data = data;
    if (task->action.op.kind != OP_RECV) { /* the reduction will read the sender's memory directly */
        task->borrowed = true;
        TAILQ_INSERT_TAIL(&c->borrowed, task, entry);
        operand_arrived(c, task);
        return STATUS_OK;
    }
    copy_bytes(span_write(c, &task->action.dst), data, task->bytes);
    TRY(acknowledge(c, task));
    return task_finish(c, task);
}

static enum status received(struct collective *c, struct task *task, uint8_t class, const void *payload, size_t bytes)
{
    if (task->kind == TASK_EXPECT && class == WIRE_EAGER)
        return deliver(c, task, payload, bytes);
    if (task->kind == TASK_EXPECT && class == WIRE_OFFER && is_near(c->mail, task->peer))
        return take_offer(c, task, payload, bytes);
    return fail(STATUS_FORMAT, "%s: unexpected message from rank %s", c->name, peer_name(c->mail, task->peer).text);
}

enum status executor_copy_transient(struct calls *calls)
{
    while (!TAILQ_EMPTY(&calls->transient)) {
        struct task *task = TAILQ_FIRST(&calls->transient);
        transient_remove(calls, task);
        TRY(copy_to_bounce(&calls->mail, task));
    }
    return STATUS_OK;
}

static enum status copy_borrowed(struct collective *c, struct task *task)
{
    TAILQ_REMOVE(&c->borrowed, task, entry);
    task->borrowed = false;
    if (c->on_device)
        return device_copy_borrowed(c, task);
    TRY(copy_to_bounce(c->mail, task));
    return acknowledge(c, task);
}

enum status executor_copy_borrowed(struct calls *calls)
{
    for (struct team *team = calls->teams; team != nullptr; team = team->next)
        for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry))
            /* Wait while the device is busy: the reduction might then become ready and make copying unnecessary. */
            while (!TAILQ_EMPTY(&c->borrowed) && !(c->on_device && calls->link->waiting > 0))
                TRY(copy_borrowed(c, TAILQ_FIRST(&c->borrowed)));
    return STATUS_OK;
}

/* Prevent a deadlock when two workers swap and reduce the same range. Each would wait for the other to read the range
 * before overwriting it. To break the cycle, copy the peer's data and acknowledge at once. */
static enum status copy_crossed(struct collective *c)
{
    for (struct task *task = TAILQ_FIRST(&c->borrowed); task != nullptr;) {
        struct task *next = TAILQ_NEXT(task, entry);
        const unsigned char *dst = span_write(c, &task->action.dst);
        for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr; sent = TAILQ_NEXT(sent, entry)) {
            if (!overlap(dst, task->action.dst.count * c->size, sent->data, sent->bytes))
                continue;
            TRY(copy_borrowed(c, task));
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
        TRY(small_take(c->mail, &task->buffer));
        memcpy(task->buffer, payload, header->bytes);
    }
    task->class = header->class;
    task->bytes = header->bytes;
    task->peer = header->source;
    task->action.op.lane = header->lane;
    task->action.sequence = header->sequence;
    table_add(c, task);
    return STATUS_OK;
}

/* Encode a segment. Its position in the vector seeds random-k. */
static size_t encode_segment(const struct collective *c, const struct action *send, void *bytes)
{
    const size_t offset = slices_position(c->running, send);
    const float *values = (const void *)span_read(c, &send->src);
    if (is_paged(send))
        return wire_pages_send(&c->pages, send, offset, values, bytes);
    return wire_state_encode(c->wire, values, offset, send->src.count, bytes);
}

/* Replace the task's data with an encoded copy. */
static enum status encode(struct collective *c, struct task *task)
{
    TRY(bounce_take(c->mail, &task->buffer));
    task->bytes = encode_segment(c, &task->action, task->buffer);
    task->data = task->buffer;
    c->traffic.bytes_sent += task->bytes;
    return STATUS_OK;
}

enum status send_offer(struct collective *c, struct task *task, const struct arena_ref *ref)
{
    const struct offer offer = {.ref = *ref, .bytes = task->bytes};
    TAILQ_INSERT_TAIL(&c->offers, task, entry);
    table_add(c, task);
    return mail_send_for(c->mail, &c->owner, task->peer, WIRE_OFFER, &task->action, &offer, sizeof offer);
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
        copies += sent->buffer != nullptr && is_on(sent, task->peer, task->action.op.lane);
    return copies < c->calls->window;
}

/* Return the copy that another peer is getting of the same data, or NULL. */
static void *find_copy(const struct collective *c, const struct task *task)
{
    const struct span *src = &task->action.src;
    for (const struct task *sent = TAILQ_FIRST(&c->offers); sent != nullptr; sent = TAILQ_NEXT(sent, entry))
        if (sent->buffer != nullptr && !is_paged(&sent->action) && sent->writes == task->writes &&
            sent->action.src.storage == src->storage && sent->action.src.offset == src->offset &&
            sent->action.src.count == src->count)
            return sent->buffer;
    return nullptr;
}

static enum status copy_segment(struct collective *c, struct task *task)
{
    task->buffer = find_copy(c, task);
    if (task->buffer == nullptr) {
        TRY(bounce_take(c->mail, &task->buffer));
        copy_for_neighbour(&c->calls->copy_costs, task->buffer, task->data, task->bytes);
    }
    task->data = task->buffer;
    return STATUS_OK;
}

/* Copy the segment to shared memory and send its location to the peer. The send counts as complete at once, because its
 * source is no longer needed. */
static enum status offer_copy(struct collective *c, struct task *task)
{
    struct arena_ref ref;
    TRY(is_encoded(c, &task->action) ? encode(c, task) : copy_segment(c, task));
    if (!node_locate(c->mail->node, task->data, task->bytes, &ref))
        return fail(STATUS_INTERNAL, "node memory: a send buffer is not in shared memory");
    slices_complete(c->running, &task->action);
    return send_offer(c, task, &ref);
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
    const bool copied = task->buffer != nullptr;
    offer_remove(c, task);
    if (device_carries(c, &task->action)) {
        device_acknowledged(c, task);
        return STATUS_OK;
    }
    const int peer = task->peer;
    const uint16_t lane = task->action.op.lane;
    if (!copied)
        slices_complete(c->running, &task->action);
    task_give(c->mail, task); /* free the buffer first, so that the next copy reuses it while it is in the CPU cache */
    return copied ? copy_next(c, peer, lane) : STATUS_OK;
}

static enum status granted(struct collective *c, struct task *task)
{
    if (task->kind == TASK_OFFER && device_carries(c, &task->action)) {
        TAILQ_REMOVE(&c->offers, task, entry);
        return device_refused(c, task);
    }
    if (task->kind != TASK_SEND)
        return fail(STATUS_FORMAT, "%s: duplicate clear-to-send message from rank %s", c->name,
                    peer_name(c->mail, task->peer).text);
    if (device_carries(c, &task->action))
        return device_granted(c, task);
    if (is_encoded(c, &task->action))
        TRY(encode(c, task));
    return task_submit(c->mail, task);
}

/* The bytes of the piece that begins at this byte of a swapped vector. */
static size_t piece_at(const struct collective *c, size_t at)
{
    const size_t left = c->count * c->size - at;
    return left < c->exchange_piece ? left : c->exchange_piece;
}

/* Start the fast path for two workers: each sends its whole small vector to the other. Sending must come first, because
 * an in-place sum overwrites the input. */
static enum status start_exchange(struct collective *c)
{
    const size_t bytes = c->count * c->size;
    const unsigned char *input = c->input;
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
    kernel_reduce(c->dtype, c->op, (unsigned char *)c->output + at, (const unsigned char *)c->input + at, payload,
                  bytes / c->size, divisor_of(c, &c->addition));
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

enum status new_task(struct collective *c, enum task_kind kind, const struct action *action, struct task **task)
{
    TRY(task_take(c->mail, kind, task));
    (*task)->owner = &c->owner;
    (*task)->action = *action;
    (*task)->peer = c->team->ranks[action->op.peer];
    return STATUS_OK;
}

/* Let the peer read the segment directly from the vector if possible, otherwise from a bounce buffer. */
static enum status start_offer(struct collective *c, struct task *task)
{
    struct arena_ref ref;
    if (!is_encoded(c, &task->action) && !c->copies && node_locate(c->mail->node, task->data, task->bytes, &ref))
        return send_offer(c, task, &ref);
    if (may_copy(c, task))
        return offer_copy(c, task);
    TAILQ_INSERT_TAIL(&c->uncopied, task, entry);
    return STATUS_OK;
}

enum status await_grant(struct collective *c, struct task *task)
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

enum status start_send(struct collective *c, const struct action *action)
{
    struct task *task = nullptr;
    const void *data = span_read(c, &action->src);
    const int peer = c->team->ranks[action->op.peer];
    size_t bytes = most_bytes(c, action);
    c->traffic.messages_sent += action->first;
    if (is_eager(c, peer, bytes)) {
        if (is_encoded(c, action)) {
            bytes = encode_segment(c, action, c->wire->buffer);
            data = c->wire->buffer;
        }
        c->traffic.bytes_sent += bytes;
        TRY(mail_send_for(c->mail, &c->owner, peer, WIRE_EAGER, action, data, bytes));
        slices_complete(c->running, action); /* mail_send_for() copied the data, so the source is free again */
        return STATUS_OK;
    }
    if (!is_encoded(c, action))
        c->traffic.bytes_sent += bytes;
    const bool offers = is_near(c->mail, peer);
    TRY(new_task(c, offers ? TASK_OFFER : TASK_SEND, action, &task));
    task->data = data;
    task->bytes = bytes;
    task->writes = c->writes;
    return offers ? start_offer(c, task) : await_grant(c, task);
}

static enum status start_expecting(struct collective *c, struct task *task)
{
    struct task *early = table_take(c, false, task->peer, task->action.op.lane, task->action.sequence);
    if (early == nullptr) {
        table_add(c, task);
        return STATUS_OK;
    }
    enum status status = received(c, task, early->class, early->buffer, early->bytes);
    if (status >= 0 && task->transient) { /* the data is still in `early`, which is recycled below */
        transient_remove(c->calls, task);
        status = copy_to_bounce(c->mail, task);
    }
    task_give(c->mail, early);
    return status;
}

/* A reduction that first writes a part of the output takes its other operand from the input. Nothing else uses that part
 * before, so it can hold the received data. This keeps bounce buffers out of the cache. */
static bool receives_in_destination(const struct collective *c, const struct action *action)
{
    return !is_encoded(c, action) && (action->op.kind == OP_RECV || action->operand.storage == STORAGE_INPUT);
}

static enum status start_post(struct collective *c, const struct action *action)
{
    struct task *task = nullptr;
    const size_t bytes = most_bytes(c, action);
    const int peer = c->team->ranks[action->op.peer];
    const bool expect = is_near(c->mail, peer) || is_eager(c, peer, bytes);
    TRY(new_task(c, expect ? TASK_EXPECT : TASK_RECEIVE, action, &task));
    task->bytes = bytes;
    if (device_carries(c, action) && expect && !is_eager(c, peer, bytes) && !c->link->shares)
        TRY(mail_grant(c->mail, task)); /* ask the neighbour to stage the segment in pinned memory */
    if (expect)
        return start_expecting(c, task);
    if (device_carries(c, action)) {
        TRY(device_buffer_take(c->link, SHELF_STAGING, &task->staging));
        task->data = task->staging->memory;
    } else if (receives_in_destination(c, action)) {
        task->data = span_write(c, &action->dst);
    } else {
        TRY(bounce_take(c->mail, &task->buffer));
        task->data = task->buffer;
    }
    return task_submit(c->mail, task);
}

static enum status start_action(struct collective *c, struct chain *chain, const struct action *action)
{
    c->writes += action->kind == ACTION_POST ? action->op.kind == OP_RECV : action->kind != ACTION_SEND;
    if (action->kind == ACTION_REDUCE)
        return add_reduce(c, chain, action);
    if (action->kind == ACTION_LOCAL)
        return do_local(c, chain, action);
    TRY(chain_close(c, chain));
    if (action->kind != ACTION_SEND)
        return start_post(c, action);
    if (device_carries(c, action))
        return device_start_send(c, action);
    const bool needs_device_values = c->on_device && (action->op.coding & CODING_KEEPS) == 0;
    return needs_device_values ? device_fetch(c, action) : start_send(c, action);
}

/* Get the next operation to start. Returns STATUS_AGAIN while too many tasks are waiting for the device. */
static enum status next_action(struct collective *c, struct action *action)
{
    if (c->on_device && device_is_behind(c))
        return STATUS_AGAIN;
    return slices_next(c->running, action);
}

static enum status start_all(struct collective *c, bool *moved)
{
    struct chain chain; /* left uninitialised, because zeroing this large struct on every call is slow */
    struct action action;
    chain.open = false;
    enum status status = next_action(c, &action);
    while (status == STATUS_OK) {
        *moved = true;
        TRY(start_action(c, &chain, &action));
        status = next_action(c, &action);
    }
    return status < 0 ? status : chain_close(c, &chain);
}

/* Returns STATUS_OK if the run is complete, otherwise STATUS_AGAIN. */
static enum status is_over(struct collective *c)
{
    if (c->exchanges)
        return collective_has_exchanged(c) && c->owner.outgoing == 0 ? STATUS_OK : STATUS_AGAIN;
    if (c->relay.state != RELAY_OFF)
        return relay_is_complete(c) && c->owner.outgoing == 0 ? STATUS_OK : STATUS_AGAIN;
    if (!slices_finished(c->running) || c->hellos > 0 || c->owner.outgoing > 0 || !TAILQ_EMPTY(&c->offers))
        return STATUS_AGAIN;
    return c->on_device ? device_close(c) : STATUS_OK;
}

static void finish(struct collective *c)
{
    c->traffic.finished_ns = clock_ns();
    if (c->chooses)
        copy_trial_record(&c->trial[c->input == c->output], c->traffic.finished_ns - c->traffic.started_ns);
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
    if (c->held || c->gate != nullptr)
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
    for (struct early **at = &c->team->early[c->owner.epoch % EARLY_LISTS]; *at != nullptr && c->running != nullptr;) {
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
    const size_t bytes = c->count * c->size;
    const bool guess = bytes <= COPIED_MOST || !node_locate(c->mail->node, c->input, bytes, &ref);
    return copy_trial_choose(&c->trial[c->input == c->output], guess);
}

static enum status start_schedule(struct collective *c, bool *moved)
{
    c->traffic.started_ns = clock_ns();
    c->held = c->in_flight > 0 && !c->relay.possible;
    if (c->on_device)
        TRY(device_start(c));
    c->copies = c->chooses && prefers_copies(c);
    TRY(c->relay.possible ? relay_start(c, c->copies) : send_hellos(c));
    return executor_advance(c, moved);
}

enum status executor_start(struct collective *c)
{
    bool moved = false;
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
    if (c == nullptr || c->running == nullptr) {
        task_give(&calls->mail, task);
        return STATUS_OK;
    }
    if (task->kind == TASK_SEND ? task->transfer.bytes != task->bytes : !length_fits(c, task, task->transfer.bytes))
        return fail(STATUS_FORMAT, "%s: %zu bytes were transferred to or from rank %s, but %zu were expected", c->name,
                    task->transfer.bytes, peer_name(c->mail, task->peer).text, task->bytes);
    if (device_carries(c, &task->action) && task->kind == TASK_RECEIVE)
        return device_received(c, task);
    if (device_carries(c, &task->action)) { /* send_staged() has already marked this send as complete */
        c->owner.outgoing--;
        task_give(&calls->mail, task);
        return STATUS_OK;
    }
    if (task->kind == TASK_RECEIVE && decodes_at_once(c, &task->action))
        return decode(c, task, task->buffer, task->transfer.bytes, false);
    if (task->kind == TASK_RECEIVE && task->action.op.kind == OP_RECV_REDUCE) {
        operand_arrived(c, task);
        return STATUS_OK;
    }
    return task_finish(c, task);
}
