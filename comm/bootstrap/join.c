/* join.c - starting rank 0's control server and connecting to it. */
#include "comm/bootstrap/join.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/module.h"
#include "comm/bootstrap/secret.h"
#include "comm/bootstrap/store.h"
#include "comm/machine/host.h"

constexpr uint64_t RETRY_NS = 100000000; /* pause between attempts to resolve a name */
constexpr double PROBE_SECONDS = 2.0;    /* timeout for probing a process that occupies rank 0's port */
constexpr double STORE_GRACE = 3.0;      /* additional seconds to wait for rank 0's record */

struct endpoint {
    char address[ADDRESS_BYTES];
    unsigned char token[AUTH_TOKEN_BYTES];
};

struct joining {
    const struct job_options *options;
    double deadline;
    const char *host_name;
    pid_t parent;                /* see launcher_above() */
    const struct secret *secret; /* with the caller's store; otherwise NULL */
    struct joined *joined;
};

/* ---- listening ---- */

/* Listen on the first usable address in `list`. `loopback` selects loopback or non-loopback addresses. Returns 0 or an
 * errno value. A port in use ends the search, because workers would connect to the program that holds the port. */
static int listen_first(const struct addrinfo *list, bool loopback, int *fd)
{
    int last = EADDRNOTAVAIL;
    for (; list != nullptr; list = list->ai_next) {
        if (address_is_loopback(list->ai_addr) != loopback)
            continue;
        last = address_listen(list, fd);
        if (last == 0 || last == EADDRINUSE)
            return last;
    }
    return last;
}

static enum status listen_on(const char *host, int port, bool loopback, int *fd)
{
    struct addrinfo *list = nullptr;
    TRY(address_resolve(host, port, &list));
    const int error = listen_first(list, loopback, fd);
    freeaddrinfo(list);
    if (error == 0)
        return STATUS_OK;
    return fail(error == EADDRINUSE ? STATUS_MISMATCH : STATUS_UNAVAILABLE, "listen on %s, port %d: %s", host, port,
                strerror(error));
}

static enum status listen_everywhere(int port, int *fd)
{
    const enum status status = listen_on("::", port, false, fd);
    return status == STATUS_UNAVAILABLE ? listen_on("0.0.0.0", port, false, fd) : status;
}

/* Get the address of the first network interface in a list. The transport checks the other names, such as adapters. */
static bool listed_address(const char *list, char host[HOST_ADDRESS_BYTES])
{
    while (list != nullptr) {
        char name[HOST_INTERFACE_BYTES];
        const size_t length = strcspn(list, ",");
        (void)snprintf(name, sizeof name, "%.*s", (int)length, list);
        if (host_interface_address(name, host) == STATUS_OK)
            return true;
        list = list[length] == ',' ? list + length + 1 : nullptr;
    }
    return false;
}

/* Listen on a free port of an interface that other hosts can reach. */
static enum status listen_outward(const struct joining *joining, int *fd)
{
    char host[HOST_ADDRESS_BYTES];
    if (listed_address(joining->options->interface, host) || host_nccl_address(host))
        return listen_on(host, 0, false, fd);
    if (listen_on(joining->host_name, 0, false, fd) == STATUS_OK)
        return STATUS_OK;
    TRY(host_outward_address(host));
    return listen_on(host, 0, false, fd);
}

static enum status listen_loopback(int *fd)
{
    return listen_on("127.0.0.1", 0, true, fd) == STATUS_OK ? STATUS_OK : listen_on("::1", 0, true, fd);
}

/* ---- connecting ---- */

static enum status connect_to(const struct joining *joining, const struct endpoint *endpoint, double deadline,
                              bool *reported)
{
    struct joined *joined = joining->joined;
    struct channel_request request = {.address = endpoint->address,
                                      .hosted = true,
                                      .deadline = deadline,
                                      .rank = joined->rank,
                                      .size = joined->size,
                                      .options = joining->options,
                                      .parent = joining->parent,
                                      .reported = reported};
    memcpy(request.token, endpoint->token, sizeof request.token);
    return channel_open(&request, &joined->channel);
}

