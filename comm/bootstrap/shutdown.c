/* shutdown.c - determines why a job ends, and ends all its processes within two seconds.
 *
 *   0.0 s  Workers with a control connection get a STOP message. The other workers get a signal.
 *   1.0 s  Every process group gets SIGTERM.
 *   1.5 s  Every process group gets SIGKILL.
 *
 * Group leaders are reaped last, so that their ids cannot be reused while signals are still being sent.
 */
#define _GNU_SOURCE /* TEMP_FAILURE_RETRY */
#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"
#include "comm/bootstrap/launcher.h"
#include "comm/control/process.h"
#include "comm/machine/host.h"

constexpr double TENTATIVE_GRACE =
    0.1;                           /* seconds to wait for the lost worker's exit status after a "peer lost" error */
#define DYING_NS 1000000000u       /* additional wait while /proc shows that a worker is exiting */
constexpr double LAST_GRACE = 3.0; /* seconds for the last workers of a tolerant job to exit by themselves */
#define TERM_NS 1000000000u
#define KILL_NS 1500000000u
#define GIVE_UP_NS 10000000000u /* stop waiting for processes that are stuck in the kernel */
#define POLL_NS 10000000u       /* polling interval during shutdown */

/* --- verdicts --- */

void verdict_set(struct launcher *launcher, enum certainty certainty, enum status status, int rank, int exit_code,
                 const char *format, ...)
{
    struct verdict *verdict = &launcher->verdict;
    if (certainty <= verdict->certainty)
        return; /* the first cause wins */
    *verdict = (struct verdict){.certainty = certainty,
                                .status = status,
                                .rank = rank,
                                .exit_code = exit_code,
                                .due = certainty == VERDICT_TENTATIVE ? deadline_after(TENTATIVE_GRACE) : NEVER};
    va_list arguments;
    va_start(arguments, format);
    if (vsnprintf(verdict->message, sizeof verdict->message, format, arguments) < 0)
        verdict->message[0] = '\0';
    va_end(arguments);
}

void verdict_failed(struct launcher *launcher, enum status status)
{
    verdict_set(launcher, VERDICT_FINAL, status, -1, status_exit_code(status), "%s on %s: %s",
                launcher->hosted ? "control server" : "launcher", launcher->host, status_message());
}

/* Returns a name such as "SIGKILL". */
static const char *signal_name(int signal)
{
    const char *name = process_signal_name(signal);
    return name != nullptr ? name : "a real-time signal";
}

static const char *signal_advice(int signal)
{
    switch (signal) {
    case SIGKILL:
        return "check the kernel log for an out-of-memory kill";
    case SIGSEGV:
    case SIGBUS:
    case SIGABRT:
    case SIGFPE:
    case SIGILL:
        return "it crashed; check its output or run it in a debugger";
    case SIGPIPE:
        return "its output pipe was closed";
    case SIGXCPU:
    case SIGXFSZ:
        return "a limit was reached (ulimit -a)";
    default:
        return "check which process sent the signal";
    }
}

static void verdict_signal(struct launcher *launcher, int signal)
{
    verdict_set(launcher, VERDICT_FINAL, STATUS_INTERRUPTED, -1, 128 + signal, "interrupted by %s",
                signal_name(signal));
}

/* --- deaths --- */

/* A script that has started the worker as its child would not get the signal, and would go on with its next command. */
static bool workers_save(const struct launcher *launcher)
{
    bool all_have_said_so = true;
    for (const struct member *member = launcher->members; member < launcher->members + launcher->size; member++)
        all_have_said_so = all_have_said_so && member->saves && member->joined_pid == member->pid;
    return launcher->request->forwards_sigterm || all_have_said_so;
}

/* Returns true if the worker has ended in good order after some process of the job got SIGTERM. */
static bool has_halted(const struct launcher *launcher, const struct member *member)
{
    return member->state == MEMBER_LEFT && member->how == CLD_EXITED && member->code == 128 + SIGTERM &&
           workers_save(launcher);
}

