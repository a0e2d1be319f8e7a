/* test_sum_error.c - a wire format without error feedback keeps the length of an allreduce's sum, or is refused. The
 * measured and the predicted error are near the true one. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/plan/spec_shape.h"
#include "algos/sum_error.h"
#include "base/rng.h"
#include "comm/in_process/joint.h"
#include "tests/base/expect.h"

#define LENGTH(array) (sizeof(array) / sizeof(array)[0])

/* Errors are measured in one block of 1,024 values out of 16, which the key selects. A ring rounds each of its chunks
 * equally often. */
enum { COUNT = 32 * 1024, MOST_WORKERS = 128, POOL = 2 * MOST_WORKERS * 1024 };

struct setting {
    const char *algorithm, *wire;
    int nodes, per_node;
    double common; /* the size of the part that all workers' vectors share, as real gradients do */
};

struct outcome {
    enum status status;
    double length, error;       /* the true ones, from a sum in f64 */
    double measured, predicted; /* errors */
    double roundings;
};

static float vectors[MOST_WORKERS][COUNT];
static double exact[COUNT];

/* The vectors are parts of one pool of random numbers, at different offsets. */
static void fill(int workers, double common, uint64_t seed)
{
    static float pool[POOL + COUNT];
    if (pool[0] == 0)
        rng_fill_normal(pool, POOL + COUNT, 1, 1);
    memset(exact, 0, sizeof exact);
    for (int w = 0; w < workers; w++) {
        const float *own = pool + COUNT + (size_t)w * 1024 + rng_below(seed, (uint64_t)w, 1024);
        for (size_t i = 0; i < COUNT; i++) {
            vectors[w][i] = own[i] + (float)common * pool[i];
            exact[i] += (double)vectors[w][i] / workers;
        }
    }
}

static void compare(const float *result, struct outcome *outcome)
{
    double square = 0;
    for (size_t i = 0; i < COUNT; i++) {
        square += exact[i] * exact[i];
        outcome->length += exact[i] * result[i];
        outcome->error += pow(exact[i] - result[i], 2);
    }
    outcome->length /= square;
    outcome->error /= square;
}

static void allreduce(const struct shape *shape, const struct wire_format *wire, struct outcome *outcome)
{
    struct joint_member members[MOST_WORKERS] = {};
    struct codec_statistics all = {};
    for (int w = 0; w < shape->workers; w++)
        members[w].vector = vectors[w];
    const struct joint_request request = {.shape = shape, .member = members, .count = COUNT, .encoding.wire = wire};
    outcome->status = joint_run(&request);
    for (int w = 0; w < shape->workers; w++)
        codec_statistics_add(&all, &members[w].wire);
    compare(vectors[0], outcome);
    outcome->measured = codec_sum_error(&all);
    outcome->roundings = shape->roundings;
    outcome->predicted = sum_error_of(wire, shape->roundings).error;
}

static struct outcome run(struct setting setting, uint64_t seed)
{
    char nodes[32];
    struct layout layout;
    struct wire_format wire;
    struct spec spec;
    struct shape *shape = nullptr;
    (void)snprintf(nodes, sizeof nodes, "%dx%d", setting.nodes, setting.per_node);
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    EXPECT_OK(wire_format_parse(setting.wire, &wire));
    EXPECT_OK(spec_parse(setting.algorithm, &spec));
    const struct shape_request request = {.layout = &layout, .count = COUNT};
    struct outcome outcome = {.status = spec_shape_paged(&spec, &request, page_rules_of(&wire), &shape)};
    if (outcome.status == STATUS_OK) {
        fill(layout.workers, setting.common, seed);
        allreduce(shape, &wire, &outcome);
    }
    shape_destroy(shape);
    spec_release(&spec);
    wire_format_release(&wire);
    layout_release(&layout);
    return outcome;
}

static bool is_near(double estimate, double truth)
{
    return estimate < 1.5 * truth && truth < 1.5 * estimate;
}

static void expect_true_errors(struct setting setting, struct outcome outcome)
{
    char name[200];
    (void)snprintf(name, sizeof name, "%s, %s, %dx%d, common %g: the error is %g", setting.algorithm, setting.wire,
                   setting.nodes, setting.per_node, setting.common, outcome.error);
    cr_expect(is_near(outcome.measured, outcome.error), "%s, but measured as %g", name, outcome.measured);
    cr_expect(setting.common > 0 || is_near(outcome.predicted, outcome.error), "%s, but predicted as %g", name,
              outcome.predicted);
}

