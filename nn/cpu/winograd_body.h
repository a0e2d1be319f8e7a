/* winograd_body.h - implements winograd.h for vectors of WIDTH floats. Included by winograd8.c and winograd16.c.
 * A "point" is one element of a tile after the Winograd transform. */
#include <stdckdint.h>

#include "base/memory.h"
#include "nn/cpu/ahead.h"
#include "nn/cpu/shuffle.h"
#include "nn/cpu/taps.h"
#include "nn/cpu/winograd_wide.h"

#if defined(__x86_64__)
#include <immintrin.h>

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* Intrinsics and register tile sizes for each width. Prefetching is tuned on Skylake, and only for AVX-512. */
#if WIDTH == 16
#define EXTENSION "avx512f,avx512vl,avx512bw,avx512dq,avx2,fma"
#define UNROLL _Pragma("GCC unroll 16")
#define UNROLL_DEPTH _Pragma("GCC unroll 1") /* longer loops are slower if two threads share the core */
#define ALL_ZERO() _mm512_setzero_ps()
#define SPREAD(p) _mm512_set1_ps(*(p))
#define LOAD(p) _mm512_loadu_ps(p)
#define STORE(p, x) _mm512_storeu_ps(p, x)
#define MULTIPLY_ADD(a, b, c) _mm512_fmadd_ps(a, b, c)
typedef __m512 wide;
enum { MOST_ROWS = 12, MOST_GROUPS = 4, GRADIENT_ROWS = 6, PREFETCH = 1 };
#else
#define EXTENSION "avx2,fma"
#define UNROLL _Pragma("GCC unroll 8")
#define UNROLL_DEPTH UNROLL
#define ALL_ZERO() _mm256_setzero_ps()
#define SPREAD(p) _mm256_broadcast_ss(p)
#define LOAD(p) _mm256_loadu_ps(p)
#define STORE(p, x) _mm256_storeu_ps(p, x)
#define MULTIPLY_ADD(a, b, c) _mm256_fmadd_ps(a, b, c)
typedef __m256 wide;
enum { MOST_ROWS = 6, MOST_GROUPS = 3, GRADIENT_ROWS = 4, PREFETCH = 0 };
#endif
#define TARGET __attribute__((target(EXTENSION)))
#define BODY static inline __attribute__((always_inline, target(EXTENSION)))

/* WIDTH channels of one pixel, unaligned. */
typedef float vec __attribute__((vector_size(4 * WIDTH), aligned(4), may_alias));

enum { KERNEL = 3, TAPS = KERNEL * KERNEL, MOST_SIDE = 6, MOST_POINTS = MOST_SIDE * MOST_SIDE };

#define AT(p) (*(vec *)(p))
#define READ(p) (*(const vec *)(p))

/* ---- schemes ---- */

/* The Winograd variant. Callers pass it as a constant, so that the compiler specialises the inner loops. */
enum scheme {
    TWO,  /* F(2, 3) */
    FOUR, /* F(4, 3) */
    HALF  /* stride 2: F(2, 2) for weights 0 and 2 of a filter row, and a plain multiplication for weight 1 */
};

/* Tile dimensions for the Winograd variant s. `turned` is true in the backward-data pass. */
#define POINTS_SIDE(s) ((s) == TWO ? 4 : (s) == FOUR ? 6 : 5)
#define WEIGHTS_SIDE(s) ((s) == FOUR ? 6 : 4)
#define RESULT_SIDE(s) ((s) == FOUR ? 4 : 2)
#define READ_SIDE(s, turned) ((s) == HALF && (turned) ? 3 : POINTS_SIDE(s))
#define READ_STEP(s, turned) ((s) == FOUR || ((s) == HALF && !(turned)) ? 4 : 2)
#define READ_BEFORE(s, turned) ((s) == HALF && (turned) ? 0 : 1)
#define WRITE_SIDE(s, turned) ((s) == FOUR || ((s) == HALF && (turned)) ? 4 : 2)

/* Return the index of the transformed weight that multiplies element `point` of a transformed tile. */
static size_t weight_of(enum scheme scheme, size_t point)
{
    if (scheme != HALF)
        return point;
    size_t row = point / 5, column = point % 5;
    return (row < 4 ? row : 3) * 4 + (column < 4 ? column : 3);
}

/* ---- 1-D transforms: elements are `stride` vectors apart; `in` may equal `out` ---- */

BODY void transform_1d_source(enum scheme scheme, const vec *in, vec *out, int stride) /* applies B' (winograd.h) */
{
    const vec x0 = in[0], x1 = in[stride], x2 = in[2 * stride], x3 = in[3 * stride];
    if (scheme == HALF) {
        out[2 * stride] = in[4 * stride] - x2;
        out[0] = x0 - x2;
        out[stride] = x2;
        out[3 * stride] = x1;
        out[4 * stride] = x3;
        return;
    }
    if (scheme == TWO) {
        out[0] = x0 - x2;
        out[stride] = x1 + x2;
        out[2 * stride] = x2 - x1;
        out[3 * stride] = x1 - x3;
        return;
    }
    const vec x4 = in[4 * stride], x5 = in[5 * stride];
    const vec even = x4 - 4.0F * x2, odd = x3 - 4.0F * x1, even2 = x4 - x2, odd2 = 2.0F * (x3 - x1);
    out[0] = 4.0F * (x0 - x2) + even2;
    out[stride] = even + odd;
    out[2 * stride] = even - odd;
    out[3 * stride] = even2 + odd2;
    out[4 * stride] = even2 - odd2;
    out[5 * stride] = 4.0F * (x1 - x3) + (x5 - x3);
}

BODY void transform_1d_source_turned(enum scheme scheme, const vec *in, vec *out, int stride)
{
    if (scheme != HALF) {
        transform_1d_source(scheme, in, out, stride);
        return;
    }
    const vec x0 = in[0], x1 = in[stride], x2 = in[2 * stride];
    out[0] = x0 - x1;
    out[stride] = x1;
    out[2 * stride] = x2 - x1;
    out[3 * stride] = x0;
    out[4 * stride] = x1;
}

BODY void transform_1d_result(enum scheme scheme, const vec *in, vec *out, int stride) /* applies A' (winograd.h) */
{
    if (scheme == HALF) {
        const vec middle = in[stride];
        out[0] = in[0] + middle + in[3 * stride];
        out[stride] = middle + in[2 * stride] + in[4 * stride];
        return;
    }
    const vec p = in[stride] + in[2 * stride], q = in[stride] - in[2 * stride];
    if (scheme == TWO) {
        out[0] = in[0] + p;
        out[stride] = q - in[3 * stride];
        return;
    }
    const vec r = in[3 * stride] + in[4 * stride], s = in[3 * stride] - in[4 * stride];
    const vec first = in[0], last = in[5 * stride];
    out[0] = first + (p + r);
    out[stride] = q + 2.0F * s;
    out[2 * stride] = p + 4.0F * r;
    out[3 * stride] = q + 8.0F * s + last;
}

