/* batches.c - see batches.h. */
#include "algos/interpreter/batches.h"

#include <stdlib.h>

#include "algos/interpreter/progression.h"
#include "algos/interpreter/rounding.h"

/* A send or a receive that has started. A receive stays listed until its data has been used. */
struct transfer {
    struct action action;
    bool matched; /* It is in the current batch. */
    size_t slot;  /* its place in the mail, or NO_SLOT */
};
#define NO_SLOT SIZE_MAX

struct party {
    struct progression *progression;
    struct transfer *transfer;
    size_t transfers, capacity;
    bool *slot_is_taken;
    size_t slots, slot_capacity;
    size_t slot_elements; /* of the longest message in its mail */
};

/* One run of the schedule on a slice. Until place_mail(), an offset in the mail is the number of a slot. */
struct walk {
    const struct batches_request *request;
    const struct shape *shape;
    struct party *party;
    struct batches steps;
    struct region memory;
};

static enum status append(struct batches *batches, struct batch_step step)
{
    TRY(GROW(batches->step, batches->capacity, batches->count + 1));
    batches->step[batches->count++] = step;
    return STATUS_OK;
}

static enum status note(struct walk *walk, const struct party *party, struct batch_step step)
{
    return party == &walk->party[walk->request->rank] ? append(&walk->steps, step) : STATUS_OK;
}

static struct batch_place place_of(const struct span *span)
{
    return (struct batch_place){span->storage == STORAGE_SCRATCH ? BATCH_SCRATCH : BATCH_VECTOR, span->offset};
}

static struct batch_place mail_of(const struct transfer *transfer)
{
    return (struct batch_place){BATCH_MAIL, transfer->slot};
}

/* ---- transfers ---- */

static enum status take_slot(struct walk *walk, struct party *party, struct transfer *transfer, size_t count)
{
    size_t slot = 0;
    while (slot < party->slots && party->slot_is_taken[slot])
        slot++;
    TRY(GROW_IN(&walk->memory, party->slot_is_taken, party->slot_capacity, slot + 1));
    party->slots += slot == party->slots;
    party->slot_is_taken[slot] = true;
    party->slot_elements = count > party->slot_elements ? count : party->slot_elements;
    transfer->slot = slot;
    return STATUS_OK;
}

/* The last transfer takes the place of the removed one. */
static void remove_transfer(struct party *party, struct transfer *transfer)
{
    if (transfer->slot != NO_SLOT)
        party->slot_is_taken[transfer->slot] = false;
    *transfer = party->transfer[--party->transfers];
}

/* Return the receive of the message that has this action's lane and number, or NULL. */
static struct transfer *find_receive(const struct party *party, int sender, const struct action *action)
{
    for (struct transfer *each = party->transfer; each < party->transfer + party->transfers; each++) {
        const struct action *own = &each->action;
        const bool is_same_message = own->op.lane == action->op.lane && own->sequence == action->sequence;
        if (own->kind == ACTION_POST && own->op.peer == sender && is_same_message)
            return each;
    }
    return nullptr;
}

/* ---- between two batches ---- */

static struct batch_step addition(const struct walk *walk, const struct action *action, struct batch_place from)
{
    const bool mixes = (walk->shape->algorithm->traits & TRAIT_MIXING) != 0;
    return (struct batch_step){.kind = BATCH_ADD,
                               .to = place_of(&action->dst),
                               .from = from,
                               .count = action->dst.count,
                               .own = op_dst_weight(&action->op),
                               .weight = mixes ? action->op.weight : 1,
                               .divisor = (action->op.flags & OP_FINAL) != 0 ? walk->request->divisor : 1};
}

static struct batch_step copy_step(struct batch_place to, struct batch_place from, size_t count)
{
    return (struct batch_step){.kind = BATCH_COPY, .to = to, .from = from, .count = count};
}

static struct batch_step add_step(struct batch_place to, double weight, struct batch_place from, size_t count)
{
    return (struct batch_step){
        .kind = BATCH_ADD, .to = to, .from = from, .count = count, .own = 1, .weight = weight, .divisor = 1};
}

static bool keeps_error(const struct walk *walk, const struct action *action)
{
    return walk->request->rounds && op_keeps_error(&action->op);
}

/* List the steps of OP_SPARE or OP_REPAY. A copy into the mail rounds the values. */
static enum status keep_error(struct walk *walk, struct party *party, const struct action *action)
{
    const size_t count = action->dst.count;
    const struct batch_place vector = place_of(&action->dst);
    struct transfer rounded;
    TRY(take_slot(walk, party, &rounded, count));
    party->slot_is_taken[rounded.slot] = false; /* The following steps are its only users. */
    struct batch_place term = mail_of(&rounded);
    TRY(note(walk, party, copy_step(term, vector, count)));
    if ((action->op.flags & OP_REPAY) != 0) {
        const struct batch_place error = {BATCH_SCRATCH, action->dst.offset};
        TRY(note(walk, party, copy_step(error, vector, count)));
        TRY(note(walk, party, add_step(error, -1, term, count)));
        term = error;
    }
    return note(walk, party, add_step(vector, op_error_weight(&action->op), term, count));
}

