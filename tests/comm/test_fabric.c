/* test_fabric.c - the libfabric transport. Checks with several workers run in worker_fabric.c. */
#define _GNU_SOURCE /* environ */
#include <criterion/criterion.h>
#include <dlfcn.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "comm/bootstrap/job.h"
#include "comm/bootstrap/launch.h"
#include "comm/machine/host.h"
#include "comm/transport/fabric/fabric_internal.h"
#include "comm/transport/transport.h"
#include "tests/base/expect.h"
#include "tests/base/shared_memory.h"

#define WORKER CHORALE_WORKERS "/comm_worker_fabric"

static void check(const char *transport, const char *what, int workers)
{
    char *argv[] = {(char *)(size_t)WORKER, (char *)(size_t)transport, (char *)(size_t)what, nullptr};
    struct launch_request request = {.workers = workers, .argv = argv, .label = true, .must_join = true};
    struct launch_result result = {.exit_code = -1};
    if (strcmp(transport, "shm") == 0)
        need_shared_memory(workers);
    EXPECT_OK(launch_local(&request, &result));
    cr_expect(result.exit_code == 0, "%s over %s with %d workers: exit %d: %s", what, transport, workers,
              result.exit_code, result.message);
}

static void check_both(const char *what, int workers)
{
    check("tcp", what, workers);
    check("shm", what, workers);
}

static struct job *alone(void)
{
    struct job *job = nullptr;
    cr_assert_eq(job_join(nullptr, &job), STATUS_OK, "%s", status_message());
    return job;
}

/* From libfabric 1.18 on, the provider net is called tcp. */
static bool net_is_renamed(void)
{
    struct text text = {};
    char *minor = nullptr;
    cr_assert_eq(fabric_version(&text), STATUS_OK, "%s", status_message());
    const bool renamed = strtol(text_string(&text), &minor, 10) > 1 || strtol(minor + 1, nullptr, 10) >= 18;
    text_release(&text);
    return renamed;
}

static void expect_described(const char *name, const char *provider, const char *interface, const char *wanted)
{
    struct job *job = alone();
    struct fabric_request request = {
        .job = job, .name = name, .provider = provider, .interface = interface, .bypasses_node = true};
    struct transport *transport = nullptr;
    struct text text = {};
    cr_assert_eq(fabric_open(&request, &transport), STATUS_OK, "%s: %s", name, status_message());
    transport->ops->describe(transport, &text);
    cr_expect(strstr(text_string(&text), wanted) != nullptr, "\"%s\" does not contain \"%s\"", text_string(&text),
              wanted);
    cr_expect(strstr(text_string(&text), "libfabric ") != nullptr, "%s", text_string(&text));
    cr_expect_gt(transport->eager_limit, 1024);
    text_release(&text);
    transport->ops->close(transport);
    job_destroy(job);
}

Test(fabric, carries_messages_of_every_size)
{
    check_both("sizes", 2);
    check_both("sizes", 3);
    check("auto", "sizes", 4);
}

Test(fabric, handles_hundreds_of_pending_transfers)
{
    check_both("outstanding", 2);
    check_both("outstanding", 4);
}

Test(fabric, keeps_the_order_of_a_tag)
{
    check_both("order", 2);
}

Test(fabric, keeps_small_messages_that_come_early)
{
    check_both("unexpected", 2);
}

Test(fabric, receives_from_anyone_under_a_mask)
{
    check_both("wildcards", 4);
    check_both("matching", 2);
}

Test(fabric, passes_over_a_stuck_connection_which_need_not_catch_up)
{
    cr_assert_eq(setenv("CHORALE_CONNECTIONS", "3", 1), 0);
    check("tcp", "shares", 3);
}

Test(fabric, drops_messages_from_outside_the_job)
{
    check("tcp", "strangers", 3);
    check("tcp;ofi_rxm", "strangers", 3);
}

