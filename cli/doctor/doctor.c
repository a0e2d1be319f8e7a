/* doctor.c - checks of the build, its modules, GPUs, memory and the network, and the list of all checks. */
#define _GNU_SOURCE /* IFF_UP, environ */
#include "cli/doctor/doctor.h"

#include <dlfcn.h>
#include <errno.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "base/module.h"
#include "cli/common/program.h"
#include "cli/worker/worker.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/store.h"
#include "comm/machine/topology.h"
#include "comm/transport/transport.h"

constexpr double MIB = 1048576.0;

/* ---- build and GPUs ---- */

static void check_versions(const struct check *check, struct report *report)
{
    struct text text = {};
    const char *hwloc = topology_library();
    report_add(report, DOCTOR_OK, check->name, nullptr, "%s, %s", CHORALE_VERSION, CHORALE_COMMIT);
    if (fabric_version(&text) == STATUS_OK)
        report_add(report, DOCTOR_OK, "libfabric", nullptr, "%s", text_string(&text));
    else
        report_add(report, DOCTOR_NOTE, "libfabric", "until then, jobs run only within one host", "%s",
                   status_message());
    text_clear(&text);
    if (backend_cpu.describe != nullptr) {
        backend_cpu.describe(nullptr, &text);
        report_add(report, DOCTOR_OK, "oneDNN", nullptr, "%s", text_string(&text));
    } else {
        report_add(report, DOCTOR_NOTE, "oneDNN", "install libdnnl-dev and rebuild",
                   "missing, so --device=cpu cannot train");
    }
    text_release(&text);
    report_add(report, hwloc != nullptr ? DOCTOR_OK : DOCTOR_NOTE, "hwloc", "install libhwloc-dev and rebuild", "%s",
               hwloc != nullptr ? hwloc : "missing, so binding ignores hyperthreads and sockets");
}

/* Look up `name` in an already loaded library, and store the address in *function. Returns false if not found. */
static bool find_function(const char *library, const char *name, void *function)
{
    void *handle = dlopen(library, RTLD_LAZY | RTLD_NOLOAD),
         *symbol = handle != nullptr ? dlsym(handle, name) : nullptr;
    memcpy(function, &symbol, sizeof symbol);
    return symbol != nullptr;
}

/* Call a function of the form `int get(int *)`. Returns the int that it stores, or 0 on any failure. */
static int query_number(const char *library, const char *name)
{
    int (*get)(int *), number = 0;
    return find_function(library, name, &get) && get(&number) == 0 ? number : 0;
}

/* Append the version of the MPI, PMIx, NCCL or CUDA library that the current check has loaded. */
static void add_library_version(struct text *text)
{
    const char *(*pmix)(void);
    int (*mpi)(char *, int *), number = 0;
    char version[8192] = ""; /* the largest MPI_MAX_LIBRARY_VERSION_STRING */
    if ((find_function("libmpi.so.40", "MPI_Get_library_version", &mpi) ||
         find_function("libmpich.so.12", "MPI_Get_library_version", &mpi)) &&
        mpi(version, &number) == 0)
        text_addf(text, ": %.*s", (int)strcspn(version, "\n,"), version);
    else if (find_function("libpmix.so.2", "PMIx_Get_version", &pmix))
        text_addf(text, ": %s", pmix());
    else if ((number = query_number("libnccl.so.2", "ncclGetVersion")) > 0)
        text_addf(text, ": NCCL %d.%d.%d", number / 10000, number / 100 % 100, number % 100);
    else if ((number = query_number("libcudart.so.12", "cudaRuntimeGetVersion")) > 0 ||
             (number = query_number("libcudart.so.13", "cudaRuntimeGetVersion")) > 0)
        text_addf(text, ": CUDA runtime %d.%d", number / 1000, number % 1000 / 10);
}

struct optional_module {
    const char *file, *symbol;
    unsigned version;
    const char *cure;
};

