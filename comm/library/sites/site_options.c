/* site_options.c - see site.h. */
#include <math.h>
#include <string.h>

#include "comm/bootstrap/environment.h"
#include "comm/control/control.h"
#include "comm/library/sites/site.h"

constexpr double DEFAULT_PATIENCE = 600.0;
constexpr double DEFAULT_UPDATE_LIMIT = 30.0;
#define BLANKS " \t\r\n"
enum { DEFAULT_PORT = 29600, SECRET_LEAST = 16 };

static enum status keep_text(chorale_site *site, const char *text, const char **kept)
{
    char *copy;
    TRY(NEW_IN(&site->memory, copy, strlen(text) + 1));
    *kept = memcpy(copy, text, strlen(text) + 1);
    return STATUS_OK;
}

/* Read "HOST:PORT", "HOST" or ":PORT". An IPv6 address needs brackets. `host` must hold ADDRESS_HOST_BYTES. */
static enum status split_address(const char *what, const char *address, char *host, int *port)
{
    const char *after_host = address[0] == '[' ? address + strcspn(address, "]") : address;
    const bool has_host = address[0] != ':' && address[0] != '\0';
    char whole[ADDRESS_BYTES + 16];
    if (strchr(after_host, ':') == nullptr)
        (void)snprintf(whole, sizeof whole, "%.*s:%d", ADDRESS_BYTES, has_host ? address : "-", DEFAULT_PORT);
    else
        (void)snprintf(whole, sizeof whole, "%s%.*s", has_host ? "" : "-", ADDRESS_BYTES, address);
    const bool is_bare_ipv6 = strchr(after_host, ':') != strrchr(after_host, ':');
    if (is_bare_ipv6 || strchr(address, '/') != nullptr || address_split(what, whole, host, port) < 0 ||
        *port > UINT16_MAX + 1 - JOB_PORT_COUNT)
        return fail(STATUS_USAGE, "%s: \"%.80s\" is no address: use HOST:PORT, such as 10.0.0.1:%d or [::1]:%d", what,
                    address, DEFAULT_PORT, DEFAULT_PORT);
    if (!has_host)
        host[0] = '\0';
    return STATUS_OK;
}

static enum status add_peer(chorale_site *site, const char *word, size_t length, const char **peer)
{
    char given[ADDRESS_BYTES], host[ADDRESS_HOST_BYTES] = "", address[ADDRESS_BYTES];
    int port = 0;
    if (site->request.peers == JOB_SITES_MOST)
        return fail(STATUS_USAGE, "peers: the list has more than %d addresses: a few are enough", JOB_SITES_MOST);
    (void)snprintf(given, sizeof given, "%.*s", (int)length, word);
    TRY(split_address("peers", given, host, &port));
    TRY(address_print(host[0] != '\0' ? host : "127.0.0.1", port, address));
    return keep_text(site, address, &peer[site->request.peers++]);
}

static enum status read_peers(const char *list, chorale_site *site)
{
    const char **peer;
    TRY(NEW_IN(&site->memory, peer, JOB_SITES_MOST));
    site->request.peer = peer;
    for (const char *word = list + strspn(list, "," BLANKS); *word != '\0'; word += strspn(word, "," BLANKS)) {
        const size_t length = strcspn(word, "," BLANKS);
        TRY(add_peer(site, word, length, peer));
        word += length;
    }
    if (site->request.peers == 0)
        return fail(STATUS_USAGE, "peers: the list is empty: give the HOST:PORT of at least one other site");
    return STATUS_OK;
}

/* Take the address on the route to a peer. A site's own name can resolve to loopback, so another route is preferred. */
static enum status find_own_host(const struct election_request *job, char *own)
{
    own[0] = '\0';
    for (int i = 0; i < job->peers; i++) {
        char host[ADDRESS_HOST_BYTES];
        struct addrinfo *list = nullptr;
        int port = 0;
        if (address_split("peers", job->peer[i], host, &port) < 0 || address_resolve(host, port, &list) < 0)
            continue;
        const bool is_loopback = address_is_loopback(list->ai_addr);
        const bool is_found = (!is_loopback || own[0] == '\0') && address_towards(list, own);
        freeaddrinfo(list);
        if (is_found && !is_loopback)
            break;
    }
    if (own[0] == '\0')
        return fail(STATUS_UNAVAILABLE, "peers: this host cannot resolve or reach %s or any other: check the names",
                    job->peer[0]);
    return STATUS_OK;
}

static enum status read_own_address(const char *address, chorale_site *site)
{
    char host[ADDRESS_HOST_BYTES] = "";
    TRY(split_address("listen", address, host, &site->request.port));
    /* The other sites are told this address, so it cannot be a wildcard. */
    if (host[0] == '\0' || strcmp(host, "0.0.0.0") == 0 || strcmp(host, "::") == 0)
        TRY(find_own_host(&site->request, host));
    return keep_text(site, host, &site->request.host);
}

