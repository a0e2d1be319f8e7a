/* metrics.h - the output folder, the per-step log metrics.jsonl, and the totals of a run.
 *
 * Losses and times are means over the workers; bytes are the maximum. Rows are gathered about once a second to keep
 * the cost low. With gossip, gathers are at least 16 steps apart, because they synchronise the workers.
 *
 * No time includes a suspension. A worker's clock skips its own (base/suspension.h), and a gather removes the time for
 * which it has waited for a suspended peer.
 *
 * A checkpoint stores the totals, the step times (8 bytes each), and the length and checksum of metrics.jsonl. A
 * resumed run truncates the log to that length, so that no step appears twice. */
#ifndef CHORALE_NN_TRAIN_METRICS_H
#define CHORALE_NN_TRAIN_METRICS_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "base/formats/json.h"
#include "base/memory.h"
#include "base/text.h"
#include "comm/bootstrap/job.h"

/* --add-times keeps the original log under this name, because checkpoints hold its checksum. */
#define METRICS_ORIGINAL "metrics.original.jsonl"

/* Create the folder `out`, or a new results/train-DATE-N if `out` is NULL. Fails if another run is using the folder. A
 * folder with an earlier run's files requires `resume`. *log receives metrics.jsonl, open and locked. The caller must
 * close *log, even after a failure. */
enum status run_folder(const char *out, bool resume, struct text *folder, FILE **log);
/* Like run_folder(), for a worker that has become rank 0 of a running job. */
enum status run_folder_take_over(const char *folder, FILE **log);
const char *run_folder_file(const char *folder, const char *name, struct text *path); /* stored in `path` */
bool run_folder_has(const char *folder, const char *name); /* true if the file exists and is not empty */
/* Write failure.json. Several workers or threads may call this at once, and the last one wins. Errors are ignored,
 * because the caller reports the divergence, which matters more. */
void run_folder_mark_diverged(const char *folder, uint64_t step);

/* The metrics of one step. Checkpoints store the fields that metrics_mark.c lists. */
struct step_row {
    double loss;
    double step_s, compute_s, comm_s, exposed_s; /* see docs/training.md */
    double bytes;                                /* payload sent */
    double images;                               /* summed over the workers when rows are gathered */
    double epoch, rate;
    double suspended_s; /* this worker's suspensions during the step, which its times leave out */
    double sigterm;     /* 1 if the worker has received SIGTERM */
    struct step_accuracy {
        double top1, top5, top1_average, top5_average; /* NAN if not evaluated */
        double top1_worst, consensus, consensus_worst;
        double top1_ema, top5_ema;
    } accuracy;
};

struct metrics_request {
    struct job *job;
    struct region *memory;            /* owns the metrics */
    FILE *log;                        /* borrowed; NULL except on rank 0 */
    bool lockstep;                    /* every step synchronises all workers, unlike in gossip */
    uint64_t timed_from;              /* first step that counts towards times */
    uint64_t origin;                  /* first step with the present worker count */
    bool counts_bytes;                /* false for an external library */
    const struct metrics_mark *saved; /* the point to resume from, or NULL */
    const double *saved_times;        /* the durations of the timed steps up to that point */
    size_t saved_time_count;
    const char *saved_folder; /* folder of the earlier metrics.jsonl */
};

constexpr int METRICS_LOSSES = 20;

/* Totals over all workers. Checkpoints store the fields that metrics_mark.c lists. */
struct metrics_totals {
    double steps;
    double first[METRICS_LOSSES]; /* losses of the first steps */
    double last[METRICS_LOSSES];  /* ring buffer of the latest losses, indexed by step */
    double timed_from;            /* first step included in the sums below */
    double timed;                 /* number of steps in the sums */
    double images, step_s, compute_s, comm_s, exposed_s;
    /* Bytes include the untimed steps. Skipping them would bias the mean of a method that sends only in some steps. */
    double bytes, byte_steps; /* the sum of each step's maximum since request.origin, and the number of these steps */
    double sent;              /* bytes of the whole run, as a mean over the workers */
};

/* A point to which the metrics can roll back. */
struct metrics_mark {
    struct metrics_totals totals;
    double lines_bytes, lines_crc32; /* length and checksum of metrics.jsonl */
    double unwritten;                /* 1 if `latest` is not in the log yet */
    struct step_row latest;
};

struct metrics;

/* Sets *lost_lines if a resumed run cannot recover the earlier lines of metrics.jsonl. */
enum status metrics_open(const struct metrics_request *request, struct metrics **metrics, bool *lost_lines);

/* Record the metrics of one step. All workers must call this function, because it periodically gathers their rows. */
enum status metrics_add(struct metrics *metrics, const struct step_row *row);
/* Record a step without a collective. `row` combines all workers, and `sent` is the mean of their bytes. */
enum status metrics_add_combined(struct metrics *metrics, struct step_row row, double sent);
/* The same for a step of replicas, which has no times. */
enum status metrics_add_untimed(struct metrics *metrics, struct step_row row, double sent);
/* Collective. Gather and log the pending rows. Hold back the last row, so that evaluation can add its accuracy. */
enum status metrics_gather(struct metrics *metrics);
/* Collective. Gather and write all rows. `accuracy` belongs to the last row and may be NULL. */
enum status metrics_flush(struct metrics *metrics, const struct step_accuracy *accuracy);
/* Leave blanks for the consensus distance in the line of `step`, which must be the latest row that was added. */
enum status metrics_await_consensus(struct metrics *metrics, uint64_t step);
/* Collective. Fill in the oldest such blanks. No line moves, so a program can follow the log meanwhile. Fill in all
 * before taking a mark. A log that is a pipe keeps its blanks. */
enum status metrics_add_consensus(struct metrics *metrics, double mean, double worst);
/* Collective. Count the bytes that this worker sent after the last step. */
enum status metrics_add_final(struct metrics *metrics, double bytes);

/* The totals cover the gathered rows and are equal on all workers. In a live run, only rank 0 has rows. */
const struct metrics_totals *metrics_totals(const struct metrics *metrics);
bool metrics_saw_sigterm(const struct metrics *metrics); /* in any of the gathered rows */
/* Return the durations of the timed steps in seconds, ascending. The array is valid until the next gather. */
const double *metrics_sorted_times(struct metrics *metrics, size_t *count);

/* Collective. Gather the pending rows, and give all workers rank 0's mark. It can serve as request.saved. */
enum status metrics_mark(struct metrics *metrics, struct metrics_mark *mark);
/* Sync metrics.jsonl to disk, and return the state for a checkpoint. *times is valid until the next gather. */
enum status metrics_save(struct metrics *metrics, struct metrics_mark *mark, const double **times, size_t *count);

/* Return one field of a mark as a new JSON number, or as an array if it has several values. NULL if out of memory. */
json_t *metrics_field_json(const double *values, size_t count);
/* Return a mark as a new JSON object with named fields, or NULL if out of memory. */
json_t *metrics_mark_json(const struct metrics_mark *mark);
/* Read such an object. Returns false unless it is a possible mark after `steps` steps. */
bool metrics_mark_parse(const json_t *object, uint64_t steps, struct metrics_mark *mark);

#endif