static int halted_exit_code(const struct launcher *launcher)
{
    return 128 + (launcher->forwarded_at != 0 ? launcher->forwarded_signal : SIGTERM);
}

/* Returns true if another worker is still in the job or may yet join. */
static bool others_are_in(const struct launcher *launcher, int rank)
{
    for (int i = 0; i < launcher->size; i++) {
        const struct member *other = &launcher->members[i];
        if (i != rank && (other->state == MEMBER_JOINED || (other->state == MEMBER_STARTED && !other->dead)))
            return true;
    }
    return false;
}

/* Rate a worker's exit from 0 (success) to 3 (killed). The job's error names the worker with the highest rating. */
static int exit_severity(const struct launcher *launcher, int rank)
{
    const struct member *member = &launcher->members[rank];
    if (member->aborted) /* the worker has already reported its error with ABORT */
        return 0;
    if (has_halted(launcher, member))
        return 0;
    if (member->how != CLD_EXITED)
        return 3;
    if (member->code != 0)
        return 2;
    if (member->state == MEMBER_JOINED)
        return others_are_in(launcher, rank) ? 1 : 0;
    if (member->state == MEMBER_STARTED)
        return launcher->request->must_join || launcher->joined > 0 ? 1 : 0;
    return 0;
}

/* Returns true if stdout or stderr is a closed pipe, as after `| head`. */
static bool reader_has_gone(void)
{
    struct pollfd outputs[2] = {{.fd = 1}, {.fd = 2}};
    return poll(outputs, 2, 0) > 0 && ((outputs[0].revents | outputs[1].revents) & POLLERR) != 0;
}

static void death_verdict(struct launcher *launcher, int rank)
{
    const struct member *member = &launcher->members[rank];
    if (member->how != CLD_EXITED && member->code == SIGPIPE && reader_has_gone())
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 128 + SIGPIPE, "%s", "");
    else if (member->how != CLD_EXITED)
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 1, "rank %d on %s: killed by signal %d (%s): %s",
                    rank, member->host, member->code, signal_name(member->code), signal_advice(member->code));
    else if (member->code != 0)
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, member->code,
                    "rank %d on %s: exit %d: check its output", rank, member->host, member->code);
    else if (member->state == MEMBER_JOINED)
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 1,
                    "rank %d on %s: ended early (exit 0) while others were still in the job; all workers must make the "
                    "same calls",
                    rank, member->host);
    else
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 1,
                    "rank %d on %s: ended (exit 0) without joining the job; all workers must run the same program",
                    rank, member->host);
}

static bool was_killed(const struct member *member)
{
    return member->dead && member->how != CLD_EXITED;
}

static bool too_many_killed(const struct launcher *launcher)
{
    int killed = 0;
    for (int i = 0; i < launcher->size; i++)
        killed += was_killed(&launcher->members[i]);
    return killed > launcher->request->tolerate;
}

/* Returns true if the worker has exited since the last call. Does not reap the worker. */
static bool notice_death(struct launcher *launcher, int rank)
{
    struct member *member = &launcher->members[rank];
    siginfo_t info = {.si_pid = 0};
    if (member->pid == 0 || member->dead || waitid(P_PID, (id_t)member->pid, &info, WEXITED | WNOHANG | WNOWAIT) != 0 ||
        info.si_pid == 0)
        return false;
    member->dead = true;
    member->how = info.si_code;
    member->code = info.si_status;
    members_read(launcher, rank); /* read any ABORT or GOODBYE that the worker sent before exiting */
    if (member->aborted && launcher->verdict.rank == rank && member->how == CLD_EXITED && member->code != 0)
        launcher->verdict.exit_code = member->code;
    if (launcher->forwarded_at != 0 && was_killed(member) && member->code == SIGTERM && too_many_killed(launcher))
        verdict_signal(launcher, launcher->forwarded_signal); /* the worker had nothing to save yet */
    return true;
}

/* --- deaths in a job that tolerates them --- */

static bool is_stopped(const struct member *member)
{
    struct host_process process;
    return !member->dead && host_process((long)member->pid, &process) && process.state == 'T';
}