BODY void transform_1d_result_turned(enum scheme scheme, const vec *in, vec *out, int stride)
{
    if (scheme != HALF) {
        transform_1d_result(scheme, in, out, stride);
        return;
    }
    const vec first = in[0] + in[stride], second = in[stride] + in[2 * stride];
    out[0] = in[3 * stride];
    out[stride] = first;
    out[2 * stride] = in[4 * stride];
    out[3 * stride] = second;
}

BODY void transform_1d_gradient(enum scheme scheme, const vec *in, vec *out, int stride) /* applies A (winograd.h) */
{
    const vec x0 = in[0], x1 = in[stride];
    if (scheme == HALF) {
        out[0] = out[3 * stride] = x0;
        out[stride] = x0 + x1;
        out[2 * stride] = out[4 * stride] = x1;
        return;
    }
    if (scheme == TWO) {
        out[0] = x0;
        out[stride] = x0 + x1;
        out[2 * stride] = x0 - x1;
        out[3 * stride] = -x1;
        return;
    }
    const vec x2 = in[2 * stride], x3 = in[3 * stride];
    const vec even = x0 + x2, odd = x1 + x3, even2 = x0 + 4.0F * x2, odd2 = 2.0F * x1 + 8.0F * x3;
    out[0] = x0;
    out[stride] = even + odd;
    out[2 * stride] = even - odd;
    out[3 * stride] = even2 + odd2;
    out[4 * stride] = even2 - odd2;
    out[5 * stride] = x3;
}

BODY void transform_1d_weights(enum scheme scheme, const vec *in, vec *out, int stride) /* applies G (winograd.h) */
{
    const vec w0 = in[0], w1 = in[stride], w2 = in[2 * stride];
    out[0] = w0;
    if (scheme == HALF) {
        out[stride] = w0 + w2;
        out[3 * stride] = w1;
        return;
    }
    if (scheme == TWO) {
        out[stride] = 0.5F * (w0 + w2 + w1);
        out[2 * stride] = 0.5F * (w0 + w2 - w1);
        out[3 * stride] = w2;
        return;
    }
    const vec even = (w0 + w2) * (-1.0F / 6), odd = w1 * (1.0F / 6);
    const vec even2 = w0 * (1.0F / 24) + w2 * (1.0F / 6), odd2 = w1 * (1.0F / 12);
    out[0] = 0.25F * w0;
    out[stride] = even - odd;
    out[2 * stride] = even + odd;
    out[3 * stride] = even2 + odd2;
    out[4 * stride] = even2 - odd2;
    out[5 * stride] = w2;
}

BODY void transform_1d_weights_gradient(enum scheme scheme, const vec *in, vec *out, int stride) /* applies G' */
{
    if (scheme == HALF) {
        const vec both = in[stride], end = in[2 * stride];
        out[0] = in[0] + both;
        out[stride] = in[3 * stride];
        out[2 * stride] = both + end;
        return;
    }
    const vec p = in[stride] + in[2 * stride], q = in[2 * stride] - in[stride];
    if (scheme == TWO) {
        const vec last = in[3 * stride];
        out[0] = in[0] + 0.5F * p;
        out[stride] = -0.5F * q;
        out[2 * stride] = 0.5F * p + last;
        return;
    }
    const vec r = in[3 * stride] + in[4 * stride], s = in[3 * stride] - in[4 * stride], last = in[5 * stride];
    out[0] = 0.25F * in[0] - p * (1.0F / 6) + r * (1.0F / 24);
    out[stride] = q * (1.0F / 6) + s * (1.0F / 12);
    out[2 * stride] = (r - p) * (1.0F / 6) + last;
}

/* Apply a 1-D transform to columns, then rows. The tile's side length changes from `from` to `to`. Rows are
 * always MOST_SIDE vectors apart. */
#define BOTH(transform, scheme, tile, from, to)                                                                        \
    do {                                                                                                               \
        const int from_side = (from), to_side = (to);                                                                  \
        UNROLL for (int k = 0; k < from_side; k++) transform(scheme, (tile) + k, (tile) + k, MOST_SIDE);               \
        UNROLL for (int k = 0; k < to_side; k++) transform(scheme, (tile) + k * MOST_SIDE, (tile) + k * MOST_SIDE, 1); \
    } while (0)

/* ---- tiles ---- */

/* The tiling: rows and columns per image, and the number of tiles in the batch. */
struct grid {
    enum scheme scheme;
    size_t rows, columns, tiles;
};

static enum scheme scheme_of(const struct winograd *winograd)
{
    if (winograd->stride == 2)
        return HALF;
    return winograd->tile == 2 ? TWO : FOUR;
}

static struct grid grid_of(const struct winograd *winograd)
{
    const struct value *value = winograd->result;
    size_t m = (size_t)winograd->tile, rows = (value->height + m - 1) / m, columns = (value->width + m - 1) / m;
    return (struct grid){
        .scheme = scheme_of(winograd), .rows = rows, .columns = columns, .tiles = rows * columns * value->images};
}

/* The top left pixel of a tile. */
struct spot {
    size_t image, y, x;
};

static struct spot spot_of(const struct grid *grid, size_t tile, size_t step)
{
    size_t within = tile % (grid->rows * grid->columns);
    return (struct spot){.image = tile / (grid->rows * grid->columns),
                         .y = within / grid->columns * step,
                         .x = within % grid->columns * step};
}

/* Move to the next tile. This avoids the divisions of spot_of(), which take as long as a transform. */
static inline void spot_advance(const struct grid *grid, size_t step, struct spot *spot)
{
    spot->x += step;
    if (spot->x < grid->columns * step)
        return;
    spot->x = 0;
    spot->y += step;
    if (spot->y < grid->rows * step)
        return;
    spot->y = 0;
    spot->image++;
}

/* Return the offset, in floats, of the first pixel of channel (group * WIDTH) in the first image. */
static size_t channels_offset(const struct value *value, size_t group)
{
    const size_t groups = value->block / WIDTH;
    return value_offset(value, 0, group / groups) + group % groups * WIDTH;
}

