/* readers.h - the readers behind measurements.h. Each appends nothing if the text is not of its kind. */
#ifndef CHORALE_SIM_LOGS_READERS_H
#define CHORALE_SIM_LOGS_READERS_H

#include <stdbool.h>

#include "sim/logs/measurements.h"

enum { LOG_WORDS = 48 };

/* One line of a log, without the labels that launchers add. Start with {.next = text}, and release `storage`. */
struct log_line {
    const char *next;
    struct text storage;
    char *word[LOG_WORDS];
    int words, number;
    bool ended; /* by a newline; the last line of a cut file has none */
};

bool log_next(struct log_line *line); /* false at the end of the text */
/* Return the index of the first word that contains `part`, or -1. */
int log_find(const struct log_line *line, const char *part);
/* Return the value of a word, or NaN if it is no finite number. */
double log_number(const char *word);
/* Append a row. Rows without bytes or without a positive time are skipped. */
enum status measurements_add(struct measurements *list, const char *allreduce, double bytes,
                             struct measurement row) MUST_CHECK;
/* Report a failed check in the "line" or "row" `number`. */
enum status measurements_failed(struct measurements *list, const char *unit, size_t number) MUST_CHECK;

enum status read_nccl_tests(struct log_line *line, struct measurements *list) MUST_CHECK;
enum status read_mpi_benchmark(struct log_line *line, struct measurements *list) MUST_CHECK;
enum status read_time_table(const char *text, struct measurements *list) MUST_CHECK;

#endif
