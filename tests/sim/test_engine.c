/* test_engine.c - the simulator against closed forms, and invariants of all schedules. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "algos/interpreter/progression.h"
#include "tests/base/sample.h"
#include "tests/sim/support.h"

/* ---- closed forms ---- */

/* Latency-bound, bandwidth-bound, without reductions, and with reductions that dominate. */
static const struct platform machines[] = {
    {.node_workers = 1, .inter = {2e-6, 8e-11}, .reduce_s_per_byte = 2e-11},
    {.node_workers = 1, .inter = {2e-3, 8e-11}, .reduce_s_per_byte = 3e-10},
    {.node_workers = 1, .inter = {0, 1e-9}, .reduce_s_per_byte = 0},
    {.node_workers = 1, .inter = {1e-6, 1e-10}, .reduce_s_per_byte = 1e-9},
};
#define MACHINES countof(machines)

static void expect_about_closed_form(const char *text, int workers, const struct platform *platform, bool overlap,
                                     double tolerance)
{
    const struct sim_request request = {.platform = platform, .window = 64, .overlap_reduction = overlap};
    struct shape *shape = shape_of(text, platform, workers, 0);
    struct cost_model model;
    struct sim_result result;
    cr_assert_not_null(shape);
    /* The closed forms assume equal chunks. */
    const size_t count = (size_t)shape->chunks * 1000;
    platform_cost_model(platform, workers, &model);
    EXPECT_OK(sim_schedule(&request, shape, count, sizeof(float), nullptr, nullptr, &result));
    const double wanted = shape->algorithm->cost(shape, &model, count * sizeof(float));
    char what[128];
    (void)snprintf(what, sizeof what, "%s, %d workers, machine %d", text, workers, (int)(platform - machines));
    expect_relative(wanted, result.time_s, tolerance, what);
    shape_destroy(shape);
}

static void expect_closed_form(const char *text, int workers, const struct platform *platform, bool overlap)
{
    expect_about_closed_form(text, workers, platform, overlap, 1e-9);
}

static void expect_closed_forms(const char *text, bool overlap, bool powers_only)
{
    for (size_t m = 0; m < MACHINES; m++)
        for (int p = 2; p <= 64; p++)
            if (powers_only ? (p & (p - 1)) == 0 : sampled(m, (size_t)p, MACHINES))
                expect_closed_form(text, p, &machines[m], overlap);
}

Test(engine, ring_matches_its_closed_form)
{
    expect_closed_forms("ring", false, false);
    expect_closed_forms("ring", true, false); /* nothing to overlap in messages of one segment */
}

Test(engine, recursive_doubling_matches_its_closed_form)
{
    expect_closed_forms("rd", false, false);
    expect_closed_forms("rd", true, true);
}

Test(engine, recursive_halving_doubling_matches_its_closed_form)
{
    expect_closed_forms("rhd", false, false);
    expect_closed_forms("rhd", true, true);
    expect_closed_forms("rhd:fold=split", false, false);
}

Test(engine, binomial_matches_its_closed_form_for_powers_of_two)
{
    expect_closed_forms("binomial", false, true);
    expect_closed_forms("binomial", true, true);
}

/* Holds for any worker count, although a range that wraps around arrives in two parts. */
Test(engine, circulant_matches_its_closed_form)
{
    expect_closed_forms("circulant", false, false);
}

Test(engine, exchanges_in_groups_match_their_closed_forms)
{
    expect_closed_forms("bcube", true, false);
    expect_closed_forms("allgather-reduce", false, false);
    expect_closed_forms("recursive-exchange:radix=2", false, false);
    expect_closed_forms("k-nomial-sra:radix=2", false, false);
    expect_closed_forms("binary-blocks", false, true);
}

/* Uneven folding and unequal blocks stagger the workers, so the closed forms are only approximate. */
Test(engine, uneven_groups_take_about_their_closed_forms)
{
    static const struct {
        const char *spec;
        bool overlap;
        double tolerance;
    } cases[] = {
        {"recursive-exchange", true, 0.04}, {"k-nomial-sra:order=far", true, 0.04}, {"binary-blocks", false, 0.11}};
    for (size_t i = 0; i < countof(cases); i++)
        for (size_t m = 0; m < MACHINES; m++)
            for (int p = 2; p <= 64; p++)
                if (sampled(i + m, (size_t)p, MACHINES))
                    expect_about_closed_form(cases[i].spec, p, &machines[m], cases[i].overlap, cases[i].tolerance);
}