static enum status reduce_received(struct walk *walk, struct party *party, const struct action *action)
{
    struct transfer *receive = find_receive(party, action->op.peer, action);
    if (receive == nullptr)
        return fail(STATUS_INTERNAL, "the operand of a reduction is missing");
    struct batch_step sum = addition(walk, action, mail_of(receive));
    if (keeps_error(walk, action)) {
        TRY(keep_error(walk, party, action));
        sum.own = 1;
    }
    TRY(note(walk, party, sum));
    remove_transfer(party, receive);
    return STATUS_OK;
}

static struct batch_step local_step(const struct walk *walk, const struct action *action)
{
    struct batch_step step = {.to = place_of(&action->dst), .count = action->dst.count, .weight = action->op.weight};
    if (action->op.kind == OP_REDUCE)
        return addition(walk, action, place_of(&action->src));
    if (action->op.kind == OP_COPY) {
        step.kind = BATCH_COPY;
        step.from = place_of(&action->src);
    } else {
        step.kind = (action->op.flags & OP_ROUND_SOURCE) != 0 ? BATCH_ROUND : BATCH_SCALE;
    }
    return step;
}

/* Perform all that the worker can do alone, and list the transfers that it can start. */
static enum status advance(struct walk *walk, struct party *party)
{
    struct action action;
    enum status status;
    while ((status = progression_next(party->progression, &action)) == STATUS_OK) {
        if (action.kind == ACTION_SEND || action.kind == ACTION_POST) {
            TRY(GROW_IN(&walk->memory, party->transfer, party->capacity, party->transfers + 1));
            party->transfer[party->transfers++] = (struct transfer){.action = action, .slot = NO_SLOT};
            continue;
        }
        if (action.kind == ACTION_REDUCE)
            TRY(reduce_received(walk, party, &action));
        else if (keeps_error(walk, &action))
            TRY(keep_error(walk, party, &action));
        else
            TRY(note(walk, party, local_step(walk, &action)));
        progression_complete(party->progression, &action);
    }
    return status < 0 ? status : STATUS_OK;
}

/* ---- a batch ---- */

static enum status add_send(struct walk *walk, struct party *party, struct transfer *send)
{
    const struct action *action = &send->action;
    struct batch_step step = {
        .kind = BATCH_SEND, .peer = action->op.peer, .from = place_of(&action->src), .count = action->src.count};
    send->matched = true;
    if (walk->request->rounds) {
        TRY(take_slot(walk, party, send, step.count));
        TRY(note(walk, party, copy_step(mail_of(send), step.from, step.count)));
        step.from = mail_of(send);
    }
    return note(walk, party, step);
}

static enum status add_receive(struct walk *walk, struct party *party, struct transfer *receive)
{
    const struct action *action = &receive->action;
    struct batch_step step = {
        .kind = BATCH_RECEIVE, .peer = action->op.peer, .to = place_of(&action->dst), .count = action->dst.count};
    receive->matched = true;
    if (walk->request->rounds || action->op.kind == OP_RECV_REDUCE) {
        TRY(take_slot(walk, party, receive, step.count));
        step.to = mail_of(receive);
    }
    return note(walk, party, step);
}

/* Both ends of a message enter their lists at the same moment, so the messages of a pair have one order. */
static enum status fill_batch(struct walk *walk, bool *has_messages)
{
    for (int rank = 0; rank < walk->shape->workers; rank++) {
        struct party *sender = &walk->party[rank];
        for (struct transfer *send = sender->transfer; send < sender->transfer + sender->transfers; send++) {
            struct party *receiver = &walk->party[send->action.op.peer];
            struct transfer *receive =
                send->action.kind == ACTION_SEND ? find_receive(receiver, rank, &send->action) : nullptr;
            if (receive == nullptr)
                continue;
            if (receive->action.dst.count != send->action.src.count)
                return fail(STATUS_FORMAT, "a message of rank %d has another length at its peer: run chorale verify",
                            rank);
            TRY(add_send(walk, sender, send));
            TRY(add_receive(walk, receiver, receive));
            *has_messages = true;
        }
    }
    return STATUS_OK;
}

static enum status end_transfer(struct walk *walk, struct party *party, struct transfer *transfer)
{
    const struct action action = transfer->action;
    transfer->matched = false;
    progression_complete(party->progression, &action);
    if (action.op.kind == OP_RECV_REDUCE)
        return STATUS_OK;
    if (action.op.kind == OP_RECV && transfer->slot != NO_SLOT)
        TRY(note(walk, party, copy_step(place_of(&action.dst), mail_of(transfer), action.dst.count)));
    remove_transfer(party, transfer);
    return STATUS_OK;
}

static enum status end_batch(struct walk *walk, struct party *party)
{
    bool has_run = false;
    for (size_t k = party->transfers; k-- > 0;) { /* A removal moves only a later transfer. */
        if (!party->transfer[k].matched)
            continue;
        if (!has_run)
            TRY(note(walk, party, (struct batch_step){.kind = BATCH_RUN}));
        has_run = true;
        TRY(end_transfer(walk, party, &party->transfer[k]));
    }
    return STATUS_OK;
}

