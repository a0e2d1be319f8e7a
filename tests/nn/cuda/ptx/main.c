/* main.c - runs the suites test_kernels_*.c on nvcc's PTX (ptx.h), and fails unless every kernel has run. */
#include <criterion/criterion.h>
#include <criterion/options.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tests/nn/cuda/ptx/ptx.h"

static bool has_line(FILE *log, const char *name)
{
    char *line = nullptr;
    size_t room = 0;
    bool found = false;
    rewind(log);
    while (!found && getline(&line, &room, log) > 0)
        found = strcspn(line, "\n") == strlen(name) && strncmp(line, name, strlen(name)) == 0;
    free(line);
    return found;
}

static bool all_ran(FILE *log)
{
    size_t kernels = 0, ran = 0;
    for (; ptx_kernel(kernels) != nullptr; kernels++) {
        if (has_line(log, ptx_kernel(kernels)))
            ran++;
        else
            printf("no test runs the kernel %s\n", ptx_kernel(kernels));
    }
    printf("%zu of %zu kernels ran from their PTX\n", ran, kernels);
    return kernels > 0 && ran == kernels;
}

int main(int argc, char **argv)
{
    struct criterion_test_set *tests = criterion_initialize();
    char path[] = "/tmp/chorale-ptx-XXXXXX";
    FILE *log = fdopen(mkstemp(path), "r");
    if (log == nullptr || setenv(PTX_LOG, path, 1) != 0)
        ptx_fault(path, "cannot create the log of kernels");
    bool passed = true;
    if (criterion_handle_args(argc, argv, true)) /* A filter leaves kernels out on purpose. */
        passed = criterion_run_all_tests(tests) && (criterion_options.pattern != nullptr || all_ran(log));
    (void)fclose(log);
    (void)unlink(path);
    criterion_finalize(tests);
    return !passed;
}
