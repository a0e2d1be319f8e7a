/* test_cuda.c - runs `chorale --device=cuda`. Tests its errors without a GPU, and whole runs on the fake device
 * (tests/nn/cuda/fake/fake.h). */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "support_program.h"

#define SMALL " --model=cnn --image-size=16 --batch=4 --threads=1 --steps=4 --seed=3 --eval=never"
#define ON_CUDA " --device=cuda --precision=f32 --deterministic"

TestSuite(cuda, .init = program_setup, .fini = program_teardown, .timeout = 900);

/* Return the build folder with `below` appended. */
static void folder_of_build(struct text *folder, const char *below)
{
    text_add(folder, CHORALE_PROGRAM);
    folder->length = (size_t)(strrchr(folder->data, '/') - folder->data);
    text_add(folder, below);
    cr_assert_geq(text_check(folder), 0);
}

/* Select the real or the fake module. Skip the test if it was not built. */
static void use_modules(const char *below)
{
    struct text folder = {}, module = {};
    folder_of_build(&folder, below);
    text_addf(&module, "%s/chorale-device-cuda.so", text_string(&folder));
    if (access(text_string(&module), R_OK) != 0)
        cr_skip_test("%s was not built: no CUDA toolkit", text_string(&module));
    cr_assert_eq(setenv("CHORALE_MODULES", text_string(&folder), 1), 0);
    text_release(&folder);
    text_release(&module);
}

Test(cuda, names_the_toolkit_when_the_module_is_missing)
{
    cr_assert_eq(setenv("CHORALE_MODULES", "/nonexistent", 1), 0);
    REFUSED("train --allreduce=ring -n 1 --device=cuda" SMALL, 1,
            "device cuda: no module /nonexistent/chorale-device-cuda.so", "CUDA toolkit");
}

Test(cuda, reports_a_missing_driver)
{
    use_modules("");
    if (access("/proc/driver/nvidia/version", R_OK) == 0)
        cr_skip_test("this machine has an NVIDIA driver");
    REFUSED("train --allreduce=ring -n 1 --device=cuda" SMALL, 1, "device cuda: no NVIDIA driver on this machine");
}

static const char *hash_of(const json_t *summary, size_t worker)
{
    const char *hash = json_string_value(json_array_get(json_object_get(summary, "parameter_hash"), worker));
    cr_assert_not_null(hash);
    return hash;
}

/* Covers resizing on the device, pipelined steps and the gradient exchange. */
Test(cuda, two_workers_train_as_on_the_cpu)
{
    use_modules("/fake");
    json_t *ours = program_json("train --allreduce=ring -n 2 --out=cuda --json" ON_CUDA SMALL);
    json_t *theirs = program_json("train --allreduce=ring -n 2 --out=cpu --json --device=cpu" SMALL);
    static const char *const losses[] = {"loss_first", "loss_last"};
    for (size_t k = 0; k < 2; k++) {
        const double loss = json_number_value(json_object_get(theirs, losses[k]));
        cr_expect_float_eq(json_number_value(json_object_get(ours, losses[k])), loss, 1e-5 * loss, "%s", losses[k]);
    }
    cr_expect_str_eq(string_of(ours, "device"), "cuda");
    cr_expect_eq(json_number_value(json_object_get(ours, "flop_per_step")),
                 json_number_value(json_object_get(theirs, "flop_per_step")));
    cr_expect_str_eq(hash_of(ours, 0), hash_of(ours, 1), "both workers must have equal parameters");
    json_decref(ours);
    json_decref(theirs);
}

Test(cuda, bits_are_the_same_in_every_order_of_queues)
{
    use_modules("/fake");
    json_t *one = program_json("train --allreduce=ring -n 1 --out=one --json" ON_CUDA SMALL);
    cr_assert_eq(setenv("CHORALE_FAKE", "seed=5", 1), 0);
    json_t *other = program_json("train --allreduce=ring -n 1 --out=other --json" ON_CUDA SMALL);
    cr_expect_str_eq(hash_of(one, 0), hash_of(other, 0));
    json_decref(one);
    json_decref(other);
}

