/* test_inject.c - delivery of delayed messages. Only lower bounds on delays are checked, because upper bounds
 * depend on the machine. */
#include "comm/transport/inject.h"

#include <pthread.h>
#include <string.h>

#include "base/clock.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { MESSAGES = 60, PAIR = 2, TAGS = 3 };

static struct inject parsed(const char *text)
{
    struct inject inject;
    cr_assert_eq(inject_parse(text, &inject), STATUS_OK, "%s: %s", text, status_message());
    return inject;
}

Test(inject, only_a_straggler_sleeps)
{
    const struct inject nominal = parsed("straggler=1:3");
    const double begin = clock_seconds();
    inject_compute(&nominal, 1, 0, 0, 100);
    inject_compute(&nominal, 1, 1, 0, 0.005);
    cr_expect_geq(clock_seconds() - begin, 0.01);
}

/* ---- messages ---- */

static void open_pair(const char *text, enum loopback_mode mode, struct transport **pair)
{
    const struct inject inject = parsed(text);
    struct transport *plain[PAIR];
    cr_assert_eq(loopback_open(PAIR, mode, 11, plain), STATUS_OK);
    for (int i = 0; i < PAIR; i++)
        cr_assert_eq(inject_open(&inject, 5, plain[i], &pair[i]), STATUS_OK, "%s", status_message());
}

static void close_pair(struct transport **pair)
{
    for (int i = 0; i < PAIR; i++)
        pair[i]->ops->close(pair[i]);
}

static size_t turn(struct transport *transport, struct transfer **done, size_t limit)
{
    size_t count = 0;
    cr_assert_eq(transport->ops->progress(transport, done, limit, &count), STATUS_OK, "%s", status_message());
    return count;
}

/* Send numbered messages with several tags. Each must arrive once, in order per tag, after at least `least` seconds. */
static void exchange(const char *text, enum loopback_mode mode, double least)
{
    static struct transfer sent[MESSAGES], received[MESSAGES];
    static uint32_t numbers[MESSAGES][200], landed[MESSAGES][200];
    static double began[MESSAGES];
    struct transport *pair[PAIR];
    struct transfer *done[16];
    int reports = 0, arrivals = 0;
    open_pair(text, mode, pair);
    for (int i = 0; i < MESSAGES; i++) {
        const size_t bytes = sizeof(uint32_t) * (size_t)(i % 5 == 4 ? 200 : 1); /* rendezvous or eager */
        numbers[i][0] = (uint32_t)i;
        while (pair[1]->ops->receive(pair[1], 0, (uint64_t)i % TAGS, 0, landed[i], sizeof landed[i], &received[i]) ==
               STATUS_AGAIN)
            (void)turn(pair[1], done, 0);
        began[i] = clock_seconds();
        cr_assert_eq(pair[0]->ops->send(pair[0], 1, (uint64_t)i % TAGS, numbers[i], bytes, &sent[i]), STATUS_OK);
    }
    while (reports < MESSAGES || arrivals < MESSAGES) {
        reports += (int)turn(pair[0], done, 16);
        const size_t count = turn(pair[1], done, 16);
        for (size_t k = 0; k < count; k++) {
            const int number = (int)(done[k] - received);
            cr_assert_eq(done[k]->status, STATUS_OK);
            cr_assert_eq(landed[number][0], (uint32_t)number, "%s: %u arrived instead of %d", text, landed[number][0],
                         number);
            cr_assert_geq(clock_seconds() - began[number], least, "%s: message %d is early", text, number);
        }
        arrivals += (int)count;
        pair[0]->ops->wait(pair[0], 100000, 1000);
    }
    cr_expect_eq(reports, MESSAGES);
    cr_expect_eq(arrivals, MESSAGES);
    close_pair(pair);
}

