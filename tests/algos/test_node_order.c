/* test_node_order.c - algorithms and graphs on ranks that a launcher has dealt to the nodes in turn or at random. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/mixing/mixing.h"
#include "algos/plan/plan.h"
#include "algos/verify/verify.h"
#include "base/rng.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())

enum { MOST = 16, COUNT = 100003, SEEDS = 4, TURNS = 3 };

static const char *const layouts[] = {"2x4", "3x3", "5+2", "1+3+1", "3+1+5+2", "2x2/2x2", "3+2/1/2+1"};

/* ---- dealing ---- */

/* Two jobs on the same machines. Rank r of `blocks` runs in the place of rank dealt_rank[r] of `dealt`. */
struct jobs {
    struct layout blocks, dealt;
    int dealt_rank[MOST];
};

/* Seed 0 deals in turn. A node or site gets its first rank before later ones do, so that all keep their numbers. */
static void deal(const char *text, uint64_t seed, struct jobs *jobs)
{
    int next[MOST] = {}, left[MOST] = {}, block_rank[MOST], opened = 0;
    OK(layout_parse(text, 0, &jobs->blocks));
    const struct layout *blocks = &jobs->blocks;
    for (int rank = blocks->workers - 1; rank >= 0; rank--) {
        next[blocks->node_of[rank]] = rank;
        left[blocks->node_of[rank]]++;
    }
    for (int rank = 0, draw = 0; rank < blocks->workers; draw++) {
        const uint64_t number = seed == 0 ? (uint64_t)draw : rng_u64(seed, (uint64_t)draw);
        const int node = (int)(number % (uint64_t)blocks->nodes);
        if (node > opened || left[node] == 0)
            continue;
        opened += node == opened;
        left[node]--;
        block_rank[rank] = next[node]++;
        jobs->dealt_rank[block_rank[rank]] = rank;
        rank++;
    }
    OK(layout_of_members(blocks, block_rank, blocks->workers, &jobs->dealt));
}

static void release(struct jobs *jobs)
{
    layout_release(&jobs->blocks);
    layout_release(&jobs->dealt);
}

static void for_each_deal(const char *spec, void (*check)(const char *spec, const struct jobs *jobs))
{
    for (size_t i = 0; i < countof(layouts); i++)
        for (uint64_t seed = 0; seed < SEEDS; seed++) {
            struct jobs jobs;
            deal(layouts[i], seed, &jobs);
            check(spec, &jobs);
            release(&jobs);
        }
}

/* ---- traffic ---- */

/* The elements that each node sends to each node. */
struct traffic {
    struct sink sink;
    const struct layout *layout;
    uint32_t chunks;
    int rank;
    size_t elements[MOST][MOST];
};

static enum status count_send(struct sink *sink, const struct op *op)
{
    struct traffic *traffic = (struct traffic *)sink;
    const int *node_of = traffic->layout->node_of;
    if (op->kind == OP_SEND)
        traffic->elements[node_of[traffic->rank]][node_of[op->peer]] +=
            range_elements(&op->src, COUNT, traffic->chunks);
    return STATUS_OK;
}

static struct traffic traffic_of(const struct shape *shape, const struct layout *layout)
{
    struct traffic traffic = {.sink.op = count_send, .layout = layout, .chunks = shape->chunks};
    for (; traffic.rank < layout->workers; traffic.rank++)
        OK(shape_emit_all(shape, traffic.rank, &traffic.sink));
    return traffic;
}

static size_t between_nodes(const struct shape *shape, const struct layout *layout)
{
    const struct traffic traffic = traffic_of(shape, layout);
    size_t elements = 0;
    for (int from = 0; from < layout->nodes; from++)
        for (int to = 0; to < layout->nodes; to++)
            elements += from != to ? traffic.elements[from][to] : 0;
    return elements;
}

static void expect_proved(const struct shape *shape, const char *spec)
{
    struct verify_result result;
    OK(verify_shape(shape, &result));
    cr_expect(result.ok, "%s on %d workers: %s", spec, shape->workers, result.reason);
}

static void expect_traffic_of_blocks(const char *text, const struct jobs *jobs)
{
    struct spec spec;
    OK(spec_parse(text, &spec));
    for (uint64_t turn = 0; turn < (spec.kind == SPEC_METHOD ? TURNS : 1); turn++) {
        struct shape *in_blocks, *dealt;
        const enum status status = spec_shape(&spec, &jobs->blocks, turn, COUNT, &in_blocks);
        cr_assert_eq(spec_shape(&spec, &jobs->dealt, turn, COUNT, &dealt), status, "%s", text);
        cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s", status_message());
        if (status == STATUS_REFUSED)
            continue;
        const struct traffic due = traffic_of(in_blocks, &jobs->blocks), found = traffic_of(dealt, &jobs->dealt);
        cr_expect_arr_eq(found.elements, due.elements, sizeof due.elements, "%s on %d workers", text, dealt->workers);
        expect_proved(dealt, text);
        shape_destroy(in_blocks);
        shape_destroy(dealt);
    }
    spec_release(&spec);
}

