/* meetings_file.c - writes and reads meetings.txt. The file holds only decisions; meetings_add() derives the rest.
 *
 * A header line gives the format's version, and each further line is an event. Times are in seconds, without the pauses
 * for evaluations and checkpoints. Ranks are listed in ascending order.
 *
 *   chorale-meetings-1 METHOD WORKERS STEPS            a simulated run
 *   chorale-meetings-2 METHOD WORKERS STEPS THREADS    a run on real workers; 0 if their thread counts differ
 *   chorale-meetings-3 METHOD WORKERS STEPS THREADS    the same with --tolerate
 *   pass TIME RANK                     a forward and backward pass
 *   acts TIME COUNT RANK               the worker's next COUNT updates and sums
 *   meet TIME BYTES RANK ~RANK ...     an exchange; ~ marks a partner that was not waiting for one
 *   die TIME RANK                      the worker fails
 *   join TIME BYTES SOURCE RANK RANK   of the two ranks, the one that is not SOURCE becomes a copy of SOURCE
 *   finish                             the method's operations after the last step follow
 *   end TIME
 *
 * In versions 1 and 2, an exchange is listed when it begins. In version 3, it is listed once all its workers have
 * completed it, a worker can also fail after `finish`, and a quorum without a `count` follows the number of living
 * workers. Each worker of a replay holds the whole file in memory, at about 400 bytes per pass. */
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/meetings.h"
#include "algos/spec_upgrade.h"
#include "base/lines.h"

#define STEM "chorale-meetings-"
#define SIMULATED_MAGIC STEM "1"
#define LIVE_MAGIC STEM "2"     /* its first line also has the threads */
#define TOLERANT_MAGIC STEM "3" /* the same for a tolerant plan */
#define MOST_BYTES (1LL << 62)  /* of a whole list */
#define BLANKS " \t\r"
enum { NEWEST_VERSION = 3, MOST_THREADS = 4096 };

static const char *const kind_names[] = {[ENTRY_PASS] = "pass",
                                         [ENTRY_ACTS] = "acts",
                                         [ENTRY_MEETING] = "meet",
                                         [ENTRY_DEATH] = "die",
                                         [ENTRY_JOIN] = "join"};

static bool has_bytes(const struct meetings_entry *entry)
{
    return entry->kind == ENTRY_MEETING || entry->kind == ENTRY_JOIN;
}

/* ---- writing ---- */

static void write_time(const struct meetings *list, double time_s, struct text *text)
{
    if (list->live)
        text_add_fixed(text, time_s, 6);
    else
        text_add_real(text, time_s, 17);
}

void meetings_text_entry(const struct meetings *list, const struct meetings_entry *entry, struct text *text)
{
    text_addf(text, "%s ", kind_names[entry->kind]);
    write_time(list, entry->time_s, text);
    if (entry->kind == ENTRY_ACTS)
        text_addf(text, " %d", entry->acts);
    if (has_bytes(entry))
        text_addf(text, " %llu", (unsigned long long)entry->bytes);
    if (entry->kind == ENTRY_JOIN)
        text_addf(text, " %d", entry->source);
    for (int i = 0; i < entry->members; i++)
        text_addf(text, " %s%d", entry->member[i].visited ? "~" : "", entry->member[i].rank);
    text_add(text, "\n");
}

void meetings_text_head(const struct meetings *list, struct text *text)
{
    const char *live_magic = list->tolerant ? TOLERANT_MAGIC : LIVE_MAGIC;
    text_addf(text, "%s %s %d %llu", list->live ? live_magic : SIMULATED_MAGIC, list->method, list->workers,
              (unsigned long long)list->steps);
    if (list->live)
        text_addf(text, " %d", list->threads);
    text_add(text, "\n");
}

void meetings_text_finish(struct text *text)
{
    text_add(text, "finish\n");
}

void meetings_text_end(const struct meetings *list, struct text *text)
{
    text_add(text, "end ");
    write_time(list, list->end_s, text);
    text_add(text, "\n");
}

