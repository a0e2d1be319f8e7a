/* main_gpu.c - the main function of the suites that need a GPU. Without one, it skips the whole suite. */
#include <criterion/criterion.h>
#include <cuda_runtime_api.h>
#include <stdio.h>

int main(int argc, char **argv)
{
    int gpus = 0;
    const cudaError_t code = cudaGetDeviceCount(&gpus);
    if (code != cudaSuccess || gpus < 1) {
        printf("skipped: no GPU: %s\n", cudaGetErrorString(code));
        return 77;
    }
    struct criterion_test_set *tests = criterion_initialize();
    int failed = 0;
    if (criterion_handle_args(argc, argv, true) != 0)
        failed = criterion_run_all_tests(tests) == 0;
    criterion_finalize(tests);
    return failed;
}
