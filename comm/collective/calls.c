/* calls.c - bookkeeping of teams and running collectives, and reports on them (calls.h). */
#include "comm/collective/calls.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"

constexpr uint64_t MISMATCH_NS = 2000000000; /* how long to wait for the reply to a mismatch report */

static void early_append(struct early **list, struct early *early)
{
    while (*list != nullptr)
        list = &(*list)->next;
    early->next = nullptr;
    *list = early;
}

enum status early_add(struct early **list, const struct wire_header *header, const void *payload)
{
    void *memory = nullptr;
    TRY(memory_zeroed(&memory, 1, sizeof(struct early) + header->bytes));
    struct early *early = memory;
    early->header = *header;
    if (header->bytes > 0)
        memcpy(early->payload, payload, header->bytes);
    early_append(list, early);
    return STATUS_OK;
}

void early_free(struct early **list)
{
    while (*list != nullptr) {
        struct early *early = *list;
        *list = early->next;
        free(early);
    }
}

enum status team_set_job_ranks(struct team *team, struct rank_names names)
{
    TRY(NEW(team->job_ranks, (size_t)team->size));
    for (int member = 0; member < team->size; member++)
        team->job_ranks[member] = rank_in_job(names, team->ranks[member]);
    return STATUS_OK;
}

void calls_add_team(struct calls *calls, struct team *team)
{
    TAILQ_INIT(&team->running);
    team->next = calls->teams;
    calls->teams = team;
    for (struct early **at = &calls->early; *at != nullptr;) {
        struct early *early = *at;
        if (early->header.class == WIRE_TEAM || early->header.team != team->id) {
            at = &early->next;
            continue;
        }
        *at = early->next;
        early_append(&team->early[early->header.epoch % EARLY_LISTS], early);
    }
}

void calls_remove_team(struct calls *calls, struct team *team)
{
    struct team **at = &calls->teams;
    while (*at != nullptr && *at != team)
        at = &(*at)->next;
    *at = team->next; /* also safe for an unlisted team, whose `next` is NULL */
    for (size_t k = 0; k < EARLY_LISTS; k++)
        early_free(&team->early[k]);
    free(team->ranks);
    free(team->job_ranks);
}

/* With equal shares of the network, collectives would reach their rounds within the node together, and leave the network
 * idle meanwhile. But halving-doubling on other worker counts than a power of two lets some workers run ahead, and equal
 * shares are then faster, unless the number of collectives in flight is limited. */
static bool should_overtake(const struct collective *c)
{
    const bool is_power_of_two = (c->team->size & (c->team->size - 1)) == 0;
    return is_power_of_two || c->in_flight > 0;
}

void collective_link(struct collective *c)
{
    struct team *team = c->team;
    const uint32_t epoch = team->next_epoch++;
    c->owner = (struct task_owner){.connections = c->owner.connections,
                                   .team = team->id,
                                   .epoch = epoch,
                                   .hash = c->signature,
                                   .oldest = TAILQ_EMPTY(&team->running),
                                   .overtakes = should_overtake(c)};
    TAILQ_INSERT_TAIL(&team->running, c, entry);
    c->calls->active++;
}

/* There is only one writer, so the fast path of two workers need not pay for an atomic addition. */
static void add_to(_Atomic uint64_t *total, uint64_t more)
{
    atomic_store_explicit(total, atomic_load_explicit(total, memory_order_relaxed) + more, memory_order_relaxed);
}

static void add_traffic(const struct collective *c)
{
    struct totals *totals = &c->calls->totals;
    add_to(&totals->bytes_sent, c->traffic.bytes_sent);
    if (c->work.wire == nullptr)
        return;
    add_to(&totals->infinite, c->work.wire->statistics.infinite);
    add_to(&totals->nan, c->work.wire->statistics.nan);
    add_to(&totals->flushed, c->work.wire->statistics.flushed);
}

void collective_unlink(struct collective *c)
{
    add_traffic(c);
    TAILQ_REMOVE(&c->team->running, c, entry);
    if (!TAILQ_EMPTY(&c->team->running))
        TAILQ_FIRST(&c->team->running)->owner.oldest = true;
    c->work.running = nullptr;
    c->calls->active--;
}

static void describe_relay(const struct collective *c, struct text *text)
{
    const bool reduces = c->relay.reduced.done < c->relay.reduced.bytes;
    const struct relay_half *half = reduces ? &c->relay.reduced : &c->relay.sent;
    text_addf(text, "round %u lane 0: %s from %s (%zu of %zu bytes done)", c->addition.round + !reduces,
              reduces ? "reducing" : "receiving", peer_name(c->mail, c->team->ranks[c->addition.peer]).text, half->done,
              half->bytes);
}