void meetings_text(const struct meetings *list, struct text *text)
{
    meetings_text_head(list, text);
    for (size_t i = 0; i < list->finish_at; i++)
        meetings_text_entry(list, &list->entry[i], text);
    meetings_text_finish(text);
    for (size_t i = list->finish_at; i < list->entries; i++)
        meetings_text_entry(list, &list->entry[i], text);
    meetings_text_end(list, text);
}

/* ---- reading ---- */

struct list_reader {
    struct method_plan *plan;
    struct meetings *list;
    struct meeting_member *member; /* room for all workers */
    char *lines, *words;           /* the rest of the file, and of the current line */
    size_t line;
    long long bytes; /* the sum over all entries so far */
    bool ended;
};

/* Only the `end` line counts without its newline, so a file that is cut within another line is truncated. */
static bool next_line(struct list_reader *reader)
{
    char *end = reader->lines + strcspn(reader->lines, "\n");
    const char *word = reader->lines + strspn(reader->lines, BLANKS);
    if (*end == '\0' && (strncmp(word, "end", 3) != 0 || word[3 + strspn(word + 3, BLANKS)] == '\0'))
        return false;
    reader->words = reader->lines;
    reader->lines = end + (*end != '\0');
    *end = '\0';
    reader->line++;
    return true;
}

/* Returns "" at the end of the line. */
static const char *next_word(struct list_reader *reader)
{
    char *word = reader->words + strspn(reader->words, BLANKS);
    reader->words = word + strcspn(word, BLANKS);
    if (*reader->words != '\0')
        *reader->words++ = '\0';
    return word;
}

static enum status read_count(const char *word, long long most, long long *count)
{
    if (parse_int(word, count) < 0 || *count < 0 || *count > most)
        return fail(STATUS_USAGE, "\"%.40s\" is not a number from 0 to %lld", word, most);
    return STATUS_OK;
}

static enum status read_entry(struct list_reader *reader, enum entry_kind kind)
{
    struct meetings_entry entry = {.kind = kind, .member = reader->member};
    const int workers = reader->plan->layout.workers;
    long long acts = 0, bytes = 0, source = 0, rank = 0;
    TRY(parse_real(next_word(reader), &entry.time_s));
    if (kind == ENTRY_ACTS)
        TRY(read_count(next_word(reader), MAX_ACTS, &acts));
    if (has_bytes(&entry))
        TRY(read_count(next_word(reader), MOST_BYTES - reader->bytes, &bytes));
    reader->bytes += bytes;
    if (kind == ENTRY_JOIN)
        TRY(read_count(next_word(reader), workers - 1, &source));
    for (const char *word = next_word(reader); word[0] != '\0'; word = next_word(reader)) {
        const bool visited = kind == ENTRY_MEETING && word[0] == '~';
        if (entry.members == workers)
            return fail(STATUS_USAGE, "the event has more members than the run has workers");
        TRY(read_count(word + visited, workers - 1, &rank));
        reader->member[entry.members++] = (struct meeting_member){.rank = (int)rank, .visited = visited};
    }
    entry.acts = (int)acts;
    entry.bytes = (uint64_t)bytes;
    entry.source = (int)source;
    return meetings_add(reader->list, reader->plan, entry);
}

static enum status read_line(struct list_reader *reader)
{
    const char *word = next_word(reader);
    double end_s = 0;
    for (enum entry_kind kind = ENTRY_PASS; kind <= ENTRY_JOIN; kind++)
        if (strcmp(word, kind_names[kind]) == 0)
            return read_entry(reader, kind);
    if (strcmp(word, "finish") == 0)
        return meetings_finish(reader->list, reader->plan);
    if (strcmp(word, "end") != 0)
        return fail(STATUS_USAGE, "\"%.40s\" is not a kind of event", word);
    if (reader->lines[strspn(reader->lines, BLANKS "\n")] != '\0')
        return fail(STATUS_USAGE, "text follows the end of the list");
    reader->ended = true;
    TRY(parse_real(next_word(reader), &end_s));
    return meetings_end(reader->list, end_s);
}

int meetings_threads(const char *line)
{
    const char *word = strstr(line, LIVE_MAGIC); /* a byte order mark can precede it */
    if (word == nullptr)
        word = strstr(line, TOLERANT_MAGIC);
    for (int skipped = 0; word != nullptr && skipped < 4; skipped++) {
        word += strcspn(word, BLANKS);
        word += strspn(word, BLANKS);
    }
    const long threads = word != nullptr ? strtol(word, nullptr, 10) : 1;
    return threads >= 0 && threads <= MOST_THREADS ? (int)threads : 1;
}

