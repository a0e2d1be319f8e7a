/* test_job.c - single-worker jobs, invalid environments and /dev/shm cleanup. See test_launch.c for larger jobs. */
#include <criterion/criterion.h>
#include <stdcountof.h>

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "comm/bootstrap/job.h"
#include "comm/machine/host.h"

TestSuite(job, .timeout = 60);

static void environment_clear(void)
{
    const char *const names[] = {"CHORALE_CONTROL", "CHORALE_TOKEN", "CHORALE_DEADLINE", "RANK",
                                 "WORLD_SIZE",      "LOCAL_RANK"};
    for (size_t i = 0; i < countof(names); i++)
        cr_assert_eq(unsetenv(names[i]), 0);
}

static void environment_fill(void)
{
    environment_clear();
    cr_assert_eq(setenv("CHORALE_CONTROL", "127.0.0.1:1", 1), 0);
    cr_assert_eq(setenv("CHORALE_TOKEN", "0123456789abcdef0123456789abcdef", 1), 0);
    cr_assert_eq(setenv("RANK", "1", 1), 0);
    cr_assert_eq(setenv("WORLD_SIZE", "2", 1), 0);
}

/* The number of this process's threads, from /proc/self/status. */
static int threads(void)
{
    char line[256];
    int count = -1;
    FILE *file = fopen("/proc/self/status", "r");
    cr_assert_not_null(file);
    while (fgets(line, sizeof line, file) != nullptr) {
        if (strncmp(line, "Threads:", 8) == 0)
            count = (int)strtol(line + 8, nullptr, 10);
    }
    (void)fclose(file);
    return count;
}

Test(job, has_one_worker_without_a_launcher)
{
    const struct job_options options = {.deadline = 12};
    struct job *job = nullptr;
    int mine = 42, all = 0, before = threads();
    environment_clear();
    cr_expect_not(job_is_worker());
    cr_assert_eq(job_join(&options, &job), STATUS_OK, "%s", status_message());
    cr_expect_eq(threads(), before);
    cr_expect_eq(job_rank(job), 0);
    cr_expect_eq(job_size(job), 1);
    cr_expect_eq(job_local_rank(job), 0);
    cr_expect_eq(job_local_size(job), 1);
    cr_expect_eq(job_share_rank(job), 0);
    cr_expect_eq(job_share_size(job), 1);
    cr_expect_eq(job_layout(job)->nodes, 1);
    cr_expect_eq(job_layout(job)->workers, 1);
    cr_expect_eq(job_is_crowded(job), host_cpu_quota() > 0 && host_cpu_quota() < 1);
    cr_expect_gt(strlen(job_host(job)), 0);
    cr_expect_eq(job_deadline(job), 12.0);
    cr_expect_eq(job_allgather(job, &mine, sizeof mine, &all), STATUS_OK);
    cr_expect_eq(all, 42);
    cr_expect_eq(job_barrier(job), STATUS_OK);
    cr_expect_eq(job_check(job), STATUS_OK);
    cr_expect_not(job_abort(job, STATUS_IO, "nobody prints this"));
    cr_expect_eq(job_leave(job), STATUS_OK);
    cr_expect_eq(job_leave(job), STATUS_OK);
    cr_expect_eq(job_barrier(job), STATUS_USAGE);
    job_destroy(job);
    job_destroy(nullptr);
}

Test(job, deadline_defaults_to_30_seconds)
{
    struct job *job = nullptr;
    environment_clear();
    cr_assert_eq(job_join(nullptr, &job), STATUS_OK);
    cr_expect_eq(job_deadline(job), 30.0);
    job_destroy(job);
    cr_assert_eq(setenv("CHORALE_DEADLINE", "2.5", 1), 0);
    cr_assert_eq(job_join(nullptr, &job), STATUS_OK);
    cr_expect_eq(job_deadline(job), 2.5);
    job_destroy(job);
}

Test(job, too_large_a_gather_is_refused)
{
    static char mine[65537], all[65537];
    struct job *job = nullptr;
    environment_clear();
    cr_assert_eq(job_join(nullptr, &job), STATUS_OK);
    cr_expect_eq(job_allgather(job, mine, sizeof mine, all), STATUS_USAGE);
    cr_expect_eq(job_allgather(job, mine, sizeof mine - 1, all), STATUS_OK);
    job_destroy(job);
}

/* Joining fails with STATUS_USAGE, and the text names the variable. */
static void expect_invalid(const char *variable, const char *value)
{
    struct job *job = nullptr;
    environment_fill();
    if (value != nullptr)
        cr_assert_eq(setenv(variable, value, 1), 0);
    else
        cr_assert_eq(unsetenv(variable), 0);
    cr_expect_eq(job_join(nullptr, &job), STATUS_USAGE, "%s=%s", variable, value != nullptr ? value : "(unset)");
    cr_expect_not_null(strstr(status_message(), variable), "%s is not in \"%s\"", variable, status_message());
    cr_expect_null(job);
}

