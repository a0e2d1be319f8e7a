/* hostile_pages.h - seeded values and faults that are hard for the wire formats with pages. */
#ifndef CHORALE_TESTS_ALGOS_HOSTILE_PAGES_H
#define CHORALE_TESTS_ALGOS_HOSTILE_PAGES_H

#include <float.h>
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/codecs/rice.h"
#include "base/float_bits.h"
#include "base/rng.h"

constexpr int POOL = 1 << 16;

static const char *const texts[] = {"quantized",          "quantized:bits=2",    "quantized:bits=2.5",
                                    "quantized:bits=3",   "quantized:bits=3.99", "quantized:bits=5",
                                    "quantized:bits=6.3", "quantized:bits=8",    "mxfp4"};
static float normals[POOL + RICE_PAGE];
static uint32_t words[POOL + RICE_PAGE];
static uint64_t page_key, draws;

static void hostile_begin(uint64_t seed)
{
    rng_fill_normal(normals, countof(normals), 1, seed);
    for (size_t i = 0; i < countof(words); i++)
        words[i] = (uint32_t)rng_u64(seed + 1, i);
}

/* All that is drawn from now on depends only on these two numbers. */
static void hostile_select(uint64_t seed, uint64_t number)
{
    page_key = rng_key(seed, "page", number, 0);
    draws = 0;
}

static size_t draw(size_t bound)
{
    return (size_t)rng_below(page_key, draws++, bound);
}

enum pattern { NORMAL, HEAVY_TAILS, CONSTANT, INTEGERS, SPARSE, ONE_ZERO, SPIKE, COLUMNS, ZEROS, ANY_FINITE, PATTERNS };

static float value_of(enum pattern pattern, size_t i, size_t marked, float normal, uint32_t word)
{
    switch (pattern) {
    case HEAVY_TAILS:
        return normal * normal * normal * normal * normal;
    case CONSTANT:
        return 1;
    case INTEGERS:
        return (float)(word % 5) - 2;
    case SPARSE:
        return word % 16 == 0 ? normal : 0;
    case ONE_ZERO:
        return i % RICE_BLOCK == marked ? 0 : normal;
    case SPIKE:
        return i % RICE_BLOCK == marked ? 1 : normal * 1e-4F;
    case COLUMNS:
        return ldexpf(normal, -9 * (int)(i % (2 + marked) % 4));
    case ZEROS:
        return word % 2 == 0 ? 0.0F : -0.0F;
    case ANY_FINITE:
        return f32_from_bits(word);
    default:
        return normal;
    }
}

/* Fill at most RICE_PAGE values with tensors that have their own patterns and scales. */
static void fill(float *values, size_t count)
{
    static const int centres[] = {0, -10, -20, 10, -33, -36, -63, 48, -126, -140, 124}, spreads[] = {1, 1, 4, 20, 250};
    static const size_t longest_tensors[] = {4000, 4000, 300, 60};
    const int centre = centres[draw(2) ? draw(4) : draw(countof(centres))], spread = spreads[draw(countof(spreads))];
    const size_t longest = longest_tensors[draw(countof(longest_tensors))], from = draw(POOL);
    for (size_t i = 0; i < count;) {
        const enum pattern pattern = (enum pattern)draw(draw(4) ? ANY_FINITE : PATTERNS);
        const size_t marked = draw(RICE_BLOCK), end = draw(2) ? i + 1 + draw(longest) : (i | (RICE_BLOCK - 1)) + 1;
        const double scale = ldexp(1 + (double)draw(4) / 4, centre + (int)draw((size_t)spread) - spread / 2);
        for (; i < end && i < count; i++) {
            const double value = value_of(pattern, i, marked, normals[from + i], words[from + i]) * scale;
            values[i] = fabs(value) < FLT_MAX ? (float)value : value > 0 ? FLT_MAX : -FLT_MAX;
        }
    }
    static const float specials[] = {NAN, -NAN, INFINITY, -INFINITY};
    for (size_t left = draw(16) > 0 ? 0 : (size_t)1 << draw(8); left > 0; left--)
        values[draw(count)] = specials[draw(countof(specials))];
}

static void corrupt(unsigned char *bytes, size_t length)
{
    const size_t at = draw(2) ? draw(length) : draw(length < 24 ? length : 24), way = draw(6);
    if (way == 0)
        memcpy(bytes + at, words + draw(POOL), length - at);
    else if (way == 1)
        memset(bytes + at, draw(2) ? 0 : 0xff, 1 + draw(length - at));
    else if (way == 2)
        bytes[at] = (unsigned char)draw(256);
    else
        bytes[at] ^= (unsigned char)(1 << draw(8));
}

#endif
