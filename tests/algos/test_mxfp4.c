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

Test(mxfp4, writes_the_standard_s_codes)
{
    const float in_eighths[] = {6, -6, 0, 1, 1, 2, 2, -4, 4, 0.5F, -1.5F, 3, 6, 6, 0.5F};
    const unsigned char wanted[] = {127 - 3, 0xf7, 0x20, 0x42, 0xe4, 0x16, 0x5b, 0x77, 0x01};
    float values[15];
    unsigned char bytes[sizeof wanted];
    for (size_t i = 0; i < 15; i++)
        values[i] = in_eighths[i] / 8;
    cr_assert_eq(wire_format_encode(&format, 0, values, 15, bytes), sizeof wanted);
    cr_assert_arr_eq(bytes, wanted, sizeof wanted);
    cr_assert_eq(wire_format_bound(&format, 1024), 544, "4.25 bits for each value");
}

/* Whether `rounded` is one of the two E2M1 numbers next to `size`. */
static bool is_neighbour(double size, double rounded)
{
    static const double sizes[] = {0, 0.5, 1, 1.5, 2, 3, 4, 6};
    for (size_t k = 0; k < 7; k++)
        if (sizes[k] <= size && size <= sizes[k + 1])
            return rounded == sizes[k] || rounded == sizes[k + 1];
    return false;
}

Test(mxfp4, takes_the_finest_scale_that_clips_nothing)
{
    for (uint64_t seed = 0; seed < 1000; seed++) {
        float values[32], decoded[32];
        unsigned char bytes[17];
        double most = 0;
        rng_fill_normal(values, 32, exp2(200 * rng_uniform(seed, 99) - 100), seed);
        EXPECT_OK(wire_format_decode(&format, bytes, wire_format_encode(&format, 0, values, 32, bytes), decoded, 32));
        const double scale = ldexp(1, bytes[0] - 127);
        for (size_t i = 0; i < 32; i++) {
            most = fmax(most, fabs((double)values[i]));
            cr_assert(is_neighbour(fabs(values[i] / scale), decoded[i] / copysign(scale, values[i])));
        }
        cr_assert(most > 3 * scale && most <= 6 * scale, "seed %d", (int)seed);
    }
}

/* The last value changes the seed. The standard error of a mean is at most 0.007. */
Test(mxfp4, values_are_right_on_average)
{
    enum { STEPS = 20000, FIXED = 7 };
    float values[FIXED + 1] = {5.9F, -4.5F, 3.3F, 2.1F, -1.6F, 0.7F, 0.04F}, decoded[FIXED + 1];
    unsigned char bytes[5];
    double means[FIXED] = {};
    for (uint64_t step = 0; step < STEPS; step++) {
        values[FIXED] = (float)rng_uniform(1, step);
        const size_t length = wire_format_encode(&format, 0, values, FIXED + 1, bytes);
        EXPECT_OK(wire_format_decode(&format, bytes, length, decoded, FIXED + 1));
        for (size_t i = 0; i < FIXED; i++)
            means[i] += (double)decoded[i] / STEPS;
    }
    for (size_t i = 0; i < FIXED; i++)
        cr_assert_float_eq(means[i], values[i], 0.02, "%g became %g", (double)values[i], means[i]);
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