/* Read side x side pixels, starting `before` pixels above and left of `spot`. Pixels outside the image read as 0. */
BODY void read_tile(const struct value *value, const float *block, const struct spot *spot, int side, size_t before,
                    vec *tile)
{
    const size_t width = value->width, height = value->height, b = WIDTH == 16 ? WIDTH : value->block;
    block += spot->image * value_image_stride(value);
    UNROLL for (int i = 0; i < side; i++)
    {
        const size_t y = spot->y + (size_t)i - before; /* a negative y wraps around and fails the bound check */
        const size_t end = y < height ? width : 0;
        UNROLL for (int j = 0; j < side; j++)
        {
            const size_t x = spot->x + (size_t)j - before;
            tile[i * MOST_SIDE + j] = x < end ? READ(block + (y * width + x) * b) : (vec){0};
            if (PREFETCH && i >= side - 4 && j >= side - 4) /* the tile's new pixels, in the next channels */
                fetch_later(block, (y * width + x) * b + value_block_stride(value));
        }
    }
}

/* Tiles after the Winograd transform. `data` has the layout [element of tile][channel / WIDTH][tile][WIDTH]. `point` is
 * the stride of the first dimension, in floats. */
struct matrix {
    float *data;
    size_t tiles, point;
};

/* Pad to an odd number of cache lines: power-of-two strides cause cache set conflicts. */
static size_t point_stride(size_t floats)
{
    size_t lines = (floats + LINE - 1) / LINE;
    return (lines | 1) * LINE;
}

/* The callers of the next two functions walk through each point's floats, in more streams than the processor follows. */
BODY void store_points(const vec *tile, int side, float *to, size_t point)
{
    UNROLL for (int i = 0; i < side; i++)
    {
        UNROLL for (int j = 0; j < side; j++)
        {
            float *at = to + (size_t)(i * side + j) * point;
            if (PREFETCH)
                fetch_soon(at, 2 * LINE);
            AT(at) = tile[i * MOST_SIDE + j];
        }
    }
}

BODY void load_points(const float *from, size_t point, int side, vec *tile)
{
    UNROLL for (int i = 0; i < side; i++)
    {
        UNROLL for (int j = 0; j < side; j++)
        {
            const float *at = from + (size_t)(i * side + j) * point;
            if (PREFETCH)
                fetch_soon(at, 2 * LINE);
            tile[i * MOST_SIDE + j] = READ(at);
        }
    }
}

/* Fill the matrix `to` with the transformed tiles of one channel block, starting at tile `first`. */
BODY void source_tiles(enum scheme scheme, bool turned, const struct grid *grid, const struct value *value,
                       const float *data, size_t block, size_t first, const struct matrix *to)
{
    struct spot spot = spot_of(grid, first, READ_STEP(scheme, turned));
    data += channels_offset(value, block);
    for (size_t t = 0; t < to->tiles; t++, spot_advance(grid, READ_STEP(scheme, turned), &spot)) {
        vec tile[MOST_POINTS];
        read_tile(value, data, &spot, READ_SIDE(scheme, turned), READ_BEFORE(scheme, turned), tile);
        if (turned)
            BOTH(transform_1d_source_turned, scheme, tile, READ_SIDE(scheme, true), POINTS_SIDE(scheme));
        else
            BOTH(transform_1d_source, scheme, tile, READ_SIDE(scheme, false), POINTS_SIDE(scheme));
        store_points(tile, POINTS_SIDE(scheme), to->data + (block * to->tiles + t) * WIDTH, to->point);
    }
}

BODY void gradient_tiles(enum scheme scheme, const struct grid *grid, const struct value *value, const float *data,
                         size_t block, size_t first, const struct matrix *to)
{
    struct spot spot = spot_of(grid, first, RESULT_SIDE(scheme));
    data += channels_offset(value, block);
    for (size_t t = 0; t < to->tiles; t++, spot_advance(grid, RESULT_SIDE(scheme), &spot)) {
        vec tile[MOST_POINTS];
        read_tile(value, data, &spot, RESULT_SIDE(scheme), 0, tile);
        BOTH(transform_1d_gradient, scheme, tile, RESULT_SIDE(scheme), POINTS_SIDE(scheme));
        store_points(tile, POINTS_SIDE(scheme), to->data + (block * to->tiles + t) * WIDTH, to->point);
    }
}

/* Store the side x side pixels at `spot`, except for those outside the image. */
BODY void write_tile(const struct value *value, float *block, const struct spot *spot, int side, const vec *tile)
{
    const size_t width = value->width, height = value->height, b = WIDTH == 16 ? WIDTH : value->block;
    block += spot->image * value_image_stride(value);
    UNROLL for (int i = 0; i < side; i++)
    {
        const size_t y = spot->y + (size_t)i, end = y < height ? width : 0;
        UNROLL for (int j = 0; j < side; j++)
        {
            const size_t x = spot->x + (size_t)j;
            if (PREFETCH)
                fetch_later(block, (y * width + x) * b + value_block_stride(value));
            if (x < end)
                AT(block + (y * width + x) * b) = tile[i * MOST_SIDE + j];
        }
    }
}

/* Apply the inverse transform and store the output pixels. `from->data` must already point to the channel block. */
BODY void result_tiles(enum scheme scheme, bool turned, const struct grid *grid, const struct value *value, float *data,
                       size_t block, size_t first, const struct matrix *from)
{
    struct spot spot = spot_of(grid, first, WRITE_SIDE(scheme, turned));
    data += channels_offset(value, block);
    for (size_t t = 0; t < from->tiles; t++, spot_advance(grid, WRITE_SIDE(scheme, turned), &spot)) {
        vec tile[MOST_POINTS];
        load_points(from->data + t * WIDTH, from->point, POINTS_SIDE(scheme), tile);
        if (turned)
            BOTH(transform_1d_result_turned, scheme, tile, POINTS_SIDE(scheme), WRITE_SIDE(scheme, true));
        else
            BOTH(transform_1d_result, scheme, tile, POINTS_SIDE(scheme), WRITE_SIDE(scheme, false));
        write_tile(value, data, &spot, WRITE_SIDE(scheme, turned), tile);
    }
}

/* ---- weights ---- */

/* A panel is a group of PANEL output channels (two SIMD vectors) that are processed together. Transformed weights have
 * the layout [element of tile][panel][input channel][PANEL]. */
enum { HALVES = 2, PANEL = HALVES * WIDTH };

