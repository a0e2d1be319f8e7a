/* worker_job.c - the program that the tests of job and launcher start: worker_job MODE FOLDER [ARGUMENT].
 *
 * Each worker writes FOLDER/RANK (its process number) when it has joined, so that a test can pick its victim.
 */
#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/bootstrap/together.h"

constexpr int MOST_WORKERS = 32;

struct worker {
    struct job *job;
    const char *folder;
    const char *argument;
};

/* Behaves like chorale's own callback, except in mode "stubborn". */
static void job_failed(void *context, enum status status, const char *message, bool report)
{
    const char *mode = context;
    if (strcmp(mode, "stubborn") == 0)
        return;
    job_remove_leftovers(getpid());
    if (report && getenv("TEST_SLOW_REPORT") != nullptr)
        clock_sleep_ns(300000000);
    if (report)
        (void)fprintf(stderr, "chorale: %s (%s)\n", message, status_name(status));
    _exit(1);
}

static void print_note(void *, const char *line)
{
    if (getenv("TEST_SLOW_NOTE") != nullptr)
        clock_sleep_ns(100000000);
    (void)fprintf(stderr, "note: %s\n", line);
}

static void write_file(const char *path, long number)
{
    FILE *file = fopen(path, "w");
    if (file == nullptr || fprintf(file, "%ld\n", number) < 0 || fclose(file) != 0)
        _exit(90);
}

static void note(const struct worker *worker, const char *suffix, long number)
{
    char path[512], final[512];
    (void)snprintf(path, sizeof path, "%s/.%d%s", worker->folder, job_rank(worker->job), suffix);
    (void)snprintf(final, sizeof final, "%s/%d%s", worker->folder, job_rank(worker->job), suffix);
    write_file(path, number);
    if (rename(path, final) != 0)
        _exit(91);
}

/* The shared-memory file that libfabric would have made, in use until the end. */
static void leave_file(void)
{
    char path[128];
    (void)snprintf(path, sizeof path, "/dev/shm/%ld:%lu:0", (long)getpid(), (unsigned long)getuid());
    if (open(path, O_CREAT | O_RDWR | O_CLOEXEC, 0600) < 0)
        _exit(90);
}

static enum status gather_once(struct job *job, size_t bytes, unsigned step)
{
    static unsigned char mine[65536], all[MOST_WORKERS * 65536];
    size_t size = (size_t)job_size(job);
    if (size > MOST_WORKERS)
        return fail(STATUS_USAGE, "%zu workers, at most %d", size, MOST_WORKERS);
    memset(mine, (int)((unsigned)job_rank(job) + step) & 0xff, bytes);
    TRY(job_allgather(job, mine, bytes, all));
    for (size_t i = 0; i < size * bytes; i++) {
        if (all[i] != (unsigned char)(i / bytes + step))
            return fail(STATUS_INTERNAL, "byte %zu of step %u is wrong", i, step);
    }
    return STATUS_OK;
}

/* Each result has a closed form. The last worker is the root, and only it has a value that is not NaN. */
static enum status check_linear_collectives(struct job *job)
{
    const int rank = job_rank(job), size = job_size(job), last = size - 1;
    double values[] = {rank + 0.5, -rank, -rank - 1.0, rank == last ? -7.0 : (double)NAN, NAN};
    int square = rank * rank, squares[MOST_WORKERS] = {}, first = 0, unlike = 0;
    TRY(job_reduce(job, values, 2, 3));
    const bool sums = values[0] == size * size / 2.0 && values[1] == -size * last / 2.0;
    const bool maxima = values[2] == -1 && values[3] == -7 && isnan(values[4]);
    if (!sums || !maxima)
        return fail(STATUS_INTERNAL, "the reduction is wrong");
    TRY(job_gather(job, &square, sizeof square, rank == 0 ? squares : nullptr));
    for (int r = 0; rank == 0 && r < size; r++)
        if (squares[r] != r * r)
            return fail(STATUS_INTERNAL, "the gather is wrong at %d", r);
    TRY(job_broadcast(job, last, &square, sizeof square));
    TRY(together_first(job, rank >= size / 2, &first));
    TRY(together_equal(job, &(bool){rank >= 2}, sizeof(bool), &unlike));
    const bool right = square == last * last && first == size / 2 && unlike == (size > 2 ? 2 : -1);
    return right ? STATUS_OK : fail(STATUS_INTERNAL, "got %d, %d and %d", square, first, unlike);
}

