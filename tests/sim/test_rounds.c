/* test_rounds.c - the fast engine and its folding, against the event engine. */
#include "algos/verify/verify.h"
#include "base/rng.h"
#include "sim/rounds.h"
#include "tests/sim/support.h"

enum { WORKERS_MOST = 80, PORTS_MOST = 6 * WORKERS_MOST };

struct times {
    double start_s[WORKERS_MOST], done_s[WORKERS_MOST], port_s[PORTS_MOST];
    struct sim_result result;
};

static const struct platform sites = {.node_workers = 2,
                                      .intra = {1e-6, 5e-11},
                                      .inter = {2e-6, 2e-10},
                                      .reduce_s_per_byte = 3e-10,
                                      .site_nodes = 2,
                                      .far = {1e-4, 1e-8},
                                      .inter_pieces = {2, {64, 4096}, {3e-9, 1e-9}},
                                      .beyond = {1e4, 5e-10, 1e-10}};
static const struct platform free_sums = {.node_workers = 3, .intra = {2e-6, 4e-12}, .inter = {8e-6, 8e-12}};
static const struct platform slow_sums = {
    .node_workers = 1, .inter = {1e-6, 1e-10}, .reduce_s_per_byte = 1e-9, .fair = true};
static const struct platform ideal = {.node_workers = 1};
static const struct platform *const platforms[] = {&star, &shared, &sites, &free_sums, &slow_sums, &ideal};
#define PLATFORMS (sizeof platforms / sizeof(void *))

/* Return the engine that ran. Unless it is the event engine, all times must equal those of the event engine. */
static unsigned compare(struct sim_request request, const struct shape *shape, size_t count, const struct times *before)
{
    struct times run[2] = {*before, *before};
    for (int k = 0; k < 2; k++) {
        request.events_only = k == 1;
        request.port_free_s = run[k].port_s;
        EXPECT_OK(sim_schedule(&request, shape, count, 4, run[k].start_s, run[k].done_s, &run[k].result));
        if (k == 0 && run[0].result.engines == SIM_EVENT)
            return SIM_EVENT;
    }
    double worst_s =
        fmax(fabs(run[0].result.time_s - run[1].result.time_s), fabs(run[0].result.first_s - run[1].result.first_s));
    for (int r = 0; r < shape->workers; r++)
        worst_s = fmax(worst_s, fabs(run[0].done_s[r] - run[1].done_s[r]));
    for (int i = 0; i < PORTS_MOST; i++)
        worst_s = fmax(worst_s, fabs(run[0].port_s[i] - run[1].port_s[i]));
    cr_expect(worst_s <= 1e-12 * run[1].result.time_s && run[0].result.bytes == run[1].result.bytes &&
                  run[0].result.messages == run[1].result.messages && run[1].result.engines == SIM_EVENT,
              "%s, %d workers (%d a node), %zu floats, segment %zu, window %u: off by %g of %g s",
              shape->algorithm->name, shape->workers, request.platform->node_workers, count, request.segment,
              request.window, worst_s, run[1].result.time_s);
    return run[0].result.engines;
}

/* Draw the size, the segments, the window, the start times and the busy ports. */
static unsigned compare_random(const char *name, int workers, uint64_t key)
{
    static const size_t counts[] = {3, 101, 1680, 5003}, segments[] = {0, 0, 256, 1000, 4096};
    const size_t count = counts[rng_below(key, 0, 4)];
    const struct sim_request request = {.platform = platforms[rng_below(key, 1, PLATFORMS)],
                                        .segment = segments[rng_below(key, 2, 5)],
                                        .window = (unsigned)rng_below(key, 3, 5),
                                        .out_of_place = rng_below(key, 4, 3) == 0,
                                        .overlap_reduction = true};
    const double late_s = (double)rng_below(key, 5, 3) * 2e-5, busy_s = (double)rng_below(key, 6, 2) * 3e-5;
    struct times before = {};
    for (uint64_t r = 0; r < WORKERS_MOST; r++)
        before.start_s[r] = late_s * rng_uniform(key + 1, r);
    for (uint64_t i = 0; i < PORTS_MOST; i++)
        before.port_s[i] = busy_s * rng_uniform(key + 2, i);
    struct shape *shape = shape_of(name, request.platform, workers, count);
    const unsigned engine = shape != nullptr ? compare(request, shape, count, &before) : SIM_EVENT;
    shape_destroy(shape);
    return engine;
}

Test(rounds, agrees_with_the_event_engine_over_the_catalogue)
{
    size_t count, certified = 0;
    const struct algorithm *const *all = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        for (uint64_t k = 0; (all[i]->traits & TRAIT_NEEDS_FILE) == 0 && k < 120; k++)
            certified += compare_random(all[i]->name, 2 + (int)(k % 12), rng_key(1, "sweep", i, k)) != SIM_EVENT;
    cr_expect_gt(certified, 500);
}

Test(rounds, agrees_on_limited_connections_and_adapters)
{
    static const char *const names[] = {"ring", "rhd", "hierarchical", "binomial", "naive"};
    const struct times before = {};
    int certified = 0;
    for (uint64_t key = 0; key < 200; key++) {
        struct platform platform = *platforms[rng_below(key, 0, PLATFORMS - 1)];
        platform.limits = (struct limits){.connection_s_per_byte = (double)rng_below(key, 1, 3) * 7e-10,
                                          .connections = 1 + (int)rng_below(key, 2, 3),
                                          .adapter_s_per_byte = (double)rng_below(key, 3, 2) * 3e-10};
        const struct sim_request request = {.platform = &platform, .segment = 100000, .overlap_reduction = true};
        struct shape *shape = shape_of(names[key % 5], &platform, 3 + (int)rng_below(key, 4, 10), 720720);
        certified += compare(request, shape, 720720, &before) != SIM_EVENT;
        shape_destroy(shape);
    }
    cr_expect_gt(certified, 40);
}

