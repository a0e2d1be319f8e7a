/* hash.h - fast non-cryptographic hashes, for comparing data between workers or runs. */
#ifndef CHORALE_BASE_HASH_H
#define CHORALE_BASE_HASH_H

#include <stddef.h>
#include <stdint.h>

constexpr uint64_t HASH_START = 0xcbf29ce484222325;

/* Extend the 64-bit FNV-1a `hash` by `bytes` bytes of `data`. Start with HASH_START. */
uint64_t hash_bytes(uint64_t hash, const void *data, size_t bytes);

/* A faster variant of FNV-1a, used for image data. It hashes 64-bit little-endian words in four parallel streams. A
 * change in a single word always changes the hash. */
uint64_t hash_quick(const void *data, size_t bytes);

#endif
