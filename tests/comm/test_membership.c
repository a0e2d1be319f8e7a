/* test_membership.c - the order and the duration of a regrouping. The tests pass the time in, so they need no clock. */
#include "comm/bootstrap/membership.c" /* NOLINT(bugprone-suspicious-include): the rounds are private */

#include <criterion/criterion.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <zlib.h>

#include "tests/base/expect.h"

enum { DEADLINE = 30, MOST = 9 };

TestSuite(membership, .timeout = 300);

/* Each worker gets a port that queues notices. Worker 0's is the job's address. */
static void open_memberships(struct membership **memberships, int size)
{
    for (int w = 0; w < size; w++) {
        struct addrinfo *list = nullptr;
        EXPECT_OK(NEW(memberships[w], 1));
        struct membership *membership = memberships[w];
        *membership = (struct membership){
            .env.size = size, .deadline = DEADLINE, .generation = -1, .self = {.life = (uint64_t)w + 1, .worker = w}};
        EXPECT_OK(NEW(membership->state, (size_t)size));
        EXPECT_OK(address_resolve("127.0.0.1", 0, &list));
        cr_assert_eq(address_listen(list, &membership->listener), 0);
        freeaddrinfo(list);
        address_of(membership->listener, false, membership->self.address);
        memcpy(membership->address, memberships[0]->self.address, sizeof membership->address);
    }
}

static void close_memberships(struct membership **memberships, int size)
{
    for (int w = 0; w < size; w++)
        membership_close(memberships[w]);
}

