/* time_doubts.h - finds the rows of a table of times that may mean something else than their headings say.
 *
 * A doubt that could spoil the fit is an error. Any other becomes a line in the notes of the list. The rows are records of
 * records.h, and must outlive the struct. All state is in the struct, which begins as zeros. */
#ifndef CHORALE_SIM_LOGS_TIME_DOUBTS_H
#define CHORALE_SIM_LOGS_TIME_DOUBTS_H

#include "sim/logs/readers.h"

struct time_doubts {
    const json_t *units;      /* the latest row of units, or NULL */
    size_t units_at;          /* its number, from 1 */
    const char *bare_heading; /* of sizes without a unit, or NULL */
    double largest_bare_size;
    bool noted_prefix;
};

/* Pass each row that has no size. If it holds units, the later rows must agree with them. */
void time_doubts_keep_units(struct time_doubts *doubts, const json_t *row, size_t at);
/* Pass each row in use, with the first of them. Returns STATUS_FORMAT if a row or a column of units gives one of its
 * numbers another value than the heading does, or if the row leaves open what it has measured. */
enum status time_doubts_check(struct time_doubts *doubts, const json_t *first, const json_t *row,
                              struct measurements *list) MUST_CHECK;
/* Call it after the last row. */
void time_doubts_end(const struct time_doubts *doubts, struct measurements *list);

#endif
