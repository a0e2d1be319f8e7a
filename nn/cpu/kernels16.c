/* kernels16.c - the kernels with vectors of 16 floats: AVX-512. */
#include "nn/cpu/kernels.h"

#if defined(__x86_64__)
#define WIDTH 16
#include "nn/cpu/kernels_body.h"

COMPILE(avx512, __attribute__((target("avx512f,avx512vl,avx512bw,avx512dq"))))
#endif

const struct kernels *kernels_for_block(int block)
{
#if defined(__x86_64__)
    if (block == WIDTH && __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512vl") &&
        __builtin_cpu_supports("avx512bw") && __builtin_cpu_supports("avx512dq"))
        return &kernels_avx512_table;
#endif
    (void)block;
    return kernels_select();
}
