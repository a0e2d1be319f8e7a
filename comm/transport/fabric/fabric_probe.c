/* fabric_probe.c - a short exchange that proves a new endpoint, and the agreement on a step's outcome.
 *
 * Each worker sends a long message around a ring that alternates between nodes. It also swaps a short one with one
 * worker per adapter of the next node, because a host's adapters may lie on separate networks.
 *
 * The first failure ends the probe, unless hosts have several adapters. All outcomes are then needed to find the
 * broken ones.
 *
 * If both ends of a pair begin to connect at once, libfabric's provider `net`, which is called `tcp` from 1.18 on, keeps
 * one connection and closes the other. Jobs with such crossings have rarely lost a live connection, and the cause is
 * unknown. It is neither the race that libfabric 1.16 has fixed nor a crossing as such, since thousands succeed. The
 * provider tells a crossing from a restarted peer by the peer's process id, which before 2.2 it may read from outside
 * an event's data. To avoid all crossings, each worker first connects to the later ones. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "algos/layout.h"
#include "base/clock.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/bootstrap/server.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr size_t SHORT_BYTES = 64;
constexpr size_t SOCKET_BYTES = (size_t)16 << 10; /* longer than a jumbo frame */
constexpr size_t ADAPTER_BYTES = (size_t)260
                                 << 10; /* ofi_rxm registers and reads messages above 256 KiB at the latest */
constexpr double ROUND_SECONDS = 0.1;   /* Workers compare their states this often, so a failure ends all waits. */
#define TAG_LONG ((UINT64_C(1) << TRANSPORT_TAG_BITS) - 1)
#define TAG_SHORT (TAG_LONG - 1)
constexpr int BATCH = 16;

enum stage { STAGE_NEW, STAGE_POSTED, STAGE_DONE };

struct message {
    struct transfer transfer; /* must be first */
    unsigned char *data;
    size_t bytes;
    uint64_t tag;
    int peer;
    bool sending;
    enum stage stage;
};

struct probe {
    struct fabric *fabric;
    struct message *message; /* all receives come before the sends */
    size_t count, done;
    struct fabric_trial *trial;
    enum status failure; /* the status of the first message that failed */
    char reason[FABRIC_REASON_BYTES];
};

enum status fabric_agree(struct job *job, enum status status, struct fabric_verdict *verdict)
{
    struct report {
        int32_t status;
        char reason[FABRIC_REASON_BYTES];
    } mine = {.status = status}, *all;
    if (status < 0)
        (void)snprintf(mine.reason, sizeof mine.reason, "%s", status_message());
    TRY(NEW(all, (size_t)job_size(job)));
    status = job_allgather(job, &mine, sizeof mine, all);
    *verdict = (struct fabric_verdict){.status = STATUS_OK};
    for (int rank = 0; status == STATUS_OK && rank < job_size(job) && verdict->status >= 0; rank++) {
        if (all[rank].status != STATUS_OK)
            verdict->status = (enum status)all[rank].status;
        if (all[rank].status < 0)
            (void)snprintf(verdict->reason, sizeof verdict->reason, "worker %s: %s",
                           rank_name(job_names(job), rank).text, all[rank].reason);
    }
    free(all);
    return status;
}

/* ---- partners ---- */

/* Set the neighbours of `rank` in a ring of all first workers of the nodes, then all second ones, and so on. */
static enum status ring_neighbours(const struct layout *layout, int rank, int *previous, int *next)
{
    const int size = layout->workers;
    int *seen, *key;
    TRY(NEW(seen, (size_t)(layout->nodes + size)));
    key = seen + layout->nodes;
    for (int r = 0; r < size; r++)
        key[r] = seen[layout->node_of[r]]++ * layout->nodes + layout->node_of[r];
    const int keys = size * layout->nodes;
    int nearest = keys, farthest = 0;
    for (int r = 0; r < size; r++) {
        const int ahead = (key[r] - key[rank] + keys) % keys;
        if (r != rank && ahead < nearest)
            nearest = ahead, *next = r;
        if (ahead > farthest)
            farthest = ahead, *previous = r;
    }
    free(seen);
    return STATUS_OK;
}

/* True if `to` is the first worker on its adapter in the node after that of `from`. */
static bool represents(const struct fabric *fabric, const struct layout *layout, int from, int to)
{
    if (from == to || layout->node_of[to] != (layout->node_of[from] + 1) % layout->nodes)
        return false;
    for (int r = 0; r < to; r++)
        if (layout->node_of[r] == layout->node_of[to] && strcmp(fabric->ends[r].adapter, fabric->ends[to].adapter) == 0)
            return false;
    return true;
}

static bool are_partners(const struct fabric *fabric, const struct layout *layout, int a, int b)
{
    return represents(fabric, layout, a, b) || represents(fabric, layout, b, a);
}

static unsigned char content(int sender, size_t index)
{
    return (unsigned char)((size_t)sender * 37 + index + index / 251 + 1);
}

