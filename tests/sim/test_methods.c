/* test_methods.c - simulated training methods against closed forms, and the search for a bandwidth. */
#include <stdcountof.h>

#include "algos/plan/plan.h"
#include "tests/sim/support.h"

/* The model has four buckets, which backward completes 2 ms apart. */
constexpr double BYTES = 3360000.0;
constexpr double COMPUTE_S = 12e-3;
constexpr double HIDDEN_S = 6e-3; /* from the first bucket to the end of the pass */
static const struct profile profile = {
    .parameters = 840000, .affine = true, .fixed_s = COMPUTE_S, .backward_share = 2.0 / 3};

struct job {
    const char *spec;
    int workers;
    double model_s;   /* the time that the model occupies a node's interface */
    int node_workers; /* 0 = 1 */
    double latency_s;
    int steps;
    uint64_t seed;
    bool no_overlap;
};

static struct platform platform_of(const struct job *job)
{
    return (struct platform){.node_workers = job->node_workers > 0 ? job->node_workers : 1,
                             .inter = {job->latency_s, job->model_s / BYTES}};
}

static struct sim_train_request request_of(const struct job *job, const struct platform *platform, struct spec *spec)
{
    cr_assert_eq(spec_parse(job->spec, spec), STATUS_OK, "%s", status_message());
    return (struct sim_train_request){.network = {.platform = platform, .overlap_reduction = true},
                                      .spec = spec,
                                      .profile = &profile,
                                      .workers = job->workers,
                                      .batch = 1,
                                      .steps = job->steps,
                                      .seed = job->seed,
                                      .bucket = (size_t)BYTES / 4,
                                      .overlap = job->no_overlap ? OVERLAP_NONE : OVERLAP_BUCKET};
}

static struct sim_train_result run(struct job job)
{
    struct spec spec;
    struct sim_train_result result;
    const struct platform platform = platform_of(&job);
    const struct sim_train_request request = request_of(&job, &platform, &spec);
    cr_assert_eq(sim_train(&request, &result), STATUS_OK, "%s: %s", job.spec, status_message());
    spec_release(&spec);
    return result;
}

static enum status search(struct job job, double efficiency, double *bytes_per_s)
{
    struct spec spec;
    const struct platform platform = platform_of(&job);
    const struct sim_train_request request = request_of(&job, &platform, &spec);
    const enum status status = sim_bandwidth(&request, efficiency, bytes_per_s);
    spec_release(&spec);
    return status;
}

#define JOB(text, ...) ((struct job){.spec = (text), .workers = __VA_ARGS__})

static void expect_exposed(double wanted_s, struct job job)
{
    expect_relative(COMPUTE_S + wanted_s, run(job).step_s, 1e-9, job.spec);
}

Test(methods, gossip_hides_behind_backward)
{
    for (int n = 2; n <= 8; n++) {
        expect_exposed(4e-3 / 4, JOB("gossip", n, 4e-3));
        expect_exposed(40e-3 - HIDDEN_S, JOB("gossip", n, 40e-3));
        expect_exposed(4e-3, JOB("gossip", n, 4e-3, .no_overlap = true));
    }
}

Test(methods, overlapped_gossip_hides_behind_the_whole_pass)
{
    for (int n = 2; n <= 8; n++) {
        expect_exposed(0, JOB("gossip:order=overlapped", n, 11e-3));
        expect_exposed(40e-3 - COMPUTE_S, JOB("gossip:order=overlapped", n, 40e-3));
    }
}

Test(methods, a_slowly_growing_backlog_is_exposed)
{
    expect_exposed(0.01 * COMPUTE_S, JOB("double-buffered", 2, 1.01 * COMPUTE_S));
    const struct sim_train_result lengthy = run(JOB("double-buffered", 2, 1.01 * COMPUTE_S, .steps = 5000));
    expect_relative(0.01 * COMPUTE_S, lengthy.exposed_s, 0.02, "a long run");
}

