/* test_nodes.c - the bytes that leave a node, against closed forms, and auto's regard for them. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/spec.h"
#include "algos/verify/verify.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())

enum { MOST_NODES = 32, LARGE = 1 << 24 };

/* ---- counting ---- */

struct leaving {
    struct sink sink;
    const struct layout *layout;
    int node;
    double chunks[MOST_NODES];
};

struct vectors {
    double total, busiest;
};

static enum status count_send(struct sink *sink, const struct op *op)
{
    struct leaving *leaving = (struct leaving *)sink;
    if (op->kind == OP_SEND && leaving->layout->node_of[op->peer] != leaving->node)
        leaving->chunks[leaving->node] += op->src.chunks;
    return STATUS_OK;
}

static struct shape *shape_on(const char *text, const struct layout *layout, size_t count)
{
    struct spec spec;
    struct shape *shape;
    OK(spec_parse(text, &spec));
    OK(spec_shape(&spec, layout, 0, count, &shape));
    spec_release(&spec);
    return shape;
}

/* The vectors that all nodes together, and the busiest one, send to other nodes. */
static struct vectors vectors_leaving(const char *text, const struct layout *layout)
{
    struct shape *shape = shape_on(text, layout, LARGE);
    struct leaving leaving = {.sink.op = count_send, .layout = layout};
    struct vectors vectors = {};
    for (int rank = 0; rank < layout->workers; rank++) {
        leaving.node = layout->node_of[rank];
        OK(shape_emit_all(shape, rank, &leaving.sink));
    }
    for (int node = 0; node < layout->nodes; node++) {
        vectors.total += leaving.chunks[node] / shape->chunks;
        vectors.busiest = fmax(vectors.busiest, leaving.chunks[node] / shape->chunks);
    }
    shape_destroy(shape);
    return vectors;
}

/* ---- closed forms for n nodes of g workers, as the vectors that all nodes send ---- */

/* All workers send one vector over the distances 1, base, base^2, ..., scaled by distance^power. */
static double by_distance(int n, int g, int base, int power)
{
    double sum = 0;
    for (int d = 1; d < n * g; d *= base)
        sum += n * fmin(g, d) * pow(d, power);
    return sum;
}

/* Step s of Swing has the distance rho = 1, -1, 3, -5, ..., and |rho - 1| workers of a node then look outside. */
static double swinging(int n, int g, double shrink)
{
    double sum = 0, size = 1;
    for (int d = 1, rho = 1; d < n * g; d *= 2) {
        sum += n * fmin(g, abs(rho - 1)) * size;
        rho = 1 - 2 * rho;
        size *= shrink;
    }
    return sum;
}

/* The edges between nodes in a post-order tree over `count` ranks from `first` on. */
static int post_order_edges(int first, int count, int g)
{
    if (count < 2)
        return 0;
    const int root = first + count - 1, lower = count / 2, upper = count - 1 - lower;
    return ((first + lower - 1) / g != root / g) + (upper > 0 && (root - 1) / g != root / g) +
           post_order_edges(first, lower, g) + post_order_edges(first + lower, upper, g);
}

static bool is_among(const char *name, const char *words)
{
    const size_t length = strlen(name);
    for (const char *at = strstr(words, name); at != nullptr; at = strstr(at + 1, name))
        if (at > words && at[-1] == ' ' && at[length] == ' ')
            return true;
    return false;
}