static enum status serve(const struct joining *joining, int listener, const unsigned char token[AUTH_TOKEN_BYTES])
{
    struct server_request request = {.listener = listener,
                                     .size = joining->joined->size,
                                     .names = joining->options->names,
                                     .deadline = joining->deadline,
                                     .note = joining->options->note,
                                     .context = joining->options->context,
                                     .frees_port = joining->options->frees_port};
    memcpy(request.token, token, sizeof request.token);
    return server_open(&request, &joining->joined->server);
}

/* Connect to the server. Rank 0 prints the server's errors, so only the other ranks get `reported` set. */
static enum status connect_all(const struct joining *joining, const struct endpoint *endpoint)
{
    return connect_to(joining, endpoint, joining->deadline,
                      joining->joined->rank > 0 ? joining->options->reported : nullptr);
}

/* ---- a known address ---- */

static bool is_loopback_literal(const char *host)
{
    return strncmp(host, "127.", 4) == 0 || strcmp(host, "::1") == 0 || strcmp(host, "localhost") == 0;
}

/* Retry until the deadline: a container's name may be registered only after it starts. */
static enum status resolve_until(const char *host, int port, double seconds, struct addrinfo **list)
{
    const uint64_t deadline = deadline_after(seconds);
    enum status status;
    while ((status = address_resolve(host, port, list)) != STATUS_OK && !deadline_passed(deadline))
        clock_sleep_ns(RETRY_NS);
    return status;
}

/* Non-loopback addresses require CHORALE_JOB_TOKEN, because the hosts need not share the user's secret. */
static enum status check_secret(const struct environment *env, const struct addrinfo *list)
{
    for (; list != nullptr && !env->secret; list = list->ai_next)
        if (!address_is_loopback(list->ai_addr))
            return fail(STATUS_USAGE,
                        "%s: a job on several hosts needs a secret; give all workers the same CHORALE_JOB_TOKEN "
                        "(openssl rand -hex 16)",
                        env->name);
    return STATUS_OK;
}

static enum status listen_known(const struct environment *env, const struct addrinfo *list, const char *host, int *fd)
{
    int error = listen_first(list, false, fd);
    if (error == EADDRNOTAVAIL && env->secret && !is_loopback_literal(host)) /* e.g. this host is behind NAT */
        return listen_everywhere(env->port, fd);
    if (error == EADDRNOTAVAIL)
        error = listen_first(list, true, fd);
    if (error == 0)
        return STATUS_OK;
    if (error == EADDRNOTAVAIL)
        return fail(STATUS_USAGE,
                    "%s: %s is not an address of this host; run rank 0 on the host that MASTER_ADDR names", env->name,
                    host);
    return fail(error == EADDRINUSE ? STATUS_MISMATCH : STATUS_UNAVAILABLE,
                "%s: rank 0 cannot listen on %s, port %d: %s: free it, or set CHORALE_PORT for all workers", env->name,
                host, env->port, strerror(error));
}

/* If rank 0's port is in use, try to join the server there. This detects two workers that both claim rank 0. */
static enum status probe_port_owner(const struct joining *joining, const struct endpoint *endpoint, enum status busy)
{
    char why[512];
    bool reported = false;
    (void)snprintf(why, sizeof why, "%.500s", status_message());
    if (busy != STATUS_MISMATCH)
        return busy;
    const enum status status = connect_to(joining, endpoint, PROBE_SECONDS, &reported);
    channel_close(joining->joined->channel);
    joining->joined->channel = nullptr;
    return reported ? status : fail(STATUS_UNAVAILABLE, "%s", why);
}

static const char *known_host(const struct environment *env)
{
    if (strcmp(env->host, "localhost") == 0 || (env->one_host && !is_loopback_literal(env->host)))
        return "127.0.0.1"; /* a name can resolve to several addresses, and one could lead to another job */
    return env->host;
}

enum status join_listen(const struct environment *env, const struct job_options *options, double deadline,
                        char *address, int *listener)
{
    const char *host = known_host(env);
    char name[CONTROL_HOST_BYTES + 1];
    struct addrinfo *list = nullptr;
    enum status status;
    control_host_name(name);
    TRY(address_print(host, env->port, address));
    TRY(resolve_until(host, env->port, deadline, &list));
    TRY_TO(done, check_secret(env, list));
    if (env->rank == 0)
        status = listen_known(env, list, host, listener);
    else if (env->secret && !is_loopback_literal(host))
        status = listen_outward(&(struct joining){.options = options, .host_name = name}, listener);
    else
        status = listen_loopback(listener);
done:
    freeaddrinfo(list);
    return status;
}

