/* matchmaker_rows.c - see matchmaker_rows.h. */
#include "comm/live/matchmaker_rows.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

struct open_row {
    struct matchmaker_row means;
    double begin_s;
    int unreported, lost;
    bool ended;
};

struct matchmaker_rows {
    int workers;
    pthread_mutex_t lock; /* guards the fields below */
    uint64_t first_step;  /* the step of row[0] */
    struct open_row *row;
    size_t count, capacity;
    bool keeps;
    size_t taken; /* of the kept rows */
};

enum status matchmaker_rows_create(int workers, uint64_t first_step, struct matchmaker_rows **rows)
{
    TRY(NEW(*rows, 1));
    (*rows)->workers = workers;
    (*rows)->first_step = first_step;
    pthread_mutex_init(&(*rows)->lock, nullptr);
    return STATUS_OK;
}

void matchmaker_rows_destroy(struct matchmaker_rows *rows)
{
    if (rows == nullptr)
        return;
    pthread_mutex_destroy(&rows->lock);
    free(rows->row);
    free(rows);
}

static bool has_running_row(const struct matchmaker_rows *rows)
{
    return rows->count > 0 && !rows->row[rows->count - 1].ended;
}

static void end_running_row(struct matchmaker_rows *rows, double end_s)
{
    if (!has_running_row(rows))
        return;
    struct open_row *row = &rows->row[rows->count - 1];
    row->means.step_s = end_s - row->begin_s;
    row->ended = true;
}

static enum status begin_locked(struct matchmaker_rows *rows, const struct meetings_entry *entry, uint64_t *step)
{
    if (entry->kind == ENTRY_PASS && entry->passes % (uint64_t)rows->workers == 0) {
        end_running_row(rows, entry->time_s);
        TRY(GROW(rows->row, rows->capacity, rows->count + 1));
        rows->row[rows->count++] = (struct open_row){.begin_s = entry->time_s};
    }
    if (!has_running_row(rows)) /* A repeat of the list would hold this meeting before the pause. */
        return fail(STATUS_FORMAT, "an exchange follows a pause, but a pass must come first: start a new run");
    rows->row[rows->count - 1].unreported += entry->members;
    *step = rows->first_step + rows->count - 1;
    return STATUS_OK;
}

enum status matchmaker_rows_begin(struct matchmaker_rows *rows, const struct meetings_entry *entry, uint64_t *step)
{
    pthread_mutex_lock(&rows->lock);
    const enum status status = begin_locked(rows, entry, step);
    pthread_mutex_unlock(&rows->lock);
    return status;
}

void matchmaker_rows_report(struct matchmaker_rows *rows, uint64_t step, const struct matchmaker_report *report)
{
    pthread_mutex_lock(&rows->lock);
    struct open_row *row = &rows->row[step - rows->first_step];
    if (report->kind == ENTRY_PASS) {
        row->means.loss += report->loss / rows->workers;
        row->means.compute_s += report->busy_s / rows->workers;
        row->means.waited_s += report->waited_s / rows->workers;
    } else {
        row->means.meeting_s += report->busy_s / rows->workers;
        row->means.bytes += (double)report->bytes / rows->workers;
    }
    row->unreported--;
    pthread_mutex_unlock(&rows->lock);
}

void matchmaker_rows_lose(struct matchmaker_rows *rows, uint64_t step)
{
    pthread_mutex_lock(&rows->lock);
    rows->row[step - rows->first_step].unreported--;
    rows->row[step - rows->first_step].lost++;
    pthread_mutex_unlock(&rows->lock);
}

void matchmaker_rows_add_meeting(struct matchmaker_rows *rows, double busy_s, uint64_t bytes)
{
    pthread_mutex_lock(&rows->lock);
    if (rows->count > 0) {
        rows->row[rows->count - 1].means.meeting_s += busy_s / rows->workers;
        rows->row[rows->count - 1].means.bytes += (double)bytes / rows->workers;
    }
    pthread_mutex_unlock(&rows->lock);
}

void matchmaker_rows_pause(struct matchmaker_rows *rows, double end_s)
{
    pthread_mutex_lock(&rows->lock);
    end_running_row(rows, end_s);
    pthread_mutex_unlock(&rows->lock);
}

static struct matchmaker_row means_of(const struct open_row *row, int workers)
{
    struct matchmaker_row means = row->means;
    const double factor = (double)workers / (workers - row->lost);
    means.loss *= factor;
    means.compute_s *= factor;
    means.waited_s *= factor;
    return means;
}

bool matchmaker_rows_take(struct matchmaker_rows *rows, struct matchmaker_row *row)
{
    pthread_mutex_lock(&rows->lock);
    const struct open_row *next = rows->taken < rows->count ? &rows->row[rows->taken] : nullptr;
    const bool is_complete = next != nullptr && next->ended && next->unreported == 0;
    if (is_complete)
        *row = means_of(next, rows->workers);
    if (is_complete && rows->keeps) {
        rows->taken++;
    } else if (is_complete) {
        rows->first_step++;
        rows->count--;
        memmove(rows->row, rows->row + 1, rows->count * sizeof *rows->row);
    }
    pthread_mutex_unlock(&rows->lock);
    return is_complete;
}

void matchmaker_rows_keep_from(struct matchmaker_rows *rows, uint64_t first_step)
{
    pthread_mutex_lock(&rows->lock);
    rows->keeps = true;
    rows->first_step = first_step;
    rows->count = rows->taken = 0;
    pthread_mutex_unlock(&rows->lock);
}

void matchmaker_rows_rewind(struct matchmaker_rows *rows)
{
    pthread_mutex_lock(&rows->lock);
    rows->taken = 0;
    pthread_mutex_unlock(&rows->lock);
}

void matchmaker_rows_save(const struct matchmaker_rows *rows, struct text *bytes)
{
    if (rows->count > 0)
        text_add_bytes(bytes, (const char *)rows->row, rows->count * sizeof *rows->row);
}

enum status matchmaker_rows_load(struct matchmaker_rows *rows, uint64_t first_step, const char *bytes, size_t length)
{
    const size_t count = length / sizeof *rows->row;
    matchmaker_rows_keep_from(rows, first_step);
    TRY(GROW(rows->row, rows->capacity, count + 1));
    memcpy(rows->row, bytes, count * sizeof *rows->row);
    rows->count = count;
    return STATUS_OK;
}
