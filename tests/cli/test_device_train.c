/* test_device_train.c - runs `chorale train` on the toy device (tests/nn/toy). The toy runs the cpu backend from
 * lazy, randomly interleaved queues. Results must therefore be bit-identical to --device=cpu. */
#include <inttypes.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/text.h"
#include "tests/base/expect.h"
#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"

/* Select the modules in a subfolder of the build. Return false if they were not built. */
static bool use(const char *folder)
{
    char modules[4096], file[4200];
    (void)snprintf(modules, sizeof modules, "%s", CHORALE_PROGRAM);
    char *slash = strrchr(modules, '/');
    cr_assert_not_null(slash);
    (void)snprintf(slash, sizeof modules - (size_t)(slash - modules), "/%s", folder);
    cr_assert_eq(setenv("CHORALE_MODULES", modules, 1), 0);
    (void)snprintf(file, sizeof file, "%s/chorale-device-cuda.so", modules);
    return file_exists(file);
}

static void setup(void)
{
    program_setup();
    put_set();
    cr_assert(use("toy"));
}

TestSuite(device, .init = setup, .fini = program_teardown, .timeout = 300);

/* With the default momentum, this rate would get a warning under double buffering. */
#define SMALL                                                                                                          \
    "train --data=. --model=cnn --image-size=9 --batch=4 --threads=1 --lr=3 --label-smoothing=0.1 --json "             \
    "--momentum=0.5 "
#define TOY " --device=cuda --precision=f32"

static void toy(const char *settings)
{
    cr_assert_eq(setenv("CHORALE_TOY", settings, 1), 0);
}

static json_t *summary_of(const char *words, const char *more)
{
    struct text all = {};
    text_addf(&all, SMALL "%s%s", words, more);
    json_t *summary = program_json(text_string(&all));
    text_release(&all);
    return summary;
}

/* ---- equal bits ---- */

static void expect_same(const json_t *host, const json_t *device, const char *words)
{
    static const char *const keys[] = {"parameter_hash",      "state_hash",      "loss_first",   "loss_last", "top1",
                                       "test_loss",           "top1_of_workers", "consensus",    "steps",     "epochs",
                                       "bytes_sent_per_step", "allreduce",       "test_loss_ema"};
    for (size_t k = 0; k < countof(keys); k++) {
        const json_t *wanted = json_object_get(host, keys[k]), *found = json_object_get(device, keys[k]);
        char *text = json_dumps(found, JSON_ENCODE_ANY), *right = json_dumps(wanted, JSON_ENCODE_ANY);
        cr_expect(json_equal(wanted, found), "%s: %s is %s, on the host %s", words, keys[k], text, right);
        free(text);
        free(right);
    }
}

/* Compare a run on the toy with one on the host, including evaluation. Each call interleaves the queues differently. */
static void same_as_host(const char *words)
{
    static uint64_t order;
    char settings[64];
    if (order == 0)
        order = test_seed() / 1000 * 1000;
    (void)snprintf(settings, sizeof settings, "seed=%" PRIu64, ++order);
    json_t *host = summary_of(words, "");
    toy(settings);
    json_t *device = summary_of(words, TOY);
    expect_same(host, device, words);
    json_decref(host);
    json_decref(device);
}

/* Checkpoint and resume on the device. The result must match an uninterrupted run with the options `on`. */
static void check_resume(const char *words, const char *folder, const char *on)
{
    struct text text = {};
    text_addf(&text, "%s --steps=9 --lr-schedule=constant", on);
    json_t *whole = summary_of(words, text_string(&text));
    text_clear(&text);
    toy("seed=4711");
    text_addf(&text, TOY " --steps=5 --lr-schedule=constant --checkpoint=2 --out=%s", folder);
    json_decref(summary_of(words, text_string(&text)));
    text_clear(&text);
    toy("seed=815");
    text_addf(&text, TOY " --steps=9 --lr-schedule=constant --out=%s --resume", folder);
    json_t *device = summary_of(words, text_string(&text));
    expect_same(whole, device, words);
    json_decref(whole);
    json_decref(device);
    text_release(&text);
}