static void judge_kill(struct launcher *launcher, int rank)
{
    const struct member *member = &launcher->members[rank];
    char line[256];
    if (too_many_killed(launcher) || member->code == SIGPIPE)
        death_verdict(launcher, rank);
    if (launcher->verdict.certainty != VERDICT_NONE || launcher->note == nullptr)
        return;
    (void)snprintf(line, sizeof line, "worker %d on %s: killed by signal %d (%s): %s", rank, member->host, member->code,
                   signal_name(member->code), signal_advice(member->code));
    launcher->note(launcher->note_context, line);
}

/* The workers decide whether the job continues, and print its errors. The launcher ends those that remain afterwards. */
static void check_tolerated_exits(struct launcher *launcher)
{
    struct verdict *verdict = &launcher->verdict;
    int ended = 0, succeeded = 0, exited = 0, stopped = 0, code = 1;
    for (int i = 0; i < launcher->size; i++) {
        const struct member *member = &launcher->members[i];
        if (notice_death(launcher, i) && was_killed(member))
            judge_kill(launcher, i);
        ended += member->dead;
        if (!member->dead || was_killed(member))
            continue;
        exited++;
        succeeded += member->code == 0;
        code = member->code > code ? member->code : code;
    }
    for (int i = 0; exited > 0 && i < launcher->size; i++)
        stopped += is_stopped(&launcher->members[i]);
    if (verdict->certainty == VERDICT_NONE &&
        (ended > launcher->request->tolerate || ended + stopped == launcher->size))
        *verdict = (struct verdict){.certainty = VERDICT_TENTATIVE, .rank = -1, .due = deadline_after(LAST_GRACE)};
    if (verdict->certainty != VERDICT_TENTATIVE)
        return;
    if (code == 128 + SIGTERM)
        code = halted_exit_code(launcher);
    verdict->exit_code = succeeded >= launcher->size - launcher->request->tolerate ? 0 : code;
    if (succeeded > launcher->request->tolerate) /* the run is complete, even if the others are slow to exit */
        verdict->exit_code = 0;
}

bool shutdown_reap_for_restart(struct launcher *launcher, int rank)
{
    struct member *member = &launcher->members[rank];
    if (!was_killed(member) || launcher->restarts >= launcher->request->restarts || launcher->forwarded_at != 0 ||
        launcher->verdict.certainty != VERDICT_NONE)
        return false;
    job_remove_leftovers(member->pid);
    (void)TEMP_FAILURE_RETRY(waitpid(member->pid, nullptr, 0));
    member->pid = 0;
    member->dead = false;
    launcher->restarts++;
    return true;
}

/* --- noticing deaths --- */

void shutdown_check_exits(struct launcher *launcher)
{
    int worst = -1, worst_severity = 0;
    if (launcher->request->tolerate > 0) {
        check_tolerated_exits(launcher);
        return;
    }
    for (int i = 0; i < launcher->size; i++) {
        int severity = notice_death(launcher, i) ? exit_severity(launcher, i) : 0;
        if (severity > worst_severity) {
            worst = i;
            worst_severity = severity;
        }
    }
    if (worst >= 0)
        death_verdict(launcher, worst);
}

static bool is_dying(long pid)
{
    struct host_process process;
    return pid > 0 && host_process(pid, &process) && process.dying;
}

bool shutdown_is_exiting(const struct launcher *launcher, int rank, uint64_t due)
{
    const struct member *member = &launcher->members[rank];
    return !launcher->hosted && !member->dead && clock_ns() < due + DYING_NS &&
           (is_dying((long)member->pid) || is_dying(member->joined_pid));
}

/* After an error, the launcher waits briefly to see whether a worker has died. Returns true once the wait is over. */
static bool grace_has_expired(const struct launcher *launcher)
{
    const uint64_t due = launcher->verdict.due;
    bool near = false;
    for (int i = 0; deadline_passed(due) && !near && i < launcher->size; i++)
        near = shutdown_is_exiting(launcher, i, due);
    return deadline_passed(due) && !near;
}

/* --- signals to the workers --- */