#define OTHER_METHOD "the list was made for another method: use --allreduce=%s"

/* A list of this version names a resolved method, which the upgrade leaves as it is. */
static enum status check_method(const char *ours, const char *stored)
{
    struct text upgraded = {};
    const char *method = spec_resumed(SPEC_OF_0_8_0, stored, &upgraded) >= 0 ? text_string(&upgraded) : stored;
    enum status status = STATUS_OK;
    if (strcmp(method, ours) != 0)
        status = fail(STATUS_USAGE, OTHER_METHOD, method);
    text_release(&upgraded);
    return status;
}

static enum status read_head(struct list_reader *reader, uint64_t wanted_steps)
{
    long long workers = 0, steps = 0, threads = 1;
    const char *magic = next_line(reader) ? next_word(reader) : "";
    const bool tolerant = strcmp(magic, TOLERANT_MAGIC) == 0;
    const bool live = tolerant || strcmp(magic, LIVE_MAGIC) == 0;
    if (strncmp(magic, STEM, strlen(STEM)) == 0 && strtol(magic + strlen(STEM), nullptr, 10) > NEWEST_VERSION)
        return fail(STATUS_USAGE,
                    "the list was written by a newer chorale (%.40s, this one reads up to " TOLERANT_MAGIC
                    "): update chorale",
                    magic);
    if (!live && strcmp(magic, SIMULATED_MAGIC) != 0)
        return fail(STATUS_USAGE, "the file is not a list of events: use the meetings.txt of an asynchronous run");
    const char *method = next_word(reader);
    TRY(read_count(next_word(reader), INT_MAX, &workers));
    TRY(read_count(next_word(reader), LLONG_MAX, &steps));
    if (live)
        TRY(read_count(next_word(reader), MOST_THREADS, &threads));
    if (reader->plan->gathering == nullptr)
        return fail(STATUS_USAGE, OTHER_METHOD, method);
    if (tolerant)
        plan_tolerate(reader->plan);
    TRY(meetings_create(reader->plan, (uint64_t)steps, &reader->list));
    TRY(check_method(reader->list->method, method));
    reader->list->live = live;
    reader->list->threads = (int)threads;
    if (workers != reader->list->workers)
        return fail(STATUS_USAGE, "the list was made for %lld workers, not %d: use -n %lld", workers,
                    reader->list->workers, workers);
    if (wanted_steps > 0 && (uint64_t)steps != wanted_steps)
        return fail(STATUS_USAGE, "the list was made for %lld steps, not %llu: use --steps=%lld", steps,
                    (unsigned long long)wanted_steps, steps);
    return STATUS_OK;
}

static enum status read_list(struct list_reader *reader, uint64_t steps)
{
    TRY(NEW(reader->member, (size_t)reader->plan->layout.workers));
    TRY(read_head(reader, steps));
    while (!reader->ended) {
        if (!next_line(reader))
            return fail(STATUS_USAGE, "the list is truncated after line %zu: copy it again, or complete its run",
                        reader->line);
        const enum status status = read_line(reader);
        if (status < 0)
            return fail_context(status == STATUS_FORMAT ? STATUS_USAGE : status, "line %zu", reader->line);
        if (next_word(reader)[0] != '\0')
            return fail(STATUS_USAGE, "line %zu has too many words: copy or simulate the list again", reader->line);
    }
    return STATUS_OK;
}

enum status meetings_parse(const char *text, const char *name, struct method_plan *plan, uint64_t steps,
                           struct meetings **list)
{
    char *copy;
    *list = nullptr;
    TRY(memory_string(&copy, text));
    lines_mend_ends(copy);
    struct list_reader reader = {.plan = plan, .lines = copy};
    const enum status status = read_list(&reader, steps);
    free(reader.member);
    free(copy);
    if (status < 0) {
        meetings_destroy(reader.list);
        return fail_context(status, "%s", name);
    }
    *list = reader.list;
    return STATUS_OK;
}
