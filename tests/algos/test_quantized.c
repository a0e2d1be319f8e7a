/* test_quantized.c - the sizes, error and bias of `quantized`. tests/fuzz_pages.c compares its versions. */
#include <criterion/criterion.h>
#include <float.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/codec.h"
#include "base/hash.h"
#include "base/rng.h"
#include "tests/base/expect.h"

enum { PAGE = 1024, LONGEST = 16 * PAGE };

static float values[LONGEST], decoded[LONGEST];
static unsigned char bytes[LONGEST + 1];
static struct wire_format format;

static void release_format(void)
{
    wire_format_release(&format);
}

TestSuite(quantized, .fini = release_format);

static void use(const char *text)
{
    release_format();
    EXPECT_OK(wire_format_parse(text, &format));
}

static void use_bits(double bits)
{
    char text[64];
    snprintf(text, sizeof text, "quantized:bits=%g", bits);
    use(text);
}

static void round_trip(size_t count)
{
    EXPECT_OK(wire_format_decode(&format, bytes, wire_format_encode(&format, 0, values, count, bytes), decoded, count));
}

static void send_and_add(const float *from, float *to, size_t count)
{
    const size_t length = wire_format_encode(&format, 0, from, count, bytes);
    EXPECT_OK(wire_format_decode_add(&format, bytes, length, to, to, count));
}

/* The squared error of `results`, as a share of the sum of squares of `exact`. */
static double error_of(const float *exact, const float *results, size_t count)
{
    double error = 0, energy = 0;
    for (size_t i = 0; i < count; i++) {
        error += pow((double)exact[i] - results[i], 2);
        energy += pow(exact[i], 2);
    }
    return error / energy;
}

Test(quantized, takes_2_to_8_bits_and_4_by_default)
{
    use("quantized");
    cr_assert_eq(wire_format_bound(&format, PAGE), 512);
    cr_assert_eq(wire_format_bound(&format, 0), 0);
    release_format();
    EXPECT_FAIL(STATUS_USAGE, "bits", wire_format_parse("quantized:bits=1.9", &format));
    EXPECT_FAIL(STATUS_USAGE, "bits", wire_format_parse("quantized:bits=8.1", &format));
}

Test(quantized, bytes_are_within_2_percent_of_the_nominal_size)
{
    static const size_t counts[] = {PAGE, 2 * PAGE - 1, 8 * PAGE + 1, 25557032};
    for (int hundredths = 200; hundredths <= 800; hundredths += 3) {
        use_bits(hundredths / 100.0);
        for (size_t k = 0; k < 4; k++) {
            const double bits = 8.0 * (double)wire_format_bound(&format, counts[k]) / (double)counts[k];
            cr_assert_float_eq(100 * bits / hundredths, 1, 0.02, "%g bits", bits);
        }
    }
}

Test(quantized, pages_do_not_depend_on_their_neighbours_or_addresses)
{
    static const char *const texts[] = {"quantized:bits=2.7", "mxfp4"};
    static unsigned char parts[LONGEST];
    const size_t first = 2 * PAGE, count = 5 * PAGE + 77;
    rng_fill_normal(values + 1, count, 1, 5);
    for (size_t f = 0; f < 2; f++) {
        use(texts[f]);
        const size_t length = wire_format_encode(&format, 1, values + 1, count, bytes + 1);
        memcpy(decoded, values + 1, count * sizeof *values);
        memset(parts, 0xa5, sizeof parts);
        size_t used = wire_format_encode(&format, 2, decoded, first, parts);
        used += wire_format_encode(&format, 3, decoded + first, count - first, parts + used);
        cr_assert_eq(used, length);
        cr_assert_arr_eq(parts, bytes + 1, length);
    }
}

/* No code of normally distributed values has less error than 4^-bits (Shannon). Rounding each value by itself needs
 * pi * e / 6 = 1.42 times that (Gish and Pierce 1968). The Rice code and the headers cost up to 0.4 bits more. */
Test(quantized, error_is_near_the_limit_of_scalar_quantization)
{
    rng_fill_normal(values, LONGEST, 3e-4, 1);
    for (int quarters = 8; quarters <= 32; quarters++) {
        const double bits = quarters / 4.0;
        use_bits(bits);
        round_trip(LONGEST);
        const double error = error_of(values, decoded, LONGEST);
        cr_assert(error > pow(4, -bits) && error < 1.42 * pow(4, 0.4 - bits), "%g bits: %g", bits, error);
    }
}

enum { NODES = 32 };