static enum status allgather_of(void *job, const void *mine, size_t bytes, void *all)
{
    return job_allgather(job, mine, bytes, all);
}

static enum status gather_of(void *job, const void *mine, size_t bytes, void *all)
{
    return job_gather(job, mine, bytes, all);
}

static enum status broadcast_of(void *job, void *data, size_t bytes)
{
    return job_broadcast(job, 0, data, bytes);
}

/* The job stands in for an MPI, first with an all-gather alone. */
static enum status mode_adopted(struct worker *worker)
{
    struct job *job = worker->job;
    struct job_manager manager = {
        .rank = job_rank(job), .size = job_size(job), .allgather = allgather_of, .context = job};
    for (int round = 0; round < 2; round++) {
        struct job *adopted = nullptr;
        TRY(job_adopt(&manager, nullptr, &adopted));
        const enum status status = check_linear_collectives(adopted);
        job_destroy(adopted);
        TRY(status);
        manager.gather = gather_of;
        manager.broadcast = broadcast_of;
    }
    return job_leave(job);
}

static enum status mode_other_root(struct worker *worker)
{
    int value = 0;
    return job_broadcast(worker->job, job_rank(worker->job) == 1, &value, sizeof value);
}

static enum status mode_happy(struct worker *worker)
{
    const size_t sizes[] = {0, 1, 7, 4096, 65536};
    for (size_t i = 0; i < countof(sizes); i++)
        TRY(gather_once(worker->job, sizes[i], (unsigned)i));
    TRY(check_linear_collectives(worker->job));
    for (unsigned i = 0; i < 200; i++)
        TRY(job_barrier(worker->job));
    TRY(job_check(worker->job));
    return job_leave(worker->job);
}

static enum status mode_gather(struct worker *worker)
{
    for (unsigned step = 0;; step++)
        TRY(gather_once(worker->job, 512, step));
}

static enum status mode_compute(struct worker *worker)
{
    volatile double value = 1;
    while (worker->job != nullptr) /* forever, without calling job_check() */
        value = value * 0.5 + 1;
    return STATUS_OK;
}

/* Rank 0 computes alone while the file "hold" exists, while the others wait in an all-gather. */
static enum status mode_alone(struct worker *worker)
{
    char path[512];
    (void)snprintf(path, sizeof path, "%s/hold", worker->folder);
    if (job_rank(worker->job) == 0) {
        job_enter(worker->job, JOB_COMPUTES_ALONE);
        while (access(path, F_OK) == 0)
            clock_sleep_ns(2000000);
        job_enter(worker->job, JOB_COMPUTES);
    }
    TRY(job_barrier(worker->job));
    return job_leave(worker->job);
}

static enum status mode_wait(struct worker *worker)
{
    while (worker->job != nullptr)
        pause();
    return STATUS_OK;
}

/* Rank 1 ends with the argument as its code, the others wait for it. */
static enum status mode_exit(struct worker *worker)
{
    if (job_rank(worker->job) == 1)
        _exit(atoi(worker->argument)); /* NOLINT(cert-err34-c) */
    return job_barrier(worker->job);
}

static enum status mode_abort(struct worker *worker)
{
    if (job_rank(worker->job) != 1)
        return job_barrier(worker->job);
    if (!job_abort(worker->job, STATUS_IO, "rank 1 on HERE: open data: no such file: make it"))
        _exit(92);
    _exit(5);
}

/* Rank 2 reports rank 1 as lost shortly before rank 1 dies. */
static enum status mode_rumour(struct worker *worker)
{
    struct job *job = worker->job;
    if (job_rank(job) == 2) {
        (void)job_abort(job, STATUS_PEER_LOST, "rank 2 on HERE: receive from rank 1: connection lost");
        _exit(6);
    }
    if (job_rank(job) == 1) {
        clock_sleep_ns(30000000);
        (void)raise(SIGKILL);
    }
    return job_barrier(job);
}

/* Rank 1 reports a lost peer, but no worker dies. */
static enum status mode_lost(struct worker *worker)
{
    struct job *job = worker->job;
    if (job_rank(job) == 1 && job_abort(job, STATUS_PEER_LOST, "rank 1 on HERE: rank 0 does not answer"))
        return mode_wait(worker);
    return job_barrier(job);
}

