/* copy.c - copies with ordinary or streaming stores. */
#include "comm/kernels/copy.h"

#include <stdint.h>
#include <string.h>
#if defined(__SSE2__)
#include <emmintrin.h>
#endif

#include "base/clock.h"

enum {
    PAGE_BYTES = 4096,
    TIMED_LEAST = 8192, /* bytes; a smaller copy is too short to time */
    /* Every 31st copy uses the slower store instruction, to measure its speed again. A prime period spreads these slow
     * copies over all segments of a vector. */
    PROBE_PERIOD = 31,
    TRIAL_PERIOD = 256, /* runs */
    TRIAL_BEGIN = 16,   /* the first runs are slow, because they touch new pages */
    TRIAL_RUNS = 3      /* of each kind; the first finds the caches as the other kind left them */
};

static inline void copy_by_vectors(unsigned char *to, const unsigned char *from, size_t bytes, bool streaming)
{
    size_t done = 0;
#if defined(__SSE2__)
    for (; done + 64 <= bytes; done += 64) {
        __m128i line[4], *out = (__m128i *)(void *)(to + done);
        for (int k = 0; k < 4; k++)
            line[k] = _mm_loadu_si128((const __m128i *)(const void *)(from + done) + k);
        for (int k = 0; k < 4; k++)
            streaming ? _mm_stream_si128(out + k, line[k]) : _mm_storeu_si128(out + k, line[k]);
    }
    if (streaming)
        _mm_sfence(); /* Make the streaming stores visible before the message that announces the data. */
#else
    (void)streaming;
#endif
    memcpy(to + done, from + done, bytes - done);
}

void copy_bytes(void *to, const void *from, size_t bytes)
{
    const uintptr_t ahead = ((uintptr_t)to - (uintptr_t)from) % PAGE_BYTES;
    if (ahead > 0 && ahead < 32)
        copy_by_vectors(to, from, bytes, false);
    else
        memcpy(to, from, bytes);
}

static inline __attribute__((always_inline)) void
copy_lines(unsigned char *out, unsigned char *slot, const unsigned char *in, size_t bytes, bool takes, bool puts)
{
    size_t at = 0;
    for (; at + COPY_LINE <= bytes; at += COPY_LINE) {
        prefetch_shared(slot + at);
        if (takes) {
            prefetch_private(out + at);
            memcpy(out + at, slot + at, COPY_LINE);
        }
        if (puts) {
            prefetch_private(in + at);
            memcpy(slot + at, in + at, COPY_LINE);
        }
    }
    if (takes)
        memcpy(out + at, slot + at, bytes - at);
    if (puts)
        memcpy(slot + at, in + at, bytes - at);
}

void copy_through(void *out, void *slot, const void *in, size_t bytes)
{
    if (out != nullptr && in != nullptr)
        copy_lines(out, slot, in, bytes, true, true);
    else if (out != nullptr)
        copy_lines(out, slot, nullptr, bytes, true, false);
    else if (in != nullptr)
        copy_lines(nullptr, slot, in, bytes, false, true);
}

bool copy_costs_choose_streaming(const struct copy_costs *costs)
{
    /* Streaming stores bypass the cache, which slows the reader. So choose them only if they are twice as fast. */
    const bool cheaper = 2 * costs->ns_per_byte[true] < costs->ns_per_byte[false];
    return cheaper != (costs->copies % PROBE_PERIOD == PROBE_PERIOD - 1);
}

void copy_costs_record(struct copy_costs *costs, bool streaming, double ns_per_byte)
{
    /* An estimate rises by at most 25 % per copy, so that one preempted copy does not change the choice. */
    const double most = 1.25 * costs->ns_per_byte[streaming];
    costs->ns_per_byte[streaming] = most > 0 && ns_per_byte > most ? most : ns_per_byte;
    costs->copies++;
}

void copy_for_neighbour(struct copy_costs *costs, void *to, const void *from, size_t bytes)
{
    if (bytes < TIMED_LEAST) {
        copy_bytes(to, from, bytes);
        return;
    }
    const bool streaming = copy_costs_choose_streaming(costs);
    const double begin = clock_seconds();
    if (streaming)
        copy_by_vectors(to, from, bytes, true);
    else
        copy_bytes(to, from, bytes);
    copy_costs_record(costs, streaming, (clock_seconds() - begin) * 1e9 / (double)bytes);
}

/* The number of the next run within a trial. It is at least 2 * TRIAL_RUNS between trials. */
static unsigned trial_step(const struct copy_trial *trial)
{
    return (trial->runs - TRIAL_BEGIN) % TRIAL_PERIOD;
}

bool copy_trial_choose(const struct copy_trial *trial, bool guess)
{
    const unsigned step = trial_step(trial);
    if (step < 2 * TRIAL_RUNS)
        return step < TRIAL_RUNS;
    return (double)trial->least_ns[!guess] < 0.9 * (double)trial->least_ns[guess] ? !guess : guess;
}

void copy_trial_record(struct copy_trial *trial, uint64_t ns)
{
    const unsigned step = trial_step(trial);
    uint64_t *least = &trial->least_ns[step < TRIAL_RUNS];
    if (step < 2 * TRIAL_RUNS && (step % TRIAL_RUNS == 0 || ns < *least))
        *least = ns;
    trial->runs++;
}
