/* bench_subject.h - what bench.c and bench_check.c share. */
#ifndef CHORALE_CLI_BENCH_BENCH_SUBJECT_H
#define CHORALE_CLI_BENCH_BENCH_SUBJECT_H

#include "cli/bench/bench.h"
#include "cli/bench/bench_data.h"
#include "cli/worker/library.h"

constexpr int PERIOD_MOST = 64; /* maximum number of communication patterns in one cycle of a gossip algorithm */

/* The algorithm being measured. Some algorithms, such as gossip, cycle through `period` communication patterns. Each
 * pattern has one entry in `shape` and one in `collective`. A plain allreduce has period 1. */
struct subject {
    const struct worker *worker;
    const struct bench_settings *settings;
    const struct spec *spec;
    struct text name; /* the algorithm and its options, in canonical form */
    struct shape *shape[PERIOD_MOST];
    struct collective *collective[PERIOD_MOST];
    size_t period;          /* number of communication patterns; 1 for MPI and NCCL */
    struct library library; /* used only for mpi and nccl */
    struct text decided, decided_before;
    struct bench_data data;
    size_t count;
    unsigned char *input, *output; /* sized for the largest vector; `input` is NULL with --in-place=only */
    size_t bytes_most;
    void *on_device[2];         /* device copies of `input` and `output` */
    struct device_event *event; /* used to wait for the device */
};

static inline size_t bytes_of(const struct subject *s)
{
    return s->count * dtype_size(s->settings->dtype);
}

static inline bool is_encoded(const struct bench_settings *settings)
{
    return wire_format_changes(settings->wire, settings->dtype);
}

/* True for formats in which an element's error depends on the other elements. Only a bound can check their results. */
static inline bool shares_scales(const struct bench_settings *settings)
{
    return is_encoded(settings) && !wire_format_by_element(settings->wire);
}

static inline bool is_deterministic(const struct spec *spec)
{
    return spec->kind == SPEC_SCHEDULE && option_flag(&spec->options, "deterministic");
}

enum status subject_call(struct subject *s, bool in_place);
enum status subject_upload(const struct subject *s, bool output);
enum status subject_download(const struct subject *s);
enum status subject_make_collectives(struct subject *s);
void subject_drop_collectives(struct subject *s);
enum status subject_check(struct subject *s, struct bench_row *row, size_t *faults);
enum status subject_statistics(struct subject *s, struct bench_row *row);

#endif
