/* test_repeat.c - `chorale train --meetings`: real workers must reach the results of the simulated run. */
#include <stdcountof.h>
#include <stdlib.h>

#include "algos/gathering.h"
#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"

#define SMALL "train --data=. --model=cnn --image-size=9 --batch=2 --lr=0.01 --lr-batch=0 --lr-schedule=cosine "
#define PLATFORM "--platform=ethernet-1g --profile=./profile "
#define LIST "--meetings=first/meetings.txt "
#define PAIRS "--allreduce=ad-psgd --steps=12 "
#define QUORUM "'--allreduce=diloco:period=2,inner=[quorum:count=3,grace=0]' --steps=12 "

static void setup(void)
{
    program_setup();
    put_set();
    program_write("profile",
                  "model tiny parameters=1000000\ndevice emulated\nstep fixed=1s per_image=0ms backward=0.5\n");
    cr_assert_eq(setenv("CHORALE_MODULES", CHORALE_WORKERS "/../toy", 1), 0);
}

TestSuite(repeat, .init = setup, .fini = program_teardown, .timeout = 600);

static json_t *train(const char *run, const char *more)
{
    char words[1024];
    (void)snprintf(words, sizeof words, SMALL "--json %s %s", run, more);
    return program_json(words);
}

static void expect_script(const char *script)
{
    struct outcome outcome;
    script_run(script, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s: %s", script, outcome.err);
    outcome_release(&outcome);
}

/* Write the list that LIST names. */
static json_t *simulate(const char *run, const char *inject)
{
    char more[256];
    expect_script("rm -rf first");
    (void)snprintf(more, sizeof more, PLATFORM "--out=first --inject=%s", inject);
    return train(run, more);
}

static bool agree(const json_t *a, const json_t *b, const char *key)
{
    return json_equal(json_object_get(a, key), json_object_get(b, key));
}

static void expect_repeated(const json_t *simulated, const char *run, const char *more)
{
    static const char *const keys[] = {"parameter_hash",    "state_hash", "top1_of_workers", "test_loss",
                                       "test_loss_average", "consensus",  "bytes_sent"};
    json_t *real = train(run, more);
    for (size_t k = 0; k < countof(keys); k++)
        cr_expect(agree(simulated, real, keys[k]), "%s %s: %s differs", run, more, keys[k]);
    cr_expect_float_eq(number_of(real, "loss_last"), number_of(simulated, "loss_last"), 1e-9, "%s", run);
    cr_expect_eq(strlen(string_of(real, "meetings_hash")), 16);
    json_decref(real);
}

static void check(const char *run, const char *inject, const char *more)
{
    json_t *simulated = simulate(run, inject);
    expect_repeated(simulated, run, more);
    json_decref(simulated);
}

Test(repeat, repeats_every_gathering)
{
    size_t count;
    const struct gathering *const *gathering = catalogue_gatherings(&count);
    for (size_t k = 0; k < count; k++) {
        char run[256];
        (void)snprintf(run, sizeof run, "-n %zu --steps=11 --bucket=100K --allreduce=%s=%s", 7 - k % 3 * 2,
                       gathering[k]->style == GATHERS_VISITED ? "gossip:final=mean,graph" : "diloco:period=2,inner",
                       gathering[k]->name);
        check(run, "straggler=1:3,vary=0.5", LIST);
    }
    check("-n 1 " PAIRS, "vary=0.5", LIST);
}

Test(repeat, depends_on_the_list_and_the_seed_but_not_on_real_time)
{
    json_t *first = simulate("-n 4 " PAIRS, "straggler=1:3");
    expect_repeated(first, "-n 4 " PAIRS, LIST "--transport=tcp --inject=straggler=2:3,jitter=200us");
    expect_repeated(first, "-n 4 " PAIRS, LIST PLATFORM);
    json_t *seeded = train("-n 4 " PAIRS, LIST "--seed=7"), *other = simulate("-n 4 " PAIRS, "straggler=2:3");
    cr_expect_not(agree(first, seeded, "parameter_hash"));
    cr_expect_not(agree(first, other, "parameter_hash"));
    json_decref(first);
    json_decref(seeded);
    json_decref(other);
}

/* Rank 0 writes the results although it stays dead. AdamW needs the donor's count of updates. */
Test(repeat, repeats_deaths_and_joins)
{
    check("-n 4 --optimizer=adamw " PAIRS, "vary=0.5,die=2@2s,die=0@5s,join=2@8s", LIST);
    expect_script("grep -q ^join first/meetings.txt");
}

Test(repeat, copies_exactly_when_means_are_compressed)
{
    check("-n 5 --wire=f16 --accumulate=2 --clip=0.5 --bn=averaged " QUORUM,
          "straggler=1:3,vary=0.5,die=2@4s,die=4@9s,join=2@14s", LIST);
}

Test(repeat, runs_on_a_device)
{
    check("-n 4 " QUORUM, "straggler=1:3,die=2@3s,join=2@7s", LIST "--device=cuda --precision=f32");
}

Test(repeat, holds_more_meetings_than_a_communicator_has_teams)
{
    check("-n 2 --allreduce=ad-psgd --steps=300 --eval=end", "vary=0.5", LIST);
    expect_script("test $(grep -c ^meet first/meetings.txt) -gt 255");
}

/* The workers start as under torchrun, each with its own copy of the list. */
Test(repeat, refuses_different_lists)
{
    struct outcome outcome;
    json_decref(simulate("-n 2 " PAIRS, "straggler=0:3"));
    expect_script("mv first/meetings.txt list-0");
    json_decref(simulate("-n 2 " PAIRS, "straggler=1:3"));
    script_run(FREE_PORT "; mv first/meetings.txt list-1; for r in 0 1; do RANK=$r WORLD_SIZE=2 "
                         "MASTER_ADDR=127.0.0.1 MASTER_PORT=$PORT \"$CHORALE\" " SMALL PAIRS
                         "--meetings=list-$r & done; wait",
               &outcome);
    cr_expect(contains(outcome.err, "the files of rank 0 and rank 1 differ"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(repeat, refuses_what_it_cannot_repeat)
{
    json_decref(simulate("-n 2 " PAIRS, "vary=0.5"));
    REFUSED(SMALL PAIRS LIST, 2, "use -n 2");
    REFUSED(SMALL PAIRS LIST "-n 2 --steps=13", 2, "use --steps=12");
    REFUSED(SMALL LIST, 2, "another method");
    REFUSED(SMALL PAIRS "--meetings=missing", 1, "--meetings", "missing");
    REFUSED(SMALL PAIRS LIST "--checkpoint=end", 2, "--checkpoint", "--meetings");
    REFUSED(SMALL PAIRS LIST "--resume=first", 2, "--resume", "--meetings");
    REFUSED(SMALL PAIRS LIST "-n 2 --tolerate=1", 2, "--tolerate", "--meetings");
    REFUSED(SMALL PAIRS LIST "--ema=0.9", 2, "--ema", "--meetings");
    REFUSED("train --device=replay:profile " PAIRS LIST, 2, "--device=cpu");
    REFUSED(SMALL PAIRS LIST "-n 2 --lr=1e6 --weight-decay=1 --eval=never --json", 1, "lower --lr");
}
