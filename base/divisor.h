/* divisor.h - Euclid's algorithm. */
#ifndef CHORALE_BASE_DIVISOR_H
#define CHORALE_BASE_DIVISOR_H

#include <stdint.h>

static inline uint64_t greatest_common_divisor(uint64_t a, uint64_t b)
{
    return b == 0 ? a : greatest_common_divisor(b, a % b);
}

#endif
