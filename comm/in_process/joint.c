/* joint.c - the workers take turns, and each one runs until it needs a message.
 *
 * A small or compressed send copies its data and completes at once. A large send lends its data instead: the receiver
 * reads the sender's vector, and the send completes then. If such sends wait for each other, as in an exchange in place,
 * their data is copied one segment at a time.
 *
 * On a GPU, all workers share one engine, whose stream orders their work. Only pages pass through the host, as their
 * encoded bytes. The workers go on as far as they can before the host waits for those, so that they share kernels. */
#include "comm/in_process/joint.h"

#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "algos/interpreter/rounding.h"
#include "base/clock.h"
#include "comm/engine/apply.h"
#include "comm/engine/host.h"
#include "comm/in_process/space.h"
#include "comm/machine/idle.h"

enum { WINDOW = 4, LOOKAHEAD = 4 }; /* These affect only the order of independent operations. */
constexpr int SMALL_PART = 4;       /* Less than this part of a full segment is cheaper to copy than to wait for. */
constexpr int ERRANDS_MOST = 96;    /* Each holds a segment of pinned memory. */
constexpr double DEADLINE_S = 30;   /* of a wait for the GPU */
constexpr uint64_t POLL_NS = 20000;
constexpr int YIELDS = 1000;
constexpr size_t SCRATCH_ALIGNMENT = 256;

/* A sent segment, as its receivers decode it, or its bytes if it is encoded in pages. Sends of the same data share it,
 * so a broadcast needs only one copy. */
struct payload {
    LIST_ENTRY(payload) entry;
    struct span source;
    uint64_t writes; /* the sender's party.writes at the time of the copy */
    int readers;
    bool is_paged;
    size_t bytes; /* on the wire */
    struct codec_statistics losses;
    struct device_buffer *slot; /* replaces `value` for the values of a GPU */
    float value[];
};

/* A segment whose send or receive has started. */
struct message {
    struct message *next;
    TAILQ_ENTRY(message) loan;
    uint64_t sequence;
    unsigned lane;
    bool sent, posted;
    struct action send, receive;
    struct payload *payload; /* NULL until it is sent, and while its data is lent */
};

struct party {
    struct joint_member *member;
    struct work work;
    uint64_t writes;               /* counts the operations that changed its data */
    LIST_HEAD(, payload) payloads; /* sent and still unread, newest first */
    TAILQ_HEAD(, message) loans;   /* its sends that have lent their data, oldest first */
    struct message **inbox;        /* one list for each sender */
};

/* Work that a GPU finishes later, and what follows it. */
struct errand {
    struct parcel parcel; /* must be first */
    struct action action;
    struct party *party;
    enum sequel_step { THEN_RELEASE, THEN_COMPLETE, THEN_SEND } step;
    struct errand *next_free;
};

struct joint {
    const struct joint_request *request;
    int workers;
    struct wire_state *wire; /* shared by all parties; NULL without compression */
    struct host_engine host;
    struct engine *engine;
    struct errand *free;
    size_t least_lent; /* elements */
    struct party *party;
    struct region memory;
};

/* Move the losses of the latest encoding to `sum`. */
static void take_losses(struct wire_state *wire, struct codec_statistics *sum)
{
    codec_statistics_add(sum, &wire->statistics);
    wire->statistics = (struct codec_statistics){};
}

/* Take over a parcel whose work has just returned STATUS_AGAIN. */
static enum status defer(struct joint *joint, struct party *party, struct parcel parcel, enum sequel_step step)
{
    struct errand *errand = joint->free;
    if (errand != nullptr)
        joint->free = errand->next_free;
    else
        TRY(NEW_IN(&joint->memory, errand, 1));
    *errand = (struct errand){.parcel = parcel, .party = party, .step = step};
    if (parcel.action != nullptr)
        errand->action = *parcel.action;
    errand->parcel.work = &party->work;
    errand->parcel.action = &errand->action;
    return joint->engine->ops->watch(joint->engine, &errand->parcel);
}

static void release(const struct joint *joint, struct parcel *parcel)
{
    if (joint->engine->ops->release != nullptr)
        joint->engine->ops->release(joint->engine, parcel);
}

/* ---- local operations ---- */