Test(fabric, drops_foreign_messages_to_further_connections)
{
    cr_assert_eq(setenv("CHORALE_CONNECTIONS", "3", 1), 0);
    check("tcp", "strangers", 2);
    check("tcp;ofi_rxm", "strangers", 2);
}

Test(fabric, cancels_receives)
{
    check_both("cancel", 2);
}

Test(fabric, sends_to_itself)
{
    check_both("self", 1);
    check_both("self", 2);
}

/* FI_PROVIDER hides the provider net. */
Test(fabric, falls_back_to_rxm_when_net_is_missing)
{
    cr_assert_eq(setenv("FI_PROVIDER", "^net", 1), 0);
    if (net_is_renamed())
        cr_skip_test("this libfabric has no tcp;ofi_rxm without tcp");
    check("tcp", "sizes", 3);
    check("tcp", "outstanding", 2);
    check("tcp", "unexpected", 2);
    check("tcp", "wildcards", 4);
    check("tcp", "idle", 2);
    expect_described("tcp", nullptr, "lo", "tcp;ofi_rxm");
}

Test(fabric, waits_without_burning_the_processor)
{
    check_both("idle", 2);
    check_both("idle", 4);
}

/* ---- one worker, in this process ---- */

Test(fabric, describes_itself)
{
    expect_described("shm", nullptr, nullptr, "shm, ");
    expect_described("shm", nullptr, nullptr, "CMA ");
    expect_described("tcp", nullptr, nullptr, "127.0.0.1");
    expect_described("tcp", nullptr, "lo", net_is_renamed() ? "tcp, libfabric" : "net, libfabric");
    expect_described("net", nullptr, "lo", net_is_renamed() ? "tcp, libfabric" : "net, libfabric");
    expect_described("auto", "tcp;ofi_rxm", nullptr, "127.0.0.1");
}

static bool loaded_by(const char *name)
{
    const struct fabric_request request = {.job = alone(), .name = name};
    struct transport *transport = nullptr;
    cr_assert_eq(fabric_open(&request, &transport), STATUS_OK, "%s", status_message());
    transport->ops->close(transport);
    job_destroy(request.job);
    return dlopen("libfabric.so.1", RTLD_NOW | RTLD_NOLOAD) != nullptr;
}

Test(fabric, loads_libfabric_on_demand_and_keeps_all_signal_handlers)
{
    struct sigaction before[32], after;
    cr_assert_eq(unsetenv("IPATH_NO_BACKTRACE"), 0);
    for (int number = 1; number < 32; number++)
        cr_assert_eq(sigaction(number, nullptr, &before[number]), 0);
    cr_expect_not(loaded_by("auto"));
    cr_expect_not(loaded_by("shm"));
    cr_expect_null(getenv("IPATH_NO_BACKTRACE"));
    cr_expect(loaded_by("tcp"));
    for (int number = 1; number < 32; number++) {
        cr_assert_eq(sigaction(number, nullptr, &after), 0);
        cr_expect(after.sa_handler == before[number].sa_handler, "signal %d", number);
    }
}

Test(fabric, leaves_the_old_environment_intact_for_other_threads)
{
    cr_assert_eq(clearenv() | setenv("FI_NET_STAGING_SBUF_SIZE", "7", 1), 0);
    char **old = environ, *entry = old[0];
    fabric_set_environment();
    cr_expect(old[0] == entry && old[1] == nullptr);
    cr_expect_str_eq(getenv("FI_NET_STAGING_SBUF_SIZE"), "7");
    cr_expect_str_eq(getenv("FI_TCP_STAGING_SBUF_SIZE"), "0");
}

