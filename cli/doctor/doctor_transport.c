/* doctor_transport.c - checks of the transports: two local workers exchange 1 MiB over each provider and adapter. */
#define _GNU_SOURCE /* pipe2 */
#include <errno.h>
#include <fcntl.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/common/program.h"
#include "cli/doctor/doctor.h"
#include "comm/bootstrap/launch.h"
#include "comm/machine/rdma.h"
#include "comm/transport/transport.h"

/* These names are also choices of --transport. */
static bool has_own_check(const char *name)
{
    const struct check *check = doctor_checks;
    while (check->name != nullptr && strcmp(check->name, name) != 0)
        check++;
    return check->name != nullptr;
}

/* ---- the exchange ---- */

/* Run `chorale bench --check` with its stdout in `output`. The size makes RDMA providers register and read vectors. */
static enum status run_bench(const char *name, const char *adapter, double seconds, int output)
{
    char program[4096] = "", transport[96], interface[160], deadline[48];
    char rest[][24] = {"bench",   "--allreduce=ring", "--sizes=1M",    "--iters=1",    "--warmup=0",
                       "--check", "--bind=none",      "--in-place=no", "--format=json"};
    enum { REST = countof(rest) };
    char *words[REST + 5] = {program, [REST + 1] = transport, deadline, adapter != nullptr ? interface : nullptr};
    struct launch_result result;
    for (int i = 0; i < REST; i++)
        words[i + 1] = rest[i];
    program_path(program);
    (void)snprintf(transport, sizeof transport, "--%s=%s", has_own_check(name) ? "transport" : "provider", name);
    (void)snprintf(interface, sizeof interface, "--interface=%s", adapter != nullptr ? adapter : "");
    (void)snprintf(deadline, sizeof deadline, "--deadline=%g", seconds);
    const int nowhere = open("/dev/null", O_WRONLY | O_CLOEXEC);
    if (nowhere < 0 || dup2(output, STDOUT_FILENO) < 0 || dup2(nowhere, STDERR_FILENO) < 0)
        return fail(STATUS_IO, "cannot start the two workers of the transport test: %s", strerror(errno));
    (void)close(nowhere);
    const struct launch_request request = {.workers = 2, .argv = words, .deadline = seconds, .must_join = true};
    TRY(launch_local(&request, &result));
    return result.exit_code == 0 ? STATUS_OK : fail(STATUS_UNAVAILABLE, "%s", result.message);
}

/* Trust the result instead of the request: the workers must have used the transport `name`. */
static enum status read_result(int input, const char *name, struct text *network)
{
    json_t *document = json_loadfd(input, JSON_DISABLE_EOF_CHECK, nullptr);
    const char *used = nullptr, *described = nullptr;
    json_int_t wrong = 0;
    enum status status = STATUS_OK;
    if (json_unpack(document, "{s[{ss ss sI}]}", "rows", "transport", &used, "network", &described, "wrong", &wrong) !=
        0)
        status = fail(STATUS_FORMAT, "the two workers printed no result");
    else if (strcmp(used, name) != 0 || wrong != 0)
        status = fail(STATUS_MISMATCH, "the two workers used %s, and %lld sums were wrong", used, (long long)wrong);
    else
        text_add(network, described);
    json_decref(document);
    return status;
}

static void check_exchange(struct report *report, const char *name, const char *adapter)
{
    struct text network = {};
    int ends[2] = {-1, -1}; /* The pipe holds the short result until the workers have ended. */
    enum status status = pipe2(ends, O_CLOEXEC | O_NONBLOCK) == 0
                             ? run_bench(name, adapter, report->deadline / 2, ends[1])
                             : fail(STATUS_IO, "pipe: %s", strerror(errno));
    if (status == STATUS_OK)
        status = read_result(ends[0], name, &network);
    if (status == STATUS_OK)
        report_add(report, DOCTOR_OK, name, nullptr, "two workers exchanged vectors of 1 MiB (%s)",
                   text_string(&network));
    else
        report_add(report, DOCTOR_NOTE, name, "check the notes above and ulimit -a", "%s%s%s",
                   adapter != nullptr ? adapter : "", adapter != nullptr ? ": " : "", status_message());
    text_release(&network);
    for (int i = 0; i < 2 && ends[i] >= 0; i++)
        (void)close(ends[i]);
}

