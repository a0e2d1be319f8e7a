/* cmd_doctor.c - chorale doctor: runs the checks and prints their findings. */
#define _GNU_SOURCE /* MAP_ANONYMOUS */
#include <errno.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "experiments/program/common/program.h"
#include "experiments/program/doctor/doctor.h"

static const char head[] =
    "usage: chorale doctor [--json]\n"
    "Checks this build and this host, and suggests fixes. Each finding is ok, note (an optional feature\n"
    "is missing or slow) or bad (no job can run). A bad finding makes the exit code 1.\n";

static const struct option options_table[] = {
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = NULL},
};

enum { FINDINGS = 128, CHECK_SECONDS = 20, POLL_NS = 1000000 };

/* Each check runs in a child process and writes to this report through shared memory. */
struct report {
    const char *group; /* group of the running check */
    int count;
    struct finding {
        enum verdict verdict;
        const char *group;
        char name[32], value[400], cure[300];
    } finding[FINDINGS];
};

static const char *const verdict_words[] = {"ok", "note", "bad"};

/* Replace control and non-ASCII bytes, so that the text is one line and valid in JSON. */
static void make_plain(char *text)
{
    for (; *text != '\0'; text++)
        if (*text < ' ' || *text > '~')
            *text = ' ';
}

void report_add(struct report *report, enum verdict verdict, const char *name, const char *cure, const char *format,
                ...)
{
    va_list arguments;
    if (report->count == FINDINGS)
        return;
    struct finding *finding = &report->finding[report->count];
    finding->verdict = verdict;
    finding->group = report->group;
    (void)snprintf(finding->name, sizeof finding->name, "%s", name);
    (void)snprintf(finding->cure, sizeof finding->cure, "%s", cure != NULL && verdict != DOCTOR_OK ? cure : "");
    va_start(arguments, format);
    (void)vsnprintf(finding->value, sizeof finding->value, format, arguments);
    va_end(arguments);
    make_plain(finding->value);
    report->count++;
}

/* Return the child's wait status, or -1 if it timed out and was killed. */
static int await(pid_t pid, double seconds)
{
    const uint64_t deadline = deadline_after(seconds);
    int status = 0;
    while (!deadline_passed(deadline)) {
        const pid_t ended = waitpid(pid, &status, WNOHANG);
        if (ended == pid || (ended < 0 && errno != EINTR))
            return status;
        clock_sleep_ns(POLL_NS);
    }
    (void)kill(pid, SIGKILL);
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR)
        continue;
    return -1;
}

static void run_check(const struct check *check, struct report *report)
{
    report->group = check->group;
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
    const int status = await(pid, CHECK_SECONDS);
    if (status < 0)
        report_add(report, DOCTOR_NOTE, check->name, NULL, "timed out after %d s", CHECK_SECONDS);
    else if (WIFSIGNALED(status))
        report_add(report, DOCTOR_NOTE, check->name, "reinstall it", "crashed: %s", strsignal(WTERMSIG(status)));
    else if (WEXITSTATUS(status) != 0)
        report_add(report, DOCTOR_NOTE, check->name, NULL, "the check exited with code %d", WEXITSTATUS(status));
}

static bool is_basic_transport(const struct finding *finding)
{
    return strcmp(finding->name, "shm") == 0 || strcmp(finding->name, "tcp") == 0;
}

/* Return true if no finding is DOCTOR_BAD. A job needs shm or tcp, so mark both as DOCTOR_BAD if neither works. */
static bool judge(struct report *report)
{
    bool connected = false, ok = true;
    for (int i = 0; i < report->count; i++)
        connected = connected || (is_basic_transport(&report->finding[i]) && report->finding[i].verdict == DOCTOR_OK);
    for (int i = 0; i < report->count; i++) {
        if (!connected && is_basic_transport(&report->finding[i]))
            report->finding[i].verdict = DOCTOR_BAD;
        ok = ok && report->finding[i].verdict != DOCTOR_BAD;
    }
    return ok;
}

static enum status print_text(const struct report *report)
{
    for (const struct finding *f = report->finding; f < report->finding + report->count; f++)
        printf("%-4s  %-9s  %-14s  %s%s%s\n", verdict_words[f->verdict], f->group, f->name, f->value,
               f->cure[0] != '\0' ? ": " : "", f->cure);
    return program_flush();
}

static enum status print_json(const struct report *report, bool ok)
{
    json_t *checks = json_array();
    for (const struct finding *f = report->finding; f < report->finding + report->count; f++)
        json_array_append_new(checks, json_pack("{ss ss ss ss ss?}", "group", f->group, "name", f->name, "verdict",
                                                verdict_words[f->verdict], "value", f->value, "cure",
                                                f->cure[0] != '\0' ? f->cure : NULL));
    return program_print_json(json_pack("{sb so}", "ok", ok, "checks", checks));
}

int cmd_doctor(int argc, char **argv)
{
    struct option_values options;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(options_table), argc, argv, &options, NULL, &exit_code))
        return exit_code;
    const bool json = option_flag(&options, "json");
    option_values_release(&options);
    struct report *report = mmap(NULL, sizeof *report, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (report == MAP_FAILED)
        return program_error(fail(STATUS_NO_MEMORY, "doctor: out of memory"));
    for (const struct check *check = doctor_checks; check->name != NULL; check++)
        run_check(check, report);
    const bool ok = judge(report);
    const enum status status = json ? print_json(report, ok) : print_text(report);
    (void)munmap(report, sizeof *report);
    return status < 0 ? program_error(status) : !ok;
}