static void skip_without_nccl(void)
{
    struct text module = {};
    text_addf(&module, "%s/chorale-external-nccl.so", getenv("CHORALE_MODULES"));
    if (access(text_string(&module), R_OK) != 0)
        cr_skip_test("NCCL's module was not built: no NCCL");
    text_release(&module);
}

/* With two workers the order of additions does not matter, so NCCL and ring give the same bits. */
Test(cuda, nccl_trains_like_ring)
{
    use_modules("/fake");
    skip_without_nccl();
    cr_assert_eq(setenv("CHORALE_FAKE", "gpus=2", 1), 0);
    json_t *ours = program_json("train --allreduce=ring -n 2 --bucket=64K --json --out=a" SMALL ON_CUDA);
    json_t *theirs = program_json("train --allreduce=pure_nccl -n 2 --bucket=64K --json --out=b" SMALL ON_CUDA);
    cr_expect_str_eq(hash_of(theirs, 0), hash_of(ours, 0));
    cr_expect_str_eq(hash_of(theirs, 1), hash_of(ours, 1));
    cr_expect(json_is_null(json_object_get(theirs, "bytes_sent_per_step")), "NCCL's traffic is not counted");
    json_decref(ours);
    json_decref(theirs);
    REFUSED("train --allreduce=nccl -n 2 --wire=int8 --out=c" SMALL ON_CUDA, 2, "f16", "bf16");
}

/* The fake adds in rank order, so neither the buckets nor the order of the streams may change a bit. */
Test(cuda, nccl_gives_equal_sums_with_and_without_overlap)
{
    use_modules("/fake");
    skip_without_nccl();
    cr_assert_eq(setenv("CHORALE_FAKE", "gpus=3", 1), 0);
    json_t *after = program_json("train --allreduce=nccl -n 3 --overlap=none --json" SMALL ON_CUDA);
    for (int seed = 1; seed <= 3; seed++) {
        char settings[32];
        (void)snprintf(settings, sizeof settings, "gpus=3 seed=%d", seed);
        cr_assert_eq(setenv("CHORALE_FAKE", settings, 1), 0);
        json_t *beside = program_json("train --allreduce=nccl -n 3 --bucket=4K --json" SMALL ON_CUDA);
        cr_expect_str_eq(string_of(beside, "overlap"), "bucket");
        cr_expect_gt(json_number_value(json_object_get(beside, "comm_ms")), 0);
        for (size_t worker = 0; worker < 3; worker++)
            cr_expect_str_eq(hash_of(beside, worker), hash_of(after, 0));
        json_decref(beside);
    }
    json_decref(after);
}

static void expect_bits_of_backward_overlap(const char *options)
{
    static const char *const overlaps[] = {"bucket", "forward", "forward"};
    json_t *summary[3];
    for (int k = 0; k < 3; k++) {
        char settings[32], words[512];
        (void)snprintf(settings, sizeof settings, "gpus=3 seed=%d", k + 1);
        cr_assert_eq(setenv("CHORALE_FAKE", settings, 1), 0);
        (void)snprintf(words, sizeof words,
                       "train -n 3 --bucket=4K --json" SMALL ON_CUDA " --precision=bf16 --image-size=8 %s --overlap=%s",
                       options, overlaps[k]);
        summary[k] = program_json(words);
        for (size_t worker = 0; worker < 3; worker++)
            cr_expect_str_eq(hash_of(summary[k], worker), hash_of(summary[0], worker), "%s", words);
    }
    for (int k = 0; k < 3; k++)
        json_decref(summary[k]);
}

