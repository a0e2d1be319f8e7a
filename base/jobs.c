/* jobs.c - children claim jobs from a counter in shared memory and wake the parent through pipes. */
#define _GNU_SOURCE /* MAP_ANONYMOUS */
#include "base/jobs.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdckdint.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/memory.h"

#define IDLE SIZE_MAX
constexpr int DEATH_BYTES = 96;
#define ENDED "its process was ended"

struct child {
    pid_t pid;   /* 0 if not running */
    int wake_fd; /* pipe to which the child writes one byte per finished job, to wake the parent */
};

struct run {
    const struct jobs *jobs;
    atomic_size_t *next;    /* the next job to start */
    atomic_size_t *current; /* each child's current job, or IDLE */
    atomic_bool *finished;  /* one flag per job */
    unsigned char *results;
    size_t shared_bytes; /* size of the shared mapping, which begins at `next` */

    struct region region;
    struct child *child;
    struct pollfd *poll;
    char (*death)[DEATH_BYTES]; /* per job: why its process died, or "" if there was no crash */
    size_t delivered;           /* number of results passed to done() */
};

static size_t rounded(size_t bytes)
{
    return (bytes + 63) / 64 * 64;
}

static enum status run_create(struct run *run)
{
    const struct jobs *jobs = run->jobs;
    const size_t processes = (size_t)jobs->processes, current = rounded(sizeof(atomic_size_t)),
                 finished = current + rounded(processes * sizeof(atomic_size_t)),
                 results = finished + rounded(jobs->count * sizeof(atomic_bool));
    size_t bytes = 0;
    TRY(NEW_IN(&run->region, run->child, processes));
    TRY(NEW_IN(&run->region, run->poll, processes));
    TRY(NEW_IN(&run->region, run->death, jobs->count));
    if (ckd_mul(&bytes, jobs->count, jobs->result_bytes) || ckd_add(&bytes, bytes, results))
        return fail(STATUS_NO_MEMORY, "the results of %zu jobs do not fit in memory", jobs->count);
    void *memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, /* fd */ -1, 0);
    if (memory == MAP_FAILED)
        return fail(STATUS_NO_MEMORY, "cannot map %zu bytes of shared memory: %s", bytes, strerror(errno));
    run->shared_bytes = bytes;
    unsigned char *base = memory;
    run->next = memory;
    run->current = (atomic_size_t *)(void *)(base + current);
    run->finished = (atomic_bool *)(base + finished);
    run->results = base + results;
    return STATUS_OK;
}

[[noreturn]] static void work(struct run *run, int number, int wake_fd)
{
    const struct jobs *jobs = run->jobs;
    for (;;) {
        const size_t job = atomic_fetch_add(run->next, 1);
        if (job >= jobs->count)
            _exit(0);
        atomic_store(&run->current[number], job);
        jobs->run(jobs->context, job, run->results + job * jobs->result_bytes);
        atomic_store(&run->finished[job], true);
        atomic_store(&run->current[number], IDLE);
        if (write(wake_fd, "", 1) != 1) /* A failed write means that the parent has exited. */
            _exit(1);
    }
}

static enum status spawn(struct run *run, int number)
{
    int ends[2];
    if (pipe(ends) != 0)
        return fail(STATUS_IO, "pipe: %s", strerror(errno));
    atomic_store(&run->current[number], IDLE);
    const pid_t pid = fork();
    if (pid < 0) {
        const int error = errno;
        (void)close(ends[0]);
        (void)close(ends[1]);
        return fail(STATUS_IO, "fork: %s", strerror(error));
    }
    if (pid == 0) {
        (void)close(ends[0]);
        work(run, number, ends[1]);
    }
    (void)close(ends[1]);
    run->child[number] = (struct child){.pid = pid, .wake_fd = ends[0]};
    return STATUS_OK;
}