/* `parcel` holds the operand, or is NULL for a local one. */
static enum status reduce(struct party *party, const struct action *action, struct parcel *parcel)
{
    struct batch batch; /* left uninitialised, because it is large */
    batch.terms = 0;
    TRY(batch_add(&party->work, &batch, action, parcel));
    return batch_post(&party->work, &batch);
}

/* The caller has performed the action, which has changed the party's data. */
static void complete_write(struct party *party, const struct action *action)
{
    party->writes++;
    slices_complete(party->work.running, action);
}

/* The parties share the wire format's state, but each has its own residuals and losses. */
static enum status run_local(struct joint *joint, struct party *party, const struct action *action)
{
    struct wire_state *wire = joint->wire;
    if (wire != nullptr && wire->residual != nullptr)
        wire->residual = party->member->residual + joint->request->offset;
    struct parcel parcel = {.action = action};
    const bool reduces = action->op.kind == OP_REDUCE;
    const enum status posted = reduces ? reduce(party, action, nullptr) : apply_local(&party->work, &parcel);
    TRY(posted);
    if (posted == STATUS_AGAIN && !reduces)
        return defer(joint, party, parcel, THEN_COMPLETE);
    if (wire != nullptr)
        take_losses(wire, &party->member->wire);
    complete_write(party, action);
    return STATUS_OK;
}

/* ---- messages ---- */

static bool is_same_span(const struct span *a, const struct span *b)
{
    return a->storage == b->storage && a->offset == b->offset && a->count == b->count;
}

static struct payload *find_payload(const struct party *party, const struct action *send)
{
    struct payload *at = LIST_FIRST(&party->payloads);
    for (; at != nullptr && at->writes == party->writes; at = LIST_NEXT(at, entry))
        if (is_same_span(&at->source, &send->src) && at->is_paged == action_is_paged(send))
            return at;
    return nullptr;
}

static enum status new_payload(struct party *party, const struct action *send, size_t bytes, struct payload **out)
{
    struct payload *payload = *out = malloc(sizeof *payload + bytes);
    if (payload == nullptr) {
        (void)fail(STATUS_NO_MEMORY, "out of memory: a message needs %zu bytes", bytes);
        return STATUS_NO_MEMORY; /* The static analyzer does not know what fail() returns. */
    }
    *payload = (struct payload){.source = send->src,
                                .writes = party->writes,
                                .is_paged = action_is_paged(send),
                                .bytes = work_most_bytes(&party->work, send)};
    LIST_INSERT_HEAD(&party->payloads, payload, entry);
    return STATUS_OK;
}

static enum status copy_on_host(const struct joint *joint, struct party *party, const struct action *send,
                                struct payload **out)
{
    struct wire_state *wire = joint->wire;
    const size_t count = send->src.count;
    const size_t bytes = action_is_paged(send) ? work_most_bytes(&party->work, send) : count * sizeof(float);
    TRY(new_payload(party, send, bytes, out));
    struct payload *payload = *out;
    if (!work_encodes(&party->work, send)) {
        memcpy(payload->value, work_read(&party->work, &send->src), bytes);
        return STATUS_OK;
    }
    payload->bytes = host_encode(&party->work, send, payload->is_paged ? (void *)payload->value : wire->buffer);
    take_losses(wire, &payload->losses);
    if (payload->is_paged)
        return STATUS_OK;
    return wire_format_decode(&wire->format, wire->buffer, payload->bytes, payload->value, count);
}

/* A 16-bit format rounds the copy, as if that were a worker's scratch memory. */
static enum status copy_on_gpu(const struct joint *joint, struct party *party, const struct action *send,
                               struct payload **out)
{
    const struct span values = {.storage = STORAGE_SCRATCH, .count = send->src.count};
    const struct action rounding = {.kind = ACTION_LOCAL, .dst = values, .operand = values};
    struct work copy = party->work;
    TRY(new_payload(party, send, 0, out));
    TRY(device_buffer_take(joint->request->space->link, SHELF_SLOT, &(*out)->slot));
    copy.scratch = (*out)->slot->memory;
    TRY(joint->engine->ops->copy(&copy, copy.scratch, work_read(&party->work, &send->src), values.count));
    return work_encodes(&copy, send) ? joint->engine->ops->round(&copy, &(struct parcel){.action = &rounding})
                                     : STATUS_OK;
}