Test(cuda, forward_overlap_changes_no_bit)
{
    use_modules("/fake");
    expect_bits_of_backward_overlap("--allreduce=ring --optimizer=lars --inject=straggler=1:2");
    expect_bits_of_backward_overlap("--allreduce=gossip --wire=f16 --inject=vary=2");
    skip_without_nccl();
    expect_bits_of_backward_overlap("--allreduce=nccl");
}

Test(cuda, nccl_reduces_f16_and_bf16)
{
    use_modules("/fake");
    skip_without_nccl();
    cr_assert_eq(setenv("CHORALE_FAKE", "gpus=3", 1), 0);
    static const char *const words[] = {"--dtype=f16", "--dtype=bf16 --op=avg", "--dtype=f16 --op=max"};
    for (size_t k = 0; k < countof(words); k++) {
        struct text all = {};
        struct outcome outcome;
        text_addf(&all, "bench --device=cuda -n 3 --allreduce=nccl --sizes=64..64K:x1024 --iters=1 -w 0 --check %s",
                  words[k]);
        program_run(text_string(&all), &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s: %s%s", words[k], outcome.out, outcome.err);
        cr_expect_not_null(strstr(outcome.out, "# Out of bounds values : 0 OK"), "%s", outcome.out);
        outcome_release(&outcome);
        text_release(&all);
    }
}

/* Device numbers do not identify GPUs: each worker may see a different GPU as number 0. */
Test(cuda, identifies_gpus_by_uuid)
{
    static const struct {
        const char *fake, *more, *sharers;
    } cases[] = {{"first=$RANK", ":0", "\"workers_per_card\":1"},
                 {"first=1", ":0", "\"workers_per_card\":2"},
                 {"gpus=2", "", "\"workers_per_card\":1"}};
    use_modules("/fake");
    for (size_t k = 0; k < countof(cases); k++) {
        struct text script = {};
        struct outcome outcome;
        text_addf(&script,
                  "\"$CHORALE\" run -n 2 -- sh -c 'CHORALE_FAKE=\"%s\" exec \"$CHORALE\" train --allreduce=ring --json "
                  "--device=cuda%s --precision=f32 --deterministic --out=o%zu" SMALL "' | tr -d ' \n'",
                  cases[k].fake, cases[k].more, k);
        script_run(text_string(&script), &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
        cr_expect_not_null(strstr(outcome.out, cases[k].sharers), "%s: %s%s", cases[k].fake, outcome.out, outcome.err);
        outcome_release(&outcome);
        text_release(&script);
    }
}

/* ---- CUDA IPC imports that fail after the probe ---- */

static int lines_with(const char *text, const char *part)
{
    int lines = 0;
    for (const char *at = text; (at = strstr(at, part)) != nullptr; at++)
        lines++;
    return lines;
}

/* The initial probe makes two imports; the third or fourth then fails. One case also converts to bf16. */
Test(cuda, uses_pinned_memory_when_ipc_fails)
{
    static const char *const wires[] = {"", " --wire=bf16"};
    static const char *const imports[] = {"import=3", "import=4"};
    use_modules("/fake");
    for (size_t k = 0; k < 2; k++) {
        struct text words = {};
        struct outcome outcome;
        cr_assert_eq(setenv("CHORALE_FAKE", imports[k], 1), 0);
        text_addf(&words,
                  "bench --device=cuda -n 3 --allreduce=ring,naive,one-shot --sizes=128K --iters=1 -w 0 --check "
                  "%s",
                  wires[k]);
        program_run(text_string(&words), &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s%s", outcome.out, outcome.err);
        const int warnings = lines_with(outcome.err, "can't be read in place any more");
        cr_expect(warnings > 0 && warnings <= 6, "expected at most one warning per pair: %s", outcome.err);
        outcome_release(&outcome);
        text_release(&words);
    }
}

/* ---- CUDA IPC that delivers wrong data ---- */

#define GOSSIP                                                                                                         \
    "train --allreduce=gossip -n 2 --json --model=cnn --image-size=8 --batch=2 --steps=2 --eval=never" ON_CUDA
#define TINY_BENCH "bench --device=cuda --allreduce=ring --sizes=128K --iters=1 -w 0 --check"

Test(cuda, broken_peer_access_gives_the_bits_of_a_healthy_run)
{
    struct outcome outcome;
    use_modules("/fake");
    json_t *healthy = program_json(GOSSIP);
    cr_assert_eq(setenv("CHORALE_FAKE", "zeros=3", 1), 0);
    program_run(GOSSIP, &outcome);
    json_t *broken = json_loads(outcome.out, 0, nullptr);
    expect_one_line(&outcome, "a warning");
    cr_expect(contains(outcome.err, "on rank 0 read wrong data from rank 1's GPU"), "%s", outcome.err);
    for (size_t worker = 0; worker < 2; worker++)
        cr_expect_str_eq(hash_of(broken, worker), hash_of(healthy, worker));
    cr_expect(contains(string_of(json_object_get(broken, "versions"), "transport"), "read wrong data"));
    outcome_release(&outcome);
    json_decref(healthy);
    json_decref(broken);
}

/* Run the benchmark on `workers`, each with the variables in `environment`. Expect right sums. */
static void bench_with(int workers, const char *environment, struct outcome *outcome)
{
    struct text script = {};
    text_addf(&script, "\"$CHORALE\" run -n %d -- sh -c '%s exec \"$CHORALE\" " TINY_BENCH "'", workers, environment);
    script_run(text_string(&script), outcome);
    cr_expect_eq(outcome->exit_code, 0, "%s: %s%s", environment, outcome->out, outcome->err);
    text_release(&script);
}

Test(cuda, tests_peer_access_by_kernel_and_by_copy)
{
    static const char *const cases[][2] = {{"CHORALE_FAKE=zeros=$RANK", "a kernel on rank 1 read wrong data"},
                                           {"CHORALE_FAKE=zeros=2", "a copy on rank 0 read wrong data"}};
    use_modules("/fake");
    for (size_t k = 0; k < 2; k++) {
        struct outcome outcome;
        bench_with(2, cases[k][0], &outcome);
        cr_expect(contains(outcome.err, cases[k][1]), "%s", outcome.err);
        outcome_release(&outcome);
    }
}

Test(cuda, ipc_can_be_turned_off)
{
    struct outcome outcome;
    use_modules("/fake");
    bench_with(2, "CHORALE_FAKE=zeros=3 CHORALE_CUDA_IPC=$((1 - RANK))", &outcome);
    cr_expect(contains(outcome.out, "through pinned memory read by neighbours"), "%s", outcome.out);
    outcome_release(&outcome);
    bench_with(2, "CHORALE_CUDA_IPC=0", &outcome);
    cr_expect(contains(outcome.out, "no CUDA IPC (rank 0 has CHORALE_CUDA_IPC=0)"), "%s", outcome.out);
    cr_expect_str_empty(outcome.err);
    outcome_release(&outcome);
    cr_assert_eq(setenv("CHORALE_CUDA_IPC", "off", 1), 0);
    REFUSED(TINY_BENCH " -n 2", 2, "CHORALE_CUDA_IPC=off: use 0 or 1");
}

/* Each worker sees one GPU, and only rank 3's imports fail. Ranks 0 and 1 are on the other node. */
Test(cuda, ipc_is_decided_per_node)
{
    struct outcome outcome;
    use_modules("/fake");
    bench_with(4, "CHORALE_NODE=n$((RANK / 2)) CHORALE_FAKE=\"first=$RANK import=$((RANK == 3))\"", &outcome);
    cr_expect(contains(outcome.out, "read in place by neighbours"), "%s", outcome.out);
    cr_expect(contains(outcome.out, "no CUDA IPC on another node (rank 3 cannot open rank 2's"), "%s", outcome.out);
    cr_expect_eq(lines_with(outcome.err, "no CUDA IPC on this node"), 1, "%s", outcome.err);
    cr_expect(contains(outcome.err, "invalid resource handle") && contains(outcome.err, "--gpus-per-node"), "%s",
              outcome.err);
    outcome_release(&outcome);
}

/* ---- NCCL that never ends ---- */

Test(cuda, the_deadline_ends_a_stuck_nccl_call)
{
    static const char bench[] = "bench --sizes=64 --iters=1 -w 0";
    static const struct {
        int stuck;
        const char *command, *message;
    } cases[] = {{1, bench, "*nccl: initialisation not done within*"},
                 {2, bench, "*nccl: allreduce not done within*"},
                 {3, "train --model=cnn --image-size=8 --batch=2 --steps=2 --deterministic",
                  "*nccl: allreduce not done within*"},
                 {4, bench, "*nccl: finalisation not done within*"}};
    use_modules("/fake");
    skip_without_nccl();
    for (size_t k = 0; k < countof(cases); k++) {
        struct text script = {};
        struct outcome outcome;
        text_addf(&script,
                  "CHORALE_FAKE='gpus=2 nccl-stuck=%d' \"$CHORALE\" %s --device=cuda --allreduce=nccl -n 2 "
                  "--deadline=$DEADLINE",
                  cases[k].stuck, cases[k].command);
        script_run_until(text_string(&script), cases[k].message, &outcome);
        cr_expect_eq(outcome.exit_code, 1, "%s", outcome.err);
        expect_one_line(&outcome, cases[k].message);
        outcome_release(&outcome);
        text_release(&script);
    }
}

/* ---- segments ---- */

/* Each worker adds 2 MiB in a call. Segments of 256 KiB need 8 launches for that. */
Test(cuda, a_large_allreduce_takes_few_launches)
{
    struct outcome outcome;
    use_modules("/fake");
    cr_assert_eq(setenv("CHORALE_FAKE", "launches=7", 1), 0);
    program_run("bench --device=cuda -n 2 --allreduce=ring --sizes=4M --iters=1 -w 0", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

/* ---- compute capability 7.5 ---- */

#define ON_T4 "train --device=cuda --model=cnn --image-size=8 --batch=2 --eval=never --deterministic"

Test(cuda, a_t4_trains_in_f16_and_refuses_bf16_and_tf32)
{
    use_modules("/fake");
    cr_assert_eq(setenv("CHORALE_FAKE", "capability=75", 1), 0);
    json_t *summary = program_json(ON_T4 " --steps=1 --loss-scale=8 --json");
    cr_expect_str_eq(string_of(summary, "precision"), "f16");
    cr_expect_str_eq(string_of(summary, "loss_scaling"), "fixed");
    json_decref(summary);
    REFUSED(ON_T4 " --precision=bf16", 2, "--precision=bf16 needs compute capability 8.0", "f16");
    REFUSED(ON_T4 " --precision=tf32", 2, "--precision=tf32 needs compute capability 8.0", "f16");
}

/* The kernels overflow by themselves here. The graphs that are captured in step 2 hold a scale that still overflows. */
Test(cuda, recovers_from_the_largest_loss_scale)
{
    use_modules("/fake");
    cr_assert_eq(setenv("CHORALE_FAKE", "capability=75", 1), 0);
    json_t *summary = program_json(ON_T4 " --steps=14 --loss-scale=16777216 --loss-scaling=dynamic --json");
    const json_int_t skipped = integer_of(summary, "skipped_steps");
    cr_assert(skipped > 3 && skipped < 14, "%d steps were skipped", (int)skipped);
    cr_expect_eq(number_of(summary, "loss_scale_last"), 16777216 >> skipped);
    json_decref(summary);
    REFUSED(ON_T4 " --steps=3 --loss-scale=16777216", 1, "step 0: the gradient is not finite", "--loss-scale=16777216");
}
