/* kernels_body.h - implements kernels.h for vectors of WIDTH floats. Included by kernels.c and kernels16.c.
 * Each kernel is an inline function, which COMPILE() instantiates for one instruction set. */
#include "nn/cpu/kernels.h"

#include <math.h>

#include "nn/cpu/ahead.h"
#include "nn/cpu/shuffle.h"

#define BODY static inline __attribute__((always_inline)) void
#define UNROLL _Pragma("GCC unroll 4")

/* Unaligned vector types with WIDTH elements each. `ints` holds the result of a comparison. */
typedef float vec __attribute__((vector_size(4 * WIDTH), aligned(4), may_alias));
typedef int32_t ints __attribute__((vector_size(4 * WIDTH), aligned(4), may_alias));
typedef double doubles __attribute__((vector_size(8 * WIDTH), aligned(8), may_alias));
typedef uint16_t shorts __attribute__((vector_size(2 * WIDTH)));
typedef uint8_t bytes __attribute__((vector_size(WIDTH), aligned(1), may_alias));

enum { VECTORS = LANES / WIDTH };

/* To limit rounding error, float sums are flushed into doubles after this many elements. */
enum { EXACT_EVERY = LANES * 512 };

#define LOAD(p, u) (*(const vec *)((p) + (size_t)(u)*WIDTH))
#define STORE(p, u) (*(vec *)((p) + (size_t)(u)*WIDTH))
/* Unlike `x > 0`, this is true for NaN. ReLU thus propagates NaNs, and a diverged run is noticed. */
#define POSITIVE(x) (~((x) <= 0.0F))
#define KEEP(mask, x) ((vec)((ints)(x) & (mask)))

/* Prefetch for a later trip. On Skylake, this doubles the speed of stores to memory. */
BODY prefetch(const float *p, int u)
{
    enum { DISTANCE = 32 * LINE };
    if (WIDTH == LINE)
        fetch_soon(p, (size_t)u * WIDTH + DISTANCE);
}

BODY fold(const vec *vector, double *sum)
{
    for (int u = 0; u < VECTORS; u++)
        *(doubles *)(sum + (size_t)u * WIDTH) += __builtin_convertvector(vector[u], doubles);
}

static inline size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* ---- statistics ---- */

BODY statistics_trip(const float *x, const float *center, int vectors, vec *sum, vec *square)
{
    UNROLL
    for (int u = 0; u < vectors; u++) {
        prefetch(x, u);
        vec d = LOAD(x, u) - LOAD(center, u);
        sum[u] += d;
        square[u] += d * d;
    }
}

BODY statistics_body(const struct runs *runs, const float *x, const float *center, double *sum, double *square)
{
    for (size_t r = 0; r < runs->count; r++) {
        const float *run = x + r * runs->stride;
        for (size_t start = 0; start < runs->length; start += EXACT_EVERY) {
            vec s[VECTORS] = {{0}}, q[VECTORS] = {{0}};
            size_t end = smaller(start + EXACT_EVERY, runs->length), i = start;
            for (; i + LANES <= end; i += LANES)
                statistics_trip(run + i, center, VECTORS, s, q);
            statistics_trip(run + i, center, (int)((end - i) / WIDTH), s, q);
            fold(s, sum);
            fold(q, square);
        }
    }
}

/* ---- forward ---- */

BODY scale_shift_trip(const float *x, const float *add, const float *scale, const float *shift, bool relu, int vectors,
                      float *y)
{
    UNROLL
    for (int u = 0; u < vectors; u++) {
        vec v = LOAD(x, u) * LOAD(scale, u) + LOAD(shift, u);
        prefetch(x, u);
        prefetch(y, u);
        if (add) {
            prefetch(add, u);
            v += LOAD(add, u);
        }
        if (relu)
            v = KEEP(POSITIVE(v), v);
        STORE(y, u) = v;
    }
}

BODY scale_shift_runs(const struct runs *runs, const float *x, const float *add, const float *scale, const float *shift,
                      bool relu, float *y)
{
    for (size_t r = runs->count; r-- > 0;) { /* the sums have left the last runs in the cache */
        size_t start = r * runs->stride, end = start + runs->length, i = start;
        for (; i + LANES <= end; i += LANES)
            scale_shift_trip(x + i, add ? add + i : nullptr, scale, shift, relu, VECTORS, y + i);
        scale_shift_trip(x + i, add ? add + i : nullptr, scale, shift, relu, (int)((end - i) / WIDTH), y + i);
    }
}

