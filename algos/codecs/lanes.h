/* lanes.h - lets one source code a page on a CPU core, which is one lane, and in a GPU's warp, which has 32.
 *
 * All lanes run the same statements and take the same branches, except within EACH() and behind lane_leads(). So every
 * lane has its own, equal copy of a local variable. Memory that the lanes share is written only at those two places, and
 * lanes_sync() must come between a write and another lane's access.
 *
 * This file has the definitions for a CPU. comm/cuda/warp.h has those for a GPU, and must be included first. Headers
 * that use them must be valid C23 and C++20. */
#ifndef CHORALE_ALGOS_CODECS_LANES_H
#define CHORALE_ALGOS_CODECS_LANES_H

#include <stddef.h>
#include <stdint.h>

#ifndef LANES
#define LANES 1
#define LANE_CODE static inline
/* A function that becomes a part of its caller, and so gets the caller's instruction set. */
#define LANE_INLINE static inline __attribute__((always_inline))
/* GCC would unroll a short loop completely, and then fail to vectorize it. */
#define LANE_VECTOR_LOOP _Pragma("GCC unroll 2")

LANE_INLINE size_t lane_number(void)
{
    return 0;
}

LANE_INLINE void lanes_sync(void)
{
}

/* These two combine a number of each lane. All lanes get the result. */
LANE_INLINE int lanes_sum(int own)
{
    return own;
}

LANE_INLINE int lanes_most(int own)
{
    return own;
}

/* Return entry `index` of an array that is dealt out to the lanes. `own` holds this lane's entries. */
LANE_INLINE int lanes_read(const int *own, size_t index)
{
    return own[index];
}

/* Increment a counter that the lanes share. */
LANE_INLINE void lanes_count(int *counter)
{
    ++*counter;
}

LANE_INLINE unsigned ones_in(uint32_t word)
{
    return (unsigned)__builtin_popcount(word);
}

/* These two return the position of a bit in a word that is not 0. */
LANE_INLINE unsigned lowest_one(uint32_t word)
{
    return (unsigned)__builtin_ctz(word);
}

LANE_INLINE unsigned highest_one(uint32_t word)
{
    return 31 - (unsigned)__builtin_clz(word);
}
#endif

/* Deal the indices below `count` out to the lanes. */
#define EACH(index, count) for (size_t index = lane_number(); (index) < (count); (index) += LANES)

LANE_INLINE bool lane_owns(size_t index)
{
    return index % LANES == lane_number();
}

LANE_INLINE bool lane_leads(void)
{
    return lane_owns(0);
}

#endif
