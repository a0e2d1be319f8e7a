/* test_clock.c - the times of steps against closed forms and recurrences, with stragglers and deaths. */
#include "sim/clock.h"

#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/bucket.h"
#include "base/rng.h"
#include "tests/sim/support.h"

/* The model has four buckets, and a pass takes one second. */
constexpr int BYTES = 3360000;
enum { SEED = 5, WORKERS_MOST = 16 };
static const struct profile profile = {.parameters = BYTES / 4, .affine = true, .fixed_s = 1, .backward_share = 0.6};
static const struct platform ideal = {.node_workers = 1};
static const struct platform slow = {.node_workers = 1, .inter = {0, 0.5 / BYTES}}; /* half a second per model */
static const struct platform distant = {.node_workers = 1, .inter = {3e-3, 0.5 / BYTES}, .reduce_s_per_byte = 1e-8};

static struct spec spec;
static struct inject inject;
static struct sim_clock times;

static void teardown(void)
{
    spec_release(&spec);
    sim_clock_release(&times);
}

TestSuite(sim_clock, .fini = teardown);

static struct sim_train_request job(const char *method, int workers, int steps, const struct platform *platform,
                                    const char *faults)
{
    spec_release(&spec);
    EXPECT_OK(spec_parse(method, &spec));
    EXPECT_OK(inject_parse(faults, &inject));
    return (struct sim_train_request){.network = {.platform = platform, .overlap_reduction = true},
                                      .spec = &spec,
                                      .profile = &profile,
                                      .workers = workers,
                                      .batch = 1,
                                      .steps = steps,
                                      .seed = SEED,
                                      .bucket = BYTES / 4,
                                      .overlap = OVERLAP_BUCKET,
                                      .inject = &inject};
}

/* Fill `times`, and return the time of the whole run. */
static double run(struct sim_train_request request)
{
    sim_clock_release(&times);
    cr_assert_eq(sim_clock_run(&request, &times), STATUS_OK, "%s", status_message());
    return sim_clock_time(&times, times.steps);
}

static struct sim_train_result means(struct sim_train_request request)
{
    struct sim_train_result result;
    cr_assert_eq(sim_train(&request, &result), STATUS_OK, "%s", status_message());
    return result;
}

Test(sim_clock, every_method_takes_its_passes_without_a_network)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t m = 0; m < count; m++) {
        const char *name = methods[m]->name;
        for (int n = 1; n <= 7; n += 2) {
            expect_relative(60, run(job(name, n, 60, &ideal, "")), 1e-9, name);
            for (int i = 0; i < 60 * n; i++)
                cr_assert_float_eq(times.end_s[i], floor((double)i / n) + 1, 1e-9, "%s", name);
            expect_relative(69.5, run(job(name, n, 60, &ideal, "die=0@56.5s,restart=3s:10")), 1e-9, name);
        }
    }
}

Test(sim_clock, ring_matches_its_closed_form_and_the_steady_state)
{
    for (int n = 3; n <= 7; n += 2) {
        const double first_bucket_s = 0.4 + 0.6 / 4, exchange_s = 0.5 * 2 * (n - 1) / n;
        expect_relative(400 * (first_bucket_s + exchange_s), run(job("ring", n, 400, &slow, "")), 1e-9, "form");
        cr_expect_eq(times.bytes[9], UINT64_C(10) * 2 * (uint64_t)(n - 1) * BYTES);
        const double step_s = means(job("ring", n, 0, &distant, "")).step_s;
        expect_relative(400 * step_s, run(job("ring", n, 400, &distant, "")), 1e-3, "steady state");
    }
}

Test(sim_clock, the_last_row_waits_for_the_final_exchange)
{
    expect_relative(10 + 0.5 / 4, run(job("double-buffered", 2, 10, &slow, "")), 1e-9, "the last bucket");
    expect_relative(10, sim_clock_time(&times, 9), 1e-9, "the last step");
}

/* On an ideal network, a step ends when the passes of all workers within `reach` on a ring have ended. */
static void expect_recurrence(const char *method, int n, int reach)
{
    double end_s[WORKERS_MOST] = {}, computed_s[WORKERS_MOST];
    struct sim_train_request request = job(method, n, 30, &ideal, "straggler=0:1.2,straggler=2:1.5,vary=0.8");
    request.bucket = BUCKET_WHOLE; /* each further bucket could pass a delay on by another edge */
    (void)run(request);
    for (int step = 0; step < 30; step++) {
        for (int r = 0; r < n; r++)
            computed_s[r] = end_s[r] + inject_pass_factor(&inject, SEED, r, (uint64_t)step);
        for (int r = 0; r < n; r++) {
            for (int d = -reach; d <= reach; d++)
                end_s[r] = fmax(end_s[r], computed_s[(r + d + n) % n]);
            cr_assert_float_eq(times.end_s[step * n + r], end_s[r], 1e-9,
                               "%s, step %d, rank %d of %d: %.12g instead of %.12g", method, step, r, n,
                               times.end_s[step * n + r], end_s[r]);
        }
    }
}

Test(sim_clock, workers_wait_only_for_their_partners)
{
    for (int n = 3; n <= 9; n += 2) {
        expect_recurrence("none", n, 0);
        expect_recurrence("gossip:graph=ring", n, 1);
        expect_recurrence("ring", n, n);
    }
}

