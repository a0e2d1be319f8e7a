/* test_device_bench.c - runs `chorale bench --device=cuda` without a GPU. The toy device (tests/nn/toy) has no IPC;
 * the fake device (tests/nn/cuda/fake) has. Tests of modules that were not built are skipped. */
#include <jansson.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tests/base/expect.h"
#include "tests/cli/support_program.h"

TestSuite(device_bench, .init = program_setup, .fini = program_teardown, .timeout = 300);

/* Select the modules in a subfolder of the build. Return false if they were not built. */
static bool use_modules(const char *folder)
{
    char path[4096], module[4200];
    (void)snprintf(path, sizeof path, "%s", CHORALE_PROGRAM);
    char *slash = strrchr(path, '/');
    cr_assert_not_null(slash);
    (void)snprintf(slash, sizeof path - (size_t)(slash - path), "/%s", folder);
    (void)snprintf(module, sizeof module, "%s/chorale-device-cuda.so", path);
    cr_assert_eq(setenv("CHORALE_MODULES", path, 1), 0);
    return access(module, R_OK) == 0;
}

/* Check for correct results, equal bits on all workers, and the byte count that the schedule predicts. */
static void check_rows(const char *words, size_t least)
{
    json_t *document = program_json(words), *row = nullptr;
    const json_t *rows = json_object_get(document, "rows");
    size_t i = 0;
    cr_assert_geq(json_array_size(rows), least, "%s: %zu rows", words, json_array_size(rows));
    json_array_foreach(rows, i, row)
    {
        const char *name = json_string_value(json_object_get(row, "allreduce"));
        cr_expect_str_eq(json_string_value(json_object_get(row, "device")), "cuda");
        cr_expect(json_is_null(json_object_get(row, "refused")), "%s: %s is refused", words, name);
        cr_expect_eq(json_integer_value(json_object_get(row, "wrong")), 0, "%s: %s is wrong", words, name);
        cr_expect(json_is_true(json_object_get(row, "equal_bits")), "%s: %s: bits differ", words, name);
        cr_expect(json_equal(json_object_get(row, "wire_bytes"), json_object_get(row, "schedule_bytes")));
        cr_expect(json_is_null(json_object_get(row, "wire_infinite")));
    }
    json_decref(document);
}

static void check_device(const char *folder)
{
    if (!use_modules(folder))
        cr_skip_test("the module in %s is not built", folder);
    check_rows("bench -n 2 --device=cuda --transport=shm --allreduce=ring,rd --sizes=8..64K:x64 --iters=2 -w 1 --check "
               "--json",
               4);
    check_rows("bench -n 3 --device=cuda --transport=tcp --allreduce=ring --sizes=4..400K:x99 --iters=1 -w 0 --check "
               "--dtype=f64 --op=avg --json",
               2);
    check_rows("bench -n 3 --device=cuda --transport=shm --allreduce=one-shot --sizes=12K..12K --iters=1 -w 0 --check "
               "--wire=bf16 --in-place=only --json",
               1);
}

Test(device_bench, reduces_correctly_without_ipc)
{
    check_device("toy");
}

Test(device_bench, reduces_correctly_with_ipc)
{
    check_device("fake");
}

/* Select the NCCL module that is linked with the fake NCCL. */
static bool use_nccl(const char *cards)
{
    char module[4200];
    if (!use_modules("fake"))
        return false;
    (void)snprintf(module, sizeof module, "%s/chorale-external-nccl.so", getenv("CHORALE_MODULES"));
    cr_assert_eq(setenv("CHORALE_FAKE", cards, 1), 0);
    return access(module, R_OK) == 0;
}

Test(device_bench, runs_nccl_and_ring_together)
{
    static const char *const types[] = {"f32 --op=avg", "f64 --op=max", "i32 --op=min", "i64 --op=sum"};
    if (!use_nccl("gpus=3"))
        cr_skip_test("NCCL's module is not built");
    for (size_t k = 0; k < countof(types); k++) {
        char words[256];
        json_t *row = nullptr;
        size_t i = 0;
        (void)snprintf(words, sizeof words,
                       "bench -n 3 --device=cuda --allreduce=nccl,ring --sizes=8..400K:x99 --iters=2 -w 1 --check "
                       "--json --dtype=%s",
                       types[k]);
        json_t *document = program_json(words);
        const json_t *rows = json_object_get(document, "rows");
        cr_expect_geq(json_array_size(rows), 8, "%s", words);
        json_array_foreach(rows, i, row)
        {
            const bool nccl = strcmp(json_string_value(json_object_get(row, "allreduce")), "nccl") == 0;
            cr_expect(json_is_null(json_object_get(row, "refused")), "%s", words);
            cr_expect_eq(json_integer_value(json_object_get(row, "wrong")), 0, "%s", words);
            cr_expect_eq(json_is_null(json_object_get(row, "wire_bytes")), nccl, "%s", words);
        }
        json_decref(document);
    }
}

Test(device_bench, refuses_nccl_when_workers_share_a_gpu)
{
    if (!use_nccl("gpus=1"))
        cr_skip_test("NCCL's module is not built");
    json_t *document = program_json("bench -n 2 --device=cuda --allreduce=nccl --sizes=1K --iters=1 --json");
    const json_t *row = json_array_get(json_object_get(document, "rows"), 0);
    const char *refused = json_string_value(json_object_get(row, "refused"));
    cr_expect(refused != nullptr && strstr(refused, "NCCL needs one GPU per worker") != nullptr, "%s", refused);
    json_decref(document);
    REFUSED("bench -n 2 --allreduce=nccl", 2, "external", "--device=cuda");
}

Test(device_bench, refuses_invalid_options)
{
    cr_assert_eq(setenv("CHORALE_MODULES", "/nowhere", 1), 0);
    REFUSED("bench -n 2 --device=cuda", 1, "device cuda: no module /nowhere/chorale-device-cuda-comm.so");
    REFUSED("bench -n 2 --device=tpu", 2, "--device=tpu: use cpu, cuda");
    REFUSED("bench -n 2 --device=replay:nothing", 2, "replay only sleeps, and has no memory of its own");
    REFUSED("bench -n 2 --device=cuda --memory=ordinary", 2, "--memory=ordinary", "--device=cuda");
    if (!use_modules("toy") && !use_modules("fake"))
        cr_skip_test("neither the toy nor the fake module was built");
    REFUSED("bench -n 2 --device=cuda --allreduce=mpi", 2, "not every MPI supports GPUs", "--device=cuda");
    REFUSED("bench -n 2 --device=cuda --allreduce=one-shot --wire=sign", 2, "use --wire=f16 or bf16");
}