/* Nearest first, the groups without a folded worker run ahead, and their messages contend with those of the others. */
Test(engine, nearest_first_groups_lose_time_only_by_folding)
{
    for (size_t m = 0; m < MACHINES; m++)
        for (int p = 2; p <= 64; p++) {
            int rest = p;
            for (int factor = 2; factor <= 3; factor++)
                while (rest % factor == 0)
                    rest /= factor;
            expect_about_closed_form("k-nomial-sra", p, &machines[m], true, rest == 1 ? 0.04 : 0.18);
        }
}

/* The closed forms assume that messages leave in order, so that no port receives two at once. */
Test(engine, direct_schedules_match_their_closed_forms)
{
    expect_closed_forms("one-shot", true, false);
    expect_closed_forms("all-pairs", true, false);
}

/* Also holds in rendezvous mode if reductions are free, because all workers then start each round together. */
Test(engine, direct_schedules_that_wait_match_their_closed_forms)
{
    static const char *const specs[] = {"all-pairs", "k-nomial-sra"};
    expect_closed_forms("one-shot", false, false);
    for (size_t i = 0; i < countof(specs); i++)
        for (int p = 2; p <= 64; p *= 2)
            expect_closed_form(specs[i], p, &machines[2], false);
}

/* The closed form assumes that reducing one vector overlaps with receiving the next. */
Test(engine, k_nomial_matches_its_closed_form_for_powers_of_its_radix)
{
    static const struct {
        const char *spec;
        int workers;
    } full[] = {{"k-nomial", 4},           {"k-nomial", 16},           {"k-nomial", 64},
                {"k-nomial:radix=3", 3},   {"k-nomial:radix=3", 9},    {"k-nomial:radix=3", 27},
                {"k-nomial:radix=64", 17}, {"k-nomial:radix=8", 2 * 8}};
    for (size_t m = 0; m < MACHINES; m++)
        for (size_t i = 0; i < countof(full); i++) {
            expect_closed_form(full[i].spec, full[i].workers, &machines[m], true);
            expect_closed_form(full[i].spec, full[i].workers, &machines[m], false);
        }
}

Test(engine, a_chain_of_one_piece_matches_its_closed_form)
{
    expect_closed_forms("chain:chunks=1", false, false);
    expect_closed_forms("chain:chunks=1", true, false);
}

Test(engine, bucket_matches_its_closed_form)
{
    expect_closed_forms("bucket", false, false);
    expect_closed_forms("bucket", true, false);
    for (size_t m = 0; m < MACHINES; m++)
        expect_closed_form("bucket:dims=2x3x5", 30, &machines[m], true);
}

/* The closed form assumes that rounds do not overlap. */
Test(engine, pairwise_matches_its_closed_form)
{
    expect_closed_forms("pairwise", false, false);
}

Test(engine, neighbor_exchange_matches_its_closed_form)
{
    for (size_t m = 0; m < MACHINES; m++)
        for (int p = 2; p <= 64; p += 2) {
            expect_closed_form("neighbor-exchange", p, &machines[m], true);
            expect_closed_form("neighbor-exchange", p, &machines[m], false);
        }
}

/* The closed form assumes that reducing one vector overlaps with receiving the next. */
Test(engine, naive_matches_its_closed_form)
{
    expect_closed_forms("naive", true, false);
}

Test(engine, schedules_for_shared_links_match_their_closed_forms)
{
    expect_closed_forms("swing-latency", false, false);
    expect_closed_forms("bine-latency", false, false);
    expect_closed_forms("bine", false, false);
    /* Holds only for contiguous messages. With several ranges, reduction overlaps with transfer. */
    expect_closed_forms("pat", false, true);
    expect_closed_forms("pat:aggregation=2", false, true);
}