Test(device, resumes_from_a_checkpoint)
{
    check_resume("--allreduce=ring -n 2", "ring", "");
    check_resume("--allreduce=double-buffered -n 3 --bucket=tensor", "double-buffered", "");
    check_resume("--allreduce=double-buffered -n 1", "alone", "");
    check_resume("--allreduce=gossip -n 2", "gossip", "");
}

Test(device, matches_the_host_with_one_worker)
{
    same_as_host("--allreduce=ring -n 1 --epochs=1.5");
    same_as_host("--allreduce=double-buffered -n 1 --epochs=1.5");
    same_as_host("--allreduce=gossip -n 1 --epochs=1.5");
}

Test(device, matches_the_host_when_synchronous)
{
    same_as_host("--allreduce=ring -n 2 --epochs=1.5");
    same_as_host("--allreduce=rhd -n 3 --epochs=2 --bucket=tensor");
    same_as_host("--allreduce=hierarchical -n 4 --nodes=2x2 --epochs=2");
    same_as_host("--allreduce=naive -n 3 --epochs=1.2 --wire=f16");
    same_as_host("--allreduce=rhd -n 2 --epochs=1.2 --bucket=tensor --overlap=none");
    same_as_host("--allreduce=ring -n 3 --epochs=1.2 --bucket=tensor --wire=f16 --transport=tcp");
    same_as_host("--allreduce=double-binary-tree -n 5 --epochs=2 --transport=tcp");
}

Test(device, matches_the_host_with_nesterov_and_decays)
{
    same_as_host("--allreduce=ring -n 2 --epochs=1.2 --optimizer=nesterov --norm-weight-decay=0.01 "
                 "--bias-weight-decay=0.02 --zero-gamma=no");
    same_as_host("--allreduce=double-buffered -n 2 --epochs=1.2 --optimizer=nesterov --lr-schedule=cosine "
                 "--warmup-epochs=0.5");
    REFUSED(SMALL "--clip=1" TOY, 2, "--clip: not supported on a GPU");
    REFUSED(SMALL "--optimizer=lars --steps=2" TOY, 2, "the toy device has no LARS");
}

Test(device, matches_the_host_with_adamw_accumulation_and_a_moving_average)
{
    same_as_host("--allreduce=ring -n 1 --steps=5 --accumulate=3 --ema=0.8");
    same_as_host("--allreduce=double-buffered -n 2 --steps=5 --accumulate=2 --bucket=tensor");
    check_resume("--allreduce=gradient-tracking -n 3 --optimizer=adamw --lr=0.01 --accumulate=2 --ema=0.8 "
                 "--bucket=tensor",
                 "tracking", "");
    toy("nan=7"); /* counts batches */
    REFUSED(SMALL "-n 2 --accumulate=3 --steps=9" TOY, 1, "rank 0", "step 2: the loss is nan");
}

Test(device, matches_the_host_when_double_buffered)
{
    same_as_host("--allreduce=double-buffered -n 2 --epochs=2.3");
    same_as_host("--allreduce=double-buffered:inner=rhd -n 3 --epochs=1 --bucket=2000");
    same_as_host("--allreduce=double-buffered -n 3 --epochs=1 --bucket=tensor");
    same_as_host("--allreduce=double-buffered -n 2 --epochs=1 --bucket=tensor --overlap=none");
    same_as_host("--allreduce=double-buffered -n 2 --steps=1");
}

Test(device, matches_the_host_with_gossip)
{
    same_as_host("--allreduce=gossip -n 3 --epochs=2.3");
    same_as_host("--allreduce=gossip:graph=one-peer-exponential -n 4 --epochs=2");
}

Test(device, matches_the_host_without_exchange)
{
    same_as_host("--allreduce=none -n 3 --epochs=1.3");
}

/* ---- the CUDA module on the fake device ---- */

#define FAKE " --device=cuda --deadline=600" /* leaves enough time for timing engines on a busy machine */

#define NEAR(a, b, key, most)                                                                                          \
    cr_expect_float_eq(number_of(a, key), number_of(b, key), most, "%s: %.8g, on the host %.8g", key,                  \
                       number_of(a, key), number_of(b, key))