static enum status drop_payload(const struct joint *joint, struct payload *payload)
{
    struct device_buffer *slot = payload->slot;
    struct device_mark *last_use;
    LIST_REMOVE(payload, entry);
    free(payload);
    if (slot == nullptr)
        return STATUS_OK;
    TRY(device_mark_take(joint->request->space->link, SIDE_WORK, &last_use));
    device_buffer_give(joint->request->space->link, slot, last_use);
    return STATUS_OK;
}

/* Return the link to the action's message, or the end of the list. */
static struct message **find_message(const struct party *receiver, int sender, const struct action *action)
{
    struct message **at = &receiver->inbox[sender];
    while (*at != nullptr && ((*at)->sequence != action->sequence || (*at)->lane != action->op.lane))
        at = &(*at)->next;
    return at;
}

/* Find the action's message. The first of a send and its receive creates it. */
static enum status open_message(const struct party *receiver, int sender, const struct action *action,
                                struct message **message)
{
    struct message **at = find_message(receiver, sender, action);
    if (*at == nullptr) {
        TRY(NEW(*at, 1));
        (*at)->sequence = action->sequence;
        (*at)->lane = action->op.lane;
    }
    *message = *at;
    return STATUS_OK;
}

/* The message no longer needs the sender's data. `bytes` is its size on the wire. */
static void complete_send(struct party *sender, struct message *message, size_t bytes)
{
    TAILQ_REMOVE(&sender->loans, message, loan);
    sender->member->bytes_sent += bytes;
    slices_complete(sender->work.running, &message->send);
}

static void send_payload(struct party *sender, struct message *message, struct payload *payload)
{
    payload->readers++;
    message->payload = payload;
    codec_statistics_add(&sender->member->wire, &payload->losses);
    complete_send(sender, message, payload->bytes);
}

static enum status copy_message(const struct joint *joint, struct party *sender, struct message *message)
{
    struct payload *payload = find_payload(sender, &message->send);
    if (payload == nullptr)
        TRY((joint->request->space != nullptr ? copy_on_gpu : copy_on_host)(joint, sender, &message->send, &payload));
    send_payload(sender, message, payload);
    return STATUS_OK;
}

/* An engine that reads the pages later has copied them to memory of its own. */
static enum status store_pages(struct joint *joint, struct party *party, const struct action *action, const void *data)
{
    struct work *work = &party->work;
    struct parcel parcel = {.action = action};
    enum status posted =
        joint->engine->ops->unpack(work, &parcel, data, work_most_bytes(work, action), ORIGIN_TRANSIENT);
    TRY(posted);
    if (posted == STATUS_AGAIN) {
        TRY(defer(joint, party, (struct parcel){.staging = parcel.staging}, THEN_RELEASE));
        parcel.staging = nullptr;
    }
    if (action->kind == ACTION_REDUCE)
        TRY(posted = reduce(party, action, &parcel));
    if (posted == STATUS_AGAIN && parcel.is_coded)
        return defer(joint, party, parcel, THEN_RELEASE);
    release(joint, &parcel);
    return STATUS_OK;
}

/* `data` is in pages if the message is, and otherwise already decoded. */
static enum status store(struct joint *joint, struct party *party, const struct action *action, const void *data)
{
    struct work *work = &party->work;
    if (action_is_paged(action))
        return store_pages(joint, party, action, data);
    if (action->kind == ACTION_REDUCE)
        return reduce(party, action, &(struct parcel){.action = action, .data = data});
    return joint->engine->ops->copy(work, work_write(work, &action->dst), data, action->dst.count);
}

static const void *payload_data(const struct payload *payload)
{
    return payload->slot != nullptr ? payload->slot->memory : payload->value;
}

/* Store or reduce a message that has arrived, and free it. */
static enum status consume(struct joint *joint, struct party *party, const struct action *action)
{
    struct message **at = find_message(party, action->op.peer, action), *message = *at;
    if (message == nullptr)
        return fail(STATUS_INTERNAL, "the operand of a reduction is missing");
    struct party *sender = &joint->party[action->op.peer];
    struct payload *payload = message->payload;
    const void *lent = work_read(&sender->work, &message->send.src);
    const size_t bytes = action->dst.count * sizeof(float);
    TRY(store(joint, party, action, payload != nullptr ? payload_data(payload) : lent));
    complete_write(party, action);
    if (payload == nullptr)
        complete_send(sender, message, bytes);
    *at = message->next;
    free(message);
    return payload != nullptr && --payload->readers == 0 ? drop_payload(joint, payload) : STATUS_OK;
}

