/* combine.c - see combine.h. */
#include "comm/kernels/combine.h"

#include <float.h>
#include <math.h>

#include "algos/method.h"

constexpr int COPY = 0; /* a term count for combine_all(); multiplying by 1 could change the bits of a NaN */

struct terms {
    float factor[MAX_TERMS];
    const float *from[MAX_TERMS];
};

/* Unlike isfinite(), this test vectorises with every compiler. */
static inline int not_finite(float value)
{
    return !(fabsf(value) <= FLT_MAX);
}

/* `terms` is a constant in each call, so the compiler generates a loop for it. */
static inline __attribute__((always_inline)) bool combine_all(float *to, int terms, const struct terms *sum,
                                                              size_t begin, size_t end)
{
    int bad = 0;
#pragma omp simd reduction(| : bad)
    for (size_t i = begin; i < end; i++) {
        float value = terms == COPY ? sum->from[0][i] : sum->factor[0] * sum->from[0][i];
        if (terms > 1)
            value += sum->factor[1] * sum->from[1][i];
        if (terms > 2)
            value += sum->factor[2] * sum->from[2][i];
        if (terms > 3)
            value += sum->factor[3] * sum->from[3][i];
        to[i] = value;
        bad |= not_finite(value);
    }
    return bad == 0;
}

bool combine_range(float *to, int terms, const float *factor, const float *const *from, size_t begin, size_t end)
{
    struct terms sum; /* A local copy can stay in registers. */
    for (int k = 0; k < MAX_TERMS; k++) {
        sum.factor[k] = factor[k < terms ? k : 0];
        sum.from[k] = from[k < terms ? k : 0];
    }
    switch (terms) {
    case 1:
        return factor[0] == 1 ? combine_all(to, COPY, &sum, begin, end) : combine_all(to, 1, &sum, begin, end);
    case 2:
        return combine_all(to, 2, &sum, begin, end);
    case 3:
        return combine_all(to, 3, &sum, begin, end);
    default:
        return combine_all(to, 4, &sum, begin, end);
    }
}

/* Reading four quarters side by side keeps more cache misses in flight than one stream does. */
bool all_finite(const float *values, size_t count)
{
    const size_t quarter = count / 4;
    int bad = 0;
#pragma omp simd reduction(| : bad)
    for (size_t i = 0; i < quarter; i++) {
        bad |= not_finite(values[i]);
        bad |= not_finite(values[i + quarter]);
        bad |= not_finite(values[i + 2 * quarter]);
        bad |= not_finite(values[i + 3 * quarter]);
    }
    for (size_t i = 4 * quarter; i < count; i++)
        bad |= not_finite(values[i]);
    return bad == 0;
}
