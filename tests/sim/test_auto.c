/* test_auto.c - the simulator times the choices of `auto` against a ring and against all other algorithms. */
#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/traffic.h"
#include "base/rng.h"
#include "tests/sim/support.h"

#define BUNDLED(name) CHORALE_SOURCE_DIR "/experiments/platforms/" name ".txt"

constexpr int CASES = 300;

struct trial {
    struct platform platform;
    char nodes[40];
    struct layout layout;
    size_t count;
};
#define DESCRIBED "%s on %s, %zu bytes: %.2f times"
#define OF(trial, ratio) (trial)->platform.name, (trial)->nodes, (trial)->count * sizeof(float), (ratio)

static void open_trial(struct trial *trial, const char *platform, const char *nodes, size_t bytes)
{
    EXPECT_OK(platform_read(platform, &trial->platform));
    (void)snprintf(trial->nodes, sizeof trial->nodes, "%s", nodes);
    EXPECT_OK(layout_parse(nodes, 0, &trial->layout));
    EXPECT_OK(platform_place(&trial->platform, &trial->layout));
    trial->count = bytes / sizeof(float);
}

static void open_random_trial(struct trial *trial, uint64_t key)
{
    static const char *const platforms[] = {"5Mbit/s",
                                            "20Mbit/s",
                                            "200Mbit/s",
                                            BUNDLED("ethernet-1g"),
                                            BUNDLED("ethernet-10g"),
                                            BUNDLED("ethernet-100g"),
                                            BUNDLED("infiniband-hdr"),
                                            BUNDLED("edr-4gpu"),
                                            BUNDLED("fdr-4gpu"),
                                            BUNDLED("wan-1g"),
                                            BUNDLED("dgx-a100"),
                                            CHORALE_SOURCE_DIR "/tests/stored/0.5.0/torch/fitted.txt"};
    const int many = 2 + (int)rng_below(key, 0, 15), few = 2 + (int)rng_below(key, 1, 5);
    const int size = 2 + (int)rng_below(key, 2, 7);
    char nodes[4][40];
    (void)snprintf(nodes[0], sizeof nodes[0], "%dx1", many);
    (void)snprintf(nodes[1], sizeof nodes[1], "1x%d", many);
    (void)snprintf(nodes[2], sizeof nodes[2], "%dx%d", few, size);
    (void)snprintf(nodes[3], sizeof nodes[3], "%d+1+%d", size, few);
    const size_t bytes = (size_t)(4 * pow(4e6, rng_uniform(key, 3)));
    open_trial(trial, platforms[rng_below(key, 4, countof(platforms))], nodes[rng_below(key, 5, countof(nodes))],
               bytes);
}

/* Return infinity if the algorithm refuses the layout, or gives the workers unequal bits. */
static double seconds_of(const struct trial *trial, const char *text)
{
    const struct sim_request request = {
        .platform = &trial->platform, .layout = &trial->layout, .segment = DEFAULT_SEGMENT, .overlap_reduction = true};
    struct sim_result result = {.time_s = INFINITY};
    struct spec spec;
    struct shape *shape = nullptr;
    EXPECT_OK(spec_parse(text, &spec));
    if (spec_shape(&spec, &trial->layout, 0, trial->count, &shape) >= 0 && (shape->traits & TRAIT_EQUAL_BITS) != 0)
        EXPECT_OK(sim_schedule(&request, shape, trial->count, sizeof(float), nullptr, nullptr, &result));
    shape_destroy(shape);
    spec_release(&spec);
    return result.time_s;
}

static double best_seconds(const struct trial *trial)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    double best_s = INFINITY;
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(algorithms[i]) && (algorithms[i]->traits & TRAIT_SIZE_DEPENDENT) == 0)
            best_s = fmin(best_s, seconds_of(trial, algorithms[i]->name));
    return best_s;
}

static double over_ring(const char *spec, const char *platform, const char *nodes, size_t bytes)
{
    static struct trial trial;
    open_trial(&trial, platform, nodes, bytes);
    const double ratio = seconds_of(&trial, spec) / seconds_of(&trial, "ring");
    layout_release(&trial.layout);
    return ratio;
}

Test(automatic, keeps_up_with_a_ring_on_extreme_networks)
{
    static const struct {
        const char *platform, *nodes;
        size_t bytes;
    } cases[] = {{"20Mbit/s", "4x1", 2304}, {"20Mbit/s", "3x5", 800}, {BUNDLED("fdr-4gpu"), "16x8", 128 << 20}};
    for (size_t i = 0; i < countof(cases); i++)
        cr_expect_leq(over_ring("auto", cases[i].platform, cases[i].nodes, cases[i].bytes), 1.1, "case %zu", i);
}

/* No single choice is the best on every network. The largest gaps are for small vectors, where these platforms let a
 * worker send to all others at no cost. */
Test(automatic, stays_near_a_ring_and_the_best_on_networks_that_it_does_not_know)
{
    static struct trial trial;
    double logarithms = 0;
    for (uint64_t i = 0; i < CASES; i++) {
        open_random_trial(&trial, rng_key(1, "unknown", i, 0));
        const double auto_s = seconds_of(&trial, "auto");
        const double of_ring = auto_s / seconds_of(&trial, "ring"), of_best = auto_s / best_seconds(&trial);
        cr_expect_leq(of_ring, 1.6, DESCRIBED " the ring", OF(&trial, of_ring));
        cr_expect_leq(of_best, trial.count * sizeof(float) < 1 << 20 ? 6.5 : 2.3, DESCRIBED " the best",
                      OF(&trial, of_best));
        logarithms += log(of_best);
        layout_release(&trial.layout);
    }
    cr_expect_leq(exp(logarithms / CASES), 1.25, "the geometric mean is %.2f times the best", exp(logarithms / CASES));
}

static void describe_platform(const struct platform *platform, struct text *spec)
{
    text_addf(spec, "auto:latency=%g,bandwidth=%g,inter-latency=%g,inter-bandwidth=%g,reduce=%g,overhead=%g",
              platform->intra.latency_s * 1e6, 1e-9 / platform->intra.seconds_per_byte, platform->inter.latency_s * 1e6,
              1e-9 / platform->inter.seconds_per_byte, platform->reduce_s_per_byte * 1e9,
              (platform->send_overhead_s + platform->receive_overhead_s) / 2 * 1e6);
}

Test(automatic, stays_nearer_the_best_on_a_network_that_its_options_describe)
{
    static struct trial trial;
    double logarithms = 0;
    for (uint64_t i = 0; i < CASES; i++) {
        struct text spec = {};
        open_random_trial(&trial, rng_key(1, "described", i, 0));
        describe_platform(&trial.platform, &spec);
        const double auto_s = seconds_of(&trial, text_string(&spec));
        const double of_ring = auto_s / seconds_of(&trial, "ring"), of_best = auto_s / best_seconds(&trial);
        cr_expect_leq(of_ring, 1.6, DESCRIBED " the ring", OF(&trial, of_ring));
        cr_expect_leq(of_best, 2.3, DESCRIBED " the best", OF(&trial, of_best));
        logarithms += log(of_best);
        text_release(&spec);
        layout_release(&trial.layout);
    }
    cr_expect_leq(exp(logarithms / CASES), 1.06, "the geometric mean is %.2f times the best", exp(logarithms / CASES));
}