/* At the distances 1, 2, 4 and 8, a node of 4 workers sends 1, 2, 4 and 4 models. */
Test(methods, workers_of_a_node_share_its_interface_across_buckets)
{
    const double flat_s = run(JOB("gossip:graph=[one-peer-exponential:over=workers]", 16, 1, 4)).step_s;
    cr_expect(flat_s >= 11.0 / 4 - 1e-9 && flat_s <= 11.0 / 4 + COMPUTE_S, "%g", flat_s);
    expect_exposed(1 - HIDDEN_S, JOB("gossip", 16, 1, 4));
}

/* On N nodes and farthest peer first, each of a node's 4 workers sends 2 (N - 1) / N models through the interface. */
Test(methods, halving_doubling_saturates_the_interface)
{
    for (int nodes = 2; nodes <= 4; nodes *= 2) {
        const double idle_s = run(JOB("rhd:order=far", 4 * nodes, 1, 4)).step_s - 4 * 2.0 * (nodes - 1) / nodes;
        cr_expect(idle_s >= -1e-9 && idle_s <= COMPUTE_S, "%d nodes: %g", nodes, idle_s);
        const double near_s = run(JOB("rhd", 4 * nodes, 1, 4)).step_s - 2.0 * (nodes - 1) / nodes;
        cr_expect(near_s >= -1e-9 && near_s <= COMPUTE_S, "nearest first, the node sends a quarter: %g", near_s);
    }
}

Test(methods, a_round_shares_the_cost_of_its_exchange)
{
    for (int n = 3; n <= 7; n += 2) {
        const double models = 2.0 * (n - 1) / n;
        expect_exposed((models * 0.1 - HIDDEN_S) / 10, JOB("diloco:period=10", n, 0.1));
        expect_exposed((models * 0.1 - HIDDEN_S - 3 * COMPUTE_S) / 10, JOB("diloco:period=10,late=3", n, 0.1));
        cr_expect_eq(run(JOB("diloco:period=10", n, 0.1)).bytes_sent_per_step, (size_t)llround(models * BYTES / 10));
    }
    expect_exposed((0.1 - HIDDEN_S) / 7, JOB("noloco:period=7", 6, 0.1));
}

/* The four fragments are ready 6, 4, 2 and 0 ms before the end of their passes. */
Test(methods, each_fragment_hides_behind_its_own_pass)
{
    expect_exposed((0.1 - 12e-3) / 10, JOB("diloco:period=10,fragments=4", 2, 0.1));
    expect_exposed((0.1 - 12e-3 - 4 * COMPUTE_S) / 10, JOB("diloco:period=10,fragments=4,late=1", 2, 0.1));
    expect_exposed(0, JOB("diloco:period=10,fragments=4,late=1", 2, 4 * COMPUTE_S));
}

Test(methods, counts_whole_periods_after_the_warm_up)
{
    cr_expect_eq(run(JOB("gossip", 32, 0.1)).counted_steps, 5);
    cr_expect_eq(run(JOB("noloco:period=6,graph=one-peer-exponential", 8, 0.1)).counted_steps, 6 * 3);
    expect_exposed(0.1 - HIDDEN_S, JOB("gossip:warmup=20", 8, 0.1));
}

Test(methods, the_seed_selects_the_random_graph)
{
    struct job job = JOB("gossip:graph=[random-matching:over=workers]", 12, 0.1, 4, .seed = 1);
    const double first_s = run(job).step_s;
    cr_expect(same_bits(first_s, run(job).step_s));
    job.seed = 2;
    cr_expect(!same_bits(first_s, run(job).step_s));
}