#if WIDTH == 16
/* Transpose 16x16 floats by interleaving rows k and k + 8 four times. */
BODY void transpose(vec *row)
{
    vec other[WIDTH];
    UNROLL for (int round = 0; round < 4; round++)
    {
        const vec *from = round % 2 == 0 ? row : other;
        vec *to = round % 2 == 0 ? other : row;
        UNROLL for (int k = 0; k < 8; k++)
        {
            to[2 * k] = SHUFFLE(from[k], from[k + 8], 0, 16, 1, 17, 2, 18, 3, 19, 4, 20, 5, 21, 6, 22, 7, 23);
            to[2 * k + 1] = SHUFFLE(from[k], from[k + 8], 8, 24, 9, 25, 10, 26, 11, 27, 12, 28, 13, 29, 14, 30, 15, 31);
        }
    }
}
#else
BODY void transpose(vec *row)
{
    __m256 a[WIDTH], b[WIDTH];
    UNROLL for (int k = 0; k < 4; k++)
    {
        a[2 * k] = _mm256_unpacklo_ps((__m256)row[2 * k], (__m256)row[2 * k + 1]);
        a[2 * k + 1] = _mm256_unpackhi_ps((__m256)row[2 * k], (__m256)row[2 * k + 1]);
    }
    UNROLL for (int k = 0; k < 2; k++)
    {
        b[4 * k] = _mm256_shuffle_ps(a[4 * k], a[4 * k + 2], 0x44);
        b[4 * k + 1] = _mm256_shuffle_ps(a[4 * k], a[4 * k + 2], 0xEE);
        b[4 * k + 2] = _mm256_shuffle_ps(a[4 * k + 1], a[4 * k + 3], 0x44);
        b[4 * k + 3] = _mm256_shuffle_ps(a[4 * k + 1], a[4 * k + 3], 0xEE);
    }
    UNROLL for (int k = 0; k < 4; k++)
    {
        row[k] = (vec)_mm256_permute2f128_ps(b[k], b[k + 4], 0x20);
        row[k + 4] = (vec)_mm256_permute2f128_ps(b[k], b[k + 4], 0x31);
    }
}
#endif

/* Return the offset of the first weight for output channel o * WIDTH and input channel i * WIDTH. */
static size_t weights_offset(size_t block, size_t in, size_t o, size_t i)
{
    if (block == WIDTH) /* avoids the divisions */
        return (o * in + i * WIDTH) * TAPS * WIDTH;
    const size_t groups = block / WIDTH;
    return ((o / groups * (in / block) + i / groups) * TAPS * block + i % groups * WIDTH) * block + o % groups * WIDTH;
}

/* Apply the Winograd transform to the filters of WIDTH input channels and PANEL output channels. For backward-data
 * (`turned`), first swap input and output channels and rotate each filter by 180 degrees. */
BODY void panel_rows(enum scheme scheme, const float *const *block, size_t b, bool turned, float *to, size_t point)
{
    vec row[HALVES][TAPS][WIDTH];
    for (int half = 0; turned && half < HALVES; half++) {
        for (int tap = 0; tap < TAPS; tap++) {
            vec *rows = row[half][TAPS - 1 - tap];
            UNROLL for (int i = 0; i < WIDTH; i++) rows[i] = READ(block[half] + ((size_t)tap * b + (size_t)i) * b);
            transpose(rows);
        }
    }
    const float *from[HALVES] = {turned ? (const float *)row[0] : block[0], turned ? (const float *)row[1] : block[1]};
    const size_t side = turned ? WIDTH : b;
    for (int i = 0; i < WIDTH; i++) {
        for (int half = 0; half < HALVES; half++) { /* this is the inner loop, so that stores are contiguous */
            vec tile[MOST_POINTS];
            UNROLL for (int tap = 0; tap < TAPS; tap++)
            {
                tile[tap / KERNEL * MOST_SIDE + tap % KERNEL] =
                    READ(from[half] + ((size_t)tap * side + (size_t)i) * side);
            }
            BOTH(transform_1d_weights, scheme, tile, KERNEL, WEIGHTS_SIDE(scheme));
            store_points(tile, WEIGHTS_SIDE(scheme), to + i * PANEL + half * WIDTH, point);
        }
    }
}

/* Input and output of a forward or backward-data pass. */
struct direction {
    const struct value *in, *out;
    bool turned; /* backward-data */
};

/* Transform the filters of PANEL output channels, starting at channel `number` * PANEL. `first` and `count` select the
 * input channels, in units of WIDTH. */
BODY void panel(enum scheme scheme, const struct direction *way, const float *weights, size_t number, size_t first,
                size_t count, float *to, size_t point)
{
    const size_t b = way->in->block;
    for (size_t i = first; i < first + count; i++, to += WIDTH * PANEL) {
        const float *block[HALVES];
        for (size_t half = 0; half < HALVES; half++) {
            size_t o = number * HALVES + half;
            block[half] = weights + (way->turned ? weights_offset(b, way->out->channels, i, o)
                                                 : weights_offset(b, way->in->channels, o, i));
        }
        if (WIDTH == 16 || b == WIDTH) /* a constant block size gives faster code */
            panel_rows(scheme, block, WIDTH, way->turned, to, point);
        else
            panel_rows(scheme, block, b, way->turned, to, point);
    }
}

TARGET static void transform_panel(enum scheme scheme, const struct direction *way, const float *weights, size_t number,
                                   float *to, size_t point)
{
    const size_t in = way->in->channels, blocks = in / WIDTH;
    to += number * PANEL * in;
    if (scheme == TWO)
        panel(TWO, way, weights, number, 0, blocks, to, point);
    else if (scheme == FOUR)
        panel(FOUR, way, weights, number, 0, blocks, to, point);
    else
        panel(HALF, way, weights, number, 0, blocks, to, point);
}

#include "nn/cpu/winograd_products.h"

/* ---- sizes ---- */

static size_t larger(size_t a, size_t b)
{
    return a > b ? a : b;
}

static size_t points_of(enum scheme scheme)
{
    return (size_t)(POINTS_SIDE(scheme) * POINTS_SIDE(scheme));
}

static size_t weight_points_of(enum scheme scheme)
{
    return (size_t)(WEIGHTS_SIDE(scheme) * WEIGHTS_SIDE(scheme));
}

/* Return the number of tiles to process at a time (a chunk), tuned on Zen 3. The weight gradient uses larger chunks,
 * because long inner loops matter more to its speed than L2 misses do. On Skylake this holds only for many channels.
 * With stride 2, its chunks affect the rounding, because several points add to one sum. */
