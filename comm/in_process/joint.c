/* joint.c - the workers take turns, and each one runs until it needs a message.
 *
 * A small or compressed send copies its data and completes at once. A large send lends its data instead: the receiver
 * reads the sender's vector, and the send completes then. If such sends wait for each other, as in an exchange in place,
 * their data is copied one segment at a time. */
#include "comm/in_process/joint.h"

#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "algos/interpreter/rounding.h"
#include "comm/engine/apply.h"
#include "comm/engine/host.h"

enum { WINDOW = 4, LOOKAHEAD = 4 }; /* These affect only the order of independent operations. */
constexpr int SMALL_PART = 4;       /* Less than this part of a full segment is cheaper to copy than to wait for. */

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

struct joint {
    const struct joint_request *request;
    int workers;
    struct wire_state *wire; /* shared by all parties; NULL without compression */
    struct host_engine host;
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

/* ---- local operations ---- */

/* `parcel` holds the operand, or is NULL for a local one. */
static enum status reduce(struct party *party, const struct action *action, struct parcel *parcel)
{
    struct batch batch; /* left uninitialised, because it is large */
    batch.terms = 0;
    TRY(batch_add(&party->work, &batch, action, parcel));
    return batch_post(&party->work, &batch);
}

/* The parties share the wire format's state, but each has its own residuals and losses. */
static enum status run_local(const struct joint *joint, struct party *party, const struct action *action)
{
    struct wire_state *wire = joint->wire;
    if (wire != nullptr && wire->residual != nullptr)
        wire->residual = party->member->residual + joint->request->offset;
    if (action->op.kind == OP_REDUCE)
        TRY(reduce(party, action, nullptr));
    else
        TRY(apply_local(&party->work, &(struct parcel){.action = action}));
    if (wire != nullptr)
        take_losses(wire, &party->member->wire);
    party->writes++;
    slices_complete(party->work.running, action);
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

static enum status make_payload(const struct joint *joint, struct party *party, const struct action *send,
                                struct payload **out)
{
    struct wire_state *wire = joint->wire;
    const size_t count = send->src.count;
    const size_t bytes = action_is_paged(send) ? work_most_bytes(&party->work, send) : count * sizeof(float);
    struct payload *payload = *out = malloc(sizeof *payload + bytes);
    if (payload == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: a message needs %zu bytes", bytes);
    *payload = (struct payload){
        .source = send->src, .writes = party->writes, .is_paged = action_is_paged(send), .bytes = bytes};
    LIST_INSERT_HEAD(&party->payloads, payload, entry);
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

static enum status copy_message(const struct joint *joint, struct party *sender, struct message *message)
{
    struct payload *payload = find_payload(sender, &message->send);
    if (payload == nullptr)
        TRY(make_payload(joint, sender, &message->send, &payload));
    payload->readers++;
    message->payload = payload;
    codec_statistics_add(&sender->member->wire, &payload->losses);
    complete_send(sender, message, payload->bytes);
    return STATUS_OK;
}

/* `data` is in pages if the message is, and otherwise already decoded. */
static enum status store(struct party *party, const struct action *action, const void *data)
{
    struct work *work = &party->work;
    struct parcel parcel = {.action = action, .data = data, .is_coded = action_is_paged(action)};
    if (action->kind == ACTION_REDUCE)
        return reduce(party, action, &parcel);
    if (parcel.is_coded)
        return work->engine->ops->unpack(work, &parcel, data, work_most_bytes(work, action), ORIGIN_TRANSIENT);
    memcpy(work_write(work, &action->dst), data, action->dst.count * sizeof(float));
    return STATUS_OK;
}

/* Store or reduce a message that has arrived, and free it. */
static enum status consume(const struct joint *joint, struct party *party, const struct action *action)
{
    struct message **at = find_message(party, action->op.peer, action), *message = *at;
    if (message == nullptr)
        return fail(STATUS_INTERNAL, "the operand of a reduction is missing");
    struct party *sender = &joint->party[action->op.peer];
    struct payload *payload = message->payload;
    const void *lent = work_read(&sender->work, &message->send.src);
    const size_t bytes = action->dst.count * sizeof(float);
    TRY(store(party, action, payload != nullptr ? payload->value : lent));
    party->writes++;
    slices_complete(party->work.running, action);
    if (payload == nullptr) {
        complete_send(sender, message, bytes);
    } else if (--payload->readers == 0) {
        LIST_REMOVE(payload, entry);
        free(payload);
    }
    *at = message->next;
    free(message);
    return STATUS_OK;
}

/* Complete the receive of a message that is both sent and posted. */
static enum status deliver(const struct joint *joint, const struct message *message)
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

static enum status run_send(const struct joint *joint, struct party *party, const struct action *action)
{
    struct message *message;
    TRY(open_message(&joint->party[action->op.peer], (int)(party - joint->party), action, &message));
    message->send = *action;
    message->sent = true;
    TAILQ_INSERT_TAIL(&party->loans, message, loan);
    if (work_encodes(&party->work, action) || action->src.count < joint->least_lent)
        TRY(copy_message(joint, party, message));
    return message->posted ? deliver(joint, message) : STATUS_OK;
}

static enum status run_post(const struct joint *joint, struct party *party, const struct action *action)
{
    struct message *message;
    TRY(open_message(party, action->op.peer, action, &message));
    message->receive = *action;
    message->posted = true;
    return message->sent ? deliver(joint, message) : STATUS_OK;
}

/* ---- running ---- */

static enum status advance(const struct joint *joint, struct party *party, bool *moved)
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
static enum status recall_loans(const struct joint *joint, bool *moved)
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

static enum status run_all(const struct joint *joint)
{
    for (bool moved = true; moved;) {
        moved = false;
        for (int r = 0; r < joint->workers; r++)
            TRY(advance(joint, &joint->party[r], &moved));
        if (!moved)
            TRY(recall_loans(joint, &moved));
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
        memcpy(party->member->sent + joint->request->offset, vector, count * sizeof(float));
    work_use(&party->work, vector, vector);
    return apply_begin(&party->work);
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
        party->work = (struct work){.engine = &joint->host.engine,
                                    .count = request->count,
                                    .size = sizeof(float),
                                    .dtype = DTYPE_F32,
                                    .op = collective->op,
                                    .wire = joint->wire,
                                    .links = party->member->links};
        work_fit(&party->work, shape);
        float *planes;
        TRY(NEW_IN(&joint->memory, party->inbox, (size_t)joint->workers));
        TRY(NEW_IN(&joint->memory, planes, scratch / sizeof(float)));
        party->work.scratch = planes;
        if (joint->wire != nullptr && wire_format_has_pages(&joint->wire->format))
            TRY(wire_state_open_pages(joint->wire, collective, scratch / sizeof(float), &party->work.pages));
        TRY(slices_create(shape, r, &params, slice, &party->work.running));
        TRY(prepare_input(joint, party, slice));
    }
    return STATUS_OK;
}

static enum status open_joint(struct joint *joint)
{
    const struct joint_request *request = joint->request;
    const size_t segment = request->encoding.segment > 0 ? request->encoding.segment : DEFAULT_SEGMENT;
    const bool mixes = (request->shape->algorithm->traits & TRAIT_MIXING) != 0;
    const struct wire_request collective = {.shape = request->shape,
                                            .count = request->count,
                                            .dtype = DTYPE_F32,
                                            .op = mixes ? REDUCE_SUM : REDUCE_AVG,
                                            .wire = request->encoding.wire,
                                            .compressed = request->member[0].sent != nullptr,
                                            .residual = request->member[0].residual};
    TRY(wire_state_create(&collective, ROUNDING_ALL_RANKS, segment, &joint->wire));
    if (joint->wire == nullptr)
        return open_parties(joint, &collective, request->shape, segment / sizeof(float));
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
    host_engine_init(&joint.host, nullptr);
    enum status status = open_joint(&joint);
    if (status >= 0)
        status = run_all(&joint);
    for (int r = 0; joint.party != nullptr && r < joint.workers; r++)
        close_party(&joint.party[r], joint.workers);
    wire_state_destroy(joint.wire);
    region_release(&joint.memory);
    return status;
}