static void add_message(struct probe *probe, unsigned char **space, bool sending, int peer, uint64_t tag, size_t bytes)
{
    probe->message[probe->count++] =
        (struct message){.data = *space, .bytes = bytes, .tag = tag, .peer = peer, .sending = sending};
    for (size_t i = 0; sending && i < bytes; i++)
        (*space)[i] = content(probe->fabric->transport.rank, i);
    *space += bytes;
}

/* One block holds the messages and their data. The fabric owns it, because pending transfers outlive a failure. */
static enum status probe_create(struct probe *probe, const struct layout *layout)
{
    struct fabric *fabric = probe->fabric;
    const int rank = fabric->transport.rank, size = fabric->transport.size;
    const size_t wanted = fabric->family == FAMILY_DEVICE ? ADAPTER_BYTES : SOCKET_BYTES;
    const size_t bytes = wanted < fabric->info->ep_attr->max_msg_size ? wanted : fabric->info->ep_attr->max_msg_size;
    int ring[2] = {0, 0};
    size_t count = 2;
    TRY(ring_neighbours(layout, rank, &ring[0], &ring[1]));
    for (int peer = 0; peer < size; peer++)
        count += are_partners(fabric, layout, rank, peer) ? 2 : 0;
    TRY(memory_zeroed(&fabric->probe, 1, count * (sizeof(struct message) + SHORT_BYTES) + 2 * bytes));
    probe->message = fabric->probe;
    unsigned char *space = (unsigned char *)(probe->message + count);
    for (int sending = 0; sending < 2; sending++) {
        for (int peer = 0; peer < size; peer++)
            if (are_partners(fabric, layout, rank, peer))
                add_message(probe, &space, sending, peer, TAG_SHORT, SHORT_BYTES);
        add_message(probe, &space, sending, ring[sending], TAG_LONG, bytes);
    }
    return STATUS_OK;
}

/* Rank 0 also has a control connection to each worker. */
static enum status reserve_sockets(const struct fabric *fabric)
{
    constexpr int OTHER_FILES = 32; /* at the least */
    const int size = fabric->transport.size, sockets = fabric->transport.rank == 0 ? 2 * size : size;
    struct rlimit files;
    server_reserve_files(sockets);
    if (getrlimit(RLIMIT_NOFILE, &files) != 0 || files.rlim_cur >= (rlim_t)sockets + OTHER_FILES)
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE,
                "%s: %d workers need more than %llu open files in a process: raise the hard limit (ulimit -Hn) to %d",
                fabric->name, size, (unsigned long long)files.rlim_cur, 2 * (sockets + OTHER_FILES));
}

/* One message for each pair, from its lower rank. The fabric owns the memory here too. `apart` is NULL, or the layout
 * whose nodes talk through shared memory. */
static enum status greetings_create(struct probe *probe, const struct layout *apart)
{
    struct fabric *fabric = probe->fabric;
    const int rank = fabric->transport.rank, size = fabric->transport.size;
    TRY(memory_zeroed(&fabric->probe, (size_t)size, sizeof(struct message) + SHORT_BYTES));
    probe->message = fabric->probe;
    unsigned char *space = (unsigned char *)(probe->message + size);
    for (int peer = 0; peer < size; peer++)
        if (peer != rank && (apart == nullptr || apart->node_of[peer] != apart->node_of[rank]))
            add_message(probe, &space, peer > rank, peer, TAG_SHORT, SHORT_BYTES);
    return STATUS_OK;
}

/* ---- the exchange ---- */

static void end_describe(const struct fabric_end *end, struct text *text)
{
    const bool both = end->address[0] != '\0' && end->adapter[0] != '\0';
    text_addf(text, "%s%s%s", end->address, both ? " on " : "", end->adapter);
}

/* Turn status_message() into an error that names both ends. */
static enum status blame(const struct fabric *fabric, int peer, const char *cure)
{
    struct text line = {};
    text_addf(&line, "%s cannot connect ", fabric->name);
    end_describe(&fabric->ends[fabric->transport.rank], &line);
    text_addf(&line, " with worker %s at ", rank_name(fabric->transport.names, peer).text);
    end_describe(&fabric->ends[peer], &line);
    text_addf(&line, ": %s%s", status_message(), cure);
    const enum status status = fail(STATUS_UNAVAILABLE, "%s", text_string(&line));
    text_release(&line);
    return status;
}

static enum status failed(const struct fabric *fabric, int peer, enum status status)
{
    if (status != STATUS_PEER_LOST && status != STATUS_TIMEOUT && status != STATUS_INTERRUPTED)
        return blame(fabric, peer, "");
    status = blame(fabric, peer, ": check the route and firewall, or pass another --interface");
    return fabric->family == FAMILY_DEVICE ? fabric_name_memlock(status) : status;
}

