/* nccl_algo.c - see nccl_algo.h. */
#include "sim/logs/nccl_algo.h"

#include <stdio.h>
#include <string.h>

#define VARIABLE "NCCL_ALGO"
#define DEFAULT_LIBRARY "nccl"

constexpr int VALUE_SIZE = 24; /* This holds the longest value that we know, "allreduce:collnetdirect". */

struct nccl_algo nccl_algo_default(void)
{
    return (struct nccl_algo){.library = DEFAULT_LIBRARY};
}

/* NCCL prints "NCCL INFO NCCL_ALGO set by environment to Ring". */
static bool is_debug_line(const struct log_line *line)
{
    return log_has(line, "INFO") && log_has(line, "environment");
}

static bool is_commented_export(const struct log_line *line)
{
    return line->word[0][0] == '#' && log_has(line, "export");
}

/* Return the text that begins with the value, or NULL if the line only mentions the variable. Word `at` has its name. */
static const char *find_value(const struct log_line *line, int at)
{
    const char *after_name = strstr(line->word[at], VARIABLE) + strlen(VARIABLE);
    if (is_debug_line(line))
        return line->word[line->words - 1];

    const bool has_spaced_equals = at + 2 < line->words && strcmp(line->word[at + 1], "=") == 0;
    if (has_spaced_equals)
        return line->word[at + 2];

    const bool has_colon = at + 1 < line->words && strcmp(after_name, ":") == 0;
    if (has_colon)
        return line->word[at + 1];

    const bool has_equals = after_name[0] == '=';
    if (has_equals || log_has(line, "unset"))
        return after_name;
    return nullptr;
}

/* Copy a value without the quotes and the punctuation around it. */
static void copy_bare_value(const char *text, char *value, size_t size)
{
    const char *start = text + strspn(text, "=\"'");
    const int length = (int)strcspn(start, "\"'.;)");
    (void)snprintf(value, size, "%.*s", length, start);
}

void nccl_algo_read(struct nccl_algo *algo, const struct log_line *line)
{
    const int at = log_find(line, VARIABLE);
    if (at < 0 || is_commented_export(line))
        return;
    const char *text = find_value(line, at);
    if (text == nullptr)
        return;

    char value[VALUE_SIZE];
    copy_bare_value(text, value, sizeof value);
    const char *library = measured_forced(value);

    /* A script that is printed before its output names several values, and does not show which run has which. */
    const bool from_nccl = is_debug_line(line);
    const bool differs = strcmp(library, algo->library) != 0;
    const bool is_ambiguous = algo->awaits_row && differs && !from_nccl;
    algo->library = is_ambiguous ? DEFAULT_LIBRARY : library;
    if (value[0] != '\0')
        algo->awaits_row = true;

    const bool in_command = log_has(line, "_perf"); /* The programs have names such as all_reduce_perf. */
    algo->for_one_run = from_nccl || in_command;
}

void nccl_algo_note_row(struct nccl_algo *algo)
{
    algo->awaits_row = false;
}

void nccl_algo_note_boundary(struct nccl_algo *algo, bool is_summary)
{
    const bool run_is_over = is_summary || !algo->awaits_row;
    if (algo->for_one_run && run_is_over)
        algo->library = DEFAULT_LIBRARY;
}