static size_t chunk_of(const struct winograd *winograd, bool by_weights)
{
    enum { WIDE = 512, NARROW_TILES = 24, WIDE_TILES = 48, SUM_TILES = 192, FEW = 128 };
    size_t tiles = grid_of(winograd).tiles, most = SUM_TILES;
    if (by_weights && WIDTH == 16 && winograd->stride == 1 && winograd->source->channels <= FEW)
        most = winograd->source->channels <= FEW / 2 ? 32 : 48;
    if (by_weights)
        return smaller(tiles, most);
    most = winograd->source->channels + winograd->result->channels >= WIDE ? WIDE_TILES : NARROW_TILES;
    size_t threads = (size_t)winograd->threads, chunks = (tiles + most - 1) / most;
    chunks = (chunks + threads - 1) / threads * threads;
    return (tiles + chunks - 1) / chunks;
}

static size_t weights_stride(const struct winograd *winograd)
{
    return point_stride(winograd->source->channels * winograd->result->channels);
}

/* Return the scratch size for the inputs and outputs of `chunk` tiles, in floats per tile element. */
static size_t chunk_stride(const struct winograd *winograd, size_t chunk)
{
    return point_stride(winograd->source->channels * chunk) + point_stride(winograd->result->channels * chunk);
}

/* Return true to transform the weights in small parts just before use, rather than all in advance. This saves memory
 * traffic, which limits the speed of layers with few tiles and many weights (measured on Zen 3). */
static bool panel_by_panel(const struct winograd *winograd)
{
    enum { MOST_TILES = WIDTH == 16 ? 200 : 128, LEAST_WEIGHTS = 1 << 20 };
    return grid_of(winograd).tiles <= MOST_TILES &&
           weight_points_of(scheme_of(winograd)) * weights_stride(winograd) >= LEAST_WEIGHTS;
}

/* Return true if the weight gradient should be computed in cache-sized parts. This pays off with few tiles. */
static bool part_by_part(const struct winograd *winograd)
{
    enum { MOST_TILES = WIDTH == 16 ? 128 : 24 }; /* one chunk at most, so that the rounding is that of sum_chunks() */
    return panel_by_panel(winograd) && grid_of(winograd).tiles <= MOST_TILES;
}

/* Input channels per iteration, chosen so that their transformed weights fit into L2. */
static size_t panel_inputs(enum scheme scheme)
{
    return scheme == FOUR ? (WIDTH == 16 ? 64 : 56) : 128;
}

/* Input channels per iteration of backward-weights, chosen so that their partial sums fit into L2. */
constexpr int PART_INPUTS = 64;

static size_t part_stride(void)
{
    return point_stride((size_t)PART_INPUTS * MOST_GROUPS * WIDTH);
}

/* Return the number of scratch floats that each thread needs if panel_by_panel() is true. */
static size_t panel_floats(const struct winograd *winograd)
{
    const enum scheme scheme = scheme_of(winograd);
    return weight_points_of(scheme) * point_stride(panel_inputs(scheme) * PANEL) +
           points_of(scheme) * point_stride(grid_of(winograd).tiles * PANEL);
}

/* Total scratch floats: the transformed input, plus each thread's part. */
static size_t panel_by_panel_floats(const struct winograd *winograd)
{
    const size_t in = winograd->source->channels, out = winograd->result->channels;
    return points_of(scheme_of(winograd)) * point_stride(larger(in, out) * grid_of(winograd).tiles) +
           panel_floats(winograd) * (size_t)winograd->threads;
}

static size_t part_by_part_floats(const struct winograd *winograd)
{
    const enum scheme scheme = scheme_of(winograd);
    return points_of(scheme) * chunk_stride(winograd, grid_of(winograd).tiles) +
           weight_points_of(scheme) * part_stride() * (size_t)winograd->threads;
}

static enum status scratch_floats(const struct winograd *winograd, size_t *count)
{
    const enum scheme scheme = scheme_of(winograd);
    size_t workers = 0, weights = 0, sums = chunk_stride(winograd, chunk_of(winograd, true));
    if (ckd_mul(&workers, chunk_stride(winograd, chunk_of(winograd, false)), (size_t)winograd->threads) ||
        ckd_mul(&weights, weights_stride(winograd), weight_points_of(scheme)) ||
        ckd_mul(count, larger(sums, workers), points_of(scheme)) || ckd_add(count, *count, weights))
        return fail(STATUS_USAGE, "a batch of %zu images is too large", winograd->source->images);
    if (panel_by_panel(winograd))
        *count = larger(*count, panel_by_panel_floats(winograd));
    if (part_by_part(winograd))
        *count = larger(*count, part_by_part_floats(winograd));
    return STATUS_OK;
}

/* ---- forward and backward-data ---- */

/* Arguments shared by all threads of one call. */
struct pass {
    const struct winograd *winograd;
    struct grid grid;
    struct direction way;
    const float *input, *weights;
    float *transformed; /* the weights after the Winograd transform */
    float *output;
};

/* The rows of pixels under `count` tiles from `first` on. Tiles are `step` pixels apart and reach `margin` rows
 * further. Unless the layout is folded, the range ends with the first tile's image. */
static struct lines pixels_under(const struct grid *grid, const struct value *value, const float *data, size_t first,
                                 size_t count, size_t step, size_t margin)
{
    if (!PREFETCH || count == 0)
        return (struct lines){};
    const struct spot top = spot_of(grid, first, step), bottom = spot_of(grid, first + count - 1, step);
    const size_t images = value->folded ? bottom.image - top.image : 0;
    const size_t end =
        top.image + images == bottom.image ? smaller(bottom.y + step + margin, value->height) : value->height;
    return (struct lines){.start = data + value_offset(value, top.image, 0) + top.y * value->width * WIDTH,
                          .runs = value->channels / WIDTH,
                          .lines = (images * value->height + end - top.y) * value->width,
                          .stride = value_block_stride(value)};
}

