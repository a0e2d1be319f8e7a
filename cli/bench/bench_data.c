/* bench_data.c - generates benchmark inputs (small integers or random values) and checks the results. */
#include "cli/bench/bench_data.h"

#include <math.h>

#include "base/half.h"
#include "base/rng.h"

constexpr int TABLE = 1021; /* the test data repeats after this prime number of elements */

/* Return a limit up to which `dtype` represents every integer exactly. */
static long exact_limit(enum dtype dtype)
{
    return dtype == DTYPE_F16 ? 1L << 11 : dtype == DTYPE_BF16 ? 1L << 8 : 1L << 24;
}

/* Return input element i of `rank`, an integer small enough to keep all partial sums exact. In very large jobs, ranks
 * from exact_limit() up contribute 0, so that the sums stay exact. */
static long value(enum dtype dtype, int workers, int rank, size_t i)
{
    const size_t k = i % TABLE;
    const long room = exact_limit(dtype) / workers, most = room > 20 ? 20 : room > 0 ? room : 1;
    if (rank >= exact_limit(dtype))
        return 0;
    return (long)((k * 7 + (size_t)rank * 13 + k / 11) % (size_t)(2 * most + 1)) - most;
}

static long expected(enum dtype dtype, enum reduce_op op, int workers, size_t i)
{
    long result = value(dtype, workers, 0, i);
    for (int r = 1; r < workers; r++) {
        const long v = value(dtype, workers, r, i);
        if (op == REDUCE_MIN)
            result = v < result ? v : result;
        else if (op == REDUCE_MAX)
            result = v > result ? v : result;
        else
            result += v;
    }
    return result;
}

static void store(enum dtype dtype, void *data, size_t i, double v)
{
    switch (dtype) {
    case DTYPE_F32:
        ((float *)data)[i] = (float)v;
        break;
    case DTYPE_F64:
        ((double *)data)[i] = v;
        break;
    case DTYPE_I32:
        ((int32_t *)data)[i] = (int32_t)v;
        break;
    case DTYPE_F16:
        ((uint16_t *)data)[i] = f16_from_f32((float)v);
        break;
    case DTYPE_BF16:
        ((uint16_t *)data)[i] = bf16_from_f32((float)v);
        break;
    default:
        ((int64_t *)data)[i] = (int64_t)v;
    }
}

static bool equals(enum dtype dtype, const void *data, size_t i, long total, int divisor)
{
    switch (dtype) {
    case DTYPE_F32:
        return ((const float *)data)[i] == (float)total / (float)divisor;
    case DTYPE_F64:
        return ((const double *)data)[i] == (double)total / divisor;
    case DTYPE_I32:
        return ((const int32_t *)data)[i] == (int32_t)(total / divisor);
    case DTYPE_F16: /* compare as floats, so that +0 equals -0 */
        return f16_to_f32(((const uint16_t *)data)[i]) == f16_to_f32(f16_from_f32((float)total / (float)divisor));
    case DTYPE_BF16:
        return bf16_to_f32(((const uint16_t *)data)[i]) == bf16_to_f32(bf16_from_f32((float)total / (float)divisor));
    default:
        return ((const int64_t *)data)[i] == total / divisor;
    }
}

void bench_fill(const struct bench_data *data, void *vector, size_t count)
{
    long table[TABLE];
    for (size_t k = 0; k < TABLE; k++)
        table[k] = value(data->sums, data->workers, data->rank, k);
    for (size_t i = 0, k = 0; i < count; i++, k = k + 1 == TABLE ? 0 : k + 1)
        store(data->dtype, vector, i, (double)table[k]);
}

/* Count wrong elements. The expected values are encoded and decoded first, so that they are rounded like the
 * results. */
static size_t count_wrong_rounded(const struct bench_data *data, const long *totals, const float *vector, size_t count)
{
    const int divisor = data->op == REDUCE_AVG ? data->workers : 1;
    float wanted[TABLE];
    alignas(8) unsigned char bytes[TABLE * sizeof(float)];
    size_t wrong = 0;
    for (size_t k = 0; k < TABLE; k++)
        wanted[k] = (float)totals[k] / (float)divisor;
    const size_t length = wire_format_encode(data->wire, 0, wanted, TABLE, bytes);
    if (wire_format_decode(data->wire, bytes, length, wanted, TABLE) < 0)
        return count;
    for (size_t i = 0, k = 0; i < count; i++, k = k + 1 == TABLE ? 0 : k + 1)
        wrong += vector[i] != wanted[k];
    return wrong;
}