Test(device, the_cuda_backend_trains_like_the_host)
{
    if (!use("fake"))
        cr_skip_test("the fake device was not built: no CUDA toolkit");
    json_t *host = summary_of("--allreduce=ring -n 2 --steps=4", "");
    json_t *ring = summary_of("--allreduce=ring -n 2 --steps=4", FAKE " --precision=f32");
    json_t *rhd = summary_of("--allreduce=rhd -n 2 --steps=4 --bucket=tensor", FAKE " --precision=f32");
    json_t *half = summary_of("--allreduce=ring -n 2 --steps=4", FAKE);
    const json_t *hashes = json_object_get(ring, "parameter_hash");
    cr_expect_str_eq(string_of(ring, "device"), "cuda");
    cr_expect(json_equal(json_array_get(hashes, 0), json_array_get(hashes, 1)));
    cr_expect(json_equal(hashes, json_object_get(rhd, "parameter_hash")), "with two workers, order is irrelevant");
    NEAR(ring, host, "loss_first", 1e-5);
    NEAR(ring, host, "loss_last", 1e-4);
    NEAR(ring, host, "test_loss", 1e-4);
    NEAR(half, host, "loss_first", 2e-2);
    NEAR(half, host, "loss_last", 1e-1);
    cr_expect_gt(integer_of(ring, "device_memory_bytes"), 12 * integer_of(ring, "parameters"));
    json_decref(host);
    json_decref(ring);
    json_decref(rhd);
    json_decref(half);
}

Test(device, the_cuda_backend_updates_like_the_host)
{
    static const char *const words[] = {
        "--allreduce=ring -n 2 --steps=4 --optimizer=lars --lr-schedule=polynomial --weight-decay=0.01",
        "--allreduce=ring -n 2 --steps=4 --optimizer=nesterov --norm-weight-decay=0.1 --bias-weight-decay=0.2"};
    if (!use("fake"))
        cr_skip_test("the fake device was not built: no CUDA toolkit");
    for (size_t k = 0; k < countof(words); k++) {
        json_t *host = summary_of(words[k], ""), *card = summary_of(words[k], FAKE " --precision=f32");
        NEAR(card, host, "loss_first", 1e-5);
        NEAR(card, host, "loss_last", 1e-4);
        NEAR(card, host, "test_loss", 1e-4);
        json_decref(host);
        json_decref(card);
    }
}

/* AdamW normalises each element, so rounding errors in tiny gradients have more effect than with SGD. */
Test(device, the_cuda_backend_runs_adamw_and_sums_like_the_host)
{
    static const char words[] = "--allreduce=gradient-tracking -n 2 --steps=3 --optimizer=adamw --lr=0.001 "
                                "--accumulate=2 --ema=0.5 --bucket=64K";
    if (!use("fake"))
        cr_skip_test("the fake device was not built: no CUDA toolkit");
    json_t *host = summary_of(words, ""), *card = summary_of(words, FAKE " --precision=f32");
    NEAR(card, host, "loss_last", 1e-3);
    NEAR(card, host, "test_loss", 1e-3);
    NEAR(card, host, "test_loss_ema", 1e-3);
    json_decref(host);
    json_decref(card);
}

/* The last gradient is still in flight at the checkpoint. Resuming must restore it to the GPU. */
Test(device, the_cuda_backend_resumes_from_a_checkpoint)
{
    if (!use("fake"))
        cr_skip_test("the fake device was not built: no CUDA toolkit");
    check_resume("--allreduce=double-buffered -n 2 --deterministic", "whole", TOY);
}

/* ---- loss scaling ---- */

#define HALF " --device=cuda --precision=f16 --lr-schedule=constant --bucket=tensor --eval=never"

static bool same_field(const json_t *a, const json_t *b, const char *key)
{
    return json_equal(json_object_get(a, key), json_object_get(b, key));
}