Test(job, names_the_invalid_variable)
{
    expect_invalid("RANK", nullptr);
    expect_invalid("RANK", "");
    expect_invalid("RANK", "one");
    expect_invalid("RANK", "1x");
    expect_invalid("RANK", "-1");
    expect_invalid("RANK", "2");
    expect_invalid("RANK", "99999999999999999999");
    expect_invalid("WORLD_SIZE", nullptr);
    expect_invalid("WORLD_SIZE", "0");
    expect_invalid("WORLD_SIZE", "1025");
    expect_invalid("LOCAL_RANK", "7");
    expect_invalid("CHORALE_CONTROL", nullptr);
    expect_invalid("CHORALE_CONTROL", "localhost");
    expect_invalid("CHORALE_CONTROL", "127.0.0.1:0");
    expect_invalid("CHORALE_CONTROL", "127.0.0.1:65536");
    expect_invalid("CHORALE_CONTROL", ":99");
    expect_invalid("CHORALE_CONTROL", "[]:99");
    expect_invalid("CHORALE_TOKEN", nullptr);
    expect_invalid("CHORALE_TOKEN", "0123");
    expect_invalid("CHORALE_TOKEN", "g123456789abcdef0123456789abcdef");
    expect_invalid("CHORALE_DEADLINE", "soon");
    expect_invalid("CHORALE_DEADLINE", "-3");
}

Test(job, times_out_without_a_server)
{
    const struct job_options options = {.deadline = 0.3};
    struct job *job = nullptr;
    environment_fill();
    cr_expect(job_is_worker());
    cr_expect_eq(job_join(&options, &job), STATUS_TIMEOUT, "%s", status_message());
    cr_expect_not_null(strstr(status_message(), "127.0.0.1:1"));
}

static void make_file(const char *path)
{
    int fd = open(path, O_CREAT | O_WRONLY, 0600);
    cr_assert_geq(fd, 0);
    close(fd);
}

Test(job, stale_files_are_removed_and_those_in_use_are_not)
{
    char stale[96], used[96];
    long pid = getpid(), uid = (long)getuid();
    (void)snprintf(stale, sizeof stale, "/dev/shm/%ld:%ld:0", pid, uid);
    (void)snprintf(used, sizeof used, "/dev/shm/%ld:%ld:1", pid, uid);
    make_file(stale);
    int fd = open(used, O_CREAT | O_RDWR, 0600);
    cr_assert_geq(fd, 0);
    cr_assert_eq(ftruncate(fd, 4096), 0);
    void *mapped = mmap(nullptr, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    cr_assert_neq(mapped, MAP_FAILED);
    close(fd); /* as the provider does */
    (void)job_remove_stale();
    cr_expect_neq(access(stale, F_OK), 0);
    cr_expect_eq(access(used, F_OK), 0);
    cr_expect_eq(munmap(mapped, 4096), 0);
    (void)job_remove_stale();
    cr_expect_neq(access(used, F_OK), 0);
}

/* Create a shared-memory file that is `age` seconds old and named after a dead process. */
static void make_others_file(char *path, size_t size, long uid, int number, int age)
{
    int status = 0;
    const pid_t gone = fork();
    if (gone == 0)
        _exit(0);
    cr_assert_eq(waitpid(gone, &status, 0), gone);
    (void)snprintf(path, size, "/dev/shm/%ld:%ld:%d", (long)gone, uid, number);
    make_file(path);
    struct timespec times[2] = {{.tv_sec = time(nullptr) - age}, {.tv_sec = time(nullptr) - age}};
    cr_assert_eq(utimensat(AT_FDCWD, path, times, 0), 0);
}

Test(job, removes_unused_files_of_dead_processes)
{
    enum { STALE, USED, YOUNG, OTHERS, REUSED, KINDS };
    char path[KINDS][96];
    const long uid = (long)getuid();
    for (int i = 0; i < REUSED; i++)
        make_others_file(path[i], sizeof path[i], i == OTHERS ? uid + 1 : uid, i, i == YOUNG ? -3600 : 60);
    const struct timespec old[2] = {{.tv_sec = 1}, {.tv_sec = 1}};
    (void)snprintf(path[REUSED], sizeof path[REUSED], "/dev/shm/%ld:%ld:99", (long)getppid(), uid);
    make_file(path[REUSED]); /* emulates pid reuse */
    cr_assert_eq(utimensat(AT_FDCWD, path[REUSED], old, 0), 0);
    const int fd = open(path[USED], O_CREAT | O_RDWR, 0600); /* another job may have removed it */
    cr_assert_geq(fd, 0);
    (void)job_remove_stale();
    for (int i = 0; i < KINDS; i++)
        cr_expect_eq(access(path[i], F_OK) != 0, i == STALE || i == REUSED, "%d", i);
    close(fd);
    for (int i = 0; i < KINDS; i++)
        (void)unlink(path[i]);
}

Test(job, leftovers_of_this_process_and_no_other_are_removed)
{
    char ours[96], second[96], other[96];
    long pid = getpid(), uid = (long)getuid();
    (void)snprintf(ours, sizeof ours, "/dev/shm/%ld:%ld:0", pid, uid);
    (void)snprintf(second, sizeof second, "/dev/shm/%ld:%ld:17", pid, uid);
    (void)snprintf(other, sizeof other, "/dev/shm/%ld0:%ld:0", pid, uid);
    make_file(ours);
    make_file(second);
    make_file(other);
    job_remove_leftovers(pid);
    job_remove_leftovers(0);
    job_remove_leftovers(-1);
    cr_expect_neq(access(ours, F_OK), 0);
    cr_expect_neq(access(second, F_OK), 0);
    cr_expect_eq(access(other, F_OK), 0);
    cr_expect_eq(unlink(other), 0);
}
