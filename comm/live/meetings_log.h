/* meetings_log.h - meetings.txt while a live run writes it. One thread at a time may use a log.
 *
 * A resumed run keeps the lines that precede its checkpoint, under a new first line, because it can have more steps. */
#ifndef CHORALE_COMM_LIVE_MEETINGS_LOG_H
#define CHORALE_COMM_LIVE_MEETINGS_LOG_H

#include "algos/plan/meetings.h"

/* The length and the hash_bytes() of all lines but the first. */
struct meetings_log_mark {
    uint64_t bytes, hash;
};

struct meetings_log_request {
    const char *path;
    const struct meetings *list;           /* gives the first line */
    const struct meetings_log_mark *saved; /* the point to resume from, or NULL */
    const char *saved_path;                /* the file of the earlier run; may equal `path` */
};

struct meetings_log;

/* Replace the file. If the earlier lines are missing or were changed, the log is lost: it then touches no file. */
enum status meetings_log_open(const struct meetings_log_request *request, struct meetings_log **log);
void meetings_log_close(struct meetings_log *log); /* accepts NULL */

/* Append whole lines. Both functions return STATUS_IO if writing fails. */
enum status meetings_log_add(struct meetings_log *log, const struct text *lines);
/* Sync the file to disk, and return the state for a checkpoint. */
enum status meetings_log_save(const struct meetings_log *log, struct meetings_log_mark *mark);

/* Get the hash_bytes() of the whole file. Returns false if the log is lost. */
bool meetings_log_hash(const struct meetings_log *log, uint64_t *hash);

#endif