/* Must not be called after the group's leader is reaped, because the id may then be reused. */
static void group_signal(const struct member *member, int signal)
{
    if (member->pid > 1)
        (void)kill(-member->pid, signal); /* the group may be empty */
}

static void ask_workers_to_save(struct launcher *launcher, int signal)
{
    if (launcher->forwarded_at != 0)
        return;
    launcher->forwarded_at = clock_ns();
    launcher->forwarded_signal = signal;
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].pid > 1)
            (void)sigqueue(launcher->members[i].pid, SIGTERM, (union sigval){.sival_int = signal});
}

/* Returns true if the workers are left to handle this signal. */
static bool forward_signal(struct launcher *launcher, int signal)
{
    if (!workers_save(launcher) || launcher->verdict.certainty == VERDICT_FINAL)
        return false;
    if (launcher->requested_at != 0)
        return clock_ns() <= launcher->requested_at + LAUNCH_REPEAT_NS;
    launcher->requested_at = clock_ns();
    if (signal == SIGINT && launcher->note != nullptr && isatty(STDERR_FILENO))
        launcher->note(launcher->note_context, LAUNCH_STOPPING);
    ask_workers_to_save(launcher, signal);
    return true;
}

/* Other programs can have their own handlers for a warning. */
static void forward_warning(struct launcher *launcher, int signal)
{
    if (launcher->verdict.certainty == VERDICT_FINAL)
        return;
    if (workers_save(launcher)) {
        ask_workers_to_save(launcher, signal);
        return;
    }
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].pid > 1)
            (void)kill(launcher->members[i].pid, signal);
}

void shutdown_signal(struct launcher *launcher, int signal)
{
    if (launch_is_warning(signal)) {
        forward_warning(launcher, signal);
        return;
    }
    if (forward_signal(launcher, signal))
        return;
    if (launcher->signal != 0 || launcher->forwarded_at != 0 || launcher->shutdown_since != NEVER)
        launcher->kill_now = true;
    if (launcher->signal == 0)
        launcher->signal = signal;
    if (launcher->verdict.certainty == VERDICT_TENTATIVE)
        launcher->verdict.certainty = VERDICT_NONE; /* the signal probably caused the reported failure */
    verdict_signal(launcher, signal);
}

/* Send STOP to the workers that have joined. The others have no control connection, so they get a signal instead. */
static void shutdown_begin(struct launcher *launcher)
{
    launcher->shutdown_since = clock_ns();
    members_stop(launcher, 0, launcher->size);
    for (int i = 0; i < launcher->size; i++) {
        struct member *member = &launcher->members[i];
        if (member->state != MEMBER_STARTED)
            continue;
        group_signal(member, launcher->signal != 0 ? launcher->signal : SIGTERM);
        member->terminated = launcher->signal == 0 || launcher->signal == SIGTERM;
    }
}

/* --- finding surviving processes --- */

static bool all_dead(const struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].pid != 0 && !launcher->members[i].dead)
            return false;
    return true;
}

enum kinship { UNRELATED, STRAY, IN_GROUP };

/* A "stray" is a descendant that has left the worker's process group. The inherited CHORALE_TOKEN identifies strays. */
static enum kinship kinship_of(const struct launcher *launcher, const char *token, long pid)
{
    struct host_process process;
    if (!host_process(pid, &process) || process.state == 'Z' || process.state == 'X')
        return UNRELATED;
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].pid != 0 && launcher->members[i].pid == process.group)
            return IN_GROUP;
    return token != nullptr && host_process_has(pid, token) ? STRAY : UNRELATED;
}

/* Count the live processes in the workers' process groups. If `strays` is set, also count the descendants that have
 * left these groups, and send `signal` to those descendants. */
