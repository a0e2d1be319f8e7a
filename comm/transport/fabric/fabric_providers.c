/* fabric_providers.c - what we know about each provider, and the query that asks libfabric for one. */
#include <arpa/inet.h>
#include <math.h>
#include <netinet/in.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/progression.h"
#include "base/memory.h"
#include "comm/transport/fabric/fabric_internal.h"
#include "comm/transport/wire.h"

/* A library refuses an API version above its own. Below 1.18, older EFA adapters leave RDMA off. From 1.20 on, an error
 * entry is larger than in older headers. */
#define API_VERSION FI_VERSION(1, 18)
#define NET_RENAMED FI_VERSION(1, 18) /* From this version on, the provider `net` is called `tcp`. */

/* Over sockets each segment costs several system calls, so use long segments and keep many in flight.
 *
 * For --transport=tcp we prefer the `net` provider (libfabric 1.15 and later). It is twice as fast as tcp;ofi_rxm,
 * which adds copies and a rendezvous. However, `net` needs receives to be posted promptly: a message without a
 * matching receive blocks all later messages from that peer. */
constexpr size_t IP_SEGMENT = (size_t)1 << 20;
constexpr int IP_WINDOW = 8;

/* Between hosts, use short segments, so that the pipeline drains quickly. At 1 Gbit/s, a receiver would wait 8 ms for a
 * final segment of 1 MiB. */
constexpr size_t LINK_SEGMENT = (size_t)128 << 10;
constexpr int LINK_WINDOW = 32;
constexpr int LINK_AHEAD = 2; /* sends in flight per connection; control messages would queue behind more */

/* Data beyond what a round trip needs only waits in queues, where it delays the acknowledgements of the other direction.
 * This window of 1 MiB lasts for this round trip at 80 Gbit/s, which is more than one TCP connection carries. */
constexpr int NEAR_WINDOW = 8;
constexpr double NEAR_SECONDS = 100e-6;

/* A long path gets a window for this rate. Two workers can be twice as far from each other as from the control server. */
constexpr double FAR_BYTES_PER_S = 2 * 1.25e9;
constexpr int FAR_SEGMENTS =
    8192; /* Each posted segment can need a buffer, so the windows for all peers share 1 GiB. */

/* All collectives share these receives, or one window if that is more. Further ones would only delay the oldest. */
constexpr int TCP_RECEIVES = 128;

/* Up to this size an eager copy is cheaper than a rendezvous, which costs a round trip and wakes both ends. */
#define NET_EAGER (((size_t)64 << 10) + WIRE_HEADER_BYTES)

/* Demands of a provider that we meet. FI_ASYNC_IOV, which opx always sets, concerns only calls that take vectors of
 * buffers (fi_getinfo(3)). We make none. */
#define MODES (FI_CONTEXT | FI_CONTEXT2 | FI_ASYNC_IOV)

#define TCP_TRAITS (FABRIC_BLOCKS | FABRIC_IN_KERNEL)

/* The fi_cq_sread() of shm only spins, and that of opx aborts the process. opx and psm2 pick an adapter themselves. */
static const struct fabric_choice choices[] = {
    {"shm", "shm", FAMILY_SHARED_MEMORY, FABRIC_IN_KERNEL, 4096, 0, 0, 0, true},
    {"tcp", "tcp;ofi_rxm", FAMILY_IP, TCP_TRAITS, 8192, IP_SEGMENT, IP_WINDOW, 0, false},
    {"net", "net", FAMILY_IP, TCP_TRAITS, NET_EAGER, IP_SEGMENT, IP_WINDOW, 0, false},
    {"verbs", "verbs;ofi_rxm", FAMILY_DEVICE, FABRIC_BLOCKS | FABRIC_SPREADS, 8192, 0, 0, 0, false},
    {"efa", "efa", FAMILY_DEVICE, FABRIC_SPREADS, 8192, 0, 0, 0, false},
    {"cxi", "cxi", FAMILY_DEVICE, FABRIC_SPREADS, 4096, 0, 0, 0, false},
    {"opx", "opx", FAMILY_DEVICE, 0, 4096, 0, 0, 0, false},
    {"psm2", "psm2", FAMILY_DEVICE, 0, 4096, 0, 0, 0, false},
};
#define CHOICES countof(choices)