void calls_describe(struct calls *calls, size_t ops, struct text *text)
{
    bool any = false;
    for (const struct team *team = calls->teams; team != nullptr; team = team->next) {
        for (const struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry)) {
            text_addf(text, "%s%s of %zu bytes: ", any ? "; " : "", c->name, c->work.count * c->work.size);
            const size_t before = text->length;
            if (c->exchanges && !collective_has_exchanged(c))
                text_addf(text, "round 0 lane 0: reducing from %s (0 of 1 segments done, 1 begun, next is number 0)",
                          peer_name(c->mail, c->team->ranks[c->addition.peer]).text);
            else if (c->held)
                text_add(text, "waiting for the earlier collectives");
            else if (c->relay.state != RELAY_OFF)
                describe_relay(c, text);
            else
                slices_describe(c->work.running, ops, text);
            if (slices_finished(c->work.running) && !TAILQ_EMPTY(&c->offers))
                text_addf(text, "rank %s has not yet read an offered segment",
                          peer_name(&calls->mail, TAILQ_FIRST(&c->offers)->peer).text);
            if (c->owner.outgoing > 0)
                text_addf(text, "%s%zu small messages not yet sent", text->length > before ? "; " : "",
                          c->owner.outgoing);
            if (c->hellos > 0)
                text_addf(text, "%s%d workers have not confirmed the call", text->length > before ? "; " : "",
                          c->hellos);
            any = true;
        }
    }
    if (!any)
        text_add(text, "waiting for the members of a process group");
}

static void describe_call(const struct collective *c, char *text, size_t size)
{
    const char *format = wire_state_name(c->work.wire);
    char data[64];
    if (shape_only_copies(c->shape))
        snprintf(data, sizeof data, "of %zu bytes", c->work.count);
    else
        snprintf(data, sizeof data, "%s %s of %zu elements", reduce_op_name(c->work.op), dtype_name(c->work.dtype),
                 c->work.count);
    snprintf(text, size, "rank %s called %s %s%s in segments of %zu bytes%s%s (call %u of its process group)",
             peer_name(c->mail, c->team->ranks[c->team->rank]).text, c->name, data,
             c->on_device ? " in device memory" : "", c->mail->segment, format[0] != '\0' ? " on the wire as " : "",
             format, (unsigned)c->owner.epoch);
}

static enum status send_call(struct calls *calls, uint8_t team, uint32_t epoch, int peer, const char *call)
{
    calls->mismatch_until = clock_ns() + MISMATCH_NS;
    struct wire_header header = {.class = WIRE_CALL, .team = team, .epoch = epoch};
    size_t bytes = strlen(call);
    if (bytes > eager_most(&calls->mail, peer))
        bytes = eager_most(&calls->mail, peer);
    return mail_send(&calls->mail, nullptr, peer, &header, call, bytes);
}

enum status mismatch_report(struct calls *calls, const struct collective *c, int peer)
{
    char call[400];
    if (calls->mismatch_until != 0)
        return STATUS_OK;
    describe_call(c, call, sizeof call);
    snprintf(calls->mismatch, sizeof calls->mismatch, "%s, but rank %s called something else", call,
             peer_name(&calls->mail, peer).text);
    return send_call(calls, c->team->id, c->owner.epoch, peer, call);
}

enum status mismatch_report_late(struct calls *calls, const struct team *team, const struct wire_header *header)
{
    char call[64];
    if (calls->mismatch_until != 0)
        return STATUS_OK;
    snprintf(call, sizeof call, "rank %s has already finished call %u",
             peer_name(&calls->mail, team->ranks[team->rank]).text, (unsigned)header->epoch);
    snprintf(calls->mismatch, sizeof calls->mismatch, "%s, but rank %s sent a message for it", call,
             peer_name(&calls->mail, header->source).text);
    return send_call(calls, team->id, header->epoch, header->source, call);
}

enum status mismatch_received(struct calls *calls, const struct collective *c, const struct wire_header *header,
                              const void *payload)
{
    char mine[400] = "this worker has left that collective";
    if (c != nullptr) {
        describe_call(c, mine, sizeof mine);
        TRY(mismatch_report(calls, c, header->source)); /* reply, so that the peer can print both calls too */
    }
    return fail(STATUS_MISMATCH,
                "the workers called different collectives: %.*s, but %s: make the same call on all workers",
                (int)header->bytes, (const char *)payload, mine);
}
