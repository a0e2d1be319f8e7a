/* clock.c - monotonic time, deadlines and timestamps. */
#include "base/clock.h"

#include <dirent.h>
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/suspension.h"

constexpr unsigned NS_PER_SECOND = 1000000000U;

uint64_t clock_system_ns(void)
{
    struct timespec now = {};
    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * NS_PER_SECOND + (uint64_t)now.tv_nsec;
}

uint64_t clock_ns(void)
{
    return suspension_clock_ns();
}

double clock_seconds(void)
{
    return (double)clock_ns() / (double)NS_PER_SECOND;
}

static struct timespec timespec_of(uint64_t ns)
{
    return (struct timespec){.tv_sec = (time_t)(ns / NS_PER_SECOND), .tv_nsec = (long)(ns % NS_PER_SECOND)};
}

struct timespec clock_timespec(uint64_t ns)
{
    return timespec_of(ns == UINT64_MAX ? ns : ns + suspension_total_ns());
}

void clock_sleep_ns(uint64_t ns)
{
    struct timespec left = timespec_of(ns);
    while (nanosleep(&left, &left) != 0 && errno == EINTR)
        ;
}

uint64_t deadline_after(double seconds)
{
    /* Treat nan, inf and timeouts above about 300 years as "never", because they could overflow 64 bits. */
    const double longest = 9e9;
    if (!(seconds > 0 && seconds < longest))
        return UINT64_MAX;
    return clock_ns() + (uint64_t)(seconds * (double)NS_PER_SECOND);
}

bool deadline_passed(uint64_t deadline)
{
    return deadline != UINT64_MAX && clock_ns() >= deadline;
}

uint64_t deadline_left_ns(uint64_t deadline)
{
    if (deadline == UINT64_MAX)
        return UINT64_MAX;
    uint64_t now = clock_ns();
    return now >= deadline ? 0 : deadline - now;
}

/* Return the seconds that a thread has waited for a CPU, or 0 if the thread has exited. */
static double thread_wait_s(const char *thread)
{
    char path[64], line[96] = "", *queue = line;
    (void)snprintf(path, sizeof path, "/proc/self/task/%.20s/schedstat", thread);
    FILE *file = fopen(path, "re");
    if (file == nullptr)
        return 0;
    if (fgets(line, sizeof line, file) != nullptr)
        (void)strtoull(line, &queue, 10);
    (void)fclose(file);
    return (double)strtoull(queue, nullptr, 10) / NS_PER_SECOND;
}

void clock_processor(struct processor_time *time)
{
    struct timespec run = {};
    (void)clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &run);
    *time = (struct processor_time){(double)run.tv_sec + (double)run.tv_nsec / NS_PER_SECOND, (double)NAN};
    DIR *threads = access("/proc/self/schedstat", R_OK) == 0 ? opendir("/proc/self/task") : nullptr;
    if (threads == nullptr)
        return;
    time->wait_s = 0;
    for (const struct dirent *entry = readdir(threads); entry != nullptr; entry = readdir(threads))
        if (entry->d_name[0] != '.')
            time->wait_s += thread_wait_s(entry->d_name);
    (void)closedir(threads);
    time->wait_s = fmax(0, time->wait_s - (double)suspension_watch_wait_ns() / NS_PER_SECOND); /* It delays no work. */
}

void clock_wall_text(char *text, size_t size)
{
    if (size == 0)
        return;
    time_t now = time(nullptr);
    struct tm parts;
    if (gmtime_r(&now, &parts) == nullptr || strftime(text, size, "%Y-%m-%dT%H:%M:%SZ", &parts) == 0)
        text[0] = '\0';
}
