/* instructions.c - the memory checks, conversions and arithmetic that translated kernels call; see ptx.h. */
#include <fenv.h>
#include <float.h>
#include <math.h>
#include <string.h>

#include "base/half.h"
#include "tests/nn/cuda/ptx/ptx.h"

void *ptx_global(reg address, size_t bytes)
{
    if ((address & (bytes - 1)) != 0)
        ptx_fault("global memory", "misaligned access");
    return (void *)(uintptr_t)address;
}

void *ptx_shared(const struct ptx_thread *thread, uint32_t offset, size_t bytes)
{
    if ((offset & (bytes - 1)) != 0 || offset + bytes > thread->shared_bytes)
        ptx_fault(thread->kernel, "an access to shared memory is misaligned or out of bounds");
    return thread->shared + offset;
}

float ptx_from_f16(reg bits)
{
    return f16_to_f32((uint16_t)bits);
}

float ptx_from_f32(reg bits)
{
    const uint32_t low = (uint32_t)bits;
    float value;
    memcpy(&value, &low, sizeof value);
    return value;
}

double ptx_from_f64(reg bits)
{
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

reg ptx_to_bf16(float value)
{
    return isnan(value) ? INT16_MAX : bf16_from_f32(value);
}

reg ptx_to_f16(float value)
{
    return isnan(value) ? INT16_MAX : f16_from_f32(value);
}

reg ptx_to_f32(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return isnan(value) ? INT32_MAX : bits;
}

reg ptx_to_f64(double value)
{
    reg bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

uint32_t ptx_reverse(uint32_t word)
{
    uint32_t reversed = 0;
    for (int k = 0; k < 32; k++)
        reversed = reversed << 1 | (word >> k & 1);
    return reversed;
}

reg ptx_insert(reg field, reg into, uint32_t position, uint32_t length)
{
    for (uint32_t k = 0, at = position & 0xff; k < (length & 0xff) && at < 64; k++, at++)
        into = (into & ~((reg)1 << at)) | (field >> k & 1) << at;
    return into;
}

uint32_t ptx_permute(uint32_t low, uint32_t high, uint32_t selectors)
{
    uint32_t result = 0;
    for (int k = 0; k < 4; k++, selectors >>= 4) {
        const uint32_t byte = (selectors & 4 ? high : low) >> 8 * (selectors & 3) & 0xff;
        result |= (selectors & 8 ? (byte >> 7) * 0xff : byte) << 8 * k;
    }
    return result;
}

float ptx_fma_down(float a, float b, float c)
{
    volatile float value = a; /* This keeps the operation between the two changes of the rounding mode. */
    (void)fesetround(FE_DOWNWARD);
    value = fmaf(value, b, c);
    (void)fesetround(FE_TONEAREST);
    return value;
}

float ptx_exp2(float x)
{
    const float power = exp2f(x);
    return power < FLT_MIN ? 0 : power;
}

uint32_t ptx_increment(uint32_t *counter, uint32_t most)
{
    const uint32_t before = *counter;
    *counter = before >= most ? 0 : before + 1;
    return before;
}

double ptx_max(double a, double b)
{
    return a == b ? (signbit(a) ? b : a) : fmax(a, b); /* C leaves the order of the two zeros open. */
}

double ptx_clamp(double x, double least, double most)
{
    return isnan(x) ? 0 : fmin(fmax(x, least), most);
}
