/* pointwise.c - see pointwise.h. Each pass is a product C = A B, whose columns are the vector lanes:
 *
 *   pass               rows of C        columns of C      depth (summed)
 *   forward            pixels           output channels   input channels
 *   backward-data      pixels           input channels    output channels
 *   backward-weights   input channels   output channels   pixels */
#include "nn/cpu/pointwise.h"

#include "nn/cpu/ahead.h"

enum { WIDTH = 16, SQUARE = WIDTH * WIDTH };           /* a vector of WIDTH floats is one cache line */
enum { ROWS = 6, GROUPS = 4, PANEL = GROUPS * WIDTH }; /* the registers hold ROWS x PANEL sums */
/* The B of backward-weights exceeds L1. Tiles of twice the rows and half the columns read it half as often. */
enum { TALL_ROWS = 2 * ROWS, TALL_GROUPS = GROUPS / 2, QUAD = 4 };
/* Limits of a block, tuned on Skylake with 1 MiB of L2. The depths affect the rounding. */
enum { MOST_ROWS = 528, MOST_DEPTH = 128, MOST_WEIGHTS_ROWS = 256, MOST_WEIGHTS_DEPTH = 256 };

size_t pointwise_scratch(const struct pointwise *pointwise)
{
    return (size_t)pointwise->threads * MOST_DEPTH * PANEL;
}

#if defined(__x86_64__)
#include <immintrin.h>

#define TARGET __attribute__((target("avx512f")))
#define BODY static inline __attribute__((always_inline, target("avx512f")))
#define UNROLL _Pragma("GCC unroll 16")
#define ROLLED _Pragma("GCC unroll 1") /* longer loops are slower if two threads share the core */

bool pointwise_supported(const struct value *source, const struct value *result)
{
    return __builtin_cpu_supports("avx512f") && source->block == WIDTH && result->block == WIDTH &&
           source->channels % PANEL == 0 && result->channels % PANEL == 0;
}

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

static size_t divide_up(size_t a, size_t b)
{
    return (a + b - 1) / b;
}

/* ---- blocks ---- */

enum pass { FORWARD, BACKWARD_DATA, BACKWARD_WEIGHTS };

/* One dimension of the product, cut into `parts` per image. Channels and folded pixels count as a single image. */
struct axis {
    size_t images, length, part, parts;
};

struct range {
    size_t image, first, count;
};

/* Cut into nearly equal parts, which are multiples of `unit`. */
static struct axis axis_of(size_t images, size_t length, size_t most, size_t unit)
{
    const size_t part = divide_up(divide_up(length, divide_up(length, most)), unit) * unit;
    return (struct axis){.images = images, .length = length, .part = part, .parts = divide_up(length, part)};
}

static struct axis pixel_axis(const struct value *value, size_t most, size_t unit)
{
    return value->folded ? axis_of(1, value->images * value_pixels(value), most, unit)
                         : axis_of(value->images, value_pixels(value), most, unit);
}

static struct range range_of(const struct axis *axis, size_t number)
{
    const size_t first = number % axis->parts * axis->part;
    return (struct range){
        .image = number / axis->parts, .first = first, .count = smaller(axis->part, axis->length - first)};
}

struct product {
    enum pass pass;
    const struct value *in, *out; /* the tensors whose channels index A and the columns of C */
    const float *a, *b;
    float *c;
    const float *relu; /* if not NULL: add to C, and then clear C where this tensor of the same shape is not positive */
    struct axis rows, depth;
    size_t panels;
};

static struct lines tensor_region(const struct value *value, const float *data, struct range channels,
                                  struct range pixels)
{
    return (struct lines){.start =
                              data + value_offset(value, pixels.image, channels.first / WIDTH) + pixels.first * WIDTH,
                          .runs = channels.count / WIDTH,
                          .lines = pixels.count,
                          .stride = value_block_stride(value)};
}

static struct lines weights_region(size_t inputs, const float *weights, struct range out, struct range in)
{
    return (struct lines){.start = weights + out.first * inputs + in.first * WIDTH,
                          .runs = out.count / WIDTH,
                          .lines = in.count,
                          .stride = inputs * WIDTH};
}

/* The operands of one block product. */
struct block {
    struct lines a, b, c;
    struct lines relu; /* empty, except in the last block of a product that has this tensor */
    bool add;          /* C holds the sum of earlier blocks */
};

/* The numbers of a block along each dimension. */
struct place {
    size_t row, depth, panel;
};

