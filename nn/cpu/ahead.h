/* ahead.h - prefetches the operands of later work into L2 while a matrix product runs.
 *
 * The product's inner loop calls ahead_fetch(), which prefetches one cache line. A burst of prefetches would block the
 * product's own loads. Prefetches may pass the end of a run, so addresses are integers. */
#ifndef CHORALE_NN_CPU_AHEAD_H
#define CHORALE_NN_CPU_AHEAD_H

#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

constexpr int LINE = 16;       /* floats per cache line */
constexpr int AHEAD_ROUND = 8; /* calls of ahead_fetch() per call of ahead_turn() */

/* `runs` sequences of `lines` cache lines each, `stride` floats apart. */
struct lines {
    const float *start;
    size_t runs, lines, stride;
};

struct cursor {
    uintptr_t at, step; /* bytes */
};

/* A stack of up to four ranges to prefetch. Initialise it with {0}, add ranges, and then call ahead_pace(). */
struct ahead {
    struct cursor cursor;
    uintptr_t end; /* of the current run */
    size_t ranges;
    struct lines range[4];
};

static inline void ahead_add(struct ahead *ahead, struct lines range)
{
    if (range.runs > 0 && range.lines > 0 && ahead->ranges < countof(ahead->range))
        ahead->range[ahead->ranges++] = range;
}

/* Spread the ranges over `fetches` calls of ahead_fetch(). */
static inline void ahead_pace(struct ahead *ahead, size_t fetches)
{
    const size_t line = LINE * sizeof(float), most = 2 * line; /* the processor fetches lines in pairs */
    size_t bytes = 0, lost = 0;
    for (size_t k = 0; k < ahead->ranges; k++) {
        bytes += ahead->range[k].runs * ahead->range[k].lines * line;
        lost += ahead->range[k].runs * AHEAD_ROUND / 2; /* the fetches that pass the end of a run */
    }
    const size_t step = fetches > lost ? bytes / (fetches - lost) + 1 : most;
    ahead->cursor = (struct cursor){.at = (uintptr_t)ahead, .step = step < most ? step : most};
    ahead->end = 0;
}

/* Start anew with a single range. */
static inline void ahead_only(struct ahead *ahead, struct lines range, size_t fetches)
{
    ahead->ranges = 0;
    ahead_add(ahead, range);
    ahead_pace(ahead, fetches);
}

/* Move on to the next run if the current one is done. `cursor` is the caller's copy, which can stay in registers. */
static inline void ahead_turn(struct ahead *ahead, struct cursor *cursor)
{
    if (cursor->at < ahead->end)
        return;
    if (ahead->ranges == 0) {
        *cursor = (struct cursor){.at = (uintptr_t)ahead, .step = 0};
        ahead->end = UINTPTR_MAX;
        return;
    }
    struct lines *range = &ahead->range[ahead->ranges - 1];
    cursor->at = (uintptr_t)range->start;
    ahead->end = cursor->at + range->lines * LINE * sizeof(float);
    if (--range->runs > 0)
        range->start += range->stride;
    else
        ahead->ranges--;
}

static inline __attribute__((always_inline)) void ahead_fetch(struct cursor *cursor)
{
    __builtin_prefetch((const void *)cursor->at, 0, 2); /* NOLINT(performance-no-int-to-ptr) */
    cursor->at += cursor->step;
}

/* Prefetch the line `floats` after `base` into L1. It may lie outside the array. */
static inline __attribute__((always_inline)) void fetch_soon(const float *base, size_t floats)
{
    __builtin_prefetch((const void *)((uintptr_t)base + floats * sizeof *base)); /* NOLINT(performance-no-int-to-ptr) */
}

/* Likewise, but into L2. */
static inline __attribute__((always_inline)) void fetch_later(const float *base, size_t floats)
{
    const uintptr_t at = (uintptr_t)base + floats * sizeof *base;
    __builtin_prefetch((const void *)at, 0, 2); /* NOLINT(performance-no-int-to-ptr) */
}

#endif
