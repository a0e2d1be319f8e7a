/* hold.c - LD_PRELOAD library that blocks pread() and fsync() in rank $HOLD_RANK while the file `hold` exists.
 * With HOLD_STOP=FUNCTION:N, that rank instead stops itself before its Nth call of fsync(), pread() or opendir(). */
#define _DEFAULT_SOURCE /* syscall, usleep */
#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static void hold(const char *function, int *calls)
{
    const char *stop = getenv("HOLD_STOP"); /* NOLINT(concurrency-mt-unsafe): never modified */
    char call[32];
    const char *rank = getenv("RANK"), *held = getenv("HOLD_RANK"); /* NOLINT(concurrency-mt-unsafe): never modified */
    if (rank == nullptr || held == nullptr || strcmp(rank, held) != 0)
        return;
    (void)snprintf(call, sizeof call, "%s:%d", function, __atomic_add_fetch(calls, 1, __ATOMIC_RELAXED));
    if (stop != nullptr && strcmp(stop, call) == 0)
        (void)raise(SIGSTOP);
    while (strcmp(function, "opendir") != 0 && access("hold", F_OK) == 0)
        (void)usleep(1000);
}

DIR *opendir(const char *path)
{
    static int calls;
    hold("opendir", &calls);
    const int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd >= 0 ? fdopendir(fd) : nullptr;
}

int fsync(int fd)
{
    static int calls;
    hold("fsync", &calls);
    return (int)syscall(SYS_fsync, fd);
}

ssize_t pread(int fd, void *to, size_t bytes, off_t offset)
{
    static int calls;
    hold("pread", &calls);
    return syscall(SYS_pread64, fd, to, bytes, offset);
}