/* Reap a child. If the child died during a job, mark the job as failed and start a new child. */
static enum status reap(struct run *run, int number)
{
    struct child *child = &run->child[number];
    const size_t job = atomic_load(&run->current[number]);
    int how = 0;
    (void)close(child->wake_fd);
    while (waitpid(child->pid, &how, 0) < 0 && errno == EINTR)
        ;
    child->pid = 0;
    if (job == IDLE)
        return STATUS_OK;
    if (WIFSIGNALED(how))
        (void)snprintf(run->death[job], DEATH_BYTES, "signal %d (%s)", WTERMSIG(how), strsignal(WTERMSIG(how)));
    else
        (void)snprintf(run->death[job], DEATH_BYTES, "exit %d", WEXITSTATUS(how));
    return spawn(run, number);
}

static enum status deliver_results(struct run *run)
{
    const struct jobs *jobs = run->jobs;
    for (; run->delivered < jobs->count; run->delivered++) {
        const char *death = run->death[run->delivered];
        if (death[0] == '\0' && !atomic_load(&run->finished[run->delivered]))
            break;
        TRY(jobs->done(jobs->context, run->delivered, run->results + run->delivered * jobs->result_bytes,
                       death[0] != '\0' ? death : nullptr));
    }
    return STATUS_OK;
}

/* Wait for a child to finish a job or exit, then deliver the results that are ready. */
static enum status wait_for_children(struct run *run, bool *alive)
{
    const int processes = run->jobs->processes;
    char bytes[256];
    *alive = false;
    for (int i = 0; i < processes; i++) {
        run->poll[i] = (struct pollfd){.fd = run->child[i].pid != 0 ? run->child[i].wake_fd : -1, .events = POLLIN};
        *alive |= run->child[i].pid != 0;
    }
    if (!*alive)
        return STATUS_OK;
    if (poll(run->poll, (nfds_t)processes, -1) < 0)
        return errno == EINTR ? STATUS_OK : fail(STATUS_IO, "poll: %s", strerror(errno));
    for (int i = 0; i < processes; i++)
        if (run->poll[i].revents != 0 && read(run->child[i].wake_fd, bytes, sizeof bytes) == 0)
            TRY(reap(run, i));
    return deliver_results(run);
}

static void kill_children(struct run *run)
{
    for (int i = 0; run->child != nullptr && i < run->jobs->processes; i++)
        if (run->child[i].pid != 0) {
            (void)kill(run->child[i].pid, SIGKILL);
            (void)close(run->child[i].wake_fd);
            while (waitpid(run->child[i].pid, nullptr, 0) < 0 && errno == EINTR)
                ;
        }
}

enum status jobs_run(const struct jobs *jobs)
{
    enum status status = STATUS_OK;
    struct run run = {.jobs = jobs};
    bool alive = true;
    if (jobs->count == 0)
        return STATUS_OK;
    TRY_TO(done, run_create(&run));
    for (int i = 0; i < jobs->processes && (size_t)i < jobs->count; i++)
        TRY_TO(done, spawn(&run, i));
    while (alive)
        TRY_TO(done, wait_for_children(&run, &alive));
    /* Mark all unfinished jobs as failed. reap() misses a job if the child died right after claiming the job. */
    for (size_t job = run.delivered; job < jobs->count; job++)
        if (!atomic_load(&run.finished[job]) && run.death[job][0] == '\0')
            (void)snprintf(run.death[job], DEATH_BYTES, ENDED);
    TRY_TO(done, deliver_results(&run));
done:
    kill_children(&run);
    if (run.next != nullptr)
        (void)munmap((void *)run.next, run.shared_bytes);
    region_release(&run.region);
    return status;
}

bool jobs_cut_short(const char *death)
{
    static const char prefix[] = "signal ";
    if (strncmp(death, prefix, strlen(prefix)) != 0)
        return strcmp(death, ENDED) == 0;
    const long number = strtol(death + strlen(prefix), nullptr, 10);
    return number != SIGSEGV && number != SIGABRT && number != SIGFPE && number != SIGILL && number != SIGBUS &&
           number != SIGTRAP;
}