static enum status join_known(const struct joining *joining, const struct environment *env)
{
    struct joined *joined = joining->joined;
    struct addrinfo *list = nullptr;
    struct endpoint endpoint;
    enum status status;
    int listener = -1;
    *joined = (struct joined){.rank = env->rank, .size = env->size, .local_rank = env->local_rank};
    if (env->size == 1)
        return STATUS_OK;
    const char *host = known_host(env);
    memcpy(endpoint.token, env->token, sizeof endpoint.token);
    TRY(address_print(host, env->port, endpoint.address));
    TRY(resolve_until(host, env->port, joining->deadline, &list));
    TRY_TO(done, check_secret(env, list));
    if (env->rank == 0) {
        status = listen_known(env, list, host, &listener);
        if (status != STATUS_OK)
            TRY_TO(done, probe_port_owner(joining, &endpoint, status));
        TRY_TO(done, serve(joining, listener, endpoint.token));
        if (!env->one_host && !is_loopback_literal(host)) /* rank 0 connects directly, bypassing any NAT */
            address_of(listener, false, endpoint.address);
    }
    TRY_TO(done, connect_all(joining, &endpoint));
done:
    freeaddrinfo(list);
    return status;
}

/* ---- a key-value store ---- */

enum { RECORD_BYTES = STORE_VALUE_BYTES / 2 - 1, RECORD_SERVER = 'A', RECORD_FAILURE = 'E' };

void join_record_encode(const char *address, const unsigned char token[AUTH_TOKEN_BYTES], char *text)
{
    unsigned char record[RECORD_BYTES] = {RECORD_SERVER};
    const size_t length = strnlen(address, RECORD_BYTES - 1 - AUTH_TOKEN_BYTES);
    memcpy(record + 1, token, AUTH_TOKEN_BYTES);
    memcpy(record + 1 + AUTH_TOKEN_BYTES, address, length);
    control_hex_put(record, 1 + AUTH_TOKEN_BYTES + length, text);
}

void join_record_encode_error(const char *why, char *text)
{
    unsigned char record[RECORD_BYTES] = {RECORD_FAILURE};
    const size_t length = strnlen(why, RECORD_BYTES - 1);
    memcpy(record + 1, why, length);
    control_hex_put(record, 1 + length, text);
}

enum status join_record_decode(const char *text, struct rank_names names, char *address,
                               unsigned char token[AUTH_TOKEN_BYTES])
{
    unsigned char record[RECORD_BYTES];
    char line[RECORD_BYTES + 1];
    const int bytes = control_hex_get(text, record, sizeof record);
    if (bytes >= 1 && record[0] == RECORD_FAILURE) {
        control_line_get(line, record + 1, (size_t)bytes - 1);
        return fail(STATUS_UNAVAILABLE, "rank %s: %s", rank_name(names, 0).text, line);
    }
    if (bytes <= 1 + AUTH_TOKEN_BYTES || bytes - 1 - AUTH_TOKEN_BYTES >= ADDRESS_BYTES || record[0] != RECORD_SERVER)
        return fail(STATUS_FORMAT, "rank %s published an invalid address record", rank_name(names, 0).text);
    memcpy(token, record + 1, AUTH_TOKEN_BYTES);
    control_line_get(address, record + 1 + AUTH_TOKEN_BYTES, (size_t)bytes - 1 - AUTH_TOKEN_BYTES);
    return STATUS_OK;
}

static enum status pmix_module(const struct store_module **module)
{
    const struct module_request request = {.what = "join through PMIx",
                                           .file = "chorale-bootstrap-pmix",
                                           .symbol = STORE_SYMBOL,
                                           .version = STORE_VERSION,
                                           .cure = "install PMIx (Debian: libpmix-dev) and run experiments/setup.sh"};
    const void *table = nullptr;
    TRY(module_load(&request, &table));
    *module = table;
    (*module)->share(status_buffer());
    return STATUS_OK;
}

