/* limited_fabric.c - a libfabric.so.1 that adds the providers cxi, opx, efa and verbs to the real library. They carry
 * their data over its TCP provider on loopback, and impose limits of the real ones (libfabric 2.6's pages and source):
 *
 *   cxi    Tags and masks have 48 bits. fi_cancel() returns FI_EAGAIN until the next poll.
 *   opx    fi_cq_sread() aborts. The address vector must be a map. It demands the mode FI_ASYNC_IOV.
 *   efa    The completion queue has no wait object. fork() aborts unless FI_EFA_FORK_SAFE is set.
 *   verbs  Long messages must be writable. The queue is as short as Soft-RoCE's, so FI_UNIVERSE_SIZE must be small.
 *          It has no PCI address, as before version 2.4.
 *
 * A process can have one such endpoint at a time. These variables set up the host and its faults:
 *
 *   LIMITED_ADAPTERS  such as "cxi0 cxi1 verbs0"; adapter N has the PCI address 0000:1N:00.0
 *   LIMITED_SLOW, LIMITED_DOWN, LIMITED_MUTE, LIMITED_GARBLES  adapters with that fault
 *   LIMITED_RAILS     if 1, an adapter reaches only those with its own number
 *   LIMITED_UNRATED   adapters whose speed is 0, as that of HDR and NDR before version 2.0
 *   LIMITED_NO_IP     verbs adapters without an IP address
 *   LIMITED_GID       verbs adapters that are listed with their GID too
 *   LIMITED_GID_FAILS fi_domain() refuses GIDs, as ofi_rxm does in many versions
 *   LIMITED_LATE      short messages complete at once but leave in a later poll, like a packet that is sent again
 *   LIMITED_PINNED    bytes of locked memory that sending needs
 *   LIMITED_ERROR     the errno value with which every send completes
 *   LIMITED_TAG_BITS  the width of tags
 *   LIMITED_VERSION   the version that the library claims, such as 1.15; 1.11 aborts any fork() without RDMAV_FORK_SAFE
 *   LIMITED_LOG       a file that gets one line per closed endpoint: rank, adapter, bytes sent, API version, job key */
#define _GNU_SOURCE /* process_vm_writev */
#include <dlfcn.h>
#include <pthread.h>
#include <rdma/fabric.h>
#include <rdma/fi_domain.h>
#include <rdma/fi_endpoint.h>
#include <rdma/fi_errno.h>
#include <rdma/fi_tagged.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

constexpr int ADAPTERS = 8;
#define AV_MAP ((enum fi_av_type)1) /* libfabric 2 warns about the name FI_AV_MAP */
constexpr int LATE_BYTES = 8192;
constexpr double LATE_SECONDS = 0.003;
constexpr int REGISTERED_BYTES = 128 << 10;
constexpr int PENDING = 4096;

static struct {
    typeof(fi_getinfo) *getinfo;
    typeof(fi_dupinfo) *dupinfo;
    typeof(fi_freeinfo) *freeinfo;
    typeof(fi_fabric) *fabric;
    typeof(fi_strerror) *strerror;
    typeof(fi_version) *version;
    struct fi_info *carrier;
    struct fi_ops_fabric fabric_ops;
    struct fi_ops_domain domain;
    struct fi_ops_cq cq;
    struct fi_ops_ep ep;
    struct fi_ops_tagged tagged;
    struct fi_ops fid;
} real;

/* A copy of a message. The caller never sees its completion. */
struct held {
    struct fi_context2 context;
    struct held *next;
    double due;
    bool posted;
    fi_addr_t peer;
    uint64_t tag;
    size_t bytes;
    unsigned char data[];
};

static struct {
    char adapter[32];
    struct fid_ep *endpoint;
    struct held *held;
    void *completed[PENDING]; /* contexts of sends whose completion we make up */
    size_t completions, sent;
    bool may_cancel;
} now;

static uint32_t asked_version;

static const char *variable(const char *name)
{
    const char *value = getenv(name);
    return value != nullptr ? value : "";
}

static long number(const char *name)
{
    return strtol(variable(name), nullptr, 10);
}

static bool lists(const char *name, const char *adapter)
{
    return strstr(variable(name), adapter) != nullptr;
}

static bool is(const char *provider)
{
    return strncmp(now.adapter, provider, strlen(provider)) == 0;
}