/* A round has two messages per direction, so the closed form holds only if reductions are free. */
Test(engine, trivance_matches_its_closed_form_for_powers_of_three)
{
    const struct platform *free_of_reductions = &machines[2];
    for (int p = 3; p <= 81; p *= 3)
        for (size_t i = 0; i < 2; i++)
            expect_closed_form(i == 0 ? "trivance" : "trivance-latency", p, free_of_reductions, true);
}

/* S pipelined segments over one hop cost alpha, the transfer of all segments, and the reduction of the last. */
Test(engine, segments_pay_latency_once_and_hide_reductions)
{
    const struct platform platform = {.node_workers = 1, .inter = {1e-3, 1e-9}, .reduce_s_per_byte = 5e-10};
    struct sim_request request = {.platform = &platform, .segment = 4000, .overlap_reduction = true};
    const double bytes = 40000, reduce = 4000 * 5e-10;
    /* Worker 1 sends its vector. Worker 0 returns each segment as soon as it has reduced it. */
    expect_relative(2e-3 + bytes * 1e-9 + reduce + 4000 * 1e-9, time_of(&request, "naive", 2, 10000), 1e-9, "segments");
    request.segment = 0;
    expect_relative(2e-3 + 2 * bytes * 1e-9 + bytes * 5e-10, time_of(&request, "naive", 2, 10000), 1e-9, "whole");
}

Test(engine, sends_from_a_separate_input_save_events_but_no_time)
{
    for (size_t segments = 1; segments <= PROGRESSION_OUTSTANDING + 1; segments++) {
        struct sim_request request = {
            .platform = &star, .segment = 4000, .overlap_reduction = true, .events_only = true};
        const struct sim_result in_place = simulate(&request, "rd", 2, 1000 * segments - 1);
        request.out_of_place = true;
        const struct sim_result separate = simulate(&request, "rd", 2, 1000 * segments - 1);
        cr_expect(same_bits(in_place.time_s, separate.time_s), "%zu segments", segments);
        cr_expect_eq(in_place.events - separate.events, segments <= PROGRESSION_OUTSTANDING ? 2 * (segments - 1) : 0);
    }
}

Test(engine, overheads_are_processor_time)
{
    struct platform platform = machines[1];
    platform.send_overhead_s = 3e-4;
    platform.receive_overhead_s = 5e-4;
    const struct sim_request with = {.platform = &platform};
    const struct sim_request without = {.platform = &machines[1]};
    const double added = time_of(&with, "rd", 8, 1000) - time_of(&without, "rd", 8, 1000);
    expect_relative(3 * 8e-4, added, 1e-9, "three rounds of one message each way");
}

/* ---- joined messages ---- */

constexpr int PIECES = 6;

/* Worker 1 sends every second chunk to worker 0. shape->state selects whether they form one message. */
static enum status pieces_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool joined = shape->state != nullptr;
    for (uint32_t i = 0; i < PIECES; i++) {
        const struct range range = {.chunk = 2 * i, .chunks = 1};
        TRY(sink->op(sink, &(struct op){.kind = rank == 1 ? OP_SEND : OP_RECV,
                                        .flags = joined && i + 1 < PIECES ? OP_MORE : 0,
                                        .peer = 1 - rank,
                                        .src = range,
                                        .dst = range,
                                        .round = round,
                                        .weight = 1}));
    }
    return STATUS_OK;
}

static double time_of_pieces(const struct sim_request *request, bool joined)
{
    static const struct algorithm pieces = {.name = "pieces", .emit = pieces_emit};
    struct shape shape = {.algorithm = &pieces, .workers = 2, .chunks = 2 * PIECES, .rounds = 1, .lanes = 1};
    struct sim_result result;
    shape.state = joined ? &shape : nullptr;
    EXPECT_OK(sim_schedule(request, &shape, (size_t)shape.chunks * 1000, sizeof(float), nullptr, nullptr, &result));
    cr_expect_eq(result.messages, joined ? 1 : PIECES);
    return result.time_s;
}

