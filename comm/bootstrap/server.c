/* server.c - the thread in rank 0's process that serves the control channel. */
#include "comm/bootstrap/server.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/bootstrap/launcher.h"

#define OTHERS_NS 300000000u /* longest wait for STOP to reach the other workers before rank 0 exits */
#define SETTLE_NS 1000000000u
constexpr int OTHER_FILES = 256; /* descriptors reserved for rank 0's transports and data */

struct server {
    struct launcher state;
    struct lifeline {
        int fd;
        bool has_ended;
    } * lifeline; /* by rank; NULL if there are none, or once all workers have joined */
    pthread_t thread;
    atomic_bool settled; /* STOP was sent to the other workers; the server thread then sends it to rank 0 */
};

static bool is_flushed(const struct launcher *state, int low)
{
    for (int i = low; i < state->size; i++)
        if (state->members[i].connection.fd >= 0 && state->members[i].connection.queued > 0)
            return false;
    return true;
}

/* After a failure, send STOP to the other workers first and to rank 0 last. */
static void end_step(struct server *server)
{
    struct launcher *state = &server->state;
    if (state->verdict.certainty == VERDICT_TENTATIVE && deadline_passed(state->verdict.due))
        state->verdict.certainty = VERDICT_FINAL;
    if (state->verdict.certainty != VERDICT_FINAL || atomic_load(&server->settled))
        return;
    if (state->shutdown_since == NEVER) {
        state->shutdown_since = clock_ns();
        members_stop(state, 1, state->size);
    }
    if (!is_flushed(state, 1) && clock_ns() - state->shutdown_since < OTHERS_NS)
        return;
    atomic_store(&server->settled, true);
    members_stop(state, 0, 1);
}

/* Returns true once all workers have left or have been notified of a failure. */
static bool is_over(const struct server *server)
{
    const struct launcher *state = &server->state;
    if (atomic_load(&server->settled) || state->members[0].state == MEMBER_STARTED)
        return true;
    for (int i = 0; i < state->size; i++)
        if (state->members[i].state != MEMBER_LEFT)
            return false;
    return is_flushed(state, 0);
}

/* ---- lifelines ---- */

static enum status take_lifelines(struct server *server, const struct server_request *request)
{
    if (request->lifeline == nullptr)
        return STATUS_OK;
    TRY(NEW(server->lifeline, (size_t)request->size));
    for (int rank = 0; rank < request->size; rank++)
        server->lifeline[rank].fd = request->lifeline[rank];
    return STATUS_OK;
}

static void close_sockets(const struct server_request *request)
{
    close(request->listener);
    for (int rank = 0; request->lifeline != nullptr && rank < request->size; rank++)
        if (request->lifeline[rank] >= 0)
            close(request->lifeline[rank]);
}

static void drop_lifelines(struct server *server, int size)
{
    for (int rank = 0; server->lifeline != nullptr && rank < size; rank++)
        if (server->lifeline[rank].fd >= 0)
            close(server->lifeline[rank].fd);
    free(server->lifeline);
    server->lifeline = nullptr;
}

/* Rank 0 must be able to hear the verdict, so the lifelines count only once it has joined. */
static bool has_lifelines(const struct server *server)
{
    return server->lifeline != nullptr && server->state.members[0].state != MEMBER_STARTED;
}

static void watch_lifelines(struct server *server)
{
    for (int rank = 1; has_lifelines(server) && rank < server->state.size; rank++)
        members_watch(&server->state, server->lifeline[rank].fd, POLLIN, &server->lifeline[rank].has_ended);
}

static void check_lifelines(struct server *server)
{
    struct launcher *state = &server->state;
    if (state->joined == state->size)
        drop_lifelines(server, state->size);
    for (int rank = 1; has_lifelines(server) && rank < state->size; rank++) {
        if (server->lifeline[rank].fd >= 0 && !server->lifeline[rank].has_ended)
            continue;
        verdict_set(state, VERDICT_FINAL, STATUS_PEER_LOST, -1, 1, "rank %s was lost before all workers had joined",
                    rank_name(state->names, rank).text);
        drop_lifelines(server, state->size);
    }
}

/* ---- the thread ---- */

static void *server_thread(void *argument)
{
    struct server *server = argument;
    struct launcher *state = &server->state;
    uint64_t close_due = NEVER; /* deadline for this thread to exit; set after server_close() is called */
    while (close_due == NEVER || !(is_over(server) || deadline_passed(close_due))) {
        members_watch(state, close_due == NEVER ? state->control_fd : -1, POLLIN, &state->control_ready);
        watch_lifelines(server);
        members_poll(state, state->shutdown_since != NEVER && !atomic_load(&server->settled) ? 0 : NEVER);
        if (state->control_ready)
            close_due = deadline_after(state->deadline);
        members_serve(state);
        check_lifelines(server);
        members_check_deadlines(state);
        end_step(server);
    }
    return nullptr;
}

void server_reserve_files(int sockets)
{
    struct rlimit files;
    const rlim_t wanted = (rlim_t)sockets + EXTRA_CLIENTS + OTHER_FILES;
    if (getrlimit(RLIMIT_NOFILE, &files) != 0 || files.rlim_cur >= wanted)
        return;
    files.rlim_cur = wanted < files.rlim_max ? wanted : files.rlim_max;
    (void)setrlimit(RLIMIT_NOFILE, &files);
}

enum status server_open(const struct server_request *request, struct server **out)
{
    struct server *server = nullptr;
    enum status status = NEW(server, 1);
    if (status == STATUS_OK)
        status = take_lifelines(server, request);
    if (status != STATUS_OK) {
        close_sockets(request);
        free(server);
        return status;
    }
    server_reserve_files(request->size);
    status = members_init(&server->state, request->size, request->deadline);
    server->state.hosted = true;
    server->state.names = request->names;
    server->state.listener = request->listener;
    server->state.frees_port = request->frees_port;
    server->state.note = request->note;
    server->state.note_context = request->context;
    memcpy(server->state.token, request->token, sizeof server->state.token);
    if (status == STATUS_OK)
        status = control_thread_start(&server->thread, &server->state.control_fd, server_thread, server);
    if (status != STATUS_OK) {
        drop_lifelines(server, request->size);
        members_release(&server->state);
        free(server);
        return status;
    }
    *out = server;
    return STATUS_OK;
}

const char *server_settle(struct server *server)
{
    for (uint64_t since = clock_ns(); !atomic_load(&server->settled) && clock_ns() - since < SETTLE_NS;)
        clock_sleep_ns(1000000);
    return atomic_load(&server->settled) ? server->state.verdict.message : nullptr; /* immutable once settled */
}

void server_disown(const struct server *server)
{
    if (server->state.listener >= 0)
        close(server->state.listener);
    for (int i = 0; i < server->state.size; i++)
        if (server->state.members[i].connection.fd >= 0)
            close(server->state.members[i].connection.fd);
}

void server_close(struct server *server)
{
    if (server == nullptr)
        return;
    (void)eventfd_write(server->state.control_fd, 1);
    pthread_join(server->thread, nullptr);
    drop_lifelines(server, server->state.size);
    members_release(&server->state);
    free(server);
}
