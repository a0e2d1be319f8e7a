/* measurements.h - reads the allreduce times in a benchmark's output.
 *
 * The readers know nccl-tests, rccl-tests, the OSU and Intel MPI benchmarks, all_reduce_bench.py, chorale bench, and
 * tables of sizes and times (docs/calibrate.md). They neither print nor keep state. */
#ifndef CHORALE_SIM_LOGS_MEASUREMENTS_H
#define CHORALE_SIM_LOGS_MEASUREMENTS_H

#include <stddef.h>

#include "base/memory.h"
#include "base/status.h"
#include "base/text.h"
#include "sim/logs/run.h"

struct layout;

enum { MEASURED_WORKERS_MOST = 1 << 20, MEASURED_LIBRARIES = 8 };

/* The specs that stand for a library's times: "nccl", "mpi", and those such as "nccl:algo=ring" for runs that set NCCL_ALGO. */
extern const char *const measured_libraries[MEASURED_LIBRARIES];
const char *measured_library(const char *name); /* the entry of which `name` is a spelling, or NULL */
const char *measured_forced(const char *algo);  /* the entry for a value of NCCL_ALGO; "nccl" if it has none */

/* The reasons to skip a row. */
enum skip {
    SKIP_OTHER,
    SKIP_UNTITLED,
    SKIP_UNREADABLE,
    SKIP_ALONE,
    SKIP_IMPRECISE,
    SKIP_ENCODED,
    SKIP_UNSELECTED,
    SKIPS
};

struct measurement {
    char allreduce[128]; /* one of measured_libraries (RCCL counts as NCCL), or the name of an algorithm */
    char origin[96];     /* the file and its line or row, for messages */
    int workers, nodes;  /* 0 if the file does not tell */
    size_t bytes;
    double time_s, in_place_s;    /* the second is NaN if the file has only one time */
    bool unpaused;                /* The time is the mean of all workers, over calls without a barrier between them. */
    const struct layout *layout;  /* of the job that calibrate itself measures; NULL for a file's row */
    const struct logged_run *run; /* NULL unless the row is of nccl-tests */
};

/* Start with {0}, and call measurements_release() even after a failure. */
struct measurements {
    struct measurement *row;
    size_t count, capacity;
    struct region runs;       /* holds what the rows' `run` points to */
    const char *tool;         /* the kind of the latest file */
    bool takes_headings;      /* the latest file is a table to which `headings` can apply */
    char conditions[96];      /* the device or transport, if a file names it; a description for people */
    char gpu[96];             /* of the latest run that names one */
    char doubtful_sizes[200]; /* a file whose sizes have no unit, and are too small to be surely bytes; or "" */
    bool over_tcp;            /* the latest row that names its transport was measured over TCP */
    double node_bytes_per_s;  /* the nominal rate of a node's interfaces; 0 unless a table has it */
    size_t segment;           /* the segment size in bytes that chorale bench names; 0 for other files */
    bool failed;              /* a check of a benchmark failed */
    const char *select;       /* "COLUMN=VALUE" keeps only such rows of a table; the caller sets it, or leaves NULL */
    const char *headings;     /* as in time_headings.h; the caller sets it, or leaves NULL */
    char decimal;             /* the decimal mark of tables; the caller sets it, or leaves 0 */
    bool keep_wrong;          /* the caller accepts failed checks */
    bool mixes_gpus;          /* the caller accepts runs on different models of GPU */
    struct text notes;        /* one line for each file and reason with skipped rows */

    const char *name, *unit; /* while a file is read: its name, and "line" or "row" */
    size_t at, skipped[SKIPS];
};

/* Append the rows of `text`. Returns STATUS_REFUSED if a check of the benchmark failed, and STATUS_FORMAT if the text
 * has no allreduce times. Messages begin with `name`. */
enum status measurements_parse(const char *text, const char *name, struct measurements *list);
/* Set `conditions` and `over_tcp` from the name of a transport, such as "shm+tcp". `inject` may be NULL. */
void measurements_set_transport(struct measurements *list, const char *transport, const char *inject);
void measurements_release(struct measurements *list);
/* Return the smaller of a row's times. Either one can have spikes. */
double measurement_seconds(const struct measurement *row);
/* Order two rows by their size, and then by measurement_seconds(), as qsort() needs it. */
int measurement_compare(const struct measurement *a, const struct measurement *b);

#endif
