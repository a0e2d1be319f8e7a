/* test_traffic.c - train, explain and sim train report the same bytes for every method. Training fails if the executor
 * sends other bytes than it reports. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"
#include "tests/base/sample.h"
#include "tests/cli/support_program.h"

constexpr int MODEL_BYTES = 4 * 61338;

static void set_up(void)
{
    program_setup();
    program_write("cnn.txt", "model cnn parameters=61338 classes=10 image_size=8\ndevice none\n"
                             "step fixed=0.01ms per_image=0.001ms backward=0.5\n");
}

TestSuite(traffic, .init = set_up, .fini = program_teardown);

#define REPLAYED "--device=replay:cnn.txt"
#define COMPUTED "--model=cnn --image-size=8 --batch=2 --threads=1 --eval=never"

static long long number_after(const char *text, const char *label)
{
    const char *at = strstr(text, label);
    cr_assert_not_null(at, "no '%s' in %s", label, text);
    return strtoll(at + strlen(label), nullptr, 10);
}

/* Returns the bytes per step. */
static long long expect_agreement(const char *options, const char *device)
{
    char words[512];
    struct outcome told;
    (void)snprintf(words, sizeof words, "train %s %s --json", options, device);
    json_t *trained = program_json(words);
    (void)snprintf(words, sizeof words, "sim train %s --profile=cnn.txt --platform=fdr-4gpu --whole-tensors --json",
                   options);
    json_t *simulated = program_json(words);
    (void)snprintf(words, sizeof words, "explain %s --profile=cnn.txt", options);
    program_run(words, &told);
    cr_assert_eq(told.exit_code, 0, "%s: %s", words, told.err);
    const long long bytes = integer_of(trained, "bytes_sent_per_step");
    cr_expect_eq(integer_of(simulated, "bytes_sent_per_step"), bytes, "%s", options);
    cr_expect_eq(number_after(told.out, "step sends"), bytes, "%s", options);
    cr_expect_eq(number_after(told.out, "run sends"), integer_of(trained, "bytes_sent"), "%s", options);
    cr_expect_str_eq(string_of(simulated, "wire"), string_of(trained, "wire"));
    cr_expect(contains(told.out, string_of(trained, "wire")), "%s", told.out);
    outcome_release(&told);
    json_decref(trained);
    json_decref(simulated);
    return bytes;
}

Test(traffic, agrees_for_every_method)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t m = 0; m < count; m++)
        for (int n = 1; n <= 5; n++) {
            if (!sampled(m, (size_t)n, 5))
                continue;
            const bool rounds = methods[m]->options != nullptr && option_find(methods[m]->options, "period") != nullptr;
            char options[256];
            (void)snprintf(options, sizeof options,
                           "--allreduce=%s%s -n %d --nodes=1x%d --steps=7 --bucket=40K --segment=16K", methods[m]->name,
                           rounds ? ":period=3" : "", n, n);
            cr_expect_eq(expect_agreement(options, REPLAYED) > 0, n > 1, "%s", options);
        }
}

Test(traffic, an_unknown_model_without_layers_is_one_whole_tensor)
{
    program_write("own.txt", "model own parameters=1000000\ndevice cpu\nstep fixed=90ms per_image=0ms backward=0.5\n");
    json_t *whole =
        program_json("sim train -n 3 --profile=own.txt --platform=ethernet-1g --bucket=1M --whole-tensors --json");
    json_t *one_bucket = program_json("sim train -n 3 --profile=own.txt --platform=ethernet-1g --bucket=all --json");
    json_t *fragments = program_json("sim train -n 3 --profile=own.txt --platform=ethernet-1g --whole-tensors --json "
                                     "--allreduce=diloco:period=4,fragments=2");
    cr_expect_eq(number_of(whole, "step_ms"), number_of(one_bucket, "step_ms"));
    cr_expect_lt(number_of(fragments, "step_ms"), number_of(whole, "step_ms"));
    json_decref(whole);
    json_decref(one_bucket);
    json_decref(fragments);
}

Test(traffic, agrees_with_fragments_nodes_and_wire_formats)
{
    static const char *const runs[] = {
        "--allreduce=diloco:period=4,fragments=2,late=1,inner=one-shot --wire=top-k:bits=2,decay=0.9 -n 3 --steps=11",
        "--allreduce=gossip:final=mean -n 4 --nodes=2x2 --wire=f16 --steps=3",
        "--allreduce=gossip:graph=random-matching -n 3 --seed=5 --wire=int8 --bucket=tensor --steps=5",
        "--allreduce=choco -n 3 --steps=3",
        "--allreduce=sparta -n 3 --steps=3",
    };
    for (size_t r = 0; r < countof(runs); r++)
        cr_expect_gt(expect_agreement(runs[r], COMPUTED), 0);
}

Test(traffic, matches_figures_worked_out_by_hand)
{
    /* A ring of 3 sends 4/3 of the model, here in 2 of 8 steps. */
    cr_expect_eq(expect_agreement("--allreduce=local:period=4 -n 3 --steps=8", REPLAYED), MODEL_BYTES / 3);
    /* Each of 4 messages has a key and ceil(0.005 * 61338 / 3) = 103 values. */
    cr_expect_eq(expect_agreement("--allreduce=sparta -n 3 --steps=2", REPLAYED), 4 * (8 + 4 * 103));
}

Test(traffic, predictions_refuse_what_training_refuses)
{
    REFUSED("explain --allreduce=gossip --wire=top-k", 2, "exchanges parameters");
    REFUSED("explain --allreduce=ring --wire=sign", 2, "partial sums");
    REFUSED("sim train --allreduce=gossip --wire=top-k --profile=cnn.txt --platform=fdr-4gpu", 2,
            "exchanges parameters");
    REFUSED("sim train --allreduce=sparta --wire=top-k --profile=cnn.txt --platform=fdr-4gpu", 2, "the mean again");
}