Test(engine, joined_pieces_pay_latency_and_overheads_once)
{
    struct platform platform = {.node_workers = 1, .inter = {1e-3, 1e-9}};
    const double piece = 4000 * 1e-9;
    for (uint32_t window = 1; window <= 8; window *= 2)
        for (int overlap = 0; overlap <= 1; overlap++) {
            const struct sim_request request = {
                .platform = &platform, .window = window, .overlap_reduction = overlap != 0};
            expect_relative(1e-3 + PIECES * piece, time_of_pieces(&request, true), 1e-9, "one latency");
        }
    const struct sim_request one_by_one = {.platform = &platform, .window = 1};
    expect_relative(PIECES * (1e-3 + piece), time_of_pieces(&one_by_one, false), 1e-9, "each its own");
    platform.send_overhead_s = 3e-4;
    platform.receive_overhead_s = 5e-4;
    for (int overlap = 0; overlap <= 1; overlap++) {
        const struct sim_request request = {.platform = &platform, .window = 1, .overlap_reduction = overlap != 0};
        /* The other pieces arrive during the receive overhead of the first. */
        expect_relative(3e-4 + 1e-3 + piece + 5e-4, time_of_pieces(&request, true), 1e-9, "overheads once");
    }
}

/* ---- invariants ---- */

/* The i-th algorithm that needs no file, or NULL after the last. */
static const struct algorithm *algorithm_at(size_t i)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t a = 0; a < count; a++)
        if ((algorithms[a]->traits & TRAIT_NEEDS_FILE) == 0 && i-- == 0)
            return algorithms[a];
    return nullptr;
}

static void expect_finishes(const struct algorithm *algorithm, int workers, const struct platform *platform,
                            bool overlap)
{
    const struct sim_request request = {
        .platform = platform, .segment = 256, .window = 1, .overlap_reduction = overlap};
    const size_t count = 1009; /* prime: no partition is even */
    struct shape *shape = shape_of(algorithm->name, platform, workers, count);
    size_t bytes = 0;
    size_t messages = 0;
    if (shape == nullptr)
        return;
    double *done_s = calloc((size_t)workers, sizeof *done_s);
    struct sim_result result;
    EXPECT_OK(sim_schedule(&request, shape, count, sizeof(float), nullptr, done_s, &result));
    for (int r = 0; r < workers; r++) {
        size_t bytes_of_worker;
        size_t messages_of_worker;
        EXPECT_OK(shape_traffic(shape, r, count, sizeof(float), &bytes_of_worker, &messages_of_worker));
        bytes += bytes_of_worker;
        messages += messages_of_worker;
        cr_expect(done_s != nullptr && done_s[r] >= result.first_s && done_s[r] <= result.time_s);
    }
    cr_expect_eq(result.bytes, bytes, "%s, %d workers", algorithm->name, workers);
    cr_expect_eq(result.messages, messages, "%s, %d workers", algorithm->name, workers);
    free(done_s);
    shape_destroy(shape);
}

Test(engine, every_algorithm_finishes_with_the_expected_traffic)
{
    for (size_t i = 0; algorithm_at(i) != nullptr; i++) {
        for (int p = 1; p <= 33; p++) {
            if (!sampled(i, (size_t)p, 5))
                continue;
            expect_finishes(algorithm_at(i), p, &star, p % 2 == 0);
            expect_finishes(algorithm_at(i), p, &shared, p % 2 != 0);
        }
        expect_finishes(algorithm_at(i), 64, &shared, true);
        expect_finishes(algorithm_at(i), 64, &star, false);
    }
}

static double seconds_of(const struct sim_request *request, const char *name, int workers, size_t count)
{
    struct shape *shape = shape_of(name, request->platform, workers, count);
    struct sim_result result = {};
    cr_assert_not_null(shape);
    EXPECT_OK(sim_time(request, shape, count, sizeof(float), &result));
    shape_destroy(shape);
    return result.time_s;
}