/* Branch once here, so that each inlined loop is branch-free. */
BODY scale_shift_body(const struct runs *runs, const float *x, const float *add, const float *scale, const float *shift,
                      bool relu, float *y)
{
    if (add && relu)
        scale_shift_runs(runs, x, add, scale, shift, true, y);
    else if (add)
        scale_shift_runs(runs, x, add, scale, shift, false, y);
    else if (relu)
        scale_shift_runs(runs, x, nullptr, scale, shift, true, y);
    else
        scale_shift_runs(runs, x, nullptr, scale, shift, false, y);
}

/* ---- backward ---- */

/* Load WIDTH inputs into *x and their output gradients into *g. Gradients are zeroed where ReLU's output was zero. */
BODY masked_gradient(const struct norm_gradient *in, size_t i, int u, enum mask_kind mask, bool more, vec *x, vec *g)
{
    *x = LOAD(in->x + i, u);
    *g = LOAD(in->gradient + i, u);
    prefetch(in->x + i, u);
    prefetch(in->gradient + i, u);
    if (mask == MASK_BY_RESULT)
        prefetch(in->result + i, u);
    if (more) {
        prefetch(in->more + i, u);
        *g += LOAD(in->more + i, u);
    }
    if (mask == MASK_BY_INPUT)
        *g = KEEP(POSITIVE(*x * LOAD(in->scale, u) + LOAD(in->shift, u)), *g);
    else if (mask == MASK_BY_RESULT)
        *g = KEEP(POSITIVE(LOAD(in->result + i, u)), *g);
}

BODY reduce_trip(const struct norm_gradient *in, size_t i, enum mask_kind mask, bool more, int vectors, float *masked,
                 vec *sum, vec *product)
{
    UNROLL
    for (int u = 0; u < vectors; u++) {
        vec x, g;
        masked_gradient(in, i, u, mask, more, &x, &g);
        if (masked)
            STORE(masked + i, u) = g;
        sum[u] += g;
        product[u] += g * (x - LOAD(in->mean, u));
    }
}

BODY reduce_runs(const struct runs *runs, const struct norm_gradient *in, enum mask_kind mask, bool more, float *masked,
                 double *sum, double *product)
{
    for (size_t r = 0; r < runs->count; r++) {
        size_t run_end = r * runs->stride + runs->length;
        for (size_t start = r * runs->stride; start < run_end; start += EXACT_EVERY) {
            vec s[VECTORS] = {{0}}, p[VECTORS] = {{0}};
            size_t end = smaller(start + EXACT_EVERY, run_end), i = start;
            for (; i + LANES <= end; i += LANES)
                reduce_trip(in, i, mask, more, VECTORS, masked, s, p);
            reduce_trip(in, i, mask, more, (int)((end - i) / WIDTH), masked, s, p);
            fold(s, sum);
            fold(p, product);
        }
    }
}

BODY reduce_masked(const struct runs *runs, const struct norm_gradient *in, enum mask_kind mask, float *masked,
                   double *sum, double *product)
{
    if (in->more && masked)
        reduce_runs(runs, in, mask, true, masked, sum, product);
    else if (in->more)
        reduce_runs(runs, in, mask, true, nullptr, sum, product);
    else if (masked)
        reduce_runs(runs, in, mask, false, masked, sum, product);
    else
        reduce_runs(runs, in, mask, false, nullptr, sum, product);
}

BODY norm_reduce_body(const struct runs *runs, const struct norm_gradient *operands, float *masked, double *sum,
                      double *product)
{
    const struct norm_gradient copy = *operands, *in = &copy; /* stores cannot alias a local copy */
    if (in->mask == MASK_BY_INPUT)
        reduce_masked(runs, in, MASK_BY_INPUT, masked, sum, product);
    else if (in->mask == MASK_BY_RESULT)
        reduce_masked(runs, in, MASK_BY_RESULT, masked, sum, product);
    else
        reduce_masked(runs, in, MASK_NONE, masked, sum, product);
}