/* Beyond 32 workers, a ring has more ops than the lookahead. Behind a slow link they queue up. */
Test(rounds, certifies_long_rings)
{
    for (uint64_t k = 0; k < 24; k++)
        cr_expect_neq(compare_random("ring", 57 + (int)k, rng_key(2, "sweep", 0, k)), SIM_EVENT, "case %d", (int)k);
}

Test(rounds, folds_a_ring_only_where_everything_repeats)
{
    for (size_t p = 0; p < PLATFORMS; p++) {
        const struct sim_request request = {.platform = platforms[p], .segment = 256, .overlap_reduction = true};
        const int workers = 36, period = platforms[p]->node_workers * (platforms[p]->site_nodes > 0 ? 2 : 1);
        struct shape *shape = shape_of("ring", platforms[p], workers, 7200);
        struct times before = {};
        for (int r = 0; r < workers; r++)
            before.start_s[r] = 1e-5 * (r % period);
        cr_expect_eq(compare(request, shape, 7200, &before), SIM_FOLDED);
        cr_expect_eq(compare(request, shape, 7201, &before), SIM_SWEEP);
        before.port_s[workers + 5] = 1e-3;
        cr_expect_eq(compare(request, shape, 7200, &before), SIM_SWEEP);
        before.port_s[workers + 5] = 0;
        before.start_s[workers - 1] = 1e-3;
        cr_expect_eq(compare(request, shape, 7200, &before), SIM_SWEEP);
        shape_destroy(shape);
    }
}

/* A user's ring, whose chunks follow from the worker's place in it. */
static enum status emit_own(const struct shape *shape, int place, int next, int previous, struct sink *sink)
{
    const uint32_t p = shape->chunks, round = sink->round, sent = (uint32_t)place, first = shape->rounds / 2;
    TRY(emit_send(sink, next, (sent + round) % p, 1));
    return round < first ? emit_recv_reduce(sink, previous, (sent + round + 1) % p, 1, round + 1 == first)
                         : emit_recv(sink, previous, (sent + round + 1) % p, 1);
}

/* Each worker sends to the rank below it. */
static enum status emit_backwards(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    return emit_own(shape, rank, (rank + shape->workers - 1) % shape->workers, (rank + 1) % shape->workers, sink);
}

static int swapped(int rank)
{
    return rank == 2 ? 3 : rank == 3 ? 2 : rank;
}

/* The same ring with workers 2 and 3 swapped is correct, but does not rotate. */
static enum status emit_swapped(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    const int p = shape->workers, place = swapped(rank);
    return emit_own(shape, place, swapped((place + p - 1) % p), swapped((place + 1) % p), sink);
}

static struct shape own_ring(const struct algorithm *algorithm, int workers)
{
    const uint32_t p = (uint32_t)workers;
    return (struct shape){.algorithm = algorithm,
                          .workers = workers,
                          .chunks = p,
                          .rounds = 2 * (p - 1),
                          .lanes = 1,
                          .traits = TRAIT_ROTATES};
}

Test(rounds, folds_the_ring_of_a_user_if_it_declares_the_trait)
{
    const struct algorithm plain = {.name = "mine", .emit = emit_backwards};
    const struct algorithm rotating = {.name = "mine", .traits = TRAIT_ROTATES, .emit = emit_backwards};
    const struct shape declared = own_ring(&rotating, 36), copied = own_ring(&plain, 36);
    const struct times before = {};
    struct verify_result result;
    EXPECT_OK(verify_shape(&declared, &result));
    cr_expect(result.ok, "%s", result.reason);
    for (size_t p = 0; p < PLATFORMS; p++) {
        const struct sim_request request = {.platform = platforms[p], .segment = 256, .overlap_reduction = true};
        cr_expect_eq(compare(request, &declared, 7200, &before), SIM_FOLDED);
        cr_expect_eq(compare(request, &copied, 7200, &before), SIM_SWEEP);
    }
}

Test(rounds, verify_refuses_a_false_claim_to_rotate)
{
    struct algorithm algorithm = {.name = "mine", .emit = emit_swapped};
    const struct shape shape = own_ring(&algorithm, 7);
    struct verify_result result;
    EXPECT_OK(verify_shape(&shape, &result));
    cr_expect(result.ok, "%s", result.reason);
    algorithm.traits = TRAIT_ROTATES;
    EXPECT_OK(verify_shape(&shape, &result));
    cr_expect(result.fault == FAULT_TRAIT && strstr(result.reason, "TRAIT_ROTATES, but the ops of worker 1") != nullptr,
              "%s", result.reason);
}

Test(rounds, what_is_folded_rotates)
{
    for (int workers = 2; workers <= 13; workers++) {
        struct shape *shape = shape_of("ring", &star, workers, 1000);
        struct verify_result result;
        EXPECT_OK(verify_shape(shape, &result));
        cr_expect(shape_rotates(shape) && result.ok, "%d workers: %s", workers, result.reason);
        shape_destroy(shape);
    }
}

Test(rounds, a_ring_of_16384_takes_its_closed_form)
{
    const struct sim_request request = {.platform = &star, .overlap_reduction = true};
    const struct sim_result result = simulate(&request, "ring", 16384, (size_t)16384 * 1600);
    expect_relative(16383 * (2 * (2e-6 + 6400 * 8e-11) + 6400 * 2e-11), result.time_s, 1e-10, "time");
    cr_expect_str_eq(sim_engine_name(&result), "folded");
    cr_expect_eq(result.messages, (size_t)2 * 16383 * 16384);
}