Test(node_order, gives_every_algorithm_the_traffic_of_ranks_in_blocks)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        if ((algorithms[i]->traits & (TRAIT_NEEDS_FILE | TRAIT_INEXACT)) == 0)
            for_each_deal(algorithms[i]->name, expect_traffic_of_blocks);
}

Test(node_order, gives_methods_and_inner_algorithms_the_traffic_of_ranks_in_blocks)
{
    static const char *const specs[] = {"double-buffered",
                                        "double-buffered:inner=rhd",
                                        "hierarchical:group=2,inter=rhd",
                                        "hierarchical:over=nodes",
                                        "gossip",
                                        "gossip:graph=[ring:over=workers]",
                                        "gossip:graph=[ring:over=sites]",
                                        "gossip:graph=[random-matching:over=workers]",
                                        "sgp:graph=[one-peer-exponential:over=workers]"};
    for (size_t i = 0; i < countof(specs); i++)
        for_each_deal(specs[i], expect_traffic_of_blocks);
}

/* A ring sends 2 (p - 1) / p vectors on each of its edges. */
static void expect_ring_edges(const struct layout *layout, int edges)
{
    struct shape *shape;
    OK(shape_create(algorithm_find("ring"), &(struct shape_request){.layout = layout}, &shape));
    const double per_edge = 2.0 * (layout->workers - 1) / layout->workers * COUNT;
    cr_expect_float_eq((double)between_nodes(shape, layout) / per_edge, edges, 0.01);
    shape_destroy(shape);
}

Test(node_order, lets_a_ring_leave_each_node_once_unless_the_run_keeps_the_rank_order)
{
    struct jobs jobs;
    deal("3x3", 0, &jobs);
    expect_ring_edges(&jobs.dealt, 3);
    jobs.dealt.keeps_rank_order = true;
    expect_ring_edges(&jobs.dealt, 9);
    release(&jobs);
}

Test(node_order, lets_a_ring_leave_each_site_once_if_the_sites_nodes_alternate)
{
    struct layout layout;
    struct shape *shape;
    OK(layout_parse("4x2", 0, &layout));
    OK(layout_set_sites(&layout, (int[]){0, 0, 1, 1, 0, 0, 1, 1}));
    OK(shape_create(algorithm_find("ring"), &(struct shape_request){.layout = &layout}, &shape));
    const struct layout sites = layout_sites_as_nodes(&layout);
    cr_expect_float_eq((double)between_nodes(shape, &sites) / COUNT, 2 * 2 * 7 / 8.0, 0.01);
    shape_destroy(shape);
    layout_release(&layout);
}

/* ---- results stay with their ranks; the verifier demands each goal in terms of ranks ---- */

static void expect_collective_proved(const char *text, const struct jobs *jobs)
{
    struct spec spec;
    struct shape *shape;
    OK(spec_parse_collective(text, &spec));
    OK(spec_shape(&spec, &jobs->dealt, 0, COUNT, &shape));
    cr_expect_eq(shape->root, strchr(text, ':') != nullptr ? 3 : 0);
    expect_proved(shape, text);
    shape_destroy(shape);
    spec_release(&spec);
}

Test(node_order, keeps_roots_and_chunks_with_their_ranks)
{
    for_each_deal("broadcast:root=3", expect_collective_proved);
    for_each_deal("allgather", expect_collective_proved);
    for_each_deal("reduce-scatter", expect_collective_proved);
}

static enum status chain_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->rounds = 2 * shape->chunks;
    return STATUS_OK;
}

/* Chunks 0 to r travel up from worker r, and then the chunks above r travel down to it. */
static enum status chain_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const uint32_t p = shape->chunks, r = (uint32_t)rank;
    if (round == r && r + 1 < p)
        return emit_send(sink, rank + 1, 0, r + 1);
    if (round + 1 == r)
        return emit_recv(sink, rank - 1, 0, r);
    if (round == 2 * p - 1 - r && r > 0)
        return emit_send(sink, rank - 1, r, p - r);
    return round == 2 * p - 2 - r && r + 1 < p ? emit_recv(sink, rank + 1, r + 1, p - r - 1) : STATUS_OK;
}

static void expect_chain_proved(const char *name, const struct jobs *jobs)
{
    const struct algorithm chain = {.name = name, .goal = GOAL_ALLGATHER, .shape = chain_shape, .emit = chain_emit};
    struct shape *shape;
    OK(shape_create(&chain, &(struct shape_request){.layout = &jobs->dealt}, &shape));
    expect_proved(shape, name);
    shape_destroy(shape);
}

