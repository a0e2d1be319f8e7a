/* launch.c - setup and event loop of the local launcher. */
#define _GNU_SOURCE /* pipe2 */
#include "comm/bootstrap/launch.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "comm/bootstrap/launcher.h"
#include "comm/bootstrap/spawn.h"

#define LOST_OUTPUT "launcher on %s: standard %s: %s: worker output was lost"

static const char *const stream_name[] = {"output", "error"};

/* Process state that the launcher changes and later restores. */
struct setting {
    sigset_t mask;
    struct sigaction child, pipe;
    bool signals_set;
    struct rlimit files;
    bool files_set;
    int null; /* descriptor of /dev/null (never 0, 1 or 2), or -1 if it is not open */
    bool filled[3];
    int reservation; /* a socket that holds MASTER_PORT for a tolerant job, or -1 */
    struct spawn_job job;
    char token[CONTROL_TOKEN_TEXT];
};

/* --- the process's settings --- */

/* If descriptor 0, 1 or 2 is closed, open /dev/null there. Otherwise a socket could get that number, and the workers
 * would inherit it. /dev/null is opened read-only, so that writing to a closed stdout still fails. */
static enum status fill_standard(struct setting *setting)
{
    for (;;) {
        int fd = open("/dev/null", O_RDONLY | O_CLOEXEC);
        if (fd < 0)
            return fail(STATUS_IO, "open /dev/null: %s", strerror(errno));
        if (fd > 2) {
            setting->null = fd;
            return STATUS_OK;
        }
        setting->filled[fd] = true;
    }
}

static const int warnings[] = {LAUNCH_WARNINGS};

bool launch_is_warning(int signal)
{
    for (size_t k = 0; k < countof(warnings); k++)
        if (warnings[k] == signal)
            return true;
    return false;
}

static bool is_ignored(int number)
{
    struct sigaction action;
    return sigaction(number, nullptr, &action) == 0 && action.sa_handler == SIG_IGN;
}

/* Route signals to a signalfd. Reset SIGCHLD, because ignoring it discards the workers' exit codes. Ignore SIGPIPE, so
 * that the launcher survives a closed output pipe and can end the workers. */
static enum status signals_redirect(struct setting *setting, int *descriptor)
{
    sigset_t taken;
    sigemptyset(&taken);
    sigaddset(&taken, SIGCHLD);
    sigaddset(&taken, SIGINT);
    sigaddset(&taken, SIGTERM);
    if (!is_ignored(SIGHUP)) /* nohup */
        sigaddset(&taken, SIGHUP);
    for (size_t k = 0; k < countof(warnings); k++)
        if (!is_ignored(warnings[k]))
            sigaddset(&taken, warnings[k]);
    if (!is_ignored(SIGTSTP))
        sigaddset(&taken, SIGTSTP);
    *descriptor = signalfd(-1, &taken, SFD_CLOEXEC | SFD_NONBLOCK);
    if (*descriptor < 0)
        return fail(STATUS_IO, "signalfd: %s", strerror(errno));
    sigaction(SIGCHLD, &(struct sigaction){.sa_handler = SIG_DFL}, &setting->child);
    sigaction(SIGPIPE, &(struct sigaction){.sa_handler = SIG_IGN}, &setting->pipe);
    pthread_sigmask(SIG_BLOCK, &taken, &setting->mask);
    setting->signals_set = true;
    return STATUS_OK;
}

static size_t open_files(void)
{
    size_t count = 0;
    DIR *folder = opendir("/proc/self/fd");
    if (folder == nullptr)
        return 3;
    while (readdir(folder) != nullptr)
        count++;
    closedir(folder);
    return count > 3 ? count - 3 : 0; /* don't count ".", ".." and the descriptor that opendir() used */
}

/* Raise RLIMIT_NOFILE as far as the whole job needs, or fail before any worker is started. */
static enum status files_reserve(struct setting *setting, const struct launch_request *request)
{
    size_t workers = (size_t)request->workers;
    size_t needed = open_files() + 8 + EXTRA_CLIENTS + workers + (request->label ? 2 * workers : 0);
    if (getrlimit(RLIMIT_NOFILE, &setting->files) != 0)
        return fail(STATUS_IO, "getrlimit: %s", strerror(errno));
    struct rlimit wanted = setting->files;
    if (wanted.rlim_cur >= needed)
        return STATUS_OK;
    wanted.rlim_cur = needed;
    if (wanted.rlim_max < needed || setrlimit(RLIMIT_NOFILE, &wanted) != 0)
        return fail(
            STATUS_UNAVAILABLE,
            "cannot start %d workers: the launcher needs %zu open files, the limit is %llu: raise it (ulimit -n) or "
            "start fewer",
            request->workers, needed, (unsigned long long)setting->files.rlim_max);
    setting->files_set = true;
    return STATUS_OK;
}

