/* test_gossip_pages.c - gossip that sends differences in a wire format with pages, on workers without gradients. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_ops.h"
#include "algos/verify/verify.h"
#include "base/rng.h"
#include "comm/in_process/ensemble.h"
#include "tests/base/expect.h"

enum { COUNT = 3 * 1024 + 77 };
constexpr double AGREED = 1e-6; /* a few steps of f32, at the size of the values */
static const char two_bits[] = "quantized:bits=2";

TestSuite(gossip_pages, .timeout = 120);

struct run {
    struct method_plan *plan;
    struct wire_format *wire;
    struct ensemble *ensemble;
    int workers;
};

static float first_value(int rank, size_t i)
{
    return (float)(rng_normal(1, i) + rng_normal(2 + (uint64_t)rank, i) / 10);
}

static struct run plan_run(const char *method, const char *nodes, const char *wire)
{
    struct run run = {};
    struct spec spec;
    struct layout layout;
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    cr_assert_eq(spec_parse(method, &spec), STATUS_OK, "%s", status_message());
    cr_assert_eq(plan_create(&spec, &layout, 7, &run.plan), STATUS_OK, "%s", status_message());
    run.wire = calloc(1, sizeof *run.wire);
    EXPECT_OK(wire_format_parse(wire, run.wire));
    EXPECT_OK(plan_use_wire(run.plan, run.wire));
    run.workers = layout.workers;
    spec_release(&spec);
    layout_release(&layout);
    return run;
}

static struct run open_run(const char *method, const char *nodes, const char *wire)
{
    static const struct bucket bucket = {.count = COUNT};
    static float values[COUNT];
    struct run run = plan_run(method, nodes, wire);
    const struct ensemble_request request = {
        .plan = run.plan, .bucket = &bucket, .buckets = 1, .encoding.wire = run.wire, .start = values};
    cr_assert_eq(ensemble_create(&request, &run.ensemble), STATUS_OK, "%s", status_message());
    for (int rank = 0; rank < run.workers; rank++) {
        for (size_t i = 0; i < COUNT; i++)
            values[i] = first_value(rank, i);
        EXPECT_OK(ensemble_set_vector(run.ensemble, rank, PARAMETERS, values));
    }
    return run;
}

static void close_run(struct run *run)
{
    ensemble_destroy(run->ensemble);
    wire_format_release(run->wire);
    free(run->wire);
    plan_destroy(run->plan);
}

static void run_to(const struct run *run, uint64_t step)
{
    struct turn *turn;
    ensemble_run_to(run->ensemble, step);
    for (int turns = 1; turns > 0;) {
        if (ensemble_next(run->ensemble, &turn, &turns) < 0)
            cr_assert_fail("%s", status_message());
        for (int k = 0; k < turns && turn->kind == TURN_PASS; k++)
            memset(turn[k].gradient, 0, COUNT * sizeof(float));
    }
}

/* Both are root mean squares over the elements. */
struct distances {
    double drift;  /* of the workers' mean from the first one */
    double spread; /* of the workers from their mean */
};

static struct distances distances_of(const struct run *run)
{
    struct distances squares = {};
    for (size_t i = 0; i < COUNT; i++) {
        double first = 0, mean = 0;
        for (int r = 0; r < run->workers; r++) {
            first += (double)first_value(r, i) / run->workers;
            mean += (double)ensemble_vector(run->ensemble, r, PARAMETERS)[i] / run->workers;
        }
        squares.drift += pow(mean - first, 2) / COUNT;
        for (int r = 0; r < run->workers; r++)
            squares.spread += pow((double)ensemble_vector(run->ensemble, r, PARAMETERS)[i] - mean, 2) / COUNT;
    }
    return (struct distances){sqrt(squares.drift), sqrt(squares.spread / run->workers)};
}

/* ---- the rule ---- */

/* Replace `copy` by itself plus the decoded difference from `model`. */
static void send_difference(const struct wire_format *wire, const float *model, float *copy)
{
    static float difference[COUNT];
    static unsigned char bytes[COUNT * sizeof(float)];
    for (size_t i = 0; i < COUNT; i++)
        difference[i] = model[i] - copy[i];
    const size_t length = wire_format_encode(wire, 0, difference, COUNT, bytes);
    EXPECT_OK(wire_format_decode(wire, bytes, length, difference, COUNT));
    for (size_t i = 0; i < COUNT; i++)
        copy[i] += difference[i];
}

