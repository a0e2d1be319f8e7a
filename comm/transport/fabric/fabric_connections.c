/* fabric_connections.c - opens several TCP connections per peer.
 *
 * A libfabric endpoint has one connection to each peer, so a worker opens further endpoints. These only send, and they
 * connect to the peer's first endpoint when they are first used. A firewall therefore needs no further open port. */
#include <math.h>
#include <sys/resource.h>

#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"
#include "comm/transport/rates.h"

constexpr int WINDOW_PER_CONNECTION = 4; /* segments */
constexpr double BURST_S = 0.1;          /* Every job between hosts waits for the measurement. */
constexpr int OTHER_FILES = 1024;        /* the usual soft limit, which is left for the rest of the process */
constexpr int FILES_PER_ENDPOINT = 4;    /* besides its connections; depends on the provider */

enum status fabric_parse_connections(const char *option, unsigned *connections)
{
    const char *variable = environment_variable("CHORALE_CONNECTIONS");
    if (option != nullptr)
        return connections_parse("--connections", option, connections);
    return connections_parse("CHORALE_CONNECTIONS", variable != nullptr ? variable : "auto", connections);
}

/* A worker that changes its partners can connect to all of them in the end, in both directions. */
static rlim_t files_for(const struct fabric *fabric, unsigned connections)
{
    return 2 * (rlim_t)connections * (rlim_t)fabric->transport.size;
}

static void raise_file_limit(const struct fabric *fabric, unsigned connections)
{
    const rlim_t wanted = OTHER_FILES + files_for(fabric, connections);
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur >= wanted)
        return;
    limit.rlim_cur = wanted < limit.rlim_max ? wanted : limit.rlim_max;
    (void)setrlimit(RLIMIT_NOFILE, &limit);
}

static enum status agree(struct job *job, enum status status)
{
    struct fabric_verdict verdict;
    TRY(fabric_agree(job, status, &verdict));
    return verdict.status < 0 ? fail(verdict.status, "%s: use fewer connections", verdict.reason) : STATUS_OK;
}

/* Nobody sends to these addresses, but providers buffer early messages only from sources that they know. */
static enum status insert_sources(struct fabric *fabric, const union socket_address *sources, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (fi_av_insert(fabric->av, &sources[i], 1, &(fi_addr_t){0}, 0, nullptr) != 1)
            return fail(STATUS_UNAVAILABLE, "%s: libfabric rejected the address of a connection", fabric->name);
    return STATUS_OK;
}

static enum status open_endpoints(struct fabric *fabric, struct job *job, unsigned connections)
{
    const size_t further = connections - 1, count = further * (size_t)job_size(job);
    union socket_address *sources;
    enum status status = STATUS_OK;
    raise_file_limit(fabric, connections);
    while (status == STATUS_OK && fabric->transport.connections < connections)
        status = fabric_add_endpoint(fabric);
    TRY(agree(job, status));
    TRY(NEW_IN(&fabric->memory, sources, count));
    TRY(job_allgather(job, &fabric->sockets.own[1], further * sizeof *sources, sources));
    return agree(job, insert_sources(fabric, sources, count));
}

/* Find the most connections that take at most half of each worker's files, but at least `least`. */
static enum status find_most(const struct fabric *fabric, struct job *job, unsigned least, unsigned *most)
{
    struct rlimit limit = {.rlim_max = RLIM_INFINITY};
    unsigned own = CONNECTIONS_MOST;
    (void)getrlimit(RLIMIT_NOFILE, &limit);
    while (own > least && files_for(fabric, own) + (rlim_t)own * FILES_PER_ENDPOINT > limit.rlim_max / 2)
        own--;
    double lacking = CONNECTIONS_MOST - own;
    TRY(job_reduce(job, &lacking, 0, 1));
    *most = CONNECTIONS_MOST - (unsigned)lacking;
    return STATUS_OK;
}

static enum status find_needed(struct fabric *fabric, struct job *job, unsigned *needed)
{
    struct rates_request single = {
        .job = job, .transport = &fabric->transport, .memory = &fabric->memory, .connections = 1, .burst_s = BURST_S};
    struct rates_request all = single;
    double one, many, one_again = 0;
    TRY(rates_measure(&single, &one));
    all.connections = fabric->transport.connections;
    all.expected_bytes_per_s = single.expected_bytes_per_s = one;
    TRY(rates_measure(&all, &many));
    if (connections_are_limited(one, many)) /* A host or the link may only have been busy. */
        TRY(rates_measure(&single, &one_again));
    *needed = connections_needed(fmax(one, one_again), many);
    return STATUS_OK;
}

/* Keep as many endpoints as the link needs, but at least `least`. */
static enum status measure(struct fabric *fabric, struct job *job, unsigned least)
{
    unsigned most, needed;
    TRY(find_most(fabric, job, least, &most));
    if (most == 1)
        return STATUS_OK;
    TRY(open_endpoints(fabric, job, most));
    TRY(find_needed(fabric, job, &needed));
    fabric_close_endpoints(fabric, needed > least ? needed : least);
    return STATUS_OK;
}

enum status fabric_add_connections(struct fabric *fabric, const struct fabric_request *request,
                                   const struct fabric_plan *plan)
{
    struct transport *transport = &fabric->transport;
    if (transport->sockets == nullptr)
        return STATUS_OK;
    if (plan->measures && fabric->leaves_host && job_layout(request->job)->nodes > 1) {
        TRY(measure(fabric, request->job, plan->connections));
        if (request->measured != nullptr)
            atomic_store(request->measured, transport->connections);
    } else if (plan->connections > 1) {
        TRY(open_endpoints(fabric, request->job, plan->connections));
    }
    if (transport->window < WINDOW_PER_CONNECTION * transport->connections)
        transport->window = WINDOW_PER_CONNECTION * transport->connections;
    return STATUS_OK;
}