static void settings_restore(struct setting *setting)
{
    if (setting->signals_set) {
        sigaction(SIGCHLD, &setting->child, nullptr);
        pthread_sigmask(SIG_SETMASK, &setting->mask, nullptr);
        sigaction(SIGPIPE, &setting->pipe, nullptr);
    }
    if (setting->files_set)
        (void)setrlimit(RLIMIT_NOFILE, &setting->files);
    for (int fd = 0; fd < 3; fd++)
        if (setting->filled[fd])
            close(fd);
    if (setting->null >= 0)
        close(setting->null);
    if (setting->reservation >= 0)
        close(setting->reservation);
}

/* --- the listener --- */

/* A socket on a free port of 127.0.0.1. */
static enum status bind_loopback(int *out, int *port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t bytes = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return fail(STATUS_IO, "control channel: socket: %s", strerror(errno));
    if (bind(fd, (struct sockaddr *)&address, bytes) != 0 ||
        getsockname(fd, (struct sockaddr *)&address, &bytes) != 0) {
        int error = errno;
        close(fd);
        return fail(STATUS_IO, "control channel: bind to 127.0.0.1: %s", strerror(error));
    }
    *out = fd;
    *port = ntohs(address.sin_port);
    return STATUS_OK;
}

/* Pick MASTER_PORT for commands that have their own rendezvous. The port is free now, but not reserved. */
static enum status free_port(int *port)
{
    int fd = -1;
    TRY(bind_loopback(&fd, port));
    close(fd);
    return STATUS_OK;
}

/* Keep the kernel from assigning the port to others, even while worker 0 is dead. Worker 0 can still listen on it. */
static enum status reserve_port(int *fd, int *port)
{
    const int on = 1;
    TRY(bind_loopback(fd, port));
    if (setsockopt(*fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0)
        return fail(STATUS_IO, "control channel: SO_REUSEADDR: %s", strerror(errno));
    return STATUS_OK;
}

/* Fail early if loopback is down, as in a new network namespace. listen() would succeed, but no worker could
 * connect. */
static enum status check_loopback(void)
{
    const struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(9), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    const int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0); /* connect() on UDP only checks the route */
    const bool down =
        fd >= 0 && connect(fd, (const struct sockaddr *)&address, sizeof address) != 0 && errno == ENETUNREACH;
    if (fd >= 0)
        close(fd);
    if (down)
        return fail(STATUS_UNAVAILABLE, "control channel: the loopback interface is down: run ip link set lo up");
    return STATUS_OK;
}

/* --- starting --- */

static enum status label_pipes(struct launcher *launcher, int rank, int *write_ends)
{
    for (int stream = 0; stream < 2; stream++) {
        int ends[2];
        if (pipe2(ends, O_CLOEXEC) != 0)
            return fail(STATUS_UNAVAILABLE, "pipe: %s", strerror(errno));
        write_ends[stream] = ends[1];
        launcher->members[rank].streams[stream].fd = ends[0];
        if (fcntl(ends[0], F_SETFL, O_NONBLOCK) != 0) /* the worker's end stays blocking */
            return fail(STATUS_IO, "fcntl: %s", strerror(errno));
    }
    return STATUS_OK;
}

/* Rank 0 inherits stdin unless it is a terminal, which background processes can't read. All others get /dev/null. */
static int worker_stdin(int rank, const struct setting *setting)
{
    return rank == 0 && isatty(0) == 0 ? 0 : setting->null;
}

static enum status start_worker(struct launcher *launcher, const struct setting *setting, const struct spawn_job *job)
{
    struct member *member = &launcher->members[job->rank];
    int ends[2] = {-1, -1};
    enum status status = STATUS_OK;
    if (launcher->request->label)
        TRY_TO(done, label_pipes(launcher, job->rank, ends));
    const struct spawn_request request = {.argv = launcher->request->argv,
                                          .job = job,
                                          .in = worker_stdin(job->rank, setting),
                                          .out = ends[0] >= 0 ? ends[0] : 1,
                                          .err = ends[1] >= 0 ? ends[1] : 2,
                                          .mask = &setting->mask,
                                          .files = &setting->files};
    TRY_TO(done, spawn_worker(&request, &member->pid));
done:
    for (int i = 0; i < 2; i++)
        if (ends[i] >= 0)
            close(ends[i]);
    return status;
}