void doctor_transport(const struct check *check, struct report *report)
{
    check_exchange(report, check->name, nullptr);
}

/* ---- adapters ---- */

bool doctor_host_has_adapter(void)
{
    struct region memory = {};
    struct rdma_device *device;
    size_t devices = 0;
    const bool has = rdma_devices(&memory, &device, &devices) == STATUS_OK && devices > 0;
    region_release(&memory);
    return has;
}

/* libfabric names a domain after its device, sometimes with a suffix such as "-rdm". */
static bool is_offered(const char *device, const char *domains)
{
    const size_t length = strlen(device);
    for (const char *at = domains; (at = strstr(at, device)) != nullptr; at++)
        if ((at == domains || at[-1] == '\n') && strchr("\n-", at[length]) != nullptr)
            return true;
    return false;
}

static void report_unusable(struct report *report, const char *provider, const struct rdma_device *device)
{
    const char *cure =
        device->kind == RDMA_SLINGSHOT
            ? "set LD_PRELOAD to the system's libfabric.so.1, pass the adapter's device files to the container, or "
              "unset FI_PROVIDER; FI_LOG_LEVEL=warn prints the cause"
            : "install its user-space driver (Debian: ibverbs-providers), give its interface an IP address, pass its "
              "device files to the container, or unset FI_PROVIDER; FI_LOG_LEVEL=warn prints the cause";
    if (device->active)
        report_add(report, DOCTOR_NOTE, provider, cure,
                   "the kernel has the adapter %s, but libfabric does not offer it", device->name);
    else
        report_add(report, DOCTOR_NOTE, provider, "if it is in use, check its cable and the subnet manager",
                   "the port of %s is not active", device->name);
}

/* Report the kernel's adapters for this provider that are not among libfabric's `domains`. */
static void report_missing(struct report *report, const char *provider, const char *domains)
{
    static const char *const providers[] = {[RDMA_VERBS] = "verbs", [RDMA_EFA] = "efa", [RDMA_SLINGSHOT] = "cxi"};
    struct region memory = {};
    struct rdma_device *device;
    size_t devices = 0;
    if (rdma_devices(&memory, &device, &devices) < 0)
        report_add(report, DOCTOR_NOTE, provider, nullptr, "%s", status_message());
    for (size_t d = 0; d < devices; d++)
        if (strcmp(providers[device[d].kind], provider) == 0 && !is_offered(device[d].name, domains))
            report_unusable(report, provider, &device[d]);
    region_release(&memory);
}

/* Add one finding for each adapter that libfabric offers or the kernel has. */
static void check_provider(struct report *report, const char *provider)
{
    struct text domains = {};
    char *rest = nullptr;
    if (fabric_adapters(nullptr, provider, &domains) != STATUS_OK) {
        report_add(report, DOCTOR_NOTE, provider, "FI_LOG_LEVEL=warn prints the cause", "%s", status_message());
        text_release(&domains);
        return;
    }
    report_missing(report, provider, text_string(&domains));
    for (char *at = domains.data; domains.length > 0 && (at = strtok_r(at, "\n", &rest)) != nullptr; at = nullptr)
        check_exchange(report, provider, at);
    text_release(&domains);
}

static bool has_libfabric(void)
{
    struct text version = {};
    const bool has = fabric_version(&version) == STATUS_OK;
    text_release(&version);
    return has;
}

void doctor_adapters(const struct check *check, struct report *report)
{
    const int before = report->count;
    if (!has_libfabric())
        report_add(report, DOCTOR_NOTE, check->name, nullptr, "not checked, because libfabric is missing");
    else
        check_provider(report, check->name);
    if (report->count == before)
        report_add_no_adapter(report, check->name);
}

void doctor_other_adapters(const struct check *, struct report *report)
{
    for (size_t i = 0; fabric_candidate(i) != nullptr && has_libfabric(); i++)
        if (!has_own_check(fabric_candidate(i)))
            check_provider(report, fabric_candidate(i));
}