Test(fabric, concurrent_collectives_can_fill_the_window_of_a_long_path)
{
    static const char *const providers[] = {"tcp", "net"};
    struct libfabric fi;
    int checked = 0;
    cr_assert_eq(fabric_load(nullptr, &fi), STATUS_OK);
    for (size_t k = 0; k < 2; k++) {
        struct fi_info *list = nullptr;
        cr_assert_eq(fabric_query(&fi, providers[k], "127.0.0.1", &list), STATUS_OK);
        for (const struct fi_info *info = list; info != nullptr; info = info->next) {
            if (strcmp(info->fabric_attr->prov_name, providers[k]) != 0)
                continue;
            cr_expect_eq(fabric_receive_limit(info, 1024), 1024);
            cr_expect_eq(fabric_receive_limit(info, 32), 128);
            checked++;
        }
        fi.freeinfo(list);
    }
    if (checked == 0)
        cr_skip_test("this libfabric has TCP only through ofi_rxm");
}

/* libfabric itself honours each variable for only one provider, and ignores unknown interfaces. */
Test(fabric, honours_the_interface_variables)
{
    struct transport *transport = nullptr;
    struct fabric_request request = {.job = alone(), .name = "tcp"};
    expect_described("tcp", nullptr, "lo", "127.0.0.1 on lo");
    cr_assert_eq(setenv("FI_TCP_IFACE", "nosuch0", 1), 0);
    EXPECT_FAIL(STATUS_USAGE, "FI_TCP_IFACE: interface nosuch0", fabric_open(&request, &transport));
    cr_assert_eq(setenv("FI_NET_IFACE", "lo", 1), 0);
    EXPECT_OK(fabric_open(&request, &transport));
    if (transport != nullptr)
        transport->ops->close(transport);
    job_destroy(request.job);
}

static void expect_refused(enum status wanted, const char *words, struct fabric_request request)
{
    struct transport *transport = nullptr;
    request.job = alone();
    EXPECT_FAIL(wanted, words, fabric_open(&request, &transport));
    cr_expect_null(transport);
    job_destroy(request.job);
}

Test(fabric, rejects_unknown_providers_and_interfaces)
{
    expect_refused(STATUS_USAGE, "did you mean tcp", (struct fabric_request){.name = "tpc"});
    expect_refused(STATUS_USAGE, "interface nosuch0", (struct fabric_request){.name = "tcp", .interface = "nosuch0"});
    expect_refused(STATUS_USAGE, " lo", (struct fabric_request){.name = "tcp", .interface = "nosuch0"});
    expect_refused(STATUS_UNAVAILABLE, "nosuch", (struct fabric_request){.name = "auto", .provider = "nosuch"});
}

Test(fabric, rejects_invalid_arguments)
{
    struct job *job = alone();
    struct fabric_request request = {.job = job, .name = "shm", .bypasses_node = true};
    struct transport *transport = nullptr;
    struct transfer transfer;
    char byte = 0;
    cr_assert_eq(fabric_open(&request, &transport), STATUS_OK, "%s", status_message());
    EXPECT_FAIL(STATUS_USAGE, "peer 1", transport->ops->send(transport, 1, 1, "x", 1, &transfer));
    EXPECT_FAIL(STATUS_USAGE, "peer -2", transport->ops->receive(transport, -2, 1, 0, &byte, 1, &transfer));
    EXPECT_FAIL(STATUS_USAGE, "one peer", transport->ops->send(transport, TRANSPORT_ANY, 1, "x", 1, &transfer));
    EXPECT_FAIL(STATUS_USAGE, "48 bits", transport->ops->send(transport, 0, UINT64_C(1) << 48, "x", 1, &transfer));
    EXPECT_FAIL(STATUS_USAGE, "48 bits", transport->ops->receive(transport, 0, 1, UINT64_MAX, &byte, 1, &transfer));
    transport->ops->close(nullptr);
    transport->ops->close(transport);
    job_destroy(job);
}

Test(host, is_the_same_for_the_same_process)
{
    struct host_identity one, two;
    host_identify(&one);
    host_identify(&two);
    cr_expect(one.memory == two.memory && one.network == two.network);
    cr_expect(one.memory != one.network && one.machine == two.machine);
    cr_expect_geq(host_cores(), 1);
    cr_expect_leq(host_cores(), sysconf(_SC_NPROCESSORS_CONF));
}