static struct block block_at(const struct product *of, struct place place)
{
    const struct range rows = range_of(&of->rows, place.row), depth = range_of(&of->depth, place.depth);
    const struct range panel = {.first = place.panel * PANEL, .count = PANEL};
    if (of->pass == BACKWARD_WEIGHTS)
        return (struct block){.a = tensor_region(of->in, of->a, rows, depth),
                              .b = tensor_region(of->out, of->b, panel, depth),
                              .c = weights_region(of->in->channels, of->c, panel, rows),
                              .add = place.depth > 0};
    const bool masks = of->relu != nullptr && place.depth + 1 == of->depth.parts;
    return (struct block){.a = tensor_region(of->in, of->a, depth, rows),
                          .b = of->pass == FORWARD ? weights_region(of->in->channels, of->b, panel, depth)
                                                   : weights_region(of->out->channels, of->b, depth, panel),
                          .c = tensor_region(of->out, of->c, panel, rows),
                          .relu = masks ? tensor_region(of->out, of->relu, panel, rows) : (struct lines){},
                          .add = place.depth > 0 || of->relu != nullptr};
}

/* ---- products ---- */

/* Add the products at depth k, where k < WIDTH. a[q] points to row q * QUAD of A. A tile of channels may span two
 * blocks of channels, but a quad of rows does not. */
BODY void step(int rows, bool by_weights, size_t k, const float *const *a, const float *b, size_t b_stride,
               __m512 sum[TALL_ROWS][GROUPS])
{
    const size_t groups = by_weights ? TALL_GROUPS : GROUPS;
    __m512 column[GROUPS];
    UNROLL for (size_t g = 0; g < groups; g++) column[g] = _mm512_loadu_ps(b + g * b_stride + k * WIDTH);
    UNROLL for (int r = 0; r < rows; r++)
    {
        const __m512 factor =
            _mm512_set1_ps(by_weights ? a[r / QUAD][k * WIDTH + (size_t)r % QUAD] : a[0][(size_t)r * WIDTH + k]);
        UNROLL for (size_t g = 0; g < groups; g++) sum[r][g] = _mm512_fmadd_ps(factor, column[g], sum[r][g]);
    }
}

/* A NaN in `relu` counts as positive, as in kernels_body.h. */
BODY void store(int rows, size_t groups, __m512 sum[TALL_ROWS][GROUPS], bool add, const float *relu, float *c,
                size_t stride)
{
    UNROLL for (size_t g = 0; g < groups; g++)
    {
        UNROLL for (int r = 0; r < rows; r++)
        {
            const size_t at = g * stride + (size_t)r * WIDTH;
            __m512 value = add ? _mm512_add_ps(sum[r][g], _mm512_loadu_ps(c + at)) : sum[r][g];
            if (relu != nullptr)
                value = _mm512_maskz_mov_ps(
                    _mm512_cmp_ps_mask(_mm512_setzero_ps(), _mm512_loadu_ps(relu + at), _CMP_NGE_UQ), value);
            _mm512_storeu_ps(c + at, value);
        }
    }
}

/* Compute `rows` rows of a block's C, starting at row `first`. */
BODY void tile(int rows, bool by_weights, const struct block *block, size_t first, struct ahead *ahead)
{
    const size_t depth = block->b.lines, a_stride = block->a.stride, b_stride = block->b.stride;
    const size_t c_stride = block->c.stride, groups = by_weights ? TALL_GROUPS : GROUPS;
    const float *a[TALL_ROWS / QUAD], *b = block->b.start;
    float *c = (float *)(size_t)block->c.start + first * WIDTH;
    __m512 sum[TALL_ROWS][GROUPS];
    UNROLL for (int r = 0; r < rows; r++)
    {
        const size_t row = first + (size_t)r;
        if (r % QUAD == 0)
            a[r / QUAD] = block->a.start + (by_weights ? row / WIDTH * a_stride + row % WIDTH : row * WIDTH);
        UNROLL for (size_t g = 0; g < groups; g++) sum[r][g] = _mm512_setzero_ps();
    }
    struct cursor cursor = ahead->cursor;
    size_t left = depth;
    for (; left >= WIDTH; left -= WIDTH, b += SQUARE) {
        ahead_turn(ahead, &cursor);
        if (!by_weights) {
            const float *soon = left > WIDTH ? a[0] + a_stride : block->a.start + (first + (size_t)rows) * WIDTH;
            UNROLL for (int r = 0; r < rows; r++) fetch_soon(soon, (size_t)r * WIDTH);
        }
        ROLLED for (size_t k = 0; k < WIDTH; k += 2)
        {
            ahead_fetch(&cursor);
            step(rows, by_weights, k, a, b, b_stride, sum);
            step(rows, by_weights, k + 1, a, b, b_stride, sum);
        }
        UNROLL for (int r = 0; r < rows; r += QUAD) a[r / QUAD] += by_weights ? SQUARE : a_stride;
    }
    for (size_t k = 0; by_weights && k < left; k++)
        step(rows, by_weights, k, a, b, b_stride, sum);
    ahead->cursor = cursor;
    if (!by_weights && block->relu.start != nullptr)
        store(rows, groups, sum, true, block->relu.start + first * WIDTH, c, c_stride);
    else if (block->add)
        store(rows, groups, sum, true, nullptr, c, c_stride);
    else
        store(rows, groups, sum, false, nullptr, c, c_stride);
}

