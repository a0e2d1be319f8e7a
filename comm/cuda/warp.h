/* warp.h - the definitions of algos/codecs/lanes.h for a GPU. A kernel that uses them has one warp in each block. */
#ifndef CHORALE_COMM_CUDA_WARP_H
#define CHORALE_COMM_CUDA_WARP_H

#include "comm/cuda/launch.h"

#define LANES 32
#define LANE_CODE __device__ static inline
#define LANE_INLINE __device__ static __forceinline__
#define LANE_VECTOR_LOOP

LANE_INLINE size_t lane_number()
{
    return threadIdx.x % LANES; /* The remainder tells the compiler that a loop over 32 indices runs once. */
}

LANE_INLINE void lanes_sync()
{
    __syncthreads();
}

#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ < 800
LANE_INLINE int lanes_sum(int own)
{
    for (int distance = 1; distance < LANES; distance *= 2)
        own = (int)((unsigned)own + (unsigned)__shfl_xor_sync(WHOLE_WARP, own, distance));
    return own;
}

LANE_INLINE int lanes_most(int own)
{
    for (int distance = 1; distance < LANES; distance *= 2)
        own = max(own, __shfl_xor_sync(WHOLE_WARP, own, distance));
    return own;
}
#else
LANE_INLINE int lanes_sum(int own)
{
    return __reduce_add_sync(WHOLE_WARP, own);
}

LANE_INLINE int lanes_most(int own)
{
    return __reduce_max_sync(WHOLE_WARP, own);
}
#endif

/* Only for arrays of 32 entries. */
LANE_INLINE int lanes_read(const int *own, size_t index)
{
    return __shfl_sync(WHOLE_WARP, *own, (int)index);
}

LANE_INLINE void lanes_count(int *counter)
{
    atomicAdd(counter, 1);
}

LANE_INLINE unsigned ones_in(uint32_t word)
{
    return (unsigned)__popc(word);
}

LANE_INLINE unsigned lowest_one(uint32_t word)
{
    return (unsigned)__ffs((int)word) - 1;
}

LANE_INLINE unsigned highest_one(uint32_t word)
{
    return 31 - (unsigned)__clz((int)word);
}

/* Return the sum of `own` in the lanes before this one. */
LANE_INLINE unsigned lanes_before(unsigned own)
{
    unsigned before = 0;
    for (unsigned distance = 1; distance < LANES; distance *= 2) {
        const unsigned other = __shfl_xor_sync(WHOLE_WARP, own, (int)distance);
        before += (lane_number() & distance) != 0 ? other : 0;
        own += other;
    }
    return before;
}

/* Add the numbers of each `group` neighbouring lanes in pairs, then pairs of pairs, and so on. */
template <typename N> LANE_INLINE N lanes_tree(N own, int group)
{
    for (int distance = 1; distance < group; distance *= 2)
        own += __shfl_xor_sync(WHOLE_WARP, own, distance);
    return own;
}

#endif
