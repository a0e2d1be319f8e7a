/* test_half_wire.c - a 16-bit wire format shortens the simulated step of every method on a slow network. */
#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/bucket.h"
#include "algos/plan/traffic.h"
#include "base/rng.h"
#include "tests/sim/support.h"

struct job {
    const char *method, *nodes;
    struct platform platform;
    struct profile profile;
    int batch;
    size_t bucket;
};

/* Return NAN if the method refuses the layout or the format. */
static double step_s(const struct job *job, const char *format)
{
    struct spec spec;
    struct layout layout;
    struct wire_format wire;
    struct sim_train_result result;
    EXPECT_OK(spec_parse(job->method, &spec));
    EXPECT_OK(layout_parse(job->nodes, 0, &layout));
    EXPECT_OK(platform_place(&job->platform, &layout));
    EXPECT_OK(wire_format_parse(format, &wire));
    const struct sim_request network = {.platform = &job->platform,
                                        .layout = &layout,
                                        .segment = DEFAULT_SEGMENT,
                                        .overlap_reduction = true,
                                        .wire = &wire};
    const struct sim_train_request request = {.network = network,
                                              .spec = &spec,
                                              .profile = &job->profile,
                                              .workers = layout.workers,
                                              .batch = job->batch,
                                              .seed = 1,
                                              .bucket = job->bucket,
                                              .overlap = OVERLAP_BUCKET};
    const enum status status = sim_train(&request, &result);
    cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s: %s", job->method, status_message());
    wire_format_release(&wire);
    layout_release(&layout);
    spec_release(&spec);
    return status == STATUS_OK ? result.step_s : (double)NAN;
}

/* The sums cost a CPU core's time. */
/* Conversions are free, so that only the network can limit a step. */
static struct platform ethernet(double bytes_per_s)
{
    return (struct platform){.node_workers = 1,
                             .intra = {2e-6, 1 / 5e9},
                             .inter = {25e-6, 1 / bytes_per_s},
                             .reduce_s_per_byte = 0.25e-9,
                             .codings = {.has_common = true}};
}

/* The gradients become ready evenly, so the last bucket is exposed. Its 16 bits take 11 ms after a pass of 164 ms. */
Test(half_wire, gossip_between_32_nodes_exposes_only_the_last_bucket)
{
    struct job job = {
        .method = "gossip", .nodes = "32x4", .platform = ethernet(1.18e9), .batch = 32, .bucket = BUCKET_GPU};
    EXPECT_OK(profile_parse("model resnet50 parameters=25557032 classes=1000 image_size=224\n"
                            "device P100\n"
                            "step fixed=36ms per_image=4.0ms backward=0.667\n",
                            "p100", &job.profile));
    cr_expect_gt(step_s(&job, "f32"), 0.185);
    cr_expect_leq(step_s(&job, "f16"), 0.180);
    cr_expect_leq(step_s(&job, "bf16"), 0.180);
    profile_release(&job.profile);
}

static double log_uniform(uint64_t key, uint64_t counter, double least, double most)
{
    return least * pow(most / least, rng_uniform(key, counter));
}

static struct job random_job(const char *method, const char *nodes, uint64_t key)
{
    const double parameters = log_uniform(key, 0, 3e5, 3e6), bytes_per_s = log_uniform(key, 1, 1e8, 3e9);
    const double pass_s = log_uniform(key, 2, 0.003, 0.5) * parameters * sizeof(float) / bytes_per_s;
    struct job job = {
        .method = method,
        .nodes = nodes,
        .platform = ethernet(bytes_per_s),
        .profile = {.parameters = (size_t)parameters, .affine = true, .fixed_s = pass_s, .backward_share = 2.0 / 3},
        .batch = 1,
        .bucket = (size_t)1 << (20 + rng_below(key, 3, 4))};
    job.platform.far = (struct link){1e-4, 3 / bytes_per_s};
    if (rng_below(key, 4, 3) == 0) /* a GPU */
        job.platform.reduce_s_per_byte = 0.009e-9;
    return job;
}

/* The network limits a step that would take at most half as long with infinite bandwidth. */
static bool is_limited(struct job job, double full_s)
{
    platform_scale_network(&job.platform, 1, 0);
    return step_s(&job, "f32") <= full_s / 2;
}

/* Return the number of cases that were compared. */
static int compare_formats(const char *method)
{
    static const char *const layouts[] = {"7x1", "4x4", "3x8", "3x11", "5+3+1+2", "2x2/3+2/2x1"};
    constexpr int DRAWS = 3;
    int compared = 0;
    for (size_t i = 0; i < DRAWS * countof(layouts); i++) {
        const struct job job = random_job(method, layouts[i % countof(layouts)], rng_key(1, method, i, 0));
        const double full_s = step_s(&job, "f32"), half_s = step_s(&job, "f16");
        if (isnan(full_s) || isnan(half_s) || !is_limited(job, full_s))
            continue;
        cr_expect_leq(half_s, full_s, "%s on %s at %.3g B/s: %g s with f16, %g s with f32", method, job.nodes,
                      1 / job.platform.inter.seconds_per_byte, half_s, full_s);
        compared++;
    }
    return compared;
}

Test(half_wire, is_never_slower_for_any_method_where_the_network_limits_the_step)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++) {
        const int compared = compare_formats(methods[i]->name);
        cr_expect(compared >= 3 || methods[i]->accumulates_errors, "%s: %d cases", methods[i]->name, compared);
    }
}

Test(half_wire, is_never_slower_on_any_graph_where_the_network_limits_the_step)
{
    size_t count;
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (size_t i = 0; i < count; i++) {
        char method[100];
        if (strcmp(graphs[i]->name, "matrix") == 0) /* It needs a file. */
            continue;
        (void)snprintf(method, sizeof method, "sgp:graph=%s", graphs[i]->name);
        cr_expect_geq(compare_formats(method), 2, "%s", method);
    }
}

/* Meetings that average models are absent. They exchange between all pairs, which can be slower than a ring in f32. */
Test(half_wire, is_never_slower_with_other_options_where_the_network_limits_the_step)
{
    static const char *const methods[] = {"gossip:graph=[ring:over=sites]",
                                          "gossip:graph=[ring:over=workers]",
                                          "gossip:order=overlapped",
                                          "gossip:period=3",
                                          "local:period=2,inner=hierarchical",
                                          "streaming-diloco:period=8",
                                          "relay-sum-trees"};
    for (size_t i = 0; i < countof(methods); i++)
        cr_expect_geq(compare_formats(methods[i]), 2, "%s", methods[i]);
}