static int scan_processes(const struct launcher *launcher, bool strays, int signal)
{
    char token[sizeof "CHORALE_TOKEN=" + CONTROL_TOKEN_TEXT] = "CHORALE_TOKEN=";
    DIR *proc = opendir("/proc");
    int alive = 0;
    if (proc == nullptr)
        return 0;
    control_token_text(launcher->token, token + strlen(token));
    for (struct dirent *entry; (entry = readdir(proc)) != nullptr;) {
        const long pid = isdigit((unsigned char)entry->d_name[0]) != 0 ? strtol(entry->d_name, nullptr, 10) : 0;
        const int process = pid > 0 && signal != 0 ? process_open((pid_t)pid) : -1; /* guards against pid reuse */
        const enum kinship kinship = pid > 0 ? kinship_of(launcher, strays ? token : nullptr, pid) : UNRELATED;
        alive += kinship != UNRELATED ? 1 : 0;
        if (kinship == STRAY && signal != 0)
            process_signal(process, (pid_t)pid, signal);
        if (process >= 0)
            close(process);
    }
    closedir(proc);
    return alive;
}

bool shutdown_any_alive(struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++)
        if (launcher->members[i].pid > 1 && kill(-launcher->members[i].pid, 0) != 0 && errno == ESRCH)
            launcher->members[i].pid = 0;
    return scan_processes(launcher, true, 0) > 0;
}

void shutdown_signal_all(const struct launcher *launcher, int signal)
{
    for (int i = 0; i < launcher->size; i++)
        group_signal(&launcher->members[i], signal);
    if (!launcher->request->must_join) /* only workers under `chorale run` can start child processes */
        (void)scan_processes(launcher, true, signal);
}

/* --- shutdown sequence: SIGTERM, then SIGKILL --- */

static void signal_groups(struct launcher *launcher, uint64_t since)
{
    bool term = since >= TERM_NS || launcher->kill_now, end = since >= KILL_NS || launcher->kill_now;
    for (int i = 0; i < launcher->size; i++) {
        struct member *member = &launcher->members[i];
        if (!member->terminated && (term || member->dead)) { /* end a dead worker's children at once */
            group_signal(member, SIGTERM);
            member->terminated = true;
        }
        if (end)
            group_signal(member, SIGKILL);
    }
}

void shutdown_step(struct launcher *launcher)
{
    struct verdict *verdict = &launcher->verdict;
    bool dead = all_dead(launcher);
    if (verdict->certainty == VERDICT_TENTATIVE && (dead || grace_has_expired(launcher)))
        verdict->certainty = VERDICT_FINAL;
    if (verdict->certainty == VERDICT_NONE && dead) /* no worker has failed */
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, -1,
                    has_halted(launcher, launcher->members) ? halted_exit_code(launcher) : 0, "%s", "");
    if (verdict->certainty != VERDICT_FINAL || launcher->gone)
        return;
    if (launcher->shutdown_since == NEVER)
        shutdown_begin(launcher);
    uint64_t since = clock_ns() - launcher->shutdown_since;
    signal_groups(launcher, since);
    if (dead) {
        const int signal = since >= KILL_NS || launcher->kill_now ? SIGKILL : launcher->strays_terminated ? 0 : SIGTERM;
        /* If the job has failed, also kill the descendants that have left their worker's process group. */
        const bool strays = !launcher->request->must_join && launcher->verdict.exit_code != 0;
        launcher->gone = scan_processes(launcher, strays, signal) == 0;
        launcher->strays_terminated = true;
    }
    launcher->gone = launcher->gone || since >= GIVE_UP_NS;
}

uint64_t shutdown_next_deadline(const struct launcher *launcher)
{
    return launcher->verdict.certainty == VERDICT_FINAL ? clock_ns() + POLL_NS : NEVER;
}

void shutdown_reap(struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++) {
        struct member *member = &launcher->members[i];
        if (member->pid == 0)
            continue;
        group_signal(member, SIGKILL); /* kill any process that the scan of /proc has missed */
        (void)TEMP_FAILURE_RETRY(waitpid(member->pid, nullptr, member->dead ? 0 : WNOHANG));
        job_remove_leftovers(member->pid);
        if (member->joined_pid != member->pid && member->joined_pid > 1 && kill((pid_t)member->joined_pid, 0) != 0)
            job_remove_leftovers(member->joined_pid);
    }
}