/* An adapter's own provider comes before verbs, which many of them also offer. psm3 is left out, because it offers
 * itself on plain Ethernet too. */
const char *fabric_candidate(size_t index)
{
    static const char *const names[] = {"cxi", "efa", "opx", "psm2", "verbs", "tcp"};
    static_assert(countof(names) <= FABRIC_CANDIDATES, "a plan holds all candidates");
    return index < countof(names) ? names[index] : nullptr;
}

const struct fabric_choice *fabric_named(const char *name)
{
    for (size_t i = 0; i < CHOICES; i++)
        if (strcmp(choices[i].name, name) == 0)
            return &choices[i];
    return nullptr;
}

enum status fabric_unknown(const char *name)
{
    const char *candidates[CHOICES + 1] = {"auto"};
    for (size_t i = 0; i < CHOICES; i++)
        candidates[i + 1] = choices[i].name;
    return fail_unknown("transport", name, candidates, CHOICES + 1);
}

/* For an unknown provider, guess from its name whether it uses sockets or RDMA. */
struct fabric_choice fabric_raw(const char *provider)
{
    static const char *const sockets[] = {"tcp", "net", "udp", "sockets"};
    const struct fabric_choice *named = fabric_named(provider);
    struct fabric_choice choice = {
        .family = FAMILY_DEVICE, .traits = named != nullptr ? named->traits : 0, .eager_limit = 4096};
    if (strncmp(provider, "shm", 3) == 0)
        choice.family = FAMILY_SHARED_MEMORY;
    for (size_t i = 0; i < countof(sockets); i++)
        if (strncmp(provider, sockets[i], strlen(sockets[i])) == 0)
            choice.family = FAMILY_IP;
    for (size_t i = 0; i < CHOICES; i++)
        if (strcmp(choices[i].provider, provider) == 0)
            choice = choices[i];
    choice.name = choice.provider = provider;
    choice.with_node = false;
    return choice;
}

struct fabric_choice fabric_plain_tcp(const struct libfabric *fi)
{
    struct fabric_choice choice = *fabric_named("net");
    if (fi->version() >= NET_RENAMED)
        choice.provider = "tcp";
    return choice;
}

static unsigned link_window(double round_trip_s, int workers)
{
    if (round_trip_s <= NEAR_SECONDS)
        return NEAR_WINDOW;
    if (!isfinite(round_trip_s))
        return LINK_WINDOW;
    const double needed = ceil(round_trip_s * FAR_BYTES_PER_S / LINK_SEGMENT);
    const double most = fmin(PROGRESSION_WINDOW_MOST, (double)FAR_SEGMENTS / workers);
    return (unsigned)fmax(LINK_WINDOW, fmin(needed, most));
}

void fabric_tune_for_links(struct fabric_choice *choice, double round_trip_s, int workers)
{
    if (choice->family != FAMILY_IP || choice->segment == 0)
        return;
    choice->segment = LINK_SEGMENT;
    choice->window = link_window(round_trip_s, workers);
    choice->ahead = LINK_AHEAD;
}

static int tcp_receives(unsigned window)
{
    return window > TCP_RECEIVES ? (int)window : TCP_RECEIVES;
}

void fabric_tune_like_tcp(struct transport *transport, double round_trip_s)
{
    struct fabric_choice choice = *fabric_named("net");
    fabric_tune_for_links(&choice, round_trip_s, transport->size);
    transport->eager_limit = choice.eager_limit;
    transport->segment = choice.segment;
    transport->window = choice.window;
    transport->ahead = choice.ahead;
    transport->receives = tcp_receives(choice.window);
}

int fabric_receive_limit(const struct fi_info *info, unsigned window)
{
    const size_t queue = info->rx_attr->size;
    const int half = queue > 4096 ? 2048 : queue > 16 ? (int)(queue / 2) : 8;
    const char *provider = info->fabric_attr->prov_name;
    const bool is_plain_tcp = strcmp(provider, "tcp") == 0 || strcmp(provider, "net") == 0;
    const int needed = tcp_receives(window);
    return is_plain_tcp && needed < half ? needed : half;
}

