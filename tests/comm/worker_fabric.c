/* worker_fabric.c - a worker for test_fabric. Opens the transport argv[1] and runs the check argv[2]. A failure
 * prints one line and exits with 1. */
#include <rdma/fi_cm.h>
#include <rdma/fi_errno.h>
#include <rdma/fi_tagged.h>
#include <stdcountof.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"
#include "comm/transport/transport.h"

constexpr double PATIENCE = 60.0; /* seconds */
constexpr int BATCH = 16;
constexpr size_t LARGEST = ((size_t)1 << 20) + 1;
constexpr int MANY = 200;

struct worker {
    struct job *job;
    struct transport *transport;
    int next, previous;   /* ring neighbours; a single worker is its own neighbour */
    unsigned connections; /* that a send may take */
};

#define REQUIRE(condition)                                                                                             \
    do {                                                                                                               \
        if (!(condition))                                                                                              \
            return fail(STATUS_INTERNAL, "worker_fabric.c:%d: %s", __LINE__, #condition);                              \
    } while (0)

/* A transfer with a flag that any poll can set on completion. */
struct tracked {
    struct transfer transfer;
    bool done;
};

static enum status poll_once(struct worker *worker, unsigned *idle)
{
    struct transfer *done[BATCH];
    size_t count = 0;
    TRY(worker->transport->ops->progress(worker->transport, done, BATCH, &count));
    for (size_t i = 0; i < count; i++) {
        struct tracked *tracked = (struct tracked *)done[i];
        REQUIRE(!tracked->done);
        tracked->done = true;
    }
    *idle = count > 0 ? 0 : *idle + 1;
    if (count == 0)
        worker->transport->ops->wait(worker->transport, 1000000, *idle);
    return job_check(worker->job);
}

static enum status wait_for(struct worker *worker, struct tracked *tracked, size_t count)
{
    uint64_t deadline = deadline_after(PATIENCE);
    unsigned idle = 0;
    for (size_t i = 0; i < count; i++)
        while (!tracked[i].done) {
            TRY(poll_once(worker, &idle));
            if (deadline_passed(deadline))
                return fail(STATUS_TIMEOUT, "transfer %zu of %zu is not done", i, count);
        }
    return STATUS_OK;
}

static enum status post(struct worker *worker, bool sending, int peer, uint64_t tag, uint64_t ignore, void *data,
                        size_t bytes, struct tracked *tracked)
{
    struct transport *transport = worker->transport;
    uint64_t deadline = deadline_after(PATIENCE);
    unsigned idle = 0;
    memset(tracked, 0, sizeof *tracked);
    tracked->transfer.connections = worker->connections;
    for (;;) {
        enum status status =
            sending ? transport->ops->send(transport, peer, tag, data, bytes, &tracked->transfer)
                    : transport->ops->receive(transport, peer, tag, ignore, data, bytes, &tracked->transfer);
        if (status != STATUS_AGAIN)
            return status;
        TRY(poll_once(worker, &idle));
        if (deadline_passed(deadline))
            return fail(STATUS_TIMEOUT, "the transport accepts no more posts");
    }
}

static enum status send_to(struct worker *worker, int peer, uint64_t tag, void *data, size_t bytes,
                           struct tracked *tracked)
{
    return post(worker, true, peer, tag, 0, data, bytes, tracked);
}

static enum status receive_from(struct worker *worker, int peer, uint64_t tag, uint64_t ignore, void *data,
                                size_t bytes, struct tracked *tracked)
{
    return post(worker, false, peer, tag, ignore, data, bytes, tracked);
}

static unsigned char content(int from, size_t size, size_t index)
{
    return (unsigned char)((size_t)from * 31 + size * 7 + index + index / 251);
}

static unsigned char out_bytes[LARGEST], in_bytes[LARGEST + 1];

static enum status exchange(struct worker *worker, size_t bytes)
{
    struct tracked transfers[2];
    for (size_t i = 0; i < bytes; i++)
        out_bytes[i] = content(worker->transport->rank, bytes, i);
    memset(in_bytes, 0xA5, sizeof in_bytes);
    TRY(receive_from(worker, worker->previous, bytes, 0, in_bytes, LARGEST, &transfers[0]));
    TRY(send_to(worker, worker->next, bytes, out_bytes, bytes, &transfers[1]));
    TRY(wait_for(worker, transfers, 2));
    REQUIRE(transfers[0].transfer.status == STATUS_OK);
    REQUIRE(transfers[1].transfer.status == STATUS_OK);
    REQUIRE(transfers[0].transfer.bytes == bytes);
    REQUIRE(transfers[1].transfer.bytes == bytes);
    for (size_t i = 0; i < bytes; i++)
        REQUIRE(in_bytes[i] == content(worker->previous, bytes, i));
    REQUIRE(in_bytes[bytes] == 0xA5);
    return STATUS_OK;
}

/* Sizes around the providers' protocol thresholds. */
static enum status check_sizes(struct worker *worker)
{
    static const size_t sizes[] = {0,
                                   1,
                                   64,
                                   65,
                                   192,
                                   193,
                                   4095,
                                   4096,
                                   4097,
                                   8192,
                                   16383,
                                   16384,
                                   16385,
                                   65536,
                                   131072,
                                   131073,
                                   (size_t)1 << 20,
                                   LARGEST};
    for (int repeat = 0; repeat < 3; repeat++)
        for (size_t i = 0; i < countof(sizes); i++)
            TRY(exchange(worker, sizes[i]));
    return STATUS_OK;
}

static unsigned char many_out[MANY][5000], many_in[MANY][5000];
static struct tracked many[2 * MANY];

/* 200 concurrent messages each way, of mixed sizes. Receives are posted in a different order than sends. */
static enum status check_outstanding(struct worker *worker)
{
    for (size_t i = 0; i < MANY; i++) {
        size_t tag = i * 77 % MANY;
        memset(many_out[i], (int)(i + (size_t)worker->transport->rank), sizeof many_out[i]);
        TRY(receive_from(worker, worker->previous, tag, 0, many_in[tag], sizeof many_in[tag], &many[tag]));
    }
    TRY(job_barrier(worker->job));
    for (size_t i = 0; i < MANY; i++)
        TRY(send_to(worker, worker->next, i, many_out[i], i % 2 == 0 ? 40 : 5000, &many[MANY + i]));
    TRY(wait_for(worker, many, (size_t)2 * MANY));
    for (size_t i = 0; i < MANY; i++) {
        REQUIRE(many[i].transfer.status == STATUS_OK && many[MANY + i].transfer.status == STATUS_OK);
        REQUIRE(many[i].transfer.bytes == (i % 2 == 0 ? 40 : 5000));
        REQUIRE(many_in[i][0] == (unsigned char)(i + (size_t)worker->previous));
        REQUIRE(many_in[i][many[i].transfer.bytes - 1] == many_in[i][0]);
    }
    return STATUS_OK;
}

/* Messages with one tag arrive in order, regardless of size. */
static enum status check_order(struct worker *worker)
{
    for (size_t i = 0; i < MANY; i++)
        TRY(receive_from(worker, worker->previous, 5, 0, many_in[i], sizeof many_in[i], &many[i]));
    TRY(job_barrier(worker->job));
    for (size_t i = 0; i < MANY; i++) {
        memset(many_out[i], (int)i, sizeof many_out[i]);
        TRY(send_to(worker, worker->next, 5, many_out[i], 1 + i * 1777 % 5000, &many[MANY + i]));
    }
    TRY(wait_for(worker, many, (size_t)2 * MANY));
    for (size_t i = 0; i < MANY; i++) {
        REQUIRE(many[i].transfer.bytes == 1 + i * 1777 % 5000);
        REQUIRE(many_in[i][0] == (unsigned char)i);
    }
    return STATUS_OK;
}

/* The provider buffers small messages that arrive before their receives. */
static enum status check_unexpected(struct worker *worker)
{
    for (size_t i = 0; i < 32; i++) {
        memset(many_out[i], (int)i, 100);
        TRY(send_to(worker, worker->next, i, many_out[i], 100, &many[MANY + i]));
    }
    TRY(wait_for(worker, many + MANY, 32));
    TRY(job_barrier(worker->job));
    for (size_t i = 32; i-- > 0;)
        TRY(receive_from(worker, worker->previous, i, 0, many_in[i], 100, &many[i]));
    TRY(wait_for(worker, many, 32));
    for (size_t i = 0; i < 32; i++)
        REQUIRE(many_in[i][99] == i);
    return STATUS_OK;
}

/* Wildcard receives with an ignore mask get exactly one message from each worker. */
static enum status check_wildcards(struct worker *worker)
{
    int size = worker->transport->size, rank = worker->transport->rank;
    bool seen[16] = {false};
    REQUIRE(size <= 16);
    for (int i = 0; i < size; i++)
        TRY(receive_from(worker, TRANSPORT_ANY, (uint64_t)0xAB << 40, ((uint64_t)1 << 40) - 1, many_in[i],
                         sizeof many_in[i], &many[i]));
    TRY(job_barrier(worker->job));
    for (int i = 0; i < size; i++) {
        memset(many_out[i], rank, sizeof many_out[i]);
        TRY(send_to(worker, i, (uint64_t)0xAB << 40 | (uint64_t)(rank * 1000 + i), many_out[i], 4500, &many[MANY + i]));
    }
    TRY(wait_for(worker, many, (size_t)size));
    TRY(wait_for(worker, many + MANY, (size_t)size));
    for (int i = 0; i < size; i++) {
        REQUIRE(many[i].transfer.bytes == 4500);
        REQUIRE(many_in[i][0] < size && !seen[many_in[i][0]]);
        seen[many_in[i][0]] = true;
    }
    return STATUS_OK;
}

/* A receive stays pending until a message with its exact tag arrives. */
static enum status check_matching(struct worker *worker)
{
    int next = worker->next, previous = worker->previous;
    TRY(receive_from(worker, previous, 7, 0, many_in[0], 8, &many[0]));
    TRY(receive_from(worker, previous, 8, 0, many_in[1], 8, &many[1]));
    TRY(job_barrier(worker->job));
    memcpy(many_out[0], "eight", 6);
    memcpy(many_out[1], "seven", 6);
    TRY(send_to(worker, next, 8, many_out[0], 6, &many[2]));
    TRY(wait_for(worker, &many[1], 2));
    REQUIRE(!many[0].done);
    TRY(job_barrier(worker->job)); /* all workers have checked the pending receive */
    TRY(send_to(worker, next, 7, many_out[1], 6, &many[3]));
    TRY(wait_for(worker, many, 4));
    REQUIRE(strcmp((char *)many_in[0], "seven") == 0 && strcmp((char *)many_in[1], "eight") == 0);
    return STATUS_OK;
}

static enum status check_cancel(struct worker *worker)
{
    TRY(receive_from(worker, worker->previous, 1, 0, many_in[0], 100, &many[0]));
    TRY(receive_from(worker, TRANSPORT_ANY, 2, 0, many_in[1], 100, &many[1]));
    worker->transport->ops->cancel(worker->transport, &many[0].transfer);
    worker->transport->ops->cancel(worker->transport, &many[1].transfer);
    TRY(wait_for(worker, many, 2));
    REQUIRE(many[0].transfer.status == STATUS_INTERRUPTED);
    REQUIRE(many[1].transfer.status == STATUS_INTERRUPTED);
    TRY(job_barrier(worker->job));
    return exchange(worker, 5000);
}

static enum status check_self(struct worker *worker)
{
    int rank = worker->transport->rank;
    for (size_t i = 0; i < 4; i++) {
        static const size_t sizes[] = {0, 8, 5000, LARGEST};
        memset(out_bytes, (int)i + 1, sizes[i]);
        memset(in_bytes, 0, sizeof in_bytes);
        TRY(receive_from(worker, rank, i, 0, in_bytes, LARGEST, &many[0]));
        TRY(send_to(worker, rank, i, out_bytes, sizes[i], &many[1]));
        TRY(wait_for(worker, many, 2));
        REQUIRE(many[0].transfer.bytes == sizes[i] && memcmp(in_bytes, out_bytes, sizes[i]) == 0);
    }
    return STATUS_OK;
}

/* A long wait uses little CPU time, and the message that ends it is not lost. */
static enum status check_idle(struct worker *worker)
{
    TRY(receive_from(worker, worker->previous, 1, 0, many_in[0], 100, &many[0]));
    TRY(job_barrier(worker->job));
    if (worker->transport->rank == 0) {
        clock_sleep_ns(1000000000);
        TRY(send_to(worker, worker->next, 1, many_out[0], 100, &many[1]));
        TRY(wait_for(worker, many, 2));
    } else {
        const double began = clock_seconds();
        const clock_t before = clock();
        TRY(wait_for(worker, many, 1));
        const double used = (double)(clock() - before) / CLOCKS_PER_SEC, took = clock_seconds() - began;
        if (used > 0.4 * took) /* under load the wait lasts longer than a second */
            return fail(STATUS_INTERNAL, "%.2f s of waiting took %.2f s of processor time", took, used);
        TRY(send_to(worker, worker->next, 1, many_out[0], 100, &many[1]));
        TRY(wait_for(worker, &many[1], 1));
    }
    return STATUS_OK;
}

/* Send twelve equal messages one after the other, and count those of each connection. */
static enum status count_shares(struct worker *worker, const struct fabric_link *link, unsigned *shares)
{
    for (int message = 0; message < 12; message++) {
        struct tracked transfers[2];
        TRY(receive_from(worker, TRANSPORT_ANY, 1, 0, in_bytes, LARGEST, &transfers[0]));
        TRY(send_to(worker, worker->next, 1, out_bytes, 1000, &transfers[1]));
        shares[transfers[1].transfer.backlog - link->backlog]++;
        TRY(wait_for(worker, transfers, 2));
    }
    return STATUS_OK;
}

static enum status check_shares(struct worker *worker)
{
    REQUIRE(worker->transport->connections == 3);
    worker->connections = 3;
    struct fabric_link *link = &((struct fabric *)worker->transport)->links[worker->next];
    unsigned during[3] = {}, after[3] = {};
    link->backlog[1]++; /* as if a send were stuck in a full socket */
    TRY(count_shares(worker, link, during));
    REQUIRE(during[0] == 6 && during[1] == 0 && during[2] == 6);
    link->backlog[1]--;
    TRY(count_shares(worker, link, after));
    for (int k = 0; k < 3; k++) {
        REQUIRE(after[k] >= 3 && after[k] <= 5); /* To catch up, the middle one would take 8. */
        REQUIRE(link->backlog[k] == 0);
    }
    return STATUS_OK;
}

/* ---- messages from outside the job ---- */

/* A second transport has another key, and the worker's endpoints do not know its address. */
struct stranger {
    struct worker own, *target;
    fi_addr_t address;
};

#define NO_TAG UINT64_MAX

static enum status poll_both(struct stranger *stranger, uint64_t deadline)
{
    TRY(poll_once(&stranger->own, &(unsigned){0}));
    TRY(poll_once(stranger->target, &(unsigned){0}));
    return deadline_passed(deadline) ? fail(STATUS_TIMEOUT, "a stranger's message is stuck") : STATUS_OK;
}

/* Send with the tag as it is. The send may fail, because a provider may close the connection. */
static enum status send_foreign(struct stranger *stranger, uint64_t tag, size_t bytes)
{
    struct fid_ep *endpoint = ((struct fabric *)stranger->own.transport)->endpoint[0];
    const uint64_t deadline = deadline_after(PATIENCE);
    struct tracked sent = {.done = false};
    ssize_t rc = -FI_EAGAIN;
    while (rc == -FI_EAGAIN) {
        TRY(poll_both(stranger, deadline));
        rc = tag == NO_TAG ? fi_send(endpoint, out_bytes, bytes, nullptr, stranger->address, &sent)
                           : fi_tsend(endpoint, out_bytes, bytes, nullptr, stranger->address, tag, &sent);
    }
    while (rc == 0 && !sent.done)
        TRY(poll_both(stranger, deadline));
    return STATUS_OK;
}

static enum status aim_at(struct stranger *stranger, unsigned connection)
{
    struct fabric *own = (struct fabric *)stranger->own.transport;
    struct fabric *target = (struct fabric *)stranger->target->transport;
    char name[256];
    size_t length = sizeof name;
    REQUIRE(fi_getname(&target->endpoint[connection]->fid, name, &length) == 0);
    REQUIRE(fi_av_insert(own->av, name, 1, &stranger->address, 0, nullptr) == 1);
    return STATUS_OK;
}

/* A receive of any tag finds no message in the provider's queue. */
static enum status expect_nothing_kept(struct worker *worker)
{
    struct fabric *fabric = (struct fabric *)worker->transport;
    struct tracked any = {.done = false};
    do
        TRY(poll_once(worker, &(unsigned){0}));
    while (fabric->tags.has_idle_sink);
    REQUIRE(fi_trecv(fabric->endpoint[0], in_bytes, LARGEST, nullptr, FI_ADDR_UNSPEC, 0, UINT64_MAX, &any) == 0);
    worker->transport->ops->cancel(worker->transport, &any.transfer);
    TRY(wait_for(worker, &any, 1));
    REQUIRE(any.transfer.status == STATUS_INTERRUPTED);
    return STATUS_OK;
}

/* Messages keep their order, so a last one with the key shows that all others have arrived. */
static enum status drop_short_messages(struct stranger *stranger)
{
    struct worker *worker = stranger->target;
    const struct fabric *fabric = (struct fabric *)worker->transport;
    const uint64_t right_tag = fabric_wire_tag(fabric, 0, 5), any_tag = (UINT64_C(1) << TRANSPORT_TAG_BITS) - 1;
    struct tracked received;
    TRY(receive_from(worker, TRANSPORT_ANY, 0, any_tag, in_bytes, LARGEST, &received));
    for (uint64_t i = 0; i < MANY; i++) {
        const uint64_t mark = UINT64_C(1) << (fabric->tags.first_mark + (int)i % fabric->tags.marks);
        TRY(send_foreign(stranger, i, i % 33));
        TRY(send_foreign(stranger, right_tag ^ mark, 32));
        TRY(send_foreign(stranger, NO_TAG, 32));
    }
    TRY(send_foreign(stranger, right_tag, 40));
    TRY(wait_for(worker, &received, 1));
    REQUIRE(received.transfer.status == STATUS_OK && received.transfer.bytes == 40);
    return expect_nothing_kept(worker);
}

static enum status drop_all_messages(struct stranger *stranger)
{
    TRY(aim_at(stranger, 0));
    TRY(drop_short_messages(stranger));
    TRY(job_barrier(stranger->target->job));
    for (unsigned connection = 0; connection < stranger->target->transport->connections; connection++) {
        TRY(aim_at(stranger, connection));
        for (size_t bytes = 16; bytes < LARGEST; bytes *= 4) {
            TRY(send_foreign(stranger, 0, bytes));
            TRY(exchange(stranger->target, bytes));
        }
    }
    return job_barrier(stranger->target->job);
}

static enum status check_strangers(struct worker *worker)
{
    struct stranger stranger = {.own.job = worker->job, .target = worker};
    const struct fabric_request request = {
        .job = worker->job, .provider = worker->transport->provider, .connections = "1", .bypasses_node = true};
    TRY(fabric_open(&request, &stranger.own.transport));
    const uint64_t other_key = ((struct fabric *)stranger.own.transport)->tags.key;
    const enum status status = drop_all_messages(&stranger);
    stranger.own.transport->ops->close(stranger.own.transport);
    REQUIRE(other_key != ((struct fabric *)worker->transport)->tags.key);
    return status;
}

static const struct {
    const char *name;
    enum status (*run)(struct worker *worker);
} checks[] = {
    {"sizes", check_sizes},         {"outstanding", check_outstanding},
    {"order", check_order},         {"unexpected", check_unexpected},
    {"wildcards", check_wildcards}, {"matching", check_matching},
    {"cancel", check_cancel},       {"self", check_self},
    {"idle", check_idle},           {"shares", check_shares},
    {"strangers", check_strangers},
};

static enum status run_check(struct worker *worker, const char *name)
{
    for (size_t i = 0; i < countof(checks); i++)
        if (strcmp(checks[i].name, name) == 0) {
            TRY(checks[i].run(worker));
            return job_barrier(worker->job); /* don't close while a peer is still waiting */
        }
    return fail(STATUS_USAGE, "no check %s", name);
}

static enum status open_and_run(struct worker *worker, const char *transport, const char *check)
{
    struct fabric_request request = {.job = worker->job, .name = transport, .bypasses_node = true};
    TRY(fabric_open(&request, &worker->transport));
    int rank = worker->transport->rank, size = worker->transport->size;
    worker->next = (rank + 1) % size;
    worker->previous = (rank + size - 1) % size;
    enum status status = run_check(worker, check);
    worker->transport->ops->close(worker->transport);
    return status;
}

static enum status gather(void *job, const void *mine, size_t bytes, void *all)
{
    return job_allgather(job, mine, bytes, all);
}

/* Run in a job like one that MPI has started, which has no control connection. */
static enum status adopt_and_run(struct job *job, const char *transport, const char *check)
{
    const struct job_manager manager = {
        .rank = job_rank(job), .size = job_size(job), .allgather = gather, .context = job};
    struct worker worker = {.job = nullptr};
    TRY(job_adopt(&manager, nullptr, &worker.job));
    const enum status status = open_and_run(&worker, transport, check);
    job_destroy(worker.job);
    return status;
}

int main(int argc, char **argv)
{
    struct worker worker = {.job = nullptr};
    enum status status = argc >= 3 ? job_join(nullptr, &worker.job) : fail(STATUS_USAGE, "TRANSPORT CHECK [adopted]");
    if (status == STATUS_OK)
        status = argc > 3 ? adopt_and_run(worker.job, argv[1], argv[2]) : open_and_run(&worker, argv[1], argv[2]);
    if (status == STATUS_OK)
        status = job_leave(worker.job);
    if (status != STATUS_OK)
        (void)fprintf(stderr, "worker_fabric: %s\n", status_message());
    job_destroy(worker.job);
    return status == STATUS_OK ? 0 : 1;
}
