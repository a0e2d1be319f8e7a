/* matchmaker_rows.h - adds up the workers' reports for each step of a live run.
 *
 * With n workers, step k lasts from the start of pass number k x n to the start of pass number (k + 1) x n. It gets the
 * reports of the passes and meetings that begin in that time. Only the steps that have not been taken need memory.
 * Times are in seconds. One thread may take rows while another one calls the other functions. */
#ifndef CHORALE_COMM_TRAINING_MATCHMAKER_ROWS_H
#define CHORALE_COMM_TRAINING_MATCHMAKER_ROWS_H

#include "comm/training/matchmaker_wire.h"

/* All values but `step_s` are means over the passes. */
struct matchmaker_row {
    double step_s;
    double loss, compute_s, waited_s;
    double meeting_s, bytes;
};

struct matchmaker_rows;

enum status matchmaker_rows_create(int workers, uint64_t first_step, struct matchmaker_rows **rows) MUST_CHECK;
void matchmaker_rows_destroy(struct matchmaker_rows *rows); /* accepts NULL */

/* A pass or a meeting begins. Its members' reports belong to *step. */
enum status matchmaker_rows_begin(struct matchmaker_rows *rows, const struct meetings_entry *entry,
                                  uint64_t *step) MUST_CHECK;
void matchmaker_rows_report(struct matchmaker_rows *rows, uint64_t step, const struct matchmaker_report *report);
/* End the latest step at a pause. */
void matchmaker_rows_pause(struct matchmaker_rows *rows, double end_s);
/* Get the oldest step. Returns false if it is not complete yet. */
bool matchmaker_rows_take(struct matchmaker_rows *rows, struct matchmaker_row *row);

#endif