/* Complete the receive of a message that is both sent and posted. */
static enum status deliver(struct joint *joint, const struct message *message)
{
    const struct action *send = &message->send, *receive = &message->receive;
    struct party *receiver = &joint->party[send->op.peer];
    if (send->src.count != receive->dst.count)
        return fail(STATUS_FORMAT, "rank %d sends %zu elements, but its peer expects %zu: run chorale verify",
                    receive->op.peer, send->src.count, receive->dst.count);
    if (receive->op.kind == OP_RECV)
        return consume(joint, receiver, receive);
    slices_complete(receiver->work.running, receive);
    return STATUS_OK;
}

/* `packed` holds the pages that a GPU has encoded, or is NULL. */
static enum status send_message(struct joint *joint, struct party *party, const struct action *action,
                                struct parcel *packed)
{
    struct message *message;
    struct payload *payload;
    TRY(open_message(&joint->party[action->op.peer], (int)(party - joint->party), action, &message));
    message->send = *action;
    message->sent = true;
    TAILQ_INSERT_TAIL(&party->loans, message, loan);
    if (packed != nullptr) {
        TRY(new_payload(party, action, packed->bytes, &payload));
        memcpy(payload->value, packed->data, packed->bytes);
        release(joint, packed);
        take_losses(joint->wire, &payload->losses);
        send_payload(party, message, payload);
    } else if (work_encodes(&party->work, action) || action->src.count < joint->least_lent) {
        TRY(copy_message(joint, party, message));
    }
    return message->posted ? deliver(joint, message) : STATUS_OK;
}

static enum status run_send(struct joint *joint, struct party *party, const struct action *action)
{
    if (joint->request->space == nullptr || !action_is_paged(action))
        return send_message(joint, party, action, nullptr);
    struct parcel parcel = {.action = action, .bytes = work_most_bytes(&party->work, action)};
    const enum status posted = joint->engine->ops->pack(&party->work, &parcel, READER_NETWORK);
    TRY(posted);
    return posted == STATUS_AGAIN ? defer(joint, party, parcel, THEN_SEND)
                                  : send_message(joint, party, action, &parcel);
}

static enum status run_post(struct joint *joint, struct party *party, const struct action *action)
{
    struct message *message;
    TRY(open_message(party, action->op.peer, action, &message));
    message->receive = *action;
    message->posted = true;
    return message->sent ? deliver(joint, message) : STATUS_OK;
}

/* ---- waiting for a GPU ---- */

static enum status resume(struct joint *joint, struct errand *errand)
{
    if (errand->step == THEN_SEND)
        TRY(send_message(joint, errand->party, &errand->action, &errand->parcel));
    if (errand->step == THEN_COMPLETE) {
        take_losses(joint->wire, &errand->party->member->wire);
        complete_write(errand->party, &errand->action);
    }
    release(joint, &errand->parcel);
    errand->next_free = joint->free;
    joint->free = errand;
    return STATUS_OK;
}

static enum status finish_errands(struct joint *joint)
{
    double since_s = clock_seconds();
    for (unsigned idle = 0; joint->engine->watched > 0;) {
        struct parcel *parcel;
        const enum status status = joint->engine->ops->test(joint->engine, &parcel);
        TRY(status);
        if (status == STATUS_OK) {
            TRY(resume(joint, (struct errand *)parcel));
            since_s = clock_seconds();
            idle = 0;
        } else if (clock_seconds() - since_s > DEADLINE_S) {
            return fail(STATUS_TIMEOUT, "the GPU has not finished an exchange within %g s", DEADLINE_S);
        } else if (idle_pause(&(struct idle_limits){.yields = YIELDS}, ++idle) > 0) {
            clock_sleep_ns(POLL_NS);
        }
    }
    return STATUS_OK;
}

/* ---- running ---- */

