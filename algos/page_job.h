/* page_job.h - the work that a GPU does on a wire format with pages (codec.h). Compiles as C23 and as CUDA.
 *
 * A job is cut into units of PAGE_UNIT values, which are coded independently. Its values are in device memory. Its
 * terms, bytes and samples may also be in pinned host memory, where each byte is read or written only once. */
#ifndef CHORALE_ALGOS_PAGE_JOB_H
#define CHORALE_ALGOS_PAGE_JOB_H

#include <stddef.h>

/* The formats that a GPU can code. */
enum page_kernel { PAGE_KERNEL_NONE, PAGE_KERNEL_QUANTIZED, PAGE_KERNEL_MXFP4 };

constexpr int PAGE_UNIT = 1024;
constexpr int PAGE_SAMPLE_EVERY = 16; /* The error is measured in one of so many units. */
constexpr int PAGE_TERMS_MOST = 16;
constexpr int PAGE_JOBS_MOST = 16;

/* Sums of squares over the elements of a unit that are finite before and after rounding. */
struct page_sample {
    double error, norm, decoded_norm;
};

/* values = (first + term[0] + term[1] ...) / divisor, added from the left. The values are then encoded, if `bytes` is
 * set. The results have the bits of the host's code. `first`, `sums` and `rounded` may be equal, but must not overlap
 * otherwise. */
struct page_job {
    size_t count;
    const float *first;                         /* NULL to begin with term[0] */
    const unsigned char *term[PAGE_TERMS_MOST]; /* each is the encoding of `count` values */
    unsigned terms;
    float divisor; /* has no effect without terms */
    float *sums;   /* receives the values if there are terms */
    unsigned char *bytes;
    float *rounded; /* receives what `bytes` decode to; may be NULL */
    /* Entry i is about unit first_sample + i * PAGE_SAMPLE_EVERY. Without `bytes`, its error is 0. May be NULL. */
    struct page_sample *samples;
    unsigned first_sample; /* below PAGE_SAMPLE_EVERY */
    unsigned lead;         /* The first unit is shorter by so many values, which are whole pages. */
};

/* These jobs run side by side, so none may write what another reads or writes. */
struct page_jobs {
    enum page_kernel kernel;
    unsigned unit_bytes; /* of the encoding of a whole unit */
    int *corrupt;        /* in pinned host memory; becomes 1 if a term is no valid encoding */
    unsigned count;
    struct page_job of[PAGE_JOBS_MOST];
};

static inline size_t page_job_units(const struct page_job *job)
{
    return job->count == 0 ? 0 : (job->lead + job->count + PAGE_UNIT - 1) / PAGE_UNIT;
}

static inline size_t page_job_samples(const struct page_job *job)
{
    return (page_job_units(job) + PAGE_SAMPLE_EVERY - 1 - job->first_sample) / PAGE_SAMPLE_EVERY;
}

#endif