/* Return the seconds until worker `hung` leads, if all lower workers are silent. */
static int seconds_to_give_up(int hung)
{
    constexpr int ROUND = 3;
    struct membership *memberships[MOST];
    int seconds = 0;
    open_memberships(memberships, hung + 1);
    struct membership *survivor = memberships[hung];
    survivor->generation = 0;
    for (int w = 0; w <= hung; w++)
        survivor->state[w] =
            (struct worker_state){.member = memberships[w]->self, .presence = w < hung ? AWAITED : PRESENT};
    for (; !call_members(survivor, ROUND) && seconds < 100 * DEADLINE; seconds += ROUND)
        for (int w = 0; w < hung; w++) /* Empty the queues. These workers are no members, and do not answer. */
            for (int fd; (fd = accept4(memberships[w]->listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0;)
                close(fd);
    cr_expect_eq(count(survivor, SILENT), hung);
    close_memberships(memberships, hung + 1);
    return seconds;
}

Test(membership, eight_hung_workers_cost_no_more_time_than_two)
{
    const int two = seconds_to_give_up(2);
    cr_expect_eq(seconds_to_give_up(1), DEADLINE);
    cr_expect(two > 3 * DEADLINE && two < 4 * DEADLINE, "%d", two);
    cr_expect_eq(seconds_to_give_up(8), two);
}

/* Read the notices, once the first has arrived in full. */
static void deliver(struct membership *membership)
{
    struct notice notice;
    cr_assert(address_wait(membership->listener, POLLIN, deadline_after(DEADLINE)), "worker %d gets no notice",
              membership->self.worker);
    for (int fd; (fd = accept4(membership->listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0; close(fd)) {
        cr_assert(address_wait(fd, POLLIN, deadline_after(DEADLINE)) && notice_receive(membership, fd, &notice));
        handle(membership, &notice);
    }
}

/* Workers 0 and 1 have restarted, and worker 2 leads the job towards a distant checkpoint. */
Test(membership, an_joiner_keeps_waiting_while_worker_0_waits_too)
{
    struct membership *memberships[3];
    open_memberships(memberships, 3);
    memberships[2]->generation = 1;
    for (int deadlines = 0; deadlines < 5; deadlines++) {
        cr_assert_not(apply(memberships[1], DEADLINE));
        deliver(memberships[0]);
        memberships[2]->look_due = 1;
        (void)membership_has_joiner(memberships[2]);
        deliver(memberships[0]);
        deliver(memberships[1]);
        EXPECT_OK(check_wanted(memberships[1]));
        for (int fd; (fd = accept4(memberships[2]->listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0;)
            close(fd);
    }
    close_memberships(memberships, 3);
}

/* The leader has died after it sent the list of members to worker 2, and before it sent it to the joiner. */
static void regroup_with_a_joiner_on_the_list(int joiner)
{
    struct membership *memberships[3];
    open_memberships(memberships, 3);
    struct membership *survivor = memberships[2];
    survivor->generation = 1;
    survivor->options.tolerate = 1;
    for (int w = 0; w < 3; w++)
        survivor->state[w] =
            (struct worker_state){.member = memberships[w]->self, .presence = w < 2 ? AWAITED : PRESENT};
    survivor->state[1 - joiner].presence = DEAD;
    cr_assert_not(call_members(survivor, 0));
    deliver(memberships[joiner]);
    while (survivor->state[joiner].presence != DEAD)
        deliver(survivor);
    cr_expect(call_members(survivor, 0), "the survivor leads without a wait");
    cr_expect_eq(count_successors(survivor), 2);
    EXPECT_OK(check_quorum(survivor));
    close_memberships(memberships, 3);
}

Test(membership, a_joiner_that_has_missed_the_list_of_members_joins_again)
{
    regroup_with_a_joiner_on_the_list(0);
    regroup_with_a_joiner_on_the_list(1);
}

/* ---- the result of an all-gather ---- */

enum { WORKERS = 3, MARK_BYTES = 16 };
static const char marks[WORKERS][MARK_BYTES] = {"mark of rank 0", "mark of rank 1", "mark of rank 2"};
static char rank_0_address[ADDRESS_BYTES], receivers[WORKERS][ADDRESS_BYTES];
static int results;
static pthread_mutex_t watch = PTHREAD_MUTEX_INITIALIZER;

/* Replaces the C library's function, to record where the contribution of rank 0 comes from and where results go. */
ssize_t send(int fd, const void *data, size_t bytes, int flags)
{
    const bool of_rank_0 = memmem(data, bytes, marks[0], MARK_BYTES) != nullptr;
    unsigned char result[2 * sizeof marks]; /* It travels compressed. */
    uLongf result_bytes = sizeof result;
    const bool is_result = compress(result, &result_bytes, (const Bytef *)marks, sizeof marks) == Z_OK &&
                           memmem(data, bytes, result, result_bytes) != nullptr;
    pthread_mutex_lock(&watch);
    if (is_result && results < WORKERS)
        address_of(fd, true, receivers[results++]);
    else if (of_rank_0)
        address_of(fd, false, rank_0_address);
    pthread_mutex_unlock(&watch);
    return syscall(SYS_sendto, fd, data, bytes, flags, nullptr, 0);
}

static void *gather_marks(void *context)
{
    const struct channel_request *request = context;
    struct channel *channel = nullptr;
    const struct pattern allgather = {.kind = PATTERN_ALLGATHER};
    char all[WORKERS][MARK_BYTES];
    const bool ok = channel_open(request, &channel) == STATUS_OK &&
                    channel_collect(channel, allgather, marks[request->rank], MARK_BYTES, all) == STATUS_OK &&
                    channel_goodbye(channel) == STATUS_OK;
    channel_close(channel);
    return ok ? context : nullptr;
}

/* Rank 0 hosts the server. If it got a result first, it could pass a snapshot and die before the others have one. */
Test(membership, rank_0_is_the_last_to_get_a_result)
{
    const struct job_options options = {.deadline = 200};
    struct membership *host;
    struct server *server = nullptr;
    struct channel_request requests[WORKERS];
    pthread_t threads[WORKERS];
    open_memberships(&host, 1);
    const struct server_request request = {.size = WORKERS, .deadline = options.deadline, .listener = host->listener};
    host->listener = -1;
    EXPECT_OK(server_open(&request, &server));
    for (int rank = 0; rank < WORKERS; rank++) {
        requests[rank] = (struct channel_request){.address = host->address,
                                                  .hosted = true,
                                                  .rank = rank,
                                                  .size = WORKERS,
                                                  .deadline = options.deadline,
                                                  .options = &options};
        cr_assert_eq(pthread_create(&threads[rank], nullptr, gather_marks, &requests[rank]), 0);
    }
    for (int rank = 0; rank < WORKERS; rank++) {
        void *result = nullptr;
        cr_expect(pthread_join(threads[rank], &result) == 0 && result != nullptr);
    }
    server_close(server);
    cr_assert_eq(results, WORKERS);
    cr_expect_str_eq(receivers[WORKERS - 1], rank_0_address);
    close_memberships(&host, 1);
}

/* Without the lifelines, the leader would wait for a whole deadline, and then fail with STATUS_TIMEOUT. */
Test(membership, a_guest_that_dies_before_it_has_joined_is_lost_at_once)
{
    const struct job_options options = {.deadline = 200};
    struct membership *host;
    struct server *server = nullptr;
    struct channel *channel = nullptr;
    int living[2], dying[2];
    open_memberships(&host, 1);
    cr_assert(socketpair(AF_UNIX, SOCK_STREAM, 0, living) == 0 && socketpair(AF_UNIX, SOCK_STREAM, 0, dying) == 0);
    const struct server_request request = {.size = WORKERS,
                                           .deadline = options.deadline,
                                           .listener = host->listener,
                                           .lifeline = (const int[]){-1, living[0], dying[0]}};
    const struct channel_request leader = {
        .address = host->address, .hosted = true, .size = WORKERS, .deadline = options.deadline, .options = &options};
    host->listener = -1;
    EXPECT_OK(server_open(&request, &server));
    close(dying[1]);
    cr_expect_eq(channel_open(&leader, &channel), STATUS_PEER_LOST, "%s", status_message());
    cr_expect_not_null(strstr(status_message(), "rank 2 was lost"), "%s", status_message());
    channel_close(channel);
    server_close(server);
    close(living[1]);
    close_memberships(&host, 1);
}