/* n and g are powers of 4, or of 3 for trivance. Returns NAN for an algorithm that a user has added. */
static double closed_form(const char *name, int n, int g)
{
    const double p = n * g, side = sqrt(p);
    const struct {
        const char *names;
        double vectors;
    } forms[] = {
        {" binomial k-nomial chain double-binary-tree recursive-halving-doubling k-nomial-sra bcube binary-blocks "
         "hierarchical ",
         2 * (n - 1)},
        {" ring multi-ring ", 2 * n * (p - 1) / p},
        {" neighbor-exchange ", 2 * n},
        {" naive binary-tree pairwise all-pairs ", 2 * (p - g)},
        {" one-shot ", p * (p - g)},
        {" dual-root ", 2 + 4 * post_order_edges(0, n * g / 2, g)},
        {" bucket ", 2 * (side - 1) / side * ((side > g ? n : 0) + fmin(1, side / g) * side)},
        {" recursive-doubling ", p * log2(n)},
        {" recursive-exchange ", 3 * p * log2(n) / 2},
        {" circulant ", 2 * by_distance(n, g, 2, 1) / p},
        {" allgather-reduce ", by_distance(n, g, 2, 1)},
        {" pat ", by_distance(n, g, 2, -1)},
        {" swing bine ", swinging(n, g, 0.5)},
        {" swing-latency bine-latency ", swinging(n, g, 1)},
        {" trivance ", 4 * by_distance(n, g, 3, -1) / 3},
        {" trivance-latency ", 2 * by_distance(n, g, 3, 0)},
    };
    for (size_t i = 0; i < countof(forms); i++)
        if (is_among(name, forms[i].names))
            return forms[i].vectors;
    return (double)NAN;
}

Test(nodes, send_the_closed_form_with_every_algorithm)
{
    static const int sizes[2][3][2] = {{{4, 4}, {16, 4}, {4, 16}}, {{3, 3}, {9, 3}, {3, 9}}};
    size_t count, compared = 0;
    const struct algorithm *const *all = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        for (size_t k = 0; k < 3 && algorithm_in_all(all[i]); k++) {
            const char *name = all[i]->name;
            const int *size = sizes[strncmp(name, "trivance", strlen("trivance")) == 0][k], n = size[0], g = size[1];
            struct layout layout;
            OK(layout_groups(n * g, g, &layout));
            const double found = vectors_leaving(name, &layout).total, form = closed_form(name, n, g);
            cr_expect_geq(found, 2 * (n - 1) - 1e-9, "%s on %dx%d is below the bound of any allreduce", name, n, g);
            cr_expect(isnan(form) || fabs(found - form) < 1e-9, "%s on %dx%d: %g, not %g", name, n, g, found, form);
            compared += isnan(form) ? 0 : 1;
            layout_release(&layout);
        }
    cr_expect_eq(compared, 3 * 30, "all shipped exact algorithms but auto have a form");
}

Test(nodes, send_more_with_the_options_that_ignore_them)
{
    static const struct {
        const char *spec;
        double total;
    } cases[] = {{"rhd:order=far", 4 * 6}, {"binary-blocks:order=far", 4 * 6},
                 {"sra:order=far", 4 * 6}, {"dual-root:numbering=heap", 2 + 4 * 4},
                 {"chainermn-naive", 6},   {"chainermn-hierarchical", 6},
                 {"two-dimensional", 6}};
    struct layout layout;
    OK(layout_parse("4x4", 0, &layout));
    for (size_t i = 0; i < countof(cases); i++)
        cr_expect_float_eq(vectors_leaving(cases[i].spec, &layout).total, cases[i].total, 1e-9, "%s", cases[i].spec);
    cr_expect_float_eq(vectors_leaving("binary-tree:numbering=post-order", &layout).total,
                       2 * post_order_edges(0, 16, 4), 1e-9);
    cr_expect_gt(vectors_leaving("dbt:over=workers", &layout).total, 6);
    cr_expect_gt(vectors_leaving("multi-ring:rings=8,over=workers", &layout).busiest, 4);
    layout_release(&layout);
}

/* ---- NCCL's trees and rings, on any layout ---- */

static void expect_proved_on(const char *text, const struct layout *layout)
{
    struct shape *shape = shape_on(text, layout, LARGE);
    struct verify_result result;
    OK(verify_shape(shape, &result));
    cr_expect(result.ok, "%s on %d nodes of %d workers: %s", text, layout->nodes, layout->workers, result.reason);
    shape_destroy(shape);
}