BODY void convolve_chunk(enum scheme scheme, bool turned, const struct pass *pass, size_t first, size_t count,
                         float *scratch)
{
    const size_t in = pass->way.in->channels, out = pass->way.out->channels, points = points_of(scheme);
    const size_t stride = weights_stride(pass->winograd);
    const struct matrix v = {.data = scratch, .tiles = count, .point = point_stride(in * count)};
    struct matrix y = {.data = scratch + points * v.point, .tiles = count, .point = point_stride(out * count)};
    for (size_t block = 0; block < in / WIDTH; block++)
        source_tiles(scheme, turned, &pass->grid, pass->way.in, pass->input, block, first, &v);
    const size_t fetches = product_fetches(in, count) * (out / PANEL), end = first + count;
    struct wanted wanted = {};
    ahead_add(&wanted.later, pixels_under(&pass->grid, pass->way.in, pass->input, end,
                                          smaller(count, pass->grid.tiles - end), READ_STEP(scheme, turned), 1));
    ahead_add(&wanted.later,
              pixels_under(&pass->grid, pass->way.out, pass->output, first, count, WRITE_SIDE(scheme, turned), 0));
    ahead_pace(&wanted.later, points * fetches);
    for (size_t k = 0; k < points; k++) {
        const float *u = pass->transformed + weight_of(scheme, k) * stride;
        ahead_only(&wanted.next, floats_at(pass->transformed + weight_of(scheme, (k + 1) % points) * stride, in * out),
                   fetches);
        for (size_t o = 0; o < out; o += PANEL)
            product(in, count, v.data + k * v.point, u + o * in, false, y.data + k * y.point + o * count, &wanted);
    }
    for (size_t block = 0; block < out / WIDTH; block++, y.data += count * WIDTH)
        result_tiles(scheme, turned, &pass->grid, pass->way.out, pass->output, block, first, &y);
}

TARGET static void convolve_tiles(const struct pass *pass, size_t first, size_t count, float *scratch)
{
    if (pass->grid.scheme == TWO) /* with stride 1, backward-data uses the same tile transforms as forward */
        convolve_chunk(TWO, false, pass, first, count, scratch);
    else if (pass->grid.scheme == FOUR)
        convolve_chunk(FOUR, false, pass, first, count, scratch);
    else if (pass->way.turned)
        convolve_chunk(HALF, true, pass, first, count, scratch);
    else
        convolve_chunk(HALF, false, pass, first, count, scratch);
}

/* Transform all input tiles of one channel block. */
TARGET static void transform_source(const struct pass *pass, size_t block, const struct matrix *v)
{
    if (pass->grid.scheme == TWO)
        source_tiles(TWO, false, &pass->grid, pass->way.in, pass->input, block, 0, v);
    else if (pass->grid.scheme == FOUR)
        source_tiles(FOUR, false, &pass->grid, pass->way.in, pass->input, block, 0, v);
    else if (pass->way.turned)
        source_tiles(HALF, true, &pass->grid, pass->way.in, pass->input, block, 0, v);
    else
        source_tiles(HALF, false, &pass->grid, pass->way.in, pass->input, block, 0, v);
}

/* The weights that panel() reads for `count` input channels from `first` on. */
static struct lines panel_weights(const struct pass *pass, size_t number, size_t first, size_t count)
{
    if (!PREFETCH || number * PANEL == pass->way.out->channels)
        return (struct lines){};
    const size_t in = pass->way.in->channels, out = pass->way.out->channels;
    if (pass->way.turned)
        return (struct lines){pass->weights + weights_offset(WIDTH, out, first / WIDTH, number * HALVES), count / WIDTH,
                              (size_t)PANEL * TAPS, out * TAPS * WIDTH};
    return (struct lines){pass->weights + weights_offset(WIDTH, in, number * HALVES, first / WIDTH), HALVES,
                          count * TAPS, in * TAPS * WIDTH};
}

/* Compute PANEL output channels for all tiles. Transform only as many weights at a time as fit into L2. */
BODY void panel_results(enum scheme scheme, bool turned, const struct pass *pass, size_t number, const struct matrix *v,
                        float *scratch)
{
    const size_t in = pass->way.in->channels, some = panel_inputs(scheme), stride = point_stride(some * PANEL);
    struct matrix y = {.data = scratch + weight_points_of(scheme) * stride,
                       .tiles = v->tiles,
                       .point = point_stride(v->tiles * PANEL)};
    for (size_t c = 0; c < in; c += some) {
        const size_t count = smaller(some, in - c);
        panel(scheme, &pass->way, pass->weights, number, c / WIDTH, count / WIDTH, scratch, stride);
        const size_t fetches = product_fetches(count, v->tiles), next = c + count < in ? c + count : 0;
        struct wanted wanted = {};
        ahead_only(&wanted.later, panel_weights(pass, next > 0 ? number : number + 1, next, smaller(some, in - next)),
                   points_of(scheme) * fetches);
        for (size_t k = 0; k < points_of(scheme); k++) {
            const float *from = v->data + k * v->point + c * v->tiles;
            ahead_only(&wanted.next, floats_at(from + v->point, k + 1 < points_of(scheme) ? count * v->tiles : 0),
                       fetches);
            product(count, v->tiles, from, scratch + weight_of(scheme, k) * stride, c > 0, y.data + k * y.point,
                    &wanted);
        }
    }
    for (size_t half = 0; half < HALVES; half++, y.data += y.tiles * WIDTH)
        result_tiles(scheme, turned, &pass->grid, pass->way.out, pass->output, number * HALVES + half, 0, &y);
}

TARGET static void convolve_panel(const struct pass *pass, size_t number, const struct matrix *v, float *scratch)
{
    if (pass->grid.scheme == TWO)
        panel_results(TWO, false, pass, number, v, scratch);
    else if (pass->grid.scheme == FOUR)
        panel_results(FOUR, false, pass, number, v, scratch);
    else if (pass->way.turned)
        panel_results(HALF, true, pass, number, v, scratch);
    else
        panel_results(HALF, false, pass, number, v, scratch);
}

static void convolve_panels(struct pass *pass, float *scratch)
{
    const size_t in = pass->way.in->channels, tiles = pass->grid.tiles, threads = (size_t)pass->winograd->threads;
    const struct matrix v = {.data = scratch, .tiles = tiles, .point = point_stride(in * tiles)};
    const size_t lent = panel_floats(pass->winograd);
    const int blocks = (int)(in / WIDTH), workers = pass->winograd->threads;
    const size_t panels = pass->way.out->channels / PANEL;
    scratch += points_of(pass->grid.scheme) * v.point;
#pragma omp parallel for schedule(static) num_threads(workers)
    for (int k = 0; k < blocks; k++)
        transform_source(pass, (size_t)k, &v);
#pragma omp parallel for schedule(static) num_threads(workers)
    for (int worker = 0; worker < workers; worker++) {
        size_t end = panels * ((size_t)worker + 1) / threads;
        for (size_t k = panels * (size_t)worker / threads; k < end; k++)
            convolve_panel(pass, k, &v, scratch + (size_t)worker * lent);
    }
}

