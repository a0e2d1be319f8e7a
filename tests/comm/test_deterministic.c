/* test_deterministic.c - with deterministic=1, an element's result must not depend on its position or worker. Covers
 * every schedule that accepts the option, with shuffled delivery. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/spec.h"
#include "base/rng.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { WORKERS_MOST = 8, WHOLE = 5003, FIRST = 1237, PART = 997 };

struct cluster {
    int workers;
    struct comm *comm[WORKERS_MOST];
};

static void cluster_open(struct cluster *cluster, int workers)
{
    struct transport *transports[WORKERS_MOST];
    cluster->workers = workers;
    EXPECT_OK(loopback_open(workers, LOOPBACK_SHUFFLED, 7, transports));
    for (int r = 0; r < workers; r++) {
        const struct comm_request request = {.transport = transports[r], .segment = 2048, .window = 3, .deadline = 20};
        EXPECT_OK(comm_open(&request, &cluster->comm[r]));
    }
}

static void cluster_close(struct cluster *cluster)
{
    for (int r = 0; r < cluster->workers; r++)
        comm_close(cluster->comm[r]);
}

/* Values span many magnitudes, so that the sum depends on the order of additions. */
static float value(int rank, size_t i)
{
    const uint64_t key = rng_key(11, "deterministic", (uint64_t)rank, 0);
    return (float)((rng_uniform(key, 2 * i) - 0.5) * (double)(1 << rng_below(key, 2 * i + 1, 16)));
}

/* Reduce `count` elements from index `first` in place. The caller frees each worker's result, vector[r]. */
static void reduce(struct cluster *cluster, const struct shape *shape, size_t first, size_t count, float **vector)
{
    struct collective *collective[WORKERS_MOST];
    int left = cluster->workers;
    for (int r = 0; r < cluster->workers; r++) {
        const struct collective_request request = {.team = comm_world(cluster->comm[r]),
                                                   .shape = shape,
                                                   .name = "deterministic",
                                                   .count = count,
                                                   .dtype = DTYPE_F32,
                                                   .op = REDUCE_SUM};
        vector[r] = malloc(count * sizeof(float));
        for (size_t i = 0; i < count; i++)
            vector[r][i] = value(r, first + i);
        EXPECT_OK(collective_create(&request, &collective[r]));
        EXPECT_OK(collective_start(collective[r], vector[r], vector[r]));
    }
    for (long rounds = 0; left > 0 && rounds < 200000; rounds++) {
        left = 0;
        for (int r = 0; r < cluster->workers; r++) {
            const enum status status = collective_test(collective[r]);
            cr_assert_geq(status, 0, "%s", status_message());
            left += status == STATUS_AGAIN;
        }
    }
    cr_assert_eq(left, 0);
    for (int r = 0; r < cluster->workers; r++)
        collective_destroy(collective[r]);
}

static bool same_bits(const void *a, const void *b, size_t count)
{
    cr_assert(a != nullptr && b != nullptr);
    return memcmp(a, b, count * sizeof(float)) == 0;
}

static void expect_same_bits(const char *text, const struct shape *shape)
{
    struct cluster cluster;
    float *whole[WORKERS_MOST], *part[WORKERS_MOST];
    cluster_open(&cluster, shape->workers);
    reduce(&cluster, shape, 0, WHOLE, whole);
    reduce(&cluster, shape, FIRST, PART, part);
    for (int r = 0; r < shape->workers; r++) {
        cr_expect(same_bits(whole[r] + FIRST, part[r], PART), "%s: worker %d of %d", text, r, shape->workers);
        cr_expect(same_bits(whole[0], whole[r], WHOLE), "%s: worker %d of %d", text, r, shape->workers);
    }
    for (int r = 0; r < shape->workers; r++) {
        free(whole[r]);
        free(part[r]);
    }
    cluster_close(&cluster);
}

/* Returns false if the spec is refused for this layout. Otherwise checks that the results are deterministic. */
static bool keeps_promise(const char *text, const char *nodes)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape = nullptr;
    EXPECT_OK(spec_parse(text, &spec));
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    const enum status status = spec_shape(&spec, &layout, 0, WHOLE, &shape);
    cr_expect(status == STATUS_OK || status == STATUS_REFUSED, "%s", status_message());
    if (shape != nullptr)
        expect_same_bits(text, shape);
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
    return status == STATUS_OK;
}

Test(deterministic, holds_for_every_schedule_that_accepts_it)
{
    static const char *const nodes[] = {"1x1", "1x2", "1x3", "1x5", "1x7", "1x8"};
    size_t count, kept = 0;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t a = 0; a < count; a++)
        for (size_t n = 0; n < countof(nodes); n++) {
            char text[100];
            if ((algorithms[a]->traits & TRAIT_NEEDS_FILE) != 0)
                continue;
            (void)snprintf(text, sizeof text, "%s:deterministic=1", algorithms[a]->name);
            kept += keeps_promise(text, nodes[n]);
        }
    cr_expect_geq(kept, 18);
}

Test(deterministic, holds_for_hierarchies_of_deterministic_parts)
{
    static const char *const nodes[] = {"2x2", "2x3", "4x2", "3+3+2", "4+1"};
    for (size_t n = 0; n < countof(nodes); n++) {
        cr_expect(keeps_promise("hierarchical:intra=binomial,inter=rd,deterministic=1", nodes[n]));
        cr_expect(keeps_promise("hierarchical:intra=naive,inter=rhd,deterministic=1", nodes[n]));
        cr_expect_not(keeps_promise("hierarchical:intra=binomial,inter=ring,deterministic=1", nodes[n]));
    }
}

Test(deterministic, does_not_hold_for_ring)
{
    /* Control: the comparison does detect a non-deterministic schedule. */
    struct spec spec;
    struct layout layout;
    struct shape *shape = nullptr;
    struct cluster cluster;
    float *whole[WORKERS_MOST] = {}, *part[WORKERS_MOST] = {};
    EXPECT_OK(spec_parse("ring", &spec));
    EXPECT_OK(layout_flat(5, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, WHOLE, &shape));
    cluster_open(&cluster, 5);
    reduce(&cluster, shape, 0, WHOLE, whole);
    reduce(&cluster, shape, FIRST, PART, part);
    cr_assert(whole[0] != nullptr && part[0] != nullptr);
    cr_expect(!same_bits(whole[0] + FIRST, part[0], PART));
    for (int r = 0; r < 5; r++) {
        free(whole[r]);
        free(part[r]);
    }
    cluster_close(&cluster);
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
}