/* Returns the error of a sum by recursive halving, of gradients whose rows of 256 values have different scales. */
static double error_of_halving(void)
{
    static float gradients[NODES][LONGEST], exact[LONGEST];
    memset(exact, 0, sizeof exact);
    for (size_t node = 0; node < NODES; node++) {
        rng_fill_normal(gradients[node], LONGEST, 1, node);
        for (size_t i = 0; i < LONGEST; i++) {
            gradients[node][i] *= exp2f((float)(i / 256 % 3));
            exact[i] += gradients[node][i];
        }
    }
    for (size_t half = NODES / 2; half > 0; half /= 2)
        for (size_t node = 0; node < half; node++)
            send_and_add(gradients[half + node], gradients[node], LONGEST);
    memcpy(values, gradients[0], sizeof values);
    round_trip(LONGEST);
    return error_of(exact, decoded, LONGEST);
}

Test(quantized, a_sum_of_32_nodes_has_half_the_error_of_mxfp4)
{
    use("quantized");
    const double ours = error_of_halving();
    use("mxfp4");
    const double rivals = error_of_halving();
    cr_assert(ours < 0.02 && ours < 0.5 * rivals, "%g and %g", ours, rivals);
}

Test(quantized, a_long_ring_does_not_blow_up)
{
    static float exact[PAGE], own[PAGE];
    use_bits(2);
    for (uint64_t node = 0; node < 256; node++) {
        rng_fill_normal(own, PAGE, 1, node);
        for (size_t i = 0; i < PAGE; i++)
            exact[i] += own[i];
        send_and_add(values, own, PAGE);
        memcpy(values, own, sizeof own);
    }
    cr_assert_lt(error_of(exact, values, PAGE), 20, "unbiased rounding would give 1e9");
}

/* Such as the gradient of a batch norm beside that of a convolution. */
Test(quantized, a_small_tensor_beside_a_large_one_keeps_its_own_precision)
{
    static const double bits[] = {2, 3, 4, 8}, most_errors[] = {3, 0.7, 0.15, 0.01};
    for (size_t b = 0; b < 4; b++)
        for (int exponent = -2; exponent >= -14; exponent -= 3) {
            use_bits(bits[b]);
            rng_fill_normal(values, PAGE, 1, 1);
            rng_fill_normal(values + 300, 256, pow(10, exponent), 2);
            round_trip(PAGE);
            const double error = error_of(values + 320, decoded + 320, 224); /* its whole blocks of 32 */
            cr_assert_lt(error, most_errors[b], "%g bits, 1e%d: %g", bits[b], exponent, error);
        }
}

/* The gradient of a linear layer on a table's raw columns: in each row, the first `large` of `period` columns are `ratio`
 * times as large as the others. Adam slows down once the error of the others exceeds their own size. */
Test(quantized, small_columns_beside_large_ones_keep_their_own_precision)
{
    static const struct {
        size_t large, period;
        float ratio;
    } tables[] = {{1, 8, 100}, {1, 8, 1e3F}, {1, 8, 1e12F}, {3, 13, 1e3F}, {1, 50, 1e4F}, {1, 2, 1e3F}, {7, 8, 1e4F}};
    static float smalls[2][LONGEST];
    const size_t count = LONGEST - 77;
    for (size_t t = 0; t < sizeof tables / sizeof *tables; t++) {
        for (int bits = 3; bits <= 8; bits++) {
            size_t found = 0;
            use_bits(bits);
            rng_fill_normal(values, count, 1e-5, t);
            for (size_t i = 0; i < count; i++)
                values[i] *= i % tables[t].period < tables[t].large ? tables[t].ratio : 1;
            round_trip(count);
            for (size_t i = 0; i < count; i++) {
                smalls[0][found] = values[i];
                smalls[1][found] = decoded[i];
                found += i % tables[t].period >= tables[t].large;
            }
            const double error = error_of(smalls[0], smalls[1], found), total = error_of(values, decoded, count);
            cr_expect_lt(error, 0.5, "table %zu, %d bits: %g", t, bits, error);
            cr_expect_lt(total, 10 * pow(4, -bits), "table %zu, %d bits: %g in all", t, bits, total);
        }
    }
}

Test(quantized, three_scales_and_zeros_share_a_page)
{
    static const float scales[] = {1e6F, 1, 0, 1, 1e3F, 1, 1, 0};
    double errors[8] = {};
    use("quantized");
    rng_fill_normal(values, LONGEST, 1, 1);
    for (size_t i = 0; i < LONGEST; i++)
        values[i] *= scales[i % 8];
    round_trip(LONGEST);
    for (size_t i = 0; i < LONGEST; i++)
        errors[i % 8] += pow((double)values[i] - decoded[i], 2) / (LONGEST / 8.0);
    for (size_t k = 0; k < 8; k++)
        cr_expect_leq(errors[k], 0.5 * scales[k] * scales[k], "column %zu: %g", k, errors[k]);
}