size_t bench_count_wrong(const struct bench_data *data, const void *vector, size_t count)
{
    const int divisor = data->op == REDUCE_AVG ? data->workers : 1;
    long table[TABLE];
    size_t wrong = 0;
    for (size_t k = 0; k < TABLE; k++)
        table[k] = expected(data->sums, data->op, data->workers, k);
    if (data->wire != nullptr)
        return count_wrong_rounded(data, table, vector, count);
    for (size_t i = 0, k = 0; i < count; i++, k = k + 1 == TABLE ? 0 : k + 1)
        wrong += !equals(data->dtype, vector, i, table[k], divisor);
    return wrong;
}

/* Generate the TABLE random values that repeat throughout this rank's input vector. */
static void random_table(int rank, double table[TABLE])
{
    const uint64_t key = rng_key(0, "bench", (uint64_t)rank, 0);
    for (size_t k = 0; k < TABLE; k++)
        table[k] = ldexp(2 * rng_uniform(key, 2 * k) - 1, (int)rng_below(key, 2 * k + 1, 12));
}

void bench_fill_random(const struct bench_data *data, void *vector, size_t first, size_t count)
{
    double table[TABLE];
    const double scale = data->dtype == DTYPE_I32 || data->dtype == DTYPE_I64 ? 1024 : 1;
    random_table(data->rank, table);
    for (size_t i = 0, k = first % TABLE; i < count; i++, k = k + 1 == TABLE ? 0 : k + 1)
        store(data->dtype, vector, i, scale * table[k]);
}

/* Compute the Euclidean norm and largest magnitude of a vector that repeats `table` until it has `count` elements. */
static void measure(const double table[TABLE], size_t count, double *norm, double *most)
{
    double sum = 0;
    *most = 0;
    for (size_t k = 0; k < TABLE && k < count; k++) {
        const size_t times = (count - 1 - k) / TABLE + 1;
        sum += table[k] * table[k] * (double)times;
        *most = fmax(*most, fabs(table[k]));
    }
    *norm = sqrt(sum);
}

constexpr double F32_SLACK = 1e-5; /* allowed relative error of f32 additions */

/* Each input is rounded at most once, and so is the result of each addition. The sum of the inputs' norms bounds that
 * of any partial sum. */
static double bound_of_partial_sums(const struct bench_data *data, size_t count)
{
    double table[TABLE], norm, most, all_norms = 0, all_mosts = 0, bound = 0;
    for (int r = 0; r < data->workers; r++) {
        random_table(r, table);
        measure(table, count, &norm, &most);
        all_norms += norm;
        all_mosts += most;
        bound += wire_format_error(data->wire, count, norm, most) + F32_SLACK * norm;
    }
    return bound + (data->workers - 1) * wire_format_error(data->wire, count, all_norms, all_mosts);
}

void bench_distance(const struct bench_data *data, const void *vector, size_t count, double *distance, double *bound)
{
    const double divisor = data->op == REDUCE_AVG ? data->workers : 1;
    double exact[TABLE] = {}, table[TABLE], norm, most, sum = 0;
    *bound = 0;
    for (int r = 0; r < data->workers; r++) {
        random_table(r, table);
        for (size_t k = 0; k < TABLE; k++) {
            table[k] = (double)(float)table[k];
            exact[k] += table[k] / divisor;
        }
        measure(table, count, &norm, &most);
        *bound += (wire_format_error(data->wire, count, norm, most) + F32_SLACK * norm) / divisor;
    }
    measure(exact, count, &norm, &most);
    *bound += wire_format_error(data->wire, count, norm + *bound, most + *bound);
    if (wire_format_has_pages(data->wire))
        *bound = bound_of_partial_sums(data, count) / divisor;
    for (size_t i = 0; i < count; i++) {
        const double off = (double)((const float *)vector)[i] - exact[i % TABLE];
        sum += off * off;
    }
    *distance = sqrt(sum);
}