/* Includes small increases, which move segment boundaries and make chunks uneven. */
Test(engine, more_bytes_never_take_less)
{
    static const int workers[] = {6, 9, 12};
    for (size_t i = 0; algorithm_at(i) != nullptr; i++) {
        const char *name = algorithm_at(i)->name;
        if ((algorithm_at(i)->traits & (TRAIT_POWER_OF_TWO | TRAIT_EVEN | TRAIT_SIZE_DEPENDENT)) != 0)
            continue;
        for (int k = 0; k < 6; k++) {
            if (!sampled(i, (size_t)k, 5))
                continue;
            const struct sim_request request = {
                .platform = k % 2 == 0 ? &shared : &star, .segment = 4096, .overlap_reduction = k < 3};
            double last_s = 0;
            for (size_t count = 1; count <= 98304; count = count < 12 ? count + 1 : count * 3 / 2)
                for (size_t more = 0; more < 2; more++) {
                    const double time_s = seconds_of(&request, name, workers[k % 3], count + more);
                    cr_expect(time_s >= last_s, "%s: %zu elements on %d workers in %.9g s, fewer in %.9g s", name,
                              count + more, workers[k % 3], time_s, last_s);
                    last_s = time_s;
                }
        }
    }
}

/* At a power of two, sim_time() must equal sim_schedule(). */
Test(engine, does_not_interpolate_at_powers_of_two)
{
    const struct sim_request request = {.platform = &star, .overlap_reduction = true};
    for (size_t count = 8; count <= 65536; count *= 2)
        cr_expect(same_bits(time_of(&request, "ring", 8, count), seconds_of(&request, "ring", 8, count)));
    const double between = (seconds_of(&request, "ring", 8, 4096) + seconds_of(&request, "ring", 8, 8192)) / 2;
    expect_relative(between, seconds_of(&request, "ring", 8, 6144), 1e-12, "half-way");
}

Test(engine, without_latency_twice_the_bandwidth_is_half_the_time)
{
    struct platform slow = {.node_workers = 4, .intra = {0, 2e-10}, .inter = {0, 4e-10}};
    struct platform fast = {.node_workers = 4, .intra = {0, 1e-10}, .inter = {0, 2e-10}};
    const struct sim_request slowly = {.platform = &slow, .overlap_reduction = true};
    const struct sim_request quickly = {.platform = &fast, .overlap_reduction = true};
    static const char *const specs[] = {"ring", "rd", "rhd", "binomial", "naive", "hierarchical"};
    for (size_t i = 0; i < countof(specs); i++)
        expect_relative(time_of(&slowly, specs[i], 12, 120000) / 2, time_of(&quickly, specs[i], 12, 120000), 1e-12,
                        specs[i]);
}

struct heard {
    size_t calls;
    double last;
};

static void hear(void *context, double done)
{
    struct heard *heard = context;
    cr_expect(done >= heard->last && done <= 1, "%g after %g", done, heard->last);
    heard->last = done;
    heard->calls++;
}

/* A size between powers of two needs two runs, which share one progress range. */
Test(engine, reports_progress_of_long_runs)
{
    struct heard heard = {};
    const struct sim_request request = {.platform = &star,
                                        .segment = 64,
                                        .overlap_reduction = true,
                                        .events_only = true,
                                        .progress = {.call = hear, .context = &heard}};
    seconds_of(&request, "ring", 16, 100000);
    cr_expect(heard.calls > 4 && heard.last > 0.9, "%zu calls, the last at %g", heard.calls, heard.last);
}

Test(engine, equal_input_gives_equal_bits)
{
    const struct sim_request request = {.platform = &shared, .segment = 1000, .overlap_reduction = true};
    static const char *const specs[] = {"ring", "rhd", "naive", "hierarchical"};
    for (size_t i = 0; i < countof(specs); i++) {
        const struct sim_result first = simulate(&request, specs[i], 13, 100003);
        const struct sim_result second = simulate(&request, specs[i], 13, 100003);
        cr_expect(same_bits(first.time_s, second.time_s), "%s", specs[i]);
        cr_expect_eq(first.events, second.events);
    }
}

/* ---- nodes ---- */