/* Only rank 1 overflows, at 1024 and 512. Two skipped steps leave the model of a run with a learning rate of 0. */
Test(device, all_workers_skip_a_step_that_overflows_on_one)
{
    static const char *const methods[] = {"--allreduce=ring -n 3 --steps=2", "--allreduce=gossip -n 3 --steps=2",
                                          "--allreduce=double-buffered -n 3 --steps=2"};
    toy("limit=256");
    for (size_t k = 0; k < countof(methods); k++) {
        json_t *still = summary_of(methods[k], " --lr=0 --bucket=tensor --eval=never");
        json_t *skipping = summary_of(methods[k], HALF " --weight-decay=0.1");
        cr_expect(same_field(still, skipping, "parameter_hash"), "%s", methods[k]);
        cr_expect_eq(integer_of(skipping, "skipped_steps"), 2, "%s", methods[k]);
        cr_expect_eq(number_of(skipping, "loss_scale_last"), 256, "%s", methods[k]);
        json_decref(still);
        json_decref(skipping);
    }
}

Test(device, a_dynamic_loss_scale_changes_no_bit_without_an_overflow)
{
    static const char words[] = "--allreduce=gradient-tracking -n 3 --steps=3 --accumulate=2 --lr=0.1";
    json_t *host = summary_of(words, " --lr-schedule=constant --bucket=tensor --eval=never");
    json_t *half = summary_of(words, HALF);
    expect_same(host, half, words);
    cr_expect_str_eq(string_of(half, "loss_scaling"), "dynamic");
    json_decref(host);
    json_decref(half);
}

/* Steps 0 to 2 are skipped. At the checkpoint, the gradient of step 1 still waits for its update. */
Test(device, the_loss_scale_survives_a_checkpoint)
{
    static const char words[] = "--allreduce=double-buffered -n 2 --optimizer=adamw --lr=0.01" HALF;
    struct outcome outcome;
    toy("limit=128");
    json_t *whole = summary_of(words, " --steps=6");
    json_decref(summary_of(words, " --steps=2 --out=o"));
    json_t *resumed = summary_of(words, " --steps=6 --out=o --resume");
    expect_same(whole, resumed, words);
    cr_expect_eq(integer_of(resumed, "skipped_steps"), 3);
    cr_expect_eq(number_of(resumed, "loss_scale_last"), 128);
    script_run("grep -a -o '\"updates\": *[0-9]*' o/checkpoint-*6 | tr -dc 0-9", &outcome);
    cr_expect_str_eq(outcome.out, "2", "only the gradients of steps 3 and 4 were applied");
    outcome_release(&outcome);
    json_decref(whole);
    json_decref(resumed);
}

Test(device, no_loss_scale_hides_a_divergence)
{
    toy("limit=256");
    REFUSED(SMALL "-n 2 --steps=4 --loss-scale=512" HALF, 1, "step 0: the gradient is not finite", "--loss-scale=512");
    toy("limit=0");
    REFUSED(SMALL "-n 2 --steps=6 --loss-scale=4 --loss-scaling=dynamic" HALF, 1, "step 2: the gradient is not finite");
    toy("nan=1");
    REFUSED(SMALL "-n 2 --steps=9" HALF, 1, "rank 0", "step 1: the loss is nan");
    REFUSED(SMALL "-n 2 --steps=9 --allreduce=gossip" HALF, 1, "rank 0", "step 1: the loss is nan");
    REFUSED(SMALL "--device=cuda --loss-scaling=dynamic", 2, "bf16 needs no loss scaling");
}

/* ---- reports ---- */

