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
#include "comm/collective/slices.h"
#include "comm/collective/wire_state.h"
#include "comm/kernels/kernels.h"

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
    struct slices *slices;
    float *vector, *scratch;
    struct wire_pages pages;
    uint64_t writes;               /* counts the operations that changed `vector` or `scratch` */
    LIST_HEAD(, payload) payloads; /* sent and still unread, newest first */
    TAILQ_HEAD(, message) loans;   /* its sends that have lent their data, oldest first */
    struct message **inbox;        /* one list for each sender */
};

struct joint {
    const struct joint_request *request;
    int workers;
    struct wire_state *wire; /* shared by all parties; NULL without compression */
    bool mixes, scales;
    size_t least_lent; /* elements */
    struct party *party;
    struct region memory;
};

static float *place(const struct party *party, const struct span *span)
{
    return (span->storage == STORAGE_SCRATCH ? party->scratch : party->vector) + span->offset;
}

/* Move the losses of the latest encoding to `sum`. */
static void take_losses(struct wire_state *wire, struct codec_statistics *sum)
{
    codec_statistics_add(sum, &wire->statistics);
    wire->statistics = (struct codec_statistics){};
}

/* ---- local operations ---- */

static bool keeps_error(const struct joint *joint, const struct action *action)
{
    return joint->wire != nullptr && op_keeps_error(&action->op);
}

static enum status keep_error(const struct joint *joint, struct party *party, const struct action *action)
{
    float *to = place(party, &action->dst);
    return wire_state_keep_error(joint->wire, &action->op, to, to, action->dst.offset, action->dst.count);
}

/* If the op keeps the error, keep_error() has applied the weight of its destination. */
static void reduce(const struct joint *joint, struct party *party, const struct action *action, const float *term)
{
    float *to = place(party, &action->dst);
    const double own = keeps_error(joint, action) ? 1 : op_dst_weight(&action->op);
    const double divisor = joint->scales ? mean_divisor(joint->workers) : joint->workers;
    if (joint->mixes)
        kernel_axpy(DTYPE_F32, to, to, term, own, action->op.weight, action->dst.count);
    else
        kernel_reduce(DTYPE_F32, REDUCE_AVG, to, to, term, action->dst.count,
                      action->op.flags & OP_FINAL ? divisor : 1);
}

static enum status round_source(const struct joint *joint, struct party *party, const struct span *span)
{
    if (joint->wire->residual != nullptr)
        joint->wire->residual = party->member->residual + joint->request->offset;
    TRY(wire_state_round(joint->wire, place(party, span), place(party, span), span->offset, span->count));
    take_losses(joint->wire, &party->member->wire);
    return STATUS_OK;
}

static enum status round_pages(const struct joint *joint, struct party *party, const struct action *action)
{
    float *values = place(party, &action->dst);
    TRY(wire_pages_round(&party->pages, action, slices_position(party->slices, action), values, values));
    take_losses(joint->wire, &party->member->wire);
    return STATUS_OK;
}

static enum status run_local(const struct joint *joint, struct party *party, const struct action *action)
{
    float *to = place(party, &action->dst);
    if (action->op.kind == OP_COPY && action->op.coding != 0)
        wire_pages_copy(&party->pages, action);
    if (action->op.kind == OP_REDUCE)
        reduce(joint, party, action, place(party, &action->src));
    else if (action->op.kind == OP_SCALE && action->op.coding != 0)
        TRY(round_pages(joint, party, action));
    else if ((action->op.flags & OP_ROUND_SOURCE) && joint->wire != nullptr)
        TRY(round_source(joint, party, &action->dst));
    else if (keeps_error(joint, action))
        TRY(keep_error(joint, party, action));
    else if (action->op.kind == OP_COPY)
        memmove(to, place(party, &action->src), action->dst.count * sizeof *to);
    else if (joint->mixes)
        kernel_scale(DTYPE_F32, to, to, action->op.weight, action->dst.count);
    else
        return fail(STATUS_FORMAT, "only gossip algorithms may use the SCALE operation");
    party->writes++;
    slices_complete(party->slices, action);
    return STATUS_OK;
}

/* ---- messages ---- */

static bool is_encoded(const struct joint *joint, const struct action *action)
{
    return joint->wire != nullptr && wire_format_encodes(&joint->wire->format, &action->op);
}

static bool is_paged(const struct action *action)
{
    return (action->op.coding & CODING_BYTES) != 0;
}

static bool is_same_span(const struct span *a, const struct span *b)
{
    return a->storage == b->storage && a->offset == b->offset && a->count == b->count;
}

static struct payload *find_payload(const struct party *party, const struct action *send)
{
    struct payload *at = LIST_FIRST(&party->payloads);
    for (; at != nullptr && at->writes == party->writes; at = LIST_NEXT(at, entry))
        if (is_same_span(&at->source, &send->src) && at->is_paged == is_paged(send))
            return at;
    return nullptr;
}