static enum status advance(struct joint *joint, struct party *party, bool *moved)
{
    struct action action;
    enum status status;
    while ((status = slices_next(party->work.running, &action)) == STATUS_OK) {
        *moved = true;
        if (action.kind == ACTION_SEND)
            TRY(run_send(joint, party, &action));
        else if (action.kind == ACTION_POST)
            TRY(run_post(joint, party, &action));
        else
            TRY(action.kind == ACTION_REDUCE ? consume(joint, party, &action) : run_local(joint, party, &action));
    }
    return status < 0 ? status : STATUS_OK;
}

/* Let each party that cannot move copy the data of its oldest loan. */
static enum status recall_loans(struct joint *joint, bool *moved)
{
    for (struct party *party = joint->party; party < joint->party + joint->workers; party++) {
        bool freed = false; /* by the copy of an earlier party */
        if (TAILQ_EMPTY(&party->loans))
            continue;
        *moved = true;
        TRY(advance(joint, party, &freed));
        if (freed)
            continue;
        TRY(copy_message(joint, party, TAILQ_FIRST(&party->loans)));
        TRY(advance(joint, party, moved));
    }
    return STATUS_OK;
}

static enum status run_all(struct joint *joint)
{
    for (bool moved = true; moved;) {
        moved = false;
        for (int r = 0; r < joint->workers; r++) {
            TRY(advance(joint, &joint->party[r], &moved));
            if (joint->engine->watched >= ERRANDS_MOST)
                TRY(finish_errands(joint));
        }
        if (!moved && joint->engine->watched > 0) {
            TRY(finish_errands(joint));
            moved = true;
        } else if (!moved) {
            TRY(recall_loans(joint, &moved));
        }
    }
    if (joint->engine->ops->finish != nullptr) {
        TRY(joint->engine->ops->finish(&joint->party->work));
        TRY(defer(joint, joint->party, (struct parcel){}, THEN_RELEASE));
        TRY(finish_errands(joint));
    }
    for (int r = 0; r < joint->workers; r++)
        if (!slices_finished(joint->party[r].work.running) || !LIST_EMPTY(&joint->party[r].payloads))
            return fail(STATUS_FORMAT, "a send or receive of rank %d never completes: run chorale verify", r);
    return STATUS_OK;
}

/* Prepare the input as collective_start() and collective_start_compressed() do. */
static enum status prepare_input(const struct joint *joint, struct party *party, size_t slice)
{
    const size_t count = joint->request->count;
    float *vector = party->member->vector + joint->request->offset;
    if (party->member->sent != nullptr && joint->wire != nullptr) {
        TRY(wire_state_round_all(joint->wire, vector, vector, count, slice));
        take_losses(joint->wire, &party->member->wire);
    }
    if (party->member->sent != nullptr)
        TRY(joint->engine->ops->copy(&party->work, party->member->sent + joint->request->offset, vector, count));
    work_use(&party->work, vector, vector);
    return apply_begin(&party->work);
}

/* Give each party `bytes` of scratch memory. */
static enum status open_scratch(struct joint *joint, size_t bytes)
{
    const size_t each = (bytes + SCRATCH_ALIGNMENT - 1) / SCRATCH_ALIGNMENT * SCRATCH_ALIGNMENT;
    void *all = nullptr;
    if (joint->request->space != nullptr)
        TRY(space_scratch(joint->request->space, each * (size_t)joint->workers, &all));
    for (size_t r = 0; r < (size_t)joint->workers && bytes > 0; r++) {
        unsigned char *own = all != nullptr ? (unsigned char *)all + r * each : nullptr;
        if (own == nullptr)
            TRY(NEW_IN(&joint->memory, own, bytes));
        joint->party[r].work.scratch = own;
    }
    return STATUS_OK;
}