static enum status mode_mismatch(struct worker *worker)
{
    unsigned char mine[8] = {}, all[64];
    return job_allgather(worker->job, mine, job_rank(worker->job) == 1 ? 8 : 4, all);
}

static enum status mode_leave_early(struct worker *worker)
{
    if (job_rank(worker->job) == 1)
        return job_leave(worker->job);
    return job_barrier(worker->job);
}

/* Rank 1 stops while the others wait in a barrier. */
static enum status mode_stop(struct worker *worker)
{
    if (job_rank(worker->job) == 1)
        (void)raise(SIGSTOP);
    return job_barrier(worker->job);
}

/* Rank 1 stops while no collective is running. */
static enum status mode_doze(struct worker *worker)
{
    if (job_rank(worker->job) == 1)
        (void)raise(SIGSTOP);
    return mode_wait(worker);
}

/* Ends, and leaves a child behind that ignores SIGTERM. */
static enum status mode_family(struct worker *worker)
{
    pid_t child = fork();
    if (child == 0) {
        (void)signal(SIGTERM, SIG_IGN);
        for (;;)
            pause();
    }
    note(worker, ".child", child);
    TRY(job_barrier(worker->job));
    if (worker->argument != nullptr)
        return mode_wait(worker);
    return job_leave(worker->job);
}

/* Rank 1 shuts down its control socket without leaving the job. */
static enum status mode_cut(struct worker *worker)
{
    for (int fd = 3; job_rank(worker->job) == 1 && fd < 64; fd++)
        (void)shutdown(fd, SHUT_WR);
    return mode_wait(worker);
}

static enum status mode_garbage(struct worker *worker)
{
    for (int fd = 3; job_rank(worker->job) == 1 && fd < 64; fd++)
        (void)send(fd, "\xff\xff\xff\xff\xff\xff\xff\xff", 8, MSG_NOSIGNAL);
    return mode_wait(worker);
}

static const struct mode {
    const char *name;
    enum status (*run)(struct worker *worker);
} modes[] = {{"happy", mode_happy},
             {"gather", mode_gather},
             {"compute", mode_compute},
             {"wait", mode_wait},
             {"exit", mode_exit},
             {"abort", mode_abort},
             {"rumour", mode_rumour},
             {"lost", mode_lost},
             {"mismatch", mode_mismatch},
             {"leave", mode_leave_early},
             {"stop", mode_stop},
             {"family", mode_family},
             {"cut", mode_cut},
             {"garbage", mode_garbage},
             {"stubborn", mode_wait},
             {"doze", mode_doze},
             {"alone", mode_alone},
             {"adopted", mode_adopted},
             {"other-root", mode_other_root}};

static enum status work(const char *mode, struct worker *worker)
{
    const char *deadline = getenv("TEST_DEADLINE");
    struct job_options options = {.deadline = deadline != nullptr ? atof(deadline) : 0, /* NOLINT(cert-err34-c) */
                                  .failed = job_failed,
                                  .note = print_note,
                                  .context = (void *)(size_t)mode};
    TRY(job_join(&options, &worker->job));
    if (strcmp(mode, "stubborn") == 0)
        (void)signal(SIGTERM, SIG_IGN);
    /* The local launcher always removes this file. Under other launchers only a killed worker's file is removed. */
    if (getenv("CHORALE_CONTROL") != nullptr || strcmp(mode, "wait") == 0)
        leave_file();
    note(worker, "", getpid());
    for (size_t i = 0; i < countof(modes); i++) {
        if (strcmp(mode, modes[i].name) == 0)
            return modes[i].run(worker);
    }
    return fail(STATUS_USAGE, "no mode %s", mode);
}

int main(int argc, char **argv)
{
    if (argc < 3)
        return 2;
    struct worker worker = {.folder = argv[2], .argument = argc > 3 ? argv[3] : nullptr};
    enum status status = work(argv[1], &worker);
    if (status != STATUS_OK) {
        job_remove_leftovers(getpid());
        if (worker.job == nullptr || !job_abort(worker.job, status, status_message())) {
            if (getenv("TEST_SLOW_REPORT") != nullptr)
                clock_sleep_ns(300000000);
            (void)fprintf(stderr, "worker: %s\n", status_message());
        }
    }
    job_destroy(worker.job);
    return status_exit_code(status);
}
