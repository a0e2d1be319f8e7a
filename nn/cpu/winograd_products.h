/* winograd_products.h - the matrix products of one point of a Winograd convolution. Included by winograd_body.h, whose
 * macros and layouts it uses. Every sum is formed in the order of its terms, so the register tiles affect no bit. */

/* What the products prefetch, if PREFETCH is set. */
struct wanted {
    struct ahead next;  /* the operands of the next point */
    struct ahead later; /* the operands of the transform that follows the last point */
};

/* `count` adjacent floats. */
static struct lines floats_at(const float *start, size_t count)
{
    return (struct lines){.start = start, .runs = PREFETCH, .lines = count / LINE};
}

/* Multiply v (`rows` tiles x `in` channels) by the weights u (`in` x PANEL). If `add` is set, accumulate into `to`. */
BODY void product_rows(int rows, size_t in, const float *v, size_t block, const float *u, bool add, float *to,
                       struct wanted *wanted)
{
    struct cursor next = wanted->next.cursor, later = wanted->later.cursor;
    wide sum[MOST_ROWS][HALVES];
    UNROLL for (int r = 0; r < rows; r++)
    {
        sum[r][0] = add ? LOAD(to + r * WIDTH) : ALL_ZERO();
        sum[r][1] = add ? LOAD(to + block + r * WIDTH) : ALL_ZERO();
    }
    for (size_t left = in; left > 0; left -= WIDTH, v += block) {
        if (PREFETCH) {
            const float *soon = left > WIDTH ? v + block : v - (in / WIDTH - 1) * block + rows * WIDTH;
            ahead_turn(&wanted->next, &next);
            ahead_turn(&wanted->later, &later);
            UNROLL for (int r = 0; r < rows; r++) fetch_soon(soon, (size_t)r * WIDTH);
        }
        UNROLL_DEPTH for (size_t pair = 0; pair < WIDTH; pair += 2)
        {
            if (PREFETCH) {
                ahead_fetch(&next);
                ahead_fetch(&later);
            }
            UNROLL for (size_t c = 0; c < 2; c++, u += PANEL)
            {
                wide low = LOAD(u), high = LOAD(u + WIDTH);
                UNROLL for (int r = 0; r < rows; r++)
                {
                    wide x = SPREAD(v + r * WIDTH + pair + c);
                    sum[r][0] = MULTIPLY_ADD(x, low, sum[r][0]);
                    sum[r][1] = MULTIPLY_ADD(x, high, sum[r][1]);
                }
            }
        }
    }
    UNROLL for (int r = 0; r < rows; r++)
    {
        STORE(to + r * WIDTH, sum[r][0]);
        STORE(to + block + r * WIDTH, sum[r][1]);
    }
    wanted->next.cursor = next;
    wanted->later.cursor = later;
}

/* The calls of ahead_fetch() per stream in product(). */
static size_t product_fetches(size_t in, size_t count)
{
    return (count + MOST_ROWS - 1) / MOST_ROWS * in / 2;
}

/* Like product_rows(), but for any number of tiles (`count`). */
TARGET static void product(size_t in, size_t count, const float *v, const float *u, bool add, float *to,
                           struct wanted *wanted)
{
    const size_t block = count * WIDTH;
    for (size_t left = count, rows; left > 0; left -= rows, v += rows * WIDTH, to += rows * WIDTH) {
        rows = left >= 2 * MOST_ROWS ? MOST_ROWS : left > MOST_ROWS ? left / 2 : left; /* few rows are slow */
#define ROWS(number)                                                                                                   \
    if (rows == (number))                                                                                              \
    product_rows(number, in, v, block, u, add, to, wanted)
        ROWS(1);
        ROWS(2);
        ROWS(3);
        ROWS(4);
        ROWS(5);
        ROWS(6);
#if WIDTH == 16
        ROWS(7);
        ROWS(8);
        ROWS(9);
        ROWS(10);
        ROWS(11);
        ROWS(12);
#endif
    }
}

