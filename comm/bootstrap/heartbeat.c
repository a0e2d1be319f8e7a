/* heartbeat.c - heartbeats, and the diagnosis of a timeout: which workers respond, and their pending operations. */
#define _GNU_SOURCE /* mkostemps */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/text.h"
#include "comm/bootstrap/activity.h"
#include "comm/bootstrap/launcher.h"
#include "comm/machine/host.h"

constexpr double ANSWER_SECONDS = 0.4; /* time for workers to report their pending operations */
constexpr int BEATS = 8;               /* heartbeats sent within one --deadline period */
constexpr double BEAT_SHORTEST = 0.01; /* seconds */
constexpr int RANKS_NAMED = 16;

/* ---- requests and replies ---- */

static double beat_seconds(const struct launcher *launcher)
{
    const double part = launcher->deadline / BEATS;
    return part > BEAT_SHORTEST ? part : BEAT_SHORTEST;
}

static uint32_t beat_ms(const struct launcher *launcher)
{
    return (uint32_t)(beat_seconds(launcher) * 1e3);
}

static bool is_active(const struct member *member)
{
    return member->state == MEMBER_JOINED && !member->aborted && !member->dead && !member->connection.ended;
}

/* Timeouts are paused while a worker is outside JOB_COMPUTES. An unresponsive worker is therefore treated as
 * computing, so that the job can still time out. */
static enum job_phase phase_of(const struct member *member)
{
    return is_active(member) && member->missed_beats <= BEATS / 2 ? activity_phase(member->activity) : JOB_COMPUTES;
}

static int first_in_phase(const struct launcher *launcher)
{
    int rank = 0;
    while (rank < launcher->size && phase_of(&launcher->members[rank]) == JOB_COMPUTES)
        rank++;
    return rank;
}

static void ask(struct launcher *launcher, bool details)
{
    unsigned char payload[8];
    control_put_u32(payload, details ? 0 : beat_ms(launcher));
    control_put_u32(payload + 4, first_in_phase(launcher) < launcher->size);
    for (int i = 0; i < launcher->size; i++) {
        struct member *member = &launcher->members[i];
        if (is_active(member) && connection_send_copy(&member->connection, CONTROL_ASK, payload, 8) == STATUS_OK)
            member->missed_beats++;
    }
}

void heartbeat_diagnose(struct launcher *launcher)
{
    launcher->asking = true;
    launcher->verdict.due = deadline_after(ANSWER_SECONDS);
    for (int i = 0; i < launcher->size; i++)
        launcher->members[i].missed_beats = 0; /* reset, to see which workers ignore the request below */
    ask(launcher, true);
}

/* Record a worker's activity. If its phase keeps it from entering the all-gather, restart the all-gather's
 * timeout. */
static void update_activity(struct launcher *launcher, struct member *member, uint32_t activity)
{
    struct gather *gather = &launcher->gather;
    const bool changed = activity != member->activity;
    if (changed)
        member->since = clock_ns();
    member->activity = activity;
    if ((changed || phase_of(member) != JOB_COMPUTES) && gather->due != NEVER && !member->arrived)
        gather->due = deadline_after(gather->timeout);
}

enum status heartbeat_answer(struct launcher *launcher, int rank, const struct control_frame *frame)
{
    struct member *member = &launcher->members[rank];
    if (frame->length < 4 || frame->length > 4 + CONTROL_ANSWER_BYTES)
        return fail(STATUS_FORMAT, "control channel: ANSWER has an invalid length of %zu bytes", frame->length);
    member->missed_beats = 0;
    update_activity(launcher, member, control_get_u32(frame->payload));
    if (frame->length == 4)
        return STATUS_OK;
    free(member->answer);
    TRY(NEW(member->answer, frame->length - 3));
    control_line_get(member->answer, frame->payload + 4, frame->length - 4);
    return STATUS_OK;
}

/* ---- finding the cause of a timeout ---- */

/* Returns true if the worker's pid is valid in this process's /proc. */
static bool is_local(const struct launcher *launcher, const struct member *member)
{
    return launcher->hosted ? member->process.memory == launcher->members[0].process.memory
                            : strcmp(member->host, launcher->host) == 0;
}