static enum status make_payload(const struct joint *joint, struct party *party, const struct action *send,
                                struct payload **out)
{
    struct wire_state *wire = joint->wire;
    const float *from = place(party, &send->src);
    const size_t count = send->src.count, position = slices_position(party->slices, send);
    const size_t bytes = is_paged(send) ? wire_format_bound(&wire->format, count) : count * sizeof *from;
    struct payload *payload = *out = malloc(sizeof *payload + bytes);
    if (payload == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: a message needs %zu bytes", bytes);
    *payload =
        (struct payload){.source = send->src, .writes = party->writes, .is_paged = is_paged(send), .bytes = bytes};
    LIST_INSERT_HEAD(&party->payloads, payload, entry);
    if (!is_encoded(joint, send)) {
        memcpy(payload->value, from, bytes);
        return STATUS_OK;
    }
    if (is_paged(send)) {
        (void)wire_pages_send(&party->pages, send, position, from, payload->value);
        take_losses(wire, &payload->losses);
        return STATUS_OK;
    }
    payload->bytes = wire_state_encode(wire, from, position, count, wire->buffer);
    take_losses(wire, &payload->losses);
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
    slices_complete(sender->slices, &message->send);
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

static enum status store(const struct joint *joint, struct party *party, const struct action *action, const void *data)
{
    float *to = place(party, &action->dst);
    const bool reduces = action->kind == ACTION_REDUCE;
    if (is_paged(action))
        return reduces ? wire_pages_add(&party->pages, action, data, to, to)
                       : wire_pages_receive(&party->pages, action, data, to);
    if (keeps_error(joint, action))
        TRY(keep_error(joint, party, action));
    if (reduces)
        reduce(joint, party, action, data);
    else
        memcpy(to, data, action->dst.count * sizeof *to);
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
    const float *value = payload != nullptr ? payload->value : place(sender, &message->send.src);
    const size_t bytes = action->dst.count * sizeof *value;
    TRY(store(joint, party, action, value));
    party->writes++;
    slices_complete(party->slices, action);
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
    slices_complete(receiver->slices, receive);
    return STATUS_OK;
}

static enum status run_send(const struct joint *joint, struct party *party, const struct action *action)
{
    struct message *message;
    TRY(open_message(&joint->party[action->op.peer], (int)(party - joint->party), action, &message));
    message->send = *action;
    message->sent = true;
    TAILQ_INSERT_TAIL(&party->loans, message, loan);
    if (is_encoded(joint, action) || action->src.count < joint->least_lent)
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
    while ((status = slices_next(party->slices, &action)) == STATUS_OK) {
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
        if (!slices_finished(joint->party[r].slices) || !LIST_EMPTY(&joint->party[r].payloads))
            return fail(STATUS_FORMAT, "a send or receive of rank %d never completes: run chorale verify", r);
    return STATUS_OK;
}

/* Prepare the input as collective_start() and collective_start_compressed() do. */
static enum status prepare_input(const struct joint *joint, struct party *party, size_t slice)
{
    const size_t count = joint->request->count;
    if (party->member->sent != nullptr && joint->wire != nullptr) {
        TRY(wire_state_round_all(joint->wire, party->vector, party->vector, count, slice));
        take_losses(joint->wire, &party->member->wire);
    }
    if (party->member->sent != nullptr)
        memcpy(party->member->sent + joint->request->offset, party->vector, count * sizeof(float));
    if (joint->scales)
        kernel_scale(DTYPE_F32, party->vector, party->vector, mean_scale(joint->workers), count);
    return STATUS_OK;
}

static enum status open_parties(struct joint *joint, const struct collective_request *collective,
                                const struct shape *shape, size_t segment)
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
        party->vector = party->member->vector + request->offset;
        TRY(NEW_IN(&joint->memory, party->inbox, (size_t)joint->workers));
        TRY(NEW_IN(&joint->memory, party->scratch, scratch / sizeof(float)));
        if (joint->wire != nullptr && wire_format_has_pages(&joint->wire->format))
            TRY(wire_state_open_pages(joint->wire, collective, scratch / sizeof(float), &party->pages));
        TRY(slices_create(shape, r, &params, slice, &party->slices));
        TRY(prepare_input(joint, party, slice));
    }
    return STATUS_OK;
}

static enum status open_joint(struct joint *joint)
{
    const struct joint_request *request = joint->request;
    const size_t segment = request->encoding.segment > 0 ? request->encoding.segment : DEFAULT_SEGMENT;
    const struct collective_request collective = {.shape = request->shape,
                                                  .count = request->count,
                                                  .dtype = DTYPE_F32,
                                                  .op = joint->mixes ? REDUCE_SUM : REDUCE_AVG,
                                                  .wire = request->encoding.wire,
                                                  .compressed = request->member[0].sent != nullptr,
                                                  .residual = request->member[0].residual};
    TRY(wire_state_create(&collective, ROUNDING_ALL_RANKS, segment, &joint->wire));
    if (joint->wire == nullptr)
        return open_parties(joint, &collective, request->shape, segment / sizeof(float));
    joint->wire->key = request->key;
    joint->scales = !joint->mixes && joint->wire->half != DTYPE_F32 && joint->workers > 1 && request->shape->rounds > 0;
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
    slices_destroy(party->slices);
}

enum status joint_run(const struct joint_request *request)
{
    struct joint joint = {.request = request,
                          .workers = request->shape->workers,
                          .mixes = (request->shape->algorithm->traits & TRAIT_MIXING) != 0};
    enum status status = open_joint(&joint);
    if (status >= 0)
        status = run_all(&joint);
    for (int r = 0; joint.party != nullptr && r < joint.workers; r++)
        close_party(&joint.party[r], joint.workers);
    wire_state_destroy(joint.wire);
    region_release(&joint.memory);
    return status;
}