static enum status read_secret(const char *token, chorale_site *site)
{
    const char *secret = token != nullptr ? token : environment_variable("CHORALE_JOB_TOKEN");
    if (secret == nullptr || strlen(secret) < SECRET_LEAST)
        return fail(STATUS_USAGE,
                    "a job of sites needs a secret of at least %d characters: give all sites the same "
                    "CHORALE_JOB_TOKEN (openssl rand -hex 16)",
                    SECRET_LEAST);
    return keep_text(site, secret, &site->request.secret);
}

/* The sites compare these texts, and show them to the user if they differ. */
static enum status read_settings(const chorale_site_options *options, chorale_site *site)
{
    enum { METHOD, MODEL, STEPS, SEED, PRIMARY };
    static const struct election_setting settings[ELECTION_SETTINGS] = {
        [METHOD] = {.name = "method or wire format", .cure = "give all sites the same ones"},
        [MODEL] = {.name = "model", .cure = "train the same parameters on all sites"},
        [STEPS] = {.name = "number of steps", .cure = "give all sites the same one"},
        [SEED] = {.name = "seed of the method", .cure = "give all sites the same one"},
        [PRIMARY] = {.name = "primary site", .cure = "give all sites the same one"}};
    struct text value[ELECTION_SETTINGS] = {{0}};
    enum status status = STATUS_OK;
    spec_canonical(&site->method.spec, &value[METHOD]);
    text_add(&value[METHOD], " in ");
    wire_format_canonical(&site->method.wire, &value[METHOD]);
    text_addf(&value[MODEL], "%zu parameters and %zu statistics with the id %llx", options->count, options->statistics,
              (unsigned long long)options->model_id);
    text_addf(&value[STEPS], "%llu", (unsigned long long)options->steps);
    text_addf(&value[SEED], "%llu", (unsigned long long)options->seed);
    text_addf(&value[PRIMARY], "%d", options->primary);
    for (int i = 0; i < ELECTION_SETTINGS; i++) {
        site->request.setting[i] = settings[i];
        if (status == STATUS_OK)
            status = text_check(&value[i]);
        if (status == STATUS_OK)
            status = keep_text(site, text_string(&value[i]), &site->request.setting[i].value);
        text_release(&value[i]);
    }
    return status;
}

static enum status read_update_limit(double limit, chorale_site *site)
{
    if (limit != 0 && !(limit > 1))
        return fail(STATUS_USAGE, "the update limit %g would discard ordinary rounds: use a factor above 1, or inf",
                    limit);
    site->update_limit = limit != 0 ? limit : DEFAULT_UPDATE_LIMIT;
    return STATUS_OK;
}

static enum status read_times(const chorale_site_options *options, chorale_site *site)
{
    if (!(options->deadline >= 0) || !(options->patience >= 0) || !(options->wait_patience >= 0))
        return fail(STATUS_USAGE, "the deadline or the patience is negative or NaN: use seconds, or 0 for the default");
    TRY(job_environment_deadline(&site->request.deadline));
    site->request.deadline = control_deadline(options->deadline > 0 ? options->deadline : site->request.deadline);
    site->patience = options->patience > 0 ? options->patience : DEFAULT_PATIENCE;
    site->wait_patience = options->wait_patience > 0 ? options->wait_patience : site->patience;
    return STATUS_OK;
}

enum status site_read_options(const chorale_site_options *options, chorale_site *site)
{
    const int last = options->sites - 1;
    if (options->site < 0 || options->site > last)
        return fail(STATUS_USAGE, "site %d does not exist: number the sites from 0 to %d", options->site, last);
    if (options->primary < 0 || options->primary > last)
        return fail(STATUS_USAGE, "the primary site %d does not exist: use 0 to %d", options->primary, last);
    if (options->start_step >= options->steps)
        return fail(STATUS_USAGE, "the site starts at step %llu of %llu, so no step is left: raise the job's steps",
                    (unsigned long long)options->start_step, (unsigned long long)options->steps);
    site->request.site = options->site;
    site->request.sites = options->sites;
    site->request.primary = options->primary;
    site->request.release = CHORALE_VERSION;
    site->request.stops = &site->stops;
    site->seed = options->seed;
    site->steps = options->steps;
    site->start_step = options->start_step;
    site->start_job = options->start_job;
    site->start_rounds = options->start_rounds;
    site->has_start_note = options->start_note != nullptr;
    if (site->has_start_note)
        memcpy(site->start_note, options->start_note, sizeof site->start_note);
    TRY(read_times(options, site));
    TRY(read_update_limit(options->update_limit, site));
    TRY(fabric_parse_connections(nullptr, &(unsigned){0}));
    TRY(read_secret(options->token, site));
    TRY(read_peers(options->peers != nullptr ? options->peers : "", site));
    TRY(read_own_address(options->listen != nullptr ? options->listen : "", site));
    return read_settings(options, site);
}