Test(node_order, cuts_an_allgathers_message_of_several_chunks)
{
    for_each_deal("chain-allgather", expect_chain_proved);
}

static enum status pairs_shape(const struct shape_request *, struct shape *shape)
{
    shape->rounds = 1;
    return STATUS_OK;
}

static enum status pairs_emit(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    if ((rank ^ 1) == shape->workers)
        return STATUS_OK;
    TRY(emit_send(sink, rank ^ 1, 0, 1));
    return emit_recv_mix(sink, rank ^ 1, 0, 1, 0.75, 0.25);
}

static void pairs_mix(const struct shape *shape, const double *from, double *to)
{
    for (int rank = 0; rank < shape->workers; rank++)
        to[rank] = (rank ^ 1) == shape->workers ? from[rank] : 0.75 * from[rank] + 0.25 * from[rank ^ 1];
}

static void expect_pairs_proved(const char *name, const struct jobs *jobs)
{
    const struct algorithm pairs = {.name = name,
                                    .traits = TRAIT_MIXING | TRAIT_INEXACT,
                                    .shape = pairs_shape,
                                    .emit = pairs_emit,
                                    .mix = pairs_mix};
    struct shape *shape;
    OK(shape_create(&pairs, &(struct shape_request){.layout = &jobs->dealt}, &shape));
    expect_proved(shape, name);
    shape_destroy(shape);
}

Test(node_order, translates_the_matrix_of_a_plug_in)
{
    for_each_deal("pairs", expect_pairs_proved);
}

/* ---- files name ranks ---- */

static enum status supply_text(void *context, const char *, char **text, size_t *length)
{
    *length = strlen(context);
    return memory_string(text, context);
}

Test(node_order, leaves_the_ranks_of_a_matrix_file)
{
    const double from[] = {1, 2, 4, 8}, due[] = {1.5, 1.5, 6, 6};
    char file[] = ".5 .5 0 0\n.5 .5 0 0\n0 0 .5 .5\n0 0 .5 .5\n";
    double to[4];
    struct jobs jobs;
    struct spec spec;
    struct mixing *mixing;
    deal("2x2", 0, &jobs);
    OK(spec_parse_graph("matrix:file=w,over=workers", &spec));
    OK(spec_read_files(&spec, supply_text, file));
    OK(mixing_from_spec(&spec, &jobs.dealt, 0, &mixing));
    mixing_apply(mixing, 0, from, to);
    cr_expect_arr_eq(to, due, sizeof due);
    mixing_destroy(mixing);
    spec_release(&spec);
    release(&jobs);
}

Test(node_order, leaves_the_ranks_of_a_schedule_file)
{
    char file[] = "chorale-trees 1\nsize workers=4 chunks=1\n0 2 0\n0 3 1\n0 1 0\n0 0 1\n0 0 2\n0 1 3\n";
    struct jobs jobs;
    struct spec spec;
    struct shape *shape;
    deal("2x2", 0, &jobs);
    OK(spec_parse("trees:file=t", &spec));
    OK(spec_read_files(&spec, supply_text, file));
    OK(spec_shape(&spec, &jobs.dealt, 0, COUNT, &shape));
    cr_expect_eq(between_nodes(shape, &jobs.dealt), 2 * COUNT);
    shape_destroy(shape);
    spec_release(&spec);
    release(&jobs);
}

/* ---- methods ---- */

static void expect_acts_of_blocks(const char *text, const struct jobs *jobs)
{
    static struct script due, found;
    struct spec spec;
    struct method_plan *in_blocks, *dealt;
    OK(spec_parse(text, &spec));
    OK(plan_create(&spec, &jobs->blocks, 1, &in_blocks));
    OK(plan_create(&spec, &jobs->dealt, 1, &dealt));
    for (int rank = 0; rank < jobs->blocks.workers; rank++)
        for (struct plan_step when = {.rate = 0.1}; when.step < TURNS; when.step++) {
            OK(plan_script(in_blocks, rank, when, &due));
            OK(plan_script(dealt, jobs->dealt_rank[rank], when, &found));
            cr_expect(scripts_equal(&found, &due), "%s: rank %d of %d", text, rank, jobs->blocks.workers);
        }
    plan_destroy(in_blocks);
    plan_destroy(dealt);
    spec_release(&spec);
}

Test(node_order, gives_a_worker_the_acts_of_its_place_in_the_graph)
{
    for_each_deal("relay-sum", expect_acts_of_blocks);
    for_each_deal("choco:graph=[star:over=workers]", expect_acts_of_blocks);
}
