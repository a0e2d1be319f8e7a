/* test_divergence.c - chorale train writes failure.json wherever it notices that a run has diverged. */
#include <sys/inotify.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"

#define SMALL "train --data=. --model=cnn --image-size=9 --batch=2 --threads=1 --lr-batch=1 --lr-schedule=constant "
#define SIMULATED "--platform=ethernet-1g --profile=./profile "
/* After one step at this rate the loss is still finite, but the parameters exceed the range of f16. */
#define WIRE_OVERFLOWS "-n 2 --steps=6 --eval=never --allreduce=diloco:period=1 --wire=f16 --lr=1e6 "
#define LOSS_OVERFLOWS "-n 2 --steps=30 --eval=never --lr=1e6 --weight-decay=1 "
/* After one such step the test loss overflows. After three the model does, while the training loss is still finite. */
#define GROWS "-n 2 --lr=1e6 --weight-decay=1 "

static void setup(void)
{
    program_setup();
    put_set();
    program_write("profile", "model tiny parameters=1000\ndevice abacus\nstep fixed=1s per_image=0s backward=0.5\n");
}

TestSuite(divergence, .init = setup, .fini = program_teardown, .timeout = 600);

/* The run must fail with `message`, which shows that it has reached the check that the test is about. */
static void expect_divergence(const char *out, const char *options, const char *message, int steps)
{
    char words[512], path[64];
    struct outcome outcome;
    (void)snprintf(words, sizeof words, SMALL "--out=%s %s", out, options);
    program_run(words, &outcome);
    cr_expect_eq(outcome.exit_code, 1, "%s: %s", words, outcome.err);
    cr_expect(contains(outcome.err, message), "%s: %s", words, outcome.err);
    outcome_release(&outcome);
    (void)snprintf(path, sizeof path, "%s/failure.json", out);
    json_t *failure = json_load_file(path, 0, nullptr);
    cr_assert_not_null(failure, "%s", words);
    cr_expect(json_is_true(json_object_get(failure, "diverged")), "%s", words);
    cr_expect_lt(integer_of(failure, "step"), steps, "%s", words);
    json_decref(failure);
}

Test(divergence, of_the_loss)
{
    expect_divergence("real", LOSS_OVERFLOWS, "lower --lr", 30);
    expect_divergence("simulated", LOSS_OVERFLOWS SIMULATED, "lower ", 30);
}

Test(divergence, of_a_methods_own_vector)
{
    expect_divergence("real", WIRE_OVERFLOWS, "step 0: the gradient is not finite", 1);
    expect_divergence("simulated", WIRE_OVERFLOWS SIMULATED, "step 0: vector \"", 1);
}

Test(divergence, of_an_asynchronous_run_and_its_repeat)
{
    json_decref(program_json(SMALL SIMULATED "-n 2 --steps=30 --eval=never --allreduce=ad-psgd --lr=0.001 "
                                             "--out=list --json"));
    expect_divergence("simulated", LOSS_OVERFLOWS SIMULATED "--allreduce=ad-psgd", "lower ", 30);
    expect_divergence("real", LOSS_OVERFLOWS "--allreduce=ad-psgd --meetings=list/meetings.txt", "lower --lr", 30);
}

Test(divergence, that_only_the_test_set_shows)
{
    expect_divergence("real", GROWS "--steps=1", "the test loss is", 1);
    expect_divergence("simulated", GROWS SIMULATED "--steps=1", "the test loss is", 1);
}

Test(divergence, that_only_the_final_model_shows)
{
    expect_divergence("real", GROWS "--steps=3 --eval=never", "the model is not finite", 3);
    expect_divergence("unsaved", GROWS "--steps=3 --eval=never --checkpoint=never", "the model is not finite", 3);
    expect_divergence("simulated", GROWS SIMULATED "--steps=3 --eval=never --checkpoint=never",
                      "the model is not finite", 3);
}

/* A worker can be killed at any moment once another has failed, so no temporary file may exist even briefly. */
Test(divergence, replaces_an_earlier_record_without_a_temporary_file)
{
    alignas(struct inotify_event) char events[16384];
    cr_assert_eq(mkdir("run", 0777), 0);
    program_write("run/failure.json", "{\n  \"diverged\": true,\n  \"step\": 123456789\n}\n");
    const int watch = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    cr_assert_geq(inotify_add_watch(watch, "run", IN_CREATE), 0);
    expect_divergence("run", LOSS_OVERFLOWS "--allreduce=gossip --checkpoint=never", "lower --lr", 30);
    const ssize_t length = read(watch, events, sizeof events);
    cr_assert_gt(length, 0, "the run must have created its log");
    for (ssize_t at = 0; at < length;) {
        const struct inotify_event *event = (const struct inotify_event *)(events + at);
        cr_expect_not(contains(event->name, "failure.json."), "%s was created", event->name);
        at += (ssize_t)(sizeof *event + event->len);
    }
    (void)close(watch);
}
