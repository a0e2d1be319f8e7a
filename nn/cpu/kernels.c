/* kernels.c - the kernels with vectors of 8 floats, with and without AVX2. */
#define WIDTH 8
#include "nn/cpu/kernels_body.h"

COMPILE(plain, )

const struct kernels *kernels_plain(void)
{
    return &kernels_plain_table;
}

#if defined(__x86_64__)
COMPILE(avx2, __attribute__((target("avx2,fma"))))

const struct kernels *kernels_select(void)
{
    return __builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma") ? &kernels_avx2_table : &kernels_plain_table;
}
#else
const struct kernels *kernels_select(void)
{
    return &kernels_plain_table;
}
#endif