static void check_module(const struct check *check, struct report *report)
{
    const struct optional_module *wanted = check->argument;
    const struct module_request request = {.what = "module",
                                           .file = wanted->file,
                                           .symbol = wanted->symbol,
                                           .version = wanted->version,
                                           .cure = "not built"};
    const void *table = nullptr;
    struct text version = {};
    if (module_load(&request, &table) != STATUS_OK) {
        report_add(report, DOCTOR_NOTE, check->name, wanted->cure, "%s", status_message());
        return;
    }
    add_library_version(&version);
    report_add(report, DOCTOR_OK, check->name, nullptr, "loads%s", text_string(&version));
    text_release(&version);
}

static void report_without_driver(const struct check *check, struct report *report, const char *driver)
{
    const char *why = dlerror();
    const bool absent = strncmp(why, driver, strlen(driver)) == 0 && strstr(why, "No such file") != nullptr;
    if (absent && !file_exists("/dev/nvidiactl") && !file_exists("/proc/driver/nvidia"))
        report_add(report, DOCTOR_OK, check->name, nullptr, "%s not found; only --device=cuda needs it", driver);
    else
        report_add(report, DOCTOR_NOTE, check->name,
                   "for --device=cuda, reinstall NVIDIA's driver, or start the container with --gpus=all", "%s", why);
}

/* A GPU that the driver lists can still be too old for the module, or be taken by another process. */
static void check_gpu(struct report *report, int number, const char *name)
{
    const struct device_module *module = nullptr;
    struct device *device = nullptr;
    if (device_module_load("cuda", DEVICE_TRAINS, &module) != STATUS_OK ||
        module->open(&(struct device_request){.number = number}, &device) != STATUS_OK) {
        report_add(report, DOCTOR_NOTE, "device", nullptr, "cuda:%d is %s, but does not open: %s", number, name,
                   status_message());
        return;
    }
    device->ops->close(device);
    report_add(report, DOCTOR_OK, "device", nullptr, "cuda:%d is %s", number, name);
}

static void check_gpus(const struct check *check, struct report *report)
{
    static const char driver[] = "libcuda.so.1";
    int (*init)(unsigned), (*get_name)(char *, int, int);
    if (dlopen(driver, RTLD_NOW) == nullptr) {
        report_without_driver(check, report, driver);
        return;
    }
    const int code = find_function(driver, "cuInit", &init) ? init(0) : -1;
    const int version = query_number(driver, "cuDriverGetVersion"), gpus = query_number(driver, "cuDeviceGetCount");
    report_add(report, gpus > 0 ? DOCTOR_OK : DOCTOR_NOTE, check->name, "only --device=cuda needs a GPU",
               "CUDA %d.%d, %d GPU%s (cuInit returned %d)", version / 1000, version % 1000 / 10, gpus,
               plural((size_t)gpus), code);
    for (int gpu = 0; gpu < gpus; gpu++) {
        char name[128] = "";
        const bool named = find_function(driver, "cuDeviceGetName", &get_name) && get_name(name, sizeof name, gpu) == 0;
        check_gpu(report, gpu, named ? name : "unnamed");
    }
}

/* ---- host ---- */

static void check_cores(const struct check *check, struct report *report)
{
    struct host_cpus allowed;
    struct topology topology;
    const double quota = host_cpu_quota();
    host_cpus_allowed(&allowed);
    if (topology_read(&allowed, &topology) != STATUS_OK) {
        report_add(report, DOCTOR_NOTE, check->name, nullptr, "%s", status_message());
        return;
    }
    report_add(report, DOCTOR_OK, check->name, nullptr, "%d usable, on %d socket%s and %d NUMA node%s", topology.cores,
               topology.sockets, plural((size_t)topology.sockets), topology.numas, plural((size_t)topology.numas));
    if (quota > 0)
        report_add(report, quota < topology.cores ? DOCTOR_NOTE : DOCTOR_OK, "cgroup cpu",
                   "raise the container's cpu.max, or use fewer threads", "limited to %g CPUs", quota);
    topology_release(&topology);
}

static void check_memory(const struct check *check, struct report *report)
{
    const uint64_t bytes = host_memory_available();
    if (bytes == 0)
        report_add(report, DOCTOR_NOTE, check->name, "mount /proc, or raise the container's memory.max",
                   "none, or unknown");
    else
        report_add(report, bytes < 512 * MIB ? DOCTOR_NOTE : DOCTOR_OK, check->name,
                   "free some memory, or raise the container's memory.max", "%.0f MiB available", (double)bytes / MIB);
}

