/* site_links.c - the transport of a generation. See replica.h.
 *
 * The election probes only each site's first port. So a new generation sends a test message between all pairs of members.
 * Unlike a failed exchange, that shows which link is broken. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "base/clock.h"
#include "comm/library/sites/replica.h"

#define TEST_TAG ((UINT64_C(1) << TRANSPORT_TAG_BITS) - 1)
constexpr double TEST_SHARE = 0.75; /* of the deadline, at most: the other members wait in a collective meanwhile */
constexpr double LONGEST_POLL_S =
    0.25; /* If one poll takes longer, the process was paused. That time does not count. */
constexpr double WATCH_EVERY_S = 0.1;
constexpr int TEST_BYTES = 10000; /* longer than a jumbo frame */
constexpr int WAIT_NS = 1000000;

/* ---- the test ---- */

enum direction { INWARD, OUTWARD, DIRECTIONS };

struct test_message {
    struct transfer transfer;
    enum { MESSAGE_NEW, MESSAGE_POSTED, MESSAGE_DONE, MESSAGE_FAILED } stage;
};

struct test_link {
    struct test_message message[DIRECTIONS];
    char received[TEST_BYTES];
};

struct link_test {
    struct replica *replica;
    struct job *job;
    struct test_link *link; /* by rank */
    int pending;            /* messages that are neither done nor failed */
};

static void finish(struct link_test *test, struct test_message *message, enum status status)
{
    message->stage = status == STATUS_OK ? MESSAGE_DONE : MESSAGE_FAILED;
    test->pending--;
}

static void post(struct link_test *test, struct transport *transport, int peer, enum direction direction)
{
    static const char zeros[TEST_BYTES];
    struct test_link *link = &test->link[peer];
    struct test_message *message = &link->message[direction];
    if (peer == transport->rank || message->stage != MESSAGE_NEW)
        return;
    message->transfer.context = message;
    const enum status status =
        direction == OUTWARD
            ? transport->ops->send(transport, peer, TEST_TAG, zeros, TEST_BYTES, &message->transfer)
            : transport->ops->receive(transport, peer, TEST_TAG, 0, link->received, TEST_BYTES, &message->transfer);
    if (status == STATUS_OK)
        message->stage = MESSAGE_POSTED;
    else if (status < 0)
        finish(test, message, status);
}

static enum status send_to_all(struct link_test *test, struct transport *transport)
{
    const double deadline = job_deadline(test->job);
    double left_s = fmin(election_silence_s(deadline), TEST_SHARE * deadline), polled_s = clock_seconds();
    test->pending = DIRECTIONS * (transport->size - 1);
    for (unsigned idle = 0; test->pending > 0 && left_s > 0;) {
        struct transfer *done[DIRECTIONS * JOB_SITES_MOST];
        size_t count = 0;
        TRY(job_check(test->job));
        for (enum direction direction = 0; direction < DIRECTIONS; direction++)
            for (int peer = 0; peer < transport->size; peer++)
                post(test, transport, peer, direction);
        TRY(transport->ops->progress(transport, done, countof(done), &count));
        for (size_t i = 0; i < count; i++)
            finish(test, done[i]->context, done[i]->status);
        idle = count > 0 ? 0 : idle + 1;
        if (idle > 0)
            transport->ops->wait(transport, WAIT_NS, idle);
        const double now_s = clock_seconds();
        left_s -= fmin(now_s - polled_s, LONGEST_POLL_S);
        polled_s = now_s;
    }
    return STATUS_OK;
}

static site_set find_unreached(const struct link_test *test)
{
    site_set sites = 0;
    for (int rank = 0; rank < job_size(test->job); rank++) {
        const struct test_message *message = test->link[rank].message;
        const bool works = message[INWARD].stage == MESSAGE_DONE && message[OUTWARD].stage == MESSAGE_DONE;
        if (!works && rank != job_rank(test->job))
            sites |= set_of(job_worker(test->job, rank));
    }
    return sites;
}

/* A link is blamed only if the all-gather shows that both its ends have stayed for the whole test. */
static enum status test_links(void *context, struct transport *transport)
{
    struct link_test *test = context;
    site_set all[JOB_SITES_MOST];
    TRY(send_to_all(test, transport));
    const site_set unreached = find_unreached(test);
    TRY(job_allgather(test->job, &unreached, sizeof unreached, all));
    election_blame_links(test->replica->election, unreached);
    for (int rank = 0; rank < job_size(test->job); rank++)
        if (all[rank] != 0)
            return fail(STATUS_UNAVAILABLE, "no data passes between the sites %d and %d: open the fourth port of both",
                        job_worker(test->job, rank), set_lowest(all[rank]));
    return STATUS_OK;
}

/* ---- long transfers ----
 *
 * A member can have nothing to do in an exchange until a slow copy between two others has ended. Those two therefore report
 * the phase JOB_DATA in their heartbeats, which suspends the deadlines of all members. A transfer that has stopped leaves
 * that phase, and a short one never enters it, so a stuck exchange still times out. */

static void watch_transfer(void *context, bool moved)
{
    struct generation *generation = context;
    struct transfer_watch *watch = &generation->transfer;
    const double now_s = clock_seconds(), deadline = job_deadline(generation->job);
    if (moved)
        watch->moved_s = now_s;
    if (now_s - watch->checked_s < WATCH_EVERY_S)
        return;
    watch->checked_s = now_s;
    if (now_s - watch->moved_s > deadline / 8) /* On a slow link, bytes move long before a message is complete. */
        watch->moved_s = fmax(watch->moved_s, now_s - sockets_quiet_seconds(generation->sockets));
    const bool is_long = watch->moved_s - watch->began_s > deadline / 4;
    const bool moves = now_s - watch->moved_s < deadline / 4;
    job_enter(generation->job, is_long && moves ? JOB_DATA : JOB_COMPUTES);
}

void links_begin_transfer(struct generation *generation)
{
    const double now_s = clock_seconds();
    generation->transfer = (struct transfer_watch){now_s, now_s, now_s};
}

void links_end_transfer(struct generation *generation)
{
    job_enter(generation->job, JOB_COMPUTES);
}

/* ---- open, close ---- */

static enum status open_fabric(struct replica *replica, const struct generation *generation,
                               struct transport **transport)
{
    struct link_test test = {.replica = replica, .job = generation->job};
    bool fails_here = false;
    const struct fabric_request request = {.job = generation->job,
                                           .name = "tcp",
                                           .probe = test_links,
                                           .context = &test,
                                           .fails_here = &fails_here,
                                           .measured = &replica->measured_connections};
    TRY(NEW(test.link, (size_t)job_size(generation->job)));
    const enum status status = fabric_open(&request, transport);
    free(test.link);
    if (status < 0 && fails_here)
        election_blame_links(replica->election, generation_members(generation));
    return status;
}

enum status links_open(struct replica *replica, struct generation *generation)
{
    struct job *job = generation->job;
    struct comm_request request = {
        .job = job, .deadline = job_deadline(job), .polled = watch_transfer, .context = generation};
    TRY(job_size(job) == 1 ? solo_open(&request.transport) : open_fabric(replica, generation, &request.transport));
    TRY(comm_open(&request, &generation->comm));
    generation->sockets = request.transport->sockets;
    site_set_sockets(replica->site, generation->sockets);
    return STATUS_OK;
}

void links_close(struct replica *replica, struct generation *generation)
{
    site_set_sockets(replica->site, nullptr);
    comm_close(generation->comm);
}
