/* doctor_host.c - checks of the processor, of resource limits, and of access to other workers' memory. */
#define _GNU_SOURCE /* memfd_create, process_vm_readv, RLIMIT_NPROC, RLIMIT_MEMLOCK */
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/file.h"
#include "cli/doctor/doctor.h"

void doctor_processor(const struct check *check, struct report *report)
{
#if defined(__x86_64__)
    __builtin_cpu_init();
    const bool avx2 = __builtin_cpu_supports("avx2") != 0, fma = __builtin_cpu_supports("fma") != 0;
    report_add(report, avx2 && fma ? DOCTOR_OK : DOCTOR_NOTE, check->name, "reductions and conversions are slower",
               "%s%s%s", avx2 ? "AVX2" : "no AVX2", fma ? ", FMA" : ", no FMA",
               __builtin_cpu_supports("avx512f") ? ", AVX-512" : "");
#else
    report_add(report, DOCTOR_NOTE, check->name, "reductions and conversions are slower", "not x86-64, so no AVX2");
#endif
    char *governor = nullptr;
    size_t length = 0;
    if (file_read("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", 1 << 16, &governor, &length) < 0)
        return; /* Virtual machines have no governor. */
    governor[strcspn(governor, "\n")] = '\0';
    report_add(report, strcmp(governor, "performance") == 0 ? DOCTOR_OK : DOCTOR_NOTE, "governor",
               "for steady times, run cpupower frequency-set -g performance", "%s", governor);
    free(governor);
}

/* Report a soft limit in multiples of `unit`. A limit below `few` gets a note with the cure. */
static void report_limit(const char *name, struct report *report, int resource, rlim_t unit, rlim_t few,
                         const char *cure, const char *suffix)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) != 0)
        report_add(report, DOCTOR_NOTE, name, nullptr, "%s", strerror(errno));
    else if (limit.rlim_cur == RLIM_INFINITY)
        report_add(report, DOCTOR_OK, name, nullptr, "unlimited");
    else
        report_add(report, limit.rlim_cur < few ? DOCTOR_NOTE : DOCTOR_OK, name, cure, "%llu%s",
                   (unsigned long long)(limit.rlim_cur / unit), suffix);
}

/* An adapter pins its buffers and each vector. Workers raise their soft limit, so the hard one counts. */
static void report_locked_memory(struct report *report)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_MEMLOCK, &limit) == 0) {
        limit.rlim_cur = limit.rlim_max;
        (void)setrlimit(RLIMIT_MEMLOCK, &limit);
    }
    report_limit("locked memory", report, RLIMIT_MEMLOCK, 1024, (rlim_t)1 << 30,
                 "for RDMA, set ulimit -l unlimited (memlock in limits.conf; docker run --ulimit memlock=-1)",
                 " KiB per process");
}

void doctor_limits(const struct check *check, struct report *report)
{
    report_limit(check->name, report, RLIMIT_NOFILE, 1, 64, "raise the limit with ulimit -n 1024", " per process");
    if (doctor_host_has_adapter())
        report_locked_memory(report);
    else
        report_limit("locked memory", report, RLIMIT_MEMLOCK, 1024, 0, nullptr, " KiB; only RDMA adapters need more");
    report_limit("processes", report, RLIMIT_NPROC, 1, 200, "raise the limit with ulimit -u 4096",
                 " per user, threads included");
}

enum { READS = 1, OPENS = 2 };

/* Access the parent process as another worker of the node would. Returns a set of READS and OPENS. */
static int access_parent(const char *marker, int file)
{
    char byte = 0, path[64];
    const struct iovec here = {.iov_base = &byte, .iov_len = 1};
    const struct iovec there = {.iov_base = (void *)(uintptr_t)marker, .iov_len = 1};
    const bool reads = process_vm_readv(getppid(), &here, 1, &there, 1, 0) == 1 && byte == *marker;
    (void)snprintf(path, sizeof path, "/proc/%ld/fd/%d", (long)getppid(), file);
    return (reads ? READS : 0) | (file >= 0 && open(path, O_RDWR | O_CLOEXEC) >= 0 ? OPENS : 0);
}

void doctor_neighbours(const struct check *check, struct report *report)
{
    static const char marker[] = "m";
    int status = 0;
    const int file = memfd_create("chorale-doctor", MFD_CLOEXEC);
    const pid_t pid = fork();
    if (pid == 0)
        _exit(access_parent(marker, file));
    if (pid < 0 || waitpid(pid, &status, 0) != pid || !WIFEXITED(status)) {
        report_add(report, DOCTOR_NOTE, check->name, nullptr, "not checked, because the second process failed");
        return;
    }
    const bool reads = (WEXITSTATUS(status) & READS) != 0, opens = (WEXITSTATUS(status) & OPENS) != 0;
    report_add(report, reads ? DOCTOR_OK : DOCTOR_NOTE, check->name,
               "to save a copy of malloc() buffers, allow ptrace (docker run --cap-add=SYS_PTRACE, or "
               "kernel.yama.ptrace_scope=0)",
               "process_vm_readv %s", reads ? "works" : "is forbidden");
    report_add(report, opens ? DOCTOR_OK : DOCTOR_NOTE, "shared arenas",
               "mount /proc and allow ptrace; until then, workers of one host need libfabric",
               "other processes' memory files %s", opens ? "open" : "do not open");
}
