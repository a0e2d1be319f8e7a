/* measurements.c - splits a log into words, and tries each reader. */
#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "sim/logs/readers.h"

#define BYTES_MOST 0x1p46
#define SECONDS_LEAST 1e-9
#define SECONDS_MOST 1e6

/* Return the length of a colour code, or of a label such as "[1,0]<stdout>:". Open MPI puts one before each write, even
 * within a word. */
static size_t noise_at(const char *text)
{
    if (text[0] == '\033' && text[1] == '[') {
        const size_t length = 2 + strspn(text + 2, "0123456789;");
        return length + (isalpha((unsigned char)text[length]) != 0);
    }
    const char *end = text[0] == '[' ? text + 1 + strcspn(text + 1, "[] \n") : text;
    const bool label = strncmp(end, "]<stdout>:", 10) == 0 || strncmp(end, "]<stderr>:", 10) == 0;
    return end > text && label ? (size_t)(end - text) + 10 : 0;
}

/* Labels at the start of a line: "0:" of srun, "[0]" of MPICH, "node1:" of pdsh, or a time stamp. */
static bool is_label(const char *word)
{
    const size_t length = strlen(word);
    return word[length - 1] == ':' || (word[0] == '[' && word[length - 1] == ']') ||
           (length >= 10 && word[4] == '-' && word[7] == '-') || (length >= 8 && word[2] == ':' && word[5] == ':');
}

bool log_next(struct log_line *line)
{
    const char *at = line->next;
    if (*at == '\0')
        return false;
    text_clear(&line->storage);
    while (*at != '\0' && *at != '\n' && *at != '\r') {
        const size_t noise = noise_at(at), length = noise > 0 ? noise : 1 + strcspn(at + 1, "[\033\r\n");
        if (noise == 0)
            text_add_bytes(&line->storage, at, length);
        at += length;
    }
    line->ended = *at != '\0';
    line->next = at + (at[0] == '\r' && at[1] == '\n' ? 2 : line->ended);
    line->number++;
    line->words = 0;
    char *rest = NULL, *word = line->storage.length > 0 ? strtok_r(line->storage.data, " \t", &rest) : NULL;
    for (; word != NULL && line->words < LOG_WORDS; word = strtok_r(NULL, " \t", &rest))
        if (line->words > 0 || !is_label(word))
            line->word[line->words++] = word;
    return true;
}

int log_find(const struct log_line *line, const char *part)
{
    for (int k = 0; k < line->words; k++)
        if (strstr(line->word[k], part) != NULL)
            return k;
    return -1;
}

double log_number(const char *word)
{
    double value = NAN;
    const bool number = strchr("0123456789+-.", word[0]) != NULL && parse_real(word, &value) == STATUS_OK;
    return number && isfinite(value) ? value : (double)NAN;
}

enum status measurements_failed(struct measurements *list, const char *unit, size_t number)
{
    list->failed = true;
    if (list->keep_wrong)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s %zu: the benchmark's check failed with wrong sums: repair the cluster and measure again, or use "
                "the times anyway with --keep-wrong",
                unit, number);
}

static bool is_time(double seconds)
{
    return seconds >= SECONDS_LEAST && seconds <= SECONDS_MOST;
}

enum status measurements_add(struct measurements *list, const char *allreduce, double bytes, struct measurement row)
{
    if (!(bytes >= 1 && bytes <= BYTES_MOST) || !is_time(row.time_s))
        return STATUS_OK;
    if (strlen(allreduce) >= sizeof row.allreduce)
        return fail(STATUS_FORMAT, "the name %.40s... is too long for an algorithm: remove its rows", allreduce);
    (void)snprintf(row.allreduce, sizeof row.allreduce, "%s", allreduce);
    row.bytes = (size_t)bytes;
    row.in_place_s = is_time(row.in_place_s) ? row.in_place_s : (double)NAN;
    TRY(GROW(list->row, list->capacity, list->count + 1));
    list->row[list->count++] = row;
    return STATUS_OK;
}

static enum status read_log(const char *text, enum status (*reader)(struct log_line *, struct measurements *),
                            struct measurements *list)
{
    struct log_line line = {.next = text};
    enum status status = reader(&line, list);
    if (status >= 0)
        status = text_check(&line.storage);
    text_release(&line.storage);
    return status;
}

enum status measurements_parse(const char *text, const char *name, struct measurements *list)
{
    const size_t before = list->count;
    enum status status = read_log(text, read_nccl_tests, list);
    if (status >= 0)
        status = read_log(text, read_mpi_benchmark, list);
    if (status >= 0 && list->count == before)
        status = read_time_table(text, list);
    if (status >= 0 && list->count == before)
        status = fail(
            STATUS_FORMAT,
            "no finished allreduce on several workers was found: pass the output of all_reduce_perf, osu_allreduce, "
            "IMB-MPI1 or chorale bench --json, or a CSV with the columns bytes and time_us");
    return status < 0 ? fail_context(status, "%s", name) : STATUS_OK;
}

void measurements_release(struct measurements *list)
{
    free(list->row);
    *list = (struct measurements){0};
}

double measurement_seconds(const struct measurement *row)
{
    return fmin(row->time_s, row->in_place_s);
}
