/* test_mixing.c - runs a graph's gossip steps through the executor and checks the mean and the convergence. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>

#include "algos/mixing/mixing.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { MOST = 16, COUNT = 1500 };

struct mix {
    int workers;
    struct comm *comm[MOST];
    double value[MOST][COUNT];
};

static void mix_open(struct mix *mix, int workers)
{
    struct transport *transports[MOST];
    mix->workers = workers;
    EXPECT_OK(loopback_open(workers, LOOPBACK_SHUFFLED, 3, transports));
    for (int r = 0; r < workers; r++) {
        const struct comm_request request = {.transport = transports[r], .segment = 2048, .window = 2};
        EXPECT_OK(comm_open(&request, &mix->comm[r]));
        for (int i = 0; i < COUNT; i++) /* multiples of n keep repeated halving exact */
            mix->value[r][i] = (double)(workers * ((r * 31 + i * 7) % 101));
    }
}

static void mix_close(struct mix *mix)
{
    for (int r = 0; r < mix->workers; r++)
        comm_close(mix->comm[r]);
}

static struct shape *gossip_shape(const char *graph, const struct layout *layout, uint64_t turn)
{
    struct spec spec;
    struct mixing *mixing = nullptr;
    struct shape *shape = nullptr;
    EXPECT_OK(spec_parse_graph(graph, &spec));
    EXPECT_OK(mixing_from_spec(&spec, layout, 1, &mixing));
    EXPECT_OK(mixing_schedule(mixing, turn, &shape));
    mixing_destroy(mixing);
    spec_release(&spec);
    return shape;
}

/* `from` and `to` hold COUNT elements for each worker. */
static void mix_run(struct mix *mix, struct collective_request request, void *from, void *to)
{
    const size_t bytes = COUNT * dtype_size(request.dtype);
    struct collective *c[MOST];
    request.name = "gossip";
    request.op = REDUCE_SUM;
    for (int r = 0; r < mix->workers; r++) {
        request.team = comm_world(mix->comm[r]);
        EXPECT_OK(collective_create(&request, &c[r]));
        EXPECT_OK(collective_start(c[r], (char *)from + (size_t)r * bytes, (char *)to + (size_t)r * bytes));
    }
    for (int left = 1, rounds = 0; left > 0; rounds++) {
        cr_assert_lt(rounds, 100000);
        left = 0;
        for (int r = 0; r < mix->workers; r++) {
            const enum status status = collective_test(c[r]);
            cr_assert_geq(status, 0, "%s", status_message());
            left += status == STATUS_AGAIN;
        }
    }
    for (int r = 0; r < mix->workers; r++)
        collective_destroy(c[r]);
}

static void mix_step(struct mix *mix, const char *graph, uint64_t step)
{
    struct layout layout;
    EXPECT_OK(layout_flat(mix->workers, &layout));
    struct shape *shape = gossip_shape(graph, &layout, step);
    mix_run(mix, (struct collective_request){.shape = shape, .count = COUNT, .dtype = DTYPE_F64}, mix->value,
            mix->value);
    shape_destroy(shape);
    layout_release(&layout);
}

static double mean_at(const struct mix *mix, int i)
{
    double sum = 0;
    for (int r = 0; r < mix->workers; r++)
        sum += mix->value[r][i];
    return sum / mix->workers;
}

static double disagreement(const struct mix *mix)
{
    double sum = 0;
    for (int i = 0; i < COUNT; i++) {
        const double mean = mean_at(mix, i);
        for (int r = 0; r < mix->workers; r++)
            sum += (mix->value[r][i] - mean) * (mix->value[r][i] - mean);
    }
    return sqrt(sum);
}

/* This holds for every starting step. */
Test(mixing, one_peer_exponential_is_exact_after_log2_n_steps)
{
    static struct mix mix;
    const char *graph = "one-peer-exponential";
    for (int workers = 2, steps = 1; workers <= 16; workers *= 2, steps++) {
        for (uint64_t phase = 0; phase < (uint64_t)steps; phase++) {
            double mean[COUNT];
            mix_open(&mix, workers);
            for (int i = 0; i < COUNT; i++)
                mean[i] = mean_at(&mix, i);
            for (int t = 0; t < steps; t++) {
                cr_assert_gt(disagreement(&mix), 0, "n=%d exact after %d steps already", workers, t);
                mix_step(&mix, graph, phase + (uint64_t)t);
            }
            for (int r = 0; r < workers; r++)
                for (int i = 0; i < COUNT; i++)
                    cr_assert_eq(mix.value[r][i], mean[i], "n=%d phase %d worker %d element %d", workers, (int)phase, r,
                                 i);
            mix_close(&mix);
        }
    }
}