/* ---- a slice ---- */

static enum status run_batches(struct walk *walk)
{
    const int workers = walk->shape->workers;
    for (bool has_messages = true; has_messages;) {
        has_messages = false;
        for (int rank = 0; rank < workers; rank++)
            TRY(advance(walk, &walk->party[rank]));
        TRY(fill_batch(walk, &has_messages));
        for (int rank = 0; rank < workers; rank++)
            TRY(end_batch(walk, &walk->party[rank]));
    }
    for (int rank = 0; rank < workers; rank++)
        if (!progression_finished(walk->party[rank].progression))
            return fail(STATUS_FORMAT, "a send or receive of rank %d never completes: run chorale verify", rank);
    return STATUS_OK;
}

static void place_mail(struct walk *walk)
{
    const struct party *own = &walk->party[walk->request->rank];
    for (struct batch_step *step = walk->steps.step; step < walk->steps.step + walk->steps.count; step++) {
        if (step->to.memory == BATCH_MAIL)
            step->to.offset *= own->slot_elements;
        if (step->from.memory == BATCH_MAIL)
            step->from.offset *= own->slot_elements;
    }
    walk->steps.mail = own->slots * own->slot_elements;
}

static enum status open_parties(struct walk *walk, size_t count, size_t segment)
{
    const struct progression_params params = {
        .count = count, .segment = segment, .window = 1, .lookahead = PROGRESSION_LOOKAHEAD, .aliased = true};
    TRY(NEW_IN(&walk->memory, walk->party, (size_t)walk->shape->workers));
    for (int rank = 0; rank < walk->shape->workers; rank++)
        TRY(progression_create(walk->shape, rank, &params, &walk->party[rank].progression));
    return STATUS_OK;
}

/* List the steps with messages of at most `segment` elements. Set *slots to the most that any worker needs, and *fits
 * to whether the mail of all workers fits into the room. */
static enum status walk_once(struct walk *walk, size_t count, size_t segment, size_t *slots, bool *fits)
{
    walk->steps.count = 0;
    walk->party = nullptr;
    enum status status = open_parties(walk, count, segment);
    if (status >= 0)
        status = run_batches(walk);
    if (status >= 0)
        place_mail(walk);
    *fits = true;
    for (int rank = 0; walk->party != nullptr && rank < walk->shape->workers; rank++) {
        const struct party *party = &walk->party[rank];
        *slots = party->slots > *slots ? party->slots : *slots;
        *fits = *fits && party->slots * party->slot_elements <= walk->request->room;
        progression_destroy(party->progression);
    }
    region_release(&walk->memory);
    return status;
}

/* Shorter messages can keep more slots busy, so the first guess may not fit. */
static enum status walk_slice(struct walk *walk, size_t count)
{
    size_t slots = 1;
    bool fits = false;
    for (size_t segment = count;; segment = walk->request->room > slots ? walk->request->room / slots : 1) {
        TRY(walk_once(walk, count, segment, &slots, &fits));
        if (fits || segment == 1)
            return STATUS_OK;
    }
}

static enum status append_slice(const struct walk *walk, size_t offset, struct batches *batches)
{
    for (size_t k = 0; k < walk->steps.count; k++) {
        struct batch_step step = walk->steps.step[k];
        step.to.offset += step.to.memory == BATCH_VECTOR ? offset : 0;
        step.from.offset += step.from.memory == BATCH_VECTOR ? offset : 0;
        TRY(append(batches, step));
    }
    batches->mail = walk->steps.mail > batches->mail ? walk->steps.mail : batches->mail;
    return STATUS_OK;
}

static enum status add_slices(struct walk *walk, struct batches *batches)
{
    const struct batches_request *request = walk->request;
    size_t walked = 0; /* the length for which walk->steps hold */
    for (size_t done = 0; done < request->count; done += walked) {
        const size_t count = request->count - done < request->slice ? request->count - done : request->slice;
        if (count != walked)
            TRY(walk_slice(walk, count));
        walked = count;
        TRY(append_slice(walk, request->offset + done, batches));
        const size_t scratch = walk->shape->scratch * count;
        batches->scratch = scratch > batches->scratch ? scratch : batches->scratch;
    }
    return STATUS_OK;
}

enum status batches_add(const struct batches_request *request, struct batches *batches)
{
    struct shape *rounded = nullptr;
    if (request->count == 0)
        return STATUS_OK;
    if (request->scale != 1)
        TRY(append(batches, (struct batch_step){.kind = BATCH_SCALE,
                                                .to = {BATCH_VECTOR, request->offset},
                                                .count = request->count,
                                                .weight = request->scale}));
    if (request->rounds)
        TRY(rounding_shape(request->shape, ROUNDING_ALL_RANKS, ROUNDING_ELEMENTS, &rounded));
    struct walk walk = {.request = request, .shape = request->rounds ? rounded : request->shape};
    const enum status status = add_slices(&walk, batches);
    free(walk.steps.step);
    shape_destroy(rounded);
    return status;
}