static void check_shared(const struct check *check, struct report *report)
{
    static const char cure[] = "for --provider=shm, mount a larger /dev/shm (docker run --shm-size=1g)";
    const int removed = job_remove_stale();
    const uint64_t bytes = host_shared_memory(), workers = bytes / TRANSPORT_SHM_BYTES;
    char stale[64] = "";
    if (removed > 0)
        (void)snprintf(stale, sizeof stale, " (after removing %d file%s of killed workers)", removed,
                       plural((size_t)removed));
    if (access("/dev/shm", W_OK | X_OK) != 0)
        report_add(report, DOCTOR_NOTE, check->name, cure, "%s", strerror(errno));
    else if (!host_may_write(TRANSPORT_SHM_BYTES))
        report_add(report, DOCTOR_NOTE, check->name, "for shared memory, raise it", "ulimit -f is below %.0f MiB",
                   TRANSPORT_SHM_BYTES / MIB);
    else
        report_add(report, workers < 2 ? DOCTOR_NOTE : DOCTOR_OK, check->name, cure,
                   "%.0f MiB free%s: enough for %llu workers of %.0f MiB", (double)bytes / MIB, stale,
                   (unsigned long long)workers, TRANSPORT_SHM_BYTES / MIB);
}

/* ---- network ---- */

static const char name_cure[] = "for multi-host jobs, use --interface=NAME or correct /etc/hosts";

static void check_name(const struct check *check, struct report *report)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct addrinfo *list = nullptr;
    char name[256] = "", address[HOST_ADDRESS_BYTES] = "", interface[HOST_INTERFACE_BYTES];
    (void)gethostname(name, sizeof name - 1);
    const int error = getaddrinfo(name, nullptr, &hints, &list);
    if (error != 0) {
        report_add(report, DOCTOR_NOTE, check->name, name_cure, "%s does not resolve: %s", name, gai_strerror(error));
        return;
    }
    (void)getnameinfo(list->ai_addr, list->ai_addrlen, address, sizeof address, nullptr, 0, NI_NUMERICHOST);
    const bool loopback = address_is_loopback(list->ai_addr);
    const char *fault = loopback                                      ? ", which other hosts can't reach"
                        : !host_address_interface(address, interface) ? ", which is no address of this host"
                                                                      : "";
    report_add(report, fault[0] != '\0' ? DOCTOR_NOTE : DOCTOR_OK, check->name, name_cure, "%s is %s%s", name, address,
               fault);
    freeaddrinfo(list);
}

static void check_interfaces(const struct check *check, struct report *report)
{
    struct ifaddrs *list = nullptr;
    bool outward = false, loopback = false;
    if (getifaddrs(&list) != 0) {
        report_add(report, DOCTOR_NOTE, check->name, nullptr, "%s", strerror(errno));
        return;
    }
    for (const struct ifaddrs *entry = list; entry != nullptr; entry = entry->ifa_next) {
        if (entry->ifa_addr == nullptr || entry->ifa_addr->sa_family != AF_INET || (entry->ifa_flags & IFF_UP) == 0)
            continue;
        const bool runs = (entry->ifa_flags & IFF_RUNNING) != 0;
        outward = outward || (runs && (entry->ifa_flags & IFF_LOOPBACK) == 0);
        loopback = loopback || (entry->ifa_flags & IFF_LOOPBACK) != 0;
        char address[HOST_ADDRESS_BYTES] = "";
        (void)getnameinfo(entry->ifa_addr, sizeof(struct sockaddr_in), address, sizeof address, nullptr, 0,
                          NI_NUMERICHOST);
        report_add(report, runs ? DOCTOR_OK : DOCTOR_NOTE, entry->ifa_name, "if it is in use, check its cable", "%s%s",
                   address, runs ? "" : ", but its link is down");
    }
    freeifaddrs(list);
    if (!outward)
        report_add(report, DOCTOR_NOTE, check->name, "multi-host jobs need another interface",
                   "only loopback has an address and a link that is up");
    if (!loopback)
        report_add(report, DOCTOR_NOTE, "lo", "run ip link set lo up", "no address");
}

