/* matchmaker_rows.h - adds up the workers' reports for each step of a live run.
 *
 * With n workers, step k lasts from the start of pass number k x n to the start of pass number (k + 1) x n. It gets the
 * reports of the passes and meetings that begin in that time. Only the steps that have not been taken need memory.
 * Times are in seconds. One thread may take rows while another one calls the other functions. */
#ifndef CHORALE_COMM_LIVE_MATCHMAKER_ROWS_H
#define CHORALE_COMM_LIVE_MATCHMAKER_ROWS_H

#include "comm/live/matchmaker_wire.h"

/* All values but `step_s` are means over the passes. */
struct matchmaker_row {
    double step_s;
    double loss, compute_s, waited_s;
    double meeting_s, bytes;
};

struct matchmaker_rows;

enum status matchmaker_rows_create(int workers, uint64_t first_step, struct matchmaker_rows **rows);
void matchmaker_rows_destroy(struct matchmaker_rows *rows); /* accepts NULL */

/* A pass or a meeting begins. Its members' reports belong to *step. */
enum status matchmaker_rows_begin(struct matchmaker_rows *rows, const struct meetings_entry *entry, uint64_t *step);
void matchmaker_rows_report(struct matchmaker_rows *rows, uint64_t step, const struct matchmaker_report *report);
/* A pass of this step will never be reported. The step's means then cover its other passes. */
void matchmaker_rows_lose(struct matchmaker_rows *rows, uint64_t step);
/* Add a meeting that has ended to the latest step, if there is one. The values are sums over its members. */
void matchmaker_rows_add_meeting(struct matchmaker_rows *rows, double busy_s, uint64_t bytes);
/* End the latest step at a pause. */
void matchmaker_rows_pause(struct matchmaker_rows *rows, double end_s);
/* Get the oldest step. Returns false if it is not complete yet. */
bool matchmaker_rows_take(struct matchmaker_rows *rows, struct matchmaker_row *row);

/* A tolerant run may have to write its rows again. After this call, rows stay until the next one, even if they have been
 * taken. All earlier rows are dropped, and `first_step` is the next to begin. */
void matchmaker_rows_keep_from(struct matchmaker_rows *rows, uint64_t first_step);
void matchmaker_rows_rewind(struct matchmaker_rows *rows); /* let all kept rows be taken again */
/* Append the kept rows in this host's byte order, or replace them by such bytes. No other thread may use the rows. */
void matchmaker_rows_save(const struct matchmaker_rows *rows, struct text *bytes);
enum status matchmaker_rows_load(struct matchmaker_rows *rows, uint64_t first_step, const char *bytes, size_t length);

#endif
