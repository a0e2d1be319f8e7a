/* process.c - system calls by number, with fallbacks for kernels that lack them. */
#define _GNU_SOURCE /* syscall, SIGSTKFLT */
#include "comm/control/process.h"

#include <signal.h>
#include <stdcountof.h>
#include <stddef.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

/* These numbers are the same on x86-64, aarch64, POWER and RISC-V. */
#ifndef SYS_pidfd_send_signal
#define SYS_pidfd_send_signal 424
#endif
#ifndef SYS_pidfd_open
#define SYS_pidfd_open 434
#endif
#ifndef SYS_close_range
#define SYS_close_range 436
#endif

constexpr int MOST_DESCRIPTORS = 1 << 20; /* the kernel's default for fs.nr_open */

int process_open(pid_t pid)
{
    return (int)syscall(SYS_pidfd_open, pid, 0);
}

void process_signal(int pidfd, pid_t pid, int signal)
{
    if (pidfd >= 0)
        (void)syscall(SYS_pidfd_send_signal, pidfd, signal, nullptr, 0);
    else
        (void)kill(pid, signal);
}

void process_close_others(int kept)
{
    struct rlimit limit;
    if ((kept == 0 || syscall(SYS_close_range, 0, kept - 1, 0) == 0) && syscall(SYS_close_range, kept + 1, ~0u, 0) == 0)
        return;
    const int end = getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur < MOST_DESCRIPTORS ? (int)limit.rlim_cur
                                                                                               : MOST_DESCRIPTORS;
    for (int descriptor = 0; descriptor < end; descriptor++)
        if (descriptor != kept)
            (void)close(descriptor);
}

const char *process_signal_name(int signal)
{
#define NAMED(name) [name] = #name
    static const char *const names[] = {
        NAMED(SIGHUP),  NAMED(SIGINT),    NAMED(SIGQUIT), NAMED(SIGILL),    NAMED(SIGTRAP), NAMED(SIGABRT),
        NAMED(SIGBUS),  NAMED(SIGFPE),    NAMED(SIGKILL), NAMED(SIGUSR1),   NAMED(SIGSEGV), NAMED(SIGUSR2),
        NAMED(SIGPIPE), NAMED(SIGALRM),   NAMED(SIGTERM), NAMED(SIGSTKFLT), NAMED(SIGCHLD), NAMED(SIGCONT),
        NAMED(SIGSTOP), NAMED(SIGTSTP),   NAMED(SIGTTIN), NAMED(SIGTTOU),   NAMED(SIGURG),  NAMED(SIGXCPU),
        NAMED(SIGXFSZ), NAMED(SIGVTALRM), NAMED(SIGPROF), NAMED(SIGWINCH),  NAMED(SIGPOLL), NAMED(SIGPWR),
        NAMED(SIGSYS)};
#undef NAMED
    return signal > 0 && (size_t)signal < countof(names) ? names[signal] : nullptr;
}
