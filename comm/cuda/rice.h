/* rice.h - rice_encode() and rice_decode() of algos/codecs/rice.h for a warp (warp.h). Each lane has one block.
 *
 * The kernel's shared memory must begin with a struct rice_room. Values and bytes may be in any memory, and the whole
 * warp may read the results at once. */
#ifndef CHORALE_COMM_CUDA_RICE_H
#define CHORALE_COMM_CUDA_RICE_H

#include "comm/cuda/warp.h"

#include "algos/codecs/rice_layout.h"

struct rice_symbols {
    int unary_zeros;         /* of this lane's block, before any adjustment */
    int saved;               /* by adjusting it */
    struct rice_code header; /* of the block */
    unsigned header_at;      /* in bits */
};

struct rice_reader {
    const uint32_t *words;
};

#include "algos/codecs/rice_headers.h"
#include "algos/codecs/rice_search.h"

constexpr int BLOCK_PITCH = RICE_BLOCK + 1; /* so that the lanes' blocks begin in different banks */

struct rice_room {
    float blocks[RICE_BLOCKS * BLOCK_PITCH];
    uint32_t words[(RICE_MOST_BYTES + RICE_LONGEST_HEADERS) / 4 + 2]; /* the page's bytes */
    unsigned starts[RICE_BLOCKS + 1]; /* of the unary parts of the full blocks, in bits */
};

LANE_INLINE struct rice_room *rice_room()
{
    DYNAMIC_SHARED(struct rice_room, room);
    return room;
}

LANE_INLINE float &room_value(size_t index)
{
    return rice_room()->blocks[index / RICE_BLOCK * BLOCK_PITCH + index % RICE_BLOCK];
}

LANE_INLINE float *own_block()
{
    return rice_room()->blocks + lane_number() * BLOCK_PITCH;
}

LANE_INLINE unsigned char *room_bytes()
{
    return reinterpret_cast<unsigned char *>(rice_room()->words);
}

/* Copy `length` bytes into the room, followed by zeros up to `end`. */
LANE_INLINE void take_bytes(const unsigned char *bytes, size_t length, size_t end)
{
    lanes_sync();
    EACH (i, end)
        room_bytes()[i] = i < length ? bytes[i] : 0;
    lanes_sync();
}

LANE_INLINE void deliver_bytes(unsigned char *bytes, size_t length)
{
    lanes_sync();
    EACH (i, length)
        bytes[i] = room_bytes()[i];
    lanes_sync();
}

LANE_INLINE void deliver_values(const float *addends, float *sums, size_t count)
{
    lanes_sync();
    EACH (i, count)
        sums[i] = addends != nullptr ? addends[i] + room_value(i) : room_value(i);
    lanes_sync();
}

/* Call visit(value, random, column, row) for this lane's values, in the order of their symbols. */
template <typename F> LANE_INLINE void each_value(uint32_t seed, F visit)
{
#pragma unroll
    for (int column = 0; column < RICE_COLUMNS; column++) {
        struct rice_noise noise = rice_noise_of(seed, (uint32_t)column);
        rice_skip_blocks(&noise, (uint32_t)lane_number());
#pragma unroll
        for (int row = 0; row < RICE_ROWS; row++)
            visit(own_block()[row * RICE_COLUMNS + column], rice_next_noise(&noise), column, row);
    }
}

/* ---- measuring ---- */

/* Sets the seed. Returns false if the largest magnitude is out of range. */
LANE_INLINE bool take_values(struct rice_page *page, const float *values)
{
    int most = 0;
    uint32_t sum = 0;
    lanes_sync();
#pragma unroll 8
    EACH (i, RICE_PAGE) {
        const float value = room_value(i) = i < page->blocks * RICE_BLOCK ? values[i] : 0;
        const int magnitude = (int)(f32_bits(value) & ~RICE_SIGN);
        most = magnitude > most ? magnitude : most;
        sum += f32_bits(value);
    }
    lanes_sync();
    page->seed = rice_seed_of((uint32_t)lanes_sum((int)sum));
    return rice_is_in_range(lanes_most(most));
}

/* A column's squares are added in the order of the blocks, so they pass through shared memory. */
LANE_INLINE void measure_blocks(struct rice_page *page)
{
    uint32_t *squares = rice_room()->words;
    float magnitudes[RICE_COLUMNS], energy = 0;
    struct rice_sums sums = {};
    each_value(page->seed, [&](float &value, uint32_t random, int column, int row) {
        value = rice_take_row(value, random, &sums);
        if (row + 1 < RICE_ROWS)
            return;
        magnitudes[column] = sums.magnitudes;
        squares[column * BLOCK_PITCH + lane_number()] = f32_bits(sums.squares);
        sums.magnitudes = sums.squares = 0;
    });
    lanes_sync();
    for (int b = 0; b < RICE_BLOCKS; b++)
        energy += f32_from_bits(squares[lane_number() % RICE_COLUMNS * BLOCK_PITCH + b]);
    page->levels[0] = rice_level(RICE_ADD_COLUMNS(magnitudes) / RICE_BLOCK);
    page->zeros[0] = (int)sums.zeros;
    page->energy = lanes_tree(energy, RICE_COLUMNS);
    page->sum_of_levels = lanes_sum((int)sums.levels);
}