Test(inject, keeps_the_order_of_messages)
{
    for (int mode = LOOPBACK_IN_ORDER; mode <= LOOPBACK_DELAYED; mode++) {
        exchange("", (enum loopback_mode)mode, 0);
        exchange("delay=2ms", (enum loopback_mode)mode, 2e-3);
        exchange("delay=1ms,jitter=3ms", (enum loopback_mode)mode, 1e-3);
        exchange("bandwidth=1MB/s,jitter=1ms", (enum loopback_mode)mode, 4e-6);
        exchange("delay=5ms@1-0", (enum loopback_mode)mode, 0);
        exchange("straggler=0:101", (enum loopback_mode)mode, 1e-3);
    }
}

/* 10 messages of 1000 bytes at 1 MB/s: the last leaves after 10 ms. */
Test(inject, bandwidth_adds_up)
{
    struct transport *pair[PAIR];
    struct transfer *done[16], sent[10], received[10];
    unsigned char from[1000] = {}, to[10][1000];
    int arrivals = 0;
    open_pair("bandwidth=1MB/s", LOOPBACK_IN_ORDER, pair);
    const double begin = clock_seconds();
    for (int i = 0; i < 10; i++) {
        cr_assert_eq(pair[1]->ops->receive(pair[1], 0, 1, 0, to[i], sizeof to[i], &received[i]), STATUS_OK);
        cr_assert_eq(pair[0]->ops->send(pair[0], 1, 1, from, sizeof from, &sent[i]), STATUS_OK);
    }
    while (arrivals < 10) {
        (void)turn(pair[0], done, 16);
        arrivals += (int)turn(pair[1], done, 16);
    }
    cr_expect_geq(clock_seconds() - begin, 0.01);
    close_pair(pair);
}

Test(inject, cancels_a_receive)
{
    struct transport *pair[PAIR];
    struct transfer *done[16], receive;
    char byte = 0;
    open_pair("delay=1000s", LOOPBACK_IN_ORDER, pair);
    EXPECT_OK(pair[0]->ops->receive(pair[0], 1, 1, 0, &byte, 1, &receive));
    pair[0]->ops->cancel(pair[0], &receive);
    cr_assert_eq(turn(pair[0], done, 16), 1);
    cr_expect(done[0] == &receive && receive.status == STATUS_INTERRUPTED);
    close_pair(pair);
}

Test(inject, disables_node_memory)
{
    struct transport *pair[PAIR];
    struct text text = {};
    open_pair("delay=1us", LOOPBACK_NODE, pair);
    cr_expect_null(pair[0]->node);
    pair[0]->ops->describe(pair[0], &text);
    cr_expect(strstr(text_string(&text), "impaired by delay=1us, which switches node memory off") != nullptr, "%s",
              text_string(&text));
    text_release(&text);
    close_pair(pair);
}

/* ---- teams ---- */

struct maker {
    struct comm *comm;
    struct team *team;
    enum status status;
};

static void *make_team(void *context)
{
    static const int both[PAIR] = {0, 1};
    struct maker *maker = context;
    maker->status = team_create(maker->comm, both, PAIR, &maker->team);
    return nullptr;
}

/* Worker 0 stops polling when team_create() returns, so its delayed reply must have been sent by then. */
Test(inject, team_creation_completes_when_replies_are_delayed)
{
    struct transport *pair[PAIR];
    struct maker makers[PAIR] = {{nullptr}};
    pthread_t thread[PAIR];
    open_pair("delay=5ms", LOOPBACK_IN_ORDER, pair);
    for (int i = 0; i < PAIR; i++) {
        EXPECT_OK(comm_open(&(struct comm_request){.transport = pair[i], .deadline = 20}, &makers[i].comm));
        cr_assert_eq(pthread_create(&thread[i], nullptr, make_team, &makers[i]), 0);
    }
    for (int i = 0; i < PAIR; i++)
        cr_assert_eq(pthread_join(thread[i], nullptr), 0);
    for (int i = 0; i < PAIR; i++) {
        cr_expect_eq(makers[i].status, STATUS_OK, "worker %d", i);
        team_destroy(makers[i].team);
    }
    for (int i = 0; i < PAIR; i++)
        comm_close(makers[i].comm);
}