enum status fabric_query(const struct libfabric *fi, const char *provider, const char *source, struct fi_info **list)
{
    struct fi_info *hints = fi->dupinfo(nullptr);
    *list = nullptr;
    if (hints == nullptr || memory_string(&hints->fabric_attr->prov_name, provider) < 0) {
        fi->freeinfo(hints);
        return fail(STATUS_NO_MEMORY, "out of memory: cannot allocate the hints for fi_getinfo()");
    }
    hints->ep_attr->type = FI_EP_RDM;
    /* Don't request FI_HMEM (device memory), because it disables the shm provider's single-copy transfers. */
    hints->caps = FI_TAGGED | FI_MSG;
    /* When `net` matches by address, a message from an unknown one makes it read outside an array (libfabric 1.17). */
    if (strcmp(provider, "net") != 0)
        hints->caps |= FI_DIRECTED_RECV;
    hints->mode = MODES; /* no FI_BUFFERED_RECV */
    hints->domain_attr->mr_mode = FI_MR_VIRT_ADDR | FI_MR_ALLOCATED | FI_MR_PROV_KEY | FI_MR_ENDPOINT;
    hints->domain_attr->threading = FI_THREAD_DOMAIN;
    hints->domain_attr->control_progress = FI_PROGRESS_MANUAL;
    hints->domain_attr->data_progress = FI_PROGRESS_MANUAL;
    hints->domain_attr->resource_mgmt = FI_RM_ENABLED;
    hints->tx_attr->msg_order = FI_ORDER_SAS;
    hints->rx_attr->msg_order = FI_ORDER_SAS;
    const uint32_t version = fi->version() < API_VERSION ? fi->version() : API_VERSION;
    const int rc = fi->getinfo(version, source, nullptr, source != nullptr ? FI_SOURCE : 0, hints, list);
    fi->freeinfo(hints);
    if (rc != 0)
        *list = nullptr;
    if (rc == 0 || rc == -FI_ENODATA)
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE, "ask libfabric for the provider %s: %s: FI_LOG_LEVEL=warn shows the cause",
                provider, fi->strerror(-rc));
}

enum status fabric_not_offered(const char *provider)
{
    const char *filter = getenv("FI_PROVIDER");
    if (filter != nullptr && filter[0] != '\0')
        return fail(STATUS_UNAVAILABLE,
                    "libfabric offers no provider %s here: FI_PROVIDER=%.60s may hide it, so unset that variable",
                    provider, filter);
    return fail(STATUS_UNAVAILABLE,
                "libfabric offers no provider %s here: run `fi_info -l` to list the available providers", provider);
}

bool fabric_is_usable(const struct fi_info *info)
{
    return (info->mode & ~MODES) == 0;
}

const char *fabric_addressing_name(enum fabric_addressing addressing)
{
    return addressing == FABRIC_IPV4 ? "IPv4" : addressing == FABRIC_IPV6 ? "IPv6" : "native";
}

const struct fi_info *fabric_first(const struct fi_info *list, const char *provider)
{
    for (const struct fi_info *info = list; info != nullptr; info = info->next)
        if (strcmp(info->fabric_attr->prov_name, provider) == 0 && fabric_is_usable(info))
            return info;
    for (const struct fi_info *info = list; info != nullptr; info = info->next)
        if (fabric_is_usable(info))
            return info;
    return nullptr;
}

void fabric_address_text(const void *address, size_t length, uint32_t format, char text[HOST_ADDRESS_BYTES])
{
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    text[0] = '\0';
    if (address == nullptr)
        return;
    if ((format == FI_SOCKADDR_IN || format == FI_SOCKADDR) && length == sizeof v4) {
        memcpy(&v4, address, sizeof v4);
        (void)inet_ntop(AF_INET, &v4.sin_addr, text, HOST_ADDRESS_BYTES);
    } else if ((format == FI_SOCKADDR_IN6 || format == FI_SOCKADDR) && length == sizeof v6) {
        memcpy(&v6, address, sizeof v6);
        (void)inet_ntop(AF_INET6, &v6.sin6_addr, text, HOST_ADDRESS_BYTES);
    }
}