LANE_INLINE double rice_add_blocks(const double own[RICE_OWN])
{
    double of_quarter[RICE_BLOCKS / RICE_COLUMNS];
    for (int quarter = 0; quarter < RICE_BLOCKS / RICE_COLUMNS; quarter++)
        of_quarter[quarter] = __shfl_sync(WHOLE_WARP, *own, quarter * RICE_COLUMNS + (int)lane_number() % RICE_COLUMNS);
    return lanes_tree(of_quarter[0] + (of_quarter[1] + of_quarter[2] + of_quarter[3]), RICE_COLUMNS);
}

/* ---- rounding ---- */

/* Call visit(symbol, column, row) for this lane's block, unless it is empty. Symbols are never stored. */
template <typename F> LANE_INLINE void each_symbol(const struct rice_page *page, int offset, F visit)
{
    const float factor = 1 / rice_block_step(page->step, offset);
    const bool has_zeros = page->plan.kinds[0] == RICE_HAS_ZEROS;
    if (page->plan.kinds[0] == RICE_EMPTY)
        return;
    each_value(page->seed, [&](float value, uint32_t random, int column, int row) {
        visit(rice_symbols_of(value, rice_dither(random), factor, has_zeros), column, row);
    });
}

LANE_INLINE int unary_zeros(const struct rice_page *page, int offset)
{
    uint32_t zeros = 0;
    each_symbol(page, offset, [&](uint32_t symbol, int, int) { zeros += symbol >> page->plan.ks[0]; });
    return (int)zeros;
}

LANE_INLINE int rice_round_page(struct rice_page *page)
{
    page->symbols.unary_zeros = unary_zeros(page, page->plan.offsets[0]);
    return lanes_sum(page->symbols.unary_zeros);
}

/* With the first block, all lanes find out what the change would save in theirs. */
LANE_INLINE int rice_adjust_block(struct rice_page *page, size_t block, int change)
{
    if (block == 0)
        page->symbols.saved = page->symbols.unary_zeros - unary_zeros(page, page->plan.offsets[0] + change);
    page->plan.offsets[0] += lane_owns(block) ? change : 0;
    return lanes_read(&page->symbols.saved, block);
}

LANE_INLINE void rice_restore_block(struct rice_page *page, size_t block, int change)
{
    page->plan.offsets[0] -= lane_owns(block) ? change : 0;
}

/* ---- writing ---- */

LANE_INLINE size_t rice_plan_headers(struct rice_page *page)
{
    const int earlier = lanes_read(page->plan.ranks, (lane_number() + LANES - 1) % LANES);
    const int change = page->plan.ranks[0] - (lane_leads() ? rice_first_rank(&page->plan) : earlier);
    struct rice_code *header = &page->symbols.header;
    *header = lane_number() < page->blocks ? rice_block_header(page->sparse, page->plan.kinds[0], change) : rice_code{};
    page->symbols.header_at = RICE_HEADER_BITS + lanes_before(header->length);
    return (size_t)(RICE_HEADER_BITS + lanes_sum((int)header->length) + 7) / 8;
}

LANE_INLINE void put_bits(unsigned at, uint32_t bits)
{
    const uint64_t shifted = (uint64_t)bits << at % 32;
    atomicOr(&rice_room()->words[at / 32], (uint32_t)shifted);
    atomicOr(&rice_room()->words[at / 32 + 1], (uint32_t)(shifted >> 32));
}

/* The room's words must be zeros. */
LANE_INLINE void write_page(const struct rice_page *page, uint64_t header)
{
    const struct rice_plan *plan = &page->plan;
    const int k = plan->ks[0];
    const bool is_adjusted = (int)lane_number() < abs(page->adjusted);
    const int zeros = page->symbols.unary_zeros - (is_adjusted ? page->symbols.saved : 0);
    const unsigned low_at = 8 * (unsigned)page->header_bytes + RICE_BLOCK * lanes_before((unsigned)k);
    unsigned at = 8 * (unsigned)(page->header_bytes + plan->low_bytes) +
                  lanes_before(plan->kinds[0] != RICE_EMPTY ? (unsigned)zeros + RICE_BLOCK : 0);
    uint32_t low = 0;
    if (lane_number() < 2)
        atomicOr(&rice_room()->words[lane_number()], (uint32_t)(header >> 32 * lane_number()));
    put_bits(page->symbols.header_at, (uint32_t)page->symbols.header.bits);
    each_symbol(page, plan->offsets[0], [&](uint32_t symbol, int column, int row) {
        at += symbol >> k;
        atomicOr(&rice_room()->words[at / 32], 1U << at % 32);
        at++;
        low = (row > 0 ? low : 0) | (symbol & ((1U << k) - 1)) << row * k;
        if (row + 1 == RICE_ROWS)
            put_bits(low_at + (unsigned)(column * RICE_ROWS * k), low);
    });
}