Test(engine, workers_of_a_node_share_its_interface)
{
    const struct sim_request request = {.platform = &shared, .overlap_reduction = true};
    const size_t count = 4000000;
    const double hierarchical_s = time_of(&request, "hierarchical", 32, count);
    const double two_level_tree_s = time_of(&request, "hierarchical:intra=binomial,inter=ring", 32, count);
    const double naive_s = time_of(&request, "naive", 32, count);
    const double doubling_s = time_of(&request, "rd", 32, count);
    cr_expect(hierarchical_s < naive_s / 5, "%g s against %g s", hierarchical_s, naive_s);
    cr_expect(two_level_tree_s < naive_s / 5, "%g s against %g s", two_level_tree_s, naive_s);
    cr_expect(hierarchical_s < doubling_s / 2, "%g s against %g s", hierarchical_s, doubling_s);
}

/* Every interface carries one worker's messages at a time: four pairs across two nodes take four times one pair. */
Test(engine, an_interface_serves_one_message_at_a_time)
{
    const struct platform platform = {.node_workers = 4, .intra = {0, 0}, .inter = {0, 1e-9}};
    const struct sim_request request = {.platform = &platform, .overlap_reduction = true};
    struct layout spread;
    struct shape *shape = shape_of("rd", &platform, 8, 1000);
    struct sim_result together;
    struct sim_result apart;
    EXPECT_OK(layout_groups(8, 1, &spread));
    struct sim_request own = request;
    own.layout = &spread;
    EXPECT_OK(sim_schedule(&request, shape, 1000, 4, nullptr, nullptr, &together));
    EXPECT_OK(sim_schedule(&own, shape, 1000, 4, nullptr, nullptr, &apart));
    expect_relative(4 * 4e-6, together.time_s, 1e-9, "four through one interface");
    expect_relative(3 * 4e-6, apart.time_s, 1e-9, "each its own, three rounds");
    shape_destroy(shape);
    layout_release(&spread);
}

/* Workers 3, 4 and 5 share an interface, and each sends a vector to worker 0 and gets one back. With turns, the first
 * segment's sum is complete after three segments, and the answers leave while the rest arrives. In the order of their
 * sends, it is complete only after two whole vectors. */
Test(engine, fair_sharing_lets_the_workers_of_a_node_take_turns)
{
    struct platform platform = {.name = "fair", .node_workers = 3, .inter = {0, 1e-9}};
    const struct sim_request request = {.platform = &platform, .segment = 4000, .overlap_reduction = true};
    const double segment_s = 4000 * 1e-9, vector_s = 20 * segment_s;
    expect_relative(5 * vector_s + segment_s, time_of(&request, "naive", 6, 20000), 1e-9, "fifo");
    platform.fair = true;
    expect_relative(3 * vector_s + 3 * segment_s, time_of(&request, "naive", 6, 20000), 1e-9, "fair");
}

/* A real root has receives posted for all its peers, and answers the first segment while the others arrive. Its link
 * then carries 8 vectors in each direction at the same time. */
Test(engine, a_root_receives_and_sends_at_once)
{
    const struct platform platform = {.name = "duplex", .node_workers = 1, .inter = {0, 1e-9}};
    const struct sim_request request = {.platform = &platform, .segment = 4000, .overlap_reduction = true};
    expect_relative(8 * (20 + 1) * 4000 * 1e-9, time_of(&request, "naive", 9, 20000), 1e-9, "naive");
}

Test(engine, nodes_may_differ_in_size)
{
    struct layout layout;
    struct spec spec;
    struct shape *shape = nullptr;
    struct sim_result result;
    EXPECT_OK(layout_parse("4+2+3", 9, &layout));
    EXPECT_OK(spec_parse("hierarchical", &spec));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 100000, &shape));
    const struct sim_request request = {.platform = &shared, .layout = &layout, .overlap_reduction = true};
    EXPECT_OK(sim_schedule(&request, shape, 100000, 4, nullptr, nullptr, &result));
    cr_expect(result.time_s > 0 && result.first_s > 0 && result.first_s <= result.time_s);
    shape_destroy(shape);
    spec_release(&spec);
    layout_release(&layout);
}