/* With six workers neither graph reaches exact consensus, but each step preserves the mean. */
Test(mixing, keeps_the_mean_where_it_is_not_exact)
{
    static struct mix mix;
    static const char *const names[] = {"one-peer-exponential", "ring"};
    for (int g = 0; g < 2; g++) {
        const char *graph = names[g];
        mix_open(&mix, 6);
        double before = disagreement(&mix), mean = mean_at(&mix, 17);
        for (uint64_t t = 0; t < 6; t++) {
            mix_step(&mix, graph, t);
            cr_assert_float_eq(mean_at(&mix, 17), mean, 1e-9 * mean);
        }
        const double after = disagreement(&mix);
        cr_assert(after > 0 && after < before / 4, "%s: %g -> %g", names[g], before, after);
        mix_close(&mix);
    }
}

/* In the long run, each step multiplies the disagreement by the second eigenvalue, (1 + 2 cos(2 pi / n)) / 3. */
Test(mixing, ring_converges_by_its_spectral_gap)
{
    static struct mix mix;
    const char *graph = "ring";
    mix_open(&mix, 8);
    for (uint64_t t = 0; t < 30; t++)
        mix_step(&mix, graph, t);
    const double before = disagreement(&mix);
    mix_step(&mix, graph, 30);
    const double ratio = disagreement(&mix) / before, wanted = (1 + 2 * cos(2 * acos(-1.0) / 8)) / 3;
    cr_assert_float_eq(ratio, wanted, 1e-3, "%.6f instead of %.6f", ratio, wanted);
    mix_close(&mix);
}

/* Some workers have no partner in some turns. Each turn runs out of place, so their input must be copied. */
Test(mixing, base_k_is_exact_for_odd_counts_of_workers_or_nodes)
{
    static const char *const layouts[] = {"1x5", "1x7", "5x3", "7x2"};
    static struct mix mix;
    static double from[MOST][COUNT];
    for (size_t l = 0; l < countof(layouts); l++) {
        struct layout layout;
        EXPECT_OK(layout_parse(layouts[l], 0, &layout));
        mix_open(&mix, layout.workers);
        const double mean = mean_at(&mix, 17);
        for (uint64_t turn = 0; turn < 5; turn++) {
            struct shape *shape = gossip_shape("base-k", &layout, turn);
            cr_assert_gt(disagreement(&mix), 1);
            memcpy(from, mix.value, sizeof from);
            memset(mix.value, 0, sizeof from);
            mix_run(&mix, (struct collective_request){.shape = shape, .count = COUNT, .dtype = DTYPE_F64}, from,
                    mix.value);
            shape_destroy(shape);
        }
        cr_assert_lt(disagreement(&mix), 1e-9, "%s", layouts[l]);
        cr_assert_float_eq(mean_at(&mix, 17), mean, 1e-9);
        mix_close(&mix);
        layout_release(&layout);
    }
}

/* On 4+2 workers with node means a and b, the nodes end with (3a + b) / 4 and (a + b) / 2. */
static void expect_four_and_two(struct collective_request request, double tolerance)
{
    static struct mix mix;
    static float x[6][COUNT], y[6][COUNT];
    for (int r = 0; r < 6; r++)
        for (int i = 0; i < COUNT; i++) /* The sum over a node would overflow f16. */
            x[r][i] = (float)(20000 + 401 * ((r * 31 + i * 7) % 101));
    mix_open(&mix, 6);
    mix_run(&mix, request, x, y);
    for (size_t i = 0; i < request.count; i++) {
        const double a = (double)(x[0][i] + x[1][i] + x[2][i] + x[3][i]) / 4, b = (double)(x[4][i] + x[5][i]) / 2;
        cr_assert_leq(fabs((double)y[0][i] - (3 * a + b) / 4), tolerance);
        cr_assert_leq(fabs((double)y[4][i] - (a + b) / 2), tolerance);
        cr_assert(y[1][i] == y[0][i] && y[2][i] == y[0][i] && y[3][i] == y[0][i] && y[5][i] == y[4][i]);
    }
    mix_close(&mix);
}

Test(mixing, unequal_nodes_work_with_f32_and_f16_and_refuse_error_feedback)
{
    struct layout layout;
    struct wire_format half, int8;
    EXPECT_OK(layout_parse("4+2", 0, &layout));
    EXPECT_OK(wire_format_parse("f16", &half));
    EXPECT_OK(wire_format_parse("int8", &int8));
    struct shape *shape = gossip_shape("ring", &layout, 0);
    for (size_t count = 3; count < COUNT; count += COUNT - 4) {
        struct collective_request request = {.shape = shape, .count = count, .dtype = DTYPE_F32};
        expect_four_and_two(request, 0);
        request.wire = &half;
        expect_four_and_two(request, 3 * 16); /* Each round can be off by half a unit in the last place. */
    }
    EXPECT_FAIL(STATUS_REFUSED, "over=workers", wire_format_check(&int8, DTYPE_F32, REDUCE_SUM, shape));
    shape_destroy(shape);
    wire_format_release(&half);
    wire_format_release(&int8);
    layout_release(&layout);
}