/* Report libfabric's environment variables, because libfabric itself silently ignores invalid values. */
static void check_variables(const struct check *check, struct report *report)
{
    char name[64], address[HOST_ADDRESS_BYTES];
    bool any = false;
    for (char **entry = environ; *entry != nullptr; entry++) {
        (void)snprintf(name, sizeof name, "%.*s", (int)strcspn(*entry, "="), *entry);
        const char *value = environment_variable(name);
        if (strncmp(name, "FI_", 3) != 0 || value == nullptr)
            continue;
        any = true;
        const bool interface = strstr(name, "_IFACE") != nullptr;
        if (interface && host_interface_address(value, address) != STATUS_OK)
            report_add(report, DOCTOR_NOTE, name, "unset it, and pass --interface to your job", "%s", status_message());
        else
            report_add(report, interface ? DOCTOR_OK : DOCTOR_NOTE, name, "unset it unless it is intended", "%s",
                       value);
    }
    if (!any)
        report_add(report, DOCTOR_OK, check->name, nullptr, "none of libfabric's is set");
}

static void check_launcher(const struct check *check, struct report *report)
{
    struct environment origin;
    if (environment_read(&origin) != STATUS_OK)
        report_add(report, DOCTOR_BAD, check->name, "", "%s", status_message());
    else if (origin.kind == LAUNCHER_NONE)
        report_add(report, DOCTOR_OK, check->name, nullptr, "none detected; -n N starts local workers");
    else
        report_add(report, DOCTOR_OK, check->name, nullptr, "%s has started this process as a worker", origin.name);
}

const struct check doctor_checks[] = {
    {"build", "chorale", check_versions, nullptr},
    {"module", "PMIx", check_module,
     &(const struct optional_module){"chorale-bootstrap-pmix", STORE_SYMBOL, STORE_VERSION,
                                     "for Open MPI's mpirun or srun --mpi=pmix, install libpmix-dev and rebuild"}},
    {"module", "Open MPI", check_module,
     &(const struct optional_module){"chorale-external-openmpi", EXTERNAL_SYMBOL, EXTERNAL_VERSION,
                                     "for --allreduce=mpi, install libopenmpi-dev and rebuild"}},
    {"module", "MPICH", check_module,
     &(const struct optional_module){"chorale-external-mpich", EXTERNAL_SYMBOL, EXTERNAL_VERSION,
                                     "for --allreduce=mpi, install libmpich-dev and rebuild"}},
    {"module", "NCCL", check_module,
     &(const struct optional_module){
         "chorale-external-nccl", EXTERNAL_SYMBOL, EXTERNAL_VERSION,
         "for --allreduce=nccl, install CUDA with NCCL and rebuild, or the wheel's extra [cuda]"}},
    {"module", "CUDA", check_module,
     &(const struct optional_module){
         "chorale-device-cuda", DEVICE_MODULE_SYMBOL, DEVICE_MODULE_VERSION,
         "for --device=cuda, install the CUDA toolkit with cuDNN 9 and rebuild, or the wheel's extra [cuda]"}},
    {"GPU", "driver", check_gpus, nullptr},
    {"host", "cores", check_cores, nullptr},
    {"host", "features", doctor_processor, nullptr},
    {"limit", "open files", doctor_limits, nullptr},
    {"memory", "available", check_memory, nullptr},
    {"memory", "/dev/shm", check_shared, nullptr},
    {"memory", "read of memory", doctor_neighbours, nullptr},
    {"network", "host name", check_name, nullptr},
    {"network", "interfaces", check_interfaces, nullptr},
    {"network", "variables", check_variables, nullptr},
    {"network", "launcher", check_launcher, nullptr},
    {"transport", "shm", doctor_transport, nullptr},
    {"transport", "tcp", doctor_transport, nullptr},
    {"transport", "verbs", doctor_adapters, nullptr},
    {"transport", "efa", doctor_adapters, nullptr},
    {"transport", "other adapters", doctor_other_adapters, nullptr},
    {.name = nullptr},
};