TARGET static void multiply_pixels(const struct block *block, struct ahead *ahead)
{
    const size_t rows = block->c.lines;
    size_t first = 0;
    for (; first + ROWS <= rows && first + 8 != rows; first += ROWS) /* 4 + 4 rows are faster than 6 + 2 */
        tile(ROWS, false, block, first, ahead);
    for (; first + 4 <= rows; first += 4)
        tile(4, false, block, first, ahead);
    for (; first < rows; first++)
        tile(1, false, block, first, ahead);
}

/* The rows are a multiple of WIDTH, so tiles of 12 leave 8 or 16 of them, or none. */
TARGET static void multiply_channels(const struct block *block, struct ahead *ahead)
{
    const size_t rows = block->c.lines;
    for (size_t g = 0; g < GROUPS; g += TALL_GROUPS) {
        struct block half = *block;
        half.b.start += g * half.b.stride;
        half.c.start += g * half.c.stride;
        size_t first = 0;
        for (; first + TALL_ROWS <= rows && first + 16 != rows; first += TALL_ROWS)
            tile(TALL_ROWS, true, &half, first, ahead);
        for (; first < rows; first += 8)
            tile(8, true, &half, first, ahead);
    }
}

/* Transpose 16x16 floats by interleaving rows k and k + 8 four times. */
BODY void transpose(const float *from, float *to)
{
    const __m512i low = _mm512_setr_epi32(0, 16, 1, 17, 2, 18, 3, 19, 4, 20, 5, 21, 6, 22, 7, 23);
    const __m512i high = _mm512_add_epi32(low, _mm512_set1_epi32(WIDTH / 2));
    __m512 row[2][WIDTH];
    UNROLL for (int k = 0; k < WIDTH; k++) row[0][k] = _mm512_loadu_ps(from + k * WIDTH);
    UNROLL for (int round = 0; round < 4; round++)
    {
        const __m512 *in = row[round % 2];
        UNROLL for (int k = 0; k < WIDTH / 2; k++)
        {
            row[1 - round % 2][2 * k] = _mm512_permutex2var_ps(in[k], low, in[k + WIDTH / 2]);
            row[1 - round % 2][2 * k + 1] = _mm512_permutex2var_ps(in[k], high, in[k + WIDTH / 2]);
        }
    }
    UNROLL for (int k = 0; k < WIDTH; k++) _mm512_storeu_ps(to + k * WIDTH, row[0][k]);
}

/* Copy a block of weights so that its input channels become the vector lanes. */
TARGET static struct lines turn(const struct lines *weights, float *scratch)
{
    const size_t depth = weights->runs * WIDTH;
    for (size_t run = 0; run < weights->runs; run++) {
        for (size_t g = 0; g < GROUPS; g++)
            transpose(weights->start + run * weights->stride + g * SQUARE, scratch + g * depth * WIDTH + run * SQUARE);
    }
    return (struct lines){.start = scratch, .runs = GROUPS, .lines = depth, .stride = depth * WIDTH};
}

/* ---- order of the blocks ---- */

/* One thread's blocks of C, numbered row by row. */
struct share {
    size_t first, end;
};

static struct share panels_in(const struct product *of, struct share share, size_t row)
{
    const size_t start = row * of->panels;
    return (struct share){.first = share.first > start ? share.first - start : 0,
                          .end = smaller(share.end - start, of->panels)};
}