BODY apply_trip(const struct norm_gradient *in, size_t i, enum mask_kind mask, bool more, int vectors, const float *a,
                const float *b, const float *c, float *dx)
{
    UNROLL
    for (int u = 0; u < vectors; u++) {
        vec x, g;
        masked_gradient(in, i, u, mask, more, &x, &g);
        if (WIDTH == LINE) /* norm_reduce() has cached most operands, so memory is free for the next block */
            fetch_later(in->x, in->next + i + (size_t)u * WIDTH);
        STORE(dx + i, u) = LOAD(a, u) * g - LOAD(b, u) * (x - LOAD(in->mean, u)) - LOAD(c, u);
    }
}

BODY apply_runs(const struct runs *runs, const struct norm_gradient *in, enum mask_kind mask, bool more, const float *a,
                const float *b, const float *c, float *dx)
{
    for (size_t r = runs->count; r-- > 0;) { /* the sums have left the last runs in the cache */
        size_t start = r * runs->stride, end = start + runs->length, i = start;
        for (; i + LANES <= end; i += LANES)
            apply_trip(in, i, mask, more, VECTORS, a, b, c, dx);
        apply_trip(in, i, mask, more, (int)((end - i) / WIDTH), a, b, c, dx);
    }
}

BODY apply_masked(const struct runs *runs, const struct norm_gradient *in, enum mask_kind mask, const float *a,
                  const float *b, const float *c, float *dx)
{
    if (in->more)
        apply_runs(runs, in, mask, true, a, b, c, dx);
    else
        apply_runs(runs, in, mask, false, a, b, c, dx);
}

BODY norm_apply_body(const struct runs *runs, const struct norm_gradient *operands, const float *a, const float *b,
                     const float *c, float *dx)
{
    const struct norm_gradient copy = *operands, *in = &copy;
    if (in->mask == MASK_BY_INPUT)
        apply_masked(runs, in, MASK_BY_INPUT, a, b, c, dx);
    else if (in->mask == MASK_BY_RESULT)
        apply_masked(runs, in, MASK_BY_RESULT, a, b, c, dx);
    else
        apply_masked(runs, in, MASK_NONE, a, b, c, dx);
}

BODY add_body(const float *x, float *y, size_t count)
{
    for (size_t i = 0; i < count; i += WIDTH)
        STORE(y + i, 0) += LOAD(x + i, 0);
}

/* Transpose 8x8 floats by interleaving single lanes, then pairs, then halves. */
BODY transpose_body(const float *from, float *to)
{
    typedef float v8 __attribute__((vector_size(32), aligned(4), may_alias));
    const v8 *in = (const v8 *)from;
    v8 *out = (v8 *)to, a[TRANSPOSED], b[TRANSPOSED];
    for (int k = 0; k < 4; k++) {
        v8 low = in[2 * k], high = in[2 * k + 1];
        a[2 * k] = SHUFFLE(low, high, 0, 8, 1, 9, 4, 12, 5, 13);
        a[2 * k + 1] = SHUFFLE(low, high, 2, 10, 3, 11, 6, 14, 7, 15);
    }
    for (int k = 0; k < 2; k++) {
        for (int u = 0; u < 2; u++) {
            v8 low = a[4 * k + u], high = a[4 * k + u + 2];
            b[4 * k + 2 * u] = SHUFFLE(low, high, 0, 1, 8, 9, 4, 5, 12, 13);
            b[4 * k + 2 * u + 1] = SHUFFLE(low, high, 2, 3, 10, 11, 6, 7, 14, 15);
        }
    }
    for (int k = 0; k < 4; k++) {
        out[k] = SHUFFLE(b[k], b[k + 4], 0, 1, 2, 3, 8, 9, 10, 11);
        out[k + 4] = SHUFFLE(b[k], b[k + 4], 4, 5, 6, 7, 12, 13, 14, 15);
    }
}

/* ---- max pooling ---- */

