/* kill_points.c - LD_PRELOAD library that ends a worker in the middle of its messages.
 *
 * KILL_POINT_<RANK>="PLACE N SIGNAL" raises the signal before that worker's Nth send of a kind. The count begins when
 * the file $KILL_AFTER exists. The worker first creates the files `killed` and `killed-RANK`, and only one process of a
 * rank does so.
 *
 *   data      a send of libfabric, which belongs to a meeting, a join or a mean
 *   control   any other send: a report, a part of the journal, a notice or a collective of the job
 *   again     any send after another worker was killed, which is soon a part of the regrouping */
#define _GNU_SOURCE /* dladdr, RTLD_NEXT */
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static struct {
    char place[16], after[256], marker[32];
    long count, signal;
    ssize_t (*send)(int, const void *, size_t, int);
    ssize_t (*sendmsg)(int, const struct msghdr *, int);
} point;

/* NOLINTBEGIN(concurrency-mt-unsafe): this runs before any thread */
__attribute__((constructor)) static void read_point(void)
{
    const char *rank = getenv("RANK"), *after = getenv("KILL_AFTER");
    char name[32], *end;
    *(void **)&point.send = dlsym(RTLD_NEXT, "send");
    *(void **)&point.sendmsg = dlsym(RTLD_NEXT, "sendmsg");
    (void)snprintf(name, sizeof name, "KILL_POINT_%s", rank != nullptr ? rank : "");
    const char *text = getenv(name);
    if (text == nullptr || after == nullptr)
        return;
    const size_t length = strcspn(text, " ");
    (void)snprintf(point.place, sizeof point.place, "%.*s", (int)length, text);
    point.count = strtol(text + length, &end, 10);
    point.signal = strtol(end, nullptr, 10);
    (void)snprintf(point.after, sizeof point.after, "%s", strcmp(point.place, "again") == 0 ? "killed" : after);
    (void)snprintf(point.marker, sizeof point.marker, "killed-%s", rank);
}
/* NOLINTEND(concurrency-mt-unsafe) */

static bool is_in_libfabric(const void *code)
{
    Dl_info library;
    return dladdr(code, &library) != 0 && strstr(library.dli_fname, "libfabric") != nullptr;
}

static void count_send(const void *caller)
{
    static long sends;
    if (point.count == 0 || access(point.after, F_OK) != 0)
        return;
    const char *place = is_in_libfabric(caller) ? "data" : "control";
    if (strcmp(point.place, "again") != 0 && strcmp(point.place, place) != 0)
        return;
    if (__atomic_add_fetch(&sends, 1, __ATOMIC_RELAXED) != point.count)
        return;
    if (open(point.marker, O_CREAT | O_EXCL | O_WRONLY | O_CLOEXEC, 0600) < 0)
        return;
    (void)open("killed", O_CREAT | O_WRONLY | O_CLOEXEC, 0600);
    (void)kill(getpid(), (int)point.signal);
}

ssize_t send(int fd, const void *buf, size_t n, int flags)
{
    count_send(__builtin_return_address(0));
    return point.send(fd, buf, n, flags);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags)
{
    count_send(__builtin_return_address(0));
    return point.sendmsg(fd, message, flags);
}