static void convolve(const struct winograd *winograd, struct pass *pass, float *scratch)
{
    pass->winograd = winograd;
    pass->grid = grid_of(winograd);
    if (panel_by_panel(winograd)) {
        convolve_panels(pass, scratch);
        return;
    }
    const size_t stride = weights_stride(winograd), chunk = chunk_of(winograd, false);
    pass->transformed = scratch;
    const size_t lent = chunk_stride(winograd, chunk) * points_of(pass->grid.scheme);
    scratch += stride * weight_points_of(pass->grid.scheme);
    const size_t tiles = pass->grid.tiles, chunks = (tiles + chunk - 1) / chunk, threads = (size_t)winograd->threads;
    int panels = (int)(pass->way.out->channels / PANEL), workers = winograd->threads;
#pragma omp parallel for schedule(static) num_threads(workers)
    for (int k = 0; k < panels; k++)
        transform_panel(pass->grid.scheme, &pass->way, pass->weights, (size_t)k, pass->transformed, stride);
#pragma omp parallel for schedule(static) num_threads(workers)
    for (int worker = 0; worker < workers; worker++) {
        size_t end = chunks * ((size_t)worker + 1) / threads;
        for (size_t k = chunks * (size_t)worker / threads; k < end; k++)
            convolve_tiles(pass, k * chunk, smaller(chunk, tiles - k * chunk), scratch + (size_t)worker * lent);
    }
}

static void forward(const struct winograd *winograd, const float *source, const float *weights, float *result,
                    float *scratch)
{
    struct pass pass = {.way = {.in = winograd->source, .out = winograd->result},
                        .input = source,
                        .weights = weights,
                        .output = result};
    convolve(winograd, &pass, scratch);
}

static void backward_data(const struct winograd *winograd, const float *result_gradient, const float *weights,
                          float *source_gradient, float *scratch)
{
    struct pass pass = {.way = {.in = winograd->result, .out = winograd->source, .turned = true},
                        .input = result_gradient,
                        .weights = weights,
                        .output = source_gradient};
    convolve(winograd, &pass, scratch);
}

/* ---- backward-weights ---- */

/* State of the backward-weights pass for the tiles that it currently processes. */
struct chunk {
    const struct winograd *winograd;
    struct grid grid;
    const float *source, *gradient;
    size_t first;
    struct matrix v, d; /* transformed tiles of the input (v) and of the output gradient (d) */
    float *sums;        /* the transformed weight gradient, as [tile element][O/WIDTH][I][WIDTH] */
    size_t point;
};

/* Transform the tiles of one channel block of the input or of the output gradient. The input's blocks are numbered
 * first, followed by the output gradient's blocks. */
BODY void both_tiles(enum scheme scheme, const struct chunk *chunk, size_t block)
{
    const struct winograd *winograd = chunk->winograd;
    const size_t blocks = winograd->source->channels / WIDTH;
    if (block < blocks)
        source_tiles(scheme, false, &chunk->grid, winograd->source, chunk->source, block, chunk->first, &chunk->v);
    else
        gradient_tiles(scheme, &chunk->grid, winograd->result, chunk->gradient, block - blocks, chunk->first,
                       &chunk->d);
}

TARGET static void transform_block(const struct chunk *chunk, size_t block)
{
    if (chunk->grid.scheme == TWO)
        both_tiles(TWO, chunk, block);
    else if (chunk->grid.scheme == FOUR)
        both_tiles(FOUR, chunk, block);
    else
        both_tiles(HALF, chunk, block);
}

/* Add the contribution of the tiles in `chunk` to element `weight` of the transformed weight gradient. One call covers
 * up to MOST_GROUPS * WIDTH output channels. */
static void sum_group(const struct chunk *chunk, size_t weight, size_t group)
{
    const size_t in = chunk->winograd->source->channels, blocks = chunk->winograd->result->channels / WIDTH;
    const size_t o = group * MOST_GROUPS, count = chunk->v.tiles, points = points_of(chunk->grid.scheme);
    struct gradient of = {.groups = smaller(MOST_GROUPS, blocks - o),
                          .in = in,
                          .count = count,
                          .add = chunk->first > 0,
                          .to = chunk->sums + weight * chunk->point + o * in * WIDTH};
    const size_t fetches = gradient_fetches(in, count), outputs = of.groups * WIDTH;
    for (size_t point = 0; point < points; point++) {
        if (weight_of(chunk->grid.scheme, point) != weight)
            continue;
        struct wanted wanted = {};
        of.v = chunk->v.data + point * chunk->v.point;
        of.d = chunk->d.data + point * chunk->d.point + o * count * WIDTH;
        if (o + of.groups < blocks) { /* the next group follows */
            ahead_add(&wanted.next, floats_at(of.d + outputs * count, outputs * count));
            ahead_add(&wanted.later, floats_at(of.to + outputs * in, outputs * in));
        } else if (point + 1 < points) { /* the next point follows, except sometimes with stride 2 */
            const size_t following = weight_of(chunk->grid.scheme, point + 1);
            ahead_add(&wanted.next, floats_at(chunk->d.data + (point + 1) * chunk->d.point, outputs * count));
            ahead_add(&wanted.next, floats_at(of.v + chunk->v.point, in * count));
            ahead_add(&wanted.later, floats_at(chunk->sums + following * chunk->point, outputs * in));
        }
        ahead_pace(&wanted.next, fetches);
        ahead_pace(&wanted.later, fetches);
        gradient_product(&of, &wanted);
        of.add = true;
    }
}

/* Transform the sums back into 3x3 filter gradients, for `count` input and WIDTH output channels. `to` must point to
 * the first input channel of a channel block. */
BODY void weights_block(enum scheme scheme, size_t b, size_t count, const float *sums, size_t point, float *to)
{
    for (size_t c = 0; c < count; c++) {
        vec tile[MOST_POINTS];
        load_points(sums + c * WIDTH, point, WEIGHTS_SIDE(scheme), tile);
        BOTH(transform_1d_weights_gradient, scheme, tile, WEIGHTS_SIDE(scheme), KERNEL);
        const size_t within = c & (b - 1); /* b is 8 or 16 */
        float *block = to + ((c - within) * TAPS + within) * b;
        UNROLL for (int tap = 0; tap < TAPS; tap++)
        {
            if (PREFETCH)
                fetch_soon(block, (size_t)(tap + TAPS) * b * b);
            AT(block + (size_t)tap * b * b) = tile[tap / KERNEL * MOST_SIDE + tap % KERNEL];
        }
    }
}

TARGET static void finish_weights(enum scheme scheme, size_t b, size_t count, const float *sums, size_t point,
                                  float *to)
{
    if (scheme == TWO)
        weights_block(TWO, b, count, sums, point, to);
    else if (scheme == FOUR)
        weights_block(FOUR, b, count, sums, point, to);
    else
        weights_block(HALF, b, count, sums, point, to);
}