static enum status start_workers(struct launcher *launcher, struct setting *setting)
{
    struct spawn_job job = {.size = launcher->size,
                            .token = setting->token,
                            .deadline = launcher->request->deadline,
                            .like_torchrun = !launcher->request->must_join};
    TRY(bind_loopback(&launcher->listener, &job.control_port));
    if (listen(launcher->listener, SOMAXCONN) != 0)
        return fail(STATUS_IO, "control channel: listen: %s", strerror(errno));
    if (launcher->request->must_join)
        TRY(check_loopback());
    TRY(launcher->request->tolerate > 0 ? reserve_port(&setting->reservation, &job.master_port)
                                        : free_port(&job.master_port));
    TRY(auth_random(launcher->token, sizeof launcher->token));
    control_token_text(launcher->token, setting->token);
    setting->job = job;
    /* Arbitrary commands can start child processes. The guardian process kills those if the launcher dies. */
    if (!launcher->request->must_join)
        TRY(guardian_start(launcher));
    for (job.rank = 0; job.rank < launcher->size; job.rank++) {
        TRY(start_worker(launcher, setting, &job));
        guardian_add(&launcher->guardian, job.rank, launcher->members[job.rank].pid);
    }
    return STATUS_OK;
}

static void restart_workers(struct launcher *launcher, const struct setting *setting)
{
    for (struct spawn_job job = setting->job; job.rank < launcher->size; job.rank++) {
        if (!shutdown_reap_for_restart(launcher, job.rank))
            continue;
        const enum status status = start_worker(launcher, setting, &job);
        if (status != STATUS_OK)
            verdict_failed(launcher, status);
    }
}

/* --- the loop --- */

static bool sources_open(const struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].streams[0].fd >= 0 || launcher->members[i].streams[1].fd >= 0)
            return true;
    return false;
}

static bool output_pending(const struct launcher *launcher)
{
    return label_sink_wanted(&launcher->sinks[0]) || label_sink_wanted(&launcher->sinks[1]);
}

/* Handle Ctrl-Z, which reaches only the launcher: suspend the workers, then the launcher. Resume the workers as soon as
 * the launcher runs again. */
static void suspend(const struct launcher *launcher)
{
    sigset_t stop;
    sigemptyset(&stop);
    sigaddset(&stop, SIGTSTP);
    /* Raise SIGTSTP first, while it is blocked, so that an early SIGCONT cancels the stop instead of being lost. */
    (void)raise(SIGTSTP);
    shutdown_signal_all(launcher, SIGTSTP);
    pthread_sigmask(SIG_UNBLOCK, &stop, nullptr); /* returns after SIGCONT */
    pthread_sigmask(SIG_BLOCK, &stop, nullptr);
    shutdown_signal_all(launcher, SIGCONT);
}

static void handle_signals(struct launcher *launcher)
{
    struct signalfd_siginfo info;
    while (read(launcher->control_fd, &info, sizeof info) == (ssize_t)sizeof info) {
        if (info.ssi_signo == SIGTSTP)
            suspend(launcher);
        else if (info.ssi_signo != SIGCHLD) /* skip SIGCHLD: the main loop always checks for exited workers */
            shutdown_signal(launcher, (int)info.ssi_signo);
    }
}

static void watch_labels(struct launcher *launcher)
{
    for (int stream = 0; stream < 2; stream++) {
        struct label_sink *sink = &launcher->sinks[stream];
        members_watch(launcher, label_sink_wanted(sink) ? sink->fd : -1, POLLOUT, &sink->ready);
        for (int i = 0; i < launcher->size; i++) {
            struct label_source *source = &launcher->members[i].streams[stream];
            members_watch(launcher, label_source_wanted(source) ? source->fd : -1, POLLIN, &source->ready);
        }
    }
}

/* Forward the workers' output with rank prefixes. `draining` means that all workers had exited before the last
 * poll(). */
static void serve_labels(struct launcher *launcher, bool draining)
{
    for (int i = 0; i < 2 * launcher->size; i++) {
        struct label_source *source = &launcher->members[i / 2].streams[i % 2];
        const enum status status = source->ready ? label_source_pump(source) : STATUS_OK;
        if (status != STATUS_OK)
            verdict_failed(launcher, status);
        if (draining && !source->ready && label_source_wanted(source))
            label_source_close(source); /* don't wait for EOF: a worker's surviving child holds the pipe open */
    }
    for (int i = 0; i < 2; i++) {
        if (launcher->sinks[i].ready)
            label_sink_flush(&launcher->sinks[i]);
        if (launcher->sinks[i].error != 0)
            verdict_set(launcher, VERDICT_FINAL, STATUS_IO, -1, 1, LOST_OUTPUT, launcher->host, stream_name[i],
                        strerror(launcher->sinks[i].error));
    }
}

