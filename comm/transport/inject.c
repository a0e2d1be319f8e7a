/* inject.c - crashes, slow passes, and the transport wrapper that delays messages. */
#include "comm/transport/inject.h"

#include <assert.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/node_links.h"
#include "comm/transport/transport.h"

constexpr int SHORT_WAIT_NS = 1000;

/* Replace a worker's number with its rank. Returns false if the worker is missing. */
static bool to_rank(const struct job *job, int *worker)
{
    for (int rank = 0; rank < job_size(job); rank++) {
        if (job_worker(job, rank) == *worker) {
            *worker = rank;
            return true;
        }
    }
    return *worker == INJECT_EVERY;
}

void inject_regroup(struct inject *inject, const struct job *job)
{
    int kept = 0;
    for (int i = 0; i < inject->rules; i++)
        if (to_rank(job, &inject->rule[i].from) && to_rank(job, &inject->rule[i].to))
            inject->rule[kept++] = inject->rule[i];
    inject->rules = kept;
    kept = 0;
    for (int i = 0; i < inject->stragglers; i++)
        if (to_rank(job, &inject->straggler[i].rank))
            inject->straggler[kept++] = inject->straggler[i];
    inject->stragglers = kept;
}

/* ---- steps ---- */

void inject_step(const struct inject *inject, const struct job *job, uint64_t step)
{
    for (const struct inject_crash *crash = inject->crash; crash < inject->crash + inject->crashes; crash++) {
        if (inject->restarted || crash->step != step || crash->rank != job_worker(job, job_rank(job)))
            continue;
        if (crash->how == INJECT_EXIT)
            _exit(0);
        (void)raise(crash->how == INJECT_STOP ? SIGSTOP : SIGKILL);
    }
}

void inject_compute(const struct inject *inject, uint64_t seed, int rank, uint64_t step, double seconds)
{
    const double extra_s = seconds * (inject_pass_factor(inject, seed, rank, step) - 1);
    if (extra_s > 0)
        clock_sleep_ns((uint64_t)(extra_s * 1e9));
}

/* ---- the transport ---- */

/* A delayed message. It is stored in transfer->provider, which is unused until the real send. */
struct held {
    struct transfer *next;
    const void *data;
    size_t bytes;
    uint64_t tag, due;
    int peer;
};
static_assert(sizeof(struct held) <= sizeof((struct transfer *)0)->provider, "struct held fits into a transfer");

/* The queue of delayed messages to one peer. */
struct link {
    double seconds_per_byte;
    uint64_t messages;
    uint64_t free_ns; /* time at which the emulated link will be idle again */
    uint64_t last_due;
    struct transfer *first, *last;
};

struct impaired {
    struct transport transport; /* must be first */
    struct transport *inner;
    struct inject inject;
    uint64_t seed;
    struct link *links;
    struct node_links *nodes; /* NULL without node-bandwidth= */
    size_t holds;             /* number of delayed messages */
    uint64_t next_due;        /* earliest departure time among them */
};

static struct impaired *impaired_of(struct transport *transport)
{
    return (struct impaired *)transport;
}

static struct held held_of(const struct transfer *transfer)
{
    struct held held;
    memcpy(&held, transfer->provider, sizeof held);
    return held;
}

/* Book a message on the links that a node's processes share. Only the system's clock is the same in all of them. */
static uint64_t node_link_delay_ns(const struct impaired *impaired, int peer, size_t bytes)
{
    const uint64_t now = clock_system_ns();
    return node_links_book(impaired->nodes, peer, bytes, now) - now;
}

/* Reserve time on the emulated link for one message. Return the time at which the message must really be sent. */
static uint64_t due_of(struct impaired *impaired, int peer, size_t bytes)
{
    struct link *link = &impaired->links[peer];
    const uint64_t now = clock_ns(), begin = link->free_ns > now ? link->free_ns : now;
    const double late =
        inject_lateness(&impaired->inject, impaired->seed, impaired->transport.rank, peer, link->messages++);
    link->free_ns = begin + (uint64_t)((double)bytes * link->seconds_per_byte * 1e9);
    const uint64_t passed = now + (impaired->nodes != nullptr ? node_link_delay_ns(impaired, peer, bytes) : 0);
    const uint64_t due = (passed > link->free_ns ? passed : link->free_ns) + (uint64_t)(late * 1e9);
    link->last_due = due > link->last_due ? due : link->last_due;
    return link->last_due;
}

static enum status impaired_send(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                                 struct transfer *transfer)
{
    struct impaired *impaired = impaired_of(transport);
    if (peer < 0 || peer >= transport->size) /* let the inner transport report the error */
        return impaired->inner->ops->send(impaired->inner, peer, tag, data, bytes, transfer);
    struct link *link = &impaired->links[peer];
    const struct held held = {
        .data = data, .bytes = bytes, .tag = tag, .due = due_of(impaired, peer, bytes), .peer = peer};
    memcpy(transfer->provider, &held, sizeof held);
    if (link->first == nullptr) {
        link->first = transfer;
        if (impaired->holds == 0 || held.due < impaired->next_due)
            impaired->next_due = held.due;
    } else {
        struct held before = held_of(link->last);
        before.next = transfer;
        memcpy(link->last->provider, &before, sizeof before);
    }
    link->last = transfer;
    impaired->holds++;
    return STATUS_OK;
}

