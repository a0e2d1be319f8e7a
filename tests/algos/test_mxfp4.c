/* test_mxfp4.c - the bytes and the rounding of mxfp4. tests/fuzz_pages.c has hostile input. */
#include <criterion/criterion.h>
#include <math.h>

#include "algos/codec.h"
#include "base/rng.h"
#include "tests/base/expect.h"

static struct wire_format format;

static void open_format(void)
{
    EXPECT_OK(wire_format_parse("mxfp4", &format));
}

static void release_format(void)
{
    wire_format_release(&format);
}

TestSuite(mxfp4, .init = open_format, .fini = release_format);

Test(mxfp4, writes_the_standard_s_codes_and_rounds_ties_to_even)
{
    const float in_eighths[] = {6, -6, 0.25F, 0.75F, 1.25F, 1.75F, 2.5F, -3.5F, 5, 0.5F, -1.5F, 3, 6, 6, 0.5F};
    const unsigned char wanted[] = {127 - 3, 0xf7, 0x20, 0x42, 0xe4, 0x16, 0x5b, 0x77, 0x01};
    float values[15];
    unsigned char bytes[sizeof wanted];
    for (size_t i = 0; i < 15; i++)
        values[i] = in_eighths[i] / 8;
    cr_assert_eq(wire_format_encode(&format, 0, values, 15, bytes), sizeof wanted);
    cr_assert_arr_eq(bytes, wanted, sizeof wanted);
    cr_assert_eq(wire_format_bound(&format, 1024), 544, "4.25 bits for each value");
}

/* The squared error if each of 32 values becomes the nearest E2M1 number times the scale. */
static double least_error(const float *values, double scale)
{
    static const double sizes[] = {0, 0.5, 1, 1.5, 2, 3, 4, 6};
    double sum = 0;
    for (size_t i = 0; i < 32; i++) {
        double least = INFINITY;
        for (size_t k = 0; k < 8; k++)
            least = fmin(least, pow(fabs((double)values[i]) - sizes[k] * scale, 2));
        sum += least;
    }
    return sum;
}

Test(mxfp4, takes_the_better_of_the_standard_s_scale_and_twice_that)
{
    size_t doubled = 0;
    for (uint64_t seed = 0; seed < 1000; seed++) {
        float values[32], decoded[32];
        unsigned char bytes[17];
        double most = 0, error = 0;
        rng_fill_normal(values, 32, exp2(200 * rng_uniform(seed, 99) - 100), seed);
        EXPECT_OK(wire_format_decode(&format, bytes, wire_format_encode(&format, 0, values, 32, bytes), decoded, 32));
        for (size_t i = 0; i < 32; i++) {
            most = fmax(most, fabs((double)values[i]));
            error += pow((double)values[i] - decoded[i], 2);
        }
        const double scale = ldexp(1, ilogb(most) - 2);
        const double least = fmin(least_error(values, scale), least_error(values, 2 * scale));
        cr_assert_float_eq(error / least, 1, 1e-3, "seed %d", (int)seed);
        doubled += bytes[0] == 127 + ilogb(scale) + 1;
    }
    cr_assert(doubled > 50 && doubled < 500, "%zu", doubled);
}

Test(mxfp4, nan_and_infinity_arrive_and_spoil_only_their_page)
{
    float values[33] = {NAN, INFINITY, -INFINITY, 1, [32] = 3}, decoded[33];
    unsigned char bytes[19];
    EXPECT_OK(wire_format_decode(&format, bytes, wire_format_encode(&format, 0, values, 33, bytes), decoded, 33));
    cr_assert_eq(bytes[0], 255, "the standard's NaN");
    cr_assert(isnan(decoded[0]) && decoded[1] == INFINITY && decoded[2] == -INFINITY);
    cr_assert(decoded[3] == 0 && decoded[32] == 3);
}