/* In the following functions, a NULL `store` selects the caller's store, which needs no fences. */
static enum status store_put(const struct joining *joining, const struct store_module *store, const char *key,
                             const char *value)
{
    const struct job_store *own = joining->options->store;
    return store != nullptr ? store->put(key, value) : own->put(own->context, key, value);
}

static enum status store_fence(const struct store_module *store)
{
    return store != nullptr ? store->fence() : STATUS_OK;
}

static enum status store_get(const struct joining *joining, const struct store_module *store, int rank, const char *key,
                             char value[STORE_VALUE_BYTES])
{
    const struct job_store *own = joining->options->store;
    /* Rank 0 must time out first, because it knows which worker is missing. */
    const double seconds = joining->deadline + (rank == 0 ? STORE_GRACE : 0);
    return store != nullptr ? store->get(rank, key, value, STORE_VALUE_BYTES)
                            : own->get(own->context, rank, key, seconds, value, STORE_VALUE_BYTES);
}

/* The token also depends on the address, so whoever replaces that in the store cannot relay the connection. */
static struct endpoint with_secret(const struct joining *joining, const struct endpoint *published)
{
    struct endpoint endpoint = *published;
    char record[STORE_VALUE_BYTES];
    if (joining->secret != nullptr) {
        join_record_encode(published->address, published->token, record);
        secret_derive(joining->secret, record, endpoint.token);
    }
    return endpoint;
}

/* Workers publish this, so that different secrets are an error at once, and not after rank 0's deadline. */
static void fingerprint(const struct secret *secret, char text[CONTROL_TOKEN_TEXT])
{
    unsigned char digest[AUTH_TOKEN_BYTES];
    secret_derive(secret, "fingerprint", digest);
    control_token_text(digest, text);
}

static enum status publish_fingerprint(const struct joining *joining)
{
    char own[CONTROL_TOKEN_TEXT];
    fingerprint(joining->secret, own);
    return store_put(joining, nullptr, "chorale-fingerprint", own);
}

static enum status compare_fingerprints(const struct joining *joining)
{
    const struct rank_names names = joining->options->names;
    char own[CONTROL_TOKEN_TEXT], other[STORE_VALUE_BYTES];
    fingerprint(joining->secret, own);
    for (int rank = 1; rank < joining->joined->size; rank++) {
        TRY(store_get(joining, nullptr, rank, "chorale-fingerprint", other));
        if (strcmp(own, other) != 0)
            return fail(STATUS_USAGE,
                        "ranks %s and %s have different secrets: share the home folder, or give all workers the same "
                        "CHORALE_JOB_TOKEN (openssl rand -hex 16)",
                        rank_name(names, 0).text, rank_name(names, rank).text);
    }
    return STATUS_OK;
}

/* Start rank 0's server. If all workers run on the same host, it listens only on loopback. */
static enum status open_server(const struct joining *joining, const struct store_module *store, const char *host,
                               struct endpoint *endpoint)
{
    char other[STORE_VALUE_BYTES];
    bool one_host = true;
    int listener = -1;
    for (int rank = 1; rank < joining->joined->size && one_host; rank++) {
        TRY(store_get(joining, store, rank, "chorale-host", other));
        one_host = strcmp(host, other) == 0;
    }
    if (joining->secret != nullptr)
        TRY(compare_fingerprints(joining));
    TRY(auth_random(endpoint->token, sizeof endpoint->token));
    TRY(one_host ? listen_loopback(&listener) : listen_outward(joining, &listener));
    address_of(listener, false, endpoint->address);
    const struct endpoint own = with_secret(joining, endpoint);
    return serve(joining, listener, own.token);
}

/* Rank 0 publishes the server's address. On failure, rank 0 publishes the error, so that no worker keeps waiting. */
static enum status share_endpoint(const struct joining *joining, const struct store_module *store,
                                  struct endpoint *endpoint)
{
    char host[17], record[STORE_VALUE_BYTES];
    struct host_identity identity;
    enum status status = STATUS_OK;
    host_identify(&identity);
    (void)snprintf(host, sizeof host, "%016llx", (unsigned long long)identity.network);
    TRY(store_put(joining, store, "chorale-host", host));
    if (joining->secret != nullptr)
        TRY(publish_fingerprint(joining));
    TRY(store_fence(store));
    if (joining->joined->rank == 0) {
        status = open_server(joining, store, host, endpoint);
        if (status == STATUS_OK)
            join_record_encode(endpoint->address, endpoint->token, record);
        else
            join_record_encode_error(status_message(), record);
        TRY(store_put(joining, store, "chorale-server", record));
    }
    TRY(store_fence(store));
    if (joining->joined->rank == 0)
        return status;
    TRY(store_get(joining, store, 0, "chorale-server", record));
    return join_record_decode(record, joining->options->names, endpoint->address, endpoint->token);
}

