/* test_star.c - only workers with the job's token get a connection to rank 0, and strangers cannot keep them out. */
#include <pthread.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/control/address.h"
#include "comm/live/star.h"
#include "tests/base/expect.h"

#define HOST "127.0.0.1"
constexpr double PATIENCE = 100.0;
constexpr int WORKERS = 3;

static const struct star_key ours = {.token = "the job's token", .deadline = PATIENCE};
static const struct star_key theirs = {.token = "another token", .deadline = PATIENCE};

struct hub {
    int listener, port, socket[WORKERS];
    pthread_t thread;
    enum status status;
};

static void *accept_all(void *context)
{
    struct hub *hub = context;
    hub->status = star_accept(hub->listener, &ours, WORKERS, hub->socket);
    return nullptr;
}

static void start_hub(struct hub *hub)
{
    *hub = (struct hub){.socket = {-1, -1, -1}};
    hub->port = 0;
    cr_assert_eq(star_listen(HOST, &hub->listener, &hub->port), STATUS_OK);
    cr_assert_eq(pthread_create(&hub->thread, nullptr, accept_all, hub), 0);
}

/* Connect the workers from `first` on, and check that each socket leads to its rank. */
static void expect_all_join(struct hub *hub, int first, int own[WORKERS])
{
    for (int rank = first; rank < WORKERS; rank++)
        EXPECT_OK(star_connect(HOST, hub->port, &ours, rank, &own[rank]));
    pthread_join(hub->thread, nullptr);
    cr_assert_eq(hub->status, STATUS_OK);
    for (int rank = 0; rank < WORKERS; rank++) {
        int received = -1;
        EXPECT_OK(star_send(own[rank], &rank, sizeof rank, PATIENCE));
        EXPECT_OK(star_receive(hub->socket[rank], &received, sizeof received, PATIENCE));
        cr_expect_eq(received, rank);
        close(own[rank]);
        cr_expect_eq(star_receive(hub->socket[rank], &received, 1, PATIENCE), STATUS_PEER_LOST);
        close(hub->socket[rank]);
    }
    close(hub->listener);
}

static void expect_refused(const struct hub *hub, const struct star_key *key, int rank)
{
    int socket;
    cr_expect_eq(star_connect(HOST, hub->port, key, rank, &socket), STATUS_REFUSED, "rank %d", rank);
    close(socket);
}

static int connect_plainly(int port)
{
    struct addrinfo *list;
    int socket = -1;
    cr_assert_eq(address_resolve(HOST, port, &list), STATUS_OK);
    cr_assert_eq(address_connect(list, deadline_after(PATIENCE), &socket), 0);
    freeaddrinfo(list);
    return socket;
}

Test(star, refuses_another_token_a_taken_rank_and_an_unknown_rank)
{
    struct hub hub;
    int own[WORKERS];
    start_hub(&hub);
    expect_refused(&hub, &theirs, 0);
    EXPECT_OK(star_connect(HOST, hub.port, &ours, 0, &own[0]));
    expect_refused(&hub, &ours, 0);
    expect_refused(&hub, &ours, WORKERS);
    expect_refused(&hub, &ours, -1);
    expect_all_join(&hub, 1, own);
}

Test(star, admits_the_workers_beside_silent_and_garbled_connections)
{
    constexpr int STRANGERS = 50;
    static const char noise[200] = "GET / HTTP/1.1";
    struct hub hub;
    int stranger[STRANGERS], own[WORKERS];
    start_hub(&hub);
    for (int i = 0; i < STRANGERS; i++) {
        stranger[i] = connect_plainly(hub.port);
        EXPECT_OK(star_send(stranger[i], noise, (size_t)(i % 5) * 50, PATIENCE));
    }
    expect_all_join(&hub, 0, own);
    for (int i = 0; i < STRANGERS; i++)
        close(stranger[i]);
}

/* It plays a server that has no token: it sends a challenge, and then any reply. */
static void *pretend(void *context)
{
    static const unsigned char zeros[AUTH_NONCE_BYTES + AUTH_MAC_BYTES];
    struct hub *hub = context;
    hub->socket[0] =
        address_wait(hub->listener, POLLIN, deadline_after(PATIENCE)) ? accept(hub->listener, nullptr, nullptr) : -1;
    hub->status = star_send(hub->socket[0], zeros, sizeof zeros, PATIENCE);
    return nullptr;
}

Test(star, a_worker_refuses_a_server_without_the_token)
{
    struct hub hub = {.port = 0};
    cr_assert_eq(star_listen(HOST, &hub.listener, &hub.port), STATUS_OK);
    cr_assert_eq(pthread_create(&hub.thread, nullptr, pretend, &hub), 0);
    expect_refused(&hub, &ours, 1);
    pthread_join(hub.thread, nullptr);
    cr_expect_eq(hub.status, STATUS_OK);
    close(hub.socket[0]);
    close(hub.listener);
}

Test(star, names_the_worker_that_does_not_come)
{
    const struct star_key hasty = {.deadline = 0.01};
    int listener, port = 0, socket[WORKERS] = {STDIN_FILENO, -1, -1};
    cr_assert_eq(star_listen(HOST, &listener, &port), STATUS_OK);
    cr_expect_eq(star_accept(listener, &hasty, WORKERS, socket), STATUS_TIMEOUT);
    cr_expect_not_null(strstr(status_message(), "rank 1 has not connected"), "%s", status_message());
    close(listener);
}