Test(engine, refuses_a_layout_for_other_workers)
{
    struct layout layout;
    struct sim_result result;
    struct shape *shape = shape_of("ring", &star, 4, 100);
    EXPECT_OK(layout_flat(5, &layout));
    const struct sim_request request = {.platform = &star, .layout = &layout};
    EXPECT_FAIL(STATUS_USAGE, "use a layout for 4", sim_schedule(&request, shape, 100, 4, nullptr, nullptr, &result));
    shape_destroy(shape);
    layout_release(&layout);
}

/* ---- starts ---- */

Test(engine, a_late_worker_holds_up_the_others)
{
    const struct sim_request request = {.platform = &star};
    double start_s[8] = {};
    double done_s[8];
    struct sim_result result;
    struct shape *shape = shape_of("rd", &star, 8, 1000);
    const double prompt_s = time_of(&request, "rd", 8, 1000);
    start_s[3] = 1;
    EXPECT_OK(sim_schedule(&request, shape, 1000, 4, start_s, done_s, &result));
    expect_relative(1 + prompt_s, result.time_s, 1e-9, "everyone waits for worker 3");
    for (int r = 0; r < 8; r++)
        expect_relative(1 + prompt_s, done_s[r], 1e-9, "each");
    shape_destroy(shape);
}

Test(engine, nothing_to_do_takes_no_time)
{
    const struct sim_request request = {.platform = &star, .overlap_reduction = true};
    cr_expect(time_of(&request, "none", 5, 1000) <= 0);
    cr_expect(time_of(&request, "ring", 1, 1000) <= 0);
    cr_expect(time_of(&request, "ring", 5, 0) <= 0);
}

/* ---- faults ---- */

/* Both workers receive and neither sends. */
static enum status stuck_emit(const struct shape *, int rank, uint32_t, struct sink *sink)
{
    return emit_recv(sink, 1 - rank, 0, 1);
}

static enum status stuck_shape(const struct shape_request *, struct shape *shape)
{
    shape->rounds = 1;
    return STATUS_OK;
}

Test(engine, a_deadlock_is_named)
{
    static const struct algorithm stuck = {
        .name = "stuck", .aliases = "", .summary = "", .source = "", .shape = stuck_shape, .emit = stuck_emit};
    struct layout layout;
    struct shape *shape;
    struct sim_result result;
    EXPECT_OK(layout_flat(2, &layout));
    const struct shape_request ask = {.layout = &layout};
    EXPECT_OK(shape_create(&stuck, &ask, &shape));
    const struct sim_request request = {.platform = &star};
    EXPECT_FAIL(STATUS_INTERNAL,
                "stuck: deadlock: 2 of 2 workers wait for ever; worker 0: round 0 lane 0: receiving from 1",
                sim_schedule(&request, shape, 100, 4, nullptr, nullptr, &result));
    shape_destroy(shape);
    layout_release(&layout);
}

/* ---- scale ---- */

Test(engine, simulates_1024_workers_with_100_MiB)
{
    const struct sim_request request = {.platform = &star};
    const size_t bytes = (size_t)100 << 20;
    const struct sim_result result = simulate(&request, "ring", 1024, bytes / sizeof(float));
    const double part = (double)bytes / 1024;
    expect_relative(2046 * (2e-6 + part * 8e-11) + 1023 * part * 2e-11, result.time_s, 1e-9, "ring of 1024");
    cr_expect_eq(result.messages, (size_t)2046 * 1024);
    cr_log_info("%llu events in %.2f s", (unsigned long long)result.events, result.wall_s);
}

/* Each of 3 workers sends 2 messages. A message has segments of 1024, 1024 and 9 signs, each with a 4-byte scale. */
Test(engine, sends_the_encoded_size_of_each_segment)
{
    struct wire_format sign;
    struct sim_result result;
    EXPECT_OK(wire_format_parse("sign", &sign));
    const struct sim_request request = {
        .platform = machines, .segment = 4096, .overlap_reduction = true, .wire = &sign};
    struct shape *shape = shape_of("one-shot", machines, 3, 0);
    EXPECT_OK(sim_schedule(&request, shape, 2057, sizeof(float), nullptr, nullptr, &result));
    cr_expect_eq(result.bytes, 3 * 2 * (132 + 132 + 6));
    shape_destroy(shape);
    wire_format_release(&sign);
}