Test(sim_clock, a_straggler_sets_the_pace_of_all_connected_workers)
{
    static const char *const methods[] = {"none", "ring", "gossip", "gossip:graph=ring", "diloco:period=3"};
    for (size_t m = 0; m < countof(methods); m++) {
        const struct sim_train_result result = means(job(methods[m], 16, 0, &ideal, "straggler=3:4"));
        expect_relative(0.25, result.slowest_steps_per_s, 1e-9, methods[m]);
        expect_relative(m == 0 ? 1 : 0.25, result.others_steps_per_s, 1e-9, methods[m]);
        expect_relative(19.0 / 16, result.compute_s, 1e-9, methods[m]);
        expect_relative(m == 0 ? 16.0 / 19 : 0.25, result.efficiency, 1e-9, methods[m]);
    }
}

Test(sim_clock, a_death_costs_the_pause_and_the_repeated_steps)
{
    static const struct {
        const char *faults;
        double end_s;
        int restarts;
        uint64_t repeated;
    } cases[] = {
        {"die=1@20.5s,restart=3s:5", 20, 0, 0},
        {"die=1@0s,restart=3s:5", 3 + 20, 1, 0},
        {"die=1@7.5s,restart=3s:100", 10.5 + 20, 1, 7},
        {"die=1@7.5s,join=1@30s,restart=3s:5", 33 + 15, 1, 2},
        {"die=1@7.5s,die=2@9s,restart=3s:5", 12 + 15, 1, 2},
        {"die=1@7.5s,join=1@30s,die=2@9s,restart=3s:5", 33 + 15, 1, 2},
        {"die=1@7.5s,join=1@8s,die=1@12.5s,restart=3s:5", 15.5 + 15, 2, 3},
        {"die=1@7.5s,restart=3s:5", 10.5 + 15, 1, 2},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        const struct sim_train_request request = job("ring", 3, 20, &ideal, cases[i].faults);
        expect_relative(cases[i].end_s, run(request), 1e-9, cases[i].faults);
        expect_relative(20 / cases[i].end_s, means(request).efficiency, 1e-9, cases[i].faults);
        cr_expect(times.restarts == cases[i].restarts && times.repeated_steps == cases[i].repeated, "%s",
                  cases[i].faults);
    }
    expect_relative(7, sim_clock_time(&times, 6), 1e-9, "the step before the death");
    expect_relative(13.5, sim_clock_time(&times, 7), 1e-9, "the interrupted step");
}

Test(sim_clock, a_restart_drops_the_messages_in_flight)
{
    const double whole_s = run(job("double-buffered", 5, 6, &distant, ""));
    expect_relative(whole_s + 1.1, run(job("double-buffered", 5, 6, &distant, "die=4@1.1s,restart=0s:9")), 1e-9, "end");
}

Test(sim_clock, refuses_incomplete_faults)
{
    struct sim_train_result result;
    struct sim_train_request request = job("ring", 3, 5, &ideal, "die=1@2s");
    EXPECT_FAIL(STATUS_USAGE, "restart=TIME:STEPS", sim_clock_run(&request, &times));
    cr_expect_null(times.end_s);
    request = job("ring", 3, 0, &ideal, "die=1@2s,restart=1s:1");
    EXPECT_FAIL(STATUS_USAGE, "--steps", sim_train(&request, &result));
    request = job("ring", 3, 5, &ideal, "straggler=3:2");
    EXPECT_FAIL(STATUS_USAGE, "no rank 3", sim_clock_run(&request, &times));
}

Test(sim_clock, a_long_run_reuses_its_exchanges)
{
    static const char *const cases[][2] = {
        {"ring", ""}, {"ring", "straggler=3:4.1"}, {"ring", "vary=0.2"}, {"gossip", ""}, {"gossip", "straggler=3:4.1"}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct sim_train_request request = job(cases[i][0], 16, 40, &distant, cases[i][1]);
        request.bucket = BYTES / 25 + 20; /* the chunks are unequal */
        const uint64_t events = means(request).totals.events;
        request.steps = 2000;
        cr_expect_leq(means(request).totals.events, 2 * events, "case %zu", i);
    }
}

/* A late result lets the others run ahead of a mild straggler for hundreds of steps. */
static void expect_no_faster_than_the_straggler(const char *method, uint64_t seed)
{
    const int workers = 3 + 2 * (int)rng_below(seed, 0, 3);
    const int percent = 101 + (int)rng_below(seed, 1, 40);
    char faults[64];
    (void)snprintf(faults, sizeof faults, "straggler=%d:1.%02d", (int)rng_below(seed, 2, 3), percent - 100);
    struct sim_train_request request = job(method, workers, 0, rng_below(seed, 3, 2) ? &ideal : &distant, faults);
    request.overlap = (enum overlap)rng_below(seed, 4, 3);
    const struct sim_train_result result = means(request);
    cr_expect_geq(result.step_s, percent / 100.0 - 1e-9, "%s, seed %d", method, (int)seed);
    expect_relative(1 / result.step_s, result.slowest_steps_per_s, 1e-9, method);
    expect_relative(1 / result.step_s, result.others_steps_per_s, 1e-9, method);

    request.steps = 1201;
    (void)run(request);
    expect_relative((sim_clock_time(&times, 1200) - sim_clock_time(&times, 600)) / 600, result.step_s, 0.01, method);
}

Test(sim_clock, no_method_outruns_a_straggler_in_a_long_run)
{
    static const char *const late[] = {"diloco:period=30,late=29", "diloco:period=10,fragments=2,late=4",
                                       "gossip:order=overlapped"};
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    uint64_t seed = 0;
    for (int repeat = 0; repeat < 4; repeat++) {
        for (size_t m = 0; m < count; m++)
            expect_no_faster_than_the_straggler(methods[m]->name, ++seed);
        for (size_t m = 0; m < countof(late); m++)
            expect_no_faster_than_the_straggler(late[m], ++seed);
    }
}