/* Compute one part of the weight gradient, small enough to fit into L2. The part covers one group of output channels
 * and up to PART_INPUTS input channels. `first` is the first input channel. */
static void finish_part(const struct chunk *chunk, size_t group, size_t first, float *sums, float *to)
{
    const size_t in = chunk->winograd->source->channels, blocks = chunk->winograd->result->channels / WIDTH;
    const size_t o = group * MOST_GROUPS, groups = smaller(MOST_GROUPS, blocks - o), tiles = chunk->v.tiles;
    const size_t count = smaller(PART_INPUTS, in - first), b = chunk->winograd->source->block;
    const enum scheme scheme = chunk->grid.scheme;
    bool begun[MOST_POINTS] = {false};
    const size_t fetches = gradient_fetches(count, tiles);
    struct wanted wanted = {};
    ahead_add(&wanted.later, (struct lines){to + weights_offset(b, in, o, first / WIDTH), PREFETCH * groups,
                                            count * TAPS, in * TAPS * WIDTH});
    ahead_pace(&wanted.later, points_of(scheme) * fetches);
    for (size_t point = 0; point < points_of(scheme); point++) {
        const size_t weight = weight_of(scheme, point);
        const struct gradient of = {.groups = groups,
                                    .in = count,
                                    .count = tiles,
                                    .v = chunk->v.data + point * chunk->v.point + first * tiles,
                                    .d = chunk->d.data + point * chunk->d.point + o * tiles * WIDTH,
                                    .add = begun[weight],
                                    .to = sums + weight * part_stride()};
        wanted.next = (struct ahead){};
        if (point + 1 < points_of(scheme)) {
            ahead_add(&wanted.next, floats_at(of.v + chunk->v.point, count * tiles));
            ahead_add(&wanted.next, floats_at(of.d + chunk->d.point, groups * WIDTH * tiles));
        }
        ahead_pace(&wanted.next, fetches);
        gradient_product(&of, &wanted);
        begun[weight] = true;
    }
    for (size_t k = 0; k < groups; k++)
        finish_weights(scheme, b, count, sums + k * count * WIDTH, part_stride(),
                       to + weights_offset(b, in, o + k, first / WIDTH));
}

static void transform_chunk(struct chunk *chunk, size_t count, float *scratch)
{
    const struct winograd *winograd = chunk->winograd;
    const size_t in = winograd->source->channels, out = winograd->result->channels;
    const int blocks = (int)((in + out) / WIDTH);
    chunk->v = (struct matrix){.data = scratch, .tiles = count, .point = point_stride(in * count)};
    chunk->d = (struct matrix){.data = scratch + points_of(chunk->grid.scheme) * chunk->v.point,
                               .tiles = count,
                               .point = point_stride(out * count)};
#pragma omp parallel for schedule(static) num_threads(winograd->threads)
    for (int k = 0; k < blocks; k++)
        transform_block(chunk, (size_t)k);
}

static size_t groups_of(const struct winograd *winograd)
{
    return (winograd->result->channels / WIDTH + MOST_GROUPS - 1) / MOST_GROUPS;
}

/* Backward-weights for few tiles: transform all tiles first, then compute the gradient in cache-sized parts. */
static void sum_parts(struct chunk *chunk, float *weights_gradient, float *scratch)
{
    const struct winograd *winograd = chunk->winograd;
    const size_t groups = groups_of(winograd), threads = (size_t)winograd->threads;
    const size_t parts = (winograd->source->channels + PART_INPUTS - 1) / PART_INPUTS * groups;
    const size_t lent = weight_points_of(chunk->grid.scheme) * part_stride();
    const int workers = winograd->threads;
    transform_chunk(chunk, chunk->grid.tiles, scratch);
    scratch += points_of(chunk->grid.scheme) * (chunk->v.point + chunk->d.point);
#pragma omp parallel for schedule(static) num_threads(workers)
    for (int worker = 0; worker < workers; worker++) {
        size_t end = parts * ((size_t)worker + 1) / threads;
        for (size_t k = parts * (size_t)worker / threads; k < end; k++)
            finish_part(chunk, k % groups, k / groups * PART_INPUTS, scratch + (size_t)worker * lent, weights_gradient);
    }
}

/* Backward-weights for many tiles: sum over a limited number of tiles at a time, then inverse-transform the total. */
static void sum_chunks(struct chunk *chunk, float *weights_gradient, float *scratch)
{
    const struct winograd *winograd = chunk->winograd;
    const size_t in = winograd->source->channels, out = winograd->result->channels, groups = groups_of(winograd);
    const size_t most = chunk_of(winograd, true), weights = weight_points_of(chunk->grid.scheme);
    const size_t b = winograd->source->block;
    const int tasks = (int)(weights * groups);
    chunk->sums = scratch;
    chunk->point = weights_stride(winograd);
    for (; chunk->first < chunk->grid.tiles; chunk->first += most) {
        transform_chunk(chunk, smaller(most, chunk->grid.tiles - chunk->first), scratch + weights * chunk->point);
#pragma omp parallel for schedule(static) num_threads(winograd->threads)
        for (int k = 0; k < tasks; k++)
            sum_group(chunk, (size_t)k / groups, (size_t)k % groups);
    }
#pragma omp parallel for schedule(static) num_threads(winograd->threads)
    for (int o = 0; o < (int)(out / WIDTH); o++)
        finish_weights(chunk->grid.scheme, b, in, chunk->sums + (size_t)o * in * WIDTH, chunk->point,
                       weights_gradient + weights_offset(b, in, (size_t)o, 0));
}

static void backward_weights(const struct winograd *winograd, const float *source, const float *result_gradient,
                             float *weights_gradient, float *scratch)
{
    struct chunk chunk = {
        .winograd = winograd, .grid = grid_of(winograd), .source = source, .gradient = result_gradient};
    const struct taps taps = {.source = winograd->source,
                              .result = winograd->result,
                              .stride = winograd->stride,
                              .threads = winograd->threads};
    if (taps_supported(&taps))
        taps_backward_weights(&taps, source, result_gradient, weights_gradient);
    else if (part_by_part(winograd))
        sum_parts(&chunk, weights_gradient, scratch);
    else
        sum_chunks(&chunk, weights_gradient, scratch);
}

const struct winograd_wide WINOGRAD_WIDE = {.scratch = scratch_floats,
                                            .forward = forward,
                                            .backward_data = backward_data,
                                            .backward_weights = backward_weights};

#else /* winograd_supported() is false, so these are never called */
const struct winograd_wide WINOGRAD_WIDE = {};
#endif