Test(gossip_pages, five_workers_follow_the_rule_bit_for_bit)
{
    enum { WORKERS = 5, PERIOD = 3, STEPS = 11 };
    static float model[WORKERS][COUNT], copy[PERIOD][WORKERS][COUNT];
    struct run run = open_run("gossip", "5x1", two_bits);
    for (int r = 0; r < WORKERS; r++)
        for (size_t i = 0; i < COUNT; i++)
            model[r][i] = first_value(r, i);
    for (int step = 0; step < STEPS; step++) {
        float(*told)[COUNT] = copy[step % PERIOD];
        if (step < PERIOD)
            memcpy(told, model, sizeof model);
        for (int r = 0; step >= PERIOD && r < WORKERS; r++)
            send_difference(run.wire, model[r], told[r]);
        for (int r = 0; r < WORKERS; r++)
            for (size_t i = 0; i < COUNT; i++)
                model[r][i] += (told[(r + WORKERS - (1 << step % PERIOD)) % WORKERS][i] - told[r][i]) / 2;
    }
    run_to(&run, STEPS);
    for (int r = 0; r < WORKERS; r++)
        cr_expect_arr_eq(ensemble_vector(run.ensemble, r, PARAMETERS), model[r], sizeof model[r], "rank %d", r);
    const size_t coded = wire_format_bound(run.wire, COUNT);
    cr_expect_lt(coded, COUNT / 3);
    cr_expect_eq(ensemble_worker(run.ensemble, 0)->bytes_sent, PERIOD * sizeof model[0] + (STEPS - PERIOD) * coded);
    close_run(&run);
}

static void expect_agreement(const char *method, const char *nodes, const char *wire, uint64_t steps)
{
    struct run coded = open_run(method, nodes, wire), plain = open_run(method, nodes, "f32");
    double spread = distances_of(&coded).spread;
    for (uint64_t step = 10; step <= steps; step *= 10) {
        run_to(&coded, step);
        const double now = distances_of(&coded).spread;
        cr_expect(now < spread || now < AGREED, "%s on %s: %g after %g", method, nodes, now, spread);
        spread = now;
    }
    run_to(&plain, steps);
    const struct distances ours = distances_of(&coded), theirs = distances_of(&plain);
    cr_log_info("%s %s %s: drift %g, in f32 %g; spread %g, in f32 %g", method, nodes, wire, ours.drift, theirs.drift,
                ours.spread, theirs.spread);
    cr_expect_lt(ours.spread, AGREED, "%s on %s: %g", method, nodes, ours.spread);
    cr_expect_lt(ours.drift, theirs.drift + 0x1p-22, "%s on %s: %g, not %g", method, nodes, ours.drift, theirs.drift);
    close_run(&coded);
    close_run(&plain);
}

Test(gossip_pages, in_10000_steps_the_models_agree_and_their_mean_stays)
{
    expect_agreement("gossip", "3x1", two_bits, 10000);
    expect_agreement("gossip:order=overlapped", "5x1", two_bits, 10000);
    expect_agreement("gossip", "6x1", two_bits, 10000);
}

Test(gossip_pages, every_graph_that_is_accepted_reaches_agreement)
{
    static const char *const methods[] = {"gossip:graph=ring",
                                          "gossip:graph=[ring:weight=0.4]",
                                          "gossip:graph=one-way-ring",
                                          "gossip:graph=chain",
                                          "gossip:graph=star",
                                          "gossip:graph=complete",
                                          "gossip:graph=torus",
                                          "gossip:graph=exponential",
                                          "gossip:graph=base-k",
                                          "gossip:graph=odd-even",
                                          "gossip:graph=double-tree",
                                          "gossip:period=7",
                                          "sgp"};
    for (size_t i = 0; i < countof(methods); i++)
        expect_agreement(methods[i], "6x1", two_bits, 1000);
    expect_agreement("gossip", "1+3+2", two_bits, 1000);
    expect_agreement("gossip", "2x1/2+1/1", "mxfp4", 1000);
    expect_agreement("gossip:graph=[one-peer-exponential:over=workers]", "3+2", two_bits, 1000);
}