static enum status meet(const struct joining *joining, const struct store_module *store, struct endpoint *endpoint)
{
    const struct joined *joined = joining->joined;
    if (joined->size > CONTROL_WORKERS || joined->rank < 0 || joined->rank >= joined->size)
        return fail(STATUS_USAGE, "rank %d or job size %d is out of range (at most %d workers)", joined->rank,
                    joined->size, CONTROL_WORKERS);
    return joined->size > 1 ? share_endpoint(joining, store, endpoint) : STATUS_OK;
}

static enum status join_callers(struct joining joining, const struct environment *env)
{
    struct joined *joined = joining.joined;
    struct secret secret;
    struct endpoint published;
    joined->rank = joining.options->store->rank;
    joined->size = joining.options->store->size;
    if (joined->size > 1)
        TRY(secret_read(&secret));
    joining.secret = &secret;
    const enum status status = meet(&joining, nullptr, &published);
    if (status != STATUS_OK)
        return fail_context(status, "join through %s", env->name);
    if (joined->size == 1)
        return STATUS_OK;
    const struct endpoint endpoint = with_secret(&joining, &published);
    return connect_all(&joining, &endpoint);
}

static enum status join_stored(const struct joining *joining, const struct environment *env)
{
    struct joined *joined = joining->joined;
    const struct store_module *store = &store_pmi;
    struct endpoint endpoint;
    char why[CONTROL_TEXT_BYTES + 1];
    if (env->kind == LAUNCHER_PMIX)
        TRY(pmix_module(&store));
    if (store->open(joining->deadline, &joined->rank, &joined->size) != STATUS_OK)
        return fail_context(STATUS_UNAVAILABLE, "join through %s", env->name);
    const enum status status = meet(joining, store, &endpoint);
    (void)snprintf(why, sizeof why, "%s", status_message()); /* close() may overwrite the message */
    store->close();
    if (status != STATUS_OK)
        return fail(status, "join through %s: %s", env->name, why);
    return joined->size > 1 ? connect_all(joining, &endpoint) : STATUS_OK;
}

/* ---- finding the launcher's process ---- */

constexpr int ANCESTORS = 16;

/* Returns 0 if the process does not exist. */
static pid_t parent_of(pid_t pid)
{
    struct host_process process;
    return host_process((long)pid, &process) ? (pid_t)process.parent : 0;
}

/* Returns the pid of the PMI or PMIx launcher: the nearest ancestor that has no rank variable in its environment.
 * Returns 0 for other launchers, because they are allowed to exit before the workers. */
static pid_t launcher_above(enum launcher_kind kind)
{
    if (kind != LAUNCHER_PMIX && kind != LAUNCHER_PMI)
        return 0;
    pid_t pid = getppid();
    for (int i = 0;
         i < ANCESTORS && pid > 1 && host_process_has(pid, kind == LAUNCHER_PMIX ? "PMIX_RANK=" : "PMI_RANK="); i++)
        pid = parent_of(pid);
    return pid > 1 ? pid : getppid();
}

enum status join_hosted(const struct environment *env, const struct job_options *options, double deadline,
                        const char *host_name, struct joined *joined)
{
    const struct joining joining = {.options = options,
                                    .deadline = deadline,
                                    .host_name = host_name,
                                    .parent = launcher_above(env->kind),
                                    .joined = joined};
    *joined = (struct joined){.local_rank = -1};
    const enum status status = env->kind == LAUNCHER_ADDRESS  ? join_known(&joining, env)
                               : env->kind == LAUNCHER_CALLER ? join_callers(joining, env)
                                                              : join_stored(&joining, env);
    if (status != STATUS_OK) {
        server_close(joined->server);
        joined->server = nullptr;
    }
    return status;
}
