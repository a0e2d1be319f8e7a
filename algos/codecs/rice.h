/* rice.h - codes a page of finite values in a given number of bytes, for the wire format `quantized`.
 *
 * Each value is rounded to a multiple of a step, and the multiples are written in a Rice code (Golomb 1966; Rice 1979).
 * The encoder looks for the finest step whose code fits. rice_layout.h describes the bytes.
 *
 * A pseudo-random dither is added before rounding and subtracted after decoding (Roberts 1962; Schuchman 1964). The
 * error then has the variance of rounding to nearest, but a mean of zero, however small the value. The dither's seed is
 * a hash of the page, so equal pages have equal bytes.
 *
 * The rules are in rice_layout.h, rice_rows.h, rice_search.h and rice_headers.h. rice_encode.c and rice_decode.c apply
 * them with the vector types of GCC and Clang, compiled for each instruction set, and comm/cuda/rice.h does so on a GPU.
 * All versions give the same bits, also in a thread that flushes denormal numbers, because every sum has a fixed order
 * and no result depends on a denormal number. */
#ifndef CHORALE_ALGOS_CODECS_RICE_H
#define CHORALE_ALGOS_CODECS_RICE_H

#include "algos/codecs/lanes.h"

constexpr int RICE_BLOCK = 32; /* values that share a Rice parameter */
constexpr int RICE_PAGE = 1024;
constexpr int RICE_MOST_BYTES = RICE_PAGE;
/* The largest magnitude of a page must be 0, or at least 2^RICE_LEAST_EXPONENT and below 2^RICE_MOST_EXPONENT.
 * Magnitudes below 2^RICE_ZERO_EXPONENT count as zero. So all squares and their sum are normal numbers. */
constexpr int RICE_ZERO_EXPONENT = -63;
constexpr int RICE_LEAST_EXPONENT = -35;
constexpr int RICE_MOST_EXPONENT = 50;

/* A page is scaled down if rounding would add more than this share to its sum of squares. */
constexpr double RICE_MOST_GROWTH = 0x1p-6;

/* Normally distributed values get a noise of about this factor times 4^-bits, as measured from 2 to 8 bits. */
constexpr double RICE_NOISE_FACTOR = 1.9;

/* In ascending order: a processor that runs one version also runs the earlier ones. */
enum rice_version { RICE_PLAIN, RICE_AVX2, RICE_AVX512 };
enum rice_version rice_best_version(void);

/* What the encoder has found out about a page. All fields are 0 for a page of zeros. */
struct rice_report {
    /* These two are means over the values that are not zero, in octaves: */
    double scale;  /* the binary logarithm of the mean magnitude in the value's block, without its zeros */
    double spread; /* how far the value's own magnitude is below that; 0.6 for normally distributed values */
    double noise;  /* the expected squared error before any scaling, as a share of the sum of squares */
};

enum rice_growth { RICE_LIMITS_GROWTH, RICE_STAYS_UNBIASED }; /* see RICE_MOST_GROWTH */

#if LANES == 1
/* Encodes 1 to 32 blocks into exactly `length` bytes, of which the first is even. If the bytes are too few for about
 * 1.5 bits per value, the page may decode as zeros. Returns false, and writes nothing, if the largest magnitude is out
 * of range or not finite. `ahead` points to as many values again, which are only prefetched. */
bool rice_encode(enum rice_version version, const float *values, const float *ahead, size_t blocks,
                 enum rice_growth growth, unsigned char *bytes, size_t length, struct rice_report *report);
/* sums = addends + the decoded values. `addends` may be `sums`, or NULL to add nothing. Returns false, and writes
 * nothing, if the bytes are not a valid page. */
bool rice_decode(enum rice_version version, const unsigned char *bytes, size_t length, const float *addends,
                 float *sums, size_t blocks);
#endif

#endif
