/* guardian.c - ends the workers' descendants when the launcher is killed.
 *
 * Workers detect the launcher's death through PR_SET_PDEATHSIG or the control channel. Processes started by a
 * script under `chorale run` cannot detect it, so a forked helper process, the guardian, ends them.
 */
#define _GNU_SOURCE /* pipe2 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/bootstrap/launcher.h"
#include "comm/control/process.h"

#define POLL_NS 20000000u
#define TERM_NS 500000000u /* time for workers to notice the closed channel and clean up */
#define KILL_NS 1000000000u
#define GIVE_UP_NS 5000000000u

/* Runs in the forked guardian, on a copy of the launcher's state. */
static void end_workers(struct launcher *launcher)
{
    const uint64_t start = clock_ns();
    uint64_t since = 0;
    for (bool terminated = false; since < GIVE_UP_NS && shutdown_any_alive(launcher); since = clock_ns() - start) {
        if (since >= KILL_NS)
            shutdown_signal_all(launcher, SIGKILL);
        else if (since >= TERM_NS && !terminated) {
            shutdown_signal_all(launcher, SIGTERM);
            terminated = true;
        }
        clock_sleep_ns(POLL_NS);
    }
}

struct started {
    int rank;
    pid_t pid;
};

/* The guardian's main function. It blocks signals to survive Ctrl-C. It closes inherited descriptors, so that it does
 * not keep the launcher's pipes and sockets open. */
static void guard(struct launcher *launcher, int pipe)
{
    sigset_t all;
    struct started started;
    sigfillset(&all);
    (void)sigprocmask(SIG_SETMASK, &all, nullptr);
    (void)setpgid(0, 0);
    (void)prctl(PR_SET_NAME, "chorale-guard", 0, 0, 0);
    process_close_others(pipe);
    while (read(pipe, &started, sizeof started) == sizeof started) /* until the launcher has ended */
        launcher->members[started.rank].pid = started.pid;
    end_workers(launcher);
    _exit(0);
}

enum status guardian_start(struct launcher *launcher)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return fail(STATUS_UNAVAILABLE, "pipe: %s", strerror(errno));
    const pid_t pid = fork();
    if (pid == 0)
        guard(launcher, ends[0]);
    const int error = errno;
    close(ends[0]);
    launcher->guardian = (struct guardian){.pid = pid > 0 ? pid : 0, .pipe = ends[1]};
    return pid > 0 ? STATUS_OK : fail(STATUS_UNAVAILABLE, "fork: %s", strerror(error));
}

void guardian_add(const struct guardian *guardian, int rank, pid_t pid)
{
    const struct started started = {.rank = rank, .pid = pid};
    if (guardian->pid > 0)
        (void)!write(guardian->pipe, &started, sizeof started);
}

void guardian_end(struct guardian *guardian)
{
    if (guardian->pid > 0) {
        (void)kill(guardian->pid, SIGKILL);
        (void)TEMP_FAILURE_RETRY(waitpid(guardian->pid, nullptr, 0));
    }
    if (guardian->pipe >= 0)
        close(guardian->pipe);
    *guardian = (struct guardian){.pipe = -1};
}