/* Rounding to nearest would always give zero, since the step is about 0.3. Each mean has a standard error of 0.001. */
Test(quantized, small_values_among_large_ones_are_right_on_average)
{
    enum { STEPS = 10000, COUNT = 64 };
    static const size_t places[] = {3, 4, 20, 35, 36, 60}; /* the second block also has a zero */
    static const float smalls[] = {0.01F, -0.03F, 0.1F, -0.01F, 0.03F, 0.08F};
    double means[6] = {0};
    use("quantized");
    for (uint64_t step = 0; step < STEPS; step++) {
        rng_fill_normal(values, COUNT, 1, step);
        values[40] = 0;
        for (size_t k = 0; k < 6; k++)
            values[places[k]] = smalls[k];
        round_trip(COUNT);
        cr_assert_eq(decoded[40], 0);
        for (size_t k = 0; k < 6; k++)
            means[k] += (double)decoded[places[k]] / STEPS;
    }
    for (size_t k = 0; k < 6; k++)
        cr_assert_float_eq(means[k], smalls[k], 0.004, "%g became %g", (double)smalls[k], means[k]);
}

Test(quantized, the_rows_of_a_sparse_embedding_get_the_bits_of_its_zeros)
{
    use_bits(2);
    rng_fill_normal(values + 100, 100, 1, 1);
    rng_fill_normal(values + 700, 50, 0.1, 2);
    values[PAGE + 5] = -7;
    round_trip(3 * PAGE);
    for (size_t i = 0; i < 3 * PAGE; i++)
        cr_assert(values[i] != 0 || decoded[i] == 0, "zero %zu", i);
    cr_assert_lt(error_of(values + 100, decoded + 100, 100), 1e-4);
    cr_assert_lt(error_of(values + 700, decoded + 700, 50), 1e-3);
    cr_assert_float_eq(decoded[PAGE + 5], -7, 1e-3);
}

Test(quantized, the_error_does_not_depend_on_the_scale)
{
    use("quantized");
    for (int exponent = -142; exponent <= 125; exponent++) {
        rng_fill_normal(values, PAGE, ldexp(1, exponent), 1);
        round_trip(PAGE);
        cr_assert_lt(error_of(values, decoded, PAGE), 0.01, "2^%d", exponent);
    }
    for (size_t i = 0; i < PAGE; i++)
        values[i] = i % 3 == 0 ? -FLT_MAX : FLT_MAX;
    round_trip(PAGE);
    cr_assert_lt(error_of(values, decoded, PAGE), 0.02);
}

Test(quantized, nan_and_infinity_arrive_with_their_neighbours)
{
    use("quantized");
    rng_fill_normal(values, PAGE, 1, 1);
    values[0] = NAN;
    values[1] = INFINITY;
    values[PAGE - 1] = -INFINITY;
    round_trip(PAGE);
    cr_assert(isnan(decoded[0]) && decoded[1] == INFINITY && decoded[PAGE - 1] == -INFINITY);
    cr_assert_lt(error_of(values + 2, decoded + 2, PAGE - 3), 0.025);
}

Test(quantized, a_page_of_only_nan_and_infinity_fits_into_2_bits)
{
    static const float specials[] = {INFINITY, -INFINITY, NAN};
    use_bits(2);
    for (size_t i = 0; i < 2 * PAGE; i++)
        values[i] = specials[rng_below(1, i, 3)];
    round_trip(2 * PAGE - 5);
    for (size_t i = 0; i < 2 * PAGE - 5; i++)
        cr_assert(isnan(values[i]) ? isnan(decoded[i]) : decoded[i] == values[i], "%zu", i);
}

Test(quantized, names_the_corrupt_page)
{
    use("quantized");
    rng_fill_normal(values, 2 * PAGE, 1, 1);
    round_trip(2 * PAGE);
    memset(bytes + 900, 0, 100);
    EXPECT_FAIL(STATUS_FORMAT, "page 1 of a message is corrupt",
                wire_format_decode(&format, bytes, 1024, decoded, 2 * PAGE));
}

/* A stored training resumes with its bits only if the coding stays the same, on every processor. */
Test(quantized, decoded_values_keep_their_bits)
{
    for (size_t i = 0; i < LONGEST; i++) {
        const int64_t number = (int64_t)rng_below(1, i, 2001) + (int64_t)rng_below(2, i, 2001) - 2000;
        values[i] = i / 700 % 5 == 4 ? 0 : ldexpf((float)number, -(int)(i / 450 % 4) * 3);
    }
    use_bits(3.5);
    round_trip(LONGEST - 9);
    const uint64_t hash = hash_bytes(HASH_START, decoded, sizeof decoded);
    cr_assert_eq(hash, UINT64_C(0x515129c71014f09f), "%llx", (unsigned long long)hash);
}
