/* rice_vectors.h - what the Rice coder's encoder and decoder for CPUs share. */
#ifndef CHORALE_ALGOS_CODECS_RICE_VECTORS_H
#define CHORALE_ALGOS_CODECS_RICE_VECTORS_H

#include <string.h>

#include "algos/codecs/rice_rows.h"

#if defined(__x86_64__)
#define RICE_FOR_AVX2 __attribute__((target("avx2,bmi,bmi2,lzcnt,popcnt")))
#define RICE_FOR_AVX512 __attribute__((target("avx512f,avx512vl,avx512bw,avx512dq,bmi,bmi2,lzcnt,popcnt")))
#else
#define RICE_FOR_AVX2
#define RICE_FOR_AVX512
#endif

constexpr int RICE_WORDS = RICE_COLUMNS / 2;
typedef uint64_t rice_words __attribute__((vector_size(4 * RICE_COLUMNS))); /* each is two neighbouring columns */
typedef uint8_t rice_bytes __attribute__((vector_size(4 * RICE_COLUMNS)));

LANE_INLINE struct rice_noise rice_noise_of_rows(uint32_t seed)
{
    return rice_noise_of(seed, (rice_bits){0, 1, 2, 3, 4, 5, 6, 7});
}

LANE_INLINE rice_floats rice_load_row(const float *values)
{
    rice_floats row;
    memcpy(&row, values, sizeof row);
    return row;
}

LANE_INLINE void rice_prefetch_block(const float *values)
{
    __builtin_prefetch(values);
    __builtin_prefetch(values + RICE_BLOCK / 2);
}

LANE_INLINE uint64_t rice_load(const unsigned char *bytes)
{
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return word;
}

LANE_INLINE void rice_store(unsigned char *bytes, uint64_t word)
{
    memcpy(bytes, &word, sizeof word);
}

#endif
