/* bench.h - measurement (bench.c) and output (bench_print.c) of `chorale bench`. */
#ifndef CHORALE_CLI_BENCH_H
#define CHORALE_CLI_BENCH_H

#include <stddef.h>

#include "algos/codec.h"
#include "algos/spec.h"
#include "base/dtype.h"
#include "base/formats/json.h"
#include "cli/worker/worker.h"
#include "sim/invent/bound.h"

enum bench_format { BENCH_NCCL, BENCH_OSU, BENCH_CSV, BENCH_JSON };

constexpr int BENCH_REPEATS_MOST = 20;

struct bench_settings {
    size_t *sizes, size_count; /* the vectors to measure, in bytes */
    size_t end;                /* no size is larger */
    int iterations, warmup, repeats;
    size_t volume; /* bytes; see bench_iterations() */
    enum dtype dtype;
    enum reduce_op op;
    const struct wire_format *wire;
    const char *device;          /* "cuda", or NULL for host memory */
    const char *wire_name;       /* canonical name of `wire`, or the element type if nothing is encoded */
    const char *inject;          /* the --inject option (injected delays or faults) in canonical form, or NULL */
    bool out_of_place, in_place; /* which kinds of call to measure */
    bool ordinary;               /* allocate vectors with malloc() instead of comm_alloc() */
    bool writes_input;           /* rewrite the input before each call */
    bool check, extended;
    bool head;             /* print the CSV header */
    bool sets_connections; /* by the option or the variable */
    const char *columns;   /* CSV columns, separated by commas; NULL = the default ones */
    enum bench_format format;
    const struct platform *platform; /* the simulated cluster used to predict times, or NULL */
};

constexpr int BENCH_VOLUME_CALLS = 100;
/* Return the timed calls for a vector. Small ones get up to BENCH_VOLUME_CALLS, so that they reduce `volume` bytes. */
int bench_iterations(const struct bench_settings *settings, size_t bytes);

enum bench_answer { BENCH_NOT_ASKED, BENCH_NO, BENCH_YES };

/* The results for one vector size, either out of place or in place. Times are in seconds, and NAN if not measured. */
struct bench_half {
    bool measured;
    double time_s;                                /* mean over calls and workers */
    double worker_least_s, worker_most_s;         /* mean over calls of the fastest and the slowest worker */
    double repeat_least_s, repeat_most_s, ci95_s; /* fastest and slowest repeat; 95 % confidence half-width */
    double p50_s, p99_s;                          /* quantiles of the slowest worker's time per call */
    double wrong;                                 /* wrong elements on all workers; NAN if unchecked */
    enum bench_answer equal_bits;                 /* all workers got identical bits from random input */
    enum bench_answer deterministic; /* an element's result bits do not depend on its position in the vector */
};
struct bench_row {
    const char *name; /* canonical spec */
    int workers;
    const char *transport, *provider, *adapter; /* the last two are NULL without libfabric */
    unsigned connections;                       /* per peer */
    const char *library_network;                /* NCCL's own network between nodes, or NULL */
    size_t bytes, count;
    const struct bench_settings *settings;
    struct bench_half half[2];                /* [0] out of place, [1] in place                  */
    bool counted;                             /* false for external libraries, whose traffic is unknown */
    size_t wire_bytes, messages;              /* counted in the transport, maximum over workers  */
    size_t schedule_bytes, schedule_messages; /* expected from the schedule, maximum over workers */
    struct codec_statistics wire;             /* encoding errors of one call on random input */
    double predicted_s;                       /* simulated time; NAN without --platform */
    struct bound bound;                       /* its time is NAN without --platform, and for inexact methods */
    const char *decided;                      /* the schedule chosen for this size (e.g. by `auto`), or NULL */
    bool decision_changed;                    /* `decided` differs from the previous row */
    bool has_files;
    uint64_t files_hash; /* hash of the input files named in the algorithm's options */
    const char *refused; /* why the row was not measured, or NULL */
};

/* Measure one algorithm at every size. All workers must call this; rank 0 passes each result to the `row` callback. If
 * the algorithm cannot run, the only row holds the reason. *faults counts failed checks of the results and the traffic.
 * If a compressed result exceeds the wire format's error bound, all elements count as wrong. */
typedef enum status bench_row_fn(void *context, const struct bench_row *row);
enum status bench_spec(const struct worker *worker, const struct spec *spec, const struct bench_settings *settings,
                       bench_row_fn *row, void *context, size_t *faults);

/* Return STATUS_REFUSED if the algorithm cannot run on this node layout. This works before any worker is started. */
enum status bench_possible(const struct spec *spec, const struct layout *layout, const struct bench_settings *settings);

/* Return STATUS_REFUSED if this host lacks the memory for `workers` workers, each with its vectors and `scratch`
 * bytes. */
enum status bench_memory(const struct bench_settings *settings, int workers, size_t scratch);

/* Totals over the rows of one algorithm, for the table's footer. */
struct bench_totals {
    double busbw, wrong;      /* sum of bus bandwidths in GB/s; total of wrong elements */
    size_t measured, checked; /* number of results added to `busbw` and to `wrong` */
};

/* The two fastest algorithms for each size, for the final table. */
struct bench_winners {
    struct bench_winner {
        size_t bytes;
        char *name[2];
        double time_s[2];
    } * winner;
    size_t count, capacity;
};
enum status bench_winners_add(struct bench_winners *winners, const struct bench_row *row);
void bench_print_winners(const struct bench_settings *settings, const struct bench_winners *winners);
void bench_winners_release(struct bench_winners *winners);

/* Return STATUS_USAGE unless every name in the comma-separated list is a CSV column. */
enum status bench_columns_check(const char *columns);
/* If stdout is a file of benchmark CSV, append the columns of its last header to `columns`. */
void bench_columns_of_stdout(struct text *columns);

/* These print to stdout, except that JSON rows are appended to `rows`. bench_print_end() prints nccl-tests' two
 * footer lines, which scripts search for. */
void bench_print_head(const struct bench_settings *settings, int workers, const char *transport);
void bench_print_spec(const struct bench_settings *settings, const char *name, const char *timed);
enum status bench_print_row(const struct bench_row *row, json_t *rows, struct bench_totals *totals);
void bench_print_end(const struct bench_settings *settings, const struct bench_totals *totals);

#endif