BODY pool_forward_body(const float *x, const ptrdiff_t *offset, int taps, size_t lanes, float *y, uint8_t *which)
{
    int first = 0;
    while (offset[first] < 0) /* terminates, because no window consists only of padding */
        first++;
    for (size_t lane = 0; lane < lanes; lane += WIDTH) {
        vec best = LOAD(x + offset[first] + lane, 0);
        ints index = (ints){0} + first;
        for (int t = first + 1; t < taps; t++) {
            if (offset[t] < 0)
                continue;
            vec v = LOAD(x + offset[t] + lane, 0);
            prefetch(x + offset[t] + lane, 0);
            /* A NaN counts as the maximum, as in PyTorch. GCC does not vectorise an `or` of two AVX-512 comparisons. */
            const ints number = best <= INFINITY;
            const vec limit = (vec)(((ints)best & number) | ((ints)((vec){0} + INFINITY) & ~number));
            const ints taken = ~(v <= limit);
            best = (vec)(((ints)v & taken) | ((ints)best & ~taken));
            index = (t & taken) | (index & ~taken);
        }
        STORE(y + lane, 0) = best;
        *(bytes *)(which + lane) = __builtin_convertvector(index, bytes);
    }
}

BODY pool_backward_body(const float *gradient, const uint8_t *which, const ptrdiff_t *offset, int taps, size_t lanes,
                        float *dx)
{
    for (size_t lane = 0; lane < lanes; lane += WIDTH) {
        vec g = LOAD(gradient + lane, 0);
        const ints index =
            __builtin_convertvector(__builtin_convertvector(*(const bytes *)(which + lane), shorts), ints);
        for (int t = 0; t < taps; t++) {
            if (offset[t] >= 0)
                STORE(dx + offset[t] + lane, 0) += KEEP(index == t, g);
        }
    }
}

/* ---- instantiation ---- */

/* NOLINTBEGIN(bugprone-macro-parentheses): an attribute can't be put in parentheses */
#define COMPILE(suffix, target)                                                                                        \
    target static void statistics_##suffix(const struct runs *runs, const float *x, const float *center, double *sum,  \
                                           double *square)                                                             \
    {                                                                                                                  \
        statistics_body(runs, x, center, sum, square);                                                                 \
    }                                                                                                                  \
    target static void scale_shift_##suffix(const struct runs *runs, const float *x, const float *add,                 \
                                            const float *scale, const float *shift, bool relu, float *y)               \
    {                                                                                                                  \
        scale_shift_body(runs, x, add, scale, shift, relu, y);                                                         \
    }                                                                                                                  \
    target static void norm_reduce_##suffix(const struct runs *runs, const struct norm_gradient *in, float *masked,    \
                                            double *sum, double *product)                                              \
    {                                                                                                                  \
        norm_reduce_body(runs, in, masked, sum, product);                                                              \
    }                                                                                                                  \
    target static void norm_apply_##suffix(const struct runs *runs, const struct norm_gradient *in, const float *a,    \
                                           const float *b, const float *c, float *dx)                                  \
    {                                                                                                                  \
        norm_apply_body(runs, in, a, b, c, dx);                                                                        \
    }                                                                                                                  \
    target static void add_##suffix(const float *x, float *y, size_t count)                                            \
    {                                                                                                                  \
        add_body(x, y, count);                                                                                         \
    }                                                                                                                  \
    target static void transpose_##suffix(const float *from, float *to)                                                \
    {                                                                                                                  \
        transpose_body(from, to);                                                                                      \
    }                                                                                                                  \
    target static void pool_forward_##suffix(const float *x, const ptrdiff_t *offset, int taps, size_t lanes,          \
                                             float *y, uint8_t *which)                                                 \
    {                                                                                                                  \
        pool_forward_body(x, offset, taps, lanes, y, which);                                                           \
    }                                                                                                                  \
    target static void pool_backward_##suffix(const float *gradient, const uint8_t *which, const ptrdiff_t *offset,    \
                                              int taps, size_t lanes, float *dx)                                       \
    {                                                                                                                  \
        pool_backward_body(gradient, which, offset, taps, lanes, dx);                                                  \
    }                                                                                                                  \
    static const struct kernels kernels_##suffix##_table = {                                                           \
        .name = #suffix,                                                                                               \
        .statistics = statistics_##suffix,                                                                             \
        .scale_shift = scale_shift_##suffix,                                                                           \
        .norm_reduce = norm_reduce_##suffix,                                                                           \
        .norm_apply = norm_apply_##suffix,                                                                             \
        .add = add_##suffix,                                                                                           \
        .transpose = transpose_##suffix,                                                                               \
        .pool_forward = pool_forward_##suffix,                                                                         \
        .pool_backward = pool_backward_##suffix,                                                                       \
    };

/* NOLINTEND(bugprone-macro-parentheses) */