Test(device, reports_the_device_in_the_summary)
{
    toy("gpus=1");
    json_t *summary = summary_of("-n 2 --steps=3 --profile-out=profile.txt", " --device=cuda");
    cr_expect_str_eq(string_of(summary, "device"), "cuda");
    cr_expect_str_eq(string_of(summary, "precision"), "bf16");
    cr_expect_str_eq(string_of(summary, "mode"), "measured");
    cr_expect_eq(integer_of(summary, "workers_per_card"), 2);
    /* The total covers parameters, gradient, momentum, running statistics and the toy backend's 1000 bytes. */
    const json_int_t parameters = integer_of(summary, "parameters");
    cr_expect_gt(integer_of(summary, "device_memory_bytes"), 12 * parameters + 1000);
    cr_expect_lt(integer_of(summary, "device_memory_bytes"), 12 * parameters + 1000 + 8 * 1024);
    const json_t *versions = json_object_get(summary, "versions");
    cr_expect_str_eq(string_of(versions, "device"), "toy GPU 0");
    cr_expect(contains(string_of(versions, "backend"), "toy backend"));
    const double step = number_of(summary, "step_ms"), exposed = number_of(summary, "exposed_ms");
    cr_expect(exposed >= 0 && exposed <= step && number_of(summary, "comm_ms") >= 0 &&
              number_of(summary, "compute_ms") > 0);
    cr_expect(file_exists("profile.txt"));
    json_decref(summary);

    toy("gpus=2");
    summary = summary_of("-n 2 --steps=3", " --device=cuda");
    cr_expect_eq(integer_of(summary, "workers_per_card"), 1);
    json_decref(summary);
    summary = summary_of("-n 2 --steps=3", " --device=cuda:1 --precision=f16");
    cr_expect_eq(integer_of(summary, "workers_per_card"), 2);
    cr_expect_eq(number_of(summary, "loss_scale"), 1024);
    cr_expect_str_eq(string_of(json_object_get(summary, "versions"), "device"), "toy GPU 1");
    json_decref(summary);
}

Test(device, prints_the_device_at_the_start)
{
    struct outcome outcome;
    program_run("train --data=. --model=cnn --image-size=9 --batch=4 --threads=1 -n 2 --steps=3 --device=cuda "
                "--precision=f16 --loss-scale=512",
                &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "rank 0 computes on toy GPU 0, a GPU that 2 workers share; f16, loss scale 512\n"),
              "%s", outcome.out);
    cr_expect(contains(outcome.out, "step 3 of 3"), "the last step must be printed: %s", outcome.out);
    outcome_release(&outcome);
}