/* CHORALE_NODE separates workers' memory and network identities, but they still share the machine's cores. */
Test(host, differs_when_chorale_node_differs)
{
    struct host_identity one, two, three;
    host_identify(&one);
    cr_assert_eq(setenv("CHORALE_NODE", "a", 1), 0);
    host_identify(&two);
    cr_assert_eq(setenv("CHORALE_NODE", "b", 1), 0);
    host_identify(&three);
    cr_expect(one.memory != two.memory && two.memory != three.memory && one.memory != three.memory);
    cr_expect(one.network != two.network && two.network != three.network);
    cr_expect(one.machine == two.machine && two.machine == three.machine);
}

static void expect_cpus(const char *wanted, struct host_cpus cpus, int count)
{
    struct text text = {};
    host_cpus_describe(&cpus, &text);
    cr_expect_str_eq(text_string(&text), wanted);
    cr_expect_eq(host_cpus_count(&cpus), count, "%s", wanted);
    text_release(&text);
}

Test(host, formats_cpu_sets)
{
    struct host_cpus cpus = {{0}}, all = {{0}};
    expect_cpus("", cpus, 0);
    cpus.word[0] = 0x10F;
    expect_cpus("0-3,8", cpus, 5);
    cpus.word[0] |= UINT64_C(1) << 63;
    cpus.word[1] = 3;
    expect_cpus("0-3,8,63-65", cpus, 8);
    memset(&all, 0xFF, sizeof all);
    expect_cpus("0-1023", all, 1024);
    cr_expect_not(host_cpus_equal(&cpus, &all));
    host_cpus_join(&cpus, &all);
    cr_expect(host_cpus_equal(&cpus, &all));
    host_cpus_allowed(&cpus);
    cr_expect_geq(host_cpus_count(&cpus), host_cores());
}

Test(host, knows_addresses)
{
    char address[HOST_ADDRESS_BYTES] = "", interface[HOST_INTERFACE_BYTES];
    cr_expect(host_address_interface("127.0.0.1", interface));
    cr_expect_str_eq(interface, "lo");
    cr_expect_not(host_address_interface("192.0.2.200", interface));
    cr_expect_str_empty(interface);
    EXPECT_OK(host_interface_address("lo", address));
    cr_expect_str_eq(address, "127.0.0.1");
}

static bool address_under_nccl(const char *prefix, const char *name, char address[HOST_ADDRESS_BYTES])
{
    char value[HOST_INTERFACE_BYTES + 8];
    (void)snprintf(value, sizeof value, "%s%s", prefix, name);
    cr_assert_eq(setenv("NCCL_SOCKET_IFNAME", value, 1), 0);
    return host_nccl_address(address);
}

Test(host, follows_the_interfaces_of_nccl)
{
    char outward[HOST_ADDRESS_BYTES], chosen[HOST_ADDRESS_BYTES], interface[HOST_INTERFACE_BYTES];
    cr_expect_not(address_under_nccl("", "", chosen));
    cr_expect_not(address_under_nccl("=", "lo", chosen), "other hosts cannot reach loopback");
    cr_expect_not(address_under_nccl("", "absent", chosen));
    if (host_outward_address(outward) != STATUS_OK)
        cr_skip_test("this host has a loopback interface only");
    cr_assert(host_address_interface(outward, interface));
    static const char *const allowing[] = {"", "=", "absent,", "^=absent"};
    for (size_t i = 0; i < countof(allowing); i++) {
        cr_expect(address_under_nccl(allowing[i], interface, chosen), "%s", allowing[i]);
        cr_expect_str_eq(chosen, outward);
    }
    const bool has_other = address_under_nccl("^=", interface, chosen);
    cr_expect(!has_other || strcmp(chosen, outward) != 0);
}