/* Returns true if the setting ran. */
static bool check(struct setting setting, uint64_t seed)
{
    const struct outcome outcome = run(setting, seed);
    if (outcome.status == STATUS_REFUSED)
        return false;
    cr_assert_eq(outcome.status, STATUS_OK, "%s", status_message());
    cr_expect_float_eq(outcome.length, 1, 0.05, "%s, %s, %dx%d: the length is %g", setting.algorithm, setting.wire,
                       setting.nodes, setting.per_node, outcome.length);
    if (outcome.roundings > 0)
        expect_true_errors(setting, outcome);
    return true;
}

Test(sum_error, a_sum_keeps_its_length_or_is_refused)
{
    static const char *const wires[] = {"f16",
                                        "bf16",
                                        "mxfp4",
                                        "mxfp4",
                                        "quantized:bits=2",
                                        "quantized:bits=2.5",
                                        "quantized:bits=2.75",
                                        "quantized:bits=3",
                                        "quantized:bits=3.25",
                                        "quantized:bits=3.5",
                                        "quantized",
                                        "quantized:bits=8"};
    size_t count = 0, tried = 0, ran = 0;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (uint64_t seed = 0; seed < 4 * count; seed++) {
        const struct algorithm *algorithm = algorithms[seed % count];
        if (!algorithm_in_all(algorithm))
            continue;
        const int nodes = (int)lround(exp2(1 + 6 * rng_uniform(seed, 0)));
        const int per_node = 1 + (int)rng_below(seed, 1, 3);
        const struct setting setting = {.algorithm = algorithm->name,
                                        .wire = wires[rng_below(seed, 2, LENGTH(wires))],
                                        .nodes = nodes,
                                        .per_node = nodes * per_node <= MOST_WORKERS / 2 ? per_node : 1,
                                        .common = rng_below(seed, 3, 3) == 0 ? 0.3 : 0};
        tried++;
        ran += check(setting, seed);
    }
    cr_expect(tried > 80 && ran > tried / 2, "%zu of %zu", ran, tried);
}

Test(sum_error, long_rings_keep_their_length)
{
    cr_expect(check((struct setting){"ring", "mxfp4", 32, 1, 0}, 1));
    cr_expect(check((struct setting){"ring", "mxfp4", 32, 1, 1}, 1));
    cr_expect(check((struct setting){"ring", "quantized", 128, 1, 0}, 1));
    cr_expect(check((struct setting){"ring", "bf16", 128, 1, 1}, 1));
}

Test(sum_error, the_errors_are_those_of_one_result_if_the_workers_differ)
{
    cr_expect(check((struct setting){"swing-latency", "quantized", 42, 1, 0}, 1));
    cr_expect(check((struct setting){"swing-latency", "mxfp4", 17, 2, 0}, 1));
}

Test(sum_error, auto_finds_an_algorithm_that_works)
{
    static const char *const wires[] = {"mxfp4", "quantized:bits=2.6", "quantized:bits=3"};
    for (size_t w = 0; w < LENGTH(wires); w++) {
        cr_expect(check((struct setting){"auto", wires[w], 128, 1, 0}, w), "%s", wires[w]);
        cr_expect(check((struct setting){"auto", wires[w], 21, 3, 0}, w), "%s", wires[w]);
    }
    cr_expect_eq(run((struct setting){"rhd", wires[1], 128, 1, 0}, 1).status, STATUS_REFUSED);
}

Test(sum_error, a_refusal_names_the_harm_and_the_cure)
{
    EXPECT_FAIL(STATUS_REFUSED, "too short: use the allreduce auto, which",
                run((struct setting){"ring", "quantized:bits=3", 32, 1, 0}, 1).status);
    EXPECT_FAIL(STATUS_REFUSED, "at least 3 bits, or insist with --wire=quantized:bits=2,check=no",
                run((struct setting){"auto", "quantized:bits=2", 3, 1, 0}, 1).status);
    EXPECT_FAIL(STATUS_REFUSED, "mostly noise", run((struct setting){"ring", "mxfp4", 128, 1, 0}, 1).status);
}

Test(sum_error, the_errors_stay_true_if_the_user_insists)
{
    static const char *const wires[] = {"mxfp4:check=no", "quantized:bits=2,check=no", "quantized:bits=3,check=no"};
    static const char *const algorithms[] = {"ring", "rhd"};
    for (size_t k = 0; k < LENGTH(wires) * LENGTH(algorithms); k++) {
        for (int nodes = 32; nodes <= 128; nodes *= 4) {
            const struct setting setting = {algorithms[k % 2], wires[k / 2], nodes, 1, 0};
            const struct outcome outcome = run(setting, k);
            cr_assert_eq(outcome.status, STATUS_OK, "%s", status_message());
            expect_true_errors(setting, outcome);
        }
    }
}