/* ---- limits ---- */

Test(gossip_pages, what_cannot_work_is_refused)
{
    static const struct {
        const char *method, *cause;
    } cases[] = {{"gossip:graph=random-matching", "does not repeat"},
                 {"gossip:graph=[ring:weight=0.48]", "amplifies"},
                 {"gradient-tracking", "no model"},
                 {"ad-psgd", "asynchronous"},
                 {"local:period=4", "too lossy"}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct run run = plan_run(cases[i].method, "6x1", two_bits);
        cr_expect_eq(traffic_check_method(run.plan, run.wire), STATUS_REFUSED, "%s", cases[i].method);
        cr_expect_not_null(strstr(status_message(), cases[i].cause), "%s", status_message());
        close_run(&run);
    }
}

Test(gossip_pages, the_graph_that_is_refused_would_diverge)
{
    struct run run = open_run("gossip:graph=[ring:weight=0.48]", "6x1", "quantized:bits=2,check=no");
    const double first = distances_of(&run).spread;
    run_to(&run, 100);
    cr_expect_gt(distances_of(&run).spread, first);
    close_run(&run);
}

Test(gossip_pages, the_links_of_16_nodes_of_8_take_one_model)
{
    static const struct bucket buckets[] = {{.offset = 557032, .count = 25000000}, {.count = 557032}};
    struct run run = plan_run("gossip:order=overlapped", "16x8", two_bits);
    struct region memory = {};
    struct link_starts starts;
    EXPECT_OK(link_starts_open(run.plan, buckets, countof(buckets), &memory, &starts));
    cr_expect_float_eq((double)starts.links.count / 25557032, 1, 0.01);
    region_release(&memory);
    close_run(&run);
}

/* ---- the proof ---- */

static const struct algorithm *honest;

struct filter {
    struct sink sink, *outer;
};

/* The sender adds the difference to its copy before it is rounded, so the receiver's copy differs. */
static enum status round_too_late(struct sink *sink, const struct op *op)
{
    struct sink *outer = ((struct filter *)sink)->outer;
    const struct op early = {
        .kind = OP_REDUCE, .src = op->dst, .dst = {PLANE_SENT, 1, BUFFER_SCRATCH}, .weight = 1, .round = op->round};
    if (op->kind == OP_SCALE && op->coding != 0)
        TRY(outer->op(outer, &early));
    const bool updates_copy = op->kind == OP_REDUCE && op->dst.buffer == BUFFER_SCRATCH && op->dst.chunk == PLANE_SENT;
    return updates_copy ? STATUS_OK : outer->op(outer, op);
}

static enum status emit_faulty(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    struct filter filter = {{.op = round_too_late, .round = sink->round}, sink};
    return honest->emit(shape, rank, round, &filter.sink);
}

Test(gossip_pages, the_proof_finds_copies_that_differ)
{
    struct run run = plan_run("gossip", "5x1", two_bits);
    struct shape *fresh, *later;
    struct verify_result result = {.ok = true};
    EXPECT_OK(plan_shape(run.plan, &(struct act){.by = "graph", .sent = NO_VECTOR, .is_fresh = true}, COUNT, &fresh));
    EXPECT_OK(plan_shape(run.plan, &(struct act){.by = "graph", .sent = NO_VECTOR}, COUNT, &later));
    fresh->page = later->page = 1;
    EXPECT_OK(verify_linked_shapes(fresh, later, &run.plan->layout, &result));
    cr_expect(result.ok, "%s", result.reason);

    struct algorithm faulty = *(honest = later->algorithm);
    faulty.emit = emit_faulty;
    later->algorithm = &faulty;
    EXPECT_OK(verify_linked_shapes(fresh, later, &run.plan->layout, &result));
    cr_expect(!result.ok && result.fault == FAULT_ROUNDING, "%s", result.reason);
    shape_destroy(fresh);
    shape_destroy(later);
    close_run(&run);
}