static void expect_like_nccl(const struct layout *layout)
{
    const double p = layout->workers, n = layout->nodes;
    const struct vectors trees = vectors_leaving("dbt", layout), rings = vectors_leaving("multi-ring:rings=7", layout);
    cr_expect_float_eq(trees.total, 2 * (n - 1), 1e-9);
    cr_expect_leq(trees.busiest, 2);
    cr_expect_float_eq(rings.total, 2 * n * (p - 1) / p, 1e-9);
    cr_expect_float_eq(rings.busiest, 2 * (p - 1) / p, 1e-9);
    expect_proved_on("dbt:chunks=1", layout);
    expect_proved_on("dbt:chunks=3", layout);
    expect_proved_on("multi-ring:rings=5", layout);
}

Test(nodes, of_any_size_and_order_send_two_vectors_as_in_nccl)
{
    static const char *const layouts[] = {"2x2", "3x5", "5x3", "2x7", "7x2", "1+2", "3+1+5+1+2", "1+1+1+4"};
    for (size_t i = 0; i < countof(layouts); i++) {
        struct layout layout;
        OK(layout_parse(layouts[i], 0, &layout));
        expect_like_nccl(&layout);
        for (int rank = 0; rank < layout.workers; rank++) /* Deal the ranks out in turn, like mpirun --map-by node. */
            layout.node_of[rank] = rank % layout.nodes;
        expect_like_nccl(&layout);
        layout_release(&layout);
    }
}

Test(nodes, change_no_proof_of_the_other_options)
{
    static const char *const specs[] = {"dual-root:numbering=heap", "binary-tree:numbering=post-order,chunks=1",
                                        "dbt:over=nodes,chunks=1", "multi-ring:over=nodes,rings=3"};
    for (size_t i = 0; i < countof(specs); i++)
        for (int p = 1; p <= 11; p++) {
            struct layout layout;
            OK(layout_groups(p, 3, &layout));
            expect_proved_on(specs[i], &layout);
            layout_release(&layout);
        }
}

/* ---- auto ---- */

Test(automatic, sends_a_large_vector_out_of_a_node_twice_at_most)
{
    static const char *const layouts[] = {"2x4", "3x4", "5x3", "4x6", "7x8", "32x4", "4+4+2"};
    for (size_t i = 0; i < countof(layouts); i++) {
        struct layout layout;
        OK(layout_parse(layouts[i], 0, &layout));
        cr_expect_leq(vectors_leaving("auto", &layout).busiest, 2, "%s", layouts[i]);
        cr_expect_leq(vectors_leaving("auto:inter-bandwidth=0.1", &layout).busiest, 2, "%s", layouts[i]);
        layout_release(&layout);
    }
}

/* Among several nodes, only the owners of a piece exchange it, so a link carries 2 (m - 1) / m vectors for m nodes. */
Test(automatic, finds_hierarchical_where_workers_share_an_interface)
{
    static const struct {
        const char *nodes;
        double count;
    } cases[] = {{"2x2", 2}, {"4x2", 4}, {"3x4", 3}, {"5x3", 5}, {"2x8", 2}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct layout layout;
        struct text now = {};
        OK(layout_parse(cases[i].nodes, 0, &layout));
        struct shape *chosen = shape_on("auto", &layout, LARGE);
        cr_assert(shape_describe(chosen, &now));
        cr_expect_not_null(strstr(text_string(&now), "hierarchical"), "%s: %s", cases[i].nodes, text_string(&now));
        cr_expect_float_eq(vectors_leaving("auto", &layout).busiest, 2 * (cases[i].count - 1) / cases[i].count, 1e-9);
        shape_destroy(chosen);
        text_release(&now);
        layout_release(&layout);
    }
}

static uint32_t rounds_of(const char *text, const char *nodes)
{
    struct layout layout;
    OK(layout_parse(nodes, 0, &layout));
    struct shape *shape = shape_on(text, &layout, LARGE);
    const uint32_t rounds = shape->rounds;
    shape_destroy(shape);
    layout_release(&layout);
    return rounds;
}

Test(automatic, avoids_rounds_between_distant_nodes)
{
    cr_expect_eq(rounds_of("auto:inter-latency=1e8,inter-bandwidth=3", "5x3"), 1);
    cr_expect_eq(rounds_of("auto:inter-latency=1e8", "1x15"), rounds_of("auto", "1x15"));
    cr_expect_gt(rounds_of("auto", "5x3"), 1);
}
