/* plain_loopback.c - all-to-all messages with one thread per endpoint, for ThreadSanitizer. */
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "tests/comm/support_loopback.h"

constexpr int WORKERS = 4;
constexpr int ROUNDS = 40;
constexpr int LARGEST = 1500;

struct worker {
    struct transport *transport;
    unsigned char out[WORKERS][LARGEST], in[WORKERS][LARGEST];
    struct transfer sends[WORKERS], receives[WORKERS];
    const char *failure;
};

static size_t round_bytes(int round)
{
    return (size_t)round * 37 % LARGEST + 1;
}

static unsigned char content(int from, int to, int round, size_t index)
{
    return (unsigned char)((size_t)(from * 64 + to * 16 + round) + index);
}

/* Retry a post until it is accepted, polling in between. Returns the number of completions seen. */
static size_t post(struct worker *worker, int peer, int round, bool sending)
{
    struct transport *transport = worker->transport;
    struct transfer *done[2 * WORKERS];
    size_t have = 0;
    for (;;) {
        size_t count = 0;
        enum status status = sending ? transport->ops->send(transport, peer, (uint64_t)round, worker->out[peer],
                                                            round_bytes(round), &worker->sends[peer])
                                     : transport->ops->receive(transport, peer, (uint64_t)round, 0, worker->in[peer],
                                                               LARGEST, &worker->receives[peer]);
        if (status != STATUS_AGAIN)
            return status == STATUS_OK ? have : (worker->failure = "post", have);
        if (transport->ops->progress(transport, done, 2 * WORKERS, &count) != STATUS_OK)
            worker->failure = "progress";
        have += count;
    }
}

static void exchange(struct worker *worker, int round, uint64_t deadline)
{
    struct transport *transport = worker->transport;
    struct transfer *done[2 * WORKERS];
    size_t have = 0, count = 0;
    for (int peer = 0; peer < WORKERS; peer++) {
        for (size_t i = 0; i < round_bytes(round); i++)
            worker->out[peer][i] = content(transport->rank, peer, round, i);
        memset(worker->in[peer], 0, LARGEST);
        have += post(worker, peer, round, round % 2 == 0);
    }
    for (int peer = 0; peer < WORKERS; peer++)
        have += post(worker, peer, round, round % 2 != 0);
    for (unsigned idle = 0; have < 2 * (size_t)WORKERS && worker->failure == nullptr; have += count) {
        if (transport->ops->progress(transport, done, 2 * WORKERS, &count) != STATUS_OK)
            worker->failure = "progress";
        idle = count > 0 ? 0 : idle + 1;
        if (count == 0)
            transport->ops->wait(transport, 100000, idle);
        if (deadline_passed(deadline))
            worker->failure = "deadline";
    }
}

static void check(struct worker *worker, int round)
{
    for (int peer = 0; peer < WORKERS; peer++) {
        if (worker->receives[peer].status != STATUS_OK || worker->receives[peer].bytes != round_bytes(round))
            worker->failure = "status";
        for (size_t i = 0; i < round_bytes(round); i++)
            if (worker->in[peer][i] != content(peer, worker->transport->rank, round, i))
                worker->failure = "content";
    }
}

static void *work(void *context)
{
    struct worker *worker = context;
    uint64_t deadline = deadline_after(120);
    for (int round = 0; round < ROUNDS && worker->failure == nullptr; round++) {
        exchange(worker, round, deadline);
        if (worker->failure == nullptr)
            check(worker, round);
    }
    worker->transport->ops->close(worker->transport);
    return nullptr;
}

static struct worker workers[WORKERS];

static bool run(enum loopback_mode mode)
{
    struct transport *transports[WORKERS];
    pthread_t threads[WORKERS];
    bool good = true;
    if (loopback_open(WORKERS, mode, 1, transports) != STATUS_OK)
        return false;
    memset(workers, 0, sizeof workers);
    for (int i = 0; i < WORKERS; i++) {
        workers[i].transport = transports[i];
        if (pthread_create(&threads[i], nullptr, work, &workers[i]) != 0)
            return false;
    }
    for (int i = 0; i < WORKERS; i++) {
        (void)pthread_join(threads[i], nullptr);
        if (workers[i].failure != nullptr) {
            (void)fprintf(stderr, "mode %d, worker %d: %s\n", (int)mode, i, workers[i].failure);
            good = false;
        }
    }
    return good;
}

int main(void)
{
    bool good = run(LOOPBACK_IN_ORDER);
    good = run(LOOPBACK_SHUFFLED) && good;
    good = run(LOOPBACK_DELAYED) && good;
    return good ? 0 : 1;
}