/* Record the outcome of a message. An error in `status` has its cause in status_message(). */
static enum status finish(struct probe *probe, struct message *m, enum status status)
{
    const bool counts = status < 0 || !m->sending; /* A send can complete although its message is lost. */
    m->stage = STAGE_DONE;
    probe->done++;
    if (counts) {
        fabric_record_outcome(probe->trial, probe->fabric->transport.rank, status < 0);
        fabric_record_outcome(probe->trial, m->peer, status < 0);
    }
    if (status < 0 && probe->failure == STATUS_OK) {
        probe->failure = failed(probe->fabric, m->peer, status);
        (void)snprintf(probe->reason, sizeof probe->reason, "%s", status_message());
    }
    return probe->trial->has_choice ? STATUS_OK : probe->failure;
}

static enum status post_new(struct probe *probe)
{
    struct transport *transport = &probe->fabric->transport;
    for (struct message *m = probe->message; m < probe->message + probe->count; m++) {
        if (m->stage != STAGE_NEW)
            continue;
        const enum status status =
            m->sending ? fabric_ops.send(transport, m->peer, m->tag, m->data, m->bytes, &m->transfer)
                       : fabric_ops.receive(transport, m->peer, m->tag, 0, m->data, m->bytes, &m->transfer);
        if (status < 0)
            TRY(finish(probe, m, status));
        if (status == STATUS_OK)
            m->stage = STAGE_POSTED;
    }
    return STATUS_OK;
}

static enum status check_message(const struct message *m)
{
    bool intact = m->transfer.bytes == m->bytes;
    TRY(m->transfer.status);
    for (size_t i = 0; !m->sending && intact && i < m->bytes; i++)
        intact = m->data[i] == content(m->peer, i);
    return intact ? STATUS_OK : fail(STATUS_FORMAT, "a message of %zu bytes was damaged", m->bytes);
}

/* Returns STATUS_AGAIN while transfers are pending. A worker that had finished keeps polling for a whole round, because
 * its peers may need it to repeat a packet. */
static enum status run_round(struct probe *probe)
{
    struct transport *transport = &probe->fabric->transport;
    const bool helps = probe->done == probe->count;
    const uint64_t due = deadline_after(ROUND_SECONDS);
    unsigned idle = 0;
    do {
        struct transfer *done[BATCH];
        size_t count = 0;
        TRY(post_new(probe));
        TRY(fabric_ops.progress(transport, done, BATCH, &count));
        for (size_t i = 0; i < count; i++) {
            struct message *m = (struct message *)done[i];
            TRY(finish(probe, m, check_message(m)));
        }
        idle = count > 0 ? 0 : idle + 1;
        if (count == 0)
            fabric_ops.wait(transport, 1000000, idle);
    } while ((helps || probe->done < probe->count) && !deadline_passed(due));
    return probe->done == probe->count ? STATUS_OK : STATUS_AGAIN;
}

static enum status time_out(struct probe *probe, double seconds)
{
    for (struct message *m = probe->message; m < probe->message + probe->count; m++)
        if (m->stage != STAGE_DONE)
            TRY(finish(probe, m,
                       fail(STATUS_TIMEOUT, "a message of %zu bytes did not %s in %.3g s", m->bytes,
                            m->sending ? "leave" : "arrive", seconds)));
    return STATUS_OK;
}

/* The limit counts rounds instead of seconds, so that a suspended or starved job does not reject a good provider. */
static enum status run_rounds(struct probe *probe, struct job *job, double seconds, struct fabric_verdict *verdict)
{
    enum { FINISHED, PENDING, BROKEN }; /* the worst of all workers counts */
    enum status status = STATUS_AGAIN;
    double state = PENDING;
    for (int round = 1; state == PENDING; round++) {
        status = run_round(probe);
        if (status == STATUS_AGAIN && round * ROUND_SECONDS >= seconds)
            status = time_out(probe, seconds);
        state = status == STATUS_AGAIN ? PENDING : FINISHED;
        if (status < 0)
            state = BROKEN;
        TRY(job_reduce(job, &state, 0, 1));
    }
    if (probe->failure != STATUS_OK)
        status = fail(probe->failure, "%s", probe->reason);
    TRY(fabric_agree(job, status, verdict));
    if (verdict->status == STATUS_OK) {
        free(probe->fabric->probe);
        probe->fabric->probe = nullptr;
    }
    return STATUS_OK;
}

enum status fabric_probe(struct fabric *fabric, struct job *job, bool with_node, double seconds,
                         struct fabric_trial *trial, struct fabric_verdict *verdict)
{
    struct probe greetings = {.fabric = fabric, .trial = trial}, probe = greetings;
    if (strcmp(fabric->provider, "net") == 0 || strcmp(fabric->provider, "tcp") == 0) {
        TRY(fabric_agree(job, reserve_sockets(fabric), verdict));
        if (verdict->status != STATUS_OK)
            return STATUS_OK;
        TRY(greetings_create(&greetings, with_node ? job_layout(job) : nullptr));
        TRY(run_rounds(&greetings, job, seconds, verdict));
        if (verdict->status != STATUS_OK)
            return STATUS_OK;
    }
    TRY(probe_create(&probe, job_layout(job)));
    return run_rounds(&probe, job, seconds, verdict);
}