static enum status open_parties(struct joint *joint, const struct wire_request *collective, const struct shape *shape,
                                size_t segment)
{
    const struct joint_request *request = joint->request;
    const struct progression_params params = {
        .count = request->count, .segment = segment, .window = WINDOW, .lookahead = LOOKAHEAD, .aliased = true};
    const size_t slice =
        slice_elements(shape, request->count, sizeof(float), request->scratch > 0 ? request->scratch : SLICES_SCRATCH);
    size_t scratch;
    joint->least_lent = segment / SMALL_PART;
    TRY(slices_scratch(shape, request->count, sizeof(float), slice, &scratch));
    TRY(NEW_IN(&joint->memory, joint->party, (size_t)joint->workers));
    for (int r = 0; r < joint->workers; r++) {
        struct party *party = &joint->party[r];
        TAILQ_INIT(&party->loans);
        party->member = &request->member[r];
        party->work = (struct work){.engine = joint->engine,
                                    .input_ready = true,
                                    .count = request->count,
                                    .size = sizeof(float),
                                    .dtype = DTYPE_F32,
                                    .op = collective->op,
                                    .wire = joint->wire,
                                    .links = party->member->links};
        work_fit(&party->work, shape);
        TRY(NEW_IN(&joint->memory, party->inbox, (size_t)joint->workers));
        if (joint->wire != nullptr && wire_format_has_pages(&joint->wire->format))
            TRY(wire_state_open_pages(joint->wire, collective, scratch / sizeof(float), &party->work.pages));
        TRY(slices_create(shape, r, &params, slice, &party->work.running));
        TRY(prepare_input(joint, party, slice));
    }
    return open_scratch(joint, scratch);
}

static size_t segment_bytes(const struct joint_request *request)
{
    if (request->space != nullptr)
        return request->space->link->request.segment_bytes;
    return request->encoding.segment > 0 ? request->encoding.segment : DEFAULT_SEGMENT;
}

static struct wire_request wire_request_of(const struct joint_request *request, bool compressed, float *residual)
{
    const bool mixes = (request->shape->algorithm->traits & TRAIT_MIXING) != 0;
    return (struct wire_request){.shape = request->shape,
                                 .count = request->count,
                                 .dtype = DTYPE_F32,
                                 .op = mixes ? REDUCE_SUM : REDUCE_AVG,
                                 .wire = request->encoding.wire,
                                 .compressed = compressed,
                                 .residual = residual};
}

static enum status open_wire(const struct joint_request *request, const struct wire_request *collective, int rank,
                             struct wire_state **wire)
{
    TRY(wire_state_create(collective, rank, segment_bytes(request), wire));
    return request->space != nullptr
               ? wire_state_check_device(*wire, collective->compressed, request->shape->algorithm->name)
               : STATUS_OK;
}

enum status joint_check(const struct joint_request *request, bool compressed)
{
    const struct wire_request collective = wire_request_of(request, compressed, nullptr);
    struct wire_state *wire = nullptr;
    const enum status status = open_wire(request, &collective, 0, &wire);
    wire_state_destroy(wire);
    return status;
}

static enum status open_joint(struct joint *joint)
{
    const struct joint_request *request = joint->request;
    const struct wire_request collective =
        wire_request_of(request, request->member[0].sent != nullptr, request->member[0].residual);
    host_engine_init(&joint->host, nullptr);
    joint->engine = request->space != nullptr ? &request->space->link->engine : &joint->host.engine;
    if (request->space != nullptr)
        TRY(space_wait(request->space));
    TRY(open_wire(request, &collective, ROUNDING_ALL_RANKS, &joint->wire));
    if (joint->wire == nullptr)
        return open_parties(joint, &collective, request->shape, segment_bytes(request) / sizeof(float));
    joint->wire->key = request->key;
    return open_parties(joint, &collective, joint->wire->shape, joint->wire->segment);
}

static void close_party(struct party *party, int workers)
{
    for (struct payload *payload = LIST_FIRST(&party->payloads), *next; payload != nullptr; payload = next) {
        next = LIST_NEXT(payload, entry);
        free(payload);
    }
    for (int r = 0; party->inbox != nullptr && r < workers; r++) {
        for (struct message *message = party->inbox[r], *next; message != nullptr; message = next) {
            next = message->next;
            free(message);
        }
    }
    slices_destroy(party->work.running);
}

enum status joint_run(const struct joint_request *request)
{
    struct joint joint = {.request = request, .workers = request->shape->workers};
    enum status status = open_joint(&joint);
    if (status >= 0)
        status = run_all(&joint);
    for (int r = 0; joint.party != nullptr && r < joint.workers; r++)
        close_party(&joint.party[r], joint.workers);
    wire_state_destroy(joint.wire);
    region_release(&joint.memory);
    return status;
}