static void run(struct launcher *launcher, const struct setting *setting)
{
    while (!launcher->gone || (!launcher->kill_now && (sources_open(launcher) || output_pending(launcher)))) {
        const bool draining = launcher->gone;
        members_watch(launcher, launcher->control_fd, POLLIN, &launcher->control_ready);
        watch_labels(launcher);
        members_poll(launcher, !draining ? shutdown_next_deadline(launcher) : output_pending(launcher) ? NEVER : 0);
        if (launcher->control_ready)
            handle_signals(launcher);
        members_serve(launcher);
        shutdown_check_exits(launcher);
        restart_workers(launcher, setting);
        members_check_deadlines(launcher);
        shutdown_step(launcher);
        serve_labels(launcher, draining);
    }
}

/* --- setup and cleanup --- */

static void launcher_release(struct launcher *launcher)
{
    for (int i = 0; launcher->members != nullptr && i < launcher->size; i++) {
        label_source_close(&launcher->members[i].streams[0]);
        label_source_close(&launcher->members[i].streams[1]);
    }
    text_release(&launcher->sinks[0].pending);
    text_release(&launcher->sinks[1].pending);
    members_release(launcher);
}

static enum status launcher_init(struct launcher *launcher, const struct launch_request *request)
{
    enum status status = members_init(launcher, request->workers, request->deadline);
    launcher->request = request;
    launcher->note = request->note;
    launcher->note_context = request->context;
    launcher->guardian.pipe = -1;
    for (int stream = 0; stream < 2; stream++)
        launcher->sinks[stream] = (struct label_sink){.fd = stream + 1};
    for (int i = 0; launcher->members != nullptr && i < launcher->size; i++) {
        struct member *member = &launcher->members[i];
        memcpy(member->host, launcher->host, sizeof launcher->host);
        for (int stream = 0; stream < 2; stream++)
            member->streams[stream] = (struct label_source){.fd = -1, .rank = i, .sink = &launcher->sinks[stream]};
    }
    return status;
}

/* Start the workers and run the event loop. If one fails to start, the loop ends those that are already running. */
static enum status launch(struct launcher *launcher, struct setting *setting, struct launch_result *result)
{
    enum status started = start_workers(launcher, setting);
    if (started != STATUS_OK)
        verdict_failed(launcher, started);
    char why[CONTROL_TEXT_BYTES + 1];
    memcpy(why, status_message(), strnlen(status_message(), CONTROL_TEXT_BYTES) + 1);
    run(launcher, setting);
    guardian_end(&launcher->guardian);
    shutdown_reap(launcher);
    if (started != STATUS_OK)
        return fail(started, "%s", why);
    result->exit_code = launcher->verdict.exit_code;
    memcpy(result->message, launcher->verdict.message, sizeof result->message);
    for (int i = 0; i < 2; i++) { /* lost output is a failure even if all workers succeeded */
        if (launcher->sinks[i].error == 0 || result->exit_code != 0)
            continue;
        result->exit_code = 1;
        (void)snprintf(result->message, sizeof result->message, LOST_OUTPUT, launcher->host, stream_name[i],
                       strerror(launcher->sinks[i].error));
    }
    /* Consume pending signals, so that a repeated Ctrl-C does not kill the caller. */
    handle_signals(launcher);
    return STATUS_OK;
}

enum status launch_local(const struct launch_request *request, struct launch_result *result)
{
    struct setting setting = {.null = -1, .reservation = -1};
    struct launcher launcher;
    enum status status;
    *result = (struct launch_result){.exit_code = 0};
    if (request->workers < 1 || request->workers > CONTROL_WORKERS)
        return fail(STATUS_USAGE, "cannot start %d workers: the count must be 1 to %d", request->workers,
                    CONTROL_WORKERS);
    if (request->argv == nullptr || request->argv[0] == nullptr || request->argv[0][0] == '\0')
        return fail(STATUS_USAGE, "cannot start %d workers: no command was given", request->workers);
    TRY_TO(done, launcher_init(&launcher, request));
    TRY_TO(done, fill_standard(&setting));
    TRY_TO(done, files_reserve(&setting, request));
    TRY_TO(done, signals_redirect(&setting, &launcher.control_fd));
    status = launch(&launcher, &setting, result);
done:
    launcher_release(&launcher);
    settings_restore(&setting);
    return status;
}
