/* widening.c - see widening.h. */
#include "comm/library/widening.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/half.h"
#include "base/memory.h"

enum {
    BLOCK = 2048, /* elements; the caller's vector passes through an aligned block, which stays in the cache */
    /* The copy shrinks after so many short calls. Only in its first step does DDP send the model as one bucket. */
    SHORT_CALLS_MOST = 64,
    MAGNITUDE = 0x7fff /* all bits but the sign */
};

void widening_release(struct widening *widening)
{
    free(widening->values);
    *widening = (struct widening){.values = nullptr};
}

static enum status reserve(struct widening *widening, size_t count)
{
    const bool is_short = count <= widening->capacity / 2;
    widening->short_calls = is_short ? widening->short_calls + 1 : 0;
    if (count <= widening->capacity && widening->short_calls <= SHORT_CALLS_MOST)
        return STATUS_OK;
    widening_release(widening);
    TRY(NEW(widening->values, count));
    widening->capacity = count;
    return STATUS_OK;
}

static size_t block_length(size_t at, size_t count)
{
    return count - at < BLOCK ? count - at : BLOCK;
}

enum status widening_load(struct widening *widening, enum dtype dtype, const void *vector, size_t count)
{
    uint16_t block[BLOCK];
    TRY(reserve(widening, count));
    for (size_t at = 0; at < count; at += BLOCK) {
        const size_t length = block_length(at, count);
        memcpy(block, (const unsigned char *)vector + at * sizeof *block, length * sizeof *block);
        if (dtype == DTYPE_F16)
            f16_decode(widening->values + at, block, length);
        else
            bf16_decode(widening->values + at, block, length);
    }
    return STATUS_OK;
}

/* The first loop has a fixed length and no branch, so that compilers vectorise it. The second one rarely runs. */
static uint64_t count_overflows(const uint16_t block[BLOCK], uint16_t infinity, const float *values, size_t length)
{
    uint16_t infinities = 0;
    uint64_t overflows = 0;
    for (size_t i = 0; i < BLOCK; i++)
        infinities = (uint16_t)(infinities + ((block[i] & MAGNITUDE) == infinity));
    for (size_t i = 0; infinities > 0 && i < length; i++)
        overflows += (block[i] & MAGNITUDE) == infinity && isfinite(values[i]);
    return overflows;
}

uint64_t widening_store(const struct widening *widening, enum dtype dtype, void *vector, size_t count)
{
    const uint16_t infinity = dtype == DTYPE_F16 ? F16_INFINITY : BF16_INFINITY;
    uint16_t block[BLOCK] = {};
    uint64_t overflows = 0;
    for (size_t at = 0; at < count; at += BLOCK) {
        const size_t length = block_length(at, count);
        const float *values = widening->values + at;
        if (dtype == DTYPE_F16)
            f16_encode(block, values, length);
        else
            bf16_encode(block, values, length);
        overflows += count_overflows(block, infinity, values, length);
        memcpy((unsigned char *)vector + at * sizeof *block, block, length * sizeof *block);
    }
    return overflows;
}
