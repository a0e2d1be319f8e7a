/* bench_check.c - checks the results of the algorithm that bench.c times. */
#include <math.h>
#include <string.h>

#include "base/hash.h"
#include "cli/bench/bench_subject.h"
#include "comm/bootstrap/together.h"

/* Add every worker's count of wrong elements to half->wrong. All workers must call this. */
static enum status add_wrong(struct job *job, size_t mine, struct bench_half *half)
{
    double sum = (double)mine;
    TRY(together_sum(job, &sum, 1));
    half->wrong = (isfinite(half->wrong) ? half->wrong : 0) + sum;
    return STATUS_OK;
}

static enum status check_results(struct subject *s, bool in_place, struct bench_half *half)
{
    bench_fill(&s->data, in_place ? s->output : s->input, s->count);
    if (!in_place) {
        memset(s->output, 0x7f, bytes_of(s));
        TRY(subject_upload(s, false));
    }
    TRY(subject_upload(s, true));
    TRY(subject_call(s, in_place));
    TRY(subject_download(s));
    return add_wrong(s->worker->job, bench_count_wrong(&s->data, s->output, s->count), half);
}

/* Run one allreduce on random input. The input starts at index `first` of this worker's random sequence. */
static enum status call_random(struct subject *s, bool in_place, size_t first)
{
    bench_fill_random(&s->data, in_place ? s->output : s->input, first, s->count);
    TRY(subject_upload(s, in_place));
    TRY(subject_call(s, in_place));
    return subject_download(s);
}

/* Measure the compression error in one extra allreduce. Refill the input first, because repeated in-place sums might
 * have overflowed. */
enum status subject_statistics(struct subject *s, struct bench_row *row)
{
    struct codec_statistics mine = {}, all[WORKERS_MOST];
    if (!is_encoded(s->settings))
        return STATUS_OK;
    TRY(call_random(s, s->settings->in_place, 0));
    for (size_t k = 0; k < s->period; k++) {
        struct collective_traffic traffic;
        collective_traffic(s->collective[k], &traffic);
        codec_statistics_add(&mine, &traffic.wire);
    }
    struct job *job = s->worker->job;
    TRY(job_gather(job, &mine, sizeof mine, all));
    for (int r = 0; job_rank(job) == 0 && r < job_size(job); r++)
        codec_statistics_add(&row->wire, &all[r]);
    return job_broadcast(job, 0, &row->wire, sizeof row->wire);
}

static enum status check_equal_bits(struct subject *s, bool in_place, struct bench_half *half)
{
    TRY(call_random(s, in_place, 0));
    const uint64_t hash = hash_bytes(HASH_START, s->output, bytes_of(s));
    int differing;
    TRY(together_equal(s->worker->job, &hash, sizeof hash, &differing));
    half->equal_bits = differing < 0 ? BENCH_YES : BENCH_NO;
    return STATUS_OK;
}

/* Check a lossy result against the wire format's error bound. The collectives are recreated first, to clear the
 * error-feedback residuals of earlier calls. */
static enum status check_error_bound(struct subject *s, bool in_place, struct bench_half *half)
{
    double distance, bound;
    subject_drop_collectives(s);
    TRY(subject_make_collectives(s));
    TRY(call_random(s, in_place, 0));
    bench_distance(&s->data, s->output, s->count, &distance, &bound);
    return add_wrong(s->worker->job, distance <= bound ? 0 : s->count, half);
}

/* Check deterministic=1: reducing a slice on its own must produce the same bits as reducing the whole vector. */
static enum status check_part(struct subject *s, bool in_place, struct bench_half *half)
{
    const size_t size = dtype_size(s->settings->dtype), whole = s->count, first = whole / 3;
    TRY(call_random(s, in_place, 0));
    subject_drop_collectives(s);
    s->count = whole / 2;
    const uint64_t within = hash_bytes(HASH_START, s->output + first * size, bytes_of(s));
    enum status status = subject_make_collectives(s);
    if (status >= 0)
        status = call_random(s, in_place, first);
    const uint64_t alone = hash_bytes(HASH_START, s->output, bytes_of(s));
    subject_drop_collectives(s);
    s->count = whole;
    TRY(status);
    TRY(subject_make_collectives(s));
    int differing;
    TRY(together_first(s->worker->job, within != alone, &differing));
    half->deterministic = differing < 0 ? BENCH_YES : BENCH_NO;
    return STATUS_OK;
}

static enum status check_half(struct subject *s, bool in_place, struct bench_half *half)
{
    if (spec_is_exact(s->spec) && shares_scales(s->settings))
        TRY(check_error_bound(s, in_place, half));
    else if (spec_is_exact(s->spec))
        TRY(check_results(s, in_place, half));
    TRY(check_equal_bits(s, in_place, half));
    return is_deterministic(s->spec) ? check_part(s, in_place, half) : STATUS_OK;
}

/* With --op=sum, also check --op=avg, so that the division by the worker count is tested too. NCCL gets only the
 * operator that nccl-tests would pass. */
static enum status check_mean(struct subject *s, struct bench_row *row)
{
    if (!spec_is_exact(s->spec) || s->settings->op != REDUCE_SUM || external_prefers_sums(s->library.external))
        return STATUS_OK;
    subject_drop_collectives(s);
    s->data.op = REDUCE_AVG;
    TRY(subject_make_collectives(s));
    for (int h = 0; h < 2; h++)
        if (row->half[h].measured)
            TRY(shares_scales(s->settings) ? check_error_bound(s, h == 1, &row->half[h])
                                           : check_results(s, h == 1, &row->half[h]));
    return STATUS_OK;
}

enum status subject_check(struct subject *s, struct bench_row *row, size_t *faults)
{
    bool claims_equal_bits = s->library.external == nullptr;
    for (size_t k = 0; s->library.external == nullptr && k < s->period; k++)
        claims_equal_bits = claims_equal_bits && (s->shape[k]->traits & TRAIT_EQUAL_BITS) != 0;
    for (int h = 0; h < 2; h++)
        if (row->half[h].measured)
            TRY(check_half(s, h == 1, &row->half[h]));
    TRY(check_mean(s, row));
    for (int h = 0; h < 2; h++) {
        const struct bench_half *half = &row->half[h];
        *faults +=
            half->wrong > 0 || (claims_equal_bits && half->equal_bits == BENCH_NO) || half->deterministic == BENCH_NO;
    }
    return STATUS_OK;
}