/* Returns the rank of a local worker stopped by a signal, or -1. Such a worker is the root cause of any timeout. */
static int stopped_rank(const struct launcher *launcher)
{
    for (int rank = 0; rank < launcher->size; rank++) {
        const struct member *member = &launcher->members[rank];
        struct host_process process;
        const long pid = member->joined_pid > 0 ? member->joined_pid : (long)member->pid;
        if (member->state != MEMBER_LEFT && pid > 0 && is_local(launcher, member) && host_process(pid, &process) &&
            process.state == 'T')
            return rank;
    }
    return -1;
}

bool heartbeat_add_stopped(const struct launcher *launcher, struct text *text)
{
    const int stopped = stopped_rank(launcher);
    if (stopped >= 0)
        text_addf(text, " (rank %s on %s is stopped: SIGCONT would resume it)",
                  rank_name(launcher->names, stopped).text, launcher->members[stopped].host);
    return stopped >= 0;
}

static bool is_unresponsive(const struct member *member)
{
    return is_active(member) && member->missed_beats > 0;
}

static bool is_not_communicating(const struct member *member)
{
    return is_active(member) && member->missed_beats == 0 && member->answer == nullptr && !member->arrived;
}

/* Append " (rank 3 on HOST ...)" for the workers that match. Returns false if no worker matches. */
static bool add_ranks(const struct launcher *launcher, bool (*holds)(const struct member *), const char *what,
                      struct text *text)
{
    int count = 0;
    for (int i = 0; i < launcher->size; i++) {
        if (!holds(&launcher->members[i]))
            continue;
        if (count < RANKS_NAMED)
            text_addf(text, "%srank %s on %s", count > 0 ? ", " : " (", rank_name(launcher->names, i).text,
                      launcher->members[i].host);
        count++;
    }
    if (count > RANKS_NAMED)
        text_addf(text, " and %d others", count - RANKS_NAMED);
    if (count > 0)
        text_addf(text, " %s)", what);
    return count > 0;
}

/* ---- the timeout report ---- */

static void describe_all(const struct launcher *launcher, struct text *text)
{
    text_addf(text, "%s\n\n", launcher->verdict.message);
    for (int i = 0; i < launcher->size; i++) {
        const struct member *member = &launcher->members[i];
        text_addf(text, "rank %s on %s, process %ld: ", rank_name(launcher->names, i).text, member->host,
                  member->joined_pid);
        if (member->answer != nullptr)
            text_add(text, member->answer);
        else if (member->state == MEMBER_LEFT)
            text_add(text, "has left the job");
        else if (member->arrived)
            text_addf(text, "waits in all-gather %lu", (unsigned long)launcher->gather.sequence);
        else if (is_unresponsive(member))
            text_add(text, "does not answer");
        else if (!is_active(member))
            text_add(text, "has ended, or is about to");
        else
            text_add(text, "is alive but not communicating");
        text_add(text, "\n");
    }
}

/* Write the report to a new file in $TMPDIR. Returns false on failure. */
static bool write_all(const struct launcher *launcher, char *path, size_t size)
{
    struct text text = {.length = 0};
    (void)snprintf(path, size, "%s/chorale-timeout-XXXXXX.txt", launcher->folder);
    const int fd = mkostemps(path, 4, O_CLOEXEC);
    if (fd < 0)
        return false;
    describe_all(launcher, &text);
    const bool written = !text.failed && write(fd, text.data, text.length) == (ssize_t)text.length;
    text_release(&text);
    if (!written)
        (void)unlink(path);
    return (close(fd) == 0) && written;
}