__device__ static __noinline__ bool rice_encode(enum rice_version, const float *values, const float *, size_t blocks,
                                                enum rice_growth growth, unsigned char *bytes, size_t length,
                                                struct rice_report *report)
{
    struct rice_page page = {};
    page.blocks = blocks;
    if (!take_values(&page, values))
        return false;
    measure_blocks(&page);
    lanes_sync();
    EACH (w, length / 4 + 2)
        rice_room()->words[w] = 0;
    lanes_sync();
    if (rice_search(&page, length))
        write_page(&page, rice_header_of(&page, growth));
    deliver_bytes(bytes, length);
    *report = rice_report_of(&page);
    return true;
}

/* ---- reading ---- */

LANE_INLINE uint64_t rice_peek(const struct rice_reader *reader, unsigned at)
{
    return ((uint64_t)reader->words[at / 32 + 1] << 32 | reader->words[at / 32]) >> at % 32;
}

LANE_INLINE void rice_foresee(const struct rice_reader *, size_t)
{
}

/* Every 32nd one ends a block. Each lane looks for those in its share of the words. Returns false unless the ones are
 * as many as the symbols. */
LANE_INLINE bool find_starts(const struct rice_reader *reader, const struct rice_headers *headers, unsigned length)
{
    const unsigned share = 32 * ((length - headers->unary + 4 * LANES - 1) / (4 * LANES));
    const unsigned begin = 8 * headers->unary + share * (unsigned)lane_number();
    const unsigned end = begin + share < 8 * length ? begin + share : 8 * length;
    unsigned ones = 0;
    for (unsigned at = begin; at < end; at += 32)
        ones += ones_in((uint32_t)rice_peek(reader, at));
    if (lanes_sum((int)ones) != headers->plan.full_blocks * RICE_BLOCK)
        return false;
    if (lane_leads())
        rice_room()->starts[0] = begin;
    for (unsigned at = begin, before = lanes_before(ones); at < end; at += 32) {
        uint32_t word = (uint32_t)rice_peek(reader, at);
        const unsigned after = before + ones_in(word), block = after / RICE_BLOCK;
        if (block > before / RICE_BLOCK) {
            for (unsigned one = before + 1; one < block * RICE_BLOCK; one++)
                word &= word - 1;
            rice_room()->starts[block] = at + lowest_one(word) + 1;
        }
        before = after;
    }
    lanes_sync();
    return true;
}

/* Return the zeros before the next one, and move behind that. */
LANE_INLINE unsigned take_unary(const struct rice_reader *reader, unsigned *at)
{
    const unsigned start = *at;
    uint32_t word;
    while ((word = (uint32_t)rice_peek(reader, *at)) == 0)
        *at += 32;
    *at += lowest_one(word) + 1;
    return *at - 1 - start;
}

LANE_INLINE void clear_block()
{
    for (int i = 0; i < RICE_BLOCK; i++)
        own_block()[i] = 0;
}

LANE_INLINE void read_blocks(const struct rice_reader *reader, const struct rice_headers *headers)
{
    const struct rice_plan *plan = &headers->plan;
    const int k = plan->ks[0];
    const unsigned low_at = 8 * headers->low_bits + RICE_BLOCK * lanes_before((unsigned)k);
    const unsigned earlier_blocks = lanes_before(plan->kinds[0] != RICE_EMPTY);
    if (plan->kinds[0] == RICE_EMPTY) {
        clear_block();
        return;
    }
    const float step = rice_block_step(headers->step, plan->offsets[0]), noise_unit = rice_noise_unit(plan->kinds[0]);
    unsigned at = rice_room()->starts[earlier_blocks];
    uint32_t low = 0;
    each_value(headers->seed, [&](float &value, uint32_t random, int column, int row) {
        low = row > 0 ? low >> k : (uint32_t)rice_peek(reader, low_at + (unsigned)(column * RICE_ROWS * k));
        value = rice_values_of(rice_join(take_unary(reader, &at), low, k), random, noise_unit, step);
    });
}

__device__ static __noinline__ bool rice_decode(enum rice_version, const unsigned char *bytes, size_t length,
                                                const float *addends, float *sums, size_t blocks)
{
    const struct rice_reader reader = {rice_room()->words};
    struct rice_headers headers = {};
    take_bytes(bytes, length, length + RICE_LONGEST_HEADERS);
    if (rice_read_step(&reader) == 0)
        clear_block();
    else if (rice_read_headers(&reader, blocks, length, &headers) && find_starts(&reader, &headers, (unsigned)length))
        read_blocks(&reader, &headers);
    else
        return false;
    deliver_values(addends, sums, blocks * RICE_BLOCK);
    return true;
}

#endif