/* Perform the acts one after the other, with a barrier after each bucket. Returns the time and the bytes. */
static struct sim_result in_sequence(struct job job)
{
    struct spec spec;
    struct layout layout;
    struct method_plan *plan;
    struct script script;
    struct sim_result sum = {.time_s = job.steps * COMPUTE_S}, one;
    const struct platform platform = platform_of(&job);
    const struct sim_request network = request_of(&job, &platform, &spec).network;
    EXPECT_OK(platform_layout(&platform, job.workers, &layout));
    cr_assert_eq(plan_create(&spec, &layout, job.seed, &plan), STATUS_OK, "%s", status_message());
    for (int step = 0; step < job.steps; step++) {
        EXPECT_OK(plan_script(plan, 0, (struct plan_step){.step = (uint64_t)step, .rate = 1}, &script));
        for (const struct act *act = script.act; act < script.act + script.acts; act++) {
            const size_t count = profile.parameters / 4 / act->fragments;
            struct shape *shape;
            if (act->kind != ACT_EXCHANGE)
                continue;
            EXPECT_OK(plan_shape(plan, act, count, &shape));
            EXPECT_OK(sim_schedule(&network, shape, count, sizeof(float), nullptr, nullptr, &one));
            sum.time_s += 4 * one.time_s;
            sum.bytes += 4 * one.bytes;
            shape_destroy(shape);
        }
    }
    plan_destroy(plan);
    layout_release(&layout);
    spec_release(&spec);
    return sum;
}

Test(methods, every_method_lies_between_its_bounds)
{
    size_t count;
    const struct method *const *method = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++)
        for (int n = 1; n <= 7; n++) {
            const char *name = method[i]->name;
            const struct job job = JOB(name, n, 10, .steps = 110);
            const struct sim_result all = run(job).totals, serial = in_sequence(job);
            cr_expect_eq(all.bytes, serial.bytes, "%s, %d workers", name, n);
            cr_expect_leq(all.time_s, serial.time_s * (1 + 1e-9), "%s, %d workers", name, n);
            /* Workers with fewer messages may run ahead of the busiest one, so the bound has a margin. */
            const struct sim_train_result steady = run(JOB(name, n, 10));
            cr_expect_geq(steady.step_s, 0.9 * 10 * (double)steady.bytes_sent_per_step / BYTES, "%s, %d workers", name,
                          n);
            cr_expect_eq(steady.bytes_sent_per_step > 0, n > 1, "%s, %d workers", name, n);
            expect_exposed(0, JOB(name, n, 0));
        }
}

Test(bandwidth, matches_closed_forms)
{
    static const double wanted[] = {0.01, 0.5, 0.8, 0.9, 0.99, 0.999};
    for (size_t i = 0; i < countof(wanted); i++) {
        const double allowed_s = COMPUTE_S / wanted[i] - COMPUTE_S;
        double rate;
        EXPECT_OK(search(JOB("ring", 5), wanted[i], &rate));
        expect_relative(1.6 * BYTES / fmin(allowed_s + HIDDEN_S, 4 * allowed_s), rate, 1e-3, "ring");
        EXPECT_OK(search(JOB("double-buffered", 5), wanted[i], &rate));
        expect_relative(1.6 * BYTES / (allowed_s + COMPUTE_S), rate, 1e-3, "double-buffered");
    }
}

Test(bandwidth, yields_the_efficiency_for_every_method)
{
    size_t count;
    const struct method *const *method = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++) {
        struct job job = JOB(method[i]->name, 7, .latency_s = 1e-5);
        double rate;
        EXPECT_OK(search(job, 0.9, &rate));
        job.model_s = BYTES / rate;
        expect_relative(0.9, run(job).efficiency, 1e-3, job.spec);
    }
}

Test(bandwidth, reports_cases_without_a_solution)
{
    double rate;
    EXPECT_OK(search(JOB("ring", 3, .latency_s = 1e-3), 0.9, &rate));
    cr_expect(isinf(rate));
    EXPECT_OK(search(JOB("none", 3), 0.9, &rate));
    cr_expect(same_bits(rate, 0));
    EXPECT_FAIL(STATUS_REFUSED, "one node", search(JOB("ring", 3, .node_workers = 4), 0.9, &rate));
    EXPECT_FAIL(STATUS_USAGE, "between 0 and 1", search(JOB("ring", 3), 1, &rate));
}
