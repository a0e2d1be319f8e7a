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
    PROBE_PERIOD = 31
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