Test(device, metrics_have_every_step)
{
    struct outcome outcome;
    script_run("\"$CHORALE\" " SMALL "-n 2 --allreduce=double-buffered --epochs=2 --out=o --device=cuda >/dev/null && "
               "wc -l <o/metrics.jsonl && grep -c '\"loss\":[0-9]' o/metrics.jsonl && grep -c top1 o/metrics.jsonl",
               &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_str_eq(outcome.out, "12\n12\n2\n");
    outcome_release(&outcome);
}

/* ---- failures ---- */

/* Only rank 0 sees the NaN loss, and only after the next step has started. */
Test(device, a_loss_that_is_not_finite_ends_the_run_on_all)
{
    toy("nan=2");
    REFUSED(SMALL "-n 3 --allreduce=ring --steps=9" TOY, 1, "rank 0", "step 2: the loss is nan");
    REFUSED(SMALL "-n 2 --allreduce=double-buffered --steps=9" TOY, 1, "rank 0", "step 2: the loss is nan");
    REFUSED(SMALL "-n 3 --allreduce=gossip --steps=9" TOY, 1, "rank 0", "step 2: the loss is nan");
    REFUSED(SMALL "-n 1 --allreduce=ring --steps=9" TOY, 1, "step 2: the loss is nan");
    toy("nan=5"); /* the last step of an epoch, and of a 6-step run */
    REFUSED(SMALL "-n 2 --allreduce=ring --steps=6" TOY, 1, "rank 0", "step 5: the loss is nan");
    REFUSED(SMALL "-n 2 --allreduce=double-buffered --steps=6" TOY, 1, "rank 0", "step 5: the loss is nan");
    REFUSED(SMALL "-n 2 --allreduce=ring --steps=9" TOY, 1, "rank 0", "step 5: the loss is nan");
}

/* The epoch ends at step 5, but the run must stop before that evaluation. */
Test(device, skips_evaluation_after_a_nan_loss)
{
    struct outcome outcome;
    toy("nan=3");
    program_run("train --data=. --model=cnn --image-size=9 --batch=4 --threads=1 -n 2 --steps=9" TOY, &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    cr_expect(contains(outcome.err, "step 3: the loss is nan"), "%s", outcome.err);
    cr_expect(!contains(outcome.out, "top-1"), "%s", outcome.out);
    cr_expect(!contains(outcome.out, "step 9 of 9"), "the run ends at once: %s", outcome.out);
    outcome_release(&outcome);
}

Test(device, a_gradient_that_is_not_finite_ends_the_run)
{
    REFUSED(SMALL "-n 2 --lr=1000000 --weight-decay=1 --steps=30" TOY, 1, "lower --lr");
    REFUSED(SMALL "-n 2 --allreduce=gossip --lr=1000000 --weight-decay=1 --steps=30" TOY, 1, "lower --lr");
}

Test(device, a_device_that_fails_ends_the_job)
{
    toy("end=4");
    REFUSED(SMALL "-n 3 --allreduce=rhd --steps=9" TOY, 1, "the toy is lost");
    REFUSED(SMALL "-n 2 --allreduce=double-buffered --steps=9" TOY, 1, "the toy is lost");
}

Test(device, ends_all_workers_when_one_is_killed)
{
    struct program program;
    struct process workers[3];
    struct outcome outcome;
    program_start(&program, "train --data=. --model=cnn --image-size=9 --batch=4 --threads=1 -n 3 --steps=1000000 "
                            "--eval=never --out=o" TOY);
    cr_assert(program_workers(&program, workers, 3));
    for (int tries = 0; tries < 5000 && !file_exists("o/metrics.jsonl"); tries++)
        clock_sleep_ns(50000000);
    clock_sleep_ns(300000000);
    cr_assert_eq(kill((pid_t)workers[1].pid, SIGKILL), 0);
    cr_expect_lt(processes_gone_after(workers, 3, 20), 20, "workers are still running after 20 s");
    program_wait(&program, 60, &outcome);
    expect_one_line(&outcome, "a death");
    cr_expect(contains(outcome.err, "rank 1"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(device, reports_a_missing_gpu_or_module)
{
    toy("gpus=0");
    REFUSED(SMALL TOY, 1, "the toy has 0 GPUs");
    REFUSED(SMALL "-n 2" TOY, 1, "the toy has 0 GPUs");
    toy("gpus=1");
    REFUSED(SMALL "--device=cuda:1", 1, "the toy has 1 GPUs");
    cr_assert_eq(setenv("CHORALE_MODULES", ".", 1), 0);
    REFUSED(SMALL "--device=cuda -n 2", 1, "device cuda: no module", "CUDA toolkit");
}

Test(device, batch_norms_over_workers_are_refused)
{
    REFUSED(SMALL "--allreduce=ring -n 2 --steps=1 --bn=sync" TOY, 2, "exchanges nothing");
    if (use("fake"))
        REFUSED(SMALL "--allreduce=ring -n 2 --steps=1 --bn=sync" TOY, 2, "--bn=averaged");
}

Test(device, refuses_conflicting_options)
{
    REFUSED(SMALL "--device=tpu", 2, "--device=tpu", "cuda:NUMBER");
    REFUSED(SMALL "--device=cuda:", 2, "cuda:NUMBER");
    REFUSED(SMALL "--device=cuda:1x", 2, "cuda:NUMBER");
    REFUSED(SMALL "--precision=bf16", 2, "computes in f32", "--device=cuda");
    REFUSED(SMALL "--workspace=1M", 2, "--workspace", "--device=cuda");
    REFUSED(SMALL "--device=cuda --loss-scale=8", 2, "bf16 needs no loss scaling");
    REFUSED(SMALL "--device=cuda --precision=f16 --loss-scale=9", 2, "power of two");
    REFUSED(SMALL "--device=cuda --wire=top-k --allreduce=naive -n 2", 2, "top-k");
}

Test(device, compressed_exchanges_need_f32)
{
    same_as_host("--allreduce=choco --wire=f32 -n 3 --steps=4");
    REFUSED(SMALL "--allreduce=sparta -n 2 --steps=1" TOY, 2, "--wire=f32");
}
