/* Checks that conversions are bit-identical to base/half.c. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/half.h"
#include "nn/cuda/element.h"
#include "support_kernels.h"

/* ---- elements ---- */

Test(kernels_convert, widens_every_16_bit_value)
{
    for (uint32_t half = 0; half <= UINT16_MAX; half++) {
        cr_assert_eq(element_bits(element_from_f16((uint16_t)half)), element_bits(f16_to_f32((uint16_t)half)));
        cr_assert_eq(element_bits(element_from_bf16((uint16_t)half)), element_bits(bf16_to_f32((uint16_t)half)));
    }
}

/* Test every 4099th float, and all floats near a rounding boundary. */
Test(kernels_convert, rounds_like_the_host)
{
    for (uint64_t bits = 0; bits <= UINT32_MAX; bits += 4099) {
        const float value = element_float((uint32_t)bits);
        cr_assert_eq(element_to_f16(value), f16_from_f32(value), "%08x", (unsigned)bits);
        cr_assert_eq(element_to_bf16(value), bf16_from_f32(value), "%08x", (unsigned)bits);
    }
    for (uint32_t half = 0; half <= UINT16_MAX; half++) {
        for (int near = -2; near <= 2; near++) {
            const float f16 = element_float(element_bits(f16_to_f32((uint16_t)half)) + 0x1000 + (uint32_t)near);
            const float bf16 = element_float((half << 16) + 0x8000 + (uint32_t)near);
            cr_assert_eq(element_to_f16(f16), f16_from_f32(f16));
            cr_assert_eq(element_to_bf16(bf16), bf16_from_f32(bf16));
        }
    }
}

/* ---- ranges ---- */

static const size_t counts[] = {0, 1, 7, 8, 9, 31, 1000};

/* Mix huge, tiny, infinite and NaN values with ordinary ones. */
static float odd_number(size_t i)
{
    static const float odd[] = {INFINITY, -INFINITY, NAN,     65504, 65519, 65520,
                                1e-8F,    -1e-30F,   3.4e38F, 0,     -0.0F, 1e-41F};
    return i % 5 == 3 ? odd[i / 5 % countof(odd)] : number(1, i) * ldexpf(1, (int)(i % 40) - 20);
}

/* The reference converts each element through f32. */
static void cast_on_host(enum dtype to_type, void *to, enum dtype from_type, const void *from, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        const float value = storage_at(from_type, from, i);
        if (to_type == DTYPE_F32)
            ((float *)to)[i] = value;
        else
            ((uint16_t *)to)[i] = to_type == DTYPE_F16 ? f16_from_f32(value) : bf16_from_f32(value);
    }
}

/* Equal offsets into the two arrays test the vector path; unequal ones test the scalar path. */
static void check_cast(enum dtype to_type, enum dtype from_type, size_t count, size_t skip_to, size_t skip_from)
{
    const size_t to_size = dtype_size(to_type), from_size = dtype_size(from_type);
    unsigned char *to = device((count + skip_to) * to_size), *from = device((count + skip_from) * from_size);
    unsigned char *want = malloc(count * to_size + 1);
    cr_assert_not_null(want);
    to += skip_to * to_size, from += skip_from * from_size;
    for (size_t i = 0; i < count; i++) {
        const float value = odd_number(i);
        cast_on_host(from_type, from + i * from_size, DTYPE_F32, &value, 1);
    }
    cast_on_host(to_type, want, from_type, from, count);
    DONE(cuda_cast(nullptr, to_type, to, from_type, from, count));
    cr_assert_eq(memcmp(to, want, count * to_size), 0, "%s from %s, %zu at %zu from %zu", dtype_name(to_type),
                 dtype_name(from_type), count, skip_to, skip_from);
    for (size_t i = 0; i < skip_to * to_size; i++)
        cr_assert_eq(to[i - skip_to * to_size], 0xff, "written before the range");
    free(want);
    devices_release();
}

Test(kernels_convert, casts_at_any_alignment)
{
    EACH_ORDER(order)
    {
        EACH_STORAGE(to)
        {
            EACH_STORAGE(from)
            {
                for (const size_t *count = counts; count < counts + countof(counts); count++) {
                    check_cast(*to, *from, *count, 0, 0);
                    check_cast(*to, *from, *count, 3, 3);
                    check_cast(*to, *from, *count, 1, 6);
                }
            }
        }
    }
}

Test(kernels_convert, casts_in_place)
{
    float values[20];
    for (size_t i = 0; i < countof(values); i++)
        values[i] = number(2, i);
    uint16_t *x = device_storage(DTYPE_BF16, values, countof(values));
    DONE(cuda_cast(nullptr, DTYPE_F16, x, DTYPE_BF16, x, countof(values)));
    for (size_t i = 0; i < countof(values); i++)
        cr_assert_eq(x[i], f16_from_f32(bf16_to_f32(bf16_from_f32(values[i]))));
    REFUSED(cuda_cast(nullptr, DTYPE_I32, x, DTYPE_BF16, x, 1));
    devices_release();
}
