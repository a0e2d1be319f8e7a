/* test_h200.c - ResNet-50 on 16 nodes of 8 H200s with 3 bits, by the simulator and by following every message. */
#include <stdlib.h>

#include "algos/interpreter/paging.h"
#include "algos/plan/bucket.h"
#include "sim/advice/costs.h"
#include "sim/engine.h"
#include "tests/sim/support.h"

enum { WORKERS = 128, BATCH = 32, SEGMENT = 2 << 20, BUCKETS = 64 };
#define CHOSEN "hierarchical:intra=[all-pairs:order=own],inter=rhd"

static struct platform platform;
static struct profile profile;
static struct layout layout;
static struct wire_format wire;
static struct sim_request network = {
    .platform = &platform, .layout = &layout, .segment = SEGMENT, .overlap_reduction = true, .wire = &wire};

static void setup(void)
{
    EXPECT_OK(platform_parse("platform h200\nnode workers=8\nlink intra latency=1.9us bandwidth=366GB/s\n"
                             "link inter latency=25us bandwidth=2.94GB/s\nreduce cost=0.01ns/B\n",
                             "platform", &platform));
    EXPECT_OK(profile_parse("model resnet50 parameters=25557032\ndevice H200\nkind gpu\n"
                            "step fixed=3.3ms per_image=0.1175ms backward=0.667\n",
                            "profile", &profile));
    EXPECT_OK(platform_layout(&platform, WORKERS, &layout));
    EXPECT_OK(wire_format_parse("quantized:bits=3", &wire));
    costs_staged(STAGING_SEGMENTS, host_costs_of(&profile), &layout, &platform);
    costs_on_gpu(host_costs_of(&profile), &platform);
}

static void teardown(void)
{
    wire_format_release(&wire);
    layout_release(&layout);
    profile_release(&profile);
}

TestSuite(h200, .init = setup, .fini = teardown);

static double simulated_efficiency(const char *algorithm, size_t bucket_bytes)
{
    struct spec spec;
    struct sim_train_result result;
    EXPECT_OK(spec_parse(algorithm, &spec));
    const struct sim_train_request request = {.network = network,
                                              .spec = &spec,
                                              .profile = &profile,
                                              .workers = WORKERS,
                                              .batch = BATCH,
                                              .bucket = bucket_bytes,
                                              .overlap = OVERLAP_FORWARD};
    EXPECT_OK(sim_train(&request, &result));
    spec_release(&spec);
    return result.efficiency;
}

static struct exchange exchange_of(const struct shape *shape, size_t count, const double *ready_s)
{
    return (struct exchange){.request = &network,
                             .platform = &platform,
                             .limits = platform.limits,
                             .layout = &layout,
                             .shape = shape,
                             .params = {.count = count,
                                        .segment = wire_format_segment(&wire, SEGMENT),
                                        .window = sim_window(&network),
                                        .lookahead = PROGRESSION_LOOKAHEAD,
                                        .aliased = true},
                             .size = sizeof(float),
                             .wire = &wire,
                             .coding = codings_find(&platform.codings, &wire),
                             .reduce_s_per_byte = platform.reduce_s_per_byte,
                             .start_s = ready_s};
}

/* A step begins with the backward pass here. The forward pass needs every bucket, so the network is then idle. */
static double exact_efficiency(size_t bucket_bytes)
{
    static double ready_s[BUCKETS][WORKERS];
    struct shape *shape = shape_of(CHOSEN, &platform, WORKERS, bucket_bytes / sizeof(float));
    struct exchange exchange[BUCKETS];
    struct sim_result result[BUCKETS] = {};
    struct bucket *bucket;
    size_t buckets, order[BUCKETS];
    double forward_s, backward_s, end_s[BUCKETS], coder_s = 0, stalled_s = 0;
    EXPECT_OK(paging_adapt(&layout, wire_format_page(&wire), &shape));
    EXPECT_OK(buckets_cut_anywhere(profile.parameters, bucket_bytes, 1, &bucket, &buckets));
    cr_assert_leq(buckets, BUCKETS);
    overlap_order(bucket, buckets, order);
    for (size_t k = 0; k < buckets; k++) {
        for (int r = 0; r < WORKERS; r++)
            ready_s[k][r] = profile_backward_until(&profile, BATCH, bucket[order[k]].offset);
        exchange[k] = exchange_of(shape, bucket[order[k]].count, ready_s[k]);
        EXPECT_OK(overlap_in_flight(shape, &layout, &wire, bucket[order[k]].count, &exchange[k].in_flight));
    }
    EXPECT_OK(engine_events_together(exchange, buckets, result));
    for (size_t k = 0; k < buckets; k++) {
        end_s[order[k]] = result[k].time_s;
        coder_s += result[k].coder_s;
    }
    profile_times(&profile, BATCH, &forward_s, &backward_s, nullptr);
    for (size_t b = 0; b < buckets; b++) {
        const double needed_s = backward_s + coder_s + profile_forward_until(&profile, BATCH, bucket[b].offset);
        stalled_s = fmax(stalled_s, end_s[b] - needed_s);
    }
    free(bucket);
    shape_destroy(shape);
    return (forward_s + backward_s) / (forward_s + backward_s + coder_s + stalled_s);
}

/* Ties between events can fall differently, which changes the result slightly. */
Test(h200, a_training_has_the_times_of_all_messages_of_its_step)
{
    for (size_t mib = 3; mib <= 7; mib += 2)
        cr_expect_float_eq(simulated_efficiency(CHOSEN, mib << 20), exact_efficiency(mib << 20), 0.012, "%zuM", mib);
}

Test(h200, auto_reaches_85_percent)
{
    const double found = simulated_efficiency("auto", 15 << 18);
    cr_expect_geq(found, 0.85);
    cr_expect(same_bits(found, simulated_efficiency(CHOSEN, 15 << 18)));
    cr_expect(same_bits(found, simulated_efficiency("synchronous:inner=auto", 15 << 18)));
}
