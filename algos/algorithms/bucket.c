/* bucket.c - ring reduce-scatter along each dimension of a grid, then allgather in reverse order. Sends as few bytes as
 * the ring in far fewer rounds, and only to torus neighbours.
 *
 *   dims=2x3     0 - 1 - 2     first rings of 3 along the rows, on the whole vector: a third each
 *                |   |   |     then rings of 2 along the columns, on that third: a sixth each
 *                3 - 4 - 5     back: columns, then rows
 *
 * The last dimension holds consecutive ranks, as in a node layout. It runs first and moves the most bytes. A dimension
 * of s workers cuts the current block into s parts. In step t, position x sends part x-t-1 and reduces part x-t-2. The
 * default grid is two-dimensional and as square as possible, so a prime p gives a plain ring.
 *
 * A worker uses one link at a time. Variants for a torus that run on all its links at once are not included.
 *
 * Cost: 2 sum(s-1) alpha + 2(p-1)/p n beta + (p-1)/p n gamma.
 * Source: E. Chan, M. Heimlich, A. Purkayastha, R. van de Geijn, CCPE 19(13), 2007; P. Sack, W. Gropp, TOPC 2015; H.
 * Mikami et al. (2D torus), arXiv:1811.05233.
 */
#include <math.h>
#include <stdckdint.h>
#include <stdlib.h>

#include "algos/algorithms/common.h"

constexpr int MAX_DIMS = 31; /* enough for 2^31 workers */

static const struct option bucket_options[] = {
    {.key = "dims",
     .type = OPTION_STRING,
     .help = "grid such as 4x8 or 2x3x5; the last dimension holds consecutive ranks (default: near square)"},
    {.key = nullptr},
};

struct grid {
    int dims;
    int size[MAX_DIMS];
};

/* The divisor of p whose ratio to `wanted` is nearest to 1. */
static int nearest_divisor(int p, double wanted)
{
    int best = 1;
    for (long long low = 1; low * low <= p; low++) {
        if (p % low != 0)
            continue;
        const int pair[] = {(int)low, (int)(p / low)};
        for (int i = 0; i < 2; i++)
            if (fabs(log(pair[i] / wanted)) < fabs(log(best / wanted)))
                best = pair[i];
    }
    return best;
}

static void describe_grid(const struct grid *grid, struct text *text)
{
    for (int i = 0; i < grid->dims; i++)
        text_addf(text, "%s%d", i > 0 ? "x" : "", grid->size[i]);
}

/* Parse a grid such as "4x8". make_grid() checks that it matches the worker count. */
static enum status parse_grid(const char *dims, struct grid *grid)
{
    *grid = (struct grid){.dims = 0};
    for (const char *at = dims;; at++) {
        char *end = nullptr;
        const long size = *at >= '0' && *at <= '9' ? strtol(at, &end, 10) : 0;
        if (size < 1 || size > INT32_MAX || (*end != 'x' && *end != '\0') || grid->dims == MAX_DIMS)
            return fail(STATUS_USAGE, "bucket: dims=%s: use up to %d positive integers, such as 4x8 or 2x3x5", dims,
                        MAX_DIMS);
        grid->size[grid->dims++] = (int)size;
        at = end;
        if (*at == '\0')
            return STATUS_OK;
    }
}

/* Refuse the grid and suggest a similar one for p workers. */
static enum status refuse_grid(const char *dims, const struct grid *grid, int p)
{
    struct grid like = *grid;
    struct text text = {};
    int left = p;
    for (int i = 0; i < like.dims; i++) {
        like.size[i] = i == like.dims - 1 ? left : nearest_divisor(left, grid->size[i]);
        left /= like.size[i];
    }
    describe_grid(&like, &text);
    enum status status =
        fail(STATUS_REFUSED, "bucket: dims=%s is not a grid of %d workers: use dims=%s", dims, p, text_string(&text));
    text_release(&text);
    return status;
}