static int tag_bits(const char *adapter)
{
    return number("LIMITED_TAG_BITS") > 0 ? (int)number("LIMITED_TAG_BITS") : strncmp(adapter, "cxi", 3) == 0 ? 48 : 64;
}

static bool fits(uint64_t tag)
{
    return tag <= UINT64_MAX >> (64 - tag_bits(now.adapter));
}

static double seconds(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void find(void *library, const char *name, void *function)
{
    void *address = library != nullptr ? dlsym(library, name) : nullptr;
    if (address == nullptr)
        abort();
    memcpy(function, &address, sizeof address);
}

static bool is_fork_safe(void)
{
    if (fi_version() == FI_VERSION(1, 11))
        return number("RDMAV_FORK_SAFE") != 0;
    if (is("cxi")) /* The real provider would corrupt data instead of aborting. */
        return number("CXI_FORK_SAFE") != 0 && number("CXI_FORK_SAFE_HP") != 0;
    return !is("efa") || number("FI_EFA_FORK_SAFE") != 0;
}

static void check_fork(void)
{
    if (!is_fork_safe())
        abort();
}

__attribute__((constructor)) static void load(void)
{
    void *library = dlopen(REAL_LIBFABRIC, RTLD_NOW | RTLD_LOCAL);
    find(library, "fi_getinfo", &real.getinfo);
    find(library, "fi_dupinfo", &real.dupinfo);
    find(library, "fi_freeinfo", &real.freeinfo);
    find(library, "fi_fabric", &real.fabric);
    find(library, "fi_strerror", &real.strerror);
    find(library, "fi_version", &real.version);
    (void)pthread_atfork(check_fork, nullptr, nullptr);
}

/* ---- messages ---- */

static bool is_writable(const void *data)
{
    char byte = *(const char *)data;
    const struct iovec from = {&byte, 1}, to = {(void *)(uintptr_t)data, 1};
    return process_vm_writev(getpid(), &from, 1, &to, 1, 0) == 1 || errno != EFAULT;
}

static ssize_t complete_now(void *context)
{
    if (now.completions == PENDING)
        return -FI_EAGAIN;
    now.completed[now.completions++] = context;
    return 0;
}

static ssize_t hold(const void *data, size_t bytes, fi_addr_t peer, uint64_t tag, void *context)
{
    struct held **end = &now.held;
    if (complete_now(context) != 0)
        return -FI_EAGAIN;
    while (*end != nullptr)
        end = &(*end)->next;
    struct held *held = *end = malloc(sizeof *held + bytes);
    if (held == nullptr)
        abort();
    *held = (struct held){.due = seconds() + LATE_SECONDS, .peer = peer, .tag = tag, .bytes = bytes};
    memcpy(held->data, data, bytes);
    if (bytes > 0 && lists("LIMITED_GARBLES", now.adapter))
        held->data[bytes - 1] ^= 1;
    return 0;
}

/* No receive matches the tags of another rail. */
static uint64_t on_rail(uint64_t tag)
{
    const uint64_t rail = (uint64_t)(now.adapter[strlen(now.adapter) - 1] - '0');
    return number("LIMITED_RAILS") != 0 ? tag ^ rail << 8 : tag;
}

static ssize_t limited_send(struct fid_ep *ep, const void *data, size_t bytes, void *desc, fi_addr_t peer, uint64_t tag,
                            void *context)
{
    struct rlimit locked;
    ssize_t rc;
    if (!fits(tag))
        return -FI_EINVAL;
    if (getrlimit(RLIMIT_MEMLOCK, &locked) == 0 && locked.rlim_cur < (rlim_t)number("LIMITED_PINNED"))
        return -FI_ENOMEM;
    if (is("verbs") && bytes > REGISTERED_BYTES && !is_writable(data))
        return -EFAULT;
    if (lists("LIMITED_MUTE", now.adapter) || number("LIMITED_ERROR") != 0)
        return complete_now(context);
    if (lists("LIMITED_GARBLES", now.adapter) || (number("LIMITED_LATE") != 0 && bytes <= LATE_BYTES))
        rc = hold(data, bytes, peer, tag, context);
    else
        rc = real.tagged.send(ep, data, bytes, desc, peer, on_rail(tag), context);
    now.sent += rc == 0 ? bytes : 0;
    return rc;
}

static ssize_t limited_receive(struct fid_ep *ep, void *data, size_t bytes, void *desc, fi_addr_t peer, uint64_t tag,
                               uint64_t ignore, void *context)
{
    return fits(tag | ignore) ? real.tagged.recv(ep, data, bytes, desc, peer, on_rail(tag), ignore, context)
                              : -FI_EINVAL;
}

static ssize_t limited_cancel(fid_t fid, void *context)
{
    const bool may = now.may_cancel || !is("cxi");
    now.may_cancel = false;
    return may ? real.ep.cancel(fid, context) : -FI_EAGAIN;
}

static void post_due(void)
{
    for (struct held *held = now.held; held != nullptr && held->due <= seconds(); held = held->next) {
        if (!held->posted &&
            real.tagged.send(now.endpoint, held->data, held->bytes, nullptr, held->peer, held->tag, held))
            return;
        held->posted = true;
    }
}

static bool release_held(void *context)
{
    for (struct held **at = &now.held; *at != nullptr; at = &(*at)->next) {
        if (*at != context)
            continue;
        *at = (*at)->next;
        free(context);
        return true;
    }
    return false;
}

static ssize_t limited_read(struct fid_cq *cq, void *buffer, size_t count)
{
    struct fi_cq_tagged_entry *entries = buffer;
    ssize_t kept = 0;
    now.may_cancel = true;
    post_due();
    if (count > 0 && now.completions > 0) {
        if (number("LIMITED_ERROR") != 0)
            return -FI_EAVAIL;
        entries[0] = (struct fi_cq_tagged_entry){.op_context = now.completed[--now.completions], .flags = FI_SEND};
        return 1;
    }
    const ssize_t rc = real.cq.read(cq, buffer, count);
    for (ssize_t i = 0; i < rc; i++)
        if (!release_held(entries[i].op_context))
            entries[kept++] = entries[i];
    return rc < 0 ? rc : kept > 0 ? kept : -FI_EAGAIN;
}

static ssize_t limited_read_error(struct fid_cq *cq, struct fi_cq_err_entry *entry, uint64_t flags)
{
    if (now.completions == 0 || number("LIMITED_ERROR") == 0)
        return real.cq.readerr(cq, entry, flags);
    entry->op_context = now.completed[--now.completions];
    entry->err = (int)number("LIMITED_ERROR");
    return 1;
}

static ssize_t limited_wait(struct fid_cq *cq, void *buffer, size_t count, const void *condition, int timeout)
{
    if (is("opx"))
        abort();
    if (now.held != nullptr || now.completions > 0)
        return limited_read(cq, buffer, count);
    return real.cq.sread(cq, buffer, count, condition, timeout);
}

/* ---- objects: each is the real one, with a changed copy of its table of operations ---- */

static int limited_close(struct fid *fid)
{
    const int rc = real.fid.close(fid);
    FILE *log = fopen(variable("LIMITED_LOG"), "a");
    if (log != nullptr) {
        (void)fprintf(log, "%ld %s %zu %u.%u %s\n", number("RANK"), now.adapter, now.sent, FI_MAJOR(asked_version),
                      FI_MINOR(asked_version), variable("FI_OPX_UUID"));
        (void)fclose(log);
    }
    while (release_held(now.held)) {
    }
    return rc;
}

static int limited_endpoint(struct fid_domain *domain, struct fi_info *info, struct fid_ep **ep, void *context)
{
    static struct fi_ops_tagged tagged;
    static struct fi_ops_ep ops;
    static struct fi_ops fid;
    if (info->ep_attr->type != FI_EP_RDM) /* The carrier opens one for each connection. */
        return real.domain.endpoint(domain, info, ep, context);
    if (is("verbs") && (number("FI_UNIVERSE_SIZE") == 0 || number("FI_UNIVERSE_SIZE") > 127))
        return -FI_EINVAL;
    const int rc = real.domain.endpoint(domain, real.carrier, ep, context);
    if (rc != 0)
        return rc;
    tagged = real.tagged = *(*ep)->tagged;
    ops = real.ep = *(*ep)->ops;
    memcpy(&real.fid, (*ep)->fid.ops, (*ep)->fid.ops->size < sizeof fid ? (*ep)->fid.ops->size : sizeof fid);
    fid = real.fid;
    tagged.send = limited_send;
    tagged.recv = limited_receive;
    ops.cancel = limited_cancel;
    fid.close = limited_close;
    (*ep)->tagged = &tagged;
    (*ep)->ops = &ops;
    (*ep)->fid.ops = &fid;
    now.endpoint = *ep;
    return 0;
}

static int limited_cq(struct fid_domain *domain, struct fi_cq_attr *attr, struct fid_cq **cq, void *context)
{
    static struct fi_ops_cq ops;
    if (is("efa") && attr->wait_obj != FI_WAIT_NONE)
        return -FI_ENOSYS;
    const int rc = real.domain.cq_open(domain, attr, cq, context);
    if (rc != 0)
        return rc;
    ops = real.cq = *(*cq)->ops;
    ops.read = limited_read;
    ops.readerr = limited_read_error;
    ops.sread = limited_wait;
    (*cq)->ops = &ops;
    return 0;
}

static int limited_av(struct fid_domain *domain, struct fi_av_attr *attr, struct fid_av **av, void *context)
{
    struct fi_av_attr table = *attr;
    table.type = FI_AV_TABLE;
    return is("opx") && attr->type == FI_AV_TABLE ? -FI_ENOSYS : real.domain.av_open(domain, &table, av, context);
}

static int limited_domain(struct fid_fabric *fabric, struct fi_info *info, struct fid_domain **domain, void *context)
{
    static struct fi_ops_domain ops;
    if (info->addr_format == FI_SOCKADDR_IB && number("LIMITED_GID_FAILS") != 0)
        return -FI_ENODATA;
    const int rc = real.fabric_ops.domain(fabric, real.carrier, domain, context);
    if (rc != 0)
        return rc;
    memset(&now, 0, sizeof now);
    (void)snprintf(now.adapter, sizeof now.adapter, "%s", info->domain_attr->name);
    memcpy(&real.domain, (*domain)->ops, (*domain)->ops->size < sizeof ops ? (*domain)->ops->size : sizeof ops);
    ops = real.domain;
    ops.av_open = limited_av;
    ops.cq_open = limited_cq;
    ops.endpoint = limited_endpoint;
    (*domain)->ops = &ops;
    return 0;
}

/* ---- the list of providers ---- */

static int nic_close(struct fid *)
{
    return 0;
}

static int nic_control(struct fid *fid, int command, void *copy)
{
    if (command != FI_DUP)
        return -FI_ENOSYS;
    *(struct fid **)copy = fid;
    return 0;
}

static struct fid_nic *nic_of(int index, const char *adapter)
{
    static struct fi_ops ops = {.size = sizeof ops, .close = nic_close, .control = nic_control};
    static struct {
        struct fid_nic nic;
        struct fi_bus_attr bus;
        struct fi_link_attr link;
    } nics[ADAPTERS];
    nics[index].bus = (struct fi_bus_attr){FI_BUS_PCI, {.pci = {.bus_id = (uint8_t)(0x10 + index)}}};
    if (strncmp(adapter, "verbs", 5) == 0)
        nics[index].bus = (struct fi_bus_attr){.bus_type = FI_BUS_UNKNOWN};
    const size_t gigabits = lists("LIMITED_UNRATED", adapter) ? 0 : lists("LIMITED_SLOW", adapter) ? 25 : 200;
    nics[index].link = (struct fi_link_attr){.speed = gigabits * 1000000000,
                                             .state = lists("LIMITED_DOWN", adapter) ? FI_LINK_DOWN : FI_LINK_UP};
    nics[index].nic = (struct fid_nic){.fid.ops = &ops, .bus_attr = &nics[index].bus, .link_attr = &nics[index].link};
    return &nics[index].nic;
}

static void rename_to(char **name, const char *text)
{
    free(*name);
    *name = strdup(text);
}

static const char *plain_tcp(void)
{
    return real.version() >= FI_VERSION(1, 18) ? "tcp" : real.version() >= FI_VERSION(1, 17) ? "net" : "tcp;ofi_rxm";
}

static int query(const char *provider, const char *node, uint64_t flags, const struct fi_info *hints,
                 struct fi_info **list)
{
    struct fi_info *changed = real.dupinfo(hints);
    rename_to(&changed->fabric_attr->prov_name, provider);
    const int rc = real.getinfo(asked_version < real.version() ? asked_version : real.version(), node, nullptr, flags,
                                changed, list);
    real.freeinfo(changed);
    return rc;
}

static struct fi_info *adapter_info(const char *provider, const char *adapter, int index)
{
    struct fi_info *info = real.dupinfo(real.carrier);
    rename_to(&info->fabric_attr->prov_name, provider);
    rename_to(&info->domain_attr->name, adapter);
    info->ep_attr->mem_tag_format = UINT64_C(0xaaaaaaaaaaaaaaaa) >> (64 - tag_bits(adapter));
    info->domain_attr->av_type = strcmp(provider, "opx") == 0 ? AV_MAP : FI_AV_TABLE;
    if (strncmp(provider, "verbs", 5) != 0) /* The others have no IP address. */
        info->addr_format = FI_ADDR_EFA;
    if (lists("LIMITED_NO_IP", adapter))
        info->addr_format = FI_SOCKADDR_IB;
    if (strcmp(provider, "opx") == 0)
        info->mode |= FI_ASYNC_IOV;
    if (info->nic != nullptr)
        (void)fi_close(&info->nic->fid);
    info->nic = nic_of(index, adapter);
    return info;
}

static bool is_ours(const char *provider)
{
    return strcmp(provider, "cxi") == 0 || strcmp(provider, "opx") == 0 || strcmp(provider, "efa") == 0 ||
           strcmp(provider, "verbs;ofi_rxm") == 0;
}

static int list_adapters(const char *provider, const struct fi_info *hints, struct fi_info **list)
{
    struct fi_info **end = list;
    *list = nullptr;
    if (strcmp(provider, "opx") == 0 && hints->domain_attr->av_type == FI_AV_TABLE)
        return -FI_ENODATA;
    for (int index = 0; index < ADAPTERS; index++) {
        char adapter[32];
        (void)snprintf(adapter, sizeof adapter, "%.*s%d", (int)strcspn(provider, ";"), provider, index);
        if (!lists("LIMITED_ADAPTERS", adapter))
            continue;
        if (real.carrier == nullptr && query(plain_tcp(), "127.0.0.1", FI_SOURCE, hints, &real.carrier) != 0)
            return -FI_EIO;
        *end = adapter_info(provider, adapter, index);
        end = &(*end)->next;
        if (lists("LIMITED_GID", adapter)) {
            *end = adapter_info(provider, adapter, index);
            (*end)->addr_format = FI_SOCKADDR_IB;
            end = &(*end)->next;
        }
    }
    return *list != nullptr ? 0 : -FI_ENODATA;
}

/* ---- the exported functions ---- */

uint32_t fi_version(void)
{
    char *minor = nullptr;
    const long major = strtol(variable("LIMITED_VERSION"), &minor, 10);
    return major > 0 ? (uint32_t)FI_VERSION(major, strtol(minor + 1, nullptr, 10)) : real.version();
}

int fi_getinfo(uint32_t version, const char *node, const char *service, uint64_t flags, const struct fi_info *hints,
               struct fi_info **list)
{
    const char *provider = hints != nullptr && hints->fabric_attr != nullptr ? hints->fabric_attr->prov_name : nullptr;
    if (version > fi_version())
        return -FI_ENOSYS;
    if (provider == nullptr || service != nullptr || (flags & ~FI_SOURCE) != 0) /* libfabric's own call */
        return real.getinfo(version, node, service, flags, hints, list);
    asked_version = version;
    if (is_ours(provider))
        return list_adapters(provider, hints, list);
    if (strcmp(provider, "psm2") == 0) /* The host's own adapters must not take part. */
        return -FI_ENODATA;
    if (fi_version() >= FI_VERSION(1, 18) && strcmp(provider, "net") == 0)
        return -FI_ENODATA;
    if (fi_version() >= FI_VERSION(1, 18) && strcmp(provider, "tcp") == 0)
        provider = plain_tcp();
    return query(provider, node, flags, hints, list);
}

int fi_fabric(struct fi_fabric_attr *attr, struct fid_fabric **fabric, void *context)
{
    static struct fi_ops_fabric ops;
    if (!is_ours(attr->prov_name))
        return real.fabric(attr, fabric, context);
    const int rc = real.fabric(real.carrier->fabric_attr, fabric, context);
    if (rc != 0)
        return rc;
    memcpy(&real.fabric_ops, (*fabric)->ops, (*fabric)->ops->size < sizeof ops ? (*fabric)->ops->size : sizeof ops);
    ops = real.fabric_ops;
    ops.domain = limited_domain;
    (*fabric)->ops = &ops;
    return 0;
}

struct fi_info *fi_dupinfo(const struct fi_info *info)
{
    return real.dupinfo(info);
}

void fi_freeinfo(struct fi_info *info)
{
    real.freeinfo(info);
}

const char *fi_strerror(int error)
{
    return real.strerror(error);
}