/* One point of the weight gradient, summed over `count` tiles. If `add` is set, it is accumulated into `to`. */
struct gradient {
    size_t groups, in, count; /* `groups` * WIDTH output and `in` input channels */
    const float *v, *d;
    bool add;
    float *to;
};

BODY void gradient_step(int rows, int groups, size_t t, const float *const *v, const float *d, size_t block,
                        wide sum[GRADIENT_ROWS][MOST_GROUPS])
{
    wide y[MOST_GROUPS];
    UNROLL for (int g = 0; g < groups; g++) y[g] = LOAD(d + (size_t)g * block + t * WIDTH);
    UNROLL for (int r = 0; r < rows; r++)
    {
        wide x = SPREAD(v[r / 2] + t * WIDTH + r % 2);
        UNROLL for (int g = 0; g < groups; g++) sum[r][g] = MULTIPLY_ADD(x, y[g], sum[r][g]);
    }
}

/* Compute `rows` input channels, starting at `first`. Both are even. */
BODY void gradient_rows(int rows, int groups, const struct gradient *of, size_t first, struct wanted *wanted)
{
    struct cursor next = wanted->next.cursor, later = wanted->later.cursor;
    const size_t count = of->count, block = count * WIDTH, to_block = of->in * WIDTH;
    const float *v[GRADIENT_ROWS / 2], *d = of->d;
    float *to = of->to + first * WIDTH;
    wide sum[GRADIENT_ROWS][MOST_GROUPS];
    UNROLL for (int r = 0; r < rows; r++)
    {
        const size_t c = first + (size_t)r;
        if (r % 2 == 0) /* tiles of 6 rows may span two blocks of channels */
            v[r / 2] = GRADIENT_ROWS == 4 && r > 0 ? v[0] + r : of->v + c / WIDTH * block + c % WIDTH;
        UNROLL for (int g = 0; g < groups; g++)
        {
            sum[r][g] = of->add ? LOAD(to + (size_t)g * to_block + r * WIDTH) : ALL_ZERO();
            if (PREFETCH)
                fetch_soon(to, (size_t)g * to_block + (size_t)(rows + r) * WIDTH);
        }
    }
    size_t t = 0;
    while (PREFETCH && t + 2 <= count) {
        ahead_turn(&wanted->next, &next);
        ahead_turn(&wanted->later, &later);
        for (const size_t end = smaller(t + 2 * AHEAD_ROUND, count - 1); t < end; t += 2) {
            ahead_fetch(&next);
            ahead_fetch(&later);
            gradient_step(rows, groups, t, v, d, block, sum);
            gradient_step(rows, groups, t + 1, v, d, block, sum);
        }
    }
    for (; t < count; t++)
        gradient_step(rows, groups, t, v, d, block, sum);
    UNROLL for (int r = 0; r < rows; r++)
    {
        UNROLL for (int g = 0; g < groups; g++) STORE(to + (size_t)g * to_block + r * WIDTH, sum[r][g]);
    }
    wanted->next.cursor = next;
    wanted->later.cursor = later;
}

BODY void gradient_group(int groups, struct gradient of, struct wanted *wanted)
{
    size_t c = 0;
    for (; GRADIENT_ROWS > 4 && of.in - c >= GRADIENT_ROWS && of.in - c != 8; c += GRADIENT_ROWS)
        gradient_rows(GRADIENT_ROWS, groups, &of, c, wanted);
    for (; c < of.in; c += 4)
        gradient_rows(4, groups, &of, c, wanted);
}

/* The calls of ahead_fetch() per stream in gradient_product(). */
static size_t gradient_fetches(size_t in, size_t count)
{
    return (in + GRADIENT_ROWS - 1) / GRADIENT_ROWS * (count / 2);
}

TARGET static void gradient_product(const struct gradient *of, struct wanted *wanted)
{
    if (of->groups == 1)
        gradient_group(1, *of, wanted);
    else if (of->groups == 2)
        gradient_group(2, *of, wanted);
    else if (MOST_GROUPS > 3 && of->groups == 3)
        gradient_group(3, *of, wanted);
    else
        gradient_group(MOST_GROUPS, *of, wanted);
}
