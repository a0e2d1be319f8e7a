/* shm_cleanup.c - removes the files that libfabric's shm provider leaves in /dev/shm when a process is killed. */
#define _GNU_SOURCE /* F_SETLEASE, F_SETSIG */
#include <ctype.h>
#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "comm/bootstrap/job.h"

constexpr double YOUNG = 0.25; /* seconds */

/* Returns the pid in a file name "PID:UID:...", or 0 for other names and other users. */
static long creator_of(const char *name)
{
    char user[32], *rest = nullptr;
    const int length = snprintf(user, sizeof user, ":%lu:", (unsigned long)getuid());
    const long pid = isdigit((unsigned char)name[0]) != 0 ? strtol(name, &rest, 10) : 0;
    return pid > 0 && strncmp(rest, user, (size_t)length) == 0 ? pid : 0;
}

/* Recent files are not removed, because their creator may still be setting them up. */
static bool is_young(const struct stat *file)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_REALTIME, &now);
    return (double)(now.tv_sec - file->st_mtim.tv_sec) + (double)(now.tv_nsec - file->st_mtim.tv_nsec) * 1e-9 < YOUNG;
}

/* Test whether a file is in use by requesting a read lease. The kernel refuses the lease while any process can write to
 * the file. Testing the pid in the file name is unreliable, because pids are reused and differ between containers. */
static bool is_in_use(int folder, const char *name, bool ours)
{
    struct stat file;
    const int fd = openat(folder, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (fd < 0)
        return true;
    /* The kernel sends SIGIO if a writer opens the leased file. SIGIO would kill us, so ask for SIGURG instead. */
    const bool in_use = fstat(fd, &file) != 0 || (!ours && is_young(&file)) || fcntl(fd, F_SETSIG, SIGURG) != 0 ||
                        fcntl(fd, F_SETLEASE, F_RDLCK) != 0;
    (void)close(fd);
    return in_use;
}

void job_remove_leftovers(long pid)
{
    DIR *folder = pid > 1 ? opendir("/dev/shm") : nullptr;
    if (folder == nullptr)
        return;
    for (struct dirent *entry; (entry = readdir(folder)) != nullptr;)
        if (creator_of(entry->d_name) == pid)
            (void)unlinkat(dirfd(folder), entry->d_name, 0); /* another worker may have removed it already */
    closedir(folder);
}

int job_remove_stale(void)
{
    int removed = 0;
    DIR *folder = opendir("/dev/shm");
    if (folder == nullptr)
        return 0;
    for (struct dirent *entry; (entry = readdir(folder)) != nullptr;) {
        const long pid = creator_of(entry->d_name);
        if (pid > 0 && !is_in_use(dirfd(folder), entry->d_name, pid == (long)getpid()))
            removed += unlinkat(dirfd(folder), entry->d_name, 0) == 0 ? 1 : 0;
    }
    closedir(folder);
    return removed;
}
