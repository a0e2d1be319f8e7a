/* rng.h - counter-based random numbers by Philox4x32-10 (Salmon et al., SC'11). A value is a pure function of (key,
 * counter). So results do not depend on the number of threads, workers or earlier calls. */
#ifndef CHORALE_BASE_RNG_H
#define CHORALE_BASE_RNG_H

#include <stddef.h>
#include <stdint.h>

/* The raw generator. Its output equals that of philox4x32-10 in the Random123 library. */
void rng_philox4x32(const uint32_t counter[4], const uint32_t key[2], uint32_t out[4]);

/* Derive a key from the seed, a purpose such as "shuffle", and two numbers such as epoch and layer. */
uint64_t rng_key(uint64_t seed, const char *purpose, uint64_t a, uint64_t b);

uint64_t rng_u64(uint64_t key, uint64_t counter);
double rng_uniform(uint64_t key, uint64_t counter);                 /* [0, 1), 53 bits */
double rng_normal(uint64_t key, uint64_t counter);                  /* mean 0, variance 1 (Box-Muller) */
uint64_t rng_below(uint64_t key, uint64_t counter, uint64_t bound); /* [0, bound), bound > 0; negligible bias */

/* Set values[i] to (float)(deviation * rng_normal(key, i)). This gives the same bits as such a loop, but is faster. */
void rng_fill_normal(float *values, size_t count, double deviation, uint64_t key);

/* Return element `index` of a random permutation of [0, n). `key` is the seed, and `index` must be below n. */
uint64_t rng_permute(uint64_t key, uint64_t n, uint64_t index);
/* The inverse of rng_permute(): return the index of `value`. */
uint64_t rng_unpermute(uint64_t key, uint64_t n, uint64_t value);

#endif
