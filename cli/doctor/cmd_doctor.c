/* cmd_doctor.c - chorale doctor: checks this host, or the job that has started it. */
#define _GNU_SOURCE /* MAP_ANONYMOUS */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/common/program.h"
#include "cli/doctor/doctor.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"

static const char head[] =
    "usage: chorale doctor [options]\n"
    "Checks this build and this host, and suggests fixes. Each finding is ok, note (an optional feature\n"
    "is missing, broken or slow) or bad (no job can run). A bad finding makes the exit code 1.\n"
    "Under mpirun, srun, torchrun or `chorale run`, it checks all hosts of the job, measures the links\n"
    "between them, and names slow or unreachable ones.\n";

static const struct option options_table[] = {
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = "local", .type = OPTION_FLAG, .help = "check only this host, and do not join a launcher's job"},
    {.key = "transport", .type = OPTION_STRING, .default_text = "auto", .help = "transport of a launcher's job"},
    {.key = "interface", .type = OPTION_STRING, .help = "network interface or adapter of a launcher's job"},
    {.key = "deadline",
     .type = OPTION_SECONDS,
     .default_text = "30",
     .min = 0.1,
     .max = 86400,
     .help = "how long doctor waits for other workers, and how long each of its checks may take (but at least 20 s). A "
             "link between hosts counts as failed if a round trip takes over a quarter of this time"},
    {.key = nullptr},
};

enum { SHORTEST_CHECK_SECONDS = 20, POLL_NS = 1000000 };

/* Return the child's wait status, or -1 if it timed out and was killed. Each new finding restarts the time limit. */
static int await(pid_t pid, const volatile struct report *report)
{
    uint64_t deadline = deadline_after(report->deadline);
    int status = 0;
    for (int seen = report->count; !deadline_passed(deadline); clock_sleep_ns(POLL_NS)) {
        const pid_t ended = waitpid(pid, &status, WNOHANG);
        if (ended == pid || (ended < 0 && errno != EINTR))
            return status;
        if (seen != report->count)
            deadline = deadline_after(report->deadline);
        seen = report->count;
    }
    (void)kill(pid, SIGKILL);
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR)
        continue;
    return -1;
}

/* The check runs in a child process, and writes to the report through shared memory. */
static void run_check(const struct check *check, struct report *report)
{
    report_enter(report, check->group);
    const pid_t pid = fork();
    if (pid < 0) {
        report_add(report, DOCTOR_BAD, check->name, "raise the process limit (ulimit -u)", "fork failed: %s",
                   strerror(errno));
        return;
    }
    if (pid == 0) {
        check->run(check, report);
        _exit(0);
    }
    const int status = await(pid, report);
    if (status < 0)
        report_add(report, DOCTOR_NOTE, check->name, "on a busy host, raise --deadline", "timed out after %g s",
                   report->deadline);
    else if (WIFSIGNALED(status))
        report_add(report, DOCTOR_NOTE, check->name, "reinstall it", "crashed: %s", strsignal(WTERMSIG(status)));
    else if (WEXITSTATUS(status) != 0)
        report_add(report, DOCTOR_NOTE, check->name, nullptr, "the check exited with code %d", WEXITSTATUS(status));
}

static bool is_basic_transport(const struct finding *finding)
{
    return strcmp(finding->group, "transport") == 0 &&
           (strcmp(finding->name, "shm") == 0 || strcmp(finding->name, "tcp") == 0);
}

/* A job needs shm or tcp, so mark both as DOCTOR_BAD if neither works. */
static void judge_transports(struct report *report)
{
    bool connected = false;
    for (int i = 0; i < report->count; i++)
        connected = connected || (is_basic_transport(&report->finding[i]) && report->finding[i].verdict == DOCTOR_OK);
    for (int i = 0; i < report->count; i++)
        if (!connected && is_basic_transport(&report->finding[i]))
            report->finding[i].verdict = DOCTOR_BAD;
}

static int examine(const struct option_values *options, struct report *report)
{
    const struct doctor_request request = {.transport = option_text(options, "transport"),
                                           .interface = option_text(options, "interface"),
                                           .json = option_flag(options, "json")};
    struct environment origin;
    if (!option_given(options, "deadline") && job_environment_deadline(&report->deadline) != STATUS_OK) {
        report_enter(report, "network");
        report_add(report, DOCTOR_BAD, "CHORALE_DEADLINE", nullptr, "%s", status_message());
    }
    if (report->deadline == 0)
        report->deadline = option_real(options, "deadline");
    const bool valid = report->count == 0 && environment_read(&origin) == STATUS_OK;
    if (valid && origin.kind != LAUNCHER_NONE && !option_flag(options, "local"))
        return doctor_job(&request, report);
    if (valid && (option_given(options, "transport") || option_given(options, "interface")))
        return program_error(fail(STATUS_USAGE, "--transport and --interface apply to a launcher's job: start doctor "
                                                "as its workers, or omit them to check all transports of this host"));
    report->deadline = report->deadline > SHORTEST_CHECK_SECONDS ? report->deadline : SHORTEST_CHECK_SECONDS;
    for (const struct check *check = doctor_checks; check->name != nullptr; check++)
        run_check(check, report);
    judge_transports(report);
    return report_print(report, request.json);
}

int cmd_doctor(int argc, char **argv)
{
    struct option_values options;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(options_table), argc, argv, &options, nullptr, &exit_code))
        return exit_code;
    (void)signal(SIGCHLD, SIG_DFL); /* An inherited SIG_IGN would hide the crash of a check. */
    struct report *report = mmap(nullptr, sizeof *report, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (report == MAP_FAILED) {
        exit_code = program_error(fail(STATUS_NO_MEMORY, "doctor: out of memory"));
    } else {
        exit_code = examine(&options, report);
        (void)munmap(report, sizeof *report);
    }
    option_values_release(&options);
    return exit_code;
}