static enum status impaired_receive(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                                    size_t bytes, struct transfer *transfer)
{
    struct transport *inner = impaired_of(transport)->inner;
    return inner->ops->receive(inner, peer, tag, ignore, data, bytes, transfer);
}

/* Send the messages that are due, until the inner transport is full. */
static enum status release_link(struct impaired *impaired, struct link *link, uint64_t now)
{
    while (link->first != nullptr) {
        struct transfer *transfer = link->first;
        const struct held held = held_of(transfer);
        if (held.due > now)
            return STATUS_OK;
        const enum status status =
            impaired->inner->ops->send(impaired->inner, held.peer, held.tag, held.data, held.bytes, transfer);
        if (status != STATUS_OK) {
            /* restore our record, which send() might have overwritten */
            memcpy(transfer->provider, &held, sizeof held);
            return status < 0 ? status : STATUS_OK;
        }
        link->first = held.next;
        impaired->holds--;
    }
    return STATUS_OK;
}

static enum status release_due(struct impaired *impaired)
{
    const uint64_t now = clock_ns();
    if (impaired->holds == 0 || now < impaired->next_due)
        return STATUS_OK;
    impaired->next_due = UINT64_MAX;
    for (int peer = 0; peer < impaired->transport.size; peer++) {
        TRY(release_link(impaired, &impaired->links[peer], now));
        const struct transfer *first = impaired->links[peer].first;
        if (first != nullptr && held_of(first).due < impaired->next_due)
            impaired->next_due = held_of(first).due;
    }
    return STATUS_OK;
}

static enum status impaired_progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct impaired *impaired = impaired_of(transport);
    *count = 0;
    TRY(release_due(impaired));
    return impaired->inner->ops->progress(impaired->inner, done, limit, count);
}

static void impaired_wait(struct transport *transport, uint64_t ns, unsigned idle)
{
    struct impaired *impaired = impaired_of(transport);
    const uint64_t now = clock_ns();
    if (impaired->holds > 0 && impaired->next_due < now + ns) /* wake up when the next message is due */
        ns = impaired->next_due > now ? impaired->next_due - now : SHORT_WAIT_NS;
    impaired->inner->ops->wait(impaired->inner, ns, idle);
}

static void impaired_cancel(struct transport *transport, struct transfer *transfer)
{
    struct transport *inner = impaired_of(transport)->inner;
    inner->ops->cancel(inner, transfer);
}

static void impaired_describe(const struct transport *transport, struct text *text)
{
    const struct impaired *impaired = (const struct impaired *)transport;
    impaired->inner->ops->describe(impaired->inner, text);
    text_add(text, ", impaired by ");
    inject_describe(&impaired->inject, text);
    if (!inject_spares_nodes(&impaired->inject) && (impaired->inner->node != nullptr || impaired->inner->mixed))
        text_add(text, ", which switches node memory off");
}

static void impaired_close(struct transport *transport)
{
    if (transport == nullptr)
        return;
    struct impaired *impaired = impaired_of(transport);
    impaired->inner->ops->close(impaired->inner);
    node_links_close(impaired->nodes);
    free(impaired->links);
    free(impaired);
}

static const struct transport_ops impaired_ops = {.close = impaired_close,
                                                  .send = impaired_send,
                                                  .receive = impaired_receive,
                                                  .progress = impaired_progress,
                                                  .wait = impaired_wait,
                                                  .cancel = impaired_cancel,
                                                  .describe = impaired_describe};

enum status inject_open(const struct inject *inject, uint64_t seed, struct transport *inner, struct transport **out)
{
    enum status status = STATUS_OK;
    struct impaired *impaired = nullptr;
    TRY_TO(done, NEW(impaired, 1));
    TRY_TO(done, NEW(impaired->links, (size_t)inner->size));
    impaired->transport = *inner;
    impaired->transport.ops = &impaired_ops;
    if (!inject_spares_nodes(inject)) { /* turn off shared memory, because it would bypass the delays */
        impaired->transport.node = nullptr;
        impaired->transport.mixed = false;
        if (inner->network != nullptr)
            impaired->transport.name = inner->network;
    }
    impaired->inner = inner;
    impaired->inject = *inject;
    impaired->seed = seed;
    for (int peer = 0; peer < inner->size; peer++)
        impaired->links[peer].seconds_per_byte = inject_seconds_per_byte(inject, inner->rank, peer);
    *out = &impaired->transport;
done:
    if (status < 0) {
        free(impaired);
        inner->ops->close(inner);
    }
    return status;
}

enum status inject_limit_nodes(struct transport *transport, struct job *job)
{
    struct impaired *impaired = impaired_of(transport);
    const double rate = impaired->inject.node_bandwidth;
    return rate > 0 ? node_links_open(job, rate, &impaired->nodes) : STATUS_OK;
}