static void conclude(struct launcher *launcher)
{
    struct verdict *verdict = &launcher->verdict;
    char path[256];
    struct text text = {.length = 0};
    if (!heartbeat_add_stopped(launcher, &text) &&
        !add_ranks(launcher, is_unresponsive, "does not answer: it is stopped, hung or unreachable", &text))
        (void)add_ranks(launcher, is_not_communicating,
                        "is alive but not communicating: it is still computing, or skipped a call", &text);
    if (write_all(launcher, path, sizeof path))
        text_addf(&text, "; pending operations: %s%s%s", path, launcher->hosted ? " on " : "",
                  launcher->hosted ? launcher->host : "");
    const size_t room = sizeof verdict->message - 1, length = strlen(text_string(&text));
    const size_t kept = strnlen(verdict->message, length < room ? room - length : 0);
    (void)snprintf(verdict->message + kept, sizeof verdict->message - kept, "%s", text_string(&text));
    text_release(&text);
    verdict->due = clock_ns();
}

static bool all_have_answered(const struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++) {
        const struct member *member = &launcher->members[i];
        if (is_active(member) && !member->arrived && member->answer == nullptr)
            return false;
    }
    return true;
}

static void finish_diagnosis(struct launcher *launcher)
{
    if (!launcher->asking || !(all_have_answered(launcher) || deadline_passed(launcher->verdict.due)))
        return;
    launcher->asking = false;
    if (launcher->verdict.certainty == VERDICT_TENTATIVE)
        conclude(launcher);
}

/* ---- heartbeats ---- */

static double seconds_since(uint64_t time)
{
    return (double)(clock_ns() - time) / 1e9;
}

/* Find the first rank that has been outside JOB_COMPUTES (if `in_phase`) or in it (if not) for at least --deadline
 * seconds. Returns the job size if there is no such rank. */
static int first_unchanged(const struct launcher *launcher, bool in_phase)
{
    for (int rank = 0; rank < launcher->size; rank++) {
        const struct member *member = &launcher->members[rank];
        if (is_active(member) && (phase_of(member) != JOB_COMPUTES) == in_phase &&
            seconds_since(member->since) >= launcher->deadline)
            return rank;
    }
    return launcher->size;
}

/* Warn once if a worker's phase lasts longer than --deadline and probably delays another worker. */
static void warn_long_phase(struct launcher *launcher)
{
    static const char *const what[][2] = {
        [JOB_PRINTS] = {"its output has not been read", "scroll the pager, or press Ctrl-Q after Ctrl-S"},
        [JOB_FILES] = {"has been writing or reading files", "check whether the disk is slow"},
        [JOB_DATA] = {"has been reading the data", "check whether the disk is slow"},
        [JOB_COMPUTES_ALONE] = {"has been computing alone", "let it finish, or check whether its host is busy"}};
    const int rank = first_unchanged(launcher, true);
    const bool warned = launcher->has_warned;
    struct text text = {.length = 0};
    launcher->has_warned = rank < launcher->size && first_unchanged(launcher, false) < launcher->size;
    if (warned || !launcher->has_warned || launcher->note == nullptr)
        return;
    const struct member *member = &launcher->members[rank];
    const char *const *words = what[phase_of(member)];
    text_addf(&text, "rank %s on %s: %s for %.3g s, so other workers are waiting: %s",
              rank_name(launcher->names, rank).text, member->host, words[0], seconds_since(member->since), words[1]);
    launcher->note(launcher->note_context, text_string(&text));
    text_release(&text);
}

void heartbeat_check(struct launcher *launcher)
{
    const int most = control_missed_beats_most(beat_ms(launcher));
    finish_diagnosis(launcher);
    if (!deadline_passed(launcher->beat_due))
        return;
    launcher->beat_due = launcher->verdict.certainty == VERDICT_NONE ? deadline_after(beat_seconds(launcher)) : NEVER;
    for (int i = 0; i < launcher->size && launcher->verdict.certainty == VERDICT_NONE; i++) {
        const struct member *member = &launcher->members[i];
        if (!is_active(member) || member->missed_beats < most)
            continue;
        verdict_set(launcher, VERDICT_FINAL, STATUS_TIMEOUT, i, 1,
                    "rank %s on %s: no heartbeat for %.3g s; it is stopped or unreachable",
                    rank_name(launcher->names, i).text, member->host, most * beat_seconds(launcher));
    }
    if (launcher->verdict.certainty != VERDICT_NONE)
        return;
    ask(launcher, false);
    warn_long_phase(launcher);
}