static enum status make_grid(const char *dims, int p, struct grid *grid)
{
    if (dims == nullptr) { /* The default grid is as square as possible. */
        int rows = 1;
        for (int d = 1; d <= p / d; d++)
            if (p % d == 0)
                rows = d;
        *grid = (struct grid){.dims = 2, .size = {rows, p / rows}};
        return STATUS_OK;
    }
    TRY(parse_grid(dims, grid));
    size_t product = 1;
    for (int i = 0; i < grid->dims; i++)
        if (ckd_mul(&product, product, (size_t)grid->size[i]))
            return refuse_grid(dims, grid, p);
    return product == (size_t)p ? STATUS_OK : refuse_grid(dims, grid, p);
}

static enum status bucket_shape(const struct shape_request *request, struct shape *shape)
{
    struct grid *grid;
    TRY(NEW_IN(&shape->memory, grid, 1));
    TRY(make_grid(option_text(request->options, "dims"), shape->workers, grid));
    for (int i = 0; i < grid->dims; i++)
        shape->split += (uint32_t)grid->size[i] - 1;
    shape->rounds = 2 * shape->split;
    shape->chunks = (uint32_t)shape->workers;
    shape->state = grid;
    return STATUS_OK;
}

/* A worker's ring in one dimension: `size` workers, `stride` ranks apart. */
struct ring {
    int size, stride, position;
    uint32_t block, part; /* The ring's data starts at chunk `block`. Each member reduces `part` chunks. */
};

/* Return the ring that `rank` uses in reduce-scatter step *step. On return, *step counts from that ring's start. */
static struct ring ring_at(const struct shape *shape, int rank, uint32_t *step)
{
    const struct grid *grid = shape->state;
    struct ring ring = {.stride = 1, .part = shape->chunks};
    for (int i = grid->dims - 1;; i--) {
        ring.size = grid->size[i];
        ring.position = rank / ring.stride % ring.size;
        ring.part /= (uint32_t)ring.size;
        if (*step < (uint32_t)ring.size - 1)
            return ring;
        *step -= (uint32_t)ring.size - 1;
        ring.block += (uint32_t)ring.position * ring.part;
        ring.stride *= ring.size;
    }
}

/* Return the first chunk of part x in the ring's block. x wraps around, and must be at least -ring->size. */
static uint32_t part_of(const struct ring *ring, int x)
{
    return ring->block + (uint32_t)((x + ring->size) % ring->size) * ring->part;
}

static enum status bucket_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool reducing = round < shape->split;
    uint32_t step = reducing ? round : shape->rounds - 1 - round; /* The allgather runs the steps in reverse. */
    const struct ring ring = ring_at(shape, rank, &step);
    const int size = ring.size, x = ring.position, t = (int)step;
    const int up = rank + ((x + 1) % size - x) * ring.stride;
    const int down = rank + ((x + size - 1) % size - x) * ring.stride;
    if (reducing) {
        TRY(emit_send(sink, up, part_of(&ring, x - t - 1), ring.part));
        return emit_recv_reduce(sink, down, part_of(&ring, x - t - 2), ring.part, round == shape->split - 1);
    }
    TRY(emit_send(sink, down, part_of(&ring, x - t - 2), ring.part));
    return emit_recv(sink, up, part_of(&ring, x - t - 1), ring.part);
}

/* Return the rank that owns `chunk` after the reduce-scatter. */
static int bucket_owner(const struct shape *shape, uint32_t chunk)
{
    const struct grid *grid = shape->state;
    uint32_t part = shape->chunks;
    int owner = 0, stride = 1;
    for (int i = grid->dims - 1; i >= 0; i--) {
        part /= (uint32_t)grid->size[i];
        owner += (int)(chunk / part) * stride;
        chunk %= part;
        stride *= grid->size[i];
    }
    return owner;
}

static void bucket_describe(const struct shape *shape, struct text *text)
{
    const struct grid *grid = shape->state;
    text_add(text, "dims ");
    describe_grid(grid, text);
    for (int i = 0; i < grid->dims && shape->workers > 1; i++)
        if (grid->size[i] == shape->workers)
            text_add(text, ", a plain ring");
}

const struct algorithm algorithm_bucket = {
    .name = "bucket",
    .aliases = "torus",
    .summary = "rings along each dimension of a grid; best on a torus",
    .source = "Chan et al. 2007; Sack, Gropp 2015",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .options = bucket_options,
    .shape = bucket_shape,
    .emit = bucket_emit,
    .owner = bucket_owner,
    .describe = bucket_describe,
    .cost = bandwidth_optimal_cost,
};