/* Multiply one block of A by the thread's panels of B. `next` is the place that follows them, or NULL. */
static void multiply_panels(const struct product *of, struct place place, size_t end, const struct place *next,
                            float *scratch)
{
    const struct block later = next != nullptr ? block_at(of, *next) : (struct block){};
    const size_t first = place.panel, panels = end - first;
    struct block block = block_at(of, place);
    while (place.panel < end) {
        const size_t from = later.a.runs * (place.panel - first) / panels;
        const size_t to = later.a.runs * (++place.panel - first) / panels;
        const struct block following = place.panel < end ? block_at(of, place) : later;
        struct ahead ahead = {};
        if (from < to)
            ahead_add(&ahead,
                      (struct lines){later.a.start + from * later.a.stride, to - from, later.a.lines, later.a.stride});
        ahead_add(&ahead, following.relu);
        ahead_add(&ahead, following.c);
        ahead_add(&ahead, following.b);
        ahead_pace(&ahead, block.a.runs * block.a.lines / ROWS * AHEAD_ROUND);
        if (of->pass == BACKWARD_DATA)
            block.b = turn(&block.b, scratch);
        if (of->pass == BACKWARD_WEIGHTS)
            multiply_channels(&block, &ahead);
        else
            multiply_pixels(&block, &ahead);
        block = following;
    }
}

static void multiply_share(const struct product *of, struct share share, float *scratch)
{
    const size_t depths = of->depth.images * of->depth.parts;
    struct place place = {.row = share.first / of->panels, .panel = share.first % of->panels};
    for (bool more = share.first < share.end; more;) {
        struct place next = {.row = place.row + (place.depth + 1) / depths, .depth = (place.depth + 1) % depths};
        more = next.row * of->panels < share.end;
        next.panel = more ? panels_in(of, share, next.row).first : 0;
        multiply_panels(of, place, panels_in(of, share, place.row).end, more ? &next : nullptr, scratch);
        place = next;
    }
}

static void multiply(struct product of, int threads, float *scratch)
{
    const bool by_weights = of.pass == BACKWARD_WEIGHTS;
    const size_t pixels = of.pass == FORWARD ? MOST_ROWS / 2 : MOST_ROWS; /* backward-data turns B for each block */
    of.rows = by_weights ? axis_of(1, of.in->channels, MOST_WEIGHTS_ROWS, WIDTH) : pixel_axis(of.in, pixels, ROWS);
    of.depth =
        by_weights ? pixel_axis(of.in, MOST_WEIGHTS_DEPTH, WIDTH) : axis_of(1, of.in->channels, MOST_DEPTH, WIDTH);
    of.panels = of.out->channels / PANEL;
    const size_t blocks = of.rows.images * of.rows.parts * of.panels;
#pragma omp parallel for schedule(static) num_threads(threads)
    for (int thread = 0; thread < threads; thread++) {
        const size_t k = (size_t)thread;
        const struct share share = {.first = blocks * k / (size_t)threads, .end = blocks * (k + 1) / (size_t)threads};
        multiply_share(&of, share, scratch != nullptr ? scratch + k * MOST_DEPTH * PANEL : nullptr);
    }
}

void pointwise_forward(const struct pointwise *pointwise, const float *source, const float *weights, float *result)
{
    multiply(
        (struct product){
            .pass = FORWARD, .in = pointwise->source, .out = pointwise->result, .a = source, .b = weights, .c = result},
        pointwise->threads, nullptr);
}

void pointwise_backward_join(const struct pointwise *pointwise, const float *result_gradient, const float *weights,
                             const float *source, float *source_gradient, float *scratch)
{
    multiply((struct product){.pass = BACKWARD_DATA,
                              .in = pointwise->result,
                              .out = pointwise->source,
                              .a = result_gradient,
                              .b = weights,
                              .c = source_gradient,
                              .relu = source},
             pointwise->threads, scratch);
}

void pointwise_backward_weights(const struct pointwise *pointwise, const float *source, const float *result_gradient,
                                float *weights_gradient)
{
    multiply((struct product){.pass = BACKWARD_WEIGHTS,
                              .in = pointwise->source,
                              .out = pointwise->result,
                              .a = source,
                              .b = result_gradient,
                              .c = weights_gradient},
             pointwise->threads, nullptr);
}

#else /* pointwise_supported() is false, so the passes are never called */

bool pointwise_supported(const struct value *, const struct value *)
{
    return false;
}

void pointwise_forward(const struct pointwise *, const float *, const float *, float *)
{
}

void pointwise_backward_join(const struct pointwise *, const float *, const float *, const float *, float *, float *)
{
}

void pointwise_backward_weights(const struct pointwise *, const float *, const float *, float *)
{
}

#endif

void pointwise_backward_data(const struct pointwise *pointwise, const float *result_gradient, const float *weights,
                             float *source_gradient, float *scratch)
{
    pointwise_backward_join(pointwise, result_gradient, weights, nullptr, source_gradient, scratch);
}
