/* readers.h - the readers behind measurements.h. Each appends nothing if the text is not of its kind. */
#ifndef CHORALE_SIM_LOGS_READERS_H
#define CHORALE_SIM_LOGS_READERS_H

#include "base/formats/json.h"
#include "sim/logs/measurements.h"

constexpr int LOG_WORDS = 48;

/* One line of a log, without the labels that launchers add. Start with {.next = text}, and release `storage`. */
struct log_line {
    const char *next;
    struct text storage;
    char *word[LOG_WORDS];
    int words;
    bool ended; /* by a newline; the last line of a cut file has none */
};

/* Advance the line and list->at. Returns false at the end of the text. */
bool log_next(struct log_line *line, struct measurements *list);
/* Return the index of the first word that contains `part`, or -1. */
int log_find(const struct log_line *line, const char *part);
static inline bool log_has(const struct log_line *line, const char *part)
{
    return log_find(line, part) >= 0;
}
/* Return the value of a word, or NaN if it is no finite number. */
double log_number(const char *word);
bool log_is_type(const char *word); /* of the elements, as nccl-tests prints it */

/* Append a row, or count it as skipped if it lacks bytes or a positive time. */
enum status measurements_add(struct measurements *list, const char *allreduce, double bytes, struct measurement row);
enum status measurements_skip(struct measurements *list, enum skip reason, size_t rows); /* always STATUS_OK */
enum status measurements_failed(struct measurements *list); /* reports a failed check at list->at */

constexpr double ALGBW_LEAST = 0.1; /* GB/s; with two decimals, a smaller bandwidth is too coarse to give the time */

void nccl_json_as_log(const char *text, struct text *log);
enum status read_nccl_tests(struct log_line *line, struct measurements *list);
enum status read_printed_tables(struct log_line *line, struct measurements *list);
enum status read_time_table(const char *text, struct measurements *list);
/* Interpret one row of any table. Its members are named as in the table's heading. */
enum status read_record(const json_t *row, const char *tool, struct measurements *list);

#endif
